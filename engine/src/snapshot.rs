//! Snapshots: a point-in-time copy of a core's store in a separate directory, taken while writes continue.
//!
//! ```text
//! Preparing  → WaitingFrame → (the cut) → Linking   → Copying → Ending → Event::Snapshot
//! check, mkdir commits                    partitions  the log   names, manifest
//! ```
//!
//! Partition files are append-only, so a hard link and the valid length suffice. Log segments are overwritten when they
//! are reused, so they are copied. If hard links are impossible (the directory is on another file system), the
//! partition files are copied too.
//!
//! The *cut* is the least that a crash at that moment would leave: the segments from the durable tail on, up to their
//! last durable frames, and the runs that recovery would then accept. A run whose source segments are still in the
//! cut's log is left out: after a real crash the file may continue with another run in its place.
//!
//! The snapshots of a whole cluster can share one cut instead: see `shared_cut`.
//!
//! An *open* snapshot takes later states of single keys until the caller closes it: see `supplement`.
//!
//! This is not yet a backup of a node: each core takes its cut at its own moment, and the caller decides when all parts
//! are complete. A snapshot must not be opened in place, because it shares files with the running store.
//!
//! Invariants: no compaction removes files while links are missing; a segment of the cut is pinned until it has been
//! copied; a snapshot leaves no pin behind, however it ends.

mod manifest;
mod shared_cut;
mod step;
mod supplement;

use std::collections::VecDeque;

use crate::config::log_directory;
use crate::disk::{Disk, DiskError, File};
use crate::engine::{Engine, Event};
use crate::format::sealed_run::Replayed;
use crate::format::segment::SEGMENT_HEADER_BYTES;
use crate::log::WriteAheadLog;
use crate::log::segments::{Segment, SegmentState};
use crate::partition_files::{DIRECTORY, PartitionFiles};
use crate::work::WorkKind;

use self::shared_cut::SharedCut;
use self::step::Piece;
use self::supplement::{FileUse, Supplement};

pub use self::manifest::{MANIFEST_FORMAT, Manifest, ManifestError, ManifestFile, ManifestSegment, manifest_name};
pub(crate) use self::step::{SnapshotStep, SnapshotStepDone, SnapshotStepOutcome};

/// Hard links created per step.
const LINKS_PER_STEP: usize = 64;

/// The size of a core's part of a snapshot.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SnapshotReport {
    /// Partition files.
    pub files: u64,
    /// Segments of the log.
    pub segments: u64,
    /// Valid bytes of the hard-linked partition files.
    pub linked_bytes: u64,
    /// Bytes that were copied.
    pub copied_bytes: u64,
}

