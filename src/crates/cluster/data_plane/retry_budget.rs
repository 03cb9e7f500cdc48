//! The retry budget: limits the commands that wait for more nodes, and detects when a read must stop retrying.
//!
//! A waiting command holds its request slot and its reply slot. So only a few small ones may wait, which leaves
//! capacity for commands that can be served now.
//!
//! A client's commands take effect in order, but a retried read could run after a write pipelined behind it. So a read
//! is not retried once a client of this core has written the key. Writes are counted per group of keys; a collision
//! only ends the retries early. A driver that orders each client's commands itself turns this rule off.
//!
//! Invariant: a waiting command is counted once, until it continues or ends.

use crate::base::limits::Limits;

/// Groups of keys whose writes are counted together.
const GROUPS: usize = 16 << 10;

/// The waiting commands of a core, and its write counters.
#[derive(Debug)]
pub(crate) struct RetryBudget {
    commands: usize,
    bytes: usize,
    writes: Vec<u32>,
    /// The driver starts no write before the same client's earlier reads of its key have ended.
    pub(crate) is_order_kept: bool,
}

impl Default for RetryBudget {
    fn default() -> Self {
        Self { commands: 0, bytes: 0, writes: vec![0; GROUPS], is_order_kept: false }
    }
}

impl RetryBudget {
    /// Whether one more command with a value of so many bytes may wait.
    pub(crate) fn has_room(&self, limits: &Limits, bytes: usize) -> bool {
        self.commands < limits.waiting_max && self.bytes + bytes <= limits.waiting_bytes_max
    }

    /// Charges or refunds a command when it starts or stops waiting.
    pub(crate) fn count(&mut self, was_counted: &mut bool, waits: bool, bytes: usize) {
        match (std::mem::replace(was_counted, waits), waits) {
            (false, true) => (self.commands, self.bytes) = (self.commands + 1, self.bytes + bytes),
            (true, false) => {
                assert!(self.commands > 0 && self.bytes >= bytes, "a waiting command is counted");
                self.commands -= 1;
                self.bytes -= bytes;
            }
            _ => {}
        }
    }

    /// A client of this core writes a key.
    pub(crate) fn note_write(&mut self, hash: u128) {
        if !self.is_order_kept {
            let writes = &mut self.writes[group(hash)];
            *writes = writes.wrapping_add(1);
        }
    }

    /// A counter that stays the same as long as no client of this core writes the key.
    pub(crate) fn writes(&self, hash: u128) -> u32 {
        self.writes[group(hash)]
    }
}

/// Uses the low bits, because the high bits select the key's core.
fn group(hash: u128) -> usize {
    hash as usize % GROUPS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_wait_and_small_ones() {
        let limits = Limits { waiting_max: 2, waiting_bytes_max: 10, ..Limits::default() };
        let mut retry_budget = RetryBudget::default();
        let (mut first, mut second) = (false, false);
        assert!(retry_budget.has_room(&limits, 10) && !retry_budget.has_room(&limits, 11));
        retry_budget.count(&mut first, true, 8);
        retry_budget.count(&mut first, true, 8);
        assert!(retry_budget.has_room(&limits, 2) && !retry_budget.has_room(&limits, 3));
        retry_budget.count(&mut second, true, 0);
        assert!(!retry_budget.has_room(&limits, 0));
        retry_budget.count(&mut first, false, 8);
        retry_budget.count(&mut second, false, 0);
        assert!(retry_budget.has_room(&limits, 10));
    }
}
