//! DYN.ADMIN KEY: reads this core's copy of a key and its hints.
//!
//! Invariant: it reads the engine alone, so looking causes no read repair.

use annulus_cluster::base::ids::NodeId;
use annulus_engine::{Disk, ObjectFound, ReadError};
use annulus_net::resp::writer;
use annulus_object::{Database, ObjectView};

use super::request::{Reply, ReplyTo};
use super::{Execution, Fetched, Reading};
use crate::commands::survey::Report;
use crate::commands::survey::key::StoredObject;
use crate::node::slot;
use crate::shard::core::Core;

pub(in crate::shard) struct Inspection {
    pub(super) to: ReplyTo,
    name: Vec<u8>,
    partition: u16,
    /// The targets of the hints that are still to be read, and `None` for this node's own copy.
    unread: Vec<Option<u64>>,
    objects: Vec<StoredObject>,
}

fn fail(out: &mut Vec<u8>, text: &str) -> Reply {
    writer::error(out, text);
    Reply::Ready
}

impl<D: Disk> Execution<D> {
    /// Reports on the key with this stored name, which may come from another node.
    pub(in crate::shard) fn inspect(&mut self, core: &Core, name: &[u8], to: ReplyTo, out: &mut Vec<u8>) -> Reply {
        let partition = slot::partition(slot::of_key(Database::split(name).1), core.map.partitions());
        if core.map.core_of(partition) != core.number || name.len() > u16::MAX.into() {
            return fail(out, "ERR this core does not have the key's partition");
        }
        let mut unread = vec![None];
        self.engine().hinted_for(&self.key(name, partition), |target| unread.push(Some(target)));
        let inspection = Inspection { to, name: name.to_vec(), partition, unread, objects: Vec::new() };
        self.continue_inspection(core, inspection, None, out)
    }

    /// Reads objects until one is on disk. `fetched` is the record that the last call had to wait for.
    pub(super) fn continue_inspection(
        &mut self,
        core: &Core,
        mut inspection: Inspection,
        fetched: Option<&Fetched>,
        out: &mut Vec<u8>,
    ) -> Reply {
        let mut record = match fetched {
            None | Some(Err(ReadError::Gone)) => None,
            Some(Err(error)) => return fail(out, &format!("ERR reading the value failed: {error}")),
            Some(Ok(record)) => Some(record),
        };
        while let Some(&target) = inspection.unread.last() {
            let own = self.key(&inspection.name, inspection.partition);
            let record = record.take();
            let mut bytes = Vec::new();
            let key = target.map_or(Some(own), |target| self.engine().hint_key(&own, target));
            if let Some(ObjectFound::OnDisk(plan)) =
                key.map(|key| self.engine_mut().object_with(&key, record, &mut bytes))
            {
                if self.start_read(&plan, Reading::Inspection(inspection)) {
                    return Reply::Later;
                }
                return fail(out, "BUSY too many disk reads are in flight");
            }
            if !bytes.is_empty() {
                let object = ObjectView::checked_before(&bytes);
                inspection.objects.push(StoredObject::new(target.map(NodeId::new), object, core.now.unix_ms));
            }
            inspection.unread.pop();
        }
        Report::Key(inspection.objects).write(out);
        Reply::Ready
    }
}
