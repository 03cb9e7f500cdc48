//! Commands that wait until enough nodes are reachable: their timeouts, and which commands may overtake them.

use annulus_cluster::base::limits::Limits;
use annulus_cluster::data_plane::effect::Failure;
use annulus_cluster::data_plane::event::{Event, Quorum};

use crate::data_plane::world::{ClientReply, World, WriteOptions, node, quiet_limits, values};

const ONE: Quorum = Quorum { n: 3, r: 1, w: 1, pr: 0, pw: 0, dw: 1 };

fn set(value: &str) -> WriteOptions<'_> {
    WriteOptions { value: Some(value.as_bytes()), ..WriteOptions::default() }
}

/// Nobody answers but the first node.
fn alone(limits: Limits, count: usize) -> World {
    let mut world = World::with_limits(count, limits);
    (1..3).for_each(|owner| world.set_up(owner, false));
    world
}

/// Clients are not told to send again: the node itself waits for others, as long as they do.
#[test]
fn a_command_is_carried_out_when_others_answer_in_time() {
    let mut world = World::new(3);
    let written = world.put(0, b"old", &set("v"));
    world.settle();
    assert!(matches!(world.told[&written], ClientReply::Written { .. }));
    world.set_up(1, false);
    world.set_up(2, false);
    let put = world.put(0, b"k", &set("v"));
    let delete = world.put(0, b"old", &WriteOptions::default());
    let get = world.get(0, b"other", None);
    world.wait_in_steps(500, 50);
    assert!([put, delete, get].iter().all(|command| !world.told.contains_key(command)));
    world.set_up(2, true);
    world.settle();
    let told = [put, delete].map(|command| world.told.get(&command));
    assert!(told.iter().all(|told| matches!(told, Some(ClientReply::Written { .. }))), "{told:?}");
    assert!(matches!(world.told[&get], ClientReply::Found { is_stale_possible: false, .. }));
}

/// Members move, and with them who counts: clients do not feel that.
#[test]
fn a_command_goes_on_as_soon_as_others_count() {
    let mut world = World::with_limits(3, quiet_limits());
    world.set_up(2, false);
    world.nodes.iter_mut().for_each(|other| _ = other.ring.lacking.insert(node(1)));
    world.follow_all();
    let get = world.get(0, b"k", None);
    world.wait_in_steps(400, 5);
    assert!(!world.told.contains_key(&get), "one owner counts: {:?}", world.told);
    world.nodes.iter_mut().for_each(|other| _ = other.ring.lacking.remove(&node(1)));
    world.follow_all();
    world.wait_in_steps(10, 5);
    assert!(matches!(world.told.get(&get), Some(ClientReply::Found { .. })), "{:?}", world.told);
}

#[test]
fn a_read_through_a_node_that_is_no_owner_waits_too() {
    let mut world = alone(quiet_limits(), 4);
    // The fallback does not answer the owner: else both would know that there is nothing.
    world.nodes[0].ring.down.insert(node(3));
    let get = world.get(3, b"k", None);
    world.wait_in_steps(500, 50);
    assert!(!world.told.contains_key(&get), "{:?}", world.told);
    world.set_up(1, true);
    world.wait_in_steps(300, 50);
    assert!(matches!(world.told[&get], ClientReply::Found { is_stale_possible: false, .. }), "{:?}", world.told[&get]);
}

#[test]
fn a_read_that_waits_does_not_see_what_was_written_behind_it() {
    for asked in [0, 3] {
        let mut world = alone(quiet_limits(), 4);
        let get = world.get(asked, b"k", None);
        world.wait_in_steps(50, 50);
        assert!(!world.told.contains_key(&get), "{asked}: {:?}", world.told);
        world.quorum = ONE;
        let put = world.put(asked, b"k", &set("later"));
        world.settle();
        assert!(matches!(world.told[&put], ClientReply::Written { .. }));
        world.set_up(1, true);
        world.wait_in_steps(1100, 50);
        if let ClientReply::Found { object, .. } = &world.told[&get] {
            assert_eq!(values(object), [""; 0], "{asked}");
        }
    }
}

