//! An object's dotted version vector (Preguiça et al. 2010) without its values: the live siblings and the causal
//! context. Small enough to be looked up and sent for every read.
//!
//! The same lattice as [`annulus_object::Object`]: per dot *unseen < live < dead*.
//!
//! ```text
//! encoded:  context │ count u32 │ count × (clock u64 │ actor u64 │ flags u8: 1 = deletes)
//! ```
//!
//! Invariant: siblings ascend and are covered by the context; equal versions have equal encodings.

use annulus_object::{Actor, Clock, Context, ContextView, DecodeError, Dot, ObjectView, Version};
use smallvec::SmallVec;

const SIBLING_BYTES: usize = 8 + 8 + 1;

/// An object's siblings and context, without values.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Versions {
    /// The siblings, ascending by dot. Purge times are known only for local versions.
    pub siblings: SmallVec<[Version; 2]>,
    /// The causal context; covers the siblings.
    pub context: Context,
}

impl Versions {
    /// Whether nothing was ever seen of the key.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.siblings.is_empty() && self.context.is_empty()
    }

    /// Removes all siblings and the context; keeps the memory.
    pub fn clear(&mut self) {
        self.siblings.clear();
        self.context.clear();
    }

    /// Replaces the contents by an object's versions.
    pub fn copy_from_object(&mut self, object: ObjectView<'_>) {
        self.siblings.clear();
        self.siblings.extend(object.siblings().map(|sibling| Version::of(&sibling)));
        self.context = object.context().to_context();
    }

    /// The only sibling, if its dot is the whole context, and whether it is a tombstone.
    pub(crate) fn lone(&self) -> Option<(Dot, bool)> {
        let [Version { dot, deletes, .. }] = *self.siblings.as_slice() else { return None };
        let is_all = self.context.floor() == Clock::ZERO && *self.context.entries() == [(dot.actor, dot.clock)];
        is_all.then_some((dot, deletes))
    }

    /// Whether the dot is one of the siblings.
    #[must_use]
    pub fn has_sibling(&self, dot: Dot) -> bool {
        self.siblings.binary_search_by_key(&dot, |version| version.dot).is_ok()
    }

    /// Whether merging `other` into this would change nothing: a sibling of `other` that this lacks is dead here, and
    /// one of this that `other` lacks is not dead there.
    #[must_use]
    pub fn includes(&self, other: &Versions) -> bool {
        self.context.includes(&other.context)
            && self.siblings.iter().all(|own| other.has_sibling(own.dot) || !other.context.covers(own.dot))
    }

    /// Whether merging `other` into this would leave its siblings unchanged. Then nothing relevant is missing here: a
    /// node that has a version also has all that its writer had seen, except for what was purged or what all replicas
    /// have pruned.
    #[must_use]
    pub fn is_unchanged_by(&self, other: &Versions) -> bool {
        let is_known = |dot: Dot| self.has_sibling(dot) || self.context.covers(dot);
        let is_left = |dot: Dot| other.has_sibling(dot) || !other.context.covers(dot);
        other.siblings.iter().all(|version| is_known(version.dot))
            && self.siblings.iter().all(|version| is_left(version.dot))
    }

    /// Merges `other` into this (the lattice join).
    pub fn merge(&mut self, other: &Versions) {
        debug_assert!(other.siblings.iter().all(|version| other.context.covers(version.dot)), "siblings are covered");
        self.siblings.retain(|own| other.has_sibling(own.dot) || !other.context.covers(own.dot));
        for version in &other.siblings {
            if !self.context.covers(version.dot) {
                let index = self.siblings.partition_point(|own| own.dot < version.dot);
                self.siblings.insert(index, *version);
            }
        }
        self.context.merge(&other.context);
        debug_assert!(
            self.siblings.is_sorted_by(|one, next| one.dot < next.dot),
            "a sibling is there once, in its place"
        );
    }

    /// Appends the encoding.
    pub fn encode(&self, out: &mut Vec<u8>) {
        debug_assert!(
            self.siblings.iter().all(|version| self.context.covers(version.dot)),
            "others refuse what was not seen"
        );
        self.context.encode(out);
        encode_siblings(self.siblings.iter().copied(), out);
    }
}

/// Appends the encoding of an object's versions.
pub(crate) fn encode_of_object(object: ObjectView<'_>, out: &mut Vec<u8>) {
    out.extend_from_slice(object.context().bytes());
    encode_siblings(object.siblings().map(|sibling| Version::of(&sibling)), out);
}

fn encode_siblings(siblings: impl ExactSizeIterator<Item = Version>, out: &mut Vec<u8>) {
    let count = u32::try_from(siblings.len()).expect("siblings are countable");
    out.extend_from_slice(&count.to_le_bytes());
    for Version { dot, deletes, .. } in siblings {
        out.extend_from_slice(&dot.clock.raw().to_le_bytes());
        out.extend_from_slice(&dot.actor.raw().to_le_bytes());
        out.push(u8::from(deletes));
    }
}

/// Checked, encoded versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VersionsView<'a> {
    bytes: &'a [u8],
    context: ContextView<'a>,
}

