//! The partition files of a core: for each partition a chain of sealed runs, in one file or several.
//!
//! Not here: how runs are made (`compaction`), and their format (`format::sealed_run`).
//!
//! Invariants: the runs of a partition have consecutive sequences, and the newest one is at the end of the newest file; the
//! class bytes of a partition are those of its runs' records and of the index entries that point at them.

use std::cell::Cell;

use annulus_object::Clock;

use crate::format::sealed_run::{RUN_BLOCK_BYTES, Trailer};
use crate::index::{GONE_CLASS, Place, TOMBSTONE_CLASS, class_bytes};
use crate::log::segments::share;
use crate::partitions::Partitions;

/// Directory of all partitions' files.
pub(crate) const DIRECTORY: &str = "partitions";

/// The path of a partition's file.
pub fn partition_path(partition: u16, number: u64) -> String {
    format!("{DIRECTORY}/p{partition:05}-{number:08}.part")
}

/// Partition and number of a partition file's name; `None` for other files.
pub fn parse_partition_name(name: &str) -> Option<(u16, u64)> {
    let (partition, number) = name.strip_prefix('p')?.strip_suffix(".part")?.split_once('-')?;
    let well_formed = partition.len() == 5 && number.len() >= 8;
    well_formed.then_some(())?;
    Some((partition.parse().ok()?, number.parse().ok()?))
}

/// The path of a file of hints: with the log of the core that keeps them, because they belong to it.
pub(crate) fn hints_path(log_directory: &str, partition: u16, target: u64, number: u64) -> String {
    format!("{log_directory}/h{partition:05}-{target:012x}-{number:08}.part")
}

/// Partition, target and number of the name of a file of hints; `None` for other files.
pub(crate) fn parse_hints_name(name: &str) -> Option<(u16, u64, u64)> {
    let (partition, rest) = name.strip_prefix('h')?.strip_suffix(".part")?.split_once('-')?;
    let (target, number) = rest.split_once('-')?;
    let well_formed = partition.len() == 5 && target.len() == 12 && number.len() >= 8;
    well_formed.then_some(())?;
    Some((partition.parse().ok()?, u64::from_str_radix(target, 16).ok()?, number.parse().ok()?))
}

/// An open file of a partition.
#[derive(Debug)]
pub(crate) struct PartitionFile<F> {
    pub(crate) file: F,
    pub(crate) path: String,
    pub(crate) number: u64,
    /// Id of the node that made it.
    pub(crate) node: u64,
    /// Where the newest run ends. Bytes behind it do not count.
    pub(crate) bytes: u64,
    /// Tells this file from another one that had the same place in the table.
    pub(crate) id: u64,
}

/// A run, and which file of the partition it is in.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Run {
    /// As in a [`Place`].
    pub(crate) file: u16,
    pub(crate) trailer: Trailer,
    /// Size classes of its records, in bytes.
    pub(crate) classes: u64,
}

impl Run {
    fn min_clock(&self) -> Option<Clock> {
        (self.trailer.entries > 0).then_some(self.trailer.clocks.0)
    }
}

/// Where a compaction has put the records of files that it has replaced: places in these, ascending, and in the new ones, each a
/// file's number and an offset. All records behind an old place are behind the new one.
#[derive(Debug, Default)]
pub(crate) struct Relocations(Vec<((u64, u64), (u64, u64))>);

/// So many places of a partition are noted at least; a transfer goes on at the last one before its own.
const RELOCATIONS_MIN: u64 = 64;

impl Relocations {
    /// Notes a place, if it is far enough from the last one; `bytes` are those of all files.
    pub(crate) fn note(&mut self, old: (u64, u64), new: (u64, u64), bytes: u64) {
        let is_far = |last: (u64, u64)| last.0 != old.0 || old.1 - last.1 >= bytes / RELOCATIONS_MIN;
        if self.0.last().is_none_or(|(last, _)| is_far(*last)) {
            self.0.push((old, new));
        }
    }

    /// Where to go on when a file is no more; the beginning for one of which nothing is known.
    fn follow(&self, old: (u64, u64)) -> (u64, u64) {
        let behind = self.0.partition_point(|(place, _)| *place <= old);
        behind.checked_sub(1).map_or((0, 0), |last| self.0[last].1)
    }
}

