//! The traits through which the world drives a node: its disk, which outlives its process, and each core's store and
//! protocol.
//!
//! They let a store of plain maps and the production engine on an in-memory disk run under the same clients, faults and
//! checkers.
//!
//! Invariant: data that a store reports as stored survives every crash, unless an injected fault damages it.

use std::rc::Rc;

use annulus_cluster::base::ids::{Home, NodeId, PartitionId, StoreToken};
use annulus_cluster::base::limits::Limits;
use annulus_cluster::data_plane::effect::Effects;
use annulus_cluster::data_plane::event::{Event, Key, Now, StoreFailure};
use annulus_cluster::data_plane::store::Store;
use annulus_cluster::rebalance::replica_states::ReplicaStates;
use annulus_object::{Actor, Clock, Dot, Object};

use crate::clock::Instant;
use crate::ring::Ring;
use crate::seeds::Random;

/// A completion from a core's store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Done {
    /// A write has ended.
    Stored {
        /// From the effect.
        token: StoreToken,
        /// Whether it is stored.
        result: Result<(), StoreFailure>,
    },
    /// A read has ended.
    Loaded {
        /// From the effect.
        token: StoreToken,
        /// Where it was read.
        home: Home,
        /// The key's bytes; empty where there is nothing.
        key: Vec<u8>,
        /// The key's hash; the requested hash if the key is absent.
        hash: u128,
        /// The encoded object; empty if there is none; `None` if the disk read failed.
        object: Option<Vec<u8>>,
    },
    /// A read of records has ended.
    RecordsRead {
        /// From the effect.
        token: StoreToken,
        /// One batch; `None` if the disk read failed.
        records: Option<Vec<u8>>,
        /// Where the next one begins.
        next: Option<u64>,
    },
    /// Storing a batch of another node's records has ended.
    RecordsTaken {
        /// From the effect.
        token: StoreToken,
        /// Whether all missing records are now stored.
        is_taken: bool,
    },
    /// A log write has ended that a Paxos promise may have waited for.
    ClockKept,
    /// A write coordinated here failed: the node needs a new incarnation before it assigns more dots.
    NeedIncarnation,
    /// The disk has failed: the store is read-only until the process restarts.
    ReadOnly,
}

/// The current faults of a node's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Troubles {
    /// The factor by which every operation is slowed.
    pub slowness: u64,
    /// The next log write fails.
    pub fails_append: bool,
    /// Reads fail.
    pub fails_reads: bool,
    /// So full that new values are refused; merges are still accepted.
    pub no_writes: bool,
    /// So full that all writes are refused.
    pub read_only: bool,
}

impl Troubles {
    /// A good disk.
    pub const NONE: Troubles =
        Troubles { slowness: 1, fails_append: false, fails_reads: false, no_writes: false, read_only: false };
}

/// Counts of a disk's faults and of its engines' activity.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskCounts {
    /// Log writes that failed.
    pub failed_appends: u64,
    /// Reads that failed.
    pub failed_reads: u64,
    /// Writes that were refused for want of space.
    pub refused: u64,
    /// Writes that a crash lost.
    pub lost_in_crash: u64,
    /// Writes that had not been confirmed and were there after a crash.
    pub kept_in_crash: u64,
    /// Starts that were interrupted before they were done.
    pub interrupted: u64,
    /// Writes that had failed and were there after a restart.
    pub ghosts: u64,
    /// Damaged bytes that a checksum has shown.
    pub rot_found: u64,
    /// Successful flushes of an engine's write-ahead log.
    pub drains: u64,
    /// Compactions of whole partitions.
    pub compactions: u64,
    /// Merges that waited for a record from the disk.
    pub merge_reads: u64,
    /// Writes that stalled for lack of room.
    pub stalls: u64,
    /// Records that were read from the disk.
    pub disk_reads: u64,
    /// Completed scrub cycles.
    pub scrubs: u64,
}

impl DiskCounts {
    /// Adds the counts of another disk.
    pub fn add(&mut self, other: &DiskCounts) {
        self.failed_appends += other.failed_appends;
        self.failed_reads += other.failed_reads;
        self.refused += other.refused;
        self.lost_in_crash += other.lost_in_crash;
        self.kept_in_crash += other.kept_in_crash;
        self.interrupted += other.interrupted;
        self.ghosts += other.ghosts;
        self.rot_found += other.rot_found;
        self.drains += other.drains;
        self.compactions += other.compactions;
        self.merge_reads += other.merge_reads;
        self.stalls += other.stalls;
        self.disk_reads += other.disk_reads;
        self.scrubs += other.scrubs;
    }
}

