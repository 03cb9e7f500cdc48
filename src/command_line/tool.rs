//! The commands that [`Invocation`] lacks. That enum is released and cannot grow, so a new command is a [`Job`].

use super::Invocation;
use super::admin::{AdminError, Configure, RollingRestart};
use super::init::Init;

/// Everything that the command line can request.
#[derive(Debug)]
#[non_exhaustive]
#[expect(clippy::large_enum_variant, reason = "a process has one")]
pub enum Action {
    /// A command that the caller carries out.
    Invocation(Invocation),
    /// A command that carries itself out.
    Tool(Tool),
}

/// A command that runs to its end, and returns a text to print.
#[derive(Debug)]
pub struct Tool(Box<Job>);

#[derive(Debug)]
pub(super) enum Job {
    Init(Init),
    Configure(Configure),
    RollingRestart(RollingRestart),
}

impl Tool {
    pub(super) fn action(job: Job) -> Action {
        Action::Tool(Self(Box::new(job)))
    }

    /// Runs the command. Progress goes to standard error.
    pub fn run(&self) -> Result<String, AdminError> {
        match &*self.0 {
            Job::Init(init) => init.run(),
            Job::Configure(configure) => configure.run(),
            Job::RollingRestart(restart) => restart.run(),
        }
    }
}
