//! Automatic replacement of replicas that stay down for an operator-set time, and the conditions that block it.

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::membership::{Announced, Role, Zone};
use annulus_cluster::control_plane::node::{Brake, MapChange, NodeEvent, Refusal};
use annulus_cluster::rebalance::safety::Safety;

use super::world::{Data, World};

const SECOND: u64 = 1_000_000;
const AFTER_S: u64 = 300;
const DATA: Data = Data { is_copied: true, replace_after_us: Some(AFTER_S * SECOND), old_from: u64::MAX };

fn node(number: u64) -> NodeId {
    NodeId::new(number)
}

fn run_s(world: &mut World, seconds: u64) {
    world.run_until(world.now_us + seconds * SECOND);
}

/// So many members that have all that they own.
fn cluster(nodes: u64, data: Data) -> World {
    let mut world = World::new();
    world.data = Some(data);
    world.start(node(1), &[]);
    world.operate(node(1), node(1), MapChange::Join);
    run_s(&mut world, 5);
    (2..=nodes).for_each(|number| world.start(node(number), &[node(1)]));
    run_s(&mut world, 10);
    (2..=nodes).for_each(|number| world.operate(node(1), node(number), MapChange::Join));
    run_s(&mut world, 60);
    world
}

fn role(world: &World, of: u64) -> Role {
    world.control(node(1)).map().get(node(of)).unwrap().role()
}

fn safety(world: &World) -> Safety {
    let control = world.control(node(1));
    Safety::of_holdings(control.holdings(), |node| control.is_up(node))
}

fn brake(world: &World) -> Option<Brake> {
    world.control(node(1)).held_back().map(|(_, brake)| brake)
}

#[test]
#[ignore = "slow"]
fn an_owner_that_stays_away_is_replaced() {
    let mut world = cluster(5, DATA);
    assert!(safety(&world).is_safe() && safety(&world).fewest == 3 && safety(&world).moving == 0);
    world.kill(node(5));
    run_s(&mut world, AFTER_S - 10);
    assert_eq!((role(&world, 5), safety(&world).fewest), (Role::Active, 2));
    run_s(&mut world, 120);
    assert_eq!((role(&world, 5), safety(&world).fewest, safety(&world).moving), (Role::Removed, 3, 0));
}

#[test]
#[ignore = "slow"]
fn who_is_stopped_as_soon_as_it_has_left_is_forgotten_without_giving_data_up() {
    let mut world = cluster(5, DATA);
    world.operate(node(5), node(5), MapChange::Leave);
    let deadline_us = world.now_us + 120 * SECOND;
    while world.control(node(5)).holdings().summary().is_any() {
        assert!(world.now_us < deadline_us, "it leaves");
        // A node announces once a second. With other news all the time, its last holdings are not announced before it
        // stops.
        let cores = (world.now_us / 1_000 % 61 + 1) as u16;
        let announced = world.control(node(5)).map().get(node(5)).unwrap().announced().unwrap().clone();
        world.announce(node(5), Announced { cores, ..announced });
        world.run_until(world.now_us + 1_000);
    }
    world.kill(node(5));
    run_s(&mut world, 180);
    let announced = world.control(node(1)).map().get(node(5)).unwrap().announced().unwrap();
    assert!(announced.holdings.is_any(), "the test shows nothing");
    for number in 1..=4 {
        let control = world.control(node(number));
        assert_eq!(control.may_forget(node(5), false), Ok(()));
        assert_eq!(control.holdings().only_at(node(5), |_| false), 0, "it is known to hold nothing");
    }
}

/// Node 5 of five is told to leave, and has handed over all that it can.
fn after_leave(data: Data) -> World {
    let mut world = cluster(5, DATA);
    world.data = Some(data);
    world.operate(node(1), node(5), MapChange::Leave);
    run_s(&mut world, 60);
    world
}

fn shut_down(world: &mut World, number: u64) {
    world.event(node(number), NodeEvent::Leave);
    run_s(world, 3);
    world.kill(node(number));
}

#[test]
#[ignore = "slow"]
fn a_node_that_left_and_shut_down_is_forgotten_by_itself() {
    let mut world = after_leave(DATA);
    run_s(&mut world, 200);
    assert_eq!(role(&world, 5), Role::Leaving, "while it runs it can join again");
    shut_down(&mut world, 5);
    run_s(&mut world, 80);
    assert!((1..=4).all(|at| world.control(node(at)).map().is_forgotten(node(5))));
    assert_eq!((safety(&world).fewest, safety(&world).moving), (3, 0));
}

#[test]
#[ignore = "slow"]
fn a_leaver_that_may_hold_something_is_not_forgotten() {
    let is_kept = |mut world: World| {
        run_s(&mut world, 200);
        world.control(node(1)).map().get(node(5)).is_some()
    };
    let mut world = after_leave(Data { is_copied: false, ..DATA });
    shut_down(&mut world, 5);
    world.data = Some(DATA);
    assert!(is_kept(world), "it had not handed over");

    let mut world = after_leave(DATA);
    world.event(node(5), NodeEvent::Hints(true));
    run_s(&mut world, 5);
    shut_down(&mut world, 5);
    assert!(is_kept(world), "it has hints");

    let mut world = after_leave(DATA);
    shut_down(&mut world, 5);
    world.start(node(5), &[node(1)]);
    run_s(&mut world, 10);
    for other in 1..=4 {
        world.cut(node(5), node(other));
        world.cut(node(other), node(5));
    }
    assert!(is_kept(world), "it runs again, cut off");
}

