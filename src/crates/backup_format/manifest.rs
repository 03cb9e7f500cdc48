//! A run's name and its manifest, which is one line of JSON. A run without a manifest is no backup.
//!
//! Release 37082b4a writes none of the fields that have a default, and ignores them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::{Duration, SystemTime};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::BackupError;
use crate::layer::Layer;
use crate::store::{Store, UNREADABLE};

/// The format that this version writes, and the newest that it reads.
pub const FORMAT: u32 = 1;
/// A run that claims to begin later than this from now was made with a wrong clock.
const SKEW_MS_MAX: u64 = 600_000;
/// The last millisecond of the year 9999.
const TIME_MS_MAX: u64 = 253_402_300_799_999;

/// A run's start, and random bits that tell it from a run of another node. Its text is `20270131T020000.000Z-5f3a9c01`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct RunId {
    /// In Unix milliseconds, by the clock of the node that made the run.
    pub began_ms: u64,
    /// Drawn when the run begins.
    pub random: u32,
}

fn time_of(unix_ms: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(unix_ms.min(TIME_MS_MAX))
}

impl RunId {
    /// Accepts only the exact text of a name.
    pub fn parse(text: &str) -> Option<Self> {
        let (time, random) = text.split_once('-').filter(|(time, _)| time.len() == 20 && time.is_ascii())?;
        let time = format!("{}-{}-{}:{}:{}", &time[..4], &time[4..6], &time[6..11], &time[11..13], &time[13..]);
        let since = humantime::parse_rfc3339(&time).ok()?.duration_since(SystemTime::UNIX_EPOCH).ok()?;
        let id = Self { began_ms: since.as_millis().try_into().ok()?, random: u32::from_str_radix(random, 16).ok()? };
        (id.to_string() == text).then_some(id)
    }

    /// Its start, as in RFC 3339.
    pub fn time(self) -> impl fmt::Display {
        humantime::format_rfc3339_seconds(time_of(self.began_ms))
    }

    /// The name of its manifest's object.
    pub fn manifest_name(self) -> String {
        format!("runs/{self}")
    }

    /// The name of the layer that an attempt at a partition writes.
    pub fn of_attempt(self, attempt: usize) -> Self {
        Self { random: self.random.wrapping_add(attempt as u32), ..self }
    }

    /// The runs that have an object in a directory, the oldest first.
    pub(crate) fn list(store: &Store, directory: &str) -> Result<Vec<Self>, BackupError> {
        let objects = store.list(directory)?;
        let mut runs: Vec<_> = objects.iter().filter_map(|(name, _)| Self::parse(name.split_once('/')?.1)).collect();
        runs.sort_unstable();
        Ok(runs)
    }

    /// Whether a wrong clock has dated it. Otherwise it would stay the newest run.
    pub fn is_in_future(self, now_ms: u64) -> bool {
        self.began_ms > now_ms.saturating_add(SKEW_MS_MAX)
    }
}

impl fmt::Display for RunId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = humantime::format_rfc3339_millis(time_of(self.began_ms)).to_string().replace(['-', ':'], "");
        write!(formatter, "{time}-{:08x}", self.random)
    }
}

impl TryFrom<String> for RunId {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Self::parse(&text).ok_or("no name of a run")
    }
}

impl From<RunId> for String {
    fn from(id: RunId) -> Self {
        id.to_string()
    }
}

/// One partition in a run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionBackup {
    /// The keys that its layers have together.
    pub keys: u64,
    /// A fingerprint of all versions that the replicas have listed; 0 if the next run must compare them one by one.
    pub digest: u64,
    /// The runs whose layers make it up, each with its bytes. The base comes first.
    pub layers: Vec<(RunId, u64)>,
    /// The keys that this run has skipped.
    #[serde(default, skip_serializing_if = "UnreadableKeys::is_empty")]
    pub unreadable: UnreadableKeys,
}

/// The keys that a run could not read. It has those of their older versions that its layers have.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnreadableKeys {
    /// All of them, also those without an entry in `errors`.
    pub count: u64,
    /// The first ones, each with its cause.
    pub errors: Vec<String>,
}

impl UnreadableKeys {
    /// The most errors that are kept.
    pub const ERRORS_MAX: usize = 10;

    /// Whether the run has read every key.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }
}

/// A keyspace, as a restore creates it again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyspaceBackup {
    /// The number of its database.
    pub database: u8,
    /// The prefix of its keys.
    #[serde(with = "base64_text")]
    pub prefix: Vec<u8>,
    /// The fields and values of KEYSPACE SET.
    pub policy: Vec<String>,
}

