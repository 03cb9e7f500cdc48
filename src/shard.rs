//! One core's event loop, without I/O: events in, effects out.
//!
//! In each event-loop iteration (a "turn" in method names) the driver (in production `env::driver`) calls
//! [`Shard::begin_turn`], passes in all events, calls [`Shard::end_turn`], and carries out the [`Outbox`]. The core
//! itself never blocks, reads no clock and makes no system call.
//!
//! ```text
//! clients   parse commands from bytes, order the replies, send them
//!    │
//! routing   picks where a command runs: this core, another core, another node
//!    │
//! execution runs the command and produces one reply: at once, or later through `answers`
//! ```
//!
//! Invariant: within a client, replies are in command order and a command sees every earlier one on its key; within a
//! key, commands run in the order in which they reached the key's core.

#![warn(clippy::match_bool)]

mod answers;
mod blocking;
mod client_input;
pub mod clients;
mod clock_reports;
pub mod core;
mod core_part;
mod delivery;
mod disk_watch;
pub mod execution;
mod figures;
mod housekeeping;
mod interception;
mod job_calls;
mod jobs;
mod keyspaces;
pub mod links;
pub mod listeners;
mod memory;
mod mesh_input;
mod notifications;
mod overload;
#[cfg(feature = "testing")]
mod peaks;
mod peer_input;
mod prefetch;
mod rdb_downloads;
mod reports;
pub mod routing;
mod security;
pub mod slab;
#[cfg(test)]
mod tests;
mod tracking;
mod transaction_events;
mod transactions;
mod view_change;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use annulus_cluster::data_plane::event::Event;
use annulus_engine::{Completion, Disk, Engine, Work, WorkDone};
use annulus_net::resp::writer;
use annulus_net::ring::ConnectionId;
use annulus_object::Actor;

use crate::commands::admin::{write_configured, write_plan};
use crate::commands::failures;
use crate::commands::table::{Command, Route};
use crate::limits;
use crate::node::files::snapshot::Done;
use crate::node::shared::admin_request::{Fulfilled, NotDone};
use crate::node::shared::control_inbox::ToControl;
use crate::node::shared::flushes::CoreFlush;
use crate::node::telemetry::load_history::CpuTime;
use crate::node::telemetry::metrics::Metric;
use crate::node::view::cluster_view::ClusterView;
use crate::node::{Node, Phase};
use crate::peers::Channel;
use crate::peers::core_inbox::{Connected, CoreEvent, PeerCore};
use clients::Clients;
use core::Core;
use core::time_slices::CommandSource;
use execution::request::{Reply, ReplyTo, Request};
use execution::scan::is_scan;
use execution::{Answers, Execution};
use housekeeping::Drain;
use links::Links;
use routing::Routing;
use routing::dispatch::Dispatch;
use routing::flow_control;
use routing::mesh::Mesh;

pub use core::{Now, Outbox, SteadyClock};
pub use execution::replication::Life;
pub use execution::worker::LongJob;
pub use housekeeping::Progress;

/// Maximum number of unreachable nodes handled in one pass. The rest wait for the next.
const LOST_ROUNDS_MAX: usize = 64;

/// One core.
pub struct Shard<D: Disk> {
    core: Core,
    clients: Clients,
    routing: Routing,
    execution: Execution<D>,
    links: Links,
    gathered: prefetch::Gathered,
    /// Flow-control probes that wait for this core's subscribers, each with its steady-clock arrival time.
    held_probes: Vec<(ReplyTo, u64)>,
    /// On core 0, the ids of the keyspace events that this node has delivered.
    event_ids: notifications::RecentIds,
    last_tick_ns: u64,
    last_slow_tick_ns: u64,
    /// The store's progress with cluster-wide FLUSHALLs.
    flush: CoreFlush,
    drain: Drain,
    disk_watch: disk_watch::DiskWatch,
    /// The shutdown timeout has passed.
    has_abandoned_clients: bool,
    /// The last iteration deferred work because more input was expected. That input may never come, so the core must
    /// not sleep.
    awaits_more: bool,
    cpu_time: CpuTime,
    skew_warnings: clock_reports::SkewWarnings,
    /// Other cores' requests get the next capacity that becomes free. They alternate with this core's clients.
    is_mesh_next: bool,
    /// The other core whose requests were taken last.
    last_served_core: u16,
    /// The reloads of the secrets that this core has followed.
    secret_reloads: u64,
    /// The view that this core adopts once its Paxos rounds are drained.
    next_view: Option<Arc<ClusterView>>,
}

