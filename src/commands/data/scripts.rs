//! EVAL, FCALL and SCRIPT: the script cache, and scripts on one key. The crate `script` is the interpreter.
//!
//! A script is a data command on a draft of its key. In a cluster it runs in a CASPaxos round, perhaps more than once
//! before its write is sent. At a call that reaches beyond the draft it stops, and runs again as a transaction.
//!
//! Invariant: a script that raises an error, or runs for too long, changes nothing.

pub(in crate::commands) mod host;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use annulus_net::resp::{reader, writer};
use annulus_object::Database;
use annulus_script::{Call as ScriptCall, Ended, Footprint, Interpreter, Script, sha, sha_from_hex, sha_to_hex};
use smallvec::SmallVec;

use crate::commands::acl::cache::UserCache;
use crate::commands::call::{Call, ReplyWriter, Scope, Stop};
use crate::commands::data::parse_integer;
use crate::commands::draft::Source;
use crate::commands::draft_tree::PackedWork;
use crate::commands::elements::is;
use crate::commands::table::{Command, Row};
use crate::commands::{Args, server, session};
use crate::node::shared::functions::FunctionCatalog;
use crate::node::shared::monitors::MonitorFeed;
use crate::node::shared::scripts::{Came, KnownScripts};
use host::{RunState, ScriptKeys};

/// The index of EVAL's first key argument.
pub const KEY_ARGUMENT: usize = 3;

const RECENT_MAX: usize = 8;

const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";

/// One core's Lua interpreter, and the node's script cache.
pub struct Scripts {
    pub(super) interpreter: Interpreter,
    pub(super) known: Arc<KnownScripts>,
    /// The scripts that this core has found last, and their digests as text. They need neither SHA-1 nor the node's lock.
    recent: VecDeque<([u8; 40], Arc<Script>)>,
    /// [`KnownScripts::removals`] when they were found.
    removals: u64,
    /// The users of the clients whose scripts run on this core, and the function libraries.
    pub(in crate::commands) users: UserCache,
    monitors: Arc<MonitorFeed>,
    /// `busy-reply-threshold`.
    pub time_max_ms: u32,
    /// The time that scripts have left in this event-loop iteration. One that needs over half of it is repeated on a
    /// separate thread, so a long script leaves time for short ones.
    pub(crate) slice: Option<Duration>,
    /// The script that such a thread runs, if it was looked up before.
    pub(crate) pinned: Option<Arc<Script>>,
}

impl Scripts {
    /// Creates an interpreter that uses the node's script cache.
    pub fn new(known: Arc<KnownScripts>, time_max_ms: u32) -> Self {
        Self {
            interpreter: Interpreter::default(),
            known,
            recent: VecDeque::new(),
            removals: 0,
            users: UserCache::default(),
            monitors: Arc::default(),
            time_max_ms,
            slice: None,
            pinned: None,
        }
    }

    /// Limits Lua's memory.
    pub(crate) fn with_memory_limit(self, bytes: usize) -> Self {
        Self { interpreter: Interpreter::with_memory_limit(bytes), ..self }
    }

    /// Lets MONITOR show the calls of scripts.
    pub(crate) fn with_monitors(self, monitors: Arc<MonitorFeed>) -> Self {
        Self { monitors, ..self }
    }

    /// Lets the scripts of restricted users run.
    pub(crate) fn with_users(self, users: UserCache) -> Self {
        Self { users, ..self }
    }

    /// The memory of this core's Lua state, and its share of the sources that the node keeps.
    pub(crate) fn memory_bytes(&mut self, cores: u16) -> usize {
        self.interpreter.memory_bytes() + (self.known.bytes() + self.functions().memory_bytes) / usize::from(cores)
    }

    pub(crate) fn functions(&mut self) -> &FunctionCatalog {
        self.users.functions()
    }

    /// Finds the script of an EVAL, EVALSHA or FCALL. A new one is compiled and cached for all cores.
    /// The error is the reply.
    pub fn find(&mut self, command: Command, args: Args<'_>) -> Result<Arc<Script>, String> {
        self.find_borrowed(command, args).cloned()
    }

