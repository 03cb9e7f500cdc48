//! `cargo xtask soak --kills N`: kill rounds against a standalone release binary, with a new seed for each run.
//!
//! Stops at the first failure and prints the seed; the failing directory is kept under `target/tmp`.
//!
//! Invariant: a run is never cut short; the time is checked only between runs.

use crate::{ci, shell};
use std::time::{Duration, Instant};

/// Runs until the time is over.
pub(super) fn run(kills: u32, first_seed: u64, length: Duration) -> Result<(), String> {
    shell::run(&mut shell::cargo(&super::RELEASE))?;
    let release = shell::target().join("release");
    let started = Instant::now();
    let mut rounds = 0;
    for seed in first_seed.. {
        let mut command = shell::cargo(&["test", "--test", "node", "--", "--include-ignored", "--nocapture"]);
        command.arg("acknowledged_writes_survive_kill_9");
        command.env("ANNULUS_KILL_ROUNDS", kills.to_string()).env("ANNULUS_KILL_LOOKS", "all");
        command.env("ANNULUS_SEED", seed.to_string()).env("ANNULUS_BINARY", release.join("annulus"));
        command.env("ANNULUS_INSPECT", release.join("annulus-inspect"));
        ci::run_tests(&mut command).map_err(|error| format!("after {rounds} rounds, seed {seed}: {error}"))?;
        rounds += kills;
        println!("{rounds} kill rounds in {:.0} s", started.elapsed().as_secs_f64());
        if started.elapsed() >= length {
            break;
        }
    }
    Ok(())
}
