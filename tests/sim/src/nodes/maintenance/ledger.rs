//! The commands of a run with maintenance, and the accounts which show that each has taken effect at most once.

use std::collections::BTreeSet;

use crate::seeds::Random;

/// Clients share the first counters. A script increments the last two together.
const COUNTERS: usize = 4;
const SCRIPTED: [usize; 2] = [2, 3];
/// It has no spaces, which would end the argument.
const SCRIPT: &str = "redis.call('incr',KEYS[1])return(redis.call('incr',KEYS[2]))";
/// Each extension of a lease ends at least this much later than the one before.
const LEASE_STEP_S: u64 = 1000;

#[derive(Debug, Clone, Copy)]
pub(super) enum Operation {
    Set(u64),
    Increment(usize),
    Script,
    Push(u64),
    Pop,
    Append,
    Deliver,
    /// Only this client writes its lease.
    Extend {
        client: usize,
        seconds: u64,
    },
}

impl Operation {
    pub(super) fn command(self) -> String {
        match self {
            Self::Set(number) => format!("SET plain{} {number}", number % 4),
            Self::Increment(counter) => format!("INCR counter{counter}"),
            Self::Script => format!("EVAL {SCRIPT} 2 counter{} counter{}", SCRIPTED[0], SCRIPTED[1]),
            Self::Push(job) => format!("RPUSH jobs {job}"),
            Self::Pop => "LPOP jobs".to_owned(),
            Self::Append => "XADD events * field value".to_owned(),
            Self::Deliver => "XREADGROUP GROUP workers worker COUNT 1 NOACK STREAMS events >".to_owned(),
            Self::Extend { client, seconds } => format!("EXPIRE lease{client} {seconds} GT"),
        }
    }
}

/// A number of writes: the replies of the acknowledged ones, and how many more are in doubt.
#[derive(Default)]
struct Tally {
    replies: BTreeSet<String>,
    in_doubt: usize,
}

impl Tally {
    fn add(&mut self, reply: &str) -> Result<(), &'static str> {
        if self.replies.insert(reply.to_owned()) { Ok(()) } else { Err("an earlier command got the same reply") }
    }

    fn check(&self, name: &str, reply: &str) -> Result<(), String> {
        let count = last_word(reply).trim_start_matches(':').parse::<usize>();
        let possible = self.replies.len()..=self.replies.len() + self.in_doubt;
        if count.is_ok_and(|count| possible.contains(&count)) {
            Ok(())
        } else {
            Err(format!("{name} reads as {reply} after {possible:?} writes"))
        }
    }
}

#[derive(Default)]
pub(super) struct Ledger {
    drawn: u64,
    counters: [Tally; SCRIPTED[0]],
    scripts: Tally,
    pushed: BTreeSet<String>,
    maybe_pushed: BTreeSet<String>,
    popped: Tally,
    appended: Tally,
    delivered: Tally,
}

fn last_word(reply: &str) -> &str {
    reply.rsplit(' ').next().unwrap_or_default()
}

fn is_null(reply: &str) -> bool {
    reply.ends_with("-1") && !reply.contains(' ')
}

impl Ledger {
    pub(super) fn setup(clients: usize) -> Vec<String> {
        let counters = (0..COUNTERS).map(|counter| format!("INCRBY counter{counter} 0"));
        let leases = (0..clients).map(|client| format!("SET lease{client} 1 NX EX {LEASE_STEP_S}"));
        counters.chain(leases).chain(["XGROUP CREATE events workers 0 MKSTREAM".to_owned()]).collect()
    }

    pub(super) fn draw(&mut self, client: usize, random: &mut Random) -> Operation {
        self.drawn += 1;
        match random.below(12) {
            0 => Operation::Set(self.drawn),
            1 | 2 => Operation::Increment(0),
            // This counter usually has one writer, and so no receipts.
            3..=5 if client == 0 || random.one_in(20) => Operation::Increment(1),
            6 => Operation::Script,
            7 => Operation::Push(self.drawn),
            8 => Operation::Pop,
            9 => Operation::Append,
            10 => Operation::Deliver,
            _ => Operation::Extend { client, seconds: (self.drawn + 1) * LEASE_STEP_S },
        }
    }

    pub(super) fn on_reply(&mut self, operation: Operation, reply: &str) -> Result<(), &'static str> {
        match operation {
            Operation::Set(_) => Ok(()),
            Operation::Pop | Operation::Deliver if is_null(reply) => Ok(()),
            Operation::Increment(counter) => self.counters[counter].add(reply),
            Operation::Script => self.scripts.add(reply),
            Operation::Push(job) => {
                self.pushed.insert(job.to_string());
                Ok(())
            }
            Operation::Pop => self.popped.add(last_word(reply)),
            Operation::Append => self.appended.add(reply),
            Operation::Deliver => self.delivered.add(reply),
            Operation::Extend { .. } if reply == ":1" => Ok(()),
            Operation::Extend { .. } => Err("the command has run twice"),
        }
    }

    pub(super) fn on_doubt(&mut self, operation: Operation) {
        match operation {
            Operation::Set(_) | Operation::Deliver | Operation::Extend { .. } => {}
            Operation::Increment(counter) => self.counters[counter].in_doubt += 1,
            Operation::Script => self.scripts.in_doubt += 1,
            Operation::Push(job) => drop(self.maybe_pushed.insert(job.to_string())),
            Operation::Pop => self.popped.in_doubt += 1,
            Operation::Append => self.appended.in_doubt += 1,
        }
    }

    pub(super) fn final_reads() -> Vec<String> {
        let counters = (0..COUNTERS).map(|counter| format!("INCRBY counter{counter} 0"));
        counters.chain(["XLEN events", "LRANGE jobs 0 -1"].map(str::to_owned)).collect()
    }

    /// Takes the replies to [`Self::final_reads`].
    pub(super) fn check(&self, replies: &[String]) -> Result<(), String> {
        let [shared, lone, first, second, events, jobs] = replies else { panic!("each read has a reply") };
        self.counters[0].check("the shared counter", shared)?;
        self.counters[1].check("the counter of one client", lone)?;
        self.scripts.check("the script's counter", first)?;
        if first != second {
            return Err(format!("the script's counters read as {first} and {second}"));
        }
        self.appended.check("the stream's length", events)?;
        let mut seen = self.popped.replies.clone();
        for job in jobs.split(' ').filter(|word| !word.starts_with(['*', '$'])) {
            if !seen.insert(job.to_owned()) {
                return Err(format!("the job {job} is there twice"));
            }
        }
        if let Some(job) = seen.iter().find(|job| !self.pushed.contains(*job) && !self.maybe_pushed.contains(*job)) {
            return Err(format!("the job {job} was refused, and exists"));
        }
        let lost: Vec<&String> = self.pushed.difference(&seen).collect();
        if lost.len() > self.popped.in_doubt { Err(format!("the jobs {lost:?} are lost")) } else { Ok(()) }
    }
}
