//! The consistency workload: the generator and checker of `annulus-history` on real processes.
//!
//! A run is a series of short rounds. Each round has its own seed, keys and connections, and is checked when it ends.
//! So the searches stay small, and a write in doubt weakens the check of one round only.

mod report;
mod round;
pub(crate) mod transactions;

use std::time::{Duration, Instant};

use annulus_history::{Level, Violation, WorkloadOptions, check};

use super::client::Shared;
use super::conversation::Conversation;
pub(crate) use report::Report;

/// Short enough to pass several times within a round.
const SHORT_EXPIRY: Duration = Duration::from_millis(40);
/// The pause after a round or a flush that reached no node.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The options that only this workload has, or that it reads differently.
#[derive(Debug, Clone)]
pub(crate) struct Settings {
    /// Either of these runs [`transactions`] instead of commands on one key.
    pub has_bank: bool,
    pub has_list_append: bool,
    /// The contract to check.
    pub level: Level,
    /// Whether some rounds send FLUSHALL and FLUSHDB.
    pub allows_flush: bool,
    /// `None` lets each round choose.
    pub clients: Option<usize>,
    /// `None` lets each round choose.
    pub keys: Option<usize>,
    /// Requests a second over all clients.
    pub rate: Option<f64>,
}

/// Runs and checks rounds until the run is over.
pub(crate) fn run(settings: &Settings, shared: &Shared, clock_slack: Duration) -> Report {
    let mut report = Report::new(shared, settings);
    let mut number = 0;
    while !shared.is_over() {
        let options = WorkloadOptions {
            prefix: format!("torture:{}:consistency:{number}:", shared.keys.run),
            clients: settings.clients,
            keys: settings.keys,
            allows_flush: settings.allows_flush,
            short_expiry: SHORT_EXPIRY,
        };
        let seed = shared.seed.wrapping_add(number);
        let history = round::run(shared, seed, &options, settings.rate);
        let shorten =
            |violation: Violation| Violation { excerpt: violation.excerpt.replace(&options.prefix, ""), ..violation };
        report.add_round(seed, check(&history, settings.level, clock_slack).map_err(shorten));
        if history.has_flush_in_doubt() {
            complete_flush(shared);
        } else if history.requests() == 0 {
            std::thread::sleep(RETRY_PAUSE);
        }
        number += 1;
    }
    report.elapsed_s = shared.epoch.elapsed().as_secs_f64();
    report
}

/// Repeats FLUSHALL until every node has acknowledged one, so that a flush in doubt cannot hit the next round's keys.
fn complete_flush(shared: &Shared) {
    for endpoint in &shared.endpoints {
        let is_acknowledged = || {
            let conversation = Conversation::open(*endpoint, shared.timeout);
            conversation.is_ok_and(|mut node| node.ask(&[b"FLUSHALL"], Instant::now() + shared.timeout).is_ok())
        };
        while !shared.is_over() && !is_acknowledged() {
            std::thread::sleep(RETRY_PAUSE);
        }
    }
}
