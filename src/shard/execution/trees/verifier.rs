//! Decides which trees are verified, and acts on the verdicts. `verification` verifies one tree.
//!
//! **A member's snapshot** is made *closed* (rule P8). Its cut may lack pages of a root, or have pages of a later root.
//! So for each anchor the core reads the owner from a majority, and adds that root and the pages that the cut lacks.
//! A restore merges all snapshots record by record, and needs no rule for trees:
//!
//! 1. The newest root R of all snapshots wins. It was read from a majority after a cut, so it has every write that was
//!    acknowledged before that snapshot.
//! 2. R's snapshot has a copy of each page that R's redo log brings up to date. It was read from a majority after the
//!    version on which that log builds was chosen, so no higher ballot has a lower version (rule P4). The replica's own
//!    copy would not do: it may be a write in doubt, above which a late checkpoint has written an older version.
//! 3. A copy with a higher ballot in another snapshot is from a checkpoint of that snapshot's root or an earlier one, and so
//!    of an ancestor of R. Its version lies on the page's chain of patches, so it fits too.
//! 4. Only replicas contribute. A restored store skips its hints of Paxos writes, and a rebalance is reported: by a
//!    snapshot during it, and by the status of a cluster that is restored from snapshots of different rings.
//!
//! **An audit** looks for pages that no replica has: in all trees after a node has started with partial replicas, as after
//! a restore, and in a tree in which a command has missed one. A torn tree is verified again until it is whole or gone.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use annulus_engine::{AnchorId, Disk, Key};
use annulus_object::Database;

use super::anchor_lists::AnchorLists;
use super::verification::{Purpose, Verdict, Verification};
use crate::node::Phase;
use crate::node::view::health::TreeHealth;
use crate::shard::core::Core;
use crate::shard::execution::owned_key::OwnedKey;
use crate::shard::execution::{Answers, Execution};

/// The most trees that are verified at a time.
const RUNNING_MAX: usize = 4;
/// The pause before an audit looks at a torn or unreachable tree again.
const AUDIT_PAUSE_US: u64 = 2_000_000;

/// The trees that a snapshot may lack pages of.
#[derive(Debug, Default)]
pub(in crate::shard::execution) struct SnapshotFindings {
    /// The partitions in which no majority has answered, that have moved, or of which a fallback may have hints.
    pub(in crate::shard::execution) unverified: BTreeSet<u16>,
    /// The number of trees that the running cluster has lost pages of.
    pub(in crate::shard::execution) torn: u64,
}

/// A scan of all anchors of this core.
#[derive(Debug, Default)]
struct AnchorScan {
    last: Option<AnchorId>,
    has_ended: bool,
}

/// The verification of all trees for a snapshot.
#[derive(Debug)]
pub(super) struct SnapshotScan {
    pub(super) lists: AnchorLists,
    anchors: AnchorScan,
    /// The hashes of the owners so far. The anchors of a key's deleted trees name it too.
    owners: BTreeSet<u128>,
    findings: SnapshotFindings,
}

#[derive(Debug, Default)]
pub(super) struct Verifier {
    pub(super) running: BTreeMap<u64, Verification>,
    last_id: u64,
    /// A verification can go on or begin in the next event-loop iteration.
    pub(super) has_due: bool,
    pub(super) snapshot: Option<SnapshotScan>,
    /// The audit of all trees, until each has had a verdict.
    audit: Option<AnchorScan>,
    /// The hashes of the owners with a running or a paused audit.
    audited: BTreeSet<u128>,
    /// The audits that go on later, each with its time.
    paused: VecDeque<(u64, Verification)>,
    torn: BTreeSet<u128>,
}

impl Verifier {
    /// Whether a verification is the only one of its owner and purpose.
    pub(super) fn admit(&mut self, purpose: Purpose, owner: u128) -> bool {
        match purpose {
            Purpose::Snapshot => self.snapshot.as_mut().is_some_and(|scan| scan.owners.insert(owner)),
            Purpose::Audit => self.audited.insert(owner),
        }
    }

    fn runs_for(&self, purpose: Purpose) -> bool {
        self.running.values().any(|verification| verification.purpose == purpose)
    }

    fn end_audit(&mut self, core: &Core, verification: Verification, verdict: Verdict) {
        let Some(OwnedKey { name, hash, .. }) = &verification.owner else { return };
        if matches!(verdict, Verdict::Whole | Verdict::Outpaced) {
            self.audited.remove(hash);
            self.torn.remove(hash);
            return;
        }
        if verdict == Verdict::Torn && self.torn.insert(*hash) {
            let (database, key) = Database::split(name);
            tracing::error!(
                key = %key.escape_ascii(),
                database = database.number(),
                "a large collection has lost pages on all replicas: salvage it, or delete it"
            );
        }
        self.paused.push_back((core.now_us() + AUDIT_PAUSE_US, verification.again()));
    }
}

impl super::Trees {
    /// Audits all trees once this node's replicas are complete.
    pub(in crate::shard::execution) fn audit_all(&mut self) {
        self.verifier.audit = Some(AnchorScan::default());
    }

