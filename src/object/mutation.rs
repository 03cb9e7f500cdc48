//! Named deliberate bugs for mutation testing: the simulator must find each.
//!
//! A build has the bugs only with both the feature `mutations` and debug assertions (the profiles `dev` and `sim`). A
//! test can then switch one on per thread, and the places that [`mutated`] guards do the wrong thing. In any other
//! build [`mutated`] is `false` at compile time. The feature alone would not do: Cargo unifies features, so `cargo
//! build --release --workspace` passes it from the simulator to the server.
//!
//! These are not environment faults, which are injected from outside. Each is a mistake that an earlier draft made, or
//! that a refactoring might introduce.
//!
//! The list is in this crate because both the protocol and the storage engine have such places.
//!
//! Invariant: a mutation is enabled only by a test, on its own thread, and only until that test ends.

/// The tests that find a bug.
#[derive(Clone, Copy)]
enum Group {
    Replication,
    Expiry,
    Rebalance,
    Paxos,
    Nodes,
    Narrow,
    Membership,
    Users,
}

/// The bugs of some groups, as a constant.
macro_rules! in_groups {
    ($($group:ident)|+) => {{
        const FOUND: ([Mutation; GROUPS.len()], usize) = {
            let (mut found, mut count, mut at) = ([GROUPS[0].0; GROUPS.len()], 0, 0);
            while at < GROUPS.len() {
                if let (mutation, $(Group::$group)|+) = GROUPS[at] {
                    found[count] = mutation;
                    count += 1;
                }
                at += 1;
            }
            (found, count)
        };
        FOUND.0.split_at(FOUND.1).0
    }};
}

