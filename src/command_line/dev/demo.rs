//! The two-minute demo: the order of its steps, and their transcripts. `steps` has the steps, `load` the writes beside them.
//!
//! Invariant: no key is written before step 1 starts, and one step runs at a time.

mod load;
mod steps;

use std::sync::{Arc, Mutex, MutexGuard};

use serde::Serialize;
use serde_json::{Value, json};

use super::supervisor::handle::ClusterHandle;
use crate::command_line::admin::PASSWORD_VARIABLE;
use load::{DemoLoad, WriteCounts};
use steps::{CART, LOCK, STEPS, StepRun};

const NODES_MIN: usize = 5;

#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum StepState {
    #[default]
    Waiting,
    Ready,
    Running,
    Done,
    Failed,
}

/// One pass through the steps.
#[derive(Default)]
struct DemoProgress {
    states: [StepState; STEPS.len()],
    lines: [Vec<String>; STEPS.len()],
    load: Arc<DemoLoad>,
}

pub(super) struct Demo {
    cluster: Arc<ClusterHandle>,
    progress: Mutex<DemoProgress>,
}

impl Demo {
    pub(super) fn new(cluster: Arc<ClusterHandle>) -> Arc<Self> {
        let mut progress = DemoProgress::default();
        progress.states[0] = StepState::Ready;
        Arc::new(Self { cluster, progress: Mutex::new(progress) })
    }

    fn progress(&self) -> MutexGuard<'_, DemoProgress> {
        self.progress.lock().expect("no thread panics with it")
    }

    fn check_available(&self) -> Result<(), String> {
        let size = self.cluster.size();
        Err(match (0..size).find_map(|node| self.cluster.watch.of(node)) {
            _ if size < NODES_MIN => format!("the demo needs `annulus dev --nodes {NODES_MIN}`"),
            _ if !self.cluster.has_relay => "the demo cuts links: start `annulus dev` without --direct".to_owned(),
            Some(node) if node.is_locked() => {
                format!(
                    "the demo runs as the user default: start `annulus dev` with its password in {PASSWORD_VARIABLE}"
                )
            }
            Some(node) if node.quorums != [3, 2, 2] => "the demo needs N=3, R=2 and W=2".to_owned(),
            _ => return Ok(()),
        })
    }

    pub(super) fn writes(&self) -> WriteCounts {
        self.progress().load.counts()
    }

    pub(super) fn to_json(&self) -> Value {
        let available = self.check_available().map_or_else(Value::from, |()| true.into());
        let progress = self.progress();
        let step =
            |at: usize| json!({ "title": STEPS[at].title, "state": progress.states[at], "lines": progress.lines[at] });
        json!({ "available": available, "cart": CART, "lock": LOCK, "steps": (0..STEPS.len()).map(step).collect::<Value>() })
    }

    /// Starts a step on a thread of its own. Steps count from 1, and step 1 restarts the demo.
    pub(super) fn start_step(self: &Arc<Self>, number: usize) -> Result<(), String> {
        if !(1..=STEPS.len()).contains(&number) {
            return Err(format!("there is no step {number}; steps are 1 to {}", STEPS.len()));
        }
        self.check_available()?;
        let (index, mut progress) = (number - 1, self.progress());
        if progress.states.contains(&StepState::Running) {
            return Err("a step is still running".to_owned());
        }
        if index == 0 {
            std::mem::take(&mut *progress).load.stop();
        } else if progress.states[index] != StepState::Ready {
            return Err(format!("step {number} is not the next one; step 1 restarts the demo"));
        }
        let (demo, load) = (Arc::clone(self), Arc::clone(&progress.load));
        spawn("dev-demo", move || demo.run_step(index, &load))?;
        progress.states[index] = StepState::Running;
        Ok(())
    }

    fn run_step(&self, index: usize, load: &Arc<DemoLoad>) {
        let transcript = |line: String| self.progress().lines[index].push(line);
        load.prolong();
        let result = (STEPS[index].run)(&StepRun { cluster: &self.cluster, load, transcript: &transcript });
        let mut progress = self.progress();
        match result {
            Ok(()) => {
                progress.states[index] = StepState::Done;
                if let Some(next) = progress.states.get_mut(index + 1) {
                    *next = StepState::Ready;
                }
            }
            Err(why) => {
                load.stop();
                progress.states[index] = StepState::Failed;
                progress.lines[index].push(format!("Failed: {why}. Step 1 restarts the demo."));
            }
        }
    }
}

fn spawn(name: &str, body: impl FnOnce() + Send + 'static) -> Result<(), String> {
    let spawned = std::thread::Builder::new().name(name.to_owned()).spawn(body);
    spawned.map(drop).map_err(|error| format!("a thread cannot be started: {error}"))
}
