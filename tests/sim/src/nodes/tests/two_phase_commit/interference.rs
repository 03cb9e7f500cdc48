//! Transactions beside checkpoints, the admission window, receipts, writes without a majority, and a shutdown.

use annulus::node::telemetry::metrics::Metric;
use annulus_cluster::base::mutation::Mutation;

use super::Subject::{Record, X, Y};
use super::{AUDIT, Stage, Subject, TRANSFER, check};
use crate::clock::{MILLISECOND, SECOND};
use crate::nodes::tests::connections::context_in;
use crate::nodes::tests::interception::Envelope;
use crate::nodes::tests::interception::MessageKind::{Accept, AcceptIntent, Check, Prepare, Replicate, Validate};
use crate::nodes::tests::scripted::{LASTING, cluster_with};
use crate::nodes::transactions::TAKEOVER;

/// The moves write several times the 16 KiB at which a redo log is full. One push of 60 jobs fills over half a record.
#[test]
#[ignore = "slow"]
fn lists_that_always_have_an_intent_are_checkpointed() {
    for (nodes, jobs_per_push) in [(&[0, 0][..], 5), (&[0, 1, 2], 60)] {
        let mut stage = Stage::with_flags([1, 2], &[("page-size", "64")]);
        let jobs: Vec<_> = (0..90).map(|job| format!("{job:0600}")).collect();
        stage.ask(0, "DEL $x $y");
        for chunk in jobs.rchunks(jobs_per_push).rev() {
            stage.ask(0, &format!("RPUSH $x {}", chunk.join(" ")));
        }
        let clients: Vec<_> = nodes.iter().map(|node| stage.world.client(*node, 0)).collect();
        let began = stage.world.now;
        stage.world.repeat(&clients, &format!("LMOVE {} LEFT RIGHT", stage.keys.join(" ")), 90).unwrap();
        assert!(stage.world.now < began + 2 * SECOND, "a batch has waited for a timeout");
        assert!(stage.world.count(Metric::Checkpoints) > 3);
        assert_eq!(stage.ask(2, "LRANGE $y 0 -1; EXISTS $x"), jobs.join(" ") + " 0");
    }
}

#[test]
fn a_validation_does_not_queue_behind_a_batch_that_waits_for_its_intent() {
    let mut stage = Stage::new([1, 1]);
    let first = stage.begin_until(0, "EVAL <calls> 2 $x $y GET,$x INCRBY,$y,100", |_, it| it.kind == Validate);
    stage.world.run_for(10 * MILLISECOND);
    let second = stage.begin(2, TRANSFER);
    // The first batch's lease on `$x` ends.
    stage.world.run_for(500 * MILLISECOND);
    stage.world.deliver_held();
    let delivered = stage.world.now;
    assert_eq!([stage.receive(second, 1), stage.receive(first, 1)], ["9 11", "9 111"]);
    assert!(stage.world.now < delivered + 50 * MILLISECOND);
}

#[test]
#[ignore = "slow"]
fn reads_that_fill_the_admission_window_delay_no_decision() {
    const KEYS: usize = 300;
    let on_all = |name: &str| (0..KEYS).map(|key| format!("{name}{{$x}}{key}")).collect::<Vec<_>>();
    for (reader, value) in [(0, "1"), (1, "0")] {
        let mut stage = Stage::new([1, 1]);
        let script = format!("EVAL <calls> 0 {}", on_all("INCR,").join(" "));
        stage.begin_until(0, &script, |subject, it| subject == Record && it.kind == Prepare);
        let client = stage.begin(reader, &on_all("STRLEN ").join(";"));
        stage.world.run_for(10 * MILLISECOND);
        if reader != 0 {
            stage.kill(0);
        }
        stage.world.deliver_held();
        let deadline = stage.world.now + TAKEOVER;
        assert_eq!(stage.receive(client, KEYS), [value; KEYS].join(" "));
        assert!(stage.world.now < deadline);
    }
}

