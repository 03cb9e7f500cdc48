//! The storage engine of one core. It is log-structured with an in-memory hash index, like Bitcask (Sheehy and Smith
//! 2010). Unlike Bitcask, it flushes its write-ahead log into sealed runs, per partition, and its index holds hashes
//! instead of keys. Keys and values are bytes, partitions are numbers; the engine knows no sockets and no cluster.
//!
//! * [`Engine`]: the store of one core. `read` and `write` are its two paths, `housekeeping` is its periodic work.
//! * [`mod@format`]: the disk formats. `log`: the write-ahead log. `partition_files`: where the log is flushed to.
//! * [`index`]: the current version and location of each key. `storage`: its record, in files or `memory_store`.
//! * `ordered`: sorted names in memory, for ranges and prefix scans.
//! * `compaction`: log flush and compaction of partition files. `gc`: tombstone GC and the purge of expired versions.
//! * `admission`: the controller that gives background work its share of time. `eviction`: a cache at its limit.
//! * `removals`: reports of expired and evicted keys.
//! * `recovery`: opening a store. `scrub`: detection and repair of damaged records. [`snapshot`]: point-in-time copies.
//! * [`merkle`]: Merkle trees for anti-entropy. `hints`: hinted handoff. `transfer`: partition handoff.
//! * [`disk`]: the disk interface, and an in-memory disk that injects faults and builds crash images.
//!
//! The README beside the sources has diagrams of the formats and states when a write is durable.

mod admission;
mod base;
mod bugs;
mod compaction;
mod compat;
mod config;
mod cut;
pub mod disk;
mod engine;
mod error;
mod eviction;
pub mod format;
mod gc;
mod hints;
mod housekeeping;
pub mod index;
mod keyspaces;
mod limits;
mod log;
mod memory_store;
pub mod merkle;
mod ordered;
mod partition_files;
mod partitions;
mod read;
mod recovery;
mod removals;
mod scrub;
pub mod snapshot;
mod statistics;
mod storage;
mod transfer;
mod work;
mod write;

pub use admission::AdmissionStatus;
pub use bugs::DELIBERATE_BUGS;
pub use compaction::TakeError;
pub use compat::*;
pub use config::{Config, Durability, layout_directory, log_directory};
pub use cut::{CutId, Cuts, KeyAtCut, ViewLost};
pub use disk::buffer::AlignedBuffer;
pub use disk::{BackgroundDemand, Completion, Disk, DiskError, File, OpenMode, OperationId, Space};
pub use engine::{Engine, Event, Key, keyed_hash};
pub use error::{Error, ReadError, Refusal};
pub use format::record::RecordRef;
pub use gc::hint_watermark::{PAXOS_WATERMARK_FILE, WATERMARK_FILE, check_watermark};
pub use gc::pinned::PinnedKey;
pub use hints::{home_of as hint_home, target_of as hint_target};
pub use index::side_table::DatabaseKeys;
pub use index::versions::{SiblingDots, Versions};
pub use keyspaces::ConflictCounts;
pub use limits::Limits;
pub use log::instance::Commit;
pub use ordered::{KeyRange, NoIndex, OrderedState, OrderedStatus, RangeQuery};
pub use partition_files::{parse_hints_name, parse_partition_name, partition_path};
pub use read::{Description, Found, NameRead, Need, ObjectFound, ReadPlan, Record, ScanBatch, ScanEntry, WARM_STEPS};
pub use recovery::{Corruption, Progress, RecoveryReport, is_file_name, redo_records};
pub use removals::{Removal, RemovalCause, Removals};
pub use scrub::{DamagedPlace, ScrubStatus};
pub use snapshot::{SnapshotError, SnapshotReport};
pub use statistics::{Counts, DiskLevel, PartitionStatus, Statistics};
pub use transfer::Records;
pub use work::{Work, WorkDone};
pub use write::Written;
pub use write::atomic::WriteBatch;
pub use write::merge::{Merge, Merged, object_record};
pub use write::redo::{Redo, RedoError};
pub use write::trees::AnchorId;
pub use write::waiting_merges::MergeTicket;
