//! Runs, exports and snapshots beside transactions, with real cores, files and threads.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use support::retries::Retries;

use super::*;
use crate::recovery::{restore_apart, wait_healthy};
use crate::relayed_cluster::Place;

const ACCOUNTS: usize = 2000;
const JOBS: usize = 3000;
const RUNS: usize = 4;

/// Sends atomic commands until it is told to stop. One that fails keeps the invariants too.
fn work(mut client: Client, first_step: usize, steps: &AtomicUsize, stops: &AtomicBool) {
    let mut step = first_step;
    while !stops.load(Ordering::Relaxed) {
        step += 1;
        let [from, to] = [7919, 104_729].map(|prime| step * prime % ACCOUNTS);
        for line in ["MULTI", &format!("DECRBY account:{from} 7"), &format!("INCRBY account:{to} 7"), "EXEC"] {
            client.words(line);
        }
        client.words(&format!("LMOVE stage:{} stage:{} LEFT RIGHT", step % 3, (step + 1) % 3));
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

fn fill(client: &mut Client) {
    let accounts: Vec<String> = (0..ACCOUNTS).map(|account| format!("account:{account} 100")).collect();
    ask(client, &format!("MSET {}", accounts.join(" ")));
    ask(client, &format!("RPUSH stage:0 {}", numbers(|job| job.to_string())));
}

/// Does something several times while two clients work. They have run further transactions before each time.
fn beside_transactions<T>(clients: [Client; 2], times: usize, mut action: impl FnMut(usize) -> T) -> Vec<T> {
    let steps = AtomicUsize::new(0);
    let stops = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for (client, first_step) in clients.into_iter().zip([0, 1_000_000]) {
            let (steps, stops) = (&steps, &stops);
            scope.spawn(move || work(client, first_step, steps, stops));
        }
        let act = |time| {
            let before = steps.load(Ordering::Relaxed);
            wait_until("further transactions", || steps.load(Ordering::Relaxed) >= before + 50);
            action(time)
        };
        let results = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| Vec::from_iter((0..times).map(act))));
        stops.store(true, Ordering::Relaxed);
        results.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Restores each run of some rows, which must say that it is consistent.
fn assert_consistent(directory: &Directory, place: &str, rows: &[Reply]) {
    let target = start(directory, "target", "");
    for row in rows {
        assert_eq!(fields(row)["consistent"].integer(), 1, "{row:?}");
        let run = String::from_utf8_lossy(fields(row)["run"].bytes()).into_owned();
        ask(&mut target.client(), "FLUSHALL");
        succeeds(target.port, &format!("import --backup {place} --at {run}"));
        assert_invariants(&mut target.client(), &run);
    }
}

fn new_place(directory: &Directory, name: &str) -> String {
    let place = directory.path().join(name).display().to_string();
    std::fs::create_dir(&place).expect("the directory is new");
    place
}

fn start_cluster(name: &str, nodes: usize, flags: &str) -> Cluster {
    let cluster = Cluster::start_with(name, nodes, |options, cluster| with_flags(options, cluster.path(), flags));
    cluster.ports().into_iter().for_each(wait_healthy);
    cluster
}

#[test]
fn each_run_of_a_standalone_node_is_one_cut() {
    let directory = Directory::new("backup-cuts");
    let place = new_place(&directory, "backups");
    // At this rate the first run takes half a second.
    let source = start(&directory, "source", &format!("--backup-to {place} --backup-every never --backup-rate 4mb"));
    let client = &mut source.client();
    fill(client);
    let rows = beside_transactions([source.client(), source.client()], RUNS, |_| client.words("DYN.ADMIN BACKUP NOW"));
    assert_consistent(&directory, &place, &rows);
}

#[test]
#[ignore = "slow"]
fn each_run_of_a_cluster_is_one_cut_and_all_members_upload() {
    let directory = Directory::new("backup-cluster-cuts");
    let place = new_place(&directory, "backups");
    let mut cluster = start_cluster("cuts", 4, &format!("--backup-to {place} --backup-every never --backup-rate 8mb"));
    fill(&mut cluster.client(0));
    let rows = beside_transactions([cluster.client(0), cluster.client(1)], RUNS, |run| {
        if run == RUNS / 2 {
            let uploaded = |node| Figures::of(&mut cluster.client(node)).get("backup_uploaded_bytes");
            wait_until("the uploads of all members", || (0..4).all(|node| uploaded(node) > 0));
            cluster.kill(3);
        }
        cluster.client(2).words("DYN.ADMIN BACKUP NOW")
    });
    assert_consistent(&directory, &place, &rows);
}

#[test]
#[ignore = "slow"]
fn the_leader_uploads_for_members_that_have_another_place() {
    let directory = Directory::new("backup-places");
    let place = new_place(&directory, "backups");
    let flags = |place: &str| format!("--backup-to {place} --backup-every never");
    let mut cluster = start_cluster("places", 3, &flags(&new_place(&directory, "other")));
    cluster.stop(0);
    let root = cluster.path().to_owned();
    cluster.restart_with(0, |options| with_flags(options, &root, &flags(&place)));
    wait_healthy(cluster.ports()[0]);
    fill(&mut cluster.client(0));
    assert_consistent(&directory, &place, &[cluster.client(0).words("DYN.ADMIN BACKUP NOW")]);
    assert!(cluster.node(0).said().contains("is not the same place"));
    assert_eq!(files_below(&directory.path().join("other")).len(), 0);
}

#[test]
#[ignore = "slow"]
fn frequent_runs_are_deltas_of_one_cut_each() {
    for nodes in [1, 3] {
        let directory = Directory::new("backup-deltas");
        let place = new_place(&directory, "backups");
        let cluster =
            start_cluster("deltas", nodes, &format!("--backup-to {place} --backup-every 1s --backup-keep 1d"));
        let list = || ask(&mut cluster.client(0), "DYN.ADMIN BACKUP LIST").items().to_vec();
        fill(&mut cluster.client(0));
        // The next run may have taken its cut already.
        let first = list().len() + 1;
        let deltas =
            || list().into_iter().skip(first).filter(|row| fields(row)["delta"].integer() == 1).collect::<Vec<_>>();
        beside_transactions([cluster.client(0), cluster.client(nodes - 1)], RUNS, |run| {
            wait_until("a further delta", || deltas().len() > run);
        });
        assert!(succeeds(cluster.ports()[0], "admin backup verify").contains("keys_of_newest"));
        let rows = deltas();
        drop(cluster);
        assert_consistent(&directory, &place, &rows[..RUNS]);
    }
}

#[test]
#[ignore = "slow"]
fn a_run_has_the_largest_values_of_other_nodes() {
    let directory = Directory::new("backup-largest");
    let place = new_place(&directory, "backups");
    let cluster = start_cluster("largest", 4, "");
    let value: Vec<u8> = (0..16_u32 << 20).map(|position| (position % 251) as u8).collect();
    let keys = ["a", "b", "c", "d", "e", "f"].map(str::as_bytes);
    // A busy machine may miss the deadline of so large a write.
    let mut retries = Retries::at_most(keys.len());
    for key in keys {
        retries.until_served("SET", || cluster.client(0).command(&[b"SET", key, &value])).expect_ok();
    }
    assert!(succeeds(cluster.ports()[0], &format!("export {place}/all.rdb --json")).contains("\"consistent\":true"));
    let target = start(&directory, "target", "");
    succeeds(target.port, &format!("import {place}/all.rdb"));
    assert!(keys.iter().all(|key| target.client().command(&[b"GET", key]).bytes() == value));
}

#[test]
#[ignore = "slow"]
fn an_export_is_one_cut_or_says_that_it_is_not() {
    let directory = Directory::new("export-cuts");
    let place = new_place(&directory, "files");
    let mut cluster = start_cluster("export", 3, "");
    let port = cluster.ports()[0];
    fill(&mut cluster.client(0));
    let files = beside_transactions([cluster.client(0), cluster.client(1)], 2, |number| {
        if number == 1 {
            cluster.kill(2);
        }
        let file = format!("{place}/{number}.rdb");
        assert!(succeeds(port, &format!("export {file} --rate 4000 --json")).contains("\"consistent\":true"));
        file
    });
    let target = start(&directory, "target", "");
    for file in files {
        ask(&mut target.client(), "FLUSHALL");
        succeeds(target.port, &format!("import {file}"));
        assert_invariants(&mut target.client(), &file);
    }
    ask(&mut cluster.client(0), "ACL SETUSER reader on nopass ~* +@all -dyn.backup");
    for (flags, cause) in
        [("--key-by-key", "takes no cut"), ("--allow-stale", "one replica"), ("--user reader", "+dyn.backup")]
    {
        let output = annulus(port, &format!("export {place}/other.rdb --json {flags}"));
        let warning = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && warning.contains("not consistent") && warning.contains(cause), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stdout).contains("\"consistent\":false"), "{output:?}");
    }
}

