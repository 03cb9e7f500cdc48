//! Compares replies and stored values with those of Redis.

use std::collections::BTreeSet;
use std::error::Error;

use annulus_net::limits::BULK_BYTES_CEILING;
use support::resp::{Client, Reply};

use crate::cases::Check;
use crate::cell::Cell;
use crate::fixture::Fixture;
use crate::wire::{self, Command, ask, brief, command, is_error};

/// The error describes a difference, or a broken connection.
pub(crate) type Verdict<T = ()> = Result<T, Box<dyn Error>>;

/// The servers run a command with a relative expiry at most this far apart.
const EXPIRY_TOLERANCE_MS: u64 = 120_000;

/// Judges the replies of one trial, and applies its commands to Redis.
pub(crate) struct Oracle<'a> {
    pub(crate) cell: &'a Cell,
    pub(crate) fixture: &'a Fixture,
    pub(crate) annulus: &'a mut Client,
    pub(crate) redis: &'a mut Client,
}

impl Oracle<'_> {
    pub(crate) fn check_replies(&mut self, commands: &[Command], ours: &[Reply]) -> Verdict {
        if self.cell.case.check != Check::Equal {
            return commands.iter().zip(ours).try_for_each(|(command, ours)| self.check_reply(command, ours));
        }
        // One round trip serves hundreds of commands.
        let theirs = wire::send(self.redis, self.cell.mode, &self.fixture.keys, commands)?;
        ours.iter().zip(&theirs).try_for_each(|(ours, theirs)| same(ours, theirs))
    }

    fn check_reply(&mut self, command: &Command, ours: &Reply) -> Verdict {
        let key = &self.fixture.keys[0];
        let is_present = self.fixture.shape.count > 0;
        match self.cell.case.check {
            Check::Equal => same(ours, &self.run_on_redis(command)?),
            Check::DeleteIfEqual => same(ours, &self.run_on_redis(&command!["DELEX", key, "IFEQ", command[2]])?),
            Check::Salvage | Check::NewGroup if !is_present => require(is_error(ours, "no such key"), ours),
            Check::Strings if !is_present => same(ours, &self.run_on_redis(command)?),
            _ if ours.error().is_some() => require(false, ours),
            Check::Unordered(width) => same(&sorted(ours.clone(), width), &sorted(self.run_on_redis(command)?, width)),
            Check::Random(width) => self.check_random(command, ours, width),
            Check::Scan(width) => self.check_scan(command.clone(), ours.clone(), width),
            Check::Within(tolerance) => near(ours, &self.run_on_redis(command)?, tolerance),
            Check::Dump | Check::Encoding(_) if !is_present => same(ours, &self.run_on_redis(command)?),
            Check::Dump => {
                // The payload of the longest value is longer than any argument.
                let limit = |factor: usize| {
                    command![
                        "CONFIG",
                        "SET",
                        "proto-max-bulk-len",
                        (factor * self.cell.settings.argument_bytes()).to_string()
                    ]
                };
                for step in [limit(64), command!["RESTORE", "restored", "0", ours.bytes(), "REPLACE"], limit(1)] {
                    let reply = ask(self.redis, step)?;
                    require(reply.error().is_none(), &reply)?;
                }
                same(&value(self.redis, "restored")?, &value(self.redis, key)?)
            }
            Check::Encoding(paged) => {
                // A sorted set's tree has each member twice. With one of over 15.5 MiB, its root would not fit a record.
                let shape = self.fixture.shape;
                let has_no_tree = paged == "skiplist" && shape.long_bytes > Some(BULK_BYTES_CEILING * 31 / 64);
                let is_packed = has_no_tree || shape.bytes() <= self.cell.settings.packed_bytes();
                same(ours, &Reply::Bulk(if is_packed { "listpack" } else { paged }.into()))
            }
            Check::Strings => {
                let theirs = self.run_on_redis(command)?;
                let (mut expected, found) = (strings(&theirs).into_iter(), strings(ours));
                let has_same_end = expected.as_slice().last() == found.last();
                require(has_same_end && found.iter().all(|string| expected.any(|other| other == *string)), ours)
            }
            Check::Fields => require(strings(&sorted(ours.clone(), 3)) == strings(&value(self.redis, key)?), ours),
            Check::NewGroup => {
                ask(self.redis, command!["XGROUP", "CREATE", key, "new", "0", "ENTRIESREAD", "0"])?;
                same(ours, &ask(self.redis, command!["XLEN", key])?)
            }
            Check::NullIfAbsent => require(ours.is_null() != is_present, ours),
            Check::WithContext(name) => {
                let theirs = ask(self.redis, [command![name], command[1..].to_vec()].concat())?;
                let values = if let Reply::Bulk(value) = &theirs { vec![&value[..]] } else { vec![] };
                require(strings(ours).get(1..) == Some(&values), ours)
            }
            Check::Salvage => {
                let counts: Vec<i64> = ours.items().iter().skip(1).step_by(2).map(Reply::integer).collect();
                require(counts == [0, 0, self.fixture.shape.count as i64], ours)
            }
        }
    }

    fn run_on_redis(&mut self, command: &Command) -> Verdict<Reply> {
        Ok(wire::send(self.redis, self.cell.mode, &self.fixture.keys, std::slice::from_ref(command))?.remove(0))
    }

    fn check_random(&mut self, command: &Command, ours: &Reply, width: usize) -> Verdict {
        let key = &self.fixture.keys[0];
        let (stored, chosen) = (value(self.redis, key)?, strings(ours));
        let stored = strings(&stored);
        let distinct: BTreeSet<_> = chosen.chunks(width).collect();
        require(distinct.len() * width == chosen.len() && distinct.is_subset(&stored.chunks(width).collect()), ours)?;
        if !self.cell.case.row().writes() {
            return same(&outline(ours), &outline(&self.run_on_redis(command)?));
        }
        // Redis would pop other members, so it pops from a copy.
        wire::pipeline(self.redis, &[command!["DEL", "copy"], command!["COPY", key, "copy"]])?;
        let on_copy = [command![command[0], "copy"], command[2..].to_vec()].concat();
        same(&outline(ours), &outline(&self.run_on_redis(&on_copy)?))?;
        wire::pipeline(self.redis, &chosen.iter().map(|member| command!["SREM", key, member]).collect::<Vec<_>>())?;
        Ok(())
    }

    fn check_scan(&mut self, mut command: Command, mut step: Reply, width: usize) -> Verdict {
        let mut found = Vec::new();
        for _ in 0..=self.fixture.shape.count {
            let Reply::Aggregate(b'*', parts) = &step else { break };
            found.extend_from_slice(parts[1].items());
            if parts[0].bytes() == b"0" {
                let found = sorted(Reply::Aggregate(b'*', found), width);
                let stored = value(self.redis, &self.fixture.keys[0])?;
                return require(strings(&found) == strings(&stored), &found);
            }
            command[2] = parts[0].bytes().to_vec();
            step = ask(self.annulus, command.clone())?;
        }
        Err(format!("the scan does not end: {}", brief(&step)).into())
    }
}

