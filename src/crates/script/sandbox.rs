//! The globals that a script sees. `sandbox.lua` chooses and protects them; this file gives it the parts in Rust.

use crate::native::{Library, Native};
use crate::run::Run;
use crate::script::{FLAGS, SOURCE_BYTES_MAX};
use crate::{Call, failure, library, raw};
use mlua::chunk::ChunkMode;
use mlua::{Error, Function, IntoLuaMulti, Lua, LuaString, MultiValue, RegistryKey, Result, Table, Value};
use std::rc::Rc;

/// The name of every script in messages.
pub(crate) const SCRIPT_NAME: &str = "@user_script";
/// The same for function libraries.
pub(crate) const LIBRARY_NAME: &str = "@user_function";
/// The name of this crate's Lua code in messages.
pub(crate) const OWN_NAME: &str = "@sandbox";

/// The strings that the garbage collector must not free. The parser of Lua 5.1 does not protect a script's name from it
/// (CVE-2025-49844). And `lua_resume` creates its two messages outside any protected call, where a lack of memory would end
/// the process.
const KEPT_STRINGS: [&str; 4] =
    [SCRIPT_NAME, LIBRARY_NAME, "C stack overflow", "cannot resume non-suspended coroutine"];

/// The compiler's time is quadratic in the length of a chain of these words, and the time limit cannot interrupt it.
const JUMP_WORDS: [&[u8]; 4] = [b"and", b"or", b"elseif", b"break"];
const JUMP_WORDS_MAX: usize = 5000;

/// What a run calls.
#[derive(Clone, Copy)]
pub(crate) enum Entry {
    Script,
    /// It returns the array of its registrations.
    LibraryBody,
    Function,
}

pub(crate) struct Sandbox {
    globals: Table,
    function_globals: Table,
    /// By [`Entry`].
    enter: [RegistryKey; 3],
    starter: raw::Starter,
    _kept_strings: Vec<LuaString>,
}

impl Sandbox {
    pub(crate) fn new(lua: &Lua, run: &Rc<Run>) -> Result<Self> {
        library::install(lua, run)?;
        let helpers = Library { lua, run, table: lua.create_table()? };
        helpers.define("loadstring", load_string)?;
        helpers.define("before_coroutine", |native| {
            native.run.hook_every_instruction();
            Ok(())
        })?;
        helpers.define("caught", |native| {
            native.run.raise_stop()?;
            failure::caught(native.lua, native.value(1).clone())
        })?;
        helpers.define("note_line", |native| {
            native.run.failed_line.set(failure::current_line(native.lua));
            Ok(failure::relocated(native.lua, native.value(1)))
        })?;
        let load = |code: &'static str| lua.load(code).set_name(OWN_NAME);
        let (globals, enter_script, shared): (_, _, Table) = load(include_str!("sandbox.lua")).call(helpers.table)?;
        let (function_globals, enter_body, enter_function) =
            load(include_str!("functions.lua")).call((shared, FLAGS))?;
        let _kept_strings = KEPT_STRINGS.iter().map(|text| lua.create_string(text)).collect::<Result<_>>()?;
        Ok(Self {
            globals,
            function_globals,
            enter: [enter_script, enter_body, enter_function],
            starter: raw::Starter::new(lua)?,
            _kept_strings,
        })
    }

    pub(crate) fn compile_script(&self, lua: &Lua, code: &[u8]) -> Result<Function> {
        compile(lua, SCRIPT_NAME, code, &self.globals)
    }

    pub(crate) fn compile_library(&self, lua: &Lua, code: &[u8]) -> Result<Function> {
        compile(lua, LIBRARY_NAME, code, &self.function_globals)
    }

    /// Calls a compiled script and returns its first result.
    pub(crate) fn enter(&self, lua: &Lua, entry: Entry, script: &RegistryKey, call: Call<'_>) -> Result<Value> {
        let (has_returned, value) = self.starter.enter(&self.enter[entry as usize], script, call)?;
        if has_returned { Ok(value) } else { Err(failure::uncaught(lua, value)) }
    }
}

/// Compiles source text. Bytecode is refused, because Lua does not verify it.
fn compile(lua: &Lua, name: &str, code: &[u8], globals: &Table) -> Result<Function> {
    let words = code.split(|byte| !byte.is_ascii_alphanumeric() && *byte != b'_');
    if words.filter(|word| JUMP_WORDS.contains(word)).count() > JUMP_WORDS_MAX {
        return Err(Error::runtime(format!("more than {JUMP_WORDS_MAX} of the words and, or, elseif and break")));
    }
    lua.load(code).set_name(name).set_mode(ChunkMode::Text).set_environment(globals.clone()).into_function()
}

fn load_string(native: &Native<'_>) -> Result<MultiValue> {
    let code = native.bytes(1)?;
    if code.len() > SOURCE_BYTES_MAX {
        return Err(native.bad_argument(1, "source too long"));
    }
    native.run.spend(code.len())?;
    match compile(native.lua, SCRIPT_NAME, &code, &native.lua.convert(native.value(2))?) {
        Ok(function) => function.into_lua_multi(native.lua),
        Err(error) => (Value::Nil, failure::message(&error)).into_lua_multi(native.lua),
    }
}
