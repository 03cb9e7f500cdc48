//! TLS 1.3 between nodes, with raw public keys (RFC 7250) instead of certificates. rustls has no external pre-shared
//! keys, so both sides derive both Ed25519 key pairs from the peer handshake, and accept exactly the other's.
//!
//! The pairs only authenticate. The traffic keys come from TLS' own ephemeral key exchange, so a secret that leaks later
//! does not reveal recorded traffic.
//!
//! Invariant: a handshake succeeds only between the two roles of one peer handshake under one secret.

use std::io::{self, Read, Write};
use std::net::Ipv4Addr;
use std::sync::Arc;

use aws_lc_rs::signature::Ed25519KeyPair;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::verify_tls13_signature_with_raw_key;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, ClientConnection, DigitallySignedStruct, DistinguishedName, Error,
    PeerIncompatible, ServerConfig, ServerConnection, SignatureScheme,
};

use super::{Session, provider};

/// The seeds of one link's two key pairs. It has no debug form.
pub struct LinkKeys {
    pub(crate) dialler: [u8; 32],
    pub(crate) acceptor: [u8; 32],
}

impl LinkKeys {
    /// Runs the dialler's side on a blocking stream. Returns the session, and plaintext that has arrived already.
    pub fn dial(&self, stream: &mut (impl Read + Write)) -> io::Result<(Session, Vec<u8>)> {
        let mut config = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .expect("the provider has suites for it")
            .dangerous()
            .with_custom_certificate_verifier(ExpectedKey::of(&self.acceptor))
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(key_pair(&self.dialler))));
        config.resumption = Resumption::disabled();
        let connection = ClientConnection::new(Arc::new(config), Ipv4Addr::UNSPECIFIED.into());
        shake_hands(Session::new(connection.map_err(io::Error::other)?), stream)
    }

    /// Like [`LinkKeys::dial`], for the acceptor.
    pub fn accept(&self, stream: &mut (impl Read + Write)) -> io::Result<(Session, Vec<u8>)> {
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .expect("the provider has suites for it")
            .with_client_cert_verifier(ExpectedKey::of(&self.dialler))
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(key_pair(&self.acceptor))));
        (config.session_storage, config.send_tls13_tickets) = (Arc::new(NoServerSessionStorage {}), 0);
        shake_hands(Session::new(ServerConnection::new(Arc::new(config)).map_err(io::Error::other)?), stream)
    }
}

fn shake_hands(mut session: Session, stream: &mut (impl Read + Write)) -> io::Result<(Session, Vec<u8>)> {
    session.shake_hands(stream).map(|early_input| (session, early_input))
}

fn key_pair(seed: &[u8; 32]) -> Arc<CertifiedKey> {
    let pair = Ed25519KeyPair::from_seed_unchecked(seed).and_then(|pair| Ok(pair.to_pkcs8v1()?));
    let document = PrivatePkcs8KeyDer::from(pair.expect("any 32 bytes are a seed").as_ref().to_vec());
    let key = provider().key_provider.load_private_key(document.into()).expect("the provider has Ed25519");
    let public_key = key.public_key().expect("an Ed25519 key has one").to_vec();
    Arc::new(CertifiedKey::new(vec![public_key.into()], key))
}

/// The only public key that the other side may present.
#[derive(Debug)]
struct ExpectedKey(CertificateDer<'static>);

impl ExpectedKey {
    fn of(seed: &[u8; 32]) -> Arc<Self> {
        Arc::new(Self(key_pair(seed).cert[0].clone()))
    }

    fn check(&self, presented: &CertificateDer<'_>) -> Result<(), Error> {
        if **presented == *self.0 { Ok(()) } else { Err(CertificateError::UnknownIssuer.into()) }
    }
}

/// The methods that both kinds of verifier have.
macro_rules! verify_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(PeerIncompatible::Tls12NotOffered.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            _: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let algorithms = provider().signature_verification_algorithms;
            verify_tls13_signature_with_raw_key(message, &self.0.as_ref().into(), signature, &algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for ExpectedKey {
    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(presented).map(|()| ServerCertVerified::assertion())
    }

    verify_signatures!();
}

impl ClientCertVerifier for ExpectedKey {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        presented: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(presented).map(|()| ClientCertVerified::assertion())
    }

    verify_signatures!();
}
