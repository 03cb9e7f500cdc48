//! This core's part of a survey or a trace. A report bypasses the admission window: operators ask most under overload.

use annulus_engine::Disk;
use annulus_net::resp::writer;

use super::Shard;
use super::execution::Answers;
use super::execution::request::{Reply, ReplyTo, Request};
use crate::commands::survey::{Question, Report, UNKNOWN_QUESTION, events, load, moves, requests, resources, trace};

impl<D: Disk> Shard<D> {
    /// Answers a question, which may come from another node.
    #[cold]
    pub(super) fn report(&mut self, request: &Request<'_>, to: ReplyTo) {
        let (core, execution, mut way) = self.layers();
        way.answer(core, to, |core, out| {
            let (node, now_us) = (&core.node, core.now_us());
            let report = match serde_json::from_slice(request.args[1]) {
                Ok(Question::Load { seconds }) => load::report(node, now_us, seconds),
                Ok(Question::History { seconds }) => load::report_history(node, now_us, seconds),
                Ok(Question::Moves) => moves::report(node, core.number, execution.engine(), now_us),
                Ok(Question::HotKeys) => requests::report_hot_keys(node),
                Ok(Question::Slow { seconds }) => requests::report_slow(node, core.now.steady_ns, seconds),
                Ok(Question::Spans { trace }) => Report::Spans(core.tracer.end(trace)),
                Ok(Question::Events) => events::report(),
                Ok(Question::Resources) => resources::report(node, core.now.unix_ms),
                Ok(Question::Key) => return execution.inspect(core, request.args[2], to, out),
                Err(_) => {
                    writer::error(out, UNKNOWN_QUESTION);
                    return Reply::Ready;
                }
            };
            report.write(out);
            Reply::Ready
        });
    }

    /// Ends the surveys and recordings whose time is over.
    pub(super) fn expire_surveys(&mut self) {
        let (core, _, mut way) = self.layers();
        core.tracer.expire(core.now.steady_ns / 1000);
        while let Some((to, reply)) = way.routing.next_late_survey(core) {
            way.reply(core, to, &reply);
        }
    }

    /// Runs the command of a DYN.TRACE, which the client's core has checked.
    #[cold]
    pub(super) fn run_traced(&mut self, request: &Request<'_>, to: ReplyTo) {
        let origin = serde_json::from_slice(request.args[1]).expect("the client's core has written it");
        let (args, mut asker) = (&request.args[2..], request.asker);
        // Attributes belong to whole replies.
        asker.consistency.attributes = false;
        let row = trace::row_of(args).expect("the client's core has found it");
        let (core, execution, mut way) = self.layers();
        let key = execution.key(args[row.key_argument().expect("a traced command has a key")], request.partition);
        let command = Request::on_key(row, (request.protocol, asker), key, args);
        let Some(number) = way.routing.begin_trace(core, way.links, &command, origin, to) else {
            return way.fail(core, to, "BUSY too many traces are running: send it again later");
        };
        let (to, mut reply) = (ReplyTo::Trace { number }, Vec::new());
        let (commits, readings) = (execution.commits.len() + execution.local.commands, execution.readings.len());
        if execution.run(core, &command, to, &mut reply) == Reply::Ready {
            return way.reply(core, to, &reply);
        }
        let commit = (execution.commits.len() + execution.local.commands > commits).then_some("commit");
        let awaited = commit.or((execution.readings.len() > readings).then_some("read"));
        way.routing.traces.get_mut(number).disk_wait = awaited.map(|awaited| (awaited, core.precise_ns() / 1000));
    }
}
