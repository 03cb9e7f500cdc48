//! Validates the commands that a core runs for other nodes: only some are allowed, and they must be well-formed.
//!
//! Invariant: a command that passes these checks triggers no assertion when it runs.

use std::ops::Range;

use annulus_net::limits::Limits;
use annulus_net::resp::{Parsed, Parser};
use smallvec::SmallVec;

use super::step_end;
use crate::commands::table::{self, Command, Route, Row};
use crate::commands::{Args, scan_options, survey};
use crate::limits;
use crate::node::slot;
use crate::node::view::coverage::{CursorForm, PartitionSet, Position};
use crate::shard::routing::mesh::RequestFlags;

/// A parser for commands from other nodes. Only published messages may use its full size limit.
pub fn parser() -> Parser {
    Parser::new(Limits {
        arguments_max: limits::REMOTE_ARGUMENTS_MAX,
        bulk_bytes_max: annulus_net::limits::BULK_BYTES_CEILING,
        ..PEER
    })
}

const NOT_HERE: &str = "NOQUORUM another node asked for partitions that this core does not have: send it again";

const PEER: Limits = Limits {
    unauthenticated_arguments_max: 1,
    unauthenticated_bulk_bytes_max: 1,
    inline_bytes_max: 64,
    ..Limits::PRODUCTION
};

/// A parsed command from another node.
#[derive(Debug)]
pub struct Part<'a> {
    /// Its row in the command table.
    pub row: &'static Row,
    /// Its arguments, its name first.
    pub args: SmallVec<[&'a [u8]; 8]>,
}

/// Checks a command for a core that has the partitions `owned` of `partitions`. The error is for the node that sent it.
pub fn check<'a>(
    parser: &mut Parser,
    (flags, command): (RequestFlags, &'a [u8]),
    owned: Range<u32>,
    partitions: u32,
) -> Result<Part<'a>, &'static str> {
    let parsed = parser.parse(command, true);
    if !matches!(parsed, Ok(Parsed::Command { consumed }) if consumed == command.len()) {
        parser.reset();
        return Err("ERR another node sent a malformed command");
    }
    let args: SmallVec<[&[u8]; 8]> = match parser.arguments_in(command) {
        Some(args) => args.collect(),
        None => return Err("ERR another node sent an inline command"),
    };
    let name = *args.first().ok_or("ERR another node sent an empty command")?;
    let report = survey::report_row();
    if name == report.name.as_bytes() && report.check_arity(args.len()) {
        // Its part checks its own arguments.
        return Ok(Part { row: report, args });
    }
    let row = table::resolve(name, args.get(1).copied()).map_err(|_| "ERR another node sent an unknown command")?;
    let is_listing = matches!(row.command(), Some(Command::DbSize | Command::RandomKey | Command::Keys));
    if is_listing && row.check_arity(args.len() - 1) {
        let named = PartitionSet::decode(args[args.len() - 1]).ok_or("ERR another node sent malformed partitions")?;
        if !named.iter().all(|partition| owned.contains(&partition.into())) {
            return Err(NOT_HERE);
        }
    } else if row.command() == Some(Command::Publish) && args.len() == 4 {
        // The last argument is the id of a keyspace event.
    } else if !row.check_arity(args.len()) {
        return Err("ERR another node sent a command with a wrong number of arguments");
    }
    if row.route != Route::Messages && command.len() > 2 * limits::REMOTE_COMMAND_BYTES_MAX {
        return Err("ERR another node sent a command that is too long");
    }
    check_arguments(row, &args, flags.partition(), (owned, partitions))?;
    Ok(Part { row, args })
}

fn check_arguments(
    row: &'static Row,
    args: Args<'_>,
    partition: u16,
    (owned, partitions): (Range<u32>, u32),
) -> Result<(), &'static str> {
    match row.command() {
        Some(Command::DbSize | Command::RandomKey | Command::Keys | Command::Publish | Command::SPublish) => Ok(()),
        // Its part checks its own arguments.
        Some(Command::DynRange | Command::DynBackupKeys | Command::DynBackupVersions) => Ok(()),
        // The probe of flow control.
        Some(Command::Ping) => Ok(()),
        Some(Command::Scan) => {
            let options = scan_options::parse(args)?;
            let from =
                Position::from_cursor(options.cursor, partitions, CursorForm::Peer).ok_or("ERR invalid cursor")?;
            let end = step_end(partition).ok_or("ERR another node sent a SCAN without an end")?;
            let is_here = owned.contains(&from.partition) && from.partition < end && end <= owned.end;
            if is_here { Ok(()) } else { Err(NOT_HERE) }
        }
        Some(Command::ClusterCountKeysInSlot | Command::ClusterGetKeysInSlot) => {
            let of_slot = slot::partition(slot::parse(args[2])?, partitions);
            let is_here = of_slot == partition && owned.contains(&u32::from(partition));
            if is_here { Ok(()) } else { Err("ERR another node asked for a slot that this core does not have") }
        }
        _ => Err("ERR another node sent a command that nodes do not run for each other"),
    }
}
