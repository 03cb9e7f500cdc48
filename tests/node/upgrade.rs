//! A cluster of the last release's real server is upgraded to this build, taken back, upgraded again and finalized, node by
//! node, under a verifying load. The shorter tests play the upgrade from this build to the next: see `rolling.rs`.

use std::path::Path;

use crate::relayed_cluster::{Cluster, write_secret};
use support::directory::Directory;
use support::figures::fields;
use support::node::Options;
use support::release;
use support::resp::{Client, Reply};
use support::retries::Retries;
use support::wait_until;

const NODES: usize = 5;
const ALL: [usize; NODES] = [0, 1, 2, 3, 4];
/// The test ends the load earlier.
const LOAD: &str = "--seconds 900 --clients 6 --keys 4 --rate 300 --settle 60 --patience 20000";
/// A file of nothing but comments, as older clusters may have. Both releases must derive the same secret from it.
const SECRET_FILE: &str = "# Managed by a configuration tool\n#a-secret-that-begins-like-a-comment";
/// A node without data refuses [`SECRET_FILE`], so the cluster is founded with the same secret behind a backslash.
const FOUNDING_SECRET_FILE: &str = "\\#a-secret-that-begins-like-a-comment";
/// Each round adds so many elements of 100 bytes to each collection, which makes it a tree.
const ELEMENTS: usize = 200;
/// A node that has just started may refuse a command until its links are up. This limit is for the whole test.
const RETRIES: usize = 150;
/// Makes this build act as the next version.
const NEXT: (&str, &str) = ("ANNULUS_NEXT_VERSION", "1");
const FINALIZE: &str = "DYN.ADMIN UPGRADE FINALIZE";
const REMINDER: &str = "annulus admin upgrade finalize";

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

/// The status line, and whether `status --check` passes.
fn safety(client: &mut Client) -> (String, bool) {
    let safety = fields(&fields(&client.words("DYN.ADMIN STATUS"))["safety"]);
    (String::from_utf8_lossy(safety["text"].bytes()).into_owned(), safety["healthy"].integer() == 1)
}

fn is_finalized(client: &mut Client) -> bool {
    fields(&client.words("DYN.ADMIN UPGRADE"))["finalized"].integer() == 1
}

fn expect_refusal(client: &mut Client, reason: &str) {
    let reply = client.words(FINALIZE);
    assert!(reply.error().is_some_and(|error| error.contains(reason)) && !is_finalized(client), "{reply}");
}

/// Waits until a node is healthy, and reminds of the upgrade.
fn wait_reminded(client: &mut Client) {
    wait_until(
        "a healthy status with the reminder",
        || matches!(safety(client), (line, true) if line.contains(REMINDER)),
    );
    assert!(!is_finalized(client));
}

/// Finalizes twice, and waits until all nodes know.
fn finalize(cluster: &Cluster) {
    wait_reminded(&mut cluster.client(0));
    for _ in 0..2 {
        cluster.client(0).words(FINALIZE).expect_ok();
    }
    for number in 0..cluster.places.len() {
        wait_until("the upgrade to be finalized", || is_finalized(&mut cluster.client(number)));
        assert!(!safety(&mut cluster.client(number)).0.contains("upgrade"));
    }
}

#[test]
fn a_standalone_node_can_go_back_until_it_is_finalized() {
    let directory = Directory::new("upgrade-standalone");
    let this = || Options::new(&directory.path().join("data")).cores(1);
    let mut node = this().start();
    assert!(is_finalized(&mut node.client()), "a new node has no version to go back to");
    node.stop();
    let mut node = this().environment(NEXT.0, NEXT.1).start();
    wait_reminded(&mut node.client());
    node.stop();
    this().start().stop();

    let mut node = this().environment(NEXT.0, NEXT.1).start();
    assert!(node.client().words("DYN.ADMIN UPGRADE NOW").error().is_some());
    for _ in 0..2 {
        node.client().words(FINALIZE).expect_ok();
        assert!(is_finalized(&mut node.client()));
    }
    node.kill();
    let (_, said) = this().start_refused();
    assert!(said.contains("is finalized at protocol") && said.contains("start the newer version again"), "{said}");
}

#[test]
#[ignore = "slow"]
fn a_cluster_is_finalized_only_when_all_members_answer_with_the_new_version() {
    let mut cluster = Cluster::start("upgrade-finalize", 3);
    wait_until("a new cluster to be finalized", || (0..3).all(|number| is_finalized(&mut cluster.client(number))));
    for number in 0..3 {
        if number > 0 {
            expect_refusal(&mut cluster.client(0), "upgrade it first");
        }
        cluster.stop(number);
        cluster.restart_with(number, |options| options.environment(NEXT.0, NEXT.1));
        cluster.wait_members(&[0, 1, 2], 3, 3);
    }
    wait_reminded(&mut cluster.client(0));
    cluster.stop(2);
    wait_until("the member to be missed", || safety(&mut cluster.client(0)).0.contains("has not answered"));
    expect_refusal(&mut cluster.client(0), "its version is unknown");
    cluster.restart_with(2, |options| options.environment(NEXT.0, NEXT.1));
    finalize(&cluster);
    cluster.kill(2);
    let (_, said) = cluster.options(2).start_refused();
    assert!(said.contains("is finalized at protocol"), "{said}");
}

