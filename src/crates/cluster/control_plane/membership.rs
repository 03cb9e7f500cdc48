//! The membership map: the cluster's nodes, their announcements, and the settings that operators gave them. Membership
//! is explicit, as in Dynamo, section 4.8.1. The map is a state-based CRDT of last-writer-wins registers.
//!
//! The map defines the members and their roles. It is not the failure detector: a node that does not respond stays a
//! member. It does not choose replicas either; [`crate::placement`] does, from [`Membership::placed`].
//!
//! A forgotten node leaves a tombstone of a few bytes, or an absent node's old map would resurrect it. Beyond
//! [`FORGOTTEN_MAX`] tombstones the oldest is purged. So a forgotten node does not reappear, however long any node was
//! absent, unless that many others have been forgotten since. Its node id cannot be reused: its data counts as lost,
//! and a node that brings the data back must join under a new id.
//!
//! Invariant: merging is commutative, associative and idempotent as long as no tombstone is purged; there are at most
//! [`MEMBERS_MAX`] nodes and [`FORGOTTEN_MAX`] tombstones; only a node itself writes its announcement; maps with the
//! same digest are equal.

mod codec;
mod entry;
mod fields;
mod numbered;
mod restore;
mod ring_cores;
mod settings;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::hash::Hasher;

use annulus_object::Clock;
use siphasher::sip::SipHasher13;

use crate::base::ids::NodeId;
use crate::base::limits::{FORGOTTEN_MAX, MEMBERS_MAX};
use crate::base::mutation::{Mutation, mutated};
use crate::control_plane::flushall::Flush;
use crate::placement::Member;

pub use codec::{MapError, UnverifiedMembership};
pub use entry::{Entry, Register, Stamp};
pub use fields::{Announced, Endpoint, HOST_BYTES_MAX, ReplicaSummary, Role, WEIGHT_MAX, Weight, ZONE_BYTES_MAX, Zone};
pub use numbered::Setting;
pub(crate) use settings::SETTINGS_BYTES_MAX;
pub use settings::{SETTINGS_SINCE_VERSION, SettingChange, Settings};

/// "annulus: " and "members". Not a secret: the digest only distinguishes maps.
const DIGEST_KEY: (u64, u64) = (0x616e_6e75_6c75_733a, 0x6d65_6d62_6572_7300);

/// The map is full. Nothing was changed; an operator must forget nodes that are gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a cluster has at most {MEMBERS_MAX} nodes, removed ones included")]
pub struct TooManyMembers;

/// A map's digest: maps with the same digest are equal. Unlike a ring's fingerprint it covers every field.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MapDigest(pub u64);

/// The version and digest of one entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct EntryStamp {
    /// The largest raw clock of the entry's registers. A merge never decreases it.
    pub version: u64,
    /// The hash of the entry's content, which distinguishes entries of equal version.
    pub digest: u64,
}

impl EntryStamp {
    /// Whether an entry with this stamp may hold an update that one with stamp `known` lacks. If each lacks an update
    /// of the other, a merge in one direction makes their versions equal, and then each is news to the other.
    #[must_use]
    pub fn is_news_to(self, known: Option<EntryStamp>) -> bool {
        match known {
            None => true,
            Some(known) if self.version == known.version => self.digest != known.digest,
            Some(known) => self.version > known.version,
        }
    }
}

/// An entry with its cached version and digest.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Kept {
    entry: Entry,
    stamp: EntryStamp,
}

/// The membership map. The default is empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Membership {
    entries: BTreeMap<NodeId, Kept>,
    /// The number of tombstones in `entries`.
    forgotten: usize,
    /// The wrapping sum of the entries' digests.
    digest: u64,
    settings: Settings,
    /// The version and digest of the settings, unless they are empty.
    settings_stamp: Option<EntryStamp>,
}

