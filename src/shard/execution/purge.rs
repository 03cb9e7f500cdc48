//! Deletes the values that a FLUSHALL has removed although they were rewritten during it.
//!
//! An INCR or EXPIRE that runs during a FLUSHALL gives an old value a dot above the flush marker, so the engine keeps
//! it. Commands do not see it, because they compare the marker with the value's birth (`object::without_flushed`). But
//! DBSIZE and SCAN would count it, and it would take space for ever. So while a FLUSHALL is in progress, each replica
//! records the keys that it stores such values for, and afterwards deletes them in CASPaxos rounds.
//!
//! The same holds for the pages and anchors that a checkpoint writes meanwhile (rule P7). No later write would remove one
//! that a purge has missed. So every replica purges those that it stores, however late they arrive.

use std::collections::BTreeMap;

use annulus_cluster::control_plane::membership::Stamp;
use annulus_cluster::data_plane::event::Event;
use annulus_cluster::placement::route::Routes;
use annulus_engine::{Disk, Key};
use annulus_object::mutation::{Mutation, mutated};
use annulus_object::value::tree::InternalName;
use annulus_object::{Clock, ObjectView};

use super::Execution;
use super::task::Job;
use crate::limits;
use crate::shard::core::Core;

/// How long rewrites are recorded after a FLUSHALL is announced: longer than the FLUSHALL or a write can be in flight.
const WATCH_US: u64 = 10_000_000;
/// How long a FLUSHALL's reply waits for the purge. After that the purge continues in the background.
const WAIT_US: u64 = 2_000_000;
/// Maximum bytes of recorded keys per core. Further values stay hidden until their key is written again.
const NOTED_BYTES_MAX: usize = 32 << 20;
/// Bytes that a recorded key takes in addition to its name.
const ENTRY_BYTES: usize = 96;
/// Maximum number of purges in flight per core.
const IN_FLIGHT_MAX: usize = 512;

/// A key whose value is older than its version.
#[derive(Debug)]
struct Rewritten {
    name: Box<[u8]>,
    partition: u16,
    birth: Clock,
}

/// The keys that were rewritten during a FLUSHALL and await their purge.
#[derive(Debug, Default)]
pub(super) struct Purge {
    /// Values born up to this clock are recorded: all values while the flush marker is undecided.
    watches_to: Clock,
    /// The flush marker.
    flushed_to: Clock,
    /// When `watches_to` or `flushed_to` last changed.
    since_us: u64,
    /// By the key's hash.
    keys: BTreeMap<u128, Rewritten>,
    bytes: usize,
    /// The newest proposal of a FLUSHALL, and the latest end of the pause of transactions for it.
    proposal: Option<Stamp>,
    paused_until_us: Option<u64>,
}

/// Whether a name is that of a page or an anchor.
#[inline]
fn is_internal(name: &[u8]) -> bool {
    InternalName::parse(name).is_some()
}

impl Purge {
    /// Observes an object that this core stores as a replica.
    #[inline]
    pub(super) fn on_store(&mut self, key: &Key<'_>, object: &[u8]) {
        if self.watches_to != Clock::ZERO || self.flushed_to != Clock::ZERO && is_internal(key.bytes) {
            self.note(key, object);
        }
    }

    fn note(&mut self, key: &Key<'_>, object: &[u8]) {
        let siblings = ObjectView::checked_before(object).siblings();
        let births = siblings.filter(|it| it.value.is_some() || !is_internal(key.bytes)).filter_map(|it| it.value_dot);
        let newest = self.watches_to.max(self.flushed_to);
        let Some(birth) = births.map(|birth| birth.clock).min().filter(|birth| *birth <= newest) else { return };
        if self.bytes < NOTED_BYTES_MAX {
            let noted = self.keys.entry(key.hash).or_insert_with(|| {
                self.bytes += ENTRY_BYTES + key.bytes.len();
                Rewritten { name: key.bytes.into(), partition: key.partition, birth }
            });
            noted.birth = noted.birth.min(birth);
        }
    }
}

