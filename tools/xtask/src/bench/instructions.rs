//! `cargo xtask instructions`: the instructions of one request, counted by Callgrind and compared with stored values.
//!
//! On one node only `Shard::on_received` counts. With memory durability that is all from parsing to the written reply, and
//! nothing that depends on time. Each node hashes keys with a random secret, so runs differ by a few instructions.
//!
//! On three durable nodes, the handling of disk completions and the end of each event-loop iteration count too, on all
//! nodes. Ticks and TLS do not. Pings, hedged reads and the sizes of group commits depend on time, so these counts vary more.
//!
//! The frames that three nodes send each other for 1,000 requests are counted without Callgrind. Under it a pass takes so
//! long that pings and anti-entropy send more frames than the requests do.

use super::process::Scratch;
use super::scrape::Page;
use super::{absolute, server, wire};
use crate::shell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use support::process::Process;
use support::resp::{Client, encode};

const STORED: &str = "benches/instructions.json";
const ON_RECEIVED: &str = "<annulus::shard::Shard<annulus::env::disk::RingDisk>>::on_received";
const PIPELINE: usize = 16;
const KEYS: usize = 256 * PIPELINE;
const FRAME_PASSES: usize = 5;
/// A core publishes the counters of its links every 20 ms, and a whole pass can be shorter than that.
const METRICS_AGE_MAX: Duration = Duration::from_millis(50);
const DEADLINE: Duration = Duration::from_secs(120);

/// The name of a count, and its command. A `#` stands for the key's number, and `VALUE` for 100 bytes.
type Case = (&'static str, &'static str);

const SET: Case = ("SET", "SET key:# VALUE");
const GET: Case = ("GET", "GET key:#");
const INCR: Case = ("INCR", "INCR counter:#");
const HSET: Case = ("HSET", "HSET hash:# field VALUE");
const MGET: Case = ("MGET", "MGET key:# key:# key:# key:# key:# key:# key:# key:# key:# key:#");
const EVAL: Case = ("EVAL", "EVAL return(redis.call('INCR',KEYS[1])) 1 counter:#");
const EVAL_THREE_KEYS: Case = (
    "EVAL-3-keys",
    "EVAL redis.call('INCR',KEYS[1]);redis.call('INCR',KEYS[2]);return(redis.call('INCR',KEYS[3])) 3 a:# b:# c:#",
);

/// The work of a durable node for a request.
const DURABLE_WORK: &[&str] = &[
    ON_RECEIVED,
    "<annulus::shard::Shard<annulus::env::disk::RingDisk>>::on_disk",
    "<annulus::shard::Shard<annulus::env::disk::RingDisk>>::end_turn",
];
const TICKS: &[&str] =
    &["<annulus::shard::Shard<annulus::env::disk::RingDisk>>::maybe_tick", "<annulus_cluster::shard::Parts>::on_tick"];

/// Nodes, and what is counted in them.
struct Group {
    /// The start of its counts' names.
    prefix: &'static str,
    nodes: u16,
    flags: &'static str,
    /// The counted functions, none of which calls another. Callgrind ignores all but one of several
    /// patterns that begin with the same wildcard, so these are whole names.
    functions: &'static [&'static str],
    /// Functions that they call, and that do not count.
    left_out: &'static [&'static str],
    cases: &'static [Case],
    /// A count may exceed its stored value by this factor.
    tolerance: f64,
}

