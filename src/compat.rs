//! The paths under which earlier builds of 0.1.0 had this crate's modules and types, for programs that were written against them.
//! `manual/upgrade.md` names the changes that no alias can undo.

pub use crate::boot::check;
pub use crate::command_line as cli;
pub use crate::command_line::{admin, dev, restore};
pub use crate::commands::{consistency, glob};
pub use crate::node::{
    clock_skews, cluster_view, core_facts, coverage, http, logging, members_file, metrics, operation, quorums,
    refilling, secrets, slot, snapshot, topology,
};
pub use crate::peers::core_inbox;
pub use crate::shard::clients::{promises, sessions};
pub use crate::shard::execution::own_writes;
pub use crate::shard::routing::{gather, remote};
pub use crate::shard::slab;

/// Now [`crate::shard::routing::mesh`].
pub mod mesh {
    pub use crate::node_meta::CoreMap;
    pub use crate::shard::routing::mesh::*;
}

/// Now [`crate::shard::clients::replies`].
pub mod replies {
    pub use crate::shard::clients::replies::Replies;
    pub use crate::shard::execution::request::ReplyBytes;
}

/// Now [`crate::shard::clients::session`].
pub mod session {
    pub use crate::commands::client_state::ReplyMode;
    pub use crate::shard::clients::session::{Blocked, Session};
}

/// Now [`crate::shard`].
pub mod shard_loop {
    pub use crate::shard::{Life, Now, Outbox, Progress, Shard as ShardLoop, SteadyClock};
}

/// Now in [`crate::shard::execution`].
pub mod waiting {
    pub use crate::shard::execution::request::{Parked, ReplyTo};
    pub use crate::shard::execution::waiting::CommitWaiters;
}
