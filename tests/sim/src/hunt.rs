//! Mutation testing: every deliberate bug is enabled by itself, and some seed must then violate a guarantee.
//!
//! Invariant: the result for a bug is its lowest failing seed, whatever the number of threads.

pub mod declared;
pub mod known;
#[cfg(test)]
mod tests;

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use annulus_cluster::base::mutation::Mutation;

use crate::checkers::Violation;
use crate::faults::{Kind, Kinds};
use crate::{Options, StoreKind, VersionChoice, run, run_with};

/// The default number of seeds tried per bug.
pub const SEEDS: u64 = 1_500;

/// The result of the search for one bug.
#[derive(Debug, Clone)]
pub struct Hunted {
    /// The bug.
    pub mutation: Mutation,
    /// The first seed that caught it, and the violation.
    pub caught: Option<(u64, Violation)>,
    /// How many seeds it took, the catching one included.
    pub seeds: u64,
}

/// Looks for a bug in `count` seeds from `first` on.
#[must_use]
pub fn hunt(mutation: Mutation, first: u64, count: u64, options: &Options) -> Hunted {
    let options = Options { mutation: Some(mutation), ..options_for(mutation, options) };
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let next = AtomicU64::new(first);
    let end = AtomicU64::new(first + count);
    let caught: Mutex<Option<(u64, Violation)>> = Mutex::new(None);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= end.load(Ordering::Relaxed) {
                        return;
                    }
                    let Some(violation) = run(seed, &options).violation else { continue };
                    if !is_clean(seed, &options) {
                        continue;
                    }
                    // Lower seeds may still be running; higher ones are no longer needed.
                    end.fetch_min(seed, Ordering::Relaxed);
                    let mut caught = caught.lock().expect("a thread that panics ends the hunt");
                    if caught.as_ref().is_none_or(|(before, _)| seed < *before) {
                        *caught = Some((seed, violation));
                    }
                }
            });
        }
    });
    let caught = caught.into_inner().expect("all threads have ended");
    let seeds = caught.as_ref().map_or(count, |(seed, _)| seed - first + 1);
    Hunted { mutation, caught, seeds }
}

/// Whether the same run, on the same store and version, passes without the bug.
fn is_clean(seed: u64, options: &Options) -> bool {
    let store = Some(options.store_of(seed));
    run_with(seed, &Options { mutation: None, store, ..options.clone() }, VersionChoice::Newest).violation.is_none()
}

/// The bugs that need a keyspace, a cache, collections or another replication factor. These settings would often hide the others.
const OF_SETTINGS: [Mutation; 26] = [
    Mutation::EarlyAckIsDurable,
    Mutation::AcceptAckedEarly,
    Mutation::LoserOnlyHidden,
    Mutation::LowerDotWins,
    Mutation::WinnerEndsEarlier,
    Mutation::DiscardNotWritten,
    Mutation::AbsentDeleteSkipped,
    Mutation::LwwTombstoneEnds,
    Mutation::HorizonNotShared,
    Mutation::CopiesJump,
    Mutation::BuildMissesWrite,
    Mutation::BatchNotIndexed,
    Mutation::RetryIgnoresReceipt,
    Mutation::DoubtCountsAsApplied,
    Mutation::CollectionWithoutPaxos,
    Mutation::DeferredWriteReplaces,
    Mutation::RemovalDropsUnseen,
    Mutation::NewestVersionOnly,
    Mutation::DeferredDeleteIsTombstone,
    Mutation::CutOffReadNeedsR,
    Mutation::WakeIsLost,
    Mutation::TimeoutDuringPop,
    Mutation::CheckpointBeforeCommit,
    Mutation::TrimBeforePagesStored,
    Mutation::LateCheckpointOverwrites,
    Mutation::PagesAboveCeiling,
];

/// The options under which a bug can do harm: some need whole nodes, membership changes, or expiring values.
fn options_for(mutation: Mutation, options: &Options) -> Options {
    if options.whole_nodes {
        return options.clone();
    }
    if Mutation::OF_NODES.contains(&mutation) {
        let whole = Options { mutation: options.mutation, ..Options::whole_nodes() };
        let kinds = match mutation {
            // This one needs a read that is slow and succeeds. Other faults mostly end it with an error.
            Mutation::LateCommandsShareRead => Kinds::of(&[Kind::Late]),
            Mutation::EqualCopiesCommit => Kinds::of(&[Kind::AimedCut]),
            Mutation::RollbackUnnoticed => Kinds::of(&[Kind::Rollback, Kind::Split]),
            Mutation::CloneIsHeard => Kinds::of(&[Kind::Clone]),
            Mutation::RestoredReplicaCounts => Kinds::of(&[Kind::ClusterRestore]),
            Mutation::AckInOneZone => Kinds::of(&[Kind::ZoneCut]),
            Mutation::TimeoutIgnoresRoundTrip => Kinds::of(&[Kind::Stretch]),
            Mutation::DemotedAlwaysYields => Kinds::of(&[Kind::LastingDelay]),
            _ => whole.kinds,
        };
        return Options { kinds, keeps_defaults: !OF_SETTINGS.contains(&mutation), ..whole };
    }
    if mutation == Mutation::StampAfterDeadline {
        // A write must wait for its dot until after its deadline. Other faults mostly end it earlier.
        return Options { kinds: Kinds::of(&[Kind::Pause, Kind::Slow, Kind::SlowDisk]), ..options.clone() };
    }
    let moves = Mutation::OF_MOVES.contains(&mutation);
    let kinds = if moves { options.kinds.with_moves() } else { options.kinds };
    let expires = options.expires || Mutation::OF_ENDS.contains(&mutation);
    let claims = options.claims || Mutation::OF_CLAIMS.contains(&mutation);
    // The plain store does not support FLUSHALL.
    let store = if mutation.is_of_flushes() { Some(StoreKind::Engine) } else { options.store };
    Options { kinds, expires, claims, store, ..options.clone() }
}

impl Hunted {
    /// A row of the table of all bugs.
    #[must_use]
    pub fn row(&self) -> String {
        let (seed, promise) = match &self.caught {
            Some((seed, violation)) => (seed.to_string(), violation.promise.text()),
            None => ("none".to_owned(), "not caught"),
        };
        format!("| `{}` | {} | {seed} | {promise} |", self.mutation.name(), self.mutation.text().trim())
    }
}

/// The bug with a name.
#[must_use]
pub fn by_name(name: &str) -> Option<Mutation> {
    Mutation::ALL.iter().chain(Mutation::NARROW).copied().find(|mutation| mutation.name() == name)
}
