//! Control planes in threads of one process, on sockets of 127.0.0.1, with cores that only carry messages.
//!
//! Tests wait for timed events as long as a slow machine may need. They check that an event has not happened only after
//! another one has.

mod world;

use std::net::UdpSocket;
use std::time::{Duration, Instant};

use annulus_cluster::control_plane::membership::{Membership, Role, SettingChange, Weight, Zone};
use annulus_cluster::control_plane::node::{MapChange, Refusal};
use annulus_cluster::placement::route::Routes;
use annulus_object::keyspace::{KeyspaceName, Policy, Replicas};
use annulus_object::{Actor, Clock, Database};

use super::{Fatal, ToControl};
use crate::env::driver;
use crate::node::files::members_file;
use crate::node::files::replica_states_file;
use crate::node::shared::admin_request::Fulfilled;
use crate::node::view::cluster_view::{CopiesChange, CopiesWait};
use crate::node_meta;
use crate::peers::core_inbox::CoreEvent;
use world::{Options, World};

const FOUNDERS: Options = Options { found: 3, ..Options::NONE };

/// Three nodes that have founded a cluster.
fn founded() -> World {
    let mut world = World::new();
    (0..3).for_each(|at| world.start(at, &FOUNDERS));
    world.until("three are Active everywhere", |world| {
        (0..3).all(|at| world.roles(at) == [Role::Active; 3] && world.node(at).view.get().has_owners())
    });
    world.until("founding is over", |world| (0..3).all(|at| world.node(at).founding().is_none()));
    world.until("all know that all have everything", |world| {
        (0..3).all(|at| world.node(at).view.get().routes.standing(0).whole == 0b111)
    });
    world
}

#[test]
fn three_founders_become_a_cluster_and_a_fourth_joins_when_told() {
    let mut world = World::new();
    world.start(0, &FOUNDERS);
    world.start(1, &FOUNDERS);
    world.until("two have seen each other", |world| world.node(0).founding() == Some((2, 3)));
    assert!(!world.node(0).view.get().has_owners(), "nobody owns anything yet");
    assert_eq!(world.node(0).why_unowned(), "CLUSTERDOWN the cluster is not founded yet: 2 of 3 nodes seen");
    world.start(2, &FOUNDERS);
    world.until("three are Active", |world| (0..3).all(|at| world.roles(at) == [Role::Active; 3]));
    world.until("founding is over", |world| (0..3).all(|at| world.node(at).founding().is_none()));
    assert!((0..3).all(|at| world.node(at).view.get().copies == 3), "the first ring has all of them");
    world.until("one ring", |world| {
        let fingerprints: Vec<_> = (0..3).map(|at| world.fingerprint(at)).collect();
        fingerprints.iter().all(|fingerprint| *fingerprint == fingerprints[0])
    });
    assert!((0..3).all(|at| world.meta(at).cluster.founding == 0));
    assert!(
        (0..3).all(|at| world.meta(at).cluster.ring == 0),
        "from now on the replica states say what may be lacking"
    );
    assert!((0..3).all(|at| !world.node(at).refilling.is_under_way()), "nobody has anything that others lack");
    // One that would found, too, is late.
    world.start(3, &FOUNDERS);
    world.until("the fourth is known", |world| (0..4).all(|at| world.roles(at).len() == 4));
    world.until("the fourth founds no more", |world| world.node(3).founding().is_none());
    assert_eq!(world.role(0, 3), Role::Joining);
    let founded = Instant::now();
    world.until("who joins is no founder", |_| founded.elapsed() > Duration::from_secs(1));
    let joined = world.operate(1, 3, MapChange::Join);
    assert_eq!(joined, Ok(()));
    let next = world.operate_on(1, world.id(0), MapChange::Weight(Weight::new(50).unwrap()));
    assert_eq!(next, Ok(()), "members may be changed together");
    world.until("four are Active", |world| (0..4).all(|at| world.roles(at) == [Role::Active; 4]));
    let unknown = world.operate_on(1, annulus_cluster::base::ids::NodeId::new(77), MapChange::Join);
    assert_eq!(unknown, Err(Refusal::Unknown));
    assert!((0..4).all(|at| world.meta(at).cluster.has_others));
}