/// Compares a key's type, value and expiry.
pub(crate) fn check_state(annulus: &mut Client, redis: &mut Client, key: &str) -> Verdict {
    let of_type = ask(redis, command!["TYPE", key])?;
    let (our_expiry, ours) = read_key(annulus, key, &of_type)?;
    let (their_expiry, theirs) = read_key(redis, key, &of_type)?;
    same(&ours, &theirs)?;
    if of_type.to_string() == "+stream" {
        for read in [command!["XINFO", "GROUPS", key], command!["XPENDING", key, "g"]] {
            same(&ask(annulus, read.clone())?, &ask(redis, read)?)?;
        }
    }
    if of_type.to_string() == "+hash" {
        check_field_expiries(annulus, redis, key, theirs.items())?;
    }
    near(&our_expiry, &their_expiry, EXPIRY_TOLERANCE_MS)
}

fn check_field_expiries(annulus: &mut Client, redis: &mut Client, key: &str, pairs: &[Reply]) -> Verdict {
    for pairs in pairs.chunks(2000) {
        let mut read = command!["HPEXPIRETIME", key, "FIELDS", (pairs.len() / 2).to_string()];
        read.extend(pairs.iter().step_by(2).map(|field| field.bytes().to_vec()));
        let (ours, theirs) = (ask(annulus, read.clone())?, ask(redis, read)?);
        require(ours.items().len() == theirs.items().len(), &ours)?;
        ours.items()
            .iter()
            .zip(theirs.items())
            .try_for_each(|(ours, theirs)| near(ours, theirs, EXPIRY_TOLERANCE_MS))?;
    }
    Ok(())
}

