//! Scenarios of the membership map whose results fit in one line. A deliberate bug breaks each: see `bugs`.

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::membership::{
    Announced, Membership, Role, SETTINGS_SINCE_VERSION, SettingChange, Weight, Zone,
};
use annulus_cluster::control_plane::node::{ControlNode, Heard, MapChange, NodeEffects, NodeEvent, Refusal};
use annulus_cluster::data_plane::event::Now;
use annulus_cluster::placement::ring::Ring;
use annulus_cluster::rebalance::replica_states::{Clocks, ReplicaStates};
use annulus_object::keyspace::{Keyspace, KeyspaceName, Policy, Replicas};
use annulus_object::{Clock, Database, HybridClock};

use super::world::{World, setup};

const SECOND: u64 = 1_000_000;

fn node(number: u64) -> NodeId {
    NodeId::new(number)
}

impl World {
    fn run_s(&mut self, seconds: u64) {
        self.run_until(self.now_us + seconds * SECOND);
    }

    fn map(&self, at: u64) -> &Membership {
        self.control(node(at)).map()
    }

    fn role(&self, at: u64, of: u64) -> Option<Role> {
        self.map(at).get(node(of)).map(|entry| entry.role())
    }

    fn operate_at(&mut self, at: u64, of: u64, change: MapChange) {
        self.operate(node(at), node(of), change);
    }

    /// Whether all maps are one.
    fn agrees(&self) -> bool {
        self.maps().len() == 1
    }
}

/// So many nodes that own their share.
fn cluster(nodes: u64) -> World {
    cluster_of_version(nodes, World::new().version)
}

fn cluster_of_version(nodes: u64, version: u32) -> World {
    let mut world = World::new();
    world.version = version;
    (1..=nodes).for_each(|number| world.start(node(number), &[node(1)]));
    world.run_s(5);
    (1..=nodes).for_each(|number| world.operate_at(1, number, MapChange::Join));
    world.run_s(15);
    world
}

fn removed(world: &World, at: u64) -> usize {
    world.map(at).iter().filter(|(_, entry)| entry.role() == Role::Removed).count()
}

/// A story; true when it ends as it should.
pub(crate) type Story = fn() -> bool;

/// A node changes what it says of itself on one side of a split, while an operator has it leave on the other side, and
/// another one gives it a weight.
pub(crate) fn what_a_node_says_does_not_undo_what_operators_say() -> bool {
    let mut world = cluster(4);
    for (left, right) in [(1, 3), (1, 4), (2, 3), (2, 4)] {
        world.cut(node(left), node(right));
        world.cut(node(right), node(left));
    }
    world.run_s(20);
    world.operate_at(1, 4, MapChange::Leave);
    world.operate_at(3, 4, MapChange::Weight(Weight::new(50).unwrap()));
    world.run_s(1);
    world.hold(node(4), 9);
    world.run_s(1);
    world.mend();
    world.run_s(60);
    let entry = world.map(2).get(node(4)).unwrap();
    let holds = entry.announced().unwrap().holdings.digest;
    world.agrees() && (entry.role(), entry.weight().get(), holds) == (Role::Leaving, 50, 9)
}

/// A removed node starts again, in a new generation and a new incarnation.
pub(crate) fn a_restart_does_not_undo_a_removal() -> bool {
    let mut world = cluster(3);
    world.kill(node(3));
    world.operate_at(1, 3, MapChange::Remove);
    world.run_s(70);
    world.start(node(3), &[node(1)]);
    world.run_s(20);
    let entry = world.map(2).get(node(3)).unwrap();
    let incarnation = entry.announced().unwrap().incarnation;
    world.agrees() && (entry.role(), incarnation) == (Role::Removed, 2)
}

/// Two operators remove different nodes before they can have heard of each other.
pub(crate) fn two_removals_at_once_remove_one() -> bool {
    let mut world = cluster(5);
    world.operate_at(1, 4, MapChange::Remove);
    world.operate_at(2, 5, MapChange::Remove);
    world.run_s(80);
    world.agrees() && removed(&world, 3) == 1
}

