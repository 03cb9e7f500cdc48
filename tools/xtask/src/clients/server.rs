//! The server for the client tests: a standalone node or the nodes of `annulus dev`, on free ports, with up to two
//! cores.
//!
//! Invariant: every process that was started has ended when its [`Server`] is dropped.

use crate::shell;
use std::ffi::OsStr;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// The timeout for startup and for shutdown.
const TIMEOUT: Duration = Duration::from_secs(60);
/// A cluster's command timeout. On a busy machine a write may exceed the default second and get INDOUBT, which is
/// correct but not under test here.
const DEADLINE: &str = "5s";
/// From a node's base port to the next node's, as `annulus dev` places them.
const NODE_STEP: u16 = 100;
/// From a node's base port to where its peers find its relay, and from there to where it listens for them.
const PEERS_STEP: u16 = 10_000;

/// Cores of each node.
pub fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, |count| count.get().min(2))
}

fn is_free(address: &str, port: u16) -> bool {
    TcpListener::bind((address, port)).is_ok()
}

/// A base port with room for two cores beside it.
pub fn free_port() -> Result<u16, String> {
    let first = 8_000 + (std::process::id() % 100) as u16 * 8;
    (0..200)
        .map(|step| first + step * 8)
        .find(|&port| (port..port + 3).all(|port| is_free("127.0.0.1", port)))
        .ok_or_else(|| "no free block of ports on 127.0.0.1".into())
}

/// The base ports of a cluster's nodes. All their ports are free and below the ephemeral range.
pub fn free_ports_of_cluster(nodes: u16) -> Result<Vec<u16>, String> {
    const PLACES: u16 = 36;
    let blocks = PLACES / nodes;
    let first = (std::process::id() % u32::from(blocks)) as u16;
    let all_free = |base: &u16| {
        (0..nodes).all(|node| {
            let port = base + node * NODE_STEP;
            let peers = format!("127.0.1.{}", node + 1);
            (port..port + 3).chain([port + 2_000]).all(|port| is_free("127.0.0.1", port))
                && [port + PEERS_STEP, port + 2 * PEERS_STEP].iter().all(|port| is_free(&peers, *port))
        })
    };
    let base = (0..blocks).map(|step| 8_000 + (first + step) % blocks * nodes * NODE_STEP).find(all_free);
    let base = base.ok_or("no free blocks of ports for a cluster on 127.0.0.1")?;
    Ok((0..nodes).map(|node| base + node * NODE_STEP).collect())
}

/// The number of the node that Sentinel clients on this machine use. The scripts kill that one.
pub fn sentinel_master(ports: &[u16]) -> Result<usize, String> {
    let ask = || {
        let mut stream = TcpStream::connect(("127.0.0.1", ports[0]))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(b"SENTINEL GET-MASTER-ADDR-BY-NAME mymaster\r\nQUIT\r\n")?;
        std::io::read_to_string(stream)
    };
    let reply = ask().map_err(|error| format!("SENTINEL: {error}"))?;
    let is_named = |port: &u16| reply.lines().any(|line| line == port.to_string());
    ports.iter().position(is_named).ok_or_else(|| format!("SENTINEL names no node: {reply:?}"))
}

/// A running node, or a running `annulus dev` with its nodes.
pub struct Server {
    child: Child,
}

impl Server {
    /// Starts a standalone node; it serves when this returns.
    pub fn node(binary: &Path, data: &Path, port: u16) -> Result<Server, String> {
        let (listen, cores) = (format!("127.0.0.1:{port}"), cores().to_string());
        let data = data.as_os_str();
        let flags = ["--listen", &listen, "--cores", &cores, "--http", "off"].map(OsStr::new);
        Self::start(Command::new(binary).args(["serve", "--data"]).arg(data).args(flags))
    }

    /// One node for each base port, as one cluster; each is Active and sees the others when this returns.
    pub fn cluster(binary: &Path, directory: &Path, ports: &[u16], more_flags: &[&str]) -> Result<Server, String> {
        let (nodes, port, cores) = (ports.len().to_string(), ports[0].to_string(), cores().to_string());
        let flags = ["--nodes", &nodes, "--base-port", &port, "--cores", &cores].map(OsStr::new);
        let mut command = Command::new(binary);
        command.args(["dev", "--dir"]).arg(directory).args(flags).args(more_flags);
        // The nodes share the CPUs, and a demotion would move primaries under the checks.
        Self::start(command.args(["--", "--deadline", DEADLINE, "--demote-when-slow", "false"]))
    }

    /// Starts a process and waits for its line that begins with `ready`.
    fn start(command: &mut Command) -> Result<Server, String> {
        command.stdin(Stdio::null()).stdout(Stdio::piped());
        let mut child = command.spawn().map_err(|error| format!("{}: {error}", shell::shown(command)))?;
        let stdout = child.stdout.take().expect("stdout is piped");
        let server = Server { child };
        let (sender, ready) = mpsc::channel();
        std::thread::spawn(move || {
            for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                println!("  annulus: {line}");
                if line.starts_with("ready ") {
                    let _ = sender.send(());
                }
            }
        });
        let text = shell::shown(command);
        ready.recv_timeout(TIMEOUT).map_err(|_| format!("{text}: not ready within {TIMEOUT:?}, or ended"))?;
        Ok(server)
    }

    /// Sends SIGTERM and expects a clean exit.
    pub fn stop(&mut self) -> Result<(), String> {
        let id = self.child.id().to_string();
        shell::output(&mut shell::command("kill", &["-TERM", &id]))?;
        let started = Instant::now();
        while started.elapsed() < TIMEOUT {
            if let Some(status) = self.child.try_wait().map_err(|error| error.to_string())? {
                return if status.success() { Ok(()) } else { Err(format!("annulus ended with {status}")) };
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        Err("annulus did not end after SIGTERM".into())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // SIGTERM first: after SIGKILL the process could not stop the nodes that it started.
        if matches!(self.child.try_wait(), Ok(None)) && self.stop().is_err() {
            let _ = self.child.kill();
            let _ = self.child.wait();
        }
    }
}
