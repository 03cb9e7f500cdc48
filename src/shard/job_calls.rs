//! Runs the jobs, and carries out their calls.
//!
//! Invariant: every call that a job awaits gets one result.

use annulus_engine::Disk;
use annulus_net::resp::Protocol;

use super::Shard;
use super::execution::request::{ReplyBytes, ReplyTo};
use super::jobs::Sender;
use super::jobs::io::{Call, ErrorReply, Gathered, Part, Place};
use super::routing::gather::Gather;
use super::routing::mesh::RequestFlags;
use super::routing::peer_parts::BUSY;
use super::routing::remote::Given;
use crate::commands::table::Gather as GatherKind;
use crate::node::shared::admin_request::{AdminRequest, Operation};

/// After this time the jobs that are still ready wait, so that the core can serve its clients.
const TIME_BUDGET_NS: u64 = 1_000_000;

/// The same error as the reply to several commands.
fn errors(error: ErrorReply, count: usize) -> Vec<ReplyBytes> {
    vec![ReplyBytes::from_vec(error.into_bytes()); count]
}

impl<D: Disk> Shard<D> {
    /// Whether a job can go on.
    #[inline]
    pub(super) fn has_due_job(&self) -> bool {
        let core = &self.core;
        !core.emptyings.is_empty() || core.jobs.next_due_us().is_some_and(|due_us| due_us <= core.now_us())
    }

    /// Runs the jobs and the commands that they send to this core, until all jobs wait or their time is over.
    #[inline(never)]
    pub(super) fn run_jobs(&mut self) {
        let stopwatch = self.core.stopwatch;
        let deadline_ns = stopwatch() + TIME_BUDGET_NS;
        let has_time = || stopwatch() < deadline_ns;
        loop {
            for job in std::mem::take(&mut self.core.emptyings) {
                self.core.jobs.start(job);
            }
            self.core.jobs.run_ready(self.core.view_for_jobs(), has_time);
            self.carry_out_calls();
            self.run_own_parts();
            if !self.has_due_job() || !has_time() {
                return;
            }
        }
    }

    fn carry_out_calls(&mut self) {
        while let Some(call) = self.core.jobs.next_call() {
            match call {
                Call::Send { parts, reply_bytes_max, replies } => self.send_parts(parts, reply_bytes_max, replies),
                Call::Operate { request, replies } => self.operate_for_job(request, replies),
                Call::EndRecording { trace, spans } => spans.send(self.core.tracer.end(trace)),
                Call::Reply { to, reply } => self.reply_with(to, reply),
                Call::Found { token, finding } => {
                    self.execution.transactions.on_finding(token, finding.map_err(ErrorReply::into_bytes));
                }
            }
        }
    }

    /// Opens a gather whose replies go to a job, and returns its index.
    pub(super) fn gather_for_job(&mut self, parts: usize, replies: Sender<Gathered>) -> u32 {
        let gather = Gather::new(GatherKind::Concat, (ReplyTo::Nobody, Protocol::Resp2), (parts, false), 0);
        let gather = self.routing.gathers.insert(gather);
        self.core.jobs.await_gather(gather, replies);
        gather
    }

    fn send_parts(&mut self, parts: Vec<Part>, reply_bytes_max: usize, replies: Sender<Gathered>) {
        if parts.is_empty() {
            return self.core.answer_job(replies, Vec::new());
        }
        let remote_parts = parts.iter().filter(|part| matches!(part.place, Place::Remote { .. })).count();
        if !self.routing.parts.has_room(remote_parts) {
            return self.core.answer_job(replies, errors(BUSY.into(), parts.len()));
        }
        let gather = self.gather_for_job(parts.len(), replies);
        self.routing.gathers.limit_to(gather, reply_bytes_max);
        for (index, part) in (0..).zip(parts) {
            self.send_part(&part, ReplyTo::Gather { gather, part: index });
        }
    }

    fn send_part(&mut self, part: &Part, to: ReplyTo) {
        let Self { core, routing, links, .. } = self;
        part.command.with(|request| match part.place {
            Place::Local(number) => routing.run_on(core, number, request, to),
            Place::Remote { peer, expected, deadline_us } => {
                let flags = RequestFlags::new(request.protocol, request.partition).of(request.database);
                if let Some(deadline_us) = deadline_us {
                    let given = Given { peer, to, expected, since_us: core.now_us(), deadline_us };
                    routing.parts.give(core, links, given, flags, request.args);
                } else {
                    routing.parts.ask_for(core, links, peer, (request.command(), expected), (flags, request.args), to);
                }
            }
        });
    }

    fn operate_for_job(&mut self, request: AdminRequest, replies: Sender<Gathered>) {
        if let Err(error) = self.routing.check_operations() {
            return self.core.answer_job(replies, errors(error, 1));
        }
        let to = ReplyTo::Gather { gather: self.gather_for_job(1, replies), part: 0 };
        let token = self.routing.begin_operation(to, Protocol::Resp2);
        self.core.outbox.operations.push(Operation::new(token, request));
    }
}
