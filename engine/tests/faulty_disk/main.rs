//! A whole engine on a disk in memory that fails, fills up, damages bytes and loses power.
//!
//! One program: the engine is generic over its disk, and every program of its own would compile all of it again.

#![allow(clippy::unwrap_used, reason = "a test ends where it does not hold")]
#![allow(clippy::print_stdout, reason = "how much was tested, and how it failed, shows")]

mod admission;
mod anti_entropy;
mod crash_images;
mod crash_rules;
mod cuts;
mod damage;
mod databases;
mod eviction;
mod flush_all;
mod full_disk;
mod histories;
mod joining;
mod log_cache;
mod memory_limit;
mod names;
mod object_crash_images;
mod objects;
mod ordered;
mod pacing;
mod partition_damage;
mod portions;
mod purge;
mod repair;
mod restored_hints;
mod rules;
mod scripts;
mod scrub;
mod snapshots;
mod sparse_log_flushes;
mod standalone_tombstones;
mod support;
mod tombstone_gc;
mod touched;
mod transfer;
mod transfer_faults;
mod unsettled_transactions;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
