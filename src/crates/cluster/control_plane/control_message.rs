//! Messages between control planes that do not fit a datagram and use the reliable transport.
//!
//! ```text
//! 0  1  format: 1
//! 1  1  kind
//! 2  2  flags of the kind; otherwise zero
//! 4  4  bytes of the body
//! 8     the body
//! ```
//!
//! | kind | meaning | body |
//! |---|---|---|
//! | 1 AskMembers | request the member list | |
//! | 2 Members | the member list | as the failure detector encodes it |
//! | 3 Compare | start a push-pull comparison of maps | node (6), version (8), digest (8) each, ascending |
//! | 4 Pull | request map entries | node (6) each, ascending |
//! | 5 Entries | map entries; flag 1: reply to Compare, flag 2: last of a reply | node (6), bytes (4), the entry each |
//! | 6 Probe, 7 ProbeReply | reachability probe and its reply | number (8) |
//! | 8 AskHoldings | request a node's newer replica states | node (6), epoch (8), newest (8) |
//! | 9 Holdings | a node's replica states | see [`crate::rebalance::replica_states`] |
//! | 10 Health | the sender's health report | opaque here; the server extracts it with [`health_report`] |
//! | 11 Referral | the sender has named the receiver as a Sentinel client's master | its IP address (16); see [`referral`] |
//! | 12 Users | a request or reply about users | see [`crate::control_plane::users`] |
//!
//! Kinds 8 and 9 are sent only to nodes of protocol version 2 or later, kinds 10 and 11 from version 7 on, and kind 12
//! from version 8 on: older nodes drop the connection on an unknown kind.
//!
//! Integers are little-endian. The transport frames the messages and identifies their sender.
//!
//! Invariant: a [`ControlMessage`] comes from fully validated bytes, so iterating over its parts cannot fail.

use std::net::{IpAddr, Ipv6Addr};

use annulus_object::Clock;
use bytemuck::{Pod, Zeroable};

use crate::base::checked_bytes::{CheckedBytes, write_node};
use crate::base::ids::NodeId;
use crate::base::limits::ControlLimits;
use crate::control_plane::datagram::News;

const FORMAT: u8 = 1;
const HEADER_BYTES: usize = size_of::<Header>();
const ANSWERS_COMPARE: u16 = 1;
const IS_LAST: u16 = 2;
/// The node id and length that precede each entry.
const ENTRY_HEAD_BYTES: usize = 6 + 4;

const ASK_MEMBERS: u8 = 1;
const MEMBERS: u8 = 2;
const COMPARE: u8 = 3;
const PULL: u8 = 4;
const ENTRIES: u8 = 5;
const PROBE: u8 = 6;
const PROBE_REPLY: u8 = 7;
const ASK_REPLICA_STATES: u8 = 8;
const REPLICA_STATES: u8 = 9;
const HEALTH: u8 = 10;
const REFERRAL: u8 = 11;
const USERS: u8 = 12;

/// The header in wire format.
#[derive(Debug, Clone, Copy, Pod, Zeroable)]
#[repr(C)]
struct Header {
    format: u8,
    kind: u8,
    flags: [u8; 2],
    body_bytes: [u8; 4],
}

/// Why a message is dropped, and the connection with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BadMessage {
    /// This build does not know the format.
    #[error("unknown format {0}")]
    Format(u8),
    /// This build does not know the message kind.
    #[error("unknown kind {0}")]
    Kind(u8),
    /// The message exceeds the size limit.
    #[error("too long")]
    TooLong,
    /// Truncated or invalid.
    #[error("malformed")]
    Malformed,
}

/// A received message that has not been validated.
#[derive(Debug, Clone, Copy)]
pub struct Unchecked<'a>(pub &'a [u8]);

