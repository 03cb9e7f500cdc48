//! A few nodes that the test steps by hand: every message is really encoded, every store write and read completes when
//! the test decides, and time advances only on request.
//!
//! Invariant: between two calls every effect of every event was carried out, in its order.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use annulus_cluster::base::ids::{ClientToken, Home, NodeId, PartitionId, Session};
use annulus_cluster::base::limits::{Limits, carrying_us};
use annulus_cluster::data_plane::cut_off::RequestOptions;
use annulus_cluster::data_plane::effect::{Answer, Effect, Effects, Failure};
use annulus_cluster::data_plane::event::{Event, Get, Key, Now, Put, Quorum, StoreFailure};
use annulus_cluster::rebalance::replica_states::Finding;
use annulus_cluster::shard::{Shard, Start};
use annulus_object::{Actor, Context, ContextView, Dot, Object, Write};

pub(crate) mod ring;
pub(crate) mod store;

pub(crate) use ring::Ring;
use store::ModelStore;

/// The one partition that all keys are in.
pub(crate) const PARTITION: PartitionId = 7;
pub(crate) const START_MS: u64 = 1_800_000_000_000;
/// When the world begins.
const BEGIN_US: u64 = 5_000_000;
pub(crate) const BEGIN_MS: u64 = START_MS + BEGIN_US / 1000;
/// Between two exchanges, where there are to be none: longer than any test.
pub(crate) const NEVER_US: u64 = 1 << 40;
/// The timeout of every command.
pub(crate) const DEADLINE_US: u64 = 1_000_000;

/// Nobody compares anything, and nobody moves records in batches.
pub(crate) fn quiet_limits() -> Limits {
    Limits { exchange_interval_us: NEVER_US, exchange_epoch_bits: 31, batches_read_max: 0, ..Limits::default() }
}

pub(crate) fn node(index: usize) -> NodeId {
    NodeId::new(index as u64 + 1)
}

/// A node's place in the world.
pub(crate) fn place(node: NodeId) -> usize {
    node.raw() as usize - 1
}

/// A key's hash: its first bytes, so that they can be told in a debugger, behind one that spreads keys over a tree.
pub(crate) fn hash(key: &[u8]) -> u128 {
    let mixed = key.iter().fold(0x51_u8, |mixed, byte| (mixed ^ byte).wrapping_mul(0xa7).rotate_left(3));
    let bytes = key.iter().take(14).fold(u128::from(mixed) << 8 | 0x51, |hash, byte| hash << 8 | u128::from(*byte));
    bytes << (8 * (14 - key.len().min(14)))
}

pub(crate) fn key(bytes: &[u8]) -> Key<'_> {
    Key { bytes, partition: PARTITION, hash: hash(bytes) }
}

pub(crate) struct Node {
    /// `None` while its process does not run.
    pub shard: Option<Shard>,
    pub store: ModelStore,
    pub ring: Ring,
    pub incarnation: u16,
    pub sessions: u64,
    pub skew_ms: i64,
    pub incarnations_needed: usize,
    pub dirty: Vec<NodeId>,
    /// Up to which of its reports the node has decided.
    pub decided: u64,
}

#[derive(Debug, Clone)]
pub(crate) struct Packet {
    pub from: usize,
    pub to: usize,
    pub bytes: Vec<u8>,
}

/// A reply to a client, with owned data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ClientReply {
    Written { dot: Dot, is_alone: bool, context: Context },
    Found { object: Object, is_stale_possible: bool },
    Failed(Failure),
}

pub(crate) struct World {
    pub nodes: Vec<Node>,
    pub packets: VecDeque<Packet>,
    /// From whom nothing comes to whom.
    pub cuts: BTreeSet<(usize, usize)>,
    pub steady_us: u64,
    pub told: BTreeMap<u64, ClientReply>,
    /// Clients whose write met a conflict, and the newest version that it did not cover.
    pub conflicts: Vec<(u64, Dot)>,
    /// Every packet so far, whether it has arrived or not.
    pub sent: Vec<Packet>,
    pub quorum: Quorum,
    pub limits: Limits,
    next_client: u64,
    options: RequestOptions,
    effects: Effects,
    /// Prints what happens.
    is_loud: bool,
    /// The event log, for scripts.
    pub story: Option<Vec<String>>,
}

