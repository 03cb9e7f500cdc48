//! A bound on the connections that each have a thread. When all seats are taken, the connection that has made the least
//! progress is closed, so that idle connections cannot lock others out. A first message proves nothing, so it protects no
//! connection of an address that holds most seats.
//!
//! Invariant: no more seats than the capacity are taken.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Shutdown, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// A client has this long to send its first message before it may lose its seat.
const FIRST_MESSAGE_WITHIN: Duration = Duration::from_millis(10);
/// A client that has sent a valid message keeps its seat for this long.
const PROTECTED_FOR: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
struct Taken {
    next_number: u64,
    connections: BTreeMap<u64, Connection>,
}

#[derive(Debug)]
struct Connection {
    stream: TcpStream,
    from: IpAddr,
    protected_until: Instant,
}

impl Taken {
    /// The address that holds more than half of the seats.
    fn crowding(&self) -> Option<IpAddr> {
        let addresses = || self.connections.values().map(|connection| connection.from);
        addresses().find(|from| 2 * addresses().filter(|other| other == from).count() > self.connections.len())
    }
}

/// The seats of one listener.
#[derive(Debug)]
pub(crate) struct Seats {
    capacity: usize,
    taken: Mutex<Taken>,
    freed: Condvar,
}

/// One connection's seat. Dropping it frees it.
#[derive(Debug)]
pub(crate) struct Seat {
    seats: Arc<Seats>,
    number: u64,
    /// Another connection was closed for this one.
    pub(crate) has_displaced: bool,
}

impl Seats {
    pub(crate) fn new(capacity: usize) -> Arc<Self> {
        Arc::new(Self { capacity, taken: Mutex::default(), freed: Condvar::new() })
    }

    fn lock(&self) -> MutexGuard<'_, Taken> {
        self.taken.lock().expect("a panic ends the process")
    }

    /// Waits until a seat is free, or its connection may be closed. Errors: no descriptor is left, or the client is gone.
    pub(crate) fn take(self: &Arc<Self>, stream: &TcpStream) -> io::Result<Seat> {
        let (stream, from) = (stream.try_clone()?, stream.peer_addr()?.ip());
        let (mut taken, mut has_displaced) = (self.lock(), false);
        let patience_until = Instant::now() + FIRST_MESSAGE_WITHIN;
        while taken.connections.len() >= self.capacity {
            let crowding = taken.crowding();
            let candidates = taken.connections.values().filter(|it| crowding.is_none_or(|from| it.from == from));
            let weakest = candidates.min_by_key(|it| it.protected_until).expect("all are taken");
            let until = weakest.protected_until;
            let wait = crowding.map_or(until, |_| until.min(patience_until)).saturating_duration_since(Instant::now());
            if wait.is_zero() {
                // Its thread then finds the end of its input, and frees the seat.
                let _ = weakest.stream.shutdown(Shutdown::Both);
                has_displaced = true;
            }
            taken = self.freed.wait_timeout(taken, wait.max(FIRST_MESSAGE_WITHIN)).expect("a panic ends the process").0;
        }
        let (number, protected_until) = (taken.next_number, Instant::now() + FIRST_MESSAGE_WITHIN);
        taken.next_number += 1;
        taken.connections.insert(number, Connection { stream, from, protected_until });
        Ok(Seat { seats: Arc::clone(self), number, has_displaced })
    }
}

impl Seat {
    /// Notes that the client has sent a valid message.
    pub(crate) fn protect(&self) {
        let mut taken = self.seats.lock();
        taken.connections.get_mut(&self.number).expect("the seat is taken").protected_until =
            Instant::now() + PROTECTED_FOR;
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.seats.lock().connections.remove(&self.number);
        self.seats.freed.notify_one();
    }
}
