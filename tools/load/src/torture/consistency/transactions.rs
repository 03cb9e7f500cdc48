//! The workloads `bank` and `list-append`: rounds of transactions on several keys.
//!
//! A round is checked once its final reads have succeeded. While a fault prevents that, the next rounds run.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use annulus_history::Violation;
use annulus_history::transactions::{TransactionContract, TransactionOptions, TransactionWorkload, check_transactions};

use super::round::Round;
use super::{RETRY_PAUSE, Report, Settings};
use crate::torture::client::Shared;
use crate::torture::conversation::{Answer, Conversation};

/// The length of a round. Its end waits for the slowest client, so a short one would leave most faults without load.
const REQUESTS: usize = 2_000;
/// The default of --clients.
const CLIENTS: usize = 10;

struct Run<'a> {
    shared: &'a Shared,
    contract: TransactionContract,
    /// The rounds that lack their final reads, each with its seed.
    unread: VecDeque<(u64, Round<'a, TransactionWorkload>)>,
    report: Report,
}

/// Runs and checks rounds until the run is over. The last final reads may take `settle`.
pub(crate) fn run(settings: &Settings, shared: &Shared, settle: Duration) -> Report {
    let mut contract = TransactionContract::default();
    contract.level = settings.level;
    contract.is_multi_atomic = has_strict_transactions(shared);
    let mut options = TransactionOptions::default();
    options.keys = settings.keys;
    options.has_bank = settings.has_bank;
    options.has_appends = settings.has_list_append;
    let mut run = Run { shared, contract, unread: VecDeque::new(), report: Report::new(shared, settings) };
    for seed in (0..).map(|number| shared.seed.wrapping_add(number)).take_while(|_| !shared.is_over()) {
        options.prefix = run.prefix(seed);
        let round = Round::new(shared, seed, TransactionWorkload::new(seed, &options), settings.rate, REQUESTS);
        std::thread::scope(|scope| {
            for client in 0..settings.clients.unwrap_or(CLIENTS) {
                let round = &round;
                scope.spawn(move || round.run_client(client, |workload, _, _| workload.next_pipeline()));
            }
        });
        run.unread.push_back((seed, round));
        run.check_readable_rounds();
    }
    run.report.elapsed_s = shared.epoch.elapsed().as_secs_f64();
    let deadline = Instant::now() + settle;
    while !run.unread.is_empty() && Instant::now() < deadline {
        run.check_readable_rounds();
    }
    run.report.unread_rounds = run.unread.len();
    while let Some((seed, round)) = run.unread.pop_front() {
        run.check(seed, &round);
    }
    run.report
}

/// Whether no node runs a MULTI key by key.
fn has_strict_transactions(shared: &Shared) -> bool {
    let strict = Ok(Answer::Values(vec![b"transactions".to_vec(), b"strict".to_vec()]));
    shared.endpoints.iter().all(|endpoint| {
        let deadline = Instant::now() + shared.timeout;
        Conversation::open(*endpoint, shared.timeout)
            .is_ok_and(|mut node| node.ask(&[b"CONFIG", b"GET", b"transactions"], deadline) == strict)
    })
}

impl Run<'_> {
    fn prefix(&self, seed: u64) -> String {
        format!("torture:{}:transactions:{}:", self.shared.keys.run, seed.wrapping_sub(self.shared.seed))
    }

    /// Pauses if a round remains.
    fn check_readable_rounds(&mut self) {
        while let Some((seed, round)) =
            self.unread.pop_front_if(|(_, round)| round.is_served(|workload, _, _| workload.final_reads()))
        {
            self.check(seed, &round);
        }
        if !self.unread.is_empty() {
            std::thread::sleep(RETRY_PAUSE);
        }
    }

    fn check(&mut self, seed: u64, round: &Round<'_, TransactionWorkload>) {
        let prefix = self.prefix(seed);
        let shorten = |violation: Violation| Violation { excerpt: violation.excerpt.replace(&prefix, ""), ..violation };
        self.report.add_round(seed, check_transactions(&round.take_history(), &self.contract).map_err(shorten));
    }
}
