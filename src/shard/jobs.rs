//! Runs a core's jobs. A job is work of several steps, such as FLUSHDB, written as an `async fn`.
//!
//! ```text
//! Jobs::run_ready ─ polls ─▶ a job ─ Io ─▶ calls ─▶ Shard::run_jobs sends them
//!        ▲                                                   │
//!        └─────── the replies make the job ready again ◀─────┘
//! ```
//!
//! A job holds only an [`Io`], and borrows nothing of its core. The cluster view may change at each `.await`. Dropping a
//! future cancels it: its requests still run, and their replies are discarded.
//!
//! Invariant: jobs run in the order in which they became ready, so a seed of the simulator replays them exactly.

pub(super) mod io;
mod scheduler;

use std::collections::BTreeMap;
use std::pin::Pin;
use std::task::{Context, Waker};

use super::execution::request::{ReplyBytes, ReplyTo};
use io::{Call, CoreView, ErrorReply, Io};
pub(super) use scheduler::{JobId, Sender};

/// The reply of a job that answers a client.
pub(super) type JobResult = Result<Vec<u8>, ErrorReply>;

struct Job {
    name: &'static str,
    future: Pin<Box<dyn Future<Output = ()>>>,
}

/// The jobs of one core.
#[derive(Default)]
pub(super) struct Jobs {
    jobs: BTreeMap<JobId, Job>,
    last_id: JobId,
    io: Io,
    /// The jobs that wait for replies, by the index of the gather that collects them.
    gathers: BTreeMap<u32, Sender<Vec<ReplyBytes>>>,
}

impl Jobs {
    /// A handle for a new job.
    pub(super) fn io(&self) -> Io {
        self.io.clone()
    }

    /// Adds a job, which begins at the end of this event-loop iteration.
    pub(super) fn spawn(&mut self, name: &'static str, job: impl Future<Output = ()> + 'static) {
        let id = self.add(name, job);
        self.start(id);
    }

    /// Adds a job whose result is the reply to a command. It begins when [`Jobs::start`] gets its id.
    #[must_use]
    pub(super) fn add_command(
        &mut self,
        name: &'static str,
        to: ReplyTo,
        job: impl Future<Output = JobResult> + 'static,
    ) -> JobId {
        let io = self.io();
        self.add(name, async move {
            let reply = job.await.unwrap_or_else(ErrorReply::into_bytes);
            io.call(Call::Reply { to, reply });
        })
    }

    fn add(&mut self, name: &'static str, job: impl Future<Output = ()> + 'static) -> JobId {
        self.last_id = self.last_id.wrapping_add(1);
        while self.jobs.contains_key(&self.last_id) {
            self.last_id = self.last_id.wrapping_add(1);
        }
        self.jobs.insert(self.last_id, Job { name, future: Box::pin(job) });
        self.last_id
    }

    /// Lets a job begin.
    pub(super) fn start(&mut self, id: JobId) {
        assert!(self.jobs.contains_key(&id), "a job cannot end before it has begun");
        self.io.scheduler().wake(id);
    }

    /// The number of jobs with this name.
    pub(super) fn count(&self, name: &str) -> usize {
        self.jobs.values().filter(|job| job.name == name).count()
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.jobs.is_empty() && self.gathers.is_empty()
    }

    /// The steady time at which a job can go on, in microseconds; 0 if one is ready.
    #[inline]
    pub(super) fn next_due_us(&self) -> Option<u64> {
        if self.jobs.is_empty() { None } else { self.io.scheduler().next_due_us() }
    }

    /// Polls the jobs that are ready, until `is_out_of_time` says so. The others keep their place for the next call.
    pub(super) fn run_ready(&mut self, view: CoreView, mut is_out_of_time: impl FnMut() -> bool) {
        self.io.scheduler().wake_due(view.now_us());
        self.io.set_view(Some(view));
        while let Some(id) = self.io.scheduler().begin_next() {
            // A job that waits for several things may be woken again after it has ended.
            let Some(job) = self.jobs.get_mut(&id) else { continue };
            if job.future.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready() {
                self.jobs.remove(&id);
            }
            if is_out_of_time() {
                break;
            }
        }
        self.io.set_view(None);
    }

    /// Takes the next call that a job has made.
    pub(super) fn next_call(&mut self) -> Option<Call> {
        self.io.next_call()
    }

    /// Passes the replies of a gather to a job, once they have all come.
    pub(super) fn await_gather(&mut self, gather: u32, replies: Sender<Vec<ReplyBytes>>) {
        assert!(self.gathers.insert(gather, replies).is_none(), "one job waits for a gather");
    }

    /// Takes the destination of a complete gather's replies, if a job has asked for them.
    pub(super) fn take_waiter(&mut self, gather: u32) -> Option<Sender<Vec<ReplyBytes>>> {
        self.gathers.remove(&gather)
    }
}
