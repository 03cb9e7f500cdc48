//! A record's version metadata (a dotted version vector, Preguiça et al. 2010), as the index would hold it after
//! recovery.
//!
//! A `Version` points to its record. A record holds a key's full state: one version or several siblings. Of two
//! records, the one that causally includes the other is current. If neither does, both are current, and recovery merges
//! them.
//!
//! Invariant: the order of comparison does not affect which versions remain.

use std::cmp::Ordering;

use annulus_engine::Versions;
use annulus_engine::index::IndexHash;
use annulus_engine::record::{Kind, RecordRef};
use annulus_object::{Actor, Clock, Context, Dot};

/// The bits of a hash that the index does not store.
pub(crate) const UNKNOWN_BITS: u128 = (1 << 56) - 1;

/// The location of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Place {
    /// In a segment of the log.
    Log {
        /// Segment index, in the order of reading.
        segment: u32,
        /// Byte offset in the file.
        offset: u64,
    },
    /// In a run of a partition file.
    Run {
        /// Index among the partition's files.
        file: u16,
        /// Index among the file's runs.
        run: u16,
        /// Byte offset in the file.
        offset: u64,
    },
}

/// A version's causal context.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Default)]
pub(crate) struct Seen {
    /// The context covers every dot with a clock up to this one.
    pub floor: Clock,
    /// It also covers each listed actor's dots up to the given clock.
    pub context: Box<[(Actor, Clock)]>,
    /// The record's siblings; `None` for a single version.
    pub siblings: Option<Box<[annulus_object::Version]>>,
}

/// One version, or several that one record holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Version {
    /// The part of the key's hash that the index stores.
    pub hash: IndexHash,
    /// The dot of the write; for siblings, the latest dot.
    pub dot: Dot,
    /// Its causal context and siblings.
    pub seen: Seen,
    /// The record's kind.
    pub kind: Kind,
    /// Clients see no key: the record is a page, a transaction's record or an emptied collection.
    pub is_internal: bool,
    /// Where its record is.
    pub place: Place,
    /// Bytes of the record.
    pub bytes: u32,
}

impl Version {
    /// Extracts the version from a record.
    pub(crate) fn of_record(record: &RecordRef<'_>, place: Place) -> Self {
        Self {
            hash: IndexHash::of(record.hash()),
            dot: record.dot(),
            seen: Seen::of_record(record),
            kind: record.kind(),
            is_internal: matches!(record.kind(), Kind::Value | Kind::Siblings) && record.is_hidden(),
            place,
            bytes: u32::try_from(record.total_bytes()).expect("records are bounded"),
        }
    }

    /// Whether it is a tombstone.
    pub(crate) fn is_tombstone(&self) -> bool {
        self.kind == Kind::Tombstone
    }

    /// The smallest and largest possible hash of the key: the index stores only 72 bits.
    pub(crate) fn hashes(&self) -> [u128; 2] {
        hashes_of(self.hash)
    }

    /// The siblings and context, without values.
    pub(crate) fn state(&self) -> Versions {
        let mut context = Context::from_parts(self.seen.floor, self.seen.context.iter().copied());
        match &self.seen.siblings {
            Some(siblings) => Versions { siblings: siblings.iter().copied().collect(), context },
            None => {
                context.insert(self.dot);
                let only = annulus_object::Version::new(self.dot, self.is_tombstone());
                Versions { siblings: [only].into_iter().collect(), context }
            }
        }
    }

    /// Causal order: `Greater` if this version supersedes `other`, `Less` for the reverse, `None` if they are
    /// concurrent.
    pub(crate) fn compare(&self, other: &Version) -> Option<Ordering> {
        let (ours, theirs) = (self.state(), other.state());
        match (ours.includes(&theirs), theirs.includes(&ours)) {
            // Same state. An expired value becomes a tombstone with the same dot, and the tombstone wins.
            (true, true) => Some(self.is_tombstone().cmp(&other.is_tombstone())),
            (true, false) => Some(Ordering::Greater),
            (false, true) => Some(Ordering::Less),
            (false, false) => None,
        }
    }
}

