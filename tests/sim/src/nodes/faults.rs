//! Faults of whole nodes and of the network between them.
//!
//! Invariant: every fault but a wrong clock is over when the healing phase begins, and no fault destroys a write's last copy.

pub(super) mod clock_jumps;

use annulus::node::telemetry::metrics::Metric;
use annulus_cluster::control_plane::membership::Role;

use super::machine::{client_address, node_id};
use super::shape::{COPIES, CORES_MAX, Scenario, zone_of};
use super::{Event, World};
use crate::clock::{Instant, MILLISECOND};
use crate::faults::{Kind, Kinds};
use crate::seeds::{Consumer, Random};

/// The kinds of faults of the whole-node mode.
pub const KINDS: Kinds = Kinds::of(&[
    Kind::Loss,
    Kind::Late,
    Kind::Split,
    Kind::OneWay,
    Kind::Clog,
    Kind::Reset,
    Kind::AimedCut,
    Kind::Pause,
    Kind::Slow,
    Kind::Crash,
    Kind::Stop,
    Kind::Recore,
    Kind::Wipe,
    Kind::Rollback,
    Kind::Restore,
    Kind::Rot,
    Kind::SlowDisk,
    Kind::FailedAppend,
    Kind::FullDisk,
    Kind::Jump,
    Kind::Join,
    Kind::Leave,
    Kind::Weigh,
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

/// A member follows its wall clock up to half a second from the median, which may be its own clock as far from the others.
const MEMBER_ERROR_MS_MAX: i64 = 1_000;

pub(super) struct Faults {
    random: Random,
    /// The one node whose clock may be wrong.
    skewed_node: Option<usize>,
    /// The least and the greatest error that the time of this node may have had. The checkers tolerate no more.
    pub clock_errors_ms: (i64, i64),
    /// The nodes that an operator has asked to leave.
    leaving: Vec<usize>,
    /// Until then, Paxos proposers are cut off in turn; and the one that is now.
    pub aimed_cuts_until: Instant,
    cut_proposer: Option<usize>,
    /// The node of which a snapshot was taken while clients wrote.
    snapshot_of: Option<usize>,
}

impl Faults {
    pub(crate) fn new(seed: u64) -> Self {
        let random = Random::new(seed, Consumer::Faults, 0);
        Self {
            random,
            skewed_node: None,
            clock_errors_ms: (0, 0),
            leaving: Vec::new(),
            aimed_cuts_until: 0,
            cut_proposer: None,
            snapshot_of: None,
        }
    }

    fn tolerate_clock_error(&mut self, error_ms: i64) {
        let (least, most) = self.clock_errors_ms;
        self.clock_errors_ms = (least.min(error_ms), most.max(error_ms));
    }

    /// A time between half of one of these milliseconds and all of it.
    fn around(&mut self, milliseconds: &[u64]) -> Instant {
        let most = *self.random.pick(milliseconds) * MILLISECOND;
        self.random.between(most / 2, most)
    }
}

impl World {
    /// Schedules the run's faults. Most of them strike in the middle of a burst.
    pub(super) fn schedule_faults(&mut self) {
        let Self { shape, faults: Faults { random, .. }, agenda, now, .. } = self;
        let mut kinds: Vec<Kind> = Vec::new();
        if !shape.kinds.is_empty() {
            kinds.extend((0..shape.faults).map(|_| *random.pick(&shape.kinds)));
        }
        kinds.extend((shape.machines > shape.founders).then_some(Kind::Join));
        for kind in kinds {
            // A wrong clock needs time to matter, and a rebalance needs time to run beside the clients.
            let is_early = kind == Kind::Join || (kind == Kind::Jump && random.one_in(2));
            let at = *now + random.below(shape.duration / if is_early { 8 } else { 1 } * 3 / 4);
            agenda.add(at, Event::Burst);
            agenda.add(at + random.waiting(shape.think_time + 4 * shape.latency), Event::Fault(kind));
        }
    }

    pub(super) fn inject(&mut self, kind: Kind) {
        let mut serving = self.serving_nodes();
        if let Scenario::FailingZone(zone) = self.shape.scenario {
            serving.retain(|node| zone_of(*node) == zone);
        } else if self.faults.random.one_in(2) {
            serving.truncate(self.shape.client_nodes);
        }
        let remaining = self.clients.active.end.saturating_sub(self.now);
        if serving.is_empty() || remaining == 0 {
            return;
        }
        let node = *self.faults.random.pick(&serving);
        let length = match kind {
            Kind::Late | Kind::Slow | Kind::SlowDisk | Kind::FullDisk | Kind::Loss => self.faults.around(&[300, 3000]),
            Kind::AimedCut => self.faults.around(&[1000, 3000]),
            Kind::ZoneCut | Kind::ZoneLoss => self.faults.around(&[200, 1000, 3000]),
            _ => self.faults.around(&[5, 40, 200, 200, 600, 2000]),
        };
        let length = length.min(remaining);
        let effect = match kind {
            Kind::Loss | Kind::Late | Kind::Split | Kind::OneWay | Kind::Clog => self.disturb_links(kind, node, length),
            Kind::Reset => self.reset_connections(node),
            Kind::AimedCut => {
                self.faults.aimed_cuts_until = self.faults.aimed_cuts_until.max(self.now + length);
                None
            }
            Kind::Crash | Kind::Stop | Kind::Recore => Some(self.restart(kind, node, length)),
            Kind::Wipe | Kind::Rollback | Kind::Rot => self.lose_disk(kind, node, length),
            Kind::Restore => self.snapshot_or_restore(node, length),
            Kind::ZoneCut => Some(self.cut_zone(zone_of(node), length)),
            Kind::ZoneLoss => self.may_lose_disk().then(|| self.destroy_zone(zone_of(node), length)),
            Kind::Jump => Some(self.set_clock(node)),
            Kind::Copies => self.change_copies(node),
            Kind::Join | Kind::Leave | Kind::Weigh => self.change_members(kind, node),
            _ => self.disturb_machine(kind, node, length),
        };
        if let Some(text) = effect {
            self.injected.add(kind, 1);
            self.probes.has_seen_fault = true;
            self.tell(|| format!("FAULT {text}"));
        }
        // Clients are busy soon after the fault begins, and when it ends.
        let soon = self.faults.random.below(length.min(150 * MILLISECOND));
        self.after(soon, Event::Burst);
        self.after(length, Event::Burst);
    }

    /// Returns the effect in words, or `None` where the fault is counted when it has one.
    fn disturb_links(&mut self, kind: Kind, node: usize, length: Instant) -> Option<String> {
        let (until, nodes, random) = (self.now + length, self.machines.len(), &mut self.faults.random);
        let other = (node + 1 + random.index(nodes - 1)) % nodes;
        let mut side = vec![node];
        side.extend((kind == Kind::Split && nodes > COPIES && random.one_in(2)).then_some(other));
        let pairs = (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to)));
        let crossing = pairs.filter(|(from, to)| side.contains(from) != side.contains(to));
        let links: Vec<(usize, usize)> = match (kind, random.below(4)) {
            (Kind::Loss, _) => {
                self.network.lossy_until = until;
                return None;
            }
            (Kind::Split, _) => crossing.collect(),
            // With every inbound link late, a node acts on replies that others' writes have outdated.
            (_, 0) | (Kind::Late, 2) => crossing.filter(|(_, to)| *to == node).collect(),
            (Kind::Late | Kind::Clog, 1) => vec![(node, other), (other, node)],
            _ => vec![(node, other)],
        };
        let delay = self.faults.around(&[3, 10, 20, 40, 80, 300]);
        for (from, to) in &links {
            let link = &mut self.network.links[*from][*to];
            match kind {
                Kind::Late => (link.slow_until, link.slow_delay) = (until, delay),
                Kind::Clog => link.clogged_until = link.clogged_until.max(until),
                _ => link.cut_until = link.cut_until.max(until),
            }
        }
        let state = match kind {
            Kind::Late => format!("{} ms slower", delay / MILLISECOND),
            Kind::Clog => "clogged".to_owned(),
            _ => "cut".to_owned(),
        };
        let links: Vec<String> = links.iter().map(|(from, to)| format!("n{from}→n{to}")).collect();
        Some(format!("links {} are {state} for {} ms", links.join(" "), length / MILLISECOND))
    }

    /// Breaks and rejects the connections between a node and some others, as a firewall does. Both sides notice that at once.
    pub(super) fn reject_until(&mut self, node: usize, others: &[usize], until: Instant) {
        for (from, to) in others.iter().flat_map(|other| [(node, *other), (*other, node)]) {
            self.network.links[from][to].rejects_until = until;
        }
        for socket in self.network.open_sockets_of(node) {
            if self.network.cores_towards(socket).is_some_and(|(from, _)| others.contains(&from.node)) {
                self.break_connection(socket);
            }
        }
    }

    /// Breaks about half of a node's connections, to peers and to clients.
    fn reset_connections(&mut self, node: usize) -> Option<String> {
        let mut sockets = self.network.open_sockets_of(node);
        sockets.retain(|_| self.faults.random.one_in(2));
        for end in sockets.iter().flat_map(|socket| [*socket, socket.other_end()]) {
            let noticed_after = self.faults.around(&[0, 0, 5, 100]);
            self.reset(end, noticed_after);
        }
        (!sockets.is_empty()).then(|| format!("{} connections of n{node} break", sockets.len()))
    }

    /// A node is about to send an accept message. Now and then it is cut off instead, and the proposer before it returns.
    /// So rounds end in doubt with their write on one replica, one after the other.
    pub(super) fn on_accept_sent(&mut self, node: usize) {
        if self.faults.cut_proposer == Some(node) || !self.faults.random.one_in(2) {
            return;
        }
        let until = self.faults.aimed_cuts_until.min(self.now + self.faults.around(&[200, 1000]));
        let returning = self.faults.cut_proposer.replace(node);
        for (one, cut_until) in returning.map(|one| (one, self.now)).into_iter().chain([(node, until)]) {
            for other in (0..self.machines.len()).filter(|other| *other != one) {
                self.network.links[one][other].cut_until = cut_until;
                self.network.links[other][one].cut_until = cut_until;
            }
        }
        let mut sockets = self.network.open_sockets_of(node);
        sockets.retain(|socket| self.network.cores_towards(*socket).is_some());
        sockets.iter().flat_map(|socket| [*socket, socket.other_end()]).for_each(|end| self.reset(end, 0));
        self.injected.add(Kind::AimedCut, 1);
        let length = until - self.now;
        self.tell(|| format!("FAULT n{node} is cut off before its accept, for at most {} ms", length / MILLISECOND));
        for _ in 0..2 {
            let soon = self.faults.random.below(length.max(1));
            self.after(soon, Event::Burst);
        }
    }

    fn disturb_machine(&mut self, kind: Kind, node: usize, length: Instant) -> Option<String> {
        let (machine, until) = (&mut self.machines[node], self.now + length);
        let state = match kind {
            Kind::Pause => {
                machine.paused_until = machine.paused_until.max(until);
                "is paused".to_owned()
            }
            Kind::Slow => {
                machine.slow_turns = (until, self.faults.around(&[1, 5, 30]));
                format!("wakes up to {} µs late", machine.slow_turns.1)
            }
            Kind::SlowDisk => {
                machine.slow_disk = (until, self.faults.around(&[3, 20, 150]));
                format!("needs {} µs for a disk operation", machine.slow_disk.1)
            }
            Kind::FullDisk => {
                let has_no_space = self.faults.random.one_in(4);
                self.fill_disk(node, until, has_no_space);
                format!("has a disk that is {} % full", if has_no_space { 100 } else { 94 })
            }
            Kind::FailedAppend => {
                machine.fails_next_write = true;
                return None;
            }
            _ => unreachable!("{kind:?} is no fault of a machine"),
        };
        Some(format!("n{node} {state} for {} ms", length / MILLISECOND))
    }

    /// Leaves a disk 94 % full, or without any space.
    pub(super) fn fill_disk(&mut self, node: usize, until: Instant, has_no_space: bool) {
        let machine = &mut self.machines[node];
        let used = machine.used_bytes();
        machine.has_no_space = has_no_space;
        machine.disk.set_total_bytes(if has_no_space { used } else { used * 100 / 94 });
        self.agenda.add(until, Event::DiskFreed(node));
    }

    fn restart(&mut self, kind: Kind, node: usize, downtime: Instant) -> String {
        let (machine, random) = (&mut self.machines[node], &mut self.faults.random);
        if kind == Kind::Recore {
            let cores = (u64::from(machine.cores) + random.below(CORES_MAX - 1)) % CORES_MAX + 1;
            machine.cores = u16::try_from(cores).expect("cores are few");
        }
        let loses_power = random.one_in(2);
        let ending = if kind == Kind::Stop || (kind == Kind::Recore && random.one_in(2)) {
            self.stop(node, downtime);
            "is asked to stop"
        } else {
            self.crash(node, downtime, loses_power);
            if loses_power { "loses power" } else { "is killed" }
        };
        format!("n{node} {ending}, and is down for {} ms", downtime / MILLISECOND)
    }

    /// Takes the run's one snapshot, or restores it if it was taken before.
    fn snapshot_or_restore(&mut self, node: usize, length: Instant) -> Option<String> {
        if let Some(node) = self.faults.snapshot_of {
            return self.lose_disk(Kind::Restore, node, length);
        }
        self.faults.snapshot_of = Some(node);
        self.machines[node].take_image();
        self.tell(|| format!("n{node} takes a snapshot"));
        self.after(length / 2, Event::Fault(Kind::Restore));
        None
    }

    /// Data is lost once in a run, and only while every replica is complete. Each acknowledged write then has another copy.
    fn may_lose_disk(&self) -> bool {
        let is_complete = |machine: &super::Machine| {
            machine.serving().is_some_and(|node| {
                let view = node.view.get();
                let is_known = view.members.len() == self.machines.len();
                is_known
                    && view.safety.moving == 0
                    && !view.is_settling
                    && node.metrics.sum(Metric::PartitionsFilling) == 0
            })
        };
        let losses = [Kind::Wipe, Kind::Rollback, Kind::Restore, Kind::Rot, Kind::ZoneLoss];
        losses.iter().all(|kind| self.injected.of(*kind) == 0) && self.machines.iter().all(is_complete)
    }

    /// Replaces a disk, damages it or sets it back.
    fn lose_disk(&mut self, kind: Kind, node: usize, downtime: Instant) -> Option<String> {
        // That image is too young for a witness.
        let is_unwitnessed = kind == Kind::Rollback && self.faults.snapshot_of == Some(node);
        if is_unwitnessed || !self.may_lose_disk() {
            return None;
        }
        if kind == Kind::Rot {
            // A standalone node has no replica to repair from.
            let flipped = if self.shape.is_standalone() { 0 } else { self.machines[node].rot() };
            // The caller counts one of them.
            self.injected.add(kind, flipped.saturating_sub(1));
            return (flipped > 0).then(|| format!("{flipped} bits flip on the disk of n{node}"));
        }
        self.crash(node, downtime, true);
        if kind == Kind::Rollback {
            self.machines[node].roll_back();
            return Some(format!("n{node} is set back to its image"));
        }
        if kind == Kind::Restore {
            self.machines[node].restore();
            return Some(format!("n{node} is restored from its snapshot"));
        }
        self.machines[node].replace_disk();
        Some(format!("n{node} loses power, and gets an empty disk"))
    }

    fn set_clock(&mut self, node: usize) -> String {
        let node = *self.faults.skewed_node.get_or_insert(node);
        let size_ms = i64::try_from(self.faults.around(&[10, 60, 60, 400, 400, 3000, 20_000]) / MILLISECOND);
        let error_ms = size_ms.expect("a few seconds") * *self.faults.random.pick(&[-1, 1]);
        let clock = &mut self.machines[node].clock;
        clock.jump(self.now, error_ms - clock.error_ms(self.now));
        let shown_ms = if self.keeps_its_time(node) { MEMBER_ERROR_MS_MAX } else { i64::MAX };
        self.faults.tolerate_clock_error(error_ms.clamp(-shown_ms, shown_ms));
        format!("the clock of n{node} is off by {error_ms:+} ms from now on")
    }

    /// Whether a node ignores a step of its wall clock. It does once its cores know other members, none of version 1.
    fn keeps_its_time(&self, node: usize) -> bool {
        let machine = &self.machines[node];
        let has_members = machine.serving().is_some_and(|node| node.view.get().active().count() > 1);
        has_members && machine.paused_until <= self.now && !self.shape.has_first_join() && !self.upgrade.is_mixed()
    }

    /// A node that starts with a wrong clock uses it until it reaches a majority, which the other faults may prevent.
    pub(super) fn tolerate_clock_at_start(&mut self, node: usize) {
        if self.faults.skewed_node == Some(node) {
            self.faults.tolerate_clock_error(self.machines[node].clock.error_ms(self.now));
        }
    }

    /// Sends an admin command to `node`. The change is counted when the node accepts it.
    fn change_members(&mut self, kind: Kind, node: usize) -> Option<String> {
        let view = self.machines[node].serving()?.view.get();
        let has_role = |other: usize, role| view.member(node_id(other)).is_some_and(|member| member.role == role);
        let stays = |other: &usize| has_role(*other, Role::Active) && !self.faults.leaving.contains(other);
        let staying: Vec<usize> = (0..self.machines.len()).filter(stays).collect();
        let spare = self.machines.len() - 1;
        let random = &mut self.faults.random;
        let command = match kind {
            Kind::Join if has_role(spare, Role::Joining) => format!("JOIN {}", client_address(spare)),
            Kind::Leave if staying.len() > COPIES => {
                let leaving = *random.pick(&staying);
                self.faults.leaving.push(leaving);
                format!("LEAVE {}", client_address(leaving))
            }
            Kind::Weigh if staying.len() > COPIES && random.one_in(3) => format!("RING-CORES {}", random.between(1, 4)),
            Kind::Weigh if staying.len() > COPIES => {
                format!("WEIGHT {} {}", client_address(*random.pick(&staying)), random.pick(&[20, 400]))
            }
            _ => return None,
        };
        self.send_admin(node, &format!("DYN.ADMIN {command}"), kind);
        None
    }
}
