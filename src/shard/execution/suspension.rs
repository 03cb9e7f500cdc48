//! Suspends the tasks of a key while its batch lacks something, or fails the first task if that cannot be had.

use annulus_engine::Disk;
use annulus_net::resp::writer;
use annulus_object::value::tree::{self};

use super::batch::Missing;
use super::owned_key::OwnedKey;
use super::paxos::Round;
use super::readings::Reading;
use super::request::{ReplyTo, Target};
use super::stops::Stops;
use super::task::{CommitMode, Progress, Task, TaskKind};
use super::task_queues::BatchState;
use super::trees::{FetchAccount, Trees};
use super::{Answers, Execution};
use crate::commands::consistency::ClientOptions;
use crate::commands::detached::UNREADABLE;
use crate::commands::paged::{OpenTree, Unavailable};
use crate::commands::steps;
use crate::commands::transaction::{Refusal, RefusalKind};
use crate::shard::core::Core;

/// The most fetches of one command. A script may need a few for each element that it reads.
const FETCHES_MAX: u16 = 10_000;
/// Enough for the descents of one command.
const FETCHES_BEFORE_READ_AHEAD: u16 = 12;
/// The cost of fetching a page, and that of a step of a script in pages. Both are estimates.
const PAGE_FETCH_NS: u64 = 10_000;
const PAGES_PER_STEP: usize = 4;

const KEEPS_CHANGING: &str =
    "BUSY the key keeps expiring or changing before this long command ends; nothing was changed: shorten the command";
const TORN: &str = "ERR the collection has lost pages on all replicas; nothing was changed: `annulus admin salvage KEY` \
                    keeps the rest of it, or DEL it";
const PAGES_UNREACHABLE: &str =
    "NOQUORUM no node that answers has the pages of this collection; nothing was changed: check which nodes are down";
pub(super) const PAGES_NOT_WRITTEN: &str = "NOQUORUM the pages of this collection cannot be written now; nothing was \
                                            changed: check which nodes are down or full";
const TOO_MANY_FETCHES: &str =
    "BUSY the command needs more pages than this node can fetch for it; nothing was changed: ask for fewer elements";

/// The error of a command that needs a page which was not found.
pub(super) fn error_of_unavailable(why: Unavailable) -> &'static str {
    match why {
        Unavailable::Lost => TORN,
        Unavailable::Unreachable => PAGES_UNREACHABLE,
        Unavailable::Unreadable => UNREADABLE,
    }
}

impl<D: Disk> Execution<D> {
    pub(super) fn suspend(&mut self, core: &mut Core, answers: &mut impl Answers, mut round: Round, missing: Missing) {
        let hash = round.hash;
        match missing {
            Missing::Record(plan) if self.readings.start(self.store.engine_mut(), &plan, Reading::Batch(hash)) => {}
            Missing::Record(_) | Missing::Room => {
                self.tasks.of(hash).enter(BatchState::Suspended);
                self.local.stall(hash);
                round.tasks[0].stops.has_stalled = true;
            }
            Missing::Fold if round.mode == CommitMode::Paxos => {
                // A long command lets a round of its own commit the fold.
                let fold = Task::internal(
                    Target { options: ClientOptions::internal(), ..round.target() },
                    TaskKind::Checkpoint,
                );
                if self.discard_run(core, answers, &mut round) {
                    round.tasks.push_front(fold);
                    self.tasks.retry(hash, round.tasks);
                }
                return;
            }
            Missing::Fold => {
                assert_eq!(round.mode, CommitMode::Local, "the other modes load the deferred writes");
                round.tasks[0].is_local = false;
                return self.tasks.retry(hash, round.tasks);
            }
            Missing::Memory => return self.tasks.retry(hash, round.tasks),
            Missing::Transaction => return self.escalate(core, answers, round),
            Missing::Time | Missing::Thread(_) => unreachable!("a long command keeps its round"),
            Missing::Tree(open, _) => return self.wait_for_tree(core, answers, round, open),
        }
        self.tasks.put_back(hash, round.tasks);
    }

    fn wait_for_tree(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        mut round: Round,
        mut open: Box<OpenTree>,
    ) {
        let hash = round.hash;
        let tree = open.tree.id();
        let is_log_full = open.obstacle.is_log_full;
        self.tasks.of(hash).enter(BatchState::Suspended);
        open.roll_back();
        let is_unavailable = open.obstacle.missing.iter().any(|id| open.unavailable.contains_key(id));
        if is_unavailable && round.mode == CommitMode::QuorumRead {
            // A quorum read may show a root that is older than its pages. Only a Paxos round proves that they are lost.
            let is_lost = open.unavailable.values().any(|why| *why == Unavailable::Lost);
            round.tasks[0].least_mode = if is_lost { CommitMode::Paxos } else { CommitMode::Quorum };
            open.obstacle = Default::default();
            self.tasks.of(hash).tree = Some(open);
            return self.tasks.retry(hash, round.tasks);
        }
        if let Err(text) = self.trees.prepare_fetch(core, &round.tasks[0], &mut open) {
            self.trees.cache.put(hash, open);
            return self.refuse_first(core, answers, &mut round, &text);
        }
        let together = if round.is_in_doubt() { round.tasks.len() } else { 1 };
        if !is_log_full {
            for task in round.tasks.iter_mut().take(together) {
                task.stops.count_fetch(core);
            }
        }
        let first = &mut round.tasks[0];
        let mut checkpoint = None;
        let partition = first.target().key.partition;
        if is_log_full && self.trees.is_checkpointing(tree) {
            first.stops.await_checkpoint();
        } else if is_log_full {
            first.stops.request_checkpoint(open.tree.oldest_patch());
            checkpoint = Some(Task::internal(
                Target { options: ClientOptions::internal(), ..first.target() },
                TaskKind::Checkpoint,
            ));
        }
        let account = FetchAccount::Command(match round.tasks[0].command() {
            Some(command) if matches!(round.tasks[0].kind, TaskKind::Run(_)) && !round.is_in_doubt() => command.to,
            _ => ReplyTo::Nobody,
        });
        self.tasks.restart(round);
        if !is_log_full {
            return self.fetch(core, hash, partition, open, account);
        }
        self.trees.cache.put(hash, open);
        let Some(checkpoint) = checkpoint else { return self.trees.await_checkpoint(tree) };
        self.tasks.retry(hash, [checkpoint].into());
    }

