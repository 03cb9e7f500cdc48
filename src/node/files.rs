//! The node's own files beside the engine's: membership, replica states, watermarks, secrets and snapshots.

pub(crate) mod atomic_file;
pub(crate) mod backup_mount;
pub(crate) mod certificates;
pub mod members_file;
pub mod replica_states_file;
pub mod secrets;
pub mod snapshot;
pub mod users_file;
pub(crate) mod watermarks_file;