impl<D: Disk> Shard<D> {
    /// Creates a core over a recovered engine.
    pub fn new(node: Arc<Node>, mut engine: Engine<D>, mesh: Mesh, life: Life, stopwatch: SteadyClock) -> Self {
        if node.config.is_cache() {
            engine.enable_eviction();
        }
        engine.follow_cuts(Arc::clone(&node.backups.cuts));
        let mut core = Core::new(node, mesh.core(), stopwatch);
        core.hash_key = engine.hash_key();
        let mut shard = Self {
            clients: Clients::default(),
            routing: Routing::new(mesh),
            execution: Execution::new(&core, engine, life),
            links: Links::new(life.session, core.now_us()),
            gathered: prefetch::Gathered::default(),
            held_probes: Vec::new(),
            event_ids: Default::default(),
            last_tick_ns: 0,
            last_slow_tick_ns: 0,
            flush: CoreFlush::default(),
            drain: Drain::No,
            disk_watch: disk_watch::DiskWatch::default(),
            has_abandoned_clients: false,
            awaits_more: false,
            cpu_time: CpuTime::default(),
            skew_warnings: clock_reports::SkewWarnings::default(),
            is_mesh_next: false,
            last_served_core: 0,
            secret_reloads: 0,
            next_view: None,
            core,
        };
        shard.links.peers.follow_cuts(Arc::clone(&shard.core.node.backups.cuts));
        shard.adopt_keyspaces();
        shard.follow_event_classes();
        shard.follow_flushes();
        shard
    }

    /// Begins an event-loop iteration.
    pub fn begin_turn(&mut self, now: Now) {
        assert!(now.steady_ns >= self.core.now.steady_ns, "the steady clock never goes back");
        self.time_requests(Duration::ZERO);
        self.core.set_time(now, self.execution.replication.read_clocks(now));
        self.core.counts.add(Metric::Turns, 1);
        self.core.begin_slices();
        self.clients.begin_turn();
        self.follow_users();
        if !self.core.cluster.is_standalone() {
            self.routing.mesh.limit_backlog(self.execution.window_size());
        }
        self.execution.step_worker(&mut self.core);
        if let Some(view) = self.core.node.view.newer_than(self.core.cluster.view.number) {
            self.follow_when_drained(&view);
            self.follow_event_classes();
        }
    }

    /// Admits a client for `core`; `false` if the node accepts no more. The client is counted before its socket is
    /// handed over, so that the next one goes to another core.
    pub fn may_connect(&mut self, core: u16) -> bool {
        let node = &self.core.node;
        assert!(core < node.map.cores(), "a client is served by a core of this node");
        let is_open = node.phase() == Phase::Ready && (node.loading.is_some() || !node.users.are_awaited());
        let taken =
            is_open && (node.add_client(core, self.core.runtime.maxclients.into()) || node.displace_client(core));
        self.core.counts.add(if taken { Metric::ConnectionsAccepted } else { Metric::ConnectionsRefused }, 1);
        taken
    }

    /// Registers the connection of a client that [`Shard::may_connect`] admitted.
    pub fn on_connected(&mut self, connection: ConnectionId, addresses: (SocketAddr, SocketAddr)) {
        self.follow_users();
        self.clients.connect(&mut self.core, connection, addresses);
    }

    /// Handles bytes received from a client or a peer. `cargo xtask instructions` counts this function by its name.
    #[inline(never)]
    pub fn on_received(&mut self, connection: ConnectionId, bytes: &[u8]) {
        self.core.unpublished = true;
        if self.links.peers.owns(connection) {
            self.on_peer_bytes(connection, bytes);
        } else {
            self.core.counts.add(Metric::ReceivedBytes, bytes.len() as u64);
            self.run_input(self.clients.of(connection), bytes, None);
        }
        let (core, execution, mut router) = self.layers();
        execution.maybe_carry_out(core, &mut router);
    }

