//! A SET that another value hides is written again in a Paxos round. A doubt of that round is settled (rule G5).

use super::connections::{Client, bulk};
use super::forwarded_sets::assert_catches;
use super::interception::MessageKind;
use super::suspicion::five_nodes;
use crate::clock::{Instant, MILLISECOND, SECOND};
use crate::nodes::World;

/// A round takes less than this time.
const STEP: Instant = 20 * MILLISECOND;

/// A SET of `ours` through a node that is no replica. A concurrent SET of `rival` has hidden it, and the accept of its
/// second round is held back.
struct HiddenSet {
    world: World,
    proposer: usize,
    outsider: usize,
    client: Client,
    /// A client of the second replica.
    other_client: Client,
}

impl HiddenSet {
    fn prepared() -> Self {
        let (mut world, [proposer, other_replica, .., outsider]) = five_nodes("w 2");
        let client = world.client(outsider, 0);
        let other_client = world.client(other_replica, 0);
        assert_eq!(world.ask(client, "SET cart:k old"), ["+OK"]);
        world.hold(move |message| {
            message.kind == MessageKind::Replicate && (message.from == proposer || message.to == proposer)
        });
        world.say(client, "SET cart:k ours");
        world.run_to_held();
        world.run_for(5 * MILLISECOND);
        assert_eq!(world.ask(other_client, "SET cart:k rival"), ["+OK"]);
        world.deliver_held();
        world.hold(move |message| message.from == outsider && message.kind == MessageKind::Accept);
        world.run_to_held();
        Self { world, proposer, outsider, client, other_client }
    }

    /// The accept is committed, and the proposer's reply is held back.
    fn committed() -> Self {
        let mut set = Self::prepared();
        let Self { proposer, outsider, .. } = set;
        set.world.deliver_held();
        set.world.hold(move |message| message.from == proposer && message.to == outsider);
        set.world.run_for(STEP);
        assert_eq!(set.ask_beside("GET cart:k"), bulk("ours"));
        set
    }

    fn ask_beside(&mut self, command: &str) -> String {
        self.world.ask_last(self.other_client, command)
    }

    /// The first word of the SET's reply after a crash of the proposer, and the value on all replicas when it is back.
    fn outcome(mut self) -> String {
        self.world.crash(self.proposer, 3 * SECOND, false);
        self.world.lose_held();
        let reply = self.world.receive(self.client, 1).concat();
        self.world.mend().unwrap();
        format!("{} {}", reply.split(' ').next().unwrap(), self.ask_beside("DYN.CONSISTENCY R 3; GET cart:k"))
    }
}

#[test]
fn a_lost_repetition_runs_again() {
    assert_eq!(HiddenSet::prepared().outcome(), "+OK $4 ours");
}

#[test]
fn a_committed_repetition_is_not_written_again() {
    assert_eq!(HiddenSet::committed().outcome(), "+OK $4 ours");
    for (command, expected) in [("APPEND cart:k +", "+OK $5 ours+"), ("SET cart:k later", "+OK $5 later")] {
        let mut set = HiddenSet::committed();
        assert!(!set.ask_beside(command).starts_with('-'));
        assert_eq!(set.outcome(), expected);
    }
}

#[test]
fn a_value_that_was_created_from_nothing_has_not_replaced_the_set() {
    let mut set = HiddenSet::prepared();
    assert_eq!(set.ask_beside("GETDEL cart:k"), bulk("rival"));
    assert_eq!(set.ask_beside("SETNX cart:k created"), ":1");
    assert_eq!(set.outcome(), "-INDOUBT $7 created");
}

#[test]
fn a_value_that_was_taken_does_not_return() {
    let execution = || {
        let mut set = HiddenSet::committed();
        assert_eq!(set.ask_beside("GETDEL cart:k"), bulk("ours"));
        set.outcome()
    };
    assert_catches("absent-key-denies-set", execution, "-INDOUBT $-1", "+OK $4 ours");
}
