//! Which actor may stamp: one that may have forgotten a stamp never stamps again (rules S1 and S4).
//!
//! A context holds one clock per actor. So a new stamp of an actor says that its writer has seen all that this actor stamped for
//! the key before. That is false once this node has forgotten one of these writes: an own write that its store did not keep, or
//! a hint that it stamped as a fallback and has handed over, or a whole partition that it gave up. Then the actor is retired, and
//! the node asks for a new incarnation. Until the store stamps with that, nothing is stamped.
//!
//! Invariant: a dot that [`DotAssigner::stamp`] yields is of an actor that remembers all its dots of that partition.

use std::collections::BTreeMap;

use annulus_object::{Actor, Clock, Context, Dot};

use crate::base::ids::{NodeId, PartitionId};
use crate::base::mutation::{Mutation, mutated};
use crate::data_plane::effect::{Effect, Effects};
use crate::data_plane::store::Store;

/// Why there is no stamp: this node must not stamp now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NotNow;

/// Which actors stamp no more.
#[derive(Debug)]
pub(crate) struct DotAssigner {
    node: NodeId,
    /// The newest actor that must not stamp again, and all before it.
    retired: Option<Actor>,
    /// Per partition: the newest actor of which a stamp was forgotten.
    forgot: BTreeMap<PartitionId, Actor>,
    /// An actor of earlier lives: it may have forgotten stamps that it made as a fallback, if an older version ended that life.
    earlier: Option<Actor>,
    /// The last dot that the store gave.
    last: Option<Dot>,
    /// The last attempt failed.
    is_blocked: bool,
    needed: u64,
}

impl DotAssigner {
    /// `earlier`: the actor, if this life goes on with one of an earlier life.
    pub(crate) fn new(node: NodeId, earlier: Option<Actor>) -> Self {
        assert!(earlier.is_none_or(|actor| actor.node() == node.raw()), "an earlier life was one of this node");
        Self { node, retired: None, forgot: BTreeMap::new(), earlier, last: None, is_blocked: false, needed: 0 }
    }

    /// A new dot above `above`, if this node may stamp for the partition now. `lost_by`: the incarnation that gave the partition up
    /// last, see [`crate::placement::route::PartitionState`].
    pub(crate) fn stamp(
        &mut self,
        store: &mut dyn Store,
        (unix_ms, above): (u64, Clock),
        (partition, is_owner, lost_by): (PartitionId, bool, u16),
        effects: &mut Effects,
    ) -> Result<Dot, NotNow> {
        let dot = store.stamp(unix_ms, above);
        self.is_blocked = true;
        let dot = dot.ok_or(NotNow)?;
        assert!(dot.actor.node() == self.node.raw(), "the store stamps as this node");
        assert!(dot.clock > above, "a stamp is above what it saw");
        let last = self.last.replace(dot);
        assert!(
            last.is_none_or(|last| dot.clock > last.clock),
            "two writes with one dot would count as one, and one be lost"
        );
        if self.retired.is_some_and(|retired| dot.actor <= retired) {
            return Err(NotNow);
        }
        let earlier = self.earlier.filter(|_| !is_owner && !mutated(Mutation::FallbackKeepsActor));
        if earlier.is_some_and(|earlier| dot.actor <= earlier) || self.has_forgotten(dot.actor, partition, lost_by) {
            self.retire(dot.actor, effects);
            return Err(NotNow);
        }
        self.is_blocked = false;
        Ok(dot)
    }

    /// Whether an actor may have forgotten one of its stamps of a partition.
    fn has_forgotten(&self, actor: Actor, partition: PartitionId, lost_by: u16) -> bool {
        self.forgot.get(&partition).is_some_and(|forgetful| actor <= *forgetful)
            || (actor.incarnation() <= lost_by && !mutated(Mutation::ReleasedActorStamps))
    }

    /// Whether an actor has forgotten nothing in this life. Only such an actor may go on after a restart: the next life does not know
    /// in which partitions something was forgotten, and may own them.
    pub(crate) fn may_keep_actor(&self, actor: Actor) -> bool {
        self.forgot.values().chain(&self.retired).all(|forgetful| *forgetful < actor)
    }

    /// Whether a stamp could be had now. Costs nothing while all is well.
    pub(crate) fn is_possible(
        &mut self,
        store: &mut dyn Store,
        unix_ms: u64,
        partition: PartitionId,
        effects: &mut Effects,
    ) -> bool {
        !self.is_blocked || self.stamp(store, (unix_ms, Clock::ZERO), (partition, true, 0), effects).is_ok()
    }

