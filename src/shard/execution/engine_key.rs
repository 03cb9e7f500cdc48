//! A key in this core's own engine, as the source of a command's draft and the target of its change.

use std::rc::Rc;

use annulus_engine::record::{Kind, RecordRef};
use annulus_engine::{Commit, Disk, Durability, Engine, Found, Key, ReadError, ReadPlan, Record, Refusal};
use annulus_object::{Dot, value};

use crate::commands::Args;
use crate::commands::call::Stop;
use crate::commands::data::{Version, version_of};
use crate::commands::draft::{Change, Metadata, NewValue, SiblingValues, Source, Value, rivals_among};

/// The result of reading a command's record from disk.
pub type Fetched = Result<Rc<Record>, ReadError>;

/// A key in the engine.
pub(crate) struct EngineKey<'a, D: Disk> {
    pub(super) engine: &'a mut Engine<D>,
    pub(super) key: &'a Key<'a>,
    pub(super) now_ms: u64,
    /// The record that the previous run had to wait for.
    fetched: Option<&'a Fetched>,
    /// The command answers from `fetched`, even if the key was written since.
    pub(super) is_pinned: bool,
    /// The engine takes the write even if it is full.
    is_admitted: bool,
    /// The commit that the reply depends on, while that is not durable.
    pub(super) after: Option<Commit>,
    /// Where the record is, after [`Stop::NotLoaded`]; `None` if it has a deferred write.
    pub(super) plan: Option<ReadPlan>,
}

impl<'a, D: Disk> EngineKey<'a, D> {
    #[inline]
    pub(crate) fn new(engine: &'a mut Engine<D>, key: &'a Key<'a>, now_ms: u64) -> Self {
        Self { engine, key, now_ms, fetched: None, is_pinned: false, is_admitted: false, after: None, plan: None }
    }

    #[inline]
    pub(super) fn with_fetched(self, fetched: Option<&'a Fetched>) -> Self {
        Self { fetched, ..self }
    }

    /// Lets its write pass a full engine.
    pub(super) fn admitted(self) -> Self {
        Self { is_admitted: true, ..self }
    }

    #[inline]
    pub(super) fn record(&mut self) -> Result<Option<RecordRef<'_>>, Stop> {
        let fetched = match self.fetched {
            None => None,
            Some(Err(error)) => return Err(format!("ERR reading the value failed: {error}").into()),
            Some(Ok(record)) if self.is_pinned => {
                let is_shown = record.key() == self.key.bytes && record.is_shown(self.now_ms);
                return without_deferred(is_shown.then(|| record.view()));
            }
            Some(Ok(record)) => Some(record),
        };
        let (record, after) = match self.engine.find_with(self.key, self.now_ms, fetched) {
            Found::Absent { after } => (None, after),
            Found::Here { record, after } => (Some(record), after),
            Found::OnDisk(plan) => {
                self.plan = Some(plan);
                return Err(Stop::NotLoaded);
            }
        };
        self.after = after;
        without_deferred(record)
    }

    pub(super) fn has_failed_read(&self) -> bool {
        matches!(self.fetched, Some(Err(_)))
    }

    /// Records the commit of the key's state, for a command that has run on a copy of it.
    pub(super) fn note_commit(&mut self) {
        if let Found::Absent { after } | Found::Here { after, .. } = self.engine.find(self.key, self.now_ms) {
            self.after = after;
        }
    }

    /// Records the commit that a "key is absent" reply depends on.
    fn note_absent(&mut self) {
        if let Found::Absent { after } = self.engine.find(self.key, self.now_ms) {
            self.after = after;
        }
    }

    /// The DYN.PUT that has written the key's value. A copy names it, so that a client's context still covers the value
    /// (rule S22).
    pub(super) fn versioned_original(&mut self) -> Result<Option<Dot>, Stop> {
        let now_ms = self.now_ms;
        let original = self.record()?.and_then(|record| Some(record.shown(now_ms)?.made_by()));
        Ok(original.filter(|original| original.actor.is_versioned()))
    }

    /// Writes the change that a command with these arguments has made.
    #[inline]
    pub(crate) fn write(&mut self, change: &Change, args: Args<'_>) -> Result<(), Unwritten> {
        match change {
            Change::None => Ok(()),
            Change::Set { value: NewValue::Collection(packed), .. } if value::is_hidden(packed) => {
                self.write(&Change::Delete, args)
            }
            Change::Set { value: NewValue::Collection(packed), expires_at_ms } => self.put(packed, *expires_at_ms),
            Change::Set { value: NewValue::Tree(_), .. } => unreachable!("the tree's source encodes its root"),
            Change::Set { value, expires_at_ms } => {
                if let NewValue::Copied(bytes) | NewValue::Derived(bytes) = value
                    && bytes.spilled()
                    && !value::compression::is_compressed_string(bytes)
                    && !self.is_admitted
                {
                    // A short request may produce a large value.
                    self.engine.check_may_grow(bytes.len()).map_err(Unwritten::Refused)?;
                }
                self.put(value.bytes(args), *expires_at_ms)
            }
            Change::Expiry(expires_at_ms) => {
                let original = self.versioned_original().map_err(Unwritten::Stopped)?;
                let Some(stored) = self.bytes().map_err(Unwritten::Stopped)?.map(<[u8]>::to_vec) else {
                    return Ok(());
                };
                let written = self.engine.put_admitted(self.key, &stored, *expires_at_ms, original, self.now_ms);
                self.after = written.map_err(Unwritten::Refused)?.after;
                Ok(())
            }
            Change::Delete | Change::SetAndDelete => {
                match self.engine.delete(self.key, self.now_ms).map_err(Unwritten::Refused)? {
                    Some(written) => self.after = written.after,
                    None => self.note_absent(),
                }
                Ok(())
            }
        }
    }

    #[inline]
    pub(super) fn put(&mut self, value: &[u8], expires_at_ms: u64) -> Result<(), Unwritten> {
        let written = if self.is_admitted {
            self.engine.put_admitted(self.key, value, expires_at_ms, None, self.now_ms)
        } else {
            self.engine.put(self.key, value, expires_at_ms, self.now_ms)
        };
        self.after = written.map_err(Unwritten::Refused)?.after;
        Ok(())
    }
}

