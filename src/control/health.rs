//! Health reports: once a second, each member sends its condition to every other member.
//!
//! Reports use the TCP links of the data plane, so their arrival proves more than gossip over UDP can. They also carry
//! the watermarks of `rollback` and the votes of `demotion`. Members below protocol version 7 send none, and count as healthy while requests reach
//! them.
//!
//! Invariant: no request goes to a member until both nodes have checked each other's watermarks, and this node knows of
//! every FLUSHALL that the member has reported. A restored node would otherwise serve flushed keys until gossip reaches
//! it. Nor does a request go to a member whose replication factor differs by more than one (rule N4).

mod broken_links;
mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use annulus_cluster::base::feature::Feature;
use annulus_cluster::base::ids::NodeId;
use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::control_plane::control_message::write_health;
use annulus_cluster::control_plane::datagram::{BadDatagram, Datagram};
use annulus_cluster::control_plane::flushall::dead_to;
use annulus_cluster::control_plane::membership::Role;
use annulus_cluster::control_plane::node::NodeEffect;
use annulus_cluster::placement::route::Routes;
use annulus_cluster::rebalance::replica_states::HEALTH_SINCE_VERSION;
use annulus_object::Clock;

use super::demotion::{self, Demotion};
use super::rollback::{Watermark, Watermarks};
use super::{Control, Host};
use crate::bugs;
use crate::commands::admin::changes::name_of;
use crate::config::WhenCutOff;
use crate::node::view::health::{CoreCondition, Fault, Health, OTHER_SECRET, TreeHealth};
use broken_links::BrokenLinks;
pub(super) use report::CopiesReport;
use report::{Condition, Report};

/// The report interval in a small cluster, and its share per member in a large one: a node sends at most 100 a second.
const PERIOD_US: u64 = 1_000_000;
const PERIOD_PER_MEMBER_US: u64 = 10_000;
/// A member is unresponsive after this many periods without a report.
const PERIODS_MISSED_MAX: u64 = 5;
/// The wall clock has jumped when it moves this far against the monotonic one.
const CLOCK_JUMP_MS: u64 = 1_000;

/// A member that is live in the failure detector.
#[derive(Debug, Default)]
struct Peer {
    /// When its last report arrived; before the first, when it was first seen live.
    reported_us: u64,
    condition: Option<Condition>,
    /// This node's watermark as that member last reported it.
    told: Watermark,
    /// The last FLUSHALL that it has reported.
    flushed: Clock,
    /// Both nodes have checked each other's watermarks since the member was last unreachable.
    is_checked: bool,
    /// Its generation and address in gossip. One of them changes when another process takes over.
    process: Option<(u32, SocketAddr)>,
    /// The routes have it as up.
    is_routed: bool,
    is_report_due: bool,
    /// Its current process has sent a report, so it accepts reports, even if the map still has its older version.
    has_reported: bool,
    /// Some core of this node has it on probation, and some core of it has this node on probation.
    is_slow: bool,
    finds_slow: bool,
    /// It has confirmed that this node drains.
    knows_of_drain: bool,
}

impl Peer {
    fn is_draining(&self) -> bool {
        self.condition.as_ref().is_some_and(|condition| condition.is_draining)
    }
}

/// A member counts as having another secret for so long after a wrong signature.
const WRONG_SIGNATURE_US: u64 = 60_000_000;

/// The state of the reports.
#[derive(Debug, Default)]
pub(super) struct Reports {
    peers: BTreeMap<NodeId, Peer>,
    marks: Watermarks,
    /// This node's newest persisted watermark, and the one being written.
    stored: Watermark,
    storing: Option<Watermark>,
    next_us: u64,
    /// The wall clock minus the monotonic clock, at the last period.
    clock_offset_ms: Option<u64>,
    /// This node's condition as last reported.
    own: Condition,
    /// The members for which this node had hints a period ago. A hint that is delivered sooner is not a fault. `None`
    /// until the cores have counted the hints found at startup, which may be old.
    had_hints_for: Option<Vec<NodeId>>,
    demotion: Demotion,
    broken_links: BrokenLinks,
    /// The time of the last wrong signature from each member's address.
    wrong_signatures: BTreeMap<NodeId, u64>,
    pub(super) health: Health,
}

