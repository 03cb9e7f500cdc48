//! Builds a run's footer, while its records are copied, and its trailer.
//!
//! Entries are bucketed by hash, so that no single sort takes long. This module writes no file: the caller appends the
//! bytes after the records.
//!
//! Invariants: every noted record is in the footer once; the trailer's lengths match the encoded bytes.

use std::collections::BTreeMap;

use annulus_object::{Actor, Clock, Database, Version, value};

use super::{
    ENTRY_BYTES, FORMAT_CUMULATIVE, FORMAT_DATABASES, FORMAT_ENDS, FORMAT_PLAIN, FORMAT_SIBLINGS, FORMAT_TRANSACTIONAL,
    FORMAT_TYPED, FORMAT_VALUE_DOTS, FooterEntry, PartitionFileHeader, RUN_BLOCK_BYTES, Replayed, TRAILER_BYTES,
    Trailer,
};
use crate::disk::buffer::AlignedBuffer;
use crate::format::record::{Kind, RecordRef};
use crate::index::{
    ACTOR_IN_SIDE_TABLE, ActorTable, Entry, Flags, IndexHash, PackedEntry, Place, fast_range, size_class,
};

/// Set in the clock of a sibling's dot if the sibling is a tombstone.
pub(super) const SIBLING_DELETES: u64 = 1 << 63;
/// Set in an extra's `has_actor` word if purge times follow.
pub(super) const HAS_PURGE_TIMES: u32 = 2;
/// The position of the key's database number in the `has_actor` word.
pub(super) const DATABASE_SHIFT: u32 = 8;
/// Set in a sibling's purge time field if the version has no purge time and the field holds its expiry time.
pub(super) const ONLY_EXPIRES: u64 = 1 << 63;
/// A bucket doubles up to this size. Then it grows by an eighth, because a footer may list most of a core's records.
const DOUBLED_ENTRIES: usize = 256;

/// The fields of a record that do not fit into its entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct OwnedExtra {
    expires_at_ms: u64,
    /// The purge time of a single version.
    ends_at_ms: u64,
    actor: Option<(Actor, Clock)>,
    context: Vec<(Actor, Clock)>,
    /// `None` for a single version.
    siblings: Option<Vec<Version>>,
    database: Database,
}

/// The extra of most pages. A large collection has all its pages in one partition, so a footer keeps no copy for each.
static HIDDEN: OwnedExtra = OwnedExtra {
    expires_at_ms: 0,
    ends_at_ms: 0,
    actor: None,
    context: Vec::new(),
    siblings: None,
    database: Database::HIDDEN,
};

impl OwnedExtra {
    fn has_ends(&self) -> bool {
        self.ends_at_ms > 0 || self.siblings.iter().flatten().any(|version| end_of(version) > 0)
    }
}

/// Encodes a sibling's purge time or, if it has none, its expiry time.
fn end_of(version: &Version) -> u64 {
    match (version.ends_at_ms, version.expires_at_ms) {
        (0, 0) => 0,
        (0, expires_at_ms) => expires_at_ms | ONLY_EXPIRES,
        (ends_at_ms, _) => ends_at_ms,
    }
}

/// The footer of a run that is being written.
pub struct FooterBuilder {
    buckets: Vec<Vec<PackedEntry>>,
    /// Total capacity of the buckets, cached because a compaction needs it for every record.
    room: usize,
    actors: ActorTable,
    /// An entry with [`Flags::EXTRA`] that is not listed has [`HIDDEN`].
    extras: BTreeMap<IndexHash, OwnedExtra>,
    entries: u32,
    tombstones: u32,
    has_siblings: bool,
    has_value_dots: bool,
    has_ends: bool,
    has_databases: bool,
    has_typed: bool,
    has_cumulative: bool,
    has_transactional: bool,
    tells_expiry: bool,
    clocks: Option<(Clock, Clock)>,
}

