//! The nodes under test: they get a case's keys and its request, and report their peaks.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::{Duration, Instant};

use annulus::commands::table::{Group, Row};
use memchr::memmem;
use support::figures::Figures;
use support::node::Node;
use support::process::Signal;
use support::resp::Client;
use support::wait_until;

use super::encoder::Encoder;
use super::scale::{MEMORY_LIMIT_BYTES, Scale};
use super::stored::Stored;
use super::vocabulary::LIBRARY;
use crate::cell::Topology;
use crate::deployment::Deployment;

/// A PING with this message follows each request. A subscriber and a monitor get its reply too.
const LAST_WORDS: &str = "all-replies-have-arrived";
/// A node is killed at this size, because some faults would take all memory of the machine.
const RESIDENT_BYTES_MAX: usize = 8 * MEMORY_LIMIT_BYTES;
/// The time between two checks of that.
const CHECK_PERIOD: Duration = Duration::from_millis(20);
/// The test gives up on a request after this time.
const REPLY_TIMEOUT: Duration = Duration::from_secs(120);
/// The errors of a request that has got no complete reply.
pub(super) const CLOSED: &str = "the node has closed the connection";
const KILLED: &str = "the test has killed a node that took eight times its limit";
const SILENT: &str = "the node has not replied in two minutes";
/// So much of an error is kept.
const ERROR_BYTES: usize = 200;
/// The nodes count as idle after so many equal readings.
const EQUAL_READINGS: usize = 2;

/// What a request has cost one node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Peaks {
    /// The growth of the heap, up to its peak.
    pub(super) heap_bytes: usize,
    /// The same for the memory that the node accounts for.
    pub(super) accounted_bytes: usize,
    /// The peak of the whole heap. What is resident beyond it belongs to the allocator.
    pub(super) live_bytes: usize,
    pub(super) resident_bytes: usize,
    /// The most counted work of an iteration.
    pub(super) work_ns: u64,
    /// The most CPU time of an iteration.
    pub(super) cpu_ns: u64,
}

impl Peaks {
    pub(super) fn unaccounted_bytes(self) -> usize {
        self.heap_bytes.saturating_sub(self.accounted_bytes)
    }
}

pub(super) struct Nodes {
    deployment: Deployment,
    /// A connection to each node.
    pub(super) clients: Vec<Client>,
    topology: Topology,
    scale: Scale,
    /// What the nodes have, unless a request may have changed it.
    stored: Option<Stored>,
    /// The commands that stored it last.
    writes: Option<(Stored, Encoder)>,
}

impl Nodes {
    pub(super) fn start(topology: Topology, scale: Scale) -> Self {
        let cores: &[usize] = if topology == Topology::ThreeNodes { &[1, 1, 1] } else { &[1] };
        let settings =
            format!("deadline = '60s'\nproto-max-bulk-len = {}\ncache = {}\n", scale.bulk_bytes, scale.cache_bytes);
        let deployment = Deployment::with_settings(cores, &settings, "sync", MEMORY_LIMIT_BYTES);
        let clients = deployment.nodes.iter().map(Node::client).collect();
        Self { deployment, clients, topology, scale, stored: None, writes: None }
    }

    /// Goes on with new, empty nodes.
    pub(super) fn replace(&mut self) {
        self.deployment.nodes.iter_mut().for_each(Node::kill);
        *self = Self::start(self.topology, self.scale);
    }

    /// Replaces all keys. Returns the errors of that.
    pub(super) fn store(&mut self, stored: Stored) -> BTreeSet<String> {
        if self.stored == Some(stored) {
            return BTreeSet::new();
        }
        let mut clearing = Encoder::default();
        clearing.command("FLUSHALL");
        let mut errors = self.send(&clearing);
        let writes = self.writes.take().filter(|(last, _)| *last == stored);
        let (_, writes) = writes.unwrap_or_else(|| (stored, stored.writes(self.scale)));
        errors.extend(self.send(&writes));
        self.writes = Some((stored, writes));
        self.stored = errors.is_empty().then_some(stored);
        errors
    }

    /// Gives the nodes what a command needs apart from keys.
    pub(super) fn prepare_for(&mut self, row: &Row) {
        let client = &mut self.clients[0];
        if row.group == Group::Scripting {
            let load = [b"FUNCTION", &b"LOAD"[..], b"REPLACE", LIBRARY.as_bytes()];
            wait_until("the library", || client.command(&load).error().is_none());
        }
        if row.name == "dyn.range" {
            wait_until("the ordered index", || client.words("DYN.RANGE - + COUNT 1").error().is_none());
        }
    }

    pub(super) fn forget_keys(&mut self) {
        self.stored = None;
    }

    /// Sends a request. Returns its errors, and the peaks of each node until the background work has ended.
    pub(super) fn measure(&mut self, request: &Encoder) -> (BTreeSet<String>, Vec<Peaks>) {
        self.wait_until_idle();
        for (client, node) in self.clients.iter_mut().zip(&self.deployment.nodes) {
            client.words("CONFIG RESETSTAT").expect_ok();
            // This resets the peak of the resident memory.
            std::fs::write(format!("/proc/{}/clear_refs", node.id()), "5").expect("the process is ours");
        }
        let mut errors = self.send(request);
        if errors.contains(KILLED) || errors.contains(SILENT) {
            let resident_bytes = if errors.contains(KILLED) { RESIDENT_BYTES_MAX } else { 0 };
            return (errors, vec![Peaks { heap_bytes: resident_bytes, resident_bytes, ..Peaks::default() }]);
        }
        if errors.contains(CLOSED) {
            assert_eq!(self.deployment.crash(), None);
            // A node closes the connection after a protocol error, which is the reply.
            if errors.len() > 1 {
                errors.remove(CLOSED);
            }
        }
        self.wait_until_idle();
        (
            errors,
            self.clients.iter_mut().zip(&self.deployment.nodes).map(|(client, node)| peaks(client, node)).collect(),
        )
    }

