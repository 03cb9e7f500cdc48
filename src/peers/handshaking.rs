//! Socket I/O for handshakes: the context that dialler and acceptor share, and frame reads and writes with a deadline.
//!
//! This code blocks, and never runs on a core's thread.
//!
//! Invariant: a handshake never reads beyond its own frames, because the following bytes belong to the link.

use std::fmt;
use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use annulus_net::handshake::{FRAME_BYTES_MAX, Gate, HandshakeError, Identity, Keys, refusal};
use annulus_net::peer_frame::{Frame, FrameError, HEADER_BYTES, announced_bytes, decode_one};

use super::refusal_log::RefusalLog;

/// Everything that handshakes of this node need; shared by those that dial and those that accept.
pub struct HandshakeContext {
    /// This node's identity.
    pub identity: Identity,
    /// Made from the cluster's secrets.
    pub keys: Keys,
    /// The key of the hash function that is applied to keys, for newcomers; zeros while there is no cluster.
    pub hash_key: [u8; 16],
    /// Cores of this node.
    pub cores: u16,
    /// The source address of dials; any, if it is unspecified.
    pub source: IpAddr,
    /// Whether this node takes links now.
    pub gate: Box<dyn Fn() -> Gate + Send + Sync>,
    /// The oldest protocol version that the cluster's settings allow now.
    pub oldest_version: Box<dyn Fn() -> u16 + Send + Sync>,
    /// The wall clock in Unix milliseconds.
    pub clock_ms: Box<dyn Fn() -> u64 + Send + Sync>,
    /// Counters of handshake outcomes.
    pub counters: HandshakeCounters,
}

impl HandshakeContext {
    /// This node's identity, with the protocol versions that it accepts now.
    pub(super) fn current_identity(&self) -> Identity {
        let (oldest, newest) = self.identity.versions.clone().into_inner();
        Identity { versions: oldest.max((self.oldest_version)())..=newest, ..self.identity.clone() }
    }
}

impl fmt::Debug for HandshakeContext {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Keep the hash key out of logs: an attacker who knows it can make keys collide.
        let mut fields = formatter.debug_struct("HandshakeContext");
        fields.field("identity", &self.identity).field("keys", &self.keys).field("cores", &self.cores);
        fields.field("counters", &self.counters).finish_non_exhaustive()
    }
}

/// Counters of a node's handshakes, both dialled and accepted.
#[derive(Debug, Default)]
pub struct HandshakeCounters {
    /// Links established.
    pub established: AtomicU64,
    /// Introductions given to newcomers.
    pub introduced: AtomicU64,
    /// This side has refused the other.
    pub refused: AtomicU64,
    /// The other side has refused this one.
    pub refused_by_peer: AtomicU64,
    /// The connection failed, broke or timed out.
    pub failed: AtomicU64,
    /// Rejected before the handshake, because too many were in flight.
    pub turned_away: AtomicU64,
    /// Established, and dropped because the core did not take it.
    pub not_taken: AtomicU64,
    log: RefusalLog,
}

