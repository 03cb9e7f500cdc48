//! The orders of a tree's elements.
//!
//! Invariant: sort keys compare bytewise, so a prefix of one can serve as a separator (Bayer and Unterauer 1977).

use siphasher::sip::SipHasher13;
use smallvec::SmallVec;

use crate::value::{CollectionType, Element};

/// The low bits of a hash that are no part of a scan's cursor.
const UNUSED_HASH_BITS: u32 = 12;

const INLINE_BYTES: usize = 48;

/// Eight bytes of a hash or a score, and then the label.
pub(super) type SortKey = SmallVec<[u8; INLINE_BYTES]>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    /// Lists have no sort keys.
    Position,
    /// By the hash of the label. Labels with equal hashes are ordered too, so crafted collisions unbalance nothing.
    Label,
    /// The separators of a stream, whose tree is otherwise that of a list.
    Bytes,
    Score,
}

/// The 52 bits of a label's hash by which scans proceed. It must never change: pages are ordered by it.
#[must_use]
pub fn cursor_of(label: &[u8]) -> u64 {
    SipHasher13::new().hash(label) >> UNUSED_HASH_BITS
}

/// The lowest sort key of the labels from a cursor on; `None` if the cursor is beyond all labels.
pub(super) fn key_of_cursor(cursor: u64) -> Option<[u8; 8]> {
    cursor.checked_mul(1 << UNUSED_HASH_BITS).map(u64::to_be_bytes)
}

/// The shortest separator that is above `left` and at most `right`.
pub(super) fn separator(left: &[u8], mut right: SortKey) -> SortKey {
    right.truncate(left.iter().zip(&right).take_while(|(left, right)| left == right).count() + 1);
    right
}

impl Order {
    /// The trees of a type. Ranks count in the last one.
    pub(super) fn all_of(of_type: CollectionType) -> &'static [Self] {
        match of_type {
            CollectionType::List => &[Self::Position],
            CollectionType::Set | CollectionType::Hash => &[Self::Label],
            CollectionType::SortedSet => &[Self::Label, Self::Score],
        }
    }

    pub(super) fn of_ranks(of_type: CollectionType) -> Self {
        *Self::all_of(of_type).last().expect("every type has a tree")
    }

    /// The number that stands for this tree's top node.
    pub(super) fn top(self) -> u64 {
        (self == Self::Score).into()
    }

    /// The type as which this tree's leaves are packed.
    pub(super) fn leaf_type(self, of_type: CollectionType) -> CollectionType {
        match (self, of_type) {
            (Self::Label, CollectionType::SortedSet) => CollectionType::Hash,
            (Self::Score, _) => CollectionType::SortedSet,
            _ => of_type,
        }
    }

    #[inline]
    pub(super) fn prefix(self, element: Element<'_>) -> [u8; 8] {
        let number = match self {
            Self::Position | Self::Bytes => 0,
            Self::Label => cursor_of(element.label) << UNUSED_HASH_BITS,
            Self::Score => {
                // Adding 0 turns -0 into 0. Flipping the sign, and all bits of a negative number, makes the bits ascend.
                let bits = (element.score() + 0.0).to_bits();
                if bits >> 63 == 1 { !bits } else { bits | 1 << 63 }
            }
        };
        number.to_be_bytes()
    }

    #[inline]
    pub(super) fn key(self, element: Element<'_>) -> SortKey {
        match self {
            Self::Position => SortKey::new(),
            Self::Bytes => SortKey::from_slice(element.label),
            Self::Label | Self::Score => {
                let length = 8 + element.label.len();
                let mut key = match length {
                    ..=INLINE_BYTES => SortKey::from_buf_and_len([0; INLINE_BYTES], length),
                    _ => SortKey::from_vec(vec![0; length]),
                };
                let (prefix, label) = key.split_at_mut(8);
                prefix.copy_from_slice(&self.prefix(element));
                label.copy_from_slice(element.label);
                key
            }
        }
    }

    /// Whether an element's sort key is below one of at least eight bytes.
    #[inline]
    pub(super) fn is_before(self, element: Element<'_>, key: &[u8]) -> bool {
        let (prefix, label) = key.split_first_chunk().expect("it is no separator");
        (u64::from_be_bytes(self.prefix(element)), element.label) < (u64::from_be_bytes(*prefix), label)
    }
}
