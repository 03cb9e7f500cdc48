//! The stored forms of a root and of a page. Both are typed values, which a build without pages reads as unknown.
//!
//! ```text
//! root   an empty collection with the flag "paged", and two sections:
//!          tree   id u128 │ version │ next page number │ [summary of field expiries] │ for each order: height u8, bytes, packed top node
//!          log    short or long: see `redo_log::encoding`
//! page   marker 8 │ type 5 │ flags │ type of the collection u8 │ version │ height u8 │ packed node, which may be compressed
//! ```
//!
//! A version is its count of commits and a u32. Other numbers are LEB128, and a packed node lacks its marker. A page can be read without its root: the leaves of a
//! sorted set are packed as hashes in the order by label, and as sorted sets in the order by score.

use std::borrow::Cow;

use annulus_base::bytes::{Reader, put_bytes, put_varint};

use super::node::Node;
use super::order::Order;
use super::patch::Commit;
use super::redo_log::{LogBounds, RedoLog};
use super::undo::Savepoint;
use super::{FIRST_PAGE, Nodes, PageSizes, Progress, Tree, TreeId, TreeVersion};
use crate::DecodeError;
use crate::mutation::{Mutation, mutated};
use crate::value::collection::{HEADER_BYTES, empty_header};
use crate::value::field_expiry::{ExpirySummary, SUMMARY_BYTES};
use crate::value::{
    BODY_AT, COMPRESSED_PAGE, CUMULATIVE, CollectionType, FIELD_EXPIRIES, FLAGS_AT, MARKER, ONLY_REMOVED, PAGE_TYPE,
    PAGED, STABLE, Section, TYPE_AT, compression,
};

/// The flags of pages and anchors. A full node takes them, or its queues could not be drained.
pub(super) const INTERNAL_FLAGS: u8 = ONLY_REMOVED | STABLE;

/// The height of a page that is a segment of the redo log.
const SEGMENT_HEIGHT: u8 = u8::MAX;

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

/// Whether a stored value is a root with a long redo log. A release without them cannot open it.
#[must_use]
pub fn has_long_log(stored: &[u8]) -> bool {
    let sections = type_of_root(stored).and_then(|_| stored.get(HEADER_BYTES..));
    sections.is_some_and(|sections| Section::LongRedoLog.find_in(sections).is_some())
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
        assert!(!self.is_dirty(), "a root is stored with the patches of all its edits");
        let mut stored = Vec::with_capacity(512 + 2 * self.sizes.top + self.log.root_bytes() * 9 / 8);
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
        self.log.encode(&mut stored);
        stored
    }

    /// Opens a stored root, with no page loaded.
    pub fn open(stored: &[u8], sizes: impl FnOnce(CollectionType) -> PageSizes) -> Result<Self, DecodeError> {
        let sections = stored.get(HEADER_BYTES..).ok_or(DecodeError::Truncated)?;
        let of_type = type_of_root(stored).ok_or(DecodeError::Field)?;
        let (reader, mut nodes) =
            (&mut Section::Tree.find_in(sections).ok_or(DecodeError::Truncated)?, Nodes::default());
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
        let known = [Section::Receipts, Section::Tree, Section::RedoLog, Section::LongRedoLog, Section::FoldedRuns];
        let is_known = |tag| known.iter().any(|known| *known as u8 == tag);
        if next_page < FIRST_PAGE
            || !reader.rest().is_empty()
            || !Section::all_in(sections).all(|(tag, _)| is_known(tag))
        {
            return Err(DecodeError::Field);
        }
        let mut tree = Self {
            is_stream: crate::value::is_stream(stored),
            log: RedoLog::decode(sections, next_page)?,
            nodes,
            ..Self::new(id, of_type, sizes(of_type), Savepoint { version, next_page, expiries })
        };
        tree.count_elements();
        if expiries.is_some() == (tree.expiring_fields() > 0) { Ok(tree) } else { Err(DecodeError::Field) }
    }

    /// Whether it is of a stored root's commit, and knows of the segments that this root has retired. It may still hold
    /// some that the root only names.
    #[inline]
    #[must_use]
    pub fn is_of_root(&self, stored: &[u8]) -> bool {
        let has_bounds =
            || LogBounds::of_sections(&stored[HEADER_BYTES..]).is_ok_and(|it| self.log.bounds().includes(it));
        RootId::of(stored) == Some(self.root_id()) && (has_bounds() || mutated(Mutation::RetirementUnnoticed))
    }

    /// Moves to another root. If that is of the same tree, the loaded pages stay, and take the commits of its log. Those that
    /// still differ are found to be missing when they are used. Uncommitted edits are dropped.
    pub fn reopen(&mut self, stored: &[u8]) -> Result<(), DecodeError> {
        self.reopen_after(stored, &Progress::default())
    }

    /// The same, for a root that may not know of some checkpoints of its tree yet.
    pub fn reopen_after(&mut self, stored: &[u8], progress: &Progress) -> Result<(), DecodeError> {
        let mut opened = Self::open(stored, |_| self.sizes)?;
        opened.log_bytes_max = self.log_bytes_max;
        opened.spare_bytes = self.spare_bytes;
        if opened.id == self.id {
            self.rewind(opened.version);
            opened.applied = self.applied.min(self.version).min(opened.version);
            std::mem::swap(&mut opened.nodes, &mut self.nodes);
            for number in 0..FIRST_PAGE {
                match self.nodes.remove(number) {
                    Some(top) => opened.nodes.insert(number, top),
                    None => drop(opened.nodes.remove(number)),
                }
            }
            // The loaded pages may lack commits that a sharp checkpoint has just made needless.
            if !opened.log.has_segments() {
                opened.catch_up();
            }
            opened.shorten_log(progress);
            opened.log.inherit(std::mem::take(&mut self.log));
            opened.catch_up();
        }
        *self = opened;
        Ok(())
    }
}

