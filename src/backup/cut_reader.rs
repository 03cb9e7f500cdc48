//! Reads a partition's keys as they were at a cut. The replicas return their objects, which this thread merges and decodes.
//!
//! A cut is a state that a power failure of all members could have left, so it is read as after a recovery. An intent takes
//! the outcome in its commit record, and a large collection's redo log is applied to the pages of the same cut.

use std::borrow::Cow;
use std::collections::BTreeSet;

use annulus_cluster::base::ids::NodeId;
use annulus_object::value::field_expiry::key_expiry_ms;
use annulus_object::value::transaction::Intent;
use annulus_object::value::tree::{Missing, PageId, PageSizes, Tree, TreeVersion};
use annulus_object::{Clock, ObjectView, lww};

use super::BackupError;
use super::cluster::{self, Client};
use super::collection::{self, CopiedKey, PageReader};
use super::cut::{Cut, StoredObject};
use super::layer::{EntryId, KeyContent, LayerWriter, UNCERTAIN};
use super::partition::READ_BYTES_MIN;
use crate::bugs;
use crate::commands::backup::wire::{Dump, Sibling, Wanted};
use crate::commands::backup::{self, PageDump};
use crate::commands::call::Stop;
use crate::commands::draft::Source;
use crate::commands::read_object::{Folded, ReadObject, without_removed};

/// Between two steps, a tree with so many bytes of pages unloads them.
const LOADED_BYTES_MAX: usize = 8 << 20;
/// Only writes use a tree's page size.
const ANY_PAGE_BYTES: usize = 1024;

/// A majority of a partition's replicas, as of a cut.
#[derive(Clone, Copy)]
pub(super) struct CutReader<'a> {
    pub(super) cut: &'a Cut,
    pub(super) partition: u16,
    pub(super) replicas: &'a [NodeId],
}

/// The replicas' merged state of a key.
pub(super) struct MergedKey {
    /// Its stored name; empty if no replica has it.
    name: Vec<u8>,
    is_lww: bool,
    object: Vec<u8>,
    evicted_to: Clock,
}

/// A key that had a value at the cut.
pub(super) enum StoredKey<'a> {
    /// Strings, or a small collection.
    Small(Vec<Sibling>),
    Large(Box<StoredTree<'a>>),
}

/// A large collection, with the pages that were read last.
pub(super) struct StoredTree<'a> {
    reader: CutReader<'a>,
    name: Vec<u8>,
    tree: Tree,
    expires_at_ms: u64,
}

impl MergedKey {
    /// Whether the key may get another value without getting another version (rule BK7).
    pub(super) fn has_intent(&self) -> bool {
        Intent::is_in(&self.object) && !bugs::INTENT_IS_NOT_READ_AGAIN.is_on()
    }

    /// Writes it into a layer, given its value and its fingerprint. Returns whether it exists.
    pub(super) fn write(
        &self,
        cluster: &mut dyn Client,
        (id, fingerprint): (EntryId, u64),
        value: Option<StoredKey<'_>>,
        writer: &mut LayerWriter<'_>,
    ) -> Result<bool, BackupError> {
        let fingerprint = if self.has_intent() { UNCERTAIN } else { fingerprint };
        let key = CopiedKey { id, fingerprint, name: &self.name };
        match value {
            Some(StoredKey::Small(siblings)) => {
                key.write(&KeyContent::Siblings(siblings), &BTreeSet::new(), writer).map(|()| true)
            }
            Some(StoredKey::Large(mut tree)) => {
                let top = tree.top(cluster)?;
                collection::write_key(cluster, &mut *tree, &key, Some(top), writer)
            }
            None => {
                writer.retain(id, |_| false);
                Ok(false)
            }
        }
    }
}

impl<'a> CutReader<'a> {
    /// Reads the first of some keys: at least one, and fewer than all if they are large. One replica is enough for keys of
    /// which all have listed the same versions.
    pub(super) fn read_keys(
        self,
        cluster: &mut dyn Client,
        keys: &[(EntryId, u64)],
    ) -> Result<Vec<MergedKey>, BackupError> {
        let is_disputed = keys.iter().any(|(_, fingerprint)| *fingerprint == UNCERTAIN);
        let mut wanted: Vec<Wanted> = keys.iter().map(|(id, _)| Wanted::Key(id.hash())).collect();
        let mut reads = Vec::new();
        for node in if is_disputed { self.replicas } else { &self.replicas[..1] } {
            let read = self.cut.read(cluster, (*node, self.partition), &wanted)?;
            cluster.pace(read.objects.iter().map(|stored| stored.object.len().max(READ_BYTES_MIN)).sum());
            wanted.truncate(read.objects.len());
            reads.push(read);
        }
        let evicted_to = reads.iter().map(|read| read.replica.evicted_to).fold(Clock::ZERO, Clock::max);
        let merge = |position: usize| {
            let copies = reads.iter().map(|read| &read.objects[position]);
            let objects: Vec<&[u8]> = copies.clone().map(|copy| &copy.object[..]).collect();
            let object = annulus_cluster::merge_replicas(&objects).ok_or_else(BackupError::unexpected_reply)?;
            let named = copies.clone().find(|copy| !copy.name.is_empty());
            let name = named.map(|copy| copy.name.clone()).unwrap_or_default();
            Ok(MergedKey { name, is_lww: named.is_some_and(|copy| copy.is_lww), object, evicted_to })
        };
        (0..wanted.len()).map(merge).collect()
    }

