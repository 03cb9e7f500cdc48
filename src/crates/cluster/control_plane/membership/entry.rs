//! One node's entry in the membership map, and the merge of two entries.
//!
//! Each independently written field is its own last-writer-wins register: the node's announcement (addresses,
//! incarnation, replica summary), its role, its weight and its zone (rule S13). So an address change does not undo a
//! removal, and automation that lowers a weight does not undo a Leaving. The stamp decides which register wins, not the
//! value, and in particular not the incarnation.
//!
//! Forgetting is final: the tombstone replaces every register, however late it was written.
//!
//! Invariant: the same register wins in either merge order. Merging entries is commutative, associative and idempotent.
//! The merged entry's clock is the larger of the two. A tombstone has no registers.

use annulus_object::Clock;

use super::{Announced, Role, Weight, Zone};
use crate::base::ids::NodeId;
use crate::base::mutation::{Mutation, mutated};
use crate::control_plane::flushall::Flush;
use crate::placement::Member;

/// When and at which node a register was written. The later clock wins, then the larger node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stamp {
    /// The author's hybrid logical clock.
    pub clock: Clock,
    /// The node at which it was written.
    pub author: NodeId,
}

/// A last-writer-wins register, ordered by its stamp. The value breaks ties only if a fault gave two values the same
/// stamp, so that all nodes still converge.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Register<T> {
    /// When and where it was written.
    pub stamp: Stamp,
    /// The value.
    pub value: T,
}

impl<T> Register<T> {
    /// A register that `author` wrote at `clock`.
    #[must_use]
    pub fn new(clock: Clock, author: NodeId, value: T) -> Self {
        Self { stamp: Stamp { clock, author }, value }
    }
}

/// Keeps the later register in `ours`. Returns true if `ours` changed.
fn merge_register<T: Ord + Clone>(ours: &mut Option<Register<T>>, theirs: Option<&Register<T>>) -> bool {
    let is_news = theirs > ours.as_ref();
    if is_news {
        *ours = theirs.cloned();
    }
    is_news
}

/// One node's registers, or its tombstone.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Entry {
    pub(super) announced: Option<Register<Announced>>,
    /// The greatest incarnation that the node ever announced; 0 if none.
    pub(super) incarnation_most: u16,
    pub(super) role: Option<Register<Role>>,
    pub(super) weight: Option<Register<Weight>>,
    pub(super) zone: Option<Register<Zone>>,
    /// The node's FLUSHALL state; `None` before the first FLUSHALL.
    pub(super) flush: Option<Register<Flush>>,
    /// The stamp of the latest intent to remove the node. Once the node is removed, the author is the node itself.
    pub(super) removal: Option<Stamp>,
    /// Set in a tombstone: the maximum of its own clock and the clocks of the registers that it replaced.
    pub(super) forgotten: Option<Clock>,
}

impl Entry {
    /// The node's announcement; `None` while only operators have written to the entry.
    #[must_use]
    pub fn announced(&self) -> Option<&Announced> {
        self.announced.as_ref().map(|register| &register.value)
    }

    /// The greatest incarnation that the node ever announced, 0 if none. The node may have lost that state and
    /// announced smaller ones since; it must not use them (rule S1).
    #[must_use]
    pub fn incarnation_most(&self) -> u16 {
        self.incarnation_most
    }

    /// The stamp of the announcement.
    #[must_use]
    pub fn announced_at(&self) -> Option<Stamp> {
        self.announced.as_ref().map(|register| register.stamp)
    }

    /// The node's role; Joining until one is set.
    #[must_use]
    pub fn role(&self) -> Role {
        self.role.as_ref().map_or(Role::Joining, |register| register.value)
    }

    /// The stamp of the role.
    #[must_use]
    pub fn role_at(&self) -> Option<Stamp> {
        self.role.as_ref().map(|register| register.stamp)
    }

