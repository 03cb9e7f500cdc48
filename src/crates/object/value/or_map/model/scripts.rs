//! Chosen executions of the model.

use super::cart::Command::{self, Del, Expire, Hdel, Hincrby, Hset};
use super::cluster::{Cluster, Round};
use super::oracle::{Outcome, Verdict};
use crate::mutation::{Mutation, switch};

/// Every deferred write joins a run, and all replicas have the result of these commands.
fn cluster_after(commands: &[Command]) -> Cluster {
    let mut cluster = Cluster::with_sibling_limit(0);
    cluster.commit(Round::HEALTHY, commands).unwrap();
    cluster.heal();
    cluster
}

fn converged(mut cluster: Cluster) -> Verdict<Vec<(&'static str, i64)>> {
    cluster.converge()?;
    Ok(cluster.read(0).fields.into_iter().collect())
}

#[test]
fn the_size_of_a_key_does_not_depend_on_the_number_of_its_writes() -> Verdict {
    let commands = [Hincrby("a", 1), Hset("b", 1), Hincrby("b", 1), Hdel("a"), Expire(1), Hset("a", 1), Del];
    let mut cluster = cluster_after(&[Hset("a", 1)]);
    let mut largest = [0; 2];
    for (number, command) in commands.into_iter().cycle().take(1000).enumerate() {
        let node = 2 + number % 3;
        cluster.defer(node, node, &[command])?;
        (2..5).for_each(|other| cluster.repair(node, other));
        cluster.commit(Round { proposer: number % 2, ..Round::HEALTHY }, &[Hincrby("a", 0), Hset("b", 1)])?;
        cluster.elapsed_ms += 1000;
        let bytes = cluster.nodes.iter().map(|node| node.store.encoded_bytes()).sum();
        let period = usize::from(number >= 100);
        largest[period] = largest[period].max(bytes);
    }
    assert!(largest[1] <= largest[0], "{largest:?}");
    Ok(())
}

#[test]
fn a_run_that_expires_a_cart_and_creates_it_anew_brings_no_element_back() -> Verdict {
    let mut cluster = cluster_after(&[Hset("a", 1)]);
    cluster.defer(2, 2, &[Expire(1)])?;
    cluster.elapsed_ms += 2000;
    cluster.defer(2, 2, &[Hset("b", 1)])?;
    assert_eq!(converged(cluster)?, [("b", 1)]);
    Ok(())
}

#[test]
fn a_slow_clock_sets_an_expiry_before_a_concurrent_birth() -> Verdict {
    let mut cluster = cluster_after(&[Hset("a", 1)]);
    cluster.nodes[3].clock_ahead_ms = 50_000;
    cluster.defer(3, 3, &[Hset("b", 1)])?;
    cluster.repair(3, 2);
    cluster.defer(2, 2, &[Expire(10)])?;
    assert_eq!(converged(cluster)?, [("a", 1), ("b", 1)]);
    Ok(())
}

#[test]
fn a_run_does_not_expire_the_later_addition_of_a_stale_node() -> Verdict {
    let mut cluster = cluster_after(&[Hset("a", 1)]);
    cluster.defer(2, 2, &[Expire(1)])?;
    cluster.elapsed_ms += 2000;
    cluster.defer(1, 2, &[Hset("b", 1)])?;
    assert_eq!(converged(cluster)?, [("b", 1)]);
    Ok(())
}

#[test]
fn a_new_cart_gets_the_default_expiry_beside_an_old_removal() -> Verdict {
    let mut cluster = cluster_after(&[Hset("a", 1)]);
    cluster.defer(2, 2, &[Del])?;
    cluster.commit(Round::HEALTHY, &[Del])?;
    cluster.repair(0, 2);
    cluster.default_ttl_ms = Some(1000);
    cluster.defer(2, 2, &[Hset("b", 1)])?;
    assert_eq!(cluster.read(2).expires_at_ms, cluster.now_ms(2) + 1000);
    Ok(())
}

