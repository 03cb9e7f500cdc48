//! Active anti-entropy: two owners of a partition compare what they have, and each gets what it lacks.
//!
//! ```text
//! asker                                         other owner
//! root at a cut                    ──────────►  equal: the end
//! sums of differing nodes          ◄─────────►  64 below each, level by level
//! keys of differing leaves         ◄─────────►  with their versions, message by message
//! objects that the other lacks     ──────────►  merged there, as repairs
//! hashes of what it lacks itself   ──────────►  objects come back, as repairs
//! ```
//!
//! Trees are compared at a *cut*: without what was stamped in the last epochs, which may still be on its way. So two healthy
//! owners under load compare equal. Versions are compared as they are: what comes of it are merges, so that nothing is ever
//! removed that was not seen, and findings that are out of date do no harm.
//!
//! What a node needs before it counts as having all of a partition, or none, is more than that: see `catch_up`.
//!
//! `schedule` says which two owners are compared next, `comparison` follows one tree, `answers` is the other side, `supply` sends
//! objects, `batches` sends the records of a disk, `damage` asks for the objects of damaged records. All of it is bounded,
//! by a [`Budget`] or by how much is under way.
//!
//! Invariant: an exchange that has ended has left each side what the other lacked of the keys that differed, or said that it
//! failed; a hint is never forgotten because of one (rule S5).

use annulus_object::Clock;

use crate::base::budget::Budget;
use crate::base::ids::{NodeId, PartitionId, StoreToken};
use crate::base::limits::Limits;
use crate::base::mutation::{Mutation, mutated};
use crate::base::slab::{Handle, Kind, Slab};
use crate::base::timers::Timers;
use crate::data_plane::event::Now;
use crate::data_plane::event_context::EventContext;
use crate::data_plane::message::{
    ExchangeMessage, ExchangeRefusal, HashList, Header, KeyList, Message, SumList, write_hash, write_key,
};
use crate::data_plane::store::Versions;

mod answers;
mod batches;
mod catch_up;
mod comparison;
mod damage;
mod schedule;
mod supply;

pub(crate) use answers::cut_of;
use answers::{Answers, refusal, refuse};
use batches::Batches;
pub(crate) use batches::Taking;
use catch_up::CatchUp;
use comparison::{Comparison, has_more, lacks};
use damage::DamageRepair;
pub(crate) use schedule::DirtyPairs;
use schedule::Schedule;
use supply::Supply;

/// A cut is so many epochs before that of now: what was stamped up to it has had a whole epoch to arrive.
const CUT_LAG: u64 = 2;

/// The epoch of now.
pub(crate) fn epoch_of(now: Now, limits: &Limits) -> u64 {
    now.unix_ms >> limits.exchange_epoch_bits
}

/// The last clock that counts at a cut.
pub(crate) fn end_of(cut: u64, limits: &Limits) -> Clock {
    let next_ms = (cut + 1).saturating_mul(1 << limits.exchange_epoch_bits);
    Clock::from_raw(Clock::from_unix_ms(next_ms, 0).raw().saturating_sub(1)).expect("it is below a clock")
}

/// The cut itself, unless a deliberate bug compares at no cut.
fn cut_in_use(cut: u64) -> u64 {
    if mutated(Mutation::ExchangeIgnoresCut) { u64::MAX } else { cut }
}

/// Whether this node had deletes in its tree that are at or below its floor: some may have come late.
pub(crate) fn leaves_out(turn: &mut EventContext<'_>, partition: PartitionId) -> bool {
    let floor = turn.store.floor(partition);
    floor > Clock::ZERO && turn.store.leave_out(partition, floor)
}

/// Whether this replica has acknowledged a version up to a clock that its tree lacks. Its root then proves nothing: the hint that
/// brought the version may be dropped already, so that no hint watermark protects it either (rule F9).
pub(crate) fn has_unwritten(turn: &EventContext<'_>, partition: PartitionId, up_to: Clock) -> bool {
    turn.store.has_unwritten(partition, up_to) && !mutated(Mutation::FloorOverUnwritten)
}

