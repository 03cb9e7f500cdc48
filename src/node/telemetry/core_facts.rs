//! A core's cluster state for operators: peer connections, stored hints and anti-entropy pairs.
//!
//! On a standalone node it is the empty default.
//!
//! Invariant: the values describe actual state, not desired state, and reading them changes nothing.

use annulus_cluster::anti_entropy::pair_status::PairFact;
use annulus_cluster::base::ids::NodeId;
use annulus_cluster::data_plane::store::Store;
use annulus_cluster::shard::Shard;
use annulus_engine::Disk;
use annulus_replica_store::ReplicaStore;

use crate::node::telemetry::metrics::Metric;
use crate::peers::core_inbox::PeerCore;

/// Hints per target that are examined to find the oldest. They are ordered by hash, not by time.
pub const OLDEST_LOOKS_MAX: usize = 4096;

/// Which side opened a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// This core.
    Dialled,
    /// The other end.
    Accepted,
}

/// One connection of a core to a core of another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LinkFact {
    /// The other end.
    pub peer: PeerCore,
    /// Which side opened it.
    pub direction: Direction,
    /// When it was established, in Unix milliseconds.
    pub created_unix_ms: u64,
    /// The newest version that both ends speak.
    pub version: u16,
    /// The capabilities of both ends, one bit each.
    pub capabilities: u64,
    /// Bytes that wait to be sent.
    pub queued_bytes: u64,
    /// Bytes allocated for the send queue.
    pub buffer_bytes: u64,
}

/// A core's hints for one unreachable node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HintFact {
    /// The node that the hints are for.
    pub target: NodeId,
    /// Keys.
    pub count: u64,
    /// Bytes of hints that were flushed from the write-ahead log to a partition file.
    pub file_bytes: u64,
    /// Write time of the oldest among the first [`OLDEST_LOOKS_MAX`] hints in hash order, in Unix milliseconds.
    pub oldest_unix_ms: Option<u64>,
    /// Hints delivered and dropped, since this node began to have hints pending.
    pub handed_over: u64,
    /// Failed deliveries in the same period.
    pub failures: u64,
}

/// All connections of a core, counted since its start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LinkTotals {
    /// Open connections.
    pub open: u64,
    /// Bytes that wait to be sent now.
    pub queued_bytes: u64,
    /// Frames sent.
    pub frames_sent: u64,
    /// Frames received.
    pub frames_received: u64,
    /// Bytes sent.
    pub sent_bytes: u64,
    /// Bytes received.
    pub received_bytes: u64,
    /// Connection attempts.
    pub dials: u64,
    /// Failed connection attempts.
    pub dial_failures: u64,
    /// Connections that broke.
    pub broken: u64,
    /// Messages dropped because their node's send queue was full.
    pub dropped: u64,
}

impl LinkTotals {
    /// As this core's metrics.
    pub fn figures(&self) -> [(Metric, u64); 10] {
        [
            (Metric::LinksOpen, self.open),
            (Metric::LinkQueuedBytes, self.queued_bytes),
            (Metric::LinkFramesSent, self.frames_sent),
            (Metric::LinkFramesReceived, self.frames_received),
            (Metric::LinkSentBytes, self.sent_bytes),
            (Metric::LinkReceivedBytes, self.received_bytes),
            (Metric::LinkDials, self.dials),
            (Metric::LinkDialFailures, self.dial_failures),
            (Metric::LinksBroken, self.broken),
            (Metric::LinkMessagesDropped, self.dropped),
        ]
    }
}

/// A core's cluster state, for the commands that report it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CoreFacts {
    /// Its connections.
    pub links: Vec<LinkFact>,
    /// Its hints, by target.
    pub hints: Vec<HintFact>,
    /// Its anti-entropy pairs, by partition and node.
    pub pairs: Vec<PairFact>,
}

impl CoreFacts {
    /// Collects the state of a core's protocol, store and connections.
    pub fn of<D: Disk>(shard: &Shard, store: &ReplicaStore<D>, links: Vec<LinkFact>) -> Self {
        Self { links, hints: hints(shard, store), pairs: shard.pair_facts().copied().collect() }
    }
}

fn hints<D: Disk>(shard: &Shard, store: &ReplicaStore<D>) -> Vec<HintFact> {
    let mut targets = Vec::new();
    store.hint_targets(&mut |target| targets.push(target));
    let fact = |target: NodeId| {
        let mut oldest = None;
        store.hints(target, 0, OLDEST_LOOKS_MAX, &mut |_, _, dot| {
            let written_ms = dot.clock.unix_ms();
            oldest = Some(oldest.map_or(written_ms, |oldest: u64| oldest.min(written_ms)));
        });
        let told = shard.hint_targets().find(|(other, ..)| *other == target);
        let (_, handed_over, failures) = told.unwrap_or((target, 0, 0));
        let partition = store.engine().hint_partition(target.raw());
        let file_bytes = partition.map_or(0, |partition| store.engine().partition_status(partition).live_bytes);
        let count = store.hint_count(target) as u64;
        HintFact { target, count, file_bytes, oldest_unix_ms: oldest, handed_over, failures }
    };
    targets.into_iter().map(fact).collect()
}
