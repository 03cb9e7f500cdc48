//! The write-ahead log and its segment files.

pub(crate) mod segments;
pub(crate) mod write_ahead_log;
