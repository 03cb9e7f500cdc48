//! One client: a thread with one connection, which stays on its node while that node replies.
//!
//! Invariant: one request is in flight at a time, and every due request is counted once.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::conversation::{Conversation, Failure};
use super::history::{History, Kind};
use super::workload::{Attempt, Keys, Own, Turn};
use crate::schedule::{Arrivals, Schedule};

/// Connect timeout. It is short because the nodes are nearby.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(250);
/// A node that timed out is tried last for this long.
const AVOIDED: Duration = Duration::from_secs(2);
/// Bounds of the exponential back-off between rounds of connecting.
const BACK_OFF_LEAST: Duration = Duration::from_millis(20);
const BACK_OFF_MOST: Duration = Duration::from_secs(1);

/// State shared by all clients.
#[derive(Debug)]
pub(crate) struct Shared {
    /// The nodes.
    pub endpoints: Vec<SocketAddr>,
    /// The workloads to run.
    pub kinds: Vec<Kind>,
    /// Keys in use.
    pub keys: Keys,
    /// When the run began.
    pub epoch: Instant,
    /// When it ends.
    pub end: Instant,
    /// Reply timeout.
    pub timeout: Duration,
    /// Attempts per second per client; `None` for a closed loop.
    pub rate: Option<f64>,
    /// Clients never fail over to another node.
    pub stays: bool,
    /// Each client runs one workload, so that a blocked workload delays no other.
    pub has_dedicated_clients: bool,
    /// Set when the run is over early, by a signal too.
    pub stopped: Arc<AtomicBool>,
    /// Attempts made so far.
    pub attempts: AtomicU64,
    /// Maximum number of attempts.
    pub attempts_max: u64,
    /// Random seed.
    pub seed: u64,
}

impl Shared {
    /// Whether a signal, the time or the count has ended the load.
    pub(crate) fn is_over(&self) -> bool {
        self.stopped.load(Ordering::Relaxed)
            || Instant::now() >= self.end
            || self.attempts.load(Ordering::Relaxed) >= self.attempts_max
    }
}

/// One request, in nanoseconds since the run began.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Made {
    /// Its workload.
    pub kind: Kind,
    /// Read or write.
    pub attempt: Attempt,
    /// When it was due.
    pub due_ns: u64,
    /// When the client started it, possibly after waiting for an earlier reply.
    pub begun_ns: u64,
    /// When it ended.
    pub done_ns: u64,
    /// Why it failed; `None` on success.
    pub failure: Option<Failure>,
    /// It is the write of a read-modify-write.
    pub follows_read: bool,
}

impl Made {
    /// Whether it succeeded.
    pub(crate) fn is_done(&self) -> bool {
        self.failure.is_none()
    }
}

/// One client's record of the run.
#[derive(Debug, Default)]
pub(crate) struct Log {
    /// Writes by key.
    pub history: History,
    /// Its own keys, and what it read.
    pub own: Own,
    /// Every read and write. An attempt that found no node counts as a write.
    pub made: Vec<Made>,
    /// The attempt that was next when the load ended, with that time as its end.
    pub first_unsent: Option<Made>,
    /// Each time at which the client changed node, and the new node.
    pub nodes: Vec<(u64, usize)>,
    /// Failed attempts by kind.
    pub errors: BTreeMap<String, u64>,
    /// Connections made after the first.
    pub reconnects: u64,
}

impl Log {
    /// The client's node at a time.
    pub(crate) fn node_at(&self, at_ns: u64) -> usize {
        self.nodes[self.nodes.partition_point(|(since, _)| *since <= at_ns).max(1) - 1].1
    }
}

struct Client {
    shared: Arc<Shared>,
    number: u32,
    home: usize,
    random: StdRng,
    conversation: Option<Conversation>,
    connection: u64,
    avoided: Vec<Option<Instant>>,
    back_off: Duration,
    writes: u32,
    log: Log,
}

/// Runs client `number` until the run is over.
pub(crate) fn run(shared: Arc<Shared>, number: u32) -> Log {
    let nodes = shared.endpoints.len();
    let home = number as usize % nodes;
    let seed = shared.seed ^ (u64::from(number) << 32);
    let mut client = Client {
        number,
        home,
        random: StdRng::seed_from_u64(seed),
        conversation: None,
        connection: u64::from(number) << 32,
        avoided: vec![None; nodes],
        back_off: BACK_OFF_LEAST,
        writes: 0,
        log: Log { nodes: vec![(0, home)], ..Log::default() },
        shared,
    };
    client.run();
    client.log
}

