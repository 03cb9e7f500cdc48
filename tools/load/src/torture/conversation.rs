//! A blocking request-reply connection to a node, with deadlines.
//!
//! Invariant: a failed connection is not reused, because a late reply would be mistaken for that of the next command.

use std::io::{self, ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use annulus_net::tls::Stream;

use crate::content::head;
use crate::endpoints::connect_within;
use crate::reply::{self, Reply};

/// Maximum size of a reply.
const ANSWER_BYTES_MAX: usize = 64 << 20;
/// Error codes that guarantee that the command had no effect. Any other error leaves it in doubt.
const REFUSALS: [&str; 12] = [
    "BUSY",
    "CLUSTERDOWN",
    "ERR",
    "LOADING",
    "MOVED",
    "NOAUTH",
    "NOQUORUM",
    "NOREPLICAS",
    "OOM",
    "TOOMANYSIBLINGS",
    "TRYAGAIN",
    "WRONGTYPE",
];

/// A connection.
#[derive(Debug)]
pub(crate) struct Conversation {
    stream: Stream,
    received: Vec<u8>,
}

/// A successful reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Answer {
    /// `+OK` and its like.
    Status,
    /// A number.
    Integer(i64),
    /// A value.
    Bulk(Vec<u8>),
    /// No value.
    Null,
    /// The strings of an array, also those of nested arrays. Other elements are omitted.
    Values(Vec<Vec<u8>>),
}

/// The ways in which a command can fail.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Failure {
    /// The command had no effect. Holds the error code.
    #[error("{0}")]
    Refused(String),
    /// The command may have taken effect. Holds the error code.
    #[error("{0}")]
    InDoubt(String),
    /// The reply timed out. The connection is unusable.
    #[error("timeout")]
    Timeout,
    /// The connection broke.
    #[error("disconnected")]
    Disconnected,
    /// No node accepts a connection.
    #[error("not-connected")]
    NotConnected,
    /// The reply is malformed. The connection is unusable.
    #[error("malformed")]
    Malformed,
}

impl Failure {
    /// True if the connection must be closed.
    pub(crate) fn ends_conversation(&self) -> bool {
        !matches!(self, Self::Refused(_) | Self::InDoubt(_))
    }

    /// True if the command certainly had no effect.
    pub(crate) fn is_refusal(&self) -> bool {
        matches!(self, Self::Refused(_) | Self::NotConnected)
    }

    fn of_error(text: &[u8]) -> Self {
        let text = String::from_utf8_lossy(text);
        let code = text.split_whitespace().next().unwrap_or("?").to_owned();
        if REFUSALS.contains(&code.as_str()) { Self::Refused(code) } else { Self::InDoubt(code) }
    }

    fn of_io(error: &io::Error) -> Self {
        match error.kind() {
            ErrorKind::WouldBlock | ErrorKind::TimedOut => Self::Timeout,
            _ => Self::Disconnected,
        }
    }
}

impl Conversation {
    /// Connects with a timeout.
    pub(crate) fn open(address: SocketAddr, timeout: Duration) -> io::Result<Self> {
        Ok(Self { stream: connect_within(address, timeout)?, received: Vec::new() })
    }

    /// Sends a command and waits for its answer until `deadline`.
    pub(crate) fn ask(&mut self, arguments: &[&[u8]], deadline: Instant) -> Result<Answer, Failure> {
        let mut command = Vec::new();
        head(b'*', arguments.len(), &mut command);
        for argument in arguments {
            head(b'$', argument.len(), &mut command);
            command.extend_from_slice(argument);
            command.extend_from_slice(b"\r\n");
        }
        let left = Self::left(deadline)?;
        let sent = self.stream.socket().set_write_timeout(Some(left)).and_then(|()| self.stream.write_all(&command));
        sent.map_err(|error| Failure::of_io(&error))?;
        loop {
            if let Some((reply, length)) = reply::parse(&self.received).map_err(|_| Failure::Malformed)? {
                let answer = Answer::of(reply);
                self.received.drain(..length);
                return answer;
            }
            self.receive(deadline)?;
        }
    }

