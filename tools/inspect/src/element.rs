//! One element as text and as JSON, whether it comes from a packed collection, a tree or a backup.

use std::io::{self, Write};

use annulus_object::value::field_expiry::Field;
use annulus_object::value::stream::Record;
use annulus_object::value::{CollectionType, Element, Elements};
use serde_json::{Value, json};

use crate::text;

#[derive(Clone, Copy)]
pub(crate) enum TypedElement<'a> {
    /// Of a list or a set.
    Member(&'a [u8]),
    Field(&'a [u8], Field<'a>),
    Scored(&'a [u8], f64),
    Stream(Record<'a>),
}

impl<'a> TypedElement<'a> {
    pub(crate) fn of(collection: Elements<'_>, element: Element<'a>) -> Self {
        match collection.of_type() {
            _ if collection.is_stream() => Record::decode(element).map_or(Self::Member(element.label), Self::Stream),
            CollectionType::List | CollectionType::Set => Self::Member(element.label),
            CollectionType::Hash => Self::Field(element.label, Field::of(element.value)),
            CollectionType::SortedSet => Self::Scored(element.label, element.score()),
        }
    }

    /// Prints a line, with at most `bytes_max` of each string.
    pub(crate) fn write(self, bytes_max: usize, out: &mut dyn Write) -> io::Result<()> {
        let show = |string: &[u8]| text::excerpt(string, bytes_max).into_owned();
        match self {
            Self::Member(member) => writeln!(out, "    {}", show(member)),
            Self::Field(name, field) => match field.expires_at_ms() {
                0 => writeln!(out, "    {} = {}", show(name), show(field.value())),
                at_ms => writeln!(out, "    {} = {}, expires {}", show(name), show(field.value()), text::time(at_ms)),
            },
            Self::Scored(member, score) => writeln!(out, "    {} score {score}", show(member)),
            Self::Stream(record) => writeln!(out, "    {}", record.describe(show)),
        }
    }

    pub(crate) fn to_json(self) -> Value {
        match self {
            Self::Member(member) => json!(text::escape(member)),
            Self::Field(name, field) => match field.expires_at_ms() {
                0 => json!([text::escape(name), text::escape(field.value())]),
                at_ms => json!([text::escape(name), text::escape(field.value()), at_ms]),
            },
            // JSON has no number for an infinite score.
            Self::Scored(member, score) => json!([text::escape(member), score.to_string()]),
            Self::Stream(record) => json!(record.describe(text::escape)),
        }
    }
}
