//! A Paxos write is on its proposer alone, while the other replicas replace or delete the key. Then the proposer returns.

use super::races::CREATIONS;
use super::wrong_answer;
use crate::checkers::Violation;
use crate::clock::{Instant, MILLISECOND, SECOND};
use crate::faults::Kind;
use crate::nodes::World;
use crate::seeds::Random;

/// The time between two looks for the cut: less than a message takes.
const AIM: Instant = 50;
/// An accept is cut off with a chance of one half.
const ATTEMPTS: usize = 40;
/// Within this time after its expiry a value is purged, or has lost its bytes.
const PURGED: Instant = 12 * SECOND;

/// The old value, with the seconds until it expires if that happens during the run.
const OLD_VALUES: [(&str, u64); 3] = [("SET $k old EX 3", 3), ("SET $k old EX 3600", 0), ("SET $k old", 0)];
/// Commands that carry the old value on.
const REWRITES: [&str; 4] = [
    "APPEND $k +",
    "EXPIRE $k 7200",
    "MULTI; APPEND $k +; INCR {$k}other; EXEC",
    "MULTI; APPEND $k +; PERSIST $k; EXEC",
];
/// Commands after which the key must end up absent.
const SUCCESSORS: [&str; 5] = [
    "SET $k new PX 300",
    "DEL $k",
    "MULTI; SET $k new; DEL $k; EXEC",
    "SET $k new; SET $k gone PXAT 1",
    "SET $k new; DYN.DEL $k",
];

impl World {
    /// Sends a command to a node, and may cut that node off just before its accept. Returns whether it has.
    pub(in crate::nodes) fn try_to_leave_in_doubt(&mut self, node: usize, command: &str) -> Result<bool, Violation> {
        let cuts = self.injected.of(Kind::AimedCut);
        self.faults.aimed_cuts_until = self.now + SECOND;
        self.send_alone(node, command);
        while self.injected.of(Kind::AimedCut) == cuts && self.clients.unanswered().is_some() {
            self.run_until(self.now + AIM)?;
        }
        self.faults.aimed_cuts_until = 0;
        let is_cut = self.injected.of(Kind::AimedCut) > cuts;
        if is_cut {
            self.split_off(&[node])?;
        }
        Ok(is_cut)
    }

    /// Ends the cut, and waits until all hints are delivered.
    pub(in crate::nodes) fn end_doubt(&mut self) -> Result<(), Violation> {
        self.policies.isolated.clear();
        self.heal()
    }

    /// A value that was replaced or deleted must not return with a write in doubt (rules E7 to E9, and TX18).
    pub(super) fn rewrite_in_doubt(&mut self, number: usize, random: &mut Random) -> Result<(), Violation> {
        let (old, lifetime_s) = OLD_VALUES[number % OLD_VALUES.len()];
        let rewrite = REWRITES[number / OLD_VALUES.len() % REWRITES.len()];
        let successor = SUCCESSORS[number / OLD_VALUES.len() / REWRITES.len() % SUCCESSORS.len()];
        for attempt in 0..ATTEMPTS {
            let key = format!("key{attempt}");
            let replicas = self.replicas_of(&key);
            self.script(random.index(3), &format!("DYN.CONSISTENCY W 3; {}", old.replace("$k", &key)))?;
            if !self.try_to_leave_in_doubt(replicas[0], &rewrite.replace("$k", &key))? {
                continue;
            }
            if successor.starts_with("DEL") && lifetime_s > 0 {
                self.run_until(self.now + lifetime_s * SECOND + PURGED)?;
            }
            self.script(replicas[1 + random.index(2)], &successor.replace("$k", &key))?;
            self.run_until(self.now + lifetime_s * SECOND + PURGED)?;
            self.end_doubt()?;
            let value = self.value_everywhere(&key)?;
            if value != "$-1" {
                return Err(wrong_answer(format!(
                    "after {old}, {rewrite} in doubt, and {successor}, {key} is {value}"
                )));
            }
            break;
        }
        Ok(())
    }

    /// A value that a round in doubt has created must not hide a SET that arrived after the round's prepare (rule S25).
    pub(super) fn create_in_doubt(&mut self, random: &mut Random) -> Result<(), Violation> {
        for attempt in 0..ATTEMPTS {
            let key = format!("key{attempt}");
            let replicas = self.replicas_of(&key);
            let (proposer, late) = (replicas[0], replicas[1 + random.index(2)]);
            for link in &mut self.network.links[late] {
                link.slow_until = self.now + MILLISECOND + 10 * self.shape.latency;
                link.slow_delay = 60 * MILLISECOND;
            }
            let setter = self.send_alone(late, &format!("SET {key} 100"));
            self.run_until(self.now + MILLISECOND)?;
            let creation = random.pick(&CREATIONS[..2]).replace("$k", &key);
            let is_in_doubt = self.try_to_leave_in_doubt(proposer, &creation)?;
            self.wait_for_replies()?;
            self.end_doubt()?;
            let value = self.value_everywhere(&key)?;
            if self.clients.failures(setter) == 0 && !value.contains(" 10") {
                return Err(wrong_answer(format!("beside {creation}, SET {key} 100 leaves {value}")));
            }
            if is_in_doubt {
                break;
            }
        }
        Ok(())
    }
}
