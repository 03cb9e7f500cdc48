//! Sockets and framing. This crate never interprets a command or a peer message.
//!
//! * [`resp`]: the Redis wire protocol; [`limits`]: limits on requests and peer links.
//! * [`ring`]: each core's io_uring, for sockets, write-ahead log writes, record reads and wake-ups from other cores.
//! * [`peer_frame`], [`link`]: the transport between nodes; [`handshake`]: peer authentication; [`backoff`]: retry
//!   delays.
//! * [`tls`]: encryption below clients and peers.
//! * [`listener`]: listening sockets and socket options.
//! * [`probe`]: diagnoses why io_uring is unavailable on this machine.

pub mod backoff;
pub mod handshake;
pub mod limits;
pub mod link;
pub mod listener;
pub mod peer_frame;
pub mod probe;
pub mod resp;
pub mod ring;
pub mod tls;
