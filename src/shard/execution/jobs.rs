//! The jobs of the execution layer: snapshots, audits and the sweeper's visits. They work on this core's store.
//!
//! Such a job borrows the core only for a *step*: a closure that it passes to [`ExecutionIo::with`]. A step cannot await,
//! so it sees one state of the core. Commands may run between any two steps.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::pending;
use std::rc::Rc;

use annulus_engine::{Disk, Engine, ReadPlan};
use annulus_object::Clock;

use super::owned_key::OwnedKey;
use super::readings::Reading;
use super::request::ReplyTo;
use super::task::TaskKind;
use super::trees::records::{Readers, RecordRead, Requester, Update};
use super::{Answers, Execution, Fetched};
use crate::peers::Channel;
use crate::peers::core_inbox::PeerCore;
use crate::shard::core::Core;
use crate::shard::jobs::io::{CoreView, ErrorReply, Io};
use crate::shard::jobs::{JobResult, Jobs, Receiver, Sender};

/// After this time the jobs that can go on wait, so that the core can serve its clients.
const TIME_BUDGET_NS: u64 = 1_000_000;
/// The interval at which a job checks a condition that no event announces.
const POLL_US: u64 = 5_000;

type Step<D> = Box<dyn FnOnce(&mut Execution<D>, &mut Core)>;

enum Call<D: Disk> {
    Step(Step<D>),
    SendFrame { peer: PeerCore, frame: Vec<u8> },
    Reply { to: ReplyTo, reply: Vec<u8> },
}

/// A job's only access to its core. Each method that is not `async` queues its call at once.
#[derive(Clone)]
pub(super) struct ExecutionIo<D: Disk> {
    io: Io,
    calls: Rc<RefCell<VecDeque<Call<D>>>>,
}

impl<D: Disk> ExecutionIo<D> {
    /// The core's state. It is outdated after the next `.await`.
    pub(super) fn view(&self) -> Rc<CoreView> {
        self.io.view()
    }

    /// A channel through which the core gives the job one value.
    pub(super) fn channel<T>(&self) -> (Sender<T>, Receiver<T>) {
        self.io.channel()
    }

    /// Runs a step that begins some work, and keeps the sender for the result of that work.
    pub(super) fn request<T: 'static>(
        &self,
        begin: impl FnOnce(&mut Execution<D>, &mut Core, Sender<T>) + 'static,
    ) -> Receiver<T> {
        let (sender, receiver) = self.channel();
        let step = Box::new(move |execution: &mut Execution<D>, core: &mut Core| begin(execution, core, sender));
        self.calls.borrow_mut().push_back(Call::Step(step));
        receiver
    }

    /// Runs a step, and returns its result.
    pub(super) fn with<T: 'static>(
        &self,
        step: impl FnOnce(&mut Execution<D>, &mut Core) -> T + 'static,
    ) -> Receiver<T> {
        self.request(|execution, core, result| result.send(step(execution, core)))
    }

    /// Runs a step that needs only the engine.
    pub(super) fn engine<T: 'static>(&self, step: impl FnOnce(&mut Engine<D>) -> T + 'static) -> Receiver<T> {
        self.with(|execution, _| step(execution.engine_mut()))
    }

    /// Reads a record from the disk. Returns `None` if the core has no room for the read now.
    pub(super) async fn load(&self, plan: ReadPlan, reading: fn(Sender<Fetched>) -> Reading) -> Option<Fetched> {
        let record = self.request(move |Execution { readings, store, .. }, _, record| {
            readings.start(store.engine_mut(), &plan, reading(record));
        });
        record.unless_dropped().await
    }

    /// Reads a record of a tree from its replicas.
    pub(super) fn read_record(&self, key: OwnedKey, readers: Readers) -> Receiver<RecordRead> {
        self.request(move |execution, _, read| execution.trees.records.read(key, readers, Requester::JobRead(read)))
    }

    /// Deletes a page or an anchor, unless its clock is above `newest`. Returns the clock of the delete, if it succeeds.
    pub(super) fn delete_record(&self, key: OwnedKey, newest: Clock) -> Receiver<Option<Clock>> {
        self.request(move |execution, _, clock| {
            execution.trees.records.write(key, Update::Delete(newest), Requester::JobWrite(clock));
        })
    }

    /// Runs a task on a key, and waits for its end. Returns whether the task has confirmed its purpose.
    pub(super) async fn run_task(&self, key: OwnedKey, kind: TaskKind) -> bool {
        let confirmation = self.request(move |execution, core, confirmation| {
            execution.tasks.propose_task(core, key.borrow(), kind, Some(confirmation));
        });
        confirmation.unless_dropped().await.is_some()
    }

    /// Sends a frame on [`Channel::Anchors`]. It may be lost.
    pub(super) fn send_frame(&self, peer: PeerCore, frame: Vec<u8>) {
        self.calls.borrow_mut().push_back(Call::SendFrame { peer, frame });
    }

    /// See [`Io::until`].
    pub(super) async fn until<T>(&self, deadline_us: u64, work: impl Future<Output = T>) -> Option<T> {
        self.io.until(deadline_us, work).await
    }

    pub(super) async fn sleep(&self, duration_us: u64) {
        self.until(self.view().now_us() + duration_us, pending::<()>()).await;
    }

    /// Sleeps between two checks of a condition.
    pub(super) async fn pause(&self) {
        self.sleep(POLL_US).await;
    }
}

