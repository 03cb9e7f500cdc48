//! One blocking connection to a node: a command out, its reply in.
//!
//! Invariant: a command is sent only when the reply to the one before has been read.

use std::io::{self, BufRead, BufReader, ErrorKind, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

use annulus_net::resp::reader;
use annulus_net::tls::{Connector, Stream};

use super::AdminError;
use super::value::Value;
use crate::client::Pipeline;

/// How long connecting may take, for each address of the host.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for a reply.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout for `status --check`: a monitor has to learn soon that the node is frozen.
pub(super) const CHECK_TIMEOUT: Duration = Duration::from_secs(4);
/// The timeout for requests that copy data, and so take as long as the disk needs.
const LONG_TIMEOUT: Duration = Duration::from_secs(48 * 3600);
/// The interval between progress polls during such a request.
const WATCH_EVERY: Duration = Duration::from_secs(5);
/// Maximum size of one reply.
const REPLY_BYTES_MAX: usize = 64 << 20;

/// A connection.
pub(crate) struct Client {
    endpoint: String,
    stream: BufReader<Stream>,
    timeout: Duration,
}

impl Client {
    /// Connects to `HOST:PORT`, by whichever of the host's addresses answers. `timeout` applies to reads and writes.
    pub(crate) fn connect(endpoint: &str, tls: Option<&Connector>, timeout: Duration) -> Result<Self, AdminError> {
        let stream = BufReader::with_capacity(64 << 10, open_stream(endpoint, tls, timeout)?);
        Ok(Self { endpoint: endpoint.to_owned(), stream, timeout })
    }

    /// Switches to the long timeout.
    pub(crate) fn be_patient(&mut self) -> Result<(), AdminError> {
        self.timeout = LONG_TIMEOUT;
        self.set_read_timeout(self.timeout)
    }

    /// Sends a command and returns its reply. An error reply becomes an `Err`.
    pub(crate) fn ask(&mut self, arguments: &[&[u8]]) -> Result<Value, AdminError> {
        self.ask_with(arguments, Value::read)
    }

    /// Like `ask`, with another parser for the reply.
    pub(crate) fn ask_with(&mut self, arguments: &[&[u8]], parse: fn(&[u8]) -> Value) -> Result<Value, AdminError> {
        self.send(arguments)?;
        self.read_reply(parse)
    }

    /// Like `ask`, but calls `watch` every few seconds until the reply comes.
    pub(crate) fn ask_and_watch(&mut self, arguments: &[&[u8]], watch: &mut dyn FnMut()) -> Result<Value, AdminError> {
        self.send(arguments)?;
        self.set_read_timeout(WATCH_EVERY)?;
        let began = Instant::now();
        while let Err(error) = self.stream.fill_buf() {
            match error.kind() {
                ErrorKind::Interrupted => {}
                ErrorKind::WouldBlock if began.elapsed() < self.timeout => watch(),
                _ => return Err(self.broken(error)),
            }
        }
        self.set_read_timeout(self.timeout)?;
        self.read_reply(Value::read)
    }

    fn set_read_timeout(&self, timeout: Duration) -> Result<(), AdminError> {
        self.stream.get_ref().socket().set_read_timeout(Some(timeout)).map_err(|error| self.broken(error))
    }

    fn send(&mut self, arguments: &[&[u8]]) -> Result<(), AdminError> {
        self.stream.get_mut().write_all(Pipeline::of(arguments).bytes()).map_err(|error| self.broken(error))
    }

    fn read_reply(&mut self, parse: fn(&[u8]) -> Value) -> Result<Value, AdminError> {
        let reply = reader::read_reply(&mut self.stream, REPLY_BYTES_MAX, usize::MAX);
        let reply = reply.map_err(|error| match error.downcast() {
            Ok(error) => AdminError::Protocol { endpoint: self.endpoint.clone(), error },
            Err(error) => self.broken(error),
        })?;
        match reader::read_error(&reply) {
            Some(text) => Err(AdminError::of_reply(String::from_utf8_lossy(text).into_owned())),
            None => Ok(parse(&reply)),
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
