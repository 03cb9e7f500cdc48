//! Backs one partition up: lists the versions of a majority of its replicas, and reads the keys that the last run lacks.
//!
//! A write that a majority has acknowledged is in one of the lists. So its key has another fingerprint than in the last
//! run, or the lists differ. Either way the key is read again, from a majority. With a cut, both the list and the keys
//! are of that moment.
//!
//! Invariant: an entry has a fingerprint only if its content is at least as new as these versions. With differing lists
//! the read may miss the newest, so the entry is [`UNCERTAIN`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use annulus_cluster::base::ids::NodeId;
use annulus_object::Clock;

use super::BackupError;
use super::cluster::{self, Client, Cluster, KeyReads};
use super::collection::{self, CopiedKey, LiveKey};
use super::contents::Damage;
use super::cut::Cut;
use super::cut_reader::CutReader;
use super::layer::{EntryId, Index, Layer, LayerWriter, UNCERTAIN};
use super::manifest::{PartitionBackup, UnreadableKeys};
use super::run::RunMode;
use super::store::Store;
use crate::client::{Pipeline, Reply};
use crate::commands::backup::wire::{self, Input};

/// A partition is tried this often. That outlasts the failure detector, and a handoff.
pub(super) const ATTEMPTS_MAX: usize = 15;
/// The cut counts as lost after so many attempts at a partition, because too few of its views answer.
pub(super) const CUT_ATTEMPTS_MAX: usize = 5;
/// The time between two attempts at a partition.
pub(super) const ATTEMPT_PAUSE: Duration = Duration::from_secs(1);
/// After so many attempts with different replicas, the run goes on without the keys that cannot be read.
const STRICT_ATTEMPTS: usize = 2;
/// Each run reads the indexes of all layers. With more, the next layer takes the place of all above the base.
const LAYERS_MAX: usize = 48;
/// One pipeline reads so many keys, or so many bytes. A client's request may wait behind them.
pub(super) const BATCH_KEYS: usize = 32;
const BATCH_BYTES: u64 = 256 << 10;
/// The rate counts a key as at least so many bytes, and a listed version as so many.
pub(super) const READ_BYTES_MIN: usize = 1 << 10;
pub(super) const LISTED_BYTES: usize = 16;

/// A key that some replica has listed.
#[derive(Debug, Clone, Copy)]
struct Listed {
    fingerprint: u64,
    /// The position of the first replica that has it, and the number of all.
    holder: u8,
    holders: u8,
}

/// How a partition was read at a cut. A delta that builds on that run reads it in the same way (rule BK9).
#[derive(Debug, Clone)]
pub(super) struct Source {
    pub(super) replicas: Vec<NodeId>,
    /// Their highest eviction horizon before the first key was read.
    pub(super) evicted_to: Clock,
    /// The keys that had an intent, and so may get another value without a write.
    pub(super) intents: Vec<EntryId>,
}

/// One attempt to back a partition up.
pub(super) struct PartitionCopy<'a> {
    cluster: &'a mut dyn Client,
    partition: u16,
    replicas: Vec<NodeId>,
    /// Without one it reads each key as it is now.
    cut: Option<&'a Cut>,
    attempt: usize,
    /// The listed keys that the backup does not have.
    absent: usize,
    evicted_to: Clock,
    /// The keys that the next run must read again, even if their versions stay the same.
    intents: Vec<EntryId>,
    /// The keys whose record some replica could not read, with its error.
    damaged: BTreeMap<EntryId, String>,
    skipped: BTreeSet<EntryId>,
    unreadable: UnreadableKeys,
}

/// The layers on which the next one is built. Once the others outweigh the base, there is a new base.
fn layers_to_keep(last: &PartitionBackup) -> usize {
    match last.layers.split_first() {
        Some(((_, base), others)) if others.iter().fold(0, |sum, (_, bytes)| bytes.saturating_add(sum)) > *base => 0,
        _ if last.layers.len() >= LAYERS_MAX => 1,
        _ => last.layers.len(),
    }
}

