//! An opened path: the node's identity, its log, and its partitions, loaded one at a time.
//!
//! A live directory changes while it is read. The log is read first, so records flushed to partition files meanwhile
//! are seen twice, which is harmless. If a partition file vanishes, the directory is listed again. Damage is reported
//! when a second pass confirms it.
//!
//! Invariant: nothing is ever written here, and files are opened for reading only.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::path::Path;

use annulus_engine::index::IndexHash;
use annulus_engine::keyed_hash;
use annulus_engine::record::{RecordError, RecordRef};
use annulus_node_meta::NodeMeta;
use annulus_node_meta::slot;
use annulus_object::Database;

use crate::failure::Failure;
use crate::finding::{Findings, Site};
use crate::hints::HintPartition;
use crate::listing::Listing;
use crate::log::{Log, Scope};
use crate::partition_file::{PartitionFile, to_usize};
use crate::state::{Options, Partition};
use crate::version::{Place, Version};

/// Maximum attempts to read a partition that changes concurrently.
const TRIES: usize = 5;

/// An open path.
#[derive(Debug)]
pub(crate) struct Store {
    /// Its files.
    pub listing: Listing,
    /// Its log.
    pub log: Log,
    /// Findings outside the partitions, which keep their own.
    pub findings: Findings,
}

/// Where a key belongs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wanted {
    /// Its keyed hash.
    pub hash: u128,
    /// Its partition.
    pub partition: u16,
}

impl Store {
    /// Opens a path with its whole log.
    pub(crate) fn open(path: &Path) -> Result<Self, Failure> {
        Self::open_with(path, |_| Scope::default())
    }

    /// Opens a path with as much of its log as `scope` says.
    pub(crate) fn open_with(path: &Path, scope: impl Fn(&Listing) -> Scope) -> Result<Self, Failure> {
        let mut last = None;
        for _ in 0..TRIES {
            let mut findings = Findings::default();
            let opened = Listing::read(path, &mut findings).and_then(|mut listing| {
                let log = Log::read(&listing, scope(&listing), &mut findings)?;
                // Records flushed from the log meanwhile may be in new files.
                listing.refresh_parts()?;
                Ok(Self { listing, log, findings })
            });
            match opened {
                Err(failure @ Failure::Vanished(_)) => last = Some(failure),
                opened => return opened,
            }
        }
        Err(last.expect("every try but one that returned has failed"))
    }

    /// The path given on the command line.
    pub(crate) fn root(&self) -> &Path {
        &self.listing.root
    }

    /// The node's identity, if known.
    pub(crate) fn meta(&self) -> Option<&NodeMeta> {
        self.listing.meta.as_ref()
    }

    /// The hash and partition of a stored name; `None` without the hash key from `node.meta`.
    pub(crate) fn locate(meta: Option<&NodeMeta>, name: &[u8]) -> Option<Wanted> {
        let (_, key) = Database::split(name);
        meta.map(|meta| Wanted {
            hash: keyed_hash(&meta.hash_key, name),
            partition: slot::partition(slot::of_key(key), meta.partitions),
        })
    }

    /// The partitions that have files or log records.
    pub(crate) fn partitions(&self) -> Vec<u16> {
        let all: BTreeSet<u16> = self.listing.parts.keys().copied().chain(self.log.partitions()).collect();
        all.into_iter().collect()
    }

    /// The hint partitions that have files or log records.
    pub(crate) fn hint_partitions(&self) -> BTreeSet<HintPartition> {
        self.listing.hints.keys().copied().chain(self.log.hint_partitions()).collect()
    }

    /// Loads a partition as recovery would see it.
    pub(crate) fn partition(&mut self, number: u16, keep_dead: bool) -> Result<Partition, Failure> {
        let mark = self.log.mark(number, self.meta());
        self.load(number, Options { mark, is_whole: self.listing.is_directory(), keep_dead, hints: None })
    }

