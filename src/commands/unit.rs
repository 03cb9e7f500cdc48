//! A unit: several commands on one key that run as one command. Transactions, WATCH and MSETNX are made of units.
//!
//! A unit travels and waits like any command on one key. Only the node itself makes units; no client can send one.
//!
//! ```text
//! request   name │ key │ watch │ count, arguments │ count, arguments │ …
//! reply     [version, reply, reply, …]    or null: the key has another version    or one error for all commands
//! ```
//!
//! Invariant: a unit reads its key at most once and writes it at most once, so nobody sees a part of its changes.

use annulus_engine::Key;
use annulus_net::resp::{reader, writer};
use smallvec::SmallVec;

use super::Args;
use super::data::{Data, Draft, Keys, Outcome, Version, parse_integer};
use super::packed::Packed;
use super::table::refusals::OLD_MEMBER;
use super::table::{self, Command, Row};
use crate::limits;

/// The argument `watch`: empty for nothing, this for the key's version in the reply, or `EXPECT` with a version behind it.
const TELL: u8 = b'?';
const EXPECT: u8 = b'=';

/// A unit that is put together on the client's core.
#[derive(Debug, Clone)]
pub struct Unit {
    /// The stored name of its key.
    pub name: Vec<u8>,
    /// Whether one of its commands may write.
    pub writes: bool,
    watch: Vec<u8>,
    commands: Packed,
    count: usize,
}

impl Unit {
    /// A unit without commands.
    pub fn new(name: Vec<u8>) -> Self {
        Self { name, writes: false, watch: Vec::new(), commands: Packed::default(), count: 0 }
    }

    /// Asks for the version that the key has before the commands.
    pub fn tell_version(&mut self) {
        self.watch = vec![TELL];
    }

    /// Lets the commands run only if the key has this version.
    pub fn expect_version(&mut self, version: &[u8]) {
        self.watch = [&[EXPECT], version].concat();
    }

    /// Adds a checked command on the key; gives its place among the replies.
    pub fn push(&mut self, args: Args<'_>) -> usize {
        self.writes |= row_of(args).writes();
        self.commands.extend(&[args.len().to_string().as_bytes()]);
        self.commands.extend(args);
        self.count += 1;
        self.count - 1
    }

    /// The unit as a command of the row [`table::unit`].
    pub fn arguments(&self) -> SmallVec<[&[u8]; 16]> {
        [table::unit().name.as_bytes(), &self.name, &self.watch].into_iter().chain(self.commands.arguments()).collect()
    }
}

