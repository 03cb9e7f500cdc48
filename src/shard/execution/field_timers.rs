//! Removes the expired fields of small hashes, so that `hexpired` is published without a client's write. It does so only while
//! hash events are on. The sweeper visits the large hashes.
//!
//! Each replica notes the earliest expiry of every hash that it stores. A scan finds the hashes from before the events were on.
//!
//! Invariant: a timer only begins a batch, which decides by the key's current value (rule H2).

use std::collections::BTreeMap;
use std::rc::Rc;

use annulus_engine::{Disk, Key, Record, ScanEntry};
use annulus_object::{KeyMap, value};

use super::jobs::ExecutionIo;
use super::owned_key::OwnedKey;
use super::readings::Reading;
use super::task::TaskKind;
use super::{Applied, Execution};
use crate::commands::draft::{Change, NewValue};
use crate::commands::read_object::ReadObject;
use crate::node::telemetry::metrics::Metric;
use crate::shard::core::{Core, quarter_of_memory};

const JOB: &str = "field expiry";
const IN_FLIGHT_MAX: usize = 64;
/// The other replicas leave a hash to the first one for so long.
const TAKEOVER_MS: u64 = 5_000;
/// The memory of a timer beside its key's name.
const TIMER_BYTES: usize = 192;
/// The scan reads so many records, one after the other, and then pauses.
const SCAN_KEYS: usize = 64;
const SCAN_PAUSE_US: u64 = 20_000;

struct Timer {
    key: OwnedKey,
    /// The first replica has had its turn.
    is_takeover: bool,
}

#[derive(Default)]
pub(super) struct FieldTimers {
    /// It is 0 while hash events are off.
    bytes_max: usize,
    /// Tells a scan that the events were turned off meanwhile.
    generation: u64,
    /// By their times, and the hashes of their keys.
    timers: BTreeMap<(u64, u128), Timer>,
    due_ms: KeyMap<u64>,
    bytes: usize,
    dropped: u64,
}

/// When a field of a small hash expires next, unless the whole hash does by then.
fn next_expiry_ms(stored: &[u8]) -> Option<u64> {
    let summary = value::collection_of(stored)?.expiry_summary()?;
    let outlives = summary.record_expiry_ms() == 0 || summary.earliest_ms() < summary.record_expiry_ms();
    outlives.then_some(summary.earliest_ms())
}

impl FieldTimers {
    #[inline]
    pub(super) fn is_on(&self) -> bool {
        self.bytes_max > 0
    }

    #[inline(never)]
    pub(super) fn on_applied(&mut self, key: &Key<'_>, write: Applied<'_>) {
        let stored = match write {
            Applied::Local(Change::None | Change::Expiry(_)) => return,
            Applied::Local(
                Change::Delete | Change::SetAndDelete | Change::Set { value: NewValue::Argument(_), .. },
            ) => None,
            Applied::Local(Change::Set { value, .. }) => Some(value.bytes(&[])),
            Applied::Replicated(object) => ReadObject::new(object, 0).shown().and_then(|shown| shown.value),
        };
        self.remove(key.hash);
        if let Some(at_ms) = stored.and_then(next_expiry_ms) {
            self.add(at_ms, Timer { key: OwnedKey::of(key), is_takeover: false });
        }
    }

    /// A write since the scan has read the record is more recent.
    fn on_scanned(&mut self, record: &Record) {
        let record = record.view();
        let key = Key { bytes: record.key(), partition: record.partition(), hash: record.hash() };
        let earliest_ms = record.siblings().filter_map(|sibling| next_expiry_ms(sibling.value?)).min();
        if let Some(at_ms) = earliest_ms
            && !self.due_ms.contains_key(&key.hash)
        {
            self.add(at_ms, Timer { key: OwnedKey::of(&key), is_takeover: false });
        }
    }

