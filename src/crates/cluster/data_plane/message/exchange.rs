//! The wire format of Merkle-tree anti-entropy (Dynamo, section 4.7), bootstrap and partition handoff.
//!
//! ```text
//! root read    cutoff epoch u64 │ root u128 │ GC horizon u64, if flagged
//! equal        nothing
//! differs      nothing; detail: bits of the leaves
//! refused      epoch u64; detail: reason, from 1 on
//! sums read    cutoff u64 │ bits of the parents u8; detail: bits of the level rest: nodes, u32 each, ascending
//! sums         nothing                                                        rest: sums, u64 each
//! keys read    from u64 │ to u64
//! keys         next u64; flags: next                                          rest: hash u64 │ u8 │ form u8 │ versions
//! wanted       nothing                                                        rest: hash u64 │ u8, ascending
//! offer, promise   round u64
//! records read from u64 │ has u64
//! records      next u64; flags: next                                          rest: records in the store's format
//! gone         GC horizon u64                                                 rest: as in keys
//!
//! versions     form 0: length u32 │ full encoding; form 1: clock u64 │ actor u64, a single sibling whose dot is the
//!              whole context; form 2: the same for a tombstone
//! ```
//!
//! Nearly every key has form 1. Key lists dominate the traffic when replicas differ widely, and this form halves them.
//!
//! Invariant: in a checked message all values are in range and all lists in order; see [`crate::data_plane::message`].

use annulus_object::{Actor, Clock, Dot, Version};

use super::{MessageError, decode::check_clock};
use crate::base::checked_bytes::CheckedBytes;
use crate::data_plane::store::{LEAF_BITS_MAX, Versions, VersionsView};

/// The kinds, as numbered on the wire.
const ROOT_READ: u8 = 11;
const EQUAL: u8 = 12;
const DIFFERS: u8 = 13;
const REFUSED: u8 = 14;
const SUMS_READ: u8 = 15;
const SUMS: u8 = 16;
const KEYS_READ: u8 = 17;
const KEYS: u8 = 18;
const WANTED: u8 = 19;
const OFFER: u8 = 20;
const PROMISE: u8 = 21;
const RECORDS_READ: u8 = 22;
const RECORDS: u8 = 23;
// Kinds 24 to 27 are not exchange messages.
const GONE: u8 = 28;

/// Forms of a key's versions.
const FULL: u8 = 0;
const LONE: u8 = 1;
const LONE_DELETES: u8 = 2;

/// The only flag of [`ExchangeMessage::Keys`] and [`ExchangeMessage::Records`].
const HAS_NEXT: u8 = 1;
/// The only flag of [`ExchangeMessage::RootRead`].
const HAS_FLOOR: u8 = 1;
/// The only flag of [`ExchangeMessage::Differs`].
const IS_LEVEL: u8 = 1;
/// One request descends at most this many levels of the binary tree.
pub(crate) const STEP_BITS: u32 = 6;
/// The low bits of a key's hash that are not sent: stores need not know them.
const UNTOLD_BITS: u32 = 56;

