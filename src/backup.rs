//! Scheduled, incremental backups to a directory or an S3-compatible store.
//!
//! One node leads a *run*. Its threads are clients of its own cores, so a run sees what a quorum read sees, and holds
//! one copy of each key.
//!
//! A run takes a *cut*, and reads all keys as they were at that moment: see `cut`, `cut_reader` and the README of this
//! directory. Without a cut it reads each key as it is when its turn comes.
//!
//! ```text
//! schedule, admin ─▶ run ─▶ partition: list a majority's versions, compare with the last run's index ─▶ layer ─▶ store
//!                     │        └─▶ read the changed keys; collection: the changed pages of a large one
//!                     ├─▶ scrub: checks the layers of earlier runs
//!                     ├─▶ upload: has the other members copy their partitions
//!                     └─▶ manifest, written last ─▶ retention       contents, salvage: read a run's keys again
//! schedule ─▶ delta: read only the keys that were written since the last run
//! ```
//!
//! An ordinary run compares versions. Uploading files would store every replica, anew after each compaction. "Newer than the last
//! run" would miss late repairs, and deletes whose tombstones are purged.
//!
//! [`annulus_backup_format`] has the stored objects and their readers.

pub(crate) mod admin;
mod backend;
pub(crate) mod cluster;
mod collection;
mod credentials;
mod cut;
pub(crate) mod cut_keys;
mod cut_reader;
pub(crate) mod delta;
mod partition;
pub(crate) mod rdb_download;
pub(crate) mod retention;
pub(crate) mod run;
pub(crate) mod schedule;
mod scratch;
mod scrub;
pub(crate) mod session;
#[cfg(feature = "testing")]
pub(crate) mod simulated;
pub(crate) mod target;
mod upload;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

pub(crate) use annulus_backup_format::{BackupError, catalog, contents, layer, manifest, salvage, spool, store};

use crate::config::backup::Target;
use backend::Backend;
use store::Store;

pub(crate) fn open_store(target: &Target, retry_time: Duration) -> Result<Store, BackupError> {
    let backend = Backend::open(target).map_err(|why| BackupError::Store(format!("{target}: {why}")))?;
    Ok(Store::new(Arc::new(backend), target.to_string(), retry_time))
}

pub(crate) fn unix_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}
