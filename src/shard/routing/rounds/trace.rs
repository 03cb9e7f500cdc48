//! DYN.TRACE on the client's core: checks the traced command like any other, and passes it to the core of its key.
//! The trace of a transaction shows the phases that its coordinator reports.
//!
//! Invariant: a trace runs after its connection's earlier commands and before its later ones, and WAIT covers its write.

use std::sync::Arc;

use annulus_engine::Disk;

use super::atomic::Purpose;
use super::{Ending, Kind, Next, Step};
use crate::commands::Args;
use crate::commands::survey::Survey;
use crate::commands::survey::trace::{self, Operation, Span, Traced};
use crate::commands::table::{Route, Row};
use crate::commands::transaction::Transaction;
use crate::node::slot;
use crate::shard::core::Core;
use crate::shard::execution::escalation::coordinator_of;
use crate::shard::execution::request::Request;
use crate::shard::execution::transaction::Timeline;
use crate::shard::jobs::io::Part;
use crate::shard::routing::atomicity::{AtomicOptions, Path};
use crate::shard::routing::dispatch::{Dispatch, DispatchResult, check_keys};
use crate::shard::routing::traces::TraceOrigin;

impl<D: Disk> Dispatch<'_, D> {
    pub(super) fn trace(&mut self, row: &'static Row, args: Args<'_>) -> DispatchResult {
        let command = &args[1..];
        let database = self.requester.client.database;
        let atomic = trace::row_of(command).filter(|row| matches!(self.path_of(row, command), Path::Atomic(_)));
        let traced = atomic.map_or_else(|| trace::traced_row(command), Ok)?;
        if self.requester.client.transaction.is_some() {
            return Err("ERR DYN.TRACE is not allowed after WATCH".into());
        }
        self.admit(traced, command)?;
        check_keys(database, traced, command)?;
        let arrived_us = self.requester.replies.arrived_ns / 1000;
        let dispatched_us = self.core.precise_ns() / 1000;
        let origin = TraceOrigin { core: self.core.number, arrived_us, dispatched_us };
        if atomic.is_some() {
            self.admit_transaction(traced)?;
            let options = AtomicOptions { is_exclusive: true, ..AtomicOptions::default() };
            self.begin_statement(Purpose::Trace(origin), traced, command, options)?;
            self.requester.replies.exempt_last_from_timing();
            return Ok(());
        }
        if traced.route == Route::Protocol {
            self.lower_guarantee_by_options(traced, command);
        }
        let at = traced.key_argument().expect("a traced command has a key");
        let partition = slot::partition(slot::of_key(command[at]), self.core.map.partitions());
        let origin = serde_json::to_vec(&origin).expect("three numbers");
        let name = database.name(command[at]);
        let args = [&[args[0], &origin], &command[..at], &[&name], &command[at + 1..]].concat();
        let request = Request::new(row, self.reply_as(), database, partition, &args);
        let part = Part::local(self.core.map.core_of(partition), &request);
        let io = self.core.jobs.io();
        let job = async move { Ok(io.send(part).await.into_vec()) };
        self.begin((Kind::Trace, Step::Job(row.name, Box::pin(job))), true);
        self.requester.replies.exempt_last_from_timing();
        Ok(())
    }
}

/// The traced command's error stands within the trace, where WAIT would not see it.
pub(super) fn end(reply: &[u8]) -> Next {
    Next::End(Ending { reply: reply.to_vec(), is_in_doubt: trace::is_in_doubt(reply), ..Ending::default() })
}

/// The trace of a transaction that has ended with this reply. Each phase lasts until the next begins.
pub(super) fn of_transaction(
    core: &Core,
    transaction: &Transaction,
    origin: TraceOrigin,
    timeline: &Timeline,
    reply: Vec<u8>,
) -> Vec<u8> {
    let coordinator = coordinator_of(core, transaction);
    let ended_us = core.precise_ns() / 1000;
    let waits = [
        ("queue", "behind earlier commands", origin.core, origin.arrived_us),
        ("core", "to the coordinator", coordinator, origin.dispatched_us),
    ];
    let phases = timeline.iter().map(|(phase, at_ns)| (*phase, "transaction", coordinator, at_ns / 1000));
    let mut spans = Vec::new();
    let mut end_us = ended_us;
    for (step, detail, core, start_us) in waits.into_iter().chain(phases).rev() {
        let start_us = start_us.max(origin.arrived_us).min(end_us);
        let step = step.to_owned();
        let detail = detail.to_owned();
        let duration_us = Some(end_us - start_us);
        spans.push(Span { operation: Operation::Wait, step, detail, core, start_us, duration_us });
        end_us = start_us;
    }
    spans.reverse();
    let survey = Survey::new(Arc::clone(&core.cluster.view), transaction.protocol, None);
    let mut out = Vec::new();
    trace::write(&survey, &Traced { reply, arrived_us: origin.arrived_us, ended_us }, &spans, &mut out);
    out
}
