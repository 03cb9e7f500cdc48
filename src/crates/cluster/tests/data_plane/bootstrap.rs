//! Catch-up after a disk replacement: the node's replies count only once it was compared with enough other replicas
//! (rule S11).
//!
//! Each case is a function, so that the deliberate bugs can be caught by the same ones.

use annulus_cluster::base::limits::Limits;
use annulus_cluster::data_plane::effect::{Effect, Effects, Failure};
use annulus_cluster::data_plane::event::Quorum;
use annulus_cluster::data_plane::message::{ExchangeMessage, Message, Unverified};
use annulus_cluster::rebalance::replica_states::Finding;
use annulus_object::Object;

use crate::data_plane::exchanges::{ROUND_MS, counters, keep, limits, single};
use crate::data_plane::world::{ClientReply, Node, PARTITION, Packet, World, WriteOptions, quiet_limits, values};

/// Time in which an owner that can be compared with all others is whole again.
const REFILL_MS: u64 = 2 * ROUND_MS;

/// Strict quorums: two of three owners have a write, and two of three are asked.
fn world(limits: Limits) -> World {
    let mut world = World::with_limits(3, limits);
    world.quorum = Quorum { n: 3, r: 2, w: 2, pr: 2, pw: 2, dw: 2 };
    world
}

/// A and B have a write that C lacks, B's disk is replaced, and B reaches C alone.
fn replaced_and_cut_off_from_the_last_copy() -> World {
    let mut world = world(limits());
    // Changes before the first tick are not tracked.
    world.wait(ROUND_MS);
    world.cuts.extend([(0, 2), (1, 2)]);
    world.put(0, b"k", &WriteOptions { value: Some(b"v"), ..WriteOptions::default() });
    world.settle();
    world.cuts = [(0, 1), (1, 0), (0, 2), (2, 0)].into();
    world.replace_disk(1);
    world.set_up(0, false);
    world
}

fn answer(world: &mut World, at: usize) -> ClientReply {
    let client = world.get(at, b"k", None);
    world.settle();
    world.wait(1100);
    world.told.remove(&client).expect("a command is answered")
}

/// A strict read at C of what only A has: it fails, or the write is missed.
fn strict_read_after(wait_ms: u64) -> ClientReply {
    let mut world = replaced_and_cut_off_from_the_last_copy();
    world.wait(wait_ms);
    answer(&mut world, 2)
}

/// Whether the read failed, as it must while A does not reply.
fn is_refused(told: &ClientReply) -> bool {
    matches!(told, ClientReply::Failed(Failure::ReadTimeout | Failure::NoReplicas))
}

#[test]
fn an_owner_that_lost_its_disk_does_not_count() {
    assert!(is_refused(&strict_read_after(0)), "C and B would say that there is nothing");
}

#[test]
fn a_partial_replica_with_an_old_version_does_not_count_for_r() {
    let mut world = with_old_versions();
    for at in [1, 2] {
        let told = answer(&mut world, at);
        assert!(is_refused(&told) || matches!(told, ClientReply::Found { is_stale_possible: true, .. }), "{told:?}");
    }
}

/// Sloppy quorums, and B and C have an older version than A.
fn with_old_versions() -> World {
    let mut world = replaced_and_cut_off_from_the_last_copy();
    world.quorum = Quorum { pr: 0, pw: 0, ..world.quorum };
    [1, 2].into_iter().for_each(|node| keep(&mut world, node, b"k", &single(10, 1, Some(b"old"))));
    world
}

/// Whether a read through B or C returns the old version while A is up, and has not replied yet.
fn answers_before_the_complete_replica() -> bool {
    let mut world = with_old_versions();
    world.set_up(0, true);
    let clients = [1, 2].map(|at| world.get(at, b"k", None));
    world.settle();
    world.wait(200);
    clients.iter().any(|client| matches!(world.told.get(client), Some(ClientReply::Found { .. })))
}

#[test]
fn a_read_waits_for_a_second_complete_replica() {
    assert!(!answers_before_the_complete_replica());
}

#[test]
fn a_cluster_that_serves_when_cut_off_reads_from_partial_replicas() {
    let mut world = World::with_limits(3, Limits { serves_cut_off: true, ..limits() });
    world.wait(ROUND_MS);
    world.set_up(0, false);
    world.cuts = [(0, 1), (1, 0), (0, 2), (2, 0)].into();
    [1, 2].into_iter().for_each(|node| world.replace_disk(node));
    [1, 2].into_iter().for_each(|node| keep(&mut world, node, b"k", &single(10, 1, Some(b"v"))));
    let client = world.get(1, b"k", None);
    world.settle();
    assert!(matches!(world.told.get(&client), Some(ClientReply::Found { .. })), "it answers at once");
}

