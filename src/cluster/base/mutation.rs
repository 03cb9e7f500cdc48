//! Deliberate bugs, by name: what the simulator must find.
//!
//! A build has the bugs only with both the feature `mutations` and debug assertions (the profiles `dev` and `sim`). A test can
//! then switch one on per thread, and the places that [`mutated`] guards do the wrong thing. In any other build [`mutated`] is
//! `false` at compile time. The feature alone would not do: Cargo unifies features, so `cargo build --release --workspace`
//! passes it from the simulator to the server.
//!
//! It is not a fault of the world (those are injected from outside): each is a mistake that an earlier draft made, or that
//! one might make while tidying up.
//!
//! Invariant: no mutation is on unless a test has switched it on, on its own thread, and it is off again when that ends.

macro_rules! mutations {
    (
        $($(#[doc = $text:literal])+ $name:ident = $word:literal,)+
        ends:
        $($(#[doc = $ends_text:literal])+ $ends_name:ident = $ends_word:literal,)+
        moves:
        $($(#[doc = $moves_text:literal])+ $moves_name:ident = $moves_word:literal,)+
        claims:
        $($(#[doc = $claims_text:literal])+ $claims_name:ident = $claims_word:literal,)+
        nodes:
        $($(#[doc = $nodes_text:literal])+ $nodes_name:ident = $nodes_word:literal,)+
        narrow:
        $($(#[doc = $narrow_text:literal])+ $narrow_name:ident = $narrow_word:literal,)+
        map:
        $($(#[doc = $map_text:literal])+ $map_name:ident = $map_word:literal,)+
    ) => {
        /// A deliberate bug.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Mutation {
            $($(#[doc = $text])+ $name,)+
            $($(#[doc = $ends_text])+ $ends_name,)+
            $($(#[doc = $moves_text])+ $moves_name,)+
            $($(#[doc = $claims_text])+ $claims_name,)+
            $($(#[doc = $nodes_text])+ $nodes_name,)+
            $($(#[doc = $narrow_text])+ $narrow_name,)+
            $($(#[doc = $map_text])+ $map_name,)+
        }

        impl Mutation {
            /// Those of the data plane, which the simulator has to find.
            pub const ALL: &'static [Mutation] = &[$(Mutation::$name,)+ $(Mutation::$ends_name,)+ $(Mutation::$moves_name,)+
                $(Mutation::$claims_name,)+ $(Mutation::$nodes_name,)+];
            /// Of these, such as concern what expires and ends.
            pub const OF_ENDS: &'static [Mutation] = &[$(Mutation::$ends_name,)+];
            /// Of these, such as concern who holds what while members come and go.
            pub const OF_MOVES: &'static [Mutation] = &[$(Mutation::$moves_name,)+];
            /// Of these, such as concern claims of a key.
            pub const OF_CLAIMS: &'static [Mutation] = &[$(Mutation::$claims_name,)+];
            /// Of these, the bugs between a client's connection and the protocol. Only runs of whole nodes find them.
            pub const OF_NODES: &'static [Mutation] = &[$(Mutation::$nodes_name,)+];
            /// Those of the data plane that break no promise and only cost work, or break one too seldom for the simulator to
            /// find: `tests/data_plane` finds each, or the tests of `holdings` and `rebalancer`.
            pub const NARROW: &'static [Mutation] = &[$(Mutation::$narrow_name,)+];
            /// Those of the membership map and the ring: `tests/control/bugs.rs` names the story that finds each.
            pub const MAP: &'static [Mutation] = &[$(Mutation::$map_name,)+];

            /// Whether it does harm only where everything is deleted.
            #[must_use]
            pub const fn is_of_flushes(self) -> bool {
                matches!(self, Mutation::FlushWithoutLifting)
            }

            /// Its name on the command line.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Mutation::$name => $word,)+
                    $(Mutation::$ends_name => $ends_word,)+
                    $(Mutation::$moves_name => $moves_word,)+
                    $(Mutation::$claims_name => $claims_word,)+
                    $(Mutation::$nodes_name => $nodes_word,)+
                    $(Mutation::$narrow_name => $narrow_word,)+
                    $(Mutation::$map_name => $map_word,)+
                }
            }

            /// What is wrong then, as a sentence.
            #[must_use]
            pub const fn text(self) -> &'static str {
                match self {
                    $(Mutation::$name => concat!($($text),+),)+
                    $(Mutation::$ends_name => concat!($($ends_text),+),)+
                    $(Mutation::$moves_name => concat!($($moves_text),+),)+
                    $(Mutation::$claims_name => concat!($($claims_text),+),)+
                    $(Mutation::$nodes_name => concat!($($nodes_text),+),)+
                    $(Mutation::$narrow_name => concat!($($narrow_text),+),)+
                    $(Mutation::$map_name => concat!($($map_text),+),)+
                }
            }
        }
    };
}

mutations! {
    // Stamps and incarnations.
    /// A node that was killed stamps on as the same actor (S1).
    SameActorAfterCrash = "same-actor-after-crash",
    /// A node whose own append failed stamps on as the same actor (S1).
    SameActorAfterFailedAppend = "same-actor-after-failed-append",
    /// A node that lost its disk comes back as the same actor (S1).
    SameActorAfterWipe = "same-actor-after-wipe",
    /// A node that cannot store its new incarnation starts with it nevertheless, and takes it again the next time (S1).
    IncarnationNotDurable = "incarnation-not-durable",
    /// A stamp does not see writes of the key that are still in flight (S2).
    StampIgnoresInFlight = "stamp-ignores-in-flight",
    /// Two writes of a key are stamped in one event: the second does not see the first (S2).
    LineMovesAtOnce = "line-moves-at-once",
    /// A stamp follows the clock and the request alone, not what is stored (S2).
    StampIgnoresStored = "stamp-ignores-stored",
    /// A stamp need not be above the dots in the request's context (S2).
    StampIgnoresContext = "stamp-ignores-context",
    /// A blind write's context is the live dots only, without the retained context (S2).
    BlindContextLiveOnly = "blind-context-live-only",
    /// A blind write has seen nothing: plain SETs become siblings (S2).
    BlindContextEmpty = "blind-context-empty",
    /// The connection's own last dot is not counted as seen (S9).
    OwnLastIgnored = "own-last-ignored",
    /// The connection's own last dot does not raise the stamp (S9).
    OwnLastNotInStamp = "own-last-not-in-stamp",
    /// Another core than the partition's stamps for it (S4).
    AnyCoreStamps = "any-core-stamps",
    /// A fallback does not read its own hints before it stamps (S4).
    FallbackIgnoresOwnHints = "fallback-ignores-own-hints",
    /// A fallback that has forgotten a hint which it stamped stamps on as the same actor (S4).
    FallbackKeepsActor = "fallback-keeps-actor",

    // What is replicated.
    /// Single versions travel instead of objects (S3).
    SingleVersionOnWire = "single-version-on-wire",
    /// The retained context does not travel with the siblings (S3).
    ContextNotOnWire = "context-not-on-wire",
    /// A store replaces its object by the one that arrives instead of merging.
    ReplaceInsteadOfMerge = "replace-instead-of-merge",
    /// A replica keeps the newest sibling only.
    NewestSiblingOnly = "newest-sibling-only",
    /// A store drops a tombstone as soon as it is stored (S6).
    TombstoneDropped = "tombstone-dropped",
    /// A cap on siblings binds merges too (S14).
    SiblingCapOnMerge = "sibling-cap-on-merge",
    /// The request's context is ignored: every write with one becomes a sibling.
    ContextIgnored = "context-ignored",
    /// A write with a context replaces whatever the coordinator holds.
    ContextTakenAsBlind = "context-taken-as-blind",

    // Counting.
    /// A write is acknowledged one answer before W.
    AckBeforeW = "ack-before-w",
    /// A write is acknowledged before the coordinator's own store has it.
    AckBeforeStored = "ack-before-stored",
    /// A replica acknowledges what it has only in memory.
    ReplicaAcksBeforeDurable = "replica-acks-before-durable",
    /// An answer counts twice if it comes twice.
    CountTwice = "count-twice",
    /// A refusal counts as an acknowledgement.
    FailureCounts = "failure-counts",
    /// A fallback's copy counts for PW.
    FallbackCountsForPw = "fallback-counts-for-pw",
    /// A hint that a coordinator keeps beside its own copy counts as another copy (I1).
    OwnHintCounts = "own-hint-counts",
    /// At the deadline a write is acknowledged with as many copies as there are (I1).
    TimeoutAsSuccess = "timeout-as-success",
    /// An owner and the fallback that stands in for it both count (I2).
    OwnerAndFallbackCount = "owner-and-fallback-count",
    /// A fallback's "not found" counts for R.
    FallbackNotFoundCounts = "fallback-not-found-counts",

    // Hints.
    /// A hint is forgotten when it has been sent.
    HintForgottenWhenSent = "hint-forgotten-when-sent",
    /// A hint is forgotten after a while.
    HintForgottenByAge = "hint-forgotten-by-age",
    /// A hint is handed to any owner and then forgotten (S5).
    HintToAnyOwner = "hint-to-any-owner",
    /// What was added to a hint while it was handed over is forgotten with it.
    HintForgetsAdded = "hint-forgets-added",
    /// Hints of deletes are forgotten without being handed over.
    HintSkipsTombstones = "hint-skips-tombstones",
    /// Hints are kept in memory only: a restart forgets them.
    HintLostAtRestart = "hint-lost-at-restart",
    /// A fallback keeps what it took for another as if it were an owner.
    HintKeptAsOwn = "hint-kept-as-own",
    /// Hints are never handed over.
    HintNeverReplayed = "hint-never-replayed",

    // Reads and repair.
    /// What a node tells that has lost its disk and is not refilled counts as an owner's word (S11).
    RefillingOwnerCounts = "refilling-owner-counts",
    /// A read answers with the object that came last, without merging.
    ReadDoesNotMerge = "read-does-not-merge",
    /// A read answers one owner too early.
    ReadAnswersEarly = "read-answers-early",
    /// A read that runs out of time answers without what owners that count have told of.
    ReadAnswersWithoutTold = "read-answers-without-told",
    /// A read does not look whether it has found the connection's own write.
    ReadIgnoresOwnLast = "read-ignores-own-last",
    /// Equal newest dots are taken for equal versions (S3).
    ReadComparesHighestDot = "read-compares-highest-dot",
    /// What the disk does not tell counts as nothing there.
    LoadFailureAsAbsent = "load-failure-as-absent",
    /// A replica tells of a deleted key as if it had never heard of it.
    DeletedAsAbsent = "deleted-as-absent",
    /// Read repair does nothing.
    RepairSkipped = "repair-skipped",
    /// Read repair leaves deletes out.
    RepairSkipsTombstones = "repair-skips-tombstones",
    /// A plain delete takes no versions from others before it stamps (S7).
    DeleteDoesNotRead = "delete-does-not-read",
    /// A plain delete is content with fallbacks where owners were asked for (S7).
    DeleteReadsAnybody = "delete-reads-anybody",

    // Exchanges.
    /// An exchange leaves deletes out.
    ExchangeSkipsTombstones = "exchange-skips-tombstones",
    /// An exchange sends the newest version alone (S3).
    ExchangeSendsSingleVersions = "exchange-sends-single-versions",
    /// An exchange repairs the other side only.
    ExchangeOneWay = "exchange-one-way",
    /// Of keys that differ only those of the first message are compared.
    ExchangeFirstKeysOnly = "exchange-first-keys-only",
    /// That an owner lacks a write of which nobody keeps a hint is forgotten.
    DirtyForgotten = "dirty-forgotten",

    // Forwards and deadlines.
    /// A blind write whose coordinator does not answer is tried at another (S8).
    BlindPutRetried = "blind-put-retried",
    /// Writes of a key that come back in one event are stamped in it: the second does not see the first (S2).
    ReturnedPutsStampedAtOnce = "returned-puts-stamped-at-once",
    /// A write that an owner may have executed is refused later as if nobody had (S14).
    SuspectedPutRefused = "suspected-put-refused",
    /// A write loses its context on the way to its coordinator, and is blind there.
    ForwardLosesContext = "forward-loses-context",
    /// The connection's own last dot does not travel with a write to its coordinator (S9).
    ForwardLosesOwnLast = "forward-loses-own-last",
    /// A forwarded write is executed after its deadline (S8).
    ForwardIgnoresDeadline = "forward-ignores-deadline",
    /// A write that waited past its deadline is stamped nevertheless (S8).
    StampAfterDeadline = "stamp-after-deadline",
    /// A duplicate of a forwarded write is executed again (S8).
    ForwardExecutedTwice = "forward-executed-twice",
    /// A write in doubt is reported as refused (S14).
    InDoubtAsNoReplicas = "in-doubt-as-no-replicas",
    /// A reply to an earlier life's request is taken for one of this life's.
    StaleReplyAccepted = "stale-reply-accepted",
    /// A write that timed out is never answered.
    TimeoutForgotten = "timeout-forgotten",
    /// An owner answers "the same" to a question about a version that it has seen, whatever it has now.
    SameIfSeen = "same-if-seen",

    ends:
    /// FLUSHALL deletes up to the leader's clock, and asks nobody what it stamps.
    FlushWithoutLifting = "flush-without-lifting",
    /// A version ends with its own expiry, whatever it has replaced (E1).
    EndsIsOwnExpiry = "ends-is-own-expiry",
    /// A write that replaces what its coordinator does not have ends all the same (E1).
    EndsOfUnseen = "ends-of-unseen",
    /// What has expired is judged by each node's own clock (E2).
    OwnClockExpires = "own-clock-expires",
    /// A node says to have no hints though it has some (F1).
    LowIgnoresHints = "low-ignores-hints",
    /// A floor is raised without members that do not answer (F1).
    SilentMemberSkipped = "silent-member-skipped",
    /// A floor is raised though owners do not have the same (F3).
    FloorWithoutRoots = "floor-without-roots",
    /// Hints that were forgotten are back after a start, whatever others were told of them.
    ForgottenHintsReturn = "forgotten-hints-return",
    /// What a version has replaced is forgotten after a while, whatever other owners still have.
    ReplacedForgottenByAge = "replaced-forgotten-by-age",

    moves:
    /// A node that has lost its disk says to hold what it held (C5).
    LossForgotten = "loss-forgotten",
    /// A new heir is whole when it was compared with any one holder (C1).
    WholeByAnyOne = "whole-by-any-one",
    /// Whoever holds something and shall own nothing keeps it for itself (K6).
    LeaverKeepsSilent = "leaver-keeps-silent",
    /// One promise is enough to delete a copy (K1).
    OnePromiseIsEnough = "one-promise-is-enough",
    /// A node that gave a partition away goes on stamping for it as the actor that it was (K10).
    ReleasedActorStamps = "released-actor-stamps",
    /// That a key is unknown counts though a node without a seat may have it.
    AbsentWithoutWitness = "absent-without-witness",
    /// Who has got all batches of a partition's records is taken to have everything.
    BatchesAreEnough = "batches-are-enough",
    /// Records that come in a batch replace what stands there.
    BatchReplaces = "batch-replaces",

    claims:
    /// Less than most of the guards are asked to promise a key.
    PromisesOfFewer = "promises-of-fewer",
    /// A guard promises a key to an older ballot than before.
    PromisesBroken = "promises-broken",
    /// A claimed write is stamped anew: its dot is not the ballot that was promised.
    BallotIsNoDot = "ballot-is-no-dot",
    /// A claimed write replaces only what it has seen: one that ended in doubt comes back beside it.
    OlderBallotStays = "older-ballot-stays",
    /// A guard takes a claimed write though it has promised a newer ballot.
    PromisedWriteTaken = "promised-write-taken",

    nodes:
    /// A command that reads a key starts before its connection's earlier write of that key has ended.
    ReadOvertakesWrite = "read-overtakes-write",
    /// A write starts before its connection's earlier commands on its key have ended.
    WriteOvertakes = "write-overtakes",
    /// A command joins a Paxos round whose read began before the command arrived.
    LateCommandsShareRead = "late-commands-share-read",
    /// A SET is acknowledged although an earlier value with a later timestamp is shown in its place (S16).
    HiddenSetStays = "hidden-set-stays",
    /// A SET leaves an earlier value beside itself, which comes back when the SET is deleted or expires (S16).
    ReplacedValueStays = "replaced-value-stays",
    /// A value outlives a FLUSHALL if a command rewrites it meanwhile.
    FlushIgnoresBirth = "flush-ignores-birth",
    /// DEL reads and writes without a Paxos round, so an exact command can undo it.
    DeleteWithoutPaxos = "delete-without-paxos",
    /// PUBLISH does not wait for its connection's earlier writes.
    PublishOvertakes = "publish-overtakes",
    /// A value counts as committed because a majority has it, although repair may have put it there.
    EqualCopiesCommit = "equal-copies-commit",
    /// A replica that is still bootstrapping counts for R as soon as it has some version of the key (S11).
    PartialReplicaCounts = "partial-replica-counts",
    /// A demoted replica completes its bootstrap by stale news of another, so a rebalance may never end.
    ReplicasDemoteEachOther = "replicas-demote-each-other",
    /// A data directory that went back in time counts as complete.
    RollbackUnnoticed = "rollback-unnoticed",
    /// The status line counts a replica whose disk is full.
    FullReplicaCounts = "full-replica-counts",
    /// Members hear a second process with the id of a living member.
    CloneIsHeard = "clone-is-heard",
    /// The replicas of a restored node count as complete.
    RestoredReplicaCounts = "restored-replica-counts",

    narrow:
    /// A node with a new disk hears of its own role before any other member's, and takes its empty partitions for complete.
    EmptyNodeIsOnlyReplica = "empty-node-is-only-replica",
    /// A start forgets promises, and older ballots are promised after it.
    PromisesForgotten = "promises-forgotten",
    /// Guards promise to nodes that know other guards.
    PromisesToOtherGuards = "promises-to-other-guards",
    /// A key is claimed while fewer than most guards have a plain value of it.
    PlainValueNotSpread = "plain-value-not-spread",
    /// A hint is taken of which others were told that there is none (F2).
    OldHintTaken = "old-hint-taken",
    /// What comes after it was forgotten is kept (F4).
    StrayTaken = "stray-taken",
    /// A replica's tree counts as equal while it lacks a write that the replica has acknowledged (F9).
    FloorOverUnwritten = "floor-over-unwritten",
    /// A partial replica discards its damaged files, before other replicas have made up for what these have lost.
    DamageDiscardedEarly = "damage-discarded-early",
    /// A write leaves before the question of an earlier read of its key.
    WriteOvertakesQuestion = "write-overtakes-question",
    /// Owners compare their trees of the moment, not those at a cut.
    ExchangeIgnoresCut = "exchange-ignores-cut",
    /// Heirs of a new ring have seats before holders of old ones (C3).
    HeirsCountFirst = "heirs-count-first",
    /// A copy that takes writes is deleted by the promises of before (K3).
    ReleasedWhileTaking = "released-while-taking",
    /// What a node said before it was removed counts when it is back (C8).
    ReturnedCountsAtOnce = "returned-counts-at-once",
    /// What was found on a disk and is nobody's is left there (K5).
    FoundIsIgnored = "found-is-ignored",
    /// Who is whole, has no seat and shall own nothing any more stays whole (C7).
    SpareStaysWhole = "spare-stays-whole",
    /// Who takes the seat of a node that has not handed over counts at once (C4).
    MovesUpUncompared = "moves-up-uncompared",
    /// A member that holds something else than is known is taken to have what it had (C2).
    UnheardHasNothing = "unheard-has-nothing",
    /// An owner that is being filled counts for PW, while enough others have everything.
    PartOwnerCountsForPw = "part-owner-counts-for-pw",
    /// An owner counts for PW although it goes by other routes, by which it may have no seat.
    UnseatedCountsForPw = "unseated-counts-for-pw",
    /// An heir promises before it knows that the other heirs are whole, and so which of them has the next seat.
    PromisesOutOfTurn = "promises-out-of-turn",
    /// A new heir that is whole takes the seat of an owner that is being filled.
    TakesFilledSeat = "takes-filled-seat",
    /// A copy is deleted before it is stored that this node has none (K9).
    DeletedBeforeStored = "deleted-before-stored",
    /// Records that came in a batch count before they are on the disk.
    BatchCountsBeforeTaken = "batch-counts-before-taken",
    /// A copy is deleted though there are fewer heirs than copies are wanted (K7).
    ReleasedToFewer = "released-to-fewer",
    /// A plain delete that waited for an actor does not ask again what there is, though this node may have given its copy away (S7).
    DeleteForgetsOwn = "delete-forgets-own",

    map:
    /// Of two maps' entries of a node the later one is kept whole (S13).
    WholeEntryLastWriterWins = "whole-entry-last-writer-wins",
    /// A node that announces a new incarnation is Active again (S13).
    IncarnationChangesRole = "incarnation-changes-role",
    /// A removal is carried out at once, without an intent (S13).
    RemovalWithoutIntent = "removal-without-intent",
    /// A removal does not look whether another one was carried out since it was published (S13).
    RemovalIgnoresOthers = "removal-ignores-others",
    /// A ring's fingerprint is that of the map (S13).
    FingerprintOfMap = "fingerprint-of-map",
    /// What is written is stamped by the wall clock, not above what the map has.
    StampIgnoresMap = "stamp-ignores-map",
    /// A forgotten node's tombstone is an entry like others: a later one takes its place.
    ForgottenComesBack = "forgotten-comes-back",
    /// A node does not look whether what the map says of it is what it says itself.
    AnnouncedOnce = "announced-once",
    /// A node whose disk was put back speaks on under an incarnation that was used (S1).
    LostIncarnationUsed = "lost-incarnation-used",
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
