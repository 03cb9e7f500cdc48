//! The CPU cost of a coordinator: one put and one get with three replicas, from the client event to the last reply. It
//! includes encoding and decoding messages, and nothing outside the protocol. Also measures twenty gets in one batched
//! digest read, including the work of the replica.
//!
//! `cargo bench -p benches --bench coordinate` measures; `cargo test -p benches --benches` runs each once.

// This path is a symbolic link into `src/crates`. It must stay, because the released versions of this program use it.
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
