//! A node's control plane on a simulated machine.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;

use annulus::control::{Answer, Host, Wanted};
use annulus::node::files::replica_states_file::HoldingsError;
use annulus::node::files::users_file::StoredUsers;
use annulus::node::view::cluster_view::ClusterView;
use annulus::peers::core_inbox::CoreEvent;
use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::membership::Membership;
use annulus_cluster::data_plane::event::Now;
use annulus_cluster::rebalance::replica_states::ReplicaStates;

use super::cores::Input;
use super::{Event, World};
use crate::clock::{Instant, MILLISECOND};

/// The control plane's files. They are replaced atomically, so a crash keeps them.
#[derive(Debug, Clone, Default)]
pub(super) struct ControlFiles {
    pub members: Membership,
    pub users: StoredUsers,
    holdings: Option<Vec<u8>>,
    pub watermarks: Option<Vec<u8>>,
}

/// Holds the input of the control plane's next turn, and collects its output.
pub(super) struct SimulatedHost {
    now: Now,
    seed: u64,
    version: u32,
    pub files: ControlFiles,
    is_disk_full: bool,
    watermarks_written: Option<io::Result<()>>,
    received: VecDeque<Vec<u8>>,
    sent: Vec<(SocketAddr, Vec<u8>)>,
    for_cores: Vec<(u16, CoreEvent)>,
    has_new_view: bool,
}

impl SimulatedHost {
    pub(crate) fn new(now: Now, seed: u64, version: u32, files: ControlFiles) -> Self {
        let (received, sent, for_cores) = Default::default();
        Self {
            now,
            seed,
            version,
            files,
            is_disk_full: false,
            watermarks_written: None,
            received,
            sent,
            for_cores,
            has_new_view: false,
        }
    }

    fn check_space(&self) -> io::Result<()> {
        if self.is_disk_full { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }
}

impl Host for SimulatedHost {
    fn now(&self) -> Now {
        self.now
    }

    fn protocol_version(&self) -> u32 {
        self.version
    }

    fn random_seed(&mut self) -> io::Result<u64> {
        Ok(self.seed)
    }

    fn receive_datagram(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let datagram = self.received.pop_front().ok_or(io::ErrorKind::WouldBlock)?;
        buffer[..datagram.len()].copy_from_slice(&datagram);
        Ok(datagram.len())
    }

    fn send_datagram(&mut self, to: SocketAddr, bytes: &[u8]) -> io::Result<()> {
        self.sent.push((to, bytes.to_vec()));
        Ok(())
    }

    fn resolve(&mut self, _wanted: Wanted, name: &str, _port: u16) {
        assert!(name.ends_with(".invalid"), "only members that await their restore have a name, not {name}");
    }

    fn next_resolved(&mut self) -> Option<Answer> {
        None
    }

    fn write_members(&mut self, map: &Membership) -> io::Result<()> {
        self.check_space()?;
        self.files.members = map.clone();
        Ok(())
    }

    fn write_users(&mut self, users: &StoredUsers) -> io::Result<()> {
        self.check_space()?;
        self.files.users = users.clone();
        Ok(())
    }

    fn read_holdings(
        &mut self,
        own: NodeId,
        partitions: u16,
        copies: u8,
    ) -> Result<Option<ReplicaStates>, HoldingsError> {
        let decode =
            |bytes| ReplicaStates::decode(own, partitions, copies, bytes).expect("stored replica states decode");
        Ok(self.files.holdings.as_deref().map(decode))
    }

    fn set_holdings_aside(&mut self) {
        self.files.holdings = None;
    }

    fn write_holdings(&mut self, encoded: &[u8]) -> io::Result<()> {
        self.check_space()?;
        self.files.holdings = Some(encoded.to_vec());
        Ok(())
    }

    fn read_watermarks(&mut self) -> Option<Vec<u8>> {
        self.files.watermarks.clone()
    }

    fn write_watermarks(&mut self, encoded: Vec<u8>) {
        self.watermarks_written = Some(self.check_space().map(|()| self.files.watermarks = Some(encoded)));
    }

