//! Parts of whole-keyspace commands that go over the peer links: those that other nodes run for this core, and those
//! that this core runs for them.
//!
//! ```text
//! a client's command ─ ask ──▶ Command ─▶ begin: checked, run as this core's part
//! its part's reply  ◀─ end ◀── Reply ◀─── answer
//! ```
//!
//! Invariant: every requested part ends with its reply, or with an error when it times out or its node is lost.

use std::time::Duration;

use annulus_cluster::base::ids::NodeId;
use annulus_net::resp::{Parser, writer};

use super::flow_control::{self, Windows};
use super::mesh::RequestFlags;
use super::messages::Order;
use super::remote::{self, Asked, Expected, Given};
use crate::commands::Args;
use crate::commands::table::{Command, Route};
use crate::limits;
use crate::peers::Channel;
use crate::peers::core_inbox::PeerCore;
use crate::shard::core::Core;
use crate::shard::execution::request::ReplyTo;
use crate::shard::links::Links;
use crate::shard::slab::Slab;

/// The error for a command whose parts would exceed the in-flight limit.
pub const BUSY: &str = "BUSY this core waits for as many answers of other nodes as it may: send it again later";

/// The command parts in flight between this core and other nodes, in both directions.
pub struct PeerParts {
    asked: Asked,
    /// The requester and token of each part that this core runs.
    served: Slab<(PeerCore, u64)>,
    parser: Parser,
    /// The sequence numbers of published messages between nodes.
    pub order: Order,
    /// Flow control of the messages that this core's clients publish.
    pub(crate) windows: Windows,
    message: Vec<u8>,
}

impl Default for PeerParts {
    fn default() -> Self {
        Self {
            asked: Asked::default(),
            served: Slab::default(),
            parser: remote::parser(),
            order: Order::default(),
            windows: Windows::default(),
            message: Vec::new(),
        }
    }
}

/// Whether a command scans whole partitions, and so needs a longer timeout.
fn takes_long(command: Command) -> bool {
    matches!(command, Command::Keys | Command::ClusterCountKeysInSlot | Command::ClusterGetKeysInSlot)
}

fn expected_of(command: Command) -> Expected {
    match command {
        Command::DbSize | Command::ClusterCountKeysInSlot => Expected::Count,
        Command::Keys | Command::DynRange | Command::ClusterGetKeysInSlot => Expected::Keys,
        Command::RandomKey | Command::DynBackupKeys | Command::DynBackupVersions => Expected::Key,
        other => unreachable!("{other:?} has no part for other nodes, or it is a step of a SCAN"),
    }
}

fn send(core: &Core, links: &mut Links, peer: PeerCore, channel: Channel, message: &[u8]) -> bool {
    links.send(core, peer, core.cluster.address(peer.node), channel, message)
}

impl PeerParts {
    /// Whether `parts` more parts may be in flight.
    pub fn has_room(&self, parts: usize) -> bool {
        self.asked.has_room(parts)
    }

    /// Sends a part of a command to a core of another node. There must be room for it (asserted).
    pub fn ask(
        &mut self,
        core: &Core,
        links: &mut Links,
        peer: PeerCore,
        (command, flags): (Command, RequestFlags),
        args: Args<'_>,
        to: ReplyTo,
    ) {
        self.ask_for(core, links, peer, (command, expected_of(command)), (flags, args), to);
    }

    /// As [`PeerParts::ask`], for a command that does not determine the expected reply by itself.
    pub fn ask_for(
        &mut self,
        core: &Core,
        links: &mut Links,
        peer: PeerCore,
        (command, expected): (Command, Expected),
        (flags, args): (RequestFlags, Args<'_>),
        to: ReplyTo,
    ) {
        let least = if takes_long(command) { limits::REMOTE_KEYS_WITHIN } else { Duration::ZERO };
        let since_us = core.now_us();
        let deadline_us = since_us + core.timeout_us().max(u64::try_from(least.as_micros()).expect("seconds"));
        self.give(core, links, Given { peer, to, expected, since_us, deadline_us }, flags, args);
    }

    /// As [`PeerParts::ask`], with any deadline.
    pub(in crate::shard) fn give(
        &mut self,
        core: &Core,
        links: &mut Links,
        given: Given,
        flags: RequestFlags,
        args: Args<'_>,
    ) {
        assert_ne!(given.peer.node, core.cluster.view.own, "cores of this node are asked through the mesh");
        let peer = given.peer;
        let token = self.asked.insert(given);
        self.message.clear();
        remote::encode_command(&mut self.message, token, flags, args);
        // An unreachable node is reported lost at the end of the iteration. On a full link the part times out early.
        if !send(core, links, peer, Channel::Command, &self.message) {
            self.asked.end_early(token);
        }
    }

    /// Handles a reply from another node. Returns its destination, and the reply or an error if it is not of the
    /// expected kind. `None` if it is late, malformed or the reply to a probe.
    pub fn end<'m>(&mut self, peer: PeerCore, message: &'m [u8]) -> Option<(ReplyTo, Result<&'m [u8], String>)> {
        let (token, reply) = remote::decode_reply(message)?;
        if flow_control::is_probe_token(token) {
            self.windows.on_reply(peer, token, reply);
            return None;
        }
        let given = self.asked.replied(peer, token)?;
        if given.expected.accepts(reply) {
            return Some((given.to, Ok(reply)));
        }
        let PeerCore { node, core } = peer;
        tracing::warn!(%node, core, "a part of a command got an unexpected reply");
        let text = format!("ERR node {node} core {core} sent an unexpected reply to this command");
        Some((given.to, Err(text)))
    }

