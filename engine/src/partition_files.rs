//! The partition files of a core: for each partition a chain of sealed runs, in one file or several.
//!
//! Runs are written by `compaction`; their format is in `format::sealed_run`.
//!
//! Invariants: the runs of a partition have consecutive sequences, and the newest is at the end of the newest file. A
//! partition's `class_bytes` sum the size classes of its runs' records and of the index entries that point to them.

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

/// The path of a hint file. Hints belong to a core, so the file is in that core's log directory.
pub(crate) fn hints_path(log_directory: &str, partition: u16, target: u64, number: u64) -> String {
    format!("{log_directory}/h{partition:05}-{target:012x}-{number:08}.part")
}

/// Parses partition, target and number from a hint file's name; `None` for other files.
pub fn parse_hints_name(name: &str) -> Option<(u16, u64, u64)> {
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
    /// The end of the newest run. Later bytes are ignored.
    pub(crate) bytes: u64,
    /// Distinguishes this file from earlier ones in the same table slot.
    pub(crate) id: u64,
}

/// A run, and which file of the partition it is in.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Run {
    /// The file number, as in a [`Place`].
    pub(crate) file: u16,
    pub(crate) trailer: Trailer,
    /// Sum of its records' size classes, in bytes.
    pub(crate) classes: u64,
}

impl Run {
    fn min_clock(&self) -> Option<Clock> {
        (self.trailer.entries > 0).then_some(self.trailer.clocks.0)
    }
}

/// A sparse, ascending map from positions (file number, offset) in files that a compaction replaced to positions in the
/// new files. All records after an old position are after the new one.
#[derive(Debug, Default)]
pub(crate) struct Relocations(Vec<((u64, u64), (u64, u64))>);

/// Minimum number of positions recorded per partition. A transfer resumes at the last one before its cursor.
const RELOCATIONS_MIN: u64 = 64;

impl Relocations {
    /// Records a position if it is far enough from the last one; `bytes` is the size of all files.
    pub(crate) fn note(&mut self, old: (u64, u64), new: (u64, u64), bytes: u64) {
        let is_far = |last: (u64, u64)| last.0 != old.0 || old.1 - last.1 >= bytes / RELOCATIONS_MIN;
        if self.0.last().is_none_or(|(last, _)| is_far(*last)) {
            self.0.push((old, new));
        }
    }

    /// The position at which to resume after a file was replaced; the beginning if `old` is unknown.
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
    /// The smallest clock in `runs`, cached because a log flush needs it for every record that it copies.
    min_clock: Option<Clock>,
    /// The highest file number ever used.
    newest_number: u64,
    /// The highest run sequence ever used.
    newest_sequence: u64,
    /// Sum of size classes, in bytes: of all records, and of those that the index points to.
    class_bytes: (u64, u64),
    /// Bytes of all records.
    record_bytes: u64,
    /// Index entries that point here.
    live: u64,
    /// Index entries among these whose keys are purged.
    purged: u64,
    /// The clock of the newest purged entry that the last compaction kept because the log had older records.
    held_to: Clock,
    /// The clock of the FLUSHALL marker that the last compaction applied.
    pub(crate) flush_all_clock: Clock,
    /// The last compaction of a standalone node was free to drop the tombstones below this clock.
    pub(crate) tombstones_dropped_below: Clock,
    /// Forces a compaction regardless of garbage: the partition was dropped, or its footers lack information.
    pub(crate) must_compact: bool,
    /// The value of `must_compact` when the last compaction began, which may yet fail.
    pub(crate) had_to_compact: bool,
    /// Damage was found: the files are not rewritten or removed until it is repaired.
    pub(crate) damaged: bool,
    /// No live record is known to be damaged any more: a compaction may replace the files.
    pub(crate) is_repaired: bool,
    /// The scrub found damage that affects no current record. It could make recovery lose records, so a compaction is
    /// due.
    pub(crate) needs_rewrite: bool,
    /// The relocations of the last compaction.
    pub(crate) relocations: Relocations,
}

