//! The cut that a run reads: it takes and renews that cut, and finds the replicas whose views have each partition.
//!
//! Invariant: each commit record is read once, before its partition is released. So all keys of a batch get the same
//! outcome, whichever replicas they come from (rule BK6).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use annulus_cluster::base::ids::NodeId;
use annulus_cluster::transaction::decision::{self, Outcome};
use annulus_engine::CutId;
use annulus_object::Clock;
use annulus_object::value::transaction::{BatchId, CommitRecord, Image};

use super::BackupError;
use super::cluster::{self, Client};
use crate::bugs;
use crate::client::{Pipeline, Reply};
use crate::commands::backup::wire::{self, Input, ReplicaAtCut, TakenCut, Wanted};
use crate::commands::backup::{HASHES_MAX, NO_CUT};
use crate::commands::read_object::{ReadObject, without_evicted};

/// The members hear this often which partitions they may forget. They drop their views after a minute without that.
const RENEW_EVERY_MS: u64 = 250;

/// A cut of which the members keep their views, until [`Cut::end`].
pub(super) struct Cut {
    taken: TakenCut,
    progress: Mutex<Progress>,
}

#[derive(Default)]
struct Progress {
    /// So many partitions, from the first on, are copied.
    released: u32,
    /// The later ones that are copied too.
    copied: BTreeSet<u32>,
    renewed_ms: u64,
    /// The members whose last request has failed. They are asked last.
    failing: BTreeSet<NodeId>,
    /// From the commit records that were read.
    decisions: BTreeMap<u16, Decisions>,
    /// The leader has read all commit records, and this member reads none.
    has_all_decisions: bool,
}

/// All that a commit record says about intents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Decisions {
    /// The entry of a batch up to this clock may have been evicted or flushed before its intents.
    pub(super) lost: Clock,
    pub(super) committed: BTreeSet<BatchId>,
}

impl Decisions {
    fn of(record: CommitRecord) -> Self {
        Self { lost: record.lost, committed: record.entries.into_keys().collect() }
    }

    fn without_record(flushed_to: Clock) -> Self {
        Self::of(decision::open(None, flushed_to))
    }

    fn image_of(&self, batch: BatchId) -> Image {
        let mut record = CommitRecord::default();
        record.lost = self.lost;
        record.entries.extend(self.committed.get(&batch).map(|batch| (*batch, Vec::new())));
        let (Outcome::Decided(image) | Outcome::Unlisted(image)) = decision::resolve(&mut record, batch);
        image
    }
}

/// One replica's state of a key or a page. Its name and its object are empty if it had none.
pub(super) struct StoredObject {
    pub(super) name: Vec<u8>,
    /// In its keyspace, the last write wins.
    pub(super) is_lww: bool,
    pub(super) object: Vec<u8>,
    /// The size and the checksum of the whole object, while only its first slices are read.
    whole: (usize, u32),
}

impl StoredObject {
    fn take(input: &mut Input<'_>) -> Option<Self> {
        Some(Self {
            name: input.bytes()?.to_vec(),
            is_lww: input.byte()? != 0,
            whole: (input.number()?, input.number()?),
            object: input.bytes()?.to_vec(),
        })
    }
}

/// A replica's reply to KEYS.
pub(super) struct ReplicaRead {
    pub(super) replica: ReplicaAtCut,
    /// The first of the objects that were wanted: at least one, and fewer than all if they are large.
    pub(super) objects: Vec<StoredObject>,
}

/// The replicas from which a partition is read.
#[derive(Debug, Clone)]
pub(super) struct Majority {
    pub(super) nodes: Vec<NodeId>,
    /// Their highest eviction horizon before the first key was read.
    pub(super) evicted_to: Clock,
}

/// Why a replica has not answered a read of the cut.
enum Unanswered {
    /// It will not do so later either.
    NoView(String),
    Failed(BackupError),
}

impl From<Unanswered> for BackupError {
    /// The next attempt at the partition may find other replicas.
    fn from(unanswered: Unanswered) -> Self {
        match unanswered {
            Unanswered::NoView(why) => Self::Read(why),
            Unanswered::Failed(error) => error,
        }
    }
}

