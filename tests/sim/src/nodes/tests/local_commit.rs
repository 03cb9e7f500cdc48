//! Transactions of a standalone node, across crashes and failed writes (rules TX11 to TX13 and TX20).
//!
//! In a command, `@1` stands for a hash tag of core 1. The core of the alphabetically first key coordinates.

use std::panic::catch_unwind;

use annulus::node::telemetry::metrics::Metric;
use annulus_cluster::base::mutation::{Mutation, switch};
use annulus_cluster::placement::route::Routes;
use annulus_object::Fullness;

use super::connections::{Client, integer};
use super::scripted::{LASTING, three_nodes};
use crate::clock::{Instant, MILLISECOND, SECOND};
use crate::nodes::World;
use crate::nodes::collections::numbers;
use crate::nodes::machine::client_address;
use crate::nodes::shape::Shape;
use crate::nodes::trees::TreeMode;
use crate::seeds::{Consumer, Random};

/// Within this time the cores have stored a redo record's records, and deleted it.
const CLEANUP: Instant = 200 * MILLISECOND;
/// So many elements make a list a tree.
const JOBS: usize = 120;
const LISTS: [&str; 4] = ["p@0", "q@1", "r@2", "s@0"];

fn durable() -> Shape {
    Shape { founders: 1, machines: 1, partitions: 8, ..three_nodes() }
}

fn interval() -> Shape {
    Shape { trees: Some(TreeMode::Interval), ..durable() }
}

fn memory() -> Shape {
    Shape { is_cache: true, ..durable() }
}

/// A node that starts with three cores.
struct Standalone {
    world: World,
    tags: Vec<String>,
}

impl Standalone {
    fn start(shape: Shape) -> Self {
        let mut world = World::scripted(shape);
        world.machines[0].cores = 3;
        world.machines[0].sizes.hot_log_bytes = 512 << 10;
        world.machines[0].sizes.limits.leftovers_kept_us = SECOND;
        world.start(0);
        world.run_to("the start", |world| world.unsettled(1).is_none()).unwrap();
        let core_of = |tag: &String| world.node(0).map.core_of(world.partition_of(tag));
        let tag_of = |core| (0..100).map(|number| format!("{{{number}}}")).find(|tag| core_of(tag) == core);
        Self { tags: (0..3).flat_map(tag_of).collect(), world }
    }

    /// The first of `LISTS` has the jobs.
    fn with_jobs(shape: Shape) -> Self {
        let mut node = Self::start(shape);
        node.push_jobs();
        node.world.run_for(CLEANUP);
        node
    }

    fn push_jobs(&mut self) {
        let jobs: String = (0..JOBS).map(|job| format!(" {job}")).collect();
        assert_eq!(integer(&self.ask(&format!("RPUSH p@0{jobs}"))), JOBS);
    }

    /// Sends a pipeline through a new client of a core.
    fn send(&mut self, core: u16, commands: &str) -> Client {
        let tags = self.tags.iter().enumerate();
        let commands = tags.fold(commands.to_owned(), |text, (core, tag)| text.replace(&format!("@{core}"), tag));
        let client = self.world.client(0, core % self.world.machines[0].cores);
        self.world.say(client, &commands);
        client
    }

    /// Lets a pipeline run until it waits for a slow disk.
    fn begin(&mut self, commands: &str) -> Client {
        let client = self.send(0, commands);
        self.world.run_for(3 * MILLISECOND);
        client
    }

    /// Returns the last reply.
    #[track_caller]
    fn ask(&mut self, commands: &str) -> String {
        let client = self.send(0, commands);
        let mut replies = self.world.receive(client, commands.split(';').count());
        self.world.close_client(client);
        replies.pop().unwrap()
    }

    /// Keeps all further records of a core's small log off the disk.
    fn block_log(&mut self, core: u16) {
        self.world.machines[0].stuck_log = Some(core);
        self.begin(&format!("SET blocker@{core} 1"));
    }

