//! Adapts one core's storage engine to the replication protocol's `Store`. The protocol asks to store and load objects
//! and to drop hints; this crate does so and reports each result.
//!
//! ```text
//! Effect::Store ──▶ merge ─┬─ is written ─────────▶ its commit ends ──▶ Stored
//!                          ├─ needs a record ─────▶ read, merged again
//!                          └─ has no room ────────▶ waits here, tried again
//! Effect::Load ───▶ object ─┬─ in memory ───────────────────────────▶ Loaded
//!                           └─ on the disk ───────▶ read, looked up again
//! ```
//!
//! During a rebalance, partitions are transferred as raw records, which the engine reads and ingests.
//!
//! The core's event loop passes in completions and finished background work, and calls [`ReplicaStore::end_turn`] once
//! per iteration. It then calls [`ReplicaStore::next_ended`] until that returns `None`.
//!
//! Invariants: every store and every load completes exactly once. Until a store has completed, its object is included
//! in every lookup, wherever it is queued (rule S2). After a failed store, this node assigns no dot until the failure
//! has been reported (rule S1).

mod ended;
mod lookup;
mod waiting;

use std::collections::HashMap;
use std::rc::Rc;

use annulus_cluster::base::ids::{Home, PartitionId, StoreToken};
use annulus_cluster::data_plane::event::{Key, Now, StoreFailure};
use annulus_engine as engine;
use annulus_engine::{
    Completion, Disk, Durability, Engine, Merge, MergeTicket, ObjectFound, ReadError, ReadPlan, Record, Refusal, Work,
    WorkDone,
};
use annulus_object::{Dot, Object, ObjectView};

use self::ended::EndedQueue;
pub use self::ended::{Ended, LoadedBytes};
use self::waiting::{Commits, Loading, Reading, Stalled, Unmerged, Waiting};

/// Read tokens with this bit belong to this store. Other users of the engine leave the bit clear.
pub const READ_TOKENS: u64 = 1 << 63;

/// Approximate bytes of records per read: enough for disk throughput, yet small enough for one message.
const RECORDS_BYTES: usize = 1 << 20;

/// The store of one core.
pub struct ReplicaStore<D: Disk> {
    engine: Engine<D>,
    is_stable: bool,
    /// Reads in flight by number. A number is never used twice.
    reads: HashMap<u64, Reading>,
    reads_begun: u64,
    waiting: Waiting,
    commits: Commits,
    ended: EndedQueue,
    /// Partition transfer reads and ingests in flight.
    moving: usize,
    /// An operation has completed since the waiting stores and loads were last retried.
    has_news: bool,
    /// The protocol waits for a clock value to become durable.
    awaits_clock: bool,
}

impl<D: Disk> ReplicaStore<D> {
    /// A store over an engine that has recovered, and was opened with this durability (asserted).
    pub fn new(engine: Engine<D>, durability: Durability) -> Self {
        assert_eq!(engine.durability(), durability, "replies match the engine's durability");
        Self {
            engine,
            is_stable: durability == Durability::Sync,
            reads: HashMap::new(),
            reads_begun: 0,
            waiting: Waiting::default(),
            commits: Commits::default(),
            ended: EndedQueue::default(),
            moving: 0,
            has_news: false,
            awaits_clock: false,
        }
    }

    /// The engine, for everything that the protocol does not ask for.
    pub fn engine(&self) -> &Engine<D> {
        &self.engine
    }

    /// Mutable access to the engine. Its events are returned by [`ReplicaStore::next_ended`].
    pub fn engine_mut(&mut self) -> &mut Engine<D> {
        &mut self.engine
    }

    /// Whether any stored or waiting key may belong to a database other than 0.
    pub fn has_databases(&self) -> bool {
        self.engine.has_databases() || self.waiting.has_databases()
    }

