//! `annulus admin forget-missing`: lets a standalone node start without files or records that are lost for good.
//!
//! Invariant: after a loss of data files the next start takes a new incarnation, because they may have had acknowledged writes.

use std::path::Path;

use crate::boot::check::DataLock;
use crate::boot::damage;
use crate::node::files::members_file;
use crate::node_meta::{self, MetaFile, inventory};

/// Records the missing files and the damage as given up, and returns the text to print. An error explains why nothing was changed.
pub fn run(data: &Path) -> Result<String, String> {
    let shown = data.display();
    let failed = |error: std::io::Error| format!("{shown}: {error}");
    if !data.join(node_meta::FILE_NAME).exists() {
        return Err(format!("{shown} is no node's data directory"));
    }
    let _lock = DataLock::acquire(data).map_err(|error| error.to_string())?;
    let (mut file, mut meta, _) =
        MetaFile::open_or_found(data, || unreachable!("it is there")).map_err(|error| error.to_string())?;
    let lack = inventory::lack(data, &meta).map_err(failed)?;
    let damage = damage::found(data).map_err(failed)?;
    let losses: Vec<String> = (!lack.is_nothing()).then(|| lack.text()).into_iter().chain(damage).collect();
    if losses.is_empty() {
        return Ok(format!("no file of {shown} is missing, and no start has found damage: nothing was changed"));
    }
    if meta.cluster.has_others {
        return Err(format!("{shown} is of a node of a cluster: start it, and it bootstraps from the other replicas"));
    }
    if losses == [members_file::FILE_NAME] {
        inventory::give_up(data, &meta, |_| true).map_err(failed)?;
        return Ok("given up: members\nthe node can start now, with all its keys: set its keyspaces again".to_owned());
    }
    meta.clean = false;
    file.save(&meta).map_err(|error| error.to_string())?;
    // Recovery reports the gap that a missing file leaves as damage.
    damage::accept(data).and_then(|()| inventory::forget(data)).map_err(failed)?;
    let losses = losses.join("; ");
    Ok(format!(
        "given up: {losses}\ntheir data is lost, and keys that they deleted may reappear; the node can start now"
    ))
}
