//! The file `users`: all users of the cluster, with their passwords as SHA-256. It exists once a user was changed, and on
//! a node that has joined a cluster.
//!
//! Its content, in the frame of `atomic_file`, is one byte (1 if the table is complete, else 0) and the table of
//! `annulus_cluster::control_plane::users`.
//!
//! Format 2 is written only if the table has function libraries, so that a release without them refuses it.
//!
//! Invariant: `node.meta` records that the file exists before a change is confirmed, so its loss is noticed.

use std::path::Path;
use std::{fs, io};

use annulus_cluster::base::feature::Feature;
use annulus_cluster::control_plane::users::{Namespace, USERS_SINCE_VERSION, UserTable};

use super::atomic_file::{self, Kind, WholeFileError};
use crate::node_meta::{self, SharedMeta};

const KIND: Kind = Kind::USERS;

/// The file's content.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoredUsers {
    /// The users.
    pub table: UserTable,
    /// The node is new or has lost the table, and waits for that of the members.
    pub is_incomplete: bool,
}

/// The first protocol version whose nodes can read a table.
pub(crate) fn version_needed(table: &UserTable) -> u32 {
    if table.uses(Namespace::Libraries) { Feature::Functions.since_version() } else { USERS_SINCE_VERSION.into() }
}

/// The users in `directory`; `None` where none were stored.
pub(crate) fn read(directory: &Path) -> Result<Option<StoredUsers>, WholeFileError> {
    let Some(content) = atomic_file::read(directory, &KIND)? else { return Ok(None) };
    let users = content.split_first().and_then(|(is_complete, table)| {
        Some(StoredUsers { table: UserTable::decode(table)?, is_incomplete: *is_complete != 1 })
    });
    users.map(Some).ok_or_else(|| WholeFileError::Damaged(directory.join(KIND.name())))
}

/// Replaces the file in `directory`. It is durable when this returns.
pub(crate) fn write(directory: &Path, users: &StoredUsers) -> io::Result<()> {
    let mut content = vec![u8::from(!users.is_incomplete)];
    users.table.encode(&mut content);
    let version = if users.table.uses(Namespace::Libraries) { KIND.version() } else { 1 };
    atomic_file::write(directory, &KIND.with_version(version), &content)
}

/// Records in `node.meta` that the file exists.
pub(crate) fn register(meta: &SharedMeta) -> io::Result<()> {
    let mut guard = meta.lock().expect("a panic ends the process");
    let (file, meta) = &mut *guard;
    if !meta.cluster.has_users {
        let mut raised = node_meta::NodeMeta::clone(meta);
        raised.cluster.has_users = true;
        file.save(&raised).map_err(io::Error::other)?;
        *meta = raised;
    }
    Ok(())
}

/// Renames a damaged file, keeping it for inspection.
pub(crate) fn set_aside(directory: &Path) -> io::Result<()> {
    fs::rename(directory.join(KIND.name()), directory.join("users.damaged"))
}
