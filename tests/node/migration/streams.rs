//! Streams and field expiries on their way from Redis and Valkey, and back. The servers judge the result.

use annulus_rdb::stream::{Builder, Consumer, Cursor, Header, Item, Pending, decode_part, encode_part, id};
use annulus_rdb::{Spool, Value};
use support::directory::Directory;
use support::node::Options;
use support::resp::{Client, Reply};

use super::source_server::SourceServer;
use super::{IN_2100_MS, command, succeeds};

const KEYS: [&str; 6] = ["s:small", "s:large", "s:empty", "h:small", "h:large", "h:all"];
/// Arguments: a number of elements, and the bytes of each value.
const FILL: &str = "
    local stream, hash = KEYS[1], KEYS[2]
    for n = 1, tonumber(ARGV[1]) do
        local value = n % 3 == 0 and -n or string.rep('v', ARGV[2])
        redis.call('XADD', stream, n .. '-' .. n % 2, n % 7 == 0 and '' or 'f', value, 'f', n)
        redis.call('HSET', hash, n, value)
        if n % 50 < 3 then redis.call('HEXPIREAT', hash, 4102444800 + n, 'FIELDS', 1, n) end
    end
    redis.call('XGROUP', 'CREATE', stream, 'g', 0)
    redis.call('XGROUP', 'CREATE', stream, 'late', '$')
    redis.call('XGROUP', 'CREATECONSUMER', stream, 'g', 'idle')
    redis.call('XREADGROUP', 'GROUP', 'g', 'ann', 'COUNT', ARGV[1] / 2, 'STREAMS', stream, '>')
    redis.call('XCLAIM', stream, 'g', 'bob', 0, '2-0', '3-1', 'RETRYCOUNT', 7)
    redis.call('XDEL', stream, '3-1')
    redis.call('XTRIM', stream, 'MINID', 2)";

fn fill(port: u16) {
    let mut client = Client::connect(port);
    for arguments in ["2 s:small h:small 10 5", "2 s:large h:large 600 700"] {
        let words = ["EVAL", FILL].into_iter().chain(arguments.split(' ')).map(str::as_bytes);
        assert_eq!(client.command(&words.collect::<Vec<_>>()).error(), None);
    }
    for line in [
        "XADD s:empty MAXLEN 0 18446744073709551615-7 f v",
        &format!("HSETEX h:all PXAT {IN_2100_MS} FIELDS 1 1 v"),
        &format!("PEXPIREAT h:all {}", IN_2100_MS + 5),
        &format!("PEXPIREAT h:large {IN_2100_MS}"),
        &format!("PEXPIREAT s:large {IN_2100_MS}"),
    ] {
        assert_eq!(client.words(line).error(), None, "{line}");
    }
}

/// The fields of XINFO that all servers have, and that do not depend on the layout.
fn common_fields(map: &Reply, lines: &mut Vec<String>) {
    const NAMES: &str = "length last-generated-id max-deleted-entry-id entries-added recorded-first-entry-id entries \
                         name last-delivered-id entries-read pel-count pending seen-time active-time";
    for [name, value] in map.items().as_chunks::<2>().0 {
        if matches!(name.bytes(), b"groups" | b"consumers") {
            value.items().iter().for_each(|map| common_fields(map, lines));
        } else if NAMES.split(' ').any(|known| known.as_bytes() == name.bytes()) {
            lines.push(format!("{name} {value:?}"));
        }
    }
}

fn state(port: u16) -> Vec<String> {
    let (mut client, mut lines) = (Client::connect(port), Vec::new());
    let fields: String = (1..=600).map(|number| format!(" {number}")).collect();
    for key in KEYS {
        let mut questions = vec![format!("PEXPIRETIME {key}")];
        if key.starts_with("s:") {
            common_fields(&client.words(&format!("XINFO STREAM {key} FULL COUNT 0")), &mut lines);
        } else {
            questions.extend([format!("HMGET {key}{fields}"), format!("HPEXPIRETIME {key} FIELDS 600{fields}")]);
        }
        lines.extend(questions.iter().map(|line| format!("{key} {:?}", client.words(line))));
    }
    lines
}

#[track_caller]
fn assert_state(port: u16, wanted: &[String]) {
    let found = state(port);
    for (found, wanted) in found.iter().zip(wanted) {
        assert!(found == wanted, "{found:.300} instead of {wanted:.300}");
    }
    assert_eq!(found.len(), wanted.len());
}

fn copy_with_dump(from: u16, to: u16, prefix: &str) {
    let (mut from, mut to) = (Client::connect(from), Client::connect(to));
    for key in KEYS.into_iter().filter(|key| key.starts_with(prefix)) {
        let expiry = from.words(&format!("PEXPIRETIME {key}")).integer().max(0).to_string();
        let payload = from.words(&format!("DUMP {key}"));
        to.command(&[b"RESTORE", key.as_bytes(), expiry.as_bytes(), payload.bytes(), b"ABSTTL", b"REPLACE"])
            .expect_ok();
    }
}

