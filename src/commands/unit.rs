//! A unit: several commands on one key that run as one command. Transactions, WATCH and MSETNX are made of units.
//!
//! A unit is routed and queued like any single-key command. Only the node itself builds units; no client can send one.
//!
//! ```text
//! request   name │ key │ watch │ count, arguments │ count, arguments │ …
//! reply     [version, reply, reply, …]    or null: the key has another version    or one error for all commands
//! ```
//!
//! Invariant: a unit reads its key at most once and writes it at most once, so its changes are atomic.

use std::collections::BTreeMap;

use annulus_net::resp::{reader, writer};
use smallvec::SmallVec;

use super::Args;
use super::blocking::BEHIND_WAITERS;
use super::call::{Call, Stop};
use super::data::keys::QUIET_EXISTS;
use super::data::{Version, parse_integer};
use super::draft::{Source, watched_version};
use super::draft_tree::PackedWork;
use super::owned_args::OwnedArgs;
use super::several_keys::excerpt::{self, READ_EXCERPT, WITH_EXCERPTS};
use super::stream::read::LAST_ID;
use super::table::{self, Access, Command, Row, rows};
use crate::limits;

#[doc(hidden)]
pub use crate::compat::in_unit::*;

pub(super) static ROWS: &[Row] = rows! { Transactions:
    "exec-on-key" -3 (1 1 1) [WRITE] "1.2.0" => data(run, Access::Exact, "", "", "").nests(Command::Exec, access);
};

/// The argument `watch` is empty, or `TELL` to return the key's version, or `EXPECT` followed by the required version.
const TELL: u8 = b'?';
const EXPECT: u8 = b'=';
/// The index of the first command's name among the arguments.
pub(super) const FIRST_COMMAND_AT: usize = 4;

/// A unit being built on the client's core.
#[derive(Debug, Clone)]
pub struct Unit {
    /// The stored name of its key.
    pub name: Vec<u8>,
    /// Whether one of its commands may write.
    pub writes: bool,
    watch: Vec<u8>,
    commands: OwnedArgs,
    count: usize,
}

impl Unit {
    /// A unit without commands.
    pub fn new(name: Vec<u8>) -> Self {
        Self { name, writes: false, watch: Vec::new(), commands: OwnedArgs::default(), count: 0 }
    }

    /// Asks for the version that the key has before the commands.
    pub fn tell_version(&mut self) {
        self.watch = vec![TELL];
    }

    /// Lets the commands run only if the key has this version.
    pub fn expect_version(&mut self, version: &[u8]) {
        self.watch = [&[EXPECT], version].concat();
    }

    /// Adds a validated command on the key, and returns its index among the replies.
    pub fn push(&mut self, args: Args<'_>) -> usize {
        self.writes |= row_of(args).writes();
        self.commands.extend(&[args.len().to_string().as_bytes()]);
        self.commands.extend(args);
        self.count += 1;
        self.count - 1
    }

    /// The bytes of its key and its commands.
    pub(crate) fn bytes(&self) -> usize {
        self.name.len() + self.commands.bytes()
    }

    /// The unit as a command of the row [`table::unit`].
    pub fn arguments(&self) -> SmallVec<[&[u8]; 16]> {
        let head = [table::unit().name.as_bytes(), &self.name, &self.watch];
        let mut arguments = SmallVec::with_capacity(head.len() + self.commands.count());
        arguments.extend(head);
        arguments.extend((0..self.commands.count()).map(|index| self.commands.get(index)));
        arguments
    }
}

/// The reply of a unit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ran<'a> {
    /// The commands have run.
    Done {
        /// The key's version before them, if the unit asked for it.
        version: &'a [u8],
        /// One for each command.
        replies: SmallVec<[&'a [u8]; 2]>,
    },
    /// The key has another version than was expected: no command has run.
    Changed,
    /// This error reply stands for all commands.
    Failed(&'a [u8]),
}

impl<'a> Ran<'a> {
    /// The reply of the unit's last command, or the error for all; empty if the key had changed.
    pub(crate) fn last_reply(self) -> &'a [u8] {
        match self {
            Self::Done { replies, .. } => replies[replies.len() - 1],
            Self::Failed(error) => error,
            Self::Changed => b"",
        }
    }

    /// Parses a unit's reply.
    pub fn of(reply: &'a [u8]) -> Self {
        match reply.first() {
            Some(b'-') => Self::Failed(reply),
            Some(b'*') => {
                let items = reader::array_items(reply).expect("a unit writes a whole reply");
                let mut items = items.map(|item| reader::read_bulk(item).expect("a unit's reply has strings"));
                let version = items.next().expect("the version comes first");
                Self::Done { version, replies: items.collect() }
            }
            _ => Self::Changed,
        }
    }
}

