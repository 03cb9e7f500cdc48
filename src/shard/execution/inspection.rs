//! DYN.ADMIN KEY: reads this core's copy of a key and its hints.
//!
//! Invariant: it reads the engine alone, so looking causes no read repair.

use annulus_cluster::base::ids::NodeId;
use annulus_engine::{Disk, ObjectFound, ReadError};
use annulus_object::ObjectView;

use super::Execution;
use super::jobs::ExecutionIo;
use super::owned_key::{OwnedKey, owned_key};
use super::readings::Reading;
use super::request::{Reply, ReplyTo};
use crate::commands::survey::Report;
use crate::commands::survey::key::StoredObject;
use crate::shard::core::Core;
use crate::shard::jobs::JobResult;
use crate::shard::jobs::io::ErrorReply;

impl<D: Disk> Execution<D> {
    /// Reports on the key with this stored name, which may come from another node.
    pub(in crate::shard) fn inspect(&mut self, core: &Core, name: &[u8], to: ReplyTo) -> Reply {
        let key = owned_key(core, name);
        self.jobs.spawn_command("inspection", to, async move |io| inspect(io, key).await);
        Reply::Later
    }
}

async fn inspect<D: Disk>(io: &ExecutionIo<D>, key: OwnedKey) -> JobResult {
    let view = io.view();
    if view.map.core_of(key.partition) != view.number || key.name.len() > u16::MAX.into() {
        return Err(ErrorReply::new("ERR this core does not have the key's partition"));
    }
    let copies = io.engine(move |engine| {
        let mut copies = vec![(None, key.clone())];
        engine.hinted_for(&key.borrow(), |target| {
            let hint = engine.hint_key(&key.borrow(), target);
            copies.extend(hint.map(|hint| (Some(NodeId::new(target)), OwnedKey::of(&hint))));
        });
        copies
    });
    let mut objects = Vec::new();
    for (hinted_for, key) in copies.await.into_iter().rev() {
        let object = read_object(io, &key).await?;
        if !object.is_empty() {
            objects.push(StoredObject::new(hinted_for, ObjectView::checked_before(&object), io.view().unix_ms));
        }
    }
    let mut reply = Vec::new();
    Report::Key(objects).write(&mut reply);
    Ok(reply)
}

/// The engine's object of a key. It is empty if the key is absent.
async fn read_object<D: Disk>(io: &ExecutionIo<D>, key: &OwnedKey) -> Result<Vec<u8>, ErrorReply> {
    let mut record = None;
    loop {
        let key = key.clone();
        let found = io.engine(move |engine| {
            let mut object = Vec::new();
            match engine.object_with(&key.borrow(), record.as_ref(), &mut object) {
                ObjectFound::OnDisk(plan) => Err(plan),
                _ => Ok(object),
            }
        });
        let plan = match found.await {
            Ok(object) => return Ok(object),
            Err(plan) => plan,
        };
        record = match io.load(plan, Reading::Inspection).await {
            None => return Err(ErrorReply::new("BUSY too many disk reads are in flight")),
            Some(Ok(record)) => Some(record),
            Some(Err(ReadError::Gone)) => None,
            Some(Err(error)) => return Err(format!("ERR reading the value failed: {error}").into()),
        };
    }
}
