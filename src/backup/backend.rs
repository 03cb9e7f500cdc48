//! Single requests to a directory or a bucket, by the crate `object_store`. `store` checks and repeats them.
//!
//! Invariant: an object is on stable storage when `put` returns.

use std::error::Error;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures_lite::StreamExt;
use object_store::aws::{AmazonS3Builder, Checksum};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{Certificate, ClientOptions, ObjectStore, ObjectStoreExt, RetryConfig, RetryError};

use super::credentials::{self, temporary};
use super::store::{Fault, FaultKind, Objects};
use crate::config::aws::{CredentialSource, Credentials};
use crate::config::backup::{S3Access, Target};
use crate::node::files::certificates::read_pem;

/// Only the transfer of an object may take longer than `REPLY_TIMEOUT`.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(300);
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// S3's error codes that a renewal of the credentials ends.
const STALE_CREDENTIALS: [&str; 5] =
    ["ExpiredToken", "InvalidAccessKeyId", "InvalidToken", "SignatureDoesNotMatch", "TokenRefreshRequired"];

pub(super) struct Backend {
    target: Target,
    /// A directory's device and inode, which change when it is unmounted.
    identity: Option<(u64, u64)>,
    client: Mutex<Arc<Client>>,
    runtime: tokio::runtime::Runtime,
    opened: Instant,
}

struct Client {
    objects: Box<dyn ObjectStore>,
    settings: ClientSettings,
}

/// The settings that may change during a run.
#[derive(PartialEq, Eq)]
struct ClientSettings {
    /// `None` for a directory.
    credentials: Option<CredentialSource>,
    /// A bucket with Object Lock demands a checksum header, and some S3-compatible stores refuse one.
    sends_checksums: bool,
}

fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |error| (*error).source())
}

fn element<'a>(xml: &'a str, name: &str) -> &'a str {
    xml.split_once(&format!("<{name}>")).and_then(|(_, rest)| rest.split('<').next()).unwrap_or_default()
}

