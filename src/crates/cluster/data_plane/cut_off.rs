//! The quorums of keys under `when-cut-off serve`, while peers are silent.
//!
//! For such a key, a suspect is *cut off* once it has been silent for the keyspace's `cut-off-after`. It then counts as
//! down, also for requests in flight. Only the client's node shrinks a quorum, because only it knows which counts the
//! client has set.
//!
//! Invariant: before that time, suspicion changes which nodes a request waits for, but not how many (rule U1).

use annulus_object::keyspace::CutOffAfter;

use crate::base::ids::NodeId;
use crate::base::mutation::{Mutation, mutated};
use crate::data_plane::event::{Key, Quorum};
use crate::data_plane::event_context::EventContext;
use crate::paxos::acceptor::{acceptors_by, promises_needed, quorum_size};
use crate::placement::route::{PreferenceList, Routes};

/// The time that a request gets after the cut-off, beside some round trips.
const GRACE_US: u64 = 150_000;

/// How a request may react to silent peers. The default allows only rerouting.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RequestOptions(u8);

impl RequestOptions {
    /// R shrinks to the replicas that are not cut off.
    pub const SHRINKS_R: Self = Self(1);
    /// W shrinks to the nodes that are not cut off.
    pub const SHRINKS_W: Self = Self(2);
    /// So does DW.
    pub const SHRINKS_DW: Self = Self(4);
    /// All three shrink.
    pub const SHRINKING: Self = Self(7);
    /// A Paxos round fails once too many acceptors are cut off, so that its client can go on without them.
    pub const ENDS_WHEN_CUT_OFF: Self = Self(8);
    /// The client can settle this accept by its receipt, so it does not wait for a suspected proposer, nor for a suspected
    /// acceptor after another has promised a higher ballot.
    pub const HAS_RECEIPT: Self = Self(16);
    /// The deadline was extended.
    const IS_EXTENDED: Self = Self(32);
    /// The prepare takes a transaction's lock: see [`crate::paxos::Contention`].
    pub const IS_LOCK: Self = Self(64);
    /// Beside a complete replica, a fallback that lacks the key counts for R in place of a replica that is down.
    pub const SLOPPY_READ: Self = Self(128);

    /// These options, and `other` if the condition holds.
    #[inline]
    #[must_use]
    pub const fn with_if(self, other: Self, condition: bool) -> Self {
        if condition { Self(self.0 | other.0) } else { self }
    }

    /// Whether any of `other` is set.
    #[inline]
    pub(crate) const fn has(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }
}

/// The peers that a core suspects.
#[derive(Debug, Clone, Default)]
pub struct Suspects {
    /// Each with the length of its silence, ascending by node.
    silent_us: Vec<(NodeId, u64)>,
    /// The node's own `when-cut-off` is `serve`.
    serves_cut_off: bool,
}

impl Suspects {
    /// No suspects, on a node whose own `when-cut-off` may be `serve`.
    #[must_use]
    pub fn new(serves_cut_off: bool) -> Self {
        Self { silent_us: Vec::new(), serves_cut_off }
    }

    pub(crate) fn replace(&mut self, silent_us: impl Iterator<Item = (NodeId, u64)>) {
        self.silent_us.clear();
        self.silent_us.extend(silent_us);
    }

