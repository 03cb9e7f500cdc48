//! Keyspace notifications: follows the setting, and publishes the events of all cores of the node.
//!
//! ```text
//! commands::events ─▶ the write commits ─┬─▶ notifier ─▶ the node's queue ─▶ core 0 ─▶ as a PUBLISH, to every node
//!                 execution::removals ───┘
//! ```
//!
//! * **K1** Events stay with their command's reply, and the client's node publishes them when the write has succeeded.
//!   Otherwise each replica, retry and discarded run would announce it.
//! * **K2** One replica announces an expiry or an eviction: see `execution::removals`.
//! * **K3** On a port for cluster clients, a subscriber gets only the events of that primary's slots. Such a client
//!   subscribes at every primary.
//!
//! A transaction commits on any core, so only one publisher keeps a key's events in order. A write never waits for
//! subscribers: events wait in the queue while a window of flow control is full, and are dropped at its limit.
//!
//! Invariant: a core queues events before it sends their replies.

use std::io::Write;

use annulus_engine::Disk;
use annulus_object::Database;

use super::Shard;
use super::execution::request::Request;
use super::routing::signal::{Signal, SignalKind};
use crate::commands::events::EventLog;
use crate::commands::table;
use crate::config::EventClasses;
use crate::limits;
use crate::node::shared::event_queue::KeyEvent;
use crate::node::slot;
use crate::node::telemetry::metrics::Metric;

impl<D: Disk> Shard<D> {
    /// Adopts the setting of the node's newest view, which this core may not follow yet.
    pub(super) fn follow_event_classes(&mut self) {
        let (view, core) = (self.core.node.view.get(), &mut self.core);
        let mut classes = EventClasses(view.routes.event_classes().unwrap_or(0));
        if !view.is_alone() || !core.cluster.is_alone {
            classes = classes.without(EventClasses::NEW);
        }
        core.runtime.event_classes = classes;
        if core.collections.events.classes != classes.in_force() {
            core.collections.events = EventLog::new(classes.in_force());
            self.execution.select_removals(classes.in_force());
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
        let bytes_max = (core.node.config.memory_limit_bytes / 16).min(limits::EVENT_QUEUE_BYTES_MAX as u64);
        let pushed = core.node.events.push(&core.notifier.take_ready(), bytes_max as usize);
        core.counts.add(Metric::KeyspaceEventsDropped, pushed.dropped);
        if pushed.was_empty && core.number != 0 {
            // It names no client, and only ends the sleep of core 0.
            self.routing.signal(core, &Signal::about(SignalKind::Wake, &[]));
        }
    }

    #[inline(never)]
    fn publish_events(&mut self) {
        let row = table::lookup(b"publish").expect("PUBLISH has a row");
        let (events, mut channel) = (self.core.node.events.pop(), Vec::new());
        self.core.unpublished = true;
        for KeyEvent { classes, name, key } in events.iter() {
            let (database, key) = Database::split(key);
            let partition = slot::partition(slot::of_key(key), self.core.map.partitions());
            let forms =
                [(EventClasses::KEYSPACE, "keyspace", key, name), (EventClasses::KEYEVENT, "keyevent", name, key)];
            for (_, kind, subject, payload) in forms.into_iter().filter(|(class, ..)| classes.has(*class)) {
                channel.clear();
                write!(channel, "__{kind}@{}__:", database.number()).expect("a vector grows");
                channel.extend_from_slice(subject);
                let args = [row.name.as_bytes(), &channel, payload];
                let request = Request { partition: partition + 1, ..Request::internal(row, &args) };
                self.deliver_from_peer(&request);
                self.routing.publish_event(&mut self.core, &mut self.links, &request);
            }
            self.core.counts.add(Metric::KeyspaceEvents, 1);
        }
    }
}
