//! The readable part of a violation.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use crate::decode::{Access, Flush, Operation};
use crate::history::{History, Record, Timestamp};
use crate::resp::Reply;

/// The number of writes before the culprit that an excerpt shows.
const EARLIER_WRITES: usize = 8;
/// The number of reads before the culprit, and of older writes in doubt, that an excerpt shows.
const EARLIER_OTHERS: usize = 4;
/// The number of writes that begin during the culprit that an excerpt shows.
const LATER_WRITES: usize = 10;

/// One request: its connection, interval in milliseconds, commands and last reply.
pub(crate) fn line(record: &Record) -> String {
    let (end, reply) = match (record.replied, record.replies.last()) {
        (Some(end), Some(reply)) => (millis(end), reply.to_string()),
        _ => ("never".to_owned(), "no reply".to_owned()),
    };
    format!("c{:<3} {:>10} .. {end:>10} ms  {} -> {reply}", record.connection.0, millis(record.sent), record.request)
}

/// The requests near `culprit` in send order, with `>` before the culprit.
pub(crate) fn around(history: &History, operations: &[Operation], flushes: &[Flush], culprit: usize) -> String {
    let (earlier, later) = operations.split_at(culprit);
    let culprit = &later[0];
    let is_write = |operation: &&Operation| operation.access != Access::Read;
    let wrote_observed_value = |operation: &&Operation| {
        let observed = culprit.steps.iter().filter_map(|step| step.reply.as_ref());
        observed.into_iter().any(|reply| operation.steps.iter().any(|s| *reply == Reply::Bulk(s.argument.clone())))
    };
    let shown = (earlier.iter().rev().filter(is_write).take(EARLIER_WRITES))
        .chain(earlier.iter().rev().filter(|operation| operation.has_written()).take(EARLIER_OTHERS))
        .chain(earlier.iter().rev().filter(|operation| !is_write(operation)).take(EARLIER_OTHERS))
        .chain(earlier.iter().rev().filter(|operation| operation.is_in_doubt()).take(EARLIER_OTHERS))
        .chain(later.iter().filter(is_write).take_while(|later| later.start < culprit.end).take(LATER_WRITES))
        .chain(operations.iter().filter(wrote_observed_value))
        .chain([culprit]);
    let mut records: BTreeMap<usize, Option<&Operation>> = shown.map(|shown| (shown.record, Some(shown))).collect();
    let (mut finished, overlapping): (Vec<&Flush>, Vec<&Flush>) =
        flushes.iter().filter(|flush| flush.start < culprit.end).partition(|flush| flush.end < culprit.start);
    finished.sort_by_key(|flush| flush.end);
    records.extend(finished.iter().rev().take(2).chain(&overlapping).map(|flush| (flush.record, None)));
    let mut text = String::new();
    for (index, operation) in &records {
        let marker = if *index == culprit.record { '>' } else { ' ' };
        let _ = write!(text, "{marker} {}", line(&history.records[*index]));
        if let Some(operation) = operation.filter(|operation| operation.completed_by < operation.end) {
            let _ = write!(text, " (complete by {} ms)", millis(operation.completed_by));
        }
        text.push('\n');
    }
    let count = records.values().flatten().count();
    let _ = write!(text, "  ({count} of the key's {} operations; refused ones are left out)", operations.len());
    text
}

fn millis(time: Timestamp) -> String {
    format!("{}.{:03}", time.nanos / 1_000_000, time.nanos / 1000 % 1000)
}
