//! A seeded Redis workload, its recorded history, and a consistency checker for that history.
//!
//! The crate has no clock, no I/O and no unseeded randomness. The caller moves the bytes and supplies the true time:
//!
//! ```text
//! let mut workload = Workload::new(seed, &WorkloadOptions::default());
//! let mut history = History::default();
//! let connection = history.connect(client);               // for each client in 0..workload.clients(), and to reconnect
//! for request in workload.next_pipeline(&history, connection) {
//!     socket.write(&history.send(connection, request, now));
//! }
//! history.receive(connection, &bytes, now);               // until history.pending(connection) == 0
//! history.lose(connection);                               // after a reset or a timeout
//!
//! history.send(subscriber, workload.subscribe(), now);    // on a connection of its own
//! for message in history.receive(subscriber, &bytes, now) {
//!     workload.reads_after(&history, reader, &message);   // send these at once, on any other connection
//! }
//!
//! workload.final_reads(&history, connection);             // send these after the faults have ended
//! check(&history, Level::Strict, clock_slack)?;
//! ```

mod check;
mod history;
mod resp;
mod workload;

pub use check::{Guarantee, Level, Statistics, Violation, check};
pub use history::{ConnectionId, History, Message};
pub use resp::{Command, Request};
pub use workload::{Workload, WorkloadOptions};
