//! Raises the cluster's numbered settings. The first of them finalizes an upgrade: for an operator, or when the cluster is
//! founded. Another one, `ring-cores`, changes the ring.
//!
//! Invariant: an upgrade is finalized only while every member is known to speak its protocol version.

use annulus_cluster::base::feature::LAST_UNGATED_VERSION;
use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::membership::{Entry, Role, Setting};
use annulus_cluster::control_plane::node::Refusal;
use annulus_object::Clock;

use super::{Control, Host};
use crate::commands::admin::changes::name_of;

fn version_of(entry: &Entry) -> u32 {
    entry.announced().map_or(0, |announced| announced.version)
}

impl<H: Host> Control<H> {
    /// Raises a setting for an operator. For `ring-cores`, the value is the number of cores. The error is the
    /// reason for the reply.
    pub(super) fn raise_for_operator(&mut self, setting: Setting, value: u64) -> Result<(), String> {
        if setting == Setting::AcceptedLoss {
            // That must not finalize an upgrade.
            self.accept_loss(Clock::from_raw(value).ok_or("no loss has that clock")?);
            return Ok(());
        }
        if setting == Setting::RingCores {
            return self.choose_ring_cores(u16::try_from(value).expect("the command has checked it"));
        }
        if self.control.map().settings().value(setting) >= Some(value) {
            return Ok(());
        }
        self.require_members()?;
        if setting == Setting::FinalizedVersion {
            self.may_finalize(setting.needed_version(value))?;
        }
        self.raise(setting, value).map_err(|refusal| refusal.to_string())
    }

    fn require_members(&self) -> Result<(), String> {
        if self.awaits_map || self.joiner.announced().founding > 0 {
            return Err("this node does not know its cluster's members yet: ask another node".to_owned());
        }
        Ok(())
    }

    /// Sets `ring-cores` for an operator. That moves replicas between all members, so all must answer.
    fn choose_ring_cores(&mut self, cores: u16) -> Result<(), String> {
        self.require_members()?;
        let map = self.control.map();
        let value = map.settings().ring_cores_of_operator(cores);
        if map.settings().finalized_version() < Setting::RingCores.needed_version(value) {
            return Err("older versions compute another ring: first run `annulus admin upgrade finalize`".to_owned());
        }
        if let Some(silent) = map.placed().into_iter().find(|member| !self.control.is_heard(member.node)) {
            return Err(Refusal::Silent(silent.node).to_string());
        }
        self.raise(Setting::RingCores, value).map_err(|refusal| refusal.to_string())?;
        tracing::info!(cores, "an operator has set ring-cores");
        Ok(())
    }

    /// Balances the ring for the largest of these founders. Each founder does that before it becomes Active, so that all
    /// have the same first ring.
    pub(super) fn balance_for_founders(&mut self, founders: Vec<NodeId>) {
        let value = self.control.map().ring_cores_of_largest(founders);
        self.balance_ring(value);
    }

    /// Balances the ring for the largest member, if the join of `node` allows that.
    pub(super) fn balance_for_join(&mut self, node: NodeId) {
        let value = self.control.map().ring_cores_for_join(node, self.routing.ring().wanted());
        self.balance_ring(value);
    }

    fn balance_ring(&mut self, value: Option<u64>) {
        if let Some(value) = value
            && let Err(refusal) = self.raise(Setting::RingCores, value)
        {
            tracing::info!(%refusal, "the ring balances nodes, but not their cores");
        }
    }

    pub(super) fn raise(&mut self, setting: Setting, value: u64) -> Result<(), Refusal> {
        let (before, mut result) = (self.control.map().settings().finalized_version(), Err(Refusal::Unheard));
        self.drive(|control, now, effects| result = control.raise(now, setting, value, effects));
        let protocol = self.control.map().settings().finalized_version();
        if protocol > before {
            tracing::info!(protocol, "this protocol is finalized: older versions cannot run in this cluster");
        }
        result
    }

    /// A member that is down may be on its way back to the older version, so the map's word for it does not suffice.
    fn may_finalize(&self, version: u32) -> Result<(), String> {
        let view = self.node.view.get();
        for (node, entry) in self.control.map().iter().filter(|(node, _)| *node != self.own) {
            let (name, is_heard) = (name_of(&view, node), self.control.is_heard(node));
            if !is_heard && entry.role() == Role::Removed {
                continue;
            }
            if !is_heard || entry.announced().is_none() {
                return Err(format!(
                    "{name} does not answer, so its version is unknown: start it, or remove it if it will not come back"
                ));
            }
            if version_of(entry) < version {
                let spoken = version_of(entry);
                return Err(format!("{name} speaks protocol {spoken}, and not {version}: upgrade it first"));
            }
        }
        Ok(())
    }

    /// Finalizes a cluster whose founding is just complete, at the newest version that all of its nodes speak.
    ///
    /// Only a founder that sees no other one finished does that. Another may have been stopped while it founded, and
    /// return to a cluster that has been upgraded since.
    pub(super) fn finalize_new_cluster(&mut self) {
        let map = self.control.map();
        let is_founding = |entry: &Entry| entry.announced().is_some_and(|announced| announced.founding > 0);
        let is_new = map.iter().all(|(_, entry)| entry.role() == Role::Joining || is_founding(entry));
        let version = map.iter().map(|(_, entry)| version_of(entry)).fold(self.joiner.announced().version, u32::min);
        if is_new
            && version > LAST_UNGATED_VERSION
            && let Err(refusal) = self.raise(Setting::FinalizedVersion, version.into())
        {
            tracing::warn!(%refusal, "the new cluster is not finalized");
        }
    }
}
