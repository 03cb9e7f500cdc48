//! Threads that run clients' TLS handshakes, which take up to milliseconds of CPU time each.
//!
//! Each thread polls many non-blocking sockets, so a silent client costs no thread. When a thread is full, its oldest
//! client has to go.
//!
//! Invariant: every socket is reported exactly once, as [`Negotiated`] or as failed, unless the pool is dropped.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, TrySendError, sync_channel};
use std::time::{Duration, Instant};

use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};

use super::{Negotiated, Negotiation, ServerSettings};

/// Handshakes in progress. As many again may wait for a thread.
const HANDSHAKES_MAX: usize = 1024;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// A thread looks for timeouts, and for the end of the pool, at this interval.
const POLL_TIMEOUT: Timespec = Timespec { tv_sec: 1, tv_nsec: 0 };
const READ_BYTES: usize = 16 << 10;

/// Why a client was closed before its first command.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeFailure {
    /// The client has closed the connection, as a port probe does.
    #[error("it has closed the connection")]
    Gone,
    /// TLS is required.
    #[error("it does not use TLS")]
    Plain,
    /// One side has refused the other.
    #[error("{0}")]
    Tls(io::Error),
    /// The client took too long.
    #[error("its handshake did not end within 10 s")]
    Late,
    /// Newer clients needed its place.
    #[error("too many handshakes are in progress")]
    TooMany,
}

type Report = Box<dyn FnOnce(Result<Negotiated, HandshakeFailure>) + Send>;

struct Pending {
    stream: TcpStream,
    negotiation: Negotiation,
    began: Instant,
    report: Report,
}

/// The threads. They end soon after this is dropped.
#[derive(Debug)]
pub struct HandshakePool {
    /// Each thread's queue, and the eventfd that wakes it.
    threads: Vec<(SyncSender<Pending>, Arc<OwnedFd>)>,
    next: AtomicUsize,
}

impl HandshakePool {
    /// Starts the threads. Errors: no descriptor or thread is left.
    pub fn start(threads: usize) -> io::Result<Self> {
        let capacity = HANDSHAKES_MAX / threads;
        let start = |_| {
            let (sender, queue) = sync_channel(capacity);
            let bell = Arc::new(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?);
            let rung = Arc::clone(&bell);
            std::thread::Builder::new().name("tls".to_owned()).spawn(move || run(&queue, &rung, capacity))?;
            Ok((sender, bell))
        };
        Ok(Self { threads: (0..threads).map(start).collect::<io::Result<_>>()?, next: AtomicUsize::new(0) })
    }

    /// Begins to negotiate with a new client, without blocking. `report` gets the result, usually on another thread.
    pub fn begin(
        &self,
        socket: OwnedFd,
        settings: ServerSettings,
        report: impl FnOnce(Result<Negotiated, HandshakeFailure>) + Send + 'static,
    ) {
        let (queue, bell) = &self.threads[self.next.fetch_add(1, Ordering::Relaxed) % self.threads.len()];
        let (negotiation, report) = (Negotiation::new(settings), Box::new(report));
        match queue.try_send(Pending { stream: socket.into(), negotiation, began: Instant::now(), report }) {
            // This fails only after 2^64 unread writes.
            Ok(()) => _ = rustix::io::write(bell, &1_u64.to_ne_bytes()),
            Err(TrySendError::Full(pending) | TrySendError::Disconnected(pending)) => {
                pending.give_up(HandshakeFailure::TooMany);
            }
        }
    }
}

fn run(queue: &Receiver<Pending>, bell: &OwnedFd, capacity: usize) {
    let (mut clients, mut buffer) = (VecDeque::<Pending>::new(), vec![0; READ_BYTES]);
    loop {
        let mut sources: Vec<_> = clients.iter().map(|client| PollFd::new(&client.stream, client.awaited())).collect();
        sources.push(PollFd::new(bell, PollFlags::IN));
        // If interrupted, no source is ready, and the loop polls again.
        let _ = poll(&mut sources, Some(&POLL_TIMEOUT));
        let are_ready: Vec<bool> = sources.iter().map(|source| !source.revents().is_empty()).collect();
        let now = Instant::now();
        for (mut client, is_ready) in std::mem::take(&mut clients).into_iter().zip(are_ready) {
            match if is_ready { client.advance(&mut buffer) } else { Ok(false) } {
                Ok(true) => client.finish(),
                Ok(false) if now - client.began > HANDSHAKE_TIMEOUT => client.give_up(HandshakeFailure::Late),
                Ok(false) => clients.push_back(client),
                Err(failure) => (client.report)(Err(failure)),
            }
        }
        let _ = rustix::io::read(bell, &mut [0; 8]);
        // A bounded number, so that each client is polled before it can be the oldest.
        for _ in 0..capacity {
            match queue.try_recv() {
                Ok(client) if client.prepare().is_ok() => clients.push_back(client),
                Ok(client) => (client.report)(Err(HandshakeFailure::Gone)),
                Err(TryRecvError::Empty) => break,
                Err(TryRecvError::Disconnected) => return,
            }
        }
        let excess = clients.len().saturating_sub(capacity);
        clients.drain(..excess).for_each(|oldest| oldest.give_up(HandshakeFailure::TooMany));
    }
}

impl Pending {
    fn prepare(&self) -> io::Result<()> {
        self.stream.set_nonblocking(true)?;
        self.stream.set_nodelay(true)
    }

    fn awaited(&self) -> PollFlags {
        if self.negotiation.output.is_empty() { PollFlags::IN } else { PollFlags::OUT }
    }

    /// Reads and writes once. Returns whether the negotiation has ended.
    fn advance(&mut self, buffer: &mut [u8]) -> Result<bool, HandshakeFailure> {
        let transferred = |result: io::Result<usize>| match result {
            Ok(bytes @ 1..) => Ok(bytes),
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => Ok(0),
            Ok(0) | Err(_) => Err(HandshakeFailure::Gone),
        };
        let mut received = Ok(());
        if self.negotiation.output.is_empty() {
            let bytes = transferred(self.stream.read(buffer))?;
            received = self.negotiation.receive(&buffer[..bytes]);
        }
        let output = &mut self.negotiation.output;
        let written = if output.is_empty() { Ok(0) } else { transferred(self.stream.write(output)) };
        output.drain(..received.and(written)?);
        Ok(output.is_empty() && self.negotiation.is_complete())
    }

    fn finish(self) {
        // The ring waits in a send only on a blocking socket.
        let result = self.stream.set_nonblocking(false).map_err(|_| HandshakeFailure::Gone);
        let (session, early_input) = self.negotiation.finish();
        (self.report)(result.map(|()| Negotiated { socket: self.stream.into(), session, early_input }));
    }

    fn give_up(self, failure: HandshakeFailure) {
        if self.negotiation.may_be_plain() { self.finish() } else { (self.report)(Err(failure)) }
    }
}