/// The keys with `dumped_prefix` have a DUMP that the server takes.
fn moves_in_and_out(family: &str, dumped_prefix: &str) {
    let (directory, program) = (Directory::new(&format!("streams-{family}")), format!("{family}-server"));
    let path = directory.path();
    let Some(source) = SourceServer::start(&program, path, "") else { return };
    let node = Options::new(&path.join("data")).cores(1).start();
    let run = |words: &str| command(path, node.port, words).output().expect("it starts");
    // The large keys then take several parts.
    node.client().words("CONFIG SET proto-max-bulk-len 1048576").expect_ok();
    fill(source.port);
    source.run("SAVE");
    let wanted = state(source.port);
    copy_with_dump(source.port, node.port, "");
    assert_state(node.port, &wanted);
    for origin in ["dump.rdb", &source.url()] {
        node.client().words(&format!("DEL {}", KEYS.join(" ")));
        succeeds(&run(&format!("import {origin}")));
        assert_state(node.port, &wanted);
    }
    succeeds(&run(&format!("export out.rdb --for {family}")));
    let flags = "--dbfilename out.rdb --sanitize-dump-payload yes";
    let copy = SourceServer::start(&program, path, flags).expect("it has started before");
    support::wait_until("the load", || copy.text("INFO persistence").contains("\nloading:0"));
    assert_state(copy.port, &wanted);
    copy_with_dump(node.port, copy.port, dumped_prefix);
    assert_state(copy.port, &wanted);

    for change in ["XACK s:large g 300-0", "XDEL s:small 2-0", "HPERSIST h:large FIELDS 1 550"] {
        node.client().words(change);
    }
    let report: serde_json::Value =
        serde_json::from_slice(&run("import dump.rdb --verify-only --json").stdout).expect("it is JSON");
    assert_eq!(report["differences"], serde_json::json!({ "different content": 2, "different expiry": 1 }));
}

#[test]
#[ignore = "needs Redis or Valkey"]
fn streams_and_field_expiries_move_from_redis_and_back() {
    moves_in_and_out("redis", "");
}

#[test]
#[ignore = "needs Redis or Valkey"]
fn streams_and_field_expiries_move_from_valkey_and_back() {
    moves_in_and_out("valkey", "s:");
}

#[test]
fn streams_and_field_expiries_survive_incremental_backups() {
    let directory = Directory::new("streams-backup");
    let (path, place) = (directory.path(), directory.path().join("backup").display().to_string());
    std::fs::create_dir(&place).unwrap();
    let node = crate::backup::start(&directory, "data", &format!("--backup-to {place} --backup-every never"));
    let mut client = node.client();
    fill(node.port);
    let changes = "DYN.ADMIN BACKUP NOW; XTRIM s:large MINID 100; XREADGROUP GROUP g cid COUNT 5 STREAMS s:large >; \
                   XADD s:large * f v; HEXPIRE h:large 9999 FIELDS 1 7; HPEXPIRE h:large 1 FIELDS 1 8; DYN.ADMIN BACKUP NOW";
    changes.split(';').for_each(|line| assert_eq!(client.words(line).error(), None, "{line}"));
    support::wait_until("the field's expiry", || client.words("HGET h:large 8").is_null());
    let wanted = state(node.port);
    client.words(&format!("DEL {}", KEYS.join(" ")));
    succeeds(&command(path, node.port, &format!("import --backup {place}")).output().unwrap());
    assert_state(node.port, &wanted);
}

#[test]
fn the_dump_of_a_busy_stream_ends_and_lets_no_group_skip_an_entry() {
    let directory = Directory::new("streams-busy");
    let node = Options::new(directory.path()).cores(1).start();
    let (mut client, mut builder) = (node.client(), Builder::new(Spool::in_memory()));
    // With these names the pending entries take several parts too.
    let add = format!("XADD s * f {}", "v".repeat(4000));
    let read = format!("XREADGROUP GROUP g {} STREAMS s >", "c".repeat(4000));
    client.words("XGROUP CREATE s g 0 MKSTREAM").expect_ok();
    (0..80).for_each(|_| _ = client.words(&add));
    client.words(&read);
    let mut reply = client.words("DYN.XDUMP s");
    loop {
        let [cursor, part] = reply.items() else { panic!("{reply}") };
        decode_part(part.bytes()).unwrap().into_iter().for_each(|item| builder.add(item).unwrap());
        if cursor.bytes().is_empty() {
            break;
        }
        client.words(&add);
        client.words(&read);
        reply = client.command(&[b"DYN.XDUMP", b"s", cursor.bytes()]);
    }
    let payload = annulus_rdb::dump(&Value::Stream(builder.finish().unwrap().into()));
    client.command(&[b"RESTORE", b"copy", b"0", &payload]).expect_ok();
    client.words("XREADGROUP GROUP g other STREAMS copy >");
    let length = client.words("XLEN copy").integer();
    assert!((81..client.words("XLEN s").integer()).contains(&length), "{length}");
    assert_eq!(client.words("XPENDING copy g").items()[0], Reply::Integer(length));
}

