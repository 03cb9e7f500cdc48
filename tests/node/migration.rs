//! `annulus import` and `annulus export`, DUMP and RESTORE, on real nodes.

mod files;
mod live;
mod redis_cli;
mod source_server;
mod streams;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, Output};

use annulus_rdb::{Limits, Reader, Unsupported, Value, Writer};
use support::directory::Directory;
use support::figures::Figures;
use support::node::{Options, binary};
use support::resp::Reply;
use support::wait_until;

use crate::relayed_cluster::Cluster;

const LIMITS: Limits = Limits { element_bytes_max: 1 << 20, value_bytes_max: 1 << 26 };
const IN_2100_MS: i64 = 4_102_444_800_000;

/// The expiry and the value of each database and key.
type Contents = BTreeMap<(u64, Vec<u8>), (Option<i64>, Value)>;

/// A value of each type, whose elements ascend.
fn values(elements: usize, element_bytes: usize) -> [Value; 5] {
    let labels: Vec<Vec<u8>> = (0..elements).map(|number| format!("{number:0element_bytes$}").into()).collect();
    let score = |at: usize| if at == 0 { f64::NEG_INFINITY } else { at as f64 / 3.0 };
    [
        Value::String([b"\xff\0\r\n", &labels[0][..]].concat()),
        Value::Hash(labels.iter().map(|label| (label.clone(), b"\0".to_vec())).collect()),
        Value::SortedSet(labels.iter().enumerate().map(|(at, label)| (label.clone(), score(at))).collect()),
        Value::Set(labels.clone()),
        Value::List(labels),
    ]
}

fn in_order(mut value: Value) -> Value {
    match &mut value {
        Value::Set(members) => members.sort(),
        Value::Hash(fields) => fields.sort(),
        Value::SortedSet(members) => members.sort_by(|one, other| one.0.cmp(&other.0)),
        Value::ExpiringHash(fields) => fields.sort(),
        Value::String(_) | Value::List(_) | Value::Stream(_) => {}
    }
    value
}

fn save(path: &Path, contents: &Contents) {
    let mut writer = Writer::new(Vec::new()).expect("memory has room");
    for ((database, key), (expires_ms, value)) in contents {
        writer.write_entry(*database, key, *expires_ms, value).expect("memory has room");
    }
    std::fs::write(path, writer.finish().expect("memory has room")).expect("it can be written");
}

fn command(directory: &Path, port: u16, words: &str) -> Command {
    let mut command = Command::new(binary());
    command.args(words.split(' ')).args(["--endpoint", &format!("127.0.0.1:{port}")]);
    command.current_dir(directory).env_remove("ANNULUS_PASSWORD").env_remove("ANNULUS_SOURCE_PASSWORD");
    command
}

