//! The zones of a local cluster, and the round trips between them. Pure.
//!
//! Nodes are dealt to the zones in turn: node `i` is in zone `i mod count`.

use std::time::Duration;

use super::DevError;
use super::plan::Options;

/// The value of `--zones` and `--rtt`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Zones {
    count: usize,
    /// Empty, one for all pairs of zones, or one for each pair in the order 0-1, 0-2, …, 1-2, …
    round_trips: Vec<Duration>,
}

impl Zones {
    pub(crate) fn new(count: usize, round_trips: Vec<Duration>) -> Self {
        Self { count, round_trips }
    }

    /// All nodes in one zone.
    pub(super) fn single() -> Self {
        Self::new(1, Vec::new())
    }

    /// An error names the invalid option. The other methods expect checked zones.
    pub(super) fn check(&self, options: &Options) -> Result<(), DevError> {
        let (count, nodes, given) = (self.count, usize::from(options.nodes), self.round_trips.len());
        let refuse = |text: String| Err(DevError::Usage(text));
        if !(1..=nodes).contains(&count) {
            return refuse(format!("--zones: {count} is outside 1 to {nodes}, the number of nodes"));
        }
        let pairs = count * (count - 1) / 2;
        if given > 0 && pairs == 0 {
            return refuse("--rtt: a round trip between zones needs --zones 2 or more".to_owned());
        }
        if given > 1 && given != pairs {
            return refuse(format!("--rtt: {given} values; give one, or one for each of the {pairs} pairs of zones"));
        }
        if options.is_given("--zone") {
            return refuse("--zones: the flag --zone would put all nodes into one zone".to_owned());
        }
        Ok(())
    }

    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// The zone of a node.
    pub(super) fn of(&self, node: usize) -> usize {
        node % self.count
    }

    /// The time that a packet takes from one node to another.
    pub(super) fn one_way(&self, from: usize, to: usize) -> Duration {
        let (low, high) = (self.of(from).min(self.of(to)), self.of(from).max(self.of(to)));
        let mut pairs = (0..self.count).flat_map(|low| (low + 1..self.count).map(move |high| (low, high)));
        let round_trip =
            pairs.position(|pair| pair == (low, high)).and_then(|at| self.round_trips.iter().cycle().nth(at));
        round_trip.map_or(Duration::ZERO, |round_trip| *round_trip / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn zones(count: usize, round_trips_ms: &[u64]) -> Zones {
        Zones::new(count, round_trips_ms.iter().copied().map(Duration::from_millis).collect())
    }

    #[test]
    fn each_pair_of_zones_has_its_delay() {
        let from = |node, zones: &Zones| (0..6).map(|to| zones.one_way(node, to).as_millis()).collect::<Vec<_>>();
        assert_eq!(from(0, &zones(3, &[80])), [0, 40, 40, 0, 40, 40]);
        assert_eq!(from(0, &zones(3, &[20, 80, 150])), [0, 10, 40, 0, 10, 40]);
        assert_eq!(from(5, &zones(3, &[20, 80, 150])), [40, 75, 0, 40, 75, 0]);
        assert_eq!(from(1, &zones(3, &[])), [0; 6]);
    }

    #[test]
    fn invalid_zones_are_named() {
        let options =
            Options { nodes: 3, directory: "/d".into(), base_port: 7379, cores: 1, is_direct: false, flags: vec![] };
        let error = |zones: Zones, options: &Options| zones.check(options).unwrap_err().to_string();
        assert!(zones(3, &[1, 2, 3]).check(&options).is_ok() && zones(1, &[]).check(&options).is_ok());
        assert!(error(zones(0, &[]), &options).contains("--zones: 0 is outside 1 to 3"));
        assert!(error(zones(4, &[]), &options).contains("--zones: 4"));
        assert!(error(zones(1, &[80]), &options).contains("--zones 2 or more"));
        assert!(error(zones(3, &[1, 2]), &options).contains("each of the 3 pairs"));
        assert!(error(zones(3, &[]), &Options { flags: vec!["--zone=a".into()], ..options }).contains("--zone "));
    }
}
