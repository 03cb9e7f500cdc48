//! Runs with mixed versions: an operator upgrades one node after the other, while clients work and faults strike.
//!
//! Meanwhile a client asks the upgraded nodes for the features that older releases lack. They must keep these from the older
//! nodes, and serve them after the upgrade. The history is checked as sloppy, because the manual gives the strict guarantees only
//! once every member is upgraded. Every acknowledged probe write must survive.

use annulus::peers::Channel;
use annulus_cluster::base::feature::Feature;
use annulus_cluster::placement::route::Routes;
use annulus_cluster::rebalance::replica_states::CLAIMS_SINCE_VERSION;
use annulus_history::Request;
use annulus_net::peer_frame::FrameDecoder;

use super::clients::Purpose;
use super::shape::Shape;
use super::{Event, World};
use crate::checkers::{Promise, Violation};
use crate::clock::{Instant, MILLISECOND};
use crate::faults::{Kind, Kinds};
use crate::seeds::mix;
use crate::versions::{NEWEST, wire};

/// The faults and scenarios that only newer versions withstand or offer.
const OF_NEWER_VERSIONS: Kinds = Kinds::of(&[
    Kind::Rollback,
    Kind::Clone,
    Kind::ClusterRestore,
    Kind::Stretch,
    Kind::ZoneCut,
    Kind::ZoneLoss,
    Kind::LastingDelay,
    Kind::Stutter,
    Kind::LastingSlowDisk,
    Kind::Copies,
]);
/// Commands whose messages or records some release does not know. They touch no key of the history.
const NEWER_FEATURES: [&str; 13] = [
    "SET new:string 1 PX 50",
    "INCR new:counter",
    "SELECT 3; SET new:string 1; DBSIZE",
    "PUBLISH new:channel 1",
    "RPUSH new:list 1",
    "HSET new:hash field 1",
    "BLPOP new:empty 0.01",
    "DYN.ADMIN KEYSPACE SET new:early durability interval; SET new:early 1",
    "DYN.ADMIN KEYSPACE SET new:cart preset cart cut-off-after 125ms",
    "DYN.ADMIN KEYSPACE SET new:range index ordered; DYN.RANGE [new:range [new:rangez",
    "ACL SETUSER new on nopass",
    "DYN.ADMIN KEY new:string",
    "DYN.TRACE GET new:string",
];
/// The mean time between two requests for such a feature.
const FEATURE_INTERVAL: Instant = 100 * MILLISECOND;
/// The time between a node's stop and its start with the newest version.
const DOWNTIME: Instant = 20 * MILLISECOND;

/// The kinds of faults that runs with mixed versions have.
pub(crate) fn mixed_kinds(allowed: Kinds) -> Kinds {
    Kinds(allowed.0 & !OF_NEWER_VERSIONS.0)
}

impl Shape {
    /// A cluster with the default settings, which are all that older releases have.
    pub(super) fn draw_mixed(seed: u64, allowed: Kinds) -> Self {
        let shape = Self::draw(seed, mixed_kinds(allowed));
        if shape.is_standalone() {
            return Self::draw_mixed(mix(seed.wrapping_add(1)), allowed);
        }
        Self { keeps_defaults: true, checks_status: false, duration: 2 * shape.duration, ..shape }
    }
}

/// Whether a cluster without Paxos serves a request.
fn is_plain(request: &Request) -> bool {
    let command = &request.commands[0];
    match command[0].as_slice() {
        b"GET" | b"MGET" | b"EXISTS" | b"MSET" | b"DEL" | b"UNLINK" => true,
        b"SET" => command.get(3).is_none_or(|option| option == b"PX"),
        _ => false,
    }
}

impl World {
    pub(super) fn run_upgrade(&mut self) -> Result<(), Violation> {
        self.start_clients(self.shape.duration);
        self.start_probes(self.clients.active.end);
        self.schedule_faults();
        self.schedule_upgrade();
        self.after(0, Event::NewerFeature);
        self.run_until(self.clients.active.end)?;
        // A wrong answer says more than a cluster that does not heal, so the history is checked in any case.
        let upgraded = self.heal().and_then(|()| self.finish_upgrade());
        self.tally.virtual_ms = self.now / MILLISECOND;
        let statistics = self.check_history()?;
        self.tally.count_history(&statistics);
        upgraded
    }

    pub(super) fn schedule_upgrade(&mut self) {
        let pause = self.upgrade.pause(self.shape.duration);
        self.after(pause, Event::Upgrade);
    }

    pub(super) fn on_upgrade(&mut self) {
        if let Some(node) = self.upgrade.next_node().filter(|_| self.clients.active.contains(&self.now)) {
            self.upgrade_node(node);
            self.schedule_upgrade();
        }
    }

