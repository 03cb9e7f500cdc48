//! Strict serializability of list-append transactions, after Kingsbury and Alvaro, "Elle: Inferring Isolation Anomalies
//! from Experimental Observations" (2020). The anomalies have Adya's names.
//!
//! Every element is unique, so a read reveals its key's version order, and the reply of an append its place in that
//! order. The orders give the dependencies between transactions, which must form no cycle with real-time order and each
//! connection's send order. Plain reads are not in that graph: they are only regular.

use std::collections::BTreeMap;
use std::fmt;

use super::decode::{Call, Isolation, Outcome, Transaction, Writers};
use super::graph::Graph;
use super::violation;
use crate::hash::{Map, Set};
use crate::history::Timestamp;
use crate::{Guarantee, Level, Violation, excerpt};

/// The reason why one transaction precedes another, with the key.
#[derive(Debug, Clone, Copy)]
enum Dependency<'a> {
    WriteWrite(&'a str),
    WriteRead(&'a str),
    ReadWrite(&'a str),
    Connection(&'a str),
    RealTime,
}

impl fmt::Display for Dependency<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::WriteWrite(key) => write!(f, "ww: appended to {key} before"),
            Self::WriteRead(key) => write!(f, "wr: its append to {key} was read by"),
            Self::ReadWrite(key) => write!(f, "rw: read {key} without the append of"),
            Self::Connection(key) => write!(f, "connection: was sent for {key} before"),
            Self::RealTime => f.write_str("real time: was acknowledged or seen before the start of"),
        }
    }
}

/// An element at its place in a version order.
#[derive(Debug, Clone, Copy)]
struct Version<'a> {
    element: &'a str,
    writer: usize,
    /// The first transaction whose reply puts it there.
    witness: usize,
}

#[derive(Default)]
struct Key<'a> {
    /// The version order. It has gaps for appends in doubt that nobody has read.
    order: BTreeMap<usize, Version<'a>>,
    positions: Map<&'a str, usize>,
    /// Every element that was sent, with its writer.
    appends: Vec<(&'a str, usize)>,
    /// The committed transactions in send order. Each has the elements that it found, if its first call is a read.
    users: Vec<(usize, Option<Vec<&'a str>>)>,
}

struct Checker<'a> {
    transactions: &'a [Transaction<'a>],
    writers: Writers<'a>,
    keys: BTreeMap<&'a str, Key<'a>>,
    /// For each transaction, the first reply that shows it committed: its own, or a reader's.
    known_at: Vec<Timestamp>,
}

fn is_checked(call: &&Call) -> bool {
    (call.is_on("list") || call.is_on("text")) && (call.is_read() || call.written().is_some())
}

pub(super) fn check(transactions: &[Transaction], level: Level) -> Result<(), Violation> {
    let known_at = transactions.iter().map(|transaction| transaction.end).collect();
    let mut checker = Checker { transactions, writers: Writers::new(transactions), keys: BTreeMap::new(), known_at };
    (0..transactions.len()).try_for_each(|index| checker.add(index))?;
    let mut graph = Graph::new(transactions.len());
    for (name, key) in &checker.keys {
        checker.check_freshness(name, key, level)?;
        checker.add_dependencies(&mut graph, name, key);
    }
    checker.add_real_time_order(&mut graph);
    graph.short_cycle().map_or(Ok(()), |cycle| Err(checker.describe(&cycle)))
}

/// No transaction after a FLUSHALL sees an element that was acknowledged before it.
pub(super) fn check_flushes(transactions: &[Transaction], flushes: &[&Transaction]) -> Result<(), Violation> {
    let writers = Writers::new(transactions);
    for reader in transactions.iter().filter(|reader| reader.isolation != Isolation::Plain) {
        let Some(flush) = flushes.iter().rfind(|flush| flush.end < reader.start) else { continue };
        for call in reader.calls.iter().filter(is_checked) {
            for element in call.elements().unwrap_or_default() {
                let writer = &transactions[writers.of(call.key, element, reader)?];
                if writer.end < flush.start {
                    let anomaly = format!("{element} was flushed");
                    return Err(violation(Guarantee::Flush, call.key, &anomaly, &[writer, flush, reader]));
                }
            }
        }
    }
    Ok(())
}