    /// As [`Scripts::find`], without the cost of a shared counter.
    pub(crate) fn find_borrowed(&mut self, command: Command, args: Args<'_>) -> Result<&Arc<Script>, String> {
        if matches!(command, Command::FCall | Command::FCallRo) {
            return self.find_function(command, args[1]);
        }
        let (removals, is_digest) = (self.known.removals(), matches!(command, Command::EvalSha | Command::EvalShaRo));
        if std::mem::replace(&mut self.removals, removals) != removals {
            self.recent.clear();
        }
        let mut names =
            self.recent.iter().map(|(digest, script)| if is_digest { &digest[..] } else { script.source() });
        if let Some(index) = names.position(|name| name == args[1]) {
            return Ok(&self.recent[index].1);
        }
        let script = match is_digest {
            _ if let Some(pinned) = self.pinned.take() => pinned,
            true => self.by_digest(args[1]).ok_or(NO_SCRIPT)?,
            false => self.known.get(&sha(args[1])).map_or_else(|| self.learn(args[1], Came::Run), Ok)?,
        };
        self.recent.truncate(RECENT_MAX - 1);
        self.recent.push_front((sha_to_hex(script.sha()), script));
        Ok(&self.recent[0].1)
    }

    fn find_function(&mut self, command: Command, name: &[u8]) -> Result<&Arc<Script>, String> {
        let function =
            self.pinned.as_ref().or(self.users.functions().function(name)).ok_or("ERR Function not found")?;
        if command == Command::FCallRo && function.may_write() {
            return Err("ERR Can not execute a script with write flag using *_ro command.".into());
        }
        Ok(function)
    }

    fn by_digest(&self, digest: &[u8]) -> Option<Arc<Script>> {
        self.known.get(&sha_from_hex(digest)?)
    }

    fn learn(&mut self, source: &[u8], came: Came) -> Result<Arc<Script>, String> {
        let script = Arc::new(Script::new(source)?);
        self.interpreter.compile(&script)?;
        self.known.insert(Arc::clone(&script), came);
        Ok(script)
    }

    /// SCRIPT KILL and FUNCTION KILL. The run has changed only drafts, so it may have written.
    pub(super) fn kill(&self, command: Command, out: &mut Vec<u8>) {
        match self.known.running.oldest(command == Command::FunctionKill) {
            Some(running) => {
                running.is_killed.store(true, Ordering::Relaxed);
                session::ok(out);
            }
            None => writer::error(out, "NOTBUSY No scripts in execution right now."),
        }
    }

    /// Answers a subcommand of SCRIPT.
    pub fn manage(&mut self, command: Command, args: Args<'_>, out: &mut Vec<u8>) {
        match command {
            Command::ScriptLoad => match self.learn(args[2], Came::Loaded) {
                Ok(script) => writer::bulk(out, &sha_to_hex(script.sha())),
                Err(text) => writer::error(out, &text),
            },
            Command::ScriptExists => {
                writer::array_header(out, args.len() - 2);
                args[2..].iter().for_each(|digest| writer::integer(out, self.by_digest(digest).is_some().into()));
            }
            Command::ScriptFlush if server::may_flush_with(&args[2..]) => {
                self.known.clear();
                session::ok(out);
            }
            Command::ScriptFlush => writer::error(out, "ERR SCRIPT FLUSH only support SYNC|ASYNC option"),
            Command::ScriptKill => self.kill(command, out),
            Command::ScriptShow => match self.by_digest(args[2]) {
                Some(script) => writer::bulk(out, script.source()),
                None => writer::error(out, "NOSCRIPT No matching script."),
            },
            other => unreachable!("{other:?} is no subcommand of SCRIPT"),
        }
    }
}

/// The keys that an EVAL declares. The error is the reply.
pub fn declared_keys(args: Args<'_>) -> Result<Args<'_>, &'static str> {
    let count = parse_integer(args[2]).ok_or_else(|| match args[0] {
        name if is(name, "FCALL") || is(name, "FCALL_RO") => "ERR Bad number of keys provided",
        _ => "ERR value is not an integer or out of range",
    })?;
    let count = usize::try_from(count).map_err(|_| "ERR Number of keys can't be negative")?;
    args[KEY_ARGUMENT..].get(..count).ok_or("ERR Number of keys can't be greater than number of args")
}

