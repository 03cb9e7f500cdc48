//! The secrets in force, and `annulus admin reload`, which reads them and the certificate again.
//!
//! Invariant: new secrets share one with the old ones, so a reload never cuts the node off.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};

use annulus_net::resp::writer;

use super::Node;
use super::files::certificates::unix_s;
use super::files::secrets::ClusterSecrets;
use super::shared::admin_request::Fulfilled;

/// The cluster's secrets, which handshakes, the control plane and the cores follow.
#[derive(Debug, Default)]
pub(crate) struct SharedSecrets {
    secrets: Mutex<Option<ClusterSecrets>>,
    reloads: AtomicU64,
}

impl SharedSecrets {
    pub(crate) fn new(secrets: Option<ClusterSecrets>) -> Self {
        Self { secrets: Mutex::new(secrets), reloads: AtomicU64::new(0) }
    }

    fn lock(&self) -> MutexGuard<'_, Option<ClusterSecrets>> {
        self.secrets.lock().expect("a panic ends the process")
    }

    /// `None` for a node without a cluster.
    pub(crate) fn get(&self) -> Option<ClusterSecrets> {
        self.lock().clone()
    }

    /// How often the secrets have changed.
    pub(crate) fn reloads(&self) -> u64 {
        self.reloads.load(Ordering::Acquire)
    }

    /// Returns whether the secrets are new.
    fn replace(&self, new: ClusterSecrets) -> Result<bool, String> {
        let mut secrets = self.lock();
        let old = secrets.as_ref().map_or(&[][..], ClusterSecrets::handshake);
        if old == new.handshake() {
            return Ok(false);
        }
        if !old.iter().any(|key| new.handshake().contains(key)) {
            return Err(
                "secret-file: it has none of the secrets in use: write the new secret above the old one, and a backslash before \
                 a secret that begins with #".to_owned()
            );
        }
        *secrets = Some(new);
        self.reloads.fetch_add(1, Ordering::Release);
        Ok(true)
    }
}

impl Node {
    /// Reads the certificate and the secrets again, and returns the reply. Blocks on the disk.
    pub(crate) fn reload(&self) -> Fulfilled {
        let certificate = self.tls.as_ref().map(|tls| {
            tls.reload()
                .and_then(|()| tls.require_valid())
                .map(|()| format!("the certificate is valid for {} more days", tls.days_left(unix_s())))
        });
        let secrets = self.config.cluster.as_ref().map(|cluster| {
            let secrets =
                ClusterSecrets::read(&cluster.secret_file, &cluster.name).map_err(|error| error.to_string())?;
            let count = format!("{secrets:?}");
            let renews = if self.secrets.replace(secrets)? { ", and renews its links" } else { ", as before" };
            Ok(format!("the node uses {count}{renews}"))
        });
        let mut results: Vec<Result<String, String>> = certificate.into_iter().chain(secrets).collect();
        // A reply begins with its errors.
        results.sort_by_key(Result::is_ok);
        let texts: Vec<&str> =
            results.iter().map(|result| result.as_ref().unwrap_or_else(|error| error).as_str()).collect();
        let (text, mut reply) = (texts.join("; "), Vec::new());
        if results.is_empty() {
            writer::error(&mut reply, "ERR this node has neither a certificate nor a secret to reload");
        } else if results.iter().all(Result::is_ok) {
            tracing::info!("reloaded: {text}");
            writer::simple(&mut reply, &text);
        } else {
            tracing::error!("the reload has failed: {text}");
            writer::error(&mut reply, &format!("ERR {text}"));
        }
        Fulfilled::Reply(reply)
    }
}
