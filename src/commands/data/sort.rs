//! SORT and SORT_RO. A pattern that names other keys needs a transaction. ALPHA compares bytes whatever the locale.

use annulus_object::value::CollectionType::{self, Hash, List, Set, SortedSet};
use annulus_object::value::field_expiry::Field;
use annulus_object::value::{Element, ElementRange, pack};

use crate::commands::Args;
use crate::commands::acl::cache::{ScriptCaller, UserCache};
use crate::commands::call::{Call, NOT_AN_INTEGER, SYNTAX_ERROR, Stop};
use crate::commands::data::parse_integer;
use crate::commands::elements::is;
use crate::commands::hash::expiring::live;
use crate::commands::several_keys::KeyLayout::{Fixed, StoreOption};
use crate::commands::several_keys::KeyUsage::Combine;
use crate::commands::several_keys::inputs::{self, Input};
use crate::commands::sorted_set::score;
use crate::commands::table::Access::{Exact, Read};
use crate::commands::table::access::{ACCESS, RO};
use crate::commands::table::category::{DANGEROUS, LIST, SET, SORTEDSET};
use crate::commands::table::{Row, flag, rows};
use crate::commands::transaction::MultiCall;
use crate::limits;
use crate::node::shared::users::UserId;

pub(crate) static ROWS: &[Row] = rows! { Generic:
    "sort" -2 (1 1 1) [WRITE DENYOOM MOVABLEKEYS] "1.0.0"
        => data(sort, Read,
            "key [BY pattern] [LIMIT offset count] [GET pattern] [ASC | DESC] [ALPHA] [STORE destination]",
            "O(N log N) for N elements", "Sorts a list, a set or a sorted set, and may store the result as a list.")
        .options(&[(&["STORE"], Exact)]).several(Combine, StoreOption).in_transaction(sort_with_patterns)
        .access(RO | ACCESS).categories_instead(SET | SORTEDSET | LIST | DANGEROUS);
    "sort_ro" -2 (1 1 1) [READONLY MOVABLEKEYS] "7.0.0"
        => data(sort, Read, "key [BY pattern] [LIMIT offset count] [GET pattern] [ASC | DESC] [ALPHA]",
            "O(N log N) for N elements", "Returns the sorted elements of a list, a set or a sorted set.")
        .several(Combine, Fixed).in_transaction(sort_with_patterns)
        .access(RO | ACCESS).categories_instead(SET | SORTEDSET | LIST | DANGEROUS);
};

const TYPES: &[CollectionType] = &[List, Set, SortedSet];
const NOT_A_NUMBER: &str = "ERR One or more scores can't be converted into double";

#[derive(Debug, Default)]
struct SortOptions<'a> {
    offset: usize,
    count: Option<usize>,
    is_descending: bool,
    is_alphabetic: bool,
    /// BY has a pattern without `*`.
    keeps_order: bool,
    by: Option<&'a [u8]>,
    gets: Vec<&'a [u8]>,
    /// The first option whose pattern names other keys.
    option_with_pattern: Option<&'static str>,
    destination: Option<&'a [u8]>,
}

impl<'a> SortOptions<'a> {
    fn parse(row: &Row, args: Args<'a>) -> Result<Self, Stop> {
        let integer = |text| parse_integer(text).ok_or(NOT_AN_INTEGER);
        let (mut options, mut at) = (Self::default(), 2);
        while let [option, rest @ ..] = &args[at..] {
            at += 1;
            match *rest {
                _ if is(option, "ASC") => options.is_descending = false,
                _ if is(option, "DESC") => options.is_descending = true,
                _ if is(option, "ALPHA") => options.is_alphabetic = true,
                [offset, count, ..] if is(option, "LIMIT") => {
                    options.offset = usize::try_from(integer(offset)?).unwrap_or(0);
                    options.count = usize::try_from(integer(count)?).ok();
                    at += 2;
                }
                [key, ..] if is(option, "STORE") && row.has(flag::WRITE) => {
                    options.destination = Some(key);
                    at += 1;
                }
                [pattern, ..] if is(option, "BY") => {
                    options.by = pattern.contains(&b'*').then_some(pattern);
                    options.keeps_order |= options.by.is_none();
                    options.option_with_pattern = options.option_with_pattern.or(options.by.and(Some("BY")));
                    at += 1;
                }
                [pattern, ..] if is(option, "GET") => {
                    options.gets.push(pattern);
                    options.option_with_pattern = options.option_with_pattern.or((pattern != b"#").then_some("GET"));
                    at += 1;
                }
                _ => return Err(SYNTAX_ERROR.into()),
            }
        }
        options.by = options.by.filter(|_| !options.keeps_order);
        Ok(options)
    }

