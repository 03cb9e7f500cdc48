//! One round of a workload with a history: a thread for each client, and one for the subscriber if there is one.
//!
//! Invariant: a request is recorded before it is written, and a reply after it is read. Each recorded interval
//! therefore contains the true one, and a slow thread can hide a violation but never cause one.

use std::io::{self, ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use annulus_history::{ConnectionId, History, Message, Request, Workload, WorkloadOptions};
use annulus_net::tls::Stream;

use crate::endpoints::connect_within;
use crate::torture::client::Shared;

/// The length of a round of the consistency workload.
const REQUESTS: usize = 400;
/// A node that takes longer to accept a connection and answer PING is skipped.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(250);
/// The longest time for which the subscriber does not notice the end of the round.
const SUBSCRIBER_POLL: Duration = Duration::from_millis(5);

struct Recorder<W> {
    workload: W,
    history: History,
}

pub(super) struct Round<'a, W> {
    shared: &'a Shared,
    epoch: Instant,
    /// Requests a second over all clients.
    rate: Option<f64>,
    /// The clients stop after this many requests.
    requests: usize,
    /// The node of client 0. It changes from round to round.
    first_node: usize,
    recorder: Mutex<Recorder<W>>,
    clients_have_finished: AtomicBool,
}

struct Connection {
    id: ConnectionId,
    stream: Stream,
}

/// Runs the clients, then reads every key through every node that answers.
pub(crate) fn run(shared: &Shared, seed: u64, options: &WorkloadOptions, rate: Option<f64>) -> History {
    let workload = Workload::new(seed, options);
    let clients = workload.clients();
    let round = &Round::new(shared, seed, workload, rate, REQUESTS);
    std::thread::scope(|scope| {
        scope.spawn(move || round.run_subscriber(clients));
        let threads: Vec<_> =
            (0..clients).map(|client| scope.spawn(move || round.run_client(client, Workload::next_pipeline))).collect();
        let results: Vec<_> = threads.into_iter().map(|thread| thread.join()).collect();
        round.clients_have_finished.store(true, Ordering::Relaxed);
        assert!(results.iter().all(Result::is_ok), "a client does not panic");
    });
    for mut connection in shared.endpoints.iter().filter_map(|endpoint| round.connect_to(*endpoint, 0).ok()) {
        // The history has the failure.
        let _ = round.exchange(&mut connection, Workload::final_reads);
    }
    round.take_history()
}

/// Makes a connection's next requests.
type Generator<W> = fn(&mut W, &History, ConnectionId) -> Vec<Request>;

impl Round<'_, Workload> {
    /// Reads the key of each message at once, through another node. A lost connection ends the subscriber.
    fn run_subscriber(&self, client: usize) -> Option<()> {
        let (mut subscriber, mut reader) = (self.connect(client)?, self.connect(client + 1)?);
        let mut messages = self.exchange(&mut subscriber, |workload, _, _| vec![workload.subscribe()]).ok()?;
        while !self.clients_have_finished.load(Ordering::Relaxed) {
            if !messages.is_empty() {
                let reads = |workload: &mut Workload, history: &History, id| {
                    messages.iter().flat_map(|message| workload.reads_after(history, id, message)).collect()
                };
                self.exchange(&mut reader, reads).ok()?;
            }
            messages = match self.receive(&mut subscriber, SUBSCRIBER_POLL) {
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => Vec::new(),
                result => result.ok()?,
            };
        }
        Some(())
    }
}

impl<'a, W> Round<'a, W> {
    pub(super) fn new(shared: &'a Shared, seed: u64, workload: W, rate: Option<f64>, requests: usize) -> Self {
        Self {
            shared,
            epoch: Instant::now(),
            rate,
            requests,
            first_node: (seed % shared.endpoints.len() as u64) as usize,
            recorder: Mutex::new(Recorder { workload, history: History::default() }),
            clients_have_finished: AtomicBool::new(false),
        }
    }

    pub(super) fn take_history(&self) -> History {
        std::mem::take(&mut self.recorder().history)
    }

