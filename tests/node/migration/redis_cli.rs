//! `redis-cli --rdb`.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use annulus_rdb::Value;
use support::conda_program;
use support::directory::Directory;
use support::node::Options;
use support::wait_until;

use super::{Contents, IN_2100_MS, command, contents_of, save, succeeds, values};
use crate::relayed_cluster::Cluster;

const DOWNLOAD: &str = "REPLCONF capa eof rdb-only 1\r\nSYNC\r\n";

fn send(port: u16, commands: &str) -> TcpStream {
    let mut socket = TcpStream::connect(("127.0.0.1", port)).expect("the node listens");
    socket.set_read_timeout(Some(Duration::from_secs(60))).expect("it is not zero");
    socket.write_all(commands.as_bytes()).expect("the node reads");
    socket
}

/// All that the node sends until it closes the connection.
fn replies(port: u16, commands: &str) -> Vec<u8> {
    let mut replies = Vec::new();
    send(port, commands).read_to_end(&mut replies).expect("the node closes the connection");
    replies
}

/// The file in some replies, which must end with it.
fn file_in(replies: &[u8]) -> Option<&[u8]> {
    let mut parts = replies.splitn(2, |byte| *byte == b'$').nth(1)?.splitn(2, |byte| *byte == b'\n');
    let (length, file) = (parts.next()?, parts.next()?);
    assert_eq!(length, format!("{}\r", file.len()).as_bytes());
    Some(file)
}

#[test]
#[ignore = "needs Redis"]
fn redis_cli_downloads_the_keys_and_the_functions_of_a_cluster() {
    let Some(redis_cli) = conda_program("redis-server", "redis-cli") else { return };
    let mut contents = Contents::new();
    for number in 0..30 {
        let values = if number == 0 { values(1100, 1000) } else { values(number, 4) };
        for (kind, value) in values.into_iter().enumerate() {
            let place = ([0, 1, 15][number % 3], format!("{number}:{kind}").into_bytes());
            contents.insert(place, ((number % 2 == 0).then_some(IN_2100_MS), value));
        }
    }
    let cluster = Cluster::start("migration-redis-cli", 3);
    cluster.wait_members(&[0, 1, 2], 3, 3);
    let (directory, port) = (cluster.path().to_owned(), cluster.places[0].port);
    save(&directory.join("in.rdb"), &contents);
    succeeds(&command(&directory, port, "import in.rdb").output().unwrap());
    let library = b"#!lua name=shop\nredis.register_function('one', function() return 1 end)";
    assert_eq!(cluster.client(0).command(&[b"FUNCTION", b"LOAD", library]).bytes(), b"shop");

    for (flag, expected) in [("--rdb", contents), ("--functions-rdb", Contents::new())] {
        let path = directory.join("out.rdb");
        succeeds(&Command::new(&redis_cli).args(["-p", &port.to_string(), flag]).arg(&path).output().unwrap());
        let file = std::fs::read(path).unwrap();
        assert!(contents_of(&file) == expected, "{flag}");
        assert!(file.windows(library.len()).any(|part| part == library), "{flag}");
    }
}

#[test]
fn the_file_has_the_earlier_writes_of_its_connection_and_is_its_last_reply() {
    let directory = Directory::new("migration-sync");
    let node = Options::new(directory.path()).start();
    let replies = replies(node.port, &format!("SET a 1\r\n{DOWNLOAD}SET b 1\r\n"));
    assert!(replies.starts_with(b"+OK\r\n+OK\r\n"));
    let expected = Contents::from([((0, b"a".to_vec()), (None, Value::String(b"1".to_vec())))]);
    assert_eq!(contents_of(file_in(&replies).unwrap()), expected);
    assert_eq!(node.client().words("EXISTS b").to_string(), ":0");
}

#[test]
fn a_replica_and_a_user_who_may_not_read_all_keys_get_no_file() {
    let directory = Directory::new("migration-sync-refused");
    let node = Options::new(directory.path()).start();
    node.client().words("ACL SETUSER some on >secret +@all ~a*").expect_ok();
    node.client().words("ACL SETUSER reader on >secret +@read ~*").expect_ok();
    for (commands, error) in [
        ("REPLCONF capa eof\r\nSYNC\r\n".to_owned(), "-ERR SYNC is not served"),
        ("REPLCONF listening-port 1\r\n".to_owned(), "-ERR REPLCONF is not served"),
        ("REPLCONF rdb-only 1\r\nRESET\r\nSYNC\r\n".to_owned(), "-ERR SYNC is not served"),
        ("REPLCONF rdb-only 1\r\nMULTI\r\nSYNC\r\n".to_owned(), "-ERR SYNC is not served"),
        (format!("AUTH some secret\r\n{DOWNLOAD}"), "-NOPERM No permissions to access a key"),
        (format!("AUTH reader secret\r\n{DOWNLOAD}"), "-NOPERM User reader has no permissions to run"),
    ] {
        let replies = String::from_utf8(replies(node.port, &format!("{commands}QUIT\r\n"))).unwrap();
        assert!(replies.contains(error), "{commands}: {replies}");
    }
}

#[test]
fn clients_that_do_not_read_are_limited_and_their_close_ends_their_downloads() {
    let directory = Directory::new("migration-sync-unread");
    let node = Options::new(directory.path()).start();
    let mut client = node.client();
    for number in 0..24 {
        client.command(&[b"SET", format!("{number}").as_bytes(), &vec![b'v'; 1 << 20]]).expect_ok();
    }
    let begun = |_| {
        let mut socket = send(node.port, DOWNLOAD);
        assert!(Read::by_ref(&mut socket).take(100).read_to_end(&mut Vec::new()).is_ok_and(|bytes| bytes == 100));
        socket
    };
    let unread: Vec<TcpStream> = (0..4).map(begun).collect();
    assert!(replies(node.port, DOWNLOAD).starts_with(b"+OK\r\n-BUSY "));
    drop(unread);
    wait_until("another download", || {
        file_in(&replies(node.port, DOWNLOAD)).is_some_and(|file| contents_of(file).len() == 24)
    });
}
