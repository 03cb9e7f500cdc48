//! Runs a batch of transactions in order, on the keys that its coordinator has locked (rule TX15).
//!
//! After a guessed key or a missing page a pass goes on speculatively, to find all that the batch needs. If it has lacked no
//! page and all guesses prove right, its results count. Otherwise the next pass repeats those transactions.
//!
//! Invariant: the results have the changes of exactly those transactions that have ended, which are a prefix of the batch.

use std::sync::Arc;
use std::time::Duration;

use annulus_base::random;
use annulus_object::mutation::{Mutation, mutated};
use annulus_object::value::or_map::Edits;

use super::key_table::KeyTable;
use super::layers::{LayeredKey, Level, LockState};
use super::lookups::{Finding, Findings, Lookup};
use super::runner::{Halt, Runner, Totals};
use super::{Allowance, Ending, KeyOrder, Refusal, Transaction};
use crate::commands::call::Scope;
use crate::commands::detached::DetachedKey;
use crate::commands::draft::{Change, Source};
use crate::commands::growth::GrowthLimit;
use crate::commands::paged::OpenTree;
use crate::limits;
use crate::node::shared::subscriptions::SubscribedNames;
use crate::node::shared::tracking::ClientRef;

/// A pass that has found its missing pages in redo logs is repeated this often before other work gets its turn.
const PASSES_AT_ONCE: usize = 32;
/// A batch whose scripts have run for longer commits, and so releases its locks.
const SCRIPT_TIME_MAX: Duration = Duration::from_millis(100);

/// The thread that runs a pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Thread {
    /// A transaction with much work stops, and asks for a separate thread.
    Core,
    Separate,
}

/// Whether scripts have a time limit. On a standalone node they have none, and keep the core as they do in Redis.
fn has_script_slice(scope: &Scope<'_>) -> bool {
    scope.scripts.as_ref().is_some_and(|scripts| scripts.slice.is_some())
}

/// A copy of a locked key.
#[derive(Default)]
pub(crate) struct LockedKey {
    /// The hash of its name, by which the coordinator knows it.
    pub(crate) hash: u128,
    pub(crate) source: DetachedKey,
    /// The lifetime of a value that is created without an expiry; 0 for unlimited.
    pub(crate) default_ttl_ms: u64,
    /// Its commit needs the labels that commands add: see `CollectionState::additions`.
    pub(crate) tracks_additions: bool,
    /// The rule by which its full node or quorum refuses growth.
    pub(crate) growth_limit: Option<GrowthLimit>,
}

/// What transactions know of their node.
pub(crate) struct NodeFacts {
    pub(crate) allowance: Allowance,
    pub(crate) order: KeyOrder,
    /// A script's PUBLISH counts these.
    pub(crate) subscribed: SubscribedNames,
}

/// What the next pass needs.
#[derive(Debug, Default)]
pub(crate) struct Needs {
    /// The stored names of keys to lock.
    pub(crate) keys: Vec<Vec<u8>>,
    /// The keys whose trees have an obstacle.
    pub(crate) trees: Vec<Vec<u8>>,
    /// What a script of the next transaction has asked beyond its keys.
    pub(crate) lookup: Option<Lookup>,
    /// The next transaction runs for too long for the core.
    pub(crate) thread: bool,
    /// The first transaction renames or copies a large collection.
    pub(crate) duplicate: Option<DuplicateNeed>,
}

/// A key that needs a duplicate of the tree that another key has stored. These are their stored names, which are equal if a
/// transaction renames a key and then renames it back.
#[derive(Debug)]
pub(crate) struct DuplicateNeed {
    pub(crate) source: Vec<u8>,
    pub(crate) destination: Vec<u8>,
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
    pub(crate) hash: u128,
    pub(crate) usage: KeyUse,
    /// It refers to no argument and is no draft tree. It is `None` unless the key is written.
    pub(crate) change: Change,
    /// The stored value, if only its expiry changes.
    pub(crate) kept_value: Option<Vec<u8>>,
    /// The length of the value that was locked.
    pub(crate) stored_bytes: usize,
    pub(crate) tree: Option<Box<OpenTree>>,
    pub(crate) additions: Option<Edits>,
    /// The clients that have read it under CLIENT TRACKING.
    pub(crate) readers: Vec<ClientRef>,
    /// The clients whose transactions have changed it.
    pub(crate) writers: Vec<u64>,
}

