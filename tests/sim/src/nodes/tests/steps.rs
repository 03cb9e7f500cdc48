//! XPENDING and XGROUP DELCONSUMER on a pending list that takes them several steps.

use annulus::node::telemetry::metrics::Metric;

use super::connections::Client;
use super::scripted::three_nodes;
use crate::clock::{MILLISECOND, SECOND};
use crate::nodes::World;
use crate::nodes::shape::Shape;

const ENTRIES: usize = 600;

/// A stream whose even entries are pending for `ann`, and the odd ones for `bob`. Those of the last tenth have been idle for an
/// hour.
struct Pending {
    world: World,
    client: Client,
    /// A long name makes each pending entry large.
    group: String,
}

impl Pending {
    fn on(nodes: usize) -> Self {
        let mut world = World::scripted(Shape { founders: nodes, machines: nodes, ..three_nodes() });
        world.long_commands.arguments_max = Some(16);
        world.long_commands.fixed_duration = Some(MILLISECOND);
        world.found().unwrap();
        let client = world.client(0, 0);
        let group = "g".repeat(1000);
        world.ask(client, &format!("CONFIG SET page-size 32; XGROUP CREATE s {group} 0 MKSTREAM"));
        for id in 1..=ENTRIES {
            let consumer = if id % 2 == 0 { "ann" } else { "bob" };
            let idle_ms = if id > ENTRIES - ENTRIES / 10 { 3_600_000 } else { 0 };
            let commands = format!("XADD s {id} a b; XCLAIM s {group} {consumer} 0 {id} IDLE {idle_ms} FORCE JUSTID");
            assert!(world.ask_last(client, &commands).ends_with(&format!(" {id}-0")));
        }
        world.run_for(SECOND);
        Self { world, client, group }
    }

    fn ask(&mut self, command: &str) -> String {
        self.world.ask_last(self.client, &command.replace("GROUP_NAME", &self.group))
    }

    /// The ids that an extended XPENDING lists.
    fn ids(&mut self, options: &str) -> Vec<usize> {
        let reply = self.ask(&format!("XPENDING s GROUP_NAME {options}"));
        assert!(reply.starts_with('*'), "{reply}");
        reply.split(' ').filter_map(|word| word.strip_suffix("-0")?.parse().ok()).collect()
    }
}

#[test]
#[ignore = "slow"]
fn a_search_for_idle_entries_finds_them_across_steps() {
    for nodes in [1, 3] {
        let mut pending = Pending::on(nodes);
        assert_eq!(pending.ids("IDLE 3000000 - + 1000"), Vec::from_iter(541..=600));
        assert_eq!(pending.ids("IDLE 3000000 - + 3 ann"), [542, 544, 546]);
        assert_eq!(pending.ids("IDLE 1 7 590 1000 bob"), Vec::from_iter((7..590).step_by(2)));
        assert!(pending.ids("IDLE 9000000 - + 10").is_empty());
    }
}

#[test]
#[ignore = "slow"]
fn a_consumer_is_removed_in_steps_with_only_its_own_entries() {
    for nodes in [1, 3] {
        let mut pending = Pending::on(nodes);
        let subscriber = pending.world.client(0, 0);
        if nodes == 1 {
            pending.world.set_standalone_event_classes("Et");
        } else {
            assert_eq!(pending.ask("CONFIG SET notify-keyspace-events Et"), "+OK");
        }
        pending.world.ask(subscriber, "SUBSCRIBE __keyevent@0__:xgroup-delconsumer");
        assert_eq!(pending.ask("XGROUP DELCONSUMER s GROUP_NAME ann"), ":300");
        assert_eq!(pending.ask("XPENDING s GROUP_NAME"), "*4 :300 $3 1-0 $5 599-0 *1 *2 $3 bob $3 300");
        assert_eq!(pending.ids("- + 1000"), Vec::from_iter((1..600).step_by(2)));
        assert_eq!(pending.ask("XGROUP CREATECONSUMER s GROUP_NAME ann"), ":1");
        assert_eq!(pending.world.replies(subscriber).len(), 1, "the steps have one event");
    }
}

#[test]
#[ignore = "slow"]
fn a_removal_that_fails_between_two_steps_is_in_doubt() {
    let mut pending = Pending::on(3);
    let Pending { world, group, .. } = &mut pending;
    let replicas = world.replicas_of("s");
    world.long_commands.fixed_duration = Some(100 * MILLISECOND);
    // The node is cut off later and later, until a step has committed.
    let mut attempts = (1..=20).map(|attempt| {
        let client = world.client(replicas[0], 0);
        world.say(client, &format!("XGROUP DELCONSUMER s {group} ann"));
        world.run_for(attempt * 200 * MILLISECOND);
        world.isolate(replicas[0]);
        let reply = world.receive(client, 1).remove(0);
        world.reconnect();
        world.heal().unwrap();
        let reader = world.client(replicas[1], 0);
        (reply, world.ask_last(reader, &format!("XPENDING s {group}")))
    });
    let (reply, _) = attempts.find(|(_, summary)| !summary.starts_with("*4 :600 ")).expect("a step commits");
    assert!(reply.starts_with("-INDOUBT"), "{reply}");
    assert!(world.count(Metric::LongCommands) > 0);
    world.long_commands.fixed_duration = Some(MILLISECOND);
    pending.client = pending.world.client(replicas[1], 0);
    let reply = pending.ask("XGROUP DELCONSUMER s GROUP_NAME ann");
    let rest: Option<usize> = reply.strip_prefix(':').and_then(|count| count.parse().ok());
    assert!(rest.is_some_and(|rest| (1..ENTRIES / 2).contains(&rest)), "the first steps have removed some: {reply}");
    assert_eq!(pending.ids("- + 1000"), Vec::from_iter((1..600).step_by(2)));
}

#[test]
#[ignore = "slow"]
fn a_standalone_node_shows_no_state_between_two_steps() {
    let Pending { mut world, client, group } = Pending::on(1);
    let reader = world.client(0, 0);
    world.say(client, &format!("XGROUP DELCONSUMER s {group} ann"));
    let has_ended = |world: &mut World| {
        let consumers = world.ask_last(reader, &format!("XPENDING s {group}"));
        assert!(consumers.starts_with("*4 :600 ") || consumers.starts_with("*4 :300 "), "{consumers}");
        consumers.starts_with("*4 :300 ")
    };
    world.run_to("the removal", has_ended).unwrap();
}
