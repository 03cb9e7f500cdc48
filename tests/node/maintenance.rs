//! Drains and rolling restarts of real nodes, which no client may notice, and the inspection of a healthy cluster.

use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};
use std::thread;
use std::time::Instant;

use support::node::binary;
use support::process::{Process, Signal};
use support::resp::Client;
use support::{TIMEOUT, inspect, wait_until};

use crate::readiness::{admin, in_memory, passes, wait_until_healthy};
use crate::relayed_cluster::Cluster;

/// Increments a counter through a node until `is_done`. Connects again when the node has stopped.
fn increment(port: u16, is_done: &AtomicBool, acknowledged: &AtomicI64, in_doubt: &AtomicI64) {
    while !is_done.load(Relaxed) {
        let mut client = None;
        wait_until("the node to serve", || {
            client = Client::try_connect(port).ok();
            let reply = client.as_mut().and_then(|client| client.try_command(&[b"PING"]).ok());
            reply.is_some_and(|reply| reply.error().is_none()) && admin(port, "status --check").1
        });
        let mut client = client.expect("it is connected");
        while !is_done.load(Relaxed) {
            let Ok(reply) = client.try_command(&[b"INCR", b"counter"]) else {
                in_doubt.fetch_add(1, Relaxed);
                break;
            };
            assert_eq!(reply.error(), None, "through port {port}");
            acknowledged.fetch_add(1, Relaxed);
        }
    }
}

/// Sets its flag also when the test panics, so that the clients' threads end.
struct EndsLoad<'a>(&'a AtomicBool);

impl Drop for EndsLoad<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

fn rolling_restart(port: u16, command: &str, flags: &[&str]) -> Process {
    let mut program = Command::new(binary());
    program.args(["admin", "--endpoint", &format!("127.0.0.1:{port}"), "rolling-restart", command]).args(flags);
    program.stdout(Stdio::piped()).stderr(Stdio::piped());
    Process::spawn(program.env_remove("ANNULUS_PASSWORD"), "rolling-restart").expect("it starts")
}

#[test]
#[ignore = "slow"]
fn a_rolling_restart_gives_no_client_an_error() {
    // A long deadline keeps a busy machine from causing errors of its own.
    let patient = |options: support::node::Options| options.argument("--deadline").argument("10s");
    let mut cluster = Cluster::start_with("rolling-restart", 3, |options, _| patient(options));
    let ports = cluster.ports();
    wait_until_healthy(&ports);
    let is_done = AtomicBool::new(false);
    let [acknowledged, in_doubt] = [0, 0].map(AtomicI64::new);
    let requests = cluster.path().join("restart-");
    thread::scope(|scope| {
        let _ends_load = EndsLoad(&is_done);
        for port in &ports {
            scope.spawn(|| increment(*port, &is_done, &acknowledged, &in_doubt));
        }
        wait_until("the load to begin", || acknowledged.load(Relaxed) > 100);
        let mut tool = rolling_restart(ports[0], &format!("touch {}{{port}}", requests.display()), &[]);
        for _ in &ports {
            let request = |node: usize| format!("{}{}", requests.display(), ports[node]);
            let mut asked = None;
            wait_until("the next restart", || {
                tool.check_alive().expect("the tool goes on");
                asked = (0..3).find(|node| std::fs::remove_file(request(*node)).is_ok());
                asked.is_some()
            });
            cluster.stop(asked.expect("a node was named"));
            cluster.restart_with(asked.expect("a node was named"), patient);
        }
        assert!(tool.wait(TIMEOUT).expect("it ends").success(), "{}", tool.output());
        let said = tool.output();
        assert!(said.contains("[3/3]") && said.contains(env!("CARGO_PKG_VERSION")), "{said}");
    });
    let (least, counted) = (acknowledged.into_inner(), cluster.client(0).words("INCRBY counter 0").integer());
    assert!((least..=least + in_doubt.into_inner()).contains(&counted), "{counted} after {least} increments");
}

#[test]
#[ignore = "slow"]
fn a_rolling_restart_stops_at_the_first_doubt() {
    let mut cluster = Cluster::start("rolling-doubt", 3);
    let ports = cluster.ports();
    wait_until_healthy(&ports);
    let outcome = |command: &str, flags: &[&str]| {
        let mut tool = rolling_restart(ports[0], command, flags);
        (tool.wait(TIMEOUT).expect("it ends").code(), tool.output())
    };
    for (command, flags, code, text) in [
        ("false {port}", &["--dry-run"][..], 0, &*format!("false {}", ports[2])),
        ("false {port}", &[], 1, "the command has failed"),
        ("true {port}", &["--timeout", "2s"], 1, "still runs its old process"),
        ("exec sleep 60 # {port}", &["--timeout", "2s"], 1, "has not ended within 2s"),
        ("true {host}", &[], 2, "the command is the same"),
    ] {
        let (found, said) = outcome(command, flags);
        assert!(found == Some(code) && said.contains(text) && !said.contains("[2/3]"), "{command}: {found:?} {said}");
    }
    assert!(admin(ports[2], "drain").1);
    assert!(outcome("true {port}", &[]).1.contains("is drained"));
    assert!(admin(ports[2], "drain cancel").1);
    wait_until_healthy(&ports);

    let mut tool = rolling_restart(ports[0], "true {port}", &[]);
    wait_until("the first command", || tool.output().contains("[1/3]"));
    let first = ports.iter().position(|port| tool.output().contains(&format!("true {port}"))).expect("it names one");
    cluster.stop(first);
    cluster.wipe(first);
    cluster.restart(first);
    assert!(!tool.wait(TIMEOUT).expect("it ends").success());
    assert!(tool.output().contains("without its data directory"), "{}", tool.output());

    cluster.kill(1);
    let (code, said) = outcome("true {port}", &[]);
    assert!(code == Some(1) && said.contains("No member was restarted"), "{said}");
}

