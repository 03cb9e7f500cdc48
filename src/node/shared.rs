//! State and queues that the cores and the control plane share.

pub mod admin_request;
pub(crate) mod backups;
pub mod control_inbox;
pub mod flushes;
pub mod scripts;
pub(crate) mod startup;
pub mod subscriptions;
pub(crate) mod unauthenticated;
pub mod users;
