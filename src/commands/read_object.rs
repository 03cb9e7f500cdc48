//! A key as its replicas returned it, and the write that follows from a command's change.
//!
//! The key's value is the newest sibling that is neither a tombstone nor expired. A value's age is its *birth*: the dot
//! of the write that created it, which later writes keep as their value dot (rule S10). So a rewrite of an old value
//! neither hides a concurrent SET nor escapes a FLUSHALL.

mod folded;
mod siblings;

use std::borrow::Cow;

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::control_plane::flushall::is_by_birth;
use annulus_object::retention::{self, PINNED_MS};
use annulus_object::value::or_map::{self, OrMap};
use annulus_object::value::tree::RootId;
use annulus_object::value::{self, Collection, CollectionType, TypedValue};
use annulus_object::{Actor, Clock, Context, Dot, ObjectView, SiblingRef, Write, encode_object, lww, shown};

pub(crate) use self::folded::{Folded, KEPT_MS, folded_map, kept_until_ms};
use crate::bugs;
use crate::commands::Args;
use crate::commands::call::Stop;
use crate::commands::data::{Version, version_of};
use crate::commands::draft::{Change, Metadata, SiblingValues, Source, Value, rivals_among};

/// The proposer's time is at most this far ahead. Its prepare does not spread a value that has expired by that time.
const PROPOSER_AHEAD_MS_MAX: u64 = 1_000;

/// The expiry of a value that a FLUSHALL or an eviction has removed.
const REMOVED_MS: u64 = 1;

/// A merged object. Its bytes were validated, and are empty if no replica has the key.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReadObject<'a> {
    view: Option<ObjectView<'a>>,
    shown: Option<SiblingRef<'a>>,
    pub(crate) now_ms: u64,
    /// With this, `shown` includes deferred writes that are not stored in it yet.
    folded: Option<&'a Folded>,
}

impl<'a> ReadObject<'a> {
    #[inline(always)]
    pub(crate) fn new(bytes: &'a [u8], now_ms: u64) -> Self {
        let view = (!bytes.is_empty()).then(|| ObjectView::checked_before(bytes));
        Self { view, shown: view.and_then(|view| shown_of(view, now_ms)), now_ms, folded: None }
    }

    /// The deferred writes that have not expired, in the order of their dots.
    #[inline]
    pub(crate) fn deferred(&self) -> impl Iterator<Item = SiblingRef<'a>> + use<'a> {
        let now_ms = self.now_ms;
        self.siblings().filter(move |sibling| is_deferred(sibling) && sibling.is_live(now_ms))
    }

    /// This object with its deferred writes applied.
    #[inline]
    pub(crate) fn with(self, folded: Option<&'a Folded>) -> Self {
        let Some(version) = folded.map(Folded::sibling) else { return self };
        Self { shown: version.filter(|version| version.is_live(self.now_ms)), folded, ..self }
    }

    /// This object as it is stored.
    pub(crate) fn unfolded(&self) -> Self {
        Self::new(self.encoded(), self.now_ms)
    }

