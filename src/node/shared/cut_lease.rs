//! Decides whether a node's view of a cut may be read, and for how long the node keeps it.
//!
//! A marker alone makes a node take a view, also long after the cut, as on a new connection. So a view is read only after
//! the cut's leader has *confirmed* it. The leader does that once, and counts the view only if the answer comes in time
//! (rule BK3). A process that has restarted since is therefore never read.

use std::sync::{Mutex, MutexGuard};

use annulus_engine::{CutId, Cuts};

use crate::limits::CUT_WITHIN;

/// A confirmed view ends so long after its reader was last heard.
const RENEWED_US: u64 = 60_000_000;
/// No leader counts a view that it confirms later than this.
const UNCONFIRMED_US: u64 = 2 * CUT_WITHIN.as_micros() as u64;

#[derive(Debug, Clone, Copy)]
struct Lease {
    cut: CutId,
    is_confirmed: bool,
    /// On the steady clock.
    until_us: u64,
}

/// No holder of its lock blocks, so a core may take it.
#[derive(Debug, Default)]
pub(crate) struct CutLease(Mutex<Option<Lease>>);

impl CutLease {
    fn lock(&self) -> MutexGuard<'_, Option<Lease>> {
        self.0.lock().expect("a panic ends the process")
    }

    /// Takes a cut if no marker has done that yet, and confirms it. Returns false if the node has no view of it.
    pub(crate) fn confirm(&self, cuts: &Cuts, cut: CutId, now_us: u64) -> bool {
        let mut lease = self.lock();
        cuts.follow(cut);
        let has_view = cuts.current() == Some(cut);
        if has_view {
            *lease = Some(Lease { cut, is_confirmed: true, until_us: now_us + RENEWED_US });
        }
        has_view
    }

    pub(crate) fn is_confirmed(&self, cut: CutId) -> bool {
        self.lock().is_some_and(|lease| lease.cut == cut && lease.is_confirmed)
    }

    pub(crate) fn renew(&self, cut: CutId, now_us: u64) {
        if let Some(lease) = self.lock().as_mut().filter(|lease| lease.cut == cut && lease.is_confirmed) {
            lease.until_us = now_us + RENEWED_US;
        }
    }

    /// Ends a cut that nobody reads.
    pub(crate) fn expire(&self, cuts: &Cuts, now_us: u64) {
        if cuts.current().is_none() {
            return;
        }
        let mut lease = self.lock();
        let Some(cut) = cuts.current() else { return };
        match *lease {
            Some(known) if known.cut == cut && now_us < known.until_us => {}
            Some(known) if known.cut == cut => cuts.end(cut),
            _ => *lease = Some(Lease { cut, is_confirmed: false, until_us: now_us + UNCONFIRMED_US }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_view_that_only_a_marker_has_made_is_not_read_and_ends_soon() {
        let (cuts, lease) = (Cuts::new(1), CutLease::default());
        let cut = CutId::new(7).unwrap();
        cuts.follow(cut);
        lease.expire(&cuts, 0);
        lease.renew(cut, 0);
        assert!(!lease.is_confirmed(cut));
        lease.expire(&cuts, UNCONFIRMED_US);
        assert_eq!(cuts.current(), None);
        assert!(!lease.confirm(&cuts, cut, UNCONFIRMED_US), "a second marker takes no later view");
    }

    #[test]
    fn a_confirmed_view_lasts_while_it_is_renewed() {
        let (cuts, lease) = (Cuts::new(1), CutLease::default());
        let cut = CutId::new(7).unwrap();
        assert!(lease.confirm(&cuts, cut, 0));
        assert!(!lease.confirm(&cuts, CutId::new(6).unwrap(), 0), "an earlier cut gets no view");
        lease.renew(cut, RENEWED_US - 1);
        lease.expire(&cuts, RENEWED_US);
        assert!(lease.is_confirmed(cut) && cuts.current() == Some(cut));
        lease.expire(&cuts, 2 * RENEWED_US);
        assert_eq!(cuts.current(), None);
    }
}
