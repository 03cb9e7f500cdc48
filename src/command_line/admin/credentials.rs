//! How `annulus admin` identifies itself and the node: the user, and TLS.

use std::path::PathBuf;

use annulus_net::tls::{Authorities, CertificateChain, Connector, PemPair};

use crate::config::Password;
use crate::node::files::certificates::read_pem;

/// The default is the user `default` on a plain connection.
#[derive(Debug, Clone, Default, PartialEq, Eq, clap::Args)]
pub struct Credentials {
    /// The user whose password is given [default: default]
    #[arg(long, value_name = "NAME")]
    pub(super) user: Option<String>,
    /// Connect with TLS, and trust the system's certificate authorities
    #[arg(long)]
    pub(super) tls: bool,
    /// Connect with TLS, and trust the authorities in this PEM file instead
    #[arg(long, value_name = "FILE")]
    pub(super) cacert: Option<PathBuf>,
    /// Connect with TLS, and present this client certificate
    #[arg(long, value_name = "FILE", requires = "key")]
    pub(super) cert: Option<PathBuf>,
    /// The key of the client certificate
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub(super) key: Option<PathBuf>,
    /// From a URL, or from a node's configuration.
    #[arg(skip)]
    pub(super) password: Option<Password>,
}

impl Credentials {
    /// TLS under this authority, with a client certificate.
    pub(crate) fn of_files(cacert: PathBuf, cert: PathBuf, key: PathBuf) -> Self {
        Self { cacert: Some(cacert), cert: Some(cert), key: Some(key), ..Self::default() }
    }

    /// TLS under this authority or the system's, with or without a client certificate.
    pub(crate) fn of_tls(cacert: Option<PathBuf>, cert: Option<PathBuf>, key: Option<PathBuf>) -> Self {
        Self { tls: true, cacert, cert, key, ..Self::default() }
    }

    pub(crate) fn user(&self) -> Option<&str> {
        self.user.as_deref()
    }

    fn authorities(&self) -> Result<Authorities, String> {
        Ok(match &self.cacert {
            Some(path) => Authorities::parse(&read_pem("--cacert", path)?)
                .map_err(|error| format!("--cacert: {}: {error}", path.display()))?,
            None => Authorities::of_system(),
        })
    }

    /// Like [`Credentials::connector`], for [`Connector::legacy`].
    pub(crate) fn legacy_connector(&self) -> Result<Connector, String> {
        let own = match self.cert.as_ref().zip(self.key.as_ref()) {
            Some((cert, key)) => Some(PemPair { certificate: read_pem("--cert", cert)?, key: read_pem("--key", key)? }),
            None => None,
        };
        Connector::legacy(&self.authorities()?, own.as_ref())
            .map_err(|error| format!("{}: {error}", if error.is_of_key() { "--key" } else { "--cert" }))
    }

    /// Reads the files; `None` for a plain connection. The error names the flag and the file.
    pub(crate) fn connector(&self) -> Result<Option<Connector>, String> {
        if !self.tls && self.cacert.is_none() && self.cert.is_none() {
            return Ok(None);
        }
        let own = self.cert.as_ref().zip(self.key.as_ref()).map(|(cert, key)| {
            CertificateChain::parse(&read_pem("--cert", cert)?, &read_pem("--key", key)?).map_err(|error| {
                let (flag, path) = if error.is_of_key() { ("--key", key) } else { ("--cert", cert) };
                format!("{flag}: {}: {error}", path.display())
            })
        });
        Ok(Some(Connector::new(&self.authorities()?, own.transpose()?.as_ref())))
    }
}
