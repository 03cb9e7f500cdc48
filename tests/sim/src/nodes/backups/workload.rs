//! The clients of a run with backups, and the checks of a consistent backup.
//!
//! Some clients run transactions that keep an invariant: transfers between accounts, moves of jobs between large lists, and
//! renames. One client of each node creates, deletes and expires keys, one at a time. Their order is checked.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use annulus::limits::CUT_WITHIN;
use annulus_backup_format::contents::BackedUpKey;
use annulus_cluster::placement::route::Routes;
use annulus_rdb::Value;

use crate::checkers::Violation;
use crate::clock::{Instant, MILLISECOND};
use crate::nodes::clients::Purpose;
use crate::nodes::cores::micros;
use crate::nodes::{Event, World};
use crate::seeds::Random;

const ACCOUNTS: u64 = 8;
const BALANCE: i64 = 100;
const JOBS: u64 = 120;
const STAGES: u64 = 3;
const DOCUMENTS: u64 = 4;
const TRANSACTION_CLIENTS: usize = 3;
/// A client without a connection tries again after this time.
const RECONNECT: Instant = 50 * MILLISECOND;
const HALF_DONE: &[u8] =
    b"-INDOUBT some keys of this command were written, others were refused: read before retrying. \
                           Refused with: MISCONF";
const SET: &str = "SET # 1";
const EXPIRING_SET: &str = "SET # gone PX 40";

/// A command of a client that creates and removes keys.
struct Write {
    node: usize,
    /// The number of its key, which is the position of the write that creates it.
    key: usize,
    began: Instant,
    acknowledged: Option<Instant>,
    /// Its command, with `#` for the key.
    form: &'static str,
}

#[derive(Default)]
struct Worker {
    client: Option<usize>,
    missing_replies: usize,
    /// The position of its write in flight.
    write: Option<usize>,
    /// The keys that it has created, and not tried to remove.
    keys: Vec<usize>,
}

pub(super) struct BackupWorkload {
    random: Random,
    /// The first ones belong to a node each, and the others run transactions.
    workers: Vec<Worker>,
    writes: Vec<Write>,
    /// The mean pause of a client.
    think_time: Instant,
    /// From this time on, the next client sends the run's one FLUSHALL.
    flush_at: Option<Instant>,
    has_flushed: bool,
    /// The client that awaits the reply to that FLUSHALL.
    flusher: Option<usize>,
    /// A standalone node has answered that only some of its cores have carried it out. So the store itself breaks the
    /// invariants of the transactions.
    is_half_flushed: bool,
}

impl BackupWorkload {
    fn next_transaction(&mut self, number: usize, now: Instant) -> String {
        let random = &mut self.random;
        if self.flush_at.take_if(|at| *at <= now).is_some() {
            self.has_flushed = true;
            self.flusher = Some(number);
            return "FLUSHALL".to_owned();
        }
        match random.below(3) {
            0 => {
                let [from, to, amount] = [ACCOUNTS, ACCOUNTS, 50].map(|end| random.below(end));
                format!("MULTI; DECRBY account:{from} {amount}; INCRBY account:{to} {amount}; EXEC")
            }
            1 => format!("LMOVE stage:{} stage:{} LEFT RIGHT", random.below(STAGES), random.below(STAGES)),
            _ => {
                let document = random.below(DOCUMENTS);
                let [from, to] = *random.pick(&[["draft", "final"], ["final", "draft"]]);
                format!("RENAME {from}:{document} {to}:{document}")
            }
        }
    }

    fn next_write(&mut self, node: usize, now: Instant) -> String {
        let Self { random, workers, writes, .. } = self;
        let worker = &mut workers[node];
        let removes = !worker.keys.is_empty() && random.below(5) < 2;
        let key = if removes { worker.keys.swap_remove(random.index(worker.keys.len())) } else { writes.len() };
        worker.write = Some(writes.len());
        let forms: &[&str] =
            if removes { &["DEL #", EXPIRING_SET, "PEXPIRE # 40"] } else { &[SET, "INCR #", "HSET # f 1"] };
        let form = *random.pick(forms);
        writes.push(Write { node, key, began: now, acknowledged: None, form });
        form.replace('#', &format!("key:{key}"))
    }