impl Reports {
    /// Resumes from the persisted watermarks. A node that `is_refilling` bootstraps anyway, whatever it has lost.
    pub(super) fn new(host: &mut impl Host, is_refilling: bool, demotion: Demotion) -> Self {
        let mut marks = host.read_watermarks().and_then(|bytes| Watermarks::decode(&bytes)).unwrap_or_default();
        let (stored, unix_ms) = (marks.own(), host.now().unix_ms);
        if is_refilling {
            marks.account_for(stored, unix_ms);
            host.write_watermarks(marks.encode());
        } else {
            marks.begin_run(unix_ms);
        }
        Self { storing: is_refilling.then(|| marks.own()), marks, stored, demotion, ..Self::default() }
    }

    pub(super) fn next_due_us(&self) -> Option<u64> {
        self.has_peers().then_some(self.next_us)
    }

    pub(super) fn has_peers(&self) -> bool {
        !self.peers.is_empty()
    }

    /// A member's last report on the replication factor, if that is from its current process and requests reach it.
    pub(super) fn copies_of(&self, node: NodeId) -> Option<CopiesReport> {
        self.peers.get(&node).filter(|peer| peer.is_routed && peer.has_reported)?.condition.as_ref()?.copies
    }

    fn period_us(&self) -> u64 {
        PERIOD_US.max(PERIOD_PER_MEMBER_US * self.peers.len() as u64)
    }

    fn is_fresh(&self, peer: &Peer, now_us: u64) -> bool {
        now_us - peer.reported_us < PERIODS_MISSED_MAX * self.period_us()
    }
}

impl<H: Host> Control<H> {
    /// Handles a member's report.
    pub(super) fn on_health_report(&mut self, from: NodeId, bytes: &[u8]) {
        let Some(report) = Report::read(bytes).filter(|_| from != self.own) else { return };
        if !self.reports.marks.includes(report.seen) && !mutated(Mutation::RollbackUnnoticed) {
            tracing::warn!(member = %from, "this data directory went back in time: a member has seen a later state of it");
            self.start_over(report.incarnation.max(self.node.incarnation()));
            self.users.replication.mark_stale();
            self.reports.marks.account_for(report.seen, self.now().unix_ms);
            self.reports.next_us = 0;
        }
        self.merge_losses(report.condition.losses);
        let now_us = self.now().steady_us;
        let Reports { peers, marks, .. } = &mut self.reports;
        let (peer, seen) = (peers.entry(from).or_default(), marks.members.entry(from).or_default());
        // Otherwise the member has restarted or was rolled back. It can tell which once it receives `seen`.
        let passes = report.own.follows(*seen) || report.checked == *seen;
        // Members begin new runs without a restart too, which must not interrupt requests.
        peer.is_checked = passes || peer.is_checked && report.own.has_later_run(*seen);
        if passes {
            *seen = report.own;
        }
        peer.is_report_due |= report.wants_reply || !passes || peer.is_draining() != report.condition.is_draining;
        peer.knows_of_drain = report.knows_of_drain;
        (peer.has_reported, peer.flushed, peer.finds_slow) = (true, report.flushed, report.finds_slow);
        (peer.reported_us, peer.told, peer.condition) = (now_us, report.seen, Some(report.condition));
    }

    /// Handles a change of a member's reachability. The member may have been rolled back while unreachable.
    pub(super) fn on_liveness(&mut self, node: NodeId, is_up: bool) {
        let now_us = self.now().steady_us;
        let peer = self.reports.peers.entry(node).or_insert(Peer { reported_us: now_us, ..Peer::default() });
        peer.is_checked &= is_up;
        peer.is_report_due |= is_up;
        if !is_up {
            self.reports.marks.end_run(self.now().unix_ms);
        }
    }

