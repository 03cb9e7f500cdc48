//! RESP replies to Lua values and back, by the rules of Redis 7. No conversion calls a metamethod.

use crate::native::{Native, Shape, as_number};
use crate::run::{Run, STEPS_PER_ELEMENT};
use crate::{Protocol, number};
use annulus_net::resp::{reader, writer};
use mlua::{Error, IntoLua, Lua, LuaString, Result, Table, Value};

/// Maximum table nesting. Other cores must be able to parse the reply, also inside the reply to EXEC.
const DEPTH_MAX: usize = reader::NESTING_MAX - 2;

/// The fields that give a returned table its type. Each lookup by a `&str` would cost a protected call.
pub(crate) struct Tags {
    err: LuaString,
    ok: LuaString,
    double: LuaString,
    big_number: LuaString,
    verbatim_string: LuaString,
    map: LuaString,
    set: LuaString,
}

impl Tags {
    pub(crate) fn new(lua: &Lua) -> Result<Self> {
        Ok(Self {
            err: lua.create_string("err")?,
            ok: lua.create_string("ok")?,
            double: lua.create_string("double")?,
            big_number: lua.create_string("big_number")?,
            verbatim_string: lua.create_string("verbatim_string")?,
            map: lua.create_string("map")?,
            set: lua.create_string("set")?,
        })
    }
}

/// A table with one field, such as `{ok = "OK"}`.
pub(crate) fn tagged(lua: &Lua, tag: &str, value: impl IntoLua) -> Result<Value> {
    lua.create_table_from([(tag, value)]).map(Value::Table)
}

/// Converts the reply of a command. `reader` limits the depth of the recursion.
pub(crate) fn read(native: &Native<'_>, reply: &[u8]) -> Result<Value> {
    let lua = native.lua;
    native.run.spend(STEPS_PER_ELEMENT)?;
    let (kind, line) = well_formed(reply.strip_suffix(b"\r\n").and_then(<[u8]>::split_first))?;
    match kind {
        b'$' | b'*' if line == b"-1" => Ok(Value::Boolean(false)),
        b'_' => Ok(Value::Nil),
        b'#' => Ok(Value::Boolean(line == b"t")),
        b':' => well_formed(reader::read_integer(reply)).map(Value::Integer),
        b'$' => native.string(well_formed(reader::read_bulk(reply))?),
        b'+' => tagged(lua, "ok", native.string(line)?),
        b'-' | b'!' => tagged(lua, "err", native.string(well_formed(reader::read_error(reply))?)?),
        b'(' => tagged(lua, "big_number", native.string(line)?),
        b',' => tagged(lua, "double", well_formed(String::from_utf8_lossy(line).parse::<f64>().ok())?),
        b'=' => {
            let body = well_formed(line.splitn(2, |byte| *byte == b'\n').nth(1))?;
            let (format, text) = well_formed(body.split_at_checked(4))?;
            let fields = [("format", native.string(&format[..3])?), ("string", native.string(text)?)];
            tagged(lua, "verbatim_string", lua.create_table_from(fields)?)
        }
        _ => read_aggregate(native, *kind, well_formed(reader::array_items(reply))?),
    }
}

fn read_aggregate(native: &Native<'_>, kind: u8, items: reader::Items<'_>) -> Result<Value> {
    let table = native.lua.create_table()?;
    let mut items = items.map(|item| read(native, item));
    match kind {
        b'%' => {
            while let (Some(key), Some(value)) = (items.next(), items.next()) {
                table.raw_set(key?, value?)?;
            }
            tagged(native.lua, "map", table)
        }
        b'~' => {
            items.try_for_each(|member| table.raw_set(member?, true))?;
            tagged(native.lua, "set", table)
        }
        _ => {
            items.zip(1..).try_for_each(|(item, index)| table.raw_seti(index, item?))?;
            Ok(Value::Table(table))
        }
    }
}

fn well_formed<T>(part: Option<T>) -> Result<T> {
    part.ok_or_else(|| Error::runtime("the reply of the command is malformed"))
}

/// Appends the value that a script has returned. After an error `out` may end with a part of the reply.
pub(crate) fn write(run: &Run, tags: &Tags, value: &Value, protocol: Protocol, out: &mut Vec<u8>) -> Result<()> {
    Writer { run, tags, protocol, end_max: out.len() + run.buffer_bytes_max, out }.value(value, 0)
}