/// One partition's files.
#[derive(Debug)]
pub(crate) struct FileSet<F> {
    files: Vec<Option<PartitionFile<F>>>,
    runs: Vec<Run>,
    /// The smallest clock in these. A drain asks for it with every record that it copies.
    min_clock: Option<Clock>,
    /// The number of the newest file that there ever was.
    newest_number: u64,
    /// The sequence of the newest run that there ever was.
    newest_sequence: u64,
    /// Size classes of the records, and of those that the index names, in bytes.
    class_bytes: (u64, u64),
    /// Bytes of all records.
    record_bytes: u64,
    /// Index entries that point here.
    live: u64,
    /// Those of them of whose keys nothing is left.
    purged: u64,
    /// The newest of these that the last compaction kept, because the log had older records.
    held_to: Clock,
    /// The FLUSHALL mark by which it was compacted last.
    pub(crate) flush_all_clock: Clock,
    /// A compaction is to begin, whatever the garbage: the partition was given up, or its footers tell too little.
    pub(crate) must_compact: bool,
    /// That was so when the last compaction began, which may yet fail.
    pub(crate) had_to_compact: bool,
    /// Damage was found: nothing of it is moved or removed until it is repaired.
    pub(crate) damaged: bool,
    /// No record that counts is known to be damaged any more: a compaction may replace the files.
    pub(crate) is_repaired: bool,
    /// The scrub found damage that affects no current record. A start could lose records by it, so a compaction is due.
    pub(crate) needs_rewrite: bool,
    /// Of the last compaction.
    pub(crate) relocations: Relocations,
}

/// All partitions of a core.
#[derive(Debug)]
pub(crate) struct PartitionFiles<F> {
    partitions: Partitions,
    sets: Vec<FileSet<F>>,
    next_id: u64,
    /// The totals of each [`GROUP_SETS`] sets, unless one of them may have changed since. Every tick asks for them several times.
    totals: Vec<Cell<Option<Totals>>>,
}

/// So many sets share their totals: a change of one has these counted again.
const GROUP_SETS: usize = 16;

/// What some partitions have together.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Totals {
    pub(crate) files: u64,
    pub(crate) runs: u64,
    pub(crate) damaged: u64,
    bytes: u64,
    live_bytes: u64,
}

impl Totals {
    fn of<F>(set: &FileSet<F>) -> Self {
        let (files, runs) = (set.files().count() as u64, set.runs.len() as u64);
        Self { files, runs, damaged: set.has_bad_bytes().into(), bytes: set.bytes(), live_bytes: set.live_bytes() }
    }

    fn and(self, other: Self) -> Self {
        Self {
            files: self.files + other.files,
            runs: self.runs + other.runs,
            damaged: self.damaged + other.damaged,
            bytes: self.bytes + other.bytes,
            live_bytes: self.live_bytes + other.live_bytes,
        }
    }
}

impl<F> Default for FileSet<F> {
    fn default() -> Self {
        Self {
            files: Vec::new(),
            runs: Vec::new(),
            min_clock: None,
            newest_number: 0,
            newest_sequence: 0,
            class_bytes: (0, 0),
            record_bytes: 0,
            live: 0,
            purged: 0,
            held_to: Clock::ZERO,
            flush_all_clock: Clock::ZERO,
            must_compact: false,
            had_to_compact: false,
            damaged: false,
            is_repaired: false,
            needs_rewrite: false,
            relocations: Relocations::default(),
        }
    }
}

impl<F> FileSet<F> {
    /// The file of a place. Panics when there is none.
    pub(crate) fn file(&self, file: u16) -> &PartitionFile<F> {
        self.get(file).expect("places name files that are there")
    }

    /// The file of a place, if it is still there.
    pub(crate) fn get(&self, file: u16) -> Option<&PartitionFile<F>> {
        self.files.get(usize::from(file - Place::LOG_FILES))?.as_ref()
    }

    /// The files, with the file numbers of their places.
    pub(crate) fn files(&self) -> impl Iterator<Item = (u16, &PartitionFile<F>)> {
        (Place::LOG_FILES..).zip(&self.files).filter_map(|(number, file)| Some((number, file.as_ref()?)))
    }

    /// The runs, oldest first.
    pub(crate) fn runs(&self) -> &[Run] {
        &self.runs
    }

    /// The runs that hold records and that no other one replaces, from a place on that once was in a file of the partition: the
    /// number of the file, and an offset. Also gives where that place is now.
    pub(crate) fn runs_from(&self, place: (u64, u64)) -> ((u64, u64), impl Iterator<Item = &Run>) {
        let replaced = self.runs.iter().map(|run| run.trailer.replaces_below).max().unwrap_or(0);
        let counted = move |run: &&Run| run.trailer.sequence >= replaced;
        let number = |run: &Run| self.file(run.file).number;
        let is_there = self.runs.iter().filter(counted).any(|run| number(run) == place.0);
        let place = if is_there { place } else { self.relocations.follow(place) };
        let is_behind = move |run: &&Run| (number(run), run.trailer.footer_start()) > place;
        (place, self.runs.iter().filter(counted).filter(|run| run.trailer.entries > 0).filter(is_behind))
    }

