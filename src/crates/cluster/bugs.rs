//! The deliberate bugs in this crate's code. A test switches one on to show that it would notice the mistake.
//!
//! A new bug is a constant here, an entry in [`DELIBERATE_BUGS`], and a call of [`Bug::is_on`] at the place that goes
//! wrong.

use annulus_object::mutation::Bug;

/// A node follows a step of its wall clock until the members' clocks have been read again.
pub(crate) const CLOCK_STEP_FOLLOWED: Bug = Bug::new("clock-step-followed");
/// A node that has started runs commands by its wall clock before it has read the members' clocks.
pub(crate) const FIRST_CLOCK_TRUSTED: Bug = Bug::new("first-clock-trusted");
/// An acceptor that has started with a wrong clock goes on demanding ballots above that clock.
pub(crate) const BALLOTS_KEEP_FIRST_CLOCK: Bug = Bug::new("ballots-keep-first-clock");

/// A read is refused although a complete replica and a fallback answer.
pub(crate) const READS_ARE_NEVER_SLOPPY: Bug = Bug::new("reads-are-never-sloppy");
/// A fallback stands in for a replica that the client has asked for with PR.
pub(crate) const SLOPPY_READ_IGNORES_PR: Bug = Bug::new("sloppy-read-ignores-pr");
/// A fallback stands in for a replica that is only late.
pub(crate) const SLOPPY_READ_PASSES_SLOW_REPLICA: Bug = Bug::new("sloppy-read-passes-slow-replica");
/// A node merges the map of another founding of its cluster, whose writes then replace the real data.
pub(crate) const FOUNDINGS_MERGE: Bug = Bug::new("foundings-merge");

/// A replica ignores its promises when it stores a SET, so a value that a concurrent round creates can hide that SET.
pub(crate) const CREATED_VALUE_HIDES_SET: Bug = Bug::new("created-value-hides-set");

/// The accept of a tombstone does not report a SET that has arrived since its prepare, so a transaction misses that SET.
pub(crate) const TOMBSTONE_REPORTS_NO_SET: Bug = Bug::new("tombstone-reports-no-set");

/// A SET takes a partial replica's word that it has missed no version, so an older value outlives it.
pub(crate) const PARTIAL_REPLICA_PROVES_OVERWRITE: Bug = Bug::new("partial-replica-proves-overwrite");

/// A SET that expires gets a purge time beside a partial replica, so a value that only an absent replica has outlives it.
pub(crate) const SET_BESIDE_PARTIAL_IS_PURGED: Bug = Bug::new("set-beside-partial-is-purged");

/// A SET that expires replaces only the Paxos writes that it has seen, so one in doubt shows the old value after it.
pub(crate) const DOUBT_OUTLIVES_SET: Bug = Bug::new("doubt-outlives-set");

/// A replica gives a forwarded SET a dot outside its range, so the SET survives its settlement and returns after a delete.
pub(crate) const SET_LEAVES_DOT_RANGE: Bug = Bug::new("set-leaves-dot-range");
/// A forwarded SET is settled before its range has passed on a clock that is behind, so it replaces a later write.
pub(crate) const SETTLEMENT_IGNORES_LAG: Bug = Bug::new("settlement-ignores-lag");

/// A change of `ring-cores` takes effect only at a node's next start, so the members have different rings.
pub(crate) const RING_CORES_CHANGE_NO_RING: Bug = Bug::new("ring-cores-change-no-ring");

/// A replica acknowledges a batch when its first write is stored.
pub(crate) const BATCH_ACKED_AT_FIRST_WRITE: Bug = Bug::new("batch-acked-at-first-write");
/// The acknowledgement of a batch reports no refusal and no conflict.
pub(crate) const BATCH_HIDES_OUTCOME: Bug = Bug::new("batch-hides-outcome");
/// The acknowledgement of a batch does not say that the replica has other routes for an entry.
pub(crate) const BATCH_HIDES_ROUTES: Bug = Bug::new("batch-hides-routes");
/// A batch and its acknowledgement carry no eviction horizons.
pub(crate) const BATCH_LACKS_HORIZONS: Bug = Bug::new("batch-lacks-horizons");
/// A batch takes any two writes of one key, so the replica misses a conflict between them.
pub(crate) const BATCH_REPEATS_KEY: Bug = Bug::new("batch-repeats-key");
/// A message is sent ahead of an open batch with an earlier write of its partition.
pub(crate) const MESSAGE_OVERTAKES_BATCH: Bug = Bug::new("message-overtakes-batch");
/// A write on the fast path counts a replica that has other routes.
pub(crate) const FAST_PATH_IGNORES_ROUTES: Bug = Bug::new("fast-path-ignores-routes");
/// A write on the fast path waits for a lost copy for ever.
pub(crate) const FAST_PATH_NEVER_LATE: Bug = Bug::new("fast-path-never-late");

