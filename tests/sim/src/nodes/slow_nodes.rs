//! A node that is slow for seconds: long enough for its peers to put it on probation, and for it to demote itself.

use annulus::node::telemetry::metrics::Metric;

use super::clients::Purpose;
use super::{Event, World};
use crate::checkers::{Promise, Violation};
use crate::clock::{Instant, MILLISECOND, SECOND};
use crate::faults::Kind;
use crate::seeds::{Consumer, Random};

/// A stuttering node stands still for half of every such period.
const STUTTER_PERIOD: Instant = 100 * MILLISECOND;
/// A node behind a slow link is demoted within this time.
const DEMOTION: Instant = 1_500 * MILLISECOND;
/// The others route around a killed node within this time.
const FAILOVER: Instant = 500 * MILLISECOND;

impl World {
    /// Makes a node slow for the first half of the clients' time, or for all of it.
    pub(super) fn begin_slow_node(&mut self, kind: Kind) {
        let mut random = Random::new(self.seed, Consumer::Faults, 4);
        let (node, length) = (random.index(self.shape.founders), self.shape.duration / random.between(1, 2));
        self.slow_down(kind, node, length, *random.pick(&[10, 20, 40]) * MILLISECOND);
        self.start_probes(self.clients.active.end);
    }

    fn slow_down(&mut self, kind: Kind, node: usize, length: Instant, delay: Instant) {
        let until = self.now + length;
        let state = match kind {
            Kind::LastingDelay => {
                for (from, to) in (0..self.machines.len()).flat_map(|other| [(node, other), (other, node)]) {
                    let link = &mut self.network.links[from][to];
                    (link.slow_until, link.slow_delay) = (until, delay);
                }
                format!("is {} ms farther away", delay / MILLISECOND)
            }
            Kind::Stutter => {
                self.stutter(node, until);
                "stutters".to_owned()
            }
            Kind::LastingSlowDisk => {
                self.machines[node].slow_disk = (until, delay);
                format!("needs {} ms for a disk operation", delay / MILLISECOND)
            }
            _ => unreachable!("{kind:?} is no lasting fault"),
        };
        self.injected.add(kind, 1);
        self.tell(|| format!("FAULT n{node} {state} for {} ms", length / MILLISECOND));
    }

    /// A node of a healthy cluster gets a slow link, and has to demote itself. Exact commands then need it for their
    /// quorum, because it is the only replica or another one is killed. All of them have to succeed.
    pub(super) fn check_demotion(&mut self) -> Result<(), Violation> {
        // More than a third of the members would not count as demoted.
        self.wait_for_reinstatement()?;
        let mut random = Random::new(self.seed, Consumer::Faults, 5);
        let (nodes, length) = (self.machines.len(), DEMOTION + FAILOVER + SECOND);
        let (slow, until) = (random.index(nodes), self.now + length);
        self.slow_down(Kind::LastingDelay, slow, length, 20 * MILLISECOND);
        self.start_probes(self.now + DEMOTION);
        self.run_until(self.now + DEMOTION)?;
        let fail = |text: String| Err(Violation::new(Promise::Demotion, None, text));
        if let Some(node) = (0..nodes).find(|node| self.gauge(*node, Metric::MembersDemoted) == 0) {
            return fail(format!("n{slow} is behind a slow link, and n{node} knows of no demotion"));
        }
        if self.shape.copies > 1 {
            let killed = (slow + 1 + random.index(nodes - 1)) % nodes;
            self.tell(|| format!("FAULT n{killed} is killed while n{slow} is demoted"));
            self.crash(killed, until - self.now, false);
            self.run_until(self.now + FAILOVER)?;
        }
        self.tally.demotion_checks += 1;
        let clients: Vec<usize> = self.serving_nodes().into_iter().map(|node| self.add_visitor(node).0).collect();
        for (client, key) in clients.iter().flat_map(|client| (0..8).map(move |key| (*client, key))) {
            self.send_command(client, &format!("INCR count{client}.{key}"), Purpose::Probe);
        }
        self.wait_for_replies()?;
        match clients.into_iter().map(|client| self.clients.failures(client)).sum() {
            0 => self.run_until(until.max(self.now) + MILLISECOND),
            count => fail(format!("{count} exact commands failed while n{slow} was demoted")),
        }
    }

    /// Probations and demotions have to end once no node is slow.
    pub(super) fn wait_for_reinstatement(&mut self) -> Result<(), Violation> {
        self.wait(Promise::Demotion, |world| {
            let avoids = |node: &usize| {
                world.gauge(*node, Metric::PeersOnProbation) + world.gauge(*node, Metric::MembersDemoted) > 0
            };
            Some(format!("n{} still takes a member for slow", (0..world.machines.len()).find(avoids)?))
        })
    }

    fn gauge(&self, node: usize, metric: Metric) -> u64 {
        self.machines[node].serving().map_or(0, |node| node.metrics.sum(metric))
    }

    pub(super) fn stutter(&mut self, node: usize, until: Instant) {
        let machine = &mut self.machines[node];
        machine.paused_until = machine.paused_until.max(until.min(self.now + STUTTER_PERIOD / 2));
        if self.now + STUTTER_PERIOD < until {
            self.after(STUTTER_PERIOD, Event::Stutter { node, until });
        }
    }
}
