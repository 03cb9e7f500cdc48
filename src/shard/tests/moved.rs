//! MOVED redirects: which clients get them, their targets, and how often.

use annulus_cluster::placement::route::Routes;

use super::bulk;
use super::nodes::{Fleet, node_id};
use crate::node::slot;
use crate::node::view::coverage;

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
        assert_eq!(fleet.ask(at, &format!("SET {key} v; GET {key}")), ["+OK|", &bulk("v")], "forwarded");
        (0..1000).for_each(|_| _ = fleet.turn());
    }
    // Others are told for themselves; who came by the base port never.
    let other = (3, fleet.connect_to_core(3, 0));
    assert_eq!(fleet.ask(other, &format!("GET {key}; GET {key}")), [moved, bulk("v")]);
    let base = (3, fleet.nodes[3].connect(0));
    assert_eq!(fleet.ask(base, &format!("GET {key}; GET {key}")), [bulk("v"), bulk("v")]);
}

#[test]
fn a_client_at_any_owner_is_right() {
    let mut fleet = Fleet::new(4, 2);
    for node in 0..4 {
        let (key, slot, _) = key(&fleet, node, true);
        let core = usize::from(fleet.nodes[node].node.map.core_of(slot::partition(slot, 1024)));
        let right = (node, fleet.connect_to_core(node, core));
        assert_eq!(fleet.ask(right, &format!("SET {key} v; GET {key}")), ["+OK|", &bulk("v")]);
        let wrong = (node, fleet.connect_to_core(node, 1 - core));
        let said = fleet.ask(wrong, &format!("GET {key}; GET {key}"));
        assert!(said[0].starts_with(&format!("-MOVED {slot} ")) && said[1] == bulk("v"), "{said:?}");
    }
}
