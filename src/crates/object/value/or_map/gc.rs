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
//! | 3 | The deferred writes from before age 2 have arrived and are folded. The mark is dropped. The total is *final*: a removal takes all such totals of a field, or none. |
//! | 4 | Age 3 is committed. The final totals are summed up. |

use super::version::{ElementVersion, Progress, Writer, live};
use super::{OrMap, versioned_part};
use crate::mutation::{Mutation, mutated};
use crate::value::{self, Receipts, Section};
use crate::{Clock, read_clock};

const COLLECTED_AGE: u8 = 3;
/// A field with more totals is worth the rounds that sum them up.
const TOTALS_MAX: usize = if cfg!(test) { 2 } else { 16 };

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
    let mut collected = if value::is_paged(stored) {
        map.attach_to_root(stored)
    } else {
        let mut packed = map.encode();
        Receipts::of_stored(Some(stored), now).append_to(&mut packed);
        packed
    };
    // A full node takes it, or it could never free a pinned value.
    value::set_only_removes(&mut collected, true);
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
            sum_up_final_totals(versions);
            for version in versions {
                version.age = version.age.saturating_add(u8::from(version.is_total()));
                let has_ended = match version.writer {
                    Writer::Run(head) => !self.marks.contains_key(&head),
                    Writer::Proposer(_) | Writer::Nobody => version.age >= COLLECTED_AGE,
                };
                if has_ended {
                    version.writer = Writer::Nobody;
                }
            }
        }
    }
}

impl ElementVersion<'_> {
    /// Whether it is a total that no longer grows, and that every later removal of its field has seen.
    pub(super) fn is_final(&self) -> bool {
        self.age >= COLLECTED_AGE && self.writer == Writer::Nobody && self.is_live()
    }
}

fn has_many_totals(versions: &[ElementVersion<'_>]) -> bool {
    live(versions).filter(|version| version.is_total()).count() > TOTALS_MAX
}

/// Moves the amounts of the final totals into one of them.
fn sum_up_final_totals(versions: &mut Vec<ElementVersion<'_>>) {
    let old = || versions.iter().filter(|version| version.is_final());
    let sum = i64::try_from(old().map(ElementVersion::amount).sum::<i128>());
    let (Some(newest), Ok(sum)) = (old().max_by_key(|version| version.added.clock), sum) else { return };
    let added = Progress { sum, ..newest.added };
    let summed = ElementVersion { added, age: newest.age, ..ElementVersion::total(newest.tag, sum) };
    versions.retain(|version| !version.is_final());
    versions.push(summed);
}
