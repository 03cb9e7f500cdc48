//! Builds the replicated object from a client's write: the update operation of dotted version vectors (Preguiça et al.
//! 2010). Here a dot is a hybrid logical clock value and an actor, not a counter.
//!
//! ```text
//! seen     = the request's context, or all that this node holds (a blind write), and the client's own last dot (S9)
//! stays    = local siblings that are not seen
//! new dot  > own clock, everything local, everything seen                                                     (S2)
//! object   = stays + the new version;   context = everything local + seen + the new dot                  (S2, S3)
//! purge at = when the new version and all that it replaces have expired; never, if some of that is not local,
//!            if it deletes a value that has not expired, under last-writer-wins,                          (E1, L2)
//!            if a silent replica may have a Paxos write in doubt,                                            (E6)
//!            if it is a SET beside a partial replica,                                                        (E9)
//!            or if it is a rewrite or a delete outside Paxos                                                 (E8)
//! ```
//!
//! Surviving siblings are read first and sent with their values. The new dot's context entry covers all earlier dots of
//! this actor, so a sibling that was left out would be discarded wherever the object arrives (rule S3).
//!
//! Invariant: the object includes everything that this node had of the key when the dot was assigned.

use annulus_object::keyspace::Conflicts;
use annulus_object::mutation::is_any_on;
use annulus_object::value::or_map::{self, Changes, Joined};
use annulus_object::value::transaction::{Image, Intent};
use annulus_object::{
    Actor, CONTEXT_ENTRIES_MAX, Clock, Context, Dot, ObjectView, SiblingRef, Version, Write, encode_object,
    encode_single, lww, retention, value,
};
use smallvec::SmallVec;

use crate::base::feature::Feature;
use crate::base::limits::{CLOCK_LAST, Limits};
use crate::base::mutation::{Mutation, mutated};
use crate::bugs;
use crate::data_plane::dot_assignment::NotNow;
use crate::data_plane::event::{Key, Now};
use crate::data_plane::event_context::EventContext;
use crate::data_plane::store::Versions;
use crate::paxos::acceptor::Grant;
use crate::placement::route::Routes;

/// Deferred writes join a run once they take this part of the largest object.
const DEFERRED_SHARE: usize = 16;

/// A borrowed client write.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WriteRef<'a> {
    pub(crate) key: Key<'a>,
    /// The key's new value, or a delete.
    pub(crate) wanted: Write<'a>,
    /// `None` is a blind write.
    pub(crate) context: Option<&'a Context>,
    pub(crate) own: Option<Dot>,
    pub(crate) own_is_alone: bool,
}

impl WriteRef<'_> {
    /// The bytes of its key and value.
    pub(crate) fn bytes(&self) -> usize {
        self.key.bytes.len() + self.wanted.value_bytes()
    }
}

/// A write that outlives its event, in reusable buffers.
#[derive(Debug, Default)]
pub(crate) struct SavedWrite {
    partition: u16,
    hash: u128,
    key: Vec<u8>,
    value: Vec<u8>,
    is_delete: bool,
    expires_at_ms: u64,
    value_dot: Option<Dot>,
    is_blind: bool,
    context: Context,
    own: Option<Dot>,
    own_is_alone: bool,
}

impl SavedWrite {
    pub(crate) fn save(&mut self, write: &WriteRef<'_>) {
        let copy = |to: &mut Vec<u8>, from: &[u8]| {
            to.clear();
            to.extend_from_slice(from);
        };
        self.partition = write.key.partition;
        self.hash = write.key.hash;
        copy(&mut self.key, write.key.bytes);
        let Write { value, expires_at_ms, value_dot } = write.wanted;
        copy(&mut self.value, value.unwrap_or_default());
        self.is_delete = value.is_none();
        self.expires_at_ms = expires_at_ms;
        self.value_dot = value_dot;
        self.is_blind = write.context.is_none();
        match write.context {
            Some(context) => self.context.clone_from(context),
            None => self.context.clear(),
        }
        self.own = write.own;
        self.own_is_alone = write.own_is_alone;
    }

