//! `annulus import` from gzipped files and append-only files.

use std::io::Write;

use annulus_rdb::Value;
use flate2::Compression;
use flate2::write::GzEncoder;
use support::directory::Directory;
use support::node::{Node, Options};
use support::random::Random;
use support::resp::{Client, encode};
use support::wait_until;

use super::source_server::SourceServer;
use super::{Contents, command, exported, save, values};

/// `$` and a letter is a key: string, number, list, set (`e`), hash, sorted set, one with equal scores (`x`),
/// HyperLogLog (`p`), stream (`t`), or one of a type that is chosen for the whole command (`k`). `%` and a letter is a member,
/// index, count or float. `|` separates alternatives, and `+` words. A server may refuse a command.
///
/// One write of each BITFIELD succeeds: otherwise a server pads the string, but logs nothing.
const WRITES: &str = "SET $s %m |NX|XX|GET|IFEQ+1|IFNE+1 |KEEPTTL|EX+9999|PXAT+4102444800000|PXAT+1; SETEX $s 9999 %m;
    SETNX|GETSET|APPEND|DELIFEQ $s %m; MSET|MSETNX $s %m $n %i; MSETEX 2 $s %m $n %i |NX|XX |KEEPTTL|EX+9999;
    GETDEL|DELEX $s; DELEX $s IFEQ|IFNE %m; GETEX $s PERSIST|EX+9999; INCR|DECR $n; INCRBY|DECRBY $n %i;
    INCRBYFLOAT $s %f;
    INCREX $n |BYINT+3 |EX+9999; SETRANGE $s %c %m; SETBIT $s %m 0|1; BITOP NOT $s $s;
    BITOP AND|OR|XOR|DIFF|DIFF1|ANDOR|ONE $s $s $n $s;
    BITFIELD $s INCRBY u3 #1 1 OVERFLOW WRAP|SAT|FAIL SET|INCRBY u2|i13 %m %i GET u8 99;
    PFADD $p %m %f; PFMERGE $p $p $p; PFCOUNT $p;
    LPUSH|RPUSH $l %m %m %m %m; LPUSHX|RPUSHX $l %m %m; LPOP|RPOP $l |%c; LSET|LREM $l %i %m; LTRIM $l %c %i;
    LINSERT $l BEFORE|AFTER %m %m; RPOPLPUSH $l $l; LMOVE $l $l LEFT|RIGHT LEFT|RIGHT; BLPOP|BRPOP|BRPOPLPUSH $l $l 1;
    BLMOVE $l $l LEFT RIGHT 1; LMPOP|BLMPOP+1 2 $l $l LEFT|RIGHT COUNT %c;
    SADD $e %m %m %m %m; SREM $e %m %m; SPOP $e |%c; SMOVE $e $e %m; SUNIONSTORE|SINTERSTORE|SDIFFSTORE $e $e $e;
    HSET|HMSET $h %m %i %m %m; HSETNX|HINCRBY|HDEL $h %m %i; HINCRBYFLOAT $h %m %f; HGETDEL $h FIELDS 1 %m;
    HSETEX $h |FNX|FXX |KEEPTTL|EX+9999 FIELDS 1 %m %m; HEXPIRE $h 0|7777|99999 |NX|XX|GT|LT FIELDS 3 %m %m %m;
    HPERSIST $h FIELDS 2 %m %m; HGETEX $h PERSIST|EX+6666 FIELDS 2 %m %m;
    XADD $t |NOMKSTREAM |MAXLEN+%c|MAXLEN+~+%c|MINID+%m %m|* f %m; XTRIM $t MAXLEN|MINID |~|= %c; XDEL $t %c %m;
    XREADGROUP GROUP g a|b COUNT %c |NOACK STREAMS $t >; XACK $t g %c %m; XCLAIM|XAUTOCLAIM $t g a|b 0 %c |JUSTID;
    XGROUP CREATE|SETID $t g|other %m |ENTRIESREAD+0; XGROUP CREATECONSUMER|DELCONSUMER $t g a|b;
    XGROUP DESTROY $t g|other; XSETID $t %m |ENTRIESADDED+20+MAXDELETEDID+%c;
    ZADD $z |NX|XX|GT|LT+CH %f %m %i %m %f|inf %m; ZADD $z |GT INCR %f %m; ZINCRBY $z %f %m; ZREM $z %m;
    GEOADD $z %f %f %m;
    ZPOPMIN|ZPOPMAX $z |%c; BZPOPMIN|BZPOPMAX $z $z 1; ZMPOP|BZMPOP+1 2 $z $z MIN|MAX COUNT %c;
    ZREMRANGEBYRANK $z %i %i; ZREMRANGEBYSCORE $z %i|(0|-inf %f|(2; ZADD $x 0 %m 0 %m 0 %m;
    ZREMRANGEBYLEX $x -|[2|(3 (5|[7;
    ZRANGESTORE $z $z %i %i |REV |BYSCORE|BYSCORE+LIMIT+%c+%i; ZRANGESTORE $x $x [2|(8 [1|(7 BYLEX |REV;
    ZUNIONSTORE|ZINTERSTORE $z 3 $z $z $e|$z |WEIGHTS+%f+%i+%f |AGGREGATE+MIN|AGGREGATE+MAX|AGGREGATE+COUNT;
    ZDIFFSTORE $z 2 $z $e|$z; SORT $l|$e|$z |ALPHA|BY+nosort|BY+weight:* |DESC |LIMIT+%i+%i STORE $l;
    SORT $l|$e|$z |BY+row:*->f GET # GET weight:*|row:*->f STORE $o;
    RENAME|RENAMENX $k $k; COPY $k $k |DB+1 |REPLACE; MOVE $k 0|1; DEL|UNLINK|PERSIST $k;
    EXPIRE $k 9999|8888|-1 |NX|GT|LT;
    RESTORE $l 0|9999999 %d |REPLACE; EVAL redis.call('incr',KEYS[1])redis.call('spop',KEYS[2]) 2 $n $e";
const FIRST_WRITES: &str = "SELECT 0|1; RPUSH $l %m %m %m %m %m; SADD $e %m %m %m %m %m; HSET $h %m 1 %m 2 %m 3;
    ZADD $z %f %m %f %m %i %m %i %m; ZADD $x 0 %m 0 %m 0 %m; SET $s %m; SET weight:3|weight:5 %i;
    HSET row:2|row:7 f %i; XADD $t 1 f %m; XADD $t 2 f %m; XADD $t 3 g %m; XGROUP CREATE $t g 0;
    XREADGROUP GROUP g a COUNT %c STREAMS $t >";

struct Target {
    node: Node,
    directory: Directory,
}

impl Target {
    fn start(name: &str) -> Self {
        let directory = Directory::new(name);
        Self { node: Options::new(&directory.path().join("data")).cores(1).start(), directory }
    }

    fn write(&self, name: &str, bytes: impl AsRef<[u8]>) {
        std::fs::write(self.directory.path().join(name), bytes).expect("it can be written");
    }

    fn read(&self, name: &str) -> Vec<u8> {
        std::fs::read(self.directory.path().join(name)).expect("it can be read")
    }

    /// Returns all output, which must contain `text`.
    #[track_caller]
    fn import(&self, words: &str, code: i32, text: &str) -> String {
        let output =
            command(self.directory.path(), self.node.port, &format!("import {words}")).output().expect("it starts");
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(output.status.code() == Some(code) && said.contains(text), "{}: {said}", output.status);
        said
    }

    fn contents(&self) -> Contents {
        exported(self.directory.path(), self.node.port)
    }
}

fn resp(commands: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    for command in commands.split(';') {
        encode(&mut bytes, &command.split_whitespace().map(str::as_bytes).collect::<Vec<_>>());
    }
    bytes
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).expect("memory has room");
    encoder.finish().expect("memory has room")
}

fn choose<'a>(random: &mut Random, choices: &'a str, separator: char) -> &'a str {
    let choices: Vec<_> = choices.split(separator).collect();
    choices[random.below(choices.len() as u64) as usize]
}

fn send(client: &mut Client, random: &mut Random, template: &str, group: u64) {
    let any_type = choose(random, "s n l e h z x p t", ' ');
    let words: Vec<_> =
        template.split_whitespace().flat_map(|word| choose(random, word, '|').split_terminator('+')).collect();
    let expand = |word: &str| match word {
        "%m" => random.below(12).to_string().into_bytes(),
        "%c" => random.below(4).to_string().into_bytes(),
        "%i" => (random.below(9) as i64 - 4).to_string().into_bytes(),
        "%f" => (random.below(60) as f64 / 7.0 - 4.0).to_string().into_bytes(),
        "%d" => annulus_rdb::dump(&values(3, 1)[4]),
        _ if word.starts_with('$') => {
            format!("{}:{group}:{}", word[1..].replace('k', any_type), random.below(2)).into_bytes()
        }
        _ => word.into(),
    };
    let words: Vec<Vec<u8>> = words.into_iter().map(expand).collect();
    client.command(&words.iter().map(Vec::as_slice).collect::<Vec<_>>());
}

/// Each group of keys gets few commands, so that later ones seldom hide a wrong result.
fn write_randomly(source: &SourceServer, random: &mut Random, groups: std::ops::Range<u64>) {
    let mut client = Client::connect(source.port);
    for group in groups {
        FIRST_WRITES.split(';').for_each(|template| send(&mut client, random, template, group));
        for _ in 0..50 {
            // Within a transaction no command blocks.
            client.words("MULTI");
            let template = choose(random, WRITES, ';');
            send(&mut client, random, template, group);
            client.words("EXEC");
        }
    }
}

/// Replaces each HyperLogLog by its cardinality: equal registers have several encodings.
fn with_cardinalities(mut contents: Contents, port: u16) -> Contents {
    let mut client = Client::connect(port);
    for ((database, key), (_, value)) in contents.iter_mut().filter(|((_, key), _)| key.starts_with(b"p:")) {
        client.words(&format!("SELECT {database}"));
        *value = Value::String(client.command(&[b"PFCOUNT", key]).integer().to_string().into());
    }
    contents
}

fn replays_like(program: &str) {
    let target = Target::start(&format!("aof-{program}"));
    let seed = std::env::var("ANNULUS_SEED").map_or(2, |seed| seed.parse().expect("a seed is a number"));
    eprintln!("ANNULUS_SEED={seed}");
    let mut random = Random::new(seed);
    let preamble = choose(&mut random, "yes no", ' ');
    let flags = format!(
        "--appendonly yes --appendfsync no --aof-timestamp-enabled yes --aof-use-rdb-preamble {preamble} \
         --enable-debug-command local"
    );
    let Some(source) = SourceServer::start(program, target.directory.path(), &flags) else { return };
    write_randomly(&source, &mut random, 0..20);
    source.run("SELECT 2; SET flushed 1; BGREWRITEAOF");
    wait_until("the rewrite", || source.text("INFO persistence").contains("aof_rewrite_in_progress:0"));
    source.run("SWAPDB 0 1; SWAPDB 1 1; SWAPDB 2 3; SELECT 3; FLUSHDB");
    write_randomly(&source, &mut random, 10..80);
    let members: String = (0..6000).map(|_| format!(" {} m{}", random.below(999), random.below(9999))).collect();
    source.run(&format!("ZADD large{members}; PFADD p:dense{members}; PFMERGE p:merged p:dense"));
    source.run("ZREMRANGEBYRANK large 500 3000; ZRANGESTORE part large 50 (900 BYSCORE LIMIT 9 999; ZPOPMAX large 9");
    source.run("XADD stream * f v; XGROUP CREATE stream g 0; XREADGROUP GROUP g c STREAMS stream >; RENAME stream s");
    source.run("HSET h f v; HEXPIRE h 9999 FIELDS 1 f; HSETEX h2 EX 9999 FIELDS 1 f v; XADD gone * f v; DEL gone");

    let said = target.import(".", 0, "imported");
    assert!(!said.contains("replayed") && !said.contains("warning"), "{said}");
    let mut wanted = with_cardinalities(source.contents(), source.port);
    // A server logs no consumer that has only polled, so its own replay is the reference for streams.
    source.run("DEBUG LOADAOF");
    wanted.extend(source.contents().into_iter().filter(|(_, (_, value))| matches!(value, Value::Stream(_))));
    let found = with_cardinalities(target.contents(), target.node.port);
    for key in wanted.keys().chain(found.keys()) {
        match (found.get(key), wanted.get(key)) {
            (Some((expiry, Value::Stream(found))), Some((wanted_expiry, Value::Stream(wanted))))
                if expiry == wanted_expiry && found.is_replica_of(wanted) => {}
            (found, wanted) => assert_eq!(found, wanted, "{} {}", key.0, key.1.escape_ascii()),
        }
    }
}

#[test]
#[ignore = "needs Redis or Valkey"]
fn the_replay_of_random_writes_equals_redis() {
    replays_like("redis-server");
}

#[test]
#[ignore = "needs Redis or Valkey"]
fn the_replay_of_random_writes_equals_valkey() {
    replays_like("valkey-server");
}

#[test]
#[ignore = "needs Redis or Valkey"]
fn a_part_of_an_append_only_directory_does_not_pass_as_the_whole() {
    let target = Target::start("aof-parts");
    let flags = "--appendonly yes --appenddirname d --appendfilename a";
    let Some(source) = SourceServer::start("redis-server", target.directory.path(), flags) else { return };
    source.run("SET old 1; BGREWRITEAOF");
    wait_until("the rewrite", || source.text("INFO persistence").contains("aof_rewrite_in_progress:0"));
    target.import("d/a.2.base.rdb --dry-run", 0, "warning");
    source.run("SET new 1");
    let parts = ["d/a.2.base.rdb", "d/a.2.incr.aof"];
    for part in parts {
        target.import(part, 1, "only a part of an AOF: import the directory");
        target.write("copy", target.read(part));
        target.import("copy --dry-run", 0, "warning");
    }
    target.write("single.gz", gzip(&parts.map(|part| target.read(part)).concat()));
    target.import("single.gz", 0, "imported 2 keys");
    target.import("d --verify-only", 0, "are equal");
    target.import("d/a.manifest --verify-only", 0, "are equal");
    source.run("SAVE");
    target.import(".", 1, "name the one that is current");
    target.write("d/a.3.incr.aof", resp("SET later 1"));
    target.import("d", 1, "has later writes");
}

#[test]
fn only_the_end_of_the_last_file_may_be_cut() {
    let target = Target::start("aof-damage");
    let manifest = "# note\nfile gone seq 1 type h\nfile \"o n\\x65\" seq 2 type i\n\
                    file base seq 2 type b\nfile two seq 3 type i\n";
    target.write("a.manifest", manifest);
    target.write("base", resp("SET flushed 1; FLUSHALL; SET k 1; PEXPIREAT k 1; SELECT 1"));
    target.write("o ne", resp("INCR k; PERSIST k"));
    target.import(".", 1, "two: No such file");
    let (first, transaction) = (resp("APPEND k 0"), resp("MULTI; DEL k; EXEC"));
    for damage in ["\0\0", "*0\r\n", "*1\r\n$1\r\nab\r\n", "*1\r\n$9223372036854775807\r\na\r\n", "*99999999999\r\n"] {
        target.write("two", [&first, damage.as_bytes(), &first].concat());
        target.import(".", 1, "two: at byte 30: the file is damaged");
    }
    for length in (1..transaction.len()).step_by(2) {
        target.write("two", [&first, &transaction[..length]].concat());
        target.import(". --replace", 0, &format!("its last {length} bytes are dropped"));
    }
    assert_eq!(target.contents(), [((0, b"k".into()), (None, Value::String(b"20".into())))].into());
    target.write("o ne", &first[..9]);
    target.import(". --replace", 1, "o ne: at byte 0: the file ends within");
    target.write("b.manifest", "file ../base seq 1 type b\n");
    target.import(".", 1, "several AOF manifests");
    target.import("b.manifest", 1, "line 1 of the manifest");
}

#[test]
fn a_command_that_cannot_be_replayed_is_reported() {
    let target = Target::start("aof-unknown");
    for (commands, text) in [
        ("SET k v; EXPIRE k 9", "keys whose EXPIRE cannot be replayed: 1 (\"k\")"),
        ("GEORADIUS g 0 0 1 km STORE near; ZUNIONSTORE u 1 near", "ZUNIONSTORE cannot be replayed: 1 (\"u\")"),
        ("ZADD z 1 b 2 a; ZREMRANGEBYLEX z [a [a", "ZREMRANGEBYLEX cannot be replayed: 1"),
        ("SADD s a b; SORT s BY w* ALPHA STORE l", "SORT cannot be replayed: 1 (\"l\")"),
        ("XADD s 1 f v; XTRIM s MAXLEN 0 ACKED", "XTRIM cannot be replayed: 1 (\"s\")"),
        ("SETRANGE k 9223372036854775807 v", "too large: 1"),
        ("FUNCTION LOAD code", "functions: 1"),
        ("JSON.SET k $ 1", "at byte 0: the command \"JSON.SET\""),
        ("EVAL script 1 k", "at byte 0: the command \"EVAL\""),
        ("SET k", "at byte 0: the command \"SET\""),
    ] {
        target.write("in.aof", resp(commands));
        target.import("in.aof", 1, text);
    }
    assert!(target.contents().is_empty());
}

#[test]
fn a_gzipped_file_is_checked_to_its_end_and_repeated_keys_count_once() {
    let target = Target::start("import-gzip");
    let contents: Contents = (b'a'..).zip(values(50, 4)).map(|(key, value)| ((0, vec![key]), (None, value))).collect();
    save(&target.directory.path().join("plain"), &contents);
    let plain = target.read("plain");
    let whole = [gzip(&plain[..3]), gzip(&plain[3..])].concat();
    let mut wrong_checksum = whole.clone();
    wrong_checksum[whole.len() - 6] ^= 1;
    for damaged in [&whole[..5], &whole[..whole.len() / 2], &whole[..whole.len() - 1], &wrong_checksum] {
        target.write("packed", damaged);
        target.import("plain packed", 1, "packed: ");
    }
    assert!(target.contents().is_empty());
    target.write("packed", whole);
    target.write("other", resp("SET a other"));
    target.import("plain other packed --dry-run", 0, "keys in several sources, of which the last counts: 5 (");
    target.import("plain other packed", 0, "imported 5 keys");
    assert!(target.contents() == contents);
}
