//! Paxos rounds (`Claim`) among a core's commands. The rounds of a key wait for each other in a line of their own, which plain commands pass.
//!
//! Invariant: a round that has its promises is ahead of its line, until its write is stamped or it ends.

use annulus_object::Clock;

use super::Requests;
use crate::base::ids::NodeId;
use crate::base::slab::Handle;
use crate::coordinator::get::GetCommand;
use crate::coordinator::put::PutCommand;
use crate::data_plane::effect::Failure;
use crate::data_plane::event_context::{Origin, Turn};
use crate::data_plane::message::ForwardOutcome;
use crate::paxos::proposer::{Claim, Phase};

/// The name of the line of a key's rounds. Plain commands use the hash itself.
fn line_of(hash: u128) -> u128 {
    !hash
}

impl Requests {
    /// A client begins a round. One that `deletes` may run on an acceptor whose disk is full.
    pub(crate) fn on_claim(&mut self, turn: &mut Turn<'_>, command: &GetCommand<'_>, deletes: bool) {
        let asker = (command.origin, command.key.partition);
        let id = if self.has_room(turn, 0) { self.claims.claim() } else { None };
        let Some(id) = id else { return turn.answer_failed(asker, Failure::Busy) };
        let hash = command.key.hash;
        if command.origin.is_forward() {
            // That core has one claim of a key at a time: it has given the other one up.
            self.on_release(turn, command.origin, hash);
        }
        let claim = self.claims.get(id).expect("claimed just now");
        assert!(claim.phase == Phase::Done, "a free place holds no claim that is under way");
        claim.begin(command, deletes);
        if self.line.is_taken(line_of(hash)) {
            claim.queue();
            self.line.wait(line_of(hash), id);
        } else {
            claim.start(turn, id);
        }
        self.after_claim(turn, id);
    }

    /// The client writes what it has claimed.
    pub(crate) fn on_claimed_put(&mut self, turn: &mut Turn<'_>, claimant: Origin, command: &PutCommand<'_>) {
        let (hash, asker) = (command.write.key.hash, (command.origin, command.write.key.partition));
        let claim = self.ahead_of_line(hash, claimant);
        let Some(claim_id) = claim.filter(|id| self.claims.get(*id).is_some_and(|claim| claim.phase == Phase::Held))
        else {
            return turn.answer_failed(asker, Failure::NotCoordinating);
        };
        let bytes = command.write.key.bytes.len() + command.write.wanted.value.map_or(0, <[u8]>::len);
        if !turn.common.limits.takes_value(command.write.wanted.value) {
            self.on_release(turn, claimant, hash);
            return turn.answer_failed(asker, Failure::TooLarge);
        }
        turn.common.patience.note_write(hash);
        let claim = self.claims.get(claim_id).expect("it is held");
        let Some(grant) = claim.hand_over() else {
            // What is answered to the claim is no answer to the write.
            let id = self.renew_claim(claim_id);
            self.number += 1;
            let claim = self.claims.get(id).expect("it is held");
            claim.write_through(turn, id, command, self.number);
            return self.after_claim(turn, id);
        };
        if command.write.wanted.value.is_some() && !turn.store.takes_writes() {
            self.after_claim(turn, claim_id);
            return turn.answer_failed(asker, Failure::NotCoordinating);
        }
        let put_id = if self.has_room(turn, bytes) { self.puts.claim() } else { None };
        let Some(id) = put_id else {
            self.after_claim(turn, claim_id);
            return turn.answer_failed(asker, Failure::Busy);
        };
        let put = self.puts.get(id).expect("claimed just now");
        put.begin(turn, command);
        turn.common.request_bytes += put.bytes;
        put.grant = Some(grant);
        put.start(turn, id, Some(&command.write));
        assert!(!put.is_unstamped(), "a claimed write is stamped or refused at once");
        self.after_claim(turn, claim_id);
        self.after_put(turn, id);
    }

    /// The client leaves a key as it is.
    pub(crate) fn on_release(&mut self, turn: &mut Turn<'_>, claimant: Origin, hash: u128) {
        if let Some(id) = self.ahead_of_line(hash, claimant) {
            self.claims.get(id).expect("it is ahead").release(turn, id);
            self.after_claim(turn, id);
        }
    }