impl<D: Disk> Execution<D> {
    /// Pauses a member's transactions from the proposal of a FLUSHALL until it is withdrawn, or all cores of this node
    /// have carried it out (rule TX20). Returns whether the acknowledgement has to wait for a batch.
    pub(in crate::shard) fn pause_for_flush(&mut self, core: &Core) -> bool {
        let (purge, view) = (&mut self.observers.purge, &core.cluster.view);
        let is_new = std::mem::replace(&mut purge.proposal, view.question) != view.question;
        if is_new && !core.cluster.is_standalone() && !mutated(Mutation::TransactionsDuringFlush) {
            purge.paused_until_us = Some(core.now_us() + limits::FLUSH_PAUSE_US);
        }
        let Some(until_us) = purge.paused_until_us else { return false };
        let is_paused =
            core.now_us() < until_us && (view.has_open_flush || core.node.flushes.of_node().gone < view.dead);
        purge.paused_until_us = is_paused.then_some(until_us);
        self.transactions.pause(is_paused);
        is_paused && self.transactions.has_batches()
    }

    /// Starts recording rewrites, because a FLUSHALL has begun.
    pub(in crate::shard) fn on_flush_begun(&mut self, core: &Core) {
        (self.observers.purge.watches_to, self.observers.purge.since_us) = (Clock::MAX, core.now_us());
    }

    /// Whether this core has a key of a database other than 0, or has issued a ballot for one.
    pub(in crate::shard) fn has_databases(&mut self) -> bool {
        self.store.has_databases() || self.replication.shard().has_round_in_other_database()
    }

    /// Removes all values that were born up to a flush marker. Returns whether that is done; call it again until then.
    pub(in crate::shard) fn flush_to(&mut self, core: &Core, marker: Clock) -> bool {
        if marker > self.observers.purge.flushed_to {
            let was_full = self.engine().fullness().is_some();
            self.engine_mut().flush_to(marker);
            if was_full {
                // The tick reports the new room, so that the client's next write is not refused.
                self.tell(core, Event::Tick);
            }
            let is_newest = core.cluster.view.question.is_none_or(|proposal| proposal.clock <= marker);
            let watches_to = if is_newest { marker } else { Clock::MAX };
            (self.observers.purge.watches_to, self.observers.purge.flushed_to, self.observers.purge.since_us) =
                (watches_to, marker, core.now_us());
        }
        self.continue_purge(core);
        let is_done = self.observers.purge.keys.is_empty() && self.tasks.purges == 0;
        is_done || core.now_us() >= self.observers.purge.since_us + WAIT_US
    }

    /// Begins the next purges, and stops recording keys when the FLUSHALL is long over or has failed.
    #[inline]
    pub(super) fn continue_purge(&mut self, core: &Core) {
        if self.observers.purge.watches_to == Clock::ZERO && self.observers.purge.keys.is_empty() {
            return;
        }
        let (is_decided, is_over) =
            (self.observers.purge.watches_to != Clock::MAX, core.now_us() >= self.observers.purge.since_us + WATCH_US);
        while (is_decided || is_over) && self.tasks.purges < IN_FLIGHT_MAX {
            let Some((hash, noted)) = self.observers.purge.keys.pop_first() else { break };
            self.observers.purge.bytes -= ENTRY_BYTES + noted.name.len();
            // One replica is enough for a key. All have taken part in the FLUSHALL.
            let view = &core.cluster.view;
            let is_first = view.routes.owners(noted.partition).first() == Some(&view.own);
            if noted.birth <= self.observers.purge.flushed_to && (is_first || is_internal(&noted.name)) {
                self.propose_job(core, Key { bytes: &noted.name, partition: noted.partition, hash }, Job::Purge);
            }
        }
        if is_over && self.observers.purge.keys.is_empty() {
            self.observers.purge.watches_to = Clock::ZERO;
        }
    }
}
