//! The options of a run.

use annulus_cluster::base::mutation::Mutation;

use crate::faults::{Kind, Kinds};
use crate::shape::Work;

/// The store that the nodes use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreKind {
    /// Maps: fast, and the reference.
    Plain,
    /// The production engine, on a disk in memory.
    Engine,
}

impl StoreKind {
    /// Its name.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            StoreKind::Plain => "plain",
            StoreKind::Engine => "engine",
        }
    }
}

/// If the seed chooses the store, one run in this many uses the engine.
const ENGINE_ONE_IN: u64 = 2;

/// The options of a run. Together with the seed they determine it.
#[derive(Debug, Clone)]
pub struct Options {
    /// Kinds of faults that it may have.
    pub kinds: Kinds,
    /// Whole nodes run, and not the protocol alone. Their seed chooses the workload, and the store is the engine.
    pub whole_nodes: bool,
    /// Whole nodes keep the default settings: no keyspaces, no eviction, and one replication factor.
    pub keeps_defaults: bool,
    /// The clients' workload.
    pub work: Work,
    /// Values expire, and stores purge versions.
    pub expires: bool,
    /// Clients write with CASPaxos.
    pub claims: bool,
    /// Whether the readable trace is kept.
    pub keeps_story: bool,
    /// A deliberate bug.
    pub mutation: Option<Mutation>,
    /// The nodes' store; `None` lets the seed choose.
    pub store: Option<StoreKind>,
}

impl Options {
    /// Whole nodes under all of their faults, membership changes included.
    #[must_use]
    pub fn whole_nodes() -> Self {
        Self { kinds: crate::nodes::KINDS, whole_nodes: true, ..Self::default() }
    }

    /// The fault kinds of a run, excluding bit rot unless its disks support that.
    #[must_use]
    pub fn kinds_on(&self, rots: bool) -> Kinds {
        if rots { self.kinds } else { self.kinds.without(Kind::Rot) }
    }

    /// The store for a seed. Deliberate bugs are in the protocol or the plain store, so they default to that store.
    #[must_use]
    pub fn store_of(&self, seed: u64) -> StoreKind {
        let is_real = self.mutation.is_none() && seed.is_multiple_of(ENGINE_ONE_IN);
        let chosen = if is_real { StoreKind::Engine } else { StoreKind::Plain };
        self.store.unwrap_or(chosen)
    }
}

/// If values expire, clients also send FLUSHALL in engine runs whose seed is a multiple of this.
const FLUSHES_ONE_IN: u64 = 4;

impl Options {
    /// Whether the clients of a seed send FLUSHALL occasionally.
    #[must_use]
    pub fn flushes(&self, seed: u64) -> bool {
        let is_wanted = seed.is_multiple_of(FLUSHES_ONE_IN) || self.mutation.is_some_and(Mutation::is_of_flushes);
        self.expires && is_wanted && self.store_of(seed) == StoreKind::Engine
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            kinds: Kinds::STILL,
            whole_nodes: false,
            keeps_defaults: false,
            work: Work::Mixed,
            expires: false,
            claims: false,
            keeps_story: false,
            mutation: None,
            store: None,
        }
    }
}
