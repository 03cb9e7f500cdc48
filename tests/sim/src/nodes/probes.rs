//! Probe writes: a steady trickle of SETs through every node, each of a new key.
//!
//! Bursts are too short for a core to judge its peers, and the history's checker does not notice a lost write once a
//! fallback has stood in. Probes keep the peers' round trips measured, and show in which zones a write was stored.

use std::collections::BTreeMap;

use annulus_cluster::data_plane::message::{Header, Message, WriteOutcome};
use annulus_object::Database;

use super::clients::Purpose;
use super::shape::{Scenario, zone_of};
use super::{Event, World};
use crate::checkers::{Promise, Violation};
use crate::clock::{Instant, MILLISECOND};

/// The time between two probes of the cluster.
const INTERVAL: Instant = 20 * MILLISECOND;
/// A probe's key is this and its number.
const KEY_PREFIX: &str = "trickle";

#[derive(Default)]
struct Probe {
    /// One bit for each zone that has coordinated it, and for each that has stored it.
    coordinated_in: u8,
    stored_in: u8,
    /// It was acknowledged while two zones answered in time, or during a rolling upgrade.
    must_last: bool,
}

#[derive(Default)]
pub(super) struct Probes {
    all: Vec<Probe>,
    /// The client of each node.
    clients: BTreeMap<usize, usize>,
    /// By the session and the request of the message that carries a copy.
    by_request: BTreeMap<(u64, u64), usize>,
    /// Probes are sent until then.
    until: Instant,
    pub has_seen_fault: bool,
    /// A client has sent FLUSHALL or FLUSHDB, which may delete probes.
    pub has_seen_flush: bool,
    /// The probes that got an error.
    pub failed: u64,
    pub violation: Option<Violation>,
}

impl Probes {
    /// Follows a message that a node sends. A coordinator stores its write before it replies (rule S4).
    pub(crate) fn on_sent(&mut self, node: usize, header: &Header, message: &Message<'_>) {
        let (request, zone) = ((header.session.0, header.request.0), 1 << zone_of(node));
        match *message {
            Message::Write { key, .. } | Message::WriteIfRoom { key, .. } => {
                let number = str::from_utf8(Database::split(key).1).ok().and_then(|key| key.strip_prefix(KEY_PREFIX));
                let Some(number) = number.and_then(|number| number.parse().ok()) else { return };
                self.by_request.insert(request, number);
                if self.all[number].coordinated_in == 0 {
                    self.all[number].coordinated_in = zone;
                    self.all[number].stored_in |= zone;
                }
            }
            Message::WriteReply(WriteOutcome::Stored { .. } | WriteOutcome::StoredBeside { .. }) => {
                self.by_request.get(&request).into_iter().for_each(|number| self.all[*number].stored_in |= zone);
            }
            _ => {}
        }
    }
}

impl World {
    pub(super) fn start_probes(&mut self, until: Instant) {
        self.probes.until = until;
        self.after(0, Event::Probe);
    }

    /// Sends a probe through the next node.
    pub(super) fn probe(&mut self) {
        if self.now + INTERVAL < self.probes.until {
            self.after(INTERVAL, Event::Probe);
        }
        let (number, serving) = (self.probes.all.len(), self.serving_nodes());
        let Some(&node) = number.checked_rem(serving.len()).map(|at| &serving[at]) else { return };
        let client = self.probes.clients.get(&node).copied().filter(|client| self.clients.is_connected(*client));
        let client = client.unwrap_or_else(|| self.add_visitor(node).0);
        self.probes.clients.insert(node, client);
        self.probes.all.push(Probe::default());
        self.send_command(client, &format!("SET {KEY_PREFIX}{number} 1"), Purpose::Trickle(number));
    }

    /// Whether all zones, or two that include the coordinator's, have had no fault.
    fn have_two_zones_answered(&self, probe: &Probe) -> bool {
        match self.shape.scenario {
            Scenario::Healthy => true,
            Scenario::FailingZone(zone) => !self.probes.has_seen_fault || probe.coordinated_in != 1 << zone,
            _ => false,
        }
    }

    pub(super) fn on_probe_reply(&mut self, number: usize, is_error: bool) {
        self.probes.failed += u64::from(is_error);
        self.probes.all[number].must_last = !is_error && self.upgrade.is_mixed();
        if is_error || !self.have_two_zones_answered(&self.probes.all[number]) {
            return;
        }
        self.tally.two_zone_writes += 1;
        let probe = &mut self.probes.all[number];
        probe.must_last = true;
        if probe.stored_in.count_ones() < 2 {
            let text = format!(
                "{KEY_PREFIX}{number} is acknowledged, and only zone {} has it",
                probe.stored_in.trailing_zeros()
            );
            self.probes.violation = Some(Violation::new(Promise::TwoZones, None, text));
        }
    }

    /// Reads the probes that must last, through a healed cluster.
    pub(super) fn read_probes(&mut self) -> Result<(), Violation> {
        let lasting: Vec<usize> = (0..self.probes.all.len()).filter(|it| self.probes.all[*it].must_last).collect();
        let (client, _) = self.add_visitor(0);
        for number in lasting {
            self.send_command(client, &format!("GET {KEY_PREFIX}{number}"), Purpose::TrickleRead(number));
        }
        self.wait_for_replies()
    }

    pub(super) fn on_probe_read(&mut self, number: usize, reply: &[u8]) {
        if reply != b"$1\r\n1\r\n" {
            let text = format!("{KEY_PREFIX}{number} was acknowledged, and reads as {}", reply.escape_ascii());
            self.probes.violation = Some(Violation::new(Promise::Kept, None, text));
        }
    }
}