    /// The file that the newest run is in.
    pub(crate) fn newest_file(&self) -> Option<(u16, &PartitionFile<F>)> {
        let run = self.runs.last()?;
        Some((run.file, self.file(run.file)))
    }

    /// A number for a new file.
    pub(crate) fn next_number(&mut self) -> u64 {
        self.newest_number += 1;
        self.newest_number
    }

    /// The sequence of the next run.
    pub(crate) fn next_sequence(&self) -> u64 {
        self.newest_sequence + 1
    }

    /// No number up to this one is given to a new file.
    pub(crate) fn note_number(&mut self, number: u64) {
        self.newest_number = self.newest_number.max(number);
    }

    /// The newest run is in place: it belongs to the chain from now on.
    pub(crate) fn push_run(&mut self, run: Run) {
        let Run { file, trailer, classes } = run;
        assert!(trailer.sequence > self.newest_sequence, "sequences only grow");
        self.newest_sequence = trailer.sequence;
        self.class_bytes.0 += classes;
        self.record_bytes += trailer.records_bytes;
        let slot = self.files[usize::from(file - Place::LOG_FILES)].as_mut().expect("a run is in a file");
        assert!(trailer.footer_start() <= Place::FILE_BYTES_MAX, "places name all records of a run");
        slot.bytes = slot.bytes.max(trailer.end());
        self.min_clock = self.min_clock.into_iter().chain(run.min_clock()).min();
        self.runs.push(run);
    }

    /// Takes out every run below `sequence`, and the files that hold no other; nothing may point at them.
    pub(crate) fn remove_below(&mut self, sequence: u64) -> Vec<PartitionFile<F>> {
        self.runs.retain(|run| run.trailer.sequence >= sequence);
        self.min_clock = self.runs.iter().filter_map(Run::min_clock).min();
        self.class_bytes.0 = self.runs.iter().map(|run| run.classes).sum();
        self.record_bytes = self.runs.iter().map(|run| run.trailer.records_bytes).sum();
        assert!(self.class_bytes.1 <= self.class_bytes.0, "nothing points at what was removed");
        let records: u64 = self.runs.iter().map(|run| u64::from(run.trailer.entries)).sum();
        assert!(self.live <= records, "the index names no more records than there are");
        assert!(!self.runs.is_empty(), "the run that replaces the others stays");
        let runs = &self.runs;
        let slots = (Place::LOG_FILES..).zip(&mut self.files);
        slots.filter(|(file, _)| runs.iter().all(|run| run.file != *file)).filter_map(|(_, slot)| slot.take()).collect()
    }

    /// An index entry points here from now on.
    pub(crate) fn gained(&mut self, class: u8) {
        self.live += 1;
        self.purged += u64::from(class == GONE_CLASS);
        self.class_bytes.1 += class_bytes(class) as u64;
    }

    /// An index entry points here no more.
    pub(crate) fn lost(&mut self, class: u8) {
        assert!(self.live > 0, "an entry is counted once");
        self.live -= 1;
        self.purged -= u64::from(class == GONE_CLASS);
        self.class_bytes.1 -= class_bytes(class) as u64;
        assert!(self.live > 0 || self.class_bytes.1 == 0, "entries leave with the size class that they came with");
    }

    /// Index entries that point here.
    pub(crate) fn live(&self) -> u64 {
        self.live
    }

    /// Bytes of all files up to their newest runs' ends.
    pub(crate) fn bytes(&self) -> u64 {
        self.files.iter().flatten().map(|file| file.bytes).sum()
    }

    /// Bytes of all records.
    pub(crate) fn record_bytes(&self) -> u64 {
        self.record_bytes
    }

    /// About how many of them the index still names.
    pub(crate) fn live_bytes(&self) -> u64 {
        share(self.record_bytes(), self.class_bytes)
    }