impl KeyResult {
    /// About the length of its intent, which has the old and the new value. A key that is only read may need a rewrite.
    pub(crate) fn intent_bytes(&self) -> usize {
        let new_bytes = match &self.tree {
            Some(open) if self.change.is_of_tree() => open.tree.log_bytes(),
            _ => self.change.value_bytes() + self.kept_value.as_ref().map_or(0, Vec::len),
        };
        self.stored_bytes + new_bytes
    }
}

/// What the transactions up to some point have used.
#[derive(Debug, Clone, Copy, Default)]
struct Prefix {
    length: usize,
    totals: Totals,
    /// Those that the core has not counted yet.
    hits: u64,
    misses: u64,
}

/// The transactions and keys of one attempt of a batch. It may move to another thread.
pub(crate) struct Workspace {
    transactions: Vec<Arc<Transaction>>,
    seed: u64,
    table: KeyTable,
    /// The number of keys that are locked before the first pass.
    declared: usize,
    findings: Findings,
    node: NodeFacts,
    /// Those of the ended transactions, followed by speculated ones.
    endings: Vec<Ending>,
    ended: Prefix,
    speculated: Prefix,
    /// Times the transactions, in nanoseconds.
    stopwatch: Option<fn() -> u64>,
}

impl Workspace {
    /// `seed` makes the random elements of each pass the same.
    pub(crate) fn new(transactions: Vec<Arc<Transaction>>, seed: u64, node: NodeFacts) -> Self {
        Self {
            transactions,
            seed,
            table: KeyTable::default(),
            declared: 0,
            findings: Findings::default(),
            node,
            endings: Vec::new(),
            ended: Prefix::default(),
            speculated: Prefix::default(),
            stopwatch: None,
        }
    }

    pub(crate) fn with_stopwatch(self, stopwatch: fn() -> u64) -> Self {
        Self { stopwatch: Some(stopwatch), ..self }
    }

    /// Makes room for the declared keys, and for a few others of each script.
    pub(crate) fn reserve(&mut self, declared: usize) {
        let expected = declared + 3 * self.transactions.iter().filter(|transaction| transaction.has_script()).count();
        self.table.keys.reserve(expected);
        self.table.names.reserve(expected);
        self.declared = declared;
        self.endings.reserve(self.transactions.len());
    }

    /// Adds a key. If it could not be locked, the transactions that touch it end with the refusal.
    pub(crate) fn insert(&mut self, name: &[u8], mut key: Result<LockedKey, Refusal>) {
        let index = self.table.index_of(name);
        let old = &mut self.table.keys[index];
        assert_eq!(old.usage(), KeyUse::Unused, "an ended transaction keeps its keys");
        if let (LockState::Guessed, Ok(locked)) = (&old.state, &mut key)
            && (locked.behaves_like(&old.locked) || mutated(Mutation::GuessNotChecked))
        {
            old.state = LockState::Locked;
            std::mem::swap(&mut old.locked, locked);
            self.table.guesses -= 1;
            return;
        }
        self.discard_speculation();
        self.table.set(index, key);
    }

    /// Removes a key, while no transaction has ended. Returns its tree.
    pub(crate) fn remove(&mut self, name: &[u8]) -> Option<Box<OpenTree>> {
        self.discard_speculation();
        let mut key = std::mem::take(&mut self.table.keys[self.table.names.get_index_of(name)?]);
        assert_eq!(key.usage(), KeyUse::Unused, "an ended transaction keeps its keys");
        key.clear_obstacle();
        key.locked.source.tree
    }

    /// Lends out a tree with its obstacle, and without the edits of transactions that have not ended.
    pub(crate) fn take_tree(&mut self, name: &[u8]) -> Box<OpenTree> {
        self.discard_speculation();
        self.table.named(name).take_tree().expect("a pass has asked for the tree")
    }

    /// Takes that tree back. With a refusal, the transactions that still meet an obstacle in it end with that.
    pub(crate) fn put_tree(&mut self, name: &[u8], tree: Box<OpenTree>, refusal: Option<Refusal>) {
        let key = self.table.named(name);
        key.put_tree(tree);
        key.tree_refusal = refusal;
    }

    /// Lends out the tree that a key has stored, so that its pages can be duplicated.
    pub(crate) fn take_original(&mut self, name: &[u8]) -> Box<OpenTree> {
        self.discard_speculation();
        self.table.named(name).locked.source.tree.take().expect("a pass has asked for its duplicate")
    }

