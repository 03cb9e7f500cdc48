//! The tracker knows which clients of this node cache which keys of this core, and has the replicas watch those keys.
//!
//! As in Redis, a client that leaves stays in the table until its keys change.
//!
//! Invariant: all readers of an entry have read the same version, which a majority of replicas watches. Each reader is told
//! when the entry goes, unless its own NOLOOP write is the cause.

use std::collections::{BTreeSet, VecDeque};

use annulus_engine::Key;
use annulus_object::Database;
use smallvec::SmallVec;

use super::broadcasts::Broadcasts;
use super::message::{Cause, Header, Report, WatchRequest};
use super::noloop::NoloopWrites;
use super::read_version::{Lifetime, ReadVersion};
use super::sessions::{PING_US, Sessions, cores_of};
use super::table::{DROPS_MAX, Entry, Table, own_partitions};
use crate::commands::connection::tracking::Prefixes;
use crate::node::shared::tracking::ClientRef;
use crate::node::telemetry::metrics::Metric;
use crate::peers::core_inbox::PeerCore;
use crate::shard::core::Core;
use crate::shard::core::tracking_notice::{FlushScope, Push, TrackingNotice};
use crate::shard::execution::owned_key::OwnedKey;
use crate::shard::execution::request::ReplyTo;
use crate::shard::links::Links;

struct TrackedKey {
    /// The id of its watches. A slow replica may still report an earlier one.
    watch: u64,
    digest: u64,
    lifetime: Lifetime,
    /// In ascending order.
    readers: SmallVec<[ClientRef; 1]>,
}

impl Entry for TrackedKey {
    fn heap_bytes(&self) -> usize {
        if self.readers.spilled() { self.readers.capacity() * size_of::<ClientRef>() } else { 0 }
    }

    fn expires_at_ms(&self) -> u64 {
        self.lifetime.expires_at_ms
    }
}

#[derive(Default)]
pub(in crate::shard) struct Tracker {
    keys: Table<TrackedKey>,
    /// The readers of all keys together.
    items: usize,
    last_watch: u64,
    broadcasts: Broadcasts,
    pub(super) sessions: Sessions,
    pub(super) noloop: NoloopWrites,
    next_ping_us: u64,
    /// The subscriptions that wait for the pongs of a round.
    subscribing: VecDeque<(u64, ReplyTo)>,
    /// The reads and the invalidations of this iteration.
    reads: Vec<(ClientRef, OwnedKey, ReadVersion)>,
    invalidations: Vec<(ClientRef, OwnedKey)>,
    due_flush: Option<FlushScope>,
    /// This core's shares of the node's keys, items and prefixes.
    published: [usize; 3],
}

impl Tracker {
    pub(super) fn is_idle(&self) -> bool {
        self.keys.is_empty() && self.broadcasts.is_empty() && self.sessions.is_empty() && self.noloop.is_empty()
    }

    pub(super) fn bytes(&self) -> usize {
        self.keys.bytes() + self.broadcasts.prefixes.bytes()
    }

    /// Whether a write of the key concerns a client of this node.
    pub(super) fn covers(&self, key: &Key<'_>) -> bool {
        self.keys.get(key).is_some() || self.broadcasts.prefixes.matching(key.bytes).next().is_some()
    }

    pub(super) fn on_read(&mut self, reader: ClientRef, key: &Key<'_>, version: Option<ReadVersion>) {
        match version.filter(|version| version.context.fits()) {
            Some(version) => self.reads.push((reader, OwnedKey::of(key), version)),
            None => self.invalidations.push((reader, OwnedKey::of(key))),
        }
    }

    pub(super) fn register_reads(&mut self, core: &Core) {
        for (reader, owned, version) in std::mem::take(&mut self.reads) {
            let key = owned.borrow();
            if self.keys.get(&key).is_some_and(|tracked| tracked.digest != version.digest) {
                self.invalidate(core, &key, Cause::Other);
            }
            let Some(mut tracked) = self.keys.remove(&key).or_else(|| self.watch(core, &owned, &version)) else {
                self.invalidations.push((reader, owned));
                continue;
            };
            tracked.lifetime = tracked.lifetime.shorter(version.lifetime);
            if let Err(at) = tracked.readers.binary_search(&reader) {
                tracked.readers.insert(at, reader);
                self.items += 1;
            }
            self.keys.insert(&key, tracked);
        }
    }

