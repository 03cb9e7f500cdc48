//! The values in a node's entry: role, weight and zone, set by operators; addresses and replica summary, announced by
//! the node.
//!
//! Invariant: every value is valid for the decoder and has exactly one representation.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

/// The maximum length of a host name or address.
pub const HOST_BYTES_MAX: usize = 255;
/// The maximum length of a zone's name, the same as that of a Kubernetes label value.
pub const ZONE_BYTES_MAX: usize = 63;
/// Nodes before [`LONG_ZONES_SINCE_VERSION`] cannot decode an entry whose zone has a longer name.
const SHORT_ZONE_BYTES_MAX: usize = 16;
/// The first protocol version that allows zone names longer than [`SHORT_ZONE_BYTES_MAX`].
const LONG_ZONES_SINCE_VERSION: u32 = 7;
/// The maximum weight of a node.
pub const WEIGHT_MAX: u16 = 10_000;

/// A node's role. Only operators, or automation on their behalf, change it; a restart never does (rule S13).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// Known to the cluster, but assigned no partitions until it is made Active.
    Joining,
    /// A target replica of its share of the partitions.
    Active,
    /// Being decommissioned: assigned no partitions, but keeps its data until the handoff is complete.
    Leaving,
    /// Removed from the cluster. It still counts as a possible holder of data until it is forgotten (rule S6).
    Removed,
}

impl Role {
    /// The wire encoding.
    #[must_use]
    pub const fn to_byte(self) -> u8 {
        match self {
            Self::Joining => 1,
            Self::Active => 2,
            Self::Leaving => 3,
            Self::Removed => 4,
        }
    }

    /// The inverse; `None` for any other byte.
    #[must_use]
    pub const fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            1 => Some(Self::Joining),
            2 => Some(Self::Active),
            3 => Some(Self::Leaving),
            4 => Some(Self::Removed),
            _ => None,
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Joining => "joining",
            Self::Active => "active",
            Self::Leaving => "leaving",
            Self::Removed => "removed",
        })
    }
}

/// A node's relative share of the data: 1 to [`WEIGHT_MAX`], 100 by default.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Weight(u16);

impl Weight {
    /// Returns `None` if `weight` is out of range. A node that should hold nothing is Leaving; there is no weight 0.
    #[must_use]
    pub const fn new(weight: u16) -> Option<Self> {
        if weight > 0 && weight <= WEIGHT_MAX { Some(Self(weight)) } else { None }
    }

    /// The weight as a number.
    #[must_use]
    pub const fn get(self) -> u16 {
        self.0
    }
}

impl Default for Weight {
    fn default() -> Self {
        Self(100)
    }
}

/// A failure domain: a rack, a room, an availability zone. A partition's replicas are spread over zones. Nodes without
/// a zone share the one with the empty name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Zone([u8; ZONE_BYTES_MAX]);

impl Zone {
    /// The zone of that name: at most [`ZONE_BYTES_MAX`] printable ASCII characters without spaces, else `None`.
    #[must_use]
    pub fn new(name: &str) -> Option<Self> {
        let mut bytes = [0; ZONE_BYTES_MAX];
        bytes.get_mut(..name.len())?.copy_from_slice(name.as_bytes());
        name.bytes().all(|byte| byte.is_ascii_graphic()).then_some(Self(bytes))
    }

    /// Its name.
    #[must_use]
    pub fn name(&self) -> &str {
        let length = self.0.iter().position(|byte| *byte == 0).unwrap_or(ZONE_BYTES_MAX);
        std::str::from_utf8(&self.0[..length]).expect("a zone's name is ASCII")
    }

    /// The oldest version of the protocol whose nodes can decode this zone.
    #[must_use]
    pub fn since_version(&self) -> u32 {
        if self.name().len() > SHORT_ZONE_BYTES_MAX { LONG_ZONES_SINCE_VERSION } else { 0 }
    }
}

impl Default for Zone {
    fn default() -> Self {
        Self([0; ZONE_BYTES_MAX])
    }
}

impl fmt::Debug for Zone {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "zone {:?}", self.name())
    }
}

/// A host and port at which a node listens.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Endpoint {
    /// A name or an address: at most [`HOST_BYTES_MAX`] printable ASCII characters without spaces.
    pub host: Box<str>,
    /// Never 0.
    pub port: u16,
}

impl Endpoint {
    /// The socket address, if the host is an IP address rather than a name that needs resolving.
    #[must_use]
    pub fn literal(&self) -> Option<SocketAddr> {
        let ip: IpAddr = self.host.parse().ok()?;
        Some(SocketAddr::new(ip, self.port))
    }

    fn is_valid(&self) -> bool {
        self.host.len() <= HOST_BYTES_MAX && self.host.bytes().all(|byte| byte.is_ascii_graphic()) && self.port > 0
    }
}

/// A summary of a node's replica states. A peer that sees it change requests the full states.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplicaSummary {
    /// The number of partitions of which the node is a complete replica.
    pub active: u16,
    /// The number of partitions of which the node is a partial replica.
    pub pending: u16,
    /// The number of partitions that the node keeps until their handoff is complete.
    pub draining: u16,
    /// A hash of every partition's state, to detect changes.
    pub digest: u64,
}

impl ReplicaSummary {
    /// Whether the node holds any partition, in any state.
    #[must_use]
    pub const fn is_any(&self) -> bool {
        self.active > 0 || self.pending > 0 || self.draining > 0
    }
}

/// A node's announcement: the part of its entry that it writes itself.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Announced {
    /// Where other nodes reach it.
    pub peers: Endpoint,
    /// Where clients reach it; an empty host stands for whatever address the client has used.
    pub clients: Endpoint,
    /// Its cores: core k listens for clients on `clients.port + 1 + k`.
    pub cores: u16,
    /// The incarnation under which it now assigns dots: see [`annulus_object::Actor`]. Never 0.
    pub incarnation: u16,
    /// The newest protocol version that it understands.
    pub version: u32,
    /// The number of empty nodes, this one included, that are to found the cluster; 0 if it is not a founder.
    pub founding: u8,
    /// The summary of its replica states.
    pub holdings: ReplicaSummary,
}

/// Ends the host of a member that has not been restored yet. No such name resolves (RFC 6761).
const NOT_RESTORED: &str = ".not-restored.invalid";

impl Announced {
    /// This announcement for a cluster restored from snapshots: the hosts name the old machine, but do not resolve.
    #[must_use]
    pub fn awaiting_restore(&self) -> Self {
        let old_host = self.peers.host.strip_suffix(NOT_RESTORED).unwrap_or(&self.peers.host).replace(':', "-");
        let kept = old_host.len().min(HOST_BYTES_MAX - NOT_RESTORED.len());
        let nowhere =
            |of: &Endpoint| Endpoint { host: format!("{}{NOT_RESTORED}", &old_host[..kept]).into(), port: of.port };
        Self { peers: nowhere(&self.peers), clients: nowhere(&self.clients), ..self.clone() }
    }

    /// Whether the node has never run in its cluster, which was restored from snapshots.
    #[must_use]
    pub fn awaits_restore(&self) -> bool {
        self.peers.host.ends_with(NOT_RESTORED)
    }

    /// Whether a decoder accepts it.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        let is_reachable = self.peers.is_valid() && !self.peers.host.is_empty() && self.clients.is_valid();
        is_reachable && self.cores > 0 && self.incarnation > 0
    }
}
