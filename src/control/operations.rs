//! Admin requests that change the membership: checks them, applies them, and replies once other members know of the
//! change.
//!
//! ```text
//!  request ──▶ synchronized? ──▶ safety checks ──▶ all changes ──▶ others know ──┬──────────────▶ reply
//!                                                                                └─ has left, ──▶ reply
//!                                                                                   is removed
//! ```
//!
//! Invariant: every request gets exactly one reply; a request that a safety check refuses has changed nothing.

use std::collections::VecDeque;

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::control_plane::membership::{Setting, SettingChange};
use annulus_cluster::control_plane::node::{Heard, MapChange, NodeEvent, Refusal, Removal};
use annulus_net::resp::writer;

use super::{Control, Host, plan};
use crate::node::shared::admin_request::{AdminMode, AdminRequest, Configured, Fulfilled};
use crate::peers::core_inbox::CoreEvent;

/// The timeout for a change to spread, and for the initial synchronization. Members send their map digest to a few
/// others several times a second.
const TIMEOUT_US: u64 = 4_000_000;

/// The destination of the reply to an admin request.
#[derive(Debug, Clone, Copy)]
pub(super) struct Asker {
    pub(super) core: u16,
    /// Identifies the request on that core.
    pub(super) token: u64,
}

/// A condition that the reply waits for after the changes are made.
#[derive(Debug, Clone, Copy)]
enum Until {
    /// Other members know of the change, or this deadline has passed.
    Heard { until_us: u64 },
    /// The node holds nothing any more.
    Left(NodeId),
    /// The node is removed.
    Removed(NodeId),
    /// The replication factor is this one on all members, and its rebalance has ended.
    Copies(u8),
}

/// Pending admin requests, waiting for the initial synchronization or for their changes to take effect.
#[derive(Debug, Default)]
pub(super) struct Operations {
    /// Requests that arrived before the initial synchronization, each with its deadline.
    early: Vec<(Asker, AdminRequest, u64)>,
    /// Applied requests, each with its remaining conditions in order.
    made: Vec<(Asker, VecDeque<Until>, Fulfilled)>,
    /// The result of the last change.
    last: Option<Result<(), Refusal>>,
}

impl Operations {
    /// The number of outstanding replies.
    pub(super) fn waiting(&self) -> usize {
        self.early.len() + self.made.len()
    }

    /// Records whether the last change was made or refused.
    pub(super) fn on_operated(&mut self, result: Result<(), Refusal>) {
        self.last = Some(result);
    }
}

impl<H: Host> Control<H> {
    /// Handles an admin request.
    pub(super) fn operate(&mut self, asker: Asker, request: AdminRequest) {
        let has_seeds = self.node.config.cluster.as_ref().is_some_and(|cluster| !cluster.seeds.is_empty());
        let knows_others = self.control.map().stamps().any(|(other, _)| other != self.own);
        if (has_seeds || knows_others) && !self.control.is_introduced() {
            self.operations.early.push((asker, request, self.now().steady_us + TIMEOUT_US));
        } else {
            self.judge(asker, &request);
        }
    }

    fn judge(&mut self, asker: Asker, request: &AdminRequest) {
        if let AdminMode::Flush | AdminMode::FlushAlone = request.manner {
            return self.flushing.want(asker, request.manner == AdminMode::FlushAlone);
        }
        if let Some((setting, value)) = request.raised() {
            return self.raise_and_wait(asker, setting, value);
        }
        let done = self.may_operate(request).and_then(|()| match request.manner {
            AdminMode::Plan => Ok(Some(Fulfilled::Planned(Box::new(self.plan(&request.changes)?)))),
            AdminMode::Configure(change) | AdminMode::ConfigureAndWait(change) => {
                self.configure(asker, change, request.manner).map(|()| None)
            }
            _ => self.make(asker, request).map(|()| None),
        });
        if let Some(answer) = done.transpose() {
            self.answer(asker, answer);
        }
    }

    /// Runs the safety checks on the whole request.
    fn may_operate(&self, request: &AdminRequest) -> Result<(), Refusal> {
        let copies = self.routing.ring().wanted();
        if let AdminMode::AsPlanned(planned) = request.manner
            && planned != plan::mark(self.control.map())
        {
            return Err(Refusal::PlanIsOld);
        }
        for (node, change) in &request.changes {
            self.control.may_change(*node, *change, copies)?;
            if *change == MapChange::Forget {
                self.control.may_forget(*node, request.manner == AdminMode::GivesUp)?;
            }
        }
        self.control.may_change_all(self.now().steady_us, &request.changes)
    }

    /// Applies the changes. An operator who learns that a node has left may stop it, and this node too, so the reply
    /// waits until other members know.
    fn make(&mut self, asker: Asker, request: &AdminRequest) -> Result<(), Refusal> {
        let waits = matches!(request.manner, AdminMode::Waits | AdminMode::AsPlanned(_));
        let mut until = VecDeque::from([Until::Heard { until_us: self.now().steady_us + TIMEOUT_US }]);
        for (node, change) in plan::in_order(&request.changes) {
            if change == MapChange::Join {
                self.balance_for_join(node);
            }
            self.operations.last = None;
            self.event(NodeEvent::Operate { node, change });
            self.operations.last.take().unwrap_or(Err(Refusal::Unheard))?;
            match change {
                MapChange::Leave if waits => until.push_back(Until::Left(node)),
                MapChange::Remove if waits => until.push_back(Until::Removed(node)),
                _ => {}
            }
        }
        self.operations.made.push((asker, until, Fulfilled::Made));
        Ok(())
    }

