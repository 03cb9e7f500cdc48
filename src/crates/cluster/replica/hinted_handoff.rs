//! Hinted handoff (Dynamo, section 4.6): this node stores writes for unreachable replicas, delivers them when those are
//! back, and then drops them.
//!
//! A hint goes to its target. If that node no longer holds the partition, the hint goes to all replicas that the ring
//! names: it is unknown which of them replaced the target, and choosing one that already counted for the write would
//! collapse two copies into one (invariant I2).
//!
//! A hint is dropped when every receiver has acknowledged it and it is unchanged since it was sent. It is never dropped
//! because of its age, or because anti-entropy found no difference (rule S5). Versions added meanwhile go with the next
//! pass. Only a hint whose record is damaged is dropped undelivered.
//!
//! A target's hints are sent in hash order, within a window that grows by one per acknowledgement and resets to one on
//! a failure. Failures also cause exponential backoff. The window's limit grows with the round trip, and shrinks with
//! the share of time for background work.
//!
//! Invariant: a dropped hint is on every node that it was sent to. If its dot was assigned here, that actor assigns no
//! more dots in the partition (rule S4).

use smallvec::SmallVec;

use crate::base::budget::scaled;
use crate::base::feature::Feature;
use crate::base::ids::{Home, NodeId, PartitionId};
use crate::base::limits::{WINDOW_GROWTH_MAX, carrying_us};
use crate::base::mutation::{Mutation, mutated};
use crate::base::slab::{Handle, Kind, Slab};
use crate::base::timers::Timers;
use crate::coordinator::compose::shrink;
use crate::data_plane::effect::Effect;
use crate::data_plane::event::{Key, StoreFailure};
use crate::data_plane::event_context::EventContext;
use crate::data_plane::message::{Message, Refusal, WriteOutcome};
use crate::data_plane::store::{HintCursor, Versions};
use crate::gc::purged_versions::{Left, without_purged};
use crate::replica::revival::{has_rewrite, without_revived};
use annulus_object::ObjectView;

/// The part of a store token that denotes the local copy, if this node is one of the receivers.
const OWN_COPY: u8 = 1;
/// The number of targets that can have a full window in flight at once.
const TARGETS_AT_ONCE: usize = 4;
/// The most hints examined at a time for a target that is down, in search of hints that can go to other nodes.
const LOOKS_MAX: usize = 256;

/// The replay state of one target.
#[derive(Debug)]
struct Replay {
    target: NodeId,
    cursor: HintCursor,
    is_at_end: bool,
    has_failed: bool,
    in_flight: usize,
    window: usize,
    /// The size of the largest hint read recently.
    largest: usize,
    pause_us: u64,
    not_before_us: u64,
    handed_over: u64,
    failures: u64,
}

impl Replay {
    /// Backs off exponentially from the target.
    fn pause(&mut self, context: &EventContext<'_>) {
        self.window = 1;
        // Hints that fail together count as one failure.
        if context.now.steady_us >= self.not_before_us {
            self.not_before_us = context.now.steady_us + self.pause_us;
            self.pause_us = (self.pause_us * 2).min(context.common.limits.hint_backoff_us.1);
        }
    }
}

/// One hint in flight.
#[derive(Debug, Default)]
struct Handover {
    target: Option<NodeId>,
    partition: PartitionId,
    hash: u128,
    key: Vec<u8>,
    handed: Versions,
    waiting: SmallVec<[NodeId; 4]>,
    is_rerouted: bool,
}

/// The hinted handoff of one core.
pub(crate) struct Hints {
    /// Sorted by target.
    replays: Vec<Replay>,
    handovers: Slab<Handover>,
    timers: Timers,
    next_scan_us: u64,
    found: Vec<(PartitionId, u128)>,
    kept: Versions,
}

impl Hints {
    pub(crate) fn new(in_flight_max: usize) -> Self {
        Self {
            replays: Vec::new(),
            handovers: Slab::new(Kind::Handover, in_flight_max * WINDOW_GROWTH_MAX * TARGETS_AT_ONCE),
            timers: Timers::new(),
            next_scan_us: 0,
            found: Vec::new(),
            kept: Versions::default(),
        }
    }

    /// The number of hints in flight.
    pub(crate) fn len(&self) -> usize {
        self.handovers.len()
    }

