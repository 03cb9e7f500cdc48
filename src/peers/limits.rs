//! Limits on one core's links, and on the dialler and acceptor.

use std::time::Duration;

use annulus_net::limits::LinkLimits;

/// Bounds of one core's links.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeersLimits {
    /// The limits of each link.
    pub link: LinkLimits,
    /// Maximum connections to one peer core; beyond it, the oldest is closed. There are two if both ends dial at once,
    /// and briefly one more if a peer restarts before its old connection is noticed to be dead.
    pub connections_max: usize,
    /// The initial and the longest backoff before redialling an unreachable peer, in microseconds.
    pub redial_us: (u64, u64),
    /// Microseconds after which a dial without a result counts as failed. Far above the duration of a dial: it covers a
    /// result that was dropped because the core's inbox was full.
    pub dial_unheard_us: u64,
    /// Microseconds after which the entry of an unused, unconnected peer is removed.
    pub forget_us: u64,
    /// Maximum microseconds by which one clock reading advances the links' time, so that a paused process does not
    /// consider its peers dead.
    pub attention_us: u64,
}

impl PeersLimits {
    /// The production defaults.
    pub const PRODUCTION: Self = Self {
        link: LinkLimits::PRODUCTION,
        connections_max: 4,
        redial_us: (50_000, 2_000_000),
        dial_unheard_us: 15_000_000,
        forget_us: 600_000_000,
        attention_us: 250_000,
    };
}

impl Default for PeersLimits {
    fn default() -> Self {
        Self::PRODUCTION
    }
}

/// The TCP connect timeout.
pub const CONNECT_WITHIN: Duration = Duration::from_secs(1);
/// How long a handshake may take, from the first byte to the last.
pub const HANDSHAKE_WITHIN: Duration = Duration::from_secs(2);
/// Maximum inbound handshakes in flight. A further one displaces the oldest that is silent. The dials of one node
/// never take more than half, so a starting node of many cores is not treated as a flood.
pub const HANDSHAKES_MAX: usize = 2 * DIALLERS_MAX;
/// Maximum dial threads. A node that vanished silently occupies one for [`CONNECT_WITHIN`] per core and attempt.
pub const DIALLERS_MAX: usize = 32;
/// Dials that wait for a thread. After a start every core dials every member: 1,856 dials among 30 nodes of 64 cores.
pub const DIALS_WAITING_MAX: usize = 8192;
/// How long an idle dial thread waits before it exits.
pub const DIALLER_IDLE: Duration = Duration::from_secs(10);
/// Delay before accepting again after a failed accept.
pub const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// A refusal is logged once per this period for each address and reason.
pub const REFUSAL_REMEMBERED_FOR: Duration = Duration::from_secs(60);
/// Maximum refusals logged in that period.
pub const REFUSALS_REMEMBERED: usize = 64;
