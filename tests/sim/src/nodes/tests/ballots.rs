//! A delete has no receipt, so its doubt is settled by its ballot (rule G4).

use super::connections::{Client, bulk};
use super::forwarded_sets::assert_catches;
use super::interception::MessageKind;
use super::suspicion::{CART, five_nodes};
use crate::clock::{Instant, MILLISECOND, SECOND};
use crate::nodes::World;

const NULL: &str = "$-1";
/// A round takes less than this time.
const STEP: Instant = 20 * MILLISECOND;

/// A GETDEL of the value `old`, through a node that is no replica. The round is prepared, and its accept is held back.
struct Delete {
    world: World,
    proposer: usize,
    other_replica: usize,
    outsider: usize,
    client: Client,
    /// A client of the second replica.
    other_client: Client,
}

impl Delete {
    fn prepared(policy: &str) -> Self {
        let (mut world, [proposer, other_replica, .., outsider]) = five_nodes(policy);
        let client = world.client(outsider, 0);
        let other_client = world.client(other_replica, 0);
        assert_eq!(world.ask(client, "SET cart:k old"), ["+OK"]);
        world.hold(move |message| message.from == outsider && message.kind == MessageKind::Accept);
        world.say(client, "GETDEL cart:k");
        world.run_to_held();
        Self { world, proposer, other_replica, outsider, client, other_client }
    }

    /// The accept is committed, and the proposer's reply is held back.
    fn committed(policy: &str) -> Self {
        let mut delete = Self::prepared(policy);
        let Self { proposer, outsider, .. } = delete;
        delete.world.deliver_held();
        delete.world.hold(move |message| message.from == proposer && message.to == outsider);
        delete.world.run_for(STEP);
        assert_eq!(delete.ask_beside("GET cart:k"), NULL);
        delete
    }

    fn ask_beside(&mut self, command: &str) -> String {
        self.world.ask_last(self.other_client, command)
    }

    fn reply_after_crash(&mut self) -> String {
        self.world.crash(self.proposer, 3 * SECOND, false);
        self.world.lose_held();
        self.world.receive(self.client, 1).concat()
    }

    /// The key's value on all replicas, after the proposer has returned.
    fn final_value(&mut self) -> String {
        self.world.mend().unwrap();
        self.ask_beside("DYN.CONSISTENCY R 3; GET cart:k")
    }
}

#[test]
fn a_committed_delete_gets_its_reply() {
    for policy in ["w 2", "conflicts lww", CART] {
        let mut delete = Delete::committed(policy);
        assert_eq!(delete.reply_after_crash(), bulk("old"), "with {policy}");
        assert_eq!(delete.final_value(), NULL, "with {policy}");
    }
}

#[test]
fn a_lost_delete_runs_again() {
    let mut delete = Delete::prepared("w 2");
    assert_eq!(delete.reply_after_crash(), bulk("old"));
    assert_eq!(delete.final_value(), NULL);
}

/// Under last-writer-wins the SET discards the tombstone, and only one of the replicas that are left has ever known it.
#[test]
fn a_committed_delete_spares_a_set_whose_coordinator_has_missed_it() {
    for (policy, expected) in [("w 2", "$3 old"), ("conflicts lww", "-INDOUBT")] {
        let mut delete = Delete::prepared(policy);
        let Delete { proposer, other_replica, outsider, .. } = delete;
        delete.world.deliver_held();
        delete.world.hold(move |message| message.from == proposer && [other_replica, outsider].contains(&message.to));
        delete.world.run_for(STEP);
        assert_eq!(delete.ask_beside("SET cart:k later"), "+OK");
        let reply = delete.reply_after_crash();
        assert!(reply.starts_with(expected), "{reply} with {policy}");
        assert_eq!(delete.final_value(), bulk("later"), "with {policy}");
    }
}

#[test]
fn a_delete_stays_in_doubt_behind_another_delete() {
    let execution = || {
        let mut delete = Delete::prepared("w 2");
        assert_eq!(delete.ask_beside("GETDEL cart:k"), bulk("old"));
        delete.reply_after_crash().split(' ').next().unwrap().to_owned()
    };
    assert_catches("any-ballot-confirms-write", execution, "-INDOUBT", "$3");
}
