//! TLS by rustls, as one transport layer between the ring and its user, who sees plain bytes only.
//!
//! ```text
//! accepted socket ─▶ HandshakePool ─┐
//! peer handshake ─▶ LinkKeys ───────┼─▶ Negotiated ─▶ Transport: decrypts what the ring receives, encrypts what it sends
//! a tool's socket ─▶ Connector ─────┘
//! ```
//!
//! Invariant: a handshake never runs on a core's thread. A core gets a socket when its handshake has ended.

mod certificates;
mod client;
mod legacy;
mod link;
mod pool;
mod self_signed;
mod server;
mod session;
#[cfg(test)]
mod tests;
mod transport;

use std::os::fd::OwnedFd;
use std::sync::{Arc, LazyLock};

use rustix::net::SendFlags;
use rustls::CipherSuite;
use rustls::crypto::{CryptoProvider, aws_lc_rs};

pub use certificates::{Authorities, CertificateChain, CertificateError};
pub use client::{Connector, Stream};
pub use link::LinkKeys;
pub use pool::{HandshakeFailure, HandshakePool};
pub use self_signed::{PemPair, SelfSignedAuthority};
pub use server::{ClientAuthentication, Negotiation, ServerSettings};
pub use session::Session;
pub use transport::{Input, InputEnd, Transport};

/// A connection whose handshake has ended.
#[derive(Debug)]
pub struct Negotiated {
    /// The socket.
    pub socket: OwnedFd,
    /// `None` for a connection without TLS.
    pub session: Option<Session>,
    /// Plain bytes that arrived with the handshake. They precede all that the socket still holds.
    pub early_input: Vec<u8>,
}

impl Negotiated {
    /// A connection without TLS, from which nothing was read.
    pub fn plain(socket: OwnedFd) -> Self {
        Self { socket, session: None, early_input: Vec::new() }
    }

    /// Closes the connection after a last reply; best effort, without blocking.
    pub fn refuse(mut self, reply: &[u8]) {
        let mut records = Vec::new();
        if let Some(session) = &mut self.session {
            let _ = session.seal(reply, &mut records);
            session.close(&mut records);
        }
        let bytes = if self.session.is_some() { &records } else { reply };
        let _ = rustix::net::send(&self.socket, bytes, SendFlags::DONTWAIT | SendFlags::NOSIGNAL);
    }
}

/// The algorithms. AES-128-GCM comes first, because it is the fastest.
fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
        let mut provider = aws_lc_rs::default_provider();
        provider.cipher_suites.sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
        Arc::new(provider)
    });
    Arc::clone(&PROVIDER)
}
