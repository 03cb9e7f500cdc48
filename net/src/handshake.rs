//! The peer handshake: mutual challenge-response authentication with a shared secret, which is never sent. It also
//! checks that both nodes belong to the same cluster, and negotiates the protocol version.
//!
//! ```text
//! dialler                                              acceptor
//!   Hello      identity, target core, nonce      ──▶
//!              ◀──   Challenge   identity, negotiated version, nonce, one proof per secret
//!   Proof      under the shared secret           ──▶
//!              ◀──   Welcome     a final proof; for a node without a cluster, also the cluster id
//!   Refused, in either direction, can replace any of these
//! ```
//!
//! A proof is a BLAKE3 keyed hash of a purpose label and the transcript so far. It cannot be replayed, because it
//! covers both nonces, nor reflected, because each side uses its own label. Until a side has authenticated, it learns
//! only the other's identity.
//!
//! The module does no I/O: the caller passes in time and nonces, and sends the returned frames.
//!
//! Invariant: a side that reaches [`Established`] has verified a proof of the transcript under one of its own secrets.

mod acceptor;
mod codec;
mod dialler;
mod error;
mod proof;
#[cfg(test)]
mod tests;
use std::ops::RangeInclusive;

pub use acceptor::{Accepted, Acceptor, Gate, Introduction, refusal};
pub use codec::FRAME_BYTES_MAX;
pub use dialler::{Dialled, Dialler, Proven};
pub use error::{HandshakeError, RefusalCode};
pub use proof::Keys;

/// Maximum length of a host name in bytes.
pub const HOST_BYTES_MAX: usize = 255;
/// The protocol versions that this build supports. Version 2 added replica states and partition handoff, 3 purge times
/// of versions, 4 agreement on what a FLUSHALL deletes, 5 forwarding of published messages and databases, 6 batched
/// digest reads, 7 conflict reports by replicas, 8 users, 9 surveys and traces, 10 Paxos on full and partial
/// replicas, with renewable leases, and 11 upgrades that an operator finalizes.
pub const VERSIONS: RangeInclusive<u16> = 1..=11;

/// The capability of a node that encrypts links. If both sides have it, a TLS handshake follows Welcome. The proofs cover
/// the capabilities, so nobody on the path can remove it.
pub const ENCRYPTS: u64 = 1;

/// The capability of a node that evicts keys. Unlike other capabilities, both sides must agree on it.
pub const EVICTS: u64 = 1 << 32;

/// A node's description of itself, which the peer checks for compatibility.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// The node id; never 0.
    pub node: u64,
    /// The generation of this identity; a larger one is newer.
    pub generation: u64,
    /// Hash of the cluster's name.
    pub cluster_name: [u8; 8],
    /// The cluster id; zeros until the node has a cluster.
    pub cluster_id: [u8; 16],
    /// Number of partitions.
    pub partitions: u32,
    /// The replication factor, N.
    pub copies: u16,
    /// The advertised host of the peer port: at most [`HOST_BYTES_MAX`] printable characters; empty if unknown.
    pub host: String,
    /// The advertised peer port.
    pub port: u16,
    /// The supported protocol versions.
    pub versions: RangeInclusive<u16>,
    /// Capability flags.
    pub capabilities: u64,
}

/// The dialler's request: the purpose of the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wish {
    /// A link between two cores.
    Link {
        /// The node id expected at the dialled address.
        node: u64,
        /// The dialler's core.
        from_core: u16,
        /// The acceptor's core.
        to_core: u16,
    },
    /// Asks for the cluster's id and hash key. The connection closes afterwards.
    Introduction,
}

/// The result of a successful handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Established {
    /// The peer's node id.
    pub node: u64,
    /// The peer's generation.
    pub generation: u64,
    /// The dialler's core.
    pub from_core: u16,
    /// The acceptor's core.
    pub to_core: u16,
    /// The negotiated protocol version: the newest that both support.
    pub version: u16,
    /// The capabilities that both have.
    pub capabilities: u64,
    /// How far the peer's clock is ahead, in milliseconds; accurate to within the network latency.
    pub skew_ms: i64,
}

/// The reply to an introduction, for a node that has no cluster yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Introduced {
    /// The cluster id.
    pub cluster_id: [u8; 16],
    /// The key of the hash function that is applied to keys.
    pub hash_key: [u8; 16],
    /// The id of the node that replied.
    pub node: u64,
    /// How far that node's clock is ahead, in milliseconds.
    pub skew_ms: i64,
    /// An unreachable member that had the newcomer's address, if any.
    pub known: Option<KnownNode>,
}

/// A member whose identity the newcomer may be resuming.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KnownNode {
    /// Its node id.
    pub node: u64,
    /// Its highest known incarnation.
    pub incarnation: u16,
    /// Its highest known generation.
    pub generation: u64,
}

/// Refuses a link between a cache and a node that keeps its keys. Both sides check it, because older releases do not.
fn check_eviction(of_dialler: u64, of_acceptor: u64) -> Result<(), HandshakeError> {
    if (of_dialler ^ of_acceptor) & EVICTS == 0 {
        return Ok(());
    }
    let policy = |capabilities: u64| if capabilities & EVICTS == 0 { "noeviction" } else { "allkeys-lrm" };
    let detail =
        format!("the dialler's maxmemory-policy is {}, the acceptor's {}", policy(of_dialler), policy(of_acceptor));
    Err(HandshakeError::ours(RefusalCode::OtherEviction, &detail))
}

/// The newest version in both ranges.
fn common_version(a: &RangeInclusive<u16>, b: &RangeInclusive<u16>) -> Option<u16> {
    let newest = *a.end().min(b.end());
    (newest >= *a.start().max(b.start())).then_some(newest)
}
