//! The participants' side of a duplication (see `trees::duplication`). The source's core reads a window of pages and passes it to
//! the destination's core, which writes it and passes the duplication back. The coordinator gets it at the end.
//!
//! Invariant: the destination's lock is leased, and lasts from before the duplicate's anchor until its root (rule P9).

use annulus_engine::Disk;
use annulus_object::Dot;
use annulus_object::value::tree::TreeId;

use super::{HeldLock, LockKind};
use crate::bugs;
use crate::commands::read_object::ReadObject;
use crate::commands::transaction::KeyResult;
use crate::shard::core::Core;
use crate::shard::execution::Execution;
use crate::shard::execution::engine_key::EngineKey;
use crate::shard::execution::transaction::Transactions;
use crate::shard::execution::transaction::message::Message;
use crate::shard::execution::trees::{Duplication, DuplicationFailure, TreeSource, paging};

impl HeldLock {
    /// The birth of the pages, if the key's new value is the root of a duplicate.
    pub(super) fn birth_of_duplicate(&self, core: &Core, result: &KeyResult) -> Option<Dot> {
        let tree = result.tree.as_ref()?.tree.id();
        let is_duplicate = result.change.is_of_tree() && self.duplicates.contains(&tree);
        (is_duplicate && !bugs::DUPLICATE_BORN_AT_COMMIT.is_on())
            .then(|| Dot::of_change(tree.birth(), core.now.unix_ms))
    }
}

impl Transactions {
    /// Returns a duplication that has ended to the coordinator. `hash` is that of its key on this core.
    fn end_duplication(&mut self, hash: u128, duplication: Box<Duplication>) {
        let batch = self.locks.keys[&hash].held.as_ref().expect("a lock outlasts its duplication").batch;
        self.mailbox.send(batch.core, Message::Duplicated { number: batch.number, duplication });
    }
}

impl<D: Disk> Execution<D> {
    pub(in crate::shard::execution::transaction) fn on_read_pages(&mut self, mut duplication: Box<Duplication>) {
        if self.tasks.is_closed() {
            duplication.fail(DuplicationFailure::ShuttingDown);
            return self.transactions.end_duplication(duplication.source.hash, duplication);
        }
        self.jobs.spawn("read for duplicate", async move |io| {
            duplication.read_window(io).await;
            let passed = io.with(move |Execution { transactions, .. }, core| {
                if duplication.has_failed() {
                    transactions.end_duplication(duplication.source.hash, duplication);
                } else {
                    let to = core.map.core_of(duplication.destination.partition);
                    transactions.mailbox.send(to, Message::WritePages(duplication));
                }
            });
            passed.await;
        });
    }

    pub(in crate::shard::execution::transaction) fn on_write_pages(
        &mut self,
        core: &Core,
        mut duplication: Box<Duplication>,
    ) {
        if !duplication.has_id() {
            let id = self.add_duplicate(core, duplication.destination.hash);
            duplication.set_id(core, id);
        }
        self.jobs.spawn("write duplicate", async move |io| {
            duplication.write_window(io).await;
            let passed = io.with(move |Execution { transactions, .. }, core| {
                if duplication.has_failed() || !duplication.has_unread_pages() {
                    transactions.end_duplication(duplication.destination.hash, duplication);
                } else {
                    let to = core.map.core_of(duplication.source.partition);
                    transactions.mailbox.send(to, Message::ReadPages(duplication));
                }
            });
            passed.await;
        });
    }

    /// Chooses the id of a locked key's new tree and the seed of its versions, and notes the id in the lock.
    fn add_duplicate(&mut self, core: &Core, hash: u128) -> (TreeId, u64) {
        let mut held = self.transactions.locks.take(hash);
        assert!(
            held.kind == LockKind::Leased || bugs::DUPLICATE_WITHOUT_LEASE.is_on(),
            "the sweeper's fence has to wait for this lock, or else fail its write"
        );
        let now_ms = core.now.unix_ms;
        let id = {
            let key = held.round.target().key;
            let stored = EngineKey::new(self.store.engine_mut(), &key, now_ms);
            let mut source = TreeSource::new(stored, &mut self.trees, paging(core));
            source.object = (!core.cluster.is_standalone()).then(|| ReadObject::new(&held.object, held.read_ms));
            let shown = source.object.and_then(|object| object.visible());
            let value_dot = shown.map(|shown| Dot::of_change(shown.made_by().clock, now_ms));
            source.new_id(&core.cluster, now_ms, value_dot)
        };
        held.duplicates.push(id.0);
        self.transactions.locks.keep(held);
        id
    }
}