    /// Carries out [`annulus_cluster::data_plane::effect::Effect::Store`].
    pub fn store(&mut self, token: StoreToken, home: Home, key: &Key<'_>, object: &[u8], now: Now) {
        let view = ObjectView::checked_before(object);
        match self.merge(token, home, key, &view, now) {
            Some(Ok(merge)) => self.go_on(token, merge),
            Some(Err(Refusal::Stall)) if self.waiting.has_room(key.bytes.len() + object.len()) => {
                self.waiting.add_stalled(Stalled::new(token, home, key, object, now));
            }
            Some(Err(_)) | None => self.ended.fail(token, StoreFailure::Refused),
        }
    }

    /// Carries out [`annulus_cluster::data_plane::effect::Effect::Load`].
    pub fn load(&mut self, token: StoreToken, home: Home, key: &Key<'_>) {
        let mut bytes = self.ended.buffer();
        bytes.extend_from_slice(key.bytes);
        self.look(Loading { token, home, hash: key.hash, key: bytes }, None);
    }

    /// Drops a hint ([`annulus_cluster::data_plane::effect::Effect::Forget`]), and returns whether it is gone. A hint
    /// is kept while a write to it is pending, and is then handed off again.
    pub fn forget(&mut self, home: Home, key: &Key<'_>, dot: Dot) -> bool {
        assert!(matches!(home, Home::Hinted { .. }), "only hints are dropped");
        if self.waiting.stalled_at(home, key.hash).next().is_some() {
            return false;
        }
        let hint = key_in(&self.engine, home, key);
        hint.is_some_and(|hint| self.engine.forget(&hint, dot))
    }

    /// Carries out [`annulus_cluster::data_plane::effect::Effect::Drop`]. A partition with writes in flight is kept,
    /// and is found again later.
    pub fn drop_partition(&mut self, partition: PartitionId) {
        use annulus_cluster::data_plane::store::Store;
        if !self.is_arriving(partition) {
            self.engine.drop_partition(partition);
        }
    }

    /// Reads records of a partition for another node, starting at 0 or at the position that an earlier read returned.
    /// Completes as [`Ended::Records`].
    pub fn read_records(&mut self, token: StoreToken, partition: PartitionId, from: u64) {
        self.moving += 1;
        self.engine.read_records(token.0, partition, from, RECORDS_BYTES);
    }

    /// Ingests records of a partition from another node. Completes as [`Ended::Taken`], with `false` also if there is
    /// no room now.
    pub fn take_records(&mut self, token: StoreToken, partition: PartitionId, bytes: &[u8]) {
        match self.engine.take_records(token.0, partition, bytes) {
            Ok(()) => self.moving += 1,
            Err(_) => self.ended.push(Ended::Taken { token, is_taken: false }),
        }
    }

    /// Handles a completed disk operation.
    pub fn on_completion(&mut self, completion: Completion, now: Now) {
        self.engine.on_completion(completion, now.unix_ms);
        self.has_news = true;
        self.take_events(now);
    }

    /// The next piece of background work.
    pub fn next_work(&mut self) -> Option<Work<D>> {
        self.engine.next_work()
    }

    /// A piece of background work has ended.
    pub fn on_work_done(&mut self, done: WorkDone<D>, now: Now) {
        self.engine.on_work_done(done, now.unix_ms);
        self.has_news = true;
        self.take_events(now);
    }

    /// Runs the engine's timers. Call it about every 20 ms.
    pub fn tick(&mut self, now: Now) {
        self.engine.tick(now.unix_ms);
        if self.engine.wants_low() {
            self.engine.note_low(self.waiting.oldest());
        }
        self.has_news = true;
        self.take_events(now);
    }

    /// Ends an event-loop iteration: retries waiting stores and loads, and starts the next log write.
    pub fn end_turn(&mut self, now: Now) {
        if std::mem::take(&mut self.has_news) {
            self.try_again(now);
        }
        self.engine.end_turn(now.steady_us);
        self.take_events(now);
    }

    /// Notes a commit for which no reply waits, so that it may be deferred like a repair's.
    pub fn note_unawaited(&mut self, commit: engine::Commit) {
        self.commits.wait(commit, StoreToken::NOBODY);
    }