    pub(crate) fn encoded(&self) -> &'a [u8] {
        self.view.map_or(&[], |view| view.bytes())
    }

    pub(crate) fn is_folded(&self) -> bool {
        self.folded.is_some()
    }

    /// The sibling that holds the key's value, or else its expired merging collection (rule D10).
    #[inline]
    pub(crate) fn shown_or_retained(&self) -> Option<SiblingRef<'a>> {
        self.shown.or_else(|| match self.folded {
            Some(folded) => folded.sibling(),
            None => shown_of(self.view?, REMOVED_MS).filter(|expired| {
                retention::outlives_expiry(expired.ends_at_ms) && !expired.is_retained_for_extension()
            }),
        })
    }

    /// The versions of the key's hash or set, which may be empty or expired.
    pub(crate) fn merging_map(&self) -> Option<OrMap<'a>> {
        OrMap::of_version(&self.shown_or_retained()?)
    }

    /// The GC horizon at which the metadata of the key's merging collection is due to age.
    #[inline]
    pub(crate) fn next_collection(&self) -> Option<Clock> {
        self.shown_or_retained()?.value.filter(|stored| value::is_cumulative(stored)).and_then(or_map::next_collection)
    }

    /// Whether the stores keep all its live values until a deferred write that extends them is folded.
    pub(crate) fn is_retained(&self) -> bool {
        let is_needed =
            |sibling: &SiblingRef<'_>| sibling.is_live(self.now_ms) && !sibling.value.is_some_and(value::is_hidden);
        self.siblings().filter(is_needed).all(|it| it.expires_at_ms == 0 || retention::outlives_expiry(it.ends_at_ms))
    }

    /// Whether a rewrite would free a pinned value that is no longer the key's, and drop no concurrent one.
    pub(crate) fn has_obsolete_pinned(&self) -> bool {
        let current = self.shown_or_retained().map(|current| current.dot);
        let is_obsolete =
            |it: SiblingRef<'_>| it.ends_at_ms == PINNED_MS && it.value.is_some() && Some(it.dot) != current;
        self.siblings().any(is_obsolete) && !self.has_rivals()
    }

    /// The type of the key's collection, which may be empty or paged.
    pub(crate) fn collection_type(&self) -> Option<CollectionType> {
        TypedValue::of(self.shown?.value?).collection_type()
    }

    pub(crate) fn is_paged(&self) -> bool {
        self.shown.and_then(|shown| shown.value).is_some_and(value::is_paged)
    }

    /// Whether deferred writes stand beside a root. Only a Paxos round applies those.
    pub(crate) fn needs_fold(&self) -> bool {
        self.is_folded() && self.is_paged()
    }

    /// Whether it has several values between which only a client can choose.
    pub(crate) fn has_rivals(&self) -> bool {
        let is_string = |sibling: &SiblingRef<'_>| sibling.value.is_some_and(|value| !value::is_paged(value));
        self.siblings().filter(|sibling| sibling.is_live(self.now_ms)).filter(is_string).count() > 1
    }

    /// Whether its only version is a Paxos write that stays until another replaces it, or the GC horizon passes it.
    pub(crate) fn is_lasting_paxos_write(&self) -> bool {
        let lasts = |only: SiblingRef<'_>| only.dot.actor == Actor::CLAIMS && only.ends_at_ms == 0;
        self.siblings().count() == 1 && self.siblings().all(lasts) && !self.has_hidden_values()
    }

    /// The key's packed collection, which may be empty.
    pub(crate) fn collection(&self) -> Option<Collection<'a>> {
        value::collection_of(self.shown?.value?)
    }

    /// The sibling that holds the key's value, unless that is an empty collection.
    #[inline]
    pub(crate) fn visible(&self) -> Option<SiblingRef<'a>> {
        self.shown.filter(|shown| !shown.value.is_some_and(value::is_hidden))
    }

    /// The highest clock that the object has seen.
    pub(crate) fn highest(&self) -> Clock {
        self.view.map_or(Clock::ZERO, |view| view.context().highest())
    }

    pub(crate) fn siblings(&self) -> impl Iterator<Item = SiblingRef<'a>> + use<'a> {
        self.view.into_iter().flat_map(ObjectView::siblings)
    }

    /// Whether it has one version, which is the key's value.
    #[inline]
    pub(crate) fn shows_only_sibling(&self) -> bool {
        self.shown.is_some() && self.folded.is_none() && self.view.is_some_and(|view| view.siblings().len() == 1)
    }

    #[inline]
    pub(crate) fn only_sibling(&self) -> Option<SiblingRef<'a>> {
        self.view?.only_sibling()
    }

    /// The sibling that holds the key's value.
    pub(crate) fn shown(&self) -> Option<SiblingRef<'a>> {
        self.shown
    }

    /// The context of a write that replaces the object.
    #[inline(always)]
    pub(crate) fn context(&self) -> Context {
        self.view.map(|view| view.context().to_context()).unwrap_or_default()
    }

    /// The same for a round's write. It records the SETs that a Paxos value hides, so that their second rounds repeat them (rule S25).
    #[inline(always)]
    pub(crate) fn context_to_replace(&self) -> Context {
        let mut context = self.context();
        if self.view.is_some_and(|view| view.siblings().len() != 1)
            && let Some(shown) = self.shown
            && shown.dot.actor == Actor::CLAIMS
        {
            for hidden in self.siblings().filter(is_set).filter(|set| set.dot != shown.made_by()) {
                context.record_hidden(hidden.dot);
            }
        }
        context
    }

    /// The same after a prepare in a cluster. It also records that a SET has taken effect, so that its second round does not
    /// repeat it. That holds even if this write ends in doubt: the prepare has put the SET on a majority.
    #[inline(always)]
    pub(crate) fn context_after_prepare(&self, has_promise_reports: bool) -> Context {
        let mut context = self.context_to_replace();
        if let Some(set) = self.shown.filter(is_set)
            && set.is_live(self.now_ms + PROPOSER_AHEAD_MS_MAX)
            && has_promise_reports
        {
            context.record_shown(set.dot);
        }
        context
    }

    pub(crate) fn covers(&self, dot: Dot) -> bool {
        self.view.is_some_and(|view| view.context().covers(dot))
    }

    /// Whether a context covers all its siblings, tombstones included.
    pub(crate) fn is_covered_by(&self, context: &Context) -> bool {
        self.siblings().all(|sibling| context.covers(sibling.dot))
    }

    /// Whether a delete needs a tombstone. A value that has expired by this node's clock may be alive by another's. A plain
    /// tombstone does not stop a Paxos write in doubt, and may be all that is left of a SET whose expiry such a write has
    /// extended (rule E7). Only that of a blind delete with a majority does: it covers the Paxos writes up to just below its clock (rule E9).
    pub(crate) fn has_value_to_delete(&self) -> bool {
        let covers_rounds_to = |clock| self.covers(Dot::new(clock, Actor::CLAIMS));
        let is_blind_delete = |dot: Dot| covers_rounds_to(dot.clock.previous()) && !covers_rounds_to(dot.clock);
        self.siblings().any(|sibling| match sibling.value {
            Some(stored) => !value::is_hidden(stored),
            None => sibling.dot.actor != Actor::CLAIMS && sibling.ends_at_ms == 0 && !is_blind_delete(sibling.dot),
        })
    }

    /// The dot of the latest sibling, tombstones included.
    #[inline(always)]
    pub(crate) fn latest(&self) -> Option<Dot> {
        if self.shows_only_sibling() {
            return self.shown.map(|only| only.dot);
        }
        self.view?.latest().map(|latest| latest.dot)
    }

    /// Whether a value with this birth certainly comes from a write. The birth of a changed value names no actor, so it
    /// may be that of another node's write with the same clock.
    pub(crate) fn is_born_of(&self, birth: Dot, write: Dot) -> bool {
        let is_other = |actor: Actor| ![write.actor, Actor::CLAIMS].contains(&actor) && !actor.is_marker();
        let is_rival = |(actor, clock)| is_other(actor) && clock >= write.clock;
        let has_rival = || self.view.is_some_and(|view| view.context().entries().any(is_rival));
        birth == write || birth.clock == write.clock && birth.actor != Actor::CLAIMS && !has_rival()
    }

    /// Whether the key has a value that never expires.
    pub(crate) fn is_persistent(&self) -> bool {
        self.shown.is_some_and(|shown| shown.expires_at_ms == 0)
    }

    /// Whether a sibling has a value that is not shown: an older one, or one that has expired.
    pub(crate) fn has_hidden_values(&self) -> bool {
        self.siblings().filter(|sibling| sibling.value.is_some()).count()
            > usize::from(self.shown_or_retained().is_some())
    }

    /// The write that makes the shown value the only sibling.
    pub(crate) fn rewrite(&self) -> Write<'a> {
        self.shown_or_retained().map_or(Write::DELETE, |shown| Write {
            value: shown.value,
            expires_at_ms: shown.expires_at_ms,
            value_dot: Some(shown.value_dot_of_copy()),
        })
    }

    /// The same with the birth of a tombstone, which must not count as a new delete under last-writer-wins.
    pub(crate) fn rewrite_with_birth(&self) -> Write<'a> {
        let write = self.rewrite();
        let newest = || self.siblings().map(|sibling| lww::birth(&sibling)).max();
        Write { value_dot: write.value_dot.or_else(newest), ..write }
    }

    /// The write for a change of this object, if it needs one. A new value gets the given value dot, or else is born
    /// now.
    #[inline(always)]
    pub(crate) fn write_of(&self, change: &'a Change, value_dot: Option<Dot>) -> Option<Write<'a>> {
        match change {
            Change::None => None,
            Change::Expiry(expires_at_ms) => {
                // Receipts that lack the one of this write would deny it.
                let copy = self.rewrite();
                let keeps_receipts = bugs::EXPIRY_KEEPS_RECEIPTS.is_on();
                let value = if keeps_receipts { copy.value } else { copy.value.map(value::without_receipts) };
                Some(Write { value, expires_at_ms: *expires_at_ms, ..copy })
            }
            Change::Set { .. } => Some(Write { value_dot, ..blind_write(change, &[]) }),
            Change::Delete => self.has_value_to_delete().then_some(Write::DELETE),
            Change::SetAndDelete => Some(Write::DELETE),
        }
    }
}

