//! Turns a case and a shape into stored values and commands.
//!
//! | word | meaning |
//! |---|---|
//! | `@string`, `@list`, `@set`, `@hash`, `@zset` | a key of the trial's shape, with an expiry |
//! | `@number`, `@sketch`, `@lex` | a counter; a HyperLogLog; a sorted set with equal scores |
//! | `@stream` | a stream with ids from 1 on. The first half is pending for the consumer `ann` of the group `g` |
//! | `@expiring` | a hash whose fields expire before its key, except for a long one |
//! | `@small-set` and the like | a key with five elements |
//! | `@none`, `@none-too` | absent keys |
//! | `$old`, `$olds` | the middle element; a list of stored elements |
//! | `$new`, `$news` | a new element or value, which differs in each command; a list of them |
//! | `$fields`, `$scored` | that list with values; with scores |
//! | `$length` | the length of these lists |
//! | `$count`, `$half` | the number of stored elements; half of it |
//! | `$batch` | that number, or as many entries as one command delivers |
//! | `$two` | 2, or 1 if the long entry is above `DELIVERY_BYTES` |
//! | `$dump` | Redis' DUMP of the first key |
//! | `$part` | a part of a stream with the group `new`, which has read nothing |
//! | `$script`, `$sha` | [`SCRIPT`]; its digest |

use support::resp::{Client, Reply};

use crate::cases::Case;
use crate::deployment::CORE_TAGS;
use crate::sizes::{Settings, Shape};
use crate::wire::{Command, command};

/// Runs the command in its arguments on its key.
pub(crate) const SCRIPT: &str = "return redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2))";

/// Gives a server the functions `write` and `read`, which do the same.
pub(crate) fn load_library(client: &mut Client) -> Reply {
    let source = format!(
        "#!lua name=matrix\nlocal function run(KEYS, ARGV) {SCRIPT} end redis.register_function('write', run) \
         redis.register_function {{ function_name = 'read', callback = run, flags = {{ 'no-writes' }} }}"
    );
    client.command(&[b"FUNCTION", b"LOAD", b"REPLACE", source.as_bytes()])
}
/// In the year 2223.
const EXPIRY_MS: &str = "8000000000000";
const FIELD_EXPIRY_MS: &str = "7000000000000";
/// Bytes of the elements that one command stores.
const CHUNK_BYTES: usize = 400_000;
/// Bytes of the entries that one command delivers from a stream. Unlike Redis, a node stops at 8 MiB for all streams.
const DELIVERY_BYTES: usize = 4_000_000;

pub(crate) struct Fixture {
    case: &'static Case,
    settings: Settings,
    pub(crate) shape: Shape,
    /// The names of the case's keys.
    pub(crate) keys: Vec<String>,
}

impl Fixture {
    /// `id` tells its keys from those of other fixtures.
    pub(crate) fn new(case: &'static Case, settings: Settings, shape: Shape, id: &str) -> Self {
        let tagged = case.keys().into_iter().zip(CORE_TAGS.iter().rev().cycle());
        Self { case, settings, shape, keys: tagged.map(|(key, tag)| format!("{tag}{id}:{key}")).collect() }
    }

    /// The commands that store its values.
    pub(crate) fn writes(&self) -> Vec<Command> {
        let mut writes = Vec::new();
        for (word, key) in self.case.keys().into_iter().zip(&self.keys) {
            match word.strip_prefix("small-") {
                Some(kind) => {
                    let shape = Shape { element_bytes: self.shape.element_bytes, ..Shape::SMALL };
                    writes.extend(self.writes_of(kind, key, shape));
                }
                None if word.starts_with("none") || self.shape.count == 0 => {}
                None => writes.extend(self.writes_of(word, key, self.shape)),
            }
        }
        writes
    }

    /// The commands that set its expiries. After a checkpoint they also empty the redo logs.
    pub(crate) fn expiries(&self) -> Vec<Command> {
        self.keys.iter().map(|key| command!["PEXPIREAT", key, EXPIRY_MS]).collect()
    }

    fn writes_of(&self, kind: &str, key: &str, shape: Shape) -> Vec<Command> {
        let name = match kind {
            "string" => {
                let bytes = shape.long_bytes.unwrap_or(shape.bytes()).min(self.settings.argument_bytes());
                return vec![command!["SET", key, text(0, bytes)]];
            }
            "number" => return vec![command!["SET", key, shape.count.to_string()]],
            "stream" => return self.writes_of_stream(key, shape),
            "expiring" => return [self.writes_of("hash", key, shape), self.field_expiries(key, shape)].concat(),
            "list" => "RPUSH",
            "set" => "SADD",
            "sketch" => "PFADD",
            "hash" => "HSET",
            "zset" | "lex" => "ZADD",
            _ => panic!("unknown key @{kind}"),
        };
        let indexes: Vec<usize> = (0..shape.count).collect();
        let write = |indexes: &[usize]| {
            let mut write = command![name, key];
            for &index in indexes {
                let element = self.stored_element(shape, index);
                match kind {
                    "hash" => write.extend([element, (index % 10).to_string().into()]),
                    "zset" => write.extend([index.to_string().into(), element]),
                    "lex" => write.extend(["0".into(), element]),
                    _ => write.push(element),
                }
            }
            write
        };
        indexes.chunks(CHUNK_BYTES / shape.element_bytes).map(write).collect()
    }

