//! The protocol versions of a run's nodes, and the plan of their rolling upgrade.
//!
//! A node on an older version runs today's code, announces that version, and takes no peer for newer than itself. So it uses
//! the features of its release only, and `wire` checks that it is sent no others.
//!
//! Until the operator finalizes the upgrade, any node may go back to the last release. So `wire` holds upgraded nodes to that
//! release's messages and records too.
//!
//! Invariant: a node's version changes only when its process starts, and only to the newest.

#[cfg(test)]
mod tests;
pub(crate) mod wire;

use annulus_net::handshake::VERSIONS;

use crate::Options;
use crate::clock::Instant;
use crate::seeds::{Consumer, Random};
use crate::shape::Work;

/// The version that this build announces.
pub(crate) const NEWEST: u32 = *VERSIONS.end() as u32;
/// The versions of the releases d686142, baa22ba, 37082b4a and a29c209f. Each also speaks all earlier ones, so any can share a
/// cluster. [`NEWEST`] belongs here once it is released and a later one exists.
const RELEASED: [u32; 4] = [1, 6, 9, LAST_RELEASED];
const LAST_RELEASED: u32 = 10;
const _: () = assert!(NEWEST == LAST_RELEASED + 1, "add the version of the last release to RELEASED");
/// If the seed chooses, one run in this many has mixed versions.
const MIXED_ONE_IN: u64 = 8;

/// The protocol versions with which the nodes of a run start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum VersionChoice {
    /// Most seeds have the newest version, and some have mixed ones.
    BySeed,
    /// All nodes speak the newest version.
    Newest,
    /// Nodes start on released versions, and are upgraded one by one.
    Mixed,
}

impl VersionChoice {
    /// Whether some seeds have mixed versions. Deliberate bugs and the set test have them only on request.
    pub(crate) fn may_mix(self, options: &Options) -> bool {
        match self {
            Self::BySeed => options.mutation.is_none() && options.work == Work::Mixed,
            Self::Newest => false,
            Self::Mixed => true,
        }
    }

    /// Whether this seed has mixed versions.
    pub(crate) fn is_mixed(self, seed: u64, options: &Options) -> bool {
        self == Self::Mixed || self.may_mix(options) && Random::new(seed, Consumer::Members, 2).one_in(MIXED_ONE_IN)
    }
}

/// The version of each node, and the order in which an operator upgrades them.
#[derive(Debug)]
pub(crate) struct RollingUpgrade {
    pub random: Random,
    /// The version of each node's latest process.
    running: Vec<u32>,
    /// The version of each node's next process.
    installed: Vec<u32>,
    order: Vec<usize>,
    is_mixed: bool,
    is_finalized: bool,
}

impl RollingUpgrade {
    /// All nodes have the newest version.
    pub(crate) fn none(seed: u64, nodes: usize) -> Self {
        Self {
            random: Random::new(seed, Consumer::Members, 3),
            running: vec![NEWEST; nodes],
            installed: vec![NEWEST; nodes],
            order: (0..nodes).collect(),
            is_mixed: false,
            is_finalized: true,
        }
    }

    /// All nodes have the same older release, or each has any release. None is older than `oldest`.
    pub(crate) fn draw(seed: u64, nodes: usize, oldest: u32) -> Self {
        let Self { mut random, mut order, .. } = Self::none(seed, nodes);
        let released: Vec<u32> = RELEASED.into_iter().filter(|version| *version >= oldest).collect();
        let older: Vec<u32> = released.iter().copied().filter(|version| *version < NEWEST).collect();
        let mut running = vec![*random.pick(&older); nodes];
        if random.one_in(3) {
            running[1..].fill_with(|| *random.pick(&released));
        }
        random.shuffle(&mut order);
        Self { random, installed: running.clone(), running, order, is_mixed: true, is_finalized: false }
    }

    /// A cluster in which only one node has yet to be upgraded.
    #[cfg(test)]
    pub(crate) fn with_one_older(nodes: usize, older: usize, version: u32) -> Self {
        let mut running = vec![NEWEST; nodes];
        running[older] = version;
        Self { installed: running.clone(), running, is_mixed: true, is_finalized: false, ..Self::none(1, nodes) }
    }

    /// Whether the run began with an older version.
    pub(crate) fn is_mixed(&self) -> bool {
        self.is_mixed
    }

    /// The version of a node's latest process. Machines that a run adds later have the newest.
    pub(crate) fn version(&self, node: usize) -> u32 {
        self.running.get(node).copied().unwrap_or(NEWEST)
    }

    /// The newest version whose messages and records a node may be sent.
    pub(crate) fn allowed_version(&self, node: usize) -> u32 {
        if self.is_finalized { self.version(node) } else { self.version(node).min(LAST_RELEASED) }
    }

    /// The operator is about to finalize the upgrade.
    pub(crate) fn finalize(&mut self) {
        self.is_finalized = true;
    }

    /// Whether every node has at least this version.
    pub(crate) fn all_speak(&self, version: u32) -> bool {
        self.running.iter().all(|running| *running >= version)
    }

    /// The node whose turn it is, until it has started with the newest version.
    pub(crate) fn next_node(&self) -> Option<usize> {
        self.order.iter().copied().find(|node| self.running[*node] < NEWEST)
    }

    /// The operator's pause before the next node. Most upgrades end within `duration`.
    pub(crate) fn pause(&mut self, duration: Instant) -> Instant {
        self.random.between(1, duration / self.running.len() as u64)
    }

    /// Gives the node's next process the newest version.
    pub(crate) fn install(&mut self, node: usize) {
        self.installed[node] = NEWEST;
    }

    /// Leaves out a node that never starts again.
    pub(crate) fn skip(&mut self, node: usize) {
        self.running[node] = NEWEST;
    }

    /// A process starts. Returns whether that upgrades the node.
    pub(crate) fn on_start(&mut self, node: usize) -> bool {
        let Some(&installed) = self.installed.get(node) else { return false };
        std::mem::replace(&mut self.running[node], installed) != installed
    }
}

/// The counts of rolling upgrades.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct UpgradeCounts {
    pub mixed_runs: u64,
    pub upgrades: u64,
    pub under_faults: u64,
    pub messages: u64,
}

impl UpgradeCounts {
    pub(crate) fn merge(&mut self, other: &Self) {
        self.mixed_runs += other.mixed_runs;
        self.upgrades += other.upgrades;
        self.under_faults += other.under_faults;
        self.messages += other.messages;
    }

    /// The counts with their names.
    pub(crate) fn lines(&self) -> [(u64, &'static str); 4] {
        [
            (self.mixed_runs, "runs with mixed versions"),
            (self.upgrades, "nodes upgraded"),
            (self.under_faults, "nodes upgraded under faults"),
            (self.messages, "messages checked against an older version"),
        ]
    }

    /// The reason why a campaign proves nothing about upgrades.
    pub(crate) fn gates(&self) -> Result<(), String> {
        self.lines().iter().find(|(count, _)| *count == 0).map_or(Ok(()), |(_, name)| Err(format!("no {name}")))
    }
}
