//! The commands on a stream's entries.

use std::ops::Range;

use annulus_object::mutation::{Mutation, mutated};
use annulus_object::value::Element;
use annulus_object::value::stream::{Edits, Entry, Prefix, Record, StreamId};
use annulus_object::value::tree::Missing;

use super::trim::{Trim, Trimmed, check_freed_pages};
use super::{apply, apply_with, count, edit, ids, integer, write_entry};
use crate::commands::Args;
use crate::commands::call::{Call, ReplyWriter, SYNTAX_ERROR, Stop};
use crate::commands::elements::{self, End, is};
use crate::commands::keys::NO_SUCH_KEY;
use crate::commands::paged::Editor;

const WRONG_ARITY: &str = "ERR wrong number of arguments for 'xadd' command";
/// The bytes that an entry and each of its strings count beyond their own. An import counts the same, so it restores every
/// entry of a backup. They also cover the stored form, with the header.
const ENTRY_OVERHEAD_BYTES: usize = 138;
const STRING_OVERHEAD_BYTES: usize = 5;

/// The id that XADD asks for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NewId {
    Automatic,
    WithinMs(u64),
    Exactly(StreamId),
}

impl NewId {
    fn parse(text: &[u8]) -> Result<Self, Stop> {
        match text {
            b"*" => Ok(Self::Automatic),
            [ms @ .., b'-', b'*'] => ids::number(ms).map(Self::WithinMs),
            _ => ids::parse(text).map(Self::Exactly),
        }
    }

    /// Rule ST2.
    fn above(self, last: StreamId, now_ms: u64) -> Result<StreamId, Stop> {
        let least =
            last.successor().ok_or("ERR The stream has exhausted the last possible ID, unable to add more items")?;
        match self {
            Self::Automatic if mutated(Mutation::IdFromClock) && now_ms != last.ms() => Ok(StreamId::new(now_ms, 0)),
            Self::Automatic => Ok(least.max(StreamId::new(now_ms, 0))),
            Self::WithinMs(ms) if ms >= least.ms() => Ok(least.max(StreamId::new(ms, 0))),
            Self::Exactly(id) if id >= least => Ok(id),
            _ => Err("ERR The ID specified in XADD is equal or smaller than the target stream top item".into()),
        }
    }
}

struct AddOptions<'a> {
    trim: Trim,
    creates_stream: bool,
    id: NewId,
    strings: Args<'a>,
}

impl<'a> AddOptions<'a> {
    fn parse(mut args: Args<'a>) -> Result<Self, Stop> {
        let (mut trim, mut creates_stream) = (Trim::default(), true);
        let (id, strings) = loop {
            let (first, rest) = args.split_first().ok_or(WRONG_ARITY)?;
            if is(first, "NOMKSTREAM") {
                creates_stream = false;
                args = rest;
            } else if let Some(rest) = trim.parse_option(args)? {
                args = rest;
            } else {
                break (NewId::parse(first)?, rest);
            }
        };
        trim.check()?;
        if strings.is_empty() || strings.len() % 2 == 1 {
            return Err(WRONG_ARITY.into());
        }
        if id == NewId::Exactly(StreamId::ZERO) {
            return Err("ERR The ID specified in XADD must be greater than 0-0".into());
        }
        Ok(Self { trim, creates_stream, id, strings })
    }
}

/// The size of an entry with these fields and values, unless it exceeds `most`. Every new entry passes here.
#[inline]
pub(super) fn checked_entry_bytes(strings: &[impl AsRef<[u8]>], most: usize) -> Result<usize, Stop> {
    let string_bytes: usize = strings.iter().map(|string| string.as_ref().len() + STRING_OVERHEAD_BYTES).sum();
    let bytes = ENTRY_OVERHEAD_BYTES + string_bytes;
    if bytes > most {
        return Err(format!("ERR the entry would exceed {most} bytes (proto-max-bulk-len); nothing was changed").into());
    }
    Ok(bytes)
}

pub(super) fn xadd(call: &mut Call<'_>) -> Result<(), Stop> {
    let options = AddOptions::parse(&call.args[2..])?;
    let stream = call.key.stream()?;
    if !options.creates_stream && !stream.exists() {
        return call.reply.null();
    }
    let mut header = stream.header()?;
    let id = options.id.above(header.last_id, call.scope.now_ms)?;
    let trimmed = options.trim.plan(stream, Some(id), call.scope.collections.stream_block_entries)?;
    header.last_id = id;
    header.entries_added = header.entries_added.saturating_add(1);

    let mut records = Vec::with_capacity(checked_entry_bytes(options.strings, call.scope.value_bytes_max)?);
    Entry::encode(id, options.strings, &mut records);
    let entry_bytes = records.len();
    Record::Header(header).encode(&mut records);
    let new = [Element::bare(&records[..entry_bytes]), Element::bare(&records[entry_bytes..])];
    let has_trimmed = match trimmed {
        Trimmed::Ranks(ranks) => {
            append(call, new, ranks.clone())?;
            !ranks.is_empty()
        }
        Trimmed::Records { mut edits, entries, includes_added } => {
            if !includes_added {
                edits.put(Record::Entry(Entry::of(new[0])));
            }
            edits.put(Record::Header(header));
            apply(call, &edits)?;
            entries > 0 || includes_added
        }
    };
    call.notify("xadd", true);
    call.notify("xtrim", has_trimmed);
    ids::write(&mut call.reply, id)
}

