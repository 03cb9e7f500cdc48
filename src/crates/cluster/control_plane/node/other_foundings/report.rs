//! The report on a node that belongs to another founding of this cluster, for the log and the status.

use super::roster::Roster;
use crate::base::ids::NodeId;

/// What tells an operator which of two foundings is the real one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FoundingName {
    /// The member that has had its role for the longest time.
    pub(super) oldest_member: NodeId,
    /// Since when, in Unix milliseconds.
    pub(super) since_ms: u64,
}

/// A refused node. A founding whose members are all forgotten has no name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OtherFounding {
    /// Its client address.
    node: String,
    theirs: Option<FoundingName>,
    own: Option<FoundingName>,
}

impl OtherFounding {
    pub(super) fn new(node: NodeId, theirs: &Roster, own: &Roster) -> Self {
        Self { node: theirs.name_of(node), theirs: theirs.founding(), own: own.founding() }
    }

    /// Whether it has an older member than this node's founding, and so is the real cluster.
    #[must_use]
    pub fn is_older(&self) -> bool {
        self.theirs.zip(self.own).is_some_and(|(theirs, own)| theirs.since_ms < own.since_ms)
    }

    /// The problem and its remedy.
    #[must_use]
    pub fn describe(&self, now_ms: u64) -> String {
        let name = |founding: Option<FoundingName>| match founding {
            Some(FoundingName { oldest_member, since_ms }) => {
                format!("{oldest_member} for {} min", now_ms.saturating_sub(since_ms) / 60_000)
            }
            None => "none".to_owned(),
        };
        format!(
            "{} belongs to another founding of this cluster, and is refused (oldest member there: {}; here: {}). Stop all \
             nodes of the wrong founding, and start them on their own volumes or with empty directories.",
            self.node,
            name(self.theirs),
            name(self.own)
        )
    }
}