/// The one key of an EVAL, if it has a key. The error is the reply.
pub fn key_of(args: Args<'_>) -> Result<Option<&[u8]>, &'static str> {
    match declared_keys(args)? {
        [] => Ok(None),
        [first, others @ ..] if others.iter().all(|other| other == first) => Ok(Some(first)),
        _ => Err(
            "CROSSSLOT Keys in request don't hash to the same slot, or are several: a script has one key in Annulus",
        ),
    }
}

/// EVAL and its variants. A script with a key runs on that key's core.
pub(crate) fn eval(call: &mut Call<'_>) -> Result<(), Stop> {
    if call.scope.collections.needs_thread {
        return Err(Stop::NotLoaded);
    }
    if call.scope.key_name.is_some() {
        // The interpreter cannot wait for the key in the middle of a script.
        call.key.bytes()?;
        call.set_savepoint();
        if let Some(draft) = call.key.draft_tree() {
            draft.set_savepoint();
        }
    }
    let scripts = call.scope.scripts.take().expect("no script calls a script");
    let result = run_script(call, scripts);
    call.scope.scripts = Some(scripts);
    if !call.scope.is_nested {
        call.key.pack();
    }
    result
}

fn run_script(call: &mut Call<'_>, scripts: &mut Scripts) -> Result<(), Stop> {
    let (args, command) = (call.args, call.row.command().expect("the row is served"));
    let script = scripts.find(command, args)?;
    let count = declared_keys(args).expect("routing has checked the keys").len();
    // The arguments may have the key's stored name.
    let key = call.scope.key_name.map(|name| Database::split(name).1);
    let keys: SmallVec<[&[u8]; 2]> = key.map_or_else(SmallVec::new, |key| SmallVec::from_elem(key, count));
    let input = ScriptCall { keys: &keys, arguments: &args[KEY_ARGUMENT + count..], protocol: call.reply.protocol };
    let mut out = std::mem::take(call.reply.out);
    let mut own =
        OneKey { call, key, state: RunState::Certain, has_written: false, packed_work: PackedWork::default() };
    let run = host::run(scripts, &script, own.call.row, input, &mut own, &mut out);
    let OneKey { state, has_written, .. } = own;
    (*call.reply.out, call.reply.protocol) = (out, input.protocol);
    if state == RunState::Halted && call.scope.collections.needs_transaction {
        script.widen_footprint(Footprint::SeveralKeys);
    } else if state == RunState::Certain && run.ended == Ended::Returned {
        script.widen_footprint(Footprint::OneKey);
    }
    if state != RunState::Certain {
        return Err(Stop::NotLoaded);
    }
    if run.is_cut_short {
        call.scope.collections.needs_thread = true;
        return Err(Stop::NotLoaded);
    }
    if run.ended != Ended::Returned {
        call.roll_back();
        if let Some(draft) = call.key.draft_tree() {
            draft.roll_back();
            return Ok(());
        }
        call.scope.collections.has_failed_edits =
            has_written && call.scope.is_nested && call.key.tree().is_some_and(|open| open.tree.is_dirty());
    }
    Ok(())
}

/// The only key of a script, if it has one.
struct OneKey<'c, 'a> {
    call: &'c mut Call<'a>,
    key: Option<&'c [u8]>,
    state: RunState,
    /// The script has called a command that may write.
    has_written: bool,
    packed_work: PackedWork,
}

impl ScriptKeys for OneKey<'_, '_> {
    const VOID_RUN: Duration = Duration::from_millis(2);

    fn scope(&self) -> &Scope<'_> {
        &self.call.scope
    }

    fn state(&self) -> RunState {
        self.state
    }

    fn run_data(&mut self, row: &'static Row, args: Args<'_>, reply: ReplyWriter<'_>) -> Result<(), Stop> {
        let positions = row.keys_in(args)?;
        // A read-only script has a quorum read of its key, which may show entries that are not chosen (rule ST3).
        if row.group == crate::commands::table::Group::Stream && !self.call.row.writes()
            || positions.is_empty()
            || positions.iter().any(|at| Some(args[*at]) != self.key)
            || row.several_keys().is_some_and(|several| several.handler_in_transaction(row, args, &positions).is_some())
        {
            return Err(self.escalate());
        }
        self.has_written |= row.writes();
        if !row.writes() {
            self.call.scope.collections.script_reader = self.call.scope.caller.client;
        }
        self.call.reply.protocol = reply.protocol;
        std::mem::swap(self.call.reply.out, reply.out);
        let result = self.run_on_key(row, args, positions.len());
        std::mem::swap(self.call.reply.out, reply.out);
        Ok(result?)
    }

    fn run_keyless(&mut self, _: &'static Row, _: Args<'_>, _: ReplyWriter<'_>) -> Result<(), Stop> {
        Err(self.escalate())
    }
}

