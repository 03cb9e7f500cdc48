//! Catch-up, for bootstrap and handoff: this node fetches all of a peer's data of a partition, and verifies that it has
//! it.
//!
//! A node that lacks most of the data first fetches batches of records (`batches`). They omit writes that the peer has
//! not flushed from its log, writes made meanwhile, and keys for which this node has other versions. So a Merkle tree
//! walk always follows.
//!
//! The walk compares the current trees, without a cutoff, and fetches only the versions that this node lacks. The
//! versions that the peer lists are tracked until they are on the local disk, by whichever path they arrive. So one
//! walk suffices even under continuous writes: later writes are not part of the task.
//!
//! ```text
//! task ──▶ batches ──▶ on local disk ──▶ root ─┬─ equal ─────────────────────────────────────────────────▶ caught up
//!                                              └─ sums ──▶ keys ──▶ missing objects ──▶ on local disk ──▶ caught up
//! ```
//!
//! A peer on protocol version 1 serves no batches and compares only at a cutoff, so it is asked for all its keys.
//!
//! Invariant: on success this node has on stable storage everything that the peer had when the task started.

use annulus_object::{Clock, Dot};
use smallvec::SmallVec;

use super::Exchanges;
use super::comparison::{Comparison, has_seen};
use crate::base::ids::{NodeId, PartitionId, StoreToken};
use crate::base::limits::Limits;
use crate::base::mutation::{Mutation, mutated};
use crate::base::slab::Handle;
use crate::data_plane::effect::Effect;
use crate::data_plane::event_context::EventContext;
use crate::data_plane::message::{ExchangeMessage, ExchangeRefusal, HashList, KeyList, Message, write_hash};
use crate::data_plane::store::{Store, Versions};
use crate::rebalance::handoff::CatchUpTask;

/// No cutoff: compares the current trees.
pub(super) const NO_CUT: u64 = u64::MAX;
/// How often missing objects are requested again before the task fails.
const TRIES_MAX: u8 = 5;
/// How many batch timeouts a batch may wait for the local disk. Batches queue behind log flushes and the rate limit,
/// which are slow under client load. The walk would fetch the same keys one by one, at the clients' expense.
const TAKING_TIMEOUTS: u8 = 30;
/// The same for the peer's disk. It is lower because a peer with a stalled disk ties up tasks that other replicas could
/// serve.
const GIVING_TIMEOUTS: u8 = 12;
/// Replaces both limits in a handoff, where the peer is waiting for the task to finish.
const OFFERED_TIMEOUTS: u8 = 2;

/// The phase of a catch-up task.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum CatchUpStep {
    /// Requesting the batch at this position.
    Batches(u64),
    /// All batches have arrived; the last ones are being written to disk.
    #[default]
    Taking,
    /// Walking the Merkle trees.
    Walking,
    /// The walk is done: every missing version is known.
    Walked,
}

/// The state of one catch-up task.
#[derive(Debug, Default)]
pub(super) struct CatchUp {
    task: Option<CatchUpTask>,
    step: CatchUpStep,
    walk: Comparison,
    /// In every reply so far, both sides agreed on which replicas count.
    is_same: bool,
    /// A reply is outstanding.
    awaits: bool,
    /// The peer's versions of the keys for which this node lacks something.
    missing: Vec<(u128, Versions)>,
    /// The time of the last request, and the number of fruitless retries.
    asked_us: u64,
    tries: u8,
}

impl CatchUp {
    /// Whether the task needs only room to request its next batch.
    fn waits_for_room(&self) -> bool {
        !self.awaits && matches!(self.step, CatchUpStep::Batches(_))
    }

    /// The batch timeouts after which the walk starts anyway: `for_bootstrap` for a bootstrap, which no peer waits for.
    fn batch_timeouts(&self, for_bootstrap: u8) -> u8 {
        if self.task.is_some_and(|task| task.offer.is_some()) { OFFERED_TIMEOUTS } else { for_bootstrap }
    }

    /// Removes the keys that have arrived from `missing`.
    fn note_arrived(&mut self, store: &dyn Store, partition: PartitionId) {
        self.missing.retain(|(hash, told)| !has(store, partition, *hash, told));
    }
}

