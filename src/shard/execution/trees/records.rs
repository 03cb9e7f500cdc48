//! Reads and writes of pages and anchors. In a cluster each of these records is a CASPaxos register (see `registers`). A
//! standalone node writes to its engine, and waits for the commit. Either way a write ends when it is on stable storage
//! (rule P2).
//!
//! Invariant: a core has one CASPaxos round in flight for a record. An acceptor cannot tell two of them apart.

use std::borrow::Cow;
use std::collections::{BTreeSet, VecDeque};

use annulus_cluster::base::ids::ClientToken;
use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::data_plane::effect::Reach;
use annulus_cluster::data_plane::event::{Event, Get, Quorum};
use annulus_cluster::placement::route::Routes;
use annulus_engine::{Commit, Disk, Engine, Found, Key, Need, Refusal};
use annulus_object::value::tree::{Anchor, PageId, PageWrite, TreeId, page_version};
use annulus_object::{Actor, Clock, Dot, Fullness, SiblingRef, Write};
use smallvec::SmallVec;

use super::checkpoint_id::CheckpointId;
use crate::commands::compression::Effort;
use crate::commands::read_object::ReadObject;
use crate::shard::core::Core;
use crate::shard::execution::Execution;
use crate::shard::execution::operations::Purpose;
use crate::shard::execution::owned_key::OwnedKey;
use crate::shard::execution::protocol_requests::{Basis, majority_quorum};
use crate::shard::execution::receipts::history_clock;
use crate::shard::jobs::Sender;

/// The most requests in flight in the replication protocol. They are outside the admission window, because writers wait
/// for them.
const IN_FLIGHT_MAX: usize = 128;
/// The most operations that begin in one event-loop iteration.
const BEGUN_MAX: usize = 1024;
/// The operations whose keys a standalone node prefetches together.
const PREFETCHED: usize = 16;
/// The attempts of a write.
const TRIES_MAX: u8 = 3;

/// The copies that a read asks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::shard::execution) enum Readers {
    /// None: the requester looks into this core's memory when its turn has come.
    Memory,
    One,
    Majority,
    AllReachable,
    /// The same, if every replica was reachable when the read began.
    All,
}

impl Readers {
    pub(super) fn more(self) -> Option<Self> {
        match self {
            Self::Memory => Some(Self::One),
            Self::One => Some(Self::Majority),
            Self::Majority => Some(Self::AllReachable),
            Self::AllReachable | Self::All => None,
        }
    }
}

/// The task that gets the result of an operation.
#[derive(Debug)]
pub(in crate::shard::execution) enum Requester {
    /// With the hash of the owner.
    Fetch(u128, PageId),
    Checkpoint(CheckpointId),
    /// The sweeper's read of an owner. It gets `None` if the read fails.
    Owner(Sender<Option<OwnerRead>>),
    JobRead(Sender<RecordRead>),
    JobWrite(Sender<Option<Clock>>),
    /// In a cluster the write's prepare phase finds out whether its quorum is full.
    Duplication {
        job: Sender<DuplicateWrite>,
        quorum_fullness: Option<Fullness>,
    },
}

/// The result of a duplication's write.
#[derive(Debug)]
pub(in crate::shard::execution) struct DuplicateWrite {
    pub(super) is_stored: bool,
    /// The limit that a standalone node or the write's quorum has reached. A page is stored all the same.
    pub(super) fullness: Option<Fullness>,
}

/// The result of a job's read.
#[derive(Debug)]
pub(in crate::shard::execution) struct RecordRead {
    pub(super) readers: Readers,
    /// `None` if too few of those replicas have answered.
    pub(super) object: Option<Vec<u8>>,
}

/// An owner at the moment when its read was answered. Commands may change it before the job that has asked runs again.
#[derive(Debug)]
pub(in crate::shard::execution) struct OwnerRead {
    object: Vec<u8>,
    unix_ms: u64,
    lent_trees: Vec<TreeId>,
}

impl OwnerRead {
    /// The owner, with the values that were alive at that moment.
    pub(super) fn object(&self) -> ReadObject<'_> {
        ReadObject::new(&self.object, self.unix_ms)
    }

    /// Whether a transaction could still write a tree's root, although the stored one had expired or had yet to be written.
    pub(super) fn was_lent(&self, tree: TreeId) -> bool {
        self.lent_trees.contains(&tree)
    }
}

/// The root that a page or an anchor is written for.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::shard::execution) struct RootVersion {
    /// The birth of its collection; `None` on a standalone node.
    pub(super) birth: Option<Dot>,
    /// The clock of its write.
    pub(super) clock: Clock,
    /// Whether its keyspace compresses pages.
    pub(super) compression: Effort,
}

