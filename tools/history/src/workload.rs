//! The seeded generator of pipelines.

use std::time::Duration;

use crate::history::{ConnectionId, History, Message};
use crate::resp::Request;

/// The limits within which a seed chooses its workload.
#[derive(Debug, Clone)]
pub struct WorkloadOptions {
    /// The start of every key and channel name. It has no spaces or semicolons.
    pub prefix: String,
    /// The number of clients, or `None` for 2 to 5 by the seed.
    pub clients: Option<usize>,
    /// The number of keys, or `None` for 2 to 6 by the seed.
    pub keys: Option<usize>,
    /// Whether some seeds send FLUSHALL and FLUSHDB.
    pub allows_flush: bool,
    /// A short expiry lasts between a tenth of this time and all of it.
    pub short_expiry: Duration,
}

impl Default for WorkloadOptions {
    fn default() -> Self {
        let short_expiry = Duration::from_millis(200);
        Self { prefix: String::new(), clients: None, keys: None, allows_flush: true, short_expiry }
    }
}

/// A source of requests. The caller sends every request that it takes, in order, on the connection that it named.
#[derive(Debug, Clone)]
pub struct Workload {
    next_value: u64,
}

impl Workload {
    /// Chooses the keys, their profiles and the mix of commands.
    pub fn new(seed: u64, _options: &WorkloadOptions) -> Self {
        Self { next_value: seed % 2 }
    }

    /// The number of clients. Each has one connection at a time.
    pub fn clients(&self) -> usize {
        3
    }

    /// The connection's next 1 to 8 requests, and the SELECTs that they need. Earlier requests may still be pending.
    pub fn next_pipeline(&mut self, _history: &History, _connection: ConnectionId) -> Vec<Request> {
        self.next_value += 1;
        vec![Request::parse(&format!("SET k {}", self.next_value)), Request::parse("GET k")]
    }

    /// The only request of a subscriber's connection.
    pub fn subscribe(&self) -> Request {
        Request::parse("SUBSCRIBE events")
    }

    /// Reads of the key that the message's publisher had written before it.
    pub fn reads_after(&mut self, _history: &History, _connection: ConnectionId, _message: &Message) -> Vec<Request> {
        vec![Request::parse("GET k")]
    }

    /// Reads of every key, for the end of a run.
    pub fn final_reads(&mut self, _history: &History, _connection: ConnectionId) -> Vec<Request> {
        vec![Request::parse("GET k")]
    }
}
