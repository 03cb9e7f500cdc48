//! Reads large collections from the pages in their partition, with a bounded number of them in memory.

use std::collections::HashMap;

use annulus_engine::index::IndexHash;
use annulus_object::value::tree::{InternalName, Missing, PageId, Tree};
use annulus_object::value::{CollectionType, Elements};

use crate::element::TypedElement;
use crate::failure::Failure;
use crate::state::Partition;
use crate::store::{Store, record_of};

/// The elements that are read at a time.
const STEP: usize = 64;
/// Between two steps, a tree with so many bytes of pages unloads them.
const LOADED_BYTES_MAX: usize = 8 << 20;

/// The pages of one partition.
pub(crate) struct Pages<'a> {
    store: &'a Store,
    partition: &'a Partition,
    /// The hash of each page's name, if there is no `node.meta` with the hash key.
    hashes: HashMap<Vec<u8>, IndexHash>,
}

impl<'a> Pages<'a> {
    pub(crate) fn new(store: &'a Store, partition: &'a Partition) -> Result<Self, Failure> {
        let mut hashes = HashMap::new();
        if store.meta().is_none() {
            for version in &partition.current {
                let bytes = store.bytes_of(partition, version)?;
                if let Ok(record) = record_of(&bytes, partition.number, version)
                    && InternalName::parse(record.key()).is_some()
                {
                    hashes.insert(record.key().to_vec(), version.hash);
                }
            }
        }
        Ok(Self { store, partition, hashes })
    }

    /// Visits the elements by rank, up to the first missing page, which it returns.
    pub(crate) fn visit(
        &self,
        tree: &mut Tree,
        mut visit: impl FnMut(TypedElement<'_>) -> std::io::Result<()>,
    ) -> Result<Option<PageId>, Failure> {
        let mut rank = 0;
        while rank < tree.len() {
            let end = tree.len().min(rank + STEP);
            if let Some(missing) = self.load(tree, |tree| tree.range(rank..end).map(drop))? {
                return Ok(Some(missing));
            }
            for element in tree.range(rank..end).expect("its pages were just loaded") {
                visit(TypedElement::of(Elements::Paged(tree), element))?;
            }
            rank = end;
        }
        Ok(None)
    }

    /// Reads all elements in each order of a tree.
    pub(crate) fn first_missing(&self, tree: &mut Tree) -> Result<Option<PageId>, Failure> {
        let mut cursor = (tree.of_type() == CollectionType::SortedSet).then_some(0);
        while let Some(from) = cursor {
            let scan = |tree: &Tree| tree.scan(from, STEP).map(|(_, next)| cursor = (next != 0).then_some(next));
            if let Some(missing) = self.load(tree, scan)? {
                return Ok(Some(missing));
            }
        }
        self.visit(tree, |_| Ok(()))
    }

    /// Loads pages until `read` succeeds, or returns one that is missing.
    fn load(
        &self,
        tree: &mut Tree,
        mut read: impl FnMut(&Tree) -> Result<(), Missing>,
    ) -> Result<Option<PageId>, Failure> {
        for segment in tree.missing_segments() {
            if !self.supply(tree, segment)? {
                return Ok(Some(segment));
            }
        }
        if tree.page_bytes() > LOADED_BYTES_MAX {
            tree.unload_pages(usize::MAX);
        }
        while let Err(Missing(pages)) = read(tree) {
            for page in pages {
                if !self.supply(tree, page)? {
                    return Ok(Some(page));
                }
            }
        }
        Ok(None)
    }

    /// Returns whether the redo log or the partition has a page.
    fn supply(&self, tree: &mut Tree, page: PageId) -> Result<bool, Failure> {
        if tree.supply(page, None).is_ok() {
            return Ok(true);
        }
        let name = InternalName::Page(tree.id(), page.number).encode();
        let hash = Store::locate(self.store.meta(), &name).map(|wanted| IndexHash::of(wanted.hash));
        let Some(hash) = hash.or_else(|| self.hashes.get(&name[..]).copied()) else { return Ok(false) };
        for version in self.partition.current_of(hash) {
            let bytes = self.store.bytes_of(self.partition, version)?;
            let Ok(record) = record_of(&bytes, self.partition.number, version) else { continue };
            if record.siblings().any(|copy| copy.value.is_some() && tree.supply(page, copy.value).is_ok()) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
