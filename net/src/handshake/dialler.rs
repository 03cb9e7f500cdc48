//! The dialling side of the handshake.
//!
//! Invariant: the dialler sends its proof only after it has verified the acceptor's.

use super::acceptor::skew_ms;
use super::codec::{self, ChallengeView};
use super::error::{HandshakeError, RefusalCode};
use super::proof::{Keys, Purpose};
use super::{Established, Identity, Introduced, Wish};
use crate::peer_frame::Frame;
use crate::tls::LinkKeys;

/// The dialler's state after sending Hello.
#[derive(Debug)]
pub struct Dialler<'a> {
    identity: &'a Identity,
    keys: &'a Keys,
    intent: Wish,
    hello: Vec<u8>,
    nonce: [u8; 16],
    clock_ms: u64,
}

/// The dialler's state after sending its proof, waiting for Welcome.
#[derive(Debug)]
pub struct Proven<'a> {
    dialler: Dialler<'a>,
    challenge: Vec<u8>,
    acceptor_nonce: [u8; 16],
    proof: Vec<u8>,
    which: usize,
    established: Established,
}

/// The dialler's result of a successful handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialled {
    /// The link is established.
    Link(Established),
    /// The reply to an introduction.
    Introduced(Introduced),
}

impl<'a> Dialler<'a> {
    /// Starts a handshake and returns the Hello frame. `nonce` is random, `clock_ms` the Unix time.
    pub fn hello(
        identity: &'a Identity,
        keys: &'a Keys,
        intent: Wish,
        nonce: [u8; 16],
        clock_ms: u64,
    ) -> (Self, Vec<u8>) {
        let hello = codec::hello(identity, intent, nonce, clock_ms);
        let frame = codec::framed(&hello);
        (Self { identity, keys, intent, hello, nonce, clock_ms }, frame)
    }

    /// Verifies the Challenge and returns the Proof frame to send.
    ///
    /// Errors: the acceptor has refused, or is refused; [`super::refusal`] encodes the latter for sending.
    pub fn prove(self, challenge: &Frame<'_>, clock_ms: u64) -> Result<(Proven<'a>, Vec<u8>), HandshakeError> {
        let challenge = codec::payload(challenge)?;
        let (view, proved) = codec::read_challenge(challenge)?;
        self.check(&view)?;
        let wrong = || HandshakeError::ours(RefusalCode::WrongSecret, "");
        let which = self.keys.find(&view.proofs, Purpose::Accept, &[&self.hello, proved]).ok_or_else(wrong)?;
        let proof = codec::proof(self.keys.prove(which, Purpose::Dial, &[&self.hello, challenge]));
        let frame = codec::framed(&proof);
        // Assume that the peer read its clock halfway between our two readings.
        let between_ms = self.clock_ms + clock_ms.saturating_sub(self.clock_ms) / 2;
        let (from_core, to_core) = match self.intent {
            Wish::Link { from_core, to_core, .. } => (from_core, to_core),
            Wish::Introduction => (0, 0),
        };
        let established = Established {
            node: view.node(),
            generation: view.generation(),
            from_core,
            to_core,
            version: view.version(),
            capabilities: self.identity.capabilities & view.capabilities(),
            skew_ms: skew_ms(view.clock_ms(), between_ms),
        };
        let (challenge, acceptor_nonce) = (challenge.to_vec(), view.raw.nonce);
        Ok((Proven { dialler: self, challenge, acceptor_nonce, proof, which, established }, frame))
    }

    /// Checks that the two nodes are compatible. The caller verifies the proof of these fields right afterwards.
    fn check(&self, challenge: &ChallengeView) -> Result<(), HandshakeError> {
        let ours = HandshakeError::ours;
        let own = &self.identity.versions;
        if !own.contains(&challenge.version()) {
            let detail =
                format!("the acceptor's {}, the dialler's {} to {}", challenge.version(), own.start(), own.end());
            return Err(ours(RefusalCode::NoCommonVersion, &detail));
        }
        if challenge.node() == self.identity.node {
            return Err(ours(RefusalCode::SameNode, &format!("{:012x}", self.identity.node)));
        }
        if let Wish::Link { node, .. } = self.intent {
            if challenge.node() != node {
                let detail = format!("{:012x} instead of {node:012x}", challenge.node());
                return Err(ours(RefusalCode::OtherNode, &detail));
            }
            if challenge.raw.cluster_id != self.identity.cluster_id {
                return Err(ours(RefusalCode::OtherClusterId, ""));
            }
        }
        super::check_eviction(self.identity.capabilities, challenge.capabilities())
    }
}

impl Proven<'_> {
    /// The capabilities that both sides have.
    pub fn capabilities(&self) -> u64 {
        self.established.capabilities
    }

    /// The keys that encrypt the link.
    pub fn link_keys(&self) -> LinkKeys {
        self.dialler.keys.link_keys(self.which, &self.dialler.hello, &self.challenge)
    }

    /// Verifies the Welcome and completes the handshake.
    ///
    /// Errors: the acceptor has refused, or has violated the protocol.
    pub fn finish(self, welcome: &Frame<'_>) -> Result<Dialled, HandshakeError> {
        let welcome = codec::read_welcome(codec::payload(welcome)?)?;
        let Dialler { identity, keys, intent, hello, nonce, .. } = &self.dialler;
        let said: [&[u8]; 4] = [hello, &self.challenge, &self.proof, welcome.body];
        if !keys.check(self.which, &welcome.proof, Purpose::Welcome, &said) {
            return Err(HandshakeError::ours(RefusalCode::WrongSecret, "its last word is not proved"));
        }
        match (intent, welcome.introduction) {
            (Wish::Link { .. }, None) => Ok(Dialled::Link(self.established)),
            (Wish::Introduction, Some((cluster_id, hidden, known))) => {
                let is_other = identity.cluster_id != [0; 16] && identity.cluster_id != cluster_id;
                if cluster_id == [0; 16] || is_other {
                    return Err(HandshakeError::ours(RefusalCode::OtherClusterId, ""));
                }
                let hash_key = keys.mask(self.which, hidden, &[nonce, &self.acceptor_nonce]);
                let Established { node, skew_ms, .. } = self.established;
                Ok(Dialled::Introduced(Introduced { cluster_id, hash_key, node, skew_ms, known }))
            }
            _ => Err(HandshakeError::malformed("a welcome to something else")),
        }
    }
}
