//! `inventory`: a manifest of the node's data files, with which startup detects missing ones.
//!
//! ```text
//! 5d0a11f2 inventory 1 of start 17           first line: format version, and the node generation that wrote it
//! 0b8e9f31 + - partitions/p00001-00000002.part   a file that exists
//! 77c0de12 + 65536 log-0001/core-00/small-00001.log   the same with its minimum length
//! 1f2e3d4c - - log-0001/core-00/small-00001.log a file that is about to be removed
//! ```
//!
//! Each line starts with the CRC-32 of the text after the space. Startup rewrites the list from the directory; later
//! changes are appended. A file is listed only once its name is durable, and its removal is recorded before it is
//! removed. So after any crash every listed file exists, unless it was removed externally.
//!
//! A clean shutdown lists every file's length. A log segment never shrinks, so its length is listed as soon as it is
//! durable. Recovery alone cannot tell a segment that was truncated to nothing from one whose allocation was interrupted.
//!
//! A list that cannot be maintained (for example on a full disk) is removed, because a wrong list would falsely report
//! data loss. A list from an earlier start than the last is ignored: an older version, which keeps no list, has run
//! since.
//!
//! Invariant: every listed file is in the directory, whenever the process or the machine ends.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::ops::Bound;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use super::{Durability, FILE_NAME as META_NAME, NodeMeta};

/// Name of the list in the data directory.
pub const FILE_NAME: &str = "inventory";
/// The temporary file for rewriting the list.
const NEW_NAME: &str = "inventory.new";
/// Newest format that this program knows, and the one it writes.
const FORMAT_VERSION: u32 = 1;
/// Directory of the partition files.
const PARTITIONS: &str = "partitions";
/// Name prefix of the write-ahead log's directories, each of which has one subdirectory per core.
const LOG_PREFIX: &str = "log-";
/// Name suffix of the write-ahead log's segments.
const SEGMENT_SUFFIX: &str = ".log";
/// The list is rewritten when its lines exceed twice its files by this number.
const SPARE_LINES: usize = 4096;
/// Maximum number of missing files that a report names per directory.
const NAMED_MAX: usize = 3;

/// Files by path relative to the data directory, with their lengths if listed.
type Files = BTreeMap<String, Option<u64>>;

/// A missing or truncated file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Missing {
    /// Its path below the data directory.
    pub path: String,
    /// The actual and the listed length, if the file is truncated.
    pub short: Option<(u64, u64)>,
}

/// The files that are missing from a data directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Lack {
    /// The files, in the order of their paths.
    pub missing: Vec<Missing>,
    /// Number of listed files per directory.
    listed: BTreeMap<String, usize>,
}

/// The inventory of a running node.
#[derive(Debug)]
pub struct Inventory {
    directory: PathBuf,
    /// `None` if the list could not be maintained.
    list: Option<File>,
    files: Files,
    lines: usize,
    start: u32,
    /// The path after which [`Inventory::look`] continues.
    looked_at: String,
}

/// Finds the files of the node's last run that are missing from `directory`. Changes nothing. Errors: the list or a
/// directory cannot be read.
pub fn lack(directory: &Path, meta: &NodeMeta) -> io::Result<Lack> {
    let mut lack = Lack::default();
    let is_kept = matches!(meta.durability, Some(Durability::Sync | Durability::Interval));
    // A node that has written and shut down has this directory, with or without a list; older versions created it only
    // with its first file.
    let has_log = || names(directory, "").is_ok_and(|names| names.iter().any(|name| name.starts_with(LOG_PREFIX)));
    if is_kept && meta.clock > 0 && !fs::exists(directory.join(PARTITIONS))? && !has_log() {
        lack.missing.push(Missing { path: PARTITIONS.to_owned(), short: None });
    }
    let files = listed(directory, meta)?;
    for (path, bytes) in &files {
        *lack.listed.entry(parent(path).to_owned()).or_default() += 1;
        let short = match fs::metadata(directory.join(path)) {
            Ok(found) => match bytes.filter(|bytes| found.len() < *bytes) {
                Some(bytes) => Some((found.len(), bytes)),
                None => continue,
            },
            Err(error) if is_gone(&error) => None,
            Err(error) => return Err(error),
        };
        lack.missing.push(Missing { path: path.clone(), short });
    }
    if !lack.missing.is_empty() {
        // A running node may have removed the file since the list was read.
        let again = listed(directory, meta)?;
        lack.missing.retain(|missing| missing.path == PARTITIONS || again.contains_key(&missing.path));
    }
    Ok(lack)
}

