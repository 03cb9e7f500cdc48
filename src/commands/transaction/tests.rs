//! The workspace on a store in memory. `tests/commands` and `tests/matrix` compare the replies with Redis.

mod store;

use std::time::Duration;

use annulus_base::random::SplitMix64;
use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::users::UserTable;
use annulus_object::mutation::{self, Mutation};
use annulus_object::{Fullness, value};

use super::*;
use crate::commands::acl::{cache::UserCache, change};
use crate::commands::draft::Source;
use crate::commands::growth::GrowthLimit;
use crate::node::files::users_file::StoredUsers;
use crate::node::shared::users::{SharedUsers, UserAction, UserChange, UserId};
use store::{Store, show, transaction};

/// Checks a property, and that a deliberate bug breaks it.
#[track_caller]
fn holds_without(bug: Mutation, holds: impl Fn() -> bool) {
    assert!(holds());
    if mutation::COMPILED_IN {
        let _switched = mutation::switch(Some(bug));
        assert!(!holds(), "{bug:?} is not caught");
    }
}

#[test]
fn forms() {
    for (commands, expected) in [
        ("GET a; DEL a; RENAME a a; SINTER a a; EVAL x 2 a a; EVAL x 9 a; SORT a BY nosort GET #", Form::OneKey),
        ("MGET a b; MSETNX a 1 b 2; SINTER a b; BLPOP a b 0; SORT a STORE b", Form::PerKey),
        ("RENAME a b; COPY a a; MOVE a 1; LCS a a; EVAL x 2 a b; SORT a BY w*; SORT_RO a GET x", Form::AtomicOnly),
    ] {
        for Statement { row, args, .. } in transaction(commands).statements {
            assert_eq!(form(row, &args.arguments()), expected, "{}", row.name);
        }
    }
    const fn is_send<T: Send>() {}
    is_send::<Workspace>();
}

#[test]
fn one_pass_finds_the_keys_of_all_transactions() {
    let mut store = Store::new(1024);
    let add = || transaction("lua local id = r('incr', 'id') r('hset', 'job' .. id, 'f', 1) return id");
    assert_eq!(store.run([add(), add(), add()]), [":1|", ":2|", ":3|"]);
    assert_eq!(store.supplied.iter().map(|needs| needs.keys.len()).collect::<Vec<_>>(), [4]);
}

#[test]
fn a_wrong_guess_repeats_the_pass() {
    let run = || {
        let mut store = Store::new(1024);
        store.ask("SET a 5");
        store.ask("lua r('publish', 'news', 'x') return r('incr', 'a')") == ":6|!"
    };
    holds_without(Mutation::GuessNotChecked, run);
    holds_without(Mutation::PublishFromDiscardedPass, run);
}

#[test]
fn a_guess_neither_hangs_a_script_nor_hides_a_default_expiry() {
    let mut store = Store::new(1024);
    store.ask("SET a 5");
    assert_eq!(store.ask("lua while not r('get', 'a') do end return 1"), ":1|");
    store.default_ttl_ms = 7000;
    assert_eq!(store.ask("lua r('set', 'new', 1) return r('ttl', 'new')"), ":7|");
}

#[test]
fn a_forbidden_key_is_neither_guessed_nor_locked() {
    let action = UserAction::Import("user u on >secret +@all ~mine".into());
    let import = UserChange { token: 0, action, default_password: None, allows_nopass: false };
    let mut table = UserTable::default();
    let (edits, _) = change::edits(&import, &table).unwrap();
    table.merge(&table.prepare(&edits, NodeId::new(1), 1).unwrap());
    let users = Arc::new(SharedUsers::default());
    users.publish(StoredUsers { table, is_incomplete: false });
    let is_denied = |text| {
        let (mut store, mut transaction) = (Store::new(1024), transaction(text));
        store.ask("RPUSH mine 1");
        store.scripts.users = UserCache::new(Arc::clone(&users));
        transaction.asker.user = UserId::of(b"u");
        store.run([transaction])[0].contains("ACL") && store.supplied.is_empty()
    };
    holds_without(Mutation::GuessBeforePermission, || is_denied("lua return r('get', 'other')"));
    assert!(is_denied("SORT mine GET other*") && is_denied("lua return r('sort', 'mine', 'by', 'other*')"));
    assert!(is_denied("lua r('rename', 'mine', 'other')") && is_denied("lua r('publish', 'news', 'x')"));
}

