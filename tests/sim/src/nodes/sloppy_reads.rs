//! Runs that hold reads against the replicas that are left: one node is lost, a second one is slow, and then lost too.
//!
//! A complete replica and a fallback must serve a read, and count it as possibly stale. PR must refuse that read, and so must
//! a cluster without fallbacks. A replica that is only slow must be waited for.

use std::ops::Range;

use annulus::node::telemetry::metrics::Metric;
use annulus_cluster::placement::route::Routes;

use super::World;
use super::clients::Purpose;
use super::machine::node_id;
use super::shape::{COPIES, Scenario, Shape, ZONES};
use crate::Options;
use crate::checkers::{Promise, Violation};
use crate::clock::{Instant, MILLISECOND, SECOND};
use crate::faults::Kinds;
use crate::seeds::{Consumer, Random};

/// Every seed in this range has this workload.
pub(super) const SEEDS: Range<u64> = 71_000_000_000..72_000_000_000;
/// The index of this module's random numbers.
const RANDOM_INDEX: u64 = 171;
/// Longer than any run.
const FOREVER: Instant = 3600 * SECOND;
/// Within this time all replicas have a write, and each core has published its metrics.
const SETTLE: Instant = 200 * MILLISECOND;

impl Shape {
    /// A cluster in one data centre, with the default quorums and no random faults.
    pub(super) fn without_faults(seed: u64, nodes: usize) -> Self {
        Self {
            scenario: Scenario::Local,
            distances: [0; ZONES],
            founders: nodes,
            machines: nodes,
            copies: COPIES,
            uses_primary_quorums: false,
            kinds: Vec::new(),
            ..Self::draw(seed, Kinds(0))
        }
    }
}

impl World {
    pub(super) fn with_sloppy_reads(seed: u64, options: &Options) -> Self {
        let nodes = *Random::new(seed, Consumer::Shape, RANDOM_INDEX).pick(&[3, 4, 5, 5]);
        Self::with_shape(seed, Shape::without_faults(seed, nodes), options)
    }

    pub(super) fn run_sloppy_reads(&mut self) -> Result<(), Violation> {
        let mut random = Random::new(self.seed, Consumer::Faults, RANDOM_INDEX);
        let keys: Vec<String> = (0..2 * self.shape.partitions).map(|number| format!("key{number}")).collect();
        let replicas: Vec<Vec<usize>> = keys.iter().map(|key| self.replicas_of(key)).collect();
        // Every other key stays absent.
        let value = |number: usize| if number.is_multiple_of(2) { "$1 v" } else { "$-1" };
        for key in keys.iter().step_by(2) {
            self.script(0, &format!("DYN.CONSISTENCY W 3 PW 3; SET {key} v"))?;
        }
        let reads: Vec<String> = keys.iter().map(|key| format!("GET {key}")).collect();
        let mut survivors: Vec<usize> = (0..self.shape.machines).collect();
        random.shuffle(&mut survivors);
        let lost = survivors.split_off(survivors.len() - 2);

        self.lose_node(lost[0], &survivors, &mut random)?;
        let (reader, stale_before) = (*random.pick(&survivors), self.count(Metric::StalePossible));
        let until = self.now + random.between(120 * MILLISECOND, 300 * MILLISECOND);
        self.tell(|| format!("FAULT the messages of n{} are late", lost[1]));
        self.network.links[lost[1]].iter_mut().for_each(|link| link.clogged_until = until);
        let replies = self.pipeline(reader, "PR 0", &reads)?;
        self.run_until(until.max(self.now) + SETTLE)?;
        if self.count(Metric::StalePossible) > stale_before || (0..keys.len()).any(|at| replies[at] != value(at)) {
            let text = format!("n{reader} has not waited for the slow n{}: {replies:?}", lost[1]);
            return Err(Violation::new(Promise::StrictReads, None, text));
        }

        self.lose_node(lost[1], &survivors, &mut random)?;
        let alive = |at: usize| replicas[at].iter().filter(|replica| survivors.contains(replica)).count();
        let has_fallbacks = self.shape.machines > COPIES;
        for &reader in &survivors {
            for (quorum, needed) in [("PR 0", if has_fallbacks { 1 } else { 2 }), ("PR 2", 2)] {
                let stale_before = self.count(Metric::StalePossible);
                let replies = self.pipeline(reader, quorum, &reads)?;
                for (at, reply) in replies.iter().enumerate() {
                    let expected = if alive(at) >= needed { value(at) } else { "-NOQUORUM" };
                    if !reply.starts_with(expected) {
                        let text = format!("with {quorum}, n{reader} reads {reply} from {} replicas", alive(at));
                        return Err(Violation::new(Promise::StrictReads, None, text));
                    }
                }
                self.run_until(self.now + SETTLE)?;
                let sloppy = (0..keys.len()).filter(|at| needed == 1 && alive(*at) == 1).count() as u64;
                if self.count(Metric::StalePossible) < stale_before + sloppy {
                    let text = format!("n{reader} has not marked {sloppy} reads as possibly stale");
                    return Err(Violation::new(Promise::StrictReads, None, text));
                }
                self.tally.keys += sloppy;
            }
        }
        self.tally.virtual_ms = self.now / MILLISECOND;
        Ok(())
    }

    /// Ends a node for good, and waits until the others route around it.
    fn lose_node(&mut self, node: usize, others: &[usize], random: &mut Random) -> Result<(), Violation> {
        self.tell(|| format!("FAULT n{node} is lost"));
        self.crash(node, FOREVER, random.one_in(2));
        self.wait(Promise::Convergence, |world| {
            let is_mistaken = |other: &&usize| {
                world.machines[**other].serving().is_none_or(|other| {
                    let routes = &other.view.get().routes;
                    routes.is_up(node_id(node)) || !others.iter().all(|alive| routes.is_up(node_id(*alive)))
                })
            };
            Some(format!("the failure detector of n{} is wrong", others.iter().find(is_mistaken)?))
        })?;
        self.run_until(self.now + SETTLE)
    }

    /// Sends commands on a new connection with the options of DYN.CONSISTENCY, and returns their replies.
    pub(super) fn pipeline(
        &mut self,
        node: usize,
        quorum: &str,
        commands: &[String],
    ) -> Result<Vec<String>, Violation> {
        let (client, _) = self.add_visitor(node);
        self.send_command(client, &format!("DYN.CONSISTENCY {quorum}"), Purpose::Setup);
        self.policies.replies.clear();
        for command in commands {
            self.send_command(client, command, Purpose::Scripted);
        }
        self.wait_for_replies()?;
        let replies = std::mem::take(&mut self.policies.replies);
        assert_eq!(replies.len(), commands.len(), "n{node} keeps the connection");
        let refused = replies.iter().filter(|reply| reply.starts_with('-')).count() as u64;
        self.tally.requests += replies.len() as u64;
        self.tally.refused += refused;
        self.tally.acknowledged += replies.len() as u64 - refused;
        Ok(replies)
    }
}