#[test]
fn a_write_that_waits_holds_up_nobody() {
    let mut world = alone(quiet_limits(), 3);
    let waiting = world.put(0, b"k", &set("v"));
    let other = world.put(0, b"other", &set("v"));
    world.wait_in_steps(50, 50);
    assert!(!world.told.contains_key(&waiting));
    world.quorum = ONE;
    let get = world.get(0, b"k", None);
    world.settle();
    assert_eq!(world.told[&waiting], ClientReply::Failed(Failure::NoReplicas));
    assert!(matches!(world.told[&get], ClientReply::Found { .. }));
    assert!(!world.told.contains_key(&other), "nobody wants its key");
}

#[test]
fn a_read_that_was_passed_on_does_not_see_what_was_written_behind_it() {
    let mut world = alone(quiet_limits(), 4);
    world.nodes[0].ring.down.insert(node(3));
    let get = world.get(3, b"k", None);
    world.quorum = ONE;
    let put = world.put(3, b"k", &set("later"));
    world.wait_in_steps(1100, 50);
    assert!(matches!(world.told[&put], ClientReply::Written { .. }));
    if let ClientReply::Found { object, .. } = &world.told[&get] {
        assert_eq!(values(object), [""; 0]);
    }
}

#[test]
fn a_write_that_was_refused_elsewhere_does_not_replace_what_was_written_behind_it() {
    let mut world = alone(quiet_limits(), 4);
    world.quorum = Quorum { pw: 2, ..ONE };
    let first = world.put(3, b"k", &set("first"));
    world.quorum = ONE;
    let second = world.put(3, b"k", &set("second"));
    world.wait_in_steps(300, 50);
    world.set_up(1, true);
    world.wait_in_steps(1100, 50);
    assert_eq!(world.told[&first], ClientReply::Failed(Failure::NoReplicas));
    assert!(matches!(world.told[&second], ClientReply::Written { .. }));
    assert_eq!(values(&world.owned(0, b"k")), ["second"]);
}

/// It begins to wait when others stand behind it already.
#[test]
fn a_delete_whose_owners_are_gone_holds_up_nobody() {
    let mut world = World::new(3);
    let delete = world.put(0, b"k", &WriteOptions::default());
    world.quorum = ONE;
    let get = world.get(0, b"k", None);
    world.packets.clear();
    assert!(world.told.is_empty());
    (1..3).for_each(|owner| world.set_up(owner, false));
    (1..3).for_each(|owner| world.handle(0, Event::Unreachable { peer: node(owner) }));
    world.wait_in_steps(100, 50);
    assert_eq!(world.told[&delete], ClientReply::Failed(Failure::NoReplicas));
    assert!(matches!(world.told[&get], ClientReply::Found { .. }));
}

#[test]
fn few_commands_wait() {
    let limits = Limits { waiting_max: 2, waiting_bytes_max: 100, ..quiet_limits() };
    let mut world = alone(limits, 3);
    let long = world.put(0, b"long", &set(&"v".repeat(100)));
    assert_eq!(world.told[&long], ClientReply::Failed(Failure::NoReplicas));
    let waiting = [world.put(0, b"a", &set("v")), world.get(0, b"b", None)];
    let refused = [world.put(0, b"c", &set("v")), world.get(0, b"d", None)];
    world.settle();
    assert!(waiting.iter().all(|command| !world.told.contains_key(command)));
    assert!(refused.iter().all(|command| world.told.contains_key(command)), "{:?}", world.told);
    world.wait_in_steps(1100, 50);
    assert_eq!(world.told.len(), 5);
    let again = world.put(0, b"c", &set("v"));
    world.settle();
    assert!(!world.told.contains_key(&again), "the others have ended");
}

#[test]
fn a_fallback_is_asked_though_another_answer_comes_just_before_the_timer() {
    let mut world = World::new(4);
    world.quorum.w = 3;
    world.cuts.insert((0, 2));
    let client = world.put(0, b"k", &WriteOptions { value: Some(b"v"), ..WriteOptions::default() });
    // C is overdue, and its timer has not passed yet.
    world.steady_us += world.limits.reroute_after_us + 1;
    world.settle();
    world.wait(40);
    assert!(matches!(world.told.get(&client), Some(ClientReply::Written { .. })), "{:?}", world.told);
}
