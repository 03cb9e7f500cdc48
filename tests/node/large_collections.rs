//! Large collections on real nodes: random commands with tiny pages, and the fixtures `trees-1` and `redo-log-1`.

use std::process::Command;

use support::directory::Directory;
use support::figures::Figures;
use support::mirror::Mirror;
use support::node::{Options, binary};
use support::resp::{Client, Reply, encode};

/// `#` is an index, `%` a small count, `@` an element, `^` a score, and `*` some elements.
const COMMANDS: &str = "RPUSH l *,RPUSH l *,LPUSH l *,LPUSHX l @,LPOP l,RPOP l %,LPOP l %,LRANGE l # #,LRANGE l 0 -1,LINDEX l #,\
    LSET l # @,LINSERT l BEFORE @ @,LREM l # @,LPOS l @ RANK -1 COUNT 0,LPOS l @ MAXLEN 90,LTRIM l % -3,LLEN l,LMOVE l l LEFT RIGHT,\
    SORT l ALPHA LIMIT 0 9,BRPOP l 0.001,HSET h @ @ @ @ @ @,HSET h @ @,HSETNX h @ @,HDEL h @ @,HGET h @,HMGET h *,HINCRBY h @ %,\
    HLEN h,HKEYS h,HVALS h,SADD s *,SREM s @ @ @,SISMEMBER s @,SMISMEMBER s *,SMEMBERS s,SCARD s,SUNIONSTORE t s t,SDIFF s t,\
    SREM t *,ZADD z ^ @ ^ @ ^ @,ZADD z GT CH ^ @ ^ @,ZINCRBY z % @,ZREM z @,ZRANK z @,ZREVRANK z @,ZSCORE z @,ZCOUNT z (^ ^,\
    ZRANGE z # # WITHSCORES,ZRANGE z ^ (^ BYSCORE REV LIMIT % 70,ZPOPMIN z,ZREMRANGEBYRANK z % %,ZREMRANGEBYSCORE z 5 (6,\
    ZADD x 0 @ 0 @,ZRANGEBYLEX x [@ (@,ZLEXCOUNT x - [@,ZRANGESTORE y z # #,ZCARD y,TYPE z,GET h,EXPIRE s 9999,DBSIZE";
/// A script that fails changes nothing, unlike in Redis.
const FAILING_SCRIPTS: [&str; 2] = [
    "EVAL error(redis.call('rpush',KEYS[1],ARGV[1],ARGV[1])) 1 l @",
    "EVAL error(redis.call('ltrim',KEYS[1],1,0)) 1 l",
];
const SCRIPT: &str =
    "EVAL return{redis.call('hset',KEYS[1],ARGV[1],1,ARGV[2],2),redis.call('hget',KEYS[1],ARGV[3])} 1 h @ @ @";

struct Generator(u64);

impl Generator {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % bound
    }

    fn fill(&mut self, pattern: &str) -> String {
        let mut fill = |symbol| match symbol {
            '#' => (self.below(400) as i64 - 200).to_string(),
            '%' => self.below(9).to_string(),
            '@' => format!("e{}", self.below(400)),
            '^' => self.below(50).to_string(),
            '*' => (0..=self.below(9)).map(|_| format!("e{}", self.below(400))).collect::<Vec<_>>().join(" "),
            other => other.to_string(),
        };
        pattern.chars().map(&mut fill).collect()
    }

    fn pipeline(&mut self, has_failing_scripts: bool) -> Vec<String> {
        let mut patterns: Vec<&str> = COMMANDS.split(',').chain([SCRIPT]).collect();
        patterns.extend(FAILING_SCRIPTS.iter().filter(|_| has_failing_scripts));
        let is_transaction = self.below(4) == 0;
        // A transaction serves only commands on one key.
        patterns
            .retain(|pattern| !is_transaction || !["STORE", "SDIFF", "DBSIZE"].iter().any(|it| pattern.contains(it)));
        let picks: Vec<&str> = (0..=self.below(30)).map(|_| patterns[self.below(patterns.len())]).collect();
        let mut commands: Vec<String> = picks.into_iter().map(|pattern| self.fill(pattern)).collect();
        if self.below(300) == 0 {
            commands.push(format!("DEL {}", ["l", "h", "s", "z"][self.below(4)]));
        }
        if is_transaction {
            ["MULTI".to_owned()].into_iter().chain(commands).chain(["EXEC".to_owned()]).collect()
        } else {
            commands
        }
    }
}

