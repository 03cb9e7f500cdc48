//! SCAN, KEYS and RANDOMKEY on one core. They walk the index and read the names from its records (`window`), because keys are
//! not held in memory. If a pattern begins with a prefix that has an ordered index, whole partitions come from there.
//!
//! A cursor is a partition and the upper bits of a key's hash, so it stays valid across writes and restarts. A key that
//! shares those bits with the last key may be returned twice, but is never left out.
//!
//! In a cluster a walk visits the partitions that its request names, or else those that this core covers. A key is
//! returned if one of its siblings has a value.
//!
//! Invariant: every cursor is greater than the one before, so every iteration ends.

mod window;

use std::collections::VecDeque;

use annulus_base::bytes::{put_bytes, put_varint};
use annulus_engine::record::RecordRef;
use annulus_engine::{Disk, Engine, KeyRange, RangeQuery, ScanEntry};
use annulus_net::resp::{Protocol, writer};
use annulus_object::mutation::{Mutation, mutated};
use annulus_object::value;
use annulus_object::value::transaction::{Image, Intent};
use annulus_object::{Database, encode_object};

use super::engine_key::Fetched;
use super::readings::Readings;
use super::request::{Reply, ReplyTo, Request};
use super::stored_intents::StoredIntents;
use super::transaction::outcome_cache::OutcomeCache;
use crate::commands::backup::wire;
use crate::commands::consistency::Count;
use crate::commands::data::parse_integer;
use crate::commands::read_object::{Folded, ReadObject};
use crate::commands::table::{Command, Row};
use crate::commands::{glob, scan_options};
use crate::limits;
use crate::node::slot;
use crate::node::view::coverage::{CursorForm, PartitionSet, Position};
use crate::shard::core::Core;
use crate::shard::slab::Slab;
use window::{Window, WindowRead};

/// KEYS collects the entries of so many bytes of records before it reads them.
const WINDOW_BYTES_MAX: usize = 4 << 20;

/// The parts of a core that a walk reads.
pub(super) struct ListedStore<'a, D: Disk> {
    engine: &'a mut Engine<D>,
    readings: &'a mut Readings,
    intents: &'a StoredIntents,
    outcomes: &'a OutcomeCache,
}

impl<'a, D: Disk> ListedStore<'a, D> {
    pub(super) fn new(
        engine: &'a mut Engine<D>,
        readings: &'a mut Readings,
        intents: &'a StoredIntents,
        outcomes: &'a OutcomeCache,
    ) -> Self {
        Self { engine, readings, intents, outcomes }
    }
}

/// The walks in progress.
#[derive(Default)]
pub struct Scans {
    walks: Slab<Scan>,
    /// Reads that wait because too many are in flight.
    waiting_reads: VecDeque<(u32, WindowRead)>,
}

impl Scans {
    /// Whether no walk is in progress.
    #[cfg(test)]
    pub fn is_empty(&self) -> bool {
        self.walks.is_empty()
    }
}

/// Flags a request's partition field as the end of a walk. The bit is free: there are at most 16384 partitions.
const STEP: u16 = 1 << 15;

/// Encodes the partition field of a SCAN step. The step walks up to partition `end`, exclusive, regardless of coverage,
/// and returns cursor 0 when it gets there.
pub fn step_until(end: u32) -> u16 {
    assert!(end > 0 && end < u32::from(STEP), "a walk ends behind a partition");
    STEP | u16::try_from(end).expect("at most 16384 partitions")
}

/// The inverse of [`step_until`]; `None` for any other SCAN.
pub fn step_end(partition: u16) -> Option<u32> {
    (partition & STEP != 0).then(|| u32::from(partition & !STEP))
}

/// As the TYPE of a step, it asks for all keys that are not purged: a node whose clock is behind still shows an expired one.
pub(in crate::shard) const UNPURGED: &str = "dyn.unpurged";

/// Whether a command walks over keys; its request names none.
pub fn is_scan(row: &Row) -> bool {
    matches!(
        row.command(),
        Some(
            Command::Scan
                | Command::Keys
                | Command::DynRange
                | Command::DynBackupKeys
                | Command::DynBackupVersions
                | Command::RandomKey
                | Command::ClusterCountKeysInSlot
                | Command::ClusterGetKeysInSlot
        )
    )
}