    /// The node's weight.
    #[must_use]
    pub fn weight(&self) -> Weight {
        self.weight.as_ref().map_or(Weight::default(), |register| register.value)
    }

    /// The node's zone; the unnamed zone until one is set.
    #[must_use]
    pub fn zone(&self) -> Zone {
        self.zone.as_ref().map_or(Zone::default(), |register| register.value)
    }

    /// The node's FLUSHALL state.
    #[must_use]
    pub fn flush(&self) -> Flush {
        self.flush.as_ref().map_or(Flush::default(), |register| register.value)
    }

    /// The stamp of the intent to remove the node, unless its role was set later.
    #[must_use]
    pub fn removal(&self) -> Option<Stamp> {
        self.removal.filter(|removal| self.role_at().is_none_or(|role| role < *removal))
    }

    /// When this entry's node was last removed; it may have rejoined. A cancelled removal keeps its author's id and
    /// does not count.
    #[must_use]
    pub fn removed_at(&self, node: NodeId) -> Option<Clock> {
        self.removal.filter(|removal| removal.author == node).map(|removal| removal.clock)
    }

    /// Whether it is a tombstone.
    #[must_use]
    pub fn is_forgotten(&self) -> bool {
        self.forgotten.is_some()
    }

    /// The node as an input to [`crate::placement`]; `None` unless it is Active.
    #[must_use]
    pub fn placed(&self, node: NodeId) -> Option<Member> {
        let is_placed = self.role() == Role::Active;
        is_placed.then(|| Member { node, weight: self.weight(), zone: self.zone() })
    }

    /// The largest clock of its registers.
    #[must_use]
    pub fn clock(&self) -> Clock {
        let stamps = [
            self.announced.as_ref().map(|register| register.stamp),
            self.role.as_ref().map(|register| register.stamp),
            self.weight.as_ref().map(|register| register.stamp),
            self.zone.as_ref().map(|register| register.stamp),
            self.flush.as_ref().map(|register| register.stamp),
            self.removal,
        ];
        let clocks = stamps.iter().flatten().map(|stamp| stamp.clock).chain(self.forgotten);
        clocks.fold(Clock::ZERO, Clock::max)
    }

    /// Merges every register that is newer in `other`. Returns true if the entry changed.
    pub(super) fn merge(&mut self, other: &Self) -> bool {
        if self.is_forgotten() || other.is_forgotten() {
            return self.merge_forgotten(other);
        }
        if mutated(Mutation::WholeEntryLastWriterWins) {
            let is_newer = other.clock() > self.clock();
            if is_newer {
                *self = other.clone();
            }
            return is_newer;
        }
        let announced = merge_register(&mut self.announced, other.announced.as_ref());
        let role = merge_register(&mut self.role, other.role.as_ref());
        let weight = merge_register(&mut self.weight, other.weight.as_ref());
        let zone = merge_register(&mut self.zone, other.zone.as_ref());
        let flush = merge_register(&mut self.flush, other.flush.as_ref());
        let removal = other.removal > self.removal;
        self.removal = self.removal.max(other.removal);
        let incarnation_most = other.incarnation_most > self.incarnation_most;
        self.incarnation_most = self.incarnation_most.max(other.incarnation_most);
        assert!(
            self.announced().is_none_or(|announced| announced.incarnation <= self.incarnation_most),
            "the map remembers the greatest incarnation of a node, or the node could use it again (rule S1)"
        );
        announced | incarnation_most | role | weight | zone | flush | removal
    }

    /// Merges two entries of which at least one is a tombstone.
    fn merge_forgotten(&mut self, other: &Self) -> bool {
        if mutated(Mutation::ForgottenComesBack) && !other.is_forgotten() && other.clock() > self.clock() {
            *self = other.clone();
            return true;
        }
        let clock = self.clock().max(other.clock());
        let is_news = self.forgotten != Some(clock);
        *self = Self { forgotten: Some(clock), ..Self::default() };
        is_news
    }
}
