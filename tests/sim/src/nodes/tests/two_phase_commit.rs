//! The rules TX1 to TX10, each with its deliberate bugs. Node 0 coordinates a transaction on the keys `$x` and `$y`, and proposes
//! the rounds of its commit record. All rounds have a prepare phase, except in `own_copies`. With `ANNULUS_STORY=1` a failed test prints its messages.

mod interference;
mod large_transactions;
mod own_copies;

use annulus::node::telemetry::metrics::Metric;
use annulus::shard::Shard;
use annulus_cluster::base::mutation::{Mutation, switch};
use annulus_engine::disk::memory::MemoryDisk;

use super::connections::{Client, context_in};
use super::interception::Envelope;
use super::interception::MessageKind::{Accept, AcceptIntent, Other, Prepare, Replicate, Signal};
use super::scripted::{LASTING, cluster_with};
use crate::clock::{MILLISECOND, SECOND};
use crate::nodes::World;
use crate::nodes::transactions::TAKEOVER;
use crate::trace::Trace;
use Subject::{Record, X, Y};

const TRANSFER: &str = "EVAL <calls> 2 $x $y DECR,$x INCR,$y";
const AUDIT: &str = "EVAL <calls> 2 $x $y GET,$x GET,$y";

/// The register that a message is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Subject {
    X,
    Y,
    /// The commit record, or a batch's outcome.
    Record,
}

/// Three nodes, on which both keys begin at 10.
struct Stage {
    world: World,
    keys: [String; 2],
}

impl Stage {
    fn new(proposers: [usize; 2]) -> Self {
        Self::with_flags(proposers, &[])
    }

