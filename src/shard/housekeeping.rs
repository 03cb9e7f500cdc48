//! What a core does now and then: it publishes its figures, closes idle clients, follows a FLUSHALL, and looks at the clocks of others.
//! And its orderly end.

use annulus_engine::Disk;

use super::{Shard, figures};
use crate::limits;
use crate::node::Phase;
use crate::node::shared::control_inbox::ControlSender;
use crate::node::telemetry::metrics::Metric;

/// How far a core's orderly end has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Drain {
    /// It serves.
    No,
    /// Clients get their last replies.
    Clients,
    /// What is in the log's buffers becomes durable.
    Engine,
    /// Nothing is left.
    Done,
}

/// What a core's driver does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// Another turn.
    Serve,
    /// Another turn; no client is accepted any more.
    Drain,
    /// The core has ended; everything acknowledged is durable.
    Ended,
}

impl<D: Disk> Shard<D> {
    /// Housekeeping, when it is time.
    pub(super) fn maybe_tick(&mut self) {
        let now = self.core.now.steady_ns;
        if now - self.last_tick_ns < limits::TICK.as_nanos() as u64 {
            return;
        }
        self.last_tick_ns = now;
        let (core, execution, mut way) = self.rooms();
        execution.tick(core, &mut way);
        self.links.peers.tick(now / 1000);
        self.follow_flushes();
        self.routing.parts.windows.tick();
        let client_bytes = self.clients.buffer_bytes();
        let script_bytes = self.core.scripts.memory_bytes(self.core.map.cores());
        self.core.counts.set(Metric::ClientBufferBytes, client_bytes as u64);
        self.core.counts.set(Metric::ScriptBytes, script_bytes as u64);
        self.execution.engine_mut().set_outside_bytes(client_bytes + script_bytes);
        figures::publish(&mut self.core, &self.execution, &self.links);
        // The first view of a process is none of the cluster's.
        if self.core.cluster.view.number > 1 && self.execution.is_carried_out() {
            self.core.node.core_has_looked(self.core.number);
        }
        if self.drain != Drain::No {
            self.continue_drain();
        } else if self.core.node.phase() == Phase::Draining {
            self.start_drain();
        }
        if now - self.last_slow_tick_ns >= 1_000_000_000 {
            self.last_slow_tick_ns = now;
            self.clients.close_idle(&mut self.core);
            if self.core.number == 0 {
                self.core.node.metrics.look();
            }
            self.look_at_skews();
        }
    }

    /// The store stamps above what a FLUSHALL may delete, and lets go of what one has deleted. The control plane hears of it.
    pub(super) fn follow_flushes(&mut self) {
        let view = &self.core.cluster.view;
        let (question, dead) = (view.question, view.dead);
        let mut flush = self.flush;
        if let Some(newer) = question.filter(|_| question > flush.heard) {
            self.execution.on_flush_begun(&self.core);
            let store = &mut self.execution.store;
            (flush.heard, flush.stamped) = (question, store.engine_mut().stamp_above(newer.clock));
            flush.has_databases = self.execution.has_databases();
        }
        if dead > flush.gone && self.execution.flush_to(&self.core, dead) {
            flush.gone = dead;
        }
        if flush != std::mem::replace(&mut self.flush, flush) {
            self.core.node.flushes.note(self.core.number, flush);
            self.core.node.control.iter().for_each(ControlSender::ring);
        }
    }

    /// Only members count: who was removed may have had any clock.
    fn look_at_skews(&mut self) {
        let view = &self.core.cluster.view;
        let farthest_ms = self.core.node.skews.farthest_ms(|node| view.member(node).is_some());
        self.core.counts.set(Metric::ClockSkewMilliseconds, farthest_ms);
    }

    fn start_drain(&mut self) {
        tracing::info!(core = self.core.number, clients = self.clients.len(), "draining");
        assert_eq!(self.drain, Drain::No, "a core ends once");
        self.drain = Drain::Clients;
        // Its client waits, and would hold up the end.
        self.execution.engine_mut().abandon_snapshot();
        self.clients.close_all_after_replies();
    }

    fn continue_drain(&mut self) {
        let before = self.drain;
        match self.drain {
            Drain::Clients => {
                let mesh = &self.routing.mesh;
                // A client that was given up may wait for ever: for a control plane that has ended with a full disk.
                let are_gone = self.clients.is_empty() || self.has_abandoned_clients && self.execution.is_idle();
                let is_empty = are_gone && mesh.is_flushed() && mesh.is_quiet();
                // Other cores may still send what their clients asked for, until all of them have come this far.
                if is_empty && self.core.node.core_has_drained(self.core.number) {
                    self.execution.engine_mut().begin_close();
                    self.drain = Drain::Engine;
                }
            }
            Drain::Engine if self.execution.engine().is_closed() => self.drain = Drain::Done,
            Drain::No | Drain::Engine | Drain::Done => {}
        }
        assert!(self.drain >= before, "a core that ends never serves again");
    }

    /// Gives clients up that have not gone within the shutdown timeout.
    pub fn abandon_clients(&mut self) {
        self.has_abandoned_clients = true;
        self.clients.abandon_all(&mut self.core);
    }

    /// Whether the node's next life may go on stamping as the actor of now, as far as this core is concerned.
    pub fn may_keep_actor(&self) -> bool {
        self.execution.may_keep_actor()
    }

    /// Whether the driver goes on.
    pub fn progress(&self) -> Progress {
        match self.drain {
            Drain::No => Progress::Serve,
            Drain::Clients | Drain::Engine => Progress::Drain,
            Drain::Done => Progress::Ended,
        }
    }
}
