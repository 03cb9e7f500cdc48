//! `node.meta`: the node's identity, stored as four copies of one 4 KiB block.
//!
//! ```text
//! offset  bytes  block (little endian), zero-filled to 4096
//!      0      8  magic "ANNLMETA"
//!      8      4  CRC-32 of everything after this field
//!     12      4  format version
//!     16      8  generation: grows with every save
//!     24     16  cluster id
//!     40     16  hash key
//!     56      8  node id (48 bits used)
//!     64      8  clock when the last run ended, as a raw hybrid logical clock
//!     72      4  layout of the write-ahead log
//!     76      4  partitions
//!     80      2  incarnation
//!     82      2  cores
//!     84      1  1 = the last run ended cleanly
//!     85      1  durability of the last run: 0 none, 1 sync, 2 interval, 3 memory
//!     86      2  zero
//!     88      4  node generation: grows with every start
//!     92      1  replication factor, 0 = never in a cluster
//!     93      1  number of founding nodes, 0 = not founding a cluster
//!     94      1  1 = the node may have lost data and has not caught up yet
//!     95      1  1 = its cluster has had other members
//!     96      8  hash of its cluster's name, zero = never in a cluster
//!    104      8  fingerprint of the last ring in force, 0 = none yet
//! ```
//!
//! Format 1 ends after the durability; the later fields are zero and are read as such. Format 3 has the fields of
//! format 2, and says that the file `users` exists. A release that would ignore that file refuses the directory.
//!
//! A save writes copies 0 and 1 and syncs, then copies 2 and 3 and syncs. A reader takes the newest generation that has
//! two valid, equal copies; a single newer copy stems from an interrupted save and is ignored. Opening the file first
//! repairs the copies that differ, so that two good copies remain throughout every save.
//!
//! The file is off the hot path: it is read at startup and saved a few times per run, through `std::fs`.
//!
//! Invariant: after a crash at any moment, or damage to any one copy outside a save, the file yields the last saved
//! content or, if that save had not returned, the previous content.

mod block;
pub mod core_map;
mod durability;
mod error;
mod file;
pub mod inventory;
mod loss;
pub mod slot;
pub mod small_file;
#[cfg(test)]
mod tests;

use std::sync::{Arc, Mutex};

use annulus_object::Actor;
pub use core_map::CoreMap;
pub use durability::Durability;
pub use error::MetaError;
pub use file::{MetaFile, read, write_new};
pub use loss::Loss;

/// Name of the file in the data directory.
pub const FILE_NAME: &str = "node.meta";
/// Newest format that this program knows. It writes format 2 as long as the node has no users.
pub const FORMAT_VERSION: u32 = 3;
/// Width of a node id in bits.
pub const NODE_ID_BITS: u32 = 48;

/// The node's identity, and how its last run ended.
#[derive(Clone, PartialEq, Eq)]
pub struct NodeMeta {
    /// The cluster id; chosen at random when the cluster was founded.
    pub cluster_id: [u8; 16],
    /// Key of the hash function that is applied to keys; chosen at random when the cluster was founded.
    pub hash_key: [u8; 16],
    /// The node id: below 2^48, never 0.
    pub node_id: u64,
    /// Part of the actor; a new one after any start that may have lost acknowledged state. Never 0.
    pub incarnation: u16,
    /// Layout number of the current write-ahead log.
    pub layout: u32,
    /// Cores of that layout.
    pub cores: u16,
    /// Partitions of the key space, a power of two.
    pub partitions: u32,
    /// The last run ended with everything on stable storage.
    pub clean: bool,
    /// Raw hybrid logical clock at the last shutdown or save. New dots must be above it.
    pub clock: u64,
    /// Durability of the last run; `None` before the first.
    pub durability: Option<Durability>,
    /// The persistent cluster state.
    pub cluster: ClusterMeta,
}

/// A node's persistent cluster state. The default means that it was never in a cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ClusterMeta {
    /// The node's generation, incremented and stored at every start; see `Identity` of the failure detector.
    pub generation: u32,
    /// The replication factor; 0 until the node has been in a cluster.
    pub copies: u8,
    /// Number of empty nodes, including this one, that are to found the cluster; 0 if this node is not founding one.
    pub founding: u8,
    /// The node may have lost data and has not caught up yet: as a partial replica, it cannot vouch that a key is
    /// absent. See [`Loss`].
    pub is_refilling: bool,
    /// The cluster has had other members, which may hold data that this node lacks. Never reset.
    pub has_others: bool,
    /// Hash of the cluster's name (`name_hash` of the server's secrets); zero until the node has been in a cluster.
    pub name_hash: [u8; 8],
    /// Fingerprint of the ring that was last in force; 0 before the first.
    pub ring: u64,
    /// The node has stored users. Never reset.
    pub has_users: bool,
}

/// The open `node.meta` and its content, shared by all threads of a running node.
pub type SharedMeta = Arc<Mutex<(MetaFile, NodeMeta)>>;

