//! The reporter tells trackers of the changes of this core's keys: once for each watch, and always for a prefix.
//!
//! The index has no names, so it cannot say which keys of a prefix expire or are evicted. But a client can cache only a value
//! that was read or written during its subscription. So every member remembers the lifetimes of those.
//!
//! Invariant: a watch is reported before it is dropped, unless its tracker has ended it, or will find its session ended.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use annulus_cluster::base::ids::{Home, StoreToken};
use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::data_plane::store::{Store, Versions};
use annulus_cluster::placement::route::Routes;
use annulus_engine::{Disk, Key};
use annulus_object::{Clock, Dot, ObjectView};
use annulus_replica_store::ReplicaStore;

use super::message::{Cause, Header, Report, Sequence, WatchRequest};
use super::prefixes::PrefixTable;
use super::read_version::{Lifetime, NEVER, ReadVersion, digest_of};
use super::sessions::{LEASE_US, Peer};
use super::table::{DROPS_MAX, Entry, Table, own_partitions};
use crate::commands::draft::Change;
use crate::peers::core_inbox::PeerCore;
use crate::shard::core::Core;
use crate::shard::execution::owned_key::OwnedKey;
use crate::shard::links::Links;

struct Watch {
    tracker: Peer,
    id: u64,
    version: ReadVersion,
}

impl Entry for Vec<Watch> {
    fn heap_bytes(&self) -> usize {
        self.capacity() * size_of::<Watch>()
            + self.iter().map(|it| size_of_val(it.version.context.entries())).sum::<usize>()
    }
}

impl Entry for Lifetime {
    fn expires_at_ms(&self) -> u64 {
        self.expires_at_ms
    }
}

/// The session of another node's tracker.
struct Session {
    sequence: Sequence,
    heard_us: u64,
    partitions: Range<u16>,
}

#[derive(Default)]
pub(in crate::shard) struct Reporter {
    watches: Table<Vec<Watch>>,
    /// The trackers that may have watches. Only their end needs a scan of the table.
    watchers: BTreeSet<Peer>,
    prefixes: PrefixTable<Peer>,
    /// The keys of those prefixes that may vanish without a write.
    lifetimes: Table<Lifetime>,
    evicts: bool,
    sessions: BTreeMap<PeerCore, Session>,
    outgoing: BTreeMap<Peer, Vec<Report>>,
    /// The eviction horizons at the last tick.
    horizons: BTreeMap<u16, Clock>,
    /// The partitions of the bulk transfers in flight, by their tokens, and of those that have ended since the last tick.
    ingesting: BTreeMap<u64, u16>,
    ingested: BTreeSet<u16>,
}

/// The cause of a change that brings these versions, if there are any.
fn cause_of(mut dots: impl Iterator<Item = Dot>) -> Option<Cause> {
    dots.next().map(|first| if dots.next().is_none() { Cause::Write(first) } else { Cause::Other })
}

fn is_replica(core: &Core, partition: u16) -> bool {
    let view = &core.cluster.view;
    core.map.core_of(partition) == core.number
        && (core.cluster.is_standalone() || view.routes.owners(partition).contains(&view.own))
}

/// Whether the store has moved beyond the version of a read, or cannot tell (rule C1).
fn is_outdated<D: Disk>(core: &Core, store: &ReplicaStore<D>, key: &Key<'_>, read: &ReadVersion) -> bool {
    if !is_replica(core, key.partition) || read.lifetime.birth <= store.engine().eviction_horizon(key.partition) {
        return true;
    }
    let mut stored = Versions::default();
    store.versions(Home::Owned(key.partition), key, &mut stored);
    let mut dots = stored.siblings.iter().map(|version| version.dot);
    if mutated(Mutation::WatchWithoutVersion) {
        false
    } else if core.cluster.is_standalone() {
        // A delete may leave no tombstone.
        digest_of(dots) != read.digest
    } else {
        dots.any(|dot| !read.context.covers(dot))
    }
}

