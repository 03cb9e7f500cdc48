//! Blocking access to the objects of a directory or a bucket, with checksums and retries.
//!
//! An object ends with a line of its own: the BLAKE3 hash of its name, a zero byte and its content, in hexadecimal.
//!
//! Invariant: an object has been read back when [`Store::put`] returns, and is checked whenever it is read.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use crate::BackupError;
use crate::packs::Mounted;

const TRAILER_BYTES: usize = 66;
pub(crate) const UNREADABLE: &str = "gives an I/O error, or is archived";
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// An object that does not read back is uploaded this often.
const UPLOADS_MAX: usize = 3;
/// A request is repeated for so long by a run, a restore or a verification.
pub const LONG_RETRY: Duration = Duration::from_secs(600);
/// The same for everything else.
pub const SHORT_RETRY: Duration = Duration::from_secs(2);

/// Single requests to a store, and the time between them. A test's store fails by a script.
pub trait Objects: Send + Sync {
    /// Creates or replaces an object.
    fn put(&self, name: &str, content: &[u8]) -> Result<(), Fault>;

    /// Reads a whole object.
    fn get(&self, name: &str) -> Result<Vec<u8>, Fault>;

    /// The full name and the size of each object below a directory.
    fn list(&self, directory: &str) -> Result<Vec<(String, u64)>, Fault>;

    /// Deletes an object. A missing one may be a fault of the kind `Missing`.
    fn delete(&self, name: &str) -> Result<(), Fault>;

    /// Sleeps, and then returns the time of a monotonic clock.
    fn wait(&self, pause: Duration) -> Duration;
}

/// A request that has failed. It may take effect all the same, even later.
#[derive(Debug)]
pub struct Fault {
    /// Decides whether the request is repeated.
    pub kind: FaultKind,
    /// The cause, for the operator.
    pub text: String,
}

impl Fault {
    /// For a request that needs no existing object.
    fn of_store(self) -> Self {
        let is_of_object = matches!(self.kind, FaultKind::Missing | FaultKind::Unreadable);
        if is_of_object { Self { kind: FaultKind::Unreachable, ..self } } else { self }
    }
}

/// Why a request has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultKind {
    /// There is no such object.
    Missing,
    /// The object lies on a bad sector, or in an archive tier.
    Unreadable,
    /// The store asks for a retry.
    Busy,
    /// An outage or expired credentials; before the first success, more likely a wrong setting.
    Unreachable,
    /// The store denies the request, and would do so again.
    Refused,
}

/// [`Objects`] with checksums and retries.
pub struct Store {
    objects: Arc<dyn Objects>,
    /// The target, for errors.
    name: String,
    retry_time: Duration,
    has_succeeded: AtomicBool,
    /// A request has used up its retry time, so that the cleanup does not wait as long again.
    has_given_up: AtomicBool,
    uploaded_bytes: AtomicU64,
    pub(crate) mounted: Mounted,
}

fn trailer(name: &str, content: &[u8]) -> String {
    format!("\n{}\n", blake3::Hasher::new().update(name.as_bytes()).update(&[0]).update(content).finalize())
}

impl Store {
    /// A request that fails transiently is repeated for up to `retry_time`.
    pub fn new(objects: Arc<dyn Objects>, name: String, retry_time: Duration) -> Self {
        let (has_succeeded, has_given_up, uploaded_bytes) = Default::default();
        Self { objects, name, retry_time, has_succeeded, has_given_up, uploaded_bytes, mounted: Mounted::default() }
    }

    /// The directory or bucket, as errors name it.
    pub fn name(&self) -> &str {
        &self.name
    }

    fn failed(&self, why: &str) -> BackupError {
        BackupError::Store(format!("{}: {why}", self.name))
    }