    /// If a client is in the middle of a long request, lets `receive` append more of it: see [`Clients::receive_rest`].
    #[inline]
    pub fn maybe_receive_rest(&mut self, connection: ConnectionId, receive: impl FnOnce(&mut Vec<u8>, usize, bool)) {
        if !self.links.peers.owns(connection) && self.clients.receive_rest(&mut self.core, connection, receive) {
            self.on_received(connection, &[]);
        }
    }

    /// Runs any kind of command on this core, and sends its reply to `to`.
    fn run_request(&mut self, request: &Request<'_>, to: ReplyTo) {
        match request.row.route {
            Route::Messages => return self.deliver(request, to),
            Route::Report => return self.report(request, to),
            Route::Rounds if request.command() == Command::DynTrace => return self.run_traced(request, to),
            _ => {}
        }
        if request.key.is_none() && flow_control::is_probe(request.row) {
            return self.hold_probe(to);
        }
        let is_on_keys = request.key.is_some() || is_scan(request.row);
        let is_on_all_keys = request.key.is_none() && request.row.route != Route::Session;
        if is_on_all_keys {
            match self.execution.hold_listing(&self.core, request, to) {
                Ok(false) => {}
                Ok(true) => return,
                Err(failure) => {
                    let mut reply = Vec::new();
                    failures::write(&mut reply, failure);
                    core_part::count_part(&mut self.core, request, to, &reply);
                    return self.reply(to, &reply);
                }
            }
        }
        let must_wait = is_on_all_keys
            && self.execution.must_wait_for_keys(&self.core)
            && !self.execution.only_others_wait_long(request.asker.client);
        if must_wait || !is_on_keys && self.execution.is_stalled() {
            assert_eq!(self.execution.stall(request.park(to)), Reply::Later, "it runs when there is room");
        } else if is_on_keys {
            let (core, execution, mut router) = self.layers();
            router.answer(core, to, |core, out| execution.run(core, request, to, out));
        } else {
            self.run_core_part(request, to);
        }
    }

    /// Runs the work that commands have left for a moment in which no client is borrowed.
    #[inline]
    fn run_due(&mut self) {
        self.run_own_parts();
        if self.has_due_job() {
            self.run_jobs();
        }
    }

    /// Runs this core's parts of commands that its own clients sent.
    fn run_own_parts(&mut self) {
        if !self.routing.has_due() {
            return;
        }
        self.core.start_timing();
        while let Some(parked) = self.routing.next_due() {
            let args = parked.arguments();
            let mut request = Request::of(&parked, &args);
            if let (None, Some(at)) = (request.key, request.row.key_argument_in(&args)) {
                request.key = Some(self.execution.key(args[at], request.partition));
            }
            self.run_request(&request, parked.to);
        }
    }

    /// Continues the multi-round commands whose current round has ended.
    fn go_on_with_rounds(&mut self) {
        self.routing.rounds.begin_steps();
        while let Some((session, number, result)) = self.routing.rounds.next_ended() {
            let Self { core, clients, routing, execution, links, .. } = self;
            core.start_timing();
            let requester = &mut clients.session(session).requester;
            if let Some((to, reply)) = (Dispatch { core, routing, execution, links, requester }).go_on(number, result) {
                self.reply_with(to, reply);
            } else {
                self.check_blocked_session(session);
            }
            self.run_due();
        }
    }

    /// Retries the commands that stalled on full engine buffers or the in-flight limit, until one stalls again or
    /// their time slice ends.
    fn retry_stalled(&mut self) {
        let mut waiting = self.execution.take_stalled();
        if waiting.is_empty() {
            return;
        }
        self.core.start_timing();
        while !self.execution.is_stalled() && self.core.has_time_for(CommandSource::Stalled) {
            let Some(parked) = waiting.pop_front() else { break };
            let args = parked.arguments();
            self.run_request(&Request::of(&parked, &args), parked.to);
        }
        self.execution.stall_again(waiting);
    }

