//! A reply as a tree, and the tree as JSON.
//!
//! Invariant: the order of a map's fields is the node's.

use std::fmt::Write as _;

use annulus_net::resp::reader;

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
    pub fn read(reply: &[u8]) -> Self {
        Self::read_with(reply, |bytes| String::from_utf8_lossy(bytes).into_owned())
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
    pub fn field(&self, name: &str) -> Option<&Self> {
        let Self::Map(fields) = self else { return None };
        fields.iter().find(|(other, _)| other == name).map(|(_, value)| value)
    }

    /// The value as a table cell. Lists and maps are shown as JSON.
    pub fn shown(&self) -> String {
        match self {
            Self::Null => "-".to_owned(),
            Self::Flag(flag) => if *flag { "yes" } else { "no" }.to_owned(),
            Self::Integer(number) => number.to_string(),
            Self::Number(text) | Self::Text(text) => text.clone(),
            Self::List(_) | Self::Map(_) => self.to_json(),
        }
    }

    /// The value as JSON, in one line.
    pub fn to_json(&self) -> String {
        let mut out = String::new();
        self.write_json(&mut out);
        out
    }

    fn write_json(&self, out: &mut String) {
        match self {
            Self::Null => out.push_str("null"),
            Self::Flag(flag) => out.push_str(if *flag { "true" } else { "false" }),
            Self::Integer(number) => write!(out, "{number}").expect("writing to a string"),
            // JSON has neither infinities nor NaN.
            Self::Number(text) if text.parse().is_ok_and(f64::is_finite) => out.push_str(text),
            Self::Number(text) | Self::Text(text) => write_text(out, text),
            Self::List(items) => {
                write_all(out, ['[', ']'], items, |out, item| item.write_json(out));
            }
            Self::Map(fields) => write_all(out, ['{', '}'], fields, |out, (name, value)| {
                write_text(out, name);
                out.push(':');
                value.write_json(out);
            }),
        }
    }
}

fn write_all<T>(out: &mut String, [open, close]: [char; 2], items: &[T], mut write: impl FnMut(&mut String, &T)) {
    out.push(open);
    for (at, item) in items.iter().enumerate() {
        if at > 0 {
            out.push(',');
        }
        write(out, item);
    }
    out.push(close);
}

fn write_text(out: &mut String, text: &str) {
    out.push('"');
    for character in text.chars() {
        match character {
            '"' | '\\' => out.extend(['\\', character]),
            character if character < ' ' => {
                write!(out, "\\u{:04x}", u32::from(character)).expect("writing to a string");
            }
            character => out.push(character),
        }
    }
    out.push('"');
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
