//! The certificates of `annulus dev --tls`: an authority, and one certificate that serves all nodes and any client.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

use annulus_net::tls::SelfSignedAuthority;

use super::plan::Options;
use crate::command_line::admin::Credentials;

/// The files in a local cluster's directory.
#[derive(Debug, Clone)]
pub(crate) struct Certificates {
    pub(super) authority: PathBuf,
    certificate: PathBuf,
    key: PathBuf,
}

impl Certificates {
    pub(crate) fn of(options: &Options) -> Self {
        let [authority, certificate, key] = ["ca.crt", "node.crt", "node.key"].map(|name| options.directory.join(name));
        Self { authority, certificate, key }
    }

    /// The flags of `annulus serve` that use them.
    pub(crate) fn flags(&self) -> [String; 2] {
        [format!("--tls-cert-file={}", self.certificate.display()), format!("--tls-key-file={}", self.key.display())]
    }

    /// The files, if the nodes use them.
    pub(super) fn in_use(options: &Options) -> Option<Self> {
        Some(Self::of(options)).filter(|files| options.flags.contains(&files.flags()[0]))
    }

    pub(super) fn credentials(&self) -> Credentials {
        Credentials::of_files(self.authority.clone(), self.certificate.clone(), self.key.clone())
    }

    /// Makes the files, unless an earlier run has.
    pub(super) fn make(&self) -> io::Result<()> {
        if self.authority.exists() {
            return Ok(());
        }
        let authority = SelfSignedAuthority::generate()?;
        let pair = authority.issue(&["localhost", "127.0.0.1"])?;
        OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&self.key)?
            .write_all(pair.key.as_bytes())?;
        fs::write(&self.certificate, pair.certificate)?;
        fs::write(&self.authority, authority.certificate())
    }
}
