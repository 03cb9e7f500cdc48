//! The health probes of real nodes without durable data, and the report of a loss.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;

use support::directory::Directory;
use support::node::{Options, binary};
use support::resp::Reply;
use support::wait_until;

use crate::relayed_cluster::Cluster;

const KEYS: usize = 200;
/// A node's HTTP port is this far above its base port.
const HTTP_OFFSET: u16 = 9;

pub(crate) fn in_memory(options: Options) -> Options {
    let address = format!("127.0.0.1:{}", options.port + HTTP_OFFSET);
    options.durability("memory").argument("--http").argument(&address)
}

pub(crate) fn get(port: u16, path: &str) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", port + HTTP_OFFSET)).expect("the node serves HTTP");
    write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n").expect("a short request");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("an answer");
    answer
}

pub(crate) fn passes(port: u16, probe: &str) -> bool {
    get(port, &format!("/health/{probe}")).starts_with("HTTP/1.1 200")
}

/// The output of `annulus admin`, and whether it has succeeded.
pub(crate) fn admin(port: u16, words: &str) -> (String, bool) {
    let mut command = Command::new(binary());
    command.args(["admin", "--endpoint", &format!("127.0.0.1:{port}")]).args(words.split(' '));
    let output = command.env_remove("ANNULUS_PASSWORD").output().expect("it starts");
    (String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(), output.status.success())
}

pub(crate) fn wait_until_healthy(ports: &[u16]) {
    wait_until("the status check to pass", || ports.iter().all(|port| admin(*port, "status --check").1));
}

#[test]
#[ignore = "slow"]
fn restarts_that_follow_the_probes_lose_nothing_and_a_restart_of_all_is_reported() {
    let backups = Directory::new("readiness-backups");
    let path = backups.path().display().to_string();
    let in_memory = |options| {
        in_memory(options).argument("--backup-to").argument(&path).argument("--backup-every").argument("never")
    };
    let mut cluster = Cluster::start_with("readiness", 3, |options, _| in_memory(options));
    let ports = cluster.ports();
    let wait_until_ready = || wait_until("all nodes to be ready", || ports.iter().all(|port| passes(*port, "ready")));
    wait_until_healthy(&ports);
    let mut client = cluster.client(0);
    for key in 0..KEYS {
        client.words(&format!("SET key-{key} v")).expect_ok();
    }
    for node in 0..3 {
        wait_until("the node to be allowed to stop", || passes(ports[node], "may-stop"));
        cluster.stop(node);
        wait_until("the others to be needed", || !passes(ports[(node + 1) % 3], "may-stop"));
        cluster.restart_with(node, in_memory);
        wait_until_ready();
        assert!(cluster.node(node).said().contains("this node is filled"));
    }
    wait_until_healthy(&ports);
    let mut client = cluster.client(0);
    for key in 0..KEYS {
        assert_eq!(client.words(&format!("GET key-{key}")), Reply::Bulk(b"v".into()));
    }

    (0..3).for_each(|node| cluster.kill(node));
    (0..3).for_each(|node| cluster.restart_with(node, in_memory));
    wait_until_ready();
    for port in &ports {
        wait_until("the metric", || {
            get(*port, "/metrics").lines().any(|line| line.starts_with("annulus_data_missing") && line.ends_with(" 1"))
        });
        let (line, is_healthy) = admin(*port, "status --check");
        assert!(!is_healthy && line.starts_with("NOT SAFE. Acknowledged writes may be lost"), "{line}");
        wait_until("may-stop to name the loss", || get(*port, "/health/may-stop").contains("data may be missing"));
    }
    assert!(cluster.node(0).said().contains("acknowledged writes may be lost"));
    let (refusal, has_succeeded) = admin(ports[0], "backup now");
    assert!(!has_succeeded && refusal.contains("the last backup stays the newest"), "{refusal}");
    wait_until("a forced backup to succeed", || admin(ports[0], "backup now --force").1);
    let (refusal, has_succeeded) = admin(ports[0], "forget loss");
    assert!(!has_succeeded && refusal.contains("GIVE-UP-DATA"), "{refusal}");
    assert!(admin(ports[0], "forget loss GIVE-UP-DATA").1);
    wait_until("a backup to succeed", || admin(ports[0], "backup now").1);
    wait_until_healthy(&ports);
}
