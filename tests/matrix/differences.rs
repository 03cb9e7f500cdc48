//! The refusals that the manual documents and Redis does not have. A refused command must change nothing.

use annulus::commands::table::{Group, Route};
use support::resp::Reply;

use crate::cell::{Cell, Condition, Mode};
use crate::deployment::FULL_CORE_BYTES;
use crate::sizes::Shape;
use crate::wire::{Command, command, is_error};

/// The error of a case that is not served in the cell's mode: see `transactions.md`.
pub(crate) fn unserved(cell: &Cell) -> Option<&'static str> {
    let row = cell.case.row();
    match cell.mode {
        Mode::Multi if row.name.starts_with("dyn.") => Some("EXECABORT"),
        Mode::Script if row.name.starts_with("dyn.") || row.route == Route::Script => Some("not allowed from script"),
        _ => None,
    }
}

/// The error that a command must get.
pub(crate) fn required_refusal(cell: &Cell, command: &Command) -> Option<&'static str> {
    let is_too_long = command.iter().any(|argument| argument.len() > cell.settings.argument_bytes());
    if is_too_long { Some("ERR string exceeds maximum allowed size") } else { unserved(cell) }
}

/// Whether a reply names a limit that the command reaches: see `large-collections.md` and `operations.md`.
pub(crate) fn is_at_limit(cell: &Cell, shape: Shape, command: &Command, reply: &Reply) -> bool {
    if is_error(reply, "The reply of the script is larger") {
        // A script returns the replies of all its commands. With their framing, 60 MiB of values can exceed 64 MiB.
        let is_large_key = |word: &&str| word.starts_with('@') && *word != "@none" && !word.starts_with("@small");
        let keys = cell.case.text.split(' ').filter(is_large_key).count();
        return cell.mode == Mode::Script && cell.case.is_linear && shape.commands * keys * shape.bytes() > 60 << 20;
    }
    if is_error(reply, "ERR not enough memory") {
        // A script gets a quarter of its core's memory, of which earlier scripts may have left an eighth in use. Each
        // nested array is a Lua table, which takes about 224 bytes.
        let nests_members =
            cell.case.is_linear && cell.case.row().group == Group::Geo && cell.case.text.contains("WITH");
        let has_little_memory = cell.mode == Mode::Script && cell.condition == Condition::Full;
        return has_little_memory && nests_members && shape.commands * shape.count * 224 >= FULL_CORE_BYTES / 4 * 7 / 8;
    }
    if is_error(reply, "the product of the lengths") {
        return shape.bytes() * Shape::SMALL.bytes() > 1 << 25;
    }
    let sent_bytes: usize = command.iter().map(|argument| argument.len() + 16).sum();
    // A field that expires is written with its value and its expiry, and again in the index.
    let sets_expiries = cell.case.text.contains(" FIELDS ");
    let sent_bytes = sent_bytes + usize::from(sets_expiries) * 8 * command.len();
    let copies = if matches!(cell.case.row().group, Group::SortedSet | Group::Geo) || sets_expiries { 2 } else { 1 };
    let bytes_max = cell.settings.argument_bytes();
    let limits = [
        ("OOM command not allowed", cell.condition == Condition::Full),
        ("one write adds at most", copies * sent_bytes > bytes_max),
        ("ERR this write of the hash", sets_expiries && copies * sent_bytes > bytes_max),
        ("ERR this write of the", cell.case.text.contains("STORE") && shape.bytes() > bytes_max),
    ];
    cell.case.may_grow() && limits.iter().any(|(text, is_reached)| *is_reached && is_error(reply, text))
}

/// MSET is atomic for each key. A full node overwrites the keys that it has, and refuses the others. If the reply says so,
/// this returns commands with the same effect.
pub(crate) fn partial_effect(cell: &Cell, command: &Command, reply: &Reply) -> Option<Vec<Command>> {
    let is_partial = cell.condition == Condition::Full && command[0] == b"MSET" && is_error(reply, "Refused with: OOM");
    is_partial.then(|| command[1..].chunks(2).map(|pair| command!["SET", pair[0], pair[1], "XX"]).collect())
}
