//! End-to-end flow control of published messages: a sliding window for each pair of a publishing core and a receiving
//! node.
//!
//! ```text
//! publishing core ── messages … probe ──▶ receiving core ──▶ each core with subscribers: holds the probe while one lags
//!                 ◀── 0: acknowledged; more: ask again ◀──── the number of cores that still wait for a subscriber
//! ```
//!
//! The receiver acknowledges only when it is probed. The probe is a PING behind the messages. A node that does not know
//! probes replies with an error, which acknowledges as well: that node has taken the messages from the link. The
//! publisher's own node has a window too. While any window is full, a client whose next command publishes waits, and
//! other clients continue.
//!
//! A node that loses its link or leaves a probe unanswered is *unresponsive* until it answers one. Publishers do not
//! wait for it, and messages that its link has no room for are dropped.
//!
//! Invariant: a full window has a probe in flight, and stops being full if no reply comes within
//! [`Window::timeout_us`].

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use annulus_cluster::base::ids::NodeId;
use annulus_net::resp::{Protocol, reader};
use smallvec::SmallVec;

use super::gather::Gather;
use super::mesh::RequestFlags;
use super::messages::receiver;
use super::{Routing, remote};
use crate::commands::Args;
use crate::commands::table::{self, Command, Gather as GatherKind, Row};
use crate::limits::MESSAGES_WINDOW_BYTES;
use crate::node::telemetry::metrics::Metric;
use crate::peers::core_inbox::PeerCore;
use crate::shard::core::Core;
use crate::shard::execution::request::{ReplyTo, Request};
use crate::shard::links::Links;

const PROBE: Args<'static> = &[b"PING"];
/// Set in the token of a probe, whose other bits are its position in the window. Tokens of other requests count up
/// from 1.
const PROBE_TOKEN: u64 = 1 << 63;
/// A probe is sent once this many bytes are unacknowledged.
const PROBE_BYTES: u64 = MESSAGES_WINDOW_BYTES / 4;
/// Counted for each message beside its bytes, so that a window also bounds the number of frames in a link.
const MESSAGE_OVERHEAD_BYTES: usize = 128;
/// The bounds of a probe's timeout.
const TIMEOUT_MIN_US: u64 = 1_000_000;
const TIMEOUT_MAX_US: u64 = 5_000_000;
/// The time between two probes of an unresponsive node, when the first was lost with its link.
const RETRY_LOST_US: u64 = 250_000;
/// The same interval, when the first probe may still be answered.
const RETRY_UNANSWERED_US: u64 = 30_000_000;

/// Whether a request of another core or node is a probe. A client's PING never leaves its core.
pub(crate) fn is_probe(row: &Row) -> bool {
    row.command() == Some(Command::Ping)
}

pub(super) fn is_probe_token(token: u64) -> bool {
    token & PROBE_TOKEN != 0
}

/// The bytes that a published message counts as.
pub(crate) fn cost_of(args: Args<'_>) -> usize {
    args.iter().map(|argument| argument.len()).sum::<usize>() + MESSAGE_OVERHEAD_BYTES
}

/// The messages of this core for one node. Positions count bytes since the window was made.
#[derive(Debug, Default)]
struct Window {
    sent: u64,
    acknowledged: u64,
    /// The position of the probe in flight.
    probe: Option<u64>,
    /// When the last probe was sent.
    probed_us: u64,
    is_unresponsive: bool,
    /// Messages that found the window full: those of a transaction, which cannot wait between its commands.
    backlog: VecDeque<Arc<Vec<u8>>>,
}

impl Window {
    fn is_full(&self) -> bool {
        !self.is_unresponsive && self.sent - self.acknowledged >= MESSAGES_WINDOW_BYTES
    }

    /// The timeout of the probe at `position`. A slow link gets a second for each window that is ahead of the probe.
    fn timeout_us(&self, position: u64) -> u64 {
        let transfer_us = (position - self.acknowledged).saturating_mul(1_000_000) / MESSAGES_WINDOW_BYTES;
        (TIMEOUT_MIN_US + transfer_us).min(TIMEOUT_MAX_US)
    }

    /// Begins a probe if one is due, and returns its token.
    fn next_probe(&mut self, now_us: u64) -> Option<u64> {
        let waited_us = now_us - self.probed_us;
        let is_due = match (self.probe, self.is_unresponsive) {
            (None, false) => self.sent - self.acknowledged >= PROBE_BYTES,
            (None, true) => waited_us >= RETRY_LOST_US,
            (Some(_), _) => waited_us >= RETRY_UNANSWERED_US,
        };
        if !is_due {
            return None;
        }
        self.probe = Some(self.sent);
        self.probed_us = now_us;
        Some(PROBE_TOKEN | self.sent)
    }

    fn transmit(&mut self, core: &mut Core, links: &mut Links, peer: PeerCore, message: &[u8]) {
        let is_sent = if self.is_unresponsive {
            links.send_message(core, peer, message)
        } else {
            links.send_behind_messages(core, peer, message)
        };
        if is_sent {
            self.sent += (message.len() + MESSAGE_OVERHEAD_BYTES) as u64
        } else {
            core.counts.add(Metric::MessagesDropped, 1)
        }
    }

