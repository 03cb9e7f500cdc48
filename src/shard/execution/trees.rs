//! Large collections: a counted B+tree of ordinary records below the key (`annulus_object::value::tree`).
//!
//! ```text
//! command ─▶ source: the open tree, from `cache` ─▶ root ─▶ the key's write, standalone or by CASPaxos
//!               │ lacks pages                        └─▶ checkpoint: anchor, pages; a later root drops their patches
//!               ├─▶ prefetch, fetch, then run again
//!               └─▶ long_replies                     sweeper: anchor ─▶ the owner has no such tree ─▶ delete the pages
//! ```
//!
//! A write stores only the root, so it is as atomic and as durable as that of a string. `records` reads and writes pages
//! and anchors for `fetch`, `checkpoint` and `sweeper`. The rules that these modules cite:
//!
//! * **P1** A checkpoint writes the pages of a root that is chosen and on stable storage. Else a write in doubt destroys a
//!   page that the chosen root needs.
//! * **P2** A patch leaves the redo log after a majority has its page on stable storage.
//! * **P3** A page is used only at the version that its pointer names. So any replica's copy will do.
//! * **P4** A page is a CASPaxos register whose version never falls, and a deleted page is not written again.
//! * **P5** A tree has an anchor before it has pages, with a ceiling above their numbers.
//! * **P6** The sweeper frees a tree only after a CASPaxos round has committed a state of its owner without it.
//! * **P7** Pages and anchors have the birth of their collection, so a FLUSHALL or an eviction takes all or none.
//! * **P8** A member's snapshot has the pages of its root, and no page of a later root. So any snapshots merge into a whole
//!   tree: see `snapshot::verifier`.
//! * **P9** RENAME, COPY and MOVE store the pages of a new tree before its root: see `duplication`. Their transaction holds the
//!   owner's lock, with a lease, from before the anchor until the root. A fence of the sweeper thus waits for the root, or else
//!   fails its write. Otherwise the root would point to pages that were freed.
//!
//! A tree with scattered writes has a long redo log, whose *segments* are stored like pages:
//!
//! * **L1** A commit names the previous version of every page that it changes.
//! * **L2** A segment is retired when a majority has each of its pages at that version or a later one, or the tombstone of a
//!   page that it frees.
//! * **L3** A segment is deleted by the checkpoint of a root that has retired it. No later root names it again.
//! * **L4** Only a stored segment is the same for all roots. A round that is lost may have sealed other commits. A root
//!   drops a segment only when that very one is known to be stored.
//! * **L5** Write-back keeps a log below `redo-log-size`, and the bytes of the tree's pages that are loaded or have room. At twice
//!   that, writers wait for it. The log of an idle tree becomes short.
//! * **L6** A log becomes long only when all members can read it.
//! * **L7** A round keeps its read while it fetches the newest segments.

pub(super) mod anchors;
mod auditor;
mod audits;
mod cache;
mod checkpoint;
mod checkpoint_id;
mod duplication;
mod expired_fields;
mod fetch;
mod held_rounds;
mod long_replies;
mod prefetch;
pub(super) mod records;
mod source;
mod sweeper;
mod throttle;
pub(super) mod verification;

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use annulus_engine::{Commit, Disk};
use annulus_object::KeyMap;

use super::cache_loan::CacheLoan;
use super::worker::HeldRound;
use super::{Answers, Execution};
use crate::commands::paged::Paging;
use crate::node::telemetry::metrics::Metric;
use crate::shard::core::Core;
use audits::Audits;
use cache::TreeCache;
use checkpoint::Checkpoints;
pub(super) use checkpoint::PendingCheckpoint;
pub(super) use duplication::{Duplication, DuplicationFailure};
pub(super) use expired_fields::remove_expired_fields;
use fetch::Fetch;
pub(super) use fetch::FetchAccount;
use long_replies::LongReplies;
pub(super) use long_replies::UnfinishedReply;
pub(super) use records::RecordOperation;
use records::{Records, Requester};
pub(super) use source::TreeSource;
use sweeper::Sweeper;
pub(super) use sweeper::is_fence;
use throttle::Throttle;

/// The pages of one command may take this share of the memory for a command, up to these bytes. Its reply and the cached
/// pages take the rest.
const LOADED_SHARE: usize = 3;
const LOADED_BYTES_MAX: usize = 2 << 30;

/// The large collections of one core.
pub(in crate::shard) struct Trees {
    pub(super) cache: TreeCache,
    pub(super) cache_loan: CacheLoan,
    loaded_bytes_max: usize,
    checkpoints: Checkpoints,
    /// By the hash of the key whose commands wait.
    fetches: KeyMap<Fetch>,
    /// The fetches that check further ranks in one of the next event-loop iterations.
    range_checks: VecDeque<u128>,
    /// By the hash of the key, and those of them whose fetch has ended.
    held_rounds: BTreeMap<u128, HeldRound>,
    resumed_rounds: VecDeque<u128>,
    long_replies: LongReplies,
    pub(super) records: Records,
    sweeper: Sweeper,
    throttle: Throttle,
    pub(in crate::shard) audits: Audits,
    /// The running verifications share their window of reads, and count each other by the clones of this.
    verifications: Rc<()>,
    /// A root with large edits was written, for which further commands may have stalled.
    has_written_much: bool,
}

