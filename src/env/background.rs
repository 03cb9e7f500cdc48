//! What a core's executor does beside the turns: preparing segments, storing a new incarnation.
//!
//! Invariant: the executor's gate is open while the driver gives way: only then can the executor fall asleep.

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

/// Shares of the executor's time that background work has beside the turns' [`TURN_SHARES`].
const BACKGROUND_SHARES: usize = 100;
/// What the executor gives a queue that says nothing, as the turns' does.
const TURN_SHARES: usize = 1000;
const _: () = assert!(BACKGROUND_SHARES < TURN_SHARES);
/// How long the synthetic task computes before it lets others run.
const SYNTHETIC_SLICE: Duration = Duration::from_micros(50);

/// Stores a new incarnation durably and gives its actor.
pub type TakeIncarnation = Arc<dyn Fn() -> Result<Actor, String> + Send + Sync>;

/// How a piece of work ended.
pub enum BackgroundDone {
    /// The engine's.
    Work(WorkDone<RingDisk>),
    /// With nothing to tell.
    Nothing,
    /// A new incarnation is stored, or could not be.
    Incarnation(Result<Actor, String>),
    /// What a snapshot wanted is done.
    Snapshot(snapshot::Done),
}

/// The work of one core's executor.
pub struct Background {
    running: Rc<Cell<usize>>,
    done: Rc<RefCell<Vec<BackgroundDone>>>,
    gate: Gate,
    take_incarnation: TakeIncarnation,
    snapshots: Arc<Desk>,
    queue: TaskQueueHandle,
    /// The core has ended: the synthetic task and the wait for a snapshot end too.
    has_ended: Rc<Cell<bool>>,
}

impl Background {
    /// None yet; `gate` is of the executor that runs now.
    pub fn new(gate: Gate, take_incarnation: TakeIncarnation, snapshots: Arc<Desk>) -> Self {
        gate.close();
        let queue = glommio::executor().create_task_queue(
            Shares::Static(BACKGROUND_SHARES),
            Latency::NotImportant,
            "background",
        );
        let (running, done) = (Rc::default(), Rc::default());
        Self { running, done, gate, take_incarnation, snapshots, queue, has_ended: Rc::default() }
    }

    /// Begins a task that always has something to compute, until [`Background::end`].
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

    /// Lets what would go on for ever end.
    pub fn end(&self) {
        self.has_ended.set(true);
    }

    /// Begins a piece of the engine's work.
    pub fn run(&self, work: Work<RingDisk>) {
        self.spawn(async move { BackgroundDone::Work(work.run().await) });
    }

    /// Begins to store a new incarnation. Clients' writes wait for that, so it has a thread of its own: the helper may be busy with a
    /// compaction for seconds.
    pub fn take_incarnation(&self) {
        let take = Arc::clone(&self.take_incarnation);
        let stored = on_own_thread("incarnation", move || take(), || false);
        self.spawn(async move { stored.await.map_or(BackgroundDone::Nothing, BackgroundDone::Incarnation) });
    }

    /// Begins what a snapshot wants done. It has a thread of its own, because it may wait for a file system that hangs.
    pub fn snapshot(&self, task: snapshot::Task) {
        let (desk, has_ended) = (Arc::clone(&self.snapshots), Rc::clone(&self.has_ended));
        let done = on_own_thread("snapshot", move || desk.run(task), move || has_ended.get());
        self.spawn(async move { done.await.map_or(BackgroundDone::Nothing, BackgroundDone::Snapshot) });
    }

    fn spawn(&self, work: impl Future<Output = BackgroundDone> + 'static) {
        let (running, done) = (Rc::clone(&self.running), Rc::clone(&self.done));
        running.set(running.get() + 1);
        let task = async move {
            let result = work.await;
            done.borrow_mut().push(result);
            running.set(running.get() - 1);
        };
        glommio::spawn_local_into(task, self.queue).expect("the queue lives as long as the executor").detach();
    }

    /// True while work is under way.
    pub fn is_running(&self) -> bool {
        self.running.get() > 0
    }

    /// True while work is under way of whose end no bell tells. A task waits for one piece of the helper's work at a time.
    pub fn needs_looks(&self, helper: &Helper) -> bool {
        self.running.get() > helper.awaited()
    }

    /// True when results wait to be taken.
    pub fn has_results(&self) -> bool {
        !self.done.borrow().is_empty()
    }

    /// What has ended since the last call.
    pub fn take(&self) -> Vec<BackgroundDone> {
        std::mem::take(&mut *self.done.borrow_mut())
    }

    /// Lets the executor go on with what is under way; at once back when nothing is.
    pub async fn give_way(&self) {
        if self.is_running() {
            self.gate.open();
            glommio::executor().yield_task_queue_now().await;
            self.gate.close();
        }
    }
}

/// Starts `work` now on a new thread, or later on the helper if the system gives no thread. The result is `None` if
/// `is_given_up` ends the wait.
fn on_own_thread<T: Send + 'static>(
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
