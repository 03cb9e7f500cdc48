//! The first part of the list: mostly bugs in replication, Paxos, rebalancing and membership.

/// Defines `Mutation` with these bugs, followed by the given ones.
macro_rules! after_protocol_bugs {
    ($($further:tt)+) => { mutations! {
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
        /// A node with a new disk learns its own role before any other member, and takes empty replicas for complete.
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
        /// A target replica acknowledges a handoff before it knows that all are complete, and which serves next.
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

        $($further)+
    } };
}