/// An acceptor takes a conditional accept although it has another version.
pub(crate) const BASE_NOT_CHECKED: Bug = Bug::new("base-not-checked");
/// An acceptor takes a conditional accept whose ballot is not above its promise.
pub(crate) const CONDITIONAL_BALLOT_NOT_ABOVE_PROMISE: Bug = Bug::new("conditional-ballot-not-above-promise");
/// A conditional accept goes ahead although a restart would lose the promise of its ballot.
pub(crate) const CONDITIONAL_BALLOT_NOT_KEPT: Bug = Bug::new("conditional-ballot-not-kept");
/// An acceptor takes a conditional accept between the two phases of a classic round.
pub(crate) const CONDITIONAL_PREEMPTS_ROUND: Bug = Bug::new("conditional-preempts-round");
/// A node sends conditional accepts although the other replicas have fallen silent.
pub(crate) const CONDITIONAL_TO_SILENT_REPLICAS: Bug = Bug::new("conditional-to-silent-replicas");
/// A node takes a ballot for a conditional accept that it will not send, because another replica is full.
pub(crate) const BALLOT_BESIDE_FULL_REPLICA: Bug = Bug::new("ballot-beside-full-replica");
/// A node sends conditional accepts although two replicas are no majority.
pub(crate) const CONDITIONAL_WITHOUT_MAJORITY: Bug = Bug::new("conditional-without-majority");
/// The proposer of a conditional accept gives other rounds its promise meanwhile.
pub(crate) const PROPOSER_DOES_NOT_HOLD: Bug = Bug::new("proposer-does-not-hold");
/// The proposer of a conditional accept stores its copy before any replica has accepted it.
pub(crate) const PROPOSER_STORES_AT_ONCE: Bug = Bug::new("proposer-stores-at-once");
/// The proposer of a conditional accept counts its own copy although it has promised a higher ballot.
pub(crate) const OWN_ACCEPT_UNCHECKED: Bug = Bug::new("own-accept-unchecked");
/// The proposer of a conditional accept does not notice a plain write that arrives before the first yes.
pub(crate) const OWN_ACCEPT_MISSES_SET: Bug = Bug::new("own-accept-misses-set");
/// A command runs again although a replica may have stored its conditional accept.
pub(crate) const UNCERTAIN_PROPOSAL_REPEATED: Bug = Bug::new("uncertain-proposal-repeated");
/// A round begins in the event in which its node has accepted a write, and so does not see it.
pub(crate) const PREPARE_MISSES_OWN_ACCEPT: Bug = Bug::new("prepare-misses-own-accept");
/// An acceptor is silent while it waits for the others to get its routes, so a forwarded round gets a second proposer.
pub(crate) const SILENT_DURING_ROUTE_CHANGE: Bug = Bug::new("silent-during-route-change");
/// A new replica counts as complete without the writes that its source has only in a redo record.
pub(crate) const CATCH_UP_MISSES_REDO: Bug = Bug::new("catch-up-misses-redo");
/// A thrifty round asks its first acceptor again, if that has withheld its promise.
pub(crate) const PREPARE_ASKS_TWICE: Bug = Bug::new("prepare-asks-twice");
/// A read fetches an object from one replica only, although that has purged it meanwhile.
pub(crate) const FETCH_NOT_REPEATED: Bug = Bug::new("fetch-not-repeated");
/// The retry of a read takes the replies to its earlier attempt.
pub(crate) const RETRIED_READ_KEEPS_ID: Bug = Bug::new("retried-read-keeps-id");
/// A partial replica takes a conditional accept.
pub(crate) const PARTIAL_REPLICA_SAYS_YES: Bug = Bug::new("partial-replica-says-yes");
/// A conditional accept replaces a plain value that is not on the disk yet.
pub(crate) const UNSYNCED_BASE_COUNTS: Bug = Bug::new("unsynced-base-counts");

/// The bugs that this crate declares. The variants of `Mutation` are not among them.
pub const DELIBERATE_BUGS: &[Bug] = &[
    CREATED_VALUE_HIDES_SET,
    DOUBT_OUTLIVES_SET,
    READS_ARE_NEVER_SLOPPY,
    SLOPPY_READ_IGNORES_PR,
    SLOPPY_READ_PASSES_SLOW_REPLICA,
    CLOCK_STEP_FOLLOWED,
    FIRST_CLOCK_TRUSTED,
    BALLOTS_KEEP_FIRST_CLOCK,
    FOUNDINGS_MERGE,
    BATCH_ACKED_AT_FIRST_WRITE,
    BATCH_HIDES_OUTCOME,
    PARTIAL_REPLICA_PROVES_OVERWRITE,
    SET_BESIDE_PARTIAL_IS_PURGED,
    BATCH_HIDES_ROUTES,
    BATCH_LACKS_HORIZONS,
    BATCH_REPEATS_KEY,
    MESSAGE_OVERTAKES_BATCH,
    FAST_PATH_IGNORES_ROUTES,
    FAST_PATH_NEVER_LATE,
    BASE_NOT_CHECKED,
    CONDITIONAL_BALLOT_NOT_ABOVE_PROMISE,
    CONDITIONAL_BALLOT_NOT_KEPT,
    CONDITIONAL_PREEMPTS_ROUND,
    CONDITIONAL_TO_SILENT_REPLICAS,
    BALLOT_BESIDE_FULL_REPLICA,
    TOMBSTONE_REPORTS_NO_SET,
    CONDITIONAL_WITHOUT_MAJORITY,
    PROPOSER_DOES_NOT_HOLD,
    PROPOSER_STORES_AT_ONCE,
    OWN_ACCEPT_UNCHECKED,
    OWN_ACCEPT_MISSES_SET,
    UNCERTAIN_PROPOSAL_REPEATED,
    PREPARE_MISSES_OWN_ACCEPT,
    SILENT_DURING_ROUTE_CHANGE,
    CATCH_UP_MISSES_REDO,
    PREPARE_ASKS_TWICE,
    FETCH_NOT_REPEATED,
    RETRIED_READ_KEEPS_ID,
    PARTIAL_REPLICA_SAYS_YES,
    UNSYNCED_BASE_COUNTS,
    SET_LEAVES_DOT_RANGE,
    SETTLEMENT_IGNORES_LAG,
    RING_CORES_CHANGE_NO_RING,
];
