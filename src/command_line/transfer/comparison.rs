//! Compares keys of the target with what they should be: type, content and expiry.
//!
//! A collection is equal if it has as many elements as the wanted one, and has each of them. The elements are looked up
//! in parts, so neither a reply nor a node's work on one command grows with the collection. A stream is read in parts.

use std::ops::Range;

use annulus_rdb::Value;

use super::connection::Connection;
use super::loader::{self, BATCH_BYTES, Record};
use super::{TransferError, may_have_expired, streams};
use crate::client::{Pipeline, Reply};

const PIPELINE_COMMANDS_MAX: usize = 1024;

/// The state that a key of the target should have.
pub(super) enum Wanted {
    Present(Record),
    Absent { database: u64, key: Vec<u8> },
}

impl Wanted {
    pub(super) fn database(&self) -> u64 {
        let (Self::Present(Record { database, .. }) | Self::Absent { database, .. }) = self;
        *database
    }

    pub(super) fn key(&self) -> &[u8] {
        let (Self::Present(Record { key, .. }) | Self::Absent { key, .. }) = self;
        key
    }

    /// Whether its own expiry, or those of all its fields, may have removed the key.
    fn may_have_expired(&self) -> bool {
        let Self::Present(Record { expires_ms, value, .. }) = self else { return false };
        may_have_expired(expires_ms.map(i64::cast_unsigned))
            || matches!(value, Value::ExpiringHash(fields) if fields.iter().all(|field| may_have_expired(field.2)))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Difference {
    Missing,
    Surplus,
    Type,
    Content,
    Expiry,
}

impl Difference {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Missing => "only in the source",
            Self::Surplus => "only in the target",
            Self::Type => "different type",
            Self::Content => "different content",
            Self::Expiry => "different expiry",
        }
    }
}

