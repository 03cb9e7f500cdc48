//! Latency-aware routing: one core's measurements of its peers, and the timeouts and the order that follow from them.
//!
//! The core times one read and one write per peer at a time. A round trip includes the peer's queue and pauses, and
//! for a write its disk. A `ClockRead` serves as a probe where no read is timed. As in outlier detection for load
//! balancers, peers keep their usual order and only outliers are skipped; ranking by latency, as Cassandra's dynamic
//! snitch does, would send all cores to the same peer.
//!
//! ```text
//!  limit      four times the lower median of the peers' smoothed round trips: one slow peer cannot raise it
//!  overdue    the timed read is older than the limit; such a peer is asked last
//!  probation  the time beyond the limit adds up and decays; the sum is large, and far above that of other peers
//!  distance   the shortest recent round trip; every timeout grows by it, and nearer zones are asked first
//! ```
//!
//! Invariant: these measurements change only the order in which replicas are asked and the time for which a request
//! waits, never a quorum. A peer on probation still gets every write.

#[cfg(test)]
mod tests;

use crate::base::ids::{NodeId, RequestId};
use crate::base::limits::Limits;
use crate::base::mutation::{Mutation, mutated};
use crate::placement::route::Routes;

/// The lowest limit of a read and of a write. Healthy disks vary more than healthy networks.
const LIMIT_US_MIN: [u64; 2] = [2_000, 10_000];
/// How many times the median a value must be to count as an outlier.
const OUTLIER: u64 = 4;
/// A peer is put on probation above this score, and released at half of it.
const PROBATION_US: u64 = 100_000;
/// The most that one request adds to a score, so that a single pause never leads to probation.
const SCORE_STEP_US_MAX: u64 = PROBATION_US / 2;
/// The highest score: probation ends at most three half-lives after the peer has recovered.
const SCORE_US_MAX: u64 = 4 * PROBATION_US;
/// The time constant of a score's decay, for a half-life of 2 s.
const DECAY_US: u64 = 2_885_000;
/// The interval at which limits and probations are recomputed.
const REVIEW_EVERY_US: u64 = 100_000;
/// A longer gap between two ticks is a stall of this core, for which it blames no peer.
const STALL_US: u64 = 30_000;
/// A peer that gets requests or was late recently is timed at least this often.
const PROBE_BUSY_US: u64 = 30_000;
/// Every peer is probed this often. A large cluster takes longer, so that an idle core sends 100 probes a second.
const PROBE_IDLE_US: u64 = 1_000_000;
const PROBE_PER_PEER_US: u64 = 10_000;
const PROBES_PER_TICK_MAX: usize = 8;
/// A peer's distance is the shortest round trip of the last one or two such periods.
const DISTANCE_WINDOW_US: u64 = 10_000_000;
const DISTANCE_US_MAX: u64 = 500_000;
/// Zones are equally near unless one is farther by a quarter and this much.
const NEAR_US: u64 = 3_000;
/// Each read earns a twentieth of a hedge, and a core saves up to a hundred hedges.
const READS_PER_HEDGE: usize = 20;
const HEDGES_SAVED_MAX: usize = 100;

/// The kinds of requests whose round trips are comparable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Timing {
    /// The peer replies from memory.
    Read,
    /// The peer replies after a commit.
    Write,
}

/// A peer's responsiveness, the best first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Responsiveness {
    #[default]
    Normal,
    /// On probation here, or demoted.
    Slow,
    Overdue,
}

/// The order in which replicas are asked, the lowest first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank {
    pub(crate) responsiveness: Responsiveness,
    /// 0 in the nearest zones.
    tier: u8,
}

/// The measurements of one kind of request to one peer.
#[derive(Debug, Default)]
struct Stopwatch {
    /// The request that is being timed, and when it was sent.
    timed: Option<(RequestId, u64)>,
    smoothed_us: Option<u64>,
    /// `None` until some peer was measured.
    limit_us: Option<u64>,
}