    fn watch(&mut self, core: &Core, key: &OwnedKey, version: &ReadVersion) -> Option<TrackedKey> {
        self.last_watch += 1;
        let id = self.last_watch;
        for replica in self.sessions.majority(core, key.partition)? {
            self.sessions.request(replica, WatchRequest::Watch { key: key.clone(), id, version: version.clone() });
        }
        Some(TrackedKey { watch: id, digest: version.digest, lifetime: version.lifetime, readers: SmallVec::new() })
    }

    fn invalidate(&mut self, core: &Core, key: &Key<'_>, cause: Cause) {
        let Some(tracked) = self.keys.remove(key) else { return };
        self.items -= tracked.readers.len();
        let readers = tracked.readers.into_iter().filter(|reader| cause != Cause::Client(reader.id));
        self.invalidations.extend(readers.map(|reader| (reader, OwnedKey::of(key))));
        // A write ends the other replicas' watches by itself.
        if cause == Cause::Other {
            for replica in self.sessions.majority(core, key.partition).unwrap_or_default() {
                self.sessions.request(replica, WatchRequest::Unwatch(OwnedKey::of(key)));
            }
        }
    }

    pub(super) fn invalidate_partition(&mut self, core: &Core, partition: u16) {
        for key in self.keys.select(partition, |_, _| true) {
            self.invalidate(core, &key.borrow(), Cause::Other);
        }
    }

    /// Tells all clients to empty their caches.
    pub(super) fn flush(&mut self, core: &Core, why: &'static str) {
        if !self.keys.is_empty() {
            tracing::info!(core = core.number, keys = self.keys.len(), why, "all tracked keys are invalidated");
        }
        self.due_flush = Some(FlushScope::AllClients);
        self.clear();
    }

    fn clear(&mut self) {
        self.keys = Table::default();
        self.items = 0;
        self.reads.clear();
        self.sessions.request_all(WatchRequest::UnwatchAll);
    }

    /// Invalidates the keys that have expired or exceed this core's share of the limit. Returns whether more are due.
    pub(super) fn expire(&mut self, core: &mut Core) -> bool {
        let keys_max = match core.runtime.tracked_keys_max as usize {
            0 => usize::MAX,
            of_node => (of_node + usize::from(core.number)) / usize::from(core.map.cores()),
        };
        for _ in 0..DROPS_MAX {
            let Some(key) = self.keys.next_to_drop(core, keys_max) else { return false };
            self.invalidate(core, &key.borrow(), Cause::Other);
        }
        true
    }

    pub(in crate::shard) fn subscribe(&mut self, core: &Core, client: ClientRef, prefixes: Prefixes, to: ReplyTo) {
        self.sessions.follow_members(core, true);
        self.sessions.has_prefixes = true;
        for prefix in prefixes {
            if self.broadcasts.prefixes.add(&prefix, client) {
                self.sessions.request_all(WatchRequest::Subscribe(prefix));
            }
        }
        self.subscribing.push_back((self.sessions.ping(core.now_us()), to));
    }

    pub(in crate::shard) fn unsubscribe(&mut self, client: ClientRef, prefixes: Prefixes) {
        for prefix in prefixes {
            if self.broadcasts.prefixes.remove(&prefix, client) {
                self.sessions.request_all(WatchRequest::Unsubscribe(prefix));
            }
        }
        self.sessions.has_prefixes = !self.broadcasts.prefixes.is_empty();
    }

    pub(super) fn on_reports(&mut self, core: &Core, peer: PeerCore, header: Header, reports: Vec<Report>) {
        let Some(sequence) = self.sessions.sequence(peer, header) else { return };
        if !sequence.receive(header) {
            return self.on_session_failed(core, peer, "a replica's report was lost");
        }
        for report in reports {
            if let Report::Pong { flush_marker, cores } = report {
                if flush_marker > core.cluster.view.dead || Some(cores) != cores_of(core, peer.node) {
                    return self.on_session_failed(core, peer, "this node's view of the cluster is outdated");
                }
                self.due_flush = self.due_flush.max(self.sessions.on_pong(peer));
            } else if let Some(report) = self.noloop.attribute(report) {
                self.on_report(core, report);
            }
        }
    }

