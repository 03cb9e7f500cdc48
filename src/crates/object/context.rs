//! The causal context of a dotted version vector (Preguiça et al. 2010): the dots of one key that a writer has seen.
//!
//! It is a version vector with a floor, and denotes `{d : d.clock <= floor} ∪ {d : d.clock <= entries[d.actor]}`. One
//! clock per actor is enough because an actor's object includes all of that actor's earlier writes of the key. The
//! floor covers all actors up to one instant, so a standalone node needs no entries at all.
//!
//! Invariant (normal form): entries are sorted by actor, one per actor, each above the floor. Equal
//! sets are therefore equal values with equal encodings.

use crate::{Actor, Clock, ContextView, DecodeError, Dot};
use smallvec::SmallVec;

/// The most entries that a decoder accepts. Merging has no limit, so a caller that merges external contexts checks
/// [`Context::fits`] before encoding the result.
pub const CONTEXT_ENTRIES_MAX: usize = 4_095;

const HEADER_BYTES: usize = 8 + 4;
const ENTRY_BYTES: usize = 8 + 8;
/// Three replicas and the actor of Paxos writes. So many entries need no allocation, and are merged in place.
const INLINE_ENTRIES: usize = 4;
/// Up to so many entries, a scan is cheaper than a binary search.
pub(crate) const SCANNED_ENTRIES_MAX: usize = 8;

type Entries = SmallVec<[(Actor, Clock); INLINE_ENTRIES]>;

/// A causal context: a set of dots, stored as a floor and a version vector. The default is the empty set.
#[derive(Debug, Default, PartialEq, Eq, Hash)]
pub struct Context {
    floor: Clock,
    entries: Entries,
}

/// Implemented by hand so that `clone_from` reuses the allocation.
impl Clone for Context {
    #[inline]
    fn clone(&self) -> Context {
        Context { floor: self.floor, entries: SmallVec::from_slice(&self.entries) }
    }

    fn clone_from(&mut self, source: &Context) {
        self.floor = source.floor;
        self.entries.clone_from(&source.entries);
    }
}

impl Context {
    /// All dots with a clock at or below `floor`.
    #[must_use]
    #[inline]
    pub fn with_floor(floor: Clock) -> Context {
        Context { floor, entries: SmallVec::new() }
    }

    /// The union of a floor and of everything up to each of `entries`, in any order.
    #[must_use]
    #[inline]
    pub fn from_parts(floor: Clock, entries: impl IntoIterator<Item = (Actor, Clock)>) -> Context {
        let mut context = Context::with_floor(floor);
        for (actor, clock) in entries {
            context.insert(Dot::new(clock, actor));
        }
        context
    }

    /// The clock up to which the dots of all actors are covered.
    #[must_use]
    pub fn floor(&self) -> Clock {
        self.floor
    }

    /// The version vector above the floor: sorted by actor, one clock per actor.
    #[must_use]
    #[inline]
    pub fn entries(&self) -> &[(Actor, Clock)] {
        &self.entries
    }

