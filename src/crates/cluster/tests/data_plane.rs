//! The data plane in a model of a few nodes: golden scripts, and all interleavings and losses of small cases.

#![allow(clippy::unwrap_used, reason = "a test ends where it does not hold")]

mod background;
mod basics;
mod batches;
mod bootstrap;
mod conditional_accepts;
mod conflicts;
mod copies;
mod damage;
mod digest_reads;
mod exchanges;
mod facts;
mod fetches;
mod fullness;
mod horizons;
mod latency;
mod leases;
mod locks;
mod merging;
#[path = "support/objects.rs"]
mod objects;
mod once;
mod orders;
mod passed_on;
mod paxos;
#[path = "support/records.rs"]
mod records;
mod scripts;
mod story;
mod thrifty;
#[path = "support/trees.rs"]
mod trees;
mod unanimous;
mod waiting;
mod world;
mod write_batches;
