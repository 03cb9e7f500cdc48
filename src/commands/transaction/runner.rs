//! Runs one transaction on the keys of its batch: WATCH, its statements and scripts, and its limits.

use std::collections::BTreeMap;
use std::time::Duration;

use annulus_base::random;
use annulus_cluster::data_plane::effect::Failure;
use annulus_net::resp::writer;
use annulus_object::Database;
use annulus_script::{Call as ScriptCall, Ended};

use super::key_table::KeyTable;
use super::layers::{Level, LockState};
use super::lookups::{Findings, Lookup};
use super::{Ending, LockedKey, MultiCall, NodeFacts, Refusal, RefusalKind, Statement, Transaction};
use crate::commands::call::{self, ReplyWriter, Scope, Stop};
use crate::commands::data::Version;
use crate::commands::draft::{Source, watched_version};
use crate::commands::growth::GrowthLimit;
use crate::commands::owned_args::OwnedArgs;
use crate::commands::scripts::host::{self, RunState, ScriptKeys};
use crate::commands::table::{self, Route, Row};
use crate::commands::{Args, failures, scripts, sort};
use crate::limits;
use crate::node::telemetry::logging::panics;

/// A pass with more arguments and elements leaves the core.
const CORE_WORK_MAX: usize = 1 << 15;
/// A value counts as one element for each so many bytes.
pub(crate) const ELEMENT_BYTES: usize = 16;
/// Copying so many bytes takes about as long as the work on one element.
const COPIED_BYTES_PER_ELEMENT: usize = 128;
/// The memory of a message beside its arguments.
const MESSAGE_BYTES: usize = 128;

/// Why a transaction stops without an effect.
#[derive(Debug)]
pub(super) enum Halt {
    Refused(Refusal),
    Lookup(Lookup),
    Thread,
    /// The redo log of the key with this index is full.
    Checkpoint(usize),
    /// One key needs a duplicate of another's stored tree. These are their indexes.
    Duplicate {
        source: usize,
        destination: usize,
    },
    /// Its changes do not fit the commit of the earlier transactions.
    NextBatch,
}

impl Halt {
    pub(super) fn at_limit(text: &str) -> Self {
        let mut reply = Vec::new();
        writer::error(&mut reply, &format!("ERR {text}; nothing was changed: send smaller transactions"));
        Self::Refused(Refusal { kind: RefusalKind::Limit, reply })
    }

    fn beyond_memory(what: &str) -> Self {
        let mut reply = Vec::new();
        let advice = "raise it, or send smaller transactions";
        let text =
            format!("ERR the {what} of the transaction do not fit into memory-limit; nothing was changed: {advice}");
        writer::error(&mut reply, &text);
        Self::Refused(Refusal { kind: RefusalKind::Limit, reply })
    }

    pub(super) fn when_full(limit: GrowthLimit) -> Self {
        Self::Refused(Refusal {
            kind: RefusalKind::Other,
            reply: failures::reply(Failure::of_fullness(limit.fullness)),
        })
    }
}

/// Sums over the transactions of a batch.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Totals {
    pub(super) change_bytes: usize,
    pub(super) reply_bytes: usize,
    pub(super) script_time: Duration,
    /// No further transaction joins the commit, as when a packed collection should get its pages before they copy it.
    pub(super) is_commit_due: bool,
}

/// What a transaction has produced so far.
#[derive(Debug, Default)]
pub(super) struct Progress {
    pub(super) database: Database,
    pub(super) level: Level,
    pub(super) halt: Option<Halt>,
    pub(super) change_bytes: usize,
    /// With those of its messages.
    reply_bytes: usize,
    replies: Vec<Vec<u8>>,
    messages: Vec<(usize, OwnedArgs)>,
    /// A script has failed, and only a rollback of the transaction undoes its edits of a tree.
    must_restart: bool,
}