/// Applies `change`, and saves the result durably before returning.
pub fn save(meta: &SharedMeta, change: impl FnOnce(&mut NodeMeta)) -> Result<(), MetaError> {
    let mut guard = meta.lock().expect("a panic ends the process");
    let (file, meta) = &mut *guard;
    change(meta);
    file.save(meta)
}

impl NodeMeta {
    /// Creates the identity of a new node in a new cluster. Errors: the random number source failed.
    pub fn found(cores: u16, partitions: u32) -> Result<Self, MetaError> {
        let mut meta = Self {
            cluster_id: [0; 16],
            hash_key: [0; 16],
            node_id: random_node_id()?,
            incarnation: 1,
            layout: 1,
            cores,
            partitions,
            clean: true,
            clock: 0,
            durability: None,
            cluster: ClusterMeta::default(),
        };
        random(&mut meta.cluster_id)?;
        random(&mut meta.hash_key)?;
        meta.assert_valid();
        Ok(meta)
    }

    /// Becomes a new actor: takes the next incarnation, or a new node id once incarnations are exhausted. Takes effect
    /// only once saved. Errors: the random number source failed.
    pub fn take_incarnation(&mut self) -> Result<(), MetaError> {
        let before = (self.node_id, self.incarnation);
        match incarnation_after(self.incarnation) {
            Some(next) => self.incarnation = next,
            None => {
                self.node_id = random_node_id()?;
                self.incarnation = 1;
            }
        }
        assert_ne!(before, (self.node_id, self.incarnation));
        Ok(())
    }

    /// Becomes a new actor with an incarnation above `above`, one that is known to have been used. Takes effect only
    /// once saved. Errors: there is no higher incarnation, or the random number source failed.
    pub fn take_incarnation_above(&mut self, above: u16) -> Result<(), MetaError> {
        let least = incarnation_after(above).ok_or(MetaError::IncarnationsUsedUp)?;
        if self.incarnation >= least {
            return self.take_incarnation();
        }
        self.incarnation = least;
        Ok(())
    }

    /// Resumes the identity of a node that lost its disk, under a new incarnation. The node is a partial replica until
    /// it has caught up. Takes effect only once saved. Errors: there is no higher incarnation.
    pub fn return_as(&mut self, node_id: u64, incarnation: u16, generation: u32) -> Result<(), MetaError> {
        let above = self.incarnation.max(incarnation);
        self.incarnation = incarnation_after(above).ok_or(MetaError::IncarnationsUsedUp)?;
        self.node_id = node_id;
        self.cluster.generation = self.cluster.generation.max(generation);
        self.note_loss(Loss::Disk);
        Ok(())
    }

    /// Increments the node's generation for a new start.
    pub fn take_generation(&mut self) {
        self.cluster.generation = self.cluster.generation.checked_add(1).expect("a node does not start 2^32 times");
    }

    fn assert_valid(&self) {
        assert!(self.is_valid(), "node.meta holds only what makes sense: {self:?}");
    }

    fn is_valid(&self) -> bool {
        self.node_id > 0
            && self.node_id >> NODE_ID_BITS == 0
            && self.incarnation > 0
            && self.cores > 0
            && self.partitions.is_power_of_two()
            && self.partitions >= u32::from(self.cores)
    }
}

fn incarnation_after(used: u16) -> Option<u16> {
    (used < Actor::INCARNATION_MAX).then(|| used + 1)
}

impl std::fmt::Debug for NodeMeta {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Keep the hash key out of logs: an attacker who knows it can make keys collide.
        formatter
            .debug_struct("NodeMeta")
            .field("cluster_id", &format_args!("{:032x}", u128::from_be_bytes(self.cluster_id)))
            .field("node_id", &format_args!("{:012x}", self.node_id))
            .field("incarnation", &self.incarnation)
            .field("layout", &self.layout)
            .field("cores", &self.cores)
            .field("partitions", &self.partitions)
            .field("clean", &self.clean)
            .field("clock", &self.clock)
            .field("durability", &self.durability)
            .field("cluster", &self.cluster)
            .finish_non_exhaustive()
    }
}

fn random_node_id() -> Result<u64, MetaError> {
    // A draw is 0 with probability 2^-48, so sixteen in a row mean that the source is broken.
    for _ in 0..16 {
        let mut bytes = [0; 8];
        random(&mut bytes)?;
        let id = u64::from_le_bytes(bytes) >> (u64::BITS - NODE_ID_BITS);
        // The highest ids look like markers, and the last of them names the cluster's settings in gossip.
        if id > 0 && !Actor::new(id, 0).is_marker() {
            return Ok(id);
        }
    }
    Err(MetaError::Random("only zeros were drawn".to_owned()))
}

fn random(bytes: &mut [u8]) -> Result<(), MetaError> {
    getrandom::fill(bytes).map_err(|error| MetaError::Random(error.to_string()))
}