    pub(crate) fn borrowed(&self) -> WriteRef<'_> {
        WriteRef {
            key: Key { bytes: &self.key, partition: self.partition, hash: self.hash },
            wanted: Write {
                value: (!self.is_delete).then_some(&self.value),
                expires_at_ms: self.expires_at_ms,
                value_dot: self.value_dot,
            },
            context: (!self.is_blind).then_some(&self.context),
            own: self.own,
            own_is_alone: self.own_is_alone,
        }
    }

    /// The context that the client sent.
    pub(crate) fn context(&self) -> &Context {
        &self.context
    }

    /// Frees large buffers.
    pub(crate) fn shrink(&mut self, keep: usize) {
        shrink(&mut self.value, keep);
    }
}

/// Frees a buffer whose capacity exceeds `keep`.
pub(crate) fn shrink(buffer: &mut Vec<u8>, keep: usize) {
    if buffer.capacity() > keep {
        *buffer = Vec::new();
    }
}

/// A write that has its dot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Composed {
    pub(crate) dot: Dot,
    /// The write has no siblings.
    pub(crate) is_alone: bool,
    /// The newest local version that a Paxos write has left out.
    pub(crate) beside: Option<Dot>,
    /// `None` if the write has no purge time.
    acknowledge_by: Option<Now>,
}

impl Composed {
    /// Whether the replicas may purge the write before WATCH has read it, or have discarded it on arrival (rule X3).
    pub(crate) fn is_late(&self, now: Now) -> bool {
        let has_passed = |deadline: Now| now.steady_us > deadline.steady_us || now.unix_ms > deadline.unix_ms;
        self.acknowledge_by.is_some_and(has_passed) && !mutated(Mutation::LateWriteAcknowledged)
    }
}

/// What a delete without a context has read from the other replicas (rule S7). Other writes read nothing.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Gathered<'a> {
    pub(crate) seen: &'a Context,
    /// A majority of complete replicas has replied, so it has seen every acknowledged Paxos write.
    pub(crate) is_majority: bool,
}

/// Why no dot was assigned. Nothing was changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Obstacle {
    /// The surviving siblings must be read first; `Common::held` lists their homes.
    NeedValues,
    /// This node must not assign a dot now.
    NotNow,
    /// The write would exceed the sibling limit.
    TooManySiblings,
    /// The value, alone or with the surviving siblings, exceeds the size limit.
    TooLarge,
}