/// Takes as many cuts as a node keeps, and returns their ids. Each reply begins with one, as a varint.
fn take_two_cuts(client: &mut Client) -> [u64; 2] {
    [(); 2].map(|()| {
        let reply = ask(client, "DYN.BACKUP CUT");
        let length = reply.bytes().iter().position(|byte| byte & 0x80 == 0).expect("a varint ends") + 1;
        reply.bytes()[..length].iter().rev().fold(0, |id, byte| id << 7 | u64::from(byte & 0x7f))
    })
}

#[test]
#[ignore = "slow"]
fn a_run_outlasts_cuts_that_their_readers_have_abandoned() {
    let directory = Directory::new("backup-abandoned");
    let place = new_place(&directory, "backups");
    let node = start(&directory, "node", &format!("--backup-to {place} --backup-every never"));
    let client = &mut node.client();
    take_two_cuts(client);
    assert_eq!(fields(&ask(client, "DYN.ADMIN BACKUP NOW"))["consistent"].integer(), 1);
}

#[test]
#[ignore = "slow"]
fn an_export_that_gets_no_cut_three_times_fails_and_leaves_no_file() {
    let directory = Directory::new("export-lost");
    let place = new_place(&directory, "files");
    let node = start(&directory, "node", "");
    let client = &mut node.client();
    fill(client);
    let cuts = take_two_cuts(client);
    let port = node.port;
    let command = format!("export {place}/all.rdb");
    let export = std::thread::spawn(move || annulus(port, &command));
    wait_until("the end of the export", || {
        cuts.iter().for_each(|cut| ask(client, &format!("DYN.BACKUP CUT {cut} RENEW 0")).expect_ok());
        export.is_finished()
    });
    let output = export.join().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!((output.status.code(), said.matches("begins again").count()), (Some(1), 2), "{said}");
    assert!(said.contains("--key-by-key"), "{said}");
    assert_eq!(files_below(Path::new(&place)).len(), 0);
}

