//! Parses a template. Words are quoted as in redis-cli, and a semicolon outside quotes ends a command.

use std::str::{Bytes, FromStr};

use super::{Command, Part, ReplyKind, Template};

/// Maximum commands in a template.
const COMMANDS_MAX: usize = 10_000;
/// Commands after which the replies no longer match the requests one to one in RESP2.
const UNSUPPORTED: &str =
    "subscribe psubscribe ssubscribe unsubscribe punsubscribe sunsubscribe monitor sync psync hello";
/// Commands that reply with nil or an empty array if they find nothing.
const LOOKUPS: &str = "get getex getdel hget hgetall hkeys hvals hrandfield lindex lrange lpop rpop blpop brpop lmpop \
    blmpop lmove blmove rpoplpush brpoplpush smembers spop srandmember zscore zrank zrevrank zrange zrevrange \
    zrangebyscore zrevrangebyscore zrangebylex zrevrangebylex zrandmember zpopmin zpopmax bzpopmin bzpopmax zmpop bzmpop \
    xrange xrevrange xread xreadgroup dyn.range";

fn is_among(names: &str, name: &str) -> bool {
    names.split(' ').any(|other| other == name)
}

impl FromStr for Template {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut has_key = false;
        let mut is_in_multi = false;
        let mut commands = Vec::new();
        for words in split(text)? {
            let name = String::from_utf8_lossy(&words[0]).to_lowercase();
            let mutes = name == "client" && words.get(1).is_some_and(|word| word.eq_ignore_ascii_case(b"reply"));
            if mutes || is_among(UNSUPPORTED, &name) {
                return Err(format!("{name} cannot be measured: each command must get one RESP2 reply"));
            }
            if is_among("multi exec discard", &name) {
                is_in_multi = name == "multi";
            }
            let reply = match name.as_str() {
                "exec" => ReplyKind::Exec,
                "mget" | "hmget" | "zmscore" => ReplyKind::Lookups,
                name if is_among(LOOKUPS, name) => ReplyKind::Lookup,
                _ => ReplyKind::Other,
            };
            let words = words.iter().map(|word| parts(word, &mut has_key)).collect::<Result<_, _>>()?;
            commands.push(Command { name, words, reply });
        }
        if is_in_multi {
            return Err("MULTI needs its EXEC in the same template, as in 'MULTI; INCR __key__; EXEC'".to_owned());
        }
        if !(1..=COMMANDS_MAX).contains(&commands.len()) {
            return Err(format!("a template has 1 to {COMMANDS_MAX} commands"));
        }
        let routing_word = commands.iter().enumerate().find_map(|(index, command)| Some((index, first_key(command)?)));
        Ok(Self { commands, routing_word })
    }
}

/// The position of a command's first key, if it has one.
fn first_key(command: &Command) -> Option<usize> {
    let is_text =
        |word: &[Part], wanted: &[u8]| matches!(word, [Part::Text(text)] if text.eq_ignore_ascii_case(wanted));
    let position = match command.name.as_str() {
        "eval" | "evalsha" | "eval_ro" | "evalsha_ro" | "fcall" | "fcall_ro" | "blmpop" | "bzmpop" => 3,
        "lmpop" | "zmpop" | "sintercard" | "zintercard" | "zinter" | "zunion" | "zdiff" | "msetex" => 2,
        "bitop" | "object" | "memory" | "xgroup" | "xinfo" => 2,
        "xread" | "xreadgroup" => command.words.iter().position(|word| is_text(word, b"streams"))? + 1,
        _ => 1,
    };
    (position < command.words.len()).then_some(position)
}

/// Splits a template into commands, and those into words. No command is empty.
fn split(text: &str) -> Result<Vec<Vec<Vec<u8>>>, String> {
    let terminated = format!("{text};");
    let mut bytes = terminated.bytes();
    let mut commands = Vec::new();
    let mut words = Vec::new();
    let mut word: Option<Vec<u8>> = None;
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' | b'\'' => {
                let closed = unquote(byte, &mut bytes, word.get_or_insert_default());
                closed.ok_or("a quote is not closed, or \\x lacks its two hexadecimal digits")?;
            }
            b';' => {
                words.extend(word.take());
                commands.push(std::mem::take(&mut words));
            }
            _ if byte.is_ascii_whitespace() => words.extend(word.take()),
            _ => word.get_or_insert_default().push(byte),
        }
    }
    commands.retain(|words| !words.is_empty());
    Ok(commands)
}

/// Appends the bytes before the closing quote. Only double quotes have escapes.
fn unquote(quote: u8, bytes: &mut Bytes<'_>, word: &mut Vec<u8>) -> Option<()> {
    loop {
        word.push(match bytes.next()? {
            byte if byte == quote => return Some(()),
            b'\\' if quote == b'"' => match bytes.next()? {
                b'n' => b'\n',
                b'r' => b'\r',
                b't' => b'\t',
                b'x' => u8::from_str_radix(str::from_utf8(&[bytes.next()?, bytes.next()?]).ok()?, 16).ok()?,
                byte => byte,
            },
            byte => byte,
        });
    }
}

/// Splits a word into text and placeholders. `has_key` says whether the template had a `__key__` before.
fn parts(mut word: &[u8], has_key: &mut bool) -> Result<Vec<Part>, String> {
    let mut parts = Vec::new();
    while let Some((&byte, rest)) = word.split_first() {
        if let Some(name) = placeholder_name(word) {
            parts.push(placeholder(name, has_key)?);
            word = &word[name.len() + 4..];
            continue;
        }
        match parts.last_mut() {
            Some(Part::Text(text)) => text.push(byte),
            _ => parts.push(Part::Text(vec![byte])),
        }
        word = rest;
    }
    Ok(parts)
}

/// The name, if `text` begins with `__name__`.
fn placeholder_name(text: &[u8]) -> Option<&str> {
    let rest = text.strip_prefix(b"__")?;
    let name = &rest[..rest.windows(2).position(|pair| pair == b"__")?];
    let is_name =
        name.first()?.is_ascii_alphabetic() && name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_');
    str::from_utf8(name).ok().filter(|_| is_name)
}

fn placeholder(name: &str, has_key: &mut bool) -> Result<Part, String> {
    match name {
        "key" if std::mem::replace(has_key, true) => Ok(Part::FurtherKey),
        "key" | "same_key" => Ok(Part::FirstKey),
        "number" => Ok(Part::Number),
        "prefix" => Ok(Part::Prefix),
        "data" => Ok(Part::Data),
        _ => random_range(name).ok_or_else(|| {
            format!(
                "__{name}__ is none of __key__, __same_key__, __number__, __prefix__, __data__ and __rand_MIN_MAX__"
            )
        }),
    }
}

fn random_range(name: &str) -> Option<Part> {
    let (least, most) = name.strip_prefix("rand_")?.split_once('_')?;
    let (least, most): (u64, u64) = (least.parse().ok()?, most.parse().ok()?);
    (least <= most).then_some(Part::Random(least..=most))
}