/// The partitions that a walk is limited to. A step of a SCAN has an explicit end instead.
fn listed_by(core: &Core, request: &Request<'_>) -> Option<PartitionSet> {
    let named = match request.command() {
        Command::Keys => request.args.get(2),
        Command::RandomKey => request.args.get(1),
        Command::DynBackupKeys => return None,
        _ if step_end(request.partition).is_some() => return None,
        _ => None,
    };
    PartitionSet::of_part(named.copied(), core.cluster.coverage.as_ref())
}

/// Whether a record's key exists with the wanted type: if its intent is rolled back, and if that is committed.
fn is_listed(record: &RecordRef<'_>, of_type: Option<&str>, now_ms: u64, outcomes: &OutcomeCache) -> [bool; 2] {
    let has_type = |stored: &[u8]| of_type.is_none_or(|name| value::type_name(stored) == name);
    if !record.is_typed() {
        return [record.is_shown(now_ms) && has_type(&[]); 2];
    }
    let exists = |bytes: &[u8]| {
        let object = ReadObject::new(bytes, now_ms);
        let folded = Folded::of(&object, now_ms);
        object.with(folded.as_ref()).visible().and_then(|visible| visible.value).is_some_and(has_type)
    };
    let mut bytes = Vec::new();
    encode_object(&record.context(), record.siblings(), &mut bytes);
    match Intent::find(&bytes) {
        Some((dot, intent)) if !mutated(Mutation::ListingShowsIntent) => {
            let decided = outcomes.decided_image(intent.batch());
            [Image::Before, Image::After].map(|image| exists(&intent.resolve(&bytes, dot, decided.unwrap_or(image))))
        }
        _ => [exists(&bytes); 2],
    }
}

/// After so many samples without a value, such as intents that delete, RANDOMKEY walks to the first key.
const RANDOM_ATTEMPTS_MAX: u32 = 64;

/// One walk.
struct Scan {
    kind: Kind,
    to: ReplyTo,
    protocol: Protocol,
    /// Only keys of this database.
    database: Database,
    pattern: Option<Vec<u8>>,
    /// The keys with the pattern's literal prefix, while an ordered index may have them.
    range: Option<KeyRange>,
    /// Only keys of this slot.
    slot: Option<u16>,
    /// Only keys of this type.
    of_type: Option<&'static str>,
    lists_expired: bool,
    position: Position,
    /// The position of the cursor that the client sent.
    began: Position,
    /// The end of this core's partition range, exclusive.
    end: u32,
    /// Only these partitions.
    listed: Option<PartitionSet>,
    /// The SCAN returns cursor 0 on reaching `end`, even if further partitions exist.
    ends_walk: bool,
    /// Keys still to look at before the walk pauses.
    budget: usize,
    /// Index entries that one SCAN may still examine, including those of deleted keys.
    looks_left: usize,
    /// Partitions that one SCAN may still finish.
    partitions_left: u32,
    /// RESP bulk strings found so far.
    found: Vec<u8>,
    found_count: usize,
    window: Window,
    /// Attempts of RANDOMKEY that found nothing.
    attempts: u32,
    /// Whether a record that cannot be read fails the walk, and whether one has.
    is_strict: bool,
    has_failed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Scan,
    Keys,
    RandomKey,
    /// CLUSTER COUNTKEYSINSLOT.
    CountSlot,
    /// CLUSTER GETKEYSINSLOT, at most so many.
    SlotKeys(usize),
    /// DYN.BACKUP KEYS, which reads given records and does not walk.
    Names,
}