impl<'a> Checker<'a> {
    fn anomaly<T>(&self, key: &str, text: &str, shown: &[usize]) -> Result<T, Violation> {
        let shown: Vec<&Transaction> = shown.iter().map(|index| &self.transactions[*index]).collect();
        Err(violation(Guarantee::Linearizability, key, text, &shown))
    }

    /// Adds a transaction's replies to the version orders.
    fn add(&mut self, index: usize) -> Result<(), Violation> {
        let mut lengths: Map<&str, usize> = Map::default();
        for call in self.transactions[index].calls.iter().filter(is_checked) {
            self.keys.entry(call.key).or_default().appends.extend(call.written().map(|element| (element, index)));
            let read = call.elements();
            let (before, after) = if let Some(elements) = &read {
                self.add_read(call.key, elements, index)?;
                (elements.len(), elements.len())
            } else if let Some((element, position)) = call.written().zip(call.position()) {
                self.place(call.key, position, Version { element, writer: index, witness: index })?;
                (position, position + 1)
            } else {
                continue;
            };
            match lengths.insert(call.key, after) {
                None => self.keys.entry(call.key).or_default().users.push((index, read)),
                Some(length) if length == before => {}
                Some(_) => return self.anomaly(call.key, "internal: the key changed between two calls", &[index]),
            }
        }
        Ok(())
    }

