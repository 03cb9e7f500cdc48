//! Damaged and oversized input gives an error, without a panic or a large allocation.

use super::fixtures::{REDIS_7, REDIS_8, VALKEY_9};
use super::*;
use crate::error::Fault;
use crate::format::opcode;
use crate::{Unsupported, dump};

const HUGE: &[u8] = b"\x81\x7F\xFF\xFF\xFF\xFF\xFF\xFF\xFF";

/// Changes one to three bytes, as the xorshift generator `state` decides.
pub(super) fn damage(bytes: &[u8], state: &mut u64) -> Vec<u8> {
    let mut random = || {
        *state ^= *state << 13;
        *state ^= *state >> 7;
        *state ^= *state << 17;
        *state as usize
    };
    let mut damaged = bytes.to_vec();
    for _ in 0..=random() % 3 {
        damaged[random() % bytes.len()] = random() as u8;
    }
    damaged
}

#[test]
fn every_truncation_is_refused() {
    for file in [REDIS_7, REDIS_8, VALKEY_9] {
        for length in 1..file.len() {
            assert_eq!(read_all(&file[..length], LIMITS), Err(ReadError { offset: length as u64, fault: Fault::Cut }));
        }
    }
    for (body, _) in encodings::samples() {
        for length in 0..body.len() {
            assert_eq!(restore_body(&body[..length]), Err(PayloadError::BadData));
        }
    }
}

#[test]
fn changed_files_are_refused() {
    let mut state = 1;
    for file in [REDIS_7, REDIS_8, VALKEY_9] {
        for _ in 0..2000 {
            let damaged = damage(file, &mut state);
            assert_eq!(read_all(&damaged[..], UNLIMITED).is_ok(), damaged == file);
        }
    }
}

#[test]
fn changed_payloads_are_refused_or_valid() {
    let mut state = 2;
    for (body, _) in encodings::samples() {
        for _ in 0..2000 {
            if let Ok(value) = restore(&payload(14, &damage(&body, &mut state)), UNLIMITED) {
                assert_eq!(restore(&dump(&value), UNLIMITED), Ok(value));
            }
        }
    }
}

#[test]
fn announced_lengths_allocate_nothing() {
    for type_byte in 0..=opcode::MODULE_AUX {
        for rest in [HUGE.to_vec(), [b"\xC3", HUGE, HUGE].concat(), [b"\xC3\x02", HUGE, b"\0a"].concat()] {
            let body = [&[type_byte][..], &rest].concat();
            assert!(restore(&payload(14, &body), UNLIMITED).is_err());
            assert!(read_all(&file("REDIS0014", &[&[type_byte, 0], &rest])[..], UNLIMITED).is_err(), "{type_byte}");
        }
    }
}

#[test]
fn an_lzf_bomb_is_too_large_or_bad() {
    let compressed = [&b"\0x"[..], &b"\xE0\xFF\0".repeat(10_000)].concat();
    let bomb = |length: usize| {
        let mut body = b"\x00\xC3".to_vec();
        encode::length(&mut body, compressed.len() as u64).unwrap();
        encode::length(&mut body, length as u64).unwrap();
        payload(9, &[&body[..], &compressed].concat())
    };
    assert_eq!(restore(&bomb(2_640_001), UNLIMITED), Ok(Value::String(vec![b'x'; 2_640_001])));
    assert_eq!(restore(&bomb(2_640_001), LIMITS), Err(PayloadError::Unsupported(Unsupported::TooLarge)));
    assert_eq!(restore(&bomb(2_640_002), UNLIMITED), Err(PayloadError::BadData));
    assert_eq!(restore(&bomb(20_000), LIMITS), Err(PayloadError::BadData));
}

#[test]
fn empty_elements_count_against_the_limit() {
    let list = dump(&Value::List(vec![Vec::new(); 100]));
    assert!(restore(&list, Limits { value_bytes_max: 4800, ..LIMITS }).is_ok());
    let refused = restore(&list, Limits { value_bytes_max: 4799, ..LIMITS });
    assert_eq!(refused, Err(PayloadError::Unsupported(Unsupported::TooLarge)));
}