/// The execution layer's jobs on one core.
pub(super) struct ExecutionJobs<D: Disk> {
    executor: Jobs,
    io: ExecutionIo<D>,
}

impl<D: Disk> ExecutionJobs<D> {
    pub(super) fn new() -> Self {
        let executor = Jobs::default();
        let io = ExecutionIo { io: executor.io(), calls: Rc::default() };
        Self { executor, io }
    }

    /// Adds a job, which begins at the end of this event-loop iteration or the next.
    pub(super) fn spawn(&mut self, name: &'static str, job: impl AsyncFnOnce(&ExecutionIo<D>) + 'static) {
        let io = self.io.clone();
        self.executor.spawn(name, async move { job(&io).await });
    }

    /// Adds a job whose result is the reply to a command.
    pub(super) fn spawn_command(
        &mut self,
        name: &'static str,
        to: ReplyTo,
        job: impl AsyncFnOnce(&ExecutionIo<D>) -> JobResult + 'static,
    ) {
        self.spawn(name, async move |io| {
            let reply = job(io).await.unwrap_or_else(ErrorReply::into_bytes);
            io.calls.borrow_mut().push_back(Call::Reply { to, reply });
        });
    }

    /// The number of jobs with this name.
    pub(super) fn count(&self, name: &str) -> usize {
        self.executor.count(name)
    }

    /// The steady time at which a job can go on, in microseconds; 0 if one is ready.
    #[inline]
    fn next_due_us(&self) -> Option<u64> {
        if self.io.calls.borrow().is_empty() { self.executor.next_due_us() } else { Some(0) }
    }

    #[inline]
    pub(super) fn has_due(&self, core: &Core) -> bool {
        self.next_due_us().is_some_and(|due_us| due_us <= core.now_us())
    }

    fn next_call(&mut self) -> Option<Call<D>> {
        self.io.calls.borrow_mut().pop_front()
    }
}

impl<D: Disk> Execution<D> {
    /// The steady time at which a job can go on, in microseconds.
    #[inline]
    pub(in crate::shard) fn jobs_due_us(&self) -> Option<u64> {
        self.jobs.next_due_us()
    }

    /// Runs the jobs and their calls, until all jobs wait or their time is over.
    #[inline(never)]
    pub(super) fn run_jobs(&mut self, core: &mut Core, answers: &mut impl Answers) {
        let stopwatch = core.stopwatch;
        let deadline_ns = stopwatch() + TIME_BUDGET_NS;
        let has_time = || stopwatch() < deadline_ns;
        while self.jobs.has_due(core) && has_time() {
            self.jobs.executor.run_ready(core.view_for_jobs(), has_time);
            while let Some(call) = self.jobs.next_call() {
                match call {
                    Call::Step(step) => step(self, core),
                    Call::SendFrame { peer, frame } => {
                        answers.send(core, peer, core.cluster.address(peer.node), Channel::Anchors, &frame);
                    }
                    Call::Reply { to, reply } => answers.reply(core, to, &reply),
                }
                if !has_time() {
                    return;
                }
            }
        }
    }
}
