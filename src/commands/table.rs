//! Every command of Redis 8.8 and Valkey 9.1, one row each: served, or refused with the reason and what to use instead;
//! and our own, whose names begin with `dyn.`.
//!
//! The row of a data command is its only declaration, and stands beside its handler in the file of its family. The code
//! of other commands matches on [`Command`]. The rows are constants; nothing is built when a node starts.
//!
//! Invariant: names are lower case and unique, and a row that is served has a syntax that can be
//! described and a route that agrees with its keys (checked by the tests beside it).

mod admin;
pub(super) mod build;
mod cluster;
mod command;
mod connection;
mod data;
mod dynamo;
mod errors;
mod generic;
mod key_access;
mod lookup;
mod messaging;
mod promise;
mod readme;
pub mod refusals;
mod server;
#[cfg(test)]
mod tests;
mod unsupported;

use super::several_keys::{KeyPositions, SeveralKeys};
pub(super) use build::rows;
pub use command::Command;
pub(crate) use data::Access;
pub use errors::{refuse, refused, unknown_command, unknown_subcommand, wrong_arity};
pub use lookup::lookup;
pub use promise::{Promise, Terms};
pub use readme::{check_readme, manual_tables, markdown};
pub use refusals::Refusal;

/// The rows by file, in the order in which COMMAND lists them.
static ROWS: &[&[Row]] = &[
    super::strings::ROWS,
    super::changes::ROWS,
    super::keys::ROWS,
    super::expiry::ROWS,
    super::dump::ROWS,
    super::backup::ROWS,
    generic::ROWS,
    connection::ROWS,
    server::ROWS,
    cluster::ROWS,
    admin::ROWS,
    dynamo::KEYS,
    dynamo::CONNECTION,
    super::salvage::ROWS,
    super::list::ROWS,
    super::hash::ROWS,
    super::hash::expiry::ROWS,
    super::set::ROWS,
    super::sorted_set::ROWS,
    super::sort::ROWS,
    super::keys::COPY_ROWS,
    super::stream::ROWS,
    super::bitmap::ROWS,
    super::hyperloglog::ROWS,
    super::data::geo::ROWS,
    messaging::MESSAGING,
    messaging::TRANSACTION,
    messaging::SCRIPTING,
    unsupported::TYPES,
    unsupported::STRING,
    unsupported::STREAM,
    unsupported::SERVER,
];

/// A command's declaration, for clients and for routing.
#[derive(Debug)]
pub struct Row {
    /// Lower case; a subcommand's has its container in front: `client|id`.
    pub name: &'static str,
    /// Number of arguments with the name; negative: at least so many.
    pub arity: i8,
    /// Bits of [`flag`].
    pub flags: u32,
    /// Its key positions; `None` if it has no keys, or if they depend on the arguments.
    pub keys: Option<Keys>,
    /// Which cores answer it. `Session` for a refused one.
    pub route: Route,
    /// Served, or why not.
    pub service: Service,
    /// The handler and the access class of a data command.
    pub(crate) data: Option<data::DataCommand>,
    /// Redis' group of commands.
    pub group: Group,
    /// The Redis version that introduced it, or the Annulus version for our own commands.
    pub since: &'static str,
    /// Bits of [`category`] that do not follow from the flags.
    own_categories: u32,
    /// Bits of [`access`]. This and the following fields apply to served rows only.
    pub access: u32,
    /// Redis' hints for routing clients.
    pub tips: &'static [&'static str],
    /// The arguments in the notation of Redis' manual: `key [key ...]`, `[EX seconds | KEEPTTL]`.
    pub syntax: &'static str,
    /// Cost of one execution.
    pub complexity: &'static str,
    /// One sentence.
    pub summary: &'static str,
    /// A data command's guarantee under concurrent writes, a network partition and a retry.
    pub promise: Option<Promise>,
    /// Options that give a DYN command another guarantee. See [`Row::promises_by_option`].
    pub promise_with: &'static [(&'static str, Promise)],
    /// The Redis version that deprecated it, and the replacement.
    pub deprecated: Option<(&'static str, &'static str)>,
    /// Rows of a container's subcommands.
    pub subcommands: &'static [Row],
}

/// Positions of a command's keys among its arguments; the name is at 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keys {
    /// The first key.
    pub first: u8,
    /// The last key; negative counts from the end, −1 being the last argument.
    pub last: i8,
    /// From one key to the next.
    pub step: u8,
}

