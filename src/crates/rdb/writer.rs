//! Writes an RDB file of version 10, which Redis from 7.0 on and every Valkey load.
//!
//! Field expiries and the active times of consumers need a later version. The writer then corrects the header at the end.

use std::fmt;
use std::io::{self, BufWriter, Seek, SeekFrom, Write};

use crate::format::{CRC, Checksum, Family, opcode};
use crate::{Value, ValueRef, encode};

const FIRST_VERSION: u16 = 10;
const BUFFER_BYTES: usize = 64 * 1024;

/// Writes a file through a buffer of its own. The file is whole only after [`Writer::finish`], and unusable after any
/// error.
pub struct Writer<W: Write> {
    out: BufWriter<ChecksumWriter<W>>,
    database: Option<u64>,
    family: Family,
    version: u16,
    seek: Option<fn(&mut W, SeekFrom) -> io::Result<u64>>,
}

impl<W: Write + Seek> Writer<W> {
    /// Begins a file that gets the lowest version of a family that holds its values.
    pub fn for_family(out: W, family: Family) -> io::Result<Self> {
        Ok(Self { family, seek: Some(W::seek), ..Self::new(out)? })
    }
}

impl<W: Write> Writer<W> {
    /// Begins a file of version 10, which refuses values that need a later one.
    pub fn new(out: W) -> io::Result<Self> {
        let mut out = BufWriter::with_capacity(BUFFER_BYTES, ChecksumWriter { out, checksum: CRC.digest(), bytes: 0 });
        out.write_all(header(FIRST_VERSION).as_bytes())?;
        Ok(Self { out, database: None, family: Family::Redis, version: FIRST_VERSION, seek: None })
    }

    /// The RDB version that the values so far need.
    pub fn version(&self) -> u16 {
        self.version
    }

    /// Adds a key. Redis refuses a file that has the same key twice in one database.
    pub fn write_entry(&mut self, database: u64, key: &[u8], expires_ms: Option<i64>, value: &Value) -> io::Result<()> {
        let value = &ValueRef::from(value);
        let type_byte = encode::type_byte(value, self.family);
        let version = encode::version_of(type_byte);
        if version > self.version && self.seek.is_none() {
            return Err(io::Error::other(format!("a value needs RDB version {version}: use `Writer::for_family`")));
        }
        self.version = self.version.max(version);
        if self.database.replace(database) != Some(database) {
            self.out.write_all(&[opcode::SELECT_DATABASE])?;
            encode::length(&mut self.out, database)?;
        }
        if let Some(expires_ms) = expires_ms {
            self.out.write_all(&[opcode::EXPIRY_MS])?;
            self.out.write_all(&expires_ms.to_le_bytes())?;
        }
        self.out.write_all(&[type_byte])?;
        encode::string(&mut self.out, key)?;
        encode::value(&mut self.out, value, self.family)
    }

    /// Adds a function library.
    pub fn write_library(&mut self, source: &[u8]) -> io::Result<()> {
        crate::functions::write_library(&mut self.out, source)
    }

    /// Writes the end marker and the checksum, and flushes the output.
    pub fn finish(mut self) -> io::Result<W> {
        self.out.write_all(&[opcode::END])?;
        let ChecksumWriter { mut out, checksum, bytes } = self.out.into_inner()?;
        let mut checksum = checksum.finalize();
        if let Some(seek) = self.seek.filter(|_| self.version > FIRST_VERSION) {
            let start = seek(&mut out, SeekFrom::Current(-bytes.cast_signed()))?;
            out.write_all(header(self.version).as_bytes())?;
            seek(&mut out, SeekFrom::Start(start + bytes))?;
            checksum ^= checksum_change(self.version, bytes);
        }
        out.write_all(&checksum.to_le_bytes())?;
        out.flush()?;
        Ok(out)
    }
}

fn header(version: u16) -> String {
    match Family::of_version(version) {
        Some(Family::Valkey) => format!("VALKEY{version:03}"),
        _ => format!("REDIS{version:04}"),
    }
}

/// The effect of a later version on the checksum of a file. This CRC is linear: that of the XOR of two files is the XOR of
/// theirs.
fn checksum_change(version: u16, file_bytes: u64) -> u64 {
    let change: Vec<u8> =
        header(FIRST_VERSION).bytes().zip(header(version).bytes()).map(|(old, new)| old ^ new).collect();
    let mut checksum = CRC.digest();
    checksum.update(&change);
    let zeros = vec![0; BUFFER_BYTES];
    for offset in (change.len() as u64..file_bytes).step_by(BUFFER_BYTES) {
        checksum.update(&zeros[..(file_bytes - offset).min(BUFFER_BYTES as u64) as usize]);
    }
    checksum.finalize()
}

impl<W: Write> fmt::Debug for Writer<W> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Writer").field("database", &self.database).finish_non_exhaustive()
    }
}

struct ChecksumWriter<W> {
    out: W,
    checksum: Checksum,
    bytes: u64,
}

impl<W: Write> Write for ChecksumWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes)?;
        self.checksum.update(&bytes[..written]);
        self.bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}
