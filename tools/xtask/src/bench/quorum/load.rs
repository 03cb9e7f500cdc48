//! The load: one thread that keeps at most one write in flight on each connection, at full load or at a fixed rate.
//!
//! Invariant: a latency counts from the time at which the write was due, so a store that falls behind cannot hide its
//! queue. A write that was due and not acknowledged is an error.

use super::connection::{Connection, Outcome};
use crate::bench::results::{Metric, Values};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::thread::{CpuSet, sched_setaffinity};
use rustix::time::{ClockId, clock_gettime};
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// After the end of a run, a store that is behind has this long to catch up.
const CATCH_UP: Duration = Duration::from_secs(10);
/// A run fails if a write is still without a reply this long after that.
const LAST_REPLY: Duration = Duration::from_secs(10);
/// Above this share of its CPU, the load generator may be what limits the rate.
pub(super) const CPU_SHARE_MAX: f64 = 0.9;
/// A percentile is given only if at least this many samples are slower.
const SAMPLES_ABOVE_MIN: usize = 10;

#[derive(Debug, Clone, Copy)]
pub(super) enum Pace {
    /// Each connection sends its next write as soon as it has a reply.
    Full,
    Fixed {
        per_second: u32,
    },
}

impl Pace {
    /// The time since the start at which the next write is due.
    fn due(self, sent: u32, now: Duration) -> Duration {
        match self {
            Pace::Full => now,
            Pace::Fixed { per_second } => Duration::from_secs(sent.into()) / per_second,
        }
    }
}

/// What one run has seen.
#[derive(Debug, Default)]
pub(super) struct Tally {
    /// The latencies of the acknowledged writes.
    pub latencies: Vec<Duration>,
    pub elapsed: Duration,
    refused: usize,
    first_refusal: Option<String>,
    /// The writes that were due, but found no free connection in time.
    unsent: usize,
    /// The CPU time of the load generator.
    cpu: Duration,
}

impl Tally {
    pub(super) fn errors(&self) -> usize {
        self.refused + self.unsent
    }

    pub(super) fn cpu_share(&self) -> f64 {
        self.cpu.as_secs_f64() / self.elapsed.as_secs_f64()
    }

    /// Reasons to doubt the figures.
    pub(super) fn remarks(&self) -> Vec<String> {
        let mut remarks = Vec::new();
        if let Some(refusal) = &self.first_refusal {
            remarks.push(format!("{} writes were refused, the first with: {refusal}", self.refused));
        }
        if self.unsent > 0 {
            remarks.push(format!("{} writes were never sent, because the store was too far behind", self.unsent));
        }
        if self.cpu_share() > CPU_SHARE_MAX {
            remarks.push(format!("the load generator used {:.0} % of its CPU", self.cpu_share() * 100.0));
        }
        remarks
    }
}

/// Runs a load on a thread that has the CPU `cpu`. Afterwards no write is in flight.
pub(super) fn run(connections: &mut [Connection], pace: Pace, length: Duration, cpu: usize) -> Result<Tally, String> {
    let work = || {
        pin_thread(cpu)?;
        send_writes(connections, pace, length)
    };
    let tally = std::thread::scope(|scope| scope.spawn(work).join().expect("the load does not panic"))?;
    if tally.latencies.is_empty() {
        return Err(format!("no write was acknowledged: {}", tally.remarks().join("; ")));
    }
    Ok(tally)
}

/// Keeps the calling thread away from the servers' CPU.
pub(super) fn pin_thread(cpu: usize) -> Result<(), String> {
    let mut set = CpuSet::new();
    set.set(cpu);
    sched_setaffinity(None, &set).map_err(|error| format!("pinning the load to CPU {cpu}: {error}"))
}

