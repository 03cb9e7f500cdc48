//! A node starts on committed data in `tests/fixtures`, and serves exactly its collections.

use std::fs;
use std::path::Path;
use std::process::Command;

use support::directory::{Directory, files_below};
use support::node::{Options, binary, free_ports};
use support::resp::{Client, Reply};

/// The keys with the first hash tag are in a partition file, and those with the second in the log.
const TAGS: [&str; 2] = ["{file}", "{log}"];
/// The names of the visible keys, and their types.
const KEYS: [(&str, &str); 6] =
    [("expiring", "set"), ("hash", "hash"), ("list", "list"), ("marked", "string"), ("set", "set"), ("zset", "zset")];
/// A string that begins with the marker of typed values.
const MARKED: &[u8] = b"\xfe\x61\xd3\x9a\x07\xc4\x5e\xb2\x03\x00text";

fn copy_fixture(to: &Path) {
    let from = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/format-7/data");
    for file in files_below(&from) {
        let copy = to.join(file.strip_prefix(&from).expect("the file is in the fixture"));
        fs::create_dir_all(copy.parent().expect("a file has a parent")).expect("the directory can be made");
        fs::copy(&file, &copy).expect("the file can be copied");
    }
}

fn unpack(name: &str, directory: &Directory) {
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/fixtures/{name}.tar.gz"));
    let unpacked = Command::new("tar").arg("-xzf").arg(archive).current_dir(directory.path()).status();
    assert!(unpacked.expect("tar is installed").success());
}

/// The options of a node on a snapshot of eight partitions, which is restored with these flags.
pub(crate) fn restored(name: &str, flags: &[&str], directory: &Directory) -> Options {
    unpack(name, directory);
    let (data, snapshot) = (directory.path().join("data"), directory.path().join(name));
    let restored =
        Command::new(binary()).args(["admin", "restore"]).arg(snapshot).arg("--data").arg(&data).args(flags).output();
    assert!(restored.as_ref().is_ok_and(|output| output.status.success()), "{restored:?}");
    with_eight_partitions(&data, directory)
}

fn with_eight_partitions(data: &Path, directory: &Directory) -> Options {
    let configuration = directory.path().join("annulus.toml");
    std::fs::write(&configuration, "partitions = 8\n").expect("the configuration can be written");
    Options::new(data).argument("--config").argument(&configuration.to_string_lossy())
}

fn strings(reply: &Reply) -> Vec<String> {
    reply.items().iter().map(|item| String::from_utf8_lossy(item.bytes()).into_owned()).collect()
}

fn assert_contents(client: &mut Client, tag: &str) {
    let mut ask = |command: &str| client.words(&command.replace('@', tag));
    for (name, of_type) in KEYS {
        assert_eq!(ask(&format!("TYPE @{name}")), Reply::Simple(of_type.into()), "{tag}{name}");
        let expiry = if name == "expiring" { 4_102_444_800_000 } else { -1 };
        assert_eq!(ask(&format!("PEXPIRETIME @{name}")).integer(), expiry, "{tag}{name}");
    }
    assert_eq!(strings(&ask("HGETALL @hash")), ["name", "ann", "age", "7"]);
    assert_eq!(ask("HGET @hash age").bytes(), b"7");
    assert_eq!(strings(&ask("SMEMBERS @set")), ["red", "green"]);
    assert_eq!(strings(&ask("SMEMBERS @expiring")), ["red", "green"]);
    assert_eq!(strings(&ask("LRANGE @list 0 -1")), ["a", "b", "a"]);
    assert_eq!(strings(&ask("ZRANGE @zset 0 -1 WITHSCORES")), ["low", "-1.5", "high", "inf"]);
    assert_eq!(ask("GET @marked").bytes(), MARKED);
    assert_eq!(ask("EXISTS @emptied").integer(), 0);
}

#[test]
fn a_node_serves_the_collections_of_the_fixture() {
    let directory = Directory::new("fixture");
    let (data, configuration) = (directory.path().join("data"), directory.path().join("annulus.toml"));
    copy_fixture(&data);
    fs::write(&configuration, "partitions = 8\n").expect("the configuration can be written");
    let options = Options::new(&data).argument("--config").argument(&configuration.to_string_lossy());
    let expected: Vec<String> = TAGS.iter().flat_map(|tag| KEYS.map(|(name, _)| format!("{tag}{name}"))).collect();
    // The fixture has two cores, so the second start also moves the log's records to another layout.
    for cores in [options.cores, 1] {
        let mut node = options.clone().cores(cores).start();
        let mut client = node.client();
        let mut keys = strings(&client.words("KEYS *"));
        keys.sort();
        assert_eq!(keys, expected);
        assert_eq!(client.words("DBSIZE").integer(), 12);
        for tag in TAGS {
            assert_contents(&mut client, tag);
        }
        drop(client);
        node.stop();
    }
}

