//! The cases: at least one for each data command of the command table. `fixture` explains `@key` and `$argument`.

use std::collections::BTreeSet;

use annulus::commands::table::{self, Group, Row, flag};

use Check::*;

/// How a reply is compared with Redis. The number of `Unordered`, `Random` and `Scan` is the strings in one element.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Check {
    Equal,
    Unordered(usize),
    /// The right number of distinct elements of the key.
    Random(usize),
    /// A whole iteration returns each element once.
    Scan(usize),
    /// An integer that differs by at most this much.
    Within(u64),
    /// Redis restores the key's value from it.
    Dump,
    /// `listpack` for a packed collection, and this name for one with pages.
    Encoding(&'static str),
    /// An estimate, or an internal format.
    NullIfAbsent,
    /// A causal context, and the effect of this command of Redis.
    WithContext(&'static str),
    /// Valkey's DELIFEQ is DELEX with IFEQ in Redis.
    DeleteIfEqual,
    /// It has times or later fields. Its strings are among those of Redis, in their order.
    Strings,
    /// The fields and values of a hash, each with a number.
    Fields,
    /// The length of a stream, which gets the group `new`.
    NewGroup,
    /// No element is lost.
    Salvage,
}

#[derive(Debug, PartialEq)]
pub(crate) struct Case {
    pub(crate) text: &'static str,
    pub(crate) check: Check,
    /// Its work may grow in proportion to its values and arguments. Otherwise it is O(log N).
    pub(crate) is_linear: bool,
}

const fn linear(text: &'static str) -> Case {
    Case { text, check: Equal, is_linear: true }
}

const fn logarithmic(text: &'static str) -> Case {
    Case { text, check: Equal, is_linear: false }
}

impl Case {
    const fn check(self, check: Check) -> Self {
        Self { check, ..self }
    }

    pub(crate) fn row(&self) -> &'static Row {
        let words: Vec<&str> = self.text.split(' ').collect();
        table::resolve(words[0].as_bytes(), Some(words[1].as_bytes())).expect("the table has the command")
    }

    /// Whether a full node may refuse it.
    pub(crate) fn may_grow(&self) -> bool {
        let row = self.row();
        let is_served = self.is_move() && self.keys().len() > 1;
        let copies_string = self.text == "RENAMENX @string @none";
        copies_string || !is_served && (row.has(flag::DENYOOM) || row.group == Group::Scripting && row.writes())
    }

    /// Whether it moves elements to a key, which even a full node creates.
    pub(crate) fn is_move(&self) -> bool {
        self.text.contains("MOVE") || self.text.contains("RPOPLPUSH")
    }

    /// Its distinct keys without their `@`, in the order of the arguments.
    pub(crate) fn keys(&self) -> Vec<&'static str> {
        let mut seen = BTreeSet::new();
        self.text.split(' ').filter_map(|word| word.strip_prefix('@')).filter(|key| seen.insert(*key)).collect()
    }
}

/// The served commands and subcommands.
pub(crate) fn served_rows() -> impl Iterator<Item = &'static Row> {
    table::served().flat_map(|row| row.served_subcommands().chain([row]))
}

/// Whether a command reads or writes the values of keys that it names.
pub(crate) fn is_data_command(row: &Row) -> bool {
    let names_keys = row.keys.is_some() || row.has(flag::MOVABLEKEYS);
    // DYN.TRACE only wraps another command.
    names_keys && !matches!(row.group, Group::Pubsub | Group::Transactions) && row.name != "dyn.trace"
}

