//! Reads a stream of any version.
//!
//! Two things of Redis 8 have no equal here. The request ids of idempotent producers are dropped. The pending entries
//! that XNACK has released get the consumer with the empty name, under which Redis' XPENDING shows them too.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, ErrorKind};

use super::{Builder, Consumer, Cursor, Header, Id, Item, Pending, node};
use crate::collector::{Decoded, ELEMENT_OVERHEAD_BYTES};
use crate::error::Fault;
use crate::format::StreamVersion;
use crate::input::Input;
use crate::{Limits, Spool, Unsupported, Value, skip};

const INCONSISTENT: Fault = Fault::Damaged("the entries of a stream are out of order, or disagree with its counters");
const BAD_GROUP: Fault = Fault::Damaged("a consumer group has a duplicate, or a pending entry without one owner");

struct Decoder<'a, R> {
    input: &'a mut Input<R>,
    version: StreamVersion,
    limits: Limits,
    bytes_left: usize,
    /// Whether the entries count against the limit only while their node is read.
    spills: bool,
    /// `None` once the stream is too large. The rest is then read past.
    builder: Option<Builder>,
    length: u64,
    first_id: Option<Id>,
}

pub(crate) fn stream(
    input: &mut Input<impl BufRead>,
    version: StreamVersion,
    limits: Limits,
    spool: Spool,
) -> Result<Decoded, Fault> {
    let (bytes_left, spills) = (limits.value_bytes_max, !spool.is_in_memory());
    let builder = Some(Builder::new(spool));
    let mut decoder = Decoder { input, version, limits, bytes_left, spills, builder, length: 0, first_id: None };
    for _ in 0..decoder.input.length()? {
        decoder.node()?;
    }
    let header = decoder.header()?;
    let mut names = BTreeSet::new();
    for _ in 0..decoder.input.length()? {
        let name = decoder.distinct_name(&mut names)?;
        decoder.group(&name, header)?;
    }
    if version >= StreamVersion::IdempotentProducers {
        skip::idempotent_producers(decoder.input)?;
    }
    Ok(match decoder.builder {
        Some(builder) => Decoded::Value(Value::Stream(Box::new(builder.finish().map_err(fault_of)?))),
        None => Decoded::Unsupported(Unsupported::TooLarge),
    })
}

fn fault_of(error: io::Error) -> Fault {
    if error.kind() == ErrorKind::InvalidData { INCONSISTENT } else { error.into() }
}

