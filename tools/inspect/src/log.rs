//! The write-ahead log as recovery would read it: each core's replayed segments and frames, and their records.
//!
//! ```text
//! files     a segment file, and what its header and frames say of it
//! segment   the good frames of one file's bytes, and the gaps between them
//! chain     one instance: from the log's tail on, segment after segment
//! records   what is kept of every record: 32 bytes, by partition
//! ```
//!
//! This module does not resolve keys. Versions are merged later, one partition at a time.
//!
//! Invariant: records come only from frames that recovery would accept, or from damaged frames if `Scope::rescue` is
//! set.

mod chain;
mod files;
mod records;
mod segment;

use std::cell::RefCell;
use std::collections::BTreeMap;

use annulus_engine::sealed_run::Replayed;
use annulus_node_meta::CoreMap;
use annulus_node_meta::NodeMeta;
use annulus_object::Clock;

use crate::failure::Failure;
use crate::finding::{Findings, Site};
use crate::hints::HintPartition;
use crate::listing::{Listing, LogFile};
use crate::source::Source;
use crate::version::Version;

use chain::Chain;
pub(crate) use files::Segment;
use records::Records;

/// Segments that are kept open for reading single records.
const OPEN_SEGMENTS: usize = 64;
/// Maximum attempts to read a log that changes concurrently.
const TRIES: usize = 4;

/// One instance of a core's log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Instance {
    /// The sequence number at which the log begins, according to its newest frame; `None` without a frame.
    pub tail: Option<u64>,
    /// Sequence numbers of the segments present, oldest first.
    pub sequences: Vec<u64>,
    /// Number of replayed frames.
    pub frames: u64,
    /// Records in them.
    pub records: u64,
    /// Number of frames from failed writes.
    pub disregarded: u64,
    /// It ends in a torn write.
    pub is_torn: bool,
}

/// A core's log.
#[derive(Debug, Default)]
pub(crate) struct CoreLog {
    /// Small records, large ones.
    pub instances: [Instance; 2],
    /// The newest FLUSHALL: versions up to it are deleted.
    pub mark: Option<Clock>,
    records: Records,
    hints: Records,
}

/// Options for reading the log.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Scope {
    /// Read only this core's log.
    pub core: Option<u16>,
    /// Also keep intact records of damaged frames.
    pub rescue: bool,
    /// Verify record checksums and typed values as well as frame checksums.
    pub checked: bool,
}

/// The layout, core and node that the log should belong to.
#[derive(Clone, Copy, Debug, Default)]
struct Owner<'a> {
    layout: Option<u32>,
    core: Option<u16>,
    meta: Option<&'a NodeMeta>,
}

/// The logs of all cores.
#[derive(Debug, Default)]
pub(crate) struct Log {
    /// The current layout.
    pub layout: Option<u32>,
    /// Every segment file that was looked at.
    pub segments: Vec<Segment>,
    /// The log of each core that has one.
    pub cores: BTreeMap<u16, CoreLog>,
    open: RefCell<BTreeMap<u32, (u32, Source)>>,
}

impl Log {
    /// Reads all segments that the scope asks for.
    pub(crate) fn read(listing: &Listing, scope: Scope, findings: &mut Findings) -> Result<Log, Failure> {
        let mut log = Log { layout: listing.layout, ..Log::default() };
        let mut cores: BTreeMap<Option<u16>, Vec<&LogFile>> = BTreeMap::new();
        for file in &listing.logs {
            cores.entry(file.core).or_default().push(file);
        }
        for (core, files) in cores {
            if core.is_some() && scope.core.is_some() && core != scope.core {
                continue;
            }
            let owner = Owner { layout: listing.layout, core, meta: listing.meta.as_ref() };
            let (segments, core_log) = read_settled(&files, owner, log.segments.len(), scope, findings)?;
            let core = core.or(segments.first().map(|segment| segment.core)).unwrap_or_default();
            log.segments.extend(segments);
            log.cores.insert(core, core_log);
        }
        Ok(log)
    }

