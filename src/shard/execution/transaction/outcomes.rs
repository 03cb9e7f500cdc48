//! Finds the outcome of an intent's batch (rule TX7). On each node the core of the batch's commit record asks the coordinator,
//! and runs a round on the record if that is silent or does not know.
//!
//! ```text
//! frame   kind u8, from 0x80 │ batch id             on the channel of signals
//! ```
//!
//! Invariant: a coordinator reports only a decision that it has made. A lost frame only delays.

use std::collections::BTreeMap;

use annulus_base::bytes::Reader;
use annulus_cluster::base::ids::NodeId;
use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::transaction::decision::{Decision, Outcome};
use annulus_object::value::transaction::{BatchId, Image};

use super::Transactions;
use super::commit_records::RecordChange;
use super::message::Message;
use crate::node::core_map::CoreMap;
use crate::peers::Channel;
use crate::peers::core_inbox::PeerCore;
use crate::shard::core::Core;
use crate::shard::execution::Answers;

const REPEAT_US: u64 = 100_000;
/// A coordinator that has not answered for this long, and two round trips, loses its batch.
const SILENCE_US: u64 = 300_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Frame {
    Inquiry = 0x80,
    /// The answer to a repeated inquiry. The decision follows unasked.
    Running,
    Committed,
    Aborted,
    Unknown,
}

impl Frame {
    const ALL: [Self; 5] = [Self::Inquiry, Self::Running, Self::Committed, Self::Aborted, Self::Unknown];

    fn of(outcome: Option<Outcome>) -> Self {
        match outcome {
            Some(Outcome::Decided(Image::After)) => Self::Committed,
            Some(Outcome::Decided(Image::Before)) => Self::Aborted,
            _ if mutated(Mutation::RestartAnswersAborted) => Self::Aborted,
            _ => Self::Unknown,
        }
    }

    fn send(self, core: &Core, answers: &mut impl Answers, peer: PeerCore, id: BatchId) {
        let mut bytes = vec![self as u8];
        id.encode(&mut bytes);
        answers.send(core, peer, core.cluster.address(peer.node), Channel::Signal, &bytes);
    }
}

pub(in crate::shard) fn is_outcome_frame(signal: &[u8]) -> bool {
    signal.first().is_some_and(|kind| *kind >= Frame::Inquiry as u8)
}

pub(super) fn outcome_of(decision: Decision) -> Option<Outcome> {
    match decision {
        Decision::Committed => Some(Outcome::Decided(Image::After)),
        Decision::Aborted => Some(Outcome::Decided(Image::Before)),
        Decision::InDoubt => None,
    }
}

/// A batch's coordinator, if it is on another node that seems to be up.
pub(super) fn remote_coordinator(core: &Core, id: BatchId) -> Option<PeerCore> {
    let view = &core.cluster.view;
    let is_trusted = |node: NodeId| node != view.own && core.suspects.nodes().all(|suspect| suspect != node);
    let member = view.members.iter().find(|it| it.node.raw() == id.node() && it.is_up && is_trusted(it.node))?;
    let number = CoreMap::core_among(id.partition(), core.map.partitions(), member.announced.as_ref()?.cores);
    Some(PeerCore { node: member.node, core: number })
}

/// The cores that wait for a batch's outcome.
#[derive(Default)]
struct Inquiry {
    cores: Vec<u16>,
    peers: Vec<PeerCore>,
    /// When the coordinator was last asked and heard; `None` if this core's batch or round will tell.
    remote: Option<(u64, u64)>,
}

#[derive(Default)]
pub(super) struct Inquiries {
    open: BTreeMap<BatchId, Inquiry>,
}

impl Inquiries {
    pub(super) fn is_idle(&self) -> bool {
        self.open.is_empty()
    }

    /// Lets inquiries wait for a batch of this core.
    pub(super) fn begin_own(&mut self, id: BatchId) {
        assert!(self.open.insert(id, Inquiry::default()).is_none(), "no two batches have one id");
    }
}

impl Transactions {
    pub(super) fn on_inquire(&mut self, core: &Core, answers: &mut impl Answers, id: BatchId, origin: u16) {
        if let outcome @ Some(_) = self.outcomes.get(id) {
            return self.mailbox.send(origin, Message::Inquired { id, outcome });
        }
        let inquiry = self.inquiries.open.entry(id).or_insert_with(|| {
            let coordinator = remote_coordinator(core, id);
            match coordinator {
                Some(peer) => Frame::Inquiry.send(core, answers, peer, id),
                None => self.records.request(core, id, RecordChange::Resolve),
            }
            Inquiry { remote: coordinator.map(|_| (core.now_us(), core.now_us())), ..Inquiry::default() }
        });
        inquiry.cores.push(origin);
    }

    pub(super) fn on_resolved(
        &mut self,
        core: &Core,
        answers: &mut impl Answers,
        id: BatchId,
        outcome: Option<Outcome>,
    ) {
        self.outcomes.remember(id, outcome);
        let Inquiry { cores, peers, .. } = self.inquiries.open.remove(&id).unwrap_or_default();
        for origin in cores {
            self.mailbox.send(origin, Message::Inquired { id, outcome });
        }
        for peer in peers {
            Frame::of(outcome).send(core, answers, peer, id);
        }
    }

    pub(in crate::shard) fn on_outcome_frame(
        &mut self,
        core: &Core,
        answers: &mut impl Answers,
        peer: PeerCore,
        bytes: &[u8],
    ) {
        let reader = &mut Reader::new(bytes);
        let frame = reader.u8().ok().and_then(|kind| Frame::ALL.into_iter().find(|frame| *frame as u8 == kind));
        let Some((frame, id)) = frame.zip(BatchId::decode(reader)) else { return };
        match (frame, self.inquiries.open.get_mut(&id)) {
            (Frame::Inquiry, None) => Frame::of(self.outcomes.get(id)).send(core, answers, peer, id),
            (Frame::Inquiry, Some(inquiry)) if inquiry.peers.contains(&peer) => {
                Frame::Running.send(core, answers, peer, id)
            }
            (Frame::Inquiry, Some(inquiry)) => inquiry.peers.push(peer),
            (Frame::Running, Some(Inquiry { remote: Some((_, heard_us)), .. })) => *heard_us = core.now_us(),
            (Frame::Committed, Some(_)) => self.on_resolved(core, answers, id, outcome_of(Decision::Committed)),
            (Frame::Aborted, Some(_)) => self.on_resolved(core, answers, id, outcome_of(Decision::Aborted)),
            (Frame::Unknown, Some(Inquiry { remote: remote @ Some(_), .. })) => {
                *remote = None;
                self.records.request(core, id, RecordChange::Resolve);
            }
            _ => {}
        }
    }

    pub(super) fn tick_outcomes(&mut self, core: &Core, answers: &mut impl Answers) {
        for (id, inquiry) in &mut self.inquiries.open {
            let Some((asked_us, heard_us)) = &mut inquiry.remote else { continue };
            let is_silent = core.now_us() >= *heard_us + SILENCE_US + 2 * core.round_trip_us;
            match remote_coordinator(core, *id) {
                Some(peer) if !is_silent => {
                    if core.now_us() >= *asked_us + REPEAT_US {
                        *asked_us = core.now_us();
                        Frame::Inquiry.send(core, answers, peer, *id);
                    }
                }
                _ => {
                    inquiry.remote = None;
                    self.records.request(core, *id, RecordChange::Resolve);
                }
            }
        }
    }
}
