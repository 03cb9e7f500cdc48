//! Disaster recovery: all nodes restored from snapshots, a rolled-back data directory, a cloned one, and the status
//! that must report them truthfully.

use std::convert::identity;
use std::io::{Read, Write};
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use support::figures::fields;
use support::node::{Node, Options, binary};
use support::resp::{Client, Reply};
use support::wait_until;

use crate::relayed_cluster::{Cluster, Place};

const KEYS: usize = 200;

fn admin(arguments: &[&str]) -> Output {
    Command::new(binary()).arg("admin").args(arguments).env_remove("ANNULUS_PASSWORD").output().expect("it starts")
}

fn text(path: &Path) -> &str {
    path.to_str().expect("plain names")
}

/// The first line of the status, and whether `--check` accepts it.
fn check(port: u16) -> (String, bool) {
    let output = admin(&["--endpoint", &format!("127.0.0.1:{port}"), "status", "--check"]);
    (String::from_utf8_lossy(&output.stdout).into_owned(), output.status.success())
}

pub(crate) fn wait_healthy(port: u16) {
    wait_until("the status check to pass", || check(port).1);
}

fn write_keys(client: &mut Client) {
    (0..KEYS).for_each(|number| client.words(&format!("SET key-{number} {number}")).expect_ok());
}

/// False while reads are refused. A wrong answer fails the test.
fn has_keys(client: &mut Client) -> bool {
    (0..KEYS).all(|number| {
        let reply = client.words(&format!("GET key-{number}"));
        assert!(reply.error().is_some() || reply == Reply::Bulk(number.to_string().into()), "key-{number}: {reply}");
        reply.error().is_none()
    })
}

/// Nodes with the keys, and a snapshot of each. Only the last snapshot has the new value of `late`.
fn with_snapshots(name: &str, nodes: usize) -> (Cluster, Vec<String>) {
    let cluster = Cluster::start(name, nodes);
    cluster.ports().into_iter().for_each(wait_healthy);
    let mut client = cluster.client(0);
    client.words("DYN.CONSISTENCY W 3").expect_ok();
    write_keys(&mut client);
    client.words("SET late old").expect_ok();
    let take = |number: usize| {
        if number == nodes - 1 {
            client.words("SET late new").expect_ok();
        }
        let snapshot = text(&cluster.path().join(format!("snapshot-{number}"))).to_owned();
        assert_eq!(cluster.client(number).words(&format!("DYN.ADMIN SNAPSHOT {snapshot}")).error(), None);
        snapshot
    };
    let snapshots = (0..nodes).map(take).collect();
    (cluster, snapshots)
}

/// Restores a snapshot as a node of the cluster `drill`, and starts it.
pub(crate) fn restore_apart(
    cluster: &Cluster,
    places: &[Place],
    snapshots: &[String],
    number: usize,
    change: impl FnOnce(Options) -> Options,
) -> Node {
    let (place, seeds) = (&places[number], places.iter().map(Place::as_seed).collect::<Vec<_>>());
    let output = admin(&["restore", &snapshots[number], "--data", text(&place.data), "--cluster", "drill"]);
    assert!(output.status.success(), "{output:?}");
    let is_one_cut = Path::new(&snapshots[number]).join("cut").exists();
    let says = if is_one_cut { "its cut is" } else { "separate snapshots are not one cut" };
    assert!(String::from_utf8_lossy(&output.stdout).contains(says), "{output:?}");
    let options = change(cluster.options_at(place, "drill", cluster.secret()));
    options.without("--seeds").argument("--seeds").argument(&seeds.join(",")).start()
}

/// Waits until two restored nodes have met, checks that they guess nothing, and gives the missing member.
fn wait_for_two_of_three(early: &[Node]) -> String {
    wait_until("a write to reach both", || early[0].client().words("SET meanwhile 1").error().is_none());
    let missing = || {
        let (line, is_healthy) = check(early[0].port);
        assert!(!is_healthy, "{line}");
        let is_one = line.split_once("The snapshots of")?.1.matches("not-restored").count() == 1;
        let node = line.split_once("admin remove ")?.1.split_once(',')?.0;
        is_one.then(|| node.to_owned())
    };
    wait_until("the status to name the missing snapshot", || missing().is_some());
    for command in ["GET late", "DEL late"] {
        assert!(early[0].client().words(command).error().is_some(), "{command}");
    }
    missing().expect("it is still missing")
}

fn copy_directory(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([from, to]).status().expect("cp starts").success());
}