/// Field `n` of both hashes has expired, expires in 2100, or has no expiry, by `n` modulo 3. The only field of `ending`
/// expires before its key.
#[test]
fn a_node_serves_the_field_expiries_of_the_fixture() {
    let directory = Directory::new("field-expiry-fixture");
    let node = restored("field-expiry-1", &[], &directory).start();
    let mut client = node.client();
    for (key, live) in [("packed", 2), ("paged", 200)] {
        let mut ask = |command: &str| client.words(&command.replace('@', key));
        assert_eq!(ask("HLEN @").integer(), live, "{key}");
        assert_eq!(strings(&ask("HVALS @")), vec!["v"; live as usize], "{key}");
        let expiries = ask("HEXPIRETIME @ FIELDS 3 0 1 2");
        assert_eq!(Vec::from_iter(expiries.items().iter().map(Reply::integer)), [-2, 4_102_444_800, -1], "{key}");
        assert_eq!(ask("HSET @ 0 new 1 new").integer(), 1, "{key}");
        assert_eq!(ask("TTL @").integer(), -1, "{key}");
    }
    assert_eq!(client.words("EXPIRETIME ending").integer(), 5_000_000_000);
}

/// The fixture has its keys only in partition files. All three records expire in 2100, and only a flag in the footer says
/// that this is the expiry of a field.
#[test]
fn a_node_finds_the_field_expiries_in_the_footers_of_the_fixture() {
    let directory = Directory::new("field-expiry-footer-fixture");
    unpack("field-expiry-2", &directory);
    let node = with_eight_partitions(&directory.path().join("field-expiry-2"), &directory).start();
    let mut client = node.client();
    for (key, of_key, of_field) in
        [("persistent", -1, 4_102_444_800), ("ending", 5_000_000_000, 4_102_444_800), ("plain", 4_102_444_800, -1)]
    {
        assert_eq!(client.words(&format!("EXPIRETIME {key}")).integer(), of_key, "{key}");
        assert_eq!(client.words(&format!("HEXPIRETIME {key} FIELDS 1 f")).items()[0].integer(), of_field, "{key}");
    }
}

/// The fixture is a snapshot of a member that was cut off. Both hashes have taken a run of deferred writes, which
/// extends their expiry. One is folded and has its mark. The stored expiry of the other has passed.
#[test]
fn a_node_serves_the_carts_of_the_fixture() {
    let directory = Directory::new("carts-fixture");
    let (secret, peers) = (directory.path().join("secret"), format!("127.0.0.1:{}", free_ports()));
    crate::relayed_cluster::write_secret(&secret, "correct horse battery");
    let flags = ["--cluster", "restored", "--peer-listen", &peers, "--secret-file", &secret.to_string_lossy()];
    let node = flags.into_iter().fold(restored("carts-1", &flags[..2], &directory), Options::argument).start();
    let mut client = node.client();
    for key in ["cart:folded", "cart:deferred"] {
        assert_eq!(strings(&client.words(&format!("HGETALL {key}"))), ["milk", "105", "tea", "green"], "{key}");
        assert_eq!(client.words(&format!("HINCRBY {key} milk 1")).integer(), 106, "{key}");
        assert_eq!(client.words(&format!("PEXPIRETIME {key}")).integer(), 4_102_444_800_000, "{key}");
    }
    assert_eq!(strings(&client.words("SMEMBERS cart:set")), ["salt"]);
}

/// The fixture is a snapshot of a node whose keyspace `z:` has compressed a string, and the pages of a hash.
#[test]
fn a_node_serves_the_compressed_values_of_the_fixture() {
    let directory = Directory::new("compression-fixture");
    let node = restored("compression-1", &[], &directory).start();
    let mut client = node.client();
    assert_eq!(support::figures::fields(&client.words("DYN.KEYSPACE z:"))["compression"].bytes(), b"zstd");
    assert_eq!(client.words("GET z:text").bytes(), "a text that repeats, ".repeat(40).as_bytes());
    for field in 0..1000 {
        assert_eq!(client.words(&format!("HGET z:hash {field}")).bytes(), format!("value of field {field}").as_bytes());
    }
}

