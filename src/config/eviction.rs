//! The setting `maxmemory-policy`, which makes a node a cache.

use super::{Durability, Raw};

/// Redis' other policies, each with the reason why it is refused.
const REFUSED: [(&[&str], &str); 2] = [
    (
        &["volatile-lru", "volatile-lrm", "volatile-lfu", "volatile-random", "volatile-ttl"],
        "a key without an expiry cannot be exempt from eviction",
    ),
    (&["allkeys-lfu", "allkeys-random"], "replicas would evict different keys"),
];

/// The behaviour of a node at its memory limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MaxmemoryPolicy {
    /// It refuses new keys.
    NoEviction,
    /// It evicts the least recently written keys.
    AllkeysLrm,
    /// The same, under the name that most Redis configurations have.
    AllkeysLru,
}

impl MaxmemoryPolicy {
    /// As written in the configuration.
    pub fn name(self) -> &'static str {
        match self {
            Self::NoEviction => "noeviction",
            Self::AllkeysLrm => "allkeys-lrm",
            Self::AllkeysLru => "allkeys-lru",
        }
    }

    /// Whether the node is a cache.
    pub fn evicts(self) -> bool {
        self != Self::NoEviction
    }

    /// The policy that the node really follows, which CONFIG GET and INFO report.
    pub fn effective(self) -> Self {
        if self.evicts() { Self::AllkeysLrm } else { self }
    }

    pub(super) fn parse(raw: &Raw, durability: Durability) -> Result<Self, String> {
        let text = raw.text()?;
        let name = text.trim().to_lowercase();
        if let Some((_, why)) = REFUSED.iter().find(|(names, _)| names.contains(&name.as_str())) {
            return Err(format!("`{name}` is not supported: {why}. Use allkeys-lrm; see `annulus help cache`"));
        }
        let policy = super::parse::one_of(raw, &[Self::NoEviction, Self::AllkeysLrm, Self::AllkeysLru], Self::name)?;
        if policy.evicts() && durability != Durability::Memory {
            return Err(format!(
                "`{name}` needs durability = \"memory\": a node with `{}` durability never evicts; see `annulus help cache`",
                durability.name()
            ));
        }
        Ok(policy)
    }

    /// Logs a warning if the node does not do what the policy's name says.
    pub(super) fn warn_if_replaced(self) {
        if self != self.effective() {
            tracing::warn!(
                "maxmemory-policy allkeys-lru runs as allkeys-lrm: keys are evicted by their last write, and a read does \
                 not keep a key; see `annulus help cache`"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str, durability: Durability) -> Result<&'static str, String> {
        MaxmemoryPolicy::parse(&Raw::Text(text.to_owned()), durability).map(|policy| policy.effective().name())
    }

    #[test]
    fn each_name_of_redis_is_taken_or_refused_by_name() {
        assert_eq!(parse("allkeys-lrm", Durability::Memory), Ok("allkeys-lrm"));
        assert_eq!(parse("ALLKEYS-LRU", Durability::Memory), Ok("allkeys-lrm"));
        for name in REFUSED.iter().flat_map(|(names, _)| *names) {
            assert!(parse(name, Durability::Memory).unwrap_err().starts_with(&format!("`{name}` is not supported: ")));
        }
        assert!(parse("lru", Durability::Memory).unwrap_err().contains("one of noeviction, allkeys-lrm, allkeys-lru"));
    }

    #[test]
    fn a_node_with_a_disk_does_not_evict() {
        for durability in [Durability::Sync, Durability::Interval] {
            assert_eq!(parse("noeviction", durability), Ok("noeviction"));
            assert!(parse("allkeys-lru", durability).unwrap_err().contains("needs durability = \"memory\""));
        }
    }
}
