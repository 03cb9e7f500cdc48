//! The commands of a run with maintenance, and the accounts which show that each has taken effect at most once.

use std::collections::{BTreeMap, BTreeSet};

use crate::seeds::Random;

/// Clients share the first counter. A script increments the other two together.
const COUNTERS: usize = 3;
/// All clients send SETs of these keys, each with another value.
const PLAIN_KEYS: u64 = 32;
/// It has no spaces, which would end the argument.
const SCRIPT: &str = "redis.call('incr',KEYS[1])return(redis.call('incr',KEYS[2]))";
/// Each extension of a lease ends at least this much later than the one before.
const LEASE_STEP_S: u64 = 1000;
/// A SET raises a lease's value by this much.
const RESET_STEP: u64 = 1000;
/// The year 2100. A second run of an extension to a fixed time answers 0.
const LEASE_END_S: u64 = 4_102_444_800;

#[derive(Debug, Clone, Copy)]
pub(super) enum Operation {
    Set(u64),
    /// Deletes a key of those SETs, and reads its value.
    Take(u64),
    Increment,
    Script,
    Push(u64),
    Pop,
    Append,
    Deliver,
    /// A write of this client's lease, as that is before the write.
    Own(usize, Lease, LeaseWrite),
}

/// A counter that only one client writes, so that it seldom has receipts, and each reply is known.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Lease {
    /// A client takes a new key after a delete and after a doubt.
    generation: u64,
    value: u64,
    extensions: u64,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum LeaseWrite {
    Increment,
    /// A plain SET.
    Reset,
    Extend,
    Take,
}

impl Lease {
    fn successor(self) -> Self {
        Self { generation: self.generation + 1, ..Self::default() }
    }

    fn key(self, client: usize) -> String {
        format!("lease{client}.{}", self.generation)
    }

    fn command(self, client: usize, write: LeaseWrite) -> String {
        let key = self.key(client);
        let seconds = (self.extensions + 1) * LEASE_STEP_S;
        match write {
            LeaseWrite::Increment => format!("INCR {key}"),
            LeaseWrite::Reset => format!("SET {key} {}", self.value + RESET_STEP),
            LeaseWrite::Extend if self.extensions == 0 => format!("EXPIRE {key} {seconds} NX"),
            LeaseWrite::Extend => format!("EXPIREAT {key} {} GT", LEASE_END_S + seconds),
            LeaseWrite::Take => format!("GETDEL {key}"),
        }
    }

    /// The lease after a write, and the last word of that write's reply.
    fn after(self, write: LeaseWrite) -> (Self, String) {
        match write {
            LeaseWrite::Increment => (Self { value: self.value + 1, ..self }, format!(":{}", self.value + 1)),
            LeaseWrite::Reset => (Self { value: self.value + RESET_STEP, extensions: 0, ..self }, "+OK".to_owned()),
            LeaseWrite::Extend => (Self { extensions: self.extensions + 1, ..self }, ":1".to_owned()),
            LeaseWrite::Take => (self.successor(), self.value.to_string()),
        }
    }
}

impl Operation {
    /// Whether a node that reaches a majority can always settle its doubt. Another client may have replaced the SET or the
    /// delete of a shared key.
    pub(super) fn can_be_settled(self) -> bool {
        !matches!(self, Self::Set(_) | Self::Take(_))
    }

