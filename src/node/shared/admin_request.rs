//! Admin requests: an operator's membership changes, passed from the connection's core to the control plane, and their
//! results.
//!
//! ```text
//!  DYN.ADMIN JOIN ──▶ core: a token ──▶ Outbox ──▶ control plane ──▶ CoreEvent::Operated ──▶ core: the reply
//! ```
//!
//! Invariant: every operation is answered once, by its token.

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::membership::{Setting, SettingChange};
use annulus_cluster::control_plane::node::{MapChange, Refusal};
use annulus_net::resp::Protocol;

pub use crate::peers::core_inbox::{Configured, Fulfilled, Plan};

/// An operator's request to the control plane.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdminRequest {
    /// The nodes and their changes. Either all are applied or none.
    pub changes: Vec<(NodeId, MapChange)>,
    /// The request's mode.
    pub manner: AdminMode,
}

impl AdminRequest {
    /// The bits of a setting's value in a request. A raw clock fits.
    const VALUE_BITS: u32 = 56;

    /// A request to raise a numbered setting. [`AdminMode`] is released and cannot grow, so it travels as a plan without
    /// changes, which APPLY never makes.
    pub(crate) fn raising(setting: Setting, value: u64) -> Self {
        assert!(value >> Self::VALUE_BITS == 0, "the value of {setting:?} leaves room for its number");
        Self { changes: Vec::new(), manner: AdminMode::AsPlanned((setting as u64) << Self::VALUE_BITS | value) }
    }

    /// The setting and the value of a request that [`AdminRequest::raising`] has made.
    pub(crate) fn raised(&self) -> Option<(Setting, u64)> {
        let (AdminMode::AsPlanned(word), []) = (self.manner, self.changes.as_slice()) else { return None };
        Some((Setting::from_number((word >> Self::VALUE_BITS) as u8)?, word & ((1 << Self::VALUE_BITS) - 1)))
    }
}

/// How an admin request is executed, and when it is answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AdminMode {
    /// Reply once other members know of the change.
    Plain,
    /// For one node: reply once a leaving node has handed off all its data, or a removal is complete.
    Waits,
    /// Accept the loss of data that only the named node has.
    GivesUp,
    /// Apply only if the membership still has this fingerprint, taken from a plan.
    AsPlanned(u64),
    /// Dry run: change nothing, and reply with a [`Plan`].
    Plan,
    /// No member is changed, but all keys are deleted: FLUSHALL.
    Flush,
    /// Like `Flush`, but delete nothing if a database other than 0 has keys.
    FlushAlone,
    /// No member is changed, but a setting.
    Configure(SettingChange),
    /// Like `Configure`, but reply once the replication factor has reached its target.
    ConfigureAndWait(SettingChange),
    /// No member is changed: the node reads its certificate and its secrets again.
    Reload,
    /// No member is changed: the node works on its backups, and replies in this protocol.
    Backup(BackupAction, Protocol),
}

/// A subcommand of DYN.ADMIN BACKUP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BackupAction {
    /// An incremental run.
    Now,
    /// A run that uses nothing of earlier ones.
    Full,
    /// Lists the runs.
    List,
    /// Reads and checks all objects of all runs.
    Verify,
    /// A full run into a place that has the backups of another cluster, or has lost its own.
    Force,
}

/// An admin request in flight.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation {
    /// Returned with the result, to the same core.
    pub token: u64,
    /// The admin request.
    pub wish: AdminRequest,
}

impl Operation {
    pub(crate) fn new(token: u64, request: AdminRequest) -> Self {
        Self { token, wish: request }
    }

    /// The admin request's mode. The fields keep their names for programs that use release 0.1.0.
    pub(crate) fn mode(&self) -> AdminMode {
        self.wish.manner
    }
}

/// Why a change was not made.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NotDone {
    /// There is no control plane.
    #[error("ERR this node belongs to no cluster: start it with a cluster's name and secret")]
    NoCluster,
    /// Too many admin requests are in flight, here or in the control plane.
    #[error("BUSY too many membership changes are in progress: try again")]
    Busy,
    /// A node without a cluster could not store a setting.
    #[error("ERR the change was not made, because the file `members` cannot be read or written: see the node's log")]
    NotStored,
    /// The membership map does not allow the change.
    #[error("ERR {0}")]
    Refused(Refusal),
    /// The request will take effect as soon as possible, at an unknown time.
    #[error("INDOUBT {0}")]
    InDoubt(Refusal),
}

impl From<Refusal> for NotDone {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::FlushUnderWay(_) => Self::InDoubt(refusal),
            _ => Self::Refused(refusal),
        }
    }
}
