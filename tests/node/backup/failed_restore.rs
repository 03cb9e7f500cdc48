//! What a restore with `--replace` leaves of the target's keys when it fails.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::Path;

use support::directory::Directory;
use support::node::{Node, Options};

use super::{IN_2100_MS, ask, back_up, fails, start, strings, succeeds, with_flags};

fn forward_requests(mut client: TcpStream, mut node: TcpStream, refused: &[&str]) -> io::Result<()> {
    let mut buffer = vec![0; 1 << 16];
    while let length @ 1.. = client.read(&mut buffer)? {
        let bytes = &mut buffer[..length];
        for name in refused {
            while let Some(at) = bytes.windows(name.len()).position(|window| window == name.as_bytes()) {
                bytes[at] = b'_';
            }
        }
        node.write_all(bytes)?;
    }
    node.shutdown(Shutdown::Both)
}

/// Returns the port of a relay that misspells some commands, so that the node refuses them.
fn relay_refusing(node: &Node, refused: &'static [&'static str]) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let port = listener.local_addr().expect("it is bound").port();
    let node_port = node.port;
    std::thread::spawn(move || -> io::Result<()> {
        for mut client in listener.incoming().flatten() {
            let mut node = TcpStream::connect(("127.0.0.1", node_port))?;
            let requests = client.try_clone()?;
            let destination = node.try_clone()?;
            std::thread::spawn(move || forward_requests(requests, destination, refused));
            std::thread::spawn(move || io::copy(&mut node, &mut client));
        }
        Ok(())
    });
    port
}

/// Returns a node whose `proto-max-bulk-len` is 1 MiB, and the command that restores its backup.
fn node_with_backups(directory: &Directory) -> (Node, String) {
    let path = directory.path().display();
    let node = start(directory, "node", &format!("--backup-to {path} --backup-every never"));
    ask(&mut node.client(), "CONFIG SET proto-max-bulk-len 1mb");
    (node, format!("import --backup {path} --replace"))
}

/// Appends elements of 10 kB, of which a part of an import holds 13.
fn push(node: &Node, key: &str, elements: usize) {
    let mut client = node.client();
    for number in 0..elements {
        ask(&mut client, &format!("RPUSH {key} {number:010000}"));
    }
}

/// The file that a restore has announced.
fn file_of_old_value(said: &str) -> &Path {
    let (_, rest) = said.split_once("its old value is in ").expect("the restore names a file");
    Path::new(rest.lines().next().expect("a name follows"))
}

#[test]
fn a_collection_that_fits_one_command_is_replaced_whole_or_not_at_all() {
    let directory = Directory::new("restore-whole");
    let (node, restore) = node_with_backups(&directory);
    let mut client = node.client();
    push(&node, "list", 40);
    back_up(&mut client);
    push(&node, "list", 1);
    fails(relay_refusing(&node, &["RESTORE", "RPUSH"]), &restore);
    assert_eq!(ask(&mut client, "LLEN list").integer(), 41);
    succeeds(node.port, &restore);
    assert_eq!(ask(&mut client, "LLEN list").integer(), 40);
}

#[test]
fn a_collection_of_each_type_that_replaces_its_key_is_equal_and_can_grow() {
    let directory = Directory::new("restore-types");
    let (node, restore) = node_with_backups(&directory);
    let mut client = node.client();
    let expiring = format!("HSETEX expiring PXAT {IN_2100_MS} FIELDS 1 # v");
    let mut add = |numbers: std::ops::Range<usize>| {
        for number in numbers {
            for write in ["SADD set #", "HSET hash # v", "ZADD zset 1 #", "XADD stream * f #", &expiring] {
                ask(&mut client, &write.replace('#', &format!("{number:05000}")));
            }
        }
    };
    add(0..40);
    ask(&mut node.client(), &format!("PEXPIREAT zset {IN_2100_MS}"));
    back_up(&mut node.client());
    add(40..41);
    succeeds(relay_refusing(&node, &["SADD", "HSET", "ZADD", "DYN.XLOAD"]), &restore);
    succeeds(node.port, &restore.replace("--replace", "--verify-only"));
    add(40..250);
}

#[test]
fn a_larger_collection_is_not_deleted_without_the_rights_and_without_a_copy() {
    let directory = Directory::new("restore-parts");
    let (node, restore) = node_with_backups(&directory);
    let mut client = node.client();
    push(&node, "list", 120);
    back_up(&mut client);
    ask(&mut client, "ACL SETUSER weak on nopass ~* +@all -rpush");
    let error = fails(node.port, &format!("{restore} --keys-only --user weak"));
    assert!(error.contains("'rpush'"), "{error}");
    ask(&mut client, "ACL SETUSER weak +rpush -lrange");
    let error = fails(node.port, &format!("{restore} --keys-only --user weak"));
    assert!(error.contains("'lrange'"), "{error}");
    assert_eq!(ask(&mut client, "LLEN list").integer(), 120);

    push(&node, "list", 1);
    // Only damage lets a key go without a copy.
    fails(relay_refusing(&node, &["LRANGE"]), &restore);
    assert_eq!(ask(&mut client, "LLEN list").integer(), 121);
    let error = fails(relay_refusing(&node, &["RPUSH"]), &restore);
    assert!(error.contains("The key \"list\" may be missing or incomplete"), "{error}");
    let (_, advice) = error.split_once("`annulus ").expect("the error names a command");
    succeeds(node.port, advice.split('`').next().unwrap());
    assert_eq!(ask(&mut client, "LLEN list").integer(), 121);
    std::fs::remove_file(file_of_old_value(&error)).unwrap();

    ask(&mut client, "DEL list");
    // This failure follows the last part.
    fails(relay_refusing(&node, &["LLEN"]), &restore);
    assert_eq!(ask(&mut client, "EXISTS list").integer(), 0, "a key that the target lacked is not left unfinished");
}