    pub(super) fn command(self) -> String {
        match self {
            Self::Set(number) => format!("SET plain{} {number}", number % PLAIN_KEYS),
            Self::Take(key) => format!("GETDEL plain{key}"),
            Self::Increment => "INCR counter0".to_owned(),
            Self::Script => format!("EVAL {SCRIPT} 2 counter1 counter2"),
            Self::Push(job) => format!("RPUSH jobs {job}"),
            Self::Pop => "LPOP jobs".to_owned(),
            Self::Append => "XADD events * field value".to_owned(),
            Self::Deliver => "XREADGROUP GROUP workers worker COUNT 1 NOACK STREAMS events >".to_owned(),
            Self::Own(client, lease, write) => lease.command(client, write),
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
    leases: BTreeMap<usize, Lease>,
    /// The leases that a client has deleted.
    taken: Vec<String>,
    taken_values: Tally,
    increments: Tally,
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
    pub(super) fn setup() -> Vec<String> {
        let counters = (0..COUNTERS).map(|counter| format!("INCRBY counter{counter} 0"));
        counters.chain(["XGROUP CREATE events workers 0 MKSTREAM".to_owned()]).collect()
    }

    pub(super) fn draw(&mut self, client: usize, random: &mut Random) -> Operation {
        self.drawn += 1;
        let lease = *self.leases.entry(client).or_default();
        match random.below(20) {
            0 => Operation::Set(self.drawn),
            1..4 => Operation::Own(client, lease, LeaseWrite::Reset),
            4 => Operation::Increment,
            5 => Operation::Script,
            6 => Operation::Push(self.drawn),
            7 => Operation::Pop,
            8 => Operation::Append,
            9 => Operation::Deliver,
            10..15 if lease.value > 0 => Operation::Own(client, lease, LeaseWrite::Extend),
            15..17 if lease.value > 0 => Operation::Own(client, lease, LeaseWrite::Take),
            _ => Operation::Own(client, lease, LeaseWrite::Increment),
        }
    }

    /// Draws a SET or a delete. Two deletes of a shared key can leave one in doubt, so they need `excuses_errors`.
    pub(super) fn draw_for_forwards(&mut self, client: usize, random: &mut Random, excuses_errors: bool) -> Operation {
        self.drawn += 1;
        let lease = *self.leases.entry(client).or_default();
        match random.below(8) {
            0..3 => Operation::Set(self.drawn),
            3..5 if excuses_errors => Operation::Take(random.below(PLAIN_KEYS)),
            5 if lease.value > 0 => Operation::Own(client, lease, LeaseWrite::Take),
            _ => Operation::Own(client, lease, LeaseWrite::Reset),
        }
    }

    pub(super) fn on_reply(&mut self, operation: Operation, reply: &str) -> Result<(), &'static str> {
        match operation {
            Operation::Set(_) => Ok(()),
            Operation::Take(_) | Operation::Pop | Operation::Deliver if is_null(reply) => Ok(()),
            Operation::Take(_) => self.taken_values.add(reply),
            Operation::Increment => self.increments.add(reply),
            Operation::Script => self.scripts.add(reply),
            Operation::Push(job) => {
                self.pushed.insert(job.to_string());
                Ok(())
            }
            Operation::Pop => self.popped.add(last_word(reply)),
            Operation::Append => self.appended.add(reply),
            Operation::Deliver => self.delivered.add(reply),
            Operation::Own(client, lease, write) => {
                let (after, expected) = lease.after(write);
                self.leases.insert(client, after);
                if matches!(write, LeaseWrite::Take) {
                    self.taken.push(lease.key(client));
                }
                if last_word(reply) == expected { Ok(()) } else { Err("a write has run twice, or is lost") }
            }
        }
    }

    pub(super) fn on_doubt(&mut self, operation: Operation) {
        match operation {
            Operation::Set(_) | Operation::Take(_) | Operation::Deliver => {}
            Operation::Own(client, lease, _) => drop(self.leases.insert(client, lease.successor())),
            Operation::Increment => self.increments.in_doubt += 1,
            Operation::Script => self.scripts.in_doubt += 1,
            Operation::Push(job) => drop(self.maybe_pushed.insert(job.to_string())),
            Operation::Pop => self.popped.in_doubt += 1,
            Operation::Append => self.appended.in_doubt += 1,
        }
    }

    pub(super) fn final_reads(&self) -> Vec<String> {
        let counters = (0..COUNTERS).map(|counter| format!("INCRBY counter{counter} 0"));
        let taken = self.taken.iter().map(|key| format!("GET {key}"));
        let plain = (0..PLAIN_KEYS).map(|key| format!("GET plain{key}"));
        counters.chain(["XLEN events", "LRANGE jobs 0 -1"].map(str::to_owned)).chain(taken).chain(plain).collect()
    }

    /// Takes the replies to [`Self::final_reads`].
    pub(super) fn check(&self, replies: &[String]) -> Result<(), String> {
        let [shared, first, second, events, jobs, rest @ ..] = replies else { panic!("each read has a reply") };
        let (taken, plain) = rest.split_at(self.taken.len());
        if let Some(reply) = plain.iter().find(|reply| self.taken_values.replies.contains(*reply)) {
            return Err(format!("the value {reply} was deleted, and has returned"));
        }
        if let Some((key, reply)) = self.taken.iter().zip(taken).find(|(_, reply)| !is_null(reply)) {
            return Err(format!("{key} was deleted, and reads as {reply}"));
        }
        self.increments.check("the shared counter", shared)?;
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
