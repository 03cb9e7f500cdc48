//! Any bytes as an RDB file and as a DUMP payload: never a panic, and a decoded value survives DUMP and RESTORE. The
//! bytes are also given the header, or the version and checksum, of each family, else few would reach the decoder.
#![no_main]

use annulus_rdb::{Limits, Reader, Value, dump, restore};
use crc::{CRC_64_REDIS, Crc};
use libfuzzer_sys::fuzz_target;

const CRC: Crc<u64> = Crc::<u64>::new(&CRC_64_REDIS);
const LIMITS: Limits = Limits { element_bytes_max: 1 << 14, value_bytes_max: 1 << 16 };

fuzz_target!(|data: &[u8]| {
    check_file(data);
    check_payload(data);
    for (header, version) in [(b"REDIS0014", 14_u16), (b"VALKEY080", 80)] {
        check_file(&with_checksum([&header[..], data, b"\xFF"].concat()));
        check_payload(&with_checksum([data, &version.to_le_bytes()].concat()));
    }
});

fn with_checksum(mut bytes: Vec<u8>) -> Vec<u8> {
    bytes.extend(CRC.checksum(&bytes).to_le_bytes());
    bytes
}

fn check_file(file: &[u8]) {
    let Ok(mut reader) = Reader::new(file, LIMITS) else {
        return;
    };
    while let Ok(Some(entry)) = reader.next_entry() {
        if let Ok(value) = entry.value {
            check_value(value);
        }
    }
    assert!(reader.offset() <= file.len() as u64);
}

fn check_payload(payload: &[u8]) {
    if let Ok(value) = restore(payload, LIMITS) {
        check_value(value);
    }
}

fn check_value(value: Value) {
    assert_eq!(restore(&dump(&value), LIMITS), Ok(value));
}
