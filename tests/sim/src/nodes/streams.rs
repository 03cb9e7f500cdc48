//! Runs with streams: producers, readers with a cursor, and a consumer group, on two streams under faults.
//!
//! After healing, every reply is checked against the final entries. No acknowledged entry is lost, doubled or reordered, no
//! reader skips one, and the group delivers each once and keeps it pending until an XACK.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::clients::Purpose;
use super::collections::broken;
use super::shape::Shape;
use super::{World, mixed_kinds};
use crate::Options;
use crate::checkers::Violation;
use crate::clock::{Instant, MILLISECOND};
use crate::seeds::{Consumer, Random};

/// Every seed in this range has streams.
pub const STREAM_SEEDS: Range<u64> = 10_000_000_000..11_000_000_000;
/// The index of this module's random numbers.
const RANDOM_INDEX: u64 = 110;
const KEYS: [&str; 2] = ["s0", "s1"];
const CLIENTS_PER_NODE: usize = 3;
/// The mean time between two commands.
const INTERVAL: Instant = 4 * MILLISECOND;
/// Each stream begins with so many entries, which XTRIM removes over time.
const OLD_ENTRIES: u64 = 30;
const START: Id = (OLD_ENTRIES, 0);
/// The COUNT of every read.
const COUNT: usize = 3;

