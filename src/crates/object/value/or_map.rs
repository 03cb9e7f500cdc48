//! Hashes and sets as observed-remove maps (Shapiro et al. 2011, the OR-Set), for keyspaces with `conflicts merge`.
//!
//! Every addition has a unique tag, and a removal names the tags that it has seen. So an addition survives a concurrent
//! removal. With a majority, a Paxos round applies the changes to the collection. Without one, they are stored as a
//! *deferred write*: a sibling beside the collection. Reads apply such siblings, and the next Paxos round folds them in.
//! Its context covers them, so each counts once.
//!
//! | module | subject |
//! |---|---|
//! | `version` | the values and running totals of an element |
//! | `update` | from the result of commands to versions |
//! | `changes`, `run` | a deferred write, and the join of many |
//! | `fold`, `lifetime`, `expired` | the merge of elements, and of expiries |
//! | `gc` | the removal of metadata |
//!
//! ```text
//! versions   for each element: count u32 │ version…
//! merge      has garbage u8 │ clock of the last collection u64 │ lifetime │ count u32, (head, clock u64, age u8) of marks
//!            │ count u32, (label, version) of removed totals
//! ```
//!
//! Only the [cumulative](super::is_cumulative) format has the second section, runs, and totals that grow. An element
//! without versions has tag 0. A tree has no versions. While it has marks, its root holds a map of the elements that
//! deferred writes have changed.
//!
//! Invariant: a removal drops only versions that its writer has seen (rule D3), and concurrent versions all stay (D4).

mod changes;
mod codec;
mod expired;
mod fold;
mod gc;
mod lifetime;
#[cfg(test)]
#[cfg(all(feature = "mutations", debug_assertions))]
mod model;
mod run;
mod update;
mod version;

use std::collections::{BTreeMap, HashMap};

use annulus_base::bytes::Reader;

pub use self::changes::{Changes, ExpiryEffect};
use self::codec::{put_bytes, put_dot, put_list, read_bytes, read_dot, read_list};
use self::expired::Expired;
pub use self::gc::{collect_garbage, next_collection};
use self::lifetime::{Cause, Lifetime, Origin};
pub use self::run::{Joined, join};
pub use self::update::{Addition, Edit, Edits, Update};
use self::version::{ElementVersion, Writer, live, shown};
use super::collection::HEADER_BYTES;
use super::field_expiry::key_expiry_ms;
use super::{
    CUMULATIVE, Collection, CollectionMut, CollectionType, Element, FLAGS_AT, Section, collection_of, is_paged, pack,
};
use crate::mutation::{Mutation, mutated};
use crate::{Clock, DecodeError, Dot, SiblingRef, read_clock};

/// How much of a run is folded.
#[derive(Debug, Clone, Copy)]
struct Mark {
    clock: u64,
    /// The garbage collections since it last changed.
    age: u8,
}

/// A hash or a set with the versions of its elements.
#[derive(Debug)]
pub struct OrMap<'a> {
    of_type: CollectionType,
    /// An element is present if one of its versions is live.
    elements: Vec<(&'a [u8], Vec<ElementVersion<'a>>)>,
    positions: HashMap<&'a [u8], usize>,
    lifetime: Lifetime,
    /// A result of the fold, which is not stored.
    expired: Expired<'a>,
    /// The latest birth or addition in the fold, removed or not.
    folded_clock: Option<u64>,
    /// By the heads of their runs.
    marks: BTreeMap<Dot, Mark>,
    /// The time of the last garbage collection.
    aged_at: Clock,
    is_cumulative: bool,
}

/// Whether the elements of a collection have versions.
#[must_use]
pub fn has_versions(collection: &Collection<'_>) -> bool {
    Section::Versions.find(collection).is_some()
}

/// A packed collection itself, or the map that the root of a tree holds.
fn versioned_part(stored: &[u8]) -> Option<Collection<'_>> {
    match is_paged(stored) {
        true => collection_of(Section::FoldedRuns.find_in(stored.get(HEADER_BYTES..)?)?.rest()),
        false => collection_of(stored).filter(|collection| collection.of_type().is_mergeable()),
    }
}