#[test]
fn a_key_of_each_type_gets_its_old_value_back_if_a_part_is_refused() {
    let directory = Directory::new("restore-old-value");
    let (node, restore) = node_with_backups(&directory);
    let mut client = node.client();
    push(&node, "key", 120);
    back_up(&mut client);
    let relay = relay_refusing(&node, &["RPUSH"]);
    let before = directory.path().join("before.rdb").display().to_string();
    let expiring = format!("HSETEX key PXAT {IN_2100_MS} FIELDS 1 # v");
    for write in ["SET key #", "SADD key #", "HSET key # v", "ZADD key 0.1 #", "XADD key * f #", &expiring] {
        ask(&mut client, "DEL key");
        for number in 0..600 {
            ask(&mut client, &write.replace('#', &format!("{number:02000}")));
        }
        if write.starts_with("ZADD") {
            ask(&mut client, &format!("PEXPIREAT key {IN_2100_MS}"));
        }
        succeeds(node.port, &format!("export {before}"));
        let error = fails(relay, &restore);
        assert!(error.contains("has its old value again"), "{error}");
        assert!(!file_of_old_value(&error).exists());
        succeeds(node.port, &format!("import {before} --verify-only"));
    }

    ask(&mut client, "DEL key");
    let context = strings(&ask(&mut client, "DYN.GET key")).remove(0);
    for value in ["one", "two"] {
        ask(&mut client, &format!("DYN.PUT key {value} CONTEXT {context}"));
    }
    ask(&mut client, "DYN.ADMIN KEYSPACE SET key ttl 1h");
    fails(relay, &restore);
    assert_eq!(strings(&ask(&mut client, "DYN.GET key"))[1..], ["two", "one"]);
    assert!(ask(&mut client, "PEXPIRETIME key").integer() > IN_2100_MS);
}

#[test]
#[ignore = "slow"]
fn the_old_value_comes_back_after_the_new_one_has_filled_the_node() {
    let directory = Directory::new("restore-full");
    let (source, restore) = node_with_backups(&directory);
    push(&source, "list", 7000);
    back_up(&mut source.client());
    let options = Options::new(&directory.path().join("target")).durability("memory");
    let target = with_flags(options, directory.path(), "--memory-limit 64mb").start();
    push(&target, "list", 300);
    let error = fails(target.port, &restore);
    assert!(error.contains("OOM") && error.contains("has its old value again"), "{error}");
    assert_eq!(ask(&mut target.client(), "LLEN list").integer(), 300);
}

#[test]
fn a_damaged_key_is_replaced_without_a_copy() {
    let directory = Directory::new("restore-damaged");
    let (source, restore) = node_with_backups(&directory);
    push(&source, "victim", 120);
    back_up(&mut source.client());
    let mut target = start(&directory, "target", "");
    ask(&mut target.client(), &format!("SET victim {}", "v".repeat(2000)));
    // After a start the record is not in memory.
    target.stop();
    let target = start(&directory, "target", "");
    let (file, at) = crate::scrub::record_below(directory.path().join("target"));
    std::fs::File::options().write(true).open(file).and_then(|file| file.write_all_at(b"V", at)).unwrap();
    ask(&mut target.client(), "CONFIG SET proto-max-bulk-len 1mb");
    let output = super::annulus(target.port, &restore);
    assert!(
        output.status.success() && String::from_utf8_lossy(&output.stderr).contains("without a copy"),
        "{output:?}"
    );
    assert_eq!(ask(&mut target.client(), "LLEN victim").integer(), 120);
}

#[test]
fn a_collection_is_not_deleted_before_the_siblings_that_replace_it() {
    let directory = Directory::new("restore-siblings");
    let (node, restore) = node_with_backups(&directory);
    let mut client = node.client();
    let context = strings(&ask(&mut client, "DYN.GET key")).remove(0);
    for value in ["one", "two"] {
        ask(&mut client, &format!("DYN.PUT key {value} CONTEXT {context}"));
    }
    back_up(&mut client);
    let shown = ask(&mut client, "GET key");
    ask(&mut client, "DEL key");
    push(&node, "key", 1);
    fails(relay_refusing(&node, &["DYN.PUT"]), &restore);
    assert_eq!(ask(&mut client, "GET key"), shown);
    succeeds(node.port, &restore);
    assert_eq!(strings(&ask(&mut client, "DYN.GET key")).len(), 3, "a context and two values");
}
