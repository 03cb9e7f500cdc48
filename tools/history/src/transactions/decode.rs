//! Turns requests into transactions: lists of calls with their replies and one outcome.

use super::{TransactionContract, violation};
use crate::decode::REFUSALS;
use crate::hash::Map;
use crate::history::{History, Record, Timestamp};
use crate::resp::{CALL, CALLS, Command, ONCE, Reply};
use crate::{Guarantee, Violation};

/// The bytes of an element in a string. So the reply of APPEND gives the element's position.
pub(super) const ELEMENT_BYTES: usize = 6;
/// A call of this unknown command makes its script fail.
pub(super) const FAIL: &str = "FAIL";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Committed,
    /// The client's own request left nothing: a failed script, a changed watched key, or a rename of no key.
    Aborted,
    Refused,
    InDoubt,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Isolation {
    /// A quorum read or a blind write.
    Plain,
    /// A CASPaxos round. A plain read may see its write before that is chosen.
    OneKey,
    SeveralKeys,
}

/// A command, sent by the client or by a script.
#[derive(Debug, Clone)]
pub(super) struct Call<'a> {
    pub name: &'a str,
    pub key: &'a str,
    pub arguments: Vec<&'a str>,
    /// `None` unless the transaction has committed.
    pub reply: Option<&'a Reply>,
}

impl<'a> Call<'a> {
    fn new(mut words: impl Iterator<Item = &'a str>, reply: Option<&'a Reply>) -> Self {
        let name = words.next().unwrap_or_default();
        let key = words.next().unwrap_or_default();
        Self { name, key, arguments: words.collect(), reply }
    }

    /// Whether the key is one of this family, such as `list`.
    pub(super) fn is_on(&self, family: &str) -> bool {
        self.key.trim_end_matches(|it: char| !it.is_ascii_alphabetic()).ends_with(family)
    }

    pub(super) fn is_read(&self) -> bool {
        matches!(self.name, "GET" | "LRANGE" | "SMEMBERS")
    }

    /// The unique element that the call writes.
    pub(super) fn written(&self) -> Option<&'a str> {
        self.arguments.first().copied().filter(|_| matches!(self.name, "RPUSH" | "APPEND" | "SET"))
    }

    /// The elements that a read has returned. In a string each ends with a full stop.
    pub(super) fn elements(&self) -> Option<Vec<&'a str>> {
        let text = |reply: &'a Reply| if let Reply::Bulk(text) = reply { Some(text.as_str()) } else { None };
        match self.reply.filter(|_| self.is_read())? {
            Reply::Null => Some(Vec::new()),
            Reply::Bulk(text) => Some(text.split_inclusive('.').collect()),
            Reply::Array(elements) => elements.iter().map(text).collect(),
            _ => None,
        }
    }

    /// The index at which an append has put its element.
    pub(super) fn position(&self) -> Option<usize> {
        let length = match (self.name, self.reply?) {
            ("RPUSH", Reply::Integer(length)) => usize::try_from(*length).ok()?,
            ("APPEND", Reply::Integer(bytes)) => usize::try_from(*bytes).ok()? / ELEMENT_BYTES,
            _ => return None,
        };
        length.checked_sub(1)
    }

    fn outcome(&self, contract: &TransactionContract) -> Option<Outcome> {
        let is_refusal = |error: &str| REFUSALS.iter().any(|word| error.starts_with(word));
        match self.reply {
            None => Some(Outcome::InDoubt),
            Some(Reply::Error(error)) if error.starts_with("INDOUBT") => Some(Outcome::InDoubt),
            Some(Reply::Error(error)) if error == "ERR no such key" => Some(Outcome::Aborted),
            Some(Reply::Error(error)) if error.contains("Unknown Redis command") => Some(Outcome::Aborted),
            Some(Reply::Error(error)) => (is_refusal(error) || contract.has_older_members).then_some(Outcome::Refused),
            Some(_) if self.is_read() => self.elements().map(|_| Outcome::Committed),
            Some(_) if matches!(self.name, "RPUSH" | "APPEND") => self.position().map(|_| Outcome::Committed),
            Some(_) => Some(Outcome::Committed),
        }
    }
}

#[derive(Debug)]
pub(super) struct Transaction<'a> {
    pub record: &'a Record,
    /// At least one.
    pub calls: Vec<Call<'a>>,
    pub isolation: Isolation,
    pub outcome: Outcome,
    pub start: Timestamp,
    /// [`Timestamp::NEVER`] in doubt.
    pub end: Timestamp,
}

impl<'a> Transaction<'a> {
    fn new(record: &'a Record, calls: Vec<Call<'a>>, contract: &TransactionContract) -> Result<Self, Violation> {
        let last = &record.request.commands[record.request.commands.len() - 1];
        let isolation = if calls.iter().any(|call| call.key != calls[0].key) {
            Isolation::SeveralKeys
        } else if last[0] != b"EVAL" && calls.iter().all(|call| call.is_read() || call.name == "SET") {
            Isolation::Plain
        } else {
            Isolation::OneKey
        };
        let is_discarded = last[0] == b"EXEC" && last_reply(record) == Some(&Reply::Null);
        let mut outcomes: Vec<_> = calls.iter().map(|call| call.outcome(contract)).collect();
        outcomes.dedup();
        let mut transaction =
            Self { record, calls, isolation, outcome: Outcome::InDoubt, start: record.sent, end: Timestamp::NEVER };
        transaction.outcome = match outcomes[..] {
            _ if is_discarded => Outcome::Aborted,
            [Some(outcome)] => outcome,
            _ => {
                let anomaly = "a reply is of the wrong kind, or only a part of a transaction has failed";
                return Err(violation(Guarantee::ValidReplies, transaction.calls[0].key, anomaly, &[&transaction]));
            }
        };
        match record.replied {
            Some(replied) if transaction.outcome == Outcome::Committed => transaction.end = replied,
            _ => transaction.forget_replies(),
        }
        Ok(transaction)
    }

