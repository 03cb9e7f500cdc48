//! A core's part of a standalone commit: the batch's keys that it owns.
//!
//! Invariant: no record of a batch becomes durable before the writes that the batch has read, and with `sync` durability no
//! reply precedes them.

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_engine::{Commit, Disk, Durability, Engine, Redo, Refusal, WriteBatch};
use annulus_object::keyspace::Conflicts;
use annulus_object::value::tree::RootId;
use annulus_object::{Dot, Write, value};

use super::{Failure, LocalMessage, Vote};
use crate::commands::draft::{Change, NewValue};
use crate::commands::transaction::KeyResult;
use crate::shard::core::Core;
use crate::shard::execution::engine_key::EngineKey;
use crate::shard::execution::owned_key::OwnedKey;
use crate::shard::execution::transaction::{BatchRef, Transactions};
use crate::shard::execution::trees::{PendingCheckpoint, TreeSource, paging};
use crate::shard::execution::{Answers, Applied, Execution};

/// With more bytes of prepared values, a core takes no further part: its engine cannot refuse them after the decision.
const PREPARED_BYTES_MAX: usize = 128 << 20;

/// By log instance: the newest commit that something depends on.
type Dependencies = [Option<Commit>; 2];

/// A locked key with its change.
struct StagedKey {
    key: OwnedKey,
    change: Change,
    /// The value to store, if the change does not hold it: a root, or the value that gets a new expiry.
    stored: Option<Vec<u8>>,
    /// The DYN.PUT whose value gets a new expiry.
    original: Option<Dot>,
    checkpoint: Option<Box<PendingCheckpoint>>,
}

impl StagedKey {
    /// The new value, or `None` for a delete, and its expiry.
    fn write(&self) -> Option<(Option<&[u8]>, u64)> {
        match (&self.change, self.stored.as_deref()) {
            (Change::None, _) | (Change::Expiry(_), None) => None,
            (Change::Delete | Change::SetAndDelete, _) => Some((None, 0)),
            (Change::Set { expires_at_ms, .. } | Change::Expiry(expires_at_ms), Some(stored)) => {
                Some((Some(stored), *expires_at_ms))
            }
            (Change::Set { value: NewValue::Tree(_), .. }, None) => unreachable!("a tree's root was encoded"),
            (Change::Set { value: new, .. }, None) if value::is_hidden(new.bytes(&[])) => Some((None, 0)),
            (Change::Set { value: new, expires_at_ms }, None) => Some((Some(new.bytes(&[])), *expires_at_ms)),
        }
    }
}

struct Part {
    batch: BatchRef,
    keys: Vec<StagedKey>,
    is_one_phase: bool,
}

enum Progress {
    /// Its writes are visible, if it has any.
    Done(Dependencies),
    Prepared(WriteBatch),
}

impl Part {
    fn bytes(&self) -> usize {
        let value_bytes = |staged: &StagedKey| Some(staged.write()?.0?.len());
        self.keys.iter().map(|staged| staged.key.borrow().bytes.len() + value_bytes(staged).unwrap_or(0)).sum()
    }

    /// Writes or prepares the records. A refusal changes nothing; after a stall the caller tries again.
    fn advance<D: Disk>(&mut self, engine: &mut Engine<D>, now_ms: u64) -> Result<Progress, Refusal> {
        let mut after = Dependencies::default();
        for commit in self.keys.iter().filter_map(|staged| engine.open_commit(&staged.key.borrow())) {
            depend_on(&mut after, commit);
        }
        let writes = self.keys.iter().any(|staged| staged.write().is_some());
        for commit in after.into_iter().flatten() {
            let is_ordered = self.is_one_phase && (!writes || engine.is_before_atomic_frames(commit));
            if !is_ordered && !mutated(Mutation::LentBeforeDurable) && engine.await_commit(commit) {
                return Err(Refusal::Stall);
            }
        }
        if !writes {
            return Ok(Progress::Done(after));
        }
        if !self.is_one_phase {
            engine.check_redo_room()?;
            return self.prepare(engine, now_ms).map(Progress::Prepared);
        }
        let records = self.prepare(engine, now_ms)?;
        if !engine.fits_frame(&records) {
            self.is_one_phase = false;
            return self.advance(engine, now_ms);
        }
        if records.is_empty() {
            self.write_to_memory(engine, now_ms)?;
        } else {
            depend_on(&mut after, engine.write_atomically(&records, now_ms)?);
        }
        Ok(Progress::Done(after))
    }