    /// Handles the completion of a send.
    pub fn on_sent(&mut self, connection: ConnectionId, buffer: Vec<u8>, sent: bool) {
        if self.links.peers.owns(connection) {
            return self.links.peers.on_sent(connection, buffer, sent, self.core.now_us());
        }
        self.clients.on_sent(&mut self.core, connection, buffer, sent);
    }

    /// Handles the end of input from a client or a peer.
    pub fn on_ended(&mut self, connection: ConnectionId, orderly: bool) {
        if self.links.peers.owns(connection) {
            return self.links.peers.on_ended(connection);
        }
        self.unblock_session(self.clients.of(connection));
        self.clients.end_input(&mut self.core, self.clients.of(connection), orderly);
    }

    /// Handles the final close of a connection. Its id may be reused.
    pub fn on_closed(&mut self, connection: ConnectionId) {
        if self.links.peers.owns(connection) {
            return self.links.peers.on_closed(connection);
        }
        self.unblock_session(self.clients.of(connection));
        self.clients.on_closed(&mut self.core, connection);
    }

    /// Handles the completion of one of the engine's file operations. `cargo xtask instructions` counts it by its name.
    #[inline(never)]
    pub fn on_disk(&mut self, completion: Completion) {
        let (core, execution, mut router) = self.layers();
        execution.on_disk(core, &mut router, completion);
    }

    /// Handles the completion of the engine's background work.
    pub fn on_work_done(&mut self, done: WorkDone<D>) {
        let (core, execution, mut router) = self.layers();
        execution.on_work_done(core, &mut router, done);
    }

    /// The engine's next background job. Its result comes back through [`Shard::on_work_done`].
    pub fn next_work(&mut self) -> Option<Work<D>> {
        self.execution.next_work()
    }

    /// A command for a separate thread. It comes back through [`Shard::on_long_command`] before the next one is due.
    pub fn next_long_command(&mut self) -> Option<LongJob> {
        self.execution.worker.next.take()
    }

    /// Handles a long command that has run.
    pub fn on_long_command(&mut self, command: LongJob) {
        let (core, execution, mut router) = self.layers();
        execution.on_long_command(core, &mut router, command);
    }

    /// Lets every command with more than so many arguments count as long.
    #[cfg(feature = "testing")]
    pub fn limit_short_commands(&mut self, arguments_max: usize) {
        self.core.slices.arguments_max = arguments_max;
    }

    /// Sets `time-slice`, also below the least that the setting takes.
    #[cfg(feature = "testing")]
    pub fn set_time_slice(&mut self, slice: Duration) {
        self.core.runtime.time_slice = slice;
    }

    /// Lets a transaction count as large beyond so many keys, and its scripts pause after so many short passes.
    #[cfg(feature = "testing")]
    pub fn limit_small_transactions(&mut self, leased_keys: usize, short_passes: u32) {
        self.execution.transactions.thresholds.leased_keys = leased_keys;
        self.execution.transactions.thresholds.short_passes = short_passes;
    }

    /// Lets transactions have so many leased locks on this core's keys.
    #[cfg(feature = "testing")]
    pub fn limit_leases(&mut self, leases_max: usize) {
        self.execution.transactions.thresholds.leases_max = leases_max;
    }

    /// Lets this core read so many watched keys again at one time.
    #[cfg(feature = "testing")]
    pub fn limit_rereads(&mut self, rereads_max: usize) {
        self.execution.observers.watches.rereads_max = rereads_max;
    }

    /// The number of scripts that have paused at a key.
    #[cfg(feature = "testing")]
    pub fn paused_scripts(&self) -> usize {
        self.execution.transactions.paused_passes()
    }

    /// Whether this core holds partitions back until its node restarts.
    #[cfg(feature = "testing")]
    pub fn needs_restart_for_join(&self) -> bool {
        let engine = self.execution.engine();
        engine.has_stuck_transaction() && engine.write_refusal().is_some()
    }

    /// Gives every round of a transaction a prepare phase, as if its keys were contended.
    #[cfg(feature = "testing")]
    pub fn set_prepares_transactions(&mut self, always: bool) {
        self.execution.transactions.thresholds.uses_own_copies = !always;
    }

