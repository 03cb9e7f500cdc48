//! Deterministic simulation testing, in the style of FoundationDB: clusters of the production protocol run under
//! virtual time and seeded faults.
//!
//! * [`run`]: one run, a function of its seed and its [`Options`]; [`campaign`]: many, on all processors.
//! * [`world`]: the simulated nodes, cores and clients; [`network`], [`clock`], [`store`], [`engine_store`],
//!   [`faults`]: its parts.
//! * [`set`]: the grow-only set workload; [`workload`]: the clients' operations; [`model`]: the ground truth;
//!   [`checkers`]: the properties that must hold; [`report`]: the results.
//!
//! [`nodes`] runs whole nodes instead of the protocol alone: production shards and control planes, spoken to in RESP.
//! [`scale`] measures the control plane alone, with up to a thousand nodes.
//! [`timing`] runs the protocol in a queueing model, for the experiments of the Dynamo paper.
//!
//! A run has two phases. The first injects the faults that the seed has chosen and checks safety at every step. The
//! second injects none and checks liveness: the cluster must converge by itself.
//!
//! Sockets, the kernel and real disks are not simulated. Other tests kill real processes.
#![forbid(unsafe_code)]

pub mod agenda;
pub mod bits;
pub mod campaign;
pub mod checkers;
pub mod clock;
pub mod engine_store;
pub mod faults;
#[cfg(feature = "mutations")]
pub mod hunt;
pub mod model;
pub mod network;
pub mod node;
pub mod nodes;
pub mod options;
pub mod production;
pub mod report;
pub mod ring;
pub mod scale;
pub mod seeds;
pub mod set;
pub mod shape;
pub mod store;
pub mod timing;
pub mod trace;
mod versions;
pub mod watched;
pub mod workload;
pub mod world;

pub use options::{Options, StoreKind};
pub use report::{Report, Summary};
pub use versions::VersionChoice;

use checkers::{Promise, Violation};
use engine_store::EngineDisk;
use node::Disk;
use production::Production;
use store::PlainDisk;
use world::World;

#[cfg(test)]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs a seed. If panics unwind, a panic is reported as a violation.
#[must_use]
pub fn run(seed: u64, options: &Options) -> Report {
    run_with(seed, options, VersionChoice::BySeed)
}

/// Like [`run`], with a choice of protocol versions.
#[must_use]
pub fn run_with(seed: u64, options: &Options, versions: VersionChoice) -> Report {
    #[cfg(feature = "mutations")]
    let _switched = annulus_cluster::base::mutation::switch(options.mutation);
    if options.whole_nodes {
        return nodes::run(seed, options, versions);
    }
    match options.store_of(seed) {
        StoreKind::Plain => run_on::<PlainDisk>(seed, options, versions),
        StoreKind::Engine => run_on::<EngineDisk>(seed, options, versions),
    }
}

fn run_on<D: Disk>(seed: u64, options: &Options, versions: VersionChoice) -> Report {
    let mut world: World<D, Production> = World::with_versions(seed, options, versions);
    let ended = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| world.run()));
    let violation = match ended {
        Ok(result) => result.err(),
        Err(panic) => Some(Violation::new(Promise::Assertions, None, panic_text(panic.as_ref()))),
    };
    world.report(seed, options, violation)
}

fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("a panic without a text").to_owned()
}