    /// Whether no peer is suspected.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.silent_us.is_empty()
    }

    /// The suspects, ascending.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.silent_us.iter().map(|(node, _)| *node)
    }

    #[cold]
    fn silence_us(&self, node: NodeId) -> Option<u64> {
        self.silent_us.binary_search_by_key(&node, |(node, _)| *node).ok().map(|at| self.silent_us[at].1)
    }

    #[inline]
    pub(crate) fn contains(&self, node: NodeId) -> bool {
        !self.is_empty() && self.silence_us(node).is_some()
    }

    /// `None` for a key that is not served when cut off.
    pub(crate) fn cut_off_after(&self, routes: &dyn Routes, key: &[u8]) -> Option<CutOffAfter> {
        let table = routes.keyspaces();
        let index = routes.keyspaces().find(key);
        let after =
            if mutated(Mutation::SuspicionShrinksQuorum) { CutOffAfter::MIN } else { table.cut_off_after(index) };
        table.policy_at(index).serves_cut_off.unwrap_or(self.serves_cut_off).then_some(after)
    }

    #[inline]
    pub(crate) fn is_cut_off(&self, routes: &dyn Routes, node: NodeId, key: &[u8]) -> bool {
        let is_long = |silent_us| self.cut_off_after(routes, key).is_some_and(|after| silent_us >= after.as_us());
        !self.is_empty() && self.silence_us(node).is_some_and(is_long)
    }

    /// A quorum at the node `own`, without the nodes that are down or cut off.
    #[must_use]
    pub fn shrink(
        &self,
        routes: &dyn Routes,
        own: NodeId,
        key: &Key<'_>,
        quorum: Quorum,
        options: RequestOptions,
    ) -> Quorum {
        let is_reachable =
            |node: &NodeId| *node == own || routes.is_up(*node) && !self.is_cut_off(routes, *node, key.bytes);
        let list = PreferenceList::new(routes, key.partition, quorum.n);
        let replicas = list.owners.iter().copied().filter(is_reachable).count();
        if replicas == list.owners.len() || self.cut_off_after(routes, key.bytes).is_none() {
            return quorum;
        }
        let nodes = replicas + list.fallbacks().filter(is_reachable).count();
        let at_most = |count: u8, option, most: usize| {
            let may_shrink = options.has(option) || mutated(Mutation::ClientQuorumShrinks);
            if may_shrink { count.min(u8::try_from(most.max(1)).unwrap_or(u8::MAX)) } else { count }
        };
        Quorum {
            // A fallback that lacks the key does not count for R.
            r: at_most(
                quorum.r,
                RequestOptions::SHRINKS_R,
                if mutated(Mutation::CutOffReadNeedsR) { nodes } else { replicas },
            ),
            w: at_most(quorum.w, RequestOptions::SHRINKS_W, nodes),
            dw: at_most(quorum.dw, RequestOptions::SHRINKS_DW, nodes),
            ..quorum
        }
    }

    /// Whether enough acceptors are up and not cut off for a Paxos round with this quorum.
    #[must_use]
    pub fn can_prepare(&self, routes: &dyn Routes, own: NodeId, key: &Key<'_>, quorum: Quorum) -> bool {
        let mut acceptors = acceptors_by(routes, own, key.partition, quorum.n);
        if !self.is_empty() {
            acceptors.retain(|acceptor| !self.is_cut_off(routes, *acceptor, key.bytes));
        }
        acceptors.len() >= usize::from(quorum_size(routes, key.partition, quorum.n, promises_needed(quorum)))
    }
}

impl EventContext<'_> {
    #[inline]
    pub(crate) fn suspects(&self) -> &Suspects {
        &self.common.suspicion.suspects
    }

    #[inline]
    pub(crate) fn is_suspected(&self, node: NodeId) -> bool {
        self.suspects().contains(node)
    }

    #[inline]
    pub(crate) fn is_cut_off(&self, node: NodeId, key: &[u8]) -> bool {
        self.suspects().is_cut_off(self.routes, node, key)
    }

    /// Whether a node is up, and not cut off for this key.
    #[inline]
    pub(crate) fn is_reachable(&self, node: NodeId, key: &[u8]) -> bool {
        self.routes.is_up(node) && !self.is_cut_off(node, key)
    }

    /// See [`Suspects::shrink`].
    #[inline]
    pub(crate) fn shrunk(&self, key: &Key<'_>, quorum: Quorum, options: RequestOptions) -> Quorum {
        if !options.has(RequestOptions::SHRINKING) {
            return quorum;
        }
        self.suspects().shrink(self.routes, self.common.node, key, quorum, options)
    }

    /// The same for a write that may be acknowledged with the result.
    #[inline]
    pub(crate) fn shrink_write(&mut self, key: &Key<'_>, quorum: Quorum, options: RequestOptions) -> Quorum {
        if !options.has(RequestOptions::SHRINKING) {
            return quorum;
        }
        let shrunk = self.shrunk(key, quorum, options);
        self.common.shrunk_writes += u64::from(shrunk.w < quorum.w || shrunk.dw < quorum.dw);
        shrunk
    }

    /// Whether a Paxos round with these options ends, because too many acceptors are down or cut off.
    pub(crate) fn is_round_cut_off(&self, key: &Key<'_>, quorum: Quorum, options: RequestOptions) -> bool {
        options.has(RequestOptions::ENDS_WHEN_CUT_OFF)
            && !self.suspects().can_prepare(self.routes, self.common.node, key, quorum)
    }

    /// Extends, once, a deadline that is close to the time at which the key's suspected replicas are cut off. By default
    /// both are 1 s, so the first request of a network partition would fail just before it can be served.
    pub(crate) fn outlast_cut_off(&self, key: &Key<'_>, options: &mut RequestOptions, deadline_us: &mut u64) {
        let silences = self.routes.owners(key.partition).iter().filter_map(|node| self.suspects().silence_us(*node));
        let (Some(silent_us), Some(after)) = (silences.min(), self.suspects().cut_off_after(self.routes, key.bytes))
        else {
            return;
        };
        let Some(left_us) = after.as_us().checked_sub(silent_us) else { return };
        let cut_off_us = self.now.steady_us + left_us;
        let grace_us = GRACE_US + 2 * self.round_trip_us();
        let may_extend = options.has(RequestOptions::SHRINKING) && !options.has(RequestOptions::IS_EXTENDED);
        if may_extend && deadline_us.abs_diff(cut_off_us) < grace_us && !mutated(Mutation::DeadlineBeforeCutOff) {
            *deadline_us = cut_off_us + grace_us;
            *options = options.with_if(RequestOptions::IS_EXTENDED, true);
        }
    }
}
