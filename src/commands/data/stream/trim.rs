//! XTRIM, and the options that it shares with XADD. A leaf that is removed whole is not read.

use std::ops::Range;

use annulus_object::mutation::{Mutation, mutated};
use annulus_object::value::Elements;
use annulus_object::value::stream::{Stream, StreamId};

use super::{edit, ids, integer};
use crate::commands::Args;
use crate::commands::call::{Call, SYNTAX_ERROR, Stop};
use crate::commands::draft::Source;
use crate::commands::elements::is;

/// As a node of Redis, a block of large entries has about this size.
const BLOCK_BYTES: usize = 4096;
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
}

fn not_negative(text: &[u8], error: &'static str) -> Result<usize, Stop> {
    usize::try_from(integer(text)?).map_err(|_| error.into())
}

impl Trim {
    /// Takes one option, and returns the arguments behind it; `None` if they begin with none of its own.
    #[inline]
    pub(super) fn parse_option<'a>(&mut self, args: Args<'a>) -> Result<Option<Args<'a>>, Stop> {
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

    /// The ranks to remove, once the entry `added` is appended.
    #[inline]
    pub(super) fn ranks(
        &self,
        stream: Stream<'_>,
        added: Option<StreamId>,
        block_max: usize,
    ) -> Result<Range<usize>, Stop> {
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
            if (1..length).contains(&count) {
                let oldest_bytes = stream.elements().at(entries.start)?.label.len();
                let block = (BLOCK_BYTES / oldest_bytes.max(1)).min(block_max).max(1);
                // Blocks count from the first entry that the stream ever had.
                let removed = stream.header()?.entries_added.saturating_sub(entries.len() as u64) as usize;
                count = count.saturating_sub((removed % block + count) % block);
            }
        }
        Ok(entries.start..entries.start + count)
    }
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
    if trim.threshold.is_none() && trim.limit == Some(0) {
        return Err("ERR syntax error, XTRIM must be called with a trimming strategy".into());
    }
    trim.check()?;
    let stream = call.key.stream()?;
    let ranks = trim.ranks(stream, None, call.scope.collections.stream_block_entries)?;
    if mutated(Mutation::EmptyStreamVanishes) && ranks == stream.entries()? {
        call.key.delete();
    } else if !ranks.is_empty() {
        check_freed_pages(call, ranks.clone())?;
        edit(call, 0)?.remove_range(ranks.clone())?;
    }
    call.reply.integer(ranks.len())
}
