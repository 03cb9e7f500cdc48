//! Serves the connections that wait for capacity, and sheds their commands under overload. `clients/fair_queue.rs`
//! decides the order; `execution/window.rs` decides how much capacity a core of a cluster has.
//!
//! A connection waits when the admission window is full, the disk is behind, another core has a backlog, or the
//! time slice for input has ended (`core/time_slices.rs`). The waiting connections get a slice of their own, and so does shedding.
//! Only the commands of clients are shed, never the requests of other nodes.
//!
//! Invariant: a command is shed only after the event-loop iteration has used up its capacity.

use std::time::Duration;

use annulus_engine::Disk;

use super::Shard;
use super::clients::fair_queue::Allowance;
use crate::node::telemetry::metrics::Metric;

/// Commands that a waiting connection runs before the next one is served.
const QUANTUM: usize = 64;
/// The same on a standalone node. Its commands are so cheap that a send for every 64 replies would slow it down.
const STANDALONE_QUANTUM: usize = 1024;
/// Shedding is logged when it begins after a pause of this length.
const LOG_AFTER: Duration = Duration::from_secs(10);

impl<D: Disk> Shard<D> {
    /// The allowance of a session whose input has just arrived or was unblocked. It does not overtake waiting sessions,
    /// except with one command if it has no other in flight. The caller closes the reserve that this may open.
    #[inline]
    pub(super) fn admit_arrival(&mut self, index: u32) -> Allowance {
        let has_time = self.core.has_time_for_input();
        if has_time && self.clients.waiting.is_empty() && !self.execution.is_stalled() && !self.execution.has_backlog()
        {
            return Allowance::UNLIMITED;
        }
        let session = self.clients.session(index);
        let is_idle = session.waiting_since_ns.is_none() && session.requester.replies.outstanding() == 0;
        let overtakes = is_idle
            && self.core.has_time_for_single_commands()
            && (self.core.cluster.is_standalone() || self.execution.open_reserve());
        Allowance::Commands(usize::from(overtakes))
    }

    /// Whether the core can take another command of a client.
    pub(super) fn has_capacity(&self) -> bool {
        !self.execution.is_stalled()
            && !self.execution.has_backlog()
            && !self.routing.mesh.any_congested()
            && self.routing.rounds.may_submit()
    }

    /// Serves waiting sessions while there is capacity and time, and then sheds those that have waited too long.
    pub(super) fn serve_waiting(&mut self) {
        if !self.clients.waiting.is_empty() {
            self.run_quanta();
        }
        if self.clients.waiting.check_overload(self.core.now.steady_ns) && !self.core.runtime.shed_after.is_zero() {
            self.shed_late();
        }
    }

    fn run_quanta(&mut self) {
        let quantum = if self.core.cluster.is_standalone() { STANDALONE_QUANTUM } else { QUANTUM };
        self.core.renew_input_slice();
        while self.has_capacity()
            && let Some(grant) = self.clients.next_waiting(quantum)
        {
            let commands = self.resume_session(grant.index, Some(Allowance::Commands(grant.commands)));
            self.clients.waiting.charge(grant, commands);
            self.is_mesh_next = true;
            if !self.core.has_time_for_input() {
                return;
            }
        }
    }

    #[cold]
    fn shed_late(&mut self) {
        let before = self.core.counts.get(Metric::CommandsShed);
        let waiting = self.clients.waiting.len();
        self.core.renew_input_slice();
        for _ in 0..waiting {
            let Some(index) = self.clients.next_late(&self.core) else { break };
            self.resume_session(index, Some(Allowance::Shed));
            if !self.core.has_time_for_input() {
                break;
            }
        }
        let has_shed = self.core.counts.get(Metric::CommandsShed) > before;
        if has_shed && self.clients.waiting.note_shed(self.core.now.steady_ns) >= LOG_AFTER {
            tracing::warn!(
                core = self.core.number,
                connections = waiting,
                "this core is overloaded: commands that wait longer than shed-after are refused with BUSY"
            );
        }
    }
}