/// How a node's stores are opened.
#[derive(Debug, Clone, Copy)]
pub struct Opening {
    /// How many cores there are now.
    pub cores: u16,
    /// The actor of new dots.
    pub actor: Actor,
    /// The actor of an earlier, interrupted start, if one is simulated.
    pub interrupted: Option<Actor>,
    /// Every new dot is above this clock.
    pub clock: Clock,
    /// The node's clocks.
    pub now: Now,
}

/// A node's disk.
pub trait Disk {
    /// The store of one core.
    type Core: CoreStore;
    /// Whether bits of it can flip.
    const ROTS: bool;

    /// Creates an empty disk for a cluster with `partitions` partitions.
    fn new(partitions: u16, random: Random) -> Self;
    /// Opens the stores of all cores from the disk's contents.
    fn open(&mut self, opening: Opening) -> Vec<Self::Core>;
    /// Crashes the process. Unconfirmed writes may be lost.
    fn crash(&mut self, cores: Vec<Self::Core>);
    /// The disk is replaced by an empty one. The node is down.
    fn wipe(&mut self);
    /// Sets the disk's faults from now on.
    fn set_troubles(&mut self, troubles: Troubles);
    /// Flips random bits and returns how many.
    fn rot(&mut self) -> u64;
    /// The counts so far.
    fn counts(&self) -> DiskCounts;
}

