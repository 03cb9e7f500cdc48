//! Reads of full objects: all siblings of a key, with their context.
//!
//! The dots of the live siblings and the context are in memory; a record only supplies the values. So any record of the
//! key that has all live dots will do, even an older one.
//!
//! Invariant: a lookup returns the state at the time of the request, or a later one.

use std::rc::Rc;

use annulus_object::{Context, Dot, SiblingRef, Version, encode_object, encode_single};
use smallvec::SmallVec;

use super::Record;
use crate::ReadPlan;
use crate::disk::Disk;
use crate::engine::{Engine, Key};
use crate::format::record::RecordRef;
use crate::index::versions::{Versions, add_in_order};
use crate::index::{Entry, IndexHash};
use crate::log::instance::Commit;
use crate::write::merge::without_idle_expiry;

/// The result of looking up a full object without I/O.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ObjectFound {
    /// The key was never written, or has been purged.
    Absent {
        /// The commit that this depends on, while it is not durable.
        after: Option<Commit>,
    },
    /// The object was appended to the caller's buffer.
    Here {
        /// The write that this depends on, while it is not durable.
        after: Option<Commit>,
    },
    /// A record must be read.
    OnDisk(ReadPlan),
}

impl<D: Disk> Engine<D> {
    /// Appends a key's encoded object to `out`, tombstones and values that have expired included.
    pub fn object(&mut self, key: &Key<'_>, out: &mut Vec<u8>) -> ObjectFound {
        self.object_with(key, None, out)
    }

    /// As [`Engine::object`]. Uses `fetched`, read for the plan of an earlier lookup, if it still has all live values.
    pub fn object_with(&mut self, key: &Key<'_>, fetched: Option<&Rc<Record>>, out: &mut Vec<u8>) -> ObjectFound {
        if let Some(entry) = self.sole_durable_value(key) {
            return self.object_of_sole_value(key, &entry, fetched, out);
        }
        self.any_object(key, fetched, out)
    }

    /// The entry of a key whose only version is a durable value that no FLUSHALL affects.
    #[inline(always)]
    fn sole_durable_value(&self, key: &Key<'_>) -> Option<Entry> {
        if self.pending.get(key.hash).is_some() || self.flush_all.pending.is_some() {
            return None;
        }
        let entry = self.keydir.index.get(key.partition, IndexHash::of(key.hash))?;
        let is_sole_value = !entry.is_tombstone() && !entry.has_siblings() && !self.flush_all.hides(entry.clock);
        is_sole_value.then_some(entry)
    }

    /// The common case of [`Engine::object_with`], which needs no lists of siblings.
    #[inline(always)]
    fn object_of_sole_value(
        &mut self,
        key: &Key<'_>,
        entry: &Entry,
        fetched: Option<&Rc<Record>>,
        out: &mut Vec<u8>,
    ) -> ObjectFound {
        let (actor, floor) = self.keydir.version_of(key.partition, entry);
        let dot = Dot::new(entry.clock, actor);
        let mut context = Context::with_floor(floor);
        add_in_order(&mut context, dot, self.keydir.context_of(key.partition, entry));
        if let Some(marker) = self.flush_all.newest() {
            context.raise_floor(marker);
        }
        if self.gc.is_prunable(key.partition, &context, dot.clock) {
            context.keep_only([dot]);
        }
        debug_assert!(
            {
                let mut versions = self.stored_versions(key);
                self.gc.prune_context(key.partition, &mut versions);
                versions.context == context && versions.siblings.len() == 1 && *live_dots(&versions) == [dot]
            },
            "the general lookup has the same versions"
        );
        match self.indexed_record((key.partition, entry), Some(key.hash), &[dot], fetched) {
            Err(plan) => ObjectFound::OnDisk(plan),
            Ok(record) if record.key() != key.bytes => ObjectFound::Absent { after: None },
            Ok(record) => {
                let only = record.sibling(dot).expect("a live value is not turned into a delete");
                encode_single(&context, without_idle_expiry(only), out);
                ObjectFound::Here { after: None }
            }
        }
    }

    /// The general case of [`Engine::object_with`].
    #[inline(never)]
    fn any_object(&mut self, key: &Key<'_>, fetched: Option<&Rc<Record>>, out: &mut Vec<u8>) -> ObjectFound {
        if !self.is_known(key) {
            return ObjectFound::Absent { after: self.after_flush_all() };
        }
        let after = self.open_commit(key).and_then(|commit| self.wait_for(commit));
        if self.append_pending_value(key, out) {
            return ObjectFound::Here { after };
        }
        let mut versions = self.stored_versions(key);
        self.gc.prune_context(key.partition, &mut versions);
        let wanted = live_dots(&versions);
        if wanted.is_empty() {
            encode(&versions, None, out);
            return ObjectFound::Here { after };
        }
        match self.stored_record((key.partition, key.hash), &wanted, fetched) {
            Err(plan) => ObjectFound::OnDisk(plan),
            Ok(record) if record.key() != key.bytes => ObjectFound::Absent { after: None },
            Ok(record) => {
                encode(&versions, Some(&record), out);
                ObjectFound::Here { after }
            }
        }
    }