#[test]
fn a_failed_script_changes_nothing_but_its_reads_are_validated() {
    let mut store = Store::new(1024);
    let text = "SET a 1; lua r('incr', 'a') r('incr', 'b') r('publish', 'news', 'x') error('no'); MGET a";
    let mut workspace = store.begin(&[transaction(text).into()]);
    workspace.insert(b"b", Ok(store.lock(b"b")));
    workspace.insert(b"c", Ok(store.lock(b"c")));
    assert!(store.pass(&mut workspace).is_none());
    let (endings, keys) = workspace.finish();
    assert!(show(&endings[0]).ends_with("*1|$1|1|"));
    assert_eq!(keys.iter().map(|key| key.usage).collect::<Vec<_>>(), [KeyUse::Written, KeyUse::Read, KeyUse::Unused]);
}

#[test]
fn an_unreachable_key_fails_only_its_transactions() {
    let mut store = Store::new(1024);
    let texts = ["INCR a", "INCR a; lua redis.pcall('get', 'far')", "INCR a"];
    let mut workspace = store.begin(&texts.map(|text| transaction(text).into()));
    assert_eq!(store.pass(&mut workspace).unwrap().keys, [b"far"]);
    workspace.insert(b"far", Err(Refusal { kind: RefusalKind::NoQuorum, reply: "-NOQUORUM".into() }));
    assert!(store.pass(&mut workspace).is_none());
    assert_eq!(workspace.finish().0.iter().map(show).collect::<Vec<_>>(), [":1|", "-NOQUORUM", ":2|"]);
}

#[test]
fn watch_sees_stored_changes_and_those_of_its_batch() {
    let mut store = Store::new(1024);
    let watched = vec![(b"a".to_vec(), store.lock(b"a").source.version().unwrap())];
    let watching = || Transaction { watched: watched.clone(), ..transaction("INCR b") };
    let batch = [transaction("DEL a"), watching(), transaction("SET a 1; DEL a"), watching()];
    assert_eq!(store.run(batch), [":0|", ":1|", "+OK|:1|", "WatchFailed"]);
    assert_eq!(store.run([watching()]), ["WatchFailed"]);
}

#[test]
fn listings_show_the_changes_of_the_batch() {
    let mut store = Store::new(1024);
    store.ask("MSET k1 1 k2 2 other 3");
    let texts = ["RENAME k1 k3", "lua return r('keys', 'k*')", "DEL k2; lua return r('scan', 0, 'match', 'k*')"];
    assert_eq!(store.run(texts.map(transaction))[1..], ["*2|$2|k2|$2|k3|", ":1|*2|$1|0|*1|$2|k3|"]);
    assert_eq!(store.ask("lua local n = 0 for i = 99, 1, -1 do n = n + #r('keys', 'k' .. i) end return n"), ":1|");
    assert!(store.supplied.len() < 12);
}

/// A script that walks all keys with SCAN, and runs `body` on each page of `keys`.
fn scan_loop(options: &str, body: &str) -> String {
    format!(
        "local cursor, seen, largest = '0', 0, 0 repeat local page = r('scan', cursor, {options}) \
         cursor = page[1] local keys = page[2] seen = seen + #keys largest = math.max(largest, #keys) {body} \
         until cursor == '0' return {{seen, largest}}"
    )
}