/// A message of an anti-entropy exchange or a handoff. Hashes are the upper 72 bits of a key's keyed hash, padded with
/// zeros; key ranges use the upper 64.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExchangeMessage<'a> {
    /// Compare Merkle roots at a cutoff epoch.
    RootRead {
        /// The cutoff: the last epoch that counts.
        cut: u64,
        /// The requester's Merkle root at the cutoff.
        root: u128,
        /// The requester's GC horizon: its trees omit tombstones up to this clock. See
        /// [`crate::data_plane::store::Store::floor`]. Since version 3.
        floor: Clock,
    },
    /// The roots are equal.
    Equal,
    /// The roots differ.
    Differs {
        /// The sender's tree has 2^this leaves.
        leaf_bits: u8,
        /// Whether both have the same GC horizon. Since version 3.
        is_level: bool,
    },
    /// The sender refuses the exchange.
    Refused {
        /// The reason.
        why: ExchangeRefusal,
        /// The sender's epoch.
        epoch: u64,
    },
    /// Request the hash sums of the level with 2^`bits` nodes, below the given nodes of the level with 2^`parent_bits`.
    SumsRead {
        /// The cutoff: the last epoch that counts.
        cut: u64,
        /// The depth of the parent nodes.
        parent_bits: u8,
        /// The depth of the requested level; at most `parent_bits` + 6.
        bits: u8,
        /// The parent nodes, ascending.
        nodes: NodeList<'a>,
    },
    /// The requested sums, node by node.
    Sums(SumList<'a>),
    /// Request the versions of the keys in a hash range.
    KeysRead {
        /// The start of the range, as the upper 64 bits of a hash.
        from: u64,
        /// The end of the range, inclusive.
        to: u64,
    },
    /// The requested keys, in hash order.
    Keys {
        /// The position at which the range continues.
        next: Option<u64>,
        /// The keys.
        keys: KeyList<'a>,
    },
    /// Request these objects, if the receiver has them: the sender lacks some of their versions.
    Wanted(HashList<'a>),
    /// Offer a partition handoff: the receiver is to fetch all of the sender's data and acknowledge it. Since
    /// version 2.
    Offer {
        /// The sending core's sequence number for offers.
        round: u64,
    },
    /// Acknowledge a handoff: the sender has, and will keep, all that the receiver had at its offer. Not a Paxos
    /// promise. Since version 2.
    Promise {
        /// The offer's sequence number.
        round: u64,
    },
    /// Request the receiver's disk records from a position on, for a bootstrap. Since version 2.
    RecordsRead {
        /// 0 at first, then the position from the last reply. Only the receiver's store interprets it.
        from: u64,
        /// The sender's key count in the partition. A node that has most keys gets the rest key by key.
        has: u64,
    },
    /// One batch of the requested records. Since version 2.
    Records {
        /// The position of the next batch; never 0.
        next: Option<u64>,
        /// As the sender's store has read them; the receiver's store checks them.
        records: &'a [u8],
    },
    /// The sender's remaining versions of keys for which the receiver has more. A version up to the sender's GC horizon
    /// that only the receiver has was replaced or deleted, or has expired. Since version 3.
    Gone {
        /// The sender's GC horizon.
        floor: Clock,
        /// The sender's remaining versions.
        keys: KeyList<'a>,
    },
}

/// Why a node refuses an exchange.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExchangeRefusal {
    /// It does not hold the partition. In version 1: its ring differs, or one of the two nodes is not a replica in it.
    Ring,
    /// Its clock has not reached the cutoff epoch.
    Behind,
    /// Its tree has fewer leaves by now.
    Leaves,
    /// It sends no records: the requester has most keys, the disk read failed, or too many nodes ask. Or a catch-up could
    /// miss a part of a transaction. Since version 2.
    Records,
    /// Its GC horizon is higher. It starts the exchange itself, so that the requester adopts that horizon. Since
    /// version 3.
    Floor,
}

const REFUSALS: [ExchangeRefusal; 5] = [
    ExchangeRefusal::Ring,
    ExchangeRefusal::Behind,
    ExchangeRefusal::Leaves,
    ExchangeRefusal::Records,
    ExchangeRefusal::Floor,
];

/// Checked node indexes of one Merkle-tree level, ascending.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeList<'a>(&'a [u8]);

impl<'a> NodeList<'a> {
    /// Wraps the output of [`write_nodes`].
    pub(crate) const fn written(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    /// The nodes.
    pub fn iter(self) -> impl ExactSizeIterator<Item = u32> + use<'a> {
        self.0.as_chunks().0.iter().map(|bytes| u32::from_le_bytes(*bytes))
    }
}

/// Appends the nodes of a [`NodeList`].
pub(crate) fn write_nodes(nodes: impl Iterator<Item = u32>, out: &mut Vec<u8>) {
    nodes.for_each(|node| out.extend_from_slice(&node.to_le_bytes()));
}

/// Checked sums.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SumList<'a>(&'a [u8]);

impl<'a> SumList<'a> {
    /// Sums, of eight bytes each.
    pub(crate) const fn written(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    /// The sums.
    pub fn iter(self) -> impl ExactSizeIterator<Item = u64> + use<'a> {
        self.0.as_chunks().0.iter().map(|bytes| u64::from_le_bytes(*bytes))
    }
}

/// Checked hashes, ascending.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HashList<'a>(&'a [u8]);

impl<'a> HashList<'a> {
    /// Wraps the output of [`write_hash`], in ascending order.
    pub(crate) const fn written(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    /// The hashes.
    pub fn iter(self) -> impl ExactSizeIterator<Item = u128> + use<'a> {
        self.0.as_chunks().0.iter().map(read_hash)
    }
}

/// Appends the upper 72 bits of a hash.
pub(crate) fn write_hash(hash: u128, out: &mut Vec<u8>) {
    out.extend_from_slice(&((hash >> 64) as u64).to_le_bytes());
    out.push((hash >> UNTOLD_BITS) as u8);
}

