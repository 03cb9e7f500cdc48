//! Splits requests into operations on one key, and classifies their replies.

use std::collections::BTreeMap;
use std::fmt;

use crate::check::{Guarantee, Statistics, Violation};
use crate::excerpt;
use crate::history::{ConnectionId, History, Record, Timestamp};
use crate::model::{Action, Condition, Ttl};
use crate::resp::{COMPARE_AND_DELETE, COMPARE_AND_SET, Command, Reply};

/// The beginnings of the errors that mean that a command had no effect.
pub(crate) const REFUSALS: [&str; 12] = [
    "NOQUORUM",
    "BUSY",
    "MISCONF",
    "OOM",
    "CLUSTERDOWN",
    "LOADING",
    "TRYAGAIN",
    "TOOMANYSIBLINGS",
    "EXECABORT",
    "ERR FLUSH",
    "ERR databases other than 0",
    "ERR nothing was done",
];
/// The only error that the model gives.
const NOT_AN_INTEGER: &str = "ERR value is not an integer";

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    database: u64,
    name: String,
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "key {} in database {}", self.name, self.database)
    }
}

/// One command's part for one key.
#[derive(Debug, Clone)]
pub(crate) struct Step {
    pub(crate) action: Action,
    /// The value to write or append.
    pub(crate) argument: String,
    /// The value that a script expects.
    pub(crate) comparand: String,
    pub(crate) reply: Option<Reply>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Blind,
    /// Exact under every fault.
    Exact,
    /// A delete or a transaction under WATCH: exact at [`Level::Strict`](crate::Level::Strict).
    ExactWithMajority,
    /// Like `ExactWithMajority`, but a plain write on another key does not wait for it.
    Expiry,
}

/// The steps of one request on one key. They take effect together.
#[derive(Debug, Clone)]
pub(crate) struct Operation {
    pub(crate) record: usize,
    pub(crate) connection: ConnectionId,
    pub(crate) start: Timestamp,
    /// The time of the reply, or [`Timestamp::NEVER`] in doubt.
    pub(crate) end: Timestamp,
    /// `end`, or an earlier time by which other keys or messages prove the operation complete.
    pub(crate) completed_by: Timestamp,
    pub(crate) access: Access,
    pub(crate) steps: Vec<Step>,
    /// The record of the WATCH that guards this transaction.
    pub(crate) watch: Option<usize>,
}

impl Operation {
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.end == Timestamp::NEVER
    }

    /// Whether a reply proves that the operation wrote.
    pub(crate) fn has_written(&self) -> bool {
        self.steps.iter().any(|step| step.reply.as_ref().is_some_and(|reply| step.action.has_written(reply)))
    }
}

/// A FLUSHALL or FLUSHDB that may have had an effect.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Flush {
    pub(crate) record: usize,
    pub(crate) start: Timestamp,
    pub(crate) end: Timestamp,
    pub(crate) is_acknowledged: bool,
    /// `None` for FLUSHALL.
    database: Option<u64>,
}

impl Flush {
    pub(crate) fn covers(&self, key: &Key) -> bool {
        self.database.is_none_or(|database| database == key.database)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Decoded {
    /// Each key's operations by their start, without refused operations and reads in doubt.
    pub(crate) keys: BTreeMap<Key, Vec<Operation>>,
    pub(crate) flushes: Vec<Flush>,
    /// The record of each PUBLISH that was not refused, by its payload.
    pub(crate) publications: BTreeMap<String, usize>,
    pub(crate) statistics: Statistics,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Acknowledged,
    Refused,
    InDoubt,
}

/// A reply that its command never gets.
struct UnexpectedReply;

fn classify(reply: Option<&Reply>) -> Result<Outcome, UnexpectedReply> {
    match reply {
        None => Ok(Outcome::InDoubt),
        Some(Reply::Error(text)) if text.starts_with("INDOUBT") => Ok(Outcome::InDoubt),
        Some(Reply::Error(text)) if REFUSALS.iter().any(|refusal| text.starts_with(refusal)) => Ok(Outcome::Refused),
        Some(Reply::Error(text)) if !text.starts_with(NOT_AN_INTEGER) => Err(UnexpectedReply),
        Some(_) => Ok(Outcome::Acknowledged),
    }
}

/// The server's state for one connection.
#[derive(Debug, Default)]
struct Session {
    database: u64,
    /// Each watched key with the record of its WATCH.
    watches: Vec<(Key, usize)>,
}

pub(crate) fn decode(history: &History) -> Result<Decoded, Violation> {
    let invalid = |excerpt| Violation { key: "protocol".to_owned(), guarantee: Guarantee::ValidReplies, excerpt };
    if let Some(error) = &history.protocol_error {
        return Err(invalid(error.clone()));
    }
    let mut decoded = Decoded::default();
    let mut sessions: BTreeMap<ConnectionId, Session> = BTreeMap::new();
    for (index, record) in history.records.iter().enumerate() {
        let session = sessions.entry(record.connection).or_default();
        let mut decoder = RequestDecoder { index, record, session, decoded: &mut decoded };
        decoder.request().map_err(|UnexpectedReply| invalid(excerpt::line(record)))?;
    }
    decoded.keys.values_mut().for_each(|operations| operations.sort_by_key(|operation| operation.start));
    decoded.statistics.requests = history.records.len() as u64;
    decoded.statistics.messages = history.messages.len() as u64;
    Ok(decoded)
}

struct RequestDecoder<'a> {
    index: usize,
    record: &'a Record,
    session: &'a mut Session,
    decoded: &'a mut Decoded,
}

impl RequestDecoder<'_> {
    fn request(&mut self) -> Result<(), UnexpectedReply> {
        let commands: Vec<Vec<&str>> = self.record.request.commands.iter().map(words).collect();
        let replies = &self.record.replies;
        let [_, queued @ .., _] = commands.as_slice() else { return self.command(&commands[0], replies.first()) };
        assert!(commands[0] == ["MULTI"], "a request of several commands is a transaction");
        if classify(replies.first())? != Outcome::Refused {
            return self.transaction(queued, replies.get(commands.len() - 1));
        }
        // After a refused MULTI the server runs each command by itself.
        queued.iter().zip(1..).try_for_each(|(words, position)| self.command(words, replies.get(position)))
    }

