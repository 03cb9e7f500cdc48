//! COMMAND GETKEYS and GETKEYSANDFLAGS: the keys of a full command, and how it accesses them. Cluster clients send
//! these for commands that they do not know. For a refused command they get its keys, or the reason for the refusal.

use annulus_net::resp::Protocol;
use annulus_net::resp::writer as write;

use super::statuses;
use crate::commands::several_keys::KeyPositions;
use crate::commands::table::{self, Command, Route, Row, access};
use crate::commands::{Args, scripts};

/// Answers COMMAND GETKEYS; the arguments are the full command's.
pub(super) fn keys(out: &mut Vec<u8>, args: Args<'_>) {
    let Some(row) = row_with_keys(out, args) else { return };
    let positions = positions(row, args);
    write::array_header(out, positions.len());
    positions.for_each(|at| write::bulk(out, args[at]));
}

/// Answers COMMAND GETKEYSANDFLAGS; the arguments are the full command's.
pub(super) fn keys_and_flags(out: &mut Vec<u8>, protocol: Protocol, args: Args<'_>) {
    let Some(row) = row_with_keys(out, args) else { return };
    let positions = positions(row, args);
    let access = access_of(row, args);
    write::array_header(out, positions.len());
    for at in positions {
        write::array_header(out, 2);
        write::bulk(out, args[at]);
        statuses(out, protocol, table::names(access, access::NAMES));
    }
}

fn positions(row: &Row, args: Args<'_>) -> impl ExactSizeIterator<Item = usize> {
    if row.route != Route::Script {
        let mut positions = row.keys_in(args).unwrap_or_default();
        positions.sort_unstable();
        return positions.into_iter();
    }
    let declared = scripts::declared_keys(args).map_or(0, <[_]>::len);
    (scripts::KEY_ARGUMENT..scripts::KEY_ARGUMENT + declared).collect::<KeyPositions>().into_iter()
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

/// A command's key access flags. Only those of SET depend on an option.
fn access_of(row: &Row, args: Args<'_>) -> u32 {
    if row.command() != Some(Command::Set) {
        return row.access;
    }
    let reads = args.iter().skip(3).any(|option| option.eq_ignore_ascii_case(b"GET"));
    if reads { access::RW | access::ACCESS | access::UPDATE } else { access::OW | access::UPDATE }
}
