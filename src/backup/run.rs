//! One run: backs all partitions up, some at a time, and then writes the manifest.
//!
//! A run compares versions, so it may build on any earlier state of a partition. It saves its own states in a checkpoint,
//! from which the next run resumes after a failure. A checkpoint exists from the start, so that the layers of an unfinished
//! run differ from those of a run whose manifest is lost.
//!
//! A run reads all partitions at one cut. If it loses the cut, it copies the remaining partitions as they are.
//! Then it makes another *pass* with a new cut, which compares every partition again, and uploads only the changes.
//!
//! Invariant: each attempt at a partition has object names of its own, so a delayed upload overwrites no later one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use annulus_cluster::base::feature::Feature;
use annulus_cluster::placement::route::Routes;
use annulus_engine::CutId;
use annulus_object::Clock;

use super::BackupError;
use super::cluster::Cluster;
use super::cut::Cut;
use super::layer::Layer;
use super::manifest::{Checkpoint, ClusterFacts, FORMAT, Manifest, PartitionBackup, RunId, StoredRun};
use super::partition::{ATTEMPT_PAUSE, ATTEMPTS_MAX, CUT_ATTEMPTS_MAX, PartitionCopy, Source};
use super::scrub::{Scrub, StoredLayers};
use super::store::Store;
use super::upload::{Offered, Order, Uploaders};
use crate::bugs;
use crate::config::backup::RUN_TIME_MAX;

const CHECKPOINT_EVERY_MS: u64 = 10_000;
/// The pause after each lost cut. A member may have no room for a view, because it has missed the end of other cuts. It
/// gives those up after five seconds, so the last pause is that long.
pub(crate) const LOST_CUT_PAUSES: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(5)];
/// A run that has lost so many cuts is stored as not consistent.
const PASSES_MAX: usize = LOST_CUT_PAUSES.len() + 1;
/// A pass names so many layers for a partition: one for each attempt of the leader, and the last for a member.
const LAYERS_PER_PASS: usize = ATTEMPTS_MAX + 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RunMode {
    Incremental,
    /// The run needs no layer of earlier ones. It copies only unreadable keys from them.
    Full,
    /// A full run that accepts a place with another cluster's backups, or one that has lost its own.
    Forced,
}

pub(crate) struct Run<'a> {
    store: &'a Store,
    id: RunId,
    mode: RunMode,
    scrub: Scrub,
    /// The last run, if it has keys and names no members, as in release 37082b4a.
    unproven: Option<Manifest>,
    /// The unfinished runs before this one. Their checkpoints tell their layers from those of a lost manifest until this run
    /// has written a newer manifest.
    unfinished: Vec<RunId>,
    /// A member may store objects after the run has ended.
    has_late_uploads: AtomicBool,
    progress: Mutex<Progress>,
}

/// One walk over all partitions.
pub(crate) struct Pass {
    number: usize,
    cut: Option<Cut>,
    /// Why the pass has lost its cut, or got none.
    loss: OnceLock<String>,
    /// The first partition that no worker has taken.
    next: AtomicUsize,
    /// By partition.
    sources: Mutex<BTreeMap<usize, Source>>,
    uploaders: Uploaders,
}

impl Pass {
    fn begin(cluster: &mut dyn Cluster, number: usize) -> Result<Self, BackupError> {
        let mut pass = Self {
            number,
            cut: None,
            loss: OnceLock::new(),
            next: AtomicUsize::new(0),
            sources: Mutex::default(),
            uploaders: Uploaders::default(),
        };
        let view = cluster.node().view.get();
        if view.is_standalone() || view.routes.supports(Feature::Cuts) {
            match Cut::take(cluster)? {
                Ok(cut) => pass.cut = Some(cut),
                Err(why) => pass.lose_cut(cluster, why),
            }
        }
        if let (Some(cut), true) = (&pass.cut, cluster.node().backups.uploads.is_open()) {
            pass.uploaders = Uploaders::of(cut);
        }
        Ok(pass)
    }