    /// A set has no order to keep or reverse. As in Redis, STORE and scripts get a deterministic one.
    fn adapt_to(&mut self, of_type: CollectionType, is_in_script: bool) {
        if self.keeps_order && of_type == Set {
            if self.destination.is_some() || is_in_script {
                self.keeps_order = false;
                self.is_alphabetic = true;
            } else {
                self.is_descending = false;
            }
        }
    }

    fn select<'e, T>(&self, sorted: &'e [T]) -> impl Iterator<Item = &'e T> + Clone + use<'e, T> {
        sorted.iter().skip(self.offset).take(self.count.unwrap_or(usize::MAX))
    }
}

/// The first option of a valid SORT whose pattern names other keys.
pub(in crate::commands) fn option_with_pattern(row: &Row, args: Args<'_>) -> Option<&'static str> {
    matches!(row.name, "sort" | "sort_ro").then(|| SortOptions::parse(row, args).ok()?.option_with_pattern)?
}

/// Redis' rule: only a user who may read all keys may use patterns.
pub(in crate::commands) fn check_patterns(
    users: &mut UserCache,
    caller: ScriptCaller,
    row: &Row,
    args: Args<'_>,
) -> Result<(), Stop> {
    if caller.user != UserId::UNRESTRICTED
        && let Some(option) = option_with_pattern(row, args)
        && !users.by_id(caller.user).is_some_and(|user| user.may_read_all_with(row, args))
    {
        return Err(format!("ERR {option} option of SORT denied due to insufficient ACL permissions.").into());
    }
    Ok(())
}

fn check_bytes(bytes: usize, advice: &str) -> Result<(), Stop> {
    let most = limits::REPEATING_REPLY_BYTES_MAX;
    if bytes <= most { Ok(()) } else { Err(format!("ERR the result would exceed {} MiB: {advice}", most >> 20).into()) }
}

fn sort(call: &mut Call<'_>) -> Result<(), Stop> {
    let mut options = SortOptions::parse(call.row, call.args)?;
    if options.option_with_pattern.is_some() {
        return crate::commands::several_keys::needs_transaction(call);
    }
    let source = inputs::collections(&mut call.key, call.others, &call.args[1..2], TYPES)?[0];
    options.adapt_to(source.of_type(), call.scope.scripts.is_none());
    let sorted = ordered(source.all()?, &options)?;
    let (selected, copies) = (options.select(&sorted), options.gets.len().max(1));
    if copies > 1 {
        let bytes: usize = selected.clone().map(|(_, label)| label.len() + Element::OVERHEAD_BYTES).sum();
        check_bytes(bytes.saturating_mul(copies), "use GET # once")?;
    }
    let result: Vec<_> = selected.flat_map(|(_, label)| std::iter::repeat_n(Element::bare(label), copies)).collect();
    if options.destination.is_none() {
        return call.reply.labels(result.into_iter());
    }
    call.reply.integer(result.len())?;
    let packed = pack(List, result.iter().copied());
    call.store(packed)
}

fn sort_with_patterns(call: &mut MultiCall<'_, '_>) -> Result<(), Stop> {
    let mut options = SortOptions::parse(call.row, call.args)?;
    let elements = call.size_of(call.args[1])?;
    call.spend(elements)?;
    let mut labels: Vec<Vec<u8>> = call.on_key(call.args[1], |call| {
        let source = Input::own(call.key.read()?).collection(TYPES)?;
        options.adapt_to(source.of_type(), call.scope.scripts.is_none());
        Ok(match options.by {
            Some(_) => source.all()?.map(|element| element.label.to_vec()).collect(),
            None => ordered(source.all()?, &options)?.into_iter().map(|(_, label)| label.to_vec()).collect(),
        })
    })?;
    if let Some(by) = options.by {
        let weights = look_up(call, labels.iter(), &[by])?;
        labels = ordered_by(labels, weights, &options)?;
    }
    let patterns: Args<'_> = if options.gets.is_empty() { &[b"#"] } else { &options.gets };
    let values = look_up(call, options.select(&labels), patterns)?;
    let Some(destination) = options.destination else {
        call.reply.array(values.len())?;
        return values.iter().try_for_each(|value| call.reply.bulk_or_null(value.as_deref()));
    };
    let list = values.iter().map(|value| Element::bare(value.as_deref().unwrap_or_default()));
    call.on_key(destination, |call| call.store(pack(List, list.clone())))?;
    call.reply.integer(values.len())
}

/// The value of each pattern for each label.
fn look_up<'l>(
    call: &mut MultiCall<'_, '_>,
    labels: impl Iterator<Item = &'l Vec<u8>>,
    patterns: Args<'_>,
) -> Result<Vec<Option<Vec<u8>>>, Stop> {
    let (mut values, mut bytes) = (Vec::new(), 0);
    for label in labels {
        call.spend(patterns.len())?;
        for pattern in patterns {
            let value = value_of(call, pattern, label)?;
            bytes += size_of_val(&value) + pattern.len() + value.as_ref().map_or(0, Vec::len);
            check_bytes(bytes, "sort fewer elements, or use fewer patterns")?;
            values.push(value);
        }
    }
    Ok(values)
}

