//! The state of one attempt of a batch: the keys that it wants and holds, and how its passes have gone.

use std::collections::hash_map::Entry;

use annulus_cluster::transaction::lock_set::LockSet;
use annulus_engine::Key;
use annulus_object::KeyMap;

use crate::commands::transaction::{Allowance, Ending, KeyResult, LockedKey, Refusal};
use crate::limits;
use crate::shard::execution::owned_key::OwnedKey;
use crate::shard::execution::transaction::batch_memory::BatchMemory;
use crate::shard::execution::transaction::locks::{Grant, GrantedKeys, LockKind};

/// A pass is short if the attempt has had over so many times as many keys as it has found.
const SHORT_PASS_SHARE: usize = 4;

/// The sizes from which an attempt works differently. The simulator lowers them.
#[derive(Debug, Clone, Copy)]
pub(in crate::shard) struct Thresholds {
    /// With more keys, its locks are optimistic (rule TX29), and its commit is large.
    pub(in crate::shard) leased_keys: usize,
    /// After so many short passes, a pass waits for the keys that it finds (rule TX31).
    pub(in crate::shard) short_passes: u32,
    /// Without this, every round of a transaction has a prepare phase (rule TX32).
    pub(in crate::shard) uses_own_copies: bool,
    /// The most leased locks on the keys of one core (rule TX35).
    pub(in crate::shard) leases_max: usize,
}

impl Default for Thresholds {
    fn default() -> Self {
        Self {
            leased_keys: limits::BATCH_KEYS_MAX,
            short_passes: 4,
            uses_own_copies: true,
            leases_max: limits::LEASES_MAX,
        }
    }
}

impl Thresholds {
    /// Whether a batch writes so many keys that it gets a commit record of its own, and its cleanups yield to all others.
    pub(in crate::shard::execution::transaction) fn is_large_commit(&self, written_keys: usize) -> bool {
        written_keys > self.leased_keys
    }
}

#[derive(Default)]
pub(super) struct Attempt {
    thresholds: Thresholds,
    /// The keys that it has asked for, by their hashes.
    pub(super) keys: KeyMap<OwnedKey>,
    /// It has begun with so many keys that only the declared ones have leases.
    is_large: bool,
    /// The keys whose locks need no lease.
    optimistic: KeyMap<()>,
    /// Its locks may read this node's own copies, except those of these keys.
    pub(super) own_copies_except: Option<KeyMap<()>>,
    /// A page was not found, perhaps because an own copy is stale.
    pub(super) has_failed_fetch: bool,
    /// A participant has had no lease left.
    pub(super) lacks_lease: bool,
    /// The memory of the keys, without their values.
    key_bytes: usize,
    /// Its keys have found no room, so it locks no more.
    lacks_memory: bool,
    pub(super) locks: LockSet,
    pub(super) lock_timeouts: u32,
    pub(super) progress_us: u64,
    /// The trees that it has lent out, for a fetch or a duplication.
    pub(super) fetches: usize,
    pub(super) passes: u32,
    short_passes: u32,
    keys_before_pass: usize,
    /// The keys that the next pass may wait for.
    pub(super) pauses: usize,
    /// The answers to its requests that have come while a thread has the workspace.
    pub(super) arrived: Vec<(Vec<u8>, Result<LockedKey, Refusal>)>,
    /// The time of its commands, from its first pass on.
    pub(super) now_ms: Option<u64>,
    pub(super) granted: GrantedKeys,
    /// Its further locks do not wait for a majority to return.
    pub(super) fails_fast: bool,
    pub(super) endings: Vec<Ending>,
}

impl Attempt {
    /// An attempt that begins with about so many keys.
    pub(super) fn new(thresholds: Thresholds, keys: usize, now_us: u64) -> Self {
        Self { thresholds, is_large: keys > thresholds.leased_keys, progress_us: now_us, ..Self::default() }
    }

