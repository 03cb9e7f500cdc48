//! Durability: no acknowledged write is lost. As long as disks survive, some node has the write or a successor on
//! stable storage, and eventually every replica does.

use annulus_object::Object;

use super::{Promise, Violation};
use crate::model::{KeyIndex, Model, WriteIndex};

fn lost(model: &Model, key: KeyIndex, write: WriteIndex, how: &str) -> Violation {
    let text = format!("{} was acknowledged, and {how}", model.name(key, write));
    Violation::new(Promise::Kept, Some(key), text)
}

/// Whether a write may legitimately be absent from every node.
pub fn may_be_gone(model: &Model, key: KeyIndex, write: WriteIndex) -> bool {
    model.is_over(key, write) || model.is_forgotten(key, write)
}

/// Checks that each acknowledged write among `writes` is still on some disk. Returns the number checked.
pub fn check_copies(model: &Model, key: KeyIndex, writes: impl Iterator<Item = WriteIndex>) -> Result<u64, Violation> {
    let mut compared = 0;
    for index in writes {
        let write = model.key(key).write(index);
        if write.acknowledged.is_some() {
            compared += 1;
            if write.copies.any() == 0 && !may_be_gone(model, key, index) {
                return Err(lost(model, key, index, "no node has it on stable storage any more"));
            }
        }
    }
    Ok(compared)
}

/// An acknowledged write that a node has deleted, and that now appears to be on fewer nodes than its write quorum.
#[derive(Debug, Clone, Copy)]
pub struct Doubt {
    /// Its key.
    pub key: KeyIndex,
    write: WriteIndex,
    /// The nodes that have it, and (`wiped`) those that had it on a lost disk, one bit each.
    kept: u64,
    wiped: u64,
    wanted: u32,
}

/// A node drops a partition after handoff: each acknowledged write must remain on W nodes. Returns the number of writes
/// checked, and those for which this is in doubt.
pub fn give_up(model: &mut Model, node: usize, partition: u16) -> (u64, Vec<Doubt>) {
    let (mut compared, mut doubts) = (0, Vec::new());
    for key in model.keys_of(partition) {
        for index in 0..model.key(key).count() {
            let write = model.write_mut(key, index);
            if write.copies.owned >> node & 1 == 0 {
                continue;
            }
            write.copies.owned &= !(1 << node);
            write.copies.given_up |= 1 << node;
            let (copies, acknowledged) = (write.copies, write.acknowledged);
            let Some(acknowledged) = acknowledged else { continue };
            compared += 1;
            let (kept, wiped) = (copies.any(), copies.wiped);
            let doubt = Doubt { key, write: index, kept, wiped, wanted: u32::from(acknowledged.quorum.w) };
            if !doubt.is_enough(kept) {
                doubts.push(doubt);
            }
        }
    }
    (compared, doubts)
}

/// Resolves a doubt by also counting nodes that hold a successor of the write, as in [`check_owner`]. `objects` are the
/// other nodes' objects for the key.
pub fn check_doubt(model: &Model, doubt: Doubt, node: usize, objects: &[(usize, Object)]) -> Result<(), Violation> {
    let has_replaced = |(_, object): &&(usize, Object)| model.replaced_by(doubt.key, object).has(doubt.write);
    let replaced = objects.iter().filter(has_replaced).fold(0, |bits, (other, _)| bits | 1 << other);
    let left = doubt.kept | replaced;
    if doubt.is_enough(left) || may_be_gone(model, doubt.key, doubt.write) {
        return Ok(());
    }
    let how = format!("n{node} has deleted its copy, and {} are left", left.count_ones());
    Err(lost(model, doubt.key, doubt.write, &how))
}

impl Doubt {
    fn is_enough(&self, kept: u64) -> bool {
        kept != 0 && (kept | self.wiped).count_ones() >= self.wanted
    }
}

/// Final check against resurrection: a replica holds no value that an acknowledged write superseded, even if that write
/// has since been purged. Returns the number of values checked.
pub fn check_back(model: &Model, key: KeyIndex, node: usize, object: &Object) -> Result<u64, Violation> {
    let known = model.key(key);
    let live: Vec<WriteIndex> = known.known(object.siblings().iter().map(|sibling| sibling.dot)).collect();
    for &old in live.iter().filter(|old| !model.is_over(key, **old)) {
        let has_seen =
            |(_, write): &(WriteIndex, &crate::model::Write)| write.acknowledged.is_some() && write.seen.must.has(old);
        if let Some((new, _)) = known.all().find(has_seen) {
            let (old, new) = (model.name(key, old), model.name(key, new));
            let text = format!("{old} is back at n{node}: {new}, which had replaced it, was acknowledged");
            return Err(Violation::new(Promise::Kept, Some(key), text));
        }
    }
    Ok(live.len() as u64)
}

/// Final check: a replica has every acknowledged write of a key, or a successor. Returns the number checked.
///
/// The successor's context need not cover the write: a connection's last write counts as seen by its dot alone, and a
/// node that has lost its disk knows only that dot. The model knows the transitive predecessors.
pub fn check_owner(model: &Model, key: KeyIndex, node: usize, object: &Object) -> Result<u64, Violation> {
    let mut compared = 0;
    let seen = model.replaced_by(key, object);
    for (index, write) in model.key(key).all().filter(|(_, write)| write.acknowledged.is_some()) {
        compared += 1;
        if !object.context().covers(write.dot) && !seen.has(index) && !may_be_gone(model, key, index) {
            let live = model.key(key).known(object.siblings().iter().map(|sibling| sibling.dot));
            let held = model.names(key, live);
            return Err(lost(model, key, index, &format!("in the end n{node} has never seen it; it holds {held}")));
        }
    }
    Ok(compared)
}
