//! The entries of SLOWLOG, which all cores of a node share.

use std::collections::VecDeque;

#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) id: i64,
    pub(crate) unix_s: u64,
    pub(crate) micros: u64,
    pub(crate) args: Vec<Vec<u8>>,
}

#[derive(Debug, Default)]
pub(crate) struct SlowCommands {
    pub(crate) last_id: i64,
    /// The newest comes first.
    pub(crate) entries: VecDeque<Entry>,
}
