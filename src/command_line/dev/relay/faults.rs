//! The injected faults of each link, which every relay thread reads without a lock.
//!
//! Invariant: a link passes traffic only if neither it, nor one of its two nodes, nor a zone that it leaves or enters
//! is cut.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use crate::command_line::dev::command::Scope;
use crate::command_line::dev::zones::Zones;

/// The faults of all links that leave or enter a node, or a zone.
#[derive(Debug, Default)]
pub(in crate::command_line::dev) struct Boundary {
    outwards: AtomicBool,
    inwards: AtomicBool,
    delay_us: AtomicU64,
}

impl Boundary {
    pub(crate) fn cut(&self, outwards: bool, inwards: bool) {
        self.outwards.store(outwards, Ordering::Release);
        self.inwards.store(inwards, Ordering::Release);
    }

    pub(crate) fn slow(&self, delay: Duration) {
        self.delay_us.store(u64::try_from(delay.as_micros()).expect("a delay is short"), Ordering::Release);
    }

    pub(crate) fn heal(&self) {
        self.cut(false, false);
        self.slow(Duration::ZERO);
    }
}

/// All faults.
#[derive(Debug)]
pub(in crate::command_line::dev) struct Faults {
    layout: Zones,
    nodes: Vec<Boundary>,
    zones: Vec<Boundary>,
    /// `links[from * nodes + to]`: cut.
    links: Vec<AtomicBool>,
}

impl Faults {
    /// No faults.
    pub(crate) fn none(nodes: usize, layout: Zones) -> Self {
        Self {
            nodes: (0..nodes).map(|_| Boundary::default()).collect(),
            zones: (0..layout.count()).map(|_| Boundary::default()).collect(),
            links: (0..nodes * nodes).map(|_| AtomicBool::new(false)).collect(),
            layout,
        }
    }

    pub(crate) fn of(&self, scope: Scope, number: usize) -> &Boundary {
        match scope {
            Scope::Node => &self.nodes[number],
            Scope::Zone => &self.zones[number],
        }
    }

    fn link(&self, from: usize, to: usize) -> &AtomicBool {
        let nodes = self.nodes.len();
        assert!(from < nodes && to < nodes, "a link is between nodes");
        &self.links[from * nodes + to]
    }

    pub(crate) fn cut_link(&self, from: usize, to: usize, is_cut: bool) {
        self.link(from, to).store(is_cut, Ordering::Release);
    }

    pub(crate) fn heal_node(&self, node: usize) {
        self.nodes[node].heal();
        for other in 0..self.nodes.len() {
            self.cut_link(node, other, false);
            self.cut_link(other, node, false);
        }
    }

    /// The boundaries of `near` that lie between it and `far`; `None` is outside.
    fn crossed(&self, near: Option<usize>, far: Option<usize>) -> impl Iterator<Item = &Boundary> {
        let zone = |node: Option<usize>| node.map(|node| self.layout.of(node));
        let own_zone = zone(near).filter(|own| Some(*own) != zone(far));
        near.map(|node| &self.nodes[node]).into_iter().chain(own_zone.map(|zone| &self.zones[zone]))
    }

    /// Whether bytes get from one to the other.
    pub(crate) fn passes(&self, from: Option<usize>, to: Option<usize>) -> bool {
        let is_cut = |flag: &AtomicBool| flag.load(Ordering::Acquire);
        let out = self.crossed(from, to).any(|boundary| is_cut(&boundary.outwards));
        let into = self.crossed(to, from).any(|boundary| is_cut(&boundary.inwards));
        let between = from.zip(to).is_some_and(|(from, to)| is_cut(self.link(from, to)));
        !(out || into || between)
    }

    /// The added latency from one to the other: the distance between their zones, and the longest injected delay.
    pub(crate) fn delay(&self, from: Option<usize>, to: Option<usize>) -> Duration {
        let crossed = self.crossed(from, to).chain(self.crossed(to, from));
        let injected_us = crossed.map(|boundary| boundary.delay_us.load(Ordering::Acquire)).max().unwrap_or(0);
        let distance = from.zip(to).map_or(Duration::ZERO, |(from, to)| self.layout.one_way(from, to));
        distance + Duration::from_micros(injected_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_of_a_zone_spare_the_links_within_it() {
        let faults = Faults::none(6, Zones::new(3, vec![Duration::from_millis(80)]));
        faults.of(Scope::Zone, 1).cut(true, false);
        faults.of(Scope::Zone, 1).slow(Duration::from_millis(5));
        faults.heal_node(1);
        let state = |from, to| (faults.passes(Some(from), Some(to)), faults.delay(Some(from), Some(to)).as_millis());
        assert_eq!(
            [state(1, 4), state(1, 0), state(0, 4), state(0, 2)],
            [(true, 0), (false, 45), (true, 45), (true, 40)]
        );
        faults.of(Scope::Zone, 1).heal();
        assert_eq!(state(1, 0), (true, 40));
    }
}