    fn fail_stuck_write(&mut self) {
        self.world.machines[0].stuck_log = None;
        self.world.machines[0].fails_next_write = true;
        self.world.run_to("the failure", |world| !world.machines[0].fails_next_write).unwrap();
    }

    /// Cuts the power, and starts with so many cores.
    fn crash(&mut self, cores: u16) {
        self.world.lose_power(0);
        let machine = &mut self.world.machines[0];
        machine.cores = cores;
        machine.stuck_log = None;
        machine.fails_next_write = false;
        self.await_start();
    }

    fn await_start(&mut self) {
        self.world.run_to("the start", |world| world.machines[0].serving().is_some()).unwrap();
    }

    fn redo_chunks(&mut self) -> usize {
        let cores = &mut self.world.machines[0].process.as_mut().unwrap().cores;
        cores.iter_mut().map(|core| core.shard.as_mut().unwrap().engine().pinned_count()).sum()
    }

    /// Starts a client for each list, which moves a job to the next list `count` times. The PING keeps its moves apart.
    fn begin_moves(&mut self, count: usize) -> Vec<Client> {
        let moves = |at: usize| vec![format!("RPOPLPUSH {} {}; PING", LISTS[at], LISTS[(at + 1) % 4]); count].join(";");
        (0..4).map(|at| self.send(at as u16, &moves(at))).collect()
    }

    fn end_moves(&mut self, clients: Vec<Client>, count: usize) {
        for client in clients {
            let replies = self.world.receive(client, 2 * count);
            assert!(replies.iter().all(|reply| !reply.starts_with('-')), "{replies:?}");
        }
    }

    fn jobs(&mut self) -> Vec<usize> {
        let mut jobs = LISTS.map(|list| numbers(&self.ask(&format!("LRANGE {list} 0 -1")))).concat();
        jobs.sort_unstable();
        jobs
    }

    #[track_caller]
    fn assert_each_job_once(&mut self) {
        assert_eq!(self.jobs(), Vec::from_iter(0..JOBS), "not atomic");
    }

    #[track_caller]
    fn assert_all_or_none(&mut self, keys: &str) {
        let count = integer(&self.ask(&format!("EXISTS {keys}")));
        assert!(count == 0 || count == keys.split(' ').count(), "not atomic: {count} of {keys}");
    }
}

/// Asserts that a script passes, and that a deliberate bug makes it fail with this text.
fn assert_catches(mutation: Mutation, text: &str, script: fn()) {
    script();
    let _switched = switch(Some(mutation));
    let panic = crate::panic_text(catch_unwind(script).expect_err("the bug does harm").as_ref());
    assert!(panic.contains(text), "{panic}");
}

#[test]
fn the_records_of_one_core_share_a_frame() {
    assert_catches(Mutation::FrameSplit, "not atomic", || {
        let (mut node, value) = (Standalone::start(durable()), "v".repeat(900));
        for _ in 0..4 {
            node.ask("FLUSHALL");
            node.block_log(0);
            let filler = node.begin(&vec![format!("SET filler@0 {value}"); 15].join(";"));
            node.begin(&format!("MSETNX a@0 {value} b@0 {value} c@0 {value} d@0 {value}"));
            node.world.machines[0].slow_disk = (LASTING, 20 * MILLISECOND);
            node.world.machines[0].stuck_log = None;
            node.world.receive(filler, 15);
            node.crash(3);
            node.assert_all_or_none("a@0 b@0 c@0 d@0");
        }
    });
}

#[test]
fn a_failed_frame_is_written_again_before_the_writes_that_build_on_it() {
    assert_catches(Mutation::AtomicFrameSkipped, "not atomic", || {
        let mut node = Standalone::start(durable());
        node.world.machines[0].stuck_log = Some(0);
        let transaction = node.begin("MSETNX a@0 1 b@0 1");
        let increment = node.begin("INCR a@0");
        node.fail_stuck_write();
        assert_eq!(node.world.receive(increment, 1), [":2"]);
        node.assert_all_or_none("a@0 b@0");
        assert_eq!(node.world.receive(transaction, 1), [":1"]);
        node.crash(3);
        assert_eq!(numbers(&node.ask("MGET a@0 b@0")), [2, 1]);
    });
}