fn row_of(args: Args<'_>) -> &'static Row {
    let mut rows = excerpt::ROWS.iter().chain(BEHIND_WAITERS).chain(LAST_ID).chain(QUIET_EXISTS);
    let internal = || rows.find(|row| row.name.as_bytes() == args[0]);
    table::resolve(args[0], args.get(1).copied()).ok().or_else(internal).expect("a unit has checked commands")
}

/// Whether a command on a collection, or each one in a unit, adds nothing.
pub(crate) fn only_removes_elements(row: &Row, args: Args<'_>) -> bool {
    let adds_nothing = |row: &Row| row.is_on_collection() && !row.has(table::flag::DENYOOM);
    adds_nothing(row) || row.command() == Some(Command::Exec) && commands(args).all(|(row, _)| adds_nothing(row))
}

/// Whether a command, or each one in a unit, reads a stream. It needs a Paxos round, and is never in doubt.
pub(crate) fn only_reads_stream(row: &Row, args: Args<'_>) -> bool {
    let reads = |row: &Row| row.group == table::Group::Stream && !row.writes();
    reads(row) || row.command() == Some(Command::Exec) && !watches(args) && commands(args).all(|(row, _)| reads(row))
}

/// Whether a command, or one in a unit, works on the elements of a collection.
#[inline(always)]
pub(crate) fn is_on_collection(row: &Row, args: Args<'_>) -> bool {
    row.is_on_collection()
        || row.command() == Some(Command::Exec) && commands(args).any(|(row, _)| row.is_on_collection())
}

/// Whether a command, or one in a unit, is a script that may write.
pub(crate) fn has_writing_script(row: &Row, args: Args<'_>) -> bool {
    let is_one = |row: &Row| row.route == table::Route::Script && !row.has(table::flag::READONLY);
    is_one(row) || row.command() == Some(Command::Exec) && commands(args).any(|(row, _)| is_one(row))
}

/// Whether a command is a transaction whose only writes are like EXPIRE and DEL, which a cart takes without a majority. It may
/// read no other type: GET and DEL of a string, or LRANGE and DEL, must deliver a value once.
pub(crate) fn only_expires_or_deletes(row: &Row, args: Args<'_>) -> bool {
    let is_allowed = |(row, args): (&Row, Args<'_>)| match row.access_class(args) {
        Some(Access::Read) => {
            matches!(row.group, table::Group::Hash | table::Group::Set)
                || matches!(row.name, "ttl" | "pttl" | "expiretime" | "pexpiretime" | "exists" | "touch" | "type")
        }
        Some(Access::Expiry | Access::Delete) => row.group != table::Group::String,
        _ => false,
    };
    row.command() == Some(Command::Exec) && !watches(args) && commands(args).all(is_allowed)
}

/// Whether a command is a unit that brings the values of other keys, to combine them.
pub(crate) fn has_excerpts(row: &Row, args: Args<'_>) -> bool {
    row.command() == Some(Command::Exec) && args.get(FIRST_COMMAND_AT) == Some(&WITH_EXCERPTS)
}

/// Whether a command is a unit that reads one input of a command on several keys, such as SUNIONSTORE or MSETNX.
pub(crate) fn reads_input(row: &Row, args: Args<'_>) -> bool {
    let is_input = |name: &&[u8]| *name == READ_EXCERPT || *name == QUIET_EXISTS[0].name.as_bytes();
    row.command() == Some(Command::Exec) && args.get(FIRST_COMMAND_AT).is_some_and(is_input)
}

/// The commands of a unit, each with its arguments.
pub(crate) fn commands(args: Args<'_>) -> impl Iterator<Item = (&'static Row, Args<'_>)> {
    let mut rest = &args[3..];
    std::iter::from_fn(move || {
        let (count, behind) = rest.split_first()?;
        let count = parse_integer(count).and_then(|count| usize::try_from(count).ok());
        let (args, behind) = behind.split_at(count.expect("a count stands before each command"));
        rest = behind;
        Some((row_of(args), args))
    })
}

/// Whether a unit returns or checks its key's version.
pub fn watches(args: Args<'_>) -> bool {
    !args[2].is_empty()
}

/// The version that a unit requires of its key.
pub(crate) fn expected_version<'a>(args: Args<'a>) -> Option<&'a [u8]> {
    args[2].strip_prefix(&[EXPECT])
}

/// The reply of a unit whose commands have run as a transaction.
pub(crate) fn reply_of(replies: &[Vec<u8>]) -> Vec<u8> {
    let mut out = Vec::new();
    writer::array_header(&mut out, 1 + replies.len());
    writer::bulk(&mut out, &[]);
    for reply in replies {
        writer::bulk(&mut out, reply);
    }
    out
}

/// Whether the reply of a unit has its key's version for later use.
pub fn tells_version(args: Args<'_>) -> bool {
    args[2] == [TELL]
}

/// The access class of a unit. One that only reads, or begins by replacing the value, is as available as GET, SET and
/// DEL are.
fn access(args: Args<'_>) -> Access {
    let classes = || commands(args).map(|(row, args)| row.access_class(args).expect("a unit has data commands"));
    match classes().next() {
        _ if watches(args) => Access::Exact,
        Some(first @ (Access::Overwrite | Access::Delete)) => first,
        _ if classes().all(|class| class == Access::Read) => Access::Read,
        _ if classes().any(|class| matches!(class, Access::Exact | Access::Overwrite)) => Access::Exact,
        _ if classes().any(|class| class == Access::Merge) => Access::Merge,
        _ => Access::Exact,
    }
}

