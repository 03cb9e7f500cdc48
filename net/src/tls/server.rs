//! The server's side of a client's first bytes, without I/O: TLS or plain, and then the TLS handshake.
//!
//! Both kinds of client use the same ports. A TLS connection begins with byte 22, as no command does.
//!
//! Invariant: if TLS is required, no plain byte reaches the caller.

use std::io;
use std::sync::Arc;

use rustls::crypto::aws_lc_rs::Ticketer;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::SingleCertAndKey;
use rustls::{ServerConfig, ServerConnection};

use super::{Authorities, CertificateChain, HandshakeFailure, Session, provider};

/// The content type of a handshake record.
const HANDSHAKE_RECORD: u8 = 22;
const NEEDS_TLS: &[u8] = b"-ERR this port needs TLS\r\n";

/// Whether clients present certificates, and who issues them.
#[derive(Debug, Clone)]
pub enum ClientAuthentication {
    /// The server asks for none.
    None,
    /// A client may have none, but not an invalid one.
    Optional(Authorities),
    /// Every client has one.
    Required(Authorities),
}

/// How a server treats new clients.
#[derive(Debug, Clone)]
pub struct ServerSettings {
    config: Arc<ServerConfig>,
    allows_plain: bool,
}

impl ServerSettings {
    /// Settings for TLS 1.2 and 1.3. Their session tickets are valid only for them. Early data is off, because it can be
    /// replayed.
    ///
    /// Errors: the system has no random bytes.
    pub fn new(chain: &CertificateChain, clients: &ClientAuthentication, allows_plain: bool) -> io::Result<Self> {
        let verifier =
            |trusted: &Authorities| WebPkiClientVerifier::builder_with_provider(Arc::clone(&trusted.0), provider());
        let verifier = match clients {
            ClientAuthentication::None => Ok(WebPkiClientVerifier::no_client_auth()),
            ClientAuthentication::Optional(trusted) => verifier(trusted).allow_unauthenticated().build(),
            ClientAuthentication::Required(trusted) => verifier(trusted).build(),
        };
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .expect("the provider has suites for both")
            .with_client_cert_verifier(verifier.map_err(io::Error::other)?)
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&chain.key))));
        // A resumed session is not verified again, so tickets would let an expired client certificate in.
        if matches!(clients, ClientAuthentication::None) {
            config.ticketer = Ticketer::new().map_err(io::Error::other)?;
        }
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 1;
        Ok(Self { config: Arc::new(config), allows_plain })
    }

    /// The same certificate and client authentication, for a server that drives rustls itself.
    pub fn rustls_config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.config)
    }
}

/// A new client, until it is known to be plain or has completed its TLS handshake.
#[derive(Debug)]
pub struct Negotiation {
    settings: ServerSettings,
    session: Option<Session>,
    input: Vec<u8>,
    /// Bytes for the client. The caller removes those that it has sent.
    pub output: Vec<u8>,
}

impl Negotiation {
    /// A client that has sent nothing.
    pub fn new(settings: ServerSettings) -> Self {
        Self { settings, session: None, input: Vec::new(), output: Vec::new() }
    }

    /// Handles received bytes. After an error, the output tells the client why.
    pub fn receive(&mut self, bytes: &[u8]) -> Result<(), HandshakeFailure> {
        assert!(!self.is_complete(), "later bytes belong to the core");
        let session = match (&mut self.session, bytes.first()) {
            (Some(session), _) => session,
            (None, Some(&HANDSHAKE_RECORD)) => {
                let connection = ServerConnection::new(Arc::clone(&self.settings.config));
                self.session.insert(Session::new(connection.expect("the settings have no fragment size")))
            }
            (None, Some(_)) if !self.settings.allows_plain => {
                self.output.extend_from_slice(NEEDS_TLS);
                return Err(HandshakeFailure::Plain);
            }
            (None, _) => {
                self.input.extend_from_slice(bytes);
                return Ok(());
            }
        };
        let opened = session.open(bytes, &mut self.input);
        session.flush(&mut self.output);
        opened.map(drop).map_err(HandshakeFailure::Tls)
    }

    /// Whether no further input is needed.
    pub fn is_complete(&self) -> bool {
        self.session.as_ref().map_or(!self.input.is_empty(), |session| !session.is_handshaking())
    }

    /// Whether the client has sent nothing, and may go on without TLS. Connection pools open such clients in advance.
    pub(super) fn may_be_plain(&self) -> bool {
        self.settings.allows_plain && self.session.is_none()
    }

    /// The TLS session, if the client has one, and its first plain bytes.
    pub fn finish(self) -> (Option<Session>, Vec<u8>) {
        assert!(self.is_complete() || self.may_be_plain(), "a handshake that has begun must end");
        (self.session, self.input)
    }
}