impl Reporter {
    pub(super) fn is_empty(&self) -> bool {
        self.watches.is_empty() && self.prefixes.is_empty()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.is_empty() && self.sessions.is_empty()
    }

    pub(super) fn bytes(&self) -> usize {
        self.watches.bytes() + self.prefixes.bytes() + self.lifetimes.bytes()
    }

    pub(super) fn has_prefix_of(&self, key: &Key<'_>) -> bool {
        !self.prefixes.is_empty() && self.prefixes.matching(key.bytes).next().is_some()
    }

    /// Whether a frame begins or continues a session.
    pub(super) fn accept(&mut self, core: &Core, peer: PeerCore, header: Header) -> bool {
        if let Some(sequence) = Sequence::begun_by(header)
            && !core.cluster.is_standalone()
        {
            self.end_session(peer);
            self.sessions.insert(peer, Session { sequence, heard_us: 0, partitions: 0..0 });
        }
        let Some(session) = self.sessions.get_mut(&peer).filter(|it| it.sequence.is_session_of(header)) else {
            return false;
        };
        session.heard_us = core.now_us();
        let is_next = session.sequence.receive(header);
        if !is_next {
            self.end_session(peer);
        }
        is_next
    }

    fn end_session(&mut self, peer: PeerCore) {
        if self.sessions.remove(&peer).is_none() {
            return;
        }
        let tracker = Some(peer);
        self.outgoing.remove(&tracker);
        self.unwatch_all(tracker);
        let subscribed = self.prefixes.iter().filter(|(_, trackers)| trackers.contains(&tracker));
        for prefix in subscribed.map(|(prefix, _)| prefix.to_vec()).collect::<Vec<_>>() {
            self.unsubscribe(tracker, &prefix);
        }
    }

    /// Each tracker learns of it with its next ping.
    pub(super) fn end_sessions(&mut self) {
        while let Some((&peer, _)) = self.sessions.first_key_value() {
            self.end_session(peer);
        }
    }

    pub(super) fn on_request<D: Disk>(
        &mut self,
        core: &Core,
        store: &mut ReplicaStore<D>,
        tracker: Peer,
        request: WatchRequest,
    ) {
        match request {
            WatchRequest::Open(partitions) => {
                if let Some(session) = tracker.and_then(|peer| self.sessions.get_mut(&peer)) {
                    session.partitions = partitions;
                }
            }
            WatchRequest::Watch { key, id, version } if is_outdated(core, store, &key.borrow(), &version) => {
                self.report(tracker, Report::Changed { key, watch: Some(id), cause: Cause::Other });
            }
            WatchRequest::Watch { key, id, version } => {
                self.watchers.insert(tracker);
                self.replace_watch(tracker, &key.borrow(), Some(Watch { tracker, id, version }));
            }
            WatchRequest::Unwatch(key) => self.replace_watch(tracker, &key.borrow(), None),
            WatchRequest::UnwatchAll => self.unwatch_all(tracker),
            WatchRequest::Subscribe(prefix) => {
                self.evicts = store.engine().evicts();
                self.prefixes.add(&prefix, tracker);
            }
            WatchRequest::Unsubscribe(prefix) => self.unsubscribe(tracker, &prefix),
            WatchRequest::Evicted { partition, horizon } => store.raise_eviction_horizon(partition, horizon),
            WatchRequest::Ping => {
                self.report(tracker, Report::Pong { flush_marker: core.cluster.view.dead, cores: core.map.cores() });
            }
        }
    }

    fn report(&mut self, tracker: Peer, report: Report) {
        self.outgoing.entry(tracker).or_default().push(report);
    }

    fn replace_watch(&mut self, tracker: Peer, key: &Key<'_>, new: Option<Watch>) {
        let mut watches = self.watches.remove(key).unwrap_or_default();
        watches.retain(|watch| watch.tracker != tracker);
        watches.reserve_exact(new.iter().len());
        watches.extend(new);
        if !watches.is_empty() {
            self.watches.insert(key, watches);
        }
    }