#[test]
#[ignore = "slow"]
fn a_script_that_finds_one_key_in_each_pass_ends_beside_busy_writers() {
    let mut stage = Stage::new([1, 2]);
    assert_eq!(stage.ask(0, "MSET a b b c c d d e e f f g g $x"), "+OK");
    let chase = (0..7).fold("'a'".to_owned(), |key, _| format!("redis.call('get',{key})"));
    let client = stage.begin(0, &format!("EVAL return(redis.call('incrby',{chase},100)) 0"));
    let writers = [1, 2].map(|node| stage.world.client(node, 0));
    let script = format!("EVAL <calls> 0 SET,a,b SET,d,e SET,g,{0} INCR,{0}", stage.keys[0]);
    stage.world.repeat(&writers, &script, 60).unwrap();
    assert_eq!(stage.world.replies(client).len(), 1);
    assert_eq!(stage.ask(0, "GET $x"), "170");
}

#[test]
#[ignore = "slow"]
fn receipts_stay_with_a_key_that_a_transaction_empties_or_replaces() {
    for (in_doubt, transaction, reply, lists) in [
        ("LPOP $x", "LMOVE $x $y LEFT RIGHT", "a", ["", "c b"]),
        ("RPUSH $x d", "RENAME $x $y", "3", ["", "a b d"]),
        ("RPUSH $x d", "RENAME $y $x", "3", ["c", ""]),
    ] {
        let mut stage = Stage::new([1, 1]);
        assert_eq!(stage.ask(1, "DEL $x $y; RPUSH $y c; RPUSH $x a b"), "2 1 2");
        let client = stage.begin_until(0, in_doubt, |_, it| it.from == 0 && it.kind == Accept);
        stage.world.deliver_held();
        stage.hold(|subject, it| subject == X && it.to == 0);
        stage.world.run_to_held();
        stage.ask(2, transaction);
        stage.world.wait_for_cleanup(&[1, 2]).unwrap();
        stage.world.lose_held();
        assert_eq!(stage.receive(client, 1), reply, "{transaction}");
        assert_eq!(["$x", "$y"].map(|key| stage.ask(1, &format!("LRANGE {key} 0 -1"))), lists, "{transaction}");
    }
}

#[test]
#[ignore = "slow"]
fn an_expire_of_a_before_image_erases_no_commit() {
    for (transaction, values) in [(TRANSFER, "9 11"), ("EVAL <calls> 2 $x $y DEL,$x INCR,$y", "11")] {
        for is_cleaned in [false, true] {
            let mut stage = Stage::with_flags([2, 1], &[("when-cut-off", "serve")]);
            stage.ask(0, transaction);
            stage.world.cut(2, &[0, 1]);
            if !is_cleaned {
                stage.hold(|_, it| it.kind == Prepare);
            }
            stage.world.run_to_true_liveness();
            assert_eq!(stage.ask(2, "GET $x; EXPIRE $x 500"), "10 1");
            stage.world.mend().unwrap();
            stage.world.lose_held();
            assert_eq!(stage.ask(2, AUDIT), values, "{transaction}, cleaned: {is_cleaned}");
        }
    }
}

#[test]
fn a_batch_waits_once_for_a_key_without_a_majority() {
    check("21 -NOQUORUM, 1 s", &[(Mutation::RetryAwaitsRefusedKey, "21 -NOQUORUM, 2 s")], || {
        let mut stage = Stage::new([0, 0]);
        let (began, commands) = (stage.world.now, format!("EVAL <calls> 2 $x $y INCR,$x; {TRANSFER}"));
        let client = stage.begin_until(0, &commands, |subject, _| subject == Y);
        stage.world.run_for(10 * MILLISECOND);
        stage.ask(2, "SET $x 20");
        format!("{}, {} s", stage.receive(client, 2), (stage.world.now - began + SECOND / 2) / SECOND)
    });
}

