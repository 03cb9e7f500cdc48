//! The receipts in a Paxos write, by which `doubt` settles that write (rule G3).
//!
//! ```text
//! write with a receipt ─▶ in doubt ─▶ a new round reads ─┬─ the receipt is there: write again, send the saved replies
//!                                                        ├─ it is not: run the commands again
//!                                                        └─ the history is incomplete: INDOUBT
//! ```
//!
//! So a replica that dies loses no popped element and pops none twice. An emptied collection stays for a while, without
//! elements, to keep its receipts.
//!
//! A string gets receipts only where a doubt is likely: in a round with a prepare phase, and while other nodes write the
//! key. Any other write, a delete too, ends the key's history. It can run again if the next round finds the key
//! unchanged, or finds receipts that go back to the version which the write has read. `doubt` also knows it by its ballot.
//!
//! Invariant: a change of a key either adds its receipt, or drops all receipts.

use annulus_cluster::base::feature::Feature;
use annulus_cluster::placement::route::Routes;
use annulus_engine::{Disk, Engine};
use annulus_object::Clock;
use annulus_object::value::{self, Receipt, Receipts};

use super::doubt::{CONCLUSIVE_US, Sent};
use super::write_set::{WriteSet, copy_for_receipt};
use crate::commands::draft::{Change, NewValue};
use crate::commands::read_object::{KEPT_MS, ReadObject, kept_until_ms};
use crate::shard::core::{Core, Surroundings};

/// A longer string gets no receipts, because they would cost a copy of it.
const STRING_BYTES_MAX: usize = 64 << 10;
/// A string keeps a receipt for a little longer than its writer may ask for it.
const STRING_RECEIPT_MS: u64 = CONCLUSIVE_US / 1000 + 2_000;

/// The clock up to which a key's history may have left no trace in an object.
#[inline]
pub(super) fn history_clock<D: Disk>(
    engine: &Engine<D>,
    cluster: &Surroundings,
    partition: u16,
    object: &ReadObject<'_>,
) -> Clock {
    object.highest().max(cluster.view.dead).max(engine.floor(partition)).max(engine.eviction_horizon(partition))
}

pub(super) fn receipts_of<D: Disk>(
    engine: &Engine<D>,
    core: &Core,
    partition: u16,
    object: &ReadObject<'_>,
) -> Receipts {
    let stored = object.shown_or_retained().and_then(|shown| shown.value);
    Receipts::of_stored(stored, history_clock(engine, &core.cluster, partition, object))
}

fn new_receipt(core: &mut Core, base: Clock) -> Receipt {
    let token = Receipt::token_at(core.now.unix_ms, core.next_random());
    Receipt { node: core.cluster.view.own.raw(), token, base }
}

/// Completes a change that writes a collection with a receipt.
pub(super) fn add_collection_receipt<D: Disk>(
    engine: &Engine<D>,
    core: &mut Core,
    partition: u16,
    object: &ReadObject<'_>,
    change: &mut Change,
) -> Option<Sent> {
    let Change::Set { value: NewValue::Collection(stored), expires_at_ms } = change else { return None };
    if value::is_hidden(stored) {
        *expires_at_ms = kept_until_ms(core.now.unix_ms);
    }
    let mut receipts = receipts_of(engine, core, partition, object);
    if object.highest().unix_ms() + KEPT_MS < core.now.unix_ms {
        receipts.keep_newest(0);
    }
    let receipt = new_receipt(core, history_clock(engine, &core.cluster, partition, object));
    receipts.add(receipt);
    receipts.append_to(stored);
    Some(Sent::WithReceipt(receipt, core.now_us()))
}

/// Completes the Paxos write of clients' commands, with a receipt if it needs one. `is_conditional`: it has no prepare phase.
#[inline]
pub(super) fn add_receipt<D: Disk>(
    engine: &Engine<D>,
    core: &mut Core,
    partition: u16,
    object: &ReadObject<'_>,
    write_set: &mut WriteSet,
    is_conditional: bool,
) -> Sent {
    copy_for_receipt(write_set, object);
    if let Some(sent) = add_collection_receipt(engine, core, partition, object, &mut write_set.change) {
        return sent;
    }
    let stored = object.shown().and_then(|shown| shown.value);
    match write_set.change {
        Change::None => return Sent::NoChange,
        // The copy of a collection keeps the receipts of the earlier writes.
        Change::Expiry(_) if stored.is_none_or(|stored| !value::is_string(stored)) => return Sent::Other,
        _ => {}
    }
    let base = history_clock(engine, &core.cluster, partition, object);
    if (!is_conditional || stored.is_some_and(value::is_string_with_receipts))
        && let Some(receipt) = add_string_receipt(core, base, object, write_set, is_conditional)
    {
        return Sent::WithReceipt(receipt, core.now_us());
    }
    Sent::WithoutReceipt(base, core.now_us())
}

/// `base` is the key's [`history_clock`].
fn add_string_receipt(
    core: &mut Core,
    base: Clock,
    object: &ReadObject<'_>,
    write_set: &mut WriteSet,
    is_conditional: bool,
) -> Option<Receipt> {
    // A cache prefers the room for more keys.
    if !core.cluster.view.routes.supports(Feature::StringReceipts) || core.node.config.is_cache() {
        return None;
    }
    let mut receipts = Receipts::of_stored(object.shown().and_then(|shown| shown.value), base);
    receipts.drop_older_than(STRING_RECEIPT_MS, core.now.unix_ms);
    if is_conditional && !receipts.has_other_writer(core.cluster.view.own.raw()) {
        return None;
    }
    let write = object.write_of(&write_set.change, write_set.value_dot)?;
    let string = write.value.filter(|stored| stored.len() <= STRING_BYTES_MAX && value::is_string(stored))?;
    let receipt = new_receipt(core, base);
    receipts.add(receipt);
    let value = NewValue::Derived(receipts.with_string(value::without_receipts(string)).into());
    write_set.value_dot = write.value_dot;
    write_set.change = Change::Set { value, expires_at_ms: write.expires_at_ms };
    Some(receipt)
}
