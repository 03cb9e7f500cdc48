//! The expiry index of a large hash: a second tree with the fields that expire, as a sorted set whose scores are their
//! expiries. It counts and finds the expired fields. [`crate::value::field_expiry`] has the stored form.
//!
//! Invariant: the index follows from the tree of labels, so a salvage can rebuild it.

use super::edit::LOADED;
use super::node::{Fill, Node};
use super::order::Order;
use super::read::Path;
use super::{Missing, Tree};
use crate::value::field_expiry::{ExpirySummary, Field};
use crate::value::{Collection, CollectionType, Element};

const INDEX: Order = Order::Score;

/// An expiry as the value of an index entry.
pub(super) type Score = [u8; 8];

/// The score of a field that expires.
#[inline]
pub(super) fn score_of(field: Element<'_>) -> Option<Score> {
    let expires_at_ms = Field::of(field.value).expires_at_ms();
    (expires_at_ms != 0).then(|| (expires_at_ms as f64).to_le_bytes())
}

impl Tree {
    /// The summary of a hash with field expiries.
    #[inline]
    #[must_use]
    pub fn expiry_summary(&self) -> Option<ExpirySummary> {
        self.expiries
    }

    /// The number of fields that have an expiry.
    #[inline]
    #[must_use]
    pub fn expiring_fields(&self) -> usize {
        if self.of_type == CollectionType::Hash { self.lengths[INDEX.top() as usize] } else { 0 }
    }

    /// Updates the summary after edits, given the key's own expiry. This is an edit too.
    pub fn summarize_expiries(&mut self, key_expiry_ms: u64) -> Result<Option<ExpirySummary>, Missing> {
        let summary = match self.expiring_fields() {
            0 => None,
            count => Some(ExpirySummary {
                key_ms: key_expiry_ms,
                earliest_ms: self.index_entry(0)?.score() as u64,
                latest_ms: if count < self.len() { 0 } else { self.index_entry(count - 1)?.score() as u64 },
            }),
        };
        Ok(self.set_summary(summary))
    }

    /// Replaces the key's own expiry in a summary that is up to date. It needs no page.
    pub fn set_key_expiry(&mut self, key_ms: u64) -> Option<ExpirySummary> {
        self.set_summary(self.expiries.map(|summary| ExpirySummary { key_ms, ..summary }))
    }

    fn set_summary(&mut self, summary: Option<ExpirySummary>) -> Option<ExpirySummary> {
        if summary != self.expiries {
            self.mark_dirty(Order::Label.top());
            self.expiries = summary;
        }
        summary
    }

