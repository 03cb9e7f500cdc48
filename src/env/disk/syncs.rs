//! Makes many files durable with few flushes of the device.
//!
//! Each `fdatasync` flushes the device's cache, and a log flush has a file for every partition. On ext4 and XFS one
//! `syncfs` writes the metadata of all of them. But it also writes the dirty pages of other programs, so it is used only
//! while the kernel has few.
//!
//! Invariant: the files were written with direct I/O, which has reported any error of their data.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::env::helper::Helper;

/// With more dirty pages of other programs than this, each file is synced by itself.
const DIRTY_BYTES_MAX: u64 = 1 << 20;
/// The files' own metadata is among the dirty pages. A new file takes about a third of this.
const METADATA_BYTES_PER_FILE: u64 = 4096;
/// So many files are synced one by one before the dirty pages are looked at again.
const FILES_PER_LOOK: usize = 64;
/// Files are synced from this many threads while no client waits. The kernel merges the flushes that arrive while the
/// device is busy with another. Up to this many files are always synced one by one.
const THREADS: usize = 4;
/// A sync waits this long for a free file descriptor, and tries again after each pause.
const DESCRIPTOR_WAIT: Duration = Duration::from_secs(10);
const DESCRIPTOR_PAUSE: Duration = Duration::from_millis(10);
/// The magic numbers of the file systems whose `syncfs` makes all metadata durable.
const EXT4: u32 = 0xef53;
const XFS: u32 = 0x5846_5342;

/// Syncs the first of these files, or all, and returns their number. The helper's other jobs can then run. After any error it
/// is unknown what is durable.
pub(super) fn sync_some(helper: &Helper, paths: &[PathBuf]) -> io::Result<usize> {
    sync_beside(helper, paths, dirty_bytes)
}

fn sync_beside(helper: &Helper, paths: &[PathBuf], dirty_bytes: impl Fn() -> Option<u64>) -> io::Result<usize> {
    let dirty_bytes_max = DIRTY_BYTES_MAX + METADATA_BYTES_PER_FILE * paths.len() as u64;
    let has_few_dirty = || dirty_bytes().is_some_and(|dirty| dirty <= dirty_bytes_max);
    if paths.len() > THREADS && has_few_dirty() && share_file_system(paths)? {
        helper.paced(|| sync_file_system(&paths[0]))?;
        return Ok(paths.len());
    }
    let some = &paths[..paths.len().min(FILES_PER_LOOK)];
    sync_each(helper, some)?;
    Ok(some.len())
}

/// Opens a file or a directory in order to sync it. A failed sync makes the node read-only, so a short lack of descriptors
/// must not fail it.
pub(super) fn open_to_sync(path: &Path) -> io::Result<File> {
    await_descriptor(DESCRIPTOR_WAIT, || File::open(path))
}

fn await_descriptor<T>(wait: Duration, mut open: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let began = Instant::now();
    loop {
        match open() {
            Err(error)
                if matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE)) && began.elapsed() < wait =>
            {
                std::thread::sleep(DESCRIPTOR_PAUSE);
            }
            result => return result,
        }
    }
}

/// Whether all files are on one file system whose `syncfs` can be relied on. A directory may be a mount point.
fn share_file_system(paths: &[PathBuf]) -> io::Result<bool> {
    let device = paths[0].metadata()?.dev();
    for path in paths {
        if path.metadata()?.dev() != device {
            return Ok(false);
        }
    }
    let kind = rustix::fs::statfs(&paths[0])?.f_type;
    Ok(u32::try_from(kind).is_ok_and(|kind| [EXT4, XFS].contains(&kind)))
}

fn sync_file_system(path: &Path) -> io::Result<()> {
    let file = open_to_sync(path)?;
    rustix::fs::syncfs(&file)?;
    // `syncfs` need not flush the device after its last write: on ext4 without a journal, or on XFS with a clean log.
    file.sync_data()
}

fn sync_each(helper: &Helper, paths: &[PathBuf]) -> io::Result<()> {
    let sync = |paths: &[PathBuf]| paths.iter().try_for_each(|path| helper.paced(|| open_to_sync(path)?.sync_data()));
    if helper.is_limited() || paths.len() <= THREADS {
        return sync(paths);
    }
    std::thread::scope(|scope| {
        let threads: Vec<_> =
            paths.chunks(paths.len().div_ceil(THREADS)).map(|part| scope.spawn(move || sync(part))).collect();
        threads.into_iter().try_for_each(|thread| thread.join().expect("syncing does not panic"))
    })
}

/// The bytes in the page cache that are not written yet; `None` if the kernel does not say.
fn dirty_bytes() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/meminfo").ok()?;
    let kib = |name: &str| {
        let number = text.lines().find_map(|line| line.strip_prefix(name)?.strip_suffix("kB"))?;
        number.trim().parse::<u64>().ok()
    };
    Some((kib("Dirty:")? + kib("Writeback:")?) << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files_in(directory: &Path, count: usize) -> Vec<PathBuf> {
        let paths: Vec<_> = (0..count).map(|number| directory.join(number.to_string())).collect();
        paths.iter().for_each(|path| drop(File::create(path).unwrap()));
        paths
    }

    #[test]
    fn files_share_a_sync_only_while_few_pages_are_dirty() {
        let directory = tempfile::tempdir().unwrap();
        let paths = files_in(directory.path(), 100);
        let synced = |dirty| sync_beside(&Helper::default(), &paths, || dirty).unwrap();
        let shared = if share_file_system(&paths).unwrap() { 100 } else { FILES_PER_LOOK };
        let most = DIRTY_BYTES_MAX + 100 * METADATA_BYTES_PER_FILE;
        assert_eq!([Some(most), Some(most + 1), None].map(synced), [shared, 64, 64]);
        assert!(dirty_bytes().is_some());
    }

    #[test]
    fn another_file_system_syncs_each_file() {
        let directory = tempfile::tempdir_in("/dev/shm").unwrap();
        assert_eq!(sync_beside(&Helper::default(), &files_in(directory.path(), 100), || Some(0)).unwrap(), 64);
    }

    #[test]
    fn only_a_lack_of_descriptors_is_waited_out() {
        let open = |wait, errors: &[i32]| {
            let mut errors = errors.iter().map(|errno| io::Error::from_raw_os_error(*errno));
            await_descriptor(wait, || errors.next().map_or(Ok(()), Err)).map_err(|error| error.raw_os_error())
        };
        assert_eq!(open(Duration::MAX, &[libc::EMFILE, libc::ENFILE]), Ok(()));
        assert_eq!(open(Duration::MAX, &[libc::EMFILE, libc::EIO]), Err(Some(libc::EIO)));
        assert_eq!(open(Duration::ZERO, &[libc::EMFILE]), Err(Some(libc::EMFILE)));
    }

    #[test]
    fn a_file_that_has_vanished_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        let paths = files_in(directory.path(), 10);
        std::fs::remove_file(&paths[7]).unwrap();
        assert_eq!(sync_beside(&Helper::default(), &paths, || Some(0)).unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