    /// Whether it should begin again as a large one, if a pass has found so many keys. The prepares of a large attempt evict
    /// old promises sooner than thousands of leases are renewed.
    pub(super) fn outgrows_leases(&self, found: usize) -> bool {
        !self.is_large && self.keys.len() + found > self.thresholds.leased_keys
    }

    /// Adds a key without asking for its lock. Returns whether it is new.
    pub(super) fn add(&mut self, key: &Key<'_>) -> bool {
        let Entry::Vacant(entry) = self.keys.entry(key.hash) else { return false };
        entry.insert(OwnedKey::of(key));
        self.key_bytes += Allowance::key_bytes(key.bytes);
        true
    }

    /// Asks for a key's lock, unless it has done so before. Returns whether the key is new.
    pub(super) fn want(&mut self, key: &Key<'_>) -> bool {
        let is_new = self.want_leased(key);
        if is_new && (self.is_large || self.keys.len() > self.thresholds.leased_keys) {
            self.optimistic.insert(key.hash, ());
        }
        is_new
    }

    /// The same for a key that keeps its lease.
    pub(super) fn want_leased(&mut self, key: &Key<'_>) -> bool {
        let is_new = self.add(key);
        if is_new {
            self.locks.want(key.hash);
        }
        is_new
    }

    /// Asks for a key again if its lock is optimistic, this time with a lease. Returns whether the caller has to unlock it.
    pub(super) fn ask_again_with_lease(&mut self, hash: u128) -> bool {
        let is_optimistic = self.optimistic.remove(&hash).is_some();
        if is_optimistic {
            self.locks.on_requeued(hash);
            self.locks.on_answer(hash, false);
            self.locks.want(hash);
        }
        is_optimistic
    }

    /// The kind of lock that it asks for.
    pub(super) fn kind_of(&self, hash: u128) -> LockKind {
        if self.optimistic.contains_key(&hash) {
            LockKind::Optimistic
        } else if !self.is_large && self.own_copies_except.as_ref().is_some_and(|leased| !leased.contains_key(&hash)) {
            LockKind::OwnCopy
        } else {
            LockKind::Leased
        }
    }

    /// Finds the own copies that were used in a way which their locks do not allow, and returns whether there are any. The next
    /// attempt leases those keys, or all keys if that happens twice (rule TX33).
    pub(super) fn lease_misused_keys(&mut self, results: &[KeyResult]) -> bool {
        if !self.granted.has_own_copy() {
            return false;
        }
        let misused: KeyMap<()> =
            results.iter().filter(|result| !self.granted.allows(result)).map(|result| (result.hash, ())).collect();
        if misused.is_empty() {
            return false;
        }
        let is_first = self.own_copies_except.as_ref().is_some_and(KeyMap::is_empty);
        self.own_copies_except = is_first.then_some(misused);
        true
    }

    pub(super) fn accept(&mut self, hash: u128, grant: Grant, memory: &BatchMemory) -> LockedKey {
        self.locks.on_answer(hash, true);
        self.granted.add(hash, grant, memory)
    }

    /// Reserves the memory of its keys, and returns whether it may lock further ones.
    pub(super) fn has_room(&mut self, memory: &BatchMemory) -> bool {
        self.lacks_memory |= !memory.try_add_keys(self.key_bytes + self.granted.copied_bytes());
        !self.lacks_memory
    }

    /// Notes the end of a pass, whose keys it has added. Many short passes would take quadratic time. So the next one then waits for
    /// as many keys as the attempt has already.
    pub(super) fn on_pass(&mut self) {
        let found = self.keys.len() - std::mem::replace(&mut self.keys_before_pass, self.keys.len());
        let is_short = found > 0 && found * SHORT_PASS_SHARE < self.keys.len();
        self.short_passes += u32::from(is_short);
        let is_slow =
            is_short && self.short_passes >= self.thresholds.short_passes || self.thresholds.short_passes == 0;
        self.pauses = if is_slow { self.keys.len() } else { 0 };
    }
}
