//! The end of a round whose read or write has failed: it is repeated, settled by its receipt, or answered with an error.
//!
//! Invariant: a round is repeated or refused only if it has sent no client's write.

use std::collections::VecDeque;

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::data_plane::effect::Failure;
use annulus_cluster::placement::route::Routes;
use annulus_engine::Disk;
use annulus_object::keyspace::Conflicts;

use super::{Round, Sent, only_removes};
use crate::commands::table::Access;
use crate::commands::unit;
use crate::shard::core::Core;
use crate::shard::execution::acceptors::{Majority, expects_majority, has_majority, is_bootstrapping};
use crate::shard::execution::task::{CommitMode, Task, TaskKind};
use crate::shard::execution::task_queues::TaskQueues;
use crate::shard::execution::transaction::refusal_of;
use crate::shard::execution::{Answers, Execution};

const TOO_MANY_DEFERRED: &[u8] = b"-NOQUORUM the key has taken as many writes as it may without a majority of its replicas; nothing was changed: check which nodes are down\r\n";

/// Whether a cart's writes are deferred because their prepare has failed, although a majority seems to be available.
fn defers_after_failed_prepare(core: &Core, majority: Majority, round: &Round) -> bool {
    let target = round.target();
    let is_deferrable = |task: &Task| task.least_mode == CommitMode::Quorum && matches!(task.kind, TaskKind::Run(_));
    round.mode == CommitMode::Paxos
        && matches!(round.settlement.sent(), Sent::NoChange)
        && target.policy.conflicts == Conflicts::Merge
        && core.cluster.serves_cut_off(target.policy)
        && round.tasks.iter().any(is_deferrable)
        && majority.is_available(core, target)
        && !core.cluster.view.routes.standing(target.key.partition).is_moving
        && !is_bootstrapping(core, target)
}

impl<D: Disk> Execution<D> {
    /// Handles a failed read or write of a round.
    pub(in crate::shard::execution) fn on_round_failed(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        mut round: Round,
        failure: Failure,
    ) {
        if failure == Failure::InDoubt && round.settlement.is_identified() {
            self.proposer_ids.retire(round.hash);
        }
        if round.is_in_doubt() || failure == Failure::InDoubt && round.may_settle() && !round.is_repeatable() {
            return self.settle_later(core, answers, round, failure);
        }
        if round.is_conditional && failure != Failure::InDoubt {
            // The copy may be stale, so only a round with a prepare phase may refuse its commands.
            return self.tasks.retry(round.hash, round.tasks);
        }
        if matches!((round.settlement.sent(), failure), (Sent::Deferred, Failure::TooManySiblings)) {
            return self.end_tasks(round, |_, to, _| answers.reply(core, to, TOO_MANY_DEFERRED));
        }
        let hash = round.hash;
        let first = &round.tasks[0];
        // Its commands have changed nothing, so they can run again.
        let only_replaces_intent = round.intent.is_some()
            && matches!(round.settlement.sent(), Sent::NoChange)
            && !mutated(Mutation::IntentReplacementNotRepeated);
        let only_follows_sets = matches!(round.settlement.sent(), Sent::NoChange)
            && round.tasks.iter().all(|task| matches!(task.kind, TaskKind::Resolve(_)));
        // The next round of these finds out what is left to do.
        let starts_afresh = matches!(first.kind, TaskKind::Cleanup(_) | TaskKind::Settle(_));
        let only_rewrites = round.intent.is_none() && round.is_repeatable();
        let may_run_again = only_replaces_intent || only_follows_sets || only_rewrites || starts_afresh;
        let may_pass = matches!(failure, Failure::NotCoordinating | Failure::NoReplicas | Failure::Busy)
            || failure == Failure::InDoubt && may_run_again;
        if failure == Failure::Busy || may_pass && is_bootstrapping(core, first.target()) {
            self.tasks.of(hash).extend_deadline(core);
        }
        let majority = self.tasks.of(hash).majority;
        if failure == Failure::NoReplicas && defers_after_failed_prepare(core, majority, &round) {
            self.tasks.of(hash).majority = Majority::Unusable;
            return self.tasks.retry(hash, round.tasks);
        }
        let keeps_paxos = || majority.is_available(core, first.target()) || majority.is_awaited(core, first.target());
        let is_relaxed = || !first.needs_majority() && !keeps_paxos();
        if round.mode == CommitMode::Paxos && may_pass && (self.tasks.of(hash).may_retry(core) || is_relaxed()) {
            // Without fullness reports, a full disk refuses the value that the commands behind a delete produce.
            let is_delete = only_removes(&round.tasks[0]);
            round.tasks[0].is_solo |= is_delete && failure == Failure::NotCoordinating;
            return self.tasks.retry(round.hash, round.tasks);
        }
        let consistency = first.target().options.consistency;
        if (failure == Failure::TooLarge || failure.fullness().is_some()) && round.tasks.len() > 1 {
            return self.tasks.retry_one_by_one(round);
        }
        // A read that has only shared the round may succeed alone.
        let (reads, mut failed): (VecDeque<_>, VecDeque<_>) = round
            .tasks
            .into_iter()
            .partition(|task| round.mode == CommitMode::Paxos && task.least_mode == CommitMode::QuorumRead);
        self.tasks.put_back(hash, reads);
        let first_delete = failed.iter().position(|task| matches!(task.kind, TaskKind::Run(Access::Delete)));
        if let (Failure::NoReplicas, Some(place @ 1..)) = (failure, first_delete) {
            // A delete may succeed where the commands before it have failed: on full disks, or without a majority.
            self.tasks.put_back(hash, failed.split_off(place));
        }
        if round.mode == CommitMode::Paxos && failure == Failure::NoReplicas {
            // Each would wait for the same acceptors until its own deadline.
            let waiting = &mut self.tasks.of(hash).waiting;
            let is_alike = |task: &mut Task| task.needs_majority() && task.target().options.consistency == consistency;
            failed.extend(std::iter::from_fn(|| waiting.pop_front_if(is_alike)));
        }
        failed.iter().for_each(|task| self.fail_task(core, answers, task, failure));
        self.tasks.end_batch(hash);
    }

