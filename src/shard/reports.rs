//! This core's part of a survey or a trace. A report bypasses the admission window: operators ask most under overload.

use annulus_engine::{CutId, Disk};
use annulus_net::resp::writer;

use super::Shard;
use super::execution::request::{Reply, ReplyTo, Request};
use super::execution::{Answers, backup};
use super::routing::snapshots;
use super::routing::traces::RunningTrace;
use crate::commands::connection::subscriber_counts::SubscriberQuery;
use crate::commands::survey::{Question, Report, UNKNOWN_QUESTION, events, load, moves, requests, resources, trace};

impl<D: Disk> Shard<D> {
    /// Answers a question, which may come from another node.
    #[cold]
    pub(super) fn report(&mut self, request: &Request<'_>, to: ReplyTo) {
        let question = serde_json::from_slice(request.args[1]);
        if let Ok(Question::Snapshot(order)) = question {
            let job = snapshots::take_own(self.core.jobs.io(), order, request.args[2].to_vec());
            let job = self.core.jobs.add_command("snapshot", to, job);
            return self.core.jobs.start(job);
        }
        let (core, execution, mut router) = self.layers();
        router.answer(core, to, |core, out| {
            let node = &core.node;
            let now_us = core.now_us();
            let report = match question {
                Ok(Question::Load { seconds }) => load::report(node, now_us, seconds),
                Ok(Question::History { seconds }) => load::report_history(node, now_us, seconds),
                Ok(Question::Moves) => moves::report(node, core.number, execution.engine(), now_us),
                Ok(Question::HotKeys) => requests::report_hot_keys(node),
                Ok(Question::Slow { seconds }) => requests::report_slow(node, core.now.steady_ns, seconds),
                Ok(Question::Spans { trace }) => Report::Spans(core.tracer.end(trace)),
                Ok(Question::Events) => events::report(),
                Ok(Question::Resources) => resources::report(node, core.now.unix_ms),
                Ok(Question::Key) => return execution.inspect(core, request.args[2], to, out),
                Ok(Question::Subscribers { kind, has_names }) => {
                    let query = SubscriberQuery::decode(kind, has_names, request.args[2]);
                    Report::Subscribers(query.on_node(node.audience.all_names()).into_iter().collect())
                }
                Ok(Question::Hints) => backup::report_hints(core, execution.engine()),
                Ok(Question::ConfirmCut { cut }) => backup::confirm_cut(core, cut),
                Ok(Question::RenewCut { cut, released }) => backup::renew_cut(core, cut, released),
                Ok(Question::EndCut { cut, changes_s }) => backup::end_cut(core, cut, changes_s),
                Ok(Question::Upload) => Report::Upload(node.backups.uploads.ask(request.args[2], now_us)),
                Ok(Question::SnapshotReady { cut }) => Report::Cut(
                    CutId::new(cut).is_some_and(|cut| node.backups.snapshot_cut.is_awaited(cut, core.map.cores())),
                ),
                Ok(Question::SnapshotPart(order)) => {
                    execution.begin_shared_snapshot(core, request.args[2], order, to);
                    return Reply::Later;
                }
                Ok(Question::Snapshot(_)) | Err(_) => {
                    writer::error(out, UNKNOWN_QUESTION);
                    return Reply::Ready;
                }
            };
            report.write(out);
            Reply::Ready
        });
    }

    /// Runs the command of a DYN.TRACE, which the client's core has checked.
    #[cold]
    pub(super) fn run_traced(&mut self, request: &Request<'_>, to: ReplyTo) {
        let origin = serde_json::from_slice(request.args[1]).expect("the client's core has written it");
        let args = &request.args[2..];
        let row = trace::row_of(args).expect("the client's core has found it");
        let key = args[row.key_argument().expect("a traced command has a key")];
        let command =
            Request::on_key(row, (request.protocol, request.asker), self.execution.key(key, request.partition), args);
        let Some(mut trace) = RunningTrace::begin(&mut self.core, &mut self.links, &command, origin) else {
            return self.fail(to, "BUSY too many traces are running: send it again later");
        };
        let io = self.core.jobs.io();
        let (sender, replies) = io.channel();
        let to_trace = ReplyTo::Gather { gather: self.gather_for_job(1, sender), part: 0 };
        let (core, execution, mut router) = self.layers();
        let commits = execution.commit_waiters();
        let readings = execution.disk_reads();
        router.answer(core, to_trace, |core, out| execution.run(core, &command, to_trace, out));
        if execution.commit_waiters() > commits {
            trace.disk_wait = Some(("commit", core.precise_ns() / 1000));
        } else if execution.disk_reads() > readings {
            trace.disk_wait = Some(("read", core.precise_ns() / 1000));
        }
        let job = core.jobs.add_command(request.row.name, to, trace.finish(io, replies));
        core.jobs.start(job);
        // A trace that has ended already frees its recording for the next one.
        self.run_jobs();
    }
}
