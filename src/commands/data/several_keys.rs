//! Data commands that may name several keys: where the keys are, and how a handler gets their values.
//!
//! Such a command runs on one key like any other: on its destination, or else on its first key. A transaction lends it the
//! other keys. In per-key mode routing reads them before, one by one as MGET does.
//!
//! * `inputs`: how a handler reads all its keys, whatever their sources are.
//! * `plan`: which parts of the other keys routing reads.
//! * `excerpt`: those parts, and the commands that read and carry them.

pub(crate) mod excerpt;
pub(crate) mod inputs;
pub(crate) mod plan;

use smallvec::SmallVec;

use crate::commands::call::{Call, NOT_AN_INTEGER, SYNTAX_ERROR, Stop};
use crate::commands::data::{geo, parse_integer};
use crate::commands::stream::read::ReadOptions;
use crate::commands::table::{Group, Row};
use crate::commands::transaction::MultiHandler;
use crate::commands::{Args, sort};

/// The indexes of a command's keys among its arguments. The command runs on the first.
pub(crate) type KeyPositions = SmallVec<[usize; 4]>;

/// What a command does with different keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyUsage {
    /// It reads them, and may store a result in the first.
    Combine,
    /// It pops from the first that has elements.
    FirstNonEmpty,
    /// It moves data from the first to the second, in a transaction.
    Move,
    /// It always needs a transaction.
    Atomic,
    /// It works on each of them, and needs a transaction for more than one.
    Each,
}

/// The elements that a command needs of the keys that it combines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadPattern {
    Whole,
    /// The members that all keys have.
    Intersection,
    /// The members that the first input has.
    Difference,
    /// The range of ZRANGESTORE, or the area of a geospatial search.
    Range,
}

/// Where a command's keys are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyLayout {
    /// At the row's positions.
    Fixed,
    /// At the row's positions, if it has any, and behind the argument with this index, which counts them.
    Counted(u8),
    /// Behind the first argument, which counts them. Each has a value behind it.
    CountedPairs,
    /// At the row's position, and behind the option STORE.
    StoreOption,
    /// In the first half of the arguments behind the option STREAMS.
    Streams,
}

/// The part of a row that describes its keys.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SeveralKeys {
    pub(crate) usage: KeyUsage,
    pub(crate) layout: KeyLayout,
    pub(crate) pattern: ReadPattern,
    pub(crate) in_transaction: Option<MultiHandler>,
}

/// The one-key handler of a command with [`KeyUsage::Atomic`].
pub(crate) fn needs_transaction(call: &mut Call<'_>) -> Result<(), Stop> {
    Err(format!("ERR {} does not run key by key", call.row.title()).into())
}

impl SeveralKeys {
    /// The handler of a command that only a transaction serves with these arguments.
    pub(crate) fn handler_in_transaction(
        &self,
        row: &Row,
        args: Args<'_>,
        positions: &[usize],
    ) -> Option<MultiHandler> {
        self.in_transaction.filter(|_| match self.usage {
            KeyUsage::Atomic => true,
            KeyUsage::Each => positions.len() > 1,
            KeyUsage::Move => !are_same(args, positions),
            KeyUsage::Combine | KeyUsage::FirstNonEmpty => sort::option_with_pattern(row, args).is_some(),
        })
    }

    /// The index of the first key among the arguments.
    pub(crate) fn first_key(&self, row: &Row) -> usize {
        match (row.keys, self.layout) {
            (Some(keys), _) => keys.first.into(),
            (None, KeyLayout::Counted(at)) => usize::from(at) + 1,
            (None, KeyLayout::CountedPairs) => 2,
            (None, KeyLayout::Streams) => usize::from(row.arity.unsigned_abs()) - 2,
            (None, _) => unreachable!("{} says where its keys are", row.name),
        }
    }

    /// The keys of a command whose arity was checked. The error is the reply.
    pub(crate) fn positions(&self, row: &Row, args: Args<'_>) -> Result<KeyPositions, String> {
        let mut positions: KeyPositions = row.key_positions(args.len()).collect();
        match self.layout {
            KeyLayout::Fixed => {}
            KeyLayout::Streams => match ReadOptions::parse(row, args) {
                Ok(options) => positions.extend(options.keys),
                Err(Stop::Error(text)) => return Err(text.into_owned()),
                Err(_) => unreachable!("the options need no key"),
            },
            KeyLayout::Counted(at) => {
                let first = usize::from(at) + 1;
                positions.extend(first..first + self.count(row, args[first - 1], args.len() - first)?);
            }
            KeyLayout::CountedPairs => {
                let count = parse_integer(args[1]).filter(|count| (1..=i32::MAX.into()).contains(count));
                let end = 2 + 2 * count.ok_or("ERR invalid numkeys value")? as usize;
                if end > args.len() {
                    return Err("ERR wrong number of key-value pairs".to_owned());
                }
                positions.extend((2..end).step_by(2));
            }
            KeyLayout::StoreOption if row.group == Group::Geo => positions.insert_many(0, geo::destination(row, args)),
            KeyLayout::StoreOption => positions.insert_many(0, destination(args)),
        }
        Ok(positions)
    }

    /// Parses the number of keys. Redis words its errors by family.
    fn count(&self, row: &Row, text: &[u8], available: usize) -> Result<usize, String> {
        let is_set = row.name.starts_with('s');
        let is_of_sorted_sets = self.usage == KeyUsage::Combine && !is_set;
        match parse_integer(text).map(|count| usize::try_from(count).unwrap_or(0)) {
            None if is_of_sorted_sets => Err(NOT_AN_INTEGER.to_owned()),
            Some(0) if is_of_sorted_sets => {
                Err(format!("ERR at least 1 input key is needed for '{}' command", row.name))
            }
            None | Some(0) => Err("ERR numkeys should be greater than 0".to_owned()),
            Some(count) if count <= available => Ok(count),
            Some(_) if is_set => Err("ERR Number of keys can't be greater than number of args".to_owned()),
            Some(_) => Err(SYNTAX_ERROR.to_owned()),
        }
    }
}

/// The index of SORT's destination.
fn destination(args: Args<'_>) -> Option<usize> {
    let (mut at, mut found) = (2, None);
    while at + 1 < args.len() {
        let is = |option: &str| args[at].eq_ignore_ascii_case(option.as_bytes());
        found = if is("STORE") { Some(at + 1) } else { found };
        at += if is("LIMIT") { 3 } else { 1 + usize::from(is("STORE") || is("BY") || is("GET")) };
    }
    found
}

/// Whether all keys of a command are the same.
pub(crate) fn are_same(args: Args<'_>, positions: &[usize]) -> bool {
    positions.iter().all(|at| args[*at] == args[positions[0]])
}

impl Call<'_> {
    /// The keys of a command on several keys.
    pub(crate) fn key_positions(&self) -> Result<KeyPositions, Stop> {
        Ok(self.row.several_keys().expect("the row has several keys").positions(self.row, self.args)?)
    }
}
