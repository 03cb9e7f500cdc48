//! A core beside peers whose round trips the test sets, in steps of a millisecond.

use super::*;
use crate::base::ids::{Fingerprint, PartitionId};

struct Members {
    nodes: Vec<NodeId>,
    zones: Vec<u16>,
    down: Option<NodeId>,
}

impl Routes for Members {
    fn owners(&self, _: PartitionId) -> &[NodeId] {
        &[]
    }

    fn fallbacks(&self, _: PartitionId) -> &[NodeId] {
        &[]
    }

    fn members(&self) -> &[NodeId] {
        &self.nodes
    }

    fn zone(&self, node: NodeId) -> Option<u16> {
        self.zones.get(if node == OWN { 0 } else { node.raw() as usize - 1 }).copied()
    }

    fn is_up(&self, node: NodeId) -> bool {
        self.down != Some(node)
    }

    fn fingerprint(&self) -> Fingerprint {
        Fingerprint::default()
    }
}

const OWN: NodeId = NodeId::new(99);

fn node(number: usize) -> NodeId {
    NodeId::new(number as u64 + 1)
}

struct Core {
    latencies: Latencies,
    members: Members,
    now_us: u64,
    /// When each reply arrives, from which peer, for which request, and whether that is a write.
    replies: Vec<(u64, NodeId, RequestId, bool)>,
    probes: usize,
}

impl Core {
    fn new(peers: usize, zones: &[u16]) -> Self {
        let members = Members { nodes: (0..peers).map(node).chain([OWN]).collect(), zones: zones.to_vec(), down: None };
        let mut latencies = Latencies::default();
        latencies.follow(OWN, &members);
        Self { latencies, members, now_us: 1_000_000, replies: Vec::new(), probes: 0 }
    }

    /// Sends a write to every peer in each millisecond. `took_ms` gives a round trip by peer and time, and for a write.
    fn run(&mut self, ms: u64, took_ms: impl Fn(usize, u64, bool) -> u64) {
        for _ in 0..ms {
            self.now_us += 1_000;
            let now_us = self.now_us;
            for (_, from, request, is_write) in self.replies.extract_if(.., |reply| reply.0 <= now_us) {
                if is_write {
                    self.latencies.on_reply(from, request, Timing::Write, false, now_us)
                } else {
                    self.latencies.on_probe_reply(from, request.0, now_us)
                }
            }
            let probed = if now_us.is_multiple_of(10_000) {
                self.latencies.on_tick(OWN, &self.members, now_us, &Limits::default())
            } else {
                vec![]
            };
            self.probes += probed.len();
            for peer in 0..self.members.nodes.len() - 1 {
                self.latencies.on_request(node(peer), RequestId(now_us), Some(Timing::Write), now_us);
                for is_write in [true, false].into_iter().filter(|is_write| *is_write || probed.contains(&node(peer))) {
                    let due_us = now_us + 1_000 * took_ms(peer, now_us / 1_000, is_write);
                    self.replies.push((due_us, node(peer), RequestId(now_us), is_write));
                }
            }
        }
    }

    fn on_probation(&self) -> Vec<NodeId> {
        self.latencies.on_probation().collect()
    }

    fn rank(&self, peer: usize) -> Rank {
        self.latencies.rank(node(peer), false, self.now_us)
    }
}

fn healthy(_: usize, _: u64, _: bool) -> u64 {
    1
}

#[test]
fn a_slow_link_a_stuttering_node_and_a_slow_disk_each_lead_to_probation_until_they_end() {
    let faults: [fn(u64, bool) -> u64; 3] =
        [|_, _| 41, |ms, _| 1 + 50u64.saturating_sub(ms % 100), |_, is_write| if is_write { 41 } else { 1 }];
    for (peers, fault) in [2, 4].into_iter().flat_map(|peers| faults.map(|fault| (peers, fault))) {
        let mut core = Core::new(peers, &[]);
        core.run(3_000, healthy);
        core.run(600, |peer, ms, is_write| if peer == 1 { fault(ms, is_write) } else { 1 });
        assert_eq!(core.on_probation(), [node(1)]);
        core.run(10_000, |peer, ms, is_write| if peer == 1 { fault(ms, is_write) } else { 1 });
        assert!(core.rank(0) < core.rank(1));
        assert_eq!(core.latencies.hedge_after_us(node(1), &Limits::default()), 4_000, "an outlier moves no median");
        core.run(6_500, healthy);
        assert_eq!((core.on_probation(), core.latencies.probations, core.rank(1)), (vec![], 1, core.rank(0)));
    }
}

