//! No acknowledged write is lost: as long as disks survive, some node has it, or something that replaces it, on stable
//! storage; and in the end every owner has.

use annulus_object::Object;

use super::{Promise, Violation};
use crate::model::{KeyIndex, Model, WriteIndex};

fn lost(model: &Model, key: KeyIndex, write: WriteIndex, how: &str) -> Violation {
    let text = format!("{} was acknowledged, and {how}", model.name(key, write));
    Violation::new(Promise::Kept, Some(key), text)
}

/// Whether nobody need have a write any more.
pub fn may_be_gone(model: &Model, key: KeyIndex, write: WriteIndex) -> bool {
    model.is_over(key, write) || model.is_forgotten(key, write)
}

/// Each of these writes, if it was acknowledged, is still on some disk. Gives how many were looked at.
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

/// An acknowledged write of which a node has deleted its copy, while fewer others seem to have it than its client had asked for.
#[derive(Debug, Clone, Copy)]
pub struct Doubt {
    /// Its key.
    pub key: KeyIndex,
    write: WriteIndex,
    /// Who has it, and who had it on a disk that was lost, one bit each.
    kept: u64,
    wiped: u64,
    wanted: u32,
}

/// A node deletes all that it has of a partition, because others keep it: each acknowledged write is left on as many nodes as its client
/// had asked for. Gives how many were looked at, and those of which that is in doubt.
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

/// What replaced such a write is there as well, as in [`check_owner`]. `objects`: what the other nodes have of the key.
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

/// In the end an owner shows no value that an acknowledged write had replaced, whether that is still there or not. Gives how many
/// values were looked at.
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

/// In the end an owner has every acknowledged write of a key, or what replaced it. Gives how many were compared.
///
/// What replaced it need not say so: a connection's own last write counts as seen by its dot alone, and a node that has lost
/// its disk knows no more of it. What that one had replaced in its turn, the model knows.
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