    /// Sends requests through one node after the other, until a node serves them all.
    pub(super) fn is_served(&self, generate: Generator<W>) -> bool {
        let mut connections = self.shared.endpoints.iter().filter_map(|endpoint| self.connect_to(*endpoint, 0).ok());
        connections.any(|mut connection| {
            self.exchange(&mut connection, generate).is_ok() && self.recorder().history.errors(connection.id) == 0
        })
    }

    pub(super) fn run_client(&self, client: usize, generate: Generator<W>) {
        while let Some(mut connection) = self.connect(client) {
            loop {
                if !self.wait_for_turn() {
                    return;
                }
                if self.exchange(&mut connection, generate).is_err() {
                    break;
                }
            }
        }
    }

    /// Waits until the rate allows the next pipeline. False when the round is over.
    fn wait_for_turn(&self) -> bool {
        loop {
            let sent = self.recorder().history.requests();
            if sent >= self.requests || self.shared.is_over() {
                return false;
            }
            let due = self.rate.map_or(Duration::ZERO, |rate| Duration::from_secs_f64(sent as f64 / rate));
            match due.checked_sub(self.epoch.elapsed()) {
                Some(early) => std::thread::sleep(early.min(CONNECT_TIMEOUT)),
                None => return true,
            }
        }
    }

    /// Connects to the client's own node, or else to the next one that answers.
    fn connect(&self, client: usize) -> Option<Connection> {
        let endpoints = &self.shared.endpoints;
        let candidates = if self.shared.stays { 1 } else { endpoints.len() };
        let mut nodes = endpoints.iter().cycle().skip(self.first_node + client).take(candidates);
        nodes.find_map(|endpoint| self.connect_to(*endpoint, client).ok())
    }

    fn connect_to(&self, endpoint: SocketAddr, client: usize) -> io::Result<Connection> {
        let mut stream = connect_within(endpoint, CONNECT_TIMEOUT)?;
        stream.socket().set_read_timeout(Some(CONNECT_TIMEOUT))?;
        stream.socket().set_write_timeout(Some(self.shared.timeout))?;
        stream.write_all(&Request::parse("PING").encode())?;
        let mut reply = [0; 7];
        stream.read_exact(&mut reply)?;
        if reply != *b"+PONG\r\n" {
            return Err(ErrorKind::ConnectionRefused.into());
        }
        Ok(Connection { id: self.recorder().history.connect(client), stream })
    }

    /// Sends the requests that `generate` returns, and waits for their replies. After an error the connection is lost.
    fn exchange(
        &self,
        connection: &mut Connection,
        generate: impl FnOnce(&mut W, &History, ConnectionId) -> Vec<Request>,
    ) -> io::Result<Vec<Message>> {
        let id = connection.id;
        let bytes: Vec<u8> = {
            let Recorder { workload, history } = &mut *self.recorder();
            let requests = generate(workload, history, id);
            self.shared.attempts.fetch_add(requests.len() as u64, Ordering::Relaxed);
            requests.into_iter().flat_map(|request| history.send(id, request, self.epoch.elapsed())).collect()
        };
        let result = connection.stream.write_all(&bytes).and_then(|()| self.await_replies(connection));
        result.inspect_err(|_| self.recorder().history.lose(id))
    }

    fn await_replies(&self, connection: &mut Connection) -> io::Result<Vec<Message>> {
        let deadline = Instant::now() + self.shared.timeout;
        let mut messages = Vec::new();
        while self.recorder().history.pending(connection.id) > 0 {
            let left = deadline.checked_duration_since(Instant::now()).ok_or(ErrorKind::TimedOut)?;
            messages.extend(self.receive(connection, left)?);
        }
        Ok(messages)
    }

    fn receive(&self, connection: &mut Connection, timeout: Duration) -> io::Result<Vec<Message>> {
        let mut buffer = [0; 4096];
        connection.stream.socket().set_read_timeout(Some(timeout))?;
        match connection.stream.read(&mut buffer) {
            Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
            Ok(count) => Ok(self.recorder().history.receive(connection.id, &buffer[..count], self.epoch.elapsed())),
            Err(error) if error.kind() == ErrorKind::Interrupted => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    fn recorder(&self) -> MutexGuard<'_, Recorder<W>> {
        self.recorder.lock().expect("no thread panics with the recorder")
    }
}
