//! Announces the keys that the engine has expired or evicted.
//!
//! ```text
//! report ─▶ the first reachable replica? ─▶ read the name ─▶ is the key gone? ─▶ `expired`, `evicted`
//! ```
//!
//! Invariant (rule K2): a cluster node announces a version only after a majority has shown no live value and no later
//! version. Otherwise a stale replica would end a session that was renewed.

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_engine::{Disk, Key, Removal, RemovalCause};
use annulus_object::value::transaction::Intent;

use super::operations::Purpose;
use super::readings::Reading;
use super::task_queues::BatchState;
use super::{Execution, Fetched};
use crate::commands::read_object::ReadObject;
use crate::config::EventClasses;
use crate::node::telemetry::metrics::Metric;
use crate::shard::core::Core;

/// The most reads of names, and of replicas, in flight.
const IN_FLIGHT_MAX: usize = 64;
/// The most removals that wait for another check.
const RETRIES_MAX: usize = 1024;
/// A check without a result is repeated for so long after the removal.
const RETRY_US: u64 = 5_000_000;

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
}

fn is_announcer(core: &Core, removal: Removal) -> bool {
    core.cluster.coverage.as_ref().is_none_or(|coverage| coverage.covers(removal.partition))
}

impl RemovedKey {
    fn announce(&self, core: &mut Core) {
        let events = match self.removal.cause {
            RemovalCause::Expired => core.event(EventClasses::EXPIRED, "expired", &self.name),
            _ => core.event(EventClasses::EVICTED, "evicted", &self.name),
        };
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
    pub(super) fn on_replicas_read(&mut self, core: &mut Core, removed: RemovedKey, object: Option<ReadObject<'_>>) {
        self.in_flight -= 1;
        let Some(object) = object.filter(|object| !Intent::is_in(object.encoded())) else {
            return self.retry(core, removed);
        };
        if object.visible().is_none() && object.latest().is_none_or(|dot| dot.clock <= removed.removal.clock) {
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
        core.counts.add(Metric::KeyspaceEventsDropped, self.engine_mut().removals().take_dropped());
    }

    /// Goes on with the engine's reports. A standalone node calls this before it commits the events of a write, with the
    /// key that it has `written`: the write may have found that key expired.
    #[inline]
    pub(in crate::shard) fn step_removals(&mut self, core: &mut Core, written: Option<&Key<'_>>) {
        if !self.engine_mut().removals().is_empty() || !self.removals.due.is_empty() {
            self.check_removals(core, written);
        }
    }

    #[cold]
    fn check_removals(&mut self, core: &mut Core, written: Option<&Key<'_>>) {
        while core.cluster.is_standalone() || self.removals.in_flight < IN_FLIGHT_MAX && self.replication.has_room() {
            if let Some(removed) = self.removals.due.pop() {
                self.check_removal(core, removed);
                continue;
            }
            let Some((removal, name)) = self.engine_mut().removals().pop_named() else { break };
            let removed = RemovedKey { removal, name };
            if written.is_some_and(|key| *key.bytes == *removed.name) {
                removed.announce(core)
            } else {
                self.check_removal(core, removed)
            }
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
        } else if self.engine().describe(&key, core.now.unix_ms).is_none() {
            removed.announce(core);
        }
    }
}