impl Scan {
    /// A KEYS of all of this core's partitions.
    fn new(core: &Core, request: &Request<'_>, to: ReplyTo) -> Self {
        let owned = core.map.owned(core.number);
        let start = Position { partition: owned.start, hash: 0 };
        Self {
            kind: Kind::Keys,
            to,
            protocol: request.protocol,
            database: request.database,
            pattern: None,
            range: None,
            slot: None,
            of_type: None,
            lists_expired: false,
            position: start,
            began: start,
            end: owned.end,
            listed: listed_by(core, request),
            ends_walk: !core.cluster.is_standalone(),
            budget: usize::MAX,
            looks_left: usize::MAX,
            partitions_left: limits::SCAN_PARTITIONS_MAX,
            found: Vec::new(),
            found_count: 0,
            window: Window::default(),
            attempts: 0,
            // With several replicas, another one lists the key. `PR 0` asks for whatever can be read.
            is_strict: core.cluster.view.copies == 1
                && request.command() != Command::RandomKey
                && request.asker.consistency.said(Count::Pr) != Some(0),
            has_failed: false,
        }
    }

    /// The encoding of the cursors that it takes and returns.
    fn form(&self) -> CursorForm {
        if matches!(self.to, ReplyTo::Peer { .. }) { CursorForm::Peer } else { CursorForm::Client }
    }

    fn has_all_wanted(&self) -> bool {
        match self.kind {
            Kind::RandomKey => self.found_count > 0,
            Kind::SlotKeys(most) => self.found_count >= most,
            _ => false,
        }
    }

    /// Whether the reply has reached its size limit.
    fn is_full(&self) -> bool {
        match self.kind {
            Kind::Scan => self.ends_walk && self.found.len() >= limits::SCAN_STEP_BYTES,
            // A longer reply is refused.
            Kind::Keys | Kind::SlotKeys(_) => {
                matches!(self.to, ReplyTo::Peer { .. }) && self.found.len() > limits::REMOTE_REPLY_BYTES_MAX
            }
            Kind::RandomKey | Kind::CountSlot | Kind::Names => false,
        }
    }

    /// Whether it has used its budget, and pauses as soon as its cursor has advanced.
    fn has_enough(&self) -> bool {
        self.budget == 0 || self.looks_left == 0 || self.partitions_left == 0 || self.is_full()
    }

    /// Whether the names of its keys are not enough.
    fn needs_values(&self) -> bool {
        self.of_type.is_some() || self.kind == Kind::Names
    }

    /// Whether it takes further entries of its partition before it reads the window, so that more of them share a read.
    fn widens_window(&self) -> bool {
        let bytes_max = match self.kind {
            Kind::Keys | Kind::CountSlot => WINDOW_BYTES_MAX,
            Kind::Scan => limits::SCAN_STEP_BYTES,
            Kind::RandomKey | Kind::SlotKeys(_) | Kind::Names => 0,
        };
        let is_inside_partition = self.position.hash != 0;
        self.window.has_unread()
            && self.window.bytes() < bytes_max
            && is_inside_partition
            && !self.needs_values()
            && !self.has_enough()
    }

    /// Walks over the one partition of a slot.
    fn walk_slot(&mut self, kind: Kind, request: &Request<'_>) {
        self.kind = kind;
        self.listed = None;
        self.slot = Some(slot::parse(request.args[2]).expect("checked by the core that sent it"));
        self.position = Position { partition: u32::from(request.partition), hash: 0 };
        self.end = self.position.partition + 1;
    }

    /// Adds the matching keys among the loaded records to the reply.
    fn take_records(&mut self, now_ms: u64, outcomes: &OutcomeCache) {
        let now_ms = if self.lists_expired { 0 } else { now_ms };
        for record in self.window.take_records() {
            if self.kind == Kind::Names {
                wire::put_hash(&mut self.found, record.view().hash());
                put_varint(&mut self.found, record.view().total_bytes() as u64);
                put_bytes(&mut self.found, record.key());
                continue;
            }
            let (database, key) = Database::split(record.key());
            let matches = self.pattern.as_ref().is_none_or(|pattern| glob::matches(pattern, key));
            let in_slot = self.slot.is_none_or(|slot| slot == slot::of_key(key)) && database == self.database;
            if matches && in_slot && !self.has_all_wanted() {
                self.add(key, is_listed(&record.view(), self.of_type, now_ms, outcomes));
            }
        }
    }

