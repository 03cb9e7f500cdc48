//! The checker's entry point and its results.

use std::fmt;
use std::time::Duration;

use crate::data_flow::DataFlow;
use crate::decode::{self, Flush, Operation};
use crate::history::History;
use crate::key_history::{KeyHistory, Rules, Staleness};
use crate::search::{self, Verdict};
use crate::{cross_key, excerpt};

/// The contract that a history is checked against, the strongest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Default quorums, a majority of each key's replicas answers, and no fallback node stands in.
    Strict,
    /// The same under last-writer-wins: a delete that finds no value may still win over an overlapping SET.
    LastWriterWins,
    /// Fallback nodes may stand in: reads may be stale, and deleted values may return.
    Sloppy,
    /// A fault may also undo an acknowledged write, unless an exact command made it.
    Lossy,
}

/// The guarantee that a history breaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Guarantee {
    /// A reply is malformed, has the wrong type, or is an unexpected error.
    ValidReplies,
    /// A command saw a value that no client wrote, or whose write was refused.
    NoInventedValues,
    /// A connection's commands on one key took effect out of send order.
    ConnectionOrder,
    /// The key's commands have no legal order.
    Linearizability,
    /// A value survived FLUSHALL or FLUSHDB.
    Flush,
    /// A PUBLISH or a plain write overtook an earlier command of its connection.
    CrossKeyOrder,
    /// A message arrived twice, out of order, or without a PUBLISH.
    MessageOrder,
}

/// Proof that a history breaks the contract.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The key and its database, or the channel.
    pub key: String,
    /// The broken guarantee.
    pub guarantee: Guarantee,
    /// The requests around the failure, one on each line.
    pub excerpt: String,
}

impl fmt::Display for Guarantee {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ValidReplies => "a reply is malformed or unexpected",
            Self::NoInventedValues => "no write explains a reply",
            Self::ConnectionOrder => "a connection's commands did not take effect in send order",
            Self::Linearizability => "the commands have no legal order",
            Self::Flush => "a value survived a flush",
            Self::CrossKeyOrder => "a PUBLISH or a plain write overtook an earlier command of its connection",
            Self::MessageOrder => "a message arrived twice, out of order or without a PUBLISH",
        })
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}\n{}", self.key, self.guarantee, self.excerpt)
    }
}

impl std::error::Error for Violation {}

/// Counts from a history without a violation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Statistics {
    /// Requests that were sent.
    pub requests: u64,
    /// Operations on one key that got a result.
    pub acknowledged: u64,
    /// Operations that were refused.
    pub refused: u64,
    /// Operations that ended INDOUBT or got no reply.
    pub in_doubt: u64,
    /// Messages that subscribers received.
    pub messages: u64,
    /// Keys that were checked.
    pub keys: u64,
    /// Keys whose search exhausted its budget.
    pub undecided: u64,
    /// States that the searches visited.
    pub steps: u64,
}

impl std::ops::AddAssign for Statistics {
    fn add_assign(&mut self, other: Self) {
        self.requests += other.requests;
        self.acknowledged += other.acknowledged;
        self.refused += other.refused;
        self.in_doubt += other.in_doubt;
        self.messages += other.messages;
        self.keys += other.keys;
        self.undecided += other.undecided;
        self.steps += other.steps;
    }
}

/// Checks a history whose keys were absent at its start. `clock_slack` is the most by which two nodes' clocks differ.
///
/// # Panics
///
/// If a request has a form that [`Workload`](crate::Workload) does not generate.
pub fn check(history: &History, level: Level, clock_slack: Duration) -> Result<Statistics, Violation> {
    let mut decoded = decode::decode(history)?;
    cross_key::check_messages(history, &decoded)?;
    cross_key::bound_completions(history, &mut decoded);
    let mut statistics = decoded.statistics;
    let rules = Rules::new(level, clock_slack);
    for (key, operations) in &decoded.keys {
        let flushes: Vec<Flush> = decoded.flushes.iter().filter(|flush| flush.covers(key)).copied().collect();
        statistics.keys += 1;
        let may_lose = level == Level::Lossy && !KeyHistory::new(operations, &flushes, rules).is_always_exact();
        let rules = if may_lose { Rules { staleness: Staleness::Any, ..rules } } else { rules };
        match check_key(operations, &flushes, rules, &mut statistics.steps) {
            Verdict::Legal => {}
            Verdict::Undecided => statistics.undecided += 1,
            Verdict::Illegal { culprit } => {
                return Err(Violation {
                    key: key.to_string(),
                    guarantee: diagnose(operations, &flushes, rules, &operations[culprit]),
                    excerpt: excerpt::around(history, operations, &flushes, culprit),
                });
            }
        }
    }
    Ok(statistics)
}

fn check_key(operations: &[Operation], flushes: &[Flush], rules: Rules, steps: &mut u64) -> Verdict {
    let key = KeyHistory::new(operations, flushes, rules);
    if rules.staleness == Staleness::None
        && let Some(culprit) = key.indices().find(|operation| key.has_missed_write(*operation))
    {
        return Verdict::Illegal { culprit };
    }
    let Some(flow) = DataFlow::new(&key) else { return Verdict::Undecided };
    if let Some(culprit) = flow.first_unexplained() {
        return Verdict::Illegal { culprit };
    }
    match rules.staleness {
        Staleness::None => search::search(&key, &flow, steps),
        Staleness::OtherConnections if key.is_always_exact() => search::search(&key, &flow, steps),
        Staleness::OtherConnections | Staleness::Any => Verdict::Legal,
    }
}

/// Names the guarantee that an illegal history breaks: the first one without which `culprit` is legal.
fn diagnose(operations: &[Operation], flushes: &[Flush], rules: Rules, culprit: &Operation) -> Guarantee {
    let is_legal = |rules| match check_key(operations, flushes, rules, &mut 0) {
        Verdict::Legal => true,
        Verdict::Undecided => false,
        // The key may have a second violation at another time.
        Verdict::Illegal { culprit: other } => {
            operations[other].end < culprit.start || culprit.end < operations[other].start
        }
    };
    let weakest = Rules {
        staleness: Staleness::Any,
        keeps_connection_order: false,
        keeps_cross_key_order: false,
        flush_removes_values: false,
        ..rules
    };
    if !is_legal(weakest) {
        Guarantee::NoInventedValues
    } else if is_legal(Rules { keeps_cross_key_order: false, ..rules }) {
        Guarantee::CrossKeyOrder
    } else if !flushes.is_empty() && is_legal(Rules { flush_removes_values: false, ..rules }) {
        Guarantee::Flush
    } else if is_legal(Rules { keeps_connection_order: false, ..rules }) {
        Guarantee::ConnectionOrder
    } else {
        Guarantee::Linearizability
    }
}