#[derive(Debug)]
struct Peer {
    node: NodeId,
    zone: Option<u16>,
    is_up: bool,
    /// Indexed by [`Timing`].
    stopwatches: [Stopwatch; 2],
    /// The shortest round trips of the current and the previous period, and the start of the current one.
    shortest_us: Option<[u64; 2]>,
    window_us: u64,
    tier: u8,
    /// The decaying sum of the time by which replies were late.
    score_us: u64,
    /// When the score last grew. A request that was sent before has waited for the same pause.
    scored_us: u64,
    is_on_probation: bool,
    /// Replies to probes since the peer came up. The first includes the time to connect.
    probe_replies: u32,
    /// A request was sent since one was last timed.
    has_untimed: bool,
    /// When a request was last timed, and a probe was last sent.
    timed_us: u64,
    probed_us: Option<u64>,
    /// When it last replied to anything.
    replied_us: u64,
}

impl Peer {
    fn new(node: NodeId) -> Self {
        Self {
            node,
            zone: None,
            is_up: false,
            stopwatches: Default::default(),
            shortest_us: None,
            window_us: 0,
            tier: 0,
            score_us: 0,
            scored_us: 0,
            is_on_probation: false,
            probe_replies: 0,
            has_untimed: false,
            timed_us: 0,
            probed_us: None,
            replied_us: 0,
        }
    }

    fn distance_us(&self) -> Option<u64> {
        self.shortest_us.map(|[now, before]| now.min(before).min(DISTANCE_US_MAX))
    }

    fn note_distance(&mut self, took_us: u64, now_us: u64) {
        let [current, previous] = self.shortest_us.get_or_insert([took_us; 2]);
        if now_us >= self.window_us + DISTANCE_WINDOW_US {
            *previous = *current;
            *current = took_us;
            self.window_us = now_us;
        }
        *current = took_us.min(*current);
    }

    fn start(&mut self, timing: Timing, request: RequestId, now_us: u64) {
        let timed = &mut self.stopwatches[timing as usize].timed;
        if timed.is_none() {
            *timed = Some((request, now_us));
            self.timed_us = now_us;
            self.has_untimed = false;
        }
    }

    fn note_round_trip(&mut self, timing: Timing, sent_us: u64, now_us: u64) {
        let took_us = now_us - sent_us;
        let Stopwatch { smoothed_us, limit_us, .. } = &mut self.stopwatches[timing as usize];
        // The gain of TCP's estimator (RFC 6298).
        *smoothed_us = Some(smoothed_us.map_or(took_us, |before_us| (7 * before_us + took_us) / 8));
        let late_us = limit_us.map_or(0, |limit_us| took_us.saturating_sub(limit_us));
        if late_us > 0 && sent_us >= self.scored_us {
            self.score_us = SCORE_US_MAX.min(self.score_us + late_us.min(SCORE_STEP_US_MAX));
            self.scored_us = now_us;
        }
    }

    fn is_probe_due(&self, now_us: u64, idle_us: u64, limits: &Limits) -> bool {
        let Some(probed_us) = self.probed_us else { return true };
        let is_busy = self.score_us > PROBATION_US / 10 || self.has_untimed;
        let idle_us = if self.probe_replies < 2 { PROBE_IDLE_US } else { idle_us };
        now_us >= probed_us + idle_us
            || match self.stopwatches[Timing::Read as usize].timed {
                // The reply may be lost, and only a later one ends the wait.
                Some((_, sent_us)) => now_us >= sent_us.max(probed_us) + limits.reroute_after_us + self.slack_us(),
                None => is_busy && now_us >= self.timed_us + PROBE_BUSY_US,
            }
    }

    fn slack_us(&self) -> u64 {
        self.distance_us().unwrap_or(DISTANCE_US_MAX)
    }
}

/// One core's measurements of all other members. A node that is not among them has the fixed timeouts of [`Limits`].
#[derive(Debug, Default)]
pub(crate) struct Latencies {
    /// Ascending by node.
    peers: Vec<Peer>,
    own_zone: Option<u16>,
    /// The lower median of the peers' distances, and at least the distance of the nearest other zone: a write needs it.
    typical_us: u64,
    ticked_us: u64,
    reviewed_us: u64,
    /// The next tick adopts the routes without waiting for the next review.
    pub(crate) has_new_routes: bool,
    /// The hedges spent and not earned back yet, in reads.
    hedge_debt: usize,
    /// How often a peer was put on probation.
    pub(crate) probations: u64,
}

impl Latencies {
    fn peer(&self, node: NodeId) -> Option<&Peer> {
        self.peers.binary_search_by_key(&node, |peer| peer.node).ok().map(|at| &self.peers[at])
    }

