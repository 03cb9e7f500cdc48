//! A seeded Redis workload, its recorded history, and a consistency checker for that history.
//!
//! The crate has no clock, no I/O and no unseeded randomness. The caller moves the bytes and supplies the true time:
//!
//! ```text
//! let mut workload = Workload::new(seed, &WorkloadOptions::default());
//! let mut history = History::default();
//! let connection = history.connect(client);               // for each of workload.clients(), and to reconnect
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
//!
//! [`transactions`] has the workloads on several keys, with a contract and a checker of their own.
//!
//! # The contract
//!
//! Each key is checked by itself against a sequential model of Redis strings. NOQUORUM, BUSY, MISCONF, OOM,
//! CLUSTERDOWN, LOADING and the other documented refusals mean that a command had no effect. After INDOUBT or a lost
//! connection a write is *in doubt*: it takes effect at any later time, or never. Any other error is a violation.
//!
//! [`Level::Strict`]:
//!
//! 1. **Order.** Acknowledged commands keep real-time order and, on one key, their connection's send order. Two plain
//!    reads of a connection may swap.
//! 2. **Exact commands** are linearizable. These are all commands that read and write, whatever their outcome,
//!    including DEL, UNLINK and the expiry commands.
//! 3. **Plain reads** are regular (Lamport): a read returns the state at some point of its interval, or the result of
//!    a write that overlaps it or is in doubt, but never a later write of its connection. A read commits nothing.
//! 4. **A plain SET**, and a MULTI that begins with one, is a blind write. It replaces for good every value that was
//!    acknowledged before it began. A blind write and an overlapping write of another connection may become siblings:
//!    * either of two blind writes may win, but an exact command that has not seen the blind write loses to it;
//!    * a read that overlaps one of them may return the other;
//!    * the loser may show when the winner has expired or is deleted, until a write that began after the loser's
//!      reply replaces it;
//!    * the blind write may take effect a second time within its interval.
//!
//!    A write in doubt overlaps everything after its start, and a blind one may be a sibling of the value before it.
//!    An exact command that finds a value and changes nothing counts as a write of that value here, because a CASPaxos
//!    read may have to propose the value again.
//! 5. **Expiry.** A relative expiry starts within its request's interval. Each command judges it by a clock that is
//!    off by up to `clock_slack`, so a key may flicker within that window only.
//! 6. **FLUSHALL and FLUSHDB** are not atomic. A command that overlaps one may see the key as flushed or not, or see an
//!    older value, and a write that overlaps one may be removed. After the OK, no command sees a value that was
//!    acknowledged before the flush began, or a value derived from one. A failed FLUSHDB may be half done. A flush in
//!    doubt overlaps everything after its start.
//! 7. **Across keys.** A subscriber gets a connection's messages in order and at most once. The arrival of a message
//!    bounds the completion of its publisher's earlier commands. The first observation of a plain SET's value bounds
//!    the completion of its connection's earlier exact commands, except the expiry commands.
//!
//! A transaction under WATCH succeeds only on a value that its WATCH can have read, and only if no acknowledged write
//! lies between the two, apart from rule 6. That holds for an absent key too. It may always answer null.
//!
//! [`Level::LastWriterWins`]: the same, but DEL, UNLINK and GETDEL count as writes also when they find no value, and
//! an exact command may win over a blind write.
//!
//! [`Level::Sloppy`]: no value is invented, and refused writes leave nothing. A command never sees a later write of
//! its connection. After an acknowledged write, a connection never sees a value that it had itself written or replaced
//! before. Rule 7 holds. A key whose writes are all exact under every fault (not DEL, UNLINK, the expiry commands, a
//! transaction under WATCH or a flush) stays linearizable, its plain reads aside.
//!
//! [`Level::Lossy`]: the same, but on the other keys a connection may also miss its own writes.
//!
//! # The checker
//!
//! | module | step |
//! |---|---|
//! | `decode` | splits requests into operations on one key, and classifies their replies |
//! | `cross_key` | checks messages, and shortens intervals by rule 7 |
//! | `value`, `model` | the sequential model |
//! | `key_history` | order, overlap and visibility among one key's operations |
//! | `data_flow` | finds the values that each operation can have seen; decides `Sloppy` and rule 3 |
//! | `search` | looks for a legal order |
//! | `excerpt` | prints the requests around a violation |

mod check;
mod cross_key;
mod data_flow;
mod decode;
mod excerpt;
mod hash;
mod history;
mod key_history;
mod model;
mod random;
mod resp;
mod search;
#[cfg(test)]
mod tests;
pub mod transactions;
mod value;
mod workload;

pub use check::{Guarantee, Level, Statistics, Violation, check};
pub use history::{ConnectionId, History, Message};
pub use resp::{Command, Request};
pub use workload::{Workload, WorkloadOptions};