/// The index below the next layer, and its layers. Damaged ones are left out, so their keys are uploaded again.
fn read_below(
    store: &Store,
    partition: usize,
    last: &PartitionBackup,
    kept: usize,
) -> Result<(Index, usize), BackupError> {
    let mut index = Index::default();
    for (position, (run, _)) in last.layers[..kept].iter().enumerate() {
        match (Layer { partition, run: *run }).read_index(store) {
            Ok(layer) => index.add_layer(position, &layer),
            Err(error @ BackupError::Damaged(..)) => {
                tracing::warn!(partition, %error, "an earlier backup is damaged: its keys are uploaded again");
                return Ok((index, position));
            }
            Err(error) => return Err(error),
        }
    }
    Ok((index, kept))
}

impl<'a> PartitionCopy<'a> {
    /// It reads a majority of the partition's replicas as they are now.
    pub(super) fn live(cluster: &'a mut dyn Cluster, partition: u16, attempt: usize) -> Result<Self, BackupError> {
        let replicas = cluster::majority(&cluster.node().view.get(), partition, attempt)?;
        Ok(Self::new(cluster, partition, replicas, attempt, None))
    }

    pub(super) fn at_cut(
        cluster: &'a mut dyn Client,
        partition: u16,
        attempt: usize,
        cut: &'a Cut,
    ) -> Result<Self, BackupError> {
        let majority = cut.majority(cluster, partition, attempt)?;
        Ok(Self {
            evicted_to: majority.evicted_to,
            ..Self::new(cluster, partition, majority.nodes, attempt, Some(cut))
        })
    }

    fn new(
        cluster: &'a mut dyn Client,
        partition: u16,
        replicas: Vec<NodeId>,
        attempt: usize,
        cut: Option<&'a Cut>,
    ) -> Self {
        Self {
            cluster,
            partition,
            replicas,
            cut,
            attempt,
            absent: 0,
            evicted_to: Clock::ZERO,
            intents: Vec::new(),
            damaged: BTreeMap::new(),
            skipped: BTreeSet::new(),
            unreadable: UnreadableKeys::default(),
        }
    }

    pub(super) fn shares_version_with(mut self, store: &Store, backup: &PartitionBackup) -> Result<bool, BackupError> {
        let listed = self.list()?;
        let layers = if listed.is_empty() { 0 } else { backup.layers.len() };
        let (index, _) = read_below(store, self.partition.into(), backup, layers)?;
        Ok(listed
            .iter()
            .any(|(id, key)| key.fingerprint != UNCERTAIN && index.0.get(id).is_some_and(|it| it.0 == key.fingerprint)))
    }

    pub(super) fn run(
        mut self,
        store: &Store,
        layer: Layer,
        last: &PartitionBackup,
        mode: RunMode,
    ) -> Result<(PartitionBackup, Source), BackupError> {
        let backup = self.write_layer(store, layer, last, mode)?;
        Ok((backup, Source { replicas: self.replicas, evicted_to: self.evicted_to, intents: self.intents }))
    }

