//! The deliberate bugs in this crate's code. A test switches one on to show that it would notice the mistake.
//!
//! A new bug is a constant here, an entry in [`ALL`], and a call of [`Bug::is_on`] at the place that goes wrong.

use annulus_object::mutation::Bug;

/// A MULTI that only reads or sets keys runs key by key on a healthy cluster, so two of them can interleave.
pub(crate) const PLAIN_MULTI_RUNS_PER_KEY: Bug = Bug::new("plain-multi-runs-per-key");

/// A MULTI with a PUBLISH runs key by key without a majority, so some of its keys are written and others are not.
pub(crate) const MULTI_WITH_MESSAGE_TEARS: Bug = Bug::new("multi-with-message-tears");

/// The tombstone of an expired SET hides no rewrite of the value that the SET has replaced, so that value returns.
pub(crate) const EXPIRED_SET_HIDES_NOTHING: Bug = Bug::new("expired-set-hides-nothing");

/// A SET's second round writes nothing if it finds no other value, so a Paxos write in doubt can hide that SET later.
pub(crate) const SECOND_ROUND_WRITES_NOTHING: Bug = Bug::new("second-round-writes-nothing");

/// A SET's second round repeats it, although a command has already read and deleted its value.
pub(crate) const CONSUMED_SET_REPEATED: Bug = Bug::new("consumed-set-repeated");

/// An expiry is extended although its value is not retained, so an extension in doubt can undo a later DEL.
pub(crate) const EXTENDED_VALUE_PURGED: Bug = Bug::new("extended-value-purged");

/// A context names no value of a SET, so a DYN.DEL leaves that value if it has got a new expiry.
pub(crate) const CONTEXT_MISSES_COPY: Bug = Bug::new("context-misses-copy");

/// An exact read writes a key with values of DYN.PUT again, and so supersedes a change in doubt that has replaced them.
pub(crate) const READ_SUPERSEDES_MERGE: Bug = Bug::new("read-supersedes-merge");

/// One write replaces an intent and a value of DYN.PUT, so the intent's cleanup can supersede it.
pub(crate) const CLEANUP_SUPERSEDES_MERGE: Bug = Bug::new("cleanup-supersedes-merge");
/// A new expiry keeps a string's receipts without adding its own, so it runs again after it has taken effect.
pub(crate) const EXPIRY_KEEPS_RECEIPTS: Bug = Bug::new("expiry-keeps-receipts");

/// A write without a receipt runs again after a doubt, although the key has changed, so an INCR counts twice.
pub(crate) const CHANGED_KEY_DENIES_WRITE: Bug = Bug::new("changed-key-denies-write");
/// A write in doubt counts as applied because the key has some Paxos write, so two GETDELs return one value.
pub(crate) const ANY_BALLOT_CONFIRMS_WRITE: Bug = Bug::new("any-ballot-confirms-write");
/// A SET whose second round has ended in doubt is written again if the key is absent, so a value that was taken returns.
pub(crate) const ABSENT_KEY_DENIES_SET: Bug = Bug::new("absent-key-denies-set");

/// The settlement of a forwarded SET spares the write that the silent replica has made, so that returns after a delete.
pub(crate) const SETTLEMENT_SPARES_FORWARD: Bug = Bug::new("settlement-spares-forward");
/// A forwarded SET runs again after a doubt, although the key may have had its value and has another one now.
pub(crate) const SEEN_FORWARD_REPEATED: Bug = Bug::new("seen-forward-repeated");
/// The settlement of a forwarded SET misses its trace in one replica's context, so a value that was deleted returns.
pub(crate) const SETTLEMENT_READS_ONE_CONTEXT: Bug = Bug::new("settlement-reads-one-context");

/// A node stops without a drain, so the commands that other nodes have forwarded to it end in doubt.
pub(crate) const STOP_SKIPS_DRAIN: Bug = Bug::new("stop-skips-drain");

