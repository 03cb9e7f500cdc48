//! The payload of DUMP and RESTORE: a type, a value, two bytes of version, and the checksum of all these.

use std::io;

use crate::collector::Decoded;
use crate::error::Fault;
use crate::format::{CRC, Family, REDIS_EXPIRY_MS_MAX, ValueType, opcode};
use crate::input::Input;
use crate::{Limits, PayloadError, Spool, Value, decode, encode, skip};

/// Encodes the reply to DUMP, in the lowest version that holds the value. Field expiries get Redis' encoding, unless one
/// is too late for it.
///
/// It panics if the file of a stream's [`Spool`] cannot be read; [`Writer`](crate::Writer) reports that.
pub fn dump(value: &Value) -> Vec<u8> {
    let family = match value {
        Value::ExpiringHash(fields) if fields.iter().any(|field| field.2 > Some(REDIS_EXPIRY_MS_MAX)) => Family::Valkey,
        _ => Family::Redis,
    };
    let type_byte = encode::type_byte(value, family);
    let mut payload = vec![type_byte];
    encode::value(&mut payload, value, family).expect("the value is in memory, and a Vec accepts every write");
    payload.extend_from_slice(&encode::version_of(type_byte).to_le_bytes());
    payload.extend_from_slice(&CRC.checksum(&payload).to_le_bytes());
    payload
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