/// Sorts the replies whose order is not defined.
fn normalize(command: &str, reply: &mut Reply) {
    if let (Reply::Aggregate(_, items), "HKEYS" | "HVALS" | "SMEMBERS" | "SDIFF") =
        (reply, command.split(' ').next().unwrap_or_default())
    {
        items.sort_by(|one, other| one.bytes().cmp(other.bytes()));
    }
}

fn ask(client: &mut Client, commands: &[String]) -> Vec<Reply> {
    let mut request = Vec::new();
    commands.iter().for_each(|it| encode(&mut request, &it.split(' ').map(str::as_bytes).collect::<Vec<_>>()));
    client.send(&request).expect("the server reads");
    let mut replies: Vec<Reply> = commands.iter().map(|_| client.read_reply().expect("the server replies")).collect();
    if let (Some(Reply::Aggregate(_, results)), "MULTI") = (replies.last_mut(), commands[0].as_str()) {
        replies = std::mem::take(results);
        return normalized(&commands[1..], replies);
    }
    normalized(commands, replies)
}

fn normalized(commands: &[String], mut replies: Vec<Reply>) -> Vec<Reply> {
    commands.iter().zip(&mut replies).for_each(|(command, reply)| normalize(command, reply));
    replies
}

/// Sends the same commands to a node with tiny pages and to the oracle. The node is killed now and then, so that its pages
/// are not in memory. `ANNULUS_COMMANDS` sets their number.
fn compare(name: &str, oracle_port: u16, has_failing_scripts: bool) {
    let count = std::env::var("ANNULUS_COMMANDS").map_or(4000, |count| count.parse().expect("a number of commands"));
    let directory = Directory::new(name);
    let options = Options::new(directory.path()).cores(1);
    let (mut generator, mut oracle) = (Generator(48), Client::connect(oracle_port));
    for _ in 0..2.max(count / 10_000) {
        let mut node = options.start();
        let (mut client, mut sent) = (node.client(), 0);
        client.words("CONFIG SET page-size 8").expect_ok();
        while sent < 10_000.min(count / 2) {
            let commands = generator.pipeline(has_failing_scripts);
            let (ours, theirs) = (ask(&mut client, &commands), ask(&mut oracle, &commands));
            let difference = ours.iter().zip(&theirs).position(|(ours, theirs)| ours != theirs);
            assert_eq!(difference.map(|at| (at, &ours[at], &theirs[at])), None, "{commands:?}");
            sent += commands.len();
        }
        assert_eq!(client.words("OBJECT ENCODING x").bytes(), b"skiplist");
        node.kill();
    }
}

#[test]
#[ignore = "slow"]
fn a_tree_replies_like_one_record() {
    let directory = Directory::new("packed");
    let options = Options::new(directory.path()).durability("memory").cores(1);
    let node = options.start();
    node.client().words("CONFIG SET page-size 4096").expect_ok();
    compare("paged", node.port, true);
}

/// The pages that a range of 50 members of 1 KB fetches after a restart.
fn pages_of_a_range(page_size: &str) -> u64 {
    let directory = Directory::new("page-size");
    let options = Options::new(directory.path()).cores(1);
    let member = |number: usize| format!("{number:01000}");
    let mut node = options.start();
    let mut client = node.client();
    client.words(&format!("CONFIG SET page-size {page_size} redo-log-size 0")).expect_ok();
    for batch in 0..3 {
        // Each batch falls between the members of the earlier ones.
        let members = (batch..3000).step_by(3).map(|number| format!(" {number} {}", member(number)));
        assert_eq!(client.words(&format!("ZADD z{}", members.collect::<String>())).integer(), 1000);
    }
    // The redo log is full, so this waits until the pages are stored.
    assert_eq!(client.words("ZADD z 3000 last").integer(), 1);
    node.stop();
    let node = options.start();
    let mut client = node.client();
    let range = client.words("ZRANGE z 500 549");
    let expected: Vec<_> = (500..550).map(|number| member(number).into_bytes()).collect();
    assert!(range.items().iter().map(Reply::bytes).eq(&expected));
    Figures::of(&mut client).get("pages_fetched")
}

#[test]
#[ignore = "slow"]
fn larger_pages_let_a_range_of_long_members_read_fewer() {
    let usual = pages_of_a_range("2kb");
    let larger = pages_of_a_range("16kb");
    assert!(usual >= 25 && (1..=10).contains(&larger), "{usual} pages of 2 KiB, and {larger} of 16 KiB");
}

