//! The binary arguments and replies of DYN.BACKUP. A backup's objects are made of the same parts.
//!
//! ```text
//! number    unsigned LEB128                  bytes  number │ so many bytes
//! hash      the upper 72 bits, big-endian    page   number │ number (version)
//!
//! CUT       number (the cut) │ number (its time) │ number (FLUSHALL marker) │ number (the node that has taken it) │
//!           number (of partitions) │ (number (partition) │ number (of replicas) │ number (a replica with a view)*)*
//! VERSIONS  number (the next cursor; 0 at the end) │ (hash │ fingerprint u64)*
//!   since a cut  replica │ number (its keys) │ number (the next cursor) │ hash*
//! KEYS      (hash │ number (bytes of the record) │ bytes (stored name))*
//!   at a cut  replica │ (bytes (stored name) │ u8 (1 if the last write wins) │ slice)+      of the first that were wanted
//! slice     number (bytes of the object; 0 if absent) │ number (its CRC-32, if this is only a part) │ bytes
//! UPLOAD    a report in JSON; `backup/upload/task.rs` has the task and its result
//! replica   number (routes fingerprint) │ number (replicas) │ number (FLUSHALL marker) │ number (eviction horizon)
//! DUMP      0 │ (number (expiry) │ bytes (DUMP payload))+                            the value that GET shows comes first
//!           1 │ number (expiry) │ number (tree) │ (page │ height u8 │ bytes)+        a leaf's payload, or page*
//! selection number (version) │ number*
//! wanted    number (offset in the first object) │
//!           (0 │ hash  or  1 │ number (tree) │ number (of a page)  or  2)*             2 is the commit record
//! ```

use std::collections::BTreeMap;
use std::hash::Hasher;

pub(crate) use annulus_backup_format::parts::{HASH_BYTES, Input, Sibling, put_hash};
use annulus_base::bytes::{put_bytes, put_varint};
use annulus_cluster::base::ids::{Fingerprint, NodeId};
use annulus_engine::CutId;
use annulus_object::value::tree::{PageId, TreeId, TreeVersion};
use annulus_object::{Clock, Version};

fn put_page(out: &mut Vec<u8>, id: PageId) {
    put_varint(out, id.number);
    put_varint(out, id.version);
}

fn take_page(input: &mut Input<'_>) -> Option<PageId> {
    Some(PageId { number: take_page_number(input)?, version: input.number()? })
}

fn take_page_number(input: &mut Input<'_>) -> Option<u64> {
    input.number().filter(|number| number >> 48 == 0u64)
}

/// A hash of some numbers that is above 1. Backups store it, so a change makes them upload everything once.
pub(crate) fn fingerprint(numbers: impl IntoIterator<Item = u128>) -> u64 {
    let mut hasher = siphasher::sip::SipHasher13::new();
    numbers.into_iter().for_each(|number| hasher.write(&number.to_le_bytes()));
    hasher.finish().max(2)
}

/// Appends one key of VERSIONS.
pub(crate) fn put_versions(out: &mut Vec<u8>, hash: u128, siblings: &[Version]) {
    let dots = siblings.iter().map(|it| u128::from(it.dot.clock.raw()) << 64 | u128::from(it.dot.actor.raw()));
    put_hash(out, hash);
    out.extend_from_slice(&fingerprint(dots).to_le_bytes());
}

pub(crate) fn encode_selection(since: TreeVersion, ascending: impl IntoIterator<Item = u64>) -> Vec<u8> {
    let mut out = Vec::new();
    put_varint(&mut out, since);
    ascending.into_iter().for_each(|number| put_varint(&mut out, number));
    out
}

pub(super) fn decode_selection(bytes: &[u8], numbers_max: usize) -> Option<(TreeVersion, Vec<u64>)> {
    let mut input = (bytes.len() <= 10 * numbers_max).then_some(Input::new(bytes))?;
    let (since, numbers) = (input.number()?, input.all(Input::number)?);
    (numbers.len() <= numbers_max && numbers.is_sorted()).then_some((since, numbers))
}

fn take_clock(input: &mut Input<'_>) -> Option<Clock> {
    Clock::from_raw(input.number()?)
}

fn take_node_id(input: &mut Input<'_>) -> Option<NodeId> {
    NodeId::checked(input.number()?)
}

fn take_replicas(input: &mut Input<'_>) -> Option<(u16, Vec<NodeId>)> {
    Some((input.number()?, (0..input.number::<u8>()?).map(|_| take_node_id(input)).collect::<Option<_>>()?))
}

/// The reply to CUT.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TakenCut {
    pub(crate) id: CutId,
    pub(crate) unix_ms: u64,
    /// The marker of the last FLUSHALL before it.
    pub(crate) flushed_to: Clock,
    /// The node through which it is read.
    pub(crate) nearest: NodeId,
    pub(crate) partitions: u32,
    /// For each partition, the replicas whose views count, in the order of the ring. Slow ones come last.
    pub(crate) replicas: BTreeMap<u16, Vec<NodeId>>,
}