fn send_writes(connections: &mut [Connection], pace: Pace, length: Duration) -> Result<Tally, String> {
    let mut tally = Tally::default();
    let mut idle: VecDeque<usize> = (0..connections.len()).collect();
    // For each connection, this is the time at which its write in flight was due.
    let mut in_flight: Vec<Option<Duration>> = vec![None; connections.len()];
    let mut sent = 0;
    let cpu_before = thread_cpu();
    let started = Instant::now();
    loop {
        let now = started.elapsed();
        let due = pace.due(sent, now);
        let has_more = due < length && now < length + CATCH_UP;
        if !has_more && idle.len() == connections.len() {
            break;
        }
        if has_more
            && due <= now
            && let Some(index) = idle.pop_front()
        {
            connections[index].send()?;
            in_flight[index] = Some(due);
            sent += 1;
            continue;
        }
        let Some(time_left) = (length + CATCH_UP + LAST_REPLY).checked_sub(now) else {
            return Err(format!("{} writes have no reply", connections.len() - idle.len()));
        };
        let timeout = if has_more && !idle.is_empty() { due - now } else { time_left };
        for index in readable(connections, timeout)? {
            let Some(outcome) = connections[index].receive()? else { continue };
            let due = in_flight[index].take().ok_or("a reply has come without a request")?;
            idle.push_back(index);
            match outcome {
                Outcome::Acknowledged => tally.latencies.push(started.elapsed() - due),
                Outcome::Refused(error) => {
                    tally.refused += 1;
                    tally.first_refusal.get_or_insert(error);
                }
            }
        }
    }
    tally.elapsed = started.elapsed().max(length);
    tally.cpu = thread_cpu() - cpu_before;
    if let Pace::Fixed { per_second } = pace {
        let due_writes = (length * per_second).as_secs();
        tally.unsent = due_writes.saturating_sub(sent.into()) as usize;
    }
    Ok(tally)
}

/// Waits until some connections have input or the timeout is over, and returns their indexes.
fn readable(connections: &[Connection], timeout: Duration) -> Result<Vec<usize>, String> {
    let mut sockets: Vec<PollFd> = connections.iter().map(|socket| PollFd::new(socket, PollFlags::IN)).collect();
    let timeout = Timespec::try_from(timeout).expect("a run has at most some minutes");
    rustix::io::retry_on_intr(|| poll(&mut sockets, Some(&timeout))).map_err(|error| format!("poll: {error}"))?;
    Ok((0..sockets.len()).filter(|&index| !sockets[index].revents().is_empty()).collect())
}

fn thread_cpu() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).expect("CPU time is not negative")
}

/// The median, p99 and p99.9, each only if there are enough samples for it.
pub(super) fn percentiles(mut latencies: Vec<Duration>) -> Values {
    latencies.sort_unstable();
    let mut values = Values::new();
    for (metric, one_in) in [(Metric::P50Us, 2), (Metric::P99Us, 100), (Metric::P999Us, 1_000)] {
        let above = latencies.len() / one_in;
        if above >= SAMPLES_ABOVE_MIN {
            values.insert(metric, latencies[latencies.len() - above - 1].as_nanos() as f64 / 1000.0);
        }
    }
    values
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::quorum::resp::Resp;
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    /// A SET with a key and a value has this many lines.
    const REQUEST_LINES: usize = 7;

    #[test]
    fn a_percentile_needs_ten_slower_samples() {
        let of = |count: u64| percentiles((1..=count).rev().map(Duration::from_micros).collect());
        let wanted = [(Metric::P50Us, 5_000.0), (Metric::P99Us, 9_900.0), (Metric::P999Us, 9_990.0)];
        assert_eq!(of(10_000), Values::from(wanted));
        assert_eq!(Vec::from_iter(of(9_999).into_keys()), [Metric::P50Us, Metric::P99Us]);
        assert!(of(0).is_empty());
    }

    #[test]
    fn a_stall_counts_for_every_write_that_was_due_meanwhile() {
        let stall = Duration::from_millis(200);
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let server = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let requests = BufReader::new(stream.try_clone().unwrap()).lines().skip(REQUEST_LINES - 1);
            for (number, _) in requests.step_by(REQUEST_LINES).take(10).enumerate() {
                if number == 0 {
                    std::thread::sleep(stall);
                    stream.write_all(b"-BUSY\r\n").unwrap();
                } else {
                    stream.write_all(b"+OK\r\n").unwrap();
                }
            }
            stream
        });
        let connection = Connection::open(Box::new(Resp::Set), 0, port, LAST_REPLY).unwrap();
        let length = stall / 2;
        let tally = send_writes(&mut [connection], Pace::Fixed { per_second: 100 }, length).unwrap();
        server.join().unwrap();
        assert_eq!((tally.latencies.len(), tally.errors()), (9, 1));
        assert!(tally.latencies.iter().all(|latency| *latency >= stall - length), "{tally:?}");
        assert_eq!(tally.remarks(), ["1 writes were refused, the first with: -BUSY"]);
    }
}