    /// Lowers the sibling limit, so that a few deferred writes reach it.
    #[cfg(feature = "testing")]
    pub fn limit_siblings(&mut self, siblings_max: usize) {
        self.execution.replication.limit_siblings(siblings_max);
    }

    /// Leaves no memory for written carts, as if other writes displaced each at once.
    #[cfg(feature = "testing")]
    pub fn disable_cart_cache(&mut self) {
        self.execution.cart_cache.disable();
    }

    /// Handles the completion of a snapshot task that ran outside the event loop.
    pub fn on_snapshot(&mut self, done: Done) {
        let is_draining = self.drain != Drain::No;
        let (core, execution, mut router) = self.layers();
        execution.on_snapshot(core, &mut router, is_draining, done);
    }

    /// Handles the result of an admin request from the outbox.
    pub fn on_operated(&mut self, token: u64, result: Result<Fulfilled, NotDone>) {
        // The client's next command must see its change of users.
        self.follow_users();
        if token == routing::functions::LibraryReads::TOKEN {
            for waiter in self.routing.function_reads.end(&mut self.core, result.is_err()) {
                self.clients.on_libraries_read(&mut self.core, waiter, matches!(result, Ok(Fulfilled::Made)));
            }
            return;
        }
        let (to, protocol) = self.routing.end_operation(token);
        let (core, _, mut router) = self.layers();
        router.answer(core, to, |core, out| {
            match result {
                Ok(Fulfilled::Made) => writer::simple(out, "OK"),
                // Only a FLUSHDB gets this result, and then takes another path.
                Ok(Fulfilled::Shared) => writer::integer(out, 1),
                Ok(Fulfilled::Planned(plan)) => write_plan(&core.node.view.get(), protocol, &plan, out),
                Ok(Fulfilled::Configured(configured)) => write_configured(&core.node, protocol, &configured, out),
                Ok(Fulfilled::Reply(reply)) => out.extend_from_slice(&reply),
                Err(why) => writer::error(out, &why.to_string()),
            }
            Reply::Ready
        });
    }

    /// Registers an established connection to another node's core, which this core's io_uring now owns.
    pub fn on_peer_connected(&mut self, connection: ConnectionId, connected: Connected) {
        self.links.peers.on_connected(connection, connected, self.core.now_us());
    }

    /// Handles an event from a thread that is not a core.
    pub fn on_core_event(&mut self, event: CoreEvent) {
        match event {
            CoreEvent::PeerConnected { .. }
            | CoreEvent::EncryptedPeerConnected { .. }
            | CoreEvent::ClientNegotiated { .. }
            | CoreEvent::InternalClient(_)
            | CoreEvent::ConsoleClient { .. }
            | CoreEvent::ClientAdmitted(_) => unreachable!("the driver takes its socket first"),
            CoreEvent::CloseClient(id) => self.displace_client(id),
            CoreEvent::DialFailed { peer, why, is_refused } => {
                self.links.peers.on_dial_failed(peer, why, is_refused, self.core.now_us());
            }
            CoreEvent::SendControl { to, at, bytes } => {
                // Control planes communicate through core 0 of their nodes, and retry lost requests. The address that a
                // node was heard from is newer than the one in the membership map.
                let peer = PeerCore { node: to, core: 0 };
                let address = at.or(self.core.cluster.address(to));
                self.links.send(&self.core, peer, address, Channel::Control, &bytes);
            }
            CoreEvent::Operated { token, result } => self.on_operated(token, result.map_err(NotDone::from)),
            CoreEvent::Adopt(actor) => self.adopt_incarnation(actor),
            CoreEvent::RefuseWrites => self.engine().refuse_writes(),
        }
    }

    /// Assigns dots under a newly stored incarnation, unless a newer one is already in use.
    pub fn adopt_incarnation(&mut self, actor: Actor) {
        self.core.node.note_incarnation(actor);
        let own = self.engine().present_actor();
        if actor.node() != own.node() || actor.incarnation() > own.incarnation() {
            self.engine().adopt_incarnation(actor);
        }
    }

