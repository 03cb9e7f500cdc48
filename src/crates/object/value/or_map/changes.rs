//! A deferred write: the versions that it adds and removes, and the lifetime that it leaves.
//!
//! ```text
//! changes   expiry u64 │ 0 keeps, 1 sets, 2 shortens it │ count u32, required dots │ count u32, (label, version)
//!           │ count u32, (label, tag, if cumulative: clock u64, sum i64, writer) │ if cumulative: lifetime, writer, clock u64
//! ```

use annulus_base::bytes::Reader;

use super::codec::{put_bytes, put_dot, put_list, read_bytes, read_dot, read_list};
use super::lifetime::{Cause, Lifetime, Origin, Part};
use super::version::{ElementVersion, Progress, Writer, clock_of_dot};
use crate::value::{self, CUMULATIVE, Collection, CollectionType, DEFERRED, FLAGS_AT, Section};
use crate::{DecodeError, Dot};

/// The effect of a deferred write on the expiry of a collection that exists when it is folded. A write in the
/// [cumulative](value::is_cumulative) format has a lifetime instead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExpiryEffect {
    /// The collection keeps its expiry.
    Keeps = 0,
    /// The write has created the key anew, after removals had emptied it.
    Sets = 1,
    /// The earlier of the two expiries holds.
    Shortens = 2,
}

/// The removal of a version, up to the state that its writer has seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Removal<'a> {
    pub(super) label: &'a [u8],
    pub(super) tag: u128,
    pub(super) seen: Progress,
    pub(super) writer: Writer,
}

impl<'a> Removal<'a> {
    pub(super) fn of(label: &'a [u8], version: &ElementVersion<'_>) -> Self {
        Self { label, tag: version.tag, seen: version.added, writer: version.writer }
    }
}

/// A run, and the clock of its last write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RunState {
    pub(super) head: Dot,
    pub(super) clock: u64,
}

/// The changes of one write, or of a run.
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
    pub(super) added: Vec<(&'a [u8], ElementVersion<'a>)>,
    pub(super) removed: Vec<Removal<'a>>,
    /// `None` unless it has the cumulative format.
    pub(super) lifetime: Option<Lifetime>,
    pub(super) run: Option<RunState>,
}

impl<'a> Changes<'a> {
    pub(super) fn none(of_type: CollectionType) -> Self {
        Self {
            of_type,
            expires_at_ms: 0,
            expiry_effect: ExpiryEffect::Keeps,
            required: Vec::new(),
            added: Vec::new(),
            removed: Vec::new(),
            lifetime: None,
            run: None,
        }
    }

    /// The changes of a deferred write, if the stored value is one.
    #[must_use]
    pub fn of(stored: &'a [u8]) -> Option<Self> {
        let collection = value::collection_of(stored).filter(|_| value::is_deferred(stored))?;
        let section = &mut Section::Changes.find(&collection)?;
        Self::read(collection.of_type(), value::is_cumulative(stored), section).ok()
    }

    fn read(of_type: CollectionType, is_cumulative: bool, reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        let removal = |reader: &mut Reader<'a>| {
            Ok(Removal {
                label: read_bytes(reader)?,
                tag: reader.u128()?,
                seen: if is_cumulative { Progress::read(reader)? } else { Progress::ALL },
                writer: if is_cumulative { Writer::read(reader)? } else { Writer::Nobody },
            })
        };
        let mut changes = Self {
            expires_at_ms: reader.u64()?,
            expiry_effect: match reader.u8()? {
                0 => ExpiryEffect::Keeps,
                1 => ExpiryEffect::Sets,
                2 => ExpiryEffect::Shortens,
                _ => return Err(DecodeError::Field),
            },
            required: read_list(reader, read_dot)?,
            added: read_list(reader, |it| Ok((read_bytes(it)?, ElementVersion::read(it, &[])?)))?,
            removed: read_list(reader, removal)?,
            ..Self::none(of_type)
        };
        if is_cumulative {
            changes.lifetime = Some(Lifetime::read(reader)?);
            if let (Writer::Run(head), clock) = (Writer::read(reader)?, reader.u64()?) {
                changes.run = Some(RunState { head, clock });
            }
        }
        Ok(changes)
    }

    /// A collection's expiry after this write, by its [`ExpiryEffect`]; 0 is never.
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

    /// Its part in the key's lifetime, if it was written with this dot.
    pub(super) fn part(&self, dot: Dot) -> Part {
        let lifetime = self.lifetime.unwrap_or_else(|| {
            let (weak, clock) = (Lifetime::of_dot(dot, self.expires_at_ms), clock_of_dot(dot));
            match self.expiry_effect {
                ExpiryEffect::Keeps => weak,
                ExpiryEffect::Sets => weak.knowing(clock - 1).set_by(Origin::Deferred, Cause::Default, clock),
                ExpiryEffect::Shortens => weak.set_by(Origin::Deferred, Cause::Shortened, clock),
            }
        });
        Part::new(lifetime, self.latest_addition())
    }

    /// The clock of its latest addition that has not expired; 0 if there is none.
    pub(super) fn latest_addition(&self) -> u64 {
        let live = self.added.iter().filter(|(_, version)| version.is_live());
        live.map(|(_, version)| version.added.clock).max().unwrap_or(0)
    }

    /// Removes its additions below a clock.
    pub(super) fn expire_below(&mut self, clock: u64) {
        for (_, version) in self.added.iter_mut().filter(|(_, version)| version.added.clock < clock) {
            version.remove(version.added);
        }
    }

    /// The labels that it changes.
    pub fn labels(&self) -> impl Iterator<Item = &'a [u8]> {
        self.added.iter().map(|(label, _)| *label).chain(self.removed.iter().map(|removal| removal.label))
    }

    /// The numbers of versions that it adds and removes.
    #[must_use]
    pub fn counts(&self) -> (usize, usize) {
        (self.added.len(), self.removed.len())
    }

    /// The dot of the first write of its run, if it is part of one.
    #[must_use]
    pub fn head(&self) -> Option<Dot> {
        self.run.map(|run| run.head)
    }

    /// The value of a deferred write with these changes.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut stored = Collection::empty(self.of_type).packed().to_vec();
        stored[FLAGS_AT] = if self.lifetime.is_some() { DEFERRED | CUMULATIVE } else { DEFERRED };
        value::set_only_removes(&mut stored, self.added.is_empty());
        Section::Changes.append(&mut stored, |out| {
            out.extend(self.expires_at_ms.to_le_bytes());
            out.push(self.expiry_effect as u8);
            put_list(out, self.required.iter().copied(), put_dot);
            put_list(out, &self.added, |out, (label, version)| {
                put_bytes(out, label);
                version.encode(&[], out);
            });
            put_list(out, &self.removed, |out, removal| {
                put_bytes(out, removal.label);
                out.extend(removal.tag.to_le_bytes());
                if self.lifetime.is_some() {
                    removal.seen.encode(out);
                    removal.writer.encode(out);
                }
            });
            if let Some(lifetime) = self.lifetime {
                lifetime.encode(out);
                self.head().map_or(Writer::Nobody, Writer::Run).encode(out);
                out.extend(self.run.map_or(0, |run| run.clock).to_le_bytes());
            }
        });
        stored
    }
}
