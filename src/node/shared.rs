//! State and queues that the cores and the control plane share.

pub(crate) mod abandoned_pops;
pub mod admin_request;
pub(crate) mod backups;
pub mod control_inbox;
pub(crate) mod drain;
pub(crate) mod event_queue;
pub mod flushes;
pub(crate) mod functions;
pub(crate) mod lease_turn;
pub(crate) mod memory_budget;
pub(crate) mod monitors;
pub(crate) mod page_budget;
pub(crate) mod rdb_download;
pub(crate) mod request_budget;
pub(crate) mod running_scripts;
pub mod scripts;
pub(crate) mod snapshot_cut;
pub(crate) mod startup;
pub mod subscriptions;
pub(crate) mod tracking;
pub(crate) mod transaction_gate;
pub(crate) mod unauthenticated;
pub(crate) mod uploads;
pub mod users;
