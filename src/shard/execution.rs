//! Runs commands on the core that has their key: on the engine where this node is alone, else through the replication protocol.
//! What a command may have to wait for is here as well: the disk, a commit, other nodes, another command that holds the key, or
//! room.
//!
//! ```text
//! run ─┬─ the reply is written at once ──────────────────────────▶ Ready
//!      └─ waits ─▶ … ─▶ on_disk, end_turn, carry_out ─▶ Answers ─▶ whoever asked
//! ```
//!
//! Execution knows neither clients nor connections: it is given a buffer for a reply, and [`Answers`] for those that come later.
//!
//! Invariant: every command that waits is answered once; within a key, commands run in the order in which they came here.

mod claimed;
pub mod own_writes;
pub mod replicated;
pub mod replication;
pub mod request;
pub mod scan;
mod snapshot;
pub mod waiting;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::rc::Rc;

use annulus_cluster::event::Now as ProtocolNow;
use annulus_engine as engine;
use annulus_engine::{Commit, Completion, Disk, Engine, Key, Need, ReadError, ReadPlan, Record};
use annulus_net::resp::writer;
use annulus_replica_store::ReplicaStore;

use super::core::{Core, Now};
use super::slab::Slab;
use crate::commands;
use crate::commands::data::{EngineKeys, Outcome};
use crate::commands::table::Route;
use crate::limits;
use crate::node::core_facts::{CoreFacts, LinkFact};
use crate::node::logging::panics;
use crate::peers::Channel;
use crate::peers::core_inbox::PeerCore;
use replicated::{Known, Replicated};
use replication::{Life, Replication};
use request::{Parked, Reply, ReplyTo, Request};
use scan::Scans;
use waiting::{BusyKeys, CommitWaiters};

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
    Command {
        parked: Parked,
        /// The key that it holds.
        holds: Option<u128>,
    },
    /// One of the records of a scan.
    Scan { scan: u32, place: usize },
}

