//! A cluster of the last release's real server is upgraded to this build, node by node, under a verifying load.

use crate::relayed_cluster::{Cluster, write_secret};
use support::directory::Directory;
use support::figures::fields;
use support::node::Options;
use support::release;
use support::resp::{Client, Reply};
use support::retries::Retries;

const NODES: usize = 3;
/// The test ends the load earlier.
const LOAD: &str = "--seconds 400 --clients 6 --keys 4 --rate 300 --settle 60 --patience 20000";
/// A file of nothing but comments, as older clusters may have. Both releases must derive the same secret from it.
const SECRET_FILE: &str = "# Managed by a configuration tool\n#a-secret-that-begins-like-a-comment";
/// A node without data refuses [`SECRET_FILE`], so the cluster is founded with the same secret behind a backslash.
const FOUNDING_SECRET_FILE: &str = "\\#a-secret-that-begins-like-a-comment";
/// Each round adds so many elements of 100 bytes to each collection, which makes it a tree.
const ELEMENTS: usize = 200;
/// A node that has just started may refuse a command until its links are up. This limit is for the whole test.
const RETRIES: usize = 50;

fn element(number: usize) -> String {
    format!("{number:0100}")
}

/// Repeats an idempotent command until it is served.
fn send(client: &mut Client, retries: &mut Retries, command: &str) -> Reply {
    retries.until_served(command, || client.words(command))
}

fn write_round(client: &mut Client, retries: &mut Retries, round: usize) {
    let numbers = round * ELEMENTS..(round + 1) * ELEMENTS;
    let pairs: String = numbers.map(|number| format!(" {number} {}", element(number))).collect();
    send(client, retries, &format!("ZADD board{pairs}"));
    send(client, retries, &format!("HSET hash{pairs}"));
    send(client, retries, &format!("SET round {round} EX 100000"));
    send(client, retries, &format!("ACL SETUSER user{round} on >password +@read ~*"));
}

/// Checks that a node serves the writes of all rounds up to `round`.
fn check_rounds(client: &mut Client, retries: &mut Retries, round: usize) {
    let mut read = |command: &str| send(client, retries, command);
    let expected: Vec<String> = (0..(round + 1) * ELEMENTS).map(element).collect();
    for command in ["ZRANGE board 0 -1", "HVALS hash"] {
        let reply = read(command);
        let mut found: Vec<_> = reply.items().iter().map(|item| String::from_utf8_lossy(item.bytes())).collect();
        found.sort();
        assert!(found == expected, "{command} has {} elements after round {round}", found.len());
    }
    assert_eq!(read("GET round").bytes(), round.to_string().as_bytes());
    assert_eq!(read("KEYS roun?").items().len(), 1);
    assert!(read("TTL round").integer() > 90_000);
    for user in 0..=round {
        read(&format!("AUTH user{user} password")).expect_ok();
    }
}

#[test]
#[ignore = "builds the last release: `cargo xtask ci --full` runs it"]
fn a_cluster_of_the_last_release_is_upgraded_under_load() {
    let released = match release::server() {
        Ok(released) => released,
        Err(why) => return support::skip(&why),
    };
    let backups = Directory::new("upgrade-backups");
    let place = backups.path().to_string_lossy();
    let with_backups = |options: Options| {
        ["--backup-to", &place, "--backup-every", "never"].into_iter().fold(options, Options::argument)
    };
    let mut cluster = Cluster::start_with("upgrade", NODES, |options, cluster| {
        if options.port == cluster.places[0].port {
            write_secret(cluster.secret(), FOUNDING_SECRET_FILE);
        }
        with_backups(options).program(&released)
    });
    cluster.wait_members(&[0, 1, 2], NODES, NODES);
    write_secret(cluster.secret(), SECRET_FILE);
    let mut retries = Retries::at_most(RETRIES);
    write_round(&mut cluster.client(0), &mut retries, 0);
    send(&mut cluster.client(0), &mut retries, "SET constant 1");
    send(&mut cluster.client(0), &mut retries, "DYN.ADMIN BACKUP NOW");
    let load = cluster.torture(LOAD);
    cluster.expect_load();
    // Node 0 is rolled back once.
    let current = support::node::binary();
    let steps = [(0, current), (0, &released), (0, current), (1, current), (2, current)];
    for (round, (number, program)) in (1..).zip(steps) {
        // The last node crashes, so that this build recovers the release's write-ahead log.
        if number == NODES - 1 {
            cluster.kill(number)
        } else {
            cluster.stop(number)
        }
        cluster.restart_with(number, |options| with_backups(options).program(program));
        let running = std::fs::read_link(format!("/proc/{}/exe", cluster.node(number).id())).unwrap();
        assert_eq!(running, program.canonicalize().unwrap());
        cluster.wait_members(&[0, 1, 2], NODES, NODES);
        write_round(&mut cluster.client(round % NODES), &mut retries, round);
        // Each version builds on the runs of the other.
        let run = fields(&cluster.client(number).words("DYN.ADMIN BACKUP NOW"));
        assert!(run["new_bytes"].integer() < run["bytes"].integer(), "{run:?}");
        for node in 0..NODES {
            check_rounds(&mut cluster.client(node), &mut retries, round);
        }
        cluster.expect_load();
    }
    assert!(load.end().acknowledged() > 300, "too few writes to show anything");
    cluster.wait_converged();
    (0..NODES).for_each(|number| cluster.node(number).expect_alive());
    let restored = Options::new(&cluster.path().join("restored")).start();
    crate::backup::succeeds(restored.port, &format!("import --backup {place}"));
    check_rounds(&mut restored.client(), &mut retries, steps.len());
}