/// The fields of the trailer that follow from the footer.
pub(crate) struct Encoded {
    pub(crate) format: u32,
    pub(crate) entries: u32,
    pub(crate) tombstones: u32,
    pub(crate) actors: u32,
    pub(crate) extra_bytes: u64,
    pub(crate) footer_bytes: usize,
    pub(crate) footer_crc: u32,
    pub(crate) clocks: (Clock, Clock),
}

impl FooterBuilder {
    /// An empty footer, with buckets sized for `expected` entries.
    pub fn new(expected: usize) -> Self {
        const BUCKET_ENTRIES: usize = 2048;
        Self {
            buckets: vec![Vec::new(); (expected / BUCKET_ENTRIES).max(1)],
            room: 0,
            actors: ActorTable::new(),
            extras: BTreeMap::new(),
            entries: 0,
            tombstones: 0,
            has_siblings: false,
            has_value_dots: false,
            has_ends: false,
            has_databases: false,
            has_typed: false,
            has_cumulative: false,
            has_transactional: false,
            tells_expiry: false,
            clocks: None,
        }
    }

    /// Also records the expiry of siblings that have no purge time. Releases that do not know purge times reject such a
    /// run.
    pub fn tell_expiry(&mut self) {
        self.tells_expiry = true;
    }

    /// Adds the record at `offset` of the file. It must not be a flush marker (asserted).
    pub fn note(&mut self, record: &RecordRef<'_>, offset: u64) {
        assert!(record.kind() != Kind::Mark, "flush markers stay in the log");
        let (dot, floor) = (record.dot(), record.floor());
        let (actor_slot, actor) = match self.actors.intern(dot.actor, floor) {
            Ok(slot) => (slot, None),
            Err(_) => (ACTOR_IN_SIDE_TABLE, Some((dot.actor, floor))),
        };
        let context: Vec<_> = record.context_entries().collect();
        let has_siblings = record.kind() == Kind::Siblings;
        let expiry = |expires_at_ms: u64| if self.tells_expiry { expires_at_ms } else { 0 };
        let version = |version: Version| Version { expires_at_ms: expiry(version.expires_at_ms), ..version };
        let siblings = || record.siblings().map(|sibling| version(Version::of(&sibling))).collect();
        let siblings = has_siblings.then(siblings);
        self.has_siblings |= has_siblings;
        self.has_value_dots |= record.has_value_dots();
        let (expires_at_ms, ends_at_ms) = (record.expires_at_ms(), record.single_ends_at_ms());
        let database = record.database();
        let extra = OwnedExtra { expires_at_ms, ends_at_ms, actor, context, siblings, database };
        self.has_ends |= extra.has_ends();
        if record.is_typed() {
            self.has_typed = true;
            self.has_cumulative |= record.siblings().any(|it| it.value.is_some_and(value::is_cumulative));
            self.has_transactional |= record.siblings().any(|it| it.value.is_some_and(value::needs_protocol_10));
        }
        self.has_databases |= database != Database::ZERO;
        let mut flags = if record.deletes() { Flags::TOMBSTONE } else { Flags::NONE };
        if has_siblings {
            flags = flags.with(Flags::SIBLINGS);
        }
        if expires_at_ms != 0 && record.has_field_expiries() {
            flags = flags.with(Flags::FIELD_EXPIRIES);
        }
        let hash = IndexHash::of(record.hash());
        if extra != OwnedExtra::default() {
            flags = flags.with(Flags::EXTRA);
            if extra != HIDDEN {
                self.extras.insert(hash, extra);
            }
        }
        assert!(record.oldest_clock() <= dot.clock, "the record's dot is the newest of its versions");
        let place = Place::at(0, offset);
        let size_class = size_class(record.total_bytes());
        let entry = Entry { hash, clock: dot.clock, actor_slot, place, size_class, flags };
        let bucket = fast_range(hash.high, self.buckets.len());
        let bucket = &mut self.buckets[bucket];
        self.room -= bucket.capacity();
        if bucket.len() == bucket.capacity() && bucket.len() >= DOUBLED_ENTRIES {
            bucket.reserve_exact(bucket.len() / 8);
        }
        bucket.push(entry.pack());
        self.room += bucket.capacity();
        self.entries += 1;
        self.tombstones += u32::from(flags.contains(Flags::TOMBSTONE));
        let (min, max) = self.clocks.unwrap_or((dot.clock, dot.clock));
        self.clocks = Some((min.min(record.oldest_clock()), max.max(dot.clock)));
    }