/// A node is ready as soon as it serves, although it may have no data.
pub(crate) const READY_BEFORE_CAUGHT_UP: Bug = Bug::new("ready-before-caught-up");
/// A member that has returned without its data counts as complete until its new replica states arrive.
pub(crate) const LOST_REPLICAS_STILL_COUNT: Bug = Bug::new("lost-replicas-still-count");
/// The status is safe again once the replicas have bootstrapped, whatever they have lost.
pub(crate) const LOSS_GOES_UNNOTICED: Bug = Bug::new("loss-goes-unnoticed");
/// The record of a loss is only in memory, so a restart of all nodes erases it.
pub(crate) const LOSS_IS_NOT_STORED: Bug = Bug::new("loss-is-not-stored");
/// A command that changes nothing is answered from this node's copy alone.
pub(crate) const STALE_COPY_ANSWERS: Bug = Bug::new("stale-copy-answers");
/// A backup takes its cut while transactions run, so it has their writes on some cores only.
pub(crate) const CUT_SPLITS_TRANSACTION: Bug = Bug::new("cut-splits-transaction");
/// A backup takes its cut during a FLUSHALL, so it has the keys of some cores only.
pub(crate) const CUT_SPLITS_FLUSH: Bug = Bug::new("cut-splits-flush");
/// A run that has lost its cut counts as consistent, although it has read its last partitions later.
pub(crate) const LOST_CUT_COUNTS: Bug = Bug::new("lost-cut-counts");
/// No link carries the marker of a cut, so a late view has writes whose causes an early one lacks.
pub(crate) const LINKS_CARRY_NO_MARKERS: Bug = Bug::new("links-carry-no-markers");
/// A connection that is made after a cut does not begin with its marker.
pub(crate) const NEW_LINK_HAS_NO_MARKER: Bug = Bug::new("new-link-has-no-marker");
/// A run reads a view that the leader has not confirmed, such as that of a member which has restarted since the cut.
pub(crate) const UNCONFIRMED_VIEW_IS_READ: Bug = Bug::new("unconfirmed-view-is-read");
/// A run reads the view of a replica that has become complete only after the cut.
pub(crate) const CUT_TRUSTS_LATER_ROUTES: Bug = Bug::new("cut-trusts-later-routes");
/// A cut does not wait for hints, so it misses the writes that fallbacks have acknowledged.
pub(crate) const CUT_IGNORES_HINTS: Bug = Bug::new("cut-ignores-hints");
/// A run reads a partition from one view instead of a majority.
pub(crate) const ONE_VIEW_IS_ENOUGH: Bug = Bug::new("one-view-is-enough");
/// A run takes the before-image of every intent.
pub(crate) const CUT_ABORTS_INTENTS: Bug = Bug::new("cut-aborts-intents");
/// A run takes the after-image of every intent.
pub(crate) const CUT_COMMITS_INTENTS: Bug = Bug::new("cut-commits-intents");
/// The next run does not read a key with an intent again, so it keeps the before-image of a batch that has committed.
pub(crate) const INTENT_IS_NOT_READ_AGAIN: Bug = Bug::new("intent-is-not-read-again");

/// A delta does not read the keys that had an intent in the run before it.
pub(crate) const DELTA_FORGETS_INTENTS: Bug = Bug::new("delta-forgets-intents");

/// A delta asks one replica for its changes, and misses a write that only another has listed.
pub(crate) const DELTA_LISTS_ONE_REPLICA: Bug = Bug::new("delta-lists-one-replica");

/// An optimistic lock votes without comparing its key with what the batch has read.
pub(crate) const OPTIMISTIC_LOCK_NOT_CHECKED: Bug = Bug::new("optimistic-lock-not-checked");

/// A batch validates its reads while its intents are under way.
pub(crate) const READS_VALIDATED_BEFORE_INTENTS: Bug = Bug::new("reads-validated-before-intents");

/// A batch does not notice a SET that has replaced one of its intents before another was chosen.
pub(crate) const WRITES_NOT_VALIDATED: Bug = Bug::new("writes-not-validated");

/// A batch never holds a key that it has written again without a change, so the writers of that key starve it.
pub(crate) const REWRITE_ENDS_LOCK: Bug = Bug::new("rewrite-ends-lock");

/// The validation of an absent key counts although a value may have come and gone without a trace.
pub(crate) const LATE_VALIDATION_COUNTS: Bug = Bug::new("late-validation-counts");

/// A transaction relies on a version in this node's copy that is not known to be chosen.
pub(crate) const UNCHOSEN_COPY_READ: Bug = Bug::new("unchosen-copy-read");

/// A standalone node commits a long command although its key has expired or was flushed while it ran, so the old value returns.
pub(crate) const LONG_COMMAND_MISSES_CHANGE: Bug = Bug::new("long-command-misses-change");

/// A transaction finds a key expired without a promise, so an extension that is under way can still succeed.
pub(crate) const EXPIRED_COPY_READ: Bug = Bug::new("expired-copy-read");

/// Any number of scripts pause at one time, each with its Lua memory.
pub(crate) const PAUSES_ARE_UNLIMITED: Bug = Bug::new("pauses-are-unlimited");

