//! A value that cannot be decompressed is an error in every command that reads it. No command takes it for an absent key.

use annulus_engine::format::record::KEY_BYTES_MAX;
use annulus_object::value::compression;

use super::*;
use crate::commands::draft::{Change, Computed, NewValue};
use crate::node::slot;
use crate::shard::execution::engine_key::EngineKey;

/// Stores a compressed string that lacks its last byte.
fn store_truncated_frame(node: &mut Cluster, name: &str) {
    let mut stored = compression::compress(&[b'a'; 500]).unwrap();
    stored.pop();
    let change = Change::Set { value: NewValue::Copied(Computed::from_vec(stored)), expires_at_ms: 0 };
    let engine = node.cores[0].shard.engine();
    let key = engine.key(name.as_bytes(), slot::partition(slot::of_key(name.as_bytes()), 1024));
    assert!(EngineKey::new(engine, &key, START_MS).write(&change, &[]).is_ok());
    node.settle();
}

#[test]
fn every_reader_reports_a_damaged_frame() {
    let mut node = Cluster::new(1, 1 << 20);
    let client = node.connect(0);
    node.expect(client, "RPUSH ids 1; SET plain a", &[":1|", "+OK|"]);
    store_truncated_frame(&mut node, "value:1");
    for command in [
        "GET value:1",
        "GETRANGE value:1 0 1",
        "APPEND value:1 a",
        "INCR value:1",
        "BITCOUNT value:1",
        "BITOP OR result value:1 plain",
        "PFCOUNT value:1",
        "LCS value:1 plain",
        "SORT ids GET value:*",
        "SORT ids BY value:* ALPHA",
        "SORT ids GET value:* STORE result",
    ] {
        let reply = node.ask(client, command).concat();
        assert!(reply.starts_with("-ERR the value cannot be decompressed"), "{command}: {reply}");
    }
    node.expect(client, "EXISTS result; DEL value:1", &[":0|", ":1|"]);
}

#[test]
fn sort_has_no_value_for_a_key_of_another_type_or_an_overlong_name() {
    let mut node = Cluster::new(1, 1 << 20);
    let client = node.connect(0);
    node.expect(client, "RPUSH ids 1; SADD set:1 a", &[":1|", ":1|"]);
    node.expect(client, "SORT ids GET set:* GET set:*->field", &["*2|$-1|$-1|"]);
    node.expect(client, &format!("SORT ids GET {}*", "k".repeat(KEY_BYTES_MAX)), &["*1|$-1|"]);
}
