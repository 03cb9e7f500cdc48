//! DYN.RANGE's arguments and errors.
//!
//! The part that a core runs for a client has the client's arguments, and then the list of its partitions.

use annulus_engine::{KeyRange, NoIndex, OrderedState};
use annulus_object::Database;

use crate::commands::Args;
use crate::commands::data::parse_integer;
use crate::limits;
use crate::node::view::coverage::PartitionSet;

const SYNTAX: &str = "ERR syntax error";

/// In a part's partition field, it lets a partial replica answer too. Older versions ignore it, and refuse.
pub(crate) const ALLOWS_PARTIAL: u16 = 1;

/// The arguments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RangeOptions {
    pub(crate) range: KeyRange,
    /// COUNT. Without it, one more than a reply may have, so that a range with too many keys is noticed.
    pub(crate) count: u32,
    pub(crate) is_reverse: bool,
}

/// The least key behind a bound; `None` behind all keys. `before` is the mark with which the bound precedes its key.
fn bound(text: &[u8], before: u8) -> Result<Option<Vec<u8>>, &'static str> {
    match text {
        b"-" => Ok(Some(Vec::new())),
        b"+" => Ok(None),
        [mark, key @ ..] if *mark == before => Ok(Some(key.to_vec())),
        [b'[' | b'(', key @ ..] => Ok(Some([key, b"\0"].concat())),
        _ => Err("ERR min or max not valid string range item"),
    }
}

/// Parses the arguments, which begin with the name and both bounds. The error is the reply.
pub(crate) fn parse(database: Database, args: Args<'_>) -> Result<RangeOptions, &'static str> {
    let [_, min, max, options @ ..] = args else { return Err(SYNTAX) };
    let range = match (bound(min, b'[')?, bound(max, b'(')?) {
        (Some(start), end) => KeyRange { database, start, end },
        (None, _) => KeyRange { database, start: Vec::new(), end: Some(Vec::new()) },
    };
    let (mut count, mut is_reverse, mut options) = (None, false, options.iter());
    while let Some(option) = options.next() {
        if option.eq_ignore_ascii_case(b"rev") && !is_reverse {
            is_reverse = true;
        } else if option.eq_ignore_ascii_case(b"count") && count.is_none() {
            let number = parse_integer(options.next().ok_or(SYNTAX)?).and_then(|number| u32::try_from(number).ok());
            let number = number.filter(|number| (1..=limits::RANGE_KEYS_MAX).contains(number));
            count = Some(number.ok_or("ERR COUNT is an integer from 1 to 10000")?);
        } else {
            return Err(SYNTAX);
        }
    }
    Ok(RangeOptions { range, count: count.unwrap_or(limits::RANGE_KEYS_MAX + 1), is_reverse })
}

const _: () = assert!(limits::RANGE_KEYS_MAX == 10_000 && limits::RANGE_BYTES_MAX == 8 << 20, "the errors say so");

/// The error for a reply above the limits.
pub(crate) const TOO_LONG: &str =
    "ERR the range has more than 10000 keys or 8 MiB of them: read it in pages, with a smaller COUNT";

/// Parses a core's part: the client's arguments, and its partitions.
pub(crate) fn parse_part(database: Database, args: Args<'_>) -> Result<(RangeOptions, PartitionSet), &'static str> {
    let (list, args) = args.split_last().ok_or(SYNTAX)?;
    Ok((parse(database, args)?, PartitionSet::decode(list).ok_or(SYNTAX)?))
}

/// The reply of a core that has no index for a range. `place` names the core.
pub(crate) fn no_index(reason: &NoIndex, place: &str) -> String {
    match reason {
        NoIndex::Disabled(name) => {
            format!("NOINDEX the range includes the keyspace {name}, which has `index hash`: set `index auto`")
        }
        NoIndex::TooLarge(name) => format!(
            "NOINDEX the automatic index of {name} does not fit into memory on {place}: give a keyspace `index \
             ordered`, or raise `cache`"
        ),
        NoIndex::TooMany(name) => {
            format!("NOINDEX {place} has too many automatic indexes: give the keyspace {name} `index ordered`")
        }
        NoIndex::Sweeping(name) => {
            format!("NOINDEX the index of {name} is removing deleted keys on {place}: send it again")
        }
        NoIndex::Incomplete(status) => {
            let remedy = match status.state {
                OrderedState::OutOfMemory => "the build waits because `memory-limit` is reached",
                OrderedState::Unreadable => "records cannot be read, see the log",
                _ => "send it again",
            };
            let (name, percent) = (status.name, status.built * 100 / status.partitions);
            format!("NOINDEX the index of {name} is {percent} % built on {place}: {remedy}")
        }
    }
}
