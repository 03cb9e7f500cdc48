//! The thread of a `redis-cli --rdb`. It writes the keys of one cut into a temporary RDB file, and then sends that.
//!
//! The file comes first because its version depends on its values, and a lost cut makes it begin again. A slow client
//! therefore holds no cut.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::sync::mpsc::{SyncSender, TrySendError};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use annulus_net::resp::writer;
use annulus_rdb::{Family, Writer};

use super::contents::BackedUpKey;
use super::cut_keys::CutKeys;
use super::manifest::RunId;
use super::run::LOST_CUT_PAUSES;
use super::session::{self, Session};
use super::{BackupError, admin, unix_ms};
use crate::node::Node;
use crate::node::shared::rdb_download::{CHUNK_BYTES, RdbContent, RdbRequest};

/// A client that waits for its file gets a newline this often, as from Redis.
const KEEPALIVE: Duration = Duration::from_secs(1);
/// The length of the mark that ends a file, as in Redis' diskless replication.
const MARK_BYTES: usize = 40;

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("the keys cannot be read as of one moment: {0}; try again, or use annulus export")]
    Cut(#[from] BackupError),
    #[error("the node's temporary file has failed: {0}; give the node a TMPDIR with room, or use annulus export")]
    File(#[from] io::Error),
    #[error("the client has gone")]
    ClientGone,
}

/// Begins a download, or sends the client an error.
pub(crate) fn begin(node: Arc<Node>, RdbRequest { content, chunks }: RdbRequest) {
    let of_thread = chunks.clone();
    let serve = move |node: &Node| {
        session::lower_priority();
        let mut download = Download { node, content, chunks: of_thread, last_sent: Instant::now() };
        let file = download.write_file().inspect_err(|why| send_error(&download.chunks, &format!("ERR {why}")));
        match file.and_then(|file| download.send(file)) {
            Ok(bytes) => tracing::info!(bytes, "an RDB file was sent"),
            Err(why) => tracing::warn!(%why, "an RDB file was not sent"),
        }
    };
    // The client's connection closes only after its request has ceased to count.
    let open = chunks.clone();
    if let Err(text) = admin::spawn_request(node, serve, move |_, ()| drop(open)) {
        send_error(&chunks, &text);
    }
}

fn send_error(chunks: &SyncSender<Vec<u8>>, text: &str) {
    let mut reply = Vec::new();
    writer::error(&mut reply, text);
    // A client that has gone needs no error.
    let _ = chunks.send(reply);
}

struct Download<'a> {
    node: &'a Node,
    content: RdbContent,
    chunks: SyncSender<Vec<u8>>,
    last_sent: Instant,
}

impl Download<'_> {
    fn write_file(&mut self) -> Result<File, Failure> {
        let mut pauses = LOST_CUT_PAUSES.into_iter();
        loop {
            match (self.try_write_file(), pauses.next()) {
                (Err(Failure::Cut(BackupError::Read(_) | BackupError::Refused(_))), Some(pause)) => {
                    self.keep_alive()?;
                    std::thread::sleep(pause);
                }
                (result, _) => return result,
            }
        }
    }

    fn try_write_file(&mut self) -> Result<File, Failure> {
        let mut file = Writer::for_family(tempfile::tempfile()?, Family::Redis)?;
        for library in self.node.users.get().functions.libraries.values() {
            file.write_library(library.source())?;
        }
        if self.content == RdbContent::All {
            let pacer = Mutex::new(Instant::now());
            let mut session = Session::new(self.node, RunId { began_ms: unix_ms(), random: 0 }, &pacer);
            let keys = CutKeys::take(&mut session)?.map_err(BackupError::Refused)?;
            keys.read_all(&mut session, |BackedUpKey { database, key, siblings }| {
                let (value, expires_at_ms) = &siblings[0];
                let expiry_ms = (*expires_at_ms > 0).then_some(expires_at_ms.cast_signed());
                file.write_entry(database.number().into(), &key, expiry_ms, value)?;
                self.keep_alive()
            })?;
        }
        Ok(file.finish()?)
    }

    /// Also finds out whether the client is still there.
    fn keep_alive(&mut self) -> Result<(), Failure> {
        if self.last_sent.elapsed() < KEEPALIVE {
            return Ok(());
        }
        self.last_sent = Instant::now();
        match self.chunks.try_send(b"\n".to_vec()) {
            Ok(()) | Err(TrySendError::Full(_)) => Ok(()),
            Err(TrySendError::Disconnected(_)) => Err(Failure::ClientGone),
        }
    }

    /// Sends the file between two copies of a random mark, and returns its length. Every client that knows `rdb-only`
    /// knows this form, and only with it does `redis-cli` truncate an existing file.
    fn send(&self, mut file: File) -> Result<u64, Failure> {
        let mut random = [0; MARK_BYTES / 2];
        getrandom::fill(&mut random).map_err(|error| io::Error::other(error.to_string()))?;
        let mark = random.map(|byte| format!("{byte:02x}")).concat();
        let bytes = file.metadata()?.len();
        file.rewind()?;
        let mut rest = file.chain(mark.as_bytes());
        let mut chunk = format!("$EOF:{mark}\r\n").into_bytes();
        while !chunk.is_empty() {
            self.chunks.send(chunk).map_err(|_| Failure::ClientGone)?;
            chunk = Vec::with_capacity(CHUNK_BYTES);
            rest.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut chunk)?;
        }
        Ok(bytes)
    }
}