#[test]
#[ignore = "needs Redis or Valkey"]
fn a_tree_replies_like_redis() {
    let directory = Directory::new("paged-mirror");
    if let Some(mirror) = Mirror::start(&directory) {
        compare("paged-beside-redis", mirror.port, false);
    }
}

/// The fixture is a snapshot of a node with `page-size 8`. Each of its keys got the elements 0 to 299, and then lost 0 to 9.
#[test]
fn a_node_serves_the_trees_of_the_fixture() {
    let directory = Directory::new("trees-fixture");
    let node = crate::fixtures::restored("trees-1", &[], &directory).start();
    let mut client = node.client();
    for (read, is_ordered) in
        [("LRANGE list 0 -1", true), ("ZRANGE zset 0 -1", true), ("HVALS hash", false), ("SMEMBERS set", false)]
    {
        let parse = |item: &Reply| String::from_utf8_lossy(item.bytes()).parse::<usize>().expect("a number");
        let mut elements: Vec<usize> = client.words(read).items().iter().map(parse).collect();
        if !is_ordered {
            elements.sort_unstable();
        }
        assert!(elements.into_iter().eq(10..300), "{read}");
    }
    assert_eq!((client.words("ZRANK zset 110").integer(), client.words("DBSIZE").integer()), (100, 4));
    let endpoint = format!("127.0.0.1:{}", node.port);
    let salvage = Command::new(binary()).args(["admin", "--endpoint", &endpoint, "salvage", "list"]).output();
    let report = String::from_utf8(salvage.expect("the command runs").stdout).expect("it prints text");
    let words: Vec<&str> = report.split_whitespace().collect();
    assert_eq!(words, ["lost-pages", "0", "lost-elements", "0", "kept-elements", "290"]);
}

#[test]
fn a_write_beyond_the_limits_changes_nothing() {
    let directory = Directory::new("paged-limits");
    let node = Options::new(directory.path()).cores(1).start();
    let (mut client, element) = (node.client(), vec![b'x'; 6 << 20]);
    assert_eq!(client.command(&[b"RPUSH", b"l", &element]).integer(), 1);
    let refused = client.command(&[b"RPUSH", b"l", &element, &element, &element]);
    assert!(refused.error().is_some_and(|error| error.contains("one write adds at most")), "{refused:?}");
    client.words("MULTI").expect_ok();
    (0..7).for_each(|_| drop(client.command(&[b"RPUSH", b"l", &element])));
    let refused = client.words("EXEC");
    assert!(refused.items().iter().all(|reply| reply.error().is_some_and(|it| it.starts_with("ERR"))), "{refused:?}");
    assert_eq!(client.words("RPUSH l y").integer(), 2);
}

#[test]
#[ignore = "slow"]
fn a_read_beyond_the_limit_of_loaded_pages_is_refused() {
    let directory = Directory::new("paged-read-limit");
    let node = Options::new(directory.path()).cores(1).argument("--memory-limit").argument("128mb").start();
    let (mut client, element) = (node.client(), vec![b'x'; 1 << 20]);
    // Cached pages do not count, and the limit is checked between loads of 8 MiB.
    (1..=110).for_each(|length| assert_eq!(client.command(&[b"RPUSH", b"l", &element]).integer(), length));
    let refused = client.words("LRANGE l 0 -1");
    assert!(refused.error().is_some_and(|error| error.contains("more than 64 MiB of the collection")));
    let last = client.words("LRANGE l 100 -1");
    assert_eq!(last.items().iter().filter(|item| item.bytes() == element).count(), 10);
}

/// Pushes elements of 64 KiB to the list `new`, until it has so many mebibytes. Each element begins with its index.
fn push_mebibytes(client: &mut Client, mebibytes: usize) {
    for first in (0..16 * mebibytes).step_by(16) {
        let elements: Vec<Vec<u8>> = (first..first + 16).map(large_element).collect();
        let command: Vec<&[u8]> =
            [&b"RPUSH"[..], b"new"].into_iter().chain(elements.iter().map(Vec::as_slice)).collect();
        assert_eq!(client.command(&command).integer(), first as i64 + 16);
    }
}

fn large_element(index: usize) -> Vec<u8> {
    let mut element = index.to_string().into_bytes();
    element.resize(64 << 10, b' ');
    element
}

