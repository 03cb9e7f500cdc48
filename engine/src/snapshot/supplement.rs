//! The supplement of a snapshot: later states of single keys, which the caller adds after the cut.
//!
//! They become further partition files, each of one run that continues its partition's chain. Recovery merges all
//! records of a key, so it needs no rule for them.
//!
//! Invariant: the snapshot's state of a key includes every object that was added for it.

use std::collections::BTreeMap;

use annulus_object::{Clock, Object, ObjectView};

use super::{Manifest, ManifestFile, Snapshot, SnapshotError, SnapshotStage};
use crate::config::log_directory;
use crate::disk::Disk;
use crate::disk::buffer::AlignedBuffer;
use crate::engine::{Engine, Key};
use crate::format::sealed_run::{FooterBuilder, PartitionFileHeader, RUN_BLOCK_BYTES, RunFields, encode_ending};
use crate::gc::hint_watermark::{PAXOS_WATERMARK_FILE, StoredWatermark};
use crate::index::IndexHash;
use crate::{RecordRef, Versions, object_record, parse_partition_name, partition_path};

/// With so many bytes waiting, a file is written.
const WAITING_BYTES: usize = 8 << 20;

/// A file that an index entry may point into, by its [`Engine::file_use`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FileUse {
    Segment(u64),
    Partition(u64),
}

#[derive(Default)]
pub(super) struct Supplement {
    /// The caller may add further objects.
    pub(super) is_open: bool,
    /// The bytes of each file that are part of the cut.
    pub(super) cut: BTreeMap<FileUse, u64>,
    /// A clock above the cut's hints, until its file is written: see `gc::hint_watermark`.
    pub(super) paxos_watermark: Option<Clock>,
    /// The records that are in no file yet, by partition.
    waiting: BTreeMap<u16, BTreeMap<IndexHash, Vec<u8>>>,
    waiting_bytes: usize,
}

impl Supplement {
    /// `None` if the object is too long for a record.
    fn add(&mut self, key: &Key<'_>, object: &ObjectView<'_>) -> Option<()> {
        let mut record = object_record(key, object)?;
        let records = self.waiting.entry(key.partition).or_default();
        if let Some(earlier) = records.get(&IndexHash::of(key.hash)) {
            let (mut merged, mut bytes) = (Object::default(), Vec::new());
            for part in [earlier, &record] {
                merged.merge(RecordRef::checked_before(part).object().expect("it is no flush marker"));
            }
            merged.encode(&mut bytes);
            record = object_record(key, &ObjectView::checked_before(&bytes))?;
            self.waiting_bytes -= earlier.len();
        }
        self.waiting_bytes += record.len();
        records.insert(IndexHash::of(key.hash), record);
        Some(())
    }

    /// Encodes the next file if one is due, and lists it in the manifest. Returns its path and its contents.
    pub(super) fn next_file(&mut self, manifest: &mut Manifest) -> Option<(String, AlignedBuffer)> {
        if let Some(clock) = self.paxos_watermark.take() {
            let path = format!("{}/{PAXOS_WATERMARK_FILE}", log_directory(manifest.layout, manifest.core));
            let contents = StoredWatermark::first_block(clock);
            manifest.files.push(ManifestFile { path: path.clone(), bytes: contents.len() as u64, sequence: 0 });
            return Some((path, contents));
        }
        if self.is_open && self.waiting_bytes < WAITING_BYTES {
            return None;
        }
        let (&partition, records) = self.waiting.iter_mut().max_by_key(|(_, records)| records.len())?;
        let (number, sequence) = next_in_chain(manifest, partition);
        let file = PartitionFileHeader { cluster_id: manifest.cluster_id, node: manifest.node, number, partition };
        let (mut contents, mut footer) = (AlignedBuffer::default(), FooterBuilder::new(records.len()));
        footer.tell_expiry();
        contents.resize_zeroed(RUN_BLOCK_BYTES);
        file.encode(contents.as_mut_slice());
        while contents.len() < 2 * WAITING_BYTES
            && let Some((_, record)) = records.pop_first()
        {
            footer.note(&RecordRef::checked_before(&record), contents.len() as u64);
            contents.extend_from_slice(&record);
            self.waiting_bytes -= record.len();
        }
        if records.is_empty() {
            self.waiting.remove(&partition);
        }
        let (run_start, records_bytes) = (RUN_BLOCK_BYTES as u64, (contents.len() - RUN_BLOCK_BYTES) as u64);
        let run = RunFields { file, drained: None, run_start, records_bytes, sequence, replaces_below: 0 };
        let bytes = encode_ending(&run, &mut footer, &mut contents).end();
        assert_eq!(bytes, contents.len() as u64, "the file ends with its run");
        let path = partition_path(partition, number);
        manifest.files.push(ManifestFile { path: path.clone(), bytes, sequence });
        Some((path, contents))
    }
}

