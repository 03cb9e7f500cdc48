//! Typed values in `get`, `dump` and `verify`.

use std::path::Path;

use crate::support::*;
use annulus_object::value::or_map::OrMap;
use annulus_object::value::stream::{self, Entry, Group, Record, StreamId};
use annulus_object::value::tree::{PageSizes, Tree, TreeId};
use annulus_object::value::{self, Collection, CollectionType, Element, Receipt, Receipts};
use serde_json::{Value, json};
use tempfile::TempDir;

/// A string that begins with the marker of typed values.
const MARKED: &[u8] = b"\xfe\x61\xd3\x9a\x07\xc4\x5e\xb2\x03\x00text";

fn packed(of_type: CollectionType, elements: &[(&str, &[u8])]) -> Vec<u8> {
    value::pack(of_type, elements.iter().map(|(label, value)| Element { label: label.as_bytes(), value }))
}

fn hash() -> Vec<u8> {
    packed(CollectionType::Hash, &[("name", b"ann"), ("age", b"7")])
}

fn emptied_list() -> Vec<u8> {
    let (mut stored, mut receipts) = (packed(CollectionType::List, &[]), Receipts::of(None, at(1)));
    receipts.add(Receipt { node: NODE, token: 7, base: at(2) });
    receipts.append_to(&mut stored);
    stored
}

/// A deferred write that adds both fields of [`hash`].
fn deferred() -> Vec<u8> {
    let (old, new) = (OrMap::of(Collection::empty(CollectionType::Hash)), hash());
    old.changes_to(value::collection_of(&new).unwrap(), &[], 1).encode()
}

/// A record of every type. The keys begin with `tag`, a hash tag, so they share a partition.
fn records(tag: &str) -> Vec<Vec<u8>> {
    let set = packed(CollectionType::Set, &[("red", b""), ("green", b"")]);
    let list = packed(CollectionType::List, &[("a", b""), ("b", b""), ("a", b"")]);
    let scores = [("low", &(-1.5f64).to_le_bytes()[..]), ("high", &f64::INFINITY.to_le_bytes()[..])];
    let of = |name: &str, says: Says<'_>| record(format!("{tag}{name}").as_bytes(), 80, &says);
    vec![
        of("hash", Says::Value(&hash())),
        of("set", Says::Value(&set)),
        of("list", Says::Value(&list)),
        of("zset", Says::Value(&packed(CollectionType::SortedSet, &scores))),
        of("expiring", Says::Expires(&set, FAR_MS)),
        of("marked", Says::Value(&value::escaped(MARKED).unwrap())),
        of("emptied", Says::Value(&emptied_list())),
    ]
}

/// A directory with some records in a partition file, and others in the log.
fn write(root: &Path, in_file: &[Vec<u8>], in_log: &[Vec<u8>]) {
    found(root);
    let mut file = PartFile::new(partition_of(b"{file}"), 1);
    file.run(1, 0, None, in_file);
    file.write(root);
    for core in 0..CORES {
        let mut log = LogFile::new(core, 0, 1);
        if core == core_of(partition_of(b"{log}")) {
            log.frame(in_log);
        }
        log.write(root, 1);
    }
}

/// The directory that is kept as the fixture `format-7`.
pub(crate) fn every_type(root: &Path) {
    write(root, &records("{file}"), &records("{log}"));
}

#[test]
fn collections_are_shown_by_their_elements() {
    let directory = TempDir::new().unwrap();
    every_type(directory.path());
    let path = text(directory.path());
    let cases = [
        (
            "hash",
            0,
            "  hash, 2 elements\n    \"name\" = \"ann\"\n    \"age\" = \"7\"\n",
            json!([["name", "ann"], ["age", "7"]]),
        ),
        ("set", 0, "  set, 2 elements\n    \"red\"\n    \"green\"\n", json!(["red", "green"])),
        ("list", 0, "  list, 3 elements\n", json!(["a", "b", "a"])),
        ("zset", 0, "  zset, 2 elements\n    \"low\" score -1.5\n", json!([["low", "-1.5"], ["high", "inf"]])),
        ("emptied", 1, "  list, empty: kept for its receipts", json!([])),
        ("marked", 0, "  value \"\\xfea\\xd3\\x9a\\x07\\xc4^\\xb2\\x03\\x00text\"\n", Value::Null),
    ];
    for (name, code, shown, elements) in cases {
        for key in ["{file}", "{log}"].map(|tag| format!("{tag}{name}")) {
            inspect(&["get", path, &key]).expect(code).expect_text(&[shown]);
            inspect(&["dump", "--key", &key, path]).expect(0).expect_text(&[shown]);
            assert_eq!(inspect(&["get", "--json", path, &key]).json()["value_typed"]["elements"], elements);
        }
    }
}

