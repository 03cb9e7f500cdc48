//! Workloads of transactions on several keys, and their checker. They share [`History`] with the workload on one key.
//!
//! | keys | requests | must hold |
//! |---|---|---|
//! | `list`, `text` | RPUSH and APPEND of unique elements, and reads: alone, in scripts, in MULTI, under WATCH | Transactions and exact commands are strictly serializable, and keep their connection's order on each key. |
//! | `account`, `queue`, `pool`, `name` | transfers, moves and renames; audits of all keys | No audit finds another total, or a token that is missing or double. |
//! | `register` | plain SETs; transactions that read and append | No read shows a replaced value. A transaction that sees a SET sees every SET that had ended before that one began. |
//! | `lease` | transactions that set two keys with a short expiry, or read both | Both have the same value until it expires. |
//!
//! A plain read shows nothing aborted, and no part of a transaction's changes to its key. Under [`Level::Strict`] it
//! shows every transaction that was acknowledged or seen before. A transaction in doubt takes effect wholly at any later
//! time, or never. A refused one, a failed script and an EXEC that answers null leave nothing.
//!
//! From the first FLUSHALL on, only these rules are checked: the bank is whole or absent, and no flushed element returns.

mod bank;
mod decode;
mod graph;
mod list_append;
mod registers;
#[cfg(test)]
mod tests;
mod workload;

use std::time::Duration;

pub use workload::{TransactionOptions, TransactionWorkload};

use crate::{Guarantee, History, Level, Statistics, Violation, excerpt};
use decode::{Outcome, Transaction};

/// The guarantees that the cluster gave during a history.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct TransactionContract {
    /// The level of plain reads and plain SETs.
    pub level: Level,
    /// No MULTI ran in per-key mode. One with a script on several keys never does.
    pub is_multi_atomic: bool,
    /// Otherwise only a MULTI that writes nothing may have run in per-key mode.
    pub is_writing_multi_atomic: bool,
    /// No transaction was repeated so often that it tolerated a concurrent plain SET.
    pub orders_plain_writes: bool,
    /// There were faults. Otherwise no request may be refused or end in doubt.
    pub may_fail: bool,
    /// Some members were too old for transactions, so any error but INDOUBT is a refusal.
    pub has_older_members: bool,
    /// The nodes' clocks differed by at most this.
    pub clock_slack: Duration,
}

impl Default for TransactionContract {
    /// The strongest contract that holds under faults.
    fn default() -> Self {
        Self {
            level: Level::Strict,
            is_multi_atomic: true,
            is_writing_multi_atomic: false,
            orders_plain_writes: true,
            may_fail: true,
            has_older_members: false,
            clock_slack: Duration::ZERO,
        }
    }
}

/// Checks the history of a [`TransactionWorkload`], in O(n log n) for n bytes of requests and replies.
pub fn check_transactions(history: &History, contract: &TransactionContract) -> Result<Statistics, Violation> {
    if let Some(error) = &history.protocol_error {
        return Err(violation(Guarantee::ValidReplies, "a connection", error, &[]));
    }
    let mut transactions = decode::transactions(history, contract)?;
    let has_failed = |it: &&Transaction| matches!(it.outcome, Outcome::Refused | Outcome::InDoubt);
    if let Some(failed) = transactions.iter().find(has_failed).filter(|_| !contract.may_fail) {
        return Err(violation(Guarantee::ValidReplies, failed.calls[0].key, "a failure without a fault", &[failed]));
    }
    let count = |outcome| transactions.iter().filter(|it| it.outcome == outcome).count() as u64;
    let keys: crate::hash::Set<&str> = transactions.iter().flat_map(|it| &it.calls).map(|call| call.key).collect();
    let statistics = Statistics {
        requests: history.requests() as u64,
        acknowledged: count(Outcome::Committed),
        refused: count(Outcome::Refused),
        in_doubt: count(Outcome::InDoubt),
        keys: keys.len() as u64,
        ..Statistics::default()
    };
    let is_flush = |it: &&Transaction| it.calls[0].name == "FLUSHALL" && it.outcome != Outcome::Refused;
    let flushes: Vec<&Transaction> = transactions.iter().filter(is_flush).collect();
    bank::check(&transactions, &flushes)?;
    if let Some(flush_began) = flushes.first().map(|flush| flush.start) {
        list_append::check_flushes(&transactions, &flushes)?;
        transactions.iter_mut().filter(|it| it.end > flush_began).for_each(Transaction::forget_replies);
    }
    list_append::check(&transactions, contract.level)?;
    registers::check(&transactions, contract)?;
    Ok(statistics)
}

/// An anomaly, and the transactions that show it.
fn violation(guarantee: Guarantee, key: &str, anomaly: &str, shown: &[&Transaction]) -> Violation {
    let lines = shown.iter().map(|transaction| format!("\n  {}", excerpt::line(transaction.record)));
    Violation { key: key.to_owned(), guarantee, excerpt: lines.fold(anomaly.to_owned(), |text, line| text + &line) }
}
