//! The production disk. Write-ahead log writes and record reads use the core's io_uring; everything else uses the
//! executor's direct-I/O files and helper threads. An absolute path belongs to a snapshot, and goes to `snapshot_disk`.
//!
//! Invariant: a file stays open until the last operation on it has ended, because every operation carries the file.

#![allow(unsafe_code)] // SAFETY: each `unsafe` says why it holds.

mod cancellation;
mod syncs;
mod transfers;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use annulus_engine::{
    AlignedBuffer, BackgroundDemand, Completion, Disk, DiskError, File, OpenMode, OperationId, Space,
};
use annulus_net::ring::{Ring, StableBytes};
use glommio::io::{DmaFile, OpenOptions};

use self::cancellation::retry;
use super::helper::Helper;
use super::io_window::{CommitStart, CommitWatch};
use super::snapshot_disk::{SnapshotDisk, SnapshotFile};
use crate::limits;
use crate::node_meta::inventory::Inventory;

/// Bytes of one transfer off the hot path: below every device's maximum, which some drivers do not enforce well.
const TRANSFER_BYTES: usize = 512 << 10;

/// A file operation's buffer while the kernel has it.
pub struct InFlight {
    buffer: AlignedBuffer,
    /// The operation's start offset in the buffer.
    skip: usize,
    writes: bool,
    /// Set when a log write is submitted.
    commit: Option<CommitStart>,
    /// Keeps the descriptor open.
    _file: Rc<DmaFile>,
}

// SAFETY: an AlignedBuffer is a Vec of blocks, whose memory is on the heap: moving the value moves a pointer to it.
unsafe impl StableBytes for InFlight {
    fn bytes(&self) -> &[u8] {
        &self.buffer.as_slice()[self.skip..]
    }

    fn bytes_mut(&mut self) -> &mut [u8] {
        &mut self.buffer.as_mut_slice()[self.skip..]
    }
}

struct HotOperation {
    fd: RawFd,
    operation: OperationId,
    offset: u64,
    in_flight: InFlight,
}

/// Operations to submit at the end of the event-loop iteration.
type HotQueue = Rc<RefCell<VecDeque<HotOperation>>>;

/// The node's file inventory, shared by all cores. Only helper threads lock it, because the holder waits for the disk.
pub type SharedInventory = Arc<Mutex<Inventory>>;

/// The disk of one core, below the data directory.
#[derive(Clone)]
pub struct RingDisk {
    root: Rc<Path>,
    hot: HotQueue,
    helper: Helper,
    commits: Rc<RefCell<CommitWatch>>,
    /// The core's part of the demands that the I/O window knows.
    demand: Rc<Cell<BackgroundDemand>>,
    snapshots: SnapshotDisk,
    inventory: Option<SharedInventory>,
    /// Possibly new files whose directory entries are not durable yet.
    made: Rc<RefCell<BTreeSet<String>>>,
}

impl RingDisk {
    /// A disk under the existing directory `root`. Its files are listed in `inventory`, if given.
    pub fn new(root: &Path, inventory: Option<SharedInventory>) -> Self {
        let snapshots = SnapshotDisk::new(limits::SNAPSHOT_CALL_TIMEOUT);
        Self {
            root: root.into(),
            hot: HotQueue::default(),
            helper: Helper::default(),
            commits: Rc::default(),
            demand: Rc::default(),
            snapshots,
            inventory,
            made: Rc::default(),
        }
    }

    /// Makes the disk run its blocking work on `helper`.
    #[must_use]
    pub fn with_helper(self, helper: Helper) -> Self {
        Self { helper, ..self }
    }

    /// The helper that runs the disk's blocking work.
    pub fn helper(&self) -> &Helper {
        &self.helper
    }

    /// Whether any started operations are not yet submitted to the ring.
    pub fn has_started(&self) -> bool {
        !self.hot.borrow().is_empty()
    }

