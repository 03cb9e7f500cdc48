//! The process of a node in the timing mode: one core's event loop around a production shard.
//!
//! Invariant: stores and loads start before the next event (rule S2). Messages and replies leave when the iteration ends.

use annulus_cluster::base::ids::{ClientToken, Home, NodeId, PartitionId, Session};
use annulus_cluster::base::limits::Limits;
use annulus_cluster::control_plane::route_table::RouteTable;
use annulus_cluster::data_plane::effect::{Answer, Effect, Effects};
use annulus_cluster::data_plane::event::{Event, Get, Key, Now, Put, Quorum};
use annulus_cluster::shard::{Shard, Start};
use annulus_engine::keyed_hash;
use annulus_object::{Actor, Clock, Write};

use super::founding::FOUNDED;
use super::{EVENT_US, ITERATION_US, PARTITIONS};
use crate::clock::{Instant, MILLISECOND, NodeClock, SECOND};
use crate::node::{CoreStore, Disk, Done, Opening};
use crate::seeds::mix;
use crate::store::{PlainDisk, PlainStore};
use crate::world::HASH_KEY;

pub(super) const QUORUM: Quorum = Quorum { n: 3, r: 2, w: 2, pr: 0, pw: 0, dw: 2 };
const TICK: Instant = 10 * MILLISECOND;
const DEADLINE: Instant = SECOND;

pub(super) enum Operation {
    Read,
    /// A blind write.
    Write {
        value: Vec<u8>,
    },
}

pub(super) enum Outcome {
    Found,
    Written,
    Failed,
}

pub(super) enum Input {
    Request { client: ClientToken, key: u64, operation: Operation },
    Message { from: NodeId, bytes: Vec<u8> },
}

pub(super) enum Output {
    Message { to: NodeId, bytes: Vec<u8> },
    Reply { client: ClientToken, outcome: Outcome },
}

pub(super) fn partition_of(key: u64) -> PartitionId {
    (mix(key) % u64::from(PARTITIONS)) as PartitionId
}

pub(super) struct Process {
    shard: Shard,
    store: PlainStore,
    routes: RouteTable,
    effects: Effects,
    now: Now,
    next_tick: Instant,
    client_requests: u64,
    pub(super) inputs: Vec<Input>,
    pub(super) outputs: Vec<Output>,
    /// The end of the last iteration.
    pub(super) busy_until: Instant,
    /// The start of the next one.
    pub(super) due: Instant,
}

impl Process {
    pub(super) fn start(id: NodeId, disk: &mut PlainDisk) -> Self {
        let now = NodeClock::new(0).read(0);
        let actor = Actor::new(id.raw(), 1);
        let mut stores = disk.open(Opening { cores: 1, actor, interrupted: None, clock: Clock::ZERO, now });
        let session = Session(id.raw() << 40 | 1);
        let up = FOUNDED.ring.loads().map(|(member, _)| member.node).collect();
        Self {
            shard: Shard::new(Start { node: id, session, earlier_actor: None, limits: Limits::default() }),
            store: stores.pop().expect("one core has one store"),
            routes: FOUNDED.routes(id, &up),
            effects: Effects::default(),
            now,
            next_tick: 0,
            client_requests: 0,
            inputs: Vec::new(),
            outputs: Vec::new(),
            busy_until: 0,
            due: Instant::MAX,
        }
    }

    /// The requests received so far, from clients and from other nodes.
    pub(super) fn requests(&self) -> u64 {
        self.client_requests + self.shard.peer_requests()
    }

    /// Runs one event-loop iteration. Returns when a timer or the disk needs the next one.
    pub(super) fn iterate(&mut self, instant: Instant) -> Instant {
        self.now = NodeClock::new(0).read(instant);
        let mut events = self.inputs.len() as u64;
        self.store.advance(instant, self.now);
        for input in std::mem::take(&mut self.inputs) {
            self.on_input(input);
        }
        if instant >= self.next_tick {
            self.next_tick = instant + TICK;
            self.handle(Event::Tick);
        }
        while let Some(done) = self.store.next_done() {
            events += 1;
            self.on_disk(done);
        }
        while self.shard.gathers_questions() {
            self.handle(Event::TurnEnds);
        }
        if self.shard.next_due_us(instant).is_some() {
            self.handle(Event::TurnEnds);
        }
        self.busy_until = instant + ITERATION_US + events * EVENT_US;
        self.store.end_turn(self.busy_until, self.now);
        let timers = [self.store.next_due(), self.shard.next_due_us(self.next_tick)];
        timers.into_iter().flatten().fold(self.next_tick, Instant::min)
    }