/// An error with all its causes. Of an XML body only the code and the message stay: the rest may repeat the session token.
pub(super) fn describe(error: &(dyn Error + 'static)) -> String {
    let add = |text: String, cause: String| if text.contains(&cause) { text } else { format!("{text}: {cause}") };
    let mut text = causes(error).map(ToString::to_string).fold(error.to_string(), add);
    if let Some(at) = ["<?xml", "<Error"].iter().filter_map(|start| text.find(start)).min() {
        text = format!("{}{}: {}", &text[..at], element(&text, "Code"), element(&text, "Message"));
    }
    if text.contains("UnknownIssuer") {
        text += " (backup-ca-file names a private certificate authority)";
    }
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// The status of the store's reply, and S3's error code if it has a body.
pub(super) fn response(error: &object_store::Error) -> Option<(u16, Option<&str>)> {
    let failure = causes(error).find_map(|cause| cause.downcast_ref::<RetryError>())?;
    Some((failure.status()?.as_u16(), failure.body().filter(|body| !body.is_empty()).map(|body| element(body, "Code"))))
}

fn kind_of(error: &object_store::Error, is_directory: bool) -> FaultKind {
    let errno = causes(error).find_map(|cause| cause.downcast_ref::<io::Error>()?.raw_os_error());
    match (response(error), errno) {
        (Some((_, Some("NoSuchBucket")) | (501, _)), _) => FaultKind::Refused,
        // A proxy answers so while its store is down.
        (Some((404, Some(""))), _) => FaultKind::Unreachable,
        _ if matches!(error, object_store::Error::NotFound { .. }) => FaultKind::Missing,
        (Some((_, Some("InvalidObjectState"))), _) | (_, Some(libc::EIO)) => FaultKind::Unreadable,
        (Some((408 | 429 | 500.., _) | (_, Some("RequestTimeout"))), _) => FaultKind::Busy,
        (Some((_, Some(code))), _) if STALE_CREDENTIALS.contains(&code) => FaultKind::Unreachable,
        (None, Some(libc::ESTALE | libc::ETIMEDOUT | libc::EHOSTDOWN | libc::ENOTCONN)) => FaultKind::Unreachable,
        (None, _) if !is_directory => FaultKind::Unreachable,
        _ => FaultKind::Refused,
    }
}

fn with_credentials(
    builder: AmazonS3Builder,
    source: &CredentialSource,
    options: &ClientOptions,
) -> object_store::Result<AmazonS3Builder> {
    Ok(match source {
        CredentialSource::Keys(Credentials { key_id, secret_key, token }) => {
            let builder = builder.with_access_key_id(key_id).with_secret_access_key(secret_key);
            token.iter().fold(builder, AmazonS3Builder::with_token)
        }
        CredentialSource::WebIdentity(identity) => {
            let provider = temporary::of_web_identity(identity, builder.clone(), options)?;
            builder.with_credentials(provider)
        }
        CredentialSource::Container(endpoint) => builder.with_credentials(temporary::of_container(endpoint, options)?),
        // A builder without credentials asks the metadata service.
        CredentialSource::InstanceRole => builder,
    })
}

fn bucket_of(bucket: &str, access: &S3Access, settings: &ClientSettings) -> Result<impl ObjectStore + use<>, String> {
    let mut builder = AmazonS3Builder::new()
        .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() })
        .with_disable_bulk_delete(true)
        .with_bucket_name(bucket)
        .with_region(access.region());
    if let Some(endpoint) = &access.endpoint {
        builder = builder.with_endpoint(endpoint.trim_end_matches('/'));
    }
    if settings.sends_checksums {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    let source = settings.credentials.as_ref().expect("a bucket has a source of credentials");
    let build = |authorities: Option<Vec<Certificate>>| {
        let options = ClientOptions::new()
            .with_timeout(TRANSFER_TIMEOUT)
            .with_allow_http(access.is_plain())
            .with_no_system_certificates(authorities.is_some());
        let options = authorities.into_iter().flatten().fold(options, ClientOptions::with_root_certificate);
        let builder = with_credentials(builder.clone(), source, &options).map_err(|error| describe(&error))?;
        builder.with_client_options(options).build().map_err(|error| describe(&error))
    };
    let Some(path) = &access.ca_file else {
        // A system without certificates gets Mozilla's.
        let bundled = webpki_root_certs::TLS_SERVER_ROOT_CERTS.iter().filter_map(|der| Certificate::from_der(der).ok());
        return build(None).or_else(|_| build(Some(bundled.collect())));
    };
    let pem = read_pem("backup-ca-file", path)?;
    let pem: String = pem.lines().flat_map(|line| [line.trim(), "\n"]).collect();
    match Certificate::from_pem_bundle(pem.as_bytes()) {
        Ok(authorities) if !authorities.is_empty() => build(Some(authorities)),
        _ => Err(format!("backup-ca-file: {}: it has no intact section `BEGIN CERTIFICATE`", path.display())),
    }
}

impl ClientSettings {
    fn read(target: &Target, sends_checksums: bool) -> Result<Self, String> {
        let credentials = match target {
            Target::Directory(_) => None,
            Target::Bucket { access, .. } => Some(credentials::source_of(access)?),
        };
        Ok(Self { credentials, sends_checksums })
    }

    fn connect(self, target: &Target) -> Result<Arc<Client>, String> {
        let objects: Box<dyn ObjectStore> = match target {
            Target::Directory(path) => {
                Box::new(LocalFileSystem::new_with_prefix(path).map_err(|error| describe(&error))?.with_fsync(true))
            }
            Target::Bucket { bucket, prefix, access } => {
                Box::new(PrefixStore::new(bucket_of(bucket, access, &self)?, prefix.as_str()))
            }
        };
        Ok(Arc::new(Client { objects, settings: self }))
    }
}

fn identity_of(target: &Target) -> Result<Option<(u64, u64)>, String> {
    let Target::Directory(path) = target else { return Ok(None) };
    match path.metadata() {
        Ok(directory) if directory.is_dir() => Ok(Some((directory.dev(), directory.ino()))),
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error.to_string()),
        _ => Err("it is no directory: create or mount it".to_owned()),
    }
}

fn unless_absent<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    result.map(Some).or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(None) } else { Err(error) })
}

fn of_file(error: io::Error) -> object_store::Error {
    object_store::Error::Generic { store: "directory", source: error.into() }
}

/// The crate's own listing hides the files of interrupted uploads, and those that give an error.
fn list_files(root: &std::path::Path, directory: &str, found: &mut Vec<(String, u64)>) -> io::Result<()> {
    for entry in unless_absent(root.join(directory).read_dir())?.into_iter().flatten() {
        let name = format!("{directory}/{}", entry?.file_name().to_string_lossy());
        match unless_absent(root.join(&name).metadata())? {
            Some(file) if file.is_file() => found.push((name, file.len())),
            Some(file) if file.is_dir() && !directory.contains('/') => list_files(root, &name, found)?,
            _ => {}
        }
    }
    Ok(())
}