fn run(call: &mut Call<'_>) -> Result<(), Stop> {
    let args = call.args;
    if matches!(args.get(FIRST_COMMAND_AT), Some(&(READ_EXCERPT | WITH_EXCERPTS))) {
        return run_step(call);
    }
    let version = if watches(args) { watched_version(&mut call.key, call.scope.now_ms)? } else { Version::new() };
    if expected_version(args).is_some_and(|expected| *expected != *version) {
        return call.reply.null();
    }
    writer::array_header(call.reply.out, 1 + commands(args).count());
    call.reply.bulk(&version)?;
    call.set_savepoint();
    let (start, random, mut failed) = (call.reply.out.len(), call.scope.collections.random, BTreeMap::new());
    while let Some((index, error)) = run_commands(call, &failed)? {
        if failed.len() == limits::UNIT_RESTARTS_MAX {
            let (most, text) = (failed.len(), "the key was not changed: send them outside a transaction");
            return Err(
                format!("ERR more than {most} scripts have failed after writing a large collection; {text}").into()
            );
        }
        call.roll_back();
        call.reply.out.truncate(start);
        call.scope.collections.random = random;
        failed.insert(index, error);
    }
    call.key.pack();
    Ok(())
}

/// Runs a step of a command on several keys: a read, or the command itself. The limits of a transaction do not apply.
fn run_step(call: &mut Call<'_>) -> Result<(), Stop> {
    let mut commands = commands(call.args);
    let (row, first) = commands.next().expect("a step has a command");
    call.run_nested(row, first)?;
    if let Some((row, args)) = commands.next() {
        let has_destination_changed = call.reply.out.len() > call.reply_start;
        if has_destination_changed {
            return Ok(());
        }
        excerpt::run_with(call, first, row, args)?;
    }
    let reply = call.reply.out.split_off(call.reply_start);
    call.reply.array(2)?;
    call.reply.bulk(&[])?;
    call.reply.bulk(&reply)
}

/// Runs a unit's commands, but for those that have `failed` with these replies. It ends at a script whose edits of a tree
/// must be undone, and returns its index and its reply.
fn run_commands(call: &mut Call<'_>, failed: &BTreeMap<usize, Vec<u8>>) -> Result<Option<(usize, Vec<u8>)>, Stop> {
    let mut result = Ok(None);
    let mut packed_work = PackedWork::default();
    for (index, (row, args)) in commands(call.args).enumerate() {
        packed_work.before_command(&mut call.key, args);
        let start = call.reply.out.len();
        if let Some(error) = failed.get(&index) {
            call.reply.out.extend_from_slice(error);
        } else if call.run_nested(row, args).is_err() {
            // The other commands go on, so that one fetch brings the pages of all.
            call.key.tree().ok_or(Stop::NotLoaded)?;
            result = Err(Stop::NotLoaded);
        }
        // As a string, so that routing need not parse a reply to find its end.
        let reply = call.reply.out.split_off(start);
        if std::mem::take(&mut call.scope.collections.has_failed_edits) {
            return result.and(Ok(Some((index, reply))));
        }
        call.reply.bulk(&reply)?;
        if let Err(error) = check_transaction_size(call) {
            return result.and(Err(error));
        }
    }
    result
}

/// Limits what a transaction has produced so far. Short commands can have long replies, and scripts make large edits.
fn check_transaction_size(call: &mut Call<'_>) -> Result<(), Stop> {
    let (what, most) = if call.reply.out.len() - call.reply_start > limits::UNIT_REPLY_BYTES_MAX {
        ("replies", limits::UNIT_REPLY_BYTES_MAX)
    } else if call.key.tree().is_some_and(|open| open.added_bytes() > limits::UNIT_ADDED_BYTES_MAX) {
        ("new elements", limits::UNIT_ADDED_BYTES_MAX)
    } else {
        return Ok(());
    };
    let advice = "the key was not changed: send smaller transactions";
    Err(format!("ERR the {what} for this key exceed {} MiB; {advice}", most >> 20).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unit_is_exact_if_a_write_may_follow_from_a_read() {
        let cases = [
            ("GET k;TTL k", Access::Read),
            ("SET k 1;EXPIRE k 5", Access::Overwrite),
            ("DEL k;INCR k", Access::Delete),
            ("GET k;DEL k", Access::Exact),
            ("SET k 1 NX", Access::Exact),
            ("INCR k;EXPIRE k 5", Access::Exact),
            ("EVAL x 1 k", Access::Exact),
            ("EVAL_RO x 1 k", Access::Read),
        ];
        for (text, expected) in cases {
            let mut unit = Unit::new(b"k".to_vec());
            for command in text.split(';') {
                unit.push(&command.split(' ').map(str::as_bytes).collect::<Vec<_>>());
            }
            assert_eq!(access(&unit.arguments()), expected, "{text}");
            unit.expect_version(b"");
            assert_eq!(access(&unit.arguments()), Access::Exact, "{text}, watched");
        }
    }
}
