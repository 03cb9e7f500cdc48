//! The steps that a node takes on its own: contacting its seeds, setting its zone, and founding a cluster, with others
//! or alone.
//!
//! Invariant: a node sets its own role only as a founder, or as the first and only node that its map has ever had.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::membership::{Announced, Role, Zone};
use annulus_cluster::control_plane::node::{MapChange, NodeEvent, OtherFounding};
use annulus_cluster::placement::ring::Ring;

use super::founding::{self, FoundingStep};
use super::names::{LOOKUP_EVERY_US, Lookup, Wanted};
use super::own_address::OwnAddress;
use super::{Control, Host};
use crate::config::{ClusterConfig, Config, Seed};
use crate::node_meta;

/// How long the node waits for the seeds' names to resolve before it looks for the cluster without them.
const SEEDS_TIMEOUT_US: u64 = 3_000_000;
/// The interval at which a connected member resolves its seeds again: they may lead to members that it has lost.
const SEEDS_AGAIN_US: u64 = 30_000_000;
/// How long a founder tries to reach every address of a seed's name that has more addresses than there are founders.
const SURVEY_US: u64 = 30_000_000;
/// The delay between a founder's write of a long zone name and its join.
const ZONE_SPREAD_US: u64 = 2_000_000;
/// The interval between log lines of a waiting founder.
const LINE_US: u64 = 5_000_000;

/// A seed and its addresses.
#[derive(Debug)]
struct SeedLookup {
    seed: Seed,
    /// `None` where the seed is a name.
    literal: Option<SocketAddr>,
    lookup: Lookup,
}

impl SeedLookup {
    fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.literal.into_iter().chain(self.lookup.addresses().iter().copied())
    }
}

/// The state of joining: seeds, resolved names, and the pending zone.
#[derive(Debug)]
pub(super) struct Joiner {
    seeds: Vec<SeedLookup>,
    /// The seeds' addresses have changed since the control plane last received them.
    are_seeds_new: bool,
    has_joined: bool,
    begun_us: u64,
    asked_us: u64,
    zone: Option<Zone>,
    has_logged_zone: bool,
    /// When this founder wrote a zone that had to wait for all founders.
    zone_written_us: Option<u64>,
    wants_alone: bool,
    has_said_joining: bool,
    next_line_us: u64,
    announced: Announced,
    /// The resolved addresses of members that announce a host name.
    addresses: BTreeMap<NodeId, SocketAddr>,
    /// The last report on another founding.
    other_founding: Option<OtherFounding>,
    /// `None` unless this node is reached by a name.
    pub(super) own_address: Option<OwnAddress>,
}

impl Joiner {
    pub(super) fn new(config: &Config, cluster: &ClusterConfig, announced: Announced, now_us: u64) -> Self {
        let sought = |seed: &Seed| {
            let literal = seed.host.parse().ok().map(|ip| SocketAddr::new(ip, seed.peer_port()));
            SeedLookup { seed: seed.clone(), literal, lookup: Lookup::new(now_us) }
        };
        Self {
            seeds: cluster.seeds.iter().map(sought).collect(),
            are_seeds_new: true,
            has_joined: false,
            begun_us: now_us,
            asked_us: now_us,
            zone: cluster.zone,
            has_logged_zone: false,
            zone_written_us: None,
            wants_alone: cluster.seeds.is_empty() && announced.founding == 0,
            has_said_joining: false,
            next_line_us: now_us + LINE_US,
            announced,
            addresses: BTreeMap::new(),
            other_founding: None,
            own_address: OwnAddress::new(config, now_us),
        }
    }

    /// Starts to resolve the seeds that are host names.
    pub(super) fn ask_names(&self, host: &mut impl Host) {
        for (at, sought) in self.seeds.iter().enumerate().filter(|(_, sought)| sought.literal.is_none()) {
            host.resolve(Wanted::Seed(at), &sought.seed.host, sought.seed.peer_port());
        }
    }

    /// All addresses of all seeds.
    pub(super) fn seed_addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.seeds.iter().flat_map(SeedLookup::addresses)
    }

    /// This node's announcement.
    pub(super) fn announced(&self) -> &Announced {
        &self.announced
    }

    pub(super) fn set_announced(&mut self, announced: Announced) {
        self.announced = announced;
    }

    /// The address that a member's name last resolved to.
    pub(super) fn address(&self, node: NodeId) -> Option<SocketAddr> {
        self.addresses.get(&node).copied()
    }

    /// The address at which to look for a member next, round-robin among the addresses of its name.
    fn next_address(&mut self, node: NodeId, mut addresses: Vec<SocketAddr>) -> Option<SocketAddr> {
        addresses.sort_unstable();
        let next = *addresses.iter().find(|address| Some(**address) > self.address(node)).or(addresses.first())?;
        self.addresses.insert(node, next);
        Some(next)
    }

    /// When joining needs the next iteration.
    pub(super) fn next_due_us(&self) -> Option<u64> {
        (!self.has_joined).then_some(self.begun_us + SEEDS_TIMEOUT_US)
    }
}