    fn add_read(&mut self, key: &'a str, elements: &[&'a str], index: usize) -> Result<(), Violation> {
        let reader = &self.transactions[index];
        let mut versions = Vec::with_capacity(elements.len());
        let mut seen = Set::default();
        for &element in elements {
            let writer = self.writers.of(key, element, reader)?;
            if !seen.insert(element) {
                return self.anomaly(key, &format!("duplicated append of {element}"), &[writer, index]);
            }
            versions.push(Version { element, writer, witness: index });
        }
        if let Some(last) = versions.last().filter(|last| last.writer != index) {
            let calls = self.transactions[last.writer].calls.iter().rev();
            if calls.filter(|call| call.key == key).find_map(Call::written) != Some(last.element) {
                return self.anomaly(key, "intermediate read (G1b)", &[last.writer, index]);
            }
        }
        if reader.isolation == Isolation::Plain {
            // These appends may be accepted and never chosen.
            while versions.pop_if(|last| self.transactions[last.writer].isolation == Isolation::OneKey).is_some() {}
        }
        for (position, version) in versions.into_iter().enumerate() {
            self.place(key, position, version)?;
            self.known_at[version.writer] = self.known_at[version.writer].min(reader.end);
        }
        Ok(())
    }

    fn place(&mut self, name: &'a str, position: usize, version: Version<'a>) -> Result<(), Violation> {
        let key = self.keys.entry(name).or_default();
        let rival = *key.order.entry(position).or_insert(version);
        let other = *key.positions.entry(version.element).or_insert(position);
        let (text, witness) = if rival.element != version.element {
            (format!("incompatible order: {} and {} are at {position}", rival.element, version.element), rival.witness)
        } else if other != position {
            (format!("incompatible order: {} is at {other} and {position}", version.element), key.order[&other].witness)
        } else {
            return Ok(());
        };
        self.anomaly(name, &text, &[witness, version.witness])
    }

    /// A read has every append that was known before its start, and the earlier ones of its connection.
    fn check_freshness(&self, name: &str, key: &Key, level: Level) -> Result<(), Violation> {
        let mut appends = key.appends.clone();
        appends.sort_by_key(|(_, writer)| self.known_at[*writer]);
        let mut own_appends = Map::default();
        for (index, read) in &key.users {
            let user = &self.transactions[*index];
            let own: &mut Option<(&str, usize)> = own_appends.entry(user.record.connection).or_default();
            if let Some(elements) = read {
                let is_fresh = user.isolation != Isolation::Plain || level <= Level::LastWriterWins;
                let due = appends.iter().take_while(|(_, writer)| is_fresh && self.known_at[*writer] < user.start);
                let found: Set<&str> = elements.iter().copied().collect();
                if let Some((element, writer)) = due.chain(&*own).find(|(element, _)| !found.contains(element)) {
                    let anomaly = match self.transactions[*writer].outcome {
                        Outcome::Committed => "lost append or stale read",
                        _ => "partial transaction, or one that was seen and undone",
                    };
                    return self.anomaly(name, &format!("{anomaly}: {element} is missing"), &[*writer, *index]);
                }
            }
            if let Some(element) = user.calls.iter().rev().filter(|call| call.key == name).find_map(Call::written) {
                *own = Some((element, *index));
            }
        }
        Ok(())
    }

    fn add_dependencies(&self, graph: &mut Graph<Dependency<'a>>, name: &'a str, key: &Key) {
        for (earlier, later) in key.order.values().zip(key.order.values().skip(1)) {
            graph.add_edge(earlier.writer, later.writer, Dependency::WriteWrite(name));
        }
        // A transaction in doubt that was seen on another key has committed, after every read that lacks it here.
        let unread = graph.add_junction();
        for (element, writer) in &key.appends {
            if self.known_at[*writer] != Timestamp::NEVER && !key.positions.contains_key(element) {
                graph.add_edge(unread, *writer, Dependency::ReadWrite(name));
            }
        }
        let before_gap = key.order.iter().enumerate().take_while(|(count, (position, _))| count == *position).last();
        if let Some((_, (_, version))) = before_gap {
            graph.add_edge(version.writer, unread, Dependency::WriteWrite(name));
        }
        let mut last_users = Map::default();
        for (user, read) in key.users.iter().filter(|(user, _)| self.transactions[*user].isolation != Isolation::Plain)
        {
            if let Some(earlier) = last_users.insert(self.transactions[*user].record.connection, *user) {
                graph.add_edge(earlier, *user, Dependency::Connection(name));
            }
            let Some(elements) = read else { continue };
            if let Some((_, last)) = key.order.range(..elements.len()).next_back() {
                graph.add_edge(last.writer, *user, Dependency::WriteRead(name));
            }
            if let Some((_, next)) = key.order.range(elements.len()..).next() {
                graph.add_edge(*user, next.writer, Dependency::ReadWrite(name));
            }
            graph.add_edge(*user, unread, Dependency::ReadWrite(name));
        }
    }

    /// A chain of junctions stands for the passing time.
    fn add_real_time_order(&self, graph: &mut Graph<Dependency<'a>>) {
        let mut events = Vec::new();
        for (index, transaction) in self.transactions.iter().enumerate() {
            if self.known_at[index] != Timestamp::NEVER {
                events.extend([(transaction.start, index), (self.known_at[index], index)]);
            }
        }
        events.sort_unstable();
        let mut now = graph.add_junction();
        for (time, index) in events {
            if time == self.transactions[index].start {
                graph.add_edge(now, index, Dependency::RealTime);
            } else {
                let later = graph.add_junction();
                graph.add_edge(now, later, Dependency::RealTime);
                graph.add_edge(index, later, Dependency::RealTime);
                now = later;
            }
        }
    }

    fn describe(&self, cycle: &[(usize, Dependency)]) -> Violation {
        let count = |is_wanted: fn(&Dependency) -> bool| cycle.iter().filter(|(_, edge)| is_wanted(edge)).count();
        let name = match count(|edge| matches!(edge, Dependency::ReadWrite(_))) {
            0 if count(|edge| matches!(edge, Dependency::WriteRead(_))) == 0 => "write cycle (G0)",
            0 => "circular information flow (G1c)",
            1 => "read skew (G-single)",
            _ => "write skew (G2)",
        };
        let mut text = name.to_owned();
        for (index, edge) in cycle {
            text += &format!("\n  {}\n      {edge}", excerpt::line(self.transactions[*index].record));
        }
        let guarantee = match count(|edge| matches!(edge, Dependency::Connection(_))) {
            0 => Guarantee::Linearizability,
            _ => Guarantee::ConnectionOrder,
        };
        violation(guarantee, "several keys", &format!("{text} the first"), &[])
    }
}
