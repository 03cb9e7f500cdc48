//! Handshake errors, with texts for the logs of both sides.
//!
//! Invariant: a code never changes its meaning; an unknown code decodes as [`RefusalCode::Other`].

use std::fmt;

/// Maximum length of a refusal's detail text in bytes.
pub(super) const DETAIL_BYTES_MAX: usize = 200;

/// The reason why one side refuses the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RefusalCode {
    /// The clusters have different names.
    OtherClusterName,
    /// The clusters have the same name but different ids.
    OtherClusterId,
    /// The other side does not know the secret.
    WrongSecret,
    /// The nodes have no protocol version in common.
    NoCommonVersion,
    /// Both nodes have the same node id, or a node has dialled itself.
    SameNode,
    /// The node at this address is not the expected one.
    OtherNode,
    /// The partition counts differ.
    OtherPartitions,
    /// The replication factors differ.
    OtherCopies,
    /// The requested core does not exist.
    NoSuchCore,
    /// The node is still loading its data from disk.
    Loading,
    /// The node is shutting down.
    Draining,
    /// The node has reached its connection limit.
    TooMany,
    /// The accepting node has no cluster yet.
    NoCluster,
    /// The received bytes are not a valid handshake.
    Malformed,
    /// One node is a cache, and the other is not.
    OtherEviction,
    /// One side requires encrypted links, and the other does not offer them.
    NotEncrypted,
    /// An unknown code, from a newer build.
    Other,
}

/// Each code with its wire number and its text.
const CODES: [(RefusalCode, u8, &str); 17] = [
    (RefusalCode::OtherClusterName, 1, "other cluster name"),
    (RefusalCode::OtherClusterId, 2, "other cluster id"),
    (RefusalCode::WrongSecret, 3, "wrong secret"),
    (RefusalCode::NoCommonVersion, 4, "no common protocol version"),
    (RefusalCode::SameNode, 5, "same node id, as of a copied data directory"),
    (RefusalCode::OtherNode, 6, "another node is at this address"),
    (RefusalCode::OtherPartitions, 7, "other number of partitions"),
    (RefusalCode::OtherCopies, 8, "different replication factor (copies)"),
    (RefusalCode::NoSuchCore, 9, "no such core"),
    (RefusalCode::Loading, 10, "loading"),
    (RefusalCode::Draining, 11, "draining"),
    (RefusalCode::TooMany, 12, "too many connections"),
    (RefusalCode::NoCluster, 13, "has no cluster yet"),
    (RefusalCode::Malformed, 14, "malformed"),
    (RefusalCode::OtherEviction, 15, "different eviction policy"),
    (RefusalCode::NotEncrypted, 16, "encryption is required"),
    (RefusalCode::Other, 255, "refused"),
];

impl RefusalCode {
    /// The code's number on the wire.
    pub fn number(self) -> u8 {
        let row = CODES.iter().find(|(code, ..)| *code == self);
        row.expect("every code has its row").1
    }

    /// Decodes a wire number; an unknown one gives `Other`.
    pub fn from_number(number: u8) -> Self {
        CODES.iter().find(|(_, other, _)| *other == number).map_or(Self::Other, |(code, ..)| *code)
    }

    /// The text for logs.
    pub fn text(self) -> &'static str {
        let row = CODES.iter().find(|(code, ..)| *code == self);
        row.expect("every code has its row").2
    }

    /// Whether the refusal is transient, so that a quick retry may succeed.
    pub fn is_passing(self) -> bool {
        matches!(self, Self::Loading | Self::Draining | Self::TooMany | Self::NoCluster)
    }
}

/// A failed handshake.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HandshakeError {
    /// The reason.
    pub code: RefusalCode,
    /// Further detail, such as the two values that differ; may be empty.
    pub detail: String,
    /// Whether the peer refused, rather than this side.
    pub is_by_peer: bool,
}

impl HandshakeError {
    /// A refusal by this side.
    pub fn ours(code: RefusalCode, detail: &str) -> Self {
        Self { code, detail: detail.to_owned(), is_by_peer: false }
    }

    /// A refusal of an invalid handshake frame.
    pub fn malformed(detail: &str) -> Self {
        Self::ours(RefusalCode::Malformed, detail)
    }

    /// A refusal by the peer. The detail goes into logs, so unprintable characters are dropped.
    pub(super) fn theirs(code: RefusalCode, detail: &[u8]) -> Self {
        let is_printable = |byte: &u8| byte.is_ascii_graphic() || *byte == b' ';
        let detail = detail.iter().take(DETAIL_BYTES_MAX).filter(|byte| is_printable(byte));
        Self { code, detail: detail.map(|byte| char::from(*byte)).collect(), is_by_peer: true }
    }
}

impl fmt::Display for HandshakeError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(if self.is_by_peer { "the peer refuses: " } else { "the peer is refused: " })?;
        formatter.write_str(self.code.text())?;
        if self.detail.is_empty() { Ok(()) } else { write!(formatter, " ({})", self.detail) }
    }
}

impl std::error::Error for HandshakeError {}
