//! Finds the newest state of each key among a snapshot's records of a partition.
//!
//! A record is a key's whole state. Of two records, the one that causally includes the other wins. Concurrent records
//! are merged, and written as one.
//!
//! Invariant: the result does not depend on the order in which records are noted.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use annulus_engine::record::Kind;
use annulus_engine::{Key, RecordRef, Versions, object_record};
use annulus_object::{Clock, Dot, Object, ObjectView, Version};

/// The merged versions of each key, by its hash.
#[derive(Debug, Default)]
pub(super) struct Newest {
    keys: HashMap<u128, State>,
}

/// Nearly every key has one version, whose context is only its dot and a floor.
#[derive(Debug, PartialEq)]
enum State {
    Plain(Dot, Clock),
    /// One record holds all these versions.
    Whole(Box<Versions>),
    /// These versions are the merge of several records.
    Parts(Box<Versions>),
}

/// How a record relates to its key's newest state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Taken {
    /// It is the whole state.
    Whole,
    /// It is one of several records to merge.
    Part,
    /// It is superseded, or a duplicate.
    Not,
}

impl State {
    fn of(record: &RecordRef<'_>) -> Self {
        if record.kind() != Kind::Siblings && record.context_entries().next().is_none() {
            return Self::Plain(record.dot(), record.floor());
        }
        Self::Whole(Box::new(Versions::of_record(record)))
    }

    fn versions(&self) -> Versions {
        match self {
            // Being a tombstone does not affect causal inclusion.
            Self::Plain(dot, floor) => {
                let mut context = annulus_object::Context::with_floor(*floor);
                context.insert(*dot);
                Versions { siblings: [Version::new(*dot, false)].into_iter().collect(), context }
            }
            Self::Whole(versions) | Self::Parts(versions) => (**versions).clone(),
        }
    }
}

impl Newest {
    /// Merges a record's versions into its key's state.
    pub(super) fn note(&mut self, record: &RecordRef<'_>) {
        let found = State::of(record);
        let mut known = match self.keys.entry(record.hash()) {
            Entry::Vacant(entry) => {
                entry.insert(found);
                return;
            }
            Entry::Occupied(known) => known,
        };
        let (ours, theirs) = (known.get().versions(), found.versions());
        match (ours.includes(&theirs), theirs.includes(&ours)) {
            (_, true) => drop(known.insert(found)),
            (true, false) => {}
            (false, false) => {
                let mut joined = ours;
                joined.merge(&theirs);
                known.insert(State::Parts(Box::new(joined)));
            }
        }
    }

    /// Classifies a record against the noted state. Returns `Whole` at most once per key.
    pub(super) fn take(&mut self, record: &RecordRef<'_>) -> Taken {
        match self.keys.entry(record.hash()) {
            Entry::Vacant(_) => Taken::Not,
            Entry::Occupied(known) if matches!(known.get(), State::Parts(_)) => Taken::Part,
            Entry::Occupied(known) if known.get().versions().includes(&State::of(record).versions()) => {
                let is_whole = State::of(record).versions().includes(&known.get().versions());
                if is_whole {
                    known.remove();
                }
                if is_whole { Taken::Whole } else { Taken::Not }
            }
            Entry::Occupied(_) => unreachable!("noted versions include every record"),
        }
    }

    /// How many keys there are.
    pub(super) fn len(&self) -> usize {
        self.keys.len()
    }

    /// Whether every key that needs no merge has been taken.
    pub(super) fn is_empty(&self) -> bool {
        self.keys.values().all(|state| matches!(state, State::Parts(_)))
    }
}

/// Merges several records of a key into one; `None` if that is too long.
pub(super) fn joined_record(records: &[Vec<u8>]) -> Option<Vec<u8>> {
    let first = RecordRef::checked_before(&records[0]);
    let mut joined = Object::default();
    for record in records {
        joined.merge(RecordRef::checked_before(record).object().expect("not a flush marker"));
    }
    let mut bytes = Vec::new();
    joined.encode(&mut bytes);
    let key = Key { bytes: first.key(), partition: first.partition(), hash: first.hash() };
    object_record(&key, &ObjectView::check(&bytes).expect("it was just encoded"))
}

#[cfg(test)]
mod tests {
    use annulus_object::{Actor, Context, Sibling};

    use super::*;

    fn record(dots: &[(u64, u64)], seen: &[(u64, u64)]) -> Vec<u8> {
        let dot = |(clock, actor): &(u64, u64)| Dot::new(Clock::from_raw(*clock).unwrap(), Actor::from_raw(*actor));
        let mut object = Object::default();
        for at in dots {
            let sibling = Sibling {
                dot: dot(at),
                expires_at_ms: 0,
                value: Some(vec![at.0 as u8]),
                value_dot: None,
                ends_at_ms: 0,
            };
            let mut context = Context::default();
            seen.iter().for_each(|at| context.insert(dot(at)));
            object.merge(Object::single(sibling, context));
        }
        let mut bytes = Vec::new();
        object.encode(&mut bytes);
        let key = Key { bytes: b"key", partition: 1, hash: 7 };
        object_record(&key, &ObjectView::check(&bytes).unwrap()).unwrap()
    }

    fn taken(records: &[&[u8]]) -> Vec<Taken> {
        let mut newest = Newest::default();
        records.iter().for_each(|record| newest.note(&RecordRef::check(record).unwrap()));
        assert_eq!(newest.len(), 1);
        let taken = records.iter().map(|record| newest.take(&RecordRef::check(record).unwrap())).collect();
        assert!(newest.is_empty());
        taken
    }

    #[test]
    fn the_record_that_says_it_all_is_taken_once() {
        let (old, new) = (record(&[(5, 1)], &[]), record(&[(6, 1)], &[]));
        assert_eq!(taken(&[&old, &new, &new]), [Taken::Not, Taken::Whole, Taken::Not]);
        assert_eq!(taken(&[&new, &old]), [Taken::Whole, Taken::Not]);
        // Both have the same newest dot; one has a sibling beside it.
        let both = record(&[(5, 2), (6, 1)], &[]);
        assert_eq!(taken(&[&new, &both]), [Taken::Not, Taken::Whole]);
        assert_eq!(taken(&[&both, &new]), [Taken::Whole, Taken::Not]);
        let after = record(&[(7, 2)], &[(6, 1)]);
        assert_eq!(taken(&[&after, &both]), [Taken::Whole, Taken::Not]);
    }

    #[test]
    fn parts_are_joined() {
        let (one, other) = (record(&[(5, 1)], &[]), record(&[(6, 2)], &[]));
        assert_eq!(taken(&[&one, &other]), [Taken::Part, Taken::Part]);
        let joined = joined_record(&[one.clone(), other.clone()]).unwrap();
        let record = RecordRef::check(&joined).unwrap();
        assert_eq!(record.siblings().map(|sibling| sibling.value.unwrap()[0]).collect::<Vec<_>>(), [5, 6]);
        assert_eq!(taken(&[&one, &joined, &other]), [Taken::Not, Taken::Whole, Taken::Not]);
    }
}
