//! One connection's state: output buffer, requests in flight, and partial input.
//!
//! Invariant: replies arrive in request order, so each reply belongs to the oldest request in flight.

use std::collections::VecDeque;

use annulus_net::ring::ConnectionId;

use crate::reply::{self, Malformed, Reply};
use crate::workload::Operation;

/// A request that was sent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Outstanding {
    /// When it was due, on the monotonic clock.
    pub due_ns: u64,
    /// Its key, within the thread.
    pub local: u64,
    /// The operation that it belongs to.
    pub operation: Operation,
    /// Which part.
    pub step: Step,
    /// Whether it is counted.
    pub measured: bool,
}

/// The last command sent for an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// A GET, which must find at least this write.
    Get {
        /// 0 accepts any result.
        at_least: u32,
    },
    /// A SET.
    Set {
        /// The write's sequence number for its key.
        sequence: u32,
    },
    /// The WAIT after an accepted SET.
    Wait,
    /// The WAIT after a refused SET. The operation has already failed, and the reply is discarded.
    Refused,
    /// A command of a template.
    Command {
        /// Its position in the template.
        index: u16,
        /// An earlier command has failed, so the request is already counted.
        has_failed: bool,
    },
}

/// One connection, or the place of one that was lost.
#[derive(Debug)]
pub(crate) struct Connection {
    /// `None` while it is lost.
    pub id: Option<ConnectionId>,
    /// Which endpoint it leads to.
    pub endpoint: usize,
    /// To be sent.
    pub out: Vec<u8>,
    /// The kernel holds a send buffer.
    pub sending: bool,
    /// It is in the list of those that have something to send.
    pub dirty: bool,
    /// Requests in flight, oldest first.
    pub outstanding: VecDeque<Outstanding>,
    input: Vec<u8>,
}

impl Connection {
    /// Creates an unconnected entry.
    pub(crate) fn new(endpoint: usize) -> Self {
        Self {
            id: None,
            endpoint,
            out: Vec::new(),
            sending: false,
            dirty: false,
            outstanding: VecDeque::new(),
            input: Vec::new(),
        }
    }

    /// Marks the connection as lost and returns its requests in flight.
    pub(crate) fn lose(&mut self) -> VecDeque<Outstanding> {
        self.id = None;
        self.out.clear();
        self.sending = false;
        self.input.clear();
        std::mem::take(&mut self.outstanding)
    }

    /// Calls `on_reply` for every complete reply in the received bytes. Parses in place unless a partial reply is
    /// buffered.
    pub(crate) fn receive(
        &mut self,
        bytes: &[u8],
        mut on_reply: impl FnMut(&mut Self, Outstanding, Reply<'_>),
    ) -> Result<(), Malformed> {
        let mut kept = std::mem::take(&mut self.input);
        if kept.is_empty() {
            let used = self.replies(bytes, &mut on_reply)?;
            kept.extend_from_slice(&bytes[used..]);
        } else {
            kept.extend_from_slice(bytes);
            let used = self.replies(&kept, &mut on_reply)?;
            kept.drain(..used);
        }
        self.input = kept;
        Ok(())
    }

    fn replies(
        &mut self,
        bytes: &[u8],
        on_reply: &mut impl FnMut(&mut Self, Outstanding, Reply<'_>),
    ) -> Result<usize, Malformed> {
        let mut used = 0;
        while let Some((reply, length)) = reply::parse(&bytes[used..])? {
            let oldest = self.outstanding.pop_front().ok_or(reply::UNASKED)?;
            on_reply(self, oldest, reply);
            used += length;
        }
        Ok(used)
    }
}
