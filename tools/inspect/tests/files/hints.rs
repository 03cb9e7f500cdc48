//! Hints in the log and in hint files.

use std::fs;
use std::path::PathBuf;

use annulus_engine::record::{Kind, RecordFields};
use serde_json::json;
use tempfile::TempDir;

use crate::support::*;

/// The first hint partition of every core.
const HINTS: u16 = PARTITIONS as u16;

fn hint(key: &[u8], target: u64) -> Vec<u8> {
    encode(&RecordFields {
        dot: dot(80),
        hash: hash_of(key) >> 70 << 70 | u128::from(partition_of(key)) << 56 | u128::from(target),
        partition: HINTS,
        partition_incarnation: 0,
        kind: Kind::Value,
        floor: at(1),
        expires_at_ms: 0,
        context: &[],
        value_dot: None,
        ends_at_ms: 0,
        key,
        value: b"hinted",
    })
}

/// Core 0 has two hints for node `a`, one of them in the returned file. Core 1 has one for `b`, of this partition.
fn directory(partition: u16) -> (TempDir, PathBuf) {
    let directory = TempDir::new().unwrap();
    found(directory.path());
    for (core, hint) in [(0, hint(&key(0, 0), 0xa)), (1, hint(&key(partition, 0), 0xb))] {
        let mut log = LogFile::new(core, 0, 1);
        log.frame(&[hint]);
        log.write(directory.path(), 1);
    }
    let mut file = PartFile::new(HINTS, 1);
    file.run(1, 0, None, &[hint(&key(1, 0), 0xa)]);
    let path = directory.path().join("log-0003/core-00/h00008-00000000000a-00000001.part");
    fs::write(&path, file.bytes).unwrap();
    (directory, path)
}

#[test]
fn hints_are_shown_by_target_and_are_no_keys() {
    let ((directory, _), scratch) = (directory(5), TempDir::new().unwrap());
    let run = |arguments: &[&str]| inspect_in(directory.path(), arguments).expect(0);
    run(&["verify", "."]).expect_text(&["sound", "hints checked: 3"]);
    run(&["ls", "."]).expect_text(&["hints for node 00000000000a: 2", "hints for node 00000000000b: 1"]);
    assert_eq!(run(&["ls", "--json", "."]).json()["stored_hints"]["00000000000a"]["count"], 2);
    assert_eq!(run(&["dump", "--hints", "."]).text.matches("hint for node").count(), 3);
    let hint = run(&["dump", "--hints", "--json", "--partition", "5", "."]).json();
    assert_eq!(hint["hint"], json!({ "target": "00000000000b", "partition": 5 }));
    assert_eq!(run(&["dump", "."]).text, "");
    assert_eq!(run(&["merkle", "--json", "."]).json()["partitions"], json!([]));
    assert_eq!(run(&["space", "--json", "."]).json()["other"]["hints"]["count"], 3);
    run(&["salvage", ".", text(&scratch.path().join("copy"))]).expect_text(&["are not in the copy", "copied 0 keys"]);
}

#[test]
fn a_damaged_hint_and_one_on_the_wrong_core_are_reported() {
    let (directory, file) = directory(2);
    flip(&file, 4096 + 66);
    inspect(&["verify", text(directory.path())]).expect(2).expect_text(&[text(&file), "not its own", "2 damaged"]);
}