#[test]
fn a_large_record_waits_for_the_transaction_that_it_builds_on() {
    assert_catches(Mutation::AtomicFrameOvertaken, "not atomic", || {
        let mut node = Standalone::start(durable());
        node.block_log(0);
        node.begin("MSETNX a@0 1 b@0 1");
        node.begin(&format!("APPEND a@0 {}", "v".repeat(2000)));
        node.world.run_for(CLEANUP);
        node.crash(3);
        node.assert_all_or_none("a@0 b@0");
    });
}

#[test]
fn a_redo_record_waits_for_the_writes_that_it_has_read() {
    assert_catches(Mutation::LentBeforeDurable, "not atomic", || {
        let mut node = Standalone::start(durable());
        node.block_log(1);
        node.begin("SET b@1 1");
        node.begin("COPY b@1 a@0");
        node.crash(3);
        node.assert_all_or_none("a@0 b@1");

        let mut node = Standalone::start(interval());
        assert_eq!(node.ask("SET b@1 1; COPY b@1 a@0"), ":1");
        node.crash(3);
        assert_eq!(node.ask("EXISTS b@1"), ":1");
    });
}

#[test]
fn a_transaction_shares_the_fate_of_a_write_that_it_has_read() {
    for command in ["SUNION a@0 b@1", "SUNION a@1 b@1", "SUNIONSTORE a@0 b@1"] {
        let mut node = Standalone::start(durable());
        node.world.machines[0].stuck_log = Some(1);
        node.begin("SADD b@1 lost");
        let reader = node.begin(command);
        node.world.run_for(CLEANUP);
        assert_eq!(node.world.replies(reader), [""; 0], "{command}");
        node.fail_stuck_write();
        let reply = node.world.receive(reader, 1).concat();
        assert!(reply.starts_with("-INDOUBT") || reply == ":0", "{command}: {reply}");
        assert_eq!(node.ask("EXISTS a@0 b@1"), ":0");
    }
}

#[test]
fn keys_stay_locked_until_their_redo_record_is_durable() {
    assert_catches(Mutation::ReturnedBeforeDurable, "not atomic", || {
        let mut node = Standalone::start(durable());
        node.block_log(0);
        node.begin("MSETNX a@0 1 b@1 1");
        node.begin("PEXPIRE b@1 1000000");
        node.crash(3);
        node.assert_all_or_none("a@0 b@1");
    });
}

#[test]
fn a_failed_write_of_an_owner_takes_nothing_back() {
    assert_catches(Mutation::AppliedRecordRolledBack, "not atomic", || {
        let mut node = Standalone::start(durable());
        node.world.machines[0].stuck_log = Some(1);
        assert_eq!(node.ask("MSETNX a@0 1 b@1 1"), ":1");
        node.world.run_for(CLEANUP);
        node.fail_stuck_write();
        node.assert_all_or_none("a@0 b@1");
        node.world.run_for(CLEANUP);
        assert_eq!(node.redo_chunks(), 0);
        node.crash(3);
        assert_eq!(node.ask("DBSIZE"), ":2");
    });
}

#[test]
fn the_keys_of_a_redo_record_in_doubt_take_no_write_until_a_restart() {
    let mut node = Standalone::start(durable());
    node.world.run_for(CLEANUP);
    node.world.machines[0].stuck_log = Some(0);
    let transaction = node.begin("MSETNX a@0 1 b@1 1");
    node.fail_stuck_write();
    node.fail_stuck_write();
    assert!(node.world.receive(transaction, 1)[0].starts_with("-INDOUBT"));
    assert!(node.ask("INCR b@1").starts_with("-MISCONF"));
    assert_eq!(node.ask("MSETNX c@2 1 d@2 1"), ":1");
    node.crash(3);
    node.assert_all_or_none("a@0 b@1");
}

