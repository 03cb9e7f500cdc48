//! A transaction: commands on any keys that take effect together. An EXEC, a script and a command such as RENAME each
//! become one.
//!
//! This module runs transactions on copies of their keys. `shard::execution::transaction` locks and commits those.

mod allowance;
mod duplicates;
mod key_table;
mod keyless;
mod layers;
mod listings;
mod lookups;
mod multi_call;
mod runner;
#[cfg(test)]
mod tests;
mod workspace;

use std::sync::Arc;

use annulus_engine::format::record::KEY_BYTES_MAX;
use annulus_net::resp::Protocol;
use annulus_object::Database;
use annulus_script::Script;

use super::consistency::ClientOptions;
use super::data::{Version, parse_database};
use super::owned_args::OwnedArgs;
use super::table::{Route, Row};
use super::{Args, keys, scripts, several_keys};
use crate::node::shared::event_queue::Events;

pub(crate) use allowance::Allowance;
pub(crate) use listings::{KeyOrder, KeyQuery, Listing};
pub(crate) use lookups::{Finding, Lookup};
pub(crate) use multi_call::{MultiCall, MultiHandler};
pub(crate) use workspace::{DuplicateNeed, KeyResult, KeyUse, LockedKey, Needs, NodeFacts, Thread, Workspace};

/// The ways in which a command can run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    /// It names at most one key, or its number of keys is invalid. A script may still turn out to need a transaction.
    OneKey,
    /// It has several keys, and can also run key by key (rule TX17).
    PerKey,
    AtomicOnly,
}

/// The form of a command whose arity was checked.
pub(crate) fn form(row: &Row, args: Args<'_>) -> Form {
    if matches!(row.route, Route::Script) {
        let has_several = scripts::key_of(args).is_err() && scripts::declared_keys(args).is_ok();
        return if has_several { Form::AtomicOnly } else { Form::OneKey };
    }
    match (row.several_keys(), row.keys_in(args)) {
        (Some(several), Ok(keys)) if several.handler_in_transaction(row, args, &keys).is_some() => Form::AtomicOnly,
        (Some(_), Ok(keys)) if several_keys::are_same(args, &keys) => Form::OneKey,
        (_, Ok(keys)) if keys.len() > 1 => Form::PerKey,
        _ => Form::OneKey,
    }
}

/// The database of the key at an index of the arguments.
fn database_of_key(row: &Row, args: Args<'_>, at: usize, selected: Database) -> Database {
    match (row.name, at) {
        ("copy", 2) => keys::copy_options(args, selected).map_or(selected, |(database, _)| database),
        _ => selected,
    }
}

/// A data command or a script whose arity, key lengths and permissions were checked. Keys are as the client named them.
pub(crate) struct Statement {
    pub(crate) row: &'static Row,
    pub(crate) database: Database,
    pub(crate) args: OwnedArgs,
    /// The script of an EVAL, which a SCRIPT FLUSH may remove from the cache meanwhile.
    pub(crate) script: Option<Arc<Script>>,
}

/// What becomes of a transaction if one of its keys has no majority.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum WithoutMajority {
    /// It waits for the majority until its deadline, and is then refused whole.
    #[default]
    Refused,
    /// It waits as long, and then runs key by key.
    PerKeyAtDeadline,
    /// None of its commands needs a majority, so it runs key by key without waiting.
    PerKeyAtOnce,
}

pub(crate) struct Transaction {
    pub(crate) statements: Vec<Statement>,
    /// Stored names, each with the version that WATCH has seen.
    pub(crate) watched: Vec<(Vec<u8>, Version)>,
    /// The distinct stored names of the keys that it names or watches. A script may touch others.
    pub(crate) keys: Vec<Vec<u8>>,
    pub(crate) protocol: Protocol,
    pub(crate) asker: ClientOptions,
    /// Earlier releases run this form key by key (rule TX17).
    pub(crate) has_per_key_form: bool,
    pub(crate) without_majority: WithoutMajority,
    /// Its connection may have submitted further transactions behind it.
    pub(crate) is_pipelined: bool,
    pub(crate) is_traced: bool,
    /// It is an attempt of a pop, which goes on after the error `blocking::RESERVED`.
    pub(crate) is_pop: bool,
}

impl Transaction {
    pub(crate) fn new(
        statements: Vec<Statement>,
        watched: Vec<(Vec<u8>, Version)>,
        (protocol, asker): (Protocol, ClientOptions),
    ) -> Self {
        let mut keys: Vec<_> = watched.iter().map(|(name, _)| name.clone()).collect();
        for Statement { row, database, args, .. } in &statements {
            let args = args.arguments();
            let name = |(at, _)| database_of_key(row, &args, at, *database).name(args[at]);
            keys.extend(row.key_accesses(&args).into_iter().map(name));
            if row.name == "move" {
                keys.extend(parse_database(args[2]).map(|database| database.name(args[1])));
            }
        }
        // A name may be too long in another database. The command reports that.
        keys.retain(|name| name.len() <= KEY_BYTES_MAX);
        keys.sort_unstable();
        keys.dedup();
        Self {
            statements,
            watched,
            keys,
            protocol,
            asker,
            has_per_key_form: false,
            without_majority: WithoutMajority::Refused,
            is_pipelined: false,
            is_traced: false,
            is_pop: false,
        }
    }

    pub(crate) fn has_script(&self) -> bool {
        self.statements.iter().any(|statement| statement.script.is_some())
    }

    /// Whether the keys that it names fit into memory. Otherwise it is refused without a lock.
    pub(crate) fn fits(&self, allowance: Allowance) -> bool {
        allowance.fits_keys(self.keys.iter().map(|name| Allowance::key_bytes(name)).sum())
    }

    /// Whether the coordinator holds back the connection's later transactions, until this one has run key by key.
    pub(crate) fn suspends_pipeline(&self, ending: &Ending) -> bool {
        self.is_pipelined
            && self.has_per_key_form
            && matches!(ending, Ending::Refused(Refusal { kind: RefusalKind::Limit, .. }))
    }
}

/// Why a transaction has changed nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RefusalKind {
    /// A key or the commit record has no majority.
    NoQuorum,
    /// It changes a key whose siblings a client has yet to merge (rule S22).
    Unmerged,
    /// It exceeds a limit of transactions.
    Limit,
    /// The core of a key has no lease left for its lock (rule TX35).
    NoLease,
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
        messages: Vec<(usize, OwnedArgs)>,
        events: Events,
        /// The duration of the run that has counted.
        run_ns: u64,
    },
    /// A watched key has changed, so nothing has run.
    WatchFailed,
    Refused(Refusal),
    /// All its changes take effect or none. This is the encoded error.
    InDoubt(Vec<u8>),
}
