//! Reads keys as they were at a cut. The cores return stored records, which this thread decodes.
//!
//! A cut is a state that a power failure could have left. So a large collection is read as after a recovery: its root's
//! redo log is applied to the pages of the same cut.

use std::collections::BTreeSet;

use annulus_cluster::base::ids::NodeId;
use annulus_engine::{CutId, RecordRef};
use annulus_object::value::field_expiry::key_expiry_ms;
use annulus_object::value::tree::{Missing, PageId, PageSizes, Tree, TreeVersion};
use annulus_object::value::{self, TypedValue};

use super::BackupError;
use super::cluster::{self, Cluster};
use super::collection::{self, CopiedKey, PageReader};
use super::layer::{EntryId, KeyContent, LayerWriter};
use crate::client::{Pipeline, Reply};
use crate::commands::backup::wire::{self, Dump, Input, Sibling, Wanted};
use crate::commands::backup::{self, HASHES_MAX, PageDump};
use crate::commands::call::Stop;
use crate::commands::draft::rivals_among;

/// Between two steps, a tree with so many bytes of pages unloads them.
const LOADED_BYTES_MAX: usize = 8 << 20;
/// Only writes use a tree's page size.
const ANY_PAGE_BYTES: usize = 1024;

/// One replica of a partition, as of a cut.
#[derive(Debug, Clone, Copy)]
pub(super) struct CutReader {
    pub(super) cut: CutId,
    pub(super) node: NodeId,
    pub(super) partition: u16,
}

/// A key that had a value at the cut.
enum StoredKey {
    /// Strings, or a small collection.
    Small(Vec<Sibling>),
    Large(Box<StoredTree>),
}

/// A large collection, with the pages that were read last.
struct StoredTree {
    reader: CutReader,
    name: Vec<u8>,
    tree: Tree,
    expires_at_ms: u64,
}

/// Checks a record that [`CutReader::records`] has returned. An empty one stands for none.
fn parse_record(bytes: &[u8]) -> Result<Option<RecordRef<'_>>, BackupError> {
    if bytes.is_empty() {
        return Ok(None);
    }
    RecordRef::check(bytes).map(Some).map_err(|_| BackupError::unexpected_reply())
}

impl CutReader {
    /// The records of the first of some keys or pages: of at least one, and of fewer than all if they are large.
    pub(super) fn records(self, cluster: &mut dyn Cluster, wanted: &[Wanted]) -> Result<Vec<Vec<u8>>, BackupError> {
        let wanted = &wanted[..wanted.len().min(HASHES_MAX)];
        let node = self.node.raw().to_string();
        let partition = self.partition.to_string();
        let items = wire::encode_wanted(wanted);
        let cut = self.cut.to_string();
        let command = [b"DYN.BACKUP", &b"KEYS"[..], node.as_bytes(), partition.as_bytes(), &items, cut.as_bytes()];
        let reply = match cluster.ask(&Pipeline::of(&command))?.remove(0) {
            Reply::Error(why) => return Err(cluster::replica_error(why)),
            reply => reply.into_bytes().ok_or_else(BackupError::unexpected_reply)?,
        };
        let records = Input::new(&reply).all(|input| input.bytes().map(<[u8]>::to_vec));
        records.filter(|records| (1..=wanted.len()).contains(&records.len())).ok_or_else(BackupError::unexpected_reply)
    }