/// Watched keys are read again only at ticks, so a core that has many loses track of them.
pub(crate) const REREADS_WAIT_FOR_TICK: Bug = Bug::new("rereads-wait-for-tick");

/// The sweeper of a standalone node frees the pages that a RENAME has copied, before their root is written.
pub(crate) const DUPLICATE_SWEPT: Bug = Bug::new("duplicate-swept");

/// A RENAME copies pages without a lease on its destination, so the sweeper's fence neither waits for it nor fails it.
pub(crate) const DUPLICATE_WITHOUT_LEASE: Bug = Bug::new("duplicate-without-lease");

/// The root that a RENAME writes is younger than its pages, so a FLUSHALL in between removes only those.
pub(crate) const DUPLICATE_BORN_AT_COMMIT: Bug = Bug::new("duplicate-born-at-commit");

const ALL: &[Bug] = &[
    DUPLICATE_SWEPT,
    DUPLICATE_WITHOUT_LEASE,
    DUPLICATE_BORN_AT_COMMIT,
    OPTIMISTIC_LOCK_NOT_CHECKED,
    READS_VALIDATED_BEFORE_INTENTS,
    WRITES_NOT_VALIDATED,
    REWRITE_ENDS_LOCK,
    LATE_VALIDATION_COUNTS,
    UNCHOSEN_COPY_READ,
    EXPIRED_COPY_READ,
    PAUSES_ARE_UNLIMITED,
    REREADS_WAIT_FOR_TICK,
    LONG_COMMAND_MISSES_CHANGE,
    LINKS_CARRY_NO_MARKERS,
    NEW_LINK_HAS_NO_MARKER,
    UNCONFIRMED_VIEW_IS_READ,
    CUT_TRUSTS_LATER_ROUTES,
    CUT_IGNORES_HINTS,
    ONE_VIEW_IS_ENOUGH,
    CUT_ABORTS_INTENTS,
    CUT_COMMITS_INTENTS,
    INTENT_IS_NOT_READ_AGAIN,
    DELTA_FORGETS_INTENTS,
    DELTA_LISTS_ONE_REPLICA,
    CUT_SPLITS_TRANSACTION,
    CUT_SPLITS_FLUSH,
    LOST_CUT_COUNTS,
    READY_BEFORE_CAUGHT_UP,
    LOST_REPLICAS_STILL_COUNT,
    LOSS_GOES_UNNOTICED,
    LOSS_IS_NOT_STORED,
    SECOND_ROUND_WRITES_NOTHING,
    CONSUMED_SET_REPEATED,
    EXTENDED_VALUE_PURGED,
    CONTEXT_MISSES_COPY,
    READ_SUPERSEDES_MERGE,
    CLEANUP_SUPERSEDES_MERGE,
    EXPIRED_SET_HIDES_NOTHING,
    PLAIN_MULTI_RUNS_PER_KEY,
    MULTI_WITH_MESSAGE_TEARS,
    STALE_COPY_ANSWERS,
    EXPIRY_KEEPS_RECEIPTS,
    CHANGED_KEY_DENIES_WRITE,
    ANY_BALLOT_CONFIRMS_WRITE,
    ABSENT_KEY_DENIES_SET,
    STOP_SKIPS_DRAIN,
    SETTLEMENT_SPARES_FORWARD,
    SEEN_FORWARD_REPEATED,
    SETTLEMENT_READS_ONE_CONTEXT,
];

/// The bugs of this crate, and of the crates below it.
fn declared() -> impl Iterator<Item = Bug> {
    ALL.iter().chain(annulus_cluster::DELIBERATE_BUGS).chain(annulus_engine::DELIBERATE_BUGS).copied()
}

#[cfg_attr(panic = "abort", allow(dead_code, reason = "a release build switches no bug on"))]
pub(crate) fn by_name(name: &str) -> Option<Bug> {
    declared().find(|bug| bug.name() == name)
}

/// The deliberate bug of this name. The variants of `Mutation` are not among these bugs.
#[cfg(feature = "testing")]
pub fn deliberate_bug(name: &str) -> Option<Bug> {
    by_name(name)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use annulus_object::mutation::Mutation;

    use super::*;

    #[test]
    fn no_two_bugs_have_the_same_name() {
        let mutations = [Mutation::ALL, Mutation::NARROW, Mutation::MAP, Mutation::OF_USERS].concat();
        let mut names = BTreeSet::new();
        for name in mutations.into_iter().map(Mutation::name).chain(declared().map(Bug::name)) {
            assert!(names.insert(name), "two bugs are called {name}");
        }
    }
}
