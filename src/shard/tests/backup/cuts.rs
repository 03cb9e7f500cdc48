//! A standalone node with several cores backs itself up while clients run transactions. Each run that counts as consistent
//! must have a state that the node once had.

use super::*;
use crate::bugs;
use crate::config::MaxmemoryPolicy;

const CORES: u16 = 3;
const PARTITIONS: usize = 8;
const ACCOUNTS: usize = 12;
const JOBS: usize = 200;
const STAGES: usize = 4;
const DOCUMENTS: usize = 6;
/// One client increments these counters in turn, each when it has the reply for the one before.
const COUNTERS: usize = 6;
const SEEDS: u64 = 6;

#[derive(Clone, Copy)]
enum Activity {
    Transfers,
    MovesJobs,
    Renames,
    Counts,
}

struct Worker {
    activity: Activity,
    client: usize,
    awaited: usize,
}

struct Workload {
    random: Random,
    workers: Vec<Worker>,
    /// The increments that were sent. All but the last are acknowledged.
    increments: usize,
}

fn node(memory_bytes: Option<u64>) -> (Fleet, Backups) {
    let mut fleet = Fleet::configured(1, CORES, |config| {
        config.partitions = PARTITIONS as u32;
        if let Some(bytes) = memory_bytes {
            config.maxmemory_policy = MaxmemoryPolicy::AllkeysLru;
            config.memory_limit_bytes = bytes;
        }
    });
    write(&mut fleet, 0, "CONFIG SET page-size 8");
    (fleet, Backups { partitions: PARTITIONS, ..Backups::new() })
}

impl Workload {
    fn start(fleet: &mut Fleet, seed: u64) -> Self {
        write(fleet, 0, &format!("MSET {}", words(0..ACCOUNTS, |it| format!("account:{it} 100"))));
        write(fleet, 0, &format!("MSET {}", words(0..DOCUMENTS, |it| format!("draft:{it} text"))));
        for stage in 0..STAGES {
            let jobs = words((stage..JOBS).step_by(STAGES), |job| job.to_string());
            write(fleet, 0, &format!("RPUSH stage:{stage} {jobs}"));
        }
        let activities =
            [Activity::Transfers, Activity::MovesJobs, Activity::Renames, Activity::Transfers, Activity::Counts];
        let worker =
            |(at, activity)| Worker { activity, client: fleet.nodes[0].connect(at % usize::from(CORES)), awaited: 0 };
        Self { random: Random(seed), workers: activities.into_iter().enumerate().map(worker).collect(), increments: 0 }
    }

    /// Each client that has all its replies sends its next commands.
    fn step(&mut self, fleet: &mut Fleet) {
        let Self { random, workers, increments } = self;
        for worker in workers {
            worker.awaited -= fleet.nodes[0].replies(worker.client).len();
            if worker.awaited > 0 {
                continue;
            }
            let commands = match worker.activity {
                Activity::Transfers => {
                    let [from, to, amount] = [ACCOUNTS, ACCOUNTS, 50].map(|end| random.below(end));
                    format!("MULTI; DECRBY account:{from} {amount}; INCRBY account:{to} {amount}; EXEC")
                }
                Activity::MovesJobs => {
                    format!("LMOVE stage:{} stage:{} LEFT RIGHT", random.below(STAGES), random.below(STAGES))
                }
                Activity::Renames => {
                    let document = random.below(DOCUMENTS);
                    let [from, to] = [["draft", "final"], ["final", "draft"]][random.below(2)];
                    format!("RENAME {from}:{document} {to}:{document}")
                }
                Activity::Counts => {
                    *increments += 1;
                    format!("INCR counter:{}", (*increments - 1) % COUNTERS)
                }
            };
            worker.awaited = commands.split(';').count();
            fleet.nodes[0].say(worker.client, &commands);
        }
    }
}

/// Describes the first invariant that a run's keys break. So many increments were acknowledged before the run.
fn check(keys: &Keys, acknowledged: usize) -> Result<(), String> {
    let value = |name: String| keys.get(&(0, name)).map(|siblings| &siblings[0]);
    let number = |name: String| match value(name) {
        Some(Value::String(text)) => str::from_utf8(text).unwrap().parse::<i64>().unwrap(),
        _ => 0,
    };
    let total: i64 = (0..ACCOUNTS).map(|it| number(format!("account:{it}"))).sum();
    if total != 100 * ACCOUNTS as i64 {
        return Err(format!("the accounts have {total}"));
    }
    let mut jobs = Vec::new();
    for stage in 0..STAGES {
        if let Some(Value::List(elements)) = value(format!("stage:{stage}")) {
            jobs.extend(elements);
        }
    }
    if jobs.len() != JOBS || BTreeSet::from_iter(&jobs).len() != JOBS {
        return Err(format!("the stages have {} jobs", jobs.len()));
    }
    if (0..DOCUMENTS).any(|it| value(format!("draft:{it}")).is_some() == value(format!("final:{it}")).is_some()) {
        return Err("a document has no name, or two".to_owned());
    }
    let counters: Vec<usize> = (0..COUNTERS).map(|it| number(format!("counter:{it}")) as usize).collect();
    let increments: usize = counters.iter().sum();
    let is_prefix = (0..).zip(&counters).all(|(at, count)| *count == (increments + COUNTERS - 1 - at) / COUNTERS);
    if !is_prefix || increments < acknowledged {
        return Err(format!("the counters are {counters:?}, after {acknowledged} increments"));
    }
    Ok(())
}

