//! COMMAND GETKEYS and GETKEYSANDFLAGS: the keys of a full command, and how it accesses them. Cluster clients send
//! these for commands that they do not know. For a refused command they get its keys, or the reason for the refusal.

use annulus_net::resp::Protocol;
use annulus_net::resp::writer as write;

use super::statuses;
use crate::commands::table::{self, Command, Route, Row, access};
use crate::commands::{Args, scripts};

/// Answers COMMAND GETKEYS; the arguments are the full command's.
pub(super) fn keys(out: &mut Vec<u8>, args: Args<'_>) {
    match row_with_keys(args) {
        Err(error) => out.extend_from_slice(&error),
        Ok(row) => {
            let positions = positions(row, args);
            write::array_header(out, positions.len());
            positions.for_each(|at| write::bulk(out, args[at]));
        }
    }
}

/// Answers COMMAND GETKEYSANDFLAGS; the arguments are the full command's.
pub(super) fn keys_and_flags(out: &mut Vec<u8>, protocol: Protocol, args: Args<'_>) {
    match row_with_keys(args) {
        Err(error) => out.extend_from_slice(&error),
        Ok(row) => {
            let positions = positions(row, args);
            let access = access_of(row, args);
            write::array_header(out, positions.len());
            for at in positions {
                write::array_header(out, 2);
                write::bulk(out, args[at]);
                statuses(out, protocol, table::names(access, access::NAMES));
            }
        }
    }
}

fn positions(row: &Row, args: Args<'_>) -> std::iter::StepBy<std::ops::Range<usize>> {
    if row.route != Route::Script {
        return row.key_positions(args.len());
    }
    let declared = scripts::declared_keys(args).map_or(0, <[_]>::len);
    (scripts::KEY_ARGUMENT..scripts::KEY_ARGUMENT + declared).step_by(1)
}

/// The error is the reply.
fn row_with_keys(args: Args<'_>) -> Result<&'static Row, Vec<u8>> {
    let error = |text: &str| {
        let mut reply = Vec::new();
        write::error(&mut reply, text);
        reply
    };
    let row = args.first().and_then(|name| table::resolve(name, args.get(1).copied()).ok());
    let row = row.ok_or_else(|| error("ERR Invalid command specified"))?;
    if row.keys.is_none() && row.command().is_none() {
        let mut reply = Vec::new();
        table::refused(&mut reply, row);
        return Err(reply);
    }
    if row.keys.is_none() && row.route != Route::Script || row.access == access::NOT_KEY {
        return Err(error("ERR The command has no key arguments"));
    }
    if !row.check_arity(args.len()) {
        return Err(error("ERR Invalid number of arguments specified for command"));
    }
    Ok(row)
}

/// A command's key access flags. Only those of SET depend on an option.
fn access_of(row: &Row, args: Args<'_>) -> u32 {
    if row.command() != Some(Command::Set) {
        return row.access;
    }
    let reads = args.iter().skip(3).any(|option| option.eq_ignore_ascii_case(b"GET"));
    if reads { access::RW | access::ACCESS | access::UPDATE } else { access::OW | access::UPDATE }
}