    /// Describes the first guarantee that a backup breaks.
    pub(super) fn check(&self, keys: &[BackedUpKey], began: Instant) -> Result<(), String> {
        let keys: Keys<'_> = keys.iter().map(|key| (&key.key[..], &key.siblings[0])).collect();
        if self.is_half_flushed {
            return check_no_duplicates(&keys);
        }
        let is_flushed = self.has_flushed && !keys.keys().any(|name| name.starts_with(b"stage:"));
        check_transactions(&keys, is_flushed)?;
        if self.has_flushed { Ok(()) } else { self.check_order(&keys, began) }
    }

    fn check_order(&self, keys: &Keys<'_>, began: Instant) -> Result<(), String> {
        let lasts = |key: usize| keys.get(format!("key:{key}").as_bytes()).is_some_and(|(_, expiry)| *expiry == 0);
        let removals = self.writes.iter().enumerate().filter(|(position, write)| write.key != *position);
        let removed: BTreeSet<usize> = removals.map(|(_, write)| write.key).collect();
        let mut present = Vec::new();
        let mut missing = Vec::new();
        for (position, write) in self.writes.iter().enumerate() {
            let is_old = |key: usize| self.writes[key].acknowledged.is_some_and(|at| at < began);
            // Without its key, a backup is from before the key's creation or after its removal.
            match (write.key == position, lasts(write.key)) {
                (true, true) => present.push(write),
                (true, false) if !removed.contains(&write.key) => missing.push(write),
                (false, true) => missing.push(write),
                (false, false) if is_old(write.key) => present.push(write),
                _ => {}
            }
        }
        for earlier in missing {
            let Some(acknowledged) = earlier.acknowledged else { continue };
            let follows = |later: &&&Write| {
                later.began > acknowledged + if later.node == earlier.node { 0 } else { micros(CUT_WITHIN) }
            };
            let key = earlier.key;
            if acknowledged < began {
                return Err(format!("the write of key:{key} is missing, which was acknowledged at {acknowledged} µs"));
            } else if let Some(later) = present.iter().find(follows) {
                return Err(format!(
                    "the write of key:{key} is missing, and the later one of key:{} is not",
                    later.key
                ));
            }
        }
        Ok(())
    }
}

/// The value and the expiry of each key.
type Keys<'a> = BTreeMap<&'a [u8], &'a (Value, u64)>;

/// What still holds after some cores have deleted their keys.
fn check_no_duplicates(keys: &Keys<'_>) -> Result<(), String> {
    let jobs = jobs_in(keys);
    if BTreeSet::from_iter(&jobs).len() != jobs.len() {
        return Err("a job is in the stages twice".to_owned());
    }
    match (0..DOCUMENTS).find(|document| names_of(keys, *document) > 1) {
        Some(document) => Err(format!("document {document} has both names")),
        None => Ok(()),
    }
}

fn jobs_in<'k>(keys: &Keys<'k>) -> Vec<&'k Vec<u8>> {
    let mut jobs = Vec::new();
    for stage in 0..STAGES {
        if let Some((Value::List(elements), _)) = keys.get(format!("stage:{stage}").as_bytes()) {
            jobs.extend(elements);
        }
    }
    jobs
}

fn names_of(keys: &Keys<'_>, document: u64) -> usize {
    ["draft", "final"].iter().filter(|name| keys.contains_key(format!("{name}:{document}").as_bytes())).count()
}

fn check_transactions(keys: &Keys<'_>, is_flushed: bool) -> Result<(), String> {
    let value = |name: String| keys.get(name.as_bytes()).map(|(value, _)| value);
    let balance = |account| match value(format!("account:{account}")) {
        Some(Value::String(text)) => String::from_utf8_lossy(text).parse::<i64>().expect("a balance is a number"),
        _ => 0,
    };
    let total: i64 = (0..ACCOUNTS).map(balance).sum();
    if total != if is_flushed { 0 } else { BALANCE * ACCOUNTS as i64 } {
        return Err(format!("the accounts have {total}"));
    }
    let jobs = jobs_in(keys);
    let distinct = BTreeSet::from_iter(&jobs).len();
    if !is_flushed && (jobs.len() != distinct || distinct as u64 != JOBS) {
        return Err(format!("the stages have {} jobs, of which {distinct} differ", jobs.len()));
    }
    let names = |document| names_of(keys, document);
    match (0..DOCUMENTS).find(|document| names(*document) != usize::from(!is_flushed)) {
        Some(document) => Err(format!("document {document} has {} names", names(document))),
        None => Ok(()),
    }
}