    /// Validates a part that another node requests, and returns it with the destination of its reply. `None` if it was
    /// refused, or is a published message that is out of order. A message's token is its sequence number, and it gets
    /// no reply.
    pub fn begin<'m>(
        &mut self,
        core: &Core,
        links: &mut Links,
        (peer, message): (PeerCore, &'m [u8]),
    ) -> Option<(RequestFlags, remote::Part<'m>, ReplyTo)> {
        let (token, flags, command) = remote::decode_command(message)?;
        let owned = core.map.owned(core.number);
        let partitions = core.map.partitions();
        match remote::check(&mut self.parser, (flags, command), owned, partitions) {
            Ok(part) if part.row.route == Route::Messages => {
                self.order.is_newer(peer, token).then_some((flags, part, ReplyTo::Nobody))
            }
            Ok(_) if self.served.len() >= limits::REMOTE_SERVED_MAX => {
                let text = "BUSY the core is at work for other nodes as much as it may: send it again later";
                refuse(core, links, (peer, token), text);
                None
            }
            Ok(part) => Some((flags, part, ReplyTo::Peer { part: self.served.insert((peer, token)) })),
            Err(text) => {
                refuse(core, links, (peer, token), text);
                None
            }
        }
    }

    /// Sends the reply of a part that another node's core requested.
    pub fn answer(&mut self, core: &Core, links: &mut Links, part: u32, reply: &[u8]) {
        let (peer, token) = self.served.remove(part);
        if peer.node == core.cluster.view.own {
            return self.windows.on_reply(peer, token, reply);
        }
        let bytes = reply.len();
        let most = limits::REMOTE_REPLY_BYTES_MAX;
        if bytes <= most {
            return send_reply(core, links, (peer, token), reply);
        }
        let text = format!(
            "ERR one core's part of the reply has more than {most} bytes, the most that nodes send each other: use SCAN"
        );
        refuse(core, links, (peer, token), &text);
    }

    /// Takes the next part in flight to a lost node, and returns its destination and error.
    pub fn next_lost(&mut self, node: NodeId) -> Option<(ReplyTo, String)> {
        let given = self.asked.next_of(node)?;
        let core = given.peer.core;
        let text =
            format!("NOQUORUM node {node} core {core} did not answer: the connection was lost, or none comes about");
        Some((given.to, text))
    }

    /// Takes the next part that has timed out, and returns its destination and error.
    pub fn next_late(&mut self, now_us: u64) -> Option<(ReplyTo, String)> {
        let given = self.asked.next_late(now_us)?;
        let PeerCore { node, core } = given.peer;
        let waited_ms = (now_us - given.since_us) / 1000;
        Some((given.to, format!("NOQUORUM node {node} core {core} did not answer within {waited_ms} ms")))
    }

    /// Registers a part as if `peer` had requested it, for [`PeerParts::answer`].
    pub fn serve(&mut self, peer: PeerCore, token: u64) -> u32 {
        self.served.insert((peer, token))
    }

    /// Whether no part is in flight, in either direction.
    pub fn is_idle(&self) -> bool {
        self.asked.is_empty() && self.served.is_empty()
    }
}

fn refuse(core: &Core, links: &mut Links, request: (PeerCore, u64), text: &str) {
    let mut error = Vec::new();
    writer::error(&mut error, text);
    send_reply(core, links, request, &error);
}

fn send_reply(core: &Core, links: &mut Links, (peer, token): (PeerCore, u64), reply: &[u8]) {
    let mut message = Vec::with_capacity(reply.len() + 8);
    remote::encode_reply(&mut message, token, reply);
    // If the reply is lost, the requester times out.
    send(core, links, peer, Channel::Reply, &message);
}
