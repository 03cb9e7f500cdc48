//! Client tracking: tells clients when the values that they cache have changed. This file connects its three roles.
//!
//! ```text
//! the client's core           the key's core on the client's node       the key's core on each replica
//! clients/invalidations.rs ◀─ execution/tracking/tracker.rs ── watch ─▶ execution/tracking/reporter.rs
//!                     notices                               ◀─ report ─
//! ```
//!
//! A lost invalidation would leave a cache wrong for ever, so the watches are leases (Gray and Cheriton, 1989). A spurious
//! invalidation is always allowed. A standalone core is its own only replica.
//!
//! * **C1** After a tracked read the tracker registers the key at the replicas, with the context that was read. A replica
//!   reports once, when it has or stores a version beyond that context. So neither a write before the registration is
//!   missed, nor one whose coordinator dies. Prefixes are registered at all members.
//! * **C2** Messages are numbered, and a heartbeat follows them. After a gap, a restart, 2 s of silence or a FLUSHALL,
//!   everything is invalidated; after a change of replicas, that partition. A read that no majority of replicas would watch
//!   is invalidated at once.
//! * **C3** An invalidation follows the replies that its client awaits, or the client would store an old value after it.
//! * **C4** Expiry, eviction and a full table invalidate too, although nothing is written.

use annulus_engine::Disk;
use annulus_net::resp::writer;

use super::Shard;
use super::core::tracking_notice::TrackingNotice;
use super::execution::request::ReplyTo;
use super::housekeeping::Drain;
use super::routing::mesh::CoreMessage;

impl<D: Disk> Shard<D> {
    /// Runs after an iteration's reads and writes, and before its output is sent.
    #[inline]
    pub(super) fn step_tracking(&mut self) {
        if self.execution.observers.tracking.is_active || !self.core.tracking_notices.is_empty() {
            self.run_tracking();
        }
    }

    #[inline(never)]
    fn run_tracking(&mut self) {
        self.pass_notices();
        for to in self.execution.step_tracking(&mut self.core, &mut self.links) {
            self.reply(to, writer::OK);
        }
        let mut has_held_pushes = self.clients.release_pushes(&mut self.core);
        while !self.core.tracking_notices.is_empty() {
            self.pass_notices();
            has_held_pushes = self.clients.release_pushes(&mut self.core);
        }
        self.execution.observers.tracking.is_active |= has_held_pushes;
        // The core then wakes at every tick, for the expiries.
        self.core.unpublished = true;
    }

    fn pass_notices(&mut self) {
        while let Some((to, notice)) = self.core.tracking_notices.pop_front() {
            if to == self.core.number {
                self.on_tracking_notice(notice);
            } else if self.drain == Drain::No || !self.core.node.have_cores_drained() {
                self.routing.mesh.send_envelope(to, CoreMessage::Tracking(notice));
            }
        }
    }

    pub(super) fn on_tracking_notice(&mut self, notice: TrackingNotice) {
        let Self { core, clients, execution, .. } = self;
        let tracking = &mut execution.observers.tracking;
        tracking.is_active = true;
        match notice {
            TrackingNotice::Subscribe { client, prefixes, token } => {
                let to = if client.core == core.number {
                    ReplyTo::from_token(token)
                } else {
                    ReplyTo::Core { core: client.core, token }
                };
                tracking.tracker.subscribe(core, client, prefixes, to);
            }
            TrackingNotice::Unsubscribe { client, prefixes } => tracking.tracker.unsubscribe(client, prefixes),
            TrackingNotice::Invalidate { client, push } => clients.invalidate(core, client, push),
            TrackingNotice::Broadcast { client, keys } => clients.broadcast(core, client, keys),
            TrackingNotice::Flush(scope) => clients.flush_caches(core, scope),
            TrackingNotice::Redirect { origin, target, push } => clients.on_redirected(core, origin, target, push),
        }
    }
}