impl<H: Host> Control<H> {
    /// Performs the steps that are due: own address, seeds, zone, recovery of a former id, and founding.
    pub(super) fn advance_join(&mut self) {
        let now_us = self.now().steady_us;
        self.follow_own_name(now_us);
        self.follow_members();
        self.seek(now_us);
        self.report_other_founding();
        let own = self.own;
        let Some(entry) = self.control.map().get(own) else { return };
        let (role, is_new, zone) = (entry.role(), entry.role_at().is_none(), entry.zone());
        self.joiner.zone = self.joiner.zone.filter(|wanted| *wanted != zone);
        // Members that are not known yet may be too old to decode a long zone.
        let has_owner = || self.control.map().iter().any(|(_, entry)| entry.role() == Role::Active);
        let knows_members = || self.joiner.announced.founding == 0 && has_owner();
        if self.joiner.zone.is_some_and(|zone| zone.since_version() == 0 || knows_members()) {
            self.enter_zone();
        }
        if self.maybe_return(now_us) {
            return;
        }
        let wanted = self.joiner.announced.founding;
        if wanted > 0 {
            return self.found(now_us, wanted);
        }
        let is_first = !self.outgoing.has_others() && self.control.map().stamps().count() == 1;
        if std::mem::take(&mut self.joiner.wants_alone) && is_new && is_first {
            tracing::info!("a cluster of one: others can join it");
            self.event(NodeEvent::Operate { node: own, change: MapChange::Join });
        } else if role == Role::Joining && !std::mem::replace(&mut self.joiner.has_said_joining, true) {
            tracing::info!(node = %own, "joining: this node owns no partitions until `annulus admin join {own}` makes it Active");
        }
    }

    /// Logs a node of another founding of this cluster, and refreshes the view when that report changes.
    fn report_other_founding(&mut self) {
        let other = self.control.other_founding();
        if other == self.joiner.other_founding.as_ref() {
            return;
        }
        match other {
            Some(other) => tracing::error!("{}", other.describe(self.now().unix_ms)),
            None => tracing::info!("no node of another founding answers any more"),
        }
        self.joiner.other_founding = other.cloned();
        self.outgoing.view_is_old();
    }

    /// Processes the results of name lookups.
    pub(super) fn take_names(&mut self) {
        while let Some((wanted, answer)) = self.host.next_resolved() {
            let now_us = self.now().steady_us;
            match (wanted, answer) {
                (Wanted::Node(node), Ok(addresses)) => {
                    if let Some(address) = self.joiner.next_address(node, addresses) {
                        self.outgoing.view_is_old();
                        self.event(NodeEvent::Resolved { node, address });
                    }
                }
                (Wanted::Node(node), Err(why)) => tracing::debug!(%node, why, "a member's name has no address"),
                (Wanted::Seed(at), answer) => {
                    let SeedLookup { seed, lookup, .. } = &mut self.joiner.seeds[at];
                    self.joiner.are_seeds_new |= lookup.on_answer(now_us, &seed.host, answer);
                }
                (Wanted::Own, answer) => {
                    if let Some(own) = &mut self.joiner.own_address {
                        own.on_answer(now_us, answer);
                    }
                }
            }
        }
    }

    /// Refreshes the view if a member changed its address without going down. That causes no effect, but the cores must
    /// dial the new address.
    fn follow_members(&mut self) {
        let view = self.node.view.get();
        let mut heard = self.control.detector().members();
        if heard.any(|member| view.member(member.node()).is_some_and(|shown| shown.address != Some(member.address()))) {
            self.outgoing.view_is_old();
        }
    }

    /// Writes the configured zone into the map, if the safety checks allow it: like any membership change, it moves
    /// data.
    fn enter_zone(&mut self) {
        let Some(zone) = self.joiner.zone else { return };
        let change = MapChange::Zone(zone);
        match self.control.may_change(self.own, change, self.routing.ring().wanted()) {
            Ok(()) => self.event(NodeEvent::Operate { node: self.own, change }),
            Err(refusal) if !std::mem::replace(&mut self.joiner.has_logged_zone, true) => {
                tracing::warn!(zone = zone.name(), %refusal, "the configured zone is not in force yet");
            }
            Err(_) => {}
        }
    }

