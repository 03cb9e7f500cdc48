//! A client of the control port of `annulus dev`. One line injects or heals a fault, and one line replies.
//!
//! Invariant: a fault that is answered with `ok` is in force.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde::Deserialize;

use super::conversation::{Conversation, Failure};

/// Timeout, long enough for the slowest command: restarting a node.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The fields of `dev.json` that this tool needs.
#[derive(Debug, Clone, Deserialize)]
struct State {
    control: SocketAddr,
    token: String,
    nodes: Vec<Node>,
}

#[derive(Debug, Clone, Deserialize)]
struct Node {
    listen: SocketAddr,
}

/// A local cluster that accepts fault injection.
#[derive(Debug, Clone)]
pub(crate) struct Hook {
    state: State,
}

/// A failure to control the cluster.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HookError {
    /// No such directory, or no cluster in it.
    #[error("{}: {error}; is `annulus dev` running with this --dir?", path.display())]
    State {
        /// Which file.
        path: PathBuf,
        /// The I/O or parse error.
        error: io::Error,
    },
    /// The control port refused the connection or did not reply.
    #[error("`annulus dev` at {control} does not answer: {error}")]
    Silent {
        /// The control address.
        control: SocketAddr,
        /// The I/O error.
        error: io::Error,
    },
    /// The clients stopped during a sequence of faults.
    #[error("the load ended before the fault `{0}` was measured: raise --count")]
    LoadEnded(&'static str),
    /// A node did not take SHUTDOWN.
    #[error("node {0} does not shut down: {1}")]
    Shutdown(usize, Failure),
    /// It refused.
    #[error("`annulus dev` refuses `{command}`: {answer}")]
    Refused {
        /// The command.
        command: String,
        /// The reply.
        answer: String,
    },
}

impl Hook {
    /// Reads the state file of `annulus dev --dir DIR`.
    pub(crate) fn read(directory: &Path) -> Result<Self, HookError> {
        let path = directory.join("dev.json");
        let text = std::fs::read(&path).and_then(|text| serde_json::from_slice(&text).map_err(io::Error::from));
        text.map(|state| Self { state }).map_err(|error| HookError::State { path, error })
    }

    /// Where clients of each node connect.
    pub(crate) fn endpoints(&self) -> Vec<SocketAddr> {
        self.state.nodes.iter().map(|node| node.listen).collect()
    }

    /// Sends one command, such as `kill 2`, and waits until it is done.
    pub(crate) fn ask(&self, command: &str) -> Result<(), HookError> {
        let control = self.state.control;
        let answer = self.exchange(command).map_err(|error| HookError::Silent { control, error })?;
        match answer.strip_prefix("ok") {
            Some(_) => Ok(()),
            None => Err(HookError::Refused { command: command.to_owned(), answer }),
        }
    }

    /// Begins a node's clean shutdown.
    pub(crate) fn shut_down(&self, node: usize) -> Result<(), HookError> {
        let conversation =
            Conversation::open(self.state.nodes[node].listen, TIMEOUT).map_err(|_| Failure::NotConnected);
        match conversation.and_then(|mut conversation| conversation.ask(&[b"SHUTDOWN"], Instant::now() + TIMEOUT)) {
            Ok(_) | Err(Failure::Disconnected) => Ok(()),
            Err(failure) => Err(HookError::Shutdown(node, failure)),
        }
    }

    fn exchange(&self, command: &str) -> io::Result<String> {
        let mut stream = TcpStream::connect_timeout(&self.state.control, TIMEOUT)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(format!("{} {command}\n", self.state.token).as_bytes())?;
        let mut line = String::new();
        BufReader::new(stream).read_line(&mut line)?;
        if line.ends_with('\n') { Ok(line.trim_end().to_owned()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }
}