    /// Changes a setting. The reply waits until the other members know.
    fn configure(&mut self, asker: Asker, change: SettingChange, mode: AdminMode) -> Result<(), Refusal> {
        let before = self.control.map().settings().clone();
        // A repeated request only waits. Without a setting in the map, older versions may still join.
        let is_repeated = change == SettingChange::Copies(self.target_copies());
        if !is_repeated {
            self.operations.last = None;
            self.event(NodeEvent::Configure(change));
            self.operations.last.take().unwrap_or(Err(Refusal::Unheard))?;
        }
        let configured =
            Configured { change, before, after: self.control.map().settings().clone(), unaware: Vec::new() };
        let until = match mode {
            AdminMode::ConfigureAndWait(SettingChange::Copies(copies)) => Some(Until::Copies(copies)),
            _ => (!is_repeated).then(|| Until::Heard { until_us: self.now().steady_us + TIMEOUT_US }),
        };
        self.operations.made.push((asker, until.into_iter().collect(), Fulfilled::Configured(Box::new(configured))));
        Ok(())
    }

    /// Raises a numbered setting. The reply waits until the other members know.
    fn raise_and_wait(&mut self, asker: Asker, setting: Setting, value: u64) {
        match self.raise_for_operator(setting, value) {
            Ok(()) => {
                let until = Until::Heard { until_us: self.now().steady_us + TIMEOUT_US };
                self.operations.made.push((asker, VecDeque::from([until]), Fulfilled::Made));
            }
            Err(reason) => {
                tracing::warn!(?setting, reason, "the change was refused");
                let mut reply = Vec::new();
                writer::error(&mut reply, &format!("ERR {reason}"));
                self.answer(asker, Ok(Fulfilled::Reply(reply)));
            }
        }
    }

    /// Advances the pending requests.
    pub(super) fn go_on_operating(&mut self) {
        if self.operations.waiting() == 0 {
            return;
        }
        // A node that is shutting down hears no more from its peers, so all deadlines expire.
        let now_us = if self.is_leaving { u64::MAX } else { self.now().steady_us };
        for (asker, request, until_us) in std::mem::take(&mut self.operations.early) {
            if self.control.is_introduced() || now_us >= until_us {
                self.judge(asker, &request);
            } else {
                self.operations.early.push((asker, request, until_us));
            }
        }
        for (asker, mut until, mut done) in std::mem::take(&mut self.operations.made) {
            let mut result = Ok(());
            while let Some(next) = until.front()
                && let Some(ended) = self.look_at_made(now_us, *next)
            {
                until.pop_front();
                result = ended;
                if result.is_err() {
                    until.clear();
                }
            }
            if !until.is_empty() {
                self.operations.made.push((asker, until, done));
                continue;
            }
            if let (Fulfilled::Configured(configured), Ok(()) | Err(Refusal::Unheard)) = (&mut done, result) {
                // The setting is in force here in any case, so the reply names the members that lack it.
                (configured.unaware, result) = (self.control.unaware_members().collect(), Ok(()));
            }
            self.answer(asker, result.map(|()| done));
        }
    }

    /// The result of a condition, or `None` while it is pending.
    fn look_at_made(&self, now_us: u64, until: Until) -> Option<Result<(), Refusal>> {
        let ended = match until {
            Until::Heard { until_us } => match self.control.heard() {
                Heard::ByNobody | Heard::BySome if now_us < until_us => None,
                Heard::ByNobody => Some(Err(Refusal::Unheard)),
                Heard::BySome | Heard::ByAll => Some(Ok(())),
            },
            Until::Left(node) => match self.control.has_left(self.now().steady_us, node) {
                None => Some(Err(Refusal::OwnsAgain(node))),
                Some(has_left) => has_left.then_some(Ok(())),
            },
            Until::Copies(copies) => match self.target_copies() {
                other if other != copies => Some(Err(Refusal::CopiesSuperseded(other))),
                _ if self.pending_copies().is_none() => Some(Ok(())),
                _ => self.is_leaving.then_some(Err(Refusal::CopiesInterrupted)),
            },
            Until::Removed(node) => match self.control.removal_of(node) {
                Removal::UnderWay => None,
                Removal::Done => Some(Ok(())),
                Removal::CalledOff => Some(Err(Refusal::Stays(node))),
            },
        };
        // A node that is shutting down will not see the outcome.
        ended.or_else(|| self.is_leaving.then_some(Err(Refusal::Unheard)))
    }

    pub(super) fn answer(&mut self, Asker { core, token }: Asker, result: Result<Fulfilled, Refusal>) {
        self.outgoing.tell(core, CoreEvent::Operated { token, result });
    }
}
