//! The working memory of the commands that run on one core. A command is known by the destination of its reply, so every
//! path that answers it also ends its reservation.
//!
//! Invariant: a reservation lasts until the client's core has counted the reply as unread.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::limits;
use crate::node::shared::memory_budget::{MemoryBudget, Reservation};
use crate::shard::execution::request::ReplyTo;

/// A reply is copied on its way to the client's buffer.
pub(in crate::shard) const REPLY_COPIES: usize = 2;

const SMALL_ARGUMENTS_MAX: usize = 1024;
/// A value counts towards a burst if it has at least the large size divided by this number, which is 1 KiB.
const MEDIUM_SHARE: usize = 32;
/// Once a pipeline or an MGET has asked for this many times the large size, which is 256 KiB, each further value that
/// counts towards its burst needs a reservation.
const BURST_SIZES: usize = 8;

/// The values that one pipeline or multi-key command has just asked for in a row.
#[derive(Debug, Default)]
struct Burst {
    /// The client's core, and its session or gather.
    origin: (u16, u64),
    bytes: usize,
}

/// The client's core, and its token for the reply.
type CommandId = (u16, u64);

#[derive(Debug)]
pub(in crate::shard) struct CommandMemory {
    pub(in crate::shard) reservation: Reservation,
    /// The most that any run of the command has needed.
    pub(in crate::shard) needed_bytes: usize,
    /// It is in the budget's queue.
    pub(in crate::shard) is_queued: bool,
}

#[derive(Debug)]
pub(in crate::shard) struct Reservations {
    budget: Arc<MemoryBudget>,
    core: u16,
    /// Smaller values and replies need a reservation only in a burst.
    pub(in crate::shard) large_bytes: usize,
    /// A request with more arguments is large: see `routing::large_requests`.
    pub(in crate::shard) small_arguments_max: usize,
    burst: Burst,
    commands: BTreeMap<CommandId, CommandMemory>,
    /// The tickets of the waiters that are not yet in the budget's queue.
    pub(in crate::shard) held: Vec<u32>,
    /// The reservations of this iteration's replies, each with the client's core.
    pub(in crate::shard) answered: Vec<(u16, Reservation)>,
    /// This core's shares of the budget's sums.
    pub(in crate::shard) unread_share: usize,
    pub(in crate::shard) stored_share: usize,
    pub(in crate::shard) gathered_share: usize,
}

impl Reservations {
    pub(in crate::shard) fn new(budget: &Arc<MemoryBudget>, core: u16) -> Self {
        Self {
            budget: Arc::clone(budget),
            core,
            large_bytes: limits::LARGE_VALUE_BYTES,
            small_arguments_max: SMALL_ARGUMENTS_MAX,
            burst: Burst::default(),
            commands: BTreeMap::new(),
            held: Vec::new(),
            answered: Vec::new(),
            unread_share: 0,
            stored_share: 0,
            gathered_share: 0,
        }
    }

    /// `None` for the node's own commands, which never wait.
    fn id_of(&self, to: ReplyTo) -> Option<CommandId> {
        match to {
            ReplyTo::Session { .. } | ReplyTo::Gather { .. } => Some((self.core, to.token())),
            ReplyTo::Core { core, token } => Some((core, token)),
            _ => None,
        }
    }

    pub(in crate::shard) fn of(&mut self, to: ReplyTo) -> Option<&mut CommandMemory> {
        self.commands.get_mut(&self.id_of(to)?)
    }

    #[inline(always)]
    pub(in crate::shard) fn is_large(&self, bytes: usize) -> bool {
        bytes >= self.large_bytes
    }

    /// Reserves memory for some copies of a value or a reply. Returns false if the command has to wait; it then holds none.
    #[inline(always)]
    pub(in crate::shard) fn try_reserve(&mut self, to: ReplyTo, bytes: usize, copies: usize) -> bool {
        !self.is_large(bytes * MEDIUM_SHARE) || self.try_reserve_medium(to, bytes, copies)
    }