fn page_header(of_type: CollectionType, version: TreeVersion, height: u8, body_bytes: usize) -> Vec<u8> {
    let mut stored = Vec::with_capacity(2 * HEADER_BYTES + body_bytes);
    stored.extend(MARKER.into_iter().chain([PAGE_TYPE, INTERNAL_FLAGS, of_type as u8]));
    put_version(&mut stored, version);
    stored.push(height);
    stored
}

pub(super) fn encode_page(of_type: CollectionType, node: &Node) -> Vec<u8> {
    let mut stored = page_header(of_type, node.version, node.height, node.packed.len());
    stored.extend_from_slice(&node.packed[MARKER.len()..]);
    stored
}

pub(super) fn encode_segment(of_type: CollectionType, version: TreeVersion, commits: &[u8]) -> Vec<u8> {
    let mut stored = page_header(of_type, version, SEGMENT_HEIGHT, commits.len());
    stored.extend_from_slice(commits);
    stored
}

/// The commits of a stored segment, which are not checked yet.
pub(super) fn commits_of_segment(stored: &[u8]) -> Result<Cow<'_, [u8]>, DecodeError> {
    body_of(stored, split_page(stored)?.1.rest().strip_prefix(&[SEGMENT_HEIGHT]).ok_or(DecodeError::Field)?)
}

/// The plain form of the bytes behind a page's height.
fn body_of<'a>(stored: &[u8], body: &'a [u8]) -> Result<Cow<'a, [u8]>, DecodeError> {
    if stored[FLAGS_AT] & COMPRESSED_PAGE == 0 {
        return Ok(body.into());
    }
    compression::decompress(body).map(Cow::Owned).map_err(|_| DecodeError::Field)
}

/// The header and the body of a page or a segment that is not compressed.
pub(in crate::value) fn split_plain_page(stored: &[u8]) -> Option<(&[u8], &[u8])> {
    let body_bytes = split_page(stored).ok()?.1.rest().len().checked_sub(1)?;
    (stored[FLAGS_AT] & COMPRESSED_PAGE == 0).then(|| stored.split_at(stored.len() - body_bytes))
}

/// The version of a stored value and the number of its commits, if that is a sound segment of a redo log.
#[must_use]
pub fn describe_segment(stored: &[u8]) -> Option<(TreeVersion, usize)> {
    let commits = commits_of_segment(stored).ok().filter(|commits| Commit::check_all(commits).is_ok())?;
    Some((page_version(stored)?, Commit::all_in(&commits).count()))
}

/// A page's version, and the rest of it.
fn split_page(stored: &[u8]) -> Result<(TreeVersion, Reader<'_>), DecodeError> {
    let is_page = stored.starts_with(&MARKER) && stored.get(TYPE_AT) == Some(&PAGE_TYPE);
    let is_known =
        is_page && stored.get(FLAGS_AT).is_some_and(|flags| flags & !(INTERNAL_FLAGS | COMPRESSED_PAGE) == 0);
    if !is_known {
        return Err(DecodeError::Field);
    }
    let mut reader = Reader::new(&stored[BODY_AT..]);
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
    let height = Some(reader.u8()?).filter(|height| *height != SEGMENT_HEIGHT).ok_or(DecodeError::Field)?;
    Node::new(version, height, [&MARKER, &*body_of(stored, reader.rest())?].concat()).checked()
}

#[inline]
pub(super) fn put_version(out: &mut Vec<u8>, version: TreeVersion) {
    put_varint(out, (version >> 32) as u64);
    out.extend_from_slice(&(version as u32).to_le_bytes());
}

#[inline]
pub(super) fn read_version(reader: &mut Reader<'_>) -> Result<TreeVersion, DecodeError> {
    let commits = Some(reader.varint::<u64>()?).filter(|commits| *commits < 1 << 63).ok_or(DecodeError::Field)?;
    Ok(TreeVersion::from(commits) << 32 | TreeVersion::from(reader.u32()?))
}

pub(super) fn read_type(reader: &mut Reader<'_>) -> Result<CollectionType, DecodeError> {
    let byte = reader.u8()?;
    CollectionType::ALL.into_iter().find(|of_type| *of_type as u8 == byte).ok_or(DecodeError::Field)
}