    /// The bytes that a compaction would free: records that do not count, and padding and trailers of all runs but one.
    /// `replayed_from`: see [`FileSet::is_held`].
    pub(crate) fn garbage_bytes(&self, replayed_from: Clock) -> u64 {
        let blocks = 2 * RUN_BLOCK_BYTES as u64 * (self.runs.len() as u64).saturating_sub(1);
        let held = if self.is_held(replayed_from) { self.purged * class_bytes(TOMBSTONE_CLASS) as u64 } else { 0 };
        let (all, live) = self.class_bytes;
        self.record_bytes() - share(self.record_bytes(), (all, live + held)) + blocks
    }

    /// Entries of whose keys nothing is left.
    pub(crate) fn purged(&self) -> u64 {
        self.purged
    }

    /// A compaction has to keep such an entry, because the log has older records than this one.
    pub(crate) fn note_held(&mut self, clock: Clock) {
        self.held_to = self.held_to.max(clock);
    }

    /// Whether another compaction would have to keep some again, now that the log has no records older than this.
    pub(crate) fn is_held(&self, replayed_from: Clock) -> bool {
        self.purged > 0 && self.held_to >= replayed_from
    }

    /// Whether a compaction may take its files. Damaged ones are kept, unless they are repaired, or were given up and need not be read.
    pub(crate) fn may_compact(&self) -> bool {
        !self.is_empty() && (!self.damaged || self.is_repaired || self.must_compact && self.live() == 0)
    }

    /// Whether a file is known to have damage, in a current record or elsewhere.
    pub(crate) fn has_bad_bytes(&self) -> bool {
        self.damaged || self.needs_rewrite
    }

    /// The smallest clock of its records.
    pub(crate) fn min_clock(&self) -> Option<Clock> {
        self.min_clock
    }

    /// Whether some file is there.
    pub(crate) fn is_empty(&self) -> bool {
        self.files.iter().all(Option::is_none)
    }
}

impl<F> PartitionFiles<F> {
    /// None, for the partitions of a core.
    pub(crate) fn new(partitions: &Partitions) -> Self {
        let sets: Vec<_> = partitions.all().map(|_| FileSet::default()).collect();
        let totals = vec![Cell::new(None); sets.len().div_ceil(GROUP_SETS)];
        Self { partitions: partitions.clone(), sets, next_id: 1, totals }
    }

    /// One more partition, of hints.
    pub(crate) fn add_hints(&mut self) {
        self.partitions.add_hints().expect("whoever adds a partition has a number for it");
        self.sets.push(FileSet::default());
        self.totals.resize(self.sets.len().div_ceil(GROUP_SETS), Cell::new(None));
    }

    /// A partition's files.
    pub(crate) fn set(&self, partition: u16) -> &FileSet<F> {
        self.sets.get(self.partitions.slot(partition)).expect("the partition is this core's")
    }

    /// A partition's files.
    pub(crate) fn set_mut(&mut self, partition: u16) -> &mut FileSet<F> {
        let slot = self.partitions.slot(partition);
        let set = self.sets.get_mut(slot).expect("the partition is this core's");
        self.totals[slot / GROUP_SETS].set(None);
        set
    }

    /// All partitions.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u16, &FileSet<F>)> {
        self.partitions.all().zip(&self.sets)
    }

    /// Adds a file to a partition; its file number for places, `None` when no number is left.
    pub(crate) fn add_file(
        &mut self,
        partition: u16,
        file: F,
        path: String,
        (number, node): (u64, u64),
    ) -> Option<u16> {
        let id = self.next_id;
        self.next_id += 1;
        let set = self.set_mut(partition);
        let free = set.files.iter().position(Option::is_none).unwrap_or(set.files.len());
        let place =
            u16::try_from(free).ok()?.checked_add(Place::LOG_FILES).filter(|place| *place < Place::FILES_MAX)?;
        if free == set.files.len() {
            set.files.push(None);
        }
        set.note_number(number);
        set.files[free] = Some(PartitionFile { file, path, number, node, bytes: RUN_BLOCK_BYTES as u64, id });
        Some(place)
    }

    /// Bytes of all files.
    pub(crate) fn bytes(&self) -> u64 {
        self.totals().bytes
    }

    /// About how many bytes of records the index still names.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.totals().live_bytes
    }

    /// What all partitions have together.
    pub(crate) fn totals(&self) -> Totals {
        let of_group = |(kept, sets): (&Cell<Option<Totals>>, &[FileSet<F>])| {
            let totals = kept.get().unwrap_or_else(|| sets.iter().map(Totals::of).fold(Totals::default(), Totals::and));
            kept.set(Some(totals));
            totals
        };
        self.totals.iter().zip(self.sets.chunks(GROUP_SETS)).map(of_group).fold(Totals::default(), Totals::and)
    }
}
