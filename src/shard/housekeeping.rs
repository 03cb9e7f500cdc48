//! A core's periodic tasks (publishing metrics, closing idle clients, following a FLUSHALL, checking clock skew) and
//! its graceful shutdown.

use std::sync::Arc;
use std::time::Duration;

use std::sync::atomic::Ordering;

use annulus_engine::Disk;

use super::{Shard, figures};
use crate::limits;
use crate::node::Phase;
use crate::node::shared::control_inbox::ControlSender;
use crate::node::telemetry::logging;
use crate::node::telemetry::metrics::{AddedMetric, Metric};
use crate::node::view::health::TreeHealth;

/// The phase of a core's graceful shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Drain {
    /// The core serves normally.
    No,
    /// Clients get their last replies.
    Clients,
    /// Other cores may still forward their clients' commands. Work that begins now may wait for a core that has ended.
    OtherCores,
    /// The log's buffers are being made durable.
    Engine,
    /// Nothing is left.
    Done,
}

/// The next action of a core's driver.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// Run another event-loop iteration.
    Serve,
    /// Run another iteration, but accept no new clients: the core is shutting down.
    Drain,
    /// The core has ended; everything acknowledged is durable.
    Ended,
}

impl<D: Disk> Shard<D> {
    /// Runs the periodic tasks if they are due. `cargo xtask instructions` leaves it out by its name.
    #[inline(never)]
    pub(super) fn maybe_tick(&mut self) {
        let now = self.core.now.steady_ns;
        if now - self.last_tick_ns < limits::TICK.as_nanos() as u64 {
            return;
        }
        self.last_tick_ns = now;
        let (core, execution, mut router) = self.layers();
        execution.tick(core, &mut router);
        self.links.peers.tick(now / 1000);
        self.tick_links();
        if self.core.number == 0 {
            self.execution.replication.publish_clocks(&self.core);
            self.core.node.backups.cuts.expire(self.core.now_us());
        }
        self.follow_flushes();
        while let Some(listing) = self.execution.resume_listing(&self.core) {
            self.core.start_timing();
            listing.with(|request| self.run_request(request, listing.to));
        }
        self.routing.parts.windows.tick();
        self.core.counts.set(Metric::ConnectionsWaiting, self.clients.waiting.len() as u64);
        self.count_memory();
        self.publish_keyspace_usage(&Arc::clone(&self.core.cluster.keyspaces));
        self.publish_ordered_indexes();
        self.disk_watch.tick(&mut self.core, self.execution.engine().log_write_in_flight());
        self.core.has_finished =
            self.drain >= Drain::OtherCores && self.execution.has_no_requests() && self.routing.parts.is_idle();
        figures::publish(&mut self.core, &self.execution, &self.links);
        self.core.node.load_history.sample(self.core.number, now / 1000, &self.core.counts, self.cpu_time);
        self.core.tracer.expire(self.core.now_us());
        // A process's first view does not describe the cluster yet.
        if self.core.cluster.view.number > 1 && self.execution.is_carried_out() {
            self.core.node.core_has_looked(self.core.number);
        }
        if self.drain != Drain::No {
            self.continue_drain();
        } else if self.core.node.phase() == Phase::Draining {
            self.start_drain();
        } else {
            self.release_watches();
        }
        if now - self.last_slow_tick_ns >= 1_000_000_000 {
            self.last_slow_tick_ns = now;
            self.clients.close_idle(&mut self.core);
            if self.core.number == 0 {
                self.core.node.metrics.look();
                self.core.counts.set(AddedMetric::LogLinesDropped, logging::dropped_lines());
                self.core
                    .counts
                    .set(AddedMetric::IoWindowBytes, self.core.node.io_window_bytes.load(Ordering::Relaxed));
            }
            self.tick_waiters();
            self.report_skew();
            self.count_security();
            self.count_backups();
            self.count_lasting_faults();
            self.publish_hot_keys();
        }
    }

    /// Records the duration of the event-loop iteration that has just ended.
    #[inline]
    pub(crate) fn note_iteration(&mut self, took: Duration) {
        self.execution.note_iteration(&self.core, u64::try_from(took.as_micros()).unwrap_or(u64::MAX));
    }