/// Assigns a dot to a write and encodes its object into `object`. A Paxos write takes its dot from `grant`.
/// `loaded` is the object read from the local store.
pub(crate) fn compose(
    context: &mut EventContext<'_>,
    write: &WriteRef<'_>,
    (Gathered { seen, is_majority }, loaded): (Gathered<'_>, Option<ObjectView<'_>>),
    (is_owner, grant): (bool, Option<Grant>),
    deadline_us: u64,
    object: &mut Vec<u8>,
) -> Result<Composed, Obstacle> {
    let nothing = Context::default();
    let is_versioned = write.wanted.value_dot == Some(Write::VERSIONED);
    let is_versioned_value = is_versioned && write.wanted.value.is_some();
    let value_dot = if is_versioned_value { None } else { write.wanted.value_dot };
    let wanted = Write { value_dot, ..write.wanted };
    let write = &mutate(WriteRef { wanted, ..*write }, &nothing);
    let ballot = grant.map(|grant| grant.ballot);
    let may_supersede_unread = grant.is_some_and(|grant| grant.may_supersede_unread(context, write.key.partition));
    let common = &mut *context.common;
    if !common.limits.takes_value(write.wanted.value) {
        return Err(Obstacle::TooLarge);
    }
    if is_owner && common.rebalancer.is_closed(write.key.partition) {
        return Err(Obstacle::NotNow);
    }
    common.held.look_up(&*context.store, &write.key);
    let versions = &mut common.held.versions;
    if mutated(Mutation::BlindContextLiveOnly) && write.context.is_none() {
        versions.context = Context::from_parts(
            Clock::ZERO,
            versions.siblings.iter().map(|version| (version.dot.actor, version.dot.clock)),
        );
    }
    // A deferred removal must not reach a replica before the addition that it removes (rule D7).
    let is_missing = |dot: &Dot| !versions.context.covers(*dot) && dot.clock > context.store.floor(write.key.partition);
    if let Some(changes) = write.wanted.value.and_then(Changes::of)
        && !mutated(Mutation::RemovalBeforeAddition)
        && changes.required.iter().any(is_missing)
    {
        return Err(Obstacle::NotNow);
    }
    // A write in doubt may have extended the expiry of these versions (rule E6).
    let awaits_replicas =
        may_supersede_unread && !versions.siblings.is_empty() && !mutated(Mutation::PurgeBesideSilentReplica);
    let is_new_value = write.wanted.value.is_some() && write.wanted.value_dot.is_none();
    let mut stays = staying(&versions.siblings, write);
    let beside = ballot.and(stays.last().copied());
    if let Some(ballot) = ballot
        && !stays.is_empty()
    {
        // A plain write has arrived since the prepare read the key. A delete, or a change of the older value, is
        // ordered before it and leaves it alone, as if it had not arrived yet. A new value would compete with it, so
        // its round reads again. So does a round whose read missed an earlier round that this node was still storing.
        let has_missed_round = stays.iter().any(|dot| dot.actor == Actor::CLAIMS);
        if is_new_value || has_missed_round || versions.context.covers(Dot::new(ballot.clock, Actor::CLAIMS)) {
            return Err(Obstacle::NotNow);
        }
        versions.clear();
        stays.clear();
    }
    let adds_one = stays.len() == versions.siblings.len();
    let may_join = write.wanted.value.is_some_and(|new| value::is_deferred(new) && value::is_cumulative(new));
    if adds_one && stays.len() >= common.limits.siblings_max && !may_join {
        return Err(Obstacle::TooManySiblings);
    }
    let is_loaded = |dot: &Dot| loaded.is_some_and(|object| object.siblings().any(|sibling| sibling.dot == *dot));
    if !stays.iter().all(is_loaded) {
        return Err(Obstacle::NeedValues);
    }
    // A new expiry has only copied the value that the client has written or read (rule S22).
    if is_versioned && let Some((loaded, own)) = loaded.zip(write.own) {
        stays.retain(|dot| !loaded.siblings().any(|sibling| sibling.dot == *dot && is_copy_of(&sibling, own)));
    }
    // Another replica may have extended the value's expiry, and only the tombstone can stop that rewrite (rule S17).
    let deletes_live_value =
        write.wanted.value.is_none() && !versions.siblings.iter().all(|version| version.is_over(context.now.unix_ms));
    // Under last-writer-wins a version must also outlast the concurrent writes that have not arrived yet (rule L2).
    let policy = context.routes.keyspaces().policy(write.key.bytes);
    let is_lww = policy.is_lww() && !mutated(Mutation::LwwTombstoneEnds);
    let is_expiring_set = write.context.is_none() && is_new_value && write.wanted.expires_at_ms != 0 && !is_versioned;
    // The replicas that acknowledge it may not know the value that it replaces, so it covers Paxos writes unseen (rule E9).
    let may_miss_value = is_expiring_set && has_partial_replica(context.routes, write.key.partition);
    // A reader takes any plain tombstone with a purge time for a value that has expired (rule E8).
    let may_end = context.routes.supports(Feature::PurgeTimes)
        && (ballot.is_some() || is_new_value)
        && !deletes_live_value
        && !is_lww
        && !awaits_replicas
        && !may_miss_value;
    let replaced = if may_end { end_of_replaced(versions, write, seen, &stays) } else { Replaced::Stays };
    let is_retained = ballot.is_some()
        && write.wanted.expires_at_ms != 0
        && !is_lww
        && context.routes.supports(Feature::RetainedValues)
        && must_be_retained(versions, write, &stays);
    // Without a majority, a delete cannot tell a Paxos write in doubt from an acknowledged one. In a cart it removes only
    // what it has seen.
    let is_majority_delete = is_majority && policy.conflicts != Conflicts::Merge;
    let merged = &mut versions.context;
    let mut above = see(merged, write, seen);
    if ballot.is_none() && !bugs::CREATED_VALUE_HIDES_SET.is_on() {
        // A round that this node has promised may create a value, which must not be newer than this write (rule S25).
        above = above.max(common.acceptor.highest_promise());
    }
    if merged.entries().len() >= CONTEXT_ENTRIES_MAX {
        return Err(Obstacle::TooManySiblings);
    }
    if let Some(sent) = write.context
        && is_versioned
        && !is_versioned_value
        && !mutated(Mutation::DeleteNotRecorded)
    {
        merged.record_delete(sent, write.own);
    }
    let lost_by = context.routes.standing(write.key.partition).lost_by;
    let at = (context.now.unix_ms, above);
    let place = (write.key.partition, is_owner, lost_by);
    let ballot_as_dot = if mutated(Mutation::BallotIsNoDot) { None } else { ballot };
    let stamped = match ballot_as_dot {
        Some(ballot) if ballot.clock > above => Ok(ballot),
        // The unused dot lifts the next round's ballot above the context.
        Some(_) => common.dots.stamp(context.store, at, place, context.effects).and(Err(NotNow)),
        None => common.dots.stamp(context.store, at, place, context.effects),
    };
    let mut dot = stamped.map_err(|NotNow| Obstacle::NotNow)?;
    if ballot.is_some() && !mutated(Mutation::OlderBallotStays) {
        dot.actor = Actor::CLAIMS;
    } else if is_versioned_value {
        dot.actor = dot.actor.versioned();
    }
    assert!(!merged.covers(dot), "a new dot is not in the context (rule S1)");
    assert!(!versions.siblings.iter().any(|known| known.dot == dot), "no two writes have one dot");
    if mutated(Mutation::ContextNotOnWire) {
        *merged = Context::from_parts(Clock::ZERO, stays.iter().map(|dot| (dot.actor, dot.clock)));
    }
    merged.insert(dot);
    // The context must cover replaced versions, or a replica that still has them would bring them back (rule S2).
    assert!(
        mutated(Mutation::ContextNotOnWire) || versions.siblings.iter().all(|known| merged.covers(known.dot)),
        "the context covers what is replaced and what stays"
    );
    assert!(
        mutated(Mutation::ContextNotOnWire) || write.context.is_none_or(|seen| merged.includes(seen)),
        "the context covers what the client has seen"
    );
    assert!(
        mutated(Mutation::ContextNotOnWire) || merged.includes(seen),
        "a plain delete replaces all that other replicas reported (rule S7)"
    );
    // The new dot is above everything seen, and so above `value_dot`, the write that created a rewritten value.
    let Write { mut value, expires_at_ms, mut value_dot } = write.wanted;
    let joined = match (loaded, value) {
        (Some(loaded), Some(value)) if may_join => join_run(&common.limits, value, dot, loaded, &stays),
        _ => None,
    };
    if let Some(joined) = &joined {
        value = Some(&joined.value);
        value_dot = joined.value_dot;
        stays.retain(|stays| Some(*stays) != joined.replaces);
    }
    let value_dot = value_dot.filter(|made| value.is_some() && dot.may_touch(*made));
    // The policy may become last-writer-wins later, where a rewrite outside Paxos looks like a new write (rule L4).
    let records_birth =
        ballot.is_none() && write.wanted.value_dot.is_some() && context.routes.supports(Feature::ConflictRules);
    let earliest_purge_ms = common.cluster_time.earliest_purge_ms(context.now, deadline_us);
    let (ends_at_ms, acknowledge_by) = match replaced.end_with(write, dot, earliest_purge_ms) {
        _ if let Some(ends_at_ms) = retention::purge_time_of(&write.wanted) => (ends_at_ms, None),
        0 if is_retained => (retention::retained_purge_time(expires_at_ms).unwrap_or(0), None),
        0 if is_lww || records_birth => (lww::purge_time_of(&write.wanted, dot), None),
        0 => (0, None),
        ends_at_ms => (ends_at_ms, Some(common.cluster_time.acknowledge_by(context.now, ends_at_ms))),
    };
    // A Paxos write in doubt may carry the replaced value on, and would show it once no SET hides it (rule E9).
    if (is_expiring_set || is_majority_delete)
        && ends_at_ms == 0
        && !is_lww
        && merged.entries().len() < CONTEXT_ENTRIES_MAX
        && !bugs::DOUBT_OUTLIVES_SET.is_on()
    {
        let clock = if is_expiring_set { dot.clock } else { dot.clock.previous() };
        merged.insert(Dot::new(clock, Actor::CLAIMS));
    }
    let new = SiblingRef { dot, expires_at_ms, value, value_dot, ends_at_ms };
    let kept = loaded
        .into_iter()
        .flat_map(ObjectView::siblings)
        .filter(|sibling| stays.contains(&sibling.dot) && !mutated(Mutation::SingleVersionOnWire));
    assert!(write.context.is_some() || stays.is_empty(), "a blind write replaces all that is here");
    object.clear();
    if stays.is_empty() {
        encode_single(merged, new, object);
    } else {
        encode_object(merged, kept.chain([new]), object);
    }
    let siblings = || ObjectView::check(object).map_or(0, |view| view.siblings().len());
    debug_assert!(
        mutated(Mutation::SingleVersionOnWire) || siblings() == stays.len() + 1,
        "a sibling that is left out would be dead wherever the object arrives (rule S3)"
    );
    debug_assert!(
        ObjectView::check(object).is_ok_and(|view| view.siblings().any(|sibling| sibling.dot == dot)),
        "other nodes can read what is sent, and find the write in it"
    );
    if !stays.is_empty() && object.len() > common.limits.object_bytes_max {
        return Err(Obstacle::TooLarge);
    }
    common.counters.siblings_warned += u64::from(stays.len() >= common.limits.siblings_warn && !may_join);
    Ok(Composed { dot, is_alone: stays.is_empty(), beside, acknowledge_by })
}