/// The facts of a cluster beside its keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterFacts {
    /// Its id, in hexadecimal.
    pub id: String,
    /// The keyspaces of all databases.
    pub keyspaces: Vec<KeyspaceBackup>,
    /// The text of an ACL file, with the hashes of the passwords.
    #[serde(with = "base64_text")]
    pub users: Vec<u8>,
    /// The deleted users, whose certificates stay refused, if certificates log clients in.
    #[serde(default)]
    pub deleted_users: Vec<String>,
    /// The ids of its nodes.
    #[serde(default)]
    pub members: Vec<u64>,
    /// The payload of FUNCTION DUMP; empty without libraries.
    #[serde(default, with = "base64_text", skip_serializing_if = "Vec::is_empty")]
    pub libraries: Vec<u8>,
    /// Its name; `None` for a standalone node, and in the runs of earlier releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
}

impl ClusterFacts {
    /// A cluster's id follows from its secret, so a rebuilt one has the same. But all its nodes have new ids. One that is
    /// restored from snapshots has the same nodes too, but another name.
    pub fn is_same(&self, later: &Self) -> bool {
        let is_unknown = self.members.is_empty() || later.members.is_empty();
        self.id == later.id
            && (is_unknown || self.members.iter().any(|member| later.members.contains(member)))
            && self.name.as_ref().zip(later.name.as_ref()).is_none_or(|(name, later)| name == later)
    }
}

/// All that a restore needs to find a run's data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The [`FORMAT`] of its writer.
    pub format: u32,
    /// The run that it describes.
    pub run: RunId,
    /// In Unix milliseconds. A checkpoint has the time at which it was saved.
    pub ended_ms: u64,
    /// The cluster that was backed up.
    pub cluster: ClusterFacts,
    /// Every partition, by its number.
    pub partitions: Vec<PartitionBackup>,
    /// The first partition that the next run rereads.
    #[serde(default)]
    pub scrub_next: usize,
}

impl Manifest {
    /// The runs that have a manifest, the oldest first.
    pub fn list(store: &Store) -> Result<Vec<RunId>, BackupError> {
        RunId::list(store, "runs")
    }

    /// The runs after the newest manifest of which the store has layers, although they are not unfinished: their
    /// manifests are lost. The oldest comes first. Version 0.3 has no checkpoint in the first seconds of a run, so such a
    /// run also counts while it is in progress, or if its node died then.
    pub fn lost(store: &Store) -> Result<Vec<RunId>, BackupError> {
        // A run writes a checkpoint, layers and its manifest, and then deletes the checkpoint. In this order of the
        // listings, one that is in progress shows a checkpoint or a manifest beside its layers.
        let layers = store.list("data")?;
        let checkpoints = Checkpoint::list(store)?;
        let runs = Self::list(store)?;
        // The attempts of a run share its time.
        let mut known: BTreeSet<u64> = runs.iter().map(|run| run.began_ms).collect();
        for Checkpoint { run, manifest } in &checkpoints {
            known.insert(run.began_ms);
            known.extend(manifest.iter().flat_map(Self::layers).map(|(layer, _)| layer.run.began_ms));
        }
        let newest_ms = runs.last().map_or(0, |run| run.began_ms);
        let mut lost = BTreeMap::new();
        for Layer { run, .. } in layers.iter().filter_map(|(name, _)| Layer::of_object(name)) {
            if run.began_ms > newest_ms && !known.contains(&run.began_ms) {
                lost.entry(run.began_ms).and_modify(|first: &mut RunId| *first = run.min(*first)).or_insert(run);
            }
        }
        Ok(lost.into_values().collect())
    }

    /// The newest manifest that is not damaged.
    pub fn newest(store: &Store, now_ms: u64) -> Result<Option<Self>, BackupError> {
        let (future, past): (Vec<_>, Vec<_>) = Self::list(store)?.into_iter().partition(|run| run.is_in_future(now_ms));
        let mut result = Ok(None);
        for run in past.into_iter().rev().chain(future) {
            match Self::read(store, run) {
                // It may be intact, and another cluster's.
                Err(error @ BackupError::Damaged(_, UNREADABLE)) => result = Err(error),
                Err(error @ BackupError::Damaged(..)) => tracing::warn!(%error, "an earlier backup is damaged"),
                other => return other.map(Some),
            }
        }
        result
    }

    /// Reads a run's manifest. A newer format is refused.
    pub fn read(store: &Store, run: RunId) -> Result<Self, BackupError> {
        read_object(store, &run.manifest_name())
    }

    /// Stores it, which makes the run a backup. All its layers must be stored already.
    pub fn write(&self, store: &Store) -> Result<(), BackupError> {
        store.put(&self.run.manifest_name(), serde_json::to_vec(self).expect("it has no map")).map(drop)
    }

    /// The keys of all partitions.
    pub fn keys(&self) -> u64 {
        self.partitions.iter().map(|partition| partition.keys).sum()
    }

    /// The keys that the run could not read.
    pub fn unreadable_keys(&self) -> u64 {
        self.partitions.iter().map(|partition| partition.unreadable.count).sum()
    }

