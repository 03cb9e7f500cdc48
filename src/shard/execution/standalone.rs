//! The standalone back end: the node has no peers, and the core's engine is the key's only replica.
//!
//! A command loads, runs and writes without yielding, so no other command comes in between. If its record is on disk,
//! it runs again after the read. A write then sees the key's state at that time. A read of a string answers from the
//! record that it requested, so later commands need not wait for it. A command that needs pages or a checkpoint of a large
//! collection takes the path of a cluster, where only that key's commands wait.
//!
//! Invariant: a reply is sent only when the writes that it depends on are durable, unless the key's policy says otherwise.

use annulus_cluster::data_plane::effect::Failure;
use annulus_engine::record::{Kind, RecordRef};
use annulus_engine::{Commit, Disk, Durability, Engine, Found, Key, ReadPlan, Refusal};

use annulus_object::keyspace::Conflicts;
use annulus_object::value;

use super::executor::{Blocked, run_handler};
use super::key_queue::{Mode, Position, Waiting};
use super::request::{Parked, Reply, ReplyTo, Request};
use super::trees::{TreeSource, paging};
use super::{Answers, Execution, Fetched, Reading};
use crate::commands::call::{self, NotLoaded, Stop};
use crate::commands::data::{self, Outcome, Version, version_of};
use crate::commands::draft::{Change, Metadata, NewValue, Rivals, Source, Value, rivals_among};
use crate::commands::table::{Access, Group};
use crate::commands::{Args, failures};
use crate::shard::core::Core;

/// A key in the engine.
pub(crate) struct EngineKey<'a, D: Disk> {
    pub(super) engine: &'a mut Engine<D>,
    pub(super) key: &'a Key<'a>,
    now_ms: u64,
    /// The record that the previous run had to wait for.
    fetched: Option<&'a Fetched>,
    /// The command answers from `fetched`, even if the key was written since.
    is_pinned: bool,
    /// The commit that the reply depends on, while that is not durable.
    after: Option<Commit>,
    /// Where the record is, after [`Stop::NotLoaded`]; `None` if it has a deferred write.
    plan: Option<ReadPlan>,
}

/// Why a change was not written.
pub(crate) enum Unwritten {
    Refused(Refusal),
    /// A new expiry is stored together with the value, and the value is not loaded.
    Stopped(Stop),
}

impl<'a, D: Disk> EngineKey<'a, D> {
    #[inline]
    pub(crate) fn new(engine: &'a mut Engine<D>, key: &'a Key<'a>, now_ms: u64) -> Self {
        Self { engine, key, now_ms, fetched: None, is_pinned: false, after: None, plan: None }
    }

    #[inline]
    fn record(&mut self) -> Result<Option<RecordRef<'_>>, Stop> {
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

    /// The commit that a reply depends on, while that is not durable.
    pub(super) fn awaited(&self) -> Option<Commit> {
        self.after
    }

    /// Records the commit that a "key is absent" reply depends on.
    fn note_absent(&mut self) {
        if let Found::Absent { after } = self.engine.find(self.key, self.now_ms) {
            self.after = after;
        }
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
                {
                    // A short request may produce a large value.
                    self.engine.check_may_grow(bytes.len()).map_err(Unwritten::Refused)?;
                }
                self.put(value.bytes(args), *expires_at_ms)
            }
            Change::Expiry(expires_at_ms) => {
                let Some(mut stored) = self.bytes().map_err(Unwritten::Stopped)?.map(<[u8]>::to_vec) else {
                    return Ok(());
                };
                if value::collection_of(&stored).is_some() {
                    // It adds no element, so a full node takes it.
                    value::set_only_removes(&mut stored, true);
                }
                self.put(&stored, *expires_at_ms)
            }
            Change::Delete => {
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
        self.after = self.engine.put(self.key, value, expires_at_ms, self.now_ms).map_err(Unwritten::Refused)?.after;
        Ok(())
    }
}

/// Stops at a record with a deferred write, which a node that has left its cluster may have. Only a round folds it.
#[inline]
fn without_deferred(record: Option<RecordRef<'_>>) -> Result<Option<RecordRef<'_>>, Stop> {
    let has_deferred = |record: &RecordRef<'_>| match record.kind() {
        Kind::Siblings => record.siblings().any(|sibling| sibling.value.is_some_and(value::is_deferred)),
        _ => value::is_deferred(record.body()),
    };
    if record.as_ref().is_some_and(has_deferred) { Err(Stop::NotLoaded) } else { Ok(record) }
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
                return Ok(Some(Metadata { expires_at_ms: found.expires_at_ms, record_bytes: found.record_bytes }));
            }
        }
        let now_ms = self.now_ms;
        Ok(self.record()?.filter(|record| !record.is_hidden()).map(|record| Metadata {
            expires_at_ms: record.shown(now_ms).map_or(0, |shown| shown.expires_at_ms),
            record_bytes: record.total_bytes(),
        }))
    }

    fn version(&mut self) -> Result<Version, Stop> {
        let now_ms = self.now_ms;
        Ok(self.record()?.map_or_else(Version::new, |record| version_of(record.siblings(), now_ms)))
    }

    fn rivals(&mut self) -> Result<Rivals, Stop> {
        let now_ms = self.now_ms;
        Ok(self.record()?.map_or_else(Rivals::new, |it| rivals_among(it.siblings(), it.shown(now_ms), now_ms)))
    }
}

