use annulus_object::{Clock, HybridClock};

use super::{Clocks, Finding, ReplicaStates, Row, SAYS_SINCE_VERSION, State, UncheckedHoldings};
use crate::base::ids::NodeId;
use crate::control_plane::membership::{Announced, Endpoint, Membership, Role};
use crate::placement::ring::Ring;

const PARTITIONS: u16 = 16;

fn node(index: usize) -> NodeId {
    NodeId::new(index as u64 + 1)
}

/// A few nodes' views of each other; membership maps and replica states spread only when a test says so.
struct Nodes {
    map: Membership,
    clock: HybridClock,
    holdings: Vec<ReplicaStates>,
}

impl Nodes {
    fn new(count: usize) -> Self {
        let holdings = (0..count).map(|index| ReplicaStates::new(node(index), PARTITIONS, 3)).collect();
        Self { map: Membership::default(), clock: HybridClock::new(Clock::ZERO), holdings }
    }

    fn stamp(&mut self) -> Clock {
        self.clock.stamp(1_000, self.map.epoch())
    }

    fn give(&mut self, index: usize, role: Role) {
        let clock = self.stamp();
        self.map.set_role(node(index), clock, node(0), role).unwrap();
    }

    fn announce(&mut self, index: usize, version: u32) {
        let endpoint = || Endpoint { host: "127.0.0.1".into(), port: 1 };
        let (clock, holdings) = (self.stamp(), self.holdings[index].summary());
        let announced = Announced {
            peers: endpoint(),
            clients: endpoint(),
            cores: 1,
            incarnation: 1,
            version,
            founding: 0,
            holdings,
        };
        self.map.announce(node(index), clock, announced).unwrap();
    }

    fn hear(&mut self, index: usize) {
        let ring = Ring::of(&self.map, PARTITIONS, 3);
        let mut clocks = Clocks { clock: &mut self.clock, unix_ms: 1_000 };
        self.holdings[index].on_map(&self.map, &mut clocks);
        self.holdings[index].on_ring(&ring, &mut clocks);
    }

    /// Everybody hears the map and what all others say, until nothing is new.
    fn settle(&mut self) {
        for _ in 0..6 {
            for index in 0..self.holdings.len() {
                self.announce(index, SAYS_SINCE_VERSION);
            }
            (0..self.holdings.len()).for_each(|index| self.hear(index));
            for index in 0..self.holdings.len() {
                let behind: Vec<_> = self.holdings[index].behind().collect();
                for (of, epoch, newest) in behind {
                    self.tell(of.raw() as usize - 1, index, (epoch, newest));
                }
            }
        }
        assert!(self.holdings.iter().all(|holdings| holdings.behind().next().is_none()), "all know all");
    }

    /// A node hears what another has said since it heard last.
    fn tell(&mut self, teller: usize, hearer: usize, known: (Clock, Clock)) {
        let mut bytes = Vec::new();
        assert!(self.holdings[teller].write_saying(node(teller), known, &mut bytes));
        let saying = UncheckedHoldings(&bytes).check(PARTITIONS).unwrap();
        let mut clocks = Clocks { clock: &mut self.clock, unix_ms: 1_000 };
        assert!(self.holdings[hearer].on_saying(&saying, &mut clocks));
    }

    fn find(&mut self, index: usize, partition: u16, finding: Finding) -> bool {
        let mark = self.holdings[index].row(partition).standing.mark;
        let mut clocks = Clocks { clock: &mut self.clock, unix_ms: 1_000 };
        self.holdings[index].on_finding((partition, mark), finding, 7, &mut clocks)
    }

    fn become_complete(&mut self) {
        for index in 0..self.holdings.len() {
            for partition in 0..PARTITIONS {
                self.find(index, partition, Finding::Whole);
            }
        }
        self.settle();
    }

    /// Three members that have everything, and one more that has just joined.
    fn joined() -> (Self, u16) {
        let mut nodes = Self::new(4);
        (0..3).for_each(|index| nodes.give(index, Role::Active));
        nodes.settle();
        nodes.become_complete();
        nodes.give(3, Role::Active);
        nodes.settle();
        let partition =
            (0..PARTITIONS).find(|partition| nodes.holdings[0].target_replicas(*partition).contains(&node(3)));
        (nodes, partition.unwrap())
    }

