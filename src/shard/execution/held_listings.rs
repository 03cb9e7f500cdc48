//! The listings that read one replica, and wait for the outcomes of its intents: see `stored_intents`.

use std::collections::{BTreeSet, VecDeque};

use annulus_cluster::data_plane::effect::Failure;
use annulus_engine::Key;
use annulus_object::Database;
use annulus_object::value::transaction::BatchId;

use super::request::{Parked, ReplyTo, Request};
use crate::commands::consistency::{Consistency, Count};
use crate::commands::range;
use crate::commands::table::Route;
use crate::node::view::coverage::PartitionSet;
use crate::shard::core::Core;

/// Bytes of the held listings, from which on further ones are refused.
const HELD_BYTES_MAX: usize = 16 << 20;
const KEPT_CAPACITY: usize = 1024;

/// A listing that waits for the outcomes of some batches.
#[derive(Debug)]
struct HeldListing {
    command: Parked,
    batches: Box<[BatchId]>,
    deadline_us: u64,
}

impl HeldListing {
    fn bytes(&self) -> usize {
        size_of::<Self>() - size_of::<Parked>() + self.command.bytes() + size_of_val(&*self.batches)
    }
}

#[derive(Debug, Default)]
pub(super) struct HeldListings {
    held: VecDeque<HeldListing>,
    bytes: usize,
    /// The batches for which the next listing has waited already, ascending.
    awaited: Option<Box<[BatchId]>>,
}

impl HeldListings {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn hold(
        &mut self,
        core: &Core,
        request: &Request<'_>,
        to: ReplyTo,
        batches: BTreeSet<BatchId>,
    ) -> Result<(), Failure> {
        if self.bytes >= HELD_BYTES_MAX {
            return Err(Failure::Busy);
        }
        // It must reply within its sender's timeout.
        let deadline_us = core.now_us() + core.timeout_us() * 3 / 4;
        let listing = HeldListing { command: request.park(to), batches: batches.into_iter().collect(), deadline_us };
        self.bytes += listing.bytes();
        self.held.push_back(listing);
        Ok(())
    }

    /// Takes the first listing if its wait is over. The caller runs it at once.
    pub(super) fn resume(&mut self, core: &Core, is_awaited: impl Fn(BatchId) -> bool) -> Option<Parked> {
        self.held.shrink_to(KEPT_CAPACITY.max(4 * self.held.len()));
        let is_over = |first: &mut HeldListing| {
            core.now_us() >= first.deadline_us || !first.batches.iter().copied().any(is_awaited)
        };
        let listing = self.held.pop_front_if(is_over)?;
        self.bytes -= listing.bytes();
        self.awaited = Some(listing.batches);
        Some(listing.command)
    }

    /// If this listing was just resumed, returns the test whether it has waited for an intent, and cannot do without it.
    pub(super) fn take_resumed(
        &mut self,
        core: &Core,
        request: &Request<'_>,
    ) -> Option<impl Fn(&Key<'_>, BatchId) -> bool> {
        let batches = self.awaited.take()?;
        let is_listed = key_filter(core, request);
        Some(move |key: &Key<'_>, batch| {
            batches.binary_search(&batch).is_ok()
                && is_listed(key)
                && !may_be_stale(core, request.asker.consistency, key)
        })
    }
}

/// Selects the keys on which a core's part of a listing depends.
fn key_filter(core: &Core, request: &Request<'_>) -> impl Fn(&Key<'_>) -> bool + use<> {
    let (partitions, range) = match request.row.route {
        Route::Slot => (None, None),
        Route::Range => {
            let part = range::parse_part(request.database, request.args).ok();
            part.map(|(options, partitions)| (partitions, options.range)).unzip()
        }
        _ => (PartitionSet::of_part(request.args.get(1).copied(), core.cluster.coverage.as_ref()), None),
    };
    let database = request.database;
    let of_slot = (request.row.route == Route::Slot).then_some(request.partition);
    move |key| {
        let (of, name) = Database::split(key.bytes);
        of == database
            && of_slot.is_none_or(|partition| partition == key.partition)
            && partitions.as_ref().is_none_or(|partitions| partitions.contains(key.partition))
            && range.as_ref().is_none_or(|range| range.contains(name))
    }
}

/// Whether a read of a key needs no majority: by its R, or because the key is served on a node that is cut off.
fn may_be_stale(core: &Core, consistency: Consistency, key: &Key<'_>) -> bool {
    let policy = core.cluster.keyspaces.policy(key.bytes);
    let quorum = core.quorum(consistency, policy);
    let majority = quorum.n - quorum.n / 2;
    quorum.pr < majority
        && (quorum.r < majority || core.cluster.serves_cut_off(policy) && consistency.said(Count::R).is_none())
}