    /// The nodes that upload, this one included.
    pub(crate) fn uploaders(&self) -> usize {
        self.uploaders.count()
    }

    /// Renews its cut, although all workers may be waiting for the store or the rate.
    pub(crate) fn keep_cut(&self, cluster: &mut dyn Cluster) {
        self.cut().inspect(|cut| cut.maybe_renew(cluster));
    }

    /// Its cut, unless that is lost.
    fn cut(&self) -> Option<&Cut> {
        if self.loss.get().is_some() { None } else { self.cut.as_ref() }
    }

    /// The first cause counts. The other workers then find the cut ended.
    fn lose_cut(&self, cluster: &mut dyn Cluster, why: String) {
        self.loss.get_or_init(|| {
            tracing::warn!(why, "a backup has lost its cut");
            why
        });
        self.uploaders.dismiss();
        self.end_cut(cluster, Duration::ZERO);
    }

    fn end_cut(&self, cluster: &mut dyn Cluster, changes_for: Duration) {
        if let Some(cut) = &self.cut {
            cut.end(cluster, changes_for);
        }
    }

    fn sources(&self) -> MutexGuard<'_, BTreeMap<usize, Source>> {
        self.sources.lock().expect("a panic ends the process")
    }

    /// Call it when all partitions are copied.
    fn as_read(&self, cut: &Cut) -> Consistency {
        let sources = std::mem::take(&mut *self.sources()).into_values().collect();
        Consistency::OneCut(ReadCut { id: cut.id(), unix_ms: cut.unix_ms(), flushed_to: cut.flushed_to(), sources })
    }
}

/// A cut of which a run has read every partition.
#[derive(Debug)]
pub(super) struct ReadCut {
    pub(super) id: CutId,
    unix_ms: u64,
    /// The marker of the last FLUSHALL before it.
    pub(super) flushed_to: Clock,
    /// By partition.
    pub(super) sources: Vec<Source>,
}

/// Whether all keys of a run are of one moment.
#[derive(Debug)]
pub(super) enum Consistency {
    OneCut(ReadCut),
    /// They are not, because the cluster has not finished its upgrade to a version that takes cuts.
    KeyByKey,
    /// They are not, for this cause.
    CutsLost(String),
}

/// A run whose manifest is stored.
pub(crate) struct CompleteRun {
    pub(crate) stored: StoredRun,
    pub(super) consistency: Consistency,
}

struct Progress {
    /// The partitions that are not done have the state on which the run builds. `ended_ms` is the last checkpoint's time.
    manifest: Manifest,
    /// The partitions that the first pass has copied.
    done: usize,
    /// The checkpoint has progress, of this run or of the one that it resumes.
    has_saved: bool,
}

impl Progress {
    /// A failure only costs the next run some uploads. Returns whether it has succeeded.
    fn save(&mut self, store: &Store, now_ms: u64) -> bool {
        self.manifest.ended_ms = now_ms;
        self.has_saved = true;
        let saved = Checkpoint::write(store, &self.manifest);
        saved.inspect_err(|error| tracing::warn!(%error, "a backup's checkpoint cannot be written")).is_ok()
    }
}

pub(super) fn warn_of_leftovers(deleted: Result<(), BackupError>) {
    if let Err(error) = deleted {
        tracing::warn!(%error, "the leftovers of a backup cannot be deleted now");
    }
}

