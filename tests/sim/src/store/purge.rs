//! The plain store's tombstone GC and hint watermark.
//!
//! Invariant: a reported hint watermark is durable at once and survives restarts.

use annulus_cluster::base::ids::{Home, PartitionId};
use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::data_plane::store::Store;
use annulus_object::{Actor, Clock, Object, Sibling};

use super::{HINT_AGE_MS, Place, PlainStore};

/// Whether a version can be purged: it is at or below the GC horizon, and is a tombstone or has expired everywhere.
fn is_settled(sibling: &Sibling, floor: Clock, passed_ms: u64) -> bool {
    let has_expired = (1..=passed_ms).contains(&sibling.expires_at_ms);
    sibling.dot.clock <= floor && (sibling.value.is_none() || has_expired)
}

/// Whether an object last written at or below the GC horizon has context entries for superseded versions. The
/// engine may prune later: it also waits for the clock of a sibling that has expired.
fn is_long(object: &Object, floor: Clock) -> bool {
    let is_here = |actor: Actor| object.siblings().iter().any(|sibling| sibling.dot.actor == actor);
    object.latest().is_some_and(|latest| latest.dot.clock <= floor)
        && !object.context().entries().iter().all(|(actor, _)| is_here(*actor))
}

impl PlainStore {
    /// The keys of a partition that have a version to purge.
    pub(super) fn settled(&self, partition: PartitionId, floor: Clock) -> Vec<Place> {
        let is_any =
            |object: &Object| object.siblings().iter().any(|sibling| is_settled(sibling, floor, self.passed_ms));
        let owned = self.visible.iter().filter(|(place, _)| place.1 == Home::Owned(partition));
        owned.filter(|(_, kept)| is_any(&kept.object)).map(|(place, _)| *place).collect()
    }

    pub(super) fn settle_key(&mut self, place: Place, floor: Clock) {
        let passed_ms = self.passed_ms;
        self.drop_from(place, |sibling| is_settled(sibling, floor, passed_ms));
    }

    /// The keys of a partition whose contexts can be pruned: see `is_long`.
    pub(super) fn long(&self, partition: PartitionId, floor: Clock) -> Vec<Place> {
        let owned = self.visible.iter().filter(|(place, _)| place.1 == Home::Owned(partition));
        owned.filter(|(_, kept)| is_long(&kept.object, floor)).map(|(place, _)| *place).collect()
    }

    /// Prunes superseded versions from the contexts of those keys.
    pub(super) fn forget_replaced(&mut self, partition: PartitionId, floor: Clock) {
        self.long(partition, floor).into_iter().for_each(|place| self.shorten(place, floor));
    }

    /// Prunes one key's context, if the partition's GC horizon has passed the key.
    pub(super) fn forget_if_settled(&mut self, place: Place) {
        if let Home::Owned(partition) = place.1 {
            self.shorten(place, self.floor(partition));
        }
    }

    /// Prunes a context in memory and on disk.
    fn shorten(&mut self, place: Place, floor: Clock) {
        let visible = self.visible.get_mut(&place).filter(|kept| is_long(&kept.object, floor));
        let Some(visible) = visible else { return };
        visible.object.forget_replaced();
        let durable = &mut self.disk.borrow_mut().objects;
        durable.get_mut(&place).into_iter().for_each(|kept| kept.object.forget_replaced());
    }

    /// Drops siblings of a key, in memory and on the disk.
    pub(super) fn drop_from(&mut self, place: Place, is_over: impl Fn(&Sibling) -> bool) {
        let drop_settled = |object: &mut Object| {
            object.drop_ended(&is_over);
            object.siblings().is_empty()
        };
        if self.visible.get_mut(&place).is_some_and(|kept| drop_settled(&mut kept.object)) {
            self.visible.remove(&place);
        }
        self.follow(place);
        self.forget_if_settled(place);
        let mut state = self.disk.borrow_mut();
        if state.objects.get_mut(&place).is_some_and(|stored| drop_settled(&mut stored.object)) {
            state.objects.remove(&place);
        }
    }

    pub(super) fn first_partition(&self) -> PartitionId {
        self.partition_from(0).unwrap_or_default()
    }

    pub(super) fn find_low(&mut self) -> Clock {
        self.clock.observe(Clock::from_unix_ms(self.now_ms, 0));
        let most = Clock::from_unix_ms(self.clock.last().unix_ms().saturating_sub(HINT_AGE_MS), 0);
        let hints = self.hints.iter().filter(|_| !mutated(Mutation::LowIgnoresHints));
        let places = hints.map(|(&(target, hash), &partition)| (hash, Home::Hinted { partition, target }));
        let firsts = places.filter_map(|place| self.visible.get(&place)?.object.siblings().first());
        let oldest = firsts.map(|first| first.dot.clock);
        let under_way = self.waiting.iter().chain(&self.writing).filter_map(|write| write.kept.object.latest());
        let oldest = oldest.chain(under_way.map(|latest| latest.dot.clock)).min();
        let below = oldest.map_or(Clock::MAX, |oldest| Clock::from_raw(oldest.raw() - 1).expect("no dot is at zero"));
        let mut low = most.min(below);
        let mut next = self.partition_from(0);
        let lows = &mut self.disk.borrow_mut().lows;
        while let Some(partition) = next {
            let told = lows.entry(partition).or_default();
            *told = low.max(*told);
            low = *told;
            next = partition.checked_add(1).and_then(|from| self.partition_from(from));
        }
        low
    }
}
