//! The functions of `cjson` that change its settings. Each returns the values in force. Unlike in Redis, a setting ends
//! with its run, so that no script changes the result of another.

use super::DEPTH_MAX;
use crate::native::{Library, Native};
use mlua::{Result, Value};
use std::ops::RangeInclusive;

const DIGITS_MAX: usize = 14;
const COUNTS: RangeInclusive<usize> = 0..=i32::MAX as usize;

#[derive(Clone, Copy)]
pub(crate) struct JsonSettings {
    pub(super) encode_depth: usize,
    pub(super) decode_depth: usize,
    pub(super) digits: usize,
    /// NaN and the infinities are encoded, which JSON does not allow.
    pub(super) encodes_invalid_numbers: bool,
    /// A sparse array is encoded as an object, and not refused.
    pub(super) converts_sparse: bool,
    sparse_ratio: usize,
    sparse_safe: usize,
    /// It changes no result, in Redis either.
    keeps_buffer: bool,
}

impl Default for JsonSettings {
    fn default() -> Self {
        Self {
            encode_depth: DEPTH_MAX,
            decode_depth: DEPTH_MAX,
            digits: DIGITS_MAX,
            encodes_invalid_numbers: false,
            converts_sparse: false,
            sparse_ratio: 2,
            sparse_safe: 10,
            keeps_buffer: true,
        }
    }
}

impl JsonSettings {
    pub(super) fn is_sparse(self, last_index: usize, elements: usize) -> bool {
        self.sparse_ratio > 0 && last_index > self.sparse_safe.max(self.sparse_ratio * elements)
    }
}

pub(crate) fn install(library: &Library<'_>) -> Result<()> {
    library.define("encode_max_depth", |native| number(native, 1, 1..=DEPTH_MAX, |it| &mut it.encode_depth))?;
    library.define("decode_max_depth", |native| number(native, 1, 1..=DEPTH_MAX, |it| &mut it.decode_depth))?;
    library.define("encode_number_precision", |native| number(native, 1, 1..=DIGITS_MAX, |it| &mut it.digits))?;
    library.define("encode_invalid_numbers", |native| switch(native, |it| &mut it.encodes_invalid_numbers))?;
    library.define("encode_keep_buffer", |native| switch(native, |it| &mut it.keeps_buffer))?;
    library.define("encode_sparse_array", |native| {
        Ok((
            switch(native, |it| &mut it.converts_sparse)?,
            number(native, 2, COUNTS, |it| &mut it.sparse_ratio)?,
            number(native, 3, COUNTS, |it| &mut it.sparse_safe)?,
        ))
    })
}

type Field<T> = fn(&mut JsonSettings) -> &mut T;

fn number(native: &Native<'_>, position: usize, range: RangeInclusive<usize>, field: Field<usize>) -> Result<usize> {
    if native.value(position).is_nil() {
        return Ok(update(native, field, None));
    }
    match usize::try_from(native.integer(position)?) {
        Ok(value) if range.contains(&value) => Ok(update(native, field, Some(value))),
        _ => {
            Err(native
                .bad_argument(position, format!("expected integer between {} and {}", range.start(), range.end())))
        }
    }
}

fn switch(native: &Native<'_>, field: Field<bool>) -> Result<bool> {
    let value = match native.value(1) {
        Value::Nil => None,
        Value::Boolean(is_on) => Some(*is_on),
        _ => match &*native.bytes(1)? {
            b"on" => Some(true),
            b"off" => Some(false),
            _ => return Err(native.bad_argument(1, "invalid option")),
        },
    };
    Ok(update(native, field, value))
}

fn update<T: Copy>(native: &Native<'_>, field: Field<T>, value: Option<T>) -> T {
    let mut settings = native.run.json.get();
    let value = value.unwrap_or(*field(&mut settings));
    *field(&mut settings) = value;
    native.run.json.set(settings);
    value
}