    /// Whether objects await a log flush but no request waits for them: they are repairs, writes to a new replica, or
    /// writes that were acknowledged early.
    pub fn has_only_repairs(&self) -> bool {
        !self.commits.is_empty() && !self.commits.is_awaited() && !self.awaits_clock && self.waiting.is_empty()
    }

    /// The next result. The bytes of a load are put into `bytes`.
    pub fn next_ended(&mut self, bytes: &mut LoadedBytes) -> Option<Ended> {
        self.ended.next(bytes)
    }

    /// Takes the next results as long as they are successful stores, and appends their tokens.
    pub fn take_stored(&mut self, tokens: &mut Vec<StoreToken>) {
        while let Some(token) = self.ended.next_stored() {
            tokens.push(token);
        }
    }

    /// Whether all of the protocol's requests have completed and been reported.
    pub fn is_idle(&self) -> bool {
        let has_none = self.reads.is_empty() && self.waiting.is_empty() && self.commits.is_empty();
        has_none && self.moving == 0 && self.ended.is_empty()
    }

    /// Begins the merge of an object. `None` for a hint if the limit on hint targets is reached, and for a write that
    /// only this node's own flush marker would delete.
    #[inline(always)]
    fn merge(
        &mut self,
        token: StoreToken,
        home: Home,
        key: &Key<'_>,
        object: &ObjectView<'_>,
        now: Now,
    ) -> Option<Result<Merge, Refusal>> {
        if let Some(latest) = object.latest()
            && !self.engine.admits_replica_write(latest.dot.clock)
        {
            return None;
        }
        if let Home::Hinted { target, .. } = home {
            self.engine.add_hint_partition(target.raw())?;
        }
        let key = key_in(&self.engine, home, key)?;
        if token.is_admitted() {
            Some(self.engine.merge_admitted(&key, object, now.unix_ms))
        } else {
            Some(self.engine.merge(&key, object, now.unix_ms))
        }
    }

    /// Continues after a merge step: the store is complete, waits for a commit, or needs a read.
    #[inline(always)]
    fn go_on(&mut self, token: StoreToken, merge: Merge) {
        match merge {
            Merge::NeedsRead { ticket, plan } => self.read(Reading::Merge { token, ticket }, plan),
            Merge::Done(merged) => {
                // The coordinator counts a stable replica's answer as a copy on stable storage.
                assert!(!self.is_stable || !merged.changed || merged.after.is_some(), "a store ends after its commit");
                match merged.after {
                    Some(commit) if token.is_early() => {
                        self.engine.acknowledge_early(commit);
                        self.commits.wait(commit, StoreToken::NOBODY);
                        self.ended.stored(token);
                    }
                    Some(commit) => self.commits.wait(commit, token),
                    None => self.ended.stored(token),
                }
            }
        }
    }

    fn read(&mut self, reading: Reading, plan: ReadPlan) {
        self.reads_begun += 1;
        assert!(self.reads_begun < READ_TOKENS, "a read's number leaves the store's bit free");
        if self.engine.has_memory_to_read(&plan) && self.engine.start_read(&plan, READ_TOKENS | self.reads_begun) {
            let other = self.reads.insert(self.reads_begun, reading);
            assert!(other.is_none(), "every read in flight has a number of its own");
        } else if let Err(Reading::Load(loading)) = self.waiting.add_unread(reading, plan) {
            self.ended.not_told(loading);
        }
    }

    /// Continues a merge, with the record that it waited for if that still exists.
    fn merge_on(&mut self, unmerged: Unmerged, now: Now) {
        let Unmerged { token, ticket, record, until_us } = unmerged;
        let result = match &record {
            Some(record) => self.engine.merge_with(ticket, record, now.unix_ms),
            None => self.engine.merge_again(ticket, now.unix_ms),
        };
        match result {
            Ok(merge) => self.go_on(token, merge),
            Err(Refusal::Stall) if now.steady_us < until_us => {
                self.waiting.add_unmerged(Unmerged { token, ticket, record, until_us });
            }
            Err(_) => self.give_up(token, ticket),
        }
    }

