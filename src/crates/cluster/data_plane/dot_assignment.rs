//! Assigns the dots of dotted version vectors (Preguiça et al. 2010). An actor that may have lost one of its writes
//! never assigns a dot again (rules S1 and S4).
//!
//! A context holds one clock per actor. So a new dot implies that its writer has seen all earlier writes of that actor
//! to the key. That is false once this node has lost one of them: a write that its store failed to keep, a hint that it
//! coordinated as a fallback and has handed off, or a whole partition that it gave up. Then the actor is retired and
//! the node requests a new incarnation. No dot is assigned until the store uses that. An actor and its
//! [versioned](Actor::versioned) one retire together.
//!
//! Invariant: the actor of a dot from [`DotAssigner::stamp`] still knows all its dots in that partition.

use std::collections::BTreeMap;

use annulus_object::{Actor, Clock, Context, Dot};

use crate::base::ids::{NodeId, PartitionId};
use crate::base::mutation::{Mutation, mutated};
use crate::data_plane::effect::{Effect, Effects};
use crate::data_plane::store::Store;

/// This node must not assign a dot now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NotNow;

/// Assigns dots, and tracks the retired actors.
#[derive(Debug)]
pub(crate) struct DotAssigner {
    node: NodeId,
    /// The newest retired actor; all earlier ones are retired too.
    retired: Option<Actor>,
    /// Per partition: the newest actor that has dropped one of its own writes.
    forgot: BTreeMap<PartitionId, Actor>,
    /// An actor from before the restart. If an older release ended that run, it may have dropped writes that it
    /// coordinated as a fallback.
    earlier: Option<Actor>,
    /// The last dot that the store returned.
    last: Option<Dot>,
    /// The last attempt failed.
    is_blocked: bool,
    needed: u64,
}

impl DotAssigner {
    /// `earlier` is the actor from before the restart, if this run continues with it.
    pub(crate) fn new(node: NodeId, earlier: Option<Actor>) -> Self {
        assert!(earlier.is_none_or(|actor| actor.node() == node.raw()), "an earlier life was one of this node");
        Self { node, retired: None, forgot: BTreeMap::new(), earlier, last: None, is_blocked: false, needed: 0 }
    }

    /// Assigns a dot above `above`, if this node may do so for the partition now. `lost_by` is the incarnation that
    /// last gave up the partition: see [`crate::placement::route::PartitionState`].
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
        assert!(dot.actor.node() == self.node.raw(), "the store assigns this node's dots");
        assert!(dot.clock > above, "a dot is above those seen");
        let last = self.last.replace(dot);
        assert!(
            last.is_none_or(|last| dot.clock > last.clock),
            "two writes with one dot would count as one, and one be lost"
        );
        if self.retired.is_some_and(|retired| dot.actor <= retired) {
            return Err(NotNow);
        }
        let needs_new_actor = !is_owner
            && !mutated(Mutation::FallbackKeepsActor)
            && self.earlier.is_some_and(|earlier| dot.actor <= earlier);
        if needs_new_actor || self.has_forgotten(dot.actor, partition, lost_by) {
            self.retire(dot.actor, effects);
            return Err(NotNow);
        }
        self.is_blocked = false;
        Ok(dot)
    }

    /// Whether an actor may have dropped one of its own writes in a partition.
    fn has_forgotten(&self, actor: Actor, partition: PartitionId, lost_by: u16) -> bool {
        self.forgot.get(&partition).is_some_and(|forgetful| actor <= *forgetful)
            || (actor.incarnation() <= lost_by && !mutated(Mutation::ReleasedActorStamps))
    }

    /// Whether an actor has dropped none of its writes in this run. Only such an actor may continue after a restart:
    /// the next run does not know which partitions were affected, and may be a replica of them.
    pub(crate) fn may_keep_actor(&self, actor: Actor) -> bool {
        self.forgot.values().chain(&self.retired).all(|forgetful| *forgetful < actor)
    }

    /// Whether a dot could be assigned now. Free unless the last attempt failed.
    pub(crate) fn is_possible(
        &mut self,
        store: &mut dyn Store,
        unix_ms: u64,
        partition: PartitionId,
        effects: &mut Effects,
    ) -> bool {
        !self.is_blocked || self.stamp(store, (unix_ms, Clock::ZERO), (partition, true, 0), effects).is_ok()
    }

    /// Retires an actor for good: one of its writes may be lost here while other replicas have it.
    pub(crate) fn retire(&mut self, actor: Actor, effects: &mut Effects) {
        assert!(actor.node() == self.node.raw(), "a node retires its own actors");
        if self.retired.is_none_or(|retired| retired < actor) {
            self.retired = Some(actor);
            self.is_blocked = true;
            self.needed += 1;
            effects.push(Effect::NeedIncarnation);
        }
    }

    /// Records that a hint with this context is dropped, and that no other local copy of it exists.
    pub(crate) fn forget(&mut self, partition: PartitionId, context: &Context) {
        if mutated(Mutation::FallbackKeepsActor) {
            return;
        }
        let own = context.entries().iter().filter(|(actor, _)| actor.node() == self.node.raw());
        if let Some(actor) = own.map(|(actor, _)| actor.unversioned()).max() {
            let forgot = self.forgot.entry(partition).or_insert(actor);
            *forgot = actor.max(*forgot);
        }
    }

    /// How often a new incarnation was requested.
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
        context.insert(Dot::new(Clock::from_raw(8).unwrap(), actor(2).versioned()));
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