#[test]
fn the_reply_waits_for_the_redo_record_alone_and_recovery_completes_it() {
    assert_catches(Mutation::RedoDroppedEarly, "lost", || {
        for cores in 1..=4 {
            let (mut node, value) = (Standalone::start(durable()), "v".repeat(40_000));
            node.ask("SET old@1 1");
            node.block_log(1);
            node.ask(&format!("MULTI; SET a@0 {value}; RENAME old@1 new@1; EXEC"));
            node.world.run_for(CLEANUP);
            for _ in 0..3 {
                node.crash(cores);
                let state = node.ask("MULTI; STRLEN a@0; EXISTS old@1; EXISTS new@1; EXEC");
                assert_eq!(numbers(&state), [40_000, 0, 1], "lost");
            }
            node.world.run_for(CLEANUP);
            assert_eq!((node.redo_chunks(), node.ask("DEL blocker@1; DBSIZE").as_str()), (0, ":2"));
        }
    });
}

#[test]
fn a_tombstone_outlasts_the_redo_record_of_its_key() {
    assert_catches(Mutation::TombstoneDroppedUnderRedo, "returns", || {
        let mut node = Standalone::start(durable());
        node.block_log(2);
        assert_eq!(node.ask("MSETNX a@0 1 b@1 1 c@2 1; DEL b@1"), ":1");
        node.world.run_for(CLEANUP);
        // Both logs are flushed, so the redo record moves to a partition file.
        for _ in 0..400 {
            node.ask("MSET filler@0 1 filler@1 1");
        }
        node.world.run_for(SECOND);
        node.crash(3);
        assert_eq!(node.ask("MGET a@0 b@1 c@2"), "*3 $1 1 $-1 $1 1", "a deleted key returns");
    });
}

#[test]
fn a_tree_that_expires_while_it_is_locked_keeps_its_pages() {
    let mut node = Standalone::with_jobs(durable());
    // The root drops the patches of the stored pages.
    node.ask("RPOPLPUSH p@0 p@0; PEXPIRE p@0 100");
    node.block_log(1);
    let transaction = node.begin("MULTI; SET a@1 1; PERSIST p@0; EXEC");
    node.world.run_for(10 * SECOND);
    node.world.machines[0].stuck_log = None;
    assert_eq!(node.world.receive(transaction, 4)[3], "*2 +OK :1");
    node.crash(3);
    node.assert_each_job_once();
}

#[test]
fn a_tree_that_is_evicted_while_it_is_locked_stays_evicted() {
    let mut node = Standalone::start(memory());
    for _ in 0..4 {
        node.push_jobs();
        let client = node.send(0, &["MULTI; INCR a@1; PEXPIRE p@0 1000000; EXEC; PING"; 20].join(";"));
        node.world.run_for(MILLISECOND);
        let core = &mut node.world.machines[0].process.as_mut().unwrap().cores[0];
        let engine = core.shard.as_mut().unwrap().engine();
        for partition in engine.partitions() {
            engine.raise_eviction_horizon(partition, engine.clock());
        }
        node.world.receive(client, 100);
        assert_eq!(node.ask("EXISTS p@0"), ":0");
    }
}

#[test]
#[ignore = "slow"]
fn random_crashes_and_failed_writes_keep_each_job_once() {
    for (seed, shape) in (1..).zip([durable(), interval()]) {
        let (mut node, mut random) = (Standalone::with_jobs(shape), Random::new(seed, Consumer::Workload, 0));
        for _ in 0..12 {
            node.begin_moves(30);
            node.send(1, "MULTI; RENAME p@0 t@1; RENAME q@1 p@0; RENAME t@1 q@1; EXEC");
            node.send(2, &["RPOPLPUSH p@0 p@0; RPOPLPUSH q@1 q@1; MULTI; INCR x@1; INCR y@2; EXEC"; 20].join(";"));
            node.world.run_for(random.below(30 * MILLISECOND));
            node.world.machines[0].fails_next_write = random.one_in(3);
            node.world.run_for(random.below(30 * MILLISECOND));
            node.crash(random.between(1, 4) as u16);
            node.assert_each_job_once();
            assert_eq!(node.ask("GET x@1"), node.ask("GET y@2"));
        }
        assert!(node.world.count(Metric::Checkpoints) > 1);
    }
}

