//! Parts of commands on all keys, over the links: those that other nodes' cores run for this one, and those that this one runs
//! for them.
//!
//! ```text
//! a client's command ─ ask ──▶ Command ─▶ begin: checked, run as this core's part
//! its part's reply  ◀─ end ◀── Reply ◀─── answer
//! ```
//!
//! Invariant: whoever waits for a part gets it, or an error when its deadline has come or its node is lost.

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

/// What a client is told when there is no room for the parts of its command.
pub const BUSY: &str = "BUSY this core waits for as many answers of other nodes as it may: send it again later";

/// What this core has other nodes' cores do, and does for them.
pub struct PeerParts {
    asked: Asked,
    /// Who asked, and by which token.
    served: Slab<(PeerCore, u64)>,
    parser: Parser,
    /// Of messages that nodes pass on to each other.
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

/// Whole partitions are looked through, which takes as long as it takes.
fn takes_long(command: Command) -> bool {
    matches!(command, Command::Keys | Command::ClusterCountKeysInSlot | Command::ClusterGetKeysInSlot)
}

fn expected_of(command: Command) -> Expected {
    match command {
        Command::DbSize | Command::ClusterCountKeysInSlot => Expected::Count,
        Command::Keys | Command::ClusterGetKeysInSlot => Expected::Keys,
        Command::RandomKey => Expected::Key,
        other => unreachable!("{other:?} has no part for other nodes, or it is a step of a SCAN"),
    }
}

fn send(core: &Core, links: &mut Links, peer: PeerCore, channel: Channel, message: &[u8]) -> bool {
    links.send(core, peer, core.cluster.address(peer.node), channel, message)
}

impl PeerParts {
    /// Whether so many more parts can be waited for.
    pub fn has_room(&self, parts: usize) -> bool {
        self.asked.has_room(parts)
    }

    /// Gives a core of another node a part of a command; there is room for it (asserted).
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

    /// As [`PeerParts::ask`], where the command alone does not say what is expected.
    pub fn ask_for(
        &mut self,
        core: &Core,
        links: &mut Links,
        peer: PeerCore,
        (command, expected): (Command, Expected),
        (flags, args): (RequestFlags, Args<'_>),
        to: ReplyTo,
    ) {
        assert_ne!(peer.node, core.cluster.view.own, "cores of this node are asked through the mesh");
        let deadline = core.node.config.quorums.deadline;
        let within = if takes_long(command) { deadline.max(limits::REMOTE_KEYS_WITHIN) } else { deadline };
        let since_us = core.now_us();
        let deadline_us = since_us + u64::try_from(within.as_micros()).expect("checked: seconds");
        let token = self.asked.insert(Given { peer, to, expected, since_us, deadline_us });
        self.message.clear();
        remote::encode_command(&mut self.message, token, flags, args);
        // If it does not leave, its node is lost with the end of the turn; or it has no room, and the asker is told soon.
        if !send(core, links, peer, Channel::Command, &self.message) {
            self.asked.end_early(token);
        }
    }

    /// A core of another node has replied: whom that is for, and why the reply is no answer, if it is none. `None`: it comes too
    /// late, or is no reply.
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

    /// A core of another node wants a part of a command run: which, and where its reply goes. `None`: it was refused, or it is a
    /// message that comes too late. A message's token is its number, and its sender wants no reply.
    pub fn begin<'m>(
        &mut self,
        core: &Core,
        links: &mut Links,
        (peer, message): (PeerCore, &'m [u8]),
    ) -> Option<(RequestFlags, remote::Part<'m>, ReplyTo)> {
        let (token, flags, command) = remote::decode_command(message)?;
        let (owned, partitions) = (core.map.owned(core.number), core.map.partitions());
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

    /// A part that another node's core asked for is done.
    pub fn answer(&mut self, core: &Core, links: &mut Links, part: u32, reply: &[u8]) {
        let asker = self.served.remove(part);
        if asker.0.node == core.cluster.view.own {
            return self.windows.on_reply(asker.0, asker.1, reply);
        }
        let (bytes, most) = (reply.len(), limits::REMOTE_REPLY_BYTES_MAX);
        if bytes <= most {
            return send_reply(core, links, asker, reply);
        }
        let text = format!(
            "ERR one core's part of the reply has more than {most} bytes, the most that nodes send each other: use SCAN"
        );
        refuse(core, links, asker, &text);
    }

    /// One of those who wait for a node that may have lost what it was sent, and what to tell them.
    pub fn next_lost(&mut self, node: NodeId) -> Option<(ReplyTo, String)> {
        let given = self.asked.next_of(node)?;
        let core = given.peer.core;
        let text =
            format!("NOQUORUM node {node} core {core} did not answer: the connection was lost, or none comes about");
        Some((given.to, text))
    }

    /// One of those whose deadline has come, and what to tell them.
    pub fn next_late(&mut self, now_us: u64) -> Option<(ReplyTo, String)> {
        let given = self.asked.next_late(now_us)?;
        let PeerCore { node, core } = given.peer;
        let waited_ms = (now_us - given.since_us) / 1000;
        Some((given.to, format!("NOQUORUM node {node} core {core} did not answer within {waited_ms} ms")))
    }

    /// As if a core had asked for a part that is at work on; for [`PeerParts::answer`].
    pub fn serve(&mut self, peer: PeerCore, token: u64) -> u32 {
        self.served.insert((peer, token))
    }

    /// Nothing is under way, neither for this node's clients nor for others.
    #[cfg(test)]
    pub fn is_idle(&self) -> bool {
        self.asked.is_empty() && self.served.is_empty()
    }
}

fn refuse(core: &Core, links: &mut Links, asker: (PeerCore, u64), text: &str) {
    let mut error = Vec::new();
    writer::error(&mut error, text);
    send_reply(core, links, asker, &error);
}

fn send_reply(core: &Core, links: &mut Links, (peer, token): (PeerCore, u64), reply: &[u8]) {
    let mut message = Vec::with_capacity(reply.len() + 8);
    remote::encode_reply(&mut message, token, reply);
    // Whoever waits for it finds out by its deadline that it does not come.
    send(core, links, peer, Channel::Reply, &message);
}
