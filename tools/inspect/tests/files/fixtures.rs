//! Files of every format, as they were committed: every later version reads them, and writes the same as the newest of them as
//! long as it writes that format. Format 2 is that of runs which hold siblings, format 3 that of a
//! `node.meta` which knows of a cluster, format 4 that of runs with values that were touched after they were made, format 5 that of
//! runs with versions that end, format 6 that of runs with keys of other databases than 0; all else is as in the one before.
//! Fixture 7 has only typed values (record field 5, run format 6). `tests/node/fixtures.rs` starts a node on it.
//!
//! `ANNULUS_BLESS=1` writes the newest anew, which is a change of the format, and what is said of all.

use std::fs;
use std::path::{Path, PathBuf};

use crate::collections::every_type;
use crate::support::*;
use tempfile::TempDir;

const FORMATS: [&str; 7] = ["format-1", "format-2", "format-3", "format-4", "format-5", "format-6", "format-7"];
const NEWEST: &str = FORMATS[FORMATS.len() - 1];

const COMMANDS: [(&str, &[&str]); 3] = [
    ("records.jsonl", &["dump", "--json", "--all", "data"]),
    ("roots.json", &["merkle", "--json", "data"]),
    ("listing.json", &["ls", "--json", "data"]),
];

fn root(format: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures").join(format)
}

/// The directory of format 6. A store without typed values is still written in that format.
fn strings(data: &Path) {
    standard(data);
    databases(data);
}

#[test]
fn files_of_every_format_are_read() {
    let blesses = std::env::var_os("ANNULUS_BLESS").is_some();
    for format in FORMATS {
        let root = root(format);
        if blesses && format == NEWEST {
            if root.exists() {
                fs::remove_dir_all(&root).unwrap();
            }
            every_type(&root.join("data"));
        }
        inspect_in(&root, &["verify", "data"]).expect(0).expect_text(&["sound"]);
        for (name, arguments) in COMMANDS {
            let answer = inspect_in(&root, arguments).expect(0);
            assert_eq!(answer.error, "");
            if blesses {
                fs::write(root.join(name), &answer.text).unwrap();
            }
            assert_eq!(answer.text, fs::read_to_string(root.join(name)).unwrap(), "{format}, {name}");
        }
    }
}

#[test]
fn files_of_the_newest_format_are_written_as_ever() {
    assert_written_as_committed(NEWEST, every_type);
}

#[test]
fn files_without_typed_values_are_written_as_ever() {
    assert_written_as_committed("format-6", strings);
}

fn assert_written_as_committed(format: &str, write: fn(&Path)) {
    let directory = TempDir::new().unwrap();
    write(directory.path());
    let names = |files: &[(PathBuf, Vec<u8>)]| files.iter().map(|(path, _)| path.clone()).collect::<Vec<_>>();
    let (written, committed) = (contents(directory.path()), contents(&root(format).join("data")));
    assert_eq!(names(&written), names(&committed));
    for ((path, written), (_, committed)) in written.iter().zip(&committed) {
        assert!(written == committed, "{} is written otherwise than it was", path.display());
    }
}

/// A member of a three-node cluster flushed this file, so its collections have receipts. `cart:` had `preset cart`.
#[test]
fn a_partition_file_of_a_cluster_member_is_read() {
    let root = root("format-7-member");
    inspect_in(&root, &["verify", "partitions"]).expect(0).expect_text(&["sound", "8 records"]);
    let answer = inspect_in(&root, &["dump", "--json", "--all", "partitions"]).expect(0);
    assert_eq!(answer.text, fs::read_to_string(root.join("records.jsonl")).unwrap());
}

/// `tests/node/fixtures.rs` describes these directories.
#[test]
fn intents_commit_records_and_redo_records_are_shown() {
    let directory = TempDir::new().unwrap();
    let mut tar = std::process::Command::new("tar");
    assert!(tar.arg("-xzf").arg(root("transactions-1.tar.gz")).current_dir(&directory).status().unwrap().success());
    let root = directory.path().join("transactions-1");
    let run = |arguments: &[&str]| inspect_in(&root, arguments).expect(0);
    run(&["salvage", "standalone", "copy"]);
    for name in ["standalone", "copy"] {
        run(&["verify", name]).expect_text(&["sound", "redo records hold 4 writes"]);
        run(&["dump", name]).expect_text(&["chunk 1 of 1", "\"old\": absent", "\"new\": value \"moved\""]);
    }
    run(&["verify", "member"]).expect_text(&["sound"]);
    run(&["get", "member", "old"]).expect_text(&["intent of batch", "before: value \"moved\"", "after: absent"]);
    run(&["dump", "member"]).expect_text(&["commit record of partition", "committed batch"]);
    let typed = |name: &str, of_type: &str| {
        let mut values = run(&["dump", "--json", name]).lines().into_iter().map(|line| line["value_typed"].clone());
        values.find(|value| value["type"] == of_type).unwrap()
    };
    assert_eq!(typed("standalone", "redo_record")["writes"].as_array().unwrap().len(), 4);
    assert_eq!(typed("member", "commit_record")["entries"][0]["batch"], typed("member", "intent")["batch"]);
    assert_eq!(run(&["get", "--json", "member", "new"]).json()["value_typed"]["after"]["value"], "moved");
}
