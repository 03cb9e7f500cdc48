//! Certificates and keys from PEM text, as operators have them: a chain in any order, keys in PKCS#1, PKCS#8 or SEC1,
//! and other text or sections around them.
//!
//! Invariant: no error shows any part of a key.

use std::sync::Arc;
use std::time::Duration;

use rustls::RootCertStore;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::sign::CertifiedKey;
use webpki::{EndEntityCert, KeyUsage};
use yasna::tags::TAG_UTCTIME;
use yasna::{ASN1Result, BERReader, Tag};

use super::provider;

/// Why certificates or a key cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    /// The certificates' text has none.
    #[error("it has no section `BEGIN CERTIFICATE`")]
    NoCertificate,
    /// A section of the certificates' text is cut off, or is no Base64.
    #[error("a PEM section is cut off or damaged: copy the file again")]
    DamagedCertificates,
    /// The certificate with this number, from 1, cannot be parsed.
    #[error("certificate {0} is no X.509 certificate of version 3 ({1}): issue it again, with a subjectAltName")]
    Invalid(usize, String),
    /// The key's text has none.
    #[error("it has no complete section `BEGIN PRIVATE KEY`, `BEGIN RSA PRIVATE KEY` or `BEGIN EC PRIVATE KEY`")]
    NoKey,
    /// The key needs a passphrase.
    #[error("the key is encrypted: decrypt it with `openssl pkey -in FILE -out NEW`, and `chmod 600` the result")]
    EncryptedKey,
    /// The key's algorithm or size is not supported.
    #[error("the key is not RSA of 2048 to 8192 bits, ECDSA on P-256, P-384 or P-521, or Ed25519")]
    UnsupportedKey,
    /// No certificate is of this key.
    #[error("the key does not fit the certificate")]
    OtherKey,
}

impl CertificateError {
    /// Whether the fault is in the key's text.
    pub fn is_of_key(&self) -> bool {
        matches!(self, Self::NoKey | Self::EncryptedKey | Self::UnsupportedKey | Self::OtherKey)
    }
}

/// A certificate with its key and its issuers.
#[derive(Debug, Clone)]
pub struct CertificateChain {
    pub(super) key: Arc<CertifiedKey>,
    /// When the certificate becomes valid, in Unix seconds.
    pub not_before_s: i64,
    /// When the certificate expires, in Unix seconds.
    pub not_after_s: i64,
}

impl CertificateChain {
    /// Parses the certificates and the key. Both may be the same text.
    pub fn parse(certificates: &str, key: &str) -> Result<Self, CertificateError> {
        let certificates = parse_certificates(certificates)?;
        let key = provider().key_provider.load_private_key(parse_key(key)?);
        let key = key.map_err(|_| CertificateError::UnsupportedKey)?;
        let invalid = |at: usize, why: String| CertificateError::Invalid(at + 1, why);
        let parsed: Vec<_> = certificates.iter().map(EndEntityCert::try_from).collect();
        let public_key = key.public_key().ok_or(CertificateError::UnsupportedKey)?;
        let is_of_key = |at: &usize| parsed[*at].as_ref().is_ok_and(|one| one.subject_public_key_info() == public_key);
        // A renewed certificate may have been appended to its predecessor.
        let expiry = |at: &usize| validity(&certificates[*at]).ok().map(|(_, not_after_s)| not_after_s);
        let Some(leaf) = (0..parsed.len()).filter(is_of_key).max_by_key(expiry) else {
            let first_invalid = parsed.iter().enumerate().find_map(|(at, one)| Some((at, one.as_ref().err()?)));
            return Err(first_invalid.map_or(CertificateError::OtherKey, |(at, why)| invalid(at, why.to_string())));
        };
        let (mut order, mut others) = (vec![leaf], (0..parsed.len()).filter(|at| !is_of_key(at)).collect::<Vec<_>>());
        while let Ok(last) = &parsed[order[order.len() - 1]]
            && let Some(issuer) =
                others.iter().position(|at| parsed[*at].as_ref().is_ok_and(|one| one.subject() == last.issuer()))
        {
            order.push(others.remove(issuer));
        }
        let chain = order.into_iter().chain(others).map(|at| certificates[at].clone()).collect();
        let (not_before_s, not_after_s) =
            validity(&certificates[leaf]).map_err(|why| invalid(leaf, why.to_string()))?;
        Ok(Self { key: Arc::new(CertifiedKey::new(chain, Arc::clone(&key))), not_before_s, not_after_s })
    }