    /// Whether nothing is covered.
    #[must_use]
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.floor == Clock::ZERO && self.entries.is_empty()
    }

    /// Whether the encoding would be accepted by a decoder.
    #[must_use]
    pub fn fits(&self) -> bool {
        self.entries.len() <= CONTEXT_ENTRIES_MAX
    }

    /// Whether `dot` is in the set.
    #[must_use]
    #[inline]
    pub fn covers(&self, dot: Dot) -> bool {
        if dot.clock <= self.floor {
            return true;
        }
        let entries = self.entries();
        if entries.len() <= SCANNED_ENTRIES_MAX {
            return entries.iter().any(|&(actor, clock)| actor == dot.actor && dot.clock <= clock);
        }
        self.position(dot.actor).is_ok_and(|index| dot.clock <= entries[index].1)
    }

    /// Whether every dot of `other` is in the set.
    #[must_use]
    pub fn includes(&self, other: &Context) -> bool {
        other.floor <= self.floor && other.entries.iter().all(|&(actor, clock)| self.covers(Dot::new(clock, actor)))
    }

    /// The largest clock in the set ([`Clock::ZERO`] if it is empty). A write with this context needs a dot above it.
    #[must_use]
    #[inline]
    pub fn highest(&self) -> Clock {
        let clocks = self.entries.iter().map(|&(_, clock)| clock);
        clocks.fold(self.floor, Clock::max)
    }

    /// Adds `dot` and every smaller clock of its actor.
    #[inline(always)]
    pub fn insert(&mut self, dot: Dot) {
        if dot.clock <= self.floor {
            return;
        }
        // Most contexts are built in order.
        match self.entries.last_mut() {
            Some((last, clock)) if *last == dot.actor => *clock = dot.clock.max(*clock),
            Some((last, _)) if *last > dot.actor => self.insert_in_order(dot),
            _ => self.entries.push((dot.actor, dot.clock)),
        }
    }

    fn insert_in_order(&mut self, dot: Dot) {
        match self.position(dot.actor) {
            Ok(index) => {
                let clock = &mut self.entries[index].1;
                *clock = dot.clock.max(*clock);
            }
            Err(index) => self.entries.insert(index, (dot.actor, dot.clock)),
        }
    }

    /// Adds every dot with a clock at or below `floor`.
    pub fn raise_floor(&mut self, floor: Clock) {
        if floor > self.floor {
            self.floor = floor;
            self.entries.retain(|&mut (_, clock)| clock > floor);
        }
    }

    /// Drops all entries above the floor except those of the `live` dots. Requires that no replica holds any other
    /// version.
    pub fn keep_only(&mut self, live: impl IntoIterator<Item = Dot>) {
        self.entries.clear();
        live.into_iter().for_each(|dot| self.insert(dot));
    }

    /// A part of this context that covers none of these dots.
    #[must_use]
    pub fn without(&self, dots: &[Dot]) -> Context {
        let below = |clock: Clock, dot: &Dot| clock.min(dot.clock.previous());
        let lower = |&(actor, clock)| (actor, dots.iter().filter(|dot| dot.actor == actor).fold(clock, below));
        Context::from_parts(dots.iter().fold(self.floor(), below), self.entries().iter().map(lower))
    }

    /// Adds every dot of `other`: set union.
    pub fn merge(&mut self, other: &Context) {
        self.raise_floor(other.floor);
        if other.entries.is_empty() {
            return;
        }
        if self.entries.is_empty() {
            let floor = self.floor;
            let above = other.entries.iter().filter(|(_, clock)| *clock > floor);
            self.entries.extend(above.copied());
            return;
        }
        if other.entries.len() <= INLINE_ENTRIES {
            for &(actor, clock) in &other.entries {
                self.insert(Dot::new(clock, actor));
            }
            return self.assert_normal();
        }
        let ours = std::mem::take(&mut self.entries);
        self.entries = union(&ours, &other.entries, self.floor);
        self.assert_normal();
    }

    /// How many bytes [`Context::encode`] appends.
    #[must_use]
    pub fn encoded_bytes(&self) -> usize {
        HEADER_BYTES + ENTRY_BYTES * self.entries.len()
    }

    /// Appends floor, count and entries, all little endian. Asserts [`Context::fits`].
    #[inline(always)]
    pub fn encode(&self, out: &mut Vec<u8>) {
        let entries = self.entries();
        assert!(entries.len() <= CONTEXT_ENTRIES_MAX, "a merge checks the number of entries");
        let mut header = [0; HEADER_BYTES];
        header[..8].copy_from_slice(&self.floor.raw().to_le_bytes());
        header[8..].copy_from_slice(&(entries.len() as u32).to_le_bytes());
        out.extend_from_slice(&header);
        for (actor, clock) in entries {
            out.extend_from_slice([actor.raw(), clock.raw()].map(u64::to_le_bytes).as_flattened());
        }
    }

    /// Reads a context that fills `bytes`. Only the normal form is accepted.
    pub fn decode(bytes: &[u8]) -> Result<Context, DecodeError> {
        ContextView::check(bytes).map(ContextView::to_context)
    }

    /// Builds a context from entries that are already in normal form.
    #[inline(always)]
    pub(crate) fn from_normal(floor: Clock, entries: impl ExactSizeIterator<Item = (Actor, Clock)>) -> Context {
        let count = entries.len();
        if count > INLINE_ENTRIES {
            return Context::from_many(floor, entries);
        }
        // Filling an array takes half the instructions of `collect`.
        let mut inline = [(Actor::from_raw(0), Clock::ZERO); INLINE_ENTRIES];
        for (slot, entry) in inline.iter_mut().zip(entries) {
            *slot = entry;
        }
        let context = Context { floor, entries: Entries::from_buf_and_len(inline, count) };
        context.assert_normal();
        context
    }

    #[inline(never)]
    fn from_many(floor: Clock, entries: impl Iterator<Item = (Actor, Clock)>) -> Context {
        let context = Context { floor, entries: entries.collect() };
        context.assert_normal();
        context
    }

    /// Checks the normal form, in time linear in the entries.
    fn assert_normal(&self) {
        debug_assert!(self.entries.is_sorted_by(|a, b| a.0 < b.0), "entries ascend by actor");
        debug_assert!(self.entries.iter().all(|(_, clock)| *clock > self.floor), "entries are above the floor");
    }

    /// Empties the set and keeps the allocation.
    pub fn clear(&mut self) {
        self.floor = Clock::ZERO;
        self.entries.clear();
    }

    #[inline]
    fn position(&self, actor: Actor) -> Result<usize, usize> {
        self.entries.binary_search_by_key(&actor, |entry| entry.0)
    }
}

/// Merges two lists sorted by actor, keeping the larger clock of each and nothing at or below `floor`.
fn union(mut ours: &[(Actor, Clock)], mut theirs: &[(Actor, Clock)], floor: Clock) -> Entries {
    let mut merged = SmallVec::with_capacity(ours.len().max(theirs.len()));
    loop {
        let (actor, clock) = match (ours.split_first(), theirs.split_first()) {
            (Some((our, our_rest)), Some((their, their_rest))) if our.0 == their.0 => {
                (ours, theirs) = (our_rest, their_rest);
                (our.0, our.1.max(their.1))
            }
            (Some((our, rest)), their) if their.is_none_or(|(their, _)| our.0 < their.0) => {
                ours = rest;
                *our
            }
            (_, Some((their, rest))) => {
                theirs = rest;
                *their
            }
            _ => return merged,
        };
        if clock > floor {
            merged.push((actor, clock));
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
