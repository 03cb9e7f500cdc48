//! Tasks that a core's executor runs between event-loop iterations, such as preparing segments and storing a new
//! incarnation.
//!
//! Invariant: the executor's watchdog gate is open while the driver yields, because only then can the executor sleep.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use annulus_engine::{Work, WorkDone};
use annulus_object::Actor;
use glommio::{Latency, Shares, TaskQueueHandle};

use super::disk::RingDisk;
use super::helper::Helper;
use super::watchdog::Gate;
use crate::limits;
use crate::node::files::snapshot::{self, Desk};
use crate::node::shared::admin_request::{Fulfilled, NotDone};
use crate::node_meta::SharedMeta;

/// Scheduler shares of background work, relative to the event loop's [`TURN_SHARES`].
const BACKGROUND_SHARES: usize = 100;
/// The executor's default shares, which the event loop's queue has.
const TURN_SHARES: usize = 1000;
const _: () = assert!(BACKGROUND_SHARES < TURN_SHARES);
/// How long the synthetic task computes before it yields.
const SYNTHETIC_SLICE: Duration = Duration::from_micros(50);

/// Stores a new incarnation durably and returns its actor.
pub type TakeIncarnation = Arc<dyn Fn() -> Result<Actor, String> + Send + Sync>;

/// The result of a background task.
pub enum BackgroundDone {
    /// The result of engine work.
    Work(WorkDone<RingDisk>),
    /// The task has nothing to report.
    Nothing,
    /// The result of storing a new incarnation.
    Incarnation(Result<Actor, String>),
    /// The result of a snapshot task.
    Snapshot(snapshot::Done),
    /// The result of an admin request, with its token.
    Operated(u64, Result<Fulfilled, NotDone>),
}

/// The background tasks of one core.
pub struct Background {
    running: Rc<Cell<usize>>,
    done: Rc<RefCell<Vec<BackgroundDone>>>,
    executor: Option<Executor>,
    /// The core has shut down, which also ends the synthetic task and any wait for a snapshot.
    has_ended: Rc<Cell<bool>>,
    /// Held by the admin request that runs. The others get it in their order.
    admin_lock: Rc<tokio::sync::Mutex<()>>,
}

/// The queue in which background tasks run, and the files that they write.
struct Executor {
    gate: Gate,
    queue: TaskQueueHandle,
    take_incarnation: TakeIncarnation,
    snapshots: Arc<Desk>,
}

impl Background {
    /// Creates the task queue. `gate` must belong to the current executor.
    pub fn new(gate: Gate, take_incarnation: TakeIncarnation, snapshots: Arc<Desk>) -> Self {
        gate.close();
        let shares = Shares::Static(BACKGROUND_SHARES);
        let queue = glommio::executor().create_task_queue(shares, Latency::NotImportant, "background");
        Self { executor: Some(Executor { gate, queue, take_incarnation, snapshots }), ..Self::none() }
    }

    /// For a core without an executor, which starts no task (asserted).
    pub(crate) fn none() -> Self {
        Self {
            running: Rc::default(),
            done: Rc::default(),
            executor: None,
            has_ended: Rc::default(),
            admin_lock: Rc::default(),
        }
    }

    fn executor(&self) -> &Executor {
        self.executor.as_ref().expect("a core with background work has an executor")
    }

    /// Starts a CPU-bound task that runs until [`Background::end`].
    pub fn start_synthetic(&self) {
        let has_ended = Rc::clone(&self.has_ended);
        self.spawn(async move {
            while !has_ended.get() {
                let began = Instant::now();
                while began.elapsed() < SYNTHETIC_SLICE {
                    std::hint::spin_loop();
                }
                glommio::yield_if_needed().await;
            }
            BackgroundDone::Nothing
        });
    }

    /// Stops the tasks that might otherwise never finish.
    pub fn end(&self) {
        self.has_ended.set(true);
    }

    /// Begins a piece of the engine's work.
    pub fn run(&self, work: Work<RingDisk>) {
        self.spawn(async move { BackgroundDone::Work(work.run().await) });
    }

