//! Replays the commands of an AOF in memory.
//!
//! A server logs only commands that had an effect, in a deterministic form: SPOP as SREM, INCRBYFLOAT as SET, a script
//! as its writes, an expiry as an absolute time. It logs DEL when a key expires, so no key expires during the replay.
//!
//! A handler returns `None` if it cannot replay a command exactly. The keys that the command writes then become
//! [`Data::Unknown`], as do keys that are later computed from them, until they are deleted or replaced.

use std::collections::BTreeMap;

use annulus_rdb::{Entry, PayloadError, Unsupported};

use super::database::{Data, Database, LIMITS, unsigned};
use super::{Filter, Verdict, collections, hash, stream, strings};
use crate::command_line::transfer::libraries::{self, Libraries};
use crate::commands::data::parse_integer;
use crate::commands::elements::is;
use crate::commands::{Args, table};

const ARRAY_WRITES: [&str; 7] = ["ARSET", "ARMSET", "ARINSERT", "ARRING", "ARSEEK", "ARDEL", "ARDELRANGE"];

pub(super) struct Replay {
    databases: BTreeMap<u64, Database>,
    selected: u64,
    pub(super) libraries: Libraries,
    /// No offset pads a string beyond this length.
    string_bytes_max: usize,
}

impl Replay {
    pub(super) fn new(string_bytes_max: usize) -> Self {
        Self { databases: BTreeMap::new(), selected: 0, libraries: Libraries::new(), string_bytes_max }
    }

    pub(super) fn begin_file(&mut self) {
        self.selected = 0;
    }

    pub(super) fn insert(&mut self, entry: Entry, library: Option<Vec<u8>>) {
        match entry.value {
            Err(Unsupported::Function) => self.put_library(library.unwrap_or_default()),
            value => self.database(entry.database).put(&entry.key, Data::of(value), entry.expires_ms),
        }
    }

    fn put_library(&mut self, source: Vec<u8>) {
        self.libraries.insert(libraries::name_in(&source), source);
    }

    fn change_libraries(&mut self, words: Args<'_>) -> Option<()> {
        match words {
            [action, .., source] if is(action, "LOAD") => self.put_library(source.to_vec()),
            [action, name] if is(action, "DELETE") => drop(self.libraries.remove(*name)),
            [action, ..] if is(action, "FLUSH") => self.libraries.clear(),
            [action, payload, policy @ ..] if is(action, "RESTORE") => {
                if policy.iter().any(|policy| is(policy, "FLUSH")) {
                    self.libraries.clear();
                }
                for source in annulus_rdb::restore_libraries(payload, libraries::DECODED_BYTES_MAX).ok()? {
                    self.put_library(source);
                }
            }
            _ => return None,
        }
        Some(())
    }

    pub(super) fn key_count(&self) -> u64 {
        self.databases.values().map(|database| database.items.len() as u64).sum()
    }

    pub(super) fn verdicts(&self, filter: Filter<'_>) -> impl Iterator<Item = Verdict> {
        self.databases.iter().flat_map(move |(&database, keys)| {
            keys.items.iter().map(move |(key, item)| {
                let value = item.data.to_value(filter.value_bytes_max).ok_or(Unsupported::TooLarge);
                let entry = Entry { database, key: key.clone(), expires_ms: item.expires_ms, value };
                match (filter.judge(entry), &item.data) {
                    (Verdict::Unsupported(_, key), Data::Unknown(kind)) => Verdict::Unsupported(kind.clone(), key),
                    (verdict, _) => verdict,
                }
            })
        })
    }

    /// Returns `None` if neither the command's effect nor its keys are known.
    pub(super) fn apply(&mut self, args: Args<'_>) -> Option<()> {
        let name = str::from_utf8(args.first()?).ok()?.to_ascii_uppercase();
        if table::resolve(args[0], args.get(1).copied()).is_ok_and(|row| !row.check_arity(args.len())) {
            return None;
        }
        match (name.as_str(), &args[1..]) {
            // PFCOUNT changes only the cached cardinality.
            ("PING" | "PUBLISH" | "SPUBLISH" | "SCRIPT" | "PFCOUNT", _) => {}
            ("FUNCTION", words) => self.change_libraries(words)?,
            ("SELECT", [number]) => self.selected = unsigned(number)? as u64,
            ("FLUSHALL", _) => self.databases.clear(),
            ("FLUSHDB", _) => *self.database(self.selected) = Database::default(),
            ("SWAPDB", [one, other]) => {
                let (one, other) = (unsigned(one)? as u64, unsigned(other)? as u64);
                let moved = [(other, self.databases.remove(&one)), (one, self.databases.remove(&other))];
                self.databases.extend(moved.into_iter().filter_map(|(number, keys)| Some((number, keys?))));
            }
            ("MOVE", [key, number, options @ ..]) => {
                self.transfer(&name, key, key, &[&[&b"DB"[..], *number], options].concat())?
            }
            ("RENAME" | "RENAMENX" | "COPY", [from, to, options @ ..]) => self.transfer(&name, from, to, options)?,
            (name, [key, ..]) => {
                let database = self.databases.entry(self.selected).or_default();
                if ARRAY_WRITES.contains(&name) {
                    database.mark_unknown(key, Unsupported::Array);
                } else if write(database, name, args, self.string_bytes_max).is_none() {
                    for key in written_keys(name, args).filter(|keys| !keys.is_empty())? {
                        database.mark_unknown(key, format_args!("keys whose {name} cannot be replayed"));
                    }
                }
                database.remove_if_empty(key);
            }
            _ => return None,
        }
        Some(())
    }

