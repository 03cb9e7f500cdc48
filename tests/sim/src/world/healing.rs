//! The second phase: all faults end, and the cluster must converge by itself.
//!
//! Then all replicas have equal objects, no hints remain, every acknowledged write is present, nothing is in flight,
//! and a read returns the same through every node.
//!
//! Invariant: the checks never modify a store directly; every repair is the protocol's own.

use annulus_cluster::base::ids::Home;
use annulus_cluster::data_plane::event::{Key, Quorum};
use annulus_cluster::data_plane::store::Store;
use annulus_object::Object;

use super::clients::Answered;
use super::{Happening, World};
use crate::checkers::{Promise, Violation, acknowledged, bounded, convergence, everything};
use crate::clock::{MILLISECOND, SECOND, START_UNIX_MS};
use crate::model::{KeyIndex, Kind, OpId, Outcome};
use crate::node::{CoreStore, Disk, Protocol, Troubles};
use crate::ring::node_id;
use crate::shape::{Resolution, Work};
use crate::store::{PASSED_AFTER_MS, core_of};
use crate::watched::Watched;
use crate::workload::Wanted;

/// The maximum number of passes over all keys. A busy core may refuse a read, which forces another pass.
const SWEEPS_MAX: u32 = 5;
/// The maximum attempts of a write after healing. It may still fail while a new incarnation is being stored, or if the
/// key has the maximum number of siblings.
const WRITES_MAX: u32 = 5;
/// The time allowed for purging a version that is due. By then every node knows the cluster time.
const ENDING: u64 = 3 * SECOND;
/// The polling interval while the cluster recovers.
const LOOK: u64 = 250 * MILLISECOND;

impl<D: Disk, P: Protocol<Watched<D::Core>>> World<D, P> {
    /// Runs both phases. An error is a violated guarantee.
    pub fn run(&mut self) -> Result<(), Violation> {
        self.misbehave()?;
        self.heal();
        self.settle()?;
        if self.upgrade.next_node().is_some() {
            self.finish_upgrade()?;
            self.settle()?;
        }
        self.await_ends()?;
        self.write_again()?;
        self.settle()?;
        self.check_end()?;
        self.sweep(true)?;
        self.check_set()?;
        self.check_idle()
    }

    /// The first phase. It lasts for `faulty_for`, or until the clients have finished.
    fn misbehave(&mut self) -> Result<(), Violation> {
        while self.now < self.shape.faulty_for && !self.clients.iter().all(|client| client.is_done(&self.shape)) {
            self.run_until((self.now + SECOND).min(self.shape.faulty_for))?;
        }
        Ok(())
    }

    fn heal(&mut self) {
        self.tell(None, || "no more faults: everything is repaired".to_owned());
        self.is_healing = true;
        self.network.heal(self.now);
        for node in 0..self.machines.len() {
            self.trouble(node, Troubles::NONE);
            let machine = &mut self.machines[node];
            machine.clock.correct(self.now);
            // A paused node still resumes at its scheduled time.
            self.quiet_from = self.quiet_from.max(machine.paused_until);
            machine.slow = (0, 0);
            machine.armed = None;
            machine.meta_fails_until = 0;
            machine.alarms.fill(0);
            let (is_down, life) = (!machine.is_up(), machine.life);
            if self.checkers.model.are_members_moving {
                self.let_hear(node, MILLISECOND);
            }
            if is_down {
                self.agenda.add(self.now + MILLISECOND, Happening::Start { node, life });
            }
        }
    }

    /// Waits for convergence. An error names the condition that is still unmet.
    fn settle(&mut self) -> Result<(), Violation> {
        let end = self.now + self.shape.heal_for;
        // Let requests end and failure detectors catch up.
        self.run_until(self.quiet_from.max(self.now) + self.shape.deadline * 2 + SECOND)?;
        loop {
            let result = self.check_disks().and_then(|()| self.check_hints()).and_then(|()| self.check_agreement());
            let result = result.and_then(|()| self.check_rebalancing());
            match result {
                Ok(()) => return Ok(()),
                Err(violation) if self.now >= end => return Err(violation),
                Err(_) => {}
            }
            self.run_until(self.now + LOOK)?;
            if (self.hints_left() == 0 || self.check_disks().is_err()) && self.shape.needs_reads() {
                self.sweep(false)?;
            }
        }
    }