/// The label for `#`, a string for `a*b`, or a field for `a*b->field`. A key of another type has no value.
fn value_of(call: &mut MultiCall<'_, '_>, pattern: &[u8], label: &[u8]) -> Result<Option<Vec<u8>>, Stop> {
    let Some(star) = pattern.iter().position(|byte| *byte == b'*') else {
        return Ok((pattern == b"#").then(|| label.to_vec()));
    };
    let rest = &pattern[star + 1..];
    let arrow = rest.windows(3).position(|window| window.starts_with(b"->"));
    let key = [&pattern[..star], label, &rest[..arrow.unwrap_or(rest.len())]].concat();
    if !call.can_exist(&key) {
        return Ok(None);
    }
    let value = call.on_key(&key, |call| {
        let value = match arrow {
            None => call.key.string()?,
            Some(arrow) => {
                live(call.key.collection(Hash)?.get(&rest[arrow + 2..])?, call.scope.now_ms).map(Field::value)
            }
        };
        Ok(value.map(<[u8]>::to_vec))
    });
    if value.as_ref().is_err_and(Stop::is_wrong_type) { Ok(None) } else { value }
}

/// The labels in the order of their weights. As in Redis, the labels break ties only between numbers.
fn ordered_by(
    labels: Vec<Vec<u8>>,
    weights: Vec<Option<Vec<u8>>>,
    options: &SortOptions<'_>,
) -> Result<Vec<Vec<u8>>, Stop> {
    let mut weighted = Vec::with_capacity(labels.len());
    for (label, weight) in labels.into_iter().zip(weights) {
        let text = weight.as_deref().filter(|text| !text.is_empty() && !options.is_alphabetic);
        weighted.push(((text.map_or(Some(0.0), score::parse).ok_or(NOT_A_NUMBER)?, label), weight));
    }
    weighted.sort_by(|one, other| {
        let order = match options.is_alphabetic {
            true => one.1.cmp(&other.1),
            false => one.0.partial_cmp(&other.0).expect("no number is NaN"),
        };
        if options.is_descending { order.reverse() } else { order }
    });
    Ok(weighted.into_iter().map(|((_, label), _)| label).collect())
}

/// The labels in the requested order, each with its number, or 0 if the order is not numeric.
fn ordered<'a>(source: ElementRange<'a>, options: &SortOptions<'_>) -> Result<Vec<(f64, &'a [u8])>, Stop> {
    let is_numeric = !options.keeps_order && !options.is_alphabetic;
    let mut labels = Vec::with_capacity(source.len());
    for Element { label, .. } in source {
        let number = if is_numeric { score::parse(label) } else { Some(0.0) };
        labels.push((number.ok_or(NOT_A_NUMBER)?, label));
    }
    if !options.keeps_order {
        labels.sort_unstable_by(|one, other| one.partial_cmp(other).expect("no number is NaN"));
    }
    if options.is_descending {
        labels.reverse();
    }
    Ok(labels)
}