#[test]
#[ignore = "slow"]
fn a_backlog_without_a_majority_does_not_prolong_a_shutdown() {
    // Neighbours with different quorums share no Paxos round, so each waits for its own deadline.
    let increments = (0..20).map(|client| format!("DYN.CONSISTENCY W {}; INCR a", 2 + client % 2)).collect();
    let renames = vec![["RENAME a b"; 1000].join(";"); 3];
    for pipelines in [renames, increments] {
        check("stopped", &[(Mutation::ShutdownRunsBacklog, "runs")], || {
            let (mut world, _) = cluster_with::<3>(3, &[("shutdown-timeout", "100ms")]);
            world.hold(|it| matches!(it.kind, Prepare | Check));
            for (core, pipeline) in (0..3).cycle().zip(&pipelines) {
                let client = world.client(0, core);
                world.say(client, pipeline);
                world.run_for(MILLISECOND);
            }
            world.run_for(100 * MILLISECOND);
            world.stop(0, LASTING);
            world.run_for(3 * SECOND);
            if world.machines[0].process.is_some() { "runs" } else { "stopped" }.to_owned()
        });
    }
}

#[test]
#[ignore = "slow"]
fn the_forwarded_round_of_a_dead_node_delays_no_other() {
    let before_its_promises: fn(Subject, Envelope) -> bool = |subject, it| subject == X && it.from == 1;
    for filter in [before_its_promises, |subject, it| subject == X && it.from == 1 && it.to == 0] {
        let mut stage = Stage::new([1, 1]);
        stage.begin_until(0, "INCR $x", filter);
        stage.world.run_for(10 * MILLISECOND);
        stage.kill(0);
        stage.world.run_for(10 * MILLISECOND);
        stage.world.deliver_held();
        let began = stage.world.now;
        assert_eq!(stage.ask(2, "INCR $x"), "11");
        assert!(stage.world.now < began + 100 * MILLISECOND);
    }
}

/// Node 0 alone has an INCR that replaces these values of `$x`. It is away while `meanwhile` runs. Returns both keys afterwards.
fn with_write_in_doubt(values: &[&str], meanwhile: impl Fn(&mut Stage, &str)) -> String {
    let mut stage = Stage::new([0, 1]);
    let client = stage.begin(1, "DYN.GET $x; DEL $x");
    let stale = context_in(&stage.world.receive(client, 2)[0]);
    stage.add_siblings(values);
    stage.hold(|_, it| it.from == 0 && matches!(it.kind, Accept | Replicate));
    assert_eq!(stage.ask(0, "INCR $x"), "-INDOUBT");
    stage.world.crash(0, 3 * SECOND, false);
    stage.world.lose_held();
    meanwhile(&mut stage, &stale);
    stage.world.heal().unwrap();
    stage.ask(0, AUDIT)
}

#[test]
#[ignore = "slow"]
fn a_superseded_write_in_doubt_takes_no_shown_value_along() {
    let roll_back = |stage: &mut Stage, _: &str| {
        // The SET aborts the first attempt, whose intent is rolled back.
        let script = "EVAL if(redis.call('get',KEYS[2])=='10')then(redis.call)('incr',KEYS[1])end 2 $x $y";
        let client = stage.begin_until(1, script, |subject, it| subject == X && it.kind == Prepare);
        assert_eq!(stage.ask(1, "SET $y 20"), "+OK");
        stage.world.deliver_held();
        stage.receive(client, 1);
    };
    assert_eq!(with_write_in_doubt(&["50"], roll_back), "50 20");
    let read = |stage: &mut Stage, stale: &str| {
        assert!(!stage.ask(1, &format!("DYN.DEL $x CONTEXT {stale}")).starts_with('-'));
        assert_eq!(stage.ask(1, AUDIT), "50 10");
    };
    // A transaction that only reads leaves the siblings alone, so the INCR in doubt takes effect.
    assert_eq!(with_write_in_doubt(&["40", "50"], read), "51 10");
    // With this bug it writes the key again beside a later tombstone, which supersedes the INCR.
    let _on = annulus::deliberate_bug("read-supersedes-merge").unwrap().switch_on();
    check("50 10", &[(Mutation::RewriteOmitsShownValue, "10")], || with_write_in_doubt(&["40", "50"], read));
}

