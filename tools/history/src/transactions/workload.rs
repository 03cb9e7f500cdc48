//! The seeded generator of transactions. No request depends on a reply.

use super::decode::{ELEMENT_BYTES, FAIL};
use crate::Request;
use crate::random::Random;

/// Each account begins with this, and a transfer takes at most as much.
const BALANCE: usize = 100;
/// The bank has so many keys of each family that holds tokens.
const HOLDERS: usize = 3;

/// The parts of a workload, of which at least one must be chosen.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct TransactionOptions {
    /// Every key begins with this. It has no space, comma or semicolon.
    pub prefix: String,
    /// The lists in use at a time, and the accounts; at least two are used. `None` lets the seed choose.
    pub keys: Option<usize>,
    /// Appends to lists and strings, and reads of them.
    pub has_appends: bool,
    /// Transfers, moves, renames and audits.
    pub has_bank: bool,
    /// Plain SETs beside transactions, and values that expire.
    pub has_registers: bool,
}

/// Generates the requests whose history [`check_transactions`](super::check_transactions) takes.
#[derive(Debug)]
pub struct TransactionWorkload {
    random: Random,
    options: TransactionOptions,
    /// Each key has a hash tag of its own, so that transactions go to different coordinator cores.
    has_tags: bool,
    pipeline_max: usize,
    /// A list gives way to a new one after so many appends, which keeps the reads short.
    appends_max: usize,
    /// The number of appends to each list so far. The odd ones are strings.
    appends: Vec<usize>,
    /// The lists in use.
    active: Vec<usize>,
    elements: usize,
    tokens: usize,
    has_sent_opening: bool,
}

/// The key of a command.
fn key_of(command: &str) -> &str {
    command.split(' ').nth(1).expect("the command has a key")
}

/// A script that runs these commands, and declares these keys.
fn script(name: &str, declared: &[&str], commands: &[String]) -> String {
    let calls: Vec<String> = commands.iter().map(|command| command.replace(' ', ",")).collect();
    format!("EVAL {name} {} {} {}", declared.len(), declared.join(" "), calls.join(" "))
}

impl TransactionWorkload {
    /// The seed chooses the number of keys, the length of lists and that of pipelines.
    pub fn new(seed: u64, options: &TransactionOptions) -> Self {
        assert!(options.has_appends || options.has_bank || options.has_registers, "a workload has a part");
        let mut random = Random::new(seed);
        let keys = options.keys.unwrap_or(*random.pick(&[2, 3, 4, 6])).max(2);
        Self {
            options: options.clone(),
            has_tags: random.percent(60),
            pipeline_max: *random.pick(&[1, 2, 4]),
            appends_max: *random.pick(&[6, 24, 60]),
            appends: vec![0; keys],
            active: (0..keys).collect(),
            elements: 0,
            tokens: *random.pick(&[2, 6, 40]),
            has_sent_opening: false,
            random,
        }
    }

    /// The requests that a client sends with one write.
    pub fn next_pipeline(&mut self) -> Vec<Request> {
        (0..=self.random.below(self.pipeline_max)).map(|_| Request::parse(&self.next_request())).collect()
    }

    /// Transactions that read every key.
    pub fn final_reads(&mut self) -> Vec<Request> {
        let parts = [
            (self.options.has_appends, (0..self.appends.len()).map(|list| self.read(list)).collect()),
            (self.options.has_bank, self.audit()),
            (self.options.has_registers, self.on_both("GET", "register", "")),
        ];
        parts.iter().filter(|(is_used, _)| *is_used).map(|(_, reads)| Request::parse(&self.atomic(reads))).collect()
    }

    fn next_request(&mut self) -> String {
        loop {
            match self.random.below(4) {
                0 | 1 if self.options.has_appends => return self.next_on_lists(),
                2 if self.options.has_bank => return self.next_on_bank(),
                3 if self.options.has_registers => return self.next_on_registers(),
                _ => {}
            }
        }
    }

    fn key(&self, family: &str, number: usize) -> String {
        let prefix = &self.options.prefix;
        if self.has_tags { format!("{prefix}{{{family}{number}}}") } else { format!("{prefix}{family}{number}") }
    }

    /// Two different numbers below `bound`.
    fn two_below(&mut self, bound: usize) -> [usize; 2] {
        let first = self.random.below(bound);
        [first, (first + 1 + self.random.below(bound - 1)) % bound]
    }

    fn two_keys(&mut self, family: &str, bound: usize) -> String {
        self.two_below(bound).map(|number| self.key(family, number)).join(" ")
    }

    fn new_element(&mut self) -> String {
        self.elements += 1;
        let element = format!("{:05x}.", self.elements);
        assert_eq!(element.len(), ELEMENT_BYTES, "a history has at most a million writes");
        element
    }

    /// A script on several keys, of which it declares none, the first or all.
    fn atomic(&mut self, commands: &[String]) -> String {
        let count = *self.random.pick(&[0, 1, commands.len(), commands.len()]);
        let declared: Vec<&str> = commands[..count].iter().map(|command| key_of(command)).collect();
        script("<calls>", &declared, commands)
    }

    fn read(&self, list: usize) -> String {
        match list % 2 {
            0 => format!("LRANGE {} 0 -1", self.key("list", list)),
            _ => format!("GET {}", self.key("text", list)),
        }
    }

