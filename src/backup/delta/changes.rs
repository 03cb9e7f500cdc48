//! Lists the keys that were written since the last run, and checks the conditions of a delta.

use std::collections::BTreeSet;

use annulus_cluster::base::ids::NodeId;
use annulus_object::Clock;

use crate::backup::BackupError;
use crate::backup::cluster::Client;
use crate::backup::cut::Cut;
use crate::backup::layer::EntryId;
use crate::backup::partition::{LISTED_BYTES, Source};
use crate::backup::run::ReadCut;
use crate::bugs;
use crate::client::{Pipeline, Reply};
use crate::commands::backup::NO_CUT;
use crate::commands::backup::wire::{Input, ReplicaAtCut};

/// One pipeline has so many steps. Most partitions need one short step from each replica.
const PIPELINE_STEPS: usize = 32;

pub(super) struct Changes {
    /// By partition.
    pub(super) written: Vec<BTreeSet<EntryId>>,
    /// All keys, as the first replica of each partition has counted them.
    pub(super) keys: u64,
}

/// A request for the next part of a replica's list.
#[derive(Clone, Copy)]
struct Step {
    node: NodeId,
    partition: u16,
    cursor: u64,
}

/// The reply to a step.
struct Listed {
    replica: ReplicaAtCut,
    keys: u64,
    /// The next cursor; 0 at the end.
    next: u64,
    hashes: Vec<u128>,
}

/// Fails unless each replica that the last run has read has a view of this cut, and a complete list since that run's.
pub(super) fn list(cluster: &mut dyn Client, cut: &Cut, last: &ReadCut) -> Result<Changes, BackupError> {
    let mut steps = Vec::new();
    for (partition, source) in (0..).zip(&last.sources) {
        let asked = if bugs::DELTA_LISTS_ONE_REPLICA.is_on() { &source.replicas[..1] } else { &source.replicas };
        if let Some(node) = source.replicas.iter().find(|node| !cut.replicas(partition).contains(node)) {
            return Err(BackupError::Refused(format!("node {node} has no view of partition {partition}")));
        }
        steps.extend(asked.iter().map(|node| Step { node: *node, partition, cursor: 0 }));
    }
    let mut changes = Changes { written: vec![BTreeSet::new(); last.sources.len()], keys: 0 };
    let mut replicas = vec![Vec::new(); last.sources.len()];
    while !steps.is_empty() {
        cut.maybe_renew(cluster);
        let sent = steps.split_off(steps.len().saturating_sub(PIPELINE_STEPS));
        for (step, reply) in sent.iter().zip(cluster.ask(&commands(&sent, cut, last))?) {
            let listed = parse(*step, reply)?;
            let partition = usize::from(step.partition);
            cluster.pace(listed.hashes.len() * LISTED_BYTES);
            changes.written[partition].extend(listed.hashes.into_iter().map(EntryId::of_key));
            if listed.next != 0 {
                steps.push(Step { cursor: listed.next, ..*step });
                continue;
            }
            replicas[partition].push(listed.replica);
            if step.node == last.sources[partition].replicas[0] {
                changes.keys += listed.keys;
            }
        }
    }
    for (source, replicas) in last.sources.iter().zip(&replicas) {
        check(source, replicas, cut, last).map_err(|why| BackupError::Refused(why.to_owned()))?;
    }
    Ok(changes)
}

fn commands(steps: &[Step], cut: &Cut, last: &ReadCut) -> Pipeline {
    let mut pipeline = Pipeline::default();
    for Step { node, partition, cursor } in steps {
        let numbers = [node.raw(), (*partition).into(), *cursor, cut.id().number(), last.id.number()];
        let [node, partition, cursor, cut, since] = numbers.map(|number| number.to_string().into_bytes());
        pipeline.push(&[b"DYN.BACKUP", b"VERSIONS", &node, &partition, &cursor, &cut, &since]);
    }
    pipeline
}

fn parse(step: Step, reply: Reply) -> Result<Listed, BackupError> {
    if let Reply::Error(why) = &reply {
        let why = why.strip_prefix(NO_CUT).unwrap_or(why).trim_start();
        return Err(BackupError::Refused(format!("on node {}, {why}", step.node)));
    }
    let listed = reply.into_bytes().and_then(|reply| {
        let mut input = Input::new(&reply);
        Some(Listed {
            replica: ReplicaAtCut::take(&mut input)?,
            keys: input.number()?,
            next: input.number().filter(|next| *next == 0 || *next > step.cursor)?,
            hashes: input.all(Input::hash)?,
        })
    });
    listed.ok_or_else(BackupError::unexpected_reply)
}

/// Checks that a partition's replicas are still a majority (rule BK4), and that no key has gone without a write.
fn check(source: &Source, replicas: &[ReplicaAtCut], cut: &Cut, last: &ReadCut) -> Result<(), &'static str> {
    let is_majority = source.replicas.len() > replicas[0].replicas / 2;
    if !is_majority || replicas.iter().any(|replica| replica.routes != replicas[0].routes) {
        return Err("a partition moves");
    }
    if cut.flushed_to() != last.flushed_to || replicas.iter().any(|replica| replica.flushed_to != last.flushed_to) {
        return Err("a FLUSHALL has run");
    }
    if replicas.iter().map(|replica| replica.evicted_to).fold(Clock::ZERO, Clock::max) != source.evicted_to {
        return Err("keys were evicted");
    }
    Ok(())
}