/// See the module.
pub struct Execution<D: Disk> {
    pub(super) store: ReplicaStore<D>,
    replication: Replication,
    /// Commands that the protocol is at work on.
    replicated: Replicated,
    pub(super) commits: CommitWaiters,
    pub(super) readings: Slab<Reading>,
    pub(super) busy_keys: BusyKeys,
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
            replicated: Replicated::default(),
            commits: CommitWaiters::default(),
            readings: Slab::default(),
            busy_keys: BusyKeys::default(),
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
        self.replication.is_idle()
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
        self.run_next(core, request, to, out)
    }

    /// Lets a command wait until there is room.
    pub fn stall(&mut self, parked: Parked) -> Reply {
        self.stalled.push_back(parked);
        Reply::Later
    }

    /// Runs a command whose turn it is.
    fn run_next(&mut self, core: &mut Core, request: &Request<'_>, to: ReplyTo, out: &mut Vec<u8>) -> Reply {
        let Some(key) = request.key else { return self.start_scan(core, request, to, out) };
        if !self.busy_keys.is_empty() && self.busy_keys.is_held(key.hash) {
            self.busy_keys.wait(key.hash, request.park(to));
            return Reply::Later;
        }
        // Two cores that stamp for one partition would give one dot to two writes.
        assert_eq!(
            core.map.core_of(key.partition),
            core.number,
            "one core of a node runs commands on a partition's keys"
        );
        let is_of_protocol = request.row.route == Route::Protocol;
        // The engine alone knows neither other nodes nor contexts.
        if core.cluster.is_alone && !is_of_protocol && !request.carries_context() {
            return self.run_on_engine(core, request, None, to, out);
        }
        if !self.has_room() {
            return self.stall(request.park(to));
        }
        if is_of_protocol {
            return self.run_dynamo(core, request, to, out);
        }
        self.run_replicated(core, request, Known::default(), to, out)
    }

    /// Whether the protocol takes on a client's command; if not, it waits.
    fn has_room(&self) -> bool {
        self.replicated.has_room() && self.replication.shard().has_room()
    }

    /// Runs a command on the engine; `fetched` is the record that the run before had to wait for.
    #[inline]
    fn run_on_engine(
        &mut self,
        core: &mut Core,
        request: &Request<'_>,
        fetched: Option<&Fetched>,
        to: ReplyTo,
        out: &mut Vec<u8>,
    ) -> Reply {
        let command = request.command();
        panics::enter_command(request.row.name);
        let start = out.len();
        let mut data = core.data(EngineKeys { engine: self.store.engine_mut(), fetched }, request.protocol, out);
        let outcome = commands::run(command, &mut data, request.the_key(), request.args);
        core.note_failure(command, &out[start..]);
        match outcome {
            Outcome::Done(after) => {
                core.time_command(command, request.args);
                let Some(commit) = after else { return Reply::Ready };
                self.commits.push(commit, to, &out[start..]);
            }
            // It will be run again, and counts then.
            Outcome::Stall => {
                core.start_timing();
                self.stalled.push_back(request.park(to));
            }
            Outcome::Read(plan) => {
                core.start_timing();
                self.read_for(&plan, request, to);
            }
            Outcome::Snapshot | Outcome::Ask | Outcome::Sent => {
                unreachable!("the engine has the key's only copy, and no command on a key makes a snapshot")
            }
        }
        Reply::Later
    }

    fn read_for(&mut self, plan: &ReadPlan, request: &Request<'_>, to: ReplyTo) {
        // A command that writes what it has read must see no other write in between.
        let holds = request.row.writes().then_some(request.the_key().hash);
        let reading = self.readings.insert(Reading::Command { parked: request.park(to), holds });
        if self.store.engine_mut().start_read(plan, u64::from(reading)) {
            if let Some(hash) = holds {
                self.busy_keys.hold(hash);
            }
            return;
        }
        // Too many reads are in flight: nothing was held yet, so it simply runs again later.
        let Reading::Command { parked, .. } = self.readings.remove(reading) else {
            unreachable!("inserted above");
        };
        self.stalled.push_back(parked);
    }

    /// A record came from the disk.
    fn on_read(&mut self, core: &mut Core, answers: &mut impl Answers, token: u64, result: &Fetched) {
        let reading = u32::try_from(token).expect("tokens are numbers of readings");
        match self.readings.remove(reading) {
            Reading::Scan { scan, place } => self.on_scan_read(core, answers, (scan, place), result),
            Reading::Command { parked, holds } => {
                core.start_timing();
                self.with_released(core, answers, holds, |execution, core, answers| {
                    let args = parked.arguments();
                    let request = Request::of(&parked, &args);
                    answers.answer(core, parked.to, |core, out| {
                        execution.run_on_engine(core, &request, Some(result), parked.to, out)
                    });
                });
            }
        }
    }

    /// Lets a key go that a command held: that command goes on, and behind it run those that waited for the key.
    fn with_released<A: Answers>(
        &mut self,
        core: &mut Core,
        answers: &mut A,
        held: Option<u128>,
        go_on: impl FnOnce(&mut Self, &mut Core, &mut A),
    ) {
        let mut waiting = held.map(|hash| self.busy_keys.release(hash)).unwrap_or_default();
        // What has stalled meanwhile came later than those that wait for this key.
        let mut later = std::mem::take(&mut self.stalled);
        go_on(self, core, answers);
        while let Some(hash) = held.filter(|_| !waiting.is_empty()) {
            if self.busy_keys.is_held(hash) {
                // All at once: one by one, a long line would be copied again for each of its commands.
                std::mem::swap(self.busy_keys.waiting(hash), &mut waiting);
                // The command that holds it again may wait itself, and stays the first.
                waiting.drain(..).rev().for_each(|parked| self.busy_keys.waiting(hash).push_front(parked));
            } else if let Some(parked) = waiting.pop_front() {
                self.run_parked(core, answers, &parked);
            }
        }
        self.stalled.append(&mut later);
    }

    /// Runs a command on keys that waited.
    fn run_parked(&mut self, core: &mut Core, answers: &mut impl Answers, parked: &Parked) {
        let args = parked.arguments();
        let request = Request::of(parked, &args);
        answers.answer(core, parked.to, |core, out| self.run(core, &request, parked.to, out));
    }

    /// Takes what stalled, to be run again, if there may be room for it; what does not run then goes back with
    /// [`Execution::stall_again`].
    pub fn take_stalled(&mut self) -> VecDeque<Parked> {
        // Without room each would be copied only to wait again.
        if self.stalled.is_empty() || !self.has_room() { VecDeque::new() } else { std::mem::take(&mut self.stalled) }
    }

    /// Puts back what has not run, behind what has stalled anew: that came before it.
    pub fn stall_again(&mut self, mut waiting: VecDeque<Parked>) {
        assert!(waiting.is_empty() || self.is_stalled(), "what waits goes back only behind what found no room");
        self.stalled.append(&mut waiting);
    }

    /// Whether a command on all keys has to wait: it sees what the commands before it do, those that wait for a record
    /// included. In a cluster, where that may be another node's, it sees what is there.
    pub fn must_wait_for_keys(&self, core: &Core) -> bool {
        core.cluster.is_alone && !self.busy_keys.is_empty()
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
