//! A pipelining RESP2 connection that repeats commands after transient failures, and connects again.
//!
//! Invariant: all replies to a pipeline are read before the next is sent, or the socket is dropped.

use std::io::{self, BufReader};
use std::str::FromStr;
use std::time::{Duration, Instant};

use annulus_net::tls::{Connector, Stream};

use super::{CommonFlags, TransferError};
use crate::client::{Pipeline, Reply};
use crate::command_line::admin::{self, AdminError};

const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// Transient failures are retried for so long.
const RETRY_TIME_MAX: Duration = Duration::from_secs(300);
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(20);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(2);
const TRANSIENT_ERRORS: [&str; 8] =
    ["INDOUBT", "NOQUORUM", "BUSY", "LOADING", "TRYAGAIN", "CLUSTERDOWN", "MASTERDOWN", "NOMASTERLINK"];

impl Reply {
    /// The text of an error after which the same command may succeed.
    pub(super) fn transient_error(&self) -> Option<&str> {
        let Self::Error(text) = self else { return None };
        let word = text.split(' ').next().unwrap_or_default();
        (TRANSIENT_ERRORS.contains(&word) || text.starts_with("OOM too many large")).then_some(text)
    }

    fn is_lack_of_space(&self) -> bool {
        matches!(self, Self::Error(text) if text.starts_with("OOM") || text.starts_with("MISCONF"))
    }
}

/// A reply to SCAN.
pub(super) struct ScanPage {
    /// The next cursor; `None` at the end.
    pub(super) next: Option<Vec<u8>>,
    pub(super) keys: Vec<Vec<u8>>,
}

impl ScanPage {
    pub(super) const FIRST_CURSOR: &[u8] = b"0";

    pub(super) fn command(flags: &CommonFlags, cursor: &[u8]) -> Pipeline {
        let (pattern, count) = (flags.pattern.as_deref().unwrap_or("*"), flags.batch_keys().to_string());
        Pipeline::of(&[b"SCAN", cursor, b"MATCH", pattern.as_bytes(), b"COUNT", count.as_bytes()])
    }

    pub(super) fn of(reply: Reply) -> Result<Self, TransferError> {
        let failure = TransferError::Failed(format!("SCAN: {}", reply.describe()));
        let Reply::Array(items) = reply else { return Err(failure) };
        let Ok([cursor, keys]) = <[Reply; 2]>::try_from(items) else { return Err(failure) };
        let (cursor, keys) = cursor.into_bytes().zip(keys.into_strings()).ok_or(failure)?;
        Ok(Self { next: (cursor != Self::FIRST_CURSOR).then_some(cursor), keys })
    }
}

/// The pauses between the attempts of one piece of work.
pub(super) struct Backoff {
    /// The time of the first failure.
    began: Option<Instant>,
    pause: Duration,
}

impl Backoff {
    pub(super) fn new() -> Self {
        Self { began: None, pause: RETRY_PAUSE_MIN }
    }

    /// Waits for the next attempt, or gives up with the last failure.
    pub(super) fn wait(&mut self, failure: &str) -> Result<(), TransferError> {
        if self.began.get_or_insert_with(Instant::now).elapsed() > RETRY_TIME_MAX {
            return Err(TransferError::Failed(format!("no success within 5 minutes: {failure}")));
        }
        if self.pause < RETRY_PAUSE_MAX && self.pause * 2 >= RETRY_PAUSE_MAX {
            eprintln!("annulus: trying again for up to 5 minutes: {failure}");
        }
        std::thread::sleep(self.pause);
        self.pause = RETRY_PAUSE_MAX.min(self.pause * 2);
        Ok(())
    }
}

/// How connections to a server begin.
#[derive(Clone)]
pub(super) struct Login {
    pub(super) connector: Option<Connector>,
    /// AUTH, or PING without a password. Settings of the connection may follow, whose replies are ignored.
    pub(super) greeting: Pipeline,
}

pub(super) struct Connection {
    endpoint: String,
    login: Login,
    socket: Option<Socket>,
    /// How often commands may have run without an acknowledgement.
    pub(super) doubts: u64,
    /// How often it has connected at a command. The server may have restarted before.
    pub(super) reconnects: u64,
    /// Commands that a full node refuses are sent again, because the pages of a deleted key are freed only later.
    pub(super) waits_for_space: bool,
}

struct Socket {
    stream: BufReader<Stream>,
    database: u64,
}

