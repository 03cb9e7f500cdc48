//! The number of partitions of a node that has no setting `partitions`.
//!
//! The default depends on the node's cores, but all members need the same number. So a directory keeps its number, and an
//! empty node takes that of a seed. Founders that start at the same time have stored their own defaults before they meet.
//! Those with the smaller number then restart with the larger one, and so do the newcomers that they have introduced.
//!
//! Invariant: a stored number changes only before the node has any data. It rises only once, so the restarts end.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use annulus_net::handshake::{HandshakeError, RefusalCode};

use super::loading::Loading;
use super::{BootError, begin_shutdown, identity, introduction, membership, peers};
use crate::config::{Config, ConfigLimits};
use crate::node::Node;
use crate::node::files::secrets::ClusterSecrets;
use crate::node::files::{members_file, replica_states_file};
use crate::node_meta::{self, NodeMeta, SharedMeta};

/// The interval at which a waiting node asks its seeds.
const ASK_EVERY: Duration = Duration::from_secs(2);
/// A seed that keeps a smaller number for this long has the setting, or does not know this node. So this node follows it.
const FOLLOW_SMALLER_AFTER: Duration = Duration::from_secs(10);

/// The configuration with the number of its data directory. Later steps report a `node.meta` that cannot be read.
pub(super) fn of_directory(config: &Config) -> Config {
    let mut config = config.clone();
    if let Ok(Some(meta)) = node_meta::read(&config.data)
        && config.accepts_partitions(meta.partitions)
    {
        config.partitions = meta.partitions;
    }
    config
}

/// The number of a seed that has refused this node for its own number. All releases name it last in that refusal.
pub(super) fn in_refusal(refusal: &HandshakeError) -> Option<u32> {
    if refusal.code != RefusalCode::OtherPartitions {
        return None;
    }
    refusal.detail.rsplit(' ').next()?.parse().ok()
}

/// The number for the checks at the start. An empty node with seeds may get a smaller number than its default.
pub(super) fn least_possible(config: &Config, is_empty: bool) -> u32 {
    if is_empty && may_follow_seeds(config) {
        config.partitions.min(ConfigLimits::PARTITIONS)
    } else {
        config.partitions
    }
}

fn may_follow_seeds(config: &Config) -> bool {
    !config.is_given("partitions") && config.cluster.as_ref().is_some_and(|cluster| !cluster.seeds.is_empty())
}

/// Watches the seeds until the cluster is founded, and stops the node if it must take their number.
#[derive(Debug, Default)]
pub(super) struct FoundersWatch {
    agreed: Arc<OnceLock<u32>>,
}

impl FoundersWatch {
    /// Starts the thread if the node is a waiting founder, or if this process has found its directory empty.
    pub(super) fn start(
        node: &Arc<Node>,
        loading: &Arc<Loading>,
        meta: &NodeMeta,
        secrets: Option<ClusterSecrets>,
    ) -> Result<Self, BootError> {
        let watch = Self::default();
        if !has_no_data_yet(node, meta) || !may_follow_seeds(&node.config) {
            return Ok(watch);
        }
        // Each change of the number takes a new layout.
        let may_rise = meta.layout == 1;
        let node = Arc::clone(node);
        let loading = Arc::clone(loading);
        let agreed = Arc::clone(&watch.agreed);
        let run = move || {
            if let Some(partitions) = wait_for_other_number(&node, secrets.as_ref(), may_rise) {
                tracing::info!(partitions, "a founder has another number of partitions: restarting with that");
                agreed.get_or_init(|| partitions);
                begin_shutdown(&node, &loading);
            }
        };
        let spawned = std::thread::Builder::new().name("founders".into()).spawn(run);
        spawned.map_err(|error| BootError::System(format!("a thread cannot be started: {error}")))?;
        Ok(watch)
    }

    /// Stores the number that the node has stopped for, if any. Returns whether the node is to start again.
    pub(super) fn end(self, node: &Node, meta: &SharedMeta) -> Result<bool, BootError> {
        let Some(&partitions) = self.agreed.get() else { return Ok(false) };
        let config = &node.config;
        let is_empty = has_no_data_yet(node, &meta.lock().expect("a panic ends the process").1);
        if !is_empty || !membership::stored_map(config)?.placed().is_empty() {
            // The founding has begun meanwhile, with the number that the node has.
            return Ok(true);
        }
        for name in [members_file::FILE_NAME, replica_states_file::FILE_NAME] {
            match std::fs::remove_file(config.data.join(name)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(BootError::Data(format!("{name} in {}: {error}", config.data.display())));
                }
                _ => {}
            }
        }
        // Other founders may remember what the old id has announced.
        let new =
            NodeMeta::found(config.core_count(), partitions).map_err(|error| BootError::Data(error.to_string()))?;
        identity::save(meta, |meta| {
            meta.node_id = new.node_id;
            meta.partitions = partitions;
            // The next start removes the log of the old layout.
            meta.layout += 1;
            // A newcomer must go on expecting others.
            meta.cluster.has_others = meta.cluster.founding == 0;
        })?;
        Ok(true)
    }
}

/// Whether the node has no data as long as it knows of no Active member. Any other node may only have lost its map.
fn has_no_data_yet(node: &Node, meta: &NodeMeta) -> bool {
    meta.cluster.founding > 0 || node.began_empty.load(Ordering::Relaxed)
}

/// Returns the number that this node must take, or `None` once the founding has begun with its own.
fn wait_for_other_number(node: &Node, secrets: Option<&ClusterSecrets>, may_rise: bool) -> Option<u32> {
    let introduce = peers::introducer(secrets, &node.config);
    let own = node.map.partitions();
    let is_waiting = || node.view.get().active().next().is_none();
    let mut differs_since: Option<Instant> = None;
    loop {
        std::thread::sleep(ASK_EVERY);
        if !is_waiting() {
            return None;
        }
        let numbers = introduction::partitions_of_seeds(node, &introduce);
        let Some(other) = numbers.into_iter().filter(|number| *number < own || *number > own && may_rise).max() else {
            differs_since = None;
            continue;
        };
        if other > own || differs_since.get_or_insert_with(Instant::now).elapsed() >= FOLLOW_SMALLER_AFTER {
            return is_waiting().then_some(other);
        }
    }
}