/// As [`compose`], for a conditional accept. Its context is that of this node's only version, which it replaces. So a value
/// that never expires needs no lookup, and has no purge time unless it is pinned.
#[inline]
pub(crate) fn compose_successor(
    context: &mut EventContext<'_>,
    write: &WriteRef<'_>,
    grant: Grant,
    deadline_us: u64,
    object: &mut Vec<u8>,
) -> Result<Composed, Obstacle> {
    let compose_any = |context: &mut EventContext<'_>, object: &mut Vec<u8>| {
        let gathered = Gathered { seen: &Context::default(), is_majority: false };
        compose(context, write, (gathered, None), (true, Some(grant)), deadline_us, object)
    };
    let seen = write.context.expect("a client writes what it has read");
    let Write { value, expires_at_ms, value_dot } = write.wanted;
    let pinned_ms = retention::purge_time_of(&write.wanted);
    let is_lasting = value.is_some()
        && expires_at_ms == 0
        && value_dot != Some(Write::VERSIONED)
        && (pinned_ms.is_some() || !context.policy(write.key.bytes).is_lww());
    if !is_lasting || write.own.is_some() || seen.entries().len() >= CONTEXT_ENTRIES_MAX {
        return compose_any(context, object);
    }
    let dot = Dot::new(grant.ballot.clock, Actor::CLAIMS);
    assert!(!seen.covers(dot), "a new dot is not in the context (rule S1)");
    let mut merged = seen.clone();
    merged.insert(dot);
    let value_dot = value_dot.filter(|made| dot.may_touch(*made));
    object.clear();
    encode_single(
        &merged,
        SiblingRef { dot, expires_at_ms, value, value_dot, ends_at_ms: pinned_ms.unwrap_or(0) },
        object,
    );
    let composed = Composed { dot, is_alone: true, beside: None, acknowledge_by: None };
    debug_assert!(
        is_any_on() || {
            let mut general = Vec::new();
            compose_any(context, &mut general) == Ok(composed) && general == *object
        },
        "the general path has the same result"
    );
    Ok(composed)
}

