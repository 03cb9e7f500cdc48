//! A thread that learns from one primary which keys change, by [`replication`] or by [`notifications`].
//!
//! Invariant: a feed notes a gap whenever it attaches, before it shows a position.

use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use annulus_net::tls::Stream;

use super::changes::{Change, SharedChanges};
use super::{Key, notifications, replication};
use crate::client::{Pipeline, Reply};
use crate::command_line::admin::AdminError;
use crate::command_line::transfer::connection::{Backoff, Connection};
use crate::command_line::transfer::source::{Source, wait_after};
use crate::command_line::transfer::{CommonFlags, TransferError};

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);
/// A primary pings its replicas every 10 s by default.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// A link that has lasted this long ends a series of failures.
const STABLE_AFTER: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Method {
    Replication,
    Notifications,
}

/// A point in a primary's changes.
#[derive(Clone)]
pub(super) struct Position {
    /// Offsets are comparable only within one history.
    pub(super) history: String,
    pub(super) offset: u64,
}

#[derive(Default)]
struct Status {
    /// All changes from the attachment up to here are queued; `None` while the feed is not attached.
    position: Mutex<Option<Position>>,
    is_dropped: AtomicBool,
}

/// Dropping it ends the thread.
pub(super) struct Feed(Arc<Status>);

impl Feed {
    pub(super) fn start(
        source: &Source,
        endpoint: &str,
        method: Method,
        flags: &CommonFlags,
        changes: &SharedChanges,
    ) -> Result<Self, TransferError> {
        let status = Arc::new(Status::default());
        let listener = Listener {
            endpoint: endpoint.to_owned(),
            connection: Connection::lazy(endpoint, source.address.login.clone()),
            flags: flags.clone(),
            changes: changes.clone(),
            status: Arc::clone(&status),
        };
        let started = std::thread::Builder::new().spawn(move || listener.run(method));
        started.map_err(|error| TransferError::Failed(format!("a thread cannot be started: {error}")))?;
        Ok(Self(status))
    }

    pub(super) fn is_attached(&self) -> bool {
        self.0.position.lock().expect("no feed panics").is_some()
    }

    pub(super) fn has_reached(&self, wanted: &Position) -> bool {
        let position = self.0.position.lock().expect("no feed panics");
        position.as_ref().is_some_and(|own| own.history == wanted.history && own.offset >= wanted.offset)
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.0.is_dropped.store(true, Ordering::Relaxed);
    }
}

/// The thread's side of a feed.
pub(super) struct Listener {
    pub(super) endpoint: String,
    /// For questions beside the link.
    pub(super) connection: Connection,
    pub(super) flags: CommonFlags,
    pub(super) changes: SharedChanges,
    status: Arc<Status>,
}

impl Listener {
    fn run(mut self, method: Method) {
        let mut backoff = Backoff::new();
        loop {
            let began = Instant::now();
            let Err(error) = match method {
                Method::Replication => replication::listen(&mut self),
                Method::Notifications => notifications::listen(&mut self),
            };
            let was_attached = self.status.position.lock().expect("no feed panics").take().is_some();
            if was_attached && began.elapsed() > STABLE_AFTER {
                backoff = Backoff::new();
            }
            let waited = wait_after(error, &mut backoff);
            if self.status.is_dropped.load(Ordering::Relaxed) {
                return;
            }
            if let Err(error) = waited {
                self.changes.lock().failure = Some(error);
                return;
            }
        }
    }

    pub(super) fn open_link(&self) -> Result<BufReader<Link>, AdminError> {
        let stream = self.connection.open_stream()?;
        stream.socket().set_read_timeout(Some(HEARTBEAT_INTERVAL)).map_err(|error| self.broken(error))?;
        let link =
            Link { stream, status: Arc::clone(&self.status), heartbeat: None, sent: Instant::now(), bytes_read: 0 };
        Ok(BufReader::with_capacity(64 << 10, link))
    }

    pub(super) fn ask(&mut self, words: &[&[u8]]) -> Result<Reply, AdminError> {
        // A source with a `timeout` has closed the connection since the last question.
        let mut send = || self.connection.send_once(0, &Pipeline::of(words));
        Ok(send().or_else(|_| send())?.remove(0))
    }

    pub(super) fn broken(&self, error: io::Error) -> AdminError {
        AdminError::Exchange { endpoint: self.endpoint.clone(), error }
    }

    /// The primary reports every change from now on.
    pub(super) fn attach(&self, position: Position) {
        self.changes.lock().has_gap = true;
        *self.status.position.lock().expect("no feed panics") = Some(position);
    }

    pub(super) fn advance(&self, offset: u64) {
        self.status.position.lock().expect("no feed panics").as_mut().expect("the feed is attached").offset = offset;
    }

    pub(super) fn note(&self, database: u64, name: &[u8], change: Change) {
        if self.flags.target_of(database).is_some() && self.flags.selects(name) {
            self.changes.lock().add(Key { database, name: name.to_vec() }, change);
        }
    }
}

/// A socket on which the primary sends unasked. Reading it also sends the heartbeats.
pub(super) struct Link {
    stream: Stream,
    status: Arc<Status>,
    pub(super) heartbeat: Option<Box<dyn Fn() -> Pipeline>>,
    sent: Instant,
    pub(super) bytes_read: u64,
}

impl Link {
    pub(super) fn send(&mut self, command: &Pipeline) -> io::Result<()> {
        self.sent = Instant::now();
        self.stream.write_all(command.bytes())
    }
}

impl Read for Link {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let began = Instant::now();
        while began.elapsed() < SILENCE_MAX && !self.status.is_dropped.load(Ordering::Relaxed) {
            if let Some(heartbeat) = &self.heartbeat
                && self.sent.elapsed() >= HEARTBEAT_INTERVAL
            {
                self.send(&heartbeat())?;
            }
            match self.stream.read(buffer) {
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
                result => return result.inspect(|bytes| self.bytes_read += *bytes as u64),
            }
        }
        Err(io::Error::other(format!("nothing came for {} s", SILENCE_MAX.as_secs())))
    }
}
