//! Client tracking on a key's core: observes reads and writes, and drives the core's tracker and reporter.
//! `shard/tracking.rs` states the rules.

mod broadcasts;
mod message;
mod noloop;
mod prefixes;
mod read_version;
mod reporter;
mod sessions;
mod table;
mod tracker;

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::placement::route::Routes;
use annulus_engine::{Disk, Key};
use annulus_object::Dot;

use super::batch::Batch;
use super::request::{ReplyTo, Request};
use super::trees::TreeSource;
use super::{Applied, Execution, Observers};
use crate::commands::consistency::ClientOptions;
use crate::commands::draft::Change;
use crate::commands::table::{Command, Route, Row};
use crate::commands::unit;
use crate::node::shared::tracking::ClientRef;
use crate::node::telemetry::metrics::Metric;
use crate::peers::core_inbox::PeerCore;
use crate::shard::core::{Core, Surroundings};
use crate::shard::links::Links;
use message::Frame;
use read_version::{Lifetime, digest_of};
use reporter::Reporter;
use table::own_partitions;
use tracker::Tracker;

pub(in crate::shard) use message::is_tracking_frame;
pub(super) use read_version::ReadVersion;

/// A clock that is set back by more than this may bring expired values back.
const CLOCK_STEP_MS: u64 = 500;

#[derive(Default)]
pub(in crate::shard) struct Tracking {
    pub(in crate::shard) tracker: Tracker,
    pub(in crate::shard) reporter: Reporter,
    /// Each iteration has to end with a step.
    pub(in crate::shard) is_active: bool,
    /// The last step has left work.
    pub(in crate::shard) has_due: bool,
    last_tick_ms: u64,
}

/// The version that a command has read from its source.
fn read_version_of<D: Disk>(source: &mut TreeSource<'_, D>) -> ReadVersion {
    if let Some(object) = &source.object {
        return ReadVersion::of_object(object);
    }
    let stored = &mut source.key;
    let plan = stored.plan.take();
    let now_ms = stored.now_ms;
    let lifetime = match stored.record() {
        Ok(record) => record.map(|record| Lifetime::of(record.siblings(), now_ms)),
        // The command needs only the index, or else it runs again.
        Err(_) => stored.engine.describe(stored.key, now_ms).map(|it| Lifetime::new(it.expires_at_ms, it.clock)),
    };
    stored.plan = plan;
    let versions = stored.engine.versions(stored.key);
    let digest = digest_of(versions.siblings.iter().map(|version| version.dot));
    ReadVersion { context: versions.context, digest, lifetime: lifetime.unwrap_or(Lifetime::ABSENT) }
}

/// Whether a request has a read-only command. A script counts if it `has_called` one.
fn has_read(request: &Request<'_>, has_called: bool) -> bool {
    let reads = |row: &Row| if row.route == Route::Script { has_called } else { !row.writes() };
    match request.command() {
        Command::Exec => unit::commands(request.args).any(|(row, _)| reads(row)),
        _ => reads(request.row),
    }
}

impl Tracking {
    /// Whether the commands of other clients matter.
    pub(super) fn has_interest(&self) -> bool {
        !self.reporter.is_empty() || !self.tracker.noloop.is_empty()
    }

    /// Whether a read has to pass its version to [`Tracking::on_read`].
    pub(super) fn wants_read(&self, options: ClientOptions, key: &Key<'_>) -> bool {
        options.tracked_reader().is_some() || self.reporter.has_prefix_of(key)
    }

    /// Observes a read. It has no version if it has seen uncommitted changes, and then NOLOOP does not hide their write.
    pub(super) fn on_read(&mut self, reader: Option<ClientRef>, key: &Key<'_>, version: Option<ReadVersion>) {
        self.is_active = true;
        if let Some(version) = &version {
            self.reporter.note_lifetime(key, version.lifetime);
        } else {
            self.tracker.noloop.forget(key.hash);
        }
        if let Some(reader) = reader {
            self.tracker.on_read(reader, key, version);
        }
    }

    /// Observes the lock of a transaction, and returns the key's version if any client may need it.
    pub(super) fn on_locked<D: Disk>(
        &mut self,
        source: &mut TreeSource<'_, D>,
        has_clients: bool,
    ) -> Option<Box<ReadVersion>> {
        let key = source.key.key;
        if !has_clients && !self.reporter.has_prefix_of(key) {
            return None;
        }
        self.tracker.noloop.forget(key.hash);
        let version = read_version_of(source);
        self.reporter.note_lifetime(key, version.lifetime);
        Some(Box::new(version))
    }

    #[inline(never)]
    pub(super) fn on_applied(&mut self, key: &Key<'_>, write: Applied<'_>) {
        match write {
            Applied::Local(change) => self.reporter.on_local_write(key, change, self.tracker.noloop.forget(key.hash)),
            Applied::Replicated(object) => self.reporter.on_replicated_write(key, object),
        }
    }

    /// Observes the acknowledgement of a client's write in a cluster.
    pub(super) fn on_written(&mut self, client: u64, hash: u128, dot: Dot) {
        self.tracker.noloop.on_written(client, hash, dot);
    }

    /// Any key of this core may have changed without a write.
    pub(in crate::shard) fn invalidate_all(&mut self, core: &Core, why: &'static str) {
        self.is_active |= core.node.tracking.clients.get() > 0;
        if self.is_active {
            self.tracker.flush(core, why);
            self.reporter.end_sessions();
        }
    }

    /// Every node invalidates its own clients' keys at a FLUSHALL, so the sessions go on.
    pub(in crate::shard) fn on_flushall(&mut self, core: &Core) {
        self.is_active |= core.node.tracking.clients.get() > 0;
        if self.is_active {
            self.tracker.flush(core, "FLUSHALL");
            self.reporter.on_flushall();
        }
    }