/// Whether a sibling is the value of a plain SET.
#[inline]
fn is_set(sibling: &SiblingRef<'_>) -> bool {
    let is_plain = sibling.dot.actor != Actor::CLAIMS && !sibling.dot.actor.is_versioned();
    is_plain && sibling.value.is_some() && sibling.value_dot.is_none() && !is_deferred(sibling)
}

#[inline]
fn is_deferred(sibling: &SiblingRef<'_>) -> bool {
    sibling.value.is_some_and(value::is_deferred)
}

/// The sibling that holds a key's value. A rewrite of an older value does not take the place of a SET that has expired.
#[inline(always)]
fn shown_of(view: ObjectView<'_>, now_ms: u64) -> Option<SiblingRef<'_>> {
    match view.only_sibling() {
        Some(only) => (!is_deferred(&only) && only.is_live(now_ms)).then_some(only),
        None => shown_among_siblings(view, now_ms),
    }
}

fn shown_among_siblings(view: ObjectView<'_>, now_ms: u64) -> Option<SiblingRef<'_>> {
    let values = || view.siblings().filter(|sibling| !is_deferred(sibling));
    let is_replaced = |birth: Dot| values().any(|other| hides_copies_of(&other, birth));
    // The birth of a changed value has no actor to break a tie. A SET beside it is another write, and wins.
    let is_set_at =
        |clock| values().any(|set| set.value.is_some() && set.value_dot.is_none() && set.dot.clock == clock);
    let loses_tie = |sibling: &SiblingRef<'_>| sibling.last_change().is_some() && is_set_at(sibling.made_by().clock);
    shown(values().filter(|sibling| !loses_tie(sibling)), now_ms)
        .filter(|shown| !shown.value_dot.is_some_and(is_replaced))
}

/// Whether a sibling hides the rewrites of a value with this birth, even after its own expiry. A newer value does, unless both
/// come from DYN.PUT, whose values stay until a client merges them (rule S22). So does the tombstone that the store has made
/// of such a value: outside Paxos, no other tombstone has a purge time (rule E8).
fn hides_copies_of(sibling: &SiblingRef<'_>, birth: Dot) -> bool {
    let are_versioned = birth.actor.is_versioned() && sibling.made_by().actor.is_versioned();
    let was_value = || {
        sibling.dot.actor != Actor::CLAIMS
            && !annulus_object::Version::of(sibling).awaits_tombstone_gc()
            && !bugs::EXPIRED_SET_HIDES_NOTHING.is_on()
    };
    (sibling.value.is_some() || was_value())
        && sibling.made_by().clock > birth.clock
        && (!are_versioned || mutated(Mutation::ExpiredPutHidesCopy))
}

/// The write for a change that a command with these arguments made without reading its key.
#[inline]
pub(crate) fn blind_write<'a>(change: &'a Change, args: Args<'a>) -> Write<'a> {
    match change {
        Change::Set { value, expires_at_ms } => Write::value(value.bytes(args), *expires_at_ms),
        Change::Delete | Change::SetAndDelete => Write::DELETE,
        Change::None | Change::Expiry(_) => unreachable!("a blind write replaces the value"),
    }
}

/// The object with those values expired that an eviction or a FLUSHALL has removed.
#[inline(always)]
pub(crate) fn without_removed(bytes: &[u8], evicted_to: Clock, flushed_to: Clock) -> Cow<'_, [u8]> {
    match without_evicted(bytes, evicted_to) {
        Cow::Borrowed(bytes) => without_flushed(bytes, flushed_to),
        Cow::Owned(bytes) => without_flushed(&bytes, flushed_to).into_owned().into(),
    }
}

/// The object with those values expired that were born before a FLUSHALL and rewritten during it. The engine drops a
/// version by its own dot, so it still has these; `shard/execution/purge.rs` deletes them.
#[inline]
pub(crate) fn without_flushed(bytes: &[u8], flushed_to: Clock) -> Cow<'_, [u8]> {
    let applies = is_by_birth(flushed_to) && !mutated(Mutation::FlushIgnoresBirth);
    without_values_born_by(bytes, if applies { flushed_to } else { Clock::ZERO }, |sibling| sibling.made_by().clock)
}

