//! Passes the protocol's answer to a request on to the command, round or job that has made it.

use annulus_cluster::SetInDoubt;
use annulus_cluster::base::ids::ClientToken;
use annulus_cluster::data_plane::effect::{Answer, Effects, Failure, Reach};
use annulus_engine::Disk;
use annulus_object::value::transaction::Intent;
use annulus_object::{Dot, lww};

use super::{CartRead, Operation, Purpose, Reader};
use crate::commands::dynamo;
use crate::commands::read_object::{Folded, ReadObject, without_removed};
use crate::node::telemetry::metrics::AddedMetric;
use crate::shard::core::Core;
use crate::shard::execution::acceptors::expects_majority;
use crate::shard::execution::conflict::Conflict;
use crate::shard::execution::forwarded_set::ForwardedSet;
use crate::shard::execution::own_writes::{OwnWrite, Written, misses_own_write};
use crate::shard::execution::request::{QueueId, Target};
use crate::shard::execution::task::TaskKind;
use crate::shard::execution::watches::ReadPoint;
use crate::shard::execution::{Answers, Execution};

impl<D: Disk> Execution<D> {
    /// Handles the protocol's answer to a request.
    pub(in crate::shard::execution) fn on_answer(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        (token, answer): (ClientToken, &Answer),
        effects: &Effects,
    ) {
        if let Answer::Found { object, reach: reach @ (Reach::Owners | Reach::Nodes) } = answer
            && Intent::is_in(effects.bytes(object))
            && self.on_intent_found(core, answers, token, effects.bytes(object), *reach)
        {
            return;
        }
        let operation = self.operations.remove(token);
        if operation.is_standalone_write && self.operations.end_standalone_write(operation.hash) {
            self.continue_loading(core, answers, operation.hash, None);
        }
        if let Purpose::Transaction(request) = operation.purpose {
            return self.on_transaction_answer(core, request, token, answer, effects);
        }
        let has_failed = matches!(answer, Answer::Failed(_) | Answer::Found { reach: Reach::Fewer, .. });
        if !has_failed && !matches!(operation.purpose, Purpose::Record(_)) {
            self.operations.window.on_completed(operation.class, core.now_us() - operation.began_us);
        }
        let written = |dot: Dot, has_no_siblings, context| {
            let own = OwnWrite { dot, has_no_siblings, absent_from_ms: operation.written.absent_from_ms };
            Written { own, context: effects.bytes(context) }
        };
        match answer {
            Answer::Failed(Failure::InDoubt) if let Some(set) = effects.set_in_doubt(token) => {
                self.on_set_in_doubt(core, answers, operation, set);
            }
            Answer::Failed(failure) => self.on_failed(core, answers, operation, *failure),
            // The client asked for R replicas.
            Answer::Found { reach: Reach::Fewer, .. } => self.on_failed(core, answers, operation, Failure::ReadTimeout),
            Answer::Found { object, reach } => {
                self.on_object(core, answers, (token, operation), effects.bytes(object), *reach);
            }
            Answer::Written { dot, is_alone, context } => {
                let written = written(*dot, *is_alone, context);
                self.on_written(core, answers, operation, written, None);
            }
            Answer::WrittenBeside { dot, context, newest } => {
                let written = written(*dot, true, context);
                self.on_written(core, answers, operation, written, Some(*newest));
            }
        }
    }

    /// Handles the object of a read, which has no intent.
    #[inline]
    pub(in crate::shard::execution) fn on_object(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        (token, operation): (ClientToken, Operation),
        object: &[u8],
        reach: Reach,
    ) {
        // A replica may have replied before it knew the eviction horizon that another reply has brought.
        let object =
            without_removed(object, self.engine().eviction_horizon(operation.partition), core.cluster.view.dead);
        // The replicas may not have merged the siblings yet.
        let object = if operation.is_lww { lww::without_losers(object) } else { object };
        self.on_found(core, answers, (token, operation), &object, reach);
    }

    /// Lets a round settle a forwarded SET, if a majority is likely to answer.
    #[cold]
    fn on_set_in_doubt(&mut self, core: &mut Core, answers: &mut impl Answers, operation: Operation, set: SetInDoubt) {
        match operation.purpose {
            Purpose::Write(blind) if expects_majority(core, blind.command.target()) => {
                core.counts.add(AddedMetric::SetsRechecked, 1);
                let kind = TaskKind::Settle(ForwardedSet::new(set, operation.began_us));
                self.tasks.complete_blind_write(blind.command, blind.reply, blind.events, kind);
            }
            _ => self.on_failed(core, answers, operation, Failure::InDoubt),
        }
    }

    pub(in crate::shard::execution) fn on_failed(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        operation: Operation,
        failure: Failure,
    ) {
        let Operation { to, client, hash, purpose, .. } = operation;
        match purpose {
            Purpose::Round(round) => self.on_round_failed(core, answers, *round.expect("it was kept"), failure),
            Purpose::LoneWrite(lone) => self.on_round_failed(core, answers, lone.into_round(hash), failure),
            Purpose::Record(record) => self.on_record_ended(core, *record.expect("it was kept"), None),
            Purpose::Transaction(_) => unreachable!("it was handed on"),
            Purpose::Reread => self.observers.watches.on_reread_failed(),
            Purpose::Overwritten(key) => key.on_read(core, None),
            Purpose::Removal(removed) => self.removals.on_replicas_read(core, *removed, None),
            Purpose::Read(..) | Purpose::CartRead(_) | Purpose::Write(_) | Purpose::VersionedWrite(_) => {
                self.fail(core, answers, QueueId::new(client, hash), to, failure)
            }
        }
    }