    fn writes_of_stream(&self, key: &str, shape: Shape) -> Vec<Command> {
        let add = |index: usize| command!["XADD", key, (index + 1).to_string(), "f", self.stored_element(shape, index)];
        let pending: Vec<usize> = (0..(shape.count / 2).max(1)).collect();
        let deliver = |indexes: &[usize]| {
            command!["XREADGROUP", "GROUP", "g", "ann", "COUNT", indexes.len().to_string(), "STREAMS", key, ">"]
        };
        let deliveries = pending.chunks(DELIVERY_BYTES / shape.element_bytes).map(deliver);
        (0..shape.count).map(add).chain([command!["XGROUP", "CREATE", key, "g", "0"]]).chain(deliveries).collect()
    }

    fn field_expiries(&self, key: &str, shape: Shape) -> Vec<Command> {
        let short = (0..shape.count).filter(|index| shape.long_bytes.is_none() || *index != shape.count / 2);
        let fields: Command = short.map(|index| self.stored_element(shape, index)).collect();
        let write = |fields: &[Vec<u8>]| {
            [command!["HPEXPIREAT", key, FIELD_EXPIRY_MS, "FIELDS", fields.len().to_string()], fields.to_vec()].concat()
        };
        fields.chunks((CHUNK_BYTES / 2).div_ceil(shape.element_bytes)).map(write).collect()
    }

    /// The length at which an element of the case's collection takes `element_bytes` when it is packed.
    fn label_bytes(&self) -> usize {
        let overheads = [("@list", 4), ("@hash", 7), ("@expiring", 7), ("@zset", 13), ("@lex", 13)];
        let overhead = overheads.iter().find(|(key, _)| self.case.text.contains(key)).map_or(5, |(_, bytes)| *bytes);
        self.shape.element_bytes - overhead
    }

    fn stored_element(&self, shape: Shape, index: usize) -> Vec<u8> {
        match shape.long_bytes {
            // The command that stores it has to stay within the limit.
            Some(bytes) if index == shape.count / 2 => text(index, bytes.min(self.settings.argument_bytes() - 320)),
            _ => text(index, self.label_bytes()),
        }
    }

    /// The case's command for one of its repetitions. Redis has the fixture.
    pub(crate) fn command(&self, repetition: usize, redis: &mut Client) -> Command {
        let Shape { count, arguments, long_bytes, element_bytes, .. } = self.shape;
        let first_new = 10_000_000 + repetition * arguments;
        let new = |index| text(first_new + index, long_bytes.filter(|_| index == 0).unwrap_or(self.label_bytes()));
        let old = |index| self.stored_element(self.shape, index);
        let mut command = Command::new();
        for word in self.case.text.split(' ') {
            match word {
                "$old" => command.push(old(count / 2)),
                "$olds" => command.extend((repetition..repetition + arguments).map(old)),
                "$new" => command.push(new(0)),
                "$news" => command.extend((0..arguments).map(new)),
                "$fields" => command.extend((0..arguments).flat_map(|index| [new(index), "value".into()])),
                "$scored" => command.extend((0..arguments).flat_map(|index| [index.to_string().into(), new(index)])),
                "$length" => command.push(arguments.to_string().into()),
                "$count" => command.push(count.max(1).to_string().into()),
                "$half" => command.push((count / 2).max(1).to_string().into()),
                "$batch" => command.push(count.clamp(1, DELIVERY_BYTES / element_bytes).to_string().into()),
                "$two" => command.push(if long_bytes > Some(DELIVERY_BYTES) { "1" } else { "2" }.into()),
                "$part" => command.push(b"\xEEg\x03new\0\0\0".into()),
                "$script" => command.push(SCRIPT.into()),
                "$sha" => command.push(redis.command(&[b"SCRIPT", b"LOAD", SCRIPT.as_bytes()]).bytes().into()),
                "$dump" => command.push(match redis.command(&[b"DUMP", self.keys[0].as_bytes()]) {
                    Reply::Bulk(payload) => payload,
                    _ => "no payload".into(),
                }),
                _ => {
                    assert!(!word.starts_with('$'), "unknown argument {word}");
                    let key = self.case.keys().iter().position(|key| word.strip_prefix('@') == Some(key));
                    command.push(key.map_or(word, |at| &self.keys[at]).into());
                }
            }
        }
        command
    }
}

/// A string that sorts by its number. Its period is odd, so that a misplaced block shows.
pub(crate) fn text(number: usize, bytes: usize) -> Vec<u8> {
    let period = format!("{number:08}abc");
    let mut text = period.repeat(bytes.div_ceil(period.len())).into_bytes();
    text.truncate(bytes);
    text
}