    /// Hands the operations that were started to the ring.
    pub fn submit(&self, ring: &mut Ring<InFlight>) {
        let mut hot = self.hot.borrow_mut();
        while let Some(HotOperation { fd, operation, offset, mut in_flight }) = hot.pop_front() {
            if in_flight.writes {
                in_flight.commit = self.helper.window().map(|window| CommitStart::new(window, Instant::now()));
                ring.write_file(fd, operation.0, offset, in_flight);
            } else {
                ring.read_file(fd, operation.0, offset, in_flight);
            }
        }
    }

    /// Tells the I/O window of an operation that the ring has completed.
    pub(super) fn note_end(&self, in_flight: &InFlight) {
        if let (Some(start), Some(window)) = (in_flight.commit, self.helper.window()) {
            self.commits.borrow_mut().end(window, start, Instant::now());
        }
    }

    fn path(&self, relative: &str) -> PathBuf {
        self.root.join(relative)
    }

    fn file(&self, path: &str, backing: Backing) -> RingFile {
        RingFile { path: self.path(path).into(), backing, hot: Rc::clone(&self.hot), helper: self.helper.clone() }
    }

    /// Abandons the snapshot calls in flight.
    pub(super) fn stop_snapshots(&self) {
        self.snapshots.stop();
    }

    /// Does blocking work on a path that may be a snapshot's.
    async fn blocking_at<T: Send + 'static>(
        &self,
        path: &str,
        what: &'static str,
        work: impl FnOnce(PathBuf) -> io::Result<T> + Send + 'static,
    ) -> Result<T, DiskError> {
        let full = self.path(path);
        match is_of_snapshot(path) {
            true => self.snapshots.run(move || work(full)).await.map_err(|error| disk_error(what, &error)),
            false => blocking(&self.helper, what, move |_| work(full)).await,
        }
    }

    /// Removes files, after removing them from the inventory.
    async fn remove_files(
        &self,
        paths: Vec<String>,
        failed: impl Fn(io::Error) -> io::Result<()> + Send + 'static,
    ) -> Result<(), DiskError> {
        // The last close of a removed file blocks until its blocks are freed, so it must not happen on the core. Sleep
        // first: the executor closes dropped files when it next processes its timers.
        glommio::timer::sleep(limits::BACKGROUND_SLEEP).await;
        self.made.borrow_mut().retain(|made| !paths.contains(made));
        let (root, inventory) = (self.root.to_path_buf(), self.inventory.clone());
        blocking(&self.helper, "remove", move |helper| {
            note(inventory.as_ref(), |inventory| inventory.remove(paths.iter().map(String::as_str)));
            paths.iter().try_for_each(|path| helper.paced(|| std::fs::remove_file(root.join(path))).or_else(&failed))
        })
        .await
    }
}

/// Opens a file for direct I/O. The executor looks at the path again after it has opened the file, and panics if the
/// name was removed in between. So it gets the path of a descriptor, which lasts as long as the descriptor is open.
async fn open_direct(options: &OpenOptions, path: &Path) -> glommio::Result<DmaFile, ()> {
    let pinned = options.buffered_open(path).await?;
    options.dma_open(format!("/proc/self/fd/{}", pinned.as_raw_fd())).await
}

fn is_of_snapshot(path: &str) -> bool {
    path.starts_with('/')
}

/// Updates the inventory, if there is one. A failed update removes the inventory file.
fn note(inventory: Option<&SharedInventory>, change: impl FnOnce(&mut Inventory)) {
    if let Some(inventory) = inventory {
        change(&mut inventory.lock().expect("a panic ends the process"));
    }
}

async fn blocking<T: Send + 'static>(
    helper: &Helper,
    what: &'static str,
    work: impl FnOnce(&Helper) -> io::Result<T> + Send + 'static,
) -> Result<T, DiskError> {
    helper.run(work).await.map_err(|error| disk_error(what, &error))
}

/// Flushes the cache of the device under the data directory `root`. Only the pace of background work depends on that.
pub(crate) fn sync_device(root: &Path) {
    // Any regular file serves, and this one has no changes that would have to be written.
    let synced = std::fs::File::open(root.join(crate::node_meta::FILE_NAME)).and_then(|file| file.sync_data());
    if let Err(error) = synced {
        tracing::debug!(%error, "the disk's cache cannot be flushed between background writes");
    }
}