    fn database(&mut self, number: u64) -> &mut Database {
        self.databases.entry(number).or_default()
    }

    /// Moves or copies a key with its expiry. The options are those of COPY.
    fn transfer(&mut self, name: &str, from: &[u8], to: &[u8], options: Args<'_>) -> Option<()> {
        let (mut target, mut replaces, mut options) = (self.selected, name == "RENAME", options.iter());
        while let Some(option) = options.next() {
            match &option.to_ascii_uppercase()[..] {
                b"DB" => target = unsigned(options.next()?)? as u64,
                b"REPLACE" => replaces = true,
                _ => return None,
            }
        }
        if replaces || !self.database(target).has(to) {
            let items = &mut self.database(self.selected).items;
            let item = if name == "COPY" { items.get(from).cloned() } else { items.remove(from) };
            self.database(target).items.extend(item.map(|item| (to.to_vec(), item)));
        }
        Some(())
    }
}

/// Runs a command within one database. It has at least one argument.
fn write(database: &mut Database, name: &str, args: Args<'_>, string_bytes_max: usize) -> Option<()> {
    let (key, rest) = (args[1], &args[2..]);
    match (name, rest) {
        ("DEL" | "UNLINK" | "GETDEL", _) => {
            for key in &args[1..] {
                database.items.remove(*key);
            }
        }
        // A condition such as IFEQ or GT has held, or the command would not be logged.
        ("DELEX" | "DELIFEQ", _) => drop(database.items.remove(key)),
        ("PEXPIREAT", [at_ms, ..]) => database.items.get_mut(key)?.expires_ms = Some(parse_integer(at_ms)?),
        ("PERSIST", []) => database.items.get_mut(key)?.expires_ms = None,
        ("RESTORE" | "RESTORE-ASKING", [expiry, payload, options @ ..]) => {
            let expires_ms = match parse_integer(expiry)? {
                0 => None,
                at_ms if options.iter().any(|option| is(option, "ABSTTL")) => Some(at_ms),
                _ => return None,
            };
            let value = match annulus_rdb::restore(payload, LIMITS) {
                Err(PayloadError::Unsupported(kind)) => Err(kind),
                result => Ok(result.ok()?),
            };
            database.put(key, Data::of(value), expires_ms);
        }
        ("SORT", _) => collections::sort(database, key, rest)?,
        ("SADD" | "SREM" | "SMOVE", _) => collections::set(database, name, key, rest)?,
        ("ZRANGESTORE", _) => collections::store_range(database, args)?,
        _ if name.ends_with("STORE") => collections::combine(database, name, key, rest)?,
        _ if name.starts_with(['L', 'R']) => collections::list(database, name, key, rest)?,
        _ if name.starts_with('H') => hash::write(database, name, key, rest)?,
        _ if name.starts_with('X') => stream::write(database, name, args)?,
        _ if name.starts_with('Z') => collections::sorted_set(database, name, key, rest)?,
        _ => strings::write(database, name, args, string_bytes_max)?,
    }
    Some(())
}

/// At least the keys that a command writes.
fn written_keys<'a>(name: &str, args: Args<'a>) -> Option<Vec<&'a [u8]>> {
    Some(match name {
        "HSETEX" | "HGETDEL" | "INCREX" | "PFMERGE" | "RESTORE-ASKING" => vec![args[1]],
        _ if name.starts_with('X') => vec![stream::key_of(name, args)?],
        "BITOP" => vec![*args.get(2)?],
        "MSETEX" => args[2..].iter().copied().step_by(2).take(unsigned(args[1])?).collect(),
        "SORT" | "GEORADIUS" | "GEORADIUSBYMEMBER" => {
            let stores = args[2..].windows(2).filter(|pair| is(pair[0], "STORE") || is(pair[0], "STOREDIST"));
            stores.map(|pair| pair[1]).collect()
        }
        _ => {
            let row = table::resolve(args[0], Some(args[1])).ok().filter(|row| row.has(table::flag::WRITE))?;
            let count = if name.ends_with("STORE") { 1 } else { args.len() };
            row.key_positions(args.len()).take(count).map(|position| args[position]).collect()
        }
    })
}