/// A write of a record.
#[derive(Debug)]
pub(in crate::shard::execution) enum Update {
    Page(PageWrite, RootVersion),
    /// It keeps a higher ceiling. With `renews` the anchor is written even if it stays the same.
    Anchor {
        anchor: Anchor,
        root: RootVersion,
        renews: bool,
    },
    /// Deletes the record, unless it has a clock above this one.
    Delete(Clock),
}

/// The next step of an update, given the record's state.
enum Decision {
    /// The state serves as it is.
    Keep,
    Store,
    Delete,
    /// The update cannot be made.
    Fail,
}

/// Why a standalone node has not made an update.
enum NotWritten {
    OnDisk,
    Stalled,
    Failed,
}

impl Update {
    fn decide(&mut self, stored: Option<SiblingRef<'_>>, is_deleted: bool) -> Decision {
        let value = stored.and_then(|stored| stored.value);
        match self {
            Self::Page(page, _) if page.frees() => Decision::Delete,
            Self::Page(page, _) => {
                let version = value.map(page_version);
                // A later checkpoint has passed this one, or the root has gone back. Either way the patches must stay.
                let is_newer = is_deleted || version.is_some_and(|it| it.is_none_or(|it| it > page.id.version));
                match version {
                    _ if is_newer && !mutated(Mutation::LateCheckpointOverwrites) => Decision::Fail,
                    Some(Some(version)) if version == page.id.version => Decision::Keep,
                    _ => page.patch(value).map_or(Decision::Fail, |()| Decision::Store),
                }
            }
            Self::Anchor { .. } if value.is_some_and(|stored| Anchor::decode(stored).is_none()) => Decision::Fail,
            Self::Anchor { anchor, renews, .. } => {
                let ceiling = value.and_then(Anchor::decode).map_or(0, |stored| stored.ceiling);
                let is_enough = ceiling >= anchor.ceiling || ceiling > 0 && mutated(Mutation::PagesAboveCeiling);
                anchor.ceiling = anchor.ceiling.max(ceiling);
                if is_enough && !*renews { Decision::Keep } else { Decision::Store }
            }
            Self::Delete(newest) if stored.is_some_and(|stored| stored.dot.clock > *newest) => Decision::Fail,
            Self::Delete(_) => Decision::Delete,
        }
    }

    /// The value for [`Decision::Store`], and its expiry.
    fn value(&self) -> (Cow<'_, [u8]>, u64) {
        match self {
            Self::Page(page, root) => {
                let plain = page.bytes().expect("the page was patched");
                let page = root.compression.apply(plain).map_or(Cow::Borrowed(plain), Cow::Owned);
                (if mutated(Mutation::PagesNotStable) { without_stable_flag(&page).into() } else { page }, 0)
            }
            Self::Anchor { anchor, .. } => (anchor.encode().into(), Anchor::EXPIRES_AT_MS),
            Self::Delete(_) => unreachable!("it stores no value"),
        }
    }

    fn root(&self) -> RootVersion {
        if let Self::Page(_, root) | Self::Anchor { root, .. } = self { *root } else { RootVersion::default() }
    }
}

/// A page for the deliberate bug [`Mutation::PagesNotStable`].
fn without_stable_flag(page: &[u8]) -> Vec<u8> {
    let mut flag = vec![0; page.len()];
    annulus_object::value::set_stable(&mut flag);
    page.iter().zip(flag).map(|(byte, flag)| byte & !flag).collect()
}

#[derive(Debug)]
enum Action {
    Read(Readers),
    Write(Update),
}

/// A read or a write of a record.
#[derive(Debug)]
pub(in crate::shard::execution) struct RecordOperation {
    key: OwnedKey,
    action: Action,
    requester: Requester,
    tries: u8,
    /// The object that a standalone write has read from the disk. It is empty while the read is in flight.
    loaded: Option<Vec<u8>>,
}

/// The operations of a core.
#[derive(Debug, Default)]
pub(in crate::shard::execution) struct Records {
    queue: VecDeque<RecordOperation>,
    in_flight: usize,
    /// The operations that have begun in this iteration. A full log buffer counts as all.
    begun: usize,
    /// The hashes of the records with a round in flight.
    in_round: BTreeSet<u128>,
    /// Writes of anchors that wait for such a round. Several checkpoints of a tree may write its anchor.
    behind_round: Vec<RecordOperation>,
    /// Standalone writes that wait for their commit.
    committing: Vec<(Commit, Requester)>,
    /// Writes whose requester has yet to be told: with their clock, or `None` after a failure.
    ended: VecDeque<(Requester, Option<Clock>)>,
}

