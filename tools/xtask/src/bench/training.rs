//! The training workload for profile-guided optimisation (`cargo xtask pgo`).
//!
//! Code that does not run here is optimised for size, not speed. So the training covers everything that users wait for:
//! requests of each kind and size, log flushes and compactions, a start with data, disk reads, several cores,
//! replication, and a joining node.
//!
//! Invariant: every node is shut down cleanly, since only then does it write its profile.

use super::load::{self, Length, Load, Paced};
use super::moving;
use super::runner::remove;
use super::server::{Product, Programs, Server, Setup};
use super::torture::Torture;
use std::path::Path;

const KEYS: u64 = 200_000;
const VALUE_BYTES: u64 = 100;
const LARGE_VALUE_BYTES: u64 = 64 << 10;
const CONNECTIONS: u32 = 50;
/// Workloads, each with further options of the load generator.
const WORK: [(&str, &[&str]); 6] = [
    ("set", &[]),
    ("get", &[]),
    ("a", &[]),
    ("set", &["--write", "ex"]),
    ("set", &["--write", "incr"]),
    ("insert", &["--write", "nx"]),
];

/// Runs the whole training, with data below `scratch`.
pub(crate) fn run(programs: &Programs, scratch: &Path) -> Result<(), String> {
    let node = |name, flags| Setup::new(name, Product::Annulus, flags);
    let memory = ["--durability", "memory"];
    // A short log and a small cache, so that log flushes, compactions and disk reads come soon.
    let disk = ["--durability", "sync", "--hot-log-bytes", "64mb", "--cache", "16mb"];
    let one_copy = ["--durability", "sync", "--read-quorum", "1"];
    let setups = [
        node("in memory", &memory),
        node("two cores", &memory).with_cores("2"),
        node("on disk", &disk),
        node("reads of one copy", &one_copy).replicated(),
        node("three nodes", &disk[..2]).replicated().with_spares(1),
    ];
    let has_cpus = |setup: &&Setup| setup.cores == "1" || programs.second_cpu != programs.server_cpu;
    for setup in setups.iter().filter(has_cpus) {
        println!("Training: {}", setup.name);
        let data = scratch.join("training");
        let mut server = Server::start(programs, setup, &data)?;
        load::preload(programs, &mut server, KEYS, VALUE_BYTES, scratch)?;
        requests(programs, &mut server, scratch)?;
        if setup.spares > 0 {
            let torture = Torture { seconds: 3, rate: None, clients: CONNECTIONS, keys: 2_000, seed: 0 };
            torture.run(programs, &mut server, scratch, |_, _| Ok(()))?.failure.map_or(Ok(()), Err)?;
            moving::change(&server, "JOIN")?;
            moving::wait_until(&mut server, |server| moving::is_safe(server))?;
        } else if setup.flags == disk {
            server.stop()?;
            server = Server::start(programs, setup, &data)?;
            closed("get", 16).run(programs, &mut server, scratch)?;
        }
        server.stop()?;
        remove(scratch)?;
    }
    Ok(())
}

fn requests(programs: &Programs, server: &mut Server, scratch: &Path) -> Result<(), String> {
    for (workload, extra) in WORK {
        for pipeline in [1, 16] {
            Load { extra: extra.to_vec(), ..closed(workload, pipeline) }.run(programs, server, scratch)?;
        }
    }
    Load { keys: 500, value_bytes: LARGE_VALUE_BYTES, ..closed("a", 1) }.run(programs, server, scratch).map(drop)
}

fn closed(workload: &'static str, pipeline: u32) -> Load {
    Load {
        workload,
        distribution: "uniform",
        paced: Paced::Closed { connections: CONNECTIONS, pipeline },
        keys: KEYS,
        value_bytes: VALUE_BYTES,
        length: Length::Seconds(1),
        seed: pipeline,
        warm_up_ms: 0,
        extra: Vec::new(),
    }
}