/// Converts a ring completion into the engine's `Completion`.
pub fn completion(operation: u64, in_flight: InFlight, result: io::Result<usize>) -> Completion {
    let InFlight { buffer, skip, writes, .. } = in_flight;
    let expected = buffer.len() - skip;
    let what = if writes { "write" } else { "read" };
    let result = match result {
        Ok(bytes) if bytes == expected => Ok(()),
        Ok(bytes) => Err(DiskError::Short { what, bytes: bytes as u64, expected: expected as u64 }),
        Err(error) => Err(disk_error(what, &error)),
    };
    Completion { operation: OperationId(operation), result, buffer }
}

fn disk_error(what: &'static str, error: &io::Error) -> DiskError {
    match (error.kind(), error.raw_os_error()) {
        (io::ErrorKind::NotFound, _) => DiskError::NotFound,
        (io::ErrorKind::AlreadyExists, _) => DiskError::Exists,
        (io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded, _) => DiskError::Full,
        // The executor drops the number of an error from the `statx` within its `open`.
        (io::ErrorKind::TimedOut, None) => DiskError::Io { errno: libc::ETIMEDOUT, what },
        (io::ErrorKind::Interrupted, None) => DiskError::Io { errno: libc::EINTR, what },
        (_, errno) => DiskError::Io { errno: errno.unwrap_or(0), what },
    }
}

fn executor_error<T>(what: &'static str, error: &glommio::GlommioError<T>) -> DiskError {
    match error {
        glommio::GlommioError::IoError(error) | glommio::GlommioError::EnhancedIoError { source: error, .. } => {
            disk_error(what, error)
        }
        _ => DiskError::Io { errno: 0, what },
    }
}

impl Disk for RingDisk {
    type File = RingFile;

    async fn create_directory(&self, path: &str) -> Result<(), DiskError> {
        let root = self.root.to_path_buf();
        self.blocking_at(path, "create directory", move |path| {
            std::fs::create_dir_all(&path)?;
            // Every directory on the path may be new, so sync each parent.
            let above = path.ancestors().skip(1).take_while(|above| above.starts_with(&root));
            above.into_iter().try_for_each(|above| std::fs::File::open(above)?.sync_all())
        })
        .await
    }

    async fn list(&self, directory: &str) -> Result<Vec<String>, DiskError> {
        self.blocking_at(directory, "list directory", move |path| {
            let entries = match std::fs::read_dir(&path) {
                Ok(entries) => entries,
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
                Err(error) => return Err(error),
            };
            let mut names = Vec::new();
            for entry in entries {
                // A name that is not UTF-8 is not ours.
                names.extend(entry?.file_name().into_string().ok());
            }
            names.sort();
            Ok(names)
        })
        .await
    }

    async fn open(&self, path: &str, mode: OpenMode) -> Result<RingFile, DiskError> {
        if mode == OpenMode::Prepare && is_of_snapshot(path) {
            let file = self.snapshots.create(path.into()).await.map_err(|error| disk_error("open", &error))?;
            return Ok(self.file(path, Backing::Snapshot(file)));
        }
        let mut options = OpenOptions::new();
        options.read(true);
        match mode {
            OpenMode::Read => {}
            OpenMode::Prepare => {
                options.write(true).create(true);
            }
            OpenMode::Log => {
                options.write(true).custom_flags(libc::O_DSYNC);
            }
        }
        let file = retry("open", async || open_direct(&options, &self.path(path)).await).await?;
        if mode == OpenMode::Prepare {
            self.made.borrow_mut().insert(path.to_owned());
        }
        Ok(self.file(path, Backing::Data(Rc::new(file))))
    }

    async fn remove(&self, path: &str) -> Result<(), DiskError> {
        self.remove_files(vec![path.to_owned()], Err).await
    }

