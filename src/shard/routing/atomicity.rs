//! Decides whether a command becomes a transaction or runs key by key (rule TX17).
//!
//! | several keys in | `auto` | `strict` | `per-key` |
//! |---|---|---|---|
//! | a form that cannot run key by key | atomic | atomic | atomic |
//! | MULTI, MSETNX, combining commands | atomic | atomic | per key |
//! | MSET, MGET, DEL, EXISTS | per key | atomic | per key |
//!
//! Under `auto`, a form that can run key by key does so beyond a limit, and beside a member without transactions.
//!
//! Invariant: under `auto`, a MULTI that lacks a majority is refused whole, unless none of its writes needs one.

use std::collections::BTreeSet;

use annulus_cluster::base::feature::Feature;
use annulus_cluster::placement::route::Routes;
use annulus_engine::Disk;
use annulus_object::Database;
use annulus_object::keyspace::Conflicts;
use annulus_object::mutation::{Mutation, mutated};
use annulus_script::{Footprint, Script};

use super::dispatch::Dispatch;
use super::ordering::may_write;
use crate::commands::blocking::may_block;
use crate::commands::connection::database_named;
use crate::commands::consistency::Count;
use crate::commands::several_keys::KeyUsage;
use crate::commands::table::{Access, Command, Route, Row};
use crate::commands::transaction::{Form, Transaction, WithoutMajority, form};
use crate::commands::{Args, scripts, transactions};
use crate::config::runtime::TransactionMode;
use crate::node::telemetry::metrics::Metric;
use crate::shard::core::Core;
use crate::{bugs, limits};

/// A standalone node pipelines a MULTI up to this size, because it hardly ever meets a limit and needs the fallback.
const PIPELINED_KEYS_MAX: usize = 32;
const PIPELINED_BYTES_MAX: usize = 1 << 20;
/// A connection that has brought so many new scripts makes one for each call. Its further ones are pipelined.
const FIRST_RUNS_MAX: u8 = 64;
/// A core warns of transactions beyond a limit at most this often.
const WARNING_INTERVAL_US: u64 = 60_000_000;

/// How a command runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Path {
    /// By its route.
    Routed,
    /// By its route, because its transaction is impossible.
    Fallback(FallbackCause),
    /// By its route, after the connection's earlier commands and before its later ones. It may begin a transaction.
    Exclusive,
    Atomic(AtomicOptions),
}

/// Why a transaction runs key by key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FallbackCause {
    /// It exceeds a limit. The client can change that, so the log says so.
    Limit,
    /// The cluster cannot run it now.
    Unavailable,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct AtomicOptions {
    /// It runs key by key if it exceeds a limit.
    may_fall_back: bool,
    without_majority: WithoutMajority,
    /// No other command of the connection is in flight beside it.
    is_exclusive: bool,
    has_script: bool,
}

impl AtomicOptions {
    /// Those of a transaction that runs alone, and has no per-key form.
    pub(super) fn exclusive() -> Self {
        Self { is_exclusive: true, ..Self::default() }
    }

    pub(super) fn apply_to(self, transaction: &mut Transaction) {
        transaction.has_per_key_form = self.may_fall_back;
        transaction.without_majority = self.without_majority;
        transaction.is_pipelined = !self.is_exclusive;
    }
}

impl Path {
    /// Whether it is a transaction that may be in flight beside others of its connection.
    pub(super) fn is_pipelined(self) -> bool {
        matches!(self, Self::Atomic(options) if !options.is_exclusive)
    }

    /// Whether it is a transaction with a script, which may publish.
    pub(super) fn may_publish(self) -> bool {
        matches!(self, Self::Atomic(options) if options.has_script)
    }
}

