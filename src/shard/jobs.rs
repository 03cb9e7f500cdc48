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
//! Invariant: a command's job sends its first requests before the client's next command runs. After that, jobs run in the
//! order in which they became ready, so a seed of the simulator replays them exactly.

mod concurrent;
pub(super) mod io;
mod scheduler;

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::task::{Context, Waker};

use super::execution::request::ReplyTo;
pub(super) use concurrent::Concurrent;
use io::{Call, CoreView, ErrorReply, Gathered, Io};
pub(super) use scheduler::{JobId, Receiver, Sender};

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
    /// The jobs that may begin, and have not been polled yet.
    new: VecDeque<JobId>,
    io: Io,
    /// The jobs that wait for replies, by the index of the gather that collects them.
    gathers: BTreeMap<u32, Sender<Gathered>>,
}

impl Jobs {
    /// A handle for a new job.
    pub(super) fn io(&self) -> Io {
        self.io.clone()
    }

    /// Adds a job, which begins in this event-loop iteration or the next.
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
        self.new.push_back(id);
    }

    /// Whether a job waits for its first poll.
    #[inline]
    pub(super) fn has_new(&self) -> bool {
        !self.new.is_empty()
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
        if self.jobs.is_empty() {
            None
        } else if self.has_new() {
            Some(0)
        } else {
            self.io.scheduler().next_due_us()
        }
    }

    /// Polls all new jobs, and then those that are ready while `has_time` says so. The others keep their place.
    pub(super) fn run_ready(&mut self, view: CoreView, has_time: impl Fn() -> bool) {
        self.io.scheduler().wake_due(view.now_us());
        self.io.set_view(Some(view));
        while let Some(id) = self.new.pop_front() {
            self.poll(id);
        }
        while has_time()
            && let Some(id) = self.io.scheduler().next_ready()
        {
            self.poll(id);
        }
        self.io.set_view(None);
    }

    fn poll(&mut self, id: JobId) {
        // A job that waits for several things may be woken again after it has ended.
        let Some(job) = self.jobs.get_mut(&id) else { return };
        self.io.scheduler().set_current(id);
        if job.future.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready() {
            self.jobs.remove(&id);
        }
    }

    /// Takes the next call that a job has made.
    pub(super) fn next_call(&mut self) -> Option<Call> {
        self.io.next_call()
    }

    /// Passes the replies of a gather to a job, once they have all come.
    pub(super) fn await_gather(&mut self, gather: u32, replies: Sender<Gathered>) {
        assert!(self.gathers.insert(gather, replies).is_none(), "one job waits for a gather");
    }

    /// Takes the destination of a complete gather's replies, if a job has asked for them.
    pub(super) fn take_waiter(&mut self, gather: u32) -> Option<Sender<Gathered>> {
        self.gathers.remove(&gather)
    }
}
