//! Runs commands on the core that has their key, and keeps those that wait: for the disk, a commit, other nodes, an
//! earlier command of their connection, or room. `executor` is the entry point for commands on one key.
//!
//! ```text
//! run ─┬─ the reply is written at once ──────────────────────────▶ Ready
//!      └─ waits ─▶ … ─▶ on_disk, end_turn, carry_out ─▶ Answers ─▶ the client's core
//! ```
//!
//! Execution knows no connections: it is given a buffer for a reply, and [`Answers`] for those that come later.
//!
//! Invariant: every command is answered once, and a connection's commands on one key take effect in the order in which
//! they came here.

mod conflict;
mod executor;
mod key_queue;
mod object;
pub mod own_writes;
mod paxos;
mod proposers;
mod purge;
mod quorum;
pub mod replication;
pub mod request;
pub mod scan;
mod snapshot;
pub(crate) mod standalone;
pub mod waiting;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::rc::Rc;

use annulus_cluster::data_plane::event::Now as ProtocolNow;
use annulus_engine as engine;
use annulus_engine::{Commit, Completion, Disk, Engine, Key, Need, ReadError, Record};
use annulus_net::resp::writer;
use annulus_replica_store::ReplicaStore;

use super::core::{Core, Now};
use super::slab::Slab;
use crate::limits;
use crate::node::telemetry::core_facts::{CoreFacts, LinkFact};
use crate::peers::Channel;
use crate::peers::core_inbox::PeerCore;
use key_queue::KeyQueues;
use own_writes::OwnWrites;
use proposers::Proposers;
use purge::Purge;
use quorum::Operations;
use replication::{Life, Replication};
use request::{Parked, Reply, ReplyTo, Request};
use scan::Scans;
use waiting::CommitWaiters;

/// What a command's record turned out to be.
pub type Fetched = Result<Rc<Record>, ReadError>;

/// What is answered when the write that a reply stands for failed.
const FAILED_WRITE: &[u8] =
    b"-INDOUBT writing to the disk failed: the write was not acknowledged and may or may not survive; read before retrying\r\n";

/// Where replies that come later go, and messages of the protocol.
pub trait Answers {
    /// Lets `write` put a reply to where it belongs. If it comes later still, nothing of what was written stays.
    fn answer(&mut self, core: &mut Core, to: ReplyTo, write: impl FnOnce(&mut Core, &mut Vec<u8>) -> Reply);

    /// Sends a frame to a core of another node; false when that node is there and has no room. One that is not reached counts as
    /// lost at the end of the turn.
    fn send(
        &mut self,
        core: &Core,
        peer: PeerCore,
        address: Option<SocketAddr>,
        channel: Channel,
        bytes: &[u8],
    ) -> bool;

    /// Answers with a reply that is there.
    fn reply(&mut self, core: &mut Core, to: ReplyTo, reply: &[u8]) {
        self.answer(core, to, |_, out| {
            out.extend_from_slice(reply);
            Reply::Ready
        });
    }

    /// Answers with an error.
    fn fail(&mut self, core: &mut Core, to: ReplyTo, text: &str) {
        self.answer(core, to, |_, out| {
            writer::error(out, text);
            Reply::Ready
        });
    }
}

/// A command that waits for a record.
pub(super) enum Reading {
    /// To be run again with the record.
    Command(Parked),
    /// One of the records of a scan.
    Scan { scan: u32, place: usize },
}

/// See the module.
pub struct Execution<D: Disk> {
    pub(super) store: ReplicaStore<D>,
    replication: Replication,
    pub(super) queues: KeyQueues,
    operations: Operations,
    proposers: Proposers,
    own_writes: OwnWrites,
    purge: Purge,
    pub(super) commits: CommitWaiters,
    pub(super) readings: Slab<Reading>,
    pub(super) scans: Scans,
    /// The snapshot that this core has a part of.
    snapshot: Option<snapshot::Part>,
    /// Commands that found the engine's buffers full or the protocol without room, in order.
    pub(super) stalled: VecDeque<Parked>,
    /// Since when nothing but repairs has waited for the log.
    repairs_since_us: Option<u64>,
}