    fn peer_mut(&mut self, node: NodeId) -> Option<&mut Peer> {
        self.peers.binary_search_by_key(&node, |peer| peer.node).ok().map(|at| &mut self.peers[at])
    }

    /// Adopts the members, their zones and their liveness.
    fn follow(&mut self, own: NodeId, routes: &dyn Routes) {
        self.own_zone = routes.zone(own);
        let mut before = std::mem::take(&mut self.peers).into_iter().peekable();
        let mut members: Vec<NodeId> = [routes.members(), routes.keepers()].concat();
        members.sort_unstable();
        members.dedup();
        for node in members.into_iter().filter(|node| *node != own) {
            while before.next_if(|peer| peer.node < node).is_some() {}
            let peer = before.next_if(|peer| peer.node == node).unwrap_or_else(|| Peer::new(node));
            let zone = routes.zone(node);
            let is_up = routes.is_up(node);
            // A member that returns starts without a score, but is as far away as before.
            let peer =
                if is_up { peer } else { Peer { shortest_us: peer.shortest_us, tier: peer.tier, ..Peer::new(node) } };
            self.peers.push(Peer { zone, is_up, ..peer });
        }
    }

    /// Notes a request to a peer, and times it if it has a `timing` and no other request is being timed.
    pub(crate) fn on_request(&mut self, node: NodeId, request: RequestId, timing: Option<Timing>, now_us: u64) {
        let Some(peer) = self.peer_mut(node) else { return };
        peer.has_untimed = true;
        timing.into_iter().for_each(|timing| peer.start(timing, request, now_us));
    }

    /// Notes a reply. One that `is_refusal` was not served, so its round trip says nothing.
    pub(crate) fn on_reply(&mut self, node: NodeId, request: RequestId, timing: Timing, is_refusal: bool, now_us: u64) {
        let has_stalled = self.has_stalled(now_us);
        let Some(peer) = self.peer_mut(node) else { return };
        peer.replied_us = now_us;
        let timed = peer.stopwatches[timing as usize].timed.take_if(|(timed, _)| *timed == request);
        if let Some((_, sent_us)) = timed
            && !is_refusal
            && !has_stalled
        {
            peer.note_round_trip(timing, sent_us, now_us);
        }
    }

    /// Notes the reply to a probe that was sent at `sent_us`. It also ends the wait for an earlier read.
    pub(crate) fn on_probe_reply(&mut self, node: NodeId, sent_us: u64, now_us: u64) {
        let has_stalled = self.has_stalled(now_us);
        let (Some(peer), Some(took_us)) = (self.peer_mut(node), now_us.checked_sub(sent_us)) else { return };
        peer.replied_us = now_us;
        peer.note_distance(took_us, now_us);
        peer.probe_replies = peer.probe_replies.saturating_add(1);
        let timed = peer.stopwatches[Timing::Read as usize].timed.take_if(|(_, timed_us)| *timed_us <= sent_us);
        if timed.is_some() && !has_stalled {
            peer.note_round_trip(Timing::Read, sent_us, now_us);
        }
    }

    /// Whether a peer that is up has not replied after `since_us`.
    pub(crate) fn has_silent_peer(&self, since_us: u64) -> bool {
        self.peers.iter().any(|peer| peer.is_up && peer.replied_us <= since_us)
    }

    pub(crate) fn has_replied(&self, node: NodeId, since_us: u64) -> bool {
        self.peer(node).is_some_and(|peer| peer.replied_us > since_us)
    }

    /// The round trip to expect of a peer, if it has not replied after `since_us`.
    pub(crate) fn round_trip_if_silent(&self, node: NodeId, since_us: u64) -> Option<u64> {
        self.peer(node).filter(|peer| peer.replied_us <= since_us).map(Peer::slack_us)
    }

    fn has_stalled(&self, now_us: u64) -> bool {
        now_us > self.ticked_us + STALL_US
    }

    /// Stops timing the requests to a peer, because they may be lost.
    pub(crate) fn on_unreachable(&mut self, node: NodeId) {
        let stopwatches = self.peer_mut(node).into_iter().flat_map(|peer| &mut peer.stopwatches);
        stopwatches.for_each(|stopwatch| stopwatch.timed = None);
    }

