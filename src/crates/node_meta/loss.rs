//! The complete list of ways in which a node can lose acknowledged data (rule S11).
//!
//! Invariant: a node that may have lost data remembers this across restarts until it has caught up.

use annulus_object::Actor;

use super::NodeMeta;
use crate::Durability;

/// A possible cause of data loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// The directory was empty, but other members knew the node.
    Disk,
    /// Nothing survived the last run: it had memory durability, or its log was removed.
    Memory,
    /// The last run shut down uncleanly, before its last interval was flushed.
    Interval,
    /// Recovery has found acknowledged data damaged.
    Damage,
    /// Data files are missing.
    Missing,
    /// The directory, or one of its partitions, was restored from a snapshot.
    Restored,
    /// The directory was rolled back: other members remember a later state of this node.
    PutBack,
    /// The ring changed just before the last run ended, so newly assigned partitions may never have arrived.
    Ring,
}

impl Loss {
    /// The loss caused by the end of the last run, if any. An unclean shutdown with `sync` loses no acknowledged write,
    /// and a node that never had peers has none to catch up from.
    pub fn of_last_run(meta: &NodeMeta, has_log: bool) -> Option<Self> {
        if !meta.cluster.has_others || meta.cluster.founding > 0 {
            None
        } else if !has_log {
            Some(Self::Memory)
        } else {
            (!meta.clean && meta.durability == Some(Durability::Interval)).then_some(Self::Interval)
        }
    }

    fn text(self) -> &'static str {
        match self {
            Self::Disk => "it was a member before and has lost its disk",
            Self::Memory => "it keeps nothing over a restart",
            Self::Interval => "its last run did not end in order, and the last interval was not stored",
            Self::Damage => "acknowledged data is damaged",
            Self::Missing => "files of its data directory are missing",
            Self::Restored => "its directory was restored from a snapshot",
            Self::PutBack => "its directory is older than the state that other members remember",
            Self::Ring => "the ring has changed just before its last run ended",
        }
    }
}

/// A restore skips at least this many incarnations: more than a node takes between a snapshot and its restore.
const SKIPPED_INCARNATIONS: u16 = 256;

impl NodeMeta {
    /// Records a restore from a snapshot. The member may have used later incarnations than the snapshot knows. While it
    /// is cut off, no peer tells it so, and its dots would replace writes that it has lost (rule S1). So it skips far
    /// ahead; `random` keeps two restores of one snapshot apart.
    ///
    /// A node that was never in a cluster takes a new id, so that its backups do not count as the original's.
    pub fn note_restore(&mut self, random: u8) {
        self.clean = false;
        self.note_loss(Loss::Restored);
        // At the last incarnation the next start takes a new node id.
        if self.cluster.name_hash == [0; 8] {
            self.incarnation = Actor::INCARNATION_MAX;
        } else if self.cluster.has_others {
            let skipped_to = self.incarnation.saturating_add(SKIPPED_INCARNATIONS + u16::from(random));
            self.incarnation = skipped_to.min(Actor::INCARNATION_MAX);
        }
    }

    /// Records that the node may lack data that its cluster has. Takes effect only once saved.
    pub fn note_loss(&mut self, loss: Loss) {
        if self.cluster.name_hash == [0; 8] {
            // It was never in a cluster.
            return;
        }
        self.cluster.is_refilling = true;
        let why = loss.text();
        tracing::warn!(
            why,
            "this node may lack data: its replicas are partial, and count for no quorum until it has bootstrapped"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_last_run_has_lost() {
        let mut meta = NodeMeta::found(1, 16).unwrap();
        let mut lost = |has_others, durability, clean, has_log| {
            (meta.cluster.has_others, meta.durability, meta.clean) = (has_others, Some(durability), clean);
            Loss::of_last_run(&meta, has_log)
        };
        assert_eq!(lost(true, Durability::Sync, false, true), None, "what was acknowledged was stored");
        assert_eq!(lost(true, Durability::Interval, true, true), None);
        assert_eq!(lost(true, Durability::Interval, false, true), Some(Loss::Interval));
        assert_eq!(lost(true, Durability::Memory, true, false), Some(Loss::Memory), "also when it ended in order");
        assert_eq!(lost(false, Durability::Memory, false, false), None, "nobody could have what it lacks");
    }

    #[test]
    fn only_a_node_of_a_cluster_is_refilled() {
        let mut meta = NodeMeta::found(1, 16).unwrap();
        meta.note_loss(Loss::Damage);
        assert!(!meta.cluster.is_refilling);
        meta.cluster.name_hash = *b"cluster!";
        meta.note_loss(Loss::Damage);
        assert!(meta.cluster.is_refilling);
    }

    #[test]
    fn a_restored_member_does_not_take_an_incarnation_of_the_lost_time() {
        let mut snapshot = NodeMeta::found(1, 8).unwrap();
        (snapshot.cluster.name_hash, snapshot.cluster.has_others) = ([1; 8], true);
        let mut original = snapshot.clone();
        (0..200).for_each(|_| original.take_incarnation().unwrap());
        let [first, second] = [0, 9].map(|random| {
            let mut restored = snapshot.clone();
            restored.note_restore(random);
            restored.take_incarnation().unwrap();
            restored.incarnation
        });
        assert!(original.incarnation < first && first < second);
    }
}
