//! A connection's transaction state: the commands queued since MULTI, and the watched keys.
//!
//! EXEC and WATCH need the keys' cores, so routing runs them (`shard::routing::rounds`).
//!
//! Invariant: if any command of a transaction was refused, none of them runs.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use annulus_net::resp::writer;

use crate::commands::Args;
use crate::commands::client_state::ClientState;
use crate::commands::data::Version;
use crate::commands::owned_args::OwnedArgs;
use crate::commands::session::{SessionCommand, ok};
use crate::commands::table::{Command, Group, Route, Row, flag};
use crate::limits;

/// Bytes charged per argument or watched key, in addition to its length.
const OVERHEAD_BYTES: usize = 64;
/// The same per key of a blocking pop, which waits in a table of the key's core.
const BLOCKED_KEY_BYTES: usize = 1 << 10;
/// In a cluster the core of a watched key takes so much more, to read it again and again.
const REREAD_BYTES: usize = 384;

/// The memory that all open transactions and blocking pops of one core may take, and how much of it they take.
#[derive(Debug)]
pub struct Budget {
    most: usize,
    taken: AtomicUsize,
    /// The watched keys of ended transactions, until their cores are told.
    unwatched: Mutex<Vec<Vec<u8>>>,
}

impl Budget {
    /// A budget of `most` bytes.
    pub fn new(most: usize) -> Arc<Self> {
        Arc::new(Self { most, taken: AtomicUsize::new(0), unwatched: Mutex::default() })
    }

    pub(crate) fn taken_bytes(&self) -> usize {
        self.taken.load(Ordering::Relaxed)
    }