impl Connection {
    /// Connects and logs in. A failure here is not retried, because it is usually a wrong flag.
    pub(super) fn open(flags: &CommonFlags) -> Result<Self, AdminError> {
        let user = flags.client.credentials.user().unwrap_or("default").as_bytes();
        let greeting = match admin::password(flags.client.password_file.as_deref(), &flags.client.credentials)? {
            Some(password) => Pipeline::of(&[b"AUTH", user, &password]),
            None => Pipeline::of(&[b"PING"]),
        };
        let connector = flags.client.credentials.connector().map_err(AdminError::Usage)?;
        let mut connection = Self::lazy(&flags.client.endpoint(), Login { connector, greeting });
        connection.socket = Some(connection.connect()?);
        Ok(connection)
    }

    /// Connects at the first command.
    pub(super) fn lazy(endpoint: &str, login: Login) -> Self {
        Self { endpoint: endpoint.to_owned(), login, socket: None, doubts: 0, reconnects: 0, waits_for_space: false }
    }

    /// A further socket after its login, for a protocol in which the server sends unasked.
    pub(super) fn open_stream(&self) -> Result<Stream, AdminError> {
        Ok(self.connect()?.stream.into_inner())
    }

    fn connect(&self) -> Result<Socket, AdminError> {
        let stream = admin::open_stream(&self.endpoint, self.login.connector.as_ref(), REPLY_TIMEOUT)?;
        let mut socket = Socket { stream: BufReader::with_capacity(64 << 10, stream), database: 0 };
        match self.login.greeting.exchange(&mut socket.stream).map_err(|error| self.broken(error))?.remove(0) {
            // A user may lack the right to PING, and a Redis that cannot save refuses PING although it serves reads.
            Reply::Error(text) if text.starts_with("NOPERM") || text.starts_with("MISCONF") => Ok(socket),
            // A server without AUTH quotes the password.
            Reply::Error(text) => {
                Err(AdminError::of_reply(text.split(", with args").next().unwrap_or_default().to_owned()))
            }
            _ => Ok(socket),
        }
    }

    fn broken(&self, error: io::Error) -> AdminError {
        AdminError::Exchange { endpoint: self.endpoint.clone(), error }
    }

    /// Sends commands so that each runs at most once. After an `Err`, any of them may have run.
    pub(super) fn send_once(&mut self, database: u64, pipeline: &Pipeline) -> Result<Vec<Reply>, AdminError> {
        let mut replies = self.exchange(database, pipeline)?;
        let mut backoff = Backoff::new();
        while self.waits_for_space {
            let refused: Vec<usize> = (0..replies.len()).filter(|at| replies[*at].is_lack_of_space()).collect();
            if refused.is_empty() || backoff.wait(replies[refused[0]].describe()).is_err() {
                break;
            }
            let repeated = self.exchange(database, &pipeline.only(&refused))?;
            refused.into_iter().zip(repeated).for_each(|(at, reply)| replies[at] = reply);
        }
        Ok(replies)
    }

    fn exchange(&mut self, database: u64, pipeline: &Pipeline) -> Result<Vec<Reply>, AdminError> {
        self.reconnects += u64::from(self.socket.is_none());
        let mut socket = self.socket.take().map_or_else(|| self.connect(), Ok)?;
        if socket.database != database {
            // It has a round trip of its own: after a refusal, no command may run in the wrong database.
            let select = Pipeline::of(&[b"SELECT", database.to_string().as_bytes()]);
            if let Reply::Error(text) =
                select.exchange(&mut socket.stream).map_err(|error| self.broken(error))?.remove(0)
            {
                self.socket = Some(socket);
                return Ok((0..pipeline.len()).map(|_| Reply::Error(text.clone())).collect());
            }
            socket.database = database;
        }
        let replies = pipeline.exchange(&mut socket.stream).map_err(|error| {
            // A reset discards the unsent commands, which could otherwise arrive after later ones.
            let _ = rustix::net::sockopt::set_socket_linger(socket.stream.get_ref().socket(), Some(Duration::ZERO));
            self.doubts += 1;
            self.broken(error)
        })?;
        let is_in_doubt = |reply: &Reply| matches!(reply, Reply::Error(text) if text.starts_with("INDOUBT"));
        self.doubts += u64::from(replies.iter().any(is_in_doubt));
        self.socket = Some(socket);
        Ok(replies)
    }

    /// Sends idempotent commands until each has a final reply, which may be an error.
    pub(super) fn send(&mut self, database: u64, pipeline: &Pipeline) -> Result<Vec<Reply>, TransferError> {
        let mut backoff = Backoff::new();
        let mut replies = self.send_connected(database, pipeline, &mut backoff)?;
        while let Some(failure) = replies.iter().find_map(Reply::transient_error) {
            backoff.wait(failure)?;
            let failed: Vec<usize> = (0..replies.len()).filter(|at| replies[*at].transient_error().is_some()).collect();
            let repeated = self.send_connected(database, &pipeline.only(&failed), &mut backoff)?;
            failed.into_iter().zip(repeated).for_each(|(at, reply)| replies[at] = reply);
        }
        Ok(replies)
    }

