//! DYN.BACKUP VERSIONS and KEYS: the keys of this core's replica of a partition, now or at a cut.
//!
//! Invariant: only a complete replica answers, and never with fewer keys than it has. A backup takes a missing key for a
//! deleted one.

use annulus_base::bytes::{put_bytes, put_varint};
use annulus_cluster::placement::route::Routes;
use annulus_engine::{CutId, Disk, Engine, ScanEntry, ViewLost};
use annulus_net::resp::writer;
use annulus_object::value::tree::InternalName;

use super::Fetched;
use super::jobs::{ExecutionIo, ExecutionJobs};
use super::readings::Reading;
use super::request::{ReplyTo, Request};
use crate::commands::backup::wire::{self, Wanted};
use crate::commands::backup::{self, NO_CUT, Replica};
use crate::shard::core::Core;
use crate::shard::jobs::{JobResult, Receiver};

/// The index entries that one VERSIONS looks at.
const STEP_KEYS: usize = 1024;
/// KEYS returns no further record of a cut beyond this size.
const STEP_BYTES: usize = 256 << 10;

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
    let cut = backup::cut(request.args)?.expect("the request names a cut");
    let hash_of = |wanted| match wanted {
        Wanted::Key(hash) => hash,
        Wanted::Page(tree, number) => engine.key(&InternalName::Page(tree, number).encode(), partition).hash,
    };
    let hashes = backup::wanted(request.args)?.into_iter().map(hash_of).collect();
    jobs.spawn_command("backup", to, async move |io| read_cut(io, cut, partition, hashes).await);
    Ok(())
}

async fn read_cut<D: Disk>(io: &ExecutionIo<D>, cut: CutId, partition: u16, hashes: Vec<u128>) -> JobResult {
    let channels = io.clone();
    // A place on the disk is valid only in the step that has found it.
    let started = io.with(move |execution, _| {
        let mut records: Vec<Option<Receiver<Fetched>>> = Vec::new();
        for entry in execution.engine_mut().records_at(cut, partition, &hashes, STEP_BYTES)? {
            let Some(entry) = entry else {
                records.push(None);
                continue;
            };
            let (sender, record) = channels.channel();
            match entry {
                ScanEntry::InMemory(record) => sender.send(Ok(record)),
                ScanEntry::OnDisk(plan) => {
                    if !execution.readings.start(execution.store.engine_mut(), &plan, Reading::Job(sender)) {
                        break;
                    }
                }
            }
            records.push(Some(record));
        }
        Ok(records)
    });
    let records = started.await.map_err(no_cut)?;
    if records.is_empty() {
        return Err("BUSY too many disk reads are in flight".to_owned().into());
    }
    let mut content = Vec::new();
    for record in records {
        let record = match record {
            Some(record) => Some(record.await.map_err(|error| format!("ERR reading the value failed: {error}"))?),
            None => None,
        };
        put_bytes(&mut content, record.as_ref().map_or(&[], |record| record.view().bytes()));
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
    let next = match backup::cut(request.args)? {
        Some(cut) => engine.scan_versions_at(cut, partition, from, STEP_KEYS, put).map_err(no_cut)?,
        None => engine.scan_versions(partition, from, STEP_KEYS, core.now.unix_ms, put),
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
