//! A SET whose client's node is no replica, and whose coordinator fails (rule S29).

use annulus::node::telemetry::metrics::AddedMetric;
use annulus_object::Fullness;

use super::connections::{Client, bulk, integer};
use super::interception::MessageKind;
use super::scripted::{LASTING, cluster};
use super::suspicion::{CART, cut_for, five_nodes};
use crate::clock::{Instant, MILLISECOND, SECOND};
use crate::nodes::World;

const NULL: &str = "$-1";
/// A coordinator stores and sends a write within this time.
const STEP: Instant = 20 * MILLISECOND;
/// A crashed node returns after the test's commands.
const DOWNTIME: Instant = 3 * SECOND;

/// Five nodes, and the key `cart:k` with the value `old`.
struct Cluster {
    world: World,
    /// The replica to which the key's writes are forwarded.
    coordinator: usize,
    other_replica: usize,
    outsider: usize,
    /// A client of `outsider`.
    client: Client,
}

impl Cluster {
    fn new(policy: &str) -> Self {
        let (mut world, [coordinator, other_replica, .., outsider]) = five_nodes(policy);
        let client = world.client(outsider, 0);
        assert_eq!(world.ask(client, "SET cart:k old"), ["+OK"]);
        Self { world, coordinator, other_replica, outsider, client }
    }

    /// Sends a command, and holds back the coordinator's messages of one kind.
    fn begin_without(&mut self, kind: MessageKind, command: &str) {
        let coordinator = self.coordinator;
        self.world.hold(move |message| message.from == coordinator && message.kind == kind);
        self.world.say(self.client, command);
        self.world.run_for(STEP);
    }

    /// Ends the coordinator's process, and returns the reply to the client's command.
    fn reply_after_crash(&mut self) -> String {
        self.world.crash(self.coordinator, DOWNTIME, false);
        self.world.lose_held();
        self.world.receive(self.client, 1).concat()
    }

    /// The key's value on all replicas, after the coordinator has returned.
    fn final_value(&mut self) -> String {
        self.world.mend().unwrap();
        let reader = self.world.client(self.other_replica, 0);
        self.world.ask_last(reader, "DYN.CONSISTENCY R 3; GET cart:k")
    }

    /// The number of SETs that have ended in doubt, once the nodes have published it.
    fn rechecked_sets(&mut self) -> u64 {
        self.world.run_for(200 * MILLISECOND);
        self.world.count(AddedMetric::SetsRechecked)
    }

    fn final_value_after_delete(&mut self) -> String {
        assert_eq!(self.world.ask(self.client, "GET cart:k; DEL cart:k"), [&bulk("new"), ":1"]);
        self.final_value()
    }
}

/// Asserts the result of an execution, and its wrong result with a deliberate bug.
#[track_caller]
pub(super) fn assert_catches(bug: &str, execution: impl Fn() -> String, right: &str, wrong: &str) {
    assert_eq!(execution(), right);
    let _on = annulus::deliberate_bug(bug).unwrap().switch_on();
    assert_eq!(execution(), wrong, "with {bug}");
}

#[test]
#[ignore = "slow"]
fn a_set_succeeds_wherever_its_coordinator_crashes() {
    for policy in ["w 2", "conflicts lww", CART] {
        // The coordinator has a new actor after each crash.
        let mut cluster = Cluster::new(policy);
        for delay_us in (0..2000).step_by(200) {
            cluster.world.say(cluster.client, "SET cart:k new EX 1000");
            cluster.world.run_for(delay_us);
            assert_eq!(cluster.reply_after_crash(), "+OK", "after {delay_us} µs with {policy}");
            assert!(integer(&cluster.world.ask_last(cluster.client, "TTL cart:k")) > 990);
            assert_eq!(cluster.final_value_after_delete(), NULL, "after {delay_us} µs with {policy}");
            cluster.world.run_for(2 * SECOND);
        }
        assert!(cluster.rechecked_sets() > 1, "no crash has left a doubt with {policy}");
    }
}

#[test]
fn a_set_that_only_its_coordinator_has_stored_does_not_return_after_a_delete() {
    let execution = || {
        let mut cluster = Cluster::new("w 2");
        cluster.begin_without(MessageKind::Replicate, "SET cart:k new");
        assert_eq!(cluster.reply_after_crash(), "+OK");
        cluster.final_value_after_delete()
    };
    assert_catches("settlement-spares-forward", execution, NULL, &bulk("new"));
}