    fn add(&mut self, at_ms: u64, timer: Timer) {
        if self.bytes >= self.bytes_max {
            self.dropped += 1;
            return;
        }
        self.bytes += TIMER_BYTES + timer.key.borrow().bytes.len();
        self.due_ms.insert(timer.key.hash, at_ms);
        self.timers.insert((at_ms, timer.key.hash), timer);
    }

    fn remove(&mut self, hash: u128) -> Option<Timer> {
        let timer = self.timers.remove(&(self.due_ms.remove(&hash)?, hash)).expect("both tables have the key");
        self.bytes -= TIMER_BYTES + timer.key.borrow().bytes.len();
        Some(timer)
    }

    fn take_due(&mut self, passed_ms: u64) -> Option<Timer> {
        let &(_, hash) = self.timers.keys().next().filter(|(at_ms, _)| *at_ms <= passed_ms)?;
        self.remove(hash)
    }
}

impl<D: Disk> Execution<D> {
    pub(in crate::shard) fn switch_field_timers(&mut self, core: &Core, is_on: bool) {
        let timers = &mut self.observers.field_timers;
        if timers.is_on() == is_on {
            return;
        }
        let generation = timers.generation + 1;
        *timers = FieldTimers { generation, ..FieldTimers::default() };
        if is_on {
            timers.bytes_max = quarter_of_memory(&core.node) / 4;
            self.jobs.spawn("field expiry scan", async move |io| scan(io, generation).await);
        }
    }

    pub(super) fn tick_field_timers(&mut self, core: &mut Core) {
        let timers = &mut self.observers.field_timers;
        if !timers.is_on() {
            return;
        }
        core.counts.add(Metric::KeyspaceEventsDropped, std::mem::take(&mut timers.dropped));
        let passed_ms = core.collections.field_expiry.passed_ms(core.now.unix_ms);
        for _ in self.jobs.count(JOB)..IN_FLIGHT_MAX {
            let Some(Timer { key, is_takeover }) = timers.take_due(passed_ms) else { return };
            let is_first = core.cluster.coverage.as_ref().is_none_or(|coverage| coverage.covers(key.partition));
            let has_majority = core.cluster.is_standalone() || core.cluster.has_acceptors(key.partition);
            if has_majority && (is_first || is_takeover) {
                self.jobs.spawn(JOB, async move |io| _ = io.run_task(key, TaskKind::ExpireFields).await);
            } else {
                timers.add(passed_ms + TAKEOVER_MS, Timer { key, is_takeover: true });
            }
        }
    }
}

/// Notes the hashes of the core's store, slowly.
async fn scan<D: Disk>(io: &ExecutionIo<D>, generation: u64) {
    let core = io.view();
    let mut scanned = 0;
    for partition in core.map.owned(core.number) {
        let partition = u16::try_from(partition).expect("at most 16384 partitions");
        let mut next = Some(0);
        while let Some(from) = next {
            let batch = io.with(move |execution, core| {
                let is_wanted = execution.observers.field_timers.generation == generation;
                is_wanted.then(|| execution.engine_mut().scan(partition, from, SCAN_KEYS, core.now.unix_ms))
            });
            let Some(batch) = batch.await else { return };
            next = batch.next;
            scanned += batch.entries.len();
            for entry in batch.entries {
                if let Some(record) = read(io, entry).await {
                    io.with(move |execution, _| execution.observers.field_timers.on_scanned(&record)).await;
                }
            }
            if scanned >= SCAN_KEYS {
                scanned = 0;
                io.sleep(SCAN_PAUSE_US).await;
            }
        }
    }
}

/// `None` if the record has been replaced, or is damaged.
async fn read<D: Disk>(io: &ExecutionIo<D>, entry: ScanEntry) -> Option<Rc<Record>> {
    let plan = match entry {
        ScanEntry::InMemory(record) => return Some(record),
        ScanEntry::OnDisk(plan) => plan,
    };
    loop {
        match io.load(plan.clone(), Reading::Job).await {
            Some(record) => return record.ok(),
            None => io.pause().await,
        }
    }
}