    /// Notes a datagram that a member has signed with another secret. Its source proves nothing, so only the log and the
    /// status use it.
    pub(super) fn check_signature(&mut self, datagram: &[u8]) {
        let Some(sender) = self.host.last_sender() else { return };
        let view = self.node.view.get();
        let Some(member) = view.members.iter().find(|member| member.address == Some(sender)) else { return };
        if self.control.is_heard(member.node) {
            self.reports.wrong_signatures.remove(&member.node);
        } else if let Some(secrets) = self.node.secrets.get()
            && matches!(Datagram::open(datagram, &secrets.gossip()), Err(BadDatagram::Foreign))
        {
            self.reports.wrong_signatures.insert(member.node, self.now().steady_us);
        }
    }

    /// Persists the watermarks, sends the reports that are due, and updates routes and health.
    pub(super) fn go_on_reporting(&mut self) {
        self.route_to_checked_members();
        let now_us = self.now().steady_us;
        let is_time = now_us >= self.reports.next_us && !self.reports.peers.is_empty();
        if is_time {
            self.reports.next_us = now_us + self.reports.period_us();
            self.store_marks();
        }
        // Send the new watermark as soon as it is persisted. A hanging disk must not delay the reports.
        let is_stored = self.take_stored_mark();
        let own = self.own_condition(is_time);
        let is_due = is_stored || is_time && self.reports.storing != Some(self.reports.marks.own());
        let is_due = is_due || own != self.reports.own;
        self.reports.own = own;
        self.send_reports(is_due);
        let mut broken_links = std::mem::take(&mut self.reports.broken_links);
        let mut health = self.assess(&mut broken_links, now_us);
        self.reports.broken_links = broken_links;
        health.drain_wait = self.drain_wait(&health);
        health.catching_up = self.catching_up(&health);
        if health != self.reports.health {
            self.tell_health(&health);
            self.reports.health = health;
            self.outgoing.view_is_old();
        }
    }

    /// Whether every member that could confirm this node's drain has done so.
    pub(super) fn knows_everyone_of_drain(&self) -> bool {
        let can_confirm = |node: NodeId, peer: &Peer| {
            let has_drains = peer.condition.as_ref().is_some_and(|condition| !condition.version.is_empty());
            has_drains && peer.is_routed && self.reports.health.answers(node)
        };
        self.reports.peers.iter().all(|(node, peer)| peer.knows_of_drain || !can_confirm(*node, peer))
    }

    fn sends_reports(&self, node: NodeId) -> bool {
        self.common_version(node).is_some_and(|version| version >= HEALTH_SINCE_VERSION)
            || self.reports.peers.get(&node).is_some_and(|peer| peer.has_reported)
    }

    fn route_to_checked_members(&mut self) {
        let mut peers = std::mem::take(&mut self.reports.peers);
        for member in self.control.detector().members() {
            let Some(peer) = peers.get_mut(&member.node()) else { continue };
            let process = (member.generation(), member.address());
            if peer.process.replace(process).is_some_and(|before| before != process) {
                (peer.is_checked, peer.is_report_due, peer.has_reported) = (false, true, false);
                peer.condition.iter_mut().for_each(|condition| condition.is_draining = false);
            }
        }
        for (&node, peer) in &mut peers {
            // A FLUSHALL in progress interrupts no route: it is answered only when every member knows of it.
            let is_ready = peer.is_checked && (peer.is_routed || dead_to(self.control.map().flushes()) >= peer.flushed);
            // A step of the replication factor interrupts no route either, but a node that returns has to catch up first.
            let reported = peer.condition.as_ref().and_then(|condition| condition.copies);
            let copies = reported.map_or(self.node.config.quorums.copies, |report| report.copies);
            let is_ready = is_ready && copies.abs_diff(self.replication_factor()) <= u8::from(peer.is_routed);
            let up = self.control.is_up(node) && (is_ready || !peer.has_reported && !self.sends_reports(node));
            if std::mem::replace(&mut peer.is_routed, up) != up {
                self.routing.on_effect(&NodeEffect::Liveness { node, up }, self.control.map());
                self.outgoing.view_is_old();
            }
        }
        peers.retain(|node, _| self.control.is_heard(*node));
        self.reports.peers = peers;
    }