    fn append(&mut self, list: usize) -> String {
        self.appends[list] += 1;
        let (name, family) = [("RPUSH", "list"), ("APPEND", "text")][list % 2];
        format!("{name} {} {}", self.key(family, list), self.new_element())
    }

    fn next_on_lists(&mut self) -> String {
        for list in &mut self.active {
            if self.appends[*list] >= self.appends_max {
                *list = self.appends.len();
                self.appends.push(0);
            }
        }
        let [first, second] = self.two_below(self.active.len()).map(|index| self.active[index]);
        let read = self.read(first);
        let exact_read = script("<call>", &[key_of(&read)], std::slice::from_ref(&read));
        let form = self.random.below(20);
        let mut commands = match form {
            0..=3 => return read,
            4 | 5 => return self.append(first),
            6 => return exact_read,
            7 | 8 => return format!("WATCH {}; {exact_read}; MULTI; {}; EXEC", key_of(&read), self.append(second)),
            9 | 10 => vec![self.read(second)],
            _ => vec![self.append(second)],
        };
        let further: Vec<usize> = (0..self.random.below(3)).map(|_| *self.random.pick(&self.active)).collect();
        for list in [first].into_iter().chain(further) {
            let command = if self.random.percent(40) { self.append(list) } else { self.read(list) };
            commands.insert(self.random.below(commands.len() + 1), command);
        }
        match form {
            10..=12 => return format!("MULTI; {}; EXEC", commands.join("; ")),
            13 => return format!("MULTI; {}; PING; EXEC", commands.join("; ")),
            14 => {
                let script = script("<calls>", &commands.iter().map(|it| key_of(it)).collect::<Vec<_>>(), &commands);
                return format!("WATCH {}; {exact_read}; MULTI; {script}; {read}; EXEC", key_of(&read));
            }
            15 => commands.push(format!("{FAIL} {}", key_of(&read))),
            16 => commands.push(format!("EXPIRE {} 86400", key_of(&read))),
            _ => {}
        }
        self.atomic(&commands)
    }

    fn opening(&self) -> String {
        let mut commands: Vec<String> =
            (0..self.active.len()).map(|account| format!("SET {} {BALANCE}", self.key("account", account))).collect();
        for (name, family) in [("RPUSH", "queue"), ("SADD", "pool")] {
            let tokens: Vec<String> = (0..self.tokens).map(|token| format!("{}{token}", &family[..1])).collect();
            commands.push(format!("{name} {} {}", self.key(family, 0), tokens.join(" ")));
        }
        commands.push(format!("SET {} n0", self.key("name", 0)));
        script("<once>", &[&self.key("opened", 0)], &commands)
    }

    fn audit(&self) -> Vec<String> {
        let mut reads = vec![format!("GET {}", self.key("opened", 0))];
        reads.extend((0..self.active.len()).map(|account| format!("GET {}", self.key("account", account))));
        for holder in 0..HOLDERS {
            reads.push(format!("LRANGE {} 0 -1", self.key("queue", holder)));
            reads.push(format!("SMEMBERS {}", self.key("pool", holder)));
            reads.push(format!("GET {}", self.key("name", holder)));
        }
        reads
    }

    fn next_on_bank(&mut self) -> String {
        // The first opening may fail, or be flushed.
        if !std::mem::replace(&mut self.has_sent_opening, true) || self.random.percent(5) {
            return self.opening();
        }
        match self.random.below(14) {
            0 | 1 => self.atomic(&self.audit()),
            2 | 3 => format!("LMOVE {} LEFT RIGHT", self.two_keys("queue", HOLDERS)),
            4 => format!("BLMOVE {} RIGHT LEFT 0.01", self.two_keys("queue", HOLDERS)),
            5 => format!("RPOPLPUSH {}", self.two_keys("queue", HOLDERS)),
            6 => format!("RENAMENX {}", self.two_keys("queue", HOLDERS)),
            7 => format!("SMOVE {} p{}", self.two_keys("pool", HOLDERS), self.random.below(self.tokens)),
            8 => format!("RENAME {}", self.two_keys("name", HOLDERS)),
            _ => {
                let accounts = self.two_keys("account", self.active.len());
                format!("EVAL <transfer> 2 {accounts} {}", 1 + self.random.below(BALANCE))
            }
        }
    }

    /// The same command for both keys of a family.
    fn on_both(&self, name: &str, family: &str, arguments: &str) -> Vec<String> {
        (0..2).map(|number| format!("{name} {}{arguments}", self.key(family, number))).collect()
    }

    fn next_on_registers(&mut self) -> String {
        let number = self.random.below(2);
        let (key, element) = (self.key("register", number), self.new_element());
        let commands = match self.random.below(10) {
            0..=2 => return format!("SET {key} {element}"),
            3 => return format!("GET {key}"),
            4 | 5 => self.on_both("GET", "register", ""),
            6 | 7 => [self.on_both("GET", "register", ""), vec![format!("APPEND {key} {element}")]].concat(),
            8 => self.on_both("GET", "lease", ""),
            _ => {
                let lifetime_ms = *self.random.pick(&[3, 30, 300]);
                self.on_both("SET", "lease", &format!(" {element} PX {lifetime_ms}"))
            }
        };
        self.atomic(&commands)
    }
}
