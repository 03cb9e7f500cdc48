//! This core's part of the replication protocol, and the effects that it has yet to carry out. `driver` runs it.

mod driver;

use std::collections::VecDeque;
use std::time::Duration;

use annulus_cluster::base::ids::{ClientToken, NodeId, Session, StoreToken};
use annulus_cluster::base::limits::Limits;
use annulus_cluster::data_plane::effect::Effects;
use annulus_cluster::data_plane::event::Now;
use annulus_cluster::shard::{Shard, Start};
use annulus_engine::{Disk, Engine};
use annulus_object::{Actor, Clock, Fullness};
use annulus_replica_store::LoadedBytes;

use super::suspects::SuspectReporter;
use crate::config::WhenCutOff;
use crate::limits;
use crate::node::Node;
use crate::node::view::clock_skews::NodeTime;
use crate::shard::core::Core;

/// Identifies this run of a core, so that peers can distinguish it from earlier runs.
#[derive(Debug, Clone, Copy)]
pub struct Life {
    /// A number that no core of the cluster had before.
    pub session: u64,
    /// The actor of an earlier run, if this run keeps assigning dots under it.
    pub earlier_actor: Option<Actor>,
}

impl Life {
    /// The protocol's start parameters. `object_bytes_max` is the size limit of this core's store, and of the others'.
    pub(super) fn start(self, node: &Node, object_bytes_max: usize) -> Start {
        let Self { session, earlier_actor } = self;
        let serves_cut_off = node.config.when_cut_off == WhenCutOff::Serve;
        let node = NodeId::new(node.node_id);
        let limits = Limits {
            object_bytes_max,
            serves_cut_off,
            // Waiting requests must leave capacity for requests that can be served now.
            waiting_max: limits::REPLICATED_COMMANDS_MAX / 4,
            waiting_bytes_max: limits::REPLICATED_VALUE_BYTES_MAX / 4,
            ..Limits::default()
        };
        Start { node, session: Session(session), earlier_actor, limits }
    }
}

/// The protocol state machine and its pending effects.
pub(in crate::shard) struct Replication {
    shard: Shard,
    /// Full buffers that precede `effects`, the oldest first. Their store part has been carried out.
    full: VecDeque<Effects>,
    effects: Effects,
    /// The number of effects whose store part has been carried out.
    carried: usize,
    /// The second effect buffer, kept for reuse.
    spare: Effects,
    loaded: LoadedBytes,
    /// The buffer of `Execution::read_if_free`.
    own_copy: Vec<u8>,
    /// Scratch.
    stored: Vec<StoreToken>,
    last_tick_us: u64,
    suspects: SuspectReporter,
}

impl Replication {
    pub(super) fn new(start: Start) -> Self {
        Self {
            shard: Shard::new(start).with_ordered_clients(),
            full: VecDeque::new(),
            effects: Effects::default(),
            carried: 0,
            spare: Effects::default(),
            loaded: LoadedBytes::default(),
            own_copy: Vec::new(),
            stored: Vec::new(),
            last_tick_us: 0,
            suspects: SuspectReporter::default(),
        }
    }

    /// The protocol.
    pub(super) fn shard(&self) -> &Shard {
        &self.shard
    }

    /// Gives the protocol's background work the share of time that the engine's admission controller allows.
    pub(super) fn follow_admission<D: Disk>(&mut self, engine: &Engine<D>) {
        let status = engine.admission();
        self.shard.set_background_share(if status.is_paused { 0 } else { status.share_per_mille });
    }

    /// The fullness of the quorum that has answered a prepare.
    pub(super) fn fullness_of_round(&mut self, prepare: ClientToken, hash: u128) -> Option<Fullness> {
        self.shard.fullness_of_round(prepare, hash)
    }

    /// The ballot that a prepare has won, if this node knows it.
    pub(super) fn ballot_of_round(&mut self, prepare: ClientToken, hash: u128) -> Option<Clock> {
        self.shard.ballot_of_round(prepare, hash)
    }

