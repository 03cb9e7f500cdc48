//! Proofs of the shared secret (BLAKE3 MACs), masking of the hash key in transit, and the seeds of TLS keys.
//!
//! Invariant: proofs are compared in constant time, and no two purposes hash the same bytes.

use std::fmt;

use blake3::{Hash, Hasher};

use crate::tls::LinkKeys;

/// Bytes of a proof.
pub(super) const PROOF_BYTES: usize = blake3::OUT_LEN;
/// Maximum number of secrets in use at once: the current one, and the previous or next one.
pub(super) const SECRETS_MAX: usize = 2;

/// The MAC keys, one per secret. A proof under any of them is accepted, so that the secret can be rotated while the
/// cluster runs.
#[derive(Clone)]
pub struct Keys(Vec<[u8; 32]>);

impl fmt::Debug for Keys {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} keys", self.0.len())
    }
}

impl Keys {
    /// Asserts that there are one or two keys.
    pub fn new(keys: &[[u8; 32]]) -> Self {
        assert!((1..=SECRETS_MAX).contains(&keys.len()), "a cluster has a secret, or two while one is replaced");
        Self(keys.to_vec())
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// The acceptor's proofs, one under each key.
    pub(super) fn prove_all(&self, purpose: Purpose, said: &[&[u8]]) -> Vec<[u8; PROOF_BYTES]> {
        self.0.iter().map(|key| *keyed(key, purpose, said).as_bytes()).collect()
    }

    /// The proof under one key.
    pub(super) fn prove(&self, which: usize, purpose: Purpose, said: &[&[u8]]) -> [u8; PROOF_BYTES] {
        *keyed(&self.0[which], purpose, said).as_bytes()
    }

    /// Returns the index of the first key under which one of `proofs` is valid.
    pub(super) fn find(&self, proofs: &[[u8; PROOF_BYTES]], purpose: Purpose, said: &[&[u8]]) -> Option<usize> {
        // `Hash` compares in constant time.
        let is_under = |key: &[u8; 32]| {
            let right = keyed(key, purpose, said);
            proofs.iter().any(|proof| right == Hash::from_bytes(*proof))
        };
        self.0.iter().position(is_under)
    }

    /// Whether `proof` is valid under key `which`.
    pub(super) fn check(&self, which: usize, proof: &[u8; PROOF_BYTES], purpose: Purpose, said: &[&[u8]]) -> bool {
        keyed(&self.0[which], purpose, said) == Hash::from_bytes(*proof)
    }

    /// The seeds of a link's TLS keys. They depend on the secret that both sides have proved, and on both nonces.
    pub(super) fn link_keys(&self, which: usize, hello: &[u8], challenge: &[u8]) -> LinkKeys {
        let seed = |purpose| self.prove(which, purpose, &[hello, challenge]);
        LinkKeys { dialler: seed(Purpose::DiallerKey), acceptor: seed(Purpose::AcceptorKey) }
    }

    /// Masks or unmasks 16 bytes by XOR with a keyed hash.
    pub(super) fn mask(&self, which: usize, bytes: [u8; 16], said: &[&[u8]]) -> [u8; 16] {
        let stream = keyed(&self.0[which], Purpose::Mask, said);
        std::array::from_fn(|at| bytes[at] ^ stream.as_bytes()[at])
    }
}

/// The domain separation label of a hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The acceptor's proof in Challenge.
    Accept,
    /// The dialler's proof.
    Dial,
    /// The acceptor's proof in Welcome.
    Welcome,
    /// The keystream that masks the hash key.
    Mask,
    /// The seed of the dialler's TLS key. It is never sent.
    DiallerKey,
    /// The seed of the acceptor's TLS key. It is never sent.
    AcceptorKey,
}

/// Each part is length-prefixed, so that different lists of parts never give the same input.
fn keyed(key: &[u8; 32], purpose: Purpose, said: &[&[u8]]) -> Hash {
    let name: &[u8] = match purpose {
        Purpose::Accept => b"accept",
        Purpose::Dial => b"dial",
        Purpose::Welcome => b"welcome",
        Purpose::Mask => b"hash key",
        Purpose::DiallerKey => b"tls key of the dialler",
        Purpose::AcceptorKey => b"tls key of the acceptor",
    };
    let mut hasher = Hasher::new_keyed(key);
    for part in std::iter::once(&name).chain(said) {
        hasher.update(&(part.len() as u64).to_le_bytes());
        hasher.update(part);
    }
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_purposes_and_no_two_lists_hash_alike() {
        let keys = Keys::new(&[[1; 32], [2; 32]]);
        let lists: [&[&[u8]]; 5] = [&[], &[b""], &[b"ab"], &[b"a", b"b"], &[b"", b"ab"]];
        let purposes = [
            Purpose::Accept,
            Purpose::Dial,
            Purpose::Welcome,
            Purpose::Mask,
            Purpose::DiallerKey,
            Purpose::AcceptorKey,
        ];
        let every = |which| purposes.iter().flat_map(move |purpose| lists.map(|said| (which, *purpose, said)));
        let mut hashes: Vec<_> =
            (0..2).flat_map(every).map(|(which, purpose, said)| keys.prove(which, purpose, said)).collect();
        hashes.sort_unstable();
        hashes.dedup();
        assert_eq!(hashes.len(), 2 * purposes.len() * lists.len());
    }

    #[test]
    fn what_is_hidden_is_shown_by_the_same_key_and_words_alone() {
        let keys = Keys::new(&[[1; 32], [2; 32]]);
        let hidden = keys.mask(0, [7; 16], &[b"words"]);
        assert_ne!(hidden, [7; 16]);
        assert_eq!(keys.mask(0, hidden, &[b"words"]), [7; 16]);
        assert_ne!(keys.mask(1, hidden, &[b"words"]), [7; 16]);
        assert_ne!(keys.mask(0, hidden, &[b"others"]), [7; 16]);
    }
}
