//! XTRIM, and the options that it shares with XADD. A leaf that is removed whole is not read.

use std::collections::BTreeSet;
use std::ops::Range;

use annulus_object::mutation::{Mutation, mutated};
use annulus_object::value::Elements;
use annulus_object::value::stream::{Edits, Entry, Group, Pending, Prefix, Record, Stream, StreamId};
use annulus_object::value::tree::Missing;

use super::references::References;
use super::{apply, blocks, both, edit, ids, integer};
use crate::commands::Args;
use crate::commands::call::{Call, SYNTAX_ERROR, Stop};
use crate::commands::draft::Source;
use crate::commands::elements::{End, is};

/// Without LIMIT, `~` removes at most so many times `stream-node-max-entries`.
const DEFAULT_LIMIT_BLOCKS: usize = 100;
/// An upper bound of the bytes that a freed page adds to the redo log.
const FREED_PAGE_BYTES: usize = 16;

#[derive(Clone, Copy)]
enum Threshold {
    MaxLength(usize),
    MinId(StreamId),
}

#[derive(Default)]
pub(super) struct Trim {
    threshold: Option<Threshold>,
    /// It removes only whole blocks, so that few appends change the first leaf.
    is_approximate: bool,
    limit: Option<usize>,
    references: Option<References>,
}

/// What a trim removes. That may include the entry which XADD appends.
pub(super) enum Trimmed {
    Ranks(Range<usize>),
    /// Groups refer to some of the oldest entries, so the records are removed one by one.
    Records {
        edits: Edits,
        entries: usize,
        includes_added: bool,
    },
}

fn not_negative(text: &[u8], error: &'static str) -> Result<usize, Stop> {
    usize::try_from(integer(text)?).map_err(|_| error.into())
}

impl Trim {
    /// Takes one option, and returns the arguments behind it; `None` if they begin with none of its own.
    #[inline]
    pub(super) fn parse_option<'a>(&mut self, args: Args<'a>) -> Result<Option<Args<'a>>, Stop> {
        if self.references.is_none()
            && let [word, rest @ ..] = args
            && let Some(references) = References::parse(word)
        {
            self.references = Some(references);
            return Ok(Some(rest));
        }
        let [name, first, rest @ ..] = args else { return Ok(None) };
        if is(name, "LIMIT") {
            self.limit = Some(not_negative(first, "ERR The LIMIT argument must be >= 0.")?);
            return Ok(Some(rest));
        }
        if !is(name, "MAXLEN") && !is(name, "MINID") {
            return Ok(None);
        }
        if self.threshold.is_some() {
            return Err("ERR syntax error, MAXLEN and MINID options at the same time are not compatible".into());
        }
        self.is_approximate = *first == b"~";
        let (text, rest) = rest.split_first().filter(|_| matches!(*first, b"~" | b"=")).unwrap_or((first, rest));
        self.threshold = Some(match is(name, "MAXLEN") {
            true => Threshold::MaxLength(not_negative(text, "ERR The MAXLEN argument must be >= 0.")?),
            false => Threshold::MinId(ids::parse(text)?),
        });
        Ok(Some(rest))
    }

    #[inline]
    pub(super) fn check(&self) -> Result<(), Stop> {
        match self.limit {
            Some(1..) if self.threshold.is_none() => {
                Err("ERR syntax error, LIMIT cannot be used without specifying a trimming strategy".into())
            }
            Some(_) if !self.is_approximate => {
                Err("ERR syntax error, LIMIT cannot be used without the special ~ option".into())
            }
            _ => Ok(()),
        }
    }

    /// What to remove, once the entry `added` is appended.
    #[inline]
    pub(super) fn plan(&self, stream: Stream<'_>, added: Option<StreamId>, block_max: usize) -> Result<Trimmed, Stop> {
        let ranks = self.ranks(stream, added, block_max)?;
        if ranks.is_empty() || self.references.unwrap_or_default() == References::Keep {
            return Ok(Trimmed::Ranks(ranks));
        }
        Ok(self.plan_beside_groups(stream, added, ranks)?)
    }

    #[cold]
    fn plan_beside_groups(
        &self,
        stream: Stream<'_>,
        added: Option<StreamId>,
        ranks: Range<usize>,
    ) -> Result<Trimmed, Missing> {
        let groups = stream.groups()?;
        let entries = stream.entries()?;
        let skips_pending = self.references == Some(References::Respect);
        // The entries that may go. Under MAXLEN a later entry goes in place of a pending one.
        let mut candidates = ranks.clone();
        if skips_pending {
            if matches!(self.threshold, Some(Threshold::MaxLength(_))) {
                candidates.end = entries.end + usize::from(added.is_some());
            }
            let read_by_all = groups.iter().map(|group| group.last_delivered_id).min().unwrap_or(StreamId::MAX);
            if added.is_none_or(|id| id > read_by_all) {
                candidates.end = candidates.end.min(stream.entries_after(read_by_all)?.start);
            }
        }
        let oldest = ranks.start..ranks.end.min(candidates.end);
        if pending_among(stream, &groups, oldest.start..oldest.end.min(entries.end))?.is_empty() {
            return Ok(Trimmed::Ranks(oldest));
        }
        let mut edits = Edits::default();
        let mut removed = 0;
        let mut left = candidates.start..candidates.end.min(entries.end);
        // Ranges of doubling length need few pages if few entries are pending, and few fetches otherwise.
        let mut step = ranks.len();
        while removed < ranks.len() && !left.is_empty() {
            let chunk = End::Front.take(step, left.clone());
            left.start = chunk.end;
            step = step.saturating_mul(2);
            let pending = pending_among(stream, &groups, chunk.clone())?;
            let pending_ids: BTreeSet<_> = pending.iter().map(|pending| pending.id).collect();
            let free = stream.elements().range(chunk)?.map(Entry::of);
            let free = free.filter(|entry| !skips_pending || !pending_ids.contains(&entry.id));
            let mut removed_ids = BTreeSet::new();
            for entry in free.take(ranks.len() - removed) {
                edits.remove(Record::Entry(entry));
                removed_ids.insert(entry.id);
            }
            removed += removed_ids.len();
            for pending in pending.into_iter().filter(|pending| removed_ids.contains(&pending.id)) {
                edits.remove_pending(pending);
            }
        }
        Ok(Trimmed::Records {
            edits,
            entries: removed,
            includes_added: removed < ranks.len() && candidates.end > entries.end,
        })
    }

    /// The ranks to remove if no group refers to them.
    #[inline]
    fn ranks(&self, stream: Stream<'_>, added: Option<StreamId>, block_max: usize) -> Result<Range<usize>, Stop> {
        let Some(threshold) = self.threshold else { return Ok(0..0) };
        let entries = stream.entries()?;
        let length = entries.len() + usize::from(added.is_some());
        let mut count = match threshold {
            Threshold::MaxLength(most) => length.saturating_sub(most),
            Threshold::MinId(least) if added.is_some_and(|id| id < least) => length,
            Threshold::MinId(least) => {
                stream.entries_after(least.predecessor().unwrap_or_default())?.start - entries.start
            }
        };
        if self.is_approximate {
            count = match self.limit {
                Some(0) => count,
                limit => count.min(limit.unwrap_or(DEFAULT_LIMIT_BLOCKS * block_max)),
            };
            // As in Redis, a trim that looks at references is exact.
            if (1..length).contains(&count) && self.references.unwrap_or_default() == References::Keep {
                count = blocks::in_whole_blocks(stream, entries.clone(), count, block_max)?;
            }
        }
        Ok(entries.start..entries.start + count)
    }
}

