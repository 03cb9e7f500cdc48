//! Lists the files of a data directory, a directory of partition files, or a single file.
//!
//! Data files are not opened here, except a single file, to detect its type.
//!
//! Invariant: files in a directory are classified by name alone. A single file is classified by its contents, because
//! it may have been copied under any name.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use annulus_engine::sealed_run::{PartitionFileHeader, RUN_BLOCK_BYTES, RunError};
use annulus_engine::segment::{SegmentError, SegmentHeader};
use annulus_engine::{parse_hints_name, parse_partition_name};
use annulus_node_meta::{self as node_meta, MetaError, NodeMeta, inventory};

use crate::failure::Failure;
use crate::finding::{Findings, Site};
use crate::hints::HintPartition;
use crate::partition_file::PartitionFile;
use crate::source::Source;

/// Directory of partition files in a data directory.
pub(crate) const PARTITIONS: &str = "partitions";

/// A parsed partition file name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PartName {
    /// Its partition.
    pub partition: u16,
    /// Its number in the partition.
    pub number: u64,
}

impl PartName {
    /// `pPPPPP-NNNNNNNN.part`
    pub(crate) fn parse(name: &str) -> Option<Self> {
        parse_partition_name(name).map(|(partition, number)| Self { partition, number })
    }
}

impl std::fmt::Display for PartName {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "p{:05}-{:08}.part", self.partition, self.number)
    }
}

/// A segment file, as identified by its path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LogFile {
    /// The core that writes it; `None` for a single file.
    pub core: Option<u16>,
    /// Path of the file.
    pub path: PathBuf,
}

/// A partition's files. A single file has no parsed name.
pub(crate) type PartFiles = Vec<(PathBuf, Option<PartName>)>;

/// The files found under a path.
#[derive(Debug, Default)]
pub(crate) struct Listing {
    /// The path given on the command line.
    pub root: PathBuf,
    /// The node's identity, if `node.meta` is readable.
    pub meta: Option<NodeMeta>,
    /// The layout of the current log.
    pub layout: Option<u32>,
    /// The files of every partition, in the order of their numbers.
    pub parts: BTreeMap<u16, PartFiles>,
    /// The segments of that layout.
    pub logs: Vec<LogFile>,
    /// The directories of that layout, which also have the hint files.
    pub core_directories: BTreeMap<u16, PathBuf>,
    /// The files of every hint partition, once [`Listing::refresh_parts`] has listed them.
    pub hints: BTreeMap<HintPartition, PartFiles>,
    /// Where the partition files are; `None` for a single file.
    parts_directory: Option<PathBuf>,
}

impl Listing {
    /// Lists `root`.
    pub(crate) fn read(root: &Path, findings: &mut Findings) -> Result<Self, Failure> {
        let metadata = fs::metadata(root).map_err(|error| match error.kind() {
            std::io::ErrorKind::NotFound => Failure::Usage(format!("{} does not exist", root.display())),
            _ => Failure::io("open", root, error),
        })?;
        if !metadata.is_dir() {
            return Self::of_file(root);
        }
        if crate::backup::is_backup(root) {
            let what = "a directory of backups, which only ls, dump, get, space and verify read";
            return Err(Failure::Foreign { path: root.to_owned(), what });
        }
        let own = root.join(PARTITIONS);
        let parts = if own.is_dir() { own } else { root.to_owned() };
        let mut listing = Self { root: root.to_owned(), parts_directory: Some(parts.clone()), ..Self::default() };
        listing.meta = read_meta(root, findings)?;
        if let Some(meta) = &listing.meta {
            note_missing(root, meta, findings)?;
        }
        listing.list_parts(&parts, findings)?;
        listing.list_logs(findings)?;
        if listing.meta.is_none() && listing.parts.is_empty() && listing.logs.is_empty() {
            let what = "a directory without node.meta, partition files and logs: no data directory";
            return Err(Failure::Foreign { path: root.to_owned(), what });
        }
        Ok(listing)
    }

    fn of_file(path: &Path) -> Result<Self, Failure> {
        let mut listing = Self { root: path.to_owned(), ..Self::default() };
        let block = Source::open(path)?.read(0, RUN_BLOCK_BYTES)?;
        let extension = path.extension().and_then(|extension| extension.to_str());
        if path.file_name().is_some_and(|name| name == node_meta::FILE_NAME) {
            let what = "a node's identity without its data: name the directory that it is in";
            return Err(Failure::Foreign { path: path.to_owned(), what });
        }
        let is_part =
            !matches!(PartitionFileHeader::decode(&block), Err(RunError::Foreign | RunError::Truncated { .. }));
        let is_segment = match SegmentHeader::decode(&block) {
            Ok(_) | Err(SegmentError::Newer { .. }) => true,
            // Another kind of file with a damaged magic number may still have a valid checksum.
            Err(SegmentError::Damaged) => extension != Some("part"),
            Err(SegmentError::Foreign | SegmentError::Truncated { .. } | SegmentError::Empty) => {
                extension == Some("log")
            }
        };
        if is_segment && !is_part {
            listing.logs.push(LogFile { core: None, path: path.to_owned() });
            return Ok(listing);
        }
        let file = PartitionFile::open(path, None, &mut Findings::default())?;
        let partition = file.expect("without a name the file is refused rather than passed over").identity.partition;
        listing.parts.insert(partition, vec![(path.to_owned(), None)]);
        Ok(listing)
    }