impl<'a> Run<'a> {
    /// Begins a run on top of the newest one, or of a later checkpoint. The store must be this cluster's: the empty backups
    /// of a new cluster would otherwise hide those that are to be restored into it, and retention would delete these.
    pub(crate) fn begin(
        store: &'a Store,
        id: RunId,
        cluster: ClusterFacts,
        partitions: usize,
        mode: RunMode,
    ) -> Result<Self, BackupError> {
        let is_own = |other: &Manifest| other.cluster.is_same(&cluster) && other.partitions.len() == partitions;
        let last = if mode == RunMode::Forced { None } else { Manifest::newest(store, id.began_ms)? };
        if !last.as_ref().is_none_or(is_own) {
            return Err(BackupError::OtherCluster);
        }
        let unproven = last.as_ref().filter(|last| last.cluster.members.is_empty() && last.keys() > 0).cloned();
        let last_ms = last.as_ref().map_or(0, |last| last.run.began_ms);
        // Retention keeps a checkpoint's layers a little longer than a run may take.
        let is_usable = |saved: &Manifest| {
            is_own(saved) && saved.run.began_ms > last_ms && check_time(saved.ended_ms, id.began_ms).is_ok()
        };
        let checkpoints = match mode {
            RunMode::Incremental => Checkpoint::list(store)?,
            RunMode::Full | RunMode::Forced => Vec::new(),
        };
        let marks = checkpoints.iter().filter(|checkpoint| checkpoint.manifest.is_none());
        let mut unfinished: Vec<RunId> = marks.map(|checkpoint| checkpoint.run).filter(|run| *run < id).collect();
        let resumed = checkpoints.into_iter().filter_map(|checkpoint| checkpoint.manifest).rfind(is_usable);
        let resumed_run = resumed.as_ref().map(|saved| saved.run);
        let (partitions, scrub_next) = match resumed.or(last) {
            Some(base) => (base.partitions, base.scrub_next),
            None => (vec![PartitionBackup::default(); partitions], 0),
        };
        let manifest = Manifest { format: FORMAT, run: id, ended_ms: id.began_ms, cluster, partitions, scrub_next };
        let scrub = Scrub::plan(store, &manifest, if last_ms == 0 { 0 } else { id.began_ms.saturating_sub(last_ms) })?;
        let mut progress = Progress { manifest, done: 0, has_saved: false };
        if let Some(run) = resumed_run {
            tracing::info!(%run, "a backup resumes an unfinished run");
            if progress.save(store, id.began_ms) {
                warn_of_leftovers(Checkpoint::begin(store, run));
            }
            unfinished.push(run);
        } else if let Err(error) = Checkpoint::begin(store, id) {
            tracing::warn!(%error, "a backup's checkpoint cannot be written");
        }
        let progress = Mutex::new(progress);
        Ok(Self { store, id, mode, scrub, unproven, unfinished, has_late_uploads: AtomicBool::new(false), progress })
    }

    /// A last run without members is this cluster's if this node is older than that run, or if both have the same version
    /// of some key. A restore writes new versions.
    pub(crate) fn check_origin(
        &self,
        cluster: &mut dyn Cluster,
        member_since_ms: Option<u64>,
    ) -> Result<(), BackupError> {
        let is_in_doubt = |last: &&Manifest| member_since_ms.is_none_or(|since_ms| since_ms > last.ended_ms);
        let Some(last) = self.unproven.as_ref().filter(is_in_doubt) else { return Ok(()) };
        for (partition, backup) in (0..).zip(&last.partitions) {
            if PartitionCopy::live(cluster, partition, 0)?.shares_version_with(self.store, backup)? {
                return Ok(());
            }
        }
        Err(BackupError::OtherCluster)
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().expect("a panic ends the process")
    }

    /// Copies all partitions, and stores the manifest. `work` calls [`Run::work`], on any number of threads. Afterwards the
    /// members list the keys that change for some time, so that the next run may be a delta.
    pub(crate) fn complete(
        self,
        cluster: &mut dyn Cluster,
        changes_for: Duration,
        mut work: impl FnMut(&Self, &Pass, &mut dyn Cluster) -> Result<(), BackupError>,
    ) -> Result<CompleteRun, BackupError> {
        let worked = self.copy_all(cluster, changes_for, |pass, cluster| work(&self, pass, cluster));
        // A run does not end before it began, even if the clock has gone back.
        let now_ms = cluster.now_ms().max(self.id.began_ms);
        self.finish(worked, now_ms)
    }