impl Client {
    fn run(&mut self) {
        let shared = Arc::clone(&self.shared);
        let mut schedule =
            shared.rate.map(|rate| Schedule::new(Arrivals::Poisson, rate, self.now_ns(), &mut self.random));
        while Instant::now() < shared.end && !shared.stopped.load(Ordering::Relaxed) {
            let due_ns = match &mut schedule {
                None => self.now_ns(),
                Some(schedule) => {
                    let due = schedule.next_ns();
                    schedule.advance(&mut self.random);
                    due
                }
            };
            if !self.sleep_until(due_ns) {
                return;
            }
            if shared.attempts.fetch_add(1, Ordering::Relaxed) >= shared.attempts_max {
                shared.stopped.store(true, Ordering::Relaxed);
                break;
            }
            self.attempt(due_ns);
        }
        let end_ns = super::nanoseconds(Instant::now().min(shared.end) - shared.epoch);
        self.log.first_unsent = schedule.map(|schedule| Made { done_ns: end_ns, ..self.begin(schedule.next_ns()) });
    }

    /// Sleeps until `due_ns`. Returns false if the run ends first.
    fn sleep_until(&self, due_ns: u64) -> bool {
        let due = self.shared.epoch + Duration::from_nanos(due_ns);
        if due >= self.shared.end {
            return false;
        }
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        true
    }

    /// Chooses the workload of an attempt that begins now.
    fn begin(&mut self, due_ns: u64) -> Made {
        let Shared { kinds, endpoints, has_dedicated_clients, .. } = &*self.shared;
        let kind = if *has_dedicated_clients {
            kinds[self.number as usize / endpoints.len() % kinds.len()]
        } else {
            kinds[self.random.random_range(0..kinds.len())]
        };
        let begun_ns = self.now_ns();
        Made { kind, attempt: Attempt::Write, due_ns, begun_ns, done_ns: 0, failure: None, follows_read: false }
    }

    fn attempt(&mut self, due_ns: u64) {
        let mut made = self.begin(due_ns);
        let result = match self.connect() {
            Ok(()) => self.converse(&mut made),
            Err(failure) => Err(failure),
        };
        let failure = result.err();
        self.log.made.push(Made { done_ns: self.now_ns(), failure: failure.clone(), ..made });
        let Some(failure) = failure else { return };
        *self.log.errors.entry(failure.to_string()).or_insert(0) += 1;
        if failure == Failure::NotConnected {
            std::thread::sleep(self.back_off);
            self.back_off = (self.back_off * 2).min(BACK_OFF_MOST);
        } else if failure.ends_conversation() {
            self.conversation = None;
            let node = self.node();
            self.avoided[node] = (failure == Failure::Timeout).then(Instant::now);
        }
    }

    /// Makes an attempt on the current connection. A read-modify-write counts as two requests, and its write is due
    /// when its read completes.
    fn converse(&mut self, made: &mut Made) -> Result<(), Failure> {
        let mut turn = Turn {
            conversation: self.conversation.as_mut().expect("it is connected"),
            connection: self.connection,
            timeout: self.shared.timeout,
            epoch: self.shared.epoch,
            random: &mut self.random,
            client: self.number,
            number: &mut self.writes,
            keys: &self.shared.keys,
            history: &mut self.log.history,
            own: &mut self.log.own,
            doing: Attempt::Write,
            read_done_ns: None,
        };
        let result = turn.attempt(made.kind);
        made.attempt = turn.doing;
        if let Some(done_ns) = turn.read_done_ns {
            self.log.made.push(Made { attempt: Attempt::Read, done_ns, ..made.clone() });
            (made.due_ns, made.begun_ns) = (done_ns, done_ns);
            made.follows_read = true;
        }
        result
    }

    /// Connects if necessary: to the home node first, then to the others in order.
    fn connect(&mut self) -> Result<(), Failure> {
        if self.conversation.is_some() {
            return Ok(());
        }
        let nodes = self.shared.endpoints.len();
        let others = if self.shared.stays { 1 } else { nodes };
        let order: Vec<usize> = (0..others).map(|step| (self.home + step) % nodes).collect();
        let is_avoided = |node: &usize| self.avoided[*node].is_some_and(|since| since.elapsed() < AVOIDED);
        let (last, first): (Vec<usize>, Vec<usize>) = order.into_iter().partition(is_avoided);
        for node in first.into_iter().chain(last) {
            let Ok(conversation) = Conversation::open(self.shared.endpoints[node], CONNECT_TIMEOUT) else {
                continue;
            };
            self.conversation = Some(conversation);
            self.connection += 1;
            self.back_off = BACK_OFF_LEAST;
            self.log.reconnects += u64::from(!self.log.made.is_empty());
            if node != self.node() {
                let now = self.now_ns();
                self.log.nodes.push((now, node));
            }
            return Ok(());
        }
        Err(Failure::NotConnected)
    }

    /// The client's current node.
    fn node(&self) -> usize {
        self.log.nodes.last().expect("it begins with its home").1
    }

    fn now_ns(&self) -> u64 {
        u64::try_from(self.shared.epoch.elapsed().as_nanos()).expect("a run is shorter than 500 years")
    }
}