    async fn remove_many(&self, paths: Vec<String>) -> Result<(), DiskError> {
        let is_gone = |error: io::Error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) };
        self.remove_files(paths, is_gone).await
    }

    async fn close_many(&self, files: Vec<RingFile>) {
        // The helper opens each file once more, and so gets its last close: see `remove_files`.
        let descriptors: BTreeSet<_> = files.iter().filter_map(RingFile::descriptor).collect();
        let reopened = blocking(&self.helper, "reopen", move |_| {
            descriptors
                .iter()
                .map(|fd| std::fs::File::open(format!("/proc/self/fd/{fd}")))
                .collect::<io::Result<Vec<_>>>()
        });
        let reopened = reopened.await;
        drop(files);
        glommio::timer::sleep(limits::BACKGROUND_SLEEP).await;
        let closed = blocking(&self.helper, "close", move |_| {
            drop(reopened);
            Ok(())
        });
        // After a failure the core has closed the files itself.
        let _ = closed.await;
    }

    async fn link(&self, from: &str, to: &str) -> Result<(), DiskError> {
        let from = self.path(from);
        self.blocking_at(to, "link", move |to| std::fs::hard_link(from, to)).await
    }

    async fn remove_directory(&self, path: &str) -> Result<(), DiskError> {
        self.blocking_at(path, "remove directory", std::fs::remove_dir).await
    }

    async fn sync_directory(&self, path: &str) -> Result<(), DiskError> {
        let is_inside = |file: &String| file.rsplit_once('/').is_some_and(|(directory, _)| directory == path);
        let made: Vec<String> = self.made.borrow_mut().extract_if(.., is_inside).collect();
        let inventory = self.inventory.clone().filter(|_| !is_of_snapshot(path));
        self.blocking_at(path, "sync directory", move |path| {
            syncs::open_to_sync(&path)?.sync_all()?;
            note(inventory.as_ref(), |inventory| inventory.add(made));
            Ok(())
        })
        .await
    }

    async fn write_many(&self, writes: Vec<(RingFile, u64, AlignedBuffer)>) -> Result<(), DiskError> {
        // One helper job for all writes, as in `fill_zeros`.
        let writes: Vec<_> =
            writes.into_iter().map(|(file, offset, buffer)| (file.path.to_path_buf(), offset, buffer)).collect();
        blocking(&self.helper, "write", move |helper| {
            for (path, offset, buffer) in writes {
                transfers::write(helper, &transfers::open_for_writing(&path)?, offset, buffer.as_slice())?;
            }
            Ok(())
        })
        .await
    }

    async fn sync_many(&self, files: Vec<RingFile>) -> Result<(), DiskError> {
        let paths: Arc<[PathBuf]> = files.into_iter().map(|file| file.path.to_path_buf()).collect();
        let mut synced = 0;
        while synced < paths.len() {
            let paths = Arc::clone(&paths);
            synced += blocking(&self.helper, "sync", move |helper| syncs::sync_some(helper, &paths[synced..])).await?;
        }
        Ok(())
    }

    fn set_gentle(&self, is_gentle: bool) {
        self.helper.set_gentle(is_gentle);
    }

    fn set_demand(&self, demand: BackgroundDemand) {
        self.set_gentle(demand.is_gentle);
        if let Some(window) = self.helper.window() {
            window.change_demand(self.demand.replace(demand), demand);
        }
    }

    fn space(&self) -> Result<Space, DiskError> {
        let statistics = rustix::fs::statvfs(&*self.root).map_err(|error| disk_error("statvfs", &error.into()))?;
        let bytes = |blocks: u64| blocks.saturating_mul(statistics.f_frsize);
        Ok(Space { total_bytes: bytes(statistics.f_blocks), available_bytes: bytes(statistics.f_bavail) })
    }
}

/// An open file of a [`RingDisk`].
#[derive(Clone)]
pub struct RingFile {
    path: Rc<Path>,
    backing: Backing,
    hot: HotQueue,
    helper: Helper,
}

#[derive(Clone)]
enum Backing {
    Data(Rc<DmaFile>),
    /// Only written, and never on the hot path.
    Snapshot(SnapshotFile),
}

impl RingFile {
    fn descriptor(&self) -> Option<RawFd> {
        if let Backing::Data(file) = &self.backing { Some(file.as_raw_fd()) } else { None }
    }

