//! Hashes and sets as observed-remove maps (Shapiro et al. 2011, the OR-Set), for keyspaces with `conflicts merge`.
//!
//! Every addition has a unique tag, and a removal names the tags that it has seen. So an addition survives a concurrent
//! removal. With a majority, a Paxos round applies the changes to the collection. Without one, they are stored as a
//! *deferred write*: a sibling beside the collection that replaces nothing. Reads apply such siblings, and the next Paxos
//! round folds them in. Its context covers them, so each counts once.
//!
//! ```text
//! versions   for each element: count u32 │ version…
//! version    tag u128 │ 0: the element's value │ 1, bytes u32, another value │ 2, increment i64
//! changes    expiry u64 │ 0 keeps, 1 sets, 2 shortens it │ count u32, required dots │ count u32, (label, version) │ count u32, (label, tag)
//! ```
//!
//! An element without versions has tag 0. Of concurrent values the one with the highest tag is shown, plus all increments.
//!
//! Invariant: a removal drops only versions that its writer has seen (rule D3), and concurrent versions all stay (D4).

use std::borrow::Cow;
use std::collections::HashMap;

use annulus_base::bytes::Reader;

use super::{Collection, CollectionType, DEFERRED, Element, FLAGS_AT, Section, collection_of, pack, set_only_removes};
use crate::mutation::{Mutation, mutated};
use crate::{Actor, DecodeError, Dot, read_clock};

/// A label that a command has added or set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Addition {
    /// The field or member.
    pub label: Vec<u8>,
    /// The command has only added to the field's number.
    pub is_increment: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Content<'a> {
    Value(&'a [u8]),
    Increment(i64),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ElementVersion<'a> {
    tag: u128,
    content: Content<'a>,
}

fn put_count(out: &mut Vec<u8>, count: usize) {
    out.extend_from_slice(&u32::try_from(count).expect("a value is below 4 GiB").to_le_bytes());
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_count(out, bytes.len());
    out.extend_from_slice(bytes);
}

fn read_bytes<'a>(reader: &mut Reader<'a>) -> Result<&'a [u8], DecodeError> {
    let bytes = reader.u32()?;
    Ok(reader.take(bytes as usize)?)
}

fn read_list<'a, T>(
    reader: &mut Reader<'a>,
    read: impl Fn(&mut Reader<'a>) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    (0..reader.u32()?).map(|_| read(reader)).collect()
}

fn integer(text: &[u8]) -> Option<i64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

impl<'a> ElementVersion<'a> {
    fn encode(&self, shown: &[u8], out: &mut Vec<u8>) {
        out.extend_from_slice(&self.tag.to_le_bytes());
        match self.content {
            Content::Value(value) if value == shown => out.push(0),
            Content::Value(value) => {
                out.push(1);
                put_bytes(out, value);
            }
            Content::Increment(increment) => out.extend([2].into_iter().chain(increment.to_le_bytes())),
        }
    }

    fn read(reader: &mut Reader<'a>, shown: &'a [u8]) -> Result<Self, DecodeError> {
        let tag = reader.u128()?;
        let content = match reader.u8()? {
            0 => Content::Value(shown),
            1 => Content::Value(read_bytes(reader)?),
            2 => Content::Increment(reader.u64()?.cast_signed()),
            _ => return Err(DecodeError::Field),
        };
        Ok(Self { tag, content })
    }
}

/// The value of an element with these versions. Increments of a value that is no integer have no effect.
fn shown<'a>(versions: &[ElementVersion<'a>]) -> Cow<'a, [u8]> {
    let (mut newest, mut sum) = (None, None::<i64>);
    for version in versions {
        match version.content {
            Content::Value(value) => newest = newest.max(Some((version.tag, value))),
            Content::Increment(increment) => sum = Some(sum.unwrap_or(0).saturating_add(increment)),
        }
    }
    let value = newest.map_or(&b"0"[..], |(_, value)| value);
    let number = sum.and_then(|sum| Some(integer(value)?.saturating_add(sum)));
    number.map_or(Cow::Borrowed(value), |number| Cow::Owned(number.to_string().into_bytes()))
}

