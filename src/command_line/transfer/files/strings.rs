//! Replays the commands on strings, bitmaps and HyperLogLogs.

use annulus_rdb::Unsupported;

use super::database::{Data, Database, edit, pairs, unsigned};
use crate::commands::Args;
use crate::commands::data::bitmap::{BitOperation, bitfield};
use crate::commands::data::hyperloglog::{self, SketchUnion};
use crate::commands::data::parse_integer;

pub(super) fn write(database: &mut Database, name: &str, args: Args<'_>, bytes_max: usize) -> Option<()> {
    let key = args[1];
    match (name, &args[2..]) {
        ("SET" | "GETSET", [_, options @ ..]) => set(database, &args[1..3], options)?,
        ("MSET", _) => set(database, &args[1..], &[])?,
        ("SETNX" | "MSETNX", _) => set(database, &args[1..], &[b"NX"])?,
        ("MSETEX", rest) => {
            let (entries, options) = rest.split_at_checked(unsigned(args[1])?.checked_mul(2)?)?;
            set(database, entries, options)?;
        }
        ("INCR", []) => increment(database, key, 1)?,
        ("DECR", []) => increment(database, key, -1)?,
        ("INCRBY", [step]) => increment(database, key, parse_integer(step)?)?,
        ("DECRBY", [step]) => increment(database, key, parse_integer(step)?.checked_neg()?)?,
        ("APPEND", [suffix]) => edit!(database, key, String).extend_from_slice(suffix),
        ("SETRANGE", [_, []]) => {}
        ("SETRANGE", [offset, part]) => {
            span(database, key, unsigned(offset)?, part.len(), bytes_max)?.copy_from_slice(part)
        }
        ("SETBIT", [offset, [bit @ (b'0' | b'1')]]) => {
            let offset = unsigned(offset)?;
            let byte = span(database, key, offset / 8, 1, bytes_max)?.first_mut()?;
            let mask = 0x80 >> (offset % 8);
            *byte = if *bit == b'1' { *byte | mask } else { *byte & !mask };
        }
        ("BITFIELD", _) => bitfield::write_fields(args, edit!(database, key, String), bytes_max).ok()?,
        ("BITOP", [target, sources @ ..]) => {
            let sources: Vec<_> = read_all(database, sources)?.into_iter().map(Option::unwrap_or_default).collect();
            let result = BitOperation::parse(args[1], sources.len()).ok()?.apply(&sources).into_vec();
            if result.is_empty() {
                database.items.remove(*target);
            } else {
                database.put(target, Data::String(result), None);
            }
        }
        ("PFADD", elements) => {
            if let Some(sketch) = hyperloglog::added(read(database, key)?, elements).ok()? {
                *edit!(database, key, String) = sketch.into_vec();
            }
        }
        ("PFMERGE", _) => {
            let union = SketchUnion::of(read_all(database, &args[1..])?.into_iter().map(Ok)).ok()?;
            let sketch = union.encode(read(database, key)?).ok()?;
            *edit!(database, key, String) = sketch.into_vec();
        }
        _ => return None,
    }
    Some(())
}

/// `Some(None)` for an absent key.
fn read<'a>(database: &'a Database, key: &[u8]) -> Option<Option<&'a [u8]>> {
    match database.get(key) {
        None => Some(None),
        Some(Data::String(string)) => Some(Some(string)),
        Some(_) => None,
    }
}

fn read_all<'a>(database: &'a Database, keys: Args<'_>) -> Option<Vec<Option<&'a [u8]>>> {
    keys.iter().map(|key| read(database, key)).collect()
}

/// `entries` are keys and values in turn.
fn set(database: &mut Database, entries: Args<'_>, options: Args<'_>) -> Option<()> {
    let (entries, mut options) = (pairs(entries)?, options.iter());
    let (mut expires_ms, mut keeps_expiry) = (None, false);
    while let Some(option) = options.next() {
        match &option.to_ascii_uppercase()[..] {
            b"NX" if entries.iter().any(|[key, _]| database.has(key)) => return Some(()),
            b"XX" if entries.iter().any(|[key, _]| database.get(key).is_none()) => return Some(()),
            b"NX" | b"XX" | b"GET" => {}
            // The comparison has held, or the command would not be logged.
            b"IFEQ" | b"IFNE" | b"IFDEQ" | b"IFDNE" => _ = options.next()?,
            b"KEEPTTL" => keeps_expiry = true,
            b"PXAT" => expires_ms = Some(parse_integer(options.next()?)?),
            b"EXAT" => expires_ms = Some(parse_integer(options.next()?)?.checked_mul(1000)?),
            _ => return None,
        }
    }
    for [key, value] in entries {
        let expires_ms = match database.items.get(*key) {
            Some(old) if keeps_expiry => database.has(key).then_some(old.expires_ms)?,
            _ => expires_ms,
        };
        database.put(key, Data::String(value.to_vec()), expires_ms);
    }
    Some(())
}

fn increment(database: &mut Database, key: &[u8], step: i64) -> Option<()> {
    let sum = read(database, key)?.map_or(Some(0), parse_integer)?.checked_add(step)?;
    *edit!(database, key, String) = sum.to_string().into_bytes();
    Some(())
}

/// A part of a string, which is padded with zeros to hold it.
fn span<'a>(
    database: &'a mut Database,
    key: &[u8],
    start: usize,
    length: usize,
    bytes_max: usize,
) -> Option<&'a mut [u8]> {
    let end = start.checked_add(length)?;
    if end > bytes_max {
        database.mark_unknown(key, Unsupported::TooLarge);
    }
    let string = edit!(database, key, String);
    string.resize(string.len().max(end), 0);
    string.get_mut(start..end)
}
