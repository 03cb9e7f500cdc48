//! Blocking access to the objects of a directory or a bucket.
//!
//! An object ends with a line of its own: the BLAKE3 hash of its name, a zero byte and its content, in hexadecimal.
//!
//! Invariant: an object is on stable storage when [`Store::put`] returns, and is checked whenever it is read.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_lite::StreamExt;
use object_store::aws::AmazonS3Builder;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ClientOptions, ObjectStore, ObjectStoreExt, RetryConfig};

use super::BackupError;
use super::credentials::Credentials;
use crate::config::backup::{S3Access, Target};

const TRAILER_BYTES: usize = 66;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(300);
const RETRY_TIME: Duration = Duration::from_secs(30);

pub(crate) struct Store {
    objects: Arc<dyn ObjectStore>,
    runtime: tokio::runtime::Runtime,
    /// The target, for errors.
    name: String,
    uploaded_bytes: AtomicU64,
}

fn trailer(name: &str, content: &[u8]) -> String {
    format!("\n{}\n", blake3::Hasher::new().update(name.as_bytes()).update(&[0]).update(content).finalize())
}

/// Keeps only the code and the message of an error's XML body. The rest may repeat the session token.
fn without_body(text: &str) -> String {
    let Some(at) = ["<?xml", "<Error"].iter().filter_map(|start| text.find(start)).min() else {
        return text.to_owned();
    };
    let element = |name| Some(text.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
    format!("{}{}: {}", &text[..at], element("Code").unwrap_or_default(), element("Message").unwrap_or_default())
}

fn bucket_of(bucket: &str, access: &S3Access) -> Result<impl ObjectStore + use<>, String> {
    let is_plain = access.endpoint.as_ref().is_some_and(|url| url.starts_with("http://"));
    let mut builder = AmazonS3Builder::new()
        .with_client_options(ClientOptions::new().with_timeout(REQUEST_TIMEOUT).with_allow_http(is_plain))
        .with_retry(RetryConfig { retry_timeout: RETRY_TIME, ..RetryConfig::default() })
        .with_disable_bulk_delete(true)
        .with_bucket_name(bucket)
        .with_region(access.region());
    if let Some(endpoint) = &access.endpoint {
        builder = builder.with_endpoint(endpoint.trim_end_matches('/'));
    }
    match access.credentials_file.as_deref().map(Credentials::read).transpose()? {
        Some(Credentials { key_id, secret_key, token }) => {
            builder = builder.with_access_key_id(key_id).with_secret_access_key(secret_key);
            builder = token.into_iter().fold(builder, AmazonS3Builder::with_token);
        }
        None => assert!(access.instance_role, "without keys, the builder asks the metadata service"),
    }
    builder.build().map_err(|error| error.to_string())
}

impl Store {
    /// Reads the credentials anew. A directory must exist, so that a disk that is not mounted is noticed.
    pub(crate) fn open(target: &Target) -> Result<Self, BackupError> {
        let failed = |why: &dyn std::fmt::Display| BackupError::Store(format!("{target}: {why}"));
        let objects: Arc<dyn ObjectStore> = match target {
            Target::Directory(path) if !path.is_dir() => return Err(failed(&"it is no directory: create or mount it")),
            Target::Directory(path) => {
                Arc::new(LocalFileSystem::new_with_prefix(path).map_err(|error| failed(&error))?.with_fsync(true))
            }
            Target::Bucket { bucket, prefix, access } => {
                Arc::new(PrefixStore::new(bucket_of(bucket, access).map_err(|why| failed(&why))?, prefix.as_str()))
            }
        };
        Self::new(objects, target.to_string())
    }

    pub(crate) fn new(objects: Arc<dyn ObjectStore>, name: String) -> Result<Self, BackupError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().thread_name("backup-io").build();
        let runtime = runtime.map_err(|error| BackupError::Store(format!("{name}: {error}")))?;
        Ok(Self { objects, runtime, name, uploaded_bytes: AtomicU64::new(0) })
    }

    /// The first causes of a failed request are only in the error's sources.
    fn failed(&self, error: &object_store::Error) -> BackupError {
        let (mut text, mut cause) = (format!("{}: {error}", self.name), std::error::Error::source(error));
        while let Some(next) = cause {
            if !text.contains(&next.to_string()) {
                text = format!("{text}: {next}");
            }
            cause = next.source();
        }
        BackupError::Store(without_body(&text).split_whitespace().collect::<Vec<_>>().join(" "))
    }

    pub(crate) fn uploaded_bytes(&self) -> u64 {
        self.uploaded_bytes.load(Ordering::Relaxed)
    }

    /// Stores an object, and returns its size.
    pub(crate) fn put(&self, name: &str, mut content: Vec<u8>) -> Result<u64, BackupError> {
        content.extend_from_slice(trailer(name, &content).as_bytes());
        let bytes = content.len() as u64;
        self.runtime
            .block_on(self.objects.put(&Path::from(name), content.into()))
            .map_err(|error| self.failed(&error))?;
        self.uploaded_bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(bytes)
    }

    pub(crate) fn get(&self, name: &str) -> Result<Vec<u8>, BackupError> {
        let damaged = |fault| BackupError::Damaged(name.to_owned(), fault);
        let mut content =
            match self.runtime.block_on(async { self.objects.get(&Path::from(name)).await?.bytes().await }) {
                Ok(bytes) => Vec::from(bytes),
                Err(object_store::Error::NotFound { .. }) => return Err(damaged("is missing")),
                Err(error) => return Err(self.failed(&error)),
            };
        let found = content.split_off(content.len().saturating_sub(TRAILER_BYTES));
        if found == trailer(name, &content).as_bytes() { Ok(content) } else { Err(damaged("has a wrong checksum")) }
    }

    /// The names of the objects below a directory, without that directory.
    pub(crate) fn list(&self, directory: &str) -> Result<Vec<String>, BackupError> {
        let prefix = format!("{directory}/");
        let names = self.runtime.block_on(async {
            let (mut objects, mut names) = (self.objects.list(Some(&Path::from(directory))), Vec::new());
            while let Some(object) = objects.try_next().await? {
                names.extend(object.location.as_ref().strip_prefix(&prefix).map(str::to_owned));
            }
            Ok(names)
        });
        names.map_err(|error| self.failed(&error))
    }

    pub(crate) fn delete(&self, name: &str) -> Result<(), BackupError> {
        match self.runtime.block_on(self.objects.delete(&Path::from(name))) {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.failed(&error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_does_not_repeat_the_session_token() {
        let body =
            "<?xml version=\"1.0\"?><Error><Code>ExpiredToken</Code><Message>It has expired.</Message><Token-0>secret";
        assert_eq!(without_body(&format!("400 Bad Request: {body}")), "400 Bad Request: ExpiredToken: It has expired.");
    }
}
