//! Why a part of the floor cannot be measured.

use annulus_net::probe::{self, ProbeError};
use std::io;
use std::path::PathBuf;

/// An error; a part that fails reports no figures.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FloorError {
    /// The kernel refuses io_uring to this process.
    #[error("io_uring is refused: {0}")]
    Ring(ProbeError),
    /// The file system does not support direct I/O.
    #[error("the file system of {} refuses O_DIRECT: name another with --directory", .0.display())]
    NoDirect(PathBuf),
    /// Another system call failed.
    #[error("{what}: {source}")]
    System {
        /// The operation that failed.
        what: &'static str,
        /// The system's error.
        source: io::Error,
    },
    /// An operation had an unexpected result.
    #[error("{0}")]
    Wrong(&'static str),
}

impl FloorError {
    /// For `map_err`: adds the name of the operation to a system error.
    pub(crate) fn at(what: &'static str) -> impl Fn(io::Error) -> FloorError {
        move |source| FloorError::System { what, source }
    }

    /// The error of building a ring, with its cause where that can be found out.
    pub(crate) fn of_ring(source: io::Error) -> FloorError {
        match probe::ring() {
            Err(cause) => FloorError::Ring(cause),
            Ok(()) => FloorError::System { what: "building a ring", source },
        }
    }

    /// Whether the machine lacks support, as opposed to a failed operation.
    pub(crate) fn is_refusal(&self) -> bool {
        matches!(self, FloorError::Ring(_) | FloorError::NoDirect(_))
    }
}