/// Appends an entry and the new header, and removes the oldest entries.
#[inline]
fn append(call: &mut Call<'_>, new: [Element<'_>; 2], trimmed: Range<usize>) -> Result<(), Stop> {
    if !trimmed.is_empty() {
        check_freed_pages(call, trimmed.clone())?;
    }
    match edit(call, new[0].label.len() + Element::OVERHEAD_BYTES)? {
        Editor::Paged(tree) => tree.append_entry(new, trimmed)?,
        Editor::Packed(mut packed) => {
            packed.splice(End::Back.positions(1, packed.view().len()), new.iter().copied());
            if !trimmed.is_empty() {
                packed.remove_range(trimmed);
            }
        }
    }
    Ok(())
}

pub(super) fn xlen(call: &mut Call<'_>) -> Result<(), Stop> {
    call.reply.integer(call.key.stream()?.entries()?.len())
}

pub(super) fn xrange(call: &mut Call<'_>) -> Result<(), Stop> {
    range(call, call.args[2], call.args[3], End::Front)
}

pub(super) fn xrevrange(call: &mut Call<'_>) -> Result<(), Stop> {
    range(call, call.args[3], call.args[2], End::Back)
}

fn range(call: &mut Call<'_>, start: &[u8], end: &[u8], from: End) -> Result<(), Stop> {
    let ids = ids::parse_range(start, end)?;
    let most = call.args[4..].chunks(2).try_fold(usize::MAX, |_, option| match option {
        [name, text] if is(name, "COUNT") => count(text),
        _ => Err(SYNTAX_ERROR.into()),
    })?;
    let stream = call.key.stream()?;
    if most == 0 && stream.exists() {
        return call.reply.null_array();
    }
    let ranks = stream.ranks_of_ids(&Prefix::entries(), ids)?;
    write_entries(call, from.take(most, ranks), from)
}

/// Ends a reply with an array of entries.
pub(super) fn write_entries(call: &mut Call<'_>, ranks: Range<usize>, from: End) -> Result<(), Stop> {
    let write = |reply: &mut ReplyWriter<'_>, record: Element<'_>| write_entry(reply, Entry::of(record));
    call.reply.array(ranks.len())?;
    elements::write_range_of(call, |key| Ok(key.stream()?.elements()), (ranks, from), write)
}

pub(super) fn xdel(call: &mut Call<'_>) -> Result<(), Stop> {
    let stream = call.key.stream()?;
    if !stream.exists() {
        return call.reply.integer(0);
    }
    let found = Missing::collect(ids::parse_distinct(&call.args[2..])?.into_iter().map(|id| stream.entry(id)))?;
    let (mut edits, mut header, mut removed) = (Edits::default(), stream.header()?, 0);
    for entry in found.into_iter().flatten() {
        edits.remove(Record::Entry(entry));
        header.max_deleted_id = header.max_deleted_id.max(entry.id);
        removed += 1;
    }
    if removed > 0 {
        edits.put(Record::Header(header));
        apply_with(call, &edits, 0, false)?;
    }
    call.reply.integer(removed)
}

pub(super) fn xsetid(call: &mut Call<'_>) -> Result<(), Stop> {
    let is_smaller = |than: &str| Err(format!("ERR The ID specified in XSETID is smaller than {than}").into());
    let (id, mut entries_added, mut max_deleted_id) = (ids::parse(call.args[2])?, None, StreamId::ZERO);
    for option in call.args[3..].chunks(2) {
        match option {
            [name, text] if is(name, "ENTRIESADDED") => {
                entries_added = Some(u64::try_from(integer(text)?).map_err(|_| "ERR entries_added must be positive")?);
            }
            [name, text] if is(name, "MAXDELETEDID") => max_deleted_id = ids::parse(text)?,
            _ => return Err(SYNTAX_ERROR.into()),
        }
        if id < max_deleted_id {
            return is_smaller("the provided max_deleted_entry_id");
        }
    }
    let stream = Some(call.key.stream()?).filter(|stream| stream.exists()).ok_or(NO_SUCH_KEY)?;
    let (mut header, length) = (stream.header()?, stream.entries()?.len() as u64);
    if id < header.max_deleted_id {
        return is_smaller("current max_deleted_entry_id");
    }
    if !stream.entries_after(id)?.is_empty() {
        return is_smaller("the target stream top item");
    }
    if entries_added.is_some_and(|added| added < length) {
        return Err("ERR The entries_added specified in XSETID is smaller than the target stream length".into());
    }
    header.last_id = id;
    header.entries_added = entries_added.unwrap_or(header.entries_added);
    if max_deleted_id != StreamId::ZERO {
        header.max_deleted_id = max_deleted_id;
    }
    let mut edits = Edits::default();
    edits.put(Record::Header(header));
    apply(call, &edits)?;
    call.reply.ok()
}
