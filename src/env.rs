//! What production runs a core on: the executor, the ring and the disk. Together with `boot` the only place that names them.

pub mod background;
pub mod disk;
pub mod driver;
pub mod helper;
mod snapshot_disk;
pub mod stopwatch;
pub mod watchdog;

#[doc(hidden)]
pub use crate::compat::in_env::*;
