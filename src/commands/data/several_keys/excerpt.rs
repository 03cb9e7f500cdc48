//! An excerpt is the part of a key's value that a command on several keys needs. One unit reads it on the key's core,
//! and another carries it to the command.
//!
//! ```text
//! excerpt        omitted elements u64 │ a string or a packed collection        no bytes for a missing key
//! read-excerpt   selection │ its arguments
//! with-excerpts  the members that the destination may have, or nothing │ name, excerpt │ name, excerpt │ …
//! ```
//!
//! Invariant: an excerpt comes from one read, so it shows its key at one instant.

use annulus_object::value::CollectionType::{Set, SortedSet};
use annulus_object::value::{self, Collection, Element, pack};

use super::inputs::{self, Input, InputCollection, OtherKey};
use crate::commands::Args;
use crate::commands::call::{Call, Stop};
use crate::commands::data::{Version, geo};
use crate::commands::draft::{Content, Metadata, Source, Value};
use crate::commands::sorted_set::range;
use crate::commands::table::{self, Access, Group, Row, rows};

/// Commands of units only.
pub(in crate::commands) static ROWS: &[Row] = rows! { Transactions:
    "read-excerpt" -2 () [READONLY] "1.2.0" => data(read_excerpt, Access::Read, "", "", "");
    "with-excerpts" -2 () [READONLY] "1.2.0" => data(check_destination, Access::Read, "", "", "");
};

pub(in crate::commands) const READ_EXCERPT: &[u8] = b"read-excerpt";
pub(in crate::commands) const WITH_EXCERPTS: &[u8] = b"with-excerpts";

/// Copying a packed set of this size costs less than a further read.
const SMALL_BYTES_MAX: usize = 16 << 10;

/// The part of a value that is read.
#[derive(Debug, Clone, Copy)]
pub(super) enum Selection<'a> {
    Whole,
    /// A small set, or only the length of a large one.
    WholeIfSmall,
    /// The members that this collection has too.
    Members(Collection<'a>),
    /// The members that ZRANGESTORE or a geospatial search with these arguments stores.
    Range(Args<'a>),
}

impl<'a> Selection<'a> {
    /// The command that reads it.
    pub(super) fn command(self) -> Vec<&'a [u8]> {
        match self {
            Self::Whole => vec![READ_EXCERPT, b"whole"],
            Self::WholeIfSmall => vec![READ_EXCERPT, b"small"],
            Self::Members(members) => vec![READ_EXCERPT, b"members", members.packed()],
            Self::Range(args) => [&[READ_EXCERPT, b"range"], args].concat(),
        }
    }

    fn of(command: Args<'a>) -> Self {
        match command[1] {
            b"whole" => Self::Whole,
            b"small" => Self::WholeIfSmall,
            b"members" => Self::Members(value::collection_of(command[2]).expect("this node has packed them")),
            b"range" => Self::Range(&command[2..]),
            _ => unreachable!("this node has built the command"),
        }
    }
}

/// A decoded excerpt. Its collection may be empty.
#[derive(Debug, Clone, Copy)]
pub(super) struct Excerpt<'a> {
    pub(super) omitted: usize,
    stored: Option<&'a [u8]>,
}

impl<'a> Excerpt<'a> {
    pub(super) fn of(encoded: &'a [u8]) -> Self {
        match encoded.split_first_chunk() {
            Some((omitted, stored)) => Self { omitted: u64::from_le_bytes(*omitted) as usize, stored: Some(stored) },
            None => Self { omitted: 0, stored: None },
        }
    }

    /// Its members; none unless the key has a set or a sorted set.
    pub(super) fn members(self) -> Collection<'a> {
        let collection = self.stored.and_then(value::collection_of);
        collection.filter(|it| matches!(it.of_type(), Set | SortedSet)).unwrap_or(Collection::empty(Set))
    }

    /// The number of elements that the key has.
    pub(super) fn cardinality(self) -> usize {
        self.members().len() + self.omitted
    }
}

impl Source for Excerpt<'_> {
    fn is_excerpt(&self) -> bool {
        true
    }

    fn value(&mut self) -> Result<Option<Value<'_>>, Stop> {
        Ok(self.stored.map(|bytes| Value { bytes, expires_at_ms: 0 }))
    }

    fn metadata(&mut self) -> Result<Option<Metadata>, Stop> {
        Ok(self.stored.map(|bytes| Metadata::new(0, bytes.len())))
    }

    fn version(&mut self) -> Result<Version, Stop> {
        unreachable!("only a unit's own key is watched")
    }
}