impl Records {
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty() && self.in_flight == 0 && self.committing.is_empty() && self.ended.is_empty()
    }

    #[inline]
    pub(super) fn has_due(&self) -> bool {
        !self.ended.is_empty() || !self.queue.is_empty() && self.in_flight < IN_FLIGHT_MAX && self.begun != usize::MAX
    }

    #[inline]
    pub(super) fn begin_iteration(&mut self) {
        self.begun = 0;
    }

    /// Reads go before writes, because a client waits for them.
    pub(in crate::shard::execution) fn read(&mut self, key: OwnedKey, readers: Readers, requester: Requester) {
        self.queue.push_front(RecordOperation {
            key,
            action: Action::Read(readers),
            requester,
            tries: 0,
            loaded: None,
        });
    }

    pub(in crate::shard::execution) fn write(&mut self, key: OwnedKey, update: Update, requester: Requester) {
        self.queue_write(RecordOperation { key, action: Action::Write(update), requester, tries: 0, loaded: None });
    }

    /// The renewal of an anchor goes before the pages that it protects. So does a segment, which each root repeats meanwhile.
    fn queue_write(&mut self, operation: RecordOperation) {
        match &operation.action {
            Action::Write(Update::Anchor { renews: true, .. }) => self.queue.push_front(operation),
            Action::Write(Update::Page(page, _)) if page.is_segment() => self.queue.push_front(operation),
            _ => self.queue.push_back(operation),
        }
    }

    fn end_round(&mut self, hash: u128) {
        self.in_flight -= 1;
        self.in_round.remove(&hash);
        for operation in self.behind_round.extract_if(.., |operation| operation.key.hash == hash) {
            self.queue.push_front(operation);
        }
    }

    fn end_write(&mut self, operation: RecordOperation, clock: Option<Clock>) {
        self.end_round(operation.key.hash);
        self.ended.push_back((operation.requester, clock));
    }

    /// Fails the queued page writes of some checkpoints.
    pub(super) fn cancel_pages(&mut self, checkpoints: &BTreeSet<CheckpointId>) {
        self.queue.retain(|operation| match (&operation.action, &operation.requester) {
            (Action::Write(Update::Page(..)), Requester::Checkpoint(id)) if checkpoints.contains(id) => {
                self.ended.push_back((Requester::Checkpoint(*id), None));
                false
            }
            _ => true,
        });
    }

    /// Tells the requester when a commit has ended, or soon if there is none.
    pub(super) fn await_commit(&mut self, commit: Option<Commit>, requester: Requester) {
        match commit {
            Some(commit) => self.committing.push((commit, requester)),
            None => self.ended.push_back((requester, Some(Clock::ZERO))),
        }
    }

    #[inline]
    pub(super) fn on_commit(&mut self, commit: Commit, is_durable: bool) {
        let has_ended = |(other, _): &mut (Commit, _)| other.instance == commit.instance && *other <= commit;
        let ended = self.committing.extract_if(.., has_ended);
        self.ended.extend(ended.map(|(_, requester)| (requester, is_durable.then_some(Clock::ZERO))));
    }
}

fn are_all_replicas_up(core: &Core, partition: u16) -> bool {
    core.cluster.is_standalone()
        || core.cluster.reachable_replicas(partition).count() == core.cluster.view.routes.owners(partition).len()
}

/// The quorum of a read.
fn read_quorum(core: &Core, partition: u16, readers: Readers) -> Quorum {
    let majority = majority_quorum(core);
    let r = match readers {
        Readers::Memory | Readers::One => 1,
        Readers::Majority => majority.r,
        Readers::AllReachable | Readers::All => {
            u8::try_from(core.cluster.reachable_replicas(partition).count()).unwrap_or(majority.n).clamp(1, majority.n)
        }
    };
    Quorum { r, pr: if readers.more().is_none() { r } else { 0 }, ..majority }
}