    pub(in crate::shard) fn follow_view(&mut self, core: &Core, before: &Surroundings) {
        let now = &core.cluster;
        if now.view.dead != before.view.dead {
            self.on_flushall(core);
        }
        if !self.is_active {
            return;
        }
        if now.is_standalone() != before.is_standalone() {
            self.tracker.flush(core, "the node has joined a cluster");
        }
        // Last-writer-wins shows other siblings.
        let [old, new] = [before, now].map(|cluster| cluster.keyspaces.list());
        if old != new && old.iter().chain(new).any(|keyspace| keyspace.policy.is_lww()) {
            self.tracker.flush(core, "the keyspaces have changed");
        }
        if !mutated(Mutation::WatchOutlivesReplica) {
            for partition in own_partitions(core) {
                let [old, new] = [before, now].map(|cluster| cluster.view.routes.owners(partition));
                if old.len() != new.len() || old.iter().any(|replica| !new.contains(replica)) {
                    self.tracker.invalidate_partition(core, partition);
                    self.reporter.end_watches_in(partition);
                }
            }
        }
    }
}

impl Observers {
    /// Whether tracking may have to know of a command.
    #[inline(always)]
    pub(super) fn may_track(&self, request: &Request<'_>) -> bool {
        self.has_interest | request.asker.tracking.is_set()
    }

    /// The next write of a key has only the changes of this NOLOOP client.
    pub(super) fn expect_own_write(&mut self, core: &Core, client: u64, key: &Key<'_>) {
        if self.tracking.tracker.covers(key) {
            self.tracking.tracker.noloop.expect_write(client, key.hash, core.now_us());
            self.has_interest = true;
        }
    }

    /// Observes a tracking client's write that has not loaded its key. A transaction may have read the new value.
    #[cold]
    pub(super) fn track_blind_write(&mut self, core: &Core, request: &Request<'_>) {
        if request.asker.tracking.is_noloop() {
            self.expect_own_write(core, request.asker.client, request.the_key());
        }
        if has_read(request, true) {
            self.tracking.on_read(request.asker.tracked_reader(), request.the_key(), None);
        }
    }
}

impl<D: Disk> Batch<'_, D> {
    /// Observes a command that has run or has stopped: a long reply goes on from the version of such a run.
    #[cold]
    pub(super) fn track(&mut self, core: &mut Core, request: &Request<'_>, was_changed: bool) {
        let key = request.the_key();
        let options = request.asker;
        let is_changed = !matches!(self.change, Change::None);
        if is_changed && !was_changed && options.tracking.is_noloop() {
            self.observers.expect_own_write(core, options.client, key);
        } else if is_changed {
            self.observers.tracking.tracker.noloop.on_change(options, key.hash);
        }
        let has_called = std::mem::take(&mut core.collections.script_reader) == options.client;
        if self.observers.tracking.wants_read(options, key) && has_read(request, has_called) {
            let version = (!is_changed).then(|| read_version_of(&mut self.source));
            self.observers.tracking.on_read(options.tracked_reader(), key, version);
        }
    }
}

impl<D: Disk> Execution<D> {
    /// Handles a frame of another node. A malformed one leaves a gap.
    pub(in crate::shard) fn on_tracking_frame(&mut self, core: &Core, links: &mut Links, peer: PeerCore, bytes: &[u8]) {
        let Tracking { tracker, reporter, is_active, .. } = &mut self.observers.tracking;
        *is_active = true;
        match Frame::decode(bytes, core.map.partitions(), &core.hash_key) {
            Some(Frame::Requests(header, requests)) if reporter.accept(core, peer, header) => {
                for request in requests {
                    reporter.on_request(core, &mut self.store, Some(peer), request);
                }
            }
            Some(Frame::Requests(header, _)) => links.send_tracking(core, peer, &header.reset_frame()),
            Some(Frame::Reports(header, reports)) => tracker.on_reports(core, peer, header, reports),
            Some(Frame::Reset(header)) => tracker.on_reset(core, peer, header),
            None => {}
        }
        self.observers.update_interest();
    }

    /// Registers this iteration's reads, and sends what is due. Returns the subscriptions that are complete.
    pub(in crate::shard) fn step_tracking(&mut self, core: &mut Core, links: &mut Links) -> Vec<ReplyTo> {
        let Tracking { tracker, reporter, is_active, has_due, .. } = &mut self.observers.tracking;
        *has_due = reporter.expire(core);
        tracker.on_local_reports(core, reporter.take_local());
        tracker.register_reads(core);
        *has_due |= tracker.expire(core);
        while let Some(request) = tracker.sessions.local.pop_front() {
            reporter.on_request(core, &mut self.store, None, request);
            tracker.on_local_reports(core, reporter.take_local());
        }
        reporter.send(core, links);
        let subscribed = tracker.send(core, links);
        *is_active = !tracker.is_idle() || !reporter.is_idle();
        self.observers.update_interest();
        subscribed
    }

    /// Runs the timeouts, and returns the memory in use.
    pub(in crate::shard) fn tick_tracking(&mut self, core: &mut Core) -> usize {
        let tracking = &mut self.observers.tracking;
        if std::mem::replace(&mut tracking.last_tick_ms, core.now.unix_ms) > core.now.unix_ms + CLOCK_STEP_MS {
            tracking.invalidate_all(core, "the clock was set back");
        }
        if tracking.is_active {
            tracking.tracker.tick(core);
            tracking.reporter.tick(core, &self.store);
        }
        let bytes = tracking.tracker.bytes() + tracking.reporter.bytes();
        core.counts.set(Metric::TrackingBytes, bytes as u64);
        bytes
    }
}