fn succeeds(output: &Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn exported(directory: &Path, port: u16) -> Contents {
    succeeds(&command(directory, port, "export out.rdb").output().expect("it starts"));
    contents_of(&std::fs::read(directory.join("out.rdb")).expect("it was written"))
}

/// The keys of a file, without its function libraries.
fn contents_of(file: &[u8]) -> Contents {
    let (mut reader, mut contents) = (Reader::new(file, LIMITS).expect("it has a header"), Contents::new());
    while let Some(entry) = reader.next_entry().expect("the file is whole") {
        if matches!(entry.value, Err(Unsupported::Function)) {
            continue;
        }
        let content = (entry.expires_ms, in_order(entry.value.expect("it is supported")));
        assert!(contents.insert((entry.database, entry.key), content).is_none(), "a key is there twice");
    }
    contents
}

#[test]
#[ignore = "slow"]
fn an_import_outlasts_the_death_of_its_node_and_the_export_is_equal() {
    let mut contents = Contents::new();
    for number in 0..60 {
        // The first collections are written in parts.
        let values = if number == 0 { values(1100, 1000) } else { values(number, 4) };
        for (kind, value) in values.into_iter().enumerate() {
            let place = ([0, 1, 15][number % 3], format!("{number}:{kind}").into_bytes());
            contents.insert(place, ((number % 2 == 0).then_some(IN_2100_MS), value));
        }
    }
    let mut cluster = Cluster::start("migration", 3);
    cluster.wait_members(&[0, 1, 2], 3, 3);
    let (directory, port) = (cluster.path().to_owned(), cluster.places[0].port);
    save(&directory.join("in.rdb"), &contents);
    let mut import = command(&directory, port, "import in.rdb --rate 200").spawn().unwrap();
    wait_until("the first keys", || matches!(cluster.client(1).words("DBSIZE"), Reply::Integer(1..)));
    cluster.kill(0);
    cluster.restart(0);
    assert!(import.wait().unwrap().success());
    cluster.wait_converged();
    assert!(exported(&directory, cluster.places[1].port) == contents);
}

#[test]
fn a_refused_import_writes_nothing_and_says_why() {
    let directory = Directory::new("import-refused");
    let (path, node) = (directory.path(), Options::new(&directory.path().join("data")).start());
    let string = |expires_ms| (expires_ms, Value::String(b"v".to_vec()));
    let contents = [(0, "a", None), (0, "b", None), (0, "expired", Some(1000)), (16, "far", None)];
    save(&path.join("in.rdb"), &contents.map(|(db, key, expiry)| ((db, key.into()), string(expiry))).into());
    let whole = std::fs::read(path.join("in.rdb")).unwrap();
    std::fs::write(path.join("cut.rdb"), &whole[..whole.len() - 3]).unwrap();
    let run = |port, words| command(path, port, words).output().unwrap();
    let refuses = |port, words, reason: &str| {
        let output = run(port, words);
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(1) && said.contains(reason) && !said.contains("secret"), "{output:?}");
    };
    refuses(node.port, "import in.rdb", "keys in databases above 15: 1 (\"far\")");
    refuses(node.port, "import in.rdb cut.rdb --skip-unsupported", "cut.rdb: ");
    refuses(node.port, "import data", "no regular file");
    refuses(node.port + 1, "export out.rdb", "serves only some slots");
    assert!(succeeds(&run(node.port, "import in.rdb --skip-unsupported --dry-run")).starts_with("would import 2 keys"));
    assert!(exported(path, node.port).is_empty());

    let report = succeeds(&run(node.port, "import in.rdb --db 0 --match [ae]* --json"));
    assert!(report.contains("\"keys\":1") && report.contains("\"expired\":1"), "{report}");
    refuses(node.port, "import in.rdb --db 16:0", "database 0 has keys already");
    succeeds(&run(node.port, "import in.rdb --db 16:0 --replace"));
    assert_eq!(exported(path, node.port), ["a", "far"].map(|key| ((0, key.into()), string(None))).into());

    node.client().words("ACL SETUSER mover on nopass ~a +config|get +client|info +select +@read +@write").expect_ok();
    refuses(node.port, "import in.rdb --db 0 --replace --user mover", "key \"b\": NOPERM");
}

#[test]
#[ignore = "slow"]
fn a_verification_names_each_kind_of_difference_and_an_export_counts_siblings() {
    let directory = Directory::new("import-verify");
    let (path, node) = (directory.path(), Options::new(&directory.path().join("data")).start());
    let named = |prefix: &str, values: [Value; 5]| {
        let names = ["string", "hash", "zset", "set", "list"].map(|name| (0, format!("{prefix}{name}").into_bytes()));
        names.into_iter().zip(values.map(|value| (None, value)))
    };
    save(&path.join("old.rdb"), &named("", values(2, 2)).collect());
    let contents = named("", values(3, 1)).chain(named("x", values(3, 1))).chain(named("large", values(5100, 4)));
    save(&path.join("new.rdb"), &contents.collect());
    let run = |words| command(path, node.port, words).output().unwrap();
    succeeds(&run("import old.rdb new.rdb"));
    assert!(succeeds(&run("import old.rdb new.rdb --verify-only")).starts_with("compared 15 keys"));

    let mut client = node.client();
    let changes = "APPEND string x; HSET hash 1 x; ZINCRBY zset 1e-9 2; SREM set 1; SADD set x; LSET largelist 5099 x; \
                   RPUSH xlist x; DEL xset; SET xhash x; EXPIRE xzset 999; SELECT 3; SET other x";
    changes.split(';').for_each(|change| assert_eq!(client.words(change).error(), None));
    let output = run("import new.rdb --verify-only --json");
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let wanted = serde_json::json!({
        "different content": 6, "different expiry": 1, "different type": 1, "only in the source": 1, "only in the target": 1,
    });
    assert!(output.status.code() == Some(1) && report["differences"] == wanted, "{output:?}");

    client.command(&[b"DYN.PUT", b"other", b"newer", b"CONTEXT", b""]);
    assert!(succeeds(&run("export out.rdb")).contains("1 of them have siblings"));
    assert_eq!(exported(path, node.port)[&(3, b"other".to_vec())].1, Value::String(b"newer".to_vec()));
}