    /// Per target: the numbers of hints delivered and dropped, and of failed attempts.
    pub(crate) fn targets(&self) -> impl Iterator<Item = (NodeId, u64, u64)> {
        self.replays.iter().map(|replay| (replay.target, replay.handed_over, replay.failures))
    }

    /// Fails the hints that have timed out, and starts new passes.
    pub(crate) fn on_tick(&mut self, context: &mut EventContext<'_>) {
        while let Some(slot) = self.timers.pop_due(context.now.steady_us) {
            if let Some(handle) = self.handovers.at(slot) {
                self.fail(context, handle);
            }
        }
        if context.now.steady_us >= self.next_scan_us {
            self.next_scan_us = context.now.steady_us + context.common.limits.hint_scan_us;
            self.scan(context);
        }
        (0..self.replays.len()).for_each(|index| self.go_on(context, index));
        let in_flight: usize = self.replays.iter().map(|replay| replay.in_flight).sum();
        assert!(in_flight == self.handovers.len(), "a target that seems busy for ever would never get its hints");
    }

    /// Discovers targets, and starts a new pass for those whose last one has ended.
    fn scan(&mut self, context: &mut EventContext<'_>) {
        let replays = &mut self.replays;
        replays.retain(|replay| replay.in_flight > 0 || context.store.hint_count(replay.target) > 0);
        let pause_us = context.common.limits.hint_backoff_us.0;
        context.store.hint_targets(&mut |target| {
            if let Err(index) = replays.binary_search_by_key(&target, |replay| replay.target) {
                let replay = Replay {
                    target,
                    cursor: 0,
                    is_at_end: false,
                    has_failed: false,
                    in_flight: 0,
                    window: 1,
                    largest: 0,
                    pause_us,
                    not_before_us: 0,
                    handed_over: 0,
                    failures: 0,
                };
                replays.insert(index, replay);
            }
        });
        debug_assert!(
            replays.is_sorted_by(|one, next| one.target < next.target),
            "a target that is not found again never gets its hints"
        );
        for replay in replays.iter_mut().filter(|replay| replay.is_at_end && replay.in_flight == 0) {
            if !replay.has_failed {
                replay.pause_us = pause_us;
            }
            replay.cursor = 0;
            replay.is_at_end = false;
            replay.has_failed = false;
        }
    }

    /// Resets the backoff for a node that is up again.
    pub(crate) fn on_up(&mut self, context: &mut EventContext<'_>, node: NodeId) {
        if let Ok(index) = self.replays.binary_search_by_key(&node, |replay| replay.target) {
            let replay = &mut self.replays[index];
            replay.not_before_us = 0;
            replay.pause_us = context.common.limits.hint_backoff_us.0;
        }
        self.next_scan_us = 0;
    }

    /// Sends a target's next hints, as far as its window allows.
    fn go_on(&mut self, context: &mut EventContext<'_>, index: usize) {
        let mut looks = LOOKS_MAX;
        if mutated(Mutation::HintNeverReplayed) {
            return;
        }
        let by_share =
            scaled(context.window(context.common.limits.hints_in_flight_max), context.common.background_share);
        loop {
            let replay = &mut self.replays[index];
            let by_bytes = context.common.limits.hint_bytes_in_flight_max / replay.largest.max(1);
            let window = replay.window.min(by_bytes.max(1)).min(by_share);
            if replay.is_at_end || replay.in_flight >= window || context.now.steady_us < replay.not_before_us {
                return;
            }
            let most = (window - replay.in_flight).min(looks);
            self.found.clear();
            let found = &mut self.found;
            context.store.hints(replay.target, replay.cursor, most, &mut |partition, hash, _| {
                found.push((partition, hash));
            });
            let last = found.last().map(|(_, hash)| *hash);
            match last.and_then(|hash| hash.checked_add(1)) {
                Some(next) => {
                    assert!(next > replay.cursor, "hint replay advances, or some hints would never be delivered");
                    replay.cursor = next;
                }
                None => replay.is_at_end = true,
            }
            assert!(found.len() <= most, "a store shows no more hints than it was asked for");
            looks -= found.len();
            let found = std::mem::take(&mut self.found);
            let are_started = found.iter().all(|(partition, hash)| self.start(context, index, *partition, *hash));
            self.found = found;
            if !are_started || looks == 0 || last.is_none() {
                break;
            }
        }
        let replay = &mut self.replays[index];
        if replay.has_failed && replay.in_flight == 0 {
            replay.pause(context);
        }
    }

