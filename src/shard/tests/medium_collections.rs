//! Collections of some pages: the space that they take, and the memory of a bulk load.

use super::nodes::Fleet;
use super::*;

const FIELDS: usize = 200;
const FIELD_BYTES: usize = 100;
/// The virtual time, in iterations, after which the sweeper and the idle writes have done their work.
const REST_TURNS: usize = 9000;

/// One of the commands that write a hash of 20 KB in equal parts.
fn hset(key: &str, part: usize, parts: usize) -> String {
    let numbers = part * FIELDS / parts..(part + 1) * FIELDS / parts;
    let fields: String = numbers.map(|number| format!(" field:{number:04} {}", "v".repeat(90))).collect();
    format!("HSET {key}{fields};")
}

/// A node's live bytes, as a multiple of one hash.
fn live_hashes(node: &Cluster) -> f64 {
    node.cores[0].shard.execution.engine().statistics().live_bytes as f64 / (FIELDS * FIELD_BYTES) as f64
}

fn has_pages(node: &Cluster) -> bool {
    node.cores[0].shard.execution.engine().hidden_records() > 0
}

/// Writes the hash `h` until it has its first checkpoint, whose pages the root then repeats.
fn write_until_checkpoint(mut ask: impl FnMut(&str) -> bool) {
    ask(&hset("h", 0, 1));
    assert!((0..10).any(|round| ask(&format!("HSET h counter {round}"))));
}

#[test]
fn a_collection_that_is_written_once_is_stored_once() {
    let mut node = Cluster::new(1, 1 << 20);
    let client = node.connect(0);
    node.expect(client, &(hset("h", 0, 1) + "EXPIRE h 1000"), &[":200|", ":1|"]);
    assert!(!has_pages(&node) && live_hashes(&node) < 1.1, "{}", live_hashes(&node));
    let mut node = Cluster::open(crashed(node), 1, 0, limits(), 2);
    let client = node.connect(0);
    node.expect(client, "HLEN h; HSTRLEN h field:0123", &[":200|", ":90|"]);
}

#[test]
fn a_hash_with_field_expiries_has_an_anchor_for_the_sweeper() {
    let mut node = Cluster::new(1, 1 << 20);
    let client = node.connect(0);
    node.expect(client, &(hset("h", 0, 1) + "HEXPIRE h 1000 FIELDS 1 field:0000"), &[":200|", "*1|:1|"]);
    assert_eq!(node.cores[0].shard.execution.engine().anchor_count(), 1);
}

#[test]
fn an_idle_root_drops_what_its_pages_have() {
    for parts in [2, 3, 4, 10] {
        let mut node = Cluster::new(1, 1 << 20);
        let client = node.connect(0);
        (0..parts).for_each(|part| drop(node.ask(client, &hset("h", part, parts))));
        node.expect(client, "WATCH h", &["+OK|"]);
        node.turns(0, REST_TURNS);
        assert!(live_hashes(&node) < 1.3, "{} in {parts} parts", live_hashes(&node));
        assert_eq!(node.ask(client, "MULTI; HLEN h; EXEC")[2], "*1|:200|");
    }
}

fn crashed(node: Cluster) -> MemoryDisk {
    let disk = node.cores[0].disk.clone();
    drop(node);
    disk.crash();
    disk
}

#[test]
fn the_sweeper_shortens_the_root_that_a_crash_has_left() {
    let mut node = Cluster::new(1, 1 << 20);
    let client = node.connect(0);
    write_until_checkpoint(|command| {
        node.ask(client, command);
        has_pages(&node)
    });
    let mut node = Cluster::open(crashed(node), 1, 0, limits(), 2);
    assert!(live_hashes(&node) > 2.0);
    node.turns(0, REST_TURNS);
    assert!(live_hashes(&node) < 1.3, "{}", live_hashes(&node));
    let written = |node: &Cluster| node.cores[0].shard.execution.engine().statistics().counts.records_written;
    let before = written(&node);
    node.turns(0, 2 * REST_TURNS);
    assert_eq!(written(&node), before, "a short root is left alone");
    let client = node.connect(0);
    node.expect(client, "HLEN h; HSTRLEN h field:0123", &[":201|", ":90|"]);
}

#[test]
fn every_replica_stores_an_idle_collection_once() {
    let mut fleet = Fleet::new(3, 1);
    let client = (0, fleet.nodes[0].connect(0));
    write_until_checkpoint(|command| {
        fleet.ask(client, command);
        has_pages(&fleet.nodes[0])
    });
    assert!(fleet.nodes.iter().all(|node| live_hashes(node) > 2.0));
    for _ in 0..2000 {
        fleet.turn();
    }
    for node in &fleet.nodes {
        assert!(live_hashes(node) < 1.3, "{}", live_hashes(node));
    }
    assert_eq!(fleet.ask(client, "HLEN h"), [":201|"]);
}

/// The budget of the running checkpoints in these loads.
const BUDGET_BYTES: usize = 160 << 10;

/// Sends lists of 4 KB through some clients of one of three nodes. Each client keeps `depth` commands in flight. Returns the
/// most bytes that the running checkpoints had, when all lists have their pages.
fn load_lists(clients: usize, depth: usize) -> usize {
    const LISTS: usize = 200;
    let mut fleet = Fleet::new(3, 1);
    let operator = (0, fleet.nodes[0].connect(0));
    assert_eq!(fleet.ask(operator, "CONFIG SET page-size 32"), ["+OK|"]);
    fleet.nodes[0].cores[0].shard.execution.trees.limit_checkpoints(BUDGET_BYTES);
    fleet.nodes[0].bytes_max = 8 << 10;
    let mut clients: Vec<_> = (0..clients).map(|_| (fleet.nodes[0].connect(0), 0)).collect();
    let elements = format!(" {}", "e".repeat(100)).repeat(40);
    let mut sent = 0;
    let mut most_bytes = 0;
    for _ in 0..20_000 {
        let node = &mut fleet.nodes[0];
        for (client, in_flight) in &mut clients {
            for reply in node.replies(*client) {
                assert_eq!(reply, ":40|");
                *in_flight -= 1;
            }
            while *in_flight < depth && sent < LISTS {
                node.say(*client, &format!("RPUSH list{sent}{elements}"));
                *in_flight += 1;
                sent += 1;
            }
        }
        let execution = &node.cores[0].shard.execution;
        // The figure counts each page three times.
        let bytes = execution.trees.checkpoint_bytes() / 3;
        most_bytes = most_bytes.max(bytes);
        if execution.engine().anchor_count() == LISTS && bytes == 0 {
            return most_bytes;
        }
        fleet.turn();
    }
    panic!("some lists never get their pages");
}

#[test]
#[ignore = "slow"]
fn a_pipeline_waits_for_its_checkpoints() {
    let bytes = load_lists(1, usize::MAX);
    assert!((BUDGET_BYTES..2 * BUDGET_BYTES).contains(&bytes), "{bytes}");
}

#[test]
#[ignore = "slow"]
fn checkpoints_are_postponed_for_clients_that_do_not_pipeline() {
    let bytes = load_lists(20, 1);
    assert!((2 * BUDGET_BYTES..3 * BUDGET_BYTES).contains(&bytes), "{bytes}");
}
