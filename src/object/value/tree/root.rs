//! The stored forms of a root and of a page. Both are typed values, which a build without pages reads as unknown.
//!
//! ```text
//! root   an empty collection with the flag "paged", and two sections:
//!          tree   id u128 │ version │ next page number │ [summary of field expiries] │ for each order: height u8, bytes, packed top node
//!          log    see `redo_log`
//! page   marker 8 │ type 5 │ flags │ type of the collection u8 │ version │ height u8 │ packed node
//! ```
//!
//! A version is its count of commits and a u32. Other numbers are LEB128, and a packed node lacks its marker. A page can be read without its root: the leaves of a
//! sorted set are packed as hashes in the order by label, and as sorted sets in the order by score.

use std::collections::BTreeMap;

use annulus_base::bytes::{Reader, put_bytes, put_varint};

use super::node::Node;
use super::order::Order;
use super::redo_log::RedoLog;
use super::{FIRST_PAGE, Nodes, PageSizes, Tree, TreeId, TreeVersion};
use crate::DecodeError;
use crate::value::collection::{HEADER_BYTES, empty_header};
use crate::value::field_expiry::{ExpirySummary, SUMMARY_BYTES};
use crate::value::{
    BODY_AT, CUMULATIVE, CollectionType, FIELD_EXPIRIES, FLAGS_AT, MARKER, ONLY_REMOVED, PAGE_TYPE, PAGED, STABLE,
    Section, TYPE_AT,
};

/// The flags of pages and anchors. A full node takes them, or its queues could not be drained.
pub(super) const INTERNAL_FLAGS: u8 = ONLY_REMOVED | STABLE;

/// A tree, and one of its commits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RootId {
    /// The tree.
    pub tree: TreeId,
    /// The commit.
    pub version: TreeVersion,
}

impl RootId {
    /// The id of a stored value, if that is a root.
    #[must_use]
    pub fn of(stored: &[u8]) -> Option<Self> {
        type_of_root(stored)?;
        let reader = &mut Section::Tree.find_in(stored.get(HEADER_BYTES..)?)?;
        Some(Self { tree: TreeId(reader.u128().ok()?), version: read_version(reader).ok()? })
    }
}

#[inline]
pub(in crate::value) fn type_of_root(stored: &[u8]) -> Option<CollectionType> {
    let [of_type, flags] = *stored.strip_prefix(&MARKER)?.first_chunk()?;
    let is_root = flags & !(ONLY_REMOVED | STABLE | CUMULATIVE | FIELD_EXPIRIES) == PAGED;
    CollectionType::of_byte(of_type).filter(|_| is_root)
}

/// The summary of a root that has the flag for one.
pub(in crate::value) fn summary_of_root(stored: &[u8]) -> Option<ExpirySummary> {
    type_of_root(stored)?;
    let reader = &mut Section::Tree.find_in(stored.get(HEADER_BYTES..)?)?;
    let _id = reader.u128().ok()?;
    let _version = read_version(reader).ok()?;
    let _next_page = reader.varint::<u64>().ok()?;
    ExpirySummary::decode(reader.take(SUMMARY_BYTES).ok()?)
}

/// The first bytes of a root. They stand for a root that is not encoded yet.
pub type RootHeader = [u8; HEADER_BYTES];

/// The header of a root of this type.
#[must_use]
pub fn header_of_root(of_type: CollectionType) -> RootHeader {
    let mut header = empty_header(of_type);
    header[FLAGS_AT] = PAGED;
    header
}

impl Tree {
    /// The header of its root.
    #[inline]
    #[must_use]
    pub fn root_header(&self) -> RootHeader {
        let mut header = header_of_root(self.of_type);
        if self.is_stream {
            crate::value::stream::mark(&mut header);
        }
        header
    }

    /// The stored form of the root. There are no uncommitted edits (asserted).
    #[must_use]
    pub fn encode_root(&self) -> Vec<u8> {
        assert!(self.dirty.is_empty(), "a root is stored with the patches of all its edits");
        let mut stored = Vec::with_capacity(256 + 2 * self.sizes.top + self.log.bytes());
        stored.extend(self.root_header());
        assert_eq!(self.expiries.is_some(), self.expiring_fields() > 0, "the summary follows the edits");
        if self.expiries.is_some() {
            stored[FLAGS_AT] |= FIELD_EXPIRIES;
        }
        Section::Tree.append(&mut stored, |out| {
            out.extend(self.id.0.to_le_bytes());
            put_version(out, self.version);
            put_varint(out, self.next_page);
            if let Some(summary) = self.expiries {
                summary.encode(out);
            }
            for top in self.orders().iter().map(|order| self.top(*order)) {
                out.push(top.height);
                put_bytes(out, &top.packed[MARKER.len()..]);
            }
        });
        Section::RedoLog.append(&mut stored, |out| self.log.encode(out));
        stored
    }

