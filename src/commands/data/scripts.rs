//! EVAL and SCRIPT: scripts on one key, and which commands they may call. The crate `script` is the interpreter.
//!
//! A script is a data command on a draft of its key. In a cluster it runs in a CASPaxos round, perhaps more than once
//! before its write is sent. So it may call nothing that has an effect beyond the draft.
//!
//! Invariant: a script that raises an error, or runs for too long, changes nothing.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use annulus_net::resp::{Protocol, reader, writer};
use annulus_object::Database;
use annulus_script::{Call as ScriptCall, Ended, Host, Interpreter, Script, sha, sha_from_hex, sha_to_hex};
use rustix::time::{ClockId, clock_gettime};
use smallvec::SmallVec;

use crate::commands::acl::cache::UserCache;
use crate::commands::call::{Call, Scope, Stop};
use crate::commands::data::parse_integer;
use crate::commands::draft::Source;
use crate::commands::draft_tree::PackedWork;
use crate::commands::table::{self, Command, Row, flag};
use crate::commands::{Args, server, session};
use crate::node::shared::scripts::{Came, KnownScripts};
use crate::node::shared::users::UserId;

/// The index of EVAL's first key argument.
pub const KEY_ARGUMENT: usize = 3;

/// A script that lacks pages of its key is ended after this time, and as long again as it has run before.
const VOID_RUN: Duration = Duration::from_millis(2);

/// A script of this length stays on the core, however long others have run.
const SLICE_MIN: Duration = Duration::from_micros(250);

const RECENT_MAX: usize = 8;

const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";

/// One core's Lua interpreter, and the node's script cache.
pub struct Scripts {
    interpreter: Interpreter,
    known: Arc<KnownScripts>,
    /// The scripts that this core has found last, and their digests as text. They need neither SHA-1 nor the node's lock.
    recent: VecDeque<([u8; 40], Arc<Script>)>,
    /// [`KnownScripts::removals`] when they were found.
    removals: u64,
    /// The users of the clients whose scripts run on this core.
    users: UserCache,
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
            time_max_ms,
            slice: None,
            pinned: None,
        }
    }

    /// Limits Lua's memory.
    pub(crate) fn with_memory_limit(self, bytes: usize) -> Self {
        Self { interpreter: Interpreter::with_memory_limit(bytes), ..self }
    }

    /// Lets the scripts of restricted users run.
    pub(crate) fn with_users(self, users: UserCache) -> Self {
        Self { users, ..self }
    }

    /// The memory of this core's Lua state, and its share of the sources that the node keeps.
    pub(crate) fn memory_bytes(&self, cores: u16) -> usize {
        self.interpreter.memory_bytes() + self.known.bytes() / usize::from(cores)
    }

    /// Finds the script of an EVAL or EVALSHA. A new one is compiled and cached for all cores. The error is the reply.
    pub fn find(&mut self, command: Command, args: Args<'_>) -> Result<Arc<Script>, String> {
        self.find_recent(command, args).map(|index| Arc::clone(&self.recent[index].1))
    }

    /// As [`Scripts::find`], but returns the script's index among the recent ones.
    pub(crate) fn find_recent(&mut self, command: Command, args: Args<'_>) -> Result<usize, String> {
        let (removals, is_digest) = (self.known.removals(), matches!(command, Command::EvalSha | Command::EvalShaRo));
        if std::mem::replace(&mut self.removals, removals) != removals {
            self.recent.clear();
        }
        let mut names =
            self.recent.iter().map(|(digest, script)| if is_digest { &digest[..] } else { script.source() });
        if let Some(index) = names.position(|name| name == args[1]) {
            return Ok(index);
        }
        let script = match is_digest {
            _ if let Some(pinned) = self.pinned.take() => pinned,
            true => self.by_digest(args[1]).ok_or(NO_SCRIPT)?,
            false => self.known.get(&sha(args[1])).map_or_else(|| self.learn(args[1], Came::Run), Ok)?,
        };
        self.recent.truncate(RECENT_MAX - 1);
        self.recent.push_front((sha_to_hex(script.sha()), script));
        Ok(0)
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
            // A script ends by itself at `busy-reply-threshold`.
            Command::ScriptKill => writer::error(out, "NOTBUSY No scripts in execution right now."),
            other => unreachable!("{other:?} is no subcommand of SCRIPT"),
        }
    }
}

