//! Decides whether a command becomes a transaction or runs key by key (rule TX17).
//!
//! | several keys in | `auto`, standalone | `auto`, cluster | `strict` | `per-key` |
//! |---|---|---|---|---|
//! | a form that cannot run key by key | atomic | atomic | atomic | atomic |
//! | MULTI | atomic | atomic if a key needs a majority | atomic | per key |
//! | MSETNX, combining commands | atomic | atomic | atomic | per key |
//! | MSET, MGET, DEL, EXISTS | per key | per key | atomic | per key |
//!
//! Invariant: under `auto`, a form that can run key by key does so when its transaction is impossible. A MULTI
//! with WATCH is refused without a majority instead, because its client asks for isolation.

use std::collections::{BTreeMap, BTreeSet};

use annulus_cluster::base::feature::Feature;
use annulus_cluster::placement::route::Routes;
use annulus_engine::Disk;
use annulus_object::Database;
use annulus_object::keyspace::Conflicts;
use annulus_object::mutation::{Mutation, mutated};
use annulus_script::{Footprint, Script};

use super::dispatch::Dispatch;
use crate::commands::blocking::may_block;
use crate::commands::connection::database_named;
use crate::commands::consistency::Count;
use crate::commands::several_keys::KeyUsage;
use crate::commands::table::{Access, Command, Route, Row};
use crate::commands::transaction::{Form, form};
use crate::commands::{Args, scripts, transactions};
use crate::config::runtime::TransactionMode;
use crate::limits;
use crate::shard::core::Core;

/// A standalone node pipelines a MULTI up to this size, because it hardly ever meets a limit and needs the fallback.
const PIPELINED_KEYS_MAX: usize = 32;
const PIPELINED_BYTES_MAX: usize = 1 << 20;
/// A connection that has brought so many new scripts makes one for each call. Its further ones are pipelined.
const FIRST_RUNS_MAX: u8 = 64;

/// How a command runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Path {
    /// By its route.
    Routed,
    /// By its route, because its transaction is impossible.
    Fallback,
    /// By its route, after the connection's earlier commands and before its later ones. It may begin a transaction.
    Exclusive,
    Atomic(AtomicOptions),
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct AtomicOptions {
    /// It runs key by key if it finds no majority or exceeds a limit.
    pub(super) may_fall_back: bool,
    /// See `Transaction::needs_majorities`.
    pub(super) needs_majorities: bool,
    /// No other command of the connection is in flight beside it.
    pub(super) is_exclusive: bool,
    pub(super) has_script: bool,
}

/// The properties of a command or a MULTI that decide its path.
#[derive(Default)]
struct Shape {
    keys: usize,
    bytes: usize,
    is_atomic_only: bool,
    /// `auto` makes it a transaction.
    prefers_atomic: bool,
    needs_majorities: bool,
    has_script: bool,
    has_new_script: bool,
    has_keyless_command: bool,
    is_small_multi: bool,
}

pub(super) fn supports_transactions(core: &Core) -> bool {
    core.cluster.is_standalone()
        || core.cluster.view.routes.supports(Feature::Transactions)
        || mutated(Mutation::IntentsBesideOlderMember)
}

/// Whether a queued command is part of its transaction. The others run after the commit.
pub(super) fn is_statement(row: &Row) -> bool {
    matches!(row.route, Route::OneKey | Route::Gather(_) | Route::Rounds | Route::SeveralKeys | Route::Script)
}

/// Whether a statement can be split into commands on one key each.
pub(super) fn splits_by_key(row: &Row, args: Args<'_>) -> bool {
    match row.route {
        Route::SeveralKeys | Route::Script => form(row, args) == Form::OneKey,
        Route::Rounds => args.len() == 3,
        _ => true,
    }
}

