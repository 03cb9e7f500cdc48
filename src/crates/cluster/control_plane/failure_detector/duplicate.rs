//! Keeps a second process with a member's node id out of the cluster: one that runs on a copy of the member's data
//! directory.
//!
//! SWIM alone would accept the process with the greater generation. Instead, a member that hears a node at one address
//! ignores that node at any other, until the first is down. It also starts an exchange that only a live original can
//! complete:
//!
//! ```text
//! duplicate ── any datagram ──▶ witness ─── query ────▶ original     logs it
//! duplicate ◀── verdict ─────── witness ◀── answer ──── original
//!   ends
//!
//! 1  kind: 12 query, 13 answer, 14 verdict
//!    three identities: witness, original, duplicate
//! ```
//!
//! A node that has moved gets no verdict, because its old process has ended. Members accept it once they declare the
//! old one down. Builds that do not know these kinds drop the notice. A member that does not hear the original admits
//! the duplicate. Gossip then settles on the greater identity, and the other process gets the verdict.
//!
//! Invariant: a process ends as a duplicate only if another process with its node id has answered after its start.

use super::{FailureDetector, Identity, Output, codec};
use crate::base::mutation::{Mutation, mutated};

const QUERY: u8 = 12;
const ANSWER: u8 = 13;
const VERDICT: u8 = 14;

/// Another process that runs with this node's id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Twin {
    /// The members hear that one, and ignore this process.
    Original(Identity),
    /// The members hear this process, and ignore that one.
    Duplicate(Identity),
}

impl FailureDetector {
    /// The last process with this node's id that a member has reported.
    #[must_use]
    pub fn twin(&self) -> Option<Twin> {
        self.twin
    }

    /// Whether a datagram's sender is to be ignored, because the same node is heard at another address.
    pub(super) fn fence(&self, sender: Identity, datagram: &[u8], output: &mut Output) -> bool {
        let is_elsewhere = |member: &Identity| member.node() == sender.node() && member.address() != sender.address();
        let Some(heard) = self.members().find(is_elsewhere) else { return false };
        // A disconnected detector sends no probes, so `heard` would never go down. A running process that follows its
        // DNS name reports its previous identity as down.
        let may_be_down = !self.is_connected() || codec::says_down(datagram, self.identity().node(), heard);
        if may_be_down || mutated(Mutation::CloneIsHeard) {
            return false;
        }
        output.send(heard.address(), &notice(QUERY, [self.identity(), heard, sender]));
        true
    }

    /// Handles a notice and sends the next step of the exchange. Returns false if the bytes are not a notice.
    pub(super) fn on_duplicate_notice(&mut self, bytes: &[u8], output: &mut Output) -> bool {
        let Some((&kind @ QUERY..=VERDICT, mut rest)) = bytes.split_first() else { return false };
        let mut next = || Identity::decode(&mut rest).filter(|identity| !identity.is_anybody());
        let (Some(witness), Some(original), Some(duplicate)) = (next(), next(), next()) else { return false };
        let own = self.identity();
        let parties = [witness, original, duplicate];
        // Addresses may have changed hands, so each step checks that it has reached the right process.
        match (kind, self.twin) {
            (_, Some(Twin::Original(_))) => {}
            (QUERY, _) if own == original => {
                self.twin = Some(Twin::Duplicate(duplicate));
                output.send(witness.address(), &notice(ANSWER, parties));
            }
            (ANSWER, _) if own == witness => output.send(duplicate.address(), &notice(VERDICT, parties)),
            // After a network partition both processes may have answered. The one that gossip prefers stays.
            (VERDICT, Some(Twin::Duplicate(other))) if other.address() == original.address() && own > original => {}
            (VERDICT, _) if own == duplicate => self.twin = Some(Twin::Original(original)),
            _ => {}
        }
        true
    }
}

fn notice(kind: u8, parties: [Identity; 3]) -> Vec<u8> {
    let mut bytes = vec![kind];
    parties.iter().for_each(|identity| identity.encode(&mut bytes));
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::NodeId;
    use crate::base::limits::ControlLimits;

    fn identity(node: u64, generation: u32, host: u8) -> Identity {
        Identity::new(NodeId::new(node), generation, ([10, 0, 0, host], 17_379).into())
    }

    /// The twin that a process knows after some notices, and how many notices it has sent.
    fn after(own: Identity, notices: &[(u8, [Identity; 3])]) -> (Option<Twin>, usize) {
        let (mut detector, mut output) = (FailureDetector::new(own, &ControlLimits::default(), 1), Output::default());
        for (kind, parties) in notices {
            assert!(detector.on_duplicate_notice(&notice(*kind, *parties), &mut output));
        }
        (detector.twin(), output.sendings().len())
    }

    #[test]
    fn a_notice_that_reaches_another_process_than_was_meant_is_dropped() {
        let parties = [identity(1, 1, 1), identity(3, 1, 3), identity(3, 2, 9)];
        for (kind, meant) in [(QUERY, 1), (ANSWER, 0), (VERDICT, 2)] {
            for own in (0..3).filter(|own| *own != meant) {
                assert_eq!(after(parties[own], &[(kind, parties)]), (None, 0), "{kind} at {own}");
            }
        }
    }

    #[test]
    fn of_two_processes_that_have_both_answered_the_greater_stays() {
        let (witness, lesser, greater) = (identity(1, 1, 1), identity(3, 1, 3), identity(3, 2, 9));
        let twin = |own, other| after(own, &[(QUERY, [witness, own, other]), (VERDICT, [witness, other, own])]).0;
        assert_eq!(twin(greater, lesser), Some(Twin::Duplicate(lesser)));
        assert_eq!(twin(lesser, greater), Some(Twin::Original(greater)));
    }
}
