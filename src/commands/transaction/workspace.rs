//! Runs a batch of transactions in order, on the keys that its coordinator has locked (rule TX15).
//!
//! Invariant: the keys hold the changes of exactly those transactions that have ended, which are a prefix of the batch.

use std::sync::Arc;

use annulus_object::Database;
use annulus_object::value::or_map::Edits;

use super::{Ending, Refusal, Transaction};
use crate::commands::call::Scope;
use crate::commands::detached::DetachedKey;
use crate::commands::draft::Change;
use crate::commands::growth::GrowthLimit;
use crate::commands::paged::OpenTree;

/// A copy of a locked key.
#[derive(Default)]
pub(crate) struct LockedKey {
    pub(crate) source: DetachedKey,
    /// The lifetime of a value that is created without an expiry; 0 for unlimited.
    pub(crate) default_ttl_ms: u64,
    /// Its commit needs the labels that commands add: see `CollectionState::additions`.
    pub(crate) tracks_additions: bool,
    /// The rule by which its full node or quorum refuses growth.
    pub(crate) growth_limit: Option<GrowthLimit>,
}

/// What the next pass needs.
#[derive(Debug, Default)]
pub(crate) struct Needs {
    /// The stored names of keys to lock.
    pub(crate) keys: Vec<Vec<u8>>,
    /// The keys whose trees have an obstacle.
    pub(crate) trees: Vec<Vec<u8>>,
    /// The next transaction has called KEYS or SCAN with this pattern.
    pub(crate) listing: Option<(Database, Vec<u8>)>,
    /// The next transaction runs for too long for the core.
    pub(crate) thread: bool,
}

/// How the ended transactions have used a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyUse {
    Unused,
    Read,
    Written,
}

/// A locked key at the end of its batch.
#[derive(Debug)]
pub(crate) struct KeyResult {
    pub(crate) name: Vec<u8>,
    pub(crate) usage: KeyUse,
    /// It refers to no argument and is no draft tree. It is `None` unless the key is written.
    pub(crate) change: Change,
    pub(crate) tree: Option<Box<OpenTree>>,
    pub(crate) additions: Option<Edits>,
    /// The clients whose transactions have changed it.
    pub(crate) writers: Vec<u64>,
}

/// The transactions and keys of one attempt of a batch. It may move to another thread.
pub(crate) struct Workspace {}

impl Workspace {
    /// `seed` makes the random elements of each pass the same.
    pub(crate) fn new(transactions: Vec<Arc<Transaction>>, seed: u64) -> Self {
        todo!()
    }

    /// Adds a key. If it could not be locked, the transactions that touch it end with the refusal.
    pub(crate) fn insert(&mut self, name: &[u8], key: Result<LockedKey, Refusal>) {
        todo!()
    }

    /// Removes a key, while no transaction has ended. Returns its tree.
    pub(crate) fn remove(&mut self, name: &[u8]) -> Option<Box<OpenTree>> {
        todo!()
    }

    /// Lends out a tree with its obstacle, and without the edits of transactions that have not ended.
    pub(crate) fn take_tree(&mut self, name: &[u8]) -> Box<OpenTree> {
        todo!()
    }

    /// Takes that tree back. With a refusal, the transactions that still meet an obstacle in it end with that.
    pub(crate) fn put_tree(&mut self, name: &[u8], tree: Box<OpenTree>, refusal: Option<Refusal>) {
        todo!()
    }

    /// Supplies the keys that match a pattern, as clients name them.
    pub(crate) fn add_listing(&mut self, database: Database, pattern: &[u8], keys: Arc<[Vec<u8>]>) {
        todo!()
    }

    /// Runs a pass from the first transaction that has not ended. `lock` may supply a further key at once. Returns `None`
    /// if all have ended, or as many as fit one commit.
    pub(crate) fn run(&mut self, scope: Scope<'_>, lock: &mut dyn FnMut(&[u8]) -> Option<LockedKey>) -> Option<Needs> {
        todo!()
    }

    /// The number of transactions that have ended.
    pub(crate) fn ended(&self) -> usize {
        todo!()
    }

    /// Returns the endings so far, and every key that is locked. No tree may be lent out.
    pub(crate) fn finish(self) -> (Vec<Ending>, Vec<KeyResult>) {
        todo!()
    }
}