    /// Waits until all TTLs have expired, and checks that every version past its purge time is gone.
    fn await_ends(&mut self) -> Result<(), Violation> {
        if !self.shape.expires {
            return Ok(());
        }
        let gone_ms = self.last_expiry_ms.saturating_sub(START_UNIX_MS) + PASSED_AFTER_MS;
        let end = self.now.max(gone_ms * MILLISECOND) + ENDING;
        self.run_until(end)?;
        let before_ms = START_UNIX_MS + (end - ENDING) / MILLISECOND - PASSED_AFTER_MS;
        for key in 0..self.checkers.model.keys().len() {
            let key = KeyIndex::try_from(key).expect("few keys");
            for (node, object) in self.owners_objects(key) {
                let compared = convergence::check_ended(&self.checkers.model, key, node, &object, before_ms)?;
                self.checkers.compared.add(Promise::Ends, compared);
            }
        }
        self.settle()?;
        self.await_forgetting()
    }

    /// Waits until all tombstones are purged and contexts are pruned.
    fn await_forgetting(&mut self) -> Result<(), Violation> {
        let end = self.now + self.shape.heal_for;
        loop {
            let result = (0..self.checkers.model.keys().len()).try_for_each(|key| {
                let key = KeyIndex::try_from(key).expect("few keys");
                let objects = self.owners_objects(key);
                for (node, object) in &objects {
                    let compared = convergence::check_forgotten(&self.checkers.model, key, *node, object)?;
                    self.checkers.compared.add(Promise::Ends, compared);
                }
                if let Some((node, object)) = objects.first() {
                    let compared = convergence::check_short(&self.checkers.model, key, *node, object)?;
                    self.checkers.compared.add(Promise::Ends, compared);
                }
                Ok(())
            });
            if result.is_ok() || self.now >= end {
                return result;
            }
            self.run_until(self.now + LOOK)?;
        }
    }

    /// Checks that every node accepts writes again, with W = N.
    fn write_again(&mut self) -> Result<(), Violation> {
        let n = self.shape.quorum.n;
        let quorum = Quorum { n, r: n, w: n, pr: n, pw: n, dw: n };
        for node in self.left() {
            let key = match self.shape.work {
                Work::Mixed => KeyIndex::try_from(node).expect("few nodes") % self.shape.hot_keys,
                // Not the set, which would be replaced.
                Work::Set { .. } => self.shape.hot_keys,
            };
            let mut attempts = WRITES_MAX;
            loop {
                let (content, context, own_last) = (Vec::new(), None, None);
                let wanted = Wanted { key, kind: Kind::Put, content, context, own_last, quorum, lives_ms: 0 };
                let op = self.begin_op(self.clients.len(), node, wanted);
                self.run_until(self.now + self.shape.deadline * 3 / 2)?;
                let outcome = self.checkers.model.op(op).outcome;
                attempts -= 1;
                if matches!(outcome, Outcome::Written(_)) {
                    break;
                }
                if attempts == 0 {
                    let text = format!("all is well, and the write #{op} at n{node} ends as {outcome:?}");
                    return Err(Violation::new(Promise::Convergence, Some(key), text));
                }
            }
        }
        Ok(())
    }

    fn hints_left(&self) -> usize {
        (0..self.machines.len()).map(|node| self.hints_of(node)).sum()
    }

    fn hints_of(&self, node: usize) -> usize {
        let cores = self.machines[node].cores.iter();
        let of_core = |store: &Watched<D::Core>| -> usize {
            (0..self.machines.len()).map(|target| store.hint_count(node_id(target))).sum()
        };
        cores.map(|core| of_core(&core.store)).sum()
    }