    #[inline]
    fn on_found(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        (token, operation): (ClientToken, Operation),
        bytes: &[u8],
        reach: Reach,
    ) {
        let Operation { to, client, partition, hash, purpose, began_us, .. } = operation;
        let id = QueueId::new(client, hash);
        let mut object = ReadObject::new(bytes, core.now.unix_ms);
        let folded = Folded::of(&object, core.now.unix_ms);
        if folded.is_some() {
            object = object.with(folded.as_ref());
        }
        let reader = match purpose {
            Purpose::Read(_, Some(own))
                if !own.is_evicted(self.engine(), partition) && misses_own_write(core, &object, reach, own) =>
            {
                return self.fail(core, answers, id, to, Failure::ReadTimeout);
            }
            Purpose::Read(reader, _) => reader,
            Purpose::CartRead(read) => {
                let CartRead { reader, key, options, policy, repairs } = *read;
                let target = Target { key: key.borrow(), options, policy: &policy };
                if self.repair_cart(core, target, &object, reach, began_us, repairs) {
                    return self.begin_cart_read(core, target, reader, repairs + 1, to);
                }
                if self.misses_cart_write(core, target, &object, reach) {
                    return self.fail(core, answers, id, to, Failure::ReadTimeout);
                }
                reader
            }
            Purpose::Round(round) => {
                let round = *round.expect("it was kept");
                let Some(round) = self.repair_before_round(core, round, &object, reach, began_us) else { return };
                let may_be_watched = self.observers.has_interest && matches!(round.tasks[0].kind, TaskKind::Lock(_));
                if (may_be_watched || round.tasks[0].needs_version()) && !core.cluster.is_standalone() {
                    let read = ReadPoint::new(core, self.engine().eviction_horizon(partition), began_us);
                    self.observers.watches.on_read(core, hash, &object, read);
                }
                return self.on_round_read(core, answers, round, object, reach);
            }
            Purpose::Removal(removed) => {
                return self.removals.on_replicas_read(core, *removed, (reach == Reach::Owners).then_some(object));
            }
            Purpose::Overwritten(key) => {
                return key.on_read(core, (reach == Reach::Owners).then_some(&object));
            }
            Purpose::Reread if reach != Reach::Owners => return self.observers.watches.on_reread_failed(),
            Purpose::Reread => {
                let read = ReadPoint::new(core, self.engine().eviction_horizon(partition), began_us);
                return self.observers.watches.on_reread(core, hash, &object, read);
            }
            Purpose::Record(record) => {
                return self.on_record_found(core, (token, *record.expect("it was kept")), bytes, reach);
            }
            Purpose::Transaction(_) => unreachable!("it was handed on"),
            Purpose::Write(_) | Purpose::VersionedWrite(_) | Purpose::LoneWrite(_) => {
                unreachable!("a write is answered with its dot")
            }
        };
        if !matches!(reader, Reader::Command(..)) {
            self.queues.end(id);
        }
        answers.answer(core, to, |core, out| self.run_reader(core, reader, hash, object, out));
    }

    /// Handles an acknowledged write. `beside` is the newest version that a replica had and the write did not cover.
    #[inline]
    fn on_written(
        &mut self,
        core: &mut Core,
        answers: &mut impl Answers,
        operation: Operation,
        written: Written<'_>,
        beside: Option<Dot>,
    ) {
        let Operation { to, client, hash, purpose, is_cart, .. } = operation;
        if self.observers.has_interest {
            self.observers.tracking.on_written(client, hash, written.own.dot);
        }
        let blind = match purpose {
            Purpose::Transaction(_) => unreachable!("it was handed on"),
            Purpose::Write(blind) => Some(blind),
            Purpose::VersionedWrite(events) => {
                core.notifier.commit(None, events);
                None
            }
            Purpose::Round(round) => {
                let mut round = *round.expect("it was kept");
                if beside.is_some_and(|newest| round.has_missed(newest)) {
                    self.tasks.clean_after(&mut round);
                }
                return self.on_committed(core, answers, round, Some(written));
            }
            Purpose::LoneWrite(lone) => return self.on_lone_written(core, answers, lone, written, beside.is_some()),
            Purpose::Record(record) => {
                return self.on_record_ended(core, *record.expect("it was kept"), Some(written.own.dot.clock));
            }
            Purpose::Read(..)
            | Purpose::CartRead(_)
            | Purpose::Reread
            | Purpose::Removal(_)
            | Purpose::Overwritten(_) => {
                unreachable!("a read is answered with an object")
            }
        };
        let id = QueueId::new(client, hash);
        let own = written.own;
        self.own_writes.note(client, hash, own);
        if is_cart {
            self.own_writes.note_cart_write(core, &self.cart_cache, client, hash, written);
        }
        let Some(mut blind) = blind else {
            let mut reply = Vec::new();
            dynamo::write_written(&mut reply, (own.dot, own.has_no_siblings, written.context), hash);
            return self.finish(core, answers, id, to, &reply);
        };
        if blind.command.carries_context() {
            blind.reply = written.with_attribute(hash, &blind.reply);
        }
        match beside {
            Some(newest) => {
                let kind = TaskKind::Resolve(Conflict::new(own, newest));
                self.tasks.complete_blind_write(blind.command, blind.reply, blind.events, kind);
            }
            None => {
                core.notifier.commit(None, blind.events);
                self.finish(core, answers, id, to, &blind.reply);
            }
        }
    }
}
