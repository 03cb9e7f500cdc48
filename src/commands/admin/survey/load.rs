//! DYN.ADMIN TOP: the load of each core, each node and the cluster, and its history.
//!
//! Invariant: a percentile comes from the sum of histograms, never from other percentiles.

use serde::{Deserialize, Serialize};

use super::{Report, Survey, saturating_sum};
use crate::commands::admin::changes::name_of;
use crate::commands::fields::Fields;
use crate::node::Node;
use crate::node::telemetry::load_history::{Load, Period};
use crate::node::telemetry::metrics::Metric;

const POINTS_MAX: u16 = 60;
/// With fewer requests, p99.9 would only be the maximum.
const P999_REQUESTS_MIN: u64 = 1000;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CoreLoad {
    load: Option<Load>,
    memory_bytes: u64,
    disk_bytes: u64,
    keys: u64,
    hints: u64,
    clients: u64,
}

/// A node's load in the periods of [`periods`].
pub(crate) type History = Vec<Option<Load>>;

/// The load of each of this node's cores.
pub(crate) fn report(node: &Node, now_us: u64, seconds: u16) -> Report {
    let period = Period { now_us, seconds_ago: 0, seconds: seconds.into() };
    let cores = (0..).zip(node.metrics.cores()).map(|(core, metrics)| CoreLoad {
        load: node.load_history.load(core, period),
        memory_bytes: metrics.used_bytes(),
        disk_bytes: metrics.get(Metric::LogFileBytes) + metrics.get(Metric::PartitionFileBytes),
        keys: metrics.get(Metric::Keys),
        hints: metrics.get(Metric::HintsKept),
        clients: node.clients_of(core),
    });
    Report::Load(cores.collect())
}

pub(crate) fn report_history(node: &Node, now_us: u64, seconds: u16) -> Report {
    let of_node = |period| {
        let cores: Vec<Load> = (0..node.map.cores()).filter_map(|core| node.load_history.load(core, period)).collect();
        Load::sum(&cores)
    };
    Report::History(periods(now_us, seconds).map(of_node).collect())
}

/// Splits the last `seconds` into equal periods, the oldest first.
fn periods(now_us: u64, seconds: u16) -> impl Iterator<Item = Period> {
    let step = seconds.div_ceil(POINTS_MAX).max(1);
    (0..seconds).step_by(step.into()).rev().map(move |ago| Period {
        now_us,
        seconds_ago: ago.into(),
        seconds: step.into(),
    })
}

pub(super) fn top(survey: &Survey, seconds: u16) -> Fields {
    let cores_of = |node| match survey.reports(node) {
        [Report::Load(cores)] => cores.as_slice(),
        _ => &[],
    };
    let members = survey.nodes.keys().copied();
    let cluster = survey
        .fields()
        .number("seconds", seconds.into())
        .number("members", members.len() as u64)
        .number("answering", members.clone().filter(|node| !cores_of(*node).is_empty()).count() as u64);
    let nodes = members.clone().map(|node| {
        let fields = survey
            .fields()
            .text("node", node)
            .text("address", name_of(&survey.view, node))
            .optional("zone", survey.view.member(node).map(|member| member.zone.name()))
            .text("state", survey.state(node));
        with_totals(fields, cores_of(node).iter())
    });
    let cores = members.clone().flat_map(|node| {
        let fields = move |core| survey.fields().text("node", node).number("core", core);
        (0..).zip(cores_of(node)).map(move |(core, load)| with_totals(fields(core), std::iter::once(load)))
    });
    survey
        .fields()
        .map("cluster", with_totals(cluster, members.flat_map(cores_of)))
        .rows("nodes", nodes)
        .rows("cores", cores)
}

pub(super) fn history(survey: &Survey, seconds: u16) -> Fields {
    let points = periods(0, seconds).enumerate().map(|(index, period)| {
        let loads = survey.all_reports().filter_map(|(_, report)| match report {
            Report::History(points) => points.get(index)?.as_ref(),
            _ => None,
        });
        let fields = survey
            .fields()
            .number("seconds_ago", period.seconds_ago)
            .number("seconds", period.seconds)
            .number("nodes", loads.clone().count() as u64);
        let load = Load::sum(loads);
        with_load(fields, load.as_ref()).count("hints", load.map(|load| load.hints))
    });
    survey.fields().rows("points", points)
}

/// Adds the totals of some cores. They are null without a core.
fn with_totals<'a>(fields: Fields, cores: impl Iterator<Item = &'a CoreLoad> + Clone) -> Fields {
    let total = |of: fn(&CoreLoad) -> u64| cores.clone().next().map(|_| saturating_sum(cores.clone().map(of)));
    with_load(fields, Load::sum(cores.clone().filter_map(|core| core.load.as_ref())).as_ref())
        .count("memory_bytes", total(|core| core.memory_bytes))
        .count("disk_bytes", total(|core| core.disk_bytes))
        .count("keys", total(|core| core.keys))
        .count("hints", total(|core| core.hints))
        .count("clients", total(|core| core.clients))
}

fn with_load(fields: Fields, load: Option<&Load>) -> Fields {
    let requests = load.map(|load| load.durations.count());
    let quantile = |share| load?.durations.quantile_us(share);
    fields
        .count("requests", requests)
        .count("per_second", load.map(|load| load.per_second.round() as u64))
        .count("errors", load.map(|load| load.errors))
        .count("p50_us", quantile(0.5))
        .count("p99_us", quantile(0.99))
        .count("p999_us", quantile(0.999).filter(|_| requests >= Some(P999_REQUESTS_MIN)))
        .count("busy_percent", load.map(|load| ((100.0 * load.busy / load.cores as f32).round() as u64).min(100)))
}
