//! Counts a core's memory against `memory-limit`, and hands on the working memory of its replies.

use annulus_engine::Disk;

use super::Shard;
use super::core::reservations::REPLY_COPIES;
use super::execution::cache_loan;
use crate::node::telemetry::metrics::{AddedMetric, Metric};

impl<D: Disk> Shard<D> {
    /// Runs at each tick, and when long requests arrive faster than that.
    pub(super) fn count_memory(&mut self) {
        let Self { core, clients, routing, execution, event_ids, .. } = self;
        event_ids.age(core.now_us());
        let cache_loans = cache_loan::on_tick(core, execution);
        core.counts.set(AddedMetric::CacheSuspensions, cache_loans);
        let cores = usize::from(core.map.cores());
        clients.note_input_counted();
        let client_bytes = clients.buffer_bytes() + execution.held_listing_bytes() + core.node.monitors.bytes() / cores;
        let connection_bytes = core.transactions.taken_bytes() + core.node.audience.bytes() / cores;
        let script_bytes = core.scripts.memory_bytes(core.map.cores());
        let cart_bytes = execution.cart_cache.bytes();
        let event_bytes = core.node.events.bytes() / cores
            + core.notifier.bytes()
            + execution.engine_mut().removals().bytes()
            + event_ids.bytes();
        let tracking_bytes = execution.tick_tracking(core);
        let budget = &core.node.memory_budget;
        // One core may hold all working memory, and must not refuse writes because of that.
        let unread_bytes = budget.unread.total() / cores;
        let own_bytes = client_bytes.saturating_sub(core.reservations.unread_share)
            + connection_bytes
            + script_bytes
            + cart_bytes
            + event_bytes
            + tracking_bytes;
        execution.engine_mut().set_outside_bytes(own_bytes + core.node.page_budget.mean_bytes() + unread_bytes);
        let gathered_bytes = routing.gathers.held_bytes();
        let (waiting_reads, served_bytes) = execution.replication.large_reads();
        let passing_bytes = execution.queued_bytes() + REPLY_COPIES * (gathered_bytes + served_bytes);
        let stored_bytes = execution.engine().memory_bytes() - unread_bytes + passing_bytes;
        budget.stored.update(&mut core.reservations.stored_share, stored_bytes);
        budget.gathered.update(&mut core.reservations.gathered_share, gathered_bytes);
        if budget.is_full_of_parts() {
            budget.note_oldest_part(core.number, execution.oldest_part_read_us());
        }
        clients.pace_output(budget.needs_eviction());
        core.counts.set(Metric::ClientBufferBytes, client_bytes as u64);
        core.counts.set(Metric::ScriptBytes, script_bytes as u64);
        core.counts.set(Metric::CartCacheBytes, cart_bytes as u64);
        let waiters = execution.memory_waiters.len() + clients.long_requests.len() + waiting_reads;
        core.counts.set(Metric::MemoryWaiters, waiters as u64);
        if core.number == 0 {
            let reserved_bytes = budget.reserved_bytes() + budget.requests.reserved_bytes();
            core.counts.set(Metric::ReservedMemoryBytes, reserved_bytes as u64);
        }
    }

    /// Counts the replies that the clients have just got, and then ends their reservations. Those of replies for other cores
    /// travel with them.
    #[inline]
    pub(super) fn release_memory(&mut self) {
        if self.clients.has_uncounted_input() {
            self.count_memory();
        }
        cache_loan::on_reservations(&self.core, &mut self.execution);
        let reservations = &mut self.core.reservations;
        reservations.end_burst();
        // Small replies cause no write to the shared counter.
        let unread_bytes = self.clients.unread_bytes & !(reservations.large_bytes - 1);
        self.core.node.memory_budget.unread.update(&mut reservations.unread_share, unread_bytes);
        while let Some((core, reservation)) = reservations.answered.pop() {
            if core != self.core.number {
                self.routing.mesh.replies_to(core).attach(reservation);
            }
        }
    }

    /// Compresses every string and page, however short it is, as soon as all members can read that.
    #[cfg(feature = "testing")]
    pub fn compress_everything(&mut self) {
        self.core.collections.compression.is_forced = true;
        self.core.cluster.configure(&mut self.core.collections);
    }

    /// Sizes the page cache for a `memory-limit` below the least that the setting takes.
    #[cfg(feature = "testing")]
    pub fn limit_page_cache(&mut self, memory_limit_bytes: u64) {
        self.core.node.page_budget.set_memory_limit(memory_limit_bytes);
    }

    /// Gives the node a working memory of so many bytes, for values of at least `large_bytes`, a power of two.
    #[cfg(feature = "testing")]
    pub fn limit_working_memory(&mut self, bytes: usize, large_bytes: usize) {
        assert!(large_bytes.is_power_of_two());
        self.core.node.memory_budget.set_capacity(bytes);
        self.core.reservations.large_bytes = large_bytes;
        self.execution.replication.limit_large_reads(bytes, large_bytes);
    }

    /// Makes the requests with more than `arguments_max` arguments large, and gives them a budget of so many bytes.
    #[cfg(any(test, feature = "testing"))]
    pub fn limit_large_requests(&mut self, bytes: usize, arguments_max: usize) {
        self.core.node.memory_budget.set_request_capacity(bytes);
        self.core.reservations.small_arguments_max = arguments_max;
    }
}
