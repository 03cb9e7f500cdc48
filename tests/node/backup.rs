//! Backups of real nodes to a directory and to an S3 server, and `annulus import --backup`.

mod bucket;
mod credentials;
mod cuts;
mod failed_restore;
mod going_back;
mod mock;

use std::io::Write as _;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::process::{Command, Output};

use rustix::process::Signal;
use support::directory::{Directory, files_below};
use support::figures::{Figures, fields};
use support::node::{Node, Options, binary};
use support::resp::{Client, Reply};
use support::s3_server::S3Server;
use support::wait_until;

use crate::relayed_cluster::Cluster;

const IN_2100_MS: i64 = 4_102_444_800_000;

fn annulus(port: u16, words: &str) -> Output {
    let mut command = Command::new(binary());
    command.args(words.split_whitespace()).args(["--endpoint", &format!("127.0.0.1:{port}")]);
    command.env_remove("ANNULUS_PASSWORD").output().expect("it starts")
}

pub(crate) fn succeeds(port: u16, words: &str) -> String {
    let output = annulus(port, words);
    assert!(output.status.success(), "{words}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

pub(crate) fn fails(port: u16, words: &str) -> String {
    let output = annulus(port, words);
    assert!(!output.status.success(), "{words}: {output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// A node with few partitions, since each one with keys is two objects in a run.
fn with_flags(options: Options, directory: &Path, flags: &str) -> Options {
    let configuration = directory.join("annulus.toml");
    std::fs::write(&configuration, "partitions = 16\n").expect("it can be written");
    let options = options.argument("--config").argument(&configuration.to_string_lossy());
    flags.split_whitespace().fold(options, Options::argument)
}

pub(crate) fn start(directory: &Directory, name: &str, flags: &str) -> Node {
    with_flags(Options::new(&directory.path().join(name)), directory.path(), flags).start()
}

fn ask(client: &mut Client, line: &str) -> Reply {
    let reply = client.words(line);
    assert_eq!(reply.error(), None, "{}", &line[..line.len().min(60)]);
    reply
}

fn strings(reply: &Reply) -> Vec<String> {
    reply.items().iter().map(|item| String::from_utf8_lossy(item.bytes()).into_owned()).collect()
}

/// Makes a run, and returns its name.
fn back_up(client: &mut Client) -> String {
    String::from_utf8_lossy(fields(&ask(client, "DYN.ADMIN BACKUP NOW"))["run"].bytes()).into_owned()
}

fn numbers(form: impl Fn(usize) -> String) -> String {
    (0..3000).map(form).collect::<Vec<_>>().join(" ")
}

/// Writes the first part of the contents that the fixture `backup-1` has too.
fn write_first_part(client: &mut Client) {
    let context = strings(&ask(client, "DYN.GET siblings")).remove(0);
    for line in [
        "DYN.ADMIN KEYSPACE SET cart: preset cart",
        "DYN.ADMIN KEYSPACE SET session: ttl 1h",
        "ACL SETUSER app on >secret ~cart:* +@all",
        "MSET kept old deleted soon session:persistent 1",
        "PERSIST session:persistent",
        "HSET cart:ann tea 2",
        &format!("SET expiring 1 PXAT {IN_2100_MS}"),
        &format!("DYN.PUT siblings one CONTEXT {context} PXAT {IN_2100_MS}"),
        &format!("DYN.PUT siblings two CONTEXT {context}"),
        &format!("RPUSH queue {}", numbers(|number| format!("job{number}"))),
        &format!("ZADD board {}", numbers(|number| format!("{number} player{number}"))),
        "SELECT 3",
        "SADD kept other",
        "SELECT 0",
    ] {
        ask(client, line);
    }
}

fn write_second_part(client: &mut Client) {
    for line in ["SET kept new", "DEL deleted", "LPOP queue 1000", "RPUSH queue last", "ZADD board -1 player7"] {
        ask(client, line);
    }
}

fn assert_both_parts(client: &mut Client) {
    let keys = ["board", "cart:ann", "expiring", "kept", "queue", "session:persistent", "siblings"];
    wait_until("all keys", || {
        let mut found = strings(&ask(client, "KEYS *"));
        found.sort();
        found == keys
    });
    assert_eq!((ask(client, "GET kept").bytes(), ask(client, "HGET cart:ann tea").bytes()), (&b"new"[..], &b"2"[..]));
    for (key, expiry) in [("expiring", IN_2100_MS), ("session:persistent", -1), ("siblings", -1)] {
        assert_eq!(ask(client, &format!("PEXPIRETIME {key}")).integer(), expiry, "{key}");
    }
    assert_eq!(strings(&ask(client, "DYN.GET siblings"))[1..], ["two", "one"]);
    let jobs = (1000..3000).map(|number| format!("job{number}")).chain(["last".to_owned()]);
    assert!(strings(&ask(client, "LRANGE queue 0 -1")).into_iter().eq(jobs));
    let players =
        [7].into_iter().chain((0..3000).filter(|number| *number != 7)).map(|number| format!("player{number}"));
    assert!(strings(&ask(client, "ZRANGE board 0 -1")).into_iter().eq(players));
    assert_eq!(fields(&ask(client, "DYN.KEYSPACE cart:ann"))["conflicts"].bytes(), b"merge");
    ask(client, "SELECT 3");
    assert_eq!(strings(&ask(client, "SMEMBERS kept")), ["other"]);
    ask(client, "AUTH app secret");
    assert!(client.words("GET kept").error().is_some_and(|text| text.starts_with("NOPERM")));
}

#[test]
#[ignore = "needs an S3 server: `cargo xtask ci --full` runs it"]
fn a_backup_of_three_nodes_in_s3_restores_into_one_and_into_five() {
    let directory = Directory::new("backup-s3");
    let Some(server) = S3Server::start(directory.path()) else { return };
    let access = format!("--backup-endpoint {} --backup-credentials-file {}", server.url, server.credentials.display());
    let flags = format!("--backup-to s3://bucket/shop --backup-every never {access}");
    let mut cluster = Cluster::start_with("backup", 3, |options, cluster| with_flags(options, cluster.path(), &flags));
    cluster.wait_members(&[0, 1, 2], 3, 3);
    write_first_part(&mut cluster.client(0));
    let first = back_up(&mut cluster.client(1));
    write_second_part(&mut cluster.client(0));
    cluster.kill(1);
    back_up(&mut cluster.client(2));
    assert!(succeeds(cluster.places[0].port, "admin backup verify").contains("keys_of_newest"));

    let restore = format!("import --backup s3://bucket/shop {access}");
    let one = start(&directory, "one", "");
    succeeds(one.port, &restore);
    assert_both_parts(&mut one.client());
    assert!(fails(one.port, &restore).contains("has keys already"));
    succeeds(one.port, &format!("{restore} --verify-only"));
    ask(&mut one.client(), "DYN.ADMIN KEYSPACE SET kept ttl 1ms");
    ask(&mut one.client(), "DYN.ADMIN KEYSPACE SET siblings ttl 1ms");
    succeeds(one.port, &format!("{restore} --at {first} --match [ks]*[ts] --db 0 --replace"));
    assert_eq!(ask(&mut one.client(), "PTTL kept").integer(), -1);
    assert_eq!(strings(&ask(&mut one.client(), "DYN.GET siblings"))[1..], ["two", "one"]);
    assert_eq!(strings(&ask(&mut one.client(), "MGET kept session:persistent")), ["old", "1"]);
    assert!(ask(&mut one.client(), "GET deleted").is_null());
    drop((cluster, one));

    let five = Cluster::start("backup-five", 5);
    succeeds(five.places[4].port, &restore);
    assert_both_parts(&mut five.client(0));

    std::fs::write(&server.credentials, "aws_access_key_id = id\naws_secret_access_key = a-wrong-secret\n").unwrap();
    let error = fails(five.places[0].port, &restore);
    assert!(error.contains("403") && !error.contains("a-wrong-secret"), "{error}");
}

#[test]
#[ignore = "slow"]
fn a_run_has_the_users_that_a_majority_without_its_node_has_acknowledged() {
    let directory = Directory::new("backup-users");
    let place = directory.path().display().to_string();
    let flags = format!("--backup-to {place} --backup-every never");
    let mut cluster = Cluster::start_with("users", 3, |options, cluster| with_flags(options, cluster.path(), &flags));
    cluster.wait_members(&[0, 1, 2], 3, 3);
    let mut late = cluster.client(2);
    for round in 0..5 {
        // The node finds the change and the command at the same moment.
        cluster.node(2).signal(Signal::STOP);
        ask(&mut cluster.client(0), &format!("ACL SETUSER user{round} on >password"));
        late.send(b"DYN.ADMIN BACKUP NOW\r\n").unwrap();
        cluster.node(2).signal(Signal::CONT);
        assert_eq!(late.read_reply().unwrap().error(), None);

        let target = Directory::new("backup-users-restored");
        let restored = start(&target, "data", "");
        succeeds(restored.port, &format!("import --backup {place}"));
        ask(&mut restored.client(), &format!("AUTH user{round} password"));
    }
}

#[test]
#[ignore = "slow"]
fn runs_follow_the_schedule_and_another_member_takes_over() {
    let directory = Directory::new("backup-schedule");
    let flags = format!("--backup-to {} --backup-every 1s --backup-keep 1d", directory.path().display());
    let mut cluster =
        Cluster::start_with("schedule", 3, |options, cluster| with_flags(options, cluster.path(), &flags));
    cluster.wait_members(&[0, 1, 2], 3, 3);
    let newest_has = |client: &mut Client, keys| {
        ask(client, "DYN.ADMIN BACKUP LIST").items().last().is_some_and(|run| fields(run)["keys"].integer() == keys)
    };
    // The backup's own connections need no login, whatever becomes of the user `default`.
    ask(&mut cluster.client(0), "ACL SETUSER default -dyn.backup");
    ask(&mut cluster.client(0), "SET one 1");
    wait_until("a scheduled run", || newest_has(&mut cluster.client(0), 1));
    let uploaded = |node: &usize| Figures::of(&mut cluster.client(*node)).get("backup_uploaded_bytes");
    wait_until("the metrics", || (0..3).any(|node| uploaded(&node) > 0));
    let runner = (0..3).max_by_key(uploaded).unwrap();
    cluster.kill(runner);
    let mut client = cluster.client((runner + 1) % 3);
    wait_until("a write", || client.words("SET two 2").error().is_none());
    wait_until("a run of another member", || newest_has(&mut client, 2));
}

#[test]
fn damage_and_a_wrong_place_fail_only_the_backup() {
    let directory = Directory::new("backup-damage");
    let place = directory.path().join("place");
    let flags = format!("--backup-to {} --backup-every never", place.display());
    let node = start(&directory, "node", &flags);
    ask(&mut node.client(), "MSET a 1 b 2 c 3");
    assert!(fails(node.port, "admin backup now").contains("it is no directory: create or mount it"));
    std::fs::create_dir(&place).unwrap();
    assert!(fails(node.port, "admin backup verify").contains("has no backup"));
    succeeds(node.port, "admin backup now");
    wait_until("the metrics", || Figures::of(&mut node.client()).get("backups_failed") == 1);

    let other = start(&directory, "other", &flags);
    assert!(fails(other.port, "admin backup now").contains("the backups of another cluster"));
    let restore = format!("import --backup {}", place.display());
    assert!(fails(other.port, &format!("{restore} --at 2020-01-01T00:00:00Z")).contains("the oldest run began"));

    let object =
        files_below(&place).into_iter().filter(|file| file.extension().is_some_and(|it| it == "0")).max().unwrap();
    let mut bytes = std::fs::read(&object).unwrap();
    bytes[20] ^= 1;
    std::fs::write(&object, bytes).unwrap();
    let fault = format!("the object {} has a wrong checksum", object.strip_prefix(&place).unwrap().display());
    assert!(fails(node.port, "admin backup verify").contains(&fault));
    assert!(fails(other.port, &restore).contains(&fault));
    assert_eq!(ask(&mut other.client(), "DBSIZE").integer(), 0);
    let salvaged = annulus(other.port, &format!("{restore} --skip-damaged"));
    let report = String::from_utf8_lossy(&salvaged.stdout);
    assert!(salvaged.status.code() == Some(1) && report.contains("1 of 1 keys are lost"), "{salvaged:?}");
    assert_eq!(ask(&mut other.client(), "DBSIZE").integer(), 2);
    succeeds(node.port, "admin backup now");
    assert!(succeeds(other.port, &format!("{restore} --replace")).contains("imported 3 keys"));
    assert!(fails(node.port, "admin backup verify").contains("the newest run needs none of them"));

    ask(&mut other.client(), "FLUSHALL");
    succeeds(other.port, "admin backup now --force");
    assert!(fails(other.port, &restore).contains("has 3 keys: choose one with --at"));
    std::fs::write(files_below(&place.join("runs")).into_iter().min().unwrap(), "damaged").unwrap();
    let list = annulus(other.port, "admin backup list");
    assert!(
        list.status.code() == Some(1) && String::from_utf8_lossy(&list.stdout).contains("wrong checksum"),
        "{list:?}"
    );
}

#[test]
fn an_unmounted_directory_is_noticed_after_a_restart_and_is_read_without_a_node() {
    let directory = Directory::new("backup-unmounted");
    let [place, moved] = ["place", "moved"].map(|name| directory.path().join(name));
    let flags = format!("--backup-to {} --backup-every never", place.display());
    std::fs::create_dir(&place).unwrap();
    let mut node = start(&directory, "node", &flags);
    ask(&mut node.client(), "SET a 1");
    let run = back_up(&mut node.client());
    node.stop();
    std::fs::rename(&place, &moved).and_then(|()| std::fs::create_dir(&place)).unwrap();
    for (words, text) in [
        ("admin backup list --backup moved", &run[..]),
        ("admin backup verify --backup moved --json", "\"keys_of_newest\":1"),
        ("check --data node --backup-to moved", "is writable; its newest run"),
        (&format!("check --data node {flags}"), "has lost its backups"),
    ] {
        let output = Command::new(binary()).args(words.split(' ')).current_dir(directory.path()).output().unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains(text), "{words}: {output:?}");
    }
    let node = start(&directory, "node", &flags);
    wait_until("the metric", || Figures::of(&mut node.client()).get("backup_failing") == 1);
    assert!(succeeds(node.port, "admin status").contains("has lost its backups"));
    assert!(fails(node.port, "admin backup now").contains("has lost its backups") && files_below(&place).is_empty());
    succeeds(node.port, "admin backup now --force");
    assert!(!succeeds(node.port, "admin status").contains("Backups fail"));
}

#[test]
fn a_node_that_is_restored_from_a_snapshot_takes_the_originals_backups_over_only_by_force() {
    for is_member in [false, true] {
        let directory = Directory::new("backup-drill");
        let [place, snapshot, secret] = ["place", "snapshot", "secret"].map(|name| directory.path().join(name));
        std::fs::create_dir(&place).unwrap();
        let mut file = std::fs::File::options().write(true).create_new(true).mode(0o600).open(&secret).unwrap();
        file.write_all(b"a secret of the drill's cluster").unwrap();
        let start_as = |name: &str| {
            let flags = format!("--backup-to {} --backup-every never", place.display());
            let cluster = format!(" --cluster {name} --secret-file {}", secret.display());
            start(&directory, name, &(flags + if is_member { &cluster } else { "" }))
        };
        let original = start_as("original");
        succeeds(original.port, &format!("admin snapshot {}", snapshot.display()));
        back_up(&mut original.client());
        let restore = ["admin", "restore", "snapshot", "--data", "drill", "--cluster", "drill"];
        let restore = &restore[..if is_member { 7 } else { 5 }];
        let output = Command::new(binary()).args(restore).current_dir(directory.path()).output().unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains("another --backup-to"), "{output:?}");

        let drill = start_as("drill");
        assert!(fails(drill.port, "admin backup now").contains("the backups of another cluster"));
        succeeds(original.port, "admin backup now");
        succeeds(drill.port, "admin backup now --force");
        succeeds(drill.port, "admin backup now");
        assert!(fails(original.port, "admin backup now").contains("the backups of another cluster"));
    }
}

#[test]
fn a_string_that_the_target_cannot_take_is_found_before_anything_is_written() {
    let directory = Directory::new("backup-large-string");
    let path = directory.path().display();
    let node = start(&directory, "node", &format!("--backup-to {path} --backup-every never"));
    ask(&mut node.client(), &format!("MSET large {} small 1", "v".repeat((1 << 20) + 1)));
    succeeds(node.port, "admin backup now");
    let other = start(&directory, "other", "");
    ask(&mut other.client(), "CONFIG SET proto-max-bulk-len 1mb");
    assert!(fails(other.port, &format!("import --backup {path} --dry-run")).contains("--skip-unsupported"));
    assert!(succeeds(other.port, &format!("import --backup {path} --skip-unsupported")).contains("large"));
    assert_eq!(strings(&ask(&mut other.client(), "KEYS *")), ["small"]);
}

#[test]
fn a_lost_manifest_fails_verify_and_the_restore_but_an_unfinished_run_does_not() {
    let directory = Directory::new("backup-lost-manifest");
    let path = directory.path().display();
    let node = start(&directory, "node", &format!("--backup-to {path} --backup-every never"));
    let [older, newest] = ["SET a 1", "SET b 2"].map(|write| {
        ask(&mut node.client(), write);
        back_up(&mut node.client())
    });
    let (manifest, checkpoints) = (directory.path().join("runs").join(&newest), directory.path().join("checkpoints"));
    std::fs::create_dir_all(&checkpoints).unwrap();
    std::fs::rename(manifest, checkpoints.join(&newest)).unwrap();
    succeeds(node.port, "admin backup verify");
    std::fs::remove_file(checkpoints.join(&newest)).unwrap();
    assert!(fails(node.port, "admin backup verify").contains(&format!("runs/{newest} is missing")));
    let restore = format!("import --backup {path} --replace");
    assert!(fails(node.port, &restore).contains(&format!("--at {older}")));
    assert_eq!(annulus(node.port, &format!("{restore} --skip-damaged")).status.code(), Some(1));
    succeeds(node.port, &format!("{restore} --at {older}"));
    back_up(&mut node.client());
    succeeds(node.port, "admin backup verify");
}

#[test]
fn a_dry_run_counts_the_keyspaces_of_the_run_and_the_target() {
    let directory = Directory::new("backup-many-keyspaces");
    let path = directory.path().display();
    let node = start(&directory, "node", &format!("--backup-to {path} --backup-every never"));
    let mut client = node.client();
    ask(&mut client, "DYN.ADMIN KEYSPACE SET 0: preset cart");
    back_up(&mut client);
    (1..64).for_each(|number| _ = ask(&mut client, &format!("DYN.ADMIN KEYSPACE SET {number}: preset cart")));
    let dry_run = format!("import --backup {path} --dry-run");
    succeeds(node.port, &dry_run);
    ask(&mut client, "DYN.ADMIN KEYSPACE DROP 0:");
    ask(&mut client, "DYN.ADMIN KEYSPACE SET 64: preset cart");
    assert!(fails(node.port, &dry_run).contains("65 keyspaces"));
    succeeds(node.port, &format!("{dry_run} --keys-only"));
}

/// Sends the command with the longest last argument that the node takes.
fn write_longest(client: &mut Client, head: &str, bytes_max: usize) {
    let is_taken = |bytes: &usize| client.words(&format!("{head} {}", "v".repeat(*bytes))).error().is_none();
    let longest = (bytes_max - 100..=bytes_max).rev().find(is_taken);
    assert!(longest.is_some_and(|bytes| bytes < bytes_max), "{head}: the longest is {longest:?}");
}

#[test]
#[ignore = "slow"]
fn the_largest_elements_and_carts_that_a_node_stores_are_restored_twice() {
    const LIMIT: usize = 1 << 20;
    let directory = Directory::new("backup-largest-values");
    let path = directory.path().display();
    let source = start(&directory, "source", &format!("--backup-to {path} --backup-every never"));
    let target = start(&directory, "target", "");
    for node in [&source, &target] {
        ask(&mut node.client(), &format!("CONFIG SET proto-max-bulk-len {LIMIT}"));
    }
    let mut client = source.client();
    ask(&mut client, "DYN.ADMIN KEYSPACE SET cart: preset cart");
    let expiring = format!("HSETEX expiring PXAT {IN_2100_MS} FIELDS 1 f");
    for head in ["RPUSH list", "SADD set", "HSET hash f", "ZADD zset 1", &expiring, "HSET cart:one f"] {
        write_longest(&mut client, head, LIMIT);
    }
    for line in ["LPUSH list a", "SADD set a", "HSET hash a 1", "ZADD zset 2 a 3 b 4 c"] {
        ask(&mut client, line);
    }
    for (add, value) in [("HSET cart:hash", " v"), ("SADD cart:set", "")] {
        let mut next = 0;
        for count in [100, 10, 1] {
            let elements =
                |first: usize| (first..first + count).map(|at| format!(" {at:0200}{value}")).collect::<String>();
            while client.words(&format!("{add}{}", elements(next))).error().is_none() {
                next += count;
            }
        }
        assert!(next > 4_000, "{add}: {next} elements fill it");
    }
    back_up(&mut client);
    for _ in 0..2 {
        succeeds(target.port, &format!("import --backup {path} --replace"));
        succeeds(target.port, &format!("import --backup {path} --verify-only"));
    }
}

#[test]
fn a_damaged_record_is_reported_and_stops_no_other_key() {
    let directory = Directory::new("backup-record");
    let (path, value) = (directory.path().display(), "v".repeat(2000));
    let flags = format!("--backup-to {path} --backup-every never");
    let mut node = start(&directory, "node", &flags);
    ask(&mut node.client(), &format!("MSET victim {value} other 1"));
    // After a start the record is not in memory.
    node.stop();
    let node = start(&directory, "node", &flags);
    let (file, at) = crate::scrub::record_below(directory.path().join("node"));
    std::fs::File::options().write(true).open(file).and_then(|file| file.write_all_at(b"V", at)).unwrap();
    assert!(node.client().words("KEYS *").error().is_some_and(|text| text.contains("cannot read a record")));
    assert!(fails(node.port, &format!("export {path}/all.rdb")).contains("cannot read a record"));
    assert!(succeeds(node.port, &format!("export {path}/all.rdb --allow-stale")).contains("exported 1 keys"));
    assert!(fails(node.port, "admin backup now").contains("has all keys but 1"));
    let other = start(&directory, "other", "");
    assert!(fails(other.port, &format!("import --backup {path}")).contains("--skip-damaged"));
    fails(other.port, &format!("import --backup {path} --skip-damaged"));
    assert_eq!(strings(&ask(&mut other.client(), "KEYS *")), ["other"]);
}

#[test]
fn settings_that_could_lose_backups_or_ask_a_metadata_service_are_refused() {
    let directory = Directory::new("backup-settings");
    for (flags, why) in [
        ("--backup-to s3://bucket", "a bucket needs credentials"),
        ("--backup-to https://user:hidden@store/bucket", "a store's URL goes into backup-endpoint"),
        (
            "--backup-to s3://b --backup-credentials-file k --backup-endpoint http://user:hidden@store",
            "without a password",
        ),
        ("--backup-to here --backup-region eu-west-1", "a directory needs no"),
        ("--backup-every 1h", "the other backup settings need it"),
        ("--backup-to here --backup-keep 1h", "at least 1d"),
        ("--backup-to here --backup-every 1s", "at most 100,000 runs are kept"),
        ("--backup-to here --backup-every 500ms", "at least 1s"),
        ("--backup-to here --backup-at 24:00", "no time of day"),
        ("--backup-to here --backup-at 2:00 --backup-every 7h", "divides a day"),
        ("--backup-to here --backup-rate 1KiB", "at least 64KiB"),
    ] {
        let (status, said) = with_flags(Options::new(directory.path()), directory.path(), flags).start_refused();
        assert!(status.code() == Some(2) && said.contains(why) && !said.contains("hidden"), "{flags}: {said}");
    }
}

#[test]
fn a_backup_of_each_format_is_restored() {
    for (name, is_consistent) in [("backup-1", false), ("backup-2", false), ("backup-4", true), ("backup-5", true)] {
        let fixture = format!("{}/tests/fixtures/{name}", env!("CARGO_MANIFEST_DIR"));
        restore_fixture(&fixture);
        let list = Command::new(binary()).args(["admin", "backup", "list", "--backup", &fixture]).output().unwrap();
        let consistent = String::from_utf8_lossy(&list.stdout).split_whitespace().nth_back(1).map(|word| word == "yes");
        assert_eq!(consistent, Some(is_consistent), "{list:?}");
    }
}

/// `ANNULUS_BLESS` writes the fixture if it does not exist.
fn restore_fixture(fixture: &str) {
    let directory = Directory::new("backup-fixture");
    if std::env::var_os("ANNULUS_BLESS").is_some() && std::fs::create_dir(fixture).is_ok() {
        let node = start(&directory, "writer", &format!("--backup-to {fixture} --backup-every 2s --backup-keep 1d"));
        let runs = || ask(&mut node.client(), "DYN.ADMIN BACKUP LIST").items().len();
        for write in [write_first_part, write_second_part] {
            write(&mut node.client());
            let before = runs();
            wait_until("a run that has begun since", || runs() >= before + 2);
        }
    }
    let node = start(&directory, "node", "");
    succeeds(node.port, &format!("import --backup {fixture} --at 2100-01-01T00:00:00Z"));
    assert_both_parts(&mut node.client());
}

/// The fixture has a paged stream, whose leaves are parts, and a hash with a field expiry.
#[test]
fn a_stored_backup_with_a_stream_is_restored() {
    let directory = Directory::new("backup-fixture-stream");
    let node = start(&directory, "node", "");
    let fixture = format!("{}/tests/fixtures/backup-3", env!("CARGO_MANIFEST_DIR"));
    succeeds(node.port, &format!("import --backup {fixture} --at 2100-01-01T00:00:00Z"));
    let client = &mut node.client();
    assert_eq!(ask(client, "XLEN s").integer(), 99);
    assert_eq!(strings(&ask(client, "XRANGE s 100 +").items()[0].items()[1]), ["f".to_owned(), "v".repeat(200)]);
    assert_eq!(ask(client, "XPENDING s g - + 9 ann").items().len(), 2);
    assert_eq!(ask(client, "XINFO GROUPS s").items()[0].items()[7].bytes(), b"2-0");
    assert_eq!(ask(client, "HPEXPIRETIME {s}h FIELDS 1 f").items()[0].integer(), IN_2100_MS);
}

#[test]
fn field_expiries_are_restored_into_a_keyspace_that_merges() {
    let directory = Directory::new("backup-field-expiries");
    let backups = directory.path().join("backups").display().to_string();
    std::fs::create_dir(&backups).unwrap();
    let source = start(&directory, "source", &format!("--backup-to {backups} --backup-every never"));
    let (mut client, hashes) = (source.client(), [("cart:small", 1), ("cart:large", 1 << 20)]);
    for (key, bytes) in hashes {
        ask(&mut client, &format!("HSETEX {key} PXAT {IN_2100_MS} FIELDS 2 a 1 b {}", "v".repeat(bytes)));
    }
    ask(&mut client, "DYN.ADMIN KEYSPACE SET cart: preset cart");
    back_up(&mut client);
    let target = start(&directory, "target", "");
    for keyspace in ["comes with the backup", "merges already"] {
        succeeds(target.port, &format!("import --backup {backups}"));
        for (key, _) in hashes {
            let expiries = ask(&mut target.client(), &format!("HPEXPIRETIME {key} FIELDS 1 b"));
            assert_eq!(expiries.items()[0].integer(), IN_2100_MS, "{key}: its keyspace {keyspace}");
            ask(&mut target.client(), &format!("DEL {key}"));
        }
    }
}

#[test]
#[ignore = "slow"]
fn collections_that_had_pages_before_their_keyspace_merged_are_restored() {
    let directory = Directory::new("backup-paged-carts");
    let backups = directory.path().join("backups").display().to_string();
    std::fs::create_dir(&backups).unwrap();
    let source = start(&directory, "source", &format!("--backup-to {backups} --backup-every never"));
    let (mut client, value) = (source.client(), "v".repeat(600_000));
    ask(&mut client, &format!("HSET cart:hash a {value} b {value}"));
    ask(&mut client, &format!("SADD cart:set a{value} b{value}"));
    ask(&mut client, "DYN.ADMIN KEYSPACE SET cart: preset cart");
    back_up(&mut client);
    let target = start(&directory, "target", "");
    let mut client = target.client();
    ask(&mut client, "CONFIG SET proto-max-bulk-len 1048576");
    succeeds(target.port, &format!("import --backup {backups}"));
    let repeated = annulus(target.port, &format!("import --backup {backups} --replace"));
    assert!(String::from_utf8_lossy(&repeated.stderr).contains("remove its keyspace"), "{repeated:?}");
    assert_eq!(["HLEN cart:hash", "SCARD cart:set"].map(|line| ask(&mut client, line).integer()), [2, 2]);
}

#[test]
fn stored_manifests_with_and_without_the_clusters_name_are_read() {
    let read = |rest: &str| -> annulus_backup_format::manifest::ClusterFacts {
        serde_json::from_str(&format!(r#"{{"id":"1cea","keyspaces":[],"users":"","members":[7]{rest}}}"#)).unwrap()
    };
    let [unnamed, original, drill] = ["", r#","name":"shop""#, r#","name":"drill""#].map(read);
    assert_eq!(original.name.as_deref(), Some("shop"));
    assert!(unnamed.is_same(&original) && original.is_same(&unnamed) && original.is_same(&original));
    assert!(!original.is_same(&drill));
}