impl HandshakeCounters {
    pub(super) fn count(counter: &AtomicU64) {
        counter.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn count_failure(&self, failed: &HandshakeFailed) {
        Self::count(match failed {
            HandshakeFailed::Refused(error) if error.is_by_peer => &self.refused_by_peer,
            HandshakeFailed::Refused(_) => &self.refused,
            _ => &self.failed,
        });
    }

    /// Whether to log this refusal, subject to the rate limit.
    pub(super) fn may_log(&self, from: SocketAddr, why: &str) -> bool {
        self.log.is_news(from.ip(), why, Instant::now())
    }
}

/// The reason why a handshake failed.
#[derive(Debug, thiserror::Error)]
pub enum HandshakeFailed {
    /// The TCP connection could not be made.
    #[error("cannot be reached: {0}")]
    Unreachable(io::Error),
    /// One side refused the other.
    #[error(transparent)]
    Refused(#[from] HandshakeError),
    /// The handshake timed out.
    #[error("did not answer in time")]
    Late,
    /// The other side closed the connection.
    #[error("closed the connection during the handshake")]
    Ended,
    /// The received bytes are not a valid frame.
    #[error("did not send a frame: {0}")]
    Garbage(#[from] FrameError),
    /// The socket failed.
    #[error("{0}")]
    Socket(io::Error),
    /// The system's random number source failed.
    #[error("no random bytes")]
    Random,
}

impl HandshakeFailed {
    /// Whether the handshake was refused for a reason that a quick retry cannot fix.
    pub fn is_refused(&self) -> bool {
        matches!(self, Self::Refused(error) if !error.code.is_passing())
    }
}

impl From<io::Error> for HandshakeFailed {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => Self::Late,
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => Self::Ended,
            _ => Self::Socket(error),
        }
    }
}

/// A fresh random nonce.
pub(super) fn nonce() -> Result<[u8; 16], HandshakeFailed> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|_| HandshakeFailed::Random)?;
    Ok(bytes)
}

/// A blocking socket with one deadline for the whole handshake.
#[derive(Debug)]
pub(super) struct Wire<'a> {
    stream: &'a TcpStream,
    deadline: Instant,
    /// The frame that was received last.
    received: Vec<u8>,
}

impl<'a> Wire<'a> {
    /// Errors: the socket's.
    pub(super) fn new(stream: &'a TcpStream, within: Duration) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        Ok(Self { stream, deadline: Instant::now() + within, received: Vec::new() })
    }

    pub(super) fn send(&mut self, frame: &[u8]) -> Result<(), HandshakeFailed> {
        // Handshake frames fit the socket buffer, so this blocks only if a peer has let it fill up.
        self.stream.set_write_timeout(Some(self.left()?))?;
        Ok((&mut &*self.stream).write_all(frame)?)
    }

    pub(super) fn receive(&mut self) -> Result<Frame<'_>, HandshakeFailed> {
        let mut header = [0; HEADER_BYTES];
        self.read_exact(&mut header)?;
        let payload_bytes = announced_bytes(&header, FRAME_BYTES_MAX)?;
        let mut frame = std::mem::take(&mut self.received);
        frame.clear();
        frame.extend_from_slice(&header);
        frame.resize(HEADER_BYTES + payload_bytes, 0);
        self.read_exact(&mut frame[HEADER_BYTES..])?;
        self.received = frame;
        Ok(decode_one(&self.received, FRAME_BYTES_MAX)?)
    }

    /// Sends the peer the reason for its refusal.
    pub(super) fn tell(&mut self, failed: &HandshakeFailed) {
        let frame = match failed {
            HandshakeFailed::Refused(error) => refusal(error),
            HandshakeFailed::Garbage(error) => refusal(&HandshakeError::malformed(&error.to_string())),
            _ => None,
        };
        if let Some(frame) = frame {
            // Best effort: the peer may have stopped reading.
            let _ = self.send(&frame);
        }
    }

    /// Fills `into`. Each read may block, but only until the shared deadline.
    fn read_exact(&self, mut into: &mut [u8]) -> Result<(), HandshakeFailed> {
        while !into.is_empty() {
            self.stream.set_read_timeout(Some(self.left()?))?;
            match (&mut &*self.stream).read(into) {
                Ok(0) => return Err(HandshakeFailed::Ended),
                Ok(bytes) => into = &mut into[bytes..],
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn left(&self) -> Result<Duration, HandshakeFailed> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        if left.is_zero() { Err(HandshakeFailed::Late) } else { Ok(left) }
    }
}

/// Prepares a socket for a core: non-blocking and without timeouts.
pub(super) fn hand_over(stream: TcpStream) -> Result<std::os::fd::OwnedFd, HandshakeFailed> {
    stream.set_read_timeout(None)?;
    stream.set_write_timeout(None)?;
    stream.set_nonblocking(true)?;
    Ok(stream.into())
}