/// The effect of a deferred write on the expiry of a collection that exists when it is folded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExpiryEffect {
    /// The collection keeps its expiry.
    Keeps = 0,
    /// The write has created the key anew, after removals had emptied it.
    Sets = 1,
    /// The earlier of the two expiries holds.
    Shortens = 2,
}

/// The changes of one write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Changes<'a> {
    /// The type of the collection.
    pub of_type: CollectionType,
    /// The key's expiry after the write; 0 for never.
    pub expires_at_ms: u64,
    /// How that expiry applies.
    pub expiry_effect: ExpiryEffect,
    /// Deferred writes whose additions it may remove. Its object must include them (rule D7).
    pub required: Vec<Dot>,
    added: Vec<(&'a [u8], ElementVersion<'a>)>,
    removed: Vec<(&'a [u8], u128)>,
}

impl<'a> Changes<'a> {
    /// The changes of a deferred write, if the stored value is one.
    #[must_use]
    pub fn of(stored: &'a [u8]) -> Option<Self> {
        let collection = collection_of(stored).filter(|_| super::is_deferred(stored))?;
        Self::read(collection.of_type(), &mut Section::Changes.find(&collection)?).ok()
    }

    fn read(of_type: CollectionType, reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        Ok(Self {
            of_type,
            expires_at_ms: reader.u64()?,
            expiry_effect: match reader.u8()? {
                0 => ExpiryEffect::Keeps,
                1 => ExpiryEffect::Sets,
                2 => ExpiryEffect::Shortens,
                _ => return Err(DecodeError::Field),
            },
            required: read_list(reader, |it| Ok(Dot::new(read_clock(it)?, Actor::from_raw(it.u64()?))))?,
            added: read_list(reader, |it| Ok((read_bytes(it)?, ElementVersion::read(it, &[])?)))?,
            removed: read_list(reader, |it| Ok((read_bytes(it)?, it.u128()?)))?,
        })
    }

    /// A collection's expiry after this write; 0 is never.
    #[must_use]
    pub fn expiry_after(&self, before_ms: u64) -> u64 {
        match self.expiry_effect {
            ExpiryEffect::Keeps => before_ms,
            ExpiryEffect::Sets => self.expires_at_ms,
            ExpiryEffect::Shortens => {
                [before_ms, self.expires_at_ms].into_iter().filter(|ms| *ms != 0).min().unwrap_or(0)
            }
        }
    }

    /// The labels that it changes.
    pub fn labels(&self) -> impl Iterator<Item = &'a [u8]> {
        self.added.iter().map(|(label, _)| *label).chain(self.removed.iter().map(|(label, _)| *label))
    }

    /// The numbers of versions that it adds and removes.
    #[must_use]
    pub fn counts(&self) -> (usize, usize) {
        (self.added.len(), self.removed.len())
    }

    /// The value of a deferred write with these changes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut stored = Collection::empty(self.of_type).packed().to_vec();
        stored[FLAGS_AT] = DEFERRED;
        set_only_removes(&mut stored, self.added.is_empty());
        Section::Changes.append(&mut stored, |out| {
            out.extend(self.expires_at_ms.to_le_bytes().into_iter().chain([self.expiry_effect as u8]));
            put_count(out, self.required.len());
            out.extend(
                self.required.iter().flat_map(|dot| [dot.clock.raw(), dot.actor.raw()]).flat_map(u64::to_le_bytes),
            );
            put_count(out, self.added.len());
            for (label, version) in &self.added {
                put_bytes(out, label);
                version.encode(&[], out);
            }
            put_count(out, self.removed.len());
            for (label, tag) in &self.removed {
                put_bytes(out, label);
                out.extend_from_slice(&tag.to_le_bytes());
            }
        });
        stored
    }
}