/// The store of one core.
pub trait CoreStore: Store {
    /// Carries out [`annulus_cluster::data_plane::effect::Effect::Store`].
    fn start_store(&mut self, token: StoreToken, home: Home, key: &Key<'_>, object: &[u8], now: Now);
    /// Carries out [`annulus_cluster::data_plane::effect::Effect::Load`].
    fn start_load(&mut self, token: StoreToken, home: Home, key: &Key<'_>, now: Now);
    /// Carries out [`annulus_cluster::data_plane::effect::Effect::ReadRecords`].
    fn start_batch_read(&mut self, token: StoreToken, partition: PartitionId, from: u64);
    /// Carries out [`annulus_cluster::data_plane::effect::Effect::TakeRecords`].
    fn start_batch(&mut self, token: StoreToken, partition: PartitionId, records: &[u8]);
    /// Carries out [`annulus_cluster::data_plane::effect::Effect::Forget`].
    fn forget(&mut self, home: Home, key: &Key<'_>, dot: Dot);
    /// Carries out [`annulus_cluster::data_plane::effect::Effect::Drop`].
    fn drop_partition(&mut self, partition: PartitionId);
    /// Assigns dots above `clock` from now on. Returns the newest clock assigned so far.
    fn stamp_above(&mut self, clock: Clock) -> Clock;
    /// Deletes all versions up to `clock` (FLUSHALL).
    fn flush_to(&mut self, clock: Clock);
    /// Ends an event-loop iteration and submits its writes to the disk.
    fn end_turn(&mut self, instant: Instant, now: Now);
    /// The time of the next completion.
    fn next_due(&self) -> Option<Instant>;
    /// Completes all operations that are due.
    fn advance(&mut self, instant: Instant, now: Now);
    /// Returns the next completion, if any.
    fn next_done(&mut self) -> Option<Done>;
    /// Assigns dots as another actor from now on.
    fn adopt(&mut self, actor: Actor);
    /// Whether nothing is in flight.
    fn is_idle(&self) -> bool;
    /// The stored object of a key, for checkers.
    fn object(&mut self, home: Home, key: &Key<'_>) -> Option<Object>;
    /// The root of a partition's Merkle tree, if the store has trees.
    fn root(&self, partition: u16) -> Option<u128>;
}

/// The parameters of a core's protocol.
#[derive(Debug, Clone)]
pub struct Setup {
    /// Its node.
    pub node: NodeId,
    /// Which of the node's cores.
    pub core: u16,
    /// How many the node has.
    pub cores: u16,
    /// The ring and the replica states.
    pub known: Rc<Known>,
    /// The nodes that support batched digest reads, with their core counts as known to this node. If it is empty, the
    /// members' announcements decide.
    pub bundles_for: Vec<(NodeId, u16)>,
    /// Its limits.
    pub limits: Limits,
    /// Differs from that of every other life of the node.
    pub life: u32,
    /// The actor, if this life keeps that of an earlier life.
    pub earlier_actor: Option<Actor>,
}

/// A node's view of the ring and the replica states.
#[derive(Debug, Clone)]
pub struct Known {
    /// The ring, which names the target replicas.
    pub ring: Rc<Ring>,
    /// The nodes that hold each partition, and their states.
    pub holdings: ReplicaStates,
}

/// A message's description for the trace: text, the writes that it carries, more text.
#[derive(Debug, Clone, Default)]
pub struct Described {
    /// The text before the writes.
    pub before: String,
    /// The writes that it is about, if it carries any states.
    pub dots: Option<Vec<Dot>>,
    /// The text after the writes.
    pub after: String,
}

/// The protocol of one core, as the world drives it.
pub trait Protocol<S: Store> {
    /// The protocol of a core that starts.
    fn new(setup: Setup) -> Self;
    /// One event in, effects out.
    fn on_event(&mut self, now: Now, event: Event<'_>, store: &mut S, effects: &mut Effects);
    /// Applies a new ring or new replica states. The node has processed the core's reports up to number `decided`.
    fn follow(&mut self, now: Now, known: Rc<Known>, decided: u64, store: &mut S, effects: &mut Effects);
    /// The work in flight (requests, repairs, hints and the like), which must be bounded.
    fn load(&self) -> Load;
    /// Whether digest reads are being batched until the end of the event-loop iteration.
    fn gathers_questions(&self) -> bool;
    /// Whether the next life may keep assigning dots as this actor.
    fn may_keep_actor(&self, actor: Actor) -> bool;
    /// Its anti-entropy counts so far.
    fn exchanges(&self) -> ExchangeCounts;
    /// Its catch-up counts so far.
    fn refilling(&self) -> RefillCounts;
    /// The writes that a message reports, if it is a reply to a read.
    fn told(bytes: &[u8]) -> Vec<Dot>;
    /// Describes a message for the trace.
    fn describe(bytes: &[u8]) -> Described;
}

/// A core's work in flight.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Load {
    /// Requests that it coordinates.
    pub requests: usize,
    /// Operations that it does for other coordinators.
    pub operations: usize,
    /// Hints that it is handing off.
    pub hints_in_flight: usize,
    /// Anti-entropy exchanges that it has started. They continue even without requests.
    pub exchanges: usize,
}

/// A core's counts of anti-entropy exchanges.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ExchangeCounts {
    /// Begun.
    pub begun: u64,
    /// Ended with equal trees.
    pub equal: u64,
    /// Ended with trees that differed.
    pub differing: u64,
    /// Not answered, or refused.
    pub failed: u64,
    /// Begun because a replica missed a write and no hint was kept.
    pub of_dirty: u64,
    /// Keys compared.
    pub keys: u64,
    /// Objects received because this core lacked some of their versions.
    pub objects: u64,
}

impl ExchangeCounts {
    /// Adds the increase from `before` to `now`.
    pub fn add(&mut self, now: &ExchangeCounts, before: &ExchangeCounts) {
        self.begun += now.begun - before.begun;
        self.equal += now.equal - before.equal;
        self.differing += now.differing - before.differing;
        self.failed += now.failed - before.failed;
        self.of_dirty += now.of_dirty - before.of_dirty;
        self.keys += now.keys - before.keys;
        self.objects += now.objects - before.objects;
    }
}

/// A core's counts of catch-up after its node's disk was lost.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RefillCounts {
    /// Its replies that did not count as a replica's.
    pub uncounted: u64,
    /// Partitions that are complete again.
    pub partitions: u64,
    /// Batches of records received.
    pub batches: u64,
}

impl RefillCounts {
    /// Adds the increase from `before` to `now`.
    pub fn add(&mut self, now: &RefillCounts, before: &RefillCounts) {
        self.uncounted += now.uncounted - before.uncounted;
        self.partitions += now.partitions - before.partitions;
        self.batches += now.batches - before.batches;
    }
}
