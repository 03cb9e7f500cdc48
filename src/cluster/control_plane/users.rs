//! The cluster's users. Every node stores all of them, so a login needs no quorum.
//!
//! * [`UserTable`]: one last-writer-wins register per user. Its rules are opaque here.
//! * [`UserReplication`]: changes on a majority, and anti-entropy.

mod replication;
mod table;

pub use replication::{ChangeProgress, UserMembers, UserReplication};
pub use table::{NAME_BYTES_MAX, RULES_BYTES_MAX, UserEdit, UserLimit, UserName, UserTable, UserVersion};

/// The first protocol version that has users. A node with users refuses older nodes, which would ignore them.
pub const USERS_SINCE_VERSION: u16 = 8;