    /// Starts to deliver a hint, if its receivers are responsive. Returns false if no more hints may be in flight.
    fn start(&mut self, context: &mut EventContext<'_>, index: usize, partition: PartitionId, hash: u128) -> bool {
        let target = self.replays[index].target;
        if receivers(context, partition, target).is_none() {
            self.replays[index].has_failed = true;
            return true;
        }
        assert!(target != context.common.node, "a node keeps no hints for itself");
        let has_room =
            self.handovers.len() < context.window(context.common.limits.hints_in_flight_max) * TARGETS_AT_ONCE;
        let Some(handle) = has_room.then(|| self.handovers.reserve()).flatten() else {
            // The rest waits for the next pass.
            self.replays[index].is_at_end = true;
            return false;
        };
        self.replays[index].in_flight += 1;
        let handover = self.handovers.get(handle).expect("just allocated");
        handover.target = Some(target);
        handover.partition = partition;
        handover.hash = hash;
        handover.waiting.clear();
        self.timers.set(handle.slot(), context.now.steady_us + context.common.limits.hint_timeout_us);
        context.load(handle.token(0), Home::Hinted { partition, target }, &Key { bytes: &[], partition, hash });
        true
    }

    /// Sends a hint that was read. Until now it was identified by the store's name for it; from here on, by its key's
    /// hash.
    pub(crate) fn on_loaded(
        &mut self,
        context: &mut EventContext<'_>,
        handle: Handle,
        (key, hash): (&[u8], u128),
        object: Option<&[u8]>,
    ) {
        let Some(handover) = self.handovers.get(handle) else { return };
        let target = handover.target.expect("every handover has a target");
        let receivers = receivers(context, handover.partition, target);
        if object.is_none() {
            drop_if_damaged(context, target, &Key { bytes: &[], partition: handover.partition, hash: handover.hash });
        }
        let (Some(object), Some((receivers, is_rerouted))) = (object, receivers) else {
            self.fail(context, handle);
            return;
        };
        if object.is_empty() {
            // The hint was dropped meanwhile.
            self.end(context, handle);
            return;
        }
        let Ok(view) = ObjectView::check(object) else {
            self.fail(context, handle);
            return;
        };
        if let Some(replay) = self.replays.iter_mut().find(|replay| replay.target == target) {
            replay.largest = object.len().max(replay.largest - replay.largest / 8);
        }
        handover.handed.copy_from_object(view);
        assert!(!handover.handed.siblings.is_empty(), "a hint holds a write, or it could never be dropped");
        let is_old = view.siblings().all(|sibling| sibling.dot.clock.unix_ms() + 1_000 < context.now.unix_ms);
        let is_forgotten = (mutated(Mutation::HintForgottenByAge) && is_old)
            || (mutated(Mutation::HintSkipsTombstones) && view.siblings().all(|sibling| sibling.value.is_none()));
        handover.key.clear();
        handover.key.extend_from_slice(key);
        handover.waiting = receivers;
        handover.is_rerouted = is_rerouted;
        handover.hash = hash;
        let partition = handover.partition;
        if !handover.waiting.contains(&context.common.node)
            && needs_own_copy(context, &Key { bytes: key, partition, hash }, &handover.handed)
        {
            handover.waiting.push(context.common.node);
        }
        let remaining_us = context.common.limits.hint_timeout_us + carrying_us(object.len());
        let is_full = |node: &NodeId| context.fullness_of(*node, partition).is_some();
        let write = if handover.waiting.iter().any(is_full) && context.routes.supports(Feature::FullnessReports) {
            Message::WriteIfRoom { hash, key, object, is_accept: false, is_early: false }
        } else {
            Message::Write { target: None, hash, remaining_us, key, object, is_claimed: false, is_early: false }
        };
        let message = context.write_message(partition, handle.request(), &write);
        let mut is_purged = false;
        let recipients = if is_forgotten { &[] } else { &handover.waiting[..] };
        for &node in recipients {
            if node != context.common.node {
                context.send(node, partition, &message);
                continue;
            }
            let own = Key { bytes: key, partition, hash };
            let mut rest = Vec::new();
            let merged = without_own_deleted(context, &own, object);
            match without_purged(&*context.store, &own, merged.as_deref().unwrap_or(object), &mut rest) {
                Left::Others(_) => is_purged = true,
                Left::Object(left) => {
                    let key = context.effects.write(|out| out.extend_from_slice(key));
                    let object = context.effects.write(|out| out.extend_from_slice(left));
                    context.store_object(handle.token(OWN_COPY), Home::Owned(partition), hash, (key, object));
                }
            }
        }
        self.timers.set(handle.slot(), context.now.steady_us + remaining_us + context.round_trip_us());
        if is_forgotten || mutated(Mutation::HintForgottenWhenSent) {
            self.forget(context, handle);
            self.end(context, handle);
        } else if is_purged {
            let own = context.common.node;
            self.on_receipt(context, handle, own, true);
        }
    }