/// The number of files in a list; `None` if it is damaged, or of an unknown format.
pub fn count_files(list: &[u8]) -> Option<usize> {
    parse(list).map(|(_, files)| files.len())
}

/// The listed files, without the logs of other layouts. Empty if the list is absent, damaged or stale.
fn listed(directory: &Path, meta: &NodeMeta) -> io::Result<Files> {
    let bytes = match fs::read(directory.join(FILE_NAME)) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Files::new()),
        Err(error) => return Err(error),
    };
    let Some((start, mut files)) = parse(&bytes) else {
        tracing::warn!("the list of the node's files is damaged: it is not known whether one is missing");
        return Ok(Files::new());
    };
    if start != meta.cluster.generation {
        return Ok(Files::new());
    }
    // The logs of other layouts are removed as a whole once their data has been migrated.
    files.retain(|path, _| layout(path).is_none_or(|layout| layout == meta.layout));
    Ok(files)
}

/// The layout number of a log file; `None` for a partition file.
fn layout(path: &str) -> Option<u32> {
    path.strip_prefix(LOG_PREFIX)?.split('/').next()?.parse().ok()
}

/// Returns the generation that wrote the list, and its files; `None` if a complete line is damaged or the format is
/// unknown.
fn parse(bytes: &[u8]) -> Option<(u32, Files)> {
    // A torn append leaves a partial line, or zeros.
    let end = bytes.iter().rposition(|byte| *byte == b'\n')?;
    let mut lines = std::str::from_utf8(&bytes[..end]).ok()?.split('\n').map(|line| {
        let (crc, text) = line.split_once(' ')?;
        (u32::from_str_radix(crc, 16).ok()? == crc32fast::hash(text.as_bytes())).then_some(text)
    });
    let start = lines.next()??.strip_prefix(&format!("inventory {FORMAT_VERSION} of start "))?.parse().ok()?;
    let mut files = Files::new();
    for line in lines {
        let (sign, rest) = line?.split_once(' ')?;
        let (length, path) = rest.split_once(' ')?;
        match sign {
            "+" => files.insert(path.to_owned(), length.parse().ok()),
            "-" => files.remove(path),
            _ => return None,
        };
    }
    Some((start, files))
}

impl Lack {
    /// Whether no file is missing.
    pub fn is_nothing(&self) -> bool {
        self.missing.is_empty()
    }

    /// Describes the missing files for an operator, grouped by directory.
    pub fn text(&self) -> String {
        let mut by_directory: BTreeMap<&str, Vec<&Missing>> = BTreeMap::new();
        // The missing files already imply that their directory is affected.
        for missing in self.missing.iter().filter(|missing| missing.path != PARTITIONS || self.missing.len() == 1) {
            by_directory.entry(parent(&missing.path)).or_default().push(missing);
        }
        let one = |missing: &&Missing| match missing.short {
            None => missing.path.clone(),
            Some((found, wanted)) => format!("{} ({found} of {wanted} bytes are there)", missing.path),
        };
        let texts = by_directory.iter().map(|(directory, missing)| {
            let (count, all) = (missing.len(), self.listed.get(*directory).copied().unwrap_or_default());
            if count == all && count > 1 && missing.iter().all(|missing| missing.short.is_none()) {
                return format!("all {count} files of {directory}");
            }
            let mut names: Vec<String> = missing.iter().take(NAMED_MAX).map(one).collect();
            if count > NAMED_MAX {
                names.push(format!("{} more of the {all} files of {directory}", count - NAMED_MAX));
            }
            names.join(", ")
        });
        texts.collect::<Vec<_>>().join("; ")
    }
}

impl Inventory {
    /// Starts a new inventory of `directory` for the generation in `meta`. The caller holds the directory's lock, and
    /// no files may be changing yet. Errors: a directory cannot be read or synced.
    pub fn begin(directory: &Path, meta: &NodeMeta) -> io::Result<Self> {
        let files = find_files(directory)?.into_iter().map(|path| (path, None)).collect();
        let start = meta.cluster.generation;
        let directory = directory.to_owned();
        let mut inventory = Self { directory, list: None, files, lines: 0, start, looked_at: String::new() };
        inventory.measure_segments();
        inventory.write_anew(false);
        Ok(inventory)
    }

