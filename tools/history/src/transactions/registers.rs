//! Transactions beside plain SETs, and on values that expire.

use std::time::Duration;

use super::decode::{Call, Isolation, Outcome, Transaction, Writers};
use super::{TransactionContract, violation};
use crate::hash::Map;
use crate::history::Timestamp;
use crate::{Guarantee, Level, Violation};

/// Expiry times are whole milliseconds.
const ROUNDING: Duration = Duration::from_millis(2);

struct Checker<'a> {
    transactions: &'a [Transaction<'a>],
    contract: &'a TransactionContract,
    writers: Writers<'a>,
    /// Each key's acknowledged SETs, without those that contain another in time. So starts and ends are both sorted.
    sets: Map<&'a str, Vec<&'a Transaction<'a>>>,
}

pub(super) fn check(transactions: &[Transaction], contract: &TransactionContract) -> Result<(), Violation> {
    let mut checker = Checker { transactions, contract, writers: Writers::new(transactions), sets: Map::default() };
    let committed = || transactions.iter().filter(|transaction| transaction.outcome == Outcome::Committed);
    for transaction in committed() {
        for call in transaction.calls.iter().filter(|call| call.name == "SET") {
            let sets = checker.sets.entry(call.key).or_default();
            while sets.pop_if(|earlier| earlier.end >= transaction.end).is_some() {}
            sets.push(transaction);
        }
    }
    committed().try_for_each(|reader| checker.check_registers(reader).and_then(|()| checker.check_leases(reader)))
}

impl<'a> Checker<'a> {
    /// The other transactions that have made the value of a read.
    fn writers_of(&self, read: &Call<'a>, reader: &Transaction) -> Result<Vec<&'a Transaction<'a>>, Violation> {
        let mut writers = Vec::new();
        for element in read.elements().unwrap_or_default() {
            writers.push(&self.transactions[self.writers.of(read.key, element, reader)?]);
        }
        writers.retain(|writer| writer.start != reader.start);
        Ok(writers)
    }

    /// A SET that began after all these writers had ended, and ended before `time`.
    fn replacement(&self, key: &str, writers: &[&Transaction], time: Timestamp) -> Option<&'a Transaction<'a>> {
        let sets = self.sets.get(key)?;
        let last = sets[..sets.partition_point(|set| set.end < time)].last()?;
        writers.iter().all(|writer| writer.end < last.start).then_some(*last)
    }

    fn check_registers(&self, reader: &'a Transaction<'a>) -> Result<(), Violation> {
        let mut reads = Vec::new();
        for read in reader.calls.iter().filter(|call| call.is_on("register") && call.is_read()) {
            reads.push((read.key, self.writers_of(read, reader)?));
        }
        // A transaction takes effect after the start of every write that it has seen.
        let is_ordered = reader.isolation == Isolation::SeveralKeys && self.contract.orders_plain_writes;
        let seen = reads.iter().flat_map(|(_, writers)| writers).filter(|_| is_ordered).copied();
        let latest = seen.filter(|writer| writer.start > reader.start).max_by_key(|writer| writer.start);
        for (key, writers) in reads.iter().filter(|_| self.contract.level == Level::Strict) {
            if let Some(set) = self.replacement(key, writers, latest.unwrap_or(reader).start) {
                let shown: Vec<_> = [set].into_iter().chain(latest).chain([reader]).collect();
                return Err(violation(Guarantee::Linearizability, key, "a read misses a SET", &shown));
            }
        }
        Ok(())
    }

    fn check_leases(&self, reader: &'a Transaction<'a>) -> Result<(), Violation> {
        let reads = || reader.calls.iter().filter(|call| call.is_on("lease") && call.is_read());
        let slack = self.contract.clock_slack + ROUNDING;
        let time = |timestamp: Timestamp| Duration::from_nanos(timestamp.nanos);
        for read in reads() {
            let [writer] = self.writers_of(read, reader)?[..] else { continue };
            let lifetime = Duration::from_millis(writer.calls[0].arguments[2].parse().expect("a lease has PX"));
            let may_have_expired = time(writer.start) + lifetime < time(reader.end) + slack;
            let agrees =
                |other: &Call| other.reply == read.reply || may_have_expired && other.elements() == Some(vec![]);
            let anomaly = if time(writer.end) + lifetime + slack < time(reader.start) {
                "a value outlives its expiry"
            } else if self.replacement(read.key, &[writer], reader.start).is_some() {
                "a replaced value has returned"
            } else if !reads().all(agrees) {
                "keys that were set together differ"
            } else {
                continue;
            };
            return Err(violation(Guarantee::Linearizability, read.key, anomaly, &[writer, reader]));
        }
        Ok(())
    }
}