pub(crate) static CASES: &[Case] = &[
    // Strings
    linear("GET @string"),
    logarithmic("GET @hash"),
    linear("SET @string $new"),
    linear("SET @none $new NX EX 5000"),
    linear("SET @string $new XX GET KEEPTTL"),
    logarithmic("SET @list text"),
    linear("SETEX @string 5000 $new"),
    linear("PSETEX @none 5000000 $new"),
    linear("GETSET @string $new"),
    linear("GETDEL @string"),
    linear("GETEX @string PERSIST"),
    linear("MGET @string @small-string @none @small-set"),
    linear("MGET @string @string"),
    linear("MSET @string $new @none text"),
    linear("MSET @string $new"),
    linear("MSETNX @none $new @none-too text"),
    linear("MSETNX @none $new"),
    linear("SETNX @none $new"),
    linear("MSETEX 2 @string $new @none text KEEPTTL"),
    linear("SET @string $new IFNE text"),
    linear("DELEX @string IFNE text"),
    logarithmic("DELEX @hash"),
    logarithmic("DELIFEQ @number $count").check(DeleteIfEqual),
    logarithmic("STRLEN @string"),
    linear("GETRANGE @string 1 -2"),
    logarithmic("SUBSTR @string -5 -1"),
    linear("APPEND @string text"),
    linear("APPEND @small-string $new"),
    linear("SETRANGE @string 3 $new"),
    linear("LCS @string @small-string IDX WITHMATCHLEN"),
    logarithmic("INCR @number"),
    logarithmic("INCR @string"),
    logarithmic("INCRBY @number 7"),
    logarithmic("DECR @number"),
    logarithmic("DECRBY @number 7"),
    logarithmic("INCRBYFLOAT @number 0.5"),
    // Bitmaps and HyperLogLogs
    logarithmic("GETBIT @string 10"),
    linear("SETBIT @string 9 1"),
    linear("BITCOUNT @string 1 -1"),
    linear("BITPOS @string 1 2 -1 BIT"),
    linear("BITFIELD @string INCRBY u8 8 3 GET i16 4"),
    logarithmic("BITFIELD_RO @string GET u8 16"),
    linear("BITOP XOR @none @string @small-string"),
    linear("BITOP NOT @string @string"),
    linear("BITOP ONE @none @small-string @string"),
    linear("PFADD @sketch $news"),
    logarithmic("PFCOUNT @sketch"),
    logarithmic("PFCOUNT @small-sketch @sketch"),
    linear("PFMERGE @small-sketch @sketch"),
    // Keys of any type
    logarithmic("DEL @hash"),
    logarithmic("DEL @string @small-set @none"),
    logarithmic("UNLINK @zset"),
    logarithmic("EXISTS @list @list"),
    logarithmic("TOUCH @set @none"),
    logarithmic("TYPE @zset"),
    logarithmic("RENAME @hash @hash"),
    linear("RENAME @zset @small-string"),
    logarithmic("RENAMENX @string @string"),
    linear("RENAMENX @string @none"),
    linear("COPY @hash @none"),
    linear("COPY @list @small-set REPLACE"),
    linear("MOVE @set 1"),
    logarithmic("EXPIRE @hash 5000"),
    linear("PEXPIRE @string 5000000 LT"),
    logarithmic("EXPIREAT @list 1"),
    logarithmic("PEXPIREAT @zset 9000000000000 GT"),
    logarithmic("PERSIST @set"),
    logarithmic("TTL @list").check(Within(120)),
    logarithmic("PTTL @string").check(Within(120_000)),
    logarithmic("EXPIRETIME @hash"),
    logarithmic("PEXPIRETIME @set"),
    linear("DUMP @string").check(Dump),
    linear("DUMP @zset").check(Dump),
    linear("DUMP @stream").check(Dump),
    linear("DUMP @expiring").check(Dump),
    linear("RESTORE @stream 0 $dump REPLACE"),
    linear("RESTORE @expiring 5000000 $dump REPLACE"),
    linear("RESTORE @string 0 $dump REPLACE"),
    linear("RESTORE @hash 5000000 $dump REPLACE"),
    logarithmic("OBJECT ENCODING @list").check(Encoding("quicklist")),
    logarithmic("OBJECT ENCODING @set").check(Encoding("hashtable")),
    logarithmic("OBJECT ENCODING @hash").check(Encoding("hashtable")),
    logarithmic("OBJECT ENCODING @zset").check(Encoding("skiplist")),
    logarithmic("MEMORY USAGE @hash").check(NullIfAbsent),
    linear("SORT @list ALPHA DESC LIMIT 1 5"),
    linear("SORT @set ALPHA STORE @none"),
    linear("SORT_RO @zset ALPHA"),
    linear("SORT @list ALPHA LIMIT 0 3 GET # GET absent:*"),
    // Lists
    logarithmic("LPUSH @list $new"),
    logarithmic("RPUSH @list $new"),
    linear("RPUSH @list $news"),
    linear("LPUSHX @list $news"),
    logarithmic("RPUSHX @list $new"),
    logarithmic("LPOP @list"),
    linear("RPOP @list $count"),
    linear("LMPOP 2 @none @list LEFT COUNT $half"),
    logarithmic("LMPOP 1 @list RIGHT"),
    logarithmic("BLPOP @list 0.001"),
    logarithmic("BRPOP @none @list 0.001"),
    linear("BLMPOP 0.001 1 @list RIGHT COUNT $half"),
    logarithmic("LLEN @list"),
    logarithmic("LINDEX @list $half"),
    linear("LRANGE @list 0 -1"),
    logarithmic("LRANGE @list -3 -1"),
    linear("LPOS @list $old RANK -1 COUNT 0"),
    logarithmic("LSET @list $half $new"),
    linear("LINSERT @list BEFORE $old $new"),
    linear("LREM @list 0 $old"),
    linear("LTRIM @list 1 $half"),
    logarithmic("LMOVE @list @list LEFT RIGHT"),
    logarithmic("LMOVE @list @none LEFT RIGHT"),
    logarithmic("BLMOVE @list @list RIGHT LEFT 0.001"),
    logarithmic("BLMOVE @small-list @list RIGHT LEFT 0.001"),
    logarithmic("RPOPLPUSH @list @list"),
    logarithmic("RPOPLPUSH @list @small-list"),
    logarithmic("BRPOPLPUSH @list @list 0.001"),
    logarithmic("BRPOPLPUSH @list @none 0.001"),
    // Hashes
    logarithmic("HSET @hash $new 1"),
    logarithmic("HSET @hash field $new"),
    linear("HMSET @hash $fields"),
    logarithmic("HSETNX @hash $new 1"),
    linear("HDEL @hash $olds"),
    logarithmic("HINCRBY @hash $old 5"),
    logarithmic("HINCRBYFLOAT @hash $old 0.25"),
    logarithmic("HGET @hash $old"),
    linear("HMGET @hash absent $olds"),
    linear("HGETALL @hash").check(Unordered(2)),
    linear("HKEYS @hash").check(Unordered(1)),
    linear("HVALS @hash").check(Unordered(1)),
    logarithmic("HLEN @hash"),
    logarithmic("HEXISTS @hash $old"),
    logarithmic("HSTRLEN @hash $old"),
    linear("HRANDFIELD @hash $half WITHVALUES").check(Random(2)),
    logarithmic("HSCAN @hash 0 COUNT 20").check(Scan(2)),
    // Field expiry
    logarithmic("HEXPIRE @hash 5000 NX FIELDS 1 $old"),
    linear("HPEXPIRE @hash 5000000 FIELDS $length $olds"),
    linear("HEXPIREAT @expiring 1 FIELDS $length $olds"),
    logarithmic("HPEXPIREAT @expiring 6000000000000 LT FIELDS 1 $old"),
    logarithmic("HTTL @hash FIELDS 2 $old absent"),
    logarithmic("HPTTL @hash FIELDS 1 $old"),
    logarithmic("HEXPIRETIME @expiring FIELDS 1 $old"),
    linear("HPEXPIRETIME @expiring FIELDS $length $olds"),
    logarithmic("HPERSIST @expiring FIELDS 1 $old"),
    logarithmic("HGETEX @expiring EX 5000 FIELDS 1 $old"),
    linear("HSETEX @hash EX 5000 FIELDS $length $fields"),
    linear("HGETDEL @expiring FIELDS $length $olds"),
    logarithmic("HSET @expiring $old 1"),
    logarithmic("HINCRBY @expiring $old 5"),
    logarithmic("PERSIST @expiring"),
    linear("COPY @expiring @none"),
    // Sets
    logarithmic("SADD @set $new"),
    linear("SADD @set $news"),
    logarithmic("SREM @set $old"),
    linear("SREM @set $olds"),
    logarithmic("SPOP @set").check(Random(1)),
    linear("SPOP @set $half").check(Random(1)),
    linear("SMEMBERS @set").check(Unordered(1)),
    logarithmic("SCARD @set"),
    logarithmic("SISMEMBER @set $old"),
    linear("SMISMEMBER @set absent $olds"),
    logarithmic("SRANDMEMBER @set 3").check(Random(1)),
    logarithmic("SSCAN @set 0 MATCH 0* COUNT 20").check(Scan(1)),
    logarithmic("SMOVE @set @set $old"),
    logarithmic("SMOVE @set @small-set $old"),
    logarithmic("SINTER @small-set @set").check(Unordered(1)),
    linear("SINTER @set @set").check(Unordered(1)),
    logarithmic("SINTERCARD 2 @set @small-set LIMIT 2"),
    logarithmic("SINTERSTORE @none @set @small-set"),
    linear("SUNION @small-set @set @none @small-set").check(Unordered(1)),
    linear("SUNIONSTORE @none @small-set @set @small-set"),
    linear("SUNIONSTORE @set @set"),
    logarithmic("SDIFF @small-set @set").check(Unordered(1)),
    linear("SDIFF @set @small-set").check(Unordered(1)),
    linear("SDIFFSTORE @small-set @set @small-set"),
    // Sorted sets
    logarithmic("ZADD @zset 1.5 $new"),
    linear("ZADD @zset GT CH $scored"),
    logarithmic("ZINCRBY @zset 2.5 $old"),
    linear("ZREM @zset $olds"),
    logarithmic("ZCARD @zset"),
    logarithmic("ZSCORE @zset $old"),
    linear("ZMSCORE @zset absent $olds"),
    logarithmic("ZRANK @zset $old WITHSCORE"),
    logarithmic("ZREVRANK @zset $old"),
    logarithmic("ZCOUNT @zset (1 $half"),
    logarithmic("ZLEXCOUNT @lex (00000001 +"),
    linear("ZRANGE @zset 0 -1 WITHSCORES"),
    logarithmic("ZRANGE @zset $half -inf BYSCORE REV LIMIT 0 3"),
    linear("ZREVRANGE @zset 0 -1"),
    linear("ZRANGEBYSCORE @zset -inf +inf"),
    linear("ZREVRANGEBYSCORE @zset +inf 1 WITHSCORES LIMIT 1 $half"),
    linear("ZRANGEBYLEX @lex - +"),
    logarithmic("ZREVRANGEBYLEX @lex + [00000001 LIMIT 0 3"),
    logarithmic("ZRANGESTORE @none @zset 0 2"),
    // It removes one member however often it runs, so the result of the small trial still needs pages.
    linear("ZRANGESTORE @zset @zset (0 +inf BYSCORE"),
    linear("ZREMRANGEBYRANK @zset 1 $half"),
    linear("ZREMRANGEBYSCORE @zset $half +inf"),
    linear("ZREMRANGEBYLEX @lex [00000002 +"),
    logarithmic("ZPOPMIN @zset"),
    linear("ZPOPMAX @zset $half"),
    linear("ZMPOP 2 @none @zset MIN COUNT $half"),
    logarithmic("ZMPOP 1 @zset MAX"),
    logarithmic("BZPOPMIN @zset 0.001"),
    logarithmic("BZPOPMAX @none @zset 0.001"),
    linear("BZMPOP 0.001 1 @zset MAX COUNT $count"),
    logarithmic("ZRANDMEMBER @zset 3 WITHSCORES").check(Random(2)),
    logarithmic("ZSCAN @zset 0 COUNT 20").check(Scan(2)),
    logarithmic("ZINTER 2 @small-zset @zset WITHSCORES"),
    logarithmic("ZINTERCARD 2 @small-set @zset"),
    logarithmic("ZINTERSTORE @none 2 @zset @small-zset AGGREGATE MAX"),
    linear("ZUNION 2 @small-zset @set WEIGHTS 2 3 WITHSCORES"),
    linear("ZUNIONSTORE @none 2 @zset @small-zset"),
    linear("ZUNIONSTORE @zset 1 @zset WEIGHTS 2"),
    linear("ZDIFF 2 @zset @small-zset"),
    logarithmic("ZDIFFSTORE @small-zset 2 @small-zset @zset"),
    linear("ZDIFFSTORE @small-zset 2 @zset @small-zset"),
    // Geospatial indexes. The scores of `@zset` are positions in the south-west corner of the map.
    logarithmic("GEOADD @zset 13.5 38.25 $new"),
    logarithmic("GEOPOS @lex $old absent"),
    linear("GEOHASH @zset absent $olds"),
    logarithmic("GEODIST @zset $old $old km"),
    linear("GEOSEARCH @zset FROMMEMBER $old BYBOX 100 100 km WITHHASH"),
    logarithmic("GEOSEARCH @zset FROMLONLAT 13 38 BYRADIUS 100 km"),
    linear("GEOSEARCHSTORE @none @zset FROMMEMBER $old BYRADIUS 100 km"),
    linear("GEORADIUS @zset -180 -85 100 km STORE @zset"),
    linear("GEORADIUS_RO @zset -180 -85 100 km COUNT 3 ANY"),
    linear("GEORADIUSBYMEMBER @zset $old 3 m STORE @small-set"),
    linear("GEORADIUSBYMEMBER_RO @zset $old 3 m").check(Unordered(1)),
    // Streams
    logarithmic("XADD @stream 99999999-* f $new"),
    linear("XADD @stream MAXLEN $count 99999999-* $fields"),
    logarithmic("XLEN @stream"),
    linear("XRANGE @stream - +"),
    logarithmic("XREVRANGE @stream $half - COUNT 3"),
    linear("XREAD STREAMS @stream $half"),
    logarithmic("XREAD COUNT 2 STREAMS @small-stream @none @stream 0 0 $half"),
    logarithmic("XDEL @stream 1 $half $count"),
    linear("XTRIM @stream MINID $half"),
    logarithmic("XSETID @stream 99999999"),
    logarithmic("XGROUP CREATE @stream new $half MKSTREAM"),
    logarithmic("XGROUP SETID @stream g 1"),
    linear("XGROUP DESTROY @stream g"),
    logarithmic("XGROUP CREATECONSUMER @stream g bob"),
    linear("XGROUP DELCONSUMER @stream g ann"),
    logarithmic("XREADGROUP GROUP g bob COUNT $two STREAMS @stream >"),
    linear("XREADGROUP GROUP g ann COUNT $batch STREAMS @stream @small-stream 0 >"),
    logarithmic("XACK @stream g 1 $half $count"),
    logarithmic("XACKDEL @stream g ACKED IDS 3 1 $half $count"),
    logarithmic("XDELEX @stream DELREF IDS 3 1 $half $count"),
    logarithmic("XPENDING @stream g"),
    linear("XPENDING @stream g - + $count ann").check(Strings),
    logarithmic("XCLAIM @stream g bob 0 $half $count FORCE"),
    linear("XAUTOCLAIM @stream g bob 0 2 COUNT $batch"),
    logarithmic("XINFO STREAM @stream FULL COUNT 2").check(Strings),
    logarithmic("XINFO GROUPS @stream"),
    logarithmic("XINFO CONSUMERS @stream g").check(Strings),
    linear("COPY @stream @none"),
    logarithmic("PERSIST @stream"),
    logarithmic("LPOP @stream"),
    logarithmic("XTRIM @list MAXLEN 0"),
    // Scripts
    logarithmic("EVAL $script 1 @list RPUSH $new"),
    linear("EVAL_RO $script 1 @list LRANGE 0 -1"),
    linear("EVALSHA $sha 1 @string GETSET $new"),
    logarithmic("EVALSHA_RO $sha 1 @zset ZSCORE $old"),
    logarithmic("FCALL write 1 @list RPUSH $new"),
    logarithmic("FCALL_RO read 1 @zset ZSCORE $old"),
    logarithmic("EVAL $script 1 @list RPOPLPUSH @small-list"),
    // Commands that Redis does not have
    linear("DYN.GET @string").check(WithContext("GET")),
    linear("DYN.PUT @string $new").check(WithContext("SET")),
    logarithmic("DYN.DEL @string").check(WithContext("DEL")),
    linear("DYN.SALVAGE @hash").check(Salvage),
    linear("DYN.HDUMP @expiring").check(Fields),
    linear("DYN.XDUMP @stream").check(NullIfAbsent),
    logarithmic("DYN.XLOAD @stream $part").check(NewGroup),
    linear("DYN.BACKUP DUMP @hash").check(NullIfAbsent),
];

#[test]
fn matrix_has_a_case_for_each_data_command() {
    let covered: BTreeSet<_> = CASES.iter().map(|case| case.row().name).collect();
    let wanted: BTreeSet<_> = served_rows().filter(|row| is_data_command(row)).map(|row| row.name).collect();
    let differing: Vec<_> = wanted.symmetric_difference(&covered).collect();
    assert!(differing.is_empty(), "CASES and the data commands of the table differ in {differing:?}");
}
