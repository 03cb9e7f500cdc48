//! Sums of space by type and by prefix, and the largest keys, in memory that does not grow with the keys.
//!
//! A full table of prefixes drops its smaller half, much as in lossy counting (Manku and Motwani 2002).
//!
//! Invariant: a prefix has at least the bytes that are reported, and at most `prefix_error` more.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::io::{self, Write};

use annulus_object::Database;
use serde_json::{Value, json};

use crate::arguments::SpaceArguments;
use crate::commands::Table;
use crate::failure::Failure;
use crate::text;

const PREFIXES_MAX: usize = 1 << 16;
const PREFIX_BYTES_MAX: usize = 128;

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeySize {
    pub bytes: u64,
    /// Its stored name.
    pub name: Vec<u8>,
    pub type_name: &'static str,
    /// `None` for a string.
    pub elements: Option<usize>,
    /// The bytes that compression would save.
    pub compressible: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sum {
    pub count: u64,
    pub bytes: u64,
    /// The bytes that compression would save.
    pub compressible: u64,
}

impl Sum {
    pub(crate) fn one(bytes: u64) -> Self {
        Self { count: 1, bytes, compressible: 0 }
    }

    pub(crate) fn add(&mut self, other: Self) {
        self.count += other.count;
        self.bytes += other.bytes;
        self.compressible += other.compressible;
    }

    fn compressed_bytes(self) -> u64 {
        self.bytes.saturating_sub(self.compressible)
    }
}

#[derive(Default)]
pub(crate) struct Usage {
    top: usize,
    depth: usize,
    delimiter: u8,
    keys: Sum,
    largest: BinaryHeap<Reverse<KeySize>>,
    types: BTreeMap<&'static str, Sum>,
    /// By stored name, so that databases stay apart.
    prefixes: BTreeMap<Vec<u8>, Sum>,
    prefix_error: u64,
    other: BTreeMap<&'static str, Sum>,
}

impl Usage {
    pub(crate) fn new(arguments: &SpaceArguments) -> Result<Self, Failure> {
        let [delimiter] = text::unescape(&arguments.delimiter)?[..] else {
            return Err(Failure::Usage("--delimiter takes one byte, such as : or \\x00".to_owned()));
        };
        Ok(Self { top: arguments.top.into(), depth: arguments.depth.into(), delimiter, ..Self::default() })
    }

    pub(crate) fn add_key(&mut self, key: KeySize) {
        let sum = Sum { compressible: key.compressible, ..Sum::one(key.bytes) };
        self.keys.add(sum);
        self.types.entry(key.type_name).or_default().add(sum);
        self.prefixes.entry(self.prefix_of(&key.name)).or_default().add(sum);
        if self.prefixes.len() > PREFIXES_MAX {
            let median = descending(&self.prefixes)[PREFIXES_MAX / 2].1.bytes;
            self.prefixes.retain(|_, sum| sum.bytes > median);
            self.prefix_error += median;
        }
        self.largest.push(Reverse(key));
        if self.largest.len() > self.top {
            self.largest.pop();
        }
    }

    /// Counts records that belong to no visible key.
    pub(crate) fn add_other(&mut self, kind: &'static str, sum: Sum) {
        self.other.entry(kind).or_default().add(sum);
    }

    fn prefix_of(&self, name: &[u8]) -> Vec<u8> {
        let (database, key) = Database::split(name);
        let ends = (1..=key.len().min(PREFIX_BYTES_MAX)).filter(|end| key[end - 1] == self.delimiter);
        database.name(&key[..ends.take(self.depth).last().unwrap_or(0)])
    }

    pub(crate) fn write(self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "{} keys, {}", self.keys.count, text::bytes(self.keys.bytes))?;
        write_sums(["type", "keys", "size"], descending(&self.types), out)?;
        let prefixes = descending(&self.prefixes).into_iter().take(self.top);
        write_sums(["prefix", "keys", "size"], prefixes.map(|(name, sum)| (text::key(name, usize::MAX), sum)), out)?;
        if self.keys.compressible > 0 {
            self.write_compression(out)?;
        }
        if self.prefix_error > 0 {
            let error = text::bytes(self.prefix_error);
            writeln!(out, "more than {PREFIXES_MAX} prefixes: each may have up to {error} more, and more keys")?;
        }
        let mut table = Table::new(&["largest keys", "type", "elements", "size"]);
        for Reverse(key) in self.largest.into_sorted_vec() {
            let elements = key.elements.map_or("-".to_owned(), |count| count.to_string());
            table.row([text::key(&key.name, 80).into(), key.type_name.into(), elements, text::bytes(key.bytes)]);
        }
        writeln!(out)?;
        table.write(out)?;
        if self.other.is_empty() {
            return Ok(());
        }
        write_sums(["other records", "count", "size"], descending(&self.other), out)
    }

    /// Lists the prefixes that would gain most from `compression zstd`.
    fn write_compression(&self, out: &mut dyn Write) -> io::Result<()> {
        let mut prefixes: Vec<_> = self.prefixes.iter().filter(|(_, sum)| sum.compressible > 0).collect();
        prefixes.sort_by_key(|(_, sum)| Reverse(sum.compressible));
        let mut table = Table::new(&["with compression", "size now", "size then", "saved"]);
        for (name, sum) in prefixes.into_iter().take(self.top) {
            let saved = format!("{} %", 100 * sum.compressible / sum.bytes.max(1));
            let name = text::key(name, usize::MAX).into();
            table.row([name, text::bytes(sum.bytes), text::bytes(sum.compressed_bytes()), saved]);
        }
        writeln!(out)?;
        table.write(out)
    }

    pub(crate) fn into_json(self) -> Value {
        let by_name = |sums: &BTreeMap<&str, Sum>| -> Value {
            sums.iter()
                .map(|(name, sum)| (name.replace(' ', "_"), json!({ "count": sum.count, "bytes": sum.bytes })))
                .collect()
        };
        let prefixes = descending(&self.prefixes).into_iter().take(self.top).map(|(name, sum)| {
            let (database, prefix) = Database::split(name);
            let prefix = text::escape(prefix);
            json!({
                "database": database.number(),
                "prefix": prefix,
                "count": sum.count,
                "bytes": sum.bytes,
                "bytes_with_compression": sum.compressed_bytes(),
            })
        });
        let largest = self.largest.into_sorted_vec().into_iter().map(|Reverse(size)| {
            let (database, key) = Database::split(&size.name);
            json!({
                "database": database.number(),
                "key": text::escape(key),
                "type": size.type_name,
                "elements": size.elements,
                "bytes": size.bytes,
            })
        });
        json!({
            "keys": self.keys.count,
            "bytes": self.keys.bytes,
            "bytes_with_compression": self.keys.compressed_bytes(),
            "types": by_name(&self.types),
            "prefixes": prefixes.collect::<Value>(),
            "prefix_error_bytes": self.prefix_error,
            "largest": largest.collect::<Value>(),
            "other": by_name(&self.other),
        })
    }
}