#[test]
#[ignore = "slow"]
fn a_snapshot_without_a_majority_exits_with_an_error() {
    let mut cluster = Cluster::start("unverified-snapshot", 3);
    let (port, root) = (cluster.ports()[0], cluster.path().to_owned());
    let snapshot = |name| admin(&["--endpoint", &format!("127.0.0.1:{port}"), "snapshot", text(&root.join(name))]);
    wait_until("a settled cluster", || check(port).0.starts_with("SAFE. Every key has 3"));
    let output = snapshot("whole");
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    (1..3).for_each(|number| cluster.kill(number));
    let output = snapshot("unverified");
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stdout).contains("copied_bytes"), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("Take all snapshots again"), "{output:?}");
}

#[test]
#[ignore = "slow"]
fn all_nodes_restored_into_their_own_cluster_serve_without_a_further_command() {
    let (mut cluster, snapshots) = with_snapshots("restore-all", 3);
    for (number, snapshot) in snapshots.iter().enumerate() {
        cluster.kill(number);
        cluster.wipe(number);
        assert!(admin(&["restore", snapshot, "--data", text(&cluster.places[number].data)]).status.success());
    }
    (0..2).for_each(|number| cluster.restart(number));
    wait_until("the late node to be missed", || check(cluster.ports()[0]).0.starts_with("NOT SAFE"));
    cluster.restart(2);
    wait_until("the keys to be served", || has_keys(&mut cluster.client(0)));
}

#[test]
#[ignore = "slow"]
fn a_drill_waits_for_the_last_snapshot_and_leaves_the_running_cluster_alone() {
    let (cluster, snapshots) = with_snapshots("drill", 3);
    let places: Vec<Place> = (0..3).map(|number| cluster.place_apart(number)).collect();
    let same_name = admin(&["restore", &snapshots[0], "--data", text(&places[0].data), "--cluster", "test"]);
    assert!(String::from_utf8_lossy(&same_name.stderr).contains("another name"), "{same_name:?}");
    let restore = |number: usize| restore_apart(&cluster, &places, &snapshots, number, identity);
    let early = [restore(1), restore(0)];
    wait_for_two_of_three(&early);
    wait_until("the drill to say that it cannot serve", || {
        early[0].client().words("CLUSTER INFO").to_string().contains("cluster_state:fail")
    });
    let slots = early[0].client().words("CLUSTER NODES").to_string();
    let old_address = |place: &Place| format!("{}:", place.peers.front.ip());
    assert!(!cluster.places.iter().any(|place| slots.contains(&old_address(place))), "{slots}");
    let late = restore(2);
    wait_healthy(late.port);
    assert_eq!(early[0].client().words("GET late"), Reply::Bulk(b"new".into()));
    wait_until("the keys to be served", || has_keys(&mut late.client()));
    assert_eq!(early[0].client().words("DEL key-0"), Reply::Integer(1));
    assert!(has_keys(&mut cluster.client(0)));
    cluster.ports().into_iter().for_each(wait_healthy);
}

#[test]
#[ignore = "slow"]
fn six_nodes_restored_in_any_order_with_deletes_in_between_lose_no_key() {
    let (cluster, snapshots) = with_snapshots("restore-six", 6);
    let places: Vec<Place> = (0..6).map(|number| cluster.place_apart(number)).collect();
    let (mut nodes, mut deleted, mut in_doubt) = (Vec::new(), Vec::new(), Vec::new());
    for number in [4, 1, 5, 0, 3, 2] {
        nodes.push(restore_apart(&cluster, &places, &snapshots, number, identity));
        let mut client = nodes[0].client();
        wait_until("the new node to be heard", || {
            let members = client.words("DYN.ADMIN MEMBERS");
            members.items().iter().filter(|member| member.to_string().contains("not-restored")).count()
                == 6 - nodes.len()
        });
        for key in (number..KEYS).step_by(60) {
            match client.words(&format!("DEL key-{key}")) {
                Reply::Integer(1) => deleted.push(key),
                reply if reply.error().is_some_and(|error| error.starts_with("INDOUBT")) => in_doubt.push(key),
                reply => assert!(reply.error().is_some(), "key-{key}: {reply}"),
            }
        }
    }
    nodes.iter().for_each(|node| wait_healthy(node.port));
    let mut client = nodes[5].client();
    for key in (0..KEYS).filter(|key| !in_doubt.contains(key)) {
        let reply = client.words(&format!("GET key-{key}"));
        let is_right =
            if deleted.contains(&key) { reply.is_null() } else { reply == Reply::Bulk(key.to_string().into()) };
        assert!(is_right, "key-{key}: {reply}");
    }
}