#[test]
fn scan_has_pages_and_needs_few_lookups() {
    let mut store = Store::new(1024);
    store.ask("lua for i = 1, 3000 do r('set', 'k' .. i, i) end r('hset', 'h', 'f', 1)");
    assert_eq!(store.ask(&format!("lua {}", scan_loop("'count', 10", ""))), "*2|:3001|:10|");
    assert!(store.supplied.len() <= 4, "{:?}", store.supplied);
    assert_eq!(store.ask(&format!("lua {}", scan_loop("'type', 'hash'", ""))), "*2|:1|:1|");
    let delete = scan_loop("'match', 'k*', 'count', 100", "if #keys > 0 then r('del', unpack(keys)) end");
    assert_eq!(store.ask(&format!("lua {delete}")), "*2|:3000|:100|");
    let create = format!("lua for i = 1, 500 do r('sadd', 'n' .. i, i) end {}", scan_loop("'type', 'set'", ""));
    assert_eq!(store.ask(&create), "*2|:500|:10|", "the script's own keys come in pages too");
    assert!(store.ask("lua return r('scan', '18446744073709551615')").starts_with("-ERR invalid cursor"));
}

#[test]
fn dbsize_and_randomkey_follow_the_script() {
    let mut store = Store::new(1024);
    assert_eq!(store.ask("lua return {r('dbsize'), r('randomkey')}"), "*2|:0|$-1|");
    store.ask("lua for i = 1, 200 do r('set', 'k' .. i, i) end");
    let sizes = "lua r('del', 'k1', 'k2', 'absent') r('set', 'k3', 0) r('set', 'new', 0) return r('dbsize')";
    assert_eq!(store.ask(sizes), ":199|");
    let distinct = "lua local seen, n = {}, 0 for i = 1, 50 do local key = r('randomkey') \
                    if not seen[key] then seen[key] = true n = n + 1 end end return n > 20";
    assert_eq!(store.ask(distinct), ":1|");
    let drain = "lua local n = 0 while true do local key = r('randomkey') \
                 if not key then return {n, r('dbsize')} end r('del', key) n = n + 1 end";
    assert_eq!(store.ask(drain), "*2|:199|:0|");
}

#[test]
fn a_full_node_refuses_growth_but_serves_moves() {
    let mut store = Store::new(1024);
    store.ask("RPUSH jobs a b c");
    store.growth_limit = Some(GrowthLimit {
        fullness: Fullness::Disk,
        is_new_key: false,
        are_values_in_memory: false,
        merges: false,
        packed_bytes_max: 16 << 10,
    });
    let texts = ["LPOP jobs; lua r('set', 'new', 1)", "COPY jobs new", "LMOVE jobs active LEFT LEFT", "LPOP jobs"];
    let replies = store.run(texts.map(transaction));
    assert!(replies[0].starts_with('-') && replies[0] == replies[1], "{replies:?}");
    assert_eq!(replies[2..], ["$1|a|", "$1|b|"]);
    for text in
        ["HSET t f v; RENAME t new", "SET t v; MOVE t 1", "RPUSH t v; RPOPLPUSH t new", "SADD t v; SMOVE t new v"]
    {
        assert_eq!(store.run([transaction(text)]), replies[..1], "{text}");
    }
}

#[test]
fn a_moved_collection_leaves_a_record_for_its_receipts() {
    for text in ["RENAME a b", "MOVE a 1", "LMOVE a b LEFT LEFT"] {
        let mut store = Store::new(1024);
        store.ask("RPUSH a x");
        store.ask(text);
        assert!(store.records[&b"a"[..]].value.as_deref().is_some_and(value::is_hidden), "{text}");
    }
}

#[test]
fn a_transaction_past_a_limit_changes_nothing() {
    let mut store = Store::new(1024);
    let touch = |keys| format!("lua for i = 1, {keys} do r('set', i, 1) end");
    store.memory_bytes = 4 << 20;
    assert!(store.ask(&touch(1400)).contains("the keys of the transaction do not fit into memory-limit"));
    assert_eq!(store.ask("EXISTS 1"), ":0|");
    assert_eq!(store.ask(&(touch(1300) + "; EXISTS named")), "$-1|:0|");

    let large = "SETRANGE a 11000000 x; COPY a b; COPY a c";
    assert!(store.ask(large).contains("the changes of the transaction do not fit into memory-limit"));
    store.memory_bytes = 192 << 20;
    assert_eq!(store.ask(large), ":11000001|:1|:1|");
    store.batches = 0;
    store.run(["COPY a d", "COPY a e"].map(transaction));
    assert_eq!(store.batches, 2);

    store.ask("lua for i = 1, 300 do r('sadd', 'set', i .. string.rep('x', 100)) end");
    store.pagination.root_bytes_max = 20_000;
    assert_eq!(store.ask("COPY set copy"), ":1|");
    // A set that merges has to fit one record.
    store.pagination.merges = true;
    assert!(store.ask("RENAME set new").contains("at most 10000 bytes"));
    assert_eq!(store.ask("SCARD set; EXISTS new"), ":300|:0|");
}