#[test]
fn a_fold_by_a_fast_clock_keeps_the_elements_for_the_other_clocks() -> Verdict {
    let mut cluster = cluster_after(&[Hset("a", 1)]);
    let fast = Round { proposer: 1, ..Round::HEALTHY };
    cluster.nodes[1].clock_ahead_ms = 50_000;
    cluster.commit(fast, &[Hset("b", 1)])?;
    cluster.defer(0, 0, &[Hdel("b")])?;
    cluster.defer(0, 0, &[Expire(10)])?;
    cluster.commit(fast, &[])?;
    assert_eq!(converged(cluster)?, [("a", 1)]);
    Ok(())
}

#[test]
fn a_stale_replica_that_creates_a_cart_anew_removes_nothing_of_the_extended_one() -> Verdict {
    let mut cluster = cluster_after(&[Hset("a", 1), Expire(1)]);
    cluster.commit(Round::HEALTHY, &[Expire(100)])?;
    cluster.elapsed_ms += 2000;
    cluster.defer(2, 2, &[Hset("b", 1)])?;
    assert_eq!(converged(cluster)?, [("a", 1), ("b", 1)]);
    Ok(())
}

#[test]
fn a_removal_that_has_seen_a_sum_in_doubt_removes_all_its_totals() -> Verdict {
    for committed_rounds in 0..5 {
        let mut cluster = cluster_after(&[Hset("b", 1)]);
        for _ in 0..20 {
            cluster.commit(Round::HEALTHY, &[Hincrby("a", 1)])?;
            cluster.restart(0);
        }
        for _ in 0..committed_rounds {
            cluster.converge()?;
            cluster.raise_horizon(0);
        }
        cluster.commit(Round { proposer: 2, acceptors: [2, 1], outcome: Outcome::InDoubt }, &[])?;
        cluster.defer(2, 2, &[Hdel("a")])?;
        cluster.commit(Round::HEALTHY, &[Hincrby("a", 100)])?;
        assert_eq!(converged(cluster)?, [("a", 100), ("b", 1)], "after {committed_rounds} rounds");
    }
    Ok(())
}

/// A round folds and removes the head of a run. Its tail is on one replica while the GC horizon passes that round.
fn count_after_late_tail() -> Verdict<i64> {
    let mut cluster = cluster_after(&[Hset("a", 0)]);
    cluster.defer(2, 2, &[Hincrby("a", 1)])?;
    cluster.repair(2, 0);
    cluster.commit(Round::HEALTHY, &[Hdel("a")])?;
    cluster.commit(Round::HEALTHY, &[])?;
    cluster.defer(2, 2, &[Hincrby("a", 1)])?;
    for _ in 0..2 {
        cluster.repair(0, 2);
        cluster.defer(2, 2, &[Hincrby("a", 1)])?;
        (1..3).for_each(|lag_ms| cluster.raise_horizon(lag_ms));
        cluster.commit(Round::HEALTHY, &[])?;
    }
    Ok(converged(cluster)?[0].1)
}

#[test]
fn a_mark_stays_until_the_last_tail_has_arrived() {
    assert_eq!(count_after_late_tail(), Ok(3));
    for bug in [Mutation::RunOutlivesHead, Mutation::MarkDroppedAtFirstHorizon] {
        let _on = switch(Some(bug));
        assert_ne!(count_after_late_tail(), Ok(3), "{bug:?}");
    }
}

#[test]
fn a_removal_subtracts_no_increment_in_doubt_from_another_proposer() {
    let fields = || {
        let mut cluster = cluster_after(&[Hincrby("a", 1)]);
        cluster.commit(Round { proposer: 2, acceptors: [2, 1], outcome: Outcome::InDoubt }, &[Hincrby("a", 10)])?;
        cluster.defer(2, 2, &[Hdel("a")])?;
        cluster.commit(Round::HEALTHY, &[Hincrby("a", 100)])?;
        converged(cluster)
    };
    assert_eq!(fields(), Ok(vec![("a", 100)]));
    let _on = switch(Some(Mutation::OneTotalForAllProposers));
    assert_eq!(fields(), Ok(vec![("a", 90)]));
}