#[test]
fn who_hands_its_copy_over_between_versions_and_object_does_not_count() {
    let mut world = world(limits());
    keep(&mut world, 0, b"k", &single(10, 1, Some(b"v")));
    world.set_up(1, false);
    let client = world.get(2, b"k", None);
    // The question for versions, and its answer.
    (0..2).for_each(|_| world.deliver(0));
    let Node { store, ring, .. } = &mut world.nodes[0];
    store.wipe();
    ring.owners.remove(0);
    world.wait(1100);
    assert!(is_refused(&world.told[&client]), "{:?}", world.told[&client]);
}

/// A strict write at C while A does not answer.
fn strict_write_beside_an_owner_that_lost_its_disk() -> ClientReply {
    let mut world = replaced_and_cut_off_from_the_last_copy();
    let put = world.put(2, b"n", &WriteOptions { value: Some(b"v"), ..WriteOptions::default() });
    world.settle();
    world.wait(1100);
    world.told.remove(&put).expect("a command is answered")
}

#[test]
fn an_owner_that_lost_its_disk_is_no_second_one_for_a_strict_write() {
    let told = strict_write_beside_an_owner_that_lost_its_disk();
    assert!(matches!(told, ClientReply::Failed(_)), "readers ask A, who counts, and not B: {told:?}");
}

#[test]
fn being_equal_with_one_of_two_others_is_not_enough() {
    assert!(is_refused(&strict_read_after(REFILL_MS)), "B was compared with C, and the write is on A");
}

#[test]
fn once_it_is_refilled_it_counts_again() {
    let mut world = replaced_and_cut_off_from_the_last_copy();
    assert!(!world.is_whole(1));
    world.cuts.clear();
    world.set_up(0, true);
    world.wait(REFILL_MS);
    assert!(world.is_whole(1));
    assert_eq!(counters(&world, 1).partitions_refilled, 1);
    let uncounted = counters(&world, 1).words_uncounted;
    world.cuts = [(0, 1), (1, 0), (0, 2), (2, 0)].into();
    world.set_up(0, false);
    for at in [1, 2] {
        let told = answer(&mut world, at);
        let ClientReply::Found { object, is_stale_possible: false } = told else { panic!("{told:?}") };
        assert_eq!(values(&object), ["v"]);
    }
    assert_eq!(counters(&world, 1).words_uncounted, uncounted);
}

/// B's disk is replaced right after a write on A and B, and its clock, an hour behind at startup, is corrected. A
/// leaves the current epoch's writes out of the comparison, as it does among healthy replicas.
fn started_with_a_clock_that_is_behind() -> Object {
    let mut world = world(Limits { exchange_interval_us: 20_000, ..limits() });
    world.wait(ROUND_MS);
    world.cuts.extend([(0, 2), (1, 2), (2, 0)]);
    world.put(0, b"k", &WriteOptions { value: Some(b"v"), ..WriteOptions::default() });
    world.settle();
    world.nodes[1].skew_ms = -3_600_000;
    world.replace_disk(1);
    world.tick(1);
    world.settle();
    world.nodes[1].skew_ms = 0;
    world.cuts = [(0, 2), (2, 0)].into();
    // Until B counts, or the write may have come to it.
    for _ in 0..ROUND_MS {
        if world.is_whole(1) {
            break;
        }
        world.tick(2);
        world.settle();
    }
    assert!(world.is_whole(1), "both others answer");
    world.owned(1, b"k")
}

#[test]
fn a_clock_that_is_put_right_after_the_start_does_not_hide_what_was_written_before() {
    assert_eq!(values(&started_with_a_clock_that_is_behind()), ["v"]);
}

#[test]
fn what_only_it_owns_counts_at_once() {
    let mut world = World::with_limits(1, limits());
    world.quorum = Quorum { n: 1, r: 1, w: 1, pr: 1, pw: 1, dw: 1 };
    keep(&mut world, 0, b"k", &single(10, 1, Some(b"v")));
    world.replace_disk(0);
    assert!(world.is_whole(0), "there is nobody to be compared with");
    assert!(matches!(answer(&mut world, 0), ClientReply::Found { is_stale_possible: false, .. }));
}

