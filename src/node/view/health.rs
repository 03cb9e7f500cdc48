//! Health: the faults of members that gossip still hears, and the condition of this node's cores.
//!
//! `control::health` exchanges the reports. The status line, the health checks, Sentinel and the metrics read the
//! result in the view.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Mutex;

use annulus_cluster::base::ids::NodeId;

/// Hosts of Sentinel clients that a node remembers.
const SENTINEL_HOSTS_MAX: usize = 1 << 16;

/// The text that follows the name of a member in [`Health::with_other_secret`].
pub(crate) const OTHER_SECRET: &str =
    "has another secret than this node: copy the cluster's secret-file to the node with the stale one, and restart it";

/// Why a member's replicas do not count although gossip hears it. The worst comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    /// It sends nothing over TCP.
    Unresponsive,
    CoreHangs,
    DiskHangs,
    /// It cannot write, and so cannot complete a transaction that it has run as a standalone node. No other node may copy that
    /// transaction's partitions meanwhile (rule TX13).
    HoldsBack,
    RefusesWrites,
    Damaged,
    /// It is about to stop.
    Draining,
    /// Some member keeps hints for it.
    Behind,
}

impl Fault {
    /// A word for tables.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Unresponsive => "unresponsive",
            Self::CoreHangs => "core-hangs",
            Self::DiskHangs => "disk-hangs",
            Self::HoldsBack => "holds-back",
            Self::RefusesWrites => "refuses-writes",
            Self::Damaged => "damaged",
            Self::Draining => "draining",
            Self::Behind => "behind",
        }
    }

    /// The text that follows the member's name in a sentence.
    pub(crate) fn predicate(self) -> &'static str {
        match self {
            Self::Unresponsive => "answers no requests: check that it runs, and that TCP passes between the nodes",
            Self::CoreHangs => "has a core that hangs: read its log, and restart it",
            Self::DiskHangs => "has a disk that hangs, and requests avoid it: its log names the directory",
            Self::HoldsBack => {
                "cannot write its last transactions, so no other node can copy their partitions: repair its disk or free space, \
                 and restart it"
            }
            Self::RefusesWrites => "refuses writes: its disk or memory is full, or its disk fails",
            Self::Damaged => "has damaged data that is not repaired yet",
            Self::Draining => "is draining: requests avoid it",
            Self::Behind => "is behind: it has not got all hinted writes yet",
        }
    }

    /// Whether requests to the member get no answer.
    pub(crate) fn is_silent(self) -> bool {
        self <= Self::CoreHangs
    }
}

/// What a node's drain waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DrainWait {
    Members,
    Hints,
    Requests,
}

impl DrainWait {
    /// The text that follows "waits for".
    pub(crate) fn noun(self) -> &'static str {
        match self {
            Self::Members => "the other members to take over its work",
            Self::Hints => "the delivery of its hints",
            Self::Requests => "its clients and its requests in flight",
        }
    }
}

/// What a node knows of the pages of its large collections. The worst comes last.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TreeHealth {
    #[default]
    Whole = 0,
    /// The node has started with partial replicas, and has not verified all collections yet.
    Unverified = 1,
    /// No replica has some page.
    Torn = 2,
}

/// The cluster's health as this node knows it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Health {
    pub(crate) faults: BTreeMap<NodeId, Fault>,
    /// The members that have [`Fault::Behind`], also beside a worse fault.
    pub(crate) behind: BTreeSet<NodeId>,
    /// Two members that do not reach each other, although a third reaches one of them. The lower id comes first.
    pub(crate) broken_link: Option<(NodeId, NodeId)>,
    /// The members at the ends of the links that have been broken for some time, ascending.
    pub(crate) link_ends: Vec<NodeId>,
    /// The members that drain or whose disk hangs, ascending.
    pub(crate) withdrawn: Vec<NodeId>,
    /// What this node's drain still waits for.
    pub(crate) drain_wait: Option<DrainWait>,
    /// This node drains, or has drained.
    pub(crate) is_draining: bool,
    /// The version of each member's program, if its reports tell that.
    pub(crate) versions: BTreeMap<NodeId, String>,
    /// A member that gossip hears, and whose first report has not come yet, or its replica states after a loss.
    pub(crate) unreported: Option<NodeId>,
    /// The members that gossip does not hear, and from whose address come datagrams with a wrong signature.
    pub(crate) with_other_secret: Vec<NodeId>,
    /// The members that have demoted themselves, ascending.
    pub(crate) demoted: Vec<NodeId>,
    /// The worst report on large collections and its sender, unless all are whole.
    pub(crate) trees: Option<(TreeHealth, NodeId)>,
    /// Since when too few members answer for this node to serve commands, in Unix milliseconds.
    pub(crate) cut_off_since_ms: Option<u64>,
    /// The control plane cannot store its files. Until it can, it sends nothing and the rest of the view stays as it is.
    pub(crate) is_outdated: bool,
    /// Why this node has not caught up since it started or lost data.
    pub(crate) catching_up: Option<&'static str>,
}