    /// Updates limits and probations when that is due. Returns the peers to probe now, with the time as request id.
    pub(crate) fn on_tick(&mut self, own: NodeId, routes: &dyn Routes, now_us: u64, limits: &Limits) -> Vec<NodeId> {
        if self.has_stalled(now_us) {
            let stopwatches = self.peers.iter_mut().flat_map(|peer| &mut peer.stopwatches);
            stopwatches.for_each(|stopwatch| stopwatch.timed = None);
        }
        self.ticked_us = now_us;
        if std::mem::take(&mut self.has_new_routes) || now_us >= self.reviewed_us + REVIEW_EVERY_US {
            self.follow(own, routes);
            self.review_distances();
            self.review_limits();
            self.review_probations(now_us);
        }
        let idle_us = PROBE_IDLE_US.max(PROBE_PER_PEER_US * self.peers.len() as u64);
        let due = self.peers.iter_mut().filter(|peer| peer.is_up && peer.is_probe_due(now_us, idle_us, limits));
        let mut due: Vec<&mut Peer> = due.collect();
        due.sort_by_key(|peer| peer.probed_us);
        let probe = |peer: &mut Peer| {
            peer.probed_us = Some(now_us);
            peer.start(Timing::Read, RequestId(now_us), now_us);
            peer.node
        };
        due.into_iter().take(PROBES_PER_TICK_MAX).map(probe).collect()
    }

    /// Makes the next tick probe every peer.
    pub(crate) fn probe_all(&mut self) {
        self.peers.iter_mut().for_each(|peer| peer.probed_us = None);
    }

    fn review_limits(&mut self) {
        for (timing, least_us) in LIMIT_US_MIN.into_iter().enumerate() {
            let smoothed = |peer: &Peer| Some((peer.zone, peer.stopwatches[timing].smoothed_us?));
            let mut all: Vec<(Option<u16>, u64)> = self.peers.iter().filter_map(smoothed).collect();
            let usual_us = lower_median(all.iter().map(|(_, us)| *us));
            all.sort_unstable();
            for peer in &mut self.peers {
                // A peer as slow as the rest of its zone, or as the nearest other zone, is far away, not faulty.
                let zone =
                    &all[all.partition_point(|of| of.0 < peer.zone)..all.partition_point(|of| of.0 <= peer.zone)];
                let of_zone_us = if zone.len() > 1 { zone[(zone.len() - 1) / 2].1 } else { 0 };
                let far_us = if peer.zone == self.own_zone { of_zone_us } else { of_zone_us.max(self.typical_us) };
                peer.stopwatches[timing].limit_us = usual_us.map(|us| least_us.max(OUTLIER * us.max(far_us)));
            }
        }
    }

    fn review_distances(&mut self) {
        let elsewhere =
            self.peers.iter().filter(|peer| peer.is_up && peer.zone.is_some() && peer.zone != self.own_zone);
        let second_zone_us = elsewhere.filter_map(Peer::distance_us).min();
        self.typical_us =
            lower_median(self.peers.iter().filter_map(Peer::distance_us)).max(second_zone_us).unwrap_or(0);
        let mut zones: Vec<(u16, u64)> =
            self.peers.iter().filter_map(|peer| peer.zone.zip(peer.distance_us())).collect();
        // A zone is as near as its nearest member.
        zones.sort_unstable();
        zones.dedup_by_key(|(zone, _)| *zone);
        zones.sort_unstable_by_key(|(_, us)| *us);
        let mut tier = 0u8;
        let mut tier_us = zones.first().map_or(0, |(_, us)| *us);
        let mut tiers = Vec::new();
        for (zone, us) in zones {
            if us > tier_us + tier_us / 4 + NEAR_US {
                tier = tier.saturating_add(1);
                tier_us = us;
            }
            tiers.push((Some(zone), tier));
        }
        for peer in &mut self.peers {
            peer.tier = tiers.iter().find(|(zone, _)| *zone == peer.zone).map_or(tier, |(_, tier)| *tier);
        }
    }

