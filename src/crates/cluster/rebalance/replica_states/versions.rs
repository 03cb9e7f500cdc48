//! The protocol version that each feature needs, and whether all members speak it: the gates of a rolling upgrade.

use super::{Member, ReplicaStates};
use crate::base::feature::Feature;
use crate::base::ids::NodeId;

/// The first protocol version whose nodes declare replica states.
pub const SAYS_SINCE_VERSION: u32 = 2;
/// The first protocol version with purge times and GC horizons.
pub const ENDS_SINCE_VERSION: u32 = 3;
/// The first protocol version in which nodes agree on what a FLUSHALL deletes.
pub const FLUSHES_SINCE_VERSION: u32 = 4;
/// The first protocol version with CASPaxos rounds for read-modify-write commands.
pub const CLAIMS_SINCE_VERSION: u32 = Feature::Paxos.since_version();
/// The first protocol version that forwards published messages.
pub const MESSAGES_SINCE_VERSION: u32 = 5;
/// The first protocol version that recognises keys of databases other than 0.
pub const DATABASES_SINCE_VERSION: u32 = 5;
/// The first protocol version with batched digest reads.
pub const BUNDLES_SINCE_VERSION: u32 = 6;
/// The first protocol version in which replicas report the versions that a write does not replace.
pub const CONFLICTS_SINCE_VERSION: u32 = 7;
/// The first protocol version with health reports.
pub const HEALTH_SINCE_VERSION: u32 = 7;

impl ReplicaStates {
    /// Lets this node act as a release with this protocol version, from the next membership map on.
    #[cfg(feature = "testing")]
    pub fn limit_version(&mut self, version: u32) {
        self.version_max = version;
    }

    /// Whether this node exchanges replica states with a member of this version.
    pub(crate) fn are_shared_with(&self, version: u32) -> bool {
        version.min(self.version_max) >= SAYS_SINCE_VERSION
    }

    /// Whether some member speaks version 1.
    #[must_use]
    pub fn is_mixed(&self) -> bool {
        self.is_mixed
    }

    /// Whether every member supports purge times and GC horizons.
    #[must_use]
    pub fn knows_ends(&self) -> bool {
        self.all_speak(ENDS_SINCE_VERSION)
    }

    /// Whether every member can act as a CASPaxos acceptor.
    #[must_use]
    pub fn knows_claims(&self) -> bool {
        self.all_speak(CLAIMS_SINCE_VERSION)
    }

    /// Whether every member follows the rules of protocol version 7 about conflicting writes.
    #[must_use]
    pub fn knows_conflicts(&self) -> bool {
        self.all_speak(CONFLICTS_SINCE_VERSION)
    }

    /// Whether every member supports a feature, and the upgrade that brought it is finalized.
    #[must_use]
    pub fn supports(&self, feature: Feature) -> bool {
        self.all_speak(feature.since_version())
    }

    /// The version of each member, removed ones included, ascending by node.
    pub(crate) fn versions(&self) -> impl Iterator<Item = (NodeId, u32)> {
        self.members.iter().map(|(node, member)| (*node, member.version))
    }

    /// The newest version that all members speak, up to the finalized one. Removed members do not count.
    pub(crate) fn common_version(&self) -> u32 {
        let members = self.members.values().filter(|member| !member.is_removed);
        members.map(|member| member.version).fold(self.finalized_version, u32::min)
    }

    /// The members that support batched digest reads, ascending, each with its number of cores.
    pub(crate) fn cores_for_digests(&self) -> impl Iterator<Item = (NodeId, u16)> {
        let answers = |(_, member): &(&NodeId, &Member)| member.version >= BUNDLES_SINCE_VERSION && member.cores > 0;
        self.members.iter().filter(answers).map(|(node, member)| (*node, member.cores))
    }

    fn all_speak(&self, version: u32) -> bool {
        self.common_version() >= version
    }

    /// Some member that speaks protocol version 1, if there is one.
    #[must_use]
    pub fn old_member(&self) -> Option<NodeId> {
        self.members.iter().find(|(_, member)| member.is_silent()).map(|(node, _)| *node)
    }
}