    /// Starts storing a new incarnation. Client writes wait for it, so it gets its own thread: the helper may be busy
    /// with a compaction for seconds.
    pub fn take_incarnation(&self) {
        let take = Arc::clone(&self.executor().take_incarnation);
        let stored = on_own_thread("incarnation", move || take(), || false);
        self.spawn(async move { stored.await.map_or(BackgroundDone::Nothing, BackgroundDone::Incarnation) });
    }

    /// Starts a snapshot task. It gets its own thread, because its file system may hang.
    pub fn snapshot(&self, task: snapshot::Task) {
        let (desk, has_ended) = (Arc::clone(&self.executor().snapshots), Rc::clone(&self.has_ended));
        let done = on_own_thread("snapshot", move || desk.run(task), move || has_ended.get());
        self.spawn(async move { done.await.map_or(BackgroundDone::Nothing, BackgroundDone::Snapshot) });
    }

    /// The node's `node.meta`.
    pub(crate) fn meta(&self) -> SharedMeta {
        Arc::clone(self.executor().snapshots.meta())
    }

    /// Starts an admin request that needs the disk, but no control plane. It runs after this core's earlier ones, so
    /// that the last of several changes in a MULTI stays.
    pub(crate) fn operate(
        &self,
        token: u64,
        work: impl FnOnce() -> Result<Fulfilled, NotDone> + Clone + Send + 'static,
    ) {
        let admin_lock = Rc::clone(&self.admin_lock);
        self.spawn(async move {
            let _held = admin_lock.lock().await;
            let result = on_own_thread("settings", work, || false).await;
            result.map_or(BackgroundDone::Nothing, |result| BackgroundDone::Operated(token, result))
        });
    }

    fn spawn(&self, work: impl Future<Output = BackgroundDone> + 'static) {
        let (running, done) = (Rc::clone(&self.running), Rc::clone(&self.done));
        running.set(running.get() + 1);
        let task = async move {
            let result = work.await;
            done.borrow_mut().push(result);
            running.set(running.get() - 1);
        };
        glommio::spawn_local_into(task, self.executor().queue)
            .expect("the queue lives as long as the executor")
            .detach();
    }

    /// Whether any task is in flight.
    pub fn is_running(&self) -> bool {
        self.running.get() > 0
    }

    /// Whether the driver must poll the executor, because some task's completion will not ring the bell. A task that
    /// awaits several helper jobs can hide another task, but only until those jobs ring.
    pub fn needs_looks(&self, helper: &Helper) -> bool {
        self.running.get() > helper.awaited()
    }

    /// True when results wait to be taken.
    pub fn has_results(&self) -> bool {
        !self.done.borrow().is_empty()
    }

    /// Returns the results since the last call.
    pub fn take(&self) -> Vec<BackgroundDone> {
        std::mem::take(&mut *self.done.borrow_mut())
    }

    /// Yields to the background tasks; returns at once if there are none.
    pub async fn give_way(&self) {
        if self.is_running() {
            self.executor().gate.open();
            glommio::executor().yield_task_queue_now().await;
            self.executor().gate.close();
        }
    }
}

/// Starts `work` now on a new thread, or later on the helper if no thread can be spawned. The result is `None` if
/// `is_given_up` ends the wait.
pub(super) fn on_own_thread<T: Send + 'static>(
    name: &'static str,
    work: impl FnOnce() -> T + Clone + Send + 'static,
    is_given_up: impl Fn() -> bool + 'static,
) -> impl Future<Output = Option<T>> {
    let thread = std::thread::Builder::new().name(name.into()).spawn(work.clone());
    async move {
        let Ok(thread) = thread else { return Some(glommio::executor().spawn_blocking(work).await) };
        while !thread.is_finished() {
            if is_given_up() {
                return None;
            }
            glommio::timer::sleep(limits::BACKGROUND_SLEEP).await;
        }
        Some(thread.join().expect("a panic ends the process"))
    }
}
