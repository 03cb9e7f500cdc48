//! A pass of a batch on a separate thread. The participants renew its locks meanwhile.
//!
//! Such a pass can also pause at a key that the batch has not locked yet (rule TX31). Lua cannot yield everywhere, so that
//! pass gets a thread of its own, which runs only while the core's worker waits for it. It is thus a coroutine.

use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex};

use annulus_engine::Disk;

use super::{Phase, TransactionBatch};
use crate::commands::call::{CollectionState, Scope};
use crate::commands::transaction::{LockedKey, Needs, Thread, Workspace};
use crate::node::Node;
use crate::shard::core::{Core, new_interpreter};
use crate::shard::execution::Execution;
use crate::shard::execution::owned_key::key_of;

/// A workspace, and copies of the parts of its core that a pass needs.
struct Pass {
    workspace: Box<Workspace>,
    node: Arc<Node>,
    now_ms: u64,
    value_bytes_max: usize,
    script_ms_max: u32,
    collections: CollectionState,
    hits: u64,
    misses: u64,
    needs: Option<Needs>,
}

impl Pass {
    fn run(&mut self, lock: &mut dyn FnMut(&[u8]) -> Option<LockedKey>) {
        let mut scripts = new_interpreter(&self.node, self.script_ms_max);
        let scope = Scope {
            key_name: None,
            now_ms: self.now_ms,
            default_expiry_ms: 0,
            value_bytes_max: self.value_bytes_max,
            hits: &mut self.hits,
            misses: &mut self.misses,
            caller: Default::default(),
            scripts: Some(&mut scripts),
            collections: &mut self.collections,
            is_nested: false,
            waiters: 0,
        };
        self.needs = self.workspace.run(Thread::Separate, scope, lock);
    }
}

enum Event {
    /// The pass has paused at the key with this stored name.
    Wants(Vec<u8>),
    Ended(Box<Pass>),
}

/// The thread of a pass that may pause. If this handle is dropped, the pass guesses its further keys and ends.
pub(super) struct PassThread {
    keys: Sender<Option<LockedKey>>,
    /// The mutex only keeps the released `LongJob` `Sync`.
    events: Mutex<Receiver<Event>>,
}

impl PassThread {
    /// Returns the pass if the system refuses a thread.
    fn start(pass: Box<Pass>, pauses: usize) -> Result<Self, Box<Pass>> {
        let (pass_sender, passes) = mpsc::channel::<Box<Pass>>();
        let (key_sender, keys) = mpsc::channel();
        let (event_sender, events) = mpsc::channel();
        let run = move || {
            let _watchdog = annulus_script::Watchdog::start();
            let mut pass = passes.recv().expect("the pass follows the start");
            let mut pauses_left = pauses;
            pass.run(&mut |name| {
                pauses_left = pauses_left.checked_sub(1)?;
                let key = event_sender.send(Event::Wants(name.to_vec())).ok().and_then(|()| keys.recv().ok().flatten());
                if key.is_none() {
                    pauses_left = 0;
                }
                key
            });
            // Nobody waits for it once the node stops.
            let _ = event_sender.send(Event::Ended(pass));
        };
        let builder = std::thread::Builder::new().name("long-script".into()).stack_size(annulus_script::STACK_BYTES);
        if builder.spawn(run).is_err() {
            return Err(pass);
        }
        pass_sender.send(pass).expect("the thread waits for it");
        Ok(Self { keys: key_sender, events: Mutex::new(events) })
    }

    fn wait(mut self) -> State {
        let events = self.events.get_mut().expect("it is never locked");
        match events.recv().expect("a pass does not panic") {
            Event::Wants(name) => State::Paused(self, name),
            Event::Ended(pass) => State::Ended(pass),
        }
    }
}

enum State {
    /// It may pause so often.
    New(Box<Pass>, usize),
    /// Without a key it guesses that one, and all further ones.
    Resumed(PassThread, Option<Box<LockedKey>>),
    Running,
    Paused(PassThread, Vec<u8>),
    Ended(Box<Pass>),
}

