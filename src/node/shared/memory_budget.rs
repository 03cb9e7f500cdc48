//! The node's working memory: one budget for the values and pages that commands load, and for their replies. It is a weighted
//! semaphore whose waiters are served round-robin by client.
//!
//! ```text
//! request ─▶ Reservation, while the command runs ─▶ unread bytes, until the client has taken the reply
//! ```
//!
//! Both kinds of bytes become free without a further grant. Replies that wait for other replies do not, so they count with the
//! stored data. That only lowers the capacity, which has a floor. While they exceed the capacity, a grant also waits for
//! the earlier reads of multi-key commands, which hold no memory yet. Otherwise one slow key would let the other keys of all
//! MGETs fill the node.
//!
//! Invariant: the first waiter gets its grant at the latest when the running commands have ended and clients have read.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard};

use super::page_budget;
use super::request_budget::RequestBudget;
use crate::config::Config;

/// A full node still has this share of `memory-limit` as working memory, and at least these bytes.
const FLOOR_SHARE: usize = 32;
const FLOOR_BYTES_MIN: usize = 16 << 20;
/// One command may take this much under any `memory-limit`.
const COMMAND_BYTES_MIN: usize = 192 << 20;
/// Commands that take less than this share of the read caches never get their memory.
const CACHE_SHARE: usize = 4;
/// Requests up to this share of the capacity overtake the waiters.
const SMALL_SHARE: usize = 64;
/// After this time the first waiter no longer waits for running commands, which may themselves wait for another node.
const OVERDUE_US: u64 = 10_000_000;
/// How long a node that is full of parts grants memory before it waits for their reads again.
const GRANT_PERIOD_US: u64 = 20_000;

/// The place of a waiter among those of its client. Replies leave in order, so serving a later command first would
/// only hold memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Place {
    /// Before all clients: the command holds the values of its other keys already.
    First,
    /// A command with this reply slot.
    Slot(u32),
    /// A part of the multi-key command with this number.
    PartOf(u32),
}

/// A request that waits for memory.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MemoryRequest {
    pub(crate) client: u64,
    pub(crate) place: Place,
    pub(crate) core: u16,
    /// The core's number for it.
    pub(crate) ticket: u32,
    pub(crate) bytes: usize,
}

#[derive(Debug, Default)]
struct ClientRequests {
    by_place: BTreeMap<Place, VecDeque<MemoryRequest>>,
    /// The order in which its multi-key commands began to wait. Their own numbers are reused in any order.
    ranks: BTreeMap<u32, u32>,
}

#[derive(Debug, Default)]
struct Queue {
    order: VecDeque<u64>,
    clients: BTreeMap<u64, ClientRequests>,
    /// Since when the first waiter has been the first.
    first_since_us: u64,
    /// The grants that their cores have not taken yet.
    granted: Vec<(MemoryRequest, Reservation)>,
    /// By core: when its oldest read for a multi-key command began. See [`MemoryBudget::note_oldest_part`].
    oldest_parts_us: BTreeMap<u16, u64>,
    /// A node that is full of parts grants until then, and again once the reads that began before then have ended.
    grants_until_us: u64,
}

impl Queue {
    fn push(&mut self, request: MemoryRequest) {
        let client = self.clients.entry(request.client).or_insert_with(|| {
            self.order.push_back(request.client);
            ClientRequests::default()
        });
        let next_rank = client.ranks.len() as u32;
        let place = match request.place {
            Place::PartOf(command) => Place::PartOf(*client.ranks.entry(command).or_insert(next_rank)),
            Place::First => {
                self.order.retain(|other| *other != request.client);
                self.order.push_front(request.client);
                Place::First
            }
            slot @ Place::Slot(_) => slot,
        };
        client.by_place.entry(place).or_default().push_back(request);
    }

    /// Whether a node that is full of parts has to wait for their reads. If not, it may begin a period of grants.
    fn awaits_parts(&mut self, now_us: u64) -> bool {
        if now_us < self.grants_until_us {
            return false;
        }
        let has_earlier_read = self.oldest_parts_us.values().any(|began_us| *began_us < self.grants_until_us);
        if !has_earlier_read {
            self.grants_until_us = now_us + GRANT_PERIOD_US;
        }
        has_earlier_read
    }

