//! `space` on data directories.

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::*;

#[test]
fn every_live_byte_counts_once_and_pages_count_for_their_key() {
    let transactions = [("transactions-1", "member"), ("transactions-1", "standalone")];
    for (name, path) in [("trees-1", "."), ("streams-1", "."), ("carts-1", ".")].into_iter().chain(transactions) {
        let directory = unpack(name);
        let [space, listing] =
            ["space", "ls"].map(|it| inspect_in(directory.path(), &[it, "--json", path]).expect(0).json());
        let sums = ["types", "other"].iter().flat_map(|table| space[table].as_object().unwrap());
        let bytes: u64 = sums.filter(|(kind, _)| *kind != "hints").map(|(_, sum)| sum["bytes"].as_u64().unwrap()).sum();
        assert_eq!(listing["totals"]["live_bytes"], bytes, "{name}");
        assert!(space["other"]["pages_without_a_key"].is_null() && space["types"]["unknown"].is_null(), "{space}");
        if name == "trees-1" {
            assert_eq!([&space["keys"], &space["largest"][0]["elements"]], [4, 290]);
        }
    }
}

#[test]
fn keys_and_prefixes_are_ranked_by_size() {
    let directory = TempDir::new().unwrap();
    found(directory.path());
    let of = |name: &[u8], bytes| record(name, 80, &Says::Value(&vec![b'v'; bytes]));
    let records = [
        of(b"a:x:{t}", 3000),
        of(b"a:y:{t}", 2000),
        of(b"b:{t}", 4000),
        of(&name_in(3, b"a:{t}"), 1000),
        of(b"{t}", 1),
        record(b"c:{t}", 80, &Says::Expires(&[0; 9000], START_MS)),
    ];
    let mut file = PartFile::new(partition_of(b"{t}"), 1);
    file.run(1, 0, None, &records);
    file.write(directory.path());
    let run =
        |flags: &str| inspect_in(directory.path(), &Vec::from_iter(["space", "."].into_iter().chain(flags.split(' '))));
    let column = |flags: &str, table: &str, field: &str| -> Value {
        run(flags).expect(0).json()[table].as_array().unwrap().iter().map(|row| row[field].clone()).collect()
    };
    assert_eq!(column("--json --top 2", "largest", "key"), json!(["b:{t}", "a:x:{t}"]));
    assert_eq!(column("--json --top 1", "prefixes", "bytes"), json!([records[0].len() + records[1].len()]));
    assert_eq!(column("--json", "prefixes", "prefix"), json!(["a:", "b:", "a:", ""]));
    assert_eq!(column("--json --depth 2", "prefixes", "prefix"), json!(["b:", "a:x:", "a:y:", "a:", ""]));
    assert_eq!(column("--json --delimiter /", "prefixes", "count"), json!([4, 1]));
    run("--top 9").expect(0).expect_text(&["5 keys", "\"a:\" in database 3", "expired"]);
    for wrong in ["--delimiter ::", "--top 0", "--run x"] {
        run(wrong).expect(1);
    }
}
