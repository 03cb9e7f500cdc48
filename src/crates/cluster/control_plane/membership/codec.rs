//! The membership map's encoding, on the wire and on disk.
//!
//! ```text
//! bytes  little endian
//!     1  format: 1, or 2 with settings
//!     2  nodes
//!        of each node, ascending:
//!     8    id
//!     1    which registers follow: 1 announced, 2 role, 4 weight, 8 zone, 16 removal, 128 flush; or 32 alone: a tombstone; and
//!          64: the node founds
//!   16+    each: clock (8), author (8), value
//!            announced: peers, clients (each: length of host (1), host, port (2)), cores (2), incarnation (2), version (4),
//!                       active (2), pending (2), draining (2), digest (8), greatest incarnation ever (2);
//!                       with how many others it founds (1), where it does
//!            role (1)    weight (2)    zone: length (1), name    removal: nothing
//!            flush: asks (8), heard: clock (8), author (8), or zeros; stamped (8, its top bit: has other databases), dead (8), gone (8)
//!     8    of a tombstone: its clock
//!        the settings, if there are any: see `settings.rs`
//! ```
//!
//! There is no checksum: frames and files have their own. The encoding is canonical. Gossip carries single entries,
//! starting at the flags byte.
//!
//! No stamp exceeds [`CLOCK_LAST`]. Registers are written above every clock in the map, so an existing stamp from the
//! future does no harm, provided that a greater clock exists.
//!
//! Invariant: external bytes are an [`UnverifiedMembership`], whose only operation validates the whole map.

use annulus_base::bytes::{Reader, Truncated};
use annulus_object::Clock;

use super::{Announced, Endpoint, Entry, Membership, Register, ReplicaSummary, Role, Settings, Stamp, Weight, Zone};
use crate::base::ids::NodeId;
use crate::base::limits::{CLOCK_LAST, FORGOTTEN_MAX, MEMBERS_MAX};
use crate::control_plane::flushall::Flush;

const FORMAT: u8 = 1;
const FORMAT_WITH_SETTINGS: u8 = 2;
const ANNOUNCED: u8 = 1;
const ROLE: u8 = 2;
const WEIGHT: u8 = 4;
const ZONE: u8 = 8;
const REMOVAL: u8 = 16;
const FORGOTTEN: u8 = 32;
/// Set if the announcement has a `founding` count. A count of 0 is omitted, so that other nodes keep the older
/// encoding.
const FOUNDING: u8 = 64;
/// Understood since [`crate::rebalance::replica_states::FLUSHES_SINCE_VERSION`].
const FLUSH: u8 = 128;
/// Shares a word with a clock, which has 56 bits. Only members that support databases have keys outside database 0.
const HAS_DATABASES: u64 = 1 << 63;

/// Why received bytes are not a valid map. Nothing was changed; the sender or its clock is at fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum MapError {
    /// The input is truncated.
    #[error("the bytes end too early")]
    Truncated,
    /// Bytes follow the end.
    #[error("bytes follow the end")]
    Trailing,
    /// The first byte names a format that this build does not know.
    #[error("unknown format {0}")]
    Format(u8),
    /// The limit of nodes or of tombstones is exceeded.
    #[error("more than {MEMBERS_MAX} nodes, or too many tombstones")]
    TooManyMembers,
    /// An invalid node id.
    #[error("{0} is no node id")]
    Node(u64),
    /// Nodes out of order, or one twice.
    #[error("nodes are not in order")]
    Order,
    /// A register of this node has an invalid value.
    #[error("an impossible value of node {0}")]
    Value(NodeId),
    /// This node's announcement was written by another.
    #[error("node {0} is announced by another")]
    Author(NodeId),
    /// A register of this node has a clock so late that no write could supersede it.
    #[error("a stamp of node {0} is beyond the last clock")]
    Future(NodeId),
}

/// An encoded map that has not been validated.
#[derive(Debug, Clone, Copy)]
pub struct UnverifiedMembership<'a> {
    bytes: &'a [u8],
}

impl Membership {
    /// Appends the encoding.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(if self.settings.is_empty() { FORMAT } else { FORMAT_WITH_SETTINGS });
        let nodes = u16::try_from(self.entries.len()).expect("a map has no more entries than there may be");
        out.extend_from_slice(&nodes.to_le_bytes());
        for (node, kept) in &self.entries {
            out.extend_from_slice(&node.raw().to_le_bytes());
            kept.entry.encode(out);
        }
        self.encode_entry(NodeId::SETTINGS, out);
    }

    /// Appends the entry of one node, or its tombstone, as [`Entry::decode`] reads it; nothing where there is none.
    pub fn encode_entry(&self, node: NodeId, out: &mut Vec<u8>) {
        if node == NodeId::SETTINGS && !self.settings.is_empty() {
            self.settings.encode(out);
        } else if let Some(kept) = self.entries.get(&node) {
            let start = out.len();
            kept.entry.encode(out);
            debug_assert!(
                Entry::decode(node, &out[start..]).as_ref() == Ok(&kept.entry),
                "others read what this map has"
            );
        }
    }
}