    /// Whether the certificate's extended key usage, if it has one, includes servers.
    pub fn is_for_servers(&self) -> bool {
        let certificate = EndEntityCert::try_from(&self.key.cert[0]).expect("it was parsed before");
        let time = UnixTime::since_unix_epoch(Duration::from_secs(self.not_after_s.unsigned_abs()));
        // The usage is checked before the search for an issuer.
        let path = certificate.verify_for_usage(&[], &[], &[], time, KeyUsage::server_auth(), None, None);
        !matches!(path, Err(webpki::Error::RequiredEkuNotFoundContext(_)))
    }

    /// Whether a client that connects to this host name or address accepts the certificate's names.
    pub fn names(&self, host: &str) -> bool {
        let certificate = EndEntityCert::try_from(&self.key.cert[0]).expect("it was parsed before");
        ServerName::try_from(host).is_ok_and(|name| certificate.verify_is_valid_for_subject_name(&name).is_ok())
    }
}

/// The certificate authorities that a side trusts.
#[derive(Debug, Clone)]
pub struct Authorities(pub(super) Arc<RootCertStore>);

impl Authorities {
    /// Parses their certificates.
    pub fn parse(certificates: &str) -> Result<Self, CertificateError> {
        let mut store = RootCertStore::empty();
        for (number, certificate) in (1..).zip(parse_certificates(certificates)?) {
            store.add(certificate).map_err(|why| CertificateError::Invalid(number, why.to_string()))?;
        }
        Ok(Self(Arc::new(store)))
    }

    /// Those of the operating system.
    pub fn of_system() -> Self {
        let mut store = RootCertStore::empty();
        store.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        Self(Arc::new(store))
    }
}

/// Removes the indentation of text that was pasted from YAML. Separates files that were joined without a line break, and
/// removes their byte-order marks.
fn trim_lines(text: &str) -> String {
    text.replace("-----BEGIN", "\n-----BEGIN")
        .lines()
        .flat_map(|line| [line.trim_matches(|one: char| one.is_whitespace() || one == '\u{feff}'), "\n"])
        .collect()
}

fn parse_certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, CertificateError> {
    let certificates: Result<Vec<_>, pem::Error> =
        CertificateDer::pem_slice_iter(trim_lines(text).as_bytes()).collect();
    match certificates {
        Ok(certificates) if certificates.is_empty() => Err(CertificateError::NoCertificate),
        Ok(certificates) => Ok(certificates),
        Err(_) if is_encrypted(text) => Err(CertificateError::EncryptedKey),
        Err(_) => Err(CertificateError::DamagedCertificates),
    }
}

/// Certificates of any version in their given order, and their key.
pub(super) fn parse_unchecked(certificates: &str, key: &str) -> Result<CertifiedKey, CertificateError> {
    let key = provider().key_provider.load_private_key(parse_key(key)?);
    Ok(CertifiedKey::new(parse_certificates(certificates)?, key.map_err(|_| CertificateError::UnsupportedKey)?))
}

fn parse_key(text: &str) -> Result<PrivateKeyDer<'static>, CertificateError> {
    let missing = if is_encrypted(text) { CertificateError::EncryptedKey } else { CertificateError::NoKey };
    PrivateKeyDer::from_pem_slice(trim_lines(text).as_bytes()).map_err(|_| missing)
}

fn is_encrypted(text: &str) -> bool {
    text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED")
}

/// `notBefore` and `notAfter` of a certificate in Unix seconds (RFC 5280, section 4.1).
pub(super) fn validity(certificate: &[u8]) -> ASN1Result<(i64, i64)> {
    fn time(reader: BERReader<'_, '_>) -> ASN1Result<i64> {
        Ok(match reader.lookahead_tag()? {
            TAG_UTCTIME => reader.read_utctime()?.datetime().unix_timestamp(),
            _ => reader.read_generalized_time()?.datetime().unix_timestamp(),
        })
    }
    yasna::parse_der(certificate, |certificate| {
        certificate.read_sequence(|certificate| {
            let validity = certificate.next().read_sequence(|fields| {
                fields.read_optional(|version| version.read_tagged(Tag::context(0), |version| version.read_der()))?;
                // The serial number, the signature's algorithm and the issuer.
                (0..3).try_for_each(|_| fields.next().read_der().map(drop))?;
                let validity = fields.next().read_sequence(|times| Ok((time(times.next())?, time(times.next())?)))?;
                while fields.read_optional(|field| field.read_der())?.is_some() {}
                Ok(validity)
            })?;
            while certificate.read_optional(|field| field.read_der())?.is_some() {}
            Ok(validity)
        })
    })
}
