//! The partitions that this node uploads for the leader of a backup. A core queues them, and a backup thread works on them.
//!
//! The leader asks for a task again and again until it gets the result. So a task is named by its own bytes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// More than the workers of two leaders.
const TASKS_MAX: usize = 64;
/// A task is forgotten so long after its leader has last asked for it.
const ABANDONED_US: u64 = 60_000_000;

/// A task fails if the node's backup threads read nothing for so long, as on a mount that hangs.
const STALLED_US: u64 = 30_000_000;

/// The answer to a leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum UploadState {
    Pending,
    /// The text is for `backup::upload`.
    Done(String),
    Failed(String),
}

#[derive(Debug)]
struct Task {
    is_taken: bool,
    state: UploadState,
    /// On the steady clock.
    asked_us: u64,
    /// The count of steps that its leader has seen last, and since when.
    progress: (u64, u64),
}

/// No holder of its lock blocks, so a core may take it.
#[derive(Debug, Default)]
pub(crate) struct Uploads {
    is_open: AtomicBool,
    steps: AtomicU64,
    tasks: Mutex<BTreeMap<Arc<[u8]>, Task>>,
    queued: Condvar,
}

impl Uploads {
    fn tasks(&self) -> MutexGuard<'_, BTreeMap<Arc<[u8]>, Task>> {
        self.tasks.lock().expect("a panic ends the process")
    }

    /// Accepts tasks from now on. Call it once an upload thread runs.
    pub(crate) fn open(&self) {
        self.is_open.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Relaxed)
    }

    /// Shows that a backup thread makes progress.
    pub(crate) fn note_step(&self) {
        self.steps.fetch_add(1, Ordering::Relaxed);
    }

    /// Queues a task unless it is known. Its result is returned once.
    pub(crate) fn ask(&self, bytes: &[u8], now_us: u64) -> UploadState {
        if !self.is_open() {
            return UploadState::Failed("it has no setting backup-to".to_owned());
        }
        let mut tasks = self.tasks();
        tasks.retain(|_, task| now_us < task.asked_us + ABANDONED_US);
        let is_full = tasks.len() >= TASKS_MAX;
        let steps = self.steps.load(Ordering::Relaxed);
        match tasks.get_mut(bytes) {
            Some(task) if task.state == UploadState::Pending => {
                task.asked_us = now_us;
                if task.progress.0 != steps {
                    task.progress = (steps, now_us);
                } else if now_us >= task.progress.1 + STALLED_US {
                    tasks.remove(bytes);
                    return UploadState::Failed("it has made no progress for 30 s".to_owned());
                }
            }
            Some(_) => return tasks.remove(bytes).expect("it was just found").state,
            None if is_full => return UploadState::Failed("it has too many uploads in progress".to_owned()),
            None => {
                let task =
                    Task { is_taken: false, state: UploadState::Pending, asked_us: now_us, progress: (steps, now_us) };
                tasks.insert(bytes.into(), task);
                self.queued.notify_one();
            }
        }
        UploadState::Pending
    }

    /// Takes a queued task. It waits for one for up to some time.
    pub(crate) fn take(&self, wait: Duration) -> Option<Arc<[u8]>> {
        let is_empty = |tasks: &mut BTreeMap<_, Task>| tasks.values().all(|task| task.is_taken);
        let (mut tasks, _) =
            self.queued.wait_timeout_while(self.tasks(), wait, is_empty).expect("a panic ends the process");
        let (bytes, task) = tasks.iter_mut().find(|(_, task)| !task.is_taken)?;
        task.is_taken = true;
        Some(Arc::clone(bytes))
    }

    pub(crate) fn finish(&self, bytes: &[u8], result: Result<String, String>) {
        if let Some(task) = self.tasks().get_mut(bytes) {
            task.state = result.map_or_else(UploadState::Failed, UploadState::Done);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_runs_once_however_often_it_is_asked_for() {
        let uploads = Uploads::default();
        assert!(matches!(uploads.ask(b"task", 0), UploadState::Failed(_)));
        uploads.open();
        assert_eq!([uploads.ask(b"task", 0), uploads.ask(b"task", 1)], [UploadState::Pending, UploadState::Pending]);
        assert_eq!([uploads.take(Duration::ZERO), uploads.take(Duration::ZERO)], [Some(b"task"[..].into()), None]);
        uploads.finish(b"task", Ok("result".to_owned()));
        assert_eq!(uploads.ask(b"task", 2), UploadState::Done("result".to_owned()));
    }

    #[test]
    fn a_task_fails_when_no_thread_makes_progress() {
        let uploads = Uploads::default();
        uploads.open();
        assert_eq!(uploads.ask(b"task", 0), UploadState::Pending);
        uploads.note_step();
        assert_eq!(uploads.ask(b"task", STALLED_US), UploadState::Pending);
        assert!(matches!(uploads.ask(b"task", 2 * STALLED_US), UploadState::Failed(_)));
    }

    #[test]
    fn abandoned_tasks_make_room() {
        let uploads = Uploads::default();
        uploads.open();
        (0..TASKS_MAX).for_each(|number| assert_eq!(uploads.ask(&number.to_le_bytes(), 0), UploadState::Pending));
        assert!(matches!(uploads.ask(b"further", 0), UploadState::Failed(_)));
        assert_eq!(uploads.ask(b"further", ABANDONED_US), UploadState::Pending);
    }
}
