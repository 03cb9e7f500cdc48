//! The part of `cargo xtask kernel` that runs in the guest.
//!
//! Invariant: the console names a write as acknowledged only after its reply, and after those of all lower numbers.

use std::ops::Range;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use rustix::process::{Pid, kill_process};
use support::process::{Process, Signal};
use support::resp::{Client, Reply};

/// The line after which the host kills the guest.
pub(super) const DONE: &str = "the guest is done";
pub(super) const ACKNOWLEDGED: &str = "acknowledged ";

const NODE: Target = Target { name: "node", port: 7000 };
const CLUSTER: Target = Target { name: "cluster", port: 7100 };
pub(super) const TARGETS: [Target; 2] = [NODE, CLUSTER];

const CORE_COUNTS: [u16; 2] = [1, 16];
const WRITES_PER_START: u64 = 32;
/// The host kills the guest when each target has acknowledged so many writes.
const WRITES_BEFORE_KILL: u64 = 500;
const WRITES_MAX: u64 = 100_000;
const SIGNAL_PERIOD: Duration = Duration::from_millis(2);
/// An emulated CPU is about twenty times slower.
const TIMEOUT: Duration = Duration::from_secs(300);

#[derive(clap::Subcommand)]
pub(crate) enum Step {
    /// Start nodes, then write until the guest is killed
    Write { starts: u32 },
    /// Read so many writes from each target
    Verify { node: u64, cluster: u64 },
}

pub(crate) fn run(step: &Step) -> Result<(), String> {
    if std::os::unix::process::parent_id() != 1 || !Path::new("/modules").exists() {
        return Err("this step runs only in the guest of `cargo xtask kernel`".into());
    }
    match *step {
        Step::Write { starts } => {
            CORE_COUNTS.into_iter().try_for_each(|cores| try_starts(cores, starts))?;
            let _nodes = start_targets()?;
            write_until_killed()
        }
        Step::Verify { node, cluster } => {
            let _nodes = start_targets()?;
            for (target, count) in [(NODE, node), (CLUSTER, cluster)] {
                if count < WRITES_BEFORE_KILL {
                    return Err(format!("the host has seen only {count} writes to the {}", target.name));
                }
                target.verify(count)?;
                println!("the {} has all {count} acknowledged writes", target.name);
            }
            println!("{DONE}");
            Ok(())
        }
    }
}

/// Starts a node on a new directory and after a kill, in turn. Every third start gets signals.
fn try_starts(cores: u16, starts: u32) -> Result<(), String> {
    let (mut passed, mut is_restart) = (0, false);
    for number in 0..starts {
        let (has_signals, began) = (number % 3 == 2, Instant::now());
        if !is_restart {
            let _ = std::fs::remove_dir_all("/data/starts");
        }
        let result = try_start(cores, if is_restart { WRITES_PER_START } else { 0 }, has_signals);
        is_restart = result.is_ok() && !is_restart;
        passed += u32::from(result.is_ok());
        let outcome = result.map_or_else(|error| error, |retries| format!("ok, {retries} operations retried"));
        let signals = if has_signals { " under signals" } else { "" };
        println!("{cores} cores, start {number}{signals}, {:.1?}: {outcome}", began.elapsed());
    }
    println!("{cores} cores: {passed} passed, {} failed", starts - passed);
    if passed == starts { Ok(()) } else { Err("a start has failed".into()) }
}

/// Returns the number of cancelled operations that the node has logged.
fn try_start(cores: u16, stored: u64, has_signals: bool) -> Result<usize, String> {
    let mut node = serve("starts", NODE.port, &format!("--cores {cores}"))?;
    let (id, (running, ended)) = (node.id(), mpsc::channel::<()>());
    std::thread::scope(|scope| {
        let _running = running;
        scope.spawn(move || {
            while has_signals && ended.recv_timeout(SIGNAL_PERIOD) == Err(mpsc::RecvTimeoutError::Timeout) {
                signal_threads(id);
            }
        });
        node.wait_line("ready ", TIMEOUT)?;
        let written = stored + WRITES_PER_START;
        NODE.write(stored..written, |_| {}).and_then(|()| NODE.verify(written)).map_err(|error| node.failure(&error))
    })?;
    Ok(node.output().matches("a file operation was cancelled").count())
}

/// Sends a harmless signal to each thread, as a profiler does. It can make the kernel cancel an io_uring request.
fn signal_threads(process: u32) {
    for thread in std::fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten() {
        if let Some(id) = thread.file_name().to_str().and_then(|name| Pid::from_raw(name.parse().ok()?)) {
            // The thread may have ended.
            let _ = kill_process(id, Signal::URG);
        }
    }
}

