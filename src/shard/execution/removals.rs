//! Announces the keys that the engine has expired or evicted.
//!
//! ```text
//! the engine's report ─▶ the first reachable replica? ─▶ read the name ─▶ is the key gone? ─┬─▶ `expired`, `evicted`
//! a command that may write the key ─▶ has its value expired? ───────────────────────────────┘
//! ```
//!
//! The second way is for a key that is written again before the first one ends. It also puts `expired` before the events of
//! that write. Both may announce one expiry, so the event has an id that follows from the key and its expiry time.
//!
//! Invariant (rule K2): a cluster node announces a version only after a majority has shown no live value and no later
//! version. Otherwise a stale replica would end a session that was renewed.

use annulus_base::random;
use annulus_cluster::base::feature::Feature;
use annulus_cluster::base::ids::Home;
use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::data_plane::store::{Store, Versions};
use annulus_cluster::placement::route::Routes;
use annulus_engine::{Disk, Key, Limits, Removal, RemovalCause};
use annulus_object::value;
use annulus_object::value::transaction::Intent;

use super::operations::Purpose;
use super::owned_key::{OwnedKey, key_of};
use super::readings::Reading;
use super::task_queues::BatchState;
use super::{Execution, Fetched};
use crate::commands::read_object::ReadObject;
use crate::config::EventClasses;
use crate::node::shared::event_queue::Events;
use crate::node::telemetry::metrics::Metric;
use crate::shard::core::Core;
use crate::shard::core::notifier::Reservation;

/// The most reads of names, and of replicas, in flight.
const IN_FLIGHT_MAX: usize = 64;
/// The most removals that wait for another check.
const RETRIES_MAX: usize = 1024;
/// A check without a result is repeated for so long after the removal.
const RETRY_US: u64 = 5_000_000;
/// A command announces an expiry of at most this age. Nodes remember the ids of their events for longer.
const RECENT_MS: u64 = Limits::PRODUCTION.passed_after_ms;

pub(super) struct RemovedKey {
    removal: Removal,
    name: Box<[u8]>,
}

/// The removals that a core checks.
#[derive(Default)]
pub(super) struct RemovalChecks {
    in_flight: usize,
    /// These are checked as soon as there is room.
    due: Vec<RemovedKey>,
    /// These are due at the next tick.
    retries: Vec<RemovedKey>,
    /// A standalone node has met these when it has locked their keys, and announces them before the commit.
    met: Vec<RemovedKey>,
}

fn is_announcer(core: &Core, removal: Removal) -> bool {
    core.cluster.coverage.as_ref().is_none_or(|coverage| coverage.covers(removal.partition))
}

/// Whether the commands of a cluster node announce the expiries that they meet.
#[inline]
pub(super) fn announces_met_expiries(core: &Core) -> bool {
    core.collections.events.classes.has(EventClasses::EXPIRED) && core.cluster.view.routes.supports(Feature::ExpiryIds)
}

/// The time at which a key has expired, if that was lately and nothing was written since.
pub(super) fn recent_expiry_ms(object: &ReadObject<'_>) -> Option<u64> {
    let last = object.siblings().last()?;
    let is_key = last.value.is_some_and(|stored| !value::is_hidden(stored) && !value::is_deferred(stored));
    let is_recent = (object.now_ms.saturating_sub(RECENT_MS).max(1)..=object.now_ms).contains(&last.expires_at_ms);
    (is_key && is_recent && object.visible().is_none()).then_some(last.expires_at_ms)
}

fn expiry_event(core: &Core, name: &[u8], expires_at_ms: u64) -> Events {
    let id = key_of(core, name).hash as u64 ^ random::mix(expires_at_ms);
    let mut log = core.collections.events.with_same_settings();
    log.record_with_id(EventClasses::EXPIRED, "expired", name, Some(id));
    log.take()
}

fn announce_expiry(core: &mut Core, name: &[u8], expires_at_ms: u64) {
    let event = expiry_event(core, name, expires_at_ms);
    core.notifier.commit(None, event);
}

/// The key of a blind write, while [`Execution::look_for_expiry`] reads it.
#[derive(Debug)]
pub(super) struct OverwrittenKey {
    key: OwnedKey,
    reservation: Reservation,
}

impl OverwrittenKey {
    /// Ends the read. Its object is `None` if no majority has answered.
    pub(super) fn on_read(&self, core: &mut Core, object: Option<&ReadObject<'_>>) {
        let event = object.and_then(recent_expiry_ms).map(|at_ms| expiry_event(core, &self.key.name, at_ms));
        core.notifier.settle(self.reservation, event.unwrap_or_default());
    }
}

/// Announces the expiry in an object that a majority has returned.
#[inline]
pub(super) fn announce_met_expiry(core: &mut Core, name: &[u8], object: &ReadObject<'_>) {
    if announces_met_expiries(core)
        && let Some(expires_at_ms) = recent_expiry_ms(object)
    {
        announce_expiry(core, name, expires_at_ms);
    }
}

impl RemovedKey {
    fn announce(&self, core: &mut Core) {
        if self.removal.cause == RemovalCause::Expired {
            return announce_expiry(core, &self.name, self.removal.expires_at_ms);
        }
        let events = core.event(EventClasses::EVICTED, "evicted", &self.name);
        core.notifier.commit(None, events);
    }
}

impl RemovalChecks {
    fn retry(&mut self, core: &mut Core, removed: RemovedKey) {
        if core.now_us() < removed.removal.at_us + RETRY_US && self.retries.len() + self.due.len() < RETRIES_MAX {
            self.retries.push(removed);
        } else {
            core.counts.add(Metric::KeyspaceEventsDropped, 1);
        }
    }

