//! Valkey Cluster with three primaries, each with one replica: its command line, and how the nodes become a cluster.

use crate::bench::node::ANSWER;
use crate::bench::wire;

pub(super) const NODES: u16 = 6;
const PRIMARIES: usize = 3;
const SLOTS: usize = 16_384;

/// The arguments of the node on `port`. It syncs its log once a second, which is the default.
pub(super) fn arguments(data: &str, port: u16) -> Vec<String> {
    let port = port.to_string();
    let settings = [
        ["--bind", "127.0.0.1"],
        ["--port", &port],
        ["--dir", data],
        ["--save", ""],
        ["--appendonly", "yes"],
        ["--cluster-enabled", "yes"],
        ["--repl-diskless-sync-delay", "0"],
    ];
    settings.as_flattened().iter().map(ToString::to_string).collect()
}

/// It is an error while a node is still starting.
pub(super) fn ping(ports: &[u16]) -> Result<(), String> {
    ports.iter().try_for_each(|&port| wire::ask(port, &["PING"], ANSWER).map(drop))
}

/// Divides the slots among the first three nodes, and introduces all nodes to each other.
pub(super) fn introduce(ports: &[u16]) -> Result<(), String> {
    for (number, &port) in ports.iter().enumerate() {
        // With equal epochs, the nodes would first have to settle their order.
        wire::ask(port, &["CLUSTER", "SET-CONFIG-EPOCH", &(number + 1).to_string()], ANSWER)?;
        if number < PRIMARIES {
            let first = number * SLOTS / PRIMARIES;
            let last = (number + 1) * SLOTS / PRIMARIES - 1;
            wire::ask(port, &["CLUSTER", "ADDSLOTSRANGE", &first.to_string(), &last.to_string()], ANSWER)?;
        }
        for earlier in &ports[..number] {
            wire::ask(port, &["CLUSTER", "MEET", "127.0.0.1", &earlier.to_string()], ANSWER)?;
        }
    }
    Ok(())
}

/// Makes the last three nodes replicas of the first three. It is an error while one has not met its primary.
pub(super) fn replicate(ports: &[u16]) -> Result<(), String> {
    let (primaries, replicas) = ports.split_at(PRIMARIES);
    for (&primary, &replica) in primaries.iter().zip(replicas) {
        let id = wire::ask(primary, &["CLUSTER", "MYID"], ANSWER)?;
        wire::ask(replica, &["CLUSTER", "REPLICATE", &id], ANSWER)?;
    }
    Ok(())
}

/// It is an error until a failover could succeed: each replica has its primary's data, and all nodes know its role.
pub(super) fn check_ready(ports: &[u16]) -> Result<(), String> {
    let replicas = &ports[PRIMARIES..];
    for port in ports {
        let is_serving = wire::ask(*port, &["CLUSTER", "INFO"], ANSWER)?.contains("cluster_state:ok");
        let known_replicas = wire::ask(*port, &["CLUSTER", "NODES"], ANSWER)?.matches("slave").count();
        if !is_serving || known_replicas < replicas.len() {
            return Err(format!("port {port}: the node does not know the whole cluster"));
        }
    }
    for port in replicas {
        if !wire::ask(*port, &["INFO", "replication"], ANSWER)?.contains("master_link_status:up") {
            return Err(format!("port {port}: the replica does not have its primary's data"));
        }
    }
    Ok(())
}
