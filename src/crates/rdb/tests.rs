//! Helpers that build files and payloads by hand.

mod bad_input;
mod encodings;
mod fixtures;
mod round_trip;
mod streams;

use std::io::BufRead;

use crate::format::CRC;
use crate::{Entry, Limits, PayloadError, ReadError, Reader, Value, encode, restore};

const LIMITS: Limits = Limits { element_bytes_max: 1 << 20, value_bytes_max: 1 << 24 };
const UNLIMITED: Limits = Limits { element_bytes_max: usize::MAX, value_bytes_max: usize::MAX };

fn read_all(input: impl BufRead, limits: Limits) -> Result<Vec<Entry>, ReadError> {
    let mut reader = Reader::new(input, limits)?;
    std::iter::from_fn(|| reader.next_entry().transpose()).collect()
}

fn with_checksum(parts: &[&[u8]]) -> Vec<u8> {
    let mut bytes = parts.concat();
    bytes.extend(CRC.checksum(&bytes).to_le_bytes());
    bytes
}

fn file(header: &str, records: &[&[u8]]) -> Vec<u8> {
    with_checksum(&[header.as_bytes(), &records.concat(), b"\xFF"])
}

fn payload(version: u16, body: &[u8]) -> Vec<u8> {
    with_checksum(&[body, &version.to_le_bytes()])
}

fn restore_body(body: &[u8]) -> Result<Value, PayloadError> {
    restore(&payload(14, body), LIMITS)
}

/// `prefix`, then `blob` as a string.
fn with_string(prefix: &[u8], blob: &[u8]) -> Vec<u8> {
    let mut body = prefix.to_vec();
    encode::string(&mut body, blob).unwrap();
    body
}

fn listpack(count: u16, entries: &[u8]) -> Vec<u8> {
    [&(entries.len() as u32 + 7).to_le_bytes()[..], &count.to_le_bytes(), entries, b"\xFF"].concat()
}

fn strings(texts: &[&str]) -> Vec<Vec<u8>> {
    texts.iter().map(|text| text.as_bytes().to_vec()).collect()
}

fn hash(pairs: &[(&str, &str)]) -> Value {
    Value::Hash(pairs.iter().map(|&(field, value)| (field.into(), value.into())).collect())
}

fn expiring_hash(fields: &[(&str, &str, Option<u64>)]) -> Value {
    Value::ExpiringHash(fields.iter().map(|&(field, value, expiry)| (field.into(), value.into(), expiry)).collect())
}

fn sorted_set(pairs: &[(&str, f64)]) -> Value {
    Value::SortedSet(pairs.iter().map(|&(member, score)| (member.into(), score)).collect())
}
