//! Passes the RDB files of `redis-cli --rdb` from their threads to their clients, as fast as those read them.
//!
//! Invariant: a download holds a reply slot until its last byte is in the output. So its session stays, and no other reply
//! or message gets into the file.

use std::sync::mpsc::TryRecvError;

use annulus_engine::Disk;

use super::Shard;
use super::clients::Clients;
use super::core::Core;
use super::execution::Answers;
use super::execution::request::Reply;
use super::routing::rdb_download::Download;
use crate::commands::client_state::ClientState;
use crate::commands::table;
use crate::limits;
use crate::node::Phase;
use crate::node::shared::rdb_download::{CHUNK_BYTES, CHUNKS_MAX, RdbRequest};

/// A core with downloads looks for their chunks this often.
pub(super) const POLL_US: u64 = 2000;

impl Download {
    /// Moves chunks to the client's output. Returns whether the download has ended.
    fn feed(&mut self, core: &mut Core, clients: &mut Clients) -> bool {
        if clients.session(self.session).connection.is_none() {
            return true;
        }
        if core.node.phase() != Phase::Ready || !may_download(&clients.session(self.session).requester.client) {
            clients.close_now(core, self.session);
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

/// A user may be deleted or changed during a download.
fn may_download(client: &ClientState) -> bool {
    let sync = || table::resolve_full_name(b"sync").expect("the table has it");
    client.restricted_user().is_none_or(|user| user.check(sync(), &[b"sync"]).is_ok())
}

impl<D: Disk> Shard<D> {
    /// Closes a session at once if it has a download, which CLIENT KILL does not wait for.
    pub(super) fn abort_rdb_download(&mut self, session: u32) {
        if self.routing.downloads.iter().any(|download| download.session == session) {
            self.clients.close_now(&mut self.core, session);
        }
    }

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