#[test]
fn a_set_that_arrives_after_its_range_is_not_executed() {
    let execution = || {
        let mut cluster = Cluster::new("w 2");
        let Cluster { outsider, coordinator, .. } = cluster;
        cluster.world.hold(move |message| message.from == outsider && message.to == coordinator);
        cluster.world.say(cluster.client, "SET cart:k new");
        cluster.world.run_for(500 * MILLISECOND);
        cluster.world.deliver_held();
        cluster.world.hold(move |message| message.from == coordinator);
        cluster.world.run_for(STEP);
        assert_eq!(cluster.reply_after_crash(), "+OK");
        cluster.final_value_after_delete()
    };
    assert_catches("set-leaves-dot-range", execution, NULL, &bulk("new"));
}

#[test]
fn a_set_that_misses_its_range_is_sent_again() {
    let mut cluster = Cluster::new("w 2");
    let outsider = cluster.outsider;
    cluster.world.hold(move |message| message.from == outsider);
    cluster.world.say(cluster.client, "SET cart:k new");
    cluster.world.run_for(500 * MILLISECOND);
    cluster.world.deliver_held();
    assert_eq!(cluster.world.receive(cluster.client, 1), ["+OK"]);
    assert_eq!(cluster.rechecked_sets(), 0);
    assert_eq!(cluster.final_value(), bulk("new"));
}

#[test]
fn a_set_that_another_client_may_have_taken_stays_in_doubt() {
    let execution = || {
        let mut cluster = Cluster::new("w 2");
        let Cluster { outsider, coordinator, .. } = cluster;
        cluster.world.hold(move |message| message.from == coordinator && message.to == outsider);
        cluster.world.say(cluster.client, "SET cart:k new");
        cluster.world.run_for(STEP);
        let taker = cluster.world.client(cluster.other_replica, 0);
        assert_eq!(cluster.world.ask(taker, "GETDEL cart:k"), [bulk("new")]);
        let reply = cluster.reply_after_crash();
        format!("{} {}", reply.split(' ').next().unwrap(), cluster.final_value())
    };
    assert_catches("seen-forward-repeated", execution, "-INDOUBT $-1", "+OK $3 new");
}

#[test]
fn a_set_stays_in_doubt_if_only_one_context_shows_that_it_was_taken() {
    let execution = || {
        let mut cluster = Cluster::new("conflicts lww");
        let Cluster { outsider, coordinator, other_replica, .. } = cluster;
        cluster
            .world
            .hold(move |message| message.from == coordinator && [other_replica, outsider].contains(&message.to));
        cluster.world.say(cluster.client, "SET cart:k new");
        cluster.world.run_for(STEP);
        let taker = cluster.world.client(coordinator, 0);
        assert_eq!(cluster.world.ask(taker, "GETDEL cart:k"), [bulk("new")]);
        let writer = cluster.world.client(other_replica, 0);
        assert_eq!(cluster.world.ask(writer, "SET cart:k later"), ["+OK"]);
        let reply = cluster.reply_after_crash();
        format!("{} {}", reply.split(' ').next().unwrap(), cluster.final_value())
    };
    assert_catches("settlement-reads-one-context", execution, "-INDOUBT $5 later", "+OK $3 new");
}

#[test]
fn a_set_is_settled_about_a_second_after_its_forward() {
    let mut cluster = Cluster::new("w 2");
    let began = cluster.world.now;
    cluster.begin_without(MessageKind::Replicate, "SET cart:k new");
    assert_eq!(cluster.reply_after_crash(), "+OK");
    let waited_ms = (cluster.world.now - began) / MILLISECOND;
    assert!((945..1200).contains(&waited_ms), "{waited_ms} ms");
}

#[test]
fn a_set_is_settled_while_its_coordinator_is_cut_off() {
    let mut cluster = Cluster::new("w 2");
    cluster.begin_without(MessageKind::Replicate, "SET cart:k new");
    cut_for(&mut cluster.world, &[cluster.coordinator], LASTING);
    cluster.world.lose_held();
    assert_eq!(cluster.world.receive(cluster.client, 1), ["+OK"]);
    assert_eq!(cluster.final_value_after_delete(), NULL);
}

