//! Reads named keys from the source, and writes them to the target or compares them with it, on several threads.
//!
//! Invariant: a key has one write in flight, so an older copy never replaces a newer one. A round has each key once,
//! and ends before the next begins.

use std::thread;
use std::time::Instant;

use super::Key;
use crate::client::Pipeline;
use crate::command_line::transfer::TransferError;
use crate::command_line::transfer::comparison::{Difference, Wanted, compare};
use crate::command_line::transfer::connection::{Backoff, Connection};
use crate::command_line::transfer::loader::{self, BATCH_BYTES};
use crate::command_line::transfer::source::Source;
use crate::command_line::transfer::summary::{Filter, Verdict, can_name};

pub(super) const COPIERS: usize = 4;
/// Fewer keys are not worth a thread.
const SHARE_KEYS_MIN: usize = 32;
/// A copier reads values of about this size at a time, or one larger value.
const READ_BYTES: usize = 8 << 20;
/// A key that is not read back as it was written is copied this often.
const ATTEMPTS_MAX: usize = 9;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Task {
    /// Only reads the source.
    Check,
    /// Writes the keys that the source has.
    Load,
    /// Compares the keys that [`Task::Load`] writes.
    ComparePresent,
    Compare,
    /// Writes or deletes each key, and reads it back.
    Copy,
    /// Compares, and copies the keys that differ.
    Repair,
}

/// A key that the source does not have has no finding but a difference.
pub(super) enum Finding {
    /// The source has the key, and it goes into this database.
    Stored(u64),
    Expired,
    /// Its kind in the plural.
    Unsupported(String),
    Different(Difference),
    /// The value is larger than the round allows, and was not read.
    Postponed,
    /// A write of the key was not acknowledged, and was repeated. The first may turn up later as a sibling.
    InDoubt,
}

type Findings = Vec<(Key, Finding)>;

pub(super) struct Copiers<'a> {
    filter: Filter<'a>,
    copiers: Vec<Copier<'a>>,
}

struct Copier<'a> {
    filter: Filter<'a>,
    source: Source,
    target: Connection,
}

impl<'a> Copiers<'a> {
    pub(super) fn new(source: &Source, filter: Filter<'a>) -> Result<Self, TransferError> {
        let copier = |_| Ok(Copier { filter, source: source.duplicate(), target: Connection::open(filter.flags)? });
        Ok(Self { filter, copiers: (0..COPIERS).map(copier).collect::<Result<_, TransferError>>()? })
    }

    pub(super) fn read_from_majority(&mut self) -> Result<(), TransferError> {
        self.copiers.iter_mut().try_for_each(|copier| copier.target.read_from_majority())
    }

    /// The number of keys that keeps all copiers busy.
    pub(super) fn round_keys(&self) -> usize {
        COPIERS * self.filter.flags.batch_keys()
    }

    /// Runs one round. Values above `value_bytes_max` are postponed.
    pub(super) fn run(
        &mut self,
        task: Task,
        mut keys: Vec<Key>,
        value_bytes_max: usize,
    ) -> Result<Findings, TransferError> {
        let began = Instant::now();
        keys.sort_unstable();
        keys.dedup();
        let shares = keys.chunks(keys.len().div_ceil(COPIERS).max(SHARE_KEYS_MIN));
        let findings = thread::scope(|scope| {
            let threads: Vec<_> = shares
                .zip(&mut self.copiers)
                .map(|(share, copier)| {
                    thread::Builder::new().spawn_scoped(scope, move || copier.run(task, share, value_bytes_max))
                })
                .collect();
            let mut findings = Vec::new();
            for thread in threads {
                let thread =
                    thread.map_err(|error| TransferError::Failed(format!("a thread cannot be started: {error}")))?;
                findings.extend(thread.join().expect("no copier panics")?);
            }
            Ok(findings)
        });
        self.filter.flags.pace(began, keys.len() as u64);
        findings
    }
}