#[test]
fn a_node_without_seeds_is_a_cluster_of_one_that_others_join() {
    let mut world = World::new();
    world.start(0, &Options { seeds: &[], ..Options::NONE });
    world.until("it is Active", |world| world.node(0).view.get().has_owners());
    assert!(world.node(0).view.get().is_standalone() && !world.meta(0).cluster.has_others);
    let zoned = Options { seeds: &[0], zone: Some("australia-southeast1-a"), ..Options::NONE };
    world.start(1, &zoned);
    world.until("they have met", |world| (0..2).all(|at| world.roles(at).len() == 2));
    assert_eq!((world.role(0, 1), world.node(0).view.get().is_standalone()), (Role::Joining, false));
    world.until("its zone is known", |world| {
        let view = world.node(0).view.get();
        view.member(world.id(1)).is_some_and(|member| member.zone == Zone::new("australia-southeast1-a").unwrap())
    });
    assert!(world.meta(0).cluster.has_others);
}

#[test]
fn a_founder_writes_a_long_zone_only_when_it_knows_all_founders() {
    let (mut world, options) = (World::new(), Options { zone: Some("australia-southeast1-a"), ..FOUNDERS });
    let zones =
        |world: &World| world.node(0).view.get().members.iter().filter(|member| member.zone != Zone::default()).count();
    (0..2).for_each(|at| world.start(at, &options));
    world.until("two have seen each other", |world| world.node(0).founding() == Some((2, 3)));
    assert_eq!(zones(&world), 0, "the third may be of an older version");
    world.start(2, &options);
    world.until("there is a ring", |world| world.node(0).view.get().has_owners());
    world.until("all zones are known", |world| zones(world) == 3);
}

#[test]
fn a_node_that_returns_finds_the_others_by_its_stored_map() {
    let mut world = founded();
    let (id, before) = (world.id(2), world.meta(2));
    world.stop(2);
    world.until("it is missed", |world| !world.is_up(0, id) && !world.is_up(1, id));
    assert_eq!(world.role(0, 2), Role::Active, "who does not answer is a member");
    world.start(2, &Options { seeds: &[], ..Options::NONE });
    let view = world.node(2).view.get();
    assert!(view.has_owners() && view.members.len() == 3, "the stored map is in force at once");
    world.until("it is heard", |world| world.is_up(0, id) && world.is_up(1, id) && world.is_up(2, world.id(0)));
    let after = world.meta(2);
    assert_eq!((after.node_id, after.incarnation), (before.node_id, before.incarnation));
    assert!(after.cluster.generation > before.cluster.generation);
}

/// A process that is killed refuses connections seconds before the failure detector misses it. Routes change only with
/// the first.
#[test]
fn a_node_that_was_avoided_before_it_fell_silent_is_no_complete_replica() {
    let mut world = founded();
    let (id, view) = (world.id(2), |world: &World| world.node(0).view.get());
    world.until("nothing else changes", |world| !view(world).is_settling && view(world).safety.fewest == 3);
    // No probe is answered.
    world.pause_cores();
    world.tell(0, ToControl::Unreachable { peer: id });
    world.until("it is avoided", |world| !world.is_up(0, id));
    world.stop(2);
    world
        .until("the others are needed", |world| view(world).safety.fewest == 2 && view(world).safety.needed.len() == 2);
    assert!(view(&world).members.iter().all(|member| member.silent_since_ms.is_some() == (member.node == id)));
}

#[test]
fn who_forgot_its_incarnations_takes_one_above() {
    let mut world = founded();
    (0..4).for_each(|_| {
        let actor = world.take_incarnation(1);
        world.tell(1, ToControl::Incarnation(actor.incarnation()));
    });
    let id = world.id(1);
    world.until("the others have heard", |world| world.incarnation(0, id) == 5 && world.incarnation(2, id) == 5);
    world.stop(1);
    // Its disk is put back: everything is as it was at founding.
    world.put_back(1);
    world.start(1, &Options::NONE);
    world.until("it has learnt", |world| world.incarnation(0, id) == 6);
    let adopted = world.adopted(1);
    assert_eq!(adopted, [Actor::new(id.raw(), 6)]);
    assert_eq!((world.meta(1).incarnation, world.node(1).incarnation()), (6, 6));
    world.until("it lacks what came since", |world| world.node(1).refilling.is_under_way());
    assert!(world.fatal(1).is_none());
}

#[test]
fn a_returning_node_that_knows_only_its_own_role_is_not_complete() {
    let mut world = founded();
    let (id, mut map) = (world.id(2), Membership::default());
    (0..3).for_each(|at| world.stop(at));
    world.put_back(2);
    map.set_role(id, Clock::from_unix_ms(driver::now().unix_ms, 0), id, Role::Active).unwrap();
    members_file::write(&world.data(2), &map).unwrap();
    world.start(2, &Options::NONE);
    assert!(world.node(2).refilling.is_under_way());
}