    fn review_probations(&mut self, now_us: u64) {
        let passed_us = (now_us - std::mem::replace(&mut self.reviewed_us, now_us)).min(DECAY_US);
        let usual_us = lower_median(self.peers.iter().filter(|peer| peer.is_up).map(|peer| peer.score_us));
        let threshold_us = PROBATION_US.max(OUTLIER * usual_us.unwrap_or(0));
        for peer in &mut self.peers {
            let is_unanswered = |(_, sent_us): &mut (RequestId, u64)| now_us > *sent_us + 2 * DISTANCE_US_MAX;
            if let Some((_, sent_us)) = peer.stopwatches[Timing::Write as usize].timed.take_if(is_unanswered) {
                peer.note_round_trip(Timing::Write, sent_us, now_us);
            }
            let was_on_probation = peer.is_on_probation;
            peer.is_on_probation = peer.score_us > if was_on_probation { threshold_us / 2 } else { threshold_us };
            self.probations += u64::from(peer.is_on_probation && !was_on_probation);
            peer.score_us -= (peer.score_us * passed_us).div_ceil(DECAY_US);
        }
    }

    /// The place of a peer in the order in which replicas are asked.
    pub(crate) fn rank(&self, node: NodeId, is_demoted: bool, now_us: u64) -> Rank {
        let peer = self.peer(node);
        let is_overdue = peer.is_some_and(|peer| {
            let Stopwatch { timed, limit_us, .. } = &peer.stopwatches[Timing::Read as usize];
            timed.zip(*limit_us).is_some_and(|((_, sent_us), limit_us)| now_us > sent_us + limit_us)
        });
        let responsiveness = if is_overdue {
            Responsiveness::Overdue
        } else if is_demoted || peer.is_some_and(|peer| peer.is_on_probation) {
            Responsiveness::Slow
        } else {
            Responsiveness::Normal
        };
        Rank { responsiveness, tier: peer.map_or(0, |peer| peer.tier) }
    }

    /// The peers on probation, ascending.
    pub(crate) fn on_probation(&self) -> impl Iterator<Item = NodeId> {
        self.peers.iter().filter(|peer| peer.is_on_probation).map(|peer| peer.node)
    }

    /// The typical round trip to the peers when they are idle; 0 while it is unknown.
    pub(crate) fn typical_us(&self) -> u64 {
        if mutated(Mutation::TimeoutIgnoresRoundTrip) { 0 } else { self.typical_us }
    }

    /// The shortest recent round trip to a peer; 0 while it is unknown.
    pub(crate) fn distance_us(&self, node: NodeId) -> u64 {
        self.peer(node).and_then(Peer::distance_us).unwrap_or(0)
    }

    /// The time after which a request is rerouted from a peer. It never falls below the fixed timeout: an earlier
    /// fallback would store hints for writes that the other replicas have acknowledged anyway.
    pub(crate) fn timeout_us(&self, node: NodeId, timing: Timing, limits: &Limits) -> u64 {
        let least_us = limits.reroute_after_us;
        let Some(peer) = self.peer(node) else { return least_us };
        if mutated(Mutation::TimeoutIgnoresRoundTrip) {
            return least_us;
        }
        let limit_us = peer.stopwatches[timing as usize].limit_us.unwrap_or(0);
        // The upper bound leaves time for two more attempts within the default deadline.
        limit_us.clamp(least_us, 3 * least_us) + peer.slack_us()
    }

    /// The time after which a read that waits for a peer is hedged.
    pub(crate) fn hedge_after_us(&self, node: NodeId, limits: &Limits) -> u64 {
        let limit_us = self.peer(node).and_then(|peer| peer.stopwatches[Timing::Read as usize].limit_us);
        limit_us.unwrap_or(limits.ask_all_after_us)
    }

    /// Adds a read's share to the hedge budget.
    pub(crate) fn earn_hedge(&mut self) {
        self.hedge_debt = self.hedge_debt.saturating_sub(1);
    }

    /// Takes hedges for `reads` reads from the budget, if it has them. Unlimited hedging would double the load of an
    /// overloaded cluster ("The Tail at Scale", Dean and Barroso 2013).
    pub(crate) fn take_hedges(&mut self, reads: usize) -> bool {
        let debt = self.hedge_debt + reads * READS_PER_HEDGE;
        let is_granted = debt <= HEDGES_SAVED_MAX * READS_PER_HEDGE;
        if is_granted {
            self.hedge_debt = debt;
        }
        is_granted
    }
}

fn lower_median(values: impl Iterator<Item = u64>) -> Option<u64> {
    let mut values: Vec<u64> = values.collect();
    let middle = values.len().checked_sub(1)? / 2;
    Some(*values.select_nth_unstable(middle).1)
}