    /// Takes back the result of `Execution::read_if_free`.
    pub(super) fn reuse_buffer(&mut self, own_copy: Vec<u8>) {
        self.own_copy = own_copy;
    }

    /// Whether the protocol takes a new command.
    #[inline]
    pub(super) fn has_room(&self) -> bool {
        self.full.is_empty() && self.shard.has_room()
    }

    /// Whether all effects have been carried out.
    pub(super) fn is_carried_out(&self) -> bool {
        self.full.is_empty() && self.effects.list().is_empty()
    }

    /// Whether nothing is in flight, for clients or for other nodes.
    pub(super) fn is_idle(&self) -> bool {
        self.shard.in_flight() == (0, 0, 0) && self.is_carried_out()
    }

    pub(super) fn has_no_requests(&self) -> bool {
        let (requests, ..) = self.shard.in_flight();
        requests == 0
    }

    /// Takes the current effect buffer, and continues with an empty one.
    fn take_buffer(&mut self) -> Effects {
        assert_eq!(self.carried, self.effects.list().len(), "the store's part is carried out at once");
        assert!(self.spare.list().is_empty(), "the spare buffer was carried out whole");
        self.carried = 0;
        std::mem::replace(&mut self.effects, std::mem::take(&mut self.spare))
    }

    /// Prefetches the acceptor state of keys whose Paxos messages or rounds follow.
    pub(in crate::shard) fn prefetch_promises(&self, hashes: impl Iterator<Item = u128>) {
        self.shard.prefetch_promises(hashes);
    }

    #[cfg(feature = "testing")]
    pub(in crate::shard) fn limit_siblings(&mut self, siblings_max: usize) {
        self.shard.limit_siblings(siblings_max);
    }

    #[cfg(feature = "testing")]
    pub(in crate::shard) fn limit_large_reads(&mut self, window_bytes: usize, large_bytes: usize) {
        self.shard.limit_large_reads(window_bytes, large_bytes);
    }

    /// The large reads of other nodes: how many wait, and the bytes of those in flight.
    pub(in crate::shard) fn large_reads(&self) -> (usize, usize) {
        self.shard.large_reads()
    }

    /// Takes the reading of the machine's clocks with which an iteration begins, and returns the node's time.
    #[inline]
    pub(in crate::shard) fn read_clocks(&mut self, now: crate::shard::core::Now) -> u64 {
        self.shard.read_clocks(Now { unix_ms: now.unix_ms, steady_us: now.steady_ns / 1000 })
    }

    /// Publishes this core's measurements of the members' clocks, and its time, to the node.
    pub(in crate::shard) fn publish_clocks(&self, core: &Core) {
        let shard = &self.shard;
        let time = if shard.awaits_clocks() {
            NodeTime::Awaited
        } else if shard.is_time_confirmed() {
            NodeTime::Confirmed(core.protocol_now())
        } else {
            NodeTime::Unconfirmed
        };
        let error_ms = core.wall_ms.wrapping_sub(core.now.unix_ms).cast_signed();
        core.node.skews.publish(shard.clock_skews_ms(), time, error_ms);
    }

    /// How long the core may sleep, up to `most`, before a read or a prepare is due to be hedged.
    pub(in crate::shard) fn sleep_at_most(&self, core: &Core, most: Duration) -> Duration {
        let due_us = self.shard.next_due_us(core.now_us() + most.as_micros() as u64);
        due_us.map_or(most, |due_us| Duration::from_micros(due_us.saturating_sub(core.now_us())))
    }

    /// The peers that this core has put on probation.
    pub(in crate::shard) fn on_probation(&self) -> Vec<NodeId> {
        self.shard.on_probation().collect()
    }

    /// The typical round trip to other nodes, in microseconds.
    pub(in crate::shard) fn round_trip_us(&self) -> u64 {
        self.shard.round_trip_us()
    }
}
