//! The payload of DUMP and RESTORE: a type, a value, two bytes of version, and the checksum of all these.

use crate::collector::Decoded;
use crate::error::Fault;
use crate::format::{CRC, Family, ValueType, opcode};
use crate::input::Input;
use crate::{Limits, PayloadError, Value, decode, encode, skip};

/// Redis from 5.0 on and every Valkey accept this version.
const DUMP_VERSION: u16 = 9;

/// Encodes the reply to DUMP.
pub fn dump(value: &Value) -> Vec<u8> {
    let mut payload = vec![encode::type_byte(value)];
    encode::value(&mut payload, value).expect("a Vec accepts every write");
    payload.extend_from_slice(&DUMP_VERSION.to_le_bytes());
    payload.extend_from_slice(&CRC.checksum(&payload).to_le_bytes());
    payload
}

/// Decodes the argument of RESTORE, from Redis up to RDB version 14 or from Valkey. Unlike a file's, a payload's
/// checksum is never optional.
pub fn restore(payload: &[u8], limits: Limits) -> Result<Value, PayloadError> {
    let (body, family) = check_footer(payload).ok_or(PayloadError::VersionOrChecksum)?;
    let mut input = Input::new(body);
    match decode_body(&mut input, family, limits) {
        Ok(_) if input.offset() != body.len() as u64 => Err(PayloadError::BadData),
        Ok(Decoded::Value(value)) => Ok(value),
        Ok(Decoded::Unsupported(reason)) | Err(Fault::PreRelease(reason)) => Err(PayloadError::Unsupported(reason)),
        Ok(Decoded::EmptyCollection) | Err(_) => Err(PayloadError::BadData),
    }
}

fn check_footer(payload: &[u8]) -> Option<(&[u8], Family)> {
    let (checked, checksum) = payload.split_last_chunk()?;
    let (body, version) = checked.split_last_chunk()?;
    let family = Family::of_version(u16::from_le_bytes(*version))?;
    (CRC.checksum(checked) == u64::from_le_bytes(*checksum)).then_some((body, family))
}

fn decode_body(input: &mut Input<&[u8]>, family: Family, limits: Limits) -> Result<Decoded, Fault> {
    let mut type_byte = input.byte()?;
    if family == Family::Redis && type_byte == opcode::REDIS_KEY_METADATA {
        skip::key_metadata(input)?;
        type_byte = input.byte()?;
    }
    decode::value(input, ValueType::of_byte(family, type_byte).ok_or(Fault::UnknownType(type_byte))?, limits)
}
