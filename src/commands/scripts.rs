//! EVAL and SCRIPT: scripts on one key, and which commands they may call. The crate `script` is the interpreter.
//!
//! A script is a data command on a draft of its key. In a cluster it claims the key, and may run more than once before its write is sent.
//! So it may call nothing that has an effect beyond the draft.
//!
//! Invariant: a script that raises an error, or runs for too long, changes nothing.

use std::sync::Arc;
use std::time::{Duration, Instant};

use annulus_engine::Key;
use annulus_net::resp::{Protocol, writer};
use annulus_object::Database;
use annulus_script::{Call, Ended, Host, Interpreter, Script, sha, sha_from_hex, sha_to_hex};

use super::data::{Data, Draft, Keys, Outcome, parse_integer};
use super::table::refusals::OLD_MEMBER;
use super::table::{self, Command, Route, Row, flag};
use super::{Args, server, session};
use crate::node::scripts::{Came, KnownScripts};

/// Which argument of EVAL is its first key.
pub const KEY_ARGUMENT: usize = 3;

const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";

/// What one core needs to run scripts.
pub struct Scripts {
    interpreter: Interpreter,
    known: Arc<KnownScripts>,
    /// `busy-reply-threshold`.
    pub time_max_ms: u32,
}

impl Scripts {
    /// With the scripts of its node.
    pub fn new(known: Arc<KnownScripts>, time_max_ms: u32) -> Self {
        Self { interpreter: Interpreter::default(), known, time_max_ms }
    }

    /// The script of an EVAL or EVALSHA, which all cores know from now on. The error is the reply.
    pub fn find(&mut self, command: Command, args: Args<'_>) -> Result<Arc<Script>, String> {
        if matches!(command, Command::EvalSha | Command::EvalShaRo) {
            return self.by_digest(args[1]).ok_or_else(|| NO_SCRIPT.to_owned());
        }
        self.known.get(&sha(args[1])).map_or_else(|| self.learn(args[1], Came::Run), Ok)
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
            // A script ends by itself long before anybody could ask for that.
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

/// EVAL and its like, on the core of the key.
#[inline(never)]
pub fn eval<'v, K: Keys<'v>>(command: Command, data: &mut Data<'_, K>, key: &Key<'_>, args: Args<'_>) -> Outcome {
    if !is_read_only(command) && !data.keys.is_exclusive() {
        table::refuse(data.out, "EVAL", &OLD_MEMBER);
        return Outcome::Done(None);
    }
    let mut draft = match Draft::read(data, key) {
        Ok(draft) => draft,
        Err(outcome) => return outcome,
    };
    let start = data.out.len();
    match run(command, data.on(&mut draft), Some(key), args) {
        Ended::Returned => draft.write(data, key, start),
        Ended::Failed | Ended::Overdue => draft.discard(),
    }
}

fn is_read_only(command: Command) -> bool {
    matches!(command, Command::EvalRo | Command::EvalShaRo)
}

/// Runs the script of a checked EVAL on a draft, and writes its reply.
pub fn run(command: Command, mut data: Data<'_, &mut Draft>, key: Option<&Key<'_>>, args: Args<'_>) -> Ended {
    let scripts = data.scripts.take().expect("no script calls a script");
    let script = match scripts.find(command, args) {
        Ok(script) => script,
        Err(text) => {
            writer::error(data.out, &text);
            return Ended::Failed;
        }
    };
    let count = declared_keys(args).expect("routing has checked the keys").len();
    // The arguments may have the key's stored name.
    let keys = key.map_or_else(Vec::new, |key| vec![Database::split(key.bytes).1; count]);
    let call = Call { keys: &keys, arguments: &args[KEY_ARGUMENT + count..], protocol: data.protocol };
    let (may_write, time_max) =
        (script.may_write() && !is_read_only(command), Duration::from_millis(scripts.time_max_ms.into()));
    let mut out = std::mem::take(data.out);
    let mut host = Caller { data, key, may_write, time_max, began: None };
    let ended = scripts.interpreter.run(&script, call, &mut host, &mut out);
    *host.data.out = out;
    ended
}

/// Runs the commands that a script calls.
struct Caller<'a, 'd> {
    data: Data<'a, &'d mut Draft>,
    key: Option<&'a Key<'a>>,
    may_write: bool,
    time_max: Duration,
    /// When the interpreter first asked for the time. A short script is never timed, so a pause of the machine does not end it.
    began: Option<Instant>,
}

impl Host for Caller<'_, '_> {
    fn call(&mut self, args: &[&[u8]], protocol: Protocol, out: &mut Vec<u8>) {
        self.data.protocol = protocol;
        std::mem::swap(self.data.out, out);
        if let Err(text) = self.run(args) {
            writer::error(self.data.out, text);
        }
        std::mem::swap(self.data.out, out);
    }

    fn is_overdue(&mut self) -> bool {
        self.began.get_or_insert_with(Instant::now).elapsed() > self.time_max
    }
}

impl Caller<'_, '_> {
    /// The error is the reply.
    fn run(&mut self, args: Args<'_>) -> Result<(), &'static str> {
        let row = table::resolve(args[0], args.get(1).copied());
        let row = row.map_err(|_| "ERR Unknown Redis command called from script")?;
        if !row.check_arity(args.len()) {
            return Err("ERR Wrong number of args calling Redis command from script");
        }
        let is_on_keys =
            matches!(row.route, Route::OneKey | Route::Gather(_) | Route::Rounds) && !row.has(flag::NOSCRIPT);
        match (row.command(), args) {
            (None, _) => table::refused(self.data.out, row),
            (Some(Command::Time), _) => server::write_time(self.data.out, self.data.now_ms),
            (Some(Command::Ping), [_]) => writer::simple(self.data.out, "PONG"),
            (Some(Command::Ping | Command::Echo), [_, text]) => writer::bulk(self.data.out, text),
            _ if is_on_keys => self.run_on_key(row, args)?,
            _ => return Err("ERR This Redis command is not allowed from script"),
        }
        Ok(())
    }

    fn run_on_key(&mut self, row: &'static Row, args: Args<'_>) -> Result<(), &'static str> {
        if row.writes() && !self.may_write {
            return Err("ERR Write commands are not allowed from read-only scripts.");
        }
        let named = || row.key_positions(args.len()).map(|at| args[at]);
        let key = self.key.filter(|key| named().eq([Database::split(key.bytes).1]));
        let key =
            key.ok_or("ERR Script attempted to access a non local key: a script has one key in Annulus, KEYS[1]")?;
        if args.iter().any(|argument| argument.len() > self.data.value_bytes_max) {
            return Err("ERR string exceeds maximum allowed size (proto-max-bulk-len)");
        }
        if row.command() == Some(Command::MGet) {
            writer::array_header(self.data.out, 1);
        }
        super::run(row.on_one_key().command().expect("the row is served"), &mut self.data, key, args);
        Ok(())
    }
}
