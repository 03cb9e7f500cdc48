//! The client session behind one HTTP connection: a socket pair to a core, which treats it like any other client.
//!
//! Invariant: a command is sent only after the login and the SELECT before it have succeeded.

use std::io;
use std::sync::Arc;

use annulus_net::resp::reader;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

use super::limits::{REPLY_BYTES_MAX, REPLY_TIMEOUT};
use super::logins::ConsoleLogin;
use super::query::{CommandReply, Query};
use super::response::HttpError;
use super::server::HttpConnection;
use super::value::Value;
use crate::client::Pipeline;
use crate::config::Announce;
use crate::node::Node;
use crate::peers::core_inbox::CoreEvent;

const READ_BYTES: usize = 16 << 10;

pub(crate) struct ConsoleSession {
    socket: UnixStream,
    login: Arc<ConsoleLogin>,
    database: u32,
}

impl From<io::Error> for HttpError {
    fn from(error: io::Error) -> Self {
        Self::unavailable(format!("no reply from the node: {error}"))
    }
}

impl ConsoleSession {
    /// Connects and authenticates.
    pub(super) async fn open(
        node: &Node,
        connection: &HttpConnection<Self>,
        login: &Arc<ConsoleLogin>,
    ) -> Result<Self, HttpError> {
        let (socket, of_core) = UnixStream::pair()?;
        let core = node.least_busy_core();
        let mut local = connection.local;
        if node.config.announce == Announce::Node {
            // With this setting, SCAN and DBSIZE cover the whole cluster only on a core's port.
            local.set_port(node.core_port(core));
        }
        let event = CoreEvent::ConsoleClient {
            socket: of_core.into_std()?.into(),
            addresses: (connection.peer, local),
            is_encrypted: connection.is_encrypted.get(),
        };
        let inbox = node.inboxes[usize::from(core)].get().expect("every core serves");
        inbox.send(event).map_err(|_| io::Error::other("the core's inbox is full"))?;
        let mut hello: Vec<&[u8]> = vec![b"HELLO", b"3", b"SETNAME", b"console"];
        if let Some(password) = &login.password {
            hello.extend([b"AUTH", login.user.as_bytes(), password.as_bytes()]);
        }
        let mut session = Self { socket, login: Arc::clone(login), database: 0 };
        match session.ask(&hello, Value::read).await? {
            Ok(_) => Ok(session),
            Err(text) if text.starts_with("NOAUTH") => Err(HttpError::unauthorized("NOAUTH a password is required")),
            Err(text) if text.starts_with("WRONGPASS") => Err(HttpError::unauthorized(text)),
            Err(text) => Err(HttpError::unavailable(text)),
        }
    }

    /// Whether it belongs to this login and is still open: CLIENT KILL and the setting `timeout` close sessions.
    pub(super) fn serves(&self, login: &Arc<ConsoleLogin>) -> bool {
        Arc::ptr_eq(&self.login, login) && rustix::io::read(&self.socket, &mut [0]) == Err(rustix::io::Errno::AGAIN)
    }

    /// After an I/O error, the session must be dropped.
    pub(super) async fn run(&mut self, query: &Query) -> io::Result<CommandReply> {
        if query.database != self.database {
            if let Err(text) = self.ask(&[b"SELECT", query.database.to_string().as_bytes()], Value::read).await? {
                // A refused SELECT can block later commands, so the next request gets a new session.
                rustix::net::shutdown(&self.socket, rustix::net::Shutdown::Both)?;
                return Ok(Err(text));
            }
            self.database = query.database;
        }
        self.ask(&query.arguments(), query.parser()).await
    }

    async fn ask(&mut self, arguments: &[&[u8]], parse: fn(&[u8]) -> Value) -> io::Result<CommandReply> {
        let mut bytes = Vec::with_capacity(READ_BYTES);
        let exchange = async {
            self.socket.write_all(Pipeline::of(arguments).bytes()).await?;
            while reader::reply_end(&bytes, REPLY_BYTES_MAX).map_err(io::Error::other)?.is_none() {
                if self.socket.read_buf(&mut bytes).await? == 0 {
                    return Err(io::Error::other("it closed the session"));
                }
            }
            Ok(())
        };
        tokio::time::timeout(REPLY_TIMEOUT, exchange).await??;
        Ok(match reader::read_error(&bytes) {
            Some(text) => Err(String::from_utf8_lossy(text).into_owned()),
            None => Ok(parse(&bytes)),
        })
    }
}