    /// Handles the store's result, if this node is one of the receivers.
    pub(crate) fn on_stored(
        &mut self,
        context: &mut EventContext<'_>,
        handle: Handle,
        result: Result<(), StoreFailure>,
    ) {
        let node = context.common.node;
        self.on_receipt(context, handle, node, result.is_ok());
    }

    /// Handles a replica's acknowledgement or refusal of a hint.
    pub(crate) fn on_outcome(
        &mut self,
        context: &mut EventContext<'_>,
        handle: Handle,
        from: NodeId,
        outcome: WriteOutcome,
    ) {
        // The receiver does not need a version below its GC horizon: that was replaced or deleted for good.
        let is_over = matches!(
            outcome,
            WriteOutcome::Stored { .. } | WriteOutcome::StoredBeside { .. } | WriteOutcome::Refused(Refusal::Floor)
        );
        self.on_receipt(context, handle, from, is_over);
    }

    fn on_receipt(&mut self, context: &mut EventContext<'_>, handle: Handle, from: NodeId, is_stored: bool) {
        let Some(handover) = self.handovers.get(handle) else {
            context.common.counters.late_replies += 1;
            return;
        };
        if !handover.waiting.contains(&from) {
            return;
        }
        if !is_stored {
            self.fail(context, handle);
            return;
        }
        handover.waiting.retain(|waiting| *waiting != from);
        if handover.waiting.is_empty() {
            let target = handover.target;
            self.forget(context, handle);
            if let Some(replay) = self.replays.iter_mut().find(|replay| Some(replay.target) == target) {
                replay.window = (replay.window + 1).min(context.window(context.common.limits.hints_in_flight_max));
                // A pass can be long. Its occasional failures must not add up to the longest backoff.
                replay.pause_us = context.common.limits.hint_backoff_us.0;
            }
            self.end(context, handle);
        }
    }

    /// Drops a hint that all receivers have acknowledged, unless it has changed since it was sent.
    fn forget(&mut self, context: &mut EventContext<'_>, handle: Handle) {
        let handover = self.handovers.get(handle).expect("it has just been acknowledged");
        assert!(
            handover.waiting.is_empty()
                || mutated(Mutation::HintForgottenByAge)
                || mutated(Mutation::HintForgottenWhenSent)
                || mutated(Mutation::HintSkipsTombstones),
            "a hint is dropped only when all its recipients have stored it (rule S5)"
        );
        let partition = handover.partition;
        let hash = handover.hash;
        let target = handover.target.expect("every handover has a target");
        let home = Home::Hinted { partition, target };
        let key = Key { bytes: &handover.key, partition, hash };
        context.store.versions(home, &key, &mut self.kept);
        let newest = handover.handed.siblings.last().map(|version| version.dot);
        let is_same = self.kept == handover.handed || mutated(Mutation::HintForgetsAdded);
        let Some(dot) = newest else { return };
        if !is_same {
            return;
        }
        assert!(handover.handed.context.covers(dot), "a hint's context covers its versions");
        context.common.counters.hints_handed_over += 1;
        context.common.counters.hints_rerouted += u64::from(handover.is_rerouted);
        if let Ok(index) = self.replays.binary_search_by_key(&target, |replay| replay.target) {
            self.replays[index].handed_over += 1;
        }
        context.store.versions(Home::Owned(partition), &key, &mut self.kept);
        if !self.kept.includes(&handover.handed) {
            context.common.dots.forget(partition, &handover.handed.context);
        }
        let span = context.effects.write(|out| out.extend_from_slice(&handover.key));
        context.effects.push(Effect::Forget { home, key: span, hash, dot });
    }

