//! The rules of a cluster's cut that need an exact order of events. The simulator's workload `--backups` has the others.

use annulus_cluster::control_plane::membership::Role;
use annulus_object::mutation::Bug;

use super::*;
use crate::backup::cluster::Client;
use crate::bugs;
use crate::commands::backup::wire::TakenCut;
use crate::shard::tests::nodes::node_id;

fn ask(fleet: &mut Fleet, node: usize, command: &str) -> Reply {
    let at = (node, fleet.nodes[node].connect(0));
    let mut reader = Reader { fleet, at, now_ms: START_MS, bug: None, loses_cuts: false, meanwhile: &mut |_| {} };
    let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
    reader.ask(&Pipeline::of(&words)).unwrap().remove(0)
}

fn take_cut(fleet: &mut Fleet) -> TakenCut {
    TakenCut::decode(&ask(fleet, 0, "DYN.BACKUP CUT").into_bytes().unwrap()).unwrap()
}

fn is_readable(fleet: &mut Fleet, node: usize, partition: u16, cut: &TakenCut) -> bool {
    match ask(fleet, 0, &format!("DYN.BACKUP VERSIONS {} {partition} 0 {}", node_id(node).raw(), cut.id)) {
        Reply::Error(why) if why.starts_with("NOCUT") => false,
        reply => reply.into_bytes().map(|_| true).unwrap(),
    }
}

fn assert_caught(bug: Bug, holds: impl Fn() -> bool) {
    assert!(holds());
    let _on = bug.switch_on();
    assert!(!holds(), "{bug:?}");
}

/// The last of three nodes is away at a cut, and then gets a write.
fn with_late_member() -> (Fleet, TakenCut) {
    let mut fleet = Fleet::new(3, 1);
    fleet.cut_off(2);
    fleet.publish();
    let cut = take_cut(&mut fleet);
    fleet.heal();
    write(&mut fleet, 0, "DYN.CONSISTENCY W 3; SET {06S} later");
    (fleet, cut)
}

#[test]
fn a_new_connection_begins_with_the_marker() {
    assert_caught(bugs::NEW_LINK_HAS_NO_MARKER, || {
        let (fleet, cut) = with_late_member();
        fleet.nodes[2].node.backups.cuts.latest() == Some(cut.id)
    });
}

#[test]
fn a_view_that_the_leader_has_not_confirmed_is_not_read() {
    assert_caught(bugs::UNCONFIRMED_VIEW_IS_READ, || {
        let (mut fleet, cut) = with_late_member();
        assert!(is_readable(&mut fleet, 1, 0, &cut));
        !is_readable(&mut fleet, 2, 0, &cut)
    });
}

#[test]
fn a_member_that_does_not_answer_in_time_does_not_count() {
    let mut fleet = Fleet::new(3, 1);
    write(&mut fleet, 0, "DYN.CONSISTENCY W 3; SET {06S} 1");
    fleet.silent.insert(2);
    assert_eq!(
        BTreeSet::from_iter(take_cut(&mut fleet).replicas.into_values().flatten()),
        [node_id(0), node_id(1)].into()
    );
}

#[test]
fn a_node_that_has_become_a_replica_after_the_cut_is_not_read() {
    assert_caught(bugs::CUT_TRUSTS_LATER_ROUTES, || {
        let mut fleet = Fleet::new(4, 1);
        let routes = Arc::clone(&fleet.nodes[0].node.view.get().routes);
        let partition = (0..).find(|partition| routes.owners(*partition).contains(&node_id(3))).unwrap();
        fleet.publish_as(|node| if node == 3 { Role::Joining } else { Role::Active });
        fleet.settle();
        let cut = take_cut(&mut fleet);
        assert!(fleet.nodes[3].node.backups.cuts.confirm(cut.id, u64::MAX / 2));
        fleet.publish();
        fleet.settle();
        !is_readable(&mut fleet, 3, partition, &cut)
    });
}

#[test]
fn a_run_has_a_write_that_one_replica_and_a_fallback_have_acknowledged() {
    assert_caught(bugs::CUT_IGNORES_HINTS, || {
        let mut fleet = Fleet::new(5, 1);
        let view = fleet.nodes[0].node.view.get();
        let replicas: Vec<usize> = view.routes.owners(0).iter().map(|node| node.raw() as usize - 1).collect();
        replicas[1..].iter().for_each(|node| fleet.cut_off(*node));
        fleet.publish();
        write(&mut fleet, replicas[0], "SET {06S} sloppy");
        fleet.cut_off(replicas[0]);
        replicas[1..].iter().for_each(|node| fleet.reconnect(*node));
        let mut backups = Backups::new();
        let run = backups.store_run(&mut fleet, replicas[1], &mut |_| {}).unwrap();
        assert!(run.cut_ms().is_some());
        backups.keys(run.manifest()).len() == 1
    });
}

#[test]
fn two_cuts_are_read_at_once_and_a_third_is_refused() {
    let mut fleet = Fleet::new(3, 1);
    let cuts = [take_cut(&mut fleet), take_cut(&mut fleet)];
    assert!(cuts.iter().all(|cut| is_readable(&mut fleet, 1, 0, cut)));
    assert!(ask(&mut fleet, 1, "DYN.BACKUP CUT").describe().starts_with("NOCUT two other"));
    write(&mut fleet, 0, &format!("DYN.BACKUP CUT {} END 0", cuts[0].id));
    assert!(!is_readable(&mut fleet, 1, 0, &cuts[0]));
    let third = take_cut(&mut fleet);
    assert!(is_readable(&mut fleet, 1, 0, &third) && is_readable(&mut fleet, 1, 0, &cuts[1]));
}

#[test]
fn a_backlog_of_hints_for_a_member_that_is_down_keeps_no_other_out_of_the_cut() {
    let mut fleet = Fleet::new(4, 1);
    let down = fleet.nodes[0].node.view.get().routes.owners(0)[0].raw() as usize - 1;
    let leader = (down + 1) % 4;
    fleet.cut_off(down);
    fleet.publish();
    write(&mut fleet, leader, &format!("MSET {}", words(0..1100, |it| format!("{{06S}}{it} 1"))));
    let mut backups = Backups::new();
    let run = backups.store_run(&mut fleet, leader, &mut |_| {}).unwrap();
    assert!(run.cut_ms().is_some() && run.manifest().keys() == 1100);
}
