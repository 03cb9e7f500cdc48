//! The functions of `string` whose versions in C can run for a long time without a check of the time limit.

use super::pattern::Matcher;
use crate::native::{Library, Native};
use crate::sandbox::OWN_NAME;
use mlua::{IntoLuaMulti, LuaString, MultiValue, Result, Value};
use std::ops::Range;

/// `string.lua` makes `gmatch` from `next_match`, and completes `gsub`.
pub(crate) fn install(library: &Library<'_>) -> Result<()> {
    library.define("find", find)?;
    library.define("match", first_match)?;
    library.define("gmatch", next_match)?;
    library.define("gsub", substitute)?;
    library.define("upper", |native| native.string(native.bytes(1)?.to_ascii_uppercase()))?;
    library.define("lower", |native| native.string(native.bytes(1)?.to_ascii_lowercase()))?;
    library.define("reverse", |native| native.string(native.bytes(1)?.iter().rev().copied().collect::<Vec<u8>>()))?;
    library.define("rep", |native| {
        let (piece, times) = (native.bytes(1)?, native.integer(2)?.max(0) as usize);
        native.check_growth(0, piece.len().saturating_mul(times))?;
        native.string(piece.repeat(times))
    })?;
    library.lua.load(include_str!("string.lua")).set_name(OWN_NAME).exec()
}

/// The offset for the third argument, which counts from 1, or from the end if it is negative.
fn start_offset(native: &Native<'_>, subject: &[u8]) -> Result<usize> {
    let (position, length) = (native.integer_or(3, 1)?, subject.len() as i64);
    let offset = if position < 0 { length + position } else { position - 1 };
    Ok(offset.clamp(0, length) as usize)
}

fn split_anchor(pattern: &[u8]) -> (bool, &[u8]) {
    pattern.strip_prefix(b"^").map_or((false, pattern), |rest| (true, rest))
}

fn is_true(value: &Value) -> bool {
    !matches!(value, Value::Nil | Value::Boolean(false))
}

/// The offset at which the search continues after a match.
fn after(found: &Range<usize>) -> usize {
    found.end + usize::from(found.is_empty())
}

fn find(native: &Native<'_>) -> Result<MultiValue> {
    let (subject, pattern) = (native.bytes(1)?, native.bytes(2)?);
    let from = start_offset(native, &subject)?;
    if is_true(native.value(4)) || !pattern.iter().any(|byte| b"^$*+?.([%-".contains(byte)) {
        let skipped = memchr::memmem::find(&subject[from..], &pattern);
        native.run.spend_bytes(skipped.unwrap_or(subject.len()) + pattern.len())?;
        let Some(skipped) = skipped else { return Value::Nil.into_lua_multi(native.lua) };
        return (from + skipped + 1, from + skipped + pattern.len()).into_lua_multi(native.lua);
    }
    let (is_anchored, pattern) = split_anchor(&pattern);
    let mut matcher = Matcher::new(native, &subject, pattern);
    let Some(found) = matcher.find(from, is_anchored)? else { return Value::Nil.into_lua_multi(native.lua) };
    let captures = if matcher.has_captures() { matcher.captures(&found)? } else { MultiValue::new() };
    (found.start + 1, found.end, captures).into_lua_multi(native.lua)
}

fn first_match(native: &Native<'_>) -> Result<MultiValue> {
    let (subject, pattern) = (native.bytes(1)?, native.bytes(2)?);
    let (is_anchored, pattern) = split_anchor(&pattern);
    let mut matcher = Matcher::new(native, &subject, pattern);
    match matcher.find(start_offset(native, &subject)?, is_anchored)? {
        Some(found) => matcher.captures(&found),
        None => Value::Nil.into_lua_multi(native.lua),
    }
}

/// Takes a subject, a pattern, an offset and whether the match must begin there.
/// Returns the offset for the next call and, after a match, its two offsets and its captures.
fn next_match(native: &Native<'_>) -> Result<MultiValue> {
    let (subject, pattern) = (native.bytes(1)?, native.bytes(2)?);
    let mut matcher = Matcher::new(native, &subject, &pattern);
    match matcher.find(native.integer(3)? as usize, is_true(native.value(4)))? {
        Some(found) => (after(&found), found.start, found.end, matcher.captures(&found)?).into_lua_multi(native.lua),
        None => (subject.len() + 1).into_lua_multi(native.lua),
    }
}

/// `gsub` with a template. Returns the new string and the number of matches.
fn substitute(native: &Native<'_>) -> Result<(Value, i64)> {
    let (subject, pattern) = (native.bytes(1)?, native.bytes(2)?);
    let template = native.bytes(3).map_err(|_| native.bad_argument(3, "string/function/table expected"))?;
    let (is_anchored, pattern) = split_anchor(&pattern);
    let most = native.integer_or(4, i64::MAX)?.min(if is_anchored { 1 } else { i64::MAX });
    let mut matcher = Matcher::new(native, &subject, pattern);
    let mut out = Vec::new();
    let (mut copied, mut from, mut count) = (0, 0, 0);
    while count < most
        && let Some(found) = matcher.find(from, is_anchored)?
    {
        native.append(&mut out, &subject[copied..found.start])?;
        let mut rest = &*template;
        while let Some(at) = memchr::memchr(b'%', rest) {
            native.append(&mut out, &rest[..at])?;
            match rest.get(at + 1).copied().unwrap_or(0) {
                b'0' => native.append(&mut out, &subject[found.clone()])?,
                digit @ b'1'..=b'9' => {
                    let capture: LuaString = native.lua.unpack(matcher.capture(usize::from(digit - b'1'), &found)?)?;
                    native.append(&mut out, &capture.as_bytes())?;
                }
                other => out.push(other),
            }
            rest = rest.get(at + 2..).unwrap_or_default();
        }
        native.append(&mut out, rest)?;
        (copied, from, count) = (found.end, after(&found), count + 1);
    }
    native.append(&mut out, &subject[copied..])?;
    Ok((native.string(out)?, count))
}
