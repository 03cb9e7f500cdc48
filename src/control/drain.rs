//! A drain moves a node's work to the other members before it stops, so that their clients notice nothing.
//!
//! ```text
//! fail readiness, and pass      tell the members, which         finish the requests in flight,      at a shutdown:
//! new Paxos rounds on       ─▶  forward no more commands here ─▶ and deliver the hints           ─▶  leave, and close the stores
//! ```
//!
//! The node passes rounds on before it tells the others. A member that went straight to the next proposer would preempt the
//! round that this node is about to commit.
//!
//! Invariant: a draining node stays a replica and an acceptor. A drain changes no quorum, so it may be cut short at any time.

use super::{Control, Host};
use crate::bugs;
use crate::node::Phase;
use crate::node::view::health::{DrainWait, Health};

/// The time for the rounds that are prepared to commit, and later for the last requests to arrive. Round trips are added.
const SETTLE_US: u64 = 30_000;
/// How often the control plane looks at the cores during a drain.
const POLL_US: u64 = 10_000;

/// The progress of this node's drain.
#[derive(Debug, Clone, Copy)]
pub(super) struct Drain {
    began_us: u64,
    /// Since when every member that answers has known of it.
    known_since_us: Option<u64>,
    /// When the node began to shut down.
    stopping_since_us: Option<u64>,
}

impl<H: Host> Control<H> {
    /// Begins or cancels the drain, as the node asks.
    pub(super) fn follow_drain(&mut self) {
        let now_us = self.now().steady_us;
        if !self.node.is_draining() {
            if self.drain.take().is_some() {
                tracing::info!("the drain is cancelled");
            }
            return;
        }
        let is_known = self.is_drain_announced() && self.knows_everyone_of_drain();
        let drain = self.drain.get_or_insert_with(|| {
            tracing::info!("this node drains: the other members take over its work");
            Drain { began_us: now_us, known_since_us: None, stopping_since_us: None }
        });
        drain.known_since_us = if is_known { drain.known_since_us.or(Some(now_us)) } else { None };
        if self.node.phase() == Phase::Draining {
            drain.stopping_since_us.get_or_insert(now_us);
        }
    }

    fn has_settled_since(&self, since_us: u64) -> bool {
        let round_trip_us = self.node.health.condition().round_trip_us;
        self.now().steady_us >= since_us + SETTLE_US + 3 * round_trip_us
    }

    /// Whether the health reports tell of the drain.
    pub(super) fn is_drain_announced(&self) -> bool {
        self.drain.is_some_and(|drain| self.has_settled_since(drain.began_us))
    }

    /// What the drain still waits for; `None` if it has ended, or has not begun.
    pub(super) fn drain_wait(&self, health: &Health) -> Option<DrainWait> {
        let drain = self.drain?;
        let cores = self.node.health.condition();
        let takes_hints = |node| self.control.is_up(node) && health.takes_writes(node);
        if !drain.known_since_us.is_some_and(|since_us| self.has_settled_since(since_us)) {
            Some(DrainWait::Members)
        } else if cores.hints_for.into_iter().any(takes_hints) {
            Some(DrainWait::Hints)
        } else if drain.stopping_since_us.is_some() && !cores.has_finished {
            Some(DrainWait::Requests)
        } else {
            None
        }
    }

    /// Whether the node shuts down, and need not wait any longer.
    pub(super) fn may_leave(&self) -> bool {
        let Some(since_us) = self.drain.and_then(|drain| drain.stopping_since_us) else { return false };
        let health = &self.reports.health;
        // Without a quorum no request can end well. A node that cannot store its files sends no reports.
        let is_useless =
            health.cut_off_since_ms.is_some() || !self.reports.has_peers() || self.node.view.get().health.is_outdated;
        let Some(wait) = self.drain_wait(health) else { return true };
        if is_useless || bugs::STOP_SKIPS_DRAIN.is_on() {
            return true;
        }
        let is_late = u128::from(self.now().steady_us - since_us) >= self.node.config.shutdown_timeout.as_micros();
        if is_late {
            tracing::warn!("this node stops before its drain has ended, which waits for {}", wait.noun());
        }
        is_late
    }

    pub(super) fn drain_due_us(&self) -> Option<u64> {
        let drain = self.drain?;
        let is_running = self.reports.health.drain_wait.is_some() || drain.stopping_since_us.is_some();
        (is_running && !self.is_leaving).then(|| self.now().steady_us + POLL_US)
    }
}