const GROUPS: [Group; 3] = [
    Group {
        prefix: "",
        nodes: 1,
        flags: "--durability memory",
        functions: &[ON_RECEIVED],
        left_out: &[],
        cases: &[SET, GET, INCR, HSET, MGET, EVAL],
        tolerance: 1.02,
    },
    Group {
        prefix: "durable-",
        nodes: 1,
        flags: "--durability sync",
        functions: DURABLE_WORK,
        left_out: TICKS,
        cases: &[SET, EVAL_THREE_KEYS],
        tolerance: 1.1,
    },
    Group {
        prefix: "3-node-",
        nodes: server::COPIES,
        flags: "--durability sync --deadline 20s --demote-when-slow false --cluster count --found 3",
        functions: DURABLE_WORK,
        left_out: TICKS,
        cases: &[SET, GET, INCR, HSET, EVAL_THREE_KEYS],
        tolerance: 1.1,
    },
];

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Count in this `annulus` program instead of making a release build
    #[arg(long, value_name = "FILE")]
    server: Option<PathBuf>,
    /// Store the counts in benches/instructions.json
    #[arg(long)]
    store: bool,
    /// Make only the counts with these names, such as 3-node-SET; a GET needs its SET
    #[arg(long, value_name = "NAMES", value_delimiter = ',', conflicts_with = "store")]
    only: Vec<String>,
}

/// Fails if a request has become dearer.
pub(crate) fn run(arguments: &Arguments) -> Result<(), String> {
    // Under 3.19, a thread that sleeps in io_uring stops all others, and the node never starts.
    let version = shell::output(&mut shell::command("valgrind", &["--version"])).unwrap_or_default();
    let numbers = version.split(['-', '.']).filter_map(|part| part.trim().parse::<u32>().ok());
    if numbers.lt([3, 27]) {
        return Err("Valgrind 3.27 or newer must be on the path; conda-forge has it".into());
    }
    if arguments.server.is_none() {
        shell::run(&mut shell::cargo(&["build", "--release", "--locked", "--package", "annulus"]))?;
    }
    let program = absolute(arguments.server.clone().unwrap_or_else(|| shell::target().join("release/annulus")))?;
    check_left_out(&program)?;
    let (path, failed) = (shell::root().join(STORED), |error: &dyn std::error::Error| format!("{STORED}: {error}"));
    let text = std::fs::read_to_string(&path).map_err(|error| failed(&error))?;
    let stored: BTreeMap<&str, u64> = serde_json::from_str(&text).map_err(|error| failed(&error))?;
    let (mut counts, mut dearer) = (BTreeMap::new(), Vec::new());
    if let Some(unknown) = arguments.only.iter().find(|name| !stored.contains_key(name.as_str())) {
        return Err(format!("{STORED} has no count {unknown}"));
    }
    if let Some(case) = arguments.only.iter().find_map(|name| name.strip_suffix("-frames")) {
        return Err(format!("frames are counted with their case: use --only {case}"));
    }
    for group in &GROUPS {
        let named = group.cases.iter().map(|(name, command)| (format!("{}{name}", group.prefix), *command));
        let cases: Vec<_> =
            named.filter(|(name, _)| arguments.only.is_empty() || arguments.only.contains(name)).collect();
        if cases.is_empty() {
            continue;
        }
        let mut measured = count_instructions(&program, group, &cases)?;
        if group.nodes > 1 {
            measured.extend(count_frames(&program, group, &cases)?);
        }
        for (name, count) in measured {
            let ratio = stored.get(&*name).map(|stored| count as f64 / *stored as f64);
            let beside = ratio.map_or("no stored value".into(), |ratio| format!("{ratio:.3} of the stored value"));
            println!("{name:26}{count:>8}, {beside}");
            dearer.extend(ratio.is_none_or(|ratio| ratio > group.tolerance).then(|| name.clone()));
            counts.insert(name, count);
        }
    }
    if arguments.store {
        return std::fs::write(path, format!("{:#}\n", serde_json::json!(counts))).map_err(|error| failed(&error));
    }
    if dearer.is_empty() { Ok(()) } else { Err(format!("dearer now: {}; --store accepts that", dearer.join(", "))) }
}

