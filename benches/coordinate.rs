//! What a coordinator costs: one put and one get of three copies, from the client's event to the last replica's answer,
//! messages written and read, everything outside of the protocol left out. Also twenty gets that share a bundle, with the work of
//! the owner that is asked.
//!
//! `cargo bench -p benches --bench coordinate` measures; `cargo test -p benches --benches` runs each once.

#[path = "../src/cluster/tests/support/coordinator.rs"]
mod coordinator;

use coordinator::Coordinator;
use criterion::Criterion;

fn main() {
    let mut criterion = Criterion::default().configure_from_args();
    let mut group = criterion.benchmark_group("coordinate");
    let mut coordinator = Coordinator::new();
    group.bench_function("put/n3", |bencher| bencher.iter(|| coordinator.put()));
    group.bench_function("get/n3", |bencher| bencher.iter(|| coordinator.get()));
    let mut owner = Coordinator::of_owner(1);
    group.bench_function("get/bundle-of-20", |bencher| bencher.iter(|| coordinator.get_bundled(&mut owner, 20)));
    group.finish();
    assert!(coordinator.answered > 0 && coordinator.in_flight() == 0, "every command is answered and over");
    criterion.final_summary();
}