    /// Appends the object of a key whose only version is a value that is not durable yet, if no FLUSHALL affects it.
    #[inline]
    fn append_pending_value(&self, key: &Key<'_>, out: &mut Vec<u8>) -> bool {
        let Some(record) = self.pending.get(key.hash).map(|pending| pending.view()) else { return false };
        let Some(only) = record.single().filter(|only| only.value.is_some()) else { return false };
        if self.flush_all.newest().is_some_and(|marker| marker > record.floor()) || record.key() != key.bytes {
            return false;
        }
        let mut context = Context::with_floor(record.floor());
        record.single_context_entries().for_each(|(actor, clock)| context.insert(Dot::new(clock, actor)));
        context.insert(only.dot);
        if self.gc.is_prunable(key.partition, &context, only.dot.clock) || only.dot.clock <= record.floor() {
            return false;
        }
        encode_single(&context, without_idle_expiry(only), out);
        true
    }

    /// As [`Engine::object_with`], for a key identified by its hash. The key's bytes are appended to `key_out`.
    pub(crate) fn object_by_hash(
        &mut self,
        (partition, hash): (u16, u128),
        fetched: Option<&Rc<Record>>,
        key_out: &mut Vec<u8>,
        object_out: &mut Vec<u8>,
    ) -> ObjectFound {
        let key = Key { bytes: &[], partition, hash };
        if !self.is_known(&key) {
            return ObjectFound::Absent { after: self.after_flush_all() };
        }
        let after = self.open_commit(&key).and_then(|commit| self.wait_for(commit));
        let mut versions = self.stored_versions(&key);
        self.gc.prune_context(partition, &mut versions);
        let wanted = live_dots(&versions);
        match self.stored_record((partition, hash), &wanted, fetched) {
            Err(plan) => ObjectFound::OnDisk(plan),
            Ok(record) => {
                key_out.extend_from_slice(record.key());
                encode(&versions, Some(&record), object_out);
                ObjectFound::Here { after }
            }
        }
    }

    /// Appends an entry's key and its encoded object, built from `versions` and the values in its record.
    pub(crate) fn object_of_entry(
        &mut self,
        (partition, entry): (u16, &Entry),
        versions: &Versions,
        fetched: Option<&Rc<Record>>,
        (key_out, object_out): (&mut Vec<u8>, &mut Vec<u8>),
    ) -> ObjectFound {
        let wanted = live_dots(versions);
        match self.indexed_record((partition, entry), None, &wanted, fetched) {
            Err(plan) => ObjectFound::OnDisk(plan),
            Ok(record) => {
                key_out.extend_from_slice(record.key());
                encode(versions, Some(&record), object_out);
                if entry.has_siblings() {
                    let expiries = expiries_in(&record);
                    self.keydir.learn_expiry(partition, entry.hash, &expiries);
                }
                ObjectFound::Here { after: None }
            }
        }
    }

    /// Whether a key has state that is neither purged nor hidden by a FLUSHALL.
    pub(crate) fn is_known(&self, key: &Key<'_>) -> bool {
        let clock = match self.pending.get(key.hash) {
            Some(pending) => Some(pending.view().dot().clock),
            None => {
                let entry = self.keydir.index.get(key.partition, IndexHash::of(key.hash));
                entry.filter(|entry| !entry.is_gone()).map(|entry| entry.clock)
            }
        };
        clock.is_some_and(|clock| !self.flush_all.hides(clock))
    }

    /// A record of an existing key (asserted) with the values of all `wanted` dots, which must be live; or the
    /// plan to read it.
    pub(crate) fn stored_record<'a>(
        &'a mut self,
        (partition, hash): (u16, u128),
        wanted: &[Dot],
        fetched: Option<&'a Rc<Record>>,
    ) -> Result<RecordRef<'a>, ReadPlan> {
        if self.pending.get(hash).is_some() {
            let pending = self.pending.get(hash).expect("it was just seen");
            return Ok(pending.view());
        }
        let entry = self.keydir.index.get(partition, IndexHash::of(hash)).expect("the key is there");
        self.indexed_record((partition, &entry), Some(hash), wanted, fetched)
    }
}

/// The dots of versions with a value.
fn live_dots(versions: &Versions) -> SmallVec<[Dot; 2]> {
    versions.siblings.iter().filter(|version| !version.deletes).map(|version| version.dot).collect()
}

/// The expiry times of a record's expiring siblings.
pub(crate) fn expiries_in(record: &RecordRef<'_>) -> SmallVec<[(Dot, u64); 2]> {
    let expiring = record.siblings().filter(|sibling| sibling.value.is_some() && sibling.expires_at_ms > 0);
    expiring.map(|sibling| (sibling.dot, sibling.expires_at_ms)).collect()
}

/// Appends an object built from `versions` and the values in `record`.
fn encode(versions: &Versions, record: Option<&RecordRef<'_>>, out: &mut Vec<u8>) {
    let value_of = |dot: Dot| record?.sibling(dot).map(without_idle_expiry);
    encode_object(&versions.context, siblings_of(versions, value_of), out);
}

/// The siblings of `versions`, with the values that `value_of` finds by their dots. It must find all live ones.
pub(crate) fn siblings_of<'a>(
    versions: &Versions,
    value_of: impl Fn(Dot) -> Option<SiblingRef<'a>>,
) -> impl Iterator<Item = SiblingRef<'a>> {
    let sibling = move |version: &Version| match version.deletes {
        true => version.tombstone(),
        false => value_of(version.dot).expect("a live value is not turned into a delete"),
    };
    versions.siblings.iter().map(sibling)
}