    /// Sends the protocol's pending messages and replies, and reports unreachable nodes to it.
    fn settle_protocol(&mut self) {
        for _ in 0..LOST_ROUNDS_MAX {
            let (core, execution, mut router) = self.layers();
            execution.carry_out(core, &mut router);
            self.step_transactions();
            let Some(node) = self.links.peers.next_lost() else { return };
            self.execution.tell(&self.core, Event::Unreachable { peer: node });
            self.core.tell_control(ToControl::Unreachable { peer: node });
            self.lose_asked(node);
        }
        let (core, execution, mut router) = self.layers();
        execution.carry_out(core, &mut router);
    }

    fn commit_open_batches(&mut self, is_urgent: bool) {
        let (core, execution, mut router) = self.layers();
        execution.commit_open(core, &mut router, is_urgent);
    }

    fn step_trees(&mut self) {
        let (core, execution, mut router) = self.layers();
        execution.step_trees(core, &mut router);
    }

    /// Handles the store's completed operations.
    fn take_ended(&mut self) {
        let (core, execution, mut router) = self.layers();
        execution.take_ended(core, &mut router);
    }

    /// Ends an event-loop iteration and flushes its output. With `more_comes`, the log write and the sends to peers are
    /// deferred, so that requests which have already arrived can join the same group commit and sends.
    /// [`Shard::sleep_at_most`] then lets the next iteration begin at once. `cargo xtask instructions` counts it by its name.
    #[inline(never)]
    pub fn end_turn(&mut self, more_comes: bool) {
        self.awaits_more = more_comes;
        self.maybe_tick();
        if self.execution.maybe_tick_protocol(&self.core) {
            self.core.round_trip_us = self.execution.replication.round_trip_us();
            self.expire_asked();
        }
        if !self.execution.memory_waiters.is_empty() {
            let (core, execution, mut router) = self.layers();
            execution.take_memory_grants(core, &mut router);
        }
        self.routing.rounds.expire_pops(self.core.now_us());
        self.commit_open_batches(false);
        self.step_trees();
        self.wake_waiters();
        if !self.routing.unwatched.is_empty() && self.drain == Drain::No {
            self.release_watches();
            self.core.slices.has_yielded = true;
        }
        self.run_due();
        self.execution.adjust_window(&self.core);
        self.retry_stalled();
        self.execution.retry_scan_reads();
        self.take_ended();
        self.step_transactions();
        self.go_on_with_rounds();
        self.pace_publishers();
        self.resume_sessions();
        self.settle_protocol();
        self.commit_open_batches(false);
        if more_comes || self.execution.gathers_repairs(&self.core) {
            self.execution.engine_mut().go_on_expiring()
        } else {
            self.execution.write_log(&self.core)
        }
        // Operations that need no disk have already completed.
        self.take_ended();
        if self.drain == Drain::No {
            self.execution.step_removals(&mut self.core);
        }
        // The answers of this iteration have made room for further rereads.
        if self.execution.observers.watches.is_behind(&self.core) {
            self.execution.reread_watched(&self.core);
        }
        self.settle_protocol();
        assert!(self.execution.is_carried_out(), "all effects are carried out before the core sleeps");
        self.step_notifications();
        self.step_tracking();
        // A core that is shutting down may have no next iteration.
        self.links.flush(&mut self.core, more_comes && self.drain == Drain::No);
        if self.core.interception.is_active {
            self.step_interception();
        }
        if !self.routing.downloads.is_empty() {
            self.step_rdb_downloads();
        }
        self.clients.flush(&mut self.core);
        self.flush_relay();
        self.release_memory();
        let wakes = &mut self.core.outbox.wakes;
        if !self.routing.mesh.flush(|core| wakes.push(core)) {
            self.core.counts.add(Metric::MeshWaits, 1);
        }
    }

    /// How long the core may sleep when nothing happens: until its next housekeeping.
    pub fn sleep_at_most(&self) -> Duration {
        let until = |deadline_us: u64| Duration::from_micros(deadline_us.saturating_sub(self.core.now_us()));
        let write_due_us = self.execution.engine().delayed_write_due_us(self.core.now_us());
        let deadlines = [
            self.routing.rounds.next_deadline_us(),
            write_due_us,
            self.core.jobs.next_due_us(),
            self.execution.jobs_due_us(),
            self.core.interception.deadline_us(self.core.now_us()),
            (!self.routing.downloads.is_empty()).then(|| self.core.now_us() + rdb_downloads::POLL_US),
        ];
        deadlines.into_iter().flatten().map(until).fold(self.sleep_until_housekeeping(), Duration::min)
    }

