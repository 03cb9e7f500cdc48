//! A transaction: commands on any keys that take effect together. An EXEC, a script and a command such as RENAME each
//! become one.
//!
//! This module runs transactions on copies of their keys. `shard::execution::transaction` locks and commits those.

mod workspace;

use std::sync::Arc;

use annulus_net::resp::Protocol;
use annulus_object::Database;
use annulus_script::Script;

use super::consistency::Asker;
use super::data::Version;
use super::packed::Packed;
use super::table::Row;

pub(crate) use workspace::{KeyResult, KeyUse, LockedKey, Needs, Workspace};

/// A data command or a script whose arity, key lengths and permissions were checked. Keys are as the client named them.
pub(crate) struct Statement {
    pub(crate) row: &'static Row,
    pub(crate) database: Database,
    pub(crate) args: Packed,
    /// The script of an EVAL, which a SCRIPT FLUSH may remove from the cache meanwhile.
    pub(crate) script: Option<Arc<Script>>,
}

pub(crate) struct Transaction {
    pub(crate) statements: Vec<Statement>,
    /// Stored names, each with the version that WATCH has seen.
    pub(crate) watched: Vec<(Vec<u8>, Version)>,
    /// The distinct stored names of the keys that it names or watches. A script may touch others.
    pub(crate) keys: Vec<Vec<u8>>,
    pub(crate) protocol: Protocol,
    pub(crate) asker: Asker,
    /// Earlier releases run this form key by key (rule TX17).
    pub(crate) has_per_key_form: bool,
    pub(crate) is_traced: bool,
}

impl Transaction {
    pub(crate) fn new(
        statements: Vec<Statement>,
        watched: Vec<(Vec<u8>, Version)>,
        (protocol, asker): (Protocol, Asker),
    ) -> Self {
        let mut keys: Vec<_> = watched.iter().map(|(name, _)| name.clone()).collect();
        for Statement { row, database, args, .. } in &statements {
            let args = args.arguments();
            keys.extend(row.key_accesses(&args).into_iter().map(|(at, _)| database.name(args[at])));
        }
        keys.sort_unstable();
        keys.dedup();
        Self { statements, watched, keys, protocol, asker, has_per_key_form: false, is_traced: false }
    }
}

/// Why a transaction has changed nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RefusalKind {
    /// A key or the commit record has no majority.
    NoQuorum,
    /// It exceeds a limit of transactions.
    Limit,
    Other,
}

#[derive(Debug, Clone)]
pub(crate) struct Refusal {
    pub(crate) kind: RefusalKind,
    /// The encoded error.
    pub(crate) reply: Vec<u8>,
}

/// The result of a transaction.
#[derive(Debug, Clone)]
pub(crate) enum Ending {
    /// A reply for each statement, and each PUBLISH of a script with the index of its statement.
    Done {
        replies: Vec<Vec<u8>>,
        messages: Vec<(usize, Packed)>,
    },
    /// A watched key has changed, so nothing has run.
    WatchFailed,
    Refused(Refusal),
    /// All its changes take effect or none. This is the encoded error.
    InDoubt(Vec<u8>),
}
