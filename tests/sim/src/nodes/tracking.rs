//! Runs in which clients cache what they read under CLIENT TRACKING, while faults strike and then a node is cut off.
//!
//! No cached value may outlive its expiry, or an acknowledged later write, by more than [`STALE_MAX`]. After healing, every
//! cached value must be the current one. Each key is busy only briefly, so that no later write hides a lost invalidation.

use std::collections::{BTreeMap, VecDeque};

use annulus_history::Request;
use annulus_net::resp::reader;

use super::machine::client_address;
use super::network::{Owner, Segment, SocketId};
use super::shape::Shape;
use super::{World, mixed_kinds};
use crate::Options;
use crate::checkers::{Promise, Violation};
use crate::clock::{Instant, MILLISECOND, SECOND};
use crate::seeds::{Consumer, Random};

/// Every seed in this range has clients with caches.
pub const TRACKING_SEEDS: std::ops::Range<u64> = 4_000_000_000..5_000_000_000;
pub(super) const STALE_MAX: Instant = 3 * SECOND;
/// The index of this module's random streams.
const STREAM: u64 = 734;
const CLIENTS: usize = 6;
const MODES: [&str; 5] = ["ON", "ON NOLOOP", "ON OPTIN", "ON BCAST PREFIX k", "ON BCAST NOLOOP"];
/// The mean time between two groups of commands on one key, and the time between two checks without commands.
const STEP: Instant = 40 * MILLISECOND;
const PENDING_MAX: usize = 16;
const TTL_MS: u64 = 300;
/// A node that was paused gets this long to catch up.
const RESUMING: Instant = 500 * MILLISECOND;

/// The value that a write stores is its index.
struct Write {
    key: u64,
    expires: bool,
    sent: Instant,
    acknowledged: Option<Instant>,
}

enum Awaited {
    /// A reply without a meaning for the cache.
    Other,
    Tracking,
    /// The last value in the reply is that of this key.
    Read(u64),
    Write(usize),
}

struct Cached {
    value: Option<usize>,
    since: Instant,
}

struct Connection {
    node: usize,
    socket: SocketId,
    mode: &'static str,
    is_tracking: bool,
    awaited: VecDeque<Awaited>,
    unparsed: Vec<u8>,
    cache: BTreeMap<u64, Cached>,
}

struct Workload<'w> {
    world: &'w mut World,
    random: Random,
    connections: Vec<Connection>,
    writes: Vec<Write>,
    keys: u64,
}

/// Odd keys are hashes.
fn read_of(key: u64) -> String {
    if key % 2 == 1 { format!("HGET k{key} f") } else { format!("GET k{key}") }
}

fn value_in(reply: &str) -> Option<usize> {
    reply.rsplit(' ').next()?.parse().ok()
}

impl Connection {
    fn on_reply(&mut self, reply: &str, writes: &mut [Write], world: &mut World) {
        world.tell(|| format!("{:?} at n{} gets {reply}", self.socket, self.node));
        if let Some(keys) = reply.strip_prefix(">2 $10 invalidate ") {
            world.tally.messages += 1;
            return self.cache.retain(|key, _| keys != "_" && !keys.split(' ').any(|name| name == format!("k{key}")));
        }
        let has_failed = reply.split(' ').any(|word| word.starts_with('-'));
        world.tally.refused += u64::from(has_failed);
        world.tally.acknowledged += u64::from(!has_failed);
        match self.awaited.pop_front().expect("a reply has its command") {
            Awaited::Tracking => self.is_tracking = !has_failed,
            Awaited::Read(key) if self.is_tracking && !has_failed => {
                // A client does not replace what it has cached.
                self.cache.entry(key).or_insert(Cached { value: value_in(reply), since: world.now });
            }
            Awaited::Write(index) => {
                // Only a GETDEL that has found nothing replies null.
                writes[index].acknowledged = (!has_failed && reply != "_").then_some(world.now);
                if self.mode.contains("NOLOOP") {
                    self.cache.remove(&writes[index].key);
                }
            }
            Awaited::Read(_) | Awaited::Other => {}
        }
    }

    /// Returns false if the connection has ended.
    fn receive(&mut self, writes: &mut [Write], world: &mut World) -> bool {
        for segment in std::mem::take(world.network.socket(self.socket).backlog.get_or_insert_default()) {
            let Segment::Bytes(bytes) = segment else { return false };
            self.unparsed.extend(bytes);
        }
        while let Some(end) = reader::reply_end(&self.unparsed, usize::MAX).expect("a node sends valid RESP") {
            let reply = String::from_utf8_lossy(&self.unparsed[..end - 2]).replace("\r\n", " ");
            self.unparsed.drain(..end);
            self.on_reply(&reply, writes, world);
        }
        !world.network.socket(self.socket.other_end()).is_closed
    }
}