    fn sleep_until_housekeeping(&self) -> Duration {
        let is_flushed = !self.awaits_more
            && !self.execution.local.has_unlogged
            && self.routing.mesh.is_flushed()
            && !self.links.has_more();
        let is_flushed = is_flushed && !self.clients.awaits_sends() && !self.routing.parts.windows.needs_work();
        let is_due = self.routing.has_due() || self.routing.has_ended_round() || !self.core.emptyings.is_empty();
        let is_due = is_due || self.execution.observers.waiters.has_due() || self.execution.trees.has_due();
        let is_due = is_due || self.execution.transactions.has_due() || self.can_publish_events();
        let is_due = is_due || self.execution.observers.tracking.has_due || self.core.slices.has_yielded;
        if !is_flushed || self.clients.has_ready() || is_due || self.execution.engine().is_expiring() {
            return Duration::ZERO;
        }
        let has_waiting = !self.clients.waiting.is_empty();
        if has_waiting && self.has_capacity() || self.execution.can_retry_stalled(&self.core) {
            return Duration::ZERO;
        }
        if self.clients.has_held() {
            return limits::PARTIAL_REPLIES_HOLD;
        }
        if !self.execution.memory_waiters.is_empty() || self.clients.long_requests.len() > 0 {
            return self.execution.replication.sleep_at_most(&self.core, limits::MEMORY_POLL);
        }
        let is_waiting = has_waiting || self.execution.is_stalled() || !self.execution.engine().is_quiet();
        let is_joining = self.core.cluster.is_standalone() && self.execution.local.is_closing;
        if is_waiting || is_joining || self.drain != Drain::No || !self.execution.is_idle() {
            return self.execution.replication.sleep_at_most(&self.core, limits::TICK / 4);
        }
        if !self.core.cluster.is_standalone() || self.core.unpublished { limits::TICK } else { limits::IDLE_SLEEP }
    }

    /// Whether requests from other cores are accepted: not while the engine's buffers are full or the protocol is at
    /// its in-flight limit.
    pub fn takes_requests(&self) -> bool {
        !self.execution.is_stalled()
    }

    /// The setting `coalesce-requests`.
    pub(crate) fn coalescing_delay(&self) -> Duration {
        self.core.runtime.coalesce_requests
    }

    /// Time between keep-alive probes of a client's socket.
    pub fn keepalive(&self) -> Option<Duration> {
        let seconds = u64::from(self.core.runtime.tcp_keepalive_s);
        (seconds > 0).then(|| Duration::from_secs(seconds))
    }

    /// Notes the CPU time of this core's thread, and whether it uses nearly all of a CPU.
    pub(crate) fn note_cpu(&mut self, used: Duration, is_saturated: bool) {
        self.core.is_saturated = is_saturated;
        self.cpu_time = CpuTime { used_us: used.as_micros() as u64, at_us: self.core.now_us() };
        self.core.node.metrics.cores()[usize::from(self.core.number)].publish_busy(used);
    }

    /// Records the durations of the requests that this iteration, which `took` so long, has answered. Without this call
    /// they count as answered when the iteration began.
    #[inline]
    pub(crate) fn time_requests(&mut self, took: Duration) {
        let Core { completed, counts, now, .. } = &mut self.core;
        completed.record(counts, now.steady_ns + took.as_nanos() as u64);
    }

    /// Counts an event-loop iteration that took too long.
    pub fn count_stall(&mut self) {
        self.core.counts.add(Metric::Stalls, 1);
    }

    /// The I/O that this iteration requests. Read it after [`Shard::end_turn`].
    pub fn outbox(&mut self) -> &mut Outbox {
        &mut self.core.outbox
    }

    /// The storage engine, for the driver.
    pub fn engine(&mut self) -> &mut Engine<D> {
        self.execution.engine_mut()
    }

    /// The queues to other cores, for the driver.
    pub fn mesh(&mut self) -> &mut Mesh {
        &mut self.routing.mesh
    }
}