/// As after a restart of a whole cluster that keeps everything in memory.
#[test]
fn owners_that_have_all_lost_everything_say_so_together() {
    let told = |is_c_up| {
        let mut world = world(limits());
        (0..3).for_each(|index| world.replace_disk(index));
        world.set_up(2, is_c_up);
        if !is_c_up {
            world.cuts.extend([(0, 2), (1, 2), (2, 0), (2, 1)]);
        }
        answer(&mut world, 0)
    };
    assert!(matches!(told(true), ClientReply::Found { is_stale_possible: false, .. }), "nobody is left who could know");
    assert!(is_refused(&told(false)), "C might");
}

/// B has just become a replica, replacing a node that shared with A a write that C lacks.
fn owned_since_now() -> World {
    let mut world = world(limits());
    keep(&mut world, 0, b"k", &single(10, 1, Some(b"v")));
    world.begin_bootstrap(1);
    world
}

#[test]
fn a_new_owner_does_not_count_before_it_bootstraps() {
    let mut world = owned_since_now();
    world.set_up(0, false);
    assert!(is_refused(&answer(&mut world, 2)), "B and C would say that there is nothing");
    let mut world = owned_since_now();
    let ClientReply::Found { object, .. } = answer(&mut world, 1) else { panic!("A tells") };
    assert_eq!(values(&object), ["v"]);
    world.wait(REFILL_MS);
    assert!((0..3).all(|index| world.is_whole(index)));
}

/// B, one of five replicas, bootstraps twice. It cannot reach E, which counts as complete and up.
fn bootstrapped_twice_without_one_replica() -> World {
    let mut world = World::with_limits(5, limits());
    world.nodes.iter_mut().for_each(|node| node.ring.owners.append(&mut node.ring.fallbacks));
    world.cuts = [(1, 4), (4, 1)].into();
    world.begin_bootstrap(1);
    world.wait(4 * REFILL_MS);
    assert!(world.is_whole(1), "three replicas intersect every majority");
    world.nodes.iter_mut().for_each(|node| node.ring.fingerprint += 1);
    world.begin_bootstrap(1);
    world.wait(4 * REFILL_MS);
    world
}

#[test]
fn a_repeated_bootstrap_compares_with_every_complete_replica() {
    let mut world = bootstrapped_twice_without_one_replica();
    assert!(!world.is_whole(1), "the news that E is complete may be stale");
    world.cuts.clear();
    world.wait(8 * REFILL_MS);
    assert!(world.is_whole(1));
}

/// The regular exchanges come once an hour here.
#[test]
fn who_lacks_something_does_not_wait_for_the_regular_exchanges() {
    let mut world = world(Limits { exchange_interval_us: 3_600_000_000, ..limits() });
    keep(&mut world, 0, b"k", &single(10, 1, Some(b"v")));
    world.wait(ROUND_MS);
    world.replace_disk(1);
    world.wait(REFILL_MS);
    assert!(world.is_whole(1));
    assert_eq!(values(&world.owned(1, b"k")), ["v"]);
}

/// B lacks two partitions, and needs both other owners for each.
#[test]
fn a_partition_that_is_begun_is_finished_before_the_next_one_begins() {
    let mut world = world(Limits { errands_max: 1, ..quiet_limits() });
    world.nodes.iter_mut().for_each(|node| node.store.last_partition = PARTITION + 1);
    world.begin_bootstrap(1);
    world.wait(REFILL_MS);
    let asked_for_root = |packet: &Packet| {
        let Packet { from: 1, bytes, .. } = packet else { return None };
        let (header, message) = Unverified::new(bytes).check(usize::MAX).unwrap();
        matches!(message, Message::Exchange(ExchangeMessage::RootRead { .. })).then_some(header.partition)
    };
    let catch_ups: Vec<_> = world.sent.iter().filter_map(asked_for_root).take(3).collect();
    assert_eq!(catch_ups, [PARTITION, PARTITION, PARTITION + 1]);
}

/// Whether a node that owns nothing and has something tells that, and whether it deletes it.
fn tells_and_deletes(is_handed_over: bool) -> (bool, bool) {
    let mut world = World::new(4);
    keep(&mut world, 3, b"k", &single(10, 1, Some(b"v")));
    let (now, mut effects) = (world.now(3), Effects::default());
    let Node { shard, store, ring, .. } = &mut world.nodes[3];
    ring.is_handed_over = is_handed_over;
    shard.as_mut().expect("it runs").follow(now, 0, store, ring, &mut effects);
    let is_found = |effect: &Effect| matches!(effect, Effect::Report { finding: Finding::Found, .. });
    (effects.list().iter().any(is_found), effects.list().iter().any(|effect| matches!(effect, Effect::Drop { .. })))
}