    fn write_layer(
        &mut self,
        store: &Store,
        layer: Layer,
        last: &PartitionBackup,
        mode: RunMode,
    ) -> Result<PartitionBackup, BackupError> {
        let listed = self.list()?;
        let digest = wire::fingerprint(listed.iter().flat_map(|(id, key)| [id.hash(), key.fingerprint.into()]));
        let is_certain = listed.values().all(|key| key.fingerprint != UNCERTAIN);
        if listed.is_empty() {
            return Ok(PartitionBackup::default());
        } else if is_certain && digest == last.digest && mode == RunMode::Incremental {
            return Ok(last.clone());
        }
        if !last.unreadable.is_empty() {
            self.attempt = self.attempt.max(STRICT_ATTEMPTS);
        }
        let kept = if mode == RunMode::Incremental { layers_to_keep(last) } else { 0 };
        let (below, kept) = read_below(store, layer.partition, last, kept)?;
        let mut writer = LayerWriter::new(store, layer, &below);
        for gone in below.0.keys().filter(|id| id.is_key() && !listed.contains_key(id)) {
            writer.retain(*gone, |_| false);
        }
        match self.cut {
            Some(cut) => self.copy_all_from_cut(cut, &listed, &mut writer)?,
            None => self.copy_all_live(&listed, &mut writer)?,
        }
        if !self.skipped.is_empty() && kept < last.layers.len() {
            self.carry_skipped(store, last, &mut writer)?;
        }
        self.absent += self.skipped.iter().filter(|key| !writer.contains(**key)).count();
        let mut layers = last.layers[..kept].to_vec();
        layers.extend(writer.finish()?.map(|bytes| (layer.run, bytes)));
        let is_settled = is_certain && self.intents.is_empty() && self.absent == 0 && self.unreadable.is_empty();
        let digest = if is_settled { digest } else { 0 };
        Ok(PartitionBackup {
            keys: (listed.len() - self.absent) as u64,
            digest,
            layers,
            unreadable: self.unreadable.clone(),
        })
    }

    /// Copies the last good versions of the skipped keys out of the layers that the new one replaces.
    fn carry_skipped(
        &self,
        store: &Store,
        last: &PartitionBackup,
        writer: &mut LayerWriter<'_>,
    ) -> Result<(), BackupError> {
        let partition = self.partition.into();
        let (mut index, intact) = read_below(store, partition, last, last.layers.len())?;
        index.0.retain(|id, _| self.skipped.contains(&id.key()));
        self.skipped.iter().for_each(|key| writer.retain(*key, |_| false));
        for (position, &(run, _)) in last.layers[..intact].iter().enumerate() {
            let layer = Layer { partition, run };
            for number in 0..layer.read_index(store)?.objects {
                let data = Damage::default().note(store.get(&layer.name(number)))?.unwrap_or_default();
                for entry in layer.entries(number, &data)? {
                    if index.take(&entry, position) {
                        writer.write(entry.id, entry.fingerprint, entry.content)?;
                    }
                }
            }
        }
        // A key that has lost an entry is left out whole.
        index.0.keys().for_each(|id| writer.retain(id.key(), |_| false));
        Ok(())
    }

    /// Goes on without a key, unless another attempt may read it.
    fn skip(&mut self, key: EntryId, error: BackupError, writer: &mut LayerWriter<'_>) -> Result<(), BackupError> {
        let is_among_first = self.unreadable.errors.len() < UnreadableKeys::ERRORS_MAX;
        match error {
            BackupError::Key(_) if self.attempt >= STRICT_ATTEMPTS => {}
            // If many keys have no quorum, the fault is the cluster's.
            BackupError::Read(_) if self.attempt + 1 == ATTEMPTS_MAX && is_among_first => {}
            _ => return Err(error),
        }
        tracing::error!(%error, "a backup cannot read a key");
        writer.revert(key);
        self.skipped.insert(key);
        self.unreadable.count += 1;
        self.unreadable.errors.extend(is_among_first.then(|| error.to_string()));
        Ok(())
    }

    /// The same for a key whose record, and so whose name, cannot be read.
    fn skip_unnamed(&mut self, key: EntryId, why: &str, writer: &mut LayerWriter<'_>) -> Result<(), BackupError> {
        self.skip(key, BackupError::Key(format!("a key of partition {}: {why}", self.partition)), writer)
    }

