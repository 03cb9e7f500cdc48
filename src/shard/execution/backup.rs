//! DYN.BACKUP VERSIONS and KEYS: the keys of this core's replica of a partition.
//!
//! Invariant: only a complete replica answers, and never with fewer keys than it has. A backup takes a missing key for a
//! deleted one.

use annulus_base::bytes::put_varint;
use annulus_cluster::placement::route::Routes;
use annulus_engine::{Disk, Engine, ScanEntry};
use annulus_net::resp::writer;

use super::request::Request;
use crate::commands::backup::{self, Replica, wire};
use crate::shard::core::Core;

/// The index entries that one VERSIONS looks at.
const STEP_KEYS: usize = 1024;

/// The entries of the keys that KEYS asks for. The error is the reply.
pub(super) fn named_entries<D: Disk>(
    core: &Core,
    engine: &mut Engine<D>,
    request: &Request<'_>,
) -> Result<Vec<ScanEntry>, String> {
    Ok(engine.entries_of(own_partition(core, request)?, &backup::hashes(request.args)?))
}

/// Appends the reply to VERSIONS. The error is the reply.
pub(super) fn list_versions<D: Disk>(
    core: &Core,
    engine: &Engine<D>,
    request: &Request<'_>,
    out: &mut Vec<u8>,
) -> Result<(), String> {
    let partition = own_partition(core, request)?;
    let from = backup::cursor(request.args)?;
    let mut reply = Vec::new();
    let mut keys = Vec::new();
    let put = |hash, siblings: &_| wire::put_versions(&mut keys, hash, siblings);
    let next = engine.scan_versions(partition, from, STEP_KEYS, core.now.unix_ms, put);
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