/// The value and the options of a client's write.
#[derive(Debug, Clone, Default)]
pub(crate) struct WriteOptions<'a> {
    pub value: Option<&'a [u8]>,
    pub expires_at_ms: u64,
    pub value_dot: Option<Dot>,
    pub context: Option<Context>,
    pub own_last: Option<(Dot, bool)>,
    pub is_repeatable: bool,
}

impl World {
    /// `count` nodes, the first three of them owners.
    ///
    /// Nobody compares anything before the end of all days: tests of exchanges have limits of their own.
    pub(crate) fn new(count: usize) -> World {
        Self::with_limits(count, quiet_limits())
    }

    /// The same with write batches. A node sends them at [`World::end_turn`], and at each step.
    pub(crate) fn with_write_batches(count: usize) -> World {
        let mut world = Self::new(count);
        for node in &mut world.nodes {
            node.ring.has_write_batches = true;
        }
        world
    }

    pub(crate) fn with_limits(count: usize, limits: Limits) -> World {
        let owners = count.min(3);
        let ring = Ring {
            owners: (0..owners).map(node).collect(),
            fallbacks: (owners..count).map(node).collect(),
            down: BTreeSet::new(),
            fingerprint: 1,
            lacking: BTreeSet::new(),
            is_part: false,
            is_handed_over: false,
            heirs: Vec::new(),
            guests: Vec::new(),
            successors: 0,
            has_bundles: true,
            has_write_batches: false,
            knows_conflicts: true,
            outdated: None,
            members: Vec::new(),
            zones: Vec::new(),
            demoted: None,
            is_resized: false,
            copies: 0,
            is_elsewhere: false,
        };
        let mut world = World {
            nodes: Vec::new(),
            packets: VecDeque::new(),
            steady_us: BEGIN_US,
            told: BTreeMap::new(),
            conflicts: Vec::new(),
            sent: Vec::new(),
            quorum: Quorum { n: 3, r: 2, w: 2, pr: 0, pw: 0, dw: 2 },
            limits,
            next_client: 0,
            options: RequestOptions::default(),
            effects: Effects::default(),
            is_loud: std::env::var_os("ANNULUS_STORY").is_some(),
            cuts: BTreeSet::new(),
            story: None,
        };
        for index in 0..count {
            world.nodes.push(Node {
                shard: None,
                store: ModelStore::new(Actor::new(index as u64 + 1, 1)),
                ring: ring.clone(),
                incarnation: 1,
                sessions: 0,
                skew_ms: 0,
                incarnations_needed: 0,
                dirty: Vec::new(),
                decided: 0,
            });
            world.start(index, None);
        }
        world
    }

    pub(crate) fn now(&self, node: usize) -> Now {
        let unix_ms = (START_MS + self.steady_us / 1000).wrapping_add_signed(self.nodes[node].skew_ms);
        Now { unix_ms, steady_us: self.steady_us }
    }

    fn start(&mut self, index: usize, earlier_actor: Option<Actor>) {
        let node_id = node(index);
        let node = &mut self.nodes[index];
        node.sessions += 1;
        let session = Session((index as u64) << 32 | node.sessions);
        node.shard = Some(Shard::new(Start { node: node_id, session, earlier_actor, limits: self.limits.clone() }));
    }

    /// Starts a node that does not run; as the actor that it was, or as a new one.
    pub(crate) fn restart(&mut self, index: usize, is_new_actor: bool) {
        assert!(self.nodes[index].shard.is_none(), "it does not run");
        if is_new_actor {
            self.renew(index);
        }
        let earlier = (!is_new_actor).then(|| self.nodes[index].store.actor).flatten();
        self.start(index, earlier);
    }

    /// Gives a node a new incarnation.
    pub(crate) fn renew(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        node.incarnation += 1;
        node.store.actor = Some(Actor::new(index as u64 + 1, node.incarnation));
    }