    /// Entries so far.
    pub fn entries(&self) -> u32 {
        self.entries
    }

    /// Memory in use.
    pub fn memory_bytes(&self) -> usize {
        self.room * ENTRY_BYTES + self.extras.len() * (size_of::<(IndexHash, OwnedExtra)>() + 32)
    }

    /// Sorts the entries by their hashes.
    pub(crate) fn sort(&mut self) {
        for bucket in &mut self.buckets {
            bucket.sort_unstable_by_key(PackedEntry::sort_key);
        }
    }

    /// The entries after the first `passed`; sorted after [`FooterBuilder::sort`].
    pub(crate) fn iter_behind(&self, passed: usize) -> impl Iterator<Item = Entry> {
        self.buckets.iter().flatten().skip(passed).map(|entry| entry.unpack())
    }

    fn extra_of(&self, entry: &Entry) -> Option<&OwnedExtra> {
        entry.flags.contains(Flags::EXTRA).then(|| self.extras.get(&entry.hash).unwrap_or(&HIDDEN))
    }

    /// The full metadata of one of the footer's entries.
    pub(crate) fn describe(&self, entry: &Entry) -> FooterEntry {
        let extra = self.extra_of(entry).cloned().unwrap_or_default();
        let OwnedExtra { expires_at_ms, ends_at_ms, actor, context, siblings, database } = extra;
        let (actor, floor) = self.actors.resolve(entry.actor_slot).or(actor).expect("every record has an actor");
        FooterEntry { entry: *entry, actor, floor, expires_at_ms, ends_at_ms, context, siblings, database }
    }

    /// Appends the footer.
    pub(crate) fn encode(&mut self, out: &mut AlignedBuffer) -> Encoded {
        self.sort();
        let start = out.len();
        for entry in self.buckets.iter().flatten() {
            out.extend_from_slice(&entry.to_bytes());
        }
        assert_eq!(out.len() - start, self.entries as usize * ENTRY_BYTES, "the footer has every entry");
        let actors = u16::try_from(self.actors.len()).expect("the actor table is bounded");
        for slot in 0..actors {
            let (actor, floor) = self.actors.resolve(slot).expect("every slot below the length is given out");
            out.extend_from_slice(&actor.raw().to_le_bytes());
            out.extend_from_slice(&floor.raw().to_le_bytes());
        }
        let extras_start = out.len();
        for extra in self.iter_behind(0).filter_map(|entry| self.extra_of(&entry)) {
            encode_extra(extra, out);
        }
        Encoded {
            format: match (self.has_siblings, self.has_value_dots, self.has_ends) {
                _ if self.has_transactional => FORMAT_TRANSACTIONAL,
                _ if self.has_cumulative => FORMAT_CUMULATIVE,
                _ if self.has_typed => FORMAT_TYPED,
                _ if self.has_databases => FORMAT_DATABASES,
                (.., true) => FORMAT_ENDS,
                (_, true, false) => FORMAT_VALUE_DOTS,
                (true, false, false) => FORMAT_SIBLINGS,
                (false, false, false) => FORMAT_PLAIN,
            },
            entries: self.entries,
            tombstones: self.tombstones,
            actors: u32::from(actors),
            extra_bytes: (out.len() - extras_start) as u64,
            footer_bytes: out.len() - start,
            footer_crc: crc32fast::hash(&out.as_slice()[start..]),
            clocks: self.clocks.unwrap_or_default(),
        }
    }
}

