//! Surveys: commands that ask the members for reports, and merge those into one reply. They are DYN.ADMIN TOP, MOVES,
//! SLOW, KEY, EVENTS, RESOURCES and HOTKEYS CLUSTER, and the end of a DYN.TRACE.
//!
//! ```text
//! Query ─▶ "report" Question [key] ─▶ a core of each member ─▶ Report ─▶ Survey ─▶ the client's reply
//! ```
//!
//! Questions and reports travel as JSON in a bulk string, so a later version may add fields. Each file below has one
//! kind of report: its type, how a core makes it, and how it is merged. `shard/routing/surveys.rs` sends the questions.
//!
//! Invariant: unlike other commands on all nodes, a survey does not fail when a member is silent. It names that member,
//! and never counts its figures as zero. No number in a report causes a panic.

pub(crate) mod events;
pub(crate) mod key;
pub(crate) mod load;
pub(crate) mod moves;
pub(crate) mod requests;
pub(crate) mod resources;
pub(crate) mod trace;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::membership::Role;
use annulus_net::resp::{Protocol, reader, writer};
use annulus_object::Database;
use serde::{Deserialize, Serialize};

use crate::commands::Args;
use crate::commands::acl::user::User;
use crate::commands::admin::changes;
use crate::commands::data::parse_integer;
use crate::commands::fields::Fields;
use crate::commands::table::{Command, Route, Row, rows};
use crate::node::shared::subscriptions::Kind;
use crate::node::shared::uploads::UploadState;
use crate::node::telemetry::load_history::SECONDS_MAX;
use crate::node::telemetry::recent_log::LogLine;
use crate::node::view::cluster_view::ClusterView;
use crate::node::{Node, slot};

/// The peer protocol version from which a node answers questions and records traces.
pub(crate) const SINCE_VERSION: u32 = 9;
/// The bytes of a key or a value that a reply shows.
const SHOWN_BYTES_MAX: usize = 4096;

static REPORT: &[Row] = rows! { Server:
    "report" 3 () [] "0.2.0" => served(Command::DynAdmin, Route::Report, "", "", "");
};

/// The row of a question. No name resolves to it, so no client can send one.
pub(crate) fn report_row() -> &'static Row {
    &REPORT[0]
}

/// The report that a core is asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Question {
    Load {
        seconds: u16,
    },
    History {
        seconds: u16,
    },
    Moves,
    HotKeys,
    Slow {
        seconds: u16,
    },
    Key,
    /// Ends the recording of a trace.
    Spans {
        trace: u64,
    },
    Events,
    Resources,
    /// The subscribers of a node. The next argument is a list of names, or else a pattern.
    Subscribers {
        kind: Kind,
        has_names: bool,
    },
    /// The members for which a core has hints. This question and the following ones belong to a backup's cut.
    Hints,
    /// Takes a cut, and confirms the node's view of it.
    ConfirmCut {
        cut: u64,
    },
    /// Renews that view, and releases its first partitions.
    RenewCut {
        cut: u64,
        released: u32,
    },
    /// Ends that view. The node lists the keys that change after the cut for so many further seconds.
    EndCut {
        cut: u64,
        changes_s: u32,
    },
    /// Uploads a partition of a backup. The task is the next argument.
    Upload,
    /// Takes a node's snapshot at a cut, below the directory in the next argument. The reply comes at its end, and is no
    /// report: it has the cores' replies as one string.
    Snapshot(SnapshotOrder),
    /// One core's part of that.
    SnapshotPart(SnapshotOrder),
    /// Whether all cores of a node wait for the cut of that snapshot.
    SnapshotReady {
        cut: u64,
    },
}

/// The snapshot that each member takes for `DYN.ADMIN SNAPSHOT directory ALL`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotOrder {
    pub(crate) cut: u64,
    /// The client needs no `snapshot-root`.
    pub(crate) may_be_anywhere: bool,
    pub(crate) is_resp3: bool,
    /// The members that take none, because they are down.
    pub(crate) missing_members: u64,
}

/// A core's answer to the [`Question`] of the same name.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Report {
    Load(Vec<load::CoreLoad>),
    History(load::History),
    Moves(moves::CoreMoves),
    HotKeys(Vec<requests::HotKey>),
    Slow(Vec<requests::Slow>),
    Key(Vec<key::StoredObject>),
    Spans(Vec<trace::Span>),
    Events(Vec<LogLine>),
    Resources(resources::Resources),
    Subscribers(Vec<(Vec<u8>, u64)>),
    Hints(Vec<u64>),
    /// Whether the node has a confirmed view of the cut, or is ready for it.
    Cut(bool),
    Upload(UploadState),
}

