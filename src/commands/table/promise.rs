//! The consistency guarantees of data commands in a cluster with default settings. Commands share a few kinds.

/// A kind of guarantee.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Promise {
    /// Reads a key.
    Read,
    /// Writes without looking at the key.
    Overwrite,
    /// Deletes whatever is there.
    Delete,
    /// Runs in a CASPaxos round on its key.
    Exact,
    /// Runs in a CASPaxos round while a majority is reachable.
    Expiry,
    /// Writes with a context.
    Versioned,
    /// Creates several keys.
    NewKeys,
    /// Runs commands on several keys.
    Transaction,
    /// Walks over keys.
    Listing,
    /// Deletes all keys.
    Flush,
    /// Publishes.
    Message,
    /// Runs in a CASPaxos round, or is deferred and merged later.
    Merge,
}

/// A guarantee as the manual words it.
#[derive(Clone, Copy, Debug)]
pub struct Terms {
    /// The name of the kind in the manual.
    pub name: &'static str,
    /// While other clients write the same key.
    pub concurrent: &'static str,
    /// During a network partition.
    pub split: &'static str,
    /// When the client sends the command again, after `INDOUBT` or a lost connection.
    pub retry: &'static str,
}

impl Promise {
    /// The guarantee's text.
    pub const fn terms(self) -> Terms {
        match self {
            Self::Read => Terms {
                name: "read",
                concurrent: "Shows the newest value that R nodes have; each key is read separately",
                split: "Served where R nodes answer, and can be stale if one is a fallback; else NOQUORUM. Commands that combine keys \
                    need R replicas",
                retry: "Safe",
            },
            Self::Overwrite => Terms {
                name: "overwrite",
                concurrent: "Replaces every value acknowledged before it (DYN.PUT: those that its coordinator has); of \
                    concurrent writes GET shows the newest; atomic for each key",
                split: "Served where W nodes answer, so in a large cluster on both sides",
                retry: "Can replace what another client wrote in between",
            },
            Self::Delete => Terms {
                name: "delete",
                concurrent: "As exact while a majority of replicas answers: no EXPIRE or INCR brings the value back. DYN.DEL deletes \
                    what R nodes have",
                split: "Served where W nodes and R replicas answer, but not exact without a majority: a write of the other side stays",
                retry: "Can delete what another client wrote in between; the count may differ",
            },
            Self::Exact => Terms {
                name: "exact",
                concurrent: "Linearizable among the exact commands on a key: one SET NX succeeds, no INCR is lost. A plain \
                    SET does not wait for them",
                split: "Served only where a majority of the key's replicas answers, else NOQUORUM",
                retry: "Not safe: INCR can count twice, SET NX can find its own lock. Read first",
            },
            Self::Merge => Terms {
                name: "merge",
                concurrent: "As exact while a majority of replicas answers",
                split: "NOQUORUM without a majority, but served in a keyspace with `conflicts merge`: both sides' changes stay",
                retry: "HINCRBY can count twice; the others can undo what another client wrote in between",
            },
            Self::Expiry => Terms {
                name: "expiry",
                concurrent: "As exact while a majority of replicas answers; a new expiry never hides a newer value",
                split: "Served where W nodes and R replicas answer, but not exact without a majority",
                retry: "A relative time starts again; KEEPTTL writes its value again",
            },
            Self::Versioned => Terms {
                name: "versioned",
                concurrent: "Replaces only what its context has seen; other writes stay as siblings",
                split: "Served where W nodes answer; the values of both sides become siblings",
                retry: "Loses nothing; the value can appear twice",
            },
            Self::NewKeys => Terms {
                name: "new keys",
                concurrent: "Of clients with a common key at most one gets 1. In per-key mode others can see some keys before the rest",
                split: "Needs a majority for every key",
                retry: "The answer is 0 if the first attempt has set a key",
            },
            Self::Transaction => Terms {
                name: "transaction",
                concurrent: "Strictly serializable. In [per-key mode](transactions.md) only the commands of one key run as one",
                split: "Needs a majority for every key. In per-key mode some keys can fail while others are written",
                retry: "Not safe: the commands can run twice",
            },
            Self::Listing => Terms {
                name: "listing",
                concurrent: "KEYS, SCAN and DYN.RANGE merge all reachable replicas. The others ask one, so a new write can be missing",
                split: "NOQUORUM while the core that is asked for some partition does not answer",
                retry: "Safe",
            },
            Self::Flush => Terms {
                name: "flush",
                concurrent: "Deletes what was acknowledged before; keeps what begins after the OK",
                split: "Refused unless every member answers; a FLUSHDB that goes key by key can end half done",
                retry: "Also deletes what was written in between",
            },
            Self::Message => Terms {
                name: "message",
                concurrent: "Messages of one connection arrive in order, at most once",
                split: "Subscribers on the other side miss the message",
                retry: "Subscribers can get the message twice",
            },
        }
    }
}