    /// Handles the reports of this core's reporter, and those that have waited for a NOLOOP write.
    pub(super) fn on_local_reports(&mut self, core: &Core, reports: Vec<Report>) {
        let mut due = self.noloop.take_released();
        due.extend(reports.into_iter().filter_map(|report| self.noloop.attribute(report)));
        for report in due {
            self.on_report(core, report);
        }
    }

    fn on_report(&mut self, core: &Core, report: Report) {
        match report {
            Report::Changed { key, watch: Some(id), cause } => {
                if self.keys.get(&key.borrow()).is_some_and(|tracked| tracked.watch == id) {
                    self.invalidate(core, &key.borrow(), cause);
                }
            }
            Report::Changed { key, watch: None, cause } => {
                let replicas = self.sessions.majority(core, key.partition).map_or(1, |trusted| trusted.len());
                self.broadcasts.on_report(key, cause, replicas, core.now_us());
            }
            Report::BulkChange => self.due_flush = self.due_flush.max(Some(FlushScope::BroadcastClients)),
            Report::Evicted { partition, horizon } => {
                self.sessions.request_all(WatchRequest::Evicted { partition, horizon });
            }
            Report::Pong { .. } => unreachable!("it belongs to its session"),
        }
    }

    pub(super) fn on_reset(&mut self, core: &Core, peer: PeerCore, header: Header) {
        if self.sessions.sequence(peer, header).is_some() {
            self.on_session_failed(core, peer, "a replica has lost its watches");
        }
    }

    fn on_session_failed(&mut self, core: &Core, peer: PeerCore, why: &'static str) {
        match self.sessions.restart(core, peer) {
            Some(FlushScope::AllClients) => self.flush(core, why),
            scope => self.due_flush = self.due_flush.max(scope),
        }
    }

    pub(super) fn tick(&mut self, core: &Core) {
        let now_us = core.now_us();
        self.noloop.expire(now_us);
        self.broadcasts.tick(now_us);
        while let Some(peer) = self.sessions.next_expired(now_us) {
            self.on_session_failed(core, peer, "a replica does not answer");
        }
        if now_us < self.next_ping_us || self.is_idle() {
            return;
        }
        self.next_ping_us = now_us + PING_US;
        let has_prefixes = self.sessions.has_prefixes;
        if core.node.tracking.clients.get() == 0 && !has_prefixes {
            self.sessions.close_all();
            return self.clear();
        }
        self.sessions.follow_members(core, has_prefixes);
        self.sessions.ping(now_us);
        if has_prefixes && own_partitions(core).any(|partition| self.sessions.majority(core, partition).is_none()) {
            self.due_flush = self.due_flush.max(Some(FlushScope::BroadcastClients));
        }
    }

    /// Sends this iteration's requests and invalidations. Returns the subscriptions that are complete.
    pub(super) fn send(&mut self, core: &mut Core, links: &mut Links) -> Vec<ReplyTo> {
        self.sessions.send(core, links, &self.broadcasts.prefixes);
        let mut sent = BTreeSet::new();
        for (client, key) in std::mem::take(&mut self.invalidations) {
            if sent.insert((client.id, key.hash)) {
                let push = Push::Keys(vec![Database::split(key.borrow().bytes).1.into()]);
                core.send_notice(client.core, TrackingNotice::Invalidate { client: client.id, push });
            }
        }
        self.broadcasts.send(core);
        if let Some(scope) = self.due_flush.take()
            && core.node.tracking.clients.get() > 0
        {
            core.counts.add(Metric::TrackingFlushes, 1);
            for to in 0..core.map.cores() {
                core.send_notice(to, TrackingNotice::Flush(scope));
            }
        }
        self.publish(core);
        let next = || self.subscribing.pop_front_if(|(round, _)| self.sessions.is_answered(*round));
        std::iter::from_fn(next).map(|(_, to)| to).collect()
    }

    fn publish(&mut self, core: &mut Core) {
        core.counts.set(Metric::TrackedKeys, self.keys.len() as u64);
        // Every core has all prefixes.
        let prefixes = if core.number == 0 { self.broadcasts.prefixes.iter().len() } else { 0 };
        let node = &core.node.tracking;
        let shares = [(&node.keys, self.keys.len()), (&node.items, self.items), (&node.prefixes, prefixes)];
        for ((total, share), published) in shares.into_iter().zip(&mut self.published) {
            total.change_share(std::mem::replace(published, share), share);
        }
    }
}