    /// Adds a key that exists before or after its intent. A cluster's listing reads a key that it gets twice.
    fn add(&mut self, key: &[u8], [before, after]: [bool; 2]) {
        let times = match self.kind {
            _ if mutated(Mutation::ListingMissesCommit) => usize::from(before),
            _ if self.lists_expired => usize::from(before || after),
            Kind::Scan | Kind::Keys if self.ends_walk && before != after => 2,
            _ => usize::from(before),
        };
        self.found_count += times;
        if self.kind != Kind::CountSlot {
            (0..times).for_each(|_| writer::bulk(&mut self.found, key));
        }
    }

    /// The walk of a command for which [`is_scan`] is true. The error is the reply.
    fn of(core: &Core, request: &Request<'_>, to: ReplyTo) -> Result<Self, &'static str> {
        let mut scan = Self::new(core, request, to);
        match request.row.command() {
            Some(Command::Scan) => {
                let options = scan_options::parse(request.args).expect("checked by the core that sent it");
                scan.kind = Kind::Scan;
                scan.pattern = options.pattern.map(|pattern| glob::simplified(pattern).into_owned());
                scan.lists_expired = request.args.ends_with(&[b"TYPE", UNPURGED.as_bytes()]);
                scan.of_type = if scan.lists_expired { None } else { scan_options::wanted_type(request.args) };
                scan.budget = options.count;
                scan.looks_left = options.count.max(limits::SCAN_LOOKS);
                if options.cursor != 0 {
                    scan.position = Position::from_cursor(options.cursor, core.map.partitions(), scan.form())
                        .expect("checked by the core that sent it");
                }
                scan.began = scan.position;
                if let Some(end) = step_end(request.partition) {
                    assert!(
                        core.map.owned(core.number).contains(&scan.position.partition),
                        "a step of a walk is sent to the core that has it"
                    );
                    scan.end = end;
                    scan.ends_walk = true;
                }
            }
            Some(Command::Keys) => {
                scan.pattern = (request.args[1] != b"*").then(|| glob::simplified(request.args[1]).into_owned());
            }
            Some(Command::RandomKey) => scan.kind = Kind::RandomKey,
            Some(Command::ClusterCountKeysInSlot) => scan.walk_slot(Kind::CountSlot, request),
            Some(Command::ClusterGetKeysInSlot) => {
                let most = parse_integer(request.args[3]).and_then(|most| usize::try_from(most).ok());
                scan.walk_slot(Kind::SlotKeys(most.ok_or("ERR Invalid number of keys")?), request);
            }
            other => unreachable!("{other:?} is no walk, and its request has no key"),
        }
        Ok(scan)
    }

    /// Sets the range of a walk whose pattern has a literal prefix. The engine counts each iteration once: when it
    /// reaches this core's first partition.
    fn note_prefix<D: Disk>(&mut self, core: &Core, engine: &mut Engine<D>) {
        let prefix = glob::literal_prefix(self.pattern.as_deref().unwrap_or_default());
        if prefix.is_empty() || self.of_type.is_some() {
            return;
        }
        let range = self.range.insert(KeyRange::of_prefix(self.database, prefix));
        let first = if core.cluster.is_standalone() { None } else { core.cluster.coverage().next(0) };
        let is_listed = first.zip(self.listed.as_ref()).is_none_or(|(first, listed)| listed.contains(first));
        let first = first.map_or(core.map.owned(core.number).start, u32::from);
        if is_listed && self.position <= Position::at(first) && first < self.end {
            engine.note_prefix_scan(range);
        }
    }

    /// Takes the matches of the next partitions from an ordered index. `None` if the next partition must be walked.
    fn take_from_index<D: Disk>(&mut self, core: &Core, store: &mut ListedStore<'_, D>) -> Option<Position> {
        if self.position.hash != 0 {
            return None;
        }
        let range = self.range.take()?;
        let sizes = store.engine.range_sizes(&range)?;
        let range = self.range.insert(range);
        let is_covered = |partition| self.listed.as_ref().is_none_or(|listed| listed.contains(partition));
        let from = u16::try_from(self.position.partition).expect("partitions are at most 16384");
        let sizes = &sizes[(self.position.partition - core.map.owned(core.number).start) as usize..];
        let mut end = from;
        let mut names = 0;
        while u32::from(end) < self.end && names < self.budget.max(1) {
            let size = if is_covered(end) { sizes[usize::from(end - from)] } else { 0 };
            if self.kind == Kind::Scan && size > limits::SCAN_INDEXED_KEYS_MAX {
                break;
            }
            end += 1;
            names += size;
        }
        if end == from {
            return None;
        }
        let is_wanted = &|partition| (from..end).contains(&partition) && is_covered(partition);
        let query = RangeQuery { range, is_wanted, is_reverse: false, count: usize::MAX, bytes_max: usize::MAX };
        let undecided = store.intents.undecided_keys(self.database);
        for key in store.engine.keys_in_range(&query, core.now.unix_ms).ok()? {
            if self.pattern.as_ref().is_none_or(|pattern| glob::matches(pattern, &key)) {
                self.add(&key, [true, !undecided.contains(&key[..])]);
            }
        }
        self.budget = self.budget.saturating_sub(names);
        Some(Position::at(end.into()))
    }

    /// The next batch of entries and the position after it. Returns no entries when the walk is over or has used its
    /// budget.
    fn next_entries<D: Disk>(
        &mut self,
        core: &mut Core,
        store: &mut ListedStore<'_, D>,
    ) -> (Option<Vec<ScanEntry>>, Option<Position>) {
        if self.has_all_wanted() {
            return (None, None);
        }
        if self.kind == Kind::RandomKey && self.attempts < RANDOM_ATTEMPTS_MAX {
            self.attempts += 1;
            let is_listed = |partition| self.listed.as_ref().is_none_or(|listed| listed.contains(partition));
            let random = core.next_random();
            let now_ms = core.now.unix_ms;
            let entry = store.engine.random_entry(self.database, random, now_ms, is_listed);
            return (entry.map(|entry| vec![entry]), None);
        }
        // A client that got the same cursor back would loop for ever.
        if self.has_enough() && self.position.floor(self.form()) > self.began {
            let position = self.position;
            return (None, (position.partition < self.end).then_some(position));
        }
        if let Some(listed) = &self.listed {
            let next = listed.next(self.position.partition).map_or(self.end, u32::from);
            if next != self.position.partition {
                self.position = Position::at(next);
            }
        }
        let Position { partition, hash } = self.position;
        if partition >= self.end {
            return (None, None);
        }
        let scanned = u16::try_from(partition).expect("partitions are at most 16384");
        if !store.engine.may_have_keys_of(scanned, self.database) {
            return (Some(Vec::new()), Some(Position::at(partition + 1)));
        }
        if let Some(next) = self.take_from_index(core, store) {
            return (Some(Vec::new()), Some(next));
        }
        let most = self.budget.clamp(1, limits::SCAN_READS_MAX);
        let engine = &mut *store.engine;
        let mut batch = if self.lists_expired {
            engine.scan_unpurged(scanned, hash, most)
        } else {
            engine.scan(scanned, hash, most, core.now.unix_ms)
        };
        // Entries of other databases are neither read nor counted.
        batch.entries.retain(|entry| engine.may_be_of(entry, self.database));
        self.budget = self.budget.saturating_sub(batch.entries.len());
        self.looks_left = self.looks_left.saturating_sub(most.min(engine.entries_in(scanned) as usize));
        if self.kind == Kind::Scan && batch.next.is_none() {
            // Partitions without keys cost little, but not nothing.
            self.partitions_left -= 1;
        }
        let next = match batch.next {
            Some(hash) => Position { partition, hash },
            None => Position::at(partition + 1),
        };
        assert!(next > self.position, "a walk moves on with every step, so every chain of cursors ends");
        (Some(batch.entries), Some(next))
    }

    fn write_reply(self, core: &Core, next: Option<Position>, out: &mut Vec<u8>) {
        assert_eq!(self.window.bytes(), 0, "a walk ends when it has looked at all its entries");
        match self.kind {
            _ if self.has_failed => {
                let node = core.cluster.view.own;
                let advice = "`annulus admin scrub now` and `scrub places` find it";
                writer::error(out, &format!("ERR node {node} cannot read a record: {advice}"));
            }
            Kind::RandomKey if self.found_count == 0 => writer::null(out, self.protocol),
            Kind::RandomKey => out.extend_from_slice(&self.found),
            Kind::Names => writer::bulk(out, &self.found),
            Kind::CountSlot => {
                writer::integer(out, i64::try_from(self.found_count).expect("keys are counted in i64"));
            }
            Kind::Keys | Kind::SlotKeys(_) => {
                writer::array_header(out, self.found_count);
                out.extend_from_slice(&self.found);
            }
            Kind::Scan => {
                let cursor = match next {
                    Some(next) => next.cursor(self.form()),
                    // Past this core's last partition the walk continues at the next core's first, or is over.
                    None if self.end < core.map.partitions() && !self.ends_walk => {
                        Position::at(self.end).cursor(self.form())
                    }
                    None => 0,
                };
                writer::array_header(out, 2);
                writer::bulk(out, cursor.to_string().as_bytes());
                writer::array_header(out, self.found_count);
                out.extend_from_slice(&self.found);
            }
        }
    }
}

impl Scans {
    /// Starts the walk of a command for which [`is_scan`] is true.
    pub(super) fn start<D: Disk>(
        &mut self,
        core: &mut Core,
        store: &mut ListedStore<'_, D>,
        request: &Request<'_>,
        to: ReplyTo,
        out: &mut Vec<u8>,
    ) -> Reply {
        match Scan::of(core, request, to) {
            Ok(mut scan) => {
                scan.note_prefix(core, store.engine);
                let number = self.walks.insert(scan);
                self.step(core, store, number, Vec::new(), out)
            }
            Err(text) => {
                writer::error(out, text);
                Reply::Ready
            }
        }
    }

