//! A core's part in keyspaces: it passes each new table to its store, and publishes the use of each keyspace.

use std::sync::Arc;

use annulus_engine::{Disk, OrderedState};
use annulus_object::keyspace::Keyspaces;

use super::Shard;
use super::core::Surroundings;
use crate::commands::admin::keyspaces::words_of;
use crate::node::telemetry::keyspaces::KeyspaceUsage;
use crate::node::telemetry::metrics::Metric;

impl<D: Disk> Shard<D> {
    /// Follows the keyspaces of a new view.
    pub(super) fn follow_keyspaces(&mut self, before: &Surroundings) {
        if !Arc::ptr_eq(&before.keyspaces, &self.core.cluster.keyspaces) {
            self.publish_keyspace_usage(&before.keyspaces);
            self.adopt_keyspaces();
            if self.core.number == 0 {
                log_changes(&before.keyspaces, &self.core.cluster.keyspaces);
            }
        }
        let cluster = &self.core.cluster;
        let any_serves =
            || cluster.keyspaces.list().iter().any(|keyspace| keyspace.policy.serves_cut_off == Some(true));
        if cluster.reachable < before.reachable && any_serves() {
            // Writes in flight are guaranteed only on as many replicas as are reachable now.
            let reachable = u8::try_from(cluster.reachable).unwrap_or(u8::MAX);
            self.clients.promise_at_most(reachable, reachable);
        }
    }

    /// Begins to use the keyspaces of the current view.
    pub(super) fn adopt_keyspaces(&mut self) {
        let table = Arc::clone(&self.core.cluster.keyspaces);
        self.core.keyspace_usage = vec![KeyspaceUsage::default(); table.list().len()];
        // The newest view decides, because the cores adopt views at different times.
        self.core.node.metrics.keyspaces.follow(self.core.node.view.get().routes.shared_keyspaces());
        self.engine().set_keyspaces(table);
    }

    /// Reports this core's ordered indexes to the node.
    pub(super) fn publish_ordered_indexes(&mut self) {
        let indexes = self.execution.engine().ordered_indexes();
        let core = &mut self.core;
        if indexes.is_empty() && core.counts.get(Metric::OrderedIndexes) == 0 {
            return;
        }
        let unready = indexes.iter().filter(|index| index.state != OrderedState::Ready).count();
        core.counts.set(Metric::OrderedIndexes, indexes.len() as u64);
        core.counts.set(Metric::OrderedIndexesUnready, unready as u64);
        core.counts.set(Metric::OrderedIndexBytes, indexes.iter().map(|index| index.bytes as u64).sum());
        core.node.metrics.ordered_indexes.note(core.number, indexes);
    }

    /// Adds this core's counts, which are indexed by `table`, to the node's totals.
    pub(super) fn publish_keyspace_usage(&mut self, table: &Keyspaces) {
        let conflicts = self.engine().take_conflict_counts();
        for (usage, conflicts) in self.core.keyspace_usage.iter_mut().zip(conflicts) {
            usage.siblings = conflicts.siblings;
            usage.discarded = conflicts.discarded;
        }
        self.core.node.metrics.keyspaces.take_from(table, &mut self.core.keyspace_usage);
    }
}

fn log_changes(before: &Keyspaces, after: &Keyspaces) {
    for (changed, options) in after.entries().filter(|new| before.entries().all(|old| old != *new)) {
        let policy = words_of(&changed.policy, options).join(" ");
        tracing::info!(keyspace = %changed.name, policy, "a keyspace has a new policy");
    }
    for dropped in before.list().iter().filter(|old| after.list().iter().all(|new| new.name != old.name)) {
        tracing::info!(keyspace = %dropped.name, "a keyspace is dropped");
    }
}