/// Whether a command answers from the record that it has requested. The root of a tree would be out of date.
fn reads_string(request: &Request<'_>) -> bool {
    request.row.group == Group::String && request.row.access_class(request.args) == Some(Access::Read)
}

/// Whether a command's reply does not wait for its commit. As in a cluster, one that reads and writes always waits.
#[inline]
fn is_acknowledged_early(request: &Request<'_>) -> bool {
    request.asker.consistency.acks_early(&request.policy)
        && matches!(request.row.access_class(request.args), Some(Access::Read | Access::Overwrite))
}

impl<D: Disk> Execution<D> {
    /// Runs a command on the engine. `fetched` is the record that its last run had to wait for.
    #[inline]
    pub(super) fn run_standalone(
        &mut self,
        core: &mut Core,
        request: &Request<'_>,
        fetched: Option<&Fetched>,
        to: ReplyTo,
        out: &mut Vec<u8>,
    ) -> Result<Reply, Blocked> {
        let reply_start = out.len();
        let mut key = EngineKey::new(self.store.engine_mut(), request.the_key(), core.now.unix_ms);
        (key.fetched, key.is_pinned) = (fetched, fetched.is_some() && reads_string(request));
        let mut source = TreeSource::new(key, &mut self.trees, paging(core));
        let written = match run_handler(core, request, &mut source, out) {
            Ok(Change::None) => Ok(()),
            Ok(change) => {
                let (hash, engine) = (source.key.key.hash, &*source.key.engine);
                // On a full node each command gets its own verdict: pops are taken, and pushes are not.
                if self.open.is_busy(hash, &change, engine.durability()) && engine.takes_new_keys() {
                    core.count_call(request.row, request.args, &out[reply_start..]);
                    self.open.open(request, (change, source.take_tree()), to, &out[reply_start..]);
                    return Ok(Reply::Later);
                }
                self.waiters.on_write(hash);
                source.write(core, &change, request.args, request.policy.conflicts == Conflicts::Merge)
            }
            Err(NotLoaded) => Err(Unwritten::Stopped(Stop::NotLoaded)),
        };
        let mut after = source.key.after;
        match written {
            Ok(()) => {}
            Err(Unwritten::Refused(refusal)) => {
                out.truncate(reply_start);
                if let Outcome::Stall = data::refused(out, &refusal) {
                    core.start_timing();
                    return Err(Blocked::NoRoom);
                }
                after = None;
            }
            Err(Unwritten::Stopped(stop)) => {
                if call::stopped(stop, out, reply_start).is_err() {
                    core.start_timing();
                    let plan = source.key.plan.take();
                    drop(source);
                    return match plan {
                        Some(plan) => self.read_from_disk(&plan, request, to),
                        None => self.start_replicated(core, request, Position::First, to, out),
                    };
                }
            }
        }
        drop(source);
        core.count_call(request.row, request.args, &out[reply_start..]);
        let Some(commit) = after else { return Ok(Reply::Ready) };
        if is_acknowledged_early(request) {
            self.store.note_unawaited(commit);
            return Ok(Reply::Ready);
        }
        self.commits.push(commit, to, &out[reply_start..]);
        Ok(Reply::Later)
    }

    fn read_from_disk(&mut self, plan: &ReadPlan, request: &Request<'_>, to: ReplyTo) -> Result<Reply, Blocked> {
        let reading = self.readings.insert(Reading::Command(request.park(to)));
        if !self.store.engine_mut().start_read(plan, u64::from(reading)) {
            self.readings.remove(reading);
            return Err(Blocked::NoRoom);
        }
        if !reads_string(request) {
            self.queues.start(request.queue(), Mode::Write, Position::First).expect("no earlier command runs");
        }
        Ok(Reply::Later)
    }

    /// Resumes a command whose record was read from disk.
    pub(super) fn on_fetched(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        command: Parked,
        record: &Fetched,
    ) {
        if command.with(reads_string) {
            core.start_timing();
            return answers.answer(core, command.to, |core, out| {
                let reply = command.with(|request| self.run_standalone(core, request, Some(record), command.to, out));
                reply.unwrap_or_else(|_| {
                    failures::write(out, Failure::Busy);
                    Reply::Ready
                })
            });
        }
        let id = command.queue();
        self.queues.wait(id, Waiting { command, since_us: core.now_us() }, Position::First);
        self.queues.end(id);
        self.resume(core, answers, id, Some(record));
    }
}
