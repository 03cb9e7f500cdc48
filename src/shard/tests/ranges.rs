//! DYN.RANGE, and SCAN and KEYS with an ordered index: on two cores, and beside an older member.

use super::nodes::Fleet;
use super::two_cores::{filled, scan};
use super::{Cluster, bulk};
use crate::node::telemetry::metrics::Metric;

fn array<T: AsRef<str>>(keys: impl IntoIterator<Item = T>) -> String {
    let keys: Vec<String> = keys.into_iter().map(|key| bulk(key.as_ref())).collect();
    format!("*{}|{}", keys.len(), keys.concat())
}

fn disk_reads(cluster: &mut Cluster) -> u64 {
    cluster.cores.iter_mut().map(|core| core.shard.engine().statistics().counts.disk_reads).sum()
}

/// Repeats a range while its index is built.
fn once_built(mut ask: impl FnMut() -> String) -> String {
    let mut replies = (0..20).map(|_| ask());
    replies.find(|reply| !reply.contains("% built")).expect("the build ends")
}

#[test]
fn bounds_count_and_order_are_those_of_zrangebylex() {
    let mut cluster = Cluster::new(2, 1 << 20);
    let client = cluster.connect(0);
    cluster.ask(client, "MSET a 1 b 1 ba 1 c 1 d 1 e 1; SELECT 3; MSET b 1 x 1; SELECT 0");
    let first = cluster.ask(client, "DYN.RANGE - +").remove(0);
    assert!(first.starts_with("-NOINDEX the index of \"\" is ") && first.contains(" % built on node "), "{first}");
    for (arguments, keys) in [
        ("- +", "a b ba c d e"),
        ("[b [d", "b ba c d"),
        ("(b (d", "ba c"),
        ("[b [b", "b"),
        ("(b [b", ""),
        ("[d [b", ""),
        ("+ +", ""),
        ("- -", ""),
        ("[ (b", "a"),
        ("- + count 2", "a b"),
        ("- (e REV COUNT 3", "d c ba"),
        ("(c + COUNT 10000 rev", "e d"),
    ] {
        cluster.expect(client, &format!("DYN.RANGE {arguments}"), &[&array(keys.split_whitespace())]);
    }
    let replies = cluster.ask(client, "SET bb 1; DEL c; SET d 1 PX 1; DYN.RANGE (b (d; HELLO 3; DYN.RANGE (b +");
    assert_eq!(replies[3], array(["ba", "bb"]), "a pipeline sees its writes");
    cluster.expect(client, "DYN.RANGE (b +; SELECT 3", &[&array(["ba", "bb", "e"]), "+OK|"]);
    assert_eq!(once_built(|| cluster.ask(client, "DYN.RANGE - +").remove(0)), array(["b", "x"]));
    cluster.expect(client, "FLUSHALL; SET y 1; DYN.RANGE - +", &["+OK|", "+OK|", &array(["y"])]);
}

#[test]
fn bad_arguments_and_long_replies_are_refused() {
    let mut cluster = Cluster::new(2, 4 << 20);
    let client = cluster.connect(1);
    for (arguments, error) in [
        ("[a", "-ERR wrong number of arguments"),
        ("a [b", "-ERR min or max not valid"),
        ("+ b", "-ERR min or max not valid"),
        ("- + COUNT", "-ERR syntax error"),
        ("- + REV REV", "-ERR syntax error"),
        ("- + LIMIT 0 1", "-ERR syntax error"),
        ("- + COUNT 0", "-ERR COUNT is"),
        ("- + COUNT 10001", "-ERR COUNT is"),
        ("- + COUNT x", "-ERR COUNT is"),
    ] {
        let reply = cluster.ask(client, &format!("DYN.RANGE {arguments}")).remove(0);
        assert!(reply.starts_with(error), "{arguments}: {reply}");
    }
    cluster.expect(client, "DYN.RANGE - +", &["*0|"]);
    let pairs: String = (0..=10_000).map(|number| format!(" {number:05} v")).collect();
    cluster.expect(client, &format!("MSET{pairs}"), &["+OK|"]);
    assert!(cluster.ask(client, "DYN.RANGE - +")[0].starts_with("-ERR the range has more than 10000 keys"));
    assert!(cluster.ask(client, "DYN.RANGE (00000 +")[0].starts_with("*10000|$5|00001|"));
}

