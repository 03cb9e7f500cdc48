//! The pause when a node dies: the longest time for which one of several steady writers has no write acknowledged.
//!
//! The node that gets `kill -9` is the one to which the first writer sends its writes, so it is the leader where there
//! is one. A writer tries the next node after an error or a timeout.
//!
//! Invariant: a store that has not resumed its writes when the time is up is an error, never a figure.

use super::connection::{Connection, Outcome};
use super::load::pin_thread;
use super::store::{self, Store};
use crate::bench::server::Server;
use std::time::{Duration, Instant};

pub(super) const WRITERS: usize = 12;
/// The wait before each attempt to write. No pause can be shorter.
pub(super) const INTERVAL: Duration = Duration::from_millis(10);
/// How long a writer waits for a reply before it tries the next node.
pub(super) const TIMEOUT: Duration = Duration::from_millis(250);
/// The time from the writers' start to the kill.
const KILL_AT: Duration = Duration::from_millis(500);
/// The writers go on for at least this long after the kill, since a store may stall only when it notices the death.
const WATCH_MIN: Duration = Duration::from_secs(3);
const WATCH_MAX: Duration = Duration::from_secs(90);

/// Kills one node of the server, and returns the longest pause of any writer.
pub(super) fn measure(store: Store, server: &mut Server, client_cpu: usize) -> Result<Duration, String> {
    let ports = store::ports(server);
    let mut writers = Vec::new();
    for (client, connection) in store.connect(server, WRITERS)?.into_iter().enumerate() {
        writers.push(Writer::new(store, client, &ports, connection)?);
    }
    let victim = writers[0].node;
    let started = Instant::now();
    let longest = std::thread::scope(|scope| -> Result<Duration, String> {
        let threads: Vec<_> =
            writers.into_iter().map(|writer| scope.spawn(move || writer.run(started, client_cpu))).collect();
        std::thread::sleep(KILL_AT.saturating_sub(started.elapsed()));
        server.node(victim).kill()?;
        let mut longest = Duration::ZERO;
        for thread in threads {
            let acknowledgements = thread.join().expect("a writer does not panic")?;
            longest = longest.max(longest_gap(&acknowledgements, KILL_AT));
        }
        Ok(longest)
    });
    server.check_alive()?;
    longest
}

/// The longest time between two acknowledgements, of those that end after the kill.
fn longest_gap(acknowledgements: &[Duration], killed: Duration) -> Duration {
    let after_kill = acknowledgements.windows(2).filter(|pair| pair[1] > killed);
    after_kill.map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
}

/// A client that knows all nodes, and keeps its connection to a node that has refused a write, as a library would.
struct Writer<'a> {
    store: Store,
    client: usize,
    ports: &'a [u16],
    /// There is one place for each node.
    connections: Vec<Option<Connection>>,
    /// The node that gets the next write.
    node: usize,
}

impl<'a> Writer<'a> {
    fn new(store: Store, client: usize, ports: &'a [u16], connection: Connection) -> Result<Writer<'a>, String> {
        connection.set_timeout(TIMEOUT)?;
        let node = ports.iter().position(|&port| port == connection.port()).expect("it is connected to a node");
        let mut connections: Vec<Option<Connection>> = ports.iter().map(|_| None).collect();
        connections[node] = Some(connection);
        Ok(Writer { store, client, ports, connections, node })
    }

    /// Returns the times of its acknowledgements since `started`. The first is that of the write which connected it.
    fn run(mut self, started: Instant, cpu: usize) -> Result<Vec<Duration>, String> {
        pin_thread(cpu)?;
        let mut acknowledgements = vec![Duration::ZERO];
        loop {
            std::thread::sleep(INTERVAL);
            let outcome = self.write();
            let now = started.elapsed();
            match outcome {
                Ok(Outcome::Acknowledged) => {
                    acknowledgements.push(now);
                    if now >= KILL_AT + WATCH_MIN {
                        return Ok(acknowledgements);
                    }
                }
                Ok(Outcome::Refused(error)) | Err(error) => {
                    if now >= KILL_AT + WATCH_MAX {
                        return Err(format!("writes still fail {WATCH_MAX:?} after a node was killed: {error}"));
                    }
                    self.node = (self.node + 1) % self.ports.len();
                }
            }
        }
    }

    /// Tries one write. A connection that has failed or timed out is closed.
    fn write(&mut self) -> Result<Outcome, String> {
        let mut connection = match self.connections[self.node].take() {
            Some(connection) => connection,
            None => Connection::open(self.store.protocol(), self.client, self.ports[self.node], TIMEOUT)?,
        };
        let outcome = connection.write()?;
        self.connections[self.node] = Some(connection);
        Ok(outcome)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gap_ms(acknowledgements: &[u64]) -> u128 {
        let times: Vec<Duration> = acknowledgements.iter().copied().map(Duration::from_millis).collect();
        longest_gap(&times, Duration::from_millis(500)).as_millis()
    }

    #[test]
    fn the_pause_begins_at_the_last_acknowledgement_before_the_kill() {
        assert_eq!(gap_ms(&[0, 480, 490, 1_890, 1_900]), 1_400);
        assert_eq!(gap_ms(&[0, 3_600]), 3_600);
    }

    #[test]
    fn a_stall_counts_after_the_kill_and_not_before_it() {
        assert_eq!(gap_ms(&[0, 490, 520, 530]), 30);
        assert_eq!(gap_ms(&[0, 490, 520, 530, 930, 940]), 400);
    }
}
