//! The moment of which a run reads all keys. Only a standalone node takes one.
//!
//! The node lets its transactions end, takes the cut, and lets the next ones begin (rule TX20). Other commands never wait.
//! Each core then keeps a view of the cut by copy-on-write: see [`annulus_engine::Cuts`].
//!
//! Invariant: no transaction and no FLUSHALL has taken effect on some cores before a cut, and on others after it.

use std::sync::Arc;
use std::time::Duration;

use annulus_engine::{CutId, Cuts};

use super::cluster::Cluster;
use crate::bugs;

/// Transactions wait at most so long for a cut at its first attempt. Each further attempt doubles the time: it is only
/// needed where a transaction takes about as long.
const FIRST_DRAIN: Duration = Duration::from_millis(100);
const ATTEMPTS_MAX: u32 = 5;
const POLL: Duration = Duration::from_micros(200);
/// Transactions run for so long between two attempts.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// A cut that the cores keep their views of, until it is dropped.
pub(super) struct Cut {
    cuts: Arc<Cuts>,
    pub(super) id: CutId,
    pub(super) unix_ms: u64,
}

impl Cut {
    /// Takes a cut. The error says why there is none.
    pub(super) fn take(cluster: &mut dyn Cluster) -> Result<Self, String> {
        for attempt in 0..ATTEMPTS_MAX {
            if attempt > 0 {
                cluster.pause(RETRY_PAUSE);
            }
            cluster.node().transaction_gate.close(1);
            let cut = Self::take_when_drained(cluster, FIRST_DRAIN * (1 << attempt));
            cluster.node().transaction_gate.end_part();
            if let Some(cut) = cut {
                return Ok(cut);
            }
        }
        Err("transactions, a FLUSHALL or a snapshot did not end in time".to_owned())
    }

    /// The caller has closed the gate.
    fn take_when_drained(cluster: &mut dyn Cluster, time_max: Duration) -> Option<Self> {
        let deadline_ms = u128::from(cluster.now_ms()) + time_max.as_millis();
        // The count ends the wait if the clock is set back.
        for _ in 0..time_max.as_micros() / POLL.as_micros() {
            if cluster.node().transaction_gate.is_empty() || bugs::CUT_SPLITS_TRANSACTION.is_on() {
                let cuts = Arc::clone(&cluster.node().backups.cuts);
                let cut = Self { id: cuts.begin(), cuts, unix_ms: cluster.now_ms() };
                // A FLUSHALL that has ended by now has cost a core its view, unless it came before the cut on all.
                let has_gate_alone = cluster.node().transaction_gate.parts() == 1 || bugs::CUT_SPLITS_FLUSH.is_on();
                // A later join costs the cores their views too.
                let is_standalone = cluster.node().view.get().is_standalone();
                return (has_gate_alone && is_standalone).then_some(cut);
            }
            if u128::from(cluster.now_ms()) >= deadline_ms {
                break;
            }
            cluster.pause(POLL);
        }
        None
    }

    /// Lets a core forget a partition that the run has copied.
    pub(super) fn release(&self, partition: u16) {
        self.cuts.release(self.id, partition);
    }

    /// Lets the cores drop their views.
    pub(super) fn end(&self) {
        self.cuts.end(self.id);
    }
}

impl Drop for Cut {
    fn drop(&mut self) {
        self.end();
    }
}
