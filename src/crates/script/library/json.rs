//! The table `cjson`.
//!
//! `serde_json` does not fit: `cjson` passes strings through that are not UTF-8, and scripts store such strings.

use super::JsonSettings;
use crate::native::{Library, Native, Shape, as_number, type_name};
use mlua::{Error, Result, Table, Value};

/// A byte, and the letter that stands for the byte after a backslash.
const ESCAPES: [(u8, u8); 8] =
    [(b'"', b'"'), (b'\\', b'\\'), (b'/', b'/'), (8, b'b'), (12, b'f'), (b'\n', b'n'), (b'\r', b'r'), (b'\t', b't')];

pub(crate) fn install(library: &Library<'_>) -> Result<()> {
    library.table.raw_set("null", Value::NULL)?;
    library.define("encode", |native| {
        check_one_argument(native)?;
        let mut encoder = Encoder { native, settings: native.run.json.get(), out: Vec::new() };
        encoder.value(native.value(1), 1)?;
        native.string(encoder.out)
    })?;
    library.define("decode", |native| {
        check_one_argument(native)?;
        let mut decoder = Decoder { native, text: &native.bytes(1)?, at: 0 };
        let value = decoder.value(1)?;
        if decoder.peek()?.is_none() { Ok(value) } else { Err(decoder.expected("the end")) }
    })
}

fn check_one_argument(native: &Native<'_>) -> Result<()> {
    if native.arguments.len() == 1 { Ok(()) } else { Err(native.bad_argument(1, "expected 1 argument")) }
}

struct Encoder<'a> {
    native: &'a Native<'a>,
    settings: JsonSettings,
    out: Vec<u8>,
}

impl Encoder<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<()> {
        match value {
            Value::Nil | Value::LightUserData(_) => self.put(b"null"),
            Value::Boolean(truth) => self.put(if *truth { b"true" } else { b"false" }),
            Value::String(string) => self.string(&string.as_bytes()),
            Value::Table(_) if depth > self.settings.encode_depth => {
                Err(self.native.error(format!("Cannot serialise, excessive nesting ({depth})")))
            }
            Value::Table(table) => match Shape::of(self.native.run, table)? {
                Shape { last_index: None | Some(0), .. } => self.object(table, depth),
                Shape { last_index: Some(last), pairs } if !self.settings.is_sparse(last, pairs) => {
                    self.array(table, last, depth)
                }
                _ if self.settings.converts_sparse => self.object(table, depth),
                _ => Err(self.refuse(value, "excessively sparse array")),
            },
            _ => self.put(self.number(value, "type not supported")?.as_bytes()),
        }
    }

    fn array(&mut self, table: &Table, length: usize, depth: usize) -> Result<()> {
        for index in 1..=length {
            self.put(if index == 1 { b"[" } else { b"," })?;
            self.value(&table.raw_get(index)?, depth + 1)?;
        }
        self.put(b"]")
    }

    fn object(&mut self, table: &Table, depth: usize) -> Result<()> {
        self.put(b"{")?;
        for (index, pair) in table.pairs::<Value, Value>().enumerate() {
            let (key, value) = pair?;
            if index > 0 {
                self.put(b",")?;
            }
            match &key {
                Value::String(name) => self.string(&name.as_bytes())?,
                _ => self.string(self.number(&key, "table key must be a number or string")?.as_bytes())?,
            }
            self.put(b":")?;
            self.value(&value, depth + 1)?;
        }
        self.put(b"}")
    }

    fn number(&self, value: &Value, why_not_other: &str) -> Result<String> {
        match as_number(value) {
            Some(number) if number.is_finite() || self.settings.encodes_invalid_numbers => {
                Ok(format_number(number, self.settings.digits))
            }
            Some(_) => Err(self.refuse(value, "must not be NaN or Inf")),
            None => Err(self.refuse(value, why_not_other)),
        }
    }

    fn string(&mut self, mut rest: &[u8]) -> Result<()> {
        self.put(b"\"")?;
        while let Some(at) = rest.iter().position(|byte| matches!(byte, ..b' ' | b'"' | b'\\' | b'/' | 0x7f)) {
            self.put(&rest[..at])?;
            match ESCAPES.iter().find(|(byte, _)| *byte == rest[at]) {
                Some((_, letter)) => self.put(&[b'\\', *letter])?,
                None => self.put(format!("\\u{:04x}", rest[at]).as_bytes())?,
            }
            rest = &rest[at + 1..];
        }
        self.put(rest)?;
        self.put(b"\"")
    }

    fn put(&mut self, bytes: &[u8]) -> Result<()> {
        self.native.append(&mut self.out, bytes)
    }

    fn refuse(&self, value: &Value, why: &str) -> Error {
        self.native.error(format!("Cannot serialise {}: {why}", type_name(value)))
    }
}

struct Decoder<'a> {
    native: &'a Native<'a>,
    text: &'a [u8],
    at: usize,
}

