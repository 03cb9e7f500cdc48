//! Detects a data directory that was rolled back: a VM rollback, a cold copy, an image of a running node.
//!
//! The method is Active Directory's detection of USN rollbacks. Each start is a new *run*, and each second of it a new
//! sequence number. A VM that is rolled back with its memory does not restart, so a run also ends when a member goes
//! down or the clock jumps; otherwise the VM could count up to the lost watermarks again. A node persists its
//! watermark, then reports it. Every member persists the last watermark of each other member and reports it back. A
//! node that receives a watermark which its own file lacks has lost data.
//!
//! ```text
//! file `watermarks`, little endian, inside the frame of `node::whole_file`
//!   8  runs below this number are accounted for
//!   2  count, then of each own run, ascending:  run (8), sequence (8)
//!      to the end, of each member:              node (6), run (8), sequence (8)
//! ```
//!
//! Only a member that was up two seconds after the copy was made can reveal a rollback.
//!
//! Invariant: a watermark is on stable storage before it is reported.

use std::collections::BTreeMap;

use annulus_cluster::base::checked_bytes::{CheckedBytes, write_node};
use annulus_cluster::base::ids::NodeId;

/// The number of runs that a node remembers. Older ones count as accounted for.
const RUNS_MAX: usize = 256;

/// A position in a node's history: a run, and a sequence number within it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Watermark {
    /// When the run began, in Unix milliseconds; above all earlier runs that the directory knows. 0 means no watermark.
    run: u64,
    sequence: u64,
}

impl Watermark {
    pub(super) fn write(self, out: &mut Vec<u8>) {
        out.extend([self.run, self.sequence].into_iter().flat_map(u64::to_le_bytes));
    }

    pub(super) fn read(bytes: &mut CheckedBytes<'_>) -> Option<Self> {
        Some(Self { run: bytes.u64()?, sequence: bytes.u64()? })
    }

    /// Whether this watermark belongs to a later run than `earlier`.
    pub(super) fn has_later_run(self, earlier: Self) -> bool {
        self.run > earlier.run
    }

    /// Whether a node that reports this watermark has certainly kept the data that it had at `earlier`.
    pub(super) fn follows(self, earlier: Self) -> bool {
        earlier.run == 0 || self.run == earlier.run && self.sequence >= earlier.sequence
    }
}

/// This node's runs, and the last watermark of each member.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Watermarks {
    /// Runs below this number need no check: the node has bootstrapped since, or no longer remembers them.
    accounted_below: u64,
    runs: Vec<Watermark>,
    pub(super) members: BTreeMap<NodeId, Watermark>,
}

impl Watermarks {
    /// This node's newest watermark.
    pub(super) fn own(&self) -> Watermark {
        self.runs.last().copied().unwrap_or_default()
    }

    /// Begins a run whose number is above all that this directory knows.
    pub(super) fn begin_run(&mut self, unix_ms: u64) {
        let run = unix_ms.max(self.accounted_below).max(self.own().run.saturating_add(1));
        self.runs.push(Watermark { run, sequence: 0 });
        if self.runs.len() > RUNS_MAX {
            self.runs.remove(0);
            self.accounted_below = self.accounted_below.max(self.runs[0].run);
        }
    }

    /// Starts a new run, because the process may have been paused and rolled back. It then never reaches the lost
    /// watermarks.
    pub(super) fn end_run(&mut self, unix_ms: u64) {
        if self.own().sequence > 0 {
            self.begin_run(unix_ms);
        }
    }

    /// Increments the sequence number, once a second.
    pub(super) fn advance(&mut self) {
        self.runs.last_mut().expect("a run has begun").sequence += 1;
    }

    /// Whether this directory has everything that the node had at a watermark.
    pub(super) fn includes(&self, mark: Watermark) -> bool {
        mark.run == 0 || mark.run < self.accounted_below || self.runs.iter().any(|own| own.follows(mark))
    }

    /// Records that this node bootstraps, which covers `mark` and everything before now. Starts a new run.
    pub(super) fn account_for(&mut self, mark: Watermark, unix_ms: u64) {
        self.accounted_below = unix_ms.max(mark.run.max(self.own().run).saturating_add(1));
        self.runs.clear();
        self.begin_run(unix_ms);
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = self.accounted_below.to_le_bytes().to_vec();
        out.extend(u16::try_from(self.runs.len()).expect("runs are bounded").to_le_bytes());
        self.runs.iter().for_each(|mark| mark.write(&mut out));
        for (node, mark) in &self.members {
            write_node(*node, &mut out);
            mark.write(&mut out);
        }
        out
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut bytes = CheckedBytes::new(bytes);
        let (accounted_below, count) = (bytes.u64()?, bytes.u16()?);
        let runs = (0..count).map(|_| Watermark::read(&mut bytes)).collect::<Option<_>>()?;
        let mut members = BTreeMap::new();
        while !bytes.rest().is_empty() {
            members.insert(bytes.node()?, Watermark::read(&mut bytes)?);
        }
        Some(Self { accounted_below, runs, members })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::files::watermarks_file;

    fn running(since_ms: u64, seconds: u64, before: &Watermarks) -> Watermarks {
        let mut marks = before.clone();
        marks.begin_run(since_ms);
        (0..seconds).for_each(|_| marks.advance());
        marks
    }

    #[test]
    fn a_copy_lacks_the_marks_after_it_until_it_has_bootstrapped() {
        let image = running(1_000, 5, &Watermarks::default());
        let (mut went_on, restarted) = (image.clone(), running(9_000, 1, &image));
        went_on.advance();
        for later in [went_on.own(), restarted.own()] {
            let mut put_back = running(20_000, 100, &image);
            assert!(put_back.includes(image.own()) && !put_back.includes(later));
            put_back.account_for(later, 30_000);
            assert!(put_back.includes(went_on.own()) && put_back.includes(restarted.own()));
            assert!(put_back.includes(put_back.own()));
        }
    }

    #[test]
    fn a_vm_that_is_rolled_back_with_its_memory_does_not_count_up_to_lost_marks() {
        let mut image = running(1_000, 5, &Watermarks::default());
        let lost = Watermark { sequence: 9, ..image.own() };
        image.end_run(20_000);
        (0..100).for_each(|_| image.advance());
        assert!(!image.includes(lost));
    }

    #[test]
    fn restarts_are_no_rollback_whatever_the_clock_says() {
        let (mut marks, mut reported) = (Watermarks::default(), Vec::new());
        for start in 0..2 * RUNS_MAX as u64 {
            marks = running(start * 7_919 % 1_000, 3, &Watermarks::decode(&marks.encode()).unwrap());
            reported.push(marks.own());
        }
        assert!(reported.iter().all(|mark| marks.includes(*mark)) && marks.runs.len() == RUNS_MAX);
    }

    #[test]
    fn the_first_format_opens() {
        let directory = support::directory::workspace().join("tests/fixtures/watermarks-1");
        let bytes = watermarks_file::read(&directory).unwrap().unwrap();
        let mut expected = running(9_000, 2, &running(1_000, 5, &Watermarks::default()));
        expected.members.insert(NodeId::new(7), Watermark { run: 3_000, sequence: 40 });
        assert_eq!(Watermarks::decode(&bytes), Some(expected));
        assert_eq!(Watermarks::decode(&bytes[..bytes.len() - 1]), None);
    }
}