    fn watermarks_written(&mut self) -> Option<io::Result<()>> {
        self.watermarks_written.take()
    }

    fn has_hanging_core(&self) -> bool {
        false
    }

    fn tell_core(&mut self, core: u16, event: CoreEvent) -> Result<(), CoreEvent> {
        self.for_cores.push((core, event));
        Ok(())
    }

    fn wake_cores(&mut self) {
        self.has_new_view = true;
    }
}

impl World {
    pub(super) fn on_datagram(&mut self, node: usize, bytes: Vec<u8>) {
        if let Some(control) = self.machines[node].control() {
            control.host().received.push_back(bytes);
            self.wake_control(node, 0);
        }
    }

    /// Schedules the control plane's next turn in `delay`, unless an earlier one is scheduled.
    pub(super) fn wake_control(&mut self, node: usize, delay: Instant) {
        let at = self.wake_time(node, delay);
        if let Some(process) = &mut self.machines[node].process
            && at < process.control_due
        {
            process.control_due = at;
            self.agenda.add(at, Event::ControlTurn(node));
        }
    }

    pub(super) fn control_turn(&mut self, node: usize) {
        let machine = &mut self.machines[node];
        let Some(process) = machine.process.as_mut().filter(|process| process.control_due == self.now) else { return };
        process.control_due = Instant::MAX;
        if machine.paused_until > self.now {
            return self.wake_control(node, 0);
        }
        let (now, is_disk_full) = (machine.read_clock(self.now), machine.has_no_space);
        if let Some(control) = machine.control() {
            (control.host().now, control.host().is_disk_full) = (now, is_disk_full);
            control.turn();
            self.after_control_turn(node);
        }
    }

    /// Carries out what the control plane's turn has asked of its host.
    pub(super) fn after_control_turn(&mut self, node: usize) {
        let Some(control) = self.machines[node].control() else { return };
        let is_busy = control.is_rung() || !control.host().received.is_empty();
        let mut sleep = if is_busy { 0 } else { super::cores::micros(control.sleep_at_most()) };
        let host = control.host();
        if host.is_disk_full {
            // A control plane that cannot store its files retries without sleeping.
            sleep = sleep.max(MILLISECOND);
        }
        let (sent, for_cores) = (std::mem::take(&mut host.sent), std::mem::take(&mut host.for_cores));
        if std::mem::take(&mut host.has_new_view) {
            self.on_new_view(node);
        }
        for (to, bytes) in sent {
            self.send_datagram(node, to, bytes);
        }
        for (core, event) in for_cores {
            self.give(self.machines[node].core_id(core), Input::Core(event));
        }
        self.wake_control(node, sleep);
        if self.machines[node].control().is_some_and(|control| control.is_over()) {
            if self.machines[node].is_clone() {
                self.tell(|| format!("n{node} ends: the members hear its original"));
                return self.halt(node);
            }
            self.machines[node].end_control();
        }
        self.advance_process(node);
    }

    fn on_new_view(&mut self, node: usize) {
        self.check_copies(node);
        let machine = &mut self.machines[node];
        let Some(process) = &mut machine.process else { return };
        let cores = process.node.map.cores();
        if self.trace.tells() {
            let text = describe(&process.node.view.get());
            if text != process.told_view {
                self.trace.tell(self.now, None, || format!("n{node} sees {text}"));
                process.told_view = text;
            }
        }
        (0..cores).for_each(|core| self.wake(self.machines[node].core_id(core), 0));
    }
}

fn describe(view: &ClusterView) -> String {
    let members = view.members.iter().map(|member| {
        format!("n{} {:?}{}", member.node.raw() - 1, member.role, if member.is_up { "" } else { " DOWN" })
    });
    let mut text = format!("{}; {} partitions move", members.collect::<Vec<_>>().join(", "), view.safety.moving);
    if let Some(proposal) = view.question {
        text += &format!("; flush proposed {:?}, done {:?}", proposal.clock, view.dead);
    }
    super::wiretap::shorten(&text)
}
