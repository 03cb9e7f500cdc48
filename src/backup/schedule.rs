//! Starts runs: at each multiple of `backup-every`, on the reachable member with the lowest id.
//!
//! No election is needed. Two runs at once, as during a network partition, write different objects, and both are valid.
//! The store tells a member that takes over whether a run is due, and every member the age of the newest backup.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use annulus_cluster::control_plane::users::USERS_SINCE_VERSION;
use annulus_cluster::placement::route::Routes;
use annulus_object::keyspace::Keyspace;

use super::manifest::{ClusterFacts, KeyspaceBackup, Manifest, RunId};
use super::run::Run;
use super::session::{Pacer, Session};
use super::store::Store;
use super::{BackupError, retention, unix_ms};
use crate::commands::acl;
use crate::commands::admin::keyspaces;
use crate::config::backup::Target;
use crate::node::{Node, Phase};

/// The protocol version since which a node answers DYN.BACKUP.
const SINCE_VERSION: u16 = USERS_SINCE_VERSION;
/// The partitions in progress. Most of their time goes into waiting for the store.
const WORKERS: usize = 4;
const TICK: Duration = Duration::from_millis(250);
/// The store's runs are listed this often.
const LOOK_EVERY: Duration = Duration::from_secs(60);
/// A run that has failed is repeated after this time, or after `backup-every`.
const RETRY_AFTER: Duration = Duration::from_secs(300);
/// The nice value of a run's threads.
const NICE: i32 = 10;

/// Starts the schedule's thread, if the node has a target.
pub(crate) fn start(node: &Arc<Node>) {
    let Some(target) = node.config.backup.target.clone() else { return };
    let node = Arc::clone(node);
    if let Err(error) = std::thread::Builder::new().name("backup".into()).spawn(move || keep_schedule(&node, &target)) {
        tracing::error!(%error, "no backup will be made: a thread cannot be started");
    }
}

fn keep_schedule(node: &Node, target: &Target) {
    let (mut looked, mut not_before) = (None::<Instant>, Instant::now());
    while node.phase() == Phase::Ready {
        let is_due = || node.config.backup.every.is_some_and(|every| is_due(node, every));
        if is_due() && Instant::now() >= not_before || looked.is_none_or(|looked| looked.elapsed() >= LOOK_EVERY) {
            looked = Some(Instant::now());
            if let Err(error) = look(node, target) {
                tracing::warn!(%error, "the backups cannot be listed");
            }
            if is_due() && Instant::now() >= not_before && run(node, target, Extent::Changes).is_err() {
                not_before = Instant::now() + RETRY_AFTER.min(node.config.backup.every.unwrap_or(RETRY_AFTER));
            }
        }
        std::thread::sleep(TICK);
    }
}

fn is_due(node: &Node, every: Duration) -> bool {
    let view = node.view.get();
    let is_first = view.is_alone() || view.active().find(|member| member.is_up).is_some_and(|it| it.node == view.own);
    let period = |unix_ms: u64| u128::from(unix_ms) / every.as_millis();
    let is_ready = view.has_owners() && !view.is_settling;
    is_first && is_ready && period(node.backups.newest_ms.load(Ordering::Relaxed)) < period(unix_ms())
}

/// Learns the time of this cluster's newest backup.
fn look(node: &Node, target: &Target) -> Result<(), BackupError> {
    let (store, known_ms) = (Store::open(target)?, node.backups.newest_ms.load(Ordering::Relaxed));
    let newest_ms = match Manifest::list(&store)?.into_iter().rfind(|run| !run.is_in_future(unix_ms())) {
        Some(run) if run.began_ms == known_ms || Manifest::read(&store, run)?.cluster.id == cluster_id(node) => {
            run.began_ms
        }
        _ => 0,
    };
    // A run may have ended meanwhile.
    let _ = node.backups.newest_ms.compare_exchange(known_ms, newest_ms, Ordering::Relaxed, Ordering::Relaxed);
    Ok(())
}

fn cluster_id(node: &Node) -> String {
    format!("{:032x}", u128::from_be_bytes(node.cluster_id))
}

pub(crate) fn facts_of(node: &Node) -> ClusterFacts {
    let keyspace = |(Keyspace { name, policy }, cut_off_after): (&Keyspace, _)| KeyspaceBackup {
        database: name.database().number(),
        prefix: name.prefix().to_vec(),
        policy: keyspaces::words_of(policy, cut_off_after),
    };
    let keyspaces = node.view.get().routes.keyspaces().entries().map(keyspace).collect();
    ClusterFacts { id: cluster_id(node), keyspaces, users: acl::users_file(&node.users.table()) }
}

/// What a run uploads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Extent {
    Changes,
    Everything,
}

/// Makes a run, after one that this node has in progress. Then it deletes old ones.
pub(super) fn run(node: &Node, target: &Target, extent: Extent) -> Result<Manifest, BackupError> {
    let _one_at_a_time = node.backups.running.lock().expect("a panic ends the process");
    let result = Store::open(target).and_then(|store| {
        let (began, result) = (Instant::now(), back_up(node, &store, extent));
        node.backups.uploaded_bytes.fetch_add(store.uploaded_bytes(), Ordering::Relaxed);
        let manifest = result?;
        node.backups.newest_ms.store(manifest.run.began_ms, Ordering::Relaxed);
        let (run, keys, uploaded_bytes) = (manifest.run, manifest.keys(), store.uploaded_bytes());
        tracing::info!(%run, keys, uploaded_bytes, took = ?began.elapsed(), "a backup is complete");
        match retention::delete_old(&store, &node.config.backup, unix_ms()) {
            Ok(0) => {}
            Ok(runs) => tracing::info!(runs, "old backups were deleted"),
            Err(error) => tracing::warn!(%error, "old backups cannot be deleted"),
        }
        Ok(manifest)
    });
    result.inspect_err(|error| {
        node.backups.failed.fetch_add(1, Ordering::Relaxed);
        tracing::error!(%error, "a backup has failed");
    })
}

fn back_up(node: &Node, store: &Store, extent: Extent) -> Result<Manifest, BackupError> {
    if let Some(old) = node.view.get().older_than(SINCE_VERSION.into()) {
        return Err(BackupError::Refused(format!("a backup needs a newer version on node {old}: upgrade it")));
    }
    let random = getrandom::u32().map_err(|error| BackupError::Refused(format!("no random bytes: {error}")))?;
    let id = RunId { began_ms: unix_ms(), random };
    let mut run = Run::begin(store, id, facts_of(node), node.map.partitions() as usize)?;
    if extent == Extent::Everything {
        run.make_full();
    }
    let pacer = Pacer::new(Instant::now());
    let work = || {
        // A failure only leaves the thread at the priority of the cores.
        let _ = rustix::process::setpriority_process(Some(rustix::thread::gettid()), NICE);
        run.work(&mut Session::new(node, id, &pacer))
    };
    let done = std::thread::scope(|scope| {
        let start = |_| std::thread::Builder::new().name("backup".into()).spawn_scoped(scope, work);
        let workers = (0..WORKERS).map(start).collect::<Result<Vec<_>, _>>();
        let workers = workers.map_err(|error| BackupError::Refused(format!("a thread cannot be started: {error}")))?;
        workers
            .into_iter()
            .map(|worker| worker.join().expect("a panic ends the process"))
            .collect::<Result<Vec<_>, _>>()
    })?;
    run.finish(done.concat(), unix_ms())
}
