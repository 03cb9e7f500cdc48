//! DYN.ADMIN KEYSPACE and KEYSPACES, and DYN.KEYSPACE: changing and showing keyspaces.
//!
//! Invariant: a prefix is escaped in every reply, so that no program prints a user's control characters.

mod advice;
mod parse;

use std::time::Duration;

use annulus_cluster::base::feature::Feature;
use annulus_cluster::control_plane::membership::{SettingChange, Settings};
use annulus_cluster::data_plane::event::Quorum;
use annulus_cluster::placement::route::Routes;
use annulus_engine::OrderedState;
use annulus_net::resp::{Protocol, writer};
use annulus_object::keyspace::{Conflicts, KeyspaceName, KeyspaceOptions, Keyspaces, Policy, Replicas};

use super::Fields;
use super::changes::name_of;
use crate::commands::Args;
use crate::commands::consistency::Consistency;
use crate::commands::session::{Answer, SessionCommand};
use crate::config::{Config, Durability, WhenCutOff, format_long_duration};
use crate::node::Node;
use crate::node::shared::admin_request::{AdminMode, AdminRequest, Configured};
use crate::node::view::cluster_view::ClusterView;
use parse::{COMPRESSION, CONFLICTS, INDEXES, PRESETS, PolicyLimits, WHEN_CUT_OFF};

/// The members that a warning names.
const NAMED_MAX: usize = 10;

/// A policy with the node's settings filled in, while all members are reachable.
struct EffectivePolicy {
    policy: Policy,
    quorum: Quorum,
    serves_cut_off: bool,
    options: KeyspaceOptions,
    durability: Durability,
}

impl EffectivePolicy {
    fn new(table: &Keyspaces, index: Option<usize>, config: &Config, view: &ClusterView) -> Self {
        let policy = table.policy_at(index);
        let is_early = policy.acks_early && config.durability == Durability::Sync;
        Self {
            policy: *policy,
            quorum: Consistency::default().quorum_under(policy, &config.quorums_at(view.wanted), view.copies, None),
            serves_cut_off: policy.serves_cut_off.unwrap_or(config.when_cut_off == WhenCutOff::Serve),
            options: table.cut_off_after(index),
            durability: if is_early { Durability::Interval } else { config.durability },
        }
    }

    fn add_to(&self, fields: Fields) -> Fields {
        self.add_options(self.add_policy(fields))
    }

    /// These fields are the last of each reply, so that the older ones keep their positions.
    fn add_options(&self, fields: Fields) -> Fields {
        fields
            .text("cut_off_after", format_ms(self.options.as_ms().into()))
            .optional("compression", name(&COMPRESSION, self.options.compresses()))
    }

    fn add_policy(&self, fields: Fields) -> Fields {
        let Policy { r, w, serves_cut_off, conflicts, index, ttl_ms, .. } = self.policy;
        let preset = name(&PRESETS, Policy { r, w, serves_cut_off, conflicts, ..Policy::DEFAULT });
        let Quorum { n, r, w, pr, pw, dw } = self.quorum;
        let counts = [("n", n), ("r", r), ("w", w), ("pr", pr), ("pw", pw), ("dw", dw)];
        counts
            .into_iter()
            .fold(fields.optional("preset", preset), |fields, (name, nodes)| fields.number(name, nodes.into()))
            .optional("when_cut_off", name(&WHEN_CUT_OFF, self.serves_cut_off))
            .optional("conflicts", name(&CONFLICTS, conflicts))
            .text("durability", self.durability.name())
            .optional("ttl", (ttl_ms > 0).then(|| format_ms(ttl_ms)))
            .optional("index", name(&INDEXES, index))
    }
}

/// The fields and values with which KEYSPACE SET gives a keyspace this policy.
pub(crate) fn words_of(policy: &Policy, options: KeyspaceOptions) -> Vec<String> {
    let Policy { r, w, pr, pw, dw, serves_cut_off, acks_early, conflicts, index, ttl_ms } = *policy;
    let count = |replicas| match replicas {
        Replicas::Count(count) => count.to_string(),
        Replicas::Majority => "majority".to_owned(),
        Replicas::All => "all".to_owned(),
    };
    let counts = [("r", r), ("w", w), ("pr", pr), ("pw", pw), ("dw", dw)].map(|(field, it)| (field, it.map(count)));
    let named = [
        ("when-cut-off", serves_cut_off.and_then(|serves| name(&WHEN_CUT_OFF, serves))),
        ("durability", acks_early.then_some("interval")),
        ("conflicts", name(&CONFLICTS, conflicts).filter(|_| conflicts != Policy::DEFAULT.conflicts)),
        ("index", name(&INDEXES, index)),
        ("compression", options.compresses().then_some("zstd")),
    ];
    let named = named.map(|(field, word)| (field, word.map(str::to_owned)));
    let durations = [
        ("ttl", (ttl_ms > 0).then(|| format_ms(ttl_ms))),
        ("cut-off-after", options.has_cut_off_after().then(|| format_ms(options.as_ms().into()))),
    ];
    let fields = counts.into_iter().chain(named).chain(durations);
    fields.filter_map(|(field, word)| Some([field.to_owned(), word?])).flatten().collect()
}

