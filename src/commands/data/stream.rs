//! Streams and consumer groups. A stream and its groups are one value ([`annulus_object::value::stream`]), so each
//! command changes one key.
//!
//! | rule | | otherwise |
//! |---|---|---|
//! | ST1 | The header is never removed. | An emptied stream counts as absent, and its ids start again. |
//! | ST2 | The round assigns ids, above the last id whatever the clock says. | A slow clock appends behind a reader's cursor. |
//! | ST3 | A read of entries runs in a Paxos round, so it shows only a chosen state. | A reader sees entry 7 of a write in doubt, entry 6 wins, and the reader skips it. |
//! | ST4 | XREADGROUP moves the cursor and adds the pending entries in one write. | A crash loses a message. |
//! | ST5 | A blocked XREAD resolves `$` once. A write wakes all XREAD clients, and the first waiter of each group. | The entries between two attempts are skipped. |

mod blocks;
mod budget;
mod claim;
mod consumer_removal;
mod entries;
mod groups;
mod ids;
mod info;
mod lag;
mod pending;
pub(crate) mod read;
mod references;
pub(crate) mod transfer;
mod trim;

use annulus_object::value::stream::{Edits, Entry};
use annulus_object::value::tree::Missing;

use crate::commands::call::{Call, NOT_AN_INTEGER, ReplyWriter, Stop};
use crate::commands::data::parse_integer;
use crate::commands::paged::Editor;
use crate::commands::several_keys::KeyLayout::Streams;
use crate::commands::several_keys::KeyUsage::Each;
use crate::commands::table::Access::{Exact, Read};
use crate::commands::table::access::{ACCESS, DELETE, INSERT, RO, RW, UPDATE};
use crate::commands::table::{Command, Route, Row, category, flag, rows};

const ONE: &str = "O(log N) for N entries";
const EACH: &str = "O(log N) for each entry, in a stream of N";
const RANGE: &str = "O(log N + M) for M of N entries";
const VARIES: &str = "Depends on subcommand.";