    /// Opens a stored root, with no page loaded.
    pub fn open(stored: &[u8], sizes: impl FnOnce(CollectionType) -> PageSizes) -> Result<Self, DecodeError> {
        let sections = stored.get(HEADER_BYTES..).ok_or(DecodeError::Truncated)?;
        let of_type = type_of_root(stored).ok_or(DecodeError::Field)?;
        let section = |section: Section| section.find_in(sections).ok_or(DecodeError::Truncated);
        let (reader, mut nodes) = (&mut section(Section::Tree)?, Nodes::default());
        let id = TreeId(reader.u128()?);
        let (version, next_page) = (read_version(reader)?, reader.varint::<u64>()?);
        let expiries = match stored[FLAGS_AT] & FIELD_EXPIRIES {
            0 => None,
            _ => ExpirySummary::decode(reader.take(SUMMARY_BYTES)?),
        };
        for order in Order::all_of(of_type).iter().chain(expiries.map(|_| &Order::Score)) {
            let (height, packed) = (reader.u8()?, [&MARKER, reader.bytes()?].concat());
            nodes.insert(order.top(), Node::new(version, height, packed).checked()?);
        }
        // The next write would drop what this build does not know.
        let known = [Section::Receipts, Section::Tree, Section::RedoLog, Section::FoldedRuns];
        let is_known = |tag| known.iter().any(|known| *known as u8 == tag);
        if next_page < FIRST_PAGE
            || !reader.rest().is_empty()
            || !Section::all_in(sections).all(|(tag, _)| is_known(tag))
        {
            return Err(DecodeError::Field);
        }
        let (log, dirty) = (RedoLog::decode(section(Section::RedoLog)?)?, BTreeMap::new());
        let mut tree = Self {
            id,
            lengths: [0; 2],
            of_type,
            is_stream: crate::value::is_stream(stored),
            sizes: sizes(of_type),
            version,
            next_page,
            committed_next_page: next_page,
            expiries,
            committed_expiries: expiries,
            log,
            nodes,
            dirty,
            has_all_ranks: false,
        };
        tree.count_elements();
        if expiries.is_some() == (tree.expiring_fields() > 0) { Ok(tree) } else { Err(DecodeError::Field) }
    }

    /// Moves to another root. If that is of the same tree, the loaded pages stay. Those that differ are found to be missing
    /// when they are used. Uncommitted edits are dropped.
    pub fn reopen(&mut self, stored: &[u8]) -> Result<(), DecodeError> {
        let mut opened = Self::open(stored, |_| self.sizes)?;
        self.roll_back();
        if opened.id != self.id {
            self.nodes = Nodes::default();
        }
        std::mem::swap(&mut opened.nodes, &mut self.nodes);
        for number in 0..FIRST_PAGE {
            match self.nodes.remove(number) {
                Some(top) => opened.nodes.insert(number, top),
                None => drop(opened.nodes.remove(number)),
            }
        }
        for (freed, _) in opened.log.pages().filter(|(id, is_freed)| *is_freed && id.number >= FIRST_PAGE) {
            opened.nodes.remove(freed.number);
        }
        *self = opened;
        Ok(())
    }
}

pub(super) fn encode_page(of_type: CollectionType, node: &Node) -> Vec<u8> {
    let mut stored = Vec::with_capacity(HEADER_BYTES + size_of::<u64>() + node.packed.len());
    stored.extend(MARKER.into_iter().chain([PAGE_TYPE, INTERNAL_FLAGS, of_type as u8]));
    put_version(&mut stored, node.version);
    stored.push(node.height);
    stored.extend_from_slice(&node.packed[MARKER.len()..]);
    stored
}

/// A page's version, and the rest of it.
fn split_page(stored: &[u8]) -> Result<(TreeVersion, Reader<'_>), DecodeError> {
    let is_page = stored.starts_with(&MARKER) && stored.get(TYPE_AT) == Some(&PAGE_TYPE);
    let is_known = is_page && stored.get(FLAGS_AT).is_some_and(|flags| flags & !INTERNAL_FLAGS == 0);
    let mut reader = Reader::new(stored.get(BODY_AT..).filter(|_| is_known).ok_or(DecodeError::Field)?);
    read_type(&mut reader)?;
    Ok((read_version(&mut reader)?, reader))
}

/// The version of a stored value, if that is a page.
#[must_use]
pub fn page_version(stored: &[u8]) -> Option<TreeVersion> {
    Some(split_page(stored).ok()?.0)
}

/// The version, the height and the number of entries of a stored value, if that is a sound page.
#[must_use]
pub fn describe_page(stored: &[u8]) -> Option<(TreeVersion, u8, usize)> {
    decode_page(stored).ok().map(|node| (node.version, node.height, node.view().len()))
}

pub(super) fn decode_page(stored: &[u8]) -> Result<Node, DecodeError> {
    let (version, mut reader) = split_page(stored)?;
    Node::new(version, reader.u8()?, [&MARKER, reader.rest()].concat()).checked()
}

pub(super) fn put_version(out: &mut Vec<u8>, version: TreeVersion) {
    put_varint(out, (version >> 32) as u64);
    out.extend_from_slice(&(version as u32).to_le_bytes());
}

pub(super) fn read_version(reader: &mut Reader<'_>) -> Result<TreeVersion, DecodeError> {
    let commits = Some(reader.varint::<u64>()?).filter(|commits| *commits < 1 << 63).ok_or(DecodeError::Field)?;
    Ok(TreeVersion::from(commits) << 32 | TreeVersion::from(reader.u32()?))
}

pub(super) fn read_type(reader: &mut Reader<'_>) -> Result<CollectionType, DecodeError> {
    let byte = reader.u8()?;
    CollectionType::ALL.into_iter().find(|of_type| *of_type as u8 == byte).ok_or(DecodeError::Field)
}
