//! DYN.BACKUP: the reads from which `backup` builds a run. Their replies are binary: see `wire`.
//!
//! VERSIONS and KEYS ask one replica of a partition, and `shard/execution/backup.rs` answers them. DUMP is a data command.
//! CUT and UPLOAD are jobs in `shard/routing/cuts.rs`.
//!
//! Invariant: a reply has values only in the encodings of `annulus_rdb`, never in their stored form. The exception is KEYS
//! with a cut.

pub(crate) mod wire;

use annulus_cluster::base::ids::NodeId;
use annulus_engine::CutId;
use annulus_object::value::tree::{Missing, NodeContent, Selection, Tree, TreeVersion};
use annulus_rdb::stream::encode_part;

use crate::commands::Args;
use crate::commands::call::{Call, SYNTAX_ERROR, Stop};
use crate::commands::draft::{Content, SiblingValues, Source};
use crate::commands::dump::{lend_value, value_of};
use crate::commands::paged::OpenTree;
use crate::commands::stream::transfer::items_of;
use crate::commands::survey::Question;
use crate::commands::table::access::{ACCESS, RO};
use crate::commands::table::{Access, Command, Route, Row, rows};
use wire::{Dump, Input, Node, Sibling, Wanted};

/// The most hashes in one KEYS, and page numbers in one DUMP.
pub(crate) const HASHES_MAX: usize = 128;
const NUMBERS_MAX: usize = 8192;
/// A DUMP returns no further page beyond this size.
pub(crate) const PAGE_BYTES_MAX: usize = 8 << 20;
/// The first word of the error of a read whose cut is lost.
pub(crate) const NO_CUT: &str = "NOCUT";
/// It is followed by this text while the cluster takes no cuts at all.
pub(crate) const NOT_FINALIZED: &str = "the upgrade to version 0.4 is not finalized";
/// A node lists changed keys for at most so long without hearing of their reader.
const CHANGES_S_MAX: u32 = 3 * 3600;
/// The longest task of UPLOAD. It fits a command for another node.
pub(crate) const TASK_BYTES_MAX: usize = 60 << 10;
const MISSING_PAGES_MAX: usize = 1024;

pub(crate) static ROWS: &[Row] = rows! { Server:
    "dyn.backup" -2 () [] "0.2.0"
        => served(Command::DynBackup, Route::Session, "", "Depends on the subcommand.", "A container for the reads of a backup.")
        .container(SUBCOMMANDS);
};

static SUBCOMMANDS: &[Row] = rows! { Server:
    "dyn.backup|cut" -2 () [ADMIN NOSCRIPT] "0.4.0"
        => served(Command::DynBackup, Route::Replica, "[cut RENEW released | cut END seconds]", "O(N) for N nodes",
            "Internal: takes a cut of all keys, renews it, or ends it.");
    "dyn.backup|dump" -3 (2 2 1) [READONLY ADMIN NOSCRIPT] "0.2.0"
        => data(dump, Access::Read, "key [selection]", "O(N) for N bytes returned",
            "Internal: returns a key's siblings, or some pages of a large collection.")
        .access(RO | ACCESS).tips(&["nondeterministic_output"]);
    "dyn.backup|help" 2 () [LOADING STALE] "0.2.0" => help();
    "dyn.backup|keys" -5 () [ADMIN NOSCRIPT] "0.2.0"
        => served(Command::DynBackupKeys, Route::Replica, "node partition hashes [cut]", "O(N) for N hashes",
            "Internal: returns the names of keys in one replica, or their objects at a cut.");
    "dyn.backup|upload" 5 () [ADMIN NOSCRIPT] "0.4.0"
        => served(Command::DynBackup, Route::Replica, "node partition task", "O(1)",
            "Internal: has a replica upload a partition of a backup, and returns how far it is.");
    "dyn.backup|versions" -5 () [ADMIN NOSCRIPT] "0.2.0"
        => served(Command::DynBackupVersions, Route::Replica, "node partition cursor [cut [since]]", "O(1) for each step",
            "Internal: returns the hashes and versions of the next keys in one replica.");
};