pub(super) struct Runner<'r> {
    pub(super) transaction: &'r Transaction,
    pub(super) table: &'r mut KeyTable,
    pub(super) lock: &'r mut dyn FnMut(&[u8]) -> Option<LockedKey>,
    pub(super) findings: &'r Findings,
    pub(super) node: &'r NodeFacts,
    /// It makes the random elements of each pass the same.
    pub(super) seed: u64,
    pub(super) scope: Scope<'r>,
    pub(super) totals: &'r mut Totals,
    /// The arguments and elements that the pass has handled; `None` if it may take any time.
    pub(super) work: Option<&'r mut usize>,
    pub(super) progress: Progress,
}

impl Runner<'_> {
    /// Adds the transaction's changes to the speculated ones, unless it halts.
    pub(super) fn run(mut self) -> Result<Ending, Halt> {
        let result = self.run_to_end().map_err(|_| self.progress.halt.take().expect("it has halted"));
        match result {
            Ok(_) => self.table.release(Level::Transaction, Level::Speculated),
            Err(_) => self.table.roll_back(Level::Transaction),
        }
        result
    }

    fn run_to_end(&mut self) -> Result<Ending, Stop> {
        if !self.transaction.fits(self.node.allowance) {
            return Err(self.halt(Halt::beyond_memory("keys")));
        }
        if self.has_watch_failed()? {
            return Ok(Ending::WatchFailed);
        }
        let work = |Statement { row, args, .. }: &Statement| match row.name {
            "restore" => args.bytes() / ELEMENT_BYTES,
            _ => args.count(),
        };
        self.spend(self.transaction.statements.iter().map(work).sum())?;
        self.scope.collections.events.clear();
        let mut failed = BTreeMap::new();
        while let Some(statement) = self.transaction.statements.get(self.progress.replies.len()) {
            let index = self.progress.replies.len();
            self.scope.collections.random = random::mix(self.seed.wrapping_add(index as u64));
            let reply: Vec<u8> = failed.get(&index).cloned().unwrap_or_else(|| self.run_statement(statement));
            self.check_limits(reply.len())?;
            if !self.progress.must_restart {
                self.progress.reply_bytes += reply.len();
                self.progress.replies.push(reply);
            } else if failed.len() < limits::UNIT_RESTARTS_MAX {
                failed.insert(index, reply);
                self.table.roll_back(Level::Transaction);
                self.progress = Progress::default();
                self.scope.collections.events.clear();
            } else {
                let text = format!("more than {} scripts have failed after writing a large collection", failed.len());
                return Err(self.halt(Halt::at_limit(&text)));
            }
        }
        self.seal()?;
        let Progress { replies, messages, .. } = std::mem::take(&mut self.progress);
        Ok(Ending::Done { replies, messages, events: self.scope.collections.events.take(), run_ns: 0 })
    }

    fn has_watch_failed(&mut self) -> Result<bool, Stop> {
        let mut has_failed = false;
        for (name, version) in &self.transaction.watched {
            let index = self.enter(name)?;
            let key = &mut self.table.keys[index];
            // A guess has no version.
            self.table.is_void |= matches!(key.state, LockState::Guessed);
            has_failed |= key.is_changed()
                || match watched_version(key, self.scope.now_ms) {
                    Err(Stop::Missing(_)) => self.load_watched_version(name).as_ref() != Ok(version),
                    current => current.as_ref() != Ok(version),
                };
            self.check_limits(0)?;
        }
        Ok(has_failed)
    }

    /// Counts the live fields of a large hash as a step of HLEN would, which loads the pages or asks for them.
    #[cold]
    fn load_watched_version(&mut self, name: &[u8]) -> Result<Version, Stop> {
        let (row, (database, key)) = (table::lookup(b"hlen").expect("HLEN has a row"), Database::split(name));
        let reply = ReplyWriter { out: &mut Vec::new(), protocol: self.transaction.protocol };
        let mut call = MultiCall { row, args: &[b"hlen", key], reply, runner: self, moves_growth: false };
        call.on_key_in(database, key, |call| watched_version(&mut call.key, call.scope.now_ms))
    }

    /// Checks the finished transaction against full nodes and the size of a commit.
    fn seal(&mut self) -> Result<(), Stop> {
        let (mut added_bytes, mut is_commit_due) = (0, false);
        for index in &self.table.used[Level::Transaction as usize] {
            let key = &mut self.table.keys[*index];
            added_bytes += key.seal(self.transaction.asker.client);
            let change = key.change(Level::Transaction);
            is_commit_due |= key.pagination().is_some_and(|pagination| pagination.is_due(change));
            if let Some(limit) = key.locked.growth_limit.filter(|limit| key.may_grow && limit.refuses(change)) {
                return Err(self.halt(Halt::when_full(limit)));
            }
        }
        if self.totals.change_bytes > 0 && self.totals.change_bytes + added_bytes > limits::BATCH_BYTES_MAX {
            return Err(self.halt(Halt::NextBatch));
        }
        self.totals.change_bytes += added_bytes;
        self.totals.reply_bytes += self.progress.reply_bytes + self.scope.collections.events.recorded.bytes();
        self.totals.is_commit_due |= is_commit_due;
        Ok(())
    }

    /// Stops the transaction. The first reason counts.
    pub(super) fn halt(&mut self, halt: Halt) -> Stop {
        self.progress.halt.get_or_insert(halt);
        Stop::NotLoaded
    }

    /// Fails if the transaction has halted, or exceeds a limit with the reply that is being written.
    pub(super) fn check_limits(&mut self, reply_bytes: usize) -> Result<(), Stop> {
        let change_bytes = self.progress.change_bytes;
        let (what, most) = if self.progress.halt.is_some() {
            return Err(Stop::NotLoaded);
        } else if !self.node.allowance.fits_changes(change_bytes) {
            return Err(self.halt(Halt::beyond_memory("changes")));
        } else if change_bytes > limits::UNIT_ADDED_BYTES_MAX {
            ("changes", limits::UNIT_ADDED_BYTES_MAX)
        } else if self.progress.reply_bytes + reply_bytes > limits::UNIT_REPLY_BYTES_MAX {
            ("replies and messages", limits::UNIT_REPLY_BYTES_MAX)
        } else {
            return Ok(());
        };
        Err(self.halt(Halt::at_limit(&format!("the {what} of the transaction exceed {} MiB", most >> 20))))
    }

    /// Counts the arguments or elements that come next, and halts if they are too many for the core.
    pub(super) fn spend(&mut self, elements: usize) -> Result<(), Stop> {
        let Some(work) = &mut self.work else { return Ok(()) };
        **work += elements;
        if **work > CORE_WORK_MAX { Err(self.halt(Halt::Thread)) } else { Ok(()) }
    }

    /// Counts the bytes that a step has read or written. If they were too many for the core, the next step halts.
    #[inline]
    pub(super) fn count_copied(&mut self, bytes: usize) {
        if let Some(work) = &mut self.work {
            **work += bytes / COPIED_BYTES_PER_ELEMENT;
        }
    }

    /// How much of a tree a step may read before it halts: see [`annulus_object::value::tree::Tree::limit_reads`].
    #[inline]
    pub(super) fn read_limit(&self) -> usize {
        if self.work.is_some() { CORE_WORK_MAX / 2 } else { usize::MAX }
    }

    /// The index of a key, which is locked or guessed if it is new.
    pub(super) fn find(&mut self, name: &[u8]) -> Result<usize, Stop> {
        let index = self.table.index_of(name);
        if matches!(self.table.keys[index].state, LockState::Unknown) {
            if !self.node.allowance.fits_keys(self.table.bytes) {
                return Err(self.halt(Halt::beyond_memory("keys")));
            }
            match (self.lock)(name) {
                Some(key) => self.table.set(index, Ok(key)),
                None => self.table.guess(index, self.scope.value_bytes_max),
            }
        }
        Ok(index)
    }

    /// As [`Runner::find`], for a key that the transaction reads or writes now.
    pub(super) fn enter(&mut self, name: &[u8]) -> Result<usize, Stop> {
        let index = self.find(name)?;
        if let LockState::Refused(refusal) = &self.table.keys[index].state {
            return Err(self.halt(Halt::Refused(refusal.clone())));
        }
        self.table.enter(index, self.progress.level);
        Ok(index)
    }

    fn run_statement(&mut self, statement: &Statement) -> Vec<u8> {
        let (row, args, mut out) = (statement.row, statement.args.arguments(), Vec::new());
        panics::enter_command(row.name);
        self.progress.database = statement.database;
        let reply = ReplyWriter { out: &mut out, protocol: self.transaction.protocol };
        let scripts = self.scope.scripts.take().expect("a transaction is not inside a script");
        let result = if row.route == Route::Script {
            let result = self.run_script(scripts, statement, &args, reply.out);
            self.scope.scripts = Some(scripts);
            result
        } else {
            let permission = sort::check_patterns(&mut scripts.users, self.scope.caller, row, &args);
            self.scope.scripts = Some(scripts);
            permission.and_then(|()| self.run_data(row, &args, reply))
        };
        if let Err(stop) = result {
            let has_reply = call::stopped(stop, &mut out, 0).is_ok();
            assert!(
                has_reply || self.table.is_void || self.progress.halt.is_some(),
                "a stopped command does not count"
            );
        }
        out
    }

    fn run_script(
        &mut self,
        scripts: &mut scripts::Scripts,
        statement: &Statement,
        args: Args<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Stop> {
        let keys = scripts::declared_keys(args)?;
        let command = statement.row.command().expect("the row is served");
        let script = statement.script.clone().map_or_else(|| scripts.find(command, args), Ok)?;
        let arguments = &args[scripts::KEY_ARGUMENT + keys.len()..];
        let input = ScriptCall { keys, arguments, protocol: self.transaction.protocol };
        let published = self.progress.messages.len();
        let events_start = self.scope.collections.events.recorded.bytes();
        self.progress.level = Level::Script;
        let run = host::run(scripts, &script, statement.row, input, self, out);
        self.progress.level = Level::Transaction;
        self.totals.script_time += run.spent;
        if run.is_cut_short {
            self.halt(Halt::Thread);
        }
        if run.ended == Ended::Returned {
            self.table.release(Level::Script, Level::Transaction);
        } else if self.table.can_roll_back(Level::Script) {
            let used = self.table.used[Level::Script as usize].clone();
            self.table.roll_back(Level::Script);
            for index in used {
                self.table.keys[index].count_bytes(&mut self.progress.change_bytes);
            }
            self.progress.messages.truncate(published);
            self.scope.collections.events.recorded.truncate(events_start);
        } else {
            self.table.release(Level::Script, Level::Transaction);
            self.progress.must_restart = self.table.is_certain();
            self.table.is_void = !self.progress.must_restart;
        }
        Ok(())
    }

    /// Keeps a script's PUBLISH until the commit.
    pub(super) fn publish(&mut self, args: Args<'_>) -> Result<(), Stop> {
        let message = OwnedArgs::of(args);
        self.progress.reply_bytes += message.bytes() + MESSAGE_BYTES;
        self.progress.messages.push((self.progress.replies.len(), message));
        self.check_limits(0)
    }
}

impl ScriptKeys for Runner<'_> {
    const VOID_RUN: Duration = Duration::from_millis(50);

    fn scope(&self) -> &Scope<'_> {
        &self.scope
    }

    fn state(&self) -> RunState {
        match self.progress.halt {
            Some(_) => RunState::Halted,
            None if self.table.is_certain() => RunState::Certain,
            None => RunState::Speculative,
        }
    }

    fn random_seed(&self) -> Option<u64> {
        Some(self.scope.collections.random)
    }

    fn run_data(&mut self, row: &'static Row, args: Args<'_>, reply: ReplyWriter<'_>) -> Result<(), Stop> {
        let events = &mut self.scope.collections.events;
        events.command_start = events.recorded.bytes();
        MultiCall { row, args, reply, runner: self, moves_growth: false }.run()
    }

    fn run_keyless(&mut self, row: &'static Row, args: Args<'_>, reply: ReplyWriter<'_>) -> Result<(), Stop> {
        self.run_without_key(row.command().expect("the row is served"), args, reply)
    }
}