pub(crate) static ROWS: &[Row] = rows! { Stream:
    "xadd" -5 (1 1 1) [WRITE DENYOOM FAST] "5.0.0"
        => data(entries::xadd, Exact,
            "key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [<MAXLEN | MINID> [= | ~] threshold [LIMIT count]] <* | id> \
             field value [field value ...]", ONE,
            "Appends an entry to a stream, and returns its id.")
        .access(RW | UPDATE).tips(&["nondeterministic_output"]);
    "xlen" 2 (1 1 1) [READONLY FAST] "5.0.0"
        => data(entries::xlen, Read, "key", ONE, "Counts the entries of a stream.")
        .access(RO);
    "xrange" -4 (1 1 1) [READONLY] "5.0.0"
        => data(entries::xrange, Exact, "key start-id end-id [COUNT count]", RANGE, "Returns the entries in a range of ids.")
        .access(RO | ACCESS);
    "xrevrange" -4 (1 1 1) [READONLY] "5.0.0"
        => data(entries::xrevrange, Exact, "key end-id start-id [COUNT count]", RANGE,
            "Returns the entries in a range of ids, the newest first.")
        .access(RO | ACCESS);
    "xread" -4 () [READONLY BLOCKING MOVABLEKEYS] "5.0.0"
        => data(read::one_stream, Exact, "[COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]", RANGE,
            "Returns the entries above an id, or waits for one.")
        .access(RO | ACCESS).several(Each, Streams).in_transaction(read::several_streams);
    "xdel" -3 (1 1 1) [WRITE FAST] "5.0.0"
        => data(entries::xdel, Exact, "key id [id ...]", EACH, "Removes entries from a stream.")
        .access(RW | DELETE);
    "xdelex" -5 (1 1 1) [WRITE FAST] "8.2.0"
        => data(references::xdelex, Exact, "key [KEEPREF | DELREF | ACKED] IDS numids id [id ...]", EACH,
            "Removes entries from a stream, and says what has become of each.")
        .access(RW | DELETE);
    "xtrim" -4 (1 1 1) [WRITE] "5.0.0"
        => data(trim::xtrim, Exact, "key <MAXLEN | MINID> [= | ~] threshold [LIMIT count] [KEEPREF | DELREF | ACKED]", RANGE,
            "Removes the oldest entries of a stream.")
        .access(RW | DELETE).tips(&["nondeterministic_output"]);
    "xsetid" -3 (1 1 1) [WRITE DENYOOM FAST] "5.0.0"
        => data(entries::xsetid, Exact, "key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]", ONE,
            "Sets the last id and the counters of a stream.")
        .access(RW | UPDATE);
    "xgroup" -2 () [] "5.0.0"
        => served(Command::XGroup, Route::Session, "", VARIES, "Manages consumer groups.").container(XGROUP);
    "xreadgroup" -7 () [WRITE BLOCKING MOVABLEKEYS] "5.0.0"
        => data(read::one_stream, Exact,
            "GROUP group consumer [COUNT count] [BLOCK milliseconds] [NOACK] STREAMS key [key ...] id [id ...]", EACH,
            "Delivers new or pending entries to a consumer, or waits for one.")
        .access(RO | ACCESS).several(Each, Streams).in_transaction(read::several_streams);
    "xack" -4 (1 1 1) [WRITE FAST] "5.0.0"
        => data(pending::xack, Exact, "key group id [id ...]", EACH, "Acknowledges pending entries.")
        .access(RW | UPDATE);
    "xackdel" -6 (1 1 1) [WRITE FAST] "8.2.0"
        => data(references::xackdel, Exact, "key group [KEEPREF | DELREF | ACKED] IDS numids id [id ...]", EACH,
            "Acknowledges pending entries, and removes them from the stream.")
        .access(RW | UPDATE | DELETE);
    "xpending" -3 (1 1 1) [READONLY] "5.0.0"
        => data(pending::xpending, Exact, "key group [[IDLE min-idle-time] start-id end-id count [consumer]]", EACH,
            "Counts or lists the pending entries of a group.")
        .access(RO | ACCESS).tips(&["nondeterministic_output"]);
    "xclaim" -6 (1 1 1) [WRITE FAST] "5.0.0"
        => data(claim::xclaim, Exact,
            "key group consumer min-idle-time id [id ...] [IDLE ms] [TIME unix-time-milliseconds] [RETRYCOUNT count] [FORCE] \
             [JUSTID] [LASTID lastid]", EACH, "Gives pending entries to a consumer.")
        .access(RW | UPDATE).tips(&["nondeterministic_output"]);
    "xautoclaim" -6 (1 1 1) [WRITE FAST] "6.2.0"
        => data(claim::xautoclaim, Exact, "key group consumer min-idle-time start-id [COUNT count] [JUSTID]", EACH,
            "Finds idle pending entries, and gives them to a consumer.")
        .access(RW | DELETE).tips(&["nondeterministic_output"]);
    "xinfo" -2 () [] "5.0.0"
        => served(Command::XInfo, Route::Session, "", VARIES, "Describes streams.").container(XINFO);
    "dyn.xdump" -2 (1 1 1) [READONLY NOSCRIPT] "0.3.0"
        => data(transfer::xdump, Exact, "key [STALE] [cursor]", RANGE, "Internal: returns the next part of a stream, for an export.")
        .options(&[(&["STALE"], Read)]).access(RO | ACCESS).tips(&["nondeterministic_output"]);
    "dyn.xload" 3 (1 1 1) [WRITE DENYOOM NOSCRIPT] "0.3.0"
        => data(transfer::xload, Exact, "key part", EACH, "Internal: adds a part of a stream, for an import.")
        .access(RW | UPDATE).categories_instead(category::STREAM | category::DANGEROUS);
};

static XGROUP: &[Row] = rows! { Stream:
    "xgroup|create" -5 (2 2 1) [WRITE DENYOOM] "5.0.0"
        => data(groups::create, Exact, "key group <id | $> [MKSTREAM] [ENTRIESREAD entries-read]", ONE, "Creates a consumer group.")
        .access(RW | INSERT);
    "xgroup|createconsumer" 5 (2 2 1) [WRITE DENYOOM] "6.2.0"
        => data(groups::create_consumer, Exact, "key group consumer", ONE, "Adds a consumer to a group.")
        .access(RW | INSERT);
    "xgroup|delconsumer" 5 (2 2 1) [WRITE] "5.0.0"
        => data(consumer_removal::delete_consumer, Exact, "key group consumer", EACH, "Removes a consumer with its pending entries.")
        .access(RW | DELETE);
    "xgroup|destroy" 4 (2 2 1) [WRITE] "5.0.0"
        => data(groups::destroy, Exact, "key group", RANGE, "Removes a consumer group.")
        .access(RW | DELETE);
    "xgroup|help" 2 () [LOADING STALE] "5.0.0" => help();
    "xgroup|setid" -5 (2 2 1) [WRITE] "5.0.0"
        => data(groups::set_id, Exact, "key group <id | $> [ENTRIESREAD entries-read]", ONE, "Moves the cursor of a group.")
        .access(RW | UPDATE);
};