    /// Installs the newest version, and restarts the node unless a fault is doing that.
    fn upgrade_node(&mut self, node: usize) {
        self.upgrade.install(node);
        if self.machines[node].serving().is_some() {
            self.tell(|| format!("n{node} is asked to stop for its upgrade"));
            self.stop(node, DOWNTIME);
        }
    }

    /// The version of a process that starts.
    pub(super) fn start_installed_version(&mut self, node: usize) -> u32 {
        if self.upgrade.on_start(node) {
            self.injected.upgrades.upgrades += 1;
            self.injected.upgrades.under_faults += u64::from(self.clients.active.contains(&self.now));
        }
        self.upgrade.version(node)
    }

    /// Upgrades the remaining nodes of a healed cluster. Then it must have all data, and serve all features.
    pub(super) fn finish_upgrade(&mut self) -> Result<(), Violation> {
        while let Some(node) = self.upgrade.next_node() {
            self.upgrade_node(node);
            self.heal()?;
        }
        self.wait(Promise::Convergence, |world| {
            let mut views = world.machines.iter().filter_map(|machine| Some(machine.serving()?.view.get()));
            views.find_map(|view| Some(format!("node {} takes node {} for older", view.own, view.older_than(NEWEST)?)))
        })?;
        self.finalize_upgrade()?;
        self.read_everywhere()?;
        if !self.probes.has_seen_flush {
            self.read_probes()?;
        }
        for commands in NEWER_FEATURES {
            let node = self.upgrade.random.index(self.shape.machines);
            self.script(node, commands)?;
        }
        Ok(())
    }

    /// No node uses a feature of the newest version before the operator's command, and all do afterwards.
    fn finalize_upgrade(&mut self) -> Result<(), Violation> {
        let is_finalized = |world: &Self, node: &usize| {
            let serving = world.machines[*node].serving();
            serving.is_some_and(|node| node.view.get().routes.supports(Feature::NumberedSettings))
        };
        if let Some(node) = self.serving_nodes().into_iter().find(|node| is_finalized(self, node)) {
            return Err(Violation::new(
                Promise::Assertions,
                None,
                format!("n{node} has finalized the upgrade by itself"),
            ));
        }
        self.upgrade.finalize();
        self.script(0, "DYN.ADMIN UPGRADE FINALIZE")?;
        self.wait(Promise::Convergence, |world| {
            let node = world.serving_nodes().into_iter().find(|node| !is_finalized(world, node))?;
            Some(format!("n{node} does not know that the upgrade is finalized"))
        })
    }

    /// Asks an upgraded node for a feature, which it may refuse.
    pub(super) fn request_newer_feature(&mut self) {
        if !self.clients.active.contains(&self.now) {
            return;
        }
        let pause = self.upgrade.random.waiting(FEATURE_INTERVAL);
        self.after(pause, Event::NewerFeature);
        let node = self.upgrade.random.index(self.shape.machines);
        if self.upgrade.version(node) == NEWEST && self.machines[node].serving().is_some() {
            let (client, _) = self.add_visitor(node);
            for command in self.upgrade.random.pick(&NEWER_FEATURES).split("; ") {
                self.send_command(client, command, Purpose::Probe);
            }
        }
    }

    /// Removes the requests that are refused beside a node of version 1. The history's checker takes those errors for violations.
    pub(super) fn keep_supported(&self, requests: &mut Vec<Request>) {
        // A node that is shutting down still answers its clients.
        let mut serving = self.machines.iter().filter_map(|machine| Some(&machine.process.as_ref()?.node));
        let mut has_paxos = || {
            self.upgrade.all_speak(CLAIMS_SINCE_VERSION)
                && serving.all(|node| node.view.get().routes.supports(Feature::Paxos))
        };
        if !self.upgrade.is_mixed() || has_paxos() {
            return;
        }
        if let Some(select) = requests.iter().position(|request| request.commands[0][0] == b"SELECT") {
            requests.truncate(select);
        }
        requests.retain(is_plain);
    }

    /// Checks that the receiver's version knows the messages in a link's next frames.
    pub(super) fn check_version(&mut self, from: usize, to: usize, mut frames: &[u8]) {
        let version = self.upgrade.allowed_version(to);
        if version == NEWEST {
            return;
        }
        let mut decoder = FrameDecoder::new();
        while let Some(frame) = decoder.next(&mut frames).expect("a link sends valid frames") {
            // The other frames are the link's own.
            let Some(channel) = Channel::from_number(frame.label.channel) else { continue };
            self.injected.upgrades.messages += 1;
            if let Err(violation) = wire::check(from, to, version, channel, frame.payload) {
                self.probes.violation = Some(violation);
            }
        }
    }
}