    fn leaver(&self, partition: u16) -> usize {
        (0..3).find(|index| !self.holdings[0].target_replicas(partition).contains(&node(*index))).unwrap()
    }
}

#[test]
fn a_new_target_replica_waits_until_an_old_holder_has_handed_over() {
    let (mut nodes, partition) = Nodes::joined();
    let leaver = nodes.leaver(partition);
    for holdings in &nodes.holdings {
        let row = holdings.row(partition);
        assert!(!row.seats.contains(&node(3)) && row.seats.contains(&node(leaver)), "old holders count");
        assert!(row.guests.contains(&node(3)) && row.standing.whole == 0b111 && !row.standing.can_take_over);
        assert_eq!(row.standing.mark, nodes.holdings[0].row(partition).standing.mark);
    }
    assert_eq!(nodes.holdings[3].row(partition).standing.lost_by, 1, "it may have stood in for the others");
    assert!(!nodes.find(leaver, partition, Finding::Released), "its target replicas are not complete");
    assert_eq!(nodes.holdings[0].row(partition).successors, 0, "its filling brings what is written");
    nodes.become_complete();
    let row = nodes.holdings[0].row(partition);
    assert_eq!(row.guests[..usize::from(row.successors)], [node(3)]);
    assert!(!nodes.holdings[0].row(partition).seats.contains(&node(3)), "whole, and behind the others");
    assert!(nodes.find(leaver, partition, Finding::Released));
    nodes.settle();
    for holdings in &nodes.holdings {
        let row = holdings.row(partition);
        assert_eq!((row.seats.as_slice(), row.standing.whole), (holdings.target_replicas(partition), 0b111));
        assert!(row.guests.is_empty() && !row.standing.is_elsewhere);
    }
    assert_eq!(nodes.holdings[leaver].row(partition).standing.lost_by, 7);
    assert_eq!(nodes.holdings[3].own_state(partition), State::Whole, "it has what the other had");
}

/// A holder was removed: what is known then, who it was, and a partition of which node 3 takes its seat.
fn after_a_removal() -> (Nodes, usize, u16) {
    let (mut nodes, partition) = Nodes::joined();
    nodes.become_complete();
    let leaver = nodes.leaver(partition);
    let clock = nodes.stamp();
    nodes.map.intend_removal(node(leaver), clock, node(leaver)).unwrap();
    nodes.give(leaver, Role::Removed);
    (nodes, leaver, partition)
}

#[test]
fn a_node_that_replaces_a_removed_node_is_compared_again() {
    let (mut nodes, leaver, partition) = after_a_removal();
    nodes.hear(3);
    assert_eq!(nodes.holdings[3].own_state(partition), State::Part);
    nodes.settle();
    let row = nodes.holdings[3].row(partition);
    assert!(row.seats.contains(&node(3)) && row.ghosts.contains(&node(leaver)) && row.standing.is_elsewhere);
    assert_eq!(row.standing.whole.count_ones(), 2);
    nodes.give(leaver, Role::Active);
    nodes.settle();
    assert_eq!(nodes.holdings[leaver].own_state(partition), State::Part, "what it said before does not count");
}

#[test]
fn who_moves_up_behind_a_target_replica_that_lost_its_disk_is_compared_again() {
    let (mut nodes, _) = Nodes::joined();
    nodes.holdings.push(ReplicaStates::new(node(4), PARTITIONS, 3));
    nodes.give(4, Role::Active);
    nodes.settle();
    nodes.become_complete();
    let has_both =
        |partition: &u16| (3..5).all(|index| nodes.holdings[0].target_replicas(*partition).contains(&node(index)));
    let partition = (0..PARTITIONS).find(has_both).unwrap();
    let leaver = nodes.leaver(partition);
    assert!(nodes.find(leaver, partition, Finding::Released));
    // Node 3 has had the seat, and node 4 hears first that it has lost everything.
    nodes.holdings[3].on_loss(&mut Clocks { clock: &mut nodes.clock, unix_ms: 1_000 });
    for teller in [3, leaver] {
        nodes.tell(teller, 4, nodes.holdings[4].known_of(node(teller)));
    }
    assert_eq!(nodes.holdings[4].own_state(partition), State::Part);
}