#[test]
#[ignore = "slow"]
fn the_snapshots_of_all_members_are_one_cut() {
    let mut cluster = start_cluster("snapshot-all", 3, "");
    let port = cluster.ports()[0];
    fill(&mut cluster.client(0));
    let all = beside_transactions([cluster.client(0), cluster.client(1)], 2, |number| {
        if number == 1 {
            cluster.kill(2);
            cluster.wait_members(&[0], 3, 2);
        }
        let directory = cluster.path().join(format!("all-{number}"));
        let output = annulus(port, &format!("admin snapshot {} --all", directory.display()));
        assert!(output.status.success(), "{output:?}");
        assert_eq!(String::from_utf8_lossy(&output.stderr).contains("1 of the members are down"), number == 1);
        let snapshots = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path().display().to_string());
        snapshots.collect::<Vec<_>>()
    });
    assert!(fails(port, &format!("admin snapshot {}/all-0 --all", cluster.path().display())).contains("not empty"));
    cluster.kill(1);
    cluster.wait_members(&[0], 3, 1);
    assert!(fails(port, &format!("admin snapshot {}/all-2 --all", cluster.path().display())).contains("NOQUORUM"));
    assert_eq!([all[0].len(), all[1].len()], [3, 2]);

    let places: Vec<Place> = (0..3).map(|number| cluster.place_apart(number)).collect();
    let configure = |options| with_flags(options, cluster.path(), "");
    let restored: Vec<Node> =
        (0..3).map(|number| restore_apart(&cluster, &places, &all[0], number, configure)).collect();
    restored.iter().for_each(|node| wait_healthy(node.port));
    assert_invariants(&mut restored[0].client(), "the snapshots");
}

#[test]
#[ignore = "slow"]
fn the_status_warns_of_a_restore_from_different_cuts() {
    let cluster = start_cluster("snapshot-mixed", 3, "");
    let [mut snapshots, later] = ["first", "later"].map(|name| {
        let directory = cluster.path().join(name);
        succeeds(cluster.ports()[0], &format!("admin snapshot {} --all", directory.display()));
        let entries = std::fs::read_dir(directory).unwrap();
        let mut snapshots: Vec<_> = entries.map(|entry| entry.unwrap().path().display().to_string()).collect();
        snapshots.sort();
        snapshots
    });
    snapshots[2].clone_from(&later[2]);
    let places: Vec<Place> = (0..3).map(|number| cluster.place_apart(number)).collect();
    let configure = |options| with_flags(options, cluster.path(), "");
    let restored: Vec<Node> =
        (0..3).map(|number| restore_apart(&cluster, &places, &snapshots, number, configure)).collect();
    wait_until("the warning", || {
        String::from_utf8_lossy(&annulus(restored[0].port, "admin status").stdout).contains("of different cuts")
    });
    succeeds(restored[0].port, "admin forget restore GIVE-UP-DATA");
    restored.iter().for_each(|node| wait_healthy(node.port));
}
