//! The failure detector's adaptive timeouts, which depend on the cluster's size, measured round-trip times and local
//! stalls.
//!
//! An update must reach every member, and a suspect must learn of the suspicion and refute it. Both take O(log n)
//! gossip rounds, so the retransmission count and the suspicion timeout grow logarithmically too.
//!
//! foca does not allow its probe timeouts to change. But we run its timers, so this module decides a timer's duration
//! when foca sets it, overriding foca's configuration.
//!
//! Invariant: a probe waits at least as long for indirect acks as for the direct ack.

use std::num::{NonZeroU8, NonZeroUsize};
use std::time::Duration;

use foca::{Config, PeriodicParams, Timer};

use super::codec::{Glance, Kind};
use super::identity::Identity;
use super::round_trips::RoundTrips;
use crate::base::ids::NodeId;
use crate::base::limits::ControlLimits;

/// The direct probe's timeout as a multiple of the measured round-trip time. Indirect probes follow.
const TRIPS_PER_WAIT: u64 = 3;

/// The inputs from which timeouts are computed.
#[derive(Debug)]
pub(super) struct Pace {
    limits: ControlLimits,
    /// The bit length of the member count: its base-2 logarithm plus one.
    bits: u32,
    /// This node counts as recently stalled until this time.
    stalled_until_us: u64,
    trips: RoundTrips,
    /// The member probed last. The next probe waits for the end of this one.
    probed: Option<NodeId>,
}

impl Pace {
    pub(super) fn new(limits: ControlLimits) -> Self {
        let trips = RoundTrips::new(limits.members_max);
        Self { limits, bits: 1, stalled_until_us: 0, trips, probed: None }
    }

    /// Sets the member count, this node included. Returns true if that changes the configuration.
    pub(super) fn on_size(&mut self, members: usize) -> bool {
        let bits = members.clamp(1, self.limits.paced_members_max).ilog2() + 1;
        std::mem::replace(&mut self.bits, bits) != bits
    }

    /// foca's configuration for the current size. Durations that [`Pace::delay_us`] overrides are only valid
    /// placeholders.
    pub(super) fn config(&self) -> Config {
        let count = |count: usize| NonZeroUsize::new(count).expect("not 0");
        let every = |us: u64, members: usize| PeriodicParams {
            frequency: Duration::from_micros(us),
            num_members: count(members),
        };
        let limits = &self.limits;
        Config {
            probe_period: Duration::from_micros(limits.probe_period_us),
            probe_rtt: Duration::from_micros(limits.probe_wait_us),
            num_indirect_probes: count(usize::from(limits.indirect_probes)),
            max_transmissions: NonZeroU8::new(self.transmissions()).expect("not 0"),
            suspect_to_down_after: Duration::from_micros(limits.probe_period_us),
            remove_down_after: Some(Duration::from_micros(limits.forget_down_us)),
            max_packet_size: count(detector_bytes_max(limits)),
            notify_down_members: true,
            periodic_announce: Some(every(limits.announce_every_us, 1)),
            periodic_announce_to_down_members: Some(every(self.announce_down_us(), 1)),
            // We schedule gossip ourselves, because map updates piggyback on it.
            periodic_gossip: None,
        }
    }

    /// How many times a node retransmits an update.
    pub(super) fn transmissions(&self) -> u8 {
        u8::try_from(2 + self.bits * 3 / 2).expect("a logarithm is small")
    }

    /// The interval between announcements to dead members. It is short in a small cluster, which must heal quickly; in
    /// a large one, some node is always trying.
    fn announce_down_us(&self) -> u64 {
        self.limits.announce_every_us / 32 * u64::from(self.bits)
    }

    /// The duration of this timer.
    pub(super) fn delay_us(&self, timer: &Timer<Identity>, asked: Duration, now_us: u64) -> u64 {
        match timer {
            Timer::SendIndirectProbe { probed_id, .. } => self.probe_wait_us(Some(probed_id.node())),
            Timer::ProbeRandomMember(_) => self.probe_period_us(self.probed),
            Timer::ChangeSuspectToDown { member_id, .. } => self.suspicion_us(Some(member_id.node()), now_us),
            _ => u64::try_from(asked.as_micros()).unwrap_or(u64::MAX / 2),
        }
    }

    /// The direct probe's timeout for a member, or for a typical member if `None`.
    fn probe_wait_us(&self, node: Option<NodeId>) -> u64 {
        let trip_us = node.map_or_else(|| self.trips.usual_us(), |node| self.trips.trip_us(node));
        (trip_us * TRIPS_PER_WAIT).clamp(self.limits.probe_wait_us, self.limits.probe_wait_us_max)
    }

    /// The timeout of the indirect probes for the member probed last.
    pub(super) fn indirect_wait_us(&self) -> u64 {
        self.indirect_wait_of_us(self.probed)
    }

    fn indirect_wait_of_us(&self, node: Option<NodeId>) -> u64 {
        (self.limits.probe_period_us - self.limits.probe_wait_us).max(self.probe_wait_us(node))
    }