#[test]
#[ignore = "slow"]
fn a_node_that_came_as_a_stranger_takes_its_number_back() {
    let mut world = founded();
    let (id, before) = (world.id(2), world.meta(2));
    world.stop(2);
    world.wipe(2);
    world.start(2, &Options::NONE);
    assert_ne!(world.id(2), id, "nobody has told it");
    world.until("it finds out", |world| world.fatal(2) == Some(Fatal::Returns(id)));
    let after = world.meta(2);
    assert_eq!((after.node_id, after.incarnation), (id.raw(), before.incarnation + 1));
    assert!(after.cluster.is_refilling);
    // As its process does.
    world.stop(2);
    world.start(2, &Options::NONE);
    world.until("it is heard", |world| world.is_up(0, id) && world.is_up(1, id));
    world.until("nobody else was ever there", |world| (0..3).all(|at| world.roles(at) == [Role::Active; 3]));
}

#[test]
fn strangers_and_garbage_are_counted_and_change_nothing() {
    let mut world = founded();
    world.start(3, &Options { secret: b"another secret of a cluster", ..Options::NONE });
    world.start(4, &Options { name: "another-name", ..Options::NONE });
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let before = world.node(0).view.get();
    for length in [0, 1, 23, 24, 100, 1400, 60_000] {
        socket.send_to(&vec![0x5a; length], world.address(0)).unwrap();
    }
    world.until("all are counted", |world| world.refused(0) >= 7 + 2);
    let after = world.node(0).view.get();
    assert_eq!((after.members.len(), after.routes.clone()), (3, before.routes.clone()));
    assert!(world.roles(3).len() <= 1 && world.roles(4).len() <= 1, "nor are strangers told anything");
}

#[test]
fn a_second_process_with_a_members_id_ends_and_the_member_stays() {
    let mut world = founded();
    world.copy_directory(2, 5);
    world.start(5, &Options::NONE);
    assert_eq!(world.id(2), world.id(5));
    world.until("one of both gives up", |world| world.fatal(2).is_some() || world.fatal(5).is_some());
    let id = world.id(2);
    assert_eq!((world.fatal(2), world.fatal(5)), (None, Some(Fatal::Twice(id))));
    world.until("the member is heard", |world| world.is_up(0, id) && world.is_up(1, id) && world.is_up(2, world.id(0)));
    assert_eq!(world.roles(0), [Role::Active; 3]);
}

#[test]
fn what_cannot_be_stored_is_told_to_nobody() {
    let mut world = World::new();
    world.start(0, &Options { seeds: &[], ..Options::NONE });
    world.until("it is Active", |world| world.node(0).view.get().has_owners());
    world.hide_directory(0);
    let members = world.node(0).view.get().members.clone();
    let weight = Weight::new(200).unwrap();
    world.request_change(0, 0, MapChange::Weight(weight));
    world.until("storing has failed", |world| world.counts(0).failed_stores > 0);
    let view = world.node(0).view.get();
    assert_eq!((&view.members, view.health.is_outdated, world.answer(0)), (&members, true, None));
    world.bring_directory_back(0);
    let id = world.id(0);
    world.until("it is stored", |world| world.node(0).view.get().member(id).unwrap().weight == weight);
    world.until("the operator hears of it", |world| world.answer(0) == Some(Ok(())));
    assert!(!world.node(0).view.get().health.is_outdated);
}

#[test]
fn everything_is_deleted_once_all_have_heard_of_it_and_stamp_above() {
    let mut world = founded();
    let dead = |world: &World, at: usize| world.node(at).view.get().dead;
    // The clock of one is ahead.
    let ahead = Clock::from_unix_ms(driver::now().unix_ms + 30_000, 7);
    world.flush(0);
    world.flush(0);
    world.until("two have heard the proposal", |world| {
        (0..2).for_each(|at| world.flush_cores(at, Clock::ZERO));
        (0..2).all(|at| world.meta(at).clock > 0)
    });
    assert_eq!((world.answer(0), dead(&world, 0)), (None, Clock::ZERO), "the third may still stamp below");
    world.until("a client is answered", |world| {
        (0..3).for_each(|at| world.flush_cores(at, if at == 2 { ahead } else { Clock::ZERO }));
        world.answer(0).is_some()
    });
    assert_eq!(world.answer(0), Some(Ok(())));
    assert!((0..3).all(|at| dead(&world, at) >= ahead && world.meta(at).clock >= ahead.raw()));
    world.flush(1);
    world.until("a client is answered", |world| {
        (0..3).for_each(|at| world.flush_cores(at, Clock::from_unix_ms(driver::now().unix_ms + 3_600_000, 0)));
        world.answer(1).is_some()
    });
    assert!(matches!(world.answer(1), Some(Err(Refusal::FlushAhead(_)))));
    let id = world.id(2);
    world.stop(2);
    world.until("it is silent", |world| !world.is_up(0, id));
    let before = dead(&world, 0);
    world.flush(0);
    world.until("a client is answered", |world| world.answer(0).is_some());
    assert_eq!((world.answer(0), dead(&world, 0)), (Some(Err(Refusal::FlushUnheard(id))), before));
}

