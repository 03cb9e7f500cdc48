//! The wire format of a health report.
//!
//! ```text
//!  1  flags: 1 wants a reply, 2 a core hangs, 4 refuses writes, 8 has damaged data, 16 is demoted,
//!     32 has the receiver on probation, 64 knows a target of the replication factor, 128 doubts large collections
//! 48  three watermarks: the sender's, the receiver's as the sender knows it, the last one that the receiver has told
//!  2  the greatest incarnation of the receiver that the sender knows
//!  8  the clock of the last FLUSHALL that the sender knows
//!  2  count, then the members for which the sender keeps hints (6 each)
//!  2  count, then the members that the sender does not reach (6 each)
//!  9  with flag 64: the sender's replication factor (1), and the fingerprint under which it sees no rebalance (8)
//!  1  with flag 128: 1 they are not verified yet, 2 one has lost pages
//! 24  since version 11, three clocks: the epoch of the sender's replica states, the newest loss, the newest accepted one
//!  1  since version 11, more flags: 1 holds partitions back, which comes with "refuses writes", 2 its disk hangs, which
//!     does too, 4 drains, 8 knows that the receiver drains
//!  1  since version 11, a length, then the version of the sender's program
//! ```
//!
//! A reader ignores unknown flags and further bytes, so that later versions can add to a report.

use annulus_cluster::base::checked_bytes::{CheckedBytes, write_node};
use annulus_cluster::base::ids::NodeId;
use annulus_object::Clock;

use crate::control::data_loss::LossRecord;
use crate::control::rollback::Watermark;
use crate::node::view::health::{Fault, TreeHealth};

const WANTS_REPLY: u8 = 1;
const IS_DEMOTED: u8 = 16;
const FINDS_SLOW: u8 = 32;
const HAS_COPIES: u8 = 64;
const DOUBTS_TREES: u8 = 128;
/// In the second byte of flags.
const HOLDS_BACK: u8 = 1;
const DISK_HANGS: u8 = 2;
const IS_DRAINING: u8 = 4;
const KNOWS_OF_DRAIN: u8 = 8;
/// A reader takes the first fault of a flag.
const FAULTS: [(u8, Fault); 5] = [
    (2, Fault::CoreHangs),
    (4, Fault::RefusesWrites),
    (4, Fault::HoldsBack),
    (4, Fault::DiskHangs),
    (8, Fault::Damaged),
];

/// How far a member has followed a change of the replication factor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::control) struct CopiesReport {
    /// The factor of its ring.
    pub(in crate::control) copies: u8,
    /// The fingerprint of its settings and its ring, or 0 if it sees a rebalance or no change.
    pub(in crate::control) settled: u64,
}

/// The part of a report that is the same for all receivers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Condition {
    pub(super) fault: Option<Fault>,
    pub(super) hints_for: Vec<NodeId>,
    pub(super) unreached: Vec<NodeId>,
    pub(super) is_demoted: bool,
    pub(super) copies: Option<CopiesReport>,
    pub(super) trees: TreeHealth,
    /// The epoch of its replica states.
    pub(super) epoch: Clock,
    pub(super) losses: LossRecord,
    pub(super) is_draining: bool,
    /// The version of its program; empty before protocol 11.
    pub(super) version: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Report {
    pub(super) wants_reply: bool,
    /// The sender has put the receiver on probation.
    pub(super) finds_slow: bool,
    /// The sender forwards no more commands to the receiver, because that drains.
    pub(super) knows_of_drain: bool,
    pub(super) own: Watermark,
    /// The receiver's newest watermark that the sender has persisted or is about to.
    pub(super) seen: Watermark,
    /// The receiver's last `seen`. The sender's data includes that watermark, or the sender has begun to bootstrap.
    pub(super) checked: Watermark,
    /// The greatest incarnation that the receiver has announced. A receiver that was rolled back takes a greater one.
    pub(super) incarnation: u16,
    /// A FLUSHALL has deleted everything up to this clock.
    pub(super) flushed: Clock,
    pub(super) condition: Condition,
}

