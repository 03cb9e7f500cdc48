//! The file `watermarks`: how far this node and each member have advanced. `control::rollback` defines its content and
//! use.
//!
//! The file is replaced once a second. A thread of its own writes it, so that a slow disk does not hold the failure
//! detector up.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;

use super::atomic_file::{self, Kind, WholeFileError};
use crate::node::shared::control_inbox::ControlSender;

const KIND: Kind = Kind::WATERMARKS;

/// The content of the file in `directory`; `None` where there is none.
pub(crate) fn read(directory: &Path) -> Result<Option<Vec<u8>>, WholeFileError> {
    atomic_file::read(directory, &KIND)
}

/// Replaces the file, one write at a time. Dropping it waits for the write in flight.
pub(crate) struct Writer {
    contents: Option<SyncSender<Vec<u8>>>,
    results: Receiver<io::Result<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Writer {
    /// Starts the thread, which wakes the control plane after each write.
    pub(crate) fn start(directory: PathBuf, control: ControlSender) -> io::Result<Self> {
        let ((contents, to_write), (written, results)) = (sync_channel::<Vec<u8>>(1), sync_channel(1));
        let thread = std::thread::Builder::new().name("watermarks".to_owned()).spawn(move || {
            for content in to_write {
                // The control plane takes each result before it asks again.
                let _ = written.try_send(atomic_file::write(&directory, &KIND, &content));
                control.ring();
            }
        })?;
        Ok(Self { contents: Some(contents), results, thread: Some(thread) })
    }

    /// Begins a write. The caller must have taken the previous result.
    pub(crate) fn write(&self, content: Vec<u8>) {
        let contents = self.contents.as_ref().expect("it goes only with the writer");
        contents.try_send(content).expect("one write is in flight at a time");
    }

    /// The result of the write, once it has ended.
    pub(crate) fn result(&self) -> Option<io::Result<()>> {
        self.results.try_recv().ok()
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.contents = None;
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the thread that stores watermarks panicked");
        }
    }
}