/// A group may have several sections. New bugs go at the end of the list, so that released variants keep their numbers.
macro_rules! mutations {
    ($($group:ident: $($(#[doc = $text:literal])+ $name:ident = $word:literal,)+)+) => {
        /// A deliberate bug.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Mutation {
            $($($(#[doc = $text])+ $name,)+)+
        }

        const GROUPS: &[(Mutation, Group)] = &[$($((Mutation::$name, Group::$group),)+)+];

        impl Mutation {
            /// The data plane's bugs, which the simulator has to find.
            pub const ALL: &'static [Mutation] = in_groups!(Replication | Expiry | Rebalance | Paxos | Nodes);
            /// The subset that concerns expiry, purge times and GC horizons.
            pub const OF_ENDS: &'static [Mutation] = in_groups!(Expiry);
            /// The subset that concerns rebalancing.
            pub const OF_MOVES: &'static [Mutation] = in_groups!(Rebalance);
            /// The subset that concerns CASPaxos.
            pub const OF_CLAIMS: &'static [Mutation] = in_groups!(Paxos);
            /// The subset between a client's connection and the protocol. Only simulations of entire nodes find them.
            pub const OF_NODES: &'static [Mutation] = in_groups!(Nodes);
            /// Data plane bugs that only cost work, or break a guarantee too rarely for the simulator to find.
            /// `tests/data_plane`, the tests in `rebalance` or a scripted execution of whole nodes find each.
            pub const NARROW: &'static [Mutation] = in_groups!(Narrow);
            /// Bugs in the membership map and the ring: `tests/control/bugs.rs` names the scenario that finds each.
            pub const MAP: &'static [Mutation] = in_groups!(Membership);
            /// Those of the replication of users, which the cluster crate's seeded model finds.
            pub const OF_USERS: &'static [Mutation] = in_groups!(Users);

            /// Whether it does harm only in runs with FLUSHALL.
            #[must_use]
            pub const fn is_of_flushes(self) -> bool {
                matches!(self, Mutation::FlushWithoutLifting)
            }

            /// Its name on the command line.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $($(Mutation::$name => $word,)+)+
                }
            }

            /// A one-sentence description of the bug.
            #[must_use]
            pub const fn text(self) -> &'static str {
                match self {
                    $($(Mutation::$name => concat!($($text),+),)+)+
                }
            }
        }
    };
}

mutations! {
    Replication:
    // Dots and incarnations.
    /// A node that was killed keeps assigning dots as the same actor (S1).
    SameActorAfterCrash = "same-actor-after-crash",
    /// A node whose own append failed keeps assigning dots as the same actor (S1).
    SameActorAfterFailedAppend = "same-actor-after-failed-append",
    /// A node that lost its disk comes back as the same actor (S1).
    SameActorAfterWipe = "same-actor-after-wipe",
    /// A node starts although it cannot persist its new incarnation, and reuses it at the next start (S1).
    IncarnationNotDurable = "incarnation-not-durable",
    /// A new write's context omits the key's writes that are still in flight (S2).
    StampIgnoresInFlight = "stamp-ignores-in-flight",
    /// Two writes of a key get their dots in one event, so the second does not see the first (S2).
    LineMovesAtOnce = "line-moves-at-once",
    /// A dot is assigned from the clock and the request alone, ignoring the stored versions (S2).
    StampIgnoresStored = "stamp-ignores-stored",
    /// A new dot need not be above the dots in the request's context (S2).
    StampIgnoresContext = "stamp-ignores-context",
    /// A blind write's context is the live dots only, without the retained context (S2).
    BlindContextLiveOnly = "blind-context-live-only",
    /// A blind write has an empty context, so plain SETs become siblings (S2).
    BlindContextEmpty = "blind-context-empty",
    /// The connection's own last dot is not counted as seen (S9).
    OwnLastIgnored = "own-last-ignored",
    /// A new dot need not be above the connection's own last dot (S9).
    OwnLastNotInStamp = "own-last-not-in-stamp",
    /// A core assigns dots for a partition of another core (S4).
    AnyCoreStamps = "any-core-stamps",
    /// A fallback does not read its own hints before it assigns a dot (S4).
    FallbackIgnoresOwnHints = "fallback-ignores-own-hints",
    /// A fallback keeps its actor after it has dropped a hint whose dot it assigned (S4).
    FallbackKeepsActor = "fallback-keeps-actor",

    // Replication.
    /// Single versions are replicated instead of entire objects (S3).
    SingleVersionOnWire = "single-version-on-wire",
    /// The retained context is not sent with the siblings (S3).
    ContextNotOnWire = "context-not-on-wire",
    /// A store replaces its object by the one that arrives instead of merging.
    ReplaceInsteadOfMerge = "replace-instead-of-merge",
    /// A replica keeps the newest sibling only.
    NewestSiblingOnly = "newest-sibling-only",
    /// A store drops a tombstone as soon as it is stored (S6).
    TombstoneDropped = "tombstone-dropped",
    /// The limit on siblings applies to merges too (S14).
    SiblingCapOnMerge = "sibling-cap-on-merge",
    /// The request's context is ignored: every write with one becomes a sibling.
    ContextIgnored = "context-ignored",
    /// A write with a context replaces whatever the coordinator holds.
    ContextTakenAsBlind = "context-taken-as-blind",

    // Quorums.
    /// A write is acknowledged after W - 1 replies.
    AckBeforeW = "ack-before-w",
    /// A write is acknowledged before the coordinator's own store has it.
    AckBeforeStored = "ack-before-stored",
    /// A replica acknowledges what it has only in memory.
    ReplicaAcksBeforeDurable = "replica-acks-before-durable",
    /// A duplicate reply counts twice.
    CountTwice = "count-twice",
    /// A refusal counts as an acknowledgement.
    FailureCounts = "failure-counts",
    /// A write to a fallback counts for PW.
    FallbackCountsForPw = "fallback-counts-for-pw",
    /// A hint that a coordinator keeps besides its own replica counts as a second replica (I1).
    OwnHintCounts = "own-hint-counts",
    /// A write that times out is acknowledged with however many replicas it has reached (I1).
    TimeoutAsSuccess = "timeout-as-success",
    /// A replica and the fallback that substitutes for it both count (I2).
    OwnerAndFallbackCount = "owner-and-fallback-count",
    /// A fallback's "not found" counts for R.
    FallbackNotFoundCounts = "fallback-not-found-counts",

    // Hinted handoff.
    /// A hint is dropped when it is sent, before it is acknowledged.
    HintForgottenWhenSent = "hint-forgotten-when-sent",
    /// A hint is dropped when it reaches a certain age.
    HintForgottenByAge = "hint-forgotten-by-age",
    /// A hint is delivered to any replica instead of its target, and then dropped (S5).
    HintToAnyOwner = "hint-to-any-owner",
    /// Versions added to a hint during its delivery are dropped with it.
    HintForgetsAdded = "hint-forgets-added",
    /// Hints of deletes are dropped without being delivered.
    HintSkipsTombstones = "hint-skips-tombstones",
    /// Hints are kept in memory only, so a restart loses them.
    HintLostAtRestart = "hint-lost-at-restart",
    /// A fallback stores a hinted write as if it were a replica.
    HintKeptAsOwn = "hint-kept-as-own",
    /// Hints are never delivered.
    HintNeverReplayed = "hint-never-replayed",

    // Reads and repair.
    /// The reply of a node that has lost its disk counts before its bootstrap is complete (S11).
    RefillingOwnerCounts = "refilling-owner-counts",
    /// A read returns the object that arrived last, without merging.
    ReadDoesNotMerge = "read-does-not-merge",
    /// A read returns after one reply too few.
    ReadAnswersEarly = "read-answers-early",
    /// A read that times out returns without versions that replicas of its quorum have reported.
    ReadAnswersWithoutTold = "read-answers-without-told",
    /// A read does not check that it has found the connection's own write.
    ReadIgnoresOwnLast = "read-ignores-own-last",
    /// Equal newest dots are taken for equal versions (S3).
    ReadComparesHighestDot = "read-compares-highest-dot",
    /// A failed disk read counts as "not found".
    LoadFailureAsAbsent = "load-failure-as-absent",
    /// A replica reports a deleted key as never written.
    DeletedAsAbsent = "deleted-as-absent",
    /// Read repair does nothing.
    RepairSkipped = "repair-skipped",
    /// Read repair skips tombstones.
    RepairSkipsTombstones = "repair-skips-tombstones",
    /// A plain delete does not read other replicas' versions before it assigns its dot (S7).
    DeleteDoesNotRead = "delete-does-not-read",
    /// A plain delete's read accepts fallbacks where PR requires replicas (S7).
    DeleteReadsAnybody = "delete-reads-anybody",

    // Anti-entropy.
    /// An anti-entropy exchange skips tombstones.
    ExchangeSkipsTombstones = "exchange-skips-tombstones",
    /// An anti-entropy exchange sends only the newest version (S3).
    ExchangeSendsSingleVersions = "exchange-sends-single-versions",
    /// An anti-entropy exchange repairs only the peer.
    ExchangeOneWay = "exchange-one-way",
    /// An anti-entropy exchange compares only the first message of each differing key range.
    ExchangeFirstKeysOnly = "exchange-first-keys-only",
    /// A replica that missed a write without a hint is not scheduled for anti-entropy.
    DirtyForgotten = "dirty-forgotten",

    // Forwarding and deadlines.
    /// A blind write whose coordinator does not answer is tried at another (S8).
    BlindPutRetried = "blind-put-retried",
    /// Returned writes of a key get their dots in one event, so the second does not see the first (S2).
    ReturnedPutsStampedAtOnce = "returned-puts-stamped-at-once",
    /// A write that a replica may have executed is later reported as refused (S14).
    SuspectedPutRefused = "suspected-put-refused",
    /// A write loses its context on the way to its coordinator, and is blind there.
    ForwardLosesContext = "forward-loses-context",
    /// The connection's own last dot is not forwarded with a write to its coordinator (S9).
    ForwardLosesOwnLast = "forward-loses-own-last",
    /// A forwarded write is executed after its deadline (S8).
    ForwardIgnoresDeadline = "forward-ignores-deadline",
    /// A write that waited past its deadline is still assigned a dot (S8).
    StampAfterDeadline = "stamp-after-deadline",
    /// A duplicate of a forwarded write is executed again (S8).
    ForwardExecutedTwice = "forward-executed-twice",
    /// A write in doubt is reported as refused (S14).
    InDoubtAsNoReplicas = "in-doubt-as-no-replicas",
    /// A reply to a request from before a restart is accepted for a current request.
    StaleReplyAccepted = "stale-reply-accepted",
    /// A write that timed out is never answered.
    TimeoutForgotten = "timeout-forgotten",
    /// A replica answers a digest read with "same" if it has ever seen the version, whatever it holds now.
    SameIfSeen = "same-if-seen",

    Expiry:
    /// FLUSHALL deletes up to the leader's clock, without asking for the other members' clocks.
    FlushWithoutLifting = "flush-without-lifting",
    /// A version's purge time is its own expiry, ignoring the versions that it replaced (E1).
    EndsIsOwnExpiry = "ends-is-own-expiry",
    /// A write gets a purge time although it replaces versions that its coordinator lacks (E1).
    EndsOfUnseen = "ends-of-unseen",
    /// Expiry is judged by each node's own clock instead of the cluster time (E2).
    OwnClockExpires = "own-clock-expires",
    /// A node's hint watermark ignores the hints that it holds (F1).
    LowIgnoresHints = "low-ignores-hints",
    /// A GC horizon advances without the members that are down (F1).
    SilentMemberSkipped = "silent-member-skipped",
    /// A GC horizon advances although the replicas differ (F3).
    FloorWithoutRoots = "floor-without-roots",
    /// Dropped hints reappear after a restart, despite the hint watermark that was reported.
    ForgottenHintsReturn = "forgotten-hints-return",
    /// Replaced versions are pruned from a context by age, although other replicas may still hold them.
    ReplacedForgottenByAge = "replaced-forgotten-by-age",

    Rebalance:
    /// A node that has lost its disk keeps declaring its old replica states (C5).
    LossForgotten = "loss-forgotten",
    /// A target replica counts as complete after catching up with any one holder (C1).
    WholeByAnyOne = "whole-by-any-one",
    /// A holder that is no longer a target replica never hands off its data (K6).
    LeaverKeepsSilent = "leaver-keeps-silent",
    /// One handoff acknowledgement is enough to drop a replica (K1).
    OnePromiseIsEnough = "one-promise-is-enough",
    /// A node that has handed off a partition keeps assigning its dots as the same actor (K10).
    ReleasedActorStamps = "released-actor-stamps",
    /// A "not found" counts although a non-serving holder may have the key.
    AbsentWithoutWitness = "absent-without-witness",
    /// A catch-up ends after the last batch of records, without the Merkle tree walk.
    BatchesAreEnough = "batches-are-enough",
    /// Records from a batch overwrite the stored versions.
    BatchReplaces = "batch-replaces",

    Paxos:
    /// A proposer prepares with fewer than a majority of the acceptors.
    PromisesOfFewer = "promises-of-fewer",
    /// An acceptor promises a lower ballot than one that it has promised before.
    PromisesBroken = "promises-broken",
    /// A Paxos write gets a new dot instead of the ballot that was promised.
    BallotIsNoDot = "ballot-is-no-dot",
    /// A Paxos write replaces only the versions that it has seen, so one left in doubt reappears beside it.
    OlderBallotStays = "older-ballot-stays",
    /// An acceptor accepts a write although it has promised a higher ballot.
    PromisedWriteTaken = "promised-write-taken",

    Nodes:
    /// A command that reads a key starts before its connection's earlier write of that key has ended.
    ReadOvertakesWrite = "read-overtakes-write",
    /// A write starts before its connection's earlier commands on its key have ended.
    WriteOvertakes = "write-overtakes",
    /// A command joins a Paxos round whose read began before the command arrived.
    LateCommandsShareRead = "late-commands-share-read",
    Narrow:
    /// A SET is acknowledged although reads return an earlier value with a later timestamp (S16).
    HiddenSetStays = "hidden-set-stays",
    /// A SET leaves an earlier value beside itself, which comes back when the SET is deleted or expires (S16).
    ReplacedValueStays = "replaced-value-stays",
    Nodes:
    /// A value outlives a FLUSHALL if a command rewrites it meanwhile.
    FlushIgnoresBirth = "flush-ignores-birth",
    /// DEL reads and writes without a Paxos round, so an exact command can undo it.
    DeleteWithoutPaxos = "delete-without-paxos",
    /// PUBLISH does not wait for its connection's earlier writes.
    PublishOvertakes = "publish-overtakes",
    /// A value counts as committed because a majority has it, although repair may have put it there.
    EqualCopiesCommit = "equal-copies-commit",
    Narrow:
    /// A replica that is still bootstrapping counts for R as soon as it has some version of the key (S11).
    PartialReplicaCounts = "partial-replica-counts",
    /// A demoted replica completes its bootstrap by stale news of another, so a rebalance may never end.
    ReplicasDemoteEachOther = "replicas-demote-each-other",
    Nodes:
    /// A data directory that went back in time counts as complete.
    RollbackUnnoticed = "rollback-unnoticed",
    /// The status line counts a replica whose disk is full.
    FullReplicaCounts = "full-replica-counts",
    /// Members accept a second process with the node id of a live member.
    CloneIsHeard = "clone-is-heard",
    /// The replicas of a restored node count as complete.
    RestoredReplicaCounts = "restored-replica-counts",
    /// A write is acknowledged with all its copies in one zone, although a node of another zone may still reply.
    AckInOneZone = "ack-in-one-zone",
    /// Timeouts do not grow with the round trip to a peer.
    TimeoutIgnoresRoundTrip = "timeout-ignores-round-trip",
    /// A demoted acceptor refuses to propose even when the quorum needs it.
    DemotedAlwaysYields = "demoted-always-yields",
    /// A replica acknowledges a write before its commit although the client has asked for DW.
    EarlyAckIsDurable = "early-ack-is-durable",
    /// An acceptor acknowledges a Paxos write before its commit.
    AcceptAckedEarly = "accept-acked-early",
    /// Last-writer-wins hides the loser from readers, but replicas keep it.
    LoserOnlyHidden = "loser-only-hidden",
    /// A sibling with a newer value discards one with a higher dot.
    LowerDotWins = "lower-dot-wins",
    /// A sibling discards one whose purge time is later than its own.
    WinnerEndsEarlier = "winner-ends-earlier",
    /// A replica does not record a discarded sibling in the key's context.
    DiscardNotWritten = "discard-not-written",
    /// Under last-writer-wins, a DEL that finds no value writes no tombstone.
    AbsentDeleteSkipped = "absent-delete-skipped",
    /// Under last-writer-wins, a version gets a purge time.
    LwwTombstoneEnds = "lww-tombstone-ends",
    /// Messages do not carry eviction horizons.
    HorizonNotShared = "horizon-not-shared",
    /// The replication factor changes by more than one in a step.
    CopiesJump = "copies-jump",
    /// A key that is written while the ordered index is built does not enter it.
    BuildMissesWrite = "build-misses-write",
    /// Keys that arrive in a partition transfer do not enter the ordered index.
    BatchNotIndexed = "batch-not-indexed",
    /// A write of a collection that ended in doubt is run again without a look at its receipt (G3).
    RetryIgnoresReceipt = "retry-ignores-receipt",
    /// A write of a collection that ended in doubt counts as applied (G3).
    DoubtCountsAsApplied = "doubt-counts-as-applied",
    /// A list is written without a majority (G1).
    CollectionWithoutPaxos = "collection-without-paxos",
    /// A checkpoint begins when its root is sent, not when it is chosen (P1).
    CheckpointBeforeCommit = "checkpoint-before-commit",
    /// The redo log is trimmed when a checkpoint begins (P2).
    TrimBeforePagesStored = "trim-before-pages-stored",
    /// A late checkpoint overwrites a newer page (P4).
    LateCheckpointOverwrites = "late-checkpoint-overwrites",
    /// An anchor keeps its first ceiling of page numbers (P5).
    PagesAboveCeiling = "pages-above-ceiling",
    /// A deferred write replaces the versions that it has read (D1).
    DeferredWriteReplaces = "deferred-write-replaces",
    /// A removal drops versions of an element that its writer has not seen (D3).
    RemovalDropsUnseen = "removal-drops-unseen",
    /// An addition drops the concurrent versions of its element (D4).
    NewestVersionOnly = "newest-version-only",
    /// Without a majority, DEL of a mergeable collection writes a tombstone (D5).
    DeferredDeleteIsTombstone = "deferred-delete-is-tombstone",
    /// Under `when-cut-off serve`, a read needs R replicas although fewer are reachable.
    CutOffReadNeedsR = "cut-off-read-needs-r",
    /// A replica's write wakes no blocked client, and nothing retries (B1).
    WakeIsLost = "wake-is-lost",
    /// A blocking pop times out while its attempt is in flight (B2).
    TimeoutDuringPop = "timeout-during-pop",

    Narrow:
    /// A node with a new disk learns its own role before any other member, and takes its empty replicas for complete.
    EmptyNodeIsOnlyReplica = "empty-node-is-only-replica",
    /// An acceptor loses its promises in a restart, and then promises lower ballots.
    PromisesForgotten = "promises-forgotten",
    /// An acceptor promises to a proposer that has a different set of acceptors.
    PromisesToOtherGuards = "promises-to-other-guards",
    /// A Paxos round proceeds while fewer than a majority of the acceptors have the key's plain value.
    PlainValueNotSpread = "plain-value-not-spread",
    /// A command whose Paxos write is in doubt is deferred too (D2).
    DeferAfterDoubt = "defer-after-doubt",
    /// A deferred removal is stored without the deferred addition that it removes (D7).
    RemovalBeforeAddition = "removal-before-addition",
    /// A missing receipt counts as proof that a write had no effect, although the key was replaced since (G3).
    ReceiptsWithoutSince = "receipts-without-since",
    /// A copy of a page is used whatever its version (P3).
    PageVersionUnchecked = "page-version-unchecked",
    /// A page that was loaded for another root is used whatever its version (P3).
    CachedPageUnchecked = "cached-page-unchecked",
    /// A trim of the redo log also drops the patches of writes after the checkpoint (P2).
    TrimBeyondCheckpoint = "trim-beyond-checkpoint",
    /// With `interval` durability a page counts as written before it is on stable storage (P2).
    PagesNotStable = "pages-not-stable",
    /// The sweeper frees a tree after plain reads of its owner, without a Paxos round (P6).
    SweepWithoutFence = "sweep-without-fence",
    /// Pages and anchors do not carry the birth of their collection, and so outlive its FLUSHALL (P7).
    PageWithoutBirth = "page-without-birth",
    /// A node stores a hint below the hint watermark that it has reported (F2).
    OldHintTaken = "old-hint-taken",
    /// A late version below the GC horizon is stored (F4).
    StrayTaken = "stray-taken",
    /// A replica's tree counts as equal while it lacks a write that the replica has acknowledged (F9).
    FloorOverUnwritten = "floor-over-unwritten",
    /// A version that arrives at or below the eviction horizon is stored.
    BelowHorizonKept = "below-horizon-kept",
    /// A new dot need not be above the eviction horizon.
    StampBelowHorizon = "stamp-below-horizon",
    /// A store that does not evict adopts a peer's eviction horizon.
    DiskTakesHorizon = "disk-takes-horizon",
    /// A partial replica discards its damaged files before other replicas have restored the lost data.
    DamageDiscardedEarly = "damage-discarded-early",
    /// A write is sent before the digest read of an earlier read of its key.
    WriteOvertakesQuestion = "write-overtakes-question",
    /// Replicas compare their current Merkle trees instead of those at the cutoff epoch.
    ExchangeIgnoresCut = "exchange-ignores-cut",
    /// The target replicas of a new ring serve in preference to the older holders (C3).
    HeirsCountFirst = "heirs-count-first",
    /// A replica that has accepted new writes is dropped on earlier handoff acknowledgements (K3).
    ReleasedWhileTaking = "released-while-taking",
    /// The replica states that a node declared before its removal count when it returns (C8).
    ReturnedCountsAtOnce = "returned-counts-at-once",
    /// Data found on disk for a partition that the node does not hold is never handed off (K5).
    FoundIsIgnored = "found-is-ignored",
    /// A complete holder that is neither a serving nor a target replica stays complete (C7).
    SpareStaysWhole = "spare-stays-whole",
    /// A replica that replaces one that has not handed off counts at once, without a bootstrap (C4).
    MovesUpUncompared = "moves-up-uncompared",
    /// A member's stale replica states are trusted although its digest has changed (C2).
    UnheardHasNothing = "unheard-has-nothing",
    /// A bootstrapping replica counts for PW although enough others are complete.
    PartOwnerCountsForPw = "part-owner-counts-for-pw",
    /// A replica counts for PW although it has different routes, by which it may not be serving.
    UnseatedCountsForPw = "unseated-counts-for-pw",
    /// A target replica acknowledges a handoff before it knows that all targets are complete, and which serves next.
    PromisesOutOfTurn = "promises-out-of-turn",
    /// A newly complete target replica displaces a serving replica that is still bootstrapping.
    TakesFilledSeat = "takes-filled-seat",
    /// A replica's data is deleted before the end of its handoff is persisted (K9).
    DeletedBeforeStored = "deleted-before-stored",
    /// Records from a batch count before they are on disk.
    BatchCountsBeforeTaken = "batch-counts-before-taken",
    /// A replica is dropped although there are fewer target replicas than the replication factor (K7).
    ReleasedToFewer = "released-to-fewer",
    /// A plain delete that waited for an actor does not read again, although a handoff may have happened (S7).
    DeleteForgetsOwn = "delete-forgets-own",

    Membership:
    /// Merging maps keeps a node's later entry as a whole, instead of merging its fields (S13).
    WholeEntryLastWriterWins = "whole-entry-last-writer-wins",
    /// A node that announces a new incarnation is Active again (S13).
    IncarnationChangesRole = "incarnation-changes-role",
    /// A removal is carried out at once, without an intent (S13).
    RemovalWithoutIntent = "removal-without-intent",
    /// A removal does not check whether another one was carried out since it was published (S13).
    RemovalIgnoresOthers = "removal-ignores-others",
    /// A ring's fingerprint is that of the map (S13).
    FingerprintOfMap = "fingerprint-of-map",
    /// A map update takes its timestamp from the wall clock, not above the map's timestamps.
    StampIgnoresMap = "stamp-ignores-map",
    /// A later entry replaces the tombstone of a forgotten node.
    ForgottenComesBack = "forgotten-comes-back",
    /// A node does not check that its entry in the map matches its own announcement.
    AnnouncedOnce = "announced-once",
    /// A node whose disk was rolled back reuses an incarnation (S1).
    LostIncarnationUsed = "lost-incarnation-used",
    /// Two policies of a keyspace are merged field by field, so two operators' R and W mix.
    PolicyMergedByField = "policy-merged-by-field",

    Users:
    /// A change of a user does not read a majority first.
    UsersReadLocally = "users-read-locally",
    /// A change of a user is reported as done before a majority has stored it.
    UsersStoredLocally = "users-stored-locally",
    /// A node that has lost its users counts in a read.
    IncompleteUsersAreRead = "incomplete-users-are-read",
    /// A change of a user wins over an earlier delete that it has not seen.
    LaterUserChangeBeatsDelete = "later-user-change-beats-delete",
    /// The tombstone of a user is purged before every member has it.
    UserTombstonesPurgedEarly = "user-tombstones-purged-early",

    Narrow:
    /// The commands behind a blocked pop run after their client has gone (B3).
    ClosedWaiterRunsOn = "closed-waiter-runs-on",
    /// A pop takes from a later key without locking the earlier ones.
    PopIgnoresEarlierKeys = "pop-ignores-earlier-keys",
    /// A script that is repeated as a transaction loses its place on its declared key (TX16).
    ScriptOvertaken = "script-overtaken",
    /// A transaction has no order with the other commands of its connection (TX16).
    TransactionUnordered = "transaction-unordered",
    /// A transaction whose commit is in doubt runs again key by key (TX17).
    PerKeyAfterDoubt = "per-key-after-doubt",
    /// A woken pop tries only the key that has woken it (B4).
    WokenPopSkipsKeys = "woken-pop-skips-keys",

    Narrow:
    /// WATCH takes a key that is absent again for unchanged (X1).
    WatchComparesLiveVersions = "watch-compares-live-versions",
    /// WATCH trusts two reads between which a dead version may have been purged (X1).
    WatchIgnoresGap = "watch-ignores-gap",
    /// WATCH trusts two reads between which a version may have been flushed or evicted (X1).
    WatchIgnoresHorizons = "watch-ignores-horizons",
    /// A batch that creates a key and deletes it writes nothing (X2).
    SetAndDeleteLeavesNoTrace = "set-and-delete-leaves-no-trace",
    /// A tombstone's purge time comes from its node's clock, however slow that is (X2).
    TombstoneEndsByOwnClock = "tombstone-ends-by-own-clock",

    Narrow:
    /// The rounds that wait behind an extended lease keep their timeouts.
    WaitersIgnoreLease = "waiters-ignore-lease",
    /// The renewal of a lease does not repeat the prepare, so busy acceptors evict the promise.
    RenewalSkipsPromises = "renewal-skips-promises",
    /// A round writes with a ballot that the hint watermark has passed (F1).
    BallotBelowWatermark = "ballot-below-watermark",
    /// The promises of a majority suffice, although partial replicas are among them (S19).
    PartialMajorityPromises = "partial-majority-promises",
    /// A unanimous quorum does not read the holders that do not serve (S19).
    UnanimousBesideOtherHolders = "unanimous-beside-other-holders",
    /// A round reads a partial replica's version that was purged below the GC horizon (S19).
    PartialAcceptorRevives = "partial-acceptor-revives",
    /// A request keeps its quorum when the ring grows to the replication factor (N3).
    QuorumOfSmallerRing = "quorum-of-smaller-ring",
    /// A validation counts an acceptor that has promised a higher ballot (TX3).
    ValidationIgnoresPromise = "validation-ignores-promise",
    /// A validation overlooks a plain version that its round has not read (TX4).
    ValidationIgnoresVersions = "validation-ignores-versions",
    /// A validation counts promises under another routes fingerprint than that of its prepare (TX22).
    ValidationIgnoresRoutes = "validation-ignores-routes",
    /// A member runs transactions during a FLUSHALL (TX20).
    TransactionsDuringFlush = "transactions-during-flush",
    /// A FLUSHALL that deletes nothing does not say so, and transactions wait for its timeout (TX20).
    FlushNotWithdrawn = "flush-not-withdrawn",
    /// A listing takes an intent for a key (TX27).
    ListingShowsIntent = "listing-shows-intent",
    /// A listing takes the before-image of a committed intent (TX27).
    ListingMissesCommit = "listing-misses-commit",
    /// A snapshot keeps the intents of earlier transactions, whose commit entries a later snapshot lacks (TX27).
    SnapshotKeepsIntents = "snapshot-keeps-intents",
    /// A snapshot verifies no tree of an intent's images (TX23).
    SnapshotIgnoresImages = "snapshot-ignores-images",
    /// The sweeper takes an intent for the root of any tree (TX23).
    IntentKeepsEveryTree = "intent-keeps-every-tree",
    /// An after-image is checkpointed before its batch commits (TX23).
    ImageCheckpointedEarly = "image-checkpointed-early",
    /// Under last-writer-wins an intent discards its siblings (TX18).
    LwwTakesIntent = "lww-takes-intent",
    /// An intent expires with its after-image (TX19).
    IntentExpires = "intent-expires",
    /// The intents of an evicted commit record are rolled back (TX21).
    EvictedRecordAborts = "evicted-record-aborts",
    /// A transaction writes intents while a member runs an older version (TX28).
    IntentsBesideOlderMember = "intents-beside-older-member",
    /// The scan of pinned keys skips those whose read finds the disk's queue full (TX10).
    PinnedScanSkipsKeys = "pinned-scan-skips-keys",
    /// A FLUSHALL deletes a redo record whose records a read-only core has not stored (TX13).
    FlushDropsNeededRedo = "flush-drops-needed-redo",
    /// Each attempt of a batch waits for a key that has no majority.
    RetryAwaitsRefusedKey = "retry-awaits-refused-key",
    /// A node runs the waiting transactions of the clients that its shutdown has cut off.
    ShutdownRunsBacklog = "shutdown-runs-backlog",
    /// A rewrite that keeps siblings relies on one of them for the key's value (TX3).
    RewriteOmitsShownValue = "rewrite-omits-shown-value",
    /// A transaction that reads a plain value writes it again, in the place of an older Paxos sibling (TX3).
    ReadRewritesPlainValue = "read-rewrites-plain-value",
    /// A delete of an older sibling also deletes an intent's image of the newest (TX18).
    PartialDeleteDropsImage = "partial-delete-drops-image",
    /// Commands that change nothing fail if the replacement of an intent ends in doubt.
    IntentReplacementNotRepeated = "intent-replacement-not-repeated",
    /// A round sends its accept although draining acceptors have not renewed their promises.
    WithheldRenewalIgnored = "withheld-renewal-ignored",
    /// A connection's next transaction overtakes the per-key fallback of the one before it (TX17).
    FallbackOvertaken = "fallback-overtaken",

    Narrow:
    /// A full node does not tell the others, so they go on admitting growth.
    FullnessNotReported = "fullness-not-reported",
    /// A first acceptor with a full disk leaves its rounds to the other acceptors.
    FullAcceptorDoesNotPropose = "full-acceptor-does-not-propose",
    /// A replica that has filled up since the prepare refuses the accept.
    AdmittedWriteRefused = "admitted-write-refused",
    /// A full replica stores growth although the quorum does not need it.
    FullMinorityGrows = "full-minority-grows",
    /// The edits of a command that is refused for lack of room stay in its batch's tree.
    RefusedGrowthStays = "refused-growth-stays",
    Narrow:
    /// A command on a separate thread writes back a value that has expired meanwhile.
    LongCommandRevivesValue = "long-command-revives-value",

    Narrow:
    /// A snapshot does not add the pages that its cut lacks (P8).
    SnapshotLacksPages = "snapshot-lacks-pages",
    /// A snapshot adds later pages without their root (P8).
    SnapshotLacksRoot = "snapshot-lacks-root",
    /// A snapshot verifies only the trees whose anchors its replica happens to have (P8).
    SnapshotTrustsOwnAnchors = "snapshot-trusts-own-anchors",
    /// A restored fallback hands off its hints of roots and pages, without the rest of their tree (P8).
    RestoreKeepsPaxosHints = "restore-keeps-paxos-hints",
    /// A snapshot takes its replica's copy of a page, which may be a write in doubt (P8).
    SnapshotTrustsOwnPages = "snapshot-trusts-own-pages",
    /// A snapshot lets checkpoints overtake it again and again.
    SnapshotDelaysNoCheckpoint = "snapshot-delays-no-checkpoint",

    Narrow:
    /// WATCH trusts that a member took no writes while it was cut off (X1).
    WatchIgnoresReturn = "watch-ignores-return",
    /// A replica takes a watch without comparing the version that was read (C1).
    WatchWithoutVersion = "watch-without-version",
    /// A client reads on before the members know its prefix (C1).
    ReadBeforePrefix = "read-before-prefix",
    /// A tracking session goes on after a lost message (C2).
    GapIgnored = "gap-ignored",
    /// The lease of a tracking session never ends (C2).
    SilenceIgnored = "silence-ignored",
    /// A read is tracked although only a minority of replicas watches it (C2).
    WatchAtMinority = "watch-at-minority",
    /// A key stays tracked when its replicas change (C2).
    WatchOutlivesReplica = "watch-outlives-replica",
    /// An invalidation overtakes the reply of its read (C3).
    InvalidationFirst = "invalidation-first",
    /// A tracked key expires without an invalidation (C4).
    ExpiryNotInvalidated = "expiry-not-invalidated",
    /// A tracked key is evicted without an invalidation (C4).
    EvictionNotInvalidated = "eviction-not-invalidated",
    /// A write is acknowledged although its replicas may have purged it already (X3).
    LateWriteAcknowledged = "late-write-acknowledged",

    Narrow:
    /// A core adopts new routes between a promise and its accept, which leaves the write in doubt.
    RoutesChangeMidRound = "routes-change-mid-round",
    /// A write in doubt is given up after one deadline, although its replicas are only slow (G3).
    DoubtEndsAtDeadline = "doubt-ends-at-deadline",
    /// A promise counts with a plain value that is not on the acceptor's disk yet.
    UnsyncedValueCounts = "unsynced-value-counts",
    /// A command whose write was in doubt is refused because the nodes have filled up since.
    RefusedAfterDoubt = "refused-after-doubt",
    /// A coordinator extends a run whose head was folded (D8).
    RunOutlivesHead = "run-outlives-head",
    /// A fold applies a run again from its beginning (D8).
    MarkIgnored = "mark-ignored",
    /// A fold keeps a version that its run has removed since the last fold (D8).
    UnlistedVersionStays = "unlisted-version-stays",
    /// A collection forgets a run's total that was removed, so its increments return (D8).
    RemovedTotalForgotten = "removed-total-forgotten",
    /// A DEL replaces a collection with marks by a tombstone (D8).
    DeleteDropsMarks = "delete-drops-marks",
    /// A removal also drops the increments of a total that it has not seen (D3).
    RemovalTakesWholeTotal = "removal-takes-whole-total",
    /// An increment with a majority replaces the versions of its field (D9).
    ExactIncrementIsValue = "exact-increment-is-value",
    /// All proposers add to the same total (D9).
    OneTotalForAllProposers = "one-total-for-all-proposers",
    /// A proposer goes on with its totals after a write in doubt (D9).
    ProposerIdKeptAfterDoubt = "proposer-id-kept-after-doubt",
    /// The store purges an expired merging collection like any other value (D10).
    ExpiredCartPurged = "expired-cart-purged",
    /// Tombstone GC purges an expired collection beside the deferred write that extends it (D10).
    CartPurgedBeforeFold = "cart-purged-before-fold",
    /// An expiry also removes what the other side has added after it (D10).
    ExpiryTakesLaterAdditions = "expiry-takes-later-additions",
    /// A new collection gains the additions that had expired before its birth (D10).
    NewCartGainsExpired = "new-cart-gains-expired",
    /// A mark ages whatever the GC horizon is (D11).
    MarkAgesWithoutHorizon = "mark-ages-without-horizon",
    /// A mark is dropped as soon as the GC horizon has passed its fold (D11).
    MarkDroppedAtFirstHorizon = "mark-dropped-at-first-horizon",

    Narrow:
    /// Another client's later write of a cart counts as proof that a read has the connection's write (O1).
    NewerCartWriteSuffices = "newer-cart-write-suffices",
    /// The read of a cart has to cover only its connection's last write (O1).
    OnlyLastCartWriteChecked = "only-last-cart-write-checked",
    /// A read of a cart has to cover a write that the replicas have purged (O1).
    PurgedCartWriteChecked = "purged-cart-write-checked",
    /// A read that lacks a cached write of a cart is refused instead of repaired (O2).
    CartNotRepaired = "cart-not-repaired",
    /// A quorum shrinks as soon as peers are suspected, before the keyspace's `cut-off-after` (U1).
    SuspicionShrinksQuorum = "suspicion-shrinks-quorum",
    /// A quorum that the client has set shrinks (U1).
    ClientQuorumShrinks = "client-quorum-shrinks",
    /// WAIT reports the W with which a write began, although it has shrunk since (U1).
    WaitIgnoresShrunkWrite = "wait-ignores-shrunk-write",
    /// A core takes its own stall for the silence of its peers (U2).
    StallCountsAsSilence = "stall-counts-as-silence",
    /// A distant peer is suspected as early as a near one (U2).
    SuspicionIgnoresRoundTrip = "suspicion-ignores-round-trip",
    /// A peer's own requests end its silence, although it hears nothing (U2).
    RequestEndsSilence = "request-ends-silence",
    /// A round whose accept was sent is refused at the cut-off, so its commands run again (U3).
    SentAcceptRefused = "sent-accept-refused",
    /// A request in flight ends at its deadline, just before its quorum shrinks.
    DeadlineBeforeCutOff = "deadline-before-cut-off",
    /// A suspected node holds a key until its lease ends.
    SuspectKeepsLease = "suspect-keeps-lease",
    /// A write is forwarded to a replica that has not replied recently.
    ForwardWithoutPing = "forward-without-ping",
    /// A blocked batch keeps all its locks (TX1).
    LocksNeverYield = "locks-never-yield",
    /// A batch that changes one key writes it without an intent (TX2).
    LoneWriteSkipsIntent = "lone-write-skips-intent",
    /// A batch does not validate the keys that it has only read (TX3).
    ReadsNotValidated = "reads-not-validated",
    /// A batch trusts its declared reads although it has locked further keys since (TX3).
    ValidationBeforeLastLock = "validation-before-last-lock",
    /// A batch relies on a state that may not be chosen (TX3).
    UnchosenReadNotRewritten = "unchosen-read-not-rewritten",
    /// A batch commits beside a SET that it has not read (TX4).
    PlainWriteIgnored = "plain-write-ignored",
    /// A batch commits although an intent has failed (TX5).
    CommitBeforeIntents = "commit-before-intents",
    /// A batch commits after a reader has closed its commit record (TX5).
    CommitIgnoresClosed = "commit-ignores-closed",
    /// A commit in doubt counts as an abort (TX6).
    DoubtCountsAsAbort = "doubt-counts-as-abort",
    /// A commit whose entry was swept counts as an abort (TX6).
    ForgottenCountsAsAbort = "forgotten-counts-as-abort",
    /// A reader rolls an intent back and leaves the commit record open (TX7).
    AbortWithoutClosing = "abort-without-closing",
    /// A reader trusts an entry that may not be chosen (TX7).
    OutcomeFromQuorumRead = "outcome-from-quorum-read",
    /// A coordinator reports a batch that it does not know as aborted (TX7).
    RestartAnswersAborted = "restart-answers-aborted",
    /// The image of an intent is as new as the intent (TX8).
    ImageGetsNewBirth = "image-gets-new-birth",
    /// A plain read shows the before-image of any intent (TX9).
    GetShowsBefore = "get-shows-before",
    /// A plain read shows the after-image of any intent (TX9).
    GetShowsAfter = "get-shows-after",
    /// A plain read takes an unlisted batch for aborted (TX9).
    GetTrustsMissingEntry = "get-trusts-missing-entry",
    /// An entry is removed although a key's cleanup has failed (TX10).
    EntryDroppedEarly = "entry-dropped-early",
    /// A cleanup trusts a state that may not be chosen (TX10).
    CleanupTrustsQuorumRead = "cleanup-trusts-quorum-read",
    /// KEYS and SCAN leave out a key that some replica lacks.
    ListingDropsDisputedKeys = "listing-drops-disputed-keys",
    /// KEYS and SCAN show a deleted key that some replica still has.
    ListingKeepsDisputedKeys = "listing-keeps-disputed-keys",
    /// SCAN goes on where the replica with the fewest keys has stopped.
    ScanFollowsFarthestReplica = "scan-follows-farthest-replica",

    Narrow:
    /// A pass counts although a key that it took for absent exists (TX15).
    GuessNotChecked = "guess-not-checked",
    /// The messages of a discarded pass are published too (TX15).
    PublishFromDiscardedPass = "publish-from-discarded-pass",
    /// A round publishes its keyspace events when its commands run (K1).
    EventBeforeCommit = "event-before-commit",
    /// A replica announces an expiry without asking the others (K2).
    ExpiredByStaleReplica = "expired-by-stale-replica",
    /// A cluster client gets a keyspace event at every primary (K3).
    EventAtEveryPrimary = "event-at-every-primary",
    /// A script's key is guessed and locked before its user's rules are checked (TX25).
    GuessBeforePermission = "guess-before-permission",
    /// The records of a transaction on one core may be in two log frames (TX11).
    FrameSplit = "frame-split",
    /// The log goes on behind a transaction's frame whose write has failed (TX11).
    AtomicFrameSkipped = "atomic-frame-skipped",
    /// A large record becomes durable before the transaction that it follows (TX11).
    AtomicFrameOvertaken = "atomic-frame-overtaken",
    /// A redo record is logged before the writes that its transaction has read are durable (TX12).
    LentBeforeDurable = "lent-before-durable",
    /// The keys of a redo record are unlocked before it is durable (TX12).
    ReturnedBeforeDurable = "returned-before-durable",
    /// A failed log write takes back a record of a committed transaction (TX12).
    AppliedRecordRolledBack = "applied-record-rolled-back",
    /// A redo record is deleted before its owners have stored its records (TX13).
    RedoDroppedEarly = "redo-dropped-early",
    /// A tombstone is dropped while a redo record has an older value of its key (TX13).
    TombstoneDroppedUnderRedo = "tombstone-dropped-under-redo",
    /// A standalone node flushes, takes a snapshot or joins others amid its transactions (TX20).
    BarrierWithoutDrain = "barrier-without-drain",

    Narrow:
    /// A stream that has lost all its entries is deleted (ST1).
    EmptyStreamVanishes = "empty-stream-vanishes",
    /// XADD takes its id from the clock, also below the last id (ST2).
    IdFromClock = "id-from-clock",
    /// A stream's entries are read from a quorum, without a Paxos round (ST3).
    StreamQuorumRead = "stream-quorum-read",
    /// XREADGROUP moves the cursor, and adds no pending entries (ST4).
    CursorWithoutPending = "cursor-without-pending",
    /// Each attempt of a blocked XREAD resolves `$` anew (ST5).
    DollarResolvedAgain = "dollar-resolved-again",
    /// HLEN counts the expired fields that are still stored (H1).
    ExpiredFieldCounted = "expired-field-counted",
    /// A node removes the fields that have expired by its own clock (H2).
    FieldPurgedByOwnClock = "field-purged-by-own-clock",
    /// The record of a hash outlives its last field (H3).
    EmptyHashStays = "empty-hash-stays",
    /// A node that lacks a function refuses its call without reading the libraries of a majority.
    FunctionRefusedLocally = "function-refused-locally",
    /// A library keeps the local variables that a discarded run has set.
    LibraryKeepsDiscardedRun = "library-keeps-discarded-run",
}

/// Whether this build has the deliberate bugs.
pub const COMPILED_IN: bool = cfg!(all(feature = "mutations", debug_assertions));

#[cfg(feature = "mutations")]
mod switch {
    use std::cell::Cell;

    use super::{COMPILED_IN, Mutation};

    thread_local! {
        pub(super) static ON: Cell<Option<Mutation>> = const { Cell::new(None) };
    }

    /// Keeps a mutation on until it is dropped.
    #[derive(Debug)]
    pub struct Switched(());

    impl Drop for Switched {
        fn drop(&mut self) {
            ON.set(None);
        }
    }

    /// Switches a mutation on for this thread, or none.
    #[must_use]
    pub fn switch(mutation: Option<Mutation>) -> Switched {
        assert!(mutation.is_none() || COMPILED_IN, "deliberate bugs need debug assertions: use --profile sim");
        ON.set(mutation);
        Switched(())
    }
}

#[cfg(feature = "mutations")]
pub use switch::{Switched, switch};

/// Whether a deliberate bug is on, on this thread.
#[cfg(all(feature = "mutations", debug_assertions))]
#[inline]
#[must_use]
pub fn mutated(mutation: Mutation) -> bool {
    switch::ON.get() == Some(mutation)
}

/// Whether a deliberate bug is on: never, in this build.
#[cfg(not(all(feature = "mutations", debug_assertions)))]
#[inline(always)]
#[must_use]
pub const fn mutated(_mutation: Mutation) -> bool {
    false
}