    /// Kills a node: what was not durable is lost, and so is what is on its way to it.
    pub(crate) fn crash(&mut self, index: usize) {
        self.nodes[index].shard = None;
        self.nodes[index].store.crash();
        self.packets.retain(|packet| packet.to != index);
    }

    /// Kills a node, replaces its disk by an empty one, and starts it again.
    pub(crate) fn replace_disk(&mut self, index: usize) {
        self.crash(index);
        self.nodes[index].store.wipe();
        self.restart(index, true);
        self.begin_bootstrap(index);
    }

    /// An owner may lack something from now on, and everybody knows it.
    pub(crate) fn begin_bootstrap(&mut self, index: usize) {
        for other in &mut self.nodes {
            other.ring.lacking.insert(node(index));
        }
        // A sole replica is complete: no other node could have more.
        self.nodes[index].ring.is_part = self.nodes.len() > 1;
        if self.nodes.len() == 1 {
            self.nodes[index].ring.lacking.clear();
        }
        self.follow_all();
    }

    /// Every core hears of who lacks what now.
    pub(crate) fn follow_all(&mut self) {
        for index in 0..self.nodes.len() {
            let now = self.now(index);
            let Node { shard, store, ring, decided, .. } = &mut self.nodes[index];
            if let Some(shard) = shard {
                shard.follow(now, *decided, store, ring, &mut Effects::default());
            }
        }
    }

    /// Whether an owner has everything, as it says.
    pub(crate) fn is_whole(&self, index: usize) -> bool {
        !self.nodes[index].ring.is_part
    }

    /// Every node's failure detector says so.
    pub(crate) fn set_up(&mut self, index: usize, is_up: bool) {
        for other in 0..self.nodes.len() {
            let down = &mut self.nodes[other].ring.down;
            let is_news = if is_up { down.remove(&node(index)) } else { down.insert(node(index)) };
            if is_news && other != index {
                self.handle(other, Event::Liveness { node: node(index), up: is_up });
            }
        }
    }

    pub(crate) fn put(&mut self, index: usize, key_bytes: &[u8], options: &WriteOptions<'_>) -> u64 {
        self.write(index, key_bytes, options, None)
    }

    /// A write, in a Paxos round or outside one.
    pub(crate) fn write(
        &mut self,
        index: usize,
        key_bytes: &[u8],
        options: &WriteOptions<'_>,
        round: Option<u64>,
    ) -> u64 {
        let put = self.next_put(key_bytes, options);
        self.handle(index, round.map_or(Event::Put(put), |round| Event::ClaimedPut { claim: ClientToken(round), put }));
        put.client.0
    }