#[test]
fn a_range_within_one_hash_tag_asks_one_core() {
    let mut cluster = Cluster::new(2, 1 << 20);
    let client = cluster.connect(0);
    cluster.ask(client, "MSET {a}1 v {a}2 v {b}1 v {c}1 v {}1 v {}2 v {}3 v");
    assert_eq!(once_built(|| cluster.ask(client, "DYN.RANGE [{a} ({a}9").remove(0)), array(["{a}1", "{a}2"]));
    assert_eq!(cluster.node.metrics.sum(Metric::OrderedIndexes), 1);
    for (bounds, keys) in [("[{a}2 [{c}1", ["{a}2", "{b}1", "{c}1"]), ("[{}1 [{}9", ["{}1", "{}2", "{}3"])] {
        assert_eq!(once_built(|| cluster.ask(client, &format!("DYN.RANGE {bounds}")).remove(0)), array(keys));
    }
}

#[test]
fn the_third_prefix_scan_builds_an_index_and_later_ones_read_no_record() {
    let (mut cluster, client, mut names) = filled(64 << 10, 1500);
    names.retain(|name| name.starts_with("a:1") && name.ends_with('2'));
    for round in 0..3 {
        assert_eq!(cluster.node.metrics.sum(Metric::OrderedIndexes), 0, "{round}");
        assert_eq!(scan(&mut cluster, client, "MATCH a:1*2 COUNT 400"), names);
    }
    once_built(|| cluster.ask(client, "DYN.RANGE [a: [a:0").remove(0));
    let before = disk_reads(&mut cluster);
    assert!(before > 0);
    assert_eq!(scan(&mut cluster, client, "MATCH a:1*2"), names);
    let keys = cluster.ask(client, "KEYS a:1*2").remove(0);
    assert!(keys.starts_with(&format!("*{}|", names.len())) && names.iter().all(|name| keys.contains(&bulk(name))));
    assert_eq!(disk_reads(&mut cluster), before);
    // The index holds no types, so this scan reads the records.
    assert!(scan(&mut cluster, client, "MATCH a:1*2 TYPE string COUNT 9999") == names);
    let shown = cluster.ask(client, "DYN.ADMIN KEYSPACES").remove(0);
    let row = "$6|prefix|$2|a:|$2|db|:0|$5|index|$4|auto|$5|state|$5|ready|$13|built_percent|:100|$4|keys|:500|";
    assert!(shown.contains(row), "{shown}");
}

#[test]
fn a_partition_with_many_matches_is_walked_between_indexed_ones() {
    let (mut cluster, client, mut names) = filled(1 << 20, 90);
    names.retain(|name| name.starts_with("a:"));
    let tagged: Vec<String> = (0..1100).map(|number| format!("a:{{tag}}{number}")).collect();
    cluster.ask(client, &format!("MSET {} v", tagged.join(" v ")));
    names.extend(tagged);
    once_built(|| cluster.ask(client, "DYN.RANGE [a: [a:0").remove(0));
    assert_eq!(scan(&mut cluster, client, "MATCH a:* COUNT 200"), names);
}

#[test]
fn a_range_names_the_member_that_is_too_old_for_it() {
    let mut fleet = Fleet::new(4, 2);
    fleet.old = Some(2);
    fleet.publish();
    let at = (0, fleet.nodes[0].connect(0));
    assert!(fleet.ask(at, "DYN.RANGE [k: [k:99")[0].starts_with("-ERR DYN.RANGE needs a newer version on node"));
}