    fn store_marks(&mut self) {
        let (now, map) = (self.now(), self.control.map());
        let Reports { marks, storing, clock_offset_ms, .. } = &mut self.reports;
        let offset_ms = now.unix_ms.saturating_sub(now.steady_us / 1000);
        if clock_offset_ms.replace(offset_ms).is_some_and(|before| before.abs_diff(offset_ms) >= CLOCK_JUMP_MS) {
            marks.end_run(now.unix_ms);
        }
        marks.advance();
        if storing.is_none() {
            // An older build does not maintain its watermarks, so this node's record would be stale after the upgrade.
            let version = |node| Some(map.get(node)?.announced()?.version);
            let is_older = |node| version(node).is_some_and(|version| version < HEALTH_SINCE_VERSION);
            marks.members.retain(|node, _| !map.is_forgotten(*node) && !is_older(*node));
            *storing = Some(marks.own());
            self.host.write_watermarks(marks.encode());
        }
    }

    /// Returns true if a write of the watermarks has ended, successfully or not.
    fn take_stored_mark(&mut self) -> bool {
        let Some(result) = self.host.watermarks_written() else { return false };
        let mark = self.reports.storing.take().expect("only a write that has begun ends");
        match result {
            Ok(()) => self.reports.stored = mark,
            // The cores report a disk that is full or fails.
            Err(error) => tracing::debug!(%error, "the watermarks were not stored"),
        }
        true
    }

    /// Tells the peers whose probation has begun or ended, and counts their votes. Returns whether this node is demoted.
    fn exchange_votes(&mut self, cores: &CoreCondition) -> bool {
        let (now_us, reports) = (self.now().steady_us, &mut self.reports);
        for (node, peer) in &mut reports.peers {
            let is_slow = cores.on_probation.binary_search(node).is_ok();
            peer.is_report_due |= std::mem::replace(&mut peer.is_slow, is_slow) != is_slow;
        }
        if self.node.config.demotes_when_slow {
            let voters = reports.peers.values().filter(|peer| peer.has_reported && reports.is_fresh(peer, now_us));
            let votes: Vec<bool> = voters.map(|peer| peer.finds_slow).collect();
            reports.demotion.count_votes(&votes, cores.is_saturated, now_us);
        }
        reports.demotion.is_demoted(now_us)
    }

    fn own_condition(&mut self, is_new_period: bool) -> Condition {
        let has_counted = self.node.have_cores_looked();
        let cores = self.node.health.condition();
        let faults = [
            (self.host.has_hanging_core(), Fault::CoreHangs),
            (cores.disk_hangs, Fault::DiskHangs),
            (cores.holds_back, Fault::HoldsBack),
            (cores.refuses_writes && !mutated(Mutation::FullReplicaCounts), Fault::RefusesWrites),
            (cores.is_damaged, Fault::Damaged),
        ];
        let fault = faults.into_iter().find(|(applies, _)| *applies).map(|(_, fault)| fault);
        let is_demoted = self.exchange_votes(&cores);
        let is_draining = self.is_drain_announced();
        let reports = &mut self.reports;
        let known = match &reports.had_hints_for {
            None => &cores.hints_for,
            Some(before) if is_new_period => before,
            Some(_) => &reports.own.hints_for,
        };
        let hints_for = cores.hints_for.iter().copied().filter(|node| known.contains(node)).collect();
        if is_new_period && has_counted {
            reports.had_hints_for = Some(cores.hints_for);
        }
        let is_reached =
            |node| reports.peers.get(&node).is_some_and(|peer| peer.is_routed) && reports.health.answers(node);
        let members =
            self.control.map().iter().filter(|(node, entry)| *node != self.own && entry.role() == Role::Active);
        // Add members only once a period, or briefly avoided ones would cause a flood of reports.
        let unreached = match is_new_period {
            true => members.map(|(node, _)| node).filter(|node| !is_reached(*node)).collect(),
            false => reports.own.unreached.iter().copied().filter(|node| !is_reached(*node)).collect(),
        };
        let (epoch, losses) = (self.control.holdings().own_epoch(), self.losses);
        Condition {
            fault,
            hints_for,
            unreached,
            is_demoted,
            copies: self.copies.report,
            trees: cores.trees,
            epoch,
            losses,
            is_draining,
            version: env!("CARGO_PKG_VERSION").to_owned(),
        }
    }