impl Trees {
    /// `seed` differs between all runs of all cores.
    pub(super) fn new(core: &Core, seed: u64) -> Self {
        Self {
            cache: TreeCache::new(&core.node.page_budget, core.number, seed),
            cache_loan: CacheLoan::default(),
            loaded_bytes_max: (core.node.memory_budget.command_bytes_max() / LOADED_SHARE).min(LOADED_BYTES_MAX),
            checkpoints: Checkpoints::new(core),
            fetches: KeyMap::default(),
            range_checks: VecDeque::new(),
            held_rounds: BTreeMap::new(),
            resumed_rounds: VecDeque::new(),
            long_replies: LongReplies::default(),
            records: Records::default(),
            sweeper: Sweeper::default(),
            throttle: Throttle::default(),
            audits: Audits::default(),
            verifications: Rc::default(),
            has_written_much: false,
        }
    }

    fn memory_bytes(&self) -> usize {
        let replies: usize = self.long_replies.iter().map(UnfinishedReply::memory_bytes).sum();
        self.cache.bytes() + replies + self.fetches.values().map(Fetch::memory_bytes).sum::<usize>()
    }

    /// Whether the core must not sleep.
    #[inline]
    pub(in crate::shard) fn has_due(&self) -> bool {
        self.has_written_much
            || !self.range_checks.is_empty()
            || !self.resumed_rounds.is_empty()
            || self.long_replies.front().is_some_and(|first| first.after.is_none())
            || self.records.has_due()
            || self.cache.is_over_budget()
    }

    /// Whether the clients' input should wait until some checkpoints have ended.
    #[inline]
    pub(super) fn has_backlog(&self) -> bool {
        self.checkpoints.backlog.is_over_budget()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.long_replies.is_empty() && self.records.is_empty() && self.held_rounds.is_empty()
    }

    /// Delays the next checkpoints of the key with this hash: see `throttle`.
    pub(super) fn delay_checkpoints(&mut self, core: &Core, owner: u128) {
        self.throttle.on_request(core, owner);
    }

    /// Handles the end of a commit of this core's log.
    #[inline]
    pub(super) fn on_commit_of_trees(&mut self, commit: Commit, is_durable: bool) {
        self.records.on_commit(commit, is_durable);
        self.long_replies.iter_mut().for_each(|reply| reply.on_commit(commit, is_durable));
        if !is_durable {
            self.sweeper.distrust_reads();
        }
    }
}

#[inline]
pub(super) fn paging(core: &Core) -> Paging {
    Paging::new(core.runtime.page_bytes as usize)
}

impl<D: Disk> Execution<D> {
    /// Does one event-loop iteration's share of the work that no command drives.
    #[inline]
    pub(in crate::shard) fn step_trees(&mut self, core: &mut Core, answers: &mut impl Answers) {
        self.trees.records.begin_iteration();
        if self.jobs.has_due(core) {
            self.run_jobs(core, answers);
        }
        if self.trees.has_due() {
            self.trees.has_written_much = false;
            self.continue_range_checks(core);
            self.trees.continue_long_replies(core, answers);
            self.run_records(core);
            self.resume_held_rounds(core, answers);
            self.trees.cache.shrink();
        }
    }

    pub(super) fn tick_trees(&mut self, core: &mut Core) {
        let page_bytes = self.trees.cache_loan.page_bytes_left(core.node.page_budget.limit_of(core.number));
        self.trees.cache.tick(core.now_us(), page_bytes);
        core.collections.random = core.collections.random.wrapping_add(core.now.unix_ms);
        self.trees.tick_checkpoints(core, self.store.engine(), &mut self.tasks);
        self.store.engine_mut().set_upcoming_bytes(self.trees.checkpoints.memory_bytes());
        self.renew_held_rounds(core);
        self.tick_sweeper(core);
        self.tick_audits(core);
        for checkpoint in self.trees.throttle.take_due(core.now_us()) {
            self.trees.records.await_commit(None, Requester::Checkpoint(checkpoint));
        }
        core.counts.set(Metric::OpenTreeBytes, self.trees.memory_bytes() as u64);
        core.counts.set(Metric::PageRecords, self.engine().hidden_records());
        core.counts.set(Metric::LongRedoLogs, self.trees.sweeper.long_logs() as u64);
        core.counts.set(Metric::Trees, self.engine().anchor_count() as u64);
    }
}
