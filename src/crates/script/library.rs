//! The Lua functions that are written in Rust.
//!
//! * `redis`: commands, replies and the log.
//! * `json`, `json_settings`, `msgpack`, `structs`, `bit`: the libraries that Redis adds to Lua.
//! * `string`, `pattern`, `random`: replacements for functions of Lua that would escape the limits of a run.

mod bit;
mod json;
mod json_settings;
mod msgpack;
mod pattern;
mod random;
mod redis;
mod string;
mod structs;

use crate::native::Library;
use crate::run::Run;
pub(crate) use json_settings::JsonSettings;
use mlua::{Lua, Result, Table};
use std::rc::Rc;

/// Maximum table nesting in JSON and MessagePack. The conversions are recursive and need [`crate::STACK_BYTES`].
const DEPTH_MAX: usize = 1000;

/// Adds the functions to the real globals. A function replaces Lua's own function of the same name.
pub(crate) fn install(lua: &Lua, run: &Rc<Run>) -> Result<()> {
    let library = |name: &str| -> Result<Library<'_>> {
        let table = lua.globals().raw_get::<Option<Table>>(name)?.map_or_else(|| lua.create_table(), Ok)?;
        lua.globals().raw_set(name, &table)?;
        Ok(Library { lua, run, table })
    };
    bit::install(&library("bit")?)?;
    json::install(&library("cjson")?)?;
    json_settings::install(&library("cjson")?)?;
    msgpack::install(&library("cmsgpack")?)?;
    random::install(&library("math")?)?;
    library("os")?.define("clock", |native| native.run.use_host(|host| host.cpu_time().as_secs_f64()))?;
    string::install(&library("string")?)?;
    structs::install(&library("struct")?)?;
    redis::install(&library("redis")?)
}