impl Copier<'_> {
    fn run(&mut self, task: Task, keys: &[Key], value_bytes_max: usize) -> Result<Findings, TransferError> {
        let mut findings = Vec::new();
        for keys in keys.chunk_by(|one, other| one.database == other.database) {
            let (database, names): (_, Vec<&[u8]>) = (keys[0].database, keys.iter().map(|key| &key.name[..]).collect());
            let (mut batch, mut bytes) = (Vec::new(), 0);
            for (key, size) in keys.iter().zip(self.source.sizes(database, &names)?) {
                if size > value_bytes_max {
                    findings.push((key.clone(), Finding::Postponed));
                    continue;
                }
                if bytes + size > READ_BYTES {
                    self.run_batch(task, database, &std::mem::take(&mut batch), &mut findings)?;
                    bytes = 0;
                }
                batch.push(&key.name[..]);
                bytes += size;
            }
            self.run_batch(task, database, &batch, &mut findings)?;
        }
        Ok(findings)
    }

    fn run_batch(
        &mut self,
        task: Task,
        database: u64,
        names: &[&[u8]],
        findings: &mut Findings,
    ) -> Result<(), TransferError> {
        let mut wanted = self.read(database, names, findings)?;
        if matches!(task, Task::Load | Task::ComparePresent) {
            wanted.retain(|wanted| matches!(wanted, Wanted::Present(_)));
        }
        match task {
            Task::Check => Ok(()),
            Task::Load => self.write(database, &wanted, findings),
            Task::Copy => self.copy(database, wanted, findings),
            Task::ComparePresent | Task::Compare | Task::Repair => {
                let different = self.differences(wanted)?;
                let key = |wanted: &Wanted| Key { database, name: wanted.key().to_vec() };
                findings.extend(
                    different.iter().map(|(wanted, difference)| (key(wanted), Finding::Different(*difference))),
                );
                let repairs = different.into_iter().map(|(wanted, _)| wanted).filter(|_| task == Task::Repair);
                self.copy(database, repairs.collect(), findings)
            }
        }
    }

    /// What the target should have. A key that it cannot store should be absent, lest an older value stays.
    fn read(&mut self, database: u64, names: &[&[u8]], findings: &mut Findings) -> Result<Vec<Wanted>, TransferError> {
        let mut wanted = Vec::new();
        for (name, entry) in names.iter().zip(self.source.read(database, names, self.filter.limits())?) {
            let mut note = |finding| findings.push((Key { database, name: name.to_vec() }, finding));
            match entry.map(|entry| self.filter.judge(entry)) {
                Some(Verdict::Write(record)) => {
                    note(Finding::Stored(record.database));
                    wanted.push(Wanted::Present(record));
                    continue;
                }
                Some(Verdict::Unselected) => continue,
                Some(Verdict::Expired) => note(Finding::Expired),
                Some(Verdict::Unsupported(kind, _)) => note(Finding::Unsupported(kind)),
                None => {}
            }
            let database = self.filter.flags.target_of(database).filter(|database| can_name(*database, name));
            wanted.extend(database.map(|database| Wanted::Absent { database, key: name.to_vec() }));
        }
        Ok(wanted)
    }

    fn differences(&mut self, wanted: Vec<Wanted>) -> Result<Vec<(Wanted, Difference)>, TransferError> {
        let differences = compare(&mut self.target, &wanted, self.source.expiry_tolerance_ms())?;
        Ok(wanted.into_iter().zip(differences).filter_map(|(wanted, difference)| Some((wanted, difference?))).collect())
    }

    /// Writes keys and reads them back. A key that differs is read from the source again: it may have expired.
    fn copy(&mut self, database: u64, mut wanted: Vec<Wanted>, findings: &mut Findings) -> Result<(), TransferError> {
        let mut backoff = Backoff::new();
        for attempt in 1.. {
            self.write(database, &wanted, findings)?;
            let different = self.differences(wanted)?;
            let Some((first, difference)) = different.first() else { break };
            let why = format!(
                "it is not read back as it was written ({}). Does another client write to the target, does a keyspace \
                 have a `ttl`, or do the clocks differ?",
                difference.name()
            );
            if attempt == ATTEMPTS_MAX {
                return Err(TransferError::of_key(first.key(), &why));
            }
            backoff.wait(&why)?;
            wanted =
                self.read(database, &different.iter().map(|(wanted, _)| wanted.key()).collect::<Vec<_>>(), findings)?;
        }
        Ok(())
    }

    fn write(&mut self, database: u64, wanted: &[Wanted], findings: &mut Findings) -> Result<(), TransferError> {
        let doubts = self.target.doubts;
        let (mut pipeline, part_bytes) = (Pipeline::default(), loader::part_bytes(self.filter.value_bytes_max));
        for (at, one) in wanted.iter().enumerate() {
            match one {
                Wanted::Absent { key, .. } => pipeline.push(&[b"DEL", key]),
                Wanted::Present(record) if loader::is_large(&record.value, part_bytes) => {
                    loader::write_large(&mut self.target, record, self.filter.value_bytes_max)
                        .map_err(|error| error.followed_by(&loader::may_be_incomplete(record)))?;
                }
                Wanted::Present(record) => loader::push_write(record, &mut pipeline),
            }
            if pipeline.size() >= BATCH_BYTES || at + 1 == wanted.len() {
                loader::write_batch(&mut self.target, one.database(), &std::mem::take(&mut pipeline))?;
            }
        }
        if self.target.doubts > doubts {
            findings.extend(wanted.iter().map(|one| (Key { database, name: one.key().to_vec() }, Finding::InDoubt)));
        }
        Ok(())
    }
}
