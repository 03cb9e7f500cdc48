//! Who runs a command: this core, another core of this node, or cores of other nodes; and how parts become one reply.
//!
//! ```text
//! dispatch ─┬─ run here ──▶ execution
//!           ├─ mesh ──────▶ another core of this node
//!           ├─ peer_parts ▶ cores of other nodes
//!           ├─ gather, wide: one reply of many parts
//!           ├─ rounds: transactions, key by key
//!           └─ messages: to all who subscribe, at the pace that flow_control allows
//! ```
//!
//! `ordering` stands before `dispatch`, and holds a command back that must not overtake earlier ones of its connection.
//!
//! Invariant: whatever waits here for parts of a command has a reply reserved somewhere, and ends once.

pub mod dispatch;
pub(crate) mod flow_control;
pub mod flushdb;
pub mod forwarded;
pub mod gather;
pub mod mesh;
pub mod messages;
mod ordering;
pub mod peer_parts;
pub mod remote;
pub mod rounds;
pub mod wide;

#[doc(hidden)]
pub use crate::compat::in_routing::*;

use std::collections::VecDeque;

use annulus_net::resp::{Protocol, writer};

use super::core::Core;
use super::execution::request::{Parked, ReplyBytes, ReplyTo, Request};
use super::slab::Slab;
use crate::commands::Args;
use crate::commands::consistency::Asker;
use crate::limits;
use crate::node::telemetry::metrics::Metric;
use flushdb::FlushDb;
use gather::Gather;
use mesh::{Mesh, RequestFlags};
use peer_parts::PeerParts;
use rounds::Rounds;
use wide::Walk;

/// See the module.
pub struct Routing {
    /// Queues to and from the other cores of this node.
    pub mesh: Mesh,
    pub(super) gathers: Slab<Gather>,
    /// SCANs over the cluster.
    walks: Slab<Walk>,
    /// FLUSHDBs.
    emptyings: Slab<FlushDb>,
    /// Transactions and their like, and those of which a round has ended, with its replies.
    rounds: Slab<Rounds>,
    ended_rounds: VecDeque<(u32, Vec<ReplyBytes>)>,
    /// What other nodes' cores do for this one, and the other way round.
    pub parts: PeerParts,
    /// Operators that wait for the control plane.
    operations: Slab<(ReplyTo, Protocol)>,
    /// Commands that this core runs itself as soon as it may look at its clients.
    due: VecDeque<Parked>,
    /// For replies that are made before it is known where they go.
    scratch: Vec<u8>,
    /// For the stored name of a key that is not stored as it is.
    name: Vec<u8>,
}

impl Routing {
    /// Nothing under way.
    pub fn new(mesh: Mesh) -> Self {
        Self {
            mesh,
            gathers: Slab::default(),
            walks: Slab::default(),
            emptyings: Slab::default(),
            rounds: Slab::default(),
            ended_rounds: VecDeque::new(),
            parts: PeerParts::default(),
            operations: Slab::default(),
            due: VecDeque::new(),
            scratch: Vec::new(),
            name: Vec::new(),
        }
    }

    /// Sends a command to another core of this node.
    pub fn send(&mut self, here: &mut Core, core: u16, to: ReplyTo, head: (RequestFlags, Asker), args: Args<'_>) {
        here.counts.add(Metric::MeshSent, 1);
        self.mesh.requests_to(core).push_request(to.token(), head, |out| {
            writer::array_header(out, args.len());
            args.iter().for_each(|arg| writer::bulk(out, arg));
        });
    }

    /// Has a core of this node run a command, be it this one.
    pub fn run_on(&mut self, here: &mut Core, core: u16, request: &Request<'_>, to: ReplyTo) {
        if core == here.number {
            return self.run_soon(request, to);
        }
        let flags = RequestFlags::new(request.protocol, request.partition).of(request.database);
        self.send(here, core, to, (flags, request.asker), request.args);
    }

    /// Has this core run a command as soon as it may look at its clients.
    pub fn run_soon(&mut self, request: &Request<'_>, to: ReplyTo) {
        self.due.push_back(request.park(to));
    }

    /// True when there is such a command.
    pub fn has_due(&self) -> bool {
        !self.due.is_empty()
    }

    /// The next of them.
    pub fn next_due(&mut self) -> Option<Parked> {
        self.due.pop_front()
    }

    /// Fills a part of a gather; with the last part the gather is given back, and ends.
    pub fn fill(&mut self, gather: u32, part: u32, reply: &[u8]) -> Option<Gather> {
        self.gathers.get_mut(gather).fill(part, reply).then(|| self.gathers.remove(gather))
    }

    /// Whether one more operator may wait for the control plane.
    pub fn may_operate(&self) -> bool {
        self.operations.len() < limits::OPERATIONS_MAX
    }

    /// An operator waits for the control plane; the number that its answer names.
    pub fn begin_operation(&mut self, to: ReplyTo, protocol: Protocol) -> u64 {
        u64::from(self.operations.insert((to, protocol)))
    }

    /// The control plane has answered: who waited for it, and what that client speaks.
    pub fn end_operation(&mut self, token: u64) -> (ReplyTo, Protocol) {
        self.operations.remove(u32::try_from(token).expect("tokens are numbers of operations"))
    }

    /// Nothing waits for parts of commands, neither for this node's clients nor for others.
    #[cfg(test)]
    pub fn is_idle(&self) -> bool {
        let has_ended = self.gathers.is_empty() && self.walks.is_empty() && self.emptyings.is_empty();
        has_ended && self.rounds.is_empty() && self.parts.is_idle()
    }
}