/// Whether a sibling is an unchanged copy of a write's value, or an intent that stands for one with either outcome.
fn is_copy_of(sibling: &SiblingRef<'_>, original: Dot) -> bool {
    let is_copy = |image: Write<'_>| image.value.is_some() && original_of(&image, sibling.dot) == Some(original);
    match sibling.value.and_then(Intent::decode) {
        Some(intent) if !mutated(Mutation::IntentHidesCopy) => {
            is_copy(intent.image(Image::Before)) && is_copy(intent.image(Image::After))
        }
        _ => sibling.copy_of() == Some(original),
    }
}

/// The write whose value a write with this dot would carry unchanged.
fn original_of(write: &Write<'_>, dot: Dot) -> Option<Dot> {
    SiblingRef { value_dot: write.value_dot, ..SiblingRef::tombstone(dot) }.copy_of()
}

/// Whether a Paxos write with an expiry has to stay until the GC horizon passes that expiry (rule E7). It does if it replaces
/// a retained version. A round asks for the first one by a copy of the value whose context covers more than this node has.
fn must_be_retained(versions: &Versions, write: &WriteRef<'_>, stays: &[Dot]) -> bool {
    let mut replaced = versions.siblings.iter().filter(|version| !stays.contains(&version.dot));
    let is_copy = || original_of(&write.wanted, Dot::new(Clock::MAX, Actor::CLAIMS)).is_some();
    let covers_more = write.context.is_some_and(|seen| !versions.context.includes_writes(seen));
    write.wanted.value.is_some()
        && (replaced.any(|version| retention::recorded_expiry(version.ends_at_ms).is_some())
            || covers_more && is_copy())
}

