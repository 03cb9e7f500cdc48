//! A real `annulus serve` process: started, awaited, stopped, killed.
//!
//! Every node gets a block of ports of its own on 127.0.0.1 (base, one per core, HTTP). A node that is
//! still running when its handle is dropped is killed: a failing test leaves no process behind.

use super::process::{Process, Signal, or_panic};
use super::resp::Client;
use super::{TIMEOUT, tool};
use std::net::TcpListener;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU16, Ordering};

/// Ports from a node's base to its last core's, with 64 cores.
const PORTS_PER_NODE: u16 = 65;

/// The server under test: `ANNULUS_BINARY`, else the one that cargo built for the tests.
pub fn binary() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| tool::binary("annulus", "ANNULUS_BINARY"))
}

/// A base port P such that P to P+64 and P+2000 were free a moment ago.
///
/// The blocks are below the kernel's ephemeral range, where any outgoing connection may take one.
pub fn free_ports() -> u16 {
    static NEXT_BLOCK: AtomicU16 = AtomicU16::new(0);
    free_block(12_000..29_875, PORTS_PER_NODE, &NEXT_BLOCK, 1)
}

/// The same for each of up to five nodes of `annulus dev`, whose base ports are 100 apart. Their peer ports are 10,000
/// and 20,000 higher.
pub fn free_ports_for(nodes: u16) -> u16 {
    static NEXT_BLOCK: AtomicU16 = AtomicU16::new(0);
    assert!(nodes <= 5);
    free_block(2_008..11_548, 530, &NEXT_BLOCK, nodes)
}

/// The first block depends on this process, so that test binaries which run side by side rarely try the same one.
fn free_block(ports: Range<u16>, block_ports: u16, next_block: &AtomicU16, nodes: u16) -> u16 {
    let blocks = (ports.end - ports.start) / block_ports;
    let first = (std::process::id() % u32::from(blocks)) as u16;
    for _ in 0..blocks {
        let base = ports.start + (first + next_block.fetch_add(1, Ordering::Relaxed) % blocks) % blocks * block_ports;
        let of_node = |base: u16| (base..base + PORTS_PER_NODE).chain([base + 2_000]);
        if (0..nodes)
            .flat_map(|node| of_node(base + node * 100))
            .all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok())
        {
            return base;
        }
    }
    panic!("127.0.0.1 has no free ports for {nodes} nodes in {ports:?}");
}

/// How to start a node. Everything has a default; tests set only the options that matter to them.
#[derive(Clone)]
pub struct Options {
    /// `--data`
    pub data: PathBuf,
    /// `--cores`
    pub cores: usize,
    /// `--durability`
    pub durability: &'static str,
    /// the base port; 0 takes a free block
    pub port: u16,
    /// further arguments, as given
    pub arguments: Vec<String>,
    /// variables of its environment, beside ours
    pub environment: Vec<(String, String)>,
}

impl Options {
    /// Two cores (or what the machine has), `sync`, HTTP off.
    pub fn new(data: &Path) -> Self {
        let cores = super::processors().min(2);
        Options {
            data: data.into(),
            cores,
            durability: "sync",
            port: 0,
            arguments: Vec::new(),
            environment: Vec::new(),
        }
    }

    /// With this many cores.
    pub fn cores(mut self, cores: usize) -> Self {
        self.cores = cores;
        self
    }

    /// With this durability.
    pub fn durability(mut self, durability: &'static str) -> Self {
        self.durability = durability;
        self
    }

    /// With one more argument.
    pub fn argument(mut self, argument: &str) -> Self {
        self.arguments.push(argument.into());
        self
    }

    /// Without a flag among its further arguments, and without the value behind it.
    pub fn without(mut self, flag: &str) -> Self {
        let at = self.arguments.iter().position(|argument| argument == flag).expect("the flag was given");
        self.arguments.drain(at..at + 2);
        self
    }

    /// With one more variable of its environment.
    pub fn environment(mut self, name: &str, value: &str) -> Self {
        self.environment.push((name.into(), value.into()));
        self
    }

    /// With another server than [`binary`], as `ANNULUS_BINARY` selects one for all nodes.
    pub fn program(self, program: &Path) -> Self {
        self.environment("ANNULUS_BINARY", &program.to_string_lossy())
    }

