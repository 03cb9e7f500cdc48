//! Commands on a key of any type. A command on several keys runs here one key at a time.

mod copy;

use annulus_object::value::{self, CollectionType, Element, Elements, TypedValue};

use crate::commands::call::{Call, SYNTAX_ERROR, Stop};
use crate::commands::data::parse_integer;
use crate::commands::draft::{Content, Source};
use crate::commands::several_keys::KeyLayout::Fixed;
use crate::commands::several_keys::KeyUsage::{Atomic, Move};
use crate::commands::several_keys::needs_transaction;
use crate::commands::table::Access::{Delete, Exact, Read};
use crate::commands::table::Gather::Sum;
use crate::commands::table::Route::Gather;
use crate::commands::table::access::{ACCESS, DELETE, RM, RO, RW, UPDATE};
use crate::commands::table::{Row, rows};
pub(crate) use copy::copy_options;

/// Bytes of a key's slot in the index, free slots included, rounded up: at most 33 per key.
const INDEX_BYTES_PER_KEY: usize = 33;
/// Bytes in memory for an expiry.
const EXPIRY_BYTES: usize = 48;
/// The elements by which MEMORY USAGE estimates a large collection, as in Redis.
const SAMPLES: usize = 5;

pub(crate) const NO_SUCH_KEY: &str = "ERR no such key";
const COPIED: &str = "O(N) for N bytes";
const MULTI_SHARD_SUM: &[&str] = &["request_policy:multi_shard", "response_policy:agg_sum"];

pub(crate) static ROWS: &[Row] = rows! { Generic:
    "del" -2 (1 -1 1) [WRITE] "1.0.0"
        => data(del, Delete, "key [key ...]", "O(N) for N keys", "Deletes keys, each atomic on its own.")
        .access(RM | DELETE).tips(MULTI_SHARD_SUM).route(Gather(Sum));
    "unlink" -2 (1 -1 1) [WRITE FAST] "4.0.0"
        => data(del, Delete, "key [key ...]", "O(N) for N keys", "Deletes keys, as DEL does.")
        .access(RM | DELETE).tips(MULTI_SHARD_SUM).route(Gather(Sum));
    "exists" -2 (1 -1 1) [READONLY FAST] "1.0.0"
        => data(exists, Read, "key [key ...]", "O(N) for N keys",
            "Counts those of the keys that exist; one named twice counts twice.")
        .access(RO).tips(MULTI_SHARD_SUM).route(Gather(Sum));
    "touch" -2 (1 -1 1) [READONLY FAST] "3.2.1"
        => data(exists, Read, "key [key ...]", "O(N) for N keys", "Counts those of the keys that exist.")
        .access(RO).tips(MULTI_SHARD_SUM).route(Gather(Sum));
    "type" 2 (1 1 1) [READONLY FAST] "1.0.0"
        => data(kind, Read, "key", "O(1)", "Returns the type of a value: string, list, set, hash, zset, stream, or none.")
        .access(RO);
};

pub(crate) static COPY_ROWS: &[Row] = rows! { Generic:
    "rename" 3 (1 2 1) [WRITE] "1.0.0"
        => data(rename, Exact, "key newkey", COPIED, "Renames a key, and replaces the one with the new name.")
        .access(RW | ACCESS | DELETE).several(Move, Fixed).in_transaction(copy::rename);
    "renamenx" 3 (1 2 1) [WRITE FAST] "1.0.0"
        => data(renamenx, Exact, "key newkey", COPIED, "Renames a key, unless the new name exists.")
        .access(RW | ACCESS | DELETE).several(Move, Fixed).in_transaction(copy::rename);
    "copy" -3 (1 2 1) [WRITE DENYOOM] "6.2.0"
        => data(needs_transaction, Exact, "source destination [DB destination-db] [REPLACE]", COPIED,
            "Copies a value and its expiry to another key.")
        .access(RO | ACCESS).several(Atomic, Fixed).in_transaction(copy::copy);
    "move" 3 (1 1 1) [WRITE FAST] "1.0.0"
        => data(needs_transaction, Exact, "key db", COPIED, "Moves a key to another database, unless it exists there.")
        .access(RW | ACCESS | UPDATE).several(Atomic, Fixed).in_transaction(copy::move_to_database);
};