    /// `$x` precedes `$y` in the lock order. Their partitions differ from each other, and from the low ones of the commit records.
    fn with_flags(proposers: [usize; 2], flags: &[(&'static str, &str)]) -> Self {
        let (mut world, _) = cluster_with::<3>(1, flags);
        world.wiretap.provisional.get_or_insert_default();
        world.trace = Trace::new(std::env::var_os("ANNULUS_STORY").is_some());
        let keys = [0, 1].map(|index: u16| {
            let fits = |key: &String| {
                let partition = world.partition_of(key);
                let hash = world.engine_of(0, partition).key(key.as_bytes(), partition).hash;
                partition / 16 == 2 + index
                    && hash >> 127 == u128::from(index)
                    && world.replicas_of(key)[0] == proposers[usize::from(index)]
            };
            (0..10_000).map(|number| format!("k{number}")).find(fits).unwrap()
        });
        let mut stage = Self { world, keys };
        stage.on_each_core(|shard| shard.set_prepares_transactions(true));
        assert_eq!(stage.ask(0, "INCRBY $x 10; INCRBY $y 10"), "10 10");
        stage.world.run_for(10 * MILLISECOND);
        stage
    }

    fn on_each_core(&mut self, change: impl Fn(&mut Shard<MemoryDisk>)) {
        let processes = self.world.machines.iter_mut().filter_map(|machine| machine.process.as_mut());
        for core in processes.flat_map(|process| &mut process.cores) {
            change(core.shard.as_mut().expect("no turn is running"));
        }
    }

    /// Sends commands through a new client.
    fn begin(&mut self, node: usize, commands: &str) -> Client {
        self.world.tell(|| format!("a client of n{node} sends {commands}"));
        let client = self.world.client(node, 0);
        self.world.say(client, &commands.replace("$x", &self.keys[0]).replace("$y", &self.keys[1]));
        client
    }

    /// The values in the next replies, and the first word of each error.
    #[track_caller]
    fn receive(&mut self, client: Client, count: usize) -> String {
        let replies = self.world.receive(client, count);
        let words = replies.iter().flat_map(|it| it.split(' ').take(if it.starts_with('-') { 1 } else { usize::MAX }));
        let values = words.filter(|word| !word.starts_with(['*', '$'])).map(|word| word.trim_start_matches(':'));
        values.collect::<Vec<_>>().join(" ")
    }

    /// Returns at the last reply, before any cleanup.
    #[track_caller]
    fn ask(&mut self, node: usize, commands: &str) -> String {
        let client = self.begin(node, commands);
        self.receive(client, commands.split(';').count())
    }

    fn hold(&mut self, filter: fn(Subject, Envelope) -> bool) {
        let [x, y] = self.keys.each_ref().map(|key| Some(self.world.partition_of(key)));
        self.world.hold(move |message| match message.partition {
            partition if partition == x => filter(X, message),
            partition if partition == y => filter(Y, message),
            _ => filter(Record, message),
        });
    }

    /// Sends a command, and runs until the filter holds a message.
    #[track_caller]
    fn begin_until(&mut self, node: usize, command: &str, filter: fn(Subject, Envelope) -> bool) -> Client {
        self.hold(filter);
        let client = self.begin(node, command);
        self.world.run_to_held();
        client
    }

    /// A transfer that is acknowledged, and still has its intents.
    fn committed() -> Self {
        let mut stage = Self::new([1, 1]);
        assert_eq!(stage.ask(0, TRANSFER), "9 11");
        stage
    }

    /// Begins a transfer whose entry is chosen, which its coordinator does not learn.
    fn commit_in_doubt(&mut self) -> Client {
        let client = self.begin_until(0, TRANSFER, |subject, it| subject == Record && it.kind == Accept);
        self.world.deliver_held();
        self.hold(|subject, it| subject == Record && it.to == 0);
        self.world.run_to_held();
        client
    }

    /// Gives `$x` concurrent values, each with its options. Returns the context of the last write, which is the newest.
    fn add_siblings(&mut self, values: &[&str]) -> String {
        let mut context = String::new();
        for value in values {
            let client = self.world.client(2, 0);
            let command = ["DYN.PUT", &self.keys[0]].into_iter().chain(value.split(' ')).chain(["CONTEXT", ""]);
            self.world.say_bytes(client, &command.map(str::as_bytes).collect::<Vec<_>>());
            context = context_in(&self.world.receive(client, 1)[0]);
            self.world.run_for(10 * MILLISECOND);
        }
        context
    }

    /// The concurrent values of `$x`, the newest first.
    fn siblings(&mut self) -> String {
        let reply = self.ask(1, "DYN.GET $x");
        reply.split(' ').filter(|word| word.len() == 2).collect::<Vec<_>>().join(" ")
    }

    fn kill(&mut self, node: usize) {
        self.world.crash(node, LASTING, false);
    }

    /// Kills a node once its log is written, and waits for a healthy cluster.
    fn restart(&mut self, node: usize) {
        self.world.run_for(2 * MILLISECOND);
        self.world.crash(node, MILLISECOND, false);
        self.world.heal().unwrap();
    }
}

impl Drop for Stage {
    fn drop(&mut self) {
        print!("{}", self.world.trace.story(None));
    }
}

/// Runs a script without a bug and with each one, and compares its results.
#[track_caller]
fn check(correct: &str, bugs: &[(Mutation, &str)], script: impl Fn() -> String) {
    assert_eq!(script(), correct);
    for (bug, wrong) in bugs {
        let _on = switch(Some(*bug));
        assert_eq!(script(), *wrong, "{bug:?}");
    }
}

#[test]
fn batches_that_lock_in_opposite_orders_end_before_any_timeout() {
    check("2 replies", &[(Mutation::LocksNeverYield, "0 replies")], || {
        let mut stage = Stage::new([0, 1]);
        let clients = [0, 1].map(|node| stage.begin_until(node, TRANSFER, |_, it| it.kind == Prepare));
        stage.world.run_for(MILLISECOND);
        stage.world.deliver_held();
        stage.world.run_for(50 * MILLISECOND);
        let replies = clients.into_iter().flat_map(|client| stage.world.replies(client));
        format!("{} replies", replies.filter(|reply| reply.starts_with("*2")).count())
    });
}

#[test]
#[ignore = "slow"]
fn a_batch_that_has_lost_a_read_lock_runs_again_and_writes_once() {
    let bugs = [
        (Mutation::ReadsNotValidated, "10 111"),
        (Mutation::ValidationBeforeLastLock, "10 111"),
        (Mutation::LoneWriteSkipsIntent, "110 112"),
    ];
    check("110 111", &bugs, || {
        let mut stage = Stage::new([0, 1]);
        let client = stage.begin_until(0, "EVAL <calls> 1 $x GET,$x INCR,$y", |subject, _| subject == Y);
        stage.hold(|subject, it| subject == Y && it.from == 0 || subject == X && it.to == 0);
        assert_eq!([stage.ask(1, "INCRBY $x 100"), stage.ask(1, "INCRBY $y 100")], ["110", "110"]);
        stage.world.deliver_held();
        stage.receive(client, 1)
    });
}

#[test]
fn a_write_in_doubt_stays_once_a_transaction_has_read_it() {
    check("11 10", &[(Mutation::UnchosenReadNotRewritten, "10 10")], || {
        let mut stage = Stage::new([0, 1]);
        // After a round without a write the next one is classic, so its proposer stores the write at once.
        assert_eq!(stage.ask(0, "SETNX $x 0"), "0");
        stage.hold(|_, it| matches!(it.kind, Accept | Replicate));
        assert_eq!(stage.ask(0, "INCR $x"), "-INDOUBT");
        stage.hold(|_, it| it.kind == Replicate);
        assert_eq!(stage.ask(0, AUDIT), "11 10");
        stage.kill(0);
        stage.ask(1, AUDIT)
    });
}

#[test]
#[ignore = "slow"]
fn a_transaction_that_sees_a_set_sees_the_one_before() {
    for (call, correct, wrong) in [("GET", "20 30", "10 30"), ("INCR", "21 30", "11 30")] {
        check(correct, &[(Mutation::PlainWriteIgnored, wrong)], || {
            let mut stage = Stage::new([0, 1]);
            let script = format!("EVAL <calls> 1 $x {call},$x GET,$y");
            let client = stage.begin_until(0, &script, |subject, it| subject == Y && it.from == 0);
            assert_eq!([stage.ask(1, "SET $x 20"), stage.ask(1, "SET $y 30")], ["+OK", "+OK"]);
            stage.world.deliver_held();
            stage.receive(client, 1)
        });
    }
}

/// The tombstone of `$x` is not known to be chosen, so the transaction writes it again instead of validating it.
#[test]
fn a_transaction_that_rewrites_a_tombstone_notices_a_set() {
    let audit_beside_sets = || {
        let mut stage = Stage::new([1, 1]);
        assert_eq!(stage.ask(0, "DEL $x"), "1");
        // The notice of that commit is held too.
        let client = stage.begin_until(0, AUDIT, |subject, it| it.from == 0 && (subject == Y || it.kind == Other));
        stage.world.run_for(5 * MILLISECOND);
        assert_eq!([stage.ask(1, "SET $x 20"), stage.ask(1, "SET $y 30")], ["+OK", "+OK"]);
        stage.world.deliver_held();
        stage.receive(client, 1)
    };
    assert_eq!(audit_beside_sets(), "20 30");
    let _on = annulus::deliberate_bug("tombstone-reports-no-set").unwrap().switch_on();
    assert_eq!(audit_beside_sets(), "30");
}

/// Otherwise the SET would come after the batch, and the later GET before it.
#[test]
fn a_set_that_replaces_an_intent_before_the_last_one_is_chosen_repeats_the_batch() {
    let transfer_beside_a_set = || {
        let mut stage = Stage::new([1, 1]);
        let client = stage.begin_until(0, TRANSFER, |subject, it| subject == Y && it.kind == AcceptIntent);
        stage.world.run_for(5 * MILLISECOND);
        assert_eq!(stage.ask(2, "SET $x 20"), "+OK");
        assert_eq!(stage.ask(2, "GET $y"), "10");
        stage.world.deliver_held();
        stage.receive(client, 1)
    };
    assert_eq!(transfer_beside_a_set(), "19 11");
    let _on = annulus::deliberate_bug("writes-not-validated").unwrap().switch_on();
    assert_eq!(transfer_beside_a_set(), "9 11");
}

#[test]
fn a_fourth_attempt_tolerates_a_set_unless_transactions_are_strict() {
    for (mode, races) in [("auto", 1), ("strict", 0)] {
        let mut stage = Stage::with_flags([0, 1], &[("transactions", mode)]);
        let client = stage.begin(0, TRANSFER);
        for _ in 0..4 {
            stage.hold(|subject, it| subject == Y && it.from == 0 && it.kind == Prepare);
            stage.world.run_to_held();
            stage.world.run_for(2 * MILLISECOND);
            assert_eq!(stage.ask(1, "SET $x 20"), "+OK");
            stage.world.deliver_held();
        }
        assert_eq!(stage.receive(client, 1), "19 11");
        // A core publishes its counts at its next tick.
        stage.world.run_for(SECOND / 2);
        assert_eq!(stage.world.count(Metric::TransactionRaces), races, "{mode}");
    }
}

#[test]
fn a_watch_outlasts_conflicts_on_another_key_and_tolerates_no_set_of_its_own() {
    for last_write in ["SET $x 20", "SET $y 30"] {
        let mut stage = Stage::new([0, 1]);
        let client = stage.begin(0, "WATCH $y; MULTI; DECR $x; INCR $y; EXEC");
        for attempt in 1..=4 {
            match attempt == 4 && last_write.contains("$y") {
                true => stage.hold(|subject, it| subject == X && it.kind == AcceptIntent),
                false => stage.hold(|subject, it| subject == Y && it.from == 0 && it.kind == Prepare),
            }
            stage.world.run_to_held();
            stage.world.run_for(2 * MILLISECOND);
            assert_eq!(stage.ask(1, if attempt == 4 { last_write } else { "SET $x 20" }), "+OK");
            stage.world.deliver_held();
        }
        let is_committed = stage.receive(client, 5).ends_with("19 11");
        assert_eq!(is_committed, last_write.contains("$x"));
        if !is_committed {
            assert_eq!(stage.ask(2, AUDIT), "20 30");
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_batch_whose_intent_is_lost_runs_again() {
    check("9 11", &[(Mutation::CommitBeforeIntents, "10 11")], || {
        let mut stage = Stage::new([1, 1]);
        let client = stage.begin_until(0, TRANSFER, |subject, it| subject == X && it.kind == AcceptIntent);
        stage.world.lose_held();
        assert_eq!(stage.receive(client, 1), "9 11");
        stage.ask(2, AUDIT)
    });
}

#[test]
fn a_batch_cannot_commit_after_a_reader_has_rolled_it_back() {
    check("109 11", &[(Mutation::CommitIgnoresClosed, "110 11"), (Mutation::AbortWithoutClosing, "110 11")], || {
        let mut stage = Stage::new([1, 1]);
        let client = stage.begin_until(0, TRANSFER, |subject, it| subject == Record && it.kind == Prepare);
        stage.hold(|subject, it| subject == Record && it.to == 0);
        assert_eq!(stage.ask(1, "INCRBY $x 100"), "110");
        stage.world.deliver_held();
        stage.receive(client, 1);
        stage.ask(2, AUDIT)
    });
}

#[test]
#[ignore = "slow"]
fn a_commit_in_doubt_takes_effect_once() {
    check("9 11", &[(Mutation::DoubtCountsAsAbort, "108 11")], || {
        let mut stage = Stage::new([1, 1]);
        let client = stage.commit_in_doubt();
        assert_eq!(stage.ask(1, "INCRBY $x 100"), "109");
        stage.world.lose_held();
        stage.receive(client, 1)
    });
}

#[test]
#[ignore = "slow"]
fn a_commit_that_was_swept_meanwhile_stays_in_doubt() {
    check("-INDOUBT, 9 11", &[(Mutation::ForgottenCountsAsAbort, "8 12, 8 12")], || {
        let mut stage = Stage::with_flags([1, 1], &[("deadline", "10s")]);
        let client = stage.commit_in_doubt();
        stage.world.isolate(0);
        stage.world.lose_held();
        stage.world.wait_for_cleanup(&[1, 2]).unwrap();
        stage.world.reconnect();
        format!("{}, {}", stage.receive(client, 1), stage.ask(2, AUDIT))
    });
}

#[test]
#[ignore = "slow"]
fn an_entry_on_one_replica_is_chosen_before_it_counts() {
    check("109 11", &[(Mutation::OutcomeFromQuorumRead, "109 10")], || {
        let mut stage = Stage::new([1, 1]);
        stage.begin_until(0, TRANSFER, |subject, it| subject == Record && it.kind == Accept);
        stage.hold(|subject, it| subject == Y || it.kind == Replicate);
        stage.restart(0);
        assert_eq!(stage.ask(1, "INCRBY $x 100"), "109");
        stage.kill(0);
        stage.world.lose_held();
        stage.ask(2, AUDIT)
    });
}

#[test]
fn a_commit_outlives_the_memory_of_its_coordinator() {
    check("9 11", &[(Mutation::RestartAnswersAborted, "10 10")], || {
        let mut stage = Stage::committed();
        stage.hold(|subject, it| subject != Record && it.from == 0);
        stage.restart(0);
        stage.ask(2, AUDIT)
    });
}

#[test]
#[ignore = "slow"]
fn a_rollback_hides_no_set() {
    check("50 10", &[(Mutation::ImageGetsNewBirth, "10 10")], || {
        let mut stage = Stage::new([1, 1]);
        stage.hold(|_, it| it.from == 2);
        assert_eq!(stage.ask(2, "DYN.CONSISTENCY W 1 PW 0; SET $x 50"), "+OK +OK");
        stage.hold(|subject, it| it.from == 2 || subject == Record);
        stage.world.run_for(10 * MILLISECOND);
        stage.begin(0, TRANSFER);
        stage.world.run_to("an intent", |world| world.leftover(1).is_some()).unwrap();
        stage.world.run_for(10 * MILLISECOND);
        stage.kill(0);
        stage.world.lose_held();
        stage.ask(1, AUDIT)
    });
}

#[test]
fn a_get_shows_an_acknowledged_transaction() {
    check("9", &[(Mutation::GetShowsBefore, "10")], || Stage::committed().ask(2, "GET $x"));
}

#[test]
#[ignore = "slow"]
fn a_get_shows_nothing_of_a_coordinator_that_died_before_its_commit() {
    check("10", &[(Mutation::GetShowsAfter, "9")], || {
        let mut stage = Stage::new([0, 1]);
        stage.begin_until(0, TRANSFER, |subject, it| subject == Record && it.kind == Prepare);
        stage.world.crash(0, LASTING, true);
        stage.world.lose_held();
        let deadline = stage.world.now + TAKEOVER;
        let shown = stage.ask(2, "GET $x");
        assert_eq!(stage.ask(1, TRANSFER), "9 11");
        assert!(stage.world.now < deadline);
        shown
    });
}

#[test]
#[ignore = "slow"]
fn a_get_that_the_cleanup_overtakes_reads_again() {
    check("9", &[(Mutation::GetTrustsMissingEntry, "10")], || {
        let mut stage = Stage::committed();
        let client = stage.begin_until(2, "GET $x", |_, it| it.kind == Signal);
        stage.receive(client, 1)
    });
}

#[test]
fn an_entry_stays_after_a_failed_cleanup() {
    check("9 11", &[(Mutation::EntryDroppedEarly, "10 11")], || {
        let mut stage = Stage::committed();
        stage.hold(|subject, _| subject == X);
        stage.world.run_for(3 * SECOND);
        stage.kill(0);
        stage.world.lose_held();
        stage.ask(2, AUDIT)
    });
}

#[test]
#[ignore = "slow"]
fn a_write_on_one_replica_hides_no_intent_from_the_cleanup() {
    check("109 11", &[(Mutation::CleanupTrustsQuorumRead, "10 11")], || {
        let mut stage = Stage::committed();
        stage.begin_until(1, "INCRBY $x 100", |subject, it| subject == X && it.kind == Accept);
        // The cleanup's forwarded prepare is lost, so node 0 proposes the round, and hears node 1.
        stage.hold(|subject, it| subject == X && it.from == 0 && it.kind == Prepare);
        stage.world.run_to_held();
        stage.hold(|subject, it| {
            subject == X && (it.to == 2 || it.kind == Replicate || it.from == 1 && it.kind == Accept)
        });
        stage.world.run_for(800 * MILLISECOND);
        stage.kill(1);
        stage.hold(|_, it| it.kind == Signal);
        stage.ask(2, AUDIT)
    });
}
