//! DYN.ADMIN MOVES: the replicas that a rebalance still has to move, by old and new node.
//!
//! The moves follow from this node's view. The holders report how many keys they have, and the bytes left are an
//! estimate: the keys that the new replica lacks, times the mean size of a record. The rate in a row is that of the
//! whole receiving node, not of that move alone.

use std::collections::BTreeMap;

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::placement::route::Routes;
use annulus_engine::{Disk, Engine};
use serde::{Deserialize, Serialize};

use super::{Report, Survey, saturating_sum};
use crate::commands::admin::changes::name_of;
use crate::commands::fields::Fields;
use crate::node::Node;
use crate::node::telemetry::load_history::Period;
use crate::node::view::cluster_view::ClusterView;

/// The period over which the rate is measured.
const RATE_SECONDS: u64 = 5;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CoreMoves {
    /// The entries of each of the core's partitions that has any.
    entries: BTreeMap<u16, u64>,
    record_bytes: u64,
    bytes_per_second: u64,
}

pub(crate) fn report<D: Disk>(node: &Node, core: u16, engine: &Engine<D>, now_us: u64) -> Report {
    let partitions = node.map.owned(core).map(|partition| u16::try_from(partition).expect("at most 16384 partitions"));
    let entries: BTreeMap<_, _> =
        partitions.map(|partition| (partition, engine.entries_in(partition))).filter(|(_, count)| *count > 0).collect();
    let record_bytes = engine.statistics().live_bytes / entries.values().sum::<u64>().max(1);
    let period = Period { now_us, seconds_ago: 0, seconds: RATE_SECONDS };
    let bytes_per_second = node.load_history.copy_rate(core, period, record_bytes).unwrap_or(0);
    Report::Moves(CoreMoves { entries, record_bytes, bytes_per_second })
}

/// The partitions in bootstrap or handoff.
pub(crate) fn moving(view: &ClusterView) -> impl Iterator<Item = u16> {
    (0..).take(view.safety.partitions).filter(|partition| view.routes.standing(*partition).is_moving)
}

/// The nodes that have or get a replica of a partition. A target replica may come twice.
fn holders_of(view: &ClusterView, partition: u16) -> impl Iterator<Item = NodeId> {
    view.routes
        .owners(partition)
        .iter()
        .chain(view.routes.guests(partition))
        .chain(view.routes.target_replicas(partition))
        .copied()
}

pub(super) fn holders(view: &ClusterView) -> Vec<(NodeId, u16)> {
    moving(view).flat_map(|partition| holders_of(view, partition).map(move |node| (node, partition))).collect()
}

/// The node that gives a replica up, and the one that gets it. An added replica has no `from`, and a surplus one no `to`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Move {
    from: Option<NodeId>,
    to: Option<NodeId>,
}

fn moves_of(view: &ClusterView, partition: u16) -> impl Iterator<Item = Move> {
    let targets = view.routes.target_replicas(partition);
    let mut old = holders_of(view, partition).filter(|node| !targets.contains(node));
    let mut new = targets.iter().copied().filter(move |node| !view.routes.is_complete_replica(partition, *node));
    std::iter::repeat_with(move || Move { from: old.next(), to: new.next() })
        .take_while(|one| one.from.or(one.to).is_some())
}

fn waits_for(view: &ClusterView, partition: u16, one: Move) -> String {
    let mut involved = one.to.into_iter().chain(one.from).chain(view.routes.target_replicas(partition).iter().copied());
    if let Some(down) = involved.find(|node| view.member(*node).is_some_and(|member| !member.is_up)) {
        return format!("{}: down", name_of(view, down));
    }
    match one.to.map(|to| (to, view.health.faults.get(&to))) {
        Some((to, Some(fault))) => format!("{}: {}", name_of(view, to), fault.name()),
        Some((_, None)) => "bootstrap".to_owned(),
        None => "handoff".to_owned(),
    }
}

fn cores_of(survey: &Survey, node: NodeId) -> impl Iterator<Item = &CoreMoves> {
    survey.reports(node).iter().filter_map(|report| if let Report::Moves(core) = report { Some(core) } else { None })
}

/// The bytes that a node lacks of a partition; `None` if it is silent, or all other holders are.
fn bytes_left(survey: &Survey, partition: u16, to: NodeId) -> Option<u64> {
    let held = |node| {
        cores_of(survey, node).map(|core| (core.entries.get(&partition).copied().unwrap_or(0), core.record_bytes)).max()
    };
    let (most, record_bytes) = holders_of(&survey.view, partition).filter(|node| *node != to).filter_map(held).max()?;
    Some(most.saturating_sub(held(to)?.0).saturating_mul(record_bytes))
}

fn total(bytes: impl IntoIterator<Item = Option<u64>>) -> Option<u64> {
    bytes.into_iter().try_fold(0, |sum: u64, bytes| Some(sum.saturating_add(bytes?)))
}

pub(super) fn merge(survey: &Survey, now_ms: u64) -> Fields {
    let view = &survey.view;
    let mut groups: BTreeMap<(Move, String), Vec<Option<u64>>> = BTreeMap::new();
    for partition in moving(view) {
        for one in moves_of(view, partition) {
            let bytes = one.to.map_or(Some(0), |to| bytes_left(survey, partition, to));
            groups.entry((one, waits_for(view, partition, one))).or_default().push(bytes);
        }
    }
    let rate = |node| cores_of(survey, node).map(|core| core.bytes_per_second).reduce(u64::saturating_add);
    let rebalance = survey
        .fields()
        .number("partitions_moving", moving(view).count() as u64)
        .count("seconds_left", view.seconds_left(now_ms))
        .count("bytes_left", total(groups.values().flatten().copied()))
        .number("bytes_per_second", saturating_sum(survey.nodes.keys().copied().filter_map(rate)));
    let rows = groups.into_iter().map(|((Move { from, to }, waits_for), bytes)| {
        survey
            .fields()
            .optional("from", from)
            .optional("to", to)
            .number("partitions", bytes.len() as u64)
            .count("bytes_left", total(bytes))
            .count("bytes_per_second", to.and_then(rate))
            .text("waits_for", waits_for)
    });
    survey.fields().map("rebalance", rebalance).rows("moves", rows)
}