impl<D: Disk> Execution<D> {
    /// Over an engine that has recovered.
    pub fn new(core: &Core, engine: Engine<D>, life: Life) -> Self {
        let durability = engine.durability();
        let start = life.start(&core.node, engine.value_bytes_max());
        Self {
            store: ReplicaStore::new(engine, durability),
            replication: Replication::new(start),
            queues: KeyQueues::default(),
            operations: Operations::default(),
            proposers: Proposers::default(),
            own_writes: OwnWrites::default(),
            purge: Purge::default(),
            commits: CommitWaiters::default(),
            readings: Slab::default(),
            scans: Scans::default(),
            snapshot: None,
            stalled: VecDeque::new(),
            repairs_since_us: None,
        }
    }

    /// The core's store.
    pub fn engine(&self) -> &Engine<D> {
        self.store.engine()
    }

    /// The core's store, to be changed.
    pub fn engine_mut(&mut self) -> &mut Engine<D> {
        self.store.engine_mut()
    }

    /// Nothing is under way in the protocol, for clients or for others.
    pub fn is_idle(&self) -> bool {
        self.replication.is_idle() && self.queues.is_empty() && self.proposers.is_empty()
    }

    /// What time it is: what the wall clock says, unless that is far from the time on which most members agree.
    #[inline]
    pub fn judge_time(&self, now: Now) -> u64 {
        self.replication.shard().judge_time(ProtocolNow { unix_ms: now.unix_ms, steady_us: now.steady_ns / 1000 })
    }

    /// Everything that the protocol wanted sent and answered has been.
    pub fn is_carried_out(&self) -> bool {
        self.replication.is_carried_out()
    }

    /// True while commands wait for room: then nobody may send more.
    pub fn is_stalled(&self) -> bool {
        !self.stalled.is_empty()
    }

    /// What commands show of this core's part in the cluster.
    pub fn facts(&self, links: Vec<LinkFact>) -> CoreFacts {
        CoreFacts::of(self.replication.shard(), &self.store, links)
    }