#[test]
#[ignore = "slow"]
fn a_lost_snapshot_is_given_up_by_name() {
    let (cluster, snapshots) = with_snapshots("give-up", 3);
    let places: Vec<Place> = (0..3).map(|number| cluster.place_apart(number)).collect();
    let early = [0, 1].map(|number| restore_apart(&cluster, &places, &snapshots, number, identity));
    let missing = wait_for_two_of_three(&early);
    let mut client = early[0].client();
    // REMOVE replies after a minute in which other members may object, or after two if the node has stalled.
    client.stream().set_read_timeout(Some(Duration::from_secs(120) + support::TIMEOUT)).expect("it is a socket");
    for command in [format!("DYN.ADMIN REMOVE {missing}"), format!("DYN.ADMIN FORGET {missing} GIVE-UP-DATA")] {
        wait_until(&command, || client.words(&command).error().is_none());
    }
    wait_until("the keys to be served", || has_keys(&mut early[1].client()));
    assert_eq!(early[1].client().words("GET meanwhile"), Reply::Bulk(b"1".into()));
}

#[test]
#[ignore = "slow"]
fn a_directory_that_went_back_in_time_gives_no_wrong_answer() {
    let mut cluster = Cluster::start("rollback", 3);
    wait_healthy(cluster.ports()[2]);
    let (data, image) = (cluster.places[2].data.clone(), cluster.path().join("image"));
    cluster.stop(2);
    copy_directory(&data, &image);
    cluster.restart(2);
    // Node 1 is the witness: it has to store a mark of the later run.
    let marks = |number: usize| std::fs::read(cluster.places[number].data.join("watermarks")).ok();
    for number in [2, 2, 1, 1] {
        let before = marks(number);
        wait_until("a watermark to be stored", || marks(number) != before);
    }
    cluster.stop(1);
    write_keys(&mut cluster.client(0));
    [2, 0].into_iter().for_each(|number| cluster.stop(number));
    cluster.wipe(2);
    copy_directory(&image, &data);
    [1, 2].into_iter().for_each(|number| cluster.restart(number));
    wait_until("node 2 to notice", || cluster.node(2).said().contains("went back in time"));
    assert!(!has_keys(&mut cluster.client(1)), "only node 0 has them");
    cluster.restart(0);
    wait_until("the keys to be served", || has_keys(&mut cluster.client(2)));
}

#[test]
#[ignore = "slow"]
fn a_copy_of_a_running_member_does_not_start() {
    let mut cluster = Cluster::start("clone", 3);
    let place = cluster.place_beside();
    cluster.stop(2);
    copy_directory(&cluster.places[2].data, &place.data);
    cluster.restart(2);
    let (status, said) = cluster.options_at(&place, "test", cluster.secret()).start_refused();
    assert!(status.code() == Some(1) && said.contains("is a copy of the data directory"), "{said}");
    wait_until("the original to tell", || cluster.node(2).said().contains("copied data directory"));
    wait_healthy(cluster.ports()[0]);
}

fn is_ready(port: u16) -> bool {
    let mut stream = std::net::TcpStream::connect(("127.0.0.1", port)).expect("the node serves HTTP");
    stream.write_all(b"GET /health/ready HTTP/1.1\r\nHost: localhost\r\n\r\n").expect("a short request");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("an answer");
    answer.starts_with("HTTP/1.1 200")
}

#[test]
#[ignore = "slow"]
fn a_node_that_is_cut_off_is_not_ready_and_sends_sentinel_clients_away() {
    let http_of = |port: u16| port + 9;
    let with_http = |options: Options, _: &Cluster| {
        let address = format!("127.0.0.1:{}", http_of(options.port));
        options.argument("--http").argument(&address)
    };
    let cluster = Cluster::start_with("cut-off", 3, with_http);
    wait_healthy(cluster.ports()[0]);
    let master_at = |node| cluster.client(node).words("SENTINEL GET-MASTER-ADDR-BY-NAME any");
    let named = master_at(0).items()[1].clone();
    let node = cluster.ports().iter().position(|port| named == Reply::Bulk(port.to_string().into())).expect("a node");
    let (port, master) = (cluster.ports()[node], || master_at(node));
    wait_healthy(port);
    assert!(is_ready(http_of(port)));
    let mut stranded = cluster.client(node);
    cluster.relay.cut_node(node, true, true);
    wait_until("the Sentinel client to be closed", || stranded.try_command(&[b"PING"]).is_err());
    wait_until("every report to say that the node is cut off", || {
        let masters = cluster.client(node).words("SENTINEL MASTERS");
        let is_down = fields(&masters.items()[0])["flags"] == Reply::Bulk(b"master,s_down,o_down".into());
        is_down && !is_ready(http_of(port)) && master().is_null() && !check(port).1
    });
    assert!(is_ready(http_of(cluster.ports()[(node + 1) % 3])));
    cluster.relay.heal_node(node);
    wait_until("the node to serve again", || is_ready(http_of(port)) && !master().is_null());
}