    /// Gives up a merge: its key's record cannot be read, or the engine refuses the write.
    fn give_up(&mut self, token: StoreToken, ticket: MergeTicket) {
        self.engine.abandon_merge(ticket);
        self.ended.fail(token, StoreFailure::Refused);
    }

    /// Looks an object up, with the record that it waited for.
    fn look(&mut self, loading: Loading, fetched: Option<&Rc<Record>>) {
        if loading.is_by_hash() && self.engine.key(b"", place_of(&loading)).hash != loading.hash {
            return self.look_in_index(loading, fetched);
        }
        let (mut key, mut object) = (self.ended.buffer(), self.ended.buffer());
        let Some(place) = key_in(&self.engine, loading.home, &loading.key()) else {
            return self.ended.loaded(loading, (key, object));
        };
        let found = match loading.name_only() {
            Some(target) => self.engine.hint_object(target, place.hash, fetched, (&mut key, &mut object)),
            None => self.engine.object_with(&place, fetched, &mut object),
        };
        if let ObjectFound::OnDisk(plan) = found {
            self.ended.keep(key);
            self.ended.keep(object);
            return self.read(Reading::Load(loading), plan);
        }
        join_unmerged(&self.engine, &self.waiting, &loading, &place, &mut object);
        if loading.name_only().is_some() {
            if key.is_empty() && !object.is_empty() {
                // Only an unmerged write of this hint is left, and its key is not available until it is merged.
                return self.ended.not_told(loading);
            }
            let hash = if object.is_empty() { loading.hash } else { self.engine.key(&key, place_of(&loading)).hash };
            return self.ended.loaded(Loading { hash, ..loading }, (key, object));
        }
        if !object.is_empty() {
            key.extend_from_slice(&loading.key);
        }
        self.ended.loaded(loading, (key, object));
    }

    /// Looks up an object's durable state by the part of its hash that the index stores.
    fn look_in_index(&mut self, loading: Loading, fetched: Option<&Rc<Record>>) {
        let (mut key, mut object) = (self.ended.buffer(), self.ended.buffer());
        let partition = place_of(&loading);
        let found = self.engine.object_in_index(partition, loading.hash, fetched, (&mut key, &mut object));
        if let ObjectFound::OnDisk(plan) = found {
            self.ended.keep(key);
            self.ended.keep(object);
            return self.read(Reading::Load(loading), plan);
        }
        let hash = if object.is_empty() { loading.hash } else { self.engine.key(&key, partition).hash };
        self.ended.loaded(Loading { hash, ..loading }, (key, object));
    }

    /// Turns the engine's events into results.
    pub fn take_events(&mut self, now: Now) {
        while let Some(event) = self.engine.next_event() {
            match event {
                engine::Event::Durable(commit) => {
                    self.commits.up_to(commit, |token| self.ended.stored(token));
                    if std::mem::take(&mut self.awaits_clock) {
                        self.ended.push(Ended::ClockKept);
                    }
                    self.ended.push(Ended::Engine(event));
                }
                engine::Event::Failed(commit) => {
                    self.commits.of(commit, |token| self.ended.fail(token, StoreFailure::Unknown));
                    if std::mem::take(&mut self.awaits_clock) {
                        self.ended.push(Ended::ClockKept);
                    }
                    self.ended.push(Ended::Engine(event));
                }
                engine::Event::Read { token, result } if token & READ_TOKENS != 0 => {
                    let reading = self.reads.remove(&(token & !READ_TOKENS)).expect("a read ends once");
                    self.on_read(reading, result, now);
                }
                engine::Event::Records { token, result } => {
                    self.moving -= 1;
                    let (records, next) = result.map_or((None, None), |read| (Some(read.bytes), read.next));
                    self.ended.push(Ended::Records { token: StoreToken(token), records, next });
                }
                engine::Event::Taken { token, result } => {
                    self.moving -= 1;
                    self.ended.push(Ended::Taken { token: StoreToken(token), is_taken: result.is_ok() });
                }
                engine::Event::NeedIncarnation => self.ended.push(Ended::NeedIncarnation),
                engine::Event::ReadOnly => self.ended.push(Ended::ReadOnly),
                other @ (engine::Event::Read { .. } | engine::Event::Snapshot(_)) => {
                    self.ended.push(Ended::Engine(other));
                }
            }
        }
    }