#[test]
fn an_expired_cart_stays_until_its_extension_is_folded() {
    let fields = || {
        let mut cluster = cluster_after(&[Hset("a", 1), Expire(1)]);
        cluster.defer(2, 2, &[Expire(500)])?;
        cluster.elapsed_ms += 100_000;
        cluster.heal();
        cluster.raise_horizon(0);
        converged(cluster)
    };
    assert_eq!(fields(), Ok(vec![("a", 1)]));
    let _on = switch(Some(Mutation::CartPurgedBeforeFold));
    assert_eq!(fields(), Ok(vec![]));
}

#[test]
fn the_winner_of_three_concurrent_expiries_does_not_depend_on_their_order() -> Verdict {
    // In pairs each beats the next, and the last beats the first as a sliding expiry.
    let mut expiries = [(0, 100), (0, 120), (50_000, 100)];
    for _ in 0..expiries.len() {
        let mut cluster = cluster_after(&[Hset("a", 1)]);
        let began_ms = cluster.now_ms(0);
        for (node, (ahead_ms, seconds)) in expiries.into_iter().enumerate() {
            cluster.nodes[node].clock_ahead_ms = ahead_ms;
            cluster.defer(node, node, &[Expire(seconds)])?;
        }
        cluster.converge()?;
        assert_eq!((cluster.read(0).expires_at_ms - began_ms) / 1000, 120, "{expiries:?}");
        expiries.rotate_left(1);
    }
    Ok(())
}

#[test]
fn a_run_does_not_take_over_the_expiry_of_another_run() -> Verdict {
    let mut cluster = cluster_after(&[Hset("a", 1)]);
    cluster.defer(2, 2, &[Hset("a", 2)])?;
    cluster.defer(1, 1, &[Expire(1)])?;
    cluster.repair(1, 2);
    cluster.elapsed_ms += 2000;
    cluster.defer(0, 2, &[Hset("b", 1)])?;
    assert_eq!(converged(cluster)?, [("b", 1)]);
    Ok(())
}

#[test]
fn deleting_a_new_cart_does_not_bring_the_expired_one_back_for_a_slower_clock() -> Verdict {
    let mut cluster = cluster_after(&[Hset("a", 1), Expire(10)]);
    cluster.nodes[2].clock_ahead_ms = 50_000;
    cluster.defer(2, 2, &[Hset("b", 1)])?;
    cluster.defer(2, 2, &[Del])?;
    assert_eq!(converged(cluster)?, []);
    Ok(())
}

#[test]
fn tags_beyond_the_expiry_begin_no_new_runs() -> Verdict {
    let mut cluster = cluster_after(&[Hset("a", 1)]);
    cluster.nodes[1].clock_ahead_ms = 50_000;
    cluster.commit(Round { proposer: 1, ..Round::HEALTHY }, &[Hset("b", 1)])?;
    cluster.defer(0, 0, &[Expire(10)])?;
    for _ in 0..5 {
        cluster.defer(0, 0, &[Hincrby("a", 1)])?;
    }
    assert_eq!(cluster.nodes[0].store.siblings().len(), 3, "the cart, a head and a tail");
    Ok(())
}

#[test]
fn a_side_without_the_cart_does_not_renew_its_default_expiry() -> Verdict {
    let mut cluster = Cluster::with_sibling_limit(0);
    cluster.default_ttl_ms = Some(100_000);
    cluster.commit(Round::HEALTHY, &[Hset("a", 1)])?;
    let expires_at_ms = cluster.read(0).expires_at_ms;
    cluster.elapsed_ms += 50_000;
    cluster.defer(3, 3, &[Hset("b", 1)])?;
    cluster.converge()?;
    assert_eq!(cluster.read(0).expires_at_ms, expires_at_ms);
    Ok(())
}
