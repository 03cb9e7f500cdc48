//! Decoded values, the reasons why a value is not decoded, and the bounds on decoding.

use std::fmt;

use crate::stream::Stream;

/// A value without its encoding. A decoded collection is not empty, keeps the order of the input, and has neither a
/// duplicate member or field nor a NaN score. A collection that is given to the encoder must be as valid.
#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    /// Any bytes. An integer encoding is decoded to its decimal digits, in collections too.
    String(Vec<u8>),
    /// The elements from head to tail.
    List(Vec<Vec<u8>>),
    /// The members.
    Set(Vec<Vec<u8>>),
    /// Pairs of field and value.
    Hash(Vec<(Vec<u8>, Vec<u8>)>),
    /// Pairs of member and score, not necessarily sorted.
    SortedSet(Vec<(Vec<u8>, f64)>),
    /// A hash in which at least one field has an expiry.
    ExpiringHash(Vec<ExpiringField>),
    /// A stream with its consumer groups. Unlike the other collections it may be empty.
    Stream(Box<Stream>),
}

/// A field, its value, and its expiry in milliseconds since 1970. The expiry is below 2^63, and may have passed.
pub type ExpiringField = (Vec<u8>, Vec<u8>, Option<u64>);

impl Value {
    /// A [`Value::ExpiringHash`], or a [`Value::Hash`] if no field has an expiry.
    pub fn of_fields(fields: Vec<ExpiringField>) -> Self {
        if fields.iter().any(|(_, _, expiry)| expiry.is_some()) {
            return Self::ExpiringHash(fields);
        }
        Self::Hash(fields.into_iter().map(|(field, value, _)| (field, value)).collect())
    }
}

/// A kind of value that the decoder reads past. `Display` gives a plural noun phrase, such as "arrays".
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Unsupported {
    /// No longer reported: see [`Value::Stream`].
    Stream,
    /// No longer reported: see [`Value::ExpiringHash`].
    FieldExpiries,
    /// A value of a type that a module defines.
    Module,
    /// An array of Redis 8.8.
    Array,
    /// A library of `FUNCTION LOAD`.
    Function,
    /// A key or value that exceeds the [`Limits`].
    TooLarge,
}

impl fmt::Display for Unsupported {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(match self {
            Self::Stream => "streams",
            Self::FieldExpiries => "hashes with field expiries",
            Self::Module => "module values",
            Self::Array => "arrays",
            Self::Function => "functions",
            Self::TooLarge => "values that are too large",
        })
    }
}

/// Bounds on the decoder's memory. A value beyond them is [`Unsupported::TooLarge`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The longest key, string, element, member or field.
    pub element_bytes_max: usize,
    /// The memory of one decoded value, in which each element of a collection counts as its length plus 48 bytes. It
    /// also bounds each packed encoding (a listpack, for example) after decompression.
    pub value_bytes_max: usize,
}
