//! Groups a coordinator's waiting transactions into batches (rules TX14 and TX16). A transaction waits while a batch has
//! its client or one of its declared keys. All that need not wait share the next batch.
//!
//! Invariant: no transaction overtakes one with the same client, nor a waiting one with a common declared key.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::sync::Arc;

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_object::BuildPassThrough;

use super::batch_memory::allowance;
use super::message::Message;
use super::{Timeline, TransactionEvent, Transactions, refusal};
use crate::commands::transaction::{Ending, RefusalKind, Transaction};
use crate::limits;
use crate::node::telemetry::metrics::Metric;
use crate::shard::core::Core;
use crate::shard::core::time_slices::CommandSource;
use crate::shard::execution::owned_key::{OwnedKey, owned_key};
use crate::shard::execution::request::client_hash;

const BATCH_TRANSACTIONS_MAX: usize = 256;
/// The most batches that a core coordinates at once.
const BATCHES_MAX: usize = 32;
/// The search for the next batch ends once the skipped transactions have so many keys and clients.
const SKIPPED_MAX: usize = 4096;

pub(super) const SHUTTING_DOWN: &str = "TRYAGAIN the node is shutting down";

/// A transaction that has not ended.
pub(super) struct Pending {
    pub(super) transaction: Arc<Transaction>,
    pub(super) keys: Vec<OwnedKey>,
    origin: u16,
    ticket: u64,
    timeline: Timeline,
}

impl Pending {
    /// The hashes of its client and its declared keys.
    pub(super) fn resources(&self) -> impl Iterator<Item = u128> {
        let client = client_hash(self.transaction.asker.client);
        std::iter::once(client).chain(self.keys.iter().map(|key| key.hash))
    }

    pub(super) fn trace(&mut self, core: &Core, phase: &'static str) {
        if self.transaction.is_traced {
            self.timeline.push((phase, core.precise_ns()));
        }
    }
}

type Resources = HashSet<u128, BuildPassThrough>;

#[derive(Default)]
pub(super) struct Scheduler {
    waiting: VecDeque<Pending>,
    /// The resources of the batches.
    busy: Resources,
    /// The clients that run a transaction key by key, each with its later transactions (rule TX17).
    suspended: BTreeMap<u64, Vec<Pending>>,
    is_paused: bool,
    is_closed: bool,
    pub(super) is_due: bool,
}

impl Scheduler {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn push(&mut self, core: &Core, transaction: Arc<Transaction>, origin: u16, ticket: u64) {
        // The workspace refuses a transaction beyond the limit, which needs no lock for that.
        let names = if transaction.fits(allowance(core)) { &transaction.keys[..] } else { &[] };
        let keys = names.iter().map(|name| owned_key(core, name)).collect();
        let mut pending = Pending { transaction, keys, origin, ticket, timeline: Vec::new() };
        pending.trace(core, "queue");
        self.waiting.push_back(pending);
        self.is_due = true;
    }

    /// Takes back transactions that a batch has not run.
    pub(super) fn put_back(&mut self, transactions: Vec<Pending>) {
        for pending in transactions.into_iter().rev() {
            self.waiting.push_front(pending);
        }
    }

    pub(super) fn resume(&mut self, client: u64) {
        let transactions = self.suspended.remove(&client).unwrap_or_default();
        self.put_back(transactions);
        self.is_due = true;
    }

    pub(super) fn release(&mut self, resources: &[u128]) {
        for resource in resources {
            self.busy.remove(resource);
        }
        self.is_due = true;
    }

    /// The next batch, with its resources.
    fn next_batch(&mut self) -> Option<(Vec<Pending>, Vec<u128>)> {
        let mut batch = Vec::<Pending>::new();
        let mut skipped = Vec::new();
        let mut reserved = Resources::default();
        let mut keys = 0;
        let mut looks = 0;
        while batch.len() < BATCH_TRANSACTIONS_MAX
            && looks < SKIPPED_MAX
            && let Some(next) = self.waiting.pop_front()
        {
            let consistency = next.transaction.asker.consistency;
            if let Some(suspended) = self.suspended.get_mut(&next.transaction.asker.client) {
                suspended.push(next);
            } else if batch.first().is_none_or(|first| first.transaction.asker.consistency == consistency)
                && (batch.is_empty() || keys + next.keys.len() <= limits::FULL_BATCH_KEYS)
                && !next.resources().any(|resource| self.busy.contains(&resource) || reserved.contains(&resource))
            {
                keys += next.keys.len();
                batch.push(next);
            } else {
                looks += 1 + next.keys.len();
                reserved.extend(next.resources());
                skipped.push(next);
            }
        }
        self.put_back(skipped);
        let resources = batch.iter().flat_map(Pending::resources).filter(|it| self.busy.insert(*it)).collect();
        (!batch.is_empty()).then_some((batch, resources))
    }
}

impl Transactions {
    /// Lets a member's core begin no batch during a FLUSHALL (rule TX20).
    pub(in crate::shard) fn pause(&mut self, is_paused: bool) {
        self.scheduler.is_due |= self.scheduler.is_paused && !is_paused;
        self.scheduler.is_paused = is_paused;
    }

    /// Refuses every transaction that is not in a batch, from now on.
    pub(in crate::shard::execution) fn close(&mut self) {
        self.scheduler.is_closed = true;
    }

    /// Sends a transaction's result to the core that has submitted it.
    pub(super) fn end(&mut self, core: &mut Core, mut pending: Pending, mut ending: Ending) {
        if let Ending::Done { events, .. } = &mut ending {
            core.notifier.commit(None, std::mem::take(events));
        }
        let metric = match ending {
            Ending::Done { .. } => Metric::TransactionCommits,
            Ending::WatchFailed | Ending::Refused(_) => Metric::TransactionAborts,
            Ending::InDoubt(_) => Metric::TransactionsInDoubt,
        };
        core.counts.add(metric, 1);
        if pending.transaction.suspends_pipeline(&ending) && !mutated(Mutation::FallbackOvertaken) {
            self.scheduler.suspended.entry(pending.transaction.asker.client).or_default();
        }
        pending.trace(core, "reply");
        let Pending { origin, ticket, timeline, .. } = pending;
        self.mailbox.send(origin, Message::Event(Box::new(TransactionEvent::Ended { ticket, ending, timeline })));
    }

    pub(super) fn schedule_batches(&mut self, core: &mut Core) {
        while self.scheduler.is_closed
            && let Some(pending) = self.scheduler.waiting.pop_front()
        {
            self.end(core, pending, Ending::Refused(refusal(RefusalKind::Other, SHUTTING_DOWN)));
        }
        let Self { scheduler, batches, cleanups, .. } = self;
        if !std::mem::take(&mut scheduler.is_due) || scheduler.is_paused || cleanups.has_backlog() {
            return;
        }
        if scheduler.is_empty() {
            return;
        }
        // A batch may end in the iteration in which it has begun, so a pipeline could keep the core with one after the other.
        core.start_timing();
        if !core.has_time_for(CommandSource::Transactions) {
            scheduler.is_due = true;
            return;
        }
        while batches.len() < BATCHES_MAX
            && let Some((members, resources)) = scheduler.next_batch()
        {
            batches.begin(core, members, resources);
        }
    }
}