    fn check_hints(&mut self) -> Result<(), Violation> {
        for node in 0..self.machines.len() {
            let compared = convergence::check_hints(node, self.hints_of(node))?;
            self.checkers.compared.add(Promise::Convergence, compared);
        }
        Ok(())
    }

    /// Checks that all replicas have equal objects and equal Merkle trees.
    fn check_agreement(&mut self) -> Result<(), Violation> {
        for key in 0..self.checkers.model.keys().len() {
            let key = KeyIndex::try_from(key).expect("few keys");
            let objects = self.owners_objects(key);
            let compared = convergence::check_objects(&self.checkers.model, key, &objects)?;
            self.checkers.compared.add(Promise::Convergence, compared);
        }
        for partition in 0..self.ring.partitions() {
            let owners = self.ring.owners(partition).iter();
            let root = |node: &usize| {
                let cores = &self.machines[*node].cores;
                let core = cores.get(usize::from(core_of(partition, self.ring.partitions(), cores.len() as u16)))?;
                Some((*node, core.store.inner.root(partition)?))
            };
            let roots: Vec<(usize, u128)> = owners.filter_map(root).collect();
            let compared = convergence::check_roots(partition, &roots)?;
            self.checkers.compared.add(Promise::Convergence, compared);
        }
        Ok(())
    }

    fn owners_objects(&mut self, key: KeyIndex) -> Vec<(usize, Object)> {
        let owners = self.ring.owners(self.checkers.model.key(key).partition).to_vec();
        self.objects_of(key, &owners)
    }

    /// The objects that these nodes hold as replicas of a key. All of them must be running.
    pub(super) fn objects_of(&mut self, key: KeyIndex, nodes: &[usize]) -> Vec<(usize, Object)> {
        let known = self.checkers.model.key(key);
        let (bytes, partition, hash) = (known.bytes.clone(), known.partition, known.hash);
        let name = Key { bytes: &bytes, partition, hash };
        let partitions = self.ring.partitions();
        let object = |node: &usize| {
            let cores = &mut self.machines[*node].cores;
            let core = usize::from(core_of(partition, partitions, cores.len() as u16));
            let object = cores[core].store.inner.object(Home::Owned(partition), &name);
            (*node, object.unwrap_or_default())
        };
        nodes.iter().map(object).collect()
    }

    /// Checks that every replica has every acknowledged write, and only correct data.
    fn check_end(&mut self) -> Result<(), Violation> {
        let compared = everything::check_later(&self.checkers.model)?;
        self.checkers.compared.add(Promise::Kept, compared);
        for key in 0..self.checkers.model.keys().len() {
            let key = KeyIndex::try_from(key).expect("few keys");
            for (node, object) in self.owners_objects(key) {
                everything::check_gone(&self.checkers.model, key, node, &object)?;
                let who = format!("in the end n{node} has");
                self.checkers.check_object((node, self.now), key, &object, &who)?;
                let compared = acknowledged::check_owner(&self.checkers.model, key, node, &object)?;
                self.checkers.compared.add(Promise::Kept, compared);
                if self.shape.expires {
                    let compared = acknowledged::check_back(&self.checkers.model, key, node, &object)?;
                    self.checkers.compared.add(Promise::Kept, compared);
                }
            }
        }
        Ok(())
    }

    /// Reads every written key, rotating through the nodes. With `compares`, the results must match the replicas'
    /// objects.
    fn sweep(&mut self, compares: bool) -> Result<(), Violation> {
        let n = self.shape.quorum.n;
        let quorum = Quorum { n, r: n, w: n, pr: 0, pw: 0, dw: n };
        let mut attempts = 0;
        loop {
            let asked = self.ask_all(quorum)?;
            if !compares {
                return Ok(());
            }
            let compared = asked.into_iter().try_for_each(|(key, op)| self.check_read(key, op));
            attempts += 1;
            if compared.is_ok() || attempts == SWEEPS_MAX {
                return compared;
            }
        }
    }

