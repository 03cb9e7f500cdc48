//! The decoder reads what the encoder writes.

use super::*;
use crate::{Family, Writer, dump};

fn values() -> Vec<Value> {
    let mut values = [0, 1, 63, 64, 16_383, 16_384, 200_000].map(|length| Value::String(vec![0xC3; length])).to_vec();
    values.extend([
        Value::List(strings(&["", "a", "a", "007"])),
        Value::Set((0..20_000).map(|number: u32| number.to_le_bytes().into()).collect()),
        hash(&[("", "same"), ("same", "same")]),
        sorted_set(&[("a", f64::INFINITY), ("b", f64::MIN_POSITIVE), ("", -0.1)]),
    ]);
    values
}

#[test]
fn payloads_survive() {
    for value in values() {
        assert_eq!(crate::ValueRef::from(&value).payload_bytes(), dump(&value).len());
        assert_eq!(restore(&dump(&value), LIMITS), Ok(value));
    }
}

#[test]
fn a_payload_equals_the_example_in_the_manual_of_redis() {
    let example = b"\x00\xC0\n\t\x00\xBEm\x06\x89Z(\x00\n";
    assert_eq!(restore(example, LIMITS), Ok(Value::String("10".into())));
    assert_eq!(dump(&Value::String("ab".into())), payload(9, b"\x00\x02ab"));
}

#[test]
fn files_survive() {
    let entry = |(index, value): (usize, Value)| Entry {
        database: [0, 0, 15, u64::MAX][index % 4],
        key: vec![b'k'; index],
        expires_ms: [None, Some(0), Some(i64::MAX)][index % 3],
        value: Ok(value),
    };
    let entries: Vec<_> = values().into_iter().enumerate().map(entry).collect();
    let mut writer = Writer::new(Vec::new()).unwrap();
    for entry in &entries {
        writer.write_entry(entry.database, &entry.key, entry.expires_ms, entry.value.as_ref().unwrap()).unwrap();
    }
    assert_eq!(read_all(&writer.finish().unwrap()[..], LIMITS), Ok(entries));
}

#[test]
fn a_file_without_keys_ends_and_stays_ended() {
    let bytes = Writer::new(Vec::new()).unwrap().finish().unwrap();
    assert_eq!(bytes, file("REDIS0010", &[]));
    let mut reader = Reader::new(&bytes[..], LIMITS).unwrap();
    assert_eq!((reader.next_entry(), reader.next_entry(), reader.offset()), (Ok(None), Ok(None), 18));
}

#[test]
fn a_full_output_is_reported() {
    assert!(Writer::new(&mut [0; 17][..]).and_then(Writer::finish).is_err());
}

#[test]
fn a_file_gets_the_lowest_version_that_holds_its_values() {
    let expiring = expiring_hash(&[("a", "1", Some(9)), ("b", "2", None), ("c", "3", Some(1 << 47))]);
    for (family, value, header) in [
        (Family::Valkey, Value::Stream(Box::default()), "REDIS0010"),
        (Family::Valkey, streams::sample(300), "REDIS0011"),
        (Family::Redis, expiring.clone(), "REDIS0012"),
        (Family::Valkey, expiring, "VALKEY080"),
    ] {
        let mut writer = Writer::for_family(std::io::Cursor::new(Vec::new()), family).unwrap();
        writer.write_entry(0, b"k", None, &value).unwrap();
        let bytes = writer.finish().unwrap().into_inner();
        assert!(bytes.starts_with(header.as_bytes()));
        assert_eq!(dump(read_all(&bytes[..], LIMITS).unwrap()[0].value.as_ref().unwrap()), dump(&value));
        assert_eq!(Writer::new(Vec::new()).unwrap().write_entry(0, b"k", None, &value).is_ok(), header == "REDIS0010");
    }
}
