//! Runs a core's transactions, and carries their messages to the other cores.

use annulus_engine::Disk;

use super::Shard;
use super::routing::mesh::CoreMessage;

/// The most exchanges between transactions and the replication protocol before other work gets its turn.
const STEPS_MAX: usize = 4;

impl<D: Disk> Shard<D> {
    /// Handles the messages of another core that never wait for capacity.
    pub(super) fn on_envelopes(&mut self, messages: Vec<CoreMessage>) {
        for message in messages {
            match message {
                CoreMessage::Transaction(envelope) => self.execution.transactions.receive(envelope),
                CoreMessage::Tracking(notice) => self.on_tracking_notice(notice),
                CoreMessage::Relayed(message) => self.on_relayed(message),
            }
        }
    }

    #[inline]
    pub(super) fn step_transactions(&mut self) {
        if !self.execution.transactions.is_idle() {
            self.run_transactions();
        }
    }

    fn run_transactions(&mut self) {
        for _ in 0..STEPS_MAX {
            let (core, execution, mut router) = self.layers();
            execution.step_transactions(core, &mut router);
            while let Some(event) = self.execution.transactions.next_event() {
                self.on_transaction_event(event);
            }
            let (core, execution, mut router) = self.layers();
            execution.carry_out(core, &mut router);
            for (to, envelope) in self.execution.transactions.drain_outgoing() {
                self.routing.mesh.send_envelope(to, CoreMessage::Transaction(envelope));
            }
            if !self.execution.transactions.has_due() {
                return;
            }
        }
    }
}
