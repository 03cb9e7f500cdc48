//! I2, hinted handoff: a node drops a hint only when the target, or a replica that replaced the target, has it on
//! stable storage. After the handoff an acknowledged write is still on W nodes.

use annulus_cluster::base::ids::Home;
use annulus_cluster::data_plane::store::Versions;

use super::acknowledged::may_be_gone;
use super::{Promise, Violation};
use crate::bits::Bits;
use crate::model::{KeyIndex, Model, WriteIndex};

/// Checks a node that has dropped the hinted versions `gone` and keeps `left`: one of `targets` must have them. Returns
/// the number checked.
pub fn forget(
    model: &mut Model,
    node: usize,
    key: KeyIndex,
    targets: u64,
    (gone, left): (&Versions, &[(Home, Versions)]),
) -> Result<u64, Violation> {
    let known = model.key(key);
    let live: Vec<WriteIndex> = known.known(gone.siblings.iter().map(|version| version.dot)).collect();
    for &index in &live {
        // The target may have acknowledged the hint and then lost its disk.
        let copies = known.write(index).copies;
        if (copies.owned | copies.wiped) & targets == 0 && !may_be_gone(model, key, index) {
            let name = model.name(key, index);
            let text = format!("n{node} forgets its hint of {name}, which the target does not have");
            return Err(Violation::new(Promise::Hints, Some(key), text));
        }
    }
    let mut kept = Bits::default();
    for (_, versions) in left.iter().filter(|(home, _)| matches!(home, Home::Hinted { .. })) {
        let dots = versions.siblings.iter().map(|version| version.dot);
        kept.add(&model.covered_by(key, &versions.context, dots));
    }
    model.note_forgotten(node, key, &kept);
    for &index in &live {
        check_count(model, node, key, index)?;
    }
    Ok(live.len() as u64)
}

fn check_count(model: &Model, node: usize, key: KeyIndex, index: WriteIndex) -> Result<(), Violation> {
    let write = model.key(key).write(index);
    let Some(acknowledged) = write.acknowledged else { return Ok(()) };
    let copies = (write.copies.any() | write.copies.wiped).count_ones();
    if copies >= u32::from(acknowledged.quorum.w) || may_be_gone(model, key, index) {
        return Ok(());
    }
    let name = model.name(key, index);
    let text = format!(
        "{name} was acknowledged for W={}; n{node} has handed its hint over to a node that was counted as well, and now {copies} have it",
        acknowledged.quorum.w
    );
    Err(Violation::new(Promise::Hints, Some(key), text))
}
