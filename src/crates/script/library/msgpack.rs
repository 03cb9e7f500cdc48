//! The table `cmsgpack`: Lua values to MessagePack and back. `rmp` knows the format.

use super::DEPTH_MAX;
use crate::native::{Library, Native, Shape, push_result};
use mlua::{Error, ExternalResult, MultiValue, Result, Table, Value};
use rmp::{Marker, decode, encode};

/// Redis packs a table that is nested deeper as nil.
const PACKED_DEPTH_MAX: usize = 16;

pub(crate) fn install(library: &Library<'_>) -> Result<()> {
    library.define("pack", |native| {
        if native.arguments.is_empty() {
            return Err(native.bad_argument(0, "MessagePack pack needs input."));
        }
        let mut out = Vec::new();
        native.arguments.iter().try_for_each(|value| pack(native, value, 0, &mut out))?;
        native.string(out)
    })?;
    library.define("unpack", |native| Unpacker { native, rest: &native.bytes(1)? }.values(usize::MAX))?;
    library.define("unpack_one", |native| unpack_part(native, 1, native.integer_or(2, 0)?))?;
    library.define("unpack_limit", |native| unpack_part(native, native.integer(2)?, native.integer_or(3, 0)?))
}

fn pack(native: &Native<'_>, value: &Value, depth: usize, out: &mut Vec<u8>) -> Result<()> {
    native.check_growth(out.len(), 1)?;
    match value {
        Value::Boolean(truth) => encode::write_bool(out, *truth).into_lua_err(),
        Value::Integer(integer) => encode::write_sint(out, *integer).map(drop).into_lua_err(),
        Value::Number(number) if f64::from(*number as f32) == *number => {
            encode::write_f32(out, *number as f32).into_lua_err()
        }
        Value::Number(number) => encode::write_f64(out, *number).into_lua_err(),
        Value::String(string) => {
            let bytes = string.as_bytes();
            encode::write_str_len(out, bytes.len() as u32).into_lua_err()?;
            native.append(out, &bytes)
        }
        Value::Table(table) if depth < PACKED_DEPTH_MAX => pack_table(native, table, depth + 1, out),
        _ => encode::write_nil(out).into_lua_err(),
    }
}

fn pack_table(native: &Native<'_>, table: &Table, depth: usize, out: &mut Vec<u8>) -> Result<()> {
    let Shape { pairs, last_index } = Shape::of(native.run, table)?;
    if last_index == Some(pairs) {
        encode::write_array_len(out, pairs as u32).into_lua_err()?;
        (1..=pairs).try_for_each(|index| pack(native, &table.raw_get(index)?, depth, out))
    } else {
        encode::write_map_len(out, pairs as u32).into_lua_err()?;
        table.for_each(|key, value| pack(native, &key, depth, out).and_then(|()| pack(native, &value, depth, out)))
    }
}

/// The first result is the offset of the next value, or -1 at the end of the input.
fn unpack_part(native: &Native<'_>, limit: i64, offset: i64) -> Result<MultiValue> {
    let input = native.bytes(1)?;
    let (Ok(limit), Ok(offset)) = (usize::try_from(limit), usize::try_from(offset)) else {
        return Err(native.error(format!("Invalid request to unpack with offset of {offset} and limit of {limit}.")));
    };
    let Some(rest) = input.get(offset..) else {
        return Err(native.error(format!("Start offset {offset} greater than input length {}.", input.len())));
    };
    let mut unpacker = Unpacker { native, rest };
    let mut results = unpacker.values(limit)?;
    let next = if unpacker.rest.is_empty() { -1 } else { (input.len() - unpacker.rest.len()) as i64 };
    results.push_front(Value::Integer(next));
    Ok(results)
}

struct Unpacker<'a> {
    native: &'a Native<'a>,
    rest: &'a [u8],
}

impl<'a> Unpacker<'a> {
    fn values(&mut self, limit: usize) -> Result<MultiValue> {
        let mut results = MultiValue::new();
        while results.len() < limit && !self.rest.is_empty() {
            push_result(self.native, &mut results, self.value(0)?)?;
        }
        Ok(results)
    }

    fn value(&mut self, depth: usize) -> Result<Value> {
        use Marker::*;
        self.native.run.spend(1)?;
        if depth > DEPTH_MAX {
            return Err(self.native.error("Too many nested data structures in input."));
        }
        match Marker::from_u8(*self.rest.first().ok_or_else(|| self.missing())?) {
            Null => self.read(decode::read_nil).map(|()| Value::Nil),
            True | False => self.read(decode::read_bool).map(Value::Boolean),
            FixPos(_) | FixNeg(_) | U8 | U16 | U32 | U64 | I8 | I16 | I32 | I64 => {
                self.read(decode::read_int).map(Value::Number)
            }
            F32 => self.read(decode::read_f32).map(|number| Value::Number(number.into())),
            F64 => self.read(decode::read_f64).map(Value::Number),
            FixStr(_) | Str8 | Str16 | Str32 => {
                let length = self.read(decode::read_str_len)? as usize;
                self.native.string(self.rest.split_off(..length).ok_or_else(|| self.missing())?)
            }
            FixArray(_) | Array16 | Array32 => {
                let table = self.native.lua.create_table()?;
                for index in 1..=self.read(decode::read_array_len)? {
                    table.raw_set(index, self.value(depth + 1)?)?;
                }
                Ok(Value::Table(table))
            }
            FixMap(_) | Map16 | Map32 => {
                let table = self.native.lua.create_table()?;
                for _ in 0..self.read(decode::read_map_len)? {
                    table.raw_set(self.value(depth + 1)?, self.value(depth + 1)?)?;
                }
                Ok(Value::Table(table))
            }
            _ => Err(self.native.error("Bad data format in input.")),
        }
    }

    /// The caller has checked the marker, so `read` fails only at the end of the input.
    fn read<T, E>(&mut self, read: fn(&mut &'a [u8]) -> std::result::Result<T, E>) -> Result<T> {
        read(&mut self.rest).map_err(|_| self.missing())
    }

    fn missing(&self) -> Error {
        self.native.error("Missing bytes in input.")
    }
}