#[test]
fn what_is_left_of_a_copy_that_was_handed_over_is_deleted() {
    assert_eq!(tells_and_deletes(true), (false, true));
}

/// As after a ring of which the node had not heard when it took that.
#[test]
fn what_is_found_where_nothing_should_be_is_told() {
    assert_eq!(tells_and_deletes(false), (true, false));
}

/// A owns nothing by the next ring, and B has everything: what A does until its node has decided.
fn until_the_node_has_decided() -> Vec<String> {
    let mut world = World::with_limits(2, limits());
    keep(&mut world, 0, b"k", &single(10, 1, Some(b"v")));
    let target_replica = world.nodes[0].ring.owners[1];
    world.nodes.iter_mut().for_each(|node| node.ring.heirs = vec![target_replica]);
    world.follow_all();
    world.story = Some(Vec::new());
    world.wait(2_000);
    let story = world.story.take().expect("it was told");
    story.into_iter().filter(|line| line.contains("reports") || line.contains("deletes the partition")).collect()
}

#[test]
fn nothing_is_deleted_before_the_node_has_stored_that_it_has_none() {
    let story = until_the_node_has_decided();
    assert!(!story.is_empty() && story.iter().all(|line| line.contains("reports: Released")), "{story:?}");
}

#[test]
fn few_partitions_are_closed_while_the_node_does_not_decide() {
    let mut world = World::with_limits(2, limits());
    let target_replica = world.nodes[0].ring.owners[1];
    for node in &mut world.nodes {
        (node.ring.heirs, node.store.last_partition) = (vec![target_replica], PARTITION + 99);
    }
    world.follow_all();
    world.wait(5_000);
    assert_eq!(world.nodes[0].decided, 8 + 32, "those that are offered at a time, and those that may wait");
}

#[test]
fn a_holder_waits_for_the_one_that_goes_before_it_but_not_for_ever() {
    let mut world = World::with_limits(3, limits());
    let target_replica = world.nodes[0].ring.owners[2];
    world.nodes.iter_mut().for_each(|node| node.ring.heirs = vec![target_replica]);
    world.follow_all();
    // Here the first one stays a holder, whatever it reports.
    world.wait(2_000);
    assert!(world.nodes[0].decided > 0 && world.nodes[1].decided == 0);
    world.wait(2_000);
    assert!(world.nodes[1].decided > 0);
}

#[test]
fn a_partition_is_handed_over_as_soon_as_its_target_replicas_are_complete() {
    let mut world = World::with_limits(2, limits());
    (0..2).for_each(|index| keep(&mut world, index, b"k", &single(10, 1, Some(b"v"))));
    let target_replica = world.nodes[0].ring.owners[1];
    world.nodes.iter_mut().for_each(|node| node.ring.heirs = vec![target_replica]);
    world.nodes[0].ring.lacking.insert(target_replica);
    world.follow_all();
    // The pause between two looks has grown to ten seconds.
    world.wait_in_steps(25_000, 100);
    assert_eq!(world.nodes[0].decided, 0);
    world.nodes[0].ring.lacking.clear();
    world.follow_all();
    world.wait(500);
    assert!(world.nodes[0].decided > 0, "it has reported that the target replica keeps everything");
}

/// A writes with PW 2 while C is down. B goes by other routes, by which it has a seat after so many milliseconds.
fn strict_write_among_other_routes(serving_since_ms: u64) -> ClientReply {
    let mut world = World::new(3);
    world.quorum.pw = 2;
    world.set_up(2, false);
    let ring = &mut world.nodes[1].ring;
    (ring.fingerprint, ring.guests) = (2, vec![ring.owners.remove(1)]);
    let client = world.put(0, b"k", &WriteOptions { value: Some(b"v"), ..WriteOptions::default() });
    world.wait(serving_since_ms);
    assert!(serving_since_ms >= 1_000 || !world.told.contains_key(&client), "B does not serve");
    let ring = &mut world.nodes[1].ring;
    ring.owners.append(&mut ring.guests);
    world.wait(serving_since_ms.min(150));
    world.settle();
    world.told[&client].clone()
}

#[test]
fn an_owner_counts_for_a_strict_write_once_it_knows_that_it_serves() {
    assert_eq!(strict_write_among_other_routes(1_100), ClientReply::Failed(Failure::InDoubt));
    for serving_since_ms in [0, 300] {
        assert!(
            matches!(strict_write_among_other_routes(serving_since_ms), ClientReply::Written { .. }),
            "{serving_since_ms}"
        );
    }
}

