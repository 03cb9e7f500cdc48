//! Nodes with more cores than CPUs, and clusters of unequal nodes. The bounds are those of the manual's tuning page.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::relayed_cluster::Cluster;
use support::directory::Directory;
use support::figures::fields;
use support::local_cluster::LocalCluster;
use support::machine;
use support::node::{Node, Options, free_ports_for};
use support::resp::Client;
use support::torture::Torture;
use support::wait_until;

const KEYS: usize = 500;
/// The log of each core keeps its budget of four segments of 4 MiB, and two spare ones.
const SEGMENTS: usize = 6;

fn descriptors(node: &Node) -> usize {
    std::fs::read_dir(format!("/proc/{}/fd", node.id())).expect("the node runs").count()
}

/// The allocated bytes of the files below a path. A file that has just been removed has none.
fn disk_bytes(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| disk_bytes(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| file.blocks() * 512),
    }
}

fn serves_and_recovers(cores: usize) {
    let directory = Directory::new(&format!("{cores}-cores"));
    let options = Options::new(directory.path()).cores(cores).argument("--unpinned").argument("--memory-limit=4gb");
    let expect_bounded = |node: &Node| {
        let (open, mib) = (descriptors(node), disk_bytes(directory.path()) >> 20);
        assert!(open <= 32 + cores * (10 + SEGMENTS), "{open} descriptors");
        assert!(mib <= (1 + cores * SEGMENTS * 4) as u64, "{mib} MiB of disk");
    };
    let mut node = options.start();
    expect_bounded(&node);
    let mut client = node.client();
    assert_eq!(client.words("CONFIG GET io-threads").items()[1].bytes(), cores.to_string().as_bytes());
    let writes: Vec<String> = (0..KEYS).map(|key| format!("SET key-{key} {key}\r\n")).collect();
    client.send(writes.concat().as_bytes()).expect("the node reads");
    for _ in 0..KEYS {
        client.read_reply().expect("the node replies").expect_ok();
    }
    expect_bounded(&node);
    node.kill();

    let mut node = options.start();
    for core in 0..cores {
        assert_eq!(Client::connect(node.core_port(core)).words("PING").to_string(), "+PONG");
    }
    let mut client = node.client();
    for key in 0..KEYS {
        assert_eq!(client.words(&format!("GET key-{key}")).bytes(), key.to_string().as_bytes());
    }
    expect_bounded(&node);
    node.stop();
}

fn wait_for_restart(node: &Node) {
    wait_until("a founder to start again", || {
        node.said().lines().filter(|line| line.starts_with("ready ")).count() == 2
    });
}

fn partitions(client: &mut Client) -> String {
    String::from_utf8_lossy(client.words("CONFIG GET partitions").items()[1].bytes()).into_owned()
}

#[test]
#[ignore = "slow"]
fn a_directory_keeps_its_number_of_partitions() {
    let directory = Directory::new("keeps-partitions");
    for cores in [9, 1] {
        let options = Options::new(directory.path()).cores(cores).argument("--unpinned").argument("--memory-limit=2gb");
        let mut node = options.start();
        assert_eq!(partitions(&mut node.client()), "2048", "with {cores} cores");
        node.stop();
    }
}

#[test]
#[ignore = "slow"]
fn founders_take_the_largest_number_of_partitions_and_balance_the_ring_for_the_most_cores() {
    let of_four = |options: Options| options.without("--found").argument("--found=4");
    let mut cluster = Cluster::start_with("unequal-founders", 3, |options, _| of_four(options));
    // Two founders have stored 1,024 partitions. The third comes back empty, with nine cores, and asks nobody.
    cluster.kill(2);
    cluster.wipe(2);
    let itself = cluster.places[2].as_seed();
    cluster.restart_with(2, |options| {
        let options = options.without("--cores").without("--memory-limit").without("--hot-log-bytes");
        let options = options.cores(9).argument("--unpinned").argument("--memory-limit=2gb");
        of_four(options).without("--seeds").argument("--seeds").argument(&itself)
    });
    for number in 0..2 {
        wait_for_restart(cluster.node(number));
        assert_eq!(partitions(&mut cluster.client(number)), "2048");
    }
    let fourth = of_four(cluster.options_at(&cluster.place_beside(), "test", cluster.secret())).start();
    assert_eq!(partitions(&mut fourth.client()), "2048");
    cluster.wait_members(&[0, 1, 2], 4, 4);
    wait_until("a write to all replicas", || {
        let mut client = fourth.client();
        client.words("DYN.CONSISTENCY PW 3");
        client.words("SET key value").error().is_none()
    });
    let answer = fields(&cluster.client(0).words("DYN.ADMIN RING-CORES"));
    assert_eq!(fields(&answer["ring"])["ring_cores"].integer(), 9);
    let large =
        answer["nodes"].items().iter().map(fields).find(|node| node["cores"].integer() == 9).expect("it is listed");
    assert!(large["most_partitions"].integer() - large["fewest_partitions"].integer() <= 2, "{large:?}");
}

#[test]
#[ignore = "slow"]
fn a_founder_follows_a_smaller_number_that_is_set() {
    let mut cluster =
        Cluster::start_with("smaller-founder", 2, |options, _| options.without("--found").argument("--found=3"));
    let configuration = cluster.path().join("annulus.toml");
    std::fs::write(&configuration, "partitions = 64\n").expect("the file can be written");
    cluster.kill(1);
    cluster.wipe(1);
    let itself = cluster.places[1].as_seed();
    cluster.restart_with(1, |options| {
        let options = options.without("--found").argument("--found=3").without("--seeds").argument("--seeds");
        options.argument(&itself).argument("--config").argument(&configuration.to_string_lossy())
    });
    wait_for_restart(cluster.node(0));
    assert_eq!(partitions(&mut cluster.client(0)), "64");
}

#[test]
#[ignore = "slow"]
fn sixteen_cores_serve_and_recover() {
    serves_and_recovers(16);
}

#[test]
#[ignore = "needs the whole machine"]
fn sixty_four_cores_serve_and_recover() {
    let _alone = machine::alone();
    serves_and_recovers(64);
}

#[test]
#[ignore = "takes a minute: `cargo xtask ci --full` runs it"]
fn unequal_nodes_pass_every_torture_workload() {
    Torture::prepare();
    let _alone = machine::alone();
    let directory = Directory::new("unequal-torture");
    let (port, dev) = (free_ports_for(3), directory.path().join("cluster"));
    let _cluster = LocalCluster::start_with(&dev, port, 3, "--cores 16,8,3");
    let ports = [port, port + 100, port + 200];
    for (port, cores) in ports.into_iter().zip(["16", "8", "3"]) {
        assert_eq!(Client::connect(port).words("CONFIG GET io-threads").items()[1].bytes(), cores.as_bytes());
    }
    let run = |workloads: &str| {
        let options = format!("--dev {} --faults 3 --seconds 12 --workload {workloads}", dev.display());
        Torture::start(&ports, directory.path(), &options).finish()
    };
    assert!(run("set,siblings,register,delete,cart,queue").acknowledged() > 0);
    assert!(run("consistency").count("acknowledged") > 0);
    assert!(run("bank,list-append").count("acknowledged") > 0);
}
