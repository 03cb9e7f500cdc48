//! The rules TX29 to TX31 and TX35, on transactions of a few keys that count as large.

use annulus::node::telemetry::metrics::Metric;

use super::Subject::{X, Y};
use super::{AUDIT, Stage, TRANSFER};
use crate::clock::{MILLISECOND, SECOND};
use crate::nodes::World;
use crate::nodes::tests::connections::{Client, bulk};
use crate::nodes::tests::interception::MessageKind::{Check, Prepare};

/// A stage on which all locks are optimistic.
fn optimistic_stage(flags: &[(&'static str, &str)]) -> Stage {
    let mut stage = Stage::with_flags([1, 1], flags);
    stage.on_each_core(|shard| shard.limit_small_transactions(0, 4));
    stage
}

/// The reply to a transaction on both keys, if another node runs a command after `$x` was read.
fn run_beside(transaction: &str, command: &str) -> (String, u64) {
    let mut stage = optimistic_stage(&[]);
    let client = stage.begin_until(0, transaction, |subject, it| subject == Y && it.kind == Prepare);
    stage.world.run_for(5 * MILLISECOND);
    let began = stage.world.now;
    assert!(!stage.ask(2, command).starts_with('-'));
    assert!(stage.world.now < began + 20 * MILLISECOND, "an optimistic lock lets no other node wait");
    stage.world.deliver_held();
    let reply = stage.receive(client, 1);
    stage.world.run_for(20 * MILLISECOND);
    (reply, stage.world.count(Metric::TransactionRetries))
}

#[test]
fn an_optimistic_lock_notices_a_changed_value() {
    assert_eq!(run_beside(TRANSFER, "INCRBY $x 100"), ("109 11".to_owned(), 1));
    assert_eq!(run_beside(TRANSFER, "DEL $x"), ("-1 11".to_owned(), 1));
    assert_eq!(run_beside(AUDIT, "INCRBY $x 100"), ("110 10".to_owned(), 1));
    assert_eq!(run_beside("EVAL <calls> 2 $x $y PERSIST,$x GET,$y", "EXPIRE $x 100"), ("1 10".to_owned(), 1));
    assert_eq!(run_beside(TRANSFER, "INCRBY $x 0"), ("9 11".to_owned(), 0), "the value is the same");
    let _on = annulus::deliberate_bug("optimistic-lock-not-checked").unwrap().switch_on();
    assert_eq!(run_beside(TRANSFER, "INCRBY $x 100").0, "9 11");
}

/// Otherwise a token that moves back and forth between two keys could be seen in both.
#[test]
fn a_key_that_is_only_read_must_keep_its_version() {
    assert_eq!(run_beside(AUDIT, "INCRBY $x 0"), ("10 10".to_owned(), 1));
}

/// Begins a transaction that uses `$x` and writes `$y`, and returns while the second prepare of `$y` is held.
fn begin_until_last_lock(stage: &mut Stage, transaction: &str) -> Client {
    let client = stage.begin_until(0, transaction, |subject, it| subject == X && it.kind == Prepare);
    stage.world.run_for(5 * MILLISECOND);
    stage.world.deliver_held();
    stage.hold(|subject, it| subject == Y && it.kind == Prepare && it.from == 0);
    stage.world.run_to_held();
    stage.world.run_for(5 * MILLISECOND);
    client
}

#[test]
fn reads_are_validated_after_the_last_optimistic_lock() {
    let write_skew = || {
        let mut stage = optimistic_stage(&[]);
        let first = begin_until_last_lock(&mut stage, "EVAL <calls> 2 $x $y GET,$x INCRBY,$y,100");
        assert_eq!(stage.ask(2, "EVAL <calls> 2 $x $y GET,$y INCRBY,$x,100"), "10 110");
        stage.world.deliver_held();
        stage.receive(first, 1)
    };
    assert_eq!(write_skew(), "110 110");
    let _on = annulus::deliberate_bug("reads-validated-before-intents").unwrap().switch_on();
    assert_eq!(write_skew(), "10 110");
}

#[test]
fn an_absent_key_is_validated_before_its_tombstone_can_be_purged() {
    let retries = || {
        let mut stage = optimistic_stage(&[("deadline", "20s")]);
        let client =
            stage.begin_until(0, "EVAL <calls> 2 {$x}absent $y GET,{$x}absent GET,$y", |_, it| it.kind == Check);
        stage.world.run_for(7 * SECOND);
        stage.world.deliver_held();
        assert_eq!(stage.receive(client, 1), "10");
        stage.world.run_for(SECOND / 2);
        stage.world.count(Metric::TransactionRetries)
    };
    assert_eq!(retries(), 1);
    let _on = annulus::deliberate_bug("late-validation-counts").unwrap().switch_on();
    assert_eq!(retries(), 0);
}

const LINKS: usize = 150;

/// Stores keys with a prefix, each of which has the name of the next one as its value.
fn store_chain(stage: &mut Stage, prefix: &str) {
    let chain: Vec<_> = (0..LINKS).map(|link| format!("{prefix}:{link} {prefix}:{}", link + 1)).collect();
    assert_eq!(stage.ask(0, &format!("MSET {}", chain.join(" "))), "+OK");
}

/// Begins a script that returns the last value of a chain.
fn follow_chain(stage: &mut Stage, prefix: &str) -> Client {
    stage.world.long_commands.fixed_duration = Some(1);
    let script = format!("local key = KEYS[1] for _ = 1, {LINKS} do key = redis.call('get', key) end return key");
    let client = stage.world.client(0, 0);
    stage.world.say_bytes(client, &[b"EVAL", script.as_bytes(), b"1", format!("{prefix}:0").as_bytes()]);
    client
}

#[test]
fn a_script_that_follows_a_chain_of_keys_needs_few_passes() {
    let mut stage = Stage::new([1, 1]);
    store_chain(&mut stage, "a");
    let began = stage.world.now;
    let client = follow_chain(&mut stage, "a");
    assert_eq!(stage.receive(client, 1), format!("a:{LINKS}"));
    assert!(stage.world.now < began + SECOND);
    stage.world.run_for(20 * MILLISECOND);
    let passes = stage.world.count(Metric::LongCommands);
    assert!((1..=6).contains(&passes), "{passes} passes have paused");
}

/// Runs five scripts that follow chains. Returns the greatest number of them that were paused at one time.
fn most_paused_scripts() -> usize {
    let prefixes = ["a", "b", "c", "d", "e"];
    let mut stage = Stage::new([1, 1]);
    for prefix in prefixes {
        store_chain(&mut stage, prefix);
    }
    let mut clients = Vec::new();
    for prefix in prefixes {
        clients.push((follow_chain(&mut stage, prefix), prefix));
        // Scripts that arrive together would share a batch.
        stage.world.run_for(MILLISECOND);
    }
    let mut most = 0;
    let have_ended = |world: &mut World| {
        let cores = &world.machines[0].process.as_ref().unwrap().cores;
        most = most.max(cores[0].shard.as_ref().unwrap().paused_scripts());
        clients.retain(|(client, prefix)| {
            let Some(reply) = world.replies(*client).pop() else { return true };
            assert_eq!(reply, bulk(&format!("{prefix}:{LINKS}")));
            false
        });
        clients.is_empty()
    };
    stage.world.run_to("the replies", have_ended).unwrap();
    most
}

#[test]
fn more_scripts_follow_chains_than_may_pause_at_once() {
    assert_eq!(most_paused_scripts(), 2);
    let _on = annulus::deliberate_bug("pauses-are-unlimited").unwrap().switch_on();
    assert!(most_paused_scripts() > 2);
}

/// A script that increments so many keys with a prefix.
fn increments(prefix: &str, count: usize) -> String {
    let keys: Vec<_> = (0..count).map(|number| format!("{prefix}{number}")).collect();
    format!("EVAL <calls> {count} {} INCR,{}", keys.join(" "), keys.join(" INCR,"))
}

#[test]
fn batches_that_lack_leases_together_run_one_after_the_other() {
    let mut stage = Stage::new([1, 1]);
    stage.on_each_core(|shard| shard.limit_leases(12));
    let mut clients = Vec::new();
    for prefix in ["a", "b", "c", "d", "e"] {
        clients.push(stage.begin_until(0, &increments(prefix, 9), |_, it| it.kind == Prepare));
        stage.world.run_for(MILLISECOND);
    }
    stage.world.deliver_held();
    for client in clients {
        assert_eq!(stage.receive(client, 1), ["1"; 9].join(" "));
    }
}

#[test]
fn a_transaction_that_needs_more_leases_than_a_core_has_is_refused() {
    let mut stage = Stage::new([1, 1]);
    stage.on_each_core(|shard| shard.limit_leases(12));
    assert_eq!(stage.ask(0, &increments("a", 13)), "-ERR");
    assert_eq!(stage.ask(0, &increments("a", 12)), ["1"; 12].join(" "));
}
