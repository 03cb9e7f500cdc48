//! Checks one key: a pure function of its write history and its final state.
//!
//! [`set`] checks the elements of sets and carts, [`queue`] jobs, [`versions`] causal contexts (siblings and deletes),
//! and [`register`] real-time order.
//!
//! Invariant: every finding is a fault of the store. A state that a write in doubt could explain is not reported.

mod queue;
mod register;
mod set;
#[cfg(test)]
mod tests;
mod versions;

use std::collections::BTreeMap;

use serde::Serialize;

use super::history::{Id, Key, Kind, Outcome, Sibling, Write};

/// Findings that are kept as text.
const EXAMPLES_MAX: usize = 20;

/// Counts of writes and anomalies.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Verdict {
    /// Keys that were compared.
    pub keys: u64,
    /// Acknowledged writes and deletes.
    pub acknowledged: u64,
    /// Acknowledged writes that remain or were legitimately superseded.
    pub survived: u64,
    /// Acknowledged writes that vanished without being superseded, or were replaced by an older write.
    pub lost: u64,
    /// Values that remain although an acknowledged write superseded them.
    pub resurrected: u64,
    /// Values that appear twice.
    pub duplicated: u64,
    /// Values that no client wrote to the key, or that the store refused.
    pub invented: u64,
    /// Keys on which nodes still disagree, or that a node could not read.
    pub diverged: u64,
    /// The first findings.
    pub examples: Vec<String>,
}

impl Verdict {
    /// Whether no anomaly was found.
    pub(crate) fn is_clean(&self) -> bool {
        self.lost + self.resurrected + self.duplicated + self.invented + self.diverged == 0
    }

    /// Adds another key's.
    pub(crate) fn absorb(&mut self, other: Self) {
        self.keys += other.keys;
        self.acknowledged += other.acknowledged;
        self.survived += other.survived;
        self.lost += other.lost;
        self.resurrected += other.resurrected;
        self.duplicated += other.duplicated;
        self.invented += other.invented;
        self.diverged += other.diverged;
        self.examples.extend(other.examples);
        self.examples.truncate(EXAMPLES_MAX);
    }

    /// The verdict for a key on which nodes disagree.
    pub(crate) fn of_diverged(key: Key, writes: &[Write], why: &str) -> Self {
        let acknowledged = acknowledged(writes).count() as u64;
        let examples = vec![format!("{}/{}/{}: {why}", key.kind.name(), key.slot, key.generation)];
        Self { keys: 1, acknowledged, diverged: 1, examples, ..Self::default() }
    }

    fn note(&mut self, what: String) {
        if self.examples.len() < EXAMPLES_MAX {
            self.examples.push(what);
        }
    }

    /// Counts a finding about a write.
    fn find(&mut self, count: fn(&mut Self) -> &mut u64, key: Key, id: Option<Id>, what: &str) {
        *count(self) += 1;
        let id = id.map_or_else(|| "a delete".to_owned(), |id| id.to_string());
        self.note(format!("{}/{}/{} {id}: {what}", key.kind.name(), key.slot, key.generation));
    }
}

/// Checks a key's writes against the final siblings on which all nodes agree. `skew_ns` is the maximum clock skew.
pub(crate) fn judge(key: Key, writes: &[Write], found: &[Sibling], skew_ns: u64) -> Verdict {
    let mut verdict = Verdict { keys: 1, acknowledged: acknowledged(writes).count() as u64, ..Verdict::default() };
    match key.kind {
        Kind::Queue | Kind::SortedSet | Kind::Stream => queue::judge(key, writes, found, &mut verdict),
        Kind::Set | Kind::Cart => set::judge(key, writes, found, &mut verdict),
        Kind::Siblings | Kind::Delete => versions::judge(key, writes, found, &mut verdict),
        Kind::Register => register::judge(key, writes, found, skew_ns, &mut verdict),
    }
    verdict.survived = verdict.acknowledged.saturating_sub(verdict.lost);
    verdict
}

fn acknowledged(writes: &[Write]) -> impl Iterator<Item = &Write> {
    writes.iter().filter(|write| write.outcome == Outcome::Acknowledged)
}

/// Reports foreign bytes and values that were refused or never sent. Returns how often each other value occurs.
fn present(key: Key, writes: &[Write], found: &[Sibling], verdict: &mut Verdict) -> BTreeMap<Id, u64> {
    let mut counts = BTreeMap::new();
    for sibling in found {
        if let Sibling::Foreign(bytes) = sibling {
            let what = format!("bytes that nobody wrote: {}", bytes.escape_ascii());
            verdict.find(|verdict| &mut verdict.invented, key, None, &what);
        }
        sibling.ids().iter().for_each(|id| *counts.entry(*id).or_insert(0) += 1);
    }
    counts.retain(|id, _| {
        let write = writes.iter().find(|write| write.id == Some(*id));
        let what = match write.map(|write| write.outcome) {
            None => "was never written there",
            Some(Outcome::Refused) => "was refused, and is there",
            Some(_) => return true,
        };
        verdict.find(|verdict| &mut verdict.invented, key, Some(*id), what);
        false
    });
    counts
}
