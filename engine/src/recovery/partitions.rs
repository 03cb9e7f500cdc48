//! Reads a core's partition files, decides which runs are valid, and merges those into the index.
//!
//! A run is valid unless a later run replaces it. The last runs are also invalid if the log still has the segments that
//! they were flushed from: the log flush was interrupted, so the runs may be incomplete, and the log has all their
//! records. Invalid runs are truncated or removed before the store is used.
//!
//! Invariant: afterwards a partition's chain is exactly what is on disk.

use super::runs::{FoundFile, FoundRun, Owner, SEQUENCE_UNKNOWN, read_runs};
use super::{Corruption, LogScanner, RecoveryReport};
use crate::Error;
use crate::base::join;
use crate::disk::{Disk, File};
use crate::engine::Engine;
use crate::format::sealed_run::{RUN_BLOCK_BYTES, Replayed, Trailer};
use crate::format::segment::SegmentHeader;
use crate::index::update::FieldsView;
use crate::index::{Place, class_bytes};
use crate::log::instance::{LARGE, SMALL};
use crate::partition_files::{DIRECTORY, Run, parse_hints_name, parse_partition_name, partition_path};

/// Partitions whose files are read concurrently.
const SIDE_BY_SIDE: usize = 16;
/// The share of a file in the progress that is shown. The length of its footers is not known before it is read.
const FILE_PROGRESS_BYTES: u64 = 256 << 10;

/// The tail of one instance of a core's log, and the sequences of its existing segments.
pub(super) struct Tail {
    layout: u32,
    core: u16,
    instance: u8,
    pub(super) log_tail: u64,
    sequences: Vec<u64>,
}

/// Where an instance's log begins.
pub(super) fn tail_of(tails: &[Tail], core: u16, instance: u8) -> u64 {
    let tail = tails.iter().find(|tail| (tail.core, tail.instance) == (core, instance));
    tail.expect("every instance has a tail").log_tail
}

/// Whether the log still has the segments that a run was flushed from.
fn is_replayed(tails: &[Tail], source: Option<Replayed>) -> bool {
    source.is_some_and(|source| {
        let of = (source.layout, source.core, source.instance);
        let tail = tails.iter().find(|tail| (tail.layout, tail.core, tail.instance) == of);
        tail.is_some_and(|tail| tail.log_tail <= source.through && tail.sequences.contains(&source.through))
    })
}

impl<D: Disk> LogScanner<'_, D> {
    /// Where both instances of a core's log begin.
    pub(super) async fn find_tails(
        &mut self,
        (layout, core): (u32, u16),
        found: &[(u16, SegmentHeader)],
    ) -> Result<Vec<Tail>, Error> {
        let mut tails = Vec::new();
        for instance in [SMALL, LARGE] {
            let files: Vec<_> = found.iter().filter(|(_, header)| header.instance == instance).copied().collect();
            let log_tail = self.find_log_tail(&files).await?;
            let sequences = files.iter().map(|(_, header)| header.sequence).collect();
            tails.push(Tail { layout, core, instance, log_tail, sequences });
        }
        Ok(tails)
    }
}

impl<D: Disk> Engine<D> {
    /// Reads the files of this core's partitions and merges the valid runs.
    pub(super) async fn recover_partitions(&mut self, tails: &[Tail]) -> Result<(), Error> {
        let disk = self.disk.clone();
        let files = self.list_partition_files().await?;
        let partitions: Vec<&[(u16, u64, String)]> = files.chunk_by(|a, b| a.0 == b.0).collect();
        let step = self.config.limits.recovery_read_bytes;
        self.config.progress.expect(files.len() as u64 * FILE_PROGRESS_BYTES);
        let (cluster_id, node) = (self.config.cluster_id, self.config.actor.node());
        let read = |batch: &[&[(u16, u64, String)]]| {
            let files = batch.iter().flat_map(|files| files.iter());
            let reading = files.map(|(partition, number, path)| {
                let owner = Owner { cluster_id, node, partition: *partition };
                read_runs(disk.clone(), path.clone(), *number, owner, step, |trailer| {
                    is_replayed(tails, trailer.drained)
                })
            });
            join::all(reading.collect())
        };
        // While one batch is merged the next one is read.
        let mut batches = partitions.chunks(SIDE_BY_SIDE).peekable();
        let mut found = read(batches.peek().copied().unwrap_or_default()).await;
        let mut kept = Vec::new();
        while let Some(merging) = batches.next() {
            let reading = read(batches.peek().copied().unwrap_or_default());
            let (next, merged) = join::both(reading, self.recover_batch(merging, found, &mut kept)).await;
            merged?;
            found = next;
        }
        // Accepted files are synced before they are served. Sequential syncs would take a second per thousand files.
        self.disk.sync_many(kept).await.map_err(Error::at(DIRECTORY))
    }