    /// Fails the hints that wait for an unreachable node.
    pub(crate) fn on_unreachable(&mut self, context: &mut EventContext<'_>, node: NodeId) {
        for slot in 0..self.handovers.slots() {
            let Some(handle) = self.handovers.at(slot) else { continue };
            let handover = self.handovers.get(handle).expect("it is there");
            if handover.waiting.contains(&node) {
                self.fail(context, handle);
            }
        }
    }

    /// Ends a failed delivery. A later pass retries it, after a backoff.
    fn fail(&mut self, context: &mut EventContext<'_>, handle: Handle) {
        context.common.counters.hint_failures += 1;
        let handover = self.handovers.get(handle).expect("it is in flight");
        let target = handover.target.expect("every handover has a target");
        if let Ok(index) = self.replays.binary_search_by_key(&target, |replay| replay.target) {
            let replay = &mut self.replays[index];
            replay.has_failed = true;
            replay.failures += 1;
            replay.pause(context);
        }
        self.end(context, handle);
    }

    fn end(&mut self, context: &mut EventContext<'_>, handle: Handle) {
        let handover = self.handovers.get(handle).expect("it is in flight");
        shrink(&mut handover.key, context.common.limits.buffer_keep_bytes);
        let target = handover.target.expect("every handover has a target");
        self.timers.clear(handle.slot());
        self.handovers.release(handle);
        if let Ok(index) = self.replays.binary_search_by_key(&target, |replay| replay.target) {
            assert!(self.replays[index].in_flight > 0, "a hint on its way ends once");
            self.replays[index].in_flight -= 1;
            self.go_on(context, index);
        }
    }
}

/// Drops a hint whose record is damaged. It can never be handed over, and would stop tombstone GC in the whole cluster.
/// Anti-entropy brings its target the write from the other replicas.
fn drop_if_damaged(context: &mut EventContext<'_>, target: NodeId, name: &Key<'_>) {
    let home = Home::Hinted { partition: name.partition, target };
    let mut lost = Versions::default();
    if !context.store.is_damaged(home, name) {
        return;
    }
    context.store.versions(home, name, &mut lost);
    let Some(newest) = lost.siblings.last() else { return };
    context.common.dots.forget(name.partition, &lost.context);
    let key = context.effects.write(|_| {});
    context.effects.push(Effect::Forget { home, key, hash: name.hash, dot: newest.dot });
}

/// The object to store where a hint has a rewrite of a value that this replica has deleted (rule S17).
fn without_own_deleted(context: &EventContext<'_>, key: &Key<'_>, object: &[u8]) -> Option<Vec<u8>> {
    if !context.routes.supports(Feature::ValueDots) || !has_rewrite(object) {
        return None;
    }
    let mut own = Versions::default();
    context.store.versions(Home::Owned(key.partition), key, &mut own);
    without_revived(object, &own)
}

/// Whether this fallback has become a replica, and has a write only as a hint. The snapshots of the other replicas count
/// on its keeping that write.
fn needs_own_copy(context: &EventContext<'_>, key: &Key<'_>, hint: &Versions) -> bool {
    let is_replica = context.routes.owners(key.partition).contains(&context.common.node);
    if !is_replica
        || !context.takes(key.partition)
        || !context.store.takes_writes()
        || context.store.fullness().is_some()
    {
        return false;
    }
    let mut own = Versions::default();
    context.store.versions(Home::Owned(key.partition), key, &mut own);
    !hint.siblings.iter().all(|version| own.context.covers(version.dot))
}

/// The nodes that get a hint, all at once, and whether they replace its target; `None` while any of them is
/// unresponsive.
fn receivers(
    context: &EventContext<'_>,
    partition: PartitionId,
    target: NodeId,
) -> Option<(SmallVec<[NodeId; 4]>, bool)> {
    let owners = context.routes.owners(partition);
    let targets = context.routes.target_replicas(partition);
    if mutated(Mutation::HintToAnyOwner) {
        let any = owners.iter().find(|owner| **owner != context.common.node && context.is_usable(**owner));
        return any.map(|owner| (SmallVec::from_slice(&[*owner]), false));
    }
    let is_rerouted = !owners.contains(&target) && !context.routes.guests(partition).contains(&target);
    let receivers = if is_rerouted { SmallVec::from_slice(targets) } else { SmallVec::from_slice(&[target]) };
    let takes = |node: &NodeId| context.is_usable(*node) && (*node != context.common.node || context.takes(partition));
    let are_usable = !receivers.is_empty() && receivers.iter().all(takes);
    are_usable.then_some((receivers, is_rerouted))
}
