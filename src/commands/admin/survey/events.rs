//! DYN.ADMIN EVENTS: the newest log lines of all nodes, in the order of the nodes' own clocks.

use std::cmp::Reverse;

use super::{Report, Survey, printable};
use crate::commands::fields::Fields;
use crate::node::telemetry::recent_log::RECENT_LOG;

const SHOWN_PER_LEVEL: usize = 100;

pub(crate) fn report() -> Report {
    Report::Events(RECENT_LOG.lines())
}

pub(super) fn merge(survey: &Survey) -> Fields {
    let mut all = Vec::new();
    for (node, report) in survey.all_reports() {
        if let Report::Events(lines) = report {
            all.extend(lines.iter().map(|line| (node, line)));
        }
    }
    all.sort_by_key(|(_, line)| (line.level.as_str(), Reverse(line.unix_us)));
    let levels = all.chunk_by(|(_, first), (_, second)| first.level == second.level);
    let mut shown: Vec<_> = levels.flat_map(|lines| lines.iter().take(SHOWN_PER_LEVEL)).collect();
    shown.sort_by_key(|(_, line)| Reverse(line.unix_us));
    let rows = shown.into_iter().map(|(node, line)| {
        survey
            .fields()
            .number("unix_ms", line.unix_us / 1000)
            .text("node", node)
            .text("level", printable(line.level.as_bytes()))
            .text("text", printable(line.text.as_bytes()))
    });
    survey.fields().rows("events", rows)
}