#[test]
fn transactions_that_read_a_key_keep_its_plain_siblings() {
    let mut stage = Stage::new([0, 1]);
    stage.ask(0, "DEL $x");
    stage.add_siblings(&["30", "40"]);
    assert_eq!(stage.ask(0, AUDIT), "40 10");
    stage.add_siblings(&["50"]);
    for node in 0..3 {
        assert_eq!(stage.ask(node, AUDIT), "50 10");
    }
    assert_eq!(stage.siblings(), "50 40 30");
}

#[test]
fn a_script_that_only_reads_runs_again_if_the_replacement_of_an_intent_is_in_doubt() {
    check("10", &[(Mutation::IntentReplacementNotRepeated, "-INDOUBT")], || {
        let mut stage = Stage::new([1, 1]);
        stage.begin_until(0, TRANSFER, |subject, _| subject == Record);
        stage.kill(0);
        stage.world.lose_held();
        let client = stage.begin_until(1, "EVAL <calls> 1 $x GET,$x", |subject, it| subject == X && it.kind == Accept);
        stage.world.lose_held();
        stage.world.crash(2, MILLISECOND, false);
        stage.receive(client, 1)
    });
}

#[test]
fn a_transaction_that_reads_a_key_keeps_an_older_paxos_sibling() {
    check("50 10", &[(Mutation::ReadRewritesPlainValue, "50")], || {
        let mut stage = Stage::new([0, 1]);
        stage.add_siblings(&["50"]);
        stage.restart(0);
        assert_eq!(stage.ask(1, AUDIT), "50 10");
        stage.siblings()
    });
}

#[test]
fn a_delete_that_has_not_seen_a_value_leaves_its_rollback() {
    check("10 10", &[(Mutation::PartialDeleteDropsImage, "10")], || {
        let mut stage = Stage::new([1, 1]);
        let client = stage.begin(1, "SET $x 9; DYN.GET $x; INCR $x");
        let stale = context_in(&stage.world.receive(client, 3)[1]);
        stage.begin_until(0, TRANSFER, |subject, _| subject == Record);
        stage.kill(0);
        stage.world.lose_held();
        assert!(!stage.ask(1, &format!("DYN.DEL $x CONTEXT {stale}")).starts_with('-'));
        stage.ask(1, AUDIT)
    });
}

fn is_missed_by_2(subject: Subject, message: Envelope) -> bool {
    subject == X && message.to == 2 && matches!(message.kind, Accept | AcceptIntent | Replicate)
}

/// A transfer has written its intents, but not on node 2, and has lost its coordinator.
fn abandon_transfer(stage: &mut Stage) {
    stage.hold(|subject, it| subject == Record || is_missed_by_2(subject, it));
    stage.begin(0, TRANSFER);
    stage.world.run_for(50 * MILLISECOND);
    stage.kill(0);
}

/// Deletes `$x` through a node, and returns both keys after the rollback.
fn delete_beside_intent(stage: &mut Stage, node: usize, context: &str) -> String {
    if node != 2 {
        // The delete needs node 2 for its quorum.
        stage.world.lose_held();
    }
    assert!(!stage.ask(node, &format!("DYN.DEL $x CONTEXT {context}")).starts_with('-'));
    stage.world.lose_held();
    stage.ask(1, AUDIT)
}

/// Node 1 has the intent, and node 2 has neither that nor the value.
#[test]
#[ignore = "slow"]
fn a_delete_that_has_seen_only_a_newer_sibling_leaves_a_rollback() {
    for node in [1, 2] {
        check("11 10", &[(Mutation::PartialDeleteDropsImage, "10")], || {
            let mut stage = Stage::new([1, 1]);
            // The first ballots are ahead of the wall clock.
            stage.world.run_for(SECOND);
            stage.hold(is_missed_by_2);
            assert_eq!(stage.ask(1, "INCR $x"), "11");
            abandon_transfer(&mut stage);
            let context = stage.ask(2, "DYN.PUT $x 50");
            delete_beside_intent(&mut stage, node, &context)
        });
    }
}