    /// Leaves a committed transaction in doubt.
    pub(super) fn forget_replies(&mut self) {
        if self.outcome == Outcome::Committed {
            self.outcome = Outcome::InDoubt;
        }
        self.end = Timestamp::NEVER;
        self.calls.iter_mut().for_each(|call| call.reply = None);
    }
}

/// The transaction that wrote each element to each key.
pub(super) struct Writers<'a> {
    transactions: &'a [Transaction<'a>],
    by_element: Map<(&'a str, &'a str), usize>,
}

impl<'a> Writers<'a> {
    pub(super) fn new(transactions: &'a [Transaction<'a>]) -> Self {
        let mut by_element = Map::default();
        for (index, transaction) in transactions.iter().enumerate() {
            by_element.extend(transaction.calls.iter().filter_map(|call| Some(((call.key, call.written()?), index))));
        }
        Self { transactions, by_element }
    }

    /// The writer of an element that `reader` has seen. It must have begun, and may not have failed.
    pub(super) fn of(&self, key: &'a str, element: &'a str, reader: &Transaction) -> Result<usize, Violation> {
        let Some(&index) = self.by_element.get(&(key, element)) else {
            let anomaly = format!("garbage read: nobody wrote {element}");
            return Err(violation(Guarantee::NoInventedValues, key, &anomaly, &[reader]));
        };
        let writer = &self.transactions[index];
        let is_own_later = writer.record.connection == reader.record.connection && writer.start > reader.start;
        let (guarantee, anomaly) = match writer.outcome {
            Outcome::Aborted | Outcome::Refused => (Guarantee::NoInventedValues, "aborted read (G1a)"),
            _ if writer.start > reader.end => (Guarantee::NoInventedValues, "future read"),
            _ if is_own_later => (Guarantee::ConnectionOrder, "future read"),
            _ => return Ok(index),
        };
        Err(violation(guarantee, key, &format!("{anomaly} of {element}"), &[writer, reader]))
    }
}

/// All transactions in send order. A MULTI that may have run in per-key mode is one transaction for each key.
pub(super) fn transactions<'a>(
    history: &'a History,
    contract: &TransactionContract,
) -> Result<Vec<Transaction<'a>>, Violation> {
    let mut transactions = Vec::new();
    for record in &history.records {
        let (commands, reply) = (&record.request.commands, last_reply(record));
        let Some(multi) = commands.iter().position(|command| command[0] == b"MULTI") else {
            transactions.push(Transaction::new(record, calls_of(&commands[0], reply), contract)?);
            continue;
        };
        let queued = &commands[multi + 1..commands.len() - 1];
        let with_keys = queued.iter().enumerate().filter(|(_, command)| command[0] != b"PING");
        let mut calls: Vec<Call> =
            with_keys.flat_map(|(index, command)| calls_of(command, part(reply, index))).collect();
        let is_atomic =
            contract.is_multi_atomic || contract.is_writing_multi_atomic && !calls.iter().all(Call::is_read);
        if is_atomic || queued.iter().any(|command| command[0] == b"EVAL") {
            // A successful EXEC confirms the reads between WATCH and MULTI.
            let has_committed = |call: &Call| call.outcome(contract) == Some(Outcome::Committed);
            if has_committed(&calls[0]) {
                let reads = (1..multi).flat_map(|index| calls_of(&commands[index], record.replies.get(index)));
                calls.splice(..0, reads.filter(has_committed));
            }
            transactions.push(Transaction::new(record, calls, contract)?);
            continue;
        }
        calls.sort_by_key(|call| call.key);
        for calls in calls.chunk_by(|one, other| one.key == other.key) {
            transactions.push(Transaction::new(record, calls.to_vec(), contract)?);
        }
    }
    Ok(transactions)
}

fn last_reply(record: &Record) -> Option<&Reply> {
    record.replied.and(record.replies.last())
}

/// One command's reply within that of an EXEC or a script. An error of the whole stands for each part.
fn part(reply: Option<&Reply>, index: usize) -> Option<&Reply> {
    static MISSING: Reply = Reply::Error(String::new());
    match reply? {
        Reply::Array(parts) => Some(parts.get(index).unwrap_or(&MISSING)),
        Reply::Error(_) => reply,
        _ => Some(&MISSING),
    }
}

fn calls_of<'a>(command: &'a Command, reply: Option<&'a Reply>) -> Vec<Call<'a>> {
    let words: Vec<&str> = command.iter().map(|word| str::from_utf8(word).expect("the workload sends text")).collect();
    match words[..] {
        ["EVAL", CALL | CALLS, keys, ..] => {
            let calls = &words[3 + keys.parse::<usize>().expect("a number of keys")..];
            calls.iter().enumerate().map(|(index, call)| Call::new(call.split(','), part(reply, index))).collect()
        }
        ["EVAL", script, ..] => {
            let name = if script == ONCE { "ONCE" } else { "EVAL" };
            vec![Call::new([name].into_iter().chain(words[3..].iter().copied()), reply)]
        }
        _ => vec![Call::new(words.into_iter(), reply)],
    }
}
