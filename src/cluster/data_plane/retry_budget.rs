//! Commands that wait until more nodes answer: how many there may be, and what ends their waiting early.
//!
//! A command that waits keeps its place, and the place of its reply. So few may, and small ones: who asks for what can be served now
//! finds room all the same.
//!
//! A client's commands take effect in their order, though a read that waits begins anew later than a write behind it. So such a read
//! does not begin anew once a client of this core has written the key. It is enough to know that for many keys together: then a read
//! waits less long than it could.
//!
//! Invariant: what waits is counted once, until it goes on or ends.

use crate::base::limits::Limits;

/// Groups of keys whose writes are counted together.
const GROUPS: usize = 16 << 10;

/// See the module.
#[derive(Debug)]
pub(crate) struct RetryBudget {
    commands: usize,
    bytes: usize,
    writes: Vec<u32>,
}

impl Default for RetryBudget {
    fn default() -> Self {
        Self { commands: 0, bytes: 0, writes: vec![0; GROUPS] }
    }
}

impl RetryBudget {
    /// Whether one more command with a value of so many bytes may wait.
    pub(crate) fn has_room(&self, limits: &Limits, bytes: usize) -> bool {
        self.commands < limits.waiting_max && self.bytes + bytes <= limits.waiting_bytes_max
    }

    /// A command that was counted, or was not, waits now, or does not.
    pub(crate) fn count(&mut self, was_counted: &mut bool, waits: bool, bytes: usize) {
        match (std::mem::replace(was_counted, waits), waits) {
            (false, true) => (self.commands, self.bytes) = (self.commands + 1, self.bytes + bytes),
            (true, false) => {
                assert!(self.commands > 0 && self.bytes >= bytes, "what waits is counted until it goes on");
                (self.commands, self.bytes) = (self.commands - 1, self.bytes - bytes);
            }
            _ => {}
        }
    }

    /// A client of this core writes a key.
    pub(crate) fn note_write(&mut self, hash: u128) {
        let writes = &mut self.writes[group(hash)];
        *writes = writes.wrapping_add(1);
    }

    /// As long as this stays the same, no client of this core has written the key.
    pub(crate) fn writes(&self, hash: u128) -> u32 {
        self.writes[group(hash)]
    }
}

/// The last bits: the first ones decide which core has a key.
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