#[test]
#[ignore = "slow"]
fn writes_in_doubt_do_not_hold_up_a_stop() {
    let mut cluster = Cluster::start_with("stop-in-doubt", 3, |options, cluster| {
        let file = cluster.path().join("annulus.toml");
        std::fs::write(&file, "shutdown-timeout = \"1s\"\ndeadline = \"5s\"\n").expect("the file can be written");
        options.argument("--config").argument(&file.to_string_lossy())
    });
    let port = cluster.ports()[0];
    wait_until_healthy(&cluster.ports());
    let acknowledged = AtomicI64::new(0);
    thread::scope(|scope| {
        for number in 0..16 {
            let acknowledged = &acknowledged;
            scope.spawn(move || {
                let mut client = Client::connect(port);
                let key = format!("counter{number}");
                let began = Instant::now();
                while client.try_command(&[b"INCR", key.as_bytes()]).is_ok() && began.elapsed() < TIMEOUT {
                    acknowledged.fetch_add(1, Relaxed);
                }
            });
        }
        wait_until("the load to begin", || acknowledged.load(Relaxed) > 500);
        (1..3).for_each(|node| cluster.node(node).signal(Signal::STOP));
        // Sixteen deadlines are longer than this waits.
        cluster.stop(0);
    });
}

#[test]
#[ignore = "slow"]
fn a_drained_node_is_not_ready_and_not_announced_until_the_drain_is_cancelled() {
    let cluster = Cluster::start_with("drain", 3, |options, _| in_memory(options));
    let ports = cluster.ports();
    wait_until_healthy(&ports);
    let is_announced = || cluster.client(1).words("CLUSTER SLOTS").to_string().contains(&format!(":{},", ports[0] + 1));
    assert!(is_announced());
    let (said, has_succeeded) = admin(ports[0], "drain --json");
    assert!(has_succeeded && said.contains(r#""waits_for":null"#), "{said}");
    assert!(!passes(ports[0], "ready"));
    wait_until("the topology to omit the node", || !is_announced());
    assert!(admin(ports[1], "status").0.contains("is draining"));
    assert_eq!(cluster.client(0).words("INCR counter").integer(), 1);
    assert!(admin(ports[0], "drain cancel").1);
    wait_until("the node to return", || passes(ports[0], "ready") && is_announced());
    wait_until_healthy(&ports);
}

#[test]
#[ignore = "slow"]
fn the_inspector_finds_healthy_nodes_equal_and_counts_only_keys() {
    let mut cluster = Cluster::start("healthy-diff", 4);
    wait_until_healthy(&cluster.ports());
    let mut client = cluster.client(0);
    client.words("DYN.CONSISTENCY W 3").expect_ok();
    for number in 0..200 {
        client.words(&format!("SET key{number} v")).expect_ok();
        client.words(&format!("SET brief{number} v PX 1")).expect_ok();
    }
    let fields: Vec<String> = (0..3000).map(|number| format!("field{number} {number:0100}")).collect();
    assert_eq!(client.words(&format!("HSET large {}", fields.join(" "))).integer(), 3000);
    let directories: Vec<_> = cluster.places.iter().map(|place| place.data.clone()).collect();
    for other in &directories[1..] {
        wait_until("the nodes to be equal", || inspect::diff(&directories[0], other).is_ok());
    }
    // The expired keys count until they are purged, so they are deleted.
    for number in 0..200 {
        client.words(&format!("SET brief{number} v")).expect_ok();
        assert_eq!(client.words(&format!("DEL brief{number}")).integer(), 1);
    }
    let keys = || directories.iter().map(|directory| inspect::keys(directory).unwrap_or(0)).sum::<u64>();
    wait_until("three replicas of each key", || keys() == 3 * 201);
    cluster.stop(1);
    client.words("DYN.CONSISTENCY W 2").expect_ok();
    (0..200).for_each(|number| client.words(&format!("SET key{number} changed")).expect_ok());
    assert!(inspect::diff(&directories[0], &directories[1]).unwrap_err().contains("older in b"));
}
