//! Commands that combine small and large keys: their results, their counted work, and concurrent writes.

use annulus_net::resp::Protocol;
use annulus_object::value::tree::{Missing, Tree, TreeId};
use annulus_object::value::{self, CollectionType, Element, work};

use super::*;
use crate::commands::call::{self, ReplyWriter, Stop};
use crate::commands::data::Version;
use crate::commands::draft::{Content, Metadata, Source, Unloaded, Value};
use crate::commands::paged::{OpenTree, Paging};
use crate::commands::several_keys::inputs::OtherKey;
use crate::commands::table;

/// Two cores with tiny pages, and a client of the first.
fn node() -> (Cluster, usize) {
    let mut node = Cluster::new(2, 0);
    let client = node.connect(0);
    node.expect(client, "CONFIG SET page-size 32", &["+OK|"]);
    (node, client)
}

/// The arguments of SADD or, with a score, of ZADD.
fn members(score: &str, numbers: std::ops::Range<usize>) -> String {
    numbers.map(|number| format!(" {score} m{number}")).collect()
}

#[test]
fn a_few_members_of_a_large_key_cost_a_few_pages() {
    let (mut node, client) = node();
    let (set, zset) = (key_of(1, 0), key_of(0, 0));
    node.ask(client, &format!("SADD {set} {}; ZADD {zset} {}", members("", 0..2000), members("2", 0..2000)));
    node.ask(client, &format!("SREM {set} m1999; ZREM {zset} m1999"));
    let cases = [
        ("SINTER small SET", "*1|$2|m7|"),
        ("SINTER SET small", "*1|$2|m7|"),
        ("SINTER SET absent", "*0|"),
        ("SINTER absent SET", "*0|"),
        ("SINTERCARD 3 SET small SET", ":1|"),
        ("SINTERSTORE new SET small", ":1|"),
        ("SINTERSTORE small small SET", ":1|"),
        ("SDIFF small SET", "*1|$1|x|"),
        ("SDIFFSTORE small small SET", ":1|"),
        ("ZINTER 3 SORTED SET small WITHSCORES", "*2|$2|m7|$1|4|"),
        ("ZINTERCARD 2 small SORTED", ":1|"),
        ("ZINTERSTORE new 3 SORTED small SET", ":1|"),
        ("ZDIFF 3 small SORTED SET", "*1|$1|x|"),
        ("ZDIFFSTORE new 2 small SORTED", ":1|"),
        ("ZRANGESTORE new SORTED 2 2 BYSCORE REV LIMIT 1 1; ZRANGE new 0 -1", ":1|*1|$4|m998|"),
        ("SINTER small SORTED", "-WRONGTYPE Operation against a key holding the wrong kind of value|"),
        ("ZRANGESTORE new SET 0 1 WITHSCORES", "-ERR syntax error|"),
        ("SINTERSTORE SET SET small", ":1|"),
        ("ZRANGESTORE SORTED SORTED 0 2", ":3|"),
    ];
    for (index, (command, expected)) in cases.into_iter().enumerate() {
        // Another page size unloads all pages.
        node.ask(client, &format!("CONFIG SET page-size {}; SADD small m7 x", 33 + index));
        let before = (work::visited_pages(), work::copied_bytes());
        let said = node.ask(client, &command.replace("SET", &set).replace("SORTED", &zset));
        let (pages, bytes) = (work::visited_pages() - before.0, work::copied_bytes() - before.1);
        assert_eq!(said.concat(), expected, "{command}");
        assert!(pages < 400 && bytes < 4000, "{command}: {pages} pages, {bytes} bytes");
    }
}

#[test]
fn scores_are_summed_from_the_smallest_key_to_the_largest() {
    let (mut node, client) = node();
    let (middle, large) = (members("-1e16", 0..100), members("1", 0..300));
    node.ask(client, &format!("ZADD small 1e16 m1 0 x; ZADD middle {middle}; ZADD large {large}"));
    for keys in ["small large middle", "large middle small", "middle large small"] {
        node.expect(client, &format!("ZINTER 3 {keys} WITHSCORES"), &["*2|$2|m1|$1|1|"]);
    }
}