/// Makes some runs under the workload. Every second one loses its first cut.
fn run_under_load(seed: u64) -> Result<(), String> {
    let (mut fleet, mut backups) = node(seed.is_multiple_of(3).then_some(64 << 20));
    let mut workload = Workload::start(&mut fleet, seed);
    for round in 0..4 {
        for _ in 0..20 + workload.random.below(40) {
            workload.step(&mut fleet);
            fleet.turn();
        }
        let acknowledged = workload.increments - 1;
        let mut saving_steps = 0;
        let mut meanwhile = |fleet: &mut Fleet| {
            workload.step(fleet);
            saving_steps +=
                usize::from(fleet.nodes[0].cores.iter_mut().any(|core| core.shard.engine().view_bytes() > 0));
            if round % 2 == 1 && saving_steps == 3 {
                saving_steps += 1;
                lose_cut(fleet);
            }
        };
        let run = backups.store_run(&mut fleet, 0, &mut meanwhile).map_err(|error| error.to_string())?;
        run.cut_ms().ok_or("the run is not consistent")?;
        check(&backups.keys(run.manifest()), acknowledged)?;
        assert!(saving_steps > 3, "the clients write during the run");
    }
    Ok(())
}

#[test]
fn a_run_beside_transactions_has_a_state_that_the_node_once_had() {
    (0..SEEDS).for_each(|seed| assert_eq!(run_under_load(seed), Ok(()), "seed {seed}"));
}

#[test]
#[ignore = "slow"]
fn seeds_catch_a_run_that_is_not_of_one_cut() {
    for bug in [bugs::CUT_SPLITS_TRANSACTION, bugs::LOST_CUT_COUNTS] {
        let _on = bug.switch_on();
        assert!((0..4 * SEEDS).any(|seed| run_under_load(seed).is_err()), "{bug:?}");
    }
}

fn fill(fleet: &mut Fleet, value: &str) {
    write(fleet, 0, &format!("MSET {}", words(0..40, |it| format!("key:{it} {value}"))));
}

#[test]
fn a_flushall_during_a_run_is_in_it_as_a_whole() {
    let (mut fleet, mut backups) = node(None);
    fill(&mut fleet, "old");
    let mut is_first = true;
    let mut flush = |fleet: &mut Fleet| {
        if std::mem::take(&mut is_first) {
            write(fleet, 0, "FLUSHALL; SET later 1");
        }
    };
    let run = backups.store_run(&mut fleet, 0, &mut flush).unwrap();
    assert!(run.cut_ms().is_some());
    assert_eq!(Vec::from_iter(backups.keys(run.manifest()).into_keys()), [(0, "later".to_owned())]);
}

#[test]
fn no_cut_is_taken_while_a_flushall_has_run_on_some_cores_only() {
    let is_consistent = || {
        let (mut fleet, mut backups) = node(None);
        fill(&mut fleet, "old");
        let node = &mut fleet.nodes[0];
        node.node.transaction_gate.close(usize::from(CORES) - 1);
        node.cores[0].shard.engine().flush_all(START_MS).unwrap();
        backups.store_run(&mut fleet, 0, &mut |_| {}).unwrap().cut_ms().is_some()
    };
    assert!(!is_consistent());
    let _on = bugs::CUT_SPLITS_FLUSH.switch_on();
    assert!(is_consistent());
}

/// Before each read of the run, clients replace keys with more bytes than the views may keep.
#[test]
fn a_run_that_loses_all_its_cuts_has_every_key_and_says_that_it_is_not_consistent() {
    let (mut fleet, mut backups) = node(Some(4 << 20));
    let mut round = 0;
    let mut replace = |fleet: &mut Fleet| {
        round += 1;
        fill(fleet, &format!("{round:030000}"));
    };
    replace(&mut fleet);
    let run = backups.store_run(&mut fleet, 0, &mut replace).unwrap();
    assert_eq!((run.cut_ms(), backups.keys(run.manifest()).len()), (None, 40));
    assert!(backups.store_run(&mut fleet, 0, &mut |_| {}).unwrap().cut_ms().is_some());
}

#[test]
fn a_read_of_a_cut_refuses_bad_arguments() {
    let (mut fleet, _) = node(None);
    let client = (0, fleet.nodes[0].connect(0));
    for (command, cause) in [
        ("VERSIONS 1 0 0 x", "positive number"),
        ("VERSIONS 1 0 0 0", "positive number"),
        ("VERSIONS 1 0 0 1 2 3", "syntax"),
        ("CUT 7 RENEW", "syntax"),
        ("CUT 7 END x", "a number"),
        ("VERSIONS 1 0 0 7", "NOCUT the cut is unknown"),
        ("KEYS 1 0 x 7", "malformed"),
        ("KEYS 1 0 \u{1}\u{1}ab 7", "NOCUT the cut is unknown"),
    ] {
        let reply = fleet.ask(client, &format!("DYN.BACKUP {command}")).remove(0);
        assert!(reply.starts_with('-') && reply.contains(cause), "{command}: {reply}");
    }
}
