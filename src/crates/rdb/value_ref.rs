//! Values that borrow their bytes. The encoder takes these, so a large value needs no copy of its own to be encoded.

use crate::Value;
use crate::stream::Stream;

/// A [`Value`] whose bytes stay where they are. Each variant means the same as its namesake.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum ValueRef<'a> {
    /// Any bytes.
    String(&'a [u8]),
    /// The elements from head to tail.
    List(Vec<&'a [u8]>),
    /// The members.
    Set(Vec<&'a [u8]>),
    /// Pairs of field and value.
    Hash(Vec<(&'a [u8], &'a [u8])>),
    /// Pairs of member and score.
    SortedSet(Vec<(&'a [u8], f64)>),
    /// A hash in which at least one field has an expiry.
    ExpiringHash(Vec<ExpiringFieldRef<'a>>),
    /// A stream with its consumer groups.
    Stream(&'a Stream),
}

/// An [`ExpiringField`](crate::ExpiringField) that borrows its name and its value.
pub type ExpiringFieldRef<'a> = (&'a [u8], &'a [u8], Option<u64>);

impl<'a> ValueRef<'a> {
    /// A [`ValueRef::ExpiringHash`], or a [`ValueRef::Hash`] if no field has an expiry.
    pub fn of_fields(fields: Vec<ExpiringFieldRef<'a>>) -> Self {
        if fields.iter().any(|(_, _, expiry)| expiry.is_some()) {
            return Self::ExpiringHash(fields);
        }
        Self::Hash(fields.into_iter().map(|(field, value, _)| (field, value)).collect())
    }
}

impl<'a> From<&'a Value> for ValueRef<'a> {
    fn from(value: &'a Value) -> Self {
        match value {
            Value::String(bytes) => Self::String(bytes),
            Value::List(elements) => Self::List(elements.iter().map(Vec::as_slice).collect()),
            Value::Set(members) => Self::Set(members.iter().map(Vec::as_slice).collect()),
            Value::Hash(pairs) => Self::Hash(pairs.iter().map(|(field, value)| (&field[..], &value[..])).collect()),
            Value::SortedSet(pairs) => {
                Self::SortedSet(pairs.iter().map(|(member, score)| (&member[..], *score)).collect())
            }
            Value::ExpiringHash(fields) => Self::ExpiringHash(
                fields.iter().map(|(field, value, expiry)| (&field[..], &value[..], *expiry)).collect(),
            ),
            Value::Stream(stream) => Self::Stream(stream),
        }
    }
}