#[test]
fn a_full_node_moves_jobs_and_refuses_growth_whole() {
    for (fullness, error) in [(Fullness::Memory, "-OOM"), (Fullness::Disk, "-MISCONF")] {
        let mut node = Standalone::with_jobs(durable());
        node.world.fill(0, fullness);
        node.world.run_for(CLEANUP);
        assert!(node.ask("MULTI; LPOP p@0; SET new@1 1; EXEC").contains(error));
        let clients = node.begin_moves(100);
        node.end_moves(clients, 100);
        node.crash(3);
        node.assert_each_job_once();
    }
}

#[test]
fn a_value_that_one_core_cannot_store_changes_no_key() {
    for shape in [durable(), memory()] {
        let mut node = Standalone::start(shape);
        for key in ["b@0", "b@1"] {
            let reply = node.ask(&format!("MULTI; SET a@0 1; SETRANGE {key} 1000000 x; EXEC"));
            assert!(reply.starts_with('-'), "{reply}");
            assert_eq!(node.ask("DBSIZE"), ":0");
        }
    }
}

#[test]
#[ignore = "slow"]
fn no_job_moves_across_a_flush() {
    assert_catches(Mutation::BarrierWithoutDrain, "survive", || {
        for shape in [durable(), interval(), memory()] {
            let mut node = Standalone::start(shape);
            for command in ["FLUSHALL", "FLUSHDB"].repeat(3) {
                node.push_jobs();
                let clients = node.begin_moves(20);
                node.world.run_for(2 * MILLISECOND);
                assert_eq!(node.ask(command), "+OK");
                node.end_moves(clients, 20);
                assert_eq!(node.ask("DBSIZE"), ":0", "jobs survive");
            }
        }
    });
}

#[test]
fn a_flush_keeps_the_redo_record_of_a_read_only_core() {
    assert_catches(Mutation::FlushDropsNeededRedo, "the write is lost", || {
        let mut node = Standalone::start(durable());
        node.ask("SET b@1 old");
        assert_eq!(node.ask("MULTI; SET a@0 new; SET b@1 new; EXEC"), "*2 +OK +OK");
        node.refuse_writes(1);
        assert!(node.ask("FLUSHALL").starts_with('-'));
        node.crash(3);
        assert_eq!(node.ask("GET b@1"), "$3 new", "the write is lost");
    });
}

#[test]
#[ignore = "slow"]
fn a_snapshot_has_each_transaction_whole() {
    assert_catches(Mutation::BarrierWithoutDrain, "not atomic", || {
        for shape in [durable(), interval()] {
            let mut node = Standalone::with_jobs(shape);
            for _ in 0..4 {
                let clients = node.begin_moves(20);
                node.world.run_for(5 * MILLISECOND);
                node.world.take_snapshot(0, |world| world.run_until(world.now + MILLISECOND)).unwrap();
                node.end_moves(clients, 20);
                node.world.halt(0);
                node.world.machines[0].roll_back();
                node.world.start(0);
                node.await_start();
                node.assert_each_job_once();
            }
        }
    });
}

#[test]
fn a_shutdown_leaves_no_redo_record() {
    for shape in [durable(), interval()] {
        let mut node = Standalone::with_jobs(shape);
        node.begin_moves(50);
        node.world.run_for(5 * MILLISECOND);
        node.world.stop(0, MILLISECOND);
        node.await_start();
        assert_eq!(node.redo_chunks(), 0);
        node.assert_each_job_once();
    }
}

