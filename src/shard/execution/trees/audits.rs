//! Decides which trees are audited. An audit looks for pages that no replica has: in all trees after a node has started with
//! partial replicas, as after a restore, and in a tree in which a command has missed one. A torn tree is audited again
//! until it is whole or gone. `auditor` carries the audits out.

use std::collections::{BTreeSet, VecDeque};

use annulus_engine::{AnchorId, Disk, Engine};
use annulus_object::Database;
use annulus_object::value::tree::TreeWalk;

use crate::node::Phase;
use crate::node::view::health::TreeHealth;
use crate::shard::core::Core;
use crate::shard::execution::owned_key::OwnedKey;

/// The pause before a torn or unreachable tree is audited again.
const PAUSE_US: u64 = 2_000_000;

pub(super) enum Work {
    /// Find the owner of this anchor, and request its audit.
    Anchor(AnchorId),
    /// Audit this owner's tree, and skip the pages that an earlier walk has found.
    Tree(OwnedKey, Option<Box<TreeWalk>>),
}

/// The progress of the audit of all trees.
#[derive(Default)]
enum Scan {
    #[default]
    None,
    After(Option<AnchorId>),
    /// Some trees have yet to be found whole.
    Ended,
}

#[derive(Default)]
pub(in crate::shard) struct Audits {
    scan: Scan,
    requested: VecDeque<OwnedKey>,
    /// The audits that go on later, each with its time.
    paused: VecDeque<(u64, Work)>,
    /// The hashes of the owners whose audit is requested, running or paused.
    audited: BTreeSet<u128>,
    torn: BTreeSet<u128>,
}

impl Audits {
    /// Audits all trees once this node's replicas are complete.
    pub(in crate::shard::execution) fn request_all(&mut self) {
        self.scan = Scan::After(None);
    }

    pub(in crate::shard::execution) fn request(&mut self, owner: OwnedKey) {
        if self.audited.insert(owner.hash) {
            self.requested.push_back(owner);
        }
    }

    pub(in crate::shard) fn health(&self) -> TreeHealth {
        match self.scan {
            _ if !self.torn.is_empty() => TreeHealth::Torn,
            Scan::After(_) | Scan::Ended => TreeHealth::Unverified,
            Scan::None => TreeHealth::Whole,
        }
    }

    pub(super) fn next_work<D: Disk>(&mut self, core: &Core, engine: &Engine<D>) -> Option<Work> {
        if core.node.phase() != Phase::Ready {
            return None;
        }
        if let Some(owner) = self.requested.pop_front() {
            return Some(Work::Tree(owner, None));
        }
        if let Scan::After(last) = self.scan
            && !core.node.refilling.is_under_way()
        {
            if let Some(anchor) = engine.next_anchor(last) {
                self.scan = Scan::After(Some(anchor));
                return Some(Work::Anchor(anchor));
            }
            self.scan = Scan::Ended;
        }
        self.paused.pop_front_if(|(due_us, _)| *due_us <= core.now_us()).map(|(_, work)| work)
    }

    /// Call it while no work is in progress.
    pub(super) fn on_idle(&mut self) {
        if matches!(self.scan, Scan::Ended) && self.audited.is_empty() {
            self.scan = Scan::None;
        }
    }

    pub(super) fn on_whole(&mut self, owner: &OwnedKey) {
        self.audited.remove(&owner.hash);
        self.torn.remove(&owner.hash);
    }

    pub(super) fn on_torn(&mut self, owner: &OwnedKey) {
        if self.torn.insert(owner.hash) {
            let (database, key) = Database::split(&owner.name);
            tracing::error!(
                key = %key.escape_ascii(),
                database = database.number(),
                "a large collection has lost pages on all replicas: salvage it, or delete it"
            );
        }
    }

    pub(super) fn repeat_later(&mut self, core: &Core, work: Work) {
        self.paused.push_back((core.now_us() + PAUSE_US, work));
    }
}
