//! Decides where a command runs (this core, another core of this node, or cores of other nodes), and combines the
//! parts' replies into one.
//!
//! ```text
//! dispatch ─┬─ run here ──▶ execution
//!           ├─ mesh ──────▶ another core of this node
//!           ├─ peer_parts ▶ cores of other nodes
//!           ├─ gather, wide, range: scatter-gather, one reply from many parts
//!           ├─ listing, scan, flushdb, surveys, traces: jobs, which take several steps (`shard/jobs.rs`)
//!           ├─ rounds: transactions, atomic or key by key as atomicity decides
//!           └─ messages: to all subscribers, at the pace that flow_control allows
//! ```
//!
//! `ordering` runs before `dispatch`, and holds back a command that must not overtake earlier ones of its connection.
//!
//! Invariant: every command that waits here for its parts has a reserved reply slot, and ends once.

mod atomicity;
mod cluster_config;
mod cuts;
pub mod dispatch;
pub(crate) mod flow_control;
pub mod flushdb;
pub mod forwarded;
pub(in crate::shard) mod functions;
pub mod gather;
mod interception;
mod key_query;
mod labels;
pub(in crate::shard) mod large_requests;
mod listing;
mod loading;
mod many_keys;
pub mod mesh;
pub mod messages;
mod ordering;
pub mod peer_parts;
mod permissions;
mod queued_listings;
mod range;
mod range_pages;
pub(in crate::shard) mod rdb_download;
mod referral;
pub mod remote;
pub mod rounds;
mod scan;
pub(in crate::shard) mod script_lookup;
mod session_commands;
mod shedding;
pub(in crate::shard) mod signal;
pub(super) mod snapshots;
mod subscriber_counts;
mod surveys;
pub(in crate::shard) mod traces;
mod tracking;
pub mod wide;

#[doc(hidden)]
pub use crate::compat::in_routing::*;

use std::collections::VecDeque;

use annulus_net::resp::{Protocol, writer};

use super::core::Core;
use super::execution::request::{Parked, ReplyTo, Request};
use super::jobs::io::ErrorReply;
use super::slab::Slab;
use crate::commands::Args;
use crate::commands::consistency::ClientOptions;
use crate::limits;
use crate::node::shared::admin_request::NotDone;
use crate::node::telemetry::metrics::Metric;
use gather::Gathers;
use mesh::{Mesh, RequestFlags};
use peer_parts::PeerParts;
use rounds::MultiStepCommands;

/// One core's routing state: its queues to other cores, and its multi-part commands in flight.
pub struct Routing {
    /// Queues to and from the other cores of this node.
    pub mesh: Mesh,
    pub(super) gathers: Gathers,
    pub(super) rounds: MultiStepCommands,
    /// Before this time the core does not warn again of a transaction that exceeds a limit.
    next_fallback_warning_us: u64,
    /// Command parts that other nodes run for this core, and that this core runs for them.
    pub parts: PeerParts,
    /// Admin requests that wait for the control plane.
    operations: Slab<(ReplyTo, Protocol)>,
    pub(in crate::shard) function_reads: functions::LibraryReads,
    /// The RDB files that clients of this core wait for.
    pub(super) downloads: Vec<rdb_download::Download>,
    /// The stored names that ended transactions have watched, and whose cores are yet to be told.
    pub(super) unwatched: VecDeque<Vec<u8>>,
    /// Commands for this core itself, deferred until its clients are no longer borrowed.
    due: VecDeque<Parked>,
    /// A buffer for replies that are written before their destination is known.
    scratch: Vec<u8>,
    /// A buffer for the stored name of a key that needs a prefix.
    name: Vec<u8>,
}

impl Routing {
    /// Creates the routing state, with nothing in flight.
    pub fn new(mesh: Mesh) -> Self {
        Self {
            mesh,
            gathers: Gathers::default(),
            rounds: MultiStepCommands::default(),
            next_fallback_warning_us: 0,
            parts: PeerParts::default(),
            operations: Slab::default(),
            function_reads: functions::LibraryReads::default(),
            downloads: Vec::new(),
            unwatched: VecDeque::new(),
            due: VecDeque::new(),
            scratch: Vec::new(),
            name: Vec::new(),
        }
    }

    /// Sends a command to another core of this node.
    pub fn send(
        &mut self,
        here: &mut Core,
        core: u16,
        to: ReplyTo,
        head: (RequestFlags, ClientOptions),
        args: Args<'_>,
    ) {
        here.counts.add(Metric::MeshSent, 1);
        self.mesh.requests_to(core).push_request(to.token(), head, |out| {
            writer::array_header(out, args.len());
            args.iter().for_each(|arg| writer::bulk(out, arg));
        });
    }

    /// Runs a command on any core of this node, including this one.
    pub fn run_on(&mut self, here: &mut Core, core: u16, request: &Request<'_>, to: ReplyTo) {
        if core == here.number {
            return self.run_soon(request, to);
        }
        let flags = RequestFlags::new(request.protocol, request.partition).of(request.database);
        self.send(here, core, to, (flags, request.asker), request.args);
    }

    /// Defers a command for this core until its clients are no longer borrowed.
    pub fn run_soon(&mut self, request: &Request<'_>, to: ReplyTo) {
        self.due.push_back(request.park(to));
    }

    /// Whether a deferred command waits.
    pub fn has_due(&self) -> bool {
        !self.due.is_empty()
    }

    /// Takes the next deferred command.
    pub fn next_due(&mut self) -> Option<Parked> {
        self.due.pop_front()
    }

    /// Whether one more admin request may wait for the control plane.
    pub fn may_operate(&self) -> bool {
        self.operations.len() < limits::OPERATIONS_MAX
    }

    /// As [`Routing::may_operate`], with the refusal.
    pub(super) fn check_operations(&self) -> Result<(), ErrorReply> {
        if self.may_operate() { Ok(()) } else { Err(NotDone::Busy.to_string().into()) }
    }

    /// Registers an admin request, and returns the token that its result will carry.
    pub fn begin_operation(&mut self, to: ReplyTo, protocol: Protocol) -> u64 {
        u64::from(self.operations.insert((to, protocol)))
    }

    /// Ends an admin request, and returns the destination and RESP version of its reply.
    pub fn end_operation(&mut self, token: u64) -> (ReplyTo, Protocol) {
        self.operations.remove(u32::try_from(token).expect("tokens are numbers of operations"))
    }

    /// Whether no multi-part command is in flight, for this node's clients or for other nodes.
    #[cfg(test)]
    pub fn is_idle(&self) -> bool {
        self.gathers.is_empty() && self.rounds.is_empty() && self.parts.is_idle()
    }
}