static XINFO: &[Row] = rows! { Stream:
    "xinfo|consumers" 4 (2 2 1) [READONLY] "5.0.0"
        => data(info::consumers, Exact, "key group", "O(log N) for each consumer", "Lists the consumers of a group.")
        .access(RO | ACCESS).tips(&["nondeterministic_output"]);
    "xinfo|groups" 3 (2 2 1) [READONLY] "5.0.0"
        => data(info::groups, Exact, "key", "O(log N) for each group", "Lists the consumer groups of a stream.")
        .access(RO | ACCESS);
    "xinfo|help" 2 () [LOADING STALE] "5.0.0" => help();
    "xinfo|stream" -3 (2 2 1) [READONLY] "5.0.0"
        => data(info::stream, Exact, "key [FULL [COUNT count]]", EACH, "Describes a stream.")
        .access(RO | ACCESS);
};

/// Fails while a member could not store a stream.
#[inline]
pub(crate) fn check_allowed(call: &Call<'_>) -> Result<(), Stop> {
    const OLD_MEMBER: &str = "ERR A stream is not served by Annulus: a member of the cluster runs an older version, \
                              which stores no streams; upgrade all members, then send it again";
    if call.scope.collections.refuses_streams { Err(OLD_MEMBER.into()) } else { Ok(()) }
}

/// The key's stream, for an edit that adds up to `growth` bytes. A full node refuses the commands with the flag DENYOOM.
#[inline]
fn edit<'c>(call: &'c mut Call<'_>, growth: usize) -> Result<Editor<'c>, Stop> {
    edit_with(call, growth, call.row.has(flag::DENYOOM))
}

/// The same, for an edit that a full node refuses if it `needs_room`.
#[inline]
fn edit_with<'c>(call: &'c mut Call<'_>, growth: usize, needs_room: bool) -> Result<Editor<'c>, Stop> {
    check_allowed(call)?;
    call.key.edit_stream(growth, needs_room, call.scope.value_bytes_max)
}

/// Makes all edits of a command, or none. It is the command's last step that may fail.
fn apply(call: &mut Call<'_>, edits: &Edits) -> Result<(), Stop> {
    apply_with(call, edits, edits.added_bytes(), call.row.has(flag::DENYOOM))
}

fn apply_with(call: &mut Call<'_>, edits: &Edits, growth: usize, needs_room: bool) -> Result<(), Stop> {
    if !edits.is_empty() {
        match edit_with(call, growth, needs_room)? {
            Editor::Packed(mut packed) => edits.apply_to_packed(&mut packed),
            Editor::Paged(tree) => edits.apply_to_tree(tree)?,
        }
    }
    Ok(())
}

fn integer(text: &[u8]) -> Result<i64, Stop> {
    Ok(parse_integer(text).ok_or(NOT_AN_INTEGER)?)
}

/// A count, of which a negative one means 0.
fn count(text: &[u8]) -> Result<usize, Stop> {
    Ok(usize::try_from(integer(text)?).unwrap_or(0))
}

/// Redis' error for the options of XGROUP and XINFO.
fn subcommand_syntax_error(args: &[&[u8]]) -> Stop {
    let (container, name) = (args[0].escape_ascii().to_string().to_uppercase(), args[1].escape_ascii());
    format!("ERR unknown subcommand or wrong number of arguments for '{name}'. Try {container} HELP.").into()
}

fn write_entry(reply: &mut ReplyWriter<'_>, entry: Entry<'_>) -> Result<(), Stop> {
    reply.array(2)?;
    ids::write(reply, entry.id)?;
    let mut strings = entry.strings();
    reply.array(strings.len())?;
    strings.try_for_each(|string| reply.bulk(string))
}

/// The results of two independent reads, or the pages that either lacks. A cold command runs again after each fetch, so
/// it asks for as many pages at once as it can.
fn both<A, B>(first: Result<A, Missing>, second: Result<B, Missing>) -> Result<(A, B), Missing> {
    Missing::gather([first.as_ref().err(), second.as_ref().err()].into_iter().flatten().cloned().map(Err))?;
    Ok((first?, second?))
}
