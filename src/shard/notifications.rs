//! Keyspace notifications: follows the setting, and publishes the events of all cores of the node.
//!
//! ```text
//! commands::events ─▶ the write commits ─┬─▶ notifier ─▶ the node's queue ─▶ core 0 ─▶ as a PUBLISH, to every node
//!                 execution::removals ───┘
//! ```
//!
//! * **K1** Events stay with their command's reply, and the client's node publishes them when the write has succeeded.
//!   Otherwise each replica, retry and discarded run would announce it.
//! * **K2** One replica announces an expiry or an eviction, and so does a write that meets an expired value: see
//!   `execution::removals`. Each node delivers only the first message with an expiry's id.
//! * **K3** On a port for cluster clients, a subscriber gets only the events of that primary's slots. Such a client
//!   subscribes at every primary.
//!
//! A transaction commits on any core, so only one publisher keeps a key's events in order. A write never waits for
//! subscribers: events wait in the queue while a window of flow control is full, and are dropped at its limit.
//!
//! Invariant: a core queues events before it sends their replies.

mod recent_ids;

use std::io::Write;

use annulus_cluster::base::feature::Feature;
use annulus_cluster::placement::route::Routes;
use annulus_engine::Disk;
use annulus_object::Database;

use super::Shard;
use super::execution::request::Request;
use super::routing::signal::{Signal, SignalKind};
use crate::commands::table::{self, Row};
use crate::config::EventClasses;
use crate::limits;
use crate::node::shared::event_queue::{self, KeyEvent};
use crate::node::slot;
use crate::node::telemetry::metrics::Metric;
pub(super) use recent_ids::RecentIds;

/// An event-loop iteration publishes no further events after this time.
const PUBLISHING_NS_MAX: u64 = 10_000_000;

impl<D: Disk> Shard<D> {
    /// Adopts the setting of the node's newest view, which this core may not follow yet.
    pub(super) fn follow_event_classes(&mut self) {
        let view = self.core.node.view.get();
        let core = &mut self.core;
        let mut classes = EventClasses(view.routes.event_classes().unwrap_or(0));
        if !view.is_standalone() || !core.cluster.is_standalone() {
            classes = classes.without(EventClasses::NEW);
        }
        core.runtime.event_classes = classes;
        if core.collections.events.classes != classes.in_force() {
            core.collections.events = core.notifier.new_log(classes.in_force());
            self.execution.select_removals(classes.in_force());
            self.execution.switch_field_timers(core, classes.in_force().has(EventClasses::HASH));
            if core.number == 0 {
                tracing::info!(%classes, "notify-keyspace-events has a new value");
            }
        }
    }

    /// Queues this core's committed events, and publishes the next ones of the node.
    #[inline]
    pub(super) fn step_notifications(&mut self) {
        if self.core.notifier.has_ready() {
            self.queue_events();
        }
        if self.can_publish_events() {
            self.publish_events();
        }
    }

    #[inline]
    pub(super) fn can_publish_events(&self) -> bool {
        self.core.number == 0 && self.core.node.events.bytes() > 0 && !self.routing.parts.windows.is_full()
    }

    #[inline(never)]
    fn queue_events(&mut self) {
        let core = &mut self.core;
        let pushed = core.node.events.push(&core.notifier.take_ready(), event_queue::bytes_max(&core.node.config));
        core.counts.add(Metric::KeyspaceEventsDropped, pushed.dropped + core.notifier.take_dropped());
        if pushed.was_empty && core.number != 0 {
            // It names no client, and only ends the sleep of core 0.
            self.routing.signal(core, &Signal::about(SignalKind::Wake, &[]));
        }
    }

    /// Publishes as much as was queued at its start, or steady writes would outrun it.
    #[inline(never)]
    fn publish_events(&mut self) {
        let row = table::lookup(b"publish").expect("PUBLISH has a row");
        let deadline_ns = self.core.stopwatch_ns() + PUBLISHING_NS_MAX;
        let mut due_bytes = self.core.node.events.bytes();
        let mut channel = Vec::new();
        self.core.unpublished = true;
        loop {
            let events = self.core.node.events.pop();
            for event in events.iter() {
                self.publish_event(row, event, &mut channel);
            }
            due_bytes = due_bytes.saturating_sub(events.bytes());
            if due_bytes == 0 || !self.can_publish_events() || self.core.stopwatch_ns() >= deadline_ns {
                return;
            }
        }
    }

    /// Publishes an event on its channels, and counts it. `channel` is a buffer for their names.
    fn publish_event(&mut self, row: &'static Row, event: KeyEvent<'_>, channel: &mut Vec<u8>) {
        let KeyEvent { classes, name, key, id } = event;
        if classes == KeyEvent::DROPPED.classes {
            return self.core.counts.add(Metric::KeyspaceEventsDropped, 1);
        }
        let (database, key) = Database::split(key);
        let partition = slot::partition(slot::of_key(key), self.core.map.partitions());
        let forms = [(EventClasses::KEYSPACE, "keyspace", key, name), (EventClasses::KEYEVENT, "keyevent", name, key)];
        let sends_id = id.is_some() && self.core.cluster.view.routes.supports(Feature::ExpiryIds);
        let mut is_new = false;
        let mut is_complete = true;
        for (class, kind, subject, payload) in forms.into_iter().filter(|(class, ..)| classes.has(*class)) {
            // Each of the two messages has an id of its own.
            let id = id.map(|id| id ^ u64::from(class.0));
            if id.is_some_and(|id| !self.event_ids.insert(id, self.core.now_us())) {
                continue;
            }
            is_new = true;
            channel.clear();
            write!(channel, "__{kind}@{}__:", database.number()).expect("a vector grows");
            if channel.len() + subject.len() > limits::CHANNEL_BYTES_MAX {
                is_complete = false;
                continue;
            }
            channel.extend_from_slice(subject);
            let id = id.unwrap_or(0).to_le_bytes();
            let args = [row.name.as_bytes(), channel.as_slice(), payload, &id];
            let request = Request { partition: partition + 1, ..Request::internal(row, &args[..3]) };
            self.deliver_from_peer(&request);
            let request = if sends_id { Request { args: &args, ..request } } else { request };
            self.routing.publish_event(&mut self.core, &mut self.links, &request);
        }
        let metric = if is_complete { Metric::KeyspaceEvents } else { Metric::KeyspaceEventsDropped };
        self.core.counts.add(metric, is_new.into());
    }

    /// Delivers another node's message, unless it has the id of an event that this node has had. All nodes send their events to
    /// core 0.
    pub(super) fn on_peer_message(&mut self, request: &Request<'_>) {
        let id = request.args.get(3).and_then(|id| <[u8; 8]>::try_from(*id).ok()).map(u64::from_le_bytes);
        if id.is_none_or(|id| self.event_ids.insert(id, self.core.now_us())) {
            self.deliver_from_peer(&Request { args: &request.args[..3], ..*request });
        }
    }
}