    /// Takes the first waiter. A client keeps its turn for all parts of a command.
    fn pop_if(&mut self, is_granted: impl FnOnce(usize) -> bool) -> Option<MemoryRequest> {
        let client = self.clients.get_mut(self.order.front()?)?;
        let mut parts = client.by_place.first_entry()?;
        let request = parts.get_mut().pop_front_if(|first| is_granted(first.bytes))?;
        if parts.get().is_empty() {
            parts.remove();
            self.order.pop_front();
            match client.by_place.is_empty() {
                true => drop(self.clients.remove(&request.client)),
                false => self.order.push_back(request.client),
            }
        }
        Some(request)
    }
}

#[derive(Debug)]
pub(crate) struct MemoryBudget {
    limit_bytes: AtomicUsize,
    floor_bytes: AtomicUsize,
    command_bytes_max: usize,
    /// The size of the larger cache: that of records, or that of pages.
    cache_bytes: AtomicUsize,
    /// All other memory that counts against the limit.
    pub(crate) stored: Sum,
    /// The part of `stored` that multi-key commands hold while they wait for their other keys.
    pub(crate) gathered: Sum,
    /// The replies that wait only for their clients.
    pub(crate) unread: Sum,
    /// The large requests in flight. They lower the capacity, as stored data does.
    pub(crate) requests: Arc<RequestBudget>,
    reserved: Sum,
    /// The number of reservations that are not small.
    large: Sum,
    /// By how much the last of those has exceeded the capacity. Small requests have their room above that.
    excess_bytes: AtomicUsize,
    has_waiters: AtomicBool,
    queue: Mutex<Queue>,
}

/// A sum to which all cores contribute.
#[derive(Debug, Default)]
pub(crate) struct Sum(AtomicUsize);

impl Sum {
    pub(crate) fn total(&self) -> usize {
        self.0.load(Relaxed)
    }

    /// Replaces one `share` of it.
    #[inline]
    pub(crate) fn update(&self, share: &mut usize, bytes: usize) {
        if *share != bytes {
            self.0.fetch_add(bytes.wrapping_sub(std::mem::replace(share, bytes)), Relaxed);
        }
    }
}

impl MemoryBudget {
    pub(crate) fn of(config: &Config) -> Arc<Self> {
        Self::new(config.memory_limit_bytes as usize, config.cache_bytes as usize)
    }

    fn new(limit_bytes: usize, cache_bytes: usize) -> Arc<Self> {
        Arc::new(Self {
            limit_bytes: limit_bytes.into(),
            floor_bytes: (limit_bytes / FLOOR_SHARE).max(FLOOR_BYTES_MIN).into(),
            command_bytes_max: limit_bytes.saturating_sub(cache_bytes).max(COMMAND_BYTES_MIN),
            cache_bytes: cache_bytes.max(limit_bytes / page_budget::MEMORY_SHARE as usize).into(),
            stored: Sum::default(),
            gathered: Sum::default(),
            unread: Sum::default(),
            requests: RequestBudget::new(limit_bytes),
            reserved: Sum::default(),
            large: Sum::default(),
            excess_bytes: AtomicUsize::new(0),
            has_waiters: AtomicBool::new(false),
            queue: Mutex::default(),
        })
    }

    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn set_capacity(&self, bytes: usize) {
        self.limit_bytes.store(0, Relaxed);
        self.floor_bytes.store(bytes, Relaxed);
    }

