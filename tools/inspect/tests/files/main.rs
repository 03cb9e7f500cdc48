//! `annulus-inspect` on sound, damaged and old files. One program, so that the engine is linked once.

#![allow(clippy::unwrap_used, reason = "a test ends where it does not hold")]

mod backups;
mod chaos;
mod collections;
mod damage;
mod fixtures;
mod hints;
mod node_files;
mod reading;
mod salvage;
mod space;
mod support;