impl<'a> Decoder<'a> {
    fn value(&mut self, depth: usize) -> Result<Value> {
        match self.peek()? {
            Some(b'[' | b'{') if depth > self.native.run.json.get().decode_depth => {
                let at = self.at + 1;
                Err(self.native.error(format!("Found too many nested data structures ({depth}) at character {at}")))
            }
            Some(b'[') => self.table(b']', "comma or array end", |this, table| table.raw_push(this.value(depth + 1)?)),
            Some(b'{') => self
                .table(b'}', "comma or object end", |this, table| table.raw_set(this.key()?, this.value(depth + 1)?)),
            Some(b'"') => self.string(),
            _ => self.word(),
        }
    }

    fn table(&mut self, close: u8, wanted: &str, element: impl Fn(&mut Self, &Table) -> Result<()>) -> Result<Value> {
        let table = self.native.lua.create_table()?;
        self.at += 1;
        let mut is_first = true;
        while self.peek()? != Some(close) {
            if !std::mem::take(&mut is_first) {
                self.require(b',', wanted)?;
            }
            element(self, &table)?;
        }
        self.at += 1;
        Ok(Value::Table(table))
    }

    fn key(&mut self) -> Result<Value> {
        let key = self.string()?;
        self.require(b':', "colon")?;
        Ok(key)
    }

    fn word(&mut self) -> Result<Value> {
        let start = self.at;
        match self.take_while(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'-' | b'.'))? {
            b"null" => Ok(Value::NULL),
            b"true" => Ok(Value::Boolean(true)),
            b"false" => Ok(Value::Boolean(false)),
            word => self.number(word)?.map(Value::Number).ok_or_else(|| {
                self.at = start;
                self.expected("value")
            }),
        }
    }

    /// `cjson` reads numbers with C's `strtod`, which also knows hexadecimal ones. Lua's conversion calls `strtod`.
    fn number(&self, word: &[u8]) -> Result<Option<f64>> {
        match String::from_utf8_lossy(word).parse() {
            _ if word.starts_with(b".") => Ok(None),
            Ok(number) => Ok(Some(number)),
            Err(_) => self.native.lua.coerce_number(self.native.string(word)?),
        }
    }

    fn string(&mut self) -> Result<Value> {
        self.require(b'"', "object key string")?;
        let mut bytes = Vec::new();
        loop {
            self.native.append(&mut bytes, self.take_while(|byte| !matches!(byte, b'"' | b'\\'))?)?;
            if self.text.get(self.at) != Some(&b'\\') {
                self.require(b'"', "string end")?;
                return self.native.string(bytes);
            }
            let (character, length) = unescape(&self.text[self.at..]).ok_or_else(|| self.expected("escape code"))?;
            bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
            self.at += length;
        }
    }

    /// Skips white space and returns the next byte.
    fn peek(&mut self) -> Result<Option<u8>> {
        self.take_while(|byte| matches!(byte, b' ' | b'\t' | b'\r' | b'\n'))?;
        Ok(self.text.get(self.at).copied())
    }

    fn require(&mut self, byte: u8, wanted: &str) -> Result<()> {
        if self.peek()? != Some(byte) {
            return Err(self.expected(wanted));
        }
        self.at += 1;
        Ok(())
    }

    fn take_while(&mut self, belongs: impl Fn(u8) -> bool) -> Result<&'a [u8]> {
        let rest = &self.text[self.at..];
        let length = rest.iter().take_while(|byte| belongs(**byte)).count();
        self.at += length;
        self.native.run.spend_bytes(length).map(|()| &rest[..length])
    }

    fn expected(&self, wanted: &str) -> Error {
        let found = if self.at == self.text.len() { "T_END" } else { "invalid token" };
        self.native.error(format!("Expected {wanted} but found {found} at character {}", self.at + 1))
    }
}

/// The character of the escape at the start of `text`, and the length of the escape.
fn unescape(text: &[u8]) -> Option<(char, usize)> {
    const UNIT_BYTES: usize = br"\u0000".len();
    if let Some((byte, _)) = ESCAPES.iter().find(|(_, letter)| text.get(1) == Some(letter)) {
        return Some((char::from(*byte), 2));
    }
    let units = text.as_chunks::<UNIT_BYTES>().0.iter().map_while(|unit| {
        let digits = unit.strip_prefix(br"\u")?;
        digits.iter().try_fold(0, |unit, digit| Some(unit << 4 | char::from(*digit).to_digit(16)? as u16))
    });
    let character = char::decode_utf16(units).next()?.ok()?;
    Some((character, character.len_utf16() * UNIT_BYTES))
}

/// Prints as `%.{digits}g` does in C.
fn format_number(number: f64, digits: usize) -> String {
    fn trimmed(text: &str) -> &str {
        if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }
    }
    if number != 0.0 && number.fract() == 0.0 && number.abs() < 10f64.powi(digits as i32) {
        return (number as i64).to_string();
    }
    let scientific = format!("{number:.*e}", digits - 1);
    let Some((mantissa, exponent)) = scientific.split_once('e') else { return scientific.to_lowercase() };
    let exponent: i32 = exponent.parse().expect("Rust prints an exponent in decimal");
    if (-4..digits as i32).contains(&exponent) {
        trimmed(&format!("{number:.*}", (digits as i32 - 1 - exponent) as usize)).into()
    } else {
        format!("{}e{exponent:+03}", trimmed(mantissa))
    }
}