    /// A key of this core, with its hash.
    #[inline]
    pub fn key<'k>(&self, bytes: &'k [u8], partition: u16) -> Key<'k> {
        self.store.engine().key(bytes, partition)
    }

    /// Asks for the memory of several keys at once: waiting for it is most of what a small command costs.
    pub fn warm<'k, Keys: Iterator<Item = &'k Key<'k>>>(&self, keys: impl Fn() -> Keys) {
        self.store.engine().warm_keys(Need::Write, keys);
    }

    /// Runs a command on keys. Its reply goes into `out`, or later to `to`.
    #[inline]
    pub fn run(&mut self, core: &mut Core, request: &Request<'_>, to: ReplyTo, out: &mut Vec<u8>) -> Reply {
        if self.is_stalled() {
            return self.stall(request.park(to));
        }
        match request.key {
            Some(_) => self.run_on_key(core, request, to, out),
            None => self.start_scan(core, request, to, out),
        }
    }

    /// Lets a command wait until there is room.
    pub fn stall(&mut self, parked: Parked) -> Reply {
        self.stalled.push_back(parked);
        Reply::Later
    }

    /// Whether the protocol takes one more command, beside the rounds that are about to begin.
    #[inline]
    fn has_room(&self) -> bool {
        self.has_room_for(1 + self.proposers.due_count())
    }

    #[inline]
    fn has_room_for(&self, requests: usize) -> bool {
        self.operations.has_room_for(requests) && self.replication.shard().has_room()
    }

    /// A record came from the disk.
    fn on_read(&mut self, core: &mut Core, answers: &mut impl Answers, token: u64, result: &Fetched) {
        let reading = u32::try_from(token).expect("tokens are numbers of readings");
        match self.readings.remove(reading) {
            Reading::Scan { scan, place } => self.on_scan_read(core, answers, (scan, place), result),
            Reading::Command(command) => self.on_fetched(core, answers, command, result),
        }
    }

    /// Takes what stalled, to be run again, if there may be room for it; what does not run then goes back with
    /// [`Execution::stall_again`].
    pub fn take_stalled(&mut self) -> VecDeque<Parked> {
        // Without room each would be copied only to wait again.
        if self.stalled.is_empty() || !self.has_room() || !self.has_room_to_wait() {
            VecDeque::new()
        } else {
            std::mem::take(&mut self.stalled)
        }
    }

    /// Puts back what has not run, behind what has stalled anew: that came before it.
    pub fn stall_again(&mut self, mut waiting: VecDeque<Parked>) {
        assert!(waiting.is_empty() || self.is_stalled(), "what waits goes back only behind what found no room");
        self.stalled.append(&mut waiting);
    }

    /// Whether a command on all keys has to wait: it sees what the commands before it do, those that wait for a record
    /// included. In a cluster, where that may be another node's, it sees what is there.
    pub fn must_wait_for_keys(&self, core: &Core) -> bool {
        core.cluster.is_alone && !self.queues.is_empty()
    }

    /// Holds back a reply until what it depends on is durable.
    pub fn wait_for_commit(&mut self, commit: Commit, to: ReplyTo, reply: &[u8]) {
        self.commits.push(commit, to, reply);
    }

    /// A file operation of the engine has ended.
    pub fn on_disk(&mut self, core: &mut Core, answers: &mut impl Answers, completion: Completion) {
        self.store.engine_mut().set_time(core.now_us());
        self.store.on_completion(completion, core.protocol_now());
        self.take_ended(core, answers);
    }

    /// Background work of the engine has ended.
    pub fn on_work_done(&mut self, core: &mut Core, answers: &mut impl Answers, done: engine::WorkDone<D>) {
        self.store.on_work_done(done, core.protocol_now());
        self.take_ended(core, answers);
    }

    /// Background work that the engine wants done.
    pub fn next_work(&mut self) -> Option<engine::Work<D>> {
        self.store.next_work()
    }

    /// Housekeeping of the store.
    pub fn tick(&mut self, core: &mut Core, answers: &mut impl Answers) {
        self.store.tick(core.store_now());
        self.take_ended(core, answers);
    }

    /// What waits for the log is written now: whatever this turn wrote shares one commit.
    pub fn write_log(&mut self, core: &Core) {
        self.store.end_turn(core.protocol_now());
    }

    /// Whether the log write is put off, because nothing but repairs would be in it. A node that is being filled gets every write as
    /// one, and a commit for each would cost as much as if it counted.
    pub fn gathers_repairs(&mut self, core: &Core) -> bool {
        let (now_us, since_us) = (core.now_us(), self.repairs_since_us.take());
        if self.store.has_only_repairs() && self.commits.is_empty() {
            let is_recent = |since_us: &u64| u128::from(now_us - since_us) < limits::REPAIRS_GATHER.as_micros();
            self.repairs_since_us = Some(since_us.unwrap_or(now_us)).filter(is_recent);
        }
        self.repairs_since_us.is_some()
    }

    /// The engine tells of a commit, or of what a command on this core has asked it for.
    fn on_engine_event(&mut self, core: &mut Core, answers: &mut impl Answers, event: engine::Event) {
        match event {
            engine::Event::Durable(commit) => {
                while let Some((to, reply)) = self.commits.pop_durable(commit) {
                    answers.reply(core, to, &reply);
                }
            }
            engine::Event::Failed(commit) => {
                tracing::error!(
                    core = core.number,
                    commit = commit.ordinal,
                    "a log write failed; its clients are told"
                );
                while let Some((to, _)) = self.commits.pop_durable(commit) {
                    answers.reply(core, to, FAILED_WRITE);
                }
            }
            engine::Event::Read { token, result } => self.on_read(core, answers, token, &result),
            engine::Event::Snapshot(result) => self.end_snapshot(core, result.map_err(|error| error.to_string())),
            engine::Event::NeedIncarnation
            | engine::Event::ReadOnly
            | engine::Event::Records { .. }
            | engine::Event::Taken { .. } => unreachable!("the store tells of these itself"),
        }
    }
}
