//! The file descriptors that a node needs for itself. Clients get only the rest, so they never keep a file from being opened.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use super::{Config, ConfigLimits};

/// The members are not known at the start, so a cluster is assumed to have this size.
const MEMBERS_ASSUMED: u64 = 30;
/// For each core and other member: a link from either end, a file of hints, and the one that replaces it.
const DESCRIPTORS_PER_PEER: u64 = 4;

static POSSIBLE_CLIENTS: AtomicU32 = AtomicU32::new(u32::MAX);

impl Config {
    /// The descriptors without which the node does not start.
    pub(crate) fn own_descriptors(&self) -> u64 {
        let cores = ConfigLimits::DESCRIPTORS_PER_CORE * self.cores.len() as u64;
        let partitions = ConfigLimits::DESCRIPTORS_PER_PARTITION * u64::from(self.partitions);
        ConfigLimits::DESCRIPTORS_RESERVED + cores + partitions
    }

    /// The descriptors that it may need later: for its peers, and for a large `hot-log-bytes`.
    pub(crate) fn later_descriptors(&self) -> u64 {
        let segments = self.hot_log_bytes_per_core(0).div_ceil(annulus_engine::Limits::PRODUCTION.segment_bytes_max);
        // Each of two logs takes up to twice its budget. `DESCRIPTORS_PER_CORE` covers a budget of 8 segments.
        let logs = 2 * 2 * segments.saturating_sub(8);
        let peers = if self.cluster.is_some() { DESCRIPTORS_PER_PEER * (MEMBERS_ASSUMED - 1) } else { 0 };
        (logs + peers) * self.cores.len() as u64
    }

    /// The clients that fit under a limit of descriptors. They get a quarter of what is left even if the node may need it
    /// later, because most clusters are smaller than assumed.
    pub(crate) fn clients_within(&self, descriptors: u64) -> u64 {
        let left = descriptors.saturating_sub(self.own_descriptors());
        left.saturating_sub(self.later_descriptors()).max(left.div_ceil(4))
    }

    /// Lowers `maxclients` to the clients that fit, as Redis does, and keeps CONFIG SET from raising it further.
    pub(crate) fn fit_clients_into(&mut self, descriptors: u64) {
        let possible = u32::try_from(self.clients_within(descriptors)).unwrap_or(u32::MAX);
        self.runtime.maxclients = self.runtime.maxclients.min(possible);
        POSSIBLE_CLIENTS.store(possible, Relaxed);
    }
}

/// The most clients that this process can have. The limit of descriptors belongs to the process too.
pub(super) fn possible_clients() -> u32 {
    POSSIBLE_CLIENTS.load(Relaxed)
}
