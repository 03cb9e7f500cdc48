//! The requests and replies that the node's other cores send to this one.

use std::os::fd::OwnedFd;

use annulus_engine::Disk;
use smallvec::SmallVec;

use super::Shard;
use super::core::time_slices::CommandSource;
use super::execution::Answers;
use super::execution::request::ReplyTo;
use super::routing::forwarded::Forwarded;
use super::routing::mesh::{self, Batch};
use crate::node::telemetry::metrics::Metric;

/// Maximum number of another core's requests whose keys are prefetched together.
const AHEAD_MAX: usize = 16;

impl<D: Disk> Shard<D> {
    /// Handles messages from other cores. Client sockets that they hand over go to `adopt`.
    pub fn on_mesh(&mut self, mut adopt: impl FnMut(OwnedFd)) {
        if self.is_mesh_next && self.execution.can_retry_stalled(&self.core) {
            self.retry_stalled();
        }
        for core in self.routing.mesh.others() {
            while let Some(envelopes) = self.routing.mesh.next_envelopes(core) {
                self.on_envelopes(envelopes);
            }
            while let Some(message) = self.routing.mesh.next_replies(core) {
                let mesh::Message::Batch(mut batch) = message else {
                    unreachable!("only batches of replies are sent as replies")
                };
                self.take_replies(&batch);
                self.core.reservations.answered.extend(batch.reservation.take().map(|held| (self.core.number, *held)));
                self.routing.mesh.recycle(core, batch);
            }
        }
        // Start behind the core that was served last, or a busy core would starve those with higher numbers.
        let last = self.last_served_core;
        let later = self.routing.mesh.others();
        let earlier = self.routing.mesh.others();
        for core in later.filter(|core| *core > last).chain(earlier.filter(|core| *core <= last)) {
            // Backpressure: while execution is stalled, requests stay in their queue, which stops their senders.
            while self.takes_requests() {
                match self.routing.mesh.next_requests(core) {
                    None => break,
                    Some(mesh::Message::Client(socket)) => adopt(socket),
                    Some(mesh::Message::Batch(batch)) => {
                        let served_bytes = self.serve_requests(core, &batch);
                        if served_bytes < batch.len() {
                            return self.routing.mesh.put_back(core, batch, served_bytes);
                        }
                        self.routing.mesh.recycle(core, batch);
                    }
                }
            }
        }
    }

    fn take_replies(&mut self, batch: &Batch) {
        let mut offset = 0;
        let (core, _, mut router) = self.layers();
        while let Some((token, reply, next)) = batch.reply(offset) {
            let to = ReplyTo::from_token(token);
            assert_ne!(to, ReplyTo::Nobody, "the request expects a reply");
            router.reply(core, to, reply);
            offset = next;
        }
    }

    /// Runs requests until their time slice ends, and returns the offset of the first that is left.
    fn serve_requests(&mut self, sender: u16, batch: &Batch) -> usize {
        assert_ne!(sender, self.core.number, "a core sends itself nothing through the mesh");
        self.core.unpublished = true;
        self.is_mesh_next = false;
        self.core.start_timing();
        let mut offset = 0;
        loop {
            let mut ahead: SmallVec<[(usize, Forwarded<'_>); AHEAD_MAX]> = SmallVec::new();
            while ahead.len() < AHEAD_MAX
                && let Some((request, next)) = batch.request(offset)
            {
                let mut forwarded = Forwarded::parse(sender, request);
                forwarded.key = forwarded.row.key_argument_in(&forwarded.args).map(|at| {
                    let key = forwarded.args[at];
                    let partition = request.flags.partition();
                    self.execution.key(key, partition)
                });
                ahead.push((offset, forwarded));
                offset = next;
            }
            if ahead.is_empty() {
                return offset;
            }
            self.execution.warm(|| ahead.iter().filter_map(|(_, forwarded)| forwarded.key.as_ref()));
            for (start, forwarded) in &ahead {
                if !self.core.has_time_for(CommandSource::OtherCores) {
                    return *start;
                }
                self.last_served_core = sender;
                self.core.counts.add(Metric::MeshReceived, 1);
                self.run_request(&forwarded.request(), forwarded.to);
            }
        }
    }
}
