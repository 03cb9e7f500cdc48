//! The plan of an upgrade, and the check of messages against a version.

use std::collections::BTreeSet;

use annulus::peers::Channel;
use annulus_cluster::data_plane::message::{Header, Message, WriteOutcome};
use annulus_object::{Actor, Clock, Context, Dot, Object, Sibling, value};

use super::{NEWEST, RELEASED, RollingUpgrade, VersionChoice, wire};
use crate::{Options, Summary, run_with};

fn dot() -> Dot {
    Dot::new(Clock::ZERO.next(), Actor::new(1, 1))
}

/// The released versions that may be sent a message.
fn receivers(message: Message<'_>) -> Vec<u32> {
    let mut bytes = Vec::new();
    message.encode(&Header::default(), &mut bytes);
    RELEASED.into_iter().filter(|version| wire::check(0, 1, *version, Channel::Data, &bytes).is_ok()).collect()
}

fn receivers_of_record(value: &[u8], ends_at_ms: u64) -> Vec<u32> {
    let sibling = Sibling { dot: dot(), expires_at_ms: 5, value: Some(value.to_vec()), value_dot: None, ends_at_ms };
    let mut object = Vec::new();
    Object::single(sibling, Context::default()).encode(&mut object);
    receivers(Message::Repair { hash: 1, key: b"k", object: &object })
}

#[test]
fn a_message_or_record_of_a_later_version_is_a_violation() {
    assert_eq!(receivers(Message::WriteReply(WriteOutcome::Stored { is_durable: true })), RELEASED);
    assert_eq!(receivers(Message::Release { hash: 1 }), RELEASED[1..]);
    let conflict = WriteOutcome::StoredBeside { is_durable: true, newest: dot() };
    assert_eq!(receivers(Message::WriteReply(conflict)), RELEASED[2..]);
    assert_eq!(receivers_of_record(b"v", 0), RELEASED);
    assert_eq!(receivers_of_record(b"v", 5), RELEASED[1..]);
    let typed = value::escaped(b"\xFE\x61\xD3\x9A\x07\xC4\x5E\xB2 begins with the marker").unwrap();
    assert_eq!(receivers_of_record(&typed, 0), RELEASED[2..]);
}

#[test]
fn nodes_start_on_every_release_and_end_on_the_newest_version() {
    let mut versions = BTreeSet::new();
    for seed in 1..=30 {
        let mut upgrade = RollingUpgrade::draw(seed, 3, 1);
        versions.extend((0..3).map(|node| upgrade.version(node)));
        assert!(!upgrade.all_speak(NEWEST));
        while let Some(node) = upgrade.next_node() {
            assert!(!upgrade.on_start(node), "a restart alone upgrades nothing");
            upgrade.install(node);
            assert!(upgrade.version(node) < NEWEST && upgrade.on_start(node));
        }
        assert!(upgrade.all_speak(NEWEST));
    }
    assert_eq!(versions, RELEASED.into());
}

#[test]
#[ignore = "slow"]
fn only_mixed_runs_count_for_the_gates_of_upgrades() {
    for options in [Options::default(), Options::whole_nodes()] {
        let gates = |versions| {
            let mut summary = Summary { runs: 100, ..Summary::default() };
            summary.add(&run_with(1, &options, versions));
            summary.gates(&options)
        };
        let missing = Err("no runs with mixed versions".to_owned());
        assert_eq!(gates(VersionChoice::Newest), missing);
        assert_ne!(gates(VersionChoice::Mixed), missing);
    }
}
