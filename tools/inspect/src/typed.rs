//! Typed values (see [`annulus_object::value`]) as text and as JSON, and their validation.
//!
//! Invariant: a string is shown as its client wrote it, and a value that does not parse is shown as it is stored.

use std::borrow::Cow;
use std::io::{self, Write};

use annulus_engine::RecordRef;
use annulus_object::value::field_expiry::ExpirySummary;
use annulus_object::value::or_map::Changes;
use annulus_object::value::stream::Record;
use annulus_object::value::tree::{Anchor, Tree, TreeVersion, describe_page, describe_segment};
use annulus_object::value::{self, Collection, CollectionType, Element, Elements, TypedValue, compression};
use serde_json::{Value, json};

use crate::element::TypedElement;
use crate::failure::Failure;
use crate::finding::{Findings, Site};
use crate::transactions::Transactional;
use crate::{text, trees};

/// The contents of a stored value.
enum Contents<'a> {
    String(&'a [u8]),
    /// The bytes of a compressed string.
    Decompressed(Vec<u8>),
    Collection(Collection<'a>),
    Deferred(Changes<'a>),
    Root(Box<Tree>),
    /// Its version, its height and the number of its entries.
    Page((TreeVersion, u8, usize)),
    /// A segment of a redo log: its version and the number of its commits.
    Segment((TreeVersion, usize)),
    Anchor(Anchor),
    Transactional(Transactional<'a>),
    Unreadable,
}

impl<'a> Contents<'a> {
    fn of(stored: &'a [u8]) -> Self {
        match TypedValue::of(stored) {
            TypedValue::String(string) => Self::String(string),
            TypedValue::Collection(_) if value::is_deferred(stored) => {
                Changes::of(stored).map_or(Self::Unreadable, Self::Deferred)
            }
            TypedValue::Collection(collection) if is_well_formed(collection) => Self::Collection(collection),
            TypedValue::Collection(_) => Self::Unreadable,
            TypedValue::Paged(_) => trees::open(stored).map_or(Self::Unreadable, |tree| Self::Root(Box::new(tree))),
            TypedValue::Unknown if value::is_string(stored) => {
                compression::decompress_string(stored).map_or(Self::Unreadable, Self::Decompressed)
            }
            TypedValue::Unknown if value::is_transactional(stored) => {
                Transactional::of(stored).map_or(Self::Unreadable, Self::Transactional)
            }
            TypedValue::Unknown => {
                let anchor = || Anchor::decode(stored).map(Self::Anchor);
                let segment = || describe_segment(stored).map(Self::Segment);
                describe_page(stored).map(Self::Page).or_else(segment).or_else(anchor).unwrap_or(Self::Unreadable)
            }
        }
    }
}

/// Whether packing the elements again gives the stored bytes. The parser checks only the total length.
fn is_well_formed(collection: Collection<'_>) -> bool {
    /// The marker, the type and the flags.
    const PREFIX_BYTES: usize = 10;
    let of_type = collection.of_type();
    let lacks_score = |element: Element<'_>| of_type == CollectionType::SortedSet && element.value.is_empty();
    // Overlapping elements could otherwise make the copy far larger than the value.
    let bytes: usize = collection.iter().map(|element| element.label.len() + element.value.len()).sum();
    bytes <= collection.packed().len()
        && !collection.iter().any(lacks_score)
        && (!collection.is_stream() || has_stream_records(collection))
        && Elements::Packed(collection)
            .to_packed()
            .is_ok_and(|again| again[PREFIX_BYTES..] == collection.packed()[PREFIX_BYTES..])
}

fn has_stream_records(stream: Collection<'_>) -> bool {
    stream.iter().is_sorted_by_key(|record| record.label)
        && stream.iter().all(|record| Record::decode(record).is_some())
        && matches!(stream.iter().next_back().and_then(Record::decode), Some(Record::Header(_)))
}

pub(crate) fn parses(stored: &[u8]) -> bool {
    !matches!(Contents::of(stored), Contents::Unreadable)
}

/// Reports a record with a typed value that does not parse.
pub(crate) fn verify(record: &RecordRef<'_>, site: impl FnOnce() -> Site, findings: &mut Findings) {
    let mut values = record.siblings().filter_map(|sibling| sibling.value);
    if !values.all(parses) {
        let key = text::key(record.key(), 200);
        let what = format!("the typed value of {key} does not parse: it is malformed, or a newer version wrote it");
        findings.damage(site(), what);
    }
}

/// The client's string if the value is one, else the stored bytes. Fails if those only refer to the value.
pub(crate) fn raw(stored: &[u8]) -> Result<Cow<'_, [u8]>, Failure> {
    let what = match TypedValue::of(stored) {
        TypedValue::String(string) => return Ok(string.into()),
        TypedValue::Unknown if value::is_string(stored) => match compression::decompress_string(stored) {
            Ok(string) => return Ok(string.into()),
            Err(_) => "a compressed string that is damaged",
        },
        TypedValue::Paged(_) => "a large collection, whose elements are in other records",
        TypedValue::Unknown if value::is_transactional(stored) => "an unfinished transaction",
        TypedValue::Collection(_) | TypedValue::Unknown => return Ok(stored.into()),
    };
    Err(Failure::Usage(format!("the key has {what}: leave --raw out, or use --json")))
}

/// Prints a value, cut off after about `bytes_max` of its bytes.
pub(crate) fn write(stored: &[u8], bytes_max: usize, out: &mut dyn Write) -> io::Result<()> {
    if let Some(summary) = ExpirySummary::of(stored) {
        let key = Some(summary.key_expiry_ms()).filter(|at_ms| *at_ms != 0).map_or("never".to_owned(), text::time);
        writeln!(out, "  fields expire from {}; the key itself expires {key}", text::time(summary.earliest_ms()))?;
    }
    match Contents::of(stored) {
        Contents::String(string) => writeln!(out, "  value {}", text::excerpt(string, bytes_max)),
        Contents::Decompressed(string) => {
            writeln!(out, "  value {}", text::excerpt(&string, bytes_max))?;
            writeln!(out, "  compressed with zstd from {} to {} bytes", string.len(), stored.len())
        }
        Contents::Transactional(value) => value.write(bytes_max, out),
        Contents::Unreadable => writeln!(out, "  typed value that does not parse {}", text::excerpt(stored, bytes_max)),
        Contents::Deferred(changes) => {
            let (name, (added, removed)) = (changes.of_type.name(), changes.counts());
            writeln!(out, "  {name}, deferred write: adds {added} and removes {removed} element versions")?;
            let began = changes.head().map(|head| text::time(head.clock.unix_ms()));
            began.map_or(Ok(()), |began| writeln!(out, "  part of a run that began at {began}"))
        }
        Contents::Root(tree) => {
            let (name, count, id, log_bytes) = (value::type_name(stored), tree.len(), tree.id().0, tree.log_bytes());
            let (commit, segments) = (tree.root_id().version >> 32, tree.stored_segments());
            let segments = if segments == 0 { String::new() } else { format!(" and {segments} segments") };
            writeln!(
                out,
                "  {name}, {count} elements in tree {id:032x}: commit {commit}, redo log of {log_bytes} bytes{segments}"
            )
        }
        Contents::Page((version, height, entries)) => {
            writeln!(out, "  page of commit {}: height {height}, {entries} entries", version >> 32)
        }
        Contents::Segment((version, commits)) => {
            writeln!(out, "  redo log segment: {commits} commits, up to commit {}", version >> 32)
        }
        Contents::Anchor(Anchor { owner, ceiling }) => {
            writeln!(out, "  anchor of {}: page numbers below {ceiling}", text::key(&owner, 200))
        }
        Contents::Collection(collection) if collection.is_empty() => {
            writeln!(out, "  {}, empty: kept for its receipts, the key counts as absent", collection.of_type().name())
        }
        Contents::Collection(collection) => write_elements(collection, bytes_max, out),
    }
}

fn write_elements(collection: Collection<'_>, bytes_max: usize, out: &mut dyn Write) -> io::Result<()> {
    let count = collection.len();
    writeln!(out, "  {}, {count} element{}", value::type_name(collection.packed()), if count == 1 { "" } else { "s" })?;
    let mut bytes_left = bytes_max;
    for (position, element) in collection.iter().enumerate() {
        if bytes_left == 0 {
            return writeln!(out, "    … and {} more", count - position);
        }
        TypedElement::of(Elements::Packed(collection), element).write(bytes_max, out)?;
        bytes_left = bytes_left.saturating_sub((element.label.len() + element.value.len()).max(1));
    }
    Ok(())
}

/// Adds a value to the JSON object of its version. Objects are printed in the order of their field names, so the field
/// `value_typed` comes last.
pub(crate) fn add_json(stored: &[u8], version: &mut Value) {
    let decompressed;
    let (string, typed) = match Contents::of(stored) {
        Contents::String(string) => (Some(string), None),
        Contents::Decompressed(string) => {
            version["value_compressed_bytes"] = stored.len().into();
            decompressed = string;
            (Some(&decompressed[..]), None)
        }
        Contents::Transactional(value) => (None, Some(value.to_json())),
        Contents::Unreadable => (Some(stored), Some(json!({ "type": "unknown" }))),
        Contents::Deferred(changes) => {
            let (added, removed) = changes.counts();
            let deferred = json!({ "added": added, "removed": removed });
            (None, Some(json!({ "type": changes.of_type.name(), "deferred": deferred })))
        }
        Contents::Collection(collection) => (None, Some(collection_json(collection))),
        Contents::Root(tree) => {
            let (id, commit) = (format!("{:032x}", tree.id().0), (tree.root_id().version >> 32) as u64);
            let mut root = json!({ "id": id, "commit": commit, "log_bytes": tree.log_bytes() });
            if tree.has_long_log() {
                root["segments"] = tree.stored_segments().into();
            }
            (None, Some(json!({ "type": value::type_name(stored), "count": tree.len(), "tree": root })))
        }
        Contents::Page((version, height, entries)) => (
            None,
            Some(json!({ "type": "page", "commit": (version >> 32) as u64, "height": height, "count": entries })),
        ),
        Contents::Segment((version, commits)) => {
            (None, Some(json!({ "type": "segment", "commit": (version >> 32) as u64, "count": commits })))
        }
        Contents::Anchor(Anchor { owner, ceiling }) => {
            (None, Some(json!({ "type": "anchor", "owner": text::escape(&owner), "ceiling": ceiling })))
        }
    };
    version["value"] = string.map(text::escape).into();
    if let Some(typed) = typed {
        version["value_typed"] = typed;
    }
    if let Some(summary) = ExpirySummary::of(stored) {
        let expiries = json!({ "earliest_field_ms": summary.earliest_ms(), "key_ms": summary.key_expiry_ms() });
        version["value_typed"]["with_expiries"] = expiries;
    }
}

fn collection_json(collection: Collection<'_>) -> Value {
    let element_json = |element| TypedElement::of(Elements::Packed(collection), element).to_json();
    json!({
        "type": value::type_name(collection.packed()),
        "count": collection.len(),
        "empty": collection.is_empty(),
        "elements": collection.iter().map(element_json).collect::<Value>(),
    })
}
