//! One thread: drives its load over io_uring through the phases of a run.
//!
//! Phases: connect → preload → (all threads wait for each other) → warm-up → measured → last replies → check of all keys.
//!
//! Invariant: the thread never blocks on the ring past the next request's due time. Shortly before that time it
//! busy-polls, because the kernel wakes it late.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::SyncSender;
use std::time::{Duration, Instant};

use annulus_net::ring::{Event, Ring, RingLimits, Wait};
use annulus_net::tls::{Stream, Transport};
use rustix::time::{ClockId, clock_gettime};

use crate::clock::{Clock, Start, nanos};
use crate::endpoints::{self, EndpointError, Endpoints};
use crate::load::{Load, UNSENT};
use crate::refresh::SlotRefresh;
use crate::schedule::Source;
use crate::settings::{Mode, Settings};
use crate::tally::SecondTally;
use crate::workload::Operation;

/// How long before a request is due the thread stops sleeping.
const WAKE_EARLY: Duration = Duration::from_micros(60);
/// Longest sleep.
const NAP: Duration = Duration::from_millis(50);
/// Interval between reconnection attempts, and the timeout of each.
const RECONNECT: Duration = Duration::from_millis(100);
const RECONNECT_TIMEOUT: Duration = Duration::from_millis(50);
/// Requests in flight per connection during the preload and the final check.
const SETUP_PIPELINE: usize = 32;
/// The most passes over the keys at the end of a run with `--verify`.
const CHECK_PASSES_MAX: usize = 3;
/// The preload or final check fails after this long without a reply.
const SETUP_TIMEOUT: Duration = Duration::from_secs(30);

