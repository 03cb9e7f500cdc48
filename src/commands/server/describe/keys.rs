//! COMMAND GETKEYS and GETKEYSANDFLAGS: the keys of a full command, and how it accesses them. Cluster clients send
//! these for commands that they do not know. For a refused command they get its keys, or the reason for the refusal.

use annulus_net::resp::Protocol;
use annulus_net::resp::writer as write;

use super::statuses;
use crate::commands::Args;
use crate::commands::table::{self, Row, access};

/// Answers COMMAND GETKEYS; the arguments are the full command's.
pub(super) fn keys(out: &mut Vec<u8>, args: Args<'_>) {
    let Some(row) = row_with_keys(out, args) else { return };
    let keys = sorted_keys(row, args);
    write::array_header(out, keys.len());
    keys.into_iter().for_each(|(at, _)| write::bulk(out, args[at]));
}

/// Answers COMMAND GETKEYSANDFLAGS; the arguments are the full command's.
pub(super) fn keys_and_flags(out: &mut Vec<u8>, protocol: Protocol, args: Args<'_>) {
    let Some(row) = row_with_keys(out, args) else { return };
    let keys = sorted_keys(row, args);
    write::array_header(out, keys.len());
    for (at, access) in keys {
        write::array_header(out, 2);
        write::bulk(out, args[at]);
        statuses(out, protocol, table::names(access, access::NAMES));
    }
}

fn sorted_keys(row: &Row, args: Args<'_>) -> Vec<(usize, u32)> {
    let mut keys = row.key_accesses(args).into_vec();
    keys.sort_unstable();
    keys
}

/// The row of a command that has keys. Otherwise writes the error reply.
fn row_with_keys(out: &mut Vec<u8>, args: Args<'_>) -> Option<&'static Row> {
    match args.first().and_then(|name| table::resolve(name, args.get(1).copied()).ok()) {
        None => write::error(out, "ERR Invalid command specified"),
        Some(row) if row.keys.is_none() && row.command().is_none() => table::refused(out, row),
        Some(row) if row.key_argument().is_none() && row.keys.is_none() || row.access == access::NOT_KEY => {
            write::error(out, "ERR The command has no key arguments")
        }
        Some(row) if !row.check_arity(args.len()) => {
            write::error(out, "ERR Invalid number of arguments specified for command")
        }
        Some(row) => return Some(row),
    }
    None
}