    fn unwatch_all(&mut self, tracker: Peer) {
        if !self.watchers.remove(&tracker) {
            return;
        }
        self.watches.retain(|watches| {
            watches.retain(|watch| watch.tracker != tracker);
            !watches.is_empty()
        });
    }

    fn unsubscribe(&mut self, tracker: Peer, prefix: &[u8]) {
        self.prefixes.remove(prefix, tracker);
        if self.prefixes.is_empty() {
            self.lifetimes = Table::default();
        }
    }

    /// Reports and ends those watches of a key for which there is a cause.
    fn end_watches(&mut self, key: &Key<'_>, cause_for: impl Fn(&ReadVersion) -> Option<Cause>) {
        let Some(mut watches) = self.watches.remove(key) else { return };
        watches.retain(|watch| {
            let Some(cause) = cause_for(&watch.version) else { return true };
            self.report(watch.tracker, Report::Changed { key: OwnedKey::of(key), watch: Some(watch.id), cause });
            false
        });
        if !watches.is_empty() {
            self.watches.insert(key, watches);
        }
    }

    pub(super) fn end_watches_in(&mut self, partition: u16) {
        for key in self.watches.select(partition, |_, _| true) {
            self.end_watches(&key.borrow(), |_| Some(Cause::Other));
        }
    }

