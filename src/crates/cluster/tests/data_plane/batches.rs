//! Bootstrap: a node that lacks most of a partition gets it in batches of records, and the rest by the anti-entropy
//! walk that always follows.
//!
//! Each case is a function, so that the deliberate bugs can be caught by the same ones.

use annulus_cluster::base::limits::Limits;
use annulus_cluster::data_plane::message::{ExchangeMessage, Message, Unverified};
use annulus_object::Clock;

use crate::data_plane::exchanges::{ROUND_MS, counters, keep, limits, single};
use crate::data_plane::world::{BEGIN_MS, NEVER_US, World, values};

const KEYS: [&[u8]; 5] = [b"a", b"b", b"c", b"d", b"e"];

/// Two owners with the same keys, one of which loses its disk and has not asked for anything yet. Regular exchanges do
/// not come.
fn one_is_empty() -> World {
    let limits = Limits { batches_read_max: 1, exchange_interval_us: NEVER_US, exchange_epoch_bits: 31, ..limits() };
    let mut world = World::with_limits(2, limits);
    for (clock, key) in (10..).zip(KEYS) {
        (0..2).for_each(|index| keep(&mut world, index, key, &single(clock, 1, Some(key))));
    }
    world.wait(ROUND_MS);
    world.replace_disk(1);
    world
}

fn has_all(world: &World) -> bool {
    KEYS.iter().all(|key| values(&world.owned(1, key)) == [String::from_utf8_lossy(key)])
}

/// How many questions of the trees' roots were heard, and for records.
fn asked(world: &World) -> (usize, usize) {
    let mut count = (0, 0);
    for packet in &world.sent {
        match Unverified::new(&packet.bytes).check(usize::MAX).unwrap().1 {
            Message::Exchange(ExchangeMessage::RootRead { cut: u64::MAX, .. }) => count.0 += 1,
            Message::Exchange(ExchangeMessage::RecordsRead { .. }) => count.1 += 1,
            _ => {}
        }
    }
    count
}

#[test]
fn an_empty_node_gets_everything_in_batches_and_walks_then() {
    let mut world = one_is_empty();
    world.wait(ROUND_MS);
    assert!(world.is_whole(1) && has_all(&world));
    assert_eq!(asked(&world), (1, 3), "two records a batch, and one walk");
    let (gives, takes) = (counters(&world, 0), counters(&world, 1));
    assert_eq!((gives.batches_sent, takes.batches_taken), (3, 3));
    assert!(gives.batch_bytes_sent > 0 && gives.batch_bytes_sent == takes.batch_bytes_taken);
    assert_eq!(takes.exchange_objects_received, 0, "nothing was left for the walk");
}

#[test]
fn no_batch_brings_back_what_is_below_the_horizon() {
    let mut world = one_is_empty();
    world.nodes[1].store.floor = Clock::from_unix_ms(BEGIN_MS - 1000, 0);
    world.wait(ROUND_MS);
    assert!(world.is_whole(1) && KEYS.iter().all(|key| world.owned(1, key).is_empty()));
}

#[test]
fn a_catch_up_ends_although_each_side_has_purged_the_sibling_of_the_other() {
    let mut world = one_is_empty();
    for index in 0..2 {
        let mut object = single(20, 1, None);
        object.merge(single(21, 2, None));
        let purged = object.siblings()[index].dot;
        object.drop_ended(|sibling| sibling.dot == purged);
        keep(&mut world, index, b"k", &object);
    }
    assert!(!world.is_whole(1));
    world.wait(ROUND_MS);
    assert!(world.is_whole(1) && has_all(&world));
}

#[test]
fn who_has_most_keys_gets_the_rest_by_the_walk() {
    let mut world = World::with_limits(2, Limits { batches_read_max: 1, ..limits() });
    for number in 0..16_u8 {
        let (key, object) = ([b'k', number], single(10 + u64::from(number), 1, Some(b"v")));
        (0..2).filter(|index| *index == 0 || number > 1).for_each(|index| keep(&mut world, index, &key, &object));
    }
    world.wait(ROUND_MS);
    world.begin_bootstrap(1);
    world.wait(ROUND_MS);
    assert!(world.is_whole(1));
    assert_eq!(counters(&world, 0).batches_sent, 0);
}

/// Covers records that the sender's disk does not return, or that the receiver's disk does not accept.
#[test]
fn the_walk_brings_what_batches_do_not() {
    for (tells, is_taken) in [(false, true), (true, false)] {
        let mut world = one_is_empty();
        for _ in 0..ROUND_MS / 5 {
            world.tick(5);
            while !world.packets.is_empty() {
                world.deliver(0);
                while !world.nodes[0].store.batch_reads.is_empty() {
                    world.finish_batch_read(0, tells);
                }
                while !world.nodes[1].store.batches.is_empty() {
                    world.finish_batch(1, is_taken);
                }
            }
            world.settle();
        }
        assert!(world.is_whole(1) && has_all(&world), "{tells} {is_taken}");
        assert_eq!(counters(&world, 1).batches_taken, 0);
        assert!(counters(&world, 1).exchange_objects_received >= 5);
    }
}

