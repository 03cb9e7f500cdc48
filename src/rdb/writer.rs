//! Writes an RDB file of version 10, which Redis from 7.0 on and every Valkey load.

use std::fmt;
use std::io::{self, BufWriter, Write};

use crate::format::{CRC, Checksum, opcode};
use crate::{Value, encode};

const HEADER: &[u8] = b"REDIS0010";
const BUFFER_BYTES: usize = 64 * 1024;

/// Writes a file through a buffer of its own. The file is whole only after [`Writer::finish`], and unusable after any
/// error.
pub struct Writer<W: Write> {
    out: BufWriter<ChecksumWriter<W>>,
    database: Option<u64>,
}

impl<W: Write> Writer<W> {
    /// Begins a file.
    pub fn new(out: W) -> io::Result<Self> {
        let mut out = BufWriter::with_capacity(BUFFER_BYTES, ChecksumWriter { out, checksum: CRC.digest() });
        out.write_all(HEADER)?;
        Ok(Self { out, database: None })
    }

    /// Adds a key. Redis refuses a file that has the same key twice in one database.
    pub fn write_entry(&mut self, database: u64, key: &[u8], expires_ms: Option<i64>, value: &Value) -> io::Result<()> {
        if self.database.replace(database) != Some(database) {
            self.out.write_all(&[opcode::SELECT_DATABASE])?;
            encode::length(&mut self.out, database)?;
        }
        if let Some(expires_ms) = expires_ms {
            self.out.write_all(&[opcode::EXPIRY_MS])?;
            self.out.write_all(&expires_ms.to_le_bytes())?;
        }
        self.out.write_all(&[encode::type_byte(value)])?;
        encode::string(&mut self.out, key)?;
        encode::value(&mut self.out, value)
    }

    /// Writes the end marker and the checksum, and flushes the output.
    pub fn finish(mut self) -> io::Result<W> {
        self.out.write_all(&[opcode::END])?;
        let ChecksumWriter { mut out, checksum } = self.out.into_inner()?;
        out.write_all(&checksum.finalize().to_le_bytes())?;
        out.flush()?;
        Ok(out)
    }
}

impl<W: Write> fmt::Debug for Writer<W> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Writer").field("database", &self.database).finish_non_exhaustive()
    }
}

struct ChecksumWriter<W> {
    out: W,
    checksum: Checksum,
}

impl<W: Write> Write for ChecksumWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes)?;
        self.checksum.update(&bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
