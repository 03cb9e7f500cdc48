//! The client's side, for the command line and the load generator: a blocking stream with or without TLS.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ClientConnection};

use super::certificates::parse_unchecked;
use super::legacy::IssuerVerifier;
use super::{Authorities, CertificateChain, CertificateError, PemPair, Session, provider};

/// Makes TLS connections to servers that the authorities have certified.
#[derive(Debug, Clone)]
pub struct Connector(Arc<ClientConfig>);

impl Connector {
    /// `own` is the certificate for servers that ask for one.
    pub fn new(trusted: &Authorities, own: Option<&CertificateChain>) -> Self {
        let builder = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .expect("the provider has suites for both")
            .with_root_certificates(Arc::clone(&trusted.0));
        Self(Arc::new(match own {
            Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&own.key)))),
            None => builder.with_no_client_auth(),
        }))
    }

    /// Accepts every certificate that the authorities have signed, whatever its version and its names.
    pub fn legacy(trusted: &Authorities, own: Option<&PemPair>) -> Result<Self, CertificateError> {
        let builder = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .expect("the provider has suites for both")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(IssuerVerifier(trusted.clone())));
        Ok(Self(Arc::new(match own.map(|own| parse_unchecked(&own.certificate, &own.key)).transpose()? {
            Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
            None => builder.with_no_client_auth(),
        })))
    }

    /// Runs the handshake, within the socket's timeouts. The server's certificate must name `host`.
    pub fn connect(&self, mut socket: TcpStream, host: &str) -> io::Result<Stream> {
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(io::Error::other)?;
        let mut session = Session::new(ClientConnection::new(Arc::clone(&self.0), name).map_err(io::Error::other)?);
        let input = session.shake_hands(&mut socket).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => {
                io::Error::other("it closed the connection during the TLS handshake: does it have a certificate?")
            }
            // `openssl req -x509` marks a self-signed certificate so.
            _ if error.to_string().contains("CaUsedAsEndEntity") => io::Error::other(
                "its certificate is marked as an authority: issue it with `-addext basicConstraints=critical,CA:FALSE`",
            ),
            kind => io::Error::new(kind, format!("TLS handshake: {error}")),
        })?;
        Ok(Stream { socket, session: Some(session), input: input.into() })
    }
}

/// A blocking connection.
#[derive(Debug)]
pub struct Stream {
    socket: TcpStream,
    session: Option<Session>,
    /// Plaintext that was not read yet.
    input: VecDeque<u8>,
}

impl Stream {
    /// A connection without TLS.
    pub fn plain(socket: TcpStream) -> Self {
        Self { socket, session: None, input: VecDeque::new() }
    }

    /// The socket, for its timeouts.
    pub fn socket(&self) -> &TcpStream {
        &self.socket
    }

    /// The parts for a [`super::Transport`]. All input must have been read (asserted).
    pub fn into_parts(self) -> (TcpStream, Option<Session>) {
        assert!(self.input.is_empty(), "unread input would be lost");
        (self.socket, self.session)
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(session) = &mut self.session else { return self.socket.read(buffer) };
        let mut records = [0; 16 << 10];
        while self.input.is_empty() {
            let (bytes, mut plain) = (self.socket.read(&mut records)?, Vec::new());
            let has_ended = bytes == 0 || session.open(&records[..bytes], &mut plain)?;
            self.input = plain.into();
            if has_ended {
                break;
            }
        }
        self.input.read(buffer)
    }
}

impl Write for Stream {
    fn write(&mut self, plain: &[u8]) -> io::Result<usize> {
        let Some(session) = &mut self.session else { return self.socket.write(plain) };
        let mut records = Vec::new();
        session.seal(plain, &mut records)?;
        self.socket.write_all(&records).map(|()| plain.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