/// Whether a command is served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    /// Served as this command.
    Served(Command),
    /// Refused for this reason.
    Refused(Refusal),
}

/// Where a command runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// On the connection's own core.
    Session,
    /// On the core of its only key, at `keys.first`.
    OneKey,
    /// On the core of its only key, at `keys.first`, always through the replication protocol.
    Protocol,
    /// On the core of the slot that argument 2 names.
    Slot,
    /// Its keys are scattered to their cores and the replies gathered.
    Gather(Gather),
    /// On every core, the replies gathered.
    EveryCore(Gather),
    /// On the core of the partition that the cursor names.
    Cursor,
    /// On the cores of one replica of each partition that a range of keys includes.
    Range,
    /// Pub/sub: on the connection's own core, and on the cores of a message's subscribers.
    Messages,
    /// In rounds, each on the cores of some keys.
    Rounds,
    /// On the core of the key that its arguments declare; without one, on the connection's own core.
    Script,
    /// With the interpreter of the connection's own core.
    Scripts,
    /// As `OneKey` if all its keys are the same and it does not block; else in rounds.
    SeveralKeys,
    /// On the core that has a partition, on the node that argument 2 names.
    Replica,
    /// On the cores that a survey asks.
    Report,
}

impl Route {
    /// Whether a command on this route, or each of its parts, has one key.
    pub fn is_on_keys(self) -> bool {
        matches!(self, Self::OneKey | Self::Protocol | Self::Gather(_))
    }
}

/// How the replies of several cores are merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gather {
    /// Integers are added.
    Sum,
    /// OK when all are OK, else the first error.
    AllOk,
    /// Elements are placed in the order of their keys.
    Positions,
    /// Arrays are appended.
    Concat,
    /// Bulk strings are appended to one.
    Text,
    /// One part's reply that is not null, any of them.
    AnyKey,
    /// As `AnyKey`; when all are null, this error.
    AnyOr(&'static str),
    /// Arrays of arrays whose first element is an integer: those with the largest, as many as this.
    Newest(u32),
    /// Arrays of keys are merged in byte order.
    Sorted {
        /// The first so many are kept.
        count: u32,
        /// The greatest comes first.
        is_reverse: bool,
    },
}

/// Redis' groups of commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names say it")]
pub enum Group {
    Bitmap,
    Cluster,
    Connection,
    Generic,
    Geo,
    Hash,
    Hyperloglog,
    List,
    Pubsub,
    Scripting,
    Server,
    Set,
    SortedSet,
    Stream,
    String,
    Transactions,
}

impl Group {
    /// As COMMAND DOCS writes it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Bitmap => "bitmap",
            Self::Cluster => "cluster",
            Self::Connection => "connection",
            Self::Generic => "generic",
            Self::Geo => "geo",
            Self::Hash => "hash",
            Self::Hyperloglog => "hyperloglog",
            Self::List => "list",
            Self::Pubsub => "pubsub",
            Self::Scripting => "scripting",
            Self::Server => "server",
            Self::Set => "set",
            Self::SortedSet => "sorted-set",
            Self::Stream => "stream",
            Self::String => "string",
            Self::Transactions => "transactions",
        }
    }
}

/// Numbered bits, and their names in the order of the bits.
macro_rules! bits {
    ($names:ident: $($bit:ident = $text:literal),* $(,)?) => {
        bits!(@number 0u32, $($bit)*);
        /// Names by bit number.
        pub static $names: &[&str] = &[$($text),*];
    };
    (@number $number:expr, $bit:ident $($rest:ident)*) => {
        #[allow(missing_docs, reason = "Redis' own names")]
        pub const $bit: u32 = 1 << ($number);
        bits!(@number $number + 1, $($rest)*);
    };
    (@number $number:expr,) => {};
}

/// Command flags, numbered in the order in which COMMAND lists them.
pub mod flag {
    bits! { NAMES:
        WRITE = "write", READONLY = "readonly", DENYOOM = "denyoom", ADMIN = "admin", PUBSUB = "pubsub",
        NOSCRIPT = "noscript", BLOCKING = "blocking", LOADING = "loading", STALE = "stale",
        SKIP_MONITOR = "skip_monitor", SKIP_SLOWLOG = "skip_slowlog", ASKING = "asking", FAST = "fast",
        NO_AUTH = "no_auth", NO_MANDATORY_KEYS = "no_mandatory_keys",
        NO_ASYNC_LOADING = "no_async_loading", NO_MULTI = "no_multi", MOVABLEKEYS = "movablekeys",
        ALLOW_BUSY = "allow_busy",
    }
}