async fn in_time<T>(reply: impl Future<Output = object_store::Result<T>>) -> object_store::Result<T> {
    let late = |_| object_store::Error::Generic { store: "store", source: "no reply within 30 s".into() };
    tokio::time::timeout(REPLY_TIMEOUT, reply).await.map_err(late)?
}

impl Backend {
    pub(super) fn open(target: &Target) -> Result<Self, String> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().thread_name("backup-io").build();
        Ok(Self {
            target: target.clone(),
            identity: identity_of(target)?,
            client: Mutex::new(ClientSettings::read(target, false)?.connect(target)?),
            runtime: runtime.map_err(|error| error.to_string())?,
            opened: Instant::now(),
        })
    }

    fn request<T>(&self, send: impl AsyncFnOnce(&dyn ObjectStore) -> object_store::Result<T>) -> Result<T, Fault> {
        if identity_of(&self.target) != Ok(self.identity) {
            return Err(Fault { kind: FaultKind::Unreachable, text: "it was unmounted or removed".to_owned() });
        }
        let client = Arc::clone(&self.client.lock().expect("a panic ends the process"));
        self.runtime.block_on(send(&*client.objects)).map_err(|error| {
            let (kind, text) = (kind_of(&error, self.identity.is_some()), describe(&error));
            let lacks_checksum = matches!(response(&error), Some((400, _)))
                && ["checksum", "md5"].iter().any(|word| text.to_ascii_lowercase().contains(word));
            if self.renew(&client, lacks_checksum) {
                return Fault { kind: FaultKind::Busy, text };
            }
            if matches!(response(&error), Some((_, Some(code))) if STALE_CREDENTIALS.contains(&code)) {
                self.forget_temporary_keys();
            }
            Fault { kind, text }
        })
    }

    /// Lets the next request ask for new keys. The store may refuse them before their time, as when the clocks differ.
    fn forget_temporary_keys(&self) {
        let mut client = self.client.lock().expect("a panic ends the process");
        if let Some(CredentialSource::WebIdentity(_) | CredentialSource::Container(_)) = client.settings.credentials
            && let Ok(settings) = ClientSettings::read(&self.target, client.settings.sends_checksums)
            && let Ok(renewed) = settings.connect(&self.target)
        {
            *client = renewed;
        }
    }

    /// Reads the credentials again after a failure. Returns whether the next request has other settings.
    fn renew(&self, failed: &Client, lacks_checksum: bool) -> bool {
        let mut client = self.client.lock().expect("a panic ends the process");
        // A file that cannot be read may be half written. The next failure reads it again.
        if let Ok(settings) = ClientSettings::read(&self.target, client.settings.sends_checksums || lacks_checksum)
            && settings != client.settings
            && let Ok(renewed) = settings.connect(&self.target)
        {
            *client = renewed;
        }
        client.settings != failed.settings
    }
}

impl Objects for Backend {
    fn put(&self, name: &str, content: &[u8]) -> Result<(), Fault> {
        self.request(async |objects| objects.put(&Path::from(name), content.to_vec().into()).await.map(drop))
    }

    fn get(&self, name: &str) -> Result<Vec<u8>, Fault> {
        self.request(async |objects| in_time(objects.get(&Path::from(name))).await?.bytes().await.map(Vec::from))
    }

    fn list(&self, directory: &str) -> Result<Vec<(String, u64)>, Fault> {
        self.request(async |objects| {
            let mut found = Vec::new();
            if let Target::Directory(root) = &self.target {
                return list_files(root, directory, &mut found).map(|()| found).map_err(of_file);
            }
            let mut listing = objects.list(Some(&Path::from(directory)));
            while let Some(object) = in_time(listing.try_next()).await? {
                found.push((object.location.into(), object.size));
            }
            Ok(found)
        })
    }

    fn delete(&self, name: &str) -> Result<(), Fault> {
        self.request(async |objects| match &self.target {
            Target::Directory(root) => unless_absent(std::fs::remove_file(root.join(name))).map(drop).map_err(of_file),
            Target::Bucket { .. } => in_time(objects.delete(&Path::from(name))).await,
        })
    }

    fn wait(&self, pause: Duration) -> Duration {
        std::thread::sleep(pause);
        self.opened.elapsed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_does_not_repeat_the_session_token() {
        let body =
            "<?xml version=\"1.0\"?><Error><Code>ExpiredToken</Code><Message>It has expired.</Message><Token-0>secret";
        let error = io::Error::other(format!("400 Bad Request: {body}"));
        assert_eq!(describe(&error), "400 Bad Request: ExpiredToken: It has expired.");
    }
}