    fn ask_replica(&mut self, subcommand: &[u8], replica: NodeId, argument: &[u8]) -> Result<Vec<u8>, BackupError> {
        let (node, partition) = (replica.raw().to_string(), self.partition.to_string());
        let command = [b"DYN.BACKUP", subcommand, node.as_bytes(), partition.as_bytes(), argument];
        match self.cluster.ask(&Pipeline::of(&command))?.remove(0) {
            Reply::Error(why) => Err(cluster::replica_error(why)),
            reply => reply.into_bytes().ok_or_else(BackupError::unexpected_reply),
        }
    }

    fn list(&mut self) -> Result<BTreeMap<EntryId, Listed>, BackupError> {
        let mut listed = BTreeMap::<EntryId, Listed>::new();
        for (holder, replica) in (0..).zip(self.replicas.clone()) {
            let mut cursor = Some(0u64);
            while let Some(from) = cursor {
                let position = from.to_string();
                let reply = match self.cut {
                    Some(cut) => cut.versions(self.cluster, (replica, self.partition), position.as_bytes())?,
                    None => self.ask_replica(b"VERSIONS", replica, position.as_bytes())?,
                };
                let mut input = Input::new(&reply);
                let next = input.number().filter(|next| *next == 0 || *next > from);
                let step = next.zip(input.all(|input| input.hash().zip(input.fingerprint())));
                let (next, keys) = step.ok_or_else(BackupError::unexpected_reply)?;
                self.cluster.pace(keys.len() * LISTED_BYTES);
                for (hash, fingerprint) in keys {
                    let key = listed.entry(EntryId::of_key(hash)).or_insert(Listed { fingerprint, holder, holders: 0 });
                    key.holders += u8::from(key.fingerprint == fingerprint);
                }
                cursor = (next != 0).then_some(next);
            }
        }
        let differing = listed.values_mut().filter(|key| usize::from(key.holders) != self.replicas.len());
        differing.for_each(|key| key.fingerprint = UNCERTAIN);
        Ok(listed)
    }

    /// Reads and writes the changed keys as they are now.
    fn copy_all_live(
        &mut self,
        listed: &BTreeMap<EntryId, Listed>,
        writer: &mut LayerWriter<'_>,
    ) -> Result<(), BackupError> {
        // A stale replica may drop a key that the others have, so the next one is asked for its name.
        let mut unnamed = Vec::new();
        for holder in 0..self.replicas.len() {
            let is_due = |(id, key): &(&EntryId, &Listed)| {
                usize::from(key.holder) == holder && !writer.has(**id, key.fingerprint)
            };
            let changed = listed.iter().filter(is_due).map(|(id, key)| (*id, key.fingerprint));
            let changed: Vec<_> = changed.chain(unnamed.drain(..)).collect();
            for keys in changed.chunks(BATCH_KEYS) {
                self.copy(self.replicas[holder], keys, writer, &mut unnamed)?;
            }
        }
        for (id, _) in unnamed {
            if let Some(why) = self.damaged.remove(&id) {
                self.skip_unnamed(id, &why, writer)?;
            } else {
                writer.retain(id, |_| false);
                self.absent += 1;
            }
        }
        Ok(())
    }

    /// Reads and writes the keys that a replica can name.
    fn copy(
        &mut self,
        holder: NodeId,
        keys: &[(EntryId, u64)],
        writer: &mut LayerWriter<'_>,
        unnamed: &mut Vec<(EntryId, u64)>,
    ) -> Result<(), BackupError> {
        let mut hashes = Vec::new();
        keys.iter().for_each(|(id, _)| wire::put_hash(&mut hashes, id.hash()));
        let reply = match (self.ask_replica(b"KEYS", holder, &hashes), keys) {
            (Err(BackupError::Key(why)), [(id, _)]) => {
                self.damaged.insert(*id, why);
                Vec::new()
            }
            // The error does not say which record is damaged.
            (Err(BackupError::Key(_)), _) => {
                return keys.chunks(1).try_for_each(|key| self.copy(holder, key, writer, unnamed));
            }
            (reply, _) => reply?,
        };
        let names =
            Input::new(&reply).all(|it| Some((EntryId::of_key(it.hash()?), (it.number::<u64>()?, it.bytes()?))));
        let names: BTreeMap<_, _> = names.ok_or_else(BackupError::unexpected_reply)?.into_iter().collect();
        let (mut batch, mut batch_bytes) = (Vec::new(), 0);
        for &(id, fingerprint) in keys {
            let Some(&(bytes, name)) = names.get(&id) else {
                unnamed.push((id, fingerprint));
                continue;
            };
            batch.push(CopiedKey { id, fingerprint, name });
            batch_bytes += bytes;
            if batch_bytes >= BATCH_BYTES {
                self.read(&std::mem::take(&mut batch), writer)?;
                batch_bytes = 0;
            }
        }
        self.read(&batch, writer)
    }

