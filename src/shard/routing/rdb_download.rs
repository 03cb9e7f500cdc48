//! REPLCONF and SYNC, as `redis-cli --rdb` sends them. A replica sends no `rdb-only`, and so stays refused.

use std::sync::mpsc::Receiver;

use annulus_engine::Disk;
use annulus_net::resp::writer;

use super::dispatch::{Dispatch, DispatchResult};
use crate::commands::table::Row;
use crate::commands::{Args, transactions};
use crate::node::shared::rdb_download::{RdbContent, RdbRequest};
use crate::shard::execution::request::ReplyTo;
use crate::shard::jobs::io::ErrorReply;

/// A client's file. `shard/rdb_downloads.rs` passes its chunks on.
pub(in crate::shard) struct Download {
    pub(in crate::shard) session: u32,
    pub(in crate::shard) slot: u32,
    pub(in crate::shard) to: ReplyTo,
    /// The thread's end, until the client's earlier commands have ended.
    pub(in crate::shard) request: Option<RdbRequest>,
    pub(in crate::shard) chunks: Receiver<Vec<u8>>,
    /// Since when the client's output has been full, on the steady clock.
    pub(in crate::shard) full_since_us: Option<u64>,
}

/// The file that a client wants after a REPLCONF, if that has only the options of `redis-cli`.
fn after_replconf(mut wanted: Option<RdbContent>, options: Args<'_>) -> Option<Option<RdbContent>> {
    for option in options.chunks(2) {
        let [name, value] = option else { return None };
        match (name.to_ascii_lowercase().as_slice(), *value) {
            (b"capa", _) => {}
            (b"rdb-only", b"0") => wanted = None,
            (b"rdb-only", b"1") => wanted = wanted.or(Some(RdbContent::All)),
            (b"rdb-filter-only", b"functions") => wanted = Some(RdbContent::Functions),
            _ => return None,
        }
    }
    (!options.is_empty()).then_some(wanted)
}

impl<D: Disk> Dispatch<'_, D> {
    /// Serves a refused command if it is a step of a download. Else the refusal stands.
    #[cold]
    pub(super) fn try_rdb_download(&mut self, row: &Row, args: Args<'_>, refusal: ErrorReply) -> DispatchResult {
        let client = &mut self.requester.client;
        let wanted = match row.name {
            "replconf" => after_replconf(client.wanted_rdb, &args[1..]),
            "sync" if args.len() == 1 => client.wanted_rdb.map(Some),
            _ => None,
        };
        let may_run = client.authenticated && client.astray.refusal(row).is_none();
        let Some(wanted) = wanted.filter(|_| may_run && transactions::open(client).is_none()) else {
            return Err(refusal);
        };
        if let Some(denial) = self.denial(row, args) {
            return Err(self.deny(denial, row, args));
        }
        match wanted {
            Some(content) if row.name == "sync" => self.begin_download(content),
            _ => {
                self.requester.client.wanted_rdb = wanted;
                self.reply(|out| writer::simple(out, "OK"));
            }
        }
        Ok(())
    }

    /// The file is the last reply of the connection.
    fn begin_download(&mut self, content: RdbContent) {
        let requester = &mut *self.requester;
        tracing::info!(client = requester.client.id, peer = %requester.client.peer, "an RDB file was requested");
        let slot = requester.replies.next_slot();
        let to = requester.reserve();
        requester.replies.exempt_last_from_timing();
        requester.barriers.reply_parts = requester.replies.next_slot();
        requester.closing = true;
        let (session, (request, chunks)) = (requester.index, RdbRequest::new(content));
        self.routing.downloads.push(Download {
            session,
            slot,
            to,
            request: Some(request),
            chunks,
            full_since_us: None,
        });
    }
}
