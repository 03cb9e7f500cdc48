//! Buckets that lock their objects, have a private certificate authority, or whose keys expire during a run.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use annulus_net::tls::{CertificateChain, ClientAuthentication, ServerSettings};
use support::directory::Directory;
use support::wait_until;
use tokio_rustls::rustls::{ServerConnection, StreamOwned};

use super::mock::{self, Response};
use super::{ask, fails, start, succeeds};
use crate::tls::{authority, issue};

struct Bucket {
    objects: BTreeMap<String, Vec<u8>>,
    credentials: PathBuf,
    /// The requests with the expired key so far.
    refusals: usize,
}

impl Bucket {
    fn write_credentials(&self, id: &str) {
        let text = format!("aws_access_key_id = {id}\naws_secret_access_key = made-up\n");
        std::fs::write(&self.credentials, text).expect("it can be written");
    }

    fn reply(&mut self, head: &str, body: Vec<u8>) -> Response {
        if head.contains("Credential=first/") && self.objects.len() >= 2 {
            self.refusals += 1;
            if self.refusals == 6 {
                self.write_credentials("second");
            }
            return mock::error(400, "ExpiredToken");
        }
        if head.starts_with("PUT") && !head.contains("x-amz-checksum-") {
            return mock::error(400, "MissingContentMD5");
        }
        mock::bucket_reply(&mut self.objects, head, body)
    }
}

#[test]
fn a_run_adds_checksums_trusts_a_private_authority_and_waits_for_new_keys() {
    let (directory, authority) = (Directory::new("backup-bucket"), authority());
    let (pair, path) = (issue(&authority, "127.0.0.1"), directory.path());
    let chain = CertificateChain::parse(&pair.certificate, &pair.key).unwrap();
    let tls = ServerSettings::new(&chain, &ClientAuthentication::None, false).unwrap();
    let bucket = Bucket { objects: BTreeMap::new(), credentials: path.join("keys"), refusals: 0 };
    bucket.write_credentials("first");
    std::fs::write(path.join("ca.crt"), authority.certificate()).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let bucket: &Mutex<Bucket> = Box::leak(Box::new(bucket.into()));
    let (address, path) = (listener.local_addr().unwrap(), path.display());
    let encrypt = move |socket| StreamOwned::new(ServerConnection::new(tls.rustls_config()).unwrap(), socket);
    mock::listen(listener, encrypt, move |head, body| bucket.lock().unwrap().reply(head, body));
    let place = format!("s3://bucket --backup-endpoint https://{address} --backup-credentials-file {path}/keys");
    let trusted = format!("{place} --backup-ca-file {path}/ca.crt");
    let node = start(&directory, "node", &format!("--backup-every never --backup-to {trusted}"));
    ask(&mut node.client(), "MSET a 1 b 2 c 3");
    succeeds(node.port, "admin backup now");
    assert!(bucket.lock().unwrap().refusals >= 6);
    succeeds(node.port, &format!("import --verify-only --backup {trusted}"));
    assert!(fails(node.port, &format!("import --backup {place}")).contains("backup-ca-file names"));
}

#[test]
fn a_refused_delete_shows_in_the_status_and_the_log_until_it_succeeds() {
    let directory = Directory::new("backup-locked");
    let keys = directory.path().join("keys");
    std::fs::write(&keys, "aws_access_key_id = id\naws_secret_access_key = made-up\n").unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let objects = Arc::new(Mutex::new(BTreeMap::new()));
    let is_locked = Arc::new(AtomicBool::new(true));
    let lock = Arc::clone(&is_locked);
    let reply = move |head: &str, body| {
        if head.starts_with("DELETE") && lock.load(Ordering::Relaxed) {
            return mock::error(403, "RetentionPolicyNotMet");
        }
        mock::bucket_reply(&mut objects.lock().unwrap(), head, body)
    };
    mock::listen(listener, |socket| socket, reply);
    let access = format!("--backup-endpoint http://{address} --backup-credentials-file {}", keys.display());
    let node = start(&directory, "node", &format!("--backup-every never --backup-to s3://bucket {access}"));
    ask(&mut node.client(), "SET a 1");
    succeeds(node.port, "admin backup now");
    let status = succeeds(node.port, "admin status");
    assert!(status.contains("old backups cannot be deleted") && status.contains("RetentionPolicyNotMet"), "{status}");
    wait_until("the log", || node.said().contains("old backups cannot be deleted"));
    is_locked.store(false, Ordering::Relaxed);
    succeeds(node.port, "admin backup now");
    assert!(!succeeds(node.port, "admin status").contains("cannot be deleted"));
}
