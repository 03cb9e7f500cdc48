//! An in-memory disk with fault injection, for tests. It is deterministic for a given seed.
//!
//! A crash keeps completed log writes, a prefix of the sectors of a write in flight, and any subset of unsynced writes
//! and directory entries. Injectable faults: the n-th call fails, the disk is full, bits flip, files are truncated,
//! blocks are unreadable.
//!
//! The disk can record all changes ([`MemoryDisk::record`]), from which the possible crash images are built
//! ([`Replay`]).
//!
//! It has no clock: operations complete on [`MemoryDisk::poll`], in an order that the seed determines, or on
//! [`MemoryDisk::end`].
//!
//! Invariant: data reported as durable survives every crash unless a test damages it explicitly.

mod completion;
mod crash_image;
mod file;
mod names;
mod recording;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use annulus_base::random;

use crate::disk::buffer::AlignedBuffer;
use crate::disk::{DiskError, OpenMode, OperationId};

pub use crash_image::{Image, ImageKind, Recipe, Replay};
pub use recording::{Change, FileId, Recording};

const SECTOR_BYTES: usize = 512;
const EIO: i32 = 5;
const EXDEV: i32 = 18;
/// A future that needs more polls than this is assumed to wait for something other than the disk.
const POLLS_MAX: u32 = 1 << 20;

/// Counts of the faults that really occurred: a test that injected none has shown nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Injected {
    /// Calls that failed by injection.
    pub failed_calls: u64,
    /// Calls that failed for lack of space.
    pub full: u64,
    /// Crashes.
    pub crashes: u64,
    /// Log writes that a crash or a failure cut short, with at least a sector written or missing.
    pub torn_writes: u64,
    /// Writes that were not synced and were lost in a crash.
    pub lost_writes: u64,
    /// Unsynced directory entries that were lost, or came back, in a crash.
    pub lost_names: u64,
    /// Bits flipped.
    pub flipped_bits: u64,
    /// Files truncated.
    pub cut_files: u64,
}

struct Content {
    id: FileId,
    bytes: Vec<u8>,
    /// Undo log of unsynced writes, oldest first: offset, old bytes, old file length.
    unsynced: Vec<(usize, Vec<u8>, usize)>,
    /// Offsets of bytes that cannot be read until they are written again.
    unreadable: Vec<usize>,
}

type Shared = Rc<RefCell<Content>>;

struct Operation {
    id: OperationId,
    file: Shared,
    offset: usize,
    buffer: AlignedBuffer,
    /// For a write, its start in the buffer; `None` is a read.
    write_from: Option<usize>,
    core: u16,
    /// Its number among the recorded changes.
    change: Option<usize>,
}

struct State {
    random: u64,
    names: BTreeMap<String, Shared>,
    /// The directory entries that are durable.
    durable_names: BTreeMap<String, Shared>,
    directories: Vec<String>,
    next_file: FileId,
    operations: Vec<Operation>,
    recording: Option<Recording>,
    pauses: bool,
    no_links: bool,
    calls: u64,
    fail_call: Option<u64>,
    fails_on: bool,
    total_bytes: u64,
    /// Further capacity, which the files of other programs fill.
    foreign_bytes: u64,
    injected: Injected,
}

/// The in-memory disk; clones share its state.
#[derive(Clone)]
pub struct MemoryDisk {
    state: Rc<RefCell<State>>,
    core: u16,
}

/// An open file of a [`MemoryDisk`].
#[derive(Clone)]
pub struct MemoryFile {
    disk: MemoryDisk,
    content: Shared,
    mode: OpenMode,
}

impl State {
    fn random(&mut self, below: u64) -> u64 {
        assert!(below > 0);
        random::next(&mut self.random) % below
    }

    fn call(&mut self, what: &'static str) -> Result<(), DiskError> {
        let number = self.calls;
        self.calls += 1;
        let fails = self.fail_call.is_some_and(|fail| fail == number || (self.fails_on && number > fail));
        if !fails {
            return Ok(());
        }
        Err(self.failure(what))
    }

    fn failure(&mut self, what: &'static str) -> DiskError {
        self.injected.failed_calls += 1;
        DiskError::Io { errno: EIO, what }
    }

    /// Records a change, if recording is on; returns its number.
    fn note(&mut self, change: Change) -> Option<usize> {
        self.recording.as_mut().map(|recording| recording.push(change))
    }