    /// Reads every written key and waits for all replies.
    fn ask_all(&mut self, quorum: Quorum) -> Result<Vec<(KeyIndex, OpId)>, Violation> {
        let (mut asked, left) = (Vec::new(), self.left());
        for key in 0..self.checkers.model.keys().len() {
            let key = KeyIndex::try_from(key).expect("few keys");
            if self.checkers.model.key(key).writes.is_empty() {
                continue;
            }
            let node = left[key as usize % left.len()];
            let (kind, content, context, own_last) = (Kind::Get, Vec::new(), None, None);
            let wanted = Wanted { key, kind, content, context, own_last, quorum, lives_ms: 0 };
            asked.push((key, self.begin_op(self.clients.len(), node, wanted)));
            // Pace the reads to stay below a core's limit of requests in flight.
            self.run_until(self.now + 5 * MILLISECOND)?;
        }
        self.run_until(self.now + self.shape.deadline * 2)?;
        Ok(asked)
    }

    /// Records the result of a read by `sweep`.
    pub(super) fn on_swept(&mut self, op: OpId, answered: &Answered) {
        if let Answered::Found(object) = answered {
            self.swept.insert(op, object.clone());
        }
    }

    fn check_read(&mut self, key: KeyIndex, op: OpId) -> Result<(), Violation> {
        let read = self.swept.remove(&op);
        let outcome = self.checkers.model.op(op).outcome;
        let Some(read) = read.filter(|_| outcome == Outcome::Found) else {
            let text = format!("all is well, and #{op} of {} ends as {outcome:?}", self.checkers.model.key_name(key));
            return Err(Violation::new(Promise::Convergence, Some(key), text));
        };
        let mut objects = self.owners_objects(key);
        objects.truncate(1);
        objects.push((self.checkers.model.op(op).node, read));
        let compared = convergence::check_objects(&self.checkers.model, key, &objects)?;
        self.checkers.compared.add(Promise::Convergence, compared);
        Ok(())
    }

    /// A set holds every element whose addition was acknowledged.
    fn check_set(&mut self) -> Result<(), Violation> {
        let Work::Set { resolution, .. } = self.shape.work else { return Ok(()) };
        let (_, object) = self.owners_objects(0).swap_remove(0);
        let elements = super::clients::elements(&object, self.shape.work);
        let model = &self.checkers.model;
        let is_added = |op: &OpId| matches!(model.op(*op).outcome, Outcome::Written(_)) && model.op(*op).key == 0;
        let added: Vec<OpId> = (0..model.next_op()).filter(is_added).collect();
        let lost: Vec<OpId> = added.iter().copied().filter(|op| elements.binary_search(op).is_err()).collect();
        self.tally.set_added = added.len() as u64;
        self.tally.set_lost = lost.len() as u64;
        match lost.first() {
            Some(first) if resolution == Resolution::Union => {
                let text = format!("{} of {} elements are lost, #{first} first", lost.len(), added.len());
                Err(Violation::new(Promise::Kept, Some(0), text))
            }
            _ => Ok(()),
        }
    }

    /// Records that a core has left a write to anti-entropy. If the core is a replica, it must start that exchange
    /// itself.
    pub(super) fn left_some(&mut self, (node, core): (usize, usize), partition: u16) {
        let owners = self.ring.owners(partition);
        // If replicas change, another one may find the difference first.
        let is_own = owners.contains(&node) && owners.len() > 1 && !self.checkers.model.are_members_moving;
        self.tally.dirty += 1;
        self.machines[node].cores[core].has_left_some |= is_own;
    }

    /// Checks that nothing is in flight any more.
    fn check_idle(&mut self) -> Result<(), Violation> {
        self.run_until(self.now + SECOND)?;
        for (node, machine) in self.machines.iter().enumerate() {
            for (core, it) in machine.cores.iter().enumerate() {
                let begun = it.exchanges.of_dirty;
                let compared = convergence::check_left(node, core as u16, it.has_left_some, begun)?;
                self.checkers.compared.add(Promise::Convergence, compared);
                let compared = bounded::check_idle(node, core as u16, it.protocol.load())?;
                self.checkers.compared.add(Promise::Bounded, compared);
            }
        }
        Ok(())
    }
}