/// The pending entries of all groups whose ids lie among those of some entries.
fn pending_among<'s>(
    stream: Stream<'s>,
    groups: &[Group<'s>],
    entries: Range<usize>,
) -> Result<Vec<Pending<'s>>, Missing> {
    if entries.is_empty() || groups.is_empty() {
        return Ok(Vec::new());
    }
    let (first, last) = both(stream.id_at(entries.start), stream.id_at(entries.end - 1))?;
    let of_group =
        |group: &Group<'s>| stream.pending_at(stream.ranks_of_ids(&Prefix::pending(group.name), first..=last)?);
    Ok(Missing::collect(groups.iter().map(of_group))?.concat())
}

/// Fails if the root could not list all pages that a removal frees.
pub(super) fn check_freed_pages(call: &mut Call<'_>, ranks: Range<usize>) -> Result<(), Stop> {
    let most = call.key.pagination().map_or(usize::MAX, |pagination| pagination.root_bytes_max / FREED_PAGE_BYTES);
    // Each leaf has an entry, and inner pages are fewer than leaves.
    if ranks.len() > most / 2
        && let Elements::Paged(tree) = call.key.stream()?.elements()
        && tree.count_pages(ranks)? > most
    {
        let advice = "trim in steps, with ~ and LIMIT";
        return Err(format!("ERR one trim frees at most {most} pages; nothing was changed: {advice}").into());
    }
    Ok(())
}

pub(super) fn xtrim(call: &mut Call<'_>) -> Result<(), Stop> {
    let (mut trim, mut options) = (Trim::default(), &call.args[2..]);
    while !options.is_empty() {
        options = trim.parse_option(options)?.ok_or(SYNTAX_ERROR)?;
    }
    if trim.threshold.is_none() && trim.limit.is_none_or(|limit| limit == 0) {
        return Err("ERR syntax error, XTRIM must be called with a trimming strategy".into());
    }
    trim.check()?;
    let stream = call.key.stream()?;
    let ranks = match trim.plan(stream, None, call.scope.collections.stream_block_entries)? {
        Trimmed::Ranks(ranks) => ranks,
        Trimmed::Records { edits, entries, .. } => {
            apply(call, &edits)?;
            return call.reply.integer(entries);
        }
    };
    if mutated(Mutation::EmptyStreamVanishes) && ranks == stream.entries()? {
        call.key.delete();
    } else if !ranks.is_empty() {
        check_freed_pages(call, ranks.clone())?;
        edit(call, 0)?.remove_range(ranks.clone())?;
    }
    call.reply.integer(ranks.len())
}