    /// Whether recovery would replay the part of the log that a run was flushed from. If so, the run is redundant.
    pub(crate) fn replays(&self, drained: &Replayed) -> bool {
        let instance = self.cores.get(&drained.core).and_then(|core| core.instances.get(usize::from(drained.instance)));
        instance.filter(|_| Some(drained.layout) == self.layout).is_some_and(|instance| {
            instance.tail.unwrap_or(0) <= drained.through && instance.sequences.contains(&drained.through)
        })
    }

    /// The newest FLUSHALL of a partition's core, using the node's mapping of partitions to cores.
    pub(crate) fn mark(&self, partition: u16, meta: Option<&NodeMeta>) -> Option<Clock> {
        let meta = meta.filter(|meta| u32::from(partition) < meta.partitions)?;
        let core = CoreMap::new(meta.partitions, meta.cores).core_of(partition);
        self.cores.get(&core)?.mark
    }

    /// The partitions that have records in the log.
    pub(crate) fn partitions(&self) -> impl Iterator<Item = u16> {
        self.cores.values().flat_map(|core| core.records.partitions())
    }

    /// A partition's versions, each with whether its core's FLUSHALL marker deletes it.
    pub(crate) fn versions(&self, partition: u16) -> impl Iterator<Item = (Version, bool)> {
        self.cores.values().flat_map(move |core| {
            let is_flushed = |version: &Version| core.mark.is_some_and(|mark| version.dot.clock <= mark);
            core.records.versions(partition).map(move |version| {
                let flushed = is_flushed(&version);
                (version, flushed)
            })
        })
    }

    /// The hint partitions that have records in the log.
    pub(crate) fn hint_partitions(&self) -> impl Iterator<Item = HintPartition> {
        self.cores
            .iter()
            .flat_map(|(core, log)| log.hints.partitions().map(|number| HintPartition { core: *core, number }))
    }

    /// The versions of a hint partition.
    pub(crate) fn hints(&self, hints: HintPartition) -> impl Iterator<Item = Version> {
        self.cores.get(&hints.core).into_iter().flat_map(move |log| log.hints.versions(hints.number))
    }

    /// Reads bytes of a segment. They may have changed since the log was scanned.
    pub(crate) fn read_at(&self, segment: u32, offset: u64, bytes: usize) -> Result<Vec<u8>, Failure> {
        let mut open = self.open.borrow_mut();
        let slot = segment % OPEN_SEGMENTS as u32;
        if open.get(&slot).is_none_or(|(of, _)| *of != segment) {
            let path = &self.segments[segment as usize].path;
            open.insert(slot, (segment, Source::open(path)?));
        }
        open[&slot].1.read(offset, bytes)
    }
}

/// Reads a core's log until it shows no damage or two passes agree on the damage, because a live node reuses segments.
fn read_settled(
    files: &[&LogFile],
    owner: Owner<'_>,
    first: usize,
    scope: Scope,
    findings: &mut Findings,
) -> Result<(Vec<Segment>, CoreLog), Failure> {
    let mut last: Option<(Findings, Vec<u64>)> = None;
    for attempt in 1.. {
        let mut found = Findings::default();
        let segments = files::open(files, owner, &mut found)?;
        let mut chain = Chain::new(segments, first, scope, owner);
        chain.read(&mut found)?;
        let uses = chain.segments.iter().map(|segment| segment.sequence).collect();
        let look = (found, uses);
        let is_settled = look.0.damaged() == 0 || last.as_ref() == Some(&look);
        if is_settled || attempt == TRIES {
            findings.extend(look.0);
            if !is_settled {
                let site = Site::file(&files[0].path);
                findings.notice(site, "the core's log changed while it was read; run this again, or on a copy");
            }
            return Ok((chain.segments, chain.log));
        }
        last = Some(look);
    }
    unreachable!("the last attempt returns")
}