#[test]
fn a_node_whose_clock_is_behind_its_removal_begins_anew_once() {
    let (mut nodes, leaver, _) = after_a_removal();
    let mut slow = HybridClock::new(Clock::ZERO);
    let mut clocks = Clocks { clock: &mut slow, unix_ms: 1_000 };
    assert!(nodes.holdings[leaver].on_map(&nodes.map, &mut clocks));
    assert!(!nodes.holdings[leaver].look(&mut clocks), "what it says now is in force");
}

/// A node that is whole, has no seat yet, and shall own nothing any more.
fn spare_that_leaves() -> State {
    let (mut nodes, partition) = Nodes::joined();
    nodes.become_complete();
    assert_eq!(nodes.holdings[3].own_state(partition), State::Whole);
    nodes.give(3, Role::Leaving);
    nodes.settle();
    nodes.holdings[3].own_state(partition)
}

#[test]
fn a_node_that_neither_serves_nor_will_is_not_complete() {
    assert_eq!(spare_that_leaves(), State::Part, "it would move up without what the others have got since");
}

/// One of three members leaves, and the two others have all that it has.
fn leaver_of_three() -> Row {
    let mut nodes = Nodes::new(3);
    (0..3).for_each(|index| nodes.give(index, Role::Active));
    nodes.settle();
    nodes.become_complete();
    nodes.give(2, Role::Leaving);
    nodes.settle();
    nodes.holdings[2].row(5)
}

#[test]
fn the_last_copies_stay_while_there_are_too_few_members() {
    let row = leaver_of_three();
    assert!(row.standing.are_heirs_whole && !row.standing.can_take_over);
}

#[test]
fn a_member_that_announces_what_it_has_not_told_may_have_anything() {
    let (mut nodes, partition) = Nodes::joined();
    nodes.holdings.push(ReplicaStates::new(node(4), PARTITIONS, 3));
    nodes.give(4, Role::Active);
    nodes.announce(4, SAYS_SINCE_VERSION);
    [0, 4].into_iter().for_each(|index| nodes.hear(index));
    // Only its digest is new in the next map.
    nodes.announce(4, SAYS_SINCE_VERSION);
    assert!(nodes.holdings[0].row(partition).ghosts.is_empty());
    nodes.holdings[0].on_map(&nodes.map, &mut Clocks { clock: &mut nodes.clock, unix_ms: 1_000 });
    assert_eq!(nodes.holdings[0].row(partition).ghosts.as_slice(), [node(4)]);
}

#[test]
fn what_is_stored_is_what_is_known() {
    let (nodes, _) = Nodes::joined();
    for (index, holdings) in nodes.holdings.iter().enumerate() {
        let mut bytes = Vec::new();
        holdings.encode(&mut bytes);
        let mut read = ReplicaStates::decode(node(index), PARTITIONS, 3, &bytes).unwrap();
        let mut clock = HybridClock::new(read.newest());
        let mut clocks = Clocks { clock: &mut clock, unix_ms: 1_000 };
        assert!(!read.resume(&nodes.map, &Ring::of(&nodes.map, PARTITIONS, 3), &mut clocks), "nothing has changed");
        assert!((0..PARTITIONS).all(|partition| read.row(partition) == holdings.row(partition)));
        for cut in 0..bytes.len() {
            assert!(ReplicaStates::decode(node(index), PARTITIONS, 3, &bytes[..cut]).is_err());
        }
    }
}

#[test]
fn beside_a_node_of_version_1_the_ring_says_who_counts() {
    let mut nodes = Nodes::new(4);
    (0..4).for_each(|index| nodes.give(index, Role::Active));
    nodes.settle();
    nodes.announce(2, 1);
    nodes.hear(0);
    let (holdings, ring) = (&nodes.holdings[0], Ring::of(&nodes.map, PARTITIONS, 3));
    assert!(holdings.is_mixed());
    for partition in 0..PARTITIONS {
        let row = holdings.row(partition);
        assert!(ring.owners(partition).eq(row.seats.iter().copied()) && row.standing.mark == ring.fingerprint());
        assert!(!row.standing.can_take_over);
    }
}

