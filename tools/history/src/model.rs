//! The sequential model: Redis' string commands on one key.

use crate::decode::Step;
use crate::history::Timestamp;
use crate::resp::Reply;
use crate::value::{Domain, Value};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Condition {
    Always,
    IfAbsent,
    IfPresent,
}

/// The effect of a command on its key's expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ttl {
    Clear,
    Keep,
    Nanos(u64),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    Get,
    Exists,
    Set {
        condition: Condition,
        returns_old: bool,
        ttl: Ttl,
    },
    GetDelete,
    Delete,
    Increment(i64),
    Append,
    /// PEXPIRE or PERSIST.
    Expire(Ttl),
    GetExpire(Ttl),
    CompareAndSet,
    CompareAndDelete,
}

impl Action {
    pub(crate) fn is_read(self) -> bool {
        matches!(self, Self::Get | Self::Exists)
    }

    pub(crate) fn is_blind(self) -> bool {
        matches!(self, Self::Set { condition: Condition::Always, returns_old: false, ttl: Ttl::Clear | Ttl::Nanos(_) })
    }

    pub(crate) fn is_expiry_command(self) -> bool {
        matches!(self, Self::Expire(_) | Self::GetExpire(_) | Self::Set { ttl: Ttl::Keep, .. })
    }

    /// Whether this reply proves that the command wrote.
    pub(crate) fn has_written(self, reply: &Reply) -> bool {
        match self {
            Self::Get | Self::Exists | Self::GetExpire(Ttl::Clear | Ttl::Keep) => false,
            Self::Set { condition: Condition::Always, .. } | Self::Append => true,
            Self::Set { condition: Condition::IfAbsent, returns_old: true, .. } => *reply == Reply::Null,
            Self::Set { .. } | Self::GetDelete | Self::GetExpire(_) => *reply != Reply::Null,
            Self::Increment(_) => matches!(reply, Reply::Integer(_)),
            Self::Delete | Self::Expire(_) | Self::CompareAndSet | Self::CompareAndDelete => {
                *reply == Reply::Integer(1)
            }
        }
    }
}

/// A span of true time in nanoseconds, with both ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Window {
    pub(crate) earliest: u64,
    pub(crate) latest: u64,
}

/// The contents of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Entry {
    pub(crate) value: Value,
    pub(crate) expiry: Option<Window>,
    /// The OK of the first flush that has to remove this value.
    pub(crate) flushed_by: Timestamp,
}

impl Entry {
    pub(crate) const ABSENT: Self = Self { value: Value::Absent, expiry: None, flushed_by: Timestamp::NEVER };

    pub(crate) fn is_present(&self) -> bool {
        self.value != Value::Absent
    }
}

/// A reply in the model's terms.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Answer {
    Ok,
    Value(Value),
    Integer(i64),
    NotAnInteger,
    /// A number that no reply of the history shows.
    Unobserved,
    /// A reply that the model never gives.
    Impossible,
}

/// A command whose arguments and reply are translated into a [`Domain`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Instruction {
    action: Action,
    argument: Value,
    comparand: Value,
    suffix: String,
    /// `None` for a command in doubt.
    expected: Option<Answer>,
}

impl Instruction {
    pub(crate) fn new(step: &Step, domain: &Domain) -> Self {
        let expected = step.reply.as_ref().map(|reply| match reply {
            Reply::Status(status) if status == "OK" => Answer::Ok,
            Reply::Bulk(text) => Answer::Value(domain.value(text)),
            Reply::Null => Answer::Value(Value::Absent),
            Reply::Integer(number) => Answer::Integer(*number),
            Reply::Error(_) => Answer::NotAnInteger,
            Reply::Status(_) | Reply::Array(_) => Answer::Impossible,
        });
        let (argument, suffix) = match step.action {
            Action::Append => (Value::Absent, domain.suffix(&step.argument)),
            _ => (domain.value(&step.argument), String::new()),
        };
        Self { action: step.action, argument, comparand: domain.value(&step.comparand), suffix, expected }
    }
}

/// The state of a key after an operation.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Effect {
    pub(crate) entry: Entry,
    pub(crate) has_written: bool,
}

/// Runs the commands of one operation on `base`, at some time in `interval`. `None` if a reply differs.
pub(crate) fn execute(instructions: &[Instruction], base: Entry, interval: Window, domain: &Domain) -> Option<Effect> {
    let mut effect = Effect { entry: base, has_written: false };
    for instruction in instructions {
        let (answer, written) = apply(instruction, effect.entry, interval, domain);
        if instruction.expected.is_some_and(|expected| expected != answer) {
            return None;
        }
        if let Some(entry) = written {
            effect = Effect { entry, has_written: true };
        }
    }
    Some(effect)
}

/// The reply of one command, and the entry that it writes.
fn apply(instruction: &Instruction, old: Entry, interval: Window, domain: &Domain) -> (Answer, Option<Entry>) {
    let expiry = |ttl| match ttl {
        Ttl::Clear => None,
        Ttl::Keep => old.expiry,
        Ttl::Nanos(nanos) => {
            Some(Window { earliest: interval.earliest + nanos, latest: interval.latest.saturating_add(nanos) })
        }
    };
    let replacement = |ttl| Entry { value: instruction.argument, expiry: expiry(ttl), ..Entry::ABSENT };
    let with_ttl = |ttl| {
        let changes = old.is_present() && (ttl != Ttl::Clear || old.expiry.is_some());
        changes.then(|| Entry { expiry: expiry(ttl), ..old })
    };
    let counted = |written: Option<Entry>| (Answer::Integer(written.is_some().into()), written);
    match instruction.action {
        Action::Get => (Answer::Value(old.value), None),
        Action::Exists => (Answer::Integer(old.is_present().into()), None),
        Action::Set { condition, returns_old, ttl } => {
            let is_met = condition == Condition::Always || old.is_present() == (condition == Condition::IfPresent);
            let answer = match (returns_old, is_met) {
                (true, _) => Answer::Value(old.value),
                (false, true) => Answer::Ok,
                (false, false) => Answer::Value(Value::Absent),
            };
            (answer, is_met.then(|| replacement(ttl)))
        }
        Action::GetDelete => (Answer::Value(old.value), old.is_present().then_some(Entry::ABSENT)),
        Action::Delete => counted(old.is_present().then_some(Entry::ABSENT)),
        Action::Increment(amount) => increment(old, amount, domain),
        Action::Append => {
            let (value, length) = domain.append(old.value, &instruction.suffix);
            (i64::try_from(length).map_or(Answer::Unobserved, Answer::Integer), Some(Entry { value, ..old }))
        }
        Action::Expire(ttl) => counted(with_ttl(ttl)),
        Action::GetExpire(ttl) => (Answer::Value(old.value), with_ttl(ttl)),
        Action::CompareAndSet => counted((old.value == instruction.comparand).then(|| replacement(Ttl::Clear))),
        Action::CompareAndDelete => counted((old.value == instruction.comparand).then_some(Entry::ABSENT)),
    }
}

fn increment(old: Entry, amount: i64, domain: &Domain) -> (Answer, Option<Entry>) {
    let sum = match old.value {
        Value::Absent => amount,
        Value::Integer(number) => number.saturating_add(amount),
        Value::UnobservedInteger { .. } => return (Answer::Unobserved, Some(old)),
        Value::Prefix { .. } | Value::UnobservedText { .. } => return (Answer::NotAnInteger, None),
    };
    (Answer::Integer(sum), Some(Entry { value: domain.integer(sum), ..old }))
}
