//! Deletes the values that a FLUSHALL has removed although they were rewritten during it.
//!
//! An INCR or EXPIRE that runs during a FLUSHALL gives an old value a dot above the flush marker, so the engine keeps
//! it. Commands do not see it, because they compare the marker with the value's birth (`read_object::without_flushed`). But
//! DBSIZE and SCAN would count it, and it would take space for ever. So while a FLUSHALL is in progress, each replica
//! records the keys that it stores such values for, and afterwards deletes them in CASPaxos rounds.
//!
//! The same holds for the pages and anchors that a checkpoint writes meanwhile (rule P7). No later write would remove one
//! that a purge has missed. So every replica purges those that it stores, however late they arrive.

use std::collections::BTreeMap;

use annulus_cluster::control_plane::membership::Stamp;
use annulus_cluster::placement::route::Routes;
use annulus_engine::Key;
use annulus_object::mutation::{Mutation, mutated};
use annulus_object::value::tree::InternalName;
use annulus_object::{Clock, ObjectView};

use super::owned_key::OwnedKey;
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

/// A key whose value is older than its version.
#[derive(Debug)]
struct Rewritten {
    name: Box<[u8]>,
    partition: u16,
    birth: Clock,
}

/// The pause of a member's transactions, from the proposal of a FLUSHALL until it is withdrawn, or all cores of this node
/// have carried it out (rule TX20).
#[derive(Debug, Default)]
pub(super) struct FlushPause {
    /// The newest proposal, and the latest end of its pause.
    proposal: Option<Stamp>,
    until_us: Option<u64>,
}

impl FlushPause {
    /// Whether transactions are paused now; `None` if they were not paused before either.
    pub(super) fn update(&mut self, core: &Core) -> Option<bool> {
        let view = &core.cluster.view;
        let is_new = std::mem::replace(&mut self.proposal, view.question) != view.question;
        if is_new && !core.cluster.is_standalone() && !mutated(Mutation::TransactionsDuringFlush) {
            self.until_us = Some(core.now_us() + limits::FLUSH_PAUSE_US);
        }
        let is_paused =
            core.now_us() < self.until_us? && (view.has_open_flush || core.node.flushes.of_node().gone < view.dead);
        if !is_paused {
            self.until_us = None;
        }
        Some(is_paused)
    }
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

    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.watches_to == Clock::ZERO && self.keys.is_empty()
    }

    /// Starts recording rewrites, because a FLUSHALL has begun.
    pub(super) fn on_flush_begun(&mut self, core: &Core) {
        self.watches_to = Clock::MAX;
        self.since_us = core.now_us();
    }

    /// Takes the marker of a FLUSHALL. Returns whether it is new.
    pub(super) fn on_marker(&mut self, core: &Core, marker: Clock) -> bool {
        if marker <= self.flushed_to {
            return false;
        }
        let is_newest = core.cluster.view.question.is_none_or(|proposal| proposal.clock <= marker);
        self.watches_to = if is_newest { marker } else { Clock::MAX };
        self.flushed_to = marker;
        self.since_us = core.now_us();
        true
    }

    /// Whether the reply of FLUSHALL still waits, while so many purges are in flight.
    pub(super) fn delays_reply(&self, core: &Core, in_flight: usize) -> bool {
        (!self.keys.is_empty() || in_flight > 0) && core.now_us() < self.since_us + WAIT_US
    }

    /// Takes the next key that this core has to purge. The recording stops when the FLUSHALL is long over or has failed.
    pub(super) fn next_key(&mut self, core: &Core) -> Option<OwnedKey> {
        let is_over = core.now_us() >= self.since_us + WATCH_US;
        if self.watches_to == Clock::MAX && !is_over {
            return None;
        }
        while let Some((hash, noted)) = self.keys.pop_first() {
            self.bytes -= ENTRY_BYTES + noted.name.len();
            // One replica is enough for a key. All have taken part in the FLUSHALL.
            let view = &core.cluster.view;
            let is_first = view.routes.owners(noted.partition).first() == Some(&view.own);
            if noted.birth <= self.flushed_to && (is_first || is_internal(&noted.name)) {
                return Some(OwnedKey::of(&Key { bytes: &noted.name, partition: noted.partition, hash }));
            }
        }
        if is_over {
            self.watches_to = Clock::ZERO;
        }
        None
    }
}
