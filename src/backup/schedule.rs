//! Starts runs: at each multiple of `backup-every` after `backup-at`, on the reachable member with the lowest id.
//!
//! No election is needed. Two runs at once, as during a network partition, write different objects, and both are valid.
//! A scheduled run is a delta where it can be, and a run on request never is.
//! The store tells a member that takes over whether a run is due, and every member the age of the newest backup.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use annulus_cluster::base::feature::Feature;
use annulus_cluster::control_plane::users::USERS_SINCE_VERSION;
use annulus_cluster::placement::route::Routes;
use annulus_object::keyspace::Keyspace;

use super::catalog::{Catalog, RunSummary};
use super::cluster::Client;
use super::delta::{CHAIN_TIME_MAX, Chain};
use super::manifest::{ClusterFacts, KeyspaceBackup, Manifest, RunId};
use super::run::{CompleteRun, Consistency, Pass, Run, RunMode};
use super::session::{Pacer, Session, WORKERS, lower_priority};
use super::store::{LONG_RETRY, SHORT_RETRY, Store};
use super::{BackupError, retention, target, unix_ms, upload};
use crate::client::Pipeline;
use crate::commands::acl;
use crate::commands::admin::keyspaces;
use crate::config::backup::Target;
use crate::node::shared::backups::BackupErrors;
use crate::node::{Node, Phase};

/// The protocol version since which a node answers DYN.BACKUP.
const SINCE_VERSION: u16 = USERS_SINCE_VERSION;
/// The leader has [`WORKERS`] threads for each of at most so many uploading members.
const UPLOADERS_MAX: usize = 4;
const TICK: Duration = Duration::from_millis(250);
/// Members that start together connect within this time. Before that, each would take itself for the leader.
const START_DELAY: Duration = Duration::from_secs(3);
/// The store's runs are listed this often.
const LOOK_EVERY: Duration = Duration::from_secs(60);
/// A run that has failed is repeated after this time, or after `backup-every`.
const RETRY_AFTER: Duration = Duration::from_secs(300);
/// A run renews its cut at least this often.
const RENEW_EVERY: Duration = Duration::from_secs(1);
/// Tombstone GC skips the partitions that a run has yet to read, and visits each every 20 s. So the runs of a cluster leave
/// a gap of this time at least so often.
const GC_GAP: Duration = Duration::from_secs(25);
const GC_GAP_EVERY: Duration = Duration::from_secs(600);
/// The members list changed keys for twice `backup-every`, and for so much longer.
const CHANGES_MARGIN: Duration = Duration::from_secs(60);

/// Starts the schedule's thread and those of uploads, if the node has a target.
pub(crate) fn start(node: &Arc<Node>) {
    let Some(target) = node.config.backup.target.clone() else { return };
    if node.config.cluster.is_some() {
        upload::member::start(node, &target);
    }
    let node = Arc::clone(node);
    if let Err(error) = std::thread::Builder::new().name("backup".into()).spawn(move || keep_schedule(&node, &target)) {
        tracing::error!(%error, "no backup will be made: a thread cannot be started");
    }
}

fn keep_schedule(node: &Node, target: &Target) {
    let mut looked = None::<Instant>;
    let mut not_before = Instant::now();
    if node.config.cluster.is_some() {
        not_before += START_DELAY;
    }
    let mut newest = None;
    let mut chain = None;
    let mut last_end = Instant::now();
    let mut last_gap = Instant::now();
    while node.phase() == Phase::Ready {
        if last_end.elapsed() >= GC_GAP || node.view.get().is_standalone() {
            last_gap = Instant::now();
        }
        let may_run = || is_due(node) && Instant::now() >= not_before && last_gap.elapsed() < GC_GAP_EVERY;
        if may_run() || looked.is_none_or(|looked| looked.elapsed() >= LOOK_EVERY) {
            looked = Some(Instant::now());
            look(node, target, &mut newest);
            if may_run() {
                if run_scheduled(node, target, &mut chain).is_err() && is_due(node) {
                    not_before = Instant::now() + RETRY_AFTER.min(node.config.backup.every.unwrap_or(RETRY_AFTER));
                }
                last_end = Instant::now();
            }
        }
        std::thread::sleep(TICK);
    }
}

