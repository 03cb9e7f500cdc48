//! Writes that a non-replica forwards to a replica that fails: the next replica tried, and the client's reply.

use annulus_cluster::base::counters::Counters;
use annulus_cluster::base::limits::Limits;
use annulus_cluster::data_plane::effect::Failure;
use annulus_cluster::data_plane::event::Event;
use annulus_object::Context;

use crate::data_plane::world::{ClientReply, Packet, World, WriteOptions, node, quiet_limits, values};

/// The node that the client asked, of four.
const ASKED: usize = 3;

fn repeatable() -> WriteOptions<'static> {
    WriteOptions {
        value: Some(b"v"),
        context: Some(Context::default()),
        is_repeatable: true,
        ..WriteOptions::default()
    }
}

fn blind() -> WriteOptions<'static> {
    WriteOptions { value: Some(b"v"), ..WriteOptions::default() }
}

fn counters(world: &World, index: usize) -> Counters {
    world.nodes[index].shard.as_ref().unwrap().counters()
}

/// The node whose dot the client was told.
fn coordinator(world: &World, put: u64) -> Option<u64> {
    match world.told.get(&put)? {
        ClientReply::Written { dot, .. } => Some(dot.actor.node()),
        told => panic!("{told:?}"),
    }
}

#[test]
fn a_repeatable_write_goes_to_the_next_owner_when_the_first_is_gone() {
    let mut world = World::new(4);
    let put = world.put(ASKED, b"k", &repeatable());
    assert_eq!(world.packets.iter().map(|packet| packet.to).collect::<Vec<_>>(), [0]);
    world.packets.clear();
    world.handle(ASKED, Event::Unreachable { peer: node(0) });
    world.settle();
    assert_eq!(coordinator(&world, put), Some(node(1).raw()));
    assert_eq!((counters(&world, ASKED).forwards_again, counters(&world, ASKED).in_doubt), (1, 0));
    assert!((0..3).all(|owner| values(&world.owned(owner, b"k")) == ["v"]));
}

#[test]
fn others_do_not() {
    for options in [blind(), WriteOptions { is_repeatable: false, ..repeatable() }, WriteOptions::default()] {
        let mut world = World::new(4);
        let put = world.put(ASKED, b"k", &options);
        world.handle(ASKED, Event::Unreachable { peer: node(0) });
        assert_eq!(world.told[&put], ClientReply::Failed(Failure::InDoubt));
        assert_eq!((counters(&world, ASKED).forwards_again, world.packets.len()), (0, 1), "nothing more was sent");
    }
}

#[test]
fn a_delete_with_a_context_is_repeatable() {
    let mut world = World::new(4);
    let put = world.put(ASKED, b"k", &WriteOptions { context: Some(Context::default()), ..WriteOptions::default() });
    world.handle(ASKED, Event::Unreachable { peer: node(0) });
    world.settle();
    assert!(matches!(world.told[&put], ClientReply::Written { .. }), "{:?}", world.told[&put]);
    assert_eq!(counters(&world, ASKED).forwards_again, 1);
}

#[test]
fn a_silent_owner_has_its_share_of_the_time_and_does_nothing_after_the_end_of_all() {
    let mut world = World::new(4);
    let put = world.put(ASKED, b"k", &repeatable());
    let late = world.packets.pop_front().expect("it was passed on");
    world.wait(230);
    assert!(!world.told.contains_key(&put), "{:?}", world.told[&put]);
    world.wait(40);
    assert_eq!(coordinator(&world, put), Some(node(1).raw()));
    world.wait(740);
    world.packets.push_back(late);
    world.settle();
    assert_eq!((counters(&world, 0).forwarded, counters(&world, 0).forwards_dropped), (0, 1), "it comes too late");
    assert!((0..3).all(|owner| values(&world.owned(owner, b"k")) == ["v"]));
}

#[test]
fn what_two_owners_have_carried_out_stands_beside_itself_until_it_is_replaced() {
    let mut world = World::new(4);
    // The answer is lost.
    world.cuts.insert((0, ASKED));
    let put = world.put(ASKED, b"k", &repeatable());
    world.settle();
    world.handle(ASKED, Event::Unreachable { peer: node(0) });
    world.settle();
    assert_eq!(coordinator(&world, put), Some(node(1).raw()));
    assert!((0..3).all(|owner| values(&world.owned(owner, b"k")) == ["v", "v"]));
    let ClientReply::Written { context, .. } = world.told[&put].clone() else { panic!() };
    world.cuts.clear();
    world.put(1, b"k", &WriteOptions { value: Some(b"w"), context: Some(context), ..WriteOptions::default() });
    world.settle();
    let get = world.get(2, b"k", None);
    world.settle();
    let ClientReply::Found { object, .. } = world.told[&get].clone() else { panic!() };
    let newest = object.siblings().iter().max_by_key(|sibling| sibling.dot);
    assert_eq!(newest.and_then(|sibling| sibling.value.as_deref()), Some(&b"w"[..]), "the newest is shown");
}

