//! Truncated and bit-flipped files under a real node: it serves all data, or names the damage and waits for
//! its operator to accept it.
//!
//! Exhaustive damage (every byte, every disk call) is the engine's own test on its faulty disk. Here it is shown
//! that the whole process neither panics nor serves bytes that nobody wrote, and that it says what it found.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use support::directory::{Directory, files_below};
use support::node::{Options, binary};
use support::random::Random;

const KEYS: usize = 400;

fn options(data: &Path) -> Options {
    Options::new(data).cores(1).argument("--hot-log-bytes").argument("32MiB")
}

fn value(number: usize) -> Vec<u8> {
    format!("value-{number}-").repeat(1 + number % 40).into_bytes()
}

/// A directory in which a node was killed after `KEYS` acknowledged writes.
fn written() -> Directory {
    let directory = Directory::new("rot-origin");
    let mut node = options(directory.path()).start();
    let mut client = node.client();
    for number in 0..KEYS {
        client.command(&[b"SET", format!("key-{number}").as_bytes(), &value(number)]).expect_ok();
    }
    node.kill();
    directory
}

fn logs(directory: &Path) -> Vec<PathBuf> {
    let is_log = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "log");
    let files: Vec<PathBuf> = files_below(directory).into_iter().filter(is_log).collect();
    assert!(!files.is_empty(), "no log files below {}", directory.display());
    files
}

/// The file with most written bytes, and where they end (a multiple of 4 KiB).
fn busiest(directory: &Path) -> (PathBuf, u64) {
    let end = |path: &Path| {
        let bytes = std::fs::read(path).expect("a log can be read");
        bytes.chunks(4096).rposition(|block| block.iter().any(|&byte| byte != 0)).map_or(0, |at| (at as u64 + 1) * 4096)
    };
    let all = logs(directory).into_iter().map(|path| (end(&path), path));
    let (end, path) = all.max().expect("there are logs");
    assert!(end > 64 * 1024, "{} holds only {end} bytes", path.display());
    (path, end)
}

/// What became of one damaged directory.
#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    /// It has named the damage, and has not started.
    Refused,
    /// It serves, without this many keys.
    Serves { missing: usize },
}

fn open_damaged(directory: &Directory, what: &str) -> Outcome {
    let mut node = options(directory.path()).spawn();
    let is_ready = |said: String| said.lines().any(|line| line.starts_with("ready "));
    support::wait_until(what, || is_ready(node.said()) || node.has_ended());
    if !is_ready(node.said()) {
        let status = node.wait_exit();
        let said = node.said();
        assert!(status.code().is_some_and(|code| code != 0), "{what}: {status}\n{said}");
        assert!(!said.contains("panicked"), "{what}: a panic:\n{said}");
        assert!(names_damage(&said), "{what}: refused without naming the damage:\n{said}");
        return Outcome::Refused;
    }
    let mut client = node.client();
    let mut missing = 0;
    for number in 0..KEYS {
        let reply = client.command(&[b"GET", format!("key-{number}").as_bytes()]);
        if reply.is_null() || reply.error().is_some() {
            missing += 1;
        } else {
            assert!(reply.bytes() == value(number), "{what}: key-{number} holds {reply}");
        }
    }
    client.words("SET after damage").expect_ok();
    node.expect_alive();
    node.kill();
    // What it serves now it must still serve after the next start.
    let node = options(directory.path()).start();
    assert_eq!(node.client().words("GET after").bytes(), b"damage", "{what}: written after the damage and lost");
    Outcome::Serves { missing }
}

/// Checks that the node serves all keys, or else only after its operator has accepted the damage. Returns the number of
/// keys that are lost.
fn lost_keys(directory: &Directory, what: &str) -> usize {
    if let Outcome::Serves { missing } = open_damaged(directory, what) {
        assert_eq!(missing, 0, "{what}: keys are gone, and the node serves");
        return 0;
    }
    assert_eq!(open_damaged(directory, what), Outcome::Refused, "{what}: a second start");
    let accept = Command::new(binary()).args(["admin", "forget-missing", "--data"]).arg(directory.path()).output();
    let accept = accept.expect("the binary can be started");
    assert!(accept.status.success() && accept.stdout.starts_with(b"given up: "), "{what}: {accept:?}");
    let Outcome::Serves { missing } = open_damaged(directory, what) else { panic!("{what}: it was accepted") };
    missing
}

fn names_damage(said: &str) -> bool {
    let said = said.to_lowercase();
    ["corrupt", "damage", "torn", "checksum", "truncated", "bad frame", "suspect", "node.meta has", "bytes are there"]
        .iter()
        .any(|word| said.contains(word))
}