fn read_hash(bytes: &[u8; 9]) -> u128 {
    let high = u64::from_le_bytes(*bytes.first_chunk().expect("nine bytes"));
    u128::from(high) << 64 | u128::from(bytes[8]) << UNTOLD_BITS
}

/// A key's versions as sent in a key list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ToldVersions<'a> {
    /// A single sibling whose dot is the whole context, and whether it is a tombstone.
    Lone(Dot, bool),
    /// Anything else.
    Full(VersionsView<'a>),
}

impl ToldVersions<'_> {
    /// Decodes into `versions`, reusing its memory.
    pub fn copy_to(self, versions: &mut Versions) {
        match self {
            Self::Full(view) => view.copy_to(versions),
            Self::Lone(dot, deletes) => {
                versions.clear();
                versions.siblings.push(Version::new(dot, deletes));
                versions.context.insert(dot);
            }
        }
    }
}

/// Checked keys and their versions, in the order of their hashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyList<'a>(&'a [u8]);

impl<'a> KeyList<'a> {
    /// Wraps the output of [`write_key`], in hash order.
    pub(crate) const fn written(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    /// Hashes and versions.
    pub fn iter(self) -> impl Iterator<Item = (u128, ToldVersions<'a>)> {
        let mut rest = CheckedBytes::new(self.0);
        std::iter::from_fn(move || read_key(&mut rest).map(|key| key.expect("checked with the message")))
    }
}

/// Appends a key of a [`KeyList`].
pub(crate) fn write_key(hash: u128, versions: &Versions, out: &mut Vec<u8>) {
    write_hash(hash, out);
    if let Some((dot, deletes)) = versions.lone() {
        out.push(if deletes { LONE_DELETES } else { LONE });
        out.extend_from_slice(&dot.clock.raw().to_le_bytes());
        out.extend_from_slice(&dot.actor.raw().to_le_bytes());
        return;
    }
    out.push(FULL);
    let start = out.len();
    out.extend_from_slice(&[0; 4]);
    versions.encode(out);
    let bytes = u32::try_from(out.len() - start - 4).expect("versions are small");
    out[start..start + 4].copy_from_slice(&bytes.to_le_bytes());
}

/// The next key; `None` at the end.
fn read_key<'a>(rest: &mut CheckedBytes<'a>) -> Option<Result<(u128, ToldVersions<'a>), MessageError>> {
    if rest.rest().is_empty() {
        return None;
    }
    let read = |rest: &mut CheckedBytes<'a>| {
        let hash = rest.take(9).and_then(<[u8]>::first_chunk).map(read_hash).ok_or(MessageError::Truncated)?;
        let form = rest.u8().ok_or(MessageError::Truncated)?;
        if let LONE | LONE_DELETES = form {
            let (clock, actor) = rest.u64().zip(rest.u64()).ok_or(MessageError::Truncated)?;
            let clock = Clock::from_raw(clock).filter(|clock| *clock != Clock::ZERO).ok_or(MessageError::Field)?;
            check_clock(clock)?;
            return Ok((hash, ToldVersions::Lone(Dot::new(clock, Actor::from_raw(actor)), form == LONE_DELETES)));
        }
        if form != FULL {
            return Err(MessageError::Field);
        }
        let bytes = rest.u32().ok_or(MessageError::Truncated)? as usize;
        let versions = VersionsView::check(rest.take(bytes).ok_or(MessageError::Truncated)?)?;
        check_clock(versions.context().highest())?;
        if versions.is_lone() {
            return Err(MessageError::Field);
        }
        Ok((hash, ToldVersions::Full(versions)))
    };
    Some(read(rest))
}

impl<'a> ExchangeMessage<'a> {
    /// Whether the message is unsolicited, rather than a reply that a request waits for.
    pub(crate) const fn is_request(&self) -> bool {
        let is_of_trees = matches!(self, Self::RootRead { .. } | Self::SumsRead { .. } | Self::KeysRead { .. });
        is_of_trees
            || matches!(self, Self::Wanted(_) | Self::Offer { .. } | Self::Promise { .. } | Self::RecordsRead { .. })
            || matches!(self, Self::Gone { .. })
    }