impl Entry {
    /// Validates and decodes the entry of `node` from untrusted bytes. Fails with the first error found.
    pub fn decode(node: NodeId, bytes: &[u8]) -> Result<Self, MapError> {
        let mut reader = Reader::new(bytes);
        let entry = read_entry(&mut reader, node)?;
        if reader.rest().is_empty() { Ok(entry) } else { Err(MapError::Trailing) }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let flag = |is_there: bool, flag: u8| if is_there { flag } else { 0 };
        assert!(
            self.forgotten.is_none() || *self == Self { forgotten: self.forgotten, ..Self::default() },
            "a tombstone has no registers: they are unreadable"
        );
        let founding = self.announced.as_ref().map_or(0, |register| register.value.founding);
        out.push(
            flag(self.announced.is_some(), ANNOUNCED)
                | flag(self.role.is_some(), ROLE)
                | flag(self.weight.is_some(), WEIGHT)
                | flag(self.zone.is_some(), ZONE)
                | flag(self.removal.is_some(), REMOVAL)
                | flag(self.forgotten.is_some(), FORGOTTEN)
                | flag(founding > 0, FOUNDING)
                | flag(self.flush.is_some(), FLUSH),
        );
        if let Some(Register { stamp, value }) = &self.announced {
            stamp.encode(out);
            value.encode(out);
            out.extend_from_slice(&self.incarnation_most.to_le_bytes());
            if founding > 0 {
                out.push(founding);
            }
        }
        if let Some(Register { stamp, value }) = &self.role {
            stamp.encode(out);
            out.push(value.to_byte());
        }
        if let Some(Register { stamp, value }) = &self.weight {
            stamp.encode(out);
            out.extend_from_slice(&value.get().to_le_bytes());
        }
        if let Some(Register { stamp, value }) = &self.zone {
            stamp.encode(out);
            encode_text(value.name(), out);
        }
        if let Some(stamp) = self.removal {
            stamp.encode(out);
        }
        if let Some(Register { stamp, value }) = &self.flush {
            stamp.encode(out);
            value.encode(out);
        }
        if let Some(clock) = self.forgotten {
            out.extend_from_slice(&clock.raw().to_le_bytes());
        }
    }
}

impl Stamp {
    pub(super) fn encode(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.clock.raw().to_le_bytes());
        out.extend_from_slice(&self.author.raw().to_le_bytes());
    }
}

impl Announced {
    fn encode(&self, out: &mut Vec<u8>) {
        assert!(self.is_valid(), "others refuse what is not valid");
        for endpoint in [&self.peers, &self.clients] {
            encode_text(&endpoint.host, out);
            out.extend_from_slice(&endpoint.port.to_le_bytes());
        }
        out.extend_from_slice(&self.cores.to_le_bytes());
        out.extend_from_slice(&self.incarnation.to_le_bytes());
        out.extend_from_slice(&self.version.to_le_bytes());
        for count in [self.holdings.active, self.holdings.pending, self.holdings.draining] {
            out.extend_from_slice(&count.to_le_bytes());
        }
        out.extend_from_slice(&self.holdings.digest.to_le_bytes());
    }
}

impl Flush {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.asks.raw().to_le_bytes());
        match self.heard {
            Some(proposal) => proposal.encode(out),
            None => out.extend_from_slice(&[0; 16]),
        }
        let has_databases = if self.has_databases { HAS_DATABASES } else { 0 };
        for clock in [self.stamped.raw() | has_databases, self.dead.raw(), self.gone.raw()] {
            out.extend_from_slice(&clock.to_le_bytes());
        }
    }
}

fn encode_text(text: &str, out: &mut Vec<u8>) {
    out.push(u8::try_from(text.len()).expect("hosts and zones are at most 255 bytes"));
    out.extend_from_slice(text.as_bytes());
}

impl<'a> UnverifiedMembership<'a> {
    /// Wraps received bytes.
    #[must_use]
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { bytes }
    }

    /// Validates and decodes the whole map. Fails with the first error found.
    pub fn check(self) -> Result<Membership, MapError> {
        let mut reader = Reader::new(self.bytes);
        let format = reader.u8()?;
        if format != FORMAT && format != FORMAT_WITH_SETTINGS {
            return Err(MapError::Format(format));
        }
        let nodes = reader.u16()?;
        let mut map = Membership::default();
        let mut last = None;
        for _ in 0..nodes {
            let number = reader.u64()?;
            let node =
                NodeId::checked(number).filter(|node| *node != NodeId::SETTINGS).ok_or(MapError::Node(number))?;
            if last.replace(node) >= Some(node) {
                return Err(MapError::Order);
            }
            map.insert(node, read_entry(&mut reader, node)?);
            if map.len() > MEMBERS_MAX || map.forgotten > FORGOTTEN_MAX {
                return Err(MapError::TooManyMembers);
            }
        }
        if format == FORMAT_WITH_SETTINGS {
            map.merge_settings(&Settings::decode(reader.rest())?);
            return Ok(map);
        }
        if reader.rest().is_empty() { Ok(map) } else { Err(MapError::Trailing) }
    }
}