/// Whether the local disk has all versions that the peer listed for a key.
fn has(store: &dyn Store, partition: PartitionId, hash: u128, told: &Versions) -> bool {
    let high = (hash >> 64) as u64;
    let floor = store.settled_to(partition);
    let mut has = None;
    store.visit_versions(partition, high..=high, 1, &mut |own_hash, own| {
        if own_hash == hash {
            // If each side has dropped the versions that the other still holds, fetching the object would change
            // nothing.
            let is_gone = |dot: Dot| !own.has_sibling(dot) && (dot.clock <= floor || own.context.covers(dot));
            let are_gone = !told.siblings.is_empty() && told.siblings.iter().all(|version| is_gone(version.dot));
            has = Some(are_gone || has_seen(own, told, floor));
        }
    });
    // A key that is absent here may have been purged.
    has.unwrap_or_else(|| has_seen(&Versions::default(), told, floor))
}

/// Whether a partition accepts batches. Their records are stored unfiltered, so they could resurrect versions purged
/// below a GC horizon (rule S6). A replica with a horizon was once complete, and the walk fetches the little that it
/// may lack.
fn takes_batches(context: &EventContext<'_>, partition: PartitionId) -> bool {
    context.store.floor(partition) == Clock::ZERO
}

/// Passes a received batch to the store. Returns the task's next phase.
fn take_batch(
    context: &mut EventContext<'_>,
    partition: PartitionId,
    from: u64,
    answer: &ExchangeMessage<'_>,
) -> CatchUpStep {
    // The peer refused, so the walk fetches everything.
    let ExchangeMessage::Records { next, records } = *answer else { return CatchUpStep::Taking };
    if !records.is_empty() {
        // A partition that is being handed off accepts no new data.
        let may_take = context.takes(partition) && takes_batches(context, partition);
        let token = if may_take { context.common.taking.begin(partition, records.len()) } else { None };
        let Some(token) = token else { return CatchUpStep::Taking };
        let records = context.effects.write(|out| out.extend_from_slice(records));
        context.effects.push(Effect::TakeRecords { token, partition, records });
    }
    match next {
        Some(next) if next != from => CatchUpStep::Batches(next),
        None if mutated(Mutation::BatchesAreEnough) => CatchUpStep::Walked,
        _ => CatchUpStep::Taking,
    }
}

fn missing_max(limits: &Limits) -> usize {
    2 * limits.exchange_keys_per_message
}

impl Exchanges {
    /// Starts catch-up tasks, up to the concurrency limit.
    pub(crate) fn begin_catch_ups(&mut self, context: &mut EventContext<'_>) {
        while self.catch_ups.len() < context.common.limits.errands_max {
            let is_under_way =
                |partition| self.catch_ups.iter().any(|one| one.task.is_some_and(|task| task.partition == partition));
            // One slot is reserved for handoffs: their senders accept no writes until they are acknowledged.
            let may_fill = self.catch_ups.len() + 1 < context.common.limits.errands_max.max(2)
                && self.catch_ups.iter().all(|one| !one.waits_for_room());
            let task = context
                .with_rebalancer(|rebalancer, context| rebalancer.next_catch_up(context, may_fill, is_under_way));
            let Some(task) = task else { return };
            assert!(
                task.peer != context.common.node,
                "a node cannot become complete by catching up with itself (rule S11)"
            );
            let handle = self.catch_ups.reserve().expect("there is room for one");
            let one = self.catch_ups.get(handle).expect("just allocated");
            one.task = Some(task);
            let asks_for_batches = context.common.limits.batches_read_max > 0
                && !context.routes.is_mixed()
                && takes_batches(context, task.partition);
            one.step = if asks_for_batches { CatchUpStep::Batches(0) } else { CatchUpStep::Taking };
            one.walk.start((task.partition, task.peer), NO_CUT, false);
            one.is_same = true;
            one.awaits = false;
            one.tries = 0;
            one.asked_us = context.now.steady_us;
            one.missing.clear();
            context.common.counters.errands += 1;
            self.advance_catch_up(context, handle);
        }
    }

    /// Whether another batch may be requested from `peer`.
    fn has_room_for_batch(&self, context: &EventContext<'_>, peer: NodeId) -> bool {
        let asks = self.catch_ups.iter().filter(|one| one.awaits && matches!(one.step, CatchUpStep::Batches(_)));
        let mut asked = 0;
        let mut asked_of_peer = 0;
        for task in asks.filter_map(|one| one.task) {
            asked += 1;
            asked_of_peer += usize::from(task.peer == peer);
        }
        let taking = &context.common.taking;
        taking.has_room(&context.common.limits, asked) && taking.may_ask_node(asked_of_peer)
    }

