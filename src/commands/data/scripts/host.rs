//! The server as a running script sees it: which commands it may call, and for how long it may run.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use annulus_net::resp::{Protocol, writer};
use annulus_object::mutation::{Mutation, mutated};
use annulus_script::{Call as ScriptCall, Ended, Host, Script};
use rustix::time::{ClockId, clock_gettime};

use super::Scripts;
use crate::commands::acl::cache::UserCache;
use crate::commands::call::{self, ReplyWriter, Scope, Stop};
use crate::commands::server::monitor::ScriptCalls;
use crate::commands::table::{self, Command, Row, flag};
use crate::commands::{Args, acknowledged, server, sort};
use crate::node::shared::running_scripts::{RunningScript, RunningScripts};
use crate::node::shared::users::UserId;

/// A script of this length stays on the core, however long others have run.
const SLICE_MIN: Duration = Duration::from_micros(250);
/// As [`ScriptKeys::VOID_RUN`], in checks of the time limit. There is one for about 20 commands.
const VOID_CHECKS: usize = 256;
/// A run of this length can be killed, and FUNCTION STATS shows it.
const LISTED_AFTER: Duration = Duration::from_millis(10);
/// It shows so many arguments, and so many bytes of each.
const LISTED_MAX: usize = 128;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RunState {
    Certain,
    /// A command has lacked a page or has guessed a key. The run goes on for a moment, to find further ones.
    Speculative,
    /// The run is void, and ends as soon as possible.
    Halted,
}

/// The keys of a script: its only one, or those of a transaction. Calls are checked before they get here.
pub(crate) trait ScriptKeys {
    /// A speculative run is ended after this time, and as long again as it has run before.
    const VOID_RUN: Duration;

    fn scope(&self) -> &Scope<'_>;

    fn state(&self) -> RunState;

    fn random_seed(&self) -> Option<u64> {
        None
    }

    fn run_data(&mut self, row: &'static Row, args: Args<'_>, reply: ReplyWriter<'_>) -> Result<(), Stop>;

    /// PUBLISH, SPUBLISH, or a command for which [`reads_without_key`] is true.
    fn run_keyless(&mut self, row: &'static Row, args: Args<'_>, reply: ReplyWriter<'_>) -> Result<(), Stop>;
}

pub(crate) struct ScriptRun {
    pub(crate) ended: Ended,
    /// It was ended before `busy-reply-threshold`, and has to run again.
    pub(crate) is_cut_short: bool,
    pub(crate) spent: Duration,
}

/// Runs a script for the command of `row`, and appends its reply.
pub(crate) fn run(
    scripts: &mut Scripts,
    script: &Script,
    row: &Row,
    input: ScriptCall<'_>,
    keys: &mut impl ScriptKeys,
    out: &mut Vec<u8>,
) -> ScriptRun {
    let threshold = Duration::from_millis(scripts.time_max_ms.into());
    let (feed, scope) = (&*scripts.monitors, keys.scope());
    let calls =
        if feed.is_active() { ScriptCalls::begin(feed, scope.caller.client, input.keys, scope.now_ms) } else { None };
    let list = || list_run(&scripts.known.running, script, row, input);
    let start = out.len();
    let mut host = Caller {
        list: &list,
        listed: None,
        threshold,
        calls,
        keys,
        users: &mut scripts.users,
        may_write: script.may_write() && row.writes(),
        time_max: scripts.slice.map_or(threshold, |slice| (slice / 2).max(SLICE_MIN).min(threshold)),
        began: None,
        spent: Duration::ZERO,
        checks: 0,
        checks_max: usize::MAX,
    };
    let ended = scripts.interpreter.run(script, input, &mut host, out);
    // A speculative run is the final one if its guesses were right.
    if let Some(calls) = host.calls.take().filter(|_| host.keys.state() != RunState::Halted) {
        calls.end(feed);
    }
    let spent = host.spent;
    if !spent.is_zero() {
        scripts.slice = scripts.slice.map(|slice| slice.saturating_sub(spent));
    }
    let is_interrupted = ended == Ended::Overdue || host.keys.state() != RunState::Certain;
    if is_interrupted && script.function().is_some() && !mutated(Mutation::LibraryKeepsDiscardedRun) {
        // Its variables may be half set, or hold the replies of a speculative run.
        scripts.interpreter.reset_library(script);
    }
    if ended == Ended::Overdue && host.is_killed() {
        let container = if script.function().is_some() { "FUNCTION" } else { "SCRIPT" };
        out.truncate(start);
        writer::error(out, &format!("ERR Script killed by user with {container} KILL..."));
    }
    let had_less_time = host.time_max < threshold || host.keys.state() != RunState::Certain;
    ScriptRun { ended, is_cut_short: ended == Ended::Overdue && had_less_time, spent }
}

fn list_run(running: &RunningScripts, script: &Script, row: &Row, input: ScriptCall<'_>) -> Arc<RunningScript> {
    let Some(function) = script.function() else { return running.add(RunningScript::default()) };
    let key_count = input.keys.len().to_string();
    let head = [row.name, function.name(), key_count.as_str()].map(str::as_bytes);
    let arguments = head.iter().chain(input.keys).chain(input.arguments).take(LISTED_MAX);
    let command = arguments.map(|argument| argument[..argument.len().min(LISTED_MAX)].to_vec()).collect();
    running.add(RunningScript { function: Some(function.name().to_owned()), command, ..RunningScript::default() })
}

/// Runs the commands that a script calls.
struct Caller<'c, K> {
    /// For MONITOR.
    calls: Option<Box<ScriptCalls>>,
    list: &'c dyn Fn() -> Arc<RunningScript>,
    listed: Option<Arc<RunningScript>>,
    /// `busy-reply-threshold`. A run with less time is repeated if it needs more, so a kill would not end its script.
    threshold: Duration,
    keys: &'c mut K,
    users: &'c mut UserCache,
    may_write: bool,
    time_max: Duration,
    /// The thread's CPU time when the interpreter first asked. Most scripts end before that, and save the system call.
    began: Option<Duration>,
    /// The time from then until it last asked.
    spent: Duration,
    checks: usize,
    checks_max: usize,
}

impl<K: ScriptKeys> Host for Caller<'_, K> {
    fn call(&mut self, args: &[&[u8]], protocol: Protocol, out: &mut Vec<u8>) {
        let start = out.len();
        let result = match self.keys.state() {
            RunState::Halted => Err("ERR the script was ended".into()),
            _ => self.run(args, ReplyWriter { out, protocol }),
        };
        if result.is_err_and(|stop| call::stopped(stop, out, start).is_err()) {
            writer::null(out, protocol);
        }
    }

