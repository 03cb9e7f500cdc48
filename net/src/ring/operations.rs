//! Ring operations: listen, receive, send, file I/O and waking another core. All but `receive_into` only queue a
//! submission, which the event-loop iteration's system call submits.

#![allow(unsafe_code)] // SAFETY: no unsafe block; the proofs for the pointers in submissions stand at each operation.

use std::os::fd::{OwnedFd, RawFd};

use io_uring::{opcode, squeue, types};

use super::{
    ConnectionId, KIND_ACCEPT, KIND_ATTEMPT, KIND_FILE, KIND_IGNORE, KIND_RECEIVE, KIND_SEND, KIND_SHIFT, KIND_WAKE,
    Ring, RingAddress, StableBytes, user_data,
};

impl<B: StableBytes> Ring<B> {
    /// Accepts clients on a listening socket; events carry `number`.
    pub fn listen(&mut self, number: u16, socket: OwnedFd) {
        assert!(self.listeners.iter().all(|(other, _)| *other != number), "a listener's number is unique");
        self.listeners.push((number, socket));
        self.arm_accept(number);
    }

    /// Stops accepting: listening sockets are closed, later clients are refused by the kernel.
    pub fn stop_listening(&mut self) {
        let numbers: Vec<u16> = self.listeners.iter().map(|(number, _)| *number).collect();
        for number in numbers {
            let cancel = types::CancelBuilder::user_data(user_data(KIND_ACCEPT, u64::from(number)));
            self.push(opcode::AsyncCancel2::new(cancel).build(), user_data(KIND_IGNORE, 0));
        }
        // The cancellations must reach the kernel before the descriptors are closed.
        let _ = self.enter(0, None);
        self.listeners.clear();
    }

    /// Takes a connected socket over and begins to receive from it.
    pub fn adopt(&mut self, socket: OwnedFd) -> ConnectionId {
        let connection = self.sockets.adopt(socket);
        self.arm_receive(connection);
        connection
    }

    /// Sends `buffer`, all of it. At most one send per connection is in flight (asserted).
    ///
    /// The first attempt is non-blocking and posts no completion on success, so that it does not end the iteration's
    /// wait early. Only the bytes that the socket does not take at once are resubmitted as a blocking send.
    pub fn send(&mut self, connection: ConnectionId, buffer: Vec<u8>) {
        assert!(!buffer.is_empty(), "nothing to send");
        let (fd, pointer, bytes) = self.sockets.start_send(connection, buffer);
        // SAFETY (of the operation): the buffer now lives in `sockets`, is not touched there, and is given back only
        // when this operation has ended; moving a Vec does not move its bytes.
        let entry = opcode::Send::new(types::Fd(fd), pointer, bytes)
            .flags(libc::MSG_WAITALL | libc::MSG_NOSIGNAL | libc::MSG_DONTWAIT)
            .build()
            .flags(squeue::Flags::SKIP_SUCCESS);
        self.push(entry, user_data(KIND_ATTEMPT, connection.raw()));
        self.attempted_sends.push(connection);
    }

    /// Sends as much of some last bytes as the socket takes at once, and ends the sending side. No send may be in
    /// flight.
    pub(crate) fn send_last(&mut self, connection: ConnectionId, bytes: &[u8]) {
        self.sockets.send_last(connection, bytes);
    }

    /// Resolves each attempted send: it is complete, has failed, or is resubmitted for its remaining bytes.
    pub(super) fn settle_attempts(&mut self) {
        if self.attempted_sends.is_empty() {
            return;
        }
        for &(user_data, result, _) in &self.completions {
            if user_data >> KIND_SHIFT == KIND_ATTEMPT {
                let connection = ConnectionId::from_raw(user_data & ((1 << KIND_SHIFT) - 1));
                self.sockets.attempt_fell_short(connection, result);
            }
        }
        let mut attempted = std::mem::take(&mut self.attempted_sends);
        for connection in attempted.drain(..) {
            match self.sockets.settle_attempt(connection) {
                None => self.finished_sends.push(connection),
                Some((fd, pointer, bytes)) => {
                    // SAFETY (of the operation): as for `send`; this is the rest of the same buffer.
                    let entry = opcode::Send::new(types::Fd(fd), pointer, bytes)
                        .flags(libc::MSG_WAITALL | libc::MSG_NOSIGNAL)
                        .build();
                    self.push(entry, user_data(KIND_SEND, connection.raw()));
                }
            }
        }
        self.attempted_sends = attempted;
    }