    fn next_put<'a>(&mut self, key_bytes: &'a [u8], options: &'a WriteOptions<'_>) -> Put<'a> {
        self.next_client += 1;
        Put {
            client: ClientToken(self.next_client),
            key: key(key_bytes),
            write: Write { value: options.value, expires_at_ms: options.expires_at_ms, value_dot: options.value_dot },
            context: options.context.as_ref(),
            own_last: options.own_last.map(|own| own.0),
            own_is_alone: options.own_last.is_some_and(|own| own.1),
            is_repeatable: options.is_repeatable,
            quorum: self.quorum,
            deadline_us: self.steady_us + DEADLINE_US + carrying_us(options.value.map_or(0, <[u8]>::len)),
        }
    }

    /// A node's own object of a key, if a command may run on it without a prepare phase.
    pub(crate) fn read_if_free(&mut self, index: usize, key_bytes: &[u8]) -> Option<Object> {
        let now = self.now(index);
        let Node { shard, store, ring, .. } = &mut self.nodes[index];
        let is_free = shard.as_mut()?.read_if_free(now, &key(key_bytes), self.quorum, store, ring, &mut Vec::new());
        is_free.then(|| self.owned(index, key_bytes))
    }

    pub(crate) fn accept_if_unchanged(
        &mut self,
        index: usize,
        key_bytes: &[u8],
        options: &WriteOptions<'_>,
        base: Option<Dot>,
    ) -> u64 {
        let put = self.next_put(key_bytes, options);
        let now = self.now(index);
        let mut effects = Effects::default();
        let Node { shard, store, ring, .. } = &mut self.nodes[index];
        let shard = shard.as_mut().unwrap();
        shard.accept_if_unchanged(now, (&put, base), RequestOptions::default(), store, ring, &mut effects);
        effects.list().iter().for_each(|effect| self.carry_out(index, effect, &effects));
        put.client.0
    }

    pub(crate) fn end_turn(&mut self, index: usize) {
        self.handle(index, Event::TurnEnds);
    }

    pub(crate) fn is_written(&self, client: u64) -> bool {
        matches!(self.told.get(&client), Some(ClientReply::Written { .. }))
    }

    pub(crate) fn get(&mut self, index: usize, key_bytes: &[u8], own_last: Option<Dot>) -> u64 {
        self.read(index, key_bytes, own_last, Event::Get)
    }

    pub(crate) fn prepare(&mut self, index: usize, key_bytes: &[u8]) -> u64 {
        self.read(index, key_bytes, None, Event::Claim)
    }

    pub(crate) fn renew_lease(&mut self, index: usize, key_bytes: &[u8], round: u64) {
        let (now, mut effects) = (self.now(index), Effects::default());
        let Node { shard, store, ring, .. } = &mut self.nodes[index];
        shard.as_mut().unwrap().renew_lease(now, ClientToken(round), hash(key_bytes), store, ring, &mut effects);
        effects.list().iter().for_each(|effect| self.carry_out(index, effect, &effects));
    }

    pub(crate) fn lock(&mut self, index: usize, key_bytes: &[u8]) -> u64 {
        self.options = RequestOptions::IS_LOCK;
        self.prepare(index, key_bytes)
    }

    pub(crate) fn validate(&mut self, index: usize, key_bytes: &[u8], round: u64) -> u64 {
        self.next_client += 1;
        let (now, token, mut effects) = (self.now(index), ClientToken(self.next_client), Effects::default());
        let Node { shard, store, ring, .. } = &mut self.nodes[index];
        let shard = shard.as_mut().unwrap();
        shard.validate_round(now, ClientToken(round), token, hash(key_bytes), store, ring, &mut effects);
        effects.list().iter().for_each(|effect| self.carry_out(index, effect, &effects));
        token.0
    }

    pub(crate) fn prepare_to_delete(&mut self, index: usize, key_bytes: &[u8]) -> u64 {
        self.read(index, key_bytes, None, Event::PrepareToDelete)
    }

    pub(crate) fn read<'a>(
        &mut self,
        index: usize,
        key_bytes: &'a [u8],
        own_last: Option<Dot>,
        how: fn(Get<'a>) -> Event<'a>,
    ) -> u64 {
        self.next_client += 1;
        let client = self.next_client;
        let get = Get {
            client: ClientToken(client),
            key: key(key_bytes),
            own_last,
            quorum: self.quorum,
            deadline_us: self.steady_us + DEADLINE_US,
        };
        self.handle(index, how(get));
        client
    }

    /// The number of the next client's command.
    pub(crate) fn next_client(&self) -> u64 {
        self.next_client + 1
    }

    pub(crate) fn tick(&mut self, ms: u64) {
        self.steady_us += ms * 1000;
        for index in 0..self.nodes.len() {
            self.handle(index, Event::Tick);
        }
    }

    /// Time passes in small steps, and everything that moves arrives.
    pub(crate) fn wait(&mut self, ms: u64) {
        self.wait_in_steps(ms, 20);
    }

    /// The same in steps of so many milliseconds.
    pub(crate) fn wait_in_steps(&mut self, ms: u64, step_ms: u64) {
        for _ in 0..ms.div_ceil(step_ms) {
            self.tick(step_ms);
            self.settle();
        }
    }

    /// Delivers the packet at `index`.
    pub(crate) fn deliver(&mut self, index: usize) {
        let packet = self.packets.remove(index).expect("it is on its way");
        self.handle(packet.to, Event::Message { from: node(packet.from), bytes: &packet.bytes });
    }

    /// Ends a write of a node's store.
    pub(crate) fn finish_store(&mut self, index: usize, write: usize, result: Result<(), StoreFailure>) {
        let token = self.nodes[index].store.finish_store(write, result.is_ok());
        self.handle(index, Event::Stored { token, result });
    }

    /// Ends a read of a node's store.
    pub(crate) fn finish_load(&mut self, index: usize, load: usize, tells: bool) {
        let (token, (hash, home), kept) = self.nodes[index].store.finish_load(load);
        let tells = tells && !self.nodes[index].store.damaged.contains(&(hash, home));
        let mut object = Vec::new();
        if !kept.object.is_empty() {
            kept.object.encode(&mut object);
        }
        self.handle(index, Event::Loaded { token, home, key: &kept.key, hash, object: tells.then_some(&object) });
    }

    /// Ends the oldest read of records.
    pub(crate) fn finish_batch_read(&mut self, index: usize, tells: bool) {
        let (token, batch, next) = self.nodes[index].store.finish_batch_read();
        let next = next.filter(|_| tells);
        self.handle(index, Event::RecordsRead { token, records: tells.then_some(&batch), next });
    }

    /// Ends the oldest batch that a node takes.
    pub(crate) fn finish_batch(&mut self, index: usize, is_taken: bool) {
        let token = self.nodes[index].store.finish_batch(is_taken);
        self.handle(index, Event::RecordsTaken { token, is_taken });
    }

    /// Until nothing moves any more: everything arrives, in the order in which it was sent.
    pub(crate) fn settle(&mut self) {
        while self.step() {}
    }

    /// Every disk ends what it was asked for, and one packet arrives; false when nothing moved.
    pub(crate) fn step(&mut self) -> bool {
        let mut has_moved = self.step_disks();
        for index in 0..self.nodes.len() {
            if self.nodes[index].ring.has_write_batches {
                self.end_turn(index);
            }
        }
        if !self.packets.is_empty() {
            self.deliver(0);
            has_moved = true;
        }
        has_moved
    }

    /// The same for the disks alone.
    pub(crate) fn step_disks(&mut self) -> bool {
        let mut has_moved = false;
        for index in 0..self.nodes.len() {
            while !self.nodes[index].store.writes.is_empty() {
                self.finish_store(index, 0, Ok(()));
                has_moved = true;
            }
            while !self.nodes[index].store.loads.is_empty() {
                self.finish_load(index, 0, true);
                has_moved = true;
            }
            while !self.nodes[index].store.batch_reads.is_empty() {
                self.finish_batch_read(index, true);
                has_moved = true;
            }
            while !self.nodes[index].store.batches.is_empty() {
                self.finish_batch(index, true);
                has_moved = true;
            }
        }
        has_moved
    }

    /// Hands a node an event, and carries out what it asks for.
    pub(crate) fn handle(&mut self, index: usize, event: Event<'_>) {
        let now = self.now(index);
        let at = &mut self.nodes[index];
        let Some(shard) = at.shard.as_mut() else { return };
        let mut effects = std::mem::take(&mut self.effects);
        effects.clear();
        shard.handle_with(now, event, std::mem::take(&mut self.options), &mut at.store, &at.ring, &mut effects);
        effects.list().iter().for_each(|effect| self.carry_out(index, effect, &effects));
        let is_whole = |effect: &Effect| matches!(effect, Effect::Report { finding: Finding::Whole, .. });
        let has_news = effects.list().iter().any(is_whole);
        self.effects = effects;
        if has_news {
            for other in &mut self.nodes {
                other.ring.lacking.remove(&node(index));
            }
            self.nodes[index].ring.is_part = false;
            self.follow_all();
        }
    }

    fn carry_out(&mut self, index: usize, effect: &Effect, effects: &Effects) {
        if self.is_loud || self.story.is_some() {
            let line = crate::data_plane::story::line(index, effect, effects);
            if self.is_loud {
                eprintln!("{line}");
            }
            self.story.iter_mut().for_each(|story| story.push(line.clone()));
        }
        let store = &mut self.nodes[index].store;
        match effect {
            Effect::Send { to, partition, message } => {
                assert!((PARTITION..=store.last_partition).contains(partition), "{partition}");
                let packet = Packet { from: index, to: place(*to), bytes: effects.bytes(message).to_vec() };
                self.sent.push(packet.clone());
                // A packet sent over a cut link, or to a stopped node, is lost.
                if self.nodes[packet.to].shard.is_some() && !self.cuts.contains(&(index, packet.to)) {
                    self.packets.push_back(packet);
                }
            }
            Effect::Store { token, home, key, hash, object } => {
                store.start_store(*token, *home, *hash, effects.bytes(key), effects.bytes(object));
            }
            Effect::Load { token, home, key, hash } => store.start_load(*token, *home, *hash, effects.bytes(key)),
            Effect::Forget { home, hash, dot, .. } => store.forget(*home, *hash, *dot),
            Effect::Answer { client, answer } => {
                let told = match answer {
                    Answer::Written { dot, is_alone, context } => {
                        let context = ContextView::check(effects.bytes(context)).expect("a context").to_context();
                        ClientReply::Written { dot: *dot, is_alone: *is_alone, context }
                    }
                    Answer::WrittenBeside { dot, context, newest } => {
                        self.conflicts.push((client.0, *newest));
                        let context = ContextView::check(effects.bytes(context)).expect("a context").to_context();
                        ClientReply::Written { dot: *dot, is_alone: true, context }
                    }
                    Answer::Found { object, reach } => {
                        let bytes = effects.bytes(object);
                        let object = if bytes.is_empty() { Ok(Object::default()) } else { Object::decode(bytes) };
                        ClientReply::Found {
                            object: object.expect("an object"),
                            is_stale_possible: reach.is_stale_possible(),
                        }
                    }
                    Answer::Failed(failure) => ClientReply::Failed(*failure),
                };
                let before = self.told.insert(client.0, told.clone());
                assert!(before.is_none(), "client {} is answered twice: {before:?}, {told:?}", client.0);
            }
            Effect::Dirty { node: target, .. } => self.nodes[index].dirty.push(*target),
            Effect::Report { number, .. } => self.nodes[index].decided = self.nodes[index].decided.max(*number),
            Effect::Drop { .. } => assert!(!self.nodes[index].ring.heirs.is_empty(), "owners do not change here"),
            Effect::ReadRecords { token, from, .. } => store.batch_reads.push_back((*token, *from)),
            Effect::TakeRecords { token, records, .. } => {
                store.start_batch(*token, effects.bytes(records));
            }
            Effect::NeedIncarnation => self.nodes[index].incarnations_needed += 1,
        }
    }

    /// The object that a node has as an owner.
    pub(crate) fn owned(&self, index: usize, key_bytes: &[u8]) -> Object {
        let object = self.nodes[index].store.object(Home::Owned(PARTITION), hash(key_bytes));
        object.cloned().unwrap_or_default()
    }
}

/// Asserts that a property holds, and that each of these deliberate bugs breaks it.
#[track_caller]
pub(crate) fn assert_holds_but_for(bugs: &[&str], holds: impl Fn() -> bool) {
    assert!(holds(), "it does not hold");
    #[cfg(feature = "mutations")]
    for name in bugs {
        let bug = annulus_cluster::DELIBERATE_BUGS.iter().find(|bug| bug.name() == *name).expect("it is declared");
        let _on = bug.switch_on();
        assert!(!holds(), "{name} is not caught");
    }
    #[cfg(not(feature = "mutations"))]
    eprintln!("not tried without the feature `mutations`: {bugs:?}");
}

/// The live values of an object, tombstones as `(del)`.
pub(crate) fn values(object: &Object) -> Vec<String> {
    let value = |value: &Option<Vec<u8>>| match value {
        Some(value) => String::from_utf8_lossy(value).into_owned(),
        None => "(del)".to_owned(),
    };
    object.siblings().iter().map(|sibling| value(&sibling.value)).collect()
}
