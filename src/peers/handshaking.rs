//! Socket I/O for handshakes: the context that dialler and acceptor share, and frame reads and writes with a deadline.
//!
//! This code blocks, and never runs on a core's thread.
//!
//! Invariant: a handshake loses no byte that belongs to the link. It reads exactly its own frames, and TLS passes on
//! what it has read ahead.

use std::fmt;
use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use annulus_net::handshake::{ENCRYPTS, FRAME_BYTES_MAX, Gate, HandshakeError, Identity, Keys, RefusalCode, refusal};
use annulus_net::peer_frame::{Frame, FrameError, HEADER_BYTES, announced_bytes, decode_one};
use annulus_net::tls::{LinkKeys, Negotiated, Session};

use super::core_inbox::{Connected, CoreEvent};
use super::refusal_log::RefusalLog;

/// Everything that handshakes of this node need; shared by those that dial and those that accept.
pub struct HandshakeContext {
    /// This node's identity.
    pub identity: Identity,
    /// The keys of the cluster's secrets in force.
    pub keys: Box<dyn Fn() -> Keys + Send + Sync>,
    /// A link without encryption is refused.
    pub requires_encryption: bool,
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

    /// Checks the capabilities that both sides have.
    pub(super) fn check_encryption(&self, capabilities: u64) -> Result<(), HandshakeError> {
        match self.requires_encryption && capabilities & ENCRYPTS == 0 {
            true => Err(HandshakeError::ours(
                RefusalCode::NotEncrypted,
                "upgrade the other node, or set its peer-encryption",
            )),
            false => Ok(()),
        }
    }
}

impl fmt::Debug for HandshakeContext {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Keep the hash key out of logs: an attacker who knows it can make keys collide.
        let mut fields = formatter.debug_struct("HandshakeContext");
        fields.field("identity", &self.identity).field("cores", &self.cores);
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
    /// Closed without a valid message, because too many were in flight.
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
        Ok(self.write_all(frame)?)
    }

    /// Runs the TLS handshake that follows Welcome, if both sides have offered encryption.
    pub(super) fn encrypt(&mut self, connected: &Connected, keys: &LinkKeys) -> Result<Encryption, HandshakeFailed> {
        Ok(match (connected.capabilities & ENCRYPTS != 0, connected.is_dialled) {
            (false, _) => None,
            (true, true) => Some(keys.dial(self)?),
            (true, false) => Some(keys.accept(self)?),
        })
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

    fn left(&self) -> io::Result<Duration> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        if left.is_zero() { Err(io::ErrorKind::TimedOut.into()) } else { Ok(left) }
    }
}

impl Read for Wire<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stream.set_read_timeout(Some(self.left()?))?;
        self.stream.read(buffer)
    }
}

impl Write for Wire<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.set_write_timeout(Some(self.left()?))?;
        self.stream.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A link's TLS session, and the plaintext that arrived with its handshake; `None` for a plain link.
pub(super) type Encryption = Option<(Session, Vec<u8>)>;

/// The event that gives a link to its core. The socket becomes non-blocking, without timeouts.
pub(super) fn hand_over(stream: TcpStream, connected: Connected, encryption: Encryption) -> io::Result<CoreEvent> {
    stream.set_read_timeout(None)?;
    stream.set_write_timeout(None)?;
    stream.set_nonblocking(true)?;
    let socket = stream.into();
    Ok(match encryption {
        None => CoreEvent::PeerConnected { connected, socket },
        Some((session, early_input)) => {
            let negotiated = Negotiated { socket, session: Some(session), early_input };
            CoreEvent::EncryptedPeerConnected { connected, negotiated }
        }
    })
}