    fn start(&self, operation: OperationId, offset: u64, buffer: AlignedBuffer, skip: usize, writes: bool) {
        assert!(
            offset.is_multiple_of(4096) && (buffer.len() - skip).is_multiple_of(4096) && skip.is_multiple_of(4096),
            "direct I/O is aligned"
        );
        let Backing::Data(file) = &self.backing else { unreachable!("a snapshot's files are off the hot path") };
        let in_flight = InFlight { buffer, skip, writes, commit: None, _file: Rc::clone(file) };
        self.hot.borrow_mut().push_back(HotOperation { fd: file.as_raw_fd(), operation, offset, in_flight });
    }
}

impl File for RingFile {
    async fn size(&self) -> Result<u64, DiskError> {
        match &self.backing {
            Backing::Data(file) => retry("size", || file.file_size()).await,
            Backing::Snapshot(file) => {
                file.run(|file| Ok(file.metadata()?.len())).await.map_err(|error| disk_error("size", &error))
            }
        }
    }

    async fn fill_zeros(&self, bytes: u64) -> Result<(), DiskError> {
        let mut filled = 0;
        // Helper jobs are as long as they may be: each one waits for the executor to be scheduled.
        while filled < bytes {
            let path = self.path.to_path_buf();
            let fill = move |helper: &Helper| transfers::fill_zeros(helper, &path, filled, bytes);
            filled = blocking(&self.helper, "fill", fill).await?;
        }
        Ok(())
    }

    async fn truncate(&self, bytes: u64) -> Result<(), DiskError> {
        match &self.backing {
            Backing::Data(file) => retry("truncate", || file.truncate(bytes)).await,
            Backing::Snapshot(file) => {
                file.run(move |file| file.set_len(bytes)).await.map_err(|error| disk_error("truncate", &error))
            }
        }
    }

    async fn sync(&self) -> Result<(), DiskError> {
        match &self.backing {
            Backing::Data(file) => cancellation::sync(file).await,
            Backing::Snapshot(file) => {
                file.run(std::fs::File::sync_data).await.map_err(|error| disk_error("sync", &error))
            }
        }
    }

    async fn read_at(&self, offset: u64, bytes: usize) -> Result<AlignedBuffer, DiskError> {
        let Backing::Data(file) = &self.backing else { return Err(DiskError::Io { errno: libc::EBADF, what: "read" }) };
        if self.helper.is_limited() {
            let descriptor = file.as_raw_fd();
            return blocking(&self.helper, "read", move |helper| transfers::read(helper, descriptor, offset, bytes))
                .await;
        }
        let mut buffer = AlignedBuffer::with_capacity(bytes);
        while buffer.len() < bytes {
            let want = (bytes - buffer.len()).min(TRANSFER_BYTES);
            let part = retry("read", || file.read_at_aligned(offset + buffer.len() as u64, want)).await?;
            buffer.extend_from_slice(&part);
            if part.len() < want {
                break;
            }
        }
        Ok(buffer)
    }

    async fn write_at(&self, offset: u64, buffer: AlignedBuffer, skip: usize) -> Result<AlignedBuffer, DiskError> {
        let file = match &self.backing {
            Backing::Data(file) => file,
            Backing::Snapshot(file) => {
                return file.write_at(offset, buffer, skip).await.map_err(|error| disk_error("write", &error));
            }
        };
        for (index, part) in buffer.as_slice()[skip..].chunks(TRANSFER_BYTES).enumerate() {
            let write = || {
                let mut copy = file.alloc_dma_buffer(part.len());
                copy.as_bytes_mut()[..part.len()].copy_from_slice(part);
                file.write_at(copy, offset + (index * TRANSFER_BYTES) as u64)
            };
            let written = retry("write", write).await?;
            if written < part.len() {
                return Err(DiskError::Short { what: "write", bytes: written as u64, expected: part.len() as u64 });
            }
        }
        Ok(buffer)
    }

    fn start_write(&self, operation: OperationId, offset: u64, buffer: AlignedBuffer, skip: usize) {
        self.start(operation, offset, buffer, skip, true);
    }

    fn start_read(&self, operation: OperationId, offset: u64, buffer: AlignedBuffer) {
        self.start(operation, offset, buffer, 0, false);
    }
}

#[cfg(test)]
mod tests;
