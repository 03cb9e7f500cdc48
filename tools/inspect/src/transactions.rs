//! Intents, commit records and redo records, as text and as JSON.

use std::io::{self, Write};

use annulus_engine::{RecordRef, redo_records};
use annulus_object::value::redo::RedoChunk;
use annulus_object::value::transaction::{BatchId, CommitRecord, Image, Intent};
use annulus_object::{Clock, value};
use serde_json::{Value, json};

use crate::{text, typed};

const IMAGES: [(&str, Image); 2] = [("before", Image::Before), ("after", Image::After)];

pub(crate) enum Transactional<'a> {
    Intent(Box<Intent<'a>>),
    CommitRecord(CommitRecord),
    /// With the records of its redo record, if it is the only chunk.
    Redo(RedoChunk<'a>, Vec<RecordRef<'a>>),
}

impl<'a> Transactional<'a> {
    /// `None` also if a value inside does not parse.
    pub(crate) fn of(stored: &'a [u8]) -> Option<Self> {
        let is_plain = |inner: &[u8]| !value::is_transactional(inner) && typed::parses(inner);
        if let Some(intent) = Intent::decode(stored) {
            let is_valid = IMAGES.iter().all(|(_, image)| intent.image(*image).value.is_none_or(is_plain));
            return is_valid.then(|| Self::Intent(Box::new(intent)));
        }
        let Some(chunk) = RedoChunk::decode(stored) else {
            return CommitRecord::decode(stored).map(Self::CommitRecord);
        };
        let records = if chunk.position() == (0, 1) { redo_records(chunk.bytes()).ok()? } else { Vec::new() };
        records.iter().all(|record| is_plain(record.body())).then_some(Self::Redo(chunk, records))
    }

    pub(crate) fn write(&self, bytes_max: usize, out: &mut dyn Write) -> io::Result<()> {
        match self {
            Self::Intent(intent) => {
                writeln!(out, "  intent of {}", batch_text(intent.batch()))?;
                for (title, image) in IMAGES {
                    let image = intent.image(image);
                    write_state(title, image.value, image.expires_at_ms, bytes_max, out)?;
                }
            }
            Self::CommitRecord(record) => {
                let [closed, forgotten, lost] = [record.closed, record.forgotten, record.lost].map(clock_text);
                writeln!(out, "  commit record: closed {closed}, forgotten {forgotten}, lost {lost}")?;
                for (batch, names) in &record.entries {
                    let keys: Vec<_> = names.iter().map(|name| text::key(name, bytes_max)).collect();
                    writeln!(out, "    committed {}: {}", batch_text(*batch), keys.join(", "))?;
                }
            }
            Self::Redo(chunk, records) => {
                let (index, count) = chunk.position();
                writeln!(out, "  redo record {:016x}, chunk {} of {count}", chunk.id(), index + 1)?;
                for record in records {
                    let key = text::key(record.key(), bytes_max);
                    write_state(&key, value_of(record), record.expires_at_ms(), bytes_max, out)?;
                }
            }
        }
        Ok(())
    }

    pub(crate) fn to_json(&self) -> Value {
        match self {
            Self::Intent(intent) => {
                let [before, after] =
                    IMAGES.map(|(_, image)| intent.image(image)).map(|it| state_json(it.value, it.expires_at_ms));
                json!({ "type": "intent", "batch": batch_json(intent.batch()), "before": before, "after": after })
            }
            Self::CommitRecord(record) => {
                let entries = record.entries.iter().map(|(batch, names)| {
                    let keys: Value = names.iter().map(|name| text::escape(name)).collect();
                    json!({ "batch": batch_json(*batch), "keys": keys })
                });
                json!({
                    "type": "commit_record",
                    "closed": record.closed.raw(),
                    "forgotten": record.forgotten.raw(),
                    "lost": record.lost.raw(),
                    "entries": entries.collect::<Value>(),
                })
            }
            Self::Redo(chunk, records) => {
                let writes = records.iter().map(|record| {
                    let after = state_json(value_of(record), record.expires_at_ms());
                    json!({ "key": text::escape(record.key()), "after": after })
                });
                let (id, (index, count)) = (format!("{:016x}", chunk.id()), chunk.position());
                let writes: Value = writes.collect();
                json!({ "type": "redo_record", "id": id, "chunk": index + 1, "chunks": count, "writes": writes })
            }
        }
    }
}

fn value_of<'a>(record: &RecordRef<'a>) -> Option<&'a [u8]> {
    (!record.deletes()).then(|| record.body())
}

fn clock_text(clock: Clock) -> String {
    if clock == Clock::ZERO { "never".to_owned() } else { text::time(clock.unix_ms()) }
}

fn batch_text(batch: BatchId) -> String {
    format!("batch {} of node {:012x}, partition {}", batch.clock().raw(), batch.node(), batch.partition())
}

fn batch_json(batch: BatchId) -> Value {
    json!({ "clock": batch.clock().raw(), "node": format!("{:012x}", batch.node()), "partition": batch.partition() })
}

fn write_state(
    title: &str,
    value: Option<&[u8]>,
    expires_at_ms: u64,
    bytes_max: usize,
    out: &mut dyn Write,
) -> io::Result<()> {
    let Some(value) = value else { return writeln!(out, "    {title}: absent") };
    let mut lines = Vec::new();
    typed::write(value, bytes_max, &mut lines)?;
    if expires_at_ms != 0 {
        writeln!(lines, "    expires {}", text::time(expires_at_ms))?;
    }
    writeln!(out, "    {title}: {}", String::from_utf8_lossy(&lines).trim().replace('\n', "\n  "))
}

fn state_json(value: Option<&[u8]>, expires_at_ms: u64) -> Value {
    let Some(value) = value else { return Value::Null };
    let mut state = json!({ "expires_at_ms": expires_at_ms });
    typed::add_json(value, &mut state);
    state
}