#[test]
#[ignore = "slow"]
fn a_rollback_yields_to_a_delete_that_has_seen_its_value() {
    for write in ["SET $x 20", "INCR $x", "DYN.PUT $x 20", "DYN.PUT $x 20; EXPIRE $x 5000"] {
        // After three minutes tombstone GC has pruned the contexts.
        for (node, age) in [(1, SECOND), (2, SECOND), (2, 180 * SECOND)] {
            check("deleted", &[(Mutation::DeleteNotRecorded, "restored")], || {
                let mut stage = Stage::new([1, 1]);
                stage.ask(1, write);
                stage.world.run_for(age);
                let client = stage.begin(2, "DYN.GET $x");
                let context = context_in(&stage.world.receive(client, 1)[0]);
                abandon_transfer(&mut stage);
                if delete_beside_intent(&mut stage, node, &context) == "10" { "deleted" } else { "restored" }.to_owned()
            });
        }
    }
}

#[test]
fn a_rollback_yields_to_the_delete_of_a_sibling_by_its_writer() {
    let mut stage = Stage::new([1, 1]);
    stage.ask(0, "DEL $x");
    let context = stage.add_siblings(&["20"]);
    stage.begin_until(0, TRANSFER, |subject, _| subject == Record);
    stage.kill(0);
    stage.world.lose_held();
    stage.add_siblings(&["30"]);
    assert!(!stage.ask(1, &format!("DYN.DEL $x CONTEXT {context}")).starts_with('-'));
    assert_eq!(stage.ask(1, AUDIT), "30 10");
    assert_eq!(stage.siblings(), "30");
}

#[test]
#[ignore = "slow"]
fn a_rollback_keeps_a_paxos_value_that_a_dyn_put_hides() {
    for value in ["50", "50 EX 500"] {
        check("50 10", &[(Mutation::RewriteDropsHiddenValue, "50")], || {
            let mut stage = Stage::new([1, 1]);
            stage.begin_until(0, TRANSFER, |subject, it| subject == Record && it.kind == Accept);
            stage.kill(0);
            stage.world.lose_held();
            stage.add_siblings(&[value]);
            assert_eq!(stage.ask(1, AUDIT), "50 10");
            stage.world.run_for(SECOND);
            stage.siblings()
        });
    }
}

#[test]
fn no_intent_replaces_siblings_that_a_client_has_yet_to_merge() {
    check("50 10", &[(Mutation::IntentReplacesSiblings, "50")], || {
        let mut stage = Stage::new([1, 1]);
        stage.add_siblings(&["50"]);
        stage.hold(|subject, _| subject == Record);
        stage.begin(0, TRANSFER);
        stage.world.run_for(50 * MILLISECOND);
        stage.kill(0);
        stage.world.lose_held();
        assert_eq!(stage.ask(1, AUDIT), "50 10");
        stage.siblings()
    });
}

#[test]
fn a_transaction_that_changes_unmerged_siblings_is_refused_unless_it_only_sets_keys() {
    let sets = "MULTI; SET $x 49; SET $y 11; EXEC";
    for (mode, multi, ending, values) in [
        ("auto", sets, "+OK +OK", "49"),
        ("auto", "MULTI; DECR $x; INCR $y; EXEC", "-TOOMANYSIBLINGS", "50 10"),
        ("strict", sets, "-TOOMANYSIBLINGS", "50 10"),
    ] {
        let mut stage = Stage::with_flags([1, 1], &[("transactions", mode)]);
        stage.add_siblings(&["50"]);
        assert_eq!(stage.ask(0, TRANSFER), "-TOOMANYSIBLINGS");
        assert_eq!(stage.ask(0, AUDIT), "50 10");
        assert!(stage.ask(0, multi).ends_with(ending), "{mode}");
        assert_eq!(stage.siblings(), values);
        assert_eq!(stage.ask(0, "SET $x 20; SET $y 20"), "+OK +OK");
        assert_eq!(stage.ask(0, TRANSFER), "19 21");
    }
}