    /// Fails if the run could not read some keys.
    pub fn require_complete(&self) -> Result<(), BackupError> {
        let errors = self.partitions.iter().flat_map(|partition| partition.unreadable.errors.iter().cloned());
        let errors = errors.take(UnreadableKeys::ERRORS_MAX).collect::<Vec<_>>().join("; ");
        match self.unreadable_keys() {
            0 => Ok(()),
            count => Err(BackupError::Key(format!("the run {} has all keys but {count}: {errors}", self.run))),
        }
    }

    /// Each layer and its bytes.
    pub fn layers(&self) -> impl Iterator<Item = (Layer, u64)> {
        self.partitions.iter().enumerate().flat_map(|(partition, backup)| {
            backup.layers.iter().map(move |&(run, bytes)| (Layer { partition, run }, bytes))
        })
    }

    /// A partition's layers, the base first.
    pub(crate) fn layers_of(&self, partition: usize) -> Vec<Layer> {
        self.partitions[partition].layers.iter().map(|&(run, _)| Layer { partition, run }).collect()
    }
}

/// Reads a manifest or a checkpoint. A newer format is refused.
pub(crate) fn read_object<T: DeserializeOwned>(store: &Store, name: &str) -> Result<T, BackupError> {
    #[derive(Deserialize)]
    struct Format {
        format: u32,
    }
    let content = store.get(name)?;
    if serde_json::from_slice(&content).is_ok_and(|Format { format }| format > FORMAT) {
        return Err(BackupError::Refused(format!("a newer version has written {name}: upgrade this one")));
    }
    serde_json::from_slice(&content).map_err(|_| BackupError::malformed(name))
}

/// A manifest with the fields that version 0.3 does not know. That version ignores them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredRun {
    #[serde(flatten)]
    manifest: Manifest,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cut: Option<StoredCut>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct StoredCut {
    unix_ms: u64,
}

impl StoredRun {
    /// A run whose keys are all of the moment `cut_ms`, or else of different moments.
    pub fn new(manifest: Manifest, cut_ms: Option<u64>) -> Self {
        Self { manifest, cut: cut_ms.map(|unix_ms| StoredCut { unix_ms }) }
    }

    /// As [`Manifest::read`].
    pub fn read(store: &Store, run: RunId) -> Result<Self, BackupError> {
        read_object(store, &run.manifest_name())
    }

    /// As [`Manifest::write`].
    pub fn write(&self, store: &Store) -> Result<(), BackupError> {
        store.put(&self.manifest.run.manifest_name(), serde_json::to_vec(self).expect("its keys are text")).map(drop)
    }

    /// The fields that all versions know.
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// The same, by value.
    pub fn into_manifest(self) -> Manifest {
        self.manifest
    }

    /// The moment of which all its keys are, in Unix milliseconds; `None` if the run is not consistent.
    pub fn cut_ms(&self) -> Option<u64> {
        self.cut.map(|cut| cut.unix_ms)
    }
}

/// The saved progress of an unfinished run.
pub struct Checkpoint {
    /// The unfinished run.
    pub run: RunId,
    /// `None` if it is damaged, or if the run has saved no progress yet.
    pub manifest: Option<Manifest>,
}

impl Checkpoint {
    fn name(run: RunId) -> String {
        format!("checkpoints/{run}")
    }

    /// The oldest comes first.
    pub fn list(store: &Store) -> Result<Vec<Self>, BackupError> {
        let read = |run| match read_object(store, &Self::name(run)) {
            Err(BackupError::Damaged(..)) => Ok(Self { run, manifest: None }),
            manifest => Ok(Self { run, manifest: Some(manifest?) }),
        };
        Self::runs(store)?.into_iter().map(read).collect()
    }

    /// The unfinished runs, the oldest first.
    pub fn runs(store: &Store) -> Result<Vec<RunId>, BackupError> {
        RunId::list(store, "checkpoints")
    }

    /// Marks a run as unfinished before it stores a layer: see [`Manifest::lost`]. Version 0.3 takes the mark for a damaged
    /// checkpoint, which it ignores and later deletes.
    pub fn begin(store: &Store, run: RunId) -> Result<(), BackupError> {
        store.put(&Self::name(run), b"{}".to_vec()).map(drop)
    }

    /// Creates or replaces the checkpoint of the manifest's run.
    pub fn write(store: &Store, manifest: &Manifest) -> Result<(), BackupError> {
        store.put(&Self::name(manifest.run), serde_json::to_vec(manifest).expect("it has no map")).map(drop)
    }

    /// Deletes a run's checkpoint, if it has one.
    pub fn delete(store: &Store, run: RunId) -> Result<(), BackupError> {
        store.delete(&Self::name(run))
    }
}

mod base64_text {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(bytes))
    }

    pub(super) fn deserialize<'a, D: Deserializer<'a>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        STANDARD.decode(String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}
