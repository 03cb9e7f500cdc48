//! Faults of a whole zone, and the check of a stretched cluster that has no faults.

use annulus::node::telemetry::metrics::Metric;
use annulus_history::Statistics;

use super::World;
use super::shape::zone_of;
use crate::checkers::{Promise, Violation};
use crate::clock::{Instant, MILLISECOND};

impl World {
    fn nodes_in(&self, zone: usize) -> Vec<usize> {
        (0..self.machines.len()).filter(|node| zone_of(*node) == zone).collect()
    }

    /// Cuts the links that leave or enter a zone.
    pub(super) fn cut_zone(&mut self, zone: usize, length: Instant) -> String {
        for (from, links) in self.network.links.iter_mut().enumerate() {
            let crosses = |to: usize| (zone_of(from) == zone) != (zone_of(to) == zone);
            for (_, link) in links.iter_mut().enumerate().filter(|(to, _)| crosses(*to)) {
                link.cut_until = link.cut_until.max(self.now + length);
            }
        }
        format!("zone {zone} is cut off for {} ms", length / MILLISECOND)
    }

    /// All nodes of a zone lose power at once, and start with empty disks. All of them must be running.
    pub(super) fn destroy_zone(&mut self, zone: usize, downtime: Instant) -> String {
        for node in self.nodes_in(zone) {
            self.crash(node, downtime, true);
            self.machines[node].replace_disk();
        }
        format!("zone {zone} is destroyed, and is rebuilt after {} ms", downtime / MILLISECOND)
    }

    /// Without a fault no replica counts as silent, and no command fails.
    pub(super) fn check_healthy(&self, statistics: &Statistics) -> Result<(), Violation> {
        let hints = self.count(Metric::HintsTaken) + self.count(Metric::HintsOwn);
        let errors = statistics.refused + statistics.in_doubt + self.probes.failed;
        if hints + errors == 0 {
            return Ok(());
        }
        let round_trips_ms = self.shape.distances.map(|distance| 2 * distance / MILLISECOND);
        let text =
            format!("{hints} hints and {errors} errors without a fault, at round trips of {round_trips_ms:?} ms");
        Err(Violation::new(Promise::Distance, None, text))
    }
}