/// A hands over to B and C, and B has not heard that C is whole: whether A was promised all that it needs.
fn is_handed_over_to_a_target_replica_that_is_behind() -> (bool, World) {
    let mut world = World::with_limits(3, limits());
    let heirs = world.nodes[0].ring.owners[1..].to_vec();
    world.nodes.iter_mut().for_each(|node| node.ring.heirs.clone_from(&heirs));
    world.nodes[1].ring.lacking.insert(heirs[1]);
    world.follow_all();
    world.wait(500);
    (world.nodes[0].decided > 0, world)
}

#[test]
fn a_target_replica_promises_once_it_knows_that_all_target_replicas_are_complete() {
    let (is_handed_over, mut world) = is_handed_over_to_a_target_replica_that_is_behind();
    assert!(!is_handed_over);
    world.nodes[1].ring.lacking.clear();
    world.follow_all();
    world.wait(100);
    assert!(world.nodes[0].decided > 0, "the offer has waited, and need not be made again");
}

/// Only A has a value. Its delete waits for an actor, and meanwhile A's copy goes to B and C: what B has in the end.
fn left_by_a_delete_that_waited() -> Vec<String> {
    let mut world = World::new(3);
    let value = single(10, 2, Some(b"v"));
    keep(&mut world, 0, b"k", &value);
    let actor = world.nodes[0].store.actor.take();
    let client = world.put(0, b"k", &WriteOptions::default());
    world.settle();
    world.nodes[0].store.wipe();
    (1..3).for_each(|index| keep(&mut world, index, b"k", &value));
    world.nodes[0].store.actor = actor;
    world.wait(100);
    assert!(matches!(world.told[&client], ClientReply::Written { .. }));
    values(&world.owned(1, b"k"))
}

#[test]
fn a_delete_that_waited_replaces_what_its_node_has_given_away_meanwhile() {
    assert_eq!(left_by_a_delete_that_waited(), ["(del)"]);
}

#[cfg(feature = "mutations")]
mod mutations {
    use annulus_cluster::base::mutation::{Mutation, switch};

    use super::*;

    /// Whether a bug makes a strict read miss what was acknowledged before.
    fn misses(mutation: Mutation, wait_ms: u64) -> bool {
        let _on = switch(Some(mutation));
        matches!(strict_read_after(wait_ms), ClientReply::Found { .. })
    }

    #[test]
    fn a_partial_replica_counts_for_r() {
        let _on = switch(Some(Mutation::PartialReplicaCounts));
        assert!(answers_before_the_complete_replica());
    }

    #[test]
    fn a_repeated_bootstrap_trusts_stale_news() {
        let _on = switch(Some(Mutation::ReplicasDemoteEachOther));
        assert!(bootstrapped_twice_without_one_replica().is_whole(1));
    }

    #[test]
    fn its_word_counts_at_once() {
        assert!(misses(Mutation::RefillingOwnerCounts, 0));
    }

    #[test]
    fn a_copy_is_deleted_before_that_is_stored() {
        let _on = switch(Some(Mutation::DeletedBeforeStored));
        assert!(until_the_node_has_decided().iter().any(|line| line.contains("deletes the partition")));
    }

    #[test]
    fn it_counts_for_strict_writes() {
        let _on = switch(Some(Mutation::PartOwnerCountsForPw));
        assert!(matches!(strict_write_beside_an_owner_that_lost_its_disk(), ClientReply::Written { .. }));
    }

    #[test]
    fn an_owner_by_other_routes_counts_for_strict_writes() {
        let _on = switch(Some(Mutation::UnseatedCountsForPw));
        assert!(matches!(strict_write_among_other_routes(1_100), ClientReply::Written { .. }));
    }

    #[test]
    fn a_target_replica_that_is_behind_promises() {
        let _on = switch(Some(Mutation::PromisesOutOfTurn));
        assert!(is_handed_over_to_a_target_replica_that_is_behind().0);
    }

    #[test]
    fn a_delete_forgets_what_its_node_had() {
        let _on = switch(Some(Mutation::DeleteForgetsOwn));
        assert_eq!(left_by_a_delete_that_waited(), ["v", "(del)"]);
    }

    #[test]
    fn one_other_owner_is_enough() {
        assert!(misses(Mutation::WholeByAnyOne, REFILL_MS));
    }

    #[test]
    fn what_is_found_stays_where_it_is() {
        let _on = switch(Some(Mutation::FoundIsIgnored));
        assert_eq!(tells_and_deletes(false), (false, false));
    }
}
