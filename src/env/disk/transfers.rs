//! Reads and writes of the helper thread, in pieces that fit the node's I/O window.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::RawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::LazyLock;

use annulus_engine::AlignedBuffer;
use rustix::fs::FallocateFlags;
use rustix::io::Errno;

use super::TRANSFER_BYTES;
use crate::env::helper::Helper;
use crate::env::io_window::Direction;

/// All cores fill their segments from one buffer.
static ZEROS: LazyLock<AlignedBuffer> = LazyLock::new(|| {
    let mut zeros = AlignedBuffer::with_capacity(TRANSFER_BYTES);
    zeros.resize_zeroed(TRANSFER_BYTES);
    zeros
});

pub(super) fn open_for_writing(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).custom_flags(libc::O_DIRECT).open(path)
}

pub(super) fn write(helper: &Helper, file: &File, offset: u64, bytes: &[u8]) -> io::Result<()> {
    let mut done = 0;
    while done < bytes.len() {
        let most = (bytes.len() - done).min(TRANSFER_BYTES);
        done += helper.transfer(Direction::Write, most, |piece| {
            file.write_all_at(&bytes[done..done + piece], offset + done as u64).map(|()| piece)
        })?;
    }
    Ok(())
}

/// Reads `bytes`, or fewer at the end of the file.
pub(super) fn read(helper: &Helper, descriptor: RawFd, offset: u64, bytes: usize) -> io::Result<AlignedBuffer> {
    let mut buffer = AlignedBuffer::with_capacity(bytes);
    buffer.resize(bytes);
    let mut done = 0;
    while done < bytes {
        let (piece, result) = helper.transfer(Direction::Read, (bytes - done).min(TRANSFER_BYTES), |piece| {
            (piece, read_at(descriptor, &mut buffer.as_mut_slice()[done..done + piece], offset + done as u64))
        });
        match result {
            Ok(read) if read == piece => done += read,
            Ok(read) => {
                buffer.resize(done + read);
                break;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(buffer)
}

/// Reads through the core's own descriptor: the file may have been removed, and a copy could fail for lack of descriptors.
fn read_at(descriptor: RawFd, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    let offset = libc::off_t::try_from(offset).expect("files are far below 2^63 bytes");
    // SAFETY: the kernel writes at most the buffer's length into it. The task that awaits this read keeps the descriptor
    // open. If that task is dropped and the number is reused, `pread` changes nothing, and no one gets its result.
    let read = unsafe { libc::pread(descriptor, buffer.as_mut_ptr().cast(), buffer.len(), offset) };
    usize::try_from(read).map_err(|_| io::Error::last_os_error())
}

/// Writes zeros from `from` towards `end`, and returns how far it has come. Within the I/O window that can take seconds,
/// so it then stops early, and lets the helper's other jobs run.
pub(super) fn fill_zeros(helper: &Helper, path: &Path, from: u64, end: u64) -> io::Result<u64> {
    let file = open_for_writing(path)?;
    if from == 0 {
        match rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, end) {
            // If `fallocate` is unsupported, writing the zeros still allocates the space.
            Ok(()) | Err(Errno::OPNOTSUPP | Errno::NOSYS) => {}
            Err(error) => return Err(error.into()),
        }
    }
    for offset in (from..end).step_by(TRANSFER_BYTES) {
        let part = usize::try_from(end - offset).map_or(TRANSFER_BYTES, |rest| rest.min(TRANSFER_BYTES));
        write(helper, &file, offset, &ZEROS.as_slice()[..part])?;
        if helper.is_limited() {
            return Ok(offset + part as u64);
        }
    }
    Ok(end)
}
