//! A snapshot's view of its cluster: the members, and the state of each replica.
//!
//! Every restored replica is partial until it was compared with the others: two nodes' snapshots are never of the same
//! instant, so a quorum of them may lack an acknowledged write that the third has. Members that are not restored yet
//! are in the map, and tombstone GC waits for them.
//!
//! Only a new cluster records its snapshots' rings in the map. A node that rejoins its old cluster would gossip the
//! record to the running members, who would compare it with that of any later restore, and refuse older versions. So
//! such a restore prints its ring for the operator to compare.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::path::Path;

use annulus_cluster::control_plane::membership::Membership;
use annulus_engine::CutId;
use siphasher::sip::SipHasher13;

use super::source::Source;
use super::{RestoreError, at, copy, target};
use crate::node::files::members_file;
use crate::node::files::replica_states_file;
use crate::node::files::secrets::name_hash;
use crate::node::files::snapshot;
use crate::node_meta::NodeMeta;

const NEW_BACKUPS: &str =
    "give it another --backup-to, or take the original's place over with `annulus admin backup now --force`";

/// The identity and membership map of the restored node.
pub(super) struct Member {
    pub(super) meta: NodeMeta,
    map: Option<Membership>,
}

impl Member {
    /// Reads and checks them, without writing.
    pub(super) fn of(source: &Source, new_cluster: Option<&str>) -> Result<Self, RestoreError> {
        let path = source.root.join(members_file::FILE_NAME);
        let damaged = |error: members_file::MembersError| RestoreError::Damaged { path, what: error.to_string() };
        let (mut map, mut meta) = (members_file::read(&source.root).map_err(damaged)?, source.meta.clone());
        meta.note_restore(RandomState::new().hash_one(meta.node_id) as u8);
        let Some(name) = new_cluster else { return Ok(Self { meta, map }) };
        let Some(map) = map.as_mut().filter(|map| !map.is_empty()) else {
            return Err(target(
                "this snapshot does not know its cluster's members: it is of a node without a cluster, or an older build took it. \
                 Restore it without --cluster",
            ));
        };
        if name_hash(name) == meta.cluster.name_hash {
            return Err(target(format!(
                "the snapshot is of the cluster `{name}`: give the restored cluster another name, so that the two cannot mix"
            )));
        }
        meta.cluster.name_hash = name_hash(name);
        map.forget_addresses();
        map.record_restored_snapshot(snapshot::read_cut(&source.root).map(CutId::number));
        Ok(Self { meta, map: Some(map.clone()) })
    }

    /// Writes the members and the replica states into the data directory.
    pub(super) fn write(&self, source: &Source, data: &Path) -> Result<(), RestoreError> {
        let Some(map) = &self.map else { return Ok(()) };
        members_file::write(data, map).map_err(at(data))?;
        let holdings = source.root.join(replica_states_file::FILE_NAME);
        match std::fs::metadata(&holdings) {
            Ok(found) => copy(&holdings, &data.join(replica_states_file::FILE_NAME), found.len(), found.len()),
            // Without that file the node bootstraps.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(at(&holdings)(error)),
        }
    }

    /// Advice for the operator.
    pub(super) fn advice(&self, new_cluster: Option<&str>) -> String {
        match (&self.map, new_cluster) {
            (None, _) if self.meta.cluster.has_others => {
                "this snapshot does not know its cluster's members: if you restore all nodes, start them all before you join any"
                    .to_owned()
            }
            (Some(map), Some(name)) => format!(
                "start it with --cluster {name} and the other restored nodes as --seeds; the cluster has {} members\n{NEW_BACKUPS}",
                map.iter().count()
            ),
            (Some(map), None) if self.meta.cluster.has_others => format!(
                "its ring is {:016x}: if you restore all nodes, each must print the same, or a partition may be in no \
                 snapshot; with --cluster the nodes check that",
                ring_digest(map)
            ),
            (Some(_), None) if self.meta.cluster.name_hash != [0; 8] => {
                "it takes the place of the original, also in its backups: for a drill, restore with --cluster".to_owned()
            }
            (None, _) => format!(
                "this snapshot has no file `members`, so the node has no keyspaces: if it had some, set them again\n{NEW_BACKUPS}"
            ),
            (Some(_), None) => NEW_BACKUPS.to_owned(),
        }
    }
}

/// A digest of all that decides where partitions are placed.
fn ring_digest(map: &Membership) -> u64 {
    let mut hasher = SipHasher13::new();
    hasher.write_u8(map.settings().copies().unwrap_or(0));
    for member in map.placed() {
        hasher.write(&member.node.raw().to_le_bytes());
        hasher.write(&member.weight.get().to_le_bytes());
        hasher.write(member.zone.name().as_bytes());
        hasher.write_u8(u8::MAX);
    }
    // Older versions compute the same digest for the rings that they know.
    if map.settings().ring_cores() > 1 {
        hasher.write(&map.settings().ring_cores().to_le_bytes());
    }
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use annulus_cluster::base::ids::NodeId;
    use annulus_cluster::control_plane::membership::{Role, SettingChange};

    use super::*;

    #[test]
    fn a_restore_into_the_old_cluster_prints_its_ring() {
        let advice = |map: &Membership| {
            let mut meta = NodeMeta::found(1, 16).unwrap();
            meta.cluster.has_others = true;
            Member { meta, map: Some(map.clone()) }.advice(None)
        };
        let (mut map, author) = (Membership::default(), NodeId::new(1));
        let mut printed = Vec::new();
        for node in 1..=4 {
            map.set_role(NodeId::new(node), map.epoch().next(), author, Role::Active).unwrap();
            printed.push(advice(&map));
        }
        map.configure(map.epoch().next(), author, SettingChange::Copies(4));
        assert_eq!(printed.last(), Some(&advice(&map)), "no partition has moved yet");
        map.configure(map.epoch().next(), author, SettingChange::CopiesStep(4));
        printed.push(advice(&map));
        assert!(printed.windows(2).all(|pair| pair[0] != pair[1]), "{printed:?}");
    }
}
