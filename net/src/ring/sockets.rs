//! The connected sockets of one ring, and which operations of each are in flight.
//!
//! Invariant: a slot is freed only when its socket is closing and neither a receive nor a send is in flight.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};

use rustix::buffer::spare_capacity;
use rustix::io::ioctl_fionread;
use rustix::net::{RecvFlags, SendFlags, Shutdown, recv};

use super::provided::Group;

/// A connection switches buffer group after this many consecutive receives that suited the other group.
const MISFITS_MAX: u8 = 4;
/// Bounds on the bytes that may accumulate in a socket before its core is woken (`SO_RCVLOWAT`). Fewer are not worth a
/// system call, and more would fall out of the CPU caches.
const GATHERED_BYTES: (usize, usize) = (32 << 10, 1 << 20);

/// A connection of one ring, valid until its `Closed` event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ConnectionId(u32);

impl ConnectionId {
    /// The id as a table index: small, dense, reused after the connection has closed.
    pub fn index(self) -> usize {
        self.0 as usize
    }

    /// The id of a table index.
    pub fn from_index(index: usize) -> Self {
        Self(u32::try_from(index).expect("connections are counted in u32"))
    }

    pub(super) fn raw(self) -> u64 {
        u64::from(self.0)
    }

    pub(super) fn from_raw(raw: u64) -> Self {
        Self(u32::try_from(raw).expect("user data carries an id that we gave"))
    }
}

/// The kind of an armed receive.
pub(super) enum Receive {
    /// Multishot: completes for every arrival until it is cancelled.
    Many,
    /// Single-shot: completes for the next arrival.
    One,
    /// Single-shot: returns the first bytes once the socket has reached its low-water mark.
    Gathered,
}

struct Socket {
    fd: OwnedFd,
    /// The buffer group of the next receive; `misfits` counts consecutive receives that did not suit it.
    group: Group,
    misfits: u8,
    /// Number of upcoming receives that are single-shot, into a small buffer.
    singles: u8,
    /// Bytes that the next receive waits for; `low_water` is the value last set in the kernel. Above 1 only for a
    /// single-shot receive.
    awaited: usize,
    low_water: usize,
    /// Sequence number of its last receive, counted across all sockets.
    last_arrival: u64,
    receiving: bool,
    paused: bool,
    ended: bool,
    closing: bool,
    sending: Option<Sending>,
}

struct Sending {
    buffer: Vec<u8>,
    sent: usize,
    error: Option<i32>,
    /// The non-blocking attempt did not send everything.
    fell_short: bool,
}

/// Sets `SO_RCVLOWAT`, so that the socket is readable only with `bytes` bytes or at end of stream. Returns whether that
/// succeeded.
#[allow(unsafe_code)] // SAFETY: the proof is at the block.
fn set_low_water(socket: &OwnedFd, bytes: usize) -> bool {
    let bytes = libc::c_int::try_from(bytes).expect("no more than GATHERED_BYTES");
    let (value, length) = ((&raw const bytes).cast(), size_of_val(&bytes) as libc::socklen_t);
    // SAFETY: the socket is open, and the kernel reads the one integer during the call.
    unsafe { libc::setsockopt(socket.as_raw_fd(), libc::SOL_SOCKET, libc::SO_RCVLOWAT, value, length) == 0 }
}

#[derive(Default)]
pub(super) struct Sockets {
    slots: Vec<Option<Socket>>,
    free: Vec<u32>,
    arrivals: u64,
    /// No receive is multishot.
    is_single_shot: bool,
}

