//! The server for the client tests: a standalone node or the nodes of `annulus dev`, on free ports.

use crate::bench::wire;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use support::TIMEOUT;
use support::process::{Process, Signal};

/// A cluster's command timeout. On a busy machine a write may exceed the default second and get INDOUBT, which is
/// correct but not under test here.
const DEADLINE: &str = "5s";
/// From a node's base port to the next node's, as `annulus dev` places them.
const NODE_STEP: u16 = 100;
/// From a node's base port to where its peers find its relay, and from there to where it listens for them.
const PEERS_STEP: u16 = 10_000;

/// The program of the nodes, and their cores.
pub(crate) struct Setup {
    pub binary: PathBuf,
    /// Dealt to the nodes in turn. Not empty.
    pub cores: Vec<u16>,
}

impl Setup {
    /// The cores of so many nodes, with commas.
    pub(crate) fn cores_of(&self, nodes: usize) -> String {
        self.cores.iter().cycle().take(nodes).map(u16::to_string).collect::<Vec<_>>().join(",")
    }
}

fn is_free(address: &str, port: u16) -> bool {
    TcpListener::bind((address, port)).is_ok()
}

/// The base ports of a cluster's nodes. All their ports are free and below the ephemeral range.
pub(crate) fn free_ports_of_cluster(nodes: u16) -> Result<Vec<u16>, String> {
    const PLACES: u16 = 36;
    let blocks = PLACES / nodes;
    let first = (std::process::id() % u32::from(blocks)) as u16;
    let all_free = |base: &u16| {
        (0..nodes).all(|node| {
            let port = base + node * NODE_STEP;
            let peers = format!("127.0.1.{}", node + 1);
            (port..port + NODE_STEP).chain([port + 2_000]).all(|port| is_free("127.0.0.1", port))
                && [port + PEERS_STEP, port + 2 * PEERS_STEP].iter().all(|port| is_free(&peers, *port))
        })
    };
    let base = (0..blocks).map(|step| 8_000 + (first + step) % blocks * nodes * NODE_STEP).find(all_free);
    let base = base.ok_or("no free blocks of ports for a cluster on 127.0.0.1")?;
    Ok((0..nodes).map(|node| base + node * NODE_STEP).collect())
}

/// The number of the node that Sentinel clients on this machine use. The scripts kill that one.
pub(crate) fn sentinel_master(ports: &[u16]) -> Result<usize, String> {
    let reply = wire::ask(ports[0], &["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"], TIMEOUT)?;
    let is_named = |port: &u16| reply.lines().any(|line| line == port.to_string());
    ports.iter().position(is_named).ok_or_else(|| format!("SENTINEL names no node: {reply:?}"))
}

/// Starts a standalone node; it serves when this returns.
pub(crate) fn node(setup: &Setup, data: &Path, port: u16) -> Result<Process, String> {
    let (listen, cores) = (format!("127.0.0.1:{port}"), setup.cores_of(1));
    let flags = ["--listen", &listen, "--cores", &cores, "--unpinned", "--http", "off"];
    start(Command::new(&setup.binary).args(["serve", "--data"]).arg(data).args(flags))
}

/// One node for each base port, as one cluster; each is Active and sees the others when this returns.
pub(crate) fn cluster(setup: &Setup, directory: &Path, ports: &[u16], more_flags: &[&str]) -> Result<Process, String> {
    let (nodes, port) = (ports.len().to_string(), ports[0].to_string());
    // A released binary takes only one number.
    let cores = setup.cores_of(if setup.cores.len() == 1 { 1 } else { ports.len() });
    let flags = ["--nodes", &nodes, "--base-port", &port, "--cores", &cores];
    let mut command = Command::new(&setup.binary);
    command.args(["dev", "--dir"]).arg(directory).args(flags).args(more_flags);
    // The nodes share the CPUs, and a demotion would move primaries under the checks.
    start(command.args(["--", "--deadline", DEADLINE, "--demote-when-slow", "false"]))
}

/// Starts a process and waits for its line that begins with `ready`.
fn start(command: &mut Command) -> Result<Process, String> {
    command.stdin(Stdio::null()).stdout(Stdio::piped());
    let mut server = Process::spawn_with(command, "annulus", |line| println!("  annulus: {line}"))?;
    server.signal_on_drop(Signal::TERM);
    server.wait_line("ready ", TIMEOUT)?;
    Ok(server)
}
