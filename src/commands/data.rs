//! Commands on keys, and the helpers that they share: integers, versions of a key, and the replies to a refused write.

pub(crate) mod bitmap;
pub(crate) mod blocking;
pub mod changes;
pub(crate) mod dump;
pub mod dynamo;
pub(crate) mod elements;
pub mod expiry;
pub(super) mod float;
pub(crate) mod functions;
pub(super) mod geo;
pub(crate) mod hash;
pub(crate) mod hyperloglog;
pub mod keys;
pub(super) mod list;
pub(crate) mod range;
pub mod scan_options;
pub mod scripts;
pub(super) mod set;
pub(crate) mod several_keys;
pub(super) mod sort;
pub(crate) mod sorted_set;
pub(crate) mod stream;
pub mod strings;

use std::cmp::Reverse;

use annulus_engine::{Commit, Refusal};
use annulus_net::resp::writer;
use annulus_object::value::tree::RootId;
use annulus_object::{Database, ObjectView, SiblingRef};
use smallvec::SmallVec;

#[doc(hidden)]
pub use crate::compat::in_data::*;

/// How one core's part of a command on the node ended.
#[derive(Debug)]
pub enum Outcome {
    /// The reply is complete. It may be sent once this commit is durable, or at once for `None`.
    Done(Option<Commit>),
    /// The engine's buffers are full: run again later, nothing was written.
    Stall,
    /// The reply comes when the core's part of a snapshot has ended.
    Snapshot,
}

/// The version that WATCH compares: the dots of a key's live siblings. The context would not do, because it shrinks
/// while the key stays the same.
pub type Version = SmallVec<[u8; 16]>;

/// The version of a key with these siblings, which come in the order of their dots. A checkpoint writes a root again
/// without a change, so a root counts by its commit.
pub(crate) fn version_of<'a>(siblings: impl Iterator<Item = SiblingRef<'a>>, now_ms: u64) -> Version {
    let numbers = |sibling: SiblingRef<'_>| match sibling.value.and_then(RootId::of) {
        Some(root) => [root.version as u64, root.tree.0 as u64],
        None => [sibling.dot.clock.raw(), sibling.dot.actor.raw()],
    };
    let mut version = Version::new();
    for sibling in siblings.filter(|sibling| sibling.is_live(now_ms)) {
        version.extend_from_slice(numbers(sibling).map(u64::to_be_bytes).as_flattened());
    }
    version
}

/// Whether an expiry (0 = never) has come.
#[inline]
pub(crate) fn has_expired(expires_at_ms: u64, now_ms: u64) -> bool {
    (1..=now_ms).contains(&expires_at_ms)
}

/// Whether one sibling is an unchanged copy of the other. A transaction may leave a copy beside its original (rule TX3).
pub(crate) fn is_same_value(one: &SiblingRef<'_>, other: &SiblingRef<'_>) -> bool {
    one.made_by() == other.made_by() && one.expires_at_ms == other.expires_at_ms && has_same_bytes(one, other)
}

/// Whether two siblings have equal values. The receipts of strings may differ.
pub(crate) fn has_same_bytes(one: &SiblingRef<'_>, other: &SiblingRef<'_>) -> bool {
    one.value.map(annulus_object::value::without_receipts) == other.value.map(annulus_object::value::without_receipts)
}

/// The siblings that have a value which has not expired, the newest first.
pub fn live_siblings(object: &[u8], now_ms: u64) -> impl Iterator<Item = SiblingRef<'_>> {
    let view = (!object.is_empty()).then(|| ObjectView::checked_before(object));
    let mut siblings: SmallVec<[SiblingRef<'_>; 4]> = SmallVec::new();
    siblings.extend(view.into_iter().flat_map(|view| view.siblings()).filter(|sibling| sibling.is_live(now_ms)));
    siblings.sort_unstable_by_key(|sibling| Reverse(sibling.newness()));
    siblings.dedup_by(|one, other| is_same_value(one, other));
    siblings.into_iter()
}

pub(super) const OUT_OF_MEMORY: &str =
    "OOM command not allowed when used memory > 'maxmemory'; nothing is evicted: delete keys, or raise memory-limit";
pub(super) const DISK_FULL: &str = "MISCONF the disk is nearly full, this write is refused; reads go on, and deletes \
    while there is room for them: free space or add disk";

/// Answers a refused write.
#[cold]
pub fn refused(out: &mut Vec<u8>, refusal: &Refusal) -> Outcome {
    match refusal {
        Refusal::Stall => return Outcome::Stall,
        Refusal::OutOfMemory => writer::error(out, OUT_OF_MEMORY),
        Refusal::DiskFull => writer::error(out, DISK_FULL),
        Refusal::ReadOnly => writer::error(
            out,
            "MISCONF this core is read-only after errors of its disk; reads go on: see the log, replace the disk",
        ),
        Refusal::TooLarge { .. } => writer::error(out, &format!("ERR {refusal}")),
    }
    Outcome::Done(None)
}

/// Parses a 64-bit decimal integer as Redis does: an optional minus, no plus, no leading zeros, nothing else.
pub fn parse_integer(text: &[u8]) -> Option<i64> {
    if let [digit @ b'0'..=b'9'] = text {
        return Some(i64::from(digit - b'0'));
    }
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    let plain = match digits {
        [b'0'] => digits.len() == text.len(),
        [b'1'..=b'9', ..] => true,
        _ => false,
    };
    if !plain || digits.len() > 19 {
        return None;
    }
    // Nineteen digits fit 64 bits without a sign.
    let add = |sum: u64, digit: &u8| digit.is_ascii_digit().then(|| sum * 10 + u64::from(digit - b'0'));
    let amount = digits.iter().try_fold(0, add)?;
    if digits.len() == text.len() { i64::try_from(amount).ok() } else { 0_i64.checked_sub_unsigned(amount) }
}

/// Parses the number of a database. The error is the reply.
pub(super) fn parse_database(text: &[u8]) -> Result<Database, &'static str> {
    let index = parse_integer(text).and_then(|index| i32::try_from(index).ok()).ok_or(super::call::NOT_AN_INTEGER)?;
    u8::try_from(index).ok().and_then(Database::new).ok_or("ERR DB index is out of range")
}