#[test]
fn a_plan_is_answered_when_those_that_leave_hold_nothing() {
    let mut world = founded();
    let (id, other) = (world.id(2), world.id(1));
    world.plan_and_apply(0, &[(id, MapChange::Leave), (other, MapChange::Weight(Weight::new(200).unwrap()))]);
    world.until("all of it is made", |world| {
        let view = world.node(1).view.get();
        world.role(1, 2) == Role::Leaving && view.member(other).unwrap().weight.get() == 200
    });
    // There are no cores here that hand anything over, and every wish is answered once.
    assert_eq!(world.operate_on(1, id, MapChange::Join), Ok(()));
    world.until("it is answered", |world| world.answer(0) == Some(Err(Refusal::OwnsAgain(id))));
}

#[test]
fn a_node_that_was_forgotten_ends() {
    let mut world = founded();
    let id = world.id(2);
    // Waiting a minute for a removal is for the simulator: it leaves, and retires itself.
    assert_eq!(world.operate(0, 2, MapChange::Leave), Ok(()));
    world.until("it knows", |world| world.role(2, 2) == Role::Leaving);
    assert_eq!(world.operate(2, 2, MapChange::Retire), Ok(()));
    world.until("the others know", |world| world.role(0, 2) == Role::Removed);
    let refused = world.operate_on(0, id, MapChange::Forget);
    assert_eq!(refused, Err(Refusal::HandsOver(id)), "no core is here that hands over");
    world.stop(2);
    world.until("it is missed", |world| !world.is_up(0, id));
    assert_eq!(world.give_up(0, id), Ok(()));
    world.start(2, &Options::NONE);
    world.until("it ends", |world| world.fatal(2) == Some(Fatal::Forgotten));
    world.until("two are left", |world| (0..2).all(|at| world.roles(at) == [Role::Active; 2]));
}

#[test]
fn a_dead_node_that_is_told_to_leave_is_removed() {
    let mut world = founded();
    let id = world.id(2);
    world.stop(2);
    world.until("it is missed", |world| !world.is_up(0, id) && !world.is_up(1, id));
    assert_eq!(world.operate_on(0, id, MapChange::Leave), Ok(()));
    world.until("nobody waits for it", |world| (0..2).all(|at| world.role(at, 2) == Role::Removed));
}

/// From then on the replica states record that data may be missing.
#[test]
fn who_may_lack_something_says_so_and_has_it_stored() {
    let mut world = founded();
    // Not while it runs: it takes the note back whenever it stores its holdings.
    let meta = world.shared_meta(1);
    world.stop(1);
    node_meta::save(&meta, |meta| meta.cluster.is_refilling = true).unwrap();
    drop(meta);
    world.start(1, &Options { seeds: &[0], ..Options::NONE });
    world.until("it says so", |world| world.node(1).refilling.is_under_way());
    world.until("it is stored", |world| !world.meta(1).cluster.is_refilling);
    let pending = |world: &World, at, of| {
        let view = world.node(at).view.get();
        view.member(of).and_then(|member| member.announced.as_ref()).map(|announced| announced.holdings.pending)
    };
    let id = world.id(1);
    world.until("the others know", |world| pending(world, 0, id) > Some(0));
}

