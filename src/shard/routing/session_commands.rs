//! Answers the commands about a connection or the node, and passes admin requests to the control plane.

use annulus_engine::Disk;

use super::dispatch::{Dispatch, DispatchResult};
use crate::commands::Args;
use crate::commands::admin::survey::printable;
use crate::commands::client_state::Buffers;
use crate::commands::connection::subscriber_counts::SubscriberQuery;
use crate::commands::session::{self, Answer, SessionCommand};
use crate::commands::table::{Command, Row};
use crate::node::shared::admin_request::{AdminMode, AdminRequest, Operation};
use crate::shard::clients::pending_acks::PendingAck;
use crate::shard::clients::session::Requester;
use crate::shard::core::Lone;
use crate::shard::execution::request::ReplyBytes;
use crate::shard::figures;

/// A longer reply buffer is not kept for the next command.
const KEPT_SCRATCH_BYTES_MAX: usize = 64 << 10;
/// The log shows so many arguments of an admin request.
const LOGGED_ARGUMENTS_MAX: usize = 64;

impl<D: Disk> Dispatch<'_, D> {
    /// A command about the connection or the node.
    #[inline(never)]
    pub(super) fn answer(&mut self, row: &'static Row, args: Args<'_>) -> DispatchResult {
        let command = row.command().expect("refused rows were answered");
        if let Some(Ok(query)) = SubscriberQuery::parse(command, args) {
            return self.count_subscribers(command, query, args);
        }
        let mut out = std::mem::take(&mut self.routing.scratch);
        out.clear();
        match command {
            Command::Info => figures::publish(self.core, self.execution, self.links),
            Command::SentinelGetMasterAddrByName | Command::SentinelMaster | Command::SentinelMasters => {
                self.refer_sentinel_client(args.get(2).copied());
            }
            Command::Monitor => self.core.set_monitor(self.requester.index, &mut self.requester.client, true),
            Command::Reset => {
                self.core.untrack_prefixes(self.requester.client.id, &self.requester.client.tracked_prefixes());
                self.core.forget_subscriptions((self.requester.index, &mut self.requester.client));
            }
            _ => {}
        }
        let prefixes =
            if command == Command::ClientTracking { Some(self.requester.client.tracked_prefixes()) } else { None };
        let core = &mut *self.core;
        let Requester { client, replies, connection, .. } = &mut *self.requester;
        let buffers = Buffers { connection: Some(*connection), output_bytes: replies.bytes(), ..Buffers::default() };
        let mut context = SessionCommand {
            node: &core.node,
            core: core.number,
            runtime: &core.runtime,
            users: &mut core.users,
            client,
            buffers,
            now_ms: core.now.unix_ms,
            out: &mut out,
        };
        let answer = session::run(command, &mut context, args);
        // Otherwise this core's part counts the call.
        if !matches!(answer, Answer::EveryCore(_) | Answer::EveryCoreWith(..) | Answer::ThisCore) {
            self.core.time_command(command, args);
        }
        match answer {
            Answer::Done if let Some(before) = &prefixes => self.answer_tracking(before, &out),
            Answer::Done => self.answer_with(command, &out),
            Answer::Promise(broken) => {
                self.requester.promise(PendingAck { kept: ReplyBytes::from_slice(&out), broken });
            }
            Answer::Close => {
                self.answer_with(command, &out);
                self.requester.closing = true;
            }
            Answer::EveryCore(kind) => {
                let gather = self.route_every_core(row, kind, 0..self.core.map.cores(), args);
                self.routing.gathers.put_before(gather, &out);
            }
            Answer::EveryCoreWith(kind, args) => {
                let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
                self.route_every_core(row, kind, 0..self.core.map.cores(), &args);
            }
            Answer::ThisCore => {
                let to = self.requester.reserve();
                self.give(self.core.number, row, 0, args, to);
            }
            Answer::Operate(request) if command == Command::ConfigSet => self.configure_cluster(row, args, request)?,
            Answer::Operate(request) => self.operate(args, request)?,
            Answer::ChangeUsers(change) => self.change_users(change)?,
            Answer::Survey if command == Command::DynAdminSnapshot => self.route_all_snapshots(args)?,
            Answer::Survey => self.route_survey(row, args)?,
            Answer::Shutdown => {
                let client = &self.requester.client;
                tracing::info!(client = client.id, peer = %client.peer, "SHUTDOWN was asked for");
                self.core.outbox.shutdown = true;
            }
        }
        if out.capacity() <= KEPT_SCRATCH_BYTES_MAX {
            self.routing.scratch = out;
        }
        Ok(())
    }

    /// Sends an admin request to the control plane, whose result becomes the reply.
    pub(super) fn operate(&mut self, args: Args<'_>, request: AdminRequest) -> DispatchResult {
        self.routing.check_operations()?;
        let client = &self.requester.client;
        if !matches!(request.manner, AdminMode::Plan | AdminMode::Reload | AdminMode::Backup(..)) {
            let id = client.id;
            let peer = &client.peer;
            let words: Vec<String> = args.iter().take(LOGGED_ARGUMENTS_MAX).map(|word| printable(word)).collect();
            tracing::info!(client = id, %peer, command = words.join(" "), "a cluster-wide change was requested");
        }
        let to = self.requester.reserve();
        let protocol = self.requester.client.protocol;
        let token = self.routing.begin_operation(to, protocol);
        let operation = Operation::new(token, request);
        if operation.mode() == AdminMode::Flush {
            self.run_alone(Lone::Operation(operation));
        } else {
            self.core.outbox.operations.push(operation);
        }
        Ok(())
    }
}
