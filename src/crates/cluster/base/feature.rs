//! The features that a node uses only when every member supports them: the gates of a rolling upgrade.
//!
//! An upgrade can be taken back until it is finalized. So a feature of a version above [`LAST_UNGATED_VERSION`] also waits
//! for that, on a standalone node too. `Routes::supports` checks both conditions, and a new feature only needs its variant.
//!
//! Invariant: a feature decides what a node writes and sends, never what it can read. Members learn at different times
//! that an upgrade is finalized.

/// The last protocol version whose features are used as soon as all members speak it.
pub const LAST_UNGATED_VERSION: u32 = 10;

/// A part of the protocol that an older member lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Feature {
    /// Purge times, GC horizons and pings.
    PurgeTimes,
    /// CASPaxos rounds for read-modify-write commands.
    Paxos,
    /// Rules S16 and S17 about conflicting writes.
    ConflictRules,
    /// Hashes, lists, sets and sorted sets.
    Collections,
    /// A value dot tells a change of a value from a copy, and a rewritten tombstone keeps its birth.
    ValueDots,
    /// Partial replicas count for Paxos if all serving replicas take part.
    UnanimousQuorum,
    /// A proposer can extend the lease of a prepared round.
    LeaseRenewal,
    /// Acceptors report at the prepare that they are full.
    FullnessReports,
    /// A replica lists the anchors of its large collections for another one's snapshot.
    AnchorLists,
    /// The settings record the rings of the snapshots from which the cluster was restored.
    RestoredRings,
    /// A SCAN step of a FLUSHDB also lists the expired keys that are not purged yet.
    ExpiredKeyScans,
    /// Merging collections have the format with runs, running totals and lifetimes.
    CumulativeWrites,
    /// The coordinator of a cart's write returns its object to the client's node.
    WrittenObjects,
    /// A keyspace has the field `cut-off-after`.
    CutOffAfter,
    /// The settings have `notify-keyspace-events`, and a published message may name the partition of its key.
    KeyspaceEvents,
    /// Replicas report the changes of the keys that clients cache.
    Tracking,
    /// Intents, commit records, and the validation of a prepared round.
    Transactions,
    /// Streams.
    Streams,
    /// Hashes whose fields expire.
    FieldExpiry,
    /// The table of users also holds function libraries.
    Functions,
    /// A replica queues the large reads of other nodes, which acknowledge its replies.
    ReadFlowControl,
    /// A root may name segments of its redo log.
    LongRedoLogs,
    /// The reply to a forwarded round may carry the prepare for its sender.
    PiggybackedPrepares,
    /// DYN.PUT writes under its coordinator's versioned actor.
    VersionedActors,
    /// The settings have numbered values, among them the finalized version.
    NumberedSettings,
    /// A value whose expiry gets extended stays until the GC horizon has passed that expiry (rule E7).
    RetainedValues,
    /// A replica reports its promises to a plain write, whose second round can tell them from versions (rule S25).
    PromiseReports,
    /// The copies of several writes share a message and its acknowledgement.
    WriteBatches,
    /// A Paxos write may name the version that it has read, and skip the prepare phase.
    ConditionalAccepts,
    /// Links carry the markers of a backup's cut, and members keep their views of it.
    Cuts,
    /// The message of an `expired` event has an id, so that several nodes may announce one expiry.
    ExpiryIds,
    /// A string may carry receipts.
    StringReceipts,
    /// A forwarded SET names the dots that it may get, so that its sender can settle a doubt (rule S29).
    DotRanges,
    /// A proposer tells the sender of a forwarded round its ballot, by which that node can settle a doubt (rule G4).
    BallotReports,
    /// A keyspace may compress its strings and pages.
    Compression,
}

impl Feature {
    /// The first protocol version that has it.
    #[must_use]
    pub const fn since_version(self) -> u32 {
        match self {
            Self::PurgeTimes => 3,
            Self::Paxos => 5,
            Self::ConflictRules | Self::Collections | Self::ValueDots => 7,
            Self::UnanimousQuorum
            | Self::LeaseRenewal
            | Self::FullnessReports
            | Self::Functions
            | Self::ReadFlowControl
            | Self::LongRedoLogs
            | Self::PiggybackedPrepares
            | Self::VersionedActors
            | Self::CumulativeWrites
            | Self::WrittenObjects
            | Self::CutOffAfter
            | Self::FieldExpiry
            | Self::KeyspaceEvents
            | Self::Tracking
            | Self::Transactions
            | Self::Streams
            | Self::AnchorLists
            | Self::RestoredRings
            | Self::ExpiredKeyScans => 10,
            Self::NumberedSettings
            | Self::RetainedValues
            | Self::PromiseReports
            | Self::WriteBatches
            | Self::ConditionalAccepts
            | Self::Cuts
            | Self::ExpiryIds
            | Self::StringReceipts
            | Self::DotRanges
            | Self::BallotReports
            | Self::Compression => 11,
        }
    }
}
