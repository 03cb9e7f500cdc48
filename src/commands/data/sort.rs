//! SORT and SORT_RO. Patterns that name other keys are refused, and ALPHA compares bytes whatever the locale.

use annulus_object::value::CollectionType::{List, Set, SortedSet};
use annulus_object::value::{Element, ElementRange, pack};

use crate::commands::call::{Call, SYNTAX_ERROR, Stop};
use crate::commands::elements::is;
use crate::commands::several_keys::KeyLayout::StoreOption;
use crate::commands::several_keys::KeyUsage::Combine;
use crate::commands::several_keys::inputs;
use crate::commands::sorted_set::score;
use crate::commands::table::Access::{Exact, Read};
use crate::commands::table::access::{ACCESS, RO};
use crate::commands::table::category::{DANGEROUS, LIST, SET, SORTEDSET};
use crate::commands::table::{self, Row, flag, refusals, rows};
use crate::limits;

pub(crate) static ROWS: &[Row] = rows! { Generic:
    "sort" -2 (1 1 1) [WRITE DENYOOM MOVABLEKEYS] "1.0.0"
        => data(sort, Read,
            "key [BY pattern] [LIMIT offset count] [GET pattern] [ASC | DESC] [ALPHA] [STORE destination]",
            "O(N log N) for N elements", "Sorts a list, a set or a sorted set, and may store the result as a list.")
        .options(&[(&["STORE"], Exact)]).several(Combine, StoreOption)
        .access(RO | ACCESS).categories_instead(SET | SORTEDSET | LIST | DANGEROUS);
    "sort_ro" -2 (1 1 1) [READONLY MOVABLEKEYS] "7.0.0"
        => data(sort, Read, "key [BY pattern] [LIMIT offset count] [GET pattern] [ASC | DESC] [ALPHA]",
            "O(N log N) for N elements", "Returns the sorted elements of a list, a set or a sorted set.")
        .access(RO | ACCESS).categories_instead(SET | SORTEDSET | LIST | DANGEROUS);
};

#[derive(Debug, Default)]
struct SortOptions {
    offset: usize,
    count: Option<usize>,
    is_descending: bool,
    is_alphabetic: bool,
    /// BY has a pattern without `*`.
    keeps_order: bool,
    /// The number of `GET #`.
    gets: usize,
    names_other_keys: bool,
    stores: bool,
}

impl SortOptions {
    fn parse(call: &Call<'_>) -> Result<Self, Stop> {
        let (mut options, mut at) = (Self::default(), 2);
        while let [option, rest @ ..] = &call.args[at..] {
            at += 1;
            match rest {
                _ if is(option, "ASC") => options.is_descending = false,
                _ if is(option, "DESC") => options.is_descending = true,
                _ if is(option, "ALPHA") => options.is_alphabetic = true,
                [_, _, ..] if is(option, "LIMIT") => {
                    options.offset = usize::try_from(call.integer(at)?).unwrap_or(0);
                    options.count = usize::try_from(call.integer(at + 1)?).ok();
                    at += 2;
                }
                [_, ..] if is(option, "STORE") && call.row.has(flag::WRITE) => {
                    options.stores = true;
                    at += 1;
                }
                [pattern, ..] if is(option, "BY") => {
                    options.keeps_order = true;
                    options.names_other_keys |= pattern.contains(&b'*');
                    at += 1;
                }
                [pattern, ..] if is(option, "GET") => {
                    options.gets += 1;
                    options.names_other_keys |= *pattern != b"#";
                    at += 1;
                }
                _ => return Err(SYNTAX_ERROR.into()),
            }
        }
        Ok(options)
    }
}

fn sort(call: &mut Call<'_>) -> Result<(), Stop> {
    let mut options = SortOptions::parse(call)?;
    if options.names_other_keys {
        table::refuse(call.reply.out, "SORT with a pattern", &refusals::SORT_PATTERNS);
        return Ok(());
    }
    let source = inputs::collections(&mut call.key, call.others, &call.args[1..2], &[List, Set, SortedSet])?[0];
    if options.keeps_order && source.of_type() == Set {
        // A set has no order to keep or reverse. As in Redis, STORE and scripts get a deterministic one.
        if options.stores || call.scope.scripts.is_none() {
            (options.keeps_order, options.is_alphabetic) = (false, true);
        } else {
            options.is_descending = false;
        }
    }
    let sorted = ordered(source.all()?, &options)?;
    let selected = sorted.iter().skip(options.offset).take(options.count.unwrap_or(usize::MAX));
    let copies = options.gets.max(1);
    let bytes: usize = selected.clone().map(|(_, label)| label.len() + Element::OVERHEAD_BYTES).sum();
    if copies > 1 && bytes.saturating_mul(copies) > limits::REPEATING_REPLY_BYTES_MAX {
        return Err(format!(
            "ERR the result would exceed {} MiB: use GET # once",
            limits::REPEATING_REPLY_BYTES_MAX >> 20
        )
        .into());
    }
    let result: Vec<_> = selected.flat_map(|(_, label)| std::iter::repeat_n(Element::bare(label), copies)).collect();
    if !options.stores {
        return call.reply.labels(result.into_iter());
    }
    call.reply.integer(result.len())?;
    let packed = pack(List, result.iter().copied());
    call.store(packed)
}

/// The labels in the requested order, each with its number, or 0 if the order is not numeric.
fn ordered<'a>(source: ElementRange<'a>, options: &SortOptions) -> Result<Vec<(f64, &'a [u8])>, Stop> {
    let is_numeric = !options.keeps_order && !options.is_alphabetic;
    let mut labels = Vec::with_capacity(source.len());
    for Element { label, .. } in source {
        let number = if is_numeric { score::parse(label) } else { Some(0.0) };
        labels.push((number.ok_or("ERR One or more scores can't be converted into double")?, label));
    }
    if !options.keeps_order {
        labels.sort_unstable_by(|one, other| one.partial_cmp(other).expect("no number is NaN"));
    }
    if options.is_descending {
        labels.reverse();
    }
    Ok(labels)
}