impl Report {
    /// Reads a core's reply; `None` for an error.
    pub(crate) fn read(reply: &[u8]) -> Option<Self> {
        serde_json::from_slice(reader::read_bulk(reply)?).ok()
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        writer::bulk(out, &serde_json::to_vec(self).expect("a report has only plain values"));
    }
}

/// A client's survey, with its arguments checked.
#[derive(Debug)]
pub(crate) struct Query {
    pub(crate) question: Question,
    /// The stored name of the key that it is about; else empty.
    pub(crate) key: Vec<u8>,
    /// The nodes to ask, each with a partition that selects its core.
    pub(crate) targets: Vec<(NodeId, u16)>,
}

impl Query {
    /// Parses a subcommand of DYN.ADMIN that a client of `core` has sent. The error is the reply.
    pub(crate) fn parse(node: &Node, core: u16, database: Database, row: &Row, args: Args<'_>) -> Result<Self, String> {
        let view = node.view.get();
        let members = view.members.iter().filter(|member| member.role != Role::Removed || member.is_up);
        let all = |partition| members.clone().map(|member| (member.node, partition)).collect();
        // This core has links to the cores with its own partitions already.
        let own_partition = u16::try_from(node.map.owned(core).start).expect("at most 16384 partitions");
        let (mut targets, mut key) = (all(own_partition), Vec::new());
        let is = |word: &[u8], name: &str| word.eq_ignore_ascii_case(name.as_bytes());
        let question = match (row.command(), &args[2..]) {
            (Some(Command::DynAdminTop), [word, rest @ ..]) if is(word, "history") && rest.len() <= 2 => {
                if let Some(name) = rest.get(1) {
                    targets = vec![(changes::find(&view, name)?, own_partition)];
                }
                Question::History { seconds: parse_seconds(rest, 300)? }
            }
            (Some(Command::DynAdminTop), rest @ ([] | [_])) => Question::Load { seconds: parse_seconds(rest, 5)? },
            (Some(Command::DynAdminSlow), rest @ ([] | [_])) => Question::Slow { seconds: parse_seconds(rest, 300)? },
            (Some(Command::DynAdminHotKeys), [word]) if is(word, "cluster") => Question::HotKeys,
            (Some(Command::DynAdminEvents), []) => Question::Events,
            (Some(Command::DynAdminResources), []) => Question::Resources,
            (Some(Command::DynAdminMoves), []) => {
                targets = moves::holders(&view);
                Question::Moves
            }
            (Some(Command::DynAdminKey), _) if !view.has_owners() => return Err(node.why_unowned()),
            (Some(Command::DynAdminKey), [name]) => {
                (targets, key) = (all(slot::partition(slot::of_key(name), node.map.partitions())), database.name(name));
                if key.len() > u16::MAX.into() {
                    return Err(format!("ERR the key has {} bytes; no stored key is that long", name.len()));
                }
                Question::Key
            }
            _ => return Err(format!("ERR syntax error: {} takes {}", row.title(), row.syntax)),
        };
        Ok(Self { question, key, targets })
    }
}

fn parse_seconds(args: Args<'_>, default: u16) -> Result<u16, String> {
    let Some(text) = args.first() else { return Ok(default) };
    let seconds = parse_integer(text).and_then(|seconds| u16::try_from(seconds).ok());
    seconds
        .filter(|seconds| (1..=SECONDS_MAX).contains(&(*seconds).into()))
        .ok_or_else(|| format!("ERR the period must be a number of seconds from 1 to {SECONDS_MAX}"))
}

/// The state of a member that has not answered in time, and of one that runs an older version.
pub(crate) const SILENT: &str = "silent";
pub(crate) const OLDER: &str = "older";
/// The error with which every release answers the question of a later one.
pub(crate) const UNKNOWN_QUESTION: &str = "ERR this node does not know the question";

/// The reports of one survey.
#[derive(Debug)]
pub(crate) struct Survey {
    view: Arc<ClusterView>,
    protocol: Protocol,
    /// The reply leaves out the keys that this user may not read.
    user: Option<Arc<User>>,
    /// The reports of each node that was asked, or its state if one is lacking.
    nodes: BTreeMap<NodeId, Result<Vec<Report>, String>>,
}

impl Survey {
    pub(crate) fn new(view: Arc<ClusterView>, protocol: Protocol, user: Option<Arc<User>>) -> Self {
        Self { view, protocol, user, nodes: BTreeMap::new() }
    }