impl<'a> OrMap<'a> {
    /// Decodes a hash or a set.
    #[must_use]
    pub fn of(collection: Collection<'a>) -> Self {
        let mut section = Section::Versions.find(&collection);
        let with_versions = |Element { label, value }| {
            let stored = section.as_mut().and_then(|it| read_list(it, |it| ElementVersion::read(it, value)).ok());
            (label, stored.unwrap_or_else(|| vec![ElementVersion::value(0, value)]))
        };
        let elements = collection.iter().map(with_versions).collect();
        let positions = collection.iter().map(|element| element.label).zip(0..).collect();
        let mut map = Self { elements, positions, ..Self::absent(collection.of_type(), 0) };
        map.is_cumulative = Section::Merge.find(&collection).is_some_and(|mut it| map.read_merge(&mut it).is_ok());
        map
    }

    /// The map of a key that has no collection.
    #[must_use]
    pub fn absent(of_type: CollectionType, now_ms: u64) -> Self {
        Self {
            of_type,
            elements: Vec::new(),
            positions: HashMap::new(),
            lifetime: Lifetime::weak(now_ms, 0),
            expired: Expired::default(),
            folded_clock: None,
            marks: BTreeMap::new(),
            aged_at: Clock::ZERO,
            is_cumulative: false,
        }
    }

    /// Decodes a stored version with its expiry. `None` unless it is a packed hash or set, or a root with marks.
    #[must_use]
    pub fn of_version(version: &SiblingRef<'a>) -> Option<Self> {
        let mut map = Self::of(versioned_part(version.value?)?);
        let expires_at_ms = key_expiry_ms(version.value?, version.expires_at_ms);
        if !map.is_cumulative {
            // The cause of its expiry is unknown, so the earlier of two expiries holds.
            let weak = Lifetime::of_dot(version.made_by(), expires_at_ms);
            map.lifetime = weak.set_by(Origin::Paxos, Cause::Shortened, 1);
        } else if map.lifetime.is_weak() {
            map.lifetime = map.lifetime.set_by(Origin::Paxos, Cause::Default, 1);
        }
        if !map.is_empty() {
            map.lifetime = map.lifetime.until(expires_at_ms);
        }
        Some(map)
    }

    fn read_merge(&mut self, reader: &mut Reader<'a>) -> Result<(), DecodeError> {
        let _has_garbage = reader.u8()?;
        self.aged_at = read_clock(reader)?;
        self.lifetime = Lifetime::read(reader)?;
        self.marks.extend(read_list(reader, |it| Ok((read_dot(it)?, Mark { clock: it.u64()?, age: it.u8()? })))?);
        for (label, total) in read_list(reader, |it| Ok((read_bytes(it)?, ElementVersion::read(it, &[])?)))? {
            self.versions_mut(label).push(total);
        }
        Ok(())
    }

    /// Uses the cumulative format from now on. Every member of the cluster must support it.
    pub fn make_cumulative(&mut self) {
        self.is_cumulative = true;
    }

    /// Whether it has the cumulative format.
    #[must_use]
    pub fn is_cumulative(&self) -> bool {
        self.is_cumulative
    }

    /// Its type.
    #[must_use]
    pub fn of_type(&self) -> CollectionType {
        self.of_type
    }

    /// Its expiry in Unix milliseconds; 0 is never.
    #[must_use]
    pub fn expires_at_ms(&self) -> u64 {
        self.lifetime.expires_at_ms()
    }

