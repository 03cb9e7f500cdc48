//! Connects a core to its admission controller for background work, which the engine holds: the event loop's iterations
//! go in, and the share of time goes out to the replication protocol.

use annulus_engine::Disk;

use super::Execution;
use crate::node::telemetry::metrics::Metric;
use crate::shard::core::Core;

/// Tells the iterations that served clients from those that did only background work.
#[derive(Debug, Default)]
pub(super) struct Iterations {
    /// A number that grows whenever the core serves a client: its own, another core's or another node's.
    served: u64,
    /// The duration of the last iteration, if it served no client.
    background_us: u64,
}

impl Iterations {
    /// The wait of this iteration's requests; `None` if there were none. They may have arrived at the start of a
    /// background iteration before it.
    fn client_wait_us(&mut self, served: u64, took_us: u64) -> Option<u64> {
        if std::mem::replace(&mut self.served, served) == served {
            self.background_us = took_us;
            return None;
        }
        Some(std::mem::take(&mut self.background_us) + took_us)
    }
}

impl<D: Disk> Execution<D> {
    /// Reports the duration of an event-loop iteration to the admission controller.
    #[inline]
    pub(in crate::shard) fn note_iteration(&mut self, core: &Core, took_us: u64) {
        self.operations.window.on_iteration(took_us);
        let local = core.counts.get(Metric::ReceivedBytes) + core.counts.get(Metric::MeshReceived);
        let served = local + self.replication.shard().peer_requests();
        if let Some(wait_us) = self.iterations.client_wait_us(served, took_us) {
            self.engine_mut().note_client_iteration(wait_us);
        }
    }

    /// Passes the controller's share to the protocol.
    pub(super) fn follow_admission(&mut self) {
        let status = self.engine().admission();
        self.replication.set_background_share(if status.is_paused { 0 } else { status.share_per_mille });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_also_wait_for_the_background_iteration_before_them() {
        let mut iterations = Iterations::default();
        let waits = [(0, 900), (0, 700), (5, 40), (6, 50)].map(|(served, us)| iterations.client_wait_us(served, us));
        assert_eq!(waits, [None, None, Some(740), Some(50)]);
    }
}