    /// Synchronously appends to `buffer` the bytes that arrived after the last `Event::Received`, and reserves room for
    /// the `missing` bytes that the caller needs to proceed. With `gathers`, the bytes may stay in the socket, and the
    /// next event may wait for all of them.
    ///
    /// A direct read keeps byte order only while no receive is armed. So the first call reads nothing and switches the
    /// connection to single-shot receives, one per iteration, for as long as calls continue. The next receive reports
    /// any end of stream.
    pub fn receive_into(&mut self, connection: ConnectionId, buffer: &mut Vec<u8>, missing: usize, gathers: bool) {
        if self.sockets.receive_singly(connection) {
            self.cancel_receive(connection);
        }
        if self.sockets.wants_receive(connection) {
            self.sockets.receive_now(connection, buffer, missing, gathers);
        }
    }

    /// While this is on, each connection gets one buffer per iteration. A multishot receive empties its socket before a pause
    /// can stop it.
    pub fn set_single_shot(&mut self, is_single_shot: bool) {
        for connection in self.sockets.set_single_shot(is_single_shot) {
            self.cancel_receive(connection);
        }
    }

    /// Stops receiving until [`Ring::resume`]; a few events may still come.
    pub fn pause(&mut self, connection: ConnectionId) {
        if self.sockets.pause(connection) {
            self.cancel_receive(connection);
        }
    }

    /// Cancels the armed receive. Its last completion arms the next one if needed, which preserves byte order.
    pub(super) fn cancel_receive(&mut self, connection: ConnectionId) {
        let cancel = types::CancelBuilder::user_data(user_data(KIND_RECEIVE, connection.raw()));
        self.push(opcode::AsyncCancel2::new(cancel).build(), user_data(KIND_IGNORE, 0));
    }

    /// Receives again after [`Ring::pause`].
    pub fn resume(&mut self, connection: ConnectionId) {
        if self.sockets.resume(connection) {
            self.arm_receive(connection);
        }
    }

    /// Closes a connection at once, aborting operations in flight. Ends with `Event::Closed`.
    pub fn close(&mut self, connection: ConnectionId) {
        self.sockets.close(connection);
        if self.sockets.is_idle(connection) {
            // No operation is in flight whose completion could report the close, so submit a no-op.
            self.push(opcode::Nop::new().build(), user_data(KIND_RECEIVE, connection.raw()));
            self.sockets.expect_end(connection);
        }
    }

    /// Writes a buffer to a file at `offset`; ends with `Event::File`.
    pub fn write_file(&mut self, fd: RawFd, operation: u64, offset: u64, buffer: B) {
        // SAFETY (of the operation): the buffer lives in `files` until its completion, and StableBytes keeps its
        // address.
        let (slot, entry) = self.files.start(operation, buffer, |pointer, bytes| {
            opcode::Write::new(types::Fd(fd), pointer.cast_const(), bytes).offset(offset).build()
        });
        self.push(entry, user_data(KIND_FILE, slot));
    }

    /// Reads `buffer.bytes().len()` bytes of a file at `offset`; ends with `Event::File`.
    pub fn read_file(&mut self, fd: RawFd, operation: u64, offset: u64, buffer: B) {
        // SAFETY (of the operation): as for `write_file`.
        let (slot, entry) = self.files.start(operation, buffer, |pointer, bytes| {
            opcode::Read::new(types::Fd(fd), pointer, bytes).offset(offset).build()
        });
        self.push(entry, user_data(KIND_FILE, slot));
    }

    /// Wakes another core's ring at the end of this event-loop iteration.
    pub fn wake(&mut self, other: RingAddress) {
        let entry = opcode::MsgRingData::new(types::Fd(other.0), 0, user_data(KIND_WAKE, 0), None).build();
        self.push(entry.flags(squeue::Flags::SKIP_SUCCESS), user_data(KIND_IGNORE, 0));
    }

    /// File operations in flight.
    pub fn file_operations(&self) -> usize {
        self.files.len()
    }
}