    /// The partition files in a directory.
    fn list_parts(&mut self, directory: &Path, findings: &mut Findings) -> Result<(), Failure> {
        self.parts.clear();
        for name in names(directory)? {
            let path = directory.join(&name);
            match PartName::parse(&name) {
                Some(part) => self.parts.entry(part.partition).or_default().push((path, Some(part))),
                None if directory.ends_with(PARTITIONS) || name.ends_with(".part") => {
                    findings.notice(Site::file(&path), "not a partition file's name; the file is left out");
                }
                None => {}
            }
        }
        for files in self.parts.values_mut() {
            files.sort_by_key(|(_, name)| name.map(|name| name.number));
        }
        Ok(())
    }

    /// Lists the partition and hint files again, as a live node makes and removes them.
    pub(crate) fn refresh_parts(&mut self) -> Result<(), Failure> {
        self.hints.clear();
        for (core, directory) in &self.core_directories {
            for name in names(directory)? {
                let Some((partition, _, number)) = parse_hints_name(&name) else { continue };
                let files = self.hints.entry(HintPartition { core: *core, number: partition }).or_default();
                files.push((directory.join(name), Some(PartName { partition, number })));
            }
        }
        let directory = self.parts_directory.clone();
        directory.map_or(Ok(()), |directory| self.list_parts(&directory, &mut Findings::default()))
    }

    /// Whether all files of a node may be here, rather than a single one.
    pub(crate) fn is_directory(&self) -> bool {
        self.parts_directory.is_some()
    }

    fn list_logs(&mut self, findings: &mut Findings) -> Result<(), Failure> {
        let number = |name: &str, prefix: &str| name.strip_prefix(prefix).and_then(|number| number.parse::<u32>().ok());
        let root = self.root.clone();
        let mut layouts: Vec<(u32, PathBuf)> = Vec::new();
        for name in names(&root)? {
            layouts.extend(number(&name, "log-").map(|layout| (layout, root.join(&name))));
        }
        let newest = layouts.iter().map(|(layout, _)| *layout).max();
        self.layout = self.meta.as_ref().map(|meta| meta.layout).or(newest);
        for (layout, directory) in layouts {
            if Some(layout) != self.layout {
                findings.notice(
                    Site::file(&directory),
                    "a log of another layout, which does not count: data was being moved",
                );
                continue;
            }
            for name in names(&directory)? {
                let core = number(&name, "core-").and_then(|core| u16::try_from(core).ok());
                let Some(core) = core else { continue };
                let directory = directory.join(&name);
                let segments = names(&directory)?.into_iter().filter(|name| name.ends_with(".log"));
                self.logs.extend(segments.map(|name| LogFile { core: Some(core), path: directory.join(name) }));
                self.core_directories.insert(core, directory);
            }
        }
        self.logs.sort();
        Ok(())
    }
}

/// Reports files from the node's last run that are now missing or truncated.
fn note_missing(root: &Path, meta: &NodeMeta, findings: &mut Findings) -> Result<(), Failure> {
    let lack = inventory::lack(root, meta).map_err(|error| Failure::io("list", root, error))?;
    for missing in lack.missing {
        let what = match missing.short {
            None => "it is missing; what it held is lost".to_owned(),
            Some((found, wanted)) => format!("{found} of its {wanted} bytes are there; what the others held is lost"),
        };
        findings.damage(Site::file(&root.join(missing.path)), what);
    }
    Ok(())
}

/// Reads `node.meta`. A copy without it is still readable.
fn read_meta(root: &Path, findings: &mut Findings) -> Result<Option<NodeMeta>, Failure> {
    match node_meta::read(root) {
        Ok(meta) => Ok(meta),
        Err(MetaError::Missing(_)) => {
            let what =
                "no node.meta is here: keys are found by looking at all of them, and marks delete from the log only";
            findings.notice(Site::file(root), what);
            Ok(None)
        }
        Err(error @ (MetaError::WrongSize { .. } | MetaError::Damaged { .. } | MetaError::Foreign)) => {
            findings.damage(Site::file(&root.join(node_meta::FILE_NAME)), error.to_string());
            Ok(None)
        }
        Err(MetaError::NewerFormat { found }) => {
            let path = root.join(node_meta::FILE_NAME);
            Err(Failure::Newer { path, found, supported: node_meta::FORMAT_VERSION })
        }
        Err(error) => Err(Failure::Meta { path: root.to_owned(), error }),
    }
}

/// The UTF-8 file names in a directory, sorted.
pub(crate) fn names(directory: &Path) -> Result<Vec<String>, Failure> {
    let list = || -> std::io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(directory)? {
            names.extend(entry?.file_name().into_string());
        }
        names.sort_unstable();
        Ok(names)
    };
    list().map_err(|error| Failure::io("list", directory, error))
}