    /// Handles the record of a removed version.
    pub(super) fn on_name_read(&mut self, core: &mut Core, removal: Removal, record: &Fetched) {
        self.in_flight -= 1;
        match record {
            Ok(record) => self.due.push(RemovedKey { removal, name: record.key().into() }),
            Err(_) => core.counts.add(Metric::KeyspaceEventsDropped, 1),
        }
    }

    /// Handles the object of a majority; `None` if none has answered.
    pub(super) fn on_replicas_read(
        &mut self,
        core: &mut Core,
        mut removed: RemovedKey,
        object: Option<ReadObject<'_>>,
    ) {
        self.in_flight -= 1;
        let Some(object) = object.filter(|object| !Intent::is_in(object.encoded())) else {
            return self.retry(core, removed);
        };
        if object.visible().is_none() && object.latest().is_none_or(|dot| dot.clock <= removed.removal.clock) {
            // Siblings may have different expiries, and all nodes have to name the same one.
            removed.removal.expires_at_ms = recent_expiry_ms(&object).unwrap_or(removed.removal.expires_at_ms);
            removed.announce(core);
        }
    }
}

impl<D: Disk> Execution<D> {
    /// Has the engine report the removals whose classes are on.
    pub(in crate::shard) fn select_removals(&mut self, classes: EventClasses) {
        let causes = [(EventClasses::EXPIRED, RemovalCause::Expired), (EventClasses::EVICTED, RemovalCause::Evicted)];
        self.engine_mut()
            .removals()
            .select(causes.into_iter().filter_map(|(class, it)| classes.has(class).then_some(it)));
    }

    pub(super) fn tick_removals(&mut self, core: &mut Core) {
        self.removals.due.append(&mut self.removals.retries);
        if self.removals.due.is_empty() && self.removals.in_flight == 0 {
            self.engine_mut().removals().forget_taken();
        }
        core.counts.add(Metric::KeyspaceEventsDropped, self.engine_mut().removals().take_dropped());
    }

    /// Notes the removal that a standalone node meets when it loads a key. [`Execution::announce_met_removals`] follows.
    #[cold]
    pub(super) fn meet_removal(&mut self, key: &Key<'_>, now_ms: u64) {
        if let Some(removal) = self.engine_mut().take_removal(key, now_ms) {
            self.removals.met.push(RemovedKey { removal, name: key.bytes.into() });
        }
    }

    #[inline]
    pub(super) fn announce_met_removals(&mut self, core: &mut Core) {
        for removed in self.removals.met.drain(..) {
            removed.announce(core);
        }
    }

    /// Does both, if events are on.
    #[inline(always)]
    pub(super) fn announce_removal_of(&mut self, core: &mut Core, key: &Key<'_>) {
        if core.collections.events.is_on() {
            self.meet_removal(key, core.now.unix_ms);
            self.announce_met_removals(core);
        }
    }

    /// Reads the key of a blind write that follows, unless this node knows that no expired value is replaced.
    #[cold]
    pub(super) fn look_for_expiry(&mut self, core: &mut Core, key: &Key<'_>) {
        let view = &core.cluster.view;
        if view.routes.owners(key.partition).contains(&view.own) {
            let mut versions = Versions::default();
            self.store.versions(Home::Owned(key.partition), key, &mut versions);
            if versions.siblings.last().is_none_or(|last| !last.is_over(core.now.unix_ms)) {
                return;
            }
        }
        let placeholder = expiry_event(core, key.bytes, 0);
        let overwritten = OverwrittenKey { key: OwnedKey::of(key), reservation: core.notifier.reserve(placeholder) };
        self.read_majority(core, *key, Purpose::Overwritten(Box::new(overwritten)));
    }

    /// Goes on with the engine's reports.
    #[inline]
    pub(in crate::shard) fn step_removals(&mut self, core: &mut Core) {
        if !self.engine_mut().removals().is_empty() || !self.removals.due.is_empty() || !self.removals.met.is_empty() {
            self.check_removals(core);
        }
    }

    #[cold]
    fn check_removals(&mut self, core: &mut Core) {
        self.announce_met_removals(core);
        while core.cluster.is_standalone() || self.removals.in_flight < IN_FLIGHT_MAX && self.replication.has_room() {
            if let Some(removed) = self.removals.due.pop() {
                self.check_removal(core, removed);
                continue;
            }
            let Some((removal, name)) = self.engine_mut().removals().pop_named() else { break };
            self.check_removal(core, RemovedKey { removal, name });
        }
        while self.removals.in_flight + self.removals.due.len() < IN_FLIGHT_MAX
            && let Some((removal, plan)) = self.engine_mut().removals().pop_unread()
        {
            if !is_announcer(core, removal) {
                continue;
            }
            if !self.readings.start(self.store.engine_mut(), &plan, Reading::Removal(removal)) {
                return self.engine_mut().removals().put_back(removal, plan);
            }
            self.removals.in_flight += 1;
        }
    }

    fn check_removal(&mut self, core: &mut Core, removed: RemovedKey) {
        if !is_announcer(core, removed.removal) {
            return;
        }
        let name = removed.name.clone();
        let key = self.key(&name, removed.removal.partition);
        if !core.cluster.is_standalone() && !mutated(Mutation::ExpiredByStaleReplica) {
            self.removals.in_flight += 1;
            self.read_majority(core, key, Purpose::Removal(Box::new(removed)));
        } else if matches!(self.tasks.state(key.hash), Some(BatchState::Open(_) | BatchState::Locked)) {
            // The batch may renew the key.
            self.removals.retry(core, removed);
        } else if core.cluster.is_standalone() {
            self.announce_removal_of(core, &key);
        } else if self.engine().describe(&key, core.now.unix_ms).is_none() {
            removed.announce(core);
        }
    }
}
