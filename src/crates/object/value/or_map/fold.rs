//! Applies a key's deferred writes to its collection.

use std::collections::{BTreeSet, HashSet};

use super::changes::{Changes, RunState};
use super::expired::Expired;
use super::lifetime::{Cause, Lifetime, Origin, Part, resolve};
use super::run::deferred_writes;
use super::version::{Writer, clock_of_dot};
use super::{Mark, OrMap};
use crate::mutation::{Mutation, mutated};
use crate::value::Collection;
use crate::{Dot, SiblingRef};

/// Without a collection, a write in the older format does not say that it creates the key anew. So the expiry of the last
/// such write overwrites the shorter ones before it.
fn prefer_last_old_expiry(writes: &[(Dot, Changes<'_>)], parts: &mut [Part]) {
    let Some(at) = writes.iter().rposition(|(_, changes)| changes.lifetime.is_none()) else { return };
    let ((dot, changes), last) = (&writes[at], parts[at].written);
    let shorter: Vec<_> = parts[..at].iter().map(|part| part.written).filter(|it| it.ends_before(&last)).collect();
    parts[at] = Part::new(last.overwriting(&shorter, clock_of_dot(*dot)), changes.latest_addition());
}

impl<'a> OrMap<'a> {
    /// Applies the deferred writes among `siblings`. The map may be empty or expired, before and afterwards.
    pub fn fold(&mut self, siblings: impl Iterator<Item = SiblingRef<'a>>, now_ms: u64) {
        let mut writes = deferred_writes(siblings);
        if self.is_present(now_ms) {
            // The changes of another type are dropped, as by a SET that came after them.
            writes.retain(|(_, changes)| changes.of_type == self.of_type);
        }
        let mut parts: Vec<Part> = writes.iter().map(|(dot, changes)| changes.part(*dot)).collect();
        let latest_addition = self.latest_addition();
        if latest_addition == 0 {
            prefer_last_old_expiry(&writes, &mut parts);
        }
        if latest_addition > 0 || parts.is_empty() {
            parts.push(Part::new(self.lifetime, latest_addition));
        }
        self.lifetime = resolve(&mut parts, now_ms);
        self.folded_clock = parts.iter().map(Part::latest_clock).max();
        let mut all: Vec<Changes<'a>> = writes.into_iter().map(|(_, changes)| changes).collect();
        self.expired = Expired::of(self, &all, &parts, now_ms);
        self.expire_below(parts.get(all.len()).map_or(0, |own| own.expired_below));
        all.iter_mut().zip(&parts).for_each(|(changes, part)| changes.expire_below(part.expired_below));
        if let Some(first) = all.iter().find(|changes| changes.latest_addition() > 0).filter(|_| self.is_empty()) {
            self.of_type = first.of_type;
        }
        for other in all.iter_mut().filter(|changes| changes.of_type != self.of_type) {
            other.expire_below(u64::MAX);
        }
        self.apply(&all);
    }

    /// Applies changes, whose order does not matter.
    pub fn apply(&mut self, changes: &[Changes<'a>]) {
        for changes in changes {
            self.is_cumulative |= changes.lifetime.is_some();
            match changes.run {
                Some(run) => self.add_run(changes, run),
                None => self.add(changes),
            }
        }
        changes.iter().for_each(|changes| self.remove(changes));
    }

    fn add(&mut self, changes: &Changes<'a>) {
        for (label, version) in &changes.added {
            let versions = self.versions_mut(label);
            if mutated(Mutation::NewestVersionOnly) {
                versions.clear();
            }
            versions.push(version.clone());
        }
    }

    /// Applies what a run has done since its mark. Without a mark it applies whole.
    fn add_run(&mut self, tail: &Changes<'a>, RunState { head, clock }: RunState) {
        let applied = self.marks.get(&head).filter(|_| !mutated(Mutation::MarkIgnored)).map_or(0, |mark| mark.clock);
        if clock <= applied {
            return;
        }
        self.marks.insert(head, Mark { clock, age: 0 });
        if applied > 0 && !mutated(Mutation::UnlistedVersionStays) {
            let listed: HashSet<_> = tail.added.iter().map(|(label, version)| (version.tag, *label)).collect();
            for (label, versions) in &mut self.elements {
                versions.retain(|old| old.writer != Writer::Run(head) || listed.contains(&(old.tag, *label)));
            }
        }
        for (label, version) in &tail.added {
            let versions = self.versions_mut(label);
            match versions.iter_mut().find(|old| old.tag == version.tag) {
                Some(old) => {
                    old.added = version.added;
                    old.removed = old.removed.max(version.removed);
                    old.age = 0;
                }
                None if version.added.clock > applied => versions.push(version.clone()),
                None => {}
            }
        }
    }

    pub(super) fn remove(&mut self, changes: &Changes<'_>) {
        for removal in &changes.removed {
            let Some(position) = self.positions.get(removal.label) else { continue };
            let versions = &mut self.elements[*position].1;
            // The removal may have seen the sum of the final totals, in a round that was never committed.
            let takes_final = versions
                .iter()
                .any(|it| it.is_final() && it.tag == removal.tag && it.added.clock <= removal.seen.clock);
            for version in versions {
                if version.tag == removal.tag {
                    version.remove(removal.seen);
                } else if takes_final && version.is_final() || mutated(Mutation::RemovalDropsUnseen) {
                    version.remove(version.added);
                }
            }
        }
    }

    /// The labels of a tree that [`OrMap::fold_beside_tree`] needs.
    pub fn labels_with(&self, siblings: impl Iterator<Item = SiblingRef<'a>>) -> BTreeSet<&'a [u8]> {
        let writes = deferred_writes(siblings);
        writes.iter().flat_map(|(_, changes)| changes.labels()).chain(self.positions.keys().copied()).collect()
    }

    /// Applies deferred writes to the part of a tree that they concern, whose elements are `current`. Returns the
    /// tree's expiry. Their writers have not seen the tree, so an expiry that has passed
    /// removes only their own additions.
    pub fn fold_beside_tree(
        &mut self,
        root: &SiblingRef<'_>,
        current: Collection<'a>,
        siblings: impl Iterator<Item = SiblingRef<'a>>,
        now_ms: u64,
    ) -> u64 {
        // A tree has no versions, so what has changed since the last fold counts as a new value.
        let since = self.changes_to(current, &[], 0);
        self.remove(&since);
        self.add(&since);
        let mut writes = deferred_writes(siblings);
        writes.retain(|(_, changes)| changes.of_type == self.of_type);
        let mut parts: Vec<Part> = writes.iter().map(|(dot, changes)| changes.part(*dot)).collect();
        let Some(theirs) = (!parts.is_empty()).then(|| resolve(&mut parts, now_ms)) else { return root.expires_at_ms };
        let has_ended = theirs.has_ended(now_ms);
        let mut all: Vec<Changes<'a>> = writes.into_iter().map(|(_, changes)| changes).collect();
        for (changes, part) in all.iter_mut().zip(&parts) {
            changes.expire_below(if has_ended { u64::MAX } else { part.expired_below });
        }
        self.apply(&all);
        let own = Lifetime::weak(0, root.expires_at_ms).set_by(Origin::Paxos, Cause::Shortened, 1);
        let both = &mut [Part::new(own, 1), Part::new(theirs, 0)];
        if has_ended { root.expires_at_ms } else { resolve(both, 0).expires_at_ms() }
    }
}
