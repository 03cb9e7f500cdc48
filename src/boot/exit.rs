//! The process's exit codes.

/// Exit code: failed while running.
pub const EXIT_FAILED: u8 = 1;
/// Exit code: wrong flags or configuration.
pub const EXIT_USAGE: u8 = 2;
/// Exit code: the preflight check failed.
pub const EXIT_PREFLIGHT: u8 = 3;
/// Exit code: the node cannot continue as a member of its cluster.
pub const EXIT_NO_MEMBER: u8 = 4;
