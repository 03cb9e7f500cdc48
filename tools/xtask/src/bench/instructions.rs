//! `cargo xtask instructions`: the instructions of one request, counted by Callgrind and compared with stored values.
//!
//! Only `Shard::on_received` counts. With memory durability that is all from parsing to the written reply, and nothing
//! that depends on time. Each node hashes keys with a random secret, so runs differ by a few instructions.

use super::process::Scratch;
use super::{absolute, server, wire};
use crate::shell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use support::process::Process;
use support::resp::{Client, encode};

const STORED: &str = "benches/instructions.json";
/// A count may exceed its stored value by this factor.
const TOLERANCE: f64 = 1.02;
const PIPELINE: usize = 16;
const KEYS: usize = 256 * PIPELINE;
const DEADLINE: Duration = Duration::from_secs(120);
/// A `#` stands for the key's number, and `VALUE` for 100 bytes.
const CASES: [&str; 6] = [
    "SET key:# VALUE",
    "GET key:#",
    "INCR counter:#",
    "HSET hash:# field VALUE",
    "MGET key:# key:# key:# key:# key:# key:# key:# key:# key:# key:#",
    "EVAL return(redis.call('INCR',KEYS[1])) 1 counter:#",
];

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Count in this `annulus` program instead of making a release build
    #[arg(long, value_name = "FILE")]
    server: Option<PathBuf>,
    /// Store the counts in benches/instructions.json
    #[arg(long)]
    store: bool,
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
    let counts =
        count(&absolute(arguments.server.clone().unwrap_or_else(|| shell::target().join("release/annulus")))?)?;
    let (path, failed) = (shell::root().join(STORED), |error: &dyn std::error::Error| format!("{STORED}: {error}"));
    let text = std::fs::read_to_string(&path).map_err(|error| failed(&error))?;
    let stored: BTreeMap<&str, u64> = serde_json::from_str(&text).map_err(|error| failed(&error))?;
    let ratio = |name: &str| counts[name] as f64 / stored.get(name).copied().unwrap_or(0) as f64;
    counts
        .iter()
        .for_each(|(name, count)| println!("{name:6}{count:>7} instructions, {:.3} of the stored value", ratio(name)));
    if arguments.store {
        return std::fs::write(path, format!("{:#}\n", serde_json::json!(counts))).map_err(|error| failed(&error));
    }
    match counts.keys().find(|name| ratio(name) > TOLERANCE) {
        Some(name) => Err(format!("{name} has become dearer; --store accepts that")),
        None => Ok(()),
    }
}

/// Leaves each case's profile in the target directory, for `callgrind_annotate`.
fn count(program: &Path) -> Result<BTreeMap<&'static str, u64>, String> {
    let target = absolute(shell::target())?;
    let (scratch, port) = (Scratch::create(&target, "bench-data")?, server::free_port(server::PORTS.start)?);
    let profile = scratch.path().join("callgrind");
    let mut valgrind =
        shell::command("valgrind", &["--tool=callgrind", "--fair-sched=yes", "--toggle-collect=*Shard*::on_received"]);
    // The rate of sampling follows the load.
    valgrind.arg("--toggle-collect=*HotKeys*::sample");
    valgrind.arg(format!("--callgrind-out-file={}", profile.display())).arg(program);
    valgrind
        .args(format!("serve --cores 1 --durability memory --http off --listen 127.0.0.1:{port} --data").split(' '));
    valgrind.arg(scratch.path().join("data"));
    let (mut node, began) = (Process::spawn_logged(valgrind, "annulus", &scratch.path().join("log"))?, Instant::now());
    while wire::ask(port, &["DBSIZE"], DEADLINE).is_err() {
        node.check_alive()?;
        if began.elapsed() > DEADLINE {
            return Err(node.failure("does not start"));
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    let control = |option| shell::output(&mut shell::command("callgrind_control", &[option, &node.id().to_string()]));
    let mut counts = BTreeMap::new();
    for (dump, case) in (1..).zip(CASES) {
        // The first pass creates the keys.
        for option in ["--zero", "--dump"] {
            send(port, case).map_err(|error| format!("{case}: {error}"))?;
            control(option)?;
        }
        let name = case.split(' ').next().unwrap_or(case);
        let kept = target.join(format!("callgrind.{name}"));
        let text = std::fs::rename(profile.with_extension(dump.to_string()), &kept)
            .and_then(|()| std::fs::read_to_string(&kept));
        let text = text.map_err(|error| format!("{}: {error}", kept.display()))?;
        let total = text.lines().find_map(|line| line.strip_prefix("totals: ")?.parse::<u64>().ok());
        let total =
            total.filter(|total| *total > 0).ok_or("nothing was counted: has the program no Shard::on_received?")?;
        counts.insert(name, total / KEYS as u64);
    }
    node.check_alive().map(|()| counts)
}

/// Sends a case once for each key, and awaits each pipeline's replies.
fn send(port: u16, case: &str) -> Result<(), Box<dyn std::error::Error>> {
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