fn is_due(node: &Node) -> bool {
    let view = node.view.get();
    let is_first =
        view.is_standalone() || view.active().find(|member| member.is_up).is_some_and(|it| it.node == view.own);
    let period = |unix_ms: u64| node.config.backup.period(unix_ms);
    let is_ready = view.has_owners() && !view.is_settling;
    is_first && is_ready && period(node.backups.newest_ms.load(Ordering::Relaxed)) < period(unix_ms())
}

/// Learns the time of this cluster's newest backup, and the faults of the store. `newest` caches the manifest of
/// the last ordinary run.
fn look(node: &Node, target: &Target, newest: &mut Option<Manifest>) {
    // A run in progress reports for itself.
    let Ok(_no_run) = node.backups.running.try_lock() else { return };
    let result = super::open_store(target, SHORT_RETRY).and_then(|store| {
        let catalog = Catalog::list(&store)?;
        let mut runs = catalog.runs().iter().copied().filter(|run| !run.is_in_future(unix_ms()));
        let newest_ms = runs.clone().next_back().map_or(0, |run| run.began_ms);
        let run = runs.rfind(|run| !catalog.is_delta(*run));
        if newest_ms < node.backups.newest_ms.load(Ordering::Relaxed) {
            node.backups.errors().of_run = Some((unix_ms(), "the newest run has vanished from the store".to_owned()));
            tracing::error!(%target, "the newest backup has vanished");
        }
        if run != newest.as_ref().map(|manifest| manifest.run) {
            *newest = Manifest::newest(&store, unix_ms())?.filter(|manifest| !manifest.run.is_in_future(unix_ms()));
        }
        if let Some(own) = newest.as_ref().filter(|manifest| manifest.cluster.is_same(&facts_of(node))) {
            let delta = catalog.runs().iter().rfind(|run| catalog.is_delta(**run) && !run.is_in_future(unix_ms()));
            note_newest(node, delta.map_or(own.run, |delta| own.run.max(*delta)));
            return own.require_complete();
        }
        node.backups.newest_ms.store(0, Ordering::Relaxed);
        target::check_mounted(&node.config, &store)?;
        // A new node does not know the members yet.
        if newest.is_some() && node.view.get().has_owners() { Err(BackupError::OtherCluster) } else { Ok(()) }
    });
    let error = result.inspect_err(|error| tracing::warn!(%error, "the backups have a fault")).err();
    node.backups.errors().of_store = error.map(|error| error.to_string());
}

fn note_newest(node: &Node, run: RunId) {
    node.backups.newest_ms.store(run.began_ms, Ordering::Relaxed);
    target::note_backups(&node.config);
}

fn cluster_id(node: &Node) -> String {
    format!("{:032x}", u128::from_be_bytes(node.cluster_id))
}

pub(crate) fn facts_of(node: &Node) -> ClusterFacts {
    let keyspace = |(Keyspace { name, policy }, options): (&Keyspace, _)| KeyspaceBackup {
        database: name.database().number(),
        prefix: name.prefix().to_vec(),
        policy: keyspaces::words_of(policy, options),
    };
    let (view, users) = (node.view.get(), node.users.table());
    let mut deleted_users = Vec::new();
    if node.config.security.tls.as_ref().is_some_and(|tls| tls.certificate_logs_in) {
        deleted_users.extend(users.deleted().filter_map(|name| String::from_utf8(name.to_vec()).ok()));
    }
    let functions = &node.users.get().functions;
    ClusterFacts {
        id: cluster_id(node),
        keyspaces: view.routes.keyspaces().entries().map(keyspace).collect(),
        users: acl::users_file(&users),
        deleted_users,
        members: view.members.iter().map(|member| member.node.raw()).collect(),
        libraries: if functions.libraries.is_empty() { Vec::new() } else { functions.dump() },
        name: node.config.cluster.as_ref().map(|cluster| cluster.name.clone()),
    }
}