fn name<T: PartialEq>(names: &[(&'static str, T)], value: T) -> Option<&'static str> {
    names.iter().find(|(_, named)| *named == value).map(|(name, _)| *name)
}

fn format_ms(ms: u64) -> String {
    format_long_duration(Duration::from_millis(ms))
}

fn name_fields(protocol: Protocol, name: &KeyspaceName) -> Fields {
    Fields::new(protocol).text("prefix", name.prefix().escape_ascii()).number("db", name.database().number().into())
}

/// KEYSPACE SET, DROP and CHECK. [`write_changed`] writes the reply to a change.
pub(super) fn change(context: &mut SessionCommand<'_>, args: Args<'_>) -> Answer {
    let (config, view) = (&context.node.config, context.node.view.get());
    let copies = view.wanted.min(view.target_copies());
    let limits = PolicyLimits { copies, durability: config.durability, is_cache: config.is_cache() };
    let is_finalized = view.finalized_version >= Feature::Compression.since_version();
    match parse::change(&args[2..], limits) {
        Ok(SettingChange::KeyspaceWithCutOff(.., options)) if options.compresses() && !is_finalized => context
            .refuse("ERR older versions cannot read compressed values: first run `annulus admin upgrade finalize`"),
        Ok(SettingChange::KeyspaceWithCutOff(name, policy, after)) if args[2].eq_ignore_ascii_case(b"check") => {
            write_checked(context, name, policy, after);
            Answer::Done
        }
        Ok(change) => Answer::Operate(AdminRequest { changes: Vec::new(), manner: AdminMode::Configure(change) }),
        Err(text) => context.refuse(&text),
    }
}

/// The reply to CHECK: the fields that a keyspace has, if it exists, and those that SET would give it.
fn write_checked(context: &mut SessionCommand<'_>, name: KeyspaceName, mut policy: Policy, after: KeyspaceOptions) {
    if context.node.config.is_cache() {
        policy.conflicts = Conflicts::Lww;
    }
    let view = context.node.view.get();
    let current = view.routes.keyspaces().entries().find(|(keyspace, _)| keyspace.name == name);
    name_fields(context.client.protocol, &name)
        .optional("current", current.map(|(keyspace, after)| words_of(&keyspace.policy, after).join(" ")))
        .text("wanted", words_of(&policy, after).join(" "))
        .write(context.out);
}

/// The warning that some members have not heard of a changed policy.
fn unconfirmed(view: &ClusterView, configured: &Configured) -> Option<String> {
    let names: Vec<String> = configured.unaware.iter().take(NAMED_MAX).map(|node| name_of(view, *node)).collect();
    let more = if configured.unaware.len() > NAMED_MAX { " and others" } else { "" };
    (!names.is_empty()).then(|| {
        format!(
            "not confirmed yet by {}{more}, where the old policy applies until the change arrives",
            names.join(", ")
        )
    })
}

/// The reply to a change: the policy that the prefix has now, and warnings.
pub(super) fn write_changed(
    node: &Node,
    protocol: Protocol,
    name: KeyspaceName,
    configured: &Configured,
    out: &mut Vec<u8>,
) {
    let view = node.view.get();
    let effective = |settings: &Settings| {
        let table = settings.keyspaces_in_force(node.config.is_cache());
        EffectivePolicy::new(&table, table.find_in(name.database(), name.prefix()), &node.config, &view)
    };
    let (before, after) = (effective(&configured.before), effective(&configured.after));
    let mut warnings = advice::weakened(&before, &after);
    warnings.extend(unconfirmed(&view, configured));
    let list = |out: &mut Vec<u8>| {
        writer::array_header(out, warnings.len());
        warnings.iter().for_each(|text| writer::bulk(out, text.as_bytes()));
    };
    let fields = after.add_policy(name_fields(protocol, &name)).field("warnings", list);
    after.add_options(fields).write(out);
}

/// KEYSPACES.
pub(super) fn write_list(context: &mut SessionCommand<'_>) {
    let (node, protocol, out) = (context.node, context.client.protocol, &mut *context.out);
    let (view, totals) = (node.view.get(), node.metrics.keyspaces.read());
    let table = view.routes.keyspaces();
    let rows = table.list().iter().enumerate().map(|(index, keyspace)| {
        let usage = totals.get(&keyspace.name).copied().unwrap_or_default();
        (keyspace.name, EffectivePolicy::new(table, Some(index), &node.config, &view), usage)
    });
    let rows: Vec<_> = rows.collect();
    writer::map_header(out, protocol, 4);
    writer::bulk(out, b"policies");
    writer::array_header(out, rows.len());
    rows.iter().for_each(|(name, effective, _)| effective.add_to(name_fields(protocol, name)).write(out));
    writer::bulk(out, b"use_on_this_node");
    writer::array_header(out, rows.len());
    for (name, _, usage) in &rows {
        name_fields(protocol, name)
            .number("reads", usage.reads)
            .number("writes", usage.writes)
            .number("written_bytes", usage.written_bytes)
            .number("scans", usage.scans)
            .number("siblings", usage.siblings)
            .number("discarded", usage.discarded)
            .write(out);
    }
    let advice = rows.iter().flat_map(|(name, effective, usage)| {
        advice::of_usage(effective, usage).into_iter().map(move |text| format!("{name}: {text}"))
    });
    let advice: Vec<String> = advice.collect();
    writer::bulk(out, b"advice");
    writer::array_header(out, advice.len());
    advice.iter().for_each(|text| writer::bulk(out, text.as_bytes()));
    writer::bulk(out, b"ordered_indexes_on_this_node");
    write_ordered_indexes(node, protocol, out);
}

fn write_ordered_indexes(node: &Node, protocol: Protocol, out: &mut Vec<u8>) {
    let indexes = node.metrics.ordered_indexes.totals();
    writer::array_header(out, indexes.len());
    for index in indexes {
        let state = match index.state {
            OrderedState::Ready => "ready",
            OrderedState::Building => "building",
            OrderedState::OutOfMemory => "out-of-memory",
            OrderedState::Unreadable => "unreadable",
            OrderedState::TooLarge => "too-large",
        };
        name_fields(protocol, &index.name)
            .text("index", if index.is_automatic { "auto" } else { "ordered" })
            .text("state", state)
            .number("built_percent", (index.built * 100 / index.partitions) as u64)
            .number("keys", index.keys as u64)
            .number("bytes", index.bytes as u64)
            .write(out);
    }
}

/// DYN.KEYSPACE. The prefix is null for a key outside all keyspaces.
pub(crate) fn of_key(context: &mut SessionCommand<'_>, key: &[u8]) {
    let (view, database) = (context.node.view.get(), context.client.database);
    let table = view.routes.keyspaces();
    let index = table.find_in(database, key);
    let fields = Fields::new(context.client.protocol)
        .optional("prefix", index.map(|index| table.list()[index].name.prefix().escape_ascii()))
        .number("db", database.number().into());
    EffectivePolicy::new(table, index, &context.node.config, &view).add_to(fields).write(context.out);
}

#[cfg(test)]
mod tests {
    use annulus_cluster::control_plane::membership::SettingChange;

    use super::*;

    #[test]
    fn the_words_of_a_policy_give_that_policy() {
        let limits = PolicyLimits { copies: 3, durability: Durability::Sync, is_cache: false };
        let policy_of = |fields: &str| {
            let words: Vec<_> = ["set", "p"].into_iter().chain(fields.split_whitespace()).map(str::as_bytes).collect();
            let Ok(SettingChange::KeyspaceWithCutOff(_, policy, after)) = parse::change(&words, limits) else {
                panic!("{fields}")
            };
            (policy, after)
        };
        let others = [
            "",
            "preset cart cut-off-after 125ms",
            "compression zstd",
            "cut-off-after 500ms compression zstd",
            "r 1 w 3 pr 0 pw majority dw all ttl 90min",
            "durability interval index hash ttl 1500ms when-cut-off refuse",
        ];
        for fields in PRESETS.map(|(name, _)| format!("preset {name}")).into_iter().chain(others.map(str::to_owned)) {
            let (policy, after) = policy_of(&fields);
            assert_eq!(policy_of(&words_of(&policy, after).join(" ")), (policy, after), "{fields}");
        }
    }
}