    /// Writes a key with its fingerprint into a layer, given its record. Returns whether it exists.
    pub(super) fn write_key(
        self,
        cluster: &mut dyn Cluster,
        (id, fingerprint): (EntryId, u64),
        record: &[u8],
        writer: &mut LayerWriter<'_>,
    ) -> Result<bool, BackupError> {
        let record = parse_record(record)?;
        let key = CopiedKey { id, fingerprint, name: record.as_ref().map_or(&[], RecordRef::key) };
        match record.map(|record| self.decode(&record, cluster.now_ms())).transpose()?.flatten() {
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

    /// The value of a key's record, unless it has expired by now.
    fn decode(self, record: &RecordRef<'_>, now_ms: u64) -> Result<Option<StoredKey>, BackupError> {
        let is_unresolved = |stored: &[u8]| value::is_deferred(stored) || value::is_intent(stored);
        if record.siblings().filter_map(|sibling| sibling.value).any(is_unresolved) {
            // A read of the live key resolves it, so the run after this one is consistent.
            return Err(BackupError::Refused("a key has an unresolved write from the node's time in a cluster".into()));
        }
        let Some(shown) = record.shown(now_ms) else { return Ok(None) };
        let Some(stored) = shown.value.filter(|stored| !value::is_hidden(stored)) else { return Ok(None) };
        let expires_at_ms = key_expiry_ms(stored, shown.expires_at_ms);
        let name = record.key();
        if let TypedValue::Paged(_) = TypedValue::of(stored) {
            let tree = Tree::open(stored, |of_type| PageSizes::of(of_type, ANY_PAGE_BYTES))
                .map_err(|error| cluster::key_error(name, &format!("its root is malformed: {error}")))?;
            let tree = StoredTree { reader: self, name: name.to_vec(), tree, expires_at_ms };
            return Ok(Some(StoredKey::Large(Box::new(tree))));
        }
        let rivals = rivals_among(record.siblings(), Some(shown), now_ms);
        match backup::sibling_of(stored, expires_at_ms).and_then(|shown| backup::with_rivals(shown, &rivals)) {
            Ok(siblings) => Ok(Some(StoredKey::Small(siblings))),
            Err(Stop::Error(why)) => Err(cluster::key_error(name, &why)),
            Err(_) => unreachable!("a small value needs no further record"),
        }
    }
}

impl StoredTree {
    /// The dump of its top node.
    fn top(&mut self, cluster: &mut dyn Cluster) -> Result<Dump, BackupError> {
        self.load(cluster, &self.tree.missing_segments())?;
        self.dump(cluster, &PageDump::new(TreeVersion::MAX, Vec::new(), self.expires_at_ms))
    }

    fn dump(&mut self, cluster: &mut dyn Cluster, pages: &PageDump) -> Result<Dump, BackupError> {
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

    /// Supplies pages from the redo log, or else from the cut.
    fn load(&mut self, cluster: &mut dyn Cluster, pages: &[PageId]) -> Result<(), BackupError> {
        let stored: Vec<PageId> = pages.iter().copied().filter(|page| self.tree.supply(*page, None).is_err()).collect();
        let wanted: Vec<Wanted> = stored.iter().map(|page| Wanted::Page(self.tree.id(), page.number)).collect();
        let mut loaded = 0;
        while loaded < stored.len() {
            let records = self.reader.records(cluster, &wanted[loaded..]).map_err(|error| match error {
                BackupError::Key(why) => cluster::key_error(&self.name, &why),
                other => other,
            })?;
            for (bytes, page) in records.iter().zip(&stored[loaded..]) {
                let mut copies = parse_record(bytes)?.into_iter().flat_map(|record| record.siblings());
                if !copies.any(|copy| copy.value.is_some() && self.tree.supply(*page, copy.value).is_ok()) {
                    return Err(cluster::key_error(&self.name, "the collection has lost pages"));
                }
            }
            loaded += records.len();
        }
        Ok(())
    }
}

impl PageReader for StoredTree {
    fn read(
        &mut self,
        cluster: &mut dyn Cluster,
        since: TreeVersion,
        numbers: Vec<u64>,
    ) -> Result<(Option<Dump>, usize), BackupError> {
        let dump = self.dump(cluster, &PageDump::new(since, numbers, self.expires_at_ms))?;
        // No page changes, so the reply has no bytes beyond those that were asked for.
        Ok((Some(dump), 0))
    }
}
