//! The node's identity for this run: opens or creates `node.meta`, takes a new incarnation if the last run may have
//! lost writes, and picks the log layout.
//!
//! Invariant: dots are assigned only under an actor that is stored durably, and that no earlier run may have used for a
//! lost write.

use std::sync::Arc;

use annulus_object::Actor;

use super::BootError;
use super::introduction::{self, Introduce};
use crate::config::{ClusterConfig, Config, Durability};
use crate::env::background::TakeIncarnation;
use crate::node::files::secrets::{ClusterSecrets, name_hash};
use crate::node::files::snapshot;
use crate::node::shared::startup::Startup;
use crate::node_meta::{self, Loss, MetaError, MetaFile, NodeMeta, SharedMeta, inventory};

/// A layout that the number of cores no longer fits, and its number of cores.
pub(super) type OldLayout = (u32, u16);

pub(super) fn save(meta: &SharedMeta, change: impl FnOnce(&mut NodeMeta)) -> Result<(), BootError> {
    node_meta::save(meta, change).map_err(|error| BootError::Data(error.to_string()))
}

/// Opens or creates the node's identity, takes a new incarnation if the last run may have lost writes, and records that
/// the node runs. With an empty directory and seeds, it waits until a seed identifies the cluster.
pub(super) fn identify(
    config: &Config,
    secrets: Option<&ClusterSecrets>,
    introduce: &Introduce<'_>,
    startup: &Startup,
) -> Result<(MetaFile, NodeMeta, Option<OldLayout>), BootError> {
    let data = |error: MetaError| BootError::Data(error.to_string());
    if snapshot::is_snapshot(&config.data) {
        return Err(BootError::Data(format!(
            "{} is a snapshot, whose files may be another node's too: make a data directory of it with `annulus admin restore`",
            config.data.display()
        )));
    }
    let cores = config.core_count();
    let newcomer = || match (&config.cluster, secrets) {
        (Some(cluster), Some(secrets)) => introduction::newcomer(config, cluster, secrets, introduce, startup),
        _ => NodeMeta::found(cores, config.partitions),
    };
    let (mut file, mut meta, founded) = MetaFile::open_or_found(&config.data, newcomer).map_err(data)?;
    if founded {
        super::membership::finalize_new_node(config, &meta)?;
    } else {
        fit(&mut meta, config)?;
    }
    let lacks_files = !founded && lacks_files(config, &meta)?;
    meta.take_generation();
    // Rule S1: a node that may have lost acknowledged writes never assigns dots as the same actor again.
    let forgets = |durability| durability == Some(Durability::Memory);
    let may_have_lost = !meta.clean || lacks_files || forgets(meta.durability) || forgets(Some(config.durability));
    // Released builds counted on into the range of the versioned actors.
    if !founded && (may_have_lost || meta.incarnation > Actor::INCARNATION_MAX) {
        meta.take_incarnation().map_err(data)?;
        tracing::info!(incarnation = meta.incarnation, clean = meta.clean, "a new incarnation");
    }
    let has_log = !log_layouts(config)?.is_empty();
    if lacks_files {
        meta.note_loss(Loss::Missing);
    } else if let Some(loss) = Loss::of_last_run(&meta, has_log).filter(|_| !founded) {
        meta.note_loss(loss);
    }
    if config.durability != Durability::Memory {
        // A later start that finds the `node.meta` of a durable node, but not this, knows that files are missing.
        inventory::prepare(&config.data).map_err(|error| unreadable(config, &error))?;
    }
    let migrate_from = (has_log && meta.cores != cores).then_some((meta.layout, meta.cores));
    let mut stored = meta.clone();
    stored.clean = false;
    stored.durability = Some(config.durability);
    file.save(&stored).map_err(data)?;
    remove_layouts_but(config, meta.layout)?;
    meta.cores = cores;
    if migrate_from.is_some() {
        // The new layout is stored only when every core has taken over its data from the old one.
        meta.layout += 1;
        tracing::info!(
            before = migrate_from.map(|(_, cores)| cores),
            cores,
            "the number of cores has changed: moving data"
        );
    }
    meta.clean = false;
    meta.durability = Some(config.durability);
    Ok((file, meta, migrate_from))
}