/// A deferred write as part of this node's run, if its key is at the sibling limit or large (rule D8).
#[cold]
fn join_run(limits: &Limits, new: &[u8], dot: Dot, loaded: ObjectView<'_>, stays: &[Dot]) -> Option<Joined> {
    let siblings: Vec<_> = loaded.siblings().filter(|sibling| stays.contains(&sibling.dot)).collect();
    let deferred = siblings.iter().filter_map(|sibling| sibling.value).filter(|stored| value::is_deferred(stored));
    let is_large = deferred.map(<[u8]>::len).sum::<usize>() > limits.object_bytes_max / DEFERRED_SHARE;
    if siblings.len() < limits.siblings_max && !is_large {
        return None;
    }
    Some(or_map::join(Changes::of(new)?, dot, &siblings))
}

/// Applies deliberate bugs to the write, if any are enabled.
fn mutate<'a>(mut write: WriteRef<'a>, nothing: &'a Context) -> WriteRef<'a> {
    if mutated(Mutation::OwnLastIgnored) {
        write.own = None;
    }
    match write.context {
        None if mutated(Mutation::BlindContextEmpty) => write.context = Some(nothing),
        Some(_) if mutated(Mutation::ContextIgnored) => write.context = Some(nothing),
        Some(_) if mutated(Mutation::ContextTakenAsBlind) => write.context = None,
        _ => {}
    }
    write
}

/// The siblings that survive the write.
fn staying(siblings: &[Version], write: &WriteRef<'_>) -> SmallVec<[Dot; 4]> {
    let Some(context) = write.context else { return SmallVec::new() };
    let is_own = |dot: Dot| {
        let before_own = |own: Dot| write.own_is_alone && own.actor == dot.actor && own.clock >= dot.clock;
        write.own.is_some_and(|own| own == dot || before_own(own))
    };
    siblings.iter().map(|version| version.dot).filter(|dot| !context.covers(*dot) && !is_own(*dot)).collect()
}

