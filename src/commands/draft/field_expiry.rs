//! The expiry of a key whose hash has field expiries. Its record may expire before the key does (rule H3), so commands
//! that show, set or copy a key's expiry use these functions.

use annulus_object::value::CollectionType::Hash;
use annulus_object::value::field_expiry::ExpirySummary;

use super::{Change, Content, Draft, NewValue, Source, elements_of};
use crate::commands::call::Stop;
use crate::commands::data::{Version, has_expired};
use crate::commands::paged::Editor;

/// The version that WATCH compares. A field expires without a write, so the number of live fields is part of it.
pub(crate) fn watched_version(key: &mut dyn Source, now_ms: u64) -> Result<Version, Stop> {
    let mut version = key.version()?;
    if let Ok(hash) = key.content().and_then(|content| elements_of(content, Hash))
        && hash.has_expired_fields(now_ms)
    {
        version.extend(hash.live_len(now_ms)?.to_be_bytes());
    }
    Ok(version)
}

impl Draft<'_> {
    /// The summary of the key's hash, if that has field expiries.
    pub(crate) fn expiry_summary(&mut self) -> Result<Option<ExpirySummary>, Stop> {
        // The root of an edited tree is not encoded yet.
        let is_open = self.tree().is_some() || self.draft_tree().is_some();
        if is_open && let Some(Content::Tree(tree)) = self.content()? {
            return Ok(tree.expiry_summary());
        }
        Ok(self.bytes()?.and_then(ExpirySummary::of))
    }

    /// The expiry that TTL shows, 0 for never; `None` if the key does not exist.
    pub(crate) fn key_expiry(&mut self) -> Result<Option<u64>, Stop> {
        let Some(metadata) = self.describe()? else { return Ok(None) };
        let summary = if metadata.is_key_expiry { None } else { self.expiry_summary()? };
        Ok(Some(summary.map_or(metadata.expires_at_ms, ExpirySummary::key_expiry_ms)))
    }

    /// Sets the expiry that TTL shows, as [`Draft::set_expiry`] does for other values.
    pub(crate) fn set_key_expiry(&mut self, expires_at_ms: u64) -> Result<(), Stop> {
        self.check_may_rewrite(expires_at_ms)?;
        if !has_expired(expires_at_ms, self.now_ms) && self.expiry_summary()?.is_some() {
            let summary = match self.edit(Hash, 0, 0)? {
                Editor::Packed(mut packed) => packed.summarize_expiries(expires_at_ms),
                Editor::Paged(tree) => tree.set_key_expiry(expires_at_ms),
            };
            self.set_record_expiry(summary, expires_at_ms);
        } else {
            self.set_expiry(expires_at_ms);
        }
        Ok(())
    }

    /// Ends the edits of a hash that has or had field expiries. It removes fields that have expired at `passed_ms`, of a
    /// tree up to `most` whose pages are loaded, and returns their number.
    pub(crate) fn finish_field_edits(&mut self, passed_ms: u64, most: usize) -> Result<usize, Stop> {
        let key_expiry_ms = self.key_expiry()?.unwrap_or(0);
        let mut removed = 0;
        if self.collection(Hash)?.has_expired_fields(passed_ms) {
            removed = match self.edit(Hash, 0, 0)? {
                Editor::Packed(mut packed) => packed.remove_expired(passed_ms),
                Editor::Paged(tree) => tree.remove_expired(passed_ms, most),
            };
        }
        self.summarize_expiries(key_expiry_ms)?;
        Ok(removed)
    }

    /// Updates the summary and the record's expiry. A hash without a live field is emptied.
    fn summarize_expiries(&mut self, key_expiry_ms: u64) -> Result<(), Stop> {
        if self.collection(Hash)?.is_empty() {
            self.empty_hash(key_expiry_ms);
            return Ok(());
        }
        let summary = match self.edit(Hash, 0, 0)? {
            Editor::Packed(mut packed) => packed.summarize_expiries(key_expiry_ms),
            Editor::Paged(tree) => tree.summarize_expiries(key_expiry_ms)?,
        };
        self.set_record_expiry(summary, key_expiry_ms);
        Ok(())
    }

    fn set_record_expiry(&mut self, summary: Option<ExpirySummary>, key_expiry_ms: u64) {
        let record_ms = summary.map_or(key_expiry_ms, ExpirySummary::record_expiry_ms);
        if has_expired(record_ms, self.now_ms) {
            self.empty_hash(key_expiry_ms);
        } else {
            self.set_expiry(record_ms);
        }
    }

    fn empty_hash(&mut self, expires_at_ms: u64) {
        self.change = Change::Set { value: NewValue::emptied(Hash), expires_at_ms };
    }
}
