//! A timeline of the injected faults, and of which nodes could reach a write quorum.
//!
//! Invariant: a fault's recorded interval contains its true interval, so an attempt that the fault affected is never
//! counted as unaffected.

/// The description of a time without faults.
const NOBODY_HURT: &str = "no node is hurt";

/// How each node is connected at one instant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Links {
    up: Vec<bool>,
    /// `cut[from][to]`: nothing passes that way.
    cut: Vec<Vec<bool>>,
}

impl Links {
    /// All up, nothing cut.
    pub(crate) fn sound(nodes: usize) -> Self {
        Self { up: vec![true; nodes], cut: vec![vec![false; nodes]; nodes] }
    }

    /// Marks a node as up or down.
    pub(crate) fn set_up(&mut self, node: usize, is_up: bool) {
        self.up[node] = is_up;
    }

    /// Cuts or restores a node's outbound links, inbound links, or both.
    pub(crate) fn set_cut(&mut self, node: usize, outwards: bool, inwards: bool, is_cut: bool) {
        for other in (0..self.up.len()).filter(|other| *other != node) {
            if outwards {
                self.cut[node][other] = is_cut;
            }
            if inwards {
                self.cut[other][node] = is_cut;
            }
        }
    }

    /// Cuts or restores the links between the first `side` nodes and the others.
    pub(crate) fn set_split(&mut self, side: usize, is_cut: bool) {
        for one in 0..side {
            for other in side..self.nodes() {
                self.cut[one][other] = is_cut;
                self.cut[other][one] = is_cut;
            }
        }
    }

    /// The number of nodes.
    pub(crate) fn nodes(&self) -> usize {
        self.up.len()
    }

    /// Whether `node` is up and has two-way links to `wanted` running nodes, including itself.
    pub(crate) fn reaches(&self, node: usize, wanted: usize) -> bool {
        let talks = |other: usize| self.up[other] && !self.cut[node][other] && !self.cut[other][node];
        self.up[node] && (0..self.up.len()).filter(|other| *other == node || talks(*other)).count() >= wanted
    }
}

/// The time from the start of a fault to the start of the next. It includes the recovery.
#[derive(Debug, Clone)]
pub(crate) struct Phase {
    since_ns: u64,
    /// The kinds of the faults that were active at its start.
    pub name: String,
    /// The links at its start. They only get better during the phase.
    pub links: Links,
}

/// The links over time.
#[derive(Debug, Clone)]
pub(crate) struct Reach {
    /// Each change of the links with its time, in nanoseconds since the run began; ascending.
    spans: Vec<(u64, Links)>,
    /// A similar timeline of fault descriptions.
    hurt: Vec<(u64, String)>,
    phases: Vec<Phase>,
    wanted: usize,
}

impl Reach {
    /// Starts without faults. A write needs `wanted` nodes.
    pub(crate) fn new(nodes: usize, wanted: usize) -> Self {
        let phases = vec![Phase { since_ns: 0, name: "none".to_owned(), links: Links::sound(nodes) }];
        Self { spans: vec![(0, Links::sound(nodes))], hurt: vec![(0, NOBODY_HURT.to_owned())], phases, wanted }
    }

    /// The links as they are now.
    pub(crate) fn last(&self) -> &Links {
        &self.spans.last().expect("it has a beginning").1
    }

    /// From `at_ns` on the links are like this.
    pub(crate) fn change(&mut self, at_ns: u64, links: Links) {
        assert!(self.spans.last().is_some_and(|(last, _)| *last <= at_ns), "time goes on");
        self.spans.push((at_ns, links));
    }

    /// Begins a phase at the last change.
    pub(crate) fn begin_phase(&mut self, name: String) {
        let (since_ns, links) = self.spans.last().expect("it has a beginning").clone();
        self.phases.push(Phase { since_ns, name, links });
    }

    /// The phases that overlap `from..=to`.
    pub(crate) fn phases(&self, from: u64, to: u64) -> &[Phase] {
        let index = |at: u64| self.phases.partition_point(|phase| phase.since_ns <= at) - 1;
        &self.phases[index(from)..=index(to)]
    }