fn serve(name: &str, port: u16, flags: &str) -> Result<Process, String> {
    let line = format!("serve --data /data/{name} --listen 127.0.0.1:{port} --durability sync --unpinned {flags}");
    let mut command = Command::new("annulus");
    Process::spawn(command.args(line.split(' ')).stdout(Stdio::piped()).stderr(Stdio::piped()), name)
}

/// Starts a standalone node and a cluster of three. Their logs are small, so that the writes need new segments.
fn start_targets() -> Result<Vec<Process>, String> {
    std::fs::write("/tmp/secret", "0123456789abcdef".repeat(4)).map_err(|error| format!("the secret: {error}"))?;
    let mut nodes = vec![serve(NODE.name, NODE.port, "--cores 2 --hot-log-bytes 32MiB")?];
    let ports = [0, 100, 200].map(|offset| CLUSTER.port + offset);
    for port in ports {
        let seeds: Vec<_> =
            ports.iter().filter(|seed| **seed != port).map(|seed| format!("127.0.0.1:{seed}")).collect();
        let flags = "--cores 1 --hot-log-bytes 16MiB --cluster guest --secret-file /tmp/secret --found 3";
        nodes.push(serve(&format!("member-{port}"), port, &format!("{flags} --seeds {}", seeds.join(",")))?);
    }
    for node in &mut nodes {
        node.wait_line("ready ", TIMEOUT)?;
    }
    Ok(nodes)
}

fn write_until_killed() -> Result<(), String> {
    let (sender, events) = mpsc::channel();
    for target in TARGETS {
        let (sender, began) = (sender.clone(), Instant::now());
        std::thread::spawn(move || {
            let result = target.write(0..WRITES_MAX, |count| {
                println!("{ACKNOWLEDGED}{} {count}", target.name);
                if count == WRITES_BEFORE_KILL {
                    println!("the {} has acknowledged {count} writes in {:.1?}", target.name, began.elapsed());
                    let _ = sender.send(Ok(()));
                }
            });
            let _ = sender.send(result.and(Err("the writes have ended before the kill".to_owned())));
        });
    }
    events.iter().take(TARGETS.len()).collect::<Result<(), String>>()?;
    println!("{DONE}");
    events.recv().expect("this thread has a sender")
}

/// A standalone node or a cluster.
#[derive(Clone, Copy)]
pub(super) struct Target {
    name: &'static str,
    port: u16,
}

impl Target {
    /// The number of acknowledged writes that a console shows. The kill may have cut its last line short.
    pub(super) fn acknowledged(self, console: &str) -> u64 {
        let prefix = format!("{ACKNOWLEDGED}{} ", self.name);
        console.lines().filter_map(|line| line.strip_prefix(&prefix)?.parse().ok()).max().unwrap_or(0)
    }

    fn write(self, numbers: Range<u64>, on_acknowledged: impl Fn(u64)) -> Result<(), String> {
        let mut client = self.connect()?;
        for number in numbers {
            self.ask(&mut client, &[b"SET", number.to_string().as_bytes(), &value(number)])?;
            on_acknowledged(number + 1);
        }
        Ok(())
    }

    fn verify(self, count: u64) -> Result<(), String> {
        let mut client = self.connect()?;
        for number in 0..count {
            let reply = self.ask(&mut client, &[b"GET", number.to_string().as_bytes()])?;
            if reply != Reply::Bulk(value(number)) {
                return Err(format!("the {} has lost write {number} of {count}: {:.60}", self.name, reply.to_string()));
            }
        }
        Ok(())
    }

    fn connect(self) -> Result<Client, String> {
        Client::try_connect(self.port).map_err(|error| format!("the {}: {error}", self.name))
    }

    /// An error reply fails, except that a cluster may need time for its quorum.
    fn ask(self, client: &mut Client, command: &[&[u8]]) -> Result<Reply, String> {
        let began = Instant::now();
        loop {
            let reply = client.try_command(command).map_err(|error| format!("the {}: {error}", self.name))?;
            let Some(error) = reply.error() else { return Ok(reply) };
            let is_transient =
                ["NOQUORUM", "INDOUBT", "TRYAGAIN", "CLUSTERDOWN"].iter().any(|code| error.starts_with(code));
            if self.port == NODE.port || !is_transient || began.elapsed() > TIMEOUT {
                return Err(format!("the {} replies {error}", self.name));
            }
            println!("the {} replies {error}", self.name);
            std::thread::sleep(Duration::from_secs(1));
        }
    }
}

/// From 8 bytes to 24 KB.
fn value(number: u64) -> Vec<u8> {
    format!("{number:08}").repeat(1 + (number * 997 % 3000) as usize).into_bytes()
}
