//! Replays the commands on streams.
//!
//! A server logs XADD with its id, an approximate trim as an exact one, and each delivery or claim as one XCLAIM.

use std::collections::BTreeMap;

use annulus_rdb::Spool;
use annulus_rdb::stream::{self, Builder, Consumer, Cursor, Header, Id, Item, Pending, Stream};

use super::database::{Data, Database, edit, pairs, unsigned};
use crate::backup::unix_ms;
use crate::commands::Args;
use crate::commands::elements::is;

#[derive(Clone, Default)]
pub(super) struct ReplayedStream {
    header: Header,
    entries: BTreeMap<Id, Vec<Vec<u8>>>,
    groups: BTreeMap<Vec<u8>, Group>,
}

#[derive(Clone, Default)]
struct Group {
    cursor: Cursor,
    consumers: BTreeMap<Vec<u8>, Consumer>,
    pending: BTreeMap<Id, Pending>,
}

/// The entries that XADD or XTRIM keeps.
struct Trim {
    length_max: usize,
    id_min: Id,
}

/// The key of a command that writes to a stream.
pub(super) fn key_of<'a>(name: &str, args: Args<'a>) -> Option<&'a [u8]> {
    match name {
        "XGROUP" => args.get(2).copied(),
        "XADD" | "XDEL" | "XDELEX" | "XTRIM" | "XSETID" | "XCFGSET" | "XIDMPRECORD" | "XACK" | "XACKDEL" | "XNACK"
        | "XCLAIM" | "XAUTOCLAIM" => args.get(1).copied(),
        _ => None,
    }
}

pub(super) fn write(database: &mut Database, name: &str, args: Args<'_>) -> Option<()> {
    let stream: &mut ReplayedStream = edit!(database, key_of(name, args)?, Stream);
    match (name, &args[2..]) {
        ("XADD", mut rest) => {
            let trim = Trim::parse(&mut rest)?;
            stream.add(parse_id(rest.first()?)?, &rest[1..])?;
            stream.trim(&trim);
        }
        ("XTRIM", mut rest) => stream.trim(&Trim::parse(&mut rest).filter(|_| rest.is_empty())?),
        ("XDEL", ids) => ids.iter().try_for_each(|id| parse_id(id).map(|id| stream.delete(id)))?,
        ("XSETID", [id, options @ ..]) => stream.set_id(parse_id(id)?, options)?,
        ("XGROUP", [_, group, rest @ ..]) => stream.administer(args[1], group, rest)?,
        ("XACK", [group, ids @ ..]) => {
            for id in ids {
                stream.groups.get_mut(*group)?.pending.remove(&parse_id(id)?);
            }
        }
        ("XCLAIM", _) => stream.claim(&args[2..])?,
        // They concern only the request ids of idempotent producers.
        ("XCFGSET" | "XIDMPRECORD", _) => {}
        _ => return None,
    }
    Some(())
}

impl ReplayedStream {
    pub(super) fn of(stream: &Stream) -> Self {
        let mut replayed = Self::default();
        let Self { header, entries, groups } = &mut replayed;
        for item in stream.items() {
            match item.expect("a replay keeps its streams in memory") {
                Item::Header(found) => *header = found,
                Item::Entry(id, words) => _ = entries.insert(id, words),
                Item::Group(name, cursor) => groups.entry(name).or_default().cursor = cursor,
                Item::Consumer(group, name, it) => _ = groups.entry(group).or_default().consumers.insert(name, it),
                Item::Pending(group, id, it) => _ = groups.entry(group).or_default().pending.insert(id, it),
            }
        }
        replayed
    }

    /// `None` if an entry is too large.
    pub(super) fn to_stream(&self) -> Option<Stream> {
        let mut builder = Builder::new(Spool::in_memory());
        let mut add = |item| builder.add(item).ok();
        add(Item::Header(self.header))?;
        self.entries.iter().try_for_each(|(id, words)| add(Item::Entry(*id, words.clone())))?;
        for (name, group) in &self.groups {
            add(Item::Group(name.clone(), group.cursor))?;
            group.consumers.iter().try_for_each(|(it, times)| add(Item::Consumer(name.clone(), it.clone(), *times)))?;
            group.pending.iter().try_for_each(|(id, it)| add(Item::Pending(name.clone(), *id, it.clone())))?;
        }
        builder.finish().ok()
    }

    fn add(&mut self, id: Id, words: Args<'_>) -> Option<()> {
        if id <= self.header.last_id || pairs(words)?.is_empty() {
            return None;
        }
        self.entries.insert(id, words.iter().map(|word| word.to_vec()).collect());
        self.header.last_id = id;
        self.header.entries_added = self.header.entries_added.checked_add(1)?;
        Some(())
    }