fn value(redis: &mut Client, key: &str) -> Verdict<Reply> {
    let of_type = ask(redis, command!["TYPE", key])?;
    Ok(read_key(redis, key, &of_type)?.1)
}

/// A key's expiry, and its whole value in a defined order. With another type the value is an error.
fn read_key(client: &mut Client, key: &str, of_type: &Reply) -> Verdict<(Reply, Reply)> {
    let (read, unordered_width) = match of_type.to_string().as_str() {
        // Equal HyperLogLogs may differ in their bytes.
        "+string" if key.ends_with("sketch") => (command!["PFCOUNT", key], None),
        "+string" | "+none" => (command!["GET", key], None),
        "+list" => (command!["LRANGE", key, "0", "-1"], None),
        "+stream" => (command!["XRANGE", key, "-", "+"], None),
        "+set" => (command!["SMEMBERS", key], Some(1)),
        "+hash" => (command!["HGETALL", key], Some(2)),
        "+zset" => (command!["ZRANGE", key, "0", "-1", "WITHSCORES"], None),
        other => return Err(format!("cannot read a key of type {other}").into()),
    };
    let mut replies = wire::pipeline(client, &[read, command!["PEXPIRETIME", key]])?;
    let value = match unordered_width {
        Some(width) => sorted(replies.remove(0), width),
        None => replies.remove(0),
    };
    Ok((replies.remove(0), value))
}

/// The number of keys and of their collections' elements.
pub(crate) fn element_count(redis: &mut Client, keys: &[String]) -> Verdict<i64> {
    let counts = |key| ["EXISTS", "LLEN", "SCARD", "HLEN", "ZCARD", "XLEN"].map(|name| command![name, key]);
    let replies = wire::pipeline(redis, &keys.iter().flat_map(counts).collect::<Vec<_>>())?;
    Ok(replies.iter().filter(|reply| reply.error().is_none()).map(Reply::integer).sum())
}

fn require(holds: bool, ours: &Reply) -> Verdict {
    if holds { Ok(()) } else { Err(format!("{} is wrong", brief(ours)).into()) }
}

/// The error shows the first difference.
fn same(ours: &Reply, theirs: &Reply) -> Verdict {
    match (ours, theirs) {
        _ if ours == theirs => Ok(()),
        (Reply::Aggregate(kind, items), Reply::Aggregate(other, others))
            if (kind, items.len()) == (other, others.len()) =>
        {
            let mut pairs = items.iter().zip(others).enumerate();
            pairs
                .try_for_each(|(at, (ours, theirs))| Ok(same(ours, theirs).map_err(|why| format!("item {at}: {why}"))?))
        }
        _ => Err(format!("{} instead of {}", brief(ours), brief(theirs)).into()),
    }
}

fn near(ours: &Reply, theirs: &Reply, tolerance: u64) -> Verdict {
    match (ours, theirs) {
        (Reply::Integer(one @ 0..), Reply::Integer(other @ 0..)) if one.abs_diff(*other) <= tolerance => Ok(()),
        _ => same(ours, theirs),
    }
}

/// Sorts an aggregate whose elements have `width` items each.
fn sorted(mut reply: Reply, width: usize) -> Reply {
    if let Reply::Aggregate(_, items) = &mut reply {
        let mut elements: Vec<&mut [Reply]> = items.chunks_mut(width).collect();
        elements.sort_by(|one, other| one[0].bytes().cmp(other[0].bytes()));
        *items = elements.into_iter().flatten().map(|item| std::mem::replace(item, Reply::Null)).collect();
    }
    reply
}

/// The strings and scores in a reply, at any depth.
fn strings(reply: &Reply) -> Vec<&[u8]> {
    match reply {
        Reply::Bulk(bytes) => vec![bytes],
        Reply::Double(text) => vec![text.as_bytes()],
        Reply::Aggregate(_, items) => items.iter().flat_map(strings).collect(),
        _ => Vec::new(),
    }
}

/// A reply without the contents of its strings and scores.
fn outline(reply: &Reply) -> Reply {
    match reply {
        Reply::Bulk(_) => Reply::Bulk(Vec::new()),
        Reply::Double(_) => Reply::Double(String::new()),
        Reply::Aggregate(kind, items) => Reply::Aggregate(*kind, items.iter().map(outline).collect()),
        other => other.clone(),
    }
}