#[test]
fn a_long_zone_waits_until_every_member_can_decode_it() {
    let mut world = cluster(3, DATA);
    let may_enter =
        |world: &World, name| world.control(node(1)).may_change(node(1), MapChange::Zone(Zone::new(name).unwrap()), 3);
    for (version, expected) in [(6, Err(Refusal::Upgrading(node(2)))), (7, Ok(()))] {
        for other in [node(2), node(3)] {
            let announced = world.control(other).map().get(other).unwrap().announced().unwrap().clone();
            world.announce(other, Announced { version, ..announced });
        }
        run_s(&mut world, 10);
        assert_eq!(
            (may_enter(&world, "australia-southeast1-a"), may_enter(&world, "sixteen-letters-")),
            (expected, Ok(()))
        );
    }
}

#[test]
#[ignore = "slow"]
fn without_the_setting_nobody_is() {
    let mut world = cluster(5, Data { replace_after_us: None, ..DATA });
    world.kill(node(5));
    run_s(&mut world, 10 * AFTER_S);
    assert_eq!((role(&world, 5), brake(&world)), (Role::Active, None));
}

#[test]
#[ignore = "slow"]
fn who_is_back_in_time_stays() {
    let mut world = cluster(5, DATA);
    world.kill(node(5));
    run_s(&mut world, AFTER_S + 30);
    let map = world.control(node(1)).map();
    assert!(map.get(node(5)).unwrap().removal().is_some(), "its removal is published");
    world.start(node(5), &[node(1)]);
    run_s(&mut world, 200);
    assert_eq!(role(&world, 5), Role::Active);
    // A cancelled removal has no effect: the node's replicas count, whatever operators request for it later.
    world.data = Some(Data { is_copied: false, ..DATA });
    world.operate(node(1), node(5), MapChange::Join);
    run_s(&mut world, 30);
    assert_eq!(safety(&world).fewest, 3);
}

#[test]
#[ignore = "slow"]
fn one_at_a_time() {
    let mut world = cluster(7, DATA);
    world.kill(node(6));
    run_s(&mut world, 5);
    world.kill(node(7));
    run_s(&mut world, AFTER_S + 30);
    assert_eq!((role(&world, 6), role(&world, 7)), (Role::Active, Role::Active));
    let (mut waited, mut removed) = (false, Vec::new());
    for _ in 0..300 {
        run_s(&mut world, 1);
        waited |= brake(&world) == Some(Brake::ChangeUnderWay);
        for gone in [6, 7] {
            if role(&world, gone) == Role::Removed && !removed.contains(&gone) {
                removed.push(gone);
                // The data of the first is complete again before the second goes.
                assert!(removed.len() == 1 || waited, "{removed:?}");
            }
        }
    }
    assert_eq!((removed, safety(&world).fewest), (vec![6, 7], 3));
}

#[test]
#[ignore = "slow"]
fn never_when_too_few_answer_or_would_remain() {
    let mut world = cluster(5, DATA);
    (3..=5).for_each(|number| world.kill(node(number)));
    run_s(&mut world, AFTER_S + 100);
    assert_eq!(brake(&world), Some(Brake::FewAnswer { answering: 2, members: 5 }));
    let mut world = cluster(3, DATA);
    world.kill(node(3));
    run_s(&mut world, AFTER_S + 100);
    assert_eq!(brake(&world), Some(Brake::TooFewRemain(2)));
    assert_eq!(role(&world, 3), Role::Active);
}

#[test]
#[ignore = "slow"]
fn never_when_a_whole_zone_is_away() {
    let mut world = cluster(6, DATA);
    let zone = |number: u64| Zone::new(["a", "b", "c"][usize::try_from(number).unwrap() / 2]).unwrap();
    (1..=6).for_each(|number| world.operate(node(1), node(number), MapChange::Zone(zone(number - 1))));
    run_s(&mut world, 60);
    world.kill(node(5));
    world.kill(node(6));
    run_s(&mut world, AFTER_S + 100);
    assert_eq!(brake(&world), Some(Brake::ZoneAway(zone(4))));
    // One of them is back: it was not the zone.
    world.start(node(6), &[node(1)]);
    run_s(&mut world, 150);
    assert_eq!((role(&world, 5), role(&world, 6)), (Role::Removed, Role::Active));
}

#[test]
#[ignore = "slow"]
fn never_below_the_last_complete_replica() {
    let mut world = cluster(5, Data { is_copied: false, ..DATA });
    world.kill(node(2));
    run_s(&mut world, AFTER_S + 100);
    assert_eq!(
        brake(&world),
        Some(Brake::ChangeUnderWay),
        "only the first node has everything, and the others copy it"
    );
    let mut world = cluster(5, Data { is_copied: false, ..DATA });
    world.kill(node(1));
    run_s(&mut world, AFTER_S + 100);
    let held = world.control(node(2)).held_back();
    assert!(matches!(held, Some((_, Brake::NoWholeCopy(1..)))), "{held:?}");
}

#[test]
#[ignore = "slow"]
fn never_during_an_upgrade() {
    let mut world = cluster(5, Data { old_from: 5, ..DATA });
    world.kill(node(4));
    run_s(&mut world, AFTER_S + 100);
    assert_eq!(brake(&world), Some(Brake::Upgrading(node(5))));
}