#[test]
fn an_export_names_a_library_that_redis_would_refuse() {
    let directory = Directory::new("export-library");
    let node = Options::new(&directory.path().join("data")).start();
    for (name, table) in [("portable", "redis"), ("counters", "server")] {
        let source = format!("#!lua name={name}\n{table}.register_function('{name}', function() return 1 end)");
        assert_eq!(node.client().command(&[b"FUNCTION", b"LOAD", source.as_bytes()]).error(), None);
    }
    let export = |words: &str| succeeds(&command(directory.path(), node.port, words).output().unwrap());
    let report = export("export out.rdb");
    assert!(report.contains("Redis will refuse") && report.contains("counters"), "{report}");
    assert!(!report.contains("portable"), "{report}");
    assert!(export("export out.rdb --json").contains("\"obstacles\":[\"the library counters"));
    assert!(!export("export out.rdb --for valkey").contains("refuse"));
    assert!(!export("export out.rdb --match ?*").contains("librar"));
}

#[test]
fn restore_takes_the_result_of_dump_and_checks_its_arguments() {
    let directory = Directory::new("dump");
    let node = Options::new(directory.path()).start();
    let mut client = node.client();
    // The second size makes trees.
    for value in [values(3, 2), values(3000, 20)].concat() {
        client.command(&[b"RESTORE", b"k", b"0", &annulus_rdb::dump(&value), b"REPLACE"]).expect_ok();
        let payload = client.words("DUMP k");
        assert!(in_order(annulus_rdb::restore(payload.bytes(), LIMITS).unwrap()) == value);
    }
    assert!(client.words("DUMP absent").is_null());
    let payload = annulus_rdb::dump(&Value::List(vec![b"x".to_vec()]));
    for (words, reply) in [
        ("k 0", "-BUSYKEY"),
        ("new -1", "-ERR Invalid TTL"),
        ("new 9223372036854775807", "-ERR invalid expire time"),
        ("new 0 IDLETIME 1 FREQ 1", "-ERR syntax error"),
        ("new 0 FREQ 256", "-ERR Invalid FREQ"),
        ("k 1 REPLACE ABSTTL", "+OK"),
        ("new 60000 IDLETIME 5", "+OK"),
    ] {
        let mut arguments: Vec<&[u8]> = ["RESTORE"].into_iter().chain(words.split(' ')).map(str::as_bytes).collect();
        arguments.insert(3, &payload);
        let found = client.command(&arguments);
        let found = found.error().map_or_else(|| found.to_string(), |error| format!("-{error}"));
        assert!(found.starts_with(reply), "{words}: {found}");
    }
    assert_eq!(client.words("EXISTS k"), Reply::Integer(0));
    assert!((1..=60_000).contains(&client.words("PTTL new").integer()));
    let cut = client.command(&[b"RESTORE", b"new", b"0", &payload[1..], b"REPLACE"]);
    assert_eq!(cut.error(), Some("ERR DUMP payload version or checksum are wrong"));
    assert_eq!(client.words("LLEN new"), Reply::Integer(1));
}

#[test]
#[ignore = "slow"]
fn an_import_writes_each_page_of_a_hash_or_a_set_about_once() {
    const ELEMENTS: usize = 30_000;
    const ELEMENT_BYTES: usize = 60;
    let directory = Directory::new("import-pages");
    let (path, node) = (directory.path(), Options::new(&directory.path().join("data")).cores(1).start());
    let [_, hash, _, set, _] = values(ELEMENTS, ELEMENT_BYTES);
    let contents = Contents::from([((0, b"hash".into()), (None, hash)), ((0, b"set".into()), (None, set))]);
    save(&path.join("in.rdb"), &contents);
    succeeds(&command(path, node.port, "import in.rdb").output().unwrap());
    assert!(exported(path, node.port) == contents);
    let (mut client, full_pages) = (node.client(), (2 * ELEMENTS * ELEMENT_BYTES / 1024) as u64);
    let mut written = || Figures::of(&mut client).get("pages_written");
    wait_until("the checkpoints", || written() >= full_pages);
    // A split leaves its pages half full.
    assert!(written() <= 3 * full_pages, "{} writes for the contents of {full_pages} pages", written());
}
