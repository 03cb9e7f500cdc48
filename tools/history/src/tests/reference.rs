//! A sequential in-memory Redis that shares no code with the checker's model.

use std::collections::BTreeMap;

use crate::resp::{COMPARE_AND_SET, Command};

#[derive(Clone, PartialEq)]
pub(crate) struct Stored {
    value: String,
    pub expires_ms: Option<u64>,
    revision: u64,
}

/// The revision of a key's value, and the key's last commit.
type Revision = (Option<u64>, Option<u64>);

#[derive(Default, Clone)]
pub(crate) struct Session {
    pub database: usize,
    /// The watched key's name and revision.
    watch: Option<(String, Revision)>,
}

impl Session {
    pub(crate) fn is_watching(&self) -> bool {
        self.watch.is_some()
    }

    pub(crate) fn unwatch(&mut self) {
        self.watch = None;
    }
}

#[derive(Default, Clone)]
pub(crate) struct Server {
    pub databases: [BTreeMap<String, Stored>; 2],
    /// The number of the last committed write, by database and name.
    pub last_commits: BTreeMap<(usize, String), u64>,
    revision: u64,
    now_ms: u64,
}

pub(crate) fn bulk(value: Option<&str>) -> String {
    value.map_or("$-1\r\n".to_owned(), |value| format!("${}\r\n{value}\r\n", value.len()))
}

fn integer(number: impl std::fmt::Display) -> String {
    format!(":{number}\r\n")
}

fn array(elements: &[String]) -> String {
    format!("*{}\r\n{}", elements.len(), elements.concat())
}

const OK: &str = "+OK\r\n";

impl Server {
    /// Runs a request, and returns the reply of its last command.
    pub(crate) fn run(&mut self, session: &mut Session, commands: &[Command], now_ms: u64) -> String {
        self.now_ms = now_ms;
        for database in &mut self.databases {
            database.retain(|_, stored| stored.expires_ms.is_none_or(|expiry| now_ms < expiry));
        }
        let [_, queued @ .., _] = commands else { return self.command(session, &commands[0]) };
        if session.watch.take().is_some_and(|(name, revision)| self.revision_of(session, &name) != revision) {
            return "*-1\r\n".to_owned();
        }
        array(&queued.iter().map(|command| self.command(session, command)).collect::<Vec<_>>())
    }

    fn revision_of(&self, session: &Session, name: &str) -> Revision {
        let of_value = self.databases[session.database].get(name).map(|stored| stored.revision);
        (of_value, self.last_commits.get(&(session.database, name.to_owned())).copied())
    }

    fn command(&mut self, session: &mut Session, command: &Command) -> String {
        let words: Vec<&str> = command.iter().map(|word| str::from_utf8(word).unwrap()).collect();
        let database = session.database;
        match words[..] {
            ["SELECT", number] => session.database = number.parse().unwrap(),
            ["WATCH", name] => session.watch = Some((name.to_owned(), self.revision_of(session, name))),
            ["FLUSHALL"] => self.databases = Default::default(),
            ["FLUSHDB"] => self.databases[database].clear(),
            ["PUBLISH", ..] => return integer(1),
            ["MSET", ref pairs @ ..] => pairs.chunks(2).for_each(|pair| self.put(database, pair[0], pair[1], None)),
            ["MGET", ref names @ ..] => {
                return array(&names.iter().map(|name| self.on_key(database, name, &["GET"])).collect::<Vec<_>>());
            }
            ["EVAL", script, _, name, expected, ref new @ ..] => {
                let is_equal = self.databases[database].get(name).is_some_and(|stored| stored.value == expected);
                if is_equal && script == COMPARE_AND_SET {
                    self.put(database, name, new[0], None);
                } else if is_equal {
                    self.databases[database].remove(name);
                }
                return integer(u8::from(is_equal));
            }
            [verb, name, ref rest @ ..] => return self.on_key(database, name, &[&[verb], rest].concat()),
            _ => panic!("{words:?}"),
        }
        OK.to_owned()
    }

    fn put(&mut self, database: usize, name: &str, value: &str, expires_ms: Option<u64>) {
        self.revision += 1;
        let stored = Stored { value: value.to_owned(), expires_ms, revision: self.revision };
        self.databases[database].insert(name.to_owned(), stored);
    }

    fn on_key(&mut self, database: usize, name: &str, words: &[&str]) -> String {
        let old = self.databases[database].get(name).cloned();
        let (value, expiry) = (old.as_ref().map(|old| old.value.as_str()), old.as_ref().and_then(|old| old.expires_ms));
        let has = |option: &str| words[1..].contains(&option);
        let new_expiry =
            (has("PX") || words[0] == "PEXPIRE").then(|| self.now_ms + words[words.len() - 1].parse::<u64>().unwrap());
        match words[0] {
            "GET" => bulk(value),
            "EXISTS" => integer(u8::from(old.is_some())),
            "SET" | "GETSET" => {
                let is_skipped = if old.is_some() { has("NX") } else { has("XX") };
                if !is_skipped {
                    self.put(database, name, words[1], if has("KEEPTTL") { expiry } else { new_expiry });
                }
                match (words[0] == "GETSET" || has("GET"), is_skipped) {
                    (true, _) => bulk(value),
                    (false, true) => bulk(None),
                    (false, false) => OK.to_owned(),
                }
            }
            "GETDEL" => bulk(self.databases[database].remove(name).and(value)),
            "DEL" | "UNLINK" => integer(u8::from(self.databases[database].remove(name).is_some())),
            "INCR" | "INCRBY" => {
                let Ok(number) = value.unwrap_or("0").parse::<u64>() else {
                    return "-ERR value is not an integer or out of range\r\n".to_owned();
                };
                let sum = number + words.get(1).map_or(1, |amount| amount.parse().unwrap());
                self.put(database, name, &sum.to_string(), expiry);
                integer(sum)
            }
            "APPEND" => {
                let text = [value.unwrap_or(""), words[1]].concat();
                self.put(database, name, &text, expiry);
                integer(text.len())
            }
            "PEXPIRE" | "PERSIST" | "GETEX" => {
                let changed = value.filter(|_| expiry.is_some() || new_expiry.is_some());
                changed.inspect(|value| self.put(database, name, value, new_expiry));
                if words[0] == "GETEX" { bulk(value) } else { integer(u8::from(changed.is_some())) }
            }
            _ => panic!("{words:?}"),
        }
    }
}
