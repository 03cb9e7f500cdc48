//! Turns the result of commands into versions. Commands edit the plain collection, and note which labels they write.

use std::borrow::Cow;
use std::collections::HashMap;

use super::OrMap;
use super::changes::{Changes, Removal};
use super::lifetime::{Cause, Lifetime, Origin};
use super::version::{ElementVersion, Writer, clock_at, clock_of, integer, live, number, shown, tag_of};
use crate::mutation::{Mutation, mutated};
use crate::value::{Collection, Element};

/// A label that a command has added or set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Addition {
    /// The field or member.
    pub label: Vec<u8>,
    /// The command has only added to the field's number.
    pub is_increment: bool,
}

/// What a command has done to a label. A concurrent removal must not undo that, even if nothing has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Edit {
    /// It has added the member, or set the field.
    Set,
    /// It has added to the field's number.
    Increment(i64),
    /// The same for a field that was absent.
    FirstIncrement(i64),
}

/// The edits of some commands in their order, with their labels.
pub type Edits = Vec<(Vec<u8>, Edit)>;

/// The effect of all edits of a label.
#[derive(Debug, Clone, Copy)]
struct Effect {
    base: Base,
    /// The sum of the increments on top of that, if there are any.
    sum: Option<i128>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Base {
    OldVersions,
    Nothing,
    NewValue,
}

fn effects_of(edits: &[(Vec<u8>, Edit)]) -> HashMap<&[u8], Effect> {
    let mut effects = HashMap::new();
    for (label, edit) in edits {
        let effect = effects.entry(&label[..]).or_insert(Effect { base: Base::OldVersions, sum: None });
        *effect = match *edit {
            Edit::Set => Effect { base: Base::NewValue, sum: None },
            Edit::Increment(amount) => Effect { sum: Some(effect.sum.unwrap_or(0) + i128::from(amount)), ..*effect },
            Edit::FirstIncrement(amount) => Effect { base: Base::Nothing, sum: Some(amount.into()) },
        };
    }
    effects
}

impl Effect {
    /// The number below the increments and their sum, if they explain a field's new value.
    fn split(self, old: &[ElementVersion<'_>], new: &[u8]) -> Option<(i64, i64)> {
        let sum = i64::try_from(self.sum?).ok()?;
        let base = integer(new).filter(|number| number.to_string().as_bytes() == new)?.checked_sub(sum)?;
        let is_explained = match self.base {
            Base::OldVersions => number(old) == Some(base.into()),
            Base::Nothing => base == 0,
            Base::NewValue => true,
        };
        is_explained.then_some((base, sum))
    }
}

/// The result of the commands of one write.
#[derive(Debug, Clone, Copy)]
pub struct Update<'a> {
    new: Collection<'a>,
    edits: &'a [(Vec<u8>, Edit)],
    tag: u128,
    now_ms: u64,
    expires_at_ms: u64,
    default_expiry_ms: u64,
}

impl<'a> Update<'a> {
    /// The commands have left `new`, without an expiry. The tag is from [`OrMap::new_tag`].
    #[must_use]
    pub fn new(new: Collection<'a>, edits: &'a [(Vec<u8>, Edit)], tag: u128, now_ms: u64) -> Self {
        Self { new, edits, tag, now_ms, expires_at_ms: 0, default_expiry_ms: 0 }
    }

    /// With the key's expiry after the commands, and the one that a new key gets. 0 is never.
    #[must_use]
    pub fn expiring(self, expires_at_ms: u64, default_expiry_ms: u64) -> Self {
        Self { expires_at_ms, default_expiry_ms, ..self }
    }
}

impl<'a> OrMap<'a> {
    /// A tag for the next write. It is above all that the map has, and follows the time as far as clocks agree.
    #[must_use]
    pub fn new_tag(&self, now_ms: u64, random: u64) -> u128 {
        let latest = self.latest_addition().max(self.lifetime.latest_clock()).max(self.folded_clock.unwrap_or(0));
        tag_of(clock_at(now_ms).max(latest + 1), random)
    }