    /// Lists new files, whose names are durable, and the lengths of the segments that were allocated meanwhile.
    pub fn add(&mut self, paths: impl IntoIterator<Item = String>) {
        let mut changed: BTreeSet<String> = paths.into_iter().filter(|path| !self.files.contains_key(path)).collect();
        self.files.extend(changed.iter().map(|path| (path.clone(), None)));
        changed.extend(self.measure_segments());
        self.append('+', &Vec::from_iter(changed));
    }

    /// Notes the lengths of the segments that have none yet, and returns those segments. A segment can be listed while it
    /// is still empty, because any sync of its directory lists it. Its allocation ends with another sync.
    fn measure_segments(&mut self) -> Vec<String> {
        let mut measured = Vec::new();
        let logs = self.files.iter_mut().take_while(|(path, _)| path.starts_with(LOG_PREFIX));
        for (path, bytes) in logs.filter(|(path, bytes)| bytes.is_none() && path.ends_with(SEGMENT_SUFFIX)) {
            *bytes = durable_length(&self.directory.join(path)).ok().filter(|bytes| *bytes > 0);
            if bytes.is_some() {
                measured.push(path.clone());
            }
        }
        measured
    }

    /// Records that files are about to be removed; durable when this returns.
    pub fn remove<'a>(&mut self, paths: impl IntoIterator<Item = &'a str>) {
        let gone: Vec<String> = paths.into_iter().filter_map(|path| Some(self.files.remove_entry(path)?.0)).collect();
        self.append('-', &gone);
    }

    /// Records that the logs of all layouts but `kept` are about to be removed; durable when this returns.
    pub fn remove_layouts_but(&mut self, kept: u32) {
        let is_other = |path: &&String| layout(path).is_some_and(|layout| layout != kept);
        let gone: Vec<String> = self.files.keys().filter(is_other).cloned().collect();
        self.remove(gone.iter().map(String::as_str));
    }

    /// Rewrites the list under the generation `start`, which the node has taken without restarting.
    pub fn go_on_as(&mut self, start: u32) {
        assert!(start >= self.start, "starts are numbered as they follow each other");
        if std::mem::replace(&mut self.start, start) != start && self.list.is_some() {
            self.write_anew(false);
        }
    }

    /// Lists all files with their lengths at shutdown; they do not change until the next start.
    pub fn end(&mut self) {
        // If a file has disappeared, keep the old list, so that the next start reports it.
        if self.files.keys().all(|path| self.directory.join(path).exists()) {
            self.write_anew(true);
        }
    }

    /// Checks that `node.meta` and the next `count` listed files exist, and returns the first missing one.
    pub fn look(&mut self, count: usize) -> Option<String> {
        let from = Bound::Excluded(std::mem::take(&mut self.looked_at));
        let next: Vec<&String> = self.files.range((from, Bound::Unbounded)).map(|(path, _)| path).take(count).collect();
        // Wrap around at the end of the list.
        self.looked_at = if next.len() < count {
            String::new()
        } else {
            next.last().map_or_else(String::new, |last| (*last).clone())
        };
        let is_gone = |path: &str| fs::metadata(self.directory.join(path)).is_err_and(|error| is_gone(&error));
        let mut wanted = std::iter::once(META_NAME).chain(next.into_iter().map(String::as_str));
        wanted.find(|path| is_gone(path)).map(str::to_owned)
    }

    fn append(&mut self, sign: char, paths: &[String]) {
        let Some(list) = self.list.as_mut().filter(|_| !paths.is_empty()) else { return };
        self.lines += paths.len();
        if self.lines > 2 * self.files.len() + SPARE_LINES {
            return self.write_anew(false);
        }
        let lines: String =
            paths.iter().map(|path| file_line(sign, path, self.files.get(path).copied().flatten())).collect();
        if let Err(error) = list.write_all(lines.as_bytes()).and_then(|()| list.sync_data()) {
            self.give_up(&error);
        }
    }

    fn write_anew(&mut self, with_lengths: bool) {
        match self.try_write_anew(with_lengths) {
            Ok(list) => (self.list, self.lines) = (Some(list), self.files.len()),
            Err(error) => self.give_up(&error),
        }
    }

    fn try_write_anew(&self, with_lengths: bool) -> io::Result<File> {
        let mut text = line(&format!("inventory {FORMAT_VERSION} of start {}", self.start));
        for (path, bytes) in &self.files {
            // A file in the directory itself has a checksum, and may be replaced by its copy from a snapshot.
            let bytes = match with_lengths && !parent(path).is_empty() {
                true => Some(fs::metadata(self.directory.join(path))?.len()),
                false => *bytes,
            };
            text.push_str(&file_line('+', path, bytes));
        }
        let new = self.directory.join(NEW_NAME);
        let _ = fs::remove_file(&new);
        let mut file = OpenOptions::new().append(true).create(true).mode(0o600).open(&new)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&new, self.directory.join(FILE_NAME))?;
        File::open(&self.directory)?.sync_all()?;
        Ok(file)
    }

    /// Removes the list: having none is better than having a wrong one.
    fn give_up(&mut self, error: &io::Error) {
        tracing::warn!(%error, "the list of the node's files cannot be kept: the next start cannot tell whether one is missing");
        self.list = None;
        for name in [NEW_NAME, FILE_NAME] {
            // The next start would trust this list, so if it cannot be removed, at least truncate it.
            let path = self.directory.join(name);
            if fs::remove_file(&path).is_err_and(|error| error.kind() != io::ErrorKind::NotFound) {
                let _ = OpenOptions::new().write(true).truncate(true).open(&path);
            }
        }
        let _ = File::open(&self.directory).and_then(|directory| directory.sync_all());
    }
}

