//! The file `members`: this node's last known membership map, next to `node.meta`.
//!
//! ```text
//! offset  bytes  (little endian)
//!      0      8  magic "ANNLMAP\0"
//!      8      4  CRC-32 of everything after this field
//!     12      4  format version: 1; 2 if the map has settings; 3 if these have the rings of a restore, a cut-off-after
//!                or event classes; 4 if an upgrade to protocol 11 or later is finalized
//!     16      8  bytes of the map
//!     24         the map, see `annulus_cluster::control_plane::membership`
//! ```
//!
//! The file is replaced atomically. Other nodes have the same information, so if it is missing or damaged the node asks
//! its seeds. A node without a cluster has the file only for its settings.
//!
//! Invariant: after a crash the file has either its old or its new content, never a partial write.

use std::path::{Path, PathBuf};
use std::{fs, io};

use annulus_cluster::base::feature::LAST_UNGATED_VERSION;
use annulus_cluster::control_plane::membership::{MapError, Membership, SETTINGS_SINCE_VERSION, UnverifiedMembership};

use crate::node::files::atomic_file::{self, Kind, WholeFileError};

const KIND: Kind = Kind::MEMBERS;

/// Name of the file in the data directory.
pub const FILE_NAME: &str = KIND.name();

/// Why the map cannot be read. It repeats `WholeFileError` because users of release 0.1.0 match on these variants.
#[derive(Debug, thiserror::Error)]
pub enum MembersError {
    /// The file system failed.
    #[error("{path} cannot be read: {error}", path = path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// The file is truncated, or has a wrong checksum or magic number.
    #[error("{path} is damaged", path = .0.display())]
    Damaged(PathBuf),
    /// A later version of this program wrote it.
    #[error("{path} has format {found}, this version knows up to {known}; use the newer version", path = path.display(), known = KIND.version())]
    Newer {
        /// The file.
        path: PathBuf,
        /// Its format.
        found: u32,
    },
    /// The file is intact, but its content is not a valid map.
    #[error("{path} holds no map: {error}", path = path.display())]
    NoMap {
        /// The file.
        path: PathBuf,
        /// The first error found.
        error: MapError,
    },
}

/// The map in `directory`; `None` where none was stored.
pub fn read(directory: &Path) -> Result<Option<Membership>, MembersError> {
    let Some(map) = atomic_file::read(directory, &KIND)? else { return Ok(None) };
    let path = directory.join(FILE_NAME);
    UnverifiedMembership::new(&map).check().map(Some).map_err(|error| MembersError::NoMap { path, error })
}

/// Replaces the map in `directory`. It is durable when this returns. An error leaves no partial file.
pub fn write(directory: &Path, map: &Membership) -> io::Result<()> {
    let mut bytes = Vec::new();
    map.encode(&mut bytes);
    // The oldest format that fits, so that a cluster can still go back to an older release.
    let version = match map.settings().oldest_version() {
        0 => 1,
        SETTINGS_SINCE_VERSION => 2,
        oldest if u32::from(oldest) <= LAST_UNGATED_VERSION => 3,
        _ => KIND.version(),
    };
    atomic_file::write(directory, &KIND.with_version(version), &bytes)
}

impl From<WholeFileError> for MembersError {
    fn from(error: WholeFileError) -> Self {
        match error {
            WholeFileError::Io { path, error } => Self::Io { path, error },
            WholeFileError::Damaged(path) => Self::Damaged(path),
            WholeFileError::Newer { path, found, .. } => Self::Newer { path, found },
        }
    }
}

/// Renames an unusable file, keeping it for inspection.
pub fn set_aside(directory: &Path) -> io::Result<()> {
    fs::rename(directory.join(FILE_NAME), directory.join("members.damaged"))
}

#[cfg(test)]
mod tests {
    use annulus_cluster::base::ids::NodeId;
    use annulus_cluster::control_plane::membership::{Role, SettingChange};
    use annulus_object::keyspace::{Conflicts, Index, KeyspaceName, Policy, Replicas};
    use annulus_object::{Clock, Database};

    use super::*;

    fn map(nodes: u64) -> Membership {
        let mut map = Membership::default();
        for number in 1..=nodes {
            let clock = Clock::from_raw(number).unwrap();
            map.set_role(NodeId::new(number), clock, NodeId::new(1), Role::Active).unwrap();
        }
        map
    }

    #[test]
    fn what_was_written_is_read() {
        let directory = tempfile::tempdir().unwrap();
        assert!(read(directory.path()).unwrap().is_none());
        for nodes in [0, 3, 1] {
            write(directory.path(), &map(nodes)).unwrap();
            assert_eq!(read(directory.path()).unwrap(), Some(map(nodes)));
        }
        // An interrupted replacement changes nothing, and the next one does not trip over it.
        fs::write(directory.path().join("members.new"), b"half").unwrap();
        assert_eq!(read(directory.path()).unwrap(), Some(map(1)));
        write(directory.path(), &map(2)).unwrap();
        assert_eq!(read(directory.path()).unwrap(), Some(map(2)));
    }

