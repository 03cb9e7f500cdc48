//! A reply as a tree, and the tree as JSON.
//!
//! Invariant: the order of a map's fields is the node's.

use std::io;

use annulus_net::resp::reader;
use serde::{Serialize, Serializer};
use serde_json::ser::{CharEscape, CompactFormatter, Formatter};
use serde_json::value::RawValue;

use crate::commands::survey::printable;

/// One reply, or a part of one.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Value {
    /// RESP null.
    Null,
    /// A boolean.
    Flag(bool),
    /// A whole number.
    Integer(i64),
    /// Another number, as it was written.
    Number(String),
    /// Any text.
    Text(String),
    /// Several values.
    List(Vec<Value>),
    /// Named values.
    Map(Vec<(String, Value)>),
}

impl Value {
    /// Parses a complete reply. [`reader::reply_end`] has found its end, and has bounded its nesting.
    pub(crate) fn read(reply: &[u8]) -> Self {
        Self::read_with(reply, |bytes| String::from_utf8_lossy(bytes).into_owned())
    }

    /// Parses a complete reply whose strings are a user's bytes: each is escaped, and cut short if it is long.
    pub(crate) fn read_data(reply: &[u8]) -> Self {
        Self::read_with(reply, printable)
    }

    fn read_with(reply: &[u8], text: fn(&[u8]) -> String) -> Self {
        let line = || text(reply[1..].strip_suffix(b"\r\n").unwrap_or_default());
        match reply[0] {
            b':' => reader::read_integer(reply).map_or(Self::Null, Self::Integer),
            b'#' => Self::Flag(reply.starts_with(b"#t")),
            b',' => Self::Number(line()),
            b'$' => reader::read_bulk(reply).map_or(Self::Null, |bytes| Self::Text(text(bytes))),
            b'*' | b'~' | b'>' => match reader::array_items(reply) {
                Some(items) => Self::List(items.map(|item| Self::read_with(item, text)).collect()),
                None => Self::Null,
            },
            b'%' => {
                let mut items = reader::array_items(reply).into_iter().flatten();
                let field = || {
                    let name = Self::read_with(items.next()?, text).shown();
                    // The `reply` of a trace holds a user's bytes.
                    let value = Self::read_with(items.next()?, if name == "reply" { printable } else { text });
                    Some((name, value))
                };
                Self::Map(std::iter::from_fn(field).collect())
            }
            b'_' => Self::Null,
            _ => Self::Text(line()),
        }
    }

    /// The value of a map's field.
    pub(crate) fn field(&self, name: &str) -> Option<&Self> {
        let Self::Map(fields) = self else { return None };
        fields.iter().find(|(other, _)| other == name).map(|(_, value)| value)
    }

    /// The value as a table cell. Lists and maps are shown as JSON.
    pub(crate) fn shown(&self) -> String {
        match self {
            Self::Null => "-".to_owned(),
            Self::Flag(flag) => if *flag { "yes" } else { "no" }.to_owned(),
            Self::Integer(number) => number.to_string(),
            Self::Number(text) | Self::Text(text) => text.clone(),
            Self::List(_) | Self::Map(_) => self.to_json(),
        }
    }

    /// The value as JSON, in one line.
    pub(crate) fn to_json(&self) -> String {
        let mut json = serde_json::Serializer::with_formatter(Vec::new(), UnicodeEscapes);
        self.serialize(&mut json).expect("every key is a string");
        String::from_utf8(json.into_inner()).expect("JSON is UTF-8")
    }
}

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, json: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Null => json.serialize_none(),
            Self::Flag(flag) => flag.serialize(json),
            Self::Integer(number) => number.serialize(json),
            // A number keeps its digits. JSON has neither infinities nor NaN.
            Self::Number(text) => match serde_json::from_str::<&RawValue>(text) {
                Ok(number) if text.parse().is_ok_and(f64::is_finite) => number.serialize(json),
                _ => text.serialize(json),
            },
            Self::Text(text) => text.serialize(json),
            Self::List(items) => items.serialize(json),
            Self::Map(fields) => json.collect_map(fields.iter().map(|(name, value)| (name, value))),
        }
    }
}

/// Writes every control character as `\u00XX`, as all releases do.
struct UnicodeEscapes;

impl Formatter for UnicodeEscapes {
    fn write_char_escape<W: ?Sized + io::Write>(&mut self, out: &mut W, escape: CharEscape) -> io::Result<()> {
        let byte = match escape {
            CharEscape::Backspace => 0x08,
            CharEscape::Tab => b'\t',
            CharEscape::LineFeed => b'\n',
            CharEscape::FormFeed => 0x0c,
            CharEscape::CarriageReturn => b'\r',
            other => return CompactFormatter.write_char_escape(out, other),
        };
        CompactFormatter.write_char_escape(out, CharEscape::AsciiControl(byte))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_of_every_type_become_json() {
        for (reply, json) in [
            ("+OK\r\n", r#""OK""#),
            (":-12\r\n", "-12"),
            ("$5\r\na\"\\\n\u{1}\r\n", r#""a\"\\\u000a\u0001""#),
            ("$-1\r\n", "null"),
            ("*-1\r\n", "null"),
            ("_\r\n", "null"),
            ("#t\r\n", "true"),
            (",1.5\r\n", "1.5"),
            (",1e+20\r\n", "1e+20"),
            (",0.10000000000000001\r\n", "0.10000000000000001"),
            ("$4\r\n\x08\t\x0c\r\r\n", r#""\u0008\u0009\u000c\u000d""#),
            (",inf\r\n", r#""inf""#),
            ("*0\r\n", "[]"),
            ("~2\r\n:1\r\n*1\r\n+x\r\n", r#"[1,["x"]]"#),
            ("%2\r\n$1\r\nb\r\n#f\r\n+a\r\n%1\r\n:1\r\n_\r\n", r#"{"b":false,"a":{"1":null}}"#),
        ] {
            assert_eq!(Value::read(reply.as_bytes()).to_json(), json, "{reply}");
        }
    }

    #[test]
    fn cells() {
        assert_eq!(Value::read(b"%1\r\n+reply\r\n*1\r\n$2\r\n\xff\0\r\n").shown(), r#"{"reply":["\\xff\\x00"]}"#);
        let shown = |reply: &str| Value::read(reply.as_bytes()).shown();
        assert_eq!([shown("_\r\n"), shown("#f\r\n"), shown(":7\r\n"), shown("+a b\r\n")], ["-", "no", "7", "a b"]);
        assert_eq!(shown("*1\r\n:7\r\n"), "[7]");
    }
}