    fn send_reports(&mut self, to_all: bool) {
        if !to_all && !self.reports.peers.values().any(|peer| peer.is_report_due) {
            return;
        }
        let flushed = dead_to(self.control.map().flushes());
        let members = self.control.detector().members().filter(|member| self.sends_reports(member.node()));
        for member in members.collect::<Vec<_>>() {
            let Reports { peers, marks, stored, own, .. } = &mut self.reports;
            let Some(peer) = peers.get_mut(&member.node()) else { continue };
            if std::mem::take(&mut peer.is_report_due) || to_all {
                let seen = marks.members.get(&member.node()).copied().unwrap_or_default();
                let (wants_reply, finds_slow, condition) = (!peer.is_checked, peer.is_slow, own.clone());
                let incarnation = self.control.map().get(member.node()).map_or(0, |entry| entry.incarnation_most());
                let report = Report {
                    wants_reply,
                    finds_slow,
                    knows_of_drain: peer.is_draining(),
                    own: *stored,
                    seen,
                    checked: peer.told,
                    incarnation,
                    flushed,
                    condition,
                };
                let mut bytes = Vec::new();
                write_health(&mut bytes, |out| report.write(out));
                self.outgoing.message(member.node(), Some(member.address()), &bytes);
            }
        }
    }

    fn assess(&self, broken_links: &mut BrokenLinks, now_us: u64) -> Health {
        let (reports, mut health) = (&self.reports, Health::default());
        let mut conditions = vec![(self.own, &reports.own)];
        for (&node, peer) in &reports.peers {
            match &peer.condition {
                _ if !self.sends_reports(node) => {}
                _ if !reports.is_fresh(peer, now_us) => drop(health.faults.insert(node, Fault::Unresponsive)),
                Some(condition) => {
                    conditions.push((node, condition));
                    // The member has lost data, and its replicas still count as complete here.
                    if self.control.holdings().has_void_states_of(node, condition.epoch)
                        && !bugs::LOST_REPLICAS_STILL_COUNT.is_on()
                    {
                        health.unreported = Some(node);
                    }
                }
                None => health.unreported = Some(node),
            }
        }
        let recent = reports.wrong_signatures.iter().filter(|(_, at_us)| now_us < **at_us + WRONG_SIGNATURE_US);
        health.with_other_secret = recent.map(|(node, _)| *node).filter(|node| !self.control.is_heard(*node)).collect();
        let trees = conditions.iter().map(|(node, condition)| (condition.trees, *node));
        health.trees = trees.max().filter(|(worst, _)| *worst != TreeHealth::Whole);
        // An older member would go on sending Paxos rounds to a demoted one.
        if self.control.holdings().supports(Feature::ConflictRules) {
            let demoted = conditions.iter().filter(|(_, condition)| condition.is_demoted).map(|(node, _)| *node);
            health.demoted = demotion::counted(demoted.collect(), self.routing.ring().loads().count());
        }
        let is_heard = |node: &NodeId| *node == self.own || reports.peers.contains_key(node);
        health.is_draining = self.drain.is_some();
        for (node, condition) in &conditions {
            // This node passes its Paxos rounds on before its reports tell of its drain.
            let is_draining = condition.is_draining || *node == self.own && health.is_draining;
            if is_draining || condition.fault == Some(Fault::DiskHangs) {
                health.withdrawn.push(*node);
            }
            if !condition.version.is_empty() {
                health.versions.insert(*node, condition.version.clone());
            }
            let fault = condition.fault.or(is_draining.then_some(Fault::Draining));
            let behind = condition.hints_for.iter().copied().filter(is_heard).map(|target| (target, Fault::Behind));
            health.behind.extend(behind.clone().map(|(target, _)| target));
            for (node, fault) in behind.chain(fault.map(|fault| (*node, fault))) {
                health.faults.entry(node).and_modify(|worst| *worst = fault.min(*worst)).or_insert(fault);
            }
        }
        health.withdrawn.sort_unstable();
        let answers =
            |node: &NodeId| reports.peers.get(node).is_some_and(|peer| peer.is_routed) && health.answers(*node);
        let reached: BTreeSet<NodeId> = reports.peers.keys().copied().filter(answers).chain([self.own]).collect();
        let mut links =
            conditions.iter().flat_map(|(from, condition)| condition.unreached.iter().map(|to| (*from, *to)));
        // A member that only this node cannot reach still serves clients, which depend on the members that it reaches.
        let is_reached_by_another =
            |node| conditions.iter().any(|(from, condition)| *from != self.own && !condition.unreached.contains(node));
        let mut unresponsive = health.faults.iter().filter(|(_, fault)| **fault == Fault::Unresponsive);
        let own_link = unresponsive.find(|(node, _)| is_reached_by_another(*node)).map(|(node, _)| (self.own, *node));
        let newest_link = links.find(|(_, to)| reached.contains(to)).or(own_link).map(broken_links::ordered);
        broken_links.update(&conditions, |node| is_heard(&node), now_us);
        health.broken_link = broken_links.lasting(now_us).next().or(newest_link);
        let ends: BTreeSet<NodeId> = broken_links.lasting(now_us).flat_map(<[NodeId; 2]>::from).collect();
        health.link_ends = ends.into_iter().collect();
        if !self.can_serve(&reached) {
            health.cut_off_since_ms = reports.health.cut_off_since_ms.or(Some(self.now().unix_ms));
        }
        health
    }

