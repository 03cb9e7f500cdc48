//! Estimates the memory that a request takes until its reply: its copies, and the edits and the parts that are made of its
//! arguments. The estimate follows from the command's table row, so a new command needs no code for it.
//!
//! The stored values that a command reads, and its reply, are not known yet. They take working memory.
//!
//! `tests/matrix/largest.rs` compares the estimate with the heap's growth, for every command.

use super::Args;
use super::table::{Group, Route, Row, flag};

/// The copies of a request in its input buffer, on the way to its key's core, and in the executor's queue.
const REQUEST_COPIES: usize = 3;
/// The copies of a value that is written, with those in edits, its record, the log's buffers and the messages to the replicas.
pub(crate) const VALUE_COPIES: usize = 8;
/// The elements that a write names are also in its undo log.
const EDIT_COPIES: usize = REQUEST_COPIES + 1;
const ARGUMENT_BYTES: usize = 128;
/// A command that holds all its keys at once takes so much for each, and so many copies of its name.
const KEY_BYTES: usize = 1 << 10;
const NAME_COPIES: usize = 12;
/// MGET and its relatives stay in one buffer, from which a window of their keys is sent at a time.
const WINDOWED_COPIES: usize = 2;
const WINDOWED_ARGUMENT_BYTES: usize = 32;

/// Whether a command may store its arguments in its only key. A HyperLogLog keeps only some bits of them.
fn stores_arguments(row: &Row) -> bool {
    matches!(row.route, Route::OneKey | Route::Protocol) && row.has(flag::DENYOOM) && row.group != Group::Hyperloglog
}

/// Whether a command changes a collection, whose elements its arguments may name.
fn edits_elements(row: &Row) -> bool {
    let has_elements = matches!(row.group, Group::Hash | Group::List | Group::Set | Group::SortedSet | Group::Stream);
    has_elements && row.route == Route::OneKey && row.writes()
}

/// The estimate for a request that was not checked yet. A write that would add more than `written_bytes_max` is refused before it
/// copies them.
pub(crate) fn estimate(row: &Row, args: Args<'_>, written_bytes_max: usize) -> usize {
    let length: usize = args.iter().map(|argument| argument.len()).sum();
    if let Route::Gather(_) = row.route {
        return WINDOWED_COPIES * length + WINDOWED_ARGUMENT_BYTES * args.len();
    }
    let copies = if edits_elements(row) { EDIT_COPIES } else { REQUEST_COPIES };
    let mut bytes = copies * length;
    if stores_arguments(row) {
        bytes += (VALUE_COPIES - copies) * length.min(written_bytes_max);
    } else if row.check_arity(args.len()) {
        for (at, _) in row.key_accesses(args) {
            bytes += KEY_BYTES + (NAME_COPIES - REQUEST_COPIES) * args[at].len();
        }
    }
    bytes + ARGUMENT_BYTES * args.len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::table;

    #[test]
    fn bulk_writes_that_users_send_fit_into_the_least_memory_of_a_command() {
        let fits = |name: &[u8], count: usize, bytes: usize| {
            let element = vec![b'x'; bytes];
            let mut args = vec![&element[..]; count];
            args[0] = name;
            estimate(table::lookup(name).unwrap(), &args, 17 << 20) <= 192 << 20
        };
        assert!(fits(b"sadd", 1_000_000, 7) && fits(b"rpush", 100_000, 160) && fits(b"pfadd", 500_000, 36));
        assert!(fits(b"mset", 1 << 20, 60) && fits(b"sunion", 140_000, 16));
        assert!(fits(b"hdel", 1_000_000, 16));
        assert!(!fits(b"sunion", 1 << 20, 16) && !fits(b"hdel", 4, 14 << 20));
    }
}
