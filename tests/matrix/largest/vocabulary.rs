//! What the syntax of a command does not say: the values of its placeholders, the options that conflict, and the type of its key.
//!
//! A line of these tables begins with its *scope*: names of commands, names of groups with `@` in front, or `*` for all commands.
//! The name of a container includes its subcommands. Where one value is wanted, the first line that applies gives it.

use annulus::commands::table::Row;

use super::stored::Kind;
use Value::*;

/// What a request has in place of a placeholder. `request.rs` makes the bytes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Value {
    /// These words.
    Words(&'static str),
    /// A stored key. Further repetitions name a second one, and then absent keys.
    Key,
    /// The same, but the stored keys take turns, because the command fails for an absent key.
    StoredKey,
    /// The second stored key.
    SecondKey,
    /// An absent key. In a pipeline it is the `MovedKey` of the next command.
    NewKey,
    /// A stored key that the command takes away.
    MovedKey,
    /// A stored element, while there are enough.
    Element,
    /// An element that is not stored.
    NewElement,
    /// Any bytes, up to `proto-max-bulk-len`.
    Bytes,
    /// The name of the stored group or consumer.
    Name,
    /// A name that differs in each repetition and command.
    NewName,
    /// This text with a `NewName` behind it.
    Prefixed(&'static str),
    /// A pattern that matches everything.
    Pattern,
    /// The number of repetitions.
    Repetitions,
    /// The number of stored elements, or a batch of them in a pipeline.
    Count,
    /// The same. In place of repetitions it is negative, which allows a reply to repeat elements.
    Draws,
    /// The number of a stored element, from 1 on: a score, or the id of a stream's entry.
    Number,
    Longitude,
    Latitude,
    /// An offset near the end of the longest string, in units of which a byte has so many.
    Offset(usize),
    /// This text with a comment behind it, which makes a script as long as it may be.
    Source(&'static str),
    /// The reply to this command, in which `key` stands for the stored key.
    ReplyTo(&'static str),
    /// The id of the node, as a decimal number.
    NodeId,
}

impl Value {
    pub(super) fn can_be_long(self) -> bool {
        let is_key = matches!(self, Key | StoredKey | SecondKey | NewKey | MovedKey);
        is_key || matches!(self, Element | NewElement | Bytes | Name | NewName | Prefixed(_) | Pattern | Source(_))
    }
}

/// A script that touches its first key, if it has one.
pub(super) const SCRIPT: &str = "return KEYS[1] and redis.call('TYPE',KEYS[1])";
pub(super) const LIBRARY: &str = "#!lua name=largest\n\
    redis.register_function { function_name = 'count', callback = function(keys) return #keys end, flags = { 'no-writes' } }";

/// Scope, placeholders, value.
const VALUES: &[(&str, &str, Value)] = &[
    // Keys
    ("dyn.consistency", "key", Words("key")),
    ("rename renamenx", "key", MovedKey),
    ("xreadgroup", "key", StoredKey),
    ("msetnx", "key", NewKey),
    ("*", "key key1 source src sourcekey key-name", Key),
    ("*", "key2", SecondKey),
    ("*", "destination destkey dst newkey", NewKey),
    ("*", "db destination-db", Words("1")),
    // Elements and values
    ("sadd zadd geoadd hset hmset hsetnx hsetex pfadd", "member field element", NewElement),
    ("setbit bitfield", "value", Words("1")),
    ("restore", "value", ReplyTo("DUMP key")),
    ("*", "member member1 member2 field element pivot", Element),
    ("*", "value message comparison arg argument password", Bytes),
    ("*", "score", Number),
    ("*", "increment decrement weight bit", Words("1")),
    ("*", "longitude", Longitude),
    ("*", "latitude", Latitude),
    ("dyn.xload", "part", ReplyTo("DYN.XDUMP key")),
    // Counts and ranges
    ("*", "numkeys numfields numids", Repetitions),
    ("srandmember hrandfield zrandmember", "count", Draws),
    ("dyn.get dyn.put dyn.del dyn.consistency", "count", Words("1")),
    ("dyn.range", "count", Words("10000")),
    ("*", "count limit num-matches len", Count),
    ("setrange", "offset", Offset(1)),
    ("@bitmap", "offset", Offset(8)),
    ("zrangebylex zrevrangebylex zlexcount zremrangebylex dyn.range", "min", Words("-")),
    ("zrangebylex zrevrangebylex zlexcount zremrangebylex dyn.range", "max", Words("+")),
    ("zrange", "start", Words("-inf")),
    ("zrange", "stop", Words("+inf")),
    ("*", "min", Words("-inf")),
    ("*", "max", Words("+inf")),
    ("*", "start offset cursor first min-match-len threshold slot partition", Words("0")),
    ("select", "index", Words("1")),
    ("*", "stop end index rank", Words("-1")),
    ("*", "last", Words("3")),
    ("*", "radius width height", Words("40000000")),
    ("psubscribe punsubscribe", "pattern", Prefixed("*")),
    ("*", "pattern library-name-pattern parameter", Pattern),
    ("*", "encoding", Words("i64")),
    ("*", "operation", Words("INCRBY i64 0 1")),
    // Streams
    ("xgroup|create", "group", NewName),
    ("xgroup|createconsumer xclaim xautoclaim", "consumer", NewName),
    ("*", "group consumer", Name),
    ("xreadgroup", "id", Words(">")),
    ("xread xgroup", "id", Words("0")),
    ("*", "id", Number),
    ("*", "start-id", Words("-")),
    ("*", "end-id", Words("+")),
    ("*", "last-id entries-added", Words("99999999")),
    ("*", "lastid max-deleted-id entries-read min-idle-time ms", Words("0")),
    // Times. A blocking command waits for a millisecond, and nothing expires during a case.
    ("xread xreadgroup", "milliseconds", Words("1")),
    ("wait waitaof client|pause", "timeout", Words("1")),
    ("*", "timeout", Words("0.001")),
    ("dyn.admin", "seconds", Words("60")),
    ("*", "seconds milliseconds ttl", Words("100000000")),
    ("*", "unix-time-seconds", Words("8000000000")),
    ("*", "unix-time-milliseconds", Words("8000000000000")),
    // Scripts
    ("*", "script", Source(SCRIPT)),
    ("*", "function-code", Source(LIBRARY)),
    ("*", "sha1", ReplyTo("SCRIPT LOAD script")),
    ("*", "serialized-value", ReplyTo("FUNCTION DUMP")),
    ("*", "function", Words("count")),
    ("*", "library-name", Words("largest")),
    // The connection and the server
    ("*", "channel prefix", NewName),
    ("*", "shardchannel", Prefixed("{one-slot}")),
    ("*", "clientname connection-name libname section command-name module-name master-name", NewName),
    ("acl|setuser", "username", Words("largest")),
    ("acl|deluser", "username", NewName),
    ("*", "username", Words("default")),
    ("*", "rule", Prefixed("~")),
    ("dyn.trace", "command", Words("RPUSH")),
    ("latency|histogram", "command", Words("get")),
    ("*", "command", Words("MGET")),
    ("*", "category", Words("read")),
    ("*", "type", Words("string")),
    ("*", "bits", Words("4096")),
    ("*", "yes", Words("yes")),
    ("*", "auto", Words("auto")),
    ("*", "protover", Words("3")),
    ("*", "client-id", Number),
    ("*", "ip:port", Words("127.0.0.1:1")),
    ("*", "numreplicas numlocal", Words("0")),
    ("dyn.admin|plan", "node", NewName),
    ("*", "node", NodeId),
    ("*", "hashes", Words("ninebytes")),
];

/// Scope, and options that a request leaves out, because they conflict with others or make the command do less. It has all other
/// options, and of each choice the first one that is left.
const OMITTED: &[(&str, &str)] = &[
    ("*", "NX XX GT LT FNX FXX IFEQ IFNE INCR ANY REV NOVALUES NOSCORES"),
    ("@stream", "NOMKSTREAM NOACK JUSTID KEEPREF = TIME"),
    ("xadd", "MAXLEN MINID"),
    ("xtrim", "~ LIMIT"),
    ("lcs", "LEN"),
    ("restore", "ABSTTL IDLETIME FREQ"),
    ("sort sort_ro", "BY GET"),
    ("georadius georadiusbymember sort", "STORE STOREDIST"),
    ("dyn.put dyn.del dyn.consistency", "CONTEXT REPEATABLE ATTRIBUTES"),
    ("dyn.xdump dyn.backup|dump", "cursor selection"),
    ("dyn.backup", "cut"),
    ("dyn.admin", "number node FINALIZE IMPORT"),
    ("dyn.admin|users", "CHECK"),
    ("client|tracking", "REDIRECT OPTIN OPTOUT"),
    ("client|list", "TYPE"),
    ("command|list", "MODULE ACLCAT"),
];

/// Scope, and a further form of its commands. `+` takes an option, `-` leaves one out, `=` gives a placeholder a word, and `@`
/// selects the kind of the stored value.
const VARIANTS: &[(&str, &str)] = &[
    ("georadius georadiusbymember", "+STORE -WITHCOORD -WITHDIST -WITHHASH"),
    ("sort", "+STORE"),
    ("xadd", "+MAXLEN -~ -LIMIT"),
    ("xreadgroup", "id=0"),
    ("dump restore copy rename", "@stream"),
    ("dump restore copy rename", "@expiring"),
    ("dump restore copy rename", "@list"),
];

/// Scope, and what is stored before a case.
const KINDS: &[(&str, Kind)] = &[
    ("incr incrby decr decrby incrbyfloat dyn.trace", Kind::Nothing),
    ("mget mset msetnx msetex del unlink exists touch watch exec", Kind::Keys),
    ("keys scan randomkey dbsize flushall flushdb dyn.range dyn.backup|versions", Kind::Keys),
    ("cluster|getkeysinslot cluster|countkeysinslot", Kind::Keys),
    ("httl hpttl hexpiretime hpexpiretime hpersist hgetdel dyn.hdump", Kind::Expiring),
    ("hincrby hincrbyfloat", Kind::Counters),
    ("lcs", Kind::Texts),
    ("@string @bitmap dyn.get dyn.put dyn.del", Kind::String),
    ("@hyperloglog", Kind::Sketch),
    ("@list", Kind::List),
    ("@set", Kind::Set),
    ("@hash", Kind::Hash),
    ("@sorted-set @generic memory|usage dyn.salvage dyn.backup|dump dyn.admin|key", Kind::SortedSet),
    ("@geo", Kind::Places),
    ("@stream", Kind::Stream),
    ("*", Kind::Nothing),
];

/// Scope, and why the test does not send these commands.
const SPARED: &[(&str, &str)] = &[
    ("shutdown", "it ends the node"),
    ("config|set dyn.admin|keyspace dyn.admin|compaction dyn.admin|reload", "it reconfigures the node"),
    ("config|resetstat", "it resets the figures that the test reads"),
    ("dyn.admin|join dyn.admin|leave dyn.admin|remove dyn.admin|forget", "it changes the members"),
    ("dyn.admin|apply dyn.admin|weight dyn.admin|ring-cores", "it moves partitions"),
    ("dyn.admin|snapshot dyn.admin|backup dyn.backup|cut dyn.backup|upload", "it starts a backup, which outlasts it"),
];

/// The scope of commands that wait for a change on all nodes. Their pipelines are short.
const SLOW: &str =
    "flushall flushdb acl|setuser acl|deluser function|load function|restore function|delete function|flush";

/// Scope, and an error that is the right reply to these requests.
const EXPECTED_ERRORS: &[(&str, &str)] = &[
    ("quit", super::nodes::CLOSED),
    // It follows the error of a queued command, which is judged by itself.
    ("exec", "because of previous errors"),
    ("client|kill", "No such client"),
    ("dyn.admin|plan", "no node"),
    ("dyn.admin", "BUSY this core waits for as many answers"),
    ("script|kill function|kill", "NOTBUSY"),
];

/// Parts of the errors for the limits of `limits.md`, and for the pages of one command in `performance.md`.
const LIMIT_ERRORS: &[&str] = &["at most", "exceed", "fit into memory-limit", "MiB of the collection"];

fn applies(scope: &str, row: &Row) -> bool {
    let container = row.name.split('|').next();
    let names_row = |word| word == "*" || word == row.name || Some(word) == container;
    scope.split(' ').any(|word| names_row(word) || word.strip_prefix('@') == Some(row.group.name()))
}

fn lines_for<T: Copy>(table: &[(&str, T)], row: &Row) -> Vec<T> {
    table.iter().filter(|(scope, _)| applies(scope, row)).map(|(_, entry)| *entry).collect()
}

pub(super) fn value(row: &Row, placeholder: &str) -> Value {
    let has_placeholder = |names: &str| names.split(' ').any(|name| name == placeholder);
    let line = VALUES.iter().find(|(scope, names, _)| has_placeholder(names) && applies(scope, row));
    let Some((_, _, value)) = line else {
        panic!("{} has the placeholder `{placeholder}`: give it a value in VALUES of {}", row.title(), file!());
    };
    *value
}

pub(super) fn omitted_options(row: &Row) -> Vec<&'static str> {
    lines_for(OMITTED, row).into_iter().flat_map(|options| options.split(' ')).collect()
}

pub(super) fn variants(row: &Row) -> Vec<&'static str> {
    lines_for(VARIANTS, row)
}

pub(super) fn kind(row: &Row) -> Kind {
    lines_for(KINDS, row)[0]
}

pub(super) fn is_slow(row: &Row) -> bool {
    applies(SLOW, row)
}

pub(super) fn is_spared(row: &Row) -> bool {
    !lines_for(SPARED, row).is_empty()
}

pub(super) fn is_expected_error(row: &Row, error: &str) -> bool {
    lines_for(EXPECTED_ERRORS, row).iter().any(|text| error.contains(text))
}

pub(super) fn is_limit_error(error: &str) -> bool {
    LIMIT_ERRORS.iter().any(|text| error.contains(text))
}

#[test]
fn the_scopes_name_only_served_commands() {
    let texts = [OMITTED, VARIANTS, SPARED, EXPECTED_ERRORS].concat();
    let scopes = texts.iter().map(|line| line.0).chain(KINDS.iter().map(|line| line.0)).chain([SLOW]);
    for word in scopes.chain(VALUES.iter().map(|line| line.0)).flat_map(|scope| scope.split(' ')) {
        assert!(crate::cases::served_rows().any(|row| applies(word, row)), "no served command matches {word}");
    }
}