/// A store in which the lists `a` and `b` have pages, and the elements 1 to 300 and 301 to 600.
fn two_large_lists() -> Store {
    let mut store = Store::new(8);
    store.ask("lua for i = 1, 300 do r('rpush', 'a', i) r('rpush', 'b', 300 + i) end");
    store.checkpoint_all();
    store
}

fn duplications(store: &Store) -> usize {
    store.supplied.iter().filter(|needs| needs.duplicate.is_some()).count()
}

#[test]
fn a_duplicate_takes_the_edits_before_it_and_no_later_ones() {
    let mut store = two_large_lists();
    let text = "LTRIM a 100 -1; LSET a 50 x; COPY a b REPLACE; LSET a 50 y; LSET b 51 z; LRANGE b 49 51";
    assert_eq!(store.ask(text), "+OK|+OK|:1|+OK|+OK|*3|$3|150|$1|x|$1|z|");
    assert_eq!(duplications(&store), 1);
    store.checkpoint_all();
    assert_eq!(store.ask("LRANGE a 50 51; LRANGE b 50 51; LLEN b"), "*2|$1|y|$3|152|*2|$1|x|$1|z|:200|");
}

#[test]
fn a_failed_script_gives_the_destination_its_own_tree_back() {
    let mut store = two_large_lists();
    let replies = store.ask("LPOP b; lua r('rename', 'a', 'b') r('lpop', 'b') error('no'); LPOP b; LPOP a");
    assert!(replies.starts_with("$3|301|-") && replies.ends_with("|$3|302|$1|1|"), "{replies}");
    assert_eq!(store.ask("LINDEX a 200; LINDEX b 200"), "$3|202|$3|503|");
}

#[test]
fn a_transaction_duplicates_a_tree_once_for_each_destination() {
    let mut store = two_large_lists();
    store.ask("lua for i = 1, 20 do r('rename', 'a', 'c') r('lpop', 'c') r('rename', 'c', 'a') end");
    assert_eq!(duplications(&store), 2);
    assert_eq!(store.ask("RENAME a c; RENAME b a; RENAME c b"), "+OK|+OK|+OK|");
    assert_eq!(store.ask("LINDEX a 100; LINDEX b 100; EXISTS c"), "$3|401|$3|121|:0|");
}

#[test]
fn a_duplicate_gets_the_expiry_of_its_source_or_else_the_default() {
    let mut store = Store::new(8);
    store.ask("lua for i = 1, 100 do r('hset', 'h', i, i) r('hexpire', 'h', 100 + i, 'fields', 1, i) end");
    store.default_ttl_ms = 500_000;
    assert_eq!(store.ask("COPY h a; EXPIRE h 150; COPY h b"), ":1|:1|:1|");
    assert_eq!(store.ask("TTL a; TTL b; HTTL a FIELDS 1 7"), ":500|:150|*1|:107|");
    assert_eq!([&b"a"[..], b"b"].map(|key| store.records[key].expires_at_ms), [1_200_000, 1_150_000]);
}

#[test]
fn long_work_leaves_the_core() {
    for long in ["lua for i = 1, 3e6 do end", "SETRANGE x 2100 x; LCS x x LEN"] {
        let mut store = Store::new(1024);
        store.scripts.slice = Some(Duration::ZERO);
        assert!(store.ask(&format!("INCR a; {long}; INCR a")).ends_with(":2|"));
        assert!(store.supplied[0].thread);
    }
}

