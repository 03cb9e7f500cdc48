//! The cuts that the cores of a node share: which of them have views, who may read those, and for how long they stay.
//!
//! A marker alone makes a node take a view, also long after the cut, as on a new connection. So a view is read only after
//! the cut's leader has *confirmed* it. The leader does that once, and counts the view only if the answer comes in time.
//! A process that has restarted since is therefore never read.
//!
//! Invariant: `latest` is stored while `kept` is locked. So a core that sees a new cut also finds its view in `kept`.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Mutex, MutexGuard};

use super::{CutId, ID_MAX};

/// The bits of an id that tell apart the cuts that several nodes begin in the same millisecond.
const RANDOM_BITS: u32 = u16::BITS;
/// In `latest`, this bit says that the cores keep neither a view nor a list of changes.
const IDLE: u64 = 1;
/// A backup and an export may read at the same time.
const VIEWS_MAX: usize = 2;
/// No leader counts a view that it confirms later than this.
const UNCONFIRMED_US: u64 = 2_000_000;
/// A confirmed view gives way to a third one so long after its reader was last heard, and ends after the second time.
const SILENT_US: u64 = 5_000_000;
const ABANDONED_US: u64 = 60_000_000;

/// A third view takes the place of the lowest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Reader {
    Unconfirmed,
    Silent,
    Active,
}

/// A cut of which the cores keep their views.
#[derive(Debug, Clone, Copy)]
pub(super) struct KeptView {
    pub(super) cut: CutId,
    /// The reader no longer needs so many partitions, from the first on.
    pub(super) released: u32,
    reader: Reader,
    /// When the reader was last heard, on the steady clock. A marker brings no time.
    heard_us: Option<u64>,
}

/// All that the cores keep.
#[derive(Debug, Clone, Default)]
pub(super) struct Kept {
    pub(super) latest: Option<CutId>,
    /// The oldest comes first.
    pub(super) views: Vec<KeptView>,
    /// The cut since which they list the changed keys, and the time until which they do that.
    pub(super) changes: Option<(CutId, u64)>,
}

impl Kept {
    fn confirmed(&mut self, cut: CutId) -> Option<&mut KeptView> {
        self.views.iter_mut().find(|view| view.cut == cut && view.reader != Reader::Unconfirmed)
    }

    fn has_room(&self) -> bool {
        self.views.iter().filter(|view| view.reader == Reader::Active).count() < VIEWS_MAX
    }

    fn take(&mut self, cut: CutId) {
        if self.latest >= Some(cut) {
            return;
        }
        self.latest = Some(cut);
        if !self.has_room() {
            return;
        }
        if self.views.len() == VIEWS_MAX {
            let weakest = (0..VIEWS_MAX).min_by_key(|position| self.views[*position].reader);
            self.views.remove(weakest.expect("there are views"));
        }
        self.views.push(KeptView { cut, released: 0, reader: Reader::Unconfirmed, heard_us: None });
    }
}

/// The cuts of a node. No holder of its lock blocks, so a core may call every method.
#[derive(Debug)]
pub struct Cuts {
    partitions: u32,
    /// Twice the highest id, plus [`IDLE`]. It is one word, because each write tests it.
    latest: AtomicU64,
    /// It rises with each change of `kept`.
    revision: AtomicU64,
    kept: Mutex<Kept>,
}