    /// Kind, flags, detail.
    pub(super) fn head(&self) -> (u8, u8, u8) {
        match self {
            Self::RootRead { floor, .. } => (ROOT_READ, if *floor > Clock::ZERO { HAS_FLOOR } else { 0 }, 0),
            Self::Equal => (EQUAL, 0, 0),
            Self::Differs { leaf_bits, is_level } => (DIFFERS, if *is_level { IS_LEVEL } else { 0 }, *leaf_bits),
            Self::Gone { .. } => (GONE, 0, 0),
            Self::Refused { why, .. } => {
                let number = REFUSALS.iter().position(|other| other == why).expect("all are numbered");
                (REFUSED, 0, number as u8 + 1)
            }
            Self::SumsRead { bits, .. } => (SUMS_READ, 0, *bits),
            Self::Sums(_) => (SUMS, 0, 0),
            Self::KeysRead { .. } => (KEYS_READ, 0, 0),
            Self::Keys { next, .. } => (KEYS, if next.is_some() { HAS_NEXT } else { 0 }, 0),
            Self::Wanted(_) => (WANTED, 0, 0),
            Self::Offer { .. } => (OFFER, 0, 0),
            Self::Promise { .. } => (PROMISE, 0, 0),
            Self::RecordsRead { .. } => (RECORDS_READ, 0, 0),
            Self::Records { next, .. } => (RECORDS, if next.is_some() { HAS_NEXT } else { 0 }, 0),
        }
    }

    pub(super) fn body(&self, out: &mut Vec<u8>) {
        match self {
            Self::RootRead { cut, root, floor } => {
                out.extend_from_slice(&cut.to_le_bytes());
                out.extend_from_slice(&root.to_le_bytes());
                if *floor > Clock::ZERO {
                    out.extend_from_slice(&floor.raw().to_le_bytes());
                }
            }
            Self::Refused { epoch, .. } => out.extend_from_slice(&epoch.to_le_bytes()),
            Self::SumsRead { cut, parent_bits, .. } => {
                out.extend_from_slice(&cut.to_le_bytes());
                out.push(*parent_bits);
            }
            Self::KeysRead { from, to } => {
                out.extend_from_slice(&from.to_le_bytes());
                out.extend_from_slice(&to.to_le_bytes());
            }
            Self::RecordsRead { from, has } => {
                out.extend_from_slice(&from.to_le_bytes());
                out.extend_from_slice(&has.to_le_bytes());
            }
            Self::Keys { next, .. } | Self::Records { next, .. } => {
                out.extend_from_slice(&next.unwrap_or_default().to_le_bytes());
            }
            Self::Gone { floor, .. } => out.extend_from_slice(&floor.raw().to_le_bytes()),
            Self::Offer { round } | Self::Promise { round } => out.extend_from_slice(&round.to_le_bytes()),
            Self::Equal | Self::Differs { .. } | Self::Sums(_) | Self::Wanted(_) => {}
        }
    }

    pub(super) const fn rest(&self) -> &'a [u8] {
        match self {
            Self::SumsRead { nodes, .. } => nodes.0,
            Self::Sums(sums) => sums.0,
            Self::Keys { keys, .. } | Self::Gone { keys, .. } => keys.0,
            Self::Wanted(hashes) => hashes.0,
            Self::Records { records, .. } => records,
            _ => &[],
        }
    }

    /// Decodes the bytes after the header; `None` if the kind is not an exchange message.
    pub(super) fn decode(
        kind: u8,
        (flags, detail): (u8, u8),
        bytes: &'a [u8],
    ) -> Option<Result<ExchangeMessage<'a>, MessageError>> {
        if !(ROOT_READ..=RECORDS).contains(&kind) && kind != GONE {
            return None;
        }
        let mut body = CheckedBytes::new(bytes);
        let message = read(kind, (flags, detail), &mut body);
        Some(message.and_then(|message| {
            let message = message.ok_or(MessageError::Truncated)?;
            let has_all = message.rest().len() == body.rest().len();
            // Unused fields must be zero, and no bytes may be left over.
            if message.head() != (kind, flags, detail) {
                Err(MessageError::Field)
            } else if has_all {
                Ok(message)
            } else {
                Err(MessageError::Length)
            }
        }))
    }
}

