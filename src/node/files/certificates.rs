//! The files of TLS for clients: read at the start, and again whenever they change.
//!
//! Invariant: the node always has a certificate that fits its key. Files that cannot be used change nothing.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, SystemTime};

use annulus_net::tls::{
    Authorities, CertificateChain, ClientAuthentication, HandshakeFailure, HandshakePool, Negotiated, ServerSettings,
};

use crate::config::security::{ClientCertificates, TlsConfig};
use crate::config::text_file;

const FILE_BYTES_MAX: u64 = 4 << 20;
/// The interval at which the files are compared with the last ones.
const WATCH_EVERY: Duration = Duration::from_secs(1);
const HANDSHAKE_THREADS_MAX: usize = 8;

/// Reads a PEM file. The error names the setting or flag, and the file.
pub(crate) fn read_pem(setting: &str, path: &Path) -> Result<String, String> {
    let failed = |why: &dyn std::fmt::Display| format!("{setting}: {}: {why}", path.display());
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|it| failed(&it))?;
    match bytes[..] {
        _ if bytes.len() as u64 > FILE_BYTES_MAX => Err(failed(&"it has more than 4 MiB")),
        // An ASN.1 sequence of more than 127 bytes, or a shorter one that begins with a key's version.
        [0x30, 0x81..=0x83, ..] | [0x30, _, 0x02, 0x01, ..] => {
            Err(failed(&"it is DER or PKCS#12: convert it to PEM with openssl"))
        }
        // The text around the sections may be in any encoding.
        _ => Ok(text_file::decode(&bytes).unwrap_or_else(|_| String::from_utf8_lossy(&bytes).into_owned())),
    }
}

/// The texts of the files.
#[derive(PartialEq, Eq)]
pub(crate) struct PemFiles {
    certificates: String,
    key: String,
    authorities: Option<String>,
}

impl PemFiles {
    pub(crate) fn read(config: &TlsConfig) -> Result<Self, String> {
        Ok(Self {
            certificates: read_pem("tls-cert-file", &config.cert_file)?,
            key: read_pem("tls-key-file", &config.key_file)?,
            authorities: config.ca_cert_file.as_ref().map(|path| read_pem("tls-ca-cert-file", path)).transpose()?,
        })
    }

    pub(crate) fn parse(&self, config: &TlsConfig) -> Result<(CertificateChain, ServerSettings), String> {
        let chain =
            CertificateChain::parse(&self.certificates, &self.key).map_err(|error| match error.is_of_key() {
                true => format!("tls-key-file: {}: {error}", config.key_file.display()),
                false => format!("tls-cert-file: {}: {error}", config.cert_file.display()),
            })?;
        let files = self.authorities.as_ref().zip(config.ca_cert_file.as_ref());
        let parse = |(text, path): (&String, &std::path::PathBuf)| {
            Authorities::parse(text).map_err(|error| format!("tls-ca-cert-file: {}: {error}", path.display()))
        };
        let clients = match (files.map(parse).transpose()?, config.client_certificates) {
            (Some(trusted), ClientCertificates::Optional) => ClientAuthentication::Optional(trusted),
            (Some(trusted), ClientCertificates::Yes) => ClientAuthentication::Required(trusted),
            (_, ClientCertificates::No) => ClientAuthentication::None,
            (None, _) => unreachable!("the configuration has authorities for client certificates"),
        };
        let settings =
            ServerSettings::new(&chain, &clients, config.allows_plain).map_err(|error| format!("tls: {error}"))?;
        Ok((chain, settings))
    }
}

/// The wall clock in Unix seconds.
pub(crate) fn unix_s() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_secs().cast_signed())
}

struct InForce {
    settings: ServerSettings,
    chain: CertificateChain,
}

/// Why a new certificate must not replace the one in force. Clients are sent to `host`.
fn objection(new: &CertificateChain, old: &CertificateChain, host: Option<&str>, now_s: i64) -> Option<String> {
    if new.not_after_s < now_s {
        return Some("the certificate has expired".to_owned());
    }
    if new.not_before_s > now_s {
        let from = SystemTime::UNIX_EPOCH + Duration::from_secs(new.not_before_s.unsigned_abs());
        let from = humantime::format_rfc3339_seconds(from);
        return Some(format!("the certificate is not valid yet, and will be taken at {from}"));
    }
    if !new.is_for_servers() {
        return Some("the certificate's extendedKeyUsage lacks serverAuth".to_owned());
    }
    let lost = host.filter(|host| old.not_after_s >= now_s && old.names(host) && !new.names(host))?;
    Some(format!("the certificate does not name {lost}, as the old one does; a restart takes it anyway"))
}

/// A node's TLS for clients: the certificate in force, and the threads for handshakes.
pub(crate) struct ClientTls {
    config: TlsConfig,
    host: Option<String>,
    /// The files in force. The lock lets one reload run at a time, and no core takes it.
    files: Mutex<PemFiles>,
    in_force: Mutex<InForce>,
    pool: HandshakePool,
}