/// All partitions of a core.
#[derive(Debug)]
pub(crate) struct PartitionFiles<F> {
    partitions: Partitions,
    sets: Vec<FileSet<F>>,
    next_id: u64,
    /// Cached totals per [`GROUP_SETS`] sets; `None` if one of them may have changed. Every tick reads them several
    /// times.
    totals: Vec<Cell<Option<Totals>>>,
}

/// Sets per cached total. A change of one set causes a recount of its group.
const GROUP_SETS: usize = 16;

/// Sums over several partitions.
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
            tombstones_dropped_below: Clock::ZERO,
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

    /// The non-empty, not superseded runs from `place` on, a current or former position (file number, offset) in the
    /// partition's files. Also returns the current equivalent of `place`.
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

    /// Ensures that new files are numbered above `number`.
    pub(crate) fn note_number(&mut self, number: u64) {
        self.newest_number = self.newest_number.max(number);
    }

    /// Appends a written run to the chain.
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

    /// Removes the runs below `sequence` and returns the files left without a run. No index entry may point into them.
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

    /// Accounts for an index entry that now points here.
    pub(crate) fn gained(&mut self, class: u8) {
        self.live += 1;
        self.purged += u64::from(class == GONE_CLASS);
        self.class_bytes.1 += class_bytes(class) as u64;
    }

    /// Accounts for an index entry that no longer points here.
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

    /// Approximate bytes of the records that the index points to.
    pub(crate) fn live_bytes(&self) -> u64 {
        share(self.record_bytes, self.class_bytes)
    }

    /// The bytes that a compaction would free: dead records, and padding and trailers of all runs but one.
    /// `replayed_from`: see [`FileSet::is_held`].
    pub(crate) fn garbage_bytes(&self, replayed_from: Clock) -> u64 {
        let blocks = 2 * RUN_BLOCK_BYTES as u64 * (self.runs.len() as u64).saturating_sub(1);
        let held = if self.is_held(replayed_from) { self.purged * class_bytes(TOMBSTONE_CLASS) as u64 } else { 0 };
        let (all, live) = self.class_bytes;
        self.record_bytes - share(self.record_bytes, (all, live + held)) + blocks
    }

    /// Number of index entries of purged keys.
    pub(crate) fn purged(&self) -> u64 {
        self.purged
    }

    /// Records that a compaction had to keep a purged entry, because the log has records older than `clock`.
    pub(crate) fn note_held(&mut self, clock: Clock) {
        self.held_to = self.held_to.max(clock);
    }

    /// Whether a compaction would again have to keep purged entries, given that the log has no record older than
    /// `replayed_from`.
    pub(crate) fn is_held(&self, replayed_from: Clock) -> bool {
        self.purged > 0 && self.held_to >= replayed_from
    }

    /// Whether the files may be compacted. Damaged files may only if repaired, or if the partition was dropped and they
    /// need not be read.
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

    /// Whether the partition has no file.
    pub(crate) fn is_empty(&self) -> bool {
        self.files.iter().all(Option::is_none)
    }
}

impl<F> PartitionFiles<F> {
    /// Empty file sets for the partitions of a core.
    pub(crate) fn new(partitions: &Partitions) -> Self {
        let sets: Vec<_> = partitions.all().map(|_| FileSet::default()).collect();
        let totals = vec![Cell::new(None); sets.len().div_ceil(GROUP_SETS)];
        Self { partitions: partitions.clone(), sets, next_id: 1, totals }
    }

    /// Adds a hint partition.
    pub(crate) fn add_hints(&mut self) {
        self.partitions.add_hints().expect("a hint partition number is free");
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

    /// Approximate bytes of the records that the index points to.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.totals().live_bytes
    }

    /// Sums over all partitions.
    pub(crate) fn totals(&self) -> Totals {
        let of_group = |(kept, sets): (&Cell<Option<Totals>>, &[FileSet<F>])| {
            let totals = kept.get().unwrap_or_else(|| sets.iter().map(Totals::of).fold(Totals::default(), Totals::and));
            kept.set(Some(totals));
            totals
        };
        self.totals.iter().zip(self.sets.chunks(GROUP_SETS)).map(of_group).fold(Totals::default(), Totals::and)
    }
}