/// A validated message.
#[derive(Debug, Clone, Copy)]
pub enum ControlMessage<'a> {
    /// Requests the member list.
    AskMembers,
    /// The encoded member list, which the failure detector validates.
    Members(&'a [u8]),
    /// Starts a comparison of maps: lists the version and digest of each of the sender's entries.
    Compare(Stamps<'a>),
    /// Requests the map entries of these nodes.
    Pull(Nodes<'a>),
    /// Map entries that the receiver requested; a reply may span several messages.
    Entries {
        /// The node id and encoding of each entry.
        entries: Entries<'a>,
        /// Replies to a Compare rather than a Pull.
        answers_compare: bool,
        /// This is the last message of the reply.
        is_last: bool,
    },
    /// A reachability probe, with its number.
    Probe(u64),
    /// The reply to the probe with this number.
    ProbeReply(u64),
    /// Requests a node's replica states.
    AskHoldings {
        /// The node whose states are requested.
        node: NodeId,
        /// The epoch and the newest clock of the states that the sender already has.
        known: (Clock, Clock),
    },
    /// A node's replica states; [`crate::rebalance::replica_states::UncheckedHoldings`] validates them.
    Holdings(&'a [u8]),
}

/// The version and digest of each entry of a map.
#[derive(Debug, Clone, Copy)]
pub struct Stamps<'a>(&'a [u8]);

impl<'a> Stamps<'a> {
    /// Ascending by node.
    pub fn iter(&self) -> impl Iterator<Item = News> + use<'a> {
        let mut bytes = CheckedBytes::new(self.0);
        std::iter::from_fn(move || News::read(&mut bytes))
    }
}

/// Nodes whose entries are requested.
#[derive(Debug, Clone, Copy)]
pub struct Nodes<'a>(&'a [u8]);

impl<'a> Nodes<'a> {
    /// Ascending.
    pub fn iter(&self) -> impl Iterator<Item = NodeId> + use<'a> {
        let mut bytes = CheckedBytes::new(self.0);
        std::iter::from_fn(move || bytes.node())
    }
}

/// Encoded entries; the map validates each.
#[derive(Debug, Clone, Copy)]
pub struct Entries<'a>(&'a [u8]);

impl<'a> Entries<'a> {
    /// In the sender's order.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &'a [u8])> + use<'a> {
        let mut bytes = CheckedBytes::new(self.0);
        std::iter::from_fn(move || read_entry(&mut bytes))
    }
}

fn read_entry<'a>(bytes: &mut CheckedBytes<'a>) -> Option<(NodeId, &'a [u8])> {
    let node = bytes.node()?;
    let count = usize::try_from(bytes.u32()?).ok()?;
    Some((node, bytes.take(count)?))
}

impl<'a> Unchecked<'a> {
    /// Validates the message, except for the parts that the failure detector and the map validate themselves.
    ///
    /// # Errors
    ///
    /// See [`BadMessage`].
    pub fn check(self, limits: &ControlLimits) -> Result<ControlMessage<'a>, BadMessage> {
        if self.0.len() > message_bytes_most(limits) {
            return Err(BadMessage::TooLong);
        }
        let (head, body) = self.0.split_at_checked(HEADER_BYTES).ok_or(BadMessage::Malformed)?;
        let header: Header = bytemuck::pod_read_unaligned(head);
        if header.format != FORMAT {
            return Err(BadMessage::Format(header.format));
        }
        if usize::try_from(u32::from_le_bytes(header.body_bytes)) != Ok(body.len()) {
            return Err(BadMessage::Malformed);
        }
        let flags = u16::from_le_bytes(header.flags);
        let known_flags = if header.kind == ENTRIES { ANSWERS_COMPARE | IS_LAST } else { 0 };
        if flags & !known_flags != 0 {
            return Err(BadMessage::Malformed);
        }
        check_body(header.kind, flags, body, limits)
    }
}

