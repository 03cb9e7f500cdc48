//! The paths and type names of version 0.1.0, for programs that were written against it.

pub use crate::anti_entropy::pair_status as pair_facts;
pub use crate::base::checked_bytes;
pub use crate::base::counters;
pub use crate::base::ids;
pub use crate::base::limits;
pub use crate::base::mutation;
pub use crate::base::random;
pub use crate::control_plane::control_message;
pub use crate::control_plane::datagram;
pub use crate::control_plane::failure_detector;
pub use crate::control_plane::flushall as flushing;
pub use crate::control_plane::gossip;
pub use crate::control_plane::node;
pub use crate::control_plane::reachability;
pub use crate::control_plane::route_table;
pub use crate::data_plane::effect;
pub use crate::data_plane::event;
pub use crate::data_plane::quorum;
pub use crate::data_plane::store;
pub use crate::data_plane::token;
pub use crate::paxos::acceptor as promises;
pub use crate::placement::ring;
pub use crate::rebalance::safety;

/// Now [`crate::rebalance::replica_states`].
pub mod holdings {
    pub use crate::rebalance::replica_states::ReplicaStates as Holdings;
    pub use crate::rebalance::replica_states::*;
}

/// Now [`crate::control_plane::membership`].
pub mod membership {
    pub use crate::control_plane::membership::ReplicaSummary as Holdings;
    pub use crate::control_plane::membership::*;
}

/// Now [`crate::data_plane::message`].
pub mod message {
    pub use crate::data_plane::message::*;
    pub use crate::data_plane::message::{
        DigestReplies as TellingList, DigestReply as Telling, DigestRequest as Question, DigestRequests as QuestionList,
    };
}

/// Now [`crate::placement::route`].
pub mod route {
    pub use crate::placement::route::PartitionState as Standing;
    pub use crate::placement::route::*;
}

impl crate::rebalance::replica_states::ReplicaStates {
    /// Now [`Self::target_replicas`].
    #[must_use]
    pub fn heirs(&self, partition: ids::PartitionId) -> &[ids::NodeId] {
        self.target_replicas(partition)
    }
}