    fn prepare<D: Disk>(&self, engine: &mut Engine<D>, now_ms: u64) -> Result<WriteBatch, Refusal> {
        let mut records = WriteBatch::default();
        for staged in &self.keys {
            let Some((value, expires_at_ms)) = staged.write() else { continue };
            if let Change::Set { value: NewValue::Copied(bytes) | NewValue::Derived(bytes), .. } = &staged.change
                && bytes.spilled()
            {
                // A short request may produce a large value.
                engine.check_may_grow(bytes.len())?;
            }
            let write = Write { value, expires_at_ms, value_dot: staged.original };
            engine.prepare_write(&mut records, &staged.key.borrow(), write, now_ms)?;
        }
        Ok(records)
    }

    /// Stores prepared writes, if the engine has no files. That fails only if it has become read-only since.
    fn write_to_memory<D: Disk>(&self, engine: &mut Engine<D>, now_ms: u64) -> Result<(), Refusal> {
        if engine.durability() != Durability::Memory {
            return Ok(());
        }
        for staged in &self.keys {
            let (key, Some((value, expires_at_ms))) = (staged.key.borrow(), staged.write()) else { continue };
            if let Some(value) = value {
                engine.put_admitted(&key, value, expires_at_ms, staged.original, now_ms)?;
            }
            // A cache may have evicted a tree's pages while its root was locked (rule P7).
            let is_evicted = |root: RootId| root.tree.birth() <= engine.eviction_horizon(key.partition);
            if value.is_none_or(|value| RootId::of(value).is_some_and(is_evicted)) {
                engine.delete(&key, now_ms)?;
            }
        }
        Ok(())
    }
}

fn depend_on(dependencies: &mut Dependencies, commit: Commit) {
    let newest = &mut dependencies[usize::from(commit.instance)];
    *newest = Some(commit).max(*newest);
}

/// A core's parts. The coordinators' limit on batches bounds their number.
#[derive(Default)]
pub(super) struct Participant {
    /// These wait for an earlier write, or for room in the log.
    stalled: Vec<Part>,
    prepared: Vec<Part>,
    prepared_bytes: usize,
    /// These have unlocked their keys, and only their replies wait.
    undurable: Vec<(BatchRef, Dependencies)>,
}

impl Participant {
    pub(super) fn is_idle(&self) -> bool {
        self.stalled.is_empty() && self.prepared.is_empty() && self.undurable.is_empty()
    }
}

impl Transactions {
    /// Handles the end of a commit of this core's log.
    #[inline]
    pub(in crate::shard::execution) fn on_log_commit(&mut self, commit: Commit, is_durable: bool) {
        self.local.is_due = true;
        if !is_durable {
            self.locks.mark_stale();
        }
        self.local.participant.undurable.retain_mut(|(batch, after)| {
            let newest = &mut after[usize::from(commit.instance)];
            // The batch may also have read from a commit before its newest.
            let has_failed = !is_durable && newest.is_some_and(|newest| commit <= newest);
            newest.take_if(|newest| *newest <= commit);
            let has_ended = has_failed || *after == Dependencies::default();
            if has_ended {
                let message = LocalMessage::Finished { number: batch.number, has_failed };
                self.mailbox.send(batch.core, super::Message::Local(Box::new(message)));
            }
            !has_ended
        });
    }
}

impl<D: Disk> Execution<D> {
    pub(super) fn begin_part(
        &mut self,
        core: &Core,
        batch: BatchRef,
        keys: Vec<(OwnedKey, KeyResult)>,
        is_one_phase: bool,
    ) {
        assert!(core.cluster.is_standalone(), "the first join waits for standalone batches");
        let keys = keys.into_iter().map(|(key, result)| self.stage(core, key, result)).collect();
        self.advance_part(core, Part { batch, keys, is_one_phase });
    }