pub(crate) fn del(call: &mut Call<'_>) -> Result<(), Stop> {
    exists(call)?;
    call.key.delete();
    Ok(())
}

/// A command of units only: the EXISTS of an MSETNX, which publishes no `keymiss`.
pub(crate) static QUIET_EXISTS: &[Row] = rows! { Generic:
    "quiet-exists" 2 (1 1 1) [READONLY] "1.0.0" => data(exists, Read, "", "", "");
};

fn exists(call: &mut Call<'_>) -> Result<(), Stop> {
    call.reply.integer(call.key.describe()?.is_some())
}

fn kind(call: &mut Call<'_>) -> Result<(), Stop> {
    call.reply.simple(call.key.stored()?.map_or("none", value::type_name))
}

fn rename(call: &mut Call<'_>) -> Result<(), Stop> {
    call.key.describe()?.ok_or(NO_SUCH_KEY)?;
    call.reply.ok()
}

fn renamenx(call: &mut Call<'_>) -> Result<(), Stop> {
    call.key.describe()?.ok_or(NO_SUCH_KEY)?;
    call.reply.integer(0)
}

/// OBJECT ENCODING. A string gets the name that Redis gives it after a SET.
pub(crate) fn object_encoding(call: &mut Call<'_>) -> Result<(), Stop> {
    let encoding = call.key.stored()?.map(|stored| match TypedValue::of(stored) {
        TypedValue::String(string) if parse_integer(string).is_some() => "int",
        TypedValue::String(string) if string.len() <= 44 => "embstr",
        TypedValue::String(_) | TypedValue::Unknown => "raw",
        _ if value::is_stream(stored) => "stream",
        TypedValue::Collection(_) => "listpack",
        TypedValue::Paged(CollectionType::List) => "quicklist",
        TypedValue::Paged(CollectionType::Set | CollectionType::Hash) => "hashtable",
        TypedValue::Paged(CollectionType::SortedSet) => "skiplist",
    });
    call.reply.bulk_or_null(encoding.map(str::as_bytes))
}

/// MEMORY USAGE: the key's share of the index, and its record in the log or in memory. The pages of a large
/// collection are estimated from a few elements.
pub(crate) fn memory_usage(call: &mut Call<'_>) -> Result<(), Stop> {
    match &call.args[3..] {
        [] => {}
        [option, _] if option.eq_ignore_ascii_case(b"SAMPLES") && call.integer(4)? >= 0 => {}
        _ => return Err(SYNTAX_ERROR.into()),
    }
    let Some(metadata) = call.key.describe()? else { return call.reply.null() };
    let expiry_bytes = if metadata.expires_at_ms == 0 { 0 } else { EXPIRY_BYTES };
    let mut page_bytes = 0;
    if let Some(Content::Tree(tree)) = call.key.content()? {
        let ranks: Vec<usize> =
            (0..SAMPLES).map(|sample| sample * tree.len() / SAMPLES).filter(|_| !tree.is_empty()).collect();
        let bytes = |element: &Element<'_>| element.label.len() + element.value.len() + Element::OVERHEAD_BYTES;
        let sampled: usize = Elements::Paged(tree).at_all(&ranks)?.iter().map(bytes).sum();
        let orders = 1 + usize::from(tree.of_type() == CollectionType::SortedSet);
        page_bytes = orders * sampled * tree.len() / SAMPLES;
    }
    call.reply.integer(INDEX_BYTES_PER_KEY + expiry_bytes + metadata.record_bytes + page_bytes)
}