fn check_body<'a>(
    kind: u8,
    flags: u16,
    body: &'a [u8],
    limits: &ControlLimits,
) -> Result<ControlMessage<'a>, BadMessage> {
    let mut bytes = CheckedBytes::new(body);
    let message = match kind {
        ASK_MEMBERS => ControlMessage::AskMembers,
        MEMBERS => return Ok(ControlMessage::Members(body)),
        REPLICA_STATES => return Ok(ControlMessage::Holdings(body)),
        COMPARE => {
            ascend(limits, || News::read(&mut bytes).map(|news| news.node))?;
            ControlMessage::Compare(Stamps(body))
        }
        PULL => {
            ascend(limits, || bytes.node())?;
            ControlMessage::Pull(Nodes(body))
        }
        ENTRIES => {
            while let Some((_, entry)) = read_entry(&mut bytes) {
                if entry.len() > limits.entry_bytes_max {
                    return Err(BadMessage::Malformed);
                }
            }
            let answers_compare = flags & ANSWERS_COMPARE != 0;
            let is_last = flags & IS_LAST != 0;
            ControlMessage::Entries { entries: Entries(body), answers_compare, is_last }
        }
        PROBE => ControlMessage::Probe(bytes.u64().ok_or(BadMessage::Malformed)?),
        PROBE_REPLY => ControlMessage::ProbeReply(bytes.u64().ok_or(BadMessage::Malformed)?),
        ASK_REPLICA_STATES => {
            let node = bytes.node();
            let mut clock = || bytes.u64().and_then(Clock::from_raw);
            let epoch = clock();
            let newest = clock();
            let known = epoch.zip(newest).ok_or(BadMessage::Malformed)?;
            ControlMessage::AskHoldings { node: node.ok_or(BadMessage::Malformed)?, known }
        }
        kind => return Err(BadMessage::Kind(kind)),
    };
    if bytes.rest().is_empty() { Ok(message) } else { Err(BadMessage::Malformed) }
}

/// Checks that the node ids ascend and are not too many, until `next` returns `None`.
fn ascend(limits: &ControlLimits, mut next: impl FnMut() -> Option<NodeId>) -> Result<(), BadMessage> {
    let mut last = None;
    let mut count = 0;
    while let Some(node) = next() {
        count += 1;
        if last.replace(node) >= Some(node) || count > limits.entries_max() {
            return Err(BadMessage::Malformed);
        }
    }
    Ok(())
}

/// The size limit of a message: enough for a full Entries message, or for a request that lists every member.
fn message_bytes_most(limits: &ControlLimits) -> usize {
    HEADER_BYTES + limits.message_bytes_max.max(limits.entries_max() * 64)
}

fn write(kind: u8, flags: u16, out: &mut Vec<u8>, body: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.resize(start + HEADER_BYTES, 0);
    body(out);
    let body_bytes = u32::try_from(out.len() - start - HEADER_BYTES).expect("limits: a message fits a span");
    let header = Header { format: FORMAT, kind, flags: flags.to_le_bytes(), body_bytes: body_bytes.to_le_bytes() };
    out[start..start + HEADER_BYTES].copy_from_slice(bytemuck::bytes_of(&header));
}

/// Appends a health report with a body that `report` appends.
pub fn write_health(out: &mut Vec<u8>, report: impl FnOnce(&mut Vec<u8>)) {
    write(HEALTH, 0, out, report);
}

/// Returns the unvalidated body if the message is a health report.
#[must_use]
pub fn health_report(message: &[u8]) -> Option<&[u8]> {
    let (header, body) = message.split_at_checked(HEADER_BYTES)?;
    header.starts_with(&[FORMAT, HEALTH]).then_some(body)
}

pub(super) fn write_users(out: &mut Vec<u8>, body: impl FnOnce(&mut Vec<u8>)) {
    write(USERS, 0, out, body);
}

/// Returns the unvalidated body if the message is about users.
#[must_use]
pub fn users_body(message: &[u8]) -> Option<&[u8]> {
    let (header, body) = message.split_at_checked(HEADER_BYTES)?;
    header.starts_with(&[FORMAT, USERS]).then_some(body)
}

/// Appends the referral of a Sentinel client on this host.
pub fn write_referral(out: &mut Vec<u8>, host: IpAddr) {
    let address = match host {
        IpAddr::V4(address) => address.to_ipv6_mapped(),
        IpAddr::V6(address) => address,
    };
    write(REFERRAL, 0, out, |out| out.extend_from_slice(&address.octets()));
}

/// Returns the client's host if the message is a referral. The core that receives it handles it.
#[must_use]
pub fn referral(message: &[u8]) -> Option<IpAddr> {
    let (header, body) = message.split_at_checked(HEADER_BYTES)?;
    if !header.starts_with(&[FORMAT, REFERRAL]) {
        return None;
    }
    let octets: [u8; 16] = body.try_into().ok()?;
    Some(Ipv6Addr::from(octets).to_canonical())
}

