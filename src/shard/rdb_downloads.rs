//! Passes the RDB files of `redis-cli --rdb` from their threads to their clients, as fast as those read them.
//!
//! Invariant: a download holds a reply slot until its last byte is in the output. So its session stays, and no other reply
//! or message gets into the file.

use std::sync::mpsc::{Receiver, TryRecvError};

use annulus_engine::Disk;

use super::Shard;
use super::clients::Clients;
use super::core::Core;
use super::execution::Answers;
use super::execution::request::{Reply, ReplyTo};
use crate::limits;
use crate::node::shared::rdb_download::{CHUNK_BYTES, CHUNKS_MAX, RdbContent, RdbRequest};

/// A core with downloads looks for their chunks this often.
pub(super) const POLL_US: u64 = 2000;

pub(super) struct Download {
    session: u32,
    slot: u32,
    to: ReplyTo,
    /// The thread's end, until the client's earlier commands have ended.
    request: Option<RdbRequest>,
    chunks: Receiver<Vec<u8>>,
    /// Since when the client's output has been full, on the steady clock.
    full_since_us: Option<u64>,
}

impl Download {
    pub(super) fn new(session: u32, slot: u32, to: ReplyTo, content: RdbContent) -> Self {
        let (request, chunks) = RdbRequest::new(content);
        Self { session, slot, to, request: Some(request), chunks, full_since_us: None }
    }

    /// Moves chunks to the client's output. Returns whether the download has ended.
    fn feed(&mut self, core: &mut Core, clients: &mut Clients) -> bool {
        if clients.session(self.session).connection.is_none() {
            return true;
        }
        while clients.session(self.session).requester.replies.unread_bytes() < CHUNKS_MAX * CHUNK_BYTES {
            self.full_since_us = None;
            match self.chunks.try_recv() {
                Ok(chunk) => clients.send_part_of_reply(self.session, self.slot, &chunk),
                Err(why) => return why == TryRecvError::Disconnected,
            }
        }
        let now_us = core.now_us();
        let is_stalled = now_us - *self.full_since_us.get_or_insert(now_us) >= limits::RDB_DOWNLOAD_STALL_US;
        if is_stalled {
            clients.close_slow(core, self.session);
        }
        is_stalled
    }
}

impl<D: Disk> Shard<D> {
    /// A download whose thread the driver has to start.
    #[inline]
    pub(crate) fn take_rdb_request(&mut self) -> Option<RdbRequest> {
        let is_next =
            |download: &&mut Download| self.clients.session(download.session).requester.replies.is_next(download.slot);
        self.routing.downloads.iter_mut().filter(is_next).find_map(|download| download.request.take())
    }

    /// It runs before replies are sent.
    #[cold]
    pub(super) fn step_rdb_downloads(&mut self) {
        let Self { core, clients, routing, .. } = self;
        let ended: Vec<Download> = routing.downloads.extract_if(.., |download| download.feed(core, clients)).collect();
        for download in ended {
            let (core, _, mut router) = self.layers();
            router.answer(core, download.to, |_, _| Reply::Ready);
        }
    }
}
