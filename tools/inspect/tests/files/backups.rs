//! Directories of backups. `tests/node/backup.rs` describes the fixtures.

use std::fs;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::*;

#[test]
fn each_run_is_listed_and_has_its_own_values() {
    for root in ["backup-1", "backup-2"].map(fixture) {
        let run = |line: &str| inspect_in(&root, &Vec::from_iter(line.split(' ')));
        run("verify .").expect(0).expect_text(&["sound; 2 runs", "8 readable keys"]);
        run("ls .").expect(0).expect_text(&["keyspace \"cart:\"", "  user app\n"]);
        let listing = run("ls --json .").expect(0).json();
        let first = listing["runs"][0]["run"].as_str().unwrap();
        assert_eq!(run("get --raw . kept").expect(0).text, "new");
        assert_eq!(run(&format!("get --raw --run {first} . kept")).expect(0).text, "old");
        run("get --database 3 . kept").expect(0).expect_text(&["set, 1 element\n    \"other\""]);
        run("get . siblings").expect(0).expect_text(&["\"one\"", "\"two\"", "expires 2100"]);
        let jobs: Value = (1000..3000).map(|number| format!("job{number}")).chain(["last".to_owned()]).collect();
        assert_eq!(run("get --json . queue").expect(0).json()["values"][0]["elements"], jobs);
        assert_eq!(run("dump --json .").expect(0).lines().len(), 8);
        assert_eq!(
            run("dump --json --elements --prefix cart: .").json()["values"][0]["elements"],
            json!([["tea", "2"]])
        );
        assert_eq!(run("space --json .").expect(0).json()["largest"][0]["key"], "board");
        for refused in ["get . deleted", "get --raw . siblings", "dump --run x .", "dump --all .", "merkle ."] {
            run(refused).expect(1);
        }
    }
}

#[test]
fn streams_and_field_expiries_are_shown() {
    let run = |arguments: &[&str]| inspect_in(&fixture("backup-3"), arguments).expect(0);
    run(&["dump", "--elements", "."]).expect_text(&["100-0 \"f\"", "owned by \"ann\"", ", expires 2100-"]);
    let stream = &run(&["get", "--json", ".", "s"]).json()["values"][0];
    assert_eq!(stream["count"], stream["elements"].as_array().unwrap().len());
}

#[test]
fn the_list_has_the_time_of_a_cut() {
    let cut_ms =
        |name| inspect_in(&fixture(name), &["ls", "--json", "."]).expect(0).json()["runs"][0]["cut_ms"].as_u64();
    assert_eq!([cut_ms("backup-3").is_some(), cut_ms("backup-4").is_some()], [false, true]);
}

#[test]
fn a_delta_is_listed_with_its_base_and_is_read_like_any_run() {
    let run = |arguments: &[&str]| inspect_in(&fixture("backup-5"), arguments).expect(0).json();
    let runs = run(&["ls", "--json", "."])["runs"].as_array().unwrap().clone();
    assert_eq!(runs.last().unwrap()["base"], runs[0]["run"]);
    assert_eq!(run(&["verify", "--json", "."])["keys"], 8);
}

#[test]
fn each_damaged_or_missing_object_is_named() {
    let objects = contents(&fixture("backup-3"));
    for (damaged, _) in &objects {
        let directory = TempDir::new().unwrap();
        let root = directory.path();
        for (path, bytes) in &objects {
            fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
            fs::write(root.join(path), bytes).unwrap();
        }
        flip(&root.join(damaged), 9);
        inspect_in(root, &["verify", "."]).expect(2).expect_text(&[text(damaged), "1 damaged", "incomplete"]);
        for arguments in [&["dump", "."][..], &["space", "."], &["get", ".", "s"]] {
            inspect_in(root, arguments).expect(2).expect_error(&[text(damaged), "wrong checksum"]);
        }
        fs::remove_file(root.join(damaged)).unwrap();
        inspect_in(root, &["verify", "."]).expect(if damaged.starts_with("runs") { 1 } else { 2 });
    }
}