    pub(crate) fn put_original(&mut self, name: &[u8], tree: Box<OpenTree>) {
        self.table.named(name).put_tree(tree);
    }

    /// Supplies a duplicate whose pages are stored, once the original is back. With a refusal, the transaction ends with that.
    pub(crate) fn add_duplicate(&mut self, need: &DuplicateNeed, duplicate: Result<Box<OpenTree>, Refusal>) {
        let source = self.table.index_of(&need.source);
        let original = self.table.keys[source].original(source).expect("the original is back");
        let duplicates = self.table.named(&need.destination).duplicates.get_or_insert_default();
        match duplicate {
            Ok(tree) => duplicates.add(original, tree),
            Err(refusal) => duplicates.refusal = Some(refusal),
        }
    }

    /// Supplies the answer to a lookup.
    pub(crate) fn add_finding(&mut self, finding: Arc<Finding>) {
        self.findings.known.push(finding);
    }

    /// Runs a pass from the first transaction that has not ended. `lock` may supply a further key at once. Returns `None`
    /// if all have ended, or as many as fit one commit.
    pub(crate) fn run(
        &mut self,
        thread: Thread,
        mut scope: Scope<'_>,
        lock: &mut dyn FnMut(&[u8]) -> Option<LockedKey>,
    ) -> Option<Needs> {
        if self.table.is_certain() {
            self.accept_speculation(&mut scope);
        }
        for _ in 0..PASSES_AT_ONCE {
            self.discard_speculation();
            self.table.keys.iter_mut().filter(|key| key.lacks_pages).for_each(LayeredKey::clear_obstacle);
            let halt = self.pass(thread, &mut scope, lock);
            if self.table.is_certain() {
                self.discard_speculation();
                let needs = halt.and_then(|halt| self.needs_of(halt));
                if needs.is_none() && !has_script_slice(&scope) {
                    self.prepare_commit();
                }
                return needs;
            }
            let keys = self.table.names(|key| matches!(key.state, LockState::Guessed));
            let trees = self.table.names(|key| key.trees().any(|open| !open.obstacle.is_none()));
            // Otherwise the redo logs have supplied all missing pages.
            if !keys.is_empty() || !trees.is_empty() {
                return Some(Needs { keys, trees, ..Needs::default() });
            }
        }
        Some(Needs { trees: self.table.names(|key| key.lacks_pages), ..Needs::default() })
    }

    /// Commits the edited trees. If that leaves long roots to write, the trees that were only read give their pages up, because
    /// the write of a root takes about eight copies of it.
    fn prepare_commit(&mut self) {
        self.table.keys.iter_mut().for_each(LayeredKey::prepare_commit);
        let written = self.table.keys.iter().filter(|key| key.usage() == KeyUse::Written);
        let root_bytes: usize = written.filter_map(|key| Some(key.locked.source.tree.as_ref()?.tree.log_bytes())).sum();
        if self.table.paging().is_none_or(|paging| root_bytes <= paging.log_bytes_max()) {
            return;
        }
        for key in self.table.keys.iter_mut().filter(|key| key.usage() == KeyUse::Read) {
            if let Some(open) = &mut key.locked.source.tree {
                open.tree.unload_pages(usize::MAX);
            }
        }
    }

    /// Runs transactions until the batch is full, or one halts.
    fn pass(
        &mut self,
        thread: Thread,
        scope: &mut Scope<'_>,
        lock: &mut dyn FnMut(&[u8]) -> Option<LockedKey>,
    ) -> Option<Halt> {
        let mut work = 0;
        let limits_scripts = has_script_slice(scope);
        let collections = &mut scope.collections.with_same_settings();
        let stopwatch = self.stopwatch.unwrap_or(|| 0);
        while let Some(transaction) = self.transactions.get(self.speculated.length).filter(|_| !self.is_full()) {
            let mut next = self.speculated;
            let Prefix { length, totals, hits, misses } = &mut next;
            let is_limited = thread == Thread::Core && (limits_scripts || !transaction.has_script());
            let runner = Runner {
                transaction,
                table: &mut self.table,
                lock,
                findings: &self.findings,
                node: &self.node,
                seed: random::mix(self.seed.wrapping_add(*length as u64)),
                scope: Scope {
                    caller: transaction.asker.into(),
                    hits,
                    misses,
                    collections,
                    waiters: 0,
                    ..scope.reborrow()
                },
                totals,
                work: is_limited.then_some(&mut work),
                progress: Default::default(),
            };
            let began_ns = stopwatch();
            let mut ending = match runner.run() {
                Ok(ending) => ending,
                Err(Halt::Refused(refusal)) if self.table.is_certain() => Ending::Refused(refusal),
                Err(halt) => return Some(halt),
            };
            if transaction.suspends_pipeline(&ending) {
                // It gets a batch of its own.
                if *length > 0 {
                    return Some(Halt::NextBatch);
                }
                totals.is_commit_due = true;
            }
            if let Ending::Done { run_ns, .. } = &mut ending {
                *run_ns = stopwatch().saturating_sub(began_ns);
            }
            if mutated(Mutation::PublishFromDiscardedPass)
                && let (Some(Ending::Done { messages: old, .. }), Ending::Done { messages, .. }) =
                    (self.endings.get_mut(*length), &mut ending)
            {
                messages.append(old);
            }
            self.endings.truncate(*length);
            self.endings.push(ending);
            self.speculated = Prefix { length: self.endings.len(), ..next };
            if self.table.is_certain() {
                self.accept_speculation(scope);
            }
        }
        None
    }