#[test]
fn beside_a_node_of_version_1_a_target_replica_gets_writes_while_it_bootstraps() {
    let (mut nodes, partition) = Nodes::joined();
    let stays = (0..3).find(|index| *index != nodes.leaver(partition)).unwrap();
    nodes.announce(stays, 1);
    nodes.hear(3);
    let row = nodes.holdings[3].row(partition);
    assert!(row.standing.is_part);
    assert_eq!(row.guests[..usize::from(row.successors)], [node(3)]);
}

#[test]
fn where_a_serving_replica_is_not_complete_every_non_serving_holder_gets_writes() {
    let (mut nodes, partition) = Nodes::joined();
    let leaver = nodes.leaver(partition);
    nodes.holdings[leaver].on_loss(&mut Clocks { clock: &mut nodes.clock, unix_ms: 1_000 });
    nodes.settle();
    let row = nodes.holdings[0].row(partition);
    assert_eq!((row.guests.as_slice(), row.successors), (&[node(leaver)][..], 1));
}

#[test]
fn who_was_heard_before_it_announced_is_not_behind() {
    let (mut nodes, _) = Nodes::joined();
    let is_behind = |nodes: &Nodes| nodes.holdings[0].behind().any(|(behind, ..)| behind == node(1));
    let lose = |nodes: &mut Nodes| {
        let mut clocks = Clocks { clock: &mut nodes.clock, unix_ms: 1_000 };
        nodes.holdings[1].on_loss(&mut clocks);
    };
    lose(&mut nodes);
    let mut bytes = Vec::new();
    assert!(nodes.holdings[1].write_saying(node(1), (Clock::ZERO, Clock::ZERO), &mut bytes));
    let mut clocks = Clocks { clock: &mut nodes.clock, unix_ms: 1_000 };
    assert!(nodes.holdings[0].on_saying(&UncheckedHoldings(&bytes).check(PARTITIONS).unwrap(), &mut clocks));
    assert!(!is_behind(&nodes), "it may die before it announces that");
    lose(&mut nodes);
    nodes.announce(1, SAYS_SINCE_VERSION);
    nodes.hear(0);
    assert!(is_behind(&nodes));
}

/// Two heirs are being filled, and one of them has a seat. Whether the other may be whole before that one is, and after
/// it.
fn complete_before_and_after_the_serving_one() -> (bool, bool) {
    let (mut nodes, partition) = Nodes::joined();
    let leaver = nodes.leaver(partition);
    let lost = (0..3).find(|index| *index != leaver).unwrap();
    let mut clocks = Clocks { clock: &mut nodes.clock, unix_ms: 1_000 };
    nodes.holdings[lost].on_loss(&mut clocks);
    nodes.settle();
    let serving = nodes.holdings[0].row(partition).seats;
    let (waits, serving_node) = if serving.contains(&node(lost)) { (3, lost) } else { (lost, 3) };
    assert!(serving.len() == 3 && serving.contains(&node(serving_node)) && !serving.contains(&node(waits)));
    let before = nodes.find(waits, partition, Finding::Whole);
    nodes.find(serving_node, partition, Finding::Whole);
    nodes.settle();
    (before, nodes.find(waits, partition, Finding::Whole))
}

#[test]
fn nobody_replaces_an_owner_that_is_bootstrapping() {
    assert_eq!(complete_before_and_after_the_serving_one(), (false, true));
}

/// A node joins another that has everything, and knows of it only that it has something. Whether it may be whole then,
/// and once it has heard what the other has.
fn complete_before_and_after_hearing() -> (bool, bool) {
    let mut nodes = Nodes::new(2);
    nodes.give(1, Role::Active);
    nodes.settle();
    nodes.become_complete();
    nodes.holdings[0] = ReplicaStates::new(node(0), PARTITIONS, 3);
    nodes.give(0, Role::Active);
    nodes.hear(0);
    assert_eq!(nodes.holdings[0].own_state(5), State::Part);
    let before = nodes.find(0, 5, Finding::Whole);
    nodes.settle();
    (before, nodes.find(0, 5, Finding::Whole))
}