impl OneKey<'_, '_> {
    /// Ends the run at a call that needs a transaction. After a missing page the call may be a mistake of this run.
    fn escalate(&mut self) -> Stop {
        self.call.scope.collections.needs_transaction |= self.state == RunState::Certain;
        self.state = RunState::Halted;
        Stop::NotLoaded
    }

    /// The error is the reply.
    fn run_on_key(&mut self, row: &'static Row, args: Args<'_>, times: usize) -> Result<(), &'static str> {
        // A command of several keys may name the one key several times.
        match row.command() {
            Some(Command::MGet) => self.get_repeatedly(times)?,
            Some(Command::MSet | Command::MSetNx) => match args {
                [name, .., key, value] if args.len() % 2 == 1 => self.run_once(row, &[name, key, value]),
                _ => return Err("ERR Wrong number of args calling Redis command from script"),
            },
            Some(Command::Exists | Command::Touch) => {
                let start = self.call.reply.out.len();
                self.run_once(row, &args[..2]);
                if let Some(found) = reader::read_integer(&self.call.reply.out[start..]) {
                    self.call.reply.out.truncate(start);
                    writer::integer(self.call.reply.out, found * times as i64);
                }
            }
            Some(Command::Del | Command::Unlink) => self.run_once(row, &args[..2]),
            _ => self.run_once(row, args),
        }
        Ok(())
    }

    fn get_repeatedly(&mut self, times: usize) -> Result<(), &'static str> {
        let start = self.call.reply.out.len();
        writer::array_header(self.call.reply.out, times);
        for _ in 0..times {
            if self.call.reply.out.len() - start > crate::limits::REPEATING_REPLY_BYTES_MAX {
                self.call.reply.out.truncate(start);
                return Err("ERR the reply of MGET in a script exceeds 64 MiB");
            }
            match self.call.key.string_if_any() {
                Ok(Some(string)) => writer::bulk(self.call.reply.out, string),
                Err(Stop::Error(text)) => writer::error(self.call.reply.out, &text),
                _ => writer::null(self.call.reply.out, self.call.reply.protocol),
            }
        }
        Ok(())
    }

    fn run_once(&mut self, row: &'static Row, args: Args<'_>) {
        self.packed_work.before_command(&mut self.call.key, args);
        if self.call.run_nested(row.on_one_key(), args).is_err() {
            self.state = RunState::Speculative;
            writer::null(self.call.reply.out, self.call.reply.protocol);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_core_finds_exactly_the_scripts_that_the_node_has() {
        // The cache has room for 12 of the 14 scripts.
        let known = Arc::new(KnownScripts::within(16 * 12 * "return 10".len() as u64));
        let mut cores = [0, 1].map(|_| Scripts::new(Arc::clone(&known), 100));
        for random in (0..2000).map(annulus_base::random::mix) {
            let (core, source) = (&mut cores[random as usize % 2], format!("return {}", 10 + random / 2 % 14));
            let digest = sha(source.as_bytes());
            let found = match random >> 58 {
                0 => {
                    known.clear();
                    continue;
                }
                1..32 => core.find(Command::Eval, &[b"EVAL", source.as_bytes()]),
                _ => core.find(Command::EvalSha, &[b"EVALSHA", &sha_to_hex(&digest)]),
            };
            assert_eq!(found.ok().map(|script| *script.sha()), known.get(&digest).map(|_| digest));
        }
    }
}
