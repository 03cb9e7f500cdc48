//! The paths under which version 0.1.0 had this crate's modules and types, for programs that were written against them.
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

/// The modules that were directly in [`crate::node`].
pub(crate) mod in_node {
    pub use crate::node::files::members_file;
    pub use crate::node::files::replica_states_file as holdings_file;
    pub use crate::node::files::secrets;
    pub use crate::node::files::snapshot;
    pub use crate::node::shared::control_inbox;
    pub use crate::node::shared::flushes;
    pub use crate::node::shared::scripts;
    pub use crate::node::telemetry::control_counts;
    pub use crate::node::telemetry::core_facts;
    pub use crate::node::telemetry::databases;
    pub use crate::node::telemetry::latency;
    pub use crate::node::telemetry::logging;
    pub use crate::node::telemetry::metrics;
    pub use crate::node::view::announced;
    pub use crate::node::view::clock_skews;
    pub use crate::node::view::cluster_view;
    pub use crate::node::view::coverage;
    pub use crate::node::view::quorums;
    pub use crate::node::view::topology;

    /// Health and metrics over HTTP.
    pub mod http {
        pub use crate::console::health::{SILENCE_MAX_MS, Status, start};
        pub use crate::console::limits::{CONNECTIONS_MAX, EXCHANGE_MAX};
        pub use crate::console::server::HttpServer;
    }

    /// Now [`crate::node::shared::subscriptions`].
    pub mod audience {
        pub use crate::node::shared::subscriptions::NodeSubscriptions as Audience;
        pub use crate::node::shared::subscriptions::*;
    }

    /// Now [`crate::node::shared::admin_request`].
    pub mod operation {
        pub use crate::node::shared::admin_request::*;
        pub use crate::node::shared::admin_request::{AdminMode as Manner, AdminRequest as Wish};
    }

    /// Now [`crate::node::view::bootstrap_progress`].
    pub mod refilling {
        pub use crate::node::view::bootstrap_progress::BootstrapProgress as Refilling;
        pub use crate::node::view::bootstrap_progress::*;
    }
}

pub(crate) mod in_routing {
    /// Now [`crate::shard::routing::flushdb`].
    pub mod emptying {
        pub use crate::shard::routing::flushdb::FlushDb as Emptying;
        pub use crate::shard::routing::flushdb::*;
    }
}

pub(crate) mod in_clients {
    /// Now [`crate::shard::clients::pending_acks`].
    pub mod promises {
        pub use crate::shard::clients::pending_acks::*;
        pub use crate::shard::clients::pending_acks::{PendingAck as Promise, PendingAcks as Promises};
    }

    impl crate::shard::clients::Clients {
        /// Takes the unblocked sessions, including those that waited for capacity unless the core `is_busy`.
        #[doc(hidden)]
        pub fn take_ready(&mut self, is_busy: bool) -> Vec<u32> {
            let mut ready = self.take_unblocked();
            while !is_busy && let Some(grant) = self.next_waiting(1) {
                ready.push(grant.index);
            }
            ready
        }
    }
}

pub(crate) mod in_env {
    /// Now [`crate::env::watchdog`].
    pub mod pulse {
        pub use crate::env::watchdog::Watchdog as Pulse;
        pub use crate::env::watchdog::*;
    }
}
