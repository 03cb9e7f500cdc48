//! How a full command accesses each of its keys, for ACL and for COMMAND GETKEYSANDFLAGS.

use std::ops::Range;

use smallvec::SmallVec;

use super::access::{ACCESS, INSERT, NOT_KEY, OW, RO, RW, UPDATE, VARIABLE_FLAGS};
use super::{Access, Command, Route, Row};
use crate::commands::several_keys::{KeyLayout, KeyUsage};
use crate::commands::{Args, scripts};

impl Row {
    /// The bits of [`super::access`] of the first key. Those of SET and BITFIELD depend on the options.
    #[inline]
    pub(crate) fn access_with(&self, args: Args<'_>) -> u32 {
        if self.access & VARIABLE_FLAGS == 0 {
            return self.access;
        }
        match self.command() {
            Some(Command::Set) if !args.iter().skip(3).any(|option| option.eq_ignore_ascii_case(b"GET")) => OW | UPDATE,
            _ if self.access_class(args) == Some(Access::Read) => RO | ACCESS,
            _ => RW | ACCESS | UPDATE,
        }
    }

    /// The index of each key among the arguments, and its bits of [`super::access`]. The arity must be right. A command
    /// with a wrong number of keys has none, and fails.
    pub(crate) fn key_accesses(&self, args: Args<'_>) -> SmallVec<[(usize, u32); 4]> {
        let positions = match self.route {
            _ if self.access == NOT_KEY => SmallVec::new(),
            Route::Script => {
                (scripts::KEY_ARGUMENT..).take(scripts::declared_keys(args).map_or(0, <[_]>::len)).collect()
            }
            _ if self.command().is_none() && self.name == "migrate" => keys_of_migrate(args).collect(),
            _ => self.keys_in(args).unwrap_or_default(),
        };
        let first = self.access_with(args);
        let (first, others) = match self.several_keys().map(|several| (several.usage, several.layout)) {
            Some((_, KeyLayout::StoreOption)) if positions.len() > 1 => (OW | UPDATE, RO | ACCESS),
            Some((KeyUsage::Combine, _)) => (first, RO | ACCESS),
            Some((KeyUsage::Move, _)) if self.is_on_collection() => (first, RW | INSERT),
            Some((KeyUsage::Move | KeyUsage::Atomic, _)) if self.writes() => (first, OW | UPDATE),
            _ => (first, first),
        };
        positions.into_iter().enumerate().map(|(index, at)| (at, if index == 0 { first } else { others })).collect()
    }
}

/// MIGRATE names one key, or an empty one and several behind its option KEYS.
fn keys_of_migrate(args: Args<'_>) -> Range<usize> {
    const KEY: usize = 3;
    const FIRST_OPTION: usize = 6;
    let mut at = FIRST_OPTION;
    while let Some(option) = args.get(at) {
        at += match option.to_ascii_uppercase().as_slice() {
            b"KEYS" if args[KEY].is_empty() && at + 1 < args.len() => return at + 1..args.len(),
            b"AUTH" => 2,
            b"AUTH2" => 3,
            _ => 1,
        };
    }
    KEY..KEY + 1
}