#[test]
fn an_owner_that_is_cut_off_from_the_others_is_followed_by_the_next() {
    for options in [blind(), repeatable()] {
        let mut world = World::new(4);
        world.nodes[0].ring.down.extend([1, 2, 3].map(node));
        let put = world.put(ASKED, b"k", &options);
        world.settle();
        assert_eq!(coordinator(&world, put), Some(node(1).raw()));
        let counters = [counters(&world, 0).no_replicas, counters(&world, ASKED).forwards_again];
        assert_eq!(counters, [1, 0], "nothing was sent, so nothing is done again");
    }
}

/// The last owner is gone, or has had its time, under two writes at once; or the second comes while the first waits to
/// stamp.
#[test]
fn writes_that_come_back_together_are_stamped_one_after_the_other() {
    for how in ["gone", "silent", "silent, and no actor"] {
        let mut world = World::new(5);
        world.nodes[ASKED].ring.down.extend([1, 2].map(node));
        let first = world.put(ASKED, b"k", &repeatable());
        let actor = world.nodes[ASKED].store.actor.take_if(|_| how == "silent, and no actor");
        world.tick(if actor.is_some() { 15 } else { 0 });
        let puts = [first, world.put(ASKED, b"k", &repeatable())];
        world.packets.clear();
        match how {
            "gone" => world.handle(ASKED, Event::Unreachable { peer: node(0) }),
            _ => [100, 401].into_iter().for_each(|ms| world.tick(ms)),
        }
        if actor.is_some() {
            world.nodes[ASKED].store.actor = actor;
            world.tick(20);
        }
        for owner in [0, 1, 2] {
            world.set_up(owner, true);
        }
        world.wait(60);
        assert!(puts.iter().all(|put| coordinator(&world, *put) == Some(node(ASKED).raw())), "{how}: {:?}", world.told);
        world.wait(10_000);
        let found = (0..3).map(|owner| values(&world.owned(owner, b"k")));
        assert!(found.clone().all(|values| values == ["v", "v"]), "{how}: {:?}", found.collect::<Vec<_>>());
    }
}

#[test]
fn once_an_owner_may_have_carried_it_out_it_is_not_refused() {
    let mut world = World::new(4);
    let put = world.put(ASKED, b"k", &repeatable());
    world.packets.clear();
    world.nodes[ASKED].ring.down.extend([0, 1, 2].map(node));
    world.handle(ASKED, Event::Unreachable { peer: node(0) });
    world.wait_in_steps(1100, 110);
    assert_eq!(
        world.told[&put],
        ClientReply::Failed(Failure::InDoubt),
        "too few answer, and the first owner may have it"
    );
}

#[test]
fn a_write_that_cannot_be_repeated_keeps_away_from_an_owner_that_was_silent_until_another_request_was_answered() {
    // Without a hedge, the read times out.
    let mut world = World::with_limits(4, Limits { ask_all_after_us: 100_000, ..quiet_limits() });
    world.cuts.insert((0, ASKED));
    let get = world.get(ASKED, b"k", None);
    world.wait(120);
    assert!(matches!(world.told[&get], ClientReply::Found { .. }), "the next owner has told it");
    world.cuts.clear();
    world.wait(2000);
    let put = world.put(ASKED, b"k", &blind());
    world.settle();
    assert_eq!(coordinator(&world, put), Some(node(1).raw()), "whether the first one answers again is not known");
    let get = world.get(ASKED, b"k", None);
    world.settle();
    assert!(matches!(world.told[&get], ClientReply::Found { .. }));
    let put = world.put(ASKED, b"k", &blind());
    world.settle();
    assert_eq!(coordinator(&world, put), Some(node(0).raw()), "it has answered the read");
}

#[test]
fn who_hears_nobody_in_time_waits_for_those_that_were_asked() {
    let mut world = World::new(4);
    // All that this node sends and gets is late by 400 ms.
    let put = world.put(ASKED, b"k", &repeatable());
    let mut late: Vec<(u64, Packet)> = Vec::new();
    for step in 0..50 {
        while let Some(at) = world.packets.iter().position(|packet| packet.from == ASKED || packet.to == ASKED) {
            late.push((step + 20, world.packets.remove(at).expect("found just now")));
        }
        while let Some(at) = late.iter().position(|(due, _)| *due <= step) {
            let packet = late.remove(at).1;
            world.handle(packet.to, Event::Message { from: node(packet.from), bytes: &packet.bytes });
        }
        while world.packets.iter().all(|packet| packet.from != ASKED && packet.to != ASKED) && world.step() {}
        world.tick(20);
    }
    assert!(matches!(world.told[&put], ClientReply::Written { .. }), "{:?}", world.told[&put]);
}

#[test]
fn a_core_that_is_sent_another_ones_partition_takes_nothing_and_nobody_waits_for_it() {
    let mut world = World::new(4);
    // A has started with more cores, and this one is no longer that of the key.
    world.nodes[0].store.is_of_other_core = true;
    let put = world.put(ASKED, b"k", &blind());
    world.settle();
    assert_eq!(coordinator(&world, put), Some(2));
    assert!(values(&world.owned(0, b"k")).is_empty() && counters(&world, 1).sloppy_copies == 1);
    assert!(counters(&world, 0).misdirected > 0 && counters(&world, 0).late_replies == 0);
}