#[test]
#[ignore = "slow"]
fn transactions_go_on_across_a_first_join() {
    let mut node = Standalone::with_jobs(Shape { machines: 3, ..durable() });
    node.world.machines[0].slow_disk = (node.world.now + SECOND, 20 * MILLISECOND);
    let clients = node.begin_moves(30);
    for other in 1..3 {
        node.world.start(other);
    }
    node.world.run_to("the others", |world| world.unsettled(3).is_none()).unwrap();
    assert!(node.world.count(Metric::TransactionCommits) < 4 * 30, "the first peer comes amid the moves");
    for other in 1..3 {
        node.world.ask_to_join(other);
    }
    node.end_moves(clients, 30);
    node.world.mend().unwrap();
    node.assert_each_job_once();
}

/// The status line names a founder that holds partitions back with these words.
const HOLDS_BACK: &str = "cannot write its last transactions";

impl Standalone {
    fn refuse_writes(&mut self, core: usize) {
        let cores = &mut self.world.machines[0].process.as_mut().unwrap().cores;
        cores[core].shard.as_mut().unwrap().engine().refuse_writes();
    }

    fn start_others(&mut self) {
        (1..self.world.machines.len()).for_each(|other| self.world.start(other));
        self.world.run_for(2 * SECOND);
    }

    /// Lets all other nodes join.
    fn grow(&mut self) {
        self.start_others();
        (1..self.world.machines.len()).for_each(|other| self.world.ask_to_join(other));
        self.world.wait_for_first_join().unwrap();
    }

    /// The reply to a command that a new node gets while it does not reach the founder.
    fn ask_without_founder(&mut self, command: &str) -> String {
        self.world.isolate(0);
        let reply = self.world.try_script(1, command).unwrap();
        self.world.reconnect();
        reply
    }
}

#[test]
#[ignore = "slow"]
fn no_node_joins_until_a_read_only_core_has_completed_its_transaction() {
    let mut node = Standalone::start(Shape { machines: 3, ..durable() });
    assert_eq!(node.ask("MULTI; SET a@0 new; SET b@1 new; EXEC"), "*2 +OK +OK");
    node.refuse_writes(1);
    node.start_others();
    for asked in [0, 1] {
        let reply = node.world.try_script(asked, &format!("DYN.ADMIN JOIN {}", client_address(1))).unwrap();
        assert!(reply.starts_with("-ERR no node can join now") && reply.ends_with("restart it"), "{reply}");
    }
    assert_eq!(node.ask("INCR c@0"), ":1");
    (1..3).for_each(|other| node.world.ask_to_join(other));
    node.world.wait_for_first_join().unwrap();
    node.world.heal().unwrap();
    assert_eq!(node.ask_without_founder(&format!("APPEND b{} er", node.tags[1])), ":5");
}

/// The new nodes are the way to rescue its data.
#[test]
#[ignore = "slow"]
fn nodes_join_a_read_only_core_that_has_completed_its_transactions() {
    let mut node = Standalone::start(Shape { machines: 3, ..durable() });
    assert_eq!(node.ask("MULTI; SET a@0 new; SET b@1 new; EXEC"), "*2 +OK +OK");
    node.world.run_for(CLEANUP);
    node.refuse_writes(1);
    node.grow();
    node.world.run_for(5 * SECOND);
    assert_eq!(node.world.node(0).metrics.sum(Metric::ReadOnly), 1);
    assert_eq!(node.ask_without_founder(&format!("APPEND b{} er", node.tags[1])), ":5");
}

