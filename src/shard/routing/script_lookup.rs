//! Answers a script's lookup on its transaction's coordinator: over all cores or the whole cluster, and without a session.
//!
//! Invariant: each lookup ends once, at its deadline at the latest.

use annulus_net::resp::{Protocol, reader};
use annulus_object::Database;

use super::key_query::Query;
use super::listing::Listing as QuorumListing;
use super::{gather, scan, subscriber_counts};
use crate::commands::consistency::ClientOptions;
use crate::commands::table::Gather as GatherKind;
use crate::commands::transaction::{Finding, KeyOrder, KeyQuery, Listing, Lookup};
use crate::limits;
use crate::node::view::coverage::{CursorForm, PartitionSet, Position};
use crate::shard::core::part_reply::Expected;
use crate::shard::jobs::io::{Call, CoreView, ErrorReply, Io, Part};

const TIMEOUT_US: u64 = 60_000_000;
const TIMED_OUT: &str = "BUSY the script's keys were not listed in time; nothing was changed: send it again later";
/// A listed name takes about so many times the memory of its encoding in RESP.
const NAME_COPIES: usize = 8;
const TOO_MANY: &str =
    "ERR the keys that the script lists do not fit into memory-limit; nothing was changed: use a narrower pattern";

/// Gives the transaction with this token the answer to a lookup other than INFO.
pub(in crate::shard) async fn look_up(io: Io, token: u64, lookup: Lookup) {
    let deadline_us = io.view().now_us() + TIMEOUT_US;
    let found = io.until(deadline_us, find(&io, lookup)).await;
    let finding = found.unwrap_or_else(|| Err(ErrorReply::new(TIMED_OUT)));
    io.call(Call::Found { token, finding });
}

async fn find(io: &Io, lookup: Lookup) -> Result<Finding, ErrorReply> {
    Ok(match lookup {
        Lookup::Keys(query) => Finding::Keys(list(io, query).await?),
        Lookup::Size(database) => Finding::Size(database, count_keys(io, database).await?),
        Lookup::Subscribers(query) => {
            let counts = subscriber_counts::count_on_all_nodes(io, &query).await?;
            Finding::Subscribers(query, counts)
        }
        Lookup::Info(_) => unreachable!("the core writes INFO itself"),
    })
}

fn query_in(database: Database) -> Query {
    Query { protocol: Protocol::Resp2, options: ClientOptions::internal(), database, pattern: None, of_type: None }
}

async fn list(io: &Io, wanted: KeyQuery) -> Result<Listing, ErrorReply> {
    let core = io.view();
    let bytes = wanted.pattern.len();
    let most = limits::REMOTE_COMMAND_BYTES_MAX - "KEYS".len();
    if bytes > most && !core.cluster.is_standalone() {
        return Err(format!("ERR the pattern has {bytes} bytes; at most {most} go to other nodes").into());
    }
    let query = Query { pattern: Some(wanted.pattern.clone()), of_type: wanted.of_type, ..query_in(wanted.database) };
    let (keys, cursor) = match wanted.count {
        Some(count) => scan_keys(io, &query, wanted.cursor, count).await?,
        None => (all_keys(io, query).await?, 0),
    };
    let order = KeyOrder { hash_key: core.hash_key, partitions: core.map.partitions() };
    Ok(Listing::new(wanted, order, keys, cursor))
}

fn check_size(core: &CoreView, bytes: usize) -> Result<(), ErrorReply> {
    if bytes > core.node.memory_budget.command_bytes_max() / NAME_COPIES { Err(TOO_MANY.into()) } else { Ok(()) }
}

async fn all_keys(io: &Io, query: Query) -> Result<Vec<Vec<u8>>, ErrorReply> {
    let core = io.view();
    let reply = if core.cluster.is_standalone() {
        let args = [b"KEYS", query.pattern.as_deref().unwrap_or(b"*")];
        gather::combine_reads(
            GatherKind::Concat,
            io.send_all(Part::for_all_cores(&core, &query.request(0, &args))).await,
        )
    } else {
        let partitions = (0..).take(core.map.partitions() as usize);
        QuorumListing::of_all_keys(&core, query, partitions)?.reply(io.clone()).await?
    };
    ErrorReply::check(&reply)?;
    check_size(&core, reply.len())?;
    let keys = reader::array_items(&reply).expect("KEYS replies with an array");
    Ok(keys.filter_map(reader::read_bulk).map(<[u8]>::to_vec).collect())
}

/// Looks at about `count` keys from a cursor on. Returns those that match, and the next cursor.
async fn scan_keys(io: &Io, query: &Query, mut cursor: u64, count: usize) -> Result<(Vec<Vec<u8>>, u64), ErrorReply> {
    let mut keys = Vec::new();
    let mut bytes = 0;
    for _ in 0..count.div_ceil(limits::SCAN_STEP_KEYS_MAX) {
        let from = Position::from_cursor(cursor, io.view().map.partitions(), CursorForm::Client);
        let from = from.expect("the script's call was checked");
        let page = scan::next_page(io, query, from, count.min(limits::SCAN_STEP_KEYS_MAX)).await?;
        bytes += page.keys.bytes();
        check_size(&io.view(), bytes)?;
        keys.extend(page.keys.iter().map(<[u8]>::to_vec));
        cursor = page.cursor;
        if cursor == 0 {
            break;
        }
    }
    Ok((keys, cursor))
}

/// DBSIZE.
async fn count_keys(io: &Io, database: Database) -> Result<i64, ErrorReply> {
    let core = io.view();
    let query = query_in(database);
    let parts = if core.cluster.is_standalone() {
        Part::for_all_cores(&core, &query.request(0, &[b"DBSIZE"]))
    } else {
        let coverage = core.cluster.listing_coverage()?;
        let part = |peer: &_| {
            let partitions = PartitionSet::encode(coverage.partitions_of(*peer));
            Part::at(&core, *peer, &query.request(0, &[b"DBSIZE", &partitions]), Expected::Count)
        };
        coverage.cores().iter().map(part).collect()
    };
    let reply = gather::combine_reads(GatherKind::Sum, io.send_all(parts).await);
    ErrorReply::check(&reply)?;
    Ok(reader::read_integer(&reply).expect("a sum is an integer"))
}
