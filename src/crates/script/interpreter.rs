//! The Lua state of one core, its compiled functions, and one run from start to reply.

use crate::run::Run;
use crate::sandbox::{Entry, Sandbox};
use crate::{
    Call, Ended, FunctionInfo, FunctionLibrary, Host, Protocol, Script, Sha, failure, functions, reply, sha_to_hex,
};
use annulus_net::resp::writer;
use mlua::{Lua, LuaOptions, RegistryKey, StdLib, Table, Thread, Value};
use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::rc::Rc;

/// Room for a few values of the largest size. Garbage counts until Lua has collected it.
const MEMORY_BYTES_MAX: usize = 256 << 20;
/// The longest reply, command or string that Rust builds for a script, if the memory limit is not lower.
const BUFFER_BYTES_MAX: usize = 64 << 20;
/// A state that holds more than 1/`IDLE_SHARE` of its limit after a run is dropped, so that an idle core does not hold
/// the garbage, and the next script has room.
const IDLE_SHARE: usize = 8;
const CACHED_SCRIPTS_MAX: usize = 1024;
const CACHED_SOURCE_BYTES_MAX: usize = 4 << 20;

const OVERDUE: &str = "BUSY The script ran longer than busy-reply-threshold, was ended and has changed nothing";

/// Runs scripts, one at a time. Each core has one interpreter, which makes its Lua state at the first use.
pub struct Interpreter {
    state: Option<State>,
    memory_bytes_max: usize,
}

impl Default for Interpreter {
    fn default() -> Self {
        Self::with_memory_limit(MEMORY_BYTES_MAX)
    }
}

impl Interpreter {
    /// An interpreter whose Lua state takes at most `bytes`, and never more than 256 MiB.
    pub fn with_memory_limit(bytes: usize) -> Self {
        Self { state: None, memory_bytes_max: bytes.clamp(1, MEMORY_BYTES_MAX) }
    }

    /// The memory that the Lua state holds now.
    pub fn memory_bytes(&self) -> usize {
        self.state.as_ref().map_or(0, |state| state.lua.used_memory())
    }

    /// Checks that the script compiles, and keeps the result for later runs. The error is the text of an error reply.
    pub fn compile(&mut self, script: &Script) -> Result<(), String> {
        let result = self.state_with(script).map(drop);
        self.drop_large_state();
        result
    }

    /// Runs the script, after compiling it if necessary. Appends exactly one RESP reply to `out`, however the run ends.
    pub fn run(&mut self, script: &Script, call: Call<'_>, host: &mut dyn Host, out: &mut Vec<u8>) -> Ended {
        let ended = match self.state_with(script) {
            Ok(state) => state.answer(script, call, host, out),
            Err(text) => {
                writer::error(out, &text);
                Ended::Failed
            }
        };
        self.drop_large_state();
        ended
    }

    /// Checks a library by running its body, which calls no command. The error is the text of an error reply.
    pub fn load_library(&mut self, source: &[u8], host: &mut dyn Host) -> Result<FunctionLibrary, String> {
        let code = functions::code_of(source)?;
        let functions = self.state()?.functions_of(code, host);
        self.drop_large_state();
        FunctionLibrary::new(source, &functions?).ok_or_else(|| "ERR No functions registered".to_owned())
    }

    /// Drops the local variables of a function's library: its next call runs the library's body again.
    pub fn reset_library(&mut self, function: &Script) {
        if let Some(compiled) = self.state.as_mut().and_then(|state| state.compiled.get_mut(function.sha())) {
            compiled.callbacks.take();
        }
    }

    fn drop_large_state(&mut self) {
        if self.memory_bytes() > self.memory_bytes_max / IDLE_SHARE {
            self.state = None;
        }
    }

    fn state(&mut self) -> Result<&mut State, String> {
        Ok(match &mut self.state {
            Some(state) => state,
            none => none.insert(State::new(self.memory_bytes_max).map_err(|error| failure::reply_text(&error))?),
        })
    }

    fn state_with(&mut self, script: &Script) -> Result<&State, String> {
        let state = self.state()?;
        state
            .compile(script)
            .map_err(|error| format!("ERR Error compiling script (new function): {}", failure::message(&error)))?;
        Ok(state)
    }
}

struct Compiled {
    chunk: RegistryKey,
    /// The functions of a library by name, once its body has run.
    callbacks: OnceCell<BTreeMap<String, RegistryKey>>,
}

struct State {
    /// Registry keys and not `Function`s: `mlua` has only 8,000 handles, and the arguments of a command need them.
    compiled: BTreeMap<Sha, Compiled>,
    compiled_source_bytes: usize,
    sandbox: Sandbox,
    tags: reply::Tags,
    run: Rc<Run>,
    thread: Thread,
    lua: Lua,
}

