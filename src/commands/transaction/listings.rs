//! The keys of a database as a script sees them. They are listed without locks, and corrected by the batch's changes.
//!
//! Keys are ordered by their cursors, which are those of a client's SCAN. So a script may go on where another has stopped.

use std::collections::BTreeSet;

use annulus_engine::keyed_hash;
use annulus_object::{Database, value};

use super::key_table::KeyTable;
use super::layers::LayeredKey;
use crate::commands::draft::Source;
use crate::commands::glob::{self, literal_prefix};
use crate::node::slot;
use crate::node::view::coverage::{CursorForm, Position};

/// Stands behind every key. A client gets it as the cursor 0.
const END: u64 = u64::MAX;

/// The order in which SCAN visits the keys of a cluster.
#[derive(Debug, Clone, Copy)]
pub(crate) struct KeyOrder {
    pub(crate) hash_key: [u8; 16],
    pub(crate) partitions: u32,
}

impl KeyOrder {
    /// The greatest cursor from which SCAN finds a stored name.
    pub(crate) fn cursor_of(&self, name: &[u8]) -> u64 {
        let partition = slot::partition(slot::of_key(Database::split(name).1), self.partitions);
        let hash = (keyed_hash(&self.hash_key, name) >> 64) as u64;
        Position { partition: partition.into(), hash }.cursor(CursorForm::Client)
    }

    /// Brings a client's cursor into the form of [`KeyOrder::cursor_of`]; `None` if it is invalid.
    pub(super) fn normalize(&self, cursor: u64) -> Option<u64> {
        let position = Position::from_cursor(cursor, self.partitions, CursorForm::Client)?;
        Some(if cursor == 0 { 0 } else { position.cursor(CursorForm::Client) })
    }

    pub(super) fn random_cursor(&self, random: u64) -> u64 {
        Position::at((random % u64::from(self.partitions)) as u32).cursor(CursorForm::Client)
    }
}

#[derive(Debug, Clone)]
pub(crate) struct KeyQuery {
    pub(crate) database: Database,
    pub(crate) pattern: Vec<u8>,
    pub(crate) of_type: Option<&'static str>,
    /// Where the keys begin.
    pub(crate) cursor: u64,
    /// The COUNT of a SCAN; `None` for KEYS.
    pub(crate) count: Option<usize>,
}

impl KeyQuery {
    pub(super) fn of_all(database: Database, pattern: &[u8]) -> Self {
        Self { database, pattern: glob::simplified(pattern).into_owned(), of_type: None, cursor: 0, count: None }
    }

    fn matches(&self, key: &[u8]) -> bool {
        self.pattern == b"*" || glob::matches(&self.pattern, key)
    }

    fn accepts_value(&self, key: &mut LayeredKey) -> bool {
        let Ok(Some(value)) = key.value() else { return false };
        self.of_type.is_none_or(|wanted| wanted == value::type_name(value.bytes))
    }
}

/// The keys that a query has found.
pub(crate) struct Listing {
    pub(super) query: KeyQuery,
    /// As clients name them, each after its cursor, in ascending order.
    keys: Vec<(u64, Vec<u8>)>,
    /// The cursor at which the listing has stopped.
    end: u64,
}

/// The result of one SCAN or KEYS.
pub(super) struct Page<'k> {
    pub(super) keys: BTreeSet<&'k [u8]>,
    /// The cursor of the next page, or 0 after the last.
    pub(super) cursor: u64,
}

impl Listing {
    /// `next_cursor` is the one that SCAN has returned last.
    pub(crate) fn new(query: KeyQuery, order: KeyOrder, keys: Vec<Vec<u8>>, next_cursor: u64) -> Self {
        let mut keys: Vec<_> = keys.into_iter().map(|key| (order.cursor_of(&query.database.name(&key)), key)).collect();
        keys.sort_unstable();
        Self { query, keys, end: if next_cursor == 0 { END } else { next_cursor } }
    }

    pub(super) fn covers(&self, wanted: &KeyQuery) -> bool {
        let KeyQuery { pattern, of_type, cursor, .. } = &self.query;
        let prefix = literal_prefix(pattern);
        let is_wider = pattern[prefix.len()..] == *b"*" && literal_prefix(&wanted.pattern).starts_with(prefix);
        (*pattern == wanted.pattern || is_wider)
            && *of_type == wanted.of_type
            && (*cursor..self.end).contains(&wanted.cursor)
            && (wanted.count.is_some() || self.end == END)
    }

    /// The first keys of a query that it covers: at most about `count` listed ones, and as many that the batch has changed.
    pub(super) fn page<'k>(&'k self, wanted: &KeyQuery, table: &'k mut KeyTable, order: KeyOrder) -> Page<'k> {
        let from = wanted.cursor;
        let count = wanted.count.unwrap_or(usize::MAX);
        let listed = &self.keys[self.keys.partition_point(|(cursor, _)| *cursor < from)..];
        let later = listed.iter().skip(count).map(|(cursor, _)| *cursor).find(|cursor| *cursor > from);
        let mut end = later.map_or(self.end, |cursor| cursor.min(self.end));
        let (by_cursor, table_keys) = table.in_order(order);
        let mut changed = Vec::new();
        for ((cursor, index), name) in by_cursor.range((from, 0)..(end, 0)) {
            let (database, key) = Database::split(name);
            if !table_keys[*index].is_changed() || database != wanted.database || !wanted.matches(key) {
                continue;
            }
            if changed.len() >= count && *cursor > from {
                end = *cursor;
                break;
            }
            changed.push((*cursor, key, wanted.accepts_value(&mut table_keys[*index])));
        }
        let listed = listed.iter().take_while(|(cursor, _)| *cursor < end).map(|(_, key)| key.as_slice());
        let mut keys: BTreeSet<_> = listed.filter(|key| wanted.matches(key)).collect();
        for (_, key, is_accepted) in changed.into_iter().filter(|(cursor, ..)| *cursor < end) {
            if is_accepted {
                keys.insert(key);
            } else {
                keys.remove(key);
            }
        }
        Page { keys, cursor: if end == END { 0 } else { end } }
    }
}

/// By how many keys the batch has changed the size of a database.
pub(super) fn size_change(table: &mut KeyTable, database: Database) -> i64 {
    let mut change = 0;
    for (name, key) in table.names.iter().zip(&mut table.keys) {
        if key.is_changed() && Database::split(name).0 == database {
            let existed = matches!(key.locked.source.metadata(), Ok(Some(_)));
            change += i64::from(matches!(key.value(), Ok(Some(_)))) - i64::from(existed);
        }
    }
    change
}