    /// Records the descriptions of the faults active from `at_ns` on.
    pub(crate) fn tell(&mut self, at_ns: u64, hurt: &[String]) {
        self.hurt.push((at_ns, if hurt.is_empty() { NOBODY_HURT.to_owned() } else { hurt.join(", ") }));
    }

    /// The faults active at `at_ns`, and since when, in nanoseconds since the run began.
    pub(crate) fn hurt_at(&self, at_ns: u64) -> (u64, &str) {
        let (since, hurt) = &self.hurt[self.hurt.partition_point(|(since, _)| *since <= at_ns).max(1) - 1];
        (*since, hurt)
    }

    /// Whether a client's node could reach a write quorum throughout `from..=to`. `nodes` lists when the client moved
    /// to which node.
    pub(crate) fn holds(&self, nodes: &[(u64, usize)], from: u64, to: u64) -> bool {
        let node_at = |at: u64| nodes[nodes.partition_point(|(since, _)| *since <= at).saturating_sub(1)].1;
        let links_at = |at: u64| &self.spans[self.spans.partition_point(|(since, _)| *since <= at).max(1) - 1].1;
        let inner = |since: &u64| from < *since && *since <= to;
        let changes = self.spans.iter().map(|(since, _)| *since).chain(nodes.iter().map(|(since, _)| *since));
        let mut instants = std::iter::once(from).chain(changes.filter(inner));
        instants.all(|at| links_at(at).reaches(node_at(at), self.wanted))
    }

    /// The fraction of the time in which a node could reach a write quorum, averaged over all nodes.
    pub(crate) fn share(&self, until_ns: u64) -> f64 {
        let nodes = self.last().up.len();
        let mut covered = 0;
        for (index, (since, links)) in self.spans.iter().enumerate() {
            let end = self.spans.get(index + 1).map_or(until_ns, |(next, _)| *next).min(until_ns);
            let reaching = (0..nodes).filter(|node| links.reaches(*node, self.wanted)).count() as u64;
            covered += end.saturating_sub(*since) * reaching;
        }
        if until_ns == 0 { 1.0 } else { covered as f64 / (until_ns as f64 * nodes as f64) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn enough_nodes_are_those_that_talk_both_ways() {
        let mut links = Links::sound(3);
        assert!(links.reaches(0, 3));
        links.set_cut(1, true, false, true);
        assert_eq!([0, 1, 2].map(|node| links.reaches(node, 2)), [true, false, true]);
        links.set_up(2, false);
        assert_eq!([0, 1, 2].map(|node| links.reaches(node, 2)), [false; 3]);
        assert!(links.reaches(0, 1) && !links.reaches(2, 1));
        links.set_cut(1, true, true, false);
        assert_eq!([0, 1, 2].map(|node| links.reaches(node, 2)), [true, true, false]);
    }

    #[test]
    fn an_attempt_that_touches_a_fault_is_told_apart() {
        let mut reach = Reach::new(3, 2);
        let mut links = Links::sound(3);
        links.set_up(1, false);
        reach.change(100, links.clone());
        links.set_up(1, true);
        reach.change(200, links);
        let at_home = [(0, 1)];
        let holds = |nodes: &[(u64, usize)], from, to| reach.holds(nodes, from, to);
        assert!(holds(&at_home, 0, 99) && holds(&at_home, 200, 300));
        assert!(!holds(&at_home, 0, 100) && !holds(&at_home, 150, 160) && !holds(&at_home, 199, 300));
        assert!(holds(&[(0, 0)], 0, 300), "another node's fault is no excuse");
        assert!(!holds(&[(0, 1), (120, 0)], 110, 130), "it began at the dead node");
        assert!(holds(&[(0, 1), (120, 0)], 120, 150), "and went to another one");
        assert!((reach.share(200) - (3.0 * 100.0 + 2.0 * 100.0) / 600.0).abs() < 1e-9);
    }
}
