//! Garbage collection of a merging collection's metadata (rule D11): the marks of runs that have ended, and the totals
//! of past writers.
//!
//! A collection with such metadata is [pinned](crate::retention). A Paxos round then ages it, each time the GC horizon
//! has passed the round before. A change of a mark or a total sets its age to 0.
//!
//! | age | what is known |
//! |--:|---|
//! | 1 | It was written before this round. |
//! | 2 | Every replica has it, and no hint has anything older. So the run has ended, and a removal sees the whole total. |
//! | 3 | The deferred writes from before age 2 have arrived and are folded. The mark is dropped, and such totals are summed up. |

use super::version::{ElementVersion, Progress, Writer, live};
use super::{OrMap, versioned_part};
use crate::mutation::{Mutation, mutated};
use crate::value::{self, Receipts, Section};
use crate::{Clock, read_clock};

const COLLECTED_AGE: u8 = 3;
/// A field with more totals is worth the rounds that sum them up.
const TOTALS_MAX: usize = 16;

/// The GC horizon from which [`collect_garbage`] advances a stored value. `None` if it has nothing to collect.
#[must_use]
pub fn next_collection(stored: &[u8]) -> Option<Clock> {
    let mut section = Section::Merge.find(&versioned_part(stored)?)?;
    let (has_garbage, aged_at) = (section.u8().ok()? != 0, read_clock(&mut section).ok()?);
    has_garbage.then_some(aged_at)
}

/// The next state of a stored value that has no deferred writes beside it, if that is due.
///
/// A replica had the GC horizon `horizon` before the round read the value. `now` is not below the value's dot.
#[must_use]
pub fn collect_garbage(stored: &[u8], horizon: Clock, now: Clock) -> Option<Vec<u8>> {
    next_collection(stored).filter(|due| *due <= horizon || mutated(Mutation::MarkAgesWithoutHorizon))?;
    let mut map = OrMap::of(versioned_part(stored)?);
    map.age();
    map.aged_at = now;
    if value::is_paged(stored) {
        return Some(map.attach_to_root(stored));
    }
    let mut collected = map.encode();
    Receipts::of_stored(Some(stored), now).append_to(&mut collected);
    Some(collected)
}

impl OrMap<'_> {
    pub(super) fn has_garbage(&self) -> bool {
        self.has_marks() || self.elements.iter().any(|(_, versions)| has_many_totals(versions))
    }

    fn age(&mut self) {
        let collected_age = COLLECTED_AGE - u8::from(mutated(Mutation::MarkDroppedAtFirstHorizon));
        self.marks.retain(|_, mark| {
            mark.age += 1;
            mark.age < collected_age
        });
        for (_, versions) in &mut self.elements {
            for version in versions.iter_mut() {
                if matches!(version.writer, Writer::Run(head) if !self.marks.contains_key(&head)) {
                    version.writer = Writer::Nobody;
                }
                version.age = version.age.saturating_add(u8::from(version.is_total()));
            }
            sum_up_old_totals(versions);
        }
    }
}

fn has_many_totals(versions: &[ElementVersion<'_>]) -> bool {
    live(versions).filter(|version| version.is_total()).count() > TOTALS_MAX
}

/// Moves the amounts of old totals into one of them. Every later removal sees all of them, or none.
fn sum_up_old_totals(versions: &mut Vec<ElementVersion<'_>>) {
    let is_old = |version: &ElementVersion<'_>| {
        version.age >= COLLECTED_AGE && version.is_live() && !matches!(version.writer, Writer::Run(_))
    };
    let old = || versions.iter().filter(|version| is_old(version));
    let sum = i64::try_from(old().map(ElementVersion::amount).sum::<i128>());
    let (Some(newest), Ok(sum)) = (old().max_by_key(|version| version.added.clock), sum) else { return };
    let added = Progress { sum, ..newest.added };
    let summed = ElementVersion { added, age: newest.age, ..ElementVersion::total(newest.tag, sum) };
    versions.retain(|version| !is_old(version));
    versions.push(summed);
}