    /// The fixture has three members, a keyspace, a dropped one, and a replication factor of 4 on its way to 5.
    #[test]
    fn format_2_is_read() {
        let name = |database, prefix: &[u8]| KeyspaceName::new(Database::new(database).unwrap(), prefix).unwrap();
        let policy = Policy {
            r: Some(Replicas::Count(1)),
            w: Some(Replicas::All),
            pw: Some(Replicas::Majority),
            serves_cut_off: Some(true),
            acks_early: true,
            conflicts: Conflicts::Lww,
            index: Index::Ordered,
            ttl_ms: 1_800_000,
            ..Policy::DEFAULT
        };
        let mut expected = map(3);
        for change in [
            SettingChange::Keyspace(name(2, b"session:"), Some(policy)),
            SettingChange::Keyspace(name(0, b"cart:"), None),
            SettingChange::Copies(5),
            SettingChange::CopiesStep(4),
        ] {
            expected.configure(expected.epoch().next(), NodeId::new(1), change);
        }
        let (stored, directory) = (include_bytes!("../../../tests/fixtures/members-2"), tempfile::tempdir().unwrap());
        fs::write(directory.path().join(FILE_NAME), stored).unwrap();
        assert_eq!(read(directory.path()).unwrap().as_ref(), Some(&expected));
        write(directory.path(), &expected).unwrap();
        assert_eq!(fs::read(directory.path().join(FILE_NAME)).unwrap(), stored);
    }

    /// The fixture is that of format 2 after a restore from snapshots of different rings.
    #[test]
    fn format_3_is_read_and_written() {
        let (stored, directory) = (include_bytes!("../../../tests/fixtures/members-3"), tempfile::tempdir().unwrap());
        fs::write(directory.path().join(FILE_NAME), stored).unwrap();
        let found = read(directory.path()).unwrap().unwrap();
        assert!(found.settings().restore_spans_rebalance());
        assert_eq!((found.placed(), found.settings().copies()), (map(3).placed(), Some(4)));
        write(directory.path(), &found).unwrap();
        assert_eq!(fs::read(directory.path().join(FILE_NAME)).unwrap(), stored);
    }

    /// The fixture is that of format 2, with a `cut-off-after` of 125 ms in its keyspace.
    #[test]
    fn format_3_holds_a_cut_off_after() {
        let (stored, directory) =
            (include_bytes!("../../../tests/fixtures/members-3-cut-off"), tempfile::tempdir().unwrap());
        fs::write(directory.path().join(FILE_NAME), stored).unwrap();
        let found = read(directory.path()).unwrap().unwrap();
        assert_eq!(found.settings().keyspaces().cut_off_after(Some(0)).as_ms(), 125);
        write(directory.path(), &found).unwrap();
        assert_eq!(fs::read(directory.path().join(FILE_NAME)).unwrap(), stored);
    }

    /// The fixture is that of a standalone node with `notify-keyspace-events Ex`.
    #[test]
    fn format_3_holds_event_classes() {
        let (stored, directory) =
            (include_bytes!("../../../tests/fixtures/members-3-events"), tempfile::tempdir().unwrap());
        fs::write(directory.path().join(FILE_NAME), stored).unwrap();
        let found = read(directory.path()).unwrap().unwrap();
        assert_eq!(crate::config::EventClasses(found.settings().event_classes().unwrap()).to_string(), "xE");
        write(directory.path(), &found).unwrap();
        assert_eq!(fs::read(directory.path().join(FILE_NAME)).unwrap(), stored);
    }

    /// The fixture is that of format 2, finalized at protocol 11.
    #[test]
    fn format_4_holds_the_finalized_version() {
        let (stored, directory) = (include_bytes!("../../../tests/fixtures/members-4"), tempfile::tempdir().unwrap());
        fs::write(directory.path().join(FILE_NAME), stored).unwrap();
        let found = read(directory.path()).unwrap().unwrap();
        assert_eq!((found.settings().finalized_version(), found.settings().copies()), (11, Some(4)));
        write(directory.path(), &found).unwrap();
        assert_eq!(fs::read(directory.path().join(FILE_NAME)).unwrap(), stored);
    }

    /// The fixture is that of a member of four, whose operator has set `ring-cores` to 16.
    #[test]
    fn format_4_holds_ring_cores() {
        let stored = include_bytes!("../../../tests/fixtures/members-4-ring-cores");
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join(FILE_NAME), stored).unwrap();
        let found = read(directory.path()).unwrap().unwrap();
        assert_eq!((found.placed().len(), found.settings().ring_cores()), (4, 16));
        write(directory.path(), &found).unwrap();
        assert_eq!(fs::read(directory.path().join(FILE_NAME)).unwrap(), stored);
    }

    #[test]
    fn a_map_without_settings_keeps_format_1() {
        let directory = tempfile::tempdir().unwrap();
        write(directory.path(), &map(3)).unwrap();
        assert_eq!(fs::read(directory.path().join(FILE_NAME)).unwrap()[12..16], 1_u32.to_le_bytes());
    }

    #[test]
    fn damage_anywhere_is_noticed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(FILE_NAME);
        write(directory.path(), &map(2)).unwrap();
        let good = fs::read(&path).unwrap();
        for byte in 0..good.len() {
            let mut bytes = good.clone();
            bytes[byte] ^= 1 << (byte % 8);
            fs::write(&path, bytes).unwrap();
            assert!(read(directory.path()).is_err(), "byte {byte}");
            fs::write(&path, &good[..byte]).unwrap();
            assert!(read(directory.path()).is_err(), "cut at {byte}");
        }
        set_aside(directory.path()).unwrap();
        assert!(read(directory.path()).unwrap().is_none());
    }

    #[test]
    fn whole_files_that_are_no_map_are_named() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(FILE_NAME);
        let written = |version: u32, map: &[u8]| {
            fs::write(&path, KIND.with_version(version).encode(map)).unwrap();
            read(directory.path()).unwrap_err().to_string()
        };
        assert!(written(5, b"").contains("format 5, this version knows up to 4"));
        assert!(written(1, b"").contains("holds no map"));
        assert!(written(1, &[7; 40]).contains("holds no map: unknown format 7"));
    }
}
