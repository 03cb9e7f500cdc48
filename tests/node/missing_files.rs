//! Missing data files: a node reports them, both at startup and while it runs.

use rustix::process::Signal;
use std::path::{Path, PathBuf};
use std::process::Command;
use support::directory::{Directory, files_below};
use support::node::{Options, binary};
use support::wait_until;

fn options(data: &Path) -> Options {
    Options::new(data).cores(1).argument("--hot-log-bytes").argument("32MiB")
}

fn log(data: &Path) -> PathBuf {
    let is_log = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "log");
    files_below(data).into_iter().find(is_log).expect("a node has a log")
}

#[test]
fn a_node_on_its_own_does_not_start_without_them_unless_told() {
    let directory = Directory::new("missing-start");
    let data = directory.path().join("data");
    let forget = || {
        let run = Command::new(binary()).args(["admin", "forget-missing", "--data"]).arg(&data).output();
        let output = run.expect("the binary can be started");
        (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    };
    for ends_in_order in [true, false] {
        let mut node = options(&data).start();
        node.client().words("SET a 1").expect_ok();
        if ends_in_order {
            node.stop()
        } else {
            node.kill()
        }
        let (log, away) = (log(&data), directory.path().join("away"));
        std::fs::rename(&log, &away).expect("our own file");
        let (status, said) = options(&data).start_refused();
        let name = log.strip_prefix(&data).expect("it is below").display().to_string();
        assert!(status.code() == Some(3) && said.contains(&name) && said.contains("forget-missing"), "{said}");
        std::fs::rename(&away, &log).expect("our own file");
        let mut node = options(&data).start();
        assert_eq!(node.client().words("GET a").bytes(), b"1", "everything is there when the file is");
        node.stop();
    }
    assert!(forget().1.contains("nothing was changed"));
    std::fs::remove_dir_all(log(&data).parent().expect("a directory")).expect("our own directory");
    let (is_done, text) = forget();
    assert!(is_done && text.starts_with("given up: ") && text.contains("log-"), "{text}");
    let mut node = options(&data).start();
    assert!(node.client().words("GET a").is_null());
    assert!(node.said().contains("a new incarnation"), "it does not stamp again what it has forgotten");
    node.client().words("SET a 2").expect_ok();
    node.stop();
}

/// Its log is moved to one of the new number of cores, and the old one goes.
#[test]
fn another_number_of_cores_is_no_loss() {
    let directory = Directory::new("missing-cores");
    let data = directory.path().join("data");
    let mut node = options(&data).start();
    node.client().words("SET a 1").expect_ok();
    let before = log(&data).strip_prefix(&data).expect("it is below").display().to_string();
    node.stop();
    let mut node = options(&data).cores(2).start();
    let listed = std::fs::read_to_string(data.join("inventory")).expect("a node lists its files");
    let last = listed.lines().rfind(|line| line.ends_with(&before)).expect("the old log was there at the start");
    assert!(last.contains(" - - "), "it is listed and gone: {last}");
    assert_eq!(node.client().words("GET a").bytes(), b"1");
    node.stop();
    options(&data).cores(2).start().stop();
}

#[test]
fn a_node_whose_files_are_removed_takes_no_more_writes() {
    let directory = Directory::new("missing-running");
    let data = directory.path().join("data");
    let mut node = options(&data).start();
    let mut client = node.client();
    client.words("SET a 1").expect_ok();
    std::fs::remove_dir_all(&data).expect("our own directory");
    wait_until("writes to be refused", || {
        client.words("SET b 1").error().is_some_and(|error| error.contains("MISCONF"))
    });
    assert_eq!(client.words("GET a").bytes(), b"1");
    wait_until("the log to tell why", || node.said().contains("was removed under the running node"));
    node.expect_alive();
}

#[test]
fn a_node_that_takes_no_more_writes_exits_with_an_error() {
    let directory = Directory::new("missing-exit");
    let data = directory.path().join("data");
    let mut node = options(&data).start();
    let mut client = node.client();
    client.words("SET a 1").expect_ok();
    std::fs::remove_file(log(&data)).expect("our own file");
    wait_until("writes to be refused", || client.words("SET b 1").error().is_some());
    node.signal(Signal::TERM);
    assert_eq!(node.wait_exit().code(), Some(1), "{}", node.said());
}

#[test]
fn a_standalone_node_does_not_start_without_its_keyspaces() {
    let directory = Directory::new("missing-members");
    let data = directory.path().join("data");
    let mut node = options(&data).start();
    assert_eq!(node.client().words("DYN.ADMIN KEYSPACE SET s: ttl 1h").error(), None);
    node.stop();
    let (members, whole) = (data.join("members"), std::fs::read(data.join("members")).expect("it has the keyspace"));
    let expect_refusal = || {
        let (status, said) = options(&data).start_refused();
        assert!(status.code() == Some(3) && said.contains("members") && said.contains("forget-missing"), "{said}");
    };
    std::fs::write(&members, [&whole[..whole.len() - 1], &[!whole[whole.len() - 1]]].concat()).expect("our own file");
    expect_refusal();
    std::fs::remove_file(&members).expect("our own file");
    expect_refusal();

    std::fs::write(&members, whole).expect("our own file");
    let mut node = options(&data).start();
    node.client().words("SET s:1 v").expect_ok();
    assert!(node.client().words("TTL s:1").integer() > 0);
    std::fs::remove_file(&members).expect("our own file");
    assert!(node.client().words("DYN.ADMIN KEYSPACE SET t: ttl 1h").error().is_some(), "it would drop `s:`");
    node.kill();

    let forgotten = Command::new(binary()).args(["admin", "forget-missing", "--data"]).arg(&data).output();
    assert!(forgotten.expect("the binary can be started").stdout.starts_with(b"given up: members\n"));
    assert!(!data.join("accepted-damage").exists(), "no damage of records is accepted with it");
    let mut node = options(&data).start();
    assert_eq!(node.client().words("GET s:1").bytes(), b"v");
    node.stop();
}

#[test]
fn missing_keyspaces_are_noticed_with_memory_durability_and_after_a_restore() {
    let directory = Directory::new("missing-members-elsewhere");
    let [memory, durable, snapshot, restored] =
        ["memory", "durable", "snapshot", "restored"].map(|name| directory.path().join(name));
    let mut node = options(&memory).durability("memory").start();
    assert_eq!(node.client().words("DYN.ADMIN KEYSPACE SET s: ttl 1h").error(), None);
    node.kill();
    let mut node = options(&durable).start();
    assert_eq!(node.client().words("DYN.ADMIN KEYSPACE SET s: ttl 1h").error(), None);
    assert_eq!(node.client().words(&format!("DYN.ADMIN SNAPSHOT {}", snapshot.display())).error(), None);
    node.stop();
    let restore =
        Command::new(binary()).args(["admin", "restore"]).arg(&snapshot).arg("--data").arg(&restored).output();
    assert!(restore.expect("the binary can be started").status.success());
    for (data, durability) in [(&memory, "memory"), (&restored, "sync")] {
        std::fs::remove_file(data.join("members")).expect("our own file");
        let (status, said) = options(data).durability(durability).start_refused();
        assert!(status.code() == Some(3) && said.contains("members") && said.contains("forget-missing"), "{said}");
        let forgotten = Command::new(binary()).args(["admin", "forget-missing", "--data"]).arg(data).output();
        assert!(forgotten.expect("the binary can be started").stdout.starts_with(b"given up: members\n"));
        options(data).durability(durability).start().stop();
    }
}