/// A hash or a set with the versions of its elements.
#[derive(Debug)]
pub struct OrMap<'a> {
    of_type: CollectionType,
    elements: Vec<(&'a [u8], Vec<ElementVersion<'a>>)>,
    positions: HashMap<&'a [u8], usize>,
}

/// Whether the elements of a collection have versions.
#[must_use]
pub fn has_versions(collection: &Collection<'_>) -> bool {
    Section::Versions.find(collection).is_some()
}

impl<'a> OrMap<'a> {
    /// Decodes a hash or a set.
    #[must_use]
    pub fn of(collection: Collection<'a>) -> Self {
        let mut section = Section::Versions.find(&collection);
        let with_versions = |Element { label, value }| {
            let stored = section.as_mut().and_then(|it| read_list(it, |it| ElementVersion::read(it, value)).ok());
            (label, stored.unwrap_or_else(|| vec![ElementVersion { tag: 0, content: Content::Value(value) }]))
        };
        let elements = collection.iter().map(with_versions).collect();
        let positions = collection.iter().map(|element| element.label).zip(0..).collect();
        Self { of_type: collection.of_type(), elements, positions }
    }

    /// The changes that make this map show `new`. The labels in `additions` get the new tag even if they are unchanged.
    #[must_use]
    pub fn changes_to(&self, new: Collection<'a>, additions: &[Addition], tag: u128) -> Changes<'a> {
        let mut is_increment: HashMap<&[u8], bool> = HashMap::new();
        additions.iter().for_each(|it| *is_increment.entry(&it.label).or_insert(true) &= it.is_increment);
        let (mut added, mut stays) = (Vec::new(), vec![false; self.elements.len()]);
        for Element { label, value } in new.iter() {
            let position = self.positions.get(label).copied();
            let old = position.map(|position| shown(&self.elements[position].1));
            let difference = || integer(value)?.checked_sub(old.as_deref().map_or(Some(0), integer)?);
            let content = match is_increment.get(label) {
                None if old.as_deref() == Some(value) => None,
                Some(true) => Some(difference().map_or(Content::Value(value), Content::Increment)),
                None | Some(false) => Some(Content::Value(value)),
            };
            added.extend(content.map(|content| (label, ElementVersion { tag, content })));
            if let Some(position) = position {
                stays[position] = !matches!(content, Some(Content::Value(_)));
            }
        }
        let replaced = self.elements.iter().zip(stays).filter(|(_, stays)| !stays);
        let removed = replaced.flat_map(|((label, versions), _)| versions.iter().map(|it| (*label, it.tag))).collect();
        Changes {
            of_type: self.of_type,
            expires_at_ms: 0,
            expiry_effect: ExpiryEffect::Keeps,
            required: Vec::new(),
            added,
            removed,
        }
    }

    /// Applies changes, whose order does not matter.
    pub fn apply(&mut self, changes: &[Changes<'a>]) {
        for (label, version) in changes.iter().flat_map(|changes| &changes.added) {
            let position = *self.positions.entry(label).or_insert(self.elements.len());
            self.elements.resize(self.elements.len().max(position + 1), (label, Vec::new()));
            let versions = &mut self.elements[position].1;
            if mutated(Mutation::NewestVersionOnly) {
                versions.clear();
            }
            versions.push(*version);
        }
        for (label, tag) in changes.iter().flat_map(|changes| &changes.removed) {
            if let Some(position) = self.positions.get(label) {
                self.elements[*position].1.retain(|it| it.tag != *tag && !mutated(Mutation::RemovalDropsUnseen));
            }
        }
    }

    /// The stored form: the collection that it shows, and the versions.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let present = self.elements.iter().filter(|(_, versions)| !versions.is_empty());
        let present: Vec<_> = present.map(|(label, versions)| (*label, shown(versions), versions)).collect();
        let mut stored = pack(self.of_type, present.iter().map(|(label, value, _)| Element { label, value }));
        Section::Versions.append(&mut stored, |out| {
            for (_, value, versions) in &present {
                put_count(out, versions.len());
                versions.iter().for_each(|version| version.encode(value, out));
            }
        });
        stored
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
