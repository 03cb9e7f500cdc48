//! Whether the snapshots from which a cluster was restored are all of one ring. If not, a partition may have moved from a
//! node that took its snapshot later to one that had taken it, and its writes may be in neither. Snapshots that
//! were taken at a cut must also be of the same cut, or they can have part of a transaction.
//!
//! No node sees another's snapshot. So each restore records its snapshot's ring in the settings, and gossip compares them.
//!
//! Invariant: merging is commutative, associative and idempotent.

use super::{Membership, Role, Settings, Stamp, digest_of};
use crate::base::checked_bytes::CheckedBytes;
use crate::base::feature::Feature;
use crate::base::ids::NodeId;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Comparison {
    Equal,
    Different,
    /// An operator has given up the writes that may be missing.
    Accepted,
}

/// The rings of the snapshots that were restored so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RestoredRings {
    pub(super) stamp: Stamp,
    /// The largest of their digests.
    digest: u64,
    comparison: Comparison,
}

impl RestoredRings {
    pub(super) fn accepted(stamp: Stamp) -> Self {
        Self { stamp, digest: 0, comparison: Comparison::Accepted }
    }

    pub(super) fn differ(self) -> bool {
        self.comparison == Comparison::Different
    }

    pub(super) fn merge(self, other: Self) -> Self {
        let comparison = if self.digest == other.digest { Comparison::Equal } else { Comparison::Different };
        Self {
            stamp: self.stamp.max(other.stamp),
            digest: self.digest.max(other.digest),
            comparison: comparison.max(self.comparison).max(other.comparison),
        }
    }

    pub(super) fn encode(self, out: &mut Vec<u8>) {
        self.stamp.encode(out);
        out.extend_from_slice(&self.digest.to_le_bytes());
        out.push(self.comparison as u8);
    }

    /// Reads the fields behind the stamp.
    pub(super) fn read(stamp: Stamp, bytes: &mut CheckedBytes<'_>) -> Option<Self> {
        let digest = bytes.u64()?;
        let comparisons = [Comparison::Equal, Comparison::Different, Comparison::Accepted];
        Some(Self { stamp, digest, comparison: *comparisons.get(usize::from(bytes.u8()?))? })
    }
}

impl Membership {
    /// Records the ring of a snapshot's map for a new cluster, in place of the record of an earlier restore. Does nothing
    /// if a member's version could not read the record.
    pub fn record_restored_ring(&mut self) {
        self.record_restored_snapshot(None);
    }

    /// As [`Membership::record_restored_ring`], with the number of the snapshot's cut if it has one. The records of two
    /// snapshots differ if their rings or their cuts do.
    pub fn record_restored_snapshot(&mut self, cut: Option<u64>) {
        let members = self.iter().filter(|(_, entry)| entry.role() != Role::Removed);
        let oldest = members.filter_map(|(node, entry)| Some((entry.announced()?.version, node))).min();
        let Some((_, author)) = oldest.filter(|(version, _)| *version >= Feature::RestoredRings.since_version()) else {
            return;
        };
        let digest = digest_of(NodeId::SETTINGS, |out| {
            out.push(self.settings.copies().unwrap_or(0));
            for member in self.placed() {
                out.extend_from_slice(&member.node.raw().to_le_bytes());
                out.extend_from_slice(&member.weight.get().to_le_bytes());
                out.extend_from_slice(member.zone.name().as_bytes());
                out.push(u8::MAX);
            }
            // Older versions compute the same digest for the rings that they know.
            if self.settings.ring_cores() > 1 {
                out.extend_from_slice(&self.settings.ring_cores().to_le_bytes());
            }
            if let Some(cut) = cut {
                out.extend_from_slice(&cut.to_le_bytes());
            }
        });
        let stamp = Stamp { clock: self.epoch(), author };
        let mut record = Settings::default();
        record.restored_rings = Some(RestoredRings { stamp, digest, comparison: Comparison::Equal });
        self.settings.restored_rings = None;
        self.merge_settings(&record);
    }
}
