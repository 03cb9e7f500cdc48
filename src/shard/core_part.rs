//! This core's part of a node-wide or database-wide command: CLIENT LIST, CONFIG SET, INFO's metrics, a snapshot …

use annulus_engine::Disk;

use super::core::Core;
use super::execution::request::{Reply, ReplyTo, Request};
use super::{Shard, figures};
use crate::commands::data::Outcome;
use crate::commands::session::{self, CorePart};
use crate::commands::table::Command;
use crate::node::files::snapshot::parse_directory;
use crate::node::telemetry::core_facts::CoreFacts;
use crate::node::telemetry::logging::panics;

/// Whether a command reports a core's replication state.
fn tells_facts(command: Command) -> bool {
    matches!(command, Command::ClusterLinks | Command::DynAdminHints | Command::DynAdminSync)
}

/// Whether a command is about the core's clients.
fn is_about_clients(command: Command) -> bool {
    matches!(command, Command::ClientList | Command::ClientKill)
}

/// Counts a command once: at its part on the client's core.
pub(super) fn count_part(core: &mut Core, request: &Request<'_>, to: ReplyTo, reply: &[u8]) {
    match to {
        ReplyTo::Core { .. } => core.start_timing(),
        _ => core.count_call(request.row, request.args, reply),
    }
}

impl<D: Disk> Shard<D> {
    /// Runs this core's part of a command, and replies.
    pub(super) fn run_core_part(&mut self, request: &Request<'_>, to: ReplyTo) {
        let command = request.command();
        panics::enter_command(request.row.name);
        if command == Command::ClientUnblock {
            return self.run_unblock(request, to);
        }
        #[cfg(feature = "testing")]
        if command == Command::ConfigResetStat {
            self.reset_peaks();
        }
        let Self { core, clients, execution, links, .. } = self;
        let is_flush = matches!(command, Command::FlushAll | Command::FlushDb);
        if is_flush && !execution.are_local_commits_drained(core) {
            return assert_eq!(execution.stall(request.park(to)), Reply::Later);
        }
        if command == Command::ConfigResetStat {
            figures::publish(core, execution, links);
        }
        let mut reply = Vec::new();
        let mut kill = Vec::new();
        let level_before = core.runtime.log_level;
        let facts = if tells_facts(command) { execution.facts(links.facts(core)) } else { CoreFacts::default() };
        let listed = if is_about_clients(command) { clients.list() } else { Vec::new() };
        let mut part = CorePart {
            node: &core.node,
            core: core.number,
            engine: execution.engine_mut(),
            clients: &listed,
            runtime: &mut core.runtime,
            slowlog: &mut core.slowlog,
            latency: &mut core.latency,
            facts: &facts,
            coverage: core.cluster.coverage.as_ref(),
            database: request.database,
            now_ms: core.now.unix_ms,
            protocol: request.protocol,
            out: &mut reply,
            kill: &mut kill,
        };
        let outcome = session::core_part(command, &mut part, request.args);
        assert!(kill.is_empty() || is_about_clients(command), "other commands close no connection");
        if command == Command::DbSize {
            execution.discount_intents(core, request, &mut reply);
        }
        core.change_interception(command, request.args);
        count_part(core, request, to, &reply);
        core.collections.stream_block_entries = core.runtime.stream_block_entries as usize;
        core.scripts.time_max_ms = core.runtime.script_ms_max;
        if core.runtime.log_level != level_before {
            core.outbox.log_level = Some(core.runtime.log_level);
        }
        if is_flush && !matches!(outcome, Outcome::Stall) {
            core.node.transaction_gate.end_part();
            // The other replies say that nothing was deleted.
            if matches!(&reply[..], b"+OK\r\n" | b":0\r\n") {
                execution.observers.tracking.on_flushall(core);
            }
        }
        if command == Command::ConfigSet {
            self.follow_event_classes();
        }
        let Self { core, execution, .. } = self;
        match outcome {
            Outcome::Done(None) => self.reply(to, &reply),
            Outcome::Done(Some(commit)) => execution.wait_for_commit(commit, to, &reply),
            Outcome::Stall => assert_eq!(execution.stall(request.park(to)), Reply::Later),
            Outcome::Snapshot => {
                let directory = parse_directory(request.args[2]).expect("checked before it was sent to the cores");
                execution.begin_snapshot(core, directory, request.protocol, to);
            }
        }
        for index in kill {
            self.abort_rdb_download(index);
            self.clients.close_after_replies(index);
            self.unblock_session(index);
        }
    }
}