/// Lets a standalone node grow to so many nodes, while one core has a redo record and the next one becomes read-only. Restarts it
/// when the records of the partitions that it has handed off are gone. Returns the length of a value that only the redo record
/// had, after two more bytes.
fn length_after_joins(machines: usize, coordinator: u16) -> String {
    let mut node = Standalone::start(Shape { machines, ..durable() });
    let owner = (coordinator + 1) % 3;
    node.block_log(owner);
    assert_eq!(node.ask(&format!("MULTI; SET a@{coordinator} new; SET b@{owner} new; EXEC")), "*2 +OK +OK");
    node.grow();
    node.refuse_writes(owner.into());
    node.world.machines[0].stuck_log = None;
    node.world.run_for(5 * SECOND);
    for asked in [0, 1] {
        let status = node.world.try_script(asked, "DYN.ADMIN STATUS").unwrap();
        assert!(status.contains(HOLDS_BACK) && status.contains("holds-back"), "{status}");
    }
    if machines > 3 {
        node.world.run_for(25 * SECOND);
    }
    println!(
        "DEBUG {coordinator} chunks {} {}",
        node.redo_chunks(),
        node.world.try_script(0, "DYN.ADMIN MOVES").unwrap()
    );
    let append = format!("APPEND b{} er", node.tags[usize::from(owner)]);
    let early = node.ask_without_founder(&append);
    node.world.heal().unwrap();
    if early.starts_with('-') { node.world.script(1, &append).unwrap() } else { early }
}

#[test]
#[ignore = "slow"]
fn joins_wait_for_the_redo_record_of_a_read_only_core() {
    assert_eq!(length_after_joins(3, 0), ":5");
    let _on = annulus::deliberate_bug("catch-up-misses-redo").unwrap().switch_on();
    assert_eq!(length_after_joins(3, 0), ":2");
}

/// A core of the founder whose first partition, which has its redo records, moves away when five nodes join.
fn core_that_hands_off_its_redo_records() -> u16 {
    let mut node = Standalone::start(Shape { machines: 6, ..durable() });
    node.grow();
    let founder = node.world.node(0);
    let view = founder.view.get();
    let stays = |core: u16| view.routes.target_replicas(founder.map.owned(core).start as u16).contains(&view.own);
    (0..3).find(|core| !stays(*core)).expect("half of the partitions move away")
}

#[test]
#[ignore = "slow"]
fn a_founder_keeps_the_partition_with_a_redo_record_that_another_core_needs() {
    let coordinator = core_that_hands_off_its_redo_records();
    assert_eq!(length_after_joins(6, coordinator), ":5");
    let _on = annulus::deliberate_bug("redo-chunks-handed-off").unwrap().switch_on();
    assert_eq!(length_after_joins(6, coordinator), ":2");
}

/// Lets a transaction end in doubt while two nodes join. Returns whether they serve its key of this core before the founder's
/// restart.
fn serves_key_in_doubt(core: usize) -> bool {
    let mut node = Standalone::start(Shape { machines: 3, ..durable() });
    node.world.run_for(CLEANUP);
    node.world.machines[0].stuck_log = Some(0);
    let transaction = node.begin(&format!("MSETNX a@0 1 b@{core} 1"));
    node.grow();
    node.fail_stuck_write();
    node.fail_stuck_write();
    assert!(node.world.receive(transaction, 1)[0].starts_with("-INDOUBT"));
    node.world.run_for(5 * SECOND);
    assert!(node.world.try_script(1, "DYN.ADMIN STATUS").unwrap().contains(HOLDS_BACK));
    let reply = node.ask_without_founder(&format!("PERSIST b{}", node.tags[core]));
    node.world.heal().unwrap();
    let count = node.ask_without_founder(&format!("EXISTS a{} b{}", node.tags[0], node.tags[core]));
    assert!(count == ":0" || count == ":2", "not atomic: {count}");
    !reply.starts_with('-')
}

/// The commit is an atomic frame in one case, and a redo record in the other.
#[test]
#[ignore = "slow"]
fn a_commit_in_doubt_keeps_its_partitions_from_being_copied() {
    assert_eq!([0, 1].map(serves_key_in_doubt), [false; 2]);
    let _on = annulus::deliberate_bug("doubtful-commit-copied").unwrap().switch_on();
    assert_eq!([0, 1].map(serves_key_in_doubt), [true; 2]);
}