    fn retry<T>(&self, request: impl Fn() -> Result<T, Fault>) -> Result<T, Fault> {
        let (began, mut pause, mut has_warned) = (self.objects.wait(Duration::ZERO), PAUSE_MIN, false);
        loop {
            let fault = match request() {
                Ok(reply) => {
                    self.has_succeeded.store(true, Ordering::Relaxed);
                    return Ok(reply);
                }
                Err(fault) => fault,
            };
            let retry_time = match fault.kind {
                FaultKind::Missing | FaultKind::Unreadable | FaultKind::Refused => return Err(fault),
                FaultKind::Unreachable if !self.has_succeeded.load(Ordering::Relaxed) => SHORT_RETRY,
                FaultKind::Busy | FaultKind::Unreachable => self.retry_time,
            };
            if self.has_given_up.load(Ordering::Relaxed) || self.objects.wait(pause) - began > retry_time {
                self.has_given_up.store(true, Ordering::Relaxed);
                return Err(fault);
            }
            if !has_warned && self.objects.wait(Duration::ZERO) - began > PAUSE_MAX {
                has_warned = true;
                tracing::warn!(error = fault.text, ?retry_time, "the backup's store fails: the request is repeated");
            }
            pause = PAUSE_MAX.min(pause * 2);
        }
    }

    /// The bytes of all accepted uploads, including repeated ones.
    pub fn uploaded_bytes(&self) -> u64 {
        self.uploaded_bytes.load(Ordering::Relaxed)
    }

    /// Stores an object, and returns its size.
    pub fn put(&self, name: &str, mut content: Vec<u8>) -> Result<u64, BackupError> {
        content.extend_from_slice(trailer(name, &content).as_bytes());
        let bytes = content.len() as u64;
        for _ in 0..UPLOADS_MAX {
            self.retry(|| self.objects.put(name, &content).map_err(Fault::of_store))
                .map_err(|fault| self.failed(&fault.text))?;
            self.uploaded_bytes.fetch_add(bytes, Ordering::Relaxed);
            match self.retry(|| self.objects.get(name)) {
                Ok(stored) if stored == content => return Ok(bytes),
                Err(fault) if fault.kind != FaultKind::Missing => return Err(self.failed(&fault.text)),
                _ => tracing::warn!(name, "an uploaded object of a backup does not read back"),
            }
        }
        Err(self.failed(&format!("it accepts the object {name}, and then loses or changes it")))
    }

    /// An object counts as damaged only after two reads, because the fault may have been the transfer's.
    pub fn get(&self, name: &str) -> Result<Vec<u8>, BackupError> {
        if let Some(packed) = self.mounted.get(self, name) {
            return packed;
        }
        match self.get_once(name) {
            Err(BackupError::Damaged(..)) => self.get_once(name),
            other => other,
        }
    }

    fn get_once(&self, name: &str) -> Result<Vec<u8>, BackupError> {
        let damaged = |fault| BackupError::Damaged(name.to_owned(), fault);
        let mut content = self.retry(|| self.objects.get(name)).map_err(|fault| match fault.kind {
            FaultKind::Missing => damaged("is missing"),
            FaultKind::Unreadable => damaged(UNREADABLE),
            _ => self.failed(&fault.text),
        })?;
        let found = content.split_off(content.len().saturating_sub(TRAILER_BYTES));
        if found == trailer(name, &content).as_bytes() { Ok(content) } else { Err(damaged("has a wrong checksum")) }
    }

    /// The full name and the size of each object below a directory.
    pub fn list(&self, directory: &str) -> Result<Vec<(String, u64)>, BackupError> {
        self.retry(|| self.objects.list(directory).map_err(Fault::of_store)).map_err(|fault| self.failed(&fault.text))
    }

    /// Deletes an object, if it exists.
    pub fn delete(&self, name: &str) -> Result<(), BackupError> {
        match self.retry(|| self.objects.delete(name)) {
            Err(fault) if fault.kind != FaultKind::Missing => Err(self.failed(&fault.text)),
            _ => Ok(()),
        }
    }
}