    /// Takes the stored names that ended transactions have watched.
    pub(crate) fn take_unwatched(&self) -> Vec<Vec<u8>> {
        std::mem::take(&mut self.unwatched.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// The part of the budget that one transaction or pop takes until it is dropped.
#[derive(Debug, Default)]
pub struct Share {
    of: Option<Arc<Budget>>,
    bytes: usize,
    /// The stored names of the keys that their cores retain for this transaction.
    retained: Vec<Vec<u8>>,
}

impl Share {
    /// Reserves memory for arguments. The error is the reply.
    pub fn grow(&mut self, budget: &Arc<Budget>, args: Args<'_>) -> Result<(), String> {
        self.grow_by(budget, args.iter().map(|argument| argument.len() + OVERHEAD_BYTES).sum())
    }

    fn grow_by(&mut self, budget: &Arc<Budget>, bytes: usize) -> Result<(), String> {
        if self.bytes + bytes > limits::TRANSACTION_BYTES_MAX {
            let most = limits::TRANSACTION_BYTES_MAX >> 20;
            return Err(format!("ERR the transaction is larger than {most} MiB: send its commands in several"));
        }
        if !self.try_take(budget, bytes, budget.most / 2) {
            return Err(
                "OOM open transactions take too much of memory-limit: send smaller ones, or raise it".to_owned()
            );
        }
        Ok(())
    }

    /// The memory of a pop on so many keys. It has its arguments twice, and so has the table of waiters. The error is the reply.
    pub(crate) fn of_pop(budget: &Arc<Budget>, args: Args<'_>, keys: usize) -> Result<Self, &'static str> {
        let bytes = 4 * args.iter().map(|argument| argument.len()).sum::<usize>() + keys * BLOCKED_KEY_BYTES;
        let mut share = Self::default();
        // Blocked consumers must leave room for the transactions of their producers.
        if !share.try_take(budget, bytes, budget.most / 4) {
            return Err("OOM the keys of blocked clients take too much of memory-limit: name fewer keys, or raise it");
        }
        Ok(share)
    }

    /// A small share may exceed the budget by `spare_bytes`, so that a large one does not keep it out.
    fn try_take(&mut self, budget: &Arc<Budget>, bytes: usize, spare_bytes: usize) -> bool {
        let is_large = self.bytes + bytes > limits::SESSION_INPUT_FREE_BYTES;
        let bytes_max = if is_large { budget.most } else { budget.most.saturating_add(spare_bytes) };
        if budget.taken_bytes() + bytes > bytes_max {
            return false;
        }
        self.of.get_or_insert_with(|| Arc::clone(budget)).taken.fetch_add(bytes, Ordering::Relaxed);
        self.bytes += bytes;
        true
    }

    /// Reserves memory for a watched key: in the transaction, in this share, and on the key's core, which must retain the key.
    /// The error is the reply.
    pub(crate) fn retain(&mut self, budget: &Arc<Budget>, name: &[u8], is_in_cluster: bool) -> Result<(), String> {
        let state_bytes = if is_in_cluster { REREAD_BYTES } else { 0 };
        self.grow_by(budget, 3 * (name.len() + OVERHEAD_BYTES) + state_bytes)?;
        self.retained.push(name.to_vec());
        Ok(())
    }

    /// Its size.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        if let Some(budget) = &self.of {
            budget.taken.fetch_sub(self.bytes, Ordering::Relaxed);
            if !self.retained.is_empty() {
                budget.unwatched.lock().unwrap_or_else(PoisonError::into_inner).append(&mut self.retained);
            }
        }
    }
}

/// One connection's MULTI and WATCH state.
#[derive(Debug, Default)]
pub struct Transaction {
    /// The commands since MULTI; `None` before it.
    pub queued: Option<Vec<(&'static Row, OwnedArgs)>>,
    /// A command since MULTI was refused.
    pub is_aborted: bool,
    /// Stored names, each with the version that WATCH has seen.
    pub watched: BTreeMap<Vec<u8>, Version>,
    /// A watched key has changed, or its version could not be read.
    pub is_outdated: bool,
    /// Its memory.
    pub share: Share,
}

impl Transaction {
    /// Watches a key at this version. Marks the transaction as outdated if it already watches another version.
    pub fn note_version(&mut self, name: Vec<u8>, version: &[u8]) {
        let first = self.watched.entry(name).or_insert_with(|| Version::from_slice(version));
        self.is_outdated |= **first != *version;
    }
}

/// The client's transaction between MULTI and EXEC.
pub fn open(client: &mut ClientState) -> Option<&mut Transaction> {
    client.transaction.as_deref_mut().filter(|transaction| transaction.queued.is_some())
}

/// A command of the client was refused. Its transaction then runs nothing; a refused EXEC also ends it.
pub fn on_refused(client: &mut ClientState) {
    let command = client.last_served;
    match open(client) {
        Some(_) if command == Some(Command::Exec) => client.transaction = None,
        Some(transaction) => transaction.is_aborted = true,
        // A client that ignores the error must not continue as if its keys were watched.
        None if command == Some(Command::Watch) => client.transaction.get_or_insert_default().is_outdated = true,
        None => {}
    }
}

/// Whether a command runs immediately even after MULTI.
pub fn is_never_queued(command: Command) -> bool {
    matches!(
        command,
        Command::Multi | Command::Exec | Command::Discard | Command::Watch | Command::Quit | Command::Reset
    )
}

/// Whether a command may be queued. Commands that must run exclusively, or that change how EXEC runs or replies, may
/// not.
pub fn may_queue(row: &Row, command: Command, _args: Args<'_>) -> bool {
    match command {
        Command::FlushAll | Command::FlushDb | Command::Hello | Command::Auth | Command::ClientReply => false,
        Command::AclSetUser | Command::AclDelUser | Command::Monitor => false,
        _ if row.route == Route::Scripts => !row.writes(),
        _ if row.group == Group::Pubsub && row.route == Route::Messages => !row.has(flag::NOSCRIPT),
        _ => !row.has(flag::NO_MULTI) && !row.name.starts_with("dyn."),
    }
}

/// MULTI.
pub fn multi(context: &mut SessionCommand<'_>) {
    if open(context.client).is_some() {
        return writer::error(context.out, "ERR MULTI calls can not be nested");
    }
    context.client.transaction.get_or_insert_default().queued = Some(Vec::new());
    ok(context.out);
}

/// DISCARD.
pub fn discard(context: &mut SessionCommand<'_>) {
    if open(context.client).is_none() {
        return writer::error(context.out, "ERR DISCARD without MULTI");
    }
    unwatch(context);
}

/// UNWATCH.
pub fn unwatch(context: &mut SessionCommand<'_>) {
    context.client.transaction = None;
    ok(context.out);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_transactions_share_a_budget_and_leave_room_for_small_ones() {
        let (budget, value) = (Budget::new(1 << 20), vec![0; (1 << 20) - OVERHEAD_BYTES]);
        let (mut first, mut second) = (Share::default(), Share::default());
        assert_eq!(first.grow(&budget, &[&value]), Ok(()));
        assert!(second.grow(&budget, &[&value]).unwrap_err().starts_with("OOM "));
        assert_eq!(Share::default().grow(&budget, &[b"INCR", b"n"]), Ok(()));
        let small = std::iter::from_fn(|| Share::of_pop(&budget, &[b"BLPOP", b"q", b"0"], 1).ok());
        let pops: Vec<_> = small.collect();
        assert_eq!(pops.len(), 249, "many small ones have a limit too");
        assert_eq!(Share::default().grow(&budget, &[b"LPUSH", b"q", b"job"]), Ok(()));
        drop(pops);
        drop(first);
        assert_eq!(second.grow(&budget, &[&value]), Ok(()));
        let (endless, mut long) = (Budget::new(usize::MAX), Share::default());
        let taken = (0..1000).take_while(|_| long.grow(&endless, &[&value]).is_ok()).count();
        assert_eq!(taken << 20, limits::TRANSACTION_BYTES_MAX);
    }
}
