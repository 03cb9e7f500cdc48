//! The usual cleanup: its key is free, and this node's own copy has only the intent, whose outcome the core knows. It needs no
//! task and no round, only a conditional accept.
//!
//! Invariant: it makes the write that a round would make, and a round follows if it fails.

use annulus_cluster::data_plane::cut_off::RequestOptions;
use annulus_cluster::data_plane::effect::Answer;
use annulus_cluster::data_plane::event::Put;
use annulus_engine::{Disk, Key};

use crate::commands::consistency::ClientOptions;
use crate::commands::read_object::{ReadObject, without_flushed};
use crate::shard::core::Core;
use crate::shard::execution::Execution;
use crate::shard::execution::operations::Purpose;
use crate::shard::execution::paxos::{allows_own_copy, has_expiry_to_announce, needs_no_merge};
use crate::shard::execution::protocol_requests::{majority_quorum, put_request};
use crate::shard::execution::request::Target;
use crate::shard::execution::task_queues::BatchState;
use crate::shard::execution::transaction::TransactionRequest;

impl<D: Disk> Execution<D> {
    /// The object of a free key with an image in the place of its intent. The accept fails if the `kept` one is out of date.
    fn resolved_if_free(&mut self, core: &Core, key: &Key<'_>, kept: Option<Vec<u8>>) -> Option<Vec<u8>> {
        let quorum = majority_quorum(core);
        if kept.is_some() {
            return if self.is_free(core, key, quorum) { kept } else { None };
        }
        let stored = self.read_if_free(core, key, quorum)?;
        let resolved = self.transactions.resolve_decided(&stored);
        self.replication.reuse_buffer(stored);
        resolved.map(|(resolved, _)| resolved)
    }

    /// Returns whether it has sent the accept. The key's commands then wait for the answer.
    pub(super) fn try_clean_alone(&mut self, core: &Core, key: &Key<'_>, kept: Option<Vec<u8>>) -> bool {
        let policy = core.cluster.keyspaces.policy(key.bytes);
        let is_possible = !core.cluster.is_standalone()
            && !self.tasks.is_closed()
            && self.tasks.state(key.hash).is_none()
            && allows_own_copy(&core.cluster, policy);
        if !is_possible {
            return false;
        }
        let quorum = majority_quorum(core);
        let Some(resolved) = self.resolved_if_free(core, key, kept) else { return false };
        let unflushed = without_flushed(&resolved, core.cluster.view.dead);
        let object = ReadObject::new(&unflushed, core.now.unix_ms);
        if !needs_no_merge(&object) || has_expiry_to_announce(core, &object) {
            return false;
        }
        let (write, _) = object.rewrite_keeping_siblings();
        let context = object.context_after_prepare(core.cluster.has_promise_reports());
        let purpose = Purpose::Transaction(TransactionRequest::Cleanup(key.hash));
        let token = self.operations.begin_internal(core, key, purpose);
        let target = Target { key: *key, options: ClientOptions::internal(), policy };
        let put = Put { context: Some(&context), quorum, ..put_request(core, token, target, write) };
        self.tasks.begin(key.hash, BatchState::Committing);
        // After a doubt the cleanup is simply repeated.
        let options = RequestOptions::default().with_if(RequestOptions::HAS_RECEIPT, true);
        self.accept_if_unchanged(core, &put, object.latest(), options);
        true
    }

    pub(in crate::shard::execution::transaction) fn on_lone_cleanup_answer(
        &mut self,
        core: &Core,
        hash: u128,
        answer: &Answer,
    ) {
        let cleanups = &mut self.transactions.cleanups;
        let cleanup = cleanups.lone.remove(&hash).expect("a cleanup awaits its answer");
        let key = cleanup.key.borrow();
        let waiter = cleanup.waiter;
        if let Answer::Failed(_) = answer {
            cleanups.in_flight -= 1;
            self.tasks.push(cleanups.task(core, key, waiter));
        } else {
            if let Answer::WrittenBeside { .. } = answer {
                let policy = core.cluster.keyspaces.policy(key.bytes);
                self.tasks.purge_beside(Target { key, options: ClientOptions::internal(), policy });
            }
            self.on_key_rewritten(core, hash);
            self.transactions.on_cleanup_ended(hash, waiter, true);
        }
        self.tasks.end_batch(hash);
    }
}