/// The smallest and largest full hash that match an index hash.
pub(crate) fn hashes_of(hash: IndexHash) -> [u128; 2] {
    let first = u128::from(hash.high) << 64 | u128::from(hash.low) << 56;
    [first, first | UNKNOWN_BITS]
}

impl Seen {
    /// A record's causal context, excluding its own dot.
    pub(crate) fn of_record(record: &RecordRef<'_>) -> Self {
        let dots = || record.siblings().map(|sibling| annulus_object::Version::of(&sibling)).collect();
        let siblings = (record.kind() == Kind::Siblings).then(dots);
        Self { floor: record.floor(), context: record.context_entries().collect(), siblings }
    }
}

/// The indices of a key's current versions, newest first. There are several only if they are concurrent.
pub(crate) fn counting(versions: &[Version]) -> Vec<usize> {
    let mut kept: Vec<usize> = Vec::new();
    for (index, version) in versions.iter().enumerate() {
        let order = |other: &usize| version.compare(&versions[*other]);
        if kept.iter().any(|other| matches!(order(other), Some(Ordering::Less | Ordering::Equal))) {
            continue;
        }
        kept.retain(|other| order(other) != Some(Ordering::Greater));
        kept.push(index);
    }
    kept.sort_by_key(|index| std::cmp::Reverse(versions[*index].dot));
    kept
}

/// Merges several versions of a key into one state.
pub(crate) fn joined(versions: &[Version]) -> Versions {
    versions.iter().fold(Versions::default(), |mut joined, version| {
        joined.merge(&version.state());
        joined
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(at: u64, actor: u64, floor: u64, kind: Kind) -> Version {
        let clock = |raw| Clock::from_raw(raw).unwrap();
        Version {
            hash: IndexHash { high: 1, low: 0 },
            dot: Dot::new(clock(at), Actor::from_raw(actor)),
            seen: Seen { floor: clock(floor), ..Seen::default() },
            kind,
            is_internal: false,
            place: Place::Log { segment: 0, offset: 0 },
            bytes: 64,
        }
    }

    #[test]
    fn what_saw_the_other_counts() {
        let first = version(5, 1, 0, Kind::Value);
        let by_floor = version(9, 2, 5, Kind::Value);
        let own = version(7, 1, 0, Kind::Tombstone);
        assert_eq!(by_floor.compare(&first), Some(Ordering::Greater));
        assert_eq!(first.compare(&by_floor), Some(Ordering::Less));
        assert_eq!(own.compare(&first), Some(Ordering::Greater));
        assert_eq!(own.compare(&by_floor), None);
        let mut by_context = by_floor.clone();
        by_context.seen.context = [(Actor::from_raw(1), Clock::from_raw(7).unwrap())].into();
        assert_eq!(by_context.compare(&own), Some(Ordering::Greater));
    }

    #[test]
    fn of_one_dot_the_tombstone_counts() {
        let value = version(5, 1, 0, Kind::Value);
        let expired = version(5, 1, 0, Kind::Tombstone);
        assert_eq!(counting(&[value.clone(), expired.clone()]), [1]);
        assert_eq!(counting(&[expired, value]), [0]);
    }

    #[test]
    fn two_that_did_not_see_each_other_count_until_a_third_has_both() {
        let (one, other) = (version(5, 1, 0, Kind::Value), version(6, 2, 0, Kind::Value));
        assert_eq!(counting(&[one.clone(), other.clone()]), [1, 0]);
        assert_eq!(counting(&[other.clone(), one.clone(), one.clone()]), [0, 1]);
        let mut both = version(6, 2, 0, Kind::Siblings);
        both.seen.siblings = Some([one.dot, other.dot].map(|dot| annulus_object::Version::new(dot, false)).into());
        both.seen.context = [one.dot, other.dot].map(|dot| (dot.actor, dot.clock)).into();
        assert_eq!(counting(&[one.clone(), both.clone(), other.clone()]), [1]);
        assert_eq!(joined(&[one, other]), both.state());
    }
}