    /// Audits a tree in which a command has missed a page.
    pub(in crate::shard::execution) fn audit(&mut self, owner: &Key<'_>) {
        if self.verifier.admit(Purpose::Audit, owner.hash) {
            self.verifier.paused.push_front((0, Verification::of_owner(OwnedKey::of(owner))));
        }
    }

    pub(in crate::shard) fn health(&self) -> TreeHealth {
        match self.verifier.audit {
            _ if !self.verifier.torn.is_empty() => TreeHealth::Torn,
            Some(_) => TreeHealth::Unverified,
            None => TreeHealth::Whole,
        }
    }

    /// Ends the verifications for a snapshot.
    pub(in crate::shard::execution) fn end_snapshot_scan(&mut self) -> SnapshotFindings {
        self.verifier.running.retain(|_, verification| verification.purpose != Purpose::Snapshot);
        self.verifier.snapshot.take().map(|scan| scan.findings).unwrap_or_default()
    }
}

impl<D: Disk> Execution<D> {
    pub(in crate::shard::execution) fn tick_verifier(&mut self, core: &Core, answers: &mut impl Answers) {
        let verifier = &mut self.trees.verifier;
        if verifier.snapshot.is_none() && self.store.engine().snapshot_takes_objects() {
            verifier.snapshot = Some(SnapshotScan {
                lists: AnchorLists::new(core, self.trees.cache.next_random()),
                anchors: AnchorScan::default(),
                owners: BTreeSet::new(),
                findings: SnapshotFindings::default(),
            });
        }
        if let Some(scan) = &mut verifier.snapshot {
            scan.lists.tick(core, answers, &mut scan.findings.unverified);
        }
        for owner in verifier.running.values().filter_map(Verification::outpaced_owner) {
            self.trees.throttle.request(core, answers, owner);
        }
        self.trees.throttle.tick(core.now_us(), &mut self.trees.records);
        self.continue_verifier(core);
    }

    /// Begins further verifications, and takes a step of each.
    pub(super) fn continue_verifier(&mut self, core: &Core) {
        self.trees.verifier.has_due = false;
        if core.node.phase() != Phase::Ready {
            return self.trees.verifier.running.clear();
        }
        while self.trees.verifier.running.len() < RUNNING_MAX
            && let Some(verification) = self.next_verification(core)
        {
            self.trees.verifier.last_id += 1;
            self.trees.verifier.running.insert(self.trees.verifier.last_id, verification);
        }
        for id in self.trees.verifier.running.keys().copied().collect::<Vec<_>>() {
            self.step_verification(core, id, |_, _| None);
        }
        let verifier = &mut self.trees.verifier;
        if !verifier.runs_for(Purpose::Audit) && verifier.paused.is_empty() {
            verifier.audit.take_if(|scan| scan.has_ended);
        }
        if verifier.snapshot.as_ref().is_some_and(|scan| scan.anchors.has_ended)
            && !verifier.runs_for(Purpose::Snapshot)
        {
            let findings = self.trees.end_snapshot_scan();
            self.close_snapshot(Ok(findings));
        }
    }

    fn next_verification(&mut self, core: &Core) -> Option<Verification> {
        let Verifier { snapshot, audit, paused, .. } = &mut self.trees.verifier;
        let engine = self.store.engine();
        let next = |scan: Option<&mut AnchorScan>, purpose| {
            let scan = scan.filter(|scan| !scan.has_ended)?;
            scan.last = engine.next_anchor(scan.last);
            scan.has_ended = scan.last.is_none();
            Some(Verification::of_anchor(scan.last?, purpose))
        };
        next(snapshot.as_mut().filter(|scan| scan.lists.is_done()).map(|scan| &mut scan.anchors), Purpose::Snapshot)
            .or_else(|| next(audit.as_mut().filter(|_| !core.node.refilling.is_under_way()), Purpose::Audit))
            .or_else(|| Some(paused.pop_front_if(|(due_us, _)| *due_us <= core.now_us())?.1))
    }

    pub(super) fn on_verdict(&mut self, core: &Core, verification: Verification, verdict: Verdict) {
        let verifier = &mut self.trees.verifier;
        verifier.has_due = true;
        if verification.purpose == Purpose::Audit {
            return verifier.end_audit(core, verification, verdict);
        }
        let findings = &mut verifier.snapshot.as_mut().expect("its verifications end with a scan").findings;
        let failure = match verdict {
            Verdict::Whole => return,
            Verdict::Torn => {
                findings.torn += 1;
                // The audit names the key in the log, and reports it in the status.
                return self.trees.audit(&verification.owner().borrow());
            }
            Verdict::Unreachable if !verification.has_added => {
                findings.unverified.insert(verification.partition);
                return;
            }
            // Later pages without their root would tear the tree in every restore.
            Verdict::Unreachable => "the replicas of a large collection have stopped answering",
            Verdict::Outpaced => "a large collection changes faster than this node can read it",
        };
        self.trees.end_snapshot_scan();
        self.close_snapshot(Err(failure));
    }
}
