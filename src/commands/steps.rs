//! Commands that go through more of a collection than fits into memory. Such a command runs in *steps*, each with a commit of
//! its own, and the pages of one step may be unloaded before the next.
//!
//! A step ends with an interim reply that holds the handler's progress. It takes the path of any reply, so it counts only if
//! its step has committed, also after a write in doubt. The executor then runs the command again, and gives it that progress.
//!
//! Invariant: only a long command outside a transaction or script takes steps. Other commands on its key wait on its own node,
//! but those of other nodes may run between two steps.

use super::call::{Call, Stop};
use super::draft::Source;

/// The first byte of an interim reply. No reply in RESP begins with it.
const INTERIM: u8 = 0;

/// The progress in a reply; `None` if the reply is for the client.
#[inline]
pub(crate) fn progress_in(reply: &[u8]) -> Option<&[u8]> {
    reply.strip_prefix(&[INTERIM])
}

/// One step of a command.
pub(super) struct Step {
    /// What the step before it has left. It is empty in the first.
    pub(super) progress: Vec<u8>,
    /// It reads about so many bytes of elements.
    pub(super) bytes_max: usize,
    /// So many lookups load about as much.
    pub(super) lookups_max: usize,
}

impl Call<'_> {
    /// The current step; `None` if the command has to do all its work at once. A command that begins to read much becomes a
    /// long one, and then runs again with a step.
    pub(super) fn step(&self) -> Option<Step> {
        if self.scope.is_nested {
            return None;
        }
        let progress = self.scope.collections.progress.clone()?;
        let pagination = self.key.pagination()?;
        let page_bytes = pagination.paging.page_bytes;
        // A step's edits have to fit into the root, beside the redo log that is there.
        let bytes_max = (4096 * page_bytes).min(pagination.root_bytes_max / 8);
        Some(Step { progress, bytes_max, lookups_max: page_bytes / 4 })
    }

    /// Ends a step that another one has to follow. The progress is not empty.
    pub(super) fn continue_later(&mut self, progress: &[u8]) -> Result<(), Stop> {
        assert!(!progress.is_empty() && self.reply.out.len() == self.reply_start, "a step replies with its progress");
        self.reply.out.push(INTERIM);
        self.reply.out.extend_from_slice(progress);
        Ok(())
    }
}
