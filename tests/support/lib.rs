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
pub mod machine;
pub mod mirror;
pub mod node;
pub mod process;
pub mod random;
pub mod resp;
pub mod s3_server;
pub mod shifted_clock;
pub mod tool;
pub mod torture;
pub mod writers;

use std::time::{Duration, Instant};

pub use conda::conda_program;

/// The timeout for operations that are expected to succeed, generous enough for a busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// Polls `condition` until it holds; panics with `what` when it has not within `TIMEOUT`.
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "gave up waiting: {what}");
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// The processors that this process may run on.
pub fn processors() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZeroUsize::get)
}