    /// The fields at some ranks among those that expire after a time, the earliest first.
    pub fn live_expiring_at(&self, now_ms: u64, ranks: &[usize]) -> Result<Vec<Element<'_>>, Missing> {
        let first = self.count_expired(now_ms)?;
        let mut found = Vec::with_capacity(ranks.len());
        let field_at = |rank: usize| self.index_entry(first + rank).and_then(|entry| self.get(entry.label));
        Missing::gather(ranks.iter().map(|rank| field_at(*rank).map(|field| found.extend(field))))?;
        Ok(found)
    }

    pub(in crate::value) fn count_expired(&self, now_ms: u64) -> Result<usize, Missing> {
        if self.expiring_fields() == 0 {
            return Ok(0);
        }
        let first_live = (now_ms as f64 + 1.0).to_le_bytes();
        self.rank_of_key(INDEX, &INDEX.key(Element { label: &[], value: &first_live }))
    }

    /// Fails with the pages that [`Tree::remove_expired`] lacks for so many fields.
    pub fn check_expired_loaded(&self, now_ms: u64, most: usize) -> Result<(), Missing> {
        let count = self.count_expired(now_ms)?.min(most);
        if count == 0 {
            return Ok(());
        }
        let entries = self.range_in(INDEX, 0..self.expiring_fields().min(count + 1))?;
        Missing::gather(entries.take(count).map(|entry| self.get(entry.label).map(drop)))
    }

    /// Removes up to `most` fields that have expired at a time, the earliest first, and returns their number. It ends at
    /// the first page that is not loaded.
    pub fn remove_expired(&mut self, now_ms: u64, most: usize) -> usize {
        (0..most).take_while(|_| self.remove_earliest(now_ms) == Ok(true)).count()
    }

    fn remove_earliest(&mut self, now_ms: u64) -> Result<bool, Missing> {
        if self.expiring_fields() == 0 {
            return Ok(false);
        }
        // The summary will need the next entry.
        let mut entries = self.range_in(INDEX, 0..self.expiring_fields().min(2))?;
        let label = entries.next().filter(|entry| entry.score() <= now_ms as f64).map(|entry| entry.label.to_vec());
        drop(entries);
        label.map_or(Ok(false), |label| self.remove(&label))
    }

    fn index_entry(&self, rank: usize) -> Result<Element<'_>, Missing> {
        let (path, leaf) = self.path_to_rank(INDEX, rank)?;
        Ok(leaf.view().at(path[path.len() - 1].1))
    }

    /// The path to the place of an entry, and whether the entry is there.
    fn find_entry(&self, label: &[u8], score: Score) -> Result<(Path, bool), Missing> {
        let entry = Element { label, value: &score };
        let path = self.path_to(INDEX, entry)?.0;
        let (number, position) = path[path.len() - 1];
        let leaf = self.loaded(number).view();
        Ok((path, position < leaf.len() && leaf.at(position) == entry))
    }

    /// An empty index is not stored, so its top node is made when it is first needed.
    fn ensure_index(&mut self) {
        if self.nodes.get(INDEX.top()).is_none() {
            self.nodes.insert(INDEX.top(), Node::empty(CollectionType::SortedSet, 0));
        }
    }

    /// Replaces the entry of a field. It changes nothing if it lacks a page.
    #[inline]
    pub(super) fn reindex(&mut self, label: &[u8], old: Option<Score>, new: Option<Score>) -> Result<(), Missing> {
        if old == new {
            return Ok(());
        }
        self.ensure_index();
        Missing::gather(old.into_iter().chain(new).map(|score| self.find_entry(label, score).map(drop)))?;
        // The insertion comes first: a removal could free its page, and lead it to one that is not loaded.
        if let Some(score) = new
            && let (path, false) = self.find_entry(label, score).expect(LOADED)
        {
            self.splice_at(INDEX, &path, 0, std::iter::once(Element { label, value: &score }), Fill::Evenly);
        }
        if let Some(score) = old
            && let (path, true) = self.find_entry(label, score).expect(LOADED)
        {
            self.splice_at(INDEX, &path, 1, std::iter::empty(), Fill::Evenly);
        }
        Ok(())
    }

    /// Builds the index of a new tree.
    pub(super) fn fill_index(&mut self, hash: Collection<'_>) {
        let scored: Vec<_> = hash.iter().filter_map(|field| Some((field.label, score_of(field)?))).collect();
        let mut entries: Vec<_> = scored.iter().map(|(label, value)| Element { label, value }).collect();
        entries.sort_unstable_by_key(|entry| (INDEX.prefix(*entry), entry.label));
        self.ensure_index();
        self.splice_at(INDEX, &[(INDEX.top(), 0)], 0, entries.iter().copied(), Fill::FromFront);
    }

    /// Makes the index agree with the fields that a salvage has kept. All pages are loaded.
    pub(super) fn repair_index(&mut self) {
        self.ensure_index();
        let mut repairs = Vec::new();
        for entry in self.range_in(INDEX, 0..self.expiring_fields()).expect(LOADED) {
            let score = Some(entry.score().to_le_bytes());
            if self.get(entry.label).expect(LOADED).and_then(score_of) != score {
                repairs.push((entry.label.to_vec(), score, None));
            }
        }
        for field in self.range(0..self.len()).expect(LOADED) {
            if let Some(score) = score_of(field).filter(|score| !self.find_entry(field.label, *score).expect(LOADED).1)
            {
                repairs.push((field.label.to_vec(), None, Some(score)));
            }
        }
        for (label, old, new) in repairs {
            self.reindex(&label, old, new).expect(LOADED);
        }
    }
}
