//! The rules TX30 and TX32 to TX34: transactions without a lock phase.

use annulus::node::telemetry::metrics::Metric;
use annulus_cluster::base::mutation::Mutation;

use super::Subject::{Record, X, Y};
use super::{AUDIT, Stage, TRANSFER, check};
use crate::clock::{MILLISECOND, SECOND};
use crate::nodes::tests::interception::Envelope;
use crate::nodes::tests::interception::MessageKind::{Accept, AcceptIntent, Prepare, Replicate};

/// A stage on which node 0 has just written both keys with leases, and goes on with its own copies.
fn own_copy_stage() -> Stage {
    let mut stage = Stage::new([1, 1]);
    assert_eq!(stage.ask(0, "EVAL <calls> 2 $x $y INCRBY,$x,0 INCRBY,$y,0"), "10 10");
    stage.world.run_for(10 * MILLISECOND);
    stage.on_each_core(|shard| shard.set_prepares_transactions(false));
    stage
}

/// Lets some time pass, in which node 0 keeps hearing from the other replicas.
fn pass_time(stage: &mut Stage, milliseconds: u64) {
    for _ in 0..milliseconds / 10 {
        assert_eq!(stage.ask(0, "INCRBY $y 0"), "10");
        stage.world.run_for(10 * MILLISECOND);
    }
}

#[test]
fn transactions_of_one_node_send_no_prepare() {
    let mut stage = own_copy_stage();
    stage.hold(|_, it| it.kind == Prepare);
    let began = stage.world.now;
    // Each of these finds the intents of the one before.
    for (command, reply) in [(TRANSFER, "9 11"), (TRANSFER, "8 12"), (AUDIT, "8 12"), ("INCR $x", "9")] {
        assert_eq!(stage.ask(0, command), reply);
    }
    assert_eq!(stage.ask(0, "EVAL <calls> 1 $x GET,$x DEL,{$x}absent INCR,$y"), "9 0 13");
    assert!(stage.world.now < began + 30 * MILLISECOND);
    stage.world.run_for(10 * MILLISECOND);
    assert_eq!(stage.ask(2, "GET $x; GET $y"), "9 13");
    stage.world.run_for(SECOND / 2);
    assert_eq!(stage.world.count(Metric::TransactionRetries), 0);
}

/// A stage on which node 0 has missed a write of `$x`.
fn stale_stage() -> Stage {
    let mut stage = own_copy_stage();
    stage.hold(|subject, it| subject == X && it.to == 0 && matches!(it.kind, Prepare | Accept | Replicate));
    assert_eq!(stage.ask(1, "INCRBY $x 100"), "110");
    pass_time(&mut stage, 10);
    stage
}

#[test]
fn a_batch_on_a_stale_copy_runs_again() {
    assert_eq!(stale_stage().ask(0, TRANSFER), "109 11");
    check("110 10", &[(Mutation::ReadsNotValidated, "10 10")], || stale_stage().ask(0, AUDIT));
    // An error is a reply like any other.
    let fails_on_ten =
        "EVAL return(redis.call('get',KEYS[1])=='10'and(error('ten'))or(redis.call('get',KEYS[2]))) 2 $x $y";
    assert_eq!(stale_stage().ask(0, fails_on_ten), "10");
}

/// The second batch reads `$y` without a promise, so the lease of the first does not stop it.
#[test]
fn two_batches_that_read_what_the_other_writes_do_not_both_commit() {
    let has_write_skew = || {
        let mut stage = own_copy_stage();
        let first = "EVAL <calls> 2 $x $y GET,$x INCRBY,$y,100";
        let first = stage.begin_until(2, first, |subject, it| subject == Y && it.kind == AcceptIntent);
        stage.world.run_for(5 * MILLISECOND);
        let second = stage.begin(0, "EVAL <calls> 2 $x $y GET,$y INCRBY,$x,100");
        stage.world.run_for(10 * MILLISECOND);
        stage.world.deliver_held();
        [stage.receive(first, 1), stage.receive(second, 1)] == ["10 110", "10 110"]
    };
    assert!(!has_write_skew());
    let _on = annulus::deliberate_bug("reads-validated-before-intents").unwrap().switch_on();
    assert!(has_write_skew());
}

