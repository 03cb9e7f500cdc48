//! A whole engine on a disk in memory that fails, fills up, damages bytes and loses power.
//!
//! One program: the engine is generic over its disk, and every program of its own would compile all of it again.

#![allow(clippy::unwrap_used, reason = "a test ends where it does not hold")]
#![allow(clippy::print_stdout, reason = "how much was tested, and how it failed, shows")]

mod comparing;
mod crash_images;
mod crash_rules;
mod damage;
mod databases;
mod ending;
mod flushing;
mod forgetting;
mod full_disk;
mod histories;
mod joining;
mod moving;
mod moving_faults;
mod object_crash_images;
mod objects;
mod partition_damage;
mod portions;
mod repair;
mod resident;
mod rules;
mod scripts;
mod scrub;
mod snapshots;
mod sparse_drains;
mod support;
mod touched;