/// Why a snapshot failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// Another snapshot is in progress.
    #[error("a snapshot is in progress")]
    Busy,
    /// With memory durability nothing is on disk.
    #[error("with memory durability nothing is on disk that could be kept")]
    Memory,
    /// The directory already holds this core's part.
    #[error("{0} is not empty: a snapshot needs a directory of its own")]
    NotEmpty(String),
    /// The snapshot was aborted, or the store is closing.
    #[error("the node stops")]
    Stopped,
    /// The disk failed.
    #[error("{path}: {error}")]
    Disk {
        /// The file or directory.
        path: String,
        /// The error.
        error: DiskError,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SnapshotStage {
    /// Directories are created.
    Preparing,
    /// Waits until all previously acknowledged writes are durable.
    WaitingFrame,
    /// Partition files are hard-linked.
    Linking,
    /// The log is copied, and files that could not be linked.
    Copying,
    /// Names and manifest become durable.
    Ending,
}

/// A file that is copied.
struct CopyJob<F> {
    from: F,
    to: Option<F>,
    path: String,
    next: u64,
    /// Bytes that are copied.
    bytes: u64,
    length: u64,
    /// The segment to unpin when the copy ends.
    pinned: Option<u16>,
}

/// A partition file of the cut.
struct CapturedFile<F> {
    file: F,
    path: String,
    /// The end of the newest valid run.
    bytes: u64,
}

/// A snapshot that is being made.
pub(crate) struct Snapshot<F> {
    id: u64,
    directory: String,
    stage: SnapshotStage,
    /// For each log instance, the first commit that the snapshot need not contain.
    first_after: [u64; 2],
    /// Files that are not linked yet, and those whose links are being made.
    files: VecDeque<CapturedFile<F>>,
    linking: Vec<CapturedFile<F>>,
    copies: VecDeque<CopyJob<F>>,
    supplement: Supplement,
    manifest: Manifest,
    report: SnapshotReport,
    /// A step is in flight.
    busy: bool,
}

impl<F: File> Snapshot<F> {
    /// Takes the cut: pins the segments that recovery would replay, and fixes the runs that they do not cover.
    fn capture(&mut self, wal: &mut WriteAheadLog<F>, partition_files: &PartitionFiles<F>) {
        assert!(self.files.is_empty() && self.copies.is_empty(), "contents are fixed once");
        let replayed: Vec<u16> = wal.instances.iter().flat_map(|log| log.replayed(&wal.segments)).collect();
        for number in replayed {
            let segment = wal.segments.get_mut(number);
            let Segment { bytes, written, sequence, .. } = *segment;
            // A segment without a durable frame holds no data.
            if written <= SEGMENT_HEADER_BYTES as u64 {
                continue;
            }
            assert!(written <= bytes, "durable frames lie within their segment");
            segment.pins += 1;
            self.supplement.cut.insert(FileUse::Segment(sequence), written);
            let (from, path, pinned) =
                (segment.file.clone(), format!("{}/{}", self.directory, segment.path), Some(number));
            self.copies.push_back(CopyJob { from, to: None, path, next: 0, bytes: written, length: bytes, pinned });
            self.manifest.segments.push(ManifestSegment { path: segment.path.clone(), bytes, written, sequence });
        }
        for (_, set) in partition_files.iter() {
            for (place, file) in set.files() {
                let trailers = set.runs().iter().filter(|run| run.file == place).map(|run| &run.trailer);
                let counted = trailers.filter(|trailer| !trailer.drained.is_some_and(|source| self.replays(source)));
                let Some(newest) = counted.max_by_key(|trailer| trailer.end()) else { continue };
                let (bytes, sequence) = (newest.end(), newest.sequence);
                assert!(bytes <= file.bytes, "a run that counts lies within its file");
                self.supplement.cut.insert(FileUse::Partition(file.id), bytes);
                self.manifest.files.push(ManifestFile { path: file.path.clone(), bytes, sequence });
                self.files.push_back(CapturedFile { file: file.file.clone(), path: file.path.clone(), bytes });
            }
        }
        self.report.files = self.files.len() as u64;
        self.report.segments = self.copies.len() as u64;
    }

    /// Whether the cut's log has the segments that a run was flushed from. Recovery uses the same rule.
    fn replays(&self, source: Replayed) -> bool {
        let is_ours = (source.layout, source.core) == (self.manifest.layout, self.manifest.core);
        is_ours && self.manifest.segments.iter().any(|segment| segment.sequence == source.through)
    }

    /// The next step, which copies at most `piece_bytes`. `None` while an open snapshot has nothing to write.
    fn next_step(&mut self, piece_bytes: usize) -> Option<SnapshotStep<F>> {
        if self.stage > SnapshotStage::WaitingFrame && self.files.is_empty() {
            self.stage = SnapshotStage::Copying;
            if let Some((path, contents)) = self.supplement.next_file(&mut self.manifest) {
                self.report.files += 1;
                self.report.copied_bytes += contents.len() as u64;
                return Some(SnapshotStep::Write { path: format!("{}/{path}", self.directory), contents });
            }
            if self.supplement.is_open && self.copies.is_empty() {
                return None;
            }
        }
        Some(self.next_step_of_cut(piece_bytes))
    }

    fn next_step_of_cut(&mut self, piece_bytes: usize) -> SnapshotStep<F> {
        let (core, layout) = (self.manifest.core, self.manifest.layout);
        let manifest = format!("{}/{}", self.directory, manifest_name(core));
        let log_directory = format!("{}/{}", self.directory, log_directory(layout, core));
        if self.stage == SnapshotStage::Preparing {
            return SnapshotStep::Begin { directory: self.directory.clone(), log_directory, manifest };
        }
        if self.stage == SnapshotStage::Linking && !self.files.is_empty() {
            let count = self.files.len().min(LINKS_PER_STEP);
            assert!(self.linking.is_empty(), "the links of the last step were looked at");
            self.linking = self.files.drain(..count).collect();
            let links =
                self.linking.iter().map(|file| (file.path.clone(), format!("{}/{}", self.directory, file.path)));
            return SnapshotStep::Link(links.collect());
        }
        if let Some(copy) = self.copies.front_mut() {
            let bytes = (copy.bytes - copy.next).min(piece_bytes as u64);
            let piece = Piece {
                from: copy.from.clone(),
                to: copy.to.clone(),
                path: copy.path.clone(),
                offset: copy.next,
                bytes: usize::try_from(bytes).expect("a piece fits memory"),
                length: (copy.next + bytes == copy.bytes).then_some(copy.length),
            };
            copy.next += bytes;
            return SnapshotStep::Copy(piece);
        }
        // The manifest commits the snapshot.
        assert!(self.files.is_empty() && self.linking.is_empty(), "all files are there before the manifest is written");
        assert!(
            self.copies.is_empty() && self.stage != SnapshotStage::Preparing,
            "all copies have ended before it is written"
        );
        self.stage = SnapshotStage::Ending;
        let below = |name: &str| format!("{}/{name}", self.directory);
        let layout = below(&crate::config::layout_directory(layout));
        let directories = vec![below(DIRECTORY), log_directory, layout, self.directory.clone()];
        let text = self.manifest.encode();
        assert_eq!(
            Manifest::parse(text.as_bytes()).as_ref(),
            Ok(&self.manifest),
            "a manifest is read as it was written"
        );
        let Manifest { files, segments, .. } = &self.manifest;
        let paths = files.iter().map(|file| &file.path).chain(segments.iter().map(|segment| &segment.path));
        SnapshotStep::End { directories, files: paths.map(|path| below(path)).collect(), manifest, text }
    }

    fn after_links(&mut self, impossible: &[usize]) {
        for (number, file) in std::mem::take(&mut self.linking).into_iter().enumerate() {
            if !impossible.contains(&number) {
                self.report.linked_bytes += file.bytes;
                continue;
            }
            // The open file stays readable after it is unlinked.
            let CapturedFile { file, path, bytes } = file;
            let path = format!("{}/{path}", self.directory);
            self.copies.push_back(CopyJob { from: file, to: None, path, next: 0, bytes, length: bytes, pinned: None });
        }
    }
}

/// The snapshots of a core. One runs at a time.
pub(crate) struct Snapshots<F> {
    /// The snapshot in progress.
    current: Option<Box<Snapshot<F>>>,
    begun: u64,
    /// The cut of that snapshot until it is taken, if the whole cluster shares it.
    shared_cut: Option<SharedCut>,
}

impl<F> Snapshots<F> {
    pub(crate) fn new() -> Self {
        Self { current: None, begun: 0, shared_cut: None }
    }

    /// Whether the caller may yet add objects to a snapshot.
    pub(crate) fn is_open(&self) -> bool {
        self.current.as_ref().is_some_and(|job| job.supplement.is_open)
    }

    /// Whether partition files are being hard-linked, and so must not be removed yet.
    pub(crate) fn needs_files(&self) -> bool {
        self.current.as_ref().is_some_and(|job| job.stage == SnapshotStage::Linking)
    }
}

impl<D: Disk> Engine<D> {
    /// Begins a snapshot in `directory`, which is absolute or relative to the data directory. [`Event::Snapshot`]
    /// reports the result. The snapshot contains every write acknowledged before this call.
    pub fn begin_snapshot(&mut self, directory: &str) -> Result<(), SnapshotError> {
        if self.is_memory() {
            return Err(SnapshotError::Memory);
        }
        if self.closing {
            return Err(SnapshotError::Stopped);
        }
        if self.snapshots.current.is_some() {
            return Err(SnapshotError::Busy);
        }
        let config = &self.config;
        self.snapshots.begun += 1;
        let manifest = Manifest {
            core: config.core,
            cores: config.cores,
            layout: config.layout,
            partitions: config.partitions.clone(),
            node: self.wal.identity.node,
            cluster_id: config.cluster_id,
            files: Vec::new(),
            segments: Vec::new(),
        };
        self.snapshots.current = Some(Box::new(Snapshot {
            id: self.snapshots.begun,
            directory: directory.to_owned(),
            stage: SnapshotStage::Preparing,
            first_after: [0, 1].map(|instance: usize| self.wal.instances[instance].next_ordinal()),
            files: VecDeque::new(),
            linking: Vec::new(),
            copies: VecDeque::new(),
            supplement: Supplement::default(),
            manifest,
            report: SnapshotReport::default(),
            busy: false,
        }));
        tracing::info!(core = self.config.core, directory, "a snapshot begins");
        self.continue_snapshot();
        Ok(())
    }

    /// Whether a snapshot has begun, and has yet to take its cut.
    pub fn awaits_cut(&self) -> bool {
        self.snapshots.current.as_ref().is_some_and(|job| job.stage <= SnapshotStage::WaitingFrame)
    }

    /// Aborts the snapshot in progress, if any.
    pub fn abandon_snapshot(&mut self) {
        if let Some(job) = self.snapshots.current.take() {
            self.end_snapshot(*job, Err(SnapshotError::Stopped));
        }
    }

    /// Starts the next step of the snapshot in progress.
    pub(crate) fn continue_snapshot(&mut self) {
        self.follow_shared_cut();
        let Some(mut job) = self.snapshots.current.take() else { return };
        let logs = &self.wal.instances;
        let first_after = match self.snapshots.shared_cut {
            None => Some(job.first_after),
            Some(SharedCut::Awaited(_)) => None,
            Some(SharedCut::Closed { first_after }) => Some(first_after),
        };
        let is_through =
            || first_after.is_some_and(|all| logs.iter().zip(all).all(|(log, first)| log.is_durable_before(first)));
        if job.busy || (job.stage == SnapshotStage::WaitingFrame && !is_through()) {
            self.snapshots.current = Some(job);
            return;
        }
        if job.stage == SnapshotStage::WaitingFrame {
            job.capture(&mut self.wal, &self.partition_files);
            if job.supplement.is_open && !self.partitions.hints().is_empty() {
                job.supplement.paxos_watermark = Some(self.dots.clock.last().max(self.dots.highest));
            }
            job.stage = SnapshotStage::Linking;
            self.end_shared_cut();
        }
        if let Some(step) = job.next_step(self.config.limits.compaction_read_bytes) {
            job.busy = true;
            self.queue_work(WorkKind::Snapshot { id: job.id, step });
        }
        self.snapshots.current = Some(job);
    }

    /// Handles the completion of a step.
    pub(crate) fn on_snapshot_step(&mut self, done: SnapshotStepDone<D::File>) {
        // A step of an abandoned snapshot may end later. Its result is not needed.
        let Some(mut job) = self.snapshots.current.take_if(|job| job.id == done.id) else { return };
        assert!(job.busy, "a finished step was in flight");
        job.busy = false;
        match done.result {
            Err(error) => return self.end_snapshot(*job, Err(error)),
            Ok(SnapshotStepOutcome::Begun) => job.stage = SnapshotStage::WaitingFrame,
            Ok(SnapshotStepOutcome::Linked(impossible)) => job.after_links(&impossible),
            Ok(SnapshotStepOutcome::Copied(file)) => self.after_copy(&mut job, file),
            Ok(SnapshotStepOutcome::Written) => {}
            Ok(SnapshotStepOutcome::Ended) => {
                let report = job.report;
                return self.end_snapshot(*job, Ok(report));
            }
        }
        self.snapshots.current = Some(job);
        self.continue_snapshot();
    }

    fn after_copy(&mut self, job: &mut Snapshot<D::File>, file: D::File) {
        let copy = job.copies.front_mut().expect("a piece is of the first copy");
        copy.to = Some(file);
        if copy.next < copy.bytes {
            return;
        }
        let copy = job.copies.pop_front().expect("it is there");
        assert_eq!(copy.next, copy.bytes, "a copy has all bytes that count");
        job.report.copied_bytes += copy.bytes;
        self.unpin(&copy);
    }

    fn unpin(&mut self, copy: &CopyJob<D::File>) {
        if let Some(number) = copy.pinned {
            let segment = self.wal.segments.get_mut(number);
            assert_ne!(segment.state, SegmentState::Spare, "a pinned segment is not used anew");
            segment.pins -= 1;
        }
    }

    fn end_snapshot(&mut self, job: Snapshot<D::File>, result: Result<SnapshotReport, SnapshotError>) {
        assert!(result.is_err() || job.copies.is_empty(), "a snapshot that is complete has all its copies");
        job.copies.iter().for_each(|copy| self.unpin(copy));
        self.end_shared_cut();
        let (core, directory) = (self.config.core, &job.directory);
        match &result {
            Ok(SnapshotReport { files, segments, linked_bytes, copied_bytes }) => {
                tracing::info!(core, directory, files, segments, linked_bytes, copied_bytes, "a snapshot is complete");
            }
            Err(error) => {
                tracing::error!(core, directory, %error, "a snapshot has failed; its files cannot be restored")
            }
        }
        self.events.push_back(Event::Snapshot(result));
    }
}