/// A failure of a worker thread.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WorkerError {
    /// The server is unreachable.
    #[error(transparent)]
    Endpoint(#[from] EndpointError),
    /// The ring failed.
    #[error("the ring failed: {0}")]
    Ring(#[from] io::Error),
    /// The keys could not be written before the run.
    #[error("writing the keys before the run failed {errors} times, first with {first}")]
    Preload {
        /// How often.
        errors: u64,
        /// A kind of error.
        first: String,
    },
    /// The server stopped answering before the run.
    #[error("the server answered nothing for {} s while every key was written once", SETUP_TIMEOUT.as_secs())]
    Silent,
}

/// A worker's links to the other threads of its run.
pub(crate) struct Shared {
    /// Starts all threads together after the preload.
    pub clock: Arc<Clock>,
    /// Seconds that have ended.
    pub seconds: SyncSender<SecondTally>,
    /// The hiccup meter runs until every worker has dropped this.
    pub measuring: Option<Arc<()>>,
}

/// One thread.
pub(crate) struct Worker {
    ring: Ring<Infallible>,
    transport: Transport,
    load: Load,
    refresh: SlotRefresh,
    /// Bytes since the warm-up ended.
    sent_bytes: u64,
    received_bytes: u64,
    settings: Settings,
    shared: Shared,
    /// Time spent polling an empty ring.
    spun: Duration,
    reconnect_at: Instant,
}

impl Worker {
    /// Connects everything. Must run on the thread that will run the worker.
    pub(crate) fn connect(
        settings: &Settings,
        endpoints: &Endpoints,
        thread: u32,
        shared: Shared,
    ) -> Result<Self, WorkerError> {
        // The default timer slack may delay a wake-up by 50 µs. If this call fails, busy-polling compensates.
        let _ = rustix::thread::set_current_timer_slack(std::num::NonZeroU64::new(1));
        let mut worker = Self {
            ring: Ring::new(&RingLimits::PRODUCTION)?,
            transport: Transport::default(),
            load: Load::new(settings, endpoints, thread),
            refresh: SlotRefresh::default(),
            sent_bytes: 0,
            received_bytes: 0,
            settings: settings.clone(),
            shared,
            spun: Duration::ZERO,
            reconnect_at: Instant::now(),
        };
        for index in 0..worker.load.connections().len() {
            let address = endpoints.addresses()[worker.load.connections()[index].endpoint];
            let socket = endpoints::connect(address)?;
            worker.adopt(index, socket);
        }
        Ok(worker)
    }

    /// Runs all phases and returns the load with its counters.
    pub(crate) fn run(mut self) -> Result<Load, WorkerError> {
        let preloaded = if self.settings.preload { self.preload() } else { Ok(()) };
        // The others wait for this thread even if it failed.
        let start = self.shared.clock.begin();
        preloaded?;
        let start = self.measure(start)?;
        self.finish(start)?;
        if self.load.ledger.is_some() {
            self.check()?;
        }
        Ok(self.load)
    }

    fn now_ns(&self) -> u64 {
        self.shared.clock.now_ns()
    }

    fn preload(&mut self) -> Result<(), WorkerError> {
        let keys = self.load.keys();
        self.each(self.settings.preload_operation(), keys)?;
        let errors = self.load.setup_errors.error_count();
        match self.load.setup_errors.errors.keys().next() {
            None => Ok(()),
            Some(first) => Err(WorkerError::Preload { errors, first: first.clone() }),
        }
    }

    /// Reads every key that was ever written. A pass that misses some, as when a connection is lost, is repeated.
    fn check(&mut self) -> Result<(), WorkerError> {
        let mut unread = 0;
        for _ in 0..CHECK_PASSES_MAX {
            let deadline = Instant::now() + self.settings.timeout;
            while !self.load.missing_connections().is_empty() && Instant::now() < deadline {
                self.turn(&mut Source::Nothing, None)?;
            }
            let (keys, before) = self.load.ledger.as_ref().map_or((0, 0), |ledger| (ledger.len(), ledger.checked));
            let is_silent = match self.each(Operation::Read, keys) {
                Ok(()) => false,
                // The report says how many keys a silent server has left unread.
                Err(WorkerError::Silent) => true,
                Err(error) => return Err(error),
            };
            let ledger = self.load.ledger.as_mut().expect("only a run with a ledger is checked");
            ledger.read_at_end = ledger.checked - before;
            unread = keys.saturating_sub(ledger.read_at_end);
            // A further pass would count each finding again.
            if unread == 0 || unread == keys || is_silent || ledger.lost + ledger.mismatches > 0 {
                break;
            }
        }
        (0..unread).for_each(|_| self.load.tally.error("unchecked-at-end"));
        Ok(())
    }

    fn each(&mut self, operation: Operation, keys: u64) -> Result<(), WorkerError> {
        let window = self.load.connections().len() * SETUP_PIPELINE.min(self.settings.pipeline as usize);
        let mut source = Source::Each { next: 0, end: keys, operation, window };
        let mut progress = (0, Instant::now());
        loop {
            self.turn(&mut source, None)?;
            let Source::Each { next, end, .. } = source else { unreachable!("a source keeps its kind") };
            if next == end && self.load.pending() == 0 {
                return Ok(());
            }
            let so_far = next.wrapping_sub(self.load.pending() as u64);
            if so_far != progress.0 {
                progress = (so_far, Instant::now());
            } else if progress.1.elapsed() > SETUP_TIMEOUT {
                self.load.abandon("unanswered");
                return Err(WorkerError::Silent);
            }
        }
    }

    /// Returns the time at which the warm-up ended. A thread that is behind its schedule has the timeout to catch up.
    fn measure(&mut self, start: Start) -> Result<u64, WorkerError> {
        // A thread that the barrier has released late does not begin with a backlog.
        let warm_from = self.now_ns().max(start.warm_up_ns);
        while self.now_ns() < warm_from {
            self.turn(&mut Source::Nothing, Some(warm_from))?;
        }
        let start = warm_from + nanos(self.settings.warm_up);
        let end = start + nanos(self.settings.duration);
        self.load.measure(start..end);
        let mut source = self.load.source(warm_from);
        while self.now_ns() < start {
            self.turn(&mut source, Some(start))?;
        }
        let (cpu, spun) = (thread_cpu(), self.spun);
        self.sent_bytes = 0;
        self.received_bytes = 0;
        loop {
            let now = self.now_ns();
            self.roll(now.saturating_sub(start) / 1_000_000_000);
            let is_catching_up = self.load.unsent(&source) > 0 && now < end + nanos(self.settings.timeout);
            if (now >= end && !is_catching_up) || self.load.is_exhausted() {
                break;
            }
            if self.settings.silence_max.is_some_and(|limit| self.load.silence(now) > limit) {
                self.load.has_given_up = true;
                break;
            }
            self.turn(&mut source, Some(end))?;
        }
        let unsent = self.load.unsent(&source);
        if unsent > 0 {
            self.load.tally.due += unsent;
            self.load.tally.add_errors(UNSENT, unsent);
        }
        let busy = (thread_cpu() - cpu).saturating_sub(self.spun - spun);
        self.load.tally.busy_ns = nanos(busy);
        self.load.tally.elapsed_ns = self.now_ns() - start;
        Ok(start)
    }

    /// Waits for the last replies. An open loop, whose backlog may be long, and a run that `--count` has ended last until the
    /// last of them.
    fn finish(&mut self, start: u64) -> Result<(), WorkerError> {
        let lasts = self.settings.mode != Mode::Closed || self.load.is_exhausted();
        let overrun = Duration::from_nanos(self.load.tally.elapsed_ns).saturating_sub(self.settings.duration);
        let deadline = Instant::now() + self.settings.timeout.saturating_sub(overrun);
        while self.load.pending() > 0 && Instant::now() < deadline {
            self.roll((self.now_ns() - start) / 1_000_000_000);
            let pending = self.load.pending();
            self.turn(&mut Source::Nothing, None)?;
            if lasts && self.load.pending() < pending {
                self.load.tally.elapsed_ns = self.now_ns() - start;
            }
        }
        if self.load.pending() > 0 {
            // Close the connections, so that late replies are not matched to later requests.
            let there: Vec<_> = self.load.connections().iter().filter_map(|one| one.id).collect();
            there.into_iter().for_each(|id| self.ring.close(id));
            self.load.abandon("unanswered");
        }
        self.load.tally.end_gap(start + self.load.tally.elapsed_ns);
        self.load.tally.sent_bytes = self.sent_bytes;
        self.load.tally.received_bytes = self.received_bytes;
        let length_ns = self.now_ns() - start;
        self.shared.measuring = None;
        // The receiver is gone if the run was aborted.
        self.load.tally.roll_to_end(length_ns, |ended| drop(self.shared.seconds.send(ended)));
        Ok(())
    }

    fn roll(&mut self, at: u64) {
        let seconds = &self.shared.seconds;
        // The receiver is gone if the run was aborted.
        self.load.tally.roll(at, |ended| drop(seconds.send(ended)));
    }

    /// One event-loop iteration: sends due requests and handles replies, waiting at most until the next due time or
    /// `until_ns`.
    fn turn(&mut self, source: &mut Source, until_ns: Option<u64>) -> Result<(), WorkerError> {
        self.reconnect();
        let now_ns = self.now_ns();
        self.load.offer(source, now_ns);
        self.flush();
        let wait = self.wait(source, until_ns);
        let began = (wait == Wait::No).then(Instant::now);
        self.ring.turn(wait)?;
        let events = self.take_events();
        if let Some(began) = began
            && events == 0
        {
            // The kernel's own threads that complete a server's disk writes may need this CPU.
            std::thread::yield_now();
            self.spun += began.elapsed();
        }
        Ok(())
    }

    fn wait(&mut self, source: &Source, until_ns: Option<u64>) -> Wait {
        if self.transport.take_has_more() {
            return Wait::No;
        }
        let now_ns = self.now_ns();
        let due_ns = match source {
            Source::Scheduled(schedule) => Some(schedule.next_ns()),
            Source::Nothing | Source::Each { .. } | Source::Windowed(_) => None,
        };
        let next_ns = [due_ns, until_ns].into_iter().flatten().min();
        let gap = next_ns.map_or(NAP, |next_ns| Duration::from_nanos(next_ns.saturating_sub(now_ns)));
        match gap.checked_sub(WAKE_EARLY) {
            None | Some(Duration::ZERO) => Wait::No,
            Some(nap) => Wait::AtMost(nap.min(NAP)),
        }
    }

    fn flush(&mut self) {
        while let Some(index) = self.load.dirty.pop() {
            let one = &mut self.load.connections()[index];
            one.dirty = false;
            match one.id {
                Some(id) if !one.sending && !one.out.is_empty() => {
                    one.sending = true;
                    let out = std::mem::take(&mut one.out);
                    self.sent_bytes += out.len() as u64;
                    self.transport.send(&mut self.ring, id, out);
                }
                // If a send is in flight, its completion schedules the next one.
                Some(_) | None => {}
            }
        }
    }

    fn take_events(&mut self) -> usize {
        let mut events = 0;
        let mut closing = Vec::new();
        while let Some(event) = self.ring.next_event() {
            events += 1;
            match event {
                Event::Received { connection, bytes } => {
                    let now_ns = self.shared.clock.now_ns();
                    // The end of a TLS session is followed by that of its socket.
                    let bytes = self.transport.on_received(connection, bytes).bytes;
                    self.received_bytes += bytes.len() as u64;
                    if let Some(index) = self.load.of_id(connection)
                        && self.load.on_received(index, bytes, now_ns).is_err()
                    {
                        self.load.on_lost(index, "malformed-reply");
                        closing.push(connection);
                    }
                }
                Event::Sent { connection, buffer, result } => {
                    if let Some(mut buffer) = self.transport.on_sent(&mut self.ring, connection, buffer, result.is_ok())
                        && let Some(index) = self.load.of_id(connection)
                    {
                        let one = &mut self.load.connections()[index];
                        one.sending = false;
                        if one.out.is_empty() {
                            buffer.clear();
                            one.out = buffer;
                        } else if !std::mem::replace(&mut one.dirty, true) {
                            self.load.dirty.push(index);
                        }
                    }
                }
                Event::Ended { connection, .. } => {
                    if let Some(index) = self.load.of_id(connection) {
                        self.load.on_lost(index, "connection-lost");
                    }
                    closing.push(connection);
                }
                Event::Closed { connection } => self.transport.on_closed(connection),
                Event::Woken => {}
                Event::Accepted { .. } | Event::AcceptFailed { .. } => unreachable!("nothing listens"),
                Event::File { buffer, .. } => match buffer {},
            }
        }
        closing.into_iter().for_each(|id| self.ring.close(id));
        events
    }

    fn adopt(&mut self, index: usize, stream: Stream) {
        let (socket, session) = stream.into_parts();
        let id = self.transport.adopt(&mut self.ring, socket.into(), session);
        self.load.on_connected(index, id);
    }

    fn reconnect(&mut self) {
        if Instant::now() < self.reconnect_at {
            return;
        }
        let now_ns = self.now_ns();
        if self.load.endpoints().is_cluster()
            && let Some(endpoints) = self.refresh.poll(&mut self.load, now_ns)
        {
            for id in self.load.on_slot_map(endpoints) {
                self.ring.close(id);
            }
        }
        // If an endpoint refuses one connection, it would refuse the others too.
        let mut refusing = Vec::new();
        for index in self.load.missing_connections() {
            let endpoint = self.load.connections()[index].endpoint;
            if refusing.contains(&endpoint) {
                continue;
            }
            match endpoints::connect_within(self.load.endpoints().addresses()[endpoint], RECONNECT_TIMEOUT) {
                Ok(socket) => self.adopt(index, socket),
                Err(_) => refusing.push(endpoint),
            }
        }
        self.reconnect_at = Instant::now() + RECONNECT;
    }
}

fn thread_cpu() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(
        u64::try_from(time.tv_sec).expect("CPU time is positive"),
        u32::try_from(time.tv_nsec).expect("a part of a second"),
    )
}
