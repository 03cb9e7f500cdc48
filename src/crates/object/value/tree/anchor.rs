//! The names of a tree's records, and its anchor: the record by which the sweeper finds the pages of a deleted tree.
//!
//! ```text
//! name of a page     MARK 8 │ 0x80 │ tree id u128 │ page number u64      big endian; `MARK` as in `Database`
//! name of an anchor  MARK 8 │ 0x81 │ tree id u128
//! anchor             marker 8 │ type 6 │ flags │ page ceiling │ bytes │ the owner's stored name      numbers are LEB128
//! ```
//!
//! These records are in the partition of their owner, the key that holds the root.
//!
//! Invariant: an anchor is stored before any page, and all pages have numbers below its ceiling (rule P5).

use annulus_base::bytes::{Reader, put_bytes, put_varint};
use smallvec::SmallVec;

use super::TreeId;
use super::root::INTERNAL_FLAGS;
use crate::database::MARK;
use crate::value::{ANCHOR_TYPE, BODY_AT, MARKER, TYPE_AT, is_typed};

const PAGE: u8 = 0x80;
const ANCHOR: u8 = 0x81;

/// The name of a page or an anchor. No client can name it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InternalName {
    /// The page with this number.
    Page(TreeId, u64),
    /// The anchor.
    Anchor(TreeId),
}

impl InternalName {
    /// The stored name.
    #[must_use]
    pub fn encode(self) -> SmallVec<[u8; 40]> {
        let (Self::Page(tree, _) | Self::Anchor(tree)) = self;
        let mut name = SmallVec::from_slice(&MARK);
        name.push(if matches!(self, Self::Page(..)) { PAGE } else { ANCHOR });
        name.extend_from_slice(&tree.0.to_be_bytes());
        if let Self::Page(_, number) = self {
            name.extend_from_slice(&number.to_be_bytes());
        }
        name
    }

    /// Parses a stored name; `None` for a client's key.
    #[must_use]
    pub fn parse(name: &[u8]) -> Option<Self> {
        let (kind, rest) = name.strip_prefix(&MARK)?.split_first()?;
        let (tree, rest) = rest.split_first_chunk()?;
        let tree = TreeId(u128::from_be_bytes(*tree));
        match (*kind, rest) {
            (PAGE, number) => Some(Self::Page(tree, u64::from_be_bytes(number.try_into().ok()?))),
            (ANCHOR, []) => Some(Self::Anchor(tree)),
            _ => None,
        }
    }
}

/// The contents of an anchor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Anchor {
    /// The stored name of the key that holds the root, or has held it.
    pub owner: Vec<u8>,
    /// All pages have lower numbers.
    pub ceiling: u64,
}

impl Anchor {
    /// The expiry of every anchor, in the year 9999. The index keeps it in memory, so a store lists its anchors without
    /// a disk read.
    pub const EXPIRES_AT_MS: u64 = 253_402_300_799_001;

    /// The stored form.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut stored = [&MARKER[..], &[ANCHOR_TYPE, INTERNAL_FLAGS]].concat();
        put_varint(&mut stored, self.ceiling);
        put_bytes(&mut stored, &self.owner);
        stored
    }

    /// Parses a stored value; `None` also if it has flags or fields that this build does not know.
    #[must_use]
    pub fn decode(stored: &[u8]) -> Option<Self> {
        let is_anchor = is_typed(stored) && stored.get(TYPE_AT..BODY_AT) == Some(&[ANCHOR_TYPE, INTERNAL_FLAGS]);
        let reader = &mut Reader::new(stored.get(BODY_AT..).filter(|_| is_anchor)?);
        let anchor = Self { ceiling: reader.varint::<u64>().ok()?, owner: reader.bytes().ok()?.to_vec() };
        reader.rest().is_empty().then_some(anchor)
    }
}
