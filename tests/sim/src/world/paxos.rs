//! CASPaxos writes: the node's steps between the prepare phase (`Claim`) and the accept phase.
//!
//! Invariant: a successful prepare is followed by its write, by a release, or by the end of the process.

use std::rc::Rc;

use annulus_cluster::base::ids::ClientToken;
use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::data_plane::effect::Failure;
use annulus_cluster::data_plane::event::{Event, Key, Put};
use annulus_object::{Context, Object, Write};

use super::{Happening, World};
use crate::checkers::Violation;
use crate::clock::MILLISECOND;
use crate::model::{Kind, OpId};
use crate::node::{Disk, Protocol};
use crate::store::core_of;
use crate::watched::Watched;

/// A few commands leave the key unchanged, and a few take so long that their round expires.
const RELEASES_PER_MILLE: u64 = 60;
const SLOW_PER_MILLE: u64 = 10;

impl<D: Disk, P: Protocol<Watched<D::Core>>> World<D, P> {
    /// The prepare phase has returned the key's current object to a client's command.
    pub(super) fn on_prepared(&mut self, node: usize, id: OpId, object: &Object) -> Result<(), Violation> {
        let key = self.checkers.model.op(id).key;
        let seen = Rc::new(self.checkers.model.seen_in(key, object));
        let op = self.checkers.model.op_mut(id);
        (op.context, op.own_last, op.own_is_alone) = (Some(seen), None, false);
        self.tell(Some(key), || format!("n{node} has prepared the key of #{id}"));
        let life = self.machines[node].life;
        let thinks = if self.turns.per_mille(SLOW_PER_MILLE) { 500 * MILLISECOND } else { self.turns.waiting(30) };
        // The executor ends the command at its deadline.
        let decides = self.checkers.model.op(id).due.map_or(0, |due| due.min(self.now + thinks)).max(self.now);
        let context = object.context().clone();
        self.agenda.add(decides, Happening::Claimed { node, life, op: id, context });
        Ok(())
    }

    /// The command has decided: starts the accept phase or releases the key.
    pub(super) fn on_decided(
        &mut self,
        (node, life): (usize, u32),
        id: OpId,
        context: &Context,
    ) -> Result<(), Violation> {
        let machine = &self.machines[node];
        if machine.life != life || machine.cores.is_empty() {
            return Ok(());
        }
        let op = self.checkers.model.op(id);
        let key = self.checkers.model.key(op.key);
        let (bytes, value) = (key.bytes.clone(), op.value.clone());
        let known = Key { bytes: &bytes, partition: key.partition, hash: key.hash };
        let cores = machine.cores.len();
        let own = usize::from(core_of(key.partition, self.ring.partitions(), cores as u16));
        let core = if mutated(Mutation::AnyCoreStamps) { id as usize % cores } else { own };
        let client = ClientToken(id.into());
        // After healing, every write must be carried out.
        if self.turns.per_mille(RELEASES_PER_MILLE) && !self.is_healing {
            let hash = known.hash;
            self.drive((node, core), Event::Release { claim: client, hash }, None)?;
            return self.answer_failed(node, id, Failure::NotCoordinating);
        }
        let due = op.due.expect("it has reached its node");
        let deadline_us = machine.clock.read(self.now).steady_us + due.saturating_sub(self.now);
        let put = Put {
            client,
            key: known,
            write: Write {
                value: (op.kind == Kind::Put).then_some(value.as_slice()),
                expires_at_ms: op.expires_at_ms,
                value_dot: None,
            },
            context: Some(context),
            own_last: None,
            own_is_alone: false,
            is_repeatable: false,
            quorum: op.quorum,
            deadline_us,
        };
        self.drive((node, core), Event::ClaimedPut { claim: client, put }, Some(id))
    }
}
