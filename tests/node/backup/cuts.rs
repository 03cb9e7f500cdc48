//! A standalone node's runs beside transactions, with real cores, files and threads.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use super::*;

const ACCOUNTS: usize = 2000;
const JOBS: usize = 3000;
const RUNS: usize = 4;

/// Sends atomic commands until it is told to stop.
fn work(mut client: Client, first_step: usize, steps: &AtomicUsize, stops: &AtomicBool) {
    let mut step = first_step;
    while !stops.load(Ordering::Relaxed) {
        step += 1;
        let [from, to] = [7919, 104_729].map(|prime| step * prime % ACCOUNTS);
        for line in ["MULTI", &format!("DECRBY account:{from} 7"), &format!("INCRBY account:{to} 7"), "EXEC"] {
            ask(&mut client, line);
        }
        ask(&mut client, &format!("LMOVE stage:{} stage:{} LEFT RIGHT", step % 3, (step + 1) % 3));
        steps.fetch_add(1, Ordering::Relaxed);
    }
}

fn assert_invariants(client: &mut Client, run: &str) {
    let accounts: Vec<String> = (0..ACCOUNTS).map(|account| format!("account:{account}")).collect();
    let balances = strings(&ask(client, &format!("MGET {}", accounts.join(" "))));
    let total: i64 = balances.iter().map(|balance| balance.parse::<i64>().expect("a balance is a number")).sum();
    assert_eq!(total, 100 * ACCOUNTS as i64, "{run}");
    let stages = (0..3).flat_map(|stage| strings(&ask(client, &format!("LRANGE stage:{stage} 0 -1"))));
    let mut jobs: Vec<usize> = stages.map(|job| job.parse().expect("a job is a number")).collect();
    jobs.sort_unstable();
    assert!(jobs.into_iter().eq(0..JOBS), "{run} has lost a job, or has one twice");
}

#[test]
fn each_run_of_a_standalone_node_is_one_cut() {
    let directory = Directory::new("backup-cuts");
    let place = directory.path().join("backups").display().to_string();
    std::fs::create_dir(&place).unwrap();
    // At this rate the first run takes half a second.
    let source = start(&directory, "source", &format!("--backup-to {place} --backup-every never --backup-rate 4mb"));
    let client = &mut source.client();
    let accounts: Vec<String> = (0..ACCOUNTS).map(|account| format!("account:{account} 100")).collect();
    ask(client, &format!("MSET {}", accounts.join(" ")));
    ask(client, &format!("RPUSH stage:0 {}", numbers(|job| job.to_string())));
    let steps = AtomicUsize::new(0);
    let stops = AtomicBool::new(false);
    let replies = std::thread::scope(|scope| {
        for first_step in [0, 1_000_000] {
            let (client, steps, stops) = (source.client(), &steps, &stops);
            scope.spawn(move || work(client, first_step, steps, stops));
        }
        let back_up = |_| {
            let before = steps.load(Ordering::Relaxed);
            wait_until("further transactions", || steps.load(Ordering::Relaxed) >= before + 50);
            client.words("DYN.ADMIN BACKUP NOW")
        };
        let replies = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| Vec::from_iter((0..RUNS).map(back_up))));
        stops.store(true, Ordering::Relaxed);
        replies.unwrap()
    });
    let target = start(&directory, "target", "");
    for reply in &replies {
        assert_eq!(fields(reply)["consistent"].integer(), 1, "{reply:?}");
        let run = String::from_utf8_lossy(fields(reply)["run"].bytes()).into_owned();
        ask(&mut target.client(), "FLUSHALL");
        succeeds(target.port, &format!("import --backup {place} --at {run}"));
        assert_invariants(&mut target.client(), &run);
    }
}