impl Cut {
    /// Takes a cut. The inner error says why there is none.
    pub(super) fn take(cluster: &mut dyn Client) -> Result<Result<Self, String>, BackupError> {
        match cluster.ask(&Pipeline::of(&[b"DYN.BACKUP", b"CUT"]))?.remove(0) {
            Reply::Error(why) => Ok(Err(why.strip_prefix(NO_CUT).unwrap_or(&why).trim_start().to_owned())),
            reply => {
                let taken = reply.into_bytes().and_then(|reply| TakenCut::decode(&reply));
                let taken = taken.ok_or_else(BackupError::unexpected_reply)?;
                let progress = Progress { renewed_ms: cluster.now_ms(), ..Progress::default() };
                Ok(Ok(Self { taken, progress: Mutex::new(progress) }))
            }
        }
    }

    pub(super) fn id(&self) -> CutId {
        self.taken.id
    }

    pub(super) fn partitions(&self) -> usize {
        self.taken.partitions as usize
    }

    pub(super) fn unix_ms(&self) -> u64 {
        self.taken.unix_ms
    }

    /// The marker of the last FLUSHALL before it.
    pub(super) fn flushed_to(&self) -> Clock {
        self.taken.flushed_to
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().expect("a panic ends the process")
    }

    /// Lets the members forget a partition that the run has copied.
    pub(super) fn release(&self, partition: u16) {
        let progress = &mut *self.progress();
        assert!(progress.decisions.contains_key(&partition), "other partitions may need its commit record");
        progress.copied.insert(partition.into());
        while progress.copied.remove(&progress.released) {
            progress.released += 1;
        }
    }

    /// Lets the members drop their views. For some time they go on listing the keys that change.
    pub(super) fn end(&self, cluster: &mut dyn Client, changes_for: Duration) {
        self.tell(cluster, b"END", changes_for.as_secs());
    }

    /// Call it at least once a second while the cut is needed.
    pub(super) fn maybe_renew(&self, cluster: &mut dyn Client) {
        let mut progress = self.progress();
        if cluster.now_ms().abs_diff(progress.renewed_ms) >= RENEW_EVERY_MS {
            progress.renewed_ms = cluster.now_ms();
            let released = progress.released;
            drop(progress);
            self.tell(cluster, b"RENEW", released.into());
        }
    }

    fn tell(&self, cluster: &mut dyn Client, verb: &[u8], count: u64) {
        let id = self.taken.id.to_string();
        let count = count.to_string();
        // A member that hears nothing keeps its view for a minute.
        let _ = cluster.ask(&Pipeline::of(&[b"DYN.BACKUP", b"CUT", id.as_bytes(), verb, count.as_bytes()]));
    }

    /// The replicas whose views of a partition count, in the order of the ring.
    pub(super) fn replicas(&self, partition: u16) -> &[NodeId] {
        self.taken.replicas.get(&partition).map_or(&[], Vec::as_slice)
    }

    /// The node through which it is read.
    pub(super) fn nearest(&self) -> NodeId {
        self.taken.nearest
    }

    /// As much of it as a member needs to read one partition.
    pub(super) fn part_for(&self, member: NodeId, partition: u16) -> TakenCut {
        let TakenCut { id, unix_ms, flushed_to, partitions, .. } = self.taken;
        let replicas = [(partition, self.replicas(partition).to_vec())].into();
        TakenCut { id, unix_ms, flushed_to, nearest: member, partitions, replicas }
    }

    /// The inverse of [`Cut::part_for`], with the result of the leader's [`Cut::all_decisions`].
    pub(super) fn of_leader(taken: TakenCut, decisions: BTreeMap<u16, Decisions>, now_ms: u64) -> Self {
        let progress = Progress { renewed_ms: now_ms, decisions, has_all_decisions: true, ..Progress::default() };
        Self { taken, progress: Mutex::new(progress) }
    }

    /// Reads the commit records that are not read yet. The result leaves out those that decide as an absent one.
    pub(super) fn all_decisions(&self, cluster: &mut dyn Client) -> Result<BTreeMap<u16, Decisions>, BackupError> {
        let mut all = BTreeMap::new();
        for partition in (0..self.partitions()).flat_map(u16::try_from) {
            let decisions = self.with_decisions(cluster, partition, Decisions::clone)?;
            if decisions != Decisions::without_record(self.flushed_to()) {
                all.insert(partition, decisions);
            }
        }
        Ok(all)
    }