impl<'a> VersionsView<'a> {
    /// Checks versions that fill `bytes`; accepts exactly what [`Versions::encode`] writes.
    pub fn check(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let (context, rest) = ContextView::check_prefix(bytes)?;
        let (count, rest) = rest.split_first_chunk::<4>().ok_or(DecodeError::Truncated)?;
        let (siblings, trailing) = rest.as_chunks::<SIBLING_BYTES>();
        match (siblings.len().cmp(&(u32::from_le_bytes(*count) as usize)), trailing.is_empty()) {
            (std::cmp::Ordering::Equal, true) => {}
            (std::cmp::Ordering::Less, _) => return Err(DecodeError::Truncated),
            _ => return Err(DecodeError::Trailing),
        }
        let mut last = None;
        for sibling in siblings {
            let dot = read_sibling(sibling)?.dot;
            if !context.covers(dot) {
                return Err(DecodeError::Uncovered);
            }
            if last.is_some_and(|last| last >= dot) {
                return Err(DecodeError::Order);
            }
            last = Some(dot);
        }
        Ok(Self { bytes, context })
    }

    /// Versions that fill `bytes`, which were checked with the message that brought them.
    pub(crate) fn checked_before(bytes: &'a [u8]) -> Self {
        debug_assert!(Self::check(bytes).is_ok());
        let (context, _) = ContextView::check_prefix(bytes).expect("the versions were checked");
        Self { bytes, context }
    }

    /// The encoding.
    #[must_use]
    pub fn bytes(self) -> &'a [u8] {
        self.bytes
    }

    /// The causal context.
    #[must_use]
    pub fn context(self) -> ContextView<'a> {
        self.context
    }

    /// Whether both have the same siblings, and at least one.
    pub(crate) fn has_siblings_of(self, other: VersionsView<'_>) -> bool {
        self.siblings() == other.siblings() && !self.siblings().is_empty()
    }

    fn siblings(self) -> &'a [[u8; SIBLING_BYTES]] {
        self.bytes[self.context.bytes().len() + 4..].as_chunks().0
    }

    /// Whether there is a single sibling whose dot is the whole context.
    pub(crate) fn is_lone(self) -> bool {
        let [sibling] = self.siblings() else { return false };
        let dot = read_sibling(sibling).expect("siblings were checked").dot;
        self.context.floor() == Clock::ZERO && self.context.entries().eq([(dot.actor, dot.clock)])
    }

    /// Decodes into `versions`, reusing its memory.
    pub fn copy_to(self, versions: &mut Versions) {
        versions.siblings.clear();
        versions
            .siblings
            .extend(self.siblings().iter().map(|bytes| read_sibling(bytes).expect("siblings were checked")));
        versions.context = self.context.to_context();
    }
}

fn read_sibling(bytes: &[u8; SIBLING_BYTES]) -> Result<Version, DecodeError> {
    let number = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"));
    let clock = Clock::from_raw(number(0)).ok_or(DecodeError::ClockRange)?;
    if clock == Clock::ZERO || bytes[16] > 1 {
        return Err(DecodeError::Field);
    }
    Ok(Version::new(Dot::new(clock, Actor::from_raw(number(8))), bytes[16] == 1))
}

#[cfg(test)]
mod tests {
    use annulus_object::{Object, Sibling};
    use proptest::prelude::*;

    use super::*;

    /// A state that some history of three actors could have.
    fn any_object() -> impl Strategy<Value = Object> {
        let step = (0..3u64, 1..8u64, any::<bool>());
        prop::collection::vec(step, 0..6).prop_map(|steps| {
            let mut object = Object::default();
            for (actor, clock, is_alone) in steps {
                let dot = Dot::new(Clock::from_raw(clock).unwrap(), Actor::from_raw(actor));
                // One dot has one payload.
                let value = (!(actor + clock).is_multiple_of(3)).then(|| vec![actor as u8, clock as u8]);
                let context = if is_alone { object.context().clone() } else { Context::default() };
                if !object.context().covers(dot) && dot.clock > context.highest() {
                    object.merge(Object::single(
                        Sibling { dot, expires_at_ms: 0, value, value_dot: None, ends_at_ms: 0 },
                        context,
                    ));
                }
            }
            object
        })
    }

    fn versions(object: &Object) -> Versions {
        let mut bytes = Vec::new();
        object.encode(&mut bytes);
        let mut versions = Versions::default();
        versions.copy_from_object(ObjectView::check(&bytes).unwrap());
        versions
    }

    proptest! {
        #[test]
        fn versions_merge_and_compare_as_their_objects_do(a in any_object(), b in any_object()) {
            let mut both = a.clone();
            both.merge(b.clone());
            let mut merged = versions(&a);
            merged.merge(&versions(&b));
            prop_assert_eq!(&merged, &versions(&both));
            prop_assert_eq!(versions(&a).includes(&versions(&b)), both == a);
        }

        #[test]
        fn encoding_round_trips_and_every_cut_is_an_error(object in any_object()) {
            let original = versions(&object);
            let mut bytes = Vec::new();
            original.encode(&mut bytes);
            let view = VersionsView::check(&bytes).unwrap();
            let mut copy = Versions::default();
            view.copy_to(&mut copy);
            prop_assert_eq!(&copy, &original);
            for end in 0..bytes.len() {
                prop_assert!(VersionsView::check(&bytes[..end]).is_err());
            }
            let mut of_object = Vec::new();
            let mut encoded = Vec::new();
            object.encode(&mut encoded);
            encode_of_object(ObjectView::check(&encoded).unwrap(), &mut of_object);
            prop_assert_eq!(of_object, bytes);
        }
    }
}
