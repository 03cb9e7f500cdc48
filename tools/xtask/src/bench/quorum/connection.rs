//! One client's connection to a store, with one write in flight at a time.
//!
//! Invariant: every read and write has a deadline. After an error the connection must not be used again.

use std::hash::{BuildHasher, RandomState};
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

/// Each client has its own keys, so that no two writes in flight meet on a key.
pub(super) const KEYS_PER_CLIENT: u64 = 1_000;
pub(super) const VALUE_BYTES: usize = 100;
const READ_BYTES: usize = 4_096;

/// How a store has answered a write.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Acknowledged,
    /// The store has answered with this error. The connection can take the next write.
    Refused(String),
}

/// The wire format of one store.
pub(super) trait Protocol: Send {
    /// Appends the request for one write to `output`.
    fn encode(&mut self, key: &str, value: &str, output: &mut Vec<u8>);

    /// Removes what it has understood from `input`, and appends any answer that the server expects to `output`.
    /// Returns `None` while the reply is incomplete.
    fn decode(&mut self, input: &mut Vec<u8>, output: &mut Vec<u8>) -> Result<Option<Outcome>, String>;
}

pub(super) struct Connection {
    stream: TcpStream,
    protocol: Box<dyn Protocol>,
    client: usize,
    port: u16,
    /// The state of a xorshift generator. It is never zero.
    random: u64,
    input: Vec<u8>,
    output: Vec<u8>,
}

impl Connection {
    pub(super) fn open(
        protocol: Box<dyn Protocol>,
        client: usize,
        port: u16,
        timeout: Duration,
    ) -> Result<Connection, String> {
        let stream = connect(port, timeout).map_err(at(port))?;
        // A repeated seed would repeat the values, and MongoDB skips an update that changes nothing.
        let random = RandomState::new().hash_one(client) | 1;
        Ok(Connection { stream, protocol, client, port, random, input: Vec::new(), output: Vec::new() })
    }

    pub(super) fn port(&self) -> u16 {
        self.port
    }

    /// Sets how long to wait for a reply.
    pub(super) fn set_timeout(&self, timeout: Duration) -> Result<(), String> {
        self.stream.set_read_timeout(Some(timeout)).map_err(at(self.port))
    }

    /// Sends a write of a random value to one of the client's keys.
    pub(super) fn send(&mut self) -> Result<(), String> {
        let number = self.next_random() % KEYS_PER_CLIENT;
        // The braces are a hash tag, which keeps a client's keys on one primary of Valkey Cluster.
        let key = format!("{{k{:02}}}{number:08}", self.client);
        let mut value = String::new();
        while value.len() < VALUE_BYTES {
            value.push_str(&format!("{:016x}", self.next_random()));
        }
        self.protocol.encode(&key, &value[..VALUE_BYTES], &mut self.output);
        self.flush()
    }

    /// Reads once from the socket. Returns `None` while the reply is incomplete.
    pub(super) fn receive(&mut self) -> Result<Option<Outcome>, String> {
        let mut buffer = [0; READ_BYTES];
        let count = self.stream.read(&mut buffer).map_err(at(self.port))?;
        if count == 0 {
            return Err(format!("port {}: the server has closed the connection", self.port));
        }
        self.input.extend_from_slice(&buffer[..count]);
        let outcome = self.protocol.decode(&mut self.input, &mut self.output)?;
        self.flush()?;
        Ok(outcome)
    }

    /// Sends a write and waits for its reply.
    pub(super) fn write(&mut self) -> Result<Outcome, String> {
        self.send()?;
        loop {
            if let Some(outcome) = self.receive()? {
                return Ok(outcome);
            }
        }
    }

    fn flush(&mut self) -> Result<(), String> {
        self.stream.write_all(&self.output).map_err(at(self.port))?;
        self.output.clear();
        Ok(())
    }

    fn next_random(&mut self) -> u64 {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        self.random
    }
}

impl AsFd for Connection {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }
}

/// Connects to 127.0.0.1. The timeout also applies to every read and write.
pub(super) fn connect(port: u16, timeout: Duration) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&SocketAddr::from((Ipv4Addr::LOCALHOST, port)), timeout)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    Ok(stream)
}

/// Turns the error of a socket into a message that names the port.
pub(super) fn at(port: u16) -> impl Fn(io::Error) -> String {
    move |error| format!("port {port}: {error}")
}