/// Whether a statement needs a majority also in per-key mode. `first` is the class of the first command on its key.
fn needs_majority(core: &Core, row: &Row, class: Access, first: Access, conflicts: Conflicts) -> bool {
    match class {
        _ if row.route == Route::Script => true,
        Access::Read => false,
        Access::Merge | Access::Expiry | Access::Delete if conflicts == Conflicts::Merge => false,
        _ if row.is_on_collection() => true,
        _ => !matches!(first, Access::Overwrite | Access::Delete) && !core.runtime.relaxed_commands,
    }
}

/// The script of an EVAL; `None` if it cannot run.
pub(super) fn script_of<'c>(core: &'c mut Core, row: &Row, args: Args<'_>) -> Option<&'c Script> {
    core.scripts.find_borrowed(row.command()?, args).ok().map(|script| &**script)
}

/// Whether a script may call a command.
fn has_calls(script: &Script) -> bool {
    script.source().windows(4).any(|word| word == b"call")
}

impl Shape {
    fn of_multi(core: &mut Core, multi: &transactions::Transaction, mut database: Database) -> Self {
        let mut shape =
            Self { prefers_atomic: core.cluster.is_standalone() || !multi.watched.is_empty(), ..Self::default() };
        let watched = multi.watched.keys().map(|name| Database::split(name));
        let mut first_classes: BTreeMap<_, _> = watched.map(|(of, key)| ((of.number(), key), Access::Exact)).collect();
        let mut written_watched = BTreeSet::new();
        let mut exact_keys: BTreeSet<_> = first_classes.keys().copied().collect();
        for (row, packed) in multi.queued.iter().flatten() {
            let args = packed.arguments();
            if !is_statement(row) {
                shape.has_keyless_command = true;
                if row.command() == Some(Command::Select) {
                    database = database_named(&core.node, args[1]).unwrap_or(database);
                }
                continue;
            }
            shape.bytes += packed.bytes();
            shape.is_atomic_only |= !splits_by_key(row, &args);
            if row.route == Route::Script {
                shape.has_script = true;
                let footprint = script_of(core, row, &args).map(Script::footprint);
                shape.is_atomic_only |= footprint == Some(Footprint::SeveralKeys);
                shape.has_new_script |= footprint == Some(Footprint::Unknown);
                if scripts::key_of(&args) == Ok(None) {
                    // It may touch any keys, and would run last in per-key mode.
                    shape.keys = 2;
                    shape.has_keyless_command = true;
                    shape.prefers_atomic = true;
                }
            }
            let class = row.access_class(&args).unwrap_or(Access::Exact);
            for key in row.key_accesses(&args).into_iter().map(|(at, _)| args[at]) {
                let first = *first_classes.entry((database.number(), key)).or_insert(class);
                let keyspaces = &core.cluster.keyspaces;
                let conflicts = || keyspaces.policy_at(keyspaces.find_in(database, key)).conflicts;
                if !core.cluster.is_standalone() && needs_majority(core, row, class, first, conflicts()) {
                    shape.prefers_atomic = true;
                    // The other classes may still run on a quorum.
                    exact_keys
                        .extend(matches!(class, Access::Exact | Access::Merge).then_some((database.number(), key)));
                }
                if row.writes() && !multi.watched.is_empty() && multi.watched.contains_key(&database.name(key)) {
                    written_watched.insert((database.number(), key));
                }
            }
        }
        shape.keys += first_classes.len();
        let is_all_exact = exact_keys.len() == first_classes.len() && !shape.has_keyless_command;
        shape.needs_majorities = (is_all_exact || !multi.watched.is_empty()) && !core.runtime.relaxed_commands;
        shape.is_small_multi = shape.keys <= PIPELINED_KEYS_MAX && shape.bytes <= PIPELINED_BYTES_MAX;
        shape.is_atomic_only |= written_watched.len() > 1;
        shape
    }

