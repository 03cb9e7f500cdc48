//! `annulus dev` as a process: its refusals, and its commands that inject and end faults in a local cluster.

use serde_json::{Value, json};
use std::process::{Command, Output};
use support::directory::Directory;
use support::figures::Figures;
use support::local_cluster::LocalCluster;
use support::machine;
use support::node::{binary, free_ports_for};
use support::resp::Client;
use support::wait_until;

use crate::http::post;

fn dev(arguments: &str) -> Output {
    Command::new(binary()).arg("dev").args(arguments.split_whitespace()).output().expect("the binary can be started")
}

fn failed(arguments: &str, code: i32, word: &str) {
    let output = dev(arguments);
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(code), "{arguments}: {said}");
    assert!(said.contains(word) && !said.contains("panicked"), "{arguments}: {said}");
}

#[test]
fn what_cannot_be_is_refused() {
    let directory = Directory::new("dev-refused");
    let path = directory.path().display();
    failed("--nodes 0", 2, "--nodes: 0 is outside 1 to 16");
    failed("--nodes 17", 2, "--nodes: 17");
    failed("--base-port 65000", 2, "--base-port");
    failed("--zones 4", 2, "--zones: 4 is outside 1 to 3");
    failed("--cores 0", 2, "--cores");
    failed(&format!("kill 0 --dir {path}"), 1, "no `annulus dev` runs in");
    failed("burn 0", 2, "burn");
    let port = free_ports_for(3);
    let _taken = std::net::TcpListener::bind(("127.0.0.1", port + 101)).expect("a free port");
    failed(&format!("--dir {path} --base-port {port}"), 1, &format!("127.0.0.1:{}, for clients of node 1", port + 101));
}

#[test]
#[ignore = "needs the whole machine"]
fn a_local_cluster_is_hurt_and_healed() {
    let _alone = machine::alone();
    let directory = Directory::new("dev");
    let path = directory.path().join("cluster");
    let dir = path.display();
    let port = free_ports_for(3);
    let mut local = LocalCluster::start(&path, port, 3);
    let ready = &local.ready;
    assert!(ready.contains("nodes=3") && ready.contains(&format!("redis-cli -c -p {port}")), "{ready}");
    let is_optimised = Figures::of(&mut Client::connect(port)).get("optimised_build") == 1;
    assert_eq!(local.said().contains("built without optimisation"), !is_optimised, "{}", local.said());
    failed(&format!("--dir {dir}"), 1, "in use by process");
    failed(&format!("kill 3 --dir {dir}"), 1, "there is no node 3; nodes are 0 to 2");
    failed(&format!("kill --zone 0 --dir {dir}"), 1, "started without --zones");
    let tell = |command: &str| local.tell(command);
    let set = |node: u16, value: &str| {
        Client::connect(port + 100 * node).words(&format!("SET key {value}")).error().map(str::to_owned)
    };
    for (fault, node, survivor) in [("kill 2", 2, 0), ("pause 1", 1, 2), ("slow 0 --ms 5", 0, 0)] {
        tell(fault);
        wait_until(&format!("a write after {fault}"), || set(survivor, "x").is_none());
        tell(&format!("heal {node}"));
        assert_eq!(Client::connect(port + 100 * node).words("PING").to_string(), "+PONG", "healed after {fault}");
    }
    tell("cut 0");
    wait_until("node 0 to have no quorum", || set(0, "y").is_some());
    wait_until("the others to have one", || set(1, "y").is_none());
    tell("heal 0");
    wait_until("node 0 to have a quorum again", || set(0, "z").is_none());
    local.interrupt();
    assert!(std::net::TcpStream::connect(("127.0.0.1", port)).is_err(), "a node is left");
    // What was there is there again.
    let mut local = LocalCluster::start(&path, port, 3);
    assert_eq!(Client::connect(port + 100).words("GET key").bytes(), b"z");
    // However it ends, its nodes end with it.
    local.kill();
    wait_until("every node to have ended", || {
        (0..3).all(|node| std::net::TcpStream::connect(("127.0.0.1", port + 100 * node)).is_err())
    });
}

