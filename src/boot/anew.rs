//! Re-executes the process with another identity. The node joined as a new one, but was a member before it lost its disk
//! (`control::former`). Or it is a founder that takes another one's number of partitions (`partition_count`).
//!
//! Invariant: no part of the node runs any more, and `node.meta` already has that identity.

use std::ffi::CString;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use super::BootError;

/// Passes the name of the process on. Linux would call it `exe`, which neither `pidof` nor `pkill annulus` finds.
const NAME_VARIABLE: &str = "ANNULUS_PROCESS_NAME";

/// Returns only if the process cannot be executed again.
pub(super) fn begin() -> BootError {
    let mut arguments = std::env::args_os();
    // This works even if the executable was replaced by a newer one meanwhile.
    let mut program = Command::new("/proc/self/exe");
    if let Some(name) = arguments.next() {
        program.arg0(name);
    }
    if let Ok(name) = rustix::thread::name() {
        program.env(NAME_VARIABLE, std::ffi::OsString::from_vec(name.into_bytes()));
    }
    let error = program.args(arguments).exec();
    BootError::System(format!("the process cannot begin anew: {error}; start it again"))
}

/// Gives a process that was executed again the name that it had.
pub(super) fn restore_name() {
    if let Some(Ok(name)) = std::env::var_os(NAME_VARIABLE).map(|name| CString::new(name.into_vec())) {
        // The node works under any name.
        let _ = rustix::thread::set_name(&name);
    }
}