    /// Sends VERSIONS or KEYS to a replica's view.
    fn ask(
        &self,
        cluster: &mut dyn Client,
        subcommand: &[u8],
        (node, partition): (NodeId, u16),
        argument: &[u8],
    ) -> Result<Vec<u8>, Unanswered> {
        self.maybe_renew(cluster);
        let number = node.raw().to_string();
        let partition = partition.to_string();
        let id = self.taken.id.to_string();
        let command = [b"DYN.BACKUP", subcommand, number.as_bytes(), partition.as_bytes(), argument, id.as_bytes()];
        match cluster.ask(&Pipeline::of(&command)).map_err(Unanswered::Failed)?.remove(0) {
            Reply::Error(ref why) if let Some(why) = why.strip_prefix(NO_CUT) => {
                self.progress().failing.insert(node);
                Err(Unanswered::NoView(format!("on node {node},{why}")))
            }
            Reply::Error(why) => {
                if cluster::is_transient(&why) {
                    self.progress().failing.insert(node);
                }
                Err(Unanswered::Failed(cluster::replica_error(why)))
            }
            reply => {
                self.progress().failing.remove(&node);
                reply.into_bytes().ok_or_else(|| Unanswered::Failed(BackupError::unexpected_reply()))
            }
        }
    }

    /// One step of the versions that a replica had.
    pub(super) fn versions(
        &self,
        cluster: &mut dyn Client,
        replica: (NodeId, u16),
        cursor: &[u8],
    ) -> Result<Vec<u8>, BackupError> {
        Ok(self.ask(cluster, b"VERSIONS", replica, cursor)?)
    }

    /// The objects that a replica had.
    pub(super) fn read(
        &self,
        cluster: &mut dyn Client,
        replica: (NodeId, u16),
        wanted: &[Wanted],
    ) -> Result<ReplicaRead, BackupError> {
        Ok(self.try_read(cluster, replica, wanted)?)
    }

    fn try_read(
        &self,
        cluster: &mut dyn Client,
        replica: (NodeId, u16),
        wanted: &[Wanted],
    ) -> Result<ReplicaRead, Unanswered> {
        let mut read = self.read_slices(cluster, replica, 0, &wanted[..wanted.len().min(HASHES_MAX)])?;
        let position = read.objects.len() - 1;
        let last = &mut read.objects[position];
        while last.object.len() < last.whole.0 {
            let next = self.read_slices(cluster, replica, last.object.len(), &wanted[position..=position])?;
            let next = &next.objects[0];
            if next.whole != last.whole || next.object.is_empty() {
                // One of its siblings has expired meanwhile.
                return Err(Unanswered::Failed(BackupError::Read("a large value has changed its size".to_owned())));
            }
            last.object.extend_from_slice(&next.object);
        }
        Ok(read)
    }

    /// One KEYS. The first object begins at an offset, and the last may be incomplete.
    fn read_slices(
        &self,
        cluster: &mut dyn Client,
        replica: (NodeId, u16),
        offset: usize,
        wanted: &[Wanted],
    ) -> Result<ReplicaRead, Unanswered> {
        let reply = self.ask(cluster, b"KEYS", replica, &wire::encode_wanted(offset, wanted))?;
        let mut input = Input::new(&reply);
        let replica = ReplicaAtCut::take(&mut input);
        let objects = input.all(StoredObject::take);
        match (replica, objects) {
            (Some(replica), Some(objects)) if (1..=wanted.len()).contains(&objects.len()) => {
                Ok(ReplicaRead { replica, objects })
            }
            _ => Err(Unanswered::Failed(BackupError::unexpected_reply())),
        }
    }

    /// The replicas that may have a view of a partition, in the order in which an attempt asks them.
    fn candidates(&self, partition: u16, attempt: usize) -> Vec<NodeId> {
        let mut nodes = self.replicas(partition).to_vec();
        nodes.sort_by_key(|node| *node != self.taken.nearest);
        let turns = attempt % nodes.len().max(1);
        nodes.rotate_left(turns);
        let progress = self.progress();
        nodes.sort_by_key(|node| progress.failing.contains(node));
        nodes
    }