impl Membership {
    /// Every node, by id, without those that were forgotten.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &Entry)> {
        let known = self.entries.iter().filter(|(_, kept)| !kept.entry.is_forgotten());
        known.map(|(node, kept)| (*node, &kept.entry))
    }

    /// A node's entry; `None` if the node is unknown or forgotten.
    #[must_use]
    pub fn get(&self, node: NodeId) -> Option<&Entry> {
        self.entries.get(&node).map(|kept| &kept.entry).filter(|entry| !entry.is_forgotten())
    }

    /// Whether a node was forgotten.
    #[must_use]
    pub fn is_forgotten(&self, node: NodeId) -> bool {
        self.entries.get(&node).is_some_and(|kept| kept.entry.is_forgotten())
    }

    /// How many nodes are known, removed ones included.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len() - self.forgotten
    }

    /// Whether the map has no nodes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The version and digest of every entry, tombstones included, ascending by node.
    pub fn stamps(&self) -> impl Iterator<Item = (NodeId, EntryStamp)> {
        self.entries.iter().map(|(node, kept)| (*node, kept.stamp))
    }

    /// Like [`Membership::stamps`], followed by the settings under their reserved id.
    pub(crate) fn gossiped_stamps(&self) -> impl Iterator<Item = (NodeId, EntryStamp)> {
        self.stamps().chain(self.settings_stamp.map(|stamp| (NodeId::SETTINGS, stamp)))
    }

    /// The version and digest of a node's entry; `None` if there is not even a tombstone.
    #[must_use]
    pub fn stamp(&self, node: NodeId) -> Option<EntryStamp> {
        if node == NodeId::SETTINGS { self.settings_stamp } else { self.entries.get(&node).map(|kept| kept.stamp) }
    }

    /// The cluster's settings.
    #[must_use]
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// The digest of the settings; 0 if there are none.
    #[must_use]
    pub fn settings_digest(&self) -> u64 {
        self.settings_stamp.map_or(0, |stamp| stamp.digest)
    }

    /// Changes a setting, like [`Membership::set_role`].
    pub fn configure(&mut self, clock: Clock, author: NodeId, change: SettingChange) -> bool {
        self.merge_settings(&Settings::of(change, Stamp { clock, author }))
    }

    /// Merges another map's settings. Returns true if the map changed.
    pub(crate) fn merge_settings(&mut self, other: &Settings) -> bool {
        if other.is_empty() {
            return false;
        }
        self.settings.merge(other);
        let digest = digest_of(NodeId::SETTINGS, |out| self.settings.encode(out));
        let stamp = EntryStamp { version: self.settings.clock().raw(), digest };
        self.settings_stamp.replace(stamp) != Some(stamp)
    }

    /// Writes a node's announcement of its addresses and replica states. Returns true if the map changed: see
    /// [`Membership::set_role`] on `clock`.
    pub fn announce(&mut self, node: NodeId, clock: Clock, announced: Announced) -> Result<bool, TooManyMembers> {
        assert!(announced.is_valid(), "a node announces what others accept: {announced:?}");
        let incarnation_most = announced.incarnation;
        let announced = Some(Register::new(clock, node, announced));
        self.merge_one(node, &Entry { announced, incarnation_most, ..Entry::default() })
    }

    /// Keeps a cluster that is restored from snapshots, and its clients, away from the machines of the old one. Every
    /// restored node derives the same entry from the same announcement, and each replaces its own when it starts.
    pub fn forget_addresses(&mut self) {
        let announcements = self.iter().filter_map(|(node, entry)| {
            Some((node, entry.announced_at()?.clock.next(), entry.announced()?.awaiting_restore()))
        });
        for (node, clock, announced) in announcements.collect::<Vec<_>>() {
            self.announce(node, clock, announced).expect("the map has this node already");
        }
    }

    /// Sets a node's role for an operator at the node `author`. Returns true if the map changed, false if the register
    /// has a later clock. A `clock` above [`Membership::epoch`] always wins, unless the node was forgotten.
    pub fn set_role(&mut self, node: NodeId, clock: Clock, author: NodeId, role: Role) -> Result<bool, TooManyMembers> {
        self.merge_one(node, &Entry { role: Some(Register::new(clock, author, role)), ..Entry::default() })
    }

    /// Sets a node's weight, like [`Membership::set_role`].
    pub fn set_weight(
        &mut self,
        node: NodeId,
        clock: Clock,
        author: NodeId,
        weight: Weight,
    ) -> Result<bool, TooManyMembers> {
        self.merge_one(node, &Entry { weight: Some(Register::new(clock, author, weight)), ..Entry::default() })
    }

    /// Sets a node's zone, like [`Membership::set_role`].
    pub fn set_zone(&mut self, node: NodeId, clock: Clock, author: NodeId, zone: Zone) -> Result<bool, TooManyMembers> {
        self.merge_one(node, &Entry { zone: Some(Register::new(clock, author, zone)), ..Entry::default() })
    }

    /// Publishes a node's FLUSHALL state, like [`Membership::announce`].
    pub fn say_flush(&mut self, node: NodeId, clock: Clock, flush: Flush) -> Result<bool, TooManyMembers> {
        self.merge_one(node, &Entry { flush: Some(Register::new(clock, node, flush)), ..Entry::default() })
    }

    /// Every node's FLUSHALL state.
    pub fn flushes(&self) -> impl Iterator<Item = (NodeId, Flush)> {
        self.iter().map(|(node, entry)| (node, entry.flush()))
    }

    /// Records the intent to remove a node, like [`Membership::set_role`]. [`crate::control_plane::node`] decides the
    /// outcome.
    pub fn intend_removal(&mut self, node: NodeId, clock: Clock, author: NodeId) -> Result<bool, TooManyMembers> {
        self.merge_one(node, &Entry { removal: Some(Stamp { clock, author }), ..Entry::default() })
    }

    /// Forgets a node: a tombstone replaces its entry, here and in every map that merges this one.
    pub fn forget(&mut self, node: NodeId, clock: Clock) -> Result<bool, TooManyMembers> {
        self.merge_one(node, &Entry { forgotten: Some(clock), ..Entry::default() })
    }

    /// Merges every register that is newer in `other`. Returns true if the map changed. Changes nothing if the union
    /// would exceed the member limit.
    pub fn merge(&mut self, other: &Self) -> Result<bool, TooManyMembers> {
        let new = other.iter().filter(|(node, _)| !self.entries.contains_key(node)).count();
        if self.len() + new > MEMBERS_MAX {
            return Err(TooManyMembers);
        }
        let mut changed = self.merge_settings(&other.settings);
        for (node, kept) in &other.entries {
            changed |= self.merge_one(*node, &kept.entry)?;
        }
        Ok(changed)
    }

    /// Merges one node's entry. Returns true if the map changed.
    pub fn merge_one(&mut self, node: NodeId, news: &Entry) -> Result<bool, TooManyMembers> {
        let before = self.entries.get(&node);
        if before.is_none() && !news.is_forgotten() && self.len() >= MEMBERS_MAX {
            return Err(TooManyMembers);
        }
        let mut entry = before.map(|kept| kept.entry.clone()).unwrap_or_default();
        if !entry.merge(news) {
            return Ok(false);
        }
        assert!(before.is_none_or(|before| before.entry.clock() <= entry.clock()), "an entry's clock never goes back");
        assert!(
            before.is_none_or(|before| !before.entry.is_forgotten() || entry.is_forgotten())
                || mutated(Mutation::ForgottenComesBack),
            "a forgotten member does not return"
        );
        self.remove(node);
        self.insert(node, entry);
        assert!(self.len() <= MEMBERS_MAX, "a map has a bounded number of nodes");
        let has_shed = self.forgotten > FORGOTTEN_MAX && self.shed_oldest() == node;
        Ok(!has_shed)
    }

    /// The nodes on which partitions are placed: the Active ones.
    #[must_use]
    pub fn placed(&self) -> Vec<Member> {
        self.iter().filter_map(|(node, entry)| entry.placed(node)).collect()
    }

    /// The epoch: the largest clock in the map.
    #[must_use]
    pub fn epoch(&self) -> Clock {
        self.entries.values().map(|kept| kept.entry.clock()).fold(self.settings.clock(), Clock::max)
    }

    /// The map's digest, equal only for equal maps, barring hash collisions.
    #[must_use]
    pub fn digest(&self) -> MapDigest {
        MapDigest(self.digest.wrapping_add(self.settings_digest()))
    }

    fn insert(&mut self, node: NodeId, entry: Entry) {
        let stamp = EntryStamp { version: entry.clock().raw(), digest: digest_of(node, |out| entry.encode(out)) };
        self.digest = self.digest.wrapping_add(stamp.digest);
        self.forgotten += usize::from(entry.is_forgotten());
        let before = self.entries.insert(node, Kept { entry, stamp });
        assert!(before.is_none(), "the digest counts each entry once");
    }

    fn remove(&mut self, node: NodeId) {
        if let Some(kept) = self.entries.remove(&node) {
            self.digest = self.digest.wrapping_sub(kept.stamp.digest);
            self.forgotten -= usize::from(kept.entry.is_forgotten());
        }
    }

    /// Purges the tombstone with the smallest clock. Nodes with the same tombstones purge the same one.
    fn shed_oldest(&mut self) -> NodeId {
        let tombstones = self.entries.iter().filter(|(_, kept)| kept.entry.is_forgotten());
        let oldest = tombstones.map(|(node, kept)| (kept.stamp.version, *node)).min();
        let (_, node) = oldest.expect("there are more than there may be");
        self.remove(node);
        assert!(self.forgotten == FORGOTTEN_MAX, "one goes for each that comes");
        node
    }
}

fn digest_of(node: NodeId, encode: impl FnOnce(&mut Vec<u8>)) -> u64 {
    let mut bytes = Vec::new();
    encode(&mut bytes);
    let mut hasher = SipHasher13::new_with_keys(DIGEST_KEY.0, DIGEST_KEY.1);
    hasher.write_u64(node.raw());
    hasher.write(&bytes);
    hasher.finish()
}