    /// The distinct trackers among some subscribers that have a partition.
    fn trackers_of<'a>(
        &self,
        partition: u16,
        prefixes: impl Iterator<Item = (&'a [u8], &'a BTreeSet<Peer>)>,
    ) -> BTreeSet<Peer> {
        let has_partition =
            |tracker: &Peer| tracker.is_none_or(|peer| self.sessions[&peer].partitions.contains(&partition));
        prefixes.flat_map(|(_, trackers)| trackers).copied().filter(has_partition).collect()
    }

    /// Reports a key to the subscribers of its prefixes.
    fn broadcast(&mut self, key: &Key<'_>, cause: Cause) {
        self.lifetimes.remove(key);
        for tracker in self.trackers_of(key.partition, self.prefixes.matching(key.bytes)) {
            self.report(tracker, Report::Changed { key: OwnedKey::of(key), watch: None, cause });
        }
    }

    fn broadcast_about(&mut self, partition: u16, report: &Report) {
        for tracker in self.trackers_of(partition, self.prefixes.iter()) {
            self.report(tracker, report.clone());
        }
    }

    pub(super) fn note_lifetime(&mut self, key: &Key<'_>, lifetime: Lifetime) {
        let may_vanish = lifetime.expires_at_ms != NEVER || self.evicts && lifetime != Lifetime::ABSENT;
        if may_vanish && self.has_prefix_of(key) && self.lifetimes.get(key) != Some(&lifetime) {
            let known = self.lifetimes.remove(key).unwrap_or(lifetime);
            self.lifetimes.insert(key, known.shorter(lifetime));
        }
    }

    pub(super) fn on_local_write(&mut self, key: &Key<'_>, change: &Change, cause: Cause) {
        let stays_absent = |read: &ReadVersion| matches!(change, Change::Delete) && read.lifetime == Lifetime::ABSENT;
        self.end_watches(key, |read| (!stays_absent(read)).then_some(cause));
        if self.has_prefix_of(key) {
            self.broadcast(key, cause);
            if let Change::Set { expires_at_ms, .. } | Change::Expiry(expires_at_ms) = change {
                self.note_lifetime(key, Lifetime::new(*expires_at_ms, Clock::MAX));
            }
        }
    }

    pub(super) fn on_replicated_write(&mut self, key: &Key<'_>, object: &[u8]) {
        let siblings = || ObjectView::checked_before(object).siblings();
        let dots = || siblings().map(|sibling| sibling.dot);
        self.end_watches(key, |read| cause_of(dots().filter(|dot| !read.context.covers(*dot))));
        if self.has_prefix_of(key) {
            self.broadcast(key, cause_of(dots()).unwrap_or(Cause::Other));
            self.note_lifetime(key, Lifetime { birth: Clock::MAX, ..Lifetime::of(siblings(), 0) });
        }
    }

    /// This node may have served an old value after a subscriber's node had flushed.
    pub(super) fn on_flushall(&mut self) {
        self.lifetimes = Table::default();
        for tracker in self.prefixes.iter().flat_map(|(_, trackers)| trackers).copied().collect::<BTreeSet<_>>() {
            self.report(tracker, Report::BulkChange);
        }
    }

    /// The store begins to ingest another replica's records, which pass no other hook.
    pub(in crate::shard::execution) fn on_ingesting(&mut self, token: StoreToken, partition: u16) {
        self.ingesting.insert(token.0, partition);
    }

    pub(in crate::shard::execution) fn on_ingested(&mut self, token: StoreToken) {
        let partition = self.ingesting.remove(&token.0);
        if !self.is_empty() {
            self.ingested.extend(partition);
        }
    }

    /// Reports the keys that have expired or exceed the memory. Returns whether more are due.
    pub(super) fn expire(&mut self, core: &mut Core) -> bool {
        for _ in 0..DROPS_MAX {
            if let Some(key) = self.lifetimes.next_to_drop(core, usize::MAX) {
                self.broadcast(&key.borrow(), Cause::Other);
            } else if let Some(key) = self.watches.next_to_drop(core, usize::MAX) {
                self.end_watches(&key.borrow(), |_| Some(Cause::Other));
            } else {
                return false;
            }
        }
        true
    }

    pub(super) fn tick<D: Disk>(&mut self, core: &Core, store: &ReplicaStore<D>) {
        while let Some((&peer, _)) = self.sessions.iter().find(|(_, it)| core.now_us() >= it.heard_us + 2 * LEASE_US) {
            self.end_session(peer);
        }
        for partition in std::mem::take(&mut self.ingested).into_iter().filter(|it| is_replica(core, *it)) {
            self.end_watches_where(partition, |key, read| is_outdated(core, store, key, read));
            self.broadcast_about(partition, &Report::BulkChange);
        }
        if store.engine().evicts() && !mutated(Mutation::EvictionNotInvalidated) {
            for partition in own_partitions(core) {
                self.follow_horizon(core, partition, store.engine().eviction_horizon(partition));
            }
        }
    }

    fn end_watches_where(&mut self, partition: u16, test: impl Fn(&Key<'_>, &ReadVersion) -> bool) {
        let has_any = |key: &Key<'_>, watches: &Vec<Watch>| watches.iter().any(|watch| test(key, &watch.version));
        for key in self.watches.select(partition, has_any) {
            self.end_watches(&key.borrow(), |read| test(&key.borrow(), read).then_some(Cause::Other));
        }
    }

    fn follow_horizon(&mut self, core: &Core, partition: u16, horizon: Clock) {
        if self.horizons.insert(partition, horizon).unwrap_or(Clock::ZERO) == horizon {
            return;
        }
        self.end_watches_where(partition, |_, read| read.lifetime.birth <= horizon);
        for key in self.lifetimes.select(partition, |_, lifetime| lifetime.birth <= horizon) {
            self.broadcast(&key.borrow(), Cause::Other);
        }
        let view = &core.cluster.view;
        if is_replica(core, partition) && view.members.len() > view.routes.owners(partition).len() {
            self.broadcast_about(partition, &Report::Evicted { partition, horizon });
        }
    }

    /// Takes the reports for this core's own tracker.
    pub(super) fn take_local(&mut self) -> Vec<Report> {
        self.outgoing.remove(&None).unwrap_or_default()
    }

    pub(super) fn send(&mut self, core: &Core, links: &mut Links) {
        for (tracker, reports) in std::mem::take(&mut self.outgoing) {
            let peer = tracker.expect("the local tracker has taken its reports");
            let session = self.sessions.get_mut(&peer).expect("reports end with their session");
            session.sequence.send(reports, |frame| links.send_tracking(core, peer, frame));
        }
    }
}
