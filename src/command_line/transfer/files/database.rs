//! The keys of one database during a replay, in structures that commands can edit cheaply.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use annulus_rdb::{ExpiringField, Limits, Unsupported, Value};

use super::hash::Field;
use super::sorted_set::SortedSet;
use super::stream::ReplayedStream;
use crate::commands::data::parse_integer;

/// The target's limits apply after the replay, because a later command may remove what exceeds them.
pub(super) const LIMITS: Limits = Limits { element_bytes_max: 4 << 30, value_bytes_max: 4 << 30 };

#[derive(Clone)]
pub(super) enum Data {
    String(Vec<u8>),
    List(VecDeque<Vec<u8>>),
    Set(BTreeSet<Vec<u8>>),
    Hash(BTreeMap<Vec<u8>, Field>),
    SortedSet(Box<SortedSet>),
    Stream(Box<ReplayedStream>),
    /// An unsupported kind of keys, in the plural. The value is not tracked, so the key may even be gone.
    Unknown(String),
}

impl Data {
    pub(super) fn of(value: Result<Value, Unsupported>) -> Self {
        match value {
            Ok(Value::String(string)) => Self::String(string),
            Ok(Value::List(elements)) => Self::List(elements.into()),
            Ok(Value::Set(members)) => Self::Set(members.into_iter().collect()),
            Ok(Value::Hash(fields)) => Self::hash(fields.into_iter().map(|(name, value)| (name, value, None))),
            Ok(Value::ExpiringHash(fields)) => Self::hash(fields.into_iter()),
            Ok(Value::Stream(stream)) => Self::Stream(Box::new(ReplayedStream::of(&stream))),
            Ok(Value::SortedSet(members)) => {
                Self::sorted_set(members.iter().map(|(label, score)| (&label[..], *score)))
            }
            Err(kind) => Self::Unknown(kind.to_string()),
        }
    }

    fn hash(fields: impl Iterator<Item = ExpiringField>) -> Self {
        Self::Hash(fields.map(|(name, value, expires_ms)| (name, Field { value, expires_ms })).collect())
    }

    pub(super) fn sorted_set<'a>(members: impl Iterator<Item = (&'a [u8], f64)>) -> Self {
        let mut set = Box::<SortedSet>::default();
        members.for_each(|(label, score)| set.insert(label, score));
        Self::SortedSet(set)
    }

    /// `None` if it is unknown, or a string that is too long.
    pub(super) fn to_value(&self, string_bytes_max: usize) -> Option<Value> {
        Some(match self {
            Self::String(string) if string.len() <= string_bytes_max => Value::String(string.clone()),
            Self::List(elements) => Value::List(elements.iter().cloned().collect()),
            Self::Set(members) => Value::Set(members.iter().cloned().collect()),
            Self::Hash(fields) => Value::of_fields(
                fields.iter().map(|(name, it)| (name.clone(), it.value.clone(), it.expires_ms)).collect(),
            ),
            Self::Stream(stream) => Value::Stream(Box::new(stream.to_stream()?)),
            Self::SortedSet(set) => {
                Value::SortedSet(set.iter().map(|(label, score)| (label.to_vec(), score)).collect())
            }
            Self::String(_) | Self::Unknown(_) => return None,
        })
    }

    /// The number of elements of a collection that is deleted with its last one.
    pub(super) fn cardinality(&self) -> Option<usize> {
        match self {
            Self::List(elements) => Some(elements.len()),
            Self::Set(members) => Some(members.len()),
            Self::Hash(fields) => Some(fields.len()),
            Self::SortedSet(set) => Some(set.len()),
            Self::String(_) | Self::Stream(_) | Self::Unknown(_) => None,
        }
    }
}

#[derive(Clone)]
pub(super) struct Item {
    pub(super) data: Data,
    pub(super) expires_ms: Option<i64>,
}

#[derive(Default)]
pub(super) struct Database {
    pub(super) items: HashMap<Vec<u8>, Item>,
}

/// The value of a key for editing, which is created if absent. Returns `None` from the caller if it has another type.
macro_rules! edit {
    ($database:expr, $key:expr, $variant:ident) => {
        match $database.get_or_insert($key, || Data::$variant(Default::default())) {
            Data::$variant(value) => value,
            _ => return None,
        }
    };
}
pub(super) use edit;

impl Database {
    pub(super) fn get(&self, key: &[u8]) -> Option<&Data> {
        self.items.get(key).map(|item| &item.data)
    }

    /// Whether the key is certain to exist.
    pub(super) fn has(&self, key: &[u8]) -> bool {
        !matches!(self.get(key), None | Some(Data::Unknown(_)))
    }

    pub(super) fn get_or_insert(&mut self, key: &[u8], empty: impl FnOnce() -> Data) -> &mut Data {
        &mut self.items.entry(key.to_vec()).or_insert_with(|| Item { data: empty(), expires_ms: None }).data
    }

    /// Replaces a key. An empty collection deletes it.
    pub(super) fn put(&mut self, key: &[u8], data: Data, expires_ms: Option<i64>) {
        if data.cardinality() == Some(0) {
            self.items.remove(key);
        } else {
            self.items.insert(key.to_vec(), Item { data, expires_ms });
        }
    }

    pub(super) fn remove_if_empty(&mut self, key: &[u8]) {
        if self.get(key).and_then(Data::cardinality) == Some(0) {
            self.items.remove(key);
        }
    }

    /// Keeps the first kind. The expiry is unknown too, and is dropped so that the key is reported.
    pub(super) fn mark_unknown(&mut self, key: &[u8], kind: impl ToString) {
        match self.items.get_mut(key) {
            Some(Item { data: Data::Unknown(_), expires_ms }) => *expires_ms = None,
            _ => self.put(key, Data::Unknown(kind.to_string()), None),
        }
    }
}

pub(super) fn unsigned(text: &[u8]) -> Option<usize> {
    parse_integer(text)?.try_into().ok()
}

/// `None` for an odd number of words.
pub(super) fn pairs<T>(words: &[T]) -> Option<&[[T; 2]]> {
    words.len().is_multiple_of(2).then_some(words.as_chunks().0)
}