#[test]
fn a_settlement_spares_a_later_write_of_a_replica_whose_clock_is_behind() {
    let execution = || {
        let (mut world, [coordinator, second, third, fallback, outsider]) = five_nodes("w 2");
        world.machines[coordinator].clock.jump(world.now, -400);
        world.run_for(2 * SECOND);
        let client = world.client(outsider, 0);
        let later_client = world.client(coordinator, 0);
        world.hold(move |message| message.from == coordinator && message.kind == MessageKind::Replicate);
        world.say(client, "SET cart:k new");
        world.run_to_held();
        for node in [coordinator, fallback] {
            world.reject_until(node, &[second, third, outsider], world.now + DOWNTIME);
        }
        world.lose_held();
        assert_eq!(world.receive(client, 1), ["+OK"]);
        assert_eq!(world.ask(later_client, "SET cart:k later"), ["+OK"]);
        world.run_for(DOWNTIME);
        world.mend().unwrap();
        let siblings = world.ask_last(client, "DYN.CONSISTENCY R 3; DYN.GET cart:k");
        if siblings.contains("later") { "kept" } else { "lost" }.to_owned()
    };
    assert_catches("settlement-ignores-lag", execution, "kept", "lost");
}

#[test]
fn pipelined_sets_are_settled_on_several_cores() {
    const KEYS: usize = 40;
    let (mut world, [client, ..]) = cluster::<5>(2);
    let sets: Vec<String> = (0..2 * KEYS).map(|number| format!("SET k{} {number}", number % KEYS)).collect();
    let coordinator = (0..KEYS)
        .map(|key| world.replicas_of(&format!("k{key}")))
        .find_map(|replicas| (!replicas.contains(&0)).then(|| replicas[0]))
        .unwrap();
    world.hold(move |message| message.from == coordinator && message.kind == MessageKind::Replicate);
    world.say(client, &sets.join("; "));
    world.run_for(STEP);
    world.crash(coordinator, DOWNTIME, false);
    world.lose_held();
    assert_eq!(world.receive(client, sets.len()), ["+OK"; 2 * KEYS]);
    world.mend().unwrap();
    assert!(world.count(AddedMetric::SetsRechecked) > 0);
    for key in 0..KEYS {
        let value = world.ask_last(client, &format!("DYN.CONSISTENCY R 3; GET k{key}"));
        assert_eq!(value, bulk(&(KEYS + key).to_string()));
    }
}

#[test]
fn a_set_does_not_run_again_on_full_replicas() {
    let mut cluster = Cluster::new("w 2");
    cluster.begin_without(MessageKind::Replicate, "SET cart:k new");
    (0..5).for_each(|node| cluster.world.fill(node, Fullness::Disk));
    let reply = cluster.reply_after_crash();
    assert!(reply.starts_with("-INDOUBT"), "{reply}");
    assert_eq!(cluster.world.ask(cluster.client, "GET cart:k"), [bulk("old")]);
}

#[test]
fn a_set_that_may_have_expired_stays_in_doubt() {
    let mut cluster = Cluster::new("w 2");
    cluster.begin_without(MessageKind::Replicate, "SET cart:k new PX 1500");
    let reply = cluster.reply_after_crash();
    assert!(reply.starts_with("-INDOUBT"), "{reply}");
    assert_eq!(cluster.rechecked_sets(), 1);
}

#[test]
fn a_clock_that_is_ahead_lets_no_set_miss_its_range() {
    let mut cluster = Cluster::new("w 2");
    let now = cluster.world.now;
    cluster.world.machines[cluster.other_replica].clock.jump(now, 400);
    let fast = cluster.world.client(cluster.other_replica, 0);
    let sets: Vec<String> = (0..20).map(|key| format!("SET cart:{key} v")).collect();
    cluster.world.say(fast, &sets.join("; "));
    cluster.world.receive(fast, sets.len());
    cluster.begin_without(MessageKind::Replicate, "SET cart:k new");
    assert_eq!(cluster.reply_after_crash(), "+OK");
}

#[test]
fn a_set_stays_in_doubt_at_a_node_without_a_majority() {
    let mut cluster = Cluster::new("w 2");
    cluster.begin_without(MessageKind::Replicate, "SET cart:k new");
    cut_for(&mut cluster.world, &[cluster.outsider], LASTING);
    let reply = cluster.world.receive(cluster.client, 1).concat();
    assert!(reply.starts_with("-INDOUBT"), "{reply}");
}
