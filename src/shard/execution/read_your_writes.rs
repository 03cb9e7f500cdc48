//! Read-your-writes (Terry et al., "Session Guarantees for Weakly Consistent Replicated Data", 1994).
//!
//! A string needs only a value that is as new as the connection's last write. The writes of a *cart*, a key with `conflicts
//! merge`, add up instead, so a read's context has to cover each of them (rule O1). When a network partition begins or ends,
//! the nodes that answer may lack some. The core then repairs those nodes from its cache (rule O2):
//!
//! ```text
//! read ─┬─ it lacks a cached write ───────────────▶ send that object as a repair ─▶ read again
//!       ├─ it lacks a write of its connection ────▶ NOQUORUM
//!       └─ run the command
//! ```
//!
//! Invariant: a command sees a cached object only through a store. So FLUSHALL, the GC horizon and purge times apply to it, a
//! Paxos round folds only writes that a majority has, and the coordinator of a removal has the additions (rule D7).

use annulus_cluster::base::feature::Feature;
use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::data_plane::effect::Reach;
use annulus_cluster::placement::route::Routes;
use annulus_engine::{Disk, Engine};
use annulus_object::{Actor, ContextView, Dot, ObjectView};

use super::Execution;
use super::cart_cache::{CachedObject, CartCache};
use super::deferred::is_cart;
use super::own_writes::{CartWrite, OwnWrite, OwnWrites, Written, misses_own_write};
use super::paxos::Round;
use super::request::Target;
use crate::commands::read_object::ReadObject;
use crate::node::telemetry::metrics::Metric;
use crate::shard::core::Core;

/// The most repairs for one command. The reachable nodes may change between a repair and the next read.
const REPAIRS_MAX: u8 = 3;

impl OwnWrites {
    /// The connection's last write of a key, unless a FLUSHALL has removed it.
    #[inline]
    pub(super) fn last_unflushed(&self, core: &Core, client: u64, hash: u128) -> Option<OwnWrite> {
        self.last(client, hash).filter(|own| own.dot.clock > core.cluster.view.dead)
    }

    /// Records a connection's acknowledged write.
    #[inline]
    pub(super) fn note_with_cart(&mut self, core: &Core, carts: &CartCache, target: Target<'_>, written: Written<'_>) {
        self.note(target.options.client, target.key.hash, written.own);
        if is_cart(core, target.policy) {
            self.note_cart_write(core, carts, target.options.client, target.key.hash, written);
        }
    }

    /// Adds a write that `OwnWrites::note` has just recorded to those that the connection's reads have to cover.
    pub(super) fn note_cart_write(
        &mut self,
        core: &Core,
        carts: &CartCache,
        client: u64,
        hash: u128,
        written: Written<'_>,
    ) {
        // An older coordinator returns no object, so the check would refuse clients that it serves.
        if !core.cluster.view.routes.supports(Feature::WrittenObjects) || mutated(Mutation::NewerCartWriteSuffices) {
            return;
        }
        let OwnWrite { dot, absent_from_ms, .. } = written.own;
        let new = match carts.of(hash).find_map(|(_, cached)| cached.view().sibling(dot)) {
            // A concurrent delete may drop a rewrite, and leave no trace of it (rule S17).
            Some(sibling) if dot.actor != Actor::CLAIMS && sibling.copy_of().is_some() => return,
            Some(sibling) => CartWrite::new(dot, sibling.ends_at_ms),
            // No value is purged before it expires.
            None => CartWrite::new(dot, absent_from_ms),
        };
        let replaced = ContextView::check(written.context).expect("the protocol has checked it");
        let is_implied = |old: &CartWrite| {
            let precedes = old.dot.actor == dot.actor && old.dot <= dot && old.until_ms <= new.until_ms;
            precedes || replaced.covers(old.dot) || mutated(Mutation::OnlyLastCartWriteChecked)
        };
        self.add_cart_write(client, hash, new, |old| old.until_ms > core.now.unix_ms && !is_implied(old));
    }

