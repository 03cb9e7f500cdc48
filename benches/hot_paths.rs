//! Microbenchmarks of the hot path: records, frames, the index, objects, RESP, the keyed hash.
//!
//! `cargo bench -p benches --bench hot_paths [-- FILTER]` measures; `cargo test -p benches --benches` runs every benchmark once
//! on a small setup. Each benchmark prints a hash of what it computed, `result <name> <hash>`: a change of the hash is a change of behaviour, not
//! of speed. Where the small setup is another input, the name of the benchmark is another too.
//!
//! No sockets, files or executor are involved: `floor` measures the machine, and `annulus-load` the node.

#[path = "support/random.rs"]
mod random;

mod hot_paths {
    pub(crate) mod fixture;
    pub(crate) mod frame;
    pub(crate) mod hash;
    pub(crate) mod index;
    pub(crate) mod object;
    pub(crate) mod record;
    pub(crate) mod resp;
}

use criterion::Criterion;
use hot_paths::{frame, hash, index, object, record, resp};

/// The allocator of the node, since merging and decoding allocate.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() {
    let mut criterion = Criterion::default().configure_from_args();
    for all in [record::all, frame::all, index::all, object::all, resp::all, hash::all] {
        all(&mut criterion);
    }
    criterion.final_summary();
}