fn encode_extra(extra: &OwnedExtra, out: &mut AlignedBuffer) {
    let (actor, floor) = extra.actor.unwrap_or((Actor::from_raw(0), Clock::ZERO));
    out.extend_from_slice(&extra.expires_at_ms.to_le_bytes());
    out.extend_from_slice(&actor.raw().to_le_bytes());
    out.extend_from_slice(&floor.raw().to_le_bytes());
    let has_ends = extra.has_ends();
    let has = u32::from(extra.actor.is_some()) | if has_ends { HAS_PURGE_TIMES } else { 0 };
    let has = has | u32::from(extra.database.number()) << DATABASE_SHIFT;
    out.extend_from_slice(&has.to_le_bytes());
    let context = u32::try_from(extra.context.len()).expect("contexts are bounded");
    out.extend_from_slice(&context.to_le_bytes());
    for (actor, clock) in &extra.context {
        out.extend_from_slice(&actor.raw().to_le_bytes());
        out.extend_from_slice(&clock.raw().to_le_bytes());
    }
    if let Some(siblings) = &extra.siblings {
        let count = u64::try_from(siblings.len()).expect("siblings are countable");
        out.extend_from_slice(&count.to_le_bytes());
        for version in siblings {
            let clock = version.dot.clock.raw() | if version.deletes { SIBLING_DELETES } else { 0 };
            out.extend_from_slice(&version.dot.actor.raw().to_le_bytes());
            out.extend_from_slice(&clock.to_le_bytes());
        }
    }
    match &extra.siblings {
        _ if !has_ends => {}
        None => out.extend_from_slice(&extra.ends_at_ms.to_le_bytes()),
        Some(siblings) => siblings.iter().for_each(|version| out.extend_from_slice(&end_of(version).to_le_bytes())),
    }
}

/// The fields of the trailer that the run's writer decides; see [`Trailer`] for their meaning. The rest follows from
/// the records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RunFields {
    /// The identity of the containing file.
    pub file: PartitionFileHeader,
    /// The log range that the run was flushed from.
    pub drained: Option<Replayed>,
    /// Where its records begin.
    pub run_start: u64,
    /// Bytes of its records.
    pub records_bytes: u64,
    /// Number of the run in its partition.
    pub sequence: u64,
    /// Runs with a smaller sequence are superseded.
    pub replaces_below: u64,
}

/// Appends footer and trailer to `out`, which ends with the run's records or with their last bytes. Their offset within
/// the last block determines the padding.
pub fn encode_ending(run: &RunFields, footer: &mut FooterBuilder, out: &mut AlignedBuffer) -> Trailer {
    let trailer = encode_footer(run, footer, out);
    let block = out.len() - RUN_BLOCK_BYTES.min(out.len());
    trailer.encode(&mut out.as_mut_slice()[block..]);
    trailer
}

/// As [`encode_ending`], but with zeros in place of the trailer.
pub(crate) fn encode_footer(run: &RunFields, footer: &mut FooterBuilder, out: &mut AlignedBuffer) -> Trailer {
    let footer_start = run.run_start + run.records_bytes;
    let in_block = footer_start % RUN_BLOCK_BYTES as u64;
    assert_eq!(out.len() as u64 % RUN_BLOCK_BYTES as u64, in_block, "the buffer ends where the records do");
    let encoded = footer.encode(out);
    debug_assert!(
        footer.iter_behind(0).map(|entry| entry.hash).is_sorted_by(|a, b| a < b),
        "a run has one record of a key"
    );
    out.resize_zeroed((out.len() + TRAILER_BYTES).next_multiple_of(RUN_BLOCK_BYTES));
    let footer_bytes = encoded.footer_bytes as u64;
    let end = super::trailer::blocks(footer_start + footer_bytes + TRAILER_BYTES as u64);
    Trailer {
        file: run.file,
        format: encoded.format,
        drained: run.drained,
        offset: end - RUN_BLOCK_BYTES as u64,
        run_start: run.run_start,
        records_bytes: run.records_bytes,
        sequence: run.sequence,
        replaces_below: run.replaces_below,
        clocks: encoded.clocks,
        entries: encoded.entries,
        tombstones: encoded.tombstones,
        actors: encoded.actors,
        footer_crc: encoded.footer_crc,
        extra_bytes: encoded.extra_bytes,
    }
}
