//! Shared support for tests that start real processes: nodes, an independent RESP client, directories, randomness.
//!
//! Nothing here knows the server's code, only its command line, its ports and the bytes that it sends. Processes are ended by the id
//! of the child that was started here, never by name.

mod conda;
pub mod conversation;
pub mod directory;
pub mod figures;
pub mod inspect;
pub mod ledger;
pub mod local_cluster;
pub mod loop_device;
pub mod machine;
pub mod mirror;
pub mod node;
pub mod process;
pub mod random;
pub mod release;
pub mod resp;
pub mod retries;
pub mod s3_server;
pub mod shifted_clock;
pub mod tool;
pub mod torture;
pub mod writers;

use std::io::Write;
use std::time::{Duration, Instant};

pub use conda::{conda_program, install_conda_program};

/// The timeout for operations that are expected to succeed, generous enough for a busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// Polls `condition` until it holds; panics with `what` when it has not within `TIMEOUT`.
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let started = Instant::now();
    while !condition() {
        let waited = started.elapsed();
        assert!(waited < TIMEOUT, "gave up waiting: {what}");
        // A condition often queries a node, so a long wait backs off and leaves the CPUs to other tests.
        std::thread::sleep((waited / 8).clamp(Duration::from_millis(2), Duration::from_millis(50)));
    }
}

/// The processors that this process may run on.
pub fn processors() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZeroUsize::get)
}

/// Whether this is a run of CI, in which no test may be skipped and randomized tests run more rounds.
pub fn is_ci() -> bool {
    std::env::var_os("ANNULUS_CI").is_some()
}

/// Reports that the calling test, or a part of it, cannot run on this machine. Panics in CI.
pub fn skip(why: &str) {
    assert!(!is_ci(), "CI must run this test: {why}");
    report("SKIPPED", why);
}

/// Prints a line about the calling test, even if that test passes.
fn report(what: &str, why: &str) {
    let line = format!("{what} {}: {why}\n", std::thread::current().name().unwrap_or("a test"));
    // The test harness discards what a passing test prints with `eprintln!`.
    std::io::stderr().write_all(line.as_bytes()).expect("stderr can be written");
}
