//! The values of one key in the model.
//!
//! Values that no reply of the history can tell apart are one value. That keeps the set of states finite and small, and
//! makes most writes in doubt interchangeable.

use crate::decode::Operation;
use crate::model::Action;
use crate::resp::Reply;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Value {
    Absent,
    Integer(i64),
    /// The first `length` bytes of the first observed text that begins with them.
    Prefix {
        text: usize,
        length: usize,
    },
    /// An integer from which no observed value can be derived.
    UnobservedInteger {
        length: usize,
    },
    /// Any other value from which no observed value can be derived.
    UnobservedText {
        length: usize,
    },
}

/// Everything that replies and scripts reveal about one key's values.
#[derive(Debug, Default)]
pub(crate) struct Domain {
    /// Sorted.
    texts: Vec<String>,
    /// The replies of INCR and the leading digits of `texts`, sorted.
    integers: Vec<i64>,
    /// The sum of all increments.
    increments: i64,
    /// The greatest length that APPEND has answered.
    length_max: usize,
}

impl Domain {
    pub(crate) fn new(operations: &[Operation]) -> Self {
        let mut domain = Self::default();
        for step in operations.iter().flat_map(|operation| &operation.steps) {
            if let Action::Increment(amount) = step.action {
                domain.increments += amount;
            }
            match (step.action, &step.reply) {
                (Action::CompareAndSet | Action::CompareAndDelete, _) => domain.texts.push(step.comparand.clone()),
                (_, Some(Reply::Bulk(text))) => domain.texts.push(text.clone()),
                (Action::Increment(_), Some(Reply::Integer(number))) => domain.integers.push(*number),
                (Action::Append, Some(Reply::Integer(length))) => {
                    domain.length_max = domain.length_max.max(usize::try_from(*length).unwrap_or(0));
                }
                _ => {}
            }
        }
        let leading_digits = |text: &String| text.split(|c: char| !c.is_ascii_digit()).next()?.parse::<i64>().ok();
        domain.integers.extend(domain.texts.iter().filter_map(leading_digits));
        domain.integers.sort_unstable();
        domain.texts.sort_unstable();
        domain.texts.dedup();
        domain
    }

    pub(crate) fn value(&self, text: &str) -> Value {
        if let Some(number) = text.parse::<i64>().ok().filter(|number| *number >= 0 && digits(*number) == text.len()) {
            return self.integer(number);
        }
        let index = self.texts.partition_point(|observed| observed.as_str() < text);
        match self.texts.get(index) {
            Some(observed) if observed.starts_with(text) => Value::Prefix { text: index, length: text.len() },
            _ => self.unobserved_text(text.len()),
        }
    }

    pub(crate) fn integer(&self, number: i64) -> Value {
        let reach = number.saturating_add(self.increments);
        let next_observed = self.integers.get(self.integers.partition_point(|observed| *observed < number));
        let may_change_length = self.length_max > 0 && digits(number) != digits(reach);
        match may_change_length || next_observed.is_some_and(|observed| *observed <= reach) {
            true => Value::Integer(number),
            false => Value::UnobservedInteger { length: digits(number) },
        }
    }

    /// The same suffix for all APPENDs of one length whose text no reply shows.
    pub(crate) fn suffix(&self, text: &str) -> String {
        match self.texts.iter().any(|observed| observed.contains(text)) {
            true => text.to_owned(),
            false => "\0".repeat(text.len()),
        }
    }

    /// The value after APPEND, and its length. The suffix does not begin with a digit.
    pub(crate) fn append(&self, value: Value, suffix: &str) -> (Value, usize) {
        let text = match value {
            Value::Absent => suffix.to_owned(),
            Value::Integer(number) => format!("{number}{suffix}"),
            Value::Prefix { text, length } => [&self.texts[text][..length], suffix].concat(),
            Value::UnobservedInteger { length } | Value::UnobservedText { length } => {
                return (self.unobserved_text(length + suffix.len()), length + suffix.len());
            }
        };
        (self.value(&text), text.len())
    }

    fn unobserved_text(&self, length: usize) -> Value {
        Value::UnobservedText { length: length.min(self.length_max) }
    }
}

fn digits(number: i64) -> usize {
    number.checked_ilog10().map_or(1, |log| log as usize + 1)
}
