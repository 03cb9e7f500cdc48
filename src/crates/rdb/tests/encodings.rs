//! Encodings and records that today's servers do not write, or write only with modules or in a cluster.

use super::*;
use crate::Unsupported;

fn ziplist(entries: &[&[u8]]) -> Vec<u8> {
    let (mut body, mut last) = (Vec::new(), 0);
    for entry in entries {
        let previous_size = (body.len() - last) as u32;
        last = body.len();
        match previous_size {
            ..254 => body.push(previous_size as u8),
            _ => body.extend([254].into_iter().chain(previous_size.to_le_bytes())),
        }
        body.extend(*entry);
    }
    let (size, last) = (body.len() as u32 + 11, last as u32 + 10);
    [&size.to_le_bytes()[..], &last.to_le_bytes(), &(entries.len() as u16).to_le_bytes(), &body, b"\xFF"].concat()
}

/// Bodies of Redis' payloads, and their values.
pub(super) fn samples() -> Vec<(Vec<u8>, Value)> {
    let long = &"x".repeat(300)[..];
    let integers = ziplist(&[
        b"\xF1",
        b"\xFD",
        b"\xFE\x80",
        b"\xC0\x00\x80",
        b"\xF0\x00\x00\x80",
        b"\xD0\0\0\0\x80",
        b"\xE0\xFE\xFF\xFF\xFF\xFF\xFF\xFF\xFF",
    ]);
    let texts = ziplist(&[&[b"\x41\x2C", long.as_bytes()].concat(), b"\x80\0\0\0\x01b"]);
    let zipmap = [b"\x02\x01a\x01\x021??\x01b\xFE\x2C\x01\0\0\0", long.as_bytes(), b"\xFF"].concat();
    let without_expiry = listpack(3, b"\x81a\x02\x01\x01\x00\x01");
    let stream = crate::dump(&streams::sample(3));
    vec![
        (b"\x00\xC3\x07\x0A\x01ab\xA0\x01\x00c".into(), Value::String("ababababac".into())),
        (b"\x00\x81\0\0\0\0\0\0\0\x01a".into(), Value::String("a".into())),
        (b"\xF3\x01name\x02\x05\x00\x00\x01a".into(), Value::String("a".into())),
        (
            b"\x03\x03\x01a\x041e-1\x01b\xFE\x01c\xFF".into(),
            sorted_set(&[("a", 0.1), ("b", f64::INFINITY), ("c", f64::NEG_INFINITY)]),
        ),
        (with_string(&[9], &zipmap), hash(&[("a", "1"), ("b", long)])),
        (
            with_string(&[10], &integers),
            Value::List(strings(&["0", "12", "-128", "-32768", "-8388608", "-2147483648", "-2"])),
        ),
        (with_string(&[11], b"\x02\0\0\0\x02\0\0\0\xFF\xFF\x00\x01"), Value::Set(strings(&["-1", "256"]))),
        (
            with_string(&[12], &ziplist(&[b"\x01a", b"\x031.5", b"\xF2", b"\xF3"])),
            sorted_set(&[("a", 1.5), ("1", 2.0)]),
        ),
        (with_string(&[13], &texts), hash(&[(long, "b")])),
        (with_string(&with_string(&[14, 2], &ziplist(&[])), &texts), Value::List(strings(&[long, "b"]))),
        (with_string(b"\x12\x02\x01\x01a\x02", &listpack(u16::MAX, b"\x07\x01")), Value::List(strings(&["a", "7"]))),
        (b"\x16\x01\x00\x01a\x011".into(), hash(&[("a", "1")])),
        (with_string(&[23], &without_expiry), hash(&[("a", "1")])),
        (b"\x18earliest\x01\x00\x01a\x011".into(), hash(&[("a", "1")])),
        (with_string(b"\x19earliest", &without_expiry), hash(&[("a", "1")])),
        (b"\x16\x01\x07\x01a\x011".into(), expiring_hash(&[("a", "1", Some(7))])),
        (b"\x18\x05\0\0\0\0\0\0\0\x01\x03\x01a\x011".into(), expiring_hash(&[("a", "1", Some(7))])),
        (with_string(&[23], &listpack(3, b"\x81a\x02\x01\x01\x07\x01")), expiring_hash(&[("a", "1", Some(7))])),
        (stream[..stream.len() - 10].into(), streams::sample(3)),
    ]
}

#[test]
fn every_sample_gives_its_value() {
    for (body, value) in samples() {
        assert_eq!(restore_body(&body), Ok(value), "{}", body.escape_ascii());
    }
}

#[test]
fn a_listpack_entry_of_16383_bytes_may_end_in_two_or_three_bytes() {
    let element = vec![b'x'; 16_378];
    for size in [&b"\x7F\xFF"[..], b"\x00\xFF\xFF"] {
        let entries = [b"\xF0\xFA\x3F\0\0", &element[..], size, b"\x00\x01"].concat();
        let restored = restore_body(&with_string(&[20], &listpack(2, &entries)));
        assert_eq!(restored, Ok(Value::Set(vec![element.clone(), "0".into()])));
    }
}

#[test]
fn the_version_chooses_the_table_of_types() {
    let body = b"\x16\x01\x01a\x011\xFF\xFF\xFF\xFF\xFF\xFF\xFF\xFF";
    assert_eq!(restore(&payload(80, body), LIMITS), Ok(hash(&[("a", "1")])));
    assert_eq!(restore(&payload(12, body), LIMITS), Err(PayloadError::BadData));
    assert_eq!(restore(&payload(80, b"\x18earliest\x01\x00\x01a\x011"), LIMITS), Err(PayloadError::BadData));
}

#[test]
fn module_values_are_read_past() {
    let body = b"\x07\x81moduleid\x01\x07\x02\x07\x03four\x04eighteen\x05\x01a\x00";
    assert_eq!(restore_body(body), Err(PayloadError::Unsupported(Unsupported::Module)));
}

#[test]
fn auxiliary_records_and_empty_collections_are_left_out() {
    let expected = [Entry { database: 0, key: "k".into(), expires_ms: None, value: Ok(Value::String("v".into())) }];
    let common = b"\xF4\x01\x02\x03\xF7\x81moduleid\x02\x01\x05\x01a\x00\xFCdeadline\x02\x01e\x00";
    for (header, own) in [("REDIS0013", &b"\xF3\x01name\x05\x01a\x00"[..]), ("VALKEY080", b"\xF3\x03job\x01\x00\x09")] {
        assert_eq!(read_all(&file(header, &[common, own, b"\x00\x01k\x01v"])[..], LIMITS).unwrap(), expected);
    }
}

#[test]
fn an_old_file_has_seconds_and_no_checksum() {
    let entries = read_all(&b"REDIS0001\xFD\x02\0\0\0\x00\x01k\x01v\xFF"[..], LIMITS).unwrap();
    assert_eq!(entries[0].expires_ms, Some(2000));
}

#[test]
fn only_the_mark_of_diskless_replication_may_follow_the_end() {
    for (tail, is_accepted) in
        [(&[b'a'; 40][..], true), (&[b'a'; 39], false), (&[b'a'; 41], false), (&[b'*'; 40], false)]
    {
        let bytes = [&file("REDIS0008", &[]), tail].concat();
        assert_eq!(read_all(&bytes[..], LIMITS).is_ok(), is_accepted);
    }
}