struct Writer<'a> {
    run: &'a Run,
    tags: &'a Tags,
    protocol: Protocol,
    end_max: usize,
    out: &'a mut Vec<u8>,
}

impl Writer<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<()> {
        self.run.spend(STEPS_PER_ELEMENT)?;
        match value {
            Value::String(string) => self.bulk(&string.as_bytes())?,
            Value::Integer(integer) => writer::integer(self.out, *integer),
            Value::Number(number) if number.abs() < i64::MAX as f64 => writer::integer(self.out, *number as i64),
            // Redis replies with this value on x86-64 for a number that does not fit.
            Value::Number(_) => writer::integer(self.out, i64::MIN),
            Value::Boolean(truth) if self.run.protocol.get() == Protocol::Resp3 => {
                writer::boolean(self.out, self.protocol, *truth)
            }
            Value::Boolean(true) => writer::integer(self.out, 1),
            Value::Table(_) if depth == DEPTH_MAX => {
                return Err(Error::runtime(format!("The reply of the script is nested deeper than {DEPTH_MAX}")));
            }
            Value::Table(table) => self.table(table, depth + 1)?,
            _ => writer::null(self.out, self.protocol),
        }
        self.check_growth(0)
    }

    fn table(&mut self, table: &Table, depth: usize) -> Result<()> {
        if let Value::String(text) = table.raw_get(&self.tags.err)? {
            self.line(b'-', &text.as_bytes())
        } else if let Value::String(text) = table.raw_get(&self.tags.ok)? {
            self.line(b'+', &text.as_bytes())
        } else if let Some(number) = as_number(&table.raw_get(&self.tags.double)?) {
            self.number(b',', number::reply_text(number).as_bytes())
        } else if let Value::String(digits) = table.raw_get(&self.tags.big_number)? {
            self.number(b'(', &digits.as_bytes())
        } else if let Value::Table(fields) = table.raw_get(&self.tags.verbatim_string)?
            && let (Value::String(format), Value::String(text)) = (fields.raw_get("format")?, fields.raw_get("string")?)
        {
            self.verbatim(&format.as_bytes(), &text.as_bytes())
        } else if let Value::Table(map) = table.raw_get(&self.tags.map)? {
            writer::map_header(self.out, self.protocol, Shape::of(self.run, &map)?.pairs);
            map.for_each(|key, value| self.value(&key, depth).and_then(|()| self.value(&value, depth)))
        } else if let Value::Table(set) = table.raw_get(&self.tags.set)? {
            writer::set_header(self.out, self.protocol, Shape::of(self.run, &set)?.pairs);
            set.for_each(|member, _: Value| self.value(&member, depth))
        } else {
            let length =
                table.sequence_values::<bool>().try_fold(0, |length, _| self.run.spend(1).map(|()| length + 1))?;
            writer::array_header(self.out, length);
            (1..=length).try_for_each(|index| self.value(&table.raw_get(index)?, depth))
        }
    }

    /// A number of a kind that only RESP3 has.
    fn number(&mut self, kind: u8, text: &[u8]) -> Result<()> {
        match self.protocol {
            Protocol::Resp2 => self.bulk(text),
            Protocol::Resp3 => self.line(kind, text),
        }
    }

    fn bulk(&mut self, bytes: &[u8]) -> Result<()> {
        self.check_growth(bytes.len())?;
        writer::bulk(self.out, bytes);
        Ok(())
    }

    /// Unlike the lines of `writer`, the line of a script may be empty and need not be UTF-8.
    fn line(&mut self, kind: u8, text: &[u8]) -> Result<()> {
        self.check_growth(text.len())?;
        self.out.push(kind);
        self.out.extend(text.iter().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte }));
        self.out.extend_from_slice(b"\r\n");
        Ok(())
    }

    fn verbatim(&mut self, format: &[u8], text: &[u8]) -> Result<()> {
        self.check_growth(text.len())?;
        let format = format.get(..3).filter(|format| format.iter().all(u8::is_ascii_alphanumeric));
        writer::verbatim(self.out, self.protocol, &String::from_utf8_lossy(format.unwrap_or(b"txt")), text);
        Ok(())
    }

    fn check_growth(&self, more: usize) -> Result<()> {
        if self.out.len() + more > self.end_max {
            let bytes_max = self.run.buffer_bytes_max;
            return Err(Error::runtime(format!("The reply of the script is larger than {bytes_max} bytes")));
        }
        self.run.spend_bytes(more)
    }
}