/// The fixture is a snapshot. In two of its streams `ann` has got three entries, of which `bob` has claimed the last.
#[test]
fn a_node_serves_the_streams_of_the_fixture() {
    let directory = Directory::new("streams-fixture");
    let node = restored("streams-1", &[], &directory).start();
    let mut client = node.client();
    for (key, last) in [("packed", 5), ("paged", 300)] {
        let mut ask = |command: &str| client.words(&command.replace('@', key)).to_string();
        let entries: Vec<_> = (2..=last).map(|ms| format!(r#"*["{ms}-1", *["n", "{ms}"]]"#)).collect();
        assert_eq!(ask("XRANGE @ - +"), format!("*[{}]", entries.join(", ")));
        assert_eq!(ask("XPENDING @ g"), r#"*[:2, "2-1", "3-1", *[*["ann", "1"], *["bob", "1"]]]"#);
        let info = ask("XINFO STREAM @ FULL");
        assert!(info.contains(&format!(r#""max-deleted-entry-id", "1-1", "entries-added", :{last},"#)), "{info}");
        assert!(info.contains(r#""entries-read", :3,"#) && info.contains(r#"*["3-1", "bob", :1000, :7]"#), "{info}");
        assert!(ask("XREADGROUP GROUP g ann COUNT 1 STREAMS @ >").contains(&entries[2]));
        assert_eq!(ask(&format!("XADD @ {last}-* n next")), format!(r#""{last}-2""#));
    }
    assert_eq!(client.words("XADD emptied 7-* n next").bytes(), b"7-8");
}

/// The fixture is a snapshot of the last member of a cluster, whose strings were written through several nodes.
#[test]
fn a_node_serves_the_strings_with_receipts_of_the_fixture() {
    let directory = Directory::new("string-receipts-fixture");
    let (secret, peers) = (directory.path().join("secret"), format!("127.0.0.1:{}", free_ports()));
    crate::relayed_cluster::write_secret(&secret, "correct horse battery");
    let flags = ["--cluster", "restored", "--peer-listen", &peers, "--secret-file", &secret.to_string_lossy()];
    let node =
        flags.into_iter().fold(restored("string-receipts-1", &flags[..2], &directory), Options::argument).start();
    let mut client = node.client();
    assert_eq!(client.words("TYPE counter"), Reply::Simple("string".into()));
    assert_eq!(client.words("GET counter").bytes(), b"30");
    assert_eq!(client.words("STRLEN counter").integer(), 2);
    assert_eq!(client.words("INCR counter").integer(), 31);
    assert_eq!(client.words("GET marked").bytes(), MARKED);
    assert_eq!(client.words("GET lease").bytes(), b"ann");
    assert_eq!(client.words("PEXPIRETIME lease").integer(), 4_102_444_800_000);
}

/// Each node of the fixture was killed right after its reply to one transaction. The standalone node has that only in a redo
/// record. The member, which is the only replica, has intents and a commit record.
#[test]
fn a_node_completes_the_transaction_of_the_fixture() {
    for (name, cores) in [("standalone", 2), ("standalone", 1), ("member", 1)] {
        let directory = Directory::new("transactions-fixture");
        unpack("transactions-1", &directory);
        let mut options = with_eight_partitions(&directory.path().join("transactions-1").join(name), &directory);
        if name == "member" {
            let (secret, peers) = (directory.path().join("secret"), format!("127.0.0.1:{}", free_ports()));
            crate::relayed_cluster::write_secret(&secret, "correct horse battery");
            let flags = ["--cluster", "fixture", "--peer-listen", &peers, "--secret-file", &secret.to_string_lossy()];
            options = flags.into_iter().fold(options, Options::argument);
        }
        let node = options.cores(cores).start();
        let mut client = node.client();
        assert_eq!(client.words("EXISTS old").integer(), 0, "{name}");
        assert_eq!(client.words("GET new").bytes(), b"moved", "{name}");
        assert_eq!(client.words("PEXPIRETIME new").integer(), 4_102_444_800_000, "{name}");
        assert_eq!(strings(&client.words("LPOP waiting 9")), ["second"], "{name}");
        assert_eq!(strings(&client.words("LPOP active 9")), ["first"], "{name}");
    }
}