/// Fails if the program lacks a function that is left out. Callgrind would count it under its new name, without a warning.
fn check_left_out(program: &Path) -> Result<(), String> {
    let symbols = shell::output(shell::command("nm", &["--demangle"]).arg(program))?;
    for function in GROUPS.iter().flat_map(|group| group.left_out) {
        if !symbols.contains(function) {
            return Err(format!("not left out, perhaps renamed or inlined: {function}"));
        }
    }
    Ok(())
}

/// The running nodes of a group.
struct Nodes {
    processes: Vec<Process>,
    ports: Vec<u16>,
    /// Declared after the processes, so that it is removed after they have ended.
    scratch: Scratch,
}

impl Nodes {
    /// Starts the nodes, and waits until they serve. `launch` makes the command of a node from the stem of its files.
    fn start(group: &Group, launch: impl Fn(&Path) -> Command) -> Result<Self, String> {
        let scratch = Scratch::create(&absolute(shell::target())?, "bench-data")?;
        let ports = server::ports(server::free_port(server::PORTS.start)?, group.nodes).collect();
        let mut nodes = Self { processes: Vec::new(), ports, scratch };
        for &port in &nodes.ports {
            let stem = nodes.stem(port);
            nodes.processes.push(spawn(launch(&stem), group, &nodes.ports, port, &stem)?);
        }
        let began = Instant::now();
        let is_safe = |status: String| group.nodes == 1 || status.lines().any(|line| line.starts_with("SAFE."));
        for (node, port) in nodes.processes.iter_mut().zip(&nodes.ports) {
            while !wire::ask(*port, &["DYN.ADMIN", "STATUS"], DEADLINE).is_ok_and(is_safe) {
                node.check_alive()?;
                if began.elapsed() > DEADLINE {
                    return Err(node.failure("does not start"));
                }
                std::thread::sleep(Duration::from_millis(100));
            }
        }
        Ok(nodes)
    }

    /// The path of a node's files, without an extension.
    fn stem(&self, port: u16) -> PathBuf {
        self.scratch.path().join(port.to_string())
    }

    /// Creates the keys of a case, and gives them a version from every node.
    fn prepare(&self, command: &str) -> Result<(), String> {
        self.ports.iter().try_for_each(|port| send(*port, command))
    }

    fn check_alive(&mut self) -> Result<(), String> {
        self.processes.iter_mut().try_for_each(Process::check_alive)
    }
}

/// Appends the arguments of a node to the command that runs the server, and starts it.
fn spawn(mut node: Command, group: &Group, ports: &[u16], port: u16, stem: &Path) -> Result<Process, String> {
    node.args(format!("serve --cores 1 --listen 127.0.0.1:{port} {}", group.flags).split(' '));
    node.args(["--http", &format!("127.0.0.1:{}", port + server::METRICS_OFFSET)]);
    // Valgrind is so slow that time slices would end where they do not on the bare machine.
    let config = stem.with_extension("toml");
    std::fs::write(&config, "time-slice = '10s'\n").map_err(|error| format!("{}: {error}", config.display()))?;
    node.arg("--config").arg(config);
    node.arg("--data").arg(stem.with_extension("data"));
    if group.nodes > 1 {
        let secret = stem.with_extension("secret");
        server::write_secret(&secret)?;
        let seeds: Vec<String> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        node.args(["--unpinned", "--seeds", &seeds.join(",")]).arg("--secret-file").arg(secret);
    }
    Process::spawn_logged(node, "annulus", &stem.with_extension("log"))
}

/// Runs a program under Callgrind, which writes its profiles to `stem` with their numbers as extensions.
fn under_callgrind(program: &Path, group: &Group, stem: &Path) -> Command {
    let mut valgrind = shell::command("valgrind", &["--tool=callgrind", "--fair-sched=yes"]);
    valgrind.args(group.functions.iter().chain(group.left_out).map(|function| format!("--toggle-collect={function}")));
    // The rate of sampling follows the load.
    valgrind.arg("--toggle-collect=*HotKeys*::sample");
    valgrind.arg(format!("--callgrind-out-file={}", stem.display())).arg(program);
    valgrind
}