impl Cuts {
    /// For a node with so many partitions. It has no cut yet.
    pub fn new(partitions: u32) -> Self {
        Self { partitions, latest: AtomicU64::new(IDLE), revision: AtomicU64::new(0), kept: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Kept> {
        self.kept.lock().expect("a panic ends the process")
    }

    fn update<T>(&self, change: impl FnOnce(&mut Kept) -> T) -> T {
        let mut kept = self.lock();
        let result = change(&mut kept);
        let idle = if kept.views.is_empty() && kept.changes.is_none() { IDLE } else { 0 };
        self.latest.store(kept.latest.map_or(0, CutId::number) << 1 | idle, SeqCst);
        self.revision.fetch_add(1, SeqCst);
        result
    }

    /// An id above all that this node knows, whatever the time is.
    pub fn next_id(&self, unix_ms: u64, random: u16) -> CutId {
        let next_ms = self.latest().map_or(1, |latest| (latest.0 >> RANDOM_BITS) + 1);
        CutId(unix_ms.max(next_ms).min(ID_MAX >> RANDOM_BITS) << RANDOM_BITS | u64::from(random))
    }

    /// Takes a cut, unless this node has taken that one or a later one already. It gets a view if there is room.
    pub fn take(&self, cut: CutId) {
        if self.latest() < Some(cut) {
            self.update(|kept| kept.take(cut));
        }
    }

    /// Whether a new cut would get a view.
    pub fn has_room(&self) -> bool {
        self.lock().has_room()
    }

    /// Takes a cut if no marker has done that yet, and lets its view be read. Returns false if the node has none.
    pub fn confirm(&self, cut: CutId, now_us: u64) -> bool {
        self.update(|kept| {
            kept.take(cut);
            let Some(view) = kept.views.iter_mut().find(|view| view.cut == cut) else { return false };
            view.reader = Reader::Active;
            view.heard_us = Some(now_us);
            true
        })
    }

    /// Whether the view of a cut may be read.
    pub fn is_confirmed(&self, cut: CutId) -> bool {
        self.lock().confirmed(cut).is_some()
    }

    /// Notes that a confirmed view is still being read, except for its first partitions.
    pub fn renew(&self, cut: CutId, released: u32, now_us: u64) {
        self.update(|kept| {
            if let Some(view) = kept.confirmed(cut) {
                view.released = view.released.max(released);
                view.reader = Reader::Active;
                view.heard_us = Some(now_us);
            }
        });
    }

    /// Lets the cores list the keys that change after a cut, in place of an earlier list. Its view must be confirmed, and
    /// not ended: only then have they noted every write since.
    pub fn keep_changes(&self, cut: CutId, until_us: u64) {
        self.update(|kept| {
            if kept.confirmed(cut).is_some() {
                kept.changes = Some((cut, until_us));
            }
        });
    }

    /// Lets the cores drop their views of a cut.
    pub fn end(&self, cut: CutId) {
        self.update(|kept| kept.views.retain(|view| view.cut != cut));
    }

    /// Ends the views and the list that nobody reads.
    pub fn expire(&self, now_us: u64) {
        if self.is_idle() {
            return;
        }
        self.update(|kept| {
            kept.changes.take_if(|(_, until_us)| *until_us <= now_us);
            kept.views.retain_mut(|view| {
                let silent_us = now_us.saturating_sub(*view.heard_us.get_or_insert(now_us));
                if view.reader == Reader::Unconfirmed {
                    return silent_us < UNCONFIRMED_US;
                }
                if silent_us >= SILENT_US {
                    view.reader = Reader::Silent;
                }
                silent_us < ABANDONED_US
            });
        });
    }

    /// The last cut that this node has taken, also if it has no view of it.
    #[inline]
    pub fn latest(&self) -> Option<CutId> {
        CutId::new(self.latest.load(SeqCst) >> 1)
    }

    /// The cuts of which the cores keep their views.
    pub fn with_views(&self) -> Vec<CutId> {
        self.lock().views.iter().map(|view| view.cut).collect()
    }

    /// Whether a write has nothing to save or to note.
    #[inline(always)]
    pub(super) fn is_idle(&self) -> bool {
        self.latest.load(SeqCst) & IDLE != 0
    }

    /// Hints have higher numbers, and no reader asks for them.
    pub(super) fn is_data(&self, partition: u16) -> bool {
        u32::from(partition) < self.partitions
    }

    /// A copy of what is kept, if that has changed since the last call with `seen`.
    #[inline]
    pub(super) fn changed_since(&self, seen: &mut [u64; 2]) -> Option<Kept> {
        let words = || [self.latest.load(SeqCst), self.revision.load(SeqCst)];
        if words() == *seen {
            return None;
        }
        let kept = self.lock();
        *seen = words();
        Some(kept.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_view_that_only_a_marker_has_made_is_not_read_and_ends_soon() {
        let cuts = Cuts::new(1);
        cuts.take(CutId(7));
        cuts.expire(0);
        cuts.renew(CutId(7), 0, 0);
        cuts.keep_changes(CutId(7), u64::MAX);
        assert!(!cuts.is_confirmed(CutId(7)));
        cuts.expire(UNCONFIRMED_US);
        assert!(cuts.is_idle());
        assert!(!cuts.confirm(CutId(7), UNCONFIRMED_US), "a second marker takes no later view");
    }

    #[test]
    fn a_confirmed_view_lasts_while_it_is_renewed() {
        let cuts = Cuts::new(1);
        assert!(cuts.confirm(CutId(7), 0));
        assert!(!cuts.confirm(CutId(6), 0), "an earlier cut gets no view");
        cuts.renew(CutId(7), 0, ABANDONED_US - 1);
        cuts.expire(ABANDONED_US);
        assert!(cuts.is_confirmed(CutId(7)));
        cuts.expire(2 * ABANDONED_US);
        assert!(cuts.is_idle());
    }

    #[test]
    fn a_third_view_replaces_only_one_whose_reader_is_silent() {
        let cuts = Cuts::new(1);
        assert!(cuts.confirm(CutId(1), 0) && cuts.confirm(CutId(2), 0));
        assert!(!cuts.confirm(CutId(3), 0));
        cuts.renew(CutId(1), 0, SILENT_US);
        cuts.expire(SILENT_US);
        assert!(!cuts.confirm(CutId(3), SILENT_US), "that moment has passed");
        assert!(cuts.confirm(CutId(4), SILENT_US));
        assert_eq!(cuts.with_views(), [CutId(1), CutId(4)]);
    }
}