    /// Loads a hint partition. A gap in its runs is not reported, as their hints may have been delivered.
    pub(crate) fn hints(&mut self, hints: HintPartition, keep_dead: bool) -> Result<Partition, Failure> {
        let mark = self.log.cores.get(&hints.core).and_then(|core| core.mark);
        self.load(hints.number, Options { mark, is_whole: false, keep_dead, hints: Some(hints) })
    }

    /// Retries until two passes agree on any damage.
    fn load(&mut self, number: u16, options: Options) -> Result<Partition, Failure> {
        let mut last: Option<Findings> = None;
        let mut failure = None;
        for _ in 0..TRIES {
            match self.look_at(number, options) {
                Ok(partition) => {
                    if partition.findings.damaged() == 0 || last.as_ref() == Some(&partition.findings) {
                        return Ok(partition);
                    }
                    last = Some(partition.findings);
                }
                Err(gone @ Failure::Vanished(_)) => failure = Some(gone),
                Err(failure) => return Err(failure),
            }
            self.listing.refresh_parts()?;
        }
        let mut partition = match failure {
            Some(failure) if last.is_none() => return Err(failure),
            _ => self.look_at(number, options)?,
        };
        let what = "the partition's files changed while they were read; run this again, or on a copy";
        partition.findings.notice(Site::file(self.root()).of(number), what);
        Ok(partition)
    }

    fn look_at(&self, number: u16, options: Options) -> Result<Partition, Failure> {
        let mut findings = Findings::default();
        let mut files = Vec::new();
        let listed = match options.hints {
            Some(hints) => self.listing.hints.get(&hints),
            None => self.listing.parts.get(&number),
        };
        for (path, name) in listed.into_iter().flatten() {
            let file = PartitionFile::open(path, *name, &mut findings)?;
            files.extend(file.filter(|file| self.is_own(number, file, &mut findings)));
        }
        let mut partition = Partition::new(number, files, &self.log, options);
        findings.extend(std::mem::take(&mut partition.findings));
        partition.findings = findings;
        Ok(partition)
    }

    fn is_own(&self, number: u16, file: &PartitionFile, findings: &mut Findings) -> bool {
        let of_cluster = self.meta().is_none_or(|meta| meta.cluster_id == file.identity.cluster_id);
        if !of_cluster {
            let site = Site::at(&file.path, 0).of(number);
            findings.damage(site, "the file is of another cluster; it does not belong here and was left out");
        }
        of_cluster && file.identity.partition == number
    }

    /// Records that a version's record is unreadable. In the log this is not damage: the frame was intact when scanned,
    /// so a live node has overwritten it.
    pub(crate) fn note_unreadable(
        &self,
        partition: &Partition,
        version: &Version,
        error: &RecordError,
        findings: &mut Findings,
    ) {
        let site = partition.site_of(&self.log, version);
        match version.place {
            Place::Run { .. } => findings.damage(site, error.to_string()),
            Place::Log { .. } => findings.stale(site),
        }
    }

    /// The bytes of a version's record, not yet checked.
    pub(crate) fn bytes_of<'a>(&self, partition: &'a Partition, version: &Version) -> Result<Cow<'a, [u8]>, Failure> {
        let bytes = version.bytes as usize;
        match version.place {
            Place::Log { segment, offset } => self.log.read_at(segment, offset, bytes).map(Cow::Owned),
            Place::Run { file, offset, .. } => {
                let start = to_usize(offset);
                Ok(Cow::Borrowed(&partition.files[usize::from(file)].bytes[start..start + bytes]))
            }
        }
    }
}

/// Parses a version's record, checking that it is intact and matches the version.
pub(crate) fn record_of<'a>(bytes: &'a [u8], partition: u16, version: &Version) -> Result<RecordRef<'a>, RecordError> {
    let record = RecordRef::check(bytes)?;
    // An expired value may become a tombstone with the same dot, but never at the same location.
    let is_expected = record.partition() == partition
        && (IndexHash::of(record.hash()), record.dot()) == (version.hash, version.dot)
        && record.kind() == version.kind;
    if is_expected { Ok(record) } else { Err(RecordError::Contents) }
}