/// The second operator does not hear of the first one's removal until that was carried out; its own is the lower one,
/// by a clock that is behind.
pub(crate) fn a_removal_that_was_carried_out_ends_another() -> bool {
    let mut world = cluster(5);
    world.planes.skews_ms.insert(node(1), 600_000);
    for (left, right) in [(1, 2), (1, 5), (3, 2), (3, 5), (4, 2), (4, 5)] {
        world.cut(node(left), node(right));
        world.cut(node(right), node(left));
    }
    world.run_s(20);
    world.operate_at(1, 4, MapChange::Remove);
    world.run_s(45);
    world.operate_at(2, 5, MapChange::Remove);
    world.run_s(20);
    world.mend();
    world.run_s(80);
    world.agrees() && removed(&world, 3) == 1
}

/// Neither a node's announcements nor renamed zones move data.
pub(crate) fn what_moves_no_data_is_the_same_ring() -> bool {
    let mut world = cluster(3);
    let ring = |world: &World| Ring::of(world.map(2), 64, 3).fingerprint();
    let before = ring(&world);
    world.hold(node(3), 9);
    world.operate_at(1, 3, MapChange::Zone(Zone::new("b").unwrap()));
    world.run_s(15);
    world.agrees() && ring(&world) == before
}

/// An operator speaks at a node whose clock is an hour behind.
pub(crate) fn a_clock_that_is_behind_silences_nobody() -> bool {
    let mut world = cluster(3);
    world.operate_at(1, 3, MapChange::Leave);
    world.run_s(3);
    world.kill(node(2));
    world.planes.skews_ms.insert(node(2), -3_600_000);
    world.start(node(2), &[node(1)]);
    world.run_s(3);
    world.operate_at(2, 3, MapChange::Join);
    world.run_s(3);
    world.agrees() && world.role(1, 3) == Some(Role::Active)
}

/// A node is away with an old map in which a forgotten one is Active, and has written to that entry since.
pub(crate) fn what_was_forgotten_does_not_come_back_with_who_was_away() -> bool {
    let mut world = cluster(4);
    for other in 1..4 {
        world.cut(node(4), node(other));
        world.cut(node(other), node(4));
    }
    world.run_s(20);
    world.kill(node(3));
    world.operate_at(1, 3, MapChange::Remove);
    world.run_s(80);
    world.operate_at(1, 3, MapChange::Forget);
    world.run_s(5);
    world.operate_at(4, 3, MapChange::Weight(Weight::new(50).unwrap()));
    world.mend();
    world.run_s(60);
    world.agrees() && [1, 2, 4].iter().all(|at| world.map(*at).is_forgotten(node(3)))
}

/// A node that has lost its disk hears from the others what it said before, and says what it says now.
pub(crate) fn the_map_says_of_a_node_what_it_says_itself() -> bool {
    let mut world = cluster(3);
    world.hold(node(3), 9);
    world.run_s(5);
    world.kill(node(3));
    *world.disk(node(3)) = super::world::Disk::default();
    world.start(node(3), &[node(1)]);
    world.run_s(10);
    let Announced { holdings, incarnation, .. } = world.map(1).get(node(3)).unwrap().announced().unwrap();
    world.agrees() && (holdings.digest, *incarnation) == (0, 2)
}

/// A node's disk is put back, and it meets the others only after it has spoken.
pub(crate) fn a_used_incarnation_is_not_used_again() -> bool {
    let mut world = cluster(3);
    let saved = world.disk(node(3)).clone();
    for _ in 0..3 {
        world.kill(node(3));
        world.start(node(3), &[node(1)]);
        world.run_s(5);
    }
    world.kill(node(3));
    *world.disk(node(3)) = saved;
    [1, 2].iter().for_each(|other| {
        world.cut(node(3), node(*other));
        world.cut(node(*other), node(3));
    });
    world.start(node(3), &[node(1)]);
    world.run_s(20);
    let alone = world.map(3).get(node(3)).unwrap().announced().unwrap().incarnation;
    world.mend();
    world.run_s(60);
    let met = world.map(1).get(node(3)).unwrap().announced().unwrap().incarnation;
    world.agrees() && (alone, met) == (2, 5)
}