/// The properties of a command or a MULTI that decide its path.
#[derive(Default)]
struct Shape {
    keys: usize,
    bytes: usize,
    is_atomic_only: bool,
    /// `auto` makes it a transaction.
    prefers_atomic: bool,
    without_majority: WithoutMajority,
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

/// Whether a statement is served on a key that has no majority: it only reads, is a plain SET, or writes a cart.
fn is_always_available(row: &Row, args: Args<'_>, conflicts: impl FnOnce() -> Conflicts) -> bool {
    match row.access_class(args) {
        _ if !may_write(row) => true,
        Some(Access::Read | Access::Overwrite) => row.route != Route::Script,
        Some(Access::Merge | Access::Expiry | Access::Delete) => conflicts() == Conflicts::Merge,
        _ => false,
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
        let mut shape = Self { prefers_atomic: true, ..Self::default() };
        let watched = multi.watched.keys().map(|name| Database::split(name));
        let mut keys: BTreeSet<_> = watched.map(|(of, key)| (of.number(), key)).collect();
        let mut written_watched = BTreeSet::new();
        // A client that watches keys asks for isolation.
        let mut needs_majorities = !multi.watched.is_empty();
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
                    needs_majorities |= may_write(row);
                }
            }
            for key in row.key_accesses(&args).into_iter().map(|(at, _)| args[at]) {
                keys.insert((database.number(), key));
                let keyspaces = &core.cluster.keyspaces;
                let conflicts = || keyspaces.policy_at(keyspaces.find_in(database, key)).conflicts;
                needs_majorities = needs_majorities || !is_always_available(row, &args, conflicts);
                if row.writes() && !multi.watched.is_empty() && multi.watched.contains_key(&database.name(key)) {
                    written_watched.insert((database.number(), key));
                }
            }
        }
        shape.keys += keys.len();
        if bugs::PLAIN_MULTI_RUNS_PER_KEY.is_on() {
            shape.prefers_atomic = needs_majorities;
        }
        let may_tear =
            core.runtime.relaxed_commands || shape.has_keyless_command && bugs::MULTI_WITH_MESSAGE_TEARS.is_on();
        shape.without_majority = if !needs_majorities {
            WithoutMajority::PerKeyAtOnce
        } else if may_tear {
            WithoutMajority::PerKeyAtDeadline
        } else {
            WithoutMajority::Refused
        };
        shape.is_small_multi = shape.keys <= PIPELINED_KEYS_MAX && shape.bytes <= PIPELINED_BYTES_MAX;
        shape.is_atomic_only |= written_watched.len() > 1;
        shape
    }

    fn path(&self, core: &Core, mode: TransactionMode) -> Path {
        let atomic = |may_fall_back| {
            let has_script = self.has_script;
            let without_majority = if may_fall_back { self.without_majority } else { WithoutMajority::Refused };
            let needs_majorities = without_majority == WithoutMajority::Refused;
            // In the fallback a script may need a transaction, which a suspended pipeline would hold back.
            let is_pipelined = self.is_small_multi && !has_script && (core.cluster.is_standalone() || needs_majorities);
            let is_exclusive = self.has_keyless_command || may_fall_back && !is_pipelined;
            Path::Atomic(AtomicOptions { may_fall_back, without_majority, is_exclusive, has_script })
        };
        let routed = if self.has_new_script { Path::Exclusive } else { Path::Routed };
        let fits = self.keys <= limits::BATCH_KEYS_MAX && self.bytes <= limits::BATCH_BYTES_MAX;
        match mode {
            _ if self.is_atomic_only => atomic(false),
            _ if self.keys <= 1 => routed,
            TransactionMode::Strict => atomic(false),
            TransactionMode::PerKey => routed,
            TransactionMode::Auto if !self.prefers_atomic => Path::Routed,
            TransactionMode::Auto if !supports_transactions(core) => Path::Fallback(FallbackCause::Unavailable),
            TransactionMode::Auto if !fits => Path::Fallback(FallbackCause::Limit),
            TransactionMode::Auto => atomic(true),
        }
    }
}

impl<D: Disk> Dispatch<'_, D> {
    /// The mode that the connection has chosen, or else that of the node.
    #[inline]
    pub(super) fn transaction_mode(&self) -> TransactionMode {
        self.requester.client.transaction_mode.unwrap_or(self.core.runtime.transactions)
    }

    /// Counts a transaction that runs key by key.
    #[cold]
    pub(super) fn note_fallback(&mut self, cause: FallbackCause) {
        self.core.counts.add(Metric::TransactionFallbacks, 1);
        let now_us = self.core.now_us();
        if cause == FallbackCause::Limit && now_us >= self.routing.next_fallback_warning_us {
            self.routing.next_fallback_warning_us = now_us + WARNING_INTERVAL_US;
            tracing::warn!(
                client = self.requester.client.id,
                "a transaction exceeds a size limit, so it runs key by key and is not atomic: make it smaller, \
                 or set transactions to strict to refuse it; this warning repeats at most once a minute"
            );
        }
    }

    /// The path of a command that is not queued, and was not checked yet.
    pub(super) fn path_of(&mut self, row: &Row, args: Args<'_>) -> Path {
        let client = &self.requester.client;
        let mode = self.transaction_mode();
        match (row.route, row.command()) {
            _ if !client.authenticated || !row.check_arity(args.len()) => Path::Routed,
            (Route::Script, _) => self.path_of_script(row, args),
            (Route::Gather(_), _) if mode != TransactionMode::Strict => Path::Routed,
            (Route::SeveralKeys | Route::Gather(_), _) | (_, Some(Command::MSetNx)) => self.path_of_command(row, args),
            (_, Some(Command::Exec)) if let Some(multi) = &client.transaction => {
                Shape::of_multi(self.core, multi, client.database).path(self.core, mode)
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
        let without_majority =
            if row.writes() { WithoutMajority::PerKeyAtDeadline } else { WithoutMajority::PerKeyAtOnce };
        let shape = Shape { keys, bytes, is_atomic_only, prefers_atomic, without_majority, ..Shape::default() };
        shape.path(self.core, self.transaction_mode())
    }

    /// Whether the client has set an R below a majority, so that its reads wait for no further replica.
    fn asks_for_minority(&self) -> bool {
        let r = self.requester.client.consistency.said(Count::R);
        !self.core.cluster.is_standalone() && r.is_some_and(|r| 2 * usize::from(r) <= self.core.cluster.view.copies)
    }
}