/// The replica that VERSIONS, KEYS or UPLOAD asks.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Replica {
    pub(crate) node: NodeId,
    pub(crate) partition: u16,
}

impl Replica {
    /// Parses the arguments that these commands share. The error is the reply.
    pub(crate) fn parse(args: Args<'_>, partitions: u32) -> Result<Self, &'static str> {
        let node = number(args[2]).and_then(NodeId::checked).ok_or("ERR the node is its id as a decimal number")?;
        let partition = number(args[3]).filter(|partition| *partition < partitions.into());
        let partition = partition.and_then(|it| u16::try_from(it).ok()).ok_or("ERR there is no such partition")?;
        Ok(Self { node, partition })
    }
}

fn number(argument: &[u8]) -> Option<u64> {
    str::from_utf8(argument).ok()?.parse().ok()
}

/// The cursor of VERSIONS.
pub(crate) fn cursor(args: Args<'_>) -> Result<u64, &'static str> {
    number(args[4]).ok_or("ERR invalid cursor")
}

fn parse_cut(argument: &[u8]) -> Result<CutId, &'static str> {
    number(argument).and_then(CutId::new).ok_or("ERR the cut is a positive number")
}

/// The cut that KEYS reads.
pub(crate) fn cut(args: Args<'_>) -> Result<CutId, &'static str> {
    match &args[5..] {
        [cut] => parse_cut(cut),
        _ => Err(SYNTAX_ERROR),
    }
}

/// The keys that VERSIONS lists.
pub(crate) enum Listing {
    Now,
    At(CutId),
    /// Those that were written since an earlier cut.
    ChangesAt {
        cut: CutId,
        since: CutId,
    },
}

pub(crate) fn listing(args: Args<'_>) -> Result<Listing, &'static str> {
    match &args[5..] {
        [] => Ok(Listing::Now),
        [cut] => parse_cut(cut).map(Listing::At),
        [cut, since] => Ok(Listing::ChangesAt { cut: parse_cut(cut)?, since: parse_cut(since)? }),
        _ => Err(SYNTAX_ERROR),
    }
}

/// The message that CUT passes on to the members. `None` if it takes a new cut.
pub(crate) fn cut_message(args: Args<'_>) -> Result<Option<Question>, &'static str> {
    let [cut, verb, count] = match &args[2..] {
        [] => return Ok(None),
        words => <[&[u8]; 3]>::try_from(words).map_err(|_| SYNTAX_ERROR)?,
    };
    let cut = parse_cut(cut)?.number();
    let count = number(count).and_then(|count| count.try_into().ok()).ok_or("ERR the last argument is a number")?;
    match verb.to_ascii_lowercase().as_slice() {
        b"renew" => Ok(Some(Question::RenewCut { cut, released: count })),
        b"end" => Ok(Some(Question::EndCut { cut, changes_s: count.min(CHANGES_S_MAX) })),
        _ => Err(SYNTAX_ERROR),
    }
}

/// The keys and pages of KEYS with a cut, and the offset in the first one's object.
pub(crate) fn wanted(args: Args<'_>) -> Result<(usize, Vec<Wanted>), &'static str> {
    wire::decode_wanted(args[4], HASHES_MAX).ok_or("ERR the keys and pages are malformed, or more than 128")
}

/// The hashes of KEYS.
pub(crate) fn hashes(args: Args<'_>) -> Result<Vec<u128>, &'static str> {
    let hashes = (args[4].len() <= HASHES_MAX * wire::HASH_BYTES).then(|| Input::new(args[4]).all(Input::hash));
    hashes.flatten().ok_or("ERR the hashes are malformed, or more than 128")
}

/// A DUMP of some pages of a large collection.
///
/// While it waits for a page, writes through other nodes may change further ones, which it would then wait for in turn.
/// So a fetch completes it on the root at which it has stopped, and the handler's next run returns that reply. Any root
/// will do that is not older than `since`, which the run has read itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PageDump {
    since: TreeVersion,
    numbers: Vec<u64>,
    expires_at_ms: u64,
}

impl PageDump {
    /// It selects the pages that have changed after a version, and those with some numbers, which ascend.
    pub(crate) fn new(since: TreeVersion, numbers: Vec<u64>, expires_at_ms: u64) -> Self {
        Self { since, numbers, expires_at_ms }
    }

    pub(crate) fn reply(&self, tree: &Tree) -> Result<Vec<u8>, Missing> {
        Ok(self.dump(tree)?.encode())
    }

    pub(crate) fn dump(&self, tree: &Tree) -> Result<Dump, Missing> {
        let Self { since, ref numbers, expires_at_ms } = *self;
        let selection = Selection { since, numbers, bytes_max: PAGE_BYTES_MAX, missing_max: MISSING_PAGES_MAX };
        let nodes = tree.select_nodes(&selection)?.into_iter().map(|(id, content)| match content {
            NodeContent::Leaf(records) if tree.is_stream() => (id, Node::Leaf(encode_part(items_of(records.iter())))),
            NodeContent::Leaf(elements) => (id, Node::Leaf(value_of(elements.of_type(), elements.iter()).to_payload())),
            NodeContent::Inner(height, children) => (id, Node::Inner(height, children)),
        });
        Ok(Dump::Tree { expires_at_ms, tree: tree.id(), nodes: nodes.collect() })
    }

    fn run(self, open: &mut OpenTree) -> Result<Vec<u8>, Missing> {
        if let Some((_, reply)) = open.dumped.take().filter(|(dump, _)| *dump == self) {
            return Ok(reply);
        }
        let result = self.reply(&open.tree);
        // With `never_waits`, the root may have edits that are not written.
        if result.is_err() && !open.never_waits && open.tree.root_id().version >= self.since {
            open.obstacle.dump = Some(self);
        }
        result
    }
}

/// A string or a small collection, as a dump has it.
pub(crate) fn sibling_of(stored: &[u8], expires_at_ms: u64) -> Result<Sibling, Stop> {
    Ok(Sibling { expires_at_ms, payload: lend_value(Content::Stored(stored), |value| value.to_payload())? })
}

/// The value that GET shows, followed by the siblings that it hides.
pub(crate) fn with_rivals(shown: Sibling, rivals: &SiblingValues) -> Result<Vec<Sibling>, Stop> {
    let hidden = rivals.hidden.iter().map(|(stored, expires_at_ms)| sibling_of(stored, *expires_at_ms));
    std::iter::once(Ok(shown)).chain(hidden).collect()
}

fn dump(call: &mut Call<'_>) -> Result<(), Stop> {
    let (since, numbers) = match &call.args[3..] {
        _ if call.scope.is_nested => return Err("ERR DYN.BACKUP is not allowed in a transaction".into()),
        [] => (TreeVersion::MAX, Vec::new()),
        [selection] => wire::decode_selection(selection, NUMBERS_MAX).ok_or(SYNTAX_ERROR)?,
        _ => return Err(SYNTAX_ERROR.into()),
    };
    let Some(expires_at_ms) = call.key.key_expiry()? else { return call.reply.null() };
    let Some(content) = call.key.content()? else { return call.reply.null() };
    let reply = match content {
        Content::Stored(stored) => {
            let shown = sibling_of(stored, expires_at_ms)?;
            Dump::Siblings(with_rivals(shown, &call.key.rivals()?)?).encode()
        }
        Content::Tree(_) => {
            // This commits the edits of earlier commands in the same round.
            call.set_savepoint();
            PageDump { since, numbers, expires_at_ms }.run(call.key.tree().expect("it was just opened"))?
        }
    };
    call.reply.bulk(&reply)
}