    /// Whether enough members are reachable for the default quorums.
    fn can_serve(&self, reached: &BTreeSet<NodeId>) -> bool {
        let config = &self.node.config;
        let quorums = config.quorums_at(self.routing.ring().wanted()).capped(self.routing.ring().copies());
        let holds = |node: &&NodeId| {
            self.control.map().get(**node).is_some_and(|entry| matches!(entry.role(), Role::Active | Role::Leaving))
        };
        let holders = reached.iter().filter(holds).count();
        if config.when_cut_off == WhenCutOff::Serve {
            return holders > 0;
        }
        holders >= usize::from(quorums.read.max(quorums.write)) && self.can_read_any_partition(reached)
    }

    /// Without a complete replica, as during the restore of a cluster, a read needs all replicas of its partition.
    fn can_read_any_partition(&self, reached: &BTreeSet<NodeId>) -> bool {
        let view = self.node.view.get();
        (0..self.routing.ring().partitions()).any(|partition| {
            let (owners, complete) = (view.routes.owners(partition), view.routes.standing(partition).whole);
            owners.iter().all(|owner| reached.contains(owner))
                || owners.iter().enumerate().any(|(place, owner)| complete >> place & 1 == 1 && reached.contains(owner))
        })
    }

    /// Logs the changes that an operator has to act on.
    fn tell_health(&self, health: &Health) {
        let before = &self.reports.health;
        demotion::log_changes(&before.demoted, &health.demoted);
        for node in health.with_other_secret.iter().filter(|node| !before.with_other_secret.contains(node)) {
            let address = name_of(&self.node.view.get(), *node);
            tracing::warn!(%node, address, "a member {OTHER_SECRET}");
        }
        for (node, fault) in health.faults.iter().filter(|(node, fault)| before.faults.get(node) != Some(fault)) {
            match fault {
                Fault::Behind => {}
                Fault::Draining => tracing::info!(%node, "a member {}", fault.predicate()),
                _ => tracing::warn!(%node, "a member {}", fault.predicate()),
            }
        }
        for (node, _) in before.faults.iter().filter(|(_, fault)| **fault != Fault::Behind) {
            if !health.faults.contains_key(node) && self.control.is_heard(*node) {
                tracing::info!(%node, "a member is healthy again");
            }
        }
    }
}