/// Writes to the engine of a standalone node, and returns the commit to wait for.
fn write_local<D: Disk>(
    core: &Core,
    engine: &mut Engine<D>,
    key: &Key<'_>,
    update: &mut Update,
    loaded: Option<Vec<u8>>,
) -> Result<Option<Commit>, NotWritten> {
    let now_ms = core.now.unix_ms;
    // No other write-back of the tree is in flight, so no page is newer.
    let decision = match update {
        Update::Delete(_) => Decision::Delete,
        Update::Page(page, _) if page.frees() => Decision::Delete,
        Update::Page(page, _) if page.bytes().is_some() => Decision::Store,
        _ => match engine.find(key, now_ms) {
            Found::Here { record, .. } => update.decide(record.shown(now_ms), false),
            Found::Absent { .. } => update.decide(None, false),
            Found::OnDisk(_) => {
                update.decide(ReadObject::new(&loaded.ok_or(NotWritten::OnDisk)?, now_ms).shown(), false)
            }
        },
    };
    let written = match decision {
        Decision::Keep => Ok(()),
        Decision::Delete => engine.delete(key, now_ms).map(drop),
        Decision::Store => {
            let (value, expires_at_ms) = update.value();
            engine.put(key, &value, expires_at_ms, now_ms).map(drop)
        }
        Decision::Fail => return Err(NotWritten::Failed),
    };
    written.map_err(|why| if matches!(why, Refusal::Stall) { NotWritten::Stalled } else { NotWritten::Failed })?;
    Ok(engine.hurry_commit(key))
}

impl<D: Disk> Execution<D> {
    /// Begins the queued operations, and reports those that have ended.
    #[inline(always)]
    pub(in crate::shard::execution) fn run_records(&mut self, core: &mut Core) {
        if self.trees.records.has_due() {
            self.run_due_records(core);
        }
    }

