//! The paths under which version 0.1.0 had this crate's modules and types, for programs that were written against them.
//! `src/CHANGELOG.md` names the changes that no alias can undo.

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

pub(crate) mod in_flushdb {
    /// A FLUSHDB in progress, which is now a job. Programs could name this type, but could get no value of it.
    pub struct FlushDb(());
}

pub(crate) mod in_wide {
    use std::sync::Arc;

    use annulus_cluster::base::ids::NodeId;
    use annulus_net::resp::Protocol;
    use annulus_object::Database;

    use crate::commands::consistency::ClientOptions;
    use crate::commands::table::{Command, Row};
    use crate::node::view::coverage::{Coverage, Position};
    use crate::shard::execution::request::ReplyTo;

    /// A SCAN over the cluster, which is now a job. Programs could create a value of this type, but could not use it.
    pub struct Walk(());

    impl Walk {
        /// Creates a walk. The row must be that of SCAN.
        pub fn new(
            row: &'static Row,
            _: (Position, Option<NodeId>, usize),
            _: Arc<Coverage>,
            _: ReplyTo,
            _: (Protocol, ClientOptions),
            _: Database,
        ) -> Self {
            assert_eq!(row.command(), Some(Command::Scan));
            Self(())
        }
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

pub(crate) mod in_commands {
    /// Now [`crate::commands::owned_args`].
    pub mod packed {
        pub use crate::commands::owned_args::OwnedArgs as Packed;
    }

    /// Now the access class of a command's row.
    pub mod claims {
        use crate::commands::table::{self, Access, Command};
        use crate::commands::{Args, unit};

        /// Whether a command on one key writes depending on what it reads, and so runs in a CASPaxos round.
        pub fn claims_key(command: Command, args: Args<'_>) -> bool {
            matches!(access_class(command, args), Some(Access::Exact | Access::Merge | Access::Expiry))
        }

        /// Whether it is refused without a majority. A command that only sets or keeps an expiry is not.
        pub fn needs_claim(command: Command, args: Args<'_>) -> bool {
            matches!(access_class(command, args), Some(Access::Exact | Access::Merge))
        }

        /// Whether a command can run on a draft that others have changed. A draft has no version to watch.
        pub fn may_share(command: Command, args: Args<'_>) -> bool {
            command != Command::Exec || !unit::watches(args)
        }

        fn access_class(command: Command, args: Args<'_>) -> Option<Access> {
            let row = match command {
                Command::Exec => table::unit(),
                // Only its units run on a key.
                Command::MSetNx => return None,
                Command::Data => table::resolve(args.first()?, args.get(1).copied()).ok()?,
                _ => table::served().find(|row| row.command() == Some(command))?,
            };
            row.access_class(args)
        }
    }
}

pub(crate) mod in_unit {
    use crate::commands::Args;
    use crate::commands::table::Command;

    /// Whether a unit watches its key, or writes depending on what it reads.
    pub fn claims(args: Args<'_>) -> bool {
        super::in_commands::claims::claims_key(Command::Exec, args)
    }
}

pub(crate) mod in_dynamo {
    /// The context as an attribute of a GET's reply. It does not cover a value after its next new expiry, unless that
    /// value had none.
    pub fn write_found_attribute(out: &mut Vec<u8>, object: &[u8], hash: u128) {
        crate::commands::dynamo::write_read_attribute(out, object, hash, u64::MAX);
    }
}

pub(crate) mod in_data {
    /// A value that a command has computed.
    pub type Made = smallvec::SmallVec<[u8; 24]>;
}

#[cfg(test)]
mod tests {
    use annulus_cluster::ids::{Fingerprint, NodeId, PartitionId};
    use annulus_cluster::route::Routes;

    use crate::commands::claims::{claims_key, may_share, needs_claim};
    use crate::commands::table::Command;
    use crate::commands::unit::{self, Unit};

    #[test]
    fn old_functions_classify_commands_as_they_did() {
        for (command, line, expected) in [
            (Command::Ping, "PING", (false, false)),
            (Command::Del, "DEL k", (false, false)),
            (Command::MSetNx, "MSETNX k v", (false, false)),
            (Command::Set, "SET k NX", (false, false)),
            (Command::Set, "SET k v keepttl", (true, false)),
            (Command::Set, "SET k v KEEPTTL XX", (true, true)),
            (Command::GetEx, "GETEX k", (false, false)),
            (Command::GetEx, "GETEX k PERSIST", (true, false)),
            (Command::Incr, "INCR k", (true, true)),
            (Command::Eval, "EVAL return 1 k", (true, true)),
            (Command::EvalRo, "EVAL_RO return 1 k", (false, false)),
        ] {
            let args: Vec<_> = line.split(' ').map(str::as_bytes).collect();
            assert_eq!((claims_key(command, &args), needs_claim(command, &args)), expected, "{line}");
        }

        let mut transaction = Unit::new(b"k".to_vec());
        transaction.push(&[b"GET", b"k"]);
        assert!(!unit::claims(&transaction.arguments()));
        transaction.push(&[b"INCR", b"k"]);
        assert!(unit::claims(&transaction.arguments()));
        assert!(may_share(Command::Exec, &transaction.arguments()));
        transaction.tell_version();
        assert!(!may_share(Command::Exec, &transaction.arguments()));
    }

    struct OldRoutes([NodeId; 1]);

    impl Routes for OldRoutes {
        fn owners(&self, _: PartitionId) -> &[NodeId] {
            &self.0
        }
        fn fallbacks(&self, _: PartitionId) -> &[NodeId] {
            &[]
        }
        fn is_up(&self, _: NodeId) -> bool {
            true
        }
        fn fingerprint(&self) -> Fingerprint {
            Fingerprint(1)
        }
        fn is_whole_owner(&self, _: PartitionId, _: NodeId) -> bool {
            false
        }
        fn core_for_bundles(&self, _: NodeId, _: PartitionId) -> Option<u16> {
            Some(3)
        }
    }

    #[test]
    fn overrides_under_old_names_take_effect() {
        let node = NodeId::new(1);
        let routes = OldRoutes([node]);
        assert!(!routes.is_complete_replica(0, node));
        assert_eq!(routes.core_for_digests(node, 0), Some(3));
    }
}
