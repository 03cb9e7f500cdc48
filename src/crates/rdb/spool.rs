//! Byte strings that go into a temporary file once there are many, so that a stream may be larger than memory.

use std::borrow::Cow;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

/// Makes [`Blob`]s. The first stay in memory, and the others share one file, which closes with the last of them.
#[derive(Debug)]
pub struct Spool {
    memory_bytes_max: u64,
    open: fn() -> io::Result<File>,
    file: Option<Arc<File>>,
    memory_bytes: u64,
    file_bytes: u64,
}

/// Immutable bytes, in memory or in the file of a [`Spool`]. A blob that cannot be read equals no other.
#[derive(Debug, Clone)]
pub struct Blob(Place);

#[derive(Debug, Clone)]
enum Place {
    Memory(Box<[u8]>),
    File { file: Arc<File>, offset: u64, length: usize },
}

impl Spool {
    /// `open` gives an empty file for reading and writing.
    pub fn new(memory_bytes_max: u64, open: fn() -> io::Result<File>) -> Self {
        Self { memory_bytes_max, open, file: None, memory_bytes: 0, file_bytes: 0 }
    }

    /// A spool that keeps everything in memory, and never fails.
    pub fn in_memory() -> Self {
        Self::new(u64::MAX, || Err(io::ErrorKind::OutOfMemory.into()))
    }

    pub(crate) fn is_in_memory(&self) -> bool {
        self.memory_bytes_max == u64::MAX
    }

    /// An empty spool with the same settings.
    pub(crate) fn another(&self) -> Self {
        Self::new(self.memory_bytes_max, self.open)
    }

    /// Takes some bytes.
    pub fn store(&mut self, bytes: Vec<u8>) -> io::Result<Blob> {
        let length = bytes.len();
        if length as u64 <= self.memory_bytes_max - self.memory_bytes {
            self.memory_bytes += length as u64;
            return Ok(bytes.into());
        }
        let file = match &self.file {
            Some(file) => file,
            None => self.file.insert(Arc::new((self.open)().map_err(explain)?)),
        };
        let offset = self.file_bytes;
        file.write_all_at(&bytes, offset).map_err(explain)?;
        self.file_bytes += length as u64;
        Ok(Blob(Place::File { file: Arc::clone(file), offset, length }))
    }
}

impl Blob {
    /// Its bytes.
    pub fn read(&self) -> io::Result<Cow<'_, [u8]>> {
        match &self.0 {
            Place::Memory(bytes) => Ok(Cow::Borrowed(bytes)),
            Place::File { file, offset, length } => {
                let mut bytes = vec![0; *length];
                file.read_exact_at(&mut bytes, *offset).map_err(explain)?;
                Ok(Cow::Owned(bytes))
            }
        }
    }
}

impl From<Vec<u8>> for Blob {
    fn from(bytes: Vec<u8>) -> Self {
        Self(Place::Memory(bytes.into()))
    }
}

impl PartialEq for Blob {
    fn eq(&self, other: &Self) -> bool {
        matches!((self.read(), other.read()), (Ok(one), Ok(other)) if one == other)
    }
}

fn explain(error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("the temporary file for a large stream (in TMPDIR): {error}"))
}
