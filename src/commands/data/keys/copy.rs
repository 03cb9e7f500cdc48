//! RENAME, COPY and MOVE. Two keys have different replicas, so each command copies the value.
//!
//! The pages of a large collection are copied in steps, while the transaction waits: see `transaction::duplicates`. Any other value
//! is copied at once.
//!
//! Invariant: only the elements and the expiry are copied. Receipts, marks and element versions stay with their key.

use annulus_object::Database;
use annulus_object::value::field_expiry::ExpirySummary;
use annulus_object::value::tree::{Missing, Tree};
use annulus_object::value::{self, CollectionType, Elements, TypedValue};

use super::NO_SUCH_KEY;
use crate::commands::Args;
use crate::commands::call::{Call, SYNTAX_ERROR, Stop};
use crate::commands::data::{parse_database, stream};
use crate::commands::draft::{Change, Computed, Content, NewValue, Source};
use crate::commands::elements::is;
use crate::commands::paged::Paging;
use crate::commands::transaction::MultiCall;
use crate::limits;

const SAME_KEY: &str = "ERR source and destination objects are the same";
/// A small tree has had at most one page for so many bytes of `page-size`: 64 by default, and none with the tiny pages of tests.
const PAGE_BYTES_PER_SMALL_PAGE: u64 = 32;

/// RENAME and RENAMENX of different keys.
pub(super) fn rename(call: &mut MultiCall<'_, '_>) -> Result<(), Stop> {
    let (database, args, replaces) = (call.database(), call.args, call.row.name == "rename");
    if !call.exists(database, args[1])? {
        return Err(NO_SUCH_KEY.into());
    }
    let is_moved = move_value(call, database, args[2], replaces)?;
    if replaces { call.reply.ok() } else { call.reply.integer(is_moved) }
}

pub(super) fn move_to_database(call: &mut MultiCall<'_, '_>) -> Result<(), Stop> {
    let is_moved = move_value(call, parse_database(call.args[2])?, call.args[1], false)?;
    call.reply.integer(is_moved)
}

pub(super) fn copy(call: &mut MultiCall<'_, '_>) -> Result<(), Stop> {
    let (database, replaces) = copy_options(call.args, call.database())?;
    let is_copied = copy_value(call, database, call.args[2], replaces)?;
    call.reply.integer(is_copied)
}

/// The database of COPY's destination, and whether it has REPLACE.
pub(crate) fn copy_options(args: Args<'_>, mut database: Database) -> Result<(Database, bool), Stop> {
    let (mut options, mut replaces) = (args[3..].iter(), false);
    while let Some(option) = options.next() {
        if is(option, "REPLACE") {
            replaces = true;
        } else {
            database = parse_database(options.next().filter(|_| is(option, "DB")).ok_or(SYNTAX_ERROR)?)?;
        }
    }
    Ok((database, replaces))
}

fn move_value(call: &mut MultiCall<'_, '_>, database: Database, to: &[u8], replaces: bool) -> Result<bool, Stop> {
    let is_copied = copy_value(call, database, to, replaces)?;
    if is_copied {
        call.on_key(call.args[1], |source| source.key.clear())?;
    }
    Ok(is_copied)
}

/// Copies the command's first key. Returns whether it has done so.
fn copy_value(call: &mut MultiCall<'_, '_>, database: Database, to: &[u8], replaces: bool) -> Result<bool, Stop> {
    let from = call.args[1];
    if (database, to) == (call.database(), from) {
        return Err(SAME_KEY.into());
    }
    let may_write = !call.exists(database, to)? || replaces;
    let found = call.on_key(from, |source| {
        let of_type = source.key.bytes()?.map(|stored| TypedValue::of(stored).collection_type());
        Ok(of_type.zip(source.key.key_expiry()?))
    })?;
    let Some((of_type, expires_at_ms)) = found.filter(|_| may_write) else { return Ok(false) };
    if let Some(of_type) = of_type
        && call.on_key_in(database, to, |destination| Ok(takes_pages(destination, of_type)))?
        && call.on_key(from, prepare_tree)?
    {
        call.duplicate_tree(from, database, to)?;
        call.on_key_in(database, to, |destination| set_to_tree(destination, expires_at_ms))?;
        return Ok(true);
    }
    let mut value = match of_type {
        None => call.on_key(from, |source| Ok(source.key.string()?.unwrap_or_default().to_vec()))?,
        Some(of_type) => {
            let has_field_expiries = call.on_key(from, |source| Ok(source.key.expiry_summary()?.is_some()))?;
            let bytes_max = call.on_key_in(database, to, |destination| {
                let pageable =
                    destination.key.pagination().map_or(0, |it| it.pageable_bytes_max(of_type, has_field_expiries));
                Ok(pageable.max(destination.scope.value_bytes_max).min(limits::TRANSACTION_CHANGE_BYTES_MAX))
            })?;
            let elements = call.size_of(from)?;
            call.spend(elements)?;
            call.on_key(from, |source| match source.key.bytes()?.is_some_and(value::is_stream) {
                true => pack_within(source.key.stream()?.elements(), bytes_max),
                false => pack_within(source.key.collection(of_type)?, bytes_max),
            })?
        }
    };
    // This step lacks no page, so it runs once.
    call.on_key_in(database, to, |destination| {
        match of_type {
            None => destination.key.set_to_string(Computed::from_vec(std::mem::take(&mut value))),
            Some(_) => destination.store_within(std::mem::take(&mut value), usize::MAX)?,
        }
        if expires_at_ms != 0 {
            destination.key.set_key_expiry(expires_at_ms)?;
        }
        Ok(true)
    })
}

