//! Checks that a partition has all pages of its large collections (see [`annulus_object::value::tree`]).
//!
//! One replica may lack a page that a majority has. So a missing page is damage only on a node without peers.

use annulus_engine::index::IndexHash;
use annulus_object::value::tree::{InternalName, Missing, PageId, PageSizes, Tree};
use annulus_object::value::{self, CollectionType};

use crate::failure::Failure;
use crate::finding::Findings;
use crate::state::Partition;
use crate::store::{Store, record_of};
use crate::text;

/// The elements that are in memory at a time.
const STEP: usize = 10_000;

/// Opens a stored root.
pub(crate) fn open(stored: &[u8]) -> Option<Tree> {
    // The sizes matter only to edits.
    value::is_paged(stored).then(|| Tree::open(stored, |of_type| PageSizes::of(of_type, 1024)).ok()).flatten()
}

/// Checks the trees of a partition's current roots, and returns their number.
pub(crate) fn verify(store: &Store, partition: &Partition, findings: &mut Findings) -> Result<u64, Failure> {
    let Some(meta) = store.meta() else { return Ok(0) };
    let mut count = 0;
    for version in &partition.current {
        let bytes = store.bytes_of(partition, version)?;
        // Other checks report a damaged record.
        let Ok(record) = record_of(&bytes, partition.number, version) else { continue };
        let Some(mut tree) = record.shown(text::now_unix_ms()).and_then(|shown| open(shown.value?)) else { continue };
        count += 1;
        let Some(page) = first_missing(store, partition, &mut tree)? else { continue };
        let site = partition.site_of(&store.log, version);
        let what = format!("the {} {} lacks page {}", tree.of_type().name(), text::key(record.key(), 200), page.number);
        if meta.cluster.has_others {
            findings.notice(site, format!("{what} on this replica; the node reads it from the others"));
        } else {
            findings.damage(site, format!("{what}; `annulus admin salvage` keeps the rest of it"));
        }
    }
    Ok(count)
}

/// Reads all elements in each order of a tree.
fn first_missing(store: &Store, partition: &Partition, tree: &mut Tree) -> Result<Option<PageId>, Failure> {
    let (mut rank, mut cursor) = (0, (tree.of_type() == CollectionType::SortedSet).then_some(0));
    while rank < tree.len() || cursor.is_some() {
        let step = match cursor {
            Some(from) => tree.scan(from, STEP).map(|(_, next)| cursor = Some(next).filter(|next| *next != 0)),
            None => tree.range(rank..tree.len().min(rank + STEP)).map(|elements| rank += elements.len()),
        };
        let Err(Missing(pages)) = step else {
            tree.unload_pages(usize::MAX);
            continue;
        };
        for page in pages {
            if !supply(store, partition, tree, page)? {
                return Ok(Some(page));
            }
        }
    }
    Ok(None)
}

/// Returns whether the redo log or the partition has a page.
fn supply(store: &Store, partition: &Partition, tree: &mut Tree, page: PageId) -> Result<bool, Failure> {
    if tree.supply(page, None).is_ok() {
        return Ok(true);
    }
    let name = InternalName::Page(tree.id(), page.number).encode();
    let Some(wanted) = Store::locate(store.meta(), &name) else { return Ok(false) };
    for version in partition.current_of(IndexHash::of(wanted.hash)) {
        let bytes = store.bytes_of(partition, version)?;
        let Ok(record) = record_of(&bytes, partition.number, version) else { continue };
        if record.siblings().any(|copy| copy.value.is_some() && tree.supply(page, copy.value).is_ok()) {
            return Ok(true);
        }
    }
    Ok(false)
}