    fn path(&self, core: &Core) -> Path {
        let atomic = |may_fall_back| {
            let Self { needs_majorities, has_script, .. } = *self;
            // In the fallback a script may need a transaction, which a suspended pipeline would hold back.
            let is_pipelined = self.is_small_multi && !has_script && (core.cluster.is_standalone() || needs_majorities);
            let is_exclusive = self.has_keyless_command || may_fall_back && !is_pipelined;
            Path::Atomic(AtomicOptions { may_fall_back, needs_majorities, is_exclusive, has_script })
        };
        let routed = if self.has_new_script { Path::Exclusive } else { Path::Routed };
        let fits = self.keys <= limits::TRANSACTION_KEYS_MAX && self.bytes <= limits::BATCH_BYTES_MAX;
        match core.runtime.transactions {
            _ if self.is_atomic_only => atomic(false),
            _ if self.keys <= 1 => routed,
            TransactionMode::Strict => atomic(false),
            TransactionMode::PerKey => routed,
            TransactionMode::Auto if !self.prefers_atomic => Path::Routed,
            TransactionMode::Auto if fits && supports_transactions(core) => atomic(true),
            TransactionMode::Auto => Path::Fallback,
        }
    }
}

impl<D: Disk> Dispatch<'_, D> {
    /// The path of a command that is not queued, and was not checked yet.
    pub(super) fn path_of(&mut self, row: &Row, args: Args<'_>) -> Path {
        let client = &self.requester.client;
        match (row.route, row.command()) {
            _ if !client.authenticated || !row.check_arity(args.len()) => Path::Routed,
            (Route::Script, _) => self.path_of_script(row, args),
            (Route::Gather(_), _) if self.core.runtime.transactions != TransactionMode::Strict => Path::Routed,
            (Route::SeveralKeys | Route::Gather(_), _) | (_, Some(Command::MSetNx)) => self.path_of_command(row, args),
            (_, Some(Command::Exec)) if let Some(multi) = &client.transaction => {
                Shape::of_multi(self.core, multi, client.database).path(self.core)
            }
            _ => Path::Routed,
        }
    }

    fn path_of_script(&mut self, row: &Row, args: Args<'_>) -> Path {
        // A denied script must not enter the cache.
        if self.denial(row, args).is_some() {
            return Path::Routed;
        }
        let atomic = Path::Atomic(AtomicOptions { has_script: true, ..AtomicOptions::default() });
        if args[2] != b"1" && form(row, args) != Form::OneKey {
            return atomic;
        }
        let is_supported = supports_transactions(self.core);
        let Some(script) = script_of(self.core, row, args) else { return Path::Routed };
        match script.footprint() {
            Footprint::SeveralKeys if is_supported => atomic,
            // The last member may be upgraded before the script runs.
            Footprint::SeveralKeys => Path::Exclusive,
            Footprint::Unknown if self.requester.first_script_runs < FIRST_RUNS_MAX => Path::Exclusive,
            // It has no key queue that would keep its place.
            _ if args[2] == b"0" && has_calls(script) => Path::Exclusive,
            _ => Path::Routed,
        }
    }

    fn path_of_command(&self, row: &Row, args: Args<'_>) -> Path {
        let is_atomic_only = match (form(row, args), may_block(row, args)) {
            (Form::OneKey, _) | (Form::PerKey, true) => return Path::Routed,
            (Form::AtomicOnly, true) => return Path::Exclusive,
            (form, false) => form == Form::AtomicOnly,
        };
        // A pop begins a transaction only when it needs one.
        let prefers_atomic = match row.several_keys().map(|several| several.usage) {
            Some(KeyUsage::Combine) => !self.asks_for_minority(),
            _ => row.command() == Some(Command::MSetNx),
        };
        let keys = row.keys_in(args).map_or(0, |positions| positions.len());
        let bytes = args.iter().map(|argument| argument.len()).sum();
        Shape { keys, bytes, is_atomic_only, prefers_atomic, ..Shape::default() }.path(self.core)
    }

    /// Whether the client has set an R below a majority, so that its reads wait for no further replica.
    fn asks_for_minority(&self) -> bool {
        let r = self.requester.client.consistency.said(Count::R);
        !self.core.cluster.is_standalone() && r.is_some_and(|r| 2 * usize::from(r) <= self.core.cluster.view.copies)
    }
}
