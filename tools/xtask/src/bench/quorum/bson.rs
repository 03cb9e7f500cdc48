//! BSON, the format of MongoDB's commands and replies: as much of it as the suite needs.

/// The types of fields.
const DOUBLE: u8 = 0x01;
const TEXT: u8 = 0x02;
const DOCUMENT: u8 = 0x03;
const ARRAY: u8 = 0x04;
const BINARY: u8 = 0x05;
const OBJECT_ID: u8 = 0x07;
const BOOLEAN: u8 = 0x08;
const DATE: u8 = 0x09;
const NULL: u8 = 0x0a;
const INT32: u8 = 0x10;
const TIMESTAMP: u8 = 0x11;
const INT64: u8 = 0x12;

const LENGTH_BYTES: usize = 4;

/// The value of a field that is to be written.
pub(super) enum Value<'a> {
    Boolean(bool),
    Integer(i32),
    Text(&'a str),
    Document(&'a [(&'a str, Value<'a>)]),
    /// An array of documents that are already encoded.
    Array(&'a [Vec<u8>]),
}

/// Encodes a document.
pub(super) fn document(fields: &[(&str, Value)]) -> Vec<u8> {
    let mut body = Vec::new();
    for (name, value) in fields {
        match value {
            Value::Boolean(value) => push_field(&mut body, BOOLEAN, name, &[u8::from(*value)]),
            Value::Integer(value) => push_field(&mut body, INT32, name, &value.to_le_bytes()),
            Value::Text(text) => {
                let bytes = [&length(text.len() + 1), text.as_bytes(), &[0]].concat();
                push_field(&mut body, TEXT, name, &bytes);
            }
            Value::Document(fields) => push_field(&mut body, DOCUMENT, name, &document(fields)),
            Value::Array(documents) => {
                let mut items = Vec::new();
                for (index, item) in documents.iter().enumerate() {
                    push_field(&mut items, DOCUMENT, &index.to_string(), item);
                }
                push_field(&mut body, ARRAY, name, &framed(&items));
            }
        }
    }
    framed(&body)
}

fn push_field(body: &mut Vec<u8>, kind: u8, name: &str, value: &[u8]) {
    body.push(kind);
    body.extend_from_slice(name.as_bytes());
    body.push(0);
    body.extend_from_slice(value);
}

/// A document is its length, which counts itself, its fields and a zero.
fn framed(body: &[u8]) -> Vec<u8> {
    [&length(LENGTH_BYTES + body.len() + 1), body, &[0]].concat()
}

/// A length as BSON and MongoDB's messages write it.
pub(super) fn length(bytes: usize) -> [u8; LENGTH_BYTES] {
    u32::try_from(bytes).expect("our documents are short").to_le_bytes()
}

/// The length at the start of `bytes`.
pub(super) fn read_length(bytes: &[u8]) -> Option<usize> {
    Some(u32::from_le_bytes(*bytes.first_chunk()?) as usize)
}

/// The fields at the top level of a document that was received.
pub(super) struct Fields<'a>(Vec<Field<'a>>);

struct Field<'a> {
    kind: u8,
    name: &'a [u8],
    value: &'a [u8],
}

impl<'a> Fields<'a> {
    /// Returns `None` if the document is cut short, or has a field of an unknown type.
    pub(super) fn parse(document: &'a [u8]) -> Option<Fields<'a>> {
        let mut rest = document.get(LENGTH_BYTES..read_length(document)?)?;
        let mut fields = Vec::new();
        while rest != [0] {
            let (&kind, named) = rest.split_first()?;
            let name_bytes = named.iter().position(|&byte| byte == 0)?;
            let after_name = &named[name_bytes + 1..];
            let value_bytes = match kind {
                NULL => 0,
                BOOLEAN => 1,
                INT32 => 4,
                DOUBLE | DATE | TIMESTAMP | INT64 => 8,
                OBJECT_ID => 12,
                DOCUMENT | ARRAY => read_length(after_name)?,
                TEXT => LENGTH_BYTES + read_length(after_name)?,
                BINARY => LENGTH_BYTES + 1 + read_length(after_name)?,
                _ => return None,
            };
            let (value, after_value) = after_name.split_at_checked(value_bytes)?;
            fields.push(Field { kind, name: &named[..name_bytes], value });
            rest = after_value;
        }
        Some(Fields(fields))
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.find(name).is_some()
    }

    /// Whether the field is `true` or the number 1. MongoDB's `ok` is a floating-point number.
    pub(super) fn is_true(&self, name: &str) -> bool {
        self.find(name).is_some_and(|field| match field.kind {
            BOOLEAN => field.value == [1],
            INT32 => field.value == 1_i32.to_le_bytes(),
            DOUBLE => field.value == 1_f64.to_le_bytes(),
            _ => false,
        })
    }

    pub(super) fn text(&self, name: &str) -> Option<&'a str> {
        let field = self.find(name).filter(|field| field.kind == TEXT)?;
        std::str::from_utf8(field.value[LENGTH_BYTES..].strip_suffix(&[0])?).ok()
    }

    fn find(&self, name: &str) -> Option<&Field<'a>> {
        self.0.iter().find(|field| field.name == name.as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documents_are_encoded_with_their_lengths() {
        assert_eq!(document(&[("hello", Value::Text("world"))]), b"\x16\0\0\0\x02hello\0\x06\0\0\0world\0\0");
        let items = [document(&[("b", Value::Boolean(true))])];
        let wanted = b"\x19\0\0\0\x04a\0\x11\0\0\0\x030\0\x09\0\0\0\x08b\0\x01\0\0\0";
        assert_eq!(document(&[("a", Value::Array(&items))]), wanted);
    }

    #[test]
    fn fields_are_found_behind_others_and_only_at_the_top_level() {
        let mut body = Vec::new();
        push_field(&mut body, OBJECT_ID, "electionId", &[7; 12]);
        push_field(&mut body, DOCUMENT, "inner", &document(&[("hidden", Value::Integer(1))]));
        push_field(&mut body, BINARY, "hash", b"\x02\0\0\0\0ab");
        push_field(&mut body, TEXT, "errmsg", b"\x03\0\0\0no\0");
        push_field(&mut body, DOUBLE, "ok", &1_f64.to_le_bytes());
        push_field(&mut body, INT32, "n", &0_i32.to_le_bytes());
        let bytes = framed(&body);
        let fields = Fields::parse(&bytes).unwrap();
        assert!(fields.is_true("ok") && fields.has("n") && !fields.is_true("n") && !fields.has("hidden"));
        assert_eq!((fields.text("errmsg"), fields.text("ok")), (Some("no"), None));
        for cut in 0..bytes.len() {
            assert!(Fields::parse(&bytes[..cut]).is_none(), "{cut}");
        }
    }
}