/// Leaves the profile of each case and node in the target directory, for `callgrind_annotate`.
fn count_instructions(program: &Path, group: &Group, cases: &[(String, &str)]) -> Result<Vec<(String, u64)>, String> {
    let mut nodes = Nodes::start(group, |stem| under_callgrind(program, group, stem))?;
    let ids: Vec<String> = nodes.processes.iter().map(|node| node.id().to_string()).collect();
    let control = |option| shell::output(shell::command("callgrind_control", &[option]).args(&ids));
    let mut counts = Vec::new();
    let mut unseen = group.functions.to_vec();
    for (dump, (name, command)) in (1..).zip(cases) {
        nodes.prepare(command)?;
        control("--zero")?;
        send(nodes.ports[0], command)?;
        control("--dump")?;
        let mut total = 0;
        for (node, port) in nodes.ports.iter().enumerate() {
            let kept = shell::target().join(format!("callgrind.{name}.{node}"));
            let text = std::fs::rename(nodes.stem(*port).with_extension(dump.to_string()), &kept)
                .and_then(|()| std::fs::read_to_string(&kept));
            let text = text.map_err(|error| format!("{}: {error}", kept.display()))?;
            unseen.retain(|function| !text.contains(function));
            total += text.lines().find_map(|line| line.strip_prefix("totals: ")?.parse::<u64>().ok()).unwrap_or(0);
        }
        if total == 0 {
            return Err("nothing was counted: has the program no Shard::on_received?".into());
        }
        counts.push((name.clone(), total / KEYS as u64));
    }
    if !unseen.is_empty() {
        return Err(format!("not counted, perhaps renamed or inlined: {}", unseen.join(", ")));
    }
    nodes.check_alive()?;
    Ok(counts)
}

/// Counts frames of every kind. A new cluster also compares its replicas, so the pass with the fewest frames counts.
fn count_frames(program: &Path, group: &Group, cases: &[(String, &str)]) -> Result<Vec<(String, u64)>, String> {
    let mut nodes = Nodes::start(group, |_| Command::new(program))?;
    let mut counts = Vec::new();
    for (name, command) in cases {
        nodes.prepare(command)?;
        let mut fewest = u64::MAX;
        for _ in 0..FRAME_PASSES {
            let before = frames_sent(&nodes.ports)?;
            send(nodes.ports[0], command)?;
            fewest = fewest.min(frames_sent(&nodes.ports)? - before);
        }
        counts.push((format!("{name}-frames"), fewest * 1000 / KEYS as u64));
    }
    nodes.check_alive()?;
    Ok(counts)
}

/// The frames that all nodes have sent so far.
fn frames_sent(ports: &[u16]) -> Result<u64, String> {
    std::thread::sleep(METRICS_AGE_MAX);
    ports.iter().map(|port| Page::of(port + server::METRICS_OFFSET, DEADLINE)?.count("link_frames_sent")).sum()
}

/// Sends a case once for each key, and awaits each pipeline's replies.
fn send(port: u16, case: &str) -> Result<(), String> {
    send_pipelines(port, case).map_err(|error| format!("{case}: {error}"))
}

fn send_pipelines(port: u16, case: &str) -> Result<(), Box<dyn std::error::Error>> {
    let mut client = Client::try_connect(port)?;
    client.set_timeout(DEADLINE);
    let case = case.replace("VALUE", &"x".repeat(100));
    for first in (0..KEYS).step_by(PIPELINE) {
        let mut pipeline = Vec::new();
        for key in first..first + PIPELINE {
            let command = case.replace('#', &format!("{key:012}"));
            encode(&mut pipeline, &command.split(' ').map(str::as_bytes).collect::<Vec<_>>());
        }
        client.send(&pipeline)?;
        for _ in 0..PIPELINE {
            wire::text(client.read_reply()?)?;
        }
    }
    Ok(())
}