/// Whether a key can hold a collection with pages. A hash or a set that merges has versions of its elements, and stays packed.
fn takes_pages(destination: &Call<'_>, of_type: CollectionType) -> bool {
    destination.key.pagination().is_some_and(|pagination| !(pagination.merges && of_type.is_mergeable()))
}

/// Whether a tree costs less to pack than to duplicate, which takes a further pass of its transaction and a wait for the disk.
fn is_small(tree: &Tree, paging: Paging) -> Result<bool, Missing> {
    if tree.page_ceiling() > paging.page_bytes as u64 / PAGE_BYTES_PER_SMALL_PAGE {
        return Ok(false);
    }
    // A page holds one element of any size, so the ranges begin short.
    let mut bytes = 0;
    let mut ranks = 0..1;
    while !ranks.is_empty() {
        bytes += tree.range(ranks.clone())?.map(|element| element.label.len() + element.value.len()).sum::<usize>();
        if bytes > paging.log_bytes_max() / 2 {
            return Ok(false);
        }
        ranks = ranks.end..tree.len().min(8 * ranks.end);
    }
    Ok(true)
}

/// Returns whether a key has a stored tree that is not small, and stops unless the whole redo log of that is loaded.
fn prepare_tree(source: &mut Call<'_>) -> Result<bool, Stop> {
    let Some(Content::Tree(tree)) = source.key.content()? else { return Ok(false) };
    if tree.is_stream() {
        stream::check_allowed(source)?;
    }
    if source.key.draft_tree().is_some() {
        return Ok(false);
    }
    let open = source.key.tree().expect("it was just opened");
    let segments = open.wanted_segments();
    if !segments.is_empty() {
        return Err(Missing(segments).into());
    }
    Ok(!is_small(&open.tree, open.paging)?)
}

/// Makes the tree that a key has just been given its value. `expires_at_ms` is the source's expiry, or 0.
fn set_to_tree(destination: &mut Call<'_>, expires_at_ms: u64) -> Result<(), Stop> {
    let key_expiry_ms = if expires_at_ms == 0 { destination.scope.default_expiry_ms } else { expires_at_ms };
    let tree = &mut destination.key.tree().expect("it has the duplicate").tree;
    assert!(!tree.is_empty(), "the source exists");
    // A hash whose fields all expire ends with the last of them.
    let expires_at_ms = tree.set_key_expiry(key_expiry_ms).map_or(key_expiry_ms, ExpirySummary::record_expiry_ms);
    let value = NewValue::Tree(tree.root_header());
    destination.key.apply(Change::Set { value, expires_at_ms }, &[]);
    Ok(())
}

/// Packs the elements. It reads ranges of growing length, so that a collection that is too large is not loaded whole.
fn pack_within(elements: Elements<'_>, bytes_max: usize) -> Result<Vec<u8>, Stop> {
    let (mut bytes, mut done) = (elements.len() * size_of::<u32>(), 0);
    while done < elements.len() && bytes <= bytes_max {
        let end = elements.len().min(4 * done + 4096);
        bytes += elements.range(done..end)?.map(|element| element.label.len() + element.value.len()).sum::<usize>();
        done = end;
    }
    let packed = (bytes <= bytes_max).then(|| elements.to_packed()).transpose()?;
    packed.filter(|packed| packed.len() <= bytes_max).ok_or_else(|| {
        let (name, advice) = (elements.type_name(), "nothing was changed: copy its elements in parts");
        format!("ERR RENAME, COPY and MOVE copy a {name} of at most {bytes_max} bytes; {advice}").into()
    })
}
