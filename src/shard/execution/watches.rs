//! The keys of this core that clients of this node WATCH. An absent key has no version to compare, so it gets a
//! generation, which changes whenever the key may have existed (rule X1).
//!
//! A standalone core sees every write. In a cluster, a key that was created and removed leaves a tombstone or an expired
//! value for at least 7 s after the write's acknowledgement (rules X2 and X3). So the core reads the key from a majority at
//! shorter intervals, and looks for new dots. Where such a version may be gone unseen, the generation changes too: after a
//! gap between two reads, a FLUSHALL, an eviction of recent writes, or the return of a member that may have taken writes
//! without a majority. A return counts only once the generation is older than a gap, since no such write is purged sooner.
//! A read may still miss it.
//!
//! The client's core retains a key before its WATCH runs, and releases it when the transaction has ended. The entry counts
//! against that core's memory for transactions.
//!
//! Invariant: if an absent key has the same generation twice, no write that a majority has stored and acknowledged between
//! the two has created it.

use std::collections::BTreeSet;
use std::sync::Arc;

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::control_plane::membership::Stamp;
use annulus_engine::{Key, Limits};
use annulus_object::{Clock, Context, Dot, KeyMap};

use super::owned_key::OwnedKey;
use crate::commands::read_object::ReadObject;
use crate::shard::core::Core;
use crate::{bugs, limits};

/// The interval between two reads of an absent key.
const REREAD_US: u64 = 2_000_000;
/// The longest time from the start of a read to the end of the next. The rest of a dead version's lifetime allows 3 s for
/// its write (rule X3), and 1 s for clock skew.
pub(super) const GAP_US: u64 = (Limits::PRODUCTION.passed_after_ms - 4_000) * 1000;
/// A new dot is at most this much behind the cluster's time, however slow its node's clock is.
const DOT_LAG_MS: u64 = Limits::PRODUCTION.hint_age_ms;
/// The most rereads of a core in flight.
const REREADS_MAX: usize = 128;

/// Whether a flush marker or an eviction horizon may have removed a write that was made after this time.
pub(super) fn may_cover_writes_since(horizon: Clock, unix_ms: u64) -> bool {
    horizon != Clock::ZERO && horizon.unix_ms() + DOT_LAG_MS >= unix_ms
}

/// The time of a read, and the events that had removed versions without a trace by its end.
#[derive(Debug, Clone)]
pub(super) struct ReadPoint {
    began_us: u64,
    began_unix_ms: u64,
    /// The same by the uncorrected wall clock.
    began_wall_ms: u64,
    /// The newest FLUSHALL request, and the decided flush marker.
    flush: (Option<Stamp>, Clock),
    /// A flush marker below which some member may still write.
    unheard_flush: Option<Clock>,
    eviction_horizon: Clock,
    unreachable: Arc<[NodeId]>,
}

impl ReadPoint {
    /// Describes a read that ends now. The eviction horizon is that of the key's partition.
    pub(super) fn new(core: &Core, eviction_horizon: Clock, began_us: u64) -> Self {
        let view = &core.cluster.view;
        let took_ms = (core.now_us() - began_us) / 1000;
        Self {
            began_us,
            began_unix_ms: core.now.unix_ms.saturating_sub(took_ms),
            began_wall_ms: core.wall_ms.saturating_sub(took_ms),
            flush: (view.question, view.dead),
            unheard_flush: view.unheard_flush,
            eviction_horizon,
            unreachable: Arc::clone(&view.unreachable),
        }
    }

    /// Whether a version that this read has missed may be purged by now. The steady clock stops while a machine is suspended.
    fn is_too_old(&self, core: &Core) -> bool {
        let wall_us = core.wall_ms.saturating_sub(self.began_wall_ms).saturating_mul(1000);
        (core.now_us() - self.began_us).max(wall_us) > GAP_US && !mutated(Mutation::WatchIgnoresGap)
    }

    /// Whether such a version may have been flushed or evicted before the `next` read.
    fn may_lose_version(&self, next: &Self) -> bool {
        let is_recent = |horizon: Clock| may_cover_writes_since(horizon, self.began_unix_ms);
        let is_flushed = next.flush != self.flush || self.unheard_flush.is_some_and(is_recent);
        let is_evicted = next.eviction_horizon != self.eviction_horizon && is_recent(next.eviction_horizon);
        (is_flushed || is_evicted) && !mutated(Mutation::WatchIgnoresHorizons)
    }

    /// Whether a member has returned by the `next` read. The writes that it took meanwhile may be purged already.
    fn has_member_returned(&self, next: &Self) -> bool {
        let has_returned = |node| !next.unreachable.contains(node);
        self.unreachable != next.unreachable
            && self.unreachable.iter().any(has_returned)
            && !mutated(Mutation::WatchIgnoresReturn)
    }
}

/// The evidence that a key of a cluster has been absent throughout its generation.
#[derive(Debug)]
struct Absence {
    /// It covers the dead versions from before the generation.
    seen: Context,
    first_read: ReadPoint,
    last_read: ReadPoint,
    has_member_returned: bool,
    reread_at_us: u64,
}

#[derive(Debug)]
struct WatchedKey {
    key: OwnedKey,
    watchers: usize,
    generation: u32,
    absence: Option<Box<Absence>>,
}