#[test]
#[ignore = "builds the last release: `cargo xtask ci --full` runs it"]
fn a_cluster_of_the_last_release_is_upgraded_under_load() {
    let released = match release::server() {
        Ok(released) => released,
        Err(why) => return support::skip(&why),
    };
    let directory = Directory::new("upgrade-backups");
    let [place, settings] = ["runs", "annulus.toml"].map(|name| directory.path().join(name).display().to_string());
    std::fs::create_dir(&place).expect("our own directory");
    // With the default of 1,024, the backups would take most of the time.
    std::fs::write(&settings, "partitions = 32\n").expect("our own directory");
    let with_backups = |options: Options| {
        let flags = ["--backup-to", &place, "--backup-every", "never", "--config", &settings];
        flags.into_iter().fold(options, Options::argument)
    };
    let mut cluster = Cluster::start_with("upgrade", NODES, |options, cluster| {
        if options.port == cluster.places[0].port {
            write_secret(cluster.secret(), FOUNDING_SECRET_FILE);
        }
        with_backups(options).program(&released)
    });
    cluster.wait_members(&ALL, NODES, NODES);
    write_secret(cluster.secret(), SECRET_FILE);
    let mut retries = Retries::at_most(RETRIES);
    write_round(&mut cluster.client(0), &mut retries, 0);
    send(&mut cluster.client(0), &mut retries, "SET constant 1");
    send(&mut cluster.client(0), &mut retries, "DYN.ADMIN BACKUP NOW");
    let load = cluster.torture(LOAD);
    cluster.expect_load();
    let restart = |cluster: &mut Cluster, number: usize, program: &Path| {
        cluster.restart_with(number, |options| with_backups(options).program(program));
        let running = std::fs::read_link(format!("/proc/{}/exe", cluster.node(number).id())).unwrap();
        assert_eq!(running, program.canonicalize().unwrap());
        cluster.wait_members(&ALL, NODES, NODES);
        cluster.expect_load();
    };
    let (current, mut round) = (support::node::binary(), 0);
    for program in [current, &released, current] {
        for number in ALL {
            // The last node crashes, so that each version recovers the other's write-ahead log.
            if number == NODES - 1 {
                cluster.kill(number)
            } else {
                cluster.stop(number)
            }
            restart(&mut cluster, number, program);
            if number == 0 && program == current {
                expect_refusal(&mut cluster.client(0), "upgrade it first");
            }
            // One round is written by a cluster of both versions, and one by a cluster of this one.
            if number == 1 || number == NODES - 1 {
                round += 1;
                write_round(&mut cluster.client(round % NODES), &mut retries, round);
                // Each version builds on the runs of the other.
                let run = fields(&send(&mut cluster.client(number), &mut retries, "DYN.ADMIN BACKUP NOW"));
                assert!(run["new_bytes"].integer() < run["bytes"].integer(), "{run:?}");
                for node in ALL {
                    check_rounds(&mut cluster.client(node), &mut retries, round);
                }
            }
        }
        if program == current {
            wait_reminded(&mut cluster.client(0));
        }
    }

    finalize(&cluster);
    cluster.stop(0);
    let (_, said) = with_backups(cluster.options(0)).program(&released).start_refused();
    assert!(said.contains("members") && said.contains("use the newer version"), "{said}");
    restart(&mut cluster, 0, current);
    assert!(is_finalized(&mut cluster.client(0)));
    write_secret(cluster.secret(), FOUNDING_SECRET_FILE);
    let newcomer = cluster.options_at(&cluster.place_beside(), "test", cluster.secret());
    let mut newcomer = with_backups(newcomer).without("--found").program(&released).spawn();
    wait_until("an older node to be refused", || newcomer.said().contains("no common protocol version"));
    newcomer.kill();

    assert!(load.end().acknowledged() > 300, "too few writes to show anything");
    for node in ALL {
        cluster.node(node).expect_alive();
        wait_until("a healthy status", || safety(&mut cluster.client(node)).1);
        check_rounds(&mut cluster.client(node), &mut retries, round);
    }
    // A cut builds on the runs that had none.
    let run = fields(&send(&mut cluster.client(0), &mut retries, "DYN.ADMIN BACKUP NOW"));
    assert!(run["consistent"].integer() == 1 && run["new_bytes"].integer() < run["bytes"].integer(), "{run:?}");
    let restored = Options::new(&cluster.path().join("restored")).start();
    crate::backup::succeeds(restored.port, &format!("import --backup {place}"));
    check_rounds(&mut restored.client(), &mut retries, round);
    a_standalone_node_is_taken_back(&released);
}

fn a_standalone_node_is_taken_back(released: &Path) {
    let directory = Directory::new("upgrade-back");
    let (current, mut retries) = (support::node::binary(), Retries::at_most(0));
    let options = |program| Options::new(&directory.path().join("data")).cores(1).program(program);
    for (round, program) in [released, current, released, current].into_iter().enumerate() {
        let mut node = options(program).start();
        write_round(&mut node.client(), &mut retries, round);
        check_rounds(&mut node.client(), &mut retries, round);
        if round == 3 {
            wait_reminded(&mut node.client());
            node.client().words(FINALIZE).expect_ok();
        }
        node.kill();
    }
    assert!(options(released).start_refused().1.contains("use the newer version"));
    check_rounds(&mut options(current).start().client(), &mut retries, 3);
}
