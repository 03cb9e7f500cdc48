//! Files that real servers wrote; `tests/fixtures/rdb/generate.sh` has their commands.

use std::collections::BTreeMap;
use std::io::BufReader;

use super::*;
use crate::Unsupported;

pub(super) const REDIS_7: &[u8] = include_bytes!("../../../../tests/fixtures/rdb/redis-7.2.rdb");
pub(super) const REDIS_8: &[u8] = include_bytes!("../../../../tests/fixtures/rdb/redis-8.8.rdb");
pub(super) const VALKEY_9: &[u8] = include_bytes!("../../../../tests/fixtures/rdb/valkey-9.1.rdb");

type Contents = BTreeMap<String, Result<Value, Unsupported>>;

fn contents(file: &[u8], limits: Limits) -> Contents {
    let mut contents = Contents::new();
    for mut entry in read_all(file, limits).unwrap() {
        assert_eq!(entry.database, if entry.key == b"last" { 15 } else { 0 });
        assert_eq!(entry.expires_ms, (entry.key == b"expiring").then_some(4_102_444_800_000));
        match &mut entry.value {
            Ok(Value::Set(members)) => members.sort(),
            Ok(Value::Hash(pairs)) => pairs.sort(),
            Ok(Value::ExpiringHash(fields)) => fields.sort(),
            // `streams.rs` checks it.
            Ok(Value::Stream(_)) => continue,
            _ => {}
        }
        contents.insert(String::from_utf8(entry.key).unwrap(), entry.value);
    }
    contents
}

fn expected_with_field_expiries() -> Contents {
    let long = &"x".repeat(5000)[..];
    let numbers = "0 127 128 -1 4095 -4096 32767 -32768 8388607 -8388608 2147483647 -2147483648 9223372036854775807";
    let list: Vec<_> = numbers.split(' ').chain(["a", &long[..100], long]).collect();
    let contents = [
        ("", Err(Unsupported::Function)),
        ("string", Ok(Value::String(b"a\x00\xFF".into()))),
        ("integer", Ok(Value::String("-70000".into()))),
        ("compressed", Ok(Value::String(long.into()))),
        ("expiring", Ok(Value::String("v".into()))),
        ("list", Ok(Value::List(strings(&list)))),
        ("intset", Ok(Value::Set(strings(&["-5", "1", "70000"])))),
        ("small-set", Ok(Value::Set(strings(&["a", "b"])))),
        ("large-set", Ok(Value::Set(strings(&["a", long])))),
        ("small-hash", Ok(hash(&[("a", "1"), ("b", "two")]))),
        ("large-hash", Ok(hash(&[("a", long)]))),
        ("small-zset", Ok(sorted_set(&[("a", f64::NEG_INFINITY), ("b", 1.5), ("c", 3.0)]))),
        ("large-zset", Ok(sorted_set(&[(long, f64::INFINITY)]))),
        ("small-expiries", Ok(expiring_hash(&[("a", "1", Some(4_102_444_800_000)), ("b", "2", None)]))),
        ("large-expiries", Ok(expiring_hash(&[("a", long, Some(4_102_444_800_000)), ("b", "2", None)]))),
        ("persisted", Ok(hash(&[("a", "1")]))),
        ("last", Ok(Value::String("v".into()))),
    ];
    contents.into_iter().map(|(key, value)| (key.into(), value)).collect()
}

#[test]
fn a_file_of_redis_7_is_read() {
    let mut expected = expected_with_field_expiries();
    expected.insert("small-expiries".into(), Ok(hash(&[("a", "1"), ("b", "2")])));
    expected.insert("large-expiries".into(), Ok(hash(&[("a", &"x".repeat(5000)), ("b", "2")])));
    assert_eq!(contents(REDIS_7, LIMITS), expected);
}

#[test]
fn a_file_of_redis_8_is_read() {
    let mut expected = expected_with_field_expiries();
    expected.insert("array".into(), Err(Unsupported::Array));
    assert_eq!(contents(REDIS_8, LIMITS), expected);
}

#[test]
fn a_file_of_valkey_9_is_read() {
    assert_eq!(contents(VALKEY_9, LIMITS), expected_with_field_expiries());
}

#[test]
fn the_size_of_the_buffer_changes_nothing() {
    let whole = read_all(REDIS_8, LIMITS).unwrap();
    for capacity in 1..40 {
        assert_eq!(read_all(BufReader::with_capacity(capacity, REDIS_8), LIMITS).unwrap(), whole);
    }
}

#[test]
fn values_beyond_either_limit_are_read_past() {
    let mut expected = contents(REDIS_7, LIMITS);
    for key in ["compressed", "list", "large-set", "large-hash", "large-zset", "large-expiries"] {
        expected.insert(key.into(), Err(Unsupported::TooLarge));
    }
    assert_eq!(contents(REDIS_7, Limits { element_bytes_max: 4999, ..LIMITS }), expected);
    assert_eq!(contents(REDIS_7, Limits { value_bytes_max: 4999, ..LIMITS }), expected);
    assert_eq!(contents(REDIS_7, Limits { element_bytes_max: 5000, ..LIMITS }), contents(REDIS_7, LIMITS));
}
