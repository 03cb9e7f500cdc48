//! KEYS for a script, on its transaction's coordinator: over all cores or the whole cluster, and without a session.
//!
//! Invariant: each listing ends once, at its deadline at the latest.

use annulus_net::resp::{Protocol, reader};
use annulus_object::Database;

use super::gather;
use super::key_query::Query;
use super::listing::Listing;
use crate::commands::consistency::ClientOptions;
use crate::commands::table::Gather as GatherKind;
use crate::limits;
use crate::shard::jobs::io::{Call, ErrorReply, Io, Part};

const TIMEOUT_US: u64 = 60_000_000;
const TIMED_OUT: &str = "BUSY the script's keys were not listed in time; nothing was changed: send it again later";
/// The size of the listed keys in RESP.
const BYTES_MAX: usize = 16 << 20;
const TOO_MANY: &str = "ERR the keys that the script lists exceed 16 MiB; nothing was changed: use a narrower pattern";

/// Gives the transaction with this token the keys that match a pattern.
pub(in crate::shard) async fn list_for_script(io: Io, token: u64, database: Database, pattern: Vec<u8>) {
    let deadline_us = io.view().now_us() + TIMEOUT_US;
    let listed = io.until(deadline_us, list(&io, database, pattern)).await;
    let keys = listed.unwrap_or_else(|| Err(ErrorReply::new(TIMED_OUT)));
    io.call(Call::ScriptKeys { token, keys });
}

async fn list(io: &Io, database: Database, pattern: Vec<u8>) -> Result<Vec<Vec<u8>>, ErrorReply> {
    let core = io.view();
    let query =
        Query { protocol: Protocol::Resp2, options: ClientOptions::internal(), database, pattern: None, of_type: None };
    let reply = if core.cluster.is_standalone() {
        let parts = Part::for_all_cores(&core, &query.request(0, &[b"KEYS", &pattern]));
        gather::combine_reads(GatherKind::Concat, io.send_all(parts).await)
    } else {
        let bytes = pattern.len();
        let most = limits::REMOTE_COMMAND_BYTES_MAX - "KEYS".len();
        if bytes > most {
            return Err(format!("ERR the pattern has {bytes} bytes; at most {most} go to other nodes").into());
        }
        let partitions = (0..).take(core.map.partitions() as usize);
        Listing::of_all_keys(&core, Query { pattern: Some(pattern), ..query }, partitions)?.reply(io.clone()).await?
    };
    ErrorReply::check(&reply)?;
    if reply.len() > BYTES_MAX {
        return Err(ErrorReply::new(TOO_MANY));
    }
    let keys = reader::array_items(&reply).expect("KEYS replies with an array");
    Ok(keys.filter_map(reader::read_bulk).map(<[u8]>::to_vec).collect())
}
