//! The accepting side of the handshake (unrelated to the Paxos acceptor).
//!
//! Invariant: the acceptor reveals nothing about the cluster but its id until it has verified the dialler's proof.

use super::codec::{self, HelloView};
use super::error::{HandshakeError, RefusalCode};
use super::proof::{Keys, Purpose};
use super::{Established, Identity, KnownNode, common_version};
use crate::peer_frame::Frame;
use crate::tls::LinkKeys;

/// Whether a node accepts links.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Gate {
    /// The node accepts links.
    Open,
    /// The node is loading its data from disk.
    Loading,
    /// The node is shutting down.
    Draining,
}

/// The acceptor's state after it has answered a Hello with a Challenge.
#[derive(Debug)]
pub struct Acceptor<'a> {
    identity: &'a Identity,
    keys: &'a Keys,
    hello: Vec<u8>,
    challenge: Vec<u8>,
    nonces: [[u8; 16]; 2],
    established: Established,
    /// The dialler's advertised address, if it asks for an introduction.
    newcomer: Option<(String, u16)>,
}

/// The outcome once the dialler has authenticated.
#[derive(Debug)]
pub enum Accepted<'a> {
    /// The link is established as soon as `welcome` is sent.
    Link {
        /// The Welcome frame.
        welcome: Vec<u8>,
        /// The negotiated parameters.
        established: Established,
    },
    /// The dialler asks for the cluster's id and hash key.
    Introduction(Introduction<'a>),
}

/// The pending introduction of an authenticated newcomer.
#[derive(Debug)]
pub struct Introduction<'a> {
    acceptor: Acceptor<'a>,
    which: usize,
    proof: Vec<u8>,
}

impl<'a> Acceptor<'a> {
    /// Checks a Hello and returns the Challenge frame to send. `nonce` is random, `clock_ms` the Unix time.
    ///
    /// Errors: the reason for refusing the dialler; [`refusal`] encodes it for sending.
    pub fn challenge(
        identity: &'a Identity,
        keys: &'a Keys,
        (cores, gate): (u16, Gate),
        hello: &Frame<'_>,
        nonce: [u8; 16],
        clock_ms: u64,
    ) -> Result<(Self, Vec<u8>), HandshakeError> {
        let payload = codec::payload(hello)?;
        let view = codec::read_hello(payload, *identity.versions.end())?;
        let version = check(identity, cores, gate, &view)?;
        let said = payload.to_vec();
        let mut challenge = codec::challenge(identity, version, keys.len(), nonce, clock_ms);
        for proof in keys.prove_all(Purpose::Accept, &[&said, &challenge]) {
            challenge.extend_from_slice(&proof);
        }
        let (from_core, to_core) = view.cores();
        let established = Established {
            node: view.node(),
            generation: view.generation(),
            from_core,
            to_core,
            version,
            capabilities: identity.capabilities & u64::from_le_bytes(view.raw.capabilities),
            skew_ms: skew_ms(view.clock_ms(), clock_ms),
        };
        let host = String::from_utf8_lossy(view.host).into_owned();
        let newcomer = view.is_introduction.then(|| (host, view.port()));
        let nonces = [view.raw.nonce, nonce];
        let frame = codec::framed(&challenge);
        Ok((Self { identity, keys, hello: said, challenge, nonces, established, newcomer }, frame))
    }

    /// Verifies the dialler's proof.
    ///
    /// Errors: either side has refused the other.
    pub fn check(self, proof: &Frame<'_>) -> Result<Accepted<'a>, HandshakeError> {
        self.check_with_keys(proof).map(|(accepted, _)| accepted)
    }

    /// The capabilities that both sides have. The dialler has not proved them yet.
    pub fn capabilities(&self) -> u64 {
        self.established.capabilities
    }

    /// Like [`Acceptor::check`], and also returns the keys that encrypt the link.
    pub fn check_with_keys(self, proof: &Frame<'_>) -> Result<(Accepted<'a>, LinkKeys), HandshakeError> {
        let payload = codec::payload(proof)?;
        let proof = codec::read_proof(payload)?;
        let said: [&[u8]; 2] = [&self.hello, &self.challenge];
        let wrong = || HandshakeError::ours(RefusalCode::WrongSecret, "");
        let which = self.keys.find(&[proof], Purpose::Dial, &said).ok_or_else(wrong)?;
        let link_keys = self.keys.link_keys(which, &self.hello, &self.challenge);
        if self.newcomer.is_some() {
            let introduction = Introduction { acceptor: self, which, proof: payload.to_vec() };
            return Ok((Accepted::Introduction(introduction), link_keys));
        }
        let welcome = self.welcome(codec::welcome(None), which, payload);
        Ok((Accepted::Link { welcome, established: self.established }, link_keys))
    }

    /// Appends the final proof to `body` and frames it.
    fn welcome(&self, mut body: Vec<u8>, which: usize, proof: &[u8]) -> Vec<u8> {
        let last = self.keys.prove(which, Purpose::Welcome, &[&self.hello, &self.challenge, proof, &body]);
        body.extend_from_slice(&last);
        codec::framed(&body)
    }
}

impl Introduction<'_> {
    /// The newcomer's provisional node id.
    pub fn node(&self) -> u64 {
        self.acceptor.established.node
    }

