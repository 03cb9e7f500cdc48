//! Reads an RDB file, one key at a time.

use std::fmt;
use std::io::BufRead;

use crate::collector::Decoded;
use crate::error::Fault;
use crate::format::{Family, ValueType, opcode};
use crate::input::Input;
use crate::{Limits, ReadError, Spool, Unsupported, Value, decode, skip};

const FIRST_VERSION_WITH_CHECKSUM: u16 = 5;

/// A key of a file, or a function library.
#[derive(Debug, Clone, PartialEq)]
pub struct Entry {
    /// The number of the database, which may be above 15.
    pub database: u64,
    /// Empty for a function library, and for a key that itself exceeds [`Limits::element_bytes_max`].
    pub key: Vec<u8>,
    /// The expiry in milliseconds since 1970. It may have passed.
    pub expires_ms: Option<i64>,
    /// The value, or the reason why the reader has read past it.
    pub value: Result<Value, Unsupported>,
}

/// Reads the entries of a file. The checksum comes last, so an entry is known to be intact only once
/// [`Reader::next_entry`] has returned `None`.
pub struct Reader<R> {
    input: Input<R>,
    limits: Limits,
    spool: Spool,
    family: Family,
    version: u16,
    database: u64,
    /// Other data may follow the checksum.
    is_preamble: bool,
    is_aof_base: bool,
    function_source: Option<Vec<u8>>,
    /// The end of the file or the first error, which every later call returns again.
    outcome: Option<Result<(), ReadError>>,
}

impl<R: BufRead> Reader<R> {
    /// Reads the header. `input` must end where the RDB data ends.
    pub fn new(input: R, limits: Limits) -> Result<Self, ReadError> {
        let mut input = Input::new(input);
        let (family, version) = header(&mut input)
            .map_err(|fault| ReadError { offset: if fault == Fault::Cut { input.offset() } else { 0 }, fault })?;
        Ok(Self {
            input,
            limits,
            spool: Spool::in_memory(),
            family,
            version,
            database: 0,
            is_preamble: false,
            is_aof_base: false,
            function_source: None,
            outcome: None,
        })
    }

    /// As [`Reader::new`], for the start of an append-only file. Once [`Reader::next_entry`] has returned `None`,
    /// `input` is at the first byte after the RDB data.
    pub fn preamble(input: R, limits: Limits) -> Result<Self, ReadError> {
        Ok(Self { is_preamble: true, ..Self::new(input, limits)? })
    }

    /// Gives each stream a spool like this one. Its entries then count against the limits only node by node.
    #[must_use]
    pub fn with_spool(self, spool: Spool) -> Self {
        Self { spool, ..self }
    }

    /// Whether the server has marked the data as the base or preamble of an append-only file. This is known after the
    /// first call of [`Reader::next_entry`].
    pub fn is_aof_base(&self) -> bool {
        self.is_aof_base
    }

    /// Returns `None` only after the end marker and a right checksum. A checksum of zero means that the server computed
    /// none. Empty collections are left out, as in Redis.
    pub fn next_entry(&mut self) -> Result<Option<Entry>, ReadError> {
        if let Some(outcome) = &self.outcome {
            return outcome.clone().map(|()| None);
        }
        let outcome = match self.read_entry() {
            Ok(Some(entry)) => return Ok(Some(entry)),
            Ok(None) => Ok(()),
            Err(fault) => Err(self.locate(fault)),
        };
        self.outcome.insert(outcome).clone().map(|()| None)
    }

    /// Takes the source of the last entry that was a function library, unless it exceeds [`Limits::element_bytes_max`].
    pub fn take_library(&mut self) -> Option<Vec<u8>> {
        self.function_source.take()
    }

    /// The number of bytes that have been read.
    pub fn offset(&self) -> u64 {
        self.input.offset()
    }

    fn locate(&self, fault: Fault) -> ReadError {
        let bytes_past_fault = match fault {
            Fault::UnknownType(_) => 1,
            Fault::Checksum { .. } => 8,
            Fault::TrailingBytes { read } => read,
            _ => 0,
        };
        ReadError { offset: self.offset() - bytes_past_fault, fault }
    }