#[test]
fn one_long_pause_is_overdue_but_no_probation() {
    let mut core = Core::new(2, &[]);
    core.run(3_000, healthy);
    let until_ms = core.now_us / 1_000 + 900;
    core.latencies.peers[1].score_us = 9_000;
    let paused = |peer, ms, _| 1 + if peer == 1 { until_ms.saturating_sub(ms) } else { 0 };
    core.run(100, paused);
    assert_eq!(core.rank(1).responsiveness, Responsiveness::Overdue);
    core.run(2_000, paused);
    assert_eq!((core.latencies.probations, core.rank(1)), (0, Rank::default()));
}

#[test]
fn peers_that_all_slow_down_get_longer_timeouts_and_no_probation() {
    let (mut core, limits) = (Core::new(4, &[]), Limits::default());
    core.run(3_000, healthy);
    assert_eq!(core.latencies.timeout_us(node(0), Timing::Write, &limits), 101_000);
    core.run(8_000, |_, _, is_write| if is_write { 120 } else { 1 });
    assert_eq!(core.latencies.timeout_us(node(0), Timing::Write, &limits), 301_000);
    assert_eq!(core.latencies.probations, 0);
}

#[test]
fn a_core_blames_no_peer_for_its_own_stalls() {
    let mut core = Core::new(2, &[]);
    core.run(3_000, healthy);
    for _ in 0..20 {
        // Only the reply of peer 1 is outstanding when the core stalls.
        core.run(20, |peer, _, _| 1 + peer as u64);
        core.now_us += 80_000;
    }
    assert!(core.latencies.peers.iter().all(|peer| peer.score_us == 0));
}

#[test]
fn far_zones_are_asked_last_and_waited_for_longer_but_are_not_slow() {
    let (mut core, limits) = (Core::new(7, &[0, 0, 0, 0, 1, 1, 2]), Limits::default());
    assert_eq!(core.latencies.timeout_us(node(4), Timing::Read, &limits), 600_000, "it may be anywhere");
    let took_ms = |peer: usize, _, _| [1, 1, 2, 1, 150, 150, 2][peer];
    core.run(5_000, took_ms);
    assert_eq!(core.latencies.probations, 0);
    assert!(core.rank(0) == core.rank(2) && core.rank(0) == core.rank(6) && core.rank(0) < core.rank(4));
    assert_eq!(core.latencies.timeout_us(node(4), Timing::Read, &limits), 450_000);
    assert_eq!(core.latencies.timeout_us(node(0), Timing::Read, &limits), 101_000);
}

#[test]
fn small_zones_beside_a_large_one_are_far_but_not_slow() {
    let mut core = Core::new(4, &[0, 0, 1, 2]);
    core.run(5_000, |peer, _, _| [1, 1, 150, 150][peer]);
    assert_eq!((core.latencies.probations, core.latencies.typical_us()), (0, 150_000));
}

#[test]
fn probes_are_bounded_in_a_large_cluster() {
    let mut core = Core::new(90, &[]);
    core.run(10, healthy);
    assert_eq!(core.probes, PROBES_PER_TICK_MAX);
    core.run(110, healthy);
    assert_eq!(core.probes, 90);
}

#[test]
fn the_typical_round_trip_ignores_one_near_or_far_peer() {
    for (took_ms, typical_us) in [([1, 80, 80, 80, 80], 80_000), ([1, 1, 1, 1, 80], 1_000)] {
        let mut core = Core::new(5, &[]);
        core.run(2_000, |peer, _, _| took_ms[peer]);
        assert_eq!(core.latencies.typical_us(), typical_us);
    }
}

#[test]
fn timed_writes_replace_all_probes_but_one_a_second() {
    let mut core = Core::new(2, &[]);
    core.run(10_000, healthy);
    assert_eq!(core.probes, 2 * 10);
}

#[test]
fn a_lost_reply_keeps_a_peer_overdue_only_until_the_next_probe() {
    let mut core = Core::new(2, &[]);
    core.run(3_050, healthy);
    core.latencies.on_request(node(1), RequestId(7), Some(Timing::Read), core.now_us);
    core.run(50, healthy);
    assert_eq!(core.rank(1).responsiveness, Responsiveness::Overdue);
    core.run(70, healthy);
    assert_eq!(core.rank(1), Rank::default());
}

#[test]
fn a_member_that_goes_down_leaves_probation() {
    let mut core = Core::new(2, &[]);
    core.run(5_000, |peer, _, _| 1 + 40 * peer as u64);
    assert_eq!(core.on_probation(), [node(1)]);
    core.members.down = Some(node(1));
    core.latencies.follow(OWN, &core.members);
    assert_eq!((core.on_probation(), core.latencies.distance_us(node(1))), (vec![], 41_000));
}

#[test]
fn hedges_are_a_twentieth_of_the_reads_after_the_first_hundred() {
    let mut latencies = Latencies::default();
    assert!(latencies.take_hedges(64) && !latencies.take_hedges(37) && latencies.take_hedges(36));
    let granted = (0..1_000).filter(|_| {
        latencies.earn_hedge();
        latencies.take_hedges(1)
    });
    assert_eq!(granted.count(), 50);
}