impl Report {
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        let fault = FAULTS.iter().find(|(_, fault)| Some(*fault) == self.condition.fault);
        let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
        let flags = flag(self.wants_reply, WANTS_REPLY) | flag(self.condition.is_demoted, IS_DEMOTED);
        let flags = flags | flag(self.condition.copies.is_some(), HAS_COPIES);
        let flags = flags | flag(self.condition.trees != TreeHealth::Whole, DOUBTS_TREES);
        out.push(flags | flag(self.finds_slow, FINDS_SLOW) | fault.map_or(0, |(flag, _)| *flag));
        [self.own, self.seen, self.checked].into_iter().for_each(|mark| mark.write(out));
        out.extend(self.incarnation.to_le_bytes());
        out.extend(self.flushed.raw().to_le_bytes());
        for nodes in [&self.condition.hints_for, &self.condition.unreached] {
            out.extend(u16::try_from(nodes.len()).expect("members are bounded").to_le_bytes());
            nodes.iter().for_each(|node| write_node(*node, out));
        }
        if let Some(CopiesReport { copies, settled }) = self.condition.copies {
            out.push(copies);
            out.extend(settled.to_le_bytes());
        }
        if flags & DOUBTS_TREES != 0 {
            out.push(self.condition.trees as u8);
        }
        for clock in [self.condition.epoch, self.condition.losses.newest, self.condition.losses.accepted] {
            out.extend(clock.raw().to_le_bytes());
        }
        out.push(
            flag(self.condition.fault == Some(Fault::HoldsBack), HOLDS_BACK)
                | flag(self.condition.fault == Some(Fault::DiskHangs), DISK_HANGS)
                | flag(self.condition.is_draining, IS_DRAINING)
                | flag(self.knows_of_drain, KNOWS_OF_DRAIN),
        );
        out.push(u8::try_from(self.condition.version.len()).expect("a version is short"));
        out.extend(self.condition.version.bytes());
    }

    pub(super) fn read(bytes: &[u8]) -> Option<Self> {
        let bytes = &mut CheckedBytes::new(bytes);
        let flags = bytes.u8()?;
        let (own, seen, checked) = (Watermark::read(bytes)?, Watermark::read(bytes)?, Watermark::read(bytes)?);
        let (incarnation, flushed) = (bytes.u16()?, Clock::from_raw(bytes.u64()?)?);
        let mut nodes = || (0..bytes.u16()?).map(|_| bytes.node()).collect::<Option<Vec<NodeId>>>();
        let fault = FAULTS.iter().find(|(flag, _)| flags & flag != 0).map(|(_, fault)| *fault);
        let (hints_for, unreached) = (nodes()?, nodes()?);
        let copies = match flags & HAS_COPIES {
            0 => None,
            _ => Some(CopiesReport { copies: bytes.u8()?, settled: bytes.u64()? }),
        };
        let trees = match flags & DOUBTS_TREES {
            0 => TreeHealth::Whole,
            _ if bytes.u8()? == TreeHealth::Torn as u8 => TreeHealth::Torn,
            _ => TreeHealth::Unverified,
        };
        let has_clocks = !bytes.rest().is_empty();
        let mut clock = || if has_clocks { Clock::from_raw(bytes.u64()?) } else { Some(Clock::ZERO) };
        let (epoch, losses) = (clock()?, LossRecord { newest: clock()?, accepted: clock()? });
        let more_flags = if has_clocks { bytes.u8()? } else { 0 };
        let fault = if more_flags & HOLDS_BACK == 0 { fault } else { Some(Fault::HoldsBack) };
        let fault = if more_flags & DISK_HANGS == 0 { fault } else { Some(Fault::DiskHangs) };
        let version_bytes = if has_clocks { bytes.u8()? } else { 0 };
        let version = bytes.rest().get(..version_bytes.into())?.escape_ascii().to_string();
        let is_draining = more_flags & IS_DRAINING != 0;
        let knows_of_drain = more_flags & KNOWS_OF_DRAIN != 0;
        let is_demoted = flags & IS_DEMOTED != 0;
        let condition =
            Condition { fault, hints_for, unreached, is_demoted, copies, trees, epoch, losses, is_draining, version };
        let (wants_reply, finds_slow) = (flags & WANTS_REPLY != 0, flags & FINDS_SLOW != 0);
        Some(Self { wants_reply, finds_slow, knows_of_drain, own, seen, checked, incarnation, flushed, condition })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_is_read_as_written_and_a_cut_one_not_at_all() {
        let nodes = |numbers: &[u64]| numbers.iter().map(|number| NodeId::new(*number)).collect();
        let condition = Condition {
            fault: Some(Fault::Damaged),
            hints_for: nodes(&[3]),
            unreached: nodes(&[4, 9]),
            is_demoted: true,
            copies: Some(CopiesReport { copies: 4, settled: 77 }),
            trees: TreeHealth::Torn,
            epoch: Clock::from_unix_ms(0, 1),
            losses: LossRecord { newest: Clock::from_unix_ms(0, 3), accepted: Clock::from_unix_ms(0, 2) },
            is_draining: true,
            version: "0.4.0".to_owned(),
        };
        let flushed = Clock::from_unix_ms(7, 0);
        let (report, mut bytes) = (
            Report {
                wants_reply: true,
                finds_slow: true,
                knows_of_drain: true,
                incarnation: 5,
                flushed,
                condition,
                ..Report::default()
            },
            Vec::new(),
        );
        report.write(&mut bytes);
        let of_version_10 = bytes.len() - 31;
        assert!((0..bytes.len()).all(|length| Report::read(&bytes[..length]).is_some() == (length == of_version_10)));
        bytes.push(7);
        assert_eq!(Report::read(&bytes), Some(report));
    }

    #[test]
    fn version_10_takes_a_newer_fault_for_a_member_that_refuses_writes() {
        for newer in [Fault::HoldsBack, Fault::DiskHangs] {
            let condition = Condition { fault: Some(newer), ..Condition::default() };
            let mut bytes = Vec::new();
            Report { condition, ..Report::default() }.write(&mut bytes);
            let fault = |bytes| Report::read(bytes).unwrap().condition.fault;
            assert_eq!(fault(&bytes), Some(newer));
            assert_eq!(fault(&bytes[..bytes.len() - 26]), Some(Fault::RefusesWrites));
        }
    }
}