#[test]
fn who_has_not_heard_what_others_have_is_not_complete() {
    assert_eq!(complete_before_and_after_hearing(), (false, true));
}

/// The removed node may start again with its old map, and then both would act as the only acceptor.
#[test]
fn without_a_complete_replica_a_bootstrap_waits_for_the_states_of_a_removed_node() {
    let mut nodes = Nodes::new(2);
    nodes.give(1, Role::Active);
    nodes.settle();
    nodes.become_complete();
    nodes.holdings[0] = ReplicaStates::new(node(0), PARTITIONS, 3);
    nodes.give(1, Role::Removed);
    nodes.give(0, Role::Active);
    nodes.hear(0);
    assert_eq!(nodes.holdings[0].own_state(5), State::Part);
    assert!(!nodes.find(0, 5, Finding::Whole));
    nodes.settle();
    assert!(nodes.find(0, 5, Finding::Whole));
}

/// It may be cut off, take a client's write, and keep that as a hint.
#[test]
fn the_gc_horizon_waits_for_a_removed_node_that_holds_nothing() {
    let mut nodes = Nodes::new(2);
    nodes.give(0, Role::Active);
    nodes.give(1, Role::Removed);
    nodes.settle();
    assert!(!nodes.holdings[1].summary().is_any());
    assert!(nodes.holdings[0].keepers().any(|keeper| keeper == node(1)));
}

#[test]
fn who_has_lost_something_says_so_to_all() {
    let mut nodes = Nodes::new(3);
    (0..3).for_each(|index| nodes.give(index, Role::Active));
    nodes.settle();
    nodes.become_complete();
    assert_eq!(nodes.holdings[1].row(3).standing.whole, 0b111);
    let mut clocks = Clocks { clock: &mut nodes.clock, unix_ms: 1_000 };
    nodes.holdings[2].on_loss(&mut clocks);
    nodes.settle();
    let row = nodes.holdings[1].row(3);
    assert_eq!(
        (row.seats.len(), row.standing.whole.count_ones()),
        (3, 2),
        "it still serves, and its replies do not count"
    );
}

#[cfg(feature = "mutations")]
mod mutations {
    use super::*;
    use crate::base::mutation::{Mutation, switch};

    #[test]
    fn what_a_removed_node_said_counts() {
        let _on = switch(Some(Mutation::ReturnedCountsAtOnce));
        let (mut nodes, leaver, partition) = after_a_removal();
        nodes.give(leaver, Role::Active);
        nodes.settle();
        assert_eq!(nodes.holdings[leaver].own_state(partition), State::Whole);
    }

    #[test]
    fn a_node_that_starts_serving_is_not_compared() {
        let _on = switch(Some(Mutation::MovesUpUncompared));
        let (mut nodes, _, partition) = after_a_removal();
        nodes.hear(3);
        assert_eq!(nodes.holdings[3].own_state(partition), State::Whole);
    }

    #[test]
    fn a_spare_stays_complete() {
        let _on = switch(Some(Mutation::SpareStaysWhole));
        assert_eq!(spare_that_leaves(), State::Whole);
    }

    #[test]
    fn a_bootstrapping_replica_is_replaced() {
        let _on = switch(Some(Mutation::TakesFilledSeat));
        assert!(complete_before_and_after_the_serving_one().0);
    }

    #[test]
    fn who_was_not_heard_has_nothing() {
        let _on = switch(Some(Mutation::UnheardHasNothing));
        assert!(complete_before_and_after_hearing().0);
    }

    #[test]
    fn two_copies_are_enough() {
        let _on = switch(Some(Mutation::ReleasedToFewer));
        assert!(leaver_of_three().standing.can_take_over);
    }

    #[test]
    fn target_replicas_serve_before_holders() {
        let (mut nodes, partition) = Nodes::joined();
        nodes.become_complete();
        let _on = switch(Some(Mutation::HeirsCountFirst));
        assert!(nodes.holdings[0].row(partition).seats.contains(&node(3)), "the leaver has not handed over");
    }
}
