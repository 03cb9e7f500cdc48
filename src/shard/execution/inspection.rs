//! DYN.ADMIN KEY: reads this core's copy of a key and its hints.
//!
//! Invariant: it reads the engine alone, so looking causes no read repair.

use std::rc::Rc;

use annulus_cluster::base::ids::NodeId;
use annulus_engine::{Disk, Engine, ObjectFound, ReadError, ReadPlan, Record};
use annulus_net::resp::writer;
use annulus_object::ObjectView;

use super::Execution;
use super::jobs::ExecutionIo;
use super::owned_key::{OwnedKey, key_of};
use super::readings::Reading;
use super::request::{Reply, ReplyTo};
use crate::commands::survey::Report;
use crate::commands::survey::key::StoredObject;
use crate::shard::core::Core;
use crate::shard::jobs::JobResult;
use crate::shard::jobs::io::ErrorReply;

/// This core's copy of a key, or a hint for another node.
struct StoredCopy {
    hinted_for: Option<NodeId>,
    key: OwnedKey,
    found: Found,
}

/// The engine's object, which is empty if the key is absent, or else the place of its record on the disk.
type Found = Result<Vec<u8>, ReadPlan>;

fn find<D: Disk>(engine: &mut Engine<D>, key: &OwnedKey, record: Option<&Rc<Record>>) -> Found {
    let mut object = Vec::new();
    match engine.object_with(&key.borrow(), record, &mut object) {
        ObjectFound::OnDisk(plan) => Err(plan),
        _ => Ok(object),
    }
}

impl<D: Disk> Execution<D> {
    /// Reports on the key with this stored name, which may come from another node. The copies in memory are read at once,
    /// so that the client's next command does not change them first.
    pub(in crate::shard) fn inspect(&mut self, core: &Core, name: &[u8], to: ReplyTo, out: &mut Vec<u8>) -> Reply {
        let key = key_of(core, name);
        if core.map.core_of(key.partition) != core.number || name.len() > u16::MAX.into() {
            writer::error(out, "ERR this core does not have the key's partition");
            return Reply::Ready;
        }
        let engine = self.engine_mut();
        let mut keys = vec![(None, OwnedKey::of(&key))];
        engine.hinted_for(&key, |target| {
            keys.extend(engine.hint_key(&key, target).map(|hint| (Some(NodeId::new(target)), OwnedKey::of(&hint))));
        });
        let copy = |(hinted_for, key)| StoredCopy { hinted_for, found: find(engine, &key, None), key };
        let copies = keys.into_iter().rev().map(copy).collect();
        self.jobs.spawn_command("inspection", to, async move |io| report(io, copies).await);
        Reply::Later
    }
}

async fn report<D: Disk>(io: &ExecutionIo<D>, copies: Vec<StoredCopy>) -> JobResult {
    let mut objects = Vec::new();
    for StoredCopy { hinted_for, key, found } in copies {
        let object = load(io, &key, found).await?;
        if !object.is_empty() {
            objects.push(StoredObject::new(hinted_for, ObjectView::checked_before(&object), io.view().unix_ms));
        }
    }
    let mut reply = Vec::new();
    Report::Key(objects).write(&mut reply);
    Ok(reply)
}

/// Reads a key's record until the engine can give its object. A compaction may move the record meanwhile.
async fn load<D: Disk>(io: &ExecutionIo<D>, key: &OwnedKey, mut found: Found) -> Result<Vec<u8>, ErrorReply> {
    loop {
        let plan = match found {
            Ok(object) => return Ok(object),
            Err(plan) => plan,
        };
        let record = match io.load(plan, Reading::Inspection).await {
            None => return Err(ErrorReply::new("BUSY too many disk reads are in flight")),
            Some(Ok(record)) => Some(record),
            Some(Err(ReadError::Gone)) => None,
            Some(Err(error)) => return Err(format!("ERR reading the value failed: {error}").into()),
        };
        let key = key.clone();
        found = io.engine(move |engine| find(engine, &key, record.as_ref())).await;
    }
}