/// ACL categories, numbered in the order in which COMMAND lists them.
pub mod category {
    bits! { NAMES:
        KEYSPACE = "keyspace", READ = "read", WRITE = "write", SET = "set", SORTEDSET = "sortedset",
        LIST = "list", HASH = "hash", STRING = "string", BITMAP = "bitmap", HYPERLOGLOG = "hyperloglog",
        GEO = "geo", STREAM = "stream", PUBSUB = "pubsub", ADMIN = "admin", FAST = "fast", SLOW = "slow",
        BLOCKING = "blocking", DANGEROUS = "dangerous", CONNECTION = "connection",
        TRANSACTION = "transaction", SCRIPTING = "scripting",
    }
}

/// Key access flags, numbered in the order in which COMMAND lists them.
pub mod access {
    bits! { NAMES:
        RO = "RO", RW = "RW", OW = "OW", RM = "RM", ACCESS = "access", UPDATE = "update",
        INSERT = "insert", DELETE = "delete", NOT_KEY = "not_key", VARIABLE_FLAGS = "variable_flags",
    }
}

/// The names of the set bits, in order.
pub fn names(bits: u32, of: &'static [&'static str]) -> impl Iterator<Item = &'static str> + Clone {
    let set = move |&(number, _): &(usize, &&str)| bits & (1 << number) != 0;
    of.iter().enumerate().filter(set).map(|(_, name)| *name)
}

/// Why no row was found.
#[derive(Clone, Copy, Debug)]
pub enum Unknown {
    /// There is no such command.
    Command,
    /// The container has no such subcommand.
    Subcommand(&'static Row),
}

/// Every row but the subcommands'.
pub fn all() -> impl Iterator<Item = &'static Row> {
    ROWS.iter().flat_map(|rows| rows.iter())
}

/// Every served row but the subcommands'.
pub fn served() -> impl Iterator<Item = &'static Row> {
    all().filter(|row| row.command().is_some())
}

/// Resolves a request to its row: the subcommand's, if the first argument names one. An unknown subcommand of a refused
/// container resolves to the container.
pub fn resolve(name: &[u8], first_argument: Option<&[u8]>) -> Result<&'static Row, Unknown> {
    let row = lookup(name).ok_or(Unknown::Command)?;
    if row.subcommands.is_empty() {
        return Ok(row);
    }
    match first_argument {
        None => Ok(row),
        Some(subcommand) => match row.subcommand(subcommand) {
            None if row.command().is_some() => Err(Unknown::Subcommand(row)),
            found => Ok(found.unwrap_or(row)),
        },
    }
}

/// The row of a unit ([`super::unit`]). No name resolves to it, so no client can send one.
pub fn unit() -> &'static Row {
    &super::unit::ROWS[0]
}

/// As `resolve`, from a name in one piece: `get`, `CONFIG|GET`.
pub fn resolve_full_name(name: &[u8]) -> Option<&'static Row> {
    match name.iter().position(|&byte| byte == b'|') {
        None => lookup(name),
        Some(bar) => lookup(&name[..bar])?.subcommand(&name[bar + 1..]),
    }
}

impl Row {
    /// The command of a served row.
    #[inline]
    pub fn command(&self) -> Option<Command> {
        match self.service {
            Service::Served(command) => Some(command),
            Service::Refused(_) => None,
        }
    }

    /// The index of a served command in the statistics.
    #[inline]
    pub(crate) fn number(&self) -> usize {
        match self.command().expect("only served commands are counted") {
            Command::Data => lookup::data_number(self),
            command => command.index(),
        }
    }

    /// Whether other rows have the same [`Row::number`]: the HELPs, and DYN.ADMIN and DYN.BACKUP with their newer
    /// subcommands.
    pub(crate) fn shares_number(&self) -> bool {
        matches!(self.command(), Some(Command::Help | Command::DynAdmin | Command::DynBackup))
    }

    /// Whether this number of arguments, including the name, fits the arity.
    #[inline]
    pub fn check_arity(&self, arguments: usize) -> bool {
        let arity = isize::from(self.arity);
        let arguments = arguments.cast_signed();
        arguments == arity || arity < 0 && arguments >= -arity
    }

    /// Whether all of these bits of [`flag`] are set.
    #[inline]
    pub fn has(&self, flags: u32) -> bool {
        self.flags & flags == flags
    }

