//! DYN.ADMIN KEY: the versions of one key on each replica, and its hints on any member.

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::placement::route::Routes;
use annulus_object::value::field_expiry::Field;
use annulus_object::value::{self, CollectionType, TypedValue};
use annulus_object::{Actor, Clock, Database, ObjectView, SiblingRef};
use serde::{Deserialize, Serialize};

use super::{Report, SHOWN_BYTES_MAX, Survey, printable};
use crate::commands::draft::string_of;
use crate::commands::fields::Fields;
use crate::node::slot;

/// A node's own copy of the key, or one of its hints.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StoredObject {
    hint_for: Option<String>,
    context: String,
    siblings: Vec<Sibling>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Sibling {
    dot: String,
    written_ms: u64,
    kind: String,
    bytes: u64,
    value: Option<String>,
    expires_ms: Option<u64>,
    is_live: bool,
}

impl StoredObject {
    pub(crate) fn new(hint_for: Option<NodeId>, object: ObjectView<'_>, now_ms: u64) -> Self {
        let context = object.context().to_context();
        let floor = (context.floor() > Clock::ZERO).then(|| format!("*@{}", clock_text(context.floor())));
        let entries = context.entries().iter().map(|(actor, clock)| dot_text(*actor, *clock));
        Self {
            hint_for: hint_for.map(|node| node.to_string()),
            context: floor.into_iter().chain(entries).collect::<Vec<_>>().join(" "),
            siblings: object.siblings().map(|sibling| Sibling::new(sibling, now_ms)).collect(),
        }
    }

    fn live_dots(&self) -> Vec<&str> {
        self.siblings.iter().filter(|sibling| sibling.is_live).map(|sibling| sibling.dot.as_str()).collect()
    }
}

impl Sibling {
    fn new(sibling: SiblingRef<'_>, now_ms: u64) -> Self {
        let (kind, text) = match sibling.value {
            None => ("tombstone", None),
            Some(stored) if value::is_intent(stored) => ("intent", None),
            Some(stored) if value::is_deferred(stored) => ("deferred write", None),
            Some(stored) => (value::type_name(stored), value_text(stored)),
        };
        Self {
            dot: dot_text(sibling.dot.actor, sibling.dot.clock),
            written_ms: sibling.dot.clock.unix_ms(),
            kind: kind.to_owned(),
            bytes: sibling.value.map_or(0, <[u8]>::len) as u64,
            value: text,
            expires_ms: Some(sibling.expires_at_ms).filter(|ms| *ms > 0),
            is_live: sibling.is_live(now_ms)
                && sibling.value.is_some_and(|it| value::is_deferred(it) || !value::is_hidden(it)),
        }
    }
}

fn clock_text(clock: Clock) -> String {
    format!("{}.{}", clock.unix_ms(), clock.logical())
}

fn dot_text(actor: Actor, clock: Clock) -> String {
    match actor == Actor::CLAIMS {
        true => format!("paxos@{}", clock_text(clock)),
        false => format!("{:012x}.{}@{}", actor.node(), actor.incarnation(), clock_text(clock)),
    }
}

/// The start of a string, or the first elements of a small collection.
fn value_text(stored: &[u8]) -> Option<String> {
    let TypedValue::Collection(collection) = TypedValue::of(stored) else {
        return string_of(stored, &mut None).ok().map(printable);
    };
    let mut text = String::new();
    for (index, element) in collection.iter().enumerate() {
        if text.len() >= SHOWN_BYTES_MAX {
            break;
        }
        text += if index == 0 { "" } else { ", " };
        if collection.is_stream() {
            text.extend(value::stream::Record::decode(element).map(|record| record.describe(printable)));
            continue;
        }
        text += &printable(element.label);
        match collection.of_type() {
            CollectionType::Hash => {
                let field = Field::of(element.value);
                text += &format!(": {}", printable(field.value()));
                if field.expires_at_ms() != 0 {
                    text += &format!(" (expires at {})", field.expires_at_ms());
                }
            }
            CollectionType::SortedSet => text += &format!(": {}", element.score()),
            CollectionType::List | CollectionType::Set => {}
        }
    }
    text.truncate(text.floor_char_boundary(SHOWN_BYTES_MAX));
    Some(text)
}