    fn command(&mut self, words: &[&str], reply: Option<&Reply>) -> Result<(), UnexpectedReply> {
        let outcome = classify(reply)?;
        match words {
            ["SELECT" | "PUBLISH" | "FLUSHALL", ..] if outcome == Outcome::Refused => {}
            ["SUBSCRIBE", _] => {}
            ["SELECT", database] => self.session.database = number(database),
            ["PUBLISH", _, payload] => drop(self.decoded.publications.insert((*payload).to_owned(), self.index)),
            [name @ ("FLUSHALL" | "FLUSHDB")] => self.decoded.flushes.push(Flush {
                record: self.index,
                start: self.record.sent,
                end: self.end(outcome),
                is_acknowledged: outcome == Outcome::Acknowledged,
                database: (*name == "FLUSHDB").then_some(self.session.database),
            }),
            ["WATCH", name] => {
                self.session.watches.push((self.key(name), self.index));
                self.push(name, self.operation(Vec::new(), outcome), outcome);
            }
            ["MGET", names @ ..] => {
                for (name, reply) in names.iter().zip(elements(reply, names.len())?) {
                    self.command(&["GET", name], reply)?;
                }
            }
            ["MSET", pairs @ ..] => {
                pairs.chunks(2).try_for_each(|pair| self.command(&["SET", pair[0], pair[1]], reply))?;
            }
            _ => {
                let (name, step) = step(words, reply);
                self.push(name, self.operation(vec![step], outcome), outcome);
            }
        }
        Ok(())
    }

    fn transaction(&mut self, queued: &[Vec<&str>], reply: Option<&Reply>) -> Result<(), UnexpectedReply> {
        let watches = std::mem::take(&mut self.session.watches);
        let (name, _) = step(&queued[0], None);
        if reply == Some(&Reply::Null) && !watches.is_empty() {
            let failed = self.operation(Vec::new(), Outcome::Acknowledged);
            self.push(name, Operation { access: Access::ExactWithMajority, ..failed }, Outcome::Acknowledged);
            return Ok(());
        }
        let (mut steps, mut outcome) = (Vec::new(), Outcome::Refused);
        for (words, reply) in queued.iter().zip(elements(reply, queued.len())?) {
            let (step_name, step) = step(words, reply);
            assert_eq!(step_name, name, "a transaction has one key");
            match classify(reply)? {
                Outcome::Refused => continue,
                step_outcome if outcome != Outcome::InDoubt => outcome = step_outcome,
                _ => {}
            }
            steps.push(step);
        }
        let mut operation = self.operation(steps, outcome);
        let key = self.key(name);
        operation.watch = watches.iter().find(|(watched, _)| *watched == key).map(|(_, record)| *record);
        if operation.watch.is_some() && operation.access != Access::Read {
            operation.access = Access::ExactWithMajority;
        }
        self.push(name, operation, outcome);
        Ok(())
    }

    fn operation(&self, mut steps: Vec<Step>, outcome: Outcome) -> Operation {
        let end = self.end(outcome);
        if end == Timestamp::NEVER {
            steps.iter_mut().for_each(|step| step.reply = None);
        }
        let (connection, start, access) = (self.record.connection, self.record.sent, access(&steps));
        Operation { record: self.index, connection, start, end, completed_by: end, access, steps, watch: None }
    }