    /// Finds a majority of a partition's replicas that had the same routes at the cut (rule BK4), and reads its commit record
    /// from them. [`BackupError::Refused`] means that the cut is lost.
    pub(super) fn majority(
        &self,
        cluster: &mut dyn Client,
        partition: u16,
        attempt: usize,
    ) -> Result<Majority, BackupError> {
        let mut by_routes = BTreeMap::<_, Vec<(NodeId, ReplicaRead)>>::new();
        let mut why_lost = format!("too few replicas of partition {partition} have taken the cut with the same routes");
        let mut failure = None;
        for node in self.candidates(partition, attempt) {
            match self.try_read(cluster, (node, partition), &[Wanted::CommitRecord]) {
                Ok(read) if read.replica.flushed_to != self.flushed_to() => {
                    "a FLUSHALL has run".clone_into(&mut why_lost)
                }
                Ok(read) => {
                    let needed = if bugs::ONE_VIEW_IS_ENOUGH.is_on() { 1 } else { read.replica.replicas / 2 + 1 };
                    let agreeing = by_routes.entry(read.replica.routes).or_default();
                    agreeing.push((node, read));
                    if agreeing.len() >= needed {
                        if !self.progress().has_all_decisions {
                            let record =
                                self.commit_record_in(agreeing.iter().map(|(_, read)| read), cluster.now_ms())?;
                            self.progress().decisions.entry(partition).or_insert(Decisions::of(record));
                        }
                        let horizons = agreeing.iter().map(|(_, read)| read.replica.evicted_to);
                        return Ok(Majority {
                            nodes: agreeing.iter().map(|(node, _)| *node).collect(),
                            evicted_to: horizons.fold(Clock::ZERO, Clock::max),
                        });
                    }
                }
                Err(Unanswered::NoView(why)) => why_lost = why,
                Err(Unanswered::Failed(error)) => failure = Some(error),
            }
        }
        Err(match failure {
            // The fault is not that of the key whose intent has led here.
            Some(BackupError::Key(why)) => {
                BackupError::Read(format!("the commit record of partition {partition}: {why}"))
            }
            Some(error) => error,
            None => BackupError::Refused(why_lost),
        })
    }

    /// Merges the replicas' commit records, as the prepare phase of a round would.
    fn commit_record_in<'a>(
        &self,
        reads: impl Iterator<Item = &'a ReplicaRead> + Clone,
        now_ms: u64,
    ) -> Result<CommitRecord, BackupError> {
        let objects: Vec<&[u8]> = reads.clone().map(|read| &read.objects[0].object[..]).collect();
        let merged = annulus_cluster::merge_replicas(&objects).ok_or_else(BackupError::unexpected_reply)?;
        let horizon = reads.map(|read| read.replica.evicted_to).fold(self.flushed_to(), Clock::max);
        let merged = without_evicted(&merged, horizon);
        let stored = ReadObject::new(&merged, now_ms).shown().and_then(|shown| shown.value);
        let stored = stored.map(|stored| CommitRecord::decode(stored).ok_or_else(BackupError::unexpected_reply));
        Ok(decision::open(stored.transpose()?, horizon))
    }

    /// The image that a batch's intents stand for: the one that a recovery from the cut would choose.
    pub(super) fn image_of(&self, cluster: &mut dyn Client, batch: BatchId) -> Result<Image, BackupError> {
        if bugs::CUT_ABORTS_INTENTS.is_on() {
            return Ok(Image::Before);
        } else if bugs::CUT_COMMITS_INTENTS.is_on() {
            return Ok(Image::After);
        }
        self.with_decisions(cluster, batch.partition(), |decisions| decisions.image_of(batch))
    }

    /// Looks at a partition's decisions. Its commit record is read if that has not happened yet.
    fn with_decisions<T>(
        &self,
        cluster: &mut dyn Client,
        partition: u16,
        look: impl FnOnce(&Decisions) -> T,
    ) -> Result<T, BackupError> {
        let is_known = |progress: &Progress| progress.has_all_decisions || progress.decisions.contains_key(&partition);
        if !is_known(&self.progress()) {
            self.majority(cluster, partition, 0)?;
        }
        let absent = Decisions::without_record(self.flushed_to());
        Ok(look(self.progress().decisions.get(&partition).unwrap_or(&absent)))
    }
}
