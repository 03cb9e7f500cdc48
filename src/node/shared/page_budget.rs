//! The memory for the decoded pages of large collections. The cores share it with max-min fairness: a core may take what
//! the others leave, and gives it back as they grow.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

/// The budget is this share of `memory-limit`.
pub(super) const MEMORY_SHARE: u64 = 8;

/// The bytes of one core, on a cache line of their own.
#[derive(Debug, Default)]
#[repr(align(128))]
pub(crate) struct PageAccount(AtomicUsize);

impl PageAccount {
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        self.0.load(Relaxed)
    }
}

/// The bytes that one tree has in an account, until it is dropped.
#[derive(Debug)]
pub(crate) struct PageCharge {
    account: Arc<PageAccount>,
    bytes: usize,
}

impl PageCharge {
    pub(crate) fn new(account: &Arc<PageAccount>) -> Self {
        Self { account: Arc::clone(account), bytes: 0 }
    }

    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    #[inline]
    pub(crate) fn set(&mut self, bytes: usize) {
        if bytes != self.bytes {
            self.account.0.fetch_add(bytes.wrapping_sub(self.bytes), Relaxed);
            self.bytes = bytes;
        }
    }
}

impl Drop for PageCharge {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// A node's budget, and the account of each core.
#[derive(Debug)]
pub(crate) struct PageBudget {
    bytes: AtomicUsize,
    accounts: Box<[Arc<PageAccount>]>,
}

impl PageBudget {
    pub(crate) fn new(memory_limit_bytes: u64, cores: u16) -> Self {
        let accounts = (0..cores).map(|_| Arc::default()).collect();
        let budget = Self { bytes: AtomicUsize::new(0), accounts };
        budget.set_memory_limit(memory_limit_bytes);
        budget
    }

    pub(crate) fn set_memory_limit(&self, bytes: u64) {
        self.bytes.store((bytes / MEMORY_SHARE) as usize, Relaxed);
    }

    pub(crate) fn account(&self, core: u16) -> Arc<PageAccount> {
        Arc::clone(&self.accounts[usize::from(core)])
    }

    /// The bytes that count against each core's memory limit, whichever cores hold them.
    pub(crate) fn mean_bytes(&self) -> usize {
        self.accounts.iter().map(|account| account.bytes()).sum::<usize>() / self.accounts.len()
    }

    /// The most bytes that a core may keep now.
    pub(crate) fn limit_of(&self, core: u16) -> usize {
        let mut others: Vec<usize> = self.accounts.iter().map(|account| account.bytes()).collect();
        others.swap_remove(usize::from(core));
        others.sort_unstable();
        let mut left = self.bytes.load(Relaxed);
        for (served, bytes) in others.into_iter().enumerate() {
            left -= bytes.min(left / (self.accounts.len() - served));
        }
        left
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_core_takes_the_pages_that_the_others_leave() {
        let budget = PageBudget::new(1200 * MEMORY_SHARE, 4);
        let mut charges = [0, 1, 2].map(|core| PageCharge::new(&budget.account(core)));
        let limits = || [0, 1, 2, 3].map(|core| budget.limit_of(core));
        charges[0].set(1200);
        assert_eq!((limits(), budget.mean_bytes()), ([1200, 600, 600, 600], 300));
        charges[1].set(600);
        charges[2].set(120);
        assert_eq!(limits(), [540, 540, 400, 360]);
        drop(charges);
        assert_eq!((limits(), budget.mean_bytes()), ([1200; 4], 0));
    }
}
