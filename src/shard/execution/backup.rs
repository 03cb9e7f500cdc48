//! DYN.BACKUP VERSIONS and KEYS: the keys of this core's replica of a partition, now or at a cut. This module also answers
//! the questions of a cut's leader.
//!
//! Invariant: only a complete replica answers, and never with fewer keys than it has. A backup takes a missing key for a
//! deleted one.

use std::rc::Rc;

use annulus_base::bytes::{put_bytes, put_varint};
use annulus_cluster::placement::route::Routes;
use annulus_engine::{CutId, Disk, Engine, KeyAtCut, ScanEntry, ViewLost};
use annulus_net::resp::writer;
use annulus_object::value::transaction::CommitRecord;
use annulus_object::value::tree::InternalName;

use super::Fetched;
use super::jobs::{ExecutionIo, ExecutionJobs};
use super::readings::Reading;
use super::request::{ReplyTo, Request};
use super::snapshot::hint_barrier::has_hints_for;
use crate::bugs;
use crate::commands::backup::wire::{self, ReplicaAtCut, Wanted};
use crate::commands::backup::{self, Listing, NO_CUT, Replica};
use crate::commands::survey::Report;
use crate::shard::core::Core;
use crate::shard::jobs::{JobResult, Receiver};

/// The index entries that one VERSIONS looks at.
const STEP_KEYS: usize = 1024;
/// KEYS returns no further record of a cut beyond this size.
const STEP_BYTES: usize = 256 << 10;
/// It returns at most so much of an object, which can be larger than a reply to another node.
const SLICE_BYTES: usize = 4 << 20;

fn no_cut(why: ViewLost) -> String {
    format!("{NO_CUT} {why}")
}

/// The entries of the keys that KEYS asks for. The error is the reply.
pub(super) fn named_entries<D: Disk>(
    core: &Core,
    engine: &mut Engine<D>,
    request: &Request<'_>,
) -> Result<Vec<ScanEntry>, String> {
    Ok(engine.entries_of(own_partition(core, request)?, &backup::hashes(request.args)?))
}

/// Begins the job that answers KEYS with a cut. The error is the reply.
pub(super) fn begin_reading_cut<D: Disk>(
    core: &Core,
    engine: &Engine<D>,
    jobs: &mut ExecutionJobs<D>,
    request: &Request<'_>,
    to: ReplyTo,
) -> Result<(), String> {
    let partition = own_partition(core, request)?;
    let cut = backup::cut(request.args)?;
    let hash_of = |wanted| match wanted {
        Wanted::Key(hash) => hash,
        Wanted::Page(tree, number) => engine.key(&InternalName::Page(tree, number).encode(), partition).hash,
        Wanted::CommitRecord => engine.key(&CommitRecord::name(partition), partition).hash,
    };
    let (offset, wanted) = backup::wanted(request.args)?;
    let hashes = wanted.into_iter().map(hash_of).collect();
    jobs.spawn_command("backup", to, async move |io| read_cut(io, cut, partition, hashes, offset).await);
    Ok(())
}

/// Checks that this core's view of a partition may be read, and describes it. The error is the reply.
fn replica_at<D: Disk>(core: &Core, engine: &Engine<D>, cut: CutId, partition: u16) -> Result<ReplicaAtCut, String> {
    if !core.node.backups.cuts.is_confirmed(cut) && !bugs::UNCONFIRMED_VIEW_IS_READ.is_on() {
        return Err(no_cut(ViewLost::Unknown));
    }
    let view = core.view_at(cut);
    let is_standalone = core.cluster.is_standalone();
    if !is_standalone && !view.routes.is_complete_replica(partition, view.own) {
        return Err(format!("{NO_CUT} it was no complete replica at the cut"));
    }
    Ok(ReplicaAtCut {
        routes: view.routes.standing(partition).mark,
        replicas: if is_standalone { 1 } else { view.routes.owners(partition).len() },
        flushed_to: view.dead,
        evicted_to: engine.eviction_horizon_of_views(partition),
    })
}

