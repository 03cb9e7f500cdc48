//! The order in which the keys of a batch vote, and the sum of their votes (rules TX3, TX4 and TX30).
//!
//! ```text
//! prepare ─┬──────────────────────────────────────────┬─▶ validate
//!          └─▶ check the reads ─▶ prepare the watched ┘
//! ```
//!
//! Watched keys come last, because a rollback gives a key a new version. If another key always vetoed after that, EXEC would
//! answer null at each retry of the client.
//!
//! Invariant: a step begins when all votes of the one before have arrived. So the batch takes effect at the start of the last.

use std::collections::BTreeSet;

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::data_plane::effect::Failure;
use annulus_object::value::transaction::BatchId;

use crate::bugs;
use crate::commands::transaction::{KeyResult, KeyUse};
use crate::node::telemetry::metrics::Metric;
use crate::shard::core::Core;
use crate::shard::execution::transaction::byte_window::ByteWindow;
use crate::shard::execution::transaction::locks::{Held, PrepareRequest, Vote};
use crate::shard::execution::transaction::message::Message;
use crate::shard::execution::watches::GAP_US;

/// The most votes in flight.
const WINDOW: usize = 256;

/// Why a batch aborts.
#[derive(Clone, Copy)]
pub(super) enum Veto {
    Conflict,
    Failed(Failure),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Prepare,
    CheckReads,
    PrepareWatched,
    Validate,
}

/// A time by both clocks, because the steady one stops while a machine is suspended.
#[derive(Clone, Copy)]
struct Instant {
    steady_us: u64,
    wall_ms: u64,
}

impl Instant {
    fn now(core: &Core) -> Self {
        Self { steady_us: core.now_us(), wall_ms: core.wall_ms }
    }

    /// Whether a key that had a value at this time may have lost its tombstone by now.
    fn is_long_ago(self, core: &Core) -> bool {
        let wall_us = core.wall_ms.saturating_sub(self.wall_ms).saturating_mul(1000);
        (core.now_us() - self.steady_us).max(wall_us) > GAP_US && !bugs::LATE_VALIDATION_COUNTS.is_on()
    }
}

/// All keys are named by their hashes.
pub(super) struct Votes {
    pub(super) id: Option<BatchId>,
    pub(super) veto: Option<Veto>,
    /// See [`PrepareRequest::holds_rewrites`].
    pub(super) holds_rewrites: bool,
    has_changes: bool,
    step: Step,
    in_flight: usize,
    preparing: ByteWindow,
    /// The keys that this step has yet to prepare, and those that wait for `PrepareWatched`.
    unprepared: Vec<(u128, KeyResult)>,
    postponed: Vec<(u128, KeyResult)>,
    /// No attempt tolerates a plain write of these, because it must fail the WATCH.
    watched: BTreeSet<u128>,
    /// The keys that have voted, and are still locked.
    unwritten: Vec<u128>,
    rewritten: Vec<u128>,
    intents: Vec<u128>,
    /// The keys without an intent that this step has yet to validate, and the number of such intents.
    unvalidated: Vec<u128>,
    unvalidated_intents: usize,
    has_several_keys: bool,
    has_unleased_lock: bool,
    /// The batch takes effect at this time or later.
    since: Instant,
}

impl Votes {
    pub(super) fn new(
        core: &Core,
        id: Option<BatchId>,
        results: impl Iterator<Item = (u128, KeyResult)>,
        watched_names: &BTreeSet<&[u8]>,
        has_unleased_lock: bool,
    ) -> Self {
        let mut unprepared: Vec<_> = results.collect();
        let has_several_keys = unprepared.len() > 1;
        let has_changes = unprepared.iter().any(|(_, result)| result.usage == KeyUse::Written);
        let is_watched = |(_, result): &mut (u128, KeyResult)| watched_names.contains(&result.name[..]);
        let mut postponed: Vec<_> = unprepared.extract_if(.., is_watched).collect();
        let watched = postponed.iter().map(|(hash, _)| *hash).collect();
        if postponed.iter().all(|(_, result)| result.usage == KeyUse::Read) {
            unprepared.append(&mut postponed);
        }
        Self {
            id,
            veto: None,
            holds_rewrites: false,
            has_changes,
            step: Step::Prepare,
            in_flight: 0,
            preparing: ByteWindow::default(),
            unprepared,
            postponed,
            watched,
            unwritten: Vec::new(),
            rewritten: Vec::new(),
            intents: Vec::new(),
            unvalidated: Vec::new(),
            unvalidated_intents: 0,
            has_several_keys,
            has_unleased_lock,
            since: Instant::now(core),
        }
    }

    /// The keys that may have an intent.
    pub(super) fn intents(&self) -> &[u128] {
        &self.intents
    }

    /// Whether the batch needs an entry in a commit record. Intents that only hold their keys are rolled back.
    pub(super) fn needs_entry(&self) -> bool {
        self.has_changes && !self.intents.is_empty()
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.in_flight > 0
    }