    /// Encodes a key's root, and leaves its tree to the cache. After an abort the next command reopens the stored root.
    fn stage(&mut self, core: &Core, key: OwnedKey, result: KeyResult) -> StagedKey {
        let KeyResult { change, tree, kept_value, .. } = result;
        let root = {
            let key = key.borrow();
            let stored = EngineKey::new(self.store.engine_mut(), &key, core.now.unix_ms);
            let mut source = TreeSource::new(stored, &mut self.trees, paging(core));
            source.merges = core.cluster.keyspaces.policy(key.bytes).conflicts == Conflicts::Merge;
            source.resume(tree);
            source.encode_root(core, &change, None)
        };
        let (stored, checkpoint) = root.map_or((kept_value, None), |root| (Some(root.stored), root.checkpoint));
        let original =
            if let Change::Expiry(_) = change { self.transactions.locks.versioned_original(key.hash) } else { None };
        StagedKey { key, change, stored, original, checkpoint }
    }

    pub(super) fn continue_parts(&mut self, core: &Core) {
        for part in std::mem::take(&mut self.transactions.local.participant.stalled) {
            self.advance_part(core, part);
        }
    }

    fn advance_part(&mut self, core: &Core, mut part: Part) {
        let batch = part.batch;
        let is_stale = part.keys.iter().any(|staged| self.transactions.locks.is_stale(staged.key.hash));
        // Two batches that waited for each other's room would deadlock.
        let lacks_room = self.transactions.local.participant.prepared_bytes > PREPARED_BYTES_MAX;
        let progress = if is_stale || lacks_room {
            Err(Failure::Transient)
        } else {
            part.advance(self.store.engine_mut(), core.now.unix_ms).map_err(Failure::Refused)
        };
        // The part may have written to the log, or hurried it.
        self.local.has_unlogged = true;
        let voted = |vote| LocalMessage::Voted { number: batch.number, from: core.number, vote };
        let mut after = Dependencies::default();
        match progress {
            Err(Failure::Refused(Refusal::Stall)) => return self.transactions.local.participant.stalled.push(part),
            Ok(Progress::Prepared(records)) => {
                self.transactions.local.participant.prepared_bytes += part.bytes();
                self.transactions.local.participant.prepared.push(part);
                return self.transactions.send_local(batch.core, voted(Ok(Vote::Prepared(records))));
            }
            Ok(Progress::Done(dependencies)) => {
                after = dependencies;
                self.unlock_part(core, part, true);
                self.transactions.send_local(batch.core, voted(Ok(Vote::Done)));
            }
            Err(failure) => {
                self.unlock_part(core, part, false);
                self.transactions.send_local(batch.core, voted(Err(failure)));
            }
        }
        if self.engine().durability() == Durability::Sync && after != Dependencies::default() {
            self.transactions.local.participant.undurable.push((batch, after));
        } else {
            self.transactions
                .send_local(batch.core, LocalMessage::Finished { number: batch.number, has_failed: false });
        }
    }

    pub(super) fn finish_part(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        batch: BatchRef,
        decision: Result<Option<Redo>, Failure>,
    ) {
        let prepared = &mut self.transactions.local.participant.prepared;
        let at = prepared.iter().position(|part| part.batch == batch).expect("a prepared part awaits the decision");
        let part = prepared.swap_remove(at);
        let is_committed = decision.is_ok();
        let mut has_failed = false;
        self.transactions.local.participant.prepared_bytes -= part.bytes();
        match decision {
            Ok(Some(redo)) => self.engine_mut().apply_redo(&redo),
            Ok(None) => has_failed = part.write_to_memory(self.engine_mut(), core.now.unix_ms).is_err(),
            Err(Failure::InDoubt) => {
                // A recovery may yet apply the redo record, and a later write would replace a part of it.
                self.engine_mut().await_redo_in_doubt();
                self.take_ended(core, answers);
            }
            Err(Failure::Transient | Failure::Refused(_)) => {}
        }
        self.unlock_part(core, part, is_committed && !has_failed);
        self.transactions.send_local(batch.core, LocalMessage::Finished { number: batch.number, has_failed });
    }

    fn unlock_part(&mut self, core: &Core, part: Part, is_applied: bool) {
        for StagedKey { key, change, checkpoint, .. } in part.keys {
            let key = key.borrow();
            if is_applied && change != Change::None {
                self.observers.on_applied(&key, Applied::Local(&change));
            }
            if let Some(checkpoint) = checkpoint
                && is_applied
            {
                let commit = self.engine_mut().hurry_commit(&key);
                self.trees.begin_checkpoint_after(core, &key, *checkpoint, commit);
            }
            self.unlock(core, key.hash, None);
        }
    }
}