    /// The connection's writes that the read of a cart lacks.
    fn missed_cart_writes<D: Disk>(
        &self,
        core: &Core,
        engine: &Engine<D>,
        target: Target<'_>,
        object: &ReadObject<'_>,
        reach: Reach,
    ) -> Vec<Dot> {
        let client = target.options.client;
        let hash = target.key.hash;
        let last = self.last(client, hash).filter(|own| misses_own_write(core, object, reach, *own));
        let dots = self.cart_writes(client, hash, core.now.unix_ms).chain(last.map(|own| own.dot));
        dots.filter(|dot| !object.covers(*dot) && is_traceable(core, engine, target.key.partition, *dot)).collect()
    }
}

impl CartCache {
    /// The write for which a read asks further nodes. A repair from the cache is faster than a wait for silent ones.
    #[inline]
    pub(super) fn awaited_write(
        &self,
        core: &Core,
        target: Target<'_>,
        own: OwnWrite,
        repairs: u8,
    ) -> Option<OwnWrite> {
        let can_repair = is_cart(core, target.policy) && repairs == 0 && self.covers(target.key.hash, own.dot);
        (!can_repair).then_some(own)
    }
}

/// Whether no FLUSHALL, GC horizon or eviction that this core knows may have removed all traces of a write.
fn is_traceable<D: Disk>(core: &Core, engine: &Engine<D>, partition: u16, dot: Dot) -> bool {
    dot.clock > core.cluster.view.dead.max(engine.floor(partition)).max(engine.eviction_horizon(partition))
}

impl<D: Disk> Execution<D> {
    /// Whether a command has to be refused because its key is a cart, and the read lacks a write of its connection.
    #[inline]
    pub(super) fn misses_cart_write(
        &self,
        core: &Core,
        target: Target<'_>,
        object: &ReadObject<'_>,
        reach: Reach,
    ) -> bool {
        is_cart(core, target.policy)
            && !self.own_writes.missed_cart_writes(core, self.engine(), target, object, reach).is_empty()
    }

    /// Sends the cached objects that the read of a cart lacks, also those of other connections: a client may have a pool.
    /// Returns true if the command should read again.
    pub(super) fn repair_cart(
        &mut self,
        core: &mut Core,
        target: Target<'_>,
        object: &ReadObject<'_>,
        reach: Reach,
        began_us: u64,
        repairs: u8,
    ) -> bool {
        if repairs >= REPAIRS_MAX || mutated(Mutation::CartNotRepaired) {
            return false;
        }
        let missed = self.own_writes.missed_cart_writes(core, self.engine(), target, object, reach);
        let is_lacking = |write: CartWrite| {
            let is_due =
                write.until_ms > core.now.unix_ms && is_traceable(core, self.engine(), target.key.partition, write.dot);
            is_due && !object.covers(write.dot)
        };
        let is_needed = |cached: &&CachedObject| {
            let view = cached.view();
            let mut writes = view.siblings().map(|sibling| CartWrite::new(sibling.dot, sibling.ends_at_ms));
            missed.iter().any(|dot| view.context().covers(*dot))
                || repairs == 0 && cached.written_us < began_us && writes.any(is_lacking)
        };
        let needed = self.cart_cache.of(target.key.hash).map(|(_, cached)| cached).filter(is_needed);
        let needed: Vec<Vec<u8>> = needed.map(|cached| cached.view().bytes().to_vec()).collect();
        for bytes in &needed {
            core.counts.add(Metric::CartRepairs, 1);
            self.repair(core, &target.key, ObjectView::checked_before(bytes));
        }
        !needed.is_empty()
    }

    /// The same for the read of a round. Returns the round unless it begins again.
    #[inline]
    pub(super) fn repair_before_round(
        &mut self,
        core: &mut Core,
        mut round: Round,
        object: &ReadObject<'_>,
        reach: Reach,
        began_us: u64,
    ) -> Option<Round> {
        let may_repair = is_cart(core, round.target().policy) && !round.is_in_doubt();
        if !may_repair || !self.repair_cart(core, round.target(), object, reach, began_us, round.tasks[0].repairs) {
            return Some(round);
        }
        round.tasks[0].repairs += 1;
        self.release(core, &round);
        self.tasks.of(round.hash).reset_deadline(core);
        self.tasks.retry(round.hash, round.tasks);
        None
    }
}
