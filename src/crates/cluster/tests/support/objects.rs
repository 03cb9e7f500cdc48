//! The objects of a map-based test store, and the lookups that the scripted store and the simulator's have in common.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use annulus_cluster::base::ids::{Home, NodeId, PartitionId, StoreToken};
use annulus_cluster::data_plane::store::{Targets, Versions};
use annulus_object::{Object, Version};

use super::trees::TOLD;

/// Sorted by the key's hash first, so that all of a node's entries for a key are adjacent.
pub(crate) type Place = (u128, Home);
pub(crate) type Objects = BTreeMap<Place, Kept>;

#[derive(Debug, Clone, Default)]
pub(crate) struct Kept {
    pub key: Vec<u8>,
    pub object: Object,
}

/// A write that is not durable yet.
#[derive(Debug, Clone)]
pub(crate) struct Write {
    pub token: StoreToken,
    pub place: Place,
    pub kept: Kept,
}

/// All homes of a range of hashes.
pub(crate) fn places(hashes: RangeInclusive<u128>) -> RangeInclusive<Place> {
    let last_home = Home::Hinted { partition: PartitionId::MAX, target: NodeId::new((1 << 48) - 1) };
    (*hashes.start(), Home::Owned(0))..=(*hashes.end(), last_home)
}

/// Finds the entry of a key that is known only by a truncated hash.
pub(crate) fn find(objects: &Objects, (hash, home): Place) -> Place {
    let mut candidates = objects.range(places(hash & TOLD..=hash | !TOLD)).map(|(place, _)| *place);
    candidates.find(|place| place.1 == home).unwrap_or((hash, home))
}

pub(crate) fn versions_of(object: &Object) -> Versions {
    let siblings = object.siblings().iter().map(|sibling| Version::of(&sibling.borrowed()));
    Versions { siblings: siblings.collect(), context: object.context().clone() }
}

/// The nodes for which there is a hint of a key, ascending.
pub(crate) fn hinted_for(objects: &Objects, hash: u128) -> Targets {
    let targets = objects.range(places(hash..=hash)).filter_map(|(place, _)| match place.1 {
        Home::Hinted { target, .. } => Some(target),
        Home::Owned(_) => None,
    });
    let mut targets: Targets = targets.collect();
    targets.sort_unstable();
    targets
}

/// See [`annulus_cluster::data_plane::store::Store::visit_versions`].
pub(crate) fn visit_versions(
    objects: &Objects,
    partition: PartitionId,
    hashes: RangeInclusive<u64>,
    max: usize,
    visit: &mut dyn FnMut(u128, &Versions),
) -> Option<u64> {
    let whole_hashes = u128::from(*hashes.start()) << 64..=u128::from(*hashes.end()) << 64 | u128::from(u64::MAX);
    let in_range = objects.range(places(whole_hashes));
    let owned = in_range.filter(|(place, kept)| place.1 == Home::Owned(partition) && !kept.object.is_empty());
    let mut last = None;
    for (visited, ((hash, _), kept)) in owned.enumerate() {
        let high = (hash >> 64) as u64;
        if visited >= max && last != Some(high) {
            return Some(high);
        }
        last = Some(high);
        visit(hash & TOLD, &versions_of(&kept.object));
    }
    None
}