impl From<Truncated> for MapError {
    #[inline]
    fn from(Truncated: Truncated) -> Self {
        Self::Truncated
    }
}

fn read_entry(reader: &mut Reader<'_>, node: NodeId) -> Result<Entry, MapError> {
    let flags = reader.u8()?;
    let mut entry = Entry::default();
    if flags == FORGOTTEN {
        entry.forgotten = Some(read_clock(reader, node)?);
        return Ok(entry);
    }
    let founds_unannounced = flags & FOUNDING > 0 && flags & ANNOUNCED == 0;
    if flags == 0 || flags & FORGOTTEN > 0 || founds_unannounced {
        return Err(MapError::Value(node));
    }
    if flags & ANNOUNCED > 0 {
        let mut register = Register { stamp: read_stamp(reader, node)?, value: read_announced(reader, node)? };
        if register.stamp.author != node {
            return Err(MapError::Author(node));
        }
        entry.incarnation_most = reader.u16()?;
        if entry.incarnation_most < register.value.incarnation {
            return Err(MapError::Value(node));
        }
        if flags & FOUNDING > 0 {
            register.value.founding = reader.u8()?;
            if register.value.founding == 0 {
                return Err(MapError::Value(node));
            }
        }
        entry.announced = Some(register);
    }
    if flags & ROLE > 0 {
        let stamp = read_stamp(reader, node)?;
        let value = Role::from_byte(reader.u8()?).ok_or(MapError::Value(node))?;
        entry.role = Some(Register { stamp, value });
    }
    if flags & WEIGHT > 0 {
        let stamp = read_stamp(reader, node)?;
        let value = Weight::new(reader.u16()?).ok_or(MapError::Value(node))?;
        entry.weight = Some(Register { stamp, value });
    }
    if flags & ZONE > 0 {
        let stamp = read_stamp(reader, node)?;
        let value = Zone::new(read_text(reader, node)?).ok_or(MapError::Value(node))?;
        entry.zone = Some(Register { stamp, value });
    }
    if flags & REMOVAL > 0 {
        entry.removal = Some(read_stamp(reader, node)?);
    }
    if flags & FLUSH > 0 {
        let stamp = read_stamp(reader, node)?;
        if stamp.author != node {
            return Err(MapError::Author(node));
        }
        entry.flush = Some(Register { stamp, value: read_flush(reader, node)? });
    }
    Ok(entry)
}

fn read_flush(reader: &mut Reader<'_>, node: NodeId) -> Result<Flush, MapError> {
    let asks = read_clock(reader, node)?;
    let heard = read_clock(reader, node)?;
    let author = reader.u64()?;
    let heard = match (heard, author) {
        (Clock::ZERO, 0) => None,
        (clock, author) => Some(Stamp { clock, author: NodeId::checked(author).ok_or(MapError::Value(node))? }),
    };
    let stamped = reader.u64()?;
    Ok(Flush {
        asks,
        heard,
        stamped: checked_clock(stamped & !HAS_DATABASES, node)?,
        has_databases: stamped & HAS_DATABASES > 0,
        dead: read_clock(reader, node)?,
        gone: read_clock(reader, node)?,
    })
}

fn read_stamp(reader: &mut Reader<'_>, node: NodeId) -> Result<Stamp, MapError> {
    let clock = read_clock(reader, node)?;
    let author = NodeId::checked(reader.u64()?).ok_or(MapError::Value(node))?;
    Ok(Stamp { clock, author })
}

fn read_clock(reader: &mut Reader<'_>, node: NodeId) -> Result<Clock, MapError> {
    checked_clock(reader.u64()?, node)
}

fn read_announced(reader: &mut Reader<'_>, node: NodeId) -> Result<Announced, MapError> {
    let announced = Announced {
        peers: Endpoint { host: read_text(reader, node)?.into(), port: reader.u16()? },
        clients: Endpoint { host: read_text(reader, node)?.into(), port: reader.u16()? },
        cores: reader.u16()?,
        incarnation: reader.u16()?,
        version: reader.u32()?,
        founding: 0,
        holdings: ReplicaSummary {
            active: reader.u16()?,
            pending: reader.u16()?,
            draining: reader.u16()?,
            digest: reader.u64()?,
        },
    };
    if announced.is_valid() { Ok(announced) } else { Err(MapError::Value(node)) }
}

fn read_text<'a>(reader: &mut Reader<'a>, node: NodeId) -> Result<&'a str, MapError> {
    let bytes = usize::from(reader.u8()?);
    let text = reader.take(bytes)?;
    std::str::from_utf8(text).map_err(|_| MapError::Value(node))
}

fn checked_clock(raw: u64, node: NodeId) -> Result<Clock, MapError> {
    let clock = Clock::from_raw(raw).ok_or(MapError::Value(node))?;
    if clock > CLOCK_LAST { Err(MapError::Future(node)) } else { Ok(clock) }
}