    fn ahead_of_line(&mut self, hash: u128, claimant: Origin) -> Option<Handle> {
        let id = self.line.ahead(line_of(hash))?;
        self.claims.get(id).is_some_and(|claim| claim.is_of(claimant)).then_some(id)
    }

    /// The guard that coordinates a claim has answered.
    pub(crate) fn on_claim_outcome(
        &mut self,
        turn: &mut Turn<'_>,
        id: Handle,
        from: NodeId,
        outcome: &ForwardOutcome<'_>,
    ) {
        match self.claims.get(id) {
            Some(claim) => {
                claim.on_outcome(turn, from, outcome);
                self.after_claim(turn, id);
            }
            None => turn.common.counters.late_replies += 1,
        }
    }

    /// A guard has promised the key to a newer ballot.
    pub(crate) fn on_ahead(&mut self, turn: &mut Turn<'_>, id: Handle, from: NodeId, clock: Clock) {
        match self.claims.get(id) {
            Some(claim) => {
                claim.on_ahead(turn, from, clock);
                self.after_claim(turn, id);
            }
            None => turn.common.counters.late_replies += 1,
        }
    }

    /// Sets a claim's next deadline, lets it begin anew, or ends it.
    pub(super) fn after_claim(&mut self, turn: &mut Turn<'_>, mut id: Handle) {
        while self.claims.get(id).is_some_and(|claim| claim.phase == Phase::Again) {
            id = self.renew_claim(id);
            self.claims.get(id).expect("it is under way").start(turn, id);
        }
        let claim = self.claims.get(id).expect("it is under way");
        claim.schedule(turn);
        let may_wait = claim.is_counted || turn.common.patience.has_room(&turn.common.limits, 0);
        if claim.awaits_nodes() && !may_wait {
            claim.give_up(turn);
        }
        turn.common.patience.count(&mut claim.is_counted, claim.phase == Phase::Waiting, 0);
        if claim.phase == Phase::Done {
            if !self.line.is_empty() {
                self.line.leave(line_of(claim.hash), id);
            }
            self.end_claim(turn, id);
            return;
        }
        if claim.phase != Phase::Queued {
            self.line.enter(line_of(claim.hash), id);
        }
        self.claim_timers.set(id.slot(), claim.wake_us);
    }

    /// The claim under a new number, in the same place of its line.
    fn renew_claim(&mut self, id: Handle) -> Handle {
        let renewed = self.claims.renew(id);
        let line = line_of(self.claims.get(renewed).expect("it is under way").hash);
        if self.line.ahead(line) == Some(id) {
            self.line.pass(line, id, renewed);
        }
        renewed
    }

    fn end_claim(&mut self, turn: &mut Turn<'_>, id: Handle) {
        let claim = self.claims.get(id).expect("it is under way");
        assert!(claim.phase == Phase::Done, "a claim ends once");
        claim.shrink(turn.common.limits.buffer_keep_bytes);
        self.claim_timers.clear(id.slot());
        self.claims.release(id);
    }

    /// Whether a round is in flight whose key passes a test.
    pub(crate) fn has_round(&self, is_meant: impl Fn(&[u8]) -> bool) -> bool {
        self.claims.iter().any(|claim| is_meant(claim.key()))
    }

    /// Claims that are due.
    pub(super) fn claims_on_time(&mut self, turn: &mut Turn<'_>) {
        while turn.effects.byte_count() < turn.common.limits.turn_bytes_max
            && let Some(slot) = self.claim_timers.pop_due(turn.now.steady_us)
        {
            let id = self.claims.at(slot).expect("a deadline is of a claim under way");
            self.claims.get(id).expect("it is there").on_time(turn, id);
            self.after_claim(turn, id);
        }
    }

    /// Claims that wait for the store's clock are due at once.
    pub(crate) fn resume_promises(&mut self) {
        if self.claims.len() > 0 {
            self.wake_claims(|claim| claim.awaits_clock());
        }
    }

    /// A node will not answer, or others answer again: claims that this changes are due at once.
    pub(super) fn wake_claims(&mut self, is_due: impl Fn(&mut Claim) -> bool) {
        for slot in 0..self.claims.slots() {
            if self.claims.at(slot).and_then(|id| self.claims.get(id)).is_some_and(&is_due) {
                self.claim_timers.set(slot, 0);
            }
        }
    }
}