/// Until the other side is asked for records for the first time.
fn until_asked(world: &mut World) {
    while world.nodes[0].store.batch_reads.is_empty() {
        world.tick(5);
        while !world.packets.is_empty() {
            world.deliver(0);
        }
    }
}

#[test]
fn a_disk_that_takes_long_is_not_waited_for_and_what_comes_late_does_no_harm() {
    let mut world = one_is_empty();
    until_asked(&mut world);
    let late = world.nodes[0].store.batch_reads.pop_front().unwrap();
    world.wait_in_steps(300_000, 100);
    assert!(world.is_whole(1) && has_all(&world), "the walk went on");
    world.nodes[0].store.batch_reads.push_back(late);
    let before = counters(&world, 1).late_replies;
    world.settle();
    assert_eq!((counters(&world, 1).late_replies, counters(&world, 1).batches_taken), (before + 1, 0));
}

#[test]
fn a_node_that_hears_of_the_change_a_moment_later_still_gives_batches() {
    let mut world = one_is_empty();
    let ring = world.nodes[0].ring.clone();
    world.nodes[0].ring.owners.truncate(1);
    world.nodes[0].ring.fingerprint += 1;
    while world.packets.is_empty() {
        world.tick(5);
    }
    world.deliver(0);
    assert!(world.nodes[0].store.batch_reads.is_empty() && asked(&world) == (0, 1), "it has refused");
    world.nodes[0].ring = ring;
    world.wait(ROUND_MS);
    assert!(world.is_whole(1) && has_all(&world));
    assert_eq!(counters(&world, 1).exchange_objects_received, 0);
}

#[test]
fn batches_that_wait_for_a_disk_are_not_fetched_key_by_key_for_minutes() {
    for is_giver_slow in [false, true] {
        let mut world = one_is_empty();
        let wait = |world: &mut World, seconds| {
            for _ in 0..seconds * 10 {
                world.tick(100);
                while world.step() {
                    world.nodes[1].store.batches.clear();
                    world.nodes[0].store.batch_reads.retain(|_| !is_giver_slow);
                }
            }
            counters(world, 1).exchange_objects_received
        };
        assert_eq!(wait(&mut world, 90), 0, "{is_giver_slow}");
        assert_eq!(wait(&mut world, 480), 5, "a disk that ends no batch at all does not stop the move");
        assert!(world.is_whole(1) && has_all(&world));
    }
}

#[test]
fn the_next_batch_is_asked_for_while_the_last_one_is_taken_and_no_third() {
    let mut world = one_is_empty();
    until_asked(&mut world);
    let mut most = 0;
    for _ in 0..20 {
        while !world.nodes[0].store.batch_reads.is_empty() {
            world.finish_batch_read(0, true);
        }
        while !world.packets.is_empty() {
            world.deliver(0);
        }
        most = most.max(world.nodes[1].store.batches.len());
    }
    assert_eq!((most, asked(&world)), (2, (0, 2)));
    world.settle();
    world.wait(ROUND_MS);
    assert!(world.is_whole(1) && has_all(&world));
}

#[test]
fn nothing_is_read_for_a_node_that_has_gone() {
    let mut world = one_is_empty();
    until_asked(&mut world);
    world.set_up(1, false);
    let sent = world.sent.len();
    world.finish_batch_read(0, true);
    assert_eq!((world.sent.len(), counters(&world, 0).batches_sent), (sent, 0));
}

/// A write that the batches leave out, because it has not come to that part of the other side's disk: whether it is
/// there in the end.
fn has_what_was_left_out() -> bool {
    let mut world = one_is_empty();
    until_asked(&mut world);
    let (place, kept) = world.nodes[0].store.durable.pop_last().unwrap();
    while world.nodes[1].store.durable.len() < KEYS.len() - 1 {
        world.settle();
    }
    world.nodes[0].store.durable.insert(place, kept);
    while !world.is_whole(1) {
        world.tick(5);
        world.settle();
    }
    has_all(&world)
}

#[test]
fn what_batches_leave_out_comes_by_the_walk() {
    assert!(has_what_was_left_out());
}

/// The disk is slow to take the last batch, and then does not take it: whether the node says to have everything, and
/// has it not.
fn is_complete_too_soon() -> bool {
    let mut world = one_is_empty();
    for _ in 0..100 {
        world.tick(5);
        while !world.packets.is_empty() {
            world.deliver(0);
            while !world.nodes[0].store.batch_reads.is_empty() {
                world.finish_batch_read(0, true);
            }
            while world.nodes[1].store.batches.len() > 1 {
                world.finish_batch(1, true);
            }
        }
    }
    world.finish_batch(1, false);
    world.is_whole(1) && !has_all(&world)
}

#[test]
fn nothing_counts_before_it_is_on_the_disk() {
    assert!(!is_complete_too_soon());
}

#[cfg(feature = "mutations")]
mod mutations {
    use annulus_cluster::base::mutation::{Mutation, switch};

    use super::*;

    #[test]
    fn batches_are_enough() {
        let _on = switch(Some(Mutation::BatchesAreEnough));
        assert!(!has_what_was_left_out());
    }

    #[test]
    fn a_batch_counts_before_it_is_taken() {
        let _on = switch(Some(Mutation::BatchCountsBeforeTaken));
        assert!(is_complete_too_soon());
    }
}
