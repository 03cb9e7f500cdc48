//! `redis-cli --rdb`.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use annulus_rdb::Value;
use support::conda_program;
use support::directory::Directory;
use support::node::{Node, Options};
use support::wait_until;

use super::{Contents, IN_2100_MS, command, contents_of, save, succeeds, values};
use crate::relayed_cluster::Cluster;

const LARGE_KEYS: usize = 24;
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

/// The file in some replies, and the bytes that follow its last mark.
fn file_in(replies: &[u8]) -> Option<(&[u8], &[u8])> {
    let find = |bytes: &[u8], wanted: &[u8]| bytes.windows(wanted.len()).position(|part| part == wanted);
    let (mark, rest) = replies[find(replies, b"$EOF:")? + 5..].split_at(40);
    let (file, rest) = rest[2..].split_at(find(&rest[2..], mark)?);
    Some((file, &rest[mark.len()..]))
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
        // The second, shorter file replaces the first.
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
    let (file, rest) = file_in(&replies).unwrap();
    assert_eq!(contents_of(file), expected);
    assert_eq!(rest, b"");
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

/// Starts a node whose file is larger than the buffers of a socket.
fn node_with_large_file(directory: &Directory) -> Node {
    let node = Options::new(directory.path()).start();
    let mut client = node.client();
    for number in 0..LARGE_KEYS {
        client.command(&[b"SET", format!("{number}").as_bytes(), &vec![b'v'; 1 << 20]]).expect_ok();
    }
    node
}

/// Sends some commands, and reads until the first value of the file. Returns the connection and those bytes.
fn begin_download(port: u16, before: &str) -> (TcpStream, Vec<u8>) {
    let (mut socket, mut first) = (send(port, &format!("{before}{DOWNLOAD}")), vec![0; 4096]);
    socket.read_exact(&mut first).expect("the file begins");
    (socket, first)
}

#[test]
fn clients_that_do_not_read_are_limited_and_their_close_ends_their_downloads() {
    let directory = Directory::new("migration-sync-unread");
    let node = node_with_large_file(&directory);
    let unread: Vec<_> = (0..4).map(|_| begin_download(node.port, "")).collect();
    assert!(replies(node.port, DOWNLOAD).starts_with(b"+OK\r\n-BUSY "));
    drop(unread);
    wait_until("another download", || {
        file_in(&replies(node.port, DOWNLOAD)).is_some_and(|(file, _)| contents_of(file).len() == LARGE_KEYS)
    });
}

#[test]
fn a_download_ends_when_its_client_is_killed_or_loses_its_rights() {
    let directory = Directory::new("migration-sync-killed");
    let node = node_with_large_file(&directory);
    let mut operator = node.client();
    for command in ["CLIENT KILL USER reader", "ACL SETUSER reader resetkeys ~a*", "ACL DELUSER reader"] {
        operator.words("ACL SETUSER reader reset on >secret +@all ~*").expect_ok();
        let (mut socket, mut received) = begin_download(node.port, "AUTH reader secret\r\n");
        operator.words(command);
        wait_until(command, || !operator.words("CLIENT LIST").to_string().contains("cmd=sync"));
        // The connection may end with a reset.
        let _ = socket.read_to_end(&mut received);
        assert!(received.len() < LARGE_KEYS << 20, "{command}");
    }
}

#[test]
fn no_invalidation_gets_into_the_file() {
    let directory = Directory::new("migration-sync-tracking");
    let node = node_with_large_file(&directory);
    let (mut socket, mut received) = begin_download(node.port, "HELLO 3\r\nCLIENT TRACKING on\r\nGET a\r\n");
    // This client's invalidation is held back behind its BLPOP, and overtakes that after the same time.
    let mut waiter = send(node.port, "HELLO 3\r\nCLIENT TRACKING on\r\nGET b\r\nBLPOP list 0\r\n");
    wait_until("the BLPOP", || node.client().words("CLIENT LIST").to_string().contains("cmd=blpop"));
    node.client().words("MSET a 1 b 1").expect_ok();
    BufReader::new(&mut waiter).read_until(b'>', &mut Vec::new()).unwrap();
    socket.read_to_end(&mut received).unwrap();
    assert_eq!(contents_of(file_in(&received).unwrap().0).len(), LARGE_KEYS);
}