    fn run_due_records(&mut self, core: &mut Core) {
        while self.trees.records.has_due() {
            let records = &mut self.trees.records;
            if let Some((requester, clock)) = records.ended.pop_front() {
                match requester {
                    Requester::Checkpoint(id) => {
                        self.trees.on_checkpoint_write(core, self.store.engine(), &mut self.tasks, id, clock.is_some())
                    }
                    Requester::JobWrite(job) => job.send(clock),
                    Requester::Duplication { job, quorum_fullness } => {
                        let is_standalone = core.cluster.is_standalone();
                        let fullness = if is_standalone { self.engine().fullness() } else { quorum_fullness };
                        job.send(DuplicateWrite { is_stored: clock.is_some(), fullness });
                    }
                    Requester::Fetch(..) | Requester::Owner(_) | Requester::JobRead(_) => unreachable!("it only reads"),
                }
            } else if records.begun < BEGUN_MAX {
                if records.begun.is_multiple_of(PREFETCHED) && core.cluster.is_standalone() {
                    let next = records.queue.iter().take(PREFETCHED).map(|operation| operation.key.borrow());
                    let keys: SmallVec<[Key<'_>; PREFETCHED]> = next.collect();
                    self.store.engine().warm_keys(Need::Overwrite, || keys.iter());
                }
                records.begun += 1;
                let operation = records.queue.pop_front().expect("it is due");
                self.begin_record(core, operation);
            } else {
                return;
            }
        }
    }

    fn begin_record(&mut self, core: &mut Core, mut operation: RecordOperation) {
        let key = operation.key.borrow();
        let readers = match &mut operation.action {
            Action::Read(Readers::Memory) => return self.on_record_read(core, operation, None),
            Action::Read(readers) => {
                if *readers == Readers::AllReachable && are_all_replicas_up(core, key.partition) {
                    *readers = Readers::All;
                }
                Some(*readers)
            }
            Action::Write(update) if core.cluster.is_standalone() => {
                match write_local(core, self.store.engine_mut(), &key, update, operation.loaded.take()) {
                    Ok(commit) => return self.trees.records.await_commit(commit, operation.requester),
                    Err(NotWritten::Stalled) => {
                        self.trees.records.begun = usize::MAX;
                        return self.trees.records.queue.push_front(operation);
                    }
                    Err(NotWritten::Failed) => return self.trees.records.ended.push_back((operation.requester, None)),
                    Err(NotWritten::OnDisk) => operation.loaded = Some(Vec::new()),
                }
                Some(Readers::One)
            }
            Action::Write(Update::Anchor { .. }) if self.trees.records.in_round.contains(&key.hash) => {
                return self.trees.records.behind_round.push(operation);
            }
            Action::Write(_) if !self.trees.records.in_round.insert(key.hash) => {
                return self.trees.records.ended.push_back((operation.requester, None));
            }
            Action::Write(_) => {
                operation.loaded = None;
                None
            }
        };
        let owned = operation.key.clone();
        let key = owned.borrow();
        let is_for_job = matches!(operation.requester, Requester::JobRead(_));
        let purpose = Purpose::Record(Some(Box::new(operation)));
        self.trees.records.in_flight += 1;
        let Some(readers) = readers else { return self.prepare_register(core, key, purpose) };
        let mut quorum = read_quorum(core, key.partition, readers);
        if readers == Readers::AllReachable && is_for_job {
            quorum.r = quorum.r.max(quorum.n / 2 + 1);
        }
        let client = self.operations.begin_internal(core, &key, purpose);
        let deadline_us = core.now_us() + core.timeout_us();
        self.tell(core, Event::Get(Get { client, key, own_last: None, quorum, deadline_us }));
    }

    fn on_record_read(&mut self, core: &mut Core, operation: RecordOperation, object: Option<&[u8]>) {
        let Action::Read(readers) = operation.action else { unreachable!("the operation reads") };
        match operation.requester {
            Requester::Fetch(hash, id) => {
                self.on_page_read(core, (hash, id), (&operation.key.borrow(), readers), object)
            }
            Requester::Owner(job) => job.send(object.map(|object| OwnerRead {
                object: object.to_vec(),
                unix_ms: core.now.unix_ms,
                lent_trees: self.transactions.lent_trees(operation.key.hash),
            })),
            Requester::JobRead(job) => job.send(RecordRead { readers, object: object.map(<[u8]>::to_vec) }),
            Requester::Checkpoint(_) | Requester::JobWrite(_) | Requester::Duplication { .. } => {
                unreachable!("it only writes")
            }
        }
    }

    /// Handles the object of a read or of a prepare.
    pub(in crate::shard::execution) fn on_record_found(
        &mut self,
        core: &mut Core,
        (prepare, mut operation): (ClientToken, RecordOperation),
        bytes: &[u8],
        reach: Reach,
    ) {
        let Action::Write(update) = &mut operation.action else {
            self.trees.records.in_flight -= 1;
            // A snapshot's records must not be from fewer replicas than were asked for (rule P8).
            let counts = reach == Reach::Owners || !matches!(operation.requester, Requester::JobRead(_));
            return self.on_record_read(core, operation, counts.then_some(bytes));
        };
        if let Some(loaded) = &mut operation.loaded {
            loaded.extend_from_slice(bytes);
            self.trees.records.in_flight -= 1;
            return self.trees.records.queue.push_front(operation);
        }
        let object = ReadObject::new(bytes, core.now.unix_ms);
        let key = operation.key.borrow();
        if let Requester::Duplication { quorum_fullness, .. } = &mut operation.requester {
            *quorum_fullness = self.replication.fullness_of_round(prepare, key.hash);
        }
        let is_deleted = object.latest().is_some() && object.shown().is_none();
        let decision = update.decide(object.shown(), is_deleted);
        let root = update.root();
        let mut context = object.context();
        let value = matches!(decision, Decision::Store).then(|| update.value());
        let write = match (decision, &value) {
            (Decision::Store, Some((value, expires_at_ms))) => {
                let value_dot = if mutated(Mutation::PageWithoutBirth) { None } else { root.birth };
                Write { value_dot, ..Write::value(value, *expires_at_ms) }
            }
            (Decision::Delete, _) => Write::DELETE,
            (Decision::Keep, _) if reach != Reach::Owners => object.rewrite(),
            (decision, _) => {
                let clock = matches!(decision, Decision::Keep).then(|| object.highest());
                self.release_register(core, prepare, key);
                return self.trees.records.end_write(operation, clock);
            }
        };
        // The write gets a dot above its root's. A tombstone that covers more than it has read stays until the GC
        // horizon passes it, and keeps late checkpoints away.
        let lasts =
            write.value.is_none().then(|| history_clock(self.engine(), &core.cluster, key.partition, &object).next());
        let above = root.clock.max(lasts.unwrap_or(Clock::ZERO));
        if above > object.highest() {
            context.insert(Dot::new(above, Actor::CLAIMS));
        }
        let token = self.accept_register(core, Basis::Prepared(prepare), key, write, &context, Purpose::Record(None));
        drop(value);
        self.operations.keep_record(token, operation);
    }

    /// Handles the end of a request that has found no object: the clock of a write, or `None` after a failure.
    pub(in crate::shard::execution) fn on_record_ended(
        &mut self,
        core: &mut Core,
        mut operation: RecordOperation,
        clock: Option<Clock>,
    ) {
        operation.tries += 1;
        operation.loaded = None;
        let records = &mut self.trees.records;
        if let Action::Read(_) = operation.action {
            records.in_flight -= 1;
            self.on_record_read(core, operation, None);
        } else if clock.is_none() && operation.tries < TRIES_MAX {
            records.end_round(operation.key.hash);
            records.queue_write(operation);
        } else {
            self.trees.records.end_write(operation, clock);
        }
    }
}
