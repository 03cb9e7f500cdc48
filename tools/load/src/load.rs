//! One thread's load, without I/O: bytes and time in, bytes out.
//!
//! A request is generated when it is due, and sent as soon as a connection has room. Its latency is measured from its
//! due time, so a server's stall shows at its full length (no coordinated omission).
//!
//! Invariant: `outstanding` is the number of requests in flight on all connections. It and the backlog are bounded.

mod failover;
mod templates;

use std::collections::VecDeque;
use std::time::Duration;

use annulus_net::ring::ConnectionId;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::connection::{Connection, Outstanding, Step};
use crate::content::Content;
use crate::endpoints::{Endpoints, hash_tag};
use crate::ledger::Ledger;
use crate::reply::{Malformed, Reply};
use crate::schedule::{Schedule, Source};
use crate::settings::{Mode, Settings};
use crate::tally::Tally;
use crate::workload::{KeyChoice, Operation, Write, mix};

/// Maximum requests waiting for room on a connection. Further due requests count as errors.
const BACKLOG_MAX: usize = 1 << 20;
/// Maximum scheduled requests per event-loop iteration, so that a thread that is behind still sees replies and deadlines.
const BATCH_MAX: usize = 4096;
/// The kind of error of the requests that the generator was too slow to make.
pub(crate) const UNSENT: &str = "unsent";

#[derive(Debug, Clone, Copy)]
struct Wanted {
    due_ns: u64,
    local: u64,
    operation: Operation,
    measured: bool,
}

/// Where a request can go.
enum Place {
    Connection(usize),
    /// All eligible connections are full.
    Full,
    /// No eligible connection is open.
    Absent,
}

/// The result of placing a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Placed {
    Sent,
    /// It waits for room.
    Later,
    /// It was counted as an error.
    Nowhere,
}

/// One thread's load.
pub(crate) struct Load {
    thread: u64,
    threads: u64,
    endpoints: Endpoints,
    connections: Vec<Connection>,
    /// Connection indices by the ring's connection id.
    by_id: Vec<usize>,
    /// The connections for the keys of each endpoint. Without a slot map, the first has all.
    of_endpoint: Vec<Vec<usize>>,
    /// Where the search for room begins, by endpoint.
    cursors: Vec<usize>,
    /// Connections that just got a reply and so have room. Used to keep the same number in flight on each connection.
    hungry: Vec<usize>,
    prefers_hungry: bool,
    room: usize,
    /// A key's requests all go over one connection.
    pinned: bool,
    /// Only then are keys searched for a hash tag.
    may_have_tags: bool,
    content: Content,
    choice: KeyChoice,
    settings: Settings,
    random: StdRng,
    backlog: VecDeque<Wanted>,
    outstanding: usize,
    key: Vec<u8>,
    /// A buffer for one argument of a template.
    scratch: Vec<u8>,
    /// By template: the next key of the sequential pattern.
    next_keys: Vec<u64>,
    /// A reply said that the slot map is stale.
    pub was_redirected: bool,
    /// The bytes sent after every SET: nothing, or a WAIT.
    wait: Vec<u8>,
    /// Requests that may still be made.
    remaining: u64,
    /// Requests due in this time range are measured.
    measured: std::ops::Range<u64>,
    /// Since when a reply has been awaited without any bytes from a server.
    silent_since_ns: Option<u64>,
    /// The run was ended because the server stayed silent.
    pub has_given_up: bool,
    /// Errors of unmeasured requests.
    pub setup_errors: Tally,
    /// Counters of measured requests.
    pub tally: Tally,
    /// Per-key write state, if values are verified.
    pub ledger: Option<Ledger>,
    /// Connections that have something to send.
    pub dirty: Vec<usize>,
}