/// The number of a partition's next file, and the sequence of its next run.
fn next_in_chain(manifest: &Manifest, partition: u16) -> (u64, u64) {
    let files = manifest.files.iter().filter_map(|file| {
        let (of, number) = parse_partition_name(file.path.rsplit('/').next()?)?;
        (of == partition).then_some((number, file.sequence))
    });
    files.fold((1, 1), |next, (number, sequence)| (next.0.max(number + 1), next.1.max(sequence + 1)))
}

impl<D: Disk> Engine<D> {
    /// As [`Engine::begin_snapshot`], but the snapshot ends only after [`Engine::close_snapshot`]. Until then this store
    /// holds back the GC horizons, so a key of the cut that is deleted meanwhile keeps its tombstone.
    pub fn begin_open_snapshot(&mut self, directory: &str) -> Result<(), SnapshotError> {
        self.begin_snapshot(directory)?;
        self.snapshots.current.as_mut().expect("it has just begun").supplement.is_open = true;
        Ok(())
    }

    fn open_snapshot(&self) -> Option<&Snapshot<D::File>> {
        let job = self.snapshots.current.as_deref()?;
        (job.supplement.is_open && job.stage > SnapshotStage::WaitingFrame).then_some(job)
    }

    /// Whether an open snapshot has taken its cut, and has room for further objects.
    pub fn snapshot_takes_objects(&self) -> bool {
        self.open_snapshot().is_some_and(|job| job.supplement.waiting_bytes < 2 * WAITING_BYTES)
    }

    /// Merges an object into the open snapshot, unless the cut includes it or the snapshot has failed. Returns whether
    /// it was added; `None` if it is too long for a record.
    pub fn add_to_snapshot(&mut self, key: &Key<'_>, object: &ObjectView<'_>) -> Option<bool> {
        let is_lacking = self.open_snapshot().is_some_and(|job| !self.is_in_cut(&job.supplement, key, object));
        let Some(job) = self.snapshots.current.as_mut().filter(|_| is_lacking) else { return Some(false) };
        job.supplement.add(key, object)?;
        self.continue_snapshot();
        Some(true)
    }

    /// Whether the cut certainly includes an object. A record that a compaction has moved since counts as lacking.
    fn is_in_cut(&self, supplement: &Supplement, key: &Key<'_>, object: &ObjectView<'_>) -> bool {
        let hash = IndexHash::of(key.hash);
        let Some(entry) = self.keydir.index.get(key.partition, hash) else { return false };
        let kind = if entry.place.is_cold() { FileUse::Partition } else { FileUse::Segment };
        let cut_bytes = self.file_use(key.partition, entry.place.file).and_then(|id| supplement.cut.get(&kind(id)));
        cut_bytes.is_some_and(|bytes| entry.place.offset() < *bytes)
            && self.damaged_entry(key.partition, hash).is_none()
            && self.keydir.versions_of_entry(key.partition, &entry).includes(&Versions::of_object(object))
    }

    /// Lets an open snapshot end.
    pub fn close_snapshot(&mut self) {
        if let Some(job) = &mut self.snapshots.current {
            job.supplement.is_open = false;
        }
        self.continue_snapshot();
    }
}

#[cfg(test)]
mod tests {
    use annulus_object::{Actor, Context, Dot, Sibling};

    use super::*;
    use crate::format::sealed_run::{FooterRef, Trailer};

    #[test]
    fn a_footer_has_the_expiry_of_each_sibling() {
        let mut supplement = Supplement::default();
        for expires_at_ms in [5000, 7000] {
            let dot = Dot::new(Clock::from_raw(1).unwrap(), Actor::new(expires_at_ms, 1));
            let sibling = Sibling { dot, expires_at_ms, value: Some(vec![1]), value_dot: None, ends_at_ms: 0 };
            let mut bytes = Vec::new();
            Object::single(sibling, Context::default()).encode(&mut bytes);
            supplement
                .add(&Key { bytes: b"cart", partition: 0, hash: 1 }, &ObjectView::checked_before(&bytes))
                .unwrap();
        }
        let mut manifest = Manifest {
            core: 0,
            cores: 1,
            layout: 1,
            partitions: 0..1,
            node: 1,
            cluster_id: [0; 16],
            files: Vec::new(),
            segments: Vec::new(),
        };
        let (_, contents) = supplement.next_file(&mut manifest).unwrap();
        let (file, last_block) = (contents.as_slice(), contents.len() - RUN_BLOCK_BYTES);
        let trailer = Trailer::decode(&file[last_block..], last_block as u64).unwrap();
        let footer = FooterRef::check(&file[usize::try_from(trailer.footer_start()).unwrap()..], &trailer).unwrap();
        let siblings = footer.iter().flat_map(|entry| entry.siblings.unwrap());
        assert_eq!(siblings.map(|it| it.expires_at_ms).collect::<Vec<_>>(), [5000, 7000]);
    }
}
