//! Encrypts and decrypts the connections of one ring. A connection without a [`Session`] passes through unchanged.
//!
//! Invariant: the user gets each buffer back as it gave it, once all of it is sent, and learns once that input has
//! ended.

use std::io;
use std::os::fd::OwnedFd;

use super::Session;
use crate::ring::{ConnectionId, Ring, StableBytes};

/// Plaintext that one connection seals at a time, so that a long reply does not hold the core.
const SEAL_BYTES_MAX: usize = 256 << 10;
/// Emptied buffers for records that are kept.
const SPARE_BUFFERS_MAX: usize = 64;
/// Their capacity together.
const SPARE_BYTES_MAX: usize = 3 * SEAL_BYTES_MAX;

/// The plaintext of some received bytes.
#[derive(Debug)]
pub struct Input<'a> {
    /// Empty if no record is complete yet.
    pub bytes: &'a [u8],
    /// Set if no input follows these bytes.
    pub end: Option<InputEnd>,
}

/// How the input of a TLS connection has ended.
#[derive(Debug)]
pub enum InputEnd {
    /// The peer has sent `close_notify`. It may still read.
    Closed,
    /// A record was changed, or the peer has sent an alert. The connection must be closed.
    Failed(io::Error),
}

struct Encrypted {
    session: Session,
    /// The user's buffer in flight, and how many of its bytes are sealed.
    sending: Option<(Vec<u8>, usize)>,
    has_ended: bool,
    is_closing: bool,
}

/// The TLS sessions of one ring's connections.
#[derive(Default)]
pub struct Transport {
    /// By connection. It stays empty as long as no connection has TLS.
    connections: Vec<Option<Encrypted>>,
    plain: Vec<u8>,
    spare_buffers: Vec<Vec<u8>>,
    spare_bytes: usize,
    has_more: bool,
}

impl Transport {
    /// Gives a socket to the ring.
    pub fn adopt<B: StableBytes>(
        &mut self,
        ring: &mut Ring<B>,
        socket: OwnedFd,
        session: Option<Session>,
    ) -> ConnectionId {
        let connection = ring.adopt(socket);
        assert!(!self.is_encrypted(connection), "an id is reused only after its close was reported");
        if let Some(session) = session {
            if self.connections.len() <= connection.index() {
                self.connections.resize_with(connection.index() + 1, || None);
            }
            self.connections[connection.index()] =
                Some(Encrypted { session, sending: None, has_ended: false, is_closing: false });
        }
        connection
    }

    /// Whether a connection has TLS.
    #[inline]
    pub fn is_encrypted(&self, connection: ConnectionId) -> bool {
        matches!(self.connections.get(connection.index()), Some(Some(_)))
    }

    /// Handles `Event::Received`.
    #[inline]
    pub fn on_received<'a>(&'a mut self, connection: ConnectionId, bytes: &'a [u8]) -> Input<'a> {
        let Some(Some(encrypted)) = self.connections.get_mut(connection.index()) else {
            return Input { bytes, end: None };
        };
        self.plain.clear();
        let end = match (!encrypted.has_ended).then(|| encrypted.session.open(bytes, &mut self.plain)) {
            None | Some(Ok(false)) => None,
            Some(Ok(true)) => Some(InputEnd::Closed),
            Some(Err(error)) => Some(InputEnd::Failed(error)),
        };
        encrypted.has_ended |= end.is_some();
        Input { bytes: &self.plain, end }
    }

    /// Handles `Event::Ended`. Returns false if [`Input::end`] has reported the end before.
    pub fn on_ended(&self, connection: ConnectionId) -> bool {
        !matches!(self.connections.get(connection.index()), Some(Some(Encrypted { has_ended: true, .. })))
    }

    /// Like [`Ring::send`].
    #[inline]
    pub fn send<B: StableBytes>(&mut self, ring: &mut Ring<B>, connection: ConnectionId, buffer: Vec<u8>) {
        let Some(Some(encrypted)) = self.connections.get_mut(connection.index()) else {
            return ring.send(connection, buffer);
        };
        assert!(encrypted.sending.replace((buffer, 0)).is_none(), "one send is in flight at a time");
        let records = self.spare_buffers.pop().unwrap_or_default();
        self.spare_bytes -= records.capacity();
        self.has_more |= encrypted.send_part(ring, connection, records);
    }

    /// Handles `Event::Sent`. Returns the user's buffer if its send has ended, and else sends its next part.
    #[inline]
    pub fn on_sent<B: StableBytes>(
        &mut self,
        ring: &mut Ring<B>,
        connection: ConnectionId,
        mut buffer: Vec<u8>,
        is_ok: bool,
    ) -> Option<Vec<u8>> {
        let Some(Some(encrypted)) = self.connections.get_mut(connection.index()) else { return Some(buffer) };
        buffer.clear();
        let is_aborted = !is_ok || encrypted.is_closing;
        let ended = encrypted.sending.take_if(|(plain, sealed)| is_aborted || *sealed == plain.len());
        if ended.is_none() {
            self.has_more |= encrypted.send_part(ring, connection, buffer);
        } else if self.spare_buffers.len() < SPARE_BUFFERS_MAX
            && self.spare_bytes + buffer.capacity() <= SPARE_BYTES_MAX
        {
            self.spare_bytes += buffer.capacity();
            self.spare_buffers.push(buffer);
        }
        ended.map(|(plain, _)| plain)
    }

    /// Whether a part has been sent since the last call that another part follows. The caller must not sleep then: a
    /// send that the socket takes at once does not wake the ring.
    #[inline]
    pub fn take_has_more(&mut self) -> bool {
        std::mem::take(&mut self.has_more)
    }

    /// Like [`Ring::close`]. A TLS peer gets an alert first, if the socket has room for it.
    pub fn close<B: StableBytes>(&mut self, ring: &mut Ring<B>, connection: ConnectionId) {
        if let Some(Some(encrypted)) = self.connections.get_mut(connection.index()) {
            encrypted.is_closing = true;
            if encrypted.sending.is_none() {
                let mut alert = Vec::new();
                encrypted.session.close(&mut alert);
                ring.send_last(connection, &alert);
            }
        }
        ring.close(connection);
    }

    /// Handles `Event::Closed`.
    pub fn on_closed(&mut self, connection: ConnectionId) {
        self.connections.get_mut(connection.index()).map(Option::take);
    }
}

impl Encrypted {
    /// Returns whether another part follows.
    fn send_part<B: StableBytes>(
        &mut self,
        ring: &mut Ring<B>,
        connection: ConnectionId,
        mut records: Vec<u8>,
    ) -> bool {
        let (plain, sealed) = self.sending.as_mut().expect("a send is in flight");
        let part = &plain[*sealed..plain.len().min(*sealed + SEAL_BYTES_MAX)];
        if self.session.seal(part, &mut records).is_ok() {
            *sealed += part.len();
        } else {
            // The peer gets the alert. A send after the shutdown fails, which tells the user.
            ring.send_last(connection, &records);
            records = vec![0];
        }
        ring.send(connection, records);
        *sealed < plain.len()
    }
}