/// The keys that an EVAL declares. The error is the reply.
pub fn declared_keys(args: Args<'_>) -> Result<Args<'_>, &'static str> {
    let count = parse_integer(args[2]).ok_or("ERR value is not an integer or out of range")?;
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
    let index = scripts.find_recent(command, args)?;
    let script = &scripts.recent[index].1;
    let count = declared_keys(args).expect("routing has checked the keys").len();
    // The arguments may have the key's stored name.
    let key = call.scope.key_name.map(|name| Database::split(name).1);
    let keys: SmallVec<[&[u8]; 2]> = key.map_or_else(SmallVec::new, |key| SmallVec::from_elem(key, count));
    let input = ScriptCall { keys: &keys, arguments: &args[KEY_ARGUMENT + count..], protocol: call.reply.protocol };
    let (may_write, threshold) =
        (script.may_write() && call.row.writes(), Duration::from_millis(scripts.time_max_ms.into()));
    let time_max = scripts.slice.map_or(threshold, |slice| (slice / 2).max(SLICE_MIN).min(threshold));
    let mut out = std::mem::take(call.reply.out);
    let users = &mut scripts.users;
    let mut host = Caller {
        call,
        users,
        key,
        may_write,
        time_max,
        began: None,
        spent: Duration::ZERO,
        lacks_pages: false,
        has_written: false,
        packed_work: PackedWork::default(),
    };
    let ended = scripts.interpreter.run(script, input, &mut host, &mut out);
    let Caller { lacks_pages, has_written, spent, .. } = host;
    if !spent.is_zero() {
        scripts.slice = scripts.slice.map(|slice| slice.saturating_sub(spent));
    }
    (*call.reply.out, call.reply.protocol) = (out, input.protocol);
    if lacks_pages {
        return Err(Stop::NotLoaded);
    }
    if matches!(ended, Ended::Overdue) && time_max < threshold {
        call.scope.collections.needs_thread = true;
        return Err(Stop::NotLoaded);
    }
    if !matches!(ended, Ended::Returned) {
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

/// Runs the commands that a script calls.
struct Caller<'c, 'a> {
    call: &'c mut Call<'a>,
    users: &'c mut UserCache,
    key: Option<&'c [u8]>,
    may_write: bool,
    time_max: Duration,
    /// The thread's CPU time when the interpreter first asked. Most scripts end before that, and save the system call.
    began: Option<Duration>,
    /// The time from then until it last asked.
    spent: Duration,
    /// A command could not run, so this run is void. It goes on for a moment, to find further pages that it needs.
    lacks_pages: bool,
    /// The script has called a command that may write.
    has_written: bool,
    packed_work: PackedWork,
}

impl Host for Caller<'_, '_> {
    fn call(&mut self, args: &[&[u8]], protocol: Protocol, out: &mut Vec<u8>) {
        self.call.reply.protocol = protocol;
        std::mem::swap(self.call.reply.out, out);
        if let Err(text) = self.run(args) {
            writer::error(self.call.reply.out, text);
        }
        std::mem::swap(self.call.reply.out, out);
    }

    fn may_call(&mut self, args: &[&[u8]]) -> Result<bool, &'static str> {
        let row = table::resolve(args[0], args.get(1).copied());
        let row = row.map_err(|_| "ERR Invalid command passed to redis.acl_check_cmd()")?;
        if !row.check_arity(args.len()) {
            return Err("ERR Wrong number of args for redis.acl_check_cmd()");
        }
        let id = self.call.scope.caller.user;
        Ok(id == UserId::UNRESTRICTED || self.users.by_id(id).is_some_and(|user| user.check(row, args).is_ok()))
    }

    fn is_overdue(&mut self) -> bool {
        let now = thread_cpu_time();
        self.spent = now.saturating_sub(*self.began.get_or_insert(now));
        self.spent > self.time_max
    }
}

/// This clock stands still while the thread waits for a CPU, so a busy machine or a CPU quota ends no script.
fn thread_cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

impl Caller<'_, '_> {
    /// The error is the reply.
    fn run(&mut self, args: Args<'_>) -> Result<(), &'static str> {
        let row = table::resolve(args[0], args.get(1).copied());
        let row = row.map_err(|_| "ERR Unknown Redis command called from script")?;
        if !row.check_arity(args.len()) {
            return Err("ERR Wrong number of args calling Redis command from script");
        }
        let Scope { caller, now_ms, .. } = self.call.scope;
        if caller.user != UserId::UNRESTRICTED
            && let Err(text) = self.users.check_in_script(caller, row, args, now_ms)
        {
            writer::error(self.call.reply.out, &text);
            return Ok(());
        }
        let is_on_keys = row.data.is_some() && !row.has(flag::NOSCRIPT);
        match (row.command(), args) {
            (None, _) => table::refused(self.call.reply.out, row),
            (Some(Command::Time), _) => server::write_time(self.call.reply.out, self.call.scope.now_ms),
            (Some(Command::Ping), [_]) => writer::simple(self.call.reply.out, "PONG"),
            (Some(Command::Ping | Command::Echo), [_, text]) => writer::bulk(self.call.reply.out, text),
            _ if is_on_keys => self.run_on_key(row, args)?,
            _ => return Err("ERR This Redis command is not allowed from script"),
        }
        Ok(())
    }

    fn run_on_key(&mut self, row: &'static Row, args: Args<'_>) -> Result<(), &'static str> {
        if row.writes() && !self.may_write {
            return Err("ERR Write commands are not allowed from read-only scripts.");
        }
        self.has_written |= row.writes();
        let positions = match row.keys_in(args) {
            Ok(positions) => positions,
            Err(text) => {
                writer::error(self.call.reply.out, &text);
                return Ok(());
            }
        };
        let named = || positions.iter().map(|at| args[*at]);
        let times = named().count();
        if times == 0 || named().any(|name| Some(name) != self.key) {
            return Err("ERR Script attempted to access a non local key: a script has one key in Annulus, KEYS[1]");
        }
        if args.iter().any(|argument| argument.len() > self.call.scope.value_bytes_max) {
            return Err("ERR string exceeds maximum allowed size (proto-max-bulk-len)");
        }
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
            match self.call.key.string() {
                Ok(Some(string)) => writer::bulk(self.call.reply.out, string),
                _ => writer::null(self.call.reply.out, self.call.reply.protocol),
            }
        }
        Ok(())
    }

    fn run_once(&mut self, row: &'static Row, args: Args<'_>) {
        self.packed_work.before_command(&mut self.call.key, args);
        if self.call.run_nested(row.on_one_key(), args).is_err() {
            if !std::mem::replace(&mut self.lacks_pages, true) {
                self.time_max = self.time_max.min(2 * self.spent + VOID_RUN);
            }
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