impl Load {
    /// The load of one thread; its connections are not there yet.
    pub(crate) fn new(settings: &Settings, endpoints: &Endpoints, thread: u32) -> Self {
        let count = usize::try_from(settings.part(u64::from(settings.connections), thread)).expect("a u32");
        let spread = endpoints.addresses().len();
        let connections: Vec<Connection> =
            (0..count.max(spread)).map(|number| Connection::new((number + thread as usize) % spread)).collect();
        let mut of_endpoint = vec![Vec::new(); spread];
        for (index, one) in connections.iter().enumerate() {
            of_endpoint[if endpoints.is_cluster() { one.endpoint } else { 0 }].push(index);
        }
        let keys = settings.part(settings.keys, thread).max(1);
        let uneven = endpoints.is_cluster() || settings.verify;
        Self {
            thread: u64::from(thread),
            threads: u64::from(settings.threads),
            cursors: vec![0; spread],
            by_id: Vec::new(),
            of_endpoint,
            hungry: Vec::new(),
            prefers_hungry: settings.mode == Mode::Closed && !uneven,
            // Where the key decides the connection, some get more than others for a while.
            room: settings.pipeline as usize * if uneven { 2 } else { 1 },
            pinned: settings.verify,
            may_have_tags: !settings.requests.is_empty() || settings.key_prefix.contains('{'),
            content: Content::new(&settings.key_prefix, settings.key_sizes, settings.value_sizes, settings.texture),
            choice: KeyChoice::new(&settings.workload, keys),
            random: StdRng::seed_from_u64(settings.seed ^ mix(u64::from(thread))),
            backlog: VecDeque::new(),
            outstanding: 0,
            key: Vec::new(),
            scratch: Vec::new(),
            next_keys: vec![0; settings.requests.len()],
            was_redirected: false,
            wait: settings.wait_behind_a_write(),
            remaining: settings.count.map_or(u64::MAX, |count| settings.part(count, thread)),
            measured: 0..0,
            silent_since_ns: None,
            has_given_up: false,
            setup_errors: Tally::new(0, settings.second_digits),
            tally: Tally::new(settings.requests.len(), settings.second_digits),
            ledger: settings.verify.then(Ledger::default),
            dirty: Vec::new(),
            endpoints: endpoints.clone(),
            connections,
            settings: settings.clone(),
        }
    }

    /// Sets the time range in which due requests are measured.
    pub(crate) fn measure(&mut self, measured: std::ops::Range<u64>) {
        self.tally.end_gap(measured.start);
        self.measured = measured;
    }

    /// The request source for the configured mode, starting at `start_ns`.
    pub(crate) fn source(&mut self, start_ns: u64) -> Source {
        match self.settings.mode {
            Mode::Open { rate, arrivals } => {
                let rate = rate / self.threads as f64;
                Source::Scheduled(Schedule::new(arrivals, rate, start_ns, &mut self.random))
            }
            Mode::Closed => Source::Windowed(self.connections.len() * self.settings.pipeline as usize),
        }
    }

    /// Keys of this thread when it began.
    pub(crate) fn keys(&self) -> u64 {
        self.settings.part(self.settings.keys, u32::try_from(self.thread).expect("made from a u32"))
    }

    /// Requests in flight or waiting for room.
    pub(crate) fn pending(&self) -> usize {
        self.outstanding + self.backlog.len()
    }

