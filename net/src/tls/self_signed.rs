//! A certificate authority of our own: a throwaway one for local clusters and tests, or the stored one of a cluster.

use std::io;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

const DAY: Duration = Duration::from_secs(24 * 3600);
/// The longest validity that all platforms accept.
const VALID_DAYS: u32 = 825;
/// Every client has to be given a new authority, so that of a cluster lasts for twenty years.
const CLUSTER_AUTHORITY_DAYS: u32 = 20 * 365;
const CLUSTER_AUTHORITY: &str = "Annulus cluster CA";

/// A certificate and its key, as PEM. It has no debug form.
pub struct PemPair {
    /// The certificate.
    pub certificate: String,
    /// The key, in PKCS#8.
    pub key: String,
}

/// An authority that has signed its own certificate.
pub struct SelfSignedAuthority {
    issuer: Issuer<'static, KeyPair>,
    certificate: String,
}

impl SelfSignedAuthority {
    /// Makes a throwaway authority. Errors: the system has no random bytes.
    pub fn generate() -> io::Result<Self> {
        Self::named("Annulus development CA", VALID_DAYS)
    }

    /// Makes the authority of a cluster, whose [`certificate`](Self::certificate) and [`key`](Self::key) are to be stored.
    pub fn generate_for_cluster() -> io::Result<Self> {
        Self::named(CLUSTER_AUTHORITY, CLUSTER_AUTHORITY_DAYS)
    }

    fn named(subject: &str, days: u32) -> io::Result<Self> {
        let parameters = authority_parameters(subject, days)?;
        let key = KeyPair::generate().map_err(io::Error::other)?;
        let certificate = parameters.self_signed(&key).map_err(io::Error::other)?.pem();
        Ok(Self { issuer: Issuer::new(parameters, key), certificate })
    }

    /// Reads the stored authority of a cluster. Errors: the pair is of another authority, or is no pair.
    pub fn of_cluster(stored: PemPair) -> io::Result<Self> {
        let key = KeyPair::from_pem(&stored.key).map_err(io::Error::other)?;
        let encoded = CertificateDer::from_pem_slice(stored.certificate.as_bytes()).map_err(io::Error::other)?;
        let has = |part: &[u8]| encoded.windows(part.len()).any(|window| window == part);
        if !has(CLUSTER_AUTHORITY.as_bytes()) || !has(key.public_key_raw()) {
            return Err(io::Error::other(
                "they are not the certificate and the key of an authority that Annulus has made",
            ));
        }
        let issuer = Issuer::new(authority_parameters(CLUSTER_AUTHORITY, CLUSTER_AUTHORITY_DAYS)?, key);
        Ok(Self { issuer, certificate: stored.certificate })
    }

    /// Its own certificate, as PEM.
    pub fn certificate(&self) -> String {
        self.certificate.clone()
    }

    /// Its key, as PEM.
    pub fn key(&self) -> String {
        self.issuer.key().serialize_pem()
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
        let certificate = parameters.signed_by(&key, &self.issuer).map_err(io::Error::other)?;
        Ok(PemPair { certificate: certificate.pem(), key: key.serialize_pem() })
    }
}

fn authority_parameters(subject: &str, days: u32) -> io::Result<CertificateParams> {
    let mut parameters = parameters(subject, &[], SystemTime::now() + days * DAY)?;
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    Ok(parameters)
}

fn parameters(subject: &str, names: &[&str], expiry: SystemTime) -> io::Result<CertificateParams> {
    let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    let mut parameters = CertificateParams::new(names).map_err(io::Error::other)?;
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, subject);
    (parameters.not_before, parameters.not_after) = ((SystemTime::now().min(expiry) - DAY).into(), expiry.into());
    Ok(parameters)
}
