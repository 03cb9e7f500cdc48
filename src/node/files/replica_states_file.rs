//! The file `holdings`: the replica states of all nodes as this node last knew them, next to `members`.
//!
//! ```text
//! offset  bytes  (little endian)
//!      0      8  magic "ANNLHLD\0"
//!      8      4  CRC-32 of everything after this field
//!     12      4  format version: 1
//!     16      8  bytes that follow
//!     24         see `annulus_cluster::rebalance::replica_states`
//! ```
//!
//! Only this node knows its own replica states. If the file is missing or damaged, its replicas do not count until they
//! have caught up with the others. No data is lost by that.
//!
//! Invariant: after a crash the file has either its old or its new content, never a partial write.

use std::path::Path;
use std::{fs, io};

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::rebalance::replica_states::{BadHoldings, ReplicaStates};

use crate::node::files::atomic_file::{self, Kind, WholeFileError};

const KIND: Kind = Kind::REPLICA_STATES;

/// Why the file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum HoldingsError {
    /// It cannot be read, or is damaged, or newer than this program.
    #[error(transparent)]
    File(#[from] WholeFileError),
    /// The file is intact, but its content is invalid.
    #[error("holdings: {0}")]
    Bad(#[from] BadHoldings),
}

/// Name of the file in the data directory.
pub const FILE_NAME: &str = KIND.name();

/// Reads the replica states in `directory`; `None` if none were stored.
pub fn read(
    directory: &Path,
    own: NodeId,
    partitions: u16,
    wanted: u8,
) -> Result<Option<ReplicaStates>, HoldingsError> {
    let Some(bytes) = atomic_file::read(directory, &KIND)? else { return Ok(None) };
    Ok(Some(ReplicaStates::decode(own, partitions, wanted, &bytes)?))
}

/// Like `read`, without decoding.
pub(crate) fn read_encoded(directory: &Path) -> Result<Option<Vec<u8>>, WholeFileError> {
    atomic_file::read(directory, &KIND)
}

/// Replaces the file in `directory`; it is on stable storage when this returns.
pub fn write(directory: &Path, encoded: &[u8]) -> io::Result<()> {
    atomic_file::write(directory, &KIND, encoded)
}

/// Renames an unusable file, keeping it for inspection.
pub fn set_aside(directory: &Path) {
    let _ = fs::rename(directory.join(FILE_NAME), directory.join("holdings.damaged"));
}

#[cfg(test)]
mod tests {
    use annulus_cluster::rebalance::replica_states::State;

    use super::*;

    /// The fixture is from node 1 of four, with 16 partitions. It gave up the first in incarnation 7, and is a complete
    /// replica of the others.
    #[test]
    fn format_1_is_read() {
        let stored = include_bytes!("../../../tests/fixtures/holdings-1");
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join(FILE_NAME), stored).unwrap();
        let holdings = read(directory.path(), NodeId::new(1), 16, 3).unwrap().unwrap();
        let states: Vec<State> = (0..16).map(|partition| holdings.own_state(partition)).collect();
        assert_eq!((states[0], holdings.row(0).standing.lost_by), (State::None, 7));
        assert!(states[1..].iter().all(|state| *state == State::Whole));
        let mut encoded = Vec::new();
        holdings.encode(&mut encoded);
        write(directory.path(), &encoded).unwrap();
        assert!(fs::read(directory.path().join(FILE_NAME)).unwrap() == stored, "what is written is format 1");
    }
}