#[test]
fn a_bad_part_changes_nothing_and_expired_fields_are_not_restored() {
    let directory = Directory::new("streams-bad");
    let node = Options::new(directory.path()).cores(1).start();
    let mut client = node.client();
    let header = |ms| Item::Header(Header { last_id: id(ms, 0), max_deleted_id: 0, entries_added: 2 });
    let entry = |ms| Item::Entry(id(ms, 0), vec!["f".into(), "v".into()]);
    let group = |name: &str| Item::Group(name.into(), Cursor::default());
    let consumer = |group: &str, name: &str| Item::Consumer(group.into(), name.into(), Consumer::default());
    let pending =
        |owner: &str| Item::Pending("g".into(), 1, Pending { consumer: owner.into(), delivered_ms: 0, deliveries: 1 });
    let load = |items: &[Item]| node.client().command(&[b"DYN.XLOAD", b"s", &encode_part(items.to_vec())]);
    assert_eq!(load(&[group("g")]).error(), Some("ERR no such key"));
    let good = [header(5), entry(1), group("g"), consumer("g", "ann"), pending("ann")];
    assert_eq!(load(&good), Reply::Integer(1));
    let before = client.words("XINFO STREAM s FULL");
    assert_eq!(load(&good), Reply::Integer(1));
    for items in [
        &[entry(2), header(1)][..],
        &[entry(6)],
        &[entry(2), entry(3)],
        &[entry(2), consumer("other", "ann")],
        &[entry(2), pending("bob")],
        &[consumer("g", "bob"), pending("bob"), pending("ann")],
        &[entry(2), group(&"g".repeat(5000))],
    ] {
        assert!(load(items).error().is_some(), "{items:?}");
    }
    assert_eq!(client.words("DYN.XLOAD s junk").error(), Some("ERR Bad data format"));
    assert_eq!(client.words("DYN.XDUMP s junk").error(), Some("ERR invalid cursor"));
    assert_eq!(client.words("XINFO STREAM s FULL"), before);

    for (expiry, kept) in [(None, 1), (Some(1 << 60), 1), (Some(1), 0)] {
        let hash = Value::ExpiringHash(vec![("a".into(), "v".into(), Some(0)), ("b".into(), "v".into(), expiry)]);
        client.command(&[b"RESTORE", b"s", b"99999", &annulus_rdb::dump(&hash), b"REPLACE"]).expect_ok();
        assert_eq!(["HLEN s", "EXISTS s"].map(|line| client.words(line).integer()), [kept; 2]);
    }
}

#[test]
fn the_largest_entries_are_imported_and_no_dump_continues_in_their_copy() {
    let directory = Directory::new("streams-largest");
    let node = Options::new(&directory.path().join("data")).cores(1).start();
    let mut client = node.client();
    client.words("CONFIG SET proto-max-bulk-len 1048576").expect_ok();
    for (spare_bytes, is_added) in [(148, false), (149, true), (149, true)] {
        let reply = client.command(&[b"XADD", b"s", b"*", b"f", &vec![b'v'; (1 << 20) - spare_bytes]]);
        assert_eq!(reply.error().is_none(), is_added, "{reply}");
    }
    let first = client.words("DYN.XDUMP s");
    let next: [&[u8]; 3] = [b"DYN.XDUMP", b"s", first.items()[0].bytes()];
    assert_eq!(client.command(&next).items().len(), 2);
    succeeds(&command(directory.path(), node.port, "export out.rdb --allow-stale").output().unwrap());
    client.words("DEL s");
    succeeds(&command(directory.path(), node.port, "import out.rdb").output().unwrap());
    assert_eq!(client.words("XLEN s").integer(), 2);
    assert!(client.command(&next).is_null());
}

#[test]
fn restore_and_xload_take_the_entries_that_an_import_takes() {
    let directory = Directory::new("streams-entry-limit");
    let node = Options::new(&directory.path().join("data")).cores(1).start();
    let mut client = node.client();
    for (spare_bytes, fits) in [(148, false), (149, true)] {
        client.words("CONFIG SET proto-max-bulk-len 2097152").expect_ok();
        client.command(&[b"XADD", b"s", b"1", b"f", &vec![b'v'; (1 << 20) - spare_bytes]]);
        let [payload, part] = ["DUMP s", "DYN.XDUMP s"].map(|line| client.words(line));
        let run = |verb| command(directory.path(), node.port, &format!("{verb} {fits}.rdb")).output().unwrap();
        succeeds(&run("export"));
        client.words("DEL s");
        client.words("CONFIG SET proto-max-bulk-len 1048576").expect_ok();
        assert_eq!(run("import").status.success(), fits);
        let restored = client.command(&[b"RESTORE", b"restored", b"0", payload.bytes()]);
        let loaded = client.command(&[b"DYN.XLOAD", b"loaded", part.items()[1].bytes()]);
        for reply in [restored, loaded] {
            assert_eq!(reply.to_string().contains("the entry would exceed"), !fits, "{reply}");
        }
        assert_eq!(client.words("DBSIZE").integer(), if fits { 3 } else { 0 });
    }
}
