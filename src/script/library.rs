//! The Lua functions that are written in Rust.
//!
//! * `redis`: commands, replies and the log.

mod redis;

use crate::native::Library;
use crate::run::Run;
use mlua::{Lua, Result, Table};
use std::rc::Rc;

/// Adds the functions to the real globals. A function replaces Lua's own function of the same name.
pub fn install(lua: &Lua, run: &Rc<Run>) -> Result<()> {
    let library = |name: &str| -> Result<Library<'_>> {
        let table = lua.globals().raw_get::<Option<Table>>(name)?.map_or_else(|| lua.create_table(), Ok)?;
        lua.globals().raw_set(name, &table)?;
        Ok(Library { lua, run, table })
    };
    redis::install(&library("redis")?)
}
