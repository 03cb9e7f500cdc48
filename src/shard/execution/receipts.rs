//! The receipts in the Paxos write of a collection, by which `doubt` settles that write (rule G3).
//!
//! ```text
//! write with a receipt ─▶ in doubt ─▶ a new round reads ─┬─ the receipt is there: write again, send the saved replies
//!                                                        ├─ it is not: run the commands again
//!                                                        └─ the history is incomplete: INDOUBT
//! ```
//!
//! So a replica that dies loses no popped element and pops none twice. An emptied collection stays for a while, without
//! elements, to keep its receipts.

use annulus_engine::{Disk, Engine};
use annulus_object::Clock;
use annulus_object::value::{self, Receipt, Receipts};

use crate::commands::draft::{Change, NewValue};
use crate::commands::read_object::{KEPT_MS, ReadObject, kept_until_ms};
use crate::shard::core::{Core, Surroundings};

/// The clock up to which a key's history may have left no trace in an object.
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

/// Completes a change that writes a collection with a receipt.
pub(super) fn add_receipt<D: Disk>(
    engine: &Engine<D>,
    core: &mut Core,
    partition: u16,
    object: &ReadObject<'_>,
    change: &mut Change,
) -> Option<Receipt> {
    let Change::Set { value: NewValue::Collection(stored), expires_at_ms } = change else { return None };
    if value::is_hidden(stored) {
        *expires_at_ms = kept_until_ms(core.now.unix_ms);
    }
    let mut receipts = receipts_of(engine, core, partition, object);
    if object.highest().unix_ms() + KEPT_MS < core.now.unix_ms {
        receipts.keep_newest(0);
    }
    let base = history_clock(engine, &core.cluster, partition, object);
    let receipt = Receipt { node: core.cluster.view.own.raw(), token: core.next_random(), base };
    receipts.add(receipt);
    receipts.append_to(stored);
    Some(receipt)
}
