//! The commit of a batch on a standalone node.

use annulus_engine::Disk;
use annulus_object::keyspace::Conflicts;

use super::message::{BatchRef, Message};
use crate::commands::transaction::{KeyResult, KeyUse};
use crate::shard::core::Core;
use crate::shard::execution::standalone::EngineKey;
use crate::shard::execution::trees::{OwnedKey, TreeSource, paging};
use crate::shard::execution::{Applied, Execution};

pub(super) struct LocalMessage(Box<(OwnedKey, KeyResult)>);

impl<D: Disk> Execution<D> {
    /// `keys` are those that the batch has read or written. All are locked.
    pub(super) fn commit_locally(&mut self, core: &mut Core, batch: BatchRef, keys: Vec<(OwnedKey, KeyResult)>) {
        for key in keys {
            let to = core.map.core_of(key.0.borrow().partition);
            self.transactions.mailbox.send(to, Message::Local(LocalMessage(Box::new(key))));
        }
        self.on_batch_released(batch.number);
        self.on_batch_decided(core, batch.number, None);
    }

    pub(super) fn on_local_message(&mut self, core: &mut Core, message: LocalMessage) {
        let (key, result) = *message.0;
        let key = key.borrow();
        let stored = EngineKey::new(self.store.engine_mut(), &key, core.now.unix_ms);
        let mut source = TreeSource::new(stored, &mut self.trees, paging(core));
        source.merges = core.cluster.keyspaces.policy(key.bytes).conflicts == Conflicts::Merge;
        source.resume(result.tree);
        if result.usage == KeyUse::Written && source.write(core, &result.change, &[]).is_ok() {
            self.observers.on_applied(&key, Applied::Local(&result.change));
            self.local.has_unlogged = true;
        }
        drop(source);
        self.unlock(core, key.hash, None);
    }
}