    /// Whether further transactions should wait for the next batch.
    fn is_full(&self) -> bool {
        let Prefix { length, totals, .. } = self.speculated;
        length > 0
            && (totals.is_commit_due
                || totals.change_bytes.max(totals.reply_bytes) >= limits::FULL_BATCH_BYTES
                || totals.script_time > SCRIPT_TIME_MAX
                || self.table.keys.len() >= self.declared + limits::FULL_BATCH_KEYS
                || self.table.used[Level::Ended as usize].len() >= limits::FULL_BATCH_KEYS)
    }

    /// What the next transaction needs; `None` if the ended ones have to commit first.
    fn needs_of(&mut self, halt: Halt) -> Option<Needs> {
        match halt {
            Halt::Lookup(lookup) => Some(Needs { lookup: Some(lookup), ..Needs::default() }),
            Halt::Thread => Some(Needs { thread: true, ..Needs::default() }),
            Halt::Checkpoint(index) if self.ended.length == 0 => {
                let key = &mut self.table.keys[index];
                key.lacks_pages = true;
                key.tree().expect("it has a redo log").obstacle.is_log_full = true;
                Some(Needs { trees: self.table.names(|key| key.lacks_pages), ..Needs::default() })
            }
            Halt::Duplicate { source, destination } if self.ended.length == 0 => {
                let [source, destination] = [source, destination].map(|index| self.table.names[index].clone());
                Some(Needs { duplicate: Some(DuplicateNeed { source, destination }), ..Needs::default() })
            }
            Halt::Checkpoint(_) | Halt::Duplicate { .. } | Halt::NextBatch => None,
            Halt::Refused(_) => unreachable!("a certain refusal ends its transaction"),
        }
    }

    fn accept_speculation(&mut self, scope: &mut Scope<'_>) {
        if self.speculated.length > self.ended.length {
            self.table.release(Level::Speculated, Level::Ended);
            *scope.hits += std::mem::take(&mut self.speculated.hits);
            *scope.misses += std::mem::take(&mut self.speculated.misses);
            self.ended = self.speculated;
        }
    }

    fn discard_speculation(&mut self) {
        self.table.discard_speculation();
        self.speculated = self.ended;
    }

    /// The number of transactions that have ended.
    pub(crate) fn ended(&self) -> usize {
        self.ended.length
    }

    /// The size of the values that those have written, and the speculated ones.
    pub(crate) fn change_bytes(&self) -> usize {
        self.speculated.totals.change_bytes
    }

    /// Returns the endings so far, and every key that is locked. No tree may be lent out.
    pub(crate) fn finish(mut self) -> (Vec<Ending>, Vec<KeyResult>) {
        self.discard_speculation();
        self.endings.truncate(self.ended.length);
        let KeyTable { names, keys, .. } = self.table;
        let mut results = Vec::with_capacity(keys.len());
        for (name, key) in names.into_iter().zip(keys) {
            if matches!(key.state, LockState::Locked) {
                results.push(key.into_result(name));
            }
        }
        (self.endings, results)
    }
}

impl LockedKey {
    /// Whether commands have the same effect on it as on the guess that it is absent.
    fn behaves_like(&mut self, guess: &Self) -> bool {
        matches!(self.source.content(), Ok(None))
            && self.source.pagination() == guess.source.pagination()
            && self.default_ttl_ms == 0
            && !self.tracks_additions
            && self.growth_limit.is_none()
    }
}
