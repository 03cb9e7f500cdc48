//! The stored forms of a root and of a page. Both are typed values, which a build without pages reads as unknown.
//!
//! ```text
//! root   an empty collection with the flag "paged", and two sections:
//!          tree   id u128 │ version │ next page number │ for each order: height u8, bytes, packed top node
//!          log    see `redo_log`
//! page   marker 8 │ type 5 │ flags 0 │ type of the collection u8 │ version │ height u8 │ packed node
//! ```
//!
//! Other numbers are LEB128, and a packed node lacks its marker. A page can be read without its root: the leaves of a
//! sorted set are packed as hashes in the order by label, and as sorted sets in the order by score.

use std::collections::BTreeMap;

use super::node::Node;
use super::order::Order;
use super::redo_log::RedoLog;
use super::{FIRST_PAGE, Nodes, PageSizes, Tree, TreeId};
use crate::value::collection::{HEADER_BYTES, empty_header};
use crate::value::{CollectionType, FLAGS_AT, MARKER, ONLY_REMOVED, PAGE_TYPE, PAGED, Section};
use crate::{DecodeError, Reader};

impl Tree {
    /// The stored form of the root. There are no uncommitted edits (asserted).
    #[must_use]
    pub fn encode_root(&self) -> Vec<u8> {
        assert!(self.dirty.is_empty(), "a root is stored with the patches of all its edits");
        let mut stored = Vec::with_capacity(2 * self.sizes.top + self.log.bytes());
        stored.extend(empty_header(self.of_type));
        stored[FLAGS_AT] = PAGED;
        Section::Tree.append(&mut stored, |out| {
            out.extend(self.id.0.to_le_bytes());
            put_number(out, self.version);
            put_number(out, self.next_page);
            for top in Order::all_of(self.of_type).iter().map(|order| self.top(*order)) {
                out.push(top.height);
                put_bytes(out, &top.packed[MARKER.len()..]);
            }
        });
        Section::RedoLog.append(&mut stored, |out| self.log.encode(out));
        stored
    }

    /// Opens a stored root, with no page loaded.
    pub fn open(stored: &[u8], sizes: impl FnOnce(CollectionType) -> PageSizes) -> Result<Self, DecodeError> {
        let (header, sections) = stored.split_at_checked(HEADER_BYTES).ok_or(DecodeError::Truncated)?;
        let header = &mut Reader { rest: header.strip_prefix(&MARKER).ok_or(DecodeError::Field)? };
        let of_type = read_type(header)?;
        if header.u8()? & !ONLY_REMOVED != PAGED {
            return Err(DecodeError::Field);
        }
        let section = |section: Section| section.find_in(sections).ok_or(DecodeError::Truncated);
        let (reader, mut nodes) = (&mut section(Section::Tree)?, Nodes::default());
        let id = TreeId(u128::from_le_bytes(reader.array()?));
        let (version, next_page) = (read_number(reader)?, read_number(reader)?);
        for order in Order::all_of(of_type) {
            let (height, packed) = (reader.u8()?, [&MARKER, read_bytes(reader)?].concat());
            nodes.insert(order.top(), Node { version, height, packed }.checked()?);
        }
        // The next write would drop what this build does not know.
        let is_known =
            |tag| [Section::Receipts, Section::Tree, Section::RedoLog].iter().any(|known| *known as u8 == tag);
        if next_page < FIRST_PAGE || !reader.rest.is_empty() || !Section::all_in(sections).all(|(tag, _)| is_known(tag))
        {
            return Err(DecodeError::Field);
        }
        let (log, dirty) = (RedoLog::decode(section(Section::RedoLog)?)?, BTreeMap::new());
        Ok(Self {
            id,
            of_type,
            sizes: sizes(of_type),
            version,
            next_page,
            committed_next_page: next_page,
            log,
            nodes,
            dirty,
        })
    }

    /// Moves to another root. If that is of the same tree, the loaded pages stay. Those that differ are found to be missing
    /// when they are used. Uncommitted edits are dropped.
    pub fn reopen(&mut self, stored: &[u8]) -> Result<(), DecodeError> {
        let mut opened = Self::open(stored, |_| self.sizes)?;
        self.roll_back();
        if opened.id != self.id {
            self.unload_pages();
        }
        std::mem::swap(&mut opened.nodes, &mut self.nodes);
        for number in 0..FIRST_PAGE {
            self.nodes.remove(number).into_iter().for_each(|top| opened.nodes.insert(number, top));
        }
        *self = opened;
        Ok(())
    }
}

pub(super) fn encode_page(of_type: CollectionType, node: &Node) -> Vec<u8> {
    let mut stored = Vec::with_capacity(HEADER_BYTES + size_of::<u64>() + node.packed.len());
    stored.extend(MARKER.into_iter().chain([PAGE_TYPE, 0, of_type as u8]));
    put_number(&mut stored, node.version);
    stored.push(node.height);
    stored.extend_from_slice(&node.packed[MARKER.len()..]);
    stored
}

pub(super) fn decode_page(stored: &[u8]) -> Result<Node, DecodeError> {
    let rest = stored.strip_prefix(&MARKER).and_then(|rest| rest.strip_prefix(&[PAGE_TYPE, 0]));
    let reader = &mut Reader { rest: rest.ok_or(DecodeError::Field)? };
    read_type(reader)?;
    Node { version: read_number(reader)?, height: reader.u8()?, packed: [&MARKER, reader.rest].concat() }.checked()
}

pub(super) fn put_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

pub(super) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_number(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

pub(super) fn read_number(reader: &mut Reader<'_>) -> Result<u64, DecodeError> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = reader.u8()?;
        number |= u64::from(byte & 0x7F) << shift;
        if byte < 0x80 {
            return Ok(number);
        }
    }
    Err(DecodeError::Field)
}

pub(super) fn read_usize(reader: &mut Reader<'_>) -> Result<usize, DecodeError> {
    read_number(reader)?.try_into().map_err(|_| DecodeError::Field)
}

pub(super) fn read_bytes<'a>(reader: &mut Reader<'a>) -> Result<&'a [u8], DecodeError> {
    let bytes = read_usize(reader)?;
    reader.take(bytes)
}

pub(super) fn read_type(reader: &mut Reader<'_>) -> Result<CollectionType, DecodeError> {
    let byte = reader.u8()?;
    CollectionType::ALL.into_iter().find(|of_type| *of_type as u8 == byte).ok_or(DecodeError::Field)
}
