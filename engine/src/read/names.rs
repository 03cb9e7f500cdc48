//! Reads the names of keys for a listing. Neighbouring records share one disk read, and of a long record only the
//! beginning is read.
//!
//! A checksum covers a whole record. So a name from a record's beginning is verified by its keyed hash, which the index has.
//! Such a read reports no damage and clears none. If it fails for a key, the caller reads that record in the usual way.
//!
//! Invariant: no damaged name is returned.

use std::rc::Rc;

use annulus_object::{Actor, Clock, Dot, value};

use super::{ReadPlan, Record};
use crate::disk::Disk;
use crate::engine::{Engine, Event, Key, keyed_hash};
use crate::format::frame::BLOCK_BYTES;
use crate::format::record::{self, Kind, RECORD_HEADER_BYTES, RecordFields, RecordHeader};
use crate::index::IndexHash;
use crate::{ReadError, bugs};

/// At least so many bytes of a record are read that is longer than a block. They hold its header, its context and a key of usual length.
const HEAD_BYTES: usize = 512;
/// The kind of a value shows in so many of its first bytes.
const VALUE_HEAD_BYTES: usize = 16;
/// The most bytes of one read.
const SPAN_BYTES_MAX: usize = 128 << 10;

/// The bytes of a record that are read. A short one is read whole, so that its checksum is verified.
fn wanted_bytes(plan: &ReadPlan) -> usize {
    if plan.bytes <= BLOCK_BYTES { plan.bytes } else { HEAD_BYTES }
}

/// One disk read, for the names in some records of one file.
#[derive(Debug)]
pub struct NameRead {
    /// From the first record to the head of the last.
    span: ReadPlan,
    plans: Vec<ReadPlan>,
}

impl NameRead {
    /// The read of one name.
    #[must_use]
    pub fn new(plan: &ReadPlan) -> Self {
        Self { span: ReadPlan { bytes: wanted_bytes(plan), ..plan.clone() }, plans: vec![plan.clone()] }
    }

    /// Adds a later record, unless a block without a wanted name lies before it. Returns whether it was added.
    pub fn try_add(&mut self, plan: &ReadPlan) -> bool {
        let span = &mut self.span;
        let end = span.offset + span.bytes as u64;
        let next_block_end = end.next_multiple_of(BLOCK_BYTES as u64) + BLOCK_BYTES as u64;
        let is_same_file = plan.partition == span.partition && plan.file_and_use() == span.file_and_use();
        if !is_same_file || !(span.offset..next_block_end).contains(&plan.offset) || span.bytes >= SPAN_BYTES_MAX {
            return false;
        }
        span.bytes = span.bytes.max((plan.offset - span.offset) as usize + wanted_bytes(plan));
        self.plans.push(plan.clone());
        true
    }
}

impl<D: Disk> Engine<D> {
    /// Starts a read of keys that a scan has returned, and that are not hidden. Returns `false` if too many reads are in flight.
    ///
    /// Each of its records gets an [`Event::Read`], with the token at its position. That has the whole record, or a stand-in
    /// with the same key and an empty value. After an error, [`Engine::start_read`] may still get the record.
    pub fn start_name_read(&mut self, read: &NameRead, tokens: &[u64]) -> bool {
        assert_eq!(read.plans.len(), tokens.len(), "each record has a token");
        if self.reads.len() >= self.config.limits.reads_max {
            return false;
        }
        if self.file_use(read.span.partition, read.span.file) == Some(read.span.file_use) {
            let names = read.plans.iter().cloned().zip(tokens.iter().copied()).collect();
            self.begin_read(read.span.clone(), None, tokens[0], names);
        } else {
            self.events.extend(tokens.iter().map(|&token| Event::Read { token, result: Err(ReadError::Gone) }));
        }
        true
    }

    /// Reports the records of a read that has ended. Its `blocks` begin with that of the first record.
    pub(super) fn end_name_read(&mut self, names: &[(ReadPlan, u64)], blocks: Option<&[u8]>) {
        let block_of = |plan: &ReadPlan| plan.offset / BLOCK_BYTES as u64;
        let first_block = block_of(&names[0].0);
        for (plan, token) in names {
            let start = (block_of(plan) - first_block) as usize * BLOCK_BYTES;
            let own_blocks = blocks.and_then(|blocks| blocks.get(start..));
            let record = own_blocks.and_then(|blocks| self.named_record(plan, blocks));
            self.events.push_back(Event::Read { token: *token, result: record.ok_or(ReadError::Gone) });
        }
    }

    /// The record of a plan, or its stand-in if the blocks end before it does.
    fn named_record(&mut self, plan: &ReadPlan, blocks: &[u8]) -> Option<Rc<Record>> {
        let head = blocks.get(plan.offset as usize % BLOCK_BYTES..)?;
        let header: RecordHeader = bytemuck::pod_read_unaligned(head.get(..RECORD_HEADER_BYTES)?);
        if header.total_bytes as usize <= head.len() {
            return self.check(plan, blocks).ok();
        }
        let behind_fields = head.get(RECORD_HEADER_BYTES + header.optional_bytes as usize..)?;
        let (name, value) = behind_fields.split_at_checked(usize::from(header.key_bytes))?;
        let value = value.get(..VALUE_HEAD_BYTES.min(header.value_bytes as usize))?;
        // Only the whole record shows whether a key with siblings, an intent or a deferred write exists.
        let is_plain = header.kind == Kind::Value as u8 && !value::is_intent(value) && !value::is_deferred(value);
        let hash = keyed_hash(&self.config.hash_key, name);
        let is_intact = IndexHash::of(hash) == plan.hash || bugs::NAME_UNCHECKED.is_on();
        if !is_plain || !is_intact || header.clock != plan.clock.raw() {
            return None;
        }
        // No stored version has this dot, so no lookup takes the stand-in for the key's value.
        let dot = Dot::new(Clock::ZERO.next(), Actor::from_raw(0));
        let key = Key { bytes: name, partition: plan.partition, hash };
        let stand_in = record::to_vec(&RecordFields::bare(&key, Kind::Value, dot, Clock::ZERO));
        Some(Rc::new(Record::new(stand_in.into())))
    }
}
