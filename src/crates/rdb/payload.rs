//! The payload of DUMP and RESTORE: a type, a value, two bytes of version, and the checksum of all these.

use std::io::{self, Write};

use crate::collector::Decoded;
use crate::error::Fault;
use crate::format::{CRC, Family, REDIS_EXPIRY_MS_MAX, ValueType, opcode};
use crate::input::Input;
use crate::{Limits, PayloadError, Spool, Value, ValueRef, decode, encode, skip};

/// Encodes the reply to DUMP, in the lowest version that holds the value. Field expiries get Redis' encoding, unless one
/// is too late for it.
///
/// It panics if the file of a stream's [`Spool`] cannot be read; [`Writer`](crate::Writer) reports that.
pub fn dump(value: &Value) -> Vec<u8> {
    ValueRef::from(value).to_payload()
}

/// The version and the checksum.
const FOOTER_BYTES: usize = size_of::<u16>() + size_of::<u64>();
const IN_MEMORY: &str = "the value is in memory, and so is its payload";

impl ValueRef<'_> {
    /// As [`dump`].
    pub fn to_payload(&self) -> Vec<u8> {
        let mut payload = Vec::new();
        self.append_payload(&mut payload);
        payload
    }

    /// Appends the result of [`ValueRef::to_payload`].
    pub fn append_payload(&self, out: &mut Vec<u8>) {
        let start = out.len();
        let family = self.family();
        let type_byte = encode::type_byte(self, family);
        out.push(type_byte);
        encode::value(out, self, family).expect(IN_MEMORY);
        out.extend_from_slice(&encode::version_of(type_byte).to_le_bytes());
        let checksum = CRC.checksum(&out[start..]);
        out.extend_from_slice(&checksum.to_le_bytes());
    }

    /// The length of that payload.
    pub fn payload_bytes(&self) -> usize {
        let mut body = ByteCount(0);
        encode::value(&mut body, self, self.family()).expect(IN_MEMORY);
        1 + body.0 + FOOTER_BYTES
    }

    fn family(&self) -> Family {
        match self {
            Self::ExpiringHash(fields) if fields.iter().any(|field| field.2 > Some(REDIS_EXPIRY_MS_MAX)) => {
                Family::Valkey
            }
            _ => Family::Redis,
        }
    }
}

struct ByteCount(usize);

impl Write for ByteCount {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Decodes the argument of RESTORE, from Redis up to RDB version 14 or from Valkey. Unlike a file's, a payload's
/// checksum is never optional.
pub fn restore(payload: &[u8], limits: Limits) -> Result<Value, PayloadError> {
    restore_with_spool(payload, limits, &Spool::in_memory()).unwrap_or(Err(PayloadError::BadData))
}

/// As [`restore`], but a stream gets a spool like this one. The outer error is that of its file.
pub fn restore_with_spool(payload: &[u8], limits: Limits, spool: &Spool) -> io::Result<Result<Value, PayloadError>> {
    let Some((body, family)) = check_footer(payload) else { return Ok(Err(PayloadError::VersionOrChecksum)) };
    let mut input = Input::new(body);
    Ok(match decode_body(&mut input, family, limits, spool) {
        Err(Fault::Io(why)) => return Err(io::Error::other(&*why)),
        Ok(_) if input.offset() != body.len() as u64 => Err(PayloadError::BadData),
        Ok(Decoded::Value(value)) => Ok(value),
        Ok(Decoded::Unsupported(reason)) | Err(Fault::PreRelease(reason)) => Err(PayloadError::Unsupported(reason)),
        Ok(Decoded::EmptyCollection) | Err(_) => Err(PayloadError::BadData),
    })
}

pub(crate) fn check_footer(payload: &[u8]) -> Option<(&[u8], Family)> {
    let (checked, checksum) = payload.split_last_chunk()?;
    let (body, version) = checked.split_last_chunk()?;
    let family = Family::of_version(u16::from_le_bytes(*version))?;
    (CRC.checksum(checked) == u64::from_le_bytes(*checksum)).then_some((body, family))
}

fn decode_body(input: &mut Input<&[u8]>, family: Family, limits: Limits, spool: &Spool) -> Result<Decoded, Fault> {
    let mut type_byte = input.byte()?;
    if family == Family::Redis && type_byte == opcode::REDIS_KEY_METADATA {
        skip::key_metadata(input)?;
        type_byte = input.byte()?;
    }
    decode::value(input, ValueType::of_byte(family, type_byte).ok_or(Fault::UnknownType(type_byte))?, limits, spool)
}
