//! A core's part of a snapshot, from the command to its reply.
//!
//! Invariant: a part that was begun is answered once, and the node's snapshot state records its end before the reply.

use std::path::{Path, PathBuf};

use annulus_engine::Disk;
use annulus_net::resp::{Protocol, writer};

use super::request::{Reply, ReplyTo};
use super::{Answers, Execution};
use crate::commands::admin;
use crate::node::files::snapshot::{self, Done, PartResult, Task};
use crate::node::telemetry::metrics::Metric;
use crate::shard::core::Core;

/// A part in progress.
pub(super) struct Part {
    directory: PathBuf,
    protocol: Protocol,
    to: ReplyTo,
}

impl<D: Disk> Execution<D> {
    /// DYN.ADMIN SNAPSHOT on this core.
    pub fn begin_snapshot(&mut self, core: &mut Core, directory: &Path, protocol: Protocol, to: ReplyTo) {
        assert!(self.snapshot.is_none(), "one snapshot at a time");
        self.snapshot = Some(Part { directory: directory.to_owned(), protocol, to });
        core.outbox.snapshot = Some(Task::Prepare(directory.to_owned()));
    }

    /// Handles the completion of a snapshot task that ran outside the event loop.
    pub fn on_snapshot(&mut self, core: &mut Core, answers: &mut impl Answers, is_draining: bool, done: Done) {
        match done {
            Done::Prepared(Err(error)) => self.end_snapshot(core, Err(error)),
            Done::Prepared(Ok(())) if is_draining => self.end_snapshot(core, Err("the node stops".to_owned())),
            Done::Prepared(Ok(())) => {
                let directory = self.snapshot.as_ref().map(|part| part.directory.to_string_lossy().into_owned());
                let directory = directory.expect("it was prepared for a part");
                if let Err(error) = self.engine_mut().begin_snapshot(&directory) {
                    self.end_snapshot(core, Err(error.to_string()));
                }
            }
            Done::Finished(result) => self.answer_snapshot(core, answers, &result),
        }
    }

    /// Finishes this core's part with a result.
    pub(super) fn end_snapshot(&mut self, core: &mut Core, result: PartResult) {
        if let Some(part) = &self.snapshot {
            core.outbox.snapshot = Some(Task::Finish(part.directory.clone(), result));
        }
    }

    fn answer_snapshot(&mut self, core: &mut Core, answers: &mut impl Answers, result: &PartResult) {
        let Part { directory, protocol, to } = self.snapshot.take().expect("a part is answered once");
        // Before the reply: its client may ask for another one at once.
        core.node.end_snapshot_part();
        core.counts.add(Metric::SnapshotsFailed, u64::from(result.is_err()));
        answers.answer(core, to, |core, out| {
            match result {
                Ok(report) => admin::snapshot_part(core.number, protocol, report, out),
                Err(error) => writer::error(out, &snapshot::failure(core.number, &directory, error)),
            }
            Reply::Ready
        });
    }
}
