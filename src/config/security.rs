//! The settings for encryption and access: TLS for clients, encrypted links, and where snapshots may go.
//!
//! Invariant: a setting that asks for protection either takes effect or is refused.

use std::path::PathBuf;

use super::parse;
use super::source::{ConfigError, Raw, Sources};

/// Whether clients present certificates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClientCertificates {
    No,
    Optional,
    Yes,
}

/// Whether links between nodes are encrypted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PeerEncryption {
    /// Whenever both nodes offer it.
    Auto,
    /// Nodes that do not offer it are refused.
    Required,
    Off,
}

/// TLS for clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TlsConfig {
    pub(crate) cert_file: PathBuf,
    pub(crate) key_file: PathBuf,
    /// Set if clients present certificates.
    pub(crate) ca_cert_file: Option<PathBuf>,
    pub(crate) allows_plain: bool,
    pub(crate) client_certificates: ClientCertificates,
    /// A certificate's first DNS name logs that user in.
    pub(crate) certificate_logs_in: bool,
}

/// The settings of this module.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SecurityConfig {
    /// `None` if TLS is off.
    pub(crate) tls: Option<TlsConfig>,
    pub(crate) peer_encryption: PeerEncryption,
    pub(crate) snapshot_root: Option<PathBuf>,
    /// From loopback, `default` follows `requirepass` and may do everything, whatever the users say.
    pub(crate) rescue: bool,
}

impl ClientCertificates {
    fn name(self) -> &'static str {
        match self {
            Self::No => "no",
            Self::Optional => "optional",
            Self::Yes => "yes",
        }
    }

    fn parse(raw: &Raw) -> Result<Self, String> {
        match raw {
            Raw::Boolean(is_required) => Ok(if *is_required { Self::Yes } else { Self::No }),
            _ => parse::one_of(raw, &[Self::No, Self::Optional, Self::Yes], Self::name),
        }
    }
}

impl PeerEncryption {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Required => "required",
            Self::Off => "off",
        }
    }
}

impl TlsConfig {
    fn build(sources: &Sources) -> Result<Option<Self>, ConfigError> {
        let mode = sources.get("tls", |raw| parse::one_of(raw, &["off", "allowed", "required"], |name| name))?;
        let files = (sources.get("tls-cert-file", parse::path)?, sources.get("tls-key-file", parse::path)?);
        let ca_cert_file = sources.get("tls-ca-cert-file", parse::path)?;
        let asked = sources.get("tls-auth-clients", ClientCertificates::parse)?;
        let client_certificates = asked.unwrap_or(ClientCertificates::No);
        let certificate_logs_in = sources.get("tls-auth-clients-user", parse::boolean)?.unwrap_or(false);
        let (verifies_clients, allows_plain) = (client_certificates != ClientCertificates::No, mode == Some("allowed"));
        let (key, text) = match files {
            _ if certificate_logs_in && !verifies_clients => {
                ("tls-auth-clients-user", "it needs client certificates: set `tls-auth-clients` to optional or yes")
            }
            _ if verifies_clients && ca_cert_file.is_none() => {
                ("tls-auth-clients", "name the issuers of client certificates with `tls-ca-cert-file`")
            }
            _ if ca_cert_file.is_some() && asked.is_none() => {
                ("tls-ca-cert-file", "it is for client certificates: set `tls-auth-clients` to yes, optional or no")
            }
            _ if client_certificates == ClientCertificates::Yes && mode.is_some_and(|mode| mode != "required") => {
                ("tls-auth-clients", "plain clients have no certificate: set it to optional, or `tls` to required")
            }
            _ if mode == Some("off") => return Ok(None),
            (Some(cert_file), Some(key_file)) => {
                let ca_cert_file = ca_cert_file.filter(|_| verifies_clients);
                return Ok(Some(Self {
                    cert_file,
                    key_file,
                    ca_cert_file,
                    allows_plain,
                    client_certificates,
                    certificate_logs_in,
                }));
            }
            (Some(_), None) => ("tls-cert-file", "name its key with `tls-key-file`, which may be the same file"),
            (None, Some(_)) => ("tls-key-file", "name its certificate with `tls-cert-file`"),
            (None, None) if mode.is_none() && !verifies_clients => return Ok(None),
            (None, None) => (
                if mode.is_some() { "tls" } else { "tls-auth-clients" },
                "TLS needs `tls-cert-file` and `tls-key-file`",
            ),
        };
        Err(sources.error(key, text))
    }
}

impl SecurityConfig {
    pub(super) fn build(sources: &Sources) -> Result<Self, ConfigError> {
        let modes = [PeerEncryption::Auto, PeerEncryption::Required, PeerEncryption::Off];
        let peer_encryption = sources.get("peer-encryption", |raw| parse::one_of(raw, &modes, PeerEncryption::name))?;
        Ok(Self {
            tls: TlsConfig::build(sources)?,
            peer_encryption: peer_encryption.unwrap_or(PeerEncryption::Auto),
            snapshot_root: sources.get("snapshot-root", parse::path)?,
            rescue: sources.get("rescue", parse::boolean)?.unwrap_or(false),
        })
    }

    /// A key's value as it would be written in the file; `None` for a file that is not set.
    pub(crate) fn value(&self, key: &str) -> Option<String> {
        let tls = self.tls.as_ref();
        let path = |path: Option<&PathBuf>| path.map(|path| path.display().to_string());
        let word = match key {
            "tls-cert-file" => return path(tls.map(|tls| &tls.cert_file)),
            "tls-key-file" => return path(tls.map(|tls| &tls.key_file)),
            "tls-ca-cert-file" => return path(tls?.ca_cert_file.as_ref()),
            "snapshot-root" => return path(self.snapshot_root.as_ref()),
            "tls-auth-clients-user" => return Some(tls.is_some_and(|tls| tls.certificate_logs_in).to_string()),
            "rescue" => return Some(self.rescue.to_string()),
            "tls" => tls.map_or("off", |tls| if tls.allows_plain { "allowed" } else { "required" }),
            "tls-auth-clients" => tls.map_or(ClientCertificates::No, |tls| tls.client_certificates).name(),
            "peer-encryption" => self.peer_encryption.name(),
            other => unreachable!("every key of the table has a value: {other}"),
        };
        Some(word.to_owned())
    }
}