impl Workload<'_> {
    /// Sends commands, of whose replies only the last matters.
    fn send(&mut self, client: usize, commands: &str, last: Awaited) {
        let Connection { socket, node, awaited, .. } = &mut self.connections[client];
        self.world.tell(|| format!("{socket:?} at n{node} sends {commands:.120}"));
        awaited.extend(commands.matches(';').map(|_| Awaited::Other).chain([last]));
        self.world.tally.requests += 1;
        self.world.send(*socket, &Request::parse(commands).encode());
    }

    fn connect(&mut self, node: usize) {
        let machine = &self.world.machines[node];
        let cores = machine.serving().expect("the node serves").map.cores();
        let core = machine.core_id(u16::try_from(self.random.below(cores.into())).expect("below the number of cores"));
        let socket = self.world.network.connect(Owner::Script, Owner::Core(core));
        self.world.transmit(socket.other_end(), Segment::ClientOpened(client_address(node)), 0);
        let (mode, replicas) = (*self.random.pick(&MODES), *self.random.pick(&["R 1", "PR 2", "PR 2"]));
        // Without a watch for each read, a cache is as stale as the replica that it has read.
        let replicas = if mode.contains("BCAST") { "PR 2" } else { replicas };
        let (awaited, unparsed, cache) = Default::default();
        self.connections.push(Connection { node, socket, mode, is_tracking: false, awaited, unparsed, cache });
        let setup = format!("HELLO 3; DYN.CONSISTENCY {replicas} PW 2; CLIENT TRACKING {mode}");
        self.send(self.connections.len() - 1, &setup, Awaited::Tracking);
    }

    fn read(&mut self, client: usize, key: u64) {
        let read = read_of(key);
        let commands = match self.random.below(8) {
            0 => format!("MULTI; {read}; EXEC"),
            1 => format!("MULTI; INCR other{key}; {read}; EXEC"),
            2 => format!("EVAL_RO return(redis.call(unpack(ARGV))) 1 k{key} {read}"),
            3 => format!("EVAL return(redis.call(unpack(ARGV))) 0 {read}"),
            _ => read,
        };
        let opt_in = if self.connections[client].mode.contains("OPTIN") { "CLIENT CACHING yes; " } else { "" };
        self.send(client, &format!("{opt_in}{commands}"), Awaited::Read(key));
    }

    fn write(&mut self, client: usize, key: u64) {
        let (value, is_hash) = (self.writes.len(), key % 2 == 1);
        let set = if is_hash { format!("HSET k{key} f {value}") } else { format!("SET k{key} {value}") };
        let kind = self.random.below(8);
        let commands = match kind {
            0 if is_hash => format!("MULTI; {set} lasting 1; HPEXPIRE k{key} {TTL_MS} FIELDS 1 f; EXEC"),
            0 => format!("MULTI; {set}; PEXPIRE k{key} {TTL_MS}; EXEC"),
            1 => format!("MULTI; {set}; INCR other{key}; EXEC"),
            2 if !is_hash => format!("GETDEL k{key}"),
            _ => set,
        };
        self.writes.push(Write { key, expires: kind == 0, sent: self.world.now, acknowledged: None });
        self.send(client, &commands, Awaited::Write(value));
    }

    /// Lets some clients read and write a key at nearly the same time.
    fn race_on(&mut self, key: u64) -> Result<(), Violation> {
        for _ in 0..self.random.between(2, 7) {
            let serving = self.world.serving_nodes();
            if self.connections.len() < CLIENTS && !serving.is_empty() {
                let node = *self.random.pick(&serving);
                self.connect(node);
            }
            let client = self.random.index(CLIENTS);
            if self.connections.get(client).is_some_and(|connection| connection.awaited.len() < PENDING_MAX) {
                match self.random.below(600) {
                    0 => self.send(client, "FLUSHALL", Awaited::Other),
                    filler @ 1..200 if self.world.shape.is_cache => {
                        self.send(client, &format!("SET filler{filler} {}", "x".repeat(8000)), Awaited::Other);
                    }
                    1..400 => self.read(client, key),
                    _ => self.write(client, key),
                }
            }
            let pause = self.random.waiting(2 * self.world.shape.latency);
            self.run_for(pause)?;
        }
        Ok(())
    }

    /// One in `old_one_in` groups of commands is on an old key.
    fn work_until(&mut self, end: Instant, old_one_in: u64) -> Result<(), Violation> {
        while self.world.now < end {
            self.keys += 1;
            let key = if self.random.one_in(old_one_in) { self.random.below(self.keys) } else { self.keys };
            self.race_on(key)?;
            let pause = self.random.waiting(STEP);
            self.run_for(pause)?;
        }
        Ok(())
    }

    fn run_for(&mut self, time: Instant) -> Result<(), Violation> {
        let end = self.world.now + time;
        while self.world.now < end {
            self.world.run_until(end.min(self.world.now + STEP))?;
            self.connections.retain_mut(|connection| connection.receive(&mut self.writes, self.world));
            self.check_staleness()?;
        }
        Ok(())
    }

    /// The time since which a cached value is certainly stale.
    fn stale_since(&self, key: u64, cached: &Cached) -> Option<Instant> {
        let own = cached.value.map(|index| &self.writes[index]);
        let existed = own.and_then(|write| write.acknowledged).map_or(cached.since, |at| at.min(cached.since));
        let (least_ms, most_ms) = self.world.faults.clock_errors_ms;
        let lifetime = (TTL_MS + most_ms.abs_diff(least_ms)) * MILLISECOND;
        let expiry = own.filter(|write| write.expires).map(|_| cached.since + lifetime);
        let later = self.writes.iter().filter(|write| write.key == key && write.sent >= existed);
        later.filter_map(|write| write.acknowledged).chain(expiry).min().map(|at| at.max(cached.since))
    }

    fn check_staleness(&self) -> Result<(), Violation> {
        let now = self.world.now;
        let is_running = |it: &&Connection| now >= self.world.machines[it.node].paused_until + RESUMING;
        for Connection { socket, node, cache, .. } in self.connections.iter().filter(is_running) {
            for (key, cached) in cache.iter().filter(|(_, cached)| now > cached.since + STALE_MAX) {
                if let Some(since) = self.stale_since(*key, cached).filter(|since| now > since + STALE_MAX) {
                    let text = format!("{socket:?} at n{node} has k{key} = {:?}, stale since {since} µs", cached.value);
                    return Err(Violation::new(Promise::History, None, text));
                }
            }
        }
        Ok(())
    }

    /// Cuts a node off for longer than a value may be stale, in one direction or in both.
    fn partition(&mut self) -> Result<(), Violation> {
        let (nodes, until) = (self.world.machines.len(), self.world.now + SECOND + STALE_MAX);
        let (node, directions) = (self.random.index(nodes), self.random.pick(&[0..2, 0..2, 0..1, 1..2]).clone());
        self.world.tell(|| format!("FAULT n{node} is cut off in the directions {directions:?}"));
        for other in (0..nodes).filter(|other| *other != node) {
            for &(from, to) in &[(node, other), (other, node)][directions.clone()] {
                self.world.network.links[from][to].cut_until = until;
            }
        }
        self.work_until(until - STALE_MAX, 1)?;
        self.run_for(STALE_MAX)
    }

    /// Reads each cached key again, and requires an invalidation where the value differs.
    fn check_current(&mut self) -> Result<(), Violation> {
        let mut current = BTreeMap::new();
        let keys = self.connections.iter().flat_map(|connection| connection.cache.keys().copied());
        let read_at = self.world.now;
        for key in keys.collect::<std::collections::BTreeSet<_>>() {
            let reply = self.world.script(0, &format!("DYN.CONSISTENCY PR 2; {}", read_of(key)))?;
            current.insert(key, value_in(&reply));
        }
        self.world.tally.keys += current.len() as u64;
        let (least_ms, most_ms) = self.world.faults.clock_errors_ms;
        let deadline = self.world.now + STALE_MAX + most_ms.abs_diff(least_ms) * MILLISECOND;
        while let Some(text) = self.connections.iter().find_map(|Connection { socket, node, cache, .. }| {
            let is_wrong = |(key, cached): &(&u64, &Cached)| cached.since <= read_at && current[*key] != cached.value;
            let (key, cached) = cache.iter().find(is_wrong)?;
            Some(format!("{socket:?} at n{node} keeps k{key} = {:?}, which is {:?}", cached.value, current[key]))
        }) {
            if self.world.now > deadline {
                return Err(Violation::new(Promise::History, None, text));
            }
            self.run_for(STEP)?;
        }
        Ok(())
    }
}

impl World {
    pub(super) fn with_tracking(seed: u64, options: &Options) -> Self {
        let shape = Shape::draw(seed, mixed_kinds(options.kinds)).maybe_cache(seed, options.kinds);
        Self::with_shape(seed, Shape { has_collections: true, keeps_defaults: true, ..shape }, options)
    }

    pub(super) fn run_tracking(&mut self) -> Result<(), Violation> {
        let end = self.now + self.shape.duration;
        self.clients.active = self.now..end;
        self.schedule_faults();
        let random = Random::new(self.seed, Consumer::Workload, STREAM);
        let mut workload = Workload { world: self, random, connections: Vec::new(), writes: Vec::new(), keys: 0 };
        workload.work_until(end, 3)?;
        match workload.world.shape.is_standalone() || workload.random.one_in(2) {
            true => workload.run_for(STALE_MAX)?,
            false => workload.partition()?,
        }
        workload.world.heal()?;
        workload.run_for(STEP)?;
        workload.check_current()?;
        self.tally.virtual_ms = self.now / MILLISECOND;
        Ok(())
    }
}