    /// The changes that make this map show `new`. The labels in `additions` get the new tag even if they are unchanged.
    #[must_use]
    pub fn changes_to(&self, new: Collection<'a>, additions: &[Addition], tag: u128) -> Changes<'a> {
        let mut effects = HashMap::new();
        let values = new.lookup(additions.len());
        for Addition { label, is_increment } in additions {
            let difference =
                || Some(i128::from(integer(values.get(label).ok()??.value)?) - number(self.versions_of(label))?);
            let effect = effects.entry(&label[..]).or_insert(Effect { base: Base::OldVersions, sum: difference() });
            effect.sum = effect.sum.filter(|_| *is_increment);
        }
        self.difference(new, &effects, tag)
    }

    fn difference(&self, new: Collection<'a>, effects: &HashMap<&[u8], Effect>, tag: u128) -> Changes<'a> {
        let (mut added, mut stays) = (Vec::new(), vec![false; self.elements.len()]);
        for Element { label, value } in new.iter() {
            let position = self.positions.get(label).copied();
            let old = position.map_or(&[][..], |position| &self.elements[position].1);
            let keeps_old = match effects.get(label).map(|effect| (effect.base, effect.split(old, value))) {
                // The map may have been stored in either format.
                None if [true, false].iter().any(|format| shown(old, *format).as_deref() == Some(value)) => true,
                Some((base, Some((number, sum)))) => {
                    let is_set = base == Base::NewValue;
                    if is_set {
                        added.push((label, ElementVersion::value(tag, Cow::Owned(number.to_string().into_bytes()))));
                    }
                    added.push((label, ElementVersion::total(tag + u128::from(is_set), sum)));
                    base == Base::OldVersions
                }
                None | Some((_, None)) => {
                    added.push((label, ElementVersion::value(tag, value)));
                    false
                }
            };
            if let Some(position) = position {
                stays[position] = keeps_old;
            }
        }
        let replaced = self.elements.iter().zip(stays).filter(|(_, stays)| !stays);
        let removed = replaced.flat_map(|((label, versions), _)| live(versions).map(|old| Removal::of(label, old)));
        Changes { added, removed: removed.collect(), ..Changes::none(new.of_type()) }
    }

    fn lifetime_after(&self, update: &Update<'_>, origin: Origin) -> Lifetime {
        let Update { now_ms, expires_at_ms, default_expiry_ms, .. } = *update;
        if update.new.is_empty() {
            return self.lifetime;
        }
        let clock = clock_of(update.tag);
        let mut before = match self.is_present(now_ms) {
            true => self.lifetime,
            false => self.lifetime.create(default_expiry_ms, now_ms, origin, clock),
        };
        let is_folded = self.folded_clock.is_some();
        if is_folded && before.is_weak() && before.ends_before(&self.lifetime) {
            // Of two weak lifetimes the longer one would hold.
            before = before.set_by(origin, Cause::Default, clock);
        }
        before.overwriting(&self.expired.lifetimes, clock).expire(expires_at_ms, now_ms, origin, clock)
    }

    /// Applies the write of a Paxos round. Its increments add to the totals of `proposer` (rule D9). A proposer takes a
    /// new id after a write in doubt: a removal may have seen a sum that was never committed.
    pub fn commit(&mut self, update: &Update<'a>, proposer: u64) {
        let lifetime = self.lifetime_after(update, Origin::Paxos);
        if self.lifetime.has_ended(update.now_ms) || self.of_type != update.new.of_type() {
            self.expire_below(u64::MAX);
        }
        let mut effects = effects_of(update.edits);
        if !self.is_cumulative || mutated(Mutation::ExactIncrementIsValue) {
            effects.values_mut().for_each(|effect| effect.sum = None);
        }
        let changes = self.difference(update.new, &effects, update.tag);
        self.of_type = changes.of_type;
        self.lifetime = lifetime;
        self.remove(&changes);
        let proposer = if mutated(Mutation::OneTotalForAllProposers) { 0 } else { proposer };
        for (label, mut version) in changes.added {
            if version.is_total() {
                version.writer = Writer::Proposer(proposer);
            }
            let versions = self.versions_mut(label);
            if !versions.iter_mut().any(|total| total.try_add(&version)) {
                versions.push(version);
            }
        }
    }

    /// The deferred write for an update. `stored` is the map without the other deferred writes.
    #[must_use]
    pub fn defer(&self, update: &Update<'a>, stored: Option<&Self>) -> Changes<'a> {
        // The other side may have extended a collection that has expired here, so a new one removes only what it must.
        let is_new = self.lifetime.has_ended(update.now_ms) && !update.new.is_empty();
        let seen = if is_new { &Self::absent(self.of_type, update.now_ms) } else { self };
        let mut changes = seen.difference(update.new, &effects_of(update.edits), update.tag);
        changes.removed.extend(&self.expired.removals);
        let mut lifetime = self.lifetime_after(update, Origin::Deferred);
        if stored.is_some_and(|stored| stored.lifetime.is_same_expiry(&lifetime)) {
            // The write must not carry this expiry over to a collection that has replaced the stored one.
            lifetime = Lifetime::weak(lifetime.born_ms, lifetime.expires_at_ms());
        }
        let expires_at_ms = lifetime.expires_at_ms();
        Changes { expires_at_ms, lifetime: self.is_cumulative.then_some(lifetime), ..changes }
    }
}