/// Creates the partitions directory, which every persistent node has; its name is durable when this returns.
pub fn prepare(directory: &Path) -> io::Result<()> {
    fs::create_dir_all(directory.join(PARTITIONS))?;
    File::open(directory)?.sync_all()
}

/// Removes the inventory, so that the next start accepts the files that it finds as complete.
pub fn forget(directory: &Path) -> io::Result<()> {
    prepare(directory)?;
    match fs::remove_file(directory.join(FILE_NAME)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => File::open(directory)?.sync_all(),
    }
}

/// Removes from the inventory the missing files that match `is_given_up`, because their data was restored in another
/// way. The caller holds the directory's lock.
pub fn give_up(directory: &Path, meta: &NodeMeta, is_given_up: impl Fn(&str) -> bool) -> io::Result<()> {
    let missing = lack(directory, meta)?.missing.into_iter().map(|missing| missing.path);
    let lines: String = missing.filter(|path| is_given_up(path)).map(|path| line(&format!("- - {path}"))).collect();
    if lines.is_empty() {
        return Ok(());
    }
    let mut list = OpenOptions::new().append(true).open(directory.join(FILE_NAME))?;
    list.write_all(lines.as_bytes())?;
    list.sync_data()
}

/// Lists the engine's files, and makes their names durable.
fn find_files(directory: &Path) -> io::Result<BTreeSet<String>> {
    let mut directories = vec![PARTITIONS.to_owned()];
    for log in names(directory, "")?.into_iter().filter(|name| name.starts_with(LOG_PREFIX)) {
        directories.extend(names(directory, &log)?.into_iter().map(|core| format!("{log}/{core}")));
    }
    let mut files = BTreeSet::new();
    for inside in directories {
        let mut found = names(directory, &inside)?;
        // Ignore foreign files, which may disappear at any time.
        found.retain(|name| annulus_engine::is_file_name(name));
        if !found.is_empty() {
            File::open(directory.join(&inside))?.sync_all()?;
        }
        files.extend(found.into_iter().map(|name| format!("{inside}/{name}")));
    }
    Ok(files)
}

/// The UTF-8 names in a directory; empty if the directory does not exist.
fn names(root: &Path, inside: &str) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(root.join(inside)) {
        Err(error) if is_gone(&error) => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut names = Vec::new();
    for entry in entries {
        names.extend(entry?.file_name().into_string());
    }
    Ok(names)
}

/// Whether the file does not exist, or a component of its path is not a directory.
fn is_gone(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _)| parent)
}

/// The length of a growing file that survives a crash. It is read before the sync, which then covers it.
fn durable_length(path: &Path) -> io::Result<u64> {
    let file = File::open(path)?;
    let bytes = file.metadata()?.len();
    file.sync_data()?;
    Ok(bytes)
}

fn file_line(sign: char, path: &str, bytes: Option<u64>) -> String {
    match bytes {
        Some(bytes) => line(&format!("{sign} {bytes} {path}")),
        None => line(&format!("{sign} - {path}")),
    }
}

