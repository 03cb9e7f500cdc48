//! Detects another process with this node's id: the data directory was copied, or the node was given an id that is in
//! use.
//!
//! Members ignore a second process while they hear the first ([`Twin`]). In a network partition each side may hear a
//! different one. Afterwards, members accept only the one with the greater generation. The other is declared dead in
//! every new session, so it takes a greater generation, is accepted, and finds an announcement of this node that it
//! never made. Then the first process does the same, and so on. A node without a duplicate finds such an announcement
//! only once, after its disk was lost or rolled back.
//!
//! Invariant: a node without a duplicate never stops itself, however bad the network is.

use annulus_cluster::control_plane::failure_detector::Twin;

/// A node that is declared dead this often within `DEATHS_US` takes a new generation.
const DEATHS_MAX: usize = 4;
const DEATHS_US: u64 = 8_000_000;
/// More foreign announcements of this node than this within `ANNOUNCEMENTS_US` indicate a duplicate.
const ANNOUNCEMENTS_MAX: usize = 2;
const ANNOUNCEMENTS_US: u64 = 600_000_000;

/// The recent evidence of a duplicate.
#[derive(Debug)]
pub(super) struct IdConflict {
    /// The generation and session at the last check.
    life: (u32, u16),
    deaths_us: Vec<u64>,
    announcements_us: Vec<u64>,
    twin: Option<Twin>,
}

impl IdConflict {
    /// Starts with the node's current generation.
    pub(super) fn new(generation: u32) -> Self {
        Self { life: (generation, 0), deaths_us: Vec::new(), announcements_us: Vec::new(), twin: None }
    }

    /// Returns each twin once.
    pub(super) fn new_twin(&mut self, twin: Option<Twin>) -> Option<Twin> {
        twin.filter(|twin| self.twin.replace(*twin) != Some(*twin))
    }

    /// Records this node's current generation and session. Returns true if it needs a new generation, because new
    /// sessions do not help.
    pub(super) fn is_deaf(&mut self, now_us: u64, life: (u32, u16)) -> bool {
        if life.0 != self.life.0 {
            self.deaths_us.clear();
        } else if life.1 != self.life.1 {
            self.deaths_us.retain(|at_us| now_us - at_us < DEATHS_US);
            self.deaths_us.push(now_us);
        }
        self.life = life;
        let is_deaf = self.deaths_us.len() >= DEATHS_MAX;
        if is_deaf {
            self.deaths_us.clear();
        }
        is_deaf
    }

    /// Records a foreign announcement of this node. Returns true if there are too many for a disk rollback to explain.
    pub(super) fn is_announced_too_often(&mut self, now_us: u64) -> bool {
        self.announcements_us.retain(|at_us| now_us - at_us < ANNOUNCEMENTS_US);
        self.announcements_us.push(now_us);
        self.announcements_us.len() > ANNOUNCEMENTS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;

    #[test]
    fn who_is_told_again_and_again_that_it_is_dead_is_deaf() {
        let mut id_conflict = IdConflict::new(1);
        // A bad network: taken for dead every four seconds, for an hour.
        assert!((1..900).all(|session| !id_conflict.is_deaf(u64::from(session) * 4 * SECOND, (1, session))));
        let begin_us = 4000 * SECOND;
        let deaf: Vec<bool> =
            (0..5).map(|at| id_conflict.is_deaf(begin_us + u64::from(at) * SECOND, (1, 900 + at))).collect();
        assert_eq!(deaf, [false, false, false, true, false]);
        let again = id_conflict.is_deaf(begin_us + 6 * SECOND, (2, 0));
        assert!(!again && id_conflict.deaths_us.is_empty(), "a new generation is a new beginning");
    }

    #[test]
    fn a_disk_may_be_put_back_now_and_then() {
        let mut id_conflict = IdConflict::new(1);
        assert!((0..50).all(|hour| !id_conflict.is_announced_too_often(hour * 3600 * SECOND)));
        let begin_us = 51 * 3600 * SECOND;
        assert!(
            !id_conflict.is_announced_too_often(begin_us)
                && !id_conflict.is_announced_too_often(begin_us)
                && id_conflict.is_announced_too_often(begin_us)
        );
    }
}
