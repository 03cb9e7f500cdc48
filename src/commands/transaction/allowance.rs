//! How large one transaction may grow. Its limits follow the memory that one command may take.

use crate::limits;

/// A changed value has about so many copies until it is stored.
const CHANGE_COPIES: usize = 4;
/// A name has about so many copies.
const NAME_COPIES: usize = 8;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Allowance {
    bytes: usize,
}

impl Allowance {
    pub(crate) fn of(command_bytes_max: usize) -> Self {
        Self { bytes: command_bytes_max }
    }

    /// The memory that a transaction takes for a key with a small value.
    pub(crate) fn key_bytes(name: &[u8]) -> usize {
        limits::TRANSACTION_KEY_BYTES + NAME_COPIES * name.len()
    }

    /// The memory that changes of this size take.
    pub(crate) fn memory_of_changes(change_bytes: usize) -> usize {
        CHANGE_COPIES * change_bytes
    }

    /// The part of that memory which must fit beside the keys and their old values. The rest is reserved as far as it fits.
    pub(crate) fn required_for_changes(change_bytes: usize) -> usize {
        CHANGE_COPIES * change_bytes.saturating_sub(limits::TRANSACTION_CHANGE_BYTES_MAX)
    }

    /// Whether keys fit whose [`Allowance::key_bytes`] have this sum.
    pub(crate) fn fits_keys(self, key_bytes: usize) -> bool {
        key_bytes <= self.bytes
    }

    pub(super) fn fits_changes(self, change_bytes: usize) -> bool {
        Self::memory_of_changes(change_bytes) <= self.bytes
    }
}