impl World {
    /// Writes the first keys, and lets the clients begin.
    pub(super) fn start_backup_workload(&mut self, mut random: Random) -> Result<(), Violation> {
        let mut commands: Vec<String> = (0..ACCOUNTS).map(|it| format!("INCRBY account:{it} {BALANCE}")).collect();
        commands.extend((0..DOCUMENTS).map(|it| format!("APPEND draft:{it} text")));
        for stage in 0..STAGES {
            let jobs: Vec<String> =
                (0..JOBS).filter(|job| job % STAGES == stage).map(|job| format!("job{job}")).collect();
            commands.push(format!("RPUSH stage:{stage} {}", jobs.join(" ")));
        }
        for command in commands {
            let reply = self.script(0, &command)?;
            assert!(reply.starts_with(':'), "{command} gets {reply} before any fault");
        }
        self.clients.active = self.now..self.now + self.shape.duration;
        let count = self.shape.machines + TRANSACTION_CLIENTS;
        self.backups.workload = Some(BackupWorkload {
            workers: (0..count).map(|_| Worker::default()).collect(),
            writes: Vec::new(),
            think_time: *random.pick(&[10, 30]) * MILLISECOND,
            flush_at: random.one_in(8).then(|| self.now + random.below(self.shape.duration)),
            has_flushed: false,
            flusher: None,
            is_half_flushed: false,
            random,
        });
        (0..count).for_each(|worker| self.after(0, Event::BackupClient(worker)));
        Ok(())
    }

    /// Sends a client's next command, unless it awaits a reply.
    pub(in crate::nodes) fn step_backup_client(&mut self, number: usize) {
        if !self.clients.active.contains(&self.now) {
            return;
        }
        let mut workload = self.backups.workload.take().expect("the clients have begun");
        let is_bound = number < self.shape.machines;
        let worker = &mut workload.workers[number];
        if !worker.client.is_some_and(|client| self.clients.is_connected(client)) {
            let node = if is_bound { number } else { workload.random.index(self.shape.machines) };
            worker.client = self.is_active_member(node).then(|| self.add_visitor(node).0);
            worker.missing_replies = 0;
            workload.flusher.take_if(|flusher| *flusher == number);
        }
        let mut pause = RECONNECT;
        if let Some(client) = worker.client {
            pause = workload.random.waiting(workload.think_time);
            if worker.missing_replies == 0 {
                let command = if is_bound {
                    workload.next_write(number, self.now)
                } else {
                    workload.next_transaction(number, self.now)
                };
                workload.workers[number].missing_replies = command.split(';').count();
                self.send_command(client, &command, Purpose::BackupClient(number));
            }
        }
        self.backups.workload = Some(workload);
        self.after(1 + pause, Event::BackupClient(number));
    }

    pub(in crate::nodes) fn on_backup_client_reply(&mut self, number: usize, reply: &[u8]) {
        let mut workload = self.backups.workload.take().expect("the clients have begun");
        let is_error = reply.starts_with(b"-");
        if workload.flusher.take_if(|flusher| *flusher == number).is_some() {
            workload.is_half_flushed = self.shape.machines == 1 && reply.starts_with(HALF_DONE);
        }
        let worker = &mut workload.workers[number];
        worker.missing_replies -= 1;
        self.tally.requests += 1;
        self.tally.acknowledged += u64::from(!is_error);
        if let Some(position) = worker.write.take()
            && !is_error
        {
            let replaces_set = workload.writes[workload.writes[position].key].form == SET;
            let write = &mut workload.writes[position];
            if write.form == EXPIRING_SET && replaces_set && self.lacks_strict_quorum(write) {
                self.tally.sloppy_runs = 1;
            } else {
                write.acknowledged = Some(self.now);
            }
            if write.key == position {
                worker.keys.push(position);
            }
        }
        self.backups.workload = Some(workload);
    }

    /// Whether the write's node knows one replica of the key to be partial, and another one to be down. It then accepts a
    /// SET as with a sloppy quorum, and an earlier SET that only the absent replica has may outlive it (rule S16).
    fn lacks_strict_quorum(&self, write: &Write) -> bool {
        let Some(process) = self.machines[write.node].serving() else { return false };
        if self.shape.uses_primary_quorums {
            return false;
        }
        let routes = Arc::clone(&process.view.get().routes);
        let partition = self.partition_of(&format!("key:{}", write.key));
        let replicas = routes.owners(partition);
        let (complete, partial): (Vec<_>, Vec<_>) =
            replicas.iter().copied().partition(|replica| routes.is_complete_replica(partition, *replica));
        !partial.is_empty() && complete.iter().any(|replica| !routes.is_up(*replica))
    }
}
