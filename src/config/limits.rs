//! Ranges and defaults of the configuration, and how they relate.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

const MIB: u64 = 1024 * 1024;

/// Namespace of the ranges and defaults; sizes in bytes.
pub struct ConfigLimits;

impl ConfigLimits {
    /// Default data directory.
    pub const DATA: &'static str = "./annulus-data";
    /// Default client address.
    pub const LISTEN: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 7379);
    /// Maximum number of cores of a node: core ports must stay below the HTTP port.
    pub const CORES_MAX: usize = 1024;
    /// By default HTTP is on the base port plus this.
    pub const HTTP_PORT_OFFSET: u16 = 2000;
    /// Peers are on the base port plus this.
    pub const PEER_PORT_OFFSET: u16 = 10_000;

    /// Maximum length of a cluster's name.
    pub const CLUSTER_NAME_BYTES_MAX: usize = 64;
    /// Maximum number of seeds. A node needs only one that answers.
    pub const SEEDS_MAX: usize = 32;
    /// Maximum number of nodes that create a cluster together; more can join it.
    pub const FOUNDERS_MAX: u8 = 64;
    /// Default `copies`, the replication factor.
    pub const COPIES: u8 = 3;
    /// Default `deadline`, the request timeout.
    pub const DEADLINE: Duration = Duration::from_secs(1);
    /// Minimum `deadline`: below it a disk sync would time out.
    pub const DEADLINE_MIN: Duration = Duration::from_millis(10);
    /// Largest `deadline`.
    pub const DEADLINE_MAX: Duration = Duration::from_secs(60);
    /// The longest `coalesce-requests`.
    pub(crate) const COALESCE_MAX: Duration = Duration::from_millis(1);
    /// The shortest `time-slice`.
    pub(crate) const TIME_SLICE_MIN: Duration = Duration::from_micros(100);
    /// The longest `time-slice`.
    pub(crate) const TIME_SLICE_MAX: Duration = Duration::from_secs(10);
    /// The shortest `shed-after` other than 0.
    pub(crate) const SHED_AFTER_MIN: Duration = Duration::from_millis(1);
    /// The longest `shed-after`.
    pub(crate) const SHED_AFTER_MAX: Duration = Duration::from_secs(60);
    /// The shortest `replace-dead-after`: a reboot takes that long.
    pub const REPLACE_MIN: Duration = Duration::from_secs(60);
    /// The longest `replace-dead-after`.
    pub const REPLACE_MAX: Duration = Duration::from_secs(30 * 24 * 3600);

    /// Default `memory-limit`, in percent of the cgroup's or machine's memory.
    pub const MEMORY_LIMIT_PERCENT: u64 = 80;
    /// Least `memory-limit` of a core: its ring's buffers, frames in flight and a little data.
    pub const MEMORY_CORE_BYTES_MIN: u64 = 16 * MIB;
    /// By default the cache is `memory-limit` divided by this.
    pub const CACHE_SHARE: u64 = 4;
    /// Minimum write-ahead log of a node when its size is chosen automatically.
    pub const HOT_LOG_BYTES_MIN_AUTO: u64 = 256 * MIB;
    /// Least write-ahead log of a core: four of the smallest segments.
    pub const HOT_LOG_CORE_BYTES_MIN: u64 = 16 * MIB;
    /// Largest write-ahead log of a core.
    pub const HOT_LOG_CORE_BYTES_MAX: u64 = 8 * 1024 * MIB;

    /// Default `interval`.
    pub const INTERVAL: Duration = Duration::from_millis(100);
    /// Least `interval`.
    pub const INTERVAL_MIN: Duration = Duration::from_millis(10);
    /// Largest `interval`.
    pub const INTERVAL_MAX: Duration = Duration::from_secs(1);
    /// Default `shutdown-timeout`.
    pub const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
    /// Least `shutdown-timeout`.
    pub const SHUTDOWN_MIN: Duration = Duration::from_millis(100);
    /// Largest `shutdown-timeout`.
    pub const SHUTDOWN_MAX: Duration = Duration::from_secs(600);
    /// Default `preempt-timer`.
    pub const PREEMPT_TIMER: Duration = Duration::from_micros(250);
    /// Least `preempt-timer`: far below it the executor does nothing but switch.
    pub const PREEMPT_MIN: Duration = Duration::from_micros(100);
    /// Largest `preempt-timer`: above it background work shows in the latency of clients.
    pub const PREEMPT_MAX: Duration = Duration::from_millis(10);

    /// Default number of partitions, for up to eight cores.
    pub const PARTITIONS: u32 = 1024;
    /// With more cores, the default gives each at least these. Then a core of 100 members still has several.
    pub(crate) const PARTITIONS_PER_CORE: u32 = 128;
    /// Maximum number of partitions: one per slot of Redis Cluster.
    pub const PARTITIONS_MAX: u32 = 16_384;

    /// Default `maxclients`.
    pub const MAXCLIENTS: u32 = 10_000;
    /// Largest `maxclients`.
    pub const MAXCLIENTS_MAX: u32 = 1_000_000;
    /// Descriptors that a node needs beside its clients' and its cores'.
    pub const DESCRIPTORS_RESERVED: u64 = 256;
    /// Default `acllog-max-len`.
    pub(crate) const ACL_LOG_ENTRIES: u32 = 128;
    /// Largest `acllog-max-len`.
    pub(crate) const ACL_LOG_ENTRIES_MAX: u32 = 4096;
    /// Descriptors of a core: 16 for its rings, event descriptors, listeners and briefly open files, and 16 segments for
    /// each of its two logs. A log takes up to twice its budget, which is at most 8 segments unless it is large.
    pub const DESCRIPTORS_PER_CORE: u64 = 48;
    /// Descriptors of a partition: its file, and the one that a compaction replaces it by.
    pub const DESCRIPTORS_PER_PARTITION: u64 = 2;
    /// Default `tcp-keepalive`, in seconds.
    pub const TCP_KEEPALIVE_S: u32 = 300;
    /// Largest `timeout` and `tcp-keepalive`, in seconds.
    pub const SECONDS_MAX: u32 = 31_536_000;
    /// Default `proto-max-bulk-len`.
    pub const BULK_BYTES: u64 = 16 * MIB;
    /// Least `proto-max-bulk-len`.
    pub const BULK_BYTES_MIN: u64 = MIB;
    /// Largest `proto-max-bulk-len`.
    pub const BULK_BYTES_MAX: u64 = 32 * MIB;
    /// Default `page-size`.
    pub(crate) const PAGE_BYTES: u64 = 2048;
    /// Least `page-size`. Tests use it to give small collections deep trees.
    pub(crate) const PAGE_BYTES_MIN: u64 = 8;
    /// Largest `page-size`. A leaf is then still small enough to be prefetched.
    pub(crate) const PAGE_BYTES_MAX: u64 = 16 << 10;
    /// Default and largest `redo-log-size`. A node that takes over a busy collection reads so much first.
    pub(crate) const REDO_LOG_BYTES_MAX: u64 = 32 * MIB;
    /// Default hard output limit: a client above it is disconnected at once.
    pub const OUTPUT_HARD_BYTES: u64 = 256 * MIB;
    /// Default soft output limit: a client that stays above it is disconnected.
    pub const OUTPUT_SOFT_BYTES: u64 = 64 * MIB;
    /// How long a client may stay above the soft limit.
    pub const OUTPUT_SOFT_SECONDS: u32 = 60;
    /// Default hard output limit of a subscriber. The three subscriber defaults are those of Redis.
    pub const SUBSCRIBER_HARD_BYTES: u64 = 32 * MIB;
    /// Default soft output limit of a subscriber.
    pub const SUBSCRIBER_SOFT_BYTES: u64 = 8 * MIB;
    /// How long a subscriber may stay above the soft limit.
    pub const SUBSCRIBER_SOFT_SECONDS: u32 = 60;
    /// Largest hard limit.
    pub const OUTPUT_BYTES_MAX: u64 = 4096 * MIB;
    /// Default `slowlog-log-slower-than`, in microseconds.
    pub const SLOWLOG_US: i64 = 10_000;
    /// Default `stream-node-max-entries`.
    pub(crate) const STREAM_BLOCK_ENTRIES: u32 = 100;
    /// Default `busy-reply-threshold`.
    pub const SCRIPT_MS: u32 = 5000;
    /// Largest `busy-reply-threshold`.
    pub const SCRIPT_MS_MAX: u32 = u32::MAX;
    /// Default `slowlog-max-len`.
    pub const SLOWLOG_ENTRIES: u32 = 128;
    /// Largest `slowlog-max-len`.
    pub const SLOWLOG_ENTRIES_MAX: u32 = 16_384;
    /// Longest password.
    pub const PASSWORD_BYTES_MAX: usize = 512;
    /// Largest configuration file.
    pub const FILE_BYTES_MAX: u64 = MIB;
}

const _: () = {
    use ConfigLimits as L;
    assert!(L::CORES_MAX + 1 < L::HTTP_PORT_OFFSET as usize);
    assert!(L::HTTP_PORT_OFFSET < L::PEER_PORT_OFFSET);
    assert!(L::PARTITIONS.is_power_of_two() && L::PARTITIONS <= L::PARTITIONS_MAX);
    assert!(L::PARTITIONS_MAX <= 1 << 14);
    assert!(L::BULK_BYTES_MIN <= L::BULK_BYTES && L::BULK_BYTES <= L::BULK_BYTES_MAX);
    assert!(L::OUTPUT_HARD_BYTES >= 2 * L::BULK_BYTES_MAX && L::OUTPUT_SOFT_BYTES <= L::OUTPUT_HARD_BYTES);
    assert!(L::HOT_LOG_CORE_BYTES_MIN <= L::HOT_LOG_BYTES_MIN_AUTO);
    assert!(L::MAXCLIENTS <= L::MAXCLIENTS_MAX && L::SLOWLOG_ENTRIES <= L::SLOWLOG_ENTRIES_MAX);
    assert!(L::CACHE_SHARE >= 2);
};
