//! The working memory of a batch of transactions. Its participants add the size of each large key before they load it. If
//! that finds no room, they load nothing more, and the coordinator gives up all locks and waits for the sum.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use crate::commands::transaction::Allowance;
use crate::node::shared::memory_budget::{MemoryBudget, Reservation};
use crate::shard::core::Core;
use crate::shard::core::reservations::REPLY_COPIES;

/// The copies of a locked key's record on a standalone node and in a cluster, and those of its pages.
const LOCAL_COPIES: usize = 2;
const REPLICATED_COPIES: usize = 4;
const PAGE_COPIES: usize = 2;
/// Keys with small values need no reservation below this sum.
const UNRESERVED_KEY_BYTES: usize = 4 << 20;
/// The copies of smaller replies and changes need none either.
const UNRESERVED_COPY_BYTES: usize = 256 << 10;

pub(super) fn allowance(core: &Core) -> Allowance {
    Allowance::of(core.node.memory_budget.command_bytes_max())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    /// Of the key with this hash.
    Record(u128),
    Pages(u128),
    /// The sum of the keys and their small values.
    Keys,
    /// The replies and the changes.
    Results,
}

#[derive(Debug, Default)]
struct Account {
    reservation: Option<Reservation>,
    parts: BTreeMap<Part, usize>,
    needed_bytes: usize,
    /// A participant was refused.
    is_short: bool,
    /// The need is a lower bound, because a fetch or a script has stopped early.
    is_open_ended: bool,
}

/// The memory that a batch lacks.
#[derive(Debug, Clone, Copy)]
pub(super) enum Shortage {
    /// It has to wait for so many bytes.
    Temporary(usize),
    TooLarge,
}

#[derive(Debug)]
struct Shared {
    large_bytes: usize,
    record_copies: usize,
    /// A batch of several transactions is split rather than exceed the budget's capacity.
    is_divisible: bool,
    budget: Arc<MemoryBudget>,
    account: Mutex<Account>,
}

/// The account of one attempt of a batch.
#[derive(Debug, Clone)]
pub(in crate::shard::execution) struct BatchMemory(Arc<Shared>);

impl BatchMemory {
    pub(super) fn new(core: &Core, transactions: usize, reservation: Option<Reservation>) -> Self {
        Self(Arc::new(Shared {
            large_bytes: core.reservations.large_bytes,
            record_copies: if core.cluster.is_standalone() { LOCAL_COPIES } else { REPLICATED_COPIES },
            is_divisible: transactions > 1,
            budget: Arc::clone(&core.node.memory_budget),
            account: Mutex::new(Account { reservation, ..Account::default() }),
        }))
    }

    fn account(&self) -> MutexGuard<'_, Account> {
        self.0.account.lock().expect("a panic ends the process")
    }

    fn bytes_max(&self) -> usize {
        if self.0.is_divisible { self.0.budget.capacity() } else { self.0.budget.command_bytes_max() }
    }

    /// Returns whether a key's record may be loaded.
    #[inline]
    pub(super) fn try_add_record(&self, hash: u128, bytes: usize) -> bool {
        bytes < self.0.large_bytes || self.try_add(Part::Record(hash), self.0.record_copies * bytes)
    }

    /// Returns whether a fetch that has loaded so many bytes may go on.
    pub(in crate::shard::execution) fn try_add_pages(&self, hash: u128, bytes: usize) -> bool {
        bytes < self.0.large_bytes || self.try_add(Part::Pages(hash), PAGE_COPIES * bytes)
    }

    /// The memory of a locked value that has no reservation of its own.
    pub(super) fn unreserved_value_bytes(&self, bytes: usize) -> usize {
        if bytes < self.0.large_bytes { self.0.record_copies * bytes } else { 0 }
    }

    /// Returns whether the batch may lock keys that take so many bytes in all.
    #[inline]
    pub(super) fn try_add_keys(&self, bytes: usize) -> bool {
        bytes < UNRESERVED_KEY_BYTES || self.try_add(Part::Keys, bytes)
    }

    /// Returns whether the batch may commit with these replies and changes.
    pub(super) fn try_add_results(&self, reply_bytes: usize, change_bytes: usize) -> bool {
        let mut bytes = reply_bytes + Allowance::required_for_changes(change_bytes);
        if reply_bytes.max(change_bytes) >= UNRESERVED_COPY_BYTES {
            let wanted_bytes = REPLY_COPIES * reply_bytes + Allowance::memory_of_changes(change_bytes);
            bytes = bytes.max(wanted_bytes.min(self.room_for(Part::Results)));
        }
        bytes < self.0.large_bytes || self.try_add(Part::Results, bytes)
    }

    /// The size to which a part may grow before the batch is too large.
    fn room_for(&self, part: Part) -> usize {
        let account = self.account();
        let other_bytes = account.needed_bytes - account.parts.get(&part).unwrap_or(&0);
        self.bytes_max().saturating_sub(other_bytes)
    }

    fn try_add(&self, part: Part, bytes: usize) -> bool {
        let account = &mut *self.account();
        // A part never shrinks, or the next attempt would be refused the same estimate again.
        let counted = account.parts.entry(part).or_default();
        account.needed_bytes += bytes.saturating_sub(*counted);
        *counted = bytes.max(*counted);
        let may_grow = !account.is_short && account.needed_bytes <= self.bytes_max();
        let reservation = account.reservation.get_or_insert_with(|| Reservation::empty(&self.0.budget));
        account.is_short = !(may_grow && reservation.try_grow(account.needed_bytes));
        account.is_open_ended |= account.is_short && matches!(part, Part::Pages(_) | Part::Keys);
        !account.is_short
    }

    pub(super) fn shortage(&self) -> Option<Shortage> {
        let account = self.account();
        account.is_short.then(|| {
            if account.needed_bytes > self.bytes_max() {
                Shortage::TooLarge
            } else {
                Shortage::Temporary(account.needed_bytes << u8::from(account.is_open_ended))
            }
        })
    }

    /// Ends the attempt. Lock requests that are still under way reserve nothing more.
    pub(super) fn close(&self) -> Option<Reservation> {
        let mut account = self.account();
        account.is_short = true;
        account.reservation.take()
    }
}
