//! A per-core circuit breaker: for a while, no request waits for a node that has timed out.
//!
//! After that period one request probes the node. All others keep avoiding it until the probe gets a timely reply. So a
//! node that stays silent delays one request per period, not all those sent before the next timeout. A request that
//! cannot be retried elsewhere is never the probe.
//!
//! Invariant: a node is listed at most once. A timely reply to the probe, or the news that it is up, ends its
//! avoidance.

use smallvec::SmallVec;

use crate::base::ids::{NodeId, RequestId};
use crate::base::limits::Limits;

/// The most nodes avoided at once; beyond that the oldest entry is evicted.
const NODES_MAX: usize = 64;

/// The nodes that have recently timed out.
#[derive(Debug, Default)]
pub(crate) struct AvoidedNodes {
    silent: SmallVec<[AvoidedNode; 4]>,
}

#[derive(Debug)]
struct AvoidedNode {
    node: NodeId,
    until_us: u64,
    /// The request that probes the node.
    trial: Option<RequestId>,
    /// When the node last replied to anything, even too late.
    heard_us: Option<u64>,
    /// When it first timed out after its last reply.
    silent_since_us: Option<u64>,
    /// A write has timed out or may be lost. After a late read alone, writes need no hints.
    has_missed_write: bool,
}

impl AvoidedNodes {
    /// Starts to avoid a node.
    pub(crate) fn add(&mut self, node: NodeId, now_us: u64, limits: &Limits) {
        let heard_us = self.silent.iter().find(|silent| silent.node == node).and_then(|silent| silent.heard_us);
        let silent_since_us = match self.silent_since_us(node) {
            Some(since_us) if self.is_doubted(node, now_us, limits) => Some(since_us),
            _ => Some(now_us),
        };
        let has_missed_write = self.has_missed_write(node, now_us, limits);
        self.remove(node);
        if self.silent.len() == NODES_MAX {
            self.silent.remove(0);
        }
        self.silent.push(AvoidedNode {
            node,
            until_us: now_us + limits.avoid_us,
            trial: None,
            heard_us,
            silent_since_us,
            has_missed_write,
        });
    }

    /// Starts to avoid a node that may lack a write.
    pub(crate) fn add_for_writes(&mut self, node: NodeId, now_us: u64, limits: &Limits) {
        self.add(node, now_us, limits);
        self.silent.last_mut().expect("it was just added").has_missed_write = true;
    }

    /// Whether the node may lack a write, and is not yet known to have recovered.
    pub(crate) fn has_missed_write(&self, node: NodeId, now_us: u64, limits: &Limits) -> bool {
        self.is_doubted(node, now_us, limits) && self.silent.iter().any(|it| it.node == node && it.has_missed_write)
    }

    /// Stops avoiding a node that is up.
    pub(crate) fn remove(&mut self, node: NodeId) {
        self.silent.retain(|silent| silent.node != node);
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.silent.is_empty()
    }

    /// Whether requests should not wait for the node.
    pub(crate) fn is_avoided(&self, node: NodeId, now_us: u64) -> bool {
        self.silent.iter().any(|silent| silent.node == node && now_us < silent.until_us)
    }

    /// Whether the node has timed out and is not yet known to have recovered.
    pub(crate) fn is_doubted(&self, node: NodeId, now_us: u64, limits: &Limits) -> bool {
        // The doubt expires even if no request comes to probe the node.
        let last_us = |silent: &AvoidedNode| silent.until_us + limits.doubt_us;
        self.silent.iter().any(|silent| silent.node == node && now_us < last_us(silent))
    }

    /// Whether the node replies, but only after the timeout: it or its link is slow.
    pub(crate) fn is_slow(&self, node: NodeId, now_us: u64, limits: &Limits) -> bool {
        let was_heard = |silent: &AvoidedNode| silent.heard_us.is_some_and(|at_us| now_us < at_us + limits.avoid_us);
        self.silent.iter().any(|silent| silent.node == node && was_heard(silent))
    }

