//! Which node checkpoints a large collection, and when; and a queue that is busy through every node.

use annulus::node::telemetry::metrics::Metric;

use super::connections::Client;
use super::scripted::{Outcome, three_nodes};
use crate::clock::{MILLISECOND, SECOND};
use crate::nodes::World;
use crate::nodes::shape::Shape;

/// A checkpoint is due at 128 bytes, and the redo log is full at 16 KiB.
fn founded(nodes: usize) -> Outcome<World> {
    let mut world = World::scripted(Shape { founders: nodes, machines: nodes, ..three_nodes() });
    world.found()?;
    (0..nodes).try_for_each(|node| world.script(node, "CONFIG SET page-size 64").map(drop))?;
    Ok(world)
}

fn push(count: usize, bytes: usize) -> String {
    format!("RPUSH k{}", format!(" {}", "j".repeat(bytes)).repeat(count))
}

impl World {
    /// Each client repeats a command until `count` are sent. Returns the number that each has sent. None may fail.
    pub(super) fn repeat(&mut self, clients: &[Client], command: &str, count: usize) -> Outcome<Vec<usize>> {
        let (mut sent, mut answered) = (vec![1; clients.len()], 0);
        clients.iter().for_each(|client| self.say(*client, command));
        self.run_to("all replies", |world| {
            for (at, client) in clients.iter().enumerate() {
                let Some(reply) = world.replies(*client).pop() else { continue };
                assert!(!reply.contains('-'), "{reply}");
                answered += 1;
                if sent.iter().sum::<usize>() < count {
                    sent[at] += 1;
                    world.say(*client, command);
                }
            }
            answered == count
        })?;
        Ok(sent)
    }

    /// The size of the record of `k` on a replica.
    fn root_bytes(&mut self, node: usize) -> usize {
        let partition = self.partition_of("k");
        let core = &mut self.machines[node].process.as_mut().expect("the node runs").cores[0];
        let engine = core.shard.as_mut().expect("the node serves").engine();
        engine.describe(&engine.key(b"k", partition), 0).map_or(0, |root| root.record_bytes)
    }
}

#[test]
fn only_the_first_of_the_writers_checkpoints() -> Outcome {
    let mut world = founded(3)?;
    let replicas = world.replicas_of("k");
    world.script(replicas[0], &push(50, 30))?;
    // The second replica takes over when the first stops writing.
    for writers in [&replicas[..], &replicas[1..]] {
        let clients: Vec<Client> = writers.iter().map(|node| world.client(*node, 0)).collect();
        let checkpoints = |world: &mut World| -> Vec<u64> {
            world.run_for(100 * MILLISECOND);
            writers.iter().map(|node| world.machines[*node].count(Metric::Checkpoints)).collect()
        };
        let before = checkpoints(&mut world);
        world.repeat(&clients, &push(1, 30), 90)?;
        let after = checkpoints(&mut world);
        assert!(after[0] >= before[0] + 5 && after[1..] == before[1..], "{before:?}, then {after:?}");
        assert!(world.root_bytes(replicas[0]) < 4096);
    }
    Ok(())
}

/// One such write through each node would together exceed a record.
#[test]
#[ignore = "slow"]
fn a_write_succeeds_although_other_nodes_fill_the_log_after_each_checkpoint() -> Outcome {
    for element_bytes in [5000, 5500, 5600, 6800, 6900] {
        let mut world = founded(5)?;
        let clients: Vec<Client> = (0..5).map(|node| world.client(node, 0)).collect();
        world.repeat(&clients, &push(2, element_bytes), 100)?;
        assert_eq!(world.script(0, "LLEN k")?, ":200");
    }
    Ok(())
}

/// Each element has a page, which a replica would pop before another node has fetched it.
#[test]
#[ignore = "slow"]
fn a_node_that_is_no_replica_gets_a_share_of_the_pops() -> Outcome {
    let mut world = founded(5)?;
    let first = world.replicas_of("k")[0];
    (0..10).try_for_each(|_| world.script(first, &push(40, 200)).map(drop))?;
    world.run_to("a short log", |world| world.root_bytes(first) < 2048)?;
    let clients: Vec<Client> = (0..5).map(|node| world.client(node, 0)).collect();
    let pops = world.repeat(&clients, "LPOP k", 300)?;
    assert!(pops.iter().all(|count| *count >= 10), "{pops:?}");
    Ok(())
}

#[test]
fn a_read_after_a_restart_shortens_the_log_of_a_bulk_write() -> Outcome {
    for nodes in [1, 3] {
        let mut world = founded(nodes)?;
        world.script(0, &push(300, 30))?;
        (0..nodes).for_each(|node| world.stop(node, MILLISECOND));
        world.heal()?;
        assert!(world.root_bytes(0) > 9000);
        (0..nodes).try_for_each(|node| world.script(node, "LINDEX k 0").map(drop))?;
        world.run_to("a short log", |world| world.root_bytes(0) < 512)?;
        // No node writes the long log of its open tree again.
        for node in 0..nodes {
            assert_eq!(world.script(node, "RPUSH k x")?, format!(":{}", 301 + node));
            world.run_for(SECOND / 10);
            assert!(world.root_bytes(0) < 2048);
        }
    }
    Ok(())
}
