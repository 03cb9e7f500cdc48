//! Texts for operators: the guarantees that a change of policy weakens, and the policy that a keyspace's use suggests.

use annulus_cluster::data_plane::event::Quorum;
use annulus_object::keyspace::{Conflicts, CutOffAfter, Index};

use super::{EffectivePolicy, format_ms};
use crate::node::telemetry::keyspaces::KeyspaceUsage;

/// A keyspace is read-mostly or write-mostly with so many operations of one kind, and this ratio to the other.
const OPERATIONS_MIN: u64 = 10_000;
const MOSTLY: u64 = 100;

/// The guarantees that hold under `old` and not under `new`.
pub(super) fn weakened(old: &EffectivePolicy, new: &EffectivePolicy) -> Vec<String> {
    let Quorum { n, r, w, pr, pw, dw } = new.quorum;
    let intersect = |read: &EffectivePolicy, write: &EffectivePolicy| read.quorum.r + write.quorum.w > n;
    let mut warnings = Vec::new();
    let mut warn = |applies: bool, text: String| warnings.extend(applies.then_some(text));
    warn(
        !intersect(new, new) && r + w < old.quorum.r + old.quorum.w,
        format!("R + W is not above N ({r} + {w}, {n}): a read can miss an acknowledged write"),
    );
    let both_intersect = intersect(new, new) && intersect(old, old);
    warn(
        both_intersect && !intersect(new, old),
        format!(
            "reads with R = {r} can miss earlier writes with W = {} until anti-entropy has run; to avoid that, raise W first, and \
             lower R a few minutes later",
            old.quorum.w
        ),
    );
    warn(
        both_intersect && !intersect(old, new),
        format!(
            "reads with R = {} at members that lack the change can miss writes with W = {w}; to avoid that, raise R first",
            old.quorum.r
        ),
    );
    warn(
        w < old.quorum.w,
        format!("W falls from {} to {w}: fewer nodes have a write when it is acknowledged", old.quorum.w),
    );
    warn(
        pr < old.quorum.pr || pw < old.quorum.pw,
        "PR or PW falls: fallback nodes may take the place of more replicas".to_owned(),
    );
    let is_early = new.policy.acks_early && !old.policy.acks_early && old.quorum.dw > 0;
    warn(
        is_early,
        "writes are acknowledged before they are on stable storage: a crash can lose the last ones".to_owned(),
    );
    warn(
        !is_early && dw < old.quorum.dw.min(w),
        format!("DW falls from {} to {dw}: fewer nodes must have a write on stable storage", old.quorum.dw),
    );
    warn(
        new.serves_cut_off && !old.serves_cut_off,
        "a node that is cut off keeps serving: its reads may be stale, and its writes are lost if it is".to_owned(),
    );
    warn(
        new.policy.is_lww() && !old.policy.is_lww(),
        "of concurrent writes only the last by the nodes' clocks is kept: annulus_lww_discarded_total counts the others".to_owned(),
    );
    warn(
        new.policy.conflicts == Conflicts::Merge && old.policy.conflicts != Conflicts::Merge,
        "hashes and sets are written without a majority too: the replies of HSET, SADD and HINCRBY are then not exact"
            .to_owned(),
    );
    let expires_sooner = new.policy.ttl_ms > 0 && !(1..=new.policy.ttl_ms).contains(&old.policy.ttl_ms);
    warn(
        expires_sooner,
        format!("values that are written without an expiry now expire after {}", format_ms(new.policy.ttl_ms)),
    );
    warnings.extend(of_cut_off(old, new));
    warnings
}

fn of_cut_off(old: &EffectivePolicy, new: &EffectivePolicy) -> Option<String> {
    let before = if old.serves_cut_off { old.options } else { CutOffAfter::DEFAULT };
    let after_ms = new.options.as_ms();
    (after_ms < before.as_ms()).then(|| match new.serves_cut_off {
        true => {
            format!("if other nodes pause for {after_ms} ms, a read can be stale and a write can be on one node only")
        }
        false => "cut-off-after has no effect without `when-cut-off serve`".to_owned(),
    })
}

/// Advice for a keyspace with this use.
pub(super) fn of_usage(effective: &EffectivePolicy, usage: &KeyspaceUsage) -> Vec<&'static str> {
    let Quorum { r, w, .. } = effective.quorum;
    let is_mostly = |many: u64, few: u64| many >= OPERATIONS_MIN && many / MOSTLY >= few;
    let rules = [
        (
            usage.siblings > 0 && !effective.policy.is_lww(),
            "concurrent writes have left siblings: merge them with DYN.GET and DYN.PUT, or set `conflicts lww` if the last one is enough",
        ),
        (
            usage.discarded > 0,
            "concurrent writes were discarded: if each one matters, set `conflicts siblings` and merge them",
        ),
        (
            r > 1 && is_mostly(usage.reads, usage.writes),
            "nearly all operations read: `preset read-mostly` reads one replica, but its writes need N nodes",
        ),
        (
            w > 1 && is_mostly(usage.writes, usage.reads),
            "nearly all operations write: `preset write-mostly` waits for one node, but loses a write with that node",
        ),
        (
            usage.scans > 0 && effective.policy.index == Index::Hash,
            "prefix scans read every key: `index auto` avoids that",
        ),
    ];
    rules.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text).collect()
}