/// The object with those values expired that a cache has evicted. A root goes with its oldest page, although the birth of
/// a very old value moves on.
#[inline]
pub(crate) fn without_evicted(bytes: &[u8], horizon: Clock) -> Cow<'_, [u8]> {
    without_values_born_by(bytes, horizon, |sibling| {
        let birth = sibling.made_by().clock;
        sibling.value.and_then(RootId::of).map_or(birth, |root| birth.min(root.tree.birth()))
    })
}

/// The object with those values expired that were born at or below a clock. It keeps its context.
#[inline(always)]
fn without_values_born_by(bytes: &[u8], clock: Clock, birth: fn(&SiblingRef<'_>) -> Clock) -> Cow<'_, [u8]> {
    if clock == Clock::ZERO || bytes.is_empty() { Cow::Borrowed(bytes) } else { expire_born_by(bytes, clock, birth) }
}

fn expire_born_by(bytes: &[u8], clock: Clock, birth: fn(&SiblingRef<'_>) -> Clock) -> Cow<'_, [u8]> {
    let view = ObjectView::checked_before(bytes);
    let is_dead = |sibling: &SiblingRef<'_>| sibling.value.is_some() && birth(sibling) <= clock;
    if !view.siblings().any(|sibling| is_dead(&sibling)) {
        return Cow::Borrowed(bytes);
    }
    let expire =
        |sibling| if is_dead(&sibling) { SiblingRef { expires_at_ms: REMOVED_MS, ..sibling } } else { sibling };
    let mut encoded = Vec::with_capacity(bytes.len());
    encode_object(&view.context().to_context(), view.siblings().map(expire), &mut encoded);
    Cow::Owned(encoded)
}

impl Source for ReadObject<'_> {
    fn value(&mut self) -> Result<Option<Value<'_>>, Stop> {
        // Receipts belong to their key, and must not be copied to another one.
        Ok(self.visible().map(|shown| Value {
            bytes: value::without_receipts(shown.value.unwrap_or_default()),
            expires_at_ms: shown.expires_at_ms,
        }))
    }

    fn metadata(&mut self) -> Result<Option<Metadata>, Stop> {
        let record_bytes = self.encoded().len();
        Ok(self.visible().map(|shown| Metadata::new(shown.expires_at_ms, record_bytes)))
    }

    fn version(&mut self) -> Result<Version, Stop> {
        Ok(version_of(self.siblings(), self.now_ms))
    }

    fn rivals(&mut self) -> Result<SiblingValues, Stop> {
        if self.shows_only_sibling() {
            return Ok(SiblingValues::default());
        }
        Ok(rivals_among(self.siblings(), self.shown, self.now_ms))
    }
}

#[cfg(test)]
mod tests;