impl State {
    fn new(memory_bytes_max: usize) -> mlua::Result<Self> {
        let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::default())?;
        let run = Rc::new(Run::new(memory_bytes_max.min(BUFFER_BYTES_MAX)));
        let sandbox = Sandbox::new(&lua, &run)?;
        let tags = reply::Tags::new(&lua)?;
        run.install_hook(&lua)?;
        lua.set_memory_limit(memory_bytes_max)?;
        Ok(Self {
            compiled: BTreeMap::new(),
            compiled_source_bytes: 0,
            sandbox,
            tags,
            run,
            thread: lua.current_thread(),
            lua,
        })
    }

    fn compile(&mut self, script: &Script) -> mlua::Result<()> {
        if self.compiled.contains_key(script.sha()) {
            return Ok(());
        }
        let function = match script.function() {
            None => self.sandbox.compile_script(&self.lua, script.code())?,
            Some(_) => self.sandbox.compile_library(&self.lua, script.code())?,
        };
        // Only clients that generate scripts fill the cache. Compiling the scripts in use again costs little beside
        // that.
        if self.compiled.len() >= CACHED_SCRIPTS_MAX || self.compiled_source_bytes >= CACHED_SOURCE_BYTES_MAX {
            self.compiled.clear();
            self.compiled_source_bytes = 0;
            self.lua.expire_registry_values();
        }
        let chunk = self.lua.create_registry_value(function)?;
        self.compiled.insert(*script.sha(), Compiled { chunk, callbacks: OnceCell::new() });
        self.compiled_source_bytes += script.source().len();
        Ok(())
    }

    /// Runs a library's body, and converts each of its registrations.
    fn run_body<T, C: FromIterator<T>>(
        &self,
        body: &RegistryKey,
        convert: impl Fn(&Table) -> mlua::Result<T>,
    ) -> mlua::Result<C> {
        let call = Call { keys: &[], arguments: &[], protocol: Protocol::Resp2 };
        let registrations: Table =
            self.lua.convert(self.sandbox.enter(&self.lua, Entry::LibraryBody, body, call)?)?;
        registrations.sequence_values::<Table>().map(|registration| convert(&registration?)).collect()
    }

    fn functions_of(&self, code: &[u8], host: &mut dyn Host) -> Result<Vec<FunctionInfo>, String> {
        let body = self.sandbox.compile_library(&self.lua, code).and_then(|body| self.lua.create_registry_value(body));
        let body = body.map_err(|error| format!("ERR Error compiling function: {}", failure::message(&error)))?;
        let result =
            self.run.with_host(&self.lua, &self.thread, host, || self.run_body(&body, FunctionInfo::of_registration));
        result.map_err(|error| match self.run.is_overdue() {
            true => "ERR Error registering functions: ERR FUNCTION LOAD timeout".to_owned(),
            false => format!("ERR Error registering functions: {}", failure::reply_text(&error)),
        })
    }

    fn call(&self, script: &Script, call: Call<'_>) -> mlua::Result<Value> {
        let Compiled { chunk, callbacks } = &self.compiled[script.sha()];
        let Some(function) = script.function() else {
            return self.sandbox.enter(&self.lua, Entry::Script, chunk, call);
        };
        let callbacks = match callbacks.get() {
            Some(callbacks) => callbacks,
            None => {
                let named = |it: &Table| Ok((it.raw_get::<String>("name")?, it.raw_get::<RegistryKey>("callback")?));
                let registered = self.run_body(chunk, named)?;
                callbacks.get_or_init(|| registered)
            }
        };
        let callback = callbacks.get(function.name()).ok_or_else(|| mlua::Error::runtime("Function not found"))?;
        self.sandbox.enter(&self.lua, Entry::Function, callback, call)
    }

    fn answer(&self, script: &Script, call: Call<'_>, host: &mut dyn Host, out: &mut Vec<u8>) -> Ended {
        let start = out.len();
        let result = self.run.with_host(&self.lua, &self.thread, host, || {
            let value = self.call(script, call)?;
            reply::write(&self.run, &self.tags, &value, call.protocol, out)
        });
        let (ended, text) = match (self.run.is_overdue(), result) {
            (false, Ok(())) => return Ended::Returned,
            (false, Err(error)) => (Ended::Failed, failure::reply_text(&error) + &self.place_of_failure(script)),
            (true, _) => (Ended::Overdue, OVERDUE.into()),
        };
        out.truncate(start);
        writer::error(out, &text);
        ended
    }

    fn place_of_failure(&self, script: &Script) -> String {
        let hex = sha_to_hex(script.sha());
        let name = script.function().map_or(&hex[..], |function| function.name().as_bytes());
        let place = |(source, line)| format!(" script: {}, on {source}:{line}.", name.escape_ascii());
        self.run.failed_line.get().map(place).unwrap_or_default()
    }
}