#[test]
fn a_write_in_doubt_in_the_own_copy_stays_once_a_transaction_has_read_it() {
    let audit_after_a_crash = || {
        let mut stage = own_copy_stage();
        pass_time(&mut stage, 30);
        assert_eq!(stage.ask(2, "SET other 1"), "+OK");
        // Only node 0 gets the conditional accept, and its proposer does not learn that.
        stage.begin_until(2, "INCR $x", |subject, it| {
            subject == X && (it.from == 2 && it.to == 1 || it.to == 2 || it.kind == Replicate)
        });
        pass_time(&mut stage, 30);
        assert_eq!(stage.ask(0, AUDIT), "11 10");
        stage.kill(0);
        stage.world.lose_held();
        stage.ask(1, AUDIT)
    };
    assert_eq!(audit_after_a_crash(), "11 10");
    let _on = annulus::deliberate_bug("unchosen-copy-read").unwrap().switch_on();
    assert_eq!(audit_after_a_crash(), "10 10");
}

#[test]
fn a_key_that_a_transaction_has_found_expired_is_not_extended() {
    let is_revived = || {
        let mut stage = own_copy_stage();
        assert_eq!([stage.ask(0, "PEXPIRE $x 70"), stage.ask(0, "PEXPIRE $x 80")], ["1", "1"]);
        pass_time(&mut stage, 30);
        let extension = stage.begin_until(2, "PEXPIRE $x 100000", |_, it| it.from == 2 && it.kind == Accept);
        pass_time(&mut stage, 60);
        let audit = stage.begin(0, AUDIT);
        stage.world.run_for(10 * MILLISECOND);
        stage.world.deliver_held();
        [stage.receive(audit, 1), stage.receive(extension, 1)] == ["10", "1"]
    };
    assert!(!is_revived());
    let _on = annulus::deliberate_bug("expired-copy-read").unwrap().switch_on();
    assert!(is_revived());
}

#[test]
fn a_refused_commit_is_repeated_with_a_prepare_phase() {
    check("109 11", &[(Mutation::CommitIgnoresClosed, "110 11")], || {
        let mut stage = own_copy_stage();
        let client =
            stage.begin_until(0, TRANSFER, |subject, it| subject == Record && it.kind == Accept && it.from == 0);
        stage.hold(|subject, it| subject == Record && (it.from == 0 || it.to == 0));
        assert_eq!(stage.ask(1, "INCRBY $x 100"), "110");
        stage.world.deliver_held();
        stage.receive(client, 1);
        stage.ask(2, AUDIT)
    });
}

#[test]
#[ignore = "slow"]
fn an_unanswered_commit_takes_effect_once() {
    check("9 11", &[(Mutation::DoubtCountsAsAbort, "108 11")], || {
        let mut stage = own_copy_stage();
        let client = stage.commit_in_doubt();
        assert_eq!(stage.ask(1, "INCRBY $x 100"), "109");
        stage.world.lose_held();
        stage.receive(client, 1)
    });
}

/// Only node 2 learns that its increments are chosen, so each attempt has to write `$x` again.
#[test]
#[ignore = "slow"]
fn a_slow_batch_that_reads_a_busy_counter_commits() {
    let reply = || {
        let mut stage = Stage::new([1, 1]);
        let is_slow = |subject, it: Envelope| subject == Y && it.kind == AcceptIntent && it.from == 0;
        let mut increments = Vec::new();
        let client = stage.world.client(0, 0);
        for round in 0..3000 {
            if round % 50 == 0 {
                stage.world.deliver_held();
                stage.hold(is_slow);
            }
            if round == 50 {
                stage
                    .world
                    .say(client, &format!("EVAL <calls> 2 {0} {1} STRLEN,{0} INCR,{1}", stage.keys[0], stage.keys[1]));
            }
            if increments.last().is_none_or(|last| !stage.world.replies(*last).is_empty()) {
                increments.push(stage.begin(2, "INCR $x"));
            }
            stage.world.run_for(MILLISECOND);
            if let Some(reply) = stage.world.replies(client).pop() {
                return (round < 300, reply.ends_with(":11"));
            }
        }
        (false, false)
    };
    assert_eq!(reply(), (true, true));
    let _on = annulus::deliberate_bug("rewrite-ends-lock").unwrap().switch_on();
    assert_ne!(reply(), (true, true));
}

#[test]
fn a_key_that_another_node_has_written_is_read_without_a_rollback() {
    let mut stage = own_copy_stage();
    assert_eq!(stage.ask(1, "INCRBY $x 100"), "110");
    pass_time(&mut stage, 40);
    assert_eq!(stage.ask(0, "EVAL <calls> 2 $x $y GET,$x INCR,$y"), "110 11");
    // Node 0 has learnt from that lease that the value is chosen.
    stage.hold(|_, it| it.kind == Prepare);
    assert_eq!(stage.ask(0, "EVAL <calls> 2 $x $y GET,$x INCR,$y"), "110 12");
    stage.world.run_for(SECOND / 2);
    assert_eq!(stage.world.count(Metric::TransactionRetries), 0);
}
