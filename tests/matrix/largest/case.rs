//! A case is a form of a command in one shape. This file decides which shapes a form has, and what is stored for each.

use std::fmt;

use annulus::commands::table::flag;
use support::random::Random;

use super::form::Form;
use super::scale::{KEY_BYTES, NAME_BYTES, Scale};
use super::stored::{Kind, SHORT_BYTES, Stored};
use super::vocabulary::Value;

/// The length of the elements with which a pipeline creates keys. A batch of them needs pages.
const LOADED_ELEMENT_BYTES: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    /// The largest counts and ranges, on a large collection.
    Whole,
    /// The most repetitions of short arguments, on a large collection.
    Many,
    /// The same on an absent key.
    New,
    /// The same with the longest key, or the longest names of a group and a consumer.
    Named,
    /// Repetitions of one key or field with a large value.
    Same,
    /// The longest keys, names, elements and values.
    Long,
    /// A deep pipeline of medium commands on one key.
    Pipeline,
    /// The same with an absent key for each command, as in a bulk load.
    Load,
}

impl Shape {
    const ALL: [Self; 8] =
        [Self::Whole, Self::Many, Self::New, Self::Named, Self::Same, Self::Long, Self::Pipeline, Self::Load];

    pub(super) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    pub(super) fn is_pipeline(self) -> bool {
        matches!(self, Self::Pipeline | Self::Load)
    }

    /// Whether it differs from the other shapes of this form.
    fn suits(self, form: &Form) -> bool {
        let has_one_key = form.values(false).any(|value| value == Value::Key);
        let creates_key = form.row.has(flag::DENYOOM) && form.has(Value::Key) && !form.needs_stored_key();
        // The repetitions of EXEC are the queued commands.
        let repeats = form.has_repetitions() || form.row.name == "exec";
        match self {
            Self::Whole | Self::Pipeline => true,
            Self::Many => repeats || form.has(Value::Draws),
            Self::New => creates_key && has_one_key && repeats,
            Self::Named => form.has(Value::Name) || has_one_key && repeats && form.kind.is_collection(),
            Self::Same => form.row.has(flag::READONLY) && (form.repeats_keys() || form.kind == Kind::Hash && repeats),
            Self::Long => form.values(false).chain(form.values(true)).any(Value::can_be_long),
            Self::Load => creates_key,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Case<'a> {
    pub(super) form: &'a Form,
    pub(super) shape: Shape,
}

impl<'a> Case<'a> {
    pub(super) fn all_of(form: &'a Form) -> impl Iterator<Item = Self> {
        Shape::ALL.into_iter().filter(|shape| shape.suits(form)).map(move |shape| Self { form, shape })
    }

    /// Whether a pattern selects it: `xclaim:named`, `xclaim`, `*:named` or `*`.
    pub(super) fn matches(self, pattern: &str) -> bool {
        let (name, shape) = pattern.split_once(':').unwrap_or((pattern, "*"));
        (name == "*" || name == self.form.name) && (shape == "*" || shape == self.shape.name())
    }

    /// Whether it belongs to a sample of one case in so many. As many consecutive seeds have all cases.
    pub(super) fn is_sampled(self, one_in: u64, seed: u64) -> bool {
        let hash = self.to_string().bytes().fold(0, |hash, byte| Random::new(hash ^ u64::from(byte)).below(u64::MAX));
        hash % one_in == seed % one_in
    }

    /// What is stored for a request with this share of the largest size. A command that names no elements of its keys gets
    /// smaller keys instead.
    pub(super) fn stored(self, scale: Scale, share: usize) -> Stored {
        let largest = self.largest_stored(scale);
        // A trim removes all that is stored, however short its request is.
        let trims = self.form.name.contains("MAXLEN");
        if self.form.has_repetitions() && !self.form.repeats_keys() && !trims {
            return largest;
        }
        let shorter = |bytes: usize| (bytes / share).max(SHORT_BYTES);
        Stored {
            count: if self.shape == Shape::Long { largest.count } else { (largest.count / share).max(2) },
            element_bytes: shorter(largest.element_bytes),
            value_bytes: shorter(largest.value_bytes),
            first_value_bytes: shorter(largest.first_value_bytes),
            ..largest
        }
    }

    fn largest_stored(self, scale: Scale) -> Stored {
        let Self { form, shape } = self;
        let large = Stored {
            kind: form.kind,
            keys: if form.repeats_keys() || form.has(Value::SecondKey) { 2 } else { 1 },
            count: scale.large_count(),
            key_bytes: SHORT_BYTES,
            name_bytes: SHORT_BYTES,
            element_bytes: SHORT_BYTES,
            value_bytes: SHORT_BYTES,
            first_value_bytes: match form.kind {
                Kind::Texts => scale.text_bytes,
                kind if kind.is_collection() => SHORT_BYTES,
                _ => scale.value_bytes(1),
            },
        };
        // Commands that take elements away need enough for the whole pipeline. Others may read all of them each time.
        let uses_elements_up = form.row.writes() && !form.row.has(flag::DENYOOM) && !form.has(Value::MovedKey);
        match shape {
            Shape::Whole | Shape::Many => large,
            Shape::New => Stored { keys: 0, ..large },
            Shape::Named if form.kind == Kind::Stream => Stored { name_bytes: NAME_BYTES, ..large },
            Shape::Named => Stored { key_bytes: KEY_BYTES, ..large },
            Shape::Same if form.kind == Kind::Hash => Stored { first_value_bytes: scale.value_bytes(2), ..large },
            Shape::Same => large,
            Shape::Long if form.kind == Kind::Texts => Stored { key_bytes: KEY_BYTES, ..large },
            Shape::Long => {
                let bytes = scale.value_bytes(form.kind.copies());
                Stored {
                    count: scale.command_bytes / scale.bulk_bytes,
                    key_bytes: KEY_BYTES,
                    name_bytes: NAME_BYTES,
                    element_bytes: bytes,
                    value_bytes: bytes,
                    first_value_bytes: bytes,
                    ..large
                }
            }
            Shape::Pipeline if uses_elements_up && form.kind.is_collection() => large,
            Shape::Pipeline if form.kind.is_collection() => Stored { count: scale.medium_count(), ..large },
            Shape::Pipeline if form.kind == Kind::Texts => {
                Stored { first_value_bytes: large.first_value_bytes / 16, ..large }
            }
            Shape::Pipeline => {
                let first_value_bytes = scale.command_bytes / scale.depth;
                Stored { count: scale.medium_count(), first_value_bytes, ..large }
            }
            Shape::Load => Stored { keys: 0, element_bytes: LOADED_ELEMENT_BYTES, ..large },
        }
    }
}

impl fmt::Display for Case<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{}:{}", self.form.name, self.shape.name()))
    }
}