    fn on_read(&mut self, reading: Reading, result: Result<Rc<Record>, ReadError>, now: Now) {
        match (reading, result) {
            (Reading::Merge { token, ticket }, Ok(record)) => {
                self.merge_on(Unmerged::new(token, ticket, Some(record), now), now);
            }
            (Reading::Merge { token, ticket }, Err(ReadError::Gone)) => {
                self.merge_on(Unmerged::new(token, ticket, None, now), now);
            }
            (Reading::Merge { token, ticket }, Err(_)) => self.give_up(token, ticket),
            (Reading::Load(loading), Ok(record)) => self.look(loading, Some(&record)),
            (Reading::Load(loading), Err(ReadError::Gone)) => self.look(loading, None),
            (Reading::Load(loading), Err(_)) => self.ended.not_told(loading),
        }
    }

    /// Retries waiting stores and loads, oldest first, until there is no room.
    fn try_again(&mut self, now: Now) {
        for _ in 0..self.waiting.unread() {
            let (reading, plan) = self.waiting.next_unread().expect("so many were counted");
            self.read(reading, plan);
        }
        for _ in 0..self.waiting.unmerged() {
            let unmerged = self.waiting.next_unmerged().expect("so many were counted");
            self.merge_on(unmerged, now);
        }
        while let Some(stalled) = self.waiting.next_stalled() {
            let (token, key) = (stalled.token, stalled.key());
            let view = ObjectView::checked_before(&stalled.object);
            match self.merge(token, stalled.home, &key, &view, now) {
                Some(Ok(merge)) => self.go_on(token, merge),
                Some(Err(Refusal::Stall)) if now.steady_us < stalled.until_us => {
                    return self.waiting.return_stalled(stalled);
                }
                Some(Err(_)) | None => self.ended.fail(token, StoreFailure::Refused),
            }
        }
    }
}

/// The engine's key for an object; `None` for a hint whose target has never had hints.
#[inline(always)]
fn key_in<'a, D: Disk>(engine: &Engine<D>, home: Home, key: &Key<'a>) -> Option<engine::Key<'a>> {
    assert_eq!(key.partition, home.partition(), "an object is kept in its key's partition");
    let owned = engine::Key { bytes: key.bytes, partition: home.partition(), hash: key.hash };
    match home {
        Home::Owned(_) => Some(owned),
        // The hash may already be a hint's name (its hash in the hint partition); the mapping is idempotent.
        Home::Hinted { target, .. } => engine.hint_key(&owned, target.raw()),
    }
}

fn place_of(loading: &Loading) -> u16 {
    loading.home.partition()
}

/// Merges the pending writes, queued here or in the engine, into the object that the engine returned.
fn join_unmerged<D: Disk>(
    engine: &Engine<D>,
    waiting: &Waiting,
    loading: &Loading,
    place: &engine::Key<'_>,
    object: &mut Vec<u8>,
) {
    let mut joined: Option<Object> = None;
    let mut join = |view: ObjectView<'_>| {
        let stored = || if object.is_empty() { Object::default() } else { decoded(object) };
        joined.get_or_insert_with(stored).merge(decoded(view.bytes()));
    };
    engine.waiting_objects(place, &mut join);
    let stalled = waiting.stalled_at(loading.home, loading.hash);
    stalled.for_each(|stalled| join(ObjectView::checked_before(&stalled.object)));
    if let Some(joined) = joined {
        object.clear();
        joined.encode(object);
        assert!(!object.is_empty(), "an object that waits is not reported as absent");
    }
}

fn decoded(bytes: &[u8]) -> Object {
    Object::decode(bytes).expect("stored objects were checked")
}

#[cfg(test)]
mod tests;
