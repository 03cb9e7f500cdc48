//! Order across keys (rule 7): messages, and the completion times that messages and plain writes prove.

use std::collections::BTreeMap;

use crate::check::{Guarantee, Violation};
use crate::decode::{Access, Decoded, Operation};
use crate::excerpt;
use crate::history::{ConnectionId, History, Timestamp};
use crate::resp::Reply;

/// Checks that each subscriber got each publisher's messages in order and at most once.
pub(crate) fn check_messages(history: &History, decoded: &Decoded) -> Result<(), Violation> {
    let mut latest: BTreeMap<(ConnectionId, ConnectionId), usize> = BTreeMap::new();
    for message in &history.messages {
        let violation = |reason: String| Violation {
            key: "channel".to_owned(),
            guarantee: Guarantee::MessageOrder,
            excerpt: format!("c{} received \"{}\" {reason}", message.subscriber.0, message.payload),
        };
        let Some(&index) = decoded.publications.get(&message.payload) else {
            return Err(violation("whose PUBLISH was refused or never sent".to_owned()));
        };
        let record = &history.records[index];
        let previous = latest.insert((message.subscriber, record.connection), index);
        if let Some(previous) = previous.filter(|previous| *previous >= index) {
            let lines = [record, &history.records[previous]].map(excerpt::line).join("\n");
            return Err(violation(format!("after the message of the second of these requests:\n{lines}")));
        }
    }
    Ok(())
}

/// Lowers [`Operation::completed_by`] of acknowledged operations.
pub(crate) fn bound_completions(history: &History, decoded: &mut Decoded) {
    let mut published = vec![Timestamp::NEVER; history.records.len()];
    for message in &history.messages {
        let arrival = &mut published[decoded.publications[&message.payload]];
        *arrival = message.arrived.min(*arrival);
    }
    let mut observed = vec![Timestamp::NEVER; history.records.len()];
    for operations in decoded.keys.values() {
        note_first_observations(history, operations, &mut observed);
    }
    let (published, observed) = (earliest_of_later(history, &published), earliest_of_later(history, &observed));
    for operations in decoded.keys.values_mut() {
        // A write's bound also holds for its connection's earlier operations on the key.
        let mut inherited: BTreeMap<ConnectionId, Timestamp> = BTreeMap::new();
        for operation in operations.iter_mut().rev().filter(|operation| !operation.is_in_doubt()) {
            let inherited = inherited.entry(operation.connection).or_insert(Timestamp::NEVER);
            if matches!(operation.access, Access::Exact | Access::ExactWithMajority) {
                *inherited = observed[operation.record].min(*inherited);
            }
            let bound = published[operation.record].min(*inherited);
            operation.completed_by = operation.end.min(bound).max(operation.start);
        }
    }
}

/// Notes, for the record of each plain SET or MSET, when a reply first showed its value. Written values are unique.
fn note_first_observations(history: &History, operations: &[Operation], observed: &mut [Timestamp]) {
    let is_plain_set = |operation: &&Operation| {
        operation.access == Access::Blind && history.records[operation.record].request.commands.len() == 1
    };
    let writers: BTreeMap<&str, usize> =
        operations.iter().filter(is_plain_set).map(|set| (set.steps[0].argument.as_str(), set.record)).collect();
    for operation in operations {
        for step in &operation.steps {
            if let Some(Reply::Bulk(text)) = &step.reply
                && let Some(&record) = writers.get(text.as_str())
            {
                observed[record] = observed[record].min(operation.end);
            }
        }
    }
}

/// For each record, the earliest of `times` among the later records of its connection.
fn earliest_of_later(history: &History, times: &[Timestamp]) -> Vec<Timestamp> {
    let mut earliest: BTreeMap<ConnectionId, Timestamp> = BTreeMap::new();
    let mut bounds = vec![Timestamp::NEVER; times.len()];
    for (index, record) in history.records.iter().enumerate().rev() {
        let earliest = earliest.entry(record.connection).or_insert(Timestamp::NEVER);
        bounds[index] = *earliest;
        *earliest = times[index].min(*earliest);
    }
    bounds
}