    /// Makes passes until one keeps its cut.
    fn copy_all(
        &self,
        cluster: &mut dyn Cluster,
        changes_for: Duration,
        mut work: impl FnMut(&Pass, &mut dyn Cluster) -> Result<(), BackupError>,
    ) -> Result<Consistency, BackupError> {
        let mut number = 0;
        loop {
            let pass = Pass::begin(cluster, number)?;
            let worked = work(&pass, cluster);
            pass.end_cut(cluster, changes_for);
            worked?;
            number += 1;
            match (pass.loss.get(), &pass.cut) {
                (Some(_), Some(cut)) if bugs::LOST_CUT_COUNTS.is_on() => return Ok(pass.as_read(cut)),
                (Some(_), _) if number < PASSES_MAX => cluster.pause(LOST_CUT_PAUSES[number - 1]),
                (Some(why), _) => return Ok(Consistency::CutsLost(why.clone())),
                (None, Some(cut)) => return Ok(pass.as_read(cut)),
                (None, None) => return Ok(Consistency::KeyByKey),
            }
        }
    }

    /// Replaces the users, keyspaces and functions, so that they are those just after a cut.
    pub(crate) fn set_facts(&self, facts: ClusterFacts) {
        self.progress().manifest.cluster = facts;
    }

    /// Backs partitions up until the pass has none left. Several threads may call it, and a failure stops them all.
    pub(crate) fn work(&self, pass: &Pass, cluster: &mut dyn Cluster) -> Result<(), BackupError> {
        let partitions = self.progress().manifest.partitions.len();
        let taken = std::iter::repeat_with(|| pass.next.fetch_add(1, Ordering::Relaxed));
        for partition in taken.take_while(|partition| *partition < partitions) {
            let backup =
                self.copy(pass, cluster, partition).inspect_err(|_| pass.next.store(partitions, Ordering::Relaxed))?;
            let mut progress = self.progress();
            progress.manifest.partitions[partition] = backup;
            progress.done += usize::from(pass.number == 0);
            if cluster.now_ms().abs_diff(progress.manifest.ended_ms) >= CHECKPOINT_EVERY_MS {
                progress.save(self.store, cluster.now_ms());
            }
        }
        Ok(())
    }

    fn copy(&self, pass: &Pass, cluster: &mut dyn Cluster, partition: usize) -> Result<PartitionBackup, BackupError> {
        let mut last = self.progress().manifest.partitions[partition].clone();
        // A later pass builds on layers that the first has checked or written.
        let mode = if pass.number == 0 { self.mode } else { RunMode::Incremental };
        if pass.number == 0 {
            self.scrub.drop_damaged(self.store, partition, &mut last)?;
        }
        let order = Order {
            run: self.id,
            partition: u16::try_from(partition).expect("at most 16384 partitions"),
            layer: self.id.of_attempt(pass.number * LAYERS_PER_PASS + ATTEMPTS_MAX),
            last,
            is_full: mode != RunMode::Incremental,
            uploaders: pass.uploaders(),
        };
        let offered = pass.cut().map_or(Offered::Kept, |cut| pass.uploaders.offer(cluster, cut, &order));
        if matches!(offered, Offered::Failed) {
            self.has_late_uploads.store(true, Ordering::Relaxed);
        }
        let (backup, source) = match offered {
            Offered::Uploaded(backup, source) => (backup, source),
            Offered::Kept | Offered::Failed => self.copy_here(pass, cluster, order.partition, &order.last, mode)?,
        };
        pass.sources().insert(partition, source);
        pass.cut().inspect(|cut| cut.release(order.partition));
        Ok(backup)
    }

