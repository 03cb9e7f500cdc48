//! Repeats a batch for which a participant has had no lease left (rule TX35). Large batches would take the leases from each
//! other again, so they wait for their turn.
//!
//! Invariant: a batch that waits for its turn holds neither a lock nor memory.

use super::{Phase, TransactionBatch};
use crate::commands::transaction::{Refusal, RefusalKind};
use crate::node::shared::lease_turn::LeaseTurnGuard;
use crate::shard::core::Core;
use crate::shard::execution::transaction::{Transactions, refusal};

/// A batch is large if it has more keys than a core's leases divided by this number.
const LARGE_SHARE: usize = 64;
/// Other batches may have this share of a core's leases. A batch that needs more than the rest is refused.
const OTHERS_SHARE: usize = 6;

const NO_LEASE: &str = "BUSY other transactions have locked too many keys; nothing was changed: send it again";
const TOO_MANY_LEASES: &str = "ERR the transaction has too many keys that are watched or hold large collections; nothing \
                               was changed: use fewer keys at once";

/// A participant's answer when it has no lease left.
pub(in crate::shard::execution::transaction) fn no_lease() -> Refusal {
    refusal(RefusalKind::NoLease, NO_LEASE)
}

pub(super) enum Turn {
    NotNeeded,
    Awaited,
    Taken { _guard: LeaseTurnGuard },
}

impl Turn {
    /// Returns whether the batch may begin its next attempt.
    pub(super) fn try_take(&mut self, core: &Core) -> bool {
        if let Self::Awaited = self {
            let Some(guard) = core.node.lease_turn.try_take() else { return false };
            *self = Self::Taken { _guard: guard };
        }
        true
    }
}

impl Transactions {
    #[cold]
    pub(super) fn on_lease_shortage(&mut self, core: &mut Core, mut batch: Box<TransactionBatch>) {
        self.unlock_all(core, &mut batch, Phase::Committing);
        let leases_max = self.thresholds.leases_max;
        match batch.turn {
            Turn::NotNeeded if batch.attempt.keys.len() > leases_max / LARGE_SHARE => {
                batch.turn = Turn::Awaited;
                batch.trace(core, "retry");
                self.batches.restart(batch, 0);
            }
            Turn::Taken { .. } if batch.attempt.granted.leases() >= leases_max - leases_max / OTHERS_SHARE => {
                self.split_batch(core, batch, &refusal(RefusalKind::Other, TOO_MANY_LEASES));
            }
            _ => self.retry_batch(core, batch, Some(no_lease())),
        }
    }
}
