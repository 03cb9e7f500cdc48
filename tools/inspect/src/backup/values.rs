//! The values of a backup, shown like those of a data directory.

use std::io::{self, Write};

use annulus_backup_format::contents::BackedUpKey;
use annulus_object::value::Element;
use annulus_object::value::field_expiry::Field;
use annulus_object::value::stream::{Consumer, Entry, Group, Header, Pending, Record, StreamId};
use annulus_rdb::Value;
use annulus_rdb::stream::{Item, halves};
use serde_json::json;

use crate::commands::dump::{VALUE_EXCERPT_BYTES, write_expiry};
use crate::element::TypedElement;
use crate::json_array::JsonArray;
use crate::text;
use crate::usage::KeySize;

type Visitor<'a> = &'a mut dyn FnMut(TypedElement<'_>) -> io::Result<()>;

/// Its type, and the number of elements that [`visit`] yields.
fn shape(value: &Value) -> (&'static str, usize) {
    match value {
        Value::String(_) => ("string", 1),
        Value::List(all) => ("list", all.len()),
        Value::Set(all) => ("set", all.len()),
        Value::Hash(all) => ("hash", all.len()),
        Value::ExpiringHash(all) => ("hash", all.len()),
        Value::SortedSet(all) => ("zset", all.len()),
        Value::Stream(stream) => {
            let of_groups = stream.group_items().map(|item| if matches!(item, Item::Pending(..)) { 2 } else { 1 });
            ("stream", 1 + stream.length() as usize + of_groups.sum::<usize>())
        }
    }
}

fn visit(value: &Value, each: Visitor<'_>) -> io::Result<()> {
    match value {
        Value::String(string) => each(TypedElement::Member(string)),
        Value::List(all) | Value::Set(all) => all.iter().try_for_each(|member| each(TypedElement::Member(member))),
        Value::Hash(all) => {
            all.iter().try_for_each(|(name, value)| each(TypedElement::Field(name, Field::new(value, 0))))
        }
        Value::ExpiringHash(all) => all.iter().try_for_each(|(name, value, at_ms)| {
            each(TypedElement::Field(name, Field::new(value, at_ms.unwrap_or(0))))
        }),
        Value::SortedSet(all) => all.iter().try_for_each(|(member, score)| each(TypedElement::Scored(member, *score))),
        Value::Stream(stream) => stream.items().try_for_each(|item| visit_item(&item?, each)),
    }
}

fn visit_item(item: &Item, each: Visitor<'_>) -> io::Result<()> {
    let stored_id = |id| {
        let [ms, sequence] = halves(id);
        StreamId::new(ms, sequence)
    };
    let mut entry = Vec::new();
    let record = match item {
        Item::Header(it) => {
            Record::Header(Header::new(stored_id(it.last_id), stored_id(it.max_deleted_id), it.entries_added))
        }
        Item::Group(name, it) => Record::Group(Group::new(name, stored_id(it.last_delivered), it.entries_read)),
        Item::Consumer(group, name, it) => Record::Consumer(Consumer::new(group, name, it.seen_ms, it.active_ms)),
        Item::Entry(id, strings) => {
            Entry::encode(stored_id(*id), strings, &mut entry);
            Record::Entry(Entry::of(Element::bare(&entry)))
        }
        Item::Pending(group, id, it) => {
            let pending = Pending::new(group, stored_id(*id), &it.consumer, it.delivered_ms, it.deliveries);
            each(TypedElement::Stream(Record::Pending(pending)))?;
            pending.owned()
        }
    };
    each(TypedElement::Stream(record))
}

/// Counts the bytes of the key and of its strings, scores and entry ids.
pub(super) fn size(key: &BackedUpKey) -> io::Result<KeySize> {
    let mut bytes = key.key.len();
    for (value, _) in &key.siblings {
        visit(value, &mut |element| {
            bytes += match element {
                TypedElement::Member(member) => member.len(),
                TypedElement::Field(name, field) => name.len() + field.value().len(),
                TypedElement::Scored(member, _) => member.len() + size_of::<f64>(),
                TypedElement::Stream(Record::Entry(entry)) => {
                    size_of::<StreamId>() + entry.strings().map(<[u8]>::len).sum::<usize>()
                }
                TypedElement::Stream(_) => size_of::<StreamId>(),
            };
            Ok(())
        })?;
    }
    let (shown, _) = &key.siblings[0];
    let (type_name, count) = shape(shown);
    let elements = (!matches!(shown, Value::String(_))).then_some(count);
    Ok(KeySize { bytes: bytes as u64, name: key.database.name(&key.key), type_name, elements, compressible: 0 })
}

pub(super) fn write(key: &BackedUpKey, with_elements: bool, out: &mut dyn Write) -> io::Result<()> {
    writeln!(out, "{}", text::key(&key.database.name(&key.key), usize::MAX))?;
    let bytes_max = if with_elements { usize::MAX } else { VALUE_EXCERPT_BYTES };
    for (value, expires_at_ms) in &key.siblings {
        if key.siblings.len() > 1 {
            writeln!(out, "  sibling")?;
        }
        write_expiry(*expires_at_ms, out)?;
        if let Value::String(string) = value {
            writeln!(out, "  value {}", text::excerpt(string, bytes_max))?;
            continue;
        }
        let (type_name, count) = shape(value);
        writeln!(out, "  {type_name}, {count} element{}", if count == 1 { "" } else { "s" })?;
        if with_elements {
            visit(value, &mut |element| element.write(bytes_max, out))?;
        }
    }
    Ok(())
}

pub(super) fn write_json(key: &BackedUpKey, with_elements: bool, out: &mut dyn Write) -> io::Result<()> {
    let head = json!({ "database": key.database.number(), "key": text::escape(&key.key) });
    let mut values = JsonArray::begin(&head, "values", out)?;
    for (value, expires_at_ms) in &key.siblings {
        let (type_name, count) = shape(value);
        let mut head = json!({ "type": type_name, "expires_at_ms": expires_at_ms });
        match value {
            Value::String(string) => head["value"] = text::escape(string).into(),
            _ => head["count"] = count.into(),
        }
        if with_elements && !matches!(value, Value::String(_)) {
            let mut elements = JsonArray::begin(&head, "elements", values.item()?)?;
            visit(value, &mut |element| write!(elements.item()?, "{}", element.to_json()))?;
            elements.end()?;
        } else {
            write!(values.item()?, "{head}")?;
        }
    }
    values.end()?;
    writeln!(out)
}
