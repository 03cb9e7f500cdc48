//! Conservation: transfers keep the accounts' total, and moves and renames keep every token once.
//!
//! One script opens the bank: it sets the key `opened`, and fills the others. An audit reads that key and all others.

use super::decode::{Outcome, Transaction};
use super::violation;
use crate::{Guarantee, Violation};

#[derive(Default, PartialEq)]
struct Holdings<'a> {
    total: u64,
    /// Sorted.
    tokens: Vec<&'a str>,
}

impl<'a> Holdings<'a> {
    /// Adds up the contents of keys. A negative balance counts as a token, which the bank never had.
    fn of(contents: impl Iterator<Item = &'a str>) -> Self {
        let mut holdings = Self::default();
        for content in contents {
            match content.parse::<u32>() {
                Ok(balance) => holdings.total += u64::from(balance),
                Err(_) => holdings.tokens.push(content),
            }
        }
        holdings.tokens.sort_unstable();
        holdings
    }
}

pub(super) fn check(transactions: &[Transaction], flushes: &[&Transaction]) -> Result<(), Violation> {
    let openings = transactions.iter().filter(|transaction| transaction.calls[0].name == "ONCE");
    let Some(opening) = openings.min_by_key(|opening| opening.end) else { return Ok(()) };
    let whole = Holdings::of(opening.calls[0].arguments.iter().flat_map(|call| call.split(',').skip(2)));
    let nothing = Holdings::default();
    for audit in transactions.iter().filter(|it| it.outcome == Outcome::Committed && it.calls[0].is_on("opened")) {
        let Some(opened) = audit.calls[0].elements() else { continue };
        let begun = || flushes.iter().filter(|flush| flush.start < audit.end);
        if begun().any(|flush| flush.end > audit.start) {
            continue;
        }
        let is_open = !opened.is_empty() || opening.end < audit.start && begun().count() == 0;
        let expected = if is_open { &whole } else { &nothing };
        let found = Holdings::of(audit.calls[1..].iter().filter_map(|call| call.elements()).flatten());
        let anomaly = if found.total != expected.total {
            format!("the total is {} instead of {}", found.total, expected.total)
        } else if found.tokens != expected.tokens {
            format!("the tokens are [{}] instead of [{}]", found.tokens.join(" "), expected.tokens.join(" "))
        } else {
            continue;
        };
        return Err(violation(Guarantee::Linearizability, "the bank", &anomaly, &[audit]));
    }
    Ok(())
}