    /// The command that a shell would run, not started yet.
    pub fn command(&self, port: u16) -> Command {
        let program = self.environment.iter().rfind(|(name, _)| name == "ANNULUS_BINARY");
        let mut command = Command::new(program.map_or(binary(), |(_, path)| Path::new(path)));
        command.arg("serve").arg("--data").arg(&self.data);
        command.args(["--listen", &format!("127.0.0.1:{port}")]);
        let is_given = |flag: &str| self.arguments.iter().any(|argument| argument == flag);
        if !is_given("--cores") {
            command.args(["--cores", &self.cores.to_string()]);
        }
        command.args(["--durability", self.durability]);
        // Tests share the CPUs, so any node may be slow at any time, and primaries and proposers would move.
        if !is_given("--demote-when-slow") {
            command.args(["--demote-when-slow", "false"]);
        }
        // A new node writes its whole log before it serves. With eight cores or more, the default is no larger than this.
        if self.cores < 8 && !["--hot-log-bytes", "--cores", "--config"].into_iter().any(is_given) {
            command.args(["--hot-log-bytes", &format!("{}mb", 32 * self.cores)]);
        }
        if !is_given("--http") {
            command.args(["--http", "off"]);
        }
        // The credentials of whoever runs the tests would lead a node to a real service.
        for (name, _) in std::env::vars_os() {
            if name.as_encoded_bytes().starts_with(b"AWS_") {
                command.env_remove(name);
            }
        }
        command.args(&self.arguments).envs(self.environment.iter().cloned());
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// Starts the process without waiting for it to serve.
    pub fn spawn(&self) -> Node {
        let port = if self.port == 0 { free_ports() } else { self.port };
        Node { process: or_panic(Process::spawn(&mut self.command(port), "the node")), port, cores: self.cores }
    }

    /// Starts the process and waits for `ready`.
    pub fn start(&self) -> Node {
        let mut node = self.spawn();
        node.wait_ready();
        node
    }

    /// Starts a process that is expected to refuse to start. Returns its exit status and output.
    pub fn start_refused(&self) -> (ExitStatus, String) {
        let mut node = self.spawn();
        let status = node.wait_exit();
        assert!(!status.success(), "the node was to refuse, and exited with success:\n{}", node.said());
        (status, node.said())
    }
}

/// A running node, or one that has ended.
pub struct Node {
    process: Process,
    /// the base port
    pub port: u16,
    /// how many cores it was started with
    pub cores: usize,
}

impl Node {
    /// Waits for the `ready` line and returns it.
    pub fn wait_ready(&mut self) -> String {
        or_panic(self.process.wait_line("ready ", TIMEOUT))
    }

    /// Everything on stdout and stderr so far.
    pub fn said(&self) -> String {
        self.process.output()
    }

    /// The process id.
    pub fn id(&self) -> u32 {
        self.process.id()
    }

    /// Core `core`'s own port.
    pub fn core_port(&self, core: usize) -> u16 {
        self.port + 1 + u16::try_from(core).expect("few cores")
    }

    /// A connection to the base port.
    pub fn client(&self) -> Client {
        Client::connect(self.port)
    }

    /// Panics unless the process runs and answers.
    pub fn expect_alive(&mut self) {
        or_panic(self.process.check_alive());
        assert_eq!(self.client().words("PING").to_string(), "+PONG");
        assert!(!self.said().contains("panicked"), "a panic:\n{}", self.said());
    }

    /// Whether the process has ended by itself.
    pub fn has_ended(&mut self) -> bool {
        self.process.exit_status().is_some()
    }

    /// `kill -9`, and the process is gone when this returns.
    pub fn kill(&mut self) {
        self.process.kill();
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) {
        or_panic(self.process.signal(signal));
    }

    /// SIGTERM; the exit status must be 0.
    pub fn stop(&mut self) {
        self.signal(Signal::TERM);
        let status = self.wait_exit();
        assert!(status.success(), "after SIGTERM it exited with {status}:\n{}", self.said());
    }

    /// Waits until the process has ended and all its output has been read.
    pub fn wait_exit(&mut self) -> ExitStatus {
        or_panic(self.process.wait(TIMEOUT))
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.process.kill();
        if std::thread::panicking() {
            eprintln!("what the node on port {} said:\n{}", self.port, self.said());
        }
    }
}
