//! RDB files and append-only files (AOF) as the source of an import.
//!
//! An RDB file is read in each pass. An AOF is replayed once, in memory, and each pass reads the result.

mod aof;
mod collections;
mod database;
mod hash;
mod manifest;
mod open_file;
mod replay;
mod sorted_set;
mod stream;
mod strings;

use std::collections::HashMap;
use std::fmt::Display;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::Instant;

use annulus_rdb::{Reader, Unsupported};

use super::import::Origin;
use super::loader::{Loader, Record};
use super::progress::Progress;
use super::summary::{Filter, Summary, Verdict};
use super::verifier::Verifier;
use super::{TransferError, fingerprint};
use crate::backup::spool;
use open_file::{Format, OpenFile};
use replay::Replay;

pub(super) struct Files<'a> {
    sources: Vec<Source>,
    filter: Filter<'a>,
}

enum Source {
    Rdb(OpenFile),
    Aof { replay: Replay, bytes: u64 },
}

/// One reading of all sources.
struct Pass<'a> {
    filter: Filter<'a>,
    progress: Progress,
    bytes_done: u64,
    summary: Summary,
    /// How often each key has occurred, by fingerprint. `None` with a single source.
    occurrences: Option<HashMap<[u8; 16], u8>>,
}

impl<'a> Files<'a> {
    pub(super) fn open(paths: &'a [PathBuf], filter: Filter<'a>) -> Result<Self, TransferError> {
        Ok(Self { sources: paths.iter().map(|path| Source::open(path, filter)).collect::<Result<_, _>>()?, filter })
    }

    fn pass(&self, label: &'static str) -> Pass<'a> {
        let progress = Progress::new(label, self.sources.iter().map(Source::bytes).sum());
        let occurrences = (self.sources.len() > 1).then(HashMap::new);
        Pass { filter: self.filter, progress, bytes_done: 0, summary: Summary::default(), occurrences }
    }
}

impl Origin for Files<'_> {
    fn check(&mut self) -> Result<Summary, TransferError> {
        let mut pass = self.pass("checking");
        self.sources.iter().try_for_each(|source| pass.read(source, |_| Ok(ControlFlow::Continue(()))))?;
        Ok(pass.summary)
    }

    fn write(&mut self) -> Result<Summary, TransferError> {
        let (mut pass, Filter { flags, value_bytes_max, .. }) = (self.pass("writing"), self.filter);
        let (began, mut keys) = (Instant::now(), 0);
        for source in &self.sources {
            // A loader ends before the next source begins, which may have the same keys.
            let mut loader = Loader::start(flags, value_bytes_max)?;
            let read = pass.read(source, |record| {
                keys += 1;
                flags.pace(began, keys);
                Ok(loader.add(record).map_or(ControlFlow::Break(()), ControlFlow::Continue))
            });
            loader.finish().and(read)?;
        }
        Ok(pass.summary)
    }

    fn verify(&mut self) -> Result<Summary, TransferError> {
        let (mut pass, mut verifier) = (self.pass("comparing"), Verifier::open(self.filter.flags)?);
        // Of equal keys, the last source's counts.
        for source in self.sources.iter().rev() {
            let later = std::mem::take(&mut pass.summary.libraries);
            pass.read(source, |record| verifier.add_present(record).map(ControlFlow::Continue))?;
            pass.summary.libraries.extend(later);
        }
        verifier.finish(pass.summary)
    }
}

impl Source {
    fn open(path: &Path, filter: Filter<'_>) -> Result<Self, TransferError> {
        let files: Vec<OpenFile> = if let Some(manifest) = manifest::find(path)? {
            manifest::read(&manifest)?.iter().map(|path| OpenFile::open(path)).collect::<Result<_, _>>()?
        } else {
            let file = OpenFile::open(path)?;
            let format = file.format().map_err(|error| failed(path, error))?;
            manifest::check_single_file(path, format)?;
            if format != Format::Commands {
                return Ok(Self::Rdb(file));
            }
            vec![file]
        };
        Ok(Self::Aof { replay: aof::load(&files, filter)?, bytes: files.iter().map(|file| file.bytes).sum() })
    }

    fn bytes(&self) -> u64 {
        let (Self::Rdb(OpenFile { bytes, .. }) | Self::Aof { bytes, .. }) = self;
        *bytes
    }
}

impl Pass<'_> {
    /// Reads a source to its end, or until `take` breaks off.
    fn read(
        &mut self,
        source: &Source,
        mut take: impl FnMut(Record) -> Result<ControlFlow<()>, TransferError>,
    ) -> Result<(), TransferError> {
        match source {
            Source::Rdb(file) => {
                let reader =
                    Reader::new(file.contents(), self.filter.limits()).map_err(|error| failed(&file.path, error))?;
                let mut reader = reader.with_spool(spool());
                while let Some(entry) = reader.next_entry().map_err(|error| failed(&file.path, error))? {
                    if matches!(entry.value, Err(Unsupported::Function)) {
                        self.add_library(&reader.take_library().unwrap_or_default());
                    } else if let Some(record) = self.count(self.filter.judge(entry), file.bytes_done(reader.offset()))
                        && take(record)?.is_break()
                    {
                        break;
                    }
                }
            }
            Source::Aof { replay, bytes } => {
                replay.libraries.values().for_each(|source| self.add_library(source));
                let bytes_per_key = bytes / replay.key_count().max(1);
                for (verdict, keys) in replay.verdicts(self.filter).zip(1..) {
                    if let Some(record) = self.count(verdict, keys * bytes_per_key)
                        && take(record)?.is_break()
                    {
                        break;
                    }
                }
            }
        }
        self.bytes_done += source.bytes();
        Ok(())
    }

    fn add_library(&mut self, source: &[u8]) {
        if self.filter.flags.selects_libraries() {
            self.summary.add_library(source);
        }
    }

    /// Adds an entry to the summary, and returns it if it is to be written.
    fn count(&mut self, verdict: Verdict, source_bytes_done: u64) -> Option<Record> {
        self.progress.update(self.bytes_done + source_bytes_done, self.summary.keys);
        match verdict {
            Verdict::Write(record) => {
                match self.note_occurrence(&record) {
                    1 => self.summary.count_key(record.database),
                    2 => self.summary.repeated.add("keys in several sources, of which the last counts", &record.key),
                    _ => {}
                }
                return Some(record);
            }
            Verdict::Unselected => {}
            Verdict::Expired => self.summary.expired += 1,
            Verdict::Unsupported(kind, key) => self.summary.unsupported.add(&kind, &key),
        }
        None
    }

    /// Returns how often the key has occurred now.
    fn note_occurrence(&mut self, record: &Record) -> u8 {
        let Some(occurrences) = &mut self.occurrences else { return 1 };
        let count = occurrences.entry(fingerprint(record.database, &record.key)).or_default();
        *count = count.saturating_add(1);
        *count
    }
}

fn failed(path: &Path, why: impl Display) -> TransferError {
    TransferError::Failed(format!("{}: {why}", path.display()))
}

fn warn(path: &Path, text: &str) {
    eprintln!("annulus: warning: {}: {text}", path.display());
}