    /// Whether it has nothing to send before the next vote.
    pub(super) fn is_only_waiting(&self) -> bool {
        let has_requests = !self.unprepared.is_empty() || !self.unvalidated.is_empty() || self.unvalidated_intents > 0;
        self.is_waiting() && !has_requests && self.veto.is_none()
    }

    pub(super) fn count(&mut self, core: &mut Core, hash: u128, vote: Vote, tolerates_races: bool) {
        self.in_flight -= 1;
        self.preparing.remove(hash);
        match vote.held {
            Held::NoLonger => {}
            Held::Unwritten if bugs::READS_VALIDATED_BEFORE_INTENTS.is_on() => self.unvalidated.push(hash),
            Held::Unwritten => self.unwritten.push(hash),
            Held::Rewritten => self.rewritten.push(hash),
            Held::WithIntent if self.step == Step::Validate => {}
            Held::WithIntent => self.intents.push(hash),
        }
        let may_have_unread = vote.has_unread || vote.rests_on_absence && self.since.is_long_ago(core);
        let is_strict = !tolerates_races || self.watched.contains(&hash);
        core.counts.add(Metric::TransactionRaces, (may_have_unread && !is_strict).into());
        let is_conflict = may_have_unread && is_strict && !mutated(Mutation::PlainWriteIgnored);
        let is_ignored = vote.held == Held::WithIntent && mutated(Mutation::CommitBeforeIntents);
        let failure = if is_ignored { None } else { vote.failure };
        self.veto = self.veto.or(failure.map(Veto::Failed)).or(is_conflict.then_some(Veto::Conflict));
    }

    /// The next message for a participant, with its key. The keys that the batch has read last until `last_live_ms`.
    pub(super) fn next_message(&mut self, core: &Core, last_live_ms: u64) -> Option<(u128, Message)> {
        loop {
            if self.veto.is_some() {
                return self.next_unlock();
            }
            if self.in_flight >= WINDOW || self.preparing.is_full(core) {
                return None;
            }
            if let Some(request) = self.next_request(core) {
                self.in_flight += 1;
                return Some(request);
            }
            match self.step {
                _ if self.is_waiting() => return None,
                Step::Prepare if !self.postponed.is_empty() => {
                    self.step = Step::CheckReads;
                    self.unvalidated = std::mem::take(&mut self.unwritten);
                }
                Step::CheckReads => {
                    self.step = Step::PrepareWatched;
                    self.unprepared = std::mem::take(&mut self.postponed);
                }
                Step::Prepare | Step::PrepareWatched => self.begin_validation(core, last_live_ms),
                Step::Validate => return self.next_unlock(),
            }
        }
    }

    fn next_request(&mut self, core: &Core) -> Option<(u128, Message)> {
        if let Some((hash, result)) = self.unprepared.pop() {
            self.preparing.add(core, hash, result.intent_bytes());
            let request = Box::new(PrepareRequest { id: self.id, result, holds_rewrites: self.holds_rewrites });
            return Some((hash, Message::Prepare { hash, request }));
        }
        // Absent keys cannot wait for long, so the intents come last.
        let hash = self.unvalidated.pop().or_else(|| {
            self.unvalidated_intents = self.unvalidated_intents.checked_sub(1)?;
            Some(self.intents[self.unvalidated_intents])
        })?;
        let is_final = self.step != Step::CheckReads || bugs::READS_VALIDATED_BEFORE_INTENTS.is_on();
        Some((hash, Message::Validate { hash, is_final }))
    }

    /// Ends the lock of a key that has no intent, and will not vote again.
    fn next_unlock(&mut self) -> Option<(u128, Message)> {
        if let Some((hash, result)) = self.unprepared.pop().or_else(|| self.postponed.pop()) {
            return Some((hash, Message::Unlock { hash, tree: result.tree }));
        }
        let hash = self.unvalidated.pop().or_else(|| self.unwritten.pop()).or_else(|| self.rewritten.pop())?;
        Some((hash, Message::Unlock { hash, tree: None }))
    }

    /// A SET may replace one write while another is under way, and a reader may then miss that other one. So several writes
    /// are validated too. A single one needs no validation, because the batch can take effect together with it.
    fn begin_validation(&mut self, core: &Core, last_live_ms: u64) {
        self.step = Step::Validate;
        self.unvalidated = std::mem::take(&mut self.unwritten);
        let writes = self.intents.len() + self.rewritten.len();
        if writes > 1 && !bugs::WRITES_NOT_VALIDATED.is_on() {
            self.unvalidated.append(&mut self.rewritten);
            self.unvalidated_intents = self.intents.len();
            self.since = Instant::now(core);
        }
        // Another client may have seen a key expire, and then have read another before the batch's write (rule TX4).
        if self.has_several_keys && (writes > 0 || self.has_unleased_lock) && last_live_ms < core.now.unix_ms {
            self.veto = Some(Veto::Conflict);
        }
    }
}
