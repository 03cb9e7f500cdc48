//! The keys of a batch: which are locked or guessed, and which were used since each savepoint.

use std::collections::BTreeMap;

use indexmap::IndexSet;

use super::layers::{LEVELS, LayeredKey, Level, LockState};
use super::{Allowance, KeyOrder, LockedKey, Refusal};
use crate::commands::detached::DetachedKey;
use crate::commands::draft::Source;
use crate::commands::paged::{Pagination, Paging};

/// The page size of a guessed key's draft tree, while no locked key has shown the setting.
const GUESSED_PAGING: Paging = Paging::new(crate::config::ConfigLimits::PAGE_BYTES as usize);

#[derive(Default)]
pub(super) struct KeyTable {
    /// The stored names, in the order of `keys`.
    pub(super) names: IndexSet<Vec<u8>, ahash::RandomState>,
    pub(super) keys: Vec<LayeredKey>,
    /// The keys with a savepoint at each level.
    pub(super) used: [Vec<usize>; LEVELS],
    /// The number of guessed keys.
    pub(super) guesses: usize,
    /// The speculated results are wrong even if the guesses are right. The pass goes on only to find keys and pages.
    pub(super) is_void: bool,
    /// The memory of all keys, without their large values.
    pub(super) bytes: usize,
    pagination: Option<Pagination>,
    /// It exists once a script has listed keys.
    by_cursor: Option<(KeyOrder, KeysByCursor)>,
}

/// The stored names, by their SCAN cursors and their indexes.
type KeysByCursor = BTreeMap<(u64, usize), Vec<u8>>;

impl KeyTable {
    /// Whether the results so far depend on no guess and no missing page.
    pub(super) fn is_certain(&self) -> bool {
        self.guesses == 0 && !self.is_void
    }

    pub(super) fn index_of(&mut self, name: &[u8]) -> usize {
        self.names.get_index_of(name).unwrap_or_else(|| {
            self.names.insert(name.to_vec());
            if let Some((order, by_cursor)) = &mut self.by_cursor {
                by_cursor.insert((order.cursor_of(name), self.keys.len()), name.to_vec());
            }
            self.bytes += Allowance::key_bytes(name);
            self.keys.push(LayeredKey::default());
            self.keys.len() - 1
        })
    }

    /// The names in the order of SCAN, and the keys.
    pub(super) fn in_order(&mut self, order: KeyOrder) -> (&KeysByCursor, &mut [LayeredKey]) {
        let entry = |(index, name): (usize, &Vec<u8>)| ((order.cursor_of(name), index), name.clone());
        let (_, by_cursor) =
            self.by_cursor.get_or_insert_with(|| (order, self.names.iter().enumerate().map(entry).collect()));
        (by_cursor, &mut self.keys)
    }

    pub(super) fn named(&mut self, name: &[u8]) -> &mut LayeredKey {
        &mut self.keys[self.names.get_index_of(name).expect("a pass has used the key")]
    }

    /// The names of some keys.
    pub(super) fn names(&self, is_wanted: impl Fn(&LayeredKey) -> bool) -> Vec<Vec<u8>> {
        self.names.iter().zip(&self.keys).filter(|(_, key)| is_wanted(key)).map(|(name, _)| name.clone()).collect()
    }

    pub(super) fn set(&mut self, index: usize, key: Result<LockedKey, Refusal>) {
        self.keys[index] = match key {
            Ok(key) => LayeredKey::new(LockState::Locked, key),
            Err(refusal) => LayeredKey::new(LockState::Refused(refusal), LockedKey::default()),
        };
        self.pagination = self.pagination.or(self.keys[index].pagination());
    }

    /// The page sizes, once a key is locked.
    pub(super) fn paging(&self) -> Option<Paging> {
        self.pagination.map(|pagination| pagination.paging)
    }

    pub(super) fn guess(&mut self, index: usize, root_bytes_max: usize) {
        let pagination =
            self.pagination.unwrap_or(Pagination { paging: GUESSED_PAGING, root_bytes_max, merges: false });
        let source = DetachedKey::absent(pagination);
        self.keys[index] = LayeredKey::new(LockState::Guessed, LockedKey { source, ..LockedKey::default() });
        self.guesses += 1;
    }

    /// Prepares a key for the commands of the transaction, or of its script.
    pub(super) fn enter(&mut self, index: usize, top: Level) {
        for level in [Level::Speculated, Level::Transaction, Level::Script].into_iter().take(top as usize) {
            self.enter_level(index, level);
        }
    }

    fn enter_level(&mut self, index: usize, level: Level) {
        if self.keys[index].enter(level) {
            self.used[level as usize].push(index);
        }
    }

    /// Merges the changes of a level into the one below it.
    pub(super) fn release(&mut self, level: Level, below: Level) {
        while let Some(index) = self.used[level as usize].pop() {
            self.enter_level(index, below);
            self.keys[index].release(level, below);
        }
    }

    pub(super) fn can_roll_back(&self, level: Level) -> bool {
        self.used[level as usize].iter().all(|index| self.keys[*index].can_roll_back(level))
    }

    /// Drops the changes of the top level. Its keys still count as read in the level below.
    pub(super) fn roll_back(&mut self, level: Level) {
        self.is_void |= !self.can_roll_back(level);
        for index in self.used[level as usize].drain(..) {
            self.keys[index].roll_back(level);
        }
    }

    /// Returns to the last transaction that has ended. No tree was committed since, so all loaded pages stay valid.
    pub(super) fn discard_speculation(&mut self) {
        assert!(self.can_roll_back(Level::Speculated), "the edits of ended transactions are committed");
        self.roll_back(Level::Speculated);
        if std::mem::take(&mut self.guesses) > 0 {
            for key in self.keys.iter_mut().filter(|key| matches!(key.state, LockState::Guessed)) {
                key.state = LockState::Unknown;
            }
        }
        self.is_void = false;
    }
}