#[test]
fn stories() {
    let mut failed = Vec::new();
    for (name, story) in super::bugs::STORIES {
        if !story() {
            failed.push(*name);
        }
    }
    assert!(failed.is_empty(), "{failed:?}");
}

/// Five nodes of which one leaves: others may be changed at once. One that does not answer may go as long as enough do.
pub(crate) fn members_are_changed_together() -> bool {
    let mut world = cluster(5);
    let may = |world: &World, of: u64, change| world.control(node(1)).may_change(node(of), change, 3);
    world.operate_at(2, 4, MapChange::Leave);
    world.run_s(1);
    let mut is_right = may(&world, 3, MapChange::Leave) == Ok(()) && may(&world, 4, MapChange::Join) == Ok(());
    world.kill(node(4));
    world.kill(node(5));
    world.run_s(30);
    is_right &= may(&world, 4, MapChange::Join) == Err(Refusal::Silent(node(4)));
    is_right &= may(&world, 3, MapChange::Leave) == Ok(()) && may(&world, 5, MapChange::Leave) == Ok(());
    world.kill(node(3));
    world.run_s(30);
    is_right && may(&world, 5, MapChange::Leave) == Err(Refusal::TooFewRemain(node(5)))
}

/// The two that remain have everything already. Of two, none may go because the other one is dead.
pub(crate) fn a_dead_one_of_three_may_leave() -> bool {
    let mut world = cluster(3);
    let may = |world: &World, of: u64, change| world.control(node(1)).may_change(node(of), change, 3);
    world.kill(node(3));
    world.run_s(30);
    let mut is_right = may(&world, 3, MapChange::Leave) == Ok(());
    world.operate_at(1, 3, MapChange::Leave);
    // Another machine takes its place.
    world.start(node(4), &[node(1)]);
    world.run_s(30);
    is_right &= may(&world, 4, MapChange::Join) == Ok(());
    world.kill(node(2));
    world.run_s(30);
    is_right && may(&world, 2, MapChange::Leave) == Err(Refusal::TooFewRemain(node(2)))
}

/// A node's reports from before its removal are void. Its new reports must have later timestamps, whatever its wall
/// clock shows.
#[test]
fn who_returns_with_a_clock_that_is_behind_is_heard_at_once() {
    let (own, partitions) = (node(1), 64);
    let clock = |seconds: u64| Clock::from_unix_ms(1_800_000_000_000 + seconds * 1000, 0);
    let mut map = Membership::default();
    map.set_role(own, clock(0), own, Role::Active).unwrap();
    let ring = Ring::of(&map, partitions, 3);
    let mut setup = setup(own, 1, 1, 5);
    setup.holdings = ReplicaStates::new(own, partitions, 3);
    setup.holdings.found(&ring, &mut Clocks { clock: &mut HybridClock::new(clock(0)), unix_ms: 0 });
    // An hour later by the clocks of the others.
    map.intend_removal(own, clock(3600), own).unwrap();
    map.set_role(own, clock(3601), own, Role::Removed).unwrap();
    map.set_role(own, clock(3602), own, Role::Active).unwrap();
    let mut control = ControlNode::new(setup, map);
    let now = Now { unix_ms: clock(1).unix_ms(), steady_us: 1 };
    control.on_event(now, NodeEvent::Join { seeds: &[] }, &mut NodeEffects::default());
    assert_eq!(control.holdings().row(7).standing.whole, 1, "nobody else has any of it");
}