fn has_partial_replica(routes: &dyn Routes, partition: u16) -> bool {
    let complete = routes.standing(partition).whole.trailing_ones() as usize;
    complete < routes.owners(partition).len() && !bugs::SET_BESIDE_PARTIAL_IS_PURGED.is_on()
}

/// The purge time of the versions that a write replaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Replaced {
    /// Never: some have no purge time, or are not stored here, so theirs is unknown.
    Stays,
    /// The latest of their purge times, in Unix milliseconds; 0 if nothing is replaced.
    Ends(u64),
    /// Like `Ends`, provided that this dot is from the current actor: a version that it stored here and no longer has
    /// was purged.
    EndsIfOwn(u64, Dot),
}

fn end_of_replaced(versions: &Versions, write: &WriteRef<'_>, seen: &Context, stays: &[Dot]) -> Replaced {
    if write.wanted.value.is_some() && write.wanted.expires_at_ms == 0 {
        return Replaced::Stays;
    }
    let is_unseen = |context: &Context| !versions.context.includes_writes(context);
    let replaces_unseen = is_unseen(seen) || write.context.is_some_and(is_unseen);
    if replaces_unseen && !mutated(Mutation::EndsOfUnseen) {
        return Replaced::Stays;
    }
    let mut latest_ms = 0;
    for version in versions.siblings.iter().filter(|version| !stays.contains(&version.dot)) {
        if mutated(Mutation::EndsIsOwnExpiry) {
            continue;
        }
        if version.awaits_tombstone_gc() {
            return Replaced::Stays;
        }
        latest_ms = latest_ms.max(version.ends_at_ms);
    }
    match write.own.filter(|own| !versions.context.covers(*own)) {
        None => Replaced::Ends(latest_ms),
        Some(own) => Replaced::EndsIfOwn(latest_ms, own),
    }
}

impl Replaced {
    /// The new version's purge time: see [`annulus_object::Sibling::ends_at_ms`].
    fn end_with(self, write: &WriteRef<'_>, dot: Dot, now_ms: u64) -> u64 {
        let ends_at_ms = match self {
            Self::Stays => return 0,
            Self::EndsIfOwn(_, own) if own.actor != dot.actor => return 0,
            Self::Ends(ends_at_ms) | Self::EndsIfOwn(ends_at_ms, _) => ends_at_ms,
        };
        // A tombstone has no expiry, so its own timestamp is used: it exists briefly even if it replaces nothing.
        // A slow clock must not shorten that time, nor that of an expired value (rule X2).
        let now_ms = if mutated(Mutation::TombstoneEndsByOwnClock) { 0 } else { now_ms };
        let own_ms = if write.wanted.value.is_some() { write.wanted.expires_at_ms } else { dot.clock.unix_ms() };
        let ends_at_ms = ends_at_ms.max(own_ms).max(now_ms);
        // Beyond the clock's range: treat as never.
        if ends_at_ms <= CLOCK_LAST.unix_ms() { ends_at_ms } else { 0 }
    }
}

/// Merges everything that counts as seen into `context`. Returns the clock that the new dot must exceed.
fn see(context: &mut Context, write: &WriteRef<'_>, seen: &Context) -> Clock {
    let stored = context.highest();
    context.merge(seen);
    let sent = write.context.map_or(Clock::ZERO, Context::highest);
    if let Some(sent) = write.context {
        context.merge(sent);
    }
    let own = write.own.map_or(Clock::ZERO, |own| own.clock);
    let above = if mutated(Mutation::StampIgnoresContext) {
        stored.max(own)
    } else if mutated(Mutation::StampIgnoresStored) {
        sent.max(own)
    } else if mutated(Mutation::OwnLastNotInStamp) {
        context.highest()
    } else {
        context.highest().max(own)
    };
    if write.own_is_alone
        && let Some(own) = write.own
    {
        context.insert(own);
    }
    assert!(above <= CLOCK_LAST, "clocks from outside are checked where they are decoded");
    above
}