#[test]
fn a_stream_is_shown_by_its_records() {
    let (directory, mut entry) = (TempDir::new().unwrap(), Vec::new());
    Entry::encode(StreamId::new(5, 1), &["item", "tea"], &mut entry);
    let group = Record::Group(Group::new(b"g", StreamId::ZERO, None));
    let stored = stream::pack([Record::decode(Element::bare(&entry)).unwrap(), group]);
    let [in_file, in_log] = ["{file}s", "{log}s"].map(|key| record(key.as_bytes(), 80, &Says::Value(&stored)));
    write(directory.path(), &[in_file], &[in_log]);
    let path = text(directory.path());
    inspect(&["verify", path]).expect(0);
    inspect(&["get", path, "{file}s"]).expect(0).expect_text(&["stream, 3 elements", "5-1 \"item\" \"tea\""]);
    let records = json!(["group g at 0-0", "5-1 item tea", "last id 5-1 (1 added)"]);
    assert_eq!(inspect(&["get", "--json", path, "{log}s"]).json()["value_typed"]["elements"], records);
}

#[test]
fn a_deferred_write_is_named_and_dump_shortens_a_long_collection() {
    let directory = TempDir::new().unwrap();
    let cart = record(b"{file}cart", 80, &Says::Siblings(&[&hash(), &deferred()]));
    let long = record(b"{log}long", 80, &Says::Value(&packed(CollectionType::List, &[("0123456789", &b""[..]); 20])));
    write(directory.path(), &[cart], &[long]);
    let path = text(directory.path());
    inspect(&["verify", path]).expect(0);
    inspect(&["dump", path]).expect(0).expect_text(&["hash, deferred write: adds 2 and removes 0", "… and 12 more"]);
    assert_eq!(inspect(&["get", path, "{log}long"]).text.matches("\"0123456789\"").count(), 20);
    let cart = inspect(&["get", "--json", path, "{file}cart"]).expect(0).json();
    let expected = json!({ "type": "hash", "deferred": { "added": 2, "removed": 0 } });
    assert!(cart["siblings"].as_array().unwrap().iter().any(|sibling| sibling["value_typed"] == expected), "{cart}");
}

#[test]
fn verify_reports_a_typed_value_that_does_not_parse() {
    let with_byte = |mut stored: Vec<u8>, at: usize| {
        stored[at] = 0x70;
        stored
    };
    let zset = packed(CollectionType::SortedSet, &[("a", &[0; 8]), ("b", &[0; 8])]);
    // Cut off twice; an unknown type; the first element ends outside the value, twice.
    let cut_off = [hash()[..20].to_vec(), deferred()[..30].to_vec()];
    for stored in cut_off.into_iter().chain([with_byte(hash(), 8), with_byte(hash(), 16), with_byte(zset, 16)]) {
        let directory = TempDir::new().unwrap();
        let in_file = record(b"{file}bad", 80, &Says::Siblings(&[b"sound", &stored]));
        write(directory.path(), &[in_file], &[record(b"{log}bad", 80, &Says::Value(&stored))]);
        let path = text(directory.path());
        let findings = ["\"{file}bad\" does not parse", "\"{log}bad\" does not parse", "2 damaged"];
        inspect(&["verify", path]).expect(2).expect_text(&findings);
        inspect(&["dump", path]).expect_text(&["typed value that does not parse"]);
    }
}

#[test]
fn field_expiries_are_verified_and_shown() {
    let fixture = unpack("field-expiry-1");
    inspect(&["verify", text(fixture.path())]).expect(0).expect_text(&["large collections checked: 1"]);
    inspect(&["dump", text(fixture.path())])
        .expect_text(&["\"1\" = \"v\", expires 2100-", "the key itself expires 2128-"]);
}