    fn new_file(&mut self, bytes: Vec<u8>) -> Shared {
        let id = self.next_file;
        self.next_file += 1;
        Rc::new(RefCell::new(Content { id, bytes, unsynced: Vec::new(), unreadable: Vec::new() }))
    }

    fn used(&self) -> u64 {
        self.names.values().map(|file| file.borrow().bytes.len() as u64).sum()
    }

    /// Tears a write: applies a random prefix of its sectors.
    fn tear(&mut self, operation: &Operation) {
        let Some(from) = operation.write_from else { return };
        let bytes = &operation.buffer.as_slice()[from..];
        let sectors = bytes.len() / SECTOR_BYTES;
        let kept = usize::try_from(self.random(sectors as u64 + 1)).expect("sectors of a buffer") * SECTOR_BYTES;
        self.injected.torn_writes += u64::from(kept < bytes.len());
        operation.file.borrow_mut().write(operation.offset, &bytes[..kept], true);
    }
}

impl Content {
    fn write(&mut self, offset: usize, bytes: &[u8], durable: bool) {
        let end = offset + bytes.len();
        let length = self.bytes.len();
        if !durable {
            let old = self.bytes.get(offset..end.min(length)).unwrap_or_default().to_vec();
            self.unsynced.push((offset, old, length));
        }
        if end > length {
            self.bytes.resize(end, 0);
        }
        self.bytes[offset..end].copy_from_slice(bytes);
        self.unreadable.retain(|at| !(offset..end).contains(at));
    }

    fn check_readable(&self, offset: usize, bytes: usize) -> Result<(), DiskError> {
        let is_bad = self.unreadable.iter().any(|at| (offset..offset + bytes).contains(at));
        if is_bad { Err(DiskError::Io { errno: EIO, what: "read" }) } else { Ok(()) }
    }
}

impl Content {
    /// Truncates the file; until a sync, a crash may undo that.
    fn truncate(&mut self, bytes: usize) {
        assert!(bytes <= self.bytes.len(), "cutting makes no file longer");
        let old = self.bytes.split_off(bytes);
        self.unsynced.push((bytes, old, bytes));
    }
}

impl MemoryDisk {
    /// An empty disk of 1 TiB; `seed` determines crash outcomes and the order of completions.
    #[must_use]
    pub fn new(seed: u64) -> MemoryDisk {
        let state = State {
            random: seed,
            names: BTreeMap::new(),
            durable_names: BTreeMap::new(),
            directories: Vec::new(),
            next_file: 1,
            operations: Vec::new(),
            recording: None,
            pauses: false,
            no_links: false,
            calls: 0,
            fail_call: None,
            fails_on: false,
            total_bytes: 1 << 40,
            foreign_bytes: 0,
            injected: Injected::default(),
        };
        MemoryDisk { state: Rc::new(RefCell::new(state)), core: 0 }
    }

    /// A handle for another core: [`MemoryDisk::poll`] completes only that core's operations.
    #[must_use]
    pub fn for_core(&self, core: u16) -> MemoryDisk {
        MemoryDisk { state: Rc::clone(&self.state), core }
    }

