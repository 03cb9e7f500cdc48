//! Dynamo's siblings on top of the reference server. A write replaces only the versions that were there when it ran.

use std::collections::BTreeMap;
use std::time::Duration;

use super::reference::{Server, Session, Stored};
use crate::Request;
use crate::random::Random;

/// A database and a name.
type Key = (usize, String);

struct Version {
    id: u64,
    /// The live version with the highest rank shows. Ranks are random, as under arbitrary clocks, but an exact command
    /// loses to a blind write that it has not seen.
    rank: usize,
    /// `None` for a tombstone.
    stored: Option<Stored>,
}

#[derive(Default, Clone)]
pub(crate) struct Write {
    changes: Vec<(Key, Option<Stored>)>,
    /// The write replaces the versions up to this id.
    context: u64,
    /// The key of an exact command.
    lock: Option<Key>,
    is_second: bool,
}

impl Write {
    pub(crate) fn blocks(&self, session: &Session, request: &Request) -> bool {
        self.lock.is_some() && self.lock == lock(session, request)
    }
}

#[derive(Default)]
pub(crate) struct SiblingStore {
    server: Server,
    versions: BTreeMap<Key, Vec<Version>>,
    latest_id: u64,
}

impl SiblingStore {
    /// Returns the reply and the write, which has no effect before [`Self::commit`].
    pub(crate) fn run(&mut self, session: &mut Session, request: &Request, now: Duration) -> (String, Write) {
        let now_ms = now.as_millis() as u64;
        let is_alive = |stored: &&Stored| stored.expires_ms.is_none_or(|expiry| now_ms < expiry);
        self.server.databases = Default::default();
        for ((database, name), versions) in &self.versions {
            let alive =
                versions.iter().filter_map(|version| Some((version.rank, version.stored.as_ref().filter(is_alive)?)));
            let winner = alive.max_by_key(|(rank, _)| *rank);
            self.server.databases[*database].extend(winner.map(|(_, stored)| (name.clone(), stored.clone())));
        }
        let (before, lock) = (self.server.databases.clone(), lock(session, request));
        let reply = self.server.run(session, &request.commands, now_ms);
        let mut changes = BTreeMap::new();
        for (database, (before, after)) in before.iter().zip(&self.server.databases).enumerate() {
            for name in before.keys().chain(after.keys()).filter(|name| before.get(*name) != after.get(*name)) {
                changes.insert((database, name.clone()), after.get(name).cloned());
            }
        }
        (reply, Write { changes: changes.into_iter().collect(), context: self.latest_id, lock, is_second: false })
    }

    pub(crate) fn commit(&mut self, write: &Write, random: &mut Random) {
        for (key, stored) in &write.changes {
            self.latest_id += 1;
            self.server.last_commits.insert(key.clone(), self.latest_id);
            let versions = self.versions.entry(key.clone()).or_default();
            versions.retain(|version| version.id > write.context);
            let rank = if write.lock.is_some() { 0 } else { 1 + random.below(1 << 30) };
            versions.push(Version { id: self.latest_id, rank, stored: stored.clone() });
        }
    }

    /// The coordinator's second write of a blind write, for the keys that have got siblings.
    pub(crate) fn second_write(&self, first: &Write) -> Option<Write> {
        let changes = first.changes.iter().filter(|(key, _)| self.versions[key].len() > 1).cloned().collect();
        let second = Write { changes, context: self.latest_id, lock: None, is_second: true };
        (first.lock.is_none() && !first.is_second).then_some(second)
    }
}

/// The key of an exact request.
fn lock(session: &Session, request: &Request) -> Option<Key> {
    let is_transaction = request.commands.len() > 1;
    let command = &request.commands[usize::from(is_transaction)];
    let words: Vec<&str> = command.iter().map(|word| str::from_utf8(word).unwrap()).collect();
    let name = match words[..] {
        ["SET", name, _] if is_transaction && session.is_watching() => name,
        ["SET", _, _] | ["SET", _, _, "PX", _] | ["MSET" | "MGET" | "SELECT" | "PUBLISH" | "WATCH", ..] => return None,
        ["GET" | "EXISTS", _] if !is_transaction => return None,
        ["EVAL", _, _, name, ..] | [_, name, ..] => name,
        _ => return None,
    };
    Some((session.database, name.to_owned()))
}