    /// Whether it has no element, expired or not.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.elements.iter().all(|(_, versions)| live(versions).next().is_none())
    }

    /// Whether the rest of a run may still arrive. A delete then has to keep the map, without its elements.
    #[must_use]
    pub fn has_marks(&self) -> bool {
        !self.marks.is_empty()
    }

    fn is_present(&self, now_ms: u64) -> bool {
        !self.is_empty() && !self.lifetime.has_ended(now_ms)
    }

    /// The highest clock of a live version; 0 if there is none.
    fn latest_addition(&self) -> u64 {
        let versions = self.elements.iter().flat_map(|(_, versions)| live(versions));
        versions.map(|version| version.added.clock).max().unwrap_or(0)
    }

    fn versions_of(&self, label: &[u8]) -> &[ElementVersion<'a>] {
        self.positions.get(label).map_or(&[], |position| &self.elements[*position].1)
    }

    fn versions_mut(&mut self, label: &'a [u8]) -> &mut Vec<ElementVersion<'a>> {
        let position = *self.positions.entry(label).or_insert(self.elements.len());
        if position == self.elements.len() {
            self.elements.push((label, Vec::new()));
        }
        &mut self.elements[position].1
    }

    /// Removes the versions below a clock.
    fn expire_below(&mut self, clock: u64) {
        let versions = self.elements.iter_mut().flat_map(|(_, versions)| versions);
        versions.filter(|version| version.added.clock < clock).for_each(|version| version.remove(version.added));
    }

    /// The stored form: the collection that it shows, and the versions.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let present = self
            .elements
            .iter()
            .filter_map(|(label, versions)| Some((*label, shown(versions, self.is_cumulative)?, versions)));
        let present: Vec<_> = present.collect();
        let mut stored = pack(self.of_type, present.iter().map(|(label, value, _)| Element { label, value }));
        // A hash keeps the field expiries that it had before its keyspace began to merge.
        CollectionMut::new(&mut stored).summarize_expiries(self.expires_at_ms());
        Section::Versions.append(&mut stored, |out| {
            for (_, value, versions) in &present {
                put_list(out, live(versions), |out, version| version.encode(value, out));
            }
        });
        if self.is_cumulative {
            stored[FLAGS_AT] |= CUMULATIVE;
            Section::Merge.append(&mut stored, |out| self.encode_merge(out));
        }
        stored
    }

    fn encode_merge(&self, out: &mut Vec<u8>) {
        out.push(self.has_garbage().into());
        out.extend(self.aged_at.raw().to_le_bytes());
        self.lifetime.encode(out);
        put_list(out, &self.marks, |out, (head, mark)| {
            put_dot(out, *head);
            out.extend(mark.clock.to_le_bytes());
            out.push(mark.age);
        });
        // A run may still add to a total that was removed here. Only the new increments then count.
        let is_kept = |version: &ElementVersion<'_>| {
            let is_of_run = matches!(version.writer, Writer::Run(_));
            is_of_run && version.is_total() && !version.is_live() && !mutated(Mutation::RemovedTotalForgotten)
        };
        let all = self.elements.iter().flat_map(|(label, versions)| versions.iter().map(move |one| (label, one)));
        put_list(out, all.filter(|(_, version)| is_kept(version)), |out, (label, total)| {
            put_bytes(out, label);
            total.encode(&[], out);
        });
    }

    /// The root of a tree with this map in place of any other, or with none if the map has no marks.
    #[must_use]
    pub fn attach_to_root(&self, root: &[u8]) -> Vec<u8> {
        let (header, sections) = root.split_at(HEADER_BYTES);
        let mut attached = header.to_vec();
        attached[FLAGS_AT] &= !CUMULATIVE;
        for (tag, contents) in Section::all_in(sections).filter(|(tag, _)| *tag != Section::FoldedRuns as u8) {
            attached.push(tag);
            put_bytes(&mut attached, contents.rest());
        }
        if self.has_marks() {
            attached[FLAGS_AT] |= CUMULATIVE;
            Section::FoldedRuns.append(&mut attached, |out| out.extend(self.encode()));
        }
        attached
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;

    fn hash(text: &str) -> Vec<u8> {
        let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
        pack(
            CollectionType::Hash,
            pairs.map(|(label, value)| Element { label: label.as_bytes(), value: value.as_bytes() }),
        )
    }

    /// A deferred write that turns `seen` into `new`. A label with `+` was incremented.
    fn deferred(seen: &[u8], new: &str, added: &[&str], tag: u128) -> Vec<u8> {
        let addition = |it: &&str| Addition { label: it.trim_end_matches('+').into(), is_increment: it.ends_with('+') };
        let (additions, new) = (added.iter().map(addition).collect::<Vec<_>>(), hash(new));
        OrMap::of(collection_of(seen).unwrap()).changes_to(collection_of(&new).unwrap(), &additions, tag).encode()
    }

    fn folded(root: &[u8], writes: &[&[u8]]) -> Vec<u8> {
        let mut map = OrMap::of(collection_of(root).unwrap());
        map.apply(&writes.iter().map(|stored| Changes::of(stored).unwrap()).collect::<Vec<_>>());
        map.encode()
    }

    /// The expiry after deferred writes in the older format, which all have the same millisecond.
    fn expiry_after_old_writes(writes: &[(ExpiryEffect, u64)]) -> u64 {
        let addition = deferred(&hash(""), "a=1", &["a"], u128::from(NOW_MS) << 64);
        let encode = |&(expiry_effect, ttl_ms): &(ExpiryEffect, u64)| {
            Changes { expiry_effect, expires_at_ms: NOW_MS + ttl_ms, ..Changes::of(&addition).unwrap() }.encode()
        };
        let values: Vec<_> = writes.iter().map(encode).collect();
        let siblings = values.iter().zip(1..).map(|(value, logical)| {
            let dot = Dot::new(Clock::from_unix_ms(NOW_MS, logical), crate::Actor::new(1, 1));
            SiblingRef { value: Some(value), ..SiblingRef::tombstone(dot) }
        });
        let mut map = OrMap::absent(CollectionType::Hash, NOW_MS);
        map.fold(siblings, NOW_MS);
        map.expires_at_ms() - NOW_MS
    }

    #[test]
    fn without_a_collection_the_last_write_in_the_older_format_gives_the_expiry() {
        use ExpiryEffect::{Keeps, Sets, Shortens};
        assert_eq!(expiry_after_old_writes(&[(Keeps, 900), (Shortens, 10), (Keeps, 10)]), 10);
        for anew in [Keeps, Sets, Shortens] {
            assert_eq!(expiry_after_old_writes(&[(Keeps, 900), (Shortens, 10), (anew, 500)]), 500);
        }
    }

    #[test]
    fn a_dot_beyond_the_expiry_begins_no_new_collection() {
        let (root, expires_at_ms) = (hash("a=1"), NOW_MS + 10);
        let write = deferred(&root, "a=1 b=2", &["b"], u128::from(NOW_MS) << 64);
        let write = Changes { expires_at_ms, ..Changes::of(&write).unwrap() }.encode();
        let [root, write] = [(&root, NOW_MS), (&write, NOW_MS + 50)].map(|(value, dot_ms)| {
            let dot = Dot::new(Clock::from_unix_ms(dot_ms, 0), crate::Actor::new(1, 1));
            SiblingRef { value: Some(value), expires_at_ms, ..SiblingRef::tombstone(dot) }
        });
        let mut map = OrMap::of_version(&root).unwrap();
        map.fold([write].into_iter(), NOW_MS);
        assert_eq!(collection_of(&map.encode()).unwrap().packed(), hash("a=1 b=2"));
    }

    #[test]
    fn an_increment_adds_to_a_concurrent_fraction_but_not_to_text() {
        let root = hash("n=10");
        let increment = deferred(&root, "n=12", &["n+"], 1);
        let sums = [
            ("10.5", "12.5"),
            ("-2.05", "-0.05"),
            ("-0.25", "1.75"),
            ("1e3", "1002"),
            ("18446744073709551616", "18446744073709551618"),
            ("1.2.3", "1.2.3"),
            (".-1", ".-1"),
            ("a", "a"),
        ];
        for (value, sum) in sums {
            let merged = folded(&root, &[&increment, &deferred(&root, &format!("n={value}"), &["n"], 2)]);
            let older = collection_of(&merged).unwrap();
            assert_eq!(older.packed(), hash(&format!("n={value}")));
            let mut map = OrMap::of(older);
            map.make_cumulative();
            assert_eq!(map.changes_to(older, &[], 3).counts(), (0, 0));
            assert_eq!(collection_of(&map.encode()).unwrap().iter().next().unwrap().value, sum.as_bytes());
        }
    }

    #[test]
    fn additions_survive_concurrent_removals_and_increments_add_up() {
        let root = hash("kept=1 gone=1 count=5");
        let one = deferred(&root, "count=7 both=one", &["count+", "both"], 1);
        let other = deferred(&root, "kept=1 gone=1 count=6 both=two", &["kept", "count+", "both"], 2);
        let merged = folded(&root, &[&one, &other]);
        assert_eq!(collection_of(&merged).unwrap().packed(), hash("kept=1 count=8 both=two"));
        assert_eq!(collection_of(&folded(&root, &[&other, &one])).unwrap().packed(), hash("kept=1 count=8 both=two"));
        // A removal that has seen only the newer value uncovers the other.
        let removal = deferred(&folded(&root, &[&other]), "", &[], 3);
        assert_eq!(collection_of(&folded(&merged, &[&removal])).unwrap().packed(), hash("count=2 both=one"));
    }
}
