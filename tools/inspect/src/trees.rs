//! Checks that a partition has all pages of its large collections (see [`annulus_object::value::tree`]).
//!
//! One replica may lack a page that a majority has. So a missing page is damage only on a node without peers, and
//! only if no redo record replaces the root.

use std::collections::BTreeMap;

use annulus_engine::{RecordRef, redo_records};
use annulus_object::Clock;
use annulus_object::value;
use annulus_object::value::redo::RedoChunk;
use annulus_object::value::transaction::{Image, Intent};
use annulus_object::value::tree::{PageSizes, Tree};

use crate::failure::Failure;
use crate::finding::{Findings, Site};
use crate::pages::Pages;
use crate::state::Partition;
use crate::store::{Store, record_of};
use crate::text;

/// Opens a stored root.
pub(crate) fn open(stored: &[u8]) -> Option<Tree> {
    // The sizes matter only to edits.
    value::is_paged(stored).then(|| Tree::open(stored, |of_type| PageSizes::of(of_type, 1024)).ok()).flatten()
}

/// The trees of a record's unexpired siblings, and of both states in an intent.
pub(crate) fn of_record(record: &RecordRef<'_>, now_ms: u64) -> Vec<Tree> {
    let live = record.siblings().filter(|sibling| !(1..=now_ms).contains(&sibling.expires_at_ms));
    let values = live.flat_map(|sibling| match sibling.value.and_then(Intent::decode) {
        Some(intent) => [Image::Before, Image::After].map(|image| intent.image(image).value),
        None => [sibling.value, None],
    });
    values.flatten().filter_map(open).collect()
}

/// A root that lacks a page.
struct TornTree {
    hash: u128,
    clock: Clock,
    site: Site,
    what: String,
}

/// The check of a directory. A root's redo record may be in any partition.
#[derive(Default)]
pub(crate) struct TreeCheck {
    count: u64,
    torn: Vec<TornTree>,
    /// By key hash: the newest write in a redo record.
    redone: BTreeMap<u128, Clock>,
}

impl TreeCheck {
    /// Checks the trees of a partition's current roots, and reads its redo records.
    pub(crate) fn add(&mut self, store: &Store, partition: &Partition, findings: &mut Findings) -> Result<(), Failure> {
        if store.meta().is_none() {
            return Ok(());
        }
        let pages = Pages::new(store, partition)?;
        let (mut chunks, mut redo_site) = (Vec::new(), None);
        for version in &partition.current {
            let bytes = store.bytes_of(partition, version)?;
            // Other checks report a damaged record.
            let Ok(record) = record_of(&bytes, partition.number, version) else { continue };
            let Some(stored) = record.shown(text::now_unix_ms()).and_then(|shown| shown.value) else { continue };
            let site = || partition.site_of(&store.log, version);
            if RedoChunk::decode(stored).is_some() {
                chunks.push(stored.to_vec());
                redo_site = Some(site());
            }
            let Some(mut tree) = open(stored) else { continue };
            self.count += 1;
            let Some(page) = pages.first_missing(&mut tree)? else { continue };
            let key = text::key(record.key(), 200);
            let what = format!("the {} {key} lacks page {}", annulus_object::value::type_name(stored), page.number);
            self.torn.push(TornTree { hash: record.hash(), clock: record.dot().clock, site: site(), what });
        }
        if let Some(site) = redo_site {
            self.add_redo(partition.number, &chunks, site, findings);
        }
        Ok(())
    }

    fn add_redo(&mut self, partition: u16, chunks: &[Vec<u8>], site: Site, findings: &mut Findings) {
        let whole = RedoChunk::join(chunks.iter().filter_map(|stored| Some((partition, RedoChunk::decode(stored)?))));
        let bytes = whole.concat();
        let Ok(records) = redo_records(&bytes) else { return findings.damage(site, "a redo record does not parse") };
        for record in &records {
            let newest = self.redone.entry(record.hash()).or_default();
            *newest = record.dot().clock.max(*newest);
        }
        if !records.is_empty() {
            let what = format!("redo records hold {} writes; a node that starts applies them", records.len());
            findings.notice(site, what);
        }
    }

    /// Reports the missing pages, and returns the number of trees.
    pub(crate) fn finish(self, store: &Store, findings: &mut Findings) -> u64 {
        for TornTree { hash, clock, site, what } in self.torn {
            if store.meta().is_some_and(|meta| meta.cluster.has_others) {
                findings.notice(site, format!("{what} on this replica; the node reads it from the others"));
            } else if self.redone.get(&hash).is_none_or(|redone| *redone <= clock) {
                findings.damage(site, format!("{what}; `annulus admin salvage` keeps the rest of it"));
            }
        }
        self.count
    }
}
