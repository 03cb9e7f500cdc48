//! The protocol versions and capabilities that this process offers in handshakes.
//!
//! With an environment variable, a development build impersonates the next version: it offers one more
//! version and one more capability, neither of which changes behaviour. Tests can thus run a rolling upgrade of real
//! processes before a next version exists. Release builds, which abort at a panic, lack this switch, so that no
//! production node can offer what it does not support.
//!
//! Invariant: all handshakes of a process, and its entry in the membership map, offer the same.

use std::ops::RangeInclusive;

use annulus_net::handshake::{ENCRYPTS, EVICTS, VERSIONS};

/// This build's capability flags, beyond the protocol version. A cache adds [`EVICTS`].
pub(crate) const CAPABILITIES: u64 = ENCRYPTS;
/// The capability of the simulated next version: the top bit, which no real version will use.
#[cfg(panic = "unwind")]
const CAPABILITY_OF_NEXT: u64 = 1 << 63;
/// If this variable is `1`, a development build impersonates the next version.
#[cfg(panic = "unwind")]
const NEXT_VARIABLE: &str = "ANNULUS_NEXT_VERSION";

/// A node's offer in version negotiation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Offered {
    /// Versions of the protocol between nodes.
    pub versions: RangeInclusive<u16>,
    /// Capability flags.
    pub capabilities: u64,
}

impl Offered {
    /// The offer of this process.
    pub fn here() -> Self {
        #[cfg(panic = "unwind")]
        if std::env::var_os(NEXT_VARIABLE).is_some_and(|value| value == "1") {
            return Self::this_version().next();
        }
        Self::this_version()
    }

    /// The newest protocol version that this process speaks.
    pub(crate) fn newest_version() -> u32 {
        (*Self::here().versions.end()).into()
    }

    /// This offer for a node that may be a cache.
    pub(crate) fn for_cache(self, is_cache: bool) -> Self {
        Self { capabilities: self.capabilities | if is_cache { EVICTS } else { 0 }, ..self }
    }

    /// This offer for a node that may have `peer-encryption` off.
    pub(crate) fn with_encryption(self, encrypts: bool) -> Self {
        Self { capabilities: self.capabilities & !if encrypts { 0 } else { ENCRYPTS }, ..self }
    }

    fn this_version() -> Self {
        Self { versions: VERSIONS, capabilities: CAPABILITIES }
    }

    #[cfg(panic = "unwind")]
    fn next(self) -> Self {
        let newest = self.versions.end().checked_add(1).expect("versions are few");
        Self { versions: *self.versions.start()..=newest, capabilities: self.capabilities | CAPABILITY_OF_NEXT }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_version_offers_one_of_each_more() {
        let (now, next) = (Offered::this_version(), Offered::this_version().next());
        assert_eq!((now.versions.start(), *now.versions.end() + 1), (next.versions.start(), *next.versions.end()));
        assert_eq!((next.capabilities ^ now.capabilities).count_ones(), 1);
        assert_eq!(Offered::here(), now, "unless it is told otherwise");
    }
}
