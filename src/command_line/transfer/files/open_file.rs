//! A file that can be read several times, and is decompressed if it begins with gzip's magic number.

use std::cell::Cell;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use annulus_rdb::{Limits, Reader};
use flate2::read::MultiGzDecoder;

use super::{TransferError, failed};

const GZIP_MAGIC: [u8; 2] = [0x1F, 0x8B];

/// All passes read the same bytes, even if Redis replaces the file or appends to it meanwhile.
pub(super) struct OpenFile {
    pub(super) path: PathBuf,
    pub(super) bytes: u64,
    file: File,
    position: Cell<u64>,
    is_gzipped: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    /// An RDB file, or anything that the RDB reader will refuse.
    Rdb,
    /// An RDB file that is marked as the base of an AOF.
    AofBase,
    /// Commands, with or without an RDB preamble.
    Commands,
}

impl OpenFile {
    pub(super) fn open(path: &Path) -> Result<Self, TransferError> {
        if !path.metadata().map_err(|error| failed(path, error))?.is_file() {
            return Err(failed(path, "it is no regular file, so it cannot be read twice: save the data in a file"));
        }
        let file = File::open(path).map_err(|error| failed(path, error))?;
        let bytes = file.metadata().map_err(|error| failed(path, error))?.len();
        let mut magic = [0; 2];
        let is_gzipped = file.read_exact_at(&mut magic, 0).is_ok() && magic == GZIP_MAGIC;
        Ok(Self { path: path.to_owned(), bytes, file, position: Cell::new(0), is_gzipped })
    }

    /// Reads from the start. Only one reader may be in use at a time.
    pub(super) fn contents(&self) -> impl BufRead {
        self.position.set(0);
        let input: Box<dyn Read + '_> =
            if self.is_gzipped { Box::new(MultiGzDecoder::new(self)) } else { Box::new(self) };
        BufReader::with_capacity(1 << 20, input)
    }

    /// The progress in stored bytes, at an offset of the contents.
    pub(super) fn bytes_done(&self, offset: u64) -> u64 {
        offset.min(self.position.get())
    }

    pub(super) fn format(&self) -> io::Result<Format> {
        let mut input = self.contents();
        if matches!(input.fill_buf()?, [b'*' | b'#', ..]) {
            return Ok(Format::Commands);
        }
        let skip_values = Limits { element_bytes_max: 0, value_bytes_max: 0 };
        let Ok(mut reader) = Reader::preamble(&mut input, skip_values) else { return Ok(Format::Rdb) };
        if reader.next_entry().is_err() || !reader.is_aof_base() {
            return Ok(Format::Rdb);
        }
        while reader.next_entry().map_err(io::Error::other)?.is_some() {}
        Ok(if input.fill_buf()?.is_empty() { Format::AofBase } else { Format::Commands })
    }
}

impl Read for &OpenFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let position = self.position.get();
        let wanted = (self.bytes - position).min(buffer.len() as u64) as usize;
        let count = self.file.read_at(&mut buffer[..wanted], position)?;
        self.position.set(position + count as u64);
        Ok(count)
    }
}