    fn copy_here(
        &self,
        pass: &Pass,
        cluster: &mut dyn Cluster,
        partition: u16,
        last: &PartitionBackup,
        mode: RunMode,
    ) -> Result<(PartitionBackup, Source), BackupError> {
        let mut attempt = 0;
        loop {
            let layer =
                Layer { partition: partition.into(), run: self.id.of_attempt(pass.number * LAYERS_PER_PASS + attempt) };
            let cut = pass.cut();
            cluster.share_rate(pass.uploaders());
            let copy = match cut {
                Some(cut) => PartitionCopy::at_cut(cluster, partition, attempt, cut),
                None => PartitionCopy::live(cluster, partition, attempt),
            };
            attempt += 1;
            match copy.and_then(|copy| copy.run(self.store, layer, last, mode)) {
                // A refusal that has another cause comes again without the cut.
                Err(BackupError::Refused(why)) if cut.is_some() && attempt < ATTEMPTS_MAX => {
                    pass.lose_cut(cluster, why)
                }
                Err(BackupError::Read(why)) if cut.is_some() && (CUT_ATTEMPTS_MAX..ATTEMPTS_MAX).contains(&attempt) => {
                    pass.lose_cut(cluster, why)
                }
                Err(BackupError::Read(_) | BackupError::Key(_)) if attempt < ATTEMPTS_MAX => {
                    cluster.pause(ATTEMPT_PAUSE)
                }
                result => return result,
            }
        }
    }

    /// Writes the manifest, or a checkpoint if a worker has failed. It deletes the objects of failed attempts.
    fn finish(self, worked: Result<Consistency, BackupError>, now_ms: u64) -> Result<CompleteRun, BackupError> {
        let mut progress = self.progress();
        let mut has_leftovers = true;
        let stored = StoredLayers::list(self.store).inspect(|stored| {
            let needed: BTreeSet<_> = progress.manifest.layers().map(|(layer, _)| layer).collect();
            let is_own = |layer: Layer| {
                (0..PASSES_MAX * LAYERS_PER_PASS).any(|attempt| layer.run == self.id.of_attempt(attempt))
            };
            let deleted = stored.delete(self.store, |layer| is_own(layer) && !needed.contains(&layer));
            has_leftovers = deleted.is_err() || self.has_late_uploads.load(Ordering::Relaxed);
            warn_of_leftovers(deleted);
        });
        let result = worked.and_then(|consistency| self.commit(&progress, &stored?, consistency, now_ms));
        match result {
            Err(_) if progress.done > 0 => _ = progress.save(self.store, now_ms),
            Err(_) if progress.has_saved || has_leftovers => {}
            Err(_) => warn_of_leftovers(Checkpoint::delete(self.store, self.id)),
            Ok(_) => {
                let mut runs = self.unfinished.iter().chain([&self.id]);
                warn_of_leftovers(runs.try_for_each(|run| Checkpoint::delete(self.store, *run)));
            }
        }
        result
    }

    fn commit(
        &self,
        progress: &Progress,
        stored: &StoredLayers,
        consistency: Consistency,
        now_ms: u64,
    ) -> Result<CompleteRun, BackupError> {
        assert_eq!(progress.done, progress.manifest.partitions.len(), "a backup has every partition");
        check_time(self.id.began_ms, now_ms)?;
        let manifest = Manifest { ended_ms: now_ms, scrub_next: self.scrub.next, ..progress.manifest.clone() };
        // An object may have gone since the run began.
        manifest.layers().try_for_each(|(layer, bytes)| stored.check(self.store, layer, bytes))?;
        let cut_ms = match &consistency {
            // A key that the run could not read is of an earlier moment.
            Consistency::OneCut(cut) if manifest.unreadable_keys() == 0 => Some(cut.unix_ms),
            _ => None,
        };
        let run = StoredRun::new(manifest, cut_ms);
        run.write(self.store)?;
        Ok(CompleteRun { stored: run, consistency })
    }
}

/// Refuses to go on with a run whose objects retention may delete.
pub(super) fn check_time(began_ms: u64, now_ms: u64) -> Result<(), BackupError> {
    match u128::from(now_ms.saturating_sub(began_ms)) < RUN_TIME_MAX.as_millis() {
        true => Ok(()),
        false => Err(BackupError::Refused("the run has taken a day: raise backup-rate".to_owned())),
    }
}