#[test]
fn verify_checks_that_a_tree_has_its_pages() {
    let fixture = unpack("trees-1");
    inspect(&["verify", text(fixture.path())]).expect(0).expect_text(&["large collections checked: 4"]);
    // A root whose log was trimmed, although no page was stored.
    let list = packed(CollectionType::List, &[("0123456789", &b""[..]); 100]);
    let sizes = PageSizes::of(CollectionType::List, 8);
    let mut tree = Tree::from_packed(TreeId(7), value::collection_of(&list).unwrap(), sizes);
    tree.commit(1);
    tree.trim_log(tree.root_id().version);
    let directory = TempDir::new().unwrap();
    write(
        directory.path(),
        &[record(b"{file}torn", 80, &Says::Value(&tree.encode_root()))],
        &[record(b"{log}a", 80, &Says::Value(b"1"))],
    );
    inspect(&["verify", text(directory.path())])
        .expect(2)
        .expect_text(&["the list \"{file}torn\" lacks page", "1 damaged"]);
    let cut_off =
        inspect(&["get", "--json", text(directory.path()), "{file}torn"]).expect(1).expect_error(&["cut off"]);
    assert_eq!(cut_off.json()["trees"][0]["count"], 100);
    inspect(&["dump", "--elements", text(directory.path())]).expect(1).expect_error(&["cut off"]);
}

fn tree_elements(directory: &TempDir, key: &str) -> Vec<Value> {
    let run = |arguments: &[&str]| inspect_in(directory.path(), arguments).expect(0);
    let record = run(&["get", "--json", ".", key]).json();
    assert_eq!(run(&["dump", "--json", "--elements", "--key", key, "."]).json(), record);
    let elements = record["trees"][0]["elements"].as_array().unwrap().clone();
    assert_eq!(run(&["get", ".", key]).text.matches("\n    ").count(), elements.len());
    elements
}

#[test]
#[ignore = "slow"]
fn large_collections_are_shown_by_their_elements_also_without_node_meta() {
    let directory = unpack("trees-1");
    let read = || ["list", "set", "hash", "zset"].map(|key| tree_elements(&directory, key));
    let collections = read();
    for elements in &collections {
        assert_eq!((elements.len(), std::collections::HashSet::<&Value>::from_iter(elements).len()), (290, 290));
    }
    std::fs::remove_file(directory.path().join("node.meta")).unwrap();
    assert_eq!(read(), collections);
}

#[test]
fn long_redo_logs_are_verified_and_replayed() {
    let directory = unpack("redo-log-1");
    inspect(&["verify", text(directory.path())]).expect(0).expect_text(&["large collections checked: 3"]);
    for key in ["set", "hash", "zset"] {
        assert_eq!(tree_elements(&directory, key).len(), 290);
        inspect(&["get", text(directory.path()), key]).expect(0).expect_text(&[" segments"]);
    }
    inspect(&["dump", text(directory.path())]).expect(0).expect_text(&["redo log segment: "]);
}

#[test]
fn a_large_stream_and_a_large_hash_with_expiries_are_shown() {
    let stream = tree_elements(&unpack("streams-1"), "paged");
    let entries = (2..=300).map(|ms| json!(format!("{ms}-1 n {ms}")));
    assert!(stream.ends_with(&Vec::from_iter(entries.chain([json!("last id 300-1 (300 added)")]))));
    assert!(stream.contains(&json!("3-1 owned by bob of g")));
    let hash = tree_elements(&unpack("field-expiry-1"), "paged");
    assert!(hash.contains(&json!(["1", "v", FAR_MS])) && hash.contains(&json!(["2", "v"])));
}

#[test]
fn raw_refuses_a_root_and_an_intent() {
    for (archive, below, key) in [("trees-1", ".", "list"), ("transactions-1", "member", "old")] {
        let answer = inspect_in(unpack(archive).path(), &["get", "--raw", below, key]).expect(1);
        assert_eq!(answer.expect_error(&["leave --raw out"]).text, "");
    }
}