    /// Also lets commands take the memory of the caches as soon as they exceed a budget.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn set_request_capacity(&self, bytes: usize) {
        self.requests.set_capacity(bytes);
        self.cache_bytes.store(0, Relaxed);
    }

    /// Half of the free memory. The other half keeps room for writes.
    pub(crate) fn capacity(&self) -> usize {
        let taken_bytes = self.stored.total() + self.requests.reserved_bytes();
        (self.limit_bytes.load(Relaxed).saturating_sub(taken_bytes) / 2).max(self.floor_bytes.load(Relaxed))
    }

    /// A command that needs more can never fit, and is refused.
    pub(crate) fn command_bytes_max(&self) -> usize {
        self.command_bytes_max
    }

    pub(crate) fn reserved_bytes(&self) -> usize {
        self.reserved.total()
    }

    /// All memory that the node has counted or reserved.
    #[cfg(feature = "testing")]
    pub(crate) fn accounted_bytes(&self) -> usize {
        self.stored.total() + self.requests.reserved_bytes() + self.unread.total() + self.reserved.total()
    }

    /// Whether the running commands need the memory of the read caches: they are far beyond their budgets, or take the node beyond
    /// its limit. The caller adds the `unreserved_bytes` of a write that has no reservation.
    #[inline]
    pub(crate) fn needs_cache_memory(&self, unreserved_bytes: usize) -> bool {
        let request_bytes = self.requests.reserved_bytes() + unreserved_bytes;
        let working_bytes = self.reserved_bytes() + self.gathered.total();
        let least_bytes = self.cache_bytes.load(Relaxed) / CACHE_SHARE;
        if request_bytes + working_bytes <= least_bytes {
            return false;
        }
        let excess_bytes = request_bytes.saturating_sub(self.requests.capacity_bytes())
            + working_bytes.saturating_sub(self.capacity());
        excess_bytes > least_bytes
            || self.stored.total() + request_bytes + working_bytes > self.limit_bytes.load(Relaxed)
    }

    pub(crate) fn has_waiters(&self) -> bool {
        self.has_waiters.load(Relaxed)
    }

    /// Whether the unread replies alone exceed the capacity.
    fn is_full_of_replies(&self) -> bool {
        self.unread.total() > self.capacity()
    }

    /// Whether the values that multi-key commands hold exceed the capacity.
    pub(crate) fn is_full_of_parts(&self) -> bool {
        self.gathered.total() > self.capacity()
    }

    /// Records when a core's oldest read for a multi-key command began. Each core does so while the node is full of parts.
    pub(crate) fn note_oldest_part(&self, core: u16, began_us: Option<u64>) {
        self.queue().oldest_parts_us.insert(core, began_us.unwrap_or(u64::MAX));
    }

    /// Whether clients that do not read have to give way: commands wait for them, or their replies keep growing.
    pub(crate) fn needs_eviction(&self) -> bool {
        self.is_full_of_replies() && self.has_waiters()
            || self.unread.total() > 2 * self.capacity() + self.excess_bytes.load(Relaxed)
    }

    fn is_small(&self, bytes: usize) -> bool {
        bytes <= self.capacity() / SMALL_SHARE
    }

    /// By how much the capacity is exceeded if a reservation grows to `bytes`.
    fn excess(&self, own: &Reservation, bytes: usize) -> usize {
        (self.reserved_bytes() - own.bytes + bytes + self.unread.total()).saturating_sub(self.capacity())
    }

    /// Whether a new large request has to queue. Otherwise the fastest key of many MGETs would fill the memory, one reply after
    /// the other. In the queue the keys take turns.
    fn must_queue(&self, own: &Reservation, bytes: usize) -> bool {
        self.has_waiters()
            || self.is_full_of_parts()
            || !self.is_small(self.gathered.total()) && self.excess(own, bytes) > 0
    }

    /// Whether a reservation may grow to `bytes`. A large one that does not fit is granted while no other large one exists.
    fn admits(&self, own: &Reservation, bytes: usize, overtakes: bool) -> bool {
        let excess = self.excess(own, bytes);
        if excess > 0 && overtakes {
            return excess <= self.excess_bytes.load(Relaxed) + self.capacity() / 2;
        }
        let is_alone = match self.is_small(bytes) {
            true => self.reserved_bytes() == own.bytes,
            false => self.large.total() == usize::from(own.is_large),
        };
        let is_granted = excess == 0 || is_alone && !self.is_full_of_replies();
        if is_granted {
            self.excess_bytes.store(excess.min(bytes), Relaxed);
        }
        is_granted
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().expect("a panic ends the process")
    }

    /// Adds a waiter, which must hold no reservation. Its core then polls [`MemoryBudget::take_grants`].
    pub(crate) fn enqueue(&self, request: MemoryRequest, now_us: u64) {
        let mut queue = self.queue();
        if !self.has_waiters.swap(true, Relaxed) {
            queue.first_since_us = now_us;
        }
        queue.push(request);
    }

    /// Grants memory to the waiters of all cores, and returns the grants of one, each with its ticket.
    pub(crate) fn take_grants(self: &Arc<Self>, core: u16, now_us: u64) -> Vec<(u32, Reservation)> {
        let mut queue = self.queue();
        let awaits_parts = self.is_full_of_parts() && queue.awaits_parts(now_us);
        loop {
            let is_overdue = now_us > queue.first_since_us + OVERDUE_US && !self.is_full_of_replies();
            let mut reservation = Reservation::empty(self);
            let is_granted = |bytes| is_overdue || !awaits_parts && self.admits(&reservation, bytes, false);
            let Some(request) = queue.pop_if(is_granted) else { break };
            reservation.set(request.bytes);
            queue.granted.push((request, reservation));
            queue.first_since_us = now_us;
        }
        self.has_waiters.store(!queue.order.is_empty(), Relaxed);
        let own = queue.granted.extract_if(.., |(request, _)| request.core == core);
        own.map(|(request, reservation)| (request.ticket, reservation)).collect()
    }
}

