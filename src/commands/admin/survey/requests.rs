//! DYN.ADMIN HOTKEYS CLUSTER and SLOW: the most frequent keys and the slowest requests of all nodes.
//!
//! A node counts only the requests of its own clients, so the rates of a key add up.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Report, Survey, printable, saturating_sum};
use crate::commands::fields::Fields;
use crate::node::Node;

const HOT_KEYS_MAX: usize = 20;
const SLOW_REQUESTS_MAX: usize = 50;

/// The start of a key, and its whole length.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct KeyPrefix(Vec<u8>, usize);

impl KeyPrefix {
    fn is_readable(&self, survey: &Survey) -> bool {
        survey.user.as_ref().is_none_or(|user| user.may_read(&self.0, self.0.len() == self.1))
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct HotKey {
    key: KeyPrefix,
    /// Tells long keys with the same start apart.
    hash: u64,
    database: u8,
    per_second: u64,
    error_per_second: u64,
    is_hot: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Slow {
    core: u16,
    seconds_ago: u64,
    duration_us: u64,
    command: String,
    key: Option<KeyPrefix>,
    database: u8,
    client: String,
}

pub(crate) fn report_hot_keys(node: &Node) -> Report {
    let keys = node.frequent_keys.of_node().into_iter().map(|key| HotKey {
        key: KeyPrefix(key.name.prefix, key.name.bytes),
        hash: key.hash as u64,
        database: key.name.database.number(),
        per_second: key.per_second,
        error_per_second: key.error_per_second,
        is_hot: key.is_hot,
    });
    Report::HotKeys(keys.collect())
}

pub(crate) fn report_slow(node: &Node, now_ns: u64, seconds: u16) -> Report {
    let requests = node.slow_requests.since(now_ns.saturating_sub(u64::from(seconds) * 1_000_000_000));
    let requests = requests.iter().take(SLOW_REQUESTS_MAX).map(|request| Slow {
        core: request.core,
        seconds_ago: now_ns.saturating_sub(request.ended_ns) / 1_000_000_000,
        duration_us: request.duration_ns / 1000,
        command: request.label.command.replace('|', " ").to_uppercase(),
        key: request.label.key().map(|(prefix, bytes)| KeyPrefix(prefix.to_vec(), bytes)),
        database: request.label.database.number(),
        client: request.client.to_string(),
    });
    Report::Slow(requests.collect())
}

pub(super) fn merge_hot_keys(survey: &Survey) -> Fields {
    let mut by_key: BTreeMap<_, Vec<&HotKey>> = BTreeMap::new();
    for (_, report) in survey.all_reports() {
        let Report::HotKeys(keys) = report else { continue };
        for key in keys.iter().filter(|key| key.key.is_readable(survey)) {
            by_key.entry(key.hash).or_default().push(key);
        }
    }
    let rate = |nodes: &[&HotKey]| saturating_sum(nodes.iter().map(|key| key.per_second));
    let mut keys: Vec<_> = by_key.into_values().collect();
    keys.sort_by_cached_key(|nodes| Reverse(rate(nodes)));
    let rows = keys.iter().take(HOT_KEYS_MAX).map(|nodes| {
        with_key(survey.fields(), Some(&nodes[0].key), nodes[0].database)
            .number("per_second", rate(nodes))
            .number("error_per_second", saturating_sum(nodes.iter().map(|key| key.error_per_second)))
            .flag("hot", nodes.iter().any(|key| key.is_hot))
            .number("nodes", nodes.len() as u64)
    });
    survey.fields().rows("keys", rows)
}

pub(super) fn merge_slow(survey: &Survey) -> Fields {
    let mut all = Vec::new();
    for (node, report) in survey.all_reports() {
        let Report::Slow(requests) = report else { continue };
        let readable = requests.iter().filter(|slow| slow.key.as_ref().is_none_or(|key| key.is_readable(survey)));
        all.extend(readable.map(|slow| (node, slow)));
    }
    all.sort_by_key(|(_, slow)| Reverse(slow.duration_us));
    let rows = all.iter().take(SLOW_REQUESTS_MAX).map(|(node, slow)| {
        let fields = survey
            .fields()
            .text("node", node)
            .number("core", slow.core.into())
            .number("seconds_ago", slow.seconds_ago)
            .number("duration_us", slow.duration_us)
            .text("command", &slow.command);
        with_key(fields, slow.key.as_ref(), slow.database).text("client", &slow.client)
    });
    survey.fields().rows("requests", rows)
}

fn with_key(fields: Fields, key: Option<&KeyPrefix>, database: u8) -> Fields {
    fields
        .optional("key", key.map(|key| printable(&key.0)))
        .count("key_bytes", key.map(|key| key.1 as u64))
        .number("database", database.into())
}
