//! The table of metrics: each once, with its exported name, kind and help.

/// How a metric behaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Only grows; exported with the ending `_total`.
    Counter,
    /// Goes up and down.
    Gauge,
}

/// One row of the table.
#[derive(Debug, Clone, Copy)]
pub struct Row<M = Metric> {
    /// The metric.
    pub metric: M,
    /// Exported name without `annulus_` in front and `_total` behind; the unit is its last word.
    pub name: &'static str,
    /// Counter or gauge.
    pub kind: Kind,
    /// One sentence without a full stop.
    pub help: &'static str,
}

macro_rules! metrics {
    ($(#[$attribute:meta])* enum $enum:ident, $table:ident: $($kind:ident $metric:ident $name:literal $help:literal;)*) => {
        $(#[$attribute])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[repr(usize)]
        pub enum $enum {
            $(#[doc = $help] $metric,)*
        }

        #[doc = concat!("The row of each [`", stringify!($enum), "`], in its order.")]
        pub const $table: &[Row<$enum>] = &[
            $(Row { metric: $enum::$metric, name: $name, kind: Kind::$kind, help: $help },)*
        ];
    };
}

metrics! {
    /// The metrics of a core as of version 0.3.0. Programs may match on all of them, so later ones are an [`AddedMetric`].
    enum Metric, METRICS:
    Gauge ConnectionsOpen "connections_open" "Client connections that are open";
    Gauge ConnectionsLimit "connections_limit" "`maxclients`; the same for every core";
    Counter ConnectionsAccepted "connections_accepted" "Client connections accepted";
    Counter ConnectionsRefused "connections_refused" "Client connections refused because maxclients was reached";
    Counter ConnectionsIdleClosed "connections_idle_closed" "Client connections closed because they were idle";
    Counter ConnectionsSlowClosed "connections_slow_closed" "Client connections closed because they did not read";
    Counter ReceivedBytes "received_bytes" "Bytes received from clients";
    Counter SentBytes "sent_bytes" "Bytes sent to clients";
    Counter CommandsRead "commands_read" "Commands that read values";
    Counter CommandsWrite "commands_write" "Commands that write or delete values";
    Counter CommandsKey "commands_key" "Commands about keys: existence, expiry, type";
    Counter CommandsScan "commands_scan" "Commands that walk over keys";
    Counter CommandsConnection "commands_connection" "Commands about the connection";
    Counter CommandsServer "commands_server" "Commands about the server";
    Counter CommandsCluster "commands_cluster" "Commands about the cluster";
    Counter CommandsMessage "commands_message" "Commands that publish, subscribe or tell of subscriptions";
    Counter CommandErrors "command_errors" "Commands answered by an error";
    Counter CommandsShed "commands_shed" "Commands refused with BUSY because they had waited longer than shed-after";
    Gauge ConnectionsWaiting "connections_waiting" "Client connections whose next command waits for the core's capacity";
    Gauge AdmissionWindow "admission_window" "Requests that the core may have in flight for its clients; 0 on a standalone node";
    Gauge ConnectionsPlain "connections_plain" "Client connections without TLS";
    Counter ConnectionsDisplaced "connections_displaced" "Connections that never logged in, closed for new ones at maxclients";
    Counter TlsFailures "tls_failures" "Connections closed for a failed TLS handshake or a changed record";
    Gauge TlsCertificateDays "tls_certificate_days" "Days until the certificate expires, on core 0; 0 without TLS";
    Gauge TlsCertificates "tls_certificates" "1 with TLS for clients, on core 0";
    Counter LoginsFailed "logins_failed" "Logins with a wrong password, or as an unknown or disabled user, on core 0";
    Counter CommandsDenied "commands_denied" "Commands that their user may not run, on core 0";
    Counter ConsoleRequests "console_requests" "HTTP requests to the console, on core 0";
    Counter ConsoleRefusals "console_refusals" "Requests to the console that got an HTTP error status, on core 0";
    Gauge BackupAgeSeconds "backup_age_seconds" "Age of the newest backup, or else of the process, on core 0; 0 without `backup-to`";
    Gauge BackupIntervalSeconds "backup_interval_seconds" "`backup-every`, on core 0; 0 without a schedule";
    Counter BackupsFailed "backups_failed" "Backup runs of this node that failed, on core 0";
    Counter BackupUploadedBytes "backup_uploaded_bytes" "Bytes that its backup runs have uploaded, on core 0";
    Counter ProtocolErrors "protocol_errors" "Connections closed because of malformed requests, or too much input during CLIENT PAUSE";
    Counter MessagesDelivered "messages_delivered" "Published messages that were given to subscribers, each subscriber counting";
    Counter MessagesDropped "messages_dropped" "Published messages that were not passed on to a node or core, because it was not reached or too much waited for it";
    Counter KeyHits "key_hits" "Lookups of keys that were there";
    Counter KeyMisses "key_misses" "Lookups of keys that were not there";
    Counter KeysExpired "keys_expired" "Keys that expired";
    Counter KeysEvicted "keys_evicted" "Keys that a cache has evicted from this node, for its own memory limit or another replica's";
    Counter KeysEnded "keys_ended" "Keys of which nothing is left, because they and all that they replaced had expired everywhere";
    Counter MeshSent "mesh_sent" "Messages sent to other cores";
    Counter CoreForwards "core_forwards" "Clients' commands on keys of which another core of the node has one or more";
    Counter MeshReceived "mesh_received" "Messages received from other cores";
    Counter MeshWaits "mesh_waits" "Turns in which a queue to another core was full";
    Counter LogCommits "log_commits" "Group commits that became durable";
    Counter LogBytes "log_bytes" "Bytes written to the write-ahead log";
    Counter LogWriteFailures "log_write_failures" "Writes of the write-ahead log that failed";
    Gauge LogSegments "log_segments" "Segments of the write-ahead log that hold data";
    Gauge LogFileBytes "log_file_bytes" "Bytes of the write-ahead log's files";
    Gauge PartitionFiles "partition_files" "Partition files";
    Gauge PartitionRuns "partition_runs" "Sealed runs in partition files";
    Gauge PartitionFileBytes "partition_file_bytes" "Bytes of partition files";
    Gauge LiveBytes "live_bytes" "Estimated bytes of the live records, tombstones included";
    Gauge Tombstones "tombstones" "Deleted or expired keys that are still remembered";
    Gauge KeysWithContext "keys_with_context" "Keys that still have to tell which versions they have replaced";
    Counter TombstonesReaped "tombstones_reaped" "Tombstones that nothing needed any more";
    Counter Drains "drains" "Flushes of write-ahead log segments into partition files";
    Counter SegmentsRecycled "segments_recycled" "Segments of the write-ahead log that were used again";
    Counter Compactions "compactions" "Compactions of all files of a partition";
    Gauge CompactionsRunning "compactions_running" "Log flushes and compactions in progress";
    Counter CompactionsFailed "compactions_failed" "Log flushes and compactions that were aborted";
    Counter CompactionReadBytes "compaction_read_bytes" "Bytes that log flushes and compactions read";
    Counter CompactionWrittenBytes "compaction_written_bytes" "Bytes that log flushes and compactions wrote";
    Gauge WriteDelayMicroseconds "write_delay_microseconds" "How long log writes are put off because compaction is behind";
    Gauge BackgroundShare "background_share_permille" "Share of time that admission control grants to background work, from 50 to 1000";
    Gauge IterationTarget "iteration_target_microseconds" "The p99 of event-loop iterations above which background work slows down; 0 until it is learned";
    Gauge CommitTarget "commit_target_microseconds" "The p99 of group commits above which background work slows down; 0 until it is learned";
    Gauge ReadTarget "disk_read_target_microseconds" "The p99 of disk reads above which background work slows down; 0 until it is learned";
    Counter ForegroundWaits "foreground_waits" "Event-loop iterations, group commits and disk reads that were compared with their target";
    Counter ForegroundSlowWaits "foreground_slow_waits" "Event-loop iterations, group commits and disk reads that exceeded their target";
    Gauge PartitionsDamaged "partitions_damaged" "Partitions with damage that is not repaired yet";
    Counter RecordsRepaired "records_repaired" "Damaged records that were repaired from another replica";
    Counter ScrubbedBytes "scrubbed_bytes" "Bytes of files that the scrub has looked at";
    Counter ScrubDamage "scrub_damage" "Damaged places that the scrub has found";
    Counter ScrubCycles "scrub_cycles" "Times that the scrub has looked at everything";
    Gauge DiskFreeBytes "disk_free_bytes" "Bytes free where the data is; the same for every core";
    Gauge DiskSizeBytes "disk_size_bytes" "The size of that file system; the same for every core";
    Counter RecordReads "record_reads" "Records read from the disk";
    Counter RecordReadFailures "record_read_failures" "Records that could not be read or had a bad checksum";
    Counter SnapshotsFailed "snapshots_failed" "Snapshots whose part on this core has failed";
    Counter CacheHits "cache_hits" "Values found in the cache";
    Counter CacheMisses "cache_misses" "Values that were not in the cache";
    Gauge CacheBytes "cache_bytes" "Bytes that the cache takes";
    Gauge CacheCapacityBytes "cache_capacity_bytes" "Bytes that the cache may take, which count towards the memory limit";
    Gauge ClientBufferBytes "client_buffer_bytes" "Bytes of incomplete requests, and of replies that were not read";
    Gauge ScriptBytes "script_bytes" "Bytes of the Lua state and of the sources of scripts";
    Gauge IndexBytes "index_bytes" "Bytes that the index takes";
    Gauge OrderedIndexes "ordered_indexes" "Ordered indexes, counted for each core";
    Gauge OrderedIndexesUnready "ordered_indexes_unready" "Those that serve no ranges: incomplete, or too large";
    Gauge OrderedIndexBytes "ordered_index_bytes" "Bytes that the ordered indexes take";
    Gauge MemoryBytes "memory_bytes" "Bytes that count towards the memory limit";
    Gauge MemoryLimitBytes "memory_limit_bytes" "The core's share of `memory-limit`";
    Gauge Keys "keys" "Keys that are held";
    Gauge KeysWithExpiry "keys_with_expiry" "Keys that are held and will expire";
    Gauge PendingBytes "pending_bytes" "Bytes of writes that are not durable yet";
    Counter WritesRefused "writes_refused" "Writes refused for want of memory or disk, or because the core is read-only";
    Gauge ReadOnly "read_only" "1 when the core refuses writes because its disk failed or is full";
    Counter ReplicatedPuts "replicated_puts" "Clients' writes that this core coordinated";
    Counter ReplicatedGets "replicated_gets" "Clients' reads that this core coordinated";
    Counter Claims "claims" "Paxos rounds that this core has begun";
    Counter ClaimsAgain "claims_again" "Paxos rounds that restarted because of a higher ballot, or because all replicas refused their conditional accept";
    Counter ClaimsExpired "claims_expired" "Paxos rounds that expired between prepare and accept";
    Counter WriteConflicts "write_conflicts" "Writes that a replica stored beside a version which they were meant to replace";
    Counter Forwards "forwards" "Clients' commands that were forwarded to a replica";
    Counter ForwardsAgain "forwards_again" "Repeatable writes that were forwarded to another replica because the first did not answer";
    Counter Forwarded "forwarded" "Commands of other nodes' clients that were coordinated here";
    Counter FallbackPuts "fallback_puts" "Writes that this core coordinated without owning the partition";
    Counter SloppyCopies "sloppy_copies" "Writes sent to a fallback node (sloppy quorum)";
    Counter CopiesAgain "copies_again" "Writes that were sent to a replica again because a connection was lost";
    Counter InDoubt "in_doubt" "Writes that ended in doubt, including those whose outcome a new round then found";
    Counter NoReplicas "no_replicas" "Clients that were told that too few nodes answer, before anything was sent";
    Counter ReadTimeouts "read_timeouts" "Reads that too few nodes answered";
    Counter StalePossible "stale_possible" "Reads that fewer than R replicas answered";
    Counter CoordinatorBusy "coordinator_busy" "Requests that were refused because too many were in flight";
    Counter SiblingsWarned "siblings_warned" "Writes after which a key had many siblings";
    Counter SiblingsRefused "siblings_refused" "Writes that were refused because of too many siblings";
    Counter QuestionBundles "question_bundles" "Batched digest reads sent to other replicas";
    Counter MergedReads "merged_reads" "Reads for which objects were fetched because versions differed";
    Counter ReadRepairs "read_repairs" "Objects that read repair sent to stale replicas";
    Counter ReadRepairsSkipped "read_repairs_skipped" "Read repairs that were left to anti-entropy because there were too many";
    Counter HintsTaken "hints_taken" "Hints taken for other coordinators";
    Counter HintsRefused "hints_refused" "Hints refused because there are too many for that target";
    Counter HintsOwn "hints_own" "Hints that a coordinator kept itself";
    Counter UnhintedCopies "unhinted_copies" "Missed writes without a hint, which anti-entropy has to repair";
    Counter HintsHandedOver "hints_handed_over" "Hints handed off and dropped";
    Counter HintFailures "hint_failures" "Attempts to hand a hint over that failed";
    Counter HintsRerouted "hints_rerouted" "Hints sent to all replicas because their target is no replica any more";
    Counter IncarnationsNeeded "incarnations_needed" "Times that the protocol asked for a new incarnation";
    Counter BadMessages "bad_messages" "Messages of other nodes that did not decode";
    Counter RingDiffers "ring_differs" "Messages of senders with another ring";
    Counter LateReplies "late_replies" "Replies that arrived after their request had ended";
    Counter MisdirectedMessages "misdirected_messages" "Messages that came to the wrong core, after a start with another number of cores";
    Counter ForwardsDropped "forwards_dropped" "Forwarded commands that came twice, late, or after their deadline";
    Counter Exchanges "exchanges" "Anti-entropy exchanges that this core began";
    Counter ExchangesEqual "exchanges_equal" "Exchanges that found equal Merkle trees";
    Counter ExchangesDiffering "exchanges_differing" "Exchanges that found different Merkle trees and completed";
    Counter ExchangesFailed "exchanges_failed" "Exchanges that were refused or not answered in time";
    Counter ExchangesOfDirty "exchanges_of_dirty" "Exchanges of a pair that was known to differ";
    Counter ExchangeKeys "exchange_keys" "Keys whose versions were compared in exchanges";
    Counter ExchangeObjectsSent "exchange_objects_sent" "Objects that anti-entropy sent to other replicas";
    Counter ExchangeObjectsReceived "exchange_objects_received" "Objects that anti-entropy received from other replicas";
    Counter ExchangeObjectsSkipped "exchange_objects_skipped" "Objects that were left to the next exchange";
    Counter FloorRounds "floor_rounds" "Rounds of tombstone GC that were begun";
    Counter FloorsRaised "floors_raised" "Times that a partition's GC horizon was raised";
    Counter Strays "strays" "Writes and hints that came after they had been replaced or deleted for good, and were not kept";
    Counter WordsUncounted "words_uncounted" "Replies of this core that did not count for a quorum, because its replica is partial";
    Counter PartitionsRefilled "partitions_refilled" "Partitions whose bootstrap has completed";
    Counter Errands "errands" "Catch-up tasks that copy a partition from another node";
    Counter ErrandsFailed "errands_failed" "Catch-up tasks that were refused or not answered in time";
    Counter BatchesSent "batches_sent" "Batches of records sent to nodes that lack most of a partition";
    Counter BatchSentBytes "batch_sent_bytes" "Bytes of the batches that were sent";
    Counter BatchesTaken "batches_taken" "Batches of records that came from other nodes and were stored";
    Counter BatchTakenBytes "batch_taken_bytes" "Bytes of the batches that were stored";
    Gauge PartitionsFilling "partitions_filling" "Partitions of this core that are bootstrapping";
    Gauge PartitionsDraining "partitions_draining" "Partitions of this core that the node is handing off";
    Gauge PartitionsEndangered "partitions_endangered" "Partitions of the cluster that have too few complete replicas that answer; the same for every core";
    Counter DirtyDropped "dirty_dropped" "Pairs known to differ that were left to the regular exchanges";
    Counter Oversized "oversized" "Writes and objects that are too large";
    Counter Hedges "hedges" "Reads that were also sent to another replica because the first was late";
    Counter HedgesDenied "hedges_denied" "Late reads that were not hedged because the budget was spent";
    Counter Probations "probations" "Times that a slow peer was put on probation";
    Gauge PeersOnProbation "peers_on_probation" "Slow peers that reads and forwarded commands avoid";
    Counter Demotions "demotions" "Times that this node was demoted because most peers found it slow; counted by core 0";
    Gauge MembersDemoted "members_demoted" "Members that have demoted themselves; the same for every core";
    Gauge PeerRoundTripMicroseconds "peer_round_trip_microseconds" "The typical round trip to an idle peer; with zones, at least that to the nearest other zone";
    Gauge LinksOpen "links_open" "Connections to cores of other nodes";
    Gauge LinksPlain "links_plain" "Connections to other nodes without encryption";
    Gauge LinksToRenew "links_to_renew" "Connections to other nodes that were made before the secrets were reloaded";
    Gauge LinkQueuedBytes "link_queued_bytes" "Bytes that wait to be sent to other nodes";
    Counter LinkFramesSent "link_frames_sent" "Frames sent to other nodes";
    Counter LinkFramesReceived "link_frames_received" "Frames received from other nodes";
    Counter LinkSentBytes "link_sent_bytes" "Bytes sent to other nodes";
    Counter LinkReceivedBytes "link_received_bytes" "Bytes received from other nodes";
    Counter LinkDials "link_dials" "Connections to other nodes that were begun";
    Counter LinkDialFailures "link_dial_failures" "Connections to other nodes that did not come about";
    Counter LinksBroken "links_broken" "Connections to other nodes that broke";
    Counter LinkMessagesDropped "link_messages_dropped" "Messages given up because too much waited for their node";
    Gauge ClockSkewMilliseconds "clock_skew_milliseconds" "The largest skew between this machine's clock and that of a member that is up, or the majority's time; the same for every core";
    Gauge HintsKept "hints_kept" "Keys that are kept for nodes that did not answer";
    Gauge HotKeys "hot_keys" "Keys that each get at least 5 % of the commands on the core's keys";
    Counter Turns "turns" "Turns of the core's loop";
    Counter Stalls "stalls" "Turns that took more than 100 ms";
    Gauge ReplicationFactor "replication_factor" "The replication factor (N); the same for every core";
    Gauge ReplicationFactorTarget "replication_factor_target" "The replication factor that `annulus admin copies` is changing to, else the current one; the same for every core";
    Gauge MembersDown "members_down" "Members that own partitions and that gossip does not hear; the same for every core";
    Gauge MembersFaulty "members_faulty" "Members that gossip hears and whose replicas do not count: unresponsive, refusing writes, damaged or behind; the same for every core";
    Gauge ClientsBlocked "clients_blocked" "Clients that wait in a blocking pop";
    Counter WritesDeferred "writes_deferred" "Writes of hashes and sets that were made without a majority, to be merged later";
    Counter WritesRechecked "writes_rechecked" "Paxos writes that ended in doubt, and were looked up by their receipt";
    Gauge Trees "large_collections" "Large collections of which this node is a replica, including deleted ones whose pages are not yet freed";
    Gauge PageRecords "page_records" "Stored pages and anchors of large collections, and emptied collections that are kept for a minute";
    Gauge OpenTreeBytes "page_cache_bytes" "Memory of the decoded pages of large collections";
    Counter PagesFetched "pages_fetched" "Reads of pages that were not in this node's memory";
    Counter PagesWritten "pages_written" "Pages that checkpoints, RENAME, COPY and MOVE have sent to their replicas";
    Counter PagesFreed "pages_freed" "Pages that were deleted, because they were empty or their collection was gone";
    Counter Checkpoints "checkpoints" "Checkpoints of large collections that have succeeded";
    Counter CheckpointsFailed "checkpoints_failed" "Checkpoints that have failed; a later write repeats them";
    Counter TreesFreed "large_collections_freed" "Deleted or expired large collections of which nothing is left";
    Counter FieldsSwept "hash_fields_swept" "Expired fields of large hashes that were removed in the background";
    Counter TransactionFallbacks "transaction_fallbacks" "Transactions that ran key by key: without a majority, beyond a limit, or beside an older member";
    Counter LongCommands "long_commands" "Runs of scripts and large commands on a separate thread";
    Counter TransactionCommits "transaction_commits" "Transactions that have taken effect";
    Counter TransactionAborts "transaction_aborts" "Transactions that were refused, or whose WATCH has failed";
    Counter TransactionRetries "transaction_retries" "Transactions that ran again after an aborted attempt";
    Counter TransactionsInDoubt "transactions_in_doubt" "Transactions that ended with INDOUBT";
    Counter TransactionBatches "transaction_batches" "Batches of transactions, each with one commit";
    Counter TransactionRecoveries "transaction_recoveries" "Outcomes of intents that were looked up without their coordinator";
    Counter TransactionRaces "transaction_races" "Keys with a concurrent plain write that a repeated transaction has tolerated";
    Gauge TrackedKeys "tracked_keys" "Keys that this node's clients cache under CLIENT TRACKING";
    Gauge TrackingBytes "tracking_bytes" "Memory of tracked keys and prefixes, also for other nodes";
    Counter Invalidations "invalidations" "Invalidation messages for clients";
    Counter TrackingEvictions "tracking_evictions" "Keys invalidated because a tracking table was full";
    Counter TrackingFlushes "tracking_flushes" "Times that a core told clients to empty their caches";
    Gauge Monitors "monitors" "Clients that have sent MONITOR";
    Gauge ClientsPaused "clients_paused" "Clients whose next command CLIENT PAUSE holds back";
    Gauge PinnedKeys "pinned_keys" "Keys and hints with deferred writes, or with merge metadata that awaits the GC horizon";
    Gauge CartCacheBytes "cart_cache_bytes" "Memory of the carts written in the last minute";
    Counter CartRepairs "cart_repairs" "Cached carts that a read lacked";
    Counter Suspicions "suspicions" "Times that a peer was suspected because it answered no ping";
    Gauge BackupFailing "backup_failing" "1 on core 0 while the status has a `backup_error`";
    Gauge DataMissing "data_missing" "1 on core 0 while a collection has lost pages, or the status reports another founding or that writes may be missing";
    Gauge MembersBlockingGc "members_blocking_gc" "Silent members, removed ones too, for which tombstone GC waits, on core 0";
    Counter KeyspaceEvents "keyspace_events" "Keyspace events that were published";
    Counter KeyspaceEventsDropped "keyspace_events_dropped" "Keyspace events that were not published, because too many waited, a key was too long or an expiry could not be confirmed";
    Gauge ReservedMemoryBytes "reserved_memory_bytes" "Memory that large requests and running commands have reserved, on core 0";
    Gauge MemoryWaiters "memory_waiters" "Commands and long requests that wait for memory";
    Counter MemoryWaits "memory_waits" "Times that a command waited for memory";
    Gauge LongRedoLogs "long_redo_logs" "Large collections with a long redo log, of which this node is the first replica";
    Counter SegmentsWritten "redo_segments_written" "The segments of long redo logs among the pages written";
}

const _: () = assert!(METRICS.len() == 230, "`Metric` is released, so a new metric belongs to `AddedMetric`");

metrics! {
    /// The metrics of a core that were added after version 0.3.0.
    #[non_exhaustive]
    enum AddedMetric, ADDED_METRICS:
    Counter CacheSuspensions "cache_suspensions" "Times that the read cache was emptied, because very large commands needed its memory";
    Gauge DiskHangs "disk_hangs" "1 while a write of the core's write-ahead log has not ended for 5 s";
    Counter LogLinesDropped "log_lines_dropped" "Lines that were not logged because standard error was blocked or closed; counted by core 0";
    Counter SetsRechecked "sets_rechecked" "Forwarded SETs that ended in doubt, and were looked up in a Paxos round";
    Gauge IoWindowBytes "io_window_bytes" "Bytes of background I/O that the node may have at the disk while it has clients; reported by core 0";
    Counter CompressionPlainBytes "compression_plain_bytes" "Bytes of the strings that were written to keyspaces with compression";
    Counter CompressionStoredBytes "compression_stored_bytes" "Bytes in which those strings were stored";
    Gauge BackupMemoryBytes "backup_memory_bytes" "Memory of the old states and the lists of changed keys that backups and exports need";
}

/// The position of a [`Metric`] or an [`AddedMetric`] among the values of a core.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MetricIndex(pub(super) usize);

impl MetricIndex {
    pub(super) const COUNT: usize = METRICS.len() + ADDED_METRICS.len();
}

impl From<Metric> for MetricIndex {
    #[inline]
    fn from(metric: Metric) -> Self {
        Self(metric as usize)
    }
}

impl From<AddedMetric> for MetricIndex {
    #[inline]
    fn from(metric: AddedMetric) -> Self {
        Self(METRICS.len() + metric as usize)
    }
}

/// Commands by what they are about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(usize)]
pub enum Family {
    /// Reads values.
    Read,
    /// Writes or deletes values.
    Write,
    /// Existence, expiry, type.
    Key,
    /// Walks over keys.
    Scan,
    /// The connection.
    Connection,
    /// The server.
    Server,
    /// The cluster.
    Cluster,
    /// Messages and subscriptions.
    Message,
}

impl Family {
    /// All of them, in order.
    pub const ALL: [Self; 8] =
        [Self::Read, Self::Write, Self::Key, Self::Scan, Self::Connection, Self::Server, Self::Cluster, Self::Message];

    /// The counter of its commands.
    pub const fn metric(self) -> Metric {
        match self {
            Self::Read => Metric::CommandsRead,
            Self::Write => Metric::CommandsWrite,
            Self::Key => Metric::CommandsKey,
            Self::Scan => Metric::CommandsScan,
            Self::Connection => Metric::CommandsConnection,
            Self::Server => Metric::CommandsServer,
            Self::Cluster => Metric::CommandsCluster,
            Self::Message => Metric::CommandsMessage,
        }
    }

    /// As exported.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Key => "key",
            Self::Scan => "scan",
            Self::Connection => "connection",
            Self::Server => "server",
            Self::Cluster => "cluster",
            Self::Message => "message",
        }
    }
}
