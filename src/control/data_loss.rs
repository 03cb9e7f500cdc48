//! The record of a possible loss of acknowledged writes, which stays in the status until an operator accepts it.
//!
//! A node detects the loss when it ends a bootstrap. The record is two numbered settings, so every member stores it. Until
//! an upgrade is finalized the map cannot have them; the health reports then keep the record alive while any member runs.
//!
//! Invariant: in a finalized cluster, the record is stored before the complete replica that hides the loss.

use annulus_cluster::base::feature::Feature;
use annulus_cluster::control_plane::membership::{Setting, Settings};
use annulus_object::Clock;

use super::{Control, Host};
use crate::bugs;

/// The newest loss, and the newest that an operator has accepted. Each is named by its clock.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct LossRecord {
    pub(super) newest: Clock,
    pub(super) accepted: Clock,
}

impl LossRecord {
    fn of(settings: &Settings) -> Self {
        let clock = |setting| settings.value(setting).and_then(Clock::from_raw).unwrap_or_default();
        Self { newest: clock(Setting::NewestLoss), accepted: clock(Setting::AcceptedLoss) }
    }

    fn merge(self, other: Self) -> Self {
        Self { newest: self.newest.max(other.newest), accepted: self.accepted.max(other.accepted) }
    }

    pub(super) fn unaccepted(self) -> Option<Clock> {
        (self.newest > self.accepted).then_some(self.newest)
    }
}

impl<H: Host> Control<H> {
    /// Takes up the losses that this node has detected or that the map has, and stores those that the map lacks.
    pub(super) fn record_losses(&mut self) {
        let stored = LossRecord::of(self.control.map().settings());
        let mut newest = self.control.holdings().detected_loss().unwrap_or_default();
        // A cache may drop any key.
        if self.node.config.is_cache() || bugs::LOSS_GOES_UNNOTICED.is_on() {
            newest = Clock::ZERO;
        }
        self.merge_losses(stored.merge(LossRecord { newest, accepted: Clock::ZERO }));
        if self.losses == stored
            || !self.control.holdings().supports(Feature::NumberedSettings)
            || bugs::LOSS_IS_NOT_STORED.is_on()
        {
            return;
        }
        let settings = [
            (Setting::NewestLoss, self.losses.newest, stored.newest),
            (Setting::AcceptedLoss, self.losses.accepted, stored.accepted),
        ];
        for (setting, known, stored) in settings {
            if known > stored
                && let Err(refusal) = self.raise(setting, known.raw())
            {
                tracing::debug!(%refusal, "the record of a loss is not stored yet");
            }
        }
    }

    /// Gives up the writes of all losses up to this one.
    pub(super) fn accept_loss(&mut self, loss: Clock) {
        self.merge_losses(LossRecord { newest: loss, accepted: loss });
        self.record_losses();
    }

    pub(super) fn merge_losses(&mut self, other: LossRecord) {
        let before = self.losses.unaccepted();
        self.losses = self.losses.merge(other);
        match self.losses.unaccepted() {
            unchanged if unchanged == before => return,
            Some(loss) => tracing::error!(
                unix_ms = loss.unix_ms(),
                "acknowledged writes may be lost: too many replicas of some partitions lost their data at one time. \
                 Restore a backup, or go on with: annulus admin forget loss GIVE-UP-DATA"
            ),
            None => tracing::warn!("an operator has accepted the loss of data"),
        }
        self.outgoing.view_is_old();
    }
}