    fn may_call(&mut self, args: &[&[u8]]) -> Result<bool, &'static str> {
        let row = table::resolve(args[0], args.get(1).copied());
        let row = row.map_err(|_| "ERR Invalid command passed to redis.acl_check_cmd()")?;
        if !row.check_arity(args.len()) {
            return Err("ERR Wrong number of args for redis.acl_check_cmd()");
        }
        let id = self.keys.scope().caller.user;
        Ok(id == UserId::UNRESTRICTED || self.users.by_id(id).is_some_and(|user| user.check(row, args).is_ok()))
    }

    fn is_overdue(&mut self) -> bool {
        let state = self.keys.state();
        if state == RunState::Speculative {
            self.time_max = self.time_max.min(2 * self.spent + K::VOID_RUN);
            self.checks_max = self.checks_max.min(2 * self.checks + VOID_CHECKS);
        }
        let now = thread_cpu_time();
        self.spent = now.saturating_sub(*self.began.get_or_insert(now));
        self.checks += 1;
        if self.spent > LISTED_AFTER && self.time_max == self.threshold {
            self.listed.get_or_insert_with(self.list).cpu_ms.store(self.spent.as_millis() as u64, Ordering::Relaxed);
        }
        self.spent > self.time_max || self.checks > self.checks_max || state == RunState::Halted || self.is_killed()
    }

    fn cpu_time(&self) -> Duration {
        thread_cpu_time()
    }

    fn random_seed(&self) -> Option<u64> {
        self.keys.random_seed()
    }
}

fn reads_without_key(command: Command) -> bool {
    use Command::{PubSubChannels, PubSubNumPat, PubSubNumSub, PubSubShardChannels, PubSubShardNumSub};
    matches!(command, Command::Select | Command::Info)
        || matches!(command, Command::Keys | Command::Scan | Command::RandomKey | Command::DbSize)
        || matches!(command, PubSubChannels | PubSubNumPat | PubSubNumSub | PubSubShardChannels | PubSubShardNumSub)
}

/// This clock stands still while the thread waits for a CPU, so a busy machine or a CPU quota ends no script.
pub(crate) fn thread_cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

impl<K: ScriptKeys> Caller<'_, K> {
    fn is_killed(&self) -> bool {
        self.listed.as_ref().is_some_and(|run| run.is_killed.load(Ordering::Relaxed))
    }

    fn run(&mut self, args: Args<'_>, reply: ReplyWriter<'_>) -> Result<(), Stop> {
        let row = table::resolve(args[0], args.get(1).copied());
        let row = row.map_err(|_| "ERR Unknown Redis command called from script")?;
        if !row.check_arity(args.len()) {
            return Err("ERR Wrong number of args calling Redis command from script".into());
        }
        let Scope { caller, now_ms, value_bytes_max, .. } = *self.keys.scope();
        if caller.user != UserId::UNRESTRICTED {
            if mutated(Mutation::GuessBeforePermission) && !row.writes() {
                self.keys.run_data(row, args, ReplyWriter { out: &mut Vec::new(), ..reply })?;
            }
            self.users.check_in_script(caller, row, args, now_ms)?;
            sort::check_patterns(self.users, caller, row, args)?;
        }
        if let Some(calls) = &mut self.calls {
            calls.add(row, args);
        }
        let is_data = row.data.is_some() && !row.has(flag::NOSCRIPT);
        let publishes = matches!(row.command(), Some(Command::Publish | Command::SPublish));
        match (row.command(), args) {
            (None, _) if !row.has(flag::NOSCRIPT) => table::refused(reply.out, row),
            (Some(Command::Wait | Command::WaitAof), _) => acknowledged::wait_in_script(args, reply.out)?,
            (Some(Command::Time), _) => server::write_time(reply.out, now_ms),
            (Some(Command::Ping), [_]) => writer::simple(reply.out, "PONG"),
            (Some(Command::Ping | Command::Echo), [_, text]) => writer::bulk(reply.out, text),
            (Some(command), _) if reads_without_key(command) => self.keys.run_keyless(row, args, reply)?,
            _ if !is_data && !publishes => return Err("ERR This Redis command is not allowed from script".into()),
            _ if (row.writes() || publishes) && !self.may_write => {
                return Err("ERR Write commands are not allowed from read-only scripts.".into());
            }
            _ if args.iter().any(|argument| argument.len() > value_bytes_max) => {
                return Err("ERR string exceeds maximum allowed size (proto-max-bulk-len)".into());
            }
            _ if publishes => self.keys.run_keyless(row, args, reply)?,
            _ => self.keys.run_data(row, args, reply)?,
        }
        Ok(())
    }
}