    #[inline(never)]
    fn try_reserve_medium(&mut self, to: ReplyTo, bytes: usize, copies: usize) -> bool {
        let Some(id @ (core, token)) = self.id_of(to) else { return true };
        if self.burst.origin != (core, token >> 32) {
            self.burst = Burst { origin: (core, token >> 32), bytes: 0 };
        }
        let is_in_burst = self.is_large(self.burst.bytes / BURST_SIZES);
        self.burst.bytes += bytes;
        if !is_in_burst && !self.is_large(bytes) {
            return true;
        }
        let memory = self.commands.entry(id).or_insert_with(|| CommandMemory {
            reservation: Reservation::empty(&self.budget),
            needed_bytes: 0,
            is_queued: false,
        });
        memory.needed_bytes = memory.needed_bytes.max(bytes * copies);
        let has_room = if is_in_burst && memory.reservation.bytes() == 0 {
            memory.reservation.try_grow_in_turn(memory.needed_bytes)
        } else {
            memory.reservation.try_grow(memory.needed_bytes)
        };
        if !has_room {
            memory.reservation.set(0);
        }
        has_room
    }

    /// The bytes that this core has just served, or has to serve, for the burst to which a reply belongs.
    #[inline]
    pub(in crate::shard) fn burst_bytes(&self, to: ReplyTo) -> Option<usize> {
        let is_burst =
            self.is_large(self.burst.bytes / BURST_SIZES) && self.burst.origin == (self.core, to.token() >> 32);
        is_burst.then_some(self.burst.bytes)
    }

    /// Runs after each event-loop iteration.
    #[inline]
    pub(in crate::shard) fn end_burst(&mut self) {
        self.burst.bytes = 0;
    }

    /// Reserves as much as the command's earlier runs have needed.
    #[inline]
    pub(in crate::shard) fn try_renew(&mut self, to: ReplyTo) -> bool {
        let has_room = self.commands.is_empty()
            || self.of(to).is_none_or(|memory| memory.reservation.try_grow(memory.needed_bytes));
        if !has_room {
            self.give_back(to);
        }
        has_room
    }

    /// Gives a waiter its grant, and what it does not need to the commands that repeat it.
    pub(in crate::shard) fn grant(
        &mut self,
        to: ReplyTo,
        repetitions: impl Iterator<Item = ReplyTo>,
        mut grant: Reservation,
    ) {
        let needed_bytes = self.of(to).expect("it has no reply yet").needed_bytes;
        for repetition in repetitions.take((grant.bytes() / needed_bytes).saturating_sub(1)) {
            let mut reservation = Reservation::empty(&self.budget);
            reservation.set(needed_bytes);
            let id = self.id_of(repetition).expect("it is a client's command");
            self.commands.insert(id, CommandMemory { reservation, needed_bytes, is_queued: false });
        }
        grant.set(needed_bytes);
        self.of(to).expect("it was just found").reservation = grant;
    }

    /// Takes the memory that was just refused, for a reply that cannot be made again.
    pub(in crate::shard) fn overdraw(&mut self, to: ReplyTo) {
        if let Some(memory) = self.of(to) {
            memory.reservation.set(memory.needed_bytes);
        }
    }

    /// Frees the memory of a command that may now wait for other commands.
    pub(in crate::shard) fn give_back(&mut self, to: ReplyTo) {
        if let Some(memory) = self.of(to) {
            memory.reservation.set(0);
        }
    }

    /// Ends the account of a command that begins anew, or goes on as a transaction.
    pub(in crate::shard) fn forget(&mut self, to: ReplyTo) {
        if let Some(id) = self.id_of(to) {
            self.commands.remove(&id);
        }
    }

    /// Ends a command whose reply has at most these bytes.
    #[inline(always)]
    pub(in crate::shard) fn end(&mut self, to: ReplyTo, reply_bytes: usize) {
        if !self.commands.is_empty() {
            self.end_large(to, reply_bytes);
        }
    }

    #[cold]
    fn end_large(&mut self, to: ReplyTo, reply_bytes: usize) {
        let Some(((core, _), memory)) = self.id_of(to).and_then(|id| self.commands.remove_entry(&id)) else { return };
        let mut reservation = memory.reservation;
        reservation.set(reservation.bytes().min(REPLY_COPIES * reply_bytes));
        self.answered.push((core, reservation));
    }
}
