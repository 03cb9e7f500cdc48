//! One blocking connection to a node: a command out, its reply in.
//!
//! Invariant: a command is sent only when the reply to the one before has been read.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

use annulus_net::resp::{reader, writer};
use annulus_net::tls::{Connector, Stream};

use super::AdminError;
use super::value::Value;

/// How long connecting may take, for each address of the host.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for a reply.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout for `status --check`: a monitor has to learn soon that the node is frozen.
pub(super) const CHECK_TIMEOUT: Duration = Duration::from_secs(4);
/// The timeout for requests that copy data, and so take as long as the disk needs.
const LONG_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
/// The interval between progress polls during such a request.
const WATCH_EVERY: Duration = Duration::from_secs(5);
/// Maximum size of one reply.
const REPLY_BYTES_MAX: usize = 64 << 20;

/// A connection.
pub(crate) struct Client {
    endpoint: String,
    stream: Stream,
    timeout: Duration,
    received: Vec<u8>,
}

impl Client {
    /// Connects to `HOST:PORT`, by whichever of the host's addresses answers. `timeout` applies to reads and writes.
    pub fn connect(endpoint: &str, tls: Option<&Connector>, timeout: Duration) -> Result<Self, AdminError> {
        let stream = open_stream(endpoint, tls, timeout)?;
        Ok(Self { endpoint: endpoint.to_owned(), stream, timeout, received: Vec::new() })
    }

    /// Switches to the long timeout.
    pub fn be_patient(&mut self) -> Result<(), AdminError> {
        self.timeout = LONG_TIMEOUT;
        self.stream.socket().set_read_timeout(Some(self.timeout)).map_err(|error| self.broken(error))
    }

    /// Sends a command and returns its reply. An error reply becomes an `Err`.
    pub fn ask(&mut self, arguments: &[&[u8]]) -> Result<Value, AdminError> {
        self.send(arguments)?;
        let reply = self.read_reply(None)?;
        Self::judge(&reply)
    }

    /// Like `ask`, but calls `watch` every few seconds until the reply comes.
    pub fn ask_and_watch(&mut self, arguments: &[&[u8]], watch: &mut dyn FnMut()) -> Result<Value, AdminError> {
        self.send(arguments)?;
        self.stream.socket().set_read_timeout(Some(WATCH_EVERY)).map_err(|error| self.broken(error))?;
        let reply = self.read_reply(Some(watch))?;
        Self::judge(&reply)
    }

    fn send(&mut self, arguments: &[&[u8]]) -> Result<(), AdminError> {
        let mut command = Vec::new();
        writer::array_header(&mut command, arguments.len());
        arguments.iter().for_each(|argument| writer::bulk(&mut command, argument));
        self.stream.write_all(&command).map_err(|error| self.broken(error))
    }

    fn judge(reply: &[u8]) -> Result<Value, AdminError> {
        match reader::read_error(reply) {
            Some(text) => Err(AdminError::of_reply(String::from_utf8_lossy(text).into_owned())),
            None => Ok(Value::read(reply)),
        }
    }

    fn read_reply(&mut self, mut watch: Option<&mut dyn FnMut()>) -> Result<Vec<u8>, AdminError> {
        let (mut bytes, began) = (vec![0; 64 << 10], Instant::now());
        loop {
            let end = reader::reply_end(&self.received, REPLY_BYTES_MAX);
            let end = end.map_err(|error| AdminError::Protocol { endpoint: self.endpoint.clone(), error })?;
            if let Some(end) = end {
                return Ok(self.received.drain(..end).collect());
            }
            match self.stream.read(&mut bytes) {
                Ok(0) => return Err(self.broken(io::Error::other("it closed the connection"))),
                Ok(count) => self.received.extend_from_slice(&bytes[..count]),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock && began.elapsed() < self.timeout => {
                    match &mut watch {
                        Some(watch) => watch(),
                        None => return Err(self.broken(error)),
                    }
                }
                Err(error) => return Err(self.broken(error)),
            }
        }
    }

    fn broken(&self, error: io::Error) -> AdminError {
        let error = match error.kind() {
            ErrorKind::WouldBlock => io::Error::other(format!("nothing came for {} s", self.timeout.as_secs())),
            _ => error,
        };
        AdminError::Exchange { endpoint: self.endpoint.clone(), error }
    }
}

/// Connects as [`Client::connect`] does.
pub(crate) fn open_stream(endpoint: &str, tls: Option<&Connector>, timeout: Duration) -> Result<Stream, AdminError> {
    let host = endpoint.rsplit_once(':').map_or(endpoint, |(host, _)| host);
    let stream = connect(endpoint, timeout).and_then(|socket| match tls {
        Some(tls) => tls.connect(socket, host),
        None => Ok(Stream::plain(socket)),
    });
    stream.map_err(|error| AdminError::Connect { endpoint: endpoint.to_owned(), error })
}

fn connect(endpoint: &str, timeout: Duration) -> io::Result<TcpStream> {
    let mut last = io::Error::other("the host has no address");
    for address in endpoint.to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, CONNECT_TIMEOUT.min(timeout)) {
            Ok(stream) => {
                stream.set_nodelay(true)?;
                stream.set_read_timeout(Some(timeout))?;
                stream.set_write_timeout(Some(timeout))?;
                return Ok(stream);
            }
            Err(error) => last = error,
        }
    }
    Err(last)
}