#[test]
#[ignore = "needs the whole machine"]
fn the_console_shows_a_split_and_outlives_a_node() {
    let _alone = machine::alone();
    let (directory, port) = (Directory::new("dev-console"), free_ports_for(3));
    let local = LocalCluster::start(directory.path(), port, 3);
    let (http, token) = local.console.trim_start_matches("http://127.0.0.1:").split_once("/#token=").unwrap();
    let http = http.parse().unwrap();
    let act = |action: Value| post(http, "dev", token, &action.to_string());
    let groups = |action: Value| {
        let state = act(action).json;
        (0..3).map(|node| state["nodes"][node]["group"].clone()).collect::<Value>()
    };
    post(http, "dev", "wrong", r#"{"action":"kill","node":0}"#).expect_error(401, "token");
    post(http, "command", token, r#"{"command":["FLUSHALL"]}"#).expect_error(403, "only reads");
    act(json!({ "action": "burn" })).expect_error(400, "burn");
    act(json!({ "action": "step", "step": 1 })).expect_error(409, "--nodes 5");
    act(json!({ "action": "split", "groups": [[0], [1, 3]] })).expect_error(409, "no node 3");
    failed(&format!("split 0,1 1,2 --dir {}", directory.path().display()), 1, "node 1 is on both sides");
    assert_eq!(groups(json!({ "action": "state" })), json!([null, null, null]));

    let writes = |node: u16| Client::connect(port + 100 * node).words("SET key value").error().is_none();
    local.tell("split 0 1,2");
    assert_eq!(groups(json!({ "action": "state" })), json!([0, 1, 1]));
    wait_until("only the majority to write", || !writes(0) && writes(1));
    assert_eq!(act(json!({ "action": "kill", "node": 0 })).json["nodes"][0]["state"], "killed");
    let status = |node: Option<usize>| {
        post(http, "command", token, &json!({ "command": ["DYN.ADMIN", "STATUS"], "node": node }).to_string())
    };
    assert_eq!(status(None).json["reply"]["node"]["phase"], "ready");
    status(Some(0)).expect_error(503, "does not run");
    assert_eq!(groups(json!({ "action": "heal" })), json!([null, null, null]));
    wait_until("node 0 to write again", || writes(0));
}

#[test]
#[ignore = "needs the whole machine"]
fn a_stretched_cluster_survives_the_loss_of_a_zone() {
    let _alone = machine::alone();
    let directory = Directory::new("dev-zones");
    let (path, port) = (directory.path().join("cluster"), free_ports_for(4));
    let local = LocalCluster::start_with(&path, port, 4, "--zones 3 --rtt 20");
    failed(&format!("kill --zone 3 --dir {}", path.display()), 1, "there is no zone 3; zones are 0 to 2");
    let ask = |node: u16, command: &str| Client::connect(port + 100 * node).words(command);
    assert_eq!(ask(3, "DYN.ADMIN MEMBERS").to_string().matches("zone-0").count(), 2);
    let sloppy_copies = || {
        [0, 300]
            .map(|offset| Figures::of_section(&mut Client::connect(port + offset), "replication").get("sloppy_copies"))
    };
    let is_written_in_time = |key: u32| {
        let before = sloppy_copies();
        ask(3, &format!("SET key{key} kept")).error().is_none() && sloppy_copies() == before
    };
    let mut retries = support::retries::Retries::at_most(20);
    for key in 0..8 {
        // On a busy machine both other zones may time out, and the write is then acknowledged in one.
        while !is_written_in_time(key) {
            retries.again("a write in zone 0 has timed out");
        }
    }
    // The cut holds back the copies that are still on their way.
    local.tell("cut --zone 0");
    local.tell("kill --zone 0");
    let is_closed = |offset: u16| std::net::TcpStream::connect(("127.0.0.1", port + offset)).is_err();
    wait_until("the ports of zone 0 to close", || is_closed(0) && is_closed(300));
    let is_read_at = |node: u16| {
        let replies = (0..8).map(|key| ask(node, &format!("GET key{key}")));
        replies.take_while(|reply| reply.error().is_none()).inspect(|reply| assert_eq!(reply.bytes(), b"kept")).count()
            == 8
    };
    wait_until("zone 1 to serve every key", || is_read_at(1));
    local.tell("heal --zone 0");
    wait_until("zone 0 to serve again", || is_read_at(0));
}
