//! Serves the connections that wait for capacity, and sheds their commands under overload. `clients/fair_queue.rs`
//! decides the order; `execution/window.rs` decides how much capacity a core of a cluster has.
//!
//! A connection waits when the admission window is full, the disk is behind, another core has a backlog, or the
//! event-loop iteration has run for [`PHASE_NS`]. A standalone node applies that time limit only if `shed-after` is set.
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
/// The time that an event-loop iteration spends on each of: new input, waiting connections, and shedding.
const PHASE_NS: u64 = 10_000_000;
/// Shedding is logged when it begins after a pause of this length.
const LOG_AFTER: Duration = Duration::from_secs(10);

impl<D: Disk> Shard<D> {
    /// The allowance of a session whose input has just arrived or was unblocked. It does not overtake waiting sessions,
    /// except with one command if it has no other in flight. The caller closes the reserve that this may open.
    #[inline]
    pub(super) fn admit_arrival(&mut self, index: u32) -> Allowance {
        // Deep pipelines are fastest if they run where they were received. A standalone node gives that up only to shed.
        let is_timed = !self.core.cluster.is_standalone() || !self.core.runtime.shed_after.is_zero();
        let has_time =
            !is_timed || self.core.timing_started_ns().saturating_sub(self.core.iteration_began_ns) < PHASE_NS;
        if has_time && self.clients.waiting.is_empty() && !self.execution.is_stalled() && !self.execution.has_backlog()
        {
            return Allowance::UNLIMITED;
        }
        let session = self.clients.session(index);
        let is_idle = session.waiting_since_ns.is_none() && session.requester.replies.outstanding() == 0;
        let overtakes = is_idle && (self.core.cluster.is_standalone() || self.execution.open_reserve());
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
        let end_ns = self.core.stopwatch_ns() + PHASE_NS;
        while self.has_capacity()
            && let Some(grant) = self.clients.next_waiting(quantum)
        {
            let commands = self.resume_session(grant.index, Some(Allowance::Commands(grant.commands)));
            self.clients.waiting.charge(grant, commands);
            self.is_mesh_next = true;
            if self.core.stopwatch_ns() >= end_ns {
                return;
            }
        }
    }

    #[cold]
    fn shed_late(&mut self) {
        let before = self.core.counts.get(Metric::CommandsShed);
        let waiting = self.clients.waiting.len();
        let end_ns = self.core.stopwatch_ns() + PHASE_NS;
        for _ in 0..waiting {
            let Some(index) = self.clients.next_late(&self.core) else { break };
            self.resume_session(index, Some(Allowance::Shed));
            if self.core.stopwatch_ns() >= end_ns {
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
