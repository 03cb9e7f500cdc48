//! The record of every request, reply and message, with true times.

use std::collections::VecDeque;
use std::time::Duration;

use crate::resp::{ParseError, Reply, Request};

/// One TCP connection. A client that reconnects gets a new one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub(crate) usize);

/// The time of an event. Events with equal times are ordered as they were recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Timestamp {
    pub(crate) nanos: u64,
    sequence: u64,
}

impl Timestamp {
    /// The end of an operation that is in doubt.
    pub(crate) const NEVER: Self = Self { nanos: u64::MAX, sequence: u64::MAX };
}

/// A published message as a subscriber received it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    pub(crate) subscriber: ConnectionId,
    pub(crate) payload: String,
    pub(crate) arrived: Timestamp,
}

/// A request and the replies that it has got.
#[derive(Debug, Clone)]
pub(crate) struct Record {
    pub(crate) connection: ConnectionId,
    pub(crate) request: Request,
    pub(crate) sent: Timestamp,
    pub(crate) replies: Vec<Reply>,
    /// The arrival of the last reply. `None` while replies are missing.
    pub(crate) replied: Option<Timestamp>,
}

#[derive(Debug, Clone, Default)]
struct Connection {
    client: usize,
    /// Indices of the records that wait for replies, oldest first.
    pending: VecDeque<usize>,
    unparsed: Vec<u8>,
    is_lost: bool,
    has_refused_select: bool,
    errors: usize,
}

/// Everything that clients sent and received. All times count from one instant on one true clock, and events
/// with equal times are recorded in the order in which they happened.
///
/// A request without a reply is in doubt, whether or not its connection was reported as lost.
#[derive(Debug, Clone, Default)]
pub struct History {
    connections: Vec<Connection>,
    events: u64,
    /// In send order for each connection.
    pub(crate) records: Vec<Record>,
    pub(crate) messages: Vec<Message>,
    /// The first bytes that were malformed, or that no request had asked for.
    pub(crate) protocol_error: Option<String>,
}

impl History {
    /// Registers a new connection of `client`. A subscriber or an extra reader may use any client number.
    pub fn connect(&mut self, client: usize) -> ConnectionId {
        self.connections.push(Connection { client, ..Connection::default() });
        ConnectionId(self.connections.len() - 1)
    }

    /// Records a request, and returns the bytes to write. `now` is not later than the write.
    pub fn send(&mut self, connection: ConnectionId, request: Request, now: Duration) -> Vec<u8> {
        let now = self.timestamp(now);
        let bytes = request.encode();
        let state = &mut self.connections[connection.0];
        assert!(!state.is_lost, "a lost connection sends nothing");
        state.pending.push_back(self.records.len());
        self.records.push(Record { connection, request, sent: now, replies: Vec::new(), replied: None });
        bytes
    }

    /// Records RESP2 bytes from the server, split anywhere, and returns the published messages among them.
    /// `now` is not earlier than the read.
    pub fn receive(&mut self, connection: ConnectionId, bytes: &[u8], now: Duration) -> Vec<Message> {
        if self.connections[connection.0].is_lost {
            return Vec::new();
        }
        let now = self.timestamp(now);
        let known_messages = self.messages.len();
        let mut buffer = std::mem::take(&mut self.connections[connection.0].unparsed);
        buffer.extend_from_slice(bytes);
        let mut rest = buffer.as_slice();
        loop {
            match Reply::parse(rest) {
                Ok((reply, after)) => {
                    self.record_reply(connection, reply, now);
                    rest = after;
                }
                Err(ParseError::Incomplete) => break,
                Err(ParseError::Malformed) => {
                    let shown = rest[..rest.len().min(80)].escape_ascii();
                    self.protocol_error.get_or_insert(format!("c{} received malformed RESP: {shown}", connection.0));
                    rest = &[];
                }
            }
        }
        self.connections[connection.0].unparsed = rest.to_vec();
        self.messages[known_messages..].to_vec()
    }

    /// Records that the connection broke or timed out. Its pending requests stay in doubt for ever.
    pub fn lose(&mut self, connection: ConnectionId) {
        let state = &mut self.connections[connection.0];
        state.is_lost = true;
        state.pending.clear();
    }

    /// The number of the connection's requests that wait for a reply.
    pub fn pending(&self, connection: ConnectionId) -> usize {
        self.connections[connection.0].pending.len()
    }

    /// The number of the connection's replies that were errors.
    pub fn errors(&self, connection: ConnectionId) -> usize {
        self.connections[connection.0].errors
    }

    /// The number of requests that were sent.
    pub fn requests(&self) -> usize {
        self.records.len()
    }

    /// The client that opened the connection.
    pub fn client(&self, connection: ConnectionId) -> usize {
        self.connections[connection.0].client
    }

    /// Whether a FLUSHALL or FLUSHDB may still take effect, and so disturb a later history on the same cluster.
    pub fn has_flush_in_doubt(&self) -> bool {
        let is_in_doubt = |record: &Record| match record.replies.first() {
            Some(Reply::Error(text)) => text.starts_with("INDOUBT"),
            reply => reply.is_none(),
        };
        self.records.iter().any(|record| record.request.commands[0][0].starts_with(b"FLUSH") && is_in_doubt(record))
    }

    pub(crate) fn has_refused_select(&self, connection: ConnectionId) -> bool {
        self.connections[connection.0].has_refused_select
    }

    fn timestamp(&mut self, now: Duration) -> Timestamp {
        self.events += 1;
        let nanos = u64::try_from(now.as_nanos()).expect("a run is shorter than 500 years");
        Timestamp { nanos, sequence: self.events }
    }

    fn record_reply(&mut self, connection: ConnectionId, reply: Reply, now: Timestamp) {
        if let Reply::Array(elements) = &reply
            && let [Reply::Bulk(kind), _, Reply::Bulk(payload)] = elements.as_slice()
            && kind == "message"
        {
            self.messages.push(Message { subscriber: connection, payload: payload.clone(), arrived: now });
            return;
        }
        let state = &mut self.connections[connection.0];
        let Some(&index) = state.pending.front() else {
            self.protocol_error.get_or_insert(format!("c{} received {reply} without a request", connection.0));
            return;
        };
        let record = &mut self.records[index];
        let is_select = record.request.commands[0][0].eq_ignore_ascii_case(b"SELECT");
        state.has_refused_select |= is_select && matches!(reply, Reply::Error(_));
        state.errors += usize::from(matches!(reply, Reply::Error(_)));
        record.replies.push(reply);
        if record.replies.len() == record.request.commands.len() {
            record.replied = Some(now);
            state.pending.pop_front();
        }
    }
}
