//! Shared support for Lua functions that are written in Rust: arguments, Lua-style errors, and limits.

use crate::failure;
use crate::run::Run;
use mlua::{BorrowedBytes, Error, Function, IntoLuaMulti, Lua, MultiValue, Result, Table, Value};
use std::fmt::Display;
use std::rc::Rc;

/// Maximum number of values on the stack of one Lua function.
const RESULTS_MAX: usize = 8000;

/// A table that is being filled with functions.
pub(crate) struct Library<'a> {
    pub lua: &'a Lua,
    pub run: &'a Rc<Run>,
    pub table: Table,
}

impl Library<'_> {
    pub(crate) fn define<R: IntoLuaMulti>(
        &self,
        name: &'static str,
        body: impl Fn(&Native<'_>) -> Result<R> + 'static,
    ) -> Result<()> {
        self.table.raw_set(name, Native::function(self.lua, self.run, name, body)?)
    }
}

/// One call of a function. Positions of arguments count from 1, as in Lua's messages.
pub(crate) struct Native<'a> {
    pub lua: &'a Lua,
    pub run: &'a Run,
    pub arguments: MultiValue,
    name: &'static str,
}

impl Native<'_> {
    /// Makes a Lua function, whose messages have this name.
    pub(crate) fn function<R: IntoLuaMulti>(
        lua: &Lua,
        run: &Rc<Run>,
        name: &'static str,
        body: impl Fn(&Native<'_>) -> Result<R> + 'static,
    ) -> Result<Function> {
        let run = Rc::clone(run);
        lua.create_function(move |lua, arguments: MultiValue| {
            run.spend(arguments.len())?;
            body(&Native { lua, run: &run, name, arguments })
        })
    }

    pub(crate) fn value(&self, position: usize) -> &Value {
        self.arguments.get(position - 1).unwrap_or(&Value::Nil)
    }

    pub(crate) fn bytes(&self, position: usize) -> Result<BorrowedBytes> {
        let string = self.lua.coerce_string(self.value(position).clone())?;
        string.map(|string| string.as_bytes()).ok_or_else(|| self.expected(position, "string"))
    }

    pub(crate) fn number(&self, position: usize) -> Result<f64> {
        self.lua.coerce_number(self.value(position).clone())?.ok_or_else(|| self.expected(position, "number"))
    }

    /// Saturates at 32 bits, so that sums of arguments cannot overflow.
    pub(crate) fn integer(&self, position: usize) -> Result<i64> {
        Ok(i64::from(self.number(position)? as i32))
    }

    pub(crate) fn integer_or(&self, position: usize, default: i64) -> Result<i64> {
        if self.value(position).is_nil() { Ok(default) } else { self.integer(position) }
    }

    pub(crate) fn error(&self, message: impl Display) -> Error {
        failure::located(self.lua, message)
    }

    pub(crate) fn bad_argument(&self, position: usize, why: impl Display) -> Error {
        self.error(format!("bad argument #{position} to '{}' ({why})", self.name))
    }

    fn expected(&self, position: usize, wanted: &str) -> Error {
        let got = self.arguments.get(position - 1).map_or("no value", type_name);
        self.bad_argument(position, format!("{wanted} expected, got {got}"))
    }

    /// Checks size and time before a buffer of `length` bytes grows by `more`.
    pub(crate) fn check_growth(&self, length: usize, more: usize) -> Result<()> {
        if length.saturating_add(more) > self.run.buffer_bytes_max {
            return Err(self.too_large());
        }
        self.run.spend_bytes(more)
    }

    /// The error for a buffer beyond that size.
    pub(crate) fn too_large(&self) -> Error {
        let bytes_max = self.run.buffer_bytes_max;
        self.error(format!("'{}' needs more than {bytes_max} bytes, its share of memory-limit", self.name))
    }

    pub(crate) fn append(&self, buffer: &mut Vec<u8>, bytes: &[u8]) -> Result<()> {
        self.check_growth(buffer.len(), bytes.len())?;
        buffer.extend_from_slice(bytes);
        Ok(())
    }

    pub(crate) fn string(&self, bytes: impl AsRef<[u8]>) -> Result<Value> {
        self.run.spend_bytes(bytes.as_ref().len())?;
        self.lua.create_string(bytes).map(Value::String)
    }
}

/// The name that Lua's `type` returns.
pub(crate) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::LightUserData(_) => "userdata",
        other => other.type_name(),
    }
}

/// Lua 5.1 has one type of number, which `mlua` shows as two.
pub(crate) fn as_number(value: &Value) -> Option<f64> {
    value.as_number().or(value.as_integer().map(|integer| integer as f64))
}

/// Appends a result, for functions whose result count depends on the input. Fails beyond `RESULTS_MAX`.
pub(crate) fn push_result(native: &Native<'_>, results: &mut MultiValue, value: Value) -> Result<()> {
    if results.len() >= RESULTS_MAX {
        return Err(native.error("too many results"));
    }
    results.push_back(value);
    Ok(())
}

/// The keys of a table, as far as they decide between an array and a map.
pub(crate) struct Shape {
    pub pairs: usize,
    /// The highest key, if all keys are positive integers. 0 for an empty table.
    pub last_index: Option<usize>,
}

impl Shape {
    pub(crate) fn of(run: &Run, table: &Table) -> Result<Self> {
        let mut shape = Self { pairs: 0, last_index: Some(0) };
        table.for_each(|key: Value, _: bool| {
            let index = key.as_usize().filter(|index| *index > 0);
            shape.pairs += 1;
            shape.last_index = shape.last_index.zip(index).map(|(last, index)| last.max(index));
            run.spend(1)
        })?;
        Ok(shape)
    }
}
