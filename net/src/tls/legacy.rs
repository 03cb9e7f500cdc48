//! Verifies a server as Redis' own replicas and `redis-cli` do: by its issuer, and not by its name. Many installations have
//! certificates of X.509 version 1, without a subjectAltName, or marked as an authority, which `webpki` refuses.
//!
//! Invariant: a trusted key has signed the certificate or its chain, and the server has proved the certificate's key.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::verify_tls13_signature_with_raw_key;
use rustls::pki_types::{
    CertificateDer, ServerName, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, TrustAnchor, UnixTime,
};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};
use webpki::RawPublicKeyEntity;

use super::certificates::validity;
use super::{Authorities, provider};

#[derive(Debug)]
pub(super) struct IssuerVerifier(pub(super) Authorities);

fn key_of_anchor(anchor: &TrustAnchor<'_>) -> SubjectPublicKeyInfoDer<'static> {
    yasna::construct_der(|key| key.write_sequence(|fields| fields.next().write_der(&anchor.subject_public_key_info)))
        .into()
}

/// Only the parser for trust anchors reads version 1.
fn key_of(certificate: &CertificateDer<'_>) -> Result<SubjectPublicKeyInfoDer<'static>, CertificateError> {
    webpki::anchor_from_trusted_cert(certificate).map(|it| key_of_anchor(&it)).or(Err(CertificateError::BadEncoding))
}

fn has_signed(
    key: &SubjectPublicKeyInfoDer<'_>,
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    RawPublicKeyEntity::try_from(key)
        .is_ok_and(|key| algorithms.iter().any(|it| key.verify_signature(*it, message, signature).is_ok()))
}

/// Whether `webpki` objects to a certificate's version, or to its mark as an authority.
fn is_of_form(error: &Error) -> bool {
    let Error::InvalidCertificate(CertificateError::Other(cause)) = error else { return false };
    matches!(cause.0.downcast_ref(), Some(webpki::Error::UnsupportedCertVersion | webpki::Error::CaUsedAsEndEntity))
}

impl IssuerVerifier {
    /// Checks a certificate of any version that an authority has signed directly.
    fn verify_direct(&self, certificate: &CertificateDer<'_>, now: UnixTime) -> Result<(), CertificateError> {
        let parts = yasna::parse_der(certificate, |certificate| {
            certificate.read_sequence(|fields| {
                let (signed, _algorithm) = (fields.next().read_der()?, fields.next().read_der()?);
                Ok((signed, fields.next().read_bitvec_bytes()?.0))
            })
        });
        let ((signed, signature), (not_before_s, not_after_s)) =
            parts.ok().zip(validity(certificate).ok()).ok_or(CertificateError::BadEncoding)?;
        let algorithms = provider().signature_verification_algorithms.all;
        let is_issuer = |anchor| has_signed(&key_of_anchor(anchor), algorithms, &signed, &signature);
        match now.as_secs().cast_signed() {
            now_s if now_s < not_before_s => Err(CertificateError::NotValidYet),
            now_s if now_s > not_after_s => Err(CertificateError::Expired),
            _ if self.0.0.roots.iter().any(is_issuer) => Ok(()),
            _ => Err(CertificateError::UnknownIssuer),
        }
    }
}

impl ServerCertVerifier for IssuerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let algorithms = provider().signature_verification_algorithms.all;
        ParsedCertificate::try_from(certificate)
            .and_then(|parsed| {
                verify_server_cert_signed_by_trust_anchor(&parsed, &self.0.0, intermediates, now, algorithms)
            })
            .or_else(|error| if is_of_form(&error) { Ok(self.verify_direct(certificate, now)?) } else { Err(error) })?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let (key, mut schemes) = (key_of(certificate)?, provider().signature_verification_algorithms.mapping.iter());
        match schemes
            .any(|(scheme, all)| *scheme == signed.scheme && has_signed(&key, all, message, signed.signature()))
        {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = provider().signature_verification_algorithms;
        verify_tls13_signature_with_raw_key(message, &key_of(certificate)?, signed, &algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}