fn descending<K>(sums: &BTreeMap<K, Sum>) -> Vec<(&K, &Sum)> {
    let mut sorted: Vec<_> = sums.iter().collect();
    sorted.sort_by_key(|(_, sum)| Reverse(sum.bytes));
    sorted
}

fn write_sums<'a>(
    head: [&str; 3],
    sums: impl IntoIterator<Item = (impl ToString, &'a Sum)>,
    out: &mut dyn Write,
) -> io::Result<()> {
    let mut table = Table::new(&head);
    for (name, sum) in sums {
        table.row([name.to_string(), sum.count.to_string(), text::bytes(sum.bytes)]);
    }
    writeln!(out)?;
    table.write(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_prefixes_keep_the_bounds_of_memory_and_error() {
        let mut usage = Usage { top: 3, depth: 1, delimiter: b':', ..Usage::default() };
        let mut add = |name: String, bytes| {
            usage.add_key(KeySize {
                bytes,
                name: name.into_bytes(),
                type_name: "string",
                elements: None,
                compressible: 0,
            });
            assert!(usage.prefixes.len() <= PREFIXES_MAX && usage.largest.len() <= 3);
        };
        add("early:1".into(), 500);
        add("late:1".into(), 7);
        (0..PREFIXES_MAX).for_each(|number| add(format!("{number}:"), 10));
        add("late:2".into(), 900);
        let bytes = |prefix: &str| usage.prefixes[prefix.as_bytes()].bytes;
        assert_eq!((bytes("early:"), bytes("late:"), usage.prefix_error), (500, 900, 10));
        assert_eq!(usage.keys.bytes, 1407 + 10 * PREFIXES_MAX as u64);
    }
}