/// The watched keys of a core, by their hashes.
#[derive(Debug)]
pub(in crate::shard) struct Watches {
    keys: KeyMap<WatchedKey>,
    /// The time of the next reread, for each key with an [`Absence`].
    schedule: BTreeSet<(u64, u128)>,
    rereads_in_flight: usize,
    pub(in crate::shard) rereads_max: usize,
}

impl Default for Watches {
    fn default() -> Self {
        Self { keys: KeyMap::default(), schedule: BTreeSet::new(), rereads_in_flight: 0, rereads_max: REREADS_MAX }
    }
}

impl Watches {
    pub(in crate::shard) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub(in crate::shard) fn retain(&mut self, key: &Key<'_>) {
        let new = || WatchedKey { key: OwnedKey::of(key), watchers: 0, generation: 0, absence: None };
        self.keys.entry(key.hash).or_insert_with(new).watchers += 1;
    }

    pub(in crate::shard) fn release(&mut self, hash: u128) {
        let watched = self.keys.get_mut(&hash).expect("a key is retained before it is released");
        watched.watchers -= 1;
        if watched.watchers == 0 {
            self.end_generation(hash);
            self.keys.remove(&hash);
        }
        if self.keys.is_empty() {
            self.keys.shrink_to_fit();
        }
    }

    pub(super) fn generation(&self, hash: u128) -> u32 {
        if mutated(Mutation::WatchComparesLiveVersions) {
            return 0;
        }
        self.keys.get(&hash).map_or(0, |watched| watched.generation)
    }

    fn absence(&mut self, hash: u128) -> Option<&mut Absence> {
        self.keys.get_mut(&hash)?.absence.as_deref_mut()
    }

    fn end_generation(&mut self, hash: u128) {
        let Some(watched) = self.keys.get_mut(&hash) else { return };
        watched.generation = watched.generation.wrapping_add(1);
        if let Some(absence) = watched.absence.take() {
            self.schedule.remove(&(absence.reread_at_us, hash));
        }
    }

    /// Observes a write that this core stores. In a cluster it may be an old one, so there only reads decide.
    pub(super) fn on_write(&mut self, hash: u128) {
        if self.absence(hash).is_none() {
            self.end_generation(hash);
        }
    }

    /// Observes the read of a round that reports or checks its key's version.
    pub(super) fn on_read(&mut self, core: &Core, hash: u128, object: &ReadObject<'_>, read: ReadPoint) {
        self.compare(core, hash, object, read.clone());
        let Some(watched) = self.keys.get_mut(&hash) else { return };
        if watched.absence.is_none() && object.visible().is_none() {
            let reread_at_us = read.began_us + REREAD_US;
            watched.absence = Some(Box::new(Absence {
                seen: object.context(),
                first_read: read.clone(),
                last_read: read,
                has_member_returned: false,
                reread_at_us,
            }));
            self.schedule.insert((reread_at_us, hash));
        }
    }

    /// That round has written the state that it has read again, under a new dot (rule S18).
    pub(super) fn on_rewrite(&mut self, hash: u128, dot: Dot) {
        if let Some(absence) = self.absence(hash) {
            absence.seen.insert(dot);
        }
    }

    pub(super) fn on_reread(&mut self, core: &Core, hash: u128, object: &ReadObject<'_>, read: ReadPoint) {
        self.rereads_in_flight -= 1;
        if self.absence(hash).is_some_and(|absence| absence.last_read.began_us < read.began_us) {
            self.compare(core, hash, object, read);
        }
    }

    pub(super) fn on_reread_failed(&mut self) {
        self.rereads_in_flight -= 1;
    }

    /// Ends a key's generation, unless a read proves that the key has stayed absent.
    fn compare(&mut self, core: &Core, hash: u128, object: &ReadObject<'_>, read: ReadPoint) {
        if let Some(absence) = self.absence(hash) {
            absence.has_member_returned |= absence.last_read.has_member_returned(&read);
        }
        let continues = |absence: &&mut Absence| {
            object.visible().is_none()
                && object.is_covered_by(&absence.seen)
                && !absence.last_read.is_too_old(core)
                && !absence.last_read.may_lose_version(&read)
                && !(absence.has_member_returned && absence.first_read.is_too_old(core))
        };
        match self.absence(hash).filter(continues) {
            Some(absence) => absence.last_read = read,
            None => self.end_generation(hash),
        }
    }

    /// Whether a tick has left rereads that were due. They cannot wait for further ticks: those would reach only some ten
    /// thousand keys within a gap.
    #[inline]
    pub(in crate::shard) fn is_behind(&self, core: &Core) -> bool {
        let is_late = |(due_us, _): &(u64, u128)| due_us + (limits::TICK.as_micros() as u64) < core.now_us();
        self.schedule.first().is_some_and(is_late) && !bugs::REREADS_WAIT_FOR_TICK.is_on()
    }

    /// Takes the next key whose reread is due.
    pub(super) fn next_reread(&mut self, core: &Core) -> Option<OwnedKey> {
        while self.rereads_in_flight < self.rereads_max && self.schedule.first()?.0 <= core.now_us() {
            let (_, hash) = self.schedule.pop_first()?;
            let absence = self.absence(hash).expect("only absent keys are scheduled");
            if absence.last_read.is_too_old(core) {
                self.end_generation(hash);
                continue;
            }
            let reread_at_us = core.now_us() + REREAD_US;
            absence.reread_at_us = reread_at_us;
            self.schedule.insert((reread_at_us, hash));
            self.rereads_in_flight += 1;
            return Some(self.keys[&hash].key.clone());
        }
        None
    }
}