impl Health {
    pub(crate) fn is_behind(&self, node: NodeId) -> bool {
        self.behind.contains(&node)
    }

    /// The members that lead no Paxos round and are no primaries, as long as other replicas can, ascending.
    pub(crate) fn avoided(&self) -> Vec<NodeId> {
        let avoided: BTreeSet<_> = self.demoted.iter().chain(&self.withdrawn).chain(&self.link_ends).collect();
        avoided.into_iter().copied().collect()
    }

    /// Whether a member that gossip hears can store writes.
    pub(crate) fn takes_writes(&self, node: NodeId) -> bool {
        self.faults.get(&node).is_none_or(|fault| *fault > Fault::RefusesWrites)
    }

    /// Whether requests to a member that gossip hears are answered.
    pub(crate) fn answers(&self, node: NodeId) -> bool {
        !self.faults.get(&node).is_some_and(|fault| fault.is_silent())
    }
}

/// A core's own health report.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct CoreCondition {
    pub(crate) refuses_writes: bool,
    /// See [`Fault::HoldsBack`].
    pub(crate) holds_back: bool,
    pub(crate) is_damaged: bool,
    pub(crate) trees: TreeHealth,
    /// The members for which it keeps hints.
    pub(crate) hints_for: Vec<NodeId>,
    /// The peers that it has put on probation.
    pub(crate) on_probation: Vec<NodeId>,
    /// It uses nearly all of a CPU.
    pub(crate) is_saturated: bool,
    pub(crate) disk_hangs: bool,
    /// It shuts down, and has neither clients nor requests in flight.
    pub(crate) has_finished: bool,
    /// The typical round trip to its peers.
    pub(crate) round_trip_us: u64,
}

/// The health state that the cores and the control plane share.
#[derive(Debug)]
pub(crate) struct SharedHealth {
    cores: Box<[Mutex<CoreCondition>]>,
    sentinel_hosts: Mutex<BTreeSet<IpAddr>>,
}

impl SharedHealth {
    pub(crate) fn new(cores: u16) -> Self {
        Self { cores: (0..cores).map(|_| Mutex::default()).collect(), sentinel_hosts: Mutex::default() }
    }

    /// Records a core's condition. Returns true if its probations have changed, which peers must learn at once.
    pub(crate) fn note(&self, core: u16, condition: CoreCondition) -> bool {
        let mut noted = self.cores[usize::from(core)].lock().expect("a panic ends the process");
        std::mem::replace(&mut *noted, condition).on_probation != noted.on_probation
    }

    /// The conditions of all cores together.
    pub(crate) fn condition(&self) -> CoreCondition {
        let mut all = CoreCondition { has_finished: true, ..CoreCondition::default() };
        for core in &self.cores {
            let core = core.lock().expect("a panic ends the process");
            all.refuses_writes |= core.refuses_writes;
            all.holds_back |= core.holds_back;
            all.is_damaged |= core.is_damaged;
            all.trees = all.trees.max(core.trees);
            all.is_saturated |= core.is_saturated;
            all.disk_hangs |= core.disk_hangs;
            all.has_finished &= core.has_finished;
            all.round_trip_us = all.round_trip_us.max(core.round_trip_us);
            all.hints_for.extend(&core.hints_for);
            all.on_probation.extend(&core.on_probation);
        }
        for nodes in [&mut all.hints_for, &mut all.on_probation] {
            nodes.sort_unstable();
            nodes.dedup();
        }
        all
    }

    /// A client on this host has asked for the master, or another node has sent it here.
    pub(crate) fn note_sentinel_client(&self, host: IpAddr) {
        let mut hosts = self.sentinel_hosts.lock().expect("a panic ends the process");
        if hosts.len() < SENTINEL_HOSTS_MAX {
            hosts.insert(host.to_canonical());
        }
    }

    pub(crate) fn has_sentinel_client(&self, host: IpAddr) -> bool {
        self.sentinel_hosts.lock().expect("a panic ends the process").contains(&host.to_canonical())
    }
}
