//! An RDB file for `redis-cli --rdb`, on its way from the thread that writes it to the client's core.
//!
//! The thread sends the raw bytes of the reply to SYNC, and then drops its sender. The core drops its receiver if the client
//! has gone.

use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

/// The size of the chunks that the thread sends.
pub(crate) const CHUNK_BYTES: usize = 128 << 10;
/// So many chunks wait for the core, and about as many in the client's output.
pub(crate) const CHUNKS_MAX: usize = 4;

/// What a client wants in its file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RdbContent {
    All,
    /// `redis-cli --functions-rdb`.
    Functions,
}

/// The thread's end of a download.
#[derive(Debug)]
pub(crate) struct RdbRequest {
    pub(crate) content: RdbContent,
    pub(crate) chunks: SyncSender<Vec<u8>>,
}

impl RdbRequest {
    pub(crate) fn new(content: RdbContent) -> (Self, Receiver<Vec<u8>>) {
        let (chunks, receiver) = sync_channel(CHUNKS_MAX);
        (Self { content, chunks }, receiver)
    }
}