    /// This actor never stamps again: a write of its own may be lost here while others have it.
    pub(crate) fn retire(&mut self, actor: Actor, effects: &mut Effects) {
        assert!(actor.node() == self.node.raw(), "a node retires its own actors");
        if self.retired.is_none_or(|retired| retired < actor) {
            self.retired = Some(actor);
            self.is_blocked = true;
            self.needed += 1;
            effects.push(Effect::NeedIncarnation);
        }
    }

    /// A hint with this context is forgotten, and no other copy of it is here.
    pub(crate) fn forget(&mut self, partition: PartitionId, context: &Context) {
        if mutated(Mutation::FallbackKeepsActor) {
            return;
        }
        let own = context.entries().iter().filter(|(actor, _)| actor.node() == self.node.raw());
        if let Some(actor) = own.map(|(actor, _)| *actor).max() {
            let forgot = self.forgot.entry(partition).or_insert(actor);
            *forgot = actor.max(*forgot);
        }
    }

    /// How often a new incarnation was asked for.
    pub(crate) fn needed(&self) -> u64 {
        self.needed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_plane::store::example::Stamps;

    fn actor(incarnation: u16) -> Actor {
        Actor::new(5, incarnation)
    }

    fn stamps(dots: &mut DotAssigner, incarnation: u16, partition: PartitionId, is_owner: bool) -> (bool, usize) {
        let mut effects = Effects::default();
        let mut store = Stamps(actor(incarnation), dots.last.map_or(10, |dot| dot.clock.raw()));
        let result = dots.stamp(&mut store, (0, Clock::ZERO), (partition, is_owner, 0), &mut effects);
        assert_eq!(dots.is_possible(&mut store, 0, partition, &mut effects), result.is_ok() || is_owner);
        (result.is_ok(), effects.list().len())
    }

    #[test]
    fn a_retired_actor_never_stamps_again_and_its_successor_does() {
        let mut dots = DotAssigner::new(NodeId::new(5), None);
        assert_eq!(stamps(&mut dots, 2, 7, true), (true, 0));
        let mut effects = Effects::default();
        dots.retire(actor(2), &mut effects);
        dots.retire(actor(2), &mut effects);
        assert_eq!(effects.list(), [Effect::NeedIncarnation], "asked for once");
        let mut store = Stamps(actor(2), 100);
        assert!(!dots.is_possible(&mut store, 0, 7, &mut effects));
        assert_eq!(dots.stamp(&mut store, (0, Clock::ZERO), (7, true, 0), &mut effects), Err(NotNow));
        assert_eq!(stamps(&mut dots, 3, 7, true), (true, 0));
    }

    #[test]
    fn a_fallback_that_forgot_a_stamp_needs_a_new_actor_for_that_partition() {
        let mut dots = DotAssigner::new(NodeId::new(5), None);
        let mut context = Context::default();
        context.insert(Dot::new(Clock::from_raw(9).unwrap(), Actor::new(6, 1)));
        dots.forget(7, &context);
        assert_eq!(stamps(&mut dots, 2, 7, false), (true, 0), "nothing of its own");
        context.insert(Dot::new(Clock::from_raw(8).unwrap(), actor(2)));
        dots.forget(7, &context);
        assert_eq!(stamps(&mut dots, 2, 8, false), (true, 0), "another partition");
        let mut effects = Effects::default();
        let mut store = Stamps(actor(2), 100);
        assert_eq!(dots.stamp(&mut store, (0, Clock::ZERO), (7, false, 0), &mut effects), Err(NotNow));
        assert_eq!((effects.list(), dots.needed()), (&[Effect::NeedIncarnation][..], 1));
        assert_eq!(stamps(&mut dots, 3, 7, false), (true, 0));
    }

    #[test]
    fn an_actor_that_has_forgotten_a_stamp_does_not_outlive_the_process() {
        let mut dots = DotAssigner::new(NodeId::new(5), Some(actor(2)));
        assert!(dots.may_keep_actor(actor(2)));
        let mut context = Context::default();
        context.insert(Dot::new(Clock::from_raw(8).unwrap(), actor(2)));
        dots.forget(7, &context);
        assert!(!dots.may_keep_actor(actor(2)) && dots.may_keep_actor(actor(3)));
        dots.retire(actor(3), &mut Effects::default());
        assert!(!dots.may_keep_actor(actor(3)) && dots.may_keep_actor(actor(4)));
    }

    #[test]
    fn an_actor_of_an_earlier_life_stamps_as_owner_only() {
        let mut dots = DotAssigner::new(NodeId::new(5), Some(actor(2)));
        assert_eq!(stamps(&mut dots, 2, 7, true), (true, 0));
        let mut effects = Effects::default();
        let mut store = Stamps(actor(2), 100);
        assert_eq!(dots.stamp(&mut store, (0, Clock::ZERO), (7, false, 0), &mut effects), Err(NotNow));
        assert_eq!(effects.list(), [Effect::NeedIncarnation]);
    }
}