    async fn recover_batch(
        &mut self,
        batch: &[&[(u16, u64, String)]],
        found: Vec<Result<FoundFile<D::File>, Error>>,
        kept: &mut Vec<D::File>,
    ) -> Result<(), Error> {
        let mut found = found.into_iter();
        for files in batch {
            self.config.progress.advance(files.len() as u64 * FILE_PROGRESS_BYTES);
            let of_partition: Result<Vec<_>, _> = found.by_ref().take(files.len()).collect();
            self.recover_partition(files[0].0, of_partition?, kept).await?;
            // The reads of the next batch go on meanwhile.
            join::pause().await;
        }
        assert!(found.next().is_none(), "every file that was read is merged into its own partition");
        Ok(())
    }

    /// Partition, number and path of every file of this core's partitions, in this order.
    async fn list_partition_files(&mut self) -> Result<Vec<(u16, u64, String)>, Error> {
        let names = self.list(DIRECTORY).await?;
        let mut files: Vec<(u16, u64, String)> = Vec::new();
        for (partition, number) in names.iter().filter_map(|name| parse_partition_name(name)) {
            if self.partitions.owned().contains(&partition) {
                files.push((partition, number, partition_path(partition, number)));
            }
        }
        let directory = self.config.directory();
        for name in self.list(&directory).await? {
            let Some((partition, target, number)) = parse_hints_name(&name) else { continue };
            let path = format!("{directory}/{name}");
            if !self.adopt_hints(partition, target) {
                return Err(Error::HintsOfTwo { partition, path });
            }
            files.push((partition, number, path));
        }
        files.sort_unstable();
        Ok(files)
    }

    pub(super) async fn list(&self, directory: &str) -> Result<Vec<String>, Error> {
        self.disk.list(directory).await.map_err(Error::at(directory))
    }

    async fn recover_partition(
        &mut self,
        partition: u16,
        mut files: Vec<FoundFile<D::File>>,
        kept: &mut Vec<D::File>,
    ) -> Result<(), Error> {
        let mut runs: Vec<(usize, FoundRun)> = Vec::new();
        for (number, file) in files.iter_mut().enumerate() {
            self.recovery.report.rebuilt_runs += file.rebuilt;
            self.recovery.report.interrupted_runs += file.interrupted;
            if !file.damage.is_empty() {
                self.partition_files.set_mut(partition).damaged = true;
            }
            self.recovery.report.corruption.append(&mut file.damage);
            runs.extend(file.runs.drain(..).map(|run| (number, run)));
        }
        runs.sort_by_key(|(file, run)| (run.trailer.sequence, *file));
        name_unknown(&mut runs);
        let replaced = runs.iter().map(|(_, run)| run.trailer.replaces_below).max().unwrap_or(0);
        runs.retain(|(_, run)| run.trailer.sequence >= replaced);
        let is_own = |trailer: &Trailer| trailer.file.partition == partition;
        assert!(
            runs.iter().all(|(_, run)| is_own(&run.trailer)),
            "runs are of the partition that they are merged into"
        );
        assert!(replaced == 0 || !runs.is_empty(), "the run that replaces others counts itself");
        report_gaps(&mut self.recovery.report, &files, &runs, replaced);
        let places = self.keep_files(partition, files, &runs, kept).await?;
        // Reserve once: a table that grows run by run is rehashed repeatedly, and probed while it is crowded.
        self.keydir.index.reserve(partition, runs.iter().map(|(_, run)| run.footer().len()).sum());
        for (file, run) in runs {
            let place_file = places[file].expect("a file with a run is kept");
            self.merge_run(partition, place_file, &run);
        }
        self.keydir.index.fit(partition);
        let set = self.partition_files.set(partition);
        assert!(set.next_sequence() > replaced, "later runs are not taken for replaced ones");
        Ok(())
    }