/// The first object is returned from an offset on.
async fn read_cut<D: Disk>(
    io: &ExecutionIo<D>,
    cut: CutId,
    partition: u16,
    hashes: Vec<u128>,
    mut offset: usize,
) -> JobResult {
    let channels = io.clone();
    // A place on the disk is valid only in the step that has found it.
    let started = io.with(move |execution, core| {
        let replica = replica_at(core, execution.engine(), cut, partition)?;
        let mut keys: Vec<Option<(KeyAtCut, Receiver<Fetched>)>> = Vec::new();
        for key in execution.engine_mut().keys_at(cut, partition, &hashes, STEP_BYTES).map_err(no_cut)? {
            let Some(key) = key else {
                keys.push(None);
                continue;
            };
            let (sender, record) = channels.channel();
            match key.record() {
                ScanEntry::InMemory(record) => sender.send(Ok(Rc::clone(record))),
                ScanEntry::OnDisk(plan) => {
                    if !execution.readings.start(execution.store.engine_mut(), plan, Reading::Job(sender)) {
                        break;
                    }
                }
            }
            keys.push(Some((key, record)));
        }
        Ok::<_, String>((replica, keys))
    });
    let (replica, keys) = started.await?;
    if keys.is_empty() {
        return Err("BUSY too many disk reads are in flight".into());
    }
    let mut content = Vec::new();
    replica.put(&mut content);
    let mut object = Vec::new();
    for key in keys {
        object.clear();
        if let Some((key, record)) = key {
            let record = record.await.map_err(|error| {
                let node = io.view().cluster.view.own;
                format!("ERR node {node} cannot read a record: {error}; `annulus admin scrub now` and `scrub places` find it")
            })?;
            key.encode_object(&record, &mut object);
            put_bytes(&mut content, record.key());
            content.push(io.view().cluster.view.routes.keyspaces().policy(record.key()).is_lww().into());
        } else {
            put_bytes(&mut content, &[]);
            content.push(0);
        }
        let rest = object.get(std::mem::take(&mut offset)..).ok_or("ERR the offset is beyond the object")?;
        let slice = &rest[..rest.len().min(SLICE_BYTES)];
        put_varint(&mut content, object.len() as u64);
        put_varint(&mut content, if slice.len() < object.len() { crc32fast::hash(&object) } else { 0 });
        put_bytes(&mut content, slice);
        if slice.len() < rest.len() {
            break;
        }
    }
    let mut reply = Vec::new();
    writer::bulk(&mut reply, &content);
    Ok(reply)
}

/// Appends the reply to VERSIONS. The error is the reply.
pub(super) fn list_versions<D: Disk>(
    core: &Core,
    engine: &mut Engine<D>,
    request: &Request<'_>,
    out: &mut Vec<u8>,
) -> Result<(), String> {
    let partition = own_partition(core, request)?;
    let from = backup::cursor(request.args)?;
    let mut reply = Vec::new();
    let mut keys = Vec::new();
    let put = |hash, siblings: &_| wire::put_versions(&mut keys, hash, siblings);
    let next = match backup::listing(request.args)? {
        Listing::ChangesAt { cut, since } => {
            replica_at(core, engine, cut, partition)?.put(&mut reply);
            put_varint(&mut reply, engine.keys_in(partition));
            let put = |hash| wire::put_hash(&mut keys, hash);
            engine.scan_changes(since, partition, from, STEP_KEYS, put).map_err(no_cut)?
        }
        Listing::At(cut) => {
            replica_at(core, engine, cut, partition)?;
            engine.scan_versions_at(cut, partition, from, STEP_KEYS, put).map_err(no_cut)?
        }
        Listing::Now => engine.scan_versions(partition, from, STEP_KEYS, core.now.unix_ms, put),
    };
    put_varint(&mut reply, next.unwrap_or(0));
    reply.append(&mut keys);
    writer::bulk(out, &reply);
    Ok(())
}

/// The partition that a request names. The error is the reply.
fn own_partition(core: &Core, request: &Request<'_>) -> Result<u16, String> {
    let Replica { node, partition } = Replica::parse(request.args, core.map.partitions())?;
    let view = &core.cluster.view;
    let is_here = node == view.own && core.map.core_of(partition) == core.number;
    if is_here && (core.cluster.is_standalone() || view.routes.is_complete_replica(partition, node)) {
        Ok(partition)
    } else {
        Err(format!("NOQUORUM node {node} is no complete replica of partition {partition}: send it again"))
    }
}

/// The members to which this core may yet hand off a hint.
pub(in crate::shard) fn report_hints<D: Disk>(core: &Core, engine: &Engine<D>) -> Report {
    let members = core.cluster.view.members.iter().map(|member| member.node);
    Report::Hints(members.filter(|node| has_hints_for(core, engine, *node)).map(|node| node.raw()).collect())
}

pub(in crate::shard) fn confirm_cut(core: &Core, cut: u64) -> Report {
    Report::Cut(CutId::new(cut).is_some_and(|cut| core.node.backups.cuts.confirm(cut, core.now_us())))
}

pub(in crate::shard) fn renew_cut(core: &Core, cut: u64, released: u32) -> Report {
    let Some(cut) = CutId::new(cut) else { return Report::Cut(false) };
    core.node.backups.cuts.renew(cut, released, core.now_us());
    Report::Cut(core.node.backups.cuts.is_confirmed(cut))
}

pub(in crate::shard) fn end_cut(core: &Core, cut: u64, changes_s: u32) -> Report {
    if let Some(cut) = CutId::new(cut) {
        if changes_s > 0 {
            core.node.backups.cuts.keep_changes(cut, core.now_us() + u64::from(changes_s) * 1_000_000);
        }
        core.node.backups.cuts.end(cut);
    }
    Report::Cut(false)
}
