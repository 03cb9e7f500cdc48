//! The rolling upgrade of a run with mixed versions: an operator restarts one node after the other, while faults strike.
//!
//! If the faults end first, the mixed cluster has to converge before the remaining nodes are upgraded.

use annulus::peers::Channel;

use super::machine::State;
use super::{Happening, World};
use crate::checkers::{Promise, Violation};
use crate::clock::{Instant, MILLISECOND};
use crate::node::{Disk, Protocol};
use crate::versions::{NEWEST, wire};
use crate::watched::Watched;

/// The time from the request to stop until the next start. A shutdown takes less.
const RESTART: Instant = 250 * MILLISECOND;

impl<D: Disk, P: Protocol<Watched<D::Core>>> World<D, P> {
    pub(super) fn schedule_upgrade(&mut self) {
        if self.upgrade.next_node().is_some() {
            let pause = self.upgrade.pause(self.shape.faulty_for);
            self.agenda.add(self.now + pause, Happening::Upgrade);
        }
    }

    pub(super) fn on_upgrade(&mut self) {
        if let Some(node) = self.upgrade.next_node().filter(|_| !self.is_healing) {
            self.upgrade_node(node);
            self.schedule_upgrade();
        }
    }

    /// Installs the newest version, and restarts the node unless a fault is doing that.
    fn upgrade_node(&mut self, node: usize) {
        self.upgrade.install(node);
        if self.machines[node].state == State::Up && self.machines[node].may_end() {
            self.stop(node);
            self.restart_later(node, RESTART, None);
        }
    }

    /// Lets a starting process use the installed version, and announce it.
    pub(super) fn start_installed_version(&mut self, node: usize) {
        if self.upgrade.on_start(node) {
            self.injected.upgrades.upgrades += 1;
            self.injected.upgrades.under_faults += u64::from(!self.is_healing);
            self.announce_upgrade(node);
        }
    }

    /// Upgrades the remaining nodes of a healed cluster.
    pub(super) fn finish_upgrade(&mut self) -> Result<(), Violation> {
        while let Some(node) = self.upgrade.next_node() {
            self.upgrade_node(node);
            self.run_until(self.now + RESTART)?;
            if self.upgrade.version(node) < NEWEST {
                return Err(Violation::new(Promise::Convergence, None, format!("n{node} does not restart")));
            }
        }
        Ok(())
    }

    /// Checks that the receiver's version knows a message.
    pub(super) fn check_version(&mut self, from: usize, to: usize, message: &[u8]) -> Result<(), Violation> {
        let version = self.upgrade.version(to);
        if version == NEWEST || !self.machines[to].is_up() {
            return Ok(());
        }
        self.injected.upgrades.messages += 1;
        wire::check(from, to, version, Channel::Data, message)
    }
}