    /// Looks for the cluster at the seeds.
    fn seek(&mut self, now_us: u64) {
        let joiner = &mut self.joiner;
        let is_complete = joiner.seeds.iter().all(|sought| sought.addresses().next().is_some());
        let is_late = now_us >= joiner.begun_us + SEEDS_TIMEOUT_US;
        if joiner.are_seeds_new && (is_complete || is_late || joiner.has_joined) {
            (joiner.are_seeds_new, joiner.has_joined) = (false, true);
            let seeds: Vec<SocketAddr> = joiner.seed_addresses().collect();
            self.event(NodeEvent::Join { seeds: &seeds });
        }
        let is_waiting = self.control.detector().member_count() == 0 || self.joiner.announced.founding > 0;
        if now_us >= self.joiner.asked_us + if is_waiting { LOOKUP_EVERY_US } else { SEEDS_AGAIN_US } {
            self.joiner.asked_us = now_us;
            // A connected node rarely sends join requests, unless its seeds are new.
            self.joiner.are_seeds_new |= self.is_surveying(now_us);
            self.joiner.ask_names(&mut self.host);
        }
    }

    /// Whether this founder has yet to hear from an address of a name that stands for many nodes. New nodes that start
    /// together find each other through that name, and must not found the cluster a second time before they have met
    /// its members.
    fn is_surveying(&self, now_us: u64) -> bool {
        let (founders, detector) = (usize::from(self.joiner.announced.founding), self.control.detector());
        let is_known = |address: &SocketAddr| {
            let mut members = detector.members().filter(|member| self.control.map().get(member.node()).is_some());
            *address == detector.identity().address() || members.any(|member| member.address() == *address)
        };
        let mut names = self.joiner.seeds.iter().map(|sought| sought.lookup.addresses());
        founders > 0
            && now_us < self.joiner.begun_us + SURVEY_US
            && names.any(|addresses| addresses.len() > founders && !addresses.iter().all(is_known))
    }

    /// Writes a founder's long zone, and is true while gossip spreads it. The first ring should have all zones.
    fn spreads_zone(&mut self, now_us: u64) -> bool {
        if self.joiner.zone.is_some() && self.joiner.zone_written_us.is_none() {
            self.joiner.zone_written_us = Some(now_us);
            self.enter_zone();
        }
        self.joiner.zone_written_us.is_some_and(|written_us| now_us < written_us + ZONE_SPREAD_US)
    }

    /// Performs the next step of founding.
    fn found(&mut self, now_us: u64, wanted: u8) {
        let own = self.own;
        match founding::step(self.control.map(), own, wanted, |node| self.control.is_up(node)) {
            FoundingStep::Wait { seen } => {
                self.node.note_founding(Some((seen, wanted)));
                if now_us >= self.joiner.next_line_us {
                    self.joiner.next_line_us = now_us + LINE_US;
                    tracing::info!("founding: {seen} of {wanted} nodes seen");
                }
            }
            FoundingStep::Join if self.is_surveying(now_us) || self.spreads_zone(now_us) => {}
            FoundingStep::Join => {
                tracing::info!("founding: all {wanted} nodes seen, this one is Active now");
                let founders = founding::chosen(self.control.map(), own, wanted, |node| self.control.is_up(node));
                self.balance_for_founders(founders);
                self.event(NodeEvent::Operate { node: own, change: MapChange::Join });
            }
            FoundingStep::Done => {
                self.finalize_new_cluster();
                self.end_founding("the cluster is founded");
            }
            FoundingStep::Late => {
                (self.awaits_map, self.is_founder) = (true, false);
                self.users.await_table(&self.node);
                self.end_founding("the cluster was founded without this node, which stays Joining");
            }
        }
    }

    fn end_founding(&mut self, what: &str) {
        let (partitions, copies) = (self.routing.ring().partitions(), self.node.config.quorums.copies);
        let ring = Ring::of(self.control.map(), partitions, copies);
        // The first ring: no other node has data that this node lacks.
        let (founding, fingerprint) = (0, ring.fingerprint().0);
        let saved = node_meta::save(&self.meta, |meta| {
            (meta.cluster.founding, meta.cluster.ring) = (founding, fingerprint);
        });
        if let Err(error) = saved {
            tracing::error!(%error, "this node cannot store that the cluster is founded");
            return;
        }
        tracing::info!("{what}");
        self.routing.on_ring(ring);
        self.take_ring(true);
        self.announce(|announced| announced.founding = 0);
        self.outgoing.view_is_old();
        self.node.note_founding(None);
    }
}