/// Memory that counts like stored data, until it is dropped. It lowers the capacity, but no grant waits for it.
#[derive(Debug)]
pub(crate) struct StoredBytes {
    budget: Arc<MemoryBudget>,
    bytes: usize,
}

impl StoredBytes {
    pub(crate) fn new(budget: &Arc<MemoryBudget>) -> Self {
        Self { budget: Arc::clone(budget), bytes: 0 }
    }

    pub(crate) fn set(&mut self, bytes: usize) {
        self.budget.stored.update(&mut self.bytes, bytes);
    }
}

impl Drop for StoredBytes {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// Bytes of the budget, until it is dropped.
#[derive(Debug)]
pub(crate) struct Reservation {
    budget: Arc<MemoryBudget>,
    bytes: usize,
    is_large: bool,
}

impl Reservation {
    pub(crate) fn empty(budget: &Arc<MemoryBudget>) -> Self {
        Self { budget: Arc::clone(budget), bytes: 0, is_large: false }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Makes it at least `bytes`, unless that has to wait.
    pub(crate) fn try_grow(&mut self, bytes: usize) -> bool {
        self.try_grow_as(bytes, true)
    }

    /// The same for one of many commands of a client, which overtakes no waiter however small it is.
    pub(crate) fn try_grow_in_turn(&mut self, bytes: usize) -> bool {
        self.try_grow_as(bytes, false)
    }

    fn try_grow_as(&mut self, bytes: usize, may_overtake: bool) -> bool {
        if bytes <= self.bytes {
            return true;
        }
        let budget = Arc::clone(&self.budget);
        let is_small = budget.is_small(bytes);
        // Without the lock, two cores could each take themselves for the only one. Small requests may race.
        let _queue = (!is_small).then(|| budget.queue());
        let overtakes = is_small && may_overtake;
        let is_granted =
            (overtakes || self.is_large || !budget.must_queue(self, bytes)) && budget.admits(self, bytes, overtakes);
        if is_granted {
            self.set(bytes);
        }
        is_granted
    }

    /// Changes it regardless of the capacity.
    pub(crate) fn set(&mut self, bytes: usize) {
        self.budget.reserved.update(&mut self.bytes, bytes);
        let is_large = !self.budget.is_small(bytes);
        self.budget.large.update(&mut self.is_large.into(), is_large.into());
        self.is_large = is_large;
        #[cfg(feature = "testing")]
        crate::node::telemetry::peaks::note_accounted(self.budget.accounted_bytes());
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    fn reserve(budget: &Arc<MemoryBudget>, bytes: usize) -> Option<Reservation> {
        let mut reservation = Reservation::empty(budget);
        reservation.try_grow(bytes).then_some(reservation)
    }

    fn enqueue(budget: &MemoryBudget, ticket: u32, client: u64, place: Place) {
        budget.enqueue(MemoryRequest { client, place, core: 0, ticket, bytes: 100 * MIB }, 0);
    }

    #[test]
    fn the_capacity_is_half_of_the_free_memory_and_has_a_floor() {
        let (budget, mut share) = (MemoryBudget::new(2048 * MIB, 0), 0);
        for (stored, capacity) in [(1024, 512), (4000, 64), (0, 1024)] {
            budget.stored.update(&mut share, stored * MIB);
            assert_eq!(budget.capacity(), capacity * MIB);
        }
    }

    #[test]
    fn commands_far_beyond_their_budgets_need_the_cache_memory() {
        let budget = MemoryBudget::new(256 * MIB, 64 * MIB);
        budget.stored.update(&mut 0, 64 * MIB);
        assert_eq!([80, 81].map(|mib| budget.needs_cache_memory(mib * MIB)), [false, true]);
        let _request = budget.requests.enqueue(72 * MIB, 0);
        assert!(!budget.needs_cache_memory(0));
        let _values = reserve(&budget, 69 * MIB).unwrap();
        assert!(budget.needs_cache_memory(0));
    }

    #[test]
    fn a_full_node_keeps_its_caches_unless_commands_take_much() {
        let budget = MemoryBudget::new(256 * MIB, 64 * MIB);
        budget.stored.update(&mut 0, 300 * MIB);
        assert_eq!([0, 16, 17].map(|mib| budget.needs_cache_memory(mib * MIB)), [false, false, true]);
        let without_read_cache = MemoryBudget::new(256 * MIB, 0);
        without_read_cache.stored.update(&mut 0, 300 * MIB);
        assert_eq!([8, 9].map(|mib| without_read_cache.needs_cache_memory(mib * MIB)), [false, true]);
    }

    #[test]
    fn a_request_beyond_the_capacity_runs_alone_once_clients_have_read() {
        let (budget, mut unread) = (MemoryBudget::new(256 * MIB, 0), 0);
        let first = reserve(&budget, 150 * MIB).unwrap();
        assert!(reserve(&budget, 10 * MIB).is_none());
        budget.unread.update(&mut unread, 150 * MIB);
        drop(first);
        enqueue(&budget, 0, 1, Place::Slot(0));
        assert!(budget.take_grants(0, 2 * OVERDUE_US).is_empty() && budget.needs_eviction());
        budget.unread.update(&mut unread, 0);
        assert!(reserve(&budget, 10 * MIB).is_none(), "it overtakes no waiter");
        assert!(reserve(&budget, MIB).is_some(), "a small one does");
        assert!(budget.take_grants(1, 0).is_empty());
        assert_eq!(budget.take_grants(0, 0).len(), 1);
        assert_eq!(budget.reserved_bytes(), 0);
    }

    #[test]
    fn a_request_beyond_the_capacity_queues_while_multi_key_commands_hold_replies() {
        let budget = MemoryBudget::new(128 * MIB, 0);
        budget.gathered.update(&mut 0, 40 * MIB);
        assert!(reserve(&budget, 10 * MIB).is_some() && reserve(&budget, 100 * MIB).is_none());
        enqueue(&budget, 0, 1, Place::PartOf(0));
        assert_eq!(budget.take_grants(0, 0).len(), 1);
    }

    #[test]
    fn a_node_that_is_full_of_parts_waits_for_the_earlier_reads_of_all_cores() {
        let budget = MemoryBudget::new(128 * MIB, 0);
        budget.gathered.update(&mut 0, 65 * MIB);
        assert!(reserve(&budget, 10 * MIB).is_none(), "it would fit, and its value would stay");
        let grants_at = |now_us| {
            let part = MemoryRequest { client: 1, place: Place::PartOf(0), core: 0, ticket: 0, bytes: 10 * MIB };
            budget.enqueue(part, now_us);
            budget.take_grants(0, now_us).len()
        };
        budget.note_oldest_part(0, None);
        budget.note_oldest_part(1, Some(40));
        assert_eq!([50, 60, 50 + GRANT_PERIOD_US].map(grants_at), [1, 1, 0]);
        assert!(reserve(&budget, MIB).is_some(), "a small request overtakes");
        budget.note_oldest_part(1, Some(60 + GRANT_PERIOD_US));
        assert_eq!(grants_at(70 + GRANT_PERIOD_US), 2, "later reads starve nobody");
    }

    #[test]
    fn small_and_large_requests_do_not_starve_each_other() {
        let budget = MemoryBudget::new(256 * MIB, 0);
        let mut small: Vec<_> = std::iter::from_fn(|| reserve(&budget, 2 * MIB)).collect();
        assert_eq!(small.len(), 96);
        let _large = reserve(&budget, 300 * MIB).unwrap();
        assert!(reserve(&budget, 2 * MIB).is_none());
        small.pop();
        assert!(reserve(&budget, 2 * MIB).is_some());
    }

    #[test]
    fn clients_take_turns_with_whole_commands_in_reply_order() {
        let budget = MemoryBudget::new(256 * MIB, 0);
        let waiters = [
            (1, Place::Slot(9)),
            (1, Place::Slot(8)),
            (2, Place::PartOf(5)),
            (2, Place::PartOf(4)),
            (2, Place::PartOf(5)),
        ];
        for (ticket, (client, place)) in (0..).zip(waiters) {
            enqueue(&budget, ticket, client, place);
        }
        assert_eq!(waiters.map(|_| budget.take_grants(0, 0)[0].0), [1, 2, 4, 0, 3]);
    }

    #[test]
    fn a_command_that_does_not_end_delays_others_only_for_a_time() {
        let budget = MemoryBudget::new(256 * MIB, 0);
        let _stuck = reserve(&budget, 100 * MIB).unwrap();
        enqueue(&budget, 0, 1, Place::Slot(0));
        enqueue(&budget, 1, 2, Place::Slot(0));
        assert_eq!([OVERDUE_US, OVERDUE_US + 1].map(|now_us| budget.take_grants(0, now_us).len()), [0, 1]);
    }
}