    /// The value that a key had; `None` if it had none.
    pub(super) fn open(self, cluster: &mut dyn Client, key: &MergedKey) -> Result<Option<StoredKey<'a>>, BackupError> {
        let resolved = self.resolve(cluster, key)?;
        self.decode(&key.name, &resolved, self.cut.unix_ms())
    }

    /// The object that a command would get: without an intent, and without the values that were removed or have lost.
    fn resolve(self, cluster: &mut dyn Client, key: &MergedKey) -> Result<Vec<u8>, BackupError> {
        let mut object = Cow::Borrowed(&key.object[..]);
        if let Some((dot, intent)) = Intent::find(&key.object) {
            if usize::from(intent.batch().partition()) >= self.cut.partitions() {
                return Err(cluster::key_error(&key.name, "its intent names no partition"));
            }
            object = intent.resolve(&key.object, dot, self.cut.image_of(cluster, intent.batch())?).into();
        }
        let object = without_removed(&object, key.evicted_to, self.cut.flushed_to());
        let has_siblings = !object.is_empty() && ObjectView::checked_before(&object).only_sibling().is_none();
        if has_siblings && key.is_lww {
            return Ok(lww::without_losers(object).into_owned());
        }
        Ok(object.into_owned())
    }

    /// The value of a resolved object, unless it had expired by a time.
    fn decode(self, name: &[u8], object: &[u8], now_ms: u64) -> Result<Option<StoredKey<'a>>, BackupError> {
        let object = ReadObject::new(object, now_ms);
        let folded = Folded::of(&object, now_ms);
        let mut object = object.with(folded.as_ref());
        if object.needs_fold() {
            // A read of the live key folds them, so the next cut can be read.
            return Err(BackupError::Refused("a large collection has deferred writes".to_owned()));
        }
        let Some((shown, stored)) = object.visible().and_then(|shown| Some((shown, shown.value?))) else {
            return Ok(None);
        };
        let expires_at_ms = key_expiry_ms(stored, shown.expires_at_ms);
        if object.is_paged() {
            let tree = Tree::open(stored, |of_type| PageSizes::of(of_type, ANY_PAGE_BYTES))
                .map_err(|error| cluster::key_error(name, &format!("its root is malformed: {error}")))?;
            let tree = StoredTree { reader: self, name: name.to_vec(), tree, expires_at_ms };
            return Ok(Some(StoredKey::Large(Box::new(tree))));
        }
        match backup::sibling_of(stored, expires_at_ms).and_then(|shown| backup::with_rivals(shown, &object.rivals()?))
        {
            Ok(siblings) => Ok(Some(StoredKey::Small(siblings))),
            Err(Stop::Error(why)) => Err(cluster::key_error(name, &why)),
            Err(_) => unreachable!("a small value needs no further record"),
        }
    }
}

impl StoredTree<'_> {
    /// The dump of its top node.
    fn top(&mut self, cluster: &mut dyn Client) -> Result<Dump, BackupError> {
        self.load(cluster, &self.tree.missing_segments())?;
        self.dump(cluster, &PageDump::new(TreeVersion::MAX, Vec::new(), self.expires_at_ms))
    }

    fn dump(&mut self, cluster: &mut dyn Client, pages: &PageDump) -> Result<Dump, BackupError> {
        if self.tree.page_bytes() > LOADED_BYTES_MAX {
            self.tree.unload_pages(usize::MAX);
        }
        loop {
            match pages.dump(&self.tree) {
                Ok(dump) => return Ok(dump),
                Err(Missing(missing)) => self.load(cluster, &missing)?,
            }
        }
    }

    /// Supplies pages from the redo log, or else from the first replica whose copy fits the root.
    fn load(&mut self, cluster: &mut dyn Client, pages: &[PageId]) -> Result<(), BackupError> {
        let mut lacking: Vec<PageId> =
            pages.iter().copied().filter(|it| self.tree.supply(*it, None).is_err()).collect();
        for node in self.reader.replicas {
            lacking = self.load_from(cluster, *node, &lacking).map_err(|error| match error {
                BackupError::Key(why) => cluster::key_error(&self.name, &why),
                other => other,
            })?;
        }
        if lacking.is_empty() { Ok(()) } else { Err(cluster::key_error(&self.name, "the collection has lost pages")) }
    }

    /// Returns the pages that this replica could not supply.
    fn load_from(
        &mut self,
        cluster: &mut dyn Client,
        node: NodeId,
        mut pages: &[PageId],
    ) -> Result<Vec<PageId>, BackupError> {
        let mut lacking = Vec::new();
        while !pages.is_empty() {
            let wanted: Vec<Wanted> = pages.iter().map(|page| Wanted::Page(self.tree.id(), page.number)).collect();
            let read = self.reader.cut.read(cluster, (node, self.reader.partition), &wanted)?;
            for (StoredObject { object, .. }, page) in read.objects.iter().zip(pages) {
                let mut copies = ObjectView::check(object).into_iter().flat_map(ObjectView::siblings);
                if !copies.any(|copy| copy.value.is_some() && self.tree.supply(*page, copy.value).is_ok()) {
                    lacking.push(*page);
                }
            }
            pages = &pages[read.objects.len()..];
        }
        Ok(lacking)
    }
}

impl PageReader for StoredTree<'_> {
    fn read(
        &mut self,
        cluster: &mut dyn Client,
        since: TreeVersion,
        numbers: Vec<u64>,
    ) -> Result<(Option<Dump>, usize), BackupError> {
        let dump = self.dump(cluster, &PageDump::new(since, numbers, self.expires_at_ms))?;
        // No page changes, so the reply has no bytes beyond those that were asked for.
        Ok((Some(dump), 0))
    }
}
