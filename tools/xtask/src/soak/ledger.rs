//! The keys that earlier phases have written and verified. Nobody writes them again, so later faults must not change them.
//!
//! The ledger deletes the keys of old phases, so that the data can level off. They must then stay deleted. It keeps those
//! of the first phase, which the last release wrote.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use support::resp::{Client, Reply, encode};

use super::cluster::{ask, wait_for};

/// The number of recent phases whose keys are kept.
const KEPT_PHASES: usize = 3;
const PIPELINE: usize = 100;
const EXAMPLES_MAX: usize = 10;

/// The digest of each key's value.
pub(super) type Contents = BTreeMap<String, u64>;

#[derive(Default)]
pub(super) struct Ledger {
    phases: Vec<Contents>,
}

impl Ledger {
    /// Checks the keys of earlier phases, and adds those with the name `run`. Returns the number that it has checked.
    pub(super) fn advance(&mut self, client: &mut Client, run: &str) -> Result<usize, String> {
        // A history's keys may expire, and have writes in doubt that nothing has settled.
        let is_of_history = |key: &String| key.contains(":consistency:") || key.contains(":transactions:");
        let (of_histories, keys): (Vec<_>, Vec<_>) = list(client, "torture:*")?.into_iter().partition(is_of_history);
        let (new, old): (Contents, Contents) = read(client, &keys)?.into_iter().partition(|(key, _)| key.contains(run));
        let expected = self.phases.iter().flatten().map(|(key, digest)| (key.clone(), *digest)).collect();
        let checked = compare(&expected, &old).map_err(|why| format!("the keys of earlier phases: {why}"))?;
        self.phases.push(new);
        if self.phases.len() > 1 + KEPT_PHASES {
            delete(client, &self.phases.remove(1).into_keys().collect::<Vec<_>>())?;
        }
        delete(client, &of_histories)?;
        ask(client, "SELECT 1")?;
        let of_histories = list(client, "torture:*")?;
        delete(client, &of_histories)?;
        Ok(checked)
    }
}

/// All keys of database 0 that have no expiry.
pub(super) fn read_all(client: &mut Client) -> Result<Contents, String> {
    let keys = list(client, "*")?;
    let expiries = pipelined(client, keys.iter().map(|key| vec!["PTTL", key]).collect())?;
    let lasting = keys.into_iter().zip(expiries).filter(|(_, expiry)| *expiry == Reply::Integer(-1));
    read(client, &lasting.map(|(key, _)| key).collect::<Vec<_>>())
}

/// Returns the number of keys if both are equal, and else the first differences.
pub(super) fn compare(expected: &Contents, found: &Contents) -> Result<usize, String> {
    let missing_or_changed = expected.iter().filter_map(|(key, digest)| match found.get(key) {
        None => Some(format!("{key} is lost")),
        Some(other) => (other != digest).then(|| format!("{key} has another value")),
    });
    let extra = found.keys().filter(|key| !expected.contains_key(*key)).map(|key| format!("{key} should not exist"));
    let differences: Vec<String> = missing_or_changed.chain(extra).collect();
    if differences.is_empty() {
        return Ok(expected.len());
    }
    Err(format!("{} differ: {}", differences.len(), differences[..differences.len().min(EXAMPLES_MAX)].join(", ")))
}

fn text(reply: &Reply) -> String {
    String::from_utf8_lossy(reply.bytes()).into_owned()
}

fn list(client: &mut Client, pattern: &str) -> Result<Vec<String>, String> {
    Ok(pipelined(client, vec![vec!["KEYS", pattern]])?[0].items().iter().map(text).collect())
}

fn delete(client: &mut Client, keys: &[String]) -> Result<(), String> {
    pipelined(client, keys.iter().map(|key| vec!["DEL", key]).collect()).map(drop)
}

fn read(client: &mut Client, keys: &[String]) -> Result<Contents, String> {
    let types = pipelined(client, keys.iter().map(|key| vec!["TYPE", key]).collect())?;
    let types: Vec<String> = types.iter().map(ToString::to_string).collect();
    let reads = keys.iter().zip(&types).map(|(key, kind)| match kind.as_str() {
        "+hash" => vec!["HGETALL", key],
        "+list" => vec!["LRANGE", key, "0", "-1"],
        "+set" => vec!["SMEMBERS", key],
        "+zset" => vec!["ZRANGE", key, "0", "-1", "WITHSCORES"],
        "+stream" => vec!["XRANGE", key, "-", "+"],
        _ => vec!["DYN.GET", key],
    });
    let values = pipelined(client, reads.collect())?;
    Ok(keys.iter().cloned().zip(types.iter().zip(&values).map(|(kind, value)| digest(kind, value))).collect())
}

/// Equal for equal values, whatever the order of fields, members and siblings, and whatever the causal context.
fn digest(kind: &str, value: &Reply) -> u64 {
    let items: Vec<String> = value.items().iter().map(ToString::to_string).collect();
    let mut parts: Vec<&[String]> = match kind {
        "+hash" => items.chunks(2).collect(),
        "+set" => items.chunks(1).collect(),
        "+list" | "+zset" | "+stream" => vec![&items],
        _ => items.chunks(1).skip(1).collect(),
    };
    parts.sort_unstable();
    let mut hasher = DefaultHasher::new();
    (kind, parts).hash(&mut hasher);
    hasher.finish()
}

/// Sends idempotent commands, and repeats a pipeline that has an error.
fn pipelined(client: &mut Client, commands: Vec<Vec<&str>>) -> Result<Vec<Reply>, String> {
    let mut all = Vec::new();
    for commands in commands.chunks(PIPELINE) {
        let mut bytes = Vec::new();
        for command in commands {
            encode(&mut bytes, &command.iter().map(|word| word.as_bytes()).collect::<Vec<_>>());
        }
        all.extend(wait_for(support::TIMEOUT, || {
            let replies = client.send(&bytes).and_then(|()| commands.iter().map(|_| client.read_reply()).collect());
            let replies: Vec<Reply> = replies.map_err(|error| format!("the checker's connection: {error}"))?;
            let error = commands.iter().zip(&replies).find_map(|(command, reply)| Some((command, reply.error()?)));
            error.map(|(command, error)| format!("{}: {error}", command.join(" "))).map_or(Ok(replies), Err)
        })?);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn array(words: &str) -> Reply {
        Reply::Aggregate(b'*', words.split(' ').map(|word| Reply::Bulk(word.into())).collect())
    }

    #[test]
    fn a_digest_ignores_only_what_has_no_meaning() {
        let is_same = |kind, one, other| digest(kind, &array(one)) == digest(kind, &array(other));
        assert!(is_same("+hash", "a 1 b 2", "b 2 a 1") && !is_same("+hash", "a 1 b 2", "a 2 b 1"));
        assert!(is_same("+string", "context x y", "other y x") && !is_same("+string", "context x y", "context x"));
        assert!(!is_same("+list", "a b", "b a"));
    }

    #[test]
    fn lost_changed_and_resurrected_keys_are_named() {
        let contents = |pairs: [(&str, u64); 3]| pairs.map(|(key, digest)| (key.to_owned(), digest)).into();
        let expected = contents([("a", 1), ("b", 2), ("c", 3)]);
        assert_eq!(compare(&expected, &expected), Ok(3));
        assert_eq!(
            compare(&expected, &contents([("a", 1), ("c", 4), ("d", 5)])).unwrap_err(),
            "3 differ: b is lost, c has another value, d should not exist"
        );
    }
}
