//! The cluster's users. Every node stores all of them, so a login needs no quorum.
//!
//! * [`UserTable`]: one last-writer-wins register per user, and one per function library. Their values are opaque here.
//! * [`UserReplication`]: changes on a majority, and anti-entropy.

mod replication;
mod table;

pub use replication::{ChangeProgress, UserMembers, UserReplication};
pub use table::{
    LIBRARY_BYTES_MAX, NAME_BYTES_MAX, Namespace, RULES_BYTES_MAX, UserEdit, UserLimit, UserName, UserTable,
    UserVersion,
};

/// The first protocol version that has users. A node with users refuses older nodes, which would ignore them.
pub const USERS_SINCE_VERSION: u16 = 8;
