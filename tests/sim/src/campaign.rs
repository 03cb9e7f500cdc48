//! Many runs, on as many threads as there are processors; each run is on one thread and depends on its seed only.
//!
//! Invariant: a campaign's summary does not depend on the number of threads.

#[cfg(test)]
mod tests;

use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use annulus_object::mutation::Bug;

use crate::report::Summary;
use crate::{Options, Report, VersionChoice, run_with};

/// Runs `count` seeds, starting at `first`. Calls `each` for every run, in order of completion. A [`Bug`] that is on in
/// the calling thread is on in every run.
pub fn campaign(first: u64, count: u64, options: &Options, each: impl Fn(&Report) + Sync) -> Summary {
    campaign_with(first, count, options, VersionChoice::BySeed, each)
}

/// Like [`campaign`], with a choice of protocol versions.
pub fn campaign_with(
    first: u64,
    count: u64,
    options: &Options,
    versions: VersionChoice,
    each: impl Fn(&Report) + Sync,
) -> Summary {
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    campaign_on(threads, first..first + count, options, versions, each)
}

fn campaign_on(
    threads: usize,
    seeds: Range<u64>,
    options: &Options,
    versions: VersionChoice,
    each: impl Fn(&Report) + Sync,
) -> Summary {
    let bug = Bug::current();
    let next = AtomicU64::new(seeds.start);
    let summary = Mutex::new(Summary::default());
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                let _on = bug.map(Bug::switch_on);
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end {
                        return;
                    }
                    let report = run_with(seed, options, versions);
                    each(&report);
                    summary.lock().expect("a thread that panics ends the campaign").add(&report);
                }
            });
        }
    });
    let mut summary = summary.into_inner().expect("all threads have ended");
    summary.failures.sort();
    summary
}