#[test]
#[ignore = "slow"]
fn a_collection_larger_than_one_command_may_load_is_renamed_and_moved() {
    const MEBIBYTES: usize = 80;
    let directory = Directory::new("paged-rename");
    let options = Options::new(directory.path()).cores(2).argument("--memory-limit").argument("128mb");
    let mut node = options.start();
    let mut client = node.client();
    push_mebibytes(&mut client, MEBIBYTES);
    client.words("SET board old").expect_ok();
    client.words("RENAME new board").expect_ok();
    assert_eq!(client.words("MOVE board 1").integer(), 1);
    node.kill();
    let node = options.start();
    let mut client = node.client();
    assert_eq!(client.words("EXISTS new board").integer(), 0);
    client.words("SELECT 1").expect_ok();
    assert_eq!(client.words("LLEN board").integer(), 16 * MEBIBYTES as i64);
    for index in (0..16 * MEBIBYTES).step_by(9) {
        assert!(client.words(&format!("LINDEX board {index}")).bytes() == large_element(index), "element {index}");
    }
}

#[test]
#[ignore = "slow"]
fn a_rename_is_refused_if_memory_has_no_room_for_the_copy() {
    let directory = Directory::new("paged-rename-full");
    let options = Options::new(directory.path()).durability("memory").cores(1);
    let node = options.argument("--memory-limit").argument("256mb").start();
    let mut client = node.client();
    push_mebibytes(&mut client, 130);
    let refused = client.words("RENAME new board");
    assert!(refused.error().is_some_and(|error| error.starts_with("OOM")), "{refused:?}");
    assert_eq!(client.words("EXISTS board").integer(), 0);
    assert!(client.words("LINDEX new 1000").bytes() == large_element(1000));
}

/// The fixture is a snapshot of a node with `page-size 64`, whose redo logs have segments. Each of its keys got the elements
/// 0 to 299 one by one, and then lost 0 to 9.
#[test]
fn a_node_serves_the_long_redo_logs_of_the_fixture() {
    let directory = Directory::new("redo-log-fixture");
    let options = crate::fixtures::restored("redo-log-1", &[], &directory);
    for _ in 0..2 {
        let mut node = options.start();
        let mut client = node.client();
        for read in ["ZRANGE zset 0 -1", "HVALS hash", "SMEMBERS set"] {
            let parse = |item: &Reply| String::from_utf8_lossy(item.bytes()).parse::<usize>().expect("a number");
            let mut elements: Vec<usize> = client.words(read).items().iter().map(parse).collect();
            elements.sort_unstable();
            assert!(elements.into_iter().eq(10..300), "{read}");
        }
        assert_eq!(client.words("ZINCRBY zset 0 110").bytes(), b"110");
        assert_eq!(client.words("ZRANK zset 110").integer(), 100);
        node.kill();
    }
}

#[test]
#[ignore = "slow"]
fn the_copies_of_one_transaction_cannot_outgrow_memory_together() {
    let directory = Directory::new("paged-copies-full");
    let options = Options::new(directory.path()).durability("memory").cores(1);
    let node = options.argument("--memory-limit").argument("128mb").start();
    let mut client = node.client();
    push_mebibytes(&mut client, 20);
    client.words("MULTI").expect_ok();
    for copy in 0..20 {
        client.words(&format!("COPY new copy{copy}"));
    }
    let refused = client.words("EXEC");
    assert!(refused.error().is_some_and(|error| error.contains("OOM")), "{refused:?}");
    assert_eq!(client.words("DBSIZE").integer(), 1);
}

#[test]
#[ignore = "slow"]
fn a_transaction_renames_many_medium_collections_in_one_pass() {
    const KEYS: usize = 100;
    let directory = Directory::new("paged-renames");
    let node = Options::new(directory.path()).cores(1).start();
    let mut client = node.client();
    let elements: String = (0..100).map(|number| format!(" {number:0100}")).collect();
    for key in 0..KEYS {
        assert_eq!(client.words(&format!("RPUSH old{key}{elements}")).integer(), 100);
    }
    client.words("MULTI").expect_ok();
    for key in 0..KEYS {
        client.words(&format!("RENAME old{key} new{key}"));
    }
    assert_eq!(client.words("EXEC").error(), None);
    assert_eq!(client.words(&format!("LLEN new{}", KEYS - 1)).integer(), 100);
    assert_eq!(Figures::of(&mut client).get("pages_written"), 0, "no page was duplicated");
}
