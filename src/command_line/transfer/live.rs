//! A running Redis, Valkey or Redis Cluster as the source of an import.
//!
//! The import copies keys, and replays no command. Three things name keys, and one [`copier`] reads each named key with
//! DUMP and makes the target's equal to it:
//!
//! ```text
//! SCAN of the source     walk.rs  ──┐
//! SCAN of the target     walk.rs  ──┼──▶ copier.rs: read the source, write the target, compare
//! a feed of changes      feed.rs  ──┘    (follower.rs decides what comes next)
//! ```
//!
//! A copy may be repeated at any time, so every failure has one remedy: compare everything again. A replay would count
//! an INCR twice after `INDOUBT`, and would need every command that has several keys.

mod changes;
mod command_keys;
mod copier;
mod cut_over;
mod feed;
mod follower;
mod notifications;
mod replication;
mod state;
mod target_health;
mod walk;

use super::TransferError;
use super::connection::Connection;
use super::import::Origin;
use super::progress::Progress;
use super::source::{Address, RefusedCommand, Source};
use super::summary::{Filter, Summary};
use copier::{Copiers, Finding, Task};
pub(super) use cut_over::finish;
pub(super) use follower::{FollowFlags, follow};
use walk::{Scope, Walk};

/// A key of the source.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Key {
    database: u64,
    name: Vec<u8>,
}

/// The connections of an import to both sides.
pub(super) struct RunningServer<'a> {
    filter: Filter<'a>,
    source: Source,
    target: Connection,
    copiers: Copiers<'a>,
}

impl<'a> RunningServer<'a> {
    pub(super) fn open(address: &Address, filter: Filter<'a>) -> Result<Self, TransferError> {
        let source = Source::open(address)?;
        Ok(Self { filter, target: Connection::open(filter.flags)?, copiers: Copiers::new(&source, filter)?, source })
    }

    /// Does a task for every key. SCAN can miss a key that moves to another primary meanwhile.
    fn pass(&mut self, label: &'static str, task: Task, scope: Scope) -> Result<Summary, TransferError> {
        let mut walk = Walk::begin(self, scope)?;
        let (mut progress, mut summary) = (Progress::new(label, walk.total), Summary::default());
        while let Some(keys) = walk.next_keys(self)? {
            for (key, finding) in self.copiers.run(task, keys, usize::MAX)? {
                match finding {
                    Finding::Stored(database) => summary.count_key(database),
                    Finding::Expired => summary.expired += 1,
                    Finding::Unsupported(kind) => summary.unsupported.add(&kind, &key.name),
                    Finding::Different(difference) => summary.differences.add(difference.name(), &key.name),
                    Finding::InDoubt => {}
                    Finding::Postponed => unreachable!("no key is above the size"),
                }
            }
            progress.update(walk.done, summary.keys);
        }
        Ok(summary)
    }

    fn with_functions(&mut self, mut summary: Summary) -> Result<Summary, TransferError> {
        if self.filter.flags.selects_libraries() {
            self.source.libraries()?.values().for_each(|source| summary.add_library(source));
        }
        Ok(summary)
    }

    /// Like [`RunningServer::pass`], but fails if it may have missed a key.
    fn complete_pass(&mut self, label: &'static str, task: Task, scope: Scope) -> Result<Summary, TransferError> {
        self.source.refresh_topology()?;
        let before = self.source.topology.clone();
        let summary = self.pass(label, task, scope)?;
        self.source.refresh_topology()?;
        if before.is_resharding || before != self.source.topology {
            let text = "slots of the source have moved meanwhile: wait until its resharding has ended, or use --follow";
            return Err(TransferError::Failed(text.to_owned()));
        }
        Ok(summary)
    }
}

impl Origin for RunningServer<'_> {
    fn check(&mut self) -> Result<Summary, TransferError> {
        let summary = self.pass("checking", Task::Check, Scope::Source)?;
        self.with_functions(summary)
    }

    fn write(&mut self) -> Result<Summary, TransferError> {
        let summary = self.complete_pass("writing", Task::Load, Scope::Source)?;
        let differences = self.complete_pass("comparing", Task::ComparePresent, Scope::Source)?.differences;
        if !differences.is_empty() {
            return Err(TransferError::Failed(format!(
                "the target differs from the source. If programs write to the source, stop them or use --follow:{}",
                differences.lines()
            )));
        }
        self.with_functions(summary)
    }

    fn verify(&mut self) -> Result<Summary, TransferError> {
        self.target.read_from_majority()?;
        self.copiers.read_from_majority()?;
        let summary = self.complete_pass("comparing", Task::Compare, Scope::Both)?;
        self.with_functions(summary)
    }

    fn refused_commands(&mut self) -> Result<Option<Vec<RefusedCommand>>, TransferError> {
        self.source.refused_commands().map(Some)
    }
}
