//! Reads of a collection in either form: packed in one record, or paged. A read of a paged one may lack pages.

use std::collections::HashMap;
use std::ops::Range;

use smallvec::{SmallVec, smallvec};

use super::tree::{Missing, Tree};
use super::{Collection, CollectionMut, CollectionType, Element, pack};

/// A view of a collection.
#[derive(Debug, Clone, Copy)]
pub enum Elements<'a> {
    /// One record holds it.
    Packed(Collection<'a>),
    /// A tree holds it.
    Paged(&'a Tree),
}

impl<'a> Elements<'a> {
    /// The number of elements.
    #[inline]
    #[must_use]
    pub fn len(self) -> usize {
        match self {
            Self::Packed(packed) => packed.len(),
            Self::Paged(tree) => tree.len(),
        }
    }

    /// Whether it has no elements.
    #[inline]
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// Its type.
    #[must_use]
    pub fn of_type(self) -> CollectionType {
        match self {
            Self::Packed(packed) => packed.of_type(),
            Self::Paged(tree) => tree.of_type(),
        }
    }

    /// Whether it is a stream, and no list.
    #[inline]
    #[must_use]
    pub fn is_stream(self) -> bool {
        match self {
            Self::Packed(packed) => packed.is_stream(),
            Self::Paged(tree) => tree.is_stream(),
        }
    }

    /// The name that TYPE replies with.
    #[must_use]
    pub fn type_name(self) -> &'static str {
        if self.is_stream() { "stream" } else { self.of_type().name() }
    }

    /// The element with a label. A list has no lookup.
    #[inline]
    pub fn get(self, label: &[u8]) -> Result<Option<Element<'a>>, Missing> {
        match self {
            Self::Packed(packed) => Ok(packed.get(label)),
            Self::Paged(tree) => tree.get(label),
        }
    }

    /// The element at a rank below the length (asserted).
    #[inline]
    pub fn at(self, rank: usize) -> Result<Element<'a>, Missing> {
        match self {
            Self::Packed(packed) => Ok(packed.at(rank)),
            Self::Paged(tree) => tree.charge_descents(1).and_then(|()| tree.at(rank)),
        }
    }

    /// The elements at some ranks.
    pub fn at_all(self, ranks: &[usize]) -> Result<Vec<Element<'a>>, Missing> {
        let tree = match self {
            Self::Packed(packed) => return Ok(ranks.iter().map(|rank| packed.at(*rank)).collect()),
            Self::Paged(tree) => tree,
        };
        tree.charge_descents(ranks.len())?;
        if ranks.is_sorted() {
            return tree.at_ascending(ranks);
        }
        let mut found = Vec::with_capacity(ranks.len());
        Missing::gather(ranks.iter().map(|rank| tree.at(*rank).map(|element| found.push(element))))?;
        Ok(found)
    }

    /// The elements in a range of ranks.
    #[inline]
    pub fn range(self, ranks: Range<usize>) -> Result<ElementRange<'a>, Missing> {
        match self {
            Self::Packed(packed) => Ok(ElementRange::new(smallvec![(packed, ranks)])),
            Self::Paged(tree) => {
                tree.charge_range(ranks.len())?;
                let range = tree.range(ranks)?;
                if range.leaves.len() > 1 {
                    tree.charge_bytes(range.leaves.iter().map(|(leaf, _)| leaf.packed().len()).sum())?;
                }
                Ok(range)
            }
        }
    }

    /// Counts so many elements against [`Tree::limit_reads`], for an edit that will visit each of them.
    #[inline]
    pub fn announce_reads(self, count: usize) -> Result<(), Missing> {
        match self {
            Self::Packed(_) => Ok(()),
            Self::Paged(tree) => tree.charge_range(count),
        }
    }

    /// The rank of a sorted set's member, and the member.
    #[inline]
    pub fn rank(self, label: &[u8]) -> Result<Option<(usize, Element<'a>)>, Missing> {
        match self {
            Self::Packed(packed) => Ok(packed.position(label).map(|rank| (rank, packed.at(rank)))),
            Self::Paged(tree) => {
                tree.get(label)?.map(|member| Ok((tree.rank_of(member.score(), label)?, member))).transpose()
            }
        }
    }

    /// The number of a sorted set's members with a lower score.
    pub fn count_below(self, score: f64) -> Result<usize, Missing> {
        match self {
            Self::Packed(packed) => Ok(packed.partition_point(|member| member.score() < score)),
            Self::Paged(tree) => tree.rank_of(score, &[]),
        }
    }

    /// The number of leading elements for which `is_before` holds, by binary search.
    pub fn partition_point(self, is_before: impl Fn(Element<'a>) -> bool) -> Result<usize, Missing> {
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = low.midpoint(high);
            (low, high) = if is_before(self.at(middle)?) { (middle + 1, high) } else { (low, middle) };
        }
        Ok(low)
    }

    /// Prepares for the lookups of these labels. It asks for all their pages at once.
    #[inline]
    pub fn lookup<'l>(self, labels: impl ExactSizeIterator<Item = &'l [u8]>) -> Result<Lookup<'a>, Missing> {
        match self {
            Self::Packed(packed) => Ok(packed.lookup(labels.len())),
            Self::Paged(tree) => {
                if labels.len() > 1 {
                    Missing::gather(labels.map(|label| tree.get(label).map(drop)))?;
                }
                Ok(Lookup { elements: self, table: None })
            }
        }
    }

    /// All elements as one packed value.
    pub fn to_packed(self) -> Result<Vec<u8>, Missing> {
        let mut packed = pack(self.of_type(), self.range(0..self.len())?);
        if self.is_stream() {
            super::stream::mark(&mut packed);
        }
        if let Some(summary) = self.expiry_summary() {
            CollectionMut::new(&mut packed).summarize_expiries(summary.key_expiry_ms());
        }
        Ok(packed)
    }
}

