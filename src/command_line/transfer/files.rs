//! RDB files as the source of an import. They are read twice: first to check them, and then to write their keys.

use std::fs::File;
use std::io::{BufReader, Seek};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::Instant;

use annulus_rdb::Reader;

use super::TransferError;
use super::import::Origin;
use super::loader::{Loader, Record};
use super::progress::Progress;
use super::summary::{Filter, Summary, Verdict};
use super::verifier::Verifier;

pub(super) struct Files<'a> {
    files: Vec<OpenFile<'a>>,
    filter: Filter<'a>,
}

/// All passes read the same file, even if Redis replaces it meanwhile.
struct OpenFile<'a> {
    path: &'a Path,
    file: File,
    bytes: u64,
}

/// One reading of all files.
struct Pass<'a> {
    filter: Filter<'a>,
    progress: Progress,
    bytes_done: u64,
    summary: Summary,
}

impl<'a> Files<'a> {
    pub(super) fn open(paths: &'a [PathBuf], filter: Filter<'a>) -> Result<Self, TransferError> {
        Ok(Self { files: paths.iter().map(|path| OpenFile::open(path)).collect::<Result<_, _>>()?, filter })
    }

    fn pass(&self, label: &'static str) -> Pass<'a> {
        let progress = Progress::new(label, self.files.iter().map(|file| file.bytes).sum());
        Pass { filter: self.filter, progress, bytes_done: 0, summary: Summary::default() }
    }
}

impl Origin for Files<'_> {
    fn check(&mut self) -> Result<Summary, TransferError> {
        let mut pass = self.pass("checking");
        self.files.iter().try_for_each(|file| pass.read(file, |_| Ok(ControlFlow::Continue(()))))?;
        Ok(pass.summary)
    }

    fn write(&mut self) -> Result<Summary, TransferError> {
        let (mut pass, Filter { flags, value_bytes_max, .. }) = (self.pass("writing"), self.filter);
        let (began, mut keys) = (Instant::now(), 0);
        for file in &self.files {
            // A loader ends before the next file begins, which may have the same keys.
            let mut loader = Loader::start(flags, value_bytes_max)?;
            let read = pass.read(file, |record| {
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
        // Of equal keys, the last file's counts.
        for file in self.files.iter().rev() {
            pass.read(file, |record| verifier.add_present(record).map(ControlFlow::Continue))?;
        }
        verifier.finish(pass.summary)
    }
}

impl<'a> OpenFile<'a> {
    fn open(path: &'a Path) -> Result<Self, TransferError> {
        let failed = |why: &dyn std::fmt::Display| TransferError::Failed(format!("{}: {why}", path.display()));
        if !path.metadata().map_err(|error| failed(&error))?.is_file() {
            return Err(failed(&"it is no regular file, so it cannot be read twice: save the RDB data in a file"));
        }
        let file = File::open(path).map_err(|error| failed(&error))?;
        let bytes = file.metadata().map_err(|error| failed(&error))?.len();
        Ok(Self { path, file, bytes })
    }
}

impl Pass<'_> {
    /// Reads a file to its end, or until `take` breaks off.
    fn read(
        &mut self,
        file: &OpenFile<'_>,
        mut take: impl FnMut(Record) -> Result<ControlFlow<()>, TransferError>,
    ) -> Result<(), TransferError> {
        let failed = |why: &dyn std::fmt::Display| TransferError::Failed(format!("{}: {why}", file.path.display()));
        let mut input = BufReader::with_capacity(1 << 20, &file.file);
        input.rewind().map_err(|error| failed(&error))?;
        let mut reader = Reader::new(input, self.filter.limits()).map_err(|error| failed(&error))?;
        while let Some(entry) = reader.next_entry().map_err(|error| failed(&error))? {
            match self.filter.judge(entry) {
                Verdict::Write(record) => {
                    self.summary.count_key(record.database);
                    if take(record)?.is_break() {
                        break;
                    }
                }
                Verdict::Unselected => {}
                Verdict::Expired => self.summary.expired += 1,
                Verdict::Unsupported(kind, key) => self.summary.unsupported.add(&kind, &key),
            }
            self.progress.update(self.bytes_done + reader.offset(), self.summary.keys);
        }
        self.bytes_done += file.bytes;
        Ok(())
    }
}
