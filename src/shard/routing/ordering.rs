//! The order across keys of one connection's commands. The order on one key is kept by its key queue, in `execution`.
//!
//! | command | waits until these earlier commands of its connection have taken effect |
//! |---|---|
//! | PUBLISH, SPUBLISH, SCRIPT FLUSH, and an EXEC with one of them | all but PUBLISH and SPUBLISH |
//! | a plain write, and an EXEC that writes | exact commands, deletes, and an EXEC that writes |
//! | a transaction, a blocking move, a script's first run on the node | all but PUBLISH and SPUBLISH |
//! | any | those three; but consecutive transactions are pipelined to one coordinator (rule TX16) |
//! | a command on all keys | writes, scripts and EXEC |
//! | a write | commands on all keys |
//! | DYN.TRACE, DYN.ADMIN KEY; any, with strict order | all |
//!
//! A plain write does not wait here for exact commands on its own key: the key queue puts it behind them, and ends a
//! CASPaxos round early that cannot succeed.
//!
//! A command that has to wait stays in the session's input, and so do those behind it. A command has taken effect when
//! its reply has come. On a standalone node it also has when it ran on this core and only its reply waits for the log,
//! so that a pipeline still shares one commit.
//!
//! Invariant: a command that has not taken effect has a reply slot, also under CLIENT REPLY OFF, and is before the
//! barriers of its class.

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_engine::Disk;

use super::atomicity::{AtomicOptions, Path};
use super::dispatch::{Destination, Dispatch, Known};
use crate::commands::client_state::ClientState;
use crate::commands::table::{self, Access, Command, Gather, Route, Row, flag};
use crate::commands::{Args, transactions};
use crate::config::runtime::{CommandOrder, TransactionMode};
use crate::limits;
use crate::shard::clients::session::{Alone, Barriers, Blocked, Requester};

/// An MGET of fewer keys does not wait for the large ones of other clients.
const FEW_KEYS: usize = 16;
/// The weight of a command on all keys. Each takes a place on other nodes, which refuse a command when they have none left.
const LISTING_WEIGHT: usize = limits::SESSION_WEIGHT_MAX as usize / (limits::REMOTE_SERVED_MAX / 16);

/// The properties of a command that decide what it waits for.
#[derive(Debug, Clone, Copy, Default)]
struct Needs {
    /// Room in the windows of flow control.
    window: bool,
    /// The barrier behind all commands but PUBLISH.
    commands: bool,
    /// The barrier behind exact commands.
    exact: bool,
    /// The barrier behind writes and scripts.
    writes: bool,
    /// The barrier behind commands on all keys.
    listings: bool,
    /// The barrier behind all commands.
    all: bool,
}

impl Needs {
    #[inline(always)]
    fn of(row: &Row, args: Args<'_>, client: &ClientState) -> Self {
        if row.command() != Some(Command::Exec) {
            let is_plain_write = row.access_class(args) == Some(Access::Overwrite) || is_versioned_write(row);
            let all = matches!(row.command(), Some(Command::DynTrace | Command::DynAdminKey));
            return Self {
                window: publishes(row),
                commands: follows_all(row),
                exact: is_plain_write,
                writes: is_on_all_keys(row),
                listings: may_write(row),
                all,
            };
        }
        queued(client).fold(Self::default(), |needs, row| Self {
            window: needs.window || publishes(row),
            commands: needs.commands || follows_all(row),
            exact: needs.exact || may_write(row),
            listings: needs.listings || may_write(row),
            ..needs
        })
    }
}

fn publishes(row: &Row) -> bool {
    matches!(row.command(), Some(Command::Publish | Command::SPublish))
}

fn follows_all(row: &Row) -> bool {
    publishes(row) && !mutated(Mutation::PublishOvertakes) || row.command() == Some(Command::ScriptFlush)
}

pub(super) fn is_on_all_keys(row: &Row) -> bool {
    matches!(row.route, Route::EveryCore(_) | Route::Cursor | Route::Range | Route::Slot)
}

/// Whether a command only opens a MULTI or joins its queue.
fn is_only_queued(row: &Row, client: &mut ClientState) -> bool {
    row.command() == Some(Command::Multi)
        || transactions::open(client).is_some() && !row.command().is_some_and(transactions::is_never_queued)
}

fn is_versioned_write(row: &Row) -> bool {
    matches!(row.command(), Some(Command::DynPut | Command::DynDel))
}

/// The row of EVAL has no WRITE flag, as in Redis.
pub(super) fn may_write(row: &Row) -> bool {
    row.writes() || row.route == Route::Script && !row.has(flag::READONLY)
}