#[test]
fn large_keys_of_any_ratio_are_combined() {
    let (mut node, client) = node();
    let sets = [("a", 0..100), ("b", 60..210), ("c", 90..600)];
    for (key, numbers) in sets.clone() {
        node.ask(client, &format!("SADD {key} {}", members("", numbers)));
    }
    for choice in 0..27 {
        let [(x, first), (y, second), (z, third)] = [1, 3, 9].map(|digit| &sets[choice / digit % 3]);
        let count =
            |is_in| first.clone().filter(|it| second.contains(it) == is_in && third.contains(it) == is_in).count();
        let commands = format!("SINTERCARD 3 {x} {y} {z}; SDIFFSTORE new {x} {y} {z}; SDIFF {x} {y} {z}");
        let expected = format!(":{}|:{1}|*{1}|", count(true), count(false));
        assert!(node.ask(client, &commands).concat().starts_with(&expected), "{commands}");
    }
}

#[test]
fn a_destination_keeps_the_members_that_it_gains_between_the_reads() {
    for additions in [1, 3, 5, 8, 40] {
        let (mut node, client) = node();
        let (writer, small, large) = (node.connect(0), key_of(0, 0), key_of(1, 0));
        node.ask(client, &format!("SADD {small} x; SADD {large} {}", members("", 0..200)));
        node.say(client, &format!("SINTERSTORE {small} {small} {large}"));
        for number in 0..additions {
            node.say(writer, &format!("SADD {small} m{number}"));
            node.turns(0, 4);
            node.turns(1, 4);
        }
        assert!(additions < 40 || node.replies(client).len() == 1, "steady additions do not starve the command");
        node.settle();
        assert_eq!(node.ask(writer, &format!("SCARD {small}")).pop(), Some(format!(":{additions}|")));
    }
}

/// A set of numbers whose pages are loaded from its redo log, on demand.
struct PagedSet(OpenTree);

impl PagedSet {
    fn of(numbers: std::ops::Range<u32>) -> Self {
        let (labels, paging) = (numbers.map(u32::to_le_bytes).collect::<Vec<_>>(), Paging::new(64));
        let packed = value::pack(CollectionType::Set, labels.iter().map(|label| Element::bare(label)));
        let mut tree =
            Tree::from_packed(TreeId(1), value::collection_of(&packed).unwrap(), paging.sizes(CollectionType::Set));
        tree.commit(0);
        Self(OpenTree::new(Tree::open(&tree.encode_root(), |of_type| paging.sizes(of_type)).unwrap(), paging, 0))
    }
}

impl Source for PagedSet {
    fn value(&mut self) -> Result<Option<Value<'_>>, Stop> {
        Err(Stop::NotLoaded)
    }

    fn metadata(&mut self) -> Result<Option<Metadata>, Stop> {
        Err(Stop::NotLoaded)
    }

    fn version(&mut self) -> Result<Version, Stop> {
        Err(Stop::NotLoaded)
    }

    fn content(&mut self) -> Result<Option<Content<'_>>, Stop> {
        Ok(Some(Content::Tree(&self.0.tree)))
    }

    fn tree(&mut self) -> Option<&mut OpenTree> {
        Some(&mut self.0)
    }

    fn load_pages(&mut self, Missing(pages): Missing) {
        pages.into_iter().for_each(|id| self.0.tree.supply(id, None).unwrap());
    }
}

#[test]
fn a_handler_loads_the_pages_of_each_key_from_that_key() {
    let (mut node, mut out) = (Cluster::new(1, 0), Vec::new());
    let (a, b) = (&mut PagedSet::of(0..1000), &mut PagedSet::of(980..1050));
    let others = &mut [OtherKey::new(b"a", a, 0), OtherKey::new(b"b", b, 0)];
    let args: [&[u8]; 4] = [b"sinterstore", b"new", b"a", b"b"];
    let scope = node.cores[0].shard.core.scope(Some(b"new"));
    let reply = ReplyWriter { out: &mut out, protocol: Protocol::Resp2 };
    let change = call::run_on_keys(table::lookup(args[0]).unwrap(), &args, &mut Unloaded, others, scope, reply);
    assert_eq!((change.unwrap().collection().unwrap().len(), &out[..]), (20, &b":20\r\n"[..]));
}
