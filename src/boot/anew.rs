//! Re-executes the process under its former node id: the node joined as a new one, but was a member before it lost its
//! disk (`control::former`).
//!
//! Invariant: no part of the node runs any more, and `node.meta` already has the former id.

use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};

use super::BootError;
use crate::control::Fatal;

/// Re-executes the process if the error means that the node takes its former id back. Otherwise returns the error.
pub(super) fn maybe_begin(error: BootError, is_asked_to_stop: &AtomicBool) -> Result<(), BootError> {
    if !matches!(error, BootError::NoMember(Fatal::Returns(_))) {
        return Err(error);
    }
    if is_asked_to_stop.load(Ordering::Relaxed) {
        return Ok(());
    }
    let mut arguments = std::env::args_os();
    // This works even if the executable was replaced by a newer one meanwhile.
    let mut program = Command::new("/proc/self/exe");
    if let Some(name) = arguments.next() {
        program.arg0(name);
    }
    let error = program.args(arguments).exec();
    Err(BootError::System(format!("the process cannot begin anew: {error}; start it again")))
}