    fn trim(&mut self, trim: &Trim) {
        while self.entries.len() > trim.length_max || self.entries.range(..trim.id_min).next().is_some() {
            self.entries.pop_first();
        }
    }

    fn delete(&mut self, id: Id) {
        if self.entries.remove(&id).is_some() {
            self.header.max_deleted_id = self.header.max_deleted_id.max(id);
        }
    }

    fn set_id(&mut self, id: Id, options: Args<'_>) -> Option<()> {
        self.header.last_id = id;
        for [option, value] in pairs(options)? {
            match &option.to_ascii_uppercase()[..] {
                b"ENTRIESADDED" => self.header.entries_added = unsigned(value)? as u64,
                b"MAXDELETEDID" if parse_id(value)? == 0 => {}
                b"MAXDELETEDID" => self.header.max_deleted_id = parse_id(value)?,
                _ => return None,
            }
        }
        let covers_ids = self.entries.last_key_value().is_none_or(|(last, _)| *last <= id);
        (covers_ids && self.header.entries_added >= self.entries.len() as u64).then_some(())
    }

    /// A subcommand of XGROUP.
    fn administer(&mut self, action: &[u8], group: &[u8], rest: Args<'_>) -> Option<()> {
        match (&action.to_ascii_uppercase()[..], rest) {
            (b"CREATE" | b"SETID", [id, options @ ..]) => {
                let last_delivered = if *id == b"$" { self.header.last_id } else { parse_id(id)? };
                let count = options.iter().skip_while(|option| !is(option, "ENTRIESREAD")).nth(1);
                let entries_read = count.and_then(|count| unsigned(count)).map(|count| count as u64);
                self.groups.entry(group.to_vec()).or_default().cursor = Cursor { last_delivered, entries_read };
            }
            (b"DESTROY", []) => _ = self.groups.remove(group),
            (b"CREATECONSUMER", [name]) => {
                let consumer = Consumer { seen_ms: unix_ms(), active_ms: None };
                self.groups.get_mut(group)?.consumers.entry(name.to_vec()).or_insert(consumer);
            }
            (b"DELCONSUMER", [name]) => {
                let group = self.groups.get_mut(group)?;
                group.consumers.remove(*name);
                group.pending.retain(|_, pending| pending.consumer != *name);
            }
            _ => return None,
        }
        Some(())
    }

    /// XCLAIM in the form that a server logs.
    fn claim(&mut self, words: Args<'_>) -> Option<()> {
        let [group, name, b"0", id, b"TIME", time, b"RETRYCOUNT", count, options @ ..] = words else { return None };
        let (group, id) = (self.groups.get_mut(*group)?, parse_id(id)?);
        match options {
            [b"JUSTID", b"FORCE"] | [b"FORCE", b"JUSTID"] => {}
            [b"FORCE", b"JUSTID", b"LASTID", last] => {
                group.cursor.last_delivered = group.cursor.last_delivered.max(parse_id(last)?);
            }
            _ => return None,
        }
        // The log lacks the times of consumers. Like a server, this counts them as active now.
        let now_ms = unix_ms();
        group.consumers.insert(name.to_vec(), Consumer { seen_ms: now_ms, active_ms: Some(now_ms) });
        if self.entries.contains_key(&id) {
            let (delivered_ms, deliveries) = (unsigned(time)? as u64, unsigned(count)? as u64);
            group.pending.insert(id, Pending { consumer: name.to_vec(), delivered_ms, deliveries });
        } else {
            group.pending.remove(&id);
        }
        Some(())
    }
}

impl Trim {
    /// Takes the leading options. A logged LIMIT has had its effect on the threshold.
    fn parse(words: &mut Args<'_>) -> Option<Self> {
        let mut trim = Self { length_max: usize::MAX, id_min: 0 };
        while let [option, rest @ ..] = *words {
            *words = match (&option.to_ascii_uppercase()[..], rest) {
                (b"MAXLEN", [b"=", length, rest @ ..] | [length, rest @ ..]) => {
                    trim.length_max = unsigned(length)?;
                    rest
                }
                (b"MINID", [b"=", id, rest @ ..] | [id, rest @ ..]) => {
                    trim.id_min = parse_id(id)?;
                    rest
                }
                (b"NOMKSTREAM" | b"KEEPREF", rest) => rest,
                (b"LIMIT" | b"IDMPAUTO", [_, rest @ ..]) | (b"IDMP", [_, _, rest @ ..]) => rest,
                _ => break,
            };
        }
        Some(trim)
    }
}

fn parse_id(text: &[u8]) -> Option<Id> {
    let text = str::from_utf8(text).ok()?;
    let (ms, sequence) = text.split_once('-').unwrap_or((text, "0"));
    Some(stream::id(ms.parse().ok()?, sequence.parse().ok()?))
}