/// The key of a command that has exactly one, and goes straight to its key queue.
#[inline(always)]
fn only_key<'a>(row: &Row, args: Args<'a>) -> Option<&'a [u8]> {
    let at = match row.route {
        Route::OneKey | Route::Protocol | Route::Script => row.key_argument()?,
        Route::Gather(_) if args.len() == usize::from(row.arity.unsigned_abs()) => usize::from(row.keys?.first),
        _ => return None,
    };
    args.get(at).copied()
}

/// Whether the client's last exact command has this key and no other.
fn is_exact_key(barriers: &Barriers, client: &ClientState, key: Option<&[u8]>) -> bool {
    key.is_some_and(|key| barriers.exact_key.split_first() == Some((&client.database.number(), key)))
}

/// The commands of the client's open transaction.
fn queued(client: &ClientState) -> impl Iterator<Item = &'static Row> {
    client.transaction.iter().flat_map(|transaction| transaction.queued.iter().flatten()).map(|(row, _)| *row)
}

impl<D: Disk> Dispatch<'_, D> {
    /// Runs the client's next command. If it has to wait, it has no effect, and the result gives the reason.
    #[inline]
    pub(crate) fn run_in_order(&mut self, args: Args<'_>, mut known: Known<'_>) -> Blocked {
        known.row = known.row.or_else(|| table::resolve(args[0], args.get(1).copied()).ok());
        let Some(row) = known.row else {
            self.run(args, known);
            return Blocked::No;
        };
        if self.core.interception.is_active
            && let Some(blocked) = self.intercept(row, args)
        {
            return blocked;
        }
        let Requester { client, replies, barriers, .. } = &mut *self.requester;
        let mut is_writing_exec = false;
        let mut is_exclusive = false;
        let is_plain = match row.route {
            Route::OneKey => true,
            Route::Gather(Gather::Positions) if args.len() > FEW_KEYS && !self.routing.gathers.has_room(self.core) => {
                return Blocked::Memory;
            }
            Route::Gather(_) => {
                client.transaction_mode.unwrap_or(self.core.runtime.transactions) != TransactionMode::Strict
            }
            _ => false,
        };
        let is_strict = || client.order.unwrap_or(self.core.runtime.command_order) == CommandOrder::Strict;
        let may_wait =
            !is_plain || replies.awaits_before(barriers.exact) || replies.awaits_before(barriers.any) && is_strict();
        if may_wait && let Some(blocked) = self.await_libraries(row, args) {
            return blocked;
        }
        if may_wait
            && row.command() == Some(Command::Exec)
            && let Some(blocked) = self.await_leading_listings()
        {
            return blocked;
        }
        let client = &mut self.requester.client;
        if may_wait && !is_only_queued(row, client) {
            let needs = Needs::of(row, args, client);
            let path = if is_plain { Path::Routed } else { self.path_of(row, args) };
            let key = if needs.exact { only_key(row, args) } else { None };
            let blocked = self.why_waiting(needs, path, key);
            match path {
                _ if blocked != Blocked::No => return blocked,
                Path::Atomic(options) => return self.run_transaction(row, args, options),
                Path::Fallback(cause) => self.note_fallback(cause),
                Path::Exclusive => is_exclusive = true,
                Path::Routed => {}
            }
            is_writing_exec = needs.exact && row.command() == Some(Command::Exec);
        }
        let outstanding_before = self.requester.replies.outstanding();
        let commit_waiters_before = self.execution.commit_waiters();
        let request_bytes = known.raw.map_or(0, <[u8]>::len);
        let destination = self.dispatch(args, known);
        let is_deferred = self.requester.replies.outstanding() > outstanding_before;
        if is_deferred {
            self.label_deferred(row, args);
            let weight = if is_on_all_keys(row) { LISTING_WEIGHT } else { args.len() };
            self.requester.replies.weigh_last(weight, request_bytes);
        } else if let Some(duration_ns) = self.core.slow_duration_ns(self.requester.replies.arrived_ns) {
            self.note_slow(row, args, duration_ns);
        }
        if is_deferred && !self.has_run_at_once(row, commit_waiters_before) {
            let is_exact = is_writing_exec
                || matches!(row.access_class(args), Some(Access::Exact | Access::Merge | Access::Delete));
            self.raise_barriers(row, destination);
            if is_exact {
                self.raise_exact_barrier(only_key(row, args));
            } else if is_on_all_keys(row) {
                // Only a command behind the exact barrier looks at the others.
                self.raise_exact_barrier(None);
                self.requester.barriers.listing = self.requester.barriers.exact;
            }
            if is_exclusive {
                self.requester.alone = Some(Alone::Runs);
            }
        }
        Blocked::No
    }

    /// Begins a transaction, and puts every barrier behind it.
    #[inline(never)]
    fn run_transaction(&mut self, row: &'static Row, args: Args<'_>, options: AtomicOptions) -> Blocked {
        if !self.routing.rounds.may_submit() {
            return Blocked::Busy;
        }
        let before = self.requester.transactions;
        self.run_atomic(row, args, options);
        if self.requester.transactions > before {
            self.label_deferred(row, args);
            self.raise_exact_barrier(None);
            let barriers = &mut self.requester.barriers;
            barriers.any = barriers.exact;
            barriers.command = barriers.exact;
            barriers.elsewhere = barriers.exact;
        }
        Blocked::No
    }

    fn order(&self) -> CommandOrder {
        self.requester.client.order.unwrap_or(self.core.runtime.command_order)
    }

    /// Why a command with these needs may not run now. Records the barrier at which it waits.
    fn why_waiting(&mut self, needs: Needs, path: Path, key: Option<&[u8]>) -> Blocked {
        let Requester { client, replies, barriers, transactions, .. } = &*self.requester;
        let is_pipelined = (1..limits::SESSION_TRANSACTIONS_MAX).contains(transactions) && path.is_pipelined();
        let meets_transaction = *transactions > 0 || matches!(path, Path::Atomic(_) | Path::Exclusive);
        let barrier = match needs {
            _ if needs.all || self.order() == CommandOrder::Strict => Some(barriers.any),
            _ if is_pipelined => None,
            _ if meets_transaction && !mutated(Mutation::TransactionUnordered) => Some(barriers.command),
            Needs { commands: true, .. } => Some(barriers.command),
            Needs { writes: true, .. } => Some(barriers.write),
            Needs { listings: true, .. } if replies.awaits_before(barriers.listing) => Some(barriers.listing),
            Needs { exact: true, .. } if is_exact_key(barriers, client, key) => Some(barriers.exact_on_other_keys),
            Needs { exact: true, .. } => Some(barriers.exact),
            _ => None,
        };
        if let Some(barrier) = barrier.filter(|barrier| replies.awaits_before(*barrier) && !self.only_log_is_awaited())
        {
            self.requester.barriers.awaited = barrier;
            return Blocked::Outstanding;
        }
        let may_publish = needs.window || path.may_publish();
        if may_publish && self.routing.parts.windows.is_full() { Blocked::Window } else { Blocked::No }
    }

    /// Whether a command on one key has run on the engine, and only its reply waits.
    #[inline]
    fn has_run_at_once(&self, row: &Row, commit_waiters_before: usize) -> bool {
        matches!(row.route, Route::OneKey | Route::Script) && self.execution.commit_waiters() > commit_waiters_before
    }

    /// Whether all earlier commands of the client have run on this core's engine. This covers commands of several
    /// parts, which [`Dispatch::has_run_at_once`] cannot judge; it errs towards waiting while any client's command is
    /// unfinished on this core.
    fn only_log_is_awaited(&self) -> bool {
        let Self { core, routing, execution, requester, .. } = self;
        let is_quiet = execution.is_idle() && !execution.is_stalled() && execution.disk_reads() == 0;
        let is_local = core.cluster.is_standalone() && !requester.replies.awaits_before(requester.barriers.elsewhere);
        is_local && is_quiet && !routing.has_due()
    }

    /// Makes later commands wait for the one that was just dispatched.
    #[inline]
    fn raise_barriers(&mut self, row: &Row, destination: Destination) {
        let Requester { replies, barriers, .. } = &mut *self.requester;
        let behind = replies.next_slot();
        barriers.any = behind;
        if !publishes(row) {
            barriers.command = behind;
        }
        if row.writes() || matches!(row.route, Route::Script | Route::Rounds) {
            barriers.write = behind;
        }
        if destination == Destination::Elsewhere {
            barriers.elsewhere = behind;
        }
    }

    fn raise_exact_barrier(&mut self, key: Option<&[u8]>) {
        let Requester { client, replies, barriers, .. } = &mut *self.requester;
        if !is_exact_key(barriers, client, key) {
            barriers.exact_on_other_keys = barriers.exact;
            barriers.exact_key.clear();
            if let Some(key) = key {
                barriers.exact_key.push(client.database.number());
                barriers.exact_key.extend_from_slice(key);
            }
        }
        barriers.exact = replies.next_slot();
    }
}