    /// Follows a FLUSHALL: assigns new dots above its proposed marker, drops the data up to a decided marker, and
    /// reports the progress to the control plane.
    pub(super) fn follow_flushes(&mut self) {
        let view = &self.core.cluster.view;
        let proposal = view.question;
        let dead = view.dead;
        let mut flush = self.flush;
        let has_transactions = self.execution.pause_for_flush(&self.core);
        if let Some(newer) = proposal
            && proposal > flush.heard
            && !has_transactions
        {
            self.execution.on_flush_begun(&self.core);
            let store = &mut self.execution.store;
            flush.heard = proposal;
            flush.stamped = store.engine_mut().stamp_above(newer.clock);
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

    fn publish_hot_keys(&mut self) {
        let core = &mut self.core;
        core.node.frequent_keys.note(core.number, core.hot_keys.end_second(core.number));
        core.counts.set(Metric::HotKeys, core.hot_keys.hot_count() as u64);
    }

    fn start_drain(&mut self) {
        tracing::info!(core = self.core.number, clients = self.clients.len(), "draining");
        assert_eq!(self.drain, Drain::No, "a core ends once");
        self.drain = Drain::Clients;
        self.core.node.control.iter().for_each(ControlSender::ring);
        // The snapshot's client waits for it, and would delay the shutdown.
        self.execution.engine_mut().abandon_snapshot();
        self.clients.close_all_after_replies();
        self.unblock_closed();
    }

    fn continue_drain(&mut self) {
        let before = self.drain;
        match self.drain {
            Drain::Clients | Drain::OtherCores => {
                let mesh = &self.routing.mesh;
                // An abandoned client may wait for ever, for example for a control plane that stopped on a full disk.
                let is_idle = || self.execution.is_idle() && !self.routing.rounds.has_submitted();
                if self.clients.is_empty() || self.has_abandoned_clients && is_idle() {
                    self.drain = Drain::OtherCores;
                }
                if self.drain == Drain::OtherCores
                    && (self.core.node.has_left() || self.has_abandoned_clients)
                    && mesh.is_flushed()
                    && mesh.is_quiet()
                    && self.core.node.core_has_drained(self.core.number)
                    && self.execution.are_local_commits_drained(&self.core)
                {
                    self.execution.engine_mut().begin_close();
                    self.drain = Drain::Engine;
                }
            }
            Drain::Engine if self.execution.engine().is_closed() => self.drain = Drain::Done,
            Drain::No | Drain::Engine | Drain::Done => {}
        }
        assert!(self.drain >= before, "a core that ends never serves again");
    }

    /// Abandons the clients that are still connected after the shutdown timeout.
    pub fn abandon_clients(&mut self) {
        self.has_abandoned_clients = true;
        self.execution.refuse_backlog();
        self.clients.abandon_all(&mut self.core);
    }

    /// Whether this core allows the node's next run to keep assigning dots under the current actor.
    pub fn may_keep_actor(&self) -> bool {
        self.execution.may_keep_actor()
    }

    /// Whether the driver continues.
    pub fn progress(&self) -> Progress {
        match self.drain {
            Drain::No => Progress::Serve,
            Drain::Clients | Drain::OtherCores | Drain::Engine => Progress::Drain,
            Drain::Done => Progress::Ended,
        }
    }
}

impl<D: Disk> Shard<D> {
    fn count_backups(&mut self) {
        let node = &self.core.node;
        let counts = &mut self.core.counts;
        let engine = self.execution.engine();
        counts.set(AddedMetric::BackupMemoryBytes, (engine.view_bytes() + engine.change_list_bytes()) as u64);
        if self.core.number == 0 && node.config.backup.target.is_some() {
            let uptime_s = self.core.now.unix_ms.saturating_sub(node.started_ms) / 1000;
            counts.set(Metric::BackupAgeSeconds, node.backups.age_s(self.core.now.unix_ms).unwrap_or(uptime_s));
            counts.set(Metric::BackupFailing, node.backups.error().is_some().into());
            counts.set(Metric::BackupIntervalSeconds, node.config.backup.every.map_or(0, |every| every.as_secs()));
            counts.set(Metric::BackupsFailed, node.backups.failed.load(Ordering::Relaxed));
            counts.set(Metric::BackupUploadedBytes, node.backups.uploaded_bytes.load(Ordering::Relaxed));
        }
    }

    fn count_lasting_faults(&mut self) {
        let core = &mut self.core;
        if core.number == 0 {
            let view = &core.cluster.view;
            let is_torn = core.node.health.condition().trees == TreeHealth::Torn;
            let is_missing = is_torn || view.may_lack_writes() || view.other_founding.is_some();
            core.counts.set(Metric::DataMissing, is_missing.into());
            core.counts.set(Metric::MembersBlockingGc, view.members_blocking_gc().len() as u64);
        }
    }
}