    fn on_input(&mut self, input: Input) {
        match input {
            Input::Request { client, key, operation } => self.on_request(client, key, &operation),
            Input::Message { from, bytes } => self.handle(Event::Message { from, bytes: &bytes }),
        }
    }

    fn on_request(&mut self, client: ClientToken, key: u64, operation: &Operation) {
        self.client_requests += 1;
        let name = key.to_be_bytes();
        let key = Key { bytes: &name, partition: partition_of(key), hash: keyed_hash(&HASH_KEY, &name) };
        let deadline_us = self.now.steady_us + DEADLINE;
        self.handle(match operation {
            Operation::Read => Event::Get(Get { client, key, own_last: None, quorum: QUORUM, deadline_us }),
            Operation::Write { value } => Event::Put(Put {
                client,
                key,
                write: Write { value: Some(value), expires_at_ms: 0, value_dot: None },
                context: None,
                own_last: None,
                own_is_alone: false,
                is_repeatable: false,
                quorum: QUORUM,
                deadline_us,
            }),
        });
    }

    fn on_disk(&mut self, done: Done) {
        match done {
            Done::Stored { token, result } => self.handle(Event::Stored { token, result }),
            Done::Loaded { token, home, key, hash, object } => {
                self.handle(Event::Loaded { token, home, key: &key, hash, object: object.as_deref() });
            }
            Done::RecordsRead { token, records, next } => {
                self.handle(Event::RecordsRead { token, records: records.as_deref(), next });
            }
            Done::RecordsTaken { token, is_taken } => self.handle(Event::RecordsTaken { token, is_taken }),
            Done::ClockKept => self.handle(Event::ClockKept),
            Done::NeedIncarnation | Done::ReadOnly => unreachable!("disks do not fail in the timing mode"),
        }
    }

    fn handle(&mut self, event: Event<'_>) {
        let Self { shard, store, routes, effects, outputs, now, .. } = self;
        effects.clear();
        shard.handle(*now, event, store, routes, effects);
        let key_of = |home: &Home, key, hash| Key { bytes: effects.bytes(key), partition: home.partition(), hash };
        for effect in effects.list() {
            match effect {
                Effect::Send { to, message, .. } => {
                    outputs.push(Output::Message { to: *to, bytes: effects.bytes(message).to_vec() });
                }
                Effect::Answer { client, answer } => {
                    outputs.push(Output::Reply { client: *client, outcome: outcome_of(answer) });
                }
                Effect::Store { token, home, key, hash, object } => {
                    store.start_store(*token, *home, &key_of(home, key, *hash), effects.bytes(object), *now);
                }
                Effect::Load { token, home, key, hash } => {
                    store.start_load(*token, *home, &key_of(home, key, *hash), *now);
                }
                Effect::Forget { home, key, hash, dot } => store.forget(*home, &key_of(home, key, *hash), *dot),
                Effect::ReadRecords { token, partition, from } => store.start_batch_read(*token, *partition, *from),
                Effect::TakeRecords { token, partition, records } => {
                    store.start_batch(*token, *partition, effects.bytes(records));
                }
                Effect::Dirty { .. } => {}
                Effect::Report { .. } | Effect::Drop { .. } | Effect::NeedIncarnation => {
                    unreachable!("{effect:?} without a rebalance or a failed disk")
                }
            }
        }
    }
}

fn outcome_of(answer: &Answer) -> Outcome {
    match answer {
        Answer::Written { .. } | Answer::WrittenBeside { .. } => Outcome::Written,
        Answer::Found { .. } => Outcome::Found,
        Answer::Failed(_) => Outcome::Failed,
    }
}