/// All exchanges of a core.
pub(crate) struct Exchanges {
    schedule: Schedule,
    comparisons: Slab<Comparison>,
    timers: Timers,
    catch_ups: Slab<CatchUp>,
    task_timers: Timers,
    answers: Answers,
    supply: Supply,
    batches: Batches,
    damage: DamageRepair,
    sums: Budget,
    keys: Budget,
    /// Scratch.
    own_sums: Vec<u64>,
    own_keys: Vec<(u128, Versions)>,
    other: Versions,
    wanted: Vec<u8>,
    lacking: Vec<u128>,
    gone: Vec<u8>,
}

impl Exchanges {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self {
            schedule: Schedule::default(),
            comparisons: Slab::new(Kind::Exchange, limits.exchanges_max),
            timers: Timers::new(),
            catch_ups: Slab::new(Kind::CatchUp, limits.errands_max),
            task_timers: Timers::new(),
            answers: Answers::default(),
            supply: Supply::new(limits),
            batches: Batches::new(limits),
            damage: DamageRepair::default(),
            sums: Budget::new(limits.exchange_sums_per_second),
            keys: Budget::new(limits.exchange_keys_per_second),
            own_sums: Vec::new(),
            own_keys: Vec::new(),
            other: Versions::default(),
            wanted: Vec::new(),
            lacking: Vec::new(),
            gone: Vec::new(),
        }
    }

    /// Exchanges that were begun and have not ended.
    pub(crate) fn len(&self) -> usize {
        self.comparisons.len() + self.catch_ups.len()
    }

    /// Whether nothing is compared and no object waits to be sent.
    pub(crate) fn is_idle(&self) -> bool {
        self.len() == 0 && self.supply.is_idle() && self.batches.is_idle()
    }

    /// Time has passed: what was not answered has failed, what waited goes on, and the next pairs begin.
    pub(crate) fn on_tick(&mut self, turn: &mut EventContext<'_>) {
        let limits = &turn.common.limits;
        let (epoch, bits) = (epoch_of(turn.now, limits), limits.exchange_epoch_bits);
        turn.store.open_epoch(epoch, bits);
        while let Some(slot) = self.timers.pop_due(turn.now.steady_us) {
            if let Some(handle) = self.comparisons.at(slot) {
                self.fail(turn, handle);
            }
        }
        self.supply.go_on(turn);
        self.on_catch_ups_tick(turn);
        self.damage.on_tick(turn);
        for slot in 0..self.comparisons.slots() {
            let Some(handle) = self.comparisons.at(slot) else { continue };
            if self.comparisons.get(handle).is_some_and(|comparison| comparison.waits) {
                self.go_on(turn, handle);
            }
        }
        while self.comparisons.len() < turn.common.limits.exchanges_max && self.sums.has_any(turn.now) {
            if !self.begin(turn) {
                break;
            }
        }
    }

    /// Begins the next exchange; false where none is due.
    fn begin(&mut self, turn: &mut EventContext<'_>) -> bool {
        let mut dirty = std::mem::take(&mut turn.common.dirty);
        let is_owner = |partition, node: NodeId| turn.routes.owners(partition).contains(&node);
        let worth = |partition, node| is_owner(partition, node) && is_owner(partition, turn.common.node);
        let may_begin = |pair: (PartitionId, NodeId)| turn.is_usable(pair.1) && !self.are_compared(pair);
        let known = dirty.take(turn.now, worth, may_begin);
        turn.common.dirty = dirty;
        let next = known.or_else(|| self.schedule.next(turn));
        let Some(pair) = next else { return false };
        if known.is_none() && self.are_compared(pair) {
            return true;
        }
        self.start(turn, pair, known.is_some());
        true
    }

    fn start(&mut self, turn: &mut EventContext<'_>, pair: (PartitionId, NodeId), is_dirty: bool) {
        let handle = self.comparisons.claim().expect("there is room for one");
        let cut = cut_of(epoch_of(turn.now, &turn.common.limits));
        let comparison = self.comparisons.get(handle).expect("claimed just now");
        comparison.start(pair, cut, is_dirty);
        assert!(pair.1 != turn.common.node, "an owner is compared with another");
        turn.common.counters.exchanges += 1;
        turn.common.counters.exchanges_of_dirty += u64::from(is_dirty);
        self.ask_root(turn, handle);
    }

    /// Whether an exchange of a pair is under way.
    fn are_compared(&self, (partition, node): (PartitionId, NodeId)) -> bool {
        self.comparisons.iter().any(|comparison| (comparison.partition, comparison.peer) == (partition, Some(node)))
    }

    fn ask_root(&mut self, turn: &mut EventContext<'_>, handle: Handle) {
        let comparison = self.comparisons.get(handle).expect("it is under way");
        let (partition, cut) = (comparison.partition, comparison.cut);
        let root = turn.store.root_at(partition, cut_in_use(cut));
        let floor = if turn.routes.knows_ends() { turn.store.floor(partition) } else { Clock::ZERO };
        self.sums.spend(1);
        self.ask(turn, handle, &ExchangeMessage::RootRead { cut, root, floor });
    }

    fn ask(&mut self, turn: &mut EventContext<'_>, handle: Handle, question: &ExchangeMessage<'_>) {
        // What was asked before and is answered twice is no answer to this.
        let handle = self.comparisons.renew(handle);
        let comparison = self.comparisons.get(handle).expect("it is under way");
        comparison.waits = false;
        let (partition, peer) = (comparison.partition, comparison.peer.expect("every exchange has another side"));
        let message = turn.write_message(partition, handle.request(), &Message::Exchange(*question));
        turn.send(peer, partition, &message);
        self.timers.set(handle.slot(), turn.now.steady_us + turn.common.limits.exchange_timeout_us);
    }

    /// The next step of an exchange, if there is something left to spend on it.
    fn go_on(&mut self, turn: &mut EventContext<'_>, handle: Handle) {
        let limits = &turn.common.limits;
        let has_room = self.supply.has_room(limits, 2 * limits.exchange_keys_per_message);
        let may_go_on = self.sums.has_any(turn.now) && self.keys.has_any(turn.now) && has_room;
        let comparison = self.comparisons.get(handle).expect("it is under way");
        if !may_go_on {
            comparison.waits = true;
            self.timers.clear(handle.slot());
            return;
        }
        let mut nodes = std::mem::take(&mut self.wanted);
        if let Some(question) = comparison.question(&mut nodes) {
            self.ask(turn, handle, &question);
        } else {
            turn.common.counters.exchanges_differing += 1;
            let pair = (comparison.partition, comparison.peer.expect("every exchange has another side"));
            turn.note_pair(pair, |fact| {
                fact.exchanges += 1;
                fact.differing += 1;
            });
            self.end(handle);
        }
        self.wanted = nodes;
    }

    /// Another owner asks, and this core is the other side.
    pub(crate) fn on_question(
        &mut self,
        turn: &mut EventContext<'_>,
        (from, asked): (NodeId, &Header),
        question: &ExchangeMessage<'_>,
    ) {
        match *question {
            ExchangeMessage::Wanted(hashes) => {
                if turn.concerns(asked.partition, from) {
                    self.supply.add(turn, (from, asked.partition), hashes.iter());
                }
                return;
            }
            ExchangeMessage::Gone { floor, keys } => {
                let is_known =
                    turn.is_complete_replica(asked.partition, from) && floor >= turn.store.floor(asked.partition);
                for (hash, left) in keys.iter().filter(|_| is_known) {
                    left.copy_to(&mut self.other);
                    turn.store.bury(asked.partition, hash, floor, &self.other);
                }
                return;
            }
            ExchangeMessage::Offer { round } => {
                turn.with_custody(|rebalancer, turn| rebalancer.on_offer(turn, (from, asked), round));
                return self.begin_catch_ups(turn);
            }
            ExchangeMessage::Promise { round } => {
                if asked.session == turn.common.session || mutated(Mutation::StaleReplyAccepted) {
                    turn.with_custody(|rebalancer, turn| rebalancer.on_promise(turn, (asked.partition, from), round));
                }
                return;
            }
            _ => {}
        }
        if let Some(why) = refusal(turn, (from, asked), question) {
            if why == ExchangeRefusal::Floor {
                turn.compare_soon(asked.partition, from);
            }
            return refuse(turn, (from, asked), why);
        }
        if let ExchangeMessage::RecordsRead { from: place, .. } = *question {
            return self.batches.add(turn, (from, asked), place);
        }
        let (sums, keys) = self.answers.answer(turn, (from, asked), question);
        self.sums.spend(sums);
        self.keys.spend(keys);
    }

    /// The other side of an exchange has answered.
    pub(crate) fn on_answer(
        &mut self,
        turn: &mut EventContext<'_>,
        handle: Handle,
        from: NodeId,
        answer: &ExchangeMessage<'_>,
    ) {
        let Some(comparison) = self.comparisons.get(handle).filter(|comparison| comparison.peer == Some(from)) else {
            turn.common.counters.late_replies += 1;
            return;
        };
        self.timers.clear(handle.slot());
        match *answer {
            ExchangeMessage::Equal if !comparison.differs => {
                turn.common.counters.exchanges_equal += 1;
                let (partition, cut, bits) =
                    (comparison.partition, comparison.cut, turn.common.limits.exchange_epoch_bits);
                let now_ms = turn.now.unix_ms;
                turn.note_pair((partition, from), |fact| fact.note_equal(cut, bits, now_ms));
                self.end(handle);
            }
            ExchangeMessage::Differs { .. } if !comparison.differs && leaves_out(turn, comparison.partition) => {
                self.ask_root(turn, handle);
            }
            ExchangeMessage::Differs { leaf_bits, is_level } if !comparison.differs => {
                comparison.is_level = is_level;
                let own = turn.store.leaf_bits_at(comparison.partition, cut_in_use(comparison.cut));
                comparison.descend(own.min(u32::from(leaf_bits)));
                self.go_on(turn, handle);
            }
            ExchangeMessage::Sums(sums) => self.on_sums(turn, handle, sums),
            ExchangeMessage::Keys { next, keys } if comparison.range.is_some() => {
                self.on_keys(turn, handle, next, keys);
            }
            ExchangeMessage::Refused { why: ExchangeRefusal::Behind, epoch } if !comparison.is_retried => {
                // Its clock decides: where nothing is open any more, the trees are those of the moment.
                comparison.is_retried = true;
                comparison.cut = comparison.cut.min(cut_of(epoch));
                self.ask_root(turn, handle);
            }
            ExchangeMessage::Refused { why: ExchangeRefusal::Floor, .. } => self.end(handle),
            _ => self.fail(turn, handle),
        }
    }

    fn on_sums(&mut self, turn: &mut EventContext<'_>, handle: Handle, others: SumList<'_>) {
        let comparison = self.comparisons.get(handle).expect("it is under way");
        comparison.read_sums(&*turn.store, &mut self.own_sums);
        self.sums.spend(self.own_sums.len());
        if comparison.compare(&self.own_sums, others.iter()) {
            self.go_on(turn, handle);
        } else {
            self.fail(turn, handle);
        }
    }

    fn on_keys(&mut self, turn: &mut EventContext<'_>, handle: Handle, next: Option<u64>, keys: KeyList<'_>) {
        let comparison = self.comparisons.get(handle).expect("it is under way");
        let partition = comparison.partition;
        let Some(told) = comparison.told(next, keys) else {
            turn.common.counters.bad_messages += 1;
            self.fail(turn, handle);
            return;
        };
        self.own_keys.clear();
        let (own, max) = (&mut self.own_keys, turn.common.limits.exchange_keys_per_message);
        let own_next = turn.store.visit_versions(partition, told.clone(), max, &mut |hash, versions| {
            own.push((hash, versions.clone()));
        });
        debug_assert!(own.is_sorted_by(|one, next| one.0 < next.0), "keys are compared in the order of their hashes");
        // What the other side told of beyond the last own key is asked for again.
        let end = own_next.map_or(*told.end(), |next| next - 1);
        assert!(told.contains(&end), "an exchange goes on, and compares only what both have told");
        comparison.pass(end);
        if mutated(Mutation::ExchangeFirstKeysOnly) {
            comparison.skip_range();
        }
        let peer = comparison.peer.expect("every exchange has another side");
        let (floor, is_level) = (turn.store.floor(partition), comparison.is_level);
        self.join(turn, (partition, end), (floor, is_level), keys);
        // Older members do not know of floors.
        if !self.gone.is_empty() && turn.routes.knows_ends() {
            let gone = ExchangeMessage::Gone { floor, keys: KeyList::written(&self.gone) };
            let message = turn.write_message(partition, handle.request(), &Message::Exchange(gone));
            turn.send(peer, partition, &message);
        }
        if !self.wanted.is_empty() && !mutated(Mutation::ExchangeOneWay) {
            let wanted = ExchangeMessage::Wanted(HashList::written(&self.wanted));
            let message = turn.write_message(partition, handle.request(), &Message::Exchange(wanted));
            turn.send(peer, partition, &message);
        }
        self.supply.add(turn, (peer, partition), self.lacking.iter().copied());
        self.go_on(turn, handle);
    }

    /// Compares own keys and another's up to `end`: what this node wants, and what the other lacks.
    ///
    /// Up to this node's floor what is not here is over, and so is what the other has not whose floor is the same.
    fn join(
        &mut self,
        turn: &mut EventContext<'_>,
        (partition, end): (PartitionId, u64),
        (floor, is_level): (Clock, bool),
        keys: KeyList<'_>,
    ) {
        self.wanted.clear();
        self.gone.clear();
        self.lacking.clear();
        let nothing = Versions::default();
        let mut own = self.own_keys.iter().peekable();
        let mut others = keys.iter().filter(|(hash, _)| (hash >> 64) as u64 <= end).peekable();
        let mut count = 0;
        loop {
            let hashes = (own.peek().map(|(hash, _)| *hash), others.peek().map(|(hash, _)| *hash));
            let first = hashes.0.into_iter().chain(hashes.1).min();
            let Some(hash) = first else { break };
            let ours = own.next_if(|(own, _)| *own == hash).map_or(&nothing, |(_, versions)| versions);
            match others.next_if(|(other, _)| *other == hash) {
                Some((_, view)) => view.copy_to(&mut self.other),
                None => self.other.clear(),
            }
            if has_more(&self.other, ours, floor) {
                write_key(hash, ours, &mut self.gone);
            }
            let is_over = is_level && has_more(ours, &self.other, floor);
            if is_over {
                turn.store.bury(partition, hash, floor, &self.other);
            }
            let (own_lacks, other_lacks) = lacks(ours, &self.other, floor);
            if own_lacks {
                write_hash(hash, &mut self.wanted);
            }
            if other_lacks && !is_over {
                self.lacking.push(hash);
            }
            count += 1;
        }
        self.keys.spend(count);
        turn.common.counters.exchange_keys += count as u64;
    }

    /// An object that another owner lacks was read.
    pub(crate) fn on_loaded(
        &mut self,
        turn: &mut EventContext<'_>,
        handle: Handle,
        key: (&[u8], u128),
        object: Option<&[u8]>,
    ) {
        self.supply.on_loaded(turn, handle, key, object);
    }

    /// Records that another node has asked for were read.
    pub(crate) fn on_records_read(
        &mut self,
        turn: &mut EventContext<'_>,
        token: StoreToken,
        (records, next): (Option<&[u8]>, Option<u64>),
    ) {
        self.batches.on_read(turn, token, records, next);
    }

    /// A node will not answer.
    pub(crate) fn on_unreachable(&mut self, turn: &mut EventContext<'_>, node: NodeId) {
        self.supply.on_unreachable(node);
        self.batches.on_unreachable(node);
        self.on_catch_ups_unreachable(turn, node);
        for slot in 0..self.comparisons.slots() {
            let Some(handle) = self.comparisons.at(slot) else { continue };
            if self.comparisons.get(handle).is_some_and(|comparison| comparison.peer == Some(node)) {
                self.fail(turn, handle);
            }
        }
    }

    /// Not compared to the end; a pair that is known to differ comes up again.
    fn fail(&mut self, turn: &mut EventContext<'_>, handle: Handle) {
        turn.common.counters.exchanges_failed += 1;
        let comparison = self.comparisons.get(handle).expect("it is under way");
        let pair = (comparison.partition, comparison.peer.expect("every exchange has another side"));
        turn.note_pair(pair, |fact| fact.failed += 1);
        if comparison.is_dirty {
            let has_room = turn.common.dirty.bring_back(&turn.common.limits, turn.now, pair);
            turn.common.counters.dirty_dropped += u64::from(!has_room);
        }
        self.end(handle);
    }

    fn end(&mut self, handle: Handle) {
        self.timers.clear(handle.slot());
        self.comparisons.release(handle);
    }
}