/// `None` where the bytes end too early.
fn read<'a>(
    kind: u8,
    (flags, detail): (u8, u8),
    body: &mut CheckedBytes<'a>,
) -> Result<Option<ExchangeMessage<'a>>, MessageError> {
    let u128 = |body: &mut CheckedBytes<'_>| body.octets().map(u128::from_le_bytes);
    Ok(match kind {
        ROOT_READ => {
            let asked = body.u64().zip(u128(body));
            let floor = if flags & HAS_FLOOR == 0 { Some(0) } else { body.u64() };
            let floor = floor.map(|floor| Clock::from_raw(floor).ok_or(MessageError::Clock)).transpose()?;
            floor.into_iter().try_for_each(check_clock)?;
            asked.zip(floor).map(|((cut, root), floor)| ExchangeMessage::RootRead { cut, root, floor })
        }
        EQUAL => Some(ExchangeMessage::Equal),
        DIFFERS if u32::from(detail) <= LEAF_BITS_MAX => {
            Some(ExchangeMessage::Differs { leaf_bits: detail, is_level: flags & IS_LEVEL != 0 })
        }
        GONE => match body.u64() {
            Some(floor) => {
                let floor = Clock::from_raw(floor).ok_or(MessageError::Clock)?;
                check_clock(floor)?;
                Some(ExchangeMessage::Gone { floor, keys: check_keys(body.rest(), None)? })
            }
            None => None,
        },
        REFUSED => {
            let why = usize::from(detail).checked_sub(1).and_then(|number| REFUSALS.get(number));
            let why = *why.ok_or(MessageError::Field)?;
            body.u64().map(|epoch| ExchangeMessage::Refused { why, epoch })
        }
        SUMS_READ => match body.u64().zip(body.u8()) {
            Some((cut, parent_bits)) => {
                let nodes = check_nodes(body.rest(), (parent_bits, detail))?;
                Some(ExchangeMessage::SumsRead { cut, parent_bits, bits: detail, nodes })
            }
            None => None,
        },
        SUMS => Some(ExchangeMessage::Sums(SumList(check_width(body.rest(), 8)?))),
        KEYS_READ => match body.u64().zip(body.u64()) {
            Some((from, to)) if from > to => return Err(MessageError::Field),
            range => range.map(|(from, to)| ExchangeMessage::KeysRead { from, to }),
        },
        KEYS => match body.u64() {
            Some(next) => {
                let next = check_next(next, flags)?;
                Some(ExchangeMessage::Keys { next, keys: check_keys(body.rest(), next)? })
            }
            None => None,
        },
        WANTED => Some(ExchangeMessage::Wanted(check_hashes(body.rest())?)),
        OFFER => body.u64().map(|round| ExchangeMessage::Offer { round }),
        PROMISE => body.u64().map(|round| ExchangeMessage::Promise { round }),
        RECORDS_READ => body.u64().zip(body.u64()).map(|(from, has)| ExchangeMessage::RecordsRead { from, has }),
        RECORDS => match body.u64() {
            Some(next) => match check_next(next, flags)? {
                // Continuing at 0 would restart the transfer forever.
                Some(0) => return Err(MessageError::Field),
                next => Some(ExchangeMessage::Records { next, records: body.rest() }),
            },
            None => None,
        },
        _ => return Err(MessageError::Field),
    })
}

fn check_width(bytes: &[u8], width: usize) -> Result<&[u8], MessageError> {
    if bytes.len().is_multiple_of(width) { Ok(bytes) } else { Err(MessageError::Truncated) }
}

fn check_nodes(bytes: &[u8], (parent_bits, bits): (u8, u8)) -> Result<NodeList<'_>, MessageError> {
    let parent_bits = u32::from(parent_bits);
    let bits = u32::from(bits);
    if bits > LEAF_BITS_MAX || !(parent_bits..=parent_bits + STEP_BITS).contains(&bits) {
        return Err(MessageError::Field);
    }
    let nodes = NodeList(check_width(bytes, 4)?);
    let ascend = nodes.iter().zip(nodes.iter().skip(1)).all(|(node, next)| node < next);
    let are_below = nodes.iter().all(|node| node >> parent_bits == 0);
    if ascend && are_below { Ok(nodes) } else { Err(MessageError::Field) }
}

fn check_next(next: u64, flags: u8) -> Result<Option<u64>, MessageError> {
    match (next, flags & HAS_NEXT != 0) {
        (next, true) => Ok(Some(next)),
        (0, false) => Ok(None),
        _ => Err(MessageError::Field),
    }
}

fn check_keys(bytes: &[u8], next: Option<u64>) -> Result<KeyList<'_>, MessageError> {
    let mut rest = CheckedBytes::new(bytes);
    let mut last = None;
    while let Some(key) = read_key(&mut rest) {
        let (hash, _) = key?;
        if last.is_some_and(|last| last >= hash) || next.is_some_and(|next| (hash >> 64) as u64 >= next) {
            return Err(MessageError::Field);
        }
        last = Some(hash);
    }
    Ok(KeyList(bytes))
}

fn check_hashes(bytes: &[u8]) -> Result<HashList<'_>, MessageError> {
    let hashes = HashList(check_width(bytes, 9)?);
    let ascend = hashes.iter().zip(hashes.iter().skip(1)).all(|(hash, next)| hash < next);
    if ascend { Ok(hashes) } else { Err(MessageError::Field) }
}
