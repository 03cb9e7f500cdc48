//! Drives FLUSHALL ([`annulus_cluster::control_plane::flushall`]): follows those that other nodes lead, and leads those
//! of this node's clients.
//!
//! ```text
//!  map: a proposal or a commit ──▶ view ──▶ cores ──▶ Flushes ──▶ stored in node.meta ──▶ map: heard, gone
//!  client ──▶ propose a cutoff ──▶ all acknowledge ──▶ commit ──▶ deleted everywhere ──▶ OK
//! ```
//!
//! Requests that arrive during a FLUSHALL are batched into the next one, because it must start after they arrived. If
//! one of them asks to delete everything, that also serves those that ask only for database 0.
//!
//! Invariant: this node acknowledges a proposal only once it would assign dots above the cutoff even after a restart.

use std::collections::VecDeque;

use annulus_cluster::base::feature::Feature;
use annulus_cluster::base::ids::NodeId;
use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::control_plane::flushall::{Flush, Going, Leading, above_all, by_birth, dead_to, question};
use annulus_cluster::control_plane::membership::{Entry, Stamp};
use annulus_cluster::control_plane::node::{NodeEvent, Refusal};
use annulus_cluster::rebalance::replica_states::FLUSHES_SINCE_VERSION;
use annulus_object::Clock;

use super::operations::Asker;
use super::{Control, Host};
use crate::limits;
use crate::node::shared::admin_request::Fulfilled;
use crate::node_meta;

/// The timeout of a FLUSHALL: many times what live members need, and less than clients wait.
const TIMEOUT_US: u64 = 4_000_000;
/// A leader that overruns the timeout by this much commits nothing: the members are about to resume their transactions.
const STALL_US: u64 = (limits::FLUSH_PAUSE_US - TIMEOUT_US) / 2;
/// How long this node yields to another node's proposal before it overrides it.
const YIELDS_US: u64 = 1_000_000;
/// A cutoff may be at most this far ahead of the median of the members' clocks.
const AHEAD_MS_MAX: u64 = 60_000;

/// The FLUSHALL that this node is leading.
#[derive(Debug)]
struct Led {
    askers: Vec<Asker>,
    /// All of its clients ask to delete only database 0.
    only_alone: bool,
    leading: Leading,
    /// Another node's proposal to which this one yields, and the deadline for that.
    yields: Option<(Stamp, u64)>,
    until_us: u64,
}

/// The FLUSHALL in progress, and the requests waiting for the next.
#[derive(Debug, Default)]
pub(super) struct Flushing {
    led: Option<Led>,
    /// Each request with its `only_alone` flag.
    waiting: VecDeque<(Asker, bool)>,
}

impl Flushing {
    /// The number of waiting clients.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.len() + self.led.as_ref().map_or(0, |led| led.askers.len())
    }

    /// Queues a request to delete everything or, with `only_alone`, nothing if there are keys in databases other
    /// than 0.
    pub(super) fn want(&mut self, asker: Asker, only_alone: bool) {
        self.waiting.push_back((asker, only_alone));
    }
}

impl<H: Host> Control<H> {
    /// Advances by the members' published states and the progress of this node's cores.
    pub(super) fn go_on_flushing(&mut self) {
        let before = self.control.map().get(self.own).map_or(Flush::default(), |entry| entry.flush());
        let mut flush = before;
        self.follow_flushes(&mut flush);
        self.lead_flush(&mut flush);
        let is_abandoned = self.flushing.led.is_none() && flush.is_open(flush.dead);
        if is_abandoned && self.has_transactions() && !mutated(Mutation::FlushNotWithdrawn) {
            flush.withdraw();
        }
        if flush != before {
            self.event(NodeEvent::Flush(flush));
        }
    }

    /// Publishes the proposal that the cores have acknowledged, and the deletion that they have completed.
    fn follow_flushes(&mut self, flush: &mut Flush) {
        let cores = self.node.flushes.of_node();
        let newest = question(self.control.map().flushes());
        if let Some(heard) = cores.heard.filter(|heard| flush.heard < Some(*heard) && newest == Some(*heard)) {
            let stored = node_meta::save(&self.meta, |meta| meta.clock = meta.clock.max(heard.clock.raw()));
            match stored {
                Ok(()) => flush.hear(heard, cores.stamped, cores.has_databases),
                Err(error) => tracing::error!(%error, "a FLUSHALL waits: this node's clock cannot be stored"),
            }
        }
        if flush.gone < cores.gone {
            flush.let_go(cores.gone);
            tracing::info!("everything was deleted: FLUSHALL");
        }
    }

