//! Reports clock skew in the metric and the log for as long as it lasts.

use annulus_engine::Disk;

use super::Shard;
use crate::node::telemetry::metrics::Metric;
use crate::node::view::clock_skews::APART_MS;

/// The log repeats a warning at this interval.
const WARN_EVERY_US: u64 = 60_000_000;

/// The state of the warnings about this machine's clock, and about the members' clocks.
#[derive(Debug, Default)]
pub(super) struct SkewWarnings {
    own: Warning,
    members: Warning,
}

#[derive(Debug, Default)]
struct Warning {
    /// When it was last logged, if its cause lasts.
    logged_us: Option<u64>,
}

/// A line that the log is due.
#[derive(Debug, PartialEq, Eq)]
enum Line {
    Warning,
    AllClear,
}

impl Warning {
    fn update(&mut self, skew_ms: i64, now_us: u64) -> Option<Line> {
        // The lower threshold for the end keeps a skew near the limit from filling the log.
        if skew_ms.unsigned_abs() < APART_MS / 2 {
            return self.logged_us.take().map(|_| Line::AllClear);
        }
        let is_due = self.logged_us.is_none_or(|logged_us| now_us >= logged_us + WARN_EVERY_US);
        if skew_ms.unsigned_abs() < APART_MS || !is_due {
            return None;
        }
        self.logged_us = Some(now_us);
        Some(Line::Warning)
    }
}

impl<D: Disk> Shard<D> {
    /// Updates the metric, and lets the first core write the log. The clocks of members that are down do not count.
    pub(super) fn report_skew(&mut self) {
        let skews = &self.core.node.skews;
        let view = &self.core.cluster.view;
        let now_us = self.core.now_us();
        let farthest = skews.farthest(|node| view.member(node).is_some_and(|member| member.is_up));
        let skew_ms = farthest.map_or(0, |(_, skew_ms)| skew_ms);
        let ahead_ms = skews.own_error_ms();
        self.core.counts.set(Metric::ClockSkewMilliseconds, skew_ms.unsigned_abs().max(ahead_ms.unsigned_abs()));
        if self.core.number != 0 {
            return;
        }
        match self.skew_warnings.own.update(ahead_ms, now_us) {
            Some(Line::Warning) => tracing::warn!(
                ahead_ms,
                "this machine's clock disagrees with a majority of members: the node keeps their time. Correct it"
            ),
            Some(Line::AllClear) => tracing::info!("this machine's clock agrees with a majority of members again"),
            None => {}
        }
        match (self.skew_warnings.members.update(skew_ms, now_us), farthest) {
            (Some(Line::Warning), Some((node, _))) => {
                tracing::warn!(%node, skew_ms, "clock skew between this node and another one");
            }
            (Some(Line::AllClear), Some(_)) => tracing::info!("the clocks of the members that are up agree again"),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_repeats_while_the_skew_lasts() {
        let mut warning = Warning::default();
        assert_eq!(warning.update(499, 0), None);
        assert_eq!(warning.update(-500, 1), Some(Line::Warning));
        assert_eq!(warning.update(499, 2), None);
        assert_eq!(warning.update(9_000, WARN_EVERY_US), None);
        assert_eq!(warning.update(9_000, WARN_EVERY_US + 1), Some(Line::Warning));
        assert_eq!(warning.update(3, WARN_EVERY_US + 2), Some(Line::AllClear));
        assert_eq!(warning.update(3, WARN_EVERY_US + 3), None);
    }
}