    fn push(&mut self, name: &str, operation: Operation, outcome: Outcome) {
        let statistics = &mut self.decoded.statistics;
        match outcome {
            Outcome::Acknowledged => statistics.acknowledged += 1,
            Outcome::Refused => statistics.refused += 1,
            Outcome::InDoubt => statistics.in_doubt += 1,
        }
        if outcome != Outcome::Refused && !(operation.is_in_doubt() && operation.access == Access::Read) {
            self.decoded.keys.entry(self.key(name)).or_default().push(operation);
        }
    }

    fn end(&self, outcome: Outcome) -> Timestamp {
        self.record.replied.filter(|_| outcome != Outcome::InDoubt).unwrap_or(Timestamp::NEVER)
    }

    fn key(&self, name: &str) -> Key {
        Key { database: self.session.database, name: name.to_owned() }
    }
}

/// The elements of an array reply. An error or a missing reply stands for every element.
fn elements(reply: Option<&Reply>, count: usize) -> Result<Vec<Option<&Reply>>, UnexpectedReply> {
    match reply {
        Some(Reply::Array(elements)) if elements.len() == count => Ok(elements.iter().map(Some).collect()),
        None | Some(Reply::Error(_)) => Ok(vec![reply; count]),
        Some(_) => Err(UnexpectedReply),
    }
}

fn access(steps: &[Step]) -> Access {
    if steps.iter().all(|step| step.action.is_read()) {
        Access::Read
    } else if steps[0].action.is_blind() {
        Access::Blind
    } else if steps.iter().any(|step| step.action.is_expiry_command()) {
        Access::Expiry
    } else if steps.iter().any(|step| step.action == Action::Delete || step.action.is_blind()) {
        Access::ExactWithMajority
    } else {
        Access::Exact
    }
}

/// The key's name and the step of a command with one key.
fn step<'a>(words: &[&'a str], reply: Option<&Reply>) -> (&'a str, Step) {
    let (name, action, argument, comparand) = match *words {
        ["GET", name] => (name, Action::Get, "", ""),
        ["EXISTS", name] => (name, Action::Exists, "", ""),
        ["SET", name, value, ref options @ ..] => (name, set_action(options), value, ""),
        ["GETSET", name, value] => (name, set_action(&["GET"]), value, ""),
        ["GETDEL", name] => (name, Action::GetDelete, "", ""),
        ["DEL" | "UNLINK", name] => (name, Action::Delete, "", ""),
        ["INCR", name] => (name, Action::Increment(1), "", ""),
        ["INCRBY", name, amount] => (name, Action::Increment(number::<u32>(amount).into()), "", ""),
        ["APPEND", name, suffix] if !suffix.starts_with(|c: char| c.is_ascii_digit()) => {
            (name, Action::Append, suffix, "")
        }
        ["PEXPIRE", name, millis] => (name, Action::Expire(ttl(millis)), "", ""),
        ["PERSIST", name] => (name, Action::Expire(Ttl::Clear), "", ""),
        ["GETEX", name, "PX", millis] => (name, Action::GetExpire(ttl(millis)), "", ""),
        ["GETEX", name, "PERSIST"] => (name, Action::GetExpire(Ttl::Clear), "", ""),
        ["EVAL", COMPARE_AND_SET, "1", name, old, new] => (name, Action::CompareAndSet, new, old),
        ["EVAL", COMPARE_AND_DELETE, "1", name, old] => (name, Action::CompareAndDelete, "", old),
        _ => panic!("the model does not know {words:?}"),
    };
    (name, Step { action, argument: argument.to_owned(), comparand: comparand.to_owned(), reply: reply.cloned() })
}

fn set_action(options: &[&str]) -> Action {
    let (mut condition, mut returns_old, mut expiry) = (Condition::Always, false, Ttl::Clear);
    let mut options = options.iter();
    while let Some(option) = options.next() {
        match *option {
            "NX" => condition = Condition::IfAbsent,
            "XX" => condition = Condition::IfPresent,
            "GET" => returns_old = true,
            "KEEPTTL" => expiry = Ttl::Keep,
            "PX" => expiry = ttl(options.next().expect("PX has an argument")),
            _ => panic!("the model does not know SET {option}"),
        }
    }
    Action::Set { condition, returns_old, ttl: expiry }
}

fn ttl(millis: &str) -> Ttl {
    Ttl::Nanos(number::<u64>(millis) * 1_000_000)
}

fn number<T: std::str::FromStr>(text: &str) -> T {
    text.parse().unwrap_or_else(|_| panic!("the model needs a natural number instead of {text}"))
}

fn words(command: &Command) -> Vec<&str> {
    command.iter().map(|argument| str::from_utf8(argument).expect("requests are UTF-8")).collect()
}