    /// Schedules a round that settles a write in doubt, if there is time and a majority.
    fn settle_later(&mut self, core: &mut Core, answers: &mut impl Answers, round: Round, failure: Failure) {
        if !round.is_in_doubt() {
            self.tasks.of(round.hash).reset_deadline(core);
        } else if !mutated(Mutation::DoubtEndsAtDeadline) {
            self.tasks.of(round.hash).extend_deadline(core);
        }
        let merges = round.target().policy.conflicts == Conflicts::Merge;
        if mutated(Mutation::DeferAfterDoubt) && merges && !has_majority(core, round.target()) {
            return self.tasks.retry(round.hash, round.tasks);
        }
        let is_lost = failure == Failure::TooLarge
            || failure == Failure::InDoubt && matches!(round.settlement.sent(), Sent::Other);
        // The rounds could outlast `shutdown-timeout` many times, and their clients have been cut off.
        let has_time = !self.tasks.is_closed() && self.tasks.of(round.hash).may_retry(core);
        if is_lost || !has_time || !expects_majority(core, round.target()) {
            return self.give_up_in_doubt(core, answers, &round);
        }
        let doubt = round.settlement.after_failure(core, failure, &round.tasks);
        self.tasks.of(round.hash).keep_in_doubt(round.tasks, doubt);
        self.tasks.retry(round.hash, VecDeque::new());
    }

    pub(in crate::shard::execution) fn give_up_in_doubt(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        round: &Round,
    ) {
        round.tasks.iter().for_each(|task| self.fail_task(core, answers, task, Failure::InDoubt));
        self.tasks.end_batch(round.hash);
    }

    pub(super) fn fail_task(&mut self, core: &mut Core, answers: &mut impl Answers, task: &Task, failure: Failure) {
        let Some(command) = self.tasks.end_task(task) else {
            return self.transactions.on_task_failed(task, refusal_of(failure));
        };
        let id = command.queue();
        let to = command.to;
        let is_read = matches!(task.kind, TaskKind::Run(Access::Read))
            || unit::only_reads_stream(command.row, &command.arguments());
        match (task.kind, failure) {
            (TaskKind::Resolve(conflict), _) if conflict.is_harmless() => {
                core.notifier.commit(None, task.events.clone());
                self.finish(core, answers, id, to, &task.reply);
            }
            (TaskKind::Resolve(_) | TaskKind::Settle(_), _) => self.fail(core, answers, id, to, Failure::InDoubt),
            (_, Failure::InDoubt) if is_read => self.fail(core, answers, id, to, Failure::ReadTimeout),
            _ if task.is_partly_done() => self.fail(core, answers, id, to, Failure::InDoubt),
            _ => self.fail(core, answers, id, to, failure),
        }
    }
}

impl TaskQueues {
    /// Repeats a batch that was refused and has had no effect, so that only the commands at fault get the error.
    pub(in crate::shard::execution) fn retry_one_by_one(&mut self, mut round: Round) {
        round.tasks.iter_mut().for_each(|task| task.is_solo = true);
        self.retry(round.hash, round.tasks);
    }
}
