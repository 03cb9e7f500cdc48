//! Every data command beside Redis, across sizes, topologies, modes and conditions. See `README.md`.

mod arguments;
mod batch;
mod cases;
mod cell;
mod deployment;
mod differences;
mod fixture;
mod largest;
mod limits;
mod oracle;
mod plan;
mod sizes;
mod wire;
mod work;

use std::sync::Mutex;

use support::directory::Directory;
use support::mirror::Mirror;
use support::resp::Client;
use support::retries::Retries;

use batch::Outcome;
use cell::Cell;
use plan::Extent;

/// Batches that run at once, each beside a Redis of its own.
const WORKERS: usize = 3;
/// Failures that a busy machine can cause: timeouts, and background work in the counters. A wrong value is never one.
const LOAD_SYMPTOMS: [&str; 4] = ["-NOQUORUM", "-INDOUBT", "-BUSY", "work: "];
/// How often a cell with such a failure runs again, on new nodes and beside no other batch.
const RETRIES: usize = 2;
/// The test fails if it needs more than one retry for so many cells.
const CELLS_PER_RETRY: usize = 50;

fn extent() -> Extent {
    match std::env::var("ANNULUS_FULL").as_deref() {
        Err(_) | Ok("" | "0") => Extent::Sample,
        Ok("every-case") => Extent::EveryCase,
        Ok(_) => Extent::Full,
    }
}

fn is_full_run() -> bool {
    extent() != Extent::Sample
}

fn seed() -> u64 {
    std::env::var("ANNULUS_SEED").map_or(2, |seed| seed.parse().expect("ANNULUS_SEED is a number"))
}

fn run_all(cells: &[Cell], mirrors: &[Mirror]) -> Vec<Outcome> {
    let batches = Mutex::new(plan::batches(cells));
    let work = |port| {
        let mut redis = Client::connect(port);
        // Timeouts of blocking pops end on time, and a DUMP is as long as its value.
        redis.words("CONFIG SET hz 100 rdbcompression no").expect_ok();
        let batches = std::iter::from_fn(|| batches.lock().expect("no holder panics").pop());
        batches.flat_map(|cells| batch::run(&cells, &mut redis)).collect::<Vec<_>>()
    };
    std::thread::scope(|scope| {
        let workers: Vec<_> =
            mirrors.iter().map(|mirror| mirror.port).map(|port| scope.spawn(move || work(port))).collect();
        workers.into_iter().flat_map(|worker| worker.join().expect("the nodes can be set up")).collect()
    })
}

fn has_load_symptom(failure: &str) -> bool {
    LOAD_SYMPTOMS.iter().any(|symptom| failure.contains(symptom))
}

fn may_depend_on_load(outcome: &Outcome) -> bool {
    outcome.1.as_deref().is_some_and(has_load_symptom)
}

#[test]
#[ignore = "needs Redis or Valkey"]
fn matrix_agrees_with_redis() {
    let directory = Directory::new("matrix-redis");
    let Some(mirrors) = (0..WORKERS).map(|_| Mirror::start(&directory)).collect::<Option<Vec<_>>>() else { return };
    if support::processors() < 2 {
        support::skip("this machine has one CPU, so no node of the matrix has two cores");
    }
    let cells = match std::env::var("ANNULUS_CELL") {
        Ok(cells) => cells.lines().map(Cell::parse).collect(),
        Err(_) => plan::cells(seed(), extent()),
    };
    let mut outcomes = run_all(&cells, &mirrors);
    let mut retries = Retries::at_most(RETRIES + cells.len() / CELLS_PER_RETRY);
    for _ in 0..RETRIES {
        let mut again = Vec::new();
        for (cell, failure) in outcomes.extract_if(.., |outcome| may_depend_on_load(outcome)) {
            retries.again(&format!("{cell}: {}", failure.unwrap_or_default()));
            again.push(cell);
        }
        outcomes.extend(run_all(&again, &mirrors[..1]));
    }
    for (cell, failure) in &outcomes {
        if let Some(why) = failure {
            println!("FAILED: {why}\n    ANNULUS_CELL='{cell}' cargo test-all matrix_agrees");
        }
    }
    let passed = outcomes.iter().filter(|(_, failure)| failure.is_none()).count();
    println!("seed {}: {passed} of {} cells have passed", seed(), cells.len());
    assert_eq!(passed, cells.len(), "cells have failed");
}