    fn send_connected(
        &mut self,
        database: u64,
        pipeline: &Pipeline,
        backoff: &mut Backoff,
    ) -> Result<Vec<Reply>, TransferError> {
        loop {
            match self.send_once(database, pipeline) {
                Ok(replies) => return Ok(replies),
                Err(error) if error.is_denial() => return Err(error.into()),
                Err(error) => backoff.wait(&error.to_string())?,
            }
            // A node closes a client whose replies exceed its output buffer, so the halves go separately.
            if pipeline.len() > 1 {
                let all: Vec<usize> = (0..pipeline.len()).collect();
                let (first, second) = all.split_at(all.len() / 2);
                let mut replies = self.send_connected(database, &pipeline.only(first), backoff)?;
                replies.extend(self.send_connected(database, &pipeline.only(second), backoff)?);
                return Ok(replies);
            }
        }
    }

    /// Like [`Connection::send`], for one command.
    pub(super) fn ask(&mut self, database: u64, words: &[&[u8]]) -> Result<Reply, TransferError> {
        Ok(self.send(database, &Pipeline::of(words))?.remove(0))
    }

    /// The value of one of the node's settings.
    pub(super) fn setting<T: FromStr>(&mut self, name: &str) -> Result<T, TransferError> {
        let reply = self.ask(0, &[b"CONFIG", b"GET", name.as_bytes()])?;
        let failure = TransferError::Failed(format!("CONFIG GET {name}: {}", reply.describe()));
        reply.into_strings().and_then(|pair| str::from_utf8(pair.get(1)?).ok()?.parse().ok()).ok_or(failure)
    }

    /// Refuses a port for cluster clients, on which SCAN and DBSIZE silently cover only some slots.
    pub(super) fn require_all_slots(&mut self) -> Result<(), TransferError> {
        let (announce, base) = (self.setting::<String>("announce")?, self.setting::<u16>("port")?);
        let reply = self.ask(0, &[b"CLIENT", b"INFO"])?;
        let Reply::Bytes(info) = &reply else {
            return Err(TransferError::Failed(format!("CLIENT INFO: {}", reply.describe())));
        };
        let is_base = String::from_utf8_lossy(info)
            .split(' ')
            .any(|field| field.starts_with("laddr=") && field.ends_with(&format!(":{base}")));
        let port = match (announce.as_str(), is_base) {
            ("core", false) => base,
            ("node", true) => base + 1,
            _ => return Ok(()),
        };
        let endpoint = &self.endpoint;
        Err(TransferError::Failed(format!("{endpoint} serves only some slots: give --endpoint the node's port {port}")))
    }

    /// Lets a majority of complete replicas answer all reads and listings, whatever the node's and the keyspaces' quorums.
    pub(super) fn read_from_majority(&mut self) -> Result<(), TransferError> {
        let quorums = self.ask(0, &[b"DYN.CONSISTENCY"])?;
        let (Some(Reply::Integer(n)), Some(Reply::Integer(r))) = (quorums.field("n"), quorums.field("r")) else {
            let advice = "give the user +dyn.consistency";
            if self.setting::<String>("when-cut-off").is_ok_and(|mode| mode == "serve") {
                return Err(TransferError::Failed(format!("a node that is cut off would omit keys: {advice}")));
            }
            eprintln!(
                "annulus: the node's own quorums apply, whose reads can be stale; for those of a majority, {advice}"
            );
            return Ok(());
        };
        self.set_read_quorum((n / 2 + 1).max(*r), n / 2 + 1)
    }

    /// The quorum outlasts a reconnect.
    pub(super) fn set_read_quorum(&mut self, r: i64, pr: i64) -> Result<(), TransferError> {
        let (r, pr) = (r.to_string(), pr.to_string());
        let words: [&[u8]; 5] = [b"DYN.CONSISTENCY", b"R", r.as_bytes(), b"PR", pr.as_bytes()];
        self.login.greeting.push(&words);
        match self.ask(0, &words)? {
            Reply::Error(why) => Err(TransferError::Failed(format!("DYN.CONSISTENCY: {why}"))),
            _ => Ok(()),
        }
    }

    /// One step of a walk over the keys that the flags select.
    pub(super) fn scan(
        &mut self,
        flags: &CommonFlags,
        database: u64,
        cursor: &[u8],
    ) -> Result<ScanPage, TransferError> {
        ScanPage::of(self.send(database, &ScanPage::command(flags, cursor))?.remove(0))
    }

    pub(super) fn count_keys(&mut self, database: u64) -> Result<u64, TransferError> {
        match self.ask(database, &[b"DBSIZE"])? {
            Reply::Integer(count) => Ok(count.unsigned_abs()),
            other => Err(TransferError::Failed(format!("DBSIZE of database {database}: {}", other.describe()))),
        }
    }
}