    fn ask_catch_up(&mut self, context: &mut EventContext<'_>, handle: Handle, request: &ExchangeMessage<'_>) {
        let within_us = match request {
            ExchangeMessage::RecordsRead { .. } => context.common.limits.batch_timeout_us() + context.round_trip_us(),
            _ => context.exchange_timeout_us(),
        };
        let handle = self.catch_ups.renew(handle);
        let one = self.catch_ups.get(handle).expect("it is in flight");
        one.awaits = true;
        let CatchUpTask { partition, peer, .. } = one.task.expect("it has a task");
        let message = context.write_message(partition, handle.request(), &Message::Exchange(*request));
        context.send(peer, partition, &message);
        self.task_timers.set(handle.slot(), context.now.steady_us + within_us);
    }

    /// Retries or fails requests that timed out, advances all tasks, and starts new ones.
    pub(super) fn on_catch_ups_tick(&mut self, context: &mut EventContext<'_>) {
        while let Some(slot) = self.task_timers.pop_due(context.now.steady_us) {
            let Some(handle) = self.catch_ups.at(slot) else { continue };
            if !self.ask_for_batch_again(context, handle) {
                self.fail_catch_up(context, handle);
            }
        }
        self.advance_catch_ups(context, |_| true);
        self.begin_catch_ups(context);
    }

    /// Advances the tasks that `which` selects, the one with the oldest last request first.
    fn advance_catch_ups(&mut self, context: &mut EventContext<'_>, which: impl Fn(&CatchUp) -> bool) {
        let mut handles: SmallVec<[(u64, Handle); 64]> = SmallVec::new();
        for slot in 0..self.catch_ups.slots() {
            let handle = self.catch_ups.at(slot);
            let one = handle.and_then(|handle| Some((self.catch_ups.get(handle)?.asked_us, handle)));
            handles.extend(one);
        }
        handles.sort_unstable_by_key(|(asked_us, _)| *asked_us);
        for (_, handle) in handles {
            if self.catch_ups.get(handle).is_some_and(|one| which(one)) {
                self.advance_catch_up(context, handle);
            }
        }
    }

    fn advance_catch_up(&mut self, context: &mut EventContext<'_>, handle: Handle) {
        let one = self.catch_ups.get(handle).expect("it is in flight");
        let CatchUpTask { partition, peer, offer } = one.task.expect("it has a task");
        let before = one.missing.len();
        one.note_arrived(&*context.store, partition);
        if one.missing.len() < before {
            one.asked_us = context.now.steady_us;
            one.tries = 0;
        }
        if one.awaits {
            return;
        }
        let has_room = one.missing.len() * 2 <= missing_max(&context.common.limits);
        let may_ask =
            one.waits_for_room() && context.common.taking.may_ask(partition) && self.has_room_for_batch(context, peer);
        let one = self.catch_ups.get(handle).expect("it is in flight");
        let taking = &context.common.taking;
        // The walk does not depend on the last batches.
        let timeouts = u64::from(one.batch_timeouts(TAKING_TIMEOUTS));
        let is_late = context.now.steady_us >= one.asked_us + timeouts * context.common.limits.batch_timeout_us();
        match one.step {
            CatchUpStep::Batches(from) if may_ask => {
                one.asked_us = context.now.steady_us;
                let has = context.store.key_count(partition);
                return self.ask_catch_up(context, handle, &ExchangeMessage::RecordsRead { from, has });
            }
            // A peer that is handing off accepts no writes meanwhile, so its task starts the walk instead of waiting
            // for room.
            CatchUpStep::Batches(_) if !is_late && offer.is_none() => return,
            CatchUpStep::Taking
                if taking.has_any(partition) && !is_late && !mutated(Mutation::BatchCountsBeforeTaken) =>
            {
                return;
            }
            CatchUpStep::Batches(_) | CatchUpStep::Taking => {
                one.step = CatchUpStep::Walking;
                let root = context.store.root_at(partition, NO_CUT);
                let request = ExchangeMessage::RootRead { cut: NO_CUT, root, floor: Clock::ZERO };
                return self.ask_catch_up(context, handle, &request);
            }
            CatchUpStep::Walking if has_room && self.keys.has_any(context.now) => return self.walk_on(context, handle),
            CatchUpStep::Walked if one.missing.is_empty() && !context.store.is_at_risk(partition) => {
                return self.end_catch_up(context, handle);
            }
            CatchUpStep::Walking | CatchUpStep::Walked => {}
        }
        if !one.missing.is_empty() && context.now.steady_us >= one.asked_us + context.exchange_timeout_us() {
            one.tries += 1;
            if one.tries > TRIES_MAX {
                return self.fail_catch_up(context, handle);
            }
            self.ask_for_missing(context, handle, 0);
        }
    }

