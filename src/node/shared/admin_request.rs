//! What an operator wants of the cluster's members, on its way from the core of the operator's connection to the control plane, and back.
//!
//! ```text
//!  DYN.ADMIN JOIN ──▶ core: a token ──▶ Outbox ──▶ control plane ──▶ CoreEvent::Operated ──▶ core: the reply
//! ```
//!
//! Invariant: every operation is answered once, by its token.

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::node::{MapChange, Refusal};

/// What is wanted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdminRequest {
    /// Which nodes are to be changed, and how: all of them, or none.
    pub changes: Vec<(NodeId, MapChange)>,
    /// What goes with it.
    pub manner: AdminMode,
}

/// How a wish is carried out, and answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AdminMode {
    /// Answered when other members have heard of it.
    Plain,
    /// Of one node: answered when the node that leaves holds nothing any more, or the one that is removed is.
    Waits,
    /// What only this node has is given up with it.
    GivesUp,
    /// Only while the members are those of the plan that had this mark.
    AsPlanned(u64),
    /// Nothing is changed: the answer is a [`Plan`].
    Plan,
    /// No member is changed, but all keys are deleted: FLUSHALL.
    Flush,
    /// The same, but nothing is deleted if there are keys of other databases than 0.
    FlushAlone,
}

/// One wish on its way.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation {
    /// Comes back with the answer, to the same core.
    pub token: u64,
    /// What is wanted.
    pub wish: AdminRequest,
}

/// What became of a wish.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fulfilled {
    /// It is so now.
    Made,
    /// Nothing was deleted: there are keys of other databases than 0.
    Shared,
    /// This is what it would mean.
    Planned(Box<Plan>),
}

/// What some changes of members would mean.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// The changes.
    pub changes: Vec<(NodeId, MapChange)>,
    /// Equal as long as no member is changed.
    pub mark: u64,
    /// Copies of partitions that go to another node.
    pub moves: u64,
    /// What one of them takes on average, by what the node that was asked has; 0 where it has none.
    pub partition_bytes: u64,
    /// Copies of each partition, now and then.
    pub copies: (usize, usize),
    /// Copies that are wanted.
    pub wanted: usize,
    /// Partitions that each node owns, now and then.
    pub nodes: Vec<(NodeId, u64, u64)>,
}

/// Why a change was not made.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NotDone {
    /// There is no control plane.
    #[error("ERR this node belongs to no cluster: start it with a cluster's name and secret")]
    NoCluster,
    /// Too many operations are under way, here or in the control plane.
    #[error("BUSY too many changes of the cluster are under way: try again")]
    Busy,
    /// The map does not allow it.
    #[error("ERR {0}")]
    Refused(Refusal),
    /// It is done as soon as it can be, and nobody can say when.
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