/// Finds many labels in a collection.
#[derive(Debug)]
pub struct Lookup<'a> {
    pub(super) elements: Elements<'a>,
    pub(super) table: Option<HashMap<&'a [u8], &'a [u8]>>,
}

impl<'a> Lookup<'a> {
    /// The element with a label. Only a paged collection fails.
    #[inline]
    pub fn get(&self, label: &[u8]) -> Result<Option<Element<'a>>, Missing> {
        match &self.table {
            Some(table) => Ok(table.get_key_value(label).map(|(label, value)| Element { label, value })),
            None => self.elements.get(label),
        }
    }
}

/// Leaves, each with some of its positions.
pub(super) type LeafRanges<'a> = SmallVec<[(Collection<'a>, Range<usize>); 1]>;

/// Consecutive elements.
#[derive(Debug, Clone)]
pub struct ElementRange<'a> {
    leaves: LeafRanges<'a>,
    /// The leaves before this one are used up.
    first: usize,
    left: usize,
}

impl<'a> ElementRange<'a> {
    #[inline]
    pub(super) fn new(leaves: LeafRanges<'a>) -> Self {
        Self { left: leaves.iter().map(|(_, positions)| positions.len()).sum(), leaves, first: 0 }
    }
}

impl<'a> Iterator for ElementRange<'a> {
    type Item = Element<'a>;

    #[inline]
    fn next(&mut self) -> Option<Element<'a>> {
        self.left = self.left.checked_sub(1)?;
        loop {
            let (leaf, positions) = &mut self.leaves[self.first];
            match positions.next() {
                Some(position) => return Some(leaf.at(position)),
                None => self.first += 1,
            }
        }
    }

    #[inline]
    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl DoubleEndedIterator for ElementRange<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        self.left = self.left.checked_sub(1)?;
        loop {
            let (leaf, positions) = self.leaves.last_mut()?;
            match positions.next_back() {
                Some(position) => return Some(leaf.at(position)),
                None => drop(self.leaves.pop()),
            }
        }
    }
}

impl ExactSizeIterator for ElementRange<'_> {}