impl<R: BufRead> Decoder<'_, R> {
    /// Counts an element's memory. Returns whether the stream is still kept.
    fn charge(&mut self, bytes: usize) -> bool {
        match self.bytes_left.checked_sub(bytes + ELEMENT_OVERHEAD_BYTES) {
            Some(bytes_left) if bytes <= self.limits.element_bytes_max => self.bytes_left = bytes_left,
            _ => self.builder = None,
        }
        self.builder.is_some()
    }

    fn add(&mut self, item: impl FnOnce() -> Item) -> Result<(), Fault> {
        self.builder.as_mut().map_or(Ok(()), |builder| builder.add(item()).map_err(fault_of))
    }

    fn require(&self, holds: bool, fault: Fault) -> Result<(), Fault> {
        if holds || self.builder.is_none() { Ok(()) } else { Err(fault) }
    }

    /// It is empty if the stream is not kept.
    fn string(&mut self, bytes_max: usize) -> Result<Vec<u8>, Fault> {
        let string = self.input.string(if self.builder.is_some() { bytes_max } else { 0 })?;
        if string.is_none() {
            self.builder = None;
        }
        Ok(string.unwrap_or_default())
    }

    fn distinct_name(&mut self, names: &mut BTreeSet<Vec<u8>>) -> Result<Vec<u8>, Fault> {
        let name = self.string(self.limits.element_bytes_max.min(self.bytes_left))?;
        self.charge(name.len());
        self.require(names.insert(name.clone()), BAD_GROUP)?;
        Ok(name)
    }

    fn node(&mut self) -> Result<(), Fault> {
        const MALFORMED: Fault = Fault::Damaged("a node of a stream is malformed");
        let base = self.input.string(size_of::<Id>())?.and_then(|base| base.try_into().ok()).ok_or(MALFORMED)?;
        let listpack = self.string(self.limits.value_bytes_max)?;
        let mut added = Ok(());
        let walked = node::walk(Id::from_be_bytes(base), &listpack, |id, words| {
            self.length += 1;
            self.first_id.get_or_insert(id);
            if added.is_ok() && words.iter().all(|word| self.charge(word.length())) {
                added = self.add(|| Item::Entry(id, words.to_vec()));
            }
        });
        if self.spills {
            self.bytes_left = self.limits.value_bytes_max;
        }
        self.require(walked.is_some(), MALFORMED).and(added)
    }

    fn header(&mut self) -> Result<Header, Fault> {
        let length = self.input.length()?;
        self.require(length == self.length, INCONSISTENT)?;
        let mut header = Header { last_id: id(self.input)?, max_deleted_id: 0, entries_added: length };
        if self.version >= StreamVersion::Counters {
            let _first_id = id(self.input)?;
            header.max_deleted_id = id(self.input)?;
            header.entries_added = self.input.length()?;
        }
        self.add(|| Item::Header(header))?;
        Ok(header)
    }

    /// The number of entries up to an id, as far as Redis derives it for a stream without counters.
    fn entries_up_to(&self, id: Id, header: Header) -> Option<u64> {
        match self.first_id {
            None => Some(0),
            Some(_) if id == header.last_id => Some(self.length),
            Some(first) => (id <= first).then_some((id == first).into()),
        }
    }

    fn group(&mut self, group: &[u8], header: Header) -> Result<(), Fault> {
        let cursor = if self.version >= StreamVersion::Counters {
            cursor(self.input)?
        } else {
            let last_delivered = id(self.input)?;
            Cursor { last_delivered, entries_read: self.entries_up_to(last_delivered, header) }
        };
        self.add(|| Item::Group(group.to_vec(), cursor))?;
        let mut unowned = BTreeMap::new();
        for _ in 0..self.input.length()? {
            let id = Id::from_be_bytes(self.input.array()?);
            let delivered_ms = self.time()?.unwrap_or(0);
            let pending = Pending { consumer: Vec::new(), delivered_ms, deliveries: self.input.length()? };
            if self.charge(group.len()) {
                self.require(unowned.insert(id, pending).is_none(), BAD_GROUP)?;
            }
        }
        let mut names = BTreeSet::new();
        for _ in 0..self.input.length()? {
            let name = self.distinct_name(&mut names)?;
            let seen_ms = self.time()?.unwrap_or(0);
            let active_ms = if self.version >= StreamVersion::ActiveTimes { self.time()? } else { Some(seen_ms) };
            self.charge(group.len());
            self.add(|| Item::Consumer(group.to_vec(), name.clone(), Consumer { seen_ms, active_ms }))?;
            self.owned_ids(group, &name, &mut unowned)?;
        }
        if self.version >= StreamVersion::NackZones {
            self.owned_ids(group, b"", &mut unowned)?;
        }
        self.require(unowned.is_empty(), BAD_GROUP)
    }

    fn owned_ids(&mut self, group: &[u8], consumer: &[u8], unowned: &mut BTreeMap<Id, Pending>) -> Result<(), Fault> {
        for _ in 0..self.input.length()? {
            let id = Id::from_be_bytes(self.input.array()?);
            if self.charge(consumer.len()) {
                let pending = Pending { consumer: consumer.to_vec(), ..unowned.remove(&id).ok_or(BAD_GROUP)? };
                self.add(|| Item::Pending(group.to_vec(), id, pending))?;
            }
        }
        Ok(())
    }

    fn time(&mut self) -> Result<Option<u64>, Fault> {
        Ok(unless_negative(u64::from_le_bytes(self.input.array()?)))
    }
}

pub(super) fn unless_negative(number: u64) -> Option<u64> {
    (number.cast_signed() >= 0).then_some(number)
}

pub(super) fn id(input: &mut Input<impl BufRead>) -> Result<Id, Fault> {
    Ok(super::id(input.length()?, input.length()?))
}

pub(super) fn cursor(input: &mut Input<impl BufRead>) -> Result<Cursor, Fault> {
    Ok(Cursor { last_delivered: id(input)?, entries_read: unless_negative(input.length()?) })
}
