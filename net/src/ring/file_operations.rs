//! File operations in flight, with their buffers.
//!
//! Invariant: a buffer stays in its slot from submission to completion; slots never move a buffer's bytes
//! (`StableBytes`).

use io_uring::opcode::Nop;
use io_uring::squeue::Entry;

use super::StableBytes;

/// The kernel cancels an operation when a signal keeps it from starting a worker thread. So many cancellations in a row
/// have a lasting cause, such as a limit on threads.
const RETRIES_MAX: u32 = 1000;

struct Slot<B> {
    operation: u64,
    buffer: B,
    entry: Entry,
    retries: u32,
}

pub(super) struct FileOperations<B> {
    slots: Vec<Option<Slot<B>>>,
    free: Vec<u32>,
}

impl<B: StableBytes> FileOperations<B> {
    pub(super) fn new() -> Self {
        Self { slots: Vec::new(), free: Vec::new() }
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// Returns the operation's slot, and the submission that `build` makes of the buffer's address and length.
    pub(super) fn start(
        &mut self,
        operation: u64,
        buffer: B,
        build: impl FnOnce(*mut u8, u32) -> Entry,
    ) -> (u64, Entry) {
        let index = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            u32::try_from(self.slots.len() - 1).expect("operations are counted in u32")
        });
        let slot = &mut self.slots[index as usize];
        assert!(slot.is_none(), "a free slot is empty");
        let slot = slot.insert(Slot { operation, buffer, entry: Nop::new().build(), retries: 0 });
        let bytes = slot.buffer.bytes_mut();
        let length = u32::try_from(bytes.len()).expect("one operation moves less than 4 GiB");
        assert!(length > 0, "an empty operation");
        slot.entry = build(bytes.as_mut_ptr(), length);
        (u64::from(index), slot.entry.clone())
    }

    /// The submission that repeats a cancelled operation. The ring itself cancels none, and each is idempotent.
    pub(super) fn retry(&mut self, slot: u64, result: i32) -> Option<Entry> {
        if !matches!(-result, libc::ECANCELED | libc::EINTR) {
            return None;
        }
        let slot = self.slots[slot as usize].as_mut().expect("an operation that ended was in flight");
        slot.retries += 1;
        (slot.retries <= RETRIES_MAX).then(|| slot.entry.clone())
    }

    pub(super) fn finish(&mut self, slot: u64) -> (u64, B) {
        let index = u32::try_from(slot).expect("user data carries a slot that we gave");
        let ended = self.slots[index as usize].take().expect("an operation that ended was in flight");
        self.free.push(index);
        (ended.operation, ended.buffer)
    }
}