    fn receive(&mut self, deadline: Instant) -> Result<(), Failure> {
        if self.received.len() > ANSWER_BYTES_MAX {
            return Err(Failure::Malformed);
        }
        let left = Self::left(deadline)?;
        // The buffer is small because it is zeroed for every read, and nearly all replies are short.
        let mut part = [0; 4 << 10];
        let read = self.stream.socket().set_read_timeout(Some(left)).and_then(|()| self.stream.read(&mut part));
        match read {
            Ok(0) => Err(Failure::Disconnected),
            Ok(count) => {
                self.received.extend_from_slice(&part[..count]);
                Ok(())
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => Ok(()),
            Err(error) => Err(Failure::of_io(&error)),
        }
    }

    fn left(deadline: Instant) -> Result<Duration, Failure> {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() { Err(Failure::Timeout) } else { Ok(left) }
    }
}

impl Answer {
    /// The elements of a reply that must be an array.
    pub(crate) fn into_values(self) -> Result<Vec<Vec<u8>>, Failure> {
        match self {
            Self::Values(values) => Ok(values),
            _ => Err(Failure::Malformed),
        }
    }

    fn of(reply: Reply<'_>) -> Result<Self, Failure> {
        Ok(match reply {
            Reply::Status(_) => Self::Status,
            Reply::Error(text) => return Err(Failure::of_error(text)),
            Reply::Integer(number) => Self::Integer(number),
            Reply::Bulk(bytes) => Self::Bulk(bytes.to_vec()),
            Reply::Null => Self::Null,
            Reply::Array(..) => Self::Values(strings_in(reply)),
        })
    }
}

fn strings_in(reply: Reply<'_>) -> Vec<Vec<u8>> {
    match reply {
        Reply::Bulk(bytes) | Reply::Status(bytes) => vec![bytes.to_vec()],
        Reply::Array(count, bytes) => reply::elements(count, bytes).into_iter().flat_map(strings_in).collect(),
        Reply::Error(_) | Reply::Integer(_) | Reply::Null => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    /// A server that says these bytes to everybody.
    fn says(bytes: &'static [u8]) -> Conversation {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let conversation = Conversation::open(listener.local_addr().unwrap(), Duration::from_secs(5)).unwrap();
        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let _ = stream.read(&mut [0; 100]);
            stream.write_all(bytes).unwrap();
            std::thread::sleep(Duration::from_millis(300));
        });
        conversation
    }

    fn answer(bytes: &'static [u8]) -> Result<Answer, Failure> {
        says(bytes).ask(&[b"PING"], Instant::now() + Duration::from_millis(100))
    }

    #[test]
    fn answers_and_what_is_none() {
        assert_eq!(answer(b"+OK\r\n"), Ok(Answer::Status));
        assert_eq!(answer(b"*2\r\n$1\r\nc\r\n$1\r\nv\r\n"), Ok(Answer::Values(vec![b"c".to_vec(), b"v".to_vec()])));
        assert_eq!(answer(b"*2\r\n:1\r\n*1\r\n$1\r\nv\r\n"), Ok(Answer::Values(vec![b"v".to_vec()])));
        assert_eq!(answer(b"-NOREPLICAS only 1\r\n"), Err(Failure::Refused("NOREPLICAS".into())));
        assert_eq!(answer(b"-INDOUBT 1 of 2\r\n"), Err(Failure::InDoubt("INDOUBT".into())));
        assert_eq!(answer(b"-MISCONF disk\r\n"), Err(Failure::InDoubt("MISCONF".into())), "unless known, a doubt");
        assert_eq!(answer(b"$5\r\nab"), Err(Failure::Timeout));
        assert_eq!(answer(b"nonsense\r\n"), Err(Failure::Malformed));
        assert!(!Failure::Timeout.is_refusal() && Failure::Timeout.ends_conversation());
        assert!(Failure::NotConnected.is_refusal());
    }

    #[test]
    fn a_server_that_hangs_up() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut conversation = Conversation::open(listener.local_addr().unwrap(), Duration::from_secs(5)).unwrap();
        drop(listener.accept().unwrap());
        let failure = conversation.ask(&[b"PING"], Instant::now() + Duration::from_secs(5)).unwrap_err();
        assert_eq!(failure, Failure::Disconnected);
    }
}