    /// Starts or advances the FLUSHALL that this node's clients requested.
    fn lead_flush(&mut self, flush: &mut Flush) {
        if self.is_leaving {
            return self.give_up_flushes();
        }
        let now_us = self.now().steady_us;
        if self.flushing.led.is_none() && !self.flushing.waiting.is_empty() && !self.node.skews.is_time_awaited() {
            let only_alone = self.flushing.waiting.iter().all(|(_, only_alone)| *only_alone);
            let askers: Vec<Asker> = self.flushing.waiting.drain(..).map(|(asker, _)| asker).collect();
            match self.may_flush() {
                Err(refusal) => askers.into_iter().for_each(|asker| self.answer(asker, Err(refusal))),
                Ok(()) => {
                    let leading = self.ask_flush(flush, only_alone);
                    let until_us = now_us + TIMEOUT_US;
                    self.flushing.led = Some(Led { askers, only_alone, leading, yields: None, until_us });
                    return;
                }
            }
        }
        let Some(mut led) = self.flushing.led.take() else { return };
        if let Some((other, until_us)) = led.yields {
            if dead_to(self.control.map().flushes()) < other.clock && now_us < until_us {
                self.flushing.led = Some(led);
                return;
            }
            if now_us >= led.until_us {
                return self.end_flush(led, Err(Refusal::FlushBusy(other.author)));
            }
            (led.yields, led.leading) = (None, self.ask_flush(flush, led.only_alone));
        }
        if !led.leading.is_decided() && now_us >= led.until_us + STALL_US {
            return self.end_flush(led, Err(Refusal::FlushUnheard(self.own)));
        }
        let (own, said) = (self.own, *flush);
        let map = self.control.map();
        let of = |node| if node == own { said } else { map.get(node).map_or(Flush::default(), |entry| entry.flush()) };
        let latest = self.latest();
        let going = led.leading.go_on(flush, latest, self.control.holdings().keepers(), of);
        let late = match going {
            Going::Done => return self.end_flush(led, Ok(Fulfilled::Made)),
            Going::Shared => return self.end_flush(led, Ok(Fulfilled::Shared)),
            Going::Ahead(node) => return self.end_flush(led, Err(Refusal::FlushAhead(node))),
            Going::Overtaken(other) => {
                led.yields = Some((other, now_us + YIELDS_US));
                None
            }
            Going::Waits(node) => Some(node),
            Going::Says => None,
        };
        // Before the commit, fail at once rather than wait for an unreachable member.
        let is_vain = |node: &NodeId| !led.leading.is_decided() && !self.control.is_up(*node);
        let is_late = now_us >= led.until_us;
        if let Some(node) = late.filter(|node| is_late || is_vain(node)) {
            let refusal = if led.leading.is_decided() { Refusal::FlushUnderWay } else { Refusal::FlushUnheard };
            return self.end_flush(led, Err(refusal(node)));
        }
        self.flushing.led = Some(led);
    }

    /// Fails all requests at shutdown. Replies now, because the control plane may end before the next iteration.
    fn give_up_flushes(&mut self) {
        for (asker, _) in std::mem::take(&mut self.flushing.waiting) {
            self.answer(asker, Err(Refusal::FlushUnheard(self.own)));
        }
        if let Some(led) = self.flushing.led.take() {
            let refusal = if led.leading.is_decided() { Refusal::FlushUnderWay } else { Refusal::FlushUnheard };
            self.end_flush(led, Err(refusal(self.own)));
        }
    }

    fn ask_flush(&mut self, flush: &mut Flush, only_alone: bool) -> Leading {
        let said = self.control.map().flushes().chain([(self.own, *flush)]);
        let clock = above_all(said).max(Clock::from_unix_ms(self.node_time_ms(), 0));
        let clock = if self.control.holdings().supports(Feature::ConflictRules) { by_birth(clock) } else { clock };
        let leading = Leading::begin(self.own, clock, flush, only_alone);
        if self.has_transactions() { leading.with_pause() } else { leading }
    }

    fn has_transactions(&self) -> bool {
        self.control.holdings().supports(Feature::Transactions)
    }

    fn end_flush(&mut self, led: Led, result: Result<Fulfilled, Refusal>) {
        for asker in led.askers {
            self.answer(asker, result.clone());
        }
    }

    /// The time by which the cores assign dots.
    fn node_time_ms(&self) -> u64 {
        self.node.skews.node_time_ms(self.now())
    }

    /// The latest acceptable cutoff. Until a majority has agreed on a time, it follows the lower median of the clocks.
    fn latest(&self) -> Clock {
        let (skews, now) = (&self.node.skews, self.now());
        let median_ms = || now.unix_ms.saturating_add_signed(skews.of_most_ms(|_| true));
        Clock::from_unix_ms(skews.confirmed_time_ms(now).unwrap_or_else(median_ms) + AHEAD_MS_MAX, 0)
    }

    /// Whether every member can take part.
    fn may_flush(&self) -> Result<(), Refusal> {
        if Clock::from_unix_ms(self.node_time_ms(), 0) > self.latest() {
            return Err(Refusal::FlushAhead(self.own));
        }
        let is_old = |entry: &Entry| entry.announced().is_none_or(|it| it.version < FLUSHES_SINCE_VERSION);
        for node in self.control.holdings().keepers() {
            if !self.control.is_up(node) {
                return Err(Refusal::FlushUnheard(node));
            }
            if self.control.map().get(node).is_none_or(is_old) {
                return Err(Refusal::FlushUpgrading(node));
            }
        }
        Ok(())
    }
}