/// Checks that the configuration fits an existing directory.
pub(super) fn fit(meta: &mut NodeMeta, config: &Config) -> Result<(), BootError> {
    recognise(meta, config).map_err(BootError::Data)?;
    if meta.partitions < config.core_count().into() {
        return Err(BootError::Data(format!(
            "this data directory was founded with {0} partitions, and each core needs one: set `cores` to at most {0}",
            meta.partitions
        )));
    }
    if meta.partitions != config.partitions {
        return Err(BootError::Data(format!(
            "this data directory was founded with {} partitions, the configuration says {}: the number is fixed at founding",
            meta.partitions, config.partitions
        )));
    }
    if !log_layouts(config)?.is_empty() && config.durability == Durability::Memory {
        return Err(BootError::Data(format!(
            "{} holds a durable log, which a node with memory durability would neither read nor keep: give it another --data, or serve with sync or interval",
            config.data.display()
        )));
    }
    Ok(())
}

/// Whether files that the node had are missing. A standalone node has then already failed the preflight
/// (`check::storage`), because no replica could restore their data.
fn lacks_files(config: &Config, meta: &NodeMeta) -> Result<bool, BootError> {
    let lack = inventory::lack(&config.data, meta).map_err(|error| unreadable(config, &error))?;
    match lack.is_nothing() || meta.cluster.has_others {
        true => Ok(!lack.is_nothing()),
        // The files were removed after the preflight.
        false => Err(BootError::Data(format!("part of {} is missing: {}", config.data.display(), lack.text()))),
    }
}

fn unreadable(config: &Config, error: &std::io::Error) -> BootError {
    BootError::Data(format!("{}: {error}", config.data.display()))
}

/// Checks that the directory belongs to the configured cluster. An error gives the problem and the remedy.
fn recognise(meta: &mut NodeMeta, config: &Config) -> Result<(), String> {
    let directory = config.data.display();
    let was_in_one = meta.cluster.name_hash != [0; 8];
    let Some(ClusterConfig { name, seeds, found, .. }) = &config.cluster else {
        // A cluster's data must not be written in standalone mode, as if it had no other replicas.
        return match meta.cluster.has_others || meta.cluster.founding > 0 {
            true => Err(format!(
                "{directory} is of a node of a cluster: give --cluster and --secret-file, or another --data"
            )),
            false => Ok(()),
        };
    };
    if was_in_one && meta.cluster.name_hash != name_hash(name) {
        return Err(format!("{directory} is of a node of another cluster than `{name}`: check --cluster and --data"));
    }
    if !was_in_one && (found.is_some() || !seeds.is_empty()) {
        return Err(format!(
            "{directory} is of a node that was never in a cluster: start it with --cluster but without --seeds and --found, then \
             it is a cluster of one that others can join; or give it an empty --data"
        ));
    }
    match found {
        Some(count) if meta.cluster.founding > 0 => meta.cluster.founding = *count,
        Some(_) => tracing::info!("this node is a member already: `found` is for empty directories, and ignored"),
        None => {}
    }
    let copies = config.quorums.copies;
    if was_in_one && meta.cluster.copies != copies {
        let before = meta.cluster.copies;
        tracing::warn!(
            before,
            copies,
            "the replication factor has changed: nodes with the old one refuse this node. `annulus admin copies` changes it \
             without this setting"
        );
    }
    (meta.cluster.name_hash, meta.cluster.copies) = (name_hash(name), copies);
    Ok(())
}

/// The layouts that have a log directory.
pub(super) fn log_layouts(config: &Config) -> Result<Vec<(u32, std::path::PathBuf)>, BootError> {
    let failed = |error| unreadable(config, &error);
    let mut layouts = Vec::new();
    for entry in std::fs::read_dir(&config.data).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        let name = entry.file_name();
        let number = name.to_str().and_then(|name| name.strip_prefix("log-"));
        if let Some(number) = number.and_then(|number| number.parse().ok()) {
            layouts.push((number, entry.path()));
        }
    }
    Ok(layouts)
}

/// Removes the logs of other layouts: of one that was replaced, or of a replacement that was interrupted.
pub(super) fn remove_layouts_but(config: &Config, layout: u32) -> Result<(), BootError> {
    for (_, path) in log_layouts(config)?.into_iter().filter(|(number, _)| *number != layout) {
        tracing::info!(directory = %path.display(), "removing the log of another number of cores");
        std::fs::remove_dir_all(&path).map_err(|error| BootError::Data(format!("{}: {error}", path.display())))?;
    }
    Ok(())
}

pub(super) fn take_incarnation(meta: &SharedMeta) -> TakeIncarnation {
    let meta = Arc::clone(meta);
    Arc::new(move || {
        let mut guard = meta.lock().expect("a panic ends the process");
        let (file, meta) = &mut *guard;
        meta.take_incarnation().map_err(|error| error.to_string())?;
        file.save(meta).map_err(|error| error.to_string())?;
        Ok(Actor::new(meta.node_id, meta.incarnation))
    })
}