    /// Number of operations in flight, of all cores.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.state.borrow().operations.len()
    }

    /// Simulates a machine crash and restart: data that was not durable may be lost. Open files become invalid.
    pub fn crash(&self) {
        let mut guard = self.state.borrow_mut();
        let state = &mut *guard;
        assert!(state.recording.is_none(), "a recording disk crashes via its images");
        state.injected.crashes += 1;
        for operation in std::mem::take(&mut state.operations) {
            state.tear(&operation);
        }
        let files: Vec<Shared> = state.names.values().chain(state.durable_names.values()).cloned().collect();
        for file in files {
            let mut content = file.borrow_mut();
            while let Some((offset, old, length)) = content.unsynced.pop() {
                if state.random(2) == 0 {
                    continue;
                }
                state.injected.lost_writes += 1;
                // Undo a truncation too.
                let end = (offset + old.len()).max(content.bytes.len());
                content.bytes.resize(end, 0);
                content.bytes[offset..offset + old.len()].copy_from_slice(&old);
                let zeros_from = (offset + old.len()).max(length).min(content.bytes.len());
                content.bytes[zeros_from..].fill(0);
            }
        }
        let mut names = state.durable_names.clone();
        for (name, file) in &state.names {
            let kept = state.durable_names.contains_key(name);
            if !kept && flip(&mut state.random) {
                names.insert(name.clone(), Rc::clone(file));
            } else if !kept {
                state.injected.lost_names += 1;
            }
        }
        let removed: Vec<String> = names.keys().filter(|name| !state.names.contains_key(*name)).cloned().collect();
        for name in removed {
            if flip(&mut state.random) {
                names.remove(&name);
            } else {
                state.injected.lost_names += 1;
            }
        }
        state.durable_names = names.clone();
        state.names = names;
    }

    /// Makes call number `call`, counted from the disk's creation, fail; with `and_later`, all later calls too.
    pub fn fail_call(&self, call: Option<u64>, and_later: bool) {
        let mut state = self.state.borrow_mut();
        (state.fail_call, state.fails_on) = (call, and_later);
    }

    /// How many calls there have been.
    #[must_use]
    pub fn calls(&self) -> u64 {
        self.state.borrow().calls
    }

    /// Sets the disk's capacity.
    pub fn set_total_bytes(&self, bytes: u64) {
        let mut state = self.state.borrow_mut();
        state.total_bytes = bytes;
        state.foreign_bytes = 0;
    }

    /// Sets the disk's capacity, and lets the files of other programs fill all but `free_bytes` of it.
    #[cfg(feature = "testing")]
    pub fn set_free_space(&self, free_bytes: u64, total_bytes: u64) {
        let mut state = self.state.borrow_mut();
        state.total_bytes = state.used() + free_bytes;
        state.foreign_bytes = total_bytes.saturating_sub(state.total_bytes);
    }

    /// The faults injected so far.
    #[must_use]
    pub fn injected(&self) -> Injected {
        self.state.borrow().injected
    }

    /// The files, by path.
    #[must_use]
    pub fn paths(&self) -> Vec<String> {
        self.state.borrow().names.keys().cloned().collect()
    }

    /// A file's bytes.
    #[must_use]
    pub fn contents(&self, path: &str) -> Vec<u8> {
        self.file(path).borrow().bytes.clone()
    }

    /// Flips a bit of a file.
    pub fn flip_bit(&self, path: &str, offset: usize, bit: u32) {
        self.file(path).borrow_mut().bytes[offset] ^= 1 << (bit % 8);
        self.state.borrow_mut().injected.flipped_bits += 1;
    }

    /// Makes every read of the block with this byte fail until the block is rewritten, like a bad sector.
    pub fn make_unreadable(&self, path: &str, offset: usize) {
        self.file(path).borrow_mut().unreadable.push(offset);
    }

    /// Makes all blocks readable again.
    pub fn make_readable(&self) {
        self.state.borrow().names.values().for_each(|file| file.borrow_mut().unreadable.clear());
    }

    /// Truncates a file.
    pub fn cut(&self, path: &str, bytes: usize) {
        self.file(path).borrow_mut().bytes.truncate(bytes);
        self.state.borrow_mut().injected.cut_files += 1;
    }

    /// Fills a file with zeros from a byte on, as if that had never been written.
    pub fn blank(&self, path: &str, from: usize) {
        self.file(path).borrow_mut().bytes[from..].fill(0);
        self.state.borrow_mut().injected.cut_files += 1;
    }

    /// Makes async calls yield once before they act, so that a test can interleave other actions.
    pub fn set_pauses(&self, pauses: bool) {
        self.state.borrow_mut().pauses = pauses;
    }

    /// Makes hard links fail from now on, as across file systems.
    pub fn refuse_links(&self) {
        self.state.borrow_mut().no_links = true;
    }

    fn file(&self, path: &str) -> Shared {
        Rc::clone(self.state.borrow().names.get(path).expect("a test names files that are there"))
    }

    fn call(&self, what: &'static str) -> Result<(), DiskError> {
        self.state.borrow_mut().call(what)
    }

    /// A call that can wait.
    async fn call_waiting(&self, what: &'static str) -> Result<(), DiskError> {
        let mut pauses = self.state.borrow().pauses;
        poll_fn(|_| if std::mem::take(&mut pauses) { Poll::Pending } else { Poll::Ready(()) }).await;
        self.call(what)
    }
}

fn flip(random: &mut u64) -> bool {
    *random = random.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
    *random >> 63 == 0
}

/// Runs a future that waits only for a [`MemoryDisk`], which is always ready at the next poll.
pub fn block_on<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);
    for _ in 0..POLLS_MAX {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return output;
        }
    }
    panic!("an in-memory disk never blocks");
}
