//! The coordinator of reads and writes (Dynamo, section 4.5): quorums, sloppy quorum, forwarding and read repair.

pub(crate) mod compose;
pub(crate) mod copies;
pub(crate) mod forward;
pub(crate) mod get;
pub(crate) mod key_queue;
pub(crate) mod large_reads;
pub(crate) mod put;
pub(crate) mod read_repair;
pub(crate) mod read_resolver;
pub(crate) mod requests;
pub(crate) mod write_batches;
pub(crate) mod written_objects;