    /// The time from the probe of a member to the next probe.
    fn probe_period_us(&self, node: Option<NodeId>) -> u64 {
        self.probe_wait_us(node) + self.indirect_wait_of_us(node)
    }

    /// The suspicion timeout. It doubles after a local stall, during which a refutation may have been missed.
    fn suspicion_us(&self, node: Option<NodeId>, now_us: u64) -> u64 {
        let factor = if now_us < self.stalled_until_us { 2 } else { 1 };
        factor * self.probe_period_us(node) * u64::from(self.bits * 6).max(20) / 5
    }

    /// The suspicion timeout of a typical member without a stall: 4 periods in a small cluster, 12 with 1,000 nodes.
    pub(super) fn calm_suspicion_us(&self) -> u64 {
        self.suspicion_us(None, u64::MAX)
    }

    /// Records a local stall: this node's timers fired late.
    pub(super) fn on_stall(&mut self, now_us: u64) {
        self.stalled_until_us = now_us + self.limits.stall_memory_us;
    }

    /// Records an outgoing message, to measure round-trip times.
    pub(super) fn on_sent(&mut self, to: Identity, bytes: &[u8], now_us: u64) {
        if let Some(Glance { kind: Kind::Ping, probe, .. }) = Glance::at(bytes) {
            self.trips.on_probe(to, probe, now_us);
            self.probed = Some(to.node());
        }
    }

    /// Records an incoming message, to measure round-trip times.
    pub(super) fn on_received(&mut self, glance: &Glance, now_us: u64) {
        self.trips.on_received(glance, now_us);
    }
}

/// The room left in a datagram beside its header and the map updates.
pub(super) fn detector_bytes_max(limits: &ControlLimits) -> usize {
    limits.datagram_bytes_max - limits.news_bytes - crate::control_plane::datagram::HEADER_BYTES
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use foca::Timer;

    use super::{Glance, Identity, Kind, Pace};
    use crate::base::ids::NodeId;
    use crate::base::limits::ControlLimits;

    const SECOND: u64 = 1_000_000;

    fn member(number: u64) -> Identity {
        Identity::new(NodeId::new(number), 1, "10.0.0.1:1".parse().unwrap())
    }

    /// Direct wait, period and suspicion, as foca's timers get them when a member is probed.
    fn waits(pace: &mut Pace, number: u64, now_us: u64) -> [u64; 3] {
        pace.probed = Some(NodeId::new(number));
        let (probed_id, member_id) = (member(number), member(number));
        [
            Timer::SendIndirectProbe { probed_id, token: 0 },
            Timer::ProbeRandomMember(0),
            Timer::ChangeSuspectToDown { member_id, incarnation: 0, token: 0 },
        ]
        .map(|timer| pace.delay_us(&timer, Duration::ZERO, now_us))
    }

    #[test]
    fn paces_grow_with_the_logarithm_of_the_cluster() {
        let mut pace = Pace::new(ControlLimits::default());
        let mut rows = Vec::new();
        for members in [1, 3, 10, 100, 1000] {
            pace.on_size(members);
            rows.push((
                members,
                pace.transmissions(),
                pace.calm_suspicion_us() / 100_000,
                pace.announce_down_us() / SECOND,
            ));
        }
        // Members, transmissions, tenths of a second, seconds.
        assert_eq!(rows, [(1, 3, 40, 0), (3, 5, 40, 1), (10, 8, 48, 3), (100, 12, 84, 6), (1000, 17, 120, 9)]);
        assert!(!pace.on_size(1001) && pace.on_size(1024));
    }

    #[test]
    fn a_member_that_is_far_away_gets_more_time_and_others_do_not() {
        let mut pace = Pace::new(ControlLimits::default());
        for (number, us) in [(1, 2_000), (1, 2_000), (2, 600_000), (2, 2 * SECOND), (1, 3_000), (3, 60 * SECOND)] {
            pace.trips.on_probe(member(number), 1, 0);
            pace.on_received(&Glance { kind: Kind::Ack, probe: 1, sender: member(number) }, us);
        }
        assert_eq!(waits(&mut pace, 1, 0), [SECOND / 2, SECOND, 4 * SECOND]);
        assert_eq!(waits(&mut pace, 2, 0), [1_800_000, 3_600_000, 14_400_000]);
        assert_eq!(waits(&mut pace, 3, 0), [3 * SECOND, 6 * SECOND, 24 * SECOND], "there is a limit");
    }

    #[test]
    fn after_a_stall_suspects_have_twice_the_time() {
        let mut pace = Pace::new(ControlLimits::default());
        pace.on_stall(10 * SECOND);
        assert_eq!(waits(&mut pace, 1, 40 * SECOND - 1)[2], 8 * SECOND);
        assert_eq!(waits(&mut pace, 1, 40 * SECOND)[2], 4 * SECOND);
    }
}