/// A flipped bit inside acknowledged frames is noticed and named, wherever it is.
#[test]
#[ignore = "slow"]
fn flipped_bits_are_named() {
    let seed = Random::seed_from_environment();
    eprintln!("ANNULUS_SEED={seed}");
    let mut random = Random::new(seed);
    let origin = written();
    let (path, end) = busiest(origin.path());
    let relative = path.strip_prefix(origin.path()).expect("below it").to_path_buf();
    let mut lost = 0;
    for round in 0..12 {
        let copy = origin.duplicate("rot-flip");
        let file = OpenOptions::new().read(true).write(true).open(copy.path().join(&relative)).expect("the copy");
        // Not the last frames: after a crash, a bad last one is a torn write.
        // Not padding either, which is zero and which nothing covers.
        let mut byte = [0];
        let mut offset = 0;
        while byte[0] == 0 {
            offset = random.below(end - 16 * 4096);
            file.read_exact_at(&mut byte, offset).expect("inside the file");
        }
        byte[0] ^= 1 << random.below(8);
        file.write_all_at(&byte, offset).expect("inside the file");
        lost += lost_keys(&copy, &format!("round {round}, bit at {offset} of {}", relative.display()));
    }
    assert!(lost > 0, "no flipped bit has cost a key");
}

#[test]
fn a_flipped_bit_in_the_last_write_is_named_after_a_stop_or_an_idle_second() {
    for is_stopped in [true, false] {
        let directory = Directory::new("rot-last");
        let mut node = options(directory.path()).start();
        let mut client = node.client();
        client.words("SET k old").expect_ok();
        client.command(&[b"SET", b"k", &[b'v'; 2000]]).expect_ok();
        let (path, at) = crate::scrub::record_below(directory.path().into());
        let file = OpenOptions::new().read(true).write(true).open(path).unwrap();
        if is_stopped {
            node.stop();
        } else {
            let mut next_block = [0; 4096];
            support::wait_until("an empty frame", || {
                file.read_exact_at(&mut next_block, at.next_multiple_of(4096)).unwrap();
                next_block != [0; 4096]
            });
            node.kill();
        }
        file.write_all_at(b"V", at).unwrap();
        let (status, said) = options(directory.path()).start_refused();
        assert!(status.code() == Some(3) && said.contains("forget-missing"), "{said}");
    }
}

/// A segment cut anywhere: a prefix of the writes, or named damage; never a panic, never foreign bytes.
#[test]
#[ignore = "slow"]
fn truncated_segments_give_a_prefix() {
    let seed = Random::seed_from_environment();
    eprintln!("ANNULUS_SEED={seed}");
    let mut random = Random::new(seed);
    let origin = written();
    let (path, end) = busiest(origin.path());
    let relative = path.strip_prefix(origin.path()).expect("below it").to_path_buf();
    for round in 0..8 {
        let copy = origin.duplicate("rot-cut");
        let length = match round {
            0 => 0,
            1 => 4096,
            2 => end,
            3 => 100,
            _ => random.below(end),
        };
        let file = OpenOptions::new().write(true).open(copy.path().join(&relative)).expect("the copy");
        file.set_len(length).expect("a file can be cut");
        let what = format!("round {round}, cut at {length} of {}", relative.display());
        let lost = lost_keys(&copy, &what);
        assert!(length < end || lost == 0, "nothing was cut off, and {lost} keys are gone");
    }
}

/// Every other file of the directory, damaged in turn: refused by name or served whole.
#[test]
#[ignore = "slow"]
fn damaged_metadata_is_named() {
    let origin = written();
    let metadata: Vec<PathBuf> = files_below(origin.path())
        .into_iter()
        .filter(|path| path.extension().is_none_or(|extension| extension != "log"))
        .collect();
    let mut checked = 0;
    for path in metadata {
        let relative = path.strip_prefix(origin.path()).expect("below it").to_path_buf();
        let length = std::fs::metadata(&path).expect("a file").len();
        if length == 0 {
            continue;
        }
        for damage in ["flip", "cut", "empty"] {
            let copy = origin.duplicate("rot-meta");
            let file = OpenOptions::new().read(true).write(true).open(copy.path().join(&relative)).expect("the copy");
            match damage {
                "flip" => {
                    let mut byte = [0];
                    file.read_exact_at(&mut byte, length / 3).expect("inside the file");
                    file.write_all_at(&[byte[0] ^ 0x10], length / 3).expect("inside the file");
                }
                "cut" => file.set_len(length / 2).expect("a file can be cut"),
                _ => file.set_len(0).expect("a file can be cut"),
            }
            let what = format!("{damage} {}", relative.display());
            let outcome = open_damaged(&copy, &what);
            eprintln!("{what}: {outcome:?}");
            assert!(matches!(outcome, Outcome::Refused | Outcome::Serves { missing: 0 }), "{what}: {outcome:?}");
            checked += 1;
        }
    }
    assert!(checked > 0, "the directory holds nothing but logs");
}