/// Replies with an encoded excerpt. The unit frames it, so it is no RESP value; `+` tells it from an error.
fn read_excerpt(call: &mut Call<'_>) -> Result<(), Stop> {
    let out = &mut *call.reply.out;
    out.push(b'+');
    let mut write = |omitted: usize, stored: &[u8]| {
        out.extend((omitted as u64).to_le_bytes());
        out.extend_from_slice(stored);
    };
    let content = call.key.read_plain()?;
    match (Selection::of(call.args), content) {
        (Selection::Range(args), _) => write(0, &select_range(args, Input::own(content))?),
        (_, None) => {}
        (Selection::Whole, Some(content)) => write(0, &content.whole()?),
        (Selection::WholeIfSmall, Some(Content::Stored(stored))) if stored.len() <= SMALL_BYTES_MAX => write(0, stored),
        (selection, Some(content)) => match (Input::own(Some(content)).collection(&[Set, SortedSet]), content) {
            (Ok(set), _) => {
                let found = if let Selection::Members(wanted) = selection { common(set, wanted)? } else { Vec::new() };
                write(set.cardinality() - found.len(), &pack(set.of_type(), found.iter().copied()));
            }
            // The command reports the wrong type, because an error in its arguments may come first.
            (Err(_), Content::Tree(tree)) => write(0, Collection::empty(tree.of_type()).packed()),
            (Err(_), Content::Stored(stored)) => write(0, stored),
        },
    }
    Ok(())
}

/// The sorted set that ZRANGESTORE or a geospatial search makes of its source.
fn select_range(args: Args<'_>, source: Input<'_>) -> Result<Vec<u8>, Stop> {
    match table::lookup(args[0]).filter(|row| row.group == Group::Geo) {
        Some(row) => geo::pack_matches(row, args, source),
        None => range::pack_range(args, source),
    }
}

/// Runs such a command, whose source is the argument at an index. An excerpt of the source is the result already.
pub(in crate::commands) fn store_range(call: &mut Call<'_>, source_at: usize) -> Result<(), Stop> {
    let packed = match call.others.first_mut().filter(|other| other.source.is_excerpt()) {
        Some(other) => other.source.bytes()?.expect("the excerpt of a range has a collection").to_vec(),
        None => select_range(call.args, inputs::read(&mut call.key, call.others, &[call.args[source_at]])?[0])?,
    };
    call.reply.integer(value::collection_of(&packed).expect("this node has packed it").len())?;
    call.store(packed)
}

/// The members of a set whose labels are `wanted`, in an order in which they can be packed.
fn common<'v>(set: InputCollection<'v>, wanted: Collection<'_>) -> Result<Vec<Element<'v>>, Stop> {
    let mut found: Vec<_> = set.find(wanted.iter().map(|member| member.label))?.into_iter().flatten().collect();
    if set.of_type() == SortedSet {
        found.sort_unstable_by(|one, other| one.score().total_cmp(&other.score()).then(one.label.cmp(other.label)));
    }
    Ok(found)
}

/// Replies null if the destination has gained a member that was not looked up in the other keys, and else nothing.
fn check_destination(call: &mut Call<'_>) -> Result<(), Stop> {
    let Some(known) = value::collection_of(call.args[1]) else { return Ok(()) };
    let Ok(set) = Input::own(call.key.content()?).collection(&[Set, SortedSet]) else { return Ok(()) };
    if common(set, known)?.len() < set.cardinality() { call.reply.null() } else { Ok(()) }
}

/// Runs a command with the other keys that a `with-excerpts` command carries.
pub(in crate::commands) fn run_with(
    call: &mut Call<'_>,
    with_excerpts: Args<'_>,
    row: &'static Row,
    args: Args<'_>,
) -> Result<(), Stop> {
    let pairs = with_excerpts[2..].as_chunks().0;
    let mut excerpts: Vec<_> = pairs.iter().map(|[name, encoded]| (*name, Excerpt::of(encoded))).collect();
    let mut others: Vec<_> = excerpts
        .iter_mut()
        .map(|(name, source)| {
            let omitted = source.omitted;
            OtherKey::new(name, source, omitted)
        })
        .collect();
    Ok(call.run_nested_with(row, args, &mut others)?)
}