/// The reply that a command gets if the key is as wanted.
enum Expected<'a> {
    Absence,
    Expiry(Option<i64>),
    Length(&'a Value),
    Part(&'a Value, Range<usize>),
    FieldExpiries(&'a Value, Range<usize>),
}

/// Commands for one database that are not sent yet, and the findings so far.
struct Comparison<'a> {
    connection: &'a mut Connection,
    wanted: &'a [Wanted],
    expiry_tolerance_ms: u64,
    database: u64,
    pipeline: Pipeline,
    /// For each command the position of its key in `wanted`.
    expected: Vec<(usize, Expected<'a>)>,
    element_bytes: usize,
    differences: Vec<Option<Difference>>,
}

/// Returns the first difference of each key.
pub(super) fn compare(
    connection: &mut Connection,
    wanted: &[Wanted],
    expiry_tolerance_ms: u64,
) -> Result<Vec<Option<Difference>>, TransferError> {
    let mut comparison = Comparison {
        connection,
        wanted,
        expiry_tolerance_ms,
        database: 0,
        pipeline: Pipeline::default(),
        expected: Vec::new(),
        element_bytes: 0,
        differences: vec![None; wanted.len()],
    };
    (0..wanted.len()).try_for_each(|at| comparison.add_key(at))?;
    comparison.flush()?;
    Ok(comparison.differences)
}

impl<'a> Comparison<'a> {
    fn add_key(&mut self, at: usize) -> Result<(), TransferError> {
        let wanted = &self.wanted[at];
        if wanted.database() != self.database {
            self.flush()?;
            self.database = wanted.database();
        }
        let Wanted::Present(Record { key, expires_ms, value, .. }) = wanted else {
            return self.add(at, &[b"EXISTS", wanted.key()], Expected::Absence);
        };
        let sizes: Vec<usize> = loader::element_sizes(value).collect();
        if !matches!(value, Value::String(_)) {
            self.add(at, &[loader::commands_of(value).1, key], Expected::Length(value))?;
        }
        for range in loader::split(loader::element_sizes(value), BATCH_BYTES) {
            let ends = [range.start, range.end - 1].map(|index| index.to_string());
            let arguments: Vec<&[u8]> = match value {
                Value::String(_) | Value::Stream(_) => Vec::new(),
                Value::List(_) => ends.iter().map(String::as_bytes).collect(),
                Value::Set(all) => all[range.clone()].iter().map(Vec::as_slice).collect(),
                Value::Hash(all) => all[range.clone()].iter().map(|(field, _)| &field[..]).collect(),
                Value::ExpiringHash(all) => all[range.clone()].iter().map(|(field, ..)| &field[..]).collect(),
                Value::SortedSet(all) => all[range.clone()].iter().map(|(name, _)| &name[..]).collect(),
            };
            self.element_bytes += sizes[range.clone()].iter().sum::<usize>();
            self.add(
                at,
                &[&[read_command(value), key], &arguments[..]].concat(),
                Expected::Part(value, range.clone()),
            )?;
            if matches!(value, Value::Hash(_) | Value::ExpiringHash(_)) {
                let count = range.len().to_string();
                let words = [&[&b"HPEXPIRETIME"[..], key, b"FIELDS", count.as_bytes()], &arguments[..]].concat();
                self.add(at, &words, Expected::FieldExpiries(value, range))?;
            }
        }
        self.add(at, &[b"PEXPIRETIME", key], Expected::Expiry(*expires_ms))
    }

    fn add(&mut self, at: usize, words: &[&[u8]], expected: Expected<'a>) -> Result<(), TransferError> {
        self.pipeline.push(words);
        self.expected.push((at, expected));
        let is_full = self.pipeline.len() >= PIPELINE_COMMANDS_MAX || self.element_bytes >= BATCH_BYTES;
        if is_full { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), TransferError> {
        self.element_bytes = 0;
        let replies = self.connection.send(self.database, &std::mem::take(&mut self.pipeline))?;
        for ((at, expected), reply) in std::mem::take(&mut self.expected).into_iter().zip(replies) {
            let wanted = &self.wanted[at];
            let found = match (&expected, reply) {
                (_, Reply::Error(text)) if text.starts_with("WRONGTYPE") => Some(Difference::Type),
                // A plain hash does not need a target or a user with field expiries.
                (Expected::FieldExpiries(Value::Hash(_), _), Reply::Error(_)) => None,
                (_, Reply::Error(text)) => return Err(TransferError::of_key(wanted.key(), &text)),
                (Expected::Part(Value::Stream(stream), _), reply) => {
                    let found = streams::read(self.connection, self.database, wanted.key(), false, reply)?;
                    found.is_none_or(|found| !found.is_replica_of(stream)).then_some(Difference::Content)
                }
                (_, reply) => expected.judge(&reply, self.expiry_tolerance_ms),
            };
            // A key's last reply says whether it is gone, and so whether its expiry explains the earlier replies.
            self.differences[at] = match (expected, found) {
                (Expected::Expiry(_), Some(Difference::Missing)) => found.filter(|_| !wanted.may_have_expired()),
                _ => self.differences[at].or(found),
            };
        }
        Ok(())
    }
}

impl Expected<'_> {
    fn judge(&self, reply: &Reply, expiry_tolerance_ms: u64) -> Option<Difference> {
        let (is_equal, difference) = match (self, reply) {
            (Self::Absence, _) => (*reply == Reply::Integer(0), Difference::Surplus),
            (Self::Expiry(_), Reply::Integer(-2)) => (false, Difference::Missing),
            (Self::Expiry(Some(wanted)), Reply::Integer(found @ 0..)) => {
                (wanted.abs_diff(*found) <= expiry_tolerance_ms, Difference::Expiry)
            }
            (Self::Expiry(wanted), _) => (wanted.is_none() && *reply == Reply::Integer(-1), Difference::Expiry),
            (Self::Length(value), _) => {
                (matches!(reply, Reply::Integer(found) if loader::is_length_of(value, *found)), Difference::Content)
            }
            (Self::FieldExpiries(value, range), _) => (are_expiries(value, range.clone(), reply), Difference::Expiry),
            (Self::Part(value, range), _) => (is_part(value, range.clone(), reply), Difference::Content),
        };
        (!is_equal).then_some(difference)
    }
}

fn is_part(value: &Value, range: Range<usize>, reply: &Reply) -> bool {
    let is = |reply: &Reply, wanted: &[u8]| matches!(reply, Reply::Bytes(found) if found == wanted);
    let is_element = |(at, reply): (usize, &Reply)| match (value, reply) {
        (Value::List(elements), _) => is(reply, &elements[at]),
        (Value::Set(_), _) => *reply == Reply::Integer(1),
        (Value::Hash(fields), _) => is(reply, &fields[at].1),
        (Value::ExpiringHash(fields), Reply::Null) => may_have_expired(fields[at].2),
        (Value::ExpiringHash(fields), _) => is(reply, &fields[at].1),
        (Value::SortedSet(members), Reply::Bytes(score)) => {
            str::from_utf8(score).ok().and_then(|score| score.parse().ok()) == Some(members[at].1)
        }
        _ => false,
    };
    match (value, reply) {
        (Value::String(string), _) => is(reply, string),
        (_, Reply::Array(items)) => items.len() == range.len() && range.zip(items).all(is_element),
        _ => false,
    }
}

/// Judges the reply to HPEXPIRETIME.
fn are_expiries(hash: &Value, range: Range<usize>, reply: &Reply) -> bool {
    let is_expiry = |(at, reply): (usize, &Reply)| {
        let wanted = if let Value::ExpiringHash(fields) = hash { fields[at].2 } else { None };
        match reply {
            Reply::Integer(-2) => may_have_expired(wanted),
            _ => *reply == Reply::Integer(wanted.map_or(-1, u64::cast_signed)),
        }
    };
    matches!(reply, Reply::Array(items) if items.len() == range.len() && range.zip(items).all(is_expiry))
}

/// The command that reads a part of a value.
pub(super) fn read_command(value: &Value) -> &'static [u8] {
    match value {
        Value::String(_) => b"GET",
        Value::List(_) => b"LRANGE",
        Value::Set(_) => b"SMISMEMBER",
        Value::Hash(_) | Value::ExpiringHash(_) => b"HMGET",
        Value::Stream(_) => b"DYN.XDUMP",
        Value::SortedSet(_) => b"ZMSCORE",
    }
}