#[test]
fn a_source_gives_up_its_pages_only_for_a_long_result() {
    let mut store = Store::new(8);
    store.ask("lua for i = 1, 600 do r('sadd', 'source', i) end");
    store.checkpoint_all();
    let mut keeps_pages = |commands: &str| {
        let mut workspace = store.begin(&[Arc::new(transaction(commands))]);
        while let Some(needs) = store.pass(&mut workspace) {
            store.supply(&mut workspace, needs);
        }
        workspace.take_tree(b"source").tree.has_loaded_pages()
    };
    assert!(keeps_pages("SINTERCARD 2 source source; SADD k member"));
    assert!(!keeps_pages("SUNIONSTORE k source"));
}

/// `l`, `s`, `z` and `n` are one of a few keys, `#` is a number, and `*` is many pairs of them.
const COMMANDS: &str = "RPUSH l *,RPUSH l *,LPUSH l #,LPOP l #,LREM l 0 #,LINDEX l #,LMOVE l l LEFT RIGHT,RENAME l l,\
    LMPOP 2 l l RIGHT,COPY l l REPLACE,EXPIRE l #,PERSIST l,TTL l,DEL l s,SADD s *,SADD s *,SREM s *,SMOVE s s #,\
    SINTERCARD 2 s s,SDIFFSTORE s s s,RENAMENX s s,SORT s STORE l,ZADD z *,ZREM z *,ZPOPMIN z #,ZUNIONSTORE z 2 z s,\
    ZRANGESTORE z z 1 #,EXPIRE z #,INCR n,APPEND n #,GETDEL n,MSETNX n # n #,EXPIRE n #,RPOPLPUSH l n";

fn random_command(random: &mut SplitMix64) -> String {
    let commands: Vec<_> = COMMANDS.split(',').collect();
    let words = commands[random.below(commands.len() as u64) as usize].split(' ').map(|word| match word {
        "l" | "s" | "z" | "n" => format!("{word}{}", random.below(2)),
        "#" => random.below(60).to_string(),
        "*" => (0..2 + 2 * random.below(30)).map(|_| random.below(90).to_string()).collect::<Vec<_>>().join(" "),
        _ => word.to_owned(),
    });
    words.collect::<Vec<_>>().join(" ")
}

fn random_statement(random: &mut SplitMix64) -> String {
    let Some(end) = ["return replies", "error('no')"].get(random.below(4) as usize) else {
        return random_command(random);
    };
    let calls = (0..=random.below(5)).map(|_| format!("r('{}')", random_command(random).replace(' ', "','")));
    format!("lua local replies = {{{}}} {end}", calls.collect::<Vec<_>>().join(","))
}

#[test]
#[ignore = "slow"]
fn batches_on_cold_trees_equal_single_statements_on_packed_values() {
    let state = "LRANGE l@ 0 -1; SORT s@; ZRANGE z@ 0 -1 WITHSCORES; DUMP n@; TTL l@; TTL z@; TTL n@";
    let mut fetches = 0;
    for seed in 0..10 {
        let (random, mut paged, mut packed) = (&mut SplitMix64::new(seed), Store::new(8), Store::new(4096));
        for _ in 0..20 {
            let mut statements = || (0..=random.below(5)).map(|_| random_statement(random)).collect();
            let batch: Vec<Vec<String>> = (0..=seed % 5).map(|_| statements()).collect();
            for (texts, replies) in batch.iter().zip(paged.run(batch.iter().map(|it| transaction(&it.join("; "))))) {
                assert_eq!(replies, texts.iter().map(|text| packed.ask(text)).collect::<String>(), "{seed}: {batch:?}");
            }
            fetches += paged.supplied.iter().map(|needs| needs.trees.len()).sum::<usize>();
            for read in ["0", "1"].map(|number| state.replace('@', number)) {
                assert_eq!(paged.ask(&read), packed.ask(&read), "{seed}: {batch:?}");
            }
            if random.below(3) == 0 {
                paged.checkpoint_all();
            }
        }
    }
    assert!(fetches > 100);
}
