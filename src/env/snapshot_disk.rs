//! The files of a snapshot. Their file system may fail, hang or lose files at any moment, so neither the core's thread
//! nor its executor or helper touches it. The executor would also panic on a file that is removed while it is opened.
//!
//! Invariant: every system call on a snapshot's path or file, `close` included, runs on a thread of its own.

use std::cell::Cell;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use annulus_engine::AlignedBuffer;
use rustix::fs::{OFlags, fcntl_setfl};

use crate::limits;
use crate::node::files::backup_mount::MountCall;

/// Runs a core's system calls in a snapshot directory. Clones share their state.
#[derive(Clone)]
pub(super) struct SnapshotDisk {
    timeout: Duration,
    is_stopped: Rc<Cell<bool>>,
}

impl SnapshotDisk {
    pub(super) fn new(timeout: Duration) -> Self {
        Self { timeout, is_stopped: Rc::default() }
    }

    /// Makes all calls fail at once, so that the core can shut down.
    pub(super) fn stop(&self) {
        self.is_stopped.set(true);
    }

    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let call = MountCall::start(self.timeout, work)?;
        while !self.is_stopped.get() {
            glommio::timer::sleep(limits::BACKGROUND_SLEEP).await;
            if let Some(result) = call.poll(Duration::ZERO) {
                return result;
            }
        }
        Err(io::Error::from_raw_os_error(libc::ECANCELED))
    }

    /// Opens a file for writing, creating it if necessary.
    pub(super) async fn create(&self, path: PathBuf) -> io::Result<SnapshotFile> {
        let open = move || {
            let file = OpenOptions::new().write(true).create(true).truncate(false).open(path)?;
            let is_direct = fcntl_setfl(&file, OFlags::DIRECT).is_ok();
            Ok(Arc::new(Descriptor { file: Some(file), is_direct }))
        };
        Ok(SnapshotFile { descriptor: self.run(open).await?, disk: self.clone() })
    }
}

struct Descriptor {
    /// `None` only while the descriptor is dropped.
    file: Option<File>,
    is_direct: bool,
}

impl Drop for Descriptor {
    /// A network file system waits for its server in `close`.
    fn drop(&mut self) {
        let file = self.file.take();
        // If no thread can be spawned, the file is closed here.
        let _ = std::thread::Builder::new().name("snapshot".into()).spawn(move || drop(file));
    }
}

/// A file of a snapshot that is being written.
#[derive(Clone)]
pub(super) struct SnapshotFile {
    descriptor: Arc<Descriptor>,
    disk: SnapshotDisk,
}

impl SnapshotFile {
    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&File) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let descriptor = Arc::clone(&self.descriptor);
        self.disk.run(move || work(descriptor.file.as_ref().expect("the file is open until it is dropped"))).await
    }

    pub(super) async fn write_at(&self, offset: u64, buffer: AlignedBuffer, skip: usize) -> io::Result<AlignedBuffer> {
        let is_direct = self.descriptor.is_direct;
        self.run(move |file| {
            file.write_all_at(&buffer.as_slice()[skip..], offset)?;
            // Else the last sync would have to write the whole file within one timeout.
            if !is_direct {
                file.sync_data()?;
            }
            Ok(buffer)
        })
        .await
    }
}