    /// Truncates or removes invalid runs. Returns the kept files' `Place` file numbers, and adds the files to `kept`.
    async fn keep_files(
        &mut self,
        partition: u16,
        files: Vec<FoundFile<D::File>>,
        runs: &[(usize, FoundRun)],
        kept: &mut Vec<D::File>,
    ) -> Result<Vec<Option<u16>>, Error> {
        let mut places = Vec::new();
        let mut removed = false;
        for (number, found) in files.into_iter().enumerate() {
            let FoundFile { file, path, number: file_number, node, bytes, .. } = found;
            let at = Error::at(&path);
            self.partition_files.set_mut(partition).note_number(file_number);
            let end = runs.iter().filter(|(file, _)| *file == number).map(|(_, run)| run.trailer.end()).max();
            let Some(end) = end else {
                self.disk.remove(&path).await.map_err(at)?;
                removed = true;
                places.push(None);
                continue;
            };
            assert!(end <= bytes.next_multiple_of(RUN_BLOCK_BYTES as u64), "a run lies within its file");
            if bytes > end {
                file.truncate(end).await.map_err(at)?;
            }
            kept.push(file.clone());
            let place = self.partition_files.add_file(partition, file, path.clone(), (file_number, node));
            places.push(Some(place.ok_or(Error::TooManyPartitionFiles(partition))?));
        }
        if removed {
            let is_hints = self.partitions.is_hints(partition);
            let directory = if is_hints { self.config.directory() } else { DIRECTORY.to_owned() };
            self.disk.sync_directory(&directory).await.map_err(Error::at(&directory))?;
        }
        Ok(places)
    }

    /// Merges a run's records into the index, using only its footer.
    fn merge_run(&mut self, partition: u16, place_file: u16, run: &FoundRun) {
        let footer = run.footer();
        assert_eq!(footer.len(), run.trailer.entries as usize, "the footer tells of every record of the run");
        let mut classes = 0;
        for mut found in footer.iter() {
            let (entry, view) = (found.entry, FieldsView::of_footer(&mut found));
            let bytes = class_bytes(entry.size_class);
            classes += bytes as u64;
            let place = Place { file: place_file, block: entry.place.block };
            self.merge_version(partition, &view, place, bytes);
        }
        self.recovery.report.runs += 1;
        self.recovery.report.run_records += footer.len() as u64;
        self.partition_files.set_mut(partition).push_run(Run { file: place_file, trailer: run.trailer, classes });
    }
}

/// Gives runs with an unknown sequence the sequences after the newest known one.
fn name_unknown(runs: &mut [(usize, FoundRun)]) {
    let mut newest = 0;
    for (_, run) in runs {
        if run.trailer.sequence == SEQUENCE_UNKNOWN {
            run.trailer.sequence = newest + 1;
        }
        newest = run.trailer.sequence;
    }
}

/// Reports missing and duplicate runs.
fn report_gaps<F>(report: &mut RecoveryReport, files: &[FoundFile<F>], runs: &[(usize, FoundRun)], replaced: u64) {
    let mut expected = replaced.max(1);
    for (file, run) in runs {
        let trailer = &run.trailer;
        if trailer.sequence != expected {
            let what = "a run before this one is missing, or there twice";
            report.corruption.push(Corruption { path: files[*file].path.clone(), offset: trailer.run_start, what });
        }
        expected = trailer.sequence + 1;
    }
}
