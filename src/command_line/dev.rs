//! `annulus dev`: a cluster of real processes of this binary on one machine, with manual fault injection.
//!
//! ```text
//! annulus dev ──┬─ node-0 … node-N   children, each with a directory and a log; Ctrl-C stops them gracefully
//!               ├─ relay             every link between two nodes goes through it
//!               ├─ status            one thread per node polls its status
//!               ├─ site ◀─────────── the browser: the console, with fault buttons and the demo
//!               └─ control ◀──────── annulus dev kill|pause|cut|slow|heal N, annulus-load torture --faults
//! ```
//!
//! [`plan`] assigns the nodes' addresses and [`zones`] their zones, `supervisor` runs them, [`relay`] injects network
//! faults, `control` accepts commands, and `state` is the file that records the running cluster.
//!
//! Invariant: only processes that `annulus dev` started are stopped. None outlives it unless it is killed itself; the
//! next run in the same directory stops those.

pub(crate) mod certificates;
pub mod command;
mod control;
mod demo;
pub mod plan;
mod process;
pub mod relay;
mod site;
mod state;
mod status;
mod supervisor;
pub mod zones;

use std::path::{Path, PathBuf};

use command::{Command, Order, Scope};
use plan::Options;
use zones::Zones;

/// Why a local cluster could not be started or controlled.
#[derive(Debug, thiserror::Error)]
pub enum DevError {
    /// An option is invalid.
    #[error("{0}")]
    Usage(String),
    /// Another process has locked the directory.
    #[error("{0}")]
    Held(String),
    /// There is no local cluster to talk to.
    #[error("no `annulus dev` runs in {}; is --dir the one that it was started with?", .0.display())]
    NotRunning(PathBuf),
    /// Any other failure, with its message.
    #[error("{0}")]
    Failed(String),
}

impl DevError {
    /// The process' exit code.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Usage(_) => crate::command_line::EXIT_USAGE,
            _ => crate::command_line::EXIT_FAILED,
        }
    }
}

/// The action that `annulus dev` was asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Run a local cluster until Ctrl-C.
    Run(Options),
    /// Send a command to a running one.
    Tell {
        /// Its directory.
        directory: PathBuf,
        /// The command.
        command: Command,
    },
    /// Run a local cluster with zones until Ctrl-C.
    RunInZones(Options, Zones),
    /// Send a command for a whole zone to a running one.
    TellZone {
        /// Its directory.
        directory: PathBuf,
        /// The command, with the zone's number in place of a node's.
        command: Command,
    },
    /// Split the network of a running one.
    Split {
        /// Its directory.
        directory: PathBuf,
        /// The nodes of the two sides.
        sides: [Vec<usize>; 2],
    },
    /// Run a local cluster whose nodes have different numbers of cores until Ctrl-C.
    RunUnequal {
        /// The options that all nodes share.
        options: Options,
        /// Its zones, if any.
        zones: Option<Zones>,
        /// The cores of each node, in place of [`Options::cores`].
        cores: Vec<u16>,
    },
}

/// Carries out a request, and prints its progress to standard output.
pub fn run(request: &Request) -> Result<(), DevError> {
    match request {
        Request::Run(options) => supervisor::run(options, None, &[options.cores]),
        Request::RunInZones(options, zones) => supervisor::run(options, Some(zones), &[options.cores]),
        Request::RunUnequal { options, zones, cores } => supervisor::run(options, zones.as_ref(), cores),
        Request::Tell { directory, command } => {
            control::tell(directory, Order { scope: Scope::Node, command: *command })
        }
        Request::Split { directory, sides } => {
            let links = command::split(sides).map_err(DevError::Failed)?;
            links.into_iter().try_for_each(|command| control::tell(directory, Order { scope: Scope::Node, command }))
        }
        Request::TellZone { directory, command } => {
            control::tell(directory, Order { scope: Scope::Zone, command: *command })
        }
    }
}

fn failed(what: &Path, error: &std::io::Error) -> DevError {
    DevError::Failed(format!("{}: {error}", what.display()))
}
