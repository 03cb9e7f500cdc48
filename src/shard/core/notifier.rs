//! A core's keyspace events from their commit until the end of the event-loop iteration: see `notifications`.
//!
//! Invariant: the events of a key keep their order, although the two logs of a core complete their writes in any order.

use std::collections::BTreeSet;

use annulus_engine::Commit;

use super::Core;
use crate::commands::events::EventLog;
use crate::config::{Config, EventClasses};
use crate::node::shared::event_queue::{self, Events, UncommittedBytes};

/// What events wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Awaited {
    Log(Commit),
    /// A read that tells whether the event has happened.
    Read(Reservation),
}

/// The place of an event in the order of its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::shard) struct Reservation(u64);

#[derive(Debug, Default)]
pub(crate) struct Notifier {
    pending: Vec<(Option<Awaited>, Events)>,
    has_ready: bool,
    reservations: u64,
    /// The size of the pending events.
    bytes: usize,
    bytes_max: usize,
    dropped: u64,
    uncommitted: UncommittedBytes,
}

impl Notifier {
    pub(in crate::shard) fn new(config: &Config) -> Self {
        Self { bytes_max: event_queue::bytes_max(config), ..Self::default() }
    }

    /// A log whose events count in [`Self::bytes`] while their writes are in flight.
    pub(in crate::shard) fn new_log(&self, classes: EventClasses) -> EventLog {
        EventLog::new(classes, self.bytes_max, self.uncommitted.clone())
    }

    /// The memory of this core's events that are not in the node's queue yet.
    pub(in crate::shard) fn bytes(&self) -> usize {
        self.bytes + self.uncommitted.get()
    }

    /// Takes the events of a write that has succeeded, or does once the log write `after` is durable.
    #[inline]
    pub(in crate::shard) fn commit(&mut self, after: Option<Commit>, events: Events) {
        if !events.is_empty() {
            self.push(after.map(Awaited::Log), events);
        }
    }

    /// Keeps the place of an event that may have happened, and so holds back the later events of its key.
    pub(in crate::shard) fn reserve(&mut self, event: Events) -> Reservation {
        self.reservations += 1;
        let reservation = Reservation(self.reservations);
        if self.bytes < self.bytes_max {
            self.push(Some(Awaited::Read(reservation)), event);
        }
        reservation
    }

    /// Puts the real events, if there are any, into a reserved place.
    pub(in crate::shard) fn settle(&mut self, reservation: Reservation, mut events: Events) {
        let Some(place) = self.pending.iter_mut().find(|(after, _)| *after == Some(Awaited::Read(reservation))) else {
            return self.commit(None, events);
        };
        events.charge_to(None);
        *place = (None, events);
        self.has_ready = true;
    }

    #[inline(never)]
    fn push(&mut self, after: Option<Awaited>, mut events: Events) {
        if self.bytes < self.bytes_max {
            events.charge_to(None);
            self.bytes += events.bytes();
            self.pending.push((after, events));
            self.has_ready |= after.is_none();
        } else {
            self.dropped += events.iter().count() as u64;
        }
    }

    /// The number of events that have found no room since the last call.
    pub(in crate::shard) fn take_dropped(&mut self) -> u64 {
        std::mem::take(&mut self.dropped)
    }

    /// Releases the events of a log write, or drops them if it has failed.
    pub(in crate::shard) fn on_log_commit(&mut self, ended: Commit, is_durable: bool) {
        self.has_ready |= !self.pending.is_empty();
        self.pending.retain_mut(|(after, _)| {
            let has_ended = |awaited: &mut Awaited| match *awaited {
                Awaited::Log(commit) => commit.instance == ended.instance && commit <= ended,
                Awaited::Read(_) => false,
            };
            after.take_if(has_ended).is_none() || is_durable
        });
    }

    #[inline]
    pub(in crate::shard) fn has_ready(&self) -> bool {
        self.has_ready
    }

    /// Takes the events that wait neither for the log nor for an earlier event of their key.
    pub(in crate::shard) fn take_ready(&mut self) -> Events {
        self.has_ready = false;
        let end = self.pending.iter().rposition(|(after, _)| after.is_none()).map_or(0, |last| last + 1);
        let mut ready = Events::default();
        let mut waiting_keys = BTreeSet::<&[u8]>::new();
        for (after, events) in &mut self.pending[..end] {
            if after.is_none() && !events.iter().any(|event| waiting_keys.contains(event.key)) {
                ready.append(events);
            } else {
                waiting_keys.extend(Events::iter(events).map(|event| event.key));
            }
        }
        drop(waiting_keys);
        self.pending.retain(|(_, events)| !events.is_empty());
        self.bytes = self.pending.iter().map(|(_, events)| events.bytes()).sum();
        ready
    }
}

impl Core {
    /// An event that no handler records; none if its class is off.
    pub(in crate::shard) fn event(&self, class: EventClasses, name: &str, key: &[u8]) -> Events {
        let mut log = self.collections.events.with_same_settings();
        log.record(class, name, key);
        log.take()
    }
}
