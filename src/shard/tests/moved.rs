//! MOVED redirects: which clients get them, their targets, and how often. Also how demotions and hot keys move load.

use annulus_cluster::placement::route::Routes;

use super::bulk;
use super::nodes::{Fleet, node_id};
use crate::node::slot;
use crate::node::view::coverage;

impl Fleet {
    /// A client of a core's own port.
    fn connect_to_core(&mut self, node: usize, core: usize) -> usize {
        let client = self.nodes[node].connect(core);
        let connection = self.nodes[node].clients[client].connection;
        let sessions = &mut self.nodes[node].cores[core].shard.clients.sessions;
        let index = sessions.of(connection);
        sessions.get_mut(index).requester.client.on_core_port = true;
        client
    }
}

/// Some key of which a node is an owner, or is not; its slot, and where CLUSTER SLOTS sends clients for it.
fn key(fleet: &Fleet, node: usize, is_owned: bool) -> (String, u16, String) {
    let of = &fleet.nodes[node].node;
    let view = of.view.get();
    let mut keys = (0..).map(|number| format!("key:{number}"));
    let partition = |key: &String| slot::partition(slot::of_key(key.as_bytes()), 1024);
    let key = keys.find(|key| view.routes.owners(partition(key)).contains(&node_id(node)) == is_owned).unwrap();
    let primary = coverage::first_up_core(&view, &of.map, partition(&key));
    let port = 7380 + 100 * (primary.node.raw() - 1) + u64::from(primary.core);
    let slot = slot::of_key(key.as_bytes());
    (key, slot, format!("127.0.0.1:{port}"))
}

#[test]
fn a_client_at_a_node_that_does_not_own_its_key_is_told_once_a_second() {
    let mut fleet = Fleet::new(4, 1);
    let at = (3, fleet.connect_to_core(3, 0));
    let (key, slot, primary) = key(&fleet, 3, false);
    let moved = format!("-MOVED {slot} {primary}|");
    for command in [format!("SET {key} v"), format!("DYN.GET {key}")] {
        assert_eq!(fleet.ask(at, &command), std::slice::from_ref(&moved));
        assert_eq!(fleet.ask(at, &format!("SET {key} v")), ["+OK|"], "forwarded");
        (0..1000).for_each(|_| _ = fleet.turn());
    }
    assert!(fleet.ask(at, "INFO errorstats")[0].contains("errorstat_MOVED:count=2"));
    // Others are told for themselves; who came by the base port never.
    let other = (3, fleet.connect_to_core(3, 0));
    assert_eq!(fleet.ask(other, &format!("SET {key} 1; SET {key} 2")), [moved.clone(), moved], "neither overtakes");
    (0..200).for_each(|_| _ = fleet.turn());
    assert_eq!(fleet.ask(other, &format!("GET {key}; GET {key}")), [bulk("v"), bulk("v")]);
    let base = (3, fleet.nodes[3].connect(0));
    assert_eq!(fleet.ask(base, &format!("GET {key}; GET {key}")), [bulk("v"), bulk("v")]);
}

#[test]
fn a_replica_redirects_to_the_primary_except_for_reads_after_readonly() {
    let mut fleet = Fleet::new(4, 2);
    let (key, slot, primary) = key(&fleet, 0, true);
    let partition = slot::partition(slot, 1024);
    let view = fleet.nodes[0].node.view.get();
    let [first, second] = [0, 1].map(|rank| view.routes.owners(partition)[rank].raw() as usize - 1);
    let core = usize::from(fleet.nodes[0].node.map.core_of(partition));
    let (moved, value) = (format!("-MOVED {slot} {primary}|"), bulk("v"));
    let mut last_reply = |node, core, commands: &str| {
        let at = (node, fleet.connect_to_core(node, core));
        fleet.ask(at, &commands.replace("KEY", &key)).pop().unwrap()
    };
    assert_eq!(last_reply(first, core, "SET KEY v"), "+OK|");
    for (commands, expected) in [
        ("GET KEY", &moved),
        ("GET KEY; GET KEY", &moved),
        ("READONLY; GET KEY", &value),
        ("READONLY; SET KEY v", &moved),
        ("READONLY; READWRITE; GET KEY", &moved),
        ("READONLY; RESET; GET KEY", &moved),
    ] {
        assert_eq!(&last_reply(second, core, commands), expected, "{commands}");
    }
    assert!(last_reply(first, 1 - core, "READONLY; GET KEY").starts_with(&format!("-MOVED {slot} ")));
}

#[test]
fn a_demoted_node_is_no_primary_and_every_key_is_still_counted_once() {
    let mut fleet = Fleet::new(3, 1);
    let base = (0, fleet.nodes[0].connect(0));
    fleet.ask(base, &(0..60).map(|number| format!("SET key:{number} v;")).collect::<String>());
    let look = |fleet: &mut Fleet, command: &str| {
        [0, 1, 2].map(|node| {
            let at = (node, fleet.connect_to_core(node, 0));
            fleet.ask(at, command).remove(0)
        })
    };
    let (key, slot, _) = key(&fleet, 0, true);
    let (get, before) = (format!("GET {key}"), look(&mut fleet, "CLUSTER SLOTS"));
    let primary = |fleet: &mut Fleet| {
        let replies = look(fleet, &get);
        assert_eq!(replies.iter().filter(|reply| reply.starts_with(&format!("-MOVED {slot} "))).count(), 2);
        replies.iter().position(|reply| *reply == bulk("v")).unwrap()
    };
    let first = primary(&mut fleet);
    fleet.demoted = Some(first);
    fleet.publish();
    assert_ne!(primary(&mut fleet), first);
    assert!(look(&mut fleet, "CLUSTER SLOTS").iter().zip(&before).all(|(now, before)| now != before));
    let sizes = look(&mut fleet, "DBSIZE").map(|size| size.trim_matches([':', '|']).parse::<u32>().unwrap());
    assert_eq!((sizes[first], sizes.iter().sum::<u32>()), (0, 60));
    assert_eq!(fleet.ask(base, "DBSIZE"), [":60|"]);
    let status = fleet.ask(base, "DYN.ADMIN STATUS; DYN.ADMIN MEMBERS");
    assert!(status.iter().all(|reply| reply.matches("|slow|:1|").count() == 1), "{status:?}");
    fleet.demoted = None;
    fleet.publish();
    assert_eq!((primary(&mut fleet), look(&mut fleet, "CLUSTER SLOTS")), (first, before));
}

#[test]
fn forwarded_reads_of_a_key_rotate_over_its_replicas_once_it_is_hot() {
    let mut fleet = Fleet::new(4, 1);
    let at = (3, fleet.nodes[3].connect(0));
    let (key, ..) = key(&fleet, 3, false);
    assert_eq!(fleet.ask(at, &format!("SET {key} v")), ["+OK|"]);
    let mut coordinated = |reads: usize| {
        let totals =
            |fleet: &Fleet| [0, 1, 2].map(|node| fleet.nodes[node].cores[0].shard.execution.protocol_counters().gets);
        let before = totals(&fleet);
        assert_eq!(fleet.ask(at, &format!("GET {key};").repeat(reads)), vec![bulk("v"); reads]);
        let after = totals(&fleet);
        [0, 1, 2].map(|node| after[node] - before[node])
    };
    assert_eq!(coordinated(6).iter().filter(|reads| **reads > 0).count(), 1);
    coordinated(300);
    let shares = coordinated(300);
    assert!(shares.iter().all(|reads| (90..=130).contains(reads)), "{shares:?}");
}
