//! A core's statistics, as metrics.

use annulus_cluster::base::ids::NodeId;
use annulus_engine::{Disk, DiskLevel};

use super::core::Core;
use super::execution::Execution;
use super::links::Links;
use crate::node::shared::control_inbox::ControlSender;
use crate::node::telemetry::metrics::{AddedMetric, Metric, replication};
use crate::node::view::health::CoreCondition;

/// Publishes this core's metrics and health to the rest of the node.
pub(crate) fn publish<D: Disk>(core: &mut Core, execution: &Execution<D>, links: &Links) {
    core.unpublished = false;
    let engine = execution.engine();
    let (bootstrapping, draining) = execution.custody();
    let statistics = engine.statistics();
    let counts = &statistics.counts;
    let view = core.node.view.get();
    let on_probation = execution.replication.on_probation();
    core.counts.set(AddedMetric::CompressionPlainBytes, core.collections.compression.plain_bytes);
    core.counts.set(AddedMetric::CompressionStoredBytes, core.collections.compression.stored_bytes);
    let figures = [
        (Metric::AdmissionWindow, if core.cluster.is_standalone() { 0 } else { execution.window_size() as u64 }),
        (Metric::KeyHits, core.hits),
        (Metric::KeyMisses, core.misses),
        (Metric::KeysExpired, counts.expired),
        (Metric::KeysEnded, counts.ended),
        (Metric::LogCommits, counts.commits),
        (Metric::LogBytes, counts.bytes_written),
        (Metric::LogWriteFailures, counts.write_failures),
        (Metric::LogSegments, statistics.log_segments),
        (Metric::LogFileBytes, statistics.log_bytes),
        (Metric::PartitionFiles, statistics.partition_files),
        (Metric::PartitionRuns, statistics.runs),
        (Metric::PartitionFileBytes, statistics.partition_file_bytes),
        (Metric::LiveBytes, statistics.live_bytes),
        (Metric::Tombstones, statistics.tombstones),
        (Metric::KeysWithContext, statistics.keys_with_context),
        (Metric::TombstonesReaped, counts.tombstones_reaped),
        (Metric::Drains, counts.drains),
        (Metric::SegmentsRecycled, counts.segments_recycled),
        (Metric::Compactions, counts.compactions),
        (Metric::CompactionsRunning, u64::from(execution.engine().is_compacting())),
        (Metric::CompactionsFailed, counts.compactions_failed),
        (Metric::CompactionReadBytes, counts.compaction_read_bytes),
        (Metric::CompactionWrittenBytes, counts.compaction_written_bytes),
        (Metric::WriteDelayMicroseconds, statistics.write_delay_us),
        (Metric::PartitionsDamaged, statistics.partitions_damaged),
        (Metric::RecordsRepaired, counts.records_repaired),
        (Metric::ScrubbedBytes, counts.scrub_bytes),
        (Metric::ScrubDamage, counts.scrub_damage),
        (Metric::ScrubCycles, counts.scrub_cycles),
        (Metric::DiskFreeBytes, statistics.disk_available_bytes),
        (Metric::DiskSizeBytes, engine.disk_total_bytes()),
        (Metric::MemoryLimitBytes, core.node.config.memory_limit_bytes / u64::from(core.map.cores())),
        (Metric::ConnectionsLimit, core.runtime.maxclients.into()),
        (Metric::RecordReads, counts.disk_reads),
        (Metric::RecordReadFailures, counts.read_failures),
        (Metric::CacheHits, statistics.cache_hits),
        (Metric::CacheMisses, statistics.cache_misses),
        (Metric::CacheBytes, statistics.cache_bytes),
        (Metric::CacheCapacityBytes, statistics.cache_capacity_bytes),
        (Metric::IndexBytes, statistics.index_bytes),
        (Metric::MemoryBytes, statistics.memory_bytes),
        (Metric::Keys, statistics.keys),
        (Metric::KeysEvicted, engine.evicted_keys()),
        (Metric::KeysWithExpiry, statistics.expiring),
        (Metric::PendingBytes, statistics.pending_bytes),
        (Metric::WritesRefused, counts.refused_memory + counts.refused_disk),
        (Metric::HintsKept, engine.hint_targets().map(|(_, kept)| kept).sum()),
        (Metric::PartitionsFilling, bootstrapping as u64),
        (Metric::PartitionsDraining, draining as u64),
        (Metric::PartitionsEndangered, view.safety.thin as u64),
        (Metric::MembersDown, view.members_down() as u64),
        (Metric::ReplicationFactor, view.wanted as u64),
        (Metric::ReplicationFactorTarget, view.target_copies() as u64),
        (Metric::MembersFaulty, view.health.faults.len() as u64),
        (Metric::PeersOnProbation, on_probation.len() as u64),
        (Metric::MembersDemoted, view.health.demoted.len() as u64),
        (Metric::PeerRoundTripMicroseconds, core.round_trip_us),
        (Metric::ReadOnly, u64::from(statistics.is_read_only || statistics.disk_state >= DiskLevel::NoWrites)),
    ];
    let admission = engine.admission();
    let admission = [
        (Metric::BackgroundShare, admission.share_per_mille),
        (Metric::IterationTarget, admission.iteration_target_us),
        (Metric::CommitTarget, admission.commit_target_us),
        (Metric::ReadTarget, admission.read_target_us),
        (Metric::ForegroundWaits, admission.waits),
        (Metric::ForegroundSlowWaits, admission.slow_waits),
    ];
    let protocol = replication::figures(&execution.protocol_counters());
    for (metric, value) in figures.into_iter().chain(admission).chain(protocol).chain(links.totals().figures()) {
        core.counts.set(metric, value);
    }
    core.node.metrics.cores()[usize::from(core.number)].publish(&core.counts);
    let condition = CoreCondition {
        refuses_writes: !engine.takes_new_keys(),
        holds_back: engine.has_stuck_transaction(),
        is_damaged: statistics.partitions_damaged > 0,
        trees: execution.trees.audits.health(),
        hints_for: engine.hint_targets().filter_map(|(target, _)| NodeId::checked(target)).collect(),
        on_probation,
        is_saturated: core.is_saturated,
        disk_hangs: core.counts.get(AddedMetric::DiskHangs) > 0,
        has_finished: core.has_finished,
        round_trip_us: core.round_trip_us,
    };
    if core.node.health.note(core.number, condition) {
        core.node.control.iter().for_each(ControlSender::ring);
    }
    core.node.databases.note(core.number, engine.databases());
    core.node.metrics.beat(core.number);
}