    fn walk_on(&mut self, context: &mut EventContext<'_>, handle: Handle) {
        let one = self.catch_ups.get(handle).expect("it is in flight");
        let mut nodes = std::mem::take(&mut self.wanted);
        let request = one.walk.next_request(context, &mut nodes);
        let is_over = request.is_none();
        if is_over {
            one.step = CatchUpStep::Walked;
        }
        if let Some(request) = request {
            self.ask_catch_up(context, handle, &request);
        }
        self.wanted = nodes;
        if is_over {
            self.advance_catch_up(context, handle);
        }
    }

    /// Handles the peer's reply. `is_same`: both sides agree on which replicas count.
    pub(crate) fn on_catch_up_answer(
        &mut self,
        context: &mut EventContext<'_>,
        handle: Handle,
        (from, is_same): (NodeId, bool),
        answer: &ExchangeMessage<'_>,
    ) {
        let is_asked = |one: &&mut CatchUp| one.awaits && one.task.is_some_and(|task| task.peer == from);
        let Some(one) = self.catch_ups.get(handle).filter(is_asked) else {
            context.common.counters.late_replies += 1;
            return;
        };
        self.task_timers.clear(handle.slot());
        one.awaits = false;
        let partition = one.task.expect("it has a task").partition;
        if let CatchUpStep::Batches(from) = one.step {
            if !is_same && matches!(answer, ExchangeMessage::Refused { why: ExchangeRefusal::Ring, .. }) {
                // The peer has not learned of the ring change yet. It will serve batches soon, whereas a walk would
                // fetch single keys.
                return self.fail_catch_up(context, handle);
            }
            one.step = take_batch(context, partition, from, answer);
            one.tries = 0;
            return self.advance_catch_up(context, handle);
        }
        one.is_same &= is_same;
        match *answer {
            ExchangeMessage::Equal if !one.walk.differs => one.step = CatchUpStep::Walked,
            ExchangeMessage::Differs { leaf_bits, .. } if !one.walk.differs => {
                let own = context.store.leaf_bits_at(partition, NO_CUT);
                one.walk.descend(own.min(u32::from(leaf_bits)));
            }
            ExchangeMessage::Refused { why: ExchangeRefusal::Behind, .. } if !one.walk.differs => one.walk.descend(0),
            // The peer does not hold the partition.
            ExchangeMessage::Refused { why: ExchangeRefusal::Ring, .. } if is_same && !one.walk.differs => {
                one.step = CatchUpStep::Walked;
            }
            ExchangeMessage::Sums(sums) => {
                one.walk.read_sums(&*context.store, &mut self.own_sums);
                self.sums.spend(self.own_sums.len());
                if !one.walk.compare(&self.own_sums, sums.iter()) {
                    return self.fail_catch_up(context, handle);
                }
            }
            ExchangeMessage::Keys { next, keys } if one.walk.range.is_some() => {
                if !self.on_catch_up_keys(context, handle, next, keys) {
                    return self.fail_catch_up(context, handle);
                }
            }
            _ => return self.fail_catch_up(context, handle),
        }
        self.advance_catch_up(context, handle);
    }

    /// Handles a batch timeout: the peer's disk may be busy with other batches or with clients. Returns false if the
    /// request that timed out was not for a batch.
    fn ask_for_batch_again(&mut self, context: &mut EventContext<'_>, handle: Handle) -> bool {
        let one = self.catch_ups.get(handle).expect("it is in flight");
        let CatchUpStep::Batches(from) = one.step else { return false };
        one.tries += 1;
        if one.tries > one.batch_timeouts(GIVING_TIMEOUTS) {
            // The walk may still succeed.
            return self.end_batches(handle);
        }
        let partition = one.task.expect("it has a task").partition;
        let has = context.store.key_count(partition);
        self.ask_catch_up(context, handle, &ExchangeMessage::RecordsRead { from, has });
        true
    }

    /// Stops requesting batches; an outstanding one counts as a late reply. Returns false if that phase was already
    /// over.
    fn end_batches(&mut self, handle: Handle) -> bool {
        let one = self.catch_ups.get(handle).expect("it is in flight");
        let CatchUpStep::Batches(_) = one.step else { return false };
        one.step = CatchUpStep::Taking;
        one.awaits = false;
        one.tries = 0;
        self.task_timers.clear(handle.slot());
        true
    }