/// The reply of a unit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ran<'a> {
    /// The commands have run.
    Done {
        /// The key's version before them, if the unit asked for it.
        version: &'a [u8],
        /// One for each command.
        replies: SmallVec<[&'a [u8]; 2]>,
    },
    /// The key has another version than was expected: no command has run.
    Changed,
    /// This error reply stands for all commands.
    Failed(&'a [u8]),
}

impl<'a> Ran<'a> {
    /// Reads a reply.
    pub fn of(reply: &'a [u8]) -> Self {
        match reply.first() {
            Some(b'-') => Self::Failed(reply),
            Some(b'*') => {
                let items = reader::array_items(reply).expect("a unit writes a whole reply");
                let mut items = items.map(|item| reader::read_bulk(item).expect("a unit's reply has strings"));
                let version = items.next().expect("the version comes first");
                Self::Done { version, replies: items.collect() }
            }
            _ => Self::Changed,
        }
    }
}

fn row_of(args: Args<'_>) -> &'static Row {
    table::resolve(args[0], args.get(1).copied()).expect("a unit has checked commands")
}

/// The commands of a unit, each with its arguments.
fn commands(args: Args<'_>) -> impl Iterator<Item = (Command, Args<'_>)> {
    let mut rest = &args[3..];
    std::iter::from_fn(move || {
        let (count, behind) = rest.split_first()?;
        let count = parse_integer(count).and_then(|count| usize::try_from(count).ok());
        let (args, behind) = behind.split_at(count.expect("a count stands before each command"));
        rest = behind;
        Some((row_of(args).command().expect("a unit has served commands"), args))
    })
}

/// Whether a command sets a value without a look at the key, and cannot fail. Behind one that fails the key is what it was.
fn is_blind(command: Command, args: Args<'_>) -> bool {
    // So many seconds from now are far from an overflow.
    let is_span = |text| parse_integer(text).is_some_and(|span| (1..1 << 40).contains(&span));
    match (command, args) {
        (Command::Set, [_, _, _]) => true,
        (Command::Set, [_, _, _, unit, span]) => {
            (unit.eq_ignore_ascii_case(b"EX") || unit.eq_ignore_ascii_case(b"PX")) && is_span(span)
        }
        (Command::SetEx | Command::PSetEx, [_, _, span, _]) => is_span(span),
        _ => false,
    }
}

/// Whether a unit tells or expects its key's version.
pub fn watches(args: Args<'_>) -> bool {
    !args[2].is_empty()
}

/// Whether the reply of a unit has its key's version for later use.
pub fn tells_version(args: Args<'_>) -> bool {
    args[2] == [TELL]
}

/// Whether anything in a unit depends on what its key was. After a plain SET nothing does.
fn looks(args: Args<'_>) -> bool {
    watches(args) || !commands(args).next().is_some_and(|(command, args)| is_blind(command, args))
}

/// Whether a unit claims its key. One that only reads, or only replaces the value, is as available as GET, SET and DEL are.
pub fn claims(args: Args<'_>) -> bool {
    let deletes_first = matches!(commands(args).next(), Some((Command::Del | Command::Unlink, _)));
    watches(args) || looks(args) && !deletes_first && commands(args).any(|(_, args)| row_of(args).writes())
}

/// Runs a unit on the core of its key.
#[inline(never)]
pub fn run<'v, K: Keys<'v>>(data: &mut Data<'_, K>, key: &Key<'_>, args: Args<'_>) -> Outcome {
    if !data.keys.is_exclusive() && claims(args) {
        table::refuse(data.out, "A transaction that depends on a key's value", &OLD_MEMBER);
        return Outcome::Done(None);
    }
    let watch = args[2];
    let mut draft = match if looks(args) { Draft::read(data, key) } else { Ok(Draft::default()) } {
        Ok(draft) => draft,
        Err(outcome) => return outcome,
    };
    let version = match if watch.is_empty() { Ok(Version::new()) } else { data.keys.version(key, data.now_ms) } {
        Ok(version) => version,
        Err(stop) => return data.stopped(stop),
    };
    if watch.strip_prefix(&[EXPECT]).is_some_and(|expected| *expected != *version) {
        writer::null(data.out, data.protocol);
        return draft.discard();
    }
    let start = data.out.len();
    writer::array_header(data.out, 1 + commands(args).count());
    writer::bulk(data.out, &version);
    for (command, args) in commands(args) {
        let reply_start = data.out.len();
        super::run(command, &mut data.on(&mut draft), key, args);
        // As a string, so that nobody has to look into a reply to find its end.
        let reply = data.out.split_off(reply_start);
        writer::bulk(data.out, &reply);
        if data.out.len() - start > limits::UNIT_REPLY_BYTES_MAX {
            data.out.truncate(start);
            let most = limits::UNIT_REPLY_BYTES_MAX >> 20;
            return data.fail(&format!(
                "ERR the replies for this key exceed {most} MiB; the key was not changed: send smaller transactions"
            ));
        }
    }
    draft.write(data, key, start)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unit_claims_its_key_if_a_write_may_follow_from_a_read() {
        let cases = [
            ("GET k;TTL k", false),
            ("SET k 1;EXPIRE k 5", false),
            ("DEL k;INCR k", false),
            ("GET k;DEL k", true),
            ("SET k 1 NX", true),
            ("INCR k;EXPIRE k 5", true),
            ("EVAL x 1 k", true),
            ("EVAL_RO x 1 k", false),
        ];
        for (text, expected) in cases {
            let mut unit = Unit::new(b"k".to_vec());
            for command in text.split(';') {
                unit.push(&command.split(' ').map(str::as_bytes).collect::<Vec<_>>());
            }
            assert_eq!(claims(&unit.arguments()), expected, "{text}");
            unit.expect_version(b"");
            assert!(claims(&unit.arguments()), "{text}, watched");
        }
    }
}
