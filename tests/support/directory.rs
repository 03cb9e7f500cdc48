//! Temporary data directories, on tmpfs where that behaves like a disk. Most tests are not about the disk, and its
//! syncs take half of their time. A killed process leaves the same files on both.
//!
//! Tests about the disk itself use `target/`, and so do all tests if memory is short.

use super::machine::{self, Turn};
use super::tool;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};

static NEXT: AtomicU32 = AtomicU32::new(0);

/// The tmpfs mount point.
const MEMORY: &str = "/dev/shm";
/// Several times what all tests need at once.
const MEMORY_BYTES_MIN: u64 = 6 << 30;
static IS_MEMORY_FIT: LazyLock<bool> = LazyLock::new(is_memory_fit);

/// Whether tmpfs has enough room and supports direct I/O, which older kernels refuse there.
fn is_memory_fit() -> bool {
    let room = rustix::fs::statvfs(MEMORY).map_or(0, |room| room.f_bavail * room.f_frsize);
    let probe = Path::new(MEMORY).join(format!("annulus-test-probe-{}", std::process::id()));
    let flags = rustix::fs::OFlags::DIRECT.bits().cast_signed();
    let opened = std::fs::OpenOptions::new().write(true).create(true).custom_flags(flags).open(&probe);
    let _ = std::fs::remove_file(&probe);
    room >= MEMORY_BYTES_MIN && opened.is_ok()
}

/// The root of the checkout.
pub fn workspace() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("tests/support is two below the root")
}

/// A temporary directory on the disk that holds the checkout.
pub(crate) fn target_tmp() -> PathBuf {
    tool::built_beside().with_file_name("tmp")
}

/// A fresh directory. It is removed when dropped, but kept for inspection if the test panicked.
pub struct Directory {
    path: PathBuf,
    _turn: Turn,
}

impl Directory {
    /// Creates an empty directory whose name contains `name`, on tmpfs if possible.
    pub fn new(name: &str) -> Self {
        if *IS_MEMORY_FIT { Self::create(Path::new(MEMORY), name) } else { Self::on_disk(name) }
    }

    /// Like `new`, but on a real disk, for tests of durability.
    pub fn on_disk(name: &str) -> Self {
        Self::create(&target_tmp(), name)
    }

    fn create(within: &Path, name: &str) -> Self {
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let _turn = machine::shared();
        let path = within.join(format!("annulus-test-{name}-{}-{number}", std::process::id()));
        let _ = std::fs::remove_dir_all(&path);
        std::fs::create_dir_all(&path).expect("a directory for a test can be made");
        Directory { path, _turn }
    }

    /// The directory's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Keeps the directory for inspection, moving it to disk if possible to free memory. Must not panic, because its
    /// test is already panicking.
    fn keep(&self) -> PathBuf {
        let (disk, name) = (target_tmp(), self.path.file_name().unwrap_or_default());
        let mut to_disk = Command::new("mv");
        to_disk.arg(&self.path).arg(&disk);
        let is_moved = self.path.starts_with(MEMORY)
            && std::fs::create_dir_all(&disk).is_ok()
            && to_disk.status().is_ok_and(|status| status.success());
        if is_moved { disk.join(name) } else { self.path.clone() }
    }

    /// A copy of everything in it, as a directory of its own.
    pub fn duplicate(&self, name: &str) -> Self {
        let copy = Directory::new(name);
        copy_tree(&self.path, &copy.path);
        copy
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let kept = self.keep();
            return eprintln!("kept for inspection: {}", kept.display());
        }
        let _ = std::fs::remove_dir_all(&self.path);
    }
}

fn copy_tree(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("the copy's directory can be made");
    for entry in std::fs::read_dir(from).expect("the directory can be read") {
        let entry = entry.expect("the directory can be read");
        let target = to.join(entry.file_name());
        if entry.file_type().expect("a file has a type").is_dir() {
            copy_tree(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), &target).expect("the file can be copied");
        }
    }
}

/// Every regular file below `root`, sorted.
pub fn files_below(root: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut pending = vec![root.to_path_buf()];
    while let Some(directory) = pending.pop() {
        for entry in std::fs::read_dir(&directory).expect("the directory can be read") {
            let path = entry.expect("the directory can be read").path();
            if path.is_dir() { pending.push(path) } else { found.push(path) }
        }
    }
    found.sort();
    found
}
