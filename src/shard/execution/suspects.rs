//! The executor's side of fast suspicion: the options of a request, and the effects of new suspects on this core.

use std::sync::atomic::Ordering;

use annulus_cluster::base::mutation::{Mutation, mutated};
use annulus_cluster::data_plane::cut_off::RequestOptions;
use annulus_cluster::shard::Shard;

use super::request::{Request, Target};
use crate::commands::unit;
use crate::node::telemetry::metrics::Metric;
use crate::shard::core::Core;

/// A core logs a suspicion at most this often.
const LOG_EVERY_US: u64 = 10_000_000;

/// Under `when-cut-off serve`, the counts that the client has not set may shrink.
#[inline]
pub(super) fn request_options(core: &Core, target: Target<'_>) -> RequestOptions {
    if core.cluster.serves_cut_off(target.policy) {
        target.options.consistency.shrinkable()
    } else {
        RequestOptions::default()
    }
}

/// Whether a command that only reads may use a sloppy quorum. The input of another command may not, because that command
/// would store a stale value or decide by it. Nor may a tracking client: it would cache the value, and no replica that is up
/// can report the write that it has missed.
pub(super) fn may_read_sloppily(request: &Request<'_>) -> bool {
    !request.asker.tracking.is_set() && !unit::reads_input(request.row, request.args)
}

/// Passes the protocol's suspects on to the core, its metrics and the log.
#[derive(Debug, Default)]
pub(super) struct SuspectReporter {
    shrunk_writes: u64,
    next_log_us: u64,
}

impl SuspectReporter {
    /// Call it before the protocol's answers are handled.
    #[inline]
    pub(super) fn follow(&mut self, core: &mut Core, protocol: &Shard) {
        if !protocol.suspects().is_empty()
            || !core.suspects.is_empty()
            || protocol.shrunk_writes() != self.shrunk_writes
        {
            self.report(core, protocol);
        }
    }

    #[cold]
    fn report(&mut self, core: &mut Core, protocol: &Shard) {
        core.suspects.clone_from(protocol.suspects());
        let has_shrunk = std::mem::replace(&mut self.shrunk_writes, protocol.shrunk_writes()) != self.shrunk_writes;
        if has_shrunk && !mutated(Mutation::WaitIgnoresShrunkWrite) {
            core.node.shrunk_writes.fetch_add(1, Ordering::Release);
        }
        let new = protocol.suspicions() - core.counts.get(Metric::Suspicions);
        core.counts.add(Metric::Suspicions, new);
        if new > 0 && core.now_us() >= self.next_log_us {
            self.next_log_us = core.now_us() + LOG_EVERY_US;
            let nodes: Vec<String> = core.suspects.nodes().map(|node| node.to_string()).collect();
            tracing::info!(
                core = core.number,
                nodes = nodes.join(" "),
                "peers answer no ping: requests go around them"
            );
        }
    }
}