impl<D: Disk> Source for EngineKey<'_, D> {
    fn value(&mut self) -> Result<Option<Value<'_>>, Stop> {
        let now_ms = self.now_ms;
        let Some(record) = self.record()? else { return Ok(None) };
        if record.kind() == Kind::Value {
            let value = Value { bytes: record.body(), expires_at_ms: record.expires_at_ms() };
            return Ok(Some(value).filter(|value| !value::is_hidden(value.bytes)));
        }
        let shown = record.shown(now_ms).expect("a record that is found is shown");
        let value = Value { bytes: shown.value.unwrap_or_default(), expires_at_ms: shown.expires_at_ms };
        Ok(Some(value).filter(|value| !value::is_hidden(value.bytes)))
    }

    fn bytes(&mut self) -> Result<Option<&[u8]>, Stop> {
        let now_ms = self.now_ms;
        let bytes = match self.engine.durability() {
            Durability::Memory => self.engine.value_in_memory(self.key, now_ms),
            _ => self.record()?.map(|record| record.value(now_ms)),
        };
        Ok(bytes.filter(|bytes| !value::is_hidden(bytes)))
    }

    fn metadata(&mut self) -> Result<Option<Metadata>, Stop> {
        if !self.is_pinned {
            let Some(found) = self.engine.describe(self.key, self.now_ms) else {
                self.note_absent();
                return Ok(None);
            };
            if !found.needs_record {
                self.after = found.after;
                let expires_at_ms = found.expires_at_ms;
                let is_key_expiry = expires_at_ms == 0 || !self.engine.may_have_field_expiries(self.key);
                return Ok(Some(Metadata { expires_at_ms, record_bytes: found.record_bytes, is_key_expiry }));
            }
        }
        let now_ms = self.now_ms;
        Ok(self.record()?.filter(|record| !record.is_hidden()).map(|record| {
            Metadata::new(record.shown(now_ms).map_or(0, |shown| shown.expires_at_ms), record.total_bytes())
        }))
    }

    fn version(&mut self) -> Result<Version, Stop> {
        let now_ms = self.now_ms;
        Ok(self.record()?.map_or_else(Version::new, |record| version_of(record.siblings(), now_ms)))
    }

    fn rivals(&mut self) -> Result<SiblingValues, Stop> {
        let now_ms = self.now_ms;
        let record = self.record()?.filter(|record| record.kind() == Kind::Siblings);
        Ok(record.map(|it| rivals_among(it.siblings(), it.shown(now_ms), now_ms)).unwrap_or_default())
    }
}

/// Why a change was not written.
pub(crate) enum Unwritten {
    Refused(Refusal),
    /// A new expiry is stored together with the value, and the value is not loaded.
    Stopped(Stop),
}

/// Stops at a record with a deferred write or an intent, which a node from a cluster may have. Only a round replaces it.
#[inline]
fn without_deferred(record: Option<RecordRef<'_>>) -> Result<Option<RecordRef<'_>>, Stop> {
    let is_pending =
        |stored: &[u8]| value::is_typed(stored) && (value::is_deferred(stored) || value::is_intent(stored));
    let has_deferred = |record: &RecordRef<'_>| match record.kind() {
        Kind::Siblings => record.siblings().any(|sibling| sibling.value.is_some_and(is_pending)),
        _ => is_pending(record.body()),
    };
    if record.as_ref().is_some_and(has_deferred) { Err(Stop::NotLoaded) } else { Ok(record) }
}