/// Makes an ordinary run on request.
pub(super) fn run(node: &Node, target: &Target, mode: RunMode) -> Result<RunSummary, BackupError> {
    run_alone(node, target, |store| run_ordinary(node, store, mode, Duration::ZERO).map(|(summary, _)| summary))
}

/// Adds a delta to the chain of this node's last scheduled run, or else makes an ordinary run that begins a new chain.
fn run_scheduled(node: &Node, target: &Target, chain: &mut Option<Chain>) -> Result<RunSummary, BackupError> {
    let last_chain = chain.take();
    // Version 0.3 does not read deltas.
    let is_finalized = node.view.get().finalized_version >= Feature::Cuts.since_version();
    let every = node.config.backup.every.filter(|every| *every < CHAIN_TIME_MAX && is_finalized);
    let changes_for = every.map_or(Duration::ZERO, |every| 2 * every + CHANGES_MARGIN);
    run_alone(node, target, |store| {
        let id = begin(node, store, RunMode::Incremental)?;
        if let Some(last_chain) = last_chain.filter(|chain| chain.has_room_for(id)) {
            let pacer = Pacer::new(Instant::now());
            let mut session = Session::new(node, id, &pacer);
            read_users_of_majority(&mut session)?;
            match last_chain.add_delta(store, &mut session, id, changes_for, || facts_of(node)) {
                Ok(longer) => return Ok(chain.insert(longer).last().clone()),
                Err(error @ BackupError::Store(_)) => return Err(error),
                Err(why) => tracing::info!(%why, "a backup cannot be a delta, and compares all keys"),
            }
        }
        let (summary, new_chain) = run_ordinary(node, store, RunMode::Incremental, changes_for)?;
        if every.is_some() {
            *chain = new_chain;
        }
        Ok(summary)
    })
}

/// Makes an ordinary run. It fails if that is stored, but is incomplete or has lost its cuts.
fn run_ordinary(
    node: &Node,
    store: &Store,
    mode: RunMode,
    changes_for: Duration,
) -> Result<(RunSummary, Option<Chain>), BackupError> {
    let complete = back_up(node, store, mode, changes_for)?;
    let manifest = complete.stored.manifest();
    note_newest(node, manifest.run);
    manifest.require_complete()?;
    if let Consistency::CutsLost(why) = &complete.consistency {
        return Err(BackupError::Refused(format!("the run {} is stored, but is not consistent: {why}", manifest.run)));
    }
    Ok((RunSummary::of(&complete.stored), Chain::begin(complete)))
}

/// Makes a run after one that this node has in progress, and reports its result in the log and the status.
fn run_alone(
    node: &Node,
    target: &Target,
    make: impl FnOnce(&Store) -> Result<RunSummary, BackupError>,
) -> Result<RunSummary, BackupError> {
    let _one_at_a_time = node.backups.running.lock().expect("a panic ends the process");
    let result = super::open_store(target, LONG_RETRY).and_then(|store| {
        let began = Instant::now();
        let result = make(&store);
        let uploaded_bytes = store.uploaded_bytes();
        node.backups.uploaded_bytes.fetch_add(uploaded_bytes, Ordering::Relaxed);
        let summary = result?;
        let RunSummary { run, keys, .. } = summary;
        note_newest(node, run);
        let consistent = summary.cut_ms.is_some();
        let delta = summary.base.is_some();
        tracing::info!(%run, keys, uploaded_bytes, took = ?began.elapsed(), consistent, delta, "a backup is complete");
        Ok(summary)
    });
    let of_run = result.as_ref().err().map(|error| (unix_ms(), error.to_string()));
    *node.backups.errors() = BackupErrors { of_store: None, of_run };
    result.inspect_err(|error| {
        node.backups.failed.fetch_add(1, Ordering::Relaxed);
        tracing::error!(%error, "a backup has failed");
    })
}