    /// The newcomer's advertised peer address. The host is empty if the newcomer does not know it.
    pub fn place(&self) -> (&str, u16) {
        self.acceptor.newcomer.as_ref().map_or(("", 0), |(host, port)| (host, *port))
    }

    /// Builds the Welcome frame: the cluster id, the masked hash key, and the previous member at that address.
    pub fn welcome(&self, hash_key: [u8; 16], known: Option<KnownNode>) -> Vec<u8> {
        let Acceptor { identity, keys, nonces, .. } = &self.acceptor;
        let hidden = keys.mask(self.which, hash_key, &[&nonces[0], &nonces[1]]);
        let body = codec::welcome(Some((identity.cluster_id, hidden, known)));
        self.acceptor.welcome(body, self.which, &self.proof)
    }
}

/// Builds the Refused frame for `error`; `None` if the refusal came from the peer.
pub fn refusal(error: &HandshakeError) -> Option<Vec<u8>> {
    (!error.is_by_peer).then(|| codec::framed(&codec::refused(error)))
}

/// Checks that the two nodes are compatible, and returns the protocol version to use.
fn check(identity: &Identity, cores: u16, gate: Gate, hello: &HelloView<'_>) -> Result<u16, HandshakeError> {
    let ours = HandshakeError::ours;
    let (versions, own) = (hello.versions(), &identity.versions);
    let version = common_version(&versions, own).ok_or_else(|| {
        let detail = format!(
            "the dialler's {} to {}, the acceptor's {} to {}",
            versions.start(),
            versions.end(),
            own.start(),
            own.end()
        );
        ours(RefusalCode::NoCommonVersion, &detail)
    })?;
    if hello.raw.cluster_name != identity.cluster_name {
        return Err(ours(RefusalCode::OtherClusterName, ""));
    }
    if hello.node() == identity.node {
        return Err(ours(RefusalCode::SameNode, &format!("{:012x}", identity.node)));
    }
    if hello.partitions() != identity.partitions {
        let detail = format!("the dialler's {}, the acceptor's {}", hello.partitions(), identity.partitions);
        return Err(ours(RefusalCode::OtherPartitions, &detail));
    }
    if hello.copies() != identity.copies {
        let detail = format!("the dialler's {}, the acceptor's {}", hello.copies(), identity.copies);
        return Err(ours(RefusalCode::OtherCopies, &detail));
    }
    super::check_eviction(u64::from_le_bytes(hello.raw.capabilities), identity.capabilities)?;
    if hello.is_introduction {
        if identity.cluster_id == [0; 16] {
            return Err(ours(RefusalCode::NoCluster, ""));
        }
    } else if hello.raw.cluster_id != identity.cluster_id {
        return Err(ours(RefusalCode::OtherClusterId, ""));
    }
    let (_, to_core) = hello.cores();
    if to_core >= cores {
        return Err(ours(RefusalCode::NoSuchCore, &format!("core {to_core} of {cores}")));
    }
    match gate {
        Gate::Open => Ok(version),
        Gate::Loading => Err(ours(RefusalCode::Loading, "")),
        Gate::Draining => Err(ours(RefusalCode::Draining, "")),
    }
}

/// How far the other clock is ahead of this one.
pub(super) fn skew_ms(theirs_ms: u64, own_ms: u64) -> i64 {
    let far = i64::try_from(theirs_ms.abs_diff(own_ms)).unwrap_or(i64::MAX);
    if theirs_ms >= own_ms { far } else { -far }
}