    /// Whether it can change what is stored.
    #[inline]
    pub fn writes(&self) -> bool {
        self.has(flag::WRITE) || matches!(self.route, Route::Script) && !self.has(flag::READONLY)
    }

    /// Positions of the keys among so many arguments, the name included. Positions past the end
    /// never appear, also when the arity is wrong.
    #[inline]
    pub fn key_positions(&self, arguments: usize) -> std::iter::StepBy<std::ops::Range<usize>> {
        let Some(keys) = self.keys else {
            return (0..0).step_by(1);
        };
        let last = match usize::try_from(keys.last) {
            Ok(last) => last.min(arguments.saturating_sub(1)),
            Err(_) => arguments.saturating_sub(usize::from(keys.last.unsigned_abs())),
        };
        (usize::from(keys.first)..last + 1).step_by(usize::from(keys.step))
    }

    /// The index of the key in a single-key command, or in one part of a multi-key command. The options of XREAD and
    /// XREADGROUP move it.
    #[inline(always)]
    pub fn key_argument(&self) -> Option<usize> {
        if self.route == Route::Script {
            return Some(super::scripts::KEY_ARGUMENT);
        }
        if let Some(several) = self.several_keys() {
            return Some(several.first_key(self));
        }
        self.route.is_on_keys().then(|| usize::from(self.keys.expect("a data command has a key").first))
    }

    /// As [`Row::key_argument`], behind any options.
    #[inline]
    pub(crate) fn key_argument_in(&self, args: super::Args<'_>) -> Option<usize> {
        match self.route {
            Route::OneKey => self.keys.map(|keys| keys.first.into()),
            _ if self.group == Group::Stream => self.keys_in(args).ok()?.first().copied(),
            _ => self.key_argument(),
        }
    }

    /// How a command on the route [`Route::SeveralKeys`] names and uses its keys.
    #[inline]
    pub(crate) fn several_keys(&self) -> Option<&SeveralKeys> {
        self.data.as_ref()?.several.as_ref()
    }

    /// The positions of its keys, including those that depend on the arguments; a script has none. The error is the reply.
    pub(crate) fn keys_in(&self, args: super::Args<'_>) -> Result<KeyPositions, String> {
        self.several_keys()
            .map_or_else(|| Ok(self.key_positions(args.len()).collect()), |keys| keys.positions(self, args))
    }

    /// Whether it works on the elements of a collection.
    pub(crate) fn is_on_collection(&self) -> bool {
        matches!(self.group, Group::List | Group::Set | Group::Hash | Group::SortedSet | Group::Geo | Group::Stream)
    }

    /// The command that runs one key's part of a command on several keys.
    pub fn on_one_key(&'static self) -> &'static Row {
        let name: &[u8] = match self.command() {
            Some(Command::MGet) => b"get",
            Some(Command::MSet) => b"set",
            Some(Command::MSetNx) => b"setnx",
            _ => return self,
        };
        lookup(name).expect("the table has GET, SET and SETNX")
    }

    /// Its ACL categories, those that follow from the flags included.
    pub fn categories(&self) -> u32 {
        let implied = [
            (flag::WRITE, category::WRITE),
            (flag::READONLY, category::READ),
            (flag::ADMIN, category::ADMIN | category::DANGEROUS),
            (flag::PUBSUB, category::PUBSUB),
            (flag::BLOCKING, category::BLOCKING),
            (flag::FAST, category::FAST),
        ];
        let given = implied.iter().filter(|(flag, _)| self.has(*flag));
        let mut categories = given.fold(self.own_categories, |sum, (_, implied)| sum | implied);
        if categories & category::SCRIPTING != 0 {
            // As in Redis, `+@read` allows no script.
            categories &= !category::READ;
        }
        if self.has(flag::FAST) { categories } else { categories | category::SLOW }
    }

    /// A container's subcommand, in any case.
    pub fn subcommand(&self, name: &[u8]) -> Option<&'static Row> {
        self.subcommands.iter().find(|row| row.last_name().as_bytes().eq_ignore_ascii_case(name))
    }

    /// A container's subcommands that are served.
    pub fn served_subcommands(&self) -> impl Iterator<Item = &'static Row> {
        self.subcommands.iter().filter(|row| row.command().is_some())
    }

    /// The name without its container.
    pub fn last_name(&self) -> &'static str {
        self.name.split_once('|').map_or(self.name, |(_, name)| name)
    }

    /// As a person writes it: `CLIENT ID`.
    pub fn title(&self) -> String {
        self.name.replace('|', " ").to_uppercase()
    }
}