    /// Adds the walk of DYN.BACKUP KEYS, which returns the names in the entries of its first step.
    pub(super) fn add_naming(&mut self, core: &Core, request: &Request<'_>, to: ReplyTo) -> u32 {
        self.walks.insert(Scan { kind: Kind::Names, end: 0, is_strict: true, ..Scan::new(core, request, to) })
    }

    /// Looks at these entries and the next ones, until records must be read or the walk is over: then its reply is in `out`.
    pub(super) fn step<D: Disk>(
        &mut self,
        core: &mut Core,
        store: &mut ListedStore<'_, D>,
        number: u32,
        mut entries: Vec<ScanEntry>,
        out: &mut Vec<u8>,
    ) -> Reply {
        let scan = self.walks.get_mut(number);
        loop {
            for entry in entries {
                scan.window.add(entry, scan.needs_values());
            }
            if !scan.widens_window() {
                for read in scan.window.next_reads() {
                    // A walk waits for room, so that no key is left out.
                    if !read.start(number, store.engine, store.readings) {
                        self.waiting_reads.push_back((number, read));
                    }
                }
                if scan.window.is_reading() {
                    return Reply::Later;
                }
                scan.take_records(core.now.unix_ms, store.outcomes);
            }
            let (next_entries, next) = scan.next_entries(core, store);
            let Some(next_entries) = next_entries else {
                self.walks.remove(number).write_reply(core, next, out);
                return Reply::Ready;
            };
            entries = next_entries;
            scan.position = next.unwrap_or(scan.position);
        }
    }

    /// Starts the reads that waited because too many were in flight.
    #[inline]
    pub(super) fn retry_reads<D: Disk>(&mut self, engine: &mut Engine<D>, readings: &mut Readings) {
        while let Some((scan, read)) = self.waiting_reads.front()
            && read.start(*scan, engine, readings)
        {
            self.waiting_reads.pop_front();
        }
    }

    /// Takes a record that was read from disk. Returns the destination of the walk's reply if it can take its next step.
    pub(super) fn on_read(&mut self, core: &Core, number: u32, place: usize, result: &Fetched) -> Option<ReplyTo> {
        let scan = self.walks.get_mut(number);
        match scan.window.on_read(place, result) {
            None => {}
            Some(_) if scan.is_strict && !scan.lists_expired => scan.has_failed = true,
            Some(error) => {
                tracing::warn!(core = core.number, %error, "a key was left out of a scan: its record cannot be read");
            }
        }
        (!scan.window.is_reading()).then_some(scan.to)
    }
}