#[test]
fn a_node_that_restarts_knowing_only_its_own_role_serves_nothing() {
    let mut world = founded();
    let (id, data) = (world.id(1), world.data(1));
    (0..3).for_each(|at| world.stop(at));
    let full = members_file::read(&data).unwrap().unwrap();
    let (mut map, entry) = (Membership::default(), full.get(id).unwrap());
    map.announce(id, full.epoch(), entry.announced().unwrap().clone()).unwrap();
    map.set_role(id, full.epoch(), id, Role::Active).unwrap();
    members_file::write(&data, &map).unwrap();
    world.start(1, &Options { seeds: &[0], ..Options::NONE });
    assert!(!world.node(1).view.get().has_owners());
    world.start(0, &Options { seeds: &[1], ..Options::NONE });
    world.until("it knows the others", |world| world.roles(1).len() == 3 && world.node(1).view.get().has_owners());
}

/// Only the node itself knew what it held, and what it has stamped for partitions that it gave up.
#[test]
fn who_has_lost_its_replica_states_is_compared_again_as_a_new_actor() {
    let mut world = founded();
    for damage in [None, Some(&b"no holdings"[..])] {
        let before = world.meta(1).incarnation;
        world.stop(1);
        let file = world.data(1).join(replica_states_file::FILE_NAME);
        match damage {
            None => std::fs::remove_file(&file).unwrap(),
            Some(bytes) => std::fs::write(&file, bytes).unwrap(),
        }
        world.start(1, &Options { seeds: &[0], ..Options::NONE });
        assert!(world.node(1).refilling.is_under_way(), "its word counts for nothing");
        assert_eq!(world.meta(1).incarnation, before + 1);
        world.until("it is stored", |_| std::fs::read(&file).is_ok_and(|bytes| bytes.len() > 100));
        assert_eq!(file.with_extension("damaged").exists(), damage.is_some());
    }
}

/// Cores that do not look at their inboxes lose no answer.
#[test]
fn a_full_inbox_loses_no_answer() {
    let mut world = World::new();
    world.start(0, &Options { seeds: &[], ..Options::NONE });
    world.until("it is Active", |world| world.node(0).view.get().has_owners());
    world.pause_cores();
    let mut filled = 0;
    let sender = world.node(0).inboxes[0].get().unwrap().clone();
    while sender.send(CoreEvent::Operated { token: u64::MAX, result: Ok(Fulfilled::Made) }).is_ok() {
        filled += 1;
    }
    assert!(filled > 1000);
    world.request_change(0, 0, MapChange::Weight(Weight::new(200).unwrap()));
    std::thread::sleep(Duration::from_millis(50));
    world.resume_cores();
    world.until("the answer has come", |world| world.answer(0) == Some(Ok(())));
}

#[test]
fn the_replication_factor_takes_one_step_and_waits_for_its_rebalance() {
    let mut world = founded();
    let name = KeyspaceName::new(Database::ZERO, b"a:").unwrap();
    let policy = Policy { pw: Some(Replicas::Count(2)), ..Policy::DEFAULT };
    assert_eq!(world.configure(0, SettingChange::Copies(3)), Ok(()));
    let stored = members_file::read(&world.data(0)).unwrap().unwrap();
    assert_eq!(stored.settings().target_copies(), None, "the current factor is no setting");
    assert_eq!(world.configure(0, SettingChange::Copies(4)), Err(Refusal::TooFewForCopies { copies: 4, members: 3 }));
    assert_eq!(world.configure(0, SettingChange::Keyspace(name, Some(policy))), Ok(()));
    let above = Refusal::QuorumAboveCopies { keyspace: name, quorum: "PW", count: 2 };
    assert_eq!(world.configure(0, SettingChange::Copies(1)), Err(above));
    assert_eq!(world.configure(0, SettingChange::Keyspace(name, None)), Ok(()));
    world.configure_and_wait(0, SettingChange::Copies(1));
    // These cores hand nothing off.
    let is_held_at_two = |world: &World, at: usize| {
        let view = world.node(at).view.get();
        view.wanted == 2 && view.copies_change == Some(CopiesChange { target: 1, waits_for: CopiesWait::Rebalance })
    };
    world.until("the first step", |world| (0..3).all(|at| is_held_at_two(world, at)));
    let stopped = world.id(2);
    world.stop(2);
    world.until("it is missed", |world| world.node(1).view.get().members_down() == 1);
    assert_eq!(world.configure(1, SettingChange::Copies(3)), Err(Refusal::Silent(stopped)));
    assert_eq!(world.configure(1, SettingChange::Copies(2)), Ok(()), "a change can be called off");
    world.until("the first operator is answered", |world| world.answer(0).is_some());
    assert_eq!(world.answer(0), Some(Err(Refusal::CopiesSuperseded(2))));
    world.start(2, &Options::NONE);
    assert_eq!(world.node(2).view.get().wanted, 2, "the factor is stored");
}