/// The worker's job: a pass, up to its end or its next pause.
pub(in crate::shard::execution) struct LongPass {
    number: u64,
    state: State,
}

impl LongPass {
    pub(super) fn new(core: &Core, number: u64, workspace: Box<Workspace>, now_ms: u64, pauses: usize) -> Self {
        let pass = Pass {
            workspace,
            node: Arc::clone(&core.node),
            now_ms,
            value_bytes_max: core.value_bytes_max(),
            script_ms_max: core.runtime.script_ms_max,
            collections: core.collections.with_same_settings(),
            hits: 0,
            misses: 0,
            needs: None,
        };
        Self { number, state: State::New(Box::new(pass), pauses) }
    }

    pub(in crate::shard::execution) fn is_resumed(&self) -> bool {
        matches!(self.state, State::Resumed(..))
    }

    pub(in crate::shard::execution) fn run(&mut self) {
        let run_here = |mut pass: Box<Pass>| {
            pass.run(&mut |_| None);
            State::Ended(pass)
        };
        self.state = match std::mem::replace(&mut self.state, State::Running) {
            State::New(pass, 0) => run_here(pass),
            State::New(pass, pauses) => PassThread::start(pass, pauses).map_or_else(run_here, PassThread::wait),
            State::Resumed(thread, key) => {
                thread.keys.send(key.map(|key| *key)).expect("a paused pass waits for its key");
                thread.wait()
            }
            State::Running | State::Paused(..) | State::Ended(_) => unreachable!("a job runs once"),
        };
    }
}

#[cfg(feature = "testing")]
impl crate::shard::execution::transaction::Transactions {
    pub(in crate::shard) fn paused_passes(&self) -> usize {
        self.batches.all.values().filter(|batch| matches!(batch.phase, Phase::Paused(_))).count()
    }
}

impl<D: Disk> Execution<D> {
    pub(super) fn queue_pass(&mut self, core: &mut Core, batch: Box<TransactionBatch>, pass: LongPass) {
        assert!(matches!(batch.phase, Phase::OnThread), "the pass has the workspace");
        self.transactions.batches.keep(batch);
        self.worker.queue_pass(Box::new(pass));
        self.worker.pass_thread(core, &mut self.tasks);
    }

    pub(in crate::shard::execution) fn on_long_pass(&mut self, core: &mut Core, LongPass { number, state }: LongPass) {
        let mut batch = self.transactions.batches.take(number);
        match state {
            State::Paused(thread, name) => {
                assert!(batch.attempt.want(&key_of(core, &name)), "a pass begins with all keys of its attempt");
                batch.attempt.progress_us = core.now_us();
                batch.phase = Phase::Paused(thread);
                self.advance_paused(core, batch);
            }
            State::Ended(pass) => {
                core.hits += pass.hits;
                core.misses += pass.misses;
                batch.phase = Phase::Locking(pass.workspace);
                for (name, key) in std::mem::take(&mut batch.attempt.arrived) {
                    batch.supply(&name, key);
                }
                self.after_pass(core, batch, pass.needs);
            }
            State::New(..) | State::Resumed(..) | State::Running => unreachable!("the worker has run it"),
        }
        self.worker.pass_thread(core, &mut self.tasks);
    }

    /// Resumes a paused pass with its key. It has to end without that if the batch needs its workspace back.
    pub(super) fn advance_paused(&mut self, core: &mut Core, mut batch: Box<TransactionBatch>) {
        self.request_locks(core, &mut batch);
        let is_stuck = batch.attempt.locks.must_yield() || batch.memory.shortage().is_some();
        if batch.attempt.arrived.is_empty() && !is_stuck {
            return self.transactions.batches.keep(batch);
        }
        let granted = batch.attempt.arrived.pop_if(|(_, key)| key.is_ok() && !is_stuck);
        let Phase::Paused(thread) = std::mem::replace(&mut batch.phase, Phase::OnThread) else {
            unreachable!("the pass has paused")
        };
        let state = State::Resumed(thread, granted.and_then(|(_, key)| key.ok()).map(Box::new));
        let pass = LongPass { number: batch.number, state };
        self.queue_pass(core, batch, pass);
    }
}