impl std::fmt::Debug for ClientTls {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("ClientTls").field("config", &self.config).finish_non_exhaustive()
    }
}

impl ClientTls {
    /// Reads the files, and starts the threads. They end soon after the result is dropped.
    pub(crate) fn start(config: &TlsConfig, host: Option<String>, cores: u16) -> Result<Arc<Self>, String> {
        let files = PemFiles::read(config)?;
        let (chain, settings) = files.parse(config)?;
        let no_thread = |error: io::Error| format!("a thread cannot be started: {error}");
        let pool =
            HandshakePool::start(usize::from(cores).div_ceil(4).min(HANDSHAKE_THREADS_MAX)).map_err(no_thread)?;
        let in_force = Mutex::new(InForce { settings, chain });
        let tls = Arc::new(Self { config: config.clone(), host, files: Mutex::new(files), in_force, pool });
        let watched = Arc::downgrade(&tls);
        let watch = move || {
            let mut errors = [None, None];
            while let Some(result) = watched.upgrade().map(|tls| tls.reload()) {
                // The files are replaced one after the other, so only an error that lasts is logged, and only once.
                let error = result.err();
                if let Some(why) = error.as_ref().filter(|_| error == errors[1] && error != errors[0]) {
                    tracing::error!("the old TLS certificate stays in use: {why}");
                }
                errors = [errors[1].take(), error];
                std::thread::sleep(WATCH_EVERY);
            }
        };
        std::thread::Builder::new().name("certificates".to_owned()).spawn(watch).map_err(no_thread)?;
        Ok(tls)
    }

    fn in_force(&self) -> MutexGuard<'_, InForce> {
        self.in_force.lock().expect("a panic ends the process")
    }

    /// Reads the files again. New connections use them if they have changed. Blocks on the disk.
    pub(crate) fn reload(&self) -> Result<(), String> {
        let mut files = self.files.lock().expect("a panic ends the process");
        let (mut new, mut result) = (PemFiles::read(&self.config)?, Ok(()));
        if new.certificates != files.certificates {
            let (chain, _) = new.parse(&self.config)?;
            if let Some(why) = objection(&chain, &self.in_force().chain, self.host.as_deref(), unix_s()) {
                result = Err(format!("tls-cert-file: {}: {why}", self.config.cert_file.display()));
                // The clients' authorities may change all the same.
                new = PemFiles { certificates: files.certificates.clone(), key: files.key.clone(), ..new };
            }
        }
        if new != *files {
            let (chain, settings) = new.parse(&self.config)?;
            (*files, *self.in_force()) = (new, InForce { settings, chain });
            tracing::info!(days_left = self.days_left(unix_s()), "the TLS certificate was reloaded");
        }
        result
    }

    /// Fails if clients refuse the certificate in force.
    pub(crate) fn require_valid(&self) -> Result<(), String> {
        let chain = &self.in_force().chain;
        objection(chain, chain, None, unix_s()).map_or(Ok(()), Err)
    }

    /// The time until the certificate in force expires; negative after that.
    pub(crate) fn seconds_left(&self, unix_s: i64) -> i64 {
        self.in_force().chain.not_after_s - unix_s
    }

    /// The whole days until the certificate in force expires.
    pub(crate) fn days_left(&self, unix_s: i64) -> u64 {
        u64::try_from(self.seconds_left(unix_s) / (24 * 3600)).unwrap_or(0)
    }

    /// Begins a new client's handshake: see [`HandshakePool::begin`].
    pub(crate) fn negotiate(
        &self,
        socket: OwnedFd,
        report: impl FnOnce(Result<Negotiated, HandshakeFailure>) + Send + 'static,
    ) {
        self.pool.begin(socket, self.settings(), report);
    }

    /// The settings for a new connection.
    pub(crate) fn settings(&self) -> ServerSettings {
        self.in_force().settings.clone()
    }
}

#[cfg(test)]
mod tests {
    use annulus_net::tls::SelfSignedAuthority;

    use super::*;

    #[test]
    fn a_certificate_that_clients_would_refuse_replaces_no_good_one() {
        let authority = SelfSignedAuthority::generate().unwrap();
        let [old, new] = ["db1", "db2"].map(|name| {
            let pair = authority.issue(&[name]).unwrap();
            CertificateChain::parse(&pair.certificate, &pair.key).unwrap()
        });
        let why = |host, now_s| objection(&new, &old, Some(host), now_s).unwrap_or_default();
        assert!(why("db2", new.not_before_s - 1).contains("not valid yet"));
        assert!(why("db2", new.not_after_s + 1).contains("has expired"));
        assert!(why("db1", new.not_before_s).contains("does not name db1"));
        assert_eq!([why("db2", new.not_before_s), why("neither", new.not_before_s)], ["", ""]);
    }
}