    /// True when the count of requests is reached.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.remaining == 0
    }

    /// How long no server has replied although requests were made.
    pub(crate) fn silence(&self, now_ns: u64) -> Duration {
        Duration::from_nanos(self.silent_since_ns.map_or(0, |since_ns| now_ns.saturating_sub(since_ns)))
    }

    /// The measured requests that the schedule still holds, unless the run was given up.
    pub(crate) fn unsent(&self, source: &Source) -> u64 {
        match source {
            Source::Scheduled(schedule) if !self.has_given_up => schedule.due_in(&self.measured).min(self.remaining),
            _ => 0,
        }
    }

    /// All connections.
    pub(crate) fn connections(&mut self) -> &mut [Connection] {
        &mut self.connections
    }

    /// Registers a new or re-established connection.
    pub(crate) fn on_connected(&mut self, index: usize, id: ConnectionId) {
        self.connections[index].id = Some(id);
        if self.by_id.len() <= id.index() {
            self.by_id.resize(id.index() + 1, usize::MAX);
        }
        self.by_id[id.index()] = index;
        self.feed(index);
    }

    fn feed(&mut self, index: usize) {
        if self.prefers_hungry {
            self.hungry.push(index);
        }
    }

    /// The index of the connection with this ring id, unless it was lost.
    pub(crate) fn of_id(&self, id: ConnectionId) -> Option<usize> {
        let index = *self.by_id.get(id.index())?;
        (self.connections.get(index)?.id == Some(id)).then_some(index)
    }

    /// Handles a lost connection: its requests in flight count as errors of this kind.
    pub(crate) fn on_lost(&mut self, index: usize, kind: &str) {
        let lost = self.connections[index].lose();
        self.outstanding -= lost.len();
        for one in
            lost.into_iter().filter(|one| !matches!(one.step, Step::Refused | Step::Command { has_failed: true, .. }))
        {
            // Only here is a write's outcome unknown. A refused write is ordered before any write acknowledged later.
            if let (Step::Set { sequence }, Some(ledger)) = (one.step, &mut self.ledger) {
                ledger.doubt_write(one.local, sequence);
            }
            self.count_error(one.measured, kind);
        }
    }

    /// Fails all pending requests with an error of this kind.
    pub(crate) fn abandon(&mut self, kind: &str) {
        for index in 0..self.connections.len() {
            self.on_lost(index, kind);
        }
        for wanted in std::mem::take(&mut self.backlog) {
            self.count_error(wanted.measured, kind);
        }
    }

    /// Bytes came for a connection.
    pub(crate) fn on_received(&mut self, index: usize, bytes: &[u8], now_ns: u64) -> Result<(), Malformed> {
        // Take the connection out, so that the reply handler can borrow the rest of `self`.
        let endpoint = self.connections[index].endpoint;
        let mut connection = std::mem::replace(&mut self.connections[index], Connection::new(endpoint));
        let result = connection.receive(bytes, |connection, oldest, reply| {
            self.outstanding -= 1;
            self.on_reply(connection, index, oldest, reply, now_ns);
        });
        self.connections[index] = connection;
        self.silent_since_ns = (self.pending() > 0).then_some(now_ns);
        self.feed(index);
        result
    }

    fn on_reply(&mut self, connection: &mut Connection, index: usize, one: Outstanding, reply: Reply<'_>, now_ns: u64) {
        match one.step {
            Step::Refused => return,
            Step::Command { .. } => return self.on_template_reply(connection, one, reply, now_ns),
            Step::Get { .. } | Step::Set { .. } | Step::Wait => {}
        }
        if let Reply::Error(text) = reply {
            if matches!(one.step, Step::Set { .. }) && self.settings.wait > 0 {
                connection.outstanding.push_front(Outstanding { step: Step::Refused, ..one });
                self.outstanding += 1;
            }
            return self.on_error_reply(one.measured, text);
        }
        match (one.step, reply) {
            (Step::Get { at_least }, Reply::Bulk(_) | Reply::Null) => {
                if one.measured {
                    self.tally.lookup(matches!(reply, Reply::Bulk(_)));
                }
                let key = self.global(one.local);
                if let Some(ledger) = &mut self.ledger {
                    let found = if let Reply::Bulk(value) = reply { Some(value) } else { None };
                    ledger.finish_read(one.local, key, at_least, found);
                }
            }
            (Step::Set { sequence }, reply) if acknowledges(self.settings.write, &reply) => {
                if let Some(ledger) = &mut self.ledger {
                    ledger.finish_write(one.local, sequence);
                }
                if self.settings.wait > 0 {
                    // The WAIT was sent with the SET, so the next reply belongs to it.
                    connection.outstanding.push_front(Outstanding { step: Step::Wait, ..one });
                    self.outstanding += 1;
                    return;
                }
            }
            (Step::Wait, Reply::Integer(copies)) if copies >= i64::from(self.settings.wait) => {}
            (Step::Wait, Reply::Integer(_)) => return self.count_error(one.measured, "too-few-copies"),
            _ => return self.count_error(one.measured, "unexpected-reply"),
        }
        if one.operation == Operation::ReadThenWrite && matches!(one.step, Step::Get { .. }) {
            self.make_key(one.local);
            let step = self.encode_set(connection, one.local);
            return self.sent(connection, index, Outstanding { step, ..one });
        }
        if one.measured {
            self.count_reply(one, now_ns);
        }
    }

    fn count_reply(&mut self, one: Outstanding, now_ns: u64) {
        self.tally.reply(one.operation, now_ns.saturating_sub(one.due_ns));
        self.tally.end_gap(now_ns);
    }

    fn on_error_reply(&mut self, measured: bool, text: &[u8]) {
        let word = text.split(|byte| *byte == b' ').next().unwrap_or_default();
        self.was_redirected |= matches!(word, b"MOVED" | b"CLUSTERDOWN" | b"LOADING");
        let kind = String::from_utf8_lossy(word);
        self.count_error(measured, &kind);
        if measured {
            self.tally.error_text(&kind, text);
        }
    }

    fn count_error(&mut self, measured: bool, kind: &str) {
        if measured { self.tally.error(kind) } else { self.setup_errors.error(kind) }
    }

    /// Makes the requests that are due now.
    pub(crate) fn offer(&mut self, source: &mut Source, now_ns: u64) {
        while let Some(wanted) = self.backlog.pop_front() {
            if self.place(wanted, now_ns, true) == Placed::Later {
                break;
            }
        }
        let mut scheduled = 0;
        loop {
            let due_ns = match source {
                Source::Nothing => return,
                Source::Each { next, end, operation, window } => {
                    if next == end || self.pending() >= *window {
                        return;
                    }
                    let wanted = Wanted { due_ns: now_ns, local: *next, operation: *operation, measured: false };
                    *next += 1;
                    self.place(wanted, now_ns, false);
                    continue;
                }
                Source::Scheduled(schedule) if schedule.next_ns() <= now_ns && scheduled < BATCH_MAX => {
                    scheduled += 1;
                    let due_ns = schedule.next_ns();
                    schedule.advance(&mut self.random);
                    due_ns
                }
                Source::Windowed(window) if self.pending() < *window => now_ns,
                Source::Scheduled(_) | Source::Windowed(_) => return,
            };
            if self.remaining == 0 || (!self.measured.is_empty() && due_ns >= self.measured.end) {
                return;
            }
            let placed = self.want(due_ns, now_ns);
            if placed == Placed::Nowhere && matches!(source, Source::Windowed(_)) {
                // No reply will make room; the next event-loop iteration retries.
                return;
            }
        }
    }

    fn want(&mut self, due_ns: u64, now_ns: u64) -> Placed {
        let operation = match self.settings.requests.as_slice() {
            [] => self.settings.workload.operation(&mut self.random),
            requests => Operation::Template(crate::template::draw(requests, &mut self.random)),
        };
        let local = match operation {
            Operation::Insert => self.choice.insert(),
            Operation::Template(request) => self.choose_template_key(request),
            _ => self.choice.existing(&mut self.random),
        };
        self.silent_since_ns.get_or_insert(now_ns);
        let measured = self.measured.contains(&due_ns);
        if measured {
            self.remaining -= 1;
            self.tally.due += 1;
        }
        self.place(Wanted { due_ns, local, operation, measured }, now_ns, false)
    }

    /// Sends a request, or keeps it for later.
    fn place(&mut self, wanted: Wanted, now_ns: u64, waited: bool) -> Placed {
        match wanted.operation {
            Operation::Template(request) => self.make_routing_key(request, wanted.local),
            _ => self.make_key(wanted.local),
        }
        let index = match self.find_place(wanted.local) {
            Place::Connection(index) => index,
            Place::Absent => {
                self.count_error(wanted.measured, "not-connected");
                return Placed::Nowhere;
            }
            Place::Full if self.backlog.len() >= BACKLOG_MAX => {
                self.count_error(wanted.measured, "too-far-behind");
                return Placed::Nowhere;
            }
            Place::Full if waited => {
                self.backlog.push_front(wanted);
                return Placed::Later;
            }
            Place::Full => {
                self.backlog.push_back(wanted);
                return Placed::Later;
            }
        };
        let Wanted { due_ns, local, operation, measured } = wanted;
        if measured && !waited {
            self.tally.lateness.saturating_record(now_ns - due_ns);
        }
        let endpoint = self.connections[index].endpoint;
        let mut connection = std::mem::replace(&mut self.connections[index], Connection::new(endpoint));
        let step = match operation {
            Operation::Read | Operation::ReadThenWrite => {
                connection.out.extend_from_slice(b"*2\r\n$3\r\nGET\r\n");
                connection.out.extend_from_slice(&self.key);
                Step::Get { at_least: self.ledger.as_mut().map_or(0, |ledger| ledger.start_read(local)) }
            }
            Operation::Update | Operation::Insert => self.encode_set(&mut connection, local),
            Operation::Template(request) => self.encode_template(&mut connection, request, local),
        };
        self.sent(&mut connection, index, Outstanding { due_ns, local, operation, step, measured });
        self.connections[index] = connection;
        Placed::Sent
    }

    fn encode_set(&mut self, connection: &mut Connection, local: u64) -> Step {
        let sequence = self.ledger.as_mut().map_or(0, |ledger| ledger.start_write(local));
        let (name, options): (&[u8], &[u8]) = match self.settings.write {
            Write::Set => (b"*3\r\n$3\r\nSET\r\n", b""),
            Write::Ex => (b"*5\r\n$3\r\nSET\r\n", b"$2\r\nEX\r\n$4\r\n3600\r\n"),
            Write::Nx => (b"*4\r\n$3\r\nSET\r\n", b"$2\r\nNX\r\n"),
            Write::Incr => (b"*2\r\n$4\r\nINCR\r\n", b""),
        };
        connection.out.extend_from_slice(name);
        connection.out.extend_from_slice(&self.key);
        if self.settings.write != Write::Incr {
            let (key, draw) = (self.global(local), self.random.random());
            self.content.value(key, sequence, draw, self.ledger.is_some(), &mut connection.out);
        }
        connection.out.extend_from_slice(options);
        connection.out.extend_from_slice(&self.wait);
        Step::Set { sequence }
    }

    fn sent(&mut self, connection: &mut Connection, index: usize, one: Outstanding) {
        connection.outstanding.push_back(one);
        self.outstanding += 1;
        if !std::mem::replace(&mut connection.dirty, true) {
            self.dirty.push(index);
        }
    }

    /// The global number of one of this thread's keys.
    fn global(&self, local: u64) -> u64 {
        self.settings.first_key + local * self.threads + self.thread
    }

    fn make_key(&mut self, local: u64) {
        self.key.clear();
        self.content.key(self.global(local), &mut self.key);
    }

    fn find_place(&mut self, local: u64) -> Place {
        let endpoint = match self.endpoints.is_cluster() {
            true if self.may_have_tags => {
                let key = argument(&self.key);
                self.endpoints.of_key(hash_tag(key).unwrap_or(key))
            }
            true => self.endpoints.of_key(argument(&self.key)),
            false => 0,
        };
        let has_room = |one: &Connection| one.id.is_some() && one.outstanding.len() < self.room;
        let candidates = &self.of_endpoint[endpoint];
        if self.pinned {
            let number = usize::try_from(mix(local) % candidates.len() as u64).expect("a number of connections");
            let one = &self.connections[candidates[number]];
            return match one.id {
                None => Place::Absent,
                Some(_) if has_room(one) => Place::Connection(candidates[number]),
                Some(_) => Place::Full,
            };
        }
        while let Some(index) = self.hungry.pop() {
            let one = &self.connections[index];
            if has_room(one) && (one.endpoint == endpoint || !self.endpoints.is_cluster()) {
                // It may have room for more.
                self.hungry.push(index);
                return Place::Connection(index);
            }
        }
        let start = self.cursors[endpoint];
        let mut places = (0..candidates.len()).map(|at| (start + at) % candidates.len());
        match places.find(|at| has_room(&self.connections[candidates[*at]])) {
            Some(at) => {
                self.cursors[endpoint] = at + 1;
                Place::Connection(candidates[at])
            }
            None if candidates.iter().any(|index| self.connections[*index].id.is_some()) => Place::Full,
            None => Place::Absent,
        }
    }
}

/// Whether a reply says that a write was done as asked.
fn acknowledges(write: Write, reply: &Reply<'_>) -> bool {
    match write {
        Write::Set | Write::Ex => matches!(reply, Reply::Status(b"OK")),
        Write::Nx => matches!(reply, Reply::Status(b"OK") | Reply::Null),
        Write::Incr => matches!(reply, Reply::Integer(_)),
    }
}

/// The bytes of an encoded argument.
fn argument(encoded: &[u8]) -> &[u8] {
    let start = encoded.iter().position(|byte| *byte == b'\n').expect("it begins with its length") + 1;
    &encoded[start..encoded.len() - 2]
}