fn line(text: &str) -> String {
    let mut line = String::with_capacity(text.len() + 10);
    writeln!(line, "{:08x} {text}", crc32fast::hash(text.as_bytes())).expect("writing to a string");
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEGMENT: &str = "log-0001/core-00/small-00001.log";

    fn meta() -> NodeMeta {
        NodeMeta::found(1, 16).unwrap()
    }

    fn part(number: usize) -> String {
        format!("partitions/p00000-{number:08}.part")
    }

    /// A directory with a segment and four partition files.
    fn directory() -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for inside in ["log-0001/core-00", "partitions"] {
            fs::create_dir_all(root.path().join(inside)).unwrap();
        }
        fs::write(root.path().join(META_NAME), "").unwrap();
        fs::write(root.path().join(SEGMENT), "segment").unwrap();
        (1..=4).for_each(|number| fs::write(root.path().join(part(number)), "run").unwrap());
        root
    }

    #[test]
    fn what_is_gone_is_named() {
        let root = directory();
        let text = || lack(root.path(), &meta()).unwrap().text();
        Inventory::begin(root.path(), &meta()).unwrap();
        assert_eq!(text(), "");
        fs::remove_file(root.path().join(part(2))).unwrap();
        assert_eq!(text(), part(2));
        fs::remove_dir_all(root.path().join("log-0001")).unwrap();
        assert_eq!(text(), format!("{SEGMENT}; {}", part(2)));
        fs::remove_dir_all(root.path().join("partitions")).unwrap();
        assert_eq!(text(), format!("{SEGMENT}; all 4 files of partitions"));
        // Without a list the one directory tells that every node has which keeps anything.
        fs::remove_file(root.path().join(FILE_NAME)).unwrap();
        assert_eq!(text(), "");
        let new = NodeMeta { durability: Some(Durability::Sync), ..meta() };
        assert!(lack(root.path(), &new).unwrap().is_nothing(), "it may have ended before it had anything");
        let kept = NodeMeta { clock: 1, ..new };
        assert_eq!(lack(root.path(), &kept).unwrap().text(), "partitions");
        fs::create_dir(root.path().join("log-0001")).unwrap();
        assert!(lack(root.path(), &kept).unwrap().is_nothing(), "an older version has everything in the log");
        forget(root.path()).unwrap();
        assert!(lack(root.path(), &kept).unwrap().is_nothing());
    }

    #[test]
    fn a_copy_that_broke_off_is_told_by_its_lengths() {
        let root = directory();
        let text = || lack(root.path(), &meta()).unwrap().text();
        Inventory::begin(root.path(), &meta()).unwrap().end();
        assert_eq!(text(), "");
        fs::write(root.path().join(part(3)), "r").unwrap();
        assert_eq!(text(), format!("{} (1 of 3 bytes are there)", part(3)));
        // A node that runs changes its files.
        Inventory::begin(root.path(), &meta()).unwrap();
        assert_eq!(text(), "");
    }

    #[test]
    fn a_truncated_segment_is_told_from_an_interrupted_allocation_after_a_crash() {
        let root = directory();
        let text = || lack(root.path(), &meta()).unwrap().text();
        let new = "log-0001/core-00/large-00002.log";
        let mut inventory = Inventory::begin(root.path(), &meta()).unwrap();
        fs::write(root.path().join(new), "").unwrap();
        inventory.add([new.to_owned()]);
        assert_eq!(text(), "", "it was not allocated yet");
        fs::write(root.path().join(new), [0; 9]).unwrap();
        inventory.add([]);
        for path in [new, SEGMENT] {
            fs::write(root.path().join(path), "").unwrap();
        }
        let expected = format!("{new} (0 of 9 bytes are there), {SEGMENT} (0 of 7 bytes are there)");
        assert_eq!(text(), expected);
        let mut later = meta();
        later.take_generation();
        inventory.go_on_as(later.cluster.generation);
        assert_eq!(lack(root.path(), &later).unwrap().text(), expected, "a rewritten list keeps the lengths");
    }

    #[test]
    #[ignore = "slow"]
    fn what_comes_and_goes_is_listed_in_time() {
        let root = directory();
        let is_whole = || lack(root.path(), &meta()).unwrap().is_nothing();
        let mut inventory = Inventory::begin(root.path(), &meta()).unwrap();
        for number in 5..2 * SPARE_LINES {
            // Listed when it is there, and no more before it goes: true at every moment.
            fs::write(root.path().join(part(number)), "").unwrap();
            inventory.add([part(number)]);
            inventory.remove([part(number - 4).as_str()]);
            assert!(number % 512 > 0 || is_whole());
            fs::remove_file(root.path().join(part(number - 4))).unwrap();
        }
        assert!(is_whole());
        let lines = fs::read_to_string(root.path().join(FILE_NAME)).unwrap().lines().count();
        assert!(lines < SPARE_LINES + 20, "{lines} lines for 5 files");
        assert_eq!(inventory.look(100), None);
        fs::remove_file(root.path().join(SEGMENT)).unwrap();
        let seen = (0..5).find_map(|_| inventory.look(1));
        assert_eq!(seen.as_deref(), Some(SEGMENT), "every file's turn comes");
    }

    #[test]
    fn what_was_restored_otherwise_is_not_missed() {
        let root = directory();
        Inventory::begin(root.path(), &meta()).unwrap().end();
        (1..=3).for_each(|number| fs::remove_file(root.path().join(part(number))).unwrap());
        give_up(root.path(), &meta(), |path| path == part(1) || path == part(2)).unwrap();
        assert_eq!(lack(root.path(), &meta()).unwrap().text(), part(3));
        fs::remove_file(root.path().join(FILE_NAME)).unwrap();
        give_up(root.path(), &meta(), |_| true).unwrap();
    }

    #[test]
    fn what_is_not_the_engines_is_not_listed() {
        let root = directory();
        for strange in ["partitions/notes.txt", "partitions/p.part", "log-0001/core-00/small-00001.log.bak"] {
            fs::write(root.path().join(strange), "").unwrap();
        }
        let hint = "log-0001/core-00/h00007-0000deadbeef-00000001.part";
        fs::write(root.path().join(hint), "").unwrap();
        let inventory = Inventory::begin(root.path(), &meta()).unwrap();
        assert_eq!(inventory.files.len(), 6, "{:?}", inventory.files);
        assert!(inventory.files.contains_key(hint));
    }

    #[test]
    fn a_node_that_moves_its_log_or_takes_a_new_number_goes_on_listing() {
        let root = directory();
        let mut inventory = Inventory::begin(root.path(), &meta()).unwrap();
        let moved = NodeMeta { layout: meta().layout + 1, ..meta() };
        inventory.remove_layouts_but(moved.layout);
        fs::remove_dir_all(root.path().join("log-0001")).unwrap();
        assert_eq!(inventory.look(100), None);
        let mut later = moved;
        later.take_generation();
        inventory.go_on_as(later.cluster.generation);
        fs::remove_file(root.path().join(part(1))).unwrap();
        assert_eq!(lack(root.path(), &later).unwrap().text(), part(1));
    }

    #[test]
    fn a_list_that_cannot_be_trusted_says_nothing() {
        let root = directory();
        let path = root.path().join(FILE_NAME);
        Inventory::begin(root.path(), &meta()).unwrap();
        let whole = fs::read(&path).unwrap();
        (1..=4).for_each(|number| fs::remove_file(root.path().join(part(number))).unwrap());
        let missing = |bytes: &[u8], meta: &NodeMeta| {
            fs::write(&path, bytes).unwrap();
            lack(root.path(), meta).unwrap().missing.len()
        };
        assert_eq!(missing(&whole, &meta()), 4);
        // An append that was cut off.
        let last = whole.len() - 1 - whole[..whole.len() - 1].iter().rposition(|byte| *byte == b'\n').unwrap();
        for cut in 1..last {
            assert_eq!(missing(&whole[..whole.len() - cut], &meta()), 3, "the last line is not whole");
        }
        assert_eq!(missing(&[&whole[..], &[0; 512]].concat(), &meta()), 4);
        for at in 0..whole.len() - last {
            let mut damaged = whole.clone();
            damaged[at] ^= 1;
            assert_eq!(missing(&damaged, &meta()), 0, "byte {at}");
        }
        // An older version has run since, which keeps no list.
        let mut later = meta();
        later.take_generation();
        assert_eq!(missing(&whole, &later), 0);
        // The log of another layout goes as a whole.
        let mut moved = meta();
        moved.layout += 1;
        fs::remove_dir_all(root.path().join("log-0001")).unwrap();
        assert_eq!((missing(&whole, &meta()), missing(&whole, &moved)), (5, 4));
    }
}
