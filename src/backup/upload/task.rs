//! The task with which a run's leader has a member upload a partition, and its result.
//!
//! ```text
//! task       bytes (`Order` in JSON) │ bytes (as the reply to CUT, with one partition) │ decisions*
//! decisions  number (partition) │ number (`lost`) │ bytes (batch*)
//! result     `Uploaded` in JSON
//! ```

use std::collections::{BTreeMap, BTreeSet};

use annulus_base::bytes::{Reader, put_bytes, put_varint};
use annulus_cluster::base::ids::NodeId;
use annulus_object::Clock;
use annulus_object::value::transaction::BatchId;
use serde::{Deserialize, Serialize};

use crate::backup::cut::Decisions;
use crate::backup::layer::EntryId;
use crate::backup::manifest::{PartitionBackup, RunId};
use crate::backup::partition::Source;
use crate::commands::backup::wire::{Input, TakenCut};

/// The layer that a member is to write.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::backup) struct Order {
    pub(in crate::backup) run: RunId,
    pub(in crate::backup) partition: u16,
    /// The layer's name, which no other attempt has.
    pub(in crate::backup) layer: RunId,
    /// The partition's state on which the run builds.
    pub(in crate::backup) last: PartitionBackup,
    pub(in crate::backup) is_full: bool,
    /// So many members share `backup-rate`.
    pub(in crate::backup) uploaders: usize,
}

pub(super) struct Task {
    pub(super) order: Order,
    pub(super) cut: TakenCut,
    pub(super) decisions: BTreeMap<u16, Decisions>,
}

pub(super) fn encode_decisions(all: &BTreeMap<u16, Decisions>) -> Vec<u8> {
    let mut out = Vec::new();
    for (partition, decisions) in all {
        let mut batches = Vec::new();
        decisions.committed.iter().for_each(|batch| batch.encode(&mut batches));
        put_varint(&mut out, *partition);
        put_varint(&mut out, decisions.lost.raw());
        put_bytes(&mut out, &batches);
    }
    out
}

fn take_decisions(input: &mut Input<'_>) -> Option<(u16, Decisions)> {
    let partition = input.number()?;
    let lost = Clock::from_raw(input.number()?)?;
    let mut batches = Reader::new(input.bytes()?);
    let mut committed = BTreeSet::new();
    while !batches.rest().is_empty() {
        committed.insert(BatchId::decode(&mut batches)?);
    }
    Some((partition, Decisions { lost, committed }))
}

impl Task {
    /// The decisions are the same for all tasks of a cut, so they come encoded.
    pub(super) fn encode(order: &Order, cut: &TakenCut, decisions: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        put_bytes(&mut out, &serde_json::to_vec(order).expect("it has no map"));
        put_bytes(&mut out, &cut.encode());
        out.extend_from_slice(decisions);
        out
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut input = Input::new(bytes);
        Some(Self {
            order: serde_json::from_slice(input.bytes()?).ok()?,
            cut: TakenCut::decode(input.bytes()?)?,
            decisions: input.all(take_decisions)?.into_iter().collect(),
        })
    }
}

#[derive(Serialize, Deserialize)]
struct Uploaded {
    backup: PartitionBackup,
    replicas: Vec<u64>,
    evicted_to: u64,
    intents: Vec<u128>,
}

pub(super) fn encode_result(backup: PartitionBackup, source: &Source) -> String {
    let uploaded = Uploaded {
        backup,
        replicas: source.replicas.iter().map(|node| node.raw()).collect(),
        evicted_to: source.evicted_to.raw(),
        intents: source.intents.iter().map(|id| id.hash()).collect(),
    };
    serde_json::to_string(&uploaded).expect("it has no map")
}

pub(super) fn decode_result(text: &str) -> Option<(PartitionBackup, Source)> {
    let Uploaded { backup, replicas, evicted_to, intents } = serde_json::from_str(text).ok()?;
    let source = Source {
        replicas: replicas.into_iter().map(NodeId::checked).collect::<Option<_>>()?,
        evicted_to: Clock::from_raw(evicted_to)?,
        intents: intents.into_iter().map(EntryId::of_key).collect(),
    };
    (!source.replicas.is_empty()).then_some((backup, source))
}
