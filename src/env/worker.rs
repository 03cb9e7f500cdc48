//! The thread of a core's long command. It inherits the core's CPU, and ends with the command.

use std::sync::mpsc;
use std::thread::{Builder, JoinHandle};

use crate::shard::LongJob;

pub(super) enum WorkerThread {
    Running(JoinHandle<LongJob>),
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
                Self::Running(thread)
            }
            Err(error) => {
                tracing::warn!(%error, "no thread for a long command, so it holds its core: raise `ulimit -u`");
                command.run();
                Self::Done(command)
            }
        }
    }

    pub(super) fn is_finished(&self) -> bool {
        !matches!(self, Self::Running(thread) if !thread.is_finished())
    }

    pub(super) fn join(self) -> LongJob {
        match self {
            Self::Running(thread) => thread.join().expect("a panic ends the process"),
            Self::Done(command) => command,
        }
    }
}