impl Sockets {
    pub(super) fn new() -> Self {
        Self::default()
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    pub(super) fn adopt(&mut self, fd: OwnedFd) -> ConnectionId {
        let socket = Socket {
            fd,
            group: Group::Small,
            misfits: 0,
            singles: 0,
            awaited: 1,
            low_water: 1,
            last_arrival: 0,
            receiving: false,
            paused: false,
            ended: false,
            closing: false,
            sending: None,
        };
        let index = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            u32::try_from(self.slots.len() - 1).expect("connections are counted in u32")
        });
        let slot = &mut self.slots[index as usize];
        assert!(slot.is_none(), "a free slot is empty");
        *slot = Some(socket);
        ConnectionId(index)
    }

    fn get(&self, connection: ConnectionId) -> &Socket {
        self.slots[connection.index()].as_ref().expect("an id is used only until its Closed event")
    }

    fn get_mut(&mut self, connection: ConnectionId) -> &mut Socket {
        self.slots[connection.index()].as_mut().expect("an id is used only until its Closed event")
    }

    /// Reads the available part of the `missing` bytes, or more. With `gathers`, the next receive waits for the rest.
    pub(super) fn receive_now(
        &mut self,
        connection: ConnectionId,
        buffer: &mut Vec<u8>,
        missing: usize,
        gathers: bool,
    ) {
        let socket = self.get_mut(connection);
        assert!(!socket.receiving && socket.singles > 0, "no earlier bytes are on their way");
        let (least, most) = GATHERED_BYTES;
        // Allocating only when all bytes can be read at once reuses the previous request's memory, which is still
        // cached. Wait only once, because the kernel may end the wait early under memory pressure.
        let may_wait = gathers && (least..=most).contains(&missing) && socket.low_water == 1;
        if may_wait && ioctl_fionread(&socket.fd).is_ok_and(|there| there < missing as u64) {
            socket.awaited = missing;
            return;
        }
        buffer.reserve(missing);
        let taken = recv(&socket.fd, spare_capacity(buffer), RecvFlags::DONTWAIT).map_or(0, |(bytes, _)| bytes);
        let rest = missing.saturating_sub(taken);
        socket.awaited = if gathers && rest >= least { rest.min(most) } else { 1 };
    }

    /// Makes the next receives single-shot. Returns whether the armed receive must be cancelled for that.
    pub(super) fn receive_singly(&mut self, connection: ConnectionId) -> bool {
        let socket = self.get_mut(connection);
        (socket.group, socket.misfits) = (Group::Small, 0);
        std::mem::replace(&mut socket.singles, MISFITS_MAX) == 0 && socket.receiving
    }

    /// Forbids or allows multishot receives. Returns the connections whose armed receives must be cancelled for that.
    pub(super) fn set_single_shot(&mut self, is_single_shot: bool) -> Vec<ConnectionId> {
        if std::mem::replace(&mut self.is_single_shot, is_single_shot) || !is_single_shot {
            return Vec::new();
        }
        let is_multishot = |socket: &Socket| socket.receiving && socket.singles == 0 && !socket.closing;
        let armed = self.slots.iter().enumerate().filter(|(_, slot)| slot.as_ref().is_some_and(is_multishot));
        armed.map(|(index, _)| ConnectionId::from_index(index)).collect()
    }

    /// Marks a receive as armed, and returns its descriptor, buffer group and kind.
    pub(super) fn start_receive(&mut self, connection: ConnectionId) -> (RawFd, Group, Receive) {
        let may_be_multishot = !self.is_single_shot;
        let socket = self.get_mut(connection);
        assert!(!socket.receiving, "one receive is armed at a time");
        socket.receiving = true;
        let awaited = std::mem::replace(&mut socket.awaited, 1);
        if awaited != socket.low_water && set_low_water(&socket.fd, awaited) {
            socket.low_water = awaited;
        }
        let receive = match (socket.singles, socket.low_water) {
            (0, _) if may_be_multishot => Receive::Many,
            (_, 1) => Receive::One,
            _ => Receive::Gathered,
        };
        (socket.fd.as_raw_fd(), socket.group, receive)
    }

    /// Records a receive whose size fits the group `suits`. Returns whether the armed receive must be cancelled to
    /// switch groups.
    pub(super) fn note_arrival(&mut self, connection: ConnectionId, suits: Group) -> bool {
        self.arrivals += 1;
        self.get_mut(connection).last_arrival = self.arrivals;
        let socket = self.get_mut(connection);
        socket.singles = socket.singles.saturating_sub(1);
        socket.misfits = if suits == socket.group { 0 } else { socket.misfits + 1 };
        if socket.misfits < MISFITS_MAX {
            return false;
        }
        (socket.group, socket.misfits) = (suits, 0);
        socket.receiving
    }

    /// `None` if the connection has closed.
    pub(super) fn last_arrival(&self, connection: ConnectionId) -> Option<u64> {
        self.slots[connection.index()].as_ref().map(|socket| socket.last_arrival)
    }

    pub(super) fn receive_stopped(&mut self, connection: ConnectionId) {
        self.get_mut(connection).receiving = false;
    }

    pub(super) fn receive_ended(&mut self, connection: ConnectionId) {
        self.get_mut(connection).ended = true;
    }

    /// True when a receive should be armed and is not.
    pub(super) fn wants_receive(&self, connection: ConnectionId) -> bool {
        match &self.slots[connection.index()] {
            Some(socket) => !(socket.receiving || socket.paused || socket.ended || socket.closing),
            None => false,
        }
    }

    /// True when an armed receive must be cancelled.
    pub(super) fn pause(&mut self, connection: ConnectionId) -> bool {
        let socket = self.get_mut(connection);
        !std::mem::replace(&mut socket.paused, true) && socket.receiving
    }

    /// True when a receive must be armed now; a cancelled one that has not ended yet is armed again at its end.
    pub(super) fn resume(&mut self, connection: ConnectionId) -> bool {
        self.get_mut(connection).paused = false;
        self.wants_receive(connection)
    }

    pub(super) fn start_send(&mut self, connection: ConnectionId, buffer: Vec<u8>) -> (RawFd, *const u8, u32) {
        let socket = self.get_mut(connection);
        assert!(socket.sending.is_none(), "one send is in flight at a time");
        assert!(!socket.closing, "a closing connection sends nothing");
        let bytes = u32::try_from(buffer.len()).expect("an output buffer is far below 4 GiB");
        let sending = socket.sending.insert(Sending { buffer, sent: 0, error: None, fell_short: false });
        (socket.fd.as_raw_fd(), sending.buffer.as_ptr(), bytes)
    }

    pub(super) fn send_last(&self, connection: ConnectionId, bytes: &[u8]) {
        let socket = self.get(connection);
        assert!(socket.sending.is_none(), "the last bytes follow all others");
        // An error means that the peer is gone, or does not read.
        let _ = rustix::net::send(&socket.fd, bytes, SendFlags::DONTWAIT | SendFlags::NOSIGNAL);
        let _ = rustix::net::shutdown(&socket.fd, Shutdown::Write);
    }

    fn sending(&mut self, connection: ConnectionId) -> &mut Sending {
        self.get_mut(connection).sending.as_mut().expect("a send that ended was in flight")
    }

    /// The attempt sent `result` bytes, fewer than all, or failed.
    pub(super) fn attempt_fell_short(&mut self, connection: ConnectionId, result: i32) {
        let sending = self.sending(connection);
        sending.fell_short = true;
        match usize::try_from(result) {
            Ok(sent) => sending.sent = sent,
            Err(_) if result == -libc::EAGAIN => {}
            Err(_) => sending.error = Some(-result),
        }
    }

    /// Returns the bytes left to send after the attempt; `None` if the send has completed or failed.
    pub(super) fn settle_attempt(&mut self, connection: ConnectionId) -> Option<(RawFd, *const u8, u32)> {
        let fd = self.get(connection).fd.as_raw_fd();
        let sending = self.sending(connection);
        if !sending.fell_short {
            sending.sent = sending.buffer.len();
        }
        if sending.error.is_some() || sending.sent == sending.buffer.len() {
            return None;
        }
        let rest = &sending.buffer[sending.sent..];
        Some((fd, rest.as_ptr(), u32::try_from(rest.len()).expect("a part of a buffer below 4 GiB")))
    }

    /// The rest was sent, or failed.
    pub(super) fn rest_was_sent(&mut self, connection: ConnectionId, result: i32) {
        let sending = self.sending(connection);
        match usize::try_from(result) {
            Ok(sent) => sending.sent += sent,
            Err(_) => sending.error = Some(-result),
        }
    }

    pub(super) fn finish_send(&mut self, connection: ConnectionId) -> (Vec<u8>, io::Result<()>) {
        let sending = self.get_mut(connection).sending.take().expect("a send that ended was in flight");
        let result = match sending.error {
            Some(error) => Err(io::Error::from_raw_os_error(error)),
            None if sending.sent < sending.buffer.len() => Err(io::Error::from(io::ErrorKind::WriteZero)),
            None => Ok(()),
        };
        (sending.buffer, result)
    }

    /// Starts closing: shuts the socket down, which ends the operations in flight.
    pub(super) fn close(&mut self, connection: ConnectionId) {
        let socket = self.get_mut(connection);
        assert!(!socket.closing, "a connection is closed once");
        socket.closing = true;
        // An error means that the peer is gone already, which ends the operations as well.
        let _ = rustix::net::shutdown(&socket.fd, Shutdown::Both);
    }

    pub(super) fn is_idle(&self, connection: ConnectionId) -> bool {
        let socket = self.get(connection);
        !socket.receiving && socket.sending.is_none()
    }

    /// Marks the no-op as a receive in flight, so that its completion reports the close.
    pub(super) fn expect_end(&mut self, connection: ConnectionId) {
        self.get_mut(connection).receiving = true;
    }

    pub(super) fn is_closing(&self, connection: ConnectionId) -> bool {
        self.get(connection).closing
    }

    /// Frees a closing socket once none of its operations is in flight.
    pub(super) fn maybe_free(&mut self, connection: ConnectionId) -> bool {
        let socket = self.get(connection);
        assert!(socket.closing);
        if socket.receiving || socket.sending.is_some() {
            return false;
        }
        self.slots[connection.index()] = None;
        self.free.push(connection.0);
        true
    }
}