#[test]
fn a_key_beyond_the_limit_is_reported_without_its_name() {
    let bytes = file("REDIS0010", &[b"\x00\x03key\x01v"]);
    let entries = read_all(&bytes[..], Limits { element_bytes_max: 2, ..LIMITS }).unwrap();
    assert_eq!(entries, [Entry { database: 0, key: Vec::new(), expires_ms: None, value: Err(Unsupported::TooLarge) }]);
}

#[test]
fn invalid_values_are_bad_data() {
    let values = [
        Value::List(Vec::new()),
        Value::Set(strings(&["a", "b", "a"])),
        hash(&[("a", "1"), ("a", "2")]),
        sorted_set(&[("a", 1.0), ("a", 2.0)]),
        expiring_hash(&[("a", "1", Some(1)), ("a", "2", None)]),
        expiring_hash(&[("a", "1", Some(1 << 63))]),
        sorted_set(&[("a", f64::NAN)]),
    ];
    for value in values {
        assert_eq!(restore(&dump(&value), LIMITS), Err(PayloadError::BadData), "{value:?}");
    }
    let bodies = [
        b"\x00\x01a, and more".into(),
        b"\x00\xC3\x02\x03\x20\x00".into(), // a reference to before the start
        b"\x03\x01\x01a\xFD".into(),        // a NaN score
        with_string(&[16], &listpack(1, b"\x01\x01")), // a field without a value
        with_string(&[17], &listpack(2, b"\x01\x01\x81a\x02")), // a score that is no number
        with_string(&[20], &listpack(2, b"\x01\x01\x811\x02")), // one member as integer and as text
        with_string(&[20], &listpack(2, b"\x01\x01")), // a wrong count
        with_string(&[20], &listpack(1, b"\x01\x02")), // a wrong trailing size
    ];
    for body in bodies {
        assert_eq!(restore_body(&body), Err(PayloadError::BadData), "{}", body.escape_ascii());
    }
}

#[test]
fn a_wrong_footer_is_refused() {
    for bytes in [Vec::new(), payload(15, b"\0\0"), payload(81, b"\0\0"), b"\0\0\x09\0\0\0\0\0\0\0\0\0".into()] {
        assert_eq!(restore(&bytes, LIMITS), Err(PayloadError::VersionOrChecksum));
    }
}

#[test]
fn errors_name_the_offset_and_the_fault() {
    let cases: [(&[u8], &str); 11] = [
        (b"", "at byte 0: the input is empty"),
        (b"\x1F\x8B\x08", "at byte 0: the input is compressed with gzip"),
        (b"*2\r\n$6\r\nSELECT\r\n", "at byte 0: the input is an AOF"),
        (b"README.md", "at byte 0: the input is not an RDB file"),
        (b"REDIS0080", "at byte 0: unknown RDB version REDIS0080"),
        (b"VALKEY081", "at byte 0: unknown RDB version VALKEY081"),
        (b"REDIS0010\x00", "at byte 10: the file is cut short"),
        (b"REDIS0010\x63", "at byte 9: unknown type or opcode 99"),
        (b"REDIS0008\x06\x01k", "at byte 12: module values in the format of a release candidate"),
        (b"REDIS0010\xFFchecksum", "at byte 10: wrong checksum"),
        (b"REDIS0010\xFF\0\0\0\0\0\0\0\0*1\r\n", "at byte 18: bytes follow the end"),
    ];
    for (bytes, beginning) in cases {
        let text = read_all(bytes, LIMITS).unwrap_err().to_string();
        assert!(text.starts_with(beginning), "{text}");
    }
}

#[test]
fn an_error_is_final() {
    let mut reader = Reader::new(&b"REDIS0003\x63\xFF"[..], LIMITS).unwrap();
    let error = reader.next_entry().unwrap_err();
    assert_eq!(reader.next_entry(), Err(error));
}
