//! One client of a loading node: bytes in, replies out, and a graceful close.
//!
//! Invariant: it buffers at most [`INPUT_BYTES_MAX`] of input, and little more than [`OUTPUT_BYTES_MAX`] of output. A
//! client that does not read is not read from.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::{Duration, Instant};

use annulus_net::limits::Limits;
use annulus_net::resp::{Parsed, Parser};
use rustix::event::PollFlags;
use rustix::net::SendFlags;

use super::answer::{self, Then};
use super::estimate::Loaded;
use super::greeter::Greeter;
use crate::commands::client_state::ClientState;

/// Maximum bytes of an incomplete command.
pub(super) const INPUT_BYTES_MAX: usize = 64 << 10;
/// Bytes of replies that may wait before the next command is answered.
const OUTPUT_BYTES_MAX: usize = 16 << 10;
/// How long a closing client may take to disconnect.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);
/// Bytes that are received at a time.
const READ_BYTES: usize = 16 << 10;

/// Whether a client stays connected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    /// Keep it.
    Stay,
    /// Its connection is over: drop it.
    Gone,
}

/// One connection.
pub(super) struct Client {
    stream: TcpStream,
    /// The connection's settings, such as its name and RESP version.
    state: ClientState,
    parser: Parser,
    /// From the first byte of the command that is not answered yet.
    input: Vec<u8>,
    output: Vec<u8>,
    /// The client has ended its input.
    ended: bool,
    /// The deadline of a closing client, which gets no further replies.
    leaves: Option<Instant>,
    /// The socket's write side is shut down.
    is_shut: bool,
}

impl Client {
    /// Sets up a client that was just accepted. Fails if it has already disconnected.
    pub fn new(stream: TcpStream, greeter: &mut Greeter) -> io::Result<Self> {
        stream.set_nonblocking(true)?;
        stream.set_nodelay(true)?;
        let state = greeter.welcome(stream.peer_addr()?, stream.local_addr()?);
        Ok(Self {
            stream,
            state,
            parser: Parser::new(Limits::PRODUCTION),
            input: Vec::new(),
            output: Vec::new(),
            ended: false,
            leaves: None,
            is_shut: false,
        })
    }

    /// Its socket.
    pub fn stream(&self) -> &TcpStream {
        &self.stream
    }

    /// The events to poll for.
    pub fn interest(&self) -> PollFlags {
        let mut flags = PollFlags::empty();
        flags.set(PollFlags::IN, !self.ended && self.output.len() < OUTPUT_BYTES_MAX);
        flags.set(PollFlags::OUT, self.has_output());
        flags
    }

    /// True when replies have not been sent.
    pub fn has_output(&self) -> bool {
        !self.output.is_empty()
    }

    /// Whether a closing client has passed its deadline.
    pub fn is_overdue(&self, now: Instant) -> bool {
        self.leaves.is_some_and(|until| now >= until)
    }

    /// Receives the available input, answers it, and sends as much as the socket takes.
    pub fn turn(&mut self, greeter: &Greeter, loaded: &Loaded, now: Instant) -> Next {
        if !self.ended && self.output.len() < OUTPUT_BYTES_MAX && self.receive() == Next::Gone {
            return Next::Gone;
        }
        loop {
            let has_more = self.answer(greeter, loaded, now);
            if self.flush() == Next::Gone {
                return Next::Gone;
            }
            if !has_more || self.has_output() {
                break;
            }
        }
        if self.ended && !self.has_output() { Next::Gone } else { Next::Stay }
    }

    /// Starts a graceful close: answers nothing more, sends the pending replies, then shuts down the write side.
    pub fn leave(&mut self, now: Instant) {
        self.leaves.get_or_insert(now + LEAVE_TIMEOUT);
        self.input = Vec::new();
        self.shut();
    }

    /// Sends as much output as the socket takes.
    pub fn flush(&mut self) -> Next {
        let mut sent = 0;
        while sent < self.output.len() {
            match self.stream.write(&self.output[sent..]) {
                Ok(bytes) => sent += bytes,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(_) => return Next::Gone,
            }
        }
        self.output.drain(..sent);
        self.shut();
        Next::Stay
    }

    /// Shuts down the write side after a closing client's last reply. Its input is still read, because closing a socket
    /// with unread bytes resets the connection and would discard the reply.
    fn shut(&mut self) {
        if self.leaves.is_some() && !self.has_output() && !self.is_shut {
            self.is_shut = true;
            // An error means that the client has already disconnected.
            let _ = self.stream.shutdown(Shutdown::Write);
        }
    }

    fn receive(&mut self) -> Next {
        let mut bytes = [0; READ_BYTES];
        match self.stream.read(&mut bytes) {
            Ok(0) => self.ended = true,
            Ok(count) if self.leaves.is_none() => self.input.extend_from_slice(&bytes[..count]),
            Ok(_) => {}
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
            Err(_) => return Next::Gone,
        }
        Next::Stay
    }

    /// Answers commands while there is room for replies. Returns whether complete commands may be left.
    fn answer(&mut self, greeter: &Greeter, loaded: &Loaded, now: Instant) -> bool {
        let mut used = 0;
        let mut has_more = false;
        while self.leaves.is_none() {
            if self.output.len() >= OUTPUT_BYTES_MAX {
                has_more = true;
                break;
            }
            let input = &self.input[used..];
            match self.parser.parse(input, true) {
                Ok(Parsed::Command { consumed }) => {
                    let who = (greeter, &mut self.state);
                    if answer::answer(&mut self.output, self.parser.arguments(input), who, loaded) == Then::Close {
                        self.leave(now);
                    }
                    used += consumed;
                }
                Ok(Parsed::Nothing { consumed }) => used += consumed,
                Ok(Parsed::Incomplete { needed }) if input.len() + needed > INPUT_BYTES_MAX => {
                    // The start of the next command is then unknown, so this one is the last.
                    answer::refuse(&mut self.output, loaded);
                    self.leave(now);
                }
                Ok(Parsed::Incomplete { .. }) => break,
                Err(error) => {
                    error.reply(&mut self.output);
                    self.leave(now);
                }
            }
        }
        // A closing client's input is already empty.
        self.input.drain(..used.min(self.input.len()));
        if self.input.is_empty() {
            self.input = Vec::new();
        }
        has_more
    }
}

/// Sends the "max number of clients" error, best effort and without blocking.
pub(super) fn refuse(stream: &TcpStream) {
    let reply = b"-ERR max number of clients reached\r\n";
    let _ = rustix::net::send(stream, reply, SendFlags::DONTWAIT | SendFlags::NOSIGNAL);
}