    fn read_entry(&mut self) -> Result<Option<Entry>, Fault> {
        let mut expires_ms = None;
        loop {
            let input = &mut self.input;
            match input.byte()? {
                opcode::END => return self.check_end().map(|()| None),
                opcode::SELECT_DATABASE => self.database = input.length()?,
                opcode::EXPIRY_SECONDS => expires_ms = Some(i64::from(i32::from_le_bytes(input.array()?)) * 1000),
                opcode::EXPIRY_MS => expires_ms = Some(i64::from_le_bytes(input.array()?)),
                opcode::RESIZE_DATABASE => input.skip_lengths(2)?,
                opcode::AUX => self.read_aux_field()?,
                opcode::FREQUENCY => input.skip(1)?,
                opcode::IDLE => input.skip_lengths(1)?,
                opcode::MODULE_AUX => skip::module_value(input)?,
                opcode::SLOT_INFO => input.skip_lengths(3)?,
                opcode::REDIS_KEY_METADATA if self.family == Family::Redis => skip::key_metadata(input)?,
                opcode::VALKEY_SLOT_IMPORT => skip::slot_import(input)?,
                opcode::FUNCTION_PRE_RELEASE => return Err(Fault::PreRelease(Unsupported::Function)),
                opcode::FUNCTION => {
                    self.function_source = input.string(self.limits.element_bytes_max)?;
                    let value = Err(Unsupported::Function);
                    return Ok(Some(Entry { database: self.database, key: Vec::new(), expires_ms: None, value }));
                }
                type_byte => {
                    if let Some(entry) = self.read_key(type_byte, expires_ms.take())? {
                        return Ok(Some(entry));
                    }
                }
            }
        }
    }

    fn read_aux_field(&mut self) -> Result<(), Fault> {
        match self.input.string("aof-preamble".len())?.as_deref() {
            Some(b"aof-base" | b"aof-preamble") => {
                self.is_aof_base = self.input.string(1)?.is_some_and(|flag| flag == b"1")
            }
            _ => self.input.skip_string()?,
        }
        Ok(())
    }

    /// Gives `None` for an empty collection.
    fn read_key(&mut self, type_byte: u8, expires_ms: Option<i64>) -> Result<Option<Entry>, Fault> {
        let value_type = ValueType::of_byte(self.family, type_byte).ok_or(Fault::UnknownType(type_byte))?;
        let key = self.input.string(self.limits.element_bytes_max)?;
        let value = match decode::value(&mut self.input, value_type, self.limits, &self.spool)? {
            Decoded::EmptyCollection => return Ok(None),
            _ if key.is_none() => Err(Unsupported::TooLarge),
            Decoded::Value(value) => Ok(value),
            Decoded::Unsupported(reason) => Err(reason),
        };
        Ok(Some(Entry { database: self.database, key: key.unwrap_or_default(), expires_ms, value }))
    }

    fn check_end(&mut self) -> Result<(), Fault> {
        if self.version >= FIRST_VERSION_WITH_CHECKSUM {
            let computed = self.input.checksum()?;
            let stored = u64::from_le_bytes(self.input.array()?);
            if stored != 0 && stored != computed {
                return Err(Fault::Checksum { stored, computed });
            }
        }
        if self.is_preamble {
            return self.input.consume();
        }
        let end = self.offset();
        if self.input.is_at_end()? || self.ends_in_transfer_mark()? {
            return Ok(());
        }
        Err(Fault::TrailingBytes { read: self.offset() - end })
    }

    /// Diskless replication ends a snapshot with 40 random hexadecimal digits, which some replicas leave in their file.
    fn ends_in_transfer_mark(&mut self) -> Result<bool, Fault> {
        match self.input.array::<40>() {
            Ok(mark) => Ok(mark.iter().all(u8::is_ascii_hexdigit) && self.input.is_at_end()?),
            Err(Fault::Cut) => Ok(false),
            Err(fault) => Err(fault),
        }
    }
}

impl<R> fmt::Debug for Reader<R> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = formatter.debug_struct("Reader");
        fields.field("version", &self.version).field("offset", &self.input.offset()).finish_non_exhaustive()
    }
}

/// Reads nine bytes: `REDIS` and four digits, or `VALKEY` and three.
fn header(input: &mut Input<impl BufRead>) -> Result<(Family, u16), Fault> {
    if input.is_at_end()? {
        return Err(Fault::Empty);
    }
    let (family, name) = match input.array()? {
        [b'R', b'E'] => (Family::Redis, "REDIS"),
        [b'V', b'A'] => (Family::Valkey, "VALKEY"),
        [0x1F, 0x8B] => return Err(Fault::Gzip),
        // An AOF begins with a command, or with the annotation `#TS:`.
        [b'*', b'0'..=b'9'] | [b'#', b'T'] => return Err(Fault::Resp),
        _ => return Err(Fault::NotRdb),
    };
    let rest: [u8; 7] = input.array()?;
    let digits = rest.strip_prefix(&name.as_bytes()[2..]).filter(|digits| digits.iter().all(u8::is_ascii_digit));
    let digits = digits.ok_or(Fault::NotRdb)?;
    let version = digits.iter().fold(0, |version, digit| version * 10 + u16::from(digit - b'0'));
    if Family::of_version(version) != Some(family) {
        return Err(Fault::UnknownVersion(format!("{name}{}", digits.escape_ascii()).into()));
    }
    Ok((family, version))
}