impl TakenCut {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for number in
            [self.id.number(), self.unix_ms, self.flushed_to.raw(), self.nearest.raw(), self.partitions.into()]
        {
            put_varint(&mut out, number);
        }
        for (partition, replicas) in &self.replicas {
            put_varint(&mut out, *partition);
            put_varint(&mut out, replicas.len() as u64);
            replicas.iter().for_each(|node| put_varint(&mut out, node.raw()));
        }
        out
    }

    pub(crate) fn decode(reply: &[u8]) -> Option<Self> {
        let mut input = Input::new(reply);
        Some(Self {
            id: CutId::new(input.number()?)?,
            unix_ms: input.number()?,
            flushed_to: take_clock(&mut input)?,
            nearest: take_node_id(&mut input)?,
            partitions: input.number()?,
            replicas: input.all(take_replicas)?.into_iter().collect(),
        })
    }
}

/// What a replica says about its partition in each reply to KEYS at a cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReplicaAtCut {
    /// The routes fingerprint that it had at the cut, and the number of serving replicas in those routes.
    pub(crate) routes: Fingerprint,
    pub(crate) replicas: usize,
    /// The marker of its last FLUSHALL.
    pub(crate) flushed_to: Clock,
    /// Its eviction horizon now.
    pub(crate) evicted_to: Clock,
}

impl ReplicaAtCut {
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        for number in [self.routes.0, self.replicas as u64, self.flushed_to.raw(), self.evicted_to.raw()] {
            put_varint(out, number);
        }
    }

    pub(crate) fn take(input: &mut Input<'_>) -> Option<Self> {
        Some(Self {
            routes: Fingerprint(input.number()?),
            replicas: input.number()?,
            flushed_to: take_clock(input)?,
            evicted_to: take_clock(input)?,
        })
    }
}

/// A record that KEYS reads from a cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wanted {
    /// The key with this hash.
    Key(u128),
    /// The page with this number.
    Page(TreeId, u64),
    /// The partition's commit record.
    CommitRecord,
}

pub(crate) fn encode_wanted(offset: usize, wanted: &[Wanted]) -> Vec<u8> {
    let mut out = Vec::new();
    put_varint(&mut out, offset as u64);
    for record in wanted {
        match *record {
            Wanted::Key(hash) => {
                out.push(0);
                put_hash(&mut out, hash);
            }
            Wanted::Page(tree, number) => {
                out.push(1);
                put_varint(&mut out, tree.0);
                put_varint(&mut out, number);
            }
            Wanted::CommitRecord => out.push(2),
        }
    }
    out
}

pub(super) fn decode_wanted(bytes: &[u8], count_max: usize) -> Option<(usize, Vec<Wanted>)> {
    const ITEM_BYTES_MAX: usize = 32;
    if bytes.len() > ITEM_BYTES_MAX * count_max {
        return None;
    }
    let mut input = Input::new(bytes);
    let offset = input.number()?;
    let wanted = input.all(|input| match input.byte()? {
        0 => input.hash().map(Wanted::Key),
        1 => Some(Wanted::Page(TreeId(input.number()?), take_page_number(input)?)),
        2 => Some(Wanted::CommitRecord),
        _ => None,
    });
    Some((offset, wanted.filter(|wanted| (1..=count_max).contains(&wanted.len()))?))
}

/// A node of a large collection's tree.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Node {
    /// Its elements, as DUMP would return a collection of them. Those of a stream are a part: see [`annulus_rdb::stream`].
    Leaf(Vec<u8>),
    /// Its height, and its children.
    Inner(u8, Vec<PageId>),
}

/// The reply to DUMP for a key that exists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Dump {
    Siblings(Vec<Sibling>),
    /// The top node comes first. Its version is that of the tree.
    Tree {
        expires_at_ms: u64,
        tree: TreeId,
        nodes: Vec<(PageId, Node)>,
    },
}

impl Dump {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = vec![u8::from(matches!(self, Self::Tree { .. }))];
        match self {
            Self::Siblings(siblings) => siblings.iter().for_each(|sibling| sibling.put(&mut out)),
            Self::Tree { expires_at_ms, tree, nodes } => {
                put_varint(&mut out, *expires_at_ms);
                put_varint(&mut out, tree.0);
                nodes.iter().for_each(|(id, node)| put_node(&mut out, *id, node));
            }
        }
        out
    }

    pub(crate) fn decode(reply: &[u8]) -> Option<Self> {
        let mut input = Input::new(reply);
        match input.byte()? {
            0 => input.all(Sibling::take).filter(|siblings| !siblings.is_empty()).map(Self::Siblings),
            1 => Some(Self::Tree {
                expires_at_ms: input.number()?,
                tree: TreeId(input.number()?),
                nodes: input.all(take_node).filter(|nodes| !nodes.is_empty())?,
            }),
            _ => None,
        }
    }
}

fn put_node(out: &mut Vec<u8>, id: PageId, node: &Node) {
    put_page(out, id);
    match node {
        Node::Leaf(payload) => {
            out.push(0);
            put_bytes(out, payload);
        }
        Node::Inner(height, children) => {
            let mut pages = Vec::new();
            children.iter().for_each(|child| put_page(&mut pages, *child));
            out.push(*height);
            put_bytes(out, &pages);
        }
    }
}

fn take_node(input: &mut Input<'_>) -> Option<(PageId, Node)> {
    Some(match (take_page(input)?, input.byte()?, input.bytes()?) {
        (id, 0, payload) => (id, Node::Leaf(payload.to_vec())),
        (id, height, pages) => (id, Node::Inner(height, Input::new(pages).all(take_page)?)),
    })
}
