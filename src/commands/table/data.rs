//! The part of a row that makes it a data command: its handler and its access class.
//!
//! The access class decides how a cluster runs the command, and which guarantee the manual prints for it.

use annulus_object::mutation::{Mutation, mutated};

use super::{Group, Promise, Row};
use crate::commands::Args;
use crate::commands::call::Handler;
use crate::commands::several_keys::SeveralKeys;

/// How a data command uses its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// Only reads: a quorum read.
    Read,
    /// Writes without reading: a quorum write.
    Overwrite,
    /// Deletes. A CASPaxos round while a majority answers, else a quorum read and a quorum write.
    Delete,
    /// Sets or keeps an expiry. It runs as `Delete` does, because session stores need it while nodes are down.
    Expiry,
    /// Adds or removes elements of a hash or a set. It runs as `Exact` does, unless its keyspace has `conflicts merge`.
    Merge,
    /// Writes depending on what it reads: a CASPaxos round, refused without a majority. So is a read of a stream.
    Exact,
}

impl Access {
    pub(super) const fn promise(self) -> Promise {
        match self {
            Self::Read => Promise::Read,
            Self::Overwrite => Promise::Overwrite,
            Self::Delete => Promise::Delete,
            Self::Expiry => Promise::Expiry,
            Self::Merge => Promise::Merge,
            Self::Exact => Promise::Exact,
        }
    }
}

/// Options, any of which gives a command this access class.
pub(crate) type OptionAccess = (&'static [&'static str], Access);

/// The length to which a command pads its string; `None` if its arguments are invalid.
pub(crate) type PaddedBytes = fn(Args<'_>) -> Option<usize>;

/// A data command's handler and access class.
#[derive(Debug)]
pub(crate) struct DataCommand {
    pub(crate) handler: Handler,
    /// The access class without options.
    pub(crate) access: Access,
    /// The first entry that matches counts.
    pub(super) options: &'static [OptionAccess],
    /// Computes the access class instead, for a command that contains other commands.
    pub(super) classify: Option<fn(Args<'_>) -> Access>,
    /// For a command that pads a string up to an offset: see [`Row::padded_bytes`].
    pub(super) padded_bytes: Option<PaddedBytes>,
    /// For the route [`super::Route::SeveralKeys`].
    pub(crate) several: Option<SeveralKeys>,
}

impl Row {
    /// The access class of a data command with these arity-checked arguments; `None` for other commands.
    #[inline(always)]
    pub(crate) fn access_class(&self, args: Args<'_>) -> Option<Access> {
        let command = self.data.as_ref()?;
        let has_no_option = command.options.is_empty() || args.len() <= usize::from(self.arity.unsigned_abs());
        if command.classify.is_none() && has_no_option && !mutated(Mutation::StreamQuorumRead) {
            return Some(command.access);
        }
        Some(self.access_by_arguments(command, args))
    }

    /// Whether a short command may make a long value, as SETRANGE does.
    #[inline(always)]
    pub(crate) fn pads(&self) -> bool {
        self.data.as_ref().is_some_and(|command| command.padded_bytes.is_some())
    }

    /// The length that such a command gives a shorter string. It is 0 for other commands, and for one that will get an error.
    pub(crate) fn padded_bytes(&self, args: Args<'_>, value_bytes_max: usize) -> usize {
        let bytes = self.data.as_ref().and_then(|command| command.padded_bytes?(args));
        bytes.filter(|bytes| *bytes <= value_bytes_max).unwrap_or(0)
    }

    fn access_by_arguments(&self, command: &DataCommand, args: Args<'_>) -> Access {
        match command.classify {
            _ if mutated(Mutation::StreamQuorumRead) && self.group == Group::Stream && !self.writes() => Access::Read,
            Some(classify) => classify(args),
            None => self.deciding_option(args).map_or(command.access, |(_, access)| access),
        }
    }

    /// The option among the arguments that changes the command's access class, and that class.
    #[inline]
    pub(crate) fn deciding_option(&self, args: Args<'_>) -> Option<(&'static str, Access)> {
        let given = args.get(usize::from(self.arity.unsigned_abs())..).filter(|given| !given.is_empty())?;
        let is_given = |name: &&&str| given.iter().any(|option| option.eq_ignore_ascii_case(name.as_bytes()));
        let mut options = self.data.as_ref()?.options.iter();
        options.find_map(|(names, access)| Some((*names.iter().find(is_given)?, *access)))
    }

    /// The options that change the command's guarantee, as text for the manual, each with that guarantee.
    pub fn promises_by_option(&self) -> impl Iterator<Item = (String, Promise)> {
        let derived = self.data.iter().flat_map(|command| command.options);
        let derived = derived.map(|(names, access)| (alternatives(names), access.promise()));
        derived.chain(self.promise_with.iter().map(|(option, promise)| ((*option).to_owned(), *promise)))
    }
}

/// `A`, `A or B`, `A, B or C`.
fn alternatives(names: &[&str]) -> String {
    match names {
        [others @ .., last] if !others.is_empty() => format!("{} or {last}", others.join(", ")),
        _ => names.concat(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::table;

    #[test]
    fn options_change_the_access_class() {
        let cases = [
            ("GET k", Access::Read),
            ("SET k v", Access::Overwrite),
            ("SET k nx", Access::Overwrite),
            ("SET k v EX 5", Access::Overwrite),
            ("SET k v nx", Access::Exact),
            ("SET k v PX 5 XX", Access::Exact),
            ("SET k v KEEPTTL", Access::Expiry),
            ("SET k v KEEPTTL get", Access::Exact),
            ("GETEX k", Access::Read),
            ("GETEX k PERSIST", Access::Expiry),
            ("INCR k", Access::Exact),
            ("DEL k", Access::Delete),
        ];
        for (text, expected) in cases {
            let args: Vec<&[u8]> = text.split(' ').map(str::as_bytes).collect();
            assert_eq!(table::lookup(args[0]).unwrap().access_class(&args), Some(expected), "{text}");
        }
    }

    #[test]
    fn a_command_with_an_offset_tells_the_length_of_its_value() {
        let cases = [
            ("SETRANGE k 500 abc", 503),
            ("SETRANGE k 1000 a", 0),
            ("SETRANGE k -1 a", 0),
            ("SETBIT k 800 1", 101),
            ("BITFIELD k GET u8 #900 INCRBY u16 #10 1 SET u8 0 1", 22),
            ("BITFIELD k SET u8", 0),
            ("APPEND k abc", 0),
        ];
        for (text, bytes) in cases {
            let args: Vec<&[u8]> = text.split(' ').map(str::as_bytes).collect();
            assert_eq!(table::lookup(args[0]).unwrap().padded_bytes(&args, 1000), bytes, "{text}");
        }
    }

    #[test]
    fn only_commands_that_may_write_have_a_writing_access_class() {
        for row in table::all().flat_map(|row| std::iter::once(row).chain(row.subcommands)) {
            let Some(command) = &row.data else { continue };
            if row.group == Group::Stream && !row.writes() {
                continue;
            }
            assert_eq!(command.access != Access::Read || !command.options.is_empty(), row.writes(), "{}", row.name);
        }
    }
}
