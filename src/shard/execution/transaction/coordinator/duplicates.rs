//! The coordinator's side of a duplication, which gives the destination of RENAME, COPY or MOVE the pages of a large collection
//! (see `trees::duplication`). It takes time in proportion to the collection, and the batch keeps all its locks meanwhile.
//!
//! Invariant: such a batch has only one transaction, so the keys of other clients' transactions do not wait for it.

use std::collections::BTreeSet;

use annulus_cluster::data_plane::effect::Failure;

use super::{Phase, TransactionBatch};
use crate::bugs;
use crate::commands::transaction::{DuplicateNeed, Refusal, RefusalKind};
use crate::shard::core::Core;
use crate::shard::execution::owned_key::owned_key;
use crate::shard::execution::suspension::{PAGES_NOT_WRITTEN, error_of_unavailable};
use crate::shard::execution::transaction::message::Message;
use crate::shard::execution::transaction::scheduler::SHUTTING_DOWN;
use crate::shard::execution::transaction::{Transactions, refusal, refusal_of};
use crate::shard::execution::trees::{Duplication, DuplicationFailure};

/// The reply to a transaction that needs a duplicate; `None` if it has to run again instead.
fn refusal_after(failure: DuplicationFailure) -> Option<Refusal> {
    match failure {
        DuplicationFailure::Read(why) => Some(refusal(RefusalKind::Other, error_of_unavailable(why))),
        DuplicationFailure::Write => Some(refusal(RefusalKind::Other, PAGES_NOT_WRITTEN)),
        DuplicationFailure::Full(fullness) => Some(refusal_of(Failure::of_fullness(fullness))),
        DuplicationFailure::ShuttingDown => Some(refusal(RefusalKind::Other, SHUTTING_DOWN)),
        DuplicationFailure::Removed | DuplicationFailure::Memory => None,
    }
}

impl Transactions {
    /// Begins the duplication that a pass needs, or first gets the locks for it. No transaction of the batch has ended.
    #[cold]
    pub(super) fn begin_duplication(&mut self, core: &Core, mut batch: Box<TransactionBatch>, need: &DuplicateNeed) {
        let needs_lease = !bugs::DUPLICATE_WITHOUT_LEASE.is_on();
        if batch.members.len() > 1 {
            return self.restart_alone(core, batch);
        }
        // Without a lease, any write of another node would repeat the duplication, and the sweeper could free its pages (rule P9).
        if batch.attempt.granted.has_own_copy() && needs_lease {
            return self.restart_with_leases(core, batch);
        }
        let source = owned_key(core, &need.source);
        let destination = owned_key(core, &need.destination);
        if needs_lease && batch.attempt.ask_again_with_lease(destination.hash) {
            self.send_unlock(core, &destination.borrow(), batch.workspace().remove(&need.destination));
            self.batches.due.insert(batch.number);
            return self.batches.keep(batch);
        }
        let to = core.map.core_of(source.partition);
        let original = batch.workspace().take_original(&need.source);
        let mut duplication = Duplication::new(source, destination, original, batch.memory.clone());
        duplication.written_bytes = batch.duplicated_bytes;
        self.mailbox.send(to, Message::ReadPages(Box::new(duplication)));
        batch.attempt.fetches += 1;
        batch.trace(core, "copy");
        self.batches.keep(batch);
    }

    /// Begins again with the first transaction, and lets the others go on without it.
    fn restart_alone(&mut self, core: &Core, mut batch: Box<TransactionBatch>) {
        self.unlock_all(core, &mut batch, Phase::Committing);
        self.scheduler.put_back(batch.members.split_off(1));
        let own: BTreeSet<u128> = batch.members[0].resources().collect();
        let others: Vec<u128> = batch.resources.extract_if(.., |resource| !own.contains(resource)).collect();
        self.scheduler.release(&others);
        batch.attempt.keys.clear();
        drop(batch.memory.close());
        self.batches.restart(batch, 0);
    }

    pub(in crate::shard::execution::transaction) fn on_duplicated(
        &mut self,
        core: &mut Core,
        number: u64,
        duplication: Duplication,
    ) {
        let mut batch = self.batches.take(number);
        let need = DuplicateNeed {
            source: duplication.source.name.to_vec(),
            destination: duplication.destination.name.to_vec(),
        };
        batch.duplicated_bytes = duplication.written_bytes;
        let (original, duplicate) = duplication.finish();
        batch.attempt.fetches -= 1;
        batch.attempt.progress_us = core.now_us();
        batch.workspace().put_original(&need.source, original);
        match duplicate {
            Ok(duplicate) => batch.workspace().add_duplicate(&need, Ok(duplicate)),
            // The transaction ends with the refusal only if its keys turn out to be unchanged.
            Err(failure) if let Some(refusal) = refusal_after(failure) => {
                batch.workspace().add_duplicate(&need, Err(refusal));
            }
            // The batch's next step finds the shortage in its account.
            Err(DuplicationFailure::Memory) => {}
            Err(_) => {
                self.unlock_all(core, &mut batch, Phase::Committing);
                return self.retry_batch(core, batch, None);
            }
        }
        self.batches.due.insert(number);
        self.batches.keep(batch);
    }
}
