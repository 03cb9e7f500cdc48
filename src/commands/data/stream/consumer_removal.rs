//! XGROUP DELCONSUMER. The consumer's pending entries are spread among those of its group. If these are too many to load at
//! once, the command removes them in steps, the oldest first, and the consumer in the last one.

use std::ops::Range;

use annulus_object::value::stream::{Consumer, Prefix, Record, Stream, StreamId};
use annulus_object::value::tree::Missing;

use super::budget::ranks_of_step;
use super::{edit, groups};
use crate::commands::call::{Call, Stop};
use crate::commands::steps::Step;

/// A scan of a group's pending entries finds one in so many sooner than their lookups do.
const SCANNED_SHARE: usize = 16;

/// The ranks of the pending entries that one commit removes.
enum Removal {
    /// The consumer has all of its group.
    All(Range<usize>),
    /// They ascend, and are those of the consumer's first entries.
    Some(Vec<usize>),
}

pub(super) fn delete_consumer(call: &mut Call<'_>) -> Result<(), Stop> {
    let key = call.key_name();
    let step = call.step();
    let earlier =
        step.as_ref().and_then(|step| step.progress.first_chunk()).map_or(0, |count| usize::from_le_bytes(*count));
    let stream = call.key.stream()?;
    let group = groups::find_in_existing(stream, key, call.args[3])?.name;
    let Some(consumer) = stream.consumer(group, call.args[4])? else { return call.reply.integer(earlier) };
    let record = stream.ranks(&Prefix::consumers(group).name(consumer.name))?;
    let owned = stream.ranks(&Prefix::owned(group).name(consumer.name))?;
    let removal = plan(stream, consumer, owned.clone(), step.as_ref())?;
    let count = match &removal {
        Removal::Some(ranks) if !ranks.is_empty() && step.is_some() => ranks.len().min(owned.len()),
        _ => owned.len(),
    };
    let is_last = count == owned.len();
    call.set_savepoint();
    // From the back, so that a removal moves none of the ranks that are left.
    let mut editor = edit(call, 0)?;
    editor.remove_range(owned.start..owned.start + count)?;
    match removal {
        Removal::All(ranks) => editor.remove_range(ranks)?,
        Removal::Some(ranks) => editor.remove_all(&ranks)?,
    }
    if is_last {
        editor.remove_range(record)?;
    }
    call.notify("xgroup-delconsumer", is_last);
    if is_last { call.reply.integer(earlier + count) } else { call.continue_later(&(earlier + count).to_le_bytes()) }
}

/// Finds a consumer's entries among those of its group. `owned` are their ranks in the index by consumer.
fn plan(
    stream: Stream<'_>,
    consumer: Consumer<'_>,
    owned: Range<usize>,
    step: Option<&Step>,
) -> Result<Removal, Missing> {
    let prefix = Prefix::pending(consumer.group);
    let pending = stream.ranks(&prefix)?;
    if owned.len() >= pending.len() {
        return Ok(Removal::All(pending));
    }
    let scanned = match step {
        Some(step) if owned.len() > step.lookups_max => {
            let from_first = stream.ranks_of_ids(&prefix, stream.id_at(owned.start)?..=StreamId::MAX)?;
            ranks_of_step(stream, from_first, step)?
        }
        None if owned.len() > pending.len() / SCANNED_SHARE => pending,
        _ => {
            let mut ranks = Vec::new();
            let ids = stream.records(owned)?.filter_map(Record::id);
            Missing::gather(ids.map(|id| stream.ranks_of_ids(&prefix, id..=id).map(|found| ranks.extend(found))))?;
            return Ok(Removal::Some(ranks));
        }
    };
    let records = stream.elements().range(scanned.clone())?.map(Record::decode).zip(scanned);
    let own = records.filter(|(record, _)| matches!(record, Some(Record::Pending(it)) if it.consumer == consumer.name));
    Ok(Removal::Some(own.map(|(_, rank)| rank).collect()))
}