    /// Takes the reply of one of a node's cores.
    pub(crate) fn add(&mut self, node: NodeId, reply: &[u8]) {
        match (Report::read(reply), reader::read_error(reply)) {
            (Some(report), _) => {
                if let Ok(reports) = self.nodes.entry(node).or_insert(Ok(Vec::new())) {
                    reports.push(report);
                }
            }
            (None, Some(error)) if error.starts_with(b"NOQUORUM") => self.add_missing(node, SILENT),
            (None, Some(error)) if error == UNKNOWN_QUESTION.as_bytes() => self.add_missing(node, OLDER),
            (None, error) => self.add_missing(node, &printable(error.unwrap_or(b"ERR its report is malformed"))),
        }
    }

    pub(crate) fn add_missing(&mut self, node: NodeId, state: &str) {
        self.nodes.insert(node, Err(state.to_owned()));
    }

    /// Writes the reply of a subcommand of DYN.ADMIN.
    pub(crate) fn write(&self, query: &Query, partitions: u32, now_ms: u64, out: &mut Vec<u8>) {
        let fields = match query.question {
            Question::Load { seconds } => load::top(self, seconds),
            Question::History { seconds } => self.with_missing(load::history(self, seconds)),
            Question::Moves => self.with_missing(moves::merge(self, now_ms)),
            Question::HotKeys => self.with_missing(requests::merge_hot_keys(self)),
            Question::Slow { .. } => self.with_missing(requests::merge_slow(self)),
            Question::Key => self.with_missing(key::merge(self, &query.key, partitions)),
            Question::Events => self.with_missing(events::merge(self)),
            Question::Resources => self.with_missing(resources::merge(self)),
            Question::Spans { .. } => unreachable!("a trace writes its own reply"),
            Question::Subscribers { .. } => unreachable!("PUBSUB writes its own reply"),
            Question::Hints
            | Question::ConfirmCut { .. }
            | Question::RenewCut { .. }
            | Question::EndCut { .. }
            | Question::Upload
            | Question::Snapshot(_)
            | Question::SnapshotPart(_)
            | Question::SnapshotReady { .. } => {
                unreachable!("a cut writes its own reply")
            }
        };
        fields.write(out);
    }

    fn fields(&self) -> Fields {
        Fields::new(self.protocol)
    }

    /// The reports of a node; none unless all of its cores have answered.
    fn reports(&self, node: NodeId) -> &[Report] {
        self.nodes.get(&node).and_then(|reports| reports.as_deref().ok()).unwrap_or_default()
    }

    fn all_reports(&self) -> impl Iterator<Item = (NodeId, &Report)> + Clone {
        self.nodes.iter().flat_map(|(node, reports)| reports.iter().flatten().map(|report| (*node, report)))
    }

    fn state(&self, node: NodeId) -> &str {
        self.nodes.get(&node).map_or(SILENT, |reports| reports.as_ref().err().map_or("ok", String::as_str))
    }

    fn with_missing(&self, fields: Fields) -> Fields {
        let missing = self.nodes.iter().filter_map(|(node, reports)| Some((node, reports.as_ref().err()?)));
        fields.rows("missing", missing.map(|(node, state)| self.fields().text("node", node).text("state", state)))
    }
}

/// The start of a key or a value, as text that can neither control a terminal nor hide a character.
pub(crate) fn printable(bytes: &[u8]) -> String {
    let mut text = String::new();
    let escape = |text: &mut String, bytes: &[u8]| {
        bytes.iter().for_each(|byte| write!(text, "\\x{byte:02x}").expect("writing to a string"));
    };
    for chunk in bytes[..bytes.len().min(SHOWN_BYTES_MAX)].utf8_chunks() {
        for character in chunk.valid().chars() {
            let is_invisible = matches!(character, '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}')
                || matches!(character, '\u{2060}'..='\u{206f}' | '\u{feff}');
            match character {
                '\\' => text.push_str("\\\\"),
                _ if character.is_control() || is_invisible => {
                    escape(&mut text, character.encode_utf8(&mut [0; 4]).as_bytes());
                }
                _ => text.push(character),
            }
        }
        escape(&mut text, chunk.invalid());
    }
    text
}

fn saturating_sum(numbers: impl IntoIterator<Item = u64>) -> u64 {
    numbers.into_iter().fold(0, u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_stays_and_everything_else_is_escaped() {
        assert_eq!(printable("<b>größe \"日本\"".as_bytes()), "<b>größe \"日本\"");
        assert_eq!(printable(b"\x1b[2J\n\\x\xff\xc2\x9b\xe2\x80\xae"), r"\x1b[2J\x0a\\x\xff\xc2\x9b\xe2\x80\xae");
        assert_eq!(printable(&[b'a'; 5000]).len(), SHOWN_BYTES_MAX);
    }
}