/// A put-back node may hear of itself before it hears of anybody else.
#[test]
fn whoever_was_told_of_itself_is_not_alone() {
    let (own, partitions) = (node(1), 64);
    let at = |seconds: u64| Clock::from_unix_ms(1_800_000_000_000 + seconds * 1000, 0);
    let mut map = Membership::default();
    map.set_role(own, at(0), own, Role::Active).unwrap();
    let clock = &mut HybridClock::new(at(1));
    let mut lacking = |is_told: bool, map: &Membership, holdings: &mut ReplicaStates| {
        if is_told {
            holdings.expect_others();
        }
        let clocks = &mut Clocks { clock, unix_ms: 0 };
        holdings.on_map(map, clocks);
        holdings.on_ring(&Ring::of(map, partitions, 3), clocks);
        holdings.summary().pending
    };
    let new = || ReplicaStates::new(own, partitions, 3);
    assert_eq!(lacking(false, &map, &mut new()), 0, "nobody else could have anything");
    #[cfg(feature = "mutations")]
    {
        use annulus_cluster::base::mutation::{Mutation, switch};
        let _on = switch(Some(Mutation::EmptyNodeIsOnlyReplica));
        assert_eq!(lacking(true, &map, &mut new()), 0, "the deliberate bug shows");
    }
    let mut holdings = new();
    assert_eq!(lacking(true, &map, &mut holdings), partitions);
    map.set_role(node(2), at(2), own, Role::Active).unwrap();
    assert_eq!(lacking(false, &map, &mut holdings), partitions, "it is filled first");
}

/// Maps are compared as a whole, so a map that lacks an old rumour matches no other, even if its own change has spread.
#[test]
fn an_operator_soon_hears_that_others_know_of_a_change_at_a_node_that_has_missed_a_rumour() {
    let mut world = cluster(6);
    (2..=6).for_each(|from| world.cut(node(from), node(1)));
    world.hold(node(2), 9);
    world.run_s(2);
    world.mend();
    world.operate_at(1, 3, MapChange::Weight(Weight::new(50).unwrap()));
    assert_eq!(world.control(node(1)).heard(), Heard::ByNobody);
    world.run_s(3);
    assert_ne!(world.control(node(1)).heard(), Heard::ByNobody);
    assert!(world.agrees());
}

/// Operators change keyspaces on both sides of a network partition: the same one, and one other each.
pub(crate) fn the_later_policy_of_a_keyspace_replaces_the_earlier_whole() -> bool {
    let mut world = cluster(4);
    for (left, right) in [(1, 3), (1, 4), (2, 3), (2, 4)] {
        world.cut(node(left), node(right));
        world.cut(node(right), node(left));
    }
    world.run_s(20);
    let mut set = |at: u64, prefix: &[u8], policy: Policy| {
        let name = KeyspaceName::new(Database::ZERO, prefix).unwrap();
        world.event(node(at), NodeEvent::Configure(SettingChange::Keyspace(name, Some(policy))));
        world.run_s(1);
        Keyspace { name, policy }
    };
    let left = set(1, b"a:", Policy::DEFAULT);
    set(1, b"b:", Policy { r: Some(Replicas::Count(1)), ..Policy::DEFAULT });
    let later = set(3, b"b:", Policy { w: Some(Replicas::Count(1)), ..Policy::DEFAULT });
    let right = set(4, b"c:", Policy::DEFAULT);
    world.mend();
    world.run_s(60);
    world.agrees() && world.map(2).settings().keyspaces().list() == [left, later, right]
}

#[test]
fn a_keyspace_is_refused_until_the_last_member_is_upgraded() {
    let mut world = cluster_of_version(3, u32::from(SETTINGS_SINCE_VERSION) - 1);
    world.version = SETTINGS_SINCE_VERSION.into();
    let name = KeyspaceName::new(Database::ZERO, b"a:").unwrap();
    let is_made = [1, 2, 3].map(|number| {
        world.kill(node(number));
        world.start(node(number), &[node(1), node(2)]);
        world.run_s(10);
        world.event(node(1), NodeEvent::Configure(SettingChange::Keyspace(name, Some(Policy::DEFAULT))));
        !world.map(1).settings().is_empty()
    });
    assert_eq!(is_made, [false, false, true]);
}
