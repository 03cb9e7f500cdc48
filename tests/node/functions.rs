//! Function libraries in real processes: their file, their copies, their limits, and the end of a long run.

use std::process::Command;

use support::directory::Directory;
use support::node::{Options, binary};
use support::resp::{Client, Reply, encode};
use support::wait_until;

use crate::backup::{fails, succeeds};
use crate::relayed_cluster::Cluster;

/// A library with one function of the same name.
fn library(name: &str, body: &str) -> Vec<u8> {
    format!("#!lua name={name}\nredis.register_function('{name}', function() {body} end)").into_bytes()
}

fn load(client: &mut Client, source: &[u8]) -> Reply {
    client.command(&[b"FUNCTION", b"LOAD", b"REPLACE", source])
}

#[test]
fn the_stored_libraries_of_the_first_format_are_read() {
    let directory = Directory::new("functions-fixture");
    Options::new(directory.path()).start().stop();
    std::fs::write(directory.path().join("users"), include_bytes!("../fixtures/users-2")).unwrap();
    let node = Options::new(directory.path()).start();
    let mut client = node.client();
    client.words("AUTH app secret").expect_ok();
    assert_eq!(client.words("FCALL_RO answer 0").integer(), 42);
    let function = r#"*["name", "answer", "description", "the answer", "flags", *[+no-writes, +allow-stale]]"#;
    let listed = format!(r#"*[*["library_name", "app", "engine", "LUA", "functions", *[{function}]]]"#);
    assert_eq!(client.words("FUNCTION LIST").to_string(), listed);
}

#[test]
fn a_stored_purge_horizon_of_libraries_is_read_and_kept() {
    let fixture = include_bytes!("../fixtures/users-2-purged");
    let directory = Directory::new("functions-purged");
    Options::new(directory.path()).start().stop();
    std::fs::write(directory.path().join("users"), fixture).unwrap();
    let node = Options::new(directory.path()).start();
    let mut client = node.client();
    assert_eq!(client.words("FCALL kept 0").integer(), 42);
    assert_eq!(load(&mut client, &library("new", "return 1")).bytes(), b"new");
    let stored = std::fs::read(directory.path().join("users")).unwrap();
    assert!(stored.len() > fixture.len());
    assert_eq!(stored.last_chunk::<8>(), fixture.last_chunk::<8>(), "the file ends with the horizon");
}

#[test]
fn snapshots_backups_and_exports_hold_the_libraries() {
    let directory = Directory::new("functions-copies");
    let [data, snapshot, restored, backups, file] = ["data", "snapshot", "restored", "backups", "out.rdb"]
        .map(|name| directory.path().join(name).display().to_string());
    std::fs::create_dir(&backups).unwrap();
    // Each comparison scans all partitions of all databases.
    let configuration = directory.path().join("annulus.toml").display().to_string();
    std::fs::write(&configuration, "partitions = 16\n").unwrap();
    let flags = ["--config", &configuration, "--backup-to", &backups, "--backup-every", "never"];
    let source = flags.into_iter().fold(Options::new(data.as_ref()), Options::argument).start();
    assert_eq!(load(&mut source.client(), &library("one", "return 1")).bytes(), b"one");
    succeeds(source.port, &format!("admin snapshot {snapshot}"));
    succeeds(source.port, "admin backup now");
    assert!(succeeds(source.port, &format!("export {file}")).contains("function libraries: 1"));

    let restore = Command::new(binary()).args(["admin", "restore", &snapshot, "--data", &restored]).output();
    assert!(restore.unwrap().status.success());
    let target = Options::new(restored.as_ref()).argument("--config").argument(&configuration).start();
    let mut client = target.client();
    assert_eq!(client.words("FCALL one 0").integer(), 1);
    for import in [format!("import {file}"), format!("import --backup {backups}")] {
        load(&mut client, &library("one", "return 2"));
        assert!(fails(target.port, &import).contains("another function library one"));
        fails(target.port, &format!("{import} --verify-only"));
        succeeds(target.port, &format!("{import} --match a*"));
        assert_eq!(client.words("FCALL one 0").integer(), 2);
        succeeds(target.port, &format!("{import} --replace"));
        succeeds(target.port, &format!("{import} --verify-only"));
        assert_eq!(client.words("FCALL one 0").integer(), 1);
    }
}

#[test]
fn the_changes_of_an_append_only_file_are_replayed() {
    let directory = Directory::new("functions-aof");
    let (node, path) = (Options::new(&directory.path().join("data")).start(), directory.path().join("in.aof"));
    let ([a, b, c, d], mut file) = (["a", "b", "c", "d"].map(|name| library(name, "")), Vec::new());
    encode(&mut file, &[b"FUNCTION", b"LOAD", &a]);
    encode(&mut file, &[b"FUNCTION", b"RESTORE", &annulus_rdb::dump_libraries([&b[..], &c]), b"FLUSH"]);
    encode(&mut file, &[b"FUNCTION", b"LOAD", b"REPLACE", &d]);
    encode(&mut file, &[b"FUNCTION", b"DELETE", b"b"]);
    std::fs::write(&path, file).unwrap();
    succeeds(node.port, &format!("import {}", path.display()));
    assert_eq!(node.client().words("FUNCTION DUMP").bytes(), annulus_rdb::dump_libraries([&c[..], &d]));
}

#[test]
fn libraries_beyond_a_limit_change_nothing() {
    let directory = Directory::new("functions-limits");
    let node = Options::new(directory.path()).start();
    let mut client = node.client();
    let generated = |name: usize, functions: usize, description: usize| {
        let function = format!("function_name = 'f{name}_' .. i, callback = f, description = ('x'):rep({description})");
        format!("#!lua name=l{name}\nlocal function f() end for i = 1, {functions} do redis.register_function {{{function}}} end")
            .into_bytes()
    };
    for (sources, limit) in [
        (vec![library("fits", ""), library("long", &" ".repeat(256 << 10))], "longer than 262144 bytes"),
        (vec![library(&"n".repeat(257), "")], "longer than 256 bytes"),
        (vec![generated(0, 1001, 0)], "at most 1000 functions"),
        (vec![generated(0, 1, 4097)], "at most 4096 bytes"),
        (vec![generated(0, 200, 4096)], "at most 512 KiB"),
        ((0..21).map(|name| generated(name, 100, 4096)).collect(), "at most 8 MiB"),
    ] {
        let payload = annulus_rdb::dump_libraries(sources.iter().map(Vec::as_slice));
        let reply = client.command(&[b"FUNCTION", b"RESTORE", &payload]);
        assert!(reply.error().is_some_and(|text| text.contains(limit)), "{limit}: {reply}");
    }
    assert!(client.words("FUNCTION LIST").items().is_empty());
    for name in 0..11 {
        assert_eq!(load(&mut client, &generated(name, 1000, 0)).error().is_some(), name == 10);
    }
}

#[test]
#[ignore = "slow"]
fn a_killed_run_changes_nothing() {
    let cluster = Cluster::start("functions-kill", 3);
    cluster.wait_members(&[0, 1, 2], 3, 3);
    let (mut caller, mut admin) = (cluster.client(0), cluster.client(0));
    let body = "redis.call('SET', 'k', 'v') while true do end";
    wait_until("the library", || load(&mut admin, &library("spin", body)).error().is_none());
    wait_until("a majority", || admin.words("SETNX k old").error().is_none());
    for (command, script, container, other) in
        [("FCALL", "spin", "FUNCTION", "SCRIPT"), ("EVAL", body, "SCRIPT", "FUNCTION")]
    {
        let mut request = Vec::new();
        encode(&mut request, &[command.as_bytes(), script.as_bytes(), b"1", b"k"]);
        caller.send(&request).unwrap();
        if command == "FCALL" {
            wait_until("the run", || {
                admin.words("FUNCTION STATS").to_string().contains(r#""fcall", "spin", "1", "k""#)
            });
        }
        assert!(admin.words(&format!("{other} KILL")).to_string().starts_with("-NOTBUSY"));
        wait_until("the kill", || admin.words(&format!("{container} KILL")).error().is_none());
        assert_eq!(
            caller.read_reply().unwrap().to_string(),
            format!("-ERR Script killed by user with {container} KILL...")
        );
        assert_eq!(caller.words("GET k").bytes(), b"old");
    }
}

#[test]
fn an_import_skips_only_the_libraries_that_the_target_refuses() {
    let directory = Directory::new("functions-import");
    let (node, path) = (Options::new(&directory.path().join("data")).start(), directory.path().join("in.aof"));
    let (mut client, mut file) = (node.client(), Vec::new());
    client.words("CONFIG SET proto-max-bulk-len 1mb").expect_ok();
    load(&mut client, b"#!lua name=other\nredis.register_function('a', function() end)");
    for name in ["a", "b", "c", "d", "e", "f"] {
        encode(&mut file, &[b"FUNCTION", b"LOAD", &library(name, &format!("return 1{}", " ".repeat(250_000)))]);
    }
    std::fs::write(&path, file).unwrap();
    let import = format!("import {}", path.display());
    assert!(fails(node.port, &import).contains("refuses the function library a"));
    assert!(succeeds(node.port, &format!("{import} --skip-unsupported")).contains("function libraries: 5"));
    assert_eq!(client.words("FCALL f 0").integer(), 1);
}

/// Concurrent loads in a cluster can leave this state.
#[test]
fn libraries_that_share_a_function_are_backed_up_and_restored() {
    let directory = Directory::new("functions-shared");
    let place = directory.path().display();
    let source = crate::backup::start(&directory, "source", &format!("--backup-to {place} --backup-every never"));
    let sources = ["first", "second", "x", "y", "z"].map(|name| {
        let function = if name.len() > 1 { "shared" } else { name };
        let padding = " ".repeat(250_000);
        format!("#!lua name={name}\nredis.register_function('{function}', function() return '{name}' end){padding}")
    });
    let dump = annulus_rdb::dump_libraries(sources.iter().rev().map(String::as_bytes));
    source.client().command(&[b"FUNCTION", b"RESTORE", &dump]).expect_ok();
    succeeds(source.port, "admin backup now");
    let target = crate::backup::start(&directory, "target", "");
    // The smaller limit does not take all libraries in one command.
    for limit in ["16mb", "1mb"] {
        target.client().words(&format!("CONFIG SET proto-max-bulk-len {limit}")).expect_ok();
        target.client().words("FUNCTION FLUSH").expect_ok();
        assert!(succeeds(target.port, &format!("import --backup {place}")).contains("function libraries: 5"));
        assert_eq!(target.client().words("FCALL shared 0").bytes(), b"first");
    }
}

#[test]
fn a_pipeline_of_slow_loads_lets_other_clients_run() {
    let directory = Directory::new("functions-pipeline");
    let node = Options::new(directory.path()).cores(1).start();
    let (mut loader, mut other, mut request) = (node.client(), node.client(), Vec::new());
    for _ in 0..100 {
        encode(&mut request, &[b"FUNCTION", b"LOAD", b"#!lua name=a\nwhile true do end"]);
    }
    encode(&mut request, &[b"SET", b"done", b"1"]);
    loader.send(&request).unwrap();
    assert!(loader.read_reply().unwrap().to_string().contains("timeout"));
    assert_eq!(other.words("EXISTS done").integer(), 0);
}