    fn read(&mut self, keys: &[CopiedKey<'_>], writer: &mut LayerWriter<'_>) -> Result<(), BackupError> {
        let mut reads = KeyReads::new(self.replicas.len());
        keys.iter().for_each(|key| reads.add(key.name, None));
        let (dumps, bytes) = reads.send(self.cluster)?;
        self.cluster.pace(bytes.max(keys.len() * READ_BYTES_MIN));
        for (key, dump) in keys.iter().zip(dumps) {
            let dump = dump.map_err(|why| cluster::key_error(key.name, &why));
            let mut pages = LiveKey { name: key.name, majority: self.replicas.len() };
            match dump.and_then(|dump| collection::write_key(self.cluster, &mut pages, key, dump, writer)) {
                Ok(exists) => self.absent += usize::from(!exists),
                Err(error) => self.skip(key.id, error, writer)?,
            }
        }
        Ok(())
    }

    /// Reads and writes the changed keys as they were at the cut.
    fn copy_all_from_cut(
        &mut self,
        cut: &Cut,
        listed: &BTreeMap<EntryId, Listed>,
        writer: &mut LayerWriter<'_>,
    ) -> Result<(), BackupError> {
        let replicas = self.replicas.clone();
        let reader = CutReader { cut, partition: self.partition, replicas: &replicas };
        let keys = listed.iter().map(|(id, key)| (*id, key.fingerprint));
        let changed = keys.filter(|(id, fingerprint)| !writer.has(*id, *fingerprint));
        // Only the disputed keys are read from all replicas.
        let (disputed, agreed): (Vec<_>, Vec<_>) = changed.partition(|(_, fingerprint)| *fingerprint == UNCERTAIN);
        let mut batches = agreed.chunks(BATCH_KEYS).chain(disputed.chunks(BATCH_KEYS));
        batches.try_for_each(|keys| self.copy_from_cut(reader, keys, writer))
    }

    fn copy_from_cut(
        &mut self,
        reader: CutReader<'_>,
        mut keys: &[(EntryId, u64)],
        writer: &mut LayerWriter<'_>,
    ) -> Result<(), BackupError> {
        while !keys.is_empty() {
            let merged = match (reader.read_keys(self.cluster, keys), keys) {
                (Err(BackupError::Key(why)), [(id, _)]) => return self.skip_unnamed(*id, &why, writer),
                // The error does not say which record is damaged.
                (Err(BackupError::Key(_)), _) => {
                    return keys.chunks(1).try_for_each(|key| self.copy_from_cut(reader, key, writer));
                }
                (merged, _) => merged?,
            };
            for (&(id, fingerprint), key) in keys.iter().zip(&merged) {
                if key.has_intent() {
                    self.intents.push(id);
                }
                let value = reader.open(self.cluster, key);
                match value.and_then(|value| key.write(self.cluster, (id, fingerprint), value, writer)) {
                    Ok(exists) => self.absent += usize::from(!exists),
                    Err(error) => self.skip(id, error, writer)?,
                }
            }
            keys = &keys[merged.len()..];
        }
        Ok(())
    }
}