/// A node's own copy and hints; `None` if it has not reported.
fn objects_of(survey: &Survey, node: NodeId) -> Option<&[StoredObject]> {
    if let [Report::Key(objects)] = survey.reports(node) { Some(objects) } else { None }
}

fn own_copy(survey: &Survey, node: NodeId) -> Option<&StoredObject> {
    objects_of(survey, node)?.iter().find(|object| object.hint_for.is_none())
}

/// Whether the replicas have the same live versions; `None` if that depends on a silent one.
fn agree(survey: &Survey, replicas: &[NodeId]) -> Option<bool> {
    let answering = replicas.iter().filter(|node| objects_of(survey, **node).is_some());
    let dots: Vec<_> =
        answering.map(|node| own_copy(survey, *node).map(StoredObject::live_dots).unwrap_or_default()).collect();
    let are_equal = dots.windows(2).all(|pair| pair[0] == pair[1]);
    (!are_equal || dots.len() == replicas.len()).then_some(are_equal)
}

/// Merges the reports on the key with this stored name.
pub(super) fn merge(survey: &Survey, name: &[u8], partitions: u32) -> Fields {
    let (routes, (database, key)) = (&survey.view.routes, Database::split(name));
    let partition = slot::partition(slot::of_key(key), partitions);
    let (replicas, keyspaces) = (routes.owners(partition), routes.keyspaces());
    let mut copies: Vec<_> = replicas.iter().map(|node| (*node, "replica", own_copy(survey, *node))).collect();
    for node in survey.nodes.keys().copied().filter(|node| !replicas.contains(node)) {
        match own_copy(survey, node) {
            object if routes.target_replicas(partition).contains(&node) => copies.push((node, "joining", object)),
            Some(object) => copies.push((node, "former", Some(object))),
            None => {}
        }
    }
    for node in survey.nodes.keys().copied() {
        let hints = objects_of(survey, node).into_iter().flatten().filter(|object| object.hint_for.is_some());
        copies.extend(hints.map(|hint| (node, "fallback", Some(hint))));
    }
    let summary = survey
        .fields()
        .text("key", printable(key))
        .number("key_bytes", key.len() as u64)
        .number("database", database.number().into())
        .number("slot", slot::of_key(key).into())
        .number("partition", partition.into())
        .optional("keyspace", keyspaces.find(name).map(|at| printable(keyspaces.list()[at].name.prefix())));
    let summary = match agree(survey, replicas) {
        Some(agree) => summary.flag("agree", agree),
        None => summary.count("agree", None),
    };
    let versions = copies.iter().filter_map(|(node, _, object)| Some(version_rows(survey, *node, (*object)?)));
    survey
        .fields()
        .map("key", summary)
        .rows("replicas", copies.iter().map(|(node, role, object)| replica_row(survey, *node, role, *object)))
        .rows("versions", versions.flatten())
}

fn replica_row(survey: &Survey, node: NodeId, role: &str, object: Option<&StoredObject>) -> Fields {
    let siblings = objects_of(survey, node).map(|_| object.map_or(&[][..], |object| &object.siblings));
    let holds = siblings.map(|siblings| match siblings {
        [] => "nothing",
        _ if siblings.iter().any(|sibling| sibling.is_live) => "value",
        _ => "tombstone",
    });
    survey
        .fields()
        .text("node", node)
        .text("role", role)
        .text("state", survey.state(node))
        .optional("holds", holds)
        .optional("hint_for", object.and_then(|object| object.hint_for.as_ref()))
        .count("siblings", siblings.map(|siblings| siblings.len() as u64))
        .optional("context", object.map(|object| &object.context))
}

fn version_rows(survey: &Survey, node: NodeId, object: &StoredObject) -> impl Iterator<Item = Fields> {
    object.siblings.iter().rev().map(move |sibling| {
        survey
            .fields()
            .text("node", node)
            .optional("hint_for", object.hint_for.as_ref())
            .text("dot", &sibling.dot)
            .number("written_unix_ms", sibling.written_ms)
            .count("expires_unix_ms", sibling.expires_ms)
            .text("type", &sibling.kind)
            .number("bytes", sibling.bytes)
            .optional("value", sibling.value.as_ref())
    })
}
