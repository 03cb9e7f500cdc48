//! A core's production environment: the executor, the io_uring and the disk. Only this module and `boot` refer to them.

pub mod background;
mod coalescing;
mod cpu_share;
pub mod disk;
pub mod driver;
pub mod helper;
pub(crate) mod io_window;
pub(crate) mod resident;
mod snapshot_disk;
pub mod stopwatch;
pub mod watchdog;
mod worker;

pub use resident::Allocator;

#[doc(hidden)]
pub use crate::compat::in_env::*;