    /// Waits until checkpoints have stopped writing pages.
    fn wait_until_idle(&mut self) {
        let mut last = Vec::new();
        let mut equal = 0;
        let began = Instant::now();
        while equal < EQUAL_READINGS && began.elapsed() < support::TIMEOUT {
            let progress = |client| {
                let figures = Figures::of(client);
                ["pages_written", "paxos_rounds", "log_written_bytes"].map(|name| figures.get(name))
            };
            let reading: Vec<_> = self.clients.iter_mut().map(progress).collect();
            equal = if reading == last { equal + 1 } else { 0 };
            last = reading;
        }
    }

    /// Sends commands to the first node on a new connection, and returns the different errors among the replies.
    fn send(&self, request: &Encoder) -> BTreeSet<String> {
        let socket = Client::connect(self.deployment.nodes[0].port).writer();
        socket.set_read_timeout(Some(CHECK_PERIOD)).expect("the timeout is positive");
        socket.set_write_timeout(None).expect("the socket is open");
        let mut last = Encoder::default();
        last.command(&format!("PING {LAST_WORDS}"));
        std::thread::scope(|scope| {
            // A node stops reading while its replies are not read. The reader notices a failed write.
            scope.spawn(|| drop((&socket).write_all(&request.bytes).and_then(|()| (&socket).write_all(&last.bytes))));
            let errors = self.read_errors(&socket);
            // This ends a write that still waits. It fails if the node has closed the connection first.
            drop(socket.shutdown(Shutdown::Both));
            errors
        })
    }

    /// Reads all replies. It does not parse them, which would take longer than the node takes to write them.
    fn read_errors(&self, mut socket: &TcpStream) -> BTreeSet<String> {
        let last_words = format!("{LAST_WORDS}\r\n");
        let mut errors = BTreeSet::new();
        let mut piece = vec![0; 256 << 10];
        // The last piece, behind enough of the one before to complete a line that began there.
        let mut text = b"\r\n".to_vec();
        let began = Instant::now();
        let mut checked = began;
        let failure = loop {
            match socket.read(&mut piece) {
                Ok(0) => break CLOSED,
                Ok(bytes) => text.extend_from_slice(&piece[..bytes]),
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
                Err(_) => break CLOSED,
            }
            errors.extend(errors_in(&text));
            if memmem::find(&text, last_words.as_bytes()).is_some() {
                return errors;
            }
            text.drain(..text.len().saturating_sub(2 * ERROR_BYTES));
            if checked.elapsed() >= CHECK_PERIOD {
                checked = Instant::now();
                if self.kill_if_too_large() {
                    break KILLED;
                }
            }
            if began.elapsed() > REPLY_TIMEOUT {
                break SILENT;
            }
        };
        errors.insert(failure.into());
        errors
    }

    fn kill_if_too_large(&self) -> bool {
        let too_large = self.deployment.nodes.iter().find(|node| status_bytes(node, "RssAnon:") > RESIDENT_BYTES_MAX);
        too_large.inspect(|node| node.signal(Signal::KILL)).is_some()
    }
}

/// Whether an error stands for replies that have not arrived.
pub(super) fn is_missing_reply(error: &str) -> bool {
    [CLOSED, KILLED, SILENT].contains(&error)
}

/// The beginnings of the lines that start with a minus and two capitals. No key or element of the test has such a line.
fn errors_in(text: &[u8]) -> impl Iterator<Item = String> {
    memmem::find_iter(text, b"\r\n-").filter_map(|at| {
        let rest = &text[at + 3..];
        let bytes = memchr::memchr(b'\r', rest).unwrap_or(usize::MAX).min(ERROR_BYTES);
        let line = rest.get(..bytes)?;
        line.get(..2)?.iter().all(u8::is_ascii_uppercase).then(|| String::from_utf8_lossy(line).into_owned())
    })
}

fn peaks(client: &mut Client, node: &Node) -> Peaks {
    let figures = Figures::of_section(client, "peaks");
    let growth = |name| {
        let bytes = |moment| figures.get(&format!("{name}_{moment}_bytes")) as usize;
        bytes("peak").saturating_sub(bytes("start"))
    };
    Peaks {
        heap_bytes: growth("heap"),
        accounted_bytes: growth("accounted"),
        live_bytes: figures.get("heap_peak_bytes") as usize,
        resident_bytes: status_bytes(node, "VmHWM:").saturating_sub(status_bytes(node, "RssFile:")),
        work_ns: figures.get("iteration_work_ns"),
        cpu_ns: figures.get("iteration_cpu_ns"),
    }
}

/// A size from the kernel's status of the process. One that has ended has none.
fn status_bytes(node: &Node, name: &str) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.id())).unwrap_or_default();
    let kib = status.lines().find_map(|line| line.strip_prefix(name)?.trim().strip_suffix(" kB")?.parse().ok());
    kib.unwrap_or(0) * 1024
}