/// A time at which this node was in its cluster already, if one is known. A standalone node's id is proof enough.
fn member_since_ms(node: &Node) -> Option<u64> {
    if node.config.cluster.is_none() {
        return Some(0);
    }
    let created = node.config.data.join(crate::node_meta::FILE_NAME).metadata().and_then(|file| file.created()).ok()?;
    created.duration_since(std::time::UNIX_EPOCH).ok()?.as_millis().try_into().ok()
}

/// Brings this node's users and function libraries up to date: a majority without it may have acknowledged a change.
/// Both are in one table, which FUNCTION LIST reads from a majority if one answers. No library has an empty name.
fn read_users_of_majority(session: &mut Session<'_>) -> Result<(), BackupError> {
    session.ask(&Pipeline::of(&[b"FUNCTION", b"LIST", b"LIBRARYNAME", b""])).map(drop)
}

/// Makes a pass on several threads.
fn run_workers<'a>(run: &Run<'_>, pass: &Pass, connect: impl Fn() -> Session<'a> + Sync) -> Result<(), BackupError> {
    // Each worker has a sender, so the channel closes when the last one ends.
    let (alive, all_ended) = mpsc::channel::<()>();
    let work = |_alive| {
        lower_priority();
        run.work(pass, &mut connect())
    };
    std::thread::scope(|scope| {
        let work = &work;
        let start = move |_| {
            let alive = alive.clone();
            std::thread::Builder::new().name("backup".into()).spawn_scoped(scope, move || work(alive))
        };
        let workers = (0..WORKERS * pass.uploaders().min(UPLOADERS_MAX)).map(start).collect::<Result<Vec<_>, _>>();
        let workers = workers.map_err(|error| BackupError::Refused(format!("a thread cannot be started: {error}")))?;
        let mut session = connect();
        while all_ended.recv_timeout(RENEW_EVERY) == Err(RecvTimeoutError::Timeout) {
            pass.keep_cut(&mut session);
        }
        workers.into_iter().try_for_each(|worker| worker.join().expect("a panic ends the process"))
    })
}

/// Checks that a run may begin, and names it.
fn begin(node: &Node, store: &Store, mode: RunMode) -> Result<RunId, BackupError> {
    if let Some(old) = node.view.get().older_than(SINCE_VERSION.into()) {
        return Err(BackupError::Refused(format!("a backup needs a newer version on node {old}: upgrade it")));
    }
    // Such a run would become the newest, which a restore takes by default.
    if node.view.get().unaccepted_loss.is_some() && mode != RunMode::Forced {
        return Err(BackupError::Refused(
            "acknowledged writes may be lost, so the last backup stays the newest: restore it if you need them, and \
             then run `annulus admin forget loss GIVE-UP-DATA`; or back up anyway with `annulus admin backup now --force`"
                .to_owned(),
        ));
    }
    let random = getrandom::u32().map_err(|error| BackupError::Refused(format!("no random bytes: {error}")))?;
    let id = RunId { began_ms: unix_ms(), random };
    if mode != RunMode::Forced {
        target::check_mounted(&node.config, store)?;
    }
    Ok(id)
}

fn back_up(node: &Node, store: &Store, mode: RunMode, changes_for: Duration) -> Result<CompleteRun, BackupError> {
    let id = begin(node, store, mode)?;
    let pacer = Pacer::new(Instant::now());
    let mut session = Session::new(node, id, &pacer);
    read_users_of_majority(&mut session)?;
    let run = Run::begin(store, id, facts_of(node), node.map.partitions() as usize, mode)?;
    run.check_origin(&mut session, member_since_ms(node))?;
    let result = run.complete(&mut session, changes_for, |run, pass, session| {
        session.disconnect();
        run.set_facts(facts_of(node));
        run_workers(run, pass, || Session::new(node, id, &pacer))
    });
    // A store that has refused the run may be full.
    if matches!(result, Ok(_) | Err(BackupError::Store(_))) {
        retention::apply(node, store, unix_ms());
    }
    result
}