    /// Ends a batch with an error for its first task. The others wait for the next.
    fn refuse_first(&mut self, core: &mut Core, answers: &mut impl Answers, round: &mut Round, text: &str) {
        if round.is_in_doubt() {
            return self.give_up_in_doubt(core, answers, round);
        }
        self.tasks.put_back(round.hash, round.tasks.split_off(1));
        if round.tasks[0].is_partly_done() {
            return self.give_up_in_doubt(core, answers, round);
        }
        let task = &round.tasks[0];
        let mut error = Vec::new();
        writer::error(&mut error, text);
        if let Some(command) = self.tasks.end_task(task) {
            core.count_call(command.row, &command.arguments(), &error);
            self.finish(core, answers, command.queue(), command.to, &error);
        } else {
            self.transactions.on_task_failed(task, Refusal { kind: RefusalKind::Other, reply: error });
        }
        self.tasks.end_batch(round.hash);
    }

    /// Keeps a command at the front of its key's tasks, after one of its steps has committed.
    #[cold]
    pub(super) fn begin_next_step(&mut self, mut round: Round) {
        assert_eq!(round.tasks.len(), 1, "a long command shares no batch");
        let task = &mut round.tasks[0];
        let bytes = steps::progress_in(&task.reply).expect("a further step follows").to_vec();
        task.progress = Some(Box::new(Progress { bytes, failed_commits: self.local.failed_commits }));
        task.stops = Stops::default();
        if let Some(open) = self.trees.cache.take(round.hash) {
            self.trees.cache.put_trimmed(round.hash, open);
        }
        self.tasks.put_back(round.hash, round.tasks);
        self.tasks.end_batch(round.hash);
    }

    /// Counts a run of a long command whose key has changed under it. Returns false if that has ended the batch.
    pub(super) fn discard_run(&mut self, core: &mut Core, answers: &mut impl Answers, round: &mut Round) -> bool {
        let may_repeat = round.tasks[0].stops.discard_run();
        if !may_repeat {
            self.refuse_first(core, answers, round, KEEPS_CHANGING);
        }
        may_repeat
    }
}

impl Trees {
    /// Checks that a task may wait for its tree's obstacle, and adds the pages to read ahead. The error is the task's.
    pub(super) fn prepare_fetch(&mut self, core: &Core, task: &Task, open: &mut OpenTree) -> Result<(), String> {
        if task.stops.fetches() == 0 {
            // The pages of earlier commands must not count against this one.
            open.distrust_check();
            self.cache.adopt_pages(open);
        }
        if let Some(text) = self.reason_to_give_up(task, open) {
            if text == TORN {
                self.audits.request(OwnedKey::of(&task.target().key));
            }
            return Err(text);
        }
        self.read_ahead(core, task, open);
        Ok(())
    }

    /// A script or a transaction whose steps depend on each other finds one missing page in a run, and then begins again.
    /// So its fetch also reads the pages around that one, at about the cost of the discarded run (as in ski rental). All
    /// runs together then cost no more than loading the tree.
    fn read_ahead(&self, core: &Core, task: &Task, open: &mut OpenTree) {
        let extra_runs = usize::from(task.stops.fetches().saturating_sub(FETCHES_BEFORE_READ_AHEAD));
        let room_bytes = (self.loaded_bytes_max() / 4).saturating_sub(open.loaded_bytes());
        let room_pages = room_bytes / open.paging.sizes(open.tree.of_type()).leaf;
        if extra_runs == 0 || room_pages == 0 || open.has_large_pages {
            return;
        }
        let Err(tree::Missing(unloaded)) = open.tree.visit_pages(drop) else { return };
        let run_ns = core.stopwatch_ns().saturating_sub(core.timing_started_ns());
        // Each run gets at least one step further than the one before.
        let count = (PAGES_PER_STEP * extra_runs).max((run_ns / PAGE_FETCH_NS) as usize).min(room_pages);
        let missed = unloaded.iter().position(|id| Some(id) == open.obstacle.missing.first()).unwrap_or(0);
        let first = missed.saturating_sub(count / 2).min(unloaded.len().saturating_sub(count));
        open.obstacle.prefetched.extend(unloaded[first..].iter().take(count));
    }

    /// The error of a task that cannot get past its tree's obstacle.
    fn reason_to_give_up(&self, task: &Task, open: &OpenTree) -> Option<String> {
        let bytes_max = self.loaded_bytes_max();
        let text = match open.obstacle.missing.iter().find_map(|id| open.unavailable.get(id)) {
            Some(why) => error_of_unavailable(*why),
            None if open.obstacle.is_log_full => (!task.stops.may_request_checkpoint()).then_some(PAGES_NOT_WRITTEN)?,
            None if open.loaded_bytes() > bytes_max => {
                let advice = "nothing was changed: ask for fewer elements at once, by ranges, counts or a scan";
                return Some(format!(
                    "ERR the command needs more than {} MiB of the collection; {advice}",
                    bytes_max >> 20
                ));
            }
            None => (task.stops.fetches() >= FETCHES_MAX).then_some(TOO_MANY_FETCHES)?,
        };
        Some(text.to_owned())
    }
}
