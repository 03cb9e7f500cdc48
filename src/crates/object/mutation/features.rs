//! The second part of the list: bugs in single features, each of which a narrow test finds.

use super::Group;

after_protocol_bugs! {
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
    /// A WATCH that has written its key again (S18) runs further rounds until its deadline.
    WatchRepeatsUntilDeadline = "watch-repeats-until-deadline",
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
    /// A command that waits for working memory loses its place in its key queue.
    MemoryWaiterOvertaken = "memory-waiter-overtaken",
    /// A blocking pop that has waited for working memory pops for a client that has left.
    AbandonedPopRuns = "abandoned-pop-runs",
    /// A replica begins all large reads of other nodes at once.
    ReadWindowIgnored = "read-window-ignored",
    /// A read that waits at a replica keeps its deadline.
    QueuedReadTimesOut = "queued-read-times-out",
    /// A patch is applied to any older copy of its page (L1).
    PatchIgnoresPredecessor = "patch-ignores-predecessor",
    /// A page that was written back once counts as stored for all its later patches (L2).
    PageWrittenBackOnce = "page-written-back-once",
    /// A segment of the redo log is retired without deleting the pages that it frees (L2).
    FreedPageStays = "freed-page-stays",
    /// The checkpoint that retires a segment also deletes it (L3).
    SegmentDeletedEarly = "segment-deleted-early",
    /// A cached tree passes for a root of the same commit that has retired more segments (L3).
    RetirementUnnoticed = "retirement-unnoticed",
    /// A segment that a lost round has sealed passes for the stored one with its number (L4).
    SealedSegmentTrusted = "sealed-segment-trusted",
    /// A sealed segment of a root that was not chosen counts as stored, because one with its number is (L4).
    StoredByNumberAlone = "stored-by-number-alone",
    /// A sealed segment counts as stored, because a later one is (L4).
    StoredOutOfOrder = "stored-out-of-order",
    /// A redo log at its limit is not written back (L5).
    LogWithoutLimit = "log-without-limit",
    /// A tree gets a long redo log beside a member that cannot read it (L6).
    LongLogBesideOldMember = "long-log-beside-old-member",
    /// A round ends while it fetches the newest segments of a redo log (L7).
    SegmentFetchEndsRound = "segment-fetch-ends-round",
    /// A snapshot lacks the segments of a redo log (P8).
    WalkSkipsSegments = "walk-skips-segments",
    /// A salvage after a lost segment drops the leaves that no stale node points to.
    SalvageDropsOrphans = "salvage-drops-orphans",
    /// The merge of two inner pages uses the separator that the right one has ignored.
    MergeKeepsIgnoredSeparator = "merge-keeps-ignored-separator",

    Nodes:
    /// A replica replaces its version by a later one whose writer has not seen it.
    UnseenReplaced = "unseen-replaced",
    /// A node takes the object of a piggybacked prepare although it has other versions.
    PiggybackedVersionsUnchecked = "piggybacked-versions-unchecked",

    Narrow:
    /// A node takes the object of a piggybacked prepare without promising its ballot.
    PiggybackedBallotNotPromised = "piggybacked-ballot-not-promised",
    /// A node reports its Paxos write as committed when it has only sent it (S18).
    CommitReportedEarly = "commit-reported-early",
    /// A round that changes nothing replaces all siblings when it writes again (S21).
    RewriteDropsSiblings = "rewrite-drops-siblings",
    /// A round that replaces an intent drops a Paxos value beside a newer one of DYN.PUT (S22).
    RewriteDropsHiddenValue = "rewrite-drops-hidden-value",
    /// A standalone node locks a key whose DYN.PUT still waits for the disk (S22).
    LockIgnoresVersionedWrite = "lock-ignores-versioned-write",
    /// A Paxos write gets a purge time while a replica is silent (E6).
    PurgeBesideSilentReplica = "purge-beside-silent-replica",
    /// EXPIRE replaces the concurrent values of DYN.PUT by the newest (S22).
    ExpiryDropsSiblings = "expiry-drops-siblings",
    /// A strict read counts a holder before its handoff, and the target after it (S23).
    HandoffCountsTwice = "handoff-counts-twice",
    /// A DYN.PUT leaves an intent that stands for a copy of the value that it replaces (S22).
    IntentHidesCopy = "intent-hides-copy",
    /// The round that replaces an intent keeps its image beside a newer SET (S22).
    ImageOutlivesSet = "image-outlives-set",
    /// A value of DYN.PUT that has expired hides an older sibling with a renewed expiry (S22).
    ExpiredPutHidesCopy = "expired-put-hides-copy",
    /// A DYN.DEL does not record its context, so a rollback restores the value that it has deleted (TX18).
    DeleteNotRecorded = "delete-not-recorded",
    /// A transaction writes an intent in place of siblings that a client has yet to merge (S22).
    IntentReplacesSiblings = "intent-replaces-siblings",
}
