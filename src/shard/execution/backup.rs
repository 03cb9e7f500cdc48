//! DYN.BACKUP VERSIONS and KEYS: the keys of this core's replica of a partition.
//!
//! Invariant: only a complete replica answers, and never with fewer keys than it has. A backup takes a missing key for a
//! deleted one.

use annulus_base::bytes::put_varint;
use annulus_cluster::placement::route::Routes;
use annulus_engine::{Disk, Engine};
use annulus_net::resp::writer;

use super::Execution;
use super::request::{Reply, ReplyTo, Request};
use crate::commands::backup::{self, Replica, wire};
use crate::commands::table::Command;
use crate::shard::core::Core;

/// The index entries that one VERSIONS looks at.
const STEP_KEYS: usize = 1024;

fn list_versions<D: Disk>(core: &Core, engine: &Engine<D>, partition: u16, from: u64, out: &mut Vec<u8>) {
    let mut reply = Vec::new();
    let mut keys = Vec::new();
    let put = |hash, siblings: &_| wire::put_versions(&mut keys, hash, siblings);
    let next = engine.scan_versions(partition, from, STEP_KEYS, core.now.unix_ms, put);
    put_varint(&mut reply, next.unwrap_or(0));
    reply.append(&mut keys);
    writer::bulk(out, &reply);
}

impl<D: Disk> Execution<D> {
    pub(super) fn list_replica(
        &mut self,
        core: &mut Core,
        request: &Request<'_>,
        to: ReplyTo,
        out: &mut Vec<u8>,
    ) -> Reply {
        let result = own_partition(core, request).and_then(|partition| match request.command() {
            Command::DynBackupKeys => {
                let entries = self.engine_mut().entries_of(partition, &backup::hashes(request.args)?);
                Ok(self.start_naming(core, request, entries, to, out))
            }
            _ => {
                list_versions(core, self.engine(), partition, backup::cursor(request.args)?, out);
                Ok(Reply::Ready)
            }
        });
        result.unwrap_or_else(|text| {
            writer::error(out, &text);
            Reply::Ready
        })
    }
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