type Id = (u64, u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    stream: usize,
    id: Id,
    /// The number of the operation that has added it, if the reply has its fields.
    job: Option<usize>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Verb {
    Add,
    /// With the cursor of each stream.
    Read([Id; 2]),
    Deliver,
    Acknowledge(Entry),
    Claim,
    Trim,
}

#[derive(Debug, PartialEq, Eq)]
enum Ending {
    Unanswered,
    InDoubt,
    Refused,
    Done(Instant, Vec<Entry>),
}

#[derive(Debug)]
struct Operation {
    verb: Verb,
    streams: Range<usize>,
    began: Instant,
    ending: Ending,
}

impl Operation {
    fn precedes(&self, other: &Self) -> bool {
        matches!(self.ending, Ending::Done(at, _) if at < other.began)
    }

    fn entries(&self) -> &[Entry] {
        if let Ending::Done(_, entries) = &self.ending { entries } else { &[] }
    }
}

/// The clients of streams, and all that they did.
#[derive(Default)]
pub(super) struct StreamClients {
    /// By node and index: the client, and its last operation.
    clients: BTreeMap<(usize, usize), (usize, usize)>,
    operations: Vec<Operation>,
    cursors: [Id; 2],
    unacknowledged: Vec<Entry>,
}

/// The ids in a reply. They are of this stream until the reply names another.
fn entries_in(reply: &str, mut stream: usize) -> Vec<Entry> {
    let mut entries: Vec<Entry> = Vec::new();
    for word in reply.split_whitespace() {
        stream = KEYS.iter().position(|key| *key == word).unwrap_or(stream);
        if let Some(id) = word.split_once('-').and_then(|(ms, sequence)| ms.parse().ok().zip(sequence.parse().ok())) {
            entries.push(Entry { stream, id, job: None });
        } else if let (Ok(job), Some(last)) = (word.parse(), entries.last_mut()) {
            last.job = Some(job);
        }
    }
    entries
}

fn text((ms, sequence): Id) -> String {
    format!("{ms}-{sequence}")
}

impl StreamClients {
    /// Draws the next operation, and returns its command.
    fn begin(&mut self, now: Instant, random: &mut Random) -> String {
        let (number, first) = (self.operations.len(), random.index(KEYS.len()));
        let streams = first..if random.one_in(2) { KEYS.len() } else { first + 1 };
        let (key, consumer) = (KEYS[first], random.index(3));
        let block = random.pick(&["", "BLOCK 3 ", "BLOCK 100 "]);
        let read = format!("COUNT {COUNT} {block}STREAMS {}", KEYS[streams.clone()].join(" "));
        let (verb, command) = match random.weighted(&[30, 20, 15, 15, 4, 2]) {
            0 => (Verb::Add, format!("XADD {key} * job {number}")),
            1 => (
                Verb::Read(self.cursors),
                format!("XREAD {read} {}", self.cursors.map(text)[streams.clone()].join(" ")),
            ),
            2 => (Verb::Deliver, format!("XREADGROUP GROUP g c{consumer} {read}{}", " >".repeat(streams.len()))),
            3 if let Some(entry) = self.unacknowledged.pop() => {
                (Verb::Acknowledge(entry), format!("XACK {} g {}", KEYS[entry.stream], text(entry.id)))
            }
            3 | 4 => (Verb::Claim, format!("XAUTOCLAIM {key} g c{consumer} 50 0 COUNT {COUNT}")),
            _ => (Verb::Trim, format!("XTRIM {key} MINID {}", OLD_ENTRIES.min(number as u64 / 10))),
        };
        self.operations.push(Operation { verb, streams, began: now, ending: Ending::Unanswered });
        command
    }

    pub(super) fn on_reply(&mut self, number: usize, reply: &[u8], now: Instant) {
        let (operation, reply) = (&mut self.operations[number], String::from_utf8_lossy(reply));
        assert!(!reply.starts_with("-NOGROUP") && !reply.starts_with("-WRONGTYPE"), "{operation:?} gets {reply}");
        operation.ending = match reply.strip_prefix('-') {
            Some(error) if error.starts_with("INDOUBT") => Ending::InDoubt,
            Some(_) => Ending::Refused,
            None => Ending::Done(now, entries_in(&reply, operation.streams.start)),
        };
        for entry in operation.entries() {
            match operation.verb {
                Verb::Read(_) => self.cursors[entry.stream] = entry.id.max(self.cursors[entry.stream]),
                Verb::Deliver => self.unacknowledged.push(*entry),
                _ => {}
            }
        }
    }

    fn add_of(&self, entry: &Entry) -> &Operation {
        &self.operations[entry.job.expect("XRANGE shows the fields")]
    }

    fn check_adds(&self, stream: usize, log: &[Entry]) -> Result<(), Violation> {
        let mut jobs = BTreeSet::new();
        for (at, entry) in log.iter().enumerate() {
            let add = self.add_of(entry);
            if !jobs.insert(entry.job) || add.ending == Ending::Refused {
                return broken(format!("{entry:?} was added twice, or although it was refused"));
            }
            if let Some(other) = log[..at].iter().find(|other| other.id >= entry.id || add.precedes(self.add_of(other)))
            {
                return broken(format!("{entry:?} is out of order behind {other:?}"));
            }
        }
        for (number, operation) in self.operations.iter().enumerate() {
            for entry in operation.entries().iter().filter(|entry| entry.stream == stream) {
                let job = entry.job.or((operation.verb == Verb::Add).then_some(number));
                if job.is_some() && !log.contains(&Entry { job, ..*entry }) {
                    return broken(format!("{entry:?} is lost after {operation:?}"));
                }
            }
        }
        Ok(())
    }

    fn check_reads(&self, stream: usize, log: &[Entry]) -> Result<(), Violation> {
        for read in self.operations.iter().filter(|read| read.streams.contains(&stream)) {
            let (Verb::Read(cursors), Ending::Done(..)) = (&read.verb, &read.ending) else { continue };
            let shown: Vec<_> = read.entries().iter().copied().filter(|entry| entry.stream == stream).collect();
            let ahead = &log[log.partition_point(|entry| entry.id <= cursors[stream])..];
            let is_stale =
                |unread: &[Entry]| shown.len() < COUNT && unread.iter().any(|it| self.add_of(it).precedes(read));
            if ahead.strip_prefix(&shown[..]).is_none_or(is_stale) {
                return broken(format!("{read:?} misses some of {:?}", &ahead[..ahead.len().min(COUNT)]));
            }
        }
        Ok(())
    }

    /// A last XREADGROUP has delivered the entries `drained`.
    fn check_group(&self, log: &[Entry], drained: &[Entry], pending: &[Entry]) -> Result<(), Violation> {
        let with_verb = |verb: Verb| self.operations.iter().filter(move |operation| operation.verb == verb);
        let is_in_doubt = |operation: &&Operation| matches!(operation.ending, Ending::InDoubt | Ending::Unanswered);
        let mut delivered = BTreeSet::new();
        if let Some(entry) =
            with_verb(Verb::Deliver).flat_map(Operation::entries).chain(drained).find(|it| !delivered.insert(*it))
        {
            return broken(format!("{entry:?} was delivered twice"));
        }
        let unseen: Vec<_> = log.iter().filter(|entry| !delivered.contains(entry)).collect();
        if unseen.len() > COUNT * with_verb(Verb::Deliver).filter(is_in_doubt).count() {
            return broken(format!("no consumer got {unseen:?}"));
        }
        for entry in log {
            let acknowledgement = with_verb(Verb::Acknowledge(*entry)).next();
            let must_be_pending = acknowledgement.is_none_or(|it| it.ending == Ending::Refused);
            if acknowledgement.filter(is_in_doubt).is_none()
                && must_be_pending != pending.iter().any(|it| it.id == entry.id)
            {
                return broken(format!("XPENDING is wrong about {entry:?} after {acknowledgement:?}"));
            }
        }
        Ok(())
    }
}

impl World {
    pub(super) fn with_streams(seed: u64, options: &Options) -> Self {
        let drawn = Shape::draw(seed, mixed_kinds(options.kinds));
        let shape = Shape { has_collections: true, has_small_pages: !seed.is_multiple_of(3), ..drawn };
        Self::with_shape(seed, shape, options)
    }

    pub(super) fn run_streams(&mut self) -> Result<(), Violation> {
        let mut random = Random::new(self.seed, Consumer::Workload, RANDOM_INDEX);
        for key in KEYS {
            let adds: String = (1..=OLD_ENTRIES).map(|ms| format!("XADD {key} {ms} old entry; ")).collect();
            self.script(0, &format!("MULTI; {adds}XGROUP CREATE {key} g $; EXEC"))?;
        }
        self.streams.cursors = [START; 2];
        self.clients.active = self.now..self.now + self.shape.duration;
        self.schedule_faults();
        while self.now < self.clients.active.end {
            let serving = self.serving_nodes();
            if !serving.is_empty() {
                self.send_to_stream((*random.pick(&serving), random.index(CLIENTS_PER_NODE)), &mut random);
            }
            self.run_until(self.now + random.waiting(INTERVAL))?;
        }
        self.heal()?;
        for operation in &self.streams.operations {
            self.tally.requests += 1;
            match operation.ending {
                Ending::Done(..) => self.tally.acknowledged += 1,
                Ending::Refused => self.tally.refused += 1,
                Ending::InDoubt | Ending::Unanswered => self.tally.in_doubt += 1,
            }
        }
        self.tally.virtual_ms = self.now / MILLISECOND;
        let node = self.serving_nodes()[0];
        for (stream, key) in KEYS.into_iter().enumerate() {
            let mut ask = |command: String| self.script(node, &command).map(|reply| entries_in(&reply, stream));
            let log = ask(format!("XRANGE {key} ({} +", text(START)))?;
            let drained = ask(format!("XREADGROUP GROUP g last STREAMS {key} >"))?;
            let pending = ask(format!("XPENDING {key} g - + 100000"))?;
            self.streams.check_adds(stream, &log)?;
            self.streams.check_reads(stream, &log)?;
            self.streams.check_group(&log, &drained, &pending)?;
        }
        Ok(())
    }

    fn send_to_stream(&mut self, place: (usize, usize), random: &mut Random) {
        let known = self.streams.clients.get(&place).copied().filter(|(client, _)| self.clients.is_connected(*client));
        if known.is_some_and(|(_, last)| self.streams.operations[last].ending == Ending::Unanswered) {
            return;
        }
        let (number, command) = (self.streams.operations.len(), self.streams.begin(self.now, random));
        let client = known.map_or_else(|| self.add_visitor(place.0).0, |(client, _)| client);
        self.streams.clients.insert(place, (client, number));
        self.send_command(client, &command, Purpose::Stream(number));
    }
}