#[test]
fn a_refused_attempt_gives_its_watched_key_no_new_version() {
    for writes in ["DECR $x; INCR $y", "INCR $y; DECR $x"] {
        let mut stage = Stage::new([1, 1]);
        stage.add_siblings(&["50"]);
        stage.ask(0, "WATCH $y");
        let version = stage.ask(0, "DYN.GET $y");
        assert!(stage.ask(0, &format!("WATCH $y; MULTI; {writes}; EXEC")).ends_with("-TOOMANYSIBLINGS"));
        assert_eq!(stage.ask(0, "DYN.GET $y"), version);
    }
}

#[test]
fn a_watched_key_that_is_only_read_is_validated_after_the_intents() {
    let exec_beside_a_write = |watched: &str| {
        let mut stage = Stage::new([0, 1]);
        let transaction = format!("WATCH {watched}; MULTI; INCR $y; EXEC");
        let client = stage.begin_until(0, &transaction, |subject, it| subject == Y && it.kind == AcceptIntent);
        stage.world.run_for(5 * MILLISECOND);
        assert_eq!(stage.ask(1, "SET $x 20"), "+OK");
        stage.world.deliver_held();
        let is_aborted = stage.world.receive(client, 4)[3] == "*-1";
        (is_aborted, stage.ask(2, AUDIT))
    };
    for watched in ["$x", "$x $y"] {
        assert_eq!(exec_beside_a_write(watched), (true, "20 10".to_owned()), "{watched}");
    }
    let _on = annulus::deliberate_bug("reads-validated-before-intents").unwrap().switch_on();
    assert_eq!(exec_beside_a_write("$x $y"), (false, "20 11".to_owned()));
}

#[test]
fn a_value_too_large_for_an_intent_fails_no_watch_of_the_fallback() {
    let mut stage = Stage::new([1, 1]);
    let partition = stage.world.partition_of(&stage.keys[0]);
    let bytes = stage.world.engine_of(0, partition).value_bytes_max();
    let [old, new] = ["o", "n"].map(|letter| letter.repeat(bytes * 2 / 3));
    assert_eq!(stage.ask(0, &format!("SET $x {old}")), "+OK");
    let replies = stage.ask(0, &format!("WATCH $y; MULTI; INCR $y; SET $x {new}; EXEC"));
    assert!(replies.ends_with("11 +OK"), "{replies}");
    stage.world.run_for(SECOND);
    assert_eq!(stage.world.count(Metric::TransactionFallbacks), 1);
}

#[test]
fn a_refused_member_of_a_batch_fails_no_watch_of_another() {
    let mut stage = Stage::new([1, 1]);
    stage.add_siblings(&["50"]);
    let watcher = stage.begin(0, "WATCH b:2 $y; MULTI; INCR b:0; INCR $y");
    stage.receive(watcher, 4);
    // The two others wait for `b:0`, and then share a batch.
    let first = stage.begin_until(0, "EVAL <calls> 2 b:0 b:1 INCR,b:0 INCR,b:1", |_, it| it.kind == AcceptIntent);
    let refused = stage.begin(0, "EVAL <calls> 2 b:0 $x INCR,b:0 DECR,$x");
    stage.world.say(watcher, "EXEC");
    stage.world.run_for(2 * MILLISECOND);
    stage.world.deliver_held();
    assert_eq!(stage.receive(first, 1), "1 1");
    assert_eq!(stage.receive(refused, 1), "-TOOMANYSIBLINGS");
    assert_eq!(stage.receive(watcher, 1), "2 11");
}

#[test]
fn a_context_covers_its_value_under_an_intent() {
    check("30", &[(Mutation::IntentHidesCopy, "30 20")], || {
        let mut stage = Stage::new([1, 1]);
        stage.ask(0, "DEL $x");
        let context = stage.add_siblings(&["20"]);
        let renewal = "MULTI; EXPIRE $x 500; INCR $y; EXEC";
        let client = stage.begin_until(0, renewal, |subject, it| subject == Record && it.kind == Accept);
        stage.world.run_for(2 * MILLISECOND);
        assert!(!stage.ask(2, &format!("DYN.PUT $x 30 CONTEXT {context}")).starts_with('-'));
        stage.world.deliver_held();
        assert!(stage.receive(client, 4).ends_with("1 11"));
        stage.world.run_for(SECOND);
        stage.siblings()
    });
}