    /// Sends as much of the backlog as has room, and a probe if one is due.
    fn advance(&mut self, core: &mut Core, links: &mut Links, peer: PeerCore) {
        while !self.is_full()
            && let Some(message) = self.backlog.pop_front()
        {
            self.transmit(core, links, peer, &message);
        }
        if let Some(token) = self.next_probe(core.now_us()) {
            let mut probe = Vec::new();
            remote::encode_command(&mut probe, token, RequestFlags::new(Protocol::Resp2, 0), PROBE);
            if !links.send_behind_messages(core, peer, &probe) {
                self.probe = None;
                self.is_unresponsive = true;
            }
        }
    }
}

/// The windows of one core.
#[derive(Debug, Default)]
pub(crate) struct Windows {
    /// By receiving core. The window of this node is under this core.
    by_receiver: BTreeMap<PeerCore, Window>,
    /// A window was full at the last check.
    is_full: bool,
    /// A reply, a loss or a tick has come since [`Windows::work`].
    needs_work: bool,
}

impl Windows {
    /// Whether publishers have to wait.
    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.is_full
    }

    #[inline]
    pub(crate) fn needs_work(&self) -> bool {
        self.needs_work
    }

    /// Sends a message to a core of another node, behind all earlier ones.
    pub(super) fn send(&mut self, core: &mut Core, links: &mut Links, peer: PeerCore, message: &Arc<Vec<u8>>) {
        let window = self.by_receiver.entry(peer).or_default();
        window.backlog.push_back(Arc::clone(message));
        window.advance(core, links, peer);
        self.is_full |= window.is_full();
    }

    /// Counts a message that was given to the cores of this node.
    pub(super) fn count_local(&mut self, core: &Core, bytes: usize) {
        let window = self.by_receiver.entry(own(core)).or_default();
        window.sent += bytes as u64;
        self.is_full |= window.is_full();
    }

    /// Handles the reply to a probe.
    pub(super) fn on_reply(&mut self, peer: PeerCore, token: u64, reply: &[u8]) {
        let Some(window) = self.by_receiver.get_mut(&peer) else { return };
        let Some(position) = window.probe.take_if(|position| PROBE_TOKEN | *position == token) else { return };
        if reader::read_integer(reply).is_none_or(|lagging_cores| lagging_cores == 0) {
            window.acknowledged = position;
        }
        window.is_unresponsive = false;
        self.needs_work = true;
    }

    /// Marks a node as unresponsive, because its link broke or cannot be established.
    pub(crate) fn on_lost(&mut self, node: NodeId) {
        for (_, window) in self.by_receiver.iter_mut().filter(|(peer, _)| peer.node == node) {
            window.acknowledged = window.sent;
            window.probe = None;
            window.is_unresponsive = true;
            self.needs_work = true;
        }
    }

    /// Schedules a check of the timeouts.
    pub(crate) fn tick(&mut self) {
        self.needs_work |= !self.by_receiver.is_empty();
    }

    /// Times probes out, sends backlogs and probes, and removes the windows of cores that get no messages any more.
    pub(crate) fn work(&mut self, core: &mut Core, links: &mut Links) {
        self.by_receiver.retain(|peer, window| {
            let waited_us = core.now_us() - window.probed_us;
            window.is_unresponsive |= window.probe.is_some_and(|position| waited_us >= window.timeout_us(position));
            if *peer == own(core) {
                return true;
            }
            let member = core.cluster.view.member(peer.node).filter(|member| member.is_up);
            let receives = member.and_then(|member| receiver(member, core.number)) == Some(*peer);
            if receives {
                window.advance(core, links, *peer)
            } else {
                core.counts.add(Metric::MessagesDropped, window.backlog.len() as u64)
            }
            receives
        });
        self.is_full = self.by_receiver.values().any(Window::is_full);
        self.needs_work = false;
    }
}

fn own(core: &Core) -> PeerCore {
    PeerCore { node: core.cluster.view.own, core: core.number }
}

impl Routing {
    /// Probes the subscribers of this node for this core's own window, if that is due.
    pub(crate) fn maybe_probe_locally(&mut self, core: &mut Core) {
        let window = self.parts.windows.by_receiver.get_mut(&own(core));
        if let Some(token) = window.and_then(|window| window.next_probe(core.now_us())) {
            let part = self.parts.serve(own(core), token);
            self.probe_subscribers(core, ReplyTo::Peer { part });
        }
    }

    /// Passes a probe on to the cores that have subscribers, behind the messages that they were sent.
    pub(crate) fn probe_subscribers(&mut self, core: &mut Core, to: ReplyTo) {
        let mut cores: SmallVec<[u16; 16]> = core.node.audience.cores().collect();
        if cores.is_empty() {
            cores.push(core.number);
        }
        let Ok(row) = table::resolve(PROBE[0], None) else { unreachable!("PING has a row") };
        let request = Request::internal(row, PROBE);
        let gather = self.gathers.insert(Gather::new(GatherKind::Sum, (to, request.protocol), (cores.len(), false), 0));
        for (part, target) in (0..).zip(cores) {
            self.run_on(core, target, &request, ReplyTo::Gather { gather, part });
        }
    }
}