    /// Handles the completed write of a batch. If the store did not accept all of it, the walk fetches the rest.
    pub(crate) fn on_records_taken(&mut self, context: &mut EventContext<'_>, token: StoreToken, is_taken: bool) {
        let (partition, bytes) = context.common.taking.end(token);
        if is_taken {
            context.common.counters.batches_taken += 1;
            context.common.counters.batch_bytes_taken += bytes as u64;
        }
        let is_of = |one: &CatchUp| one.task.is_some_and(|task| task.partition == partition);
        for slot in 0..self.catch_ups.slots() {
            if let Some(handle) = self.catch_ups.at(slot)
                && !is_taken
                && self.catch_ups.get(handle).is_some_and(|one| is_of(one))
            {
                self.end_batches(handle);
            }
        }
        self.advance_catch_ups(context, |one| is_of(one) || one.waits_for_room());
        self.begin_catch_ups(context);
    }

    /// Handles the peer's keys of a range. Returns false if the reply is invalid.
    fn on_catch_up_keys(
        &mut self,
        context: &mut EventContext<'_>,
        handle: Handle,
        next: Option<u64>,
        keys: KeyList<'_>,
    ) -> bool {
        let one = self.catch_ups.get(handle).expect("it is in flight");
        let partition = one.task.expect("it has a task").partition;
        let Some(told) = one.walk.told(next, keys) else {
            context.common.counters.bad_messages += 1;
            return false;
        };
        let from = one.missing.len();
        let mut count = 0;
        for (hash, view) in keys.iter() {
            view.copy_to(&mut self.other);
            if !has(&*context.store, partition, hash, &self.other) {
                one.missing.push((hash, self.other.clone()));
            }
            count += 1;
        }
        one.walk.pass(*told.end());
        self.keys.spend(count);
        context.common.counters.exchange_keys += count as u64;
        self.ask_for_missing(context, handle, from);
        true
    }

    /// Requests the objects in `missing`, starting at index `from`.
    fn ask_for_missing(&mut self, context: &mut EventContext<'_>, handle: Handle, from: usize) {
        let one = self.catch_ups.get(handle).expect("it is in flight");
        one.asked_us = context.now.steady_us;
        let mut missing: Vec<u128> = one.missing[from..].iter().map(|(hash, _)| *hash).collect();
        if missing.is_empty() {
            return;
        }
        missing.sort_unstable();
        let CatchUpTask { partition, peer, .. } = one.task.expect("it has a task");
        self.wanted.clear();
        missing.into_iter().for_each(|hash| write_hash(hash, &mut self.wanted));
        let wanted = Message::Exchange(ExchangeMessage::Wanted(HashList::written(&self.wanted)));
        let message = context.write_message(partition, handle.request(), &wanted);
        context.send(peer, partition, &message);
    }

    fn end_catch_up(&mut self, context: &mut EventContext<'_>, handle: Handle) {
        let one = self.catch_ups.get(handle).expect("it is in flight");
        let task = one.task.take().expect("it has a task");
        let is_same = one.is_same;
        self.release_catch_up(handle);
        context.with_rebalancer(|rebalancer, context| rebalancer.on_caught_up(context, task, is_same));
        self.begin_catch_ups(context);
    }

    fn fail_catch_up(&mut self, context: &mut EventContext<'_>, handle: Handle) {
        let task = self.catch_ups.get(handle).and_then(|one| one.task.take()).expect("it has a task");
        context.common.counters.errands_failed += 1;
        self.release_catch_up(handle);
        context.with_rebalancer(|rebalancer, context| rebalancer.on_failed(context, task));
    }

    fn release_catch_up(&mut self, handle: Handle) {
        self.task_timers.clear(handle.slot());
        self.catch_ups.release(handle);
    }

    /// Fails the tasks whose peer is unreachable.
    pub(super) fn on_catch_ups_unreachable(&mut self, context: &mut EventContext<'_>, node: NodeId) {
        for slot in 0..self.catch_ups.slots() {
            let Some(handle) = self.catch_ups.at(slot) else { continue };
            let is_with = |one: &mut CatchUp| one.task.is_some_and(|task| task.peer == node);
            if self.catch_ups.get(handle).is_some_and(is_with) {
                self.fail_catch_up(context, handle);
            }
        }
    }

    /// Fails all tasks: the store has lost data that it appeared to have, so earlier comparisons are void.
    pub(crate) fn on_store_failed(&mut self, context: &mut EventContext<'_>) {
        for slot in 0..self.catch_ups.slots() {
            if let Some(handle) = self.catch_ups.at(slot) {
                self.fail_catch_up(context, handle);
            }
        }
        context.common.rebalancer.on_store_failed();
    }
}
