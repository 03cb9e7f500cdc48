//! A throwaway certificate authority, for local clusters and tests.

use std::io;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, KeyUsagePurpose,
};

const DAY: Duration = Duration::from_secs(24 * 3600);
/// The longest validity that all platforms accept.
const VALID_DAYS: u32 = 825;

/// A certificate and its key, as PEM. It has no debug form.
pub struct PemPair {
    /// The certificate.
    pub certificate: String,
    /// The key, in PKCS#8.
    pub key: String,
}

/// An authority whose key is never stored.
pub struct SelfSignedAuthority(CertifiedIssuer<'static, KeyPair>);

impl SelfSignedAuthority {
    /// Errors: the system has no random bytes.
    pub fn generate() -> io::Result<Self> {
        let mut parameters = parameters("Annulus development CA", &[], SystemTime::now() + VALID_DAYS * DAY)?;
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let key = KeyPair::generate().map_err(io::Error::other)?;
        CertifiedIssuer::self_signed(parameters, key).map(Self).map_err(io::Error::other)
    }

    /// Its own certificate, as PEM.
    pub fn certificate(&self) -> String {
        self.0.pem()
    }

    /// Issues a certificate for a server or client with these host names or addresses.
    pub fn issue(&self, names: &[&str]) -> io::Result<PemPair> {
        self.issue_until(names, SystemTime::now() + VALID_DAYS * DAY)
    }

    /// Like `issue`, with a time of expiry.
    pub fn issue_until(&self, names: &[&str], expiry: SystemTime) -> io::Result<PemPair> {
        let mut parameters = parameters(names.first().unwrap_or(&""), names, expiry)?;
        parameters.use_authority_key_identifier_extension = true;
        parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate().map_err(io::Error::other)?;
        let certificate = parameters.signed_by(&key, &self.0).map_err(io::Error::other)?;
        Ok(PemPair { certificate: certificate.pem(), key: key.serialize_pem() })
    }
}

fn parameters(subject: &str, names: &[&str], expiry: SystemTime) -> io::Result<CertificateParams> {
    let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    let mut parameters = CertificateParams::new(names).map_err(io::Error::other)?;
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, subject);
    (parameters.not_before, parameters.not_after) = ((SystemTime::now().min(expiry) - DAY).into(), expiry.into());
    Ok(parameters)
}
