//! The thread of a core's long command. It inherits the core's CPU, and ends with the command.

use std::sync::mpsc;
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use crate::shard::LongJob;

/// The shortest sleep of a core that waits for its thread.
const SLEEP_MIN: Duration = Duration::from_micros(50);

pub(super) enum WorkerThread {
    /// It has started at this time.
    Running(JoinHandle<LongJob>, Instant),
    /// The system has refused a thread, so the command has run on the core.
    Done(LongJob),
}

impl WorkerThread {
    pub(super) fn start(mut command: LongJob) -> Self {
        let (sender, receiver) = mpsc::channel::<LongJob>();
        let thread =
            Builder::new().name("long-command".into()).stack_size(annulus_script::STACK_BYTES).spawn(move || {
                // Without this timer a script still checks its time limit by counting instructions.
                let _watchdog = annulus_script::Watchdog::start();
                let mut command = receiver.recv().expect("the command follows the start");
                command.run();
                command
            });
        match thread {
            Ok(thread) => {
                sender.send(command).expect("the thread waits for it");
                Self::Running(thread, Instant::now())
            }
            Err(error) => {
                tracing::warn!(%error, "no thread for a long command, so it holds its core: raise `ulimit -u`");
                command.run();
                Self::Done(command)
            }
        }
    }

    /// How long the core may sleep. A script that pauses for each key makes many short runs, which a long sleep would delay.
    pub(super) fn sleep_at_most(&self) -> Duration {
        match self {
            Self::Running(_, started) => SLEEP_MIN.max(started.elapsed() / 4),
            Self::Done(_) => Duration::ZERO,
        }
    }

    pub(super) fn is_finished(&self) -> bool {
        !matches!(self, Self::Running(thread, _) if !thread.is_finished())
    }

    pub(super) fn join(self) -> LongJob {
        match self {
            Self::Running(thread, _) => thread.join().expect("a panic ends the process"),
            Self::Done(command) => command,
        }
    }
}