    /// When the node timed out, if it has not replied to anything since.
    pub(crate) fn silent_since_us(&self, node: NodeId) -> Option<u64> {
        self.silent.iter().find(|silent| silent.node == node)?.silent_since_us
    }

    /// Notes that a request waits for a node. If the node's avoidance period is over, this request becomes the probe.
    pub(crate) fn on_asked(&mut self, node: NodeId, request: RequestId, now_us: u64, timeout_us: impl Fn() -> u64) {
        if let Some(silent) = self.silent.iter_mut().find(|silent| silent.node == node && silent.until_us <= now_us) {
            // The probe times out before then, and the node is avoided again.
            silent.trial = Some(request);
            silent.until_us = now_us + 2 * timeout_us();
        }
    }

    /// Notes a node's reply to a request.
    pub(crate) fn on_answer(&mut self, node: NodeId, request: RequestId, now_us: u64) {
        let is_trial = |silent: &AvoidedNode| silent.trial == Some(request) && now_us < silent.until_us;
        self.silent.retain(|silent| silent.node != node || !is_trial(silent));
        if let Some(silent) = self.silent.iter_mut().find(|silent| silent.node == node) {
            silent.heard_us = Some(now_us);
            silent.silent_since_us = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId::new(7);

    fn limits() -> Limits {
        Limits { avoid_us: 1000, doubt_us: 5000, ..Limits::default() }
    }

    #[test]
    fn one_request_tries_a_node_that_was_silent() {
        let (limits, mut nodes) = (limits(), AvoidedNodes::default());
        nodes.on_asked(NODE, RequestId(1), 0, || 100);
        assert!(!nodes.is_avoided(NODE, 0) && !nodes.is_doubted(NODE, 0, &limits), "it never was silent");
        nodes.add(NODE, 0, &limits);
        nodes.on_asked(NODE, RequestId(2), 999, || 100);
        assert!(nodes.is_avoided(NODE, 999) && !nodes.is_avoided(NODE, 1000));
        nodes.on_asked(NODE, RequestId(3), 1000, || 100);
        assert!(nodes.is_avoided(NODE, 1000), "one is enough");
        nodes.on_answer(NODE, RequestId(2), 1050);
        assert!(nodes.is_avoided(NODE, 1050), "an answer to an old request says that it is slow");
        nodes.on_answer(NODE, RequestId(3), 1099);
        assert!(!nodes.is_doubted(NODE, 1099, &limits));
    }

    #[test]
    fn an_answer_that_comes_late_is_none() {
        let (limits, mut nodes) = (limits(), AvoidedNodes::default());
        nodes.add(NODE, 0, &limits);
        nodes.on_asked(NODE, RequestId(3), 1000, || 100);
        nodes.add(NODE, 1100, &limits);
        assert!(!nodes.is_slow(NODE, 1101, &limits));
        nodes.on_answer(NODE, RequestId(3), 1101);
        assert!(nodes.is_avoided(NODE, 1101) && nodes.is_slow(NODE, 1101, &limits));
        nodes.add(NODE, 1200, &limits);
        assert!(nodes.is_slow(NODE, 2100, &limits) && !nodes.is_slow(NODE, 2101, &limits));
    }

    #[test]
    fn doubt_outlasts_avoiding_and_ends() {
        let (limits, mut nodes) = (limits(), AvoidedNodes::default());
        nodes.add(NODE, 0, &limits);
        assert!(!nodes.is_avoided(NODE, 1000) && nodes.is_doubted(NODE, 5999, &limits));
        assert!(!nodes.is_doubted(NODE, 6000, &limits), "nobody has tried it");
        nodes.remove(NODE);
        assert!(!nodes.is_doubted(NODE, 1, &limits));
    }

    #[test]
    fn there_is_a_limit() {
        let (limits, mut nodes) = (limits(), AvoidedNodes::default());
        (1..=1 + NODES_MAX as u64).for_each(|number| nodes.add(NodeId::new(number), 0, &limits));
        assert!(!nodes.is_avoided(NodeId::new(1), 0) && nodes.is_avoided(NodeId::new(2), 0));
    }
}
