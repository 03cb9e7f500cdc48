//! The configuration of a core's store.

use std::ops::Range;
use std::sync::Arc;

use annulus_object::{Actor, Clock};

use crate::limits::Limits;
use crate::recovery::Progress;

/// The guarantee that the acknowledgement of a write gives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// On stable storage.
    Sync,
    /// On stable storage within this time.
    Interval {
        /// Milliseconds.
        ms: u32,
    },
    /// In memory; nothing is logged.
    Memory,
}

/// The settings that one core's store is opened with.
#[derive(Debug, Clone)]
pub struct Config {
    /// Number of the core.
    pub core: u16,
    /// Cores of the node.
    pub cores: u16,
    /// The log layout's generation, which changes whenever the number of cores does.
    pub layout: u32,
    /// The layout that this one replaces and the partitions of each of its cores, when the number of cores has changed.
    pub migrate_from: Option<(u32, Vec<Range<u16>>)>,
    /// The partitions of this core.
    pub partitions: Range<u16>,
    /// The first hint partition number, above all partitions of the cluster.
    pub hints_from: u16,
    /// The secret of the keyed hash that is applied to keys.
    pub hash_key: [u8; 16],
    /// The cluster that the files belong to.
    pub cluster_id: [u8; 16],
    /// The actor of the dots that this store assigns.
    pub actor: Actor,
    /// Assigned dots are above this clock.
    pub clock: Clock,
    /// The guarantee that the acknowledgement of a write gives.
    pub durability: Durability,
    /// Standalone mode: no other node has or will have versions of these keys. A write covers all versions merged when
    /// the store opened, and tombstones and expired values may be purged once no older record is left on disk.
    /// Otherwise they are kept. See [`crate::Engine::join_others`].
    pub is_alone: bool,
    /// Size budget of this core's write-ahead log.
    pub hot_log_bytes: u64,
    /// Upper limit of the budget, which grows to a twentieth of the live data.
    pub hot_log_bytes_max: u64,
    /// Capacity of the read caches.
    pub cache_bytes: usize,
    /// Limit of everything this core's store holds in memory.
    pub memory_bytes: usize,
    /// Sizes and counts.
    pub limits: Limits,
    /// The time, Unix milliseconds.
    pub now_unix_ms: u64,
    /// Recovery reports its progress here.
    pub progress: Arc<Progress>,
}

impl Config {
    /// Directory of this core's log.
    pub fn directory(&self) -> String {
        log_directory(self.layout, self.core)
    }

    /// Length of a segment of an instance.
    #[inline(always)]
    pub fn segment_bytes(&self, instance: u8) -> u64 {
        let limits = &self.limits;
        let eighth = (self.hot_log_bytes / 8).next_multiple_of(4096);
        let bytes = eighth.clamp(limits.segment_bytes_min, limits.segment_bytes_max);
        if instance == crate::log::instance::SMALL { bytes } else { bytes.max(limits.large_segment_bytes_min) }
    }
}

/// Directory of all cores' logs of a layout.
pub fn layout_directory(layout: u32) -> String {
    format!("log-{layout:04}")
}

/// Directory of one core's log.
pub fn log_directory(layout: u32, core: u16) -> String {
    format!("{}/core-{core:02}", layout_directory(layout))
}
