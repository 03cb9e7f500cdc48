//! Pub/sub commands: a client's subscriptions, and the encoding of messages and confirmations.
//!
//! `shard/routing/messages.rs` delivers messages to subscribers, other cores and other nodes.

use std::collections::BTreeSet;

use annulus_net::resp::{Protocol, writer};

use super::subscriber_counts::SubscriberQuery;
use crate::commands::Args;
use crate::commands::client_state::ClientState;
use crate::commands::session::SessionCommand;
use crate::commands::table::{Command, Row};
use crate::limits;
use crate::node::shared::subscriptions::{Kind, Name};

/// One client's subscriptions. It exists only while the client has any.
#[derive(Debug, Default)]
pub struct Subscriptions {
    names: [BTreeSet<Name>; 3],
}

impl Subscriptions {
    /// The names of a kind, ascending.
    pub fn names(&self, kind: Kind) -> &BTreeSet<Name> {
        &self.names[kind as usize]
    }

    /// Like `names`, but mutable.
    pub fn names_mut(&mut self, kind: Kind) -> &mut BTreeSet<Name> {
        &mut self.names[kind as usize]
    }

    /// True when nothing is left.
    pub fn is_empty(&self) -> bool {
        self.names.iter().all(BTreeSet::is_empty)
    }
}

/// A client's subscriptions of one kind.
pub fn names(client: &ClientState, kind: Kind) -> Vec<Name> {
    client.subscriptions.iter().flat_map(|subscriptions| subscriptions.names(kind)).cloned().collect()
}

/// The number of a client's subscriptions of one kind.
pub fn count(client: &ClientState, kind: Kind) -> usize {
    client.subscriptions.as_ref().map_or(0, |subscriptions| subscriptions.names(kind).len())
}

/// The number in a confirmation: Redis counts channels and patterns together, and sharded channels by themselves.
fn confirmed_count(client: &ClientState, kind: Kind) -> usize {
    match kind {
        Kind::Channel | Kind::Pattern => count(client, Kind::Channel) + count(client, Kind::Pattern),
        Kind::Shard => count(client, Kind::Shard),
    }
}

/// Confirms one subscribe or unsubscribe. `name` is `None` if there was nothing to unsubscribe from.
pub fn write_confirmation(out: &mut Vec<u8>, client: &ClientState, (row, kind): (&Row, Kind), name: Option<&[u8]>) {
    writer::push_header(out, client.protocol, 3);
    writer::bulk(out, row.name.as_bytes());
    match name {
        Some(name) => writer::bulk(out, name),
        None => writer::null(out, client.protocol),
    }
    write_count(out, confirmed_count(client, kind));
}

/// A published message.
#[derive(Debug, Clone, Copy)]
pub struct Message<'a> {
    /// SPUBLISH: only subscribers of the sharded channel get it.
    pub is_sharded: bool,
    /// The channel's name.
    pub channel: &'a [u8],
    /// The message body.
    pub payload: &'a [u8],
}

impl<'a> Message<'a> {
    /// The message of a PUBLISH or SPUBLISH whose arity has been checked.
    pub fn of(row: &Row, args: Args<'a>) -> Self {
        let command = row.command();
        assert!(matches!(command, Some(Command::Publish | Command::SPublish)), "{} publishes nothing", row.name);
        Self { is_sharded: command == Some(Command::SPublish), channel: args[1], payload: args[2] }
    }

    /// Encodes the message for a subscriber of `name`.
    pub fn write(&self, out: &mut Vec<u8>, protocol: Protocol, (kind, name): (Kind, &[u8])) {
        let parts: &[&[u8]] = match kind {
            Kind::Channel => &[b"message", self.channel, self.payload],
            Kind::Pattern => &[b"pmessage", name, self.channel, self.payload],
            Kind::Shard => &[b"smessage", self.channel, self.payload],
        };
        writer::push_header(out, protocol, parts.len());
        parts.iter().for_each(|part| writer::bulk(out, part));
    }
}

/// The error if these subscriptions would exceed a limit on number or length.
pub fn refusal(client: &ClientState, kind: Kind, names: Args<'_>) -> Option<String> {
    let (what, most) = match kind {
        Kind::Channel | Kind::Shard => ("channels", limits::CHANNELS_MAX),
        Kind::Pattern => ("patterns", limits::PATTERNS_MAX),
    };
    let wanted = count(client, kind) + names.len();
    if wanted > most {
        return Some(format!("ERR one connection subscribes to at most {most} {what}; this would make {wanted}"));
    }
    names.iter().find_map(|name| refusal_of_name(name))
}

/// The error if a channel name or pattern is too long.
pub fn refusal_of_name(name: &[u8]) -> Option<String> {
    let most = limits::CHANNEL_BYTES_MAX;
    let is_long = name.len() > most;
    is_long.then(|| format!("ERR the name of a channel, or a pattern, has {} bytes; it has at most {most}", name.len()))
}

/// Whether a client is restricted to pub/sub commands: a RESP2 subscriber cannot distinguish replies from messages.
#[inline]
pub fn only_listens(client: &ClientState) -> bool {
    client.subscriptions.is_some() && client.protocol == Protocol::Resp2
}

/// The error if a RESP2 subscriber may not run this command.
#[cold]
pub fn refusal_of_command(row: &Row) -> Option<String> {
    use Command::{PSubscribe, PUnsubscribe, Ping, Quit, Reset, SSubscribe, SUnsubscribe, Subscribe, Unsubscribe};
    let is_allowed = matches!(
        row.command(),
        Some(Subscribe | Unsubscribe | PSubscribe | PUnsubscribe | SSubscribe | SUnsubscribe | Ping | Quit | Reset)
    );
    (!is_allowed).then(|| {
        format!(
            "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
            row.name
        )
    })
}

/// PUBSUB CHANNELS and PUBSUB SHARDCHANNELS, for this node.
pub fn channels(context: &mut SessionCommand<'_>, kind: Kind, args: Args<'_>) {
    match SubscriberQuery::of_channels(kind, args) {
        Ok(query) => answer_for_node(context, &query),
        Err(text) => writer::error(context.out, &text),
    }
}

/// PUBSUB NUMSUB and PUBSUB SHARDNUMSUB, for this node.
pub fn subscribers(context: &mut SessionCommand<'_>, kind: Kind, args: Args<'_>) {
    answer_for_node(context, &SubscriberQuery::of_names(kind, &args[2..]));
}

/// PUBSUB NUMPAT, for this node.
pub fn patterns(context: &mut SessionCommand<'_>) {
    write_count(context.out, context.node.audience.len(Kind::Pattern));
}

fn answer_for_node(context: &mut SessionCommand<'_>, query: &SubscriberQuery) {
    query.write_reply(&query.on_node(context.node.audience.all_names()), context.out);
}

fn write_count(out: &mut Vec<u8>, count: usize) {
    writer::integer(out, i64::try_from(count).expect("names and clients are far fewer"));
}