/// Appends [`ControlMessage::AskMembers`].
pub fn write_ask_members(out: &mut Vec<u8>) {
    write(ASK_MEMBERS, 0, out, |_| {});
}

/// Appends [`ControlMessage::Members`] with a body that `members` appends.
pub fn write_members(out: &mut Vec<u8>, members: impl FnOnce(&mut Vec<u8>)) {
    write(MEMBERS, 0, out, members);
}

/// Appends [`ControlMessage::Compare`]; the stamps ascend by node.
pub fn write_compare(out: &mut Vec<u8>, stamps: impl Iterator<Item = News>) {
    write(COMPARE, 0, out, |out| stamps.for_each(|stamp| stamp.write(out)));
}

/// Appends [`ControlMessage::Pull`]; the nodes ascend.
pub fn write_pull(out: &mut Vec<u8>, nodes: impl Iterator<Item = NodeId>) {
    write(PULL, 0, out, |out| nodes.for_each(|node| write_node(node, out)));
}

/// Appends [`ControlMessage::Entries`] with as many of the nodes' entries as fit. `entry` appends one entry, or nothing
/// if the node has none. The remaining nodes stay in `nodes` for the next message.
pub fn write_entries(
    out: &mut Vec<u8>,
    answers_compare: bool,
    nodes: &mut std::iter::Peekable<impl Iterator<Item = NodeId>>,
    mut entry: impl FnMut(NodeId, &mut Vec<u8>),
    limits: &ControlLimits,
) {
    let least = HEADER_BYTES + ENTRY_HEAD_BYTES + limits.entry_bytes_max;
    assert!(least <= limits.message_bytes_max, "a message has room for an entry, or the rest would never be sent");
    let start = out.len();
    write(ENTRIES, 0, out, |out| {
        while out.len() - start + ENTRY_HEAD_BYTES + limits.entry_bytes_max <= limits.message_bytes_max
            && let Some(node) = nodes.next()
        {
            let head = out.len();
            write_node(node, out);
            out.extend_from_slice(&[0; 4]);
            entry(node, out);
            let count = out.len() - head - ENTRY_HEAD_BYTES;
            assert!(count <= limits.entry_bytes_max, "the map keeps its entries within the limit");
            if count == 0 {
                out.truncate(head);
            } else {
                let count = u32::try_from(count).expect("limits: an entry fits a message").to_le_bytes();
                out[head + 6..head + ENTRY_HEAD_BYTES].copy_from_slice(&count);
            }
        }
    });
    let answers = if answers_compare { ANSWERS_COMPARE } else { 0 };
    let last = if nodes.peek().is_none() { IS_LAST } else { 0 };
    out[start + 2..start + 4].copy_from_slice(&(answers | last).to_le_bytes());
}

/// Appends [`ControlMessage::Probe`].
pub fn write_probe(out: &mut Vec<u8>, number: u64) {
    write(PROBE, 0, out, |out| out.extend_from_slice(&number.to_le_bytes()));
}

/// Appends [`ControlMessage::ProbeReply`].
pub fn write_probe_reply(out: &mut Vec<u8>, number: u64) {
    write(PROBE_REPLY, 0, out, |out| out.extend_from_slice(&number.to_le_bytes()));
}

/// Appends [`ControlMessage::AskHoldings`].
pub fn write_ask_holdings(out: &mut Vec<u8>, node: NodeId, known: (Clock, Clock)) {
    write(ASK_REPLICA_STATES, 0, out, |out| {
        write_node(node, out);
        out.extend_from_slice(&known.0.raw().to_le_bytes());
        out.extend_from_slice(&known.1.raw().to_le_bytes());
    });
}

/// Whether an unvalidated message has the kind of [`ControlMessage::Holdings`].
#[must_use]
pub fn likely_tells_holdings(bytes: &[u8]) -> bool {
    bytes.get(..HEADER_BYTES).is_some_and(|head| bytemuck::pod_read_unaligned::<Header>(head).kind == REPLICA_STATES)
}

/// Appends [`ControlMessage::Holdings`].
pub fn write_holdings(out: &mut Vec<u8>, saying: &[u8]) {
    write(REPLICA_STATES, 0, out, |out| out.extend_from_slice(saying));
}

#[cfg(test)]
mod tests;
