//! The quorum sizes N, R, W (Dynamo, section 4.5) and DW: as configured, and as limited by the cluster's size.
//!
//! Invariant: the effective R and W are between 1 and the number of replicas, and do not depend on which are reachable.

use crate::config::QuorumConfig;
use crate::node::Node;
use crate::node::view::cluster_view::ClusterView;

/// The replication factor and quorum sizes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Quorums {
    /// N: replicas of a key.
    pub copies: u8,
    /// R: replicas that must answer a read.
    pub read: u8,
    /// W: replicas that must acknowledge a write.
    pub write: u8,
    /// DW: how many of those must have it on stable storage.
    pub durable: u8,
}

impl Default for Quorums {
    fn default() -> Self {
        Self { copies: 3, read: 2, write: 2, durable: 2 }
    }
}

impl Quorums {
    /// The configured quorums.
    #[must_use]
    pub fn of(config: &QuorumConfig) -> Self {
        Self { copies: config.copies, read: config.read, write: config.write, durable: config.durable }
    }

    /// The effective quorums, capped at the view's number of replicas.
    #[must_use]
    pub fn in_force(self, view: &ClusterView) -> Self {
        let copies = u8::try_from(view.copies).unwrap_or(u8::MAX).max(1);
        let cap = |wanted: u8| wanted.clamp(1, copies);
        Self { copies, read: cap(self.read), write: cap(self.write), durable: self.durable.min(copies) }
    }
}

impl Node {
    /// The default quorums at a view's replication factor.
    pub(crate) fn quorums(&self, view: &ClusterView) -> Quorums {
        Quorums::of(&self.config.quorums_at(view.wanted))
    }
}

#[cfg(test)]
mod tests {
    use annulus_cluster::control_plane::membership::Role;

    use super::*;
    use crate::node::view::cluster_view::example;

    #[test]
    fn capped_by_members_never_by_who_is_up() {
        for (count, expected) in [(1, (1, 1, 1, 1)), (2, (2, 2, 2, 2)), (3, (3, 2, 2, 2)), (5, (3, 2, 2, 2))] {
            let members: Vec<_> =
                (1..=count).map(|number| example::member(number, 1, Role::Active, number == 1)).collect();
            let in_force = Quorums::default().in_force(&example::view(1, 1, 8, 3, &members));
            let Quorums { copies, read, write, durable } = in_force;
            assert_eq!((copies, read, write, durable), expected);
        }
        let alone = example::view(1, 1, 8, 3, &[example::member(1, 1, Role::Joining, true)]);
        let wanted = Quorums { copies: 3, read: 3, write: 3, durable: 0 };
        assert_eq!(wanted.in_force(&alone), Quorums { copies: 1, read: 1, write: 1, durable: 0 });
    }
}
